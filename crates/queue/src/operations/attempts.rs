//! The attempts of jobs: which deliveries count as one, and what follows from a failure.
//!
//! A pool fetches jobs in advance, so a delivery to a pool counts only if the job has begun. The
//! pool reports that, and waits for the reply before it begins a retry or a last attempt. A first
//! attempt needs no round trip: if the pool is lost, the oldest jobs that it has not settled count
//! as begun, one for each worker.

use ringway_protocol::reply::{RangeVerdict, Settlement};
use ringway_protocol::request::{BACK_OFF, DEAD_LETTER, Failed, Finish, Range, Ranges, Settle};
use ringway_protocol::{LeaseId, QueueId, Record, Rejection};
use ringway_requests::definition::attempts_ceiling;
use ringway_requests::words::{Begin, Begun, Postpone};

use crate::clock::Now;
use crate::containers::slab::NIL;
use crate::log::changes::Change;
use crate::log::dead_letter::{LastError, Reason};
use crate::log::piece::{LOSSES_MAX, Piece};
use crate::log::segments::Segments;
use crate::state::caller::Caller;
use crate::state::groups::GroupSlot;
use crate::state::leases::{End, Found, Lease, Taker};
use crate::state::queue::Queue;
use crate::store::Store;

/// The first and the longest pause after a failure, if the queue has no back-off. With 16
/// deliveries, a job survives an outage of five minutes.
const PAUSE_MS: u32 = 1_000;
const PAUSE_MS_MAX: u32 = 30_000;

/// The next step for a job that has failed.
#[derive(Clone, Debug)]
pub enum AfterFailure {
    /// The job is ready again after this many milliseconds.
    Retry(u32),
    /// The job becomes a dead letter.
    Dead(Reason, LastError),
}

impl AfterFailure {
    /// Returns true if the consumer has said that another attempt would not help.
    pub fn is_rejection(&self) -> bool {
        matches!(self, Self::Dead(Reason::Rejected, _))
    }
}

