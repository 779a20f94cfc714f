//! Checks that a group receives no message from before its start. If a queue keeps all messages, a
//! new group must also receive all of them from its start on.

use super::super::event::Start;
use super::super::state::{Copy, Group, line};
use super::super::{Checker, Verdict};

/// Nanoseconds by which the server's times can be inexact: it reads both clocks in whole
/// milliseconds.
const TICKS_NS: i128 = 2_000_000;

impl Checker {
    pub(super) fn nothing_from_before(&self) {
        for (copy, group, _) in self.courses() {
            let known = self.queues[&copy.queue].groups.get(&group);
            if known.is_some_and(|group| self.is_before(copy, group)) {
                let sentence = format!("{copy} came to group {group}, which begins after it");
                self.violation(Verdict::Phantom, sentence);
            }
        }
    }

    /// Returns true if a copy was certainly stored before a group was created, and lies before the
    /// group's start.
    fn is_before(&self, copy: &Copy, group: &Group) -> bool {
        let Some((asked_ns, known_ns, start)) = group.made else { return false };
        let answered_ns = copy.put.and_then(|put| self.puts[put].answered_ns);
        let Some(put_ns) = answered_ns.filter(|put_ns| *put_ns < asked_ns) else { return false };
        match start {
            Start::Anywhere | Start::Earliest => false,
            Start::Latest => true,
            Start::Sequence(first) => line(first) == line(copy.sequence) && copy.sequence < first,
            Start::Time(wall_ms) => self
                .since(wall_ms, asked_ns, known_ns)
                .is_some_and(|(from_ns, _)| i128::from(put_ns) + TICKS_NS < from_ns),
        }
    }

    /// Returns true if a group must receive a copy that was put before the group was created,
    /// because the queue keeps all messages and the group starts early enough.
    pub(super) fn is_replayed(&self, copy: &Copy, group: &Group, put_ns: u64) -> bool {
        let Some((asked_ns, known_ns, start)) = group.made else { return false };
        let keeps = self.queues[&copy.queue].facts.keeps;
        keeps
            && match start {
                Start::Anywhere | Start::Latest => false,
                Start::Earliest => true,
                Start::Sequence(first) => {
                    line(first) == line(copy.sequence) && copy.sequence >= first
                }
                Start::Time(wall_ms) => self
                    .since(wall_ms, asked_ns, known_ns)
                    .is_some_and(|(_, to_ns)| i128::from(put_ns) > to_ns + TICKS_NS),
            }
    }

    /// Returns the earliest and the latest time at which the wall clock may have shown `wall_ms`,
    /// in nanoseconds of the monotonic clock. The wall clock can be set, so this is computed back
    /// from its readings between `asked_ns` and `known_ns`, when the group was created. The result
    /// is not later than that. Returns `None` if the history does not contain the wall clock.
    fn since(&self, wall_ms: u64, asked_ns: u64, known_ns: u64) -> Option<(i128, i128)> {
        let moments = self.clock_within(asked_ns, known_ns).map(|(at_ns, end_ns, read_ms)| {
            let ago_ns = (i128::from(read_ms) - i128::from(wall_ms)) * 1_000_000;
            let then_ns = i128::from(at_ns) - ago_ns;
            let (first_ns, last_ns) = (asked_ns.max(at_ns), known_ns.min(end_ns));
            (then_ns.min(first_ns.into()), then_ns.min(last_ns.into()))
        });
        let slack_ns = i128::from(self.slack_ns);
        let all = moments.reduce(|one, two| (one.0.min(two.0), one.1.max(two.1)));
        all.map(|(from_ns, to_ns)| (from_ns - slack_ns, to_ns + slack_ns))
    }
}
