//! The log files of a single host, and the threads of its data directory.
//!
//! While a shard writes to one log file, the next file is ready. One thread creates them and lets
//! them grow, and another one writes checkpoints.

use rustix::fs::{FallocateFlags, IFlags, fallocate, ioctl_getflags, ioctl_setflags};
use rustix::io::{Errno, retry_on_intr};
use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use super::StorageError;
use super::archive::Archive;
use super::checkpointing::Checkpointing;
use super::data_file::{DataFile, open_direct};
use super::entries::Entries;
use super::folder::{StoredFile, file_name, publish, unfinished};
use super::format::{FILE_HEADER_BYTES, FileHeader, FileKind};
use super::private;
use super::upkeep::STEP;
use crate::limits::SYNC_STEP_BYTES;
use crate::machine::panics::vital;
use crate::queue::StoreConfig;

/// Bytes of zeros that are written at once to a new file. The kernel caches them as one unit. Later
/// writes to larger or smaller units are up to twice as slow.
const ZEROS_BYTES: usize = 64 << 10;
/// This fraction of the requested files is created before the existing ones grow again.
const CREATED_DIVISOR: usize = 4;
/// Bytes of a deleted file that are freed at once.
const FREED_BYTES: u64 = 4 << 20;
/// Bytes of the smallest file that [`as_large_as_fits`] tries.
const FIRST_BYTES_MIN: u64 = 1 << 20;
/// Bytes that a disk writes in the time that a sync needs for the metadata of new blocks: 85 us at
/// 400 MB/s.
const METADATA_BYTES: u64 = 32 << 10;

/// The sizes of the files on a disk with enough room.
#[derive(Clone, Copy, Debug)]
pub struct FileSizes {
    /// Bytes up to which a log file grows.
    pub log_bytes: u64,
    /// A checkpoint is written when the full log files have this many bytes, or more if the last
    /// checkpoint is large.
    pub checkpoint_bytes: u64,
}

impl Default for FileSizes {
    fn default() -> Self {
        use crate::limits::{CHECKPOINT_BYTES, LOG_FILE_BYTES};
        Self { log_bytes: LOG_FILE_BYTES, checkpoint_bytes: CHECKPOINT_BYTES }
    }
}

/// The state that the threads and the shards share.
#[derive(Debug, Default)]
pub(super) struct Shared {
    pub shards: usize,
    ends: AtomicBool,
    /// Files that no shard writes to any more, and that the checkpoint does not include.
    pub closed: Mutex<Vec<Arc<DataFile>>>,
    /// The thread that writes checkpoints.
    checkpoints: std::sync::OnceLock<thread::Thread>,
}

/// A request for a log file: the number of the shard, and how a new file is filled.
type Ask = (usize, Fill);

/// The log files of one shard. The next one is always being prepared.
#[derive(Debug)]
pub struct ShardFiles {
    shard: usize,
    archive: Arc<Archive>,
    shared: Arc<Shared>,
    asks: Sender<Ask>,
    prepared: Receiver<Prepared>,
}

impl ShardFiles {
    /// Returns the next file if it is ready. In that case the shard must not write to `before` any
    /// more. `syncs` is how often `before` was synced.
    pub fn next(&mut self, before: &Prepared, syncs: u64) -> Option<Prepared> {
        let next = self.prepared.try_recv().ok()?;
        // This fails only if the thread has ended, which happens when the process ends.
        let _ = self.asks.send((self.shard, Fill::for_writes(before.data.length(), syncs)));
        self.archive.ask_to_tend();
        self.shared.closed.lock().unwrap_or_else(PoisonError::into_inner).push(before.data.clone());
        self.shared.checkpoints.get().into_iter().for_each(thread::Thread::unpark);
        Some(next)
    }

    /// Returns the archive that the files belong to.
    #[inline]
    pub fn archive(&self) -> &Arc<Archive> {
        &self.archive
    }
}

/// Creates the log files of all shards.
#[derive(Debug)]
pub struct Preparing {
    archive: Arc<Archive>,
    shared: Arc<Shared>,
    /// The number of the next file.
    number: u64,
    asked: Receiver<Ask>,
    to_shards: Vec<Sender<Prepared>>,
    /// The requests for files that are not created yet.
    unserved: VecDeque<Ask>,
}

/// The source of a shard's log files, and its first file.
pub type OfShard = (ShardFiles, Prepared);

