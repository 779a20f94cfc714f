//! Data directories that are whole, damaged, or written to meanwhile.

use super::{Damage, Recoverable, Snapshot};
use crate::queue::partitions::Partitions;
use crate::queue::stores::Stores;
use crate::queue::{Store, StoreConfig, Stored};
use crate::storage::StorageError;
use crate::storage::archive::Archive;
use crate::storage::files::{FileSizes, open_files};
use crate::storage::folder::{Folder, log_name};
use crate::storage::format::{
    ENTRY_HEADER_BYTES, EntryHeader, FILE_HEADER_BYTES, FileHeader, FileKind, VERSION, begin_entry,
    end_entry, seal_entries,
};
use crate::storage::recovery::{Progress, recover};
use crate::world::Now;
use ringway_protocol::request::Put;
use ringway_protocol::{Level, QueueOptions, Records, record};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::TempDir;

/// The partition that has a queue, and the number of partitions.
const PARTITION: u8 = 3;
const PARTITIONS: usize = 4;
const NOW: Now = Now { ns: 1_000_000, wall_ms: 1_800_000_000_000 };
/// Zeros after the last entry of a log file.
const UNUSED_BYTES: usize = 4096;

fn config() -> StoreConfig {
    let defaults = QueueOptions { level: Level::Durable, ..QueueOptions::default() };
    StoreConfig { partition: PARTITION, ..StoreConfig::for_checkpoints(defaults, 2) }
}

/// Returns the changes of a store: one entry for a new queue, and one for each of `messages`
/// messages.
fn changes(messages: usize) -> Vec<Vec<u8>> {
    let mut store = Store::new(config());
    store.tell_time(NOW);
    store.begin_ids_at(18_000_000_000_000_000, NOW);
    store.record_changes();
    let (queue, _) = store.declare("jobs", None).expect("there is room");
    let mut changes = vec![Vec::new()];
    store.append_changes(&mut changes[0]);
    let mut message = Vec::new();
    record::write(&mut message, &[], b"a message");
    for _ in 0..messages {
        let put = Put::new(queue, Records::parse(&message, 1).expect("a record"));
        store.put_at_once(&put, NOW, &mut Stored::new()).expect("there is room");
        let mut change = Vec::new();
        store.append_changes(&mut change);
        changes.push(change);
    }
    changes
}

/// A data directory with log files of one shard.
struct Directory {
    path: TempDir,
    folder: Arc<Folder>,
    /// The entries so far.
    last: u64,
}

impl Directory {
    fn new() -> Self {
        let path = tempfile::tempdir().expect("a temporary directory");
        let folder = Folder::open(path.path(), PARTITIONS, 1, [1, 2]).expect("it is empty");
        Self { path, folder: Arc::new(folder), last: 0 }
    }

    /// Adds a log file with an entry for each of these changes. Returns its path, and where each
    /// entry begins.
    fn add_log(&mut self, number: u64, changes: &[Vec<u8>]) -> (PathBuf, Vec<usize>) {
        let header = FileHeader {
            version: VERSION,
            kind: FileKind::Log,
            owner: 0,
            shards: 1,
            number,
            folder: self.folder.id(),
            created_ms: NOW.wall_ms,
        };
        let (mut entries, mut offsets) = (Vec::new(), Vec::new());
        for changes in changes {
            let start = begin_entry(&mut entries);
            offsets.push(FILE_HEADER_BYTES + start);
            entries.extend_from_slice(changes);
            let (partition, index, durable) = (PARTITION.into(), self.last + 1, self.last);
            let entry = EntryHeader { index, durable, term: 1, partition, ..Default::default() };
            end_entry(&mut entries, start, EntryHeader { made_us: made_us(index), ..entry });
            self.last += 1;
        }
        seal_entries(&mut entries, header.seed(), 0);
        entries.resize(entries.len() + UNUSED_BYTES, 0);
        let name = log_name(0, number);
        let bytes = [&header.encode()[..], &entries].concat();
        self.folder.create(&name, &bytes).expect("there is room");
        (self.path.path().join(name), offsets)
    }

