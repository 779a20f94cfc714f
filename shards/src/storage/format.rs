//! The bytes of the files in a data directory. Numbers are little-endian.
//!
//! A file begins with a header of 64 bytes:
//! ```text
//!  0        8         10     11 12      14       16       24       32        40      60
//!  | magic  | version | kind | 0 | owner | shards | number | folder | created | 0 ... | checksum |
//!  | 8 bytes| u16     | u8   |   | u16   | u16    | u64    | u64    | u64 ms  |       | u32      |
//! ```
//! `owner` is the shard of a log file, or the partition of a checkpoint. `shards` is the number of
//! shards when the file was written, or in the settings the number of partitions. `number` counts
//! log files. In a checkpoint it is the index of the last entry that the checkpoint includes, and
//! in the settings it is the seed for hashes. `folder` identifies the directory.
//!
//! Entries follow, each with a header of 40 bytes, and padded to a multiple of 8 bytes:
//! ```text
//!  0          4        8       16        24     28          30     32       36     40
//!  | checksum | length | index | durable | term | partition | more | synced | made | changes ...
//!  | u32      | u32    | u64   | u64     | u32  | u16       | u16  | u32    | u32  |
//! ```
//! The checksum covers the rest of the entry, and is seeded with the checksum of the file's header.
//! So the content of a message cannot pass for an entry. `index` counts the entries of a partition
//! from 1. `durable` is the highest index of the partition that was known to be durable when the
//! entry was written. `synced` is how much of the file was durable at that time, in units of 8
//! bytes: invalid bytes before that offset were damaged later. `more` is the number of following
//! entries that belong to the same turn. Either all entries of a turn count, or none does. `made`
//! orders the turns of all shards for a backup. In a checkpoint, the index of an entry is the
//! number of its part, and the last entry has no changes.

use super::checksum::{crc32c, crc32c_append};
use ringway_protocol::bytes::{Append, Reader};
use std::path::PathBuf;

/// The first bytes of each file.
const MAGIC: [u8; 8] = *b"ringway\n";
/// The version of the settings.
pub const VERSION: u16 = 3;
/// The first version with files of [hosts of a cluster](super::replicated).
pub const CLUSTER_VERSION: u16 = 4;
/// The first version with checkpoints without payloads, and with files of records.
pub const OUTLINED_VERSION: u16 = 5;
/// The first version in which the log files of a single host have changes for series.
pub const SERIES_VERSION: u16 = 6;
/// The first version with the changes and record attributes of job control.
pub const JOBS_VERSION: u16 = 7;
/// The first version whose extents have blocks.
pub const BLOCKS_VERSION: u16 = 8;
/// The first version with the attempts of pools, the labels of outcomes, and owners.
pub const OWNERS_VERSION: u16 = 9;
/// The first version with the files of a [split cluster](super::groups).
pub const GROUPS_VERSION: u16 = 10;
/// The first version in which a host of a split cluster has only some of the groups.
pub const PLACED_VERSION: u16 = 11;
/// The first version in which the roster has the names that each group may have bound.
pub const TOPICS_VERSION: u16 = 12;
/// The first version with the changes from 60 on.
pub const AGEING_VERSION: u16 = 13;
/// The first version with the contents of remembered messages.
pub const CONTENTS_VERSION: u16 = crate::queue::journal::CONTENTS_FORMAT;
/// The version in which all files but the settings are written.
pub const NEWEST_VERSION: u16 = CONTENTS_VERSION;
/// Maximum number of partitions.
pub const PARTITIONS_MAX: usize = 256;
/// The owner of a single host's checkpoint, and of files of records.
pub const ALL: u16 = 1 << 13;
/// The kind of the part of a checkpoint that has its [`Contents`](super::checkpoint::Contents).
pub const CONTENTS: u16 = ALL + 1;
/// The kind of a part of a checkpoint that has a partition as one byte, and places of its payloads.
pub const PLACES: u16 = ALL + 2;
/// Bytes of a file's header.
pub const FILE_HEADER_BYTES: usize = 64;
/// Bytes of an entry's header.
pub const ENTRY_HEADER_BYTES: usize = 40;
/// The offset of `synced` in the header of an entry.
const SYNCED_AT: usize = 32;
/// Entries begin at multiples of this.
pub const ALIGNMENT: usize = 8;