impl Store {
    /// Returns the first message that a finish names, or `None` if it is not leased any more. It
    /// has the attributes that name its caller, but perhaps no others and no payload.
    pub fn leased(&self, finish: &Finish<'_>) -> Result<Option<Record<'_>>, Rejection> {
        self.catalog.get(finish.queue)?;
        Ok(self.leased_piece(finish).map(|(_, piece)| self.segments.traits_of(&piece)))
    }

    /// Returns the caller of that message, if it is leased and has one.
    pub fn caller(&self, finish: &Finish<'_>) -> Option<Caller<'_>> {
        let (name, (_, one)) = (self.name(finish.queue).ok()?, self.leased_piece(finish)?);
        let mut caller = Caller::in_queue(&self.segments.traits_of(&one), name)?;
        caller.attempt = one.deliveries;
        Some(caller)
    }

    /// Returns the bytes that leave the queue when that message is acknowledged: none if another
    /// group needs it, or if the queue keeps it.
    pub fn bytes_freed_by(&self, finish: &Finish<'_>) -> usize {
        let is_freed = |(_, one): &(usize, Piece)| {
            self.catalog.at(finish.queue.slot() as u32).is_freed_by_one_end(&self.segments, one)
        };
        self.leased_piece(finish).filter(is_freed).map_or(0, |(_, one)| one.bytes as usize)
    }

    /// Returns the index of the lease's group, and the first message that a finish names.
    pub(crate) fn leased_piece(&self, finish: &Finish<'_>) -> Option<(usize, Piece)> {
        let (slot, one) = self.leased_job(finish.queue, finish.lease, finish.range.first)?;
        Some((self.leases[slot].group.into(), one))
    }

    /// Returns the slot of a lease and its message with this index, unless that is settled.
    pub(crate) fn leased_job(
        &self,
        queue: QueueId,
        lease: LeaseId,
        index: u32,
    ) -> Option<(u32, Piece)> {
        let Found::Live(slot) = self.leases.find(queue.slot() as u32, lease) else { return None };
        let (lease, mut found) = (&self.leases[slot], Vec::new());
        if lease.has_unsettled(index, 1) {
            lease.pieces_of(&self.segments, &[(index, 1)], &mut found);
        }
        Some((slot, found.pop()?))
    }

    /// Decides whether a failed job runs again or becomes a dead letter, and changes nothing.
    /// Returns `None` if the job is not leased any more.
    ///
    /// If a job would expire before its next delivery, this delivery counts as its last one. So its
    /// caller gets the error instead of a timeout. A call runs again only if that was asked for.
    pub fn after_failure(
        &mut self,
        finish: &Finish<'_>,
        failed: &Failed<'_>,
        now: Now,
    ) -> Option<AfterFailure> {
        let (lease, one) = self.leased_job(finish.queue, finish.lease, finish.range.first)?;
        let slot = finish.queue.slot() as u32;
        let delay_ms = match failed.delay_ms {
            BACK_OFF | DEAD_LETTER => self.pause_ms(slot, one.deliveries),
            delay_ms => delay_ms,
        };
        let (queue, pool_limit) =
            (self.catalog.at(slot), self.leases.begun_with(lease, one.sequence));
        let (_, limit) = queue.attempts_max(&self.segments, &one, pool_limit.unwrap_or(0));
        let expires_ms = queue.expires_at_ms(&self.segments, &one);
        let asks_for_retry =
            failed.delay_ms != BACK_OFF || failed.deliveries_max > 0 || pool_limit > Some(0);
        let is_last = !asks_for_retry && queue.is_call_without_retries(&self.segments, &one)
            || [limit, failed.deliveries_max].iter().any(|it| (1..=one.deliveries).contains(it))
            || expires_ms.is_some_and(|at_ms| at_ms <= now.ms() + u64::from(delay_ms));
        let reason = match failed.delay_ms {
            DEAD_LETTER => Some(Reason::Rejected),
            _ => is_last.then_some(Reason::Deliveries),
        };
        // Such a job ends when it returns.
        let is_cancelled = self.is_cancelled(finish.queue, &one);
        Some(match reason.filter(|_| queue.has_dead_letters() && !is_cancelled) {
            Some(reason) => AfterFailure::Dead(reason, LastError::of(failed)),
            None => AfterFailure::Retry(delay_ms),
        })
    }

    /// Returns true if a leased message was cancelled or withdrawn.
    fn is_cancelled(&self, queue: QueueId, one: &Piece) -> bool {
        let jobs = self.catalog.at(queue.slot() as u32).known_jobs();
        self.steps.has_withdrawn(queue, one)
            || jobs.is_some_and(|jobs| jobs.cancelling.contains(&one.sequence))
    }

    /// Returns the pause in milliseconds before a failed job runs again, which is the queue's
    /// back-off. If the queue has none, the pause doubles with each delivery, and is up to a
    /// quarter longer at random, so that jobs that failed together do not return together.
    pub(crate) fn pause_ms(&mut self, slot: u32, deliveries: u32) -> u32 {
        if self.catalog.at(slot).options.backoff_ms > 0 {
            return self.back_off_ms(slot, deliveries).max(1);
        }
        let pause_ms = (PAUSE_MS << deliveries.saturating_sub(1).min(16)).min(PAUSE_MS_MAX);
        pause_ms + (self.random.next() % u64::from(pause_ms / 4)) as u32
    }

    /// Ends the delivery of a failed job. If it becomes a dead letter, its caller must have been
    /// notified already. `settle` names the same message as `finish`.
    pub fn fail(
        &mut self,
        finish: &Finish<'_>,
        settle: &Settle<'_>,
        after_failure: AfterFailure,
        now: Now,
        verdicts: &mut Vec<RangeVerdict>,
    ) -> Result<Settlement, Rejection> {
        self.catalog.get(settle.queue)?;
        let leased = self.leased_job(finish.queue, finish.lease, finish.range.first);
        let has_begun = |(lease, one): (u32, Piece)| self.leases.begun_with(lease, one.sequence);
        let end = match after_failure {
            // The limit of its pool may be higher than that of the queue.
            AfterFailure::Retry(delay_ms) if leased.and_then(has_begun).is_some() => {
                End::Retried(delay_ms, now)
            }
            AfterFailure::Retry(delay_ms) => End::Nacked(delay_ms, now),
            AfterFailure::Dead(reason, error) => {
                if let Some((lease, one)) = leased {
                    let group = self.leases[lease].group.into();
                    self.callers.told.insert((settle.queue, group, one.sequence), error);
                }
                End::Dead(reason, now)
            }
        };
        self.end_unacknowledged(settle, end, now, verdicts)
    }

    /// Makes messages ready again that their consumer did not begin to process. Their delivery does
    /// not count.
    pub fn return_unbegun(
        &mut self,
        settle: &Settle<'_>,
        now: Now,
        verdicts: &mut Vec<RangeVerdict>,
    ) -> Result<Settlement, Rejection> {
        self.end_unacknowledged(settle, End::Undelivered(now), now, verdicts)
    }

    /// Lets a leased job run again later, without using an attempt. Returns false if its lease has
    /// ended.
    pub fn postpone(
        &mut self,
        queue: QueueId,
        job: &Postpone,
        now: Now,
    ) -> Result<bool, Rejection> {
        let (range, mut room) = (Range { first: job.index, count: 1 }, [0; 8]);
        self.catalog.get(queue)?;
        let lease = LeaseId(job.lease);
        if self.leased_job(queue, lease, job.index).is_none() {
            return Ok(false);
        }
        let settle = Settle { queue, lease, ranges: Ranges::one(range, &mut room), delay_ms: 0 };
        self.end_unacknowledged(&settle, End::Postponed(job.delay_ms, now), now, &mut Vec::new())?;
        Ok(true)
    }
}

impl Queue {
    /// Returns true for a call whose attempts neither its caller nor its queue has chosen.
    fn is_call_without_retries(&self, segments: &Segments, one: &Piece) -> bool {
        let job = segments.traits_of(one);
        let caller = Caller::in_queue(&job, self.name.as_str());
        caller.is_some_and(|it| it.accepts_parts && !it.is_workflow())
            && job.attempts_max().is_none()
            && self.options.deliveries_max > 0
            && attempts_ceiling(&self.options, self.features()) == u32::MAX
    }
}

/// Follows the jobs that pools begin.
impl Store {
    /// Notes that a pool begins a job, unless the reply says that it must not. This makes the
    /// subscription of the job that of a pool, if it has begun before the cluster was upgraded.
    pub fn begin(&mut self, queue: QueueId, job: &Begin, now: Now) -> Result<Begun, Rejection> {
        self.catalog.get(queue)?;
        let Some((slot, one)) = self.leased_job(queue, LeaseId(job.lease), job.index) else {
            return Ok(Begun::Stale);
        };
        let Lease { subscription: index, id: lease, .. } = self.leases[slot];
        if index != NIL {
            self.subscriptions[index].workers = job.workers.max(1);
            self.subscriptions[index].moves_sessions = job.moves_sessions;
        }
        if index != NIL && !std::mem::replace(&mut self.subscriptions[index].is_pool, true) {
            for slot in self.leases_of(index) {
                self.give_to_pool(slot);
                if !self.subscriptions[index].shares_process {
                    self.end_suspect(slot);
                }
            }
        } else if self.leases[slot].taker != Taker::Pool {
            self.give_to_pool(slot);
        }
        let holder = self.leases[slot].holder();
        let found = self.catalog.at(holder.slot);
        let is_paused = found.pause.takes || found.groups.at(holder.group).paused;
        let is_unwanted = self.is_cancelled(queue, &one)
            || job.is_late && is_paused
            || found.mortal && self.is_given_up(holder.slot, &one, now);
        if !job.is_running && is_unwanted {
            return Ok(Begun::Cancelled);
        }
        if job.is_late
            && let Some(control) = &mut self.catalog.at_mut(holder.slot).control
            && !control.limiter(holder.group).charge_late(&mut self.segments, holder, &one, now.ns)
        {
            return Ok(Begun::Limited);
        }
        let (queue, sequence, attempts_max) = (holder.slot, one.sequence, job.attempts_max);
        self.leases.begun.insert((slot, sequence), attempts_max);
        self.segments.changes.record(|| Change::Begun { queue, lease, sequence, attempts_max });
        Ok(Begun::Noted)
    }

    /// Returns true if a message is a call whose caller has left, or whose deadline has passed.
    fn is_given_up(&self, slot: u32, one: &Piece, now: Now) -> bool {
        Caller::of(&self.segments.traits_of(one)).is_some()
            && (self.is_abandoned(one)
                || self.catalog.at(slot).has_expired(&self.segments, one, now))
    }

    /// Notes and records that a lease belongs to a pool.
    pub(crate) fn give_to_pool(&mut self, slot: u32) {
        self.leases.give_to_pool(slot);
        let Lease { queue, id: lease, .. } = self.leases[slot];
        self.segments.changes.record(|| Change::Pooled { queue, lease });
    }

    /// Returns the slots of a subscription's leases, newest first.
    fn leases_of(&self, index: u32) -> Vec<u32> {
        let next =
            |slot: &u32| Some(self.leases[*slot].of_subscription.next).filter(|it| *it != NIL);
        let first = Some(self.subscriptions[index].leases).filter(|it| *it != NIL);
        std::iter::successors(first, next).collect()
    }

    /// Returns the leases of a subscription under which a pool has begun a job's last attempt.
    pub(crate) fn leases_with_last_attempts(&self, index: u32) -> Vec<u32> {
        let is_last = |slot: u32, piece: &Piece| {
            let queue = self.catalog.at(self.leases[slot].queue);
            let mut begun = self.leases.begun.range((slot, piece.sequence)..(slot, piece.end()));
            begun.any(|(&(_, sequence), &pool_limit)| {
                let one = self.segments.piece(piece.segment, sequence, 1);
                let (_, limit) = queue.attempts_max(&self.segments, &one, pool_limit);
                (1..=piece.deliveries).contains(&limit)
            })
        };
        let mut slots = self.leases_of(index);
        slots.retain(|slot| {
            self.leases[*slot].unsettled_pieces(&self.segments).any(|it| is_last(*slot, &it))
        });
        slots
    }

    /// Counts the first attempts as begun that the workers of a subscription may have had. A pool
    /// would have reported any other attempt.
    pub(crate) fn presume_begun(&mut self, index: u32) {
        let mut workers = self.subscriptions[index].workers;
        if workers == 0 {
            return;
        }
        for slot in self.leases_of(index).into_iter().rev() {
            let queue = self.catalog.at(self.leases[slot].queue);
            for mut piece in self.leases[slot].unsettled_pieces(&self.segments) {
                while piece.count > 0 {
                    let next = piece.sequence + 1;
                    let one = self.segments.split(&mut piece, next);
                    if one.deliveries == 1 && queue.attempts_max(&self.segments, &one, 0).1 != 1 {
                        self.leases.begun.entry((slot, one.sequence)).or_insert(0);
                    }
                    workers -= 1;
                    if workers == 0 {
                        return;
                    }
                }
            }
        }
    }

    /// Ends messages that have left the lease in `slot`, because its pool is lost. If one of its
    /// jobs `may_have_crashed` the others, each that has begun comes closer to being a suspect.
    /// Suspects that have run together keep their attempts, since only one of them may be guilty.
    #[cold]
    pub(crate) fn end_for_pool(
        &mut self,
        slot: u32,
        holder: GroupSlot,
        mut piece: Piece,
        may_have_crashed: bool,
        is_alone: bool,
        now: Now,
    ) {
        while piece.count > 0 {
            let mut begun = self.leases.begun.range((slot, piece.sequence)..(slot, piece.end()));
            let (until, mut end) = match begun.next() {
                Some((&(_, first), &limit)) if first == piece.sequence => {
                    (first + 1, End::Abandoned(limit, now))
                }
                next => (next.map_or(piece.end(), |(key, _)| key.1), End::Undelivered(now)),
            };
            let mut front = self.segments.split(&mut piece, until);
            // The lease of a last attempt outlasts its subscription, so its pool is unknown.
            // The loss matters for a step that its workflow sends again.
            let is_only = || self.segments.traits_of(&front).attempts_max() == Some(1);
            if matches!(end, End::Abandoned(..))
                && (may_have_crashed || front.is_suspect() || is_only())
            {
                if !front.is_suspect() {
                    front.losses += 1;
                } else if !is_alone && front.losses < LOSSES_MAX {
                    (front.losses, end) = (front.losses + 1, End::Undelivered(now));
                }
                let group = self.catalog.at_mut(holder.slot).groups.at_mut(holder.group);
                group.waits.suspects_passed = 0;
            }
            self.end_piece(holder, front, end);
        }
    }
}