    fn open(&self) -> Snapshot {
        Snapshot::open(self.path.path()).expect("the settings are valid")
    }

    /// Checks the directory. Returns the damages, and what can be recovered of the partition.
    fn check(&self) -> (Vec<Damage>, Recoverable) {
        let report = self.open().check();
        assert_eq!(report.partitions.len(), PARTITIONS);
        (report.damages, report.partitions[usize::from(PARTITION)])
    }
}

/// The time of an entry. Its bits overflow after the third one.
fn made_us(index: u64) -> u32 {
    (index as u32).wrapping_sub(4)
}

/// Keeps only the first `length` of these bytes in a log file, and fills the rest with zeros. The
/// file is changed in place, as when a server appends to it.
fn write_until(path: &Path, all: &[u8], length: usize) {
    let mut bytes = all.to_vec();
    bytes[length..].fill(0);
    let file = fs::OpenOptions::new().write(true).open(path).expect("it is there");
    std::os::unix::fs::FileExt::write_all_at(&file, &bytes, 0).expect("there is room");
}

fn flip(path: &Path, offset: usize) {
    let mut bytes = fs::read(path).expect("it is there");
    bytes[offset] ^= 1;
    fs::write(path, bytes).expect("there is room");
}

fn recoverable(entries: u64, messages: u64, is_whole: bool) -> Recoverable {
    Recoverable { entries, messages, is_whole }
}

#[test]
fn a_whole_directory_has_all_entries() {
    let (mut directory, changes) = (Directory::new(), changes(5));
    directory.add_log(1, &changes[..4]);
    directory.add_log(2, &changes[4..]);
    directory.add_log(3, &[]);
    assert_eq!(directory.check(), (vec![], recoverable(6, 5, true)));
    let entries: Vec<u64> = directory.open().files().iter().map(|file| file.entries()).collect();
    assert_eq!(entries, [4, 2, 0]);
}

#[test]
fn a_changed_byte_is_found_with_its_entry() {
    let (mut directory, changes) = (Directory::new(), changes(5));
    let (path, offsets) = directory.add_log(1, &changes[..4]);
    directory.add_log(2, &changes[4..]);
    for (entry, messages) in [(1, 0), (2, 1)] {
        let offset = offsets[entry] + ENTRY_HEADER_BYTES;
        flip(&path, offset);
        let (damages, recovered) = directory.check();
        let places: Vec<_> = damages.iter().map(|it| (&it.path, it.offset)).collect();
        assert_eq!(places, [(&path, offsets[entry] as u64)]);
        assert_eq!(recovered, recoverable(entry as u64, messages, false));
        flip(&path, offset);
    }
    flip(&path, 20);
    let (damages, recovered) = directory.check();
    assert_eq!((&damages[0].path, damages[0].offset), (&path, 0));
    assert_eq!(recovered, recoverable(0, 0, false));
}

#[test]
fn a_missing_file_is_found() {
    let (mut directory, changes) = (Directory::new(), changes(5));
    let (first, _) = directory.add_log(1, &changes[..2]);
    let (second, _) = directory.add_log(2, &changes[2..4]);
    directory.add_log(3, &changes[4..]);
    fs::remove_file(second).expect("it is there");
    let (damages, recovered) = directory.check();
    assert_eq!(damages.len(), 1);
    assert_eq!(damages[0].path, first);
    assert!(damages[0].what.contains("entries 3 to 4 of partition 3"), "{damages:?}");
    assert_eq!(recovered, recoverable(2, 1, false));
}

#[test]
fn an_unfinished_write_is_no_damage() {
    let (mut directory, changes) = (Directory::new(), changes(5));
    let (path, offsets) = directory.add_log(1, &changes);
    flip(&path, offsets[5] + ENTRY_HEADER_BYTES);
    let report = directory.open().check();
    assert_eq!(report.damages, []);
    assert_eq!(report.partitions[usize::from(PARTITION)], recoverable(5, 4, true));
}

