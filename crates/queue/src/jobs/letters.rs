//! Retries and deletes the dead letters of an id.
//!
//! A letter is *near* while it is pending or in `NAME.dead`. Any other one is fetched by a move,
//! which searches all queues that may have it.

mod following;

use ringway_protocol::{Code, QueueId, Rejection, record};
use ringway_requests::moves::{DeadJob, Plan};
use ringway_requests::queues::{MOVE_UNFINISHED, MoveState};
use ringway_requests::words::{LabelledJob, Moved, State, to_json};

use crate::clock::Now;
use crate::log::cache::COLD;
use crate::log::piece::Piece;
use crate::operations::moving::Return;
use crate::origin::Origin;
use crate::state::control::jobs::{Jobs, noted};
use crate::state::ending::Ending;
use crate::state::groups::GroupSlot;
use crate::state::queue::Queue;
use crate::store::Store;

const fn conflict(sentence: &'static str) -> Rejection {
    Rejection::new(Code::Conflict, sentence)
}

pub(super) const NO_MESSAGE: Rejection =
    conflict("the job has ended without a dead letter, or that was deleted or consumed");
pub(super) const REPLACED: Rejection = conflict(
    "the job of this dead letter was cancelled, or was put again: put it anew if it should run",
);
pub(super) const AWAITS_LETTER: Rejection = conflict(
    "the job has failed for good, and its dead letter waits for room: make room in the queue of \
     dead letters or on the disk, and retry it then",
);
const LETTER_REFUSED: Rejection =
    conflict("the queue is full or paused, or has a new job with this id: the dead letter stays");
const LETTER_LEASED: Rejection =
    conflict("a consumer has the dead letter of the job: try again later");
const UNFINISHED: Rejection = conflict("the job is not finished: cancel it");

impl Store {
    /// Replays the letters of an id that are near and not replaced. Returns true if it has any.
    pub(super) fn replay_letters(
        &mut self,
        queue: QueueId,
        id: &str,
        now: Now,
    ) -> Result<bool, Rejection> {
        let (found, mut letters) = (self.catalog.get(queue)?, Vec::new());
        for slot in self.letters_of(queue, id, false) {
            if jobs_of(found)[slot].pending().is_some() && self.has_letter(found, slot, now) {
                return Err(AWAITS_LETTER);
            }
            letters.extend(self.near_letter(found, slot));
        }
        self.check_removable(letters.iter().map(|(place, one)| (*place, one.sequence)))?;
        if letters.iter().filter(|(_, one)| !self.segments.is_ready(one)).count() > 0 {
            return Err(COLD);
        }
        let copy = |one: &Piece| self.segments[one.segment].record(one.offset).to_vec();
        let copies = Vec::from_iter(letters.iter().map(|(_, one)| copy(one)));
        for (index, ((place, one), copy)) in letters.iter().zip(copies).enumerate() {
            let (letter, _) = record::first(&copy).expect("a stored record is whole");
            match self.put_moved(queue, &letter, Return { redrive: true, to_origin: true }, now) {
                // The job that has just returned uses the id now.
                Err(why) if index > 0 && why.code == Code::Conflict => continue,
                moved => moved?,
            };
            self.remove(*place, [one.sequence].into_iter())?;
        }
        Ok(!letters.is_empty())
    }

    /// Describes a job whose letter was replayed. A consumer may have finished it since.
    pub(super) fn replayed_job(&self, queue: QueueId, id: &str, now: Now) -> LabelledJob {
        self.job(queue, id, now).unwrap_or_else(|_| {
            let mut shown = LabelledJob::default();
            (shown.job.id, shown.job.state) = (id.into(), State::Waiting);
            shown.job.put_ms = now.wall_ms;
            shown
        })
    }

