//! Memory of segments: one owner appends to it, any number of slices refer to it, and it is freed
//! with the last of them.
//!
//! Every byte below the length is immutable until the memory is cleared, which is possible only
//! while no slice refers to it. A slice that was passed to the kernel therefore stays valid,
//! whatever the queue does.
#![allow(unsafe_code)]

pub mod limits;
pub mod pages;

use crate::limits::{GROWING_FROM_BYTES, PAGES_STEP_BYTES, SEGMENT_BYTES};
use crate::pages::{page_bytes, whole_pages};
use ringway_protocol::copy::steps;
use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::cell::Cell;
use std::ops::Deref;
use std::ptr::NonNull;
use std::rc::Rc;

/// Segments start at a cache line.
const ALIGNMENT: usize = 64;

/// Bytes that are copied in one step.
const SHORT_BYTES: usize = 1 << 10;

/// How far a long copy prefetches the memory that it will write. That of a long queue is in no
/// cache: with this the copy has 8 GB/s instead of 5. Stores that bypass the cache had 5.5.
const AHEAD_BYTES: usize = 3 << 10;

/// Bytes whose pages are allocated together when memory is used for the first time, since a page
/// fault for each page costs twice as much. For 64 KiB the kernel takes 28 us, and up to 110 us on
/// a virtual machine whose host has to provide the memory first. Huge pages would need fewer calls,
/// but each took 2.4 to 3.5 ms, during which the shard would stand still.
const POPULATED_BYTES: usize = 64 << 10;
/// Bytes of the smallest segment whose pages are allocated in this way. In smaller segments each
/// page has its own fault, because many queues hold few messages and leave most of a segment
/// unused.
const POPULATED_FROM_BYTES: usize = 256 << 10;
/// Blocks of at least this size return their pages to the system when they are freed.
const GIVEN_BACK_FROM_BYTES: usize = 16 << 10;

/// Bytes of the segments that are prepared, and after how many in a row.
const PREPARED_BYTES: usize = SEGMENT_BYTES[SEGMENT_BYTES.len() - 1];
const GROWING_FROM_SEGMENTS: u32 = (GROWING_FROM_BYTES / PREPARED_BYTES as u64) as u32;

thread_local! {
    /// The next segment of this thread, with the pages that it has so far.
    static PREPARED: Cell<Option<SegmentMemory>> = const { Cell::new(None) };
    /// The segments of that size that were allocated since one was freed.
    static IN_A_ROW: Cell<u32> = const { Cell::new(0) };
    static HAS_GROWN: Cell<bool> = const { Cell::new(false) };
}

/// See `World::take_growth` in `ringway-shards`.
#[inline]
pub fn take_growth() -> bool {
    HAS_GROWN.take()
}

/// See `World::prepare_pages` in `ringway-shards`.
pub fn prepare_pages() -> bool {
    let mut next = PREPARED.take().unwrap_or_else(|| SegmentMemory::allocate(PREPARED_BYTES));
    next.populate(next.populated + PAGES_STEP_BYTES);
    let lacks_pages = next.populated < next.capacity;
    PREPARED.set(Some(next));
    lacks_pages
}

struct Block {
    memory: NonNull<u8>,
    capacity: usize,
}

impl Block {
    fn layout(capacity: usize) -> Layout {
        Layout::from_size_align(capacity, ALIGNMENT).expect("a segment is below isize::MAX bytes")
    }
}

impl Drop for Block {
    /// Returns the pages to the system, because the allocator keeps free memory that lies between
    /// pieces in use.
    fn drop(&mut self) {
        if self.capacity == PREPARED_BYTES {
            IN_A_ROW.set(0);
        }
        let start = self.memory.as_ptr() as usize;
        let pages = whole_pages(start, start + self.capacity, page_bytes());
        if self.capacity >= GIVEN_BACK_FROM_BYTES && !pages.is_empty() {
            // SAFETY: these are whole pages of the block, which is not read any more. If the call
            // fails, the memory stays allocated.
            unsafe {
                libc::madvise(pages.start as *mut libc::c_void, pages.len(), libc::MADV_DONTNEED);
            }
        }
        // SAFETY: allocated in `SegmentMemory::new` with this layout and freed only here.
        unsafe { dealloc(self.memory.as_ptr(), Self::layout(self.capacity)) }
    }
}

/// The memory of a segment, for its owner. There is one for each block.
///
/// Invariant: bytes `0..length` are initialised; length <= capacity.
pub struct SegmentMemory {
    block: Rc<Block>,
    /// A copy of the block's pointer, since the block is rarely in the cache.
    memory: NonNull<u8>,
    capacity: usize,
    length: usize,
    /// Bytes whose pages exist, or will be allocated by single page faults.
    populated: usize,
}

impl SegmentMemory {
    /// Allocates memory for `capacity` bytes, at least 1.
    pub fn new(capacity: usize) -> Self {
        if capacity != PREPARED_BYTES {
            return Self::allocate(capacity);
        }
        IN_A_ROW.set(IN_A_ROW.get().saturating_add(1));
        HAS_GROWN.set(IN_A_ROW.get() >= GROWING_FROM_SEGMENTS);
        PREPARED.take().unwrap_or_else(|| Self::allocate(capacity))
    }

