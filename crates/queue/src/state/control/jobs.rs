//! The jobs of a queue by their ids: where the unfinished ones are, and how the finished ones
//! ended.
//!
//! An id is identified by a hash of 128 bits. Each change of an outcome or a note is a [`Change`],
//! which [`Jobs::apply`] carries out in the store that leads and in those that follow.

mod letters;
pub(crate) mod notes;
mod sizes;
mod unfinished;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ringway_memory::prefetch;
use ringway_protocol::{QueueId, Record};
use ringway_requests::words;
use ringway_requests::words::{Failure, LabelledJob, State, to_json};
use ringway_workflows::words::fields;

use self::notes::{NoteTable, Place};
use super::label::Label;
use crate::containers::index::Index;
use crate::containers::pages::{ENTRIES, Table};
use crate::containers::slab::{Links, List, NIL, Slab};
use crate::limits::{FIRST_ENDS_MAX, JOB_NOTES_BYTES_MAX, OUTCOMES_MAX, WAIT_TOKENS_MAX};
use crate::log::changes;
use crate::log::changes::job::{Job, OUTCOMES};
use crate::log::changes::{Change, Changes};
use crate::log::events::{Event, News};
use crate::log::job_ends::JobEnd;
use crate::log::segments::Segments;
use crate::state::shrinking::is_oversized;

/// A job that ends this much later than now has ended while the clock was wrong.
const WRONG_CLOCK_MS: u64 = 60_000;
/// Maximum number of outcomes that one call forgets. One change of a checkpoint has an eighth.
pub(crate) const TOGETHER_MAX: usize = 4_096;
/// A put forgets at least so many, when the oldest is overdue by this time.
const TOGETHER_MIN: usize = 64;
const OVERDUE_MS: u64 = 50;

/// Outcomes are forgotten up to this much later, so that many share a change.
const FORGET_MS: u64 = 500;

/// Memory is prefetched so many jobs ahead.
const PREFETCHED: usize = 16;
/// While memory is short, the limit on the notes of unfinished jobs is divided by this.
const SHORT_DIVISOR: usize = 64;

/// What [`Change::JobNoted`] does to a job.
pub(crate) mod noted {
    pub const ERROR: u8 = 0;
    pub const PROGRESS: u8 = 1;
    pub const RESULT: u8 = 2;
    /// The result was too long. The change has its length in place of a time.
    pub const DROPPED_RESULT: u8 = 3;
    /// For an [other letter](super::letters), that it is replaced.
    pub const CANCELLED: u8 = 4;
    /// The outcome and the notes are forgotten.
    pub const FORGOTTEN: u8 = 5;
    /// The outcome is forgotten, and the errors stay.
    pub const REPLAYED: u8 = 6;
    /// A dead job is no longer tracked, but stays known. This and the next one need format 9.
    pub const KEPT: u8 = 7;
    /// The letter of a dead job has moved to another queue.
    pub const MOVED_ON: u8 = 8;
}

type Slot = (Job, Links, Vec<u8>);