#[test]
fn entries_that_a_server_appends_meanwhile_do_not_count() {
    let (mut directory, changes) = (Directory::new(), changes(5));
    let (path, offsets) = directory.add_log(1, &changes);
    let all = fs::read(&path).expect("it is there");
    let write = |entries: usize| write_until(&path, &all, offsets[entries]);
    write(2);
    let snapshot = directory.open();
    write(5);
    let report = snapshot.check();
    assert_eq!(report.damages, []);
    assert_eq!(report.partitions[usize::from(PARTITION)], recoverable(2, 1, true));
    let copy = tempfile::tempdir().expect("a temporary directory");
    snapshot.copy_to(copy.path()).expect("it is whole");
    let report = Snapshot::open(copy.path()).expect("it has settings").check();
    assert_eq!(report.partitions[usize::from(PARTITION)], recoverable(2, 1, true));
}

#[test]
fn a_log_ends_at_the_time_that_another_shard_had_reached() {
    let (mut directory, changes) = (Directory::new(), changes(5));
    let (path, offsets) = directory.add_log(1, &changes);
    let all = fs::read(&path).expect("it is there");
    for (of_other, entries) in [(None, 2), (Some(1), 2), (Some(3), 3), (Some(4), 4), (Some(9), 6)] {
        write_until(&path, &all, offsets[2]);
        let mut snapshot = directory.open();
        write_until(&path, &all, all.len());
        assert_eq!(snapshot.read_on(), Some(made_us(6)));
        snapshot.end_at(of_other.map(made_us));
        let copy = tempfile::tempdir().expect("a temporary directory");
        let report = snapshot.copy_to(copy.path()).expect("it is whole");
        let expected = recoverable(entries, entries - 1, true);
        assert_eq!(report.partitions[usize::from(PARTITION)], expected, "{of_other:?}");
    }
}

#[test]
fn checkpoints_are_checked_and_copied() {
    let (mut directory, changes) = (Directory::new(), changes(5));
    directory.add_log(1, &changes[..4]);
    let sizes = FileSizes { log_bytes: 1 << 20, checkpoint_bytes: 1 };
    let archive = Archive::open(directory.folder.clone(), sizes).expect("it is whole");
    let mut stores = Stores::new(Partitions::new(PARTITIONS, 1), 0, config());
    recover(&archive, 0, &mut stores, &Progress::default()).expect("it is whole");
    assert!(open_files(&archive, 1, config()).expect("there is room").1.step());
    directory.add_log(3, &changes[4..]);
    assert_eq!(directory.check(), (vec![], recoverable(6, 5, true)));
    let copies = tempfile::tempdir().expect("a temporary directory");
    let copy = copies.path().join("copy");
    // A server may replace files after they were opened.
    let snapshot = directory.open();
    let checkpoint = archive.checkpoint().file().expect("it was written").stored.path.clone();
    let bytes = fs::read(&checkpoint).expect("it is there");
    fs::remove_file(&checkpoint).expect("it is there");
    let report = snapshot.copy_to(&copy).expect("it is whole");
    assert_eq!(report.partitions[usize::from(PARTITION)], recoverable(6, 5, true));
    Folder::open_existing(&copy).expect("a server can use it");
    let again = snapshot.copy_to(&copy).expect_err("it is not empty");
    assert!(matches!(again, StorageError::Io { path, .. } if path == copy));
    fs::write(&checkpoint, bytes).expect("there is room");
    flip(&checkpoint, FILE_HEADER_BYTES + ENTRY_HEADER_BYTES);
    let (damages, recovered) = directory.check();
    assert_eq!((&damages[0].path, damages[0].offset), (&checkpoint, FILE_HEADER_BYTES as u64));
    assert_eq!(recovered, recoverable(0, 0, false));
    let other = copies.path().join("other");
    assert!(directory.open().copy_to(&other).is_err());
    assert!(!other.join("settings").exists(), "no server uses a damaged copy");
}
