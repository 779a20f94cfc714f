//! The jobs of a queue by their ids: where the unfinished ones are, and how the finished ones
//! ended.
//!
//! An id is identified by a hash of 128 bits. Each change of an outcome or a note is a [`Change`],
//! which [`Jobs::apply`] carries out in the store that leads and in those that follow.

use std::collections::{BTreeMap, BTreeSet};

use ringway_jobs::words::{Failure, State};
use ringway_protocol::Rejection;
use ringway_protocol::bytes::Reader;

use super::index::Index;
use crate::limits::{JOB_ERRORS_MAX, JOB_NOTES_BYTES_MAX, OUTCOMES_MAX};
use crate::queue::changes::{self, Change, Changes, Field, UNFIT};
use crate::queue::pages::Table;
use crate::queue::slab::{Links, List, NIL, Slab};

/// Maximum number of outcomes that one call forgets, or that one change of a checkpoint has.
const TOGETHER_MAX: usize = 4_096;

/// Outcomes are forgotten up to this much later, so that many share a change.
const FORGET_MS: u64 = 500;

/// While memory is short, the limits on outcomes are divided by this.
const SHORT_DIVISOR: usize = 64;

/// The states of finished jobs. Changes contain their index.
const OUTCOMES: [State; 5] =
    [State::Done, State::Dead, State::Cancelled, State::Expired, State::Removed];

/// A job. All unfinished jobs have the state `Waiting` and no times; their messages tell the rest.
#[derive(Clone, Copy, Default, Debug)]
pub(in crate::queue) struct Job {
    pub id: u128,
    /// The sequence of the message, or of its dead letter.
    pub sequence: u64,
    pub put_ms: u64,
    pub ended_ms: u64,
    pub attempts: u32,
    pub state: State,
    /// Whether its lease belongs to a move to another shard, which acknowledges it.
    pub is_moving: bool,
}

/// What [`Change::JobNoted`] does to a job.
pub(super) mod noted {
    pub const ERROR: u8 = 0;
    pub const PROGRESS: u8 = 1;
    pub const RESULT: u8 = 2;
    /// The result was too long. The change has its length in place of a time.
    pub const DROPPED_RESULT: u8 = 3;
    pub const CANCELLED: u8 = 4;
    /// The outcome and the notes are forgotten.
    pub const FORGOTTEN: u8 = 5;
    /// The outcome is forgotten, and the errors stay.
    pub const REPLAYED: u8 = 6;
}

/// What workers and users have said about a job.
#[derive(Default, Debug)]
pub(super) struct Notes {
    pub errors: Vec<Failure>,
    pub progress: Option<Box<[u8]>>,
    pub result: Option<Box<[u8]>>,
    pub dropped_result_bytes: u64,
    pub is_cancelled: bool,
}

impl Notes {
    fn bytes(&self) -> usize {
        let errors = self.errors.iter().map(|it| size_of::<Failure>() + it.error.len());
        let payloads = self.progress.iter().chain(&self.result).map(|it| it.len());
        size_of::<(u128, Self)>() + errors.chain(payloads).sum::<usize>()
    }
}

/// The jobs of one queue.
#[derive(Debug)]
pub(super) struct Jobs {
    /// The slot of the queue, and the seed for its ids.
    queue: u32,
    seed: u64,
    /// The index of the group in which jobs are followed: the oldest one.
    pub group: usize,
    /// How long outcomes are kept.
    pub track_ms: u64,
    pub index: Index,
    /// An unfinished job is linked to the one that was added after it, which may be gone by now.
    slots: Slab<(Job, Links)>,
    last_added: u32,
    /// The finished jobs, oldest first.
    finished: List,
    finished_count: usize,
    /// Outcomes that [`Jobs::record_ends`] has not recorded yet.
    unrecorded: Vec<Job>,
    notes: BTreeMap<u128, Notes>,
    notes_bytes: usize,
    /// The ids of notes without a job, which a purge leaves if a restart interrupts it. A store
    /// records nothing while it takes over, so they are forgotten before the next put.
    orphans: Vec<u128>,
    /// The sequences of unfinished jobs that were cancelled.
    pub cancelling: BTreeSet<u64>,
}

