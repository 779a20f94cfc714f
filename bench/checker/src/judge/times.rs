//! Checks that no message is delivered before it is due, or after its time to live.

use super::super::event::Due;
use super::super::state::Copy;
use super::super::{Checker, Verdict};

/// Nanoseconds by which the server's ages can be inexact: it counts whole milliseconds.
pub(super) const TICK_NS: u64 = 1_000_000;

impl Checker {
    pub(super) fn too_early_or_late(&self) {
        for copy in &self.copies {
            // The times of dead letters and moved messages do not apply any more.
            let queue = &self.queues[&copy.queue];
            if !queue.origins.is_empty() || !queue.moved_from.is_empty() {
                continue;
            }
            if let Some(why) = self.early(copy) {
                self.violation(Verdict::Early, format!("{copy} {why}"));
            }
            if let Some(why) = self.late(copy) {
                self.violation(Verdict::Expired, format!("{copy} {why}"));
            }
        }
    }

    fn early(&self, copy: &Copy) -> Option<String> {
        let (put_ns, _) = self.stored_between(copy);
        let first_ns = self.deliveries_of(copy).map(|delivery| delivery.seen_ns).min()?;
        match self.messages[&copy.message].traits.due {
            Due::Now => None,
            Due::After(delay_ms) => {
                let due_ns = put_ns.saturating_add(delay_ms.saturating_mul(1_000_000));
                let early = first_ns.saturating_add(self.slack_ns) < due_ns;
                early.then(|| format!("came {} ns before its delay was over", due_ns - first_ns))
            }
            Due::At(at_ms) => {
                let latest_ms = self.wall_max_ms(put_ns, first_ns.saturating_add(self.slack_ns))?;
                (latest_ms < at_ms).then(|| format!("came {} ms too early", at_ms - latest_ms))
            }
        }
    }

    /// Returns the latest time of the wall clock between two moments, in milliseconds since 1970;
    /// `None` if the history does not contain the wall clock.
    fn wall_max_ms(&self, from_ns: u64, to_ns: u64) -> Option<u64> {
        let last_ms = |(at_ns, end_ns, wall_ms): (u64, u64, u64)| {
            wall_ms + (to_ns.min(end_ns) - at_ns).div_ceil(1_000_000)
        };
        self.clock_within(from_ns, to_ns).map(last_ms).max()
    }

    fn late(&self, copy: &Copy) -> Option<String> {
        let lifetime_ns = self.lifetime_ns(copy.message, copy.queue)?;
        // The time to live of a scheduled message begins when it is due, which no event shows.
        let (_, put_ns) = self.stored_between(copy);
        let over_ns = put_ns?.saturating_add(lifetime_ns).saturating_add(TICK_NS + self.slack_ns);
        let last_ns = self.deliveries_of(copy).map(|delivery| delivery.asked_ns).max()?;
        (last_ns >= over_ns).then(|| format!("was asked for {} ns too late", last_ns - over_ns))
    }

    /// Returns true if a message may have expired by the end of the history.
    pub(super) fn may_expire(&self, message: u64, queue: u64, put_ns: u64) -> bool {
        let until_ns = self.last_ns + TICK_NS + self.slack_ns;
        let lifetime_ns = self.lifetime_ns(message, queue);
        lifetime_ns.is_some_and(|lifetime_ns| put_ns.saturating_add(lifetime_ns) <= until_ns)
    }
}
