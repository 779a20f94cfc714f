//! Gives the messages of a put their jobs, and follows the jobs that are leased.

use std::collections::BTreeMap;

use ringway_protocol::limits::PAYLOAD_BYTES_MAX;
use ringway_protocol::request::{Finish, Outcome, Put};
use ringway_protocol::{QueueId, Records, Rejection, Tags};

use super::repeats::Obstacle;
use crate::clock::Now;
use crate::log::dead_letter::shortened;
use crate::log::logs::{LOGS, priority_of};
use crate::log::piece::Piece;
use crate::state::control::jobs::{Jobs, noted};
use crate::state::control::label::Label;
use crate::state::control::tracking::{Putting, note_error};
use crate::state::ending::Ending;
use crate::state::groups::GroupSlot;
use crate::state::leases::End;
use crate::state::placements::Scratch;
use crate::store::Store;

/// Errors and progress are shortened to this many bytes.
const NOTE_BYTES: usize = 1_000;

/// What a worker has reported about a job with an id.
#[derive(Clone, Debug)]
pub struct Report {
    what: u8,
    number: u64,
    bytes: Box<[u8]>,
}

impl Report {
    /// Returns the bytes that it adds to the log.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns true unless it is an error or a report of progress.
    pub fn is_result(&self) -> bool {
        !matches!(self.what, noted::ERROR | noted::PROGRESS)
    }
}

/// Gives the messages of a put their jobs.
impl Store {
    /// Returns true if messages with these attributes become jobs or instances in a queue, so that
    /// they need their owner.
    pub fn needs_owner(&self, queue: QueueId, tags: Tags) -> bool {
        let Ok(queue) = self.catalog.get(queue) else { return false };
        // The workflow may be defined after the put.
        tags.meets(Tags::ID)
            || queue.known_jobs().is_some_and(|it| it.track_ms > 0)
            || queue.name.as_str().ends_with(ringway_workflows::SUFFIX)
    }

    /// Stores the placed records of a put to a queue with job control: all new ones or none.
    pub(crate) fn store_jobs(
        &mut self,
        put: &Put<'_>,
        now: Now,
        scratch: &mut Scratch,
    ) -> Result<(), Rejection> {
        let mut outcome = self.store_claimed(put, now, scratch);
        if let Err(Obstacle::Stale(stale)) = outcome {
            if !stale.over.is_empty() {
                self.end_stale(put.queue, &stale.over, now);
            }
            scratch.claims.undo(&mut scratch.placements);
            scratch.claims.passed = stale.passed;
            outcome = self.store_claimed(put, now, scratch);
            scratch.claims.passed.clear();
        }
        outcome?;
        // A replay stays ahead of the cursors, where it is reserved for its group.
        if !matches!(self.controlled.putting, Putting::Replayed(_)) {
            self.catalog
                .get_mut(put.queue)?
                .list_by_tenant(&mut self.segments, put.records.count());
        }
        Ok(())
    }

    fn store_claimed(
        &mut self,
        put: &Put<'_>,
        now: Now,
        scratch: &mut Scratch,
    ) -> Result<(), Obstacle> {
        let (slot, putting) = (put.queue.slot() as u32, self.controlled.putting);
        let queue = self.catalog.at_mut(slot);
        let next = std::array::from_fn(|log| queue.logs.next_sequence(log));
        let group = if let Putting::Replayed(group) = putting { Some(group) } else { None };
        let has_ids = |jobs: &&mut Jobs| jobs.track_ms > 0 || put.records.tags().meets(Tags::ID);
        let Some(jobs) = queue.jobs_in(group).filter(has_ids) else {
            return self.store_placed(put, now, scratch).map_err(Obstacle::Refused);
        };
        jobs.forget_excess(&mut self.segments.changes);
        jobs.make_room(put.records.count(), now.wall_ms, &mut self.segments.changes);
        let mut claims = std::mem::take(&mut scratch.claims);
        let claimed = claims.claim(jobs, put.records, putting, next, scratch);
        let outcome = claimed.map_err(Obstacle::Refused).and_then(|()| {
            if !claims.known.is_empty() {
                self.check_known(put, &claims, scratch.putter, now)?;
            }
            let records = match claims.records.is_empty() {
                true => Ok(put.records),
                false => Records::parse(&claims.records, put.records.count()),
            };
            let stored = records
                .and_then(|records| self.store_placed(&Put { records, ..*put }, now, scratch));
            stored.map_err(Obstacle::Refused)
        });
        if outcome.is_ok() {
            self.reuse_ids(put, &claims.reused, next, now);
        } else {
            let jobs = self.catalog.at_mut(slot).jobs();
            claims.added.iter().for_each(|slot| jobs.remove(*slot));
        }
        scratch.claims = claims;
        self.watch_control(slot, now);
        outcome
    }

