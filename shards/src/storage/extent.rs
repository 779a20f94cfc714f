//! Extents: where payloads are in the files of a data directory, and their checksums.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use ringway_protocol::record::record_bytes;

use super::StorageError;
use super::checksum::{crc32c, crc32c_append};
use super::format::StoredFile;
use crate::queue::cache::{Key, StoredRun};
use crate::queue::varint;

/// Maximum number of fragments of an extent.
const FRAGMENTS_MAX: u32 = 256;
/// Fragments with a gap of up to so many bytes are read together.
const GAP_BYTES_MAX: u64 = 4 << 10;

/// A file of a data directory. It is not deleted while another value than the
/// [`Archive`](super::archive::Archive) refers to it.
#[derive(Debug)]
pub struct DataFile {
    /// Its name, header and length. For a log file of this run, the length up to which it grows.
    pub stored: StoredFile,
    /// Its length now.
    length: AtomicU64,
    /// A backlog can have more files than a process may open, so only users keep it open.
    open: Mutex<Weak<File>>,
    direct: Mutex<Weak<File>>,
    /// Whether this run has written to it through the page cache.
    is_cached: AtomicBool,
    syncs: AtomicU64,
    usage: Mutex<Usage>,
    is_retired: AtomicBool,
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
            stored,
            open: Mutex::new(open.map(Arc::downgrade).unwrap_or_default()),
            direct: Mutex::default(),
            is_cached: AtomicBool::new(false),
            syncs: AtomicU64::new(0),
            usage: Mutex::default(),
            is_retired: AtomicBool::new(false),
        })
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
        self.open()?.sync_data().map_err(StorageError::at(&self.stored.path))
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

/// Consecutive positions of a [`Key`] in one file, with one checksum. The payloads of different
/// changes are *fragments* with gaps between them.
#[derive(Clone, Debug)]
pub struct Extent {
    /// The first position, and the number of positions.
    pub first: u64,
    /// See `first`.
    pub count: u32,
    /// The bytes of all fragments, and their CRC-32C.
    pub bytes: u32,
    /// See `bytes`.
    pub checksum: u32,
    /// The file, and where the first fragment begins.
    pub file: Arc<DataFile>,
    /// See `file`.
    pub offset: u64,
    /// The checkpoints that need the extent share them.
    gaps: Option<Arc<Gaps>>,
}

/// The fragments of an extent that has several.
#[derive(Clone, Debug, Default)]
struct Gaps {
    /// For each fragment but the last: its length and the gap after it, as varints.
    encoded: Vec<u8>,
    count: u32,
    /// The last fragment.
    last: Range<u64>,
}

impl Extent {
    /// Creates an extent for payloads at an offset of a file.
    pub fn new(run: StoredRun, bytes: &[u8], (file, offset): (&Arc<DataFile>, u64)) -> Self {
        let (StoredRun { first, count, .. }, checksum) = (run, crc32c(bytes));
        let (bytes, file) = (bytes.len() as u32, file.clone());
        Self { first, count, bytes, checksum, file, offset, gaps: None }
    }

    /// Returns the position after the last one.
    pub fn end(&self) -> u64 {
        self.first + u64::from(self.count)
    }

    /// Adds the payloads at an offset of a file if they continue this extent. Returns false
    /// otherwise.
    pub fn extend(
        &mut self,
        run: StoredRun,
        bytes: &[u8],
        (file, at): (&Arc<DataFile>, u64),
    ) -> bool {
        let whole = self.offset..self.offset + u64::from(self.bytes);
        let (last, count) = self.gaps.as_ref().map_or((whole, 0), |it| (it.last.clone(), it.count));
        let continues = run.first == self.end() && Arc::ptr_eq(file, &self.file) && at >= last.end;
        if !continues || count + 1 == FRAGMENTS_MAX {
            return false;
        }
        let end = at + bytes.len() as u64;
        if at > last.end {
            let gaps = Arc::make_mut(self.gaps.get_or_insert_default());
            varint::write(&mut gaps.encoded, last.end - last.start);
            varint::write(&mut gaps.encoded, at - last.end);
            (gaps.count, gaps.last) = (count + 1, at..end);
        } else if let Some(gaps) = &mut self.gaps {
            Arc::make_mut(gaps).last.end = end;
        }
        self.checksum = crc32c_append(self.checksum, bytes);
        self.count += run.count;
        self.bytes += bytes.len() as u32;
        true
    }

