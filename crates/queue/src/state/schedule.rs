//! The times at which single messages become ready or expire.

use crate::clock::Now;
use crate::containers::heap::heap;
use crate::containers::timer_queue::{Sweep, TimerQueue};
use crate::limits::TIMERS_PER_CALL_MAX;
use crate::log::segments::Segments;

/// Milliseconds by which the wall clock must jump relative to the monotonic clock before the
/// entries for times of day are placed again.
const STEP_MS: u64 = 10;
/// The longest time until a step of the wall clock is noticed, if messages wait for a time of day.
const NOTICED_NS: u64 = 1_000_000_000;
/// The margin by which dead entries must outnumber live entries before a sweep starts. So many
/// entries take 64 KiB.
const DEAD_MIN: u64 = 4_096;
/// The number of entries that a sweep checks for each entry that is added meanwhile. So the sweep
/// ends before the number of entries has grown by a quarter.
const SWEPT_PER_ENTRY: usize = 4;

/// The timer queues of a partition: `after` for delays, `at` for times of day, and `expiries` for
/// times to live.
#[derive(Debug)]
pub(crate) struct Schedule {
    pub after: TimerQueue,
    pub at: TimerQueue,
    /// Entries of `at` that must be placed again because the wall clock was set.
    pub misplaced: TimerQueue,
    pub expiries: TimerQueue,
    /// How many milliseconds the wall clock was ahead of the monotonic one when entries of `at`
    /// were last placed. Wraps if it was behind.
    ahead_ms: u64,
    /// When to check again whether the wall clock was set. This time is equal in all stores.
    looks_ns: u64,
    /// The progress of the current sweep: the number of the timer queue, and the position in it.
    sweep: Option<(usize, Sweep)>,
    /// The number of entries that were added since the last call of `sweep`.
    made: usize,
    /// A reused buffer for the places of messages that become due together.
    pub places: Vec<u64>,
}

impl Schedule {
    pub fn new() -> Self {
        Self {
            after: TimerQueue::new(0),
            at: TimerQueue::new(0),
            misplaced: TimerQueue::new(0),
            expiries: TimerQueue::new(0),
            ahead_ms: 0,
            looks_ns: 0,
            sweep: None,
            made: 0,
            places: Vec::new(),
        }
    }

    /// Adds a scheduled message. `at` tells whether its time follows the wall clock.
    #[inline]
    pub fn insert(&mut self, due_ns: u64, at: bool, place: u64) {
        self.made += 1;
        let timer_queue = if at { &mut self.at } else { &mut self.after };
        timer_queue.insert(due_ns, place);
    }

    /// Adds a message that expires at `due_ns`.
    #[inline]
    pub fn insert_expiry(&mut self, due_ns: u64, place: u64) {
        self.made += 1;
        self.expiries.insert(due_ns, place);
    }

    /// Returns when there is something to do next. 0 means immediately.
    pub fn next_deadline(&self, segments: &Segments) -> Option<u64> {
        if !self.misplaced.is_empty() || self.sweep.is_some() || self.wants_sweep(segments) {
            return Some(0);
        }
        let timer_queues = [&self.after, &self.at, &self.expiries];
        let looks_ns = (!self.at.is_empty()).then_some(self.looks_ns);
        timer_queues.into_iter().filter_map(TimerQueue::next_deadline).chain(looks_ns).min()
    }

    /// Detects that the wall clock was set, and starts to place the entries again.
    pub(crate) fn watch(&mut self, now: Now) {
        self.looks_ns = (now.ns / NOTICED_NS + 1) * NOTICED_NS;
        let ahead_ms = now.wall_ms.wrapping_sub(now.ms());
        let moved = ahead_ms.wrapping_sub(self.ahead_ms) as i64;
        if moved.unsigned_abs() < STEP_MS {
            return;
        }
        if self.at.is_empty() || self.misplaced.is_empty() {
            self.ahead_ms = ahead_ms;
            self.place_again(now);
        }
    }

    /// Starts to place the entries for times of day again. Does nothing if there are none.
    pub fn place_again(&mut self, now: Now) {
        if !self.at.is_empty() {
            debug_assert!(self.misplaced.is_empty(), "entries would be lost");
            self.misplaced = std::mem::replace(&mut self.at, TimerQueue::new(now.ns));
        }
    }

    /// Returns true if the timer queues should be swept, because dead entries outnumber the live
    /// entries or because there are too many handles of closed segments.
    fn wants_sweep(&self, segments: &Segments) -> bool {
        let timer_queues = [&self.after, &self.at, &self.misplaced, &self.expiries];
        let all: usize = timer_queues.into_iter().map(TimerQueue::len).sum();
        let dead = segments.handles.dead();
        2 * dead > all as u64 + DEAD_MIN || segments.handles.are_too_many()
    }

    /// Starts or continues a sweep if there are too many dead entries.
    pub(crate) fn sweep(&mut self, segments: &mut Segments) {
        let mut budget = TIMERS_PER_CALL_MAX + SWEPT_PER_ENTRY * std::mem::take(&mut self.made);
        if self.sweep.is_none() && self.wants_sweep(segments) {
            self.sweep = Some((0, Sweep::default()));
        }
        while let Some((number, at)) = &mut self.sweep {
            // Misplaced entries are checked one by one anyway.
            let timer_queue = match *number {
                0 => &mut self.after,
                1 => &mut self.at,
                2 => &mut self.expiries,
                _ => return self.sweep = None,
            };
            let over = timer_queue.sweep(at, &mut budget, |place| {
                let holds = segments.holds(place);
                if !holds {
                    segments.entry_ended(place);
                }
                holds
            });
            if !over {
                return;
            }
            (*number, *at) = (*number + 1, Sweep::default());
        }
    }
}

heap!(Schedule: after, at, misplaced, expiries, places);
