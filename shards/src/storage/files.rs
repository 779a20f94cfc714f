//! The log files of a plane: creates them before they are needed, and turns full ones into
//! checkpoints.
//!
//! While a shard writes to one log file, the next file is ready. If the disk has no room for a
//! third file, puts are refused, and takes and acknowledgements use the space that is left in the
//! second.

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::StorageError;
use super::checkpoint::{Checkpointing, Paced};
use super::entries::Entries;
use super::folder::{Folder, StoredFile, file_name, publish, unfinished};
use super::format::{FILE_HEADER_BYTES, FileHeader, FileKind};
use crate::machine::file_memory::reserve;
use crate::queue::StoreConfig;

/// The pause of a thread that has nothing to do, or after an error.
const PAUSE: Duration = Duration::from_millis(500);
/// Bytes of zeros that are written at once to a new file. The kernel caches them as one unit. Later
/// writes to larger or smaller units are up to twice as slow.
const ZEROS_BYTES: usize = 64 << 10;
/// The minimum size of the first log file in bytes.
const FIRST_BYTES_MIN: u64 = 1 << 20;
/// Bytes that a disk writes in the time that a sync needs for the metadata of new blocks: 85 us at
/// 400 MB/s.
const METADATA_BYTES: u64 = 32 << 10;

/// The sizes of the files.
#[derive(Clone, Copy, Debug)]
pub struct FileSizes {
    /// Bytes of a log file.
    pub log_bytes: u64,
    /// Checkpoints are written when the full log files have this many bytes. If the last
    /// checkpoints are larger than this, their size is the threshold instead.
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
    /// Whether the last attempt to create a log file failed.
    pub is_full: AtomicBool,
    ends: AtomicBool,
    /// Files that no shard writes to any more.
    pub closed: Mutex<Vec<StoredFile>>,
    /// Log files that can be reused. They are named like unfinished files.
    pub spare: Mutex<Vec<PathBuf>>,
}

/// A request for a log file: the number of the shard, and how a new file is filled.
type Ask = (usize, Fill);

/// The log files of one shard. The next one is always being prepared.
#[derive(Debug)]
pub struct ShardFiles {
    shard: usize,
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
        let _ = self.asks.send((self.shard, Fill::for_writes(before.stored.bytes, syncs)));
        let mut closed = self.shared.closed.lock().unwrap_or_else(PoisonError::into_inner);
        closed.push(before.stored.clone());
        Some(next)
    }

    /// Returns true if the disk has no room for another file.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.shared.is_full.load(Ordering::Relaxed)
    }
}

/// Creates the log files of all shards.
#[derive(Debug)]
pub struct Preparing {
    folder: Arc<Folder>,
    sizes: FileSizes,
    shared: Arc<Shared>,
    /// The number of the next file.
    number: u64,
    asked: Receiver<Ask>,
    to_shards: Vec<Sender<Prepared>>,
    /// The request for a file that could not be created, which is tried again.
    unserved: Option<Ask>,
}

/// The source of a shard's log files, and its first file.
pub type OfShard = (ShardFiles, Prepared);

