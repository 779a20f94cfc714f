//! Finds the slot of a job or a tenant by a hash.
//!
//! With millions of entries, each lookup waits for memory. An entry is found in one cache line,
//! whose place is known from the hash alone, so the waits of a batch can overlap. The hash tables
//! of libraries cannot be prefetched. The entries of a bucket are compared at once, because a loop
//! over them ends with a branch that the CPU cannot predict.
//!
//! The table is one block in huge pages, since translating an address would otherwise take longer
//! than reading it. It grows in steps, in the order of the hashes, so that no put waits for all.

use ringway_memory::pages::prefer_huge_for;
use ringway_memory::prefetch;

use crate::containers::heap::heap;

/// The entries of a bucket, and how many of them are used on average before the table grows.
const ENTRIES: usize = 7;
const LOAD_MAX: usize = 4;
/// While the table grows, so many buckets move after so many new entries.
const STEP_BUCKETS: usize = 1_024;
const STEP_ENTRIES: usize = 256;
/// The bit that the tag of a used entry has, and that bit in all tags of a bucket.
const USED: u8 = 0x80;
const ALL_USED: u64 = u64::from_le_bytes([USED; 8]) >> 8;
/// The count of a bucket that was passed once.
const PASSED: u64 = 1 << (8 * ENTRIES);

/// The slots of hashes.
#[derive(Default, Debug)]
pub(crate) struct Index {
    table: Table,
    /// While the table grows, the previous one has the hashes from `moved_until` on.
    previous: Table,
    moved_until: u64,
    used: usize,
    /// The next step of growth is due at this number of entries.
    grows_at: usize,
}

/// An entry whose home is full is in the next bucket that has room, even beyond the last home.
#[derive(Default, Debug)]
struct Table {
    buckets: Vec<Bucket>,
    homes: usize,
}

#[derive(Clone, Copy, Default, Debug)]
#[repr(align(64))]
struct Bucket {
    /// One byte for each entry, which is 0 if it is free. The highest byte counts the entries that
    /// have passed this bucket because it was full, and stays at 255 once it is there.
    tags: u64,
    hashes: [u32; ENTRIES],
    slots: [u32; ENTRIES],
}

const _: () = assert!(size_of::<Bucket>() == 64, "a bucket fills one cache line");

impl Index {
    #[inline(always)]
    pub fn prefetch(&self, hash: u32) {
        let table = self.table_of(hash);
        table.buckets.get(table.home(hash)).into_iter().for_each(prefetch);
    }

    /// Also prefetches the next bucket, which is often needed if entries come and go.
    #[inline(always)]
    pub fn prefetch_two(&self, hash: u32) {
        let table = self.table_of(hash);
        if let Some([home, next, ..]) = table.buckets.get(table.home(hash)..) {
            prefetch(home);
            prefetch(next);
        }
    }

    /// Returns the slot that may belong to a hash and passes `is_it`.
    #[inline(always)]
    pub fn find(&self, hash: u32, is_it: impl Fn(u32) -> bool) -> Option<u32> {
        let table = self.table_of(hash);
        let mut at = table.home(hash);
        loop {
            let bucket = table.buckets.get(at)?;
            if let Some(entry) = bucket.find(hash, &is_it) {
                return Some(bucket.slots[entry]);
            }
            if bucket.tags < PASSED {
                return None;
            }
            at += 1;
        }
    }

    #[inline(always)]
    pub fn insert(&mut self, hash: u32, slot: u32) {
        if self.used >= self.grows_at {
            self.grow();
        }
        self.used += 1;
        self.table_of_mut(hash).place(hash, slot);
    }

    /// Removes an entry, which must exist.
    #[inline(always)]
    pub fn remove(&mut self, hash: u32, slot: u32) {
        self.used -= 1;
        let table = self.table_of_mut(hash);
        let mut at = table.home(hash);
        loop {
            let bucket = &mut table.buckets[at];
            if let Some(entry) = bucket.find(hash, |other| other == slot) {
                return bucket.free(entry);
            }
            bucket.tags -= bucket.count_step();
            at += 1;
        }
    }

    pub fn bytes(&self) -> usize {
        (self.table.buckets.capacity() + self.previous.buckets.capacity()) * size_of::<Bucket>()
    }

    /// Returns all slots.
    pub fn slots(&self) -> impl Iterator<Item = u32> {
        let buckets = self.table.buckets.iter().chain(&self.previous.buckets);
        buckets.flat_map(|bucket| marked(bucket.tags).map(|entry| bucket.slots[entry]))
    }

    #[inline(always)]
    fn table_of(&self, hash: u32) -> &Table {
        if u64::from(hash) < self.moved_until { &self.table } else { self.previous() }
    }

    #[cold]
    fn previous(&self) -> &Table {
        &self.previous
    }

    #[inline(always)]
    fn table_of_mut(&mut self, hash: u32) -> &mut Table {
        if u64::from(hash) < self.moved_until { &mut self.table } else { &mut self.previous }
    }

