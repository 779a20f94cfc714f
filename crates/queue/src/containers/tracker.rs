//! Remembers which objects of a table have changed, so that a sum over all of them stays right
//! without visiting the rest.
//!
//! Each object has a flag, which its table sets whenever it lends the object for a change. No
//! operation can forget that, and it costs one comparison.

use std::collections::VecDeque;

use super::heap::Heap;

/// The changed slots of a table, and the value with which each slot was last counted.
#[derive(Debug, Default)]
pub(crate) struct Tracker<T> {
    changed: VecDeque<u32>,
    counted: Vec<T>,
    /// The most slots that were changed at once since [`Tracker::take_peak`].
    peak: usize,
}

impl<T: Default + Clone> Tracker<T> {
    /// Notes that the object with this flag may change.
    #[inline(always)]
    pub fn note(&mut self, is_changed: &mut bool, slot: u32) {
        if !*is_changed {
            *is_changed = true;
            self.list(slot);
        }
    }

    /// Allocates only when the table has grown.
    #[cold]
    #[inline(never)]
    fn list(&mut self, slot: u32) {
        if self.counted.len() <= slot as usize {
            self.counted.resize(slot as usize + 1, T::default());
            self.changed.reserve(self.counted.len().saturating_sub(self.changed.len()));
        }
        self.changed.push_back(slot);
    }

    pub fn is_empty(&self) -> bool {
        self.changed.is_empty()
    }

    /// Returns the changed slots, the latest first.
    pub fn changed(&self) -> impl Iterator<Item = u32> {
        self.changed.iter().rev().copied()
    }

    /// Returns the slot that changed first, and its value. The caller has to clear its flag.
    pub fn next(&mut self) -> Option<(u32, &mut T)> {
        self.peak = self.peak.max(self.changed.len());
        self.changed.pop_front().map(|slot| (slot, &mut self.counted[slot as usize]))
    }

    pub fn take_peak(&mut self) -> usize {
        std::mem::take(&mut self.peak)
    }

    /// Forgets the slots from this one on, which must be unchanged and count for nothing.
    pub fn truncate(&mut self, slots: usize) {
        self.counted.truncate(slots);
        self.counted.shrink_to_fit();
        self.changed.shrink_to(slots);
    }
}

impl<T> Heap for Tracker<T> {
    fn heap_bytes(&self) -> usize {
        self.changed.heap_bytes() + self.counted.heap_bytes()
    }
}