/// The jobs of one queue.
#[derive(Debug)]
pub(crate) struct Jobs {
    /// The queue, its slot, and the seed for its ids.
    id: QueueId,
    queue: u32,
    seed: u64,
    /// The index of the group in which jobs are followed: the oldest one.
    pub group: usize,
    /// How long outcomes are kept.
    pub track_ms: u64,
    index: Index,
    /// An unfinished job is linked to the one that was added after it, which may be gone by now.
    /// A finished one has its encoded [`Label`], whose memory the next job of the slot reuses.
    slots: Slab<Slot>,
    last_added: u32,
    /// The finished jobs, oldest first.
    finished: List,
    /// The dead jobs that are only known because their letters exist, oldest first.
    kept: List,
    /// The slot of the kept job whose letter is looked for next.
    reviewed: u32,
    /// The [other letters](letters) among them.
    letters: BTreeSet<letters::Entry>,
    /// The jobs in both lists, and the bytes of their labels.
    finished_count: usize,
    label_bytes: usize,
    /// The memory for the labels of all slots.
    label_capacity: usize,
    /// How many dead jobs are kept, plus how many letters have moved on.
    marks: usize,
    /// The most jobs since the last review of the size, and see [`Segments::note_size`].
    peak_len: usize,
    peak_bytes: usize,
    /// How many jobs have ended in this process with each of the [`OUTCOMES`].
    pub ended: [u64; OUTCOMES.len()],
    /// Outcomes that [`Jobs::record_ends`] has not recorded yet, and their labels.
    unrecorded: (Vec<Job>, Vec<u8>),
    pub notes: NoteTable,
    /// The ids of notes without a job, which a purge leaves if a restart interrupts it. A store
    /// records nothing while it takes over, so they are forgotten before the next put.
    orphans: Vec<u128>,
    /// The same, kept up to date while a standby follows the jobs.
    followed_orphans: Option<BTreeSet<u128>>,
    admitted: unfinished::Admitted,
    /// Whether a message with an id was not admitted, when the jobs were derived.
    pub has_met_letters: bool,
    /// The ids and sequences of the messages whose ids are [taken](unfinished).
    shadowed: BTreeSet<(u128, u64)>,
    /// The sequences of unfinished jobs that were cancelled.
    pub cancelling: BTreeSet<u64>,
    /// The ids for which a client has waited, by their hashes. One stays as long as an end of it is
    /// kept, so that the latest kept end is always that of its latest job.
    awaited: BTreeMap<u128, Awaited>,
    awaited_bytes: usize,
    /// How many more ends are announced although no wait for them is known.
    unawaited_ends: u32,
    /// The ends of such jobs, until the store collects them.
    pub news: Vec<News>,
}

#[derive(Debug, Default)]
struct Awaited {
    id: Rc<str>,
    /// The tokens of the waits for its unfinished job.
    tokens: Vec<u64>,
    /// The records with the errors of its earlier runs, by their positions. Its end cannot wait for
    /// the disk.
    records: Vec<(u64, Rc<[u8]>)>,
}

impl Awaited {
    fn heap_bytes(&self) -> usize {
        let shared = |bytes: usize| if bytes == 0 { 0 } else { 16 + bytes.next_multiple_of(8) };
        let records = self.records.iter().map(|it| size_of_val(it) + shared(it.1.len()));
        shared(self.id.len()) + self.tokens.capacity() * size_of::<u64>() + records.sum::<usize>()
    }
}

impl Jobs {
    pub fn new(id: QueueId, seed: u64, group: usize) -> Self {
        let (slots, finished, unrecorded, notes, cancelling) = Default::default();
        let index = Index::default();
        Self {
            id,
            queue: id.slot() as u32,
            seed,
            group,
            track_ms: 0,
            last_added: NIL,
            index,
            slots,
            finished,
            kept: List::EMPTY,
            reviewed: NIL,
            letters: BTreeSet::new(),
            finished_count: 0,
            label_bytes: 0,
            label_capacity: 0,
            marks: 0,
            peak_len: 0,
            peak_bytes: 0,
            ended: Default::default(),
            unrecorded,
            notes,
            awaited_bytes: 0,
            orphans: Vec::new(),
            followed_orphans: None,
            admitted: unfinished::Admitted::All,
            has_met_letters: false,
            shadowed: BTreeSet::new(),
            cancelling,
            awaited: BTreeMap::new(),
            unawaited_ends: 0,
            news: Vec::new(),
        }
    }

    /// Returns the hash of an id, and prefetches its slot.
    #[inline(always)]
    pub fn hash(&self, id: &[u8]) -> u128 {
        let hash = xxhash_rust::xxh3::xxh3_128_with_seed(id, self.seed);
        self.index.prefetch_two(hash as u32);
        hash
    }

    /// Returns the slot of a job.
    #[inline(always)]
    pub fn find(&self, id: u128) -> Option<u32> {
        self.index.find(id as u32, |slot| self[slot].id == id)
    }

    /// Returns the slot of the unfinished job whose message this is.
    #[inline]
    pub fn of_message(&self, id: Option<&[u8]>, sequence: u64) -> Option<u32> {
        self.find(self.hash(id?)).filter(|slot| self.is_unfinished(*slot, sequence))
    }

