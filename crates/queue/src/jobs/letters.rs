//! Retries and deletes the dead letters of an id, and keeps dead jobs for as long as their letters
//! exist.
//!
//! A letter is *near* while it is pending or in `NAME.dead`. Any other one is fetched by a move,
//! which searches all queues that may have it.

use ringway_jobs::moves::{DeadJob, Plan};
use ringway_jobs::queues::{MOVE_UNFINISHED, MoveState};
use ringway_jobs::words::{LabelledJob, Moved, State, to_json};
use ringway_protocol::request::Settle;
use ringway_protocol::{Code, QueueId, Record, Rejection, record};

use crate::clock::Now;
use crate::limits::MOVED_LETTER_KEPT_MS;
use crate::log::cache::COLD;
use crate::log::dead_letter::Death;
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

/// Dead jobs whose letters one call looks for.
const REVIEWED_PER_CALL_MAX: usize = 256;
/// The description of a job counts at most so many letters.
const COUNTED_MAX: usize = 100;

impl Store {
    /// Replays the letters of an id that are near and not replaced. Returns the group of the last.
    pub(super) fn replay_letters(
        &mut self,
        queue: QueueId,
        id: &str,
        now: Now,
    ) -> Result<Option<String>, Rejection> {
        let (found, mut letters) = (self.catalog.get(queue)?, Vec::new());
        for slot in self.letters_of(queue, id, false) {
            if jobs_of(found)[slot].pending().is_some() && self.has_letter(found, slot, now) {
                return Err(AWAITS_LETTER);
            }
            let group = found.group_of_letter(slot).map(|it| found.groups.at(it).name().to_owned());
            letters.extend(self.near_letter(found, slot).map(|(place, one)| (place, one, group)));
        }
        self.check_removable(letters.iter().map(|(place, one, _)| (*place, one.sequence)))?;
        if letters.iter().filter(|(_, one, _)| !self.segments.is_ready(one)).count() > 0 {
            return Err(COLD);
        }
        let copy = |one: &Piece| self.segments[one.segment].record(one.offset).to_vec();
        let (copies, mut last) = (Vec::from_iter(letters.iter().map(|it| copy(&it.1))), None);
        for ((place, one, group), copy) in letters.into_iter().zip(copies) {
            let (letter, _) = record::first(&copy).expect("a stored record is whole");
            self.put_moved(queue, &letter, Return { redrive: true, to_origin: true }, now)?;
            self.remove(place, [one.sequence].into_iter())?;
            last = group.or(Some(String::new()));
        }
        Ok(last)
    }