    fn allocate(capacity: usize) -> Self {
        assert!(capacity > 0, "a segment holds at least one byte");
        let layout = Block::layout(capacity);
        // SAFETY: the layout's size is not zero.
        let memory = unsafe { alloc(layout) };
        let memory = NonNull::new(memory).unwrap_or_else(|| handle_alloc_error(layout));
        let populated = if capacity < POPULATED_FROM_BYTES { capacity } else { 0 };
        let block = Rc::new(Block { memory, capacity });
        Self { block, memory, capacity, length: 0, populated }
    }

    /// Like [`SegmentMemory::new`], for bytes that will fill the memory soon. Its pages are
    /// allocated together, however small it is.
    pub fn to_be_filled(capacity: usize) -> Self {
        Self { populated: 0, ..Self::new(capacity) }
    }

    /// Allocates pages for the next bytes, up to `end`.
    #[cold]
    fn populate(&mut self, end: usize) {
        let end = end.min(self.capacity());
        let start = self.memory.as_ptr() as usize;
        let pages = (start + self.populated).next_multiple_of(page_bytes())..start + end;
        self.populated = end;
        if !pages.is_empty() {
            // SAFETY: this changes no byte, and the pages are in the block. Old kernels refuse it,
            // and the pages are then allocated by single page faults.
            unsafe {
                let start = pages.start as *mut libc::c_void;
                libc::madvise(start, pages.len(), libc::MADV_POPULATE_WRITE);
            }
        }
    }

    /// Returns the capacity in bytes.
    #[inline]
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Returns the number of appended bytes.
    #[inline]
    pub fn len(&self) -> usize {
        self.length
    }

    /// Returns true if nothing was appended.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Appends all of `bytes` and returns the offset of the first one; `None` if they do not fit.
    #[inline]
    pub fn append(&mut self, bytes: &[u8]) -> Option<usize> {
        let start = self.len();
        if bytes.len() > self.capacity() - start {
            return None;
        }
        if start + bytes.len() > self.populated {
            self.populate((start + bytes.len()).next_multiple_of(POPULATED_BYTES));
        }
        if bytes.len() <= SHORT_BYTES {
            // SAFETY: `bytes` fit, as was just checked.
            unsafe { self.copy(bytes) };
        } else {
            for step in steps(bytes) {
                let ahead = self.length + AHEAD_BYTES;
                let lines = (ahead..self.populated.min(ahead + step.len())).step_by(LINE_BYTES);
                lines.for_each(|at| prefetch_at(self.memory.as_ptr().wrapping_add(at)));
                // SAFETY: all steps together are `bytes`.
                unsafe { self.copy(step) };
            }
        }
        Some(start)
    }

    /// Appends bytes.
    ///
    /// # Safety
    /// They must fit the capacity.
    #[inline(always)]
    unsafe fn copy(&mut self, bytes: &[u8]) {
        // SAFETY: `bytes` fit, and cannot overlap memory past the length, which no slice refers to.
        // `&mut self` is the only appender.
        unsafe {
            let to = self.memory.as_ptr().add(self.length);
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), to, bytes.len());
        }
        self.length += bytes.len();
    }

    /// Returns the appended bytes.
    #[inline]
    pub fn as_slice(&self) -> &[u8] {
        // SAFETY: bytes below the length are initialised and immutable while `self` is borrowed.
        unsafe { std::slice::from_raw_parts(self.memory.as_ptr(), self.length) }
    }

    /// Prefetches the memory for the next bytes.
    #[inline]
    pub fn prefetch_end(&self) {
        prefetch_at(self.memory.as_ptr().wrapping_add(self.length));
    }

    /// Returns a slice of the appended bytes, which keeps the memory alive. Panics if it exceeds
    /// the length.
    #[inline]
    pub fn pin(&self, start: usize, length: usize) -> PinnedSlice {
        assert!(start <= self.len() && length <= self.len() - start, "a pin within the segment");
        PinnedSlice { block: self.block.clone(), start, length }
    }

    /// Returns true if any slice exists.
    #[inline]
    pub fn is_pinned(&self) -> bool {
        Rc::strong_count(&self.block) > 1
    }

    /// Removes all bytes. Panics if a slice exists.
    #[inline]
    pub fn clear(&mut self) {
        assert!(!self.is_pinned(), "a pinned segment is never cleared");
        self.length = 0;
    }
}

/// Bytes of a cache line.
const LINE_BYTES: usize = 64;

/// Prefetches the first cache line of a value.
#[inline]
pub fn prefetch<T: ?Sized>(what: &T) {
    prefetch_at(std::ptr::from_ref(what).cast());
}

/// Prefetches the first bytes, as many as a short record has, and without a branch.
#[inline(always)]
pub fn prefetch_bytes(bytes: &[u8]) {
    let last = bytes.len().saturating_sub(1);
    for at in [0, LINE_BYTES, 2 * LINE_BYTES, 3 * LINE_BYTES] {
        prefetch_at(bytes.as_ptr().wrapping_add(at.min(last)));
    }
}