    /// Forgets the finished jobs with an id, and deletes their letters that are near.
    pub fn delete_job(
        &mut self,
        queue: QueueId,
        id: &str,
        now: Now,
    ) -> Result<LabelledJob, Rejection> {
        let (shown, found) = (self.job(queue, id, now)?, self.catalog.get(queue)?);
        if !shown.state.is_finished() {
            return Err(UNFINISHED);
        }
        let (slots, jobs) = (self.letters_of(queue, id, true), jobs_of(found));
        let near = slots.iter().filter_map(|slot| self.near_letter(found, *slot));
        let near = Vec::from_iter(near.map(|(place, one)| (place, one.sequence)));
        self.check_removable(near.iter().copied())?;
        let pending = |slot: &u32| Some((jobs[*slot].pending()?, found.group_of_letter(*slot)?));
        let pending = Vec::from_iter(slots.iter().filter_map(pending));
        let latest = jobs.find(jobs.hash(id.as_bytes())).filter(|slot| !slots.contains(slot));
        let hashes = Vec::from_iter(slots.into_iter().chain(latest).map(|slot| jobs[slot].id));
        if let Some((place, _)) = near.first() {
            self.remove(*place, near.iter().map(|(_, sequence)| *sequence))?;
        }
        for (sequence, group) in pending {
            self.callers.told.remove(&(queue, group, sequence));
            if let Some((one, _)) = self.take_condemned((queue, group, sequence)) {
                let holder = GroupSlot { slot: queue.slot() as u32, group };
                self.catalog.at_mut(holder.slot).groups.at_mut(group).counters.removed += 1;
                self.end(holder, &one, true, Ending::Withdrawn);
                self.stir(queue, now.ns);
            }
        }
        let jobs = self.catalog.get_mut(queue)?.jobs();
        hashes.iter().for_each(|id| jobs.mark(*id, noted::FORGOTTEN, &mut self.segments.changes));
        Ok(shown)
    }

    /// Begins to retry or delete the letters of an id that are not near. Returns false if there are
    /// none. Otherwise the answer to `origin` follows.
    pub fn follow_letter(
        &mut self,
        queue: QueueId,
        id: &str,
        deletes: bool,
        origin: Origin,
        now: Now,
    ) -> Result<bool, Rejection> {
        if deletes && !self.job(queue, id, now)?.state.is_finished() {
            return Err(UNFINISHED);
        }
        let Some((_, job)) = self.far_letters(queue, id, deletes).next() else { return Ok(false) };
        self.reach_letter(queue, job, deletes, origin, now).map(|()| true)
    }

    /// Returns the reply to such a request, after the move that has searched one letter. Returns
    /// `None` if a move with the same name searches the next one.
    pub(crate) fn finish_with_letter(
        &mut self,
        queue: QueueId,
        task: &str,
        plan: &Plan,
        result: Moved,
        now: Now,
    ) -> Result<Option<String>, Rejection> {
        let job = plan.filter.job.as_ref().expect("it was for a job");
        match result.moved {
            0 if result.state != MoveState::Completed => return Err(MOVE_UNFINISHED),
            0 if plan.has_missed => return Err(LETTER_LEASED),
            0 if result.refused > 0 => return Err(LETTER_REFUSED),
            _ => {}
        }
        // The latest job comes last, so each other letter is searched once.
        let mut far = self.far_letters(queue, &job.id, plan.deletes);
        let (first, second) = (far.next(), far.next());
        drop(far);
        let (searched, next) = match first {
            Some((slot, first)) if first == *job => (Some(slot), second),
            first => (None, first),
        };
        if let Some((_, next)) = next {
            if let Some(slot) = searched {
                let jobs = self.catalog.get_mut(queue)?.jobs();
                jobs.mark(jobs[slot].id, noted::FORGOTTEN, &mut self.segments.changes);
            }
            return self.search_letter(queue, task, next, plan.deletes, now).map(|()| None);
        }
        let shown = match (plan.deletes, result.moved) {
            (true, _) => self.delete_job(queue, &job.id, now)?,
            // Another request may have retried it meanwhile.
            (false, 0) => self.retry_job(queue, &job.id, now)?,
            (false, _) => {
                // The letter of another group stays if it cannot follow now.
                self.replay_letters(queue, &job.id, now).ok();
                self.replayed_job(queue, &job.id, now)
            }
        };
        Ok(Some(to_json(&shown)))
    }

