//! Follows jobs from their put to their end.
//!
//! A job ends when its message is done for the oldest group of the queue. The code that ends
//! messages reports `Done` or `Removed`. A caller that knows better ends the job before that, and
//! the second report changes nothing.

use std::collections::BTreeMap;

use ringway_jobs::words::State;
use ringway_protocol::limits::PAYLOAD_BYTES_MAX;
use ringway_protocol::record::{self, CHOSEN, ID};
use ringway_protocol::request::{Finish, Outcome, Put};
use ringway_protocol::{Attribute, Code, Record, Records, Rejection, Tags};

use super::jobs::{Job, Jobs, noted};
use crate::queue::catalog::Queue;
use crate::queue::dead_letter::decimal;
use crate::queue::lease::Leases;
use crate::queue::log::logs::{LOGS, SCHEDULED};
use crate::queue::log::piece::Piece;
use crate::queue::log::segments::Segments;
use crate::queue::put::placements::{Placement, Scratch};
use crate::queue::settle::{End, Reason, shortened};
use crate::queue::{Store, Stored};
use crate::world::Now;

/// Errors and progress are shortened to this many bytes.
const NOTE_BYTES: usize = 1_000;

const ID_IN_USE: Rejection =
    Rejection::new(Code::Conflict, "the queue has an unfinished job with the id of this message");

/// How a put treats ids.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(in crate::queue) enum Putting {
    /// A message with the id of an unfinished job is a duplicate.
    #[default]
    New,
    /// Such a message is refused, because its original ends after the put.
    Moved,
    /// Like `Moved`, for a dead letter that returns to the group with this index.
    Replayed(usize),
    /// The message stays a dead letter, of which several can have the same id.
    Dead,
}

/// The ids that a put has claimed before it is known whether its messages fit.
#[derive(Default, Debug)]
pub(in crate::queue) struct Claims {
    /// The hash of each record's id.
    hashes: Vec<Option<u128>>,
    /// The slots of the new jobs.
    added: Vec<u32>,
    /// The ids of finished jobs that begin again, and their new sequences.
    reused: BTreeMap<u128, u64>,
    /// The records with the ids that the server has chosen. Empty if it has chosen none.
    pub records: Vec<u8>,
}

/// What a worker has reported about a job with an id.
#[derive(Clone, Debug)]
pub struct Report {
    what: u8,
    number: u64,
    bytes: Box<[u8]>,
}

impl Queue {
    /// Returns the jobs of the queue, and creates their table if necessary.
    pub(super) fn jobs(&mut self) -> &mut Jobs {
        if self.known_jobs().is_none() {
            let jobs = Jobs::new(self.id.slot() as u32, self.seed, self.oldest_group(None));
            self.control().jobs = Some(Box::new(jobs));
        }
        self.control().jobs.as_mut().expect("it was created")
    }

    #[inline]
    pub(super) fn known_jobs(&self) -> Option<&Jobs> {
        self.control.as_ref()?.jobs.as_deref()
    }

    /// Lets an unfinished job announce its end.
    pub fn await_job(&mut self, id: &str) {
        let jobs = self.jobs();
        jobs.awaited.insert(jobs.hash(id.as_bytes()), id.into());
    }

    /// Returns the jobs if they are followed in this group. `None` stands for all groups.
    #[inline]
    fn jobs_in(&mut self, group: Option<usize>) -> Option<&mut Jobs> {
        let jobs = self.control.as_mut()?.jobs.as_deref_mut();
        jobs.filter(|jobs| group.is_none_or(|group| group == jobs.group))
    }

    /// Returns for each of these records whether it has the id of an unfinished job.
    fn duplicates(&self, mut records: &[u8]) -> impl Iterator<Item = bool> {
        std::iter::from_fn(move || {
            let (jobs, (record, rest)) = (self.known_jobs()?, record::first(records)?);
            records = rest;
            let slot = record.own_id().and_then(|id| jobs.find(jobs.hash(id)));
            Some(slot.is_some_and(|slot| !jobs[slot].state.is_finished()))
        })
    }

    /// Returns true if a put would store nothing, and so need not wait for room.
    pub fn has_all_jobs(&self, records: &[u8]) -> bool {
        self.known_jobs().is_some() && self.duplicates(records).all(|it| it)
    }

    /// Returns true if a put needs less room than its records have.
    pub fn has_any_job(&self, records: &[u8]) -> bool {
        self.duplicates(records).any(|it| it)
    }

    fn oldest_group(&self, except: Option<usize>) -> usize {
        let groups = self.groups.iter().filter(|(index, _)| Some(*index) != except);
        groups.min_by_key(|(_, group)| group.incarnation).map_or(0, |(index, _)| index)
    }

