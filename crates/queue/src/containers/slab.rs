//! Objects in slots that are reused, and lists of such objects.
//!
//! The links of a list are part of its objects. So an object can be in several lists, and adding or
//! removing it neither allocates memory nor depends on the length of the list.

use std::ops::{Index, IndexMut};

use crate::containers::heap::Heap;

/// Means "no slot" in a link.
pub const NIL: u32 = u32::MAX;

/// Unused slots that a table keeps while it is needed at all. Each of 256 partitions has its own.
const SPARE_SLOTS: usize = 16;

/// Returns true if a table with so many slots should give memory back.
pub(crate) fn is_spare(slots: usize, needed: usize) -> bool {
    slots > if needed == 0 { 1 } else { SPARE_SLOTS + 4 * needed }
}

/// Objects of one kind. A free slot keeps its last object, so that the object's memory can be
/// reused and a stale reference can still be compared with its id.
#[derive(Debug)]
pub struct Slab<T> {
    slots: Vec<T>,
    free: Vec<u32>,
}

impl<T> Slab<T> {
    pub const fn new() -> Self {
        Self { slots: Vec::new(), free: Vec::new() }
    }

    /// Returns the number of slots in use.
    #[inline]
    pub fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Returns the number of slots, free ones included.
    #[inline]
    pub fn slots(&self) -> usize {
        self.slots.len()
    }

    /// Returns true if no slot is in use.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.slots.len() == self.free.len()
    }

    /// Stores an object in a free slot, and returns the slot.
    #[inline]
    pub fn insert(&mut self, object: T) -> u32 {
        let Some(slot) = self.free.pop() else { return self.grow(object) };
        self[slot] = object;
        slot
    }

    /// Returns a free slot, which still has its last object, or a new slot with the object that
    /// `create` returns.
    #[inline(always)]
    pub fn reuse(&mut self, create: impl FnOnce() -> T) -> u32 {
        self.free.pop().unwrap_or_else(|| self.grow(create()))
    }

    #[cold]
    fn grow(&mut self, object: T) -> u32 {
        self.slots.push(object);
        // Reserve room in the free list now, so that freeing a slot never allocates.
        self.free.reserve(self.slots.len());
        (self.slots.len() - 1) as u32
    }

    #[inline]
    pub fn free(&mut self, slot: u32) {
        self.free.push(slot);
    }

    /// Returns true if most slots are unused, although so many more may be needed soon.
    pub fn is_sparse(&self, more: usize) -> bool {
        is_spare(self.slots.len(), self.len() + more)
    }

    /// Drops free slots at the end as long as `may_go` allows it. The lowest of the remaining ones
    /// are used first, so that the end becomes free in time.
    pub fn shrink(&mut self, mut may_go: impl FnMut(&mut T) -> bool) {
        self.free.sort_unstable();
        while self.free.last().is_some_and(|last| *last as usize + 1 == self.slots.len())
            && self.slots.pop_if(&mut may_go).is_some()
        {
            self.free.pop();
        }
        self.free.reverse();
        self.slots.shrink_to_fit();
        self.free.shrink_to(self.slots.len());
    }

    /// Returns the object in a slot, or `None` for [`NIL`].
    #[inline]
    pub fn get(&self, slot: u32) -> Option<&T> {
        self.slots.get(slot as usize)
    }

    /// Prefetches the object in a slot, which may be [`NIL`]. This needs no branch on the slot.
    #[inline(always)]
    pub fn prefetch(&self, slot: u32) {
        if let Some(last) = self.slots.len().checked_sub(1) {
            ringway_memory::prefetch(&self.slots[last.min(slot as usize)]);
        }
    }

    /// Prefetches the free slots that are used next.
    #[inline]
    pub fn prefetch_free(&self, count: usize) {
        self.free.iter().rev().take(count).for_each(|slot| self.prefetch(*slot));
    }

    /// Returns the memory of the slots, without that of their objects' contents.
    pub fn bytes(&self) -> usize {
        self.slots.capacity() * size_of::<T>() + self.free.capacity() * size_of::<u32>()
    }

    /// Returns the objects of all slots, free ones included.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.slots.iter()
    }
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Index<u32> for Slab<T> {
    type Output = T;

    #[inline]
    fn index(&self, slot: u32) -> &T {
        &self.slots[slot as usize]
    }
}