/// Gives each shard its first log file.
///
/// # Errors
/// See [`StorageError`].
pub fn open_files(
    archive: &Arc<Archive>,
    shards: usize,
    store: StoreConfig,
) -> Result<(Preparing, Checkpointing, Vec<OfShard>), StorageError> {
    let (mut closed, number) = (archive.logs(), archive.next_log_number());
    for unused in closed.extract_if(.., |file| is_unused(file)) {
        archive.delete_unused(&unused)?;
    }
    closed.iter().try_for_each(|log| log.sync())?;
    // Another number of shards has divided the partitions differently.
    let alike = closed.iter().rev().take_while(|it| usize::from(it.stored.header.shards) == shards);
    let resume = |shard| {
        let last = alike.clone().find(|log| usize::from(log.stored.header.owner) == shard);
        last.map_or(Ok(None), |last| archive.resume(last))
    };
    let mut resumed = (0..shards).map(resume).collect::<Result<Vec<_>, _>>()?;
    closed.retain(|log| log.resumed().is_none());
    archive.set_may_free(true);
    let shared = Arc::new(Shared { shards, closed: Mutex::new(closed), ..Shared::default() });
    let (asks, asked) = channel();
    let (to_shards, prepared): (Vec<_>, Vec<_>) = (0..shards).map(|_| channel()).unzip();
    let checkpointing = Checkpointing::new(archive.clone(), shared.clone(), store);
    let (archive, unserved) = (archive.clone(), VecDeque::new());
    let mut preparing = Preparing {
        archive: archive.clone(),
        shared: shared.clone(),
        number,
        asked,
        to_shards,
        unserved,
    };
    let mut of_shards = Vec::new();
    for (shard, prepared) in prepared.into_iter().enumerate() {
        let ask = (shard, Fill::Zeros);
        let others = resumed[shard + 1..].iter().filter(|it| it.is_none()).count();
        let create = || preparing.prepare(ask, Need::First { others });
        let first = resumed[shard].take().map_or_else(create, Ok);
        let first = first.map_err(|error| match error {
            StorageError::Io { path, source } if error.is_full() && shard > 0 => {
                let why = format!("{source}: free some room, or lower --shards");
                StorageError::Io { path, source: io::Error::new(source.kind(), why) }
            }
            other => other,
        })?;
        let _ = asks.send(ask);
        let (archive, shared, asks) = (archive.clone(), shared.clone(), asks.clone());
        of_shards.push((ShardFiles { shard, archive, shared, asks, prepared }, first));
    }
    Ok((preparing, checkpointing, of_shards))
}

/// Returns true if a log file has no entry.
fn is_unused(log: &DataFile) -> bool {
    let Ok(file) = log.open() else { return false };
    let mut entries = Entries::new(&file, log.stored.header.seed(), Prepared::START);
    entries.next_entry().is_none() && entries.error.is_none()
}

impl Preparing {
    /// Creates a file for each shard that needs one, and lets the files grow. Returns false if one
    /// cannot be created, or if no shard is left.
    pub fn step(&mut self) -> bool {
        while self.work() {}
        self.receive() && self.unserved.is_empty()
    }

    /// Takes the requests of the shards. Returns false if no shard is left.
    fn receive(&mut self) -> bool {
        loop {
            match self.asked.try_recv() {
                Ok(ask) => self.unserved.push_back(ask),
                Err(error) => return error == TryRecvError::Empty,
            }
        }
    }

    /// Creates only a few files, so that no log waits long for room. Returns true if there may be
    /// more to do.
    fn work(&mut self) -> bool {
        self.receive();
        let mut has_worked = self.archive.tend();
        let divisor = if self.archive.can_grow() { CREATED_DIVISOR } else { 1 };
        for _ in 0..self.unserved.len().div_ceil(divisor) {
            let ask = self.unserved.pop_front().expect("they were counted");
            let Ok(prepared) = self.prepare(ask, Need::Later) else {
                self.unserved.push_back(ask);
                // A log that waits may get the reserve, which this one has not got.
                if self.archive.can_grow() { break } else { continue }
            };
            // A shard that has stopped needs no file.
            let _ = self.to_shards[ask.0].send(prepared);
            self.archive.wake(ask.0 as u16);
            has_worked = true;
        }
        has_worked
    }