    /// Returns the job of the message after that of an unfinished job, if it was added next.
    #[inline]
    pub fn following(&self, slot: u32) -> Option<u32> {
        let (job, links, _) = &self.slots[slot];
        self.prefetch_slots(slot, links.next);
        Some(links.next).filter(|next| self.is_unfinished(*next, job.sequence + 1))
    }

    /// Prefetches a later slot of a list. The jobs of a put mostly have adjacent slots.
    #[inline(always)]
    fn prefetch_slots(&self, slot: u32, next: u32) {
        let later = slot.wrapping_add(next.wrapping_sub(slot).wrapping_mul(PREFETCHED as u32));
        self.slots.get(later).into_iter().for_each(prefetch);
    }

    #[inline]
    fn is_unfinished(&self, slot: u32, sequence: u64) -> bool {
        self.slots
            .get(slot)
            .is_some_and(|(job, ..)| job.sequence == sequence && !job.state.is_finished())
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    #[inline]
    pub fn are_any_unfinished(&self) -> bool {
        self.slots.len() > self.finished_count || !self.shadowed.is_empty()
    }

    /// Describes a job, without the facts that only the message of an unfinished one tells.
    pub fn describe(
        &self,
        id: &str,
        job: &Job,
        label: Label<'_>,
        cache: Option<&Segments>,
    ) -> LabelledJob {
        let Job { state, attempts, put_ms, .. } = *job;
        let notes = self.notes.of(job.id, |place| {
            let mut held = self.awaited.get(&job.id).into_iter().flat_map(|it| &it.records);
            let held = held.find(|it| it.0 == place.position).map(|it| it.1.clone());
            held.or_else(|| cache?.cached_record(self.run_of(place)))
        });
        let (result, result_base64) = notes.result.as_deref().map(fields).unwrap_or_default();
        let mut shown = LabelledJob::default();
        let has_message = state == State::Dead && job.pending().is_none() || !state.is_finished();
        shown.job = words::Job {
            id: id.into(),
            state,
            attempts,
            sequence: has_message.then_some(job.sequence),
            put_ms,
            ended_ms: state.is_finished().then_some(job.ended_ms),
            errors: notes.errors,
            progress: notes.progress.as_deref().map(|it| String::from_utf8_lossy(it).into()),
            result,
            result_base64,
            dropped_result_bytes: Some(notes.dropped_result_bytes).filter(|it| *it > 0),
            ..Default::default()
        };
        label.describe(&mut shown);
        shown
    }

    /// Returns the labels of a finished job.
    pub fn label(&self, slot: u32) -> Label<'_> {
        Label::read(&self.slots[slot].2).map(|(label, _)| label).unwrap_or_default()
    }

    /// Returns the slots of the finished jobs, the latest first. With `after`, only those that
    /// follow the job in this slot.
    pub fn latest_first(&self, after: Option<u32>) -> impl Iterator<Item = u32> {
        let some = |slot: u32| Some(slot).filter(|slot| *slot != NIL);
        let earlier = move |slot: &u32| {
            let (job, links, _) = &self.slots[*slot];
            some(links.previous).or(some(self.kept.last).filter(|_| !job.is_kept))
        };
        let first =
            after.map_or(some(self.finished.last).or(some(self.kept.last)), |it| earlier(&it));
        std::iter::successors(first, earlier)
    }

    /// Adds an unfinished job with a new id.
    #[inline(always)]
    pub fn add(&mut self, id: u128, sequence: u64) -> u32 {
        // `Slab::insert` would copy the job through the stack, which stalls the CPU.
        let slot = self.slots.reuse(|| (Job::default(), Links::NONE, Vec::new()));
        let (job, links, _) = &mut self.slots[slot];
        (*job, *links) = (Job { id, sequence, ..Job::default() }, Links::NONE);
        self.index.insert(id as u32, slot);
        let before = std::mem::replace(&mut self.last_added, slot);
        if self.is_unfinished(before, sequence.wrapping_sub(1)) {
            self.slots[before].1.next = slot;
        }
        slot
    }

