//! Shows, cancels, retries and deletes one job.
//!
//! The table of jobs has only the sequence of an unfinished job. Its state is looked up among the
//! messages of its group, so deliveries need not report it.

use ringway_jobs::moves::{DeadJob, Plan};
use ringway_jobs::queues::{MOVE_UNFINISHED, MoveState};
use ringway_jobs::words::{LabelledJob, Moved, State, to_json};
use ringway_protocol::{Code, QueueId, Rejection, record};
use ringway_workflows::SUFFIX;

use crate::clock::Now;
use crate::log::cache::COLD;
use crate::log::changes::job::Job;
use crate::log::dead_letter::Reason;
use crate::log::logs::{SCHEDULED, priority_of};
use crate::log::piece::Piece;
use crate::operations::moving::Return;
use crate::origin::Origin;
use crate::state::control::jobs::noted;
use crate::state::control::label::Label;
use crate::state::control::tracking::wall_ms;
use crate::state::ending::Ending;
use crate::state::groups::GroupSlot;
use crate::state::queue::Queue;
use crate::store::Store;

const NO_SUCH_JOB: Rejection =
    Rejection::new(Code::NoSuchJob, "the queue has no job with this id, or has forgotten it");
const NOT_TRACKED: Rejection = Rejection::new(
    Code::NoSuchJob,
    "the queue has no unfinished job with this id, and does not track finished ones",
);
const ELSEWHERE: Rejection = Rejection::new(
    Code::NoSuchJob,
    "the queues of dead letters and of workflows have no jobs: name the queue in which the job \
     ran, or ask the workflow for its instance",
);
const NO_MESSAGE: Rejection = Rejection::new(
    Code::Conflict,
    "the job has ended without a dead letter, or that was deleted or consumed",
);
const LETTER_REFUSED: Rejection = Rejection::new(
    Code::Conflict,
    "the queue is full or paused, or has a new job with this id: the dead letter stays",
);
const UNFINISHED: Rejection = Rejection::new(Code::Conflict, "the job is not finished: cancel it");
const LETTER_LEASED: Rejection =
    Rejection::new(Code::Conflict, "a consumer has the dead letter of the job: try again later");

const AWAITS_LETTER: Rejection = Rejection::new(
    Code::Conflict,
    "the job has failed for good, and its dead letter waits for room: make room in the queue of \
     dead letters or on the disk, and retry it then",
);

/// A job that has had no attempt, and is delayed for at most this long, counts as waiting.
const SOON_NS: u64 = 1_000_000_000;

/// The message of an unfinished job.
pub(super) struct Standing {
    one: Piece,
    pub state: State,
    due_ms: Option<u64>,
}

impl Store {
    /// Describes a job. Visits the segments of its log, and the leases of its group.
    pub fn job(&self, queue: QueueId, id: &str, now: Now) -> Result<LabelledJob, Rejection> {
        let (found, slot) = self.find_slot(queue, id)?;
        Ok(self.describe_job(found, slot, id, now))
    }

    /// Describes the job in a slot of a queue's table.
    pub(super) fn describe_job(&self, queue: &Queue, slot: u32, id: &str, now: Now) -> LabelledJob {
        let jobs = queue.known_jobs().expect("it has this job");
        let job = &jobs[slot];
        if job.state.is_finished() {
            return jobs.describe(id, job, jobs.label(slot));
        }
        let Standing { one, state, due_ms } = self.standing(queue, jobs.group, job.sequence, now);
        let mut labelled = jobs.describe(id, job, Label::of(&self.segments.traits_of(&one)));
        let shown = &mut labelled.job;
        (shown.state, shown.attempts, shown.due_ms) = (state, one.deliveries, due_ms);
        shown.put_ms = wall_ms(self.segments[one.segment].put_at_ms(one.sequence), now);
        if state == State::Running && jobs.cancelling.contains(&job.sequence) {
            shown.state = State::Cancelling;
        }
        labelled
    }