    /// Notes the new sequence of a scheduled message that is due.
    #[inline]
    pub fn move_job(&mut self, record: &Record<'_>, from: u64, to: u64) {
        if let Some(jobs) = self.jobs_in(None)
            && let Some(slot) = jobs.of_message(record.id(), from)
        {
            jobs[slot].sequence = to;
        }
    }

    /// Ends the jobs of messages that are about to be done for a group, or for all groups.
    #[inline(always)]
    pub fn end_jobs(
        &mut self,
        segments: &mut Segments,
        group: Option<usize>,
        piece: &Piece,
        state: State,
    ) {
        if let Some(jobs) = self.jobs_in(group) {
            end(jobs, segments, piece, (state, 0));
        }
    }

    /// Ends the job of a message for which these groups have made dead letters from `first` on.
    pub fn end_dead_job(
        &mut self,
        segments: &mut Segments,
        (groups, first): (&[usize], u64),
        one: &Piece,
        reason: Reason,
    ) {
        let Some(jobs) = self.jobs_in(None) else { return };
        let Some(at) = groups.iter().position(|group| *group == jobs.group) else { return };
        if reason == Reason::Expired {
            note_error(jobs, segments, one, "its time to live has ended");
        }
        end(jobs, segments, one, (State::Dead, first + at as u64));
    }

    /// Notes whether the lease of messages belongs to a move.
    pub fn mark_moving(
        &mut self,
        segments: &Segments,
        group: usize,
        piece: &Piece,
        is_moving: bool,
    ) {
        let Some(jobs) = self.jobs_in(Some(group)) else { return };
        segments[piece.segment].for_each_traits(*piece, |one, traits| {
            if let Some(slot) = jobs.of_message(traits.id(), one.sequence) {
                jobs[slot].is_moving = is_moving;
            }
        });
    }

    /// Finds the unfinished jobs in the messages of the oldest group, other than `except`. Visits
    /// each of these messages.
    pub(super) fn find_jobs(
        &mut self,
        segments: &Segments,
        leases: &Leases,
        except: Option<usize>,
    ) {
        let index = self.oldest_group(except);
        let Some(jobs) = self.control.as_mut().and_then(|it| it.jobs.as_mut()) else { return };
        jobs.remove_unfinished();
        jobs.group = index;
        let mut add = |piece: Piece| {
            segments[piece.segment].for_each_traits(piece, |one, traits| {
                let id = traits.id().map(|id| jobs.hash(id));
                if let Some(id) = id.filter(|id| jobs.find(*id).is_none()) {
                    jobs.add(id, one.sequence);
                }
            });
        };
        let group = self.groups.at(index);
        leases
            .of_group(group.leases)
            .flat_map(|it| it.unsettled_pieces(segments))
            .for_each(&mut add);
        group.delayed.iter().flat_map(|it| it.from(0)).for_each(|(piece, _)| add(*piece));
        group.keys.pieces().copied().for_each(&mut add);
        for log in self.logs.urgent_first().map(|priority| self.logs.at(priority)) {
            log.cursors.at(index).returned_from(0).copied().for_each(&mut add);
            for (slot, first, count) in log.ahead(segments, index, 0) {
                add(segments.piece(slot, segments[slot].first_sequence + u64::from(first), count));
            }
        }
        for slot in self.logs.get(SCHEDULED).into_iter().flat_map(|log| log.slots(segments)) {
            let sequences = segments[slot].first_sequence..segments[slot].end();
            let live = sequences.filter(|sequence| !segments[slot].is_gone(*sequence));
            live.for_each(|sequence| add(segments.piece(slot, sequence, 1)));
        }
        jobs.review_notes();
    }
}

/// Ends the jobs of messages with a state, and the sequence of a dead letter.
#[inline(never)]
fn end(jobs: &mut Jobs, segments: &mut Segments, piece: &Piece, (state, sequence): (State, u64)) {
    if segments.changes.follows {
        return;
    }
    let (segment, now) = (&segments.slots[piece.segment], segments.changes.now());
    let (first_ms, last_ms) =
        (segment.put_at_ms(piece.sequence), segment.put_at_ms(piece.end() - 1));
    let outcome = Job {
        sequence,
        ended_ms: now.wall_ms,
        attempts: piece.deliveries,
        state,
        ..Job::default()
    };
    let put_ms = |sequence| {
        wall_ms(if first_ms == last_ms { first_ms } else { segment.put_at_ms(sequence) }, now)
    };
    // Jobs that were put together are found without their records.
    let (mut next, mut message) =
        (jobs.of_message(segments.traits_of(piece).id(), piece.sequence), piece.sequence);
    while let Some(slot) = next.filter(|_| message < piece.end()) {
        next = jobs.following(slot);
        jobs.end(slot, Job { put_ms: put_ms(message), ..outcome }, &mut segments.changes);
        message += 1;
    }
    if message < piece.end() {
        segment.for_each_traits(*piece, |one, traits| {
            if let Some(slot) = jobs.of_message(traits.id(), one.sequence) {
                jobs.end(
                    slot,
                    Job { put_ms: put_ms(one.sequence), ..outcome },
                    &mut segments.changes,
                );
            }
        });
    }
    jobs.record_ends(&mut segments.changes);
    if !jobs.news.is_empty() {
        segments.news.append(&mut jobs.news);
    }
}