    #[cold]
    fn grow(&mut self) {
        let Self { table, previous, moved_until, .. } = self;
        if previous.homes == 0 {
            (*previous, *moved_until) =
                (std::mem::replace(table, Table::new((2 * table.homes).max(1))), 0);
        }
        let first = previous.home(*moved_until as u32);
        *moved_until += (1 << u32::BITS) / (previous.homes / STEP_BUCKETS).max(1) as u64;
        for (count, bucket) in (1..).zip(previous.buckets.iter_mut().skip(first)) {
            for entry in marked(bucket.tags) {
                if u64::from(bucket.hashes[entry]) < *moved_until {
                    table.place(bucket.hashes[entry], bucket.slots[entry]);
                    bucket.free(entry);
                }
            }
            if count >= STEP_BUCKETS && bucket.tags < PASSED {
                break;
            }
        }
        self.grows_at = self.used + STEP_ENTRIES;
        if *moved_until > u32::MAX.into() {
            (*previous, self.grows_at) = (Table::default(), LOAD_MAX * table.homes);
        }
    }
}

impl Table {
    /// Creates a table whose memory is not touched before it is used.
    fn new(homes: usize) -> Self {
        let mut buckets = Vec::with_capacity(homes + homes / 64);
        prefer_huge_for(&mut buckets);
        Self { buckets, homes }
    }

    #[inline(always)]
    fn home(&self, hash: u32) -> usize {
        (hash as usize * self.homes) >> u32::BITS
    }

    #[inline(always)]
    fn place(&mut self, hash: u32, slot: u32) {
        let mut at = self.home(hash);
        loop {
            if self.buckets.len() <= at {
                self.reach(at);
            }
            let bucket = &mut self.buckets[at];
            if let Some(entry) = marked(!bucket.tags).next() {
                (bucket.hashes[entry], bucket.slots[entry]) = (hash, slot);
                return bucket.tags |= u64::from(hash as u8 | USED) << (8 * entry);
            }
            bucket.tags += bucket.count_step();
            at += 1;
        }
    }

    #[cold]
    fn reach(&mut self, at: usize) {
        self.buckets.resize((at + STEP_BUCKETS).min(self.homes).max(at + 1), Bucket::default());
    }
}

impl Bucket {
    #[inline(always)]
    fn find(&self, hash: u32, is_it: impl Fn(u32) -> bool) -> Option<usize> {
        const ONES: u64 = u64::from_le_bytes([1; 8]);
        let differences = self.tags ^ (ONES * u64::from(hash as u8 | USED));
        // This marks each equal tag, and rarely another used one.
        let mut alike = marked(differences.wrapping_sub(ONES) & !differences);
        alike.find(|entry| self.hashes[*entry] == hash && is_it(self.slots[*entry]))
    }

    #[inline(always)]
    fn free(&mut self, entry: usize) {
        self.tags &= !(0xff << (8 * entry));
    }

    /// Returns by how much an entry that passes changes the count.
    #[inline(always)]
    fn count_step(&self) -> u64 {
        if self.tags < 255 * PASSED { PASSED } else { 0 }
    }
}

/// Returns the indices of the bytes that have the bit [`USED`].
#[inline(always)]
fn marked(bytes: u64) -> impl Iterator<Item = usize> {
    let mut left = bytes & ALL_USED;
    std::iter::from_fn(move || {
        let first = std::num::NonZero::new(left)?.trailing_zeros();
        left &= left - 1;
        Some(first as usize / 8)
    })
}

heap!(Index: table, previous);
heap!(Table: buckets);

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn entries_are_found_and_removed_while_the_table_grows() {
        // Some hundred share the hash at the end of a step, more than a bucket can count.
        let hash = |slot: u32| match slot % 101 {
            0 => u32::MAX / 2,
            _ => xxhash_rust::xxh3::xxh3_64(&slot.to_le_bytes()) as u32,
        };
        let mut index = Index::default();
        for slot in 0..100_000 {
            index.insert(hash(slot), slot);
            assert_eq!(index.find(hash(slot / 2), |it| it == slot / 2), Some(slot / 2));
            if slot % 2 == 1 {
                index.remove(hash(slot / 2), slot / 2);
            }
        }
        assert_eq!(index.slots().count(), 50_000);
    }

    proptest! {
        /// The masks crowd the hashes into a few buckets or tags.
        #[test]
        fn the_index_finds_what_a_map_finds(
            mask in prop::sample::select(vec![u32::MAX, 0xff_ffff, 0xc000_0003, 0]),
            steps in prop::collection::vec((0..100_u32, any::<u32>()), 0..400),
        ) {
            let (mut index, mut model) = (Index::default(), BTreeMap::new());
            for (slot, hash) in steps {
                let hash = model.get(&slot).copied().unwrap_or(hash | !mask);
                let found = index.find(hash, |other| other == slot);
                prop_assert_eq!(found, model.remove(&slot).map(|_| slot));
                if found.is_some() {
                    index.remove(hash, slot);
                } else {
                    index.insert(hash, slot);
                    model.insert(slot, hash);
                }
            }
            let mut slots = Vec::from_iter(index.slots());
            slots.sort_unstable();
            prop_assert_eq!(slots, Vec::from_iter(model.into_keys()));
        }
    }
}
