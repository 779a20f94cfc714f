//! Memory in files, for queues that are larger than the memory of the server.
//!
//! While memory is short, the memory of messages is not allocated as usual but in files in the data
//! directory, which are mapped into memory. The kernel writes their pages to the disk when it
//! needs the memory, and reads them back when the messages are taken. The files have no names, so
//! nothing is left of them when the process ends. Their content is also in the logs.
//!
//! Each thread has its own files. A file is freed with the last block that is in it.

use std::cell::RefCell;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::ptr::NonNull;
use std::rc::Rc;

use super::pages::page_bytes;
use crate::limits::{MEMORY_FILE_BYTES, ROOM_FOR_LOGS_BYTES};

/// Bytes of allocations after which to check again whether memory is short.
const CHECK_BYTES: usize = 256 << 10;

thread_local! {
    /// Where the calling thread gets memory in files, if it does.
    static FILES: RefCell<Option<MemoryFiles>> = const { RefCell::new(None) };
}

/// A file that is mapped into memory.
#[derive(Debug)]
pub struct MemoryFile {
    start: NonNull<u8>,
    bytes: usize,
}

/// The files of a thread.
struct MemoryFiles {
    folder: PathBuf,
    is_short: Box<dyn Fn() -> bool>,
    /// The last result of `is_short`, and how much was allocated since then.
    was_short: bool,
    unchecked: usize,
    /// The newest file, and how much of it is in use.
    last: Option<(Rc<MemoryFile>, usize)>,
    /// Whether the last attempt to create a file failed.
    has_failed: bool,
}

/// From now on the calling thread takes the memory of messages from files in this directory while
/// `is_short` returns true.
pub fn use_files(folder: &Path, is_short: impl Fn() -> bool + 'static) {
    let (folder, is_short) = (folder.to_owned(), Box::new(is_short));
    let (was_short, unchecked, last, has_failed) = (false, CHECK_BYTES, None, false);
    FILES.set(Some(MemoryFiles { folder, is_short, was_short, unchecked, last, has_failed }));
}

/// Returns memory for a block in a file, or `None` if it should be allocated as usual. The memory
/// is valid while the file exists.
#[inline]
pub fn allocate(bytes: usize) -> Option<(NonNull<u8>, Rc<MemoryFile>)> {
    FILES.with_borrow_mut(|files| files.as_mut()?.allocate(bytes))
}

impl MemoryFiles {
    #[cold]
    fn allocate(&mut self, bytes: usize) -> Option<(NonNull<u8>, Rc<MemoryFile>)> {
        self.unchecked += bytes;
        if self.unchecked >= CHECK_BYTES {
            (self.was_short, self.unchecked) = ((self.is_short)(), 0);
        }
        // A block has whole pages, so it would waste most of the page if it is small.
        if !self.was_short || bytes > MEMORY_FILE_BYTES || bytes < page_bytes() {
            return None;
        }
        let bytes = bytes.next_multiple_of(page_bytes());
        if self.last.as_ref().is_none_or(|(file, used)| used + bytes > file.bytes) {
            let created = MemoryFile::create(&self.folder, MEMORY_FILE_BYTES);
            if let Err(error) = &created
                && !self.has_failed
            {
                log::warn!("cannot keep messages in {}: {error}", self.folder.display());
            }
            self.has_failed = created.is_err();
            self.last = Some((Rc::new(created.ok()?), 0));
        }
        let (file, used) = self.last.as_mut()?;
        // SAFETY: the block is within the mapping.
        let block = unsafe { file.start.add(*used) };
        *used += bytes;
        Some((block, file.clone()))
    }
}

