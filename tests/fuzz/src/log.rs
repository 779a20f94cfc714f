//! Log files: reading any bytes needs bounded memory, and applies the entries of each partition one
//! after the other, without a gap.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;

use ringway_shards::storage::StorageError;
use ringway_shards::storage::entries::Entries;
use ringway_shards::storage::format::{
    ALIGNMENT, ENTRY_HEADER_BYTES, EntryHeader, FILE_HEADER_BYTES, FileHeader, FileKind,
    StoredFile, VERSION, seal_entries,
};
use ringway_shards::storage::reading::Reader;
use rustix::fs::{MemfdFlags, memfd_create};

use crate::bounded;

/// The partitions that are read. Entries of others are skipped.
const PARTITIONS: u16 = 3;
const HEADER: FileHeader = FileHeader {
    version: VERSION,
    kind: FileKind::Log,
    owner: 0,
    shards: 1,
    number: 1,
    folder: 7,
    created_ms: 0,
};

/// Writes valid checksums, which the fuzzer cannot find. An entry whose first byte is odd keeps its
/// own, so that logs can also be damaged.
fn seal(entries: &mut [u8], seed: u32) {
    let mut at = 0;
    while let Some(header) = entries.get(at..at + ENTRY_HEADER_BYTES) {
        let length = u32::from_le_bytes(header[4..8].try_into().expect("4 bytes")) as usize;
        let (is_damaged, end) = (header[0] & 1 == 1, at + ENTRY_HEADER_BYTES + length);
        let Some(entry) = entries.get_mut(at..end) else { return };
        if !is_damaged {
            seal_entries(entry, seed, 0);
        }
        at = end.next_multiple_of(ALIGNMENT);
    }
}

/// The input is what follows the header of the file.
pub fn check(input: &[u8]) {
    let (mut bytes, seed) = ([&HEADER.encode(), input].concat(), HEADER.seed());
    seal(&mut bytes[FILE_HEADER_BYTES..], seed);
    let mut file = File::from(memfd_create("log", MemfdFlags::CLOEXEC).expect("a file in memory"));
    file.write_all(&bytes).expect("there is room");
    let mut before = 0;
    let end = Entries::new(&file, seed, FILE_HEADER_BYTES as u64).complete_turns(|at, header| {
        let at = at as usize;
        assert!(at >= before.max(FILE_HEADER_BYTES) && at.is_multiple_of(ALIGNMENT));
        before = at + header.bytes();
    });
    assert_eq!(end as usize, before.max(FILE_HEADER_BYTES));

    let stored = StoredFile { path: PathBuf::new(), header: HEADER, bytes: bytes.len() as u64 };
    let (mut reader, mut applied) =
        (Reader::new((0..PARTITIONS).map(|it| (it, 0))), BTreeMap::new());
    let mut apply = |header: EntryHeader, changes: &[u8], offset: u64| {
        assert_eq!(changes, &bytes[offset as usize..][..changes.len()]);
        *applied.entry(header.partition).or_insert(0) += 1;
        assert_eq!(header.index, applied[&header.partition], "entries are counted from 1");
        Ok(())
    };
    let read = bounded(16 * bytes.len() + (16 << 10), || reader.log(&stored, &file, &mut apply));
    for partition in 0..PARTITIONS {
        let count = applied.get(&partition).copied().unwrap_or(0);
        assert_eq!(reader.last(partition), count, "the last entry was applied");
    }
    match read {
        Ok(offset) | Err(StorageError::Damaged { offset, .. }) => {
            assert!(offset <= bytes.len() as u64 + 8)
        }
        Err(error) => panic!("{error}"),
    }
}