    /// Gives the ids of finished jobs to the messages of a put, which have these sequences. A new
    /// job replaces the dead letters of the same job. `next` has the sequences before the put.
    fn reuse_ids(
        &mut self,
        put: &Put<'_>,
        reused: &BTreeMap<u128, u64>,
        next: [u64; LOGS],
        now: Now,
    ) {
        let slot = put.queue.slot() as u32;
        let is_replay = matches!(self.controlled.putting, Putting::Replayed(_));
        for (id, sequence) in reused {
            let is_revived = is_replay && !self.controlled.returns_other_letter;
            if !is_revived {
                self.keep_letter(slot, *id, now);
            }
            let jobs = self.catalog.at_mut(slot).jobs();
            let what = if is_revived { noted::REPLAYED } else { noted::FORGOTTEN };
            jobs.mark(*id, what, &mut self.segments.changes);
            jobs.enter_id(*id, *sequence);
        }
        if is_replay || !self.catalog.at_mut(slot).jobs().has_other_letters() {
            return;
        }
        for record in put.records.iter().filter(|record| record.own_id().is_some()) {
            let (label, jobs) = (Label::of(&record), self.catalog.at_mut(slot).jobs());
            let hash = jobs.hash(label.id);
            // A duplicate replaces nothing, since other groups do not get it either.
            let job = jobs.find(hash).map(|slot| jobs[slot].sequence);
            if job.is_some_and(|sequence| sequence >= next[priority_of(sequence)]) {
                // Only a cancellation ends a letter that has returned.
                let returned = self.returned_letters(self.catalog.at(slot), hash);
                let jobs = self.catalog.at_mut(slot).jobs();
                jobs.replace_letters(&label, &returned, &mut self.segments.changes);
            }
        }
    }
}

/// Follows jobs that are leased.
impl Store {
    /// Returns what a finish says about its job, if the queue keeps that.
    pub fn report_of(&self, finish: &Finish<'_>, now: Now) -> Option<Report> {
        let jobs = self.catalog.get(finish.queue).ok()?.known_jobs()?;
        let is_wanted = jobs.track_ms > 0 || jobs.announces_ends();
        let short = |text: &str| shortened(text, NOTE_BYTES).as_bytes().into();
        let (what, number, bytes) = match finish.outcome {
            Outcome::Failed(failed) => (noted::ERROR, now.wall_ms, short(failed.error)),
            Outcome::Progress(it) => (noted::PROGRESS, 0, short(&String::from_utf8_lossy(it))),
            Outcome::Done(result) if result.is_empty() || !is_wanted => return None,
            Outcome::Done(result) if result.len() > PAYLOAD_BYTES_MAX => {
                (noted::DROPPED_RESULT, result.len() as u64, Box::default())
            }
            Outcome::Done(result) => (noted::RESULT, 0, result.into()),
            Outcome::NotBegun => return None,
        };
        Some(Report { what, number, bytes })
    }

    /// Keeps a report about the job that a finish names, if it is still leased.
    pub fn note_report(&mut self, finish: &Finish<'_>, report: &Report) {
        if self.catalog.get(finish.queue).is_ok()
            && let Some((group, one)) = self.leased_piece(finish)
            && let Some(jobs) = self.catalog.at_mut(finish.queue.slot() as u32).jobs_in(Some(group))
            && let Some(slot) = jobs.of_message(self.segments.traits_of(&one).id(), one.sequence)
        {
            jobs.forget_excess(&mut self.segments.changes);
            // A result ends its job, and can then be forgotten.
            if !report.is_result() && jobs.has_too_many_notes(self.shortage) {
                return;
            }
            jobs.note(
                jobs[slot].id,
                report.what,
                one.deliveries,
                report.number,
                &report.bytes,
                &mut self.segments.changes,
            );
            jobs.forget_excess(&mut self.segments.changes);
        }
    }

    /// Ends messages of a queue with job control that have just left their lease. Cancelled jobs
    /// do not return.
    #[cold]
    pub(crate) fn end_controlled(
        &mut self,
        GroupSlot { slot, group }: GroupSlot,
        mut piece: Piece,
        end: End,
    ) {
        let queue = self.catalog.at_mut(slot);
        queue.discharge(&self.segments, group, &piece);
        if matches!(end, End::Acknowledged | End::Deleted(_)) {
            return self.end_unleased(GroupSlot { slot, group }, piece, end);
        }
        if let End::Undelivered(now) = end {
            queue.control().limiter(group).refund(
                &mut self.segments,
                GroupSlot { slot, group },
                &piece,
                now.ns,
            );
        }
        queue.mark_moving(&self.segments, group, &piece, false);
        if let (End::Lost(_) | End::Abandoned(..), Some(jobs)) = (end, queue.jobs_in(Some(group)))
            && !jobs.has_too_many_notes(self.shortage)
            && !self.segments.changes.lacks_room(slot)
        {
            note_error(
                jobs,
                &mut self.segments,
                &piece,
                "its lease ended, or its consumer went away",
            );
        }
        while let Some(jobs) = self.catalog.at_mut(slot).jobs_in(Some(group))
            && let Some(sequence) =
                jobs.cancelling.range(piece.sequence..piece.end()).next().copied()
        {
            let before = self.segments.split(&mut piece, sequence);
            let mut one = self.segments.split(&mut piece, sequence + 1);
            if before.count > 0 {
                self.end_unleased(GroupSlot { slot, group }, before, end);
            }
            one.deliveries -= u32::from(matches!(end, End::Undelivered(_)));
            let id = self.catalog.at(slot).id;
            self.callers.told.remove(&(id, group, sequence));
            self.end(GroupSlot { slot, group }, &one, true, Ending::Cancelled);
            self.catalog.at_mut(slot).groups.at_mut(group).counters.removed += 1;
        }
        if piece.count > 0 {
            self.end_unleased(GroupSlot { slot, group }, piece, end);
        }
    }
}