/// Prefetches all cache lines of a value.
#[inline]
pub fn prefetch_all<T>(what: &T) {
    let start: *const u8 = std::ptr::from_ref(what).cast();
    (0..size_of::<T>()).step_by(LINE_BYTES).for_each(|at| prefetch_at(start.wrapping_add(at)));
}

#[inline]
fn prefetch_at(address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch is a hint that cannot fault.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(address.cast());
    }
    #[cfg(target_arch = "aarch64")]
    // SAFETY: a prefetch is a hint that cannot fault. Its intrinsic is not stable.
    unsafe {
        use std::arch::asm;
        asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
    }
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _ = address;
}

impl std::fmt::Debug for SegmentMemory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "segment of {} of {} bytes", self.len(), self.capacity())
    }
}

/// Immutable bytes of a segment, which is not reused while this exists.
#[derive(Clone)]
pub struct PinnedSlice {
    block: Rc<Block>,
    start: usize,
    length: usize,
}

impl Deref for PinnedSlice {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: checked against the length in `pin`; bytes below it do not change while this pin
        // exists.
        unsafe {
            std::slice::from_raw_parts(self.block.memory.as_ptr().add(self.start), self.length)
        }
    }
}

impl std::fmt::Debug for PinnedSlice {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "pin of {} bytes at {}", self.length, self.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    #[test]
    fn bytes_are_appended_whole_or_not_at_all() {
        let mut memory = SegmentMemory::new(10);
        assert_eq!((memory.append(b"abcd"), memory.append(b"efgh")), (Some(0), Some(4)));
        assert_eq!(memory.append(b"ijk"), None);
        assert_eq!((memory.len(), memory.as_slice()), (8, &b"abcdefgh"[..]));
        assert_eq!((memory.append(b""), memory.append(b"ij")), (Some(8), Some(8)));
        assert_eq!((memory.append(b"k"), memory.append(b"")), (None, Some(10)));
        assert_eq!((memory.capacity(), memory.as_slice()), (10, &b"abcdefghij"[..]));
    }

    #[test]
    fn a_pin_reads_the_same_while_more_is_appended() {
        let mut memory = SegmentMemory::new(64);
        memory.append(b"first");
        let pins: Vec<_> = (0..=5).map(|start| memory.pin(start, 5 - start)).collect();
        let clone = pins[1].clone();
        while memory.append(b"more").is_some() {
            assert_eq!(&pins[0][..], b"first");
            assert_eq!((&clone[..], pins[5].len()), (&b"irst"[..], 0));
        }
        assert!(memory.is_pinned());
        drop((pins, clone));
        assert!(!memory.is_pinned());
    }

    #[test]
    fn a_pin_outlives_its_segment() {
        let mut memory = SegmentMemory::new(16);
        memory.append(b"outlives");
        let pin = memory.pin(3, 5);
        drop(memory);
        assert_eq!(&pin[..], b"lives");
    }

    #[test]
    fn cleared_memory_starts_again() {
        let mut memory = SegmentMemory::new(4);
        memory.append(b"abcd");
        drop(memory.pin(0, 4));
        memory.clear();
        assert!(memory.is_empty() && memory.as_slice().is_empty());
        assert_eq!((memory.append(b"xy"), memory.as_slice()), (Some(0), &b"xy"[..]));
    }

    #[test]
    fn misuse_is_caught() {
        let panics = |misuse: fn(&mut SegmentMemory)| {
            let mut memory = SegmentMemory::new(16);
            memory.append(b"abcd");
            catch_unwind(AssertUnwindSafe(|| misuse(&mut memory))).is_err()
        };
        assert!(panics(|memory| drop(memory.pin(2, 3))), "a pin stays within what was appended");
        assert!(panics(|memory| drop(memory.pin(1, usize::MAX))), "a pin cannot wrap around");
        assert!(panics(|memory| *memory = SegmentMemory::new(0)), "a segment is not empty");
        assert!(panics(|memory| {
            let _pin = memory.pin(0, 1);
            memory.clear();
        }));
    }

    #[test]
    fn only_lasting_growth_is_reported_and_gets_prepared_pages() {
        let new = || SegmentMemory::new(PREPARED_BYTES);
        let mut held = Vec::from_iter((1..GROWING_FROM_SEGMENTS).map(|_| new()));
        assert!(!take_growth());
        held.push(new());
        assert_eq!([take_growth(), take_growth()], [true, false]);
        while prepare_pages() {}
        assert_eq!([new().populated, new().populated], [PREPARED_BYTES, 0]);
        held.push(new());
        assert!(!take_growth(), "segments were freed");
    }

    #[test]
    fn memory_is_aligned_to_cache_lines() {
        let mut memory = SegmentMemory::new(100);
        memory.append(b"x");
        assert_eq!(memory.as_slice().as_ptr() as usize % ALIGNMENT, 0);
    }
}
