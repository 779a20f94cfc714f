//! Shards without sockets: their stores and logs, and a disk whose operations can fail.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use ringway_protocol::{Level, QueueOptions, Records};
use ringway_shards::queue::StoreConfig;
use ringway_shards::queue::partitions::Partitions;
use ringway_shards::queue::stores::Stores;
use ringway_shards::storage::StorageError;
use ringway_shards::storage::archive::Archive;
use ringway_shards::storage::checkpointing::Checkpointing;
use ringway_shards::storage::files::{FileSizes, Preparing, open_files};
use ringway_shards::storage::folder::Folder;
use ringway_shards::storage::loader::Loader;
use ringway_shards::storage::log::Log;
use ringway_shards::storage::recovery::{Progress, recover};
use ringway_shards::world::{Disk, Now};
use tempfile::TempDir;

use crate::requests::{SECOND, take};
use crate::support::real::follower::{contents, contents_if_loaded};
use crate::support::{at, put, record_of};

/// Partitions of the data directories here.
pub const PARTITIONS: usize = 3;
/// Bytes of a log file: room for a few turns.
pub const LOG_BYTES: u64 = 16 << 10;

/// What an operation of the disk does instead of succeeding.
pub enum Fault {
    /// Writes at most so many bytes.
    Short(usize),
    /// Does nothing but return this error number.
    Error(i32),
}

/// An operation that was requested.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    Write { at: u64, length: usize, syncs: bool },
    Sync,
}

/// A disk that writes at once. An operation stays under way until the test completes it.
#[derive(Default)]
pub struct TestDisk {
    /// The faults of the next operations. Later ones succeed.
    pub faults: VecDeque<Fault>,
    pub operations: Vec<Operation>,
    /// The result of the operation under way.
    result: Option<i32>,
    written: Vec<u8>,
    /// The writes that are not synced, oldest first: the file, the offset and the bytes before.
    unsynced: Vec<(Arc<File>, u64, Vec<u8>)>,
    /// The file of the last sync.
    syncing: Option<Arc<File>>,
    /// The reads under way by their slots: the results and the buffers.
    reads: BTreeMap<u32, (i32, Vec<u8>)>,
}

impl TestDisk {
    fn begin(&mut self, operation: Operation, result: i32) {
        self.operations.push(operation);
        assert!(self.result.replace(result).is_none(), "one operation at a time");
    }

    /// Ends the operation under way, and returns its result.
    fn end(&mut self) -> Option<i32> {
        let (result, syncing) = (self.result.take()?, self.syncing.take());
        match (self.operations.last(), syncing) {
            _ if result < 0 => {}
            (_, Some(synced)) => self.unsynced.retain(|(file, ..)| !Arc::ptr_eq(file, &synced)),
            // A write syncs its own bytes only.
            (Some(Operation::Write { syncs: true, .. }), _) => drop(self.unsynced.pop()),
            _ => {}
        }
        Some(result)
    }

    /// Notes that another thread has synced all writes so far.
    pub fn note_synced(&mut self) {
        self.unsynced.clear();
    }

    /// Gives each sector that is not synced its old content if `is_lost` returns true.
    pub fn cut_power(&mut self, sector_bytes: u64, mut is_lost: impl FnMut() -> bool) {
        while let Some((file, mut at, before)) = self.unsynced.pop() {
            let mut rest = &before[..];
            while !rest.is_empty() {
                let length = rest.len().min((sector_bytes - at % sector_bytes) as usize);
                if is_lost() {
                    file.write_all_at(&rest[..length], at).expect("the test's own file");
                }
                (at, rest) = (at + length as u64, &rest[length..]);
            }
        }
    }
}

impl Disk for TestDisk {
    fn write_file(&mut self, file: &Arc<File>, at: u64, bytes: (Vec<u8>, usize), syncs: bool) {
        let (bytes, done) = bytes;
        let rest = &bytes[done..];
        let result = match self.faults.pop_front() {
            None => rest.len() as i32,
            Some(Fault::Short(length)) => length.min(rest.len()) as i32,
            Some(Fault::Error(number)) => -number,
        };
        let length = usize::try_from(result).unwrap_or(0);
        let mut before = vec![0; length];
        // Bytes after the end of the file count as zeros.
        file.read_at(&mut before, at).expect("the test's own file");
        self.unsynced.push((file.clone(), at, before));
        file.write_all_at(&rest[..length], at).expect("the test's own file");
        self.begin(Operation::Write { at, length: rest.len(), syncs }, result);
        self.written = bytes;
    }