    fn prepare(&mut self, (shard, fill): Ask, need: Need) -> Result<Prepared, StorageError> {
        let header = self.archive.folder().header(FileKind::Log, shard as u16, self.number);
        let header = FileHeader { shards: self.to_shards.len() as u16, ..header };
        let prepared = self.archive.prepare(header, fill, need)?;
        self.number += 1;
        Ok(prepared)
    }
}

/// How much a log file is needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need {
    /// The log still has room.
    Later,
    /// Nothing can be written without the file.
    Awaited,
    /// The server cannot start without the file, nor without those of so many other logs.
    First {
        /// The number of these logs.
        others: usize,
    },
}

/// The threads of an open data directory. Dropping this ends them; all shards must have stopped.
#[derive(Debug)]
pub struct FileThreads {
    archive: Arc<Archive>,
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl FileThreads {
    /// See [`Archive::lacks_files`].
    pub fn lacks_files(&self) -> bool {
        self.archive.lacks_files()
    }

    /// See [`Archive::is_damaged`].
    pub fn is_damaged(&self) -> bool {
        self.archive.is_damaged()
    }

    /// Starts the threads.
    ///
    /// # Errors
    /// If the system allows no more threads.
    pub fn start(
        mut preparing: Preparing,
        mut checkpointing: Checkpointing,
    ) -> std::io::Result<Self> {
        let (archive, shared) = (preparing.archive.clone(), preparing.shared.clone());
        let mut threads =
            Self { archive: archive.clone(), shared: shared.clone(), threads: Vec::new() };
        archive.tend_with(threads.add("log-files", move || preparing.work())?);
        let mut stepped = Instant::now();
        let thread = threads.add("checkpoints", move || {
            if stepped.elapsed() < STEP {
                return checkpointing.write_if_due();
            }
            stepped = Instant::now();
            checkpointing.step()
        })?;
        shared.checkpoints.get_or_init(|| thread);
        Ok(threads)
    }

    /// Starts a thread that calls `step` again and again, with a pause if it returns false.
    fn add(
        &mut self,
        name: &str,
        mut step: impl FnMut() -> bool + Send + 'static,
    ) -> std::io::Result<thread::Thread> {
        let shared = self.shared.clone();
        let run = move || {
            while !shared.ends.load(Ordering::Relaxed) {
                if !step() {
                    thread::park_timeout(STEP);
                }
            }
        };
        let handle = thread::Builder::new().name(name.to_owned()).spawn(|| vital(run))?;
        let thread = handle.thread().clone();
        self.threads.push(handle);
        Ok(thread)
    }
}

impl Drop for FileThreads {
    fn drop(&mut self) {
        self.shared.ends.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.thread().unpark();
            // A panic would have ended the process.
            let _ = thread.join();
        }
        self.archive.update_manifest();
    }
}

/// How the disk space of a new log file is reserved.
///
/// A file that checkpoints have replaced is reused. Its old entries are invalid in the new file,
/// since their checksums have another seed. If a backup still reads the old entries, it has locked
/// the file, and the file is deleted instead.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Fill {
    /// The file is filled with zeros. Later writes change no metadata, so syncing a short write
    /// takes about half of the time. But the disk writes each byte twice.
    #[default]
    Zeros,
    /// The file's blocks are allocated but not written.
    Allocated,
}

impl Fill {
    /// Returns the faster method for a file to which `bytes` are written with this number of
    /// `syncs`.
    pub fn for_writes(bytes: u64, syncs: u64) -> Self {
        if syncs * METADATA_BYTES < bytes { Self::Allocated } else { Self::Zeros }
    }
}

/// A log file that is ready for the first entry of this run.
#[derive(Clone, Debug)]
pub struct Prepared {
    /// The open file.
    pub file: Arc<File>,
    /// The same for writes that bypass the page cache, if the file system allows them.
    pub direct: Option<Arc<File>>,
    /// Its name, header and length.
    pub data: Arc<DataFile>,
    /// The seed of the checksums of its entries.
    pub seed: u32,
}

impl Prepared {
    /// Where the first entry goes.
    pub const START: u64 = FILE_HEADER_BYTES as u64;