    /// Removes a job, but not its notes.
    #[inline(always)]
    pub fn remove(&mut self, slot: u32) {
        self.index.remove(self[slot].id as u32, slot);
        if self[slot].state.is_finished() {
            if self.has_other_letters() && self[slot].state == State::Dead {
                self.unlist_letter(slot);
            }
            if self.reviewed == slot {
                self.reviewed = self.slots[slot].1.next;
            }
            let list = if self[slot].is_kept { &mut self.kept } else { &mut self.finished };
            list.unlink(&mut self.slots, slot, |it| &mut it.1);
            self.finished_count -= 1;
            self.marks -= usize::from(self[slot].is_kept) + usize::from(self[slot].is_moving);
            self.label_bytes -= self.slots[slot].2.len();
            self.slots[slot].2.clear();
        }
        self[slot].state = State::Removed;
        self.slots.free(slot);
    }

    /// Returns the slots of the unfinished jobs. Visits each job.
    pub fn unfinished(&self) -> impl Iterator<Item = u32> {
        self.index.slots().filter(|slot| !self[*slot].state.is_finished())
    }

    /// Moves the jobs to the lowest slots, if most slots are free.
    #[inline]
    pub fn shrink(&mut self) {
        if is_oversized(self.slots.slots(), self.slots.len()) {
            self.renumber();
        }
    }

    #[cold]
    fn renumber(&mut self) {
        let mut unfinished = Vec::from_iter(self.unfinished().map(|slot| self[slot]));
        unfinished.sort_unstable_by_key(|job| job.sequence);
        let finished = Vec::from_iter(self.latest_first(None));
        let mut old = std::mem::take(&mut self.slots);
        (self.index, self.kept, self.finished) = (Index::default(), List::EMPTY, List::EMPTY);
        (self.last_added, self.reviewed) = (NIL, NIL);
        self.label_capacity = finished.iter().map(|it| old[*it].2.capacity()).sum();
        self.unrecorded.0.shrink_to_fit();
        self.unrecorded.1.shrink_to_fit();
        self.news.shrink_to_fit();
        for job in unfinished {
            let slot = self.add(job.id, job.sequence);
            self[slot] = job;
        }
        for (job, label) in
            finished.into_iter().rev().map(|it| (old[it].0, std::mem::take(&mut old[it].2)))
        {
            let slot = self.slots.insert((job, Links::NONE, label));
            self.index.insert(job.id as u32, slot);
            let list = if job.is_kept { &mut self.kept } else { &mut self.finished };
            list.append(&mut self.slots, slot, |it| &mut it.1);
        }
        let letters = std::mem::take(&mut self.letters).into_iter().map(|mut letter| {
            letter.3 = self.find(old[letter.3].0.id).expect("each job has moved");
            letter
        });
        self.letters = letters.collect();
    }

    /// Gives an unfinished job its outcome. [`Jobs::record_ends`] must follow.
    #[inline(always)]
    pub fn end(&mut self, slot: u32, outcome: Job, message: &Record<'_>, changes: &mut Changes) {
        let Job { id, sequence, is_moving, .. } = self[slot];
        let state = if is_moving { State::Removed } else { outcome.state };
        let is_cancelled = !self.cancelling.is_empty() && self.cancelling.remove(&sequence);
        let state = if is_cancelled && state == State::Removed { State::Cancelled } else { state };
        // The lease of a move is no attempt.
        let attempts = outcome.attempts.saturating_sub(is_moving.into());
        let outcome = Job { id, state, attempts, ..outcome };
        self.ended[OUTCOMES.iter().position(|it| *it == state).expect("it is finished")] += 1;
        if self.announces_ends() {
            self.announce(outcome, Label::of(message), is_moving);
        }
        let has_letter = state == State::Dead;
        if self.track_ms > 0 || has_letter {
            self.keep(slot, outcome);
            self.set_label(slot, Label::of(message));
            if changes.are_recorded() {
                self.unrecorded.0.push(outcome);
                self.unrecorded.1.extend_from_slice(&self.slots[slot].2);
            }
        } else {
            self.remove(slot);
            match self.notes.contains(id) {
                true => self.mark(id, noted::FORGOTTEN, changes),
                false => self.review_id(id),
            }
        }
    }