    /// Refuses a job of another user as if there were none.
    pub fn check_owner(
        &self,
        queue: QueueId,
        id: &str,
        owner: &str,
        now: Now,
    ) -> Result<(), Rejection> {
        let is_own = self.job(queue, id, now)?.owner.as_deref() == Some(owner);
        if is_own { Ok(()) } else { Err(self.catalog.get(queue)?.missing_job()) }
    }

    /// Removes a job from the groups for which it waits, and marks it in those that run it, so
    /// that it does not return.
    pub fn cancel_job(
        &mut self,
        queue: QueueId,
        id: &str,
        now: Now,
    ) -> Result<LabelledJob, Rejection> {
        let (mut shown, slot) = (self.job(queue, id, now)?, queue.slot() as u32);
        let (found, job, group) = self.find_job(queue, id)?;
        if shown.state.is_finished() || shown.state == State::Cancelling {
            return Ok(shown);
        }
        let has_others = found.groups.len() > 1;
        if shown.state == State::Running {
            let jobs = self.catalog.at_mut(slot).jobs();
            jobs.mark(job.id, noted::CANCELLED, &mut self.segments.changes);
            jobs.cancelling.insert(job.sequence);
            if has_others {
                self.withdraw_leased(queue, job.sequence, true, now);
            }
            self.announce_watched(queue);
            return self.job(queue, id, now);
        }
        let one = self.standing(found, group, job.sequence, now).one;
        // A removal for all groups visits all messages that wait for their keys.
        let is_blocked = !has_others
            && found.groups.at(group).keys.count > 0
            && priority_of(one.sequence) != SCHEDULED;
        self.callers.told.remove(&(queue, group, one.sequence));
        self.catalog.at_mut(slot).report_end(&mut self.segments, None, &one, Ending::Cancelled);
        let sequences = [one.sequence].into_iter();
        if is_blocked || self.remove_as(queue, sequences, Ending::Withdrawn)?.removed == 0 {
            match has_others {
                true => self.withdraw_leased(queue, one.sequence, true, now),
                false => self.remove_where_waiting(queue, one.sequence, now),
            }
        }
        let job = &mut shown.job;
        (job.state, job.ended_ms) = (State::Cancelled, Some(now.wall_ms));
        (job.sequence, job.due_ms) = (None, None);
        Ok(shown)
    }

    /// Replays the dead letter of a job, or ends its delay.
    pub fn retry_job(
        &mut self,
        queue: QueueId,
        id: &str,
        now: Now,
    ) -> Result<LabelledJob, Rejection> {
        let ((found, job, group), slot) = (self.find_job(queue, id)?, queue.slot() as u32);
        if job.state.is_finished() {
            let (dead_letters, one) = self.dead_letter_of(found, &job, id)?.ok_or(NO_MESSAGE)?;
            if !self.segments.is_ready(&one) {
                return Err(COLD);
            }
            let copy = self.segments[one.segment].record(one.offset).to_vec();
            let (dead_letter, _) = record::first(&copy).expect("a stored record is whole");
            self.put_moved(queue, &dead_letter, Return { redrive: true, to_origin: true }, now)?;
            self.remove(dead_letters, [one.sequence].into_iter())?;
            return self.job(queue, id, now);
        }
        let Standing { one, state, .. } = self.standing(found, group, job.sequence, now);
        let delayed = found.groups.at(group).delayed.as_ref();
        let reason = delayed.and_then(|delayed| delayed.dead_letter_reason(one.sequence));
        if reason.is_some_and(|reason| reason != Reason::Replayed) {
            return Err(AWAITS_LETTER);
        }
        if priority_of(one.sequence) == SCHEDULED {
            self.end_delay(&one, now);
        } else if matches!(state, State::Retrying | State::Scheduled)
            && let Some(delayed) = &mut self.catalog.at_mut(slot).groups.at_mut(group).delayed
            && delayed.dead_letter_reason(one.sequence).is_none()
            && let Some(one) = delayed.remove(&self.segments, one.sequence)
        {
            self.make_ready(GroupSlot { slot, group }, one, now);
            self.offer(queue, group);
        }
        self.follow_due(slot, now);
        self.job(queue, id, now)
    }