impl Jobs {
    pub fn new(queue: u32, seed: u64, group: usize) -> Self {
        let (slots, finished, unrecorded, notes, cancelling) = Default::default();
        let index = Index::new();
        Self {
            queue,
            seed,
            group,
            track_ms: 0,
            last_added: NIL,
            index,
            slots,
            finished,
            finished_count: 0,
            unrecorded,
            notes,
            notes_bytes: 0,
            orphans: Vec::new(),
            cancelling,
        }
    }

    #[inline]
    pub fn hash(&self, id: &[u8]) -> u128 {
        xxhash_rust::xxh3::xxh3_128_with_seed(id, self.seed)
    }

    /// Returns the slot of a job.
    #[inline]
    pub fn find(&self, id: u128) -> Option<u32> {
        self.index.find(id, |slot| self[slot].id == id)
    }

    /// Returns the slot of the unfinished job whose message this is.
    #[inline]
    pub fn of_message(&self, id: Option<&[u8]>, sequence: u64) -> Option<u32> {
        self.find(self.hash(id?)).filter(|slot| self.is_unfinished(*slot, sequence))
    }

    /// Returns the job of the message after that of an unfinished job, if it was added next.
    #[inline]
    pub fn following(&self, slot: u32) -> Option<u32> {
        let (job, links) = &self.slots[slot];
        Some(links.next).filter(|next| self.is_unfinished(*next, job.sequence + 1))
    }