    #[cold]
    fn announce(&mut self, outcome: Job, label: Label<'_>, has_moved: bool) {
        let is_early = self.unawaited_ends > 0;
        if is_early {
            self.unawaited_ends -= 1;
            self.awaited.entry(outcome.id).or_default();
        }
        let Some(id) = self.awaited.get(&outcome.id).map(|it| it.id.clone()) else { return };
        let mut job = self.describe(&id, &outcome, label, None);
        let rest = Awaited { id: id.clone(), ..Awaited::default() };
        self.awaited_bytes += rest.heap_bytes();
        let awaited = self.awaited.insert(outcome.id, rest).expect("it was just found");
        self.awaited_bytes -= awaited.heap_bytes();
        let tokens = awaited.tokens;
        if has_moved {
            let error = "it was moved to another queue, or its queue was renamed";
            job.job.errors.push(Failure {
                attempt: outcome.attempts,
                at_ms: outcome.ended_ms,
                error: error.into(),
            });
        }
        let reply = to_json(&job).into();
        let job_end = Some(Box::new(JobEnd { hash: outcome.id, job, tokens, is_early }));
        self.news.push(News { topic: (self.queue, Event::JobEnded(id)), reply, job_end });
    }

    /// Returns true if the end of some job would be announced.
    #[inline(always)]
    pub fn announces_ends(&self) -> bool {
        !self.awaited.is_empty() || self.unawaited_ends > 0
    }

    /// Lets an unfinished job announce its end.
    pub fn await_end(&mut self, id: &str, token: Option<u64>, segments: &Segments) {
        let hash = self.hash(id.as_bytes());
        let cached = |it: Place| Some((it.position, segments.cached_record(self.run_of(it))?));
        let records = self.notes.places(hash).filter_map(cached).collect();
        let awaited = self.awaited.entry(hash).or_default();
        self.awaited_bytes -= awaited.heap_bytes();
        let tokens = &mut awaited.tokens;
        tokens.extend(token.filter(|it| tokens.len() < WAIT_TOKENS_MAX && !tokens.contains(it)));
        (awaited.id, awaited.records) = (id.into(), records);
        self.awaited_bytes += awaited.heap_bytes();
    }

    /// Returns false if a wait has certainly not found the unfinished job of an id here.
    pub fn may_know_wait(&self, hash: u128, token: u64) -> bool {
        let tokens = self.awaited.get(&hash).map_or(&[][..], |it| &it.tokens);
        tokens.contains(&token) || tokens.len() == WAIT_TOKENS_MAX
    }

    /// Lets the next jobs announce their ends, for which clients may have waited at another store.
    pub fn await_first_ends(&mut self) {
        self.unawaited_ends = FIRST_ENDS_MAX;
    }

    /// Stops announcing the ends of an id, unless it has an unfinished job.
    pub fn stop_awaiting(&mut self, hash: u128) {
        if !self.has_unfinished(hash) {
            self.awaited_bytes -= self.awaited.remove(&hash).map_or(0, |it| it.heap_bytes());
        }
    }

    pub fn has_unfinished(&self, hash: u128) -> bool {
        self.find(hash).is_some_and(|slot| !self[slot].state.is_finished())
    }

    #[inline(always)]
    fn keep(&mut self, slot: u32, outcome: Job) {
        self[slot] = outcome;
        self.finished.append(&mut self.slots, slot, |it| &mut it.1);
        self.finished_count += 1;
        self.notes.end(outcome.id);
    }

    #[inline]
    fn set_label(&mut self, slot: u32, label: Label<'_>) {
        let bytes = &mut self.slots[slot].2;
        self.label_bytes -= bytes.len();
        bytes.clear();
        self.label_capacity -= bytes.capacity();
        label.write(bytes);
        self.label_capacity += bytes.capacity();
        self.label_bytes += bytes.len();
    }

