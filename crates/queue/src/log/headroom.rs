//! The memory that a process has left, and claims on it.
//!
//! The system's count of the used memory is read only every few milliseconds, and one request can
//! need far more than is left. Such a request *claims* its bytes before it changes anything. A
//! queue *promises* the bytes that its indexes will need later, when nothing can be refused.
//!
//! No other memory depends on these counters, so all accesses are relaxed.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::limits::{INDEXES_PERCENT, UNREPORTED_BYTES_MAX, WAITS_SPARED};

/// The memory budget of a plane and its use, shared by all shards.
#[derive(Debug, Default)]
pub struct Headroom {
    bytes: AtomicU64,
    /// The last reading, and the large allocations since then.
    used: AtomicU64,
    promised: AtomicU64,
    claimed: AtomicU64,
}

impl Headroom {
    /// Returns the budget.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Changes the budget.
    pub fn set_bytes(&self, bytes: u64) {
        self.bytes.store(bytes, Relaxed);
    }

    /// Stores a new reading of the used memory.
    pub fn set_used(&self, bytes: u64) {
        self.used.store(bytes, Relaxed);
    }

    /// Counts bytes as used until the next reading.
    pub fn spend(&self, bytes: u64) {
        self.used.fetch_add(bytes, Relaxed);
    }

    /// Returns the bytes that are used or claimed.
    pub fn taken(&self) -> u64 {
        self.used.load(Relaxed) + self.claimed.load(Relaxed)
    }

    /// Returns the bytes that all queues have promised to their indexes.
    pub fn promised(&self) -> u64 {
        self.promised.load(Relaxed)
    }

    /// Claims bytes, unless used, promised and claimed memory would exceed `percent` of the budget.
    pub fn claim(self: &Arc<Self>, bytes: u64, percent: u64) -> Option<Claim> {
        let others = self.claimed.fetch_add(bytes, Relaxed);
        let claim = Claim { headroom: Some(self.clone()), bytes };
        let all = self.used.load(Relaxed) + self.promised() + others + bytes;
        (all <= (self.bytes() / 100).saturating_mul(percent)).then_some(claim)
    }
}

/// Bytes that no other claim gets until this is dropped. The default is a claim of no bytes.
#[derive(Debug, Default)]
#[must_use]
pub struct Claim {
    headroom: Option<Arc<Headroom>>,
    bytes: u64,
}

impl Claim {
    /// Ends the claim, and counts its bytes as used.
    pub fn spend(self) {
        self.headroom.iter().for_each(|headroom| headroom.spend(self.bytes));
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.headroom
            .iter()
            .for_each(|headroom| _ = headroom.claimed.fetch_sub(self.bytes, Relaxed));
    }
}

/// The access of one store to the headroom. A store outside of a shard has no limit.
#[derive(Debug, Default)]
pub(crate) struct Spender {
    headroom: Option<Arc<Headroom>>,
    promised: u64,
    /// Spent bytes that are too few for a write to shared memory.
    unreported: u64,
}

impl Spender {
    /// Moves the promises of the store to another headroom.
    pub fn join(&mut self, headroom: Option<&Arc<Headroom>>) {
        let promised = self.promised;
        self.promise(0);
        self.headroom = headroom.cloned();
        self.promise(promised);
    }

    /// See [`Headroom::claim`].
    pub fn claim(&self, bytes: u64, percent: u64) -> Option<Claim> {
        self.headroom.as_ref().map_or(Some(Claim::default()), |it| it.claim(bytes, percent))
    }

    /// See [`Headroom::spend`].
    #[inline]
    pub fn spend(&mut self, bytes: u64) {
        self.unreported += bytes;
        if self.unreported > UNREPORTED_BYTES_MAX {
            let bytes = std::mem::take(&mut self.unreported);
            self.headroom.iter().for_each(|headroom| headroom.spend(bytes));
        }
    }

    /// Replaces the sum that the queues of the store have promised.
    pub fn promise(&mut self, bytes: u64) {
        let more = bytes.wrapping_sub(std::mem::replace(&mut self.promised, bytes));
        if let Some(headroom) = self.headroom.as_ref().filter(|_| more != 0) {
            headroom.promised.fetch_add(more, Relaxed);
        }
    }

    /// Returns true if a shard with so many waiting requests of one kind has memory for another.
    #[inline]
    pub fn has_room_for_wait(&self, waits: usize) -> bool {
        waits < WAITS_SPARED || !self.is_used_up()
    }

    /// Returns true if not even promised memory is left.
    #[inline]
    pub fn is_used_up(&self) -> bool {
        self.is_beyond(INDEXES_PERCENT)
    }

    /// Returns true if more than a share of the budget is used.
    #[inline]
    pub fn is_beyond(&self, percent: u64) -> bool {
        let limit = |headroom: &Headroom| headroom.bytes() / 100 * percent;
        self.headroom.as_ref().is_some_and(|it| it.used.load(Relaxed) > limit(it))
    }
}

impl Drop for Spender {
    fn drop(&mut self) {
        self.promise(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_gets_only_memory_that_is_neither_used_nor_promised_nor_claimed() {
        let (headroom, mut spender) = (Arc::new(Headroom::default()), Spender::default());
        headroom.set_bytes(1_000);
        headroom.set_used(300);
        spender.promise(200);
        spender.join(Some(&headroom));
        let first = headroom.claim(200, 80).expect("it fits");
        assert!(headroom.claim(101, 80).is_none() && headroom.claim(100, 80).is_some());
        first.spend();
        assert!(headroom.claim(101, 80).is_none());
        headroom.set_used(300);
        drop(spender);
        assert!(headroom.claim(501, 80).is_none() && headroom.claim(500, 80).is_some());
    }
}