impl<T> IndexMut<u32> for Slab<T> {
    #[inline(always)]
    fn index_mut(&mut self, slot: u32) -> &mut T {
        &mut self.slots[slot as usize]
    }
}

/// Lets a type with a slab in its field `slots` be indexed like the slab. If it names a
/// [`Tracker`](super::tracker::Tracker), that learns of each change.
macro_rules! index_by_slot {
    ($owner:ty, $object:ty $(, $tracker:ident)?) => {
        impl std::ops::Index<u32> for $owner {
            type Output = $object;

            #[inline]
            fn index(&self, slot: u32) -> &$object {
                &self.slots[slot]
            }
        }

        impl std::ops::IndexMut<u32> for $owner {
            #[inline(always)]
            fn index_mut(&mut self, slot: u32) -> &mut $object {
                let object = &mut self.slots[slot];
                $(self.$tracker.note(&mut object.is_changed, slot);)?
                object
            }
        }
    };
}

pub(crate) use index_by_slot;

/// The neighbours of an object in a list.
#[derive(Clone, Copy, Debug)]
pub struct Links {
    pub previous: u32,
    pub next: u32,
}

impl Links {
    pub const NONE: Self = Self { previous: NIL, next: NIL };
}

/// A list of slots. Each operation gets a function that returns the links of this list in an
/// object.
#[derive(Clone, Copy, Debug)]
pub struct List {
    pub first: u32,
    pub last: u32,
}

impl List {
    pub const EMPTY: Self = Self { first: NIL, last: NIL };

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.first == NIL
    }

    /// Returns true if the list contains exactly one object.
    #[inline]
    pub fn has_one(&self) -> bool {
        self.first != NIL && self.first == self.last
    }

    /// Makes an object of the list its first one.
    pub fn move_to_front<T>(
        &mut self,
        slots: &mut Slab<T>,
        slot: u32,
        links: impl Fn(&mut T) -> &mut Links,
    ) {
        if self.first != slot {
            self.unlink(slots, slot, &links);
            prepend(&mut self.first, slots, slot, links);
        }
    }

    /// Appends an object, which must not be in the list.
    #[inline]
    pub fn append<T>(
        &mut self,
        slots: &mut Slab<T>,
        slot: u32,
        links: impl Fn(&mut T) -> &mut Links,
    ) {
        let last = std::mem::replace(&mut self.last, slot);
        *links(&mut slots[slot]) = Links { previous: last, next: NIL };
        match last {
            NIL => self.first = slot,
            last => links(&mut slots[last]).next = slot,
        }
    }

    /// Removes an object, which must be in the list.
    #[inline]
    pub fn unlink<T>(
        &mut self,
        slots: &mut Slab<T>,
        slot: u32,
        links: impl Fn(&mut T) -> &mut Links,
    ) {
        let Links { previous, next } = bypass(slots, slot, links);
        if previous == NIL {
            self.first = next;
        }
        if next == NIL {
            self.last = previous;
        }
    }
}

impl Default for List {
    fn default() -> Self {
        Self::EMPTY
    }
}

/// Adds an object at the front of a list of which only the first slot is stored.
#[inline(always)]
pub fn prepend<T>(
    first: &mut u32,
    slots: &mut Slab<T>,
    slot: u32,
    links: impl Fn(&mut T) -> &mut Links,
) {
    let next = std::mem::replace(first, slot);
    *links(&mut slots[slot]) = Links { previous: NIL, next };
    if next != NIL {
        links(&mut slots[next]).previous = slot;
    }
}

/// Links the neighbours of an object with each other, and returns them. If there is no previous
/// one, the caller must update the first slot of the list.
#[inline(always)]
pub fn bypass<T>(slots: &mut Slab<T>, slot: u32, links: impl Fn(&mut T) -> &mut Links) -> Links {
    let Links { previous, next } = *links(&mut slots[slot]);
    if previous != NIL {
        links(&mut slots[previous]).next = next;
    }
    if next != NIL {
        links(&mut slots[next]).previous = previous;
    }
    Links { previous, next }
}

impl<T> Heap for Slab<T> {
    fn heap_bytes(&self) -> usize {
        self.slots.heap_bytes() + self.free.heap_bytes()
    }
}

#[cfg(test)]
mod tests;