    /// Records the outcomes since the last call, and their labels.
    pub fn record_ends(&mut self, changes: &mut Changes) {
        let (queue, (jobs, labels)) = (self.queue, &mut self.unrecorded);
        if !jobs.is_empty() {
            let (count, ended) = (jobs.len() as u32, changes::List::Values(jobs));
            changes.record_often(queue, || Change::JobsEnded { queue, jobs: ended });
            changes.record_often(queue, || Change::JobsLabelled { queue, count, labels });
            jobs.clear();
            labels.clear();
        }
    }

    /// Makes and records a note that has no content.
    pub fn mark(&mut self, id: u128, what: u8, changes: &mut Changes) {
        self.note(id, what, 0, 0, &[], changes);
    }

    /// Makes and records a note: see [`noted`].
    pub fn note(
        &mut self,
        id: u128,
        what: u8,
        attempt: u32,
        at_ms: u64,
        bytes: &[u8],
        changes: &mut Changes,
    ) {
        let change = Change::JobNoted { queue: self.queue, id, what, attempt, at_ms, bytes };
        self.change(change, changes);
    }

    fn change(&mut self, change: Change<'_>, changes: &mut Changes) {
        changes.record(|| change);
        self.apply(change).expect("this store made the change");
    }

    /// Returns the slots of the outcomes, in the order in which `JobsForgotten` removes them.
    pub fn tracked(&self) -> impl Iterator<Item = u32> {
        let some = |slot: u32| Some(slot).filter(|slot| *slot != NIL);
        std::iter::successors(some(self.finished.first), move |it| some(self.slots[*it].1.next))
    }

    fn oldest_first(&self, list: List) -> impl Iterator<Item = &Slot> {
        std::iter::successors(self.slots.get(list.first), |it| self.slots.get(it.1.next))
    }

    /// Returns the milliseconds until an outcome may have to be forgotten.
    pub fn next_look_ms(&self, wall_ms: u64) -> Option<u64> {
        let later = (self.track_ms > 0 && !self.slots.is_empty()).then_some(wall_ms);
        let ended_ms = self.oldest_first(self.finished).next().map(|it| it.0.ended_ms).or(later)?;
        Some((ended_ms.min(wall_ms) + self.track_ms + FORGET_MS).saturating_sub(wall_ms))
    }

    /// Forgets at most so many outcomes whose time is over. Dead jobs are kept instead, until
    /// their letters are found to be gone.
    pub fn forget_old(&mut self, mut most: usize, wall_ms: u64, changes: &mut Changes) {
        self.correct_times(wall_ms);
        let is_old = |it: &Self| it[it.finished.first].ended_ms + it.track_ms <= wall_ms;
        let stays = |it: &Self| it[it.finished.first].state == State::Dead;
        while most > 0 && !self.finished.is_empty() && is_old(self) {
            if stays(self) {
                self.mark(self[self.finished.first].id, noted::KEPT, changes);
                most -= 1;
            } else {
                most -= self.forget(most, |it| is_old(it) && !stays(it), changes);
            }
        }
    }

    /// Moves the ends of jobs back that lie in the future, because the clock was wrong. The oldest
    /// one would keep all later ones from being forgotten.
    fn correct_times(&mut self, wall_ms: u64) {
        let mut slot = self.finished.first;
        while self.slots.get(slot).is_some_and(|it| it.0.ended_ms > wall_ms + WRONG_CLOCK_MS) {
            self[slot].ended_ms = wall_ms;
            slot = self.slots[slot].1.next;
        }
    }

    /// Returns true if dead jobs are kept for their letters.
    pub fn has_kept(&self) -> bool {
        !self.kept.is_empty()
    }

    /// Returns the slots of the next kept jobs whose letters should be looked for.
    pub fn next_to_review(&mut self, most: usize) -> Vec<u32> {
        let first = if self.reviewed == NIL { self.kept.first } else { self.reviewed };
        let some = |slot: u32| Some(slot).filter(|slot| *slot != NIL);
        let slots = std::iter::successors(some(first), |slot| some(self.slots[*slot].1.next));
        let slots = Vec::from_iter(slots.take(most));
        self.reviewed = slots.last().map_or(NIL, |last| self.slots[*last].1.next);
        slots
    }

