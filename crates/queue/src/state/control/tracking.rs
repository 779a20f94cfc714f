//! Follows jobs from their put to their end.
//!
//! A job ends when its message [ends](crate::state::ending) for the oldest group of the queue.

use std::collections::{BTreeMap, BTreeSet};

use ringway_protocol::record::{CHOSEN, ID};
use ringway_protocol::{Attribute, Code, Record, Records, Rejection, record};
use ringway_requests::words::State;

use super::jobs::{Jobs, noted};
use super::label::Label;
use crate::clock::Now;
use crate::containers::heap::heap;
use crate::log::changes::job::{Job, PENDING};
use crate::log::dead_letter::{LastError, Reason, decimal};
use crate::log::logs::{LOGS, SCHEDULED, is_ahead};
use crate::log::piece::Piece;
use crate::log::segments::Segments;
use crate::state::ending::Ending;
use crate::state::leases::Leases;
use crate::state::placements::{Placement, Scratch};
use crate::state::queue::Queue;

const ID_IN_USE: Rejection =
    Rejection::new(Code::Conflict, "the queue has an unfinished job with the id of this message");

/// How a put treats ids.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) enum Putting {
    /// A message with the id of an unfinished job is a duplicate.
    #[default]
    New,
    /// Such a message is refused, because its original ends after the put.
    Moved,
    /// Like `Moved`, for a dead letter that returns to the group with this index.
    Replayed(usize),
}

/// The dead letter of a message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Letter {
    /// Its sequence in `NAME.dead`, or that of the message with [`PENDING`].
    pub sequence: u64,
    pub died_ms: u64,
}

/// The ids that a put has claimed before it is known whether its messages fit.
#[derive(Default, Debug)]
pub(crate) struct Claims {
    /// The hash of each record's id.
    hashes: Vec<Option<u128>>,
    /// The slots of the new jobs.
    pub added: Vec<u32>,
    /// The ids of finished jobs that begin again, and their new sequences.
    pub reused: BTreeMap<u128, u64>,
    /// The sequences of unfinished jobs whose ids count as those of finished ones.
    pub passed: BTreeSet<u64>,
    /// The messages with the id of a known job: their index, the slot of that job, and for an
    /// unfinished one or one of this put its sequence.
    pub known: Vec<(usize, u32, Option<u64>)>,
    /// The duplicates among them: their index, and the log to which they would have gone.
    duplicates: Vec<(usize, usize)>,
    /// The records with the ids that the server has chosen or removed. Empty if all have their own.
    pub records: Vec<u8>,
}

impl Queue {
    /// Returns the jobs of the queue, and creates their table if necessary.
    pub(crate) fn jobs(&mut self) -> &mut Jobs {
        if self.known_jobs().is_none() {
            let mut jobs = Jobs::new(self.id, self.seed, self.oldest_group(None));
            jobs.set_name(&self.name);
            self.control().jobs = Some(Box::new(jobs));
        }
        self.control().jobs.as_mut().expect("it was created")
    }

    #[inline]
    pub(crate) fn known_jobs(&self) -> Option<&Jobs> {
        self.control.as_ref()?.jobs.as_deref()
    }

    /// Returns the jobs if they are followed in this group. `None` stands for all groups.
    #[inline]
    pub(crate) fn jobs_in(&mut self, group: Option<usize>) -> Option<&mut Jobs> {
        let jobs = self.control.as_mut()?.jobs.as_deref_mut();
        jobs.filter(|jobs| group.is_none_or(|group| group == jobs.group))
    }

