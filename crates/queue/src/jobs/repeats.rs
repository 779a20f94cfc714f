//! Decides whether a message with a known id repeats a job or an instance.
//!
//! A put that is confirmed as a duplicate has to repeat a job that will run. So it is refused if
//! the job is another one with the same id, is about to end without running, or is about to be
//! ended by the worker that puts it again.
//!
//! A put can also name the outcome that it may replace. A copy of it that arrives late, such as one
//! that waited in a frozen host, then finds the outcome of its own job, and is refused.

use std::collections::{BTreeMap, BTreeSet};

use ringway_protocol::record::{AFTER, CORRELATION, OWNER, REPLY_TO};
use ringway_protocol::request::Put;
use ringway_protocol::{Code, QueueId, Record, Rejection};
use ringway_requests::words::State;

use super::letters::REPLACED;
use crate::clock::Now;
use crate::log::content::Content;
use crate::log::dead_letter::Reason;
use crate::log::logs::{SCHEDULED, priority_of};
use crate::log::piece::Piece;
use crate::operations::put::holdings::HELD;
use crate::operations::put::repeats::keeps_earlier;
use crate::state::control::label::Label;
use crate::state::control::tracking::{Claims, Putting};
use crate::state::groups::GroupSlot;
use crate::state::leases::Consumer;
use crate::state::placements::{Placement, Scratch};
use crate::state::queue::Queue;
use crate::store::Store;

const fn conflict(sentence: &'static str) -> Rejection {
    Rejection::new(Code::Conflict, sentence)
}

const OTHER_TASK: Rejection =
    conflict("an unfinished job of another task has this id: add the task to your ids");
const OTHER_TENANT: Rejection =
    conflict("the id is in use for another tenant: add the tenant to your ids");
const OTHER_OWNER: Rejection = conflict("the id is in use for another user: choose another one");
const OTHER_CONTENT: Rejection = conflict(
    "an unfinished job with another payload, key or headers has this id: choose another id, do not \
     pass on the header ringway-id, or set keep-earlier to drop this job",
);
const OTHER_CALLER: Rejection = conflict(
    "an unfinished job has the id of this call, and answers only its own caller: wait for that job",
);
const ENDING: Rejection = conflict(
    "the job with this id was cancelled, has expired or has failed, and is about to end: wait for \
     that job, and put this one again",
);
const OTHER_OUTCOME: Rejection =
    conflict("a job with this id has finished since the put was made: it may be that of the put");
const STARTED: Rejection =
    conflict("the workflow has an instance with the id of this message, and would drop it");

/// Why the messages of a put cannot have their ids.
#[derive(Debug)]
pub(crate) enum Obstacle {
    Refused(Rejection),
    Stale(Stale),
}

/// The sequences of unfinished jobs that no longer need their ids.
#[derive(Default, Debug)]
pub(crate) struct Stale {
    /// These are over, but have not been ended yet.
    pub over: Vec<u64>,
    /// These are finished in all groups that have had a consumer.
    pub passed: BTreeSet<u64>,
}

impl From<Obstacle> for Rejection {
    fn from(obstacle: Obstacle) -> Self {
        if let Obstacle::Refused(why) = obstacle { why } else { ENDING }
    }
}