/// Creates the first log file of each shard.
///
/// # Errors
/// See [`StorageError`].
pub fn open_files(
    folder: &Arc<Folder>,
    shards: usize,
    (sizes, store): (FileSizes, StoreConfig),
) -> Result<(Preparing, Checkpointing, Vec<OfShard>), StorageError> {
    let (mut closed, checkpoints): (Vec<_>, Vec<_>) =
        folder.files()?.into_iter().partition(|file| file.header.kind == FileKind::Log);
    // A crash can leave a checkpoint beside the one that replaces it.
    for old in &checkpoints {
        let replaces = |other: &StoredFile| {
            other.header.owner == old.header.owner && other.header.number > old.header.number
        };
        if checkpoints.iter().any(replaces) {
            fs::remove_file(&old.path).map_err(StorageError::at(&old.path))?;
        }
    }
    let number = closed.iter().map(|file| file.header.number).max().unwrap_or(0) + 1;
    // Delete log files that an earlier run has prepared but not used.
    for unused in closed.extract_if(.., |file| is_unused(file)) {
        fs::remove_file(&unused.path).map_err(StorageError::at(&unused.path))?;
    }
    // If the last run has crashed, the entries that were read may only be in the page cache.
    for log in &closed {
        let synced = File::open(&log.path).and_then(|file| file.sync_all());
        synced.map_err(StorageError::at(&log.path))?;
    }
    let shared = Arc::new(Shared { closed: Mutex::new(closed), ..Shared::default() });
    let (asks, asked) = channel();
    let (to_shards, prepared): (Vec<_>, Vec<_>) = (0..shards).map(|_| channel()).unzip();
    let (folder, unserved) = (folder.clone(), None);
    let checkpointing = Checkpointing::new(folder.clone(), sizes, shared.clone(), store);
    let mut preparing =
        Preparing { folder, sizes, shared: shared.clone(), number, asked, to_shards, unserved };
    let mut of_shards = Vec::new();
    for (shard, prepared) in prepared.into_iter().enumerate() {
        let ask = (shard, Fill::Zeros);
        let first = as_large_as_fits(sizes.log_bytes, |bytes| preparing.prepare(ask, bytes))?;
        let _ = asks.send(ask);
        let (shared, asks) = (shared.clone(), asks.clone());
        of_shards.push((ShardFiles { shard, shared, asks, prepared }, first));
    }
    Ok((preparing, checkpointing, of_shards))
}

/// Returns true if a log file has no entry.
fn is_unused(log: &StoredFile) -> bool {
    let Ok(file) = File::open(&log.path) else { return false };
    let mut entries = Entries::new(&file, log.header.seed(), Prepared::START);
    entries.next_entry().is_none() && entries.error.is_none()
}

impl Preparing {
    /// Creates a file for each shard that needs one. Returns false if one cannot be created, or if
    /// no shard is left.
    pub fn step(&mut self) -> bool {
        loop {
            let ask = match self.unserved.take().ok_or(()).or_else(|()| self.asked.try_recv()) {
                Ok(ask) => ask,
                Err(TryRecvError::Empty) => return true,
                Err(TryRecvError::Disconnected) => return false,
            };
            match self.prepare(ask, self.sizes.log_bytes) {
                Ok(prepared) => {
                    if self.shared.is_full.swap(false, Ordering::Relaxed) {
                        log::warn!("the data directory has room again: puts are accepted");
                    }
                    // A shard that has stopped needs no file.
                    let _ = self.to_shards[ask.0].send(prepared);
                }
                Err(error) => {
                    error.end_if_disk_failed();
                    if !self.shared.is_full.swap(true, Ordering::Relaxed) {
                        log::error!(
                            "puts are refused, because no log file can be created: {error}"
                        );
                    }
                    self.unserved = Some(ask);
                    return false;
                }
            }
        }
    }

    /// Waits a while for a shard to ask for a file, unless a request is pending, and then does a
    /// step.
    fn wait_and_step(&mut self) -> bool {
        self.unserved = self.unserved.or_else(|| self.asked.recv_timeout(PAUSE).ok());
        self.step()
    }

    fn prepare(&mut self, (shard, fill): Ask, bytes: u64) -> Result<Prepared, StorageError> {
        let header = self.folder.header(FileKind::Log, shard as u16, self.number);
        let header = FileHeader { shards: self.to_shards.len() as u16, ..header };
        let spare = self.shared.spare.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let prepared = Prepared::create(self.folder.path(), header, (bytes, fill), spare)?;
        self.number += 1;
        Ok(prepared)
    }
}

/// The threads of an open data directory. Dropping this ends them; all shards must have stopped.
#[derive(Debug)]
pub struct FileThreads {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl FileThreads {
    /// Starts the threads. The thread that writes checkpoints, which needs memory for messages,
    /// calls `begin` first.
    ///
    /// # Errors
    /// If the system allows no more threads.
    pub fn start(
        mut preparing: Preparing,
        mut checkpointing: Checkpointing,
        begin: impl FnOnce() + Send + 'static,
    ) -> std::io::Result<Self> {
        let shared = preparing.shared.clone();
        let mut threads = Self { shared, threads: Vec::new() };
        threads.add("log-files", || {}, move || preparing.wait_and_step())?;
        threads.add("checkpoints", begin, move || checkpointing.step())?;
        Ok(threads)
    }