/// What a file contains.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum FileKind {
    /// The settings of the directory.
    Settings = 0,
    /// Changes of the partitions of one shard.
    Log = 1,
    /// The state of the queues.
    Checkpoint = 2,
    /// Payloads that were copied from other files or received from another host, without entries.
    Records = 3,
}

impl FileKind {
    /// Returns the kind with this number.
    pub fn from_number(number: u64) -> Option<Self> {
        let all = [Self::Settings, Self::Log, Self::Checkpoint, Self::Records];
        all.into_iter().find(|kind| *kind as u64 == number)
    }
}

/// The header of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileHeader {
    /// The version of the format in which the file was written.
    pub version: u16,
    /// What the file contains.
    pub kind: FileKind,
    /// The shard of a log, or the partition of a checkpoint.
    pub owner: u16,
    /// How many shards there were; in the settings, how many partitions.
    pub shards: u16,
    /// The number of a log file, the index of the last entry that a checkpoint includes, or the
    /// seed in the settings.
    pub number: u64,
    /// Identifies the directory.
    pub folder: u64,
    /// When the file was created, in milliseconds since 1970.
    pub created_ms: u64,
}

/// A log file or a checkpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredFile {
    /// The path of the file.
    pub path: PathBuf,
    /// Its header.
    pub header: FileHeader,
    /// Its length in bytes.
    pub bytes: u64,
}

/// Why bytes are not a valid file header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BadHeader {
    /// They do not begin like a file of Ringway.
    Foreign,
    /// A later version has written them.
    Newer(u16),
    /// The checksum does not match.
    Damaged,
}

impl FileHeader {
    /// Returns the bytes of the header.
    pub fn encode(&self) -> [u8; FILE_HEADER_BYTES] {
        let mut out = Vec::with_capacity(FILE_HEADER_BYTES);
        out.extend_from_slice(&MAGIC);
        out.u16s([self.version]);
        out.extend_from_slice(&[self.kind as u8, 0]);
        out.u16s([self.owner, self.shards]);
        out.u64s([self.number, self.folder, self.created_ms]);
        out.resize(FILE_HEADER_BYTES - 4, 0);
        out.u32s([crc32c(&out)]);
        out.try_into().expect("the length of a header is fixed")
    }

    /// Reads a header.
    pub fn decode(bytes: &[u8; FILE_HEADER_BYTES]) -> Result<Self, BadHeader> {
        let (covered, checksum) = bytes.split_at(FILE_HEADER_BYTES - 4);
        if covered[..8] != MAGIC {
            return Err(BadHeader::Foreign);
        }
        if crc32c(covered).to_le_bytes() != checksum {
            return Err(BadHeader::Damaged);
        }
        let short = "a header has all of its fields";
        let mut reader = Reader::new(&covered[8..]);
        let version = reader.u16().expect(short);
        if version > NEWEST_VERSION {
            return Err(BadHeader::Newer(version));
        }
        let kind =
            FileKind::from_number(reader.u8().expect(short).into()).ok_or(BadHeader::Damaged)?;
        reader.u8().expect(short);
        Ok(Self {
            version,
            kind,
            owner: reader.u16().expect(short),
            shards: reader.u16().expect(short),
            number: reader.u64().expect(short),
            folder: reader.u64().expect(short),
            created_ms: reader.u64().expect(short),
        })
    }

    /// Returns what distinguishes the file from all others of its directory.
    pub fn name(&self) -> (FileKind, u16, u64) {
        (self.kind, self.owner, self.number)
    }