    /// Forgets a finished job, and deletes its dead letter.
    pub fn delete_job(
        &mut self,
        queue: QueueId,
        id: &str,
        now: Now,
    ) -> Result<LabelledJob, Rejection> {
        let (shown, (found, job, _)) = (self.job(queue, id, now)?, self.find_job(queue, id)?);
        if !job.state.is_finished() {
            return Err(UNFINISHED);
        }
        if let Some((dead_letters, one)) = self.dead_letter_of(found, &job, id)? {
            self.remove(dead_letters, [one.sequence].into_iter())?;
        }
        self.catalog.get_mut(queue)?.jobs().mark(
            job.id,
            noted::FORGOTTEN,
            &mut self.segments.changes,
        );
        Ok(shown)
    }

    /// Begins to retry or delete a dead job whose letter may have been moved. Returns false if
    /// there is no such job. Otherwise the answer to `origin` follows.
    pub fn follow_letter(
        &mut self,
        queue: QueueId,
        id: &str,
        deletes: bool,
        origin: Origin,
        now: Now,
    ) -> Result<bool, Rejection> {
        let (found, job, group) = self.find_job(queue, id)?;
        let is_near = || matches!(self.dead_letter_of(found, &job, id), Ok(Some(_)));
        if job.state != State::Dead || is_near() {
            return Ok(false);
        }
        let group = found.groups.at(group).name().to_owned();
        let job = DeadJob { id: id.to_owned(), group, died_ms: job.ended_ms };
        self.reach_letter(queue, job, deletes, origin, now).map(|()| true)
    }

    /// Returns the reply to such a request, after the move that has searched the letter.
    pub(crate) fn finish_with_letter(
        &mut self,
        queue: QueueId,
        plan: &Plan,
        result: Moved,
        now: Now,
    ) -> Result<String, Rejection> {
        let DeadJob { id, died_ms, .. } = plan.filter.job.as_ref().expect("it was for a job");
        let job = self.job(queue, id, now)?;
        match result.moved {
            0 if result.state != MoveState::Completed => Err(MOVE_UNFINISHED),
            0 if plan.has_missed => Err(LETTER_LEASED),
            0 if result.refused > 0 => Err(LETTER_REFUSED),
            // Another request may have retried it meanwhile.
            0 if !plan.deletes && job.state.is_finished() => Err(NO_MESSAGE),
            _ if plan.deletes && job.ended_ms == Some(*died_ms) => self.delete_job(queue, id, now),
            0 if plan.deletes => Err(UNFINISHED),
            _ => Ok(job),
        }
        .map(|job| to_json(&job))
    }

    /// Returns a job with its queue, and the index of the group in which it is followed.
    pub(crate) fn find_job(
        &self,
        queue: QueueId,
        id: &str,
    ) -> Result<(&Queue, Job, usize), Rejection> {
        let (queue, slot) = self.find_slot(queue, id)?;
        let jobs = queue.known_jobs().expect("it has this job");
        Ok((queue, jobs[slot], jobs.group))
    }

    fn find_slot(&self, queue: QueueId, id: &str) -> Result<(&Queue, u32), Rejection> {
        record::check_label(id.as_bytes())?;
        let queue = self.catalog.get(queue)?;
        let slot = queue.known_jobs().and_then(|jobs| jobs.find(jobs.hash(id.as_bytes())));
        let slot = slot.filter(|slot| self.is_known(queue, *slot));
        Ok((queue, slot.ok_or_else(|| queue.missing_job())?))
    }

