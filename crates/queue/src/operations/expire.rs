//! Does the work of a store that is due, and says when there is more.

use crate::clock::Now;
use crate::limits::{
    COMING_BACK_PER_CALL_MAX, DEAD_LETTERS_PER_CALL_MAX, EXPIRED_PER_CALL_MAX, TIMERS_PER_CALL_MAX,
};
use crate::log::timers::Timer;
use crate::state::groups::GroupSlot;
use crate::store::Store;
use crate::trials::step;

impl Store {
    /// Does all work that is due: ends leases, delays and waits, handles scheduled and expired
    /// messages, and continues purges, deletions and the release of memory. Call it at least once a
    /// turn.
    ///
    /// The work of a call is bounded. For example, it fires at most [`TIMERS_PER_CALL_MAX`] timers
    /// and returns about [`COMING_BACK_PER_CALL_MAX`] messages to their groups.
    pub fn expire(&mut self, now: Now) {
        self.tell_time(now);
        if !self.segments.lingering.is_empty() {
            self.give_memory_back();
        }
        self.discarded.free_some();
        if let Some(slot) = self.catalog.next_deleted() {
            self.take_apart(slot);
        }
        self.go_on_purging();
        if self.shortage.is_some() {
            self.segments.shrink_all();
        }
        if self.segments.shrinks_at().is_some_and(|at| at <= now.ns) {
            self.segments.shrink(now.ns);
        }
        self.dead_letters_left = DEAD_LETTERS_PER_CALL_MAX;
        self.end_leaving(now);
        self.run_schedule(now);
        let (mut budget, mut left) = (TIMERS_PER_CALL_MAX, step(COMING_BACK_PER_CALL_MAX));
        let mut expiring = step(EXPIRED_PER_CALL_MAX);
        while left > 0
            && expiring > 0
            && let Some(timer) = self.wheel.expire(now.ns, &mut budget)
        {
            match timer {
                Timer::Wait(slot) => self.time_out(slot, now),
                Timer::JobEnds => {
                    self.sleepers.timer = None;
                    self.wake_sleepers();
                    self.forget_job_ends(now);
                }
                Timer::Lifetimes(slot) => self.look_at_lifetimes(slot, &mut expiring, now),
                Timer::Kept(slot) => self.look_at_kept(slot, now),
                Timer::Idle(slot) => self.look_at_use(slot, now),
                Timer::Memory(slot) => self.look_at_memory(slot, now),
                Timer::Caller(slot) => self.look_for_caller(slot, now),
                Timer::Blob(slot) => self.look_at_blob(slot, now),
                Timer::Workflow(_) | Timer::Control(_) | Timer::Moves(_) => {
                    self.on_timer(timer, now)
                }
                Timer::Rations => self.rationed.has_timer = false,
                Timer::Suspects => self.look_at_suspects(now),
                Timer::Lease(slot) => left = left.saturating_sub(self.run_out(slot, now)),
                Timer::Delayed(slot, group) => {
                    self.wake_delayed(GroupSlot { slot, group: group.into() }, &mut left, now);
                }
            }
        }
    }

    /// Returns true if [`Store::expire`] should be called although nothing is due.
    #[inline]
    pub fn has_upkeep(&self) -> bool {
        !self.segments.lingering.is_empty()
            || self.shortage.is_some()
            || self.dead_letters_left < DEAD_LETTERS_PER_CALL_MAX
    }

    /// Returns true if no stage of a turn would find work in the store before its next deadline.
    /// A shard does not visit such a store, so this must cover everything that a stage collects.
    pub(crate) fn is_quiet(&self) -> bool {
        !self.has_upkeep()
            && !self.has_changes()
            && !self.may_have_answers()
            && self.uses.deleted.is_empty()
            && self.uses.ledger.as_ref().is_none_or(|ledger| ledger.changed.is_empty())
            && self.dead_letters_alone.is_empty()
            && self.workflows.woken.is_empty()
            && self.controlled.due.is_empty()
            && self.due_moves.is_empty()
            && self.failures.is_empty()
            && self.segments.notices.is_empty()
            && self.leases.late.is_none()
    }

    /// Returns true if [`Store::expire`] has work to do.
    #[inline]
    pub fn is_due(&self, now: Now) -> bool {
        self.next_deadline().is_some_and(|at| at <= now.ns)
    }

    /// Returns when [`Store::expire`] has work to do next, in nanoseconds of the monotonic clock.
    ///
    /// The result is at most one tick of the timer wheel late. It may be too early, because the
    /// timer of a settled lease stays armed. This happens at most once for each slot in the table
    /// of leases.
    pub fn next_deadline(&self) -> Option<u64> {
        let is_busy = !self.leaving.is_empty()
            || !self.discarded.is_empty()
            || !self.purges.is_empty()
            || self.catalog.next_deleted().is_some();
        let at_once = is_busy.then_some(self.uses.clock_ns);
        let scheduled = self.schedule.next_deadline(&self.segments);
        let shrinks_at = self.segments.shrinks_at();
        let earlier = |a: Option<u64>, b| a.zip(b).map(|(a, b)| a.min(b)).or(a).or(b);
        earlier(earlier(self.wheel.next_deadline(), scheduled), earlier(at_once, shrinks_at))
    }
}
