//! An allocator that can limit the private memory of a command, and puts the rest into a file.
//!
//! A check or a repair restores a whole partition, whose state can be as large as the memory of its
//! server. The kernel can write the pages of a mapped file to the disk and take them back, so a
//! limit on memory slows such a command down instead of ending it, or the server beside it.
//!
//! Until [`spill_beyond`] is called, this is the system's allocator. A server never calls it.

use std::alloc::{GlobalAlloc, Layout, System};
use std::ffi::{CStr, CString};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::fs::{FallocateFlags, Mode, OFlags};

/// The types of the file systems that are memory themselves: tmpfs and ramfs.
pub const MEMORY_TYPES: [u32; 2] = [0x0102_1994, 0x8584_58f6];

/// Bytes of addresses for the file. Some processors have too few for the first number.
const ADDRESS_BYTES: [u64; 2] = [1 << 40, 1 << 36];
/// The file grows in steps of so many bytes.
const STEP_BYTES: usize = 4 << 20;
/// Bytes that it leaves free on its disk, since a server may be using that.
const FREE_BYTES_MIN: u64 = 128 << 20;
/// The smallest block, and what the system's allocator adds to each block.
const UNIT_BYTES: usize = 16;
/// The strictest alignment of a block in the file.
const ALIGNMENT_MAX: usize = 4 << 10;
/// Sizes of blocks between two powers of two.
const SIZES_PER_DOUBLING: usize = 4;

static IS_LIMITED: AtomicBool = AtomicBool::new(false);
static HEAP: Mutex<Heap> = Mutex::new(Heap { room: 0, folders: Vec::new(), file: None });

/// The allocator of a program that may call [`spill_beyond`].
#[derive(Debug)]
pub struct Spilling;

/// Puts what the process allocates beyond so many further bytes into a file without a name. That is
/// created when it is needed, in the first of the folders that is writable and on a disk with room.
/// Without such a folder, memory is not limited. Call this once, before any other thread starts.
pub fn spill_beyond(bytes: usize, folders: &[&Path]) {
    let names = folders.iter().rev().filter_map(|it| CString::new(it.as_os_str().as_bytes()).ok());
    let folders = names.collect();
    *heap() = Heap { room: bytes as isize, folders, file: None };
    // The start of a thread orders this before the loads of that thread in `is_limited`.
    IS_LIMITED.store(true, Ordering::Relaxed);
}