    /// Returns where the fragments are in the file.
    pub fn fragments(&self) -> impl Iterator<Item = Range<u64>> + '_ {
        let whole = self.offset..self.offset + u64::from(self.bytes);
        let (mut rest, last) =
            self.gaps.as_ref().map_or((&[][..], whole), |it| (&it.encoded[..], it.last.clone()));
        let mut at = self.offset;
        let earlier = std::iter::from_fn(move || {
            let (start, length, gap) = (at, varint::read(&mut rest)?, varint::read(&mut rest)?);
            at += length + gap;
            Some(start..start + length)
        });
        earlier.chain([last])
    }

    /// Returns the bytes of some positions. `bytes` are all fragments, and must be verified.
    pub fn cut<'a>(&self, bytes: &'a [u8], run: StoredRun) -> &'a [u8] {
        let before = (run.first - self.first) as usize;
        let Key::Log(..) = run.key else { return &bytes[before..][..run.count as usize] };
        let skip = |rest: &'a [u8], _| &rest[record_bytes(rest)..];
        let rest = (0..before).fold(bytes, skip);
        if run.first + u64::from(run.count) == self.end() {
            return rest;
        }
        &rest[..rest.len() - (0..run.count as usize).fold(rest, skip).len()]
    }

    /// Checks all fragments against the checksum.
    ///
    /// # Errors
    /// If they are damaged.
    pub fn verify(&self, bytes: &[u8]) -> Result<(), StorageError> {
        if bytes.len() == self.bytes as usize && crc32c(bytes) == self.checksum {
            return Ok(());
        }
        Err(self
            .file
            .damaged(self.offset, format!("{} bytes of payloads have changed", self.bytes)))
    }

    /// Replaces `bytes` by all fragments, and verifies them. This blocks, so no shard calls it.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn read(&self, file: &File, bytes: &mut Vec<u8>) -> Result<(), StorageError> {
        self.read_with(&mut |span, at| file.read_exact_at(span, at), bytes)
    }

    /// Like [`Extent::read`]. `fill` fills a slice with the bytes from an offset of the file on.
    pub(super) fn read_with(
        &self,
        fill: &mut dyn FnMut(&mut [u8], u64) -> io::Result<()>,
        bytes: &mut Vec<u8>,
    ) -> Result<(), StorageError> {
        bytes.clear();
        let mut fragments = self.fragments().peekable();
        while let Some(first) = fragments.next() {
            let (start, mut together) = (bytes.len(), vec![first]);
            while let Some(next) =
                fragments.next_if(|it| together.last().is_some_and(|last| is_near(last, it)))
            {
                together.push(next);
            }
            let span = together[0].start..together[together.len() - 1].end;
            bytes.resize(start + (span.end - span.start) as usize, 0);
            match fill(&mut bytes[start..], span.start) {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                    return self.verify(&[]);
                }
                read => read.map_err(StorageError::at(&self.file.stored.path))?,
            }
            let mut end = start;
            for fragment in together {
                let from = start + (fragment.start - span.start) as usize;
                let length = (fragment.end - fragment.start) as usize;
                bytes.copy_within(from..from + length, end);
                end += length;
            }
            bytes.truncate(end);
        }
        self.verify(bytes)
    }

    /// Appends the encoding. `file` is the number by which a checkpoint names the file.
    pub fn encode(&self, file: u64, out: &mut Vec<u8>) {
        let gaps = self.gaps.as_deref();
        let (count, encoded) = gaps.map_or((0, &[][..]), |it| (it.count, &it.encoded[..]));
        for number in
            [self.first, self.count.into(), self.bytes.into(), file, self.offset, count.into()]
        {
            varint::write(out, number);
        }
        out.extend_from_slice(encoded);
        out.extend_from_slice(&self.checksum.to_le_bytes());
    }

    /// Removes an encoded extent from the front of `rest`.
    pub fn decode(rest: &mut &[u8], files: &[Arc<DataFile>]) -> Option<Self> {
        let mut number = || varint::read(rest);
        let (first, count, bytes) =
            (number()?, number()?.try_into().ok()?, number()?.try_into().ok()?);
        let (file, offset, gaps) = (files.get(number()? as usize)?.clone(), number()?, number()?);
        let (encoded, mut at, mut left) = (*rest, offset, u64::from(bytes));
        for _ in 0..gaps {
            let (length, gap) = (varint::read(rest)?, varint::read(rest)?);
            (at, left) = (at.checked_add(length)?.checked_add(gap)?, left.checked_sub(length)?);
        }
        let encoded = encoded[..encoded.len() - rest.len()].to_vec();
        let gaps =
            (gaps > 0).then(|| Arc::new(Gaps { encoded, count: gaps as u32, last: at..at + left }));
        let checksum = u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?);
        Some(Self { first, count, bytes, checksum, file, offset, gaps })
    }
}

/// Returns true if `next` follows `before` so closely that one read is cheaper than two.
pub fn is_near(before: &Range<u64>, next: &Range<u64>) -> bool {
    next.start.checked_sub(before.end).is_some_and(|gap| gap <= GAP_BYTES_MAX)
}