    /// Creates a log file with a length of `bytes`, or reuses a `spare` one of this length.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn create(
        folder: &Path,
        header: FileHeader,
        bytes: u64,
        fill: Fill,
        spare: Option<PathBuf>,
    ) -> Result<Self, StorageError> {
        let name = file_name(&header);
        let new = folder.join(unfinished(&name));
        let reused = spare.map(|spare| begin_again(&spare, &new, &header)).transpose();
        let created = reused.and_then(|file| match file.flatten() {
            Some(file) => Ok(file),
            None => create_new(&new, &header, bytes, fill),
        });
        let created = created.inspect_err(|_| {
            // The incomplete file would occupy room that is already short.
            let _ = fs::remove_file(&new);
        });
        let file = Arc::new(created.map_err(StorageError::at(&new))?);
        publish(folder, &name)?;
        let stored = StoredFile { path: folder.join(name), header, bytes };
        let direct = open_direct(&stored.path, true);
        Ok(Self { data: DataFile::new(stored, Some(&file)), file, direct, seed: header.seed() })
    }
}

/// Creates a log file with `create`. If the disk is almost full, creates a smaller one.
///
/// # Errors
/// See [`StorageError`].
pub fn as_large_as_fits(
    mut bytes: u64,
    mut create: impl FnMut(u64) -> Result<Prepared, StorageError>,
) -> Result<Prepared, StorageError> {
    loop {
        match create(bytes) {
            Err(error) if error.is_full() && bytes / 2 >= FIRST_BYTES_MIN => bytes /= 2,
            outcome => return outcome,
        }
    }
}

/// Renames a used log file and writes a new header to it. Returns `None` and deletes the file if a
/// backup still reads it or shares it.
fn begin_again(spare: &Path, new: &Path, header: &FileHeader) -> io::Result<Option<File>> {
    let file = OpenOptions::new().read(true).write(true).open(spare)?;
    if file.try_lock().is_err() || !make_own(&file)? {
        return fs::remove_file(spare).map(|()| None);
    }
    fs::rename(spare, new)?;
    file.write_all_at(&header.encode(), 0)?;
    file.sync_all()?;
    file.unlock()?;
    Ok(Some(file))
}

/// Gives a file its own blocks if a copy shares them, so that later writes need no new room.
/// Returns false if there is no room for that, or if the file has another name.
pub(super) fn make_own(file: &File) -> io::Result<bool> {
    let metadata = file.metadata()?;
    let unshare = || fallocate(file, FallocateFlags::UNSHARE_RANGE, 0, metadata.len());
    // Most file systems refuse the request.
    Ok(metadata.nlink() == 1 && !matches!(retry_on_intr(unshare), Err(Errno::NOSPC | Errno::DQUOT)))
}

/// Deletes a file. Unless a backup still reads it, it is freed in steps: a disk that discards freed
/// blocks delays all writes meanwhile, by 45 ms for a whole log file.
pub(super) fn delete_in_steps(path: &Path) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path);
    fs::remove_file(path)?;
    // A file with another name belongs to a copy of the directory.
    let is_unused =
        |it: &File| it.try_lock().is_ok() && it.metadata().is_ok_and(|it| it.nlink() == 0);
    let Some(file) = file.ok().filter(is_unused) else { return Ok(()) };
    let steps = file.metadata()?.len() / FREED_BYTES;
    (1..steps).rev().try_for_each(|step| file.set_len(step * FREED_BYTES))
}

/// Lets a file replace a shorter reserve in its directory. Returns false if the reserve is as long,
/// or if a backup still reads the file.
pub(super) fn keep_as_reserve(path: &Path, name: &str) -> bool {
    let reserve = path.with_file_name(name);
    let rename = |file: File| file.try_lock().is_ok() && fs::rename(path, &reserve).is_ok();
    bytes_reserved_in(path) > bytes_reserved_in(&reserve) && File::open(path).is_ok_and(rename)
}

/// Returns the bytes that deleting a reserve would free.
pub(super) fn bytes_reserved_in(path: &Path) -> u64 {
    fs::metadata(path).ok().filter(|it| it.nlink() == 1).map_or(0, |it| it.len())
}

/// Gives a file exactly this length, and reserves its room on the disk.
pub(super) fn reserve_in(path: &Path, bytes: u64) -> io::Result<()> {
    let file = private::open_data(path)?;
    let before = file.metadata()?.len();
    if bytes <= before {
        return file.set_len(bytes);
    }
    extend(&file, before..bytes, Fill::Allocated, || file.sync_data())
}