impl Store {
    /// Checks the messages of a put whose ids the queue knows.
    #[cold]
    pub(crate) fn check_known(
        &self,
        put: &Put<'_>,
        claims: &Claims,
        putter: Option<Consumer>,
        now: Now,
    ) -> Result<(), Obstacle> {
        let queue = self.catalog.at(put.queue.slot() as u32);
        let jobs = queue.known_jobs().expect("it knows these ids");
        let records = Vec::from_iter(put.records.iter());
        let (mut firsts, mut stale) = (BTreeMap::new(), Stale::default());
        let held = self.holdings(put, putter).map_err(Obstacle::Refused)?;
        for (index, slot, sequence) in claims.known.iter().copied() {
            let new = &records[index];
            let Some(sequence) = sequence else {
                self.check_reuse(new, jobs[slot].state, jobs.label(slot))?;
                let is_other = replaced_end_ms(new).is_some_and(|it| it != jobs[slot].ended_ms);
                if is_other && self.is_known(queue, slot) {
                    return Err(Obstacle::Refused(OTHER_OUTCOME));
                }
                continue;
            };
            let is_stored = sequence < queue.logs.next_sequence(priority_of(sequence));
            let Some(one) = is_stored.then(|| queue.message(&self.segments, sequence)).flatten()
            else {
                if firsts.is_empty() {
                    firsts = records.iter().rev().map(|record| (record.id(), record)).collect();
                }
                check_same(firsts[&new.id()], new).map_err(Obstacle::Refused)?;
                continue;
            };
            if self.is_over(put.queue, jobs.group, &one, now) {
                stale.over.push(sequence);
                continue;
            }
            if self.is_passed(queue, jobs.group, &one) {
                stale.passed.insert(sequence);
                continue;
            }
            let delayed = queue.groups.at(jobs.group).delayed.as_ref();
            let reason = delayed.and_then(|delayed| delayed.dead_letter_reason(sequence));
            if jobs.cancelling.contains(&sequence)
                || reason.is_some_and(|it| it != Reason::Replayed)
            {
                return Err(Obstacle::Refused(ENDING));
            }
            check_same(&self.segments.traits_of(&one), new).map_err(Obstacle::Refused)?;
            if held.contains(sequence) && !keeps_earlier(new) {
                return Err(Obstacle::Refused(HELD));
            }
        }
        let is_stale = !stale.over.is_empty() || !stale.passed.is_empty();
        if is_stale { Err(Obstacle::Stale(stale)) } else { Ok(()) }
    }

    /// Refuses a start that has the id of an instance, and does not repeat the start of that.
    pub(super) fn check_repeated_start(
        &self,
        flow: QueueId,
        id: &str,
        start: &Record<'_>,
    ) -> Result<(), Rejection> {
        let Some(old) = self.origin_of_instance(flow, id) else { return Ok(()) };
        let (new, text) = (Label::of(start), |bytes| str::from_utf8(bytes).unwrap_or_default());
        old.check_repeat(text(new.tenant), text(new.owner))?;
        if keeps_earlier(start) {
            return Ok(());
        }
        self.workflows.all[&(flow.slot() as u32)].workflow.check_input(id, start.payload)
    }

    /// Returns true if a group that has consumers, or may be the first to get some, needs a job.
    pub(super) fn is_unfinished(&self, queue: QueueId, id: &str) -> bool {
        self.find_job(queue, id).is_ok_and(|(queue, job, group)| {
            let one = || queue.message(&self.segments, job.sequence);
            !job.state.is_finished() && !one().is_some_and(|it| self.is_passed(queue, group, &it))
        })
    }

    /// Returns true if a job is unfinished only because its group has never had a consumer.
    fn is_passed(&self, queue: &Queue, own: usize, one: &Piece) -> bool {
        let mut used = queue.groups.iter().filter(|(_, group)| group.is_used()).peekable();
        !queue.groups.at(own).is_used()
            && used.peek().is_some()
            && used.all(|(group, _)| !queue.needs(&self.segments, &self.leases, group, one))
    }

    /// Checks a message whose job replaces the outcome of an earlier one.
    fn check_reuse(&self, new: &Record<'_>, state: State, old: Label<'_>) -> Result<(), Obstacle> {
        if matches!(self.controlled.putting, Putting::Replayed(_)) {
            // Earlier versions have not noted which letters are replaced.
            let is_settled = matches!(state, State::Done | State::Cancelled)
                && !self.controlled.returns_other_letter
                && Label::of(new).is_same_job(&old);
            return if is_settled { Err(Obstacle::Refused(REPLACED)) } else { Ok(()) };
        }
        match new.header(OWNER) {
            Some(owner) if !old.id.is_empty() && owner != old.owner => {
                Err(Obstacle::Refused(OTHER_OWNER))
            }
            _ => Ok(()),
        }
    }