    /// Starts a thread that calls `step` again and again, with a pause if it returns false.
    fn add(
        &mut self,
        name: &str,
        begin: impl FnOnce() + Send + 'static,
        mut step: impl FnMut() -> bool + Send + 'static,
    ) -> std::io::Result<()> {
        let shared = self.shared.clone();
        let run = move || {
            begin();
            while !shared.ends.load(Ordering::Relaxed) {
                if !step() {
                    thread::park_timeout(PAUSE);
                }
            }
        };
        self.threads.push(thread::Builder::new().name(name.to_owned()).spawn(run)?);
        Ok(())
    }
}

impl Drop for FileThreads {
    fn drop(&mut self) {
        self.shared.ends.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.thread().unpark();
            // If the thread has panicked, the standard panic hook has reported it.
            let _ = thread.join();
        }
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

/// A log file that is ready for its first entry.
#[derive(Clone, Debug)]
pub struct Prepared {
    /// The open file.
    pub file: Arc<File>,
    /// Its name, header and length.
    pub stored: StoredFile,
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
        (bytes, fill): (u64, Fill),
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
        Ok(Self { file, stored, seed: header.seed() })
    }
}

/// Creates the first log file of a run with `create`. If the disk is almost full, creates a smaller
/// file, so that the server can start and consumers can free space.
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
/// backup still reads it.
fn begin_again(spare: &Path, new: &Path, header: &FileHeader) -> io::Result<Option<File>> {
    let file = OpenOptions::new().read(true).write(true).open(spare)?;
    if file.try_lock().is_err() {
        return fs::remove_file(spare).map(|()| None);
    }
    fs::rename(spare, new)?;
    file.write_all_at(&header.encode(), 0)?;
    file.sync_all()?;
    file.unlock()?;
    Ok(Some(file))
}

fn create_new(path: &Path, header: &FileHeader, bytes: u64, fill: Fill) -> io::Result<File> {
    let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
    overwrite_in_place(&file);
    let mut writer = Paced::new(file.try_clone()?);
    writer.write_all(&header.encode())?;
    match fill {
        Fill::Allocated => reserve(&file, bytes)?,
        Fill::Zeros => {
            let (zeros, mut left) = ([0; ZEROS_BYTES], bytes as usize - FILE_HEADER_BYTES);
            while left > 0 {
                // Align the writes to multiples of `ZEROS_BYTES`, like the units of the page cache.
                let some = (left - 1) % ZEROS_BYTES + 1;
                writer.write_all(&zeros[..some])?;
                left -= some;
            }
        }
    }
    writer.finish()?;
    Ok(file)
}

/// Switches off copy-on-write for a file that is still empty. Otherwise Btrfs needs new room for
/// each write, also into reserved blocks. Other file systems refuse the flag, and need none.
fn overwrite_in_place(file: &File) {
    let _ = ioctl_getflags(file).and_then(|flags| ioctl_setflags(file, flags | IFlags::NOCOW));
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn only_long_writes_do_without_zeros() {
        assert_eq!(Fill::for_writes(64 << 20, 1_000), Fill::Allocated);
        assert_eq!(Fill::for_writes(64 << 20, 0), Fill::Allocated);
        assert_eq!(Fill::for_writes(64 << 20, 3_000), Fill::Zeros);
    }

    #[test]
    fn each_new_file_has_its_room_and_nothing_after_its_header() {
        let path = tempfile::tempdir().expect("a temporary folder");
        let folder = Folder::open(path.path(), 1, (0, [1, 2])).expect("an empty folder");
        let bytes = 2 * crate::limits::SYNC_STEP_BYTES as u64 + 1_000;
        for (number, fill) in [(1, Fill::Zeros), (2, Fill::Allocated)] {
            let header = folder.header(FileKind::Log, 0, number);
            let log = Prepared::create(folder.path(), header, (bytes, fill), None).expect("room");
            let content = fs::read(&log.stored.path).expect("it has its name");
            let (start, rest) = content.split_at(FILE_HEADER_BYTES);
            assert_eq!((start, content.len() as u64), (&header.encode()[..], bytes), "{fill:?}");
            assert!(rest.iter().all(|byte| *byte == 0), "{fill:?}");
            assert!(512 * log.file.metadata().expect("it is open").blocks() >= bytes, "{fill:?}");
        }
    }
}