/// Converts milliseconds of the monotonic clock to the wall clock.
pub(super) fn wall_ms(ms: u64, now: Now) -> u64 {
    now.wall_ms.saturating_add(ms).saturating_sub(now.ms())
}

/// Notes an error that the server has found.
fn note_error(jobs: &mut Jobs, segments: &mut Segments, piece: &Piece, error: &str) {
    let note = (noted::ERROR, piece.deliveries, segments.changes.now().wall_ms, error.as_bytes());
    segments.slots[piece.segment].for_each_traits(*piece, |one, traits| {
        if let Some(slot) = jobs.of_message(traits.id(), one.sequence) {
            jobs.note(jobs[slot].id, note, &mut segments.changes);
        }
    });
}

/// Appends a record with another id.
fn write_with_id(record: &Record<'_>, id: &[u8], out: &mut Vec<u8>) {
    let header = Attribute::Header { name: ID, value: id };
    if !record.has_attributes() {
        return record::write(out, &[header], record.payload);
    }
    let kept = record.attributes().filter(|it| !matches!(it, Attribute::Header { name: ID, .. }));
    record::write(out, &Vec::from_iter(kept.chain([header])), record.payload);
}

/// Gives the messages of a put their jobs.
impl Store {
    /// Like [`Store::put_at_once`], for messages that come from a queue.
    pub(in crate::queue) fn put_as(
        &mut self,
        putting: Putting,
        put: &Put<'_>,
        now: Now,
        stored: &mut Stored,
    ) -> Result<(), Rejection> {
        self.controlled.putting = putting;
        let outcome = self.put_at_once(put, now, stored);
        self.controlled.putting = Putting::New;
        outcome
    }

    /// Stores the placed records of a put to a queue with job control: all new ones or none.
    pub(in crate::queue) fn store_jobs(
        &mut self,
        put: &Put<'_>,
        now: Now,
        scratch: &mut Scratch,
    ) -> Result<(), Rejection> {
        self.store_claimed(put, now, scratch)?;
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
    ) -> Result<(), Rejection> {
        let (slot, putting) = (put.queue.slot() as u32, self.controlled.putting);
        let queue = self.catalog.at_mut(slot);
        let next = std::array::from_fn(|log| queue.logs.next_sequence(log));
        let group = if let Putting::Replayed(group) = putting { Some(group) } else { None };
        let has_ids = |jobs: &&mut Jobs| jobs.track_ms > 0 || put.records.tags().meets(Tags::ID);
        let Some(jobs) = queue.jobs_in(group).filter(has_ids).filter(|_| putting != Putting::Dead)
        else {
            return self.store_placed(put, now, scratch);
        };
        jobs.forget_excess(self.short_of_memory, &mut self.segments.changes);
        jobs.make_room(put.records.count(), now.wall_ms, &mut self.segments.changes);
        let mut claims = std::mem::take(&mut scratch.claims);
        let outcome = claims.claim(jobs, (put.records, putting), next, scratch).and_then(|()| {
            let records = match claims.records.is_empty() {
                true => put.records,
                false => Records::parse(&claims.records, put.records.count())?,
            };
            self.store_placed(&Put { records, ..*put }, now, scratch)
        });
        let jobs = self.catalog.at_mut(slot).jobs();
        if outcome.is_ok() {
            let what = if group.is_some() { noted::REPLAYED } else { noted::FORGOTTEN };
            for (id, sequence) in &claims.reused {
                jobs.mark(*id, what, &mut self.segments.changes);
                jobs.add(*id, *sequence);
            }
        } else {
            claims.added.iter().for_each(|slot| jobs.remove(*slot));
        }
        scratch.claims = claims;
        self.watch_control(slot, now);
        outcome
    }
}