    /// Returns the slots of the dead jobs with an id; that of the latest job comes last. Without
    /// `all`, only those that a retry concerns.
    fn letters_of(&self, queue: QueueId, id: &str, all: bool) -> Vec<u32> {
        let Ok((found, shown)) = self.find_slot(queue, id) else { return Vec::new() };
        let jobs = jobs_of(found);
        let hash = jobs.hash(id.as_bytes());
        let exists = |it: &u32| self.is_known(found, *it) && self.returned(found, *it).is_none();
        let others = Vec::from_iter(jobs.other_letters(hash, false).filter(exists));
        let replaced = jobs.other_letters(hash, true).take(if all { usize::MAX } else { 0 });
        let latest = jobs.find(hash).filter(|slot| jobs[*slot].state == State::Dead);
        let mut label = self.label_of(found, shown);
        if jobs[shown].state.is_finished() && jobs[shown].state != State::Dead {
            // It has nothing to retry, but a job of another task or tenant with its id may have.
            let mut labels = others.iter().map(|slot| jobs.label(*slot));
            label = labels.find(|it| it.owner == label.owner).unwrap_or(label);
        }
        let others = others.into_iter().filter(|it| all || jobs.label(*it).is_same_job(&label));
        others.chain(replaced.chain(latest).filter(exists)).collect()
    }

    fn far_letters(
        &self,
        queue: QueueId,
        id: &str,
        all: bool,
    ) -> impl Iterator<Item = (u32, DeadJob)> {
        self.letters_of(queue, id, all).into_iter().filter_map(move |slot| {
            let found = self.catalog.get(queue).ok()?;
            let job = jobs_of(found)[slot];
            (job.pending().is_none() && self.near_letter(found, slot).is_none()).then_some(())?;
            let group = found.groups.at(found.group_of_letter(slot)?).name().to_owned();
            Some((slot, DeadJob { id: id.to_owned(), group, died_ms: job.ended_ms }))
        })
    }

    /// Returns `NAME.dead` and the letter of a dead job, if it is there.
    fn near_letter(&self, queue: &Queue, slot: u32) -> Option<(QueueId, Piece)> {
        let letters = self.dead_letter_queue(queue)?;
        Some((letters.id, self.letter_in(letters, jobs_of(queue), slot)?))
    }

    fn letter_in(&self, letters: &Queue, jobs: &Jobs, slot: u32) -> Option<Piece> {
        jobs[slot].pending().is_none().then_some(())?;
        let one = letters.message(&self.segments, jobs[slot].sequence)?;
        // The dead-letter queue may have been replaced, and its sequences with it.
        (jobs.hash(self.segments.traits_of(&one).id()?) == jobs.id_of(slot)).then_some(one)
    }

    /// Refuses letters of one queue if a consumer has any of them.
    fn check_removable(
        &self,
        letters: impl Iterator<Item = (QueueId, u64)>,
    ) -> Result<(), Rejection> {
        let (places, mut sequences): (Vec<_>, Vec<_>) = letters.unzip();
        let Some(place) = places.first() else { return Ok(()) };
        sequences.sort_unstable();
        let removable = self.catalog.get(*place)?.removable(&self.segments, &sequences);
        if removable.len() == sequences.len() { Ok(()) } else { Err(LETTER_LEASED) }
    }
}

impl Queue {
    /// Returns the index of the group in which a job has died, unless that group was deleted.
    pub(super) fn group_of_letter(&self, slot: u32) -> Option<usize> {
        let jobs = jobs_of(self);
        if !jobs.is_other_letter(slot) {
            return Some(jobs.group);
        }
        self.groups.iter().find(|(_, it)| jobs.has_died_in(slot, it.name())).map(|(index, _)| index)
    }
}

fn jobs_of(queue: &Queue) -> &Jobs {
    queue.known_jobs().expect("it has this job")
}
