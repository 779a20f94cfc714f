//! Shows, cancels and retries one job.
//!
//! The table of jobs has only the sequence of an unfinished job. Its state is looked up among the
//! messages of its group, so deliveries need not report it.

use ringway_protocol::{Code, QueueId, Rejection, record};
use ringway_requests::words::{LabelledJob, State, Withdraw};

use super::letters::{AWAITS_LETTER, NO_MESSAGE, REPLACED};
use crate::clock::Now;
use crate::log::changes::job::Job;
use crate::log::dead_letter::Reason;
use crate::log::logs::{SCHEDULED, priority_of};
use crate::log::notices::Notice;
use crate::log::piece::Piece;
use crate::operations::define::has_no_jobs;
use crate::state::control::jobs::noted;
use crate::state::control::label::Label;
use crate::state::control::tracking::wall_ms;
use crate::state::departures::Mark;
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
        let (found, slot) = self.shown_slot(queue, id)?;
        Ok(self.describe_with_letters(found, slot, id, now))
    }

    /// Like [`Store::job`], without the letters that have returned to other groups than the oldest
    /// one. Their ends are not announced.
    pub(super) fn awaited_job(
        &self,
        queue: QueueId,
        id: &str,
        now: Now,
    ) -> Result<LabelledJob, Rejection> {
        let (found, slot) = self.find_slot(queue, id)?;
        Ok(self.describe_with_letters(found, slot, id, now))
    }

    fn describe_with_letters(&self, queue: &Queue, slot: u32, id: &str, now: Now) -> LabelledJob {
        let mut shown = self.describe_job(queue, slot, id, now);
        let hash = queue.known_jobs().expect("it has this job").hash(id.as_bytes());
        shown.other_letters =
            self.other_letters(queue, hash).filter(|it| *it != slot).count() as u32;
        shown
    }

    /// Like [`Store::find_slot`], but prefers a letter that has returned to a finished job.
    pub(super) fn shown_slot(&self, id: QueueId, job: &str) -> Result<(&Queue, u32), Rejection> {
        let queue = self.catalog.get(id)?;
        let returned = queue.known_jobs().filter(|it| it.has_other_letters()).and_then(|jobs| {
            let hash = Some(jobs.hash(job.as_bytes())).filter(|it| !jobs.has_unfinished(*it))?;
            self.returned_letters(queue, hash).first().copied()
        });
        returned.map_or_else(|| self.find_slot(id, job), |slot| Ok((queue, slot)))
    }

    /// Describes the job in a slot of a queue's table.
    pub(super) fn describe_job(&self, queue: &Queue, slot: u32, id: &str, now: Now) -> LabelledJob {
        let jobs = queue.known_jobs().expect("it has this job");
        let job = &jobs[slot];
        let mut labelled = jobs.describe(id, job, self.label_of(queue, slot), Some(&self.segments));
        let group = queue.group_of_letter(slot).filter(|_| queue.groups.len() > 1);
        labelled.group = group.map(|group| queue.groups.at(group).name().to_owned());
        let unfinished = (!job.state.is_finished()).then_some((jobs.group, job.sequence));
        let Some((group, sequence)) = unfinished.or_else(|| self.returned(queue, slot)) else {
            labelled.replaced = jobs.is_replaced(slot);
            return labelled;
        };
        let Standing { one, state, due_ms } = self.standing(queue, group, sequence, now);
        let shown = &mut labelled.job;
        (shown.state, shown.attempts, shown.due_ms) = (state, one.deliveries, due_ms);
        shown.put_ms = wall_ms(self.segments[one.segment].put_at_ms(one.sequence), now);
        (shown.sequence, shown.ended_ms) = (Some(sequence), None);
        let is_cancelled = match unfinished {
            Some(_) => jobs.cancelling.contains(&sequence),
            None => jobs.is_replaced(slot),
        };
        if state == State::Running && is_cancelled {
            shown.state = State::Cancelling;
        }
        labelled
    }

    /// Returns the labels of the job in a slot of a queue's table.
    pub(super) fn label_of<'a>(&'a self, queue: &'a Queue, slot: u32) -> Label<'a> {
        let jobs = queue.known_jobs().expect("it has this job");
        if jobs[slot].state.is_finished() {
            return jobs.label(slot);
        }
        let one = queue.message(&self.segments, jobs[slot].sequence);
        Label::of(&self.segments.traits_of(&one.expect("a job ends with its message")))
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
        let (shown, slot) = (self.job(queue, id, now)?, queue.slot() as u32);
        if shown.state.is_finished() || shown.state == State::Cancelling {
            return Ok(shown);
        }
        let is_returned = self.cancel_letters(queue, id, now)?;
        if is_returned && shown.state == State::Running {
            return self.job(queue, id, now);
        } else if is_returned {
            return Ok(cancelled(shown, now));
        }
        let (found, job, group) = self.find_job(queue, id)?;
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
        let is_pending = found.groups.iter().any(|(_, it)| it.is_pending(one.sequence));
        self.callers.told.remove(&(queue, group, one.sequence));
        self.catalog.at_mut(slot).report_end(&mut self.segments, None, &one, Ending::Cancelled);
        let sequences = [one.sequence].into_iter();
        if is_blocked
            || is_pending
            || self.remove_as(queue, sequences, Ending::Withdrawn)?.removed == 0
        {
            match has_others {
                true => self.withdraw_leased(queue, one.sequence, true, now),
                false => self.remove_where_waiting(queue, one.sequence, now),
            }
        }
        Ok(cancelled(shown, now))
    }

    /// Keeps a call from beginning. Returns true if its job was removed at once. A pool may have
    /// the job already, or its put may still be on its way: it then ends before its next delivery.
    pub fn withdraw_call(
        &mut self,
        queue: QueueId,
        call: &Withdraw,
        now: Now,
    ) -> Result<bool, Rejection> {
        self.catalog.get(queue)?;
        let mark = Mark::of_call(call.reply_to.as_bytes(), call.correlation.as_bytes());
        let own = call.id.as_deref().and_then(|id| {
            let (found, job, group) =
                self.find_job(queue, id).ok().filter(|it| !it.1.state.is_finished())?;
            let Standing { one, state, .. } = self.standing(found, group, job.sequence, now);
            let marks = Mark::of_message(&self.segments.traits_of(&one))?;
            marks.contains(&mark).then_some((id, state))
        });
        match own {
            Some((_, State::Running)) => self.note_departure(mark, now),
            Some((id, _)) => return self.cancel_job(queue, id, now).map(|_| true),
            None => self.segments.notices.push(Notice::Left(mark.0)),
        }
        Ok(false)
    }

    /// Marks the other letters of a job as replaced, and withdraws those that have returned to
    /// their groups. Returns true if the job consists only of these.
    fn cancel_letters(&mut self, id: QueueId, job: &str, now: Now) -> Result<bool, Rejection> {
        let ((queue, slot), mut labels) = (self.shown_slot(id, job)?, Vec::new());
        let jobs = queue.known_jobs().expect("it has this job");
        if !jobs.has_other_letters() {
            return Ok(false);
        }
        self.label_of(queue, slot).write(&mut labels);
        let (label, _) = Label::read(&labels).expect("they were just written");
        let returned = self.returned_letters(queue, jobs.hash(job.as_bytes())).into_iter();
        let same = returned.filter(|it| jobs.label(*it).is_same_job(&label));
        let sequences = Vec::from_iter(same.filter_map(|it| jobs[it].pending()));
        let is_returned = jobs[slot].state.is_finished();
        self.catalog.get_mut(id)?.jobs().replace_letters(&label, &[], &mut self.segments.changes);
        sequences.into_iter().for_each(|sequence| self.withdraw_leased(id, sequence, true, now));
        Ok(is_returned)
    }

    /// Replays the dead letters of a job, and ends its delay.
    pub fn retry_job(
        &mut self,
        queue: QueueId,
        id: &str,
        now: Now,
    ) -> Result<LabelledJob, Rejection> {
        let (shown, slot) = (self.job(queue, id, now)?, queue.slot() as u32);
        if shown.state.is_finished() && self.replay_letters(queue, id, now)? {
            return Ok(self.replayed_job(queue, id, now));
        } else if shown.state.is_finished() {
            return Err(if shown.replaced { REPLACED } else { NO_MESSAGE });
        }
        self.replay_letters(queue, id, now)?;
        // It may wait only for another group.
        let unfinished = self.find_job(queue, id).ok().filter(|it| !it.1.state.is_finished());
        let Some((found, job, group)) = unfinished else { return self.job(queue, id, now) };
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

    /// Returns the slot of the latest job with an id, or else that of another of its letters.
    pub(super) fn find_slot(&self, queue: QueueId, id: &str) -> Result<(&Queue, u32), Rejection> {
        record::check_label(id.as_bytes())?;
        let queue = self.catalog.get(queue)?;
        let slot = queue.known_jobs().and_then(|jobs| {
            let hash = jobs.hash(id.as_bytes());
            let latest = jobs.find(hash).filter(|slot| self.is_known(queue, *slot));
            latest.or_else(|| self.other_letters(queue, hash).next())
        });
        Ok((queue, slot.ok_or_else(|| queue.missing_job())?))
    }

    /// Returns false for a dead job that is no longer tracked, and whose letter is gone.
    pub(super) fn is_known(&self, queue: &Queue, slot: u32) -> bool {
        let (jobs, now) =
            (queue.known_jobs().expect("it has this job"), self.segments.changes.now());
        let job = &jobs[slot];
        let is_untracked = job.state == State::Dead && (job.is_kept || jobs.track_ms == 0);
        !is_untracked || self.has_letter(queue, slot, now)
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
        let returned = cursor.returned_from(&self.segments, sequence).next().filter(has);
        let aside = holder.keys.aside_with(self.segments[one.segment].key_of(sequence), sequence);
        if let Some(piece) = returned.or(aside.copied()).or(cursor.awaits(sequence).then_some(one))
        {
            return standing(&piece, State::Waiting, None);
        }
        let delayed = holder.delayed.as_ref().and_then(|delayed| delayed.from(sequence).next());
        if let Some((piece, due_ns)) = delayed.filter(|it| has(&it.0)) {
            let due_ms = Some(wall_ms(due_ns / 1_000_000, now));
            // Without an attempt, it was postponed, or waits for the pool of its session.
            return match piece.deliveries {
                0 if due_ns <= now.ns + SOON_NS || self.awaits_home(queue.id, group, &one) => {
                    standing(&piece, State::Waiting, None)
                }
                0 => standing(&piece, State::Scheduled, due_ms),
                _ => standing(&piece, State::Retrying, due_ms),
            };
        }
        let leases = self.leases.of_group(holder.leases).filter(|lease| lease.pieces().any(has));
        match leases.flat_map(|lease| lease.unsettled_pieces(&self.segments)).find(has) {
            Some(piece) => standing(&piece, State::Running, None),
            None => standing(&one, State::Waiting, None),
        }
    }
}

fn cancelled(mut shown: LabelledJob, now: Now) -> LabelledJob {
    let job = &mut shown.job;
    (job.state, job.ended_ms) = (State::Cancelled, Some(now.wall_ms));
    (job.sequence, job.due_ms) = (None, None);
    shown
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
        has_no_jobs(&self.name)
    }
}