impl Claims {
    /// Adds a job for each new id, and places the remaining messages as duplicates. `next` has the
    /// next sequence of each log.
    #[inline(never)]
    fn claim(
        &mut self,
        jobs: &mut Jobs,
        (records, putting): (Records<'_>, Putting),
        mut next: [u64; LOGS],
        scratch: &mut Scratch,
    ) -> Result<(), Rejection> {
        self.hashes.clear();
        self.added.clear();
        self.reused.clear();
        self.records.clear();
        let is_replay = matches!(putting, Putting::Replayed(_));
        let ids = records.iter().map(|it| if is_replay { it.id() } else { it.own_id() });
        self.hashes.extend(ids.map(|id| id.map(|id| jobs.hash(id))));
        let chooses = jobs.track_ms > 0 && self.hashes.contains(&None);
        if let Some(log) = scratch.together {
            scratch.placements.resize(self.hashes.len(), Placement::Priority(log));
        }
        let mut rest = records.as_bytes();
        for (placement, mut id) in scratch.placements.iter_mut().zip(self.hashes.iter().copied()) {
            if chooses && let Some((record, after)) = record::first(rest) {
                if let (None, Placement::Priority(log)) = (id, *placement) {
                    let mut text = [CHOSEN; 21];
                    let digits = decimal(next[log], text.last_chunk_mut().expect("20 of 21")).len();
                    id = Some(jobs.hash(&text[20 - digits..]));
                    write_with_id(&record, &text[20 - digits..], &mut self.records);
                } else {
                    self.records.extend_from_slice(&rest[..rest.len() - after.len()]);
                }
                rest = after;
            }
            let Placement::Priority(log) = *placement else { continue };
            let sequence = match id.map(|id| (id, jobs.find(id))) {
                None => next[log],
                Some((id, None)) => {
                    self.added.push(jobs.add(id, next[log]));
                    next[log]
                }
                Some((id, Some(slot))) if jobs[slot].state.is_finished() => {
                    *self.reused.entry(id).or_insert(next[log])
                }
                Some((_, Some(slot))) => jobs[slot].sequence,
            };
            if sequence == next[log] {
                next[log] += 1;
            } else if putting == Putting::New {
                (*placement, scratch.together) = (Placement::Job(sequence), None);
            } else {
                return Err(ID_IN_USE);
            }
        }
        Ok(())
    }
}

/// Follows jobs that are leased.
impl Store {
    /// Returns what a finish says about its job, if the queue keeps that.
    pub fn report_of(&self, finish: &Finish<'_>, now: Now) -> Option<Report> {
        let jobs = self.catalog.get(finish.queue).ok()?.known_jobs()?;
        let is_wanted = jobs.track_ms > 0 || !jobs.awaited.is_empty();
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
            let note = (report.what, one.deliveries, report.number, &*report.bytes);
            jobs.note(jobs[slot].id, note, &mut self.segments.changes);
            jobs.forget_excess(self.short_of_memory, &mut self.segments.changes);
        }
    }

    /// Ends messages of a queue with job control that have just left their lease. Cancelled jobs
    /// do not return.
    #[cold]
    pub(in crate::queue) fn end_controlled(
        &mut self,
        (slot, group): (u32, usize),
        mut piece: Piece,
        end: End,
    ) {
        let queue = self.catalog.at_mut(slot);
        queue.discharge(&self.segments, group, &piece);
        if matches!(end, End::Acknowledged | End::Deleted) {
            return self.end_unleased((slot, group), piece, end);
        }
        if let End::Undelivered(now) = end {
            queue.control().limiter(group).refund(
                &mut self.segments,
                (slot, group as u16),
                &piece,
                now.ns,
            );
        }
        queue.mark_moving(&self.segments, group, &piece, false);
        if let (End::Lost(_), Some(jobs)) = (end, queue.jobs_in(Some(group))) {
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
                self.end_unleased((slot, group), before, end);
            }
            one.deliveries -= u32::from(matches!(end, End::Undelivered(_)));
            self.end_cancelled((slot, group), &one);
            self.let_die((slot, group), &one, true);
            self.catalog.at_mut(slot).groups.at_mut(group).counters.removed += 1;
        }
        if piece.count > 0 {
            self.end_unleased((slot, group), piece, end);
        }
    }

    /// Ends a job as cancelled, and tells its caller. Its message must be ended next.
    pub(super) fn end_cancelled(&mut self, (slot, group): (u32, usize), one: &Piece) {
        let queue = self.catalog.at_mut(slot);
        queue.end_jobs(&mut self.segments, None, one, State::Cancelled);
        if self.callers.told.remove(&(queue.id, group, one.sequence)).is_none() {
            self.send_error((slot, group), one, || "it was cancelled".into());
        }
    }
}
