//! Shows, cancels, retries and deletes one job.
//!
//! The table of jobs has only the sequence of an unfinished job. Its state is looked up among the
//! messages of its group, so deliveries need not report it.

use ringway_jobs::moves::{DeadJob, Plan};
use ringway_jobs::queues::{MOVE_UNFINISHED, MoveState};
use ringway_jobs::words;
use ringway_jobs::words::{Moved, State, to_json};
use ringway_protocol::{Code, QueueId, Rejection, record};
use ringway_workflows::SUFFIX;

use crate::clock::Now;
use crate::log::cache::COLD;
use crate::log::changes::job::Job;
use crate::log::logs::{SCHEDULED, priority_of};
use crate::log::piece::Piece;
use crate::operations::moving::Return;
use crate::origin::Origin;
use crate::state::control::jobs::noted;
use crate::state::control::tracking::wall_ms;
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

/// The message of an unfinished job.
struct Standing {
    one: Piece,
    state: State,
    due_ms: Option<u64>,
}

impl Store {
    /// Describes a job. Visits the segments of its log, and the leases of its group.
    pub fn job(&self, queue: QueueId, id: &str, now: Now) -> Result<words::Job, Rejection> {
        let (found, job, group) = self.find_job(queue, id)?;
        let jobs = found.known_jobs().expect("it has this job");
        let mut shown = jobs.describe(id, &job);
        if !job.state.is_finished() {
            let Standing { one, state, due_ms } = self.standing(found, group, job.sequence, now);
            (shown.state, shown.attempts, shown.due_ms) = (state, one.deliveries, due_ms);
            shown.put_ms = wall_ms(self.segments[one.segment].put_at_ms(one.sequence), now);
            let tenant = self.segments.traits_of(&one).tenant();
            shown.tenant = tenant.map(|it| String::from_utf8_lossy(it).into());
            if state == State::Running && jobs.cancelling.contains(&job.sequence) {
                shown.state = State::Cancelling;
            }
        }
        Ok(shown)
    }

    /// Removes a job that no consumer has, or marks a running one so that it does not return.
    pub fn cancel_job(
        &mut self,
        queue: QueueId,
        id: &str,
        now: Now,
    ) -> Result<words::Job, Rejection> {
        let (shown, slot) = (self.job(queue, id, now)?, queue.slot() as u32);
        let (found, job, group) = self.find_job(queue, id)?;
        if shown.state.is_finished() || shown.state == State::Cancelling {
            return Ok(shown);
        }
        if shown.state == State::Running {
            let jobs = self.catalog.at_mut(slot).jobs();
            jobs.mark(job.id, noted::CANCELLED, &mut self.segments.changes);
            jobs.cancelling.insert(job.sequence);
            self.announce_watched(queue);
            return self.job(queue, id, now);
        }
        let one = self.standing(found, group, job.sequence, now).one;
        // A removal for all groups visits all messages that wait for their keys.
        let is_blocked = found.groups.len() == 1
            && found.groups.at(group).keys.count > 0
            && shown.state != State::Scheduled;
        self.end_cancelled(GroupSlot { slot, group }, &one);
        if is_blocked || self.remove(queue, [one.sequence].into_iter())?.removed == 0 {
            self.remove_for(GroupSlot { slot, group }, one.sequence, now);
        }
        let (state, ended_ms) = (State::Cancelled, Some(now.wall_ms));
        Ok(words::Job { state, ended_ms, sequence: None, due_ms: None, ..shown })
    }

    /// Removes a message for one group. Does nothing if a purge has the message.
    fn remove_for(&mut self, GroupSlot { slot, group }: GroupSlot, sequence: u64, now: Now) {
        let queue = self.catalog.at_mut(slot);
        let Some(one) = queue.message(&self.segments, sequence) else { return };
        let unseen =
            (sequence + 1).saturating_sub(queue.logs.of_mut(sequence).cursors.at(group).sequence);
        queue.pass_unseen(&mut self.segments, group, priority_of(sequence), unseen);
        let (id, holder, segments) = (queue.id, queue.groups.at_mut(group), &self.segments);
        let returned =
            queue.logs.of_mut(sequence).cursors.at_mut(group).remove_returned(segments, sequence);
        let claimed = returned.or_else(|| holder.delayed.as_mut()?.remove(segments, sequence));
        let key = segments[one.segment].key_of(sequence);
        if let Some(one) =
            claimed.or_else(|| holder.keys.remove(key, sequence, usize::MAX, segments))
        {
            holder.counters.removed += 1;
            self.let_die(GroupSlot { slot, group }, &one, claimed.is_some());
            self.stir(id, now.ns);
            self.offer(id, group);
        }
    }

    /// Replays the dead letter of a job, or ends its delay.
    pub fn retry_job(
        &mut self,
        queue: QueueId,
        id: &str,
        now: Now,
    ) -> Result<words::Job, Rejection> {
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
        if state == State::Scheduled {
            self.end_delay(&one, now);
        } else if state == State::Retrying
            && let Some(delayed) = &mut self.catalog.at_mut(slot).groups.at_mut(group).delayed
            && delayed.dead_letter_reason(one.sequence).is_none()
            && let Some(one) = delayed.remove(&self.segments, one.sequence)
        {
            self.make_ready(GroupSlot { slot, group }, one, now);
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
    ) -> Result<words::Job, Rejection> {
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
        record::check_label(id.as_bytes())?;
        let queue = self.catalog.get(queue)?;
        let keeps_none = queue.name.is_dead_letter() || queue.name.as_str().ends_with(SUFFIX);
        let untracked = if keeps_none { ELSEWHERE } else { NOT_TRACKED };
        let jobs = queue.known_jobs().ok_or(untracked)?;
        let missing = if jobs.track_ms > 0 { NO_SUCH_JOB } else { untracked };
        Ok((queue, jobs[jobs.find(jobs.hash(id.as_bytes())).ok_or(missing)?], jobs.group))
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

    fn standing(&self, queue: &Queue, group: usize, sequence: u64, now: Now) -> Standing {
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
        if let Some((piece, due_ns)) = delayed.filter(|it| has(it.0) && it.0.deliveries > 0) {
            return standing(piece, State::Retrying, Some(wall_ms(due_ns / 1_000_000, now)));
        }
        let leases = self.leases.of_group(holder.leases).filter(|lease| lease.pieces().any(has));
        match leases.flat_map(|lease| lease.unsettled_pieces(&self.segments)).find(has) {
            Some(piece) => standing(&piece, State::Running, None),
            None => standing(&one, State::Waiting, None),
        }
    }
}
