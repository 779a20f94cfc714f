//! Windows: the parts of a cold segment whose records are in memory, or are about to be.

use std::cell::{Cell, RefCell};
use std::ops::Range;

use ringway_memory::{PinnedSlice, SegmentMemory};

use super::moves::Moves;
use crate::containers::heap::{Heap, heap};

/// The loaded records of a range of messages, without those that were erased before.
#[derive(Debug)]
pub(crate) struct Window {
    /// Tells it from earlier windows at the same place.
    pub number: u32,
    pub indices: Range<u32>,
    /// The offsets at which its first record was put, and at which its last one ended.
    pub offsets: Range<u32>,
    /// Empty if it has no gaps.
    pub moves: Moves,
    pub memory: SegmentMemory,
    /// Whether a reader has asked for one of its messages.
    pub was_used: Cell<bool>,
    /// Whether its memory counts in the cache.
    pub is_counted: bool,
}

impl Window {
    fn locate(&self, offset: u32) -> usize {
        if self.moves.is_empty() {
            return (offset - self.offsets.start) as usize;
        }
        let moved = self.moves.of_offset(offset);
        (moved.is_at() + (offset - moved.was_at())) as usize
    }
}

/// A window that is not loaded yet.
#[derive(Clone, Debug)]
pub(crate) struct Wanted {
    pub number: u32,
    pub indices: Range<u32>,
    /// Whether a request or a timer waits for it.
    pub is_demanded: bool,
}

/// The windows of one segment.
///
/// Invariant: both lists are in the order of the messages, and no two windows overlap.
#[derive(Debug, Default)]
pub(crate) struct Windows {
    loaded: Vec<Window>,
    /// Readers add to it while they refer to the segment.
    wanted: RefCell<Vec<Wanted>>,
}

impl Windows {
    /// Returns the loaded window with a message.
    pub fn loaded(&self, index: u32) -> Option<&Window> {
        self.loaded.get(self.loaded_before(index)).filter(|it| it.indices.start <= index)
    }

    /// See [`Windows::loaded`].
    pub fn loaded_mut(&mut self, index: u32) -> Option<&mut Window> {
        let at = self.loaded_before(index);
        self.loaded.get_mut(at).filter(|it| it.indices.start <= index)
    }

    /// Returns the wanted window with a message.
    pub fn wanted(&self, index: u32) -> Option<Wanted> {
        let at = self.wanted_before(index);
        self.wanted.borrow().get(at).filter(|it| it.indices.start <= index).cloned()
    }

    /// Notes that the wanted window with a message is demanded. Returns it as it was before.
    pub fn demand(&self, index: u32) -> Option<Wanted> {
        let (before, at) = (self.wanted(index)?, self.wanted_before(index));
        self.wanted.borrow_mut()[at].is_demanded = true;
        Some(before)
    }

    /// Returns the first of these messages that are in no window.
    pub fn first_gap(&self, Range { mut start, end }: Range<u32>) -> Option<Range<u32>> {
        let wanted = self.wanted.borrow();
        while start < end {
            let loaded = self.loaded.get(self.loaded_before(start)).map(|it| &it.indices);
            let wanted = wanted.get(self.wanted_before(start)).map(|it| &it.indices);
            match loaded.into_iter().chain(wanted).min_by_key(|next| next.start) {
                Some(next) if next.start <= start => start = next.end,
                next => return Some(start..next.map_or(end, |next| next.start.min(end))),
            }
        }
        None
    }

    /// Wants a window in a gap.
    pub fn want(&self, number: u32, indices: Range<u32>) {
        let at = self.wanted_before(indices.start);
        self.wanted.borrow_mut().insert(at, Wanted { number, indices, is_demanded: false });
    }

    /// Returns the memory of the wanted windows. It is not part of the segment's, because readers
    /// do not mark that as changed.
    pub fn wanted_bytes(&self) -> usize {
        self.wanted.borrow().heap_bytes()
    }

    /// Forgets the wanted window with a message, which must exist.
    pub fn end_want(&mut self, index: u32) -> Wanted {
        let at = self.wanted_before(index);
        self.wanted.get_mut().remove(at)
    }

    /// Forgets all wanted windows, and returns the loaded ones.
    pub fn end_all_wants(&mut self) -> &mut [Window] {
        self.wanted.get_mut().clear();
        &mut self.loaded
    }

    /// Adds a window that was wanted until now.
    pub fn insert(&mut self, window: Window) {
        self.loaded.insert(self.loaded_before(window.indices.start), window);
    }

