//! Frees the memory of large tables in small steps. Such a table grows by one page at a time, so
//! that no call copies or frees much memory: freeing 100 MB takes about 5 ms.
//!
//! A hash table on pages grows by linear hashing: each new place takes over some of the entries of
//! one existing place.

use std::collections::BTreeMap;
use std::fmt::Debug;

/// The number of entries in a page. It is large enough to keep the list of pages small, so that the
/// list stays in the L1 cache.
pub const PAGE: usize = 4096;

/// The number of entries of a map that one step frees.
pub(crate) const ENTRIES: usize = 64;

/// A table in pages. The first page grows like a vector. Later pages are allocated with their full
/// size.
#[derive(Debug)]
pub struct Pages<T> {
    pages: Vec<Vec<T>>,
    pub len: usize,
    /// `len`, rounded up to a power of two. It is stored because it is read far more often than it
    /// changes.
    pub round: usize,
}

impl<T> Default for Pages<T> {
    fn default() -> Self {
        Self { pages: Vec::new(), len: 0, round: 0 }
    }
}

impl<T> Pages<T> {
    pub fn bytes(&self) -> usize {
        // All pages but the last are full, and no page has capacity for more than `PAGE` entries.
        let last = self.pages.last().map_or(0, Vec::capacity);
        (self.pages.len().saturating_sub(1) * PAGE + last) * size_of::<T>()
            + self.pages.capacity() * size_of::<Vec<T>>()
    }

    #[inline]
    pub fn get(&self, at: usize) -> &T {
        &self.pages[at / PAGE][at % PAGE]
    }

    #[inline]
    pub fn get_mut(&mut self, at: usize) -> &mut T {
        &mut self.pages[at / PAGE][at % PAGE]
    }

    pub fn push(&mut self, entry: T) {
        if self.len.is_multiple_of(PAGE) {
            let whole = if self.len == 0 { 0 } else { PAGE };
            self.pages.push(Vec::with_capacity(whole));
        }
        self.len += 1;
        self.round = self.len.next_power_of_two();
        self.pages[(self.len - 1) / PAGE].push(entry);
    }

    pub fn pop(&mut self) {
        self.len -= 1;
        self.round = self.len.next_power_of_two();
        self.pages[self.len / PAGE].pop();
        if self.len.is_multiple_of(PAGE) {
            self.pages.pop();
            if self.pages.capacity() > 4 * self.pages.len() {
                self.pages.shrink_to(2 * self.pages.len());
            }
        }
    }

    /// Returns the place of a hash in a hash table of this size.
    #[inline]
    pub fn place_of(&self, hash: u64) -> usize {
        place_of(hash, self.len, self.round)
    }
}

/// Returns the place of a hash in a table with `places` places. `round` is `places`, rounded up to
/// a power of two.
#[inline]
pub fn place_of(hash: u64, places: usize, round: usize) -> usize {
    let place = hash as usize & (round - 1);
    if place < places { place } else { place - round / 2 }
}

/// Returns the place that held the entries of the last place before that place was added. `places`
/// is the new number of places.
#[inline]
pub fn whole_of(places: usize) -> usize {
    places - 1 - places.next_power_of_two() / 2
}

/// A table that can be freed in steps.
pub(crate) trait Table: Debug {
    /// Frees a part of the table, which takes a few microseconds. Returns true if the table is not
    /// empty yet.
    fn free_some(&mut self) -> bool;
}

impl<K: Ord + Debug, V: Debug> Table for BTreeMap<K, V> {
    fn free_some(&mut self) -> bool {
        (0..ENTRIES).for_each(|_| drop(self.pop_first()));
        !self.is_empty()
    }
}

/// Tables that are no longer used and not freed yet.
#[derive(Debug, Default)]
pub(crate) struct Discarded(Vec<Box<dyn Table>>);

impl Discarded {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Discards a table that is no longer used. A small table is freed at once.
    pub fn add(&mut self, mut table: Box<dyn Table>) {
        if table.free_some() {
            self.0.push(table);
        }
    }

    /// Frees a part of one table.
    pub fn free_some(&mut self) {
        self.0.pop_if(|table| !table.free_some());
    }
}