    /// Forgets old outcomes before a put, since the timer alone falls behind a busy queue. The new
    /// jobs then get slots that are in the cache.
    pub fn make_room(&mut self, jobs: u32, wall_ms: u64, changes: &mut Changes) {
        self.peak_len = self.peak_len.max(self.slots.len() + jobs as usize);
        if self.next_look_ms(wall_ms).is_some_and(|in_ms| in_ms < FORGET_MS - OVERDUE_MS) {
            self.forget_old(TOGETHER_MIN.max(jobs as usize), wall_ms, changes);
        }
    }

    /// Returns true if the notes of unfinished jobs exceed their limit. `share` is set while memory
    /// is short.
    pub fn has_too_many_notes(&self, share: Option<usize>) -> bool {
        let short = share.map(|share| share.min(JOB_NOTES_BYTES_MAX / SHORT_DIVISOR));
        self.notes.open_size().heap > short.unwrap_or(JOB_NOTES_BYTES_MAX)
    }

    /// Forgets notes without a job, and some of the oldest outcomes if there are too many.
    pub fn forget_excess(&mut self, changes: &mut Changes) {
        for id in std::mem::take(&mut self.orphans) {
            self.mark(id, noted::FORGOTTEN, changes);
        }
        let is_over = |it: &Self| {
            it.finished_count > OUTCOMES_MAX || it.notes.resident_bytes() > JOB_NOTES_BYTES_MAX
        };
        if is_over(self) {
            self.forget_while(2 * TOGETHER_MAX, is_over, changes);
        }
    }

    /// Forgets up to `most` of the oldest outcomes early, as long as `is_over` holds. Returns their
    /// number.
    pub fn forget_while(
        &mut self,
        most: usize,
        is_over: impl Fn(&Self) -> bool,
        changes: &mut Changes,
    ) -> usize {
        // Jobs that are only kept for their letters are the oldest ones.
        let mut count = 0;
        while count < most && !self.kept.is_empty() && is_over(self) {
            self.mark(self[self.kept.first].id, noted::FORGOTTEN, changes);
            count += 1;
        }
        count += self.forget(most - count, is_over, changes);
        changes.journal.note_forgotten(count);
        count
    }

    /// Like [`Jobs::remove_oldest`], and records that.
    fn forget(
        &mut self,
        most: usize,
        goes_on: impl Fn(&Self) -> bool,
        changes: &mut Changes,
    ) -> usize {
        let count = self.remove_oldest(most, goes_on);
        if count > 0 {
            changes.record(|| Change::JobsForgotten { queue: self.queue, count: count as u32 });
        }
        count
    }

    /// Removes the oldest outcomes with their notes while `goes_on` holds. Returns their number.
    fn remove_oldest(&mut self, most: usize, goes_on: impl Fn(&Self) -> bool) -> usize {
        let (mut ahead, mut count) = (self.finished.first, 0);
        while count < most && !self.finished.is_empty() && goes_on(self) {
            for _ in 0..if count == 0 { PREFETCHED.min(most) } else { 1 } {
                let Some((job, links, _)) = self.slots.get(ahead) else { break };
                self.index.prefetch_two(job.id as u32);
                self.prefetch_slots(ahead, links.next);
                ahead = links.next;
            }
            let id = self[self.finished.first].id;
            if !self.notes.is_empty() {
                self.notes.take(id);
            }
            self.remove(self.finished.first);
            self.review_id(id);
            count += 1;
        }
        if count > 0 && self.slots.is_empty() {
            (self.slots, self.index, self.label_capacity) = Default::default();
            self.unrecorded = Default::default();
        }
        count
    }

