//! The rules by which a shard needs attention: its load, its refusals and its disk.
//!
//! A shard judges itself about once a second while it runs. It needs no timer for that, since a
//! shard that sleeps has no load and refuses nothing.

use ringway_protocol::Code;
use ringway_requests::attention::{Cause, Entry};

use crate::stats::ShardStats;
use crate::world::Now;

const PERIOD_NS: u64 = 1_000_000_000;
/// A shard is saturated if it is busy for this share of the time. The others idle below a mean.
const SATURATED: f64 = 0.8;
const IDLE: f64 = 0.3;
/// The share of its time that other processes may take.
const TAKEN: f64 = 0.1;

/// Each cause, the seconds for which it has to last, and those for which it stays afterwards.
const RULES: [(Cause, u64, u64); 8] = [
    (Cause::DiskDamaged, 0, 0),
    (Cause::DiskFull, 0, 0),
    (Cause::MemoryShort, 0, 60),
    (Cause::ConnectionsRefused, 0, 60),
    (Cause::QuotaExceeded, 30, 10),
    (Cause::HotShard, 5, 3),
    (Cause::ShardsBusy, 30, 3),
    (Cause::CpuTaken, 60, 3),
];

/// The state of a data directory.
#[derive(Clone, Copy, Debug, Default)]
pub struct Disk {
    pub is_full: bool,
    pub is_damaged: bool,
}

/// The recent past of one shard.
#[derive(Debug, Default)]
pub struct Vitals {
    due_ns: u64,
    /// The counters at the last look, in the order of [`counters`].
    counters: [u64; 6],
    /// For each rule: when its cause began, and when it was last seen.
    spans_ns: [Option<(u64, u64)>; RULES.len()],
}

impl Vitals {
    #[inline]
    pub fn is_due(&self, now: Now) -> bool {
        now.ns >= self.due_ns
    }

    /// Judges the time since the last look.
    pub fn look(&mut self, shard: usize, stats: &[ShardStats], now: Now) {
        let before = std::mem::replace(&mut self.counters, counters(shard, stats));
        let due_ns = std::mem::replace(&mut self.due_ns, now.ns + PERIOD_NS);
        if due_ns == 0 {
            return;
        }
        let grown = |at: usize| self.counters[at].saturating_sub(before[at]);
        let [busy, others, taken] =
            [0, 1, 2].map(|at| grown(at) as f64 / (now.ns + PERIOD_NS - due_ns) as f64);
        let is_alone = others < IDLE * (stats.len() - 1) as f64;
        for (cause, applies) in [
            (Cause::HotShard, busy >= SATURATED && is_alone),
            (Cause::ShardsBusy, busy >= SATURATED && !is_alone),
            (Cause::CpuTaken, taken >= TAKEN),
            (Cause::MemoryShort, grown(3) > 0),
            (Cause::ConnectionsRefused, grown(4) > 0),
            (Cause::QuotaExceeded, grown(5) > 0),
        ] {
            // Whatever has happened since was followed by an earlier look.
            self.note(cause, applies, due_ns, now);
        }
    }

    /// Notes the refusals since the last look, so that a refused user who asks why finds them.
    pub fn note_refusals(&mut self, shard: usize, stats: &[ShardStats], now: Now) {
        let counters = counters(shard, stats);
        for (cause, at) in [(Cause::MemoryShort, 3), (Cause::ConnectionsRefused, 4)] {
            if counters[at] > self.counters[at] {
                self.note(cause, true, self.due_ns.min(now.ns), now);
            }
        }
    }

    pub fn note_disk(&mut self, disk: Disk, now: Now) {
        self.note(Cause::DiskFull, disk.is_full, now.ns, now);
        self.note(Cause::DiskDamaged, disk.is_damaged, now.ns, now);
    }

    fn note(&mut self, cause: Cause, applies: bool, at_ns: u64, now: Now) {
        let index = RULES.iter().position(|rule| rule.0 == cause).expect("it is one of shards");
        let (span, stays_ns) = (&mut self.spans_ns[index], RULES[index].2 * PERIOD_NS);
        if applies {
            span.get_or_insert((at_ns, at_ns)).1 = at_ns;
        }
        span.take_if(|(_, last_ns)| *last_ns + stays_ns < now.ns + u64::from(!applies));
    }

    /// Returns what needs attention now. `hot` explains a shard that is saturated alone.
    pub fn entries(&self, shard: usize, hot: impl Fn(&str) -> Entry, now: Now) -> Vec<Entry> {
        let spans = RULES.iter().zip(self.spans_ns).filter_map(|(&(cause, needed, _), span)| {
            let (first_ns, _) = span.filter(|(first, last)| last - first >= needed * PERIOD_NS)?;
            let subject = format!("shard {shard}");
            let entry =
                if cause == Cause::HotShard { hot(&subject) } else { entry(cause, &subject) };
            Some(entry.since(now.wall_ms.saturating_sub((now.ns - first_ns) / 1_000_000)))
        });
        spans.collect()
    }
}