fn create_new(path: &Path, header: &FileHeader, bytes: u64, fill: Fill) -> io::Result<File> {
    let file = private::open_data(path)?;
    file.set_len(0)?;
    overwrite_in_place(&file);
    let is_long = bytes > SYNC_STEP_BYTES as u64;
    extend(&file, 0..bytes, fill, || if is_long { file.sync_data() } else { Ok(()) })?;
    file.write_all_at(&header.encode(), 0)?;
    file.sync_all()?;
    Ok(file)
}

/// Adds room at the end of a file, completely or not at all. Calls `sync` after each
/// [`SYNC_STEP_BYTES`] of zeros, and after the last ones.
pub(super) fn extend(
    file: &File,
    Range { start, end }: Range<u64>,
    fill: Fill,
    sync: impl Fn() -> io::Result<()>,
) -> io::Result<()> {
    static ZEROS: [u8; ZEROS_BYTES] = [0; ZEROS_BYTES];
    let write_step = |from: u64| {
        for at in (from..end.min(from + SYNC_STEP_BYTES as u64)).step_by(ZEROS_BYTES) {
            file.write_all_at(&ZEROS[..ZEROS_BYTES.min((end - at) as usize)], at)?;
        }
        sync()
    };
    let allocate = || fallocate(file, FallocateFlags::empty(), start, end - start);
    let outcome = match (fill == Fill::Allocated).then(|| retry_on_intr(allocate)) {
        // Some file systems and sandboxes cannot allocate blocks without writing them.
        None | Some(Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::PERM | Errno::INVAL)) => {
            (start..end).step_by(SYNC_STEP_BYTES).try_for_each(write_step)
        }
        Some(outcome) => outcome.map_err(Into::into),
    };
    outcome.or_else(|error| file.set_len(start).and(Err(error)))
}

/// Switches off copy-on-write for a file that is still empty. Otherwise Btrfs needs new room for
/// each write, also into reserved blocks. Other file systems refuse the flag, and need none.
fn overwrite_in_place(file: &File) {
    let _ = ioctl_getflags(file).and_then(|flags| ioctl_setflags(file, flags | IFlags::NOCOW));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::folder::Folder;

    #[test]
    fn only_long_writes_do_without_zeros() {
        assert_eq!(Fill::for_writes(64 << 20, 1_000), Fill::Allocated);
        assert_eq!(Fill::for_writes(64 << 20, 0), Fill::Allocated);
        assert_eq!(Fill::for_writes(64 << 20, 3_000), Fill::Zeros);
    }

    #[test]
    fn a_deleted_file_stays_whole_for_a_backup_and_under_another_name() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let [path, other] = ["file", "other"].map(|name| folder.path().join(name));
        for (is_locked, is_linked) in [(false, false), (true, false), (false, true)] {
            let file = File::create(&path).expect("a file");
            file.set_len(3 * FREED_BYTES).expect("it can be sparse");
            is_locked.then(|| file.lock_shared()).transpose().expect("locked");
            is_linked.then(|| fs::hard_link(&path, &other)).transpose().expect("linked");
            delete_in_steps(&path).expect("deleted");
            let is_whole = file.metadata().expect("it is open").len() == 3 * FREED_BYTES;
            assert_eq!((path.exists(), is_whole), (false, is_locked || is_linked));
        }
    }

    #[test]
    fn each_new_file_has_its_room_and_nothing_after_its_header() {
        let path = tempfile::tempdir().expect("a temporary folder");
        let folder = Folder::open(path.path(), 1, 0, [1, 2]).expect("an empty folder");
        let bytes = 2 * SYNC_STEP_BYTES as u64 + 1_000;
        for (number, fill) in [(1, Fill::Zeros), (2, Fill::Allocated), (3, Fill::Allocated)] {
            if number == 3 {
                crate::machine::seccomp::deny(libc::SYS_fallocate, libc::ENOSYS);
            }
            let header = folder.header(FileKind::Log, 0, number);
            let log = Prepared::create(folder.path(), header, bytes, fill, None).expect("room");
            let content = fs::read(&log.data.stored.path).expect("it has its name");
            let (start, rest) = content.split_at(FILE_HEADER_BYTES);
            assert_eq!((start, content.len() as u64), (&header.encode()[..], bytes), "{fill:?}");
            assert!(rest.iter().all(|byte| *byte == 0), "{fill:?}");
            assert!(512 * log.file.metadata().expect("it is open").blocks() >= bytes, "{fill:?}");
        }
    }
}