    #[inline]
    fn is_unfinished(&self, slot: u32, sequence: u64) -> bool {
        self.slots
            .get(slot)
            .is_some_and(|(job, _)| job.sequence == sequence && !job.state.is_finished())
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub fn notes(&self, id: u128) -> Option<&Notes> {
        self.notes.get(&id)
    }

    /// Adds an unfinished job with a new id.
    #[inline]
    pub fn add(&mut self, id: u128, sequence: u64) -> u32 {
        let slot = self.slots.insert((Job { id, sequence, ..Job::default() }, Links::NONE));
        self.index.insert(id, slot);
        let before = std::mem::replace(&mut self.last_added, slot);
        if self.is_unfinished(before, sequence.wrapping_sub(1)) {
            self.slots[before].1.next = slot;
        }
        slot
    }

    /// Removes a job, but not its notes.
    pub fn remove(&mut self, slot: u32) {
        self.index.remove(self[slot].id, slot);
        if self[slot].state.is_finished() {
            self.finished.unlink(&mut self.slots, slot, |it| &mut it.1);
            self.finished_count -= 1;
        }
        self[slot].state = State::Removed;
        self.slots.free(slot);
    }

    /// Removes the unfinished jobs, but not their notes. Visits each job.
    pub fn remove_unfinished(&mut self) {
        let slots = self.index.slots();
        for slot in Vec::from_iter(slots.filter(|slot| !self[*slot].state.is_finished())) {
            self.remove(slot);
        }
        self.cancelling.clear();
    }

    /// Marks the cancelled jobs again, and finds the notes without a job.
    pub fn review_notes(&mut self) {
        self.orphans.clear();
        for (id, notes) in &self.notes {
            match self.find(*id).map(|slot| self[slot]) {
                None => self.orphans.push(*id),
                Some(job) if notes.is_cancelled && !job.state.is_finished() => {
                    self.cancelling.insert(job.sequence);
                }
                Some(_) => {}
            }
        }
    }

    /// Gives an unfinished job its outcome. [`Jobs::record_ends`] must follow.
    #[inline]
    pub fn end(&mut self, slot: u32, outcome: Job, changes: &mut Changes) {
        if self.track_ms > 0 {
            self.keep(slot, outcome);
            self.unrecorded.push(outcome);
        } else if self.notes.contains_key(&outcome.id) {
            self.mark(outcome.id, noted::FORGOTTEN, changes);
        } else {
            self.remove(slot);
        }
    }

    #[inline]
    fn keep(&mut self, slot: u32, outcome: Job) {
        self[slot] = outcome;
        self.finished.append(&mut self.slots, slot, |it| &mut it.1);
        self.finished_count += 1;
    }

    /// Records the outcomes since the last call as one change.
    pub fn record_ends(&mut self, changes: &mut Changes) {
        if !self.unrecorded.is_empty() {
            let jobs = changes::List::Values(&self.unrecorded);
            changes.record(|| Change::JobsEnded { queue: self.queue, jobs });
            self.unrecorded.clear();
        }
    }

    /// Makes and records a note that has no content.
    pub fn mark(&mut self, id: u128, what: u8, changes: &mut Changes) {
        self.note(id, (what, 0, 0, &[]), changes);
    }

    /// Makes and records a note: see [`noted`].
    pub fn note(
        &mut self,
        id: u128,
        (what, attempt, at_ms, bytes): (u8, u32, u64, &[u8]),
        changes: &mut Changes,
    ) {
        if !changes.has_old_readers() {
            self.change(
                Change::JobNoted { queue: self.queue, id, what, attempt, at_ms, bytes },
                changes,
            );
        }
    }

    fn change(&mut self, change: Change<'_>, changes: &mut Changes) {
        changes.record(|| change);
        self.apply(change).expect("this store made the change");
    }

    fn oldest_first(&self) -> impl Iterator<Item = &Job> {
        let first = self.slots.get(self.finished.first);
        std::iter::successors(first, |it| self.slots.get(it.1.next)).map(|it| &it.0)
    }

    /// Returns the milliseconds until an outcome may have to be forgotten.
    pub fn next_look_ms(&self, wall_ms: u64) -> Option<u64> {
        let later = (self.track_ms > 0 && !self.slots.is_empty()).then_some(wall_ms);
        let ended_ms = self.oldest_first().next().map(|job| job.ended_ms).or(later)?;
        Some((ended_ms + self.track_ms + FORGET_MS).saturating_sub(wall_ms))
    }

    /// Forgets some outcomes whose time is over.
    pub fn forget_old(&mut self, wall_ms: u64, changes: &mut Changes) {
        let old = self.oldest_first().take_while(|job| job.ended_ms + self.track_ms <= wall_ms);
        self.forget(old.take(TOGETHER_MAX).count(), changes);
    }

    /// Forgets notes without a job, and some of the oldest outcomes if there are too many.
    pub fn forget_excess(&mut self, is_short_of_memory: bool, changes: &mut Changes) {
        while let Some(id) = self.orphans.pop() {
            self.mark(id, noted::FORGOTTEN, changes);
        }
        let divisor = if is_short_of_memory { SHORT_DIVISOR } else { 1 };
        let (mut count, mut bytes) = (self.finished_count, self.notes_bytes);
        let excess = self.oldest_first().take_while(|job| {
            let is_over = count > OUTCOMES_MAX / divisor || bytes > JOB_NOTES_BYTES_MAX / divisor;
            (count, bytes) = (count - 1, bytes - self.notes(job.id).map_or(0, Notes::bytes));
            is_over
        });
        self.forget(excess.take(2 * TOGETHER_MAX).count(), changes);
    }

    fn forget(&mut self, count: usize, changes: &mut Changes) {
        if count > 0 {
            self.change(Change::JobsForgotten { queue: self.queue, count: count as u32 }, changes);
        }
    }

    fn take_notes(&mut self, id: u128) -> Notes {
        self.notes.remove(&id).inspect(|it| self.notes_bytes -= it.bytes()).unwrap_or_default()
    }

    /// Carries out a change. Returns `None` if it does not fit.
    pub fn apply(&mut self, change: Change<'_>) -> Option<()> {
        match change {
            Change::JobsEnded { jobs, .. } => {
                jobs.iter().for_each(|job| self.index.prefetch(job.id));
                for job in jobs.iter() {
                    self.find(job.id).is_none().then_some(())?;
                    let slot = self.add(job.id, job.sequence);
                    self.keep(slot, job);
                }
            }
            Change::JobsForgotten { count, .. } => {
                self.oldest_first()
                    .take(count as usize)
                    .for_each(|job| self.index.prefetch(job.id));
                for _ in 0..count {
                    let id = self.oldest_first().next()?.id;
                    if !self.notes.is_empty() {
                        self.take_notes(id);
                    }
                    self.remove(self.finished.first);
                }
                if self.slots.is_empty() {
                    (self.slots, self.index) = (Slab::new(), Index::new());
                }
            }
            Change::JobNoted { id, what, attempt, at_ms, bytes, .. } => {
                let mut notes = self.take_notes(id);
                match what {
                    noted::ERROR => {
                        let error = String::from_utf8_lossy(bytes).into();
                        notes.errors.push(Failure { attempt, at_ms, error });
                        notes.errors.drain(..notes.errors.len().saturating_sub(JOB_ERRORS_MAX));
                    }
                    noted::PROGRESS => notes.progress = Some(bytes.into()),
                    noted::RESULT => notes.result = Some(bytes.into()),
                    noted::DROPPED_RESULT => notes.dropped_result_bytes = at_ms,
                    noted::CANCELLED => notes.is_cancelled = true,
                    noted::FORGOTTEN | noted::REPLAYED => {
                        self.find(id).into_iter().for_each(|slot| self.remove(slot));
                        if what == noted::FORGOTTEN {
                            return Some(());
                        }
                        notes = Notes { errors: notes.errors, ..Notes::default() };
                    }
                    _ => return None,
                }
                self.notes_bytes += notes.bytes();
                self.notes.insert(id, notes);
            }
            _ => return None,
        }
        Some(())
    }

    /// Passes the outcomes and notes on as changes.
    pub fn write<E>(&self, mut write: impl FnMut(&Change<'_>) -> Result<(), E>) -> Result<(), E> {
        let (queue, mut rest) = (self.queue, self.oldest_first().copied().peekable());
        while rest.peek().is_some() {
            let jobs = Vec::from_iter(rest.by_ref().take(TOGETHER_MAX));
            write(&Change::JobsEnded { queue, jobs: changes::List::Values(&jobs) })?;
        }
        for (id, notes) in &self.notes {
            let errors = notes.errors.iter();
            let errors = errors.map(|it| (noted::ERROR, it.attempt, it.at_ms, it.error.as_bytes()));
            let dropped = notes.dropped_result_bytes;
            let more = [
                notes.progress.as_deref().map(|bytes| (noted::PROGRESS, 0, 0, bytes)),
                notes.result.as_deref().map(|bytes| (noted::RESULT, 0, 0, bytes)),
                (dropped > 0).then_some((noted::DROPPED_RESULT, 0, dropped, &[])),
                notes.is_cancelled.then_some((noted::CANCELLED, 0, 0, &[])),
            ];
            for (what, attempt, at_ms, bytes) in errors.chain(more.into_iter().flatten()) {
                write(&Change::JobNoted { queue, id: *id, what, attempt, at_ms, bytes })?;
            }
        }
        Ok(())
    }
}

impl std::ops::Index<u32> for Jobs {
    type Output = Job;

    #[inline]
    fn index(&self, slot: u32) -> &Job {
        &self.slots[slot].0
    }
}

impl std::ops::IndexMut<u32> for Jobs {
    #[inline]
    fn index_mut(&mut self, slot: u32) -> &mut Job {
        &mut self.slots[slot].0
    }
}

impl Table for Jobs {
    fn free_some(&mut self) -> bool {
        self.notes.free_some()
    }
}

/// Only finished jobs are encoded.
impl Field<'_> for Job {
    fn write(&self, out: &mut Vec<u8>) {
        self.id.write(out);
        [self.sequence, self.put_ms, self.ended_ms].iter().for_each(|number| number.write(out));
        self.attempts.write(out);
        out.push(OUTCOMES.iter().position(|it| *it == self.state).expect("it is finished") as u8);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Rejection> {
        Ok(Self {
            id: Field::read(reader)?,
            sequence: reader.u64()?,
            put_ms: reader.u64()?,
            ended_ms: reader.u64()?,
            attempts: reader.u32()?,
            state: *OUTCOMES.get(usize::from(reader.u8()?)).ok_or(UNFIT)?,
            is_moving: false,
        })
    }
}