// SAFETY: each block comes from the system's allocator or from the mapped file, and returns there.
// The file gives out a block only once until it is freed, and the block fits its layout.
unsafe impl GlobalAlloc for Spilling {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if is_limited()
            && let Some(block) = allocate_in_file(layout)
        {
            return block;
        }
        // SAFETY: the caller keeps the contract of this method.
        unsafe { System.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if is_limited()
            && let Some(block) = allocate_in_file(layout)
        {
            // SAFETY: the block has this size.
            unsafe { block.write_bytes(0, layout.size()) };
            return block;
        }
        // SAFETY: the caller keeps the contract of this method.
        unsafe { System.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller gives up the block, which the system has made unless the file has it.
        unsafe {
            if !is_limited() || !free_in_file(block, layout) {
                System.dealloc(block, layout);
            }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the caller keeps the contract of this method. Without a limit there is no file.
        unsafe {
            match is_limited() {
                true => move_block(block, layout, bytes),
                false => System.realloc(block, layout, bytes),
            }
        }
    }
}

#[inline]
fn is_limited() -> bool {
    // Pairs with the store in `spill_beyond`.
    IS_LIMITED.load(Ordering::Relaxed)
}

/// Nothing may allocate while it has this lock.
fn heap() -> MutexGuard<'static, Heap> {
    HEAP.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns `None` if the system has to make the block, and counts it then.
#[cold]
fn allocate_in_file(layout: Layout) -> Option<*mut u8> {
    let (heap, bytes) = (&mut *heap(), cost_of(layout));
    let block = if heap.room < bytes { heap.file().and_then(|it| it.take(layout)) } else { None };
    heap.room = heap.room.saturating_sub(if block.is_none() { bytes } else { 0 });
    block
}

/// Returns false if the system has made the block.
///
/// # Safety
/// As for [`GlobalAlloc::dealloc`].
#[cold]
unsafe fn free_in_file(block: *mut u8, layout: Layout) -> bool {
    let heap = &mut *heap();
    let Some(file) = heap.file.as_mut().filter(|file| file.has(block)) else {
        heap.room += cost_of(layout);
        return false;
    };
    // SAFETY: the file has given out the block with this layout, and it is not used any more.
    unsafe { file.give_back(block, layout) };
    true
}

/// # Safety
/// As for [`GlobalAlloc::realloc`].
#[cold]
unsafe fn move_block(old: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
    // SAFETY: the caller promises that the new layout is valid. Both blocks have the copied bytes.
    unsafe {
        let new = Spilling.alloc(Layout::from_size_align_unchecked(bytes, layout.align()));
        if !new.is_null() {
            new.copy_from_nonoverlapping(old, bytes.min(layout.size()));
            Spilling.dealloc(old, layout);
        }
        new
    }
}

fn cost_of(layout: Layout) -> isize {
    (layout.size() as isize).saturating_add(UNIT_BYTES as isize)
}

struct Heap {
    /// The bytes that the system may still allocate.
    room: isize,
    /// The folders that were not tried yet for the file, the first choice last.
    folders: Vec<CString>,
    file: Option<MappedFile>,
}

impl Heap {
    fn file(&mut self) -> Option<&mut MappedFile> {
        while self.file.is_none() {
            let folder = self.folders.pop()?;
            self.file = MappedFile::create(&folder);
            // Freeing it would take the lock again.
            std::mem::forget(folder);
        }
        self.file.as_mut()
    }
}

/// Blocks in a file that stays mapped until the process ends. Addresses are exposed integers.
///
/// Invariant: used_bytes <= file_bytes <= mapped_bytes
struct MappedFile {
    file: OwnedFd,
    start: usize,
    used_bytes: usize,
    file_bytes: usize,
    mapped_bytes: usize,
    /// False once the disk has had no room.
    can_grow: bool,
    /// For each size, the address of a free block, which begins with that of the next one, or 0.
    free: [usize; SIZES_PER_DOUBLING * usize::BITS as usize + 1],
}

impl MappedFile {
    fn create(folder: &CStr) -> Option<Self> {
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let file = rustix::fs::open(folder, flags, Mode::RUSR | Mode::WUSR).ok()?;
        let kind = rustix::fs::fstatfs(&file).ok()?.f_type as u32;
        (!MEMORY_TYPES.contains(&kind) && reserve(&file, 0, STEP_BYTES)).then_some(())?;
        let (start, mapped_bytes) = ADDRESS_BYTES.into_iter().find_map(|bytes| {
            let (bytes, access) = (bytes.try_into().ok()?, libc::PROT_READ | libc::PROT_WRITE);
            let (anywhere, file) = (ptr::null_mut(), file.as_raw_fd());
            // SAFETY: the kernel chooses unused addresses, and no other process can open the file.
            let start = unsafe { libc::mmap(anywhere, bytes, access, libc::MAP_SHARED, file, 0) };
            (start != libc::MAP_FAILED).then(|| (start.expose_provenance(), bytes))
        })?;
        let (used_bytes, file_bytes, free) = (0, STEP_BYTES, [0; _]);
        Some(Self { file, start, used_bytes, file_bytes, mapped_bytes, can_grow: true, free })
    }

    fn has(&self, block: *mut u8) -> bool {
        (self.start..self.start + self.used_bytes).contains(&block.addr())
    }

    fn take(&mut self, layout: Layout) -> Option<*mut u8> {
        (layout.align() <= ALIGNMENT_MAX && layout.size() < self.mapped_bytes).then_some(())?;
        let (class, bytes) = class_of(layout);
        if self.free[class] != 0 {
            let block = ptr::with_exposed_provenance_mut::<usize>(self.free[class]);
            // SAFETY: `give_back` has written this address, and nothing else uses a free block.
            self.free[class] = unsafe { block.read() };
            return Some(block.cast());
        }
        let at = self.used_bytes.next_multiple_of(ALIGNMENT_MAX.min(1 << bytes.trailing_zeros()));
        if at + bytes > self.file_bytes {
            let end = (at + bytes).next_multiple_of(STEP_BYTES);
            self.can_grow = self.can_grow
                && end <= self.mapped_bytes
                && reserve(&self.file, self.file_bytes, end);
            self.file_bytes = self.can_grow.then_some(end)?;
        }
        self.used_bytes = at + bytes;
        Some(ptr::with_exposed_provenance_mut(self.start + at))
    }

    /// # Safety
    /// `take` has returned the block for this layout, and it is not used any more.
    unsafe fn give_back(&mut self, block: *mut u8, layout: Layout) {
        let next = std::mem::replace(&mut self.free[class_of(layout).0], block.expose_provenance());
        // SAFETY: each block has the size and the alignment of an address at least.
        unsafe { block.cast::<usize>().write(next) };
    }
}

/// Gives a file room on its disk, because a write to a mapped page without room ends the process.
fn reserve(file: &OwnedFd, from: usize, to: usize) -> bool {
    let (from, bytes) = (from as u64, (to - from) as u64);
    let free_bytes = rustix::fs::fstatvfs(file).map_or(0, |it| it.f_bavail * it.f_frsize);
    free_bytes >= bytes + FREE_BYTES_MIN
        && rustix::fs::fallocate(file, FallocateFlags::empty(), from, bytes).is_ok()
}

/// Returns the index and the bytes of the blocks for a layout. The bytes are a multiple of its
/// alignment, and each block is aligned as its bytes are.
fn class_of(layout: Layout) -> (usize, usize) {
    let bytes = layout.pad_to_align().size().max(UNIT_BYTES);
    let step = ((1 << bytes.ilog2()) / SIZES_PER_DOUBLING).max(UNIT_BYTES);
    let bytes = bytes.next_multiple_of(step);
    let doubling = bytes.ilog2() as usize;
    let within = (bytes - (1 << doubling)) * SIZES_PER_DOUBLING / (1 << doubling);
    (doubling * SIZES_PER_DOUBLING + within, bytes)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_class_has_one_size_that_fits_all_its_layouts() {
        let mut sizes = BTreeMap::new();
        for (size, shift) in (1..20_000).flat_map(|size| (0..=12).map(move |it| (size, it))) {
            let layout = Layout::from_size_align(size, 1 << shift).expect("it is valid");
            let (class, bytes) = class_of(layout);
            assert!(bytes >= size && bytes.is_multiple_of(layout.align().max(UNIT_BYTES)));
            assert_eq!(*sizes.entry(class).or_insert(bytes), bytes);
        }
    }
}
