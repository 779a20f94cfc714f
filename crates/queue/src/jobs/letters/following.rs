//! Keeps dead jobs known for as long as their letters exist, and follows the letters that return to
//! other groups than the oldest one.

use ringway_protocol::request::Settle;
use ringway_protocol::{QueueId, Record, Rejection};
use ringway_requests::words::State;

use super::{REPLACED, jobs_of};
use crate::clock::Now;
use crate::limits::MOVED_LETTER_KEPT_MS;
use crate::log::changes::job::{Job, PENDING};
use crate::log::changes::reservations::{RESERVED, SKIPPED_MAX};
use crate::log::dead_letter::Death;
use crate::log::logs::{count_of, priority_of};
use crate::state::control::jobs::noted;
use crate::state::control::label::Label;
use crate::state::control::tracking::{sequence_in, wall_ms};
use crate::state::groups::GroupSlot;
use crate::state::queue::Queue;
use crate::store::Store;

/// Dead jobs whose letters one call looks for, and letters that one call adopts.
const REVIEWED_PER_CALL_MAX: usize = 256;
/// The description of a job counts at most so many letters.
const COUNTED_MAX: usize = 100;

impl Store {
    /// Returns false if the letter of a dead job is gone, as far as this store can tell.
    pub(crate) fn has_letter(&self, queue: &Queue, slot: u32, now: Now) -> bool {
        let (jobs, job) = (jobs_of(queue), &jobs_of(queue)[slot]);
        if let Some(sequence) = job.pending() {
            let is_pending = |group| queue.groups.at(group).is_pending(sequence);
            return queue.group_of_letter(slot).is_some_and(is_pending)
                || self.returned(queue, slot).is_some();
        }
        if job.is_moving || queue.trail().is_some_and(|it| !it.former_names.is_empty()) {
            return now.wall_ms < job.ended_ms + MOVED_LETTER_KEPT_MS;
        }
        let renamed = || self.catalog.get(queue.dead_letters?).ok();
        let mut places = self.dead_letter_queue(queue).into_iter().chain(renamed());
        places.any(|letters| self.letter_in(letters, jobs, slot).is_some())
    }

