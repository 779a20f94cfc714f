//! A log file whose bytes a test can change, and what must be read from it then.

use std::fs;
use std::io::Write;
use std::ops::Range;

use ringway_shards::storage::StorageError;
use ringway_shards::storage::entries::Entries;
use ringway_shards::storage::files::Prepared;
use ringway_shards::storage::folder::StoredFile;
use ringway_shards::storage::format::{ALIGNMENT, ENTRY_HEADER_BYTES, EntryHeader};
use ringway_shards::storage::reading::{Apply, Reader};

use super::stage::PARTITIONS;

/// Lets a reader read a log file.
pub fn read_log(reader: &mut Reader, log: &StoredFile, apply: Apply) -> Result<(), StorageError> {
    reader.log(log, &fs::File::open(&log.path).expect("the test's own file"), apply).map(drop)
}

/// An entry of the log.
pub struct Entry {
    /// The number of its turn in the file.
    turn: usize,
    /// Where it begins.
    pub start: usize,
    header: EntryHeader,
}

impl Entry {
    /// The bytes that its checksum protects, and the checksum. Padding follows.
    pub fn range(&self) -> Range<usize> {
        self.start..self.start + ENTRY_HEADER_BYTES + self.header.length as usize
    }
}

/// A log file as it was written.
pub struct Image {
    file: StoredFile,
    pub bytes: Vec<u8>,
    pub entries: Vec<Entry>,
}

impl Image {
    pub fn of(file: StoredFile) -> Self {
        let bytes = fs::read(&file.path).expect("the test's own file");
        let (mut entries, mut turn) = (Vec::new(), 0);
        let opened = fs::File::open(&file.path).expect("the test's own file");
        Entries::new(&opened, file.header.seed(), Prepared::START).complete_turns(|at, header| {
            entries.push(Entry { turn, start: at as usize, header });
            turn += usize::from(header.more == 0);
        });
        assert!(turn > 2, "a log with several turns");
        Self { file, bytes, entries }
    }

    /// Where the last entry ends.
    pub fn end(&self) -> usize {
        self.entries.last().map_or(0, |entry| entry.range().end)
    }

    /// Reads the log with these bytes instead of its own. Returns how many entries were applied,
    /// which must be the first ones of each partition, unchanged.
    pub fn read(&self, bytes: &[u8]) -> Result<usize, StorageError> {
        // Emptying the file first would free its pages and allocate them again.
        let file = fs::File::options().write(true).open(&self.file.path);
        file.and_then(|mut file| file.write_all(bytes).and(file.set_len(bytes.len() as u64)))
            .expect("the test's own file");
        let mut reader = Reader::new((0..PARTITIONS as u16).map(|partition| (partition, 0)));
        let mut applied = [0; PARTITIONS];
        let mut apply = |header: EntryHeader, changes: &[u8], _| {
            let count = &mut applied[usize::from(header.partition)];
            let is_its = |entry: &&Entry| entry.header.partition == header.partition;
            let entry = self.entries.iter().filter(is_its).nth(*count).expect("it was written");
            let expected = &self.bytes[entry.range()][ENTRY_HEADER_BYTES..];
            assert_eq!(changes, expected, "entry {header:?} was applied with other content");
            *count += 1;
            Ok(())
        };
        read_log(&mut reader, &self.file, &mut apply)?;
        Ok(applied.iter().sum())
    }

    /// Reads the log with these bytes instead of its own. The log must end before the turn of the
    /// first entry that has changed. If a later entry proves that the missing one was durable, the
    /// error must name this place, or one that is at most `distance` bytes behind it.
    pub fn check(&self, bytes: &[u8], distance: u64) {
        let is_intact =
            |entry: &Entry| bytes.get(entry.range()) == Some(&self.bytes[entry.range()]);
        let Some(changed) = self.entries.iter().find(|entry| !is_intact(entry)) else {
            let applied = self.read(bytes).expect("no entry has changed");
            assert_eq!(applied, self.entries.len());
            return;
        };
        let first = self.entries.iter().position(|entry| entry.turn == changed.turn);
        let first = first.expect("the changed entry has a turn");
        let rest = &self.entries[first..];
        let proves = |entry: &Entry| {
            let partition = entry.header.partition;
            let missing = rest.iter().find(|missing| missing.header.partition == partition);
            let synced = entry.header.synced as usize * ALIGNMENT;
            let is_proof = synced > rest[0].start
                || missing.is_some_and(|missing| entry.header.durable >= missing.header.index);
            is_proof && (is_intact(entry) || self.was_moved(entry, bytes))
        };
        let is_damaged = rest.iter().any(proves);
        match self.read(bytes) {
            Ok(applied) if !is_damaged => assert_eq!(applied, first, "entries before the end"),
            Err(StorageError::Damaged { path, offset, .. }) if is_damaged => {
                let start = rest[0].start as u64;
                assert_eq!(path, self.file.path);
                assert!(
                    (start..=start + distance).contains(&offset),
                    "byte {offset} is named, but entry {first} begins at {start}"
                );
            }
            other => panic!("entry {first} is not valid, damage is {is_damaged}: {other:?}"),
        }
    }

    /// Returns true if an entry is at another place.
    fn was_moved(&self, entry: &Entry, bytes: &[u8]) -> bool {
        let content = &self.bytes[entry.range()];
        (0..bytes.len()).step_by(ALIGNMENT).any(|at| bytes[at..].starts_with(content))
    }
}
