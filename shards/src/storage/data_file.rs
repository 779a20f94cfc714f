//! A file of an open data directory: its descriptors, and how a log uses it.

use std::fs::File;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use rustix::fs::{Advice, fadvise};

use super::StorageError;
use super::format::{FILE_HEADER_BYTES, StoredFile};

/// A file of a data directory. It is not deleted while another value than the
/// [`Archive`](super::archive::Archive) refers to it.
#[derive(Debug)]
pub struct DataFile {
    /// Its name, header and length. For a log file of this run, the length up to which it grows.
    pub stored: StoredFile,
    /// Its length now.
    length: AtomicU64,
    /// The Raft groups that still have a hard link to it, as last counted.
    links: AtomicU64,
    /// A backlog can have more files than a process may open, so only users keep it open.
    open: Mutex<Weak<File>>,
    direct: Mutex<Weak<File>>,
    random: Mutex<Weak<File>>,
    /// Whether this run has written to it through the page cache.
    is_cached: AtomicBool,
    syncs: AtomicU64,
    /// The end of a log's entries that are known to be durable, and of those that a start has read.
    synced: AtomicU64,
    read: AtomicU64,
    usage: Mutex<Usage>,
    is_retired: AtomicBool,
    resumed: OnceLock<Resumed>,
}

/// Where this run continues in a log file of an earlier one.
#[derive(Debug)]
pub(super) struct Resumed {
    /// The end of the earlier entries, and the bytes of its block before it.
    pub end: u64,
    pub block: Vec<u8>,
    /// The length up to which the file grows.
    pub whole_bytes: u64,
}

/// How a log uses a file of this run. Its lock is never held during a system call.
#[derive(Debug, Default)]
pub(super) struct Usage {
    /// The end of the last write, which may still wait for room.
    pub claimed: u64,
    /// The offset at which the log asks for more room.
    pub low_at: Option<u64>,
    /// The bytes and syncs that are not counted for the load of the log yet.
    pub load: (u64, u64),
    /// The bytes that the last checkpoint did not need.
    pub ended_bytes: u64,
}

impl DataFile {
    /// Describes a file, which may be open already.
    pub fn new(stored: StoredFile, open: Option<&Arc<File>>) -> Arc<Self> {
        Arc::new(Self {
            length: stored.bytes.into(),
            links: AtomicU64::new(1),
            stored,
            open: Mutex::new(open.map(Arc::downgrade).unwrap_or_default()),
            direct: Mutex::default(),
            random: Mutex::default(),
            is_cached: AtomicBool::new(false),
            syncs: AtomicU64::new(0),
            synced: AtomicU64::new(0),
            read: AtomicU64::new(0),
            usage: Mutex::default(),
            is_retired: AtomicBool::new(false),
            resumed: OnceLock::new(),
        })
    }

    /// Makes a log file of an earlier run one of this run, which writes to it through `file`.
    pub(super) fn resume(&self, file: &Arc<File>, resumed: Resumed) {
        *self.open.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(file);
        self.usage().claimed = resumed.end;
        self.resumed.set(resumed).expect("a run resumes a file once");
    }

    pub(super) fn resumed(&self) -> Option<&Resumed> {
        self.resumed.get()
    }

    /// Returns where the first entry of this run goes in a log file.
    pub fn start(&self) -> u64 {
        self.resumed().map_or(FILE_HEADER_BYTES as u64, |it| it.end)
    }

    /// Returns the length up to which a log file of this run grows.
    #[inline]
    pub fn whole_bytes(&self) -> u64 {
        self.resumed.get().map_or(self.stored.bytes, |it| it.whole_bytes)
    }