    /// Returns true if the shard that has written this log file ran a partition.
    pub fn has_entries_of(&self, partition: u16) -> bool {
        partition.checked_rem(self.shards) == Some(self.owner)
    }

    /// Returns the seed for the checksums of the file's entries.
    pub fn seed(&self) -> u32 {
        let header = self.encode();
        // Version 1 included the header's checksum, which makes the result equal for all headers.
        let end = if self.version == 1 { FILE_HEADER_BYTES } else { FILE_HEADER_BYTES - 4 };
        crc32c(&header[..end])
    }
}

/// The header of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EntryHeader {
    /// Bytes of the changes.
    pub length: u32,
    /// The number of the entry in its partition.
    pub index: u64,
    /// The highest index of the partition that was known to be durable.
    pub durable: u64,
    /// The term of the leader that has made the entry; 1 on a single host.
    pub term: u32,
    /// The partition.
    pub partition: u16,
    /// How many more entries belong to the same turn.
    pub more: u16,
    /// How much of the file was durable, in units of [`ALIGNMENT`] bytes.
    pub synced: u32,
    /// The time of the turn's last change, as the lower bits of the monotonic clock in
    /// microseconds. It is 0 if the order of the shards does not matter.
    pub made_us: u32,
}

impl EntryHeader {
    /// Reads a header without verifying it.
    pub fn decode(bytes: &[u8; ENTRY_HEADER_BYTES]) -> Self {
        fn at<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
            *bytes[offset..].first_chunk().expect("a header has all of its fields")
        }
        Self {
            length: u32::from_le_bytes(at(bytes, 4)),
            index: u64::from_le_bytes(at(bytes, 8)),
            durable: u64::from_le_bytes(at(bytes, 16)),
            term: u32::from_le_bytes(at(bytes, 24)),
            partition: u16::from_le_bytes(at(bytes, 28)),
            more: u16::from_le_bytes(at(bytes, 30)),
            synced: u32::from_le_bytes(at(bytes, SYNCED_AT)),
            made_us: u32::from_le_bytes(at(bytes, 36)),
        }
    }

    /// Returns true if the byte at this offset of its file was durable before it was written.
    pub fn says_synced(&self, offset: u64) -> bool {
        u64::from(self.synced) * ALIGNMENT as u64 > offset
    }

    /// Returns false if no log or checkpoint has such a header. Few other bytes pass this test.
    pub(super) fn is_plausible(&self) -> bool {
        let is_known = match usize::from(self.partition) {
            ..PARTITIONS_MAX => self.term > 0 && self.durable < self.index,
            // All other kinds follow a multiple of `ALL`.
            kind => kind % usize::from(ALL) < PARTITIONS_MAX,
        };
        is_known && self.index > 0 && usize::from(self.more) <= PARTITIONS_MAX
    }

    /// Returns the bytes that the entry has in its file.
    pub fn bytes(&self) -> usize {
        (ENTRY_HEADER_BYTES + self.length as usize).next_multiple_of(ALIGNMENT)
    }
}

/// Appends room for an entry's header. Returns where the entry begins.
pub fn begin_entry(out: &mut Vec<u8>) -> usize {
    let start = out.len();
    out.resize(start + ENTRY_HEADER_BYTES, 0);
    start
}

/// Completes the entry that began at `start`: everything after its header is its changes. The
/// checksum and `synced` are added by [`seal_entries`], when the file is known.
pub fn end_entry(out: &mut Vec<u8>, start: usize, header: EntryHeader) {
    let length = (out.len() - start - ENTRY_HEADER_BYTES) as u32;
    let EntryHeader { index, durable, term, partition, more, made_us, .. } = header;
    // The fields are encoded after the changes, and then moved to their place.
    let end = out.len();
    out.u32s([length]);
    out.u64s([index, durable]);
    out.u32s([term]);
    out.u16s([partition, more]);
    out.u32s([0, made_us]);
    out.copy_within(end.., start + 4);
    out.truncate(end);
    out.resize(start + (end - start).next_multiple_of(ALIGNMENT), 0);
}