fn counters(shard: usize, stats: &[ShardStats]) -> [u64; 6] {
    let (own, all_busy_ns) = (&stats[shard], stats.iter().map(|it| it.busy_ns.get()).sum::<u64>());
    let [connections, quota] =
        [Code::TooManyConnections, Code::QuotaExceeded].map(|it| own.refused.of(it));
    [
        own.busy_ns.get(),
        all_busy_ns - own.busy_ns.get(),
        own.kept_off_ns.get(),
        own.shed.get(),
        connections,
        quota,
    ]
}

/// Puts a cause into words.
pub fn entry(cause: Cause, shard: &str) -> Entry {
    let new = |subject, text: &str, remedy| Entry::new(cause, subject, text, remedy);
    match cause {
        Cause::DiskDamaged => new(
            "disk",
            "The server has found damaged payloads or deleted files since its start.",
            "Its log names them. Follow \"A damaged directory\" in docs/storage.md",
        ),
        Cause::DiskFull => new(
            "disk",
            "The disk is full: puts are refused.",
            "Enlarge it, or let consumers empty the largest queues. This shows them",
        )
        .run("usage --by disk"),
        Cause::MemoryShort => new(
            "memory",
            "The server has refused requests for lack of memory.",
            "Raise its --memory, or let consumers empty the largest queues. This shows them",
        )
        .run("usage"),
        Cause::ConnectionsRefused => new(
            "connections",
            "The server has turned connections away, for their number or for wrong tokens.",
            "Raise its --connections-max or the user's limit, or end the client that opens them",
        )
        .run("connection ls"),
        Cause::QuotaExceeded => new(
            "quotas",
            "A quota or a rate limit keeps refusing puts.",
            "The error of the producers names the limit. Raise it, or let them put less",
        ),
        Cause::CpuTaken => new(
            shard,
            &format!("Other processes take over a tenth of the CPU of {shard}."),
            "Move them with taskset, or give the server other --cpus",
        ),
        _ => new(
            "shards",
            "The shards need their whole CPUs.",
            "Give the server more --shards, or let clients send larger batches",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the causes of the first shard after each had these shares for so many seconds.
    fn causes(phases: &[([u64; 2], u64)]) -> Vec<Cause> {
        let (stats, mut vitals) = (<[ShardStats; 2]>::default(), Vitals::default());
        let mut now = Now { ns: 0, wall_ms: 0 };
        for percents in phases.iter().flat_map(|it| std::iter::repeat_n(it.0, it.1 as usize)) {
            stats
                .iter()
                .zip(percents)
                .for_each(|(it, busy)| it.busy_ns.add(busy * PERIOD_NS / 100));
            now.ns += PERIOD_NS;
            vitals.look(0, &stats, now);
        }
        let hot = |subject: &str| Entry::new(Cause::HotShard, subject, "", "");
        vitals.entries(0, hot, now).iter().map(|entry| entry.cause).collect()
    }

    #[test]
    fn a_cpu_counts_as_taken_after_a_minute() {
        let (stats, mut vitals) = (<[ShardStats; 1]>::default(), Vitals::default());
        let first = (1..100).find_map(|second| {
            let now = Now { ns: second * PERIOD_NS, wall_ms: 0 };
            stats[0].kept_off_ns.add(PERIOD_NS / 8);
            vitals.look(0, &stats, now);
            Some((second, vitals.entries(0, |_| unreachable!(), now).pop()?.cause))
        });
        assert_eq!(first, Some((62, Cause::CpuTaken)));
    }

    #[test]
    fn a_refusal_shows_at_once_and_not_after_a_long_sleep() {
        let shown_after = |pause_ns| {
            let (stats, mut vitals) = (<[ShardStats; 1]>::default(), Vitals::default());
            vitals.look(0, &stats, Now { ns: 1, wall_ms: 0 });
            stats[0].shed.add(1);
            let now = Now { ns: 1 + pause_ns, wall_ms: 0 };
            vitals.note_refusals(0, &stats, now);
            vitals.entries(0, |_| unreachable!(), now).pop().map(|entry| entry.cause)
        };
        assert_eq!(shown_after(1), Some(Cause::MemoryShort));
        assert_eq!(shown_after(100 * PERIOD_NS), None);
    }

    #[test]
    fn a_shard_is_hot_while_it_is_saturated_beside_idle_ones() {
        assert_eq!(causes(&[([95, 5], 8)]), [Cause::HotShard]);
        assert_eq!(causes(&[([95, 60], 40)]), [Cause::ShardsBusy]);
        assert_eq!(causes(&[([95, 5], 3)]), []);
        assert_eq!(causes(&[([50, 5], 40)]), []);
        assert_eq!(causes(&[([95, 5], 8), ([50, 50], 4)]), []);
    }
}