    /// Returns true if a job that no consumer has will not be delivered, because it has expired or
    /// a purge has it.
    fn is_over(&self, id: QueueId, group: usize, one: &Piece, now: Now) -> bool {
        let (queue, priority) = (self.catalog.at(id.slot() as u32), priority_of(one.sequence));
        priority != SCHEDULED
            && (one.sequence < self.purged_until(id)[priority]
                || queue.has_expired(&self.segments, one, now))
            && self.standing(queue, group, one.sequence, now).state != State::Running
    }

    /// Ends such jobs now.
    pub(crate) fn end_stale(&mut self, id: QueueId, sequences: &[u64], now: Now) {
        self.finish_purges(id);
        let slot = id.slot() as u32;
        let holder = GroupSlot { slot, group: self.catalog.at_mut(slot).jobs().group };
        for sequence in sequences.iter().copied() {
            let queue = self.catalog.at(slot);
            let one = queue.message(&self.segments, sequence);
            if one.is_some_and(|one| queue.has_expired(&self.segments, &one, now))
                && let Some((one, claimed)) = self.take_out(holder, sequence)
            {
                self.end_expired(holder, one, claimed, now);
            }
        }
    }

    /// Places the messages of a put as duplicates that would start an instance which exists. A
    /// moved message is refused instead: its original would end.
    pub(crate) fn place_starts(
        &self,
        put: &Put<'_>,
        scratch: &mut Scratch,
    ) -> Result<(), Rejection> {
        if self.workflows.all.is_empty() || !self.has_workflow(put.queue) {
            return Ok(());
        }
        let is_moved = self.controlled.putting == Putting::Moved;
        for (index, record) in put.records.iter().enumerate() {
            // The workflow itself answers callers.
            let Some(id) = ringway_workflows::id_of_start(&record).filter(|_| {
                record.header(CORRELATION).is_none() && record.header(REPLY_TO).is_none()
            }) else {
                continue;
            };
            let old = self.origin_of_instance(put.queue, id);
            if is_moved && (old.is_some() || self.may_have_start(put.queue, id)) {
                return Err(STARTED);
            }
            let placement =
                scratch.together.map_or_else(|| scratch.placements[index], Placement::Priority);
            let starts_now = matches!(placement, Placement::Priority(log) if log != SCHEDULED);
            if old.is_none() {
                continue;
            }
            self.check_repeated_start(put.queue, id, &record)?;
            if let Some(log) = scratch.together.take() {
                scratch.placements.resize(put.records.count() as usize, Placement::Priority(log));
            }
            if starts_now {
                scratch.placements[index] = Placement::Job(0);
            }
        }
        Ok(())
    }

    /// Returns true if a message with this id waits for the workflow of a queue.
    fn may_have_start(&self, flow: QueueId, id: &str) -> bool {
        let jobs = self.catalog.at(flow.slot() as u32).known_jobs();
        jobs.is_some_and(|jobs| jobs.has_unfinished(jobs.hash(id.as_bytes())))
    }
}

/// Returns the end of the only outcome that a message may replace, if the message names one.
fn replaced_end_ms(new: &Record<'_>) -> Option<u64> {
    let rest = std::str::from_utf8(new.deduplication_id()?.strip_prefix(AFTER)?).ok()?;
    rest.split_once('-')?.0.parse().ok()
}

/// Refuses a message that is another job than the unfinished one with its id. A message that names
/// no tenant or owner can repeat the job of any.
fn check_same(old: &Record<'_>, new: &Record<'_>) -> Result<(), Rejection> {
    let (of_old, of_new) = (Label::of(old), Label::of(new));
    let differs = |old: &[u8], new: &[u8]| !new.is_empty() && old != new;
    let is_other = |name| old.header(name) != new.header(name);
    if differs(of_old.owner, of_new.owner) {
        Err(OTHER_OWNER)
    } else if differs(of_old.tenant, of_new.tenant) {
        Err(OTHER_TENANT)
    } else if differs(of_old.task, of_new.task) && !of_old.task.is_empty() {
        Err(OTHER_TASK)
    } else if new.header(REPLY_TO).is_some() && (is_other(REPLY_TO) || is_other(CORRELATION)) {
        Err(OTHER_CALLER)
    } else if !Content::of(new).repeats(Content::of(old)) && !keeps_earlier(new) {
        Err(OTHER_CONTENT)
    } else {
        Ok(())
    }
}