    fn sync_file(&mut self, file: &Arc<File>) {
        self.syncing = Some(file.clone());
        let result = match self.faults.pop_front() {
            Some(Fault::Error(number)) => -number,
            _ => 0,
        };
        self.begin(Operation::Sync, result);
    }

    fn take_back_written(&mut self) -> Vec<u8> {
        assert!(self.result.is_none(), "taken back when the write has completed");
        std::mem::take(&mut self.written)
    }

    fn read_file(&mut self, slot: u32, from: (&Arc<File>, u64), into: (Vec<u8>, Range<usize>)) {
        let ((file, at), (mut buffer, range)) = (from, into);
        let result = file.read_at(&mut buffer[range], at).expect("the test's own file");
        assert!(self.reads.insert(slot, (result as i32, buffer)).is_none(), "the slot is free");
    }

    fn take_back_read(&mut self, slot: u32) -> Vec<u8> {
        self.reads.remove(&slot).expect("the slot has a read").1
    }
}

/// The stores of a shard, and where their changes are stored.
pub struct TestShard {
    pub stores: Stores,
    pub log: Log,
    pub disk: TestDisk,
    pub now: Now,
}

impl TestShard {
    /// Changes the stores as one turn does, and begins to write if no operation is under way.
    pub fn begin_turn(&mut self, change: impl FnOnce(&mut Stores)) {
        change(&mut self.stores);
        self.log.gather(&mut self.stores, || self.now.ns);
        self.log.advance(&mut self.disk, self.now.ns);
    }

    /// Completes the operation under way, which may begin the next one. Returns false if there was
    /// none.
    pub fn complete(&mut self) -> bool {
        let Some(result) = self.disk.end() else { return false };
        if let Some(position) = self.log.completed(result, &mut self.disk, self.now.ns) {
            self.stores.journal().commit(position);
        }
        self.log.advance(&mut self.disk, self.now.ns);
        self.log.note_payloads();
        true
    }

    /// Changes the stores, and stores the changes.
    pub fn turn(&mut self, change: impl FnOnce(&mut Stores)) {
        self.begin_turn(change);
        while self.complete() {}
    }

    /// Returns true if the replies to all requests may be sent.
    pub fn is_committed(&self) -> bool {
        let journal = self.stores.journal();
        journal.committed() == journal.appended()
    }
}

/// A plane with a data directory.
pub struct TestPlane {
    pub shards: Vec<TestShard>,
    pub archive: Arc<Archive>,
    pub preparing: Preparing,
    pub checkpointing: Checkpointing,
}

impl TestPlane {
    /// Starts a plane. The number of the start decides its time and the ids that it creates.
    pub fn start(path: &Path, shards: usize, start: u64) -> Self {
        Self::start_with(path, shards, start, LOG_BYTES)
    }

    /// Starts a plane whose log files have this size.
    pub fn start_with(path: &Path, shards: usize, start: u64, log_bytes: u64) -> Self {
        let archive = open_archive(path, log_bytes).expect("a valid directory");
        Self::start_on(archive, shards, start)
    }

    pub fn start_on(archive: Arc<Archive>, shards: usize, start: u64) -> Self {
        let now = at(start * SECOND);
        let mut restored = Vec::new();
        for shard in 0..shards {
            let (mut stores, last) = restore(&archive, shard, shards).expect("a valid directory");
            for store in stores.iter_mut() {
                store.tell_time(now);
                store.lead();
                store.continue_ids_at(start << 32);
                store.record_changes();
            }
            restored.push((stores, last));
        }
        let scratch = StoreConfig::for_checkpoints(config().defaults, archive.folder().seed());
        let (preparing, checkpointing, files) =
            open_files(&archive, shards, scratch).expect("there is room");
        let shards = restored.into_iter().zip(files).map(|((stores, last), (files, file))| {
            let log = Log::new(files, file, last.into_iter());
            TestShard { stores, log, disk: TestDisk::default(), now }
        });
        Self { shards: shards.collect(), archive, preparing, checkpointing }
    }

    /// Stores messages in each partition: some that are ready, one that is leased, and one that is
    /// done.
    pub fn work(&mut self, payload: &str) {
        let count = self.shards.len();
        for partition in 0..PARTITIONS {
            assert!(self.preparing.step(), "there is room");
            let shard = &mut self.shards[partition % count];
            let now = shard.now;
            shard.turn(|stores| {
                for number in 0..4 {
                    put_in(stores, partition, format!("{payload} {number}").as_bytes(), now);
                }
                let store = stores.at(partition);
                let queue = store.open(&name_in(partition)).expect("it was declared");
                take(store, queue, true, now.ns);
                take(store, queue, false, now.ns);
            });
        }
    }

