//! Finds the slot of a job by the hash of its id.
//!
//! With millions of jobs, each lookup waits for memory. An entry is found in one cache line, whose
//! place is known from the hash alone, so the waits of a batch can overlap. The hash tables of
//! libraries cannot be prefetched.

use crate::queue::slab::NIL;
use crate::world::prefetch;

/// There are this many tables, so that the growth of one does not stop the shard.
const TABLES: usize = 256;

/// 32 bits of an id, and its slot.
type Entry = (u32, u32);

const FREE: Entry = (0, NIL);

/// The slots of ids.
#[derive(Debug)]
pub(super) struct Index(Box<[Table; TABLES]>);

/// A hash table with linear probing. Its length is 0 or a power of two, and at most half is used.
#[derive(Default, Debug)]
struct Table {
    entries: Box<[Entry]>,
    used: usize,
}

#[inline]
fn table_of(id: u128) -> usize {
    (id >> 64) as usize % TABLES
}

impl Index {
    pub fn new() -> Self {
        Self(Box::new(std::array::from_fn(|_| Table::default())))
    }

    #[inline]
    pub fn prefetch(&self, id: u128) {
        let table = &self.0[table_of(id)];
        table.entries.get(table.wrap(id as usize)).into_iter().for_each(prefetch);
    }

    /// Returns the slot that may belong to an id and passes `is_it`.
    #[inline]
    pub fn find(&self, id: u128, is_it: impl Fn(u32) -> bool) -> Option<u32> {
        let table = &self.0[table_of(id)];
        let at = table.search(id as u32, |(bits, slot)| bits == id as u32 && is_it(slot));
        table.entries.get(at).map(|entry| entry.1).filter(|slot| *slot != NIL)
    }

    #[inline]
    pub fn insert(&mut self, id: u128, slot: u32) {
        let table = &mut self.0[table_of(id)];
        table.used += 1;
        if 2 * table.used > table.entries.len() {
            table.grow();
        }
        table.place((id as u32, slot));
    }

    /// Removes an entry, which must exist.
    #[inline]
    pub fn remove(&mut self, id: u128, slot: u32) {
        let table = &mut self.0[table_of(id)];
        let mut hole = table.search(id as u32, |entry| entry.1 == slot);
        debug_assert_eq!(table.entries[hole].1, slot);
        let mut at = table.wrap(hole + 1);
        // A search ends at a free entry, so each entry whose search passes the hole moves into it.
        while table.entries[at] != FREE {
            let distance = |from: usize| table.wrap(at.wrapping_sub(from));
            if distance(table.entries[at].0 as usize) >= distance(hole) {
                table.entries[hole] = table.entries[at];
                hole = at;
            }
            at = table.wrap(at + 1);
        }
        table.entries[hole] = FREE;
        table.used -= 1;
    }

    /// Returns all slots.
    pub fn slots(&self) -> impl Iterator<Item = u32> {
        self.0.iter().flat_map(|table| &table.entries).map(|it| it.1).filter(|slot| *slot != NIL)
    }
}

impl Table {
    #[inline]
    fn wrap(&self, at: usize) -> usize {
        at & self.entries.len().wrapping_sub(1)
    }

    /// Returns the first place for these bits that is free or passes `is_it`.
    #[inline]
    fn search(&self, bits: u32, is_it: impl Fn(Entry) -> bool) -> usize {
        let mut at = self.wrap(bits as usize);
        while self.entries.get(at).is_some_and(|entry| entry.1 != NIL && !is_it(*entry)) {
            at = self.wrap(at + 1);
        }
        at
    }

    #[inline]
    fn place(&mut self, entry: Entry) {
        let at = self.search(entry.0, |_| false);
        self.entries[at] = entry;
    }

    #[cold]
    fn grow(&mut self) {
        let larger = vec![FREE; (2 * self.entries.len()).max(4)].into();
        let old = std::mem::replace(&mut self.entries, larger);
        old.into_iter().filter(|entry| *entry != FREE).for_each(|entry| self.place(entry));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::Index;

    proptest! {
        /// Ids that differ only in their highest bits collide.
        #[test]
        fn it_has_the_ids_of_a_set(slots in prop::collection::vec(0..60_u32, 0..400)) {
            let id = |slot: u32| u128::from(slot) << 100 | u128::from(slot / 3 * 7);
            let (mut index, mut set) = (Index::new(), BTreeSet::new());
            for slot in slots {
                let found = index.find(id(slot), |other| other == slot);
                assert_eq!(found, set.take(&slot));
                if found.is_some() {
                    index.remove(id(slot), slot);
                } else {
                    index.insert(id(slot), slot);
                    set.insert(slot);
                }
            }
            assert_eq!(BTreeSet::from_iter(index.slots()), set);
        }
    }
}
