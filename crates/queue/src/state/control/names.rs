//! Gives each tenant of a group a slot. A tenant is identified by a hash of 64 bits.
//!
//! Counting the uses of a slot would cost time for each message. Instead, each new tenant pays for
//! a look at two other slots, and those that are not in use are freed.

use ringway_protocol::Record;

use crate::containers::index::Index;
use crate::containers::slab::Slab;

/// The slot for messages without a tenant. They share a subqueue, and have no limit of their own.
pub(crate) const NO_TENANT: u32 = 0;
/// The hash of that slot, and of free ones.
pub(crate) const NO_HASH: u64 = 0;
/// So many tenants keep their slots while they have no messages.
const KEPT_MAX: usize = 16_384;

/// The slots of tenants.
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
    pub fn new(seed: u64) -> Self {
        let mut hashes = Slab::new();
        hashes.insert(NO_HASH);
        Self { seed, index: Index::default(), hashes, swept: NO_TENANT, looks: 0 }
    }

    /// Returns the slot of a message's tenant.
    pub fn of(&mut self, record: &Record<'_>) -> u32 {
        self.slot(self.hash_of(record))
    }

    /// Returns the hash of a message's tenant, and prefetches its slot.
    #[inline(always)]
    pub fn hash_of(&self, record: &Record<'_>) -> u64 {
        let Some(tenant) = record.tenant() else { return NO_HASH };
        let hash = xxhash_rust::xxh3::xxh3_64_with_seed(tenant, self.seed);
        self.index.prefetch(hash as u32);
        hash
    }

    /// Returns the hash of the tenant in a slot.
    pub fn hash(&self, slot: u32) -> u64 {
        self.hashes[slot]
    }

    /// Returns the slot of a tenant, and creates it if necessary.
    #[inline(always)]
    pub fn slot(&mut self, hash: u64) -> u32 {
        let found = self.index.find(hash as u32, |slot| self.hashes[slot] == hash);
        found.unwrap_or_else(|| self.create(hash))
    }

    #[inline(never)]
    fn create(&mut self, hash: u64) -> u32 {
        if hash == NO_HASH {
            return NO_TENANT;
        }
        let slot = self.hashes.insert(hash);
        self.index.insert(hash as u32, slot);
        self.looks += if self.hashes.len() > KEPT_MAX { 2 } else { 0 };
        slot
    }

    /// Frees some slots that are not in use.
    pub fn sweep(&mut self, is_used: impl Fn(u32) -> bool) {
        for _ in 0..std::mem::take(&mut self.looks) {
            self.swept = self.hashes.get(self.swept + 1).map_or(NO_TENANT, |_| self.swept + 1);
            if self.hashes[self.swept] != NO_HASH && !is_used(self.swept) {
                let hash = std::mem::replace(&mut self.hashes[self.swept], NO_HASH);
                self.index.remove(hash as u32, self.swept);
                self.hashes.free(self.swept);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passing_tenants_leave_no_slots_and_take_none_that_is_used() {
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