    /// Opens the file for reading, unless it is open.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn open(&self) -> Result<Arc<File>, StorageError> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(file) = open.upgrade() {
            return Ok(file);
        }
        let path = &self.stored.path;
        let file = Arc::new(File::open(path).map_err(StorageError::at(path))?);
        *open = Arc::downgrade(&file);
        Ok(file)
    }

    /// Like [`DataFile::open`], for reads that bypass the page cache. Returns `None` if the file
    /// system does not allow them.
    pub(super) fn open_direct(&self) -> Option<Arc<File>> {
        let mut open = self.direct.lock().unwrap_or_else(PoisonError::into_inner);
        let file = open.upgrade().or_else(|| open_direct(&self.stored.path, false))?;
        *open = Arc::downgrade(&file);
        Some(file)
    }

    /// Like [`DataFile::open`], for reads after which the kernel should not read ahead.
    pub(super) fn open_random(&self) -> Result<Arc<File>, StorageError> {
        let mut open = self.random.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(file) = open.upgrade() {
            return Ok(file);
        }
        // Without a free descriptor, that of the log may serve.
        let Ok(file) = File::open(&self.stored.path).map(Arc::new) else { return self.open() };
        // If the kernel refuses the advice, it only reads more.
        let _ = fadvise(&file, 0, None, Advice::Random);
        *open = Arc::downgrade(&file);
        Ok(file)
    }

    /// Returns true if the page cache probably has the file.
    pub(super) fn is_cached(&self) -> bool {
        self.is_cached.load(Relaxed)
    }

    pub(super) fn note_cached(&self) {
        self.is_cached.store(true, Relaxed);
    }

    /// Makes everything durable that can be read from the file. After a crash, or before a log has
    /// synced its last write, some of it is only in the page cache.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn sync(&self) -> Result<(), StorageError> {
        self.syncs.fetch_add(1, Relaxed);
        let read = self.read.load(Relaxed);
        self.open()?.sync_data().map_err(StorageError::at(&self.stored.path))?;
        self.note_synced(read);
        Ok(())
    }

    /// Notes where the entries of a log end. They are durable after the next [`DataFile::sync`].
    pub fn note_read(&self, end: u64) {
        self.read.store(if end > FILE_HEADER_BYTES as u64 { end } else { 0 }, Relaxed);
    }

    /// Notes that the entries of a log are durable up to an offset.
    #[inline]
    pub fn note_synced(&self, end: u64) {
        self.synced.fetch_max(end, Relaxed);
    }

    /// Returns this offset, or 0.
    pub(super) fn synced(&self) -> u64 {
        self.synced.load(Relaxed)
    }

    /// Returns how often [`DataFile::sync`] was called, for a simulated disk.
    pub fn syncs(&self) -> u64 {
        self.syncs.load(Relaxed)
    }

    /// Returns the bytes of the file.
    pub fn length(&self) -> u64 {
        // Pairs with `set_length`: a log writes to new room only after its zeros.
        self.length.load(Acquire)
    }

    /// Returns the bytes of the file, or this directory's share if other groups have it too.
    pub(super) fn share(&self) -> u64 {
        self.length() / self.links.load(Relaxed)
    }

    /// Returns true if the file only stands for payloads that were [given up](super::writer).
    pub(super) fn is_hollow(&self) -> bool {
        self.length() == FILE_HEADER_BYTES as u64
    }

    /// Returns true if other groups have the file too.
    pub(super) fn is_shared(&self) -> bool {
        self.links.load(Relaxed) > 1
    }

    /// Counts the hard links of a file that other groups may have too.
    pub(super) fn count_links(&self) {
        let links = self.stored.path.metadata().map_or(1, |it| it.nlink());
        self.links.store(links.max(1), Relaxed);
    }

    /// Counts them again, unless the file is known to have no other.
    pub(super) fn recount_links(&self) {
        if self.is_shared() {
            self.count_links();
        }
    }

    pub(super) fn set_length(&self, bytes: u64) {
        self.length.store(bytes, Release);
    }

    pub(super) fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns true if the log should continue in its next file, although this one is not full.
    #[inline]
    pub fn is_retired(&self) -> bool {
        self.is_retired.load(Relaxed)
    }

    pub(super) fn retire(&self) {
        self.is_retired.store(true, Relaxed);
    }

    /// Returns true if the file is open.
    pub fn is_open(&self) -> bool {
        self.open.lock().unwrap_or_else(PoisonError::into_inner).strong_count() > 0
    }

    /// Describes damage at an offset of this file.
    pub fn damaged(&self, offset: u64, what: impl Into<String>) -> StorageError {
        StorageError::Damaged { path: self.stored.path.clone(), offset, what: what.into() }
    }
}

/// Opens a file so that reads or writes bypass the page cache, if its file system allows that.
pub(super) fn open_direct(path: &Path, writes: bool) -> Option<Arc<File>> {
    let mut options = File::options();
    options.read(!writes).write(writes).custom_flags(libc::O_DIRECT).open(path).ok().map(Arc::new)
}
