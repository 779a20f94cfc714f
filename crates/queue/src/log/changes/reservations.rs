//! Keeps the sequences of queues with the level `memory` unique across restarts.
//!
//! Their messages are not recorded, but clients may still know their sequences. So such a queue
//! records a sequence far ahead, at which the next store continues. Its declaration stands for the
//! first reservation. One reservation covers all logs of the queue.

use super::{Change, Changes};
use crate::clock::Now;
use crate::log::logs::{count_of, first_of, priority_of};

/// Sequences of a reservation. It is renewed when half of them are left, which is more than a
/// batch and a segment hold. A restart skips the rest: 52 bits suffice for millions of restarts.
const RESERVED: u64 = 1 << 28;
/// The highest count that the clock can cause, so that a wrong clock leaves enough sequences.
const BY_CLOCK_MAX: u64 = 3 << 50;

/// Returns the count at which a queue continues, given the next sequence of its restored log.
pub(crate) fn first_unused(restored: u64, now: Now) -> u64 {
    // Before format 13, hosts reserved nothing, and continued at the time in microseconds.
    count_of(restored).max(RESERVED).max((now.ns / 1_000).min(BY_CLOCK_MAX))
}

impl Changes {
    /// Reserves sequences if necessary, before a log opens segments from this sequence on.
    #[inline]
    pub fn reserve_sequences(&mut self, queue: u32, sequence: u64) {
        if self.recorded.is_some() && count_of(sequence) >= RESERVED / 2 {
            self.renew_reservation(queue, sequence);
        }
    }

    fn renew_reservation(&mut self, queue: u32, sequence: u64) {
        let Some(recorded) = &mut self.recorded else { return };
        if !recorded.level(queue).is_memory() {
            return;
        }
        let (end, count) = (recorded.reserved.entry(queue).or_insert(RESERVED), count_of(sequence));
        if count + RESERVED / 2 < *end {
            return;
        }
        *end = count + RESERVED;
        let sequence = sequence - first_of(priority_of(sequence)) + RESERVED;
        if let Some(out) = self.begin(None) {
            Change::Continued { queue, sequence }.encode(out);
        }
        self.journal.hold_all_replies();
    }
}