    /// Returns false for a dead job that is no longer tracked, and whose letter is gone.
    pub(super) fn is_known(&self, queue: &Queue, slot: u32) -> bool {
        let (jobs, now) =
            (queue.known_jobs().expect("it has this job"), self.segments.changes.now());
        let job = &jobs[slot];
        let is_untracked = job.state == State::Dead && (job.is_kept || jobs.track_ms == 0);
        !is_untracked || self.has_letter(queue, job, now)
    }

    /// Returns the dead letter of a job and its queue. Refuses one that cannot be removed now.
    fn dead_letter_of(
        &self,
        queue: &Queue,
        job: &Job,
        id: &str,
    ) -> Result<Option<(QueueId, Piece)>, Rejection> {
        let dead_letters = self.dead_letter_queue(queue).filter(|_| job.state == State::Dead);
        let Some(dead_letters) = dead_letters else { return Ok(None) };
        // The dead-letter queue may have been replaced, and its sequences with it.
        let is_it = |one: &Piece| self.segments.traits_of(one).id() == Some(id.as_bytes());
        let one = dead_letters.message(&self.segments, job.sequence).filter(is_it);
        if one.is_some() && dead_letters.removable(&self.segments, &[job.sequence]).is_empty() {
            return Err(LETTER_LEASED);
        }
        Ok(one.map(|one| (dead_letters.id, one)))
    }

    pub(super) fn standing(
        &self,
        queue: &Queue,
        group: usize,
        sequence: u64,
        now: Now,
    ) -> Standing {
        let one = queue.message(&self.segments, sequence).expect("a job ends with its message");
        let standing = |piece: &Piece, state, due_ms| Standing {
            one: Piece { deliveries: piece.deliveries, ..one },
            state,
            due_ms,
        };
        if priority_of(sequence) == SCHEDULED {
            let traits = self.segments.traits_of(&one).traits();
            let put_ms = wall_ms(self.segments[one.segment].put_at_ms(sequence), now);
            return standing(
                &one,
                State::Scheduled,
                Some(traits.at_ms.max(put_ms + traits.delay_ms)),
            );
        }
        let has = |piece: &Piece| (piece.sequence..piece.end()).contains(&sequence);
        let (cursor, holder) =
            (queue.logs.at(priority_of(sequence)).cursors.at(group), queue.groups.at(group));
        let returned = cursor.returned_from(sequence).next().filter(|piece| has(piece));
        if let Some(piece) = returned.or(cursor.awaits(sequence).then_some(&one)) {
            return standing(piece, State::Waiting, None);
        }
        let delayed = holder.delayed.as_ref().and_then(|delayed| delayed.from(sequence).next());
        if let Some((piece, due_ns)) = delayed.filter(|it| has(it.0)) {
            let due_ms = Some(wall_ms(due_ns / 1_000_000, now));
            // Without an attempt, it was postponed, or waits a moment for the pool of its session.
            return match piece.deliveries {
                0 if due_ns <= now.ns + SOON_NS => standing(piece, State::Waiting, None),
                0 => standing(piece, State::Scheduled, due_ms),
                _ => standing(piece, State::Retrying, due_ms),
            };
        }
        let leases = self.leases.of_group(holder.leases).filter(|lease| lease.pieces().any(has));
        match leases.flat_map(|lease| lease.unsettled_pieces(&self.segments)).find(has) {
            Some(piece) => standing(&piece, State::Running, None),
            None => standing(&one, State::Waiting, None),
        }
    }
}

impl Queue {
    /// Returns the refusal for a job that the queue does not know.
    pub(super) fn missing_job(&self) -> Rejection {
        match self.known_jobs() {
            Some(jobs) if jobs.track_ms > 0 => NO_SUCH_JOB,
            _ if self.has_no_jobs() => ELSEWHERE,
            _ => NOT_TRACKED,
        }
    }

    pub(super) fn has_no_jobs(&self) -> bool {
        self.name.is_dead_letter() || self.name.as_str().ends_with(SUFFIX)
    }
}