    /// Carries out a change. Returns `None` if it does not fit.
    pub fn apply(&mut self, change: Change<'_>) -> Option<()> {
        match change {
            Change::JobsEnded { jobs, .. } => {
                jobs.iter().for_each(|job| self.index.prefetch_two(job.id as u32));
                for job in jobs.iter() {
                    let slot = self.slot_for_outcome(job.id, job.sequence)?;
                    self.keep(slot, job);
                }
            }
            Change::JobsLabelled { count, mut labels, .. } => {
                let slots = Vec::from_iter(self.latest_first(None).take(count as usize));
                (slots.len() == count as usize).then_some(())?;
                for slot in slots.into_iter().rev() {
                    let label;
                    (label, labels) = Label::read(labels)?;
                    self.set_label(slot, label);
                    self.list_letter(slot);
                }
            }
            Change::JobNoted { id, what: what @ (noted::KEPT | noted::MOVED_ON), .. } => {
                let slot = self.find(id).filter(|slot| self[*slot].state == State::Dead)?;
                if what == noted::MOVED_ON {
                    let was_moving = std::mem::replace(&mut self[slot].is_moving, true);
                    self.marks += usize::from(!was_moving);
                } else if !std::mem::replace(&mut self[slot].is_kept, true) {
                    self.marks += 1;
                    self.finished.unlink(&mut self.slots, slot, |it| &mut it.1);
                    self.kept.append(&mut self.slots, slot, |it| &mut it.1);
                }
            }
            Change::JobsForgotten { count, .. } => {
                let removed = self.remove_oldest(count as usize, |_| true);
                (removed == count as usize).then_some(())?;
            }
            Change::JobNoted { id, what, attempt, at_ms, bytes, .. } => {
                // An unfinished job ends only with its message.
                let slot = self.find(id).filter(|it| self[*it].state.is_finished());
                match what {
                    noted::ERROR..=noted::DROPPED_RESULT => {
                        self.notes.add(id, (what, attempt, at_ms, bytes), slot.is_some());
                    }
                    noted::CANCELLED => {
                        self.notes.cancelled.insert(id);
                        slot.into_iter().for_each(|slot| self.list_letter(slot));
                    }
                    noted::FORGOTTEN => _ = self.notes.take(id),
                    noted::REPLAYED => self.notes.replay(id),
                    _ => return None,
                }
                if matches!(what, noted::FORGOTTEN | noted::REPLAYED) {
                    slot.into_iter().for_each(|slot| self.remove(slot));
                }
                self.review_id(id);
            }
            Change::JobPacked { id, what, position, length, .. } => {
                self.notes.add_place(id, Place { position, length, what });
                self.review_id(id);
            }
            _ => return None,
        }
        Some(())
    }

    /// Passes the outcomes and notes on as changes.
    pub fn write<E>(&self, mut write: impl FnMut(&Change<'_>) -> Result<(), E>) -> Result<(), E> {
        let queue = self.queue;
        let mut rest =
            self.oldest_first(self.kept).chain(self.oldest_first(self.finished)).peekable();
        while rest.peek().is_some() {
            let slots = Vec::from_iter(rest.by_ref().take(TOGETHER_MAX / 8));
            let jobs = Vec::from_iter(slots.iter().map(|it| it.0));
            write(&Change::JobsEnded { queue, jobs: changes::List::Values(&jobs) })?;
            // An outcome has labels only if all hosts know them.
            if slots.iter().any(|it| !it.2.is_empty()) {
                let labels = &mut Vec::new();
                for (.., label) in slots {
                    Label::read(label).unwrap_or_default().0.write(labels);
                }
                write(&Change::JobsLabelled { queue, count: jobs.len() as u32, labels })?;
            }
            for Job { id, is_kept, is_moving, .. } in jobs {
                for (what, _) in [(noted::KEPT, is_kept), (noted::MOVED_ON, is_moving)]
                    .into_iter()
                    .filter(|it| it.1)
                {
                    write(&Change::JobNoted { queue, id, what, attempt: 0, at_ms: 0, bytes: &[] })?;
                }
            }
        }
        self.notes.write(self.id, write)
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
        for _ in 0..ENTRIES {
            self.letters.pop_first();
        }
        self.notes.free_some() || self.has_other_letters()
    }
}