impl MemoryFile {
    fn create(folder: &Path, bytes: usize) -> io::Result<Self> {
        // A start deletes what a crash leaves between these two calls.
        let path = folder.join(format!("memory-{:?}.new", std::thread::current().id()));
        let file: File =
            OpenOptions::new().read(true).write(true).create(true).truncate(true).open(&path)?;
        std::fs::remove_file(&path)?;
        // SAFETY: all bytes of this structure may be zero.
        let mut room: libc::statvfs = unsafe { std::mem::zeroed() };
        // SAFETY: this writes to `room` only.
        if unsafe { libc::fstatvfs(file.as_raw_fd(), &raw mut room) } != 0 {
            return Err(io::Error::last_os_error());
        }
        if room.f_bavail * room.f_frsize < bytes as u64 + ROOM_FOR_LOGS_BYTES {
            return Err(io::ErrorKind::StorageFull.into());
        }
        // Without reserved room, a full disk would end the process at the first write to a page.
        reserve(&file, bytes as u64)?;
        let (access, shared) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_SHARED);
        // SAFETY: the kernel chooses an unused place. The mapping keeps the file.
        let start =
            unsafe { libc::mmap(std::ptr::null_mut(), bytes, access, shared, file.as_raw_fd(), 0) };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        Ok(Self { start: NonNull::new(start.cast()).expect("a mapping has an address"), bytes })
    }
}

impl Drop for MemoryFile {
    fn drop(&mut self) {
        // SAFETY: mapped in `create` with this length. Each block holds the file, so none is left.
        unsafe { libc::munmap(self.start.as_ptr().cast(), self.bytes) };
    }
}

/// Reserves room on the disk for the first `bytes` of a file. Bytes that it did not have are zeros.
///
/// # Errors
/// For example if the disk is full.
pub fn reserve(file: &File, bytes: u64) -> io::Result<()> {
    // SAFETY: this changes only the file.
    match unsafe { libc::posix_fallocate(file.as_raw_fd(), 0, bytes as libc::off_t) } {
        0 => Ok(()),
        error => Err(io::Error::from_raw_os_error(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::memory::SegmentMemory;
    use std::cell::Cell;

    const BLOCK_BYTES: usize = 1 << 20;

    /// The number of files without a name that this process has mapped.
    fn mapped(folder: &Path) -> usize {
        let maps = std::fs::read_to_string("/proc/self/maps").expect("Linux has /proc");
        let folder = folder.to_str().expect("a name in ASCII");
        maps.lines().filter(|line| line.contains(folder) && line.ends_with("(deleted)")).count()
    }

    #[test]
    fn segments_are_in_files_only_while_memory_is_short() {
        let folder = tempfile::tempdir().expect("a directory");
        let is_short = Rc::new(Cell::new(false));
        let told = is_short.clone();
        use_files(folder.path(), move || told.get());
        let record = [7; 1000];
        let fill = || {
            let mut memory = SegmentMemory::new(BLOCK_BYTES);
            while memory.append(&record).is_some() {}
            memory
        };
        let usual = fill();
        assert_eq!(mapped(folder.path()), 0);

        is_short.set(true);
        let many: Vec<_> = (0..100).map(|_| fill()).collect();
        assert!(many.iter().all(SegmentMemory::is_in_file) && !usual.is_in_file());
        assert_eq!(mapped(folder.path()), 2, "files of 64 MiB");
        let pin = many[99].pin(1000, 1000);
        let is_as_written =
            |memory: &SegmentMemory| memory.as_slice().chunks(1000).all(|it| it == record);
        assert!(many.iter().all(is_as_written) && is_as_written(&usual));

        drop(many);
        assert_eq!(mapped(folder.path()), 1, "a slice keeps its file");
        assert_eq!(pin[..], record);
        assert_eq!(std::fs::read_dir(folder.path()).expect("it exists").count(), 0);
    }

    #[test]
    fn without_files_memory_is_allocated_as_usual() {
        let folder = tempfile::tempdir().expect("a directory");
        use_files(&folder.path().join("missing"), || true);
        let mut memory = SegmentMemory::new(BLOCK_BYTES);
        assert_eq!(memory.append(b"stored"), Some(0));
        assert_eq!((memory.as_slice(), memory.capacity()), (&b"stored"[..], BLOCK_BYTES));
    }
}