    /// Removes the loaded window with a message, which must exist.
    pub fn remove(&mut self, index: u32) -> Window {
        let window = self.loaded.remove(self.loaded_before(index));
        if self.loaded.is_empty() {
            // A backlog has many segments, and few of them are being read.
            self.loaded = Vec::new();
            self.wanted.get_mut().shrink_to_fit();
        }
        window
    }

    /// Removes all loaded windows.
    pub fn take_all(&mut self) -> Vec<Window> {
        std::mem::take(&mut self.loaded)
    }

    /// Returns the first of so many bytes of adjacent loaded records: those in one window.
    pub(super) fn front(&self, offset: u32, bytes_max: u32) -> &[u8] {
        let window = self.at(offset);
        let rest = &window.memory.as_slice()[window.locate(offset)..];
        &rest[..rest.len().min(bytes_max as usize)]
    }

    /// Returns a slice of adjacent loaded records. It is a copy if they are in several windows.
    pub fn pin(&self, mut offset: u32, bytes: u32) -> PinnedSlice {
        let (first, end) = (self.at(offset), offset + bytes);
        if end <= first.offsets.end {
            return first.memory.pin(first.locate(offset), bytes as usize);
        }
        let mut copy = SegmentMemory::to_be_filled(bytes as usize);
        while offset < end {
            let front = self.front(offset, end - offset);
            copy.append(front).expect("it has room for all");
            offset += front.len() as u32;
        }
        copy.pin(0, bytes as usize)
    }

    /// Panics unless the invariant holds in a segment with so many messages.
    pub fn check_invariants(&self, messages: u32) {
        let wanted = self.wanted.borrow();
        assert!(wanted.is_sorted_by_key(|it| it.indices.start), "wanted windows are in order");
        let follows = |one: &Window, next: &Window| {
            one.indices.end <= next.indices.start && one.offsets.end <= next.offsets.start
        };
        assert!(self.loaded.is_sorted_by(follows), "loaded windows are in order");
        let loaded = self.loaded.iter().map(|it| &it.indices);
        let mut all = Vec::from_iter(loaded.chain(wanted.iter().map(|it| &it.indices)));
        all.sort_by_key(|it| it.start);
        let borders = all.iter().flat_map(|it| [it.start, it.end]).chain([messages]);
        assert!(borders.is_sorted(), "windows lie side by side in their segment: {all:?}");
    }

    fn at(&self, offset: u32) -> &Window {
        let found = self.loaded.get(self.loaded.partition_point(|it| it.offsets.end <= offset));
        found.filter(|it| it.offsets.start <= offset).expect("the record is loaded")
    }

    fn loaded_before(&self, index: u32) -> usize {
        self.loaded.partition_point(|it| it.indices.end <= index)
    }

    fn wanted_before(&self, index: u32) -> usize {
        self.wanted.borrow().partition_point(|it| it.indices.end <= index)
    }
}

impl Heap for Windows {
    fn heap_bytes(&self) -> usize {
        self.loaded.heap_bytes() + self.loaded.iter().map(Heap::heap_bytes).sum::<usize>()
    }
}

heap!(Window: moves, memory);

#[cfg(test)]
mod tests {
    use super::*;

    /// Each message has two bytes, which are its index.
    fn window(indices: Range<u32>) -> Window {
        let mut memory = SegmentMemory::new(2 * indices.len());
        indices.clone().for_each(|index| _ = memory.append(&[index as u8; 2]));
        let (offsets, moves) = (2 * indices.start..2 * indices.end, Moves::default());
        let was_used = Cell::new(false);
        Window { number: 0, indices, offsets, moves, memory, was_used, is_counted: false }
    }

    #[test]
    fn gaps_lie_between_loaded_and_wanted_windows() {
        let mut windows = Windows::default();
        windows.insert(window(7..9));
        windows.insert(window(2..4));
        windows.want(1, 4..6);
        let gaps = [0..20, 2..20, 3..6, 7..20, 1..2].map(|range| windows.first_gap(range));
        assert_eq!(gaps, [Some(0..2), Some(6..7), None, Some(9..20), Some(1..2)]);
        assert!(windows.demand(6).is_none() && windows.loaded(4).is_none());
        assert!(windows.demand(5).is_some_and(|before| !before.is_demanded));
        assert!(windows.end_want(4).is_demanded);
        assert_eq!(windows.first_gap(2..20), Some(4..7));
    }

    #[test]
    fn a_slice_may_cross_windows_and_outlive_them() {
        let mut windows = Windows::default();
        [4..5, 1..4, 5..8].into_iter().for_each(|indices| windows.insert(window(indices)));
        let slices = [windows.pin(4, 4), windows.pin(6, 6)];
        drop(windows);
        assert_eq!([&*slices[0], &*slices[1]], [&[2, 2, 3, 3][..], &[3, 3, 4, 4, 5, 5]]);
    }
}
