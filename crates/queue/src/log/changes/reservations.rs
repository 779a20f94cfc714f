//! Keeps the sequences of lost messages from being used again. Clients may still know them.
//!
//! A queue with the level `memory` records a sequence far ahead, at which the next store continues.
//! Its declaration stands for the first reservation. One reservation covers all logs of the queue.
//!
//! A queue with the level `written` loses messages only with its host, and then skips as many
//! sequences in each of its logs. The first message of a further log is synced, so that the next
//! store knows of all logs.
//!
//! After a start from a backup, the logs of all queues continue at the time in microseconds.

use ringway_protocol::Level;

use super::{Change, Changes};
use crate::clock::Now;
use crate::log::logs::{count_of, first_of, priority_of};

/// Sequences of a reservation. It is renewed when half of them are left, which is more than a
/// batch and a segment hold. A restart skips the rest: 52 bits suffice for millions of restarts.
pub(crate) const RESERVED: u64 = 1 << 28;
/// The highest count that the clock or the id of a letter can cause. A wrong one still leaves
/// enough sequences.
pub(crate) const SKIPPED_MAX: u64 = 3 << 50;

/// Returns the count at which a queue continues, given the next sequence of its restored log.
pub(crate) fn first_unused(restored: u64, now: Now) -> u64 {
    // Before format 13, hosts reserved nothing, and continued at the time in microseconds.
    count_of(restored).max(RESERVED).max((now.ns / 1_000).min(SKIPPED_MAX))
}

impl Changes {
    /// Reserves sequences if necessary, before a log opens segments from this sequence on.
    #[inline]
    pub fn reserve_sequences(&mut self, queue: u32, sequence: u64) {
        let Some(recorded) = &mut self.recorded else { return };
        if count_of(sequence) >= RESERVED / 2 {
            self.renew_reservation(queue, sequence);
        } else if count_of(sequence) == 0 && priority_of(sequence) > 0 {
            recorded.must_sync |= recorded.level(queue) == Level::Written;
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
        self.record_skip(queue, sequence);
        self.journal.hold_all_replies();
    }

    /// Records where a log continues, with a sync at any level.
    pub(crate) fn record_skip(&mut self, queue: u32, sequence: u64) {
        if let Some(out) = self.begin(None) {
            Change::Continued { queue, sequence }.encode(out);
        }
    }
}