    /// Returns the slots of some other letters of an id that exist, the replaced ones last.
    pub(crate) fn other_letters<'a>(
        &'a self,
        queue: &'a Queue,
        hash: u128,
    ) -> impl Iterator<Item = u32> {
        let of_kind = move |are_replaced| jobs_of(queue).other_letters(hash, are_replaced);
        let all = of_kind(false).chain(of_kind(true));
        let exists =
            |slot: &u32| self.is_known(queue, *slot) && self.returned(queue, *slot).is_none();
        all.filter(exists).take(COUNTED_MAX)
    }

    /// Returns the group and the sequence of the message, if an other letter has returned to its
    /// group and is not finished.
    pub(crate) fn returned(&self, queue: &Queue, slot: u32) -> Option<(usize, u64)> {
        let sequence = jobs_of(queue)[slot].pending()?;
        let group = queue.group_of_letter(slot).filter(|it| *it != jobs_of(queue).group)?;
        queue.message(&self.segments, sequence)?;
        (!queue.groups.at(group).is_pending(sequence)).then_some((group, sequence))
    }

    /// Returns the slots of such letters with an id.
    pub(crate) fn returned_letters(&self, queue: &Queue, hash: u128) -> Vec<u32> {
        let jobs = jobs_of(queue);
        let in_queue = |replaced| {
            jobs.other_letters(hash, replaced).take_while(|it| jobs[*it].pending().is_some())
        };
        let all = in_queue(false).chain(in_queue(true));
        all.filter(|slot| self.returned(queue, *slot).is_some()).collect()
    }

    /// Notes that a letter has returned to a group as the message with this sequence.
    pub(crate) fn note_return(
        &mut self,
        GroupSlot { slot, group }: GroupSlot,
        sequence: u64,
        now: Now,
    ) {
        let queue = self.catalog.at_mut(slot);
        let is_other = queue.known_jobs().is_some_and(|jobs| jobs.group != group);
        let one = queue.message(&self.segments, sequence);
        let Some(one) = one.filter(|_| is_other) else {
            return;
        };
        let (name, changes) =
            (queue.groups.at(group).name().to_owned(), &mut self.segments.changes);
        self.segments.slots[one.segment].for_each_traits(one, |_, traits| {
            let Some(id) = traits.id().map(|id| queue.jobs().hash(id)) else { return };
            let job = dead_job(id, PENDING | sequence, now.wall_ms);
            queue.jobs().add_other_letter(job, &name, Label::of(&traits), None, changes);
        });
        self.watch_control(slot, now);
    }

    /// Withdraws the returned letters again that were cancelled while they ran, after a takeover.
    pub(crate) fn resume_cancellations(&mut self, slot: u32) {
        let queue = self.catalog.at(slot);
        let returned = jobs_of(queue).replaced_letters().filter_map(|it| self.returned(queue, it));
        let withdrawn = Vec::from_iter(returned.map(|(_, sequence)| ((queue.id, sequence), true)));
        self.steps.withdrawn.extend(withdrawn);
    }

    /// Makes the letters in `NAME.dead` known from a sequence on, which an earlier queue of this
    /// name has left, or a move has brought. The timer continues after the first ones.
    pub(crate) fn adopt_letters(&mut self, slot: u32, from: u64) {
        let (queue, changes) = (self.catalog.at(slot), &self.segments.changes);
        let letters =
            self.dead_letter_queue(queue).filter(|it| it.has_headers && !queue.has_no_jobs());
        let Some(letters) = letters.filter(|_| !changes.follows) else {
            return;
        };
        let ones = letters.messages_from(&self.segments, from).take(REVIEWED_PER_CALL_MAX);
        let (ones, now) = (Vec::from_iter(ones), changes.now());
        let (queue, changes) = (self.catalog.at_mut(slot), &mut self.segments.changes);
        let mut chosen = Vec::new();
        for one in &ones {
            let segment = &self.segments.slots[one.segment];
            segment.for_each_traits(*one, |_, traits| {
                chosen.extend(traits.id().and_then(sequence_in));
                let Some(id) = traits.id().map(|id| queue.jobs().hash(id)) else { return };
                let group = queue.jobs().group;
                let (name, jobs) = (queue.groups.at(group).name().to_owned(), queue.jobs());
                // A letter that has moved on may have come back.
                let mut known = jobs.find(id).into_iter().chain(jobs.other_letters(id, false));
                let is_known = known.any(|it| jobs[it].state == State::Dead && jobs[it].is_moving)
                    || jobs.other_letters(id, true).any(|it| jobs[it].is_moving);
                drop(known);
                if !is_known && jobs.of_letter(id, one.sequence).is_none() {
                    let put_ms = wall_ms(segment.put_at_ms(one.sequence), now);
                    let died_ms = jobs.unused_time(id, [name.as_str()].into_iter(), put_ms);
                    jobs.adopt(
                        dead_job(id, one.sequence, died_ms),
                        &name,
                        Label::of(&traits),
                        changes,
                    );
                }
            });
        }
        // New jobs must not get the ids of these letters. One long skip covers the later ones too.
        for sequence in chosen.into_iter().filter(|it| count_of(*it) <= SKIPPED_MAX) {
            if queue.logs.will_reach(sequence) {
                let log = queue.logs.make(priority_of(sequence));
                log.skip_to(&mut self.segments, slot, sequence + RESERVED);
                self.segments.changes.record_skip(slot, sequence + RESERVED);
            }
        }
        if queue.known_jobs().is_some() {
            let control = queue.control();
            if let Some(last) = ones.get(REVIEWED_PER_CALL_MAX - 1) {
                let next = control.adopting.map_or(last.end(), |it| it.min(last.end()));
                (control.adopting, control.review_ms) = (Some(next), 0);
            }
            self.watch_control(slot, now);
        }
    }

    /// Removes the replaced letters of a queue that is deleted. They would run again without it.
    pub(crate) fn remove_replaced_letters(&mut self, slot: u32) {
        let queue = self.catalog.at(slot);
        let jobs = queue.known_jobs().filter(|_| !self.segments.changes.follows);
        let replaced = jobs.into_iter().flat_map(|jobs| jobs.replaced_letters());
        let letters = Vec::from_iter(replaced.filter_map(|it| self.near_letter(queue, it)));
        if let Some((place, _)) = letters.first() {
            self.remove(*place, letters.iter().map(|(_, one)| one.sequence)).expect("it was found");
        }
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
    pub(crate) fn keep_letter(&mut self, slot: u32, id: u128, now: Now) {
        let queue = self.catalog.at(slot);
        let dead = jobs_of(queue).find(id).filter(|it| jobs_of(queue)[*it].state == State::Dead);
        if let Some(job) = dead.filter(|it| self.has_letter(queue, *it, now)) {
            let group = queue.groups.at(jobs_of(queue).group).name().to_owned();
            self.catalog.at_mut(slot).jobs().set_aside(job, &group, &mut self.segments.changes);
        }
    }

    /// Forgets some dead jobs whose letters are gone. Returns true if more work may follow.
    pub(crate) fn review_letters(&mut self, slot: u32, now: Now) -> bool {
        if let Some(from) = self.catalog.at_mut(slot).control().adopting.take() {
            self.adopt_letters(slot, from);
            return true;
        }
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
        let Some(jobs) = self.catalog.at_mut(base.slot() as u32).jobs_in(None) else { return };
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

fn dead_job(id: u128, sequence: u64, ms: u64) -> Job {
    Job { id, sequence, put_ms: ms, ended_ms: ms, state: State::Dead, ..Job::default() }
}
