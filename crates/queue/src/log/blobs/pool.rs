//! The spare memory of blobs.

use std::collections::VecDeque;

use ringway_memory::SegmentMemory;

use super::PAGE_BYTES;
use crate::containers::heap::Heap;
use crate::containers::surplus::Surplus;
use crate::limits::BLOB_POOL_BYTES_MAX;

/// Sizes of pieces in bytes. The largest has the size of a chunk, so that most chunks are in one
/// piece.
const PIECE_BYTES: [usize; 5] =
    [PAGE_BYTES, 2 * PAGE_BYTES, 4 * PAGE_BYTES, 8 * PAGE_BYTES, 16 * PAGE_BYTES];
/// Maximum number of pinned pieces that one call checks for reuse. A piece is pinned while a send
/// uses it.
const LOOKED_AT_MAX: usize = 4;

/// A pool of pieces of memory that no blob uses.
///
/// Blobs reuse these pieces, so that the kernel does not have to provide new pages for each long
/// message.
#[derive(Debug)]
pub struct Pool {
    free: [Vec<SegmentMemory>; PIECE_BYTES.len()],
    /// Pieces that a send still used when they were last checked.
    pinned: VecDeque<SegmentMemory>,
    pub(crate) surplus: Surplus,
}

impl Default for Pool {
    fn default() -> Self {
        let (free, pinned) = Default::default();
        Self { free, pinned, surplus: Surplus::new(BLOB_POOL_BYTES_MAX) }
    }
}

impl Pool {
    /// Returns a piece for the next `bytes` of a blob. It has the largest size that does not exceed
    /// `bytes` rounded up to whole pages.
    pub fn get(&mut self, bytes: u64) -> SegmentMemory {
        let pages = usize::try_from(bytes).unwrap_or(usize::MAX).div_ceil(PAGE_BYTES).max(1);
        let size = (pages.ilog2() as usize).min(PIECE_BYTES.len() - 1);
        if self.free[size].is_empty() {
            self.look_at_pinned();
        }
        let Some(piece) = self.free[size].pop() else {
            return SegmentMemory::to_be_filled(PIECE_BYTES[size]);
        };
        self.surplus.note_taken(piece.capacity());
        piece
    }

    /// Takes a piece back. If a send still uses it, it is reused or freed only after that send.
    pub fn give_back(&mut self, piece: SegmentMemory) {
        self.surplus.note_returned(piece.capacity());
        self.keep(piece);
    }

    /// Frees pieces that no blob has needed for a while, a limited number of bytes in each call.
    pub fn shrink(&mut self, now_ns: u64) {
        let (excess, mut freed) = (self.surplus.excess(now_ns), 0);
        while freed < excess {
            let largest = self.free.iter_mut().rev().find_map(Vec::pop);
            let Some(piece) = largest.or_else(|| self.pinned.pop_front()) else { break };
            freed += piece.capacity();
        }
        self.surplus.note_freed(freed);
    }

    /// Lets the next calls of [`Pool::shrink`] free all pieces, without waiting.
    pub fn shrink_all(&mut self) {
        self.surplus.release();
    }

    /// Returns when to call [`Pool::shrink`] next, in nanoseconds, or `None` if there is no need
    /// to.
    #[inline]
    pub fn shrinks_at(&self) -> Option<u64> {
        self.surplus.deadline()
    }

    fn keep(&mut self, mut piece: SegmentMemory) {
        if piece.is_pinned() {
            return self.pinned.push_back(piece);
        }
        piece.clear();
        let size = PIECE_BYTES.iter().position(|bytes| *bytes == piece.capacity());
        self.free[size.expect("a piece has one of the sizes")].push(piece);
    }

    fn look_at_pinned(&mut self) {
        for _ in 0..LOOKED_AT_MAX.min(self.pinned.len()) {
            let piece = self.pinned.pop_front().expect("there are so many");
            self.keep(piece);
        }
    }
}

impl Heap for Pool {
    fn heap_bytes(&self) -> usize {
        // Each piece also has a counted reference, which is smaller than its entry in a list.
        2 * (self.free.heap_bytes() + self.pinned.heap_bytes()) + self.surplus.pooled()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{POOL_KEPT_BYTES, POOL_LOOK_NS};

    #[test]
    fn pieces_are_as_large_as_what_is_to_come_but_for_a_page() {
        let mut pool = Pool::default();
        for (bytes, capacity) in [
            (0, PAGE_BYTES),
            (1, PAGE_BYTES),
            (PAGE_BYTES + 1, 2 * PAGE_BYTES),
            (3 * PAGE_BYTES, 2 * PAGE_BYTES),
            (15 * PAGE_BYTES, 8 * PAGE_BYTES),
            (15 * PAGE_BYTES + 1, 16 * PAGE_BYTES),
            (usize::MAX, 16 * PAGE_BYTES),
        ] {
            assert_eq!(pool.get(bytes as u64).capacity(), capacity, "for {bytes} bytes");
        }
    }

    #[test]
    fn a_piece_is_used_again_when_no_send_refers_to_it() {
        let mut pool = Pool::default();
        let mut piece = pool.get(1);
        piece.append(b"sent");
        let (address, pin) = (piece.as_slice().as_ptr(), piece.pin(0, 4));
        pool.give_back(piece);
        let mut other = pool.get(1);
        other.append(b"more");
        assert_ne!(other.as_slice().as_ptr(), address);
        assert_eq!(&pin[..], b"sent");
        drop(pin);
        let mut again = pool.get(1);
        again.append(b"next");
        assert_eq!((again.as_slice().as_ptr(), pool.surplus.pooled()), (address, 0));
    }

    #[test]
    fn what_is_over_the_limit_goes_at_once_and_the_rest_in_time() {
        let mut pool = Pool::default();
        let many = 2 * BLOB_POOL_BYTES_MAX / PIECE_BYTES[4];
        let pieces: Vec<_> = (0..many).map(|_| pool.get(u64::MAX)).collect();
        pieces.into_iter().for_each(|piece| pool.give_back(piece));
        let mut shrink = |now_ns: u64| {
            while pool.shrinks_at().is_some_and(|at| at <= now_ns) {
                pool.shrink(now_ns);
            }
            let held: usize = pool.free.iter().flatten().map(SegmentMemory::capacity).sum();
            assert_eq!(held, pool.surplus.pooled());
            held
        };
        assert_eq!(shrink(0), BLOB_POOL_BYTES_MAX);
        let later: Vec<usize> = (1..20).map(|second| shrink(second * POOL_LOOK_NS)).collect();
        assert!(later.is_sorted_by(|before, after| before >= after));
        assert!(later[18] <= POOL_KEPT_BYTES + PIECE_BYTES[4], "{later:?}");
    }
}