    /// Returns what has to be restored after a crash.
    pub fn state(&self) -> State {
        state_of(self.shards.iter().map(|shard| &shard.stores))
    }
}

/// Puts a message into a queue of this partition.
pub fn put_in(stores: &mut Stores, partition: usize, payload: &[u8], now: Now) {
    let store = stores.at(partition);
    let (queue, _) = store.declare(&name_in(partition), None).expect("a valid name");
    let record = record_of(payload);
    put(store, queue, Records::parse(&record, 1).expect("a record"), now).expect("there is room");
}

/// The name of a queue in this partition.
pub fn name_in(partition: usize) -> String {
    let partitions = Partitions::new(PARTITIONS, 1);
    let mut names = (0..).map(|number| format!("queue-{number}"));
    names.find(|name| partitions.named(name) == partition).expect("each partition has names")
}

pub fn config() -> StoreConfig {
    StoreConfig {
        partition: 0,
        defaults: QueueOptions { level: Level::Durable, ..QueueOptions::default() },
        queues_max: 100,
        leases_max: 1_000,
        waits_max: 100,
        seed: 1,
    }
}

/// Returns a count or a seed that `make night` sets, or `usual`.
pub fn setting(variable: &str, usual: u64) -> u64 {
    std::env::var(variable).map_or(usual, |text| text.parse().expect("a number"))
}

/// A temporary folder, in memory if possible. On a disk, writing would take most of the time.
pub fn fast_folder() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a temporary folder")
}

/// Opens a data directory, or creates it.
pub fn open(path: &Path) -> Result<Folder, StorageError> {
    Folder::open(path, PARTITIONS, 1_800_000_000_000, [7, 9])
}

type Restored = (Stores, Vec<(u16, u64)>);

/// Opens the files of a data directory, or creates it.
pub fn open_archive(path: &Path, log_bytes: u64) -> Result<Arc<Archive>, StorageError> {
    Archive::open(Arc::new(open(path)?), FileSizes { log_bytes, checkpoint_bytes: 1 })
}

/// Restores the stores of a shard, and loads their payloads.
pub fn restore(archive: &Arc<Archive>, shard: usize, of: usize) -> Result<Restored, StorageError> {
    let partitions = Partitions::new(archive.folder().partitions(), of);
    let mut stores = Stores::new(partitions, shard, config());
    let last = recover(archive, shard, &mut stores, &Progress::default())?;
    let (mut loader, mut disk) = (Loader::new(archive.clone(), &mut stores), TestDisk::default());
    while stores.iter().any(|store| contents_if_loaded(store, at(0)).is_none()) {
        while loader.cache().has_wants() || !loader.is_quiet() {
            while let Some(loaded) = loader.advance(&mut stores, &mut disk, at(0)) {
                assert!(loaded.is_read, "{loaded:?}");
            }
            let results: Vec<_> = disk.reads.iter().map(|(slot, read)| (*slot, read.0)).collect();
            results.into_iter().for_each(|(slot, it)| loader.completed(slot, it, &mut disk));
        }
    }
    Ok((stores, last))
}

/// All queues, groups and messages, by name.
pub type State = BTreeMap<String, String>;

fn state_of<'a>(shards: impl Iterator<Item = &'a Stores>) -> State {
    let contents = shards.flat_map(Stores::iter).flat_map(|store| contents(store, at(0)));
    contents.map(|(name, all)| (name, format!("{all:?}"))).collect()
}

/// Returns what a plane with so many shards restores from a directory.
pub fn restored(path: &Path, shards: usize) -> State {
    let archive = open_archive(path, LOG_BYTES).expect("a valid directory");
    let restore = |shard| restore(&archive, shard, shards).expect("a valid directory").0;
    let stores: Vec<Stores> = (0..shards).map(restore).collect();
    state_of(stores.iter())
}

/// The names of the files in a directory, in order.
pub fn names(path: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(path).expect("the test's own folder");
    let name = |entry: std::io::Result<std::fs::DirEntry>| {
        entry.expect("it can be listed").file_name().into_string().expect("a plain name")
    };
    let mut names: Vec<_> = entries.map(name).collect();
    names.sort();
    names
}