    /// Returns for each of these records whether it has the id of an unfinished job.
    fn duplicates(&self, mut records: &[u8]) -> impl Iterator<Item = bool> {
        std::iter::from_fn(move || {
            let (jobs, (record, rest)) = (self.known_jobs()?, record::first(records)?);
            records = rest;
            let id = record.own_id().filter(|_| jobs.admits(&record));
            Some(id.is_some_and(|id| jobs.has_unfinished(jobs.hash(id))))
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

    pub(crate) fn oldest_group(&self, except: Option<usize>) -> usize {
        let groups = self.groups.iter().filter(|(index, _)| Some(*index) != except);
        groups.min_by_key(|(_, group)| group.number.incarnation()).map_or(0, |(index, _)| index)
    }

    /// Notes the new sequence of a scheduled message that is due.
    #[inline]
    pub fn move_job(&mut self, record: &Record<'_>, from: u64, to: u64) {
        self.jobs_in(None).into_iter().for_each(|jobs| jobs.move_message(record, from, to));
    }

    /// Returns the time for the letters of a message that dies in these groups now.
    pub fn time_of_death(
        &self,
        segments: &Segments,
        groups: &[usize],
        one: &Piece,
        now: Now,
    ) -> u64 {
        let known = self.known_jobs().and_then(|it| Some((it, segments.traits_of(one).id()?)));
        let Some((jobs, id)) = known else { return now.wall_ms };
        let names = groups.iter().map(|group| self.groups.at(*group).name());
        jobs.unused_time(jobs.hash(id), names, now.wall_ms)
    }

    /// Reports that a message has become a dead letter for a group. The caller of an expired one is
    /// told now, and any other caller has been told.
    pub fn report_death(
        &mut self,
        segments: &mut Segments,
        group: usize,
        one: &Piece,
        reason: Reason,
        error: Option<&LastError>,
        letter: Letter,
    ) {
        if self.known_jobs().is_some() {
            self.note_letter(segments, group, one, error, letter);
        }
        if reason == Reason::Expired && !self.groups.at(group).is_pending(one.sequence) {
            if let Some(jobs) = self.jobs_in(Some(group)) {
                note_error(jobs, segments, one, "its time to live has ended");
            }
            if self.answers(group) {
                self.tell_callers(segments, one, Ending::Expired);
            }
        }
        if let Some(jobs) = self.jobs_in(Some(group)).filter(|jobs| jobs.are_any_unfinished()) {
            end(jobs, segments, one, State::Dead, Some(letter));
        }
    }

    /// Notes a letter that was pending, or that belongs to another group than the oldest one.
    fn note_letter(
        &mut self,
        segments: &mut Segments,
        group: usize,
        one: &Piece,
        error: Option<&LastError>,
        letter: Letter,
    ) {
        let Some(jobs) = self.control.as_mut().and_then(|it| it.jobs.as_mut()) else { return };
        let (segment, changes) = (&segments.slots[one.segment], &mut segments.changes);
        let (name, pending) = (self.groups.at(group).name(), PENDING | one.sequence);
        segment.for_each_traits(*one, |_, traits| {
            let Some(id) = traits.id().map(|id| jobs.hash(id)) else { return };
            let is_oldest = group == jobs.group;
            let latest =
                jobs.find(id).filter(|it| is_oldest && jobs[*it].pending() == Some(one.sequence));
            let job = Job {
                id,
                sequence: letter.sequence,
                put_ms: wall_ms(segment.put_at_ms(one.sequence), changes.now()),
                ended_ms: letter.died_ms,
                attempts: one.deliveries,
                state: State::Dead,
                ..Job::default()
            };
            let error = error.map(LastError::sentence);
            let error = error.filter(|it| !it.is_empty() && changes.journal.has_room());
            if let Some(slot) = latest.or_else(|| jobs.other_letter(id, name, pending)) {
                jobs.note_letter(slot, name, job, error, changes);
            } else if !is_oldest {
                jobs.add_other_letter(job, name, Label::of(&traits), error, changes);
            }
        });
        jobs.pack(segments);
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

    /// Finds the unfinished jobs, unless a standby has followed them in the oldest group.
    pub(crate) fn update_jobs(&mut self, segments: &Segments, leases: &Leases) {
        let is_current = |it: &Jobs| it.are_followed() && it.group == self.oldest_group(None);
        if !self.known_jobs().is_none_or(is_current) {
            self.find_jobs(segments, leases, None);
        }
    }

    /// Finds the unfinished jobs in the messages of the oldest group, other than `except`. Visits
    /// each of these messages.
    pub(crate) fn find_jobs(
        &mut self,
        segments: &Segments,
        leases: &Leases,
        except: Option<usize>,
    ) {
        let index = self.oldest_group(except);
        let Some(jobs) = self.control.as_mut().and_then(|it| it.jobs.as_mut()) else { return };
        jobs.begin_anew(segments.changes.is_standby);
        jobs.group = index;
        let mut add = |piece: Piece| {
            segments[piece.segment].for_each_traits(piece, |one, traits| {
                jobs.enter(&traits, one.sequence);
            });
        };
        let group = self.groups.at(index);
        leases
            .of_group(group.leases)
            .flat_map(|it| it.unsettled_pieces(segments))
            .for_each(&mut add);
        group.delayed.iter().flat_map(|it| it.unended()).for_each(&mut add);
        group.keys.pieces().copied().for_each(&mut add);
        for log in self.logs.urgent_first().map(|priority| self.logs.at(priority)) {
            log.cursors.at(index).returned_from(segments, 0).for_each(&mut add);
            for (slot, first, count) in log.ahead(segments, index, 0) {
                add(segments.piece(slot, segments[slot].first_sequence + u64::from(first), count));
            }
        }
        for slot in self.logs.get(SCHEDULED).into_iter().flat_map(|log| log.slots(segments)) {
            let sequences = segments[slot].first_sequence..segments[slot].end();
            let live = sequences.filter(|sequence| !segments[slot].is_gone(*sequence));
            live.for_each(|sequence| add(segments.piece(slot, sequence, 1)));
        }
    }
}

/// Ends the jobs of messages.
#[inline(never)]
pub(crate) fn end(
    jobs: &mut Jobs,
    segments: &mut Segments,
    piece: &Piece,
    state: State,
    letter: Option<Letter>,
) {
    if segments.changes.follows {
        return jobs.leave_all(segments, piece);
    }
    let (segment, now) = (&segments.slots[piece.segment], segments.changes.now());
    let (first_ms, last_ms) =
        (segment.put_at_ms(piece.sequence), segment.put_at_ms(piece.end() - 1));
    let outcome = Job {
        sequence: letter.map_or(0, |it| it.sequence),
        ended_ms: letter.map_or(now.wall_ms, |it| it.died_ms),
        attempts: piece.deliveries,
        state,
        ..Job::default()
    };
    let put_ms = |sequence| {
        wall_ms(if first_ms == last_ms { first_ms } else { segment.put_at_ms(sequence) }, now)
    };
    // Jobs that were put together are found without their ids.
    let mut next = None;
    segment.for_each_traits(*piece, |one, traits| {
        if let Some(slot) = next.take().or_else(|| jobs.of_message(traits.id(), one.sequence)) {
            next = jobs.following(slot);
            let outcome = Job { put_ms: put_ms(one.sequence), ..outcome };
            jobs.end(slot, outcome, &traits, &mut segments.changes);
        } else {
            jobs.leave(&traits, one.sequence);
        }
    });
    jobs.record_ends(&mut segments.changes);
    jobs.pack(segments);
    if !jobs.news.is_empty() {
        segments.news.append(&mut jobs.news);
    }
}

/// Converts milliseconds of the monotonic clock to the wall clock.
pub(crate) fn wall_ms(ms: u64, now: Now) -> u64 {
    now.wall_ms.saturating_add(ms).saturating_sub(now.ms())
}

/// Returns the sequence from which the server has made an id.
pub(crate) fn sequence_in(id: &[u8]) -> Option<u64> {
    str::from_utf8(id.strip_prefix(&[CHOSEN])?).ok()?.parse().ok()
}

/// Notes an error that the server has found.
pub(crate) fn note_error(jobs: &mut Jobs, segments: &mut Segments, piece: &Piece, error: &str) {
    let (attempt, at_ms) = (piece.deliveries, segments.changes.now().wall_ms);
    segments.slots[piece.segment].for_each_traits(*piece, |one, traits| {
        if let Some(slot) = jobs.of_message(traits.id(), one.sequence) {
            jobs.note(
                jobs[slot].id,
                noted::ERROR,
                attempt,
                at_ms,
                error.as_bytes(),
                &mut segments.changes,
            );
        }
    });
}

impl Claims {
    /// Gives the duplicates of the last claim their places back, so that it can be repeated.
    pub(crate) fn undo(&self, placements: &mut [Placement]) {
        self.duplicates
            .iter()
            .for_each(|(index, log)| placements[*index] = Placement::Priority(*log));
    }

    /// Adds a job for each new id, and places the remaining messages as duplicates. `next` has the
    /// next sequence of each log.
    #[inline(never)]
    pub(crate) fn claim(
        &mut self,
        jobs: &mut Jobs,
        records: Records<'_>,
        putting: Putting,
        mut next: [u64; LOGS],
        scratch: &mut Scratch,
    ) -> Result<(), Rejection> {
        self.hashes.clear();
        self.added.clear();
        self.reused.clear();
        self.known.clear();
        self.duplicates.clear();
        self.records.clear();
        let is_replay = matches!(putting, Putting::Replayed(_));
        // The letter of an earlier queue may have the id that a later message will get.
        let is_free = |id: &&[u8]| {
            sequence_in(id).is_none_or(|it| !next.iter().any(|next| is_ahead(it, *next)))
        };
        let ids = records.iter().map(|it| {
            let id = if is_replay { it.id().filter(is_free) } else { it.own_id() };
            id.filter(|_| jobs.admits(&it))
        });
        self.hashes.extend(ids.map(|id| id.map(|id| jobs.hash(id))));
        let rewrites = self.hashes.contains(&None);
        if let Some(log) = scratch.together {
            scratch.placements.resize(self.hashes.len(), Placement::Priority(log));
        }
        let mut rest = records.as_bytes();
        let messages = scratch.placements.iter_mut().zip(self.hashes.iter().copied());
        for (index, (placement, mut id)) in messages.enumerate() {
            if rewrites && let Some((record, after)) = record::first(rest) {
                let lacks_id = id.is_none() && jobs.admits(&record);
                if let (true, Placement::Priority(log)) =
                    (lacks_id && jobs.track_ms > 0, *placement)
                {
                    let mut text = [CHOSEN; 21];
                    let digits = decimal(next[log], text.last_chunk_mut().expect("20 of 21")).len();
                    id = Some(jobs.hash(&text[20 - digits..]));
                    record::write_with_header(&mut self.records, &record, ID, &text[20 - digits..]);
                } else if lacks_id && record.id().is_some() {
                    // Another queue has chosen that id, and this one may choose it for another job.
                    let is_kept =
                        |it: &Attribute<'_>| !matches!(it, Attribute::Header { name: ID, .. });
                    let attributes = Vec::from_iter(record.attributes().filter(is_kept));
                    record::write(&mut self.records, &attributes, record.payload);
                } else {
                    self.records.extend_from_slice(&rest[..rest.len() - after.len()]);
                }
                rest = after;
            }
            let Placement::Priority(log) = *placement else { continue };
            let found = id.map(|id| (id, jobs.find(id)));
            let sequence = match found {
                None => next[log],
                Some((id, None)) => {
                    self.added.push(jobs.add(id, next[log]));
                    next[log]
                }
                Some((id, Some(slot)))
                    if jobs[slot].state.is_finished()
                        || self.passed.contains(&jobs[slot].sequence) =>
                {
                    *self.reused.entry(id).or_insert(next[log])
                }
                Some((_, Some(slot))) => jobs[slot].sequence,
            };
            if let Some((_, Some(slot))) = found {
                self.known.push((index, slot, Some(sequence).filter(|it| *it != next[log])));
            }
            if sequence == next[log] {
                next[log] += 1;
            } else if putting == Putting::New {
                (*placement, scratch.together) = (Placement::Job(sequence), None);
                self.duplicates.push((index, log));
            } else {
                return Err(ID_IN_USE);
            }
        }
        Ok(())
    }
}

heap!(Claims: hashes, added, reused, known, duplicates, records);
