//! Gives each key or tenant a slot. A name is identified by a hash of 64 bits.
//!
//! Counting the uses of a slot would cost time for each message. Instead, each new name pays for
//! a look at two other slots, and those that are not in use are freed.

use ringway_memory::prefetch;

use super::index::Index;
use super::slab::Slab;
use crate::containers::heap::heap;

/// The slot for messages without a name.
pub(crate) const NO_NAME: u32 = 0;
/// The hash of that slot, and of free ones.
pub(crate) const NO_HASH: u64 = 0;
/// So many names keep their slots while they have no messages.
const KEPT_MAX: usize = 16_384;
/// The looks of one call.
const LOOKS_MAX: usize = 16_384;

/// The slots of names.
#[derive(Debug)]
pub(crate) struct Names {
    seed: u64,
    index: Index,
    hashes: Slab<u64>,
    /// The slot that was looked at last, and the number of looks that are due.
    swept: u32,
    looks: usize,
}

impl Names {
    /// Creates an empty table. The seed should be hard to guess. Otherwise clients could choose
    /// names with the same hash, or names with the same place, which slow the table down.
    pub fn new(seed: u64) -> Self {
        let mut hashes = Slab::new();
        hashes.insert(NO_HASH);
        Self { seed, index: Index::default(), hashes, swept: NO_NAME, looks: 0 }
    }

    /// Returns the slot of a name, and creates it if necessary.
    pub fn of(&mut self, name: Option<&[u8]>) -> u32 {
        self.slot(self.hash_of(name))
    }

    /// Returns the slot of a hash, if it has one.
    #[inline(always)]
    pub fn find(&self, hash: u64) -> Option<u32> {
        self.index.find(hash as u32, |slot| self.hashes[slot] == hash)
    }

    /// Returns the hash of a name, and prefetches its slot.
    #[inline(always)]
    pub fn hash_of(&self, name: Option<&[u8]>) -> u64 {
        let Some(name) = name else { return NO_HASH };
        let hash = xxhash_rust::xxh3::xxh3_64_with_seed(name, self.seed);
        self.index.prefetch(hash as u32);
        hash
    }

    /// Returns the number of slots, free ones included.
    #[inline]
    pub fn slots(&self) -> usize {
        self.hashes.slots()
    }

    /// Returns an empty table in which names have the same hashes.
    pub fn emptied(&self) -> Self {
        Self::new(self.seed)
    }

    /// Returns the hash of the name in a slot.
    pub fn hash(&self, slot: u32) -> u64 {
        self.hashes[slot]
    }

    /// Returns the slot of a hash, and creates it if necessary.
    #[inline(always)]
    pub fn slot(&mut self, hash: u64) -> u32 {
        self.find(hash).unwrap_or_else(|| self.create(hash))
    }

    /// Appends the slots of many hashes. Calls `prepare` early with each likely slot, so that all
    /// waits for memory overlap.
    #[inline(always)]
    pub fn append_slots(&mut self, hashes: &[u64], slots: &mut Vec<u32>, prepare: impl Fn(u32)) {
        let before = slots.len();
        slots.extend(hashes.iter().map(|hash| {
            let likely = self.index.find(*hash as u32, |_| true).unwrap_or(NO_NAME);
            prefetch(&self.hashes[likely]);
            prepare(likely);
            likely
        }));
        for (slot, hash) in slots[before..].iter_mut().zip(hashes) {
            if self.hashes[*slot] != *hash {
                *slot = self.slot(*hash);
            }
        }
    }

    #[inline(never)]
    fn create(&mut self, hash: u64) -> u32 {
        if hash == NO_HASH {
            return NO_NAME;
        }
        let slot = self.hashes.insert(hash);
        self.index.insert(hash as u32, slot);
        self.looks += if self.hashes.len() > KEPT_MAX { 2 } else { 0 };
        slot
    }

    /// Frees some slots that are not in use.
    #[inline]
    pub fn sweep(&mut self, is_used: impl Fn(u32) -> bool) {
        let looks = self.looks.min(LOOKS_MAX);
        self.looks -= looks;
        for _ in 0..looks {
            self.swept = self.hashes.get(self.swept + 1).map_or(NO_NAME, |_| self.swept + 1);
            if self.hashes[self.swept] != NO_HASH && !is_used(self.swept) {
                let hash = std::mem::replace(&mut self.hashes[self.swept], NO_HASH);
                self.index.remove(hash as u32, self.swept);
                self.hashes.free(self.swept);
            }
        }
    }
}

heap!(Names: index, hashes);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_a_name_lies_cannot_be_foreseen() {
        assert_ne!(Names::new(1).hash_of(Some(b"key")), Names::new(2).hash_of(Some(b"key")));
    }

    #[test]
    fn passing_names_leave_no_slots_and_take_none_that_is_used() {
        const USED: u32 = 20_000;
        let hash = |number: u32| xxhash_rust::xxh3::xxh3_64(&number.to_le_bytes());
        let mut names = Names::new(0);
        for number in 1..50 * USED {
            assert!(names.slot(hash(number)) < 3 * USED);
            names.sweep(|slot| slot <= USED);
        }
        assert!((1..=USED).all(|number| names.slot(hash(number)) == number));
    }
}