/// Completes the headers of all entries in `entries`, for a file with this seed, of which `synced`
/// bytes are durable.
pub fn seal_entries(entries: &mut [u8], seed: u32, synced: u64) {
    let synced = ((synced as usize / ALIGNMENT) as u32).to_le_bytes();
    let mut at = 0;
    while at < entries.len() {
        let length = u32::from_le_bytes(entries[at + 4..at + 8].try_into().expect("4 bytes"));
        let end = at + ENTRY_HEADER_BYTES + length as usize;
        entries[at + SYNCED_AT..at + SYNCED_AT + 4].copy_from_slice(&synced);
        let checksum = crc32c_append(seed, &entries[at + 4..end]);
        entries[at..at + 4].copy_from_slice(&checksum.to_le_bytes());
        at = end.next_multiple_of(ALIGNMENT);
    }
}

/// Reads the entry at the start of `bytes`: its header and its changes. Returns `None` if there is
/// no valid one.
pub fn first_entry(bytes: &[u8], seed: u32) -> Option<(EntryHeader, &[u8])> {
    let (encoded, rest) = bytes.split_first_chunk::<ENTRY_HEADER_BYTES>()?;
    let header = EntryHeader::decode(encoded);
    let changes = rest.get(..header.length as usize).filter(|_| header.index > 0)?;
    let checksum = crc32c_append(seed, &bytes[4..ENTRY_HEADER_BYTES + changes.len()]);
    (checksum.to_le_bytes() == encoded[..4]).then_some((header, changes))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: FileHeader = FileHeader {
        version: VERSION,
        kind: FileKind::Log,
        owner: 3,
        shards: 4,
        number: 7,
        folder: 0x1234_5678_9abc_def0,
        created_ms: 1_800_000_000_000,
    };

    fn entries(seed: u32) -> Vec<u8> {
        let mut out = Vec::new();
        for (index, changes) in [(1, &b"first"[..]), (2, b""), (3, &[7; 100])] {
            let start = begin_entry(&mut out);
            out.extend_from_slice(changes);
            let header = EntryHeader { index, durable: index - 1, term: 1, ..Default::default() };
            end_entry(&mut out, start, header);
        }
        seal_entries(&mut out, seed, 0);
        out
    }

    #[test]
    fn headers_of_files_are_read_as_written() {
        let bytes = FILE.encode();
        assert_eq!(FileHeader::decode(&bytes), Ok(FILE));
        for bit in 0..8 * FILE_HEADER_BYTES {
            let mut changed = bytes;
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(FileHeader::decode(&changed).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn each_changed_bit_of_an_entry_is_found() {
        let (seed, whole) = (FILE.seed(), entries(FILE.seed()));
        let (mut rest, mut found) = (&whole[..], Vec::new());
        while let Some((header, changes)) = first_entry(rest, seed) {
            found.push((header.index, changes.to_vec()));
            rest = &rest[header.bytes()..];
        }
        assert_eq!(found, [(1, b"first".to_vec()), (2, vec![]), (3, vec![7; 100])]);
        assert!(rest.is_empty());
        let (first, _) = first_entry(&whole, seed).expect("a valid entry");
        for bit in 0..8 * (ENTRY_HEADER_BYTES + first.length as usize) {
            let mut changed = whole.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(first_entry(&changed, seed), None, "bit {bit}");
        }
        let other = FileHeader { number: 8, ..FILE }.seed();
        assert_eq!(first_entry(&whole, other), None, "an entry of another file");
        for end in 0..ENTRY_HEADER_BYTES + first.length as usize {
            assert_eq!(first_entry(&whole[..end], seed), None, "{end} bytes");
        }
    }
}
