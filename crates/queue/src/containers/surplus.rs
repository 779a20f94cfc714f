//! Returns unused memory of a pool to the system in small steps, so that a peak costs memory only
//! for seconds and no turn frees all of it.

use super::tally::{Tally, Total};
use crate::limits::{FREED_PER_CALL_MAX, POOL_KEPT_BYTES, POOL_LOOK_NS};

/// Tracks the size of a pool, and how much of it is unused.
///
/// Once a second, half of the memory that was not needed since the last check becomes excess, apart
/// from [`POOL_KEPT_BYTES`]. Memory over the limit of the pool becomes excess at once. The pool's
/// owner frees the excess in small steps. Both amounts apply to the pools of all stores of a shard
/// together.
#[derive(Debug)]
pub(crate) struct Surplus {
    /// Maximum number of bytes in the pools of the shard.
    bytes_max: usize,
    /// The number of bytes in the pool.
    pooled: Tally,
    /// The fewest bytes that were in the pool since the last check.
    least: usize,
    /// When the next check is due.
    look_at_ns: u64,
    /// Bytes that the owner should free.
    excess: usize,
}

impl Surplus {
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, pooled: Tally::default(), least: 0, look_at_ns: 0, excess: 0 }
    }

    /// Counts the pool together with those of the other stores of a shard.
    pub fn join(&mut self, total: &Total) {
        self.pooled.join(total);
    }

    /// Returns the number of bytes in the pool.
    #[inline]
    pub fn pooled(&self) -> usize {
        self.pooled.own()
    }

    /// Returns true if the pools of the shard have no more than they always keep.
    pub fn is_small(&self) -> bool {
        self.pooled.total() <= POOL_KEPT_BYTES
    }

    /// Returns how much of this pool has to go for the pools of the shard to have `bytes`.
    #[inline]
    fn beyond(&self, bytes: usize) -> usize {
        self.pooled.total().saturating_sub(bytes).min(self.pooled())
    }

    /// Notes that `bytes` were taken from the pool.
    #[inline]
    pub fn note_taken(&mut self, bytes: usize) {
        self.pooled.subtract(bytes);
        self.least = self.least.min(self.pooled());
        self.excess = self.excess.min(self.pooled());
    }

    /// Notes that `bytes` were returned to the pool.
    #[inline]
    pub fn note_returned(&mut self, bytes: usize) {
        self.pooled.add(bytes);
        self.excess = self.excess.max(self.beyond(self.bytes_max));
    }

    /// Makes all memory of the pool excess, without waiting for a check.
    pub fn release(&mut self) {
        self.excess = self.pooled();
    }

    /// Returns when to call [`Surplus::excess`] next: 0 for at once, `None` if there is no need to.
    #[inline]
    pub fn deadline(&self) -> Option<u64> {
        if self.excess > 0 {
            Some(0)
        } else {
            (self.beyond(POOL_KEPT_BYTES) > 0).then_some(self.look_at_ns)
        }
    }

    /// Returns how many bytes the owner should free now, at most [`FREED_PER_CALL_MAX`].
    pub fn excess(&mut self, now_ns: u64) -> usize {
        if now_ns >= self.look_at_ns {
            let used = self.pooled() - self.least;
            let unused = self.beyond(POOL_KEPT_BYTES).saturating_sub(used);
            self.excess = self.excess.max(unused.div_ceil(2));
            (self.least, self.look_at_ns) = (self.pooled(), now_ns + POOL_LOOK_NS);
        }
        self.excess.min(FREED_PER_CALL_MAX)
    }

    /// Notes that the owner has freed `bytes` of the pool.
    pub fn note_freed(&mut self, bytes: usize) {
        self.excess = self.excess.saturating_sub(bytes);
        self.pooled.subtract(bytes);
        self.least = self.least.min(self.pooled());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Returns the size of a pool after some seconds, in each of which `used` bytes are needed
    /// briefly.
    fn left_after(seconds: u64, pooled: usize, used: usize) -> usize {
        let mut surplus = Surplus::new(64 * MIB);
        surplus.note_returned(pooled);
        for second in 0..seconds {
            let used = used.min(surplus.pooled());
            surplus.note_taken(used);
            surplus.note_returned(used);
            while surplus.deadline().is_some_and(|at| at <= second * POOL_LOOK_NS)
                && surplus.excess(second * POOL_LOOK_NS) > 0
            {
                surplus.note_freed(MIB.min(surplus.pooled()));
            }
        }
        surplus.pooled()
    }

    #[test]
    fn a_peak_is_over_in_seconds_and_what_is_used_stays() {
        assert_eq!(left_after(1, 100 * MIB, 0), 64 * MIB, "at once: it may never hold more");
        assert!(left_after(20, 1024 * MIB, 0) <= POOL_KEPT_BYTES + MIB);
        assert!((30 * MIB..=36 * MIB).contains(&left_after(60, 60 * MIB, 30 * MIB)));
        assert_eq!(left_after(60, POOL_KEPT_BYTES, 0), POOL_KEPT_BYTES);
    }

    #[test]
    fn a_small_pool_needs_no_checks() {
        let mut surplus = Surplus::new(64 * MIB);
        surplus.note_returned(POOL_KEPT_BYTES);
        assert_eq!(surplus.deadline(), None);
        surplus.note_returned(1);
        assert!(surplus.deadline().is_some());
    }
}
