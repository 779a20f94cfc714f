//! Limits the messages that a queue keeps after they are done.

use ringway_protocol::QueueOptions;

use super::queue::Queue;
use crate::clock::Now;
use crate::log::changes::Change;
use crate::log::logs::{SCHEDULED, first_of};
use crate::log::segment::Amount;
use crate::log::segments::Segments;

/// Minimum milliseconds until the next check of a queue with an age limit, if no segment can be
/// dropped yet.
const LOOK_AGAIN_MS: u64 = 1_000;

impl Queue {
    /// Drops the oldest kept messages as far as the others reach a limit on number or bytes.
    #[inline]
    pub fn trim_kept(&mut self, segments: &mut Segments) {
        if self.logs.first.kept.is_some() && !segments.changes.follows {
            self.trim(segments);
        }
    }

    #[cold]
    fn trim(&mut self, segments: &mut Segments) {
        let QueueOptions { keep_messages, keep_bytes, .. } = self.options;
        let suffice = |messages, bytes| {
            (1..=messages).contains(&keep_messages) || (1..=bytes).contains(&keep_bytes)
        };
        while let Amount { messages, bytes } = self.logs.kept()
            && suffice(messages, bytes)
            && let Some((_, slot, priority)) = self.logs.oldest_done(segments, false)
            && let oldest = &segments[slot]
            && suffice(messages - u64::from(oldest.kept), bytes - u64::from(oldest.kept_bytes))
        {
            self.logs.at_mut(priority).give_up(segments, slot);
        }
    }

    /// Drops messages that have been kept for longer than the queue's limit. Returns when to check
    /// again, in milliseconds of the monotonic clock.
    pub(crate) fn trim_old(&mut self, segments: &mut Segments, now: Now) -> Option<u64> {
        let keep_ms = self.options.keep_ms;
        while let Some((put_ms, slot, priority)) = self.logs.oldest_done(segments, true) {
            if now.ms() < put_ms + keep_ms {
                return Some(put_ms + keep_ms);
            }
            self.logs.at_mut(priority).give_up(segments, slot);
        }
        let waits = self.logs.live() > 0 || self.logs.kept().messages > 0;
        waits.then(|| now.ms() + keep_ms.max(LOOK_AGAIN_MS))
    }

    /// Drops the oldest kept messages until `bytes` more bytes fit the queue's limit.
    pub fn give_kept_up(&mut self, segments: &mut Segments, bytes: u64) {
        let full =
            |queue: &Self| queue.used_bytes().saturating_add(bytes) > queue.options.bytes_max;
        while full(self)
            && let Some((_, slot, priority)) = self.logs.oldest_done(segments, true)
        {
            self.logs.at_mut(priority).give_up(segments, slot);
        }
        if full(self) && self.logs.kept().messages > 0 {
            // The remaining kept messages are in segments with messages that groups need.
            self.logs.keep(segments, false);
            self.logs.keep(segments, true);
            for (priority, log) in
                self.logs.numbered_mut().filter(|(priority, _)| *priority != SCHEDULED)
            {
                let (queue, end) = (self.id.slot() as u32, log.next_sequence());
                let change = Change::Forgotten { queue, sequence: first_of(priority), end };
                segments.changes.record(|| change);
            }
        }
    }

    /// Returns true if the queue has an age limit for kept messages but no timer for it.
    #[inline]
    pub fn keeps_unwatched(&self) -> bool {
        self.options.keep_ms > 0 && self.known_rare().is_none_or(|rare| rare.kept.is_none())
    }
}
