//! The clock of stored deadlines, which continues across restarts and failovers.
//!
//! It begins with the wall clock, but ignores its steps, so the two can differ by any amount. Each
//! recorded time has both. A start adds the downtime that the wall clock shows. The hosts of a
//! cluster learn the clock from each other instead, so a failover needs no wall clock.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use crate::machine::clock;
use crate::queue::Now;

/// The shift of a process that has neither served nor heard the clock of another host.
const UNKNOWN: i64 = i64::MIN;
/// How far one report can set the clock back. This is more than two hosts drift apart between
/// reports, and so little that late reports do no harm.
const SLEW_NS: i64 = 1_000_000;

/// What a process knows about the clock of a data directory.
#[derive(Debug)]
pub struct Timeline {
    /// How far it is ahead of the process's monotonic clock. It guards no other memory, so relaxed
    /// accesses suffice.
    shift_ns: AtomicI64,
}

impl Default for Timeline {
    fn default() -> Self {
        Self { shift_ns: UNKNOWN.into() }
    }
}

impl Timeline {
    /// Returns the time, if it is known.
    pub fn now_ns(&self) -> Option<u64> {
        let shift_ns = self.shift_ns.load(Relaxed);
        (shift_ns != UNKNOWN).then(|| clock::monotonic_ns().wrapping_add_signed(shift_ns))
    }

    /// Notes the time of another host. Only a report of the leader `corrects` a known time.
    pub fn hear(&self, ns: u64, corrects: bool) {
        let known_ns = self.shift_ns.load(Relaxed);
        if corrects || known_ns == UNKNOWN {
            self.shift_ns.store(shift_to(ns).max(known_ns.saturating_sub(SLEW_NS)), Relaxed);
        }
    }

    /// Continues after the last recorded times of all shards. Returns what the shards that serve
    /// from now on have to add to the monotonic clock of the process.
    pub(crate) fn resume(&self, recorded: impl Iterator<Item = Now>) -> i64 {
        let last = recorded.max_by_key(|time| time.ns).unwrap_or_default();
        let ns = self.now_ns().unwrap_or_else(|| after_downtime(last, clock::wall_ns()));
        let shift_ns = shift_to(ns.max(last.ns));
        self.shift_ns.store(shift_ns, Relaxed);
        shift_ns
    }
}

fn shift_to(ns: u64) -> i64 {
    ns.wrapping_sub(clock::monotonic_ns()).cast_signed()
}

/// Returns the time of a start at which the wall clock shows `wall_ns`.
///
/// If the wall clock was set before `last`, that step may have been a mistake which was undone
/// during the downtime. The shorter of both possible downtimes counts, so nothing ends early.
pub fn after_downtime(last: Now, wall_ns: u64) -> u64 {
    let last_wall_ns = last.wall_ms.saturating_mul(1_000_000);
    match wall_ns.checked_sub(last.ns) {
        Some(if_undone_ns) if if_undone_ns < wall_ns.abs_diff(last_wall_ns) => wall_ns,
        _ => last.ns.saturating_add(wall_ns.saturating_sub(last_wall_ns)),
    }
}