    /// Describes a job after a letter of this group was replayed.
    pub(super) fn replayed_job(
        &self,
        queue: QueueId,
        id: &str,
        group: String,
        now: Now,
    ) -> LabelledJob {
        let job = self.job(queue, id, now).ok().filter(|job| !job.state.is_finished());
        job.unwrap_or_else(|| {
            // Jobs are not followed in that group.
            let mut shown = LabelledJob::default();
            (shown.job.id, shown.job.state) = (id.into(), State::Waiting);
            (shown.job.put_ms, shown.group) = (now.wall_ms, Some(group));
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
        (queue, task): (QueueId, &str),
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
                self.replayed_job(queue, &job.id, job.group.clone(), now)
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
        let label = self.label_of(found, shown);
        let current = jobs.other_letters(hash, false);
        let others = current.filter(|slot| all || jobs.label(*slot).is_same_job(&label));
        let replaced = jobs.other_letters(hash, true).take(if all { usize::MAX } else { 0 });
        let latest = jobs.find(hash).filter(|slot| jobs[*slot].state == State::Dead);
        others.chain(replaced).chain(latest).filter(|slot| self.is_known(found, *slot)).collect()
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

/// Follows the letters of dead jobs.
impl Store {
    /// Returns false if the letter of a dead job is gone, as far as this store can tell.
    pub(crate) fn has_letter(&self, queue: &Queue, slot: u32, now: Now) -> bool {
        let (jobs, job) = (jobs_of(queue), &jobs_of(queue)[slot]);
        if let Some(sequence) = job.pending() {
            let group = queue.group_of_letter(slot).map(|group| queue.groups.at(group));
            let delayed = group.and_then(|group| group.delayed.as_deref());
            return delayed.is_some_and(|delayed| delayed.is_pending(sequence));
        }
        if job.is_moving || queue.trail().is_some_and(|it| !it.former_names.is_empty()) {
            return now.wall_ms < job.ended_ms + MOVED_LETTER_KEPT_MS;
        }
        let renamed = || self.catalog.get(queue.dead_letters?).ok();
        let mut places = self.dead_letter_queue(queue).into_iter().chain(renamed());
        places.any(|letters| self.letter_in(letters, jobs, slot).is_some())
    }

    /// Returns the slots of some other letters of an id that exist, the replaced ones last.
    pub(super) fn other_letters<'a>(
        &'a self,
        queue: &'a Queue,
        hash: u128,
    ) -> impl Iterator<Item = u32> {
        let of_kind = move |are_replaced| jobs_of(queue).other_letters(hash, are_replaced);
        let all = of_kind(false).chain(of_kind(true));
        all.filter(|slot| self.is_known(queue, *slot)).take(COUNTED_MAX)
    }

    /// Returns the hash by which a queue knows a returning letter, if that is an other letter.
    /// Refuses one that is replaced.
    pub(crate) fn check_return(
        &self,
        queue: QueueId,
        letter: &Record<'_>,
        death: Death<'_>,
    ) -> Result<Option<u128>, Rejection> {
        let queue = self.catalog.get(queue)?;
        let (Some(jobs), Some(id), Some(group), Some(died_ms)) =
            (queue.known_jobs(), letter.id(), death.group, death.died_ms)
        else {
            return Ok(None);
        };
        let hash = jobs.hash(id);
        let is_latest = |slot: u32| {
            (jobs[slot].state, jobs[slot].ended_ms) == (State::Dead, died_ms)
                && queue.groups.at(jobs.group).name() == group
        };
        match jobs.other_letter(hash, group, died_ms) {
            _ if jobs.find(hash).is_some_and(is_latest) => Ok(None),
            Some(slot) if jobs.is_replaced(slot) => Err(REPLACED),
            slot => Ok(slot.map(|slot| jobs[slot].id)),
        }
    }

    /// Keeps the letter of a dead job known, whose id a new job is about to get.
    pub(super) fn keep_letter(&mut self, slot: u32, id: u128, now: Now) {
        let queue = self.catalog.at(slot);
        let dead = jobs_of(queue).find(id).filter(|it| jobs_of(queue)[*it].state == State::Dead);
        if let Some(job) = dead.filter(|it| self.has_letter(queue, *it, now))
            && self.segments.changes.allow_owners()
        {
            let group = queue.groups.at(jobs_of(queue).group).name().to_owned();
            self.catalog.at_mut(slot).jobs().set_aside(job, &group, &mut self.segments.changes);
        }
    }

    /// Forgets some dead jobs whose letters are gone. Returns true if it has found any.
    pub(crate) fn review_letters(&mut self, slot: u32, now: Now) -> bool {
        let Some(jobs) = self.catalog.at_mut(slot).jobs_in(None) else { return false };
        let (kept, queue) = (jobs.next_to_review(REVIEWED_PER_CALL_MAX), self.catalog.at(slot));
        let gone = kept.into_iter().filter(|job| !self.has_letter(queue, *job, now));
        let gone = Vec::from_iter(gone.map(|job| jobs_of(queue)[job].id));
        let jobs = self.catalog.at_mut(slot).jobs();
        gone.iter().for_each(|id| jobs.mark(*id, noted::FORGOTTEN, &mut self.segments.changes));
        !gone.is_empty()
    }

    /// Notes for their jobs that dead letters leave `NAME.dead` by a move.
    pub(crate) fn note_letters_moved(&mut self, moved: &Settle<'_>) {
        let Ok(base) = self.base_of(moved.queue) else { return };
        let Some(lease) = self.leases.slot(moved.lease) else { return };
        let jobs = self.catalog.at_mut(base.slot() as u32).jobs_in(None);
        let Some(jobs) = jobs.filter(|_| self.segments.changes.allow_owners()) else { return };
        let (lease, mut pieces) = (&self.leases[lease], Vec::new());
        for range in moved.ranges.iter().filter(|it| lease.has_unsettled(it.first, it.count)) {
            lease.pieces_of(&self.segments, &[(range.first, range.count)], &mut pieces);
            for piece in pieces.drain(..) {
                self.segments.slots[piece.segment].for_each_traits(piece, |one, traits| {
                    let id = traits.id().map(|id| jobs.hash(id));
                    if let Some(slot) = id.and_then(|id| jobs.of_letter(id, one.sequence)) {
                        jobs.mark(jobs[slot].id, noted::MOVED_ON, &mut self.segments.changes);
                    }
                });
            }
        }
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
