//! Places the messages of a put. Before any message is stored, this module finds the duplicates and
//! chooses a log for each new message. Afterwards it describes the result.

use std::cell::Cell;
use std::fmt;
use std::rc::Rc;

use ringway_protocol::record::record_bytes;
use ringway_protocol::reply::{PutOutcome, PutRun, Receipt};
use ringway_protocol::{Level, Record, Records, Tags};

use super::control::tracking::Claims;
use super::dedup::Batch;
use super::leases::Consumer;
use super::queue::{Queue, lifetime_ms};
use crate::clock::Now;
use crate::containers::heap::{Heap, heap};
use crate::log::blobs::Naming;
use crate::log::changes::Stretch;
use crate::log::logs::{LOGS, SCHEDULED};
use crate::log::segment::NO_KEY;

/// Where one record of a batch goes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Placement {
    /// The record is stored in the log with this number: a priority, or the log of scheduled
    /// messages.
    Priority(usize),
    /// The record was stored before, with this sequence.
    Known(u64),
    /// The record has the id of an unfinished job, whose message has this sequence.
    Job(u64),
    /// The record has the same deduplication id as an earlier record of the batch, which has this
    /// index.
    SameAs(usize),
}

/// The records of a batch that go to one log. `bytes` is empty if the whole batch does. `keys` has
/// the slots of the records' keys.
#[derive(Debug, Default)]
pub(crate) struct Part {
    pub bytes: Vec<u8>,
    pub count: u32,
    pub keys: Vec<u32>,
    /// When each record is due, in nanoseconds of the monotonic clock, and whether this time
    /// follows changes of the wall clock.
    pub due: Vec<(u64, bool)>,
    /// The records with their own time to live: their index in this part, and that time in
    /// milliseconds.
    pub mortal: Vec<(u32, u64)>,
}

impl Part {
    fn clear(&mut self) {
        self.bytes.clear();
        self.count = 0;
        self.keys.clear();
        self.due.clear();
        self.mortal.clear();
    }
}

/// Reused memory for the work on one batch.
#[derive(Debug, Default)]
pub(crate) struct Scratch {
    pub placements: Vec<Placement>,
    /// The log to which the whole batch goes unchanged, if there is one.
    pub together: Option<usize>,
    pub parts: [Part; LOGS],
    /// A bit for each part that has records.
    used: u16,
    /// The sequence of the first message of each part, after the parts have been stored.
    pub firsts: [u64; LOGS],
    pub ids: Batch,
    pub claims: Claims,
    /// The connection that puts the batch, if it is known.
    pub putter: Option<Consumer>,
    /// The new records that refer to blobs.
    pub blobs: Vec<Naming>,
    /// The hash of each record's key.
    hashes: Vec<u64>,
    pub sequences: Vec<u64>,
    pub answer: Vec<Stretch>,
}

impl Scratch {
    /// Returns the numbers of the logs whose parts have records, in ascending order.
    #[inline]
    pub fn logs(&self) -> impl Iterator<Item = usize> + use<> {
        let mut left = self.used;
        std::iter::from_fn(move || {
            let first = std::num::NonZero::new(left)?.trailing_zeros();
            left &= left - 1;
            Some(first as usize)
        })
    }

    /// Returns how many records of a batch are not duplicates, and their bytes.
    pub fn new_messages(&self, records: Records<'_>) -> (u64, u64) {
        if self.together.is_some() {
            return (records.count().into(), records.as_bytes().len() as u64);
        }
        let (mut rest, mut new, mut bytes) = (records.as_bytes(), 0, 0);
        for placement in &self.placements {
            let length = record_bytes(rest);
            if matches!(placement, Placement::Priority(_)) {
                (new, bytes) = (new + 1, bytes + length as u64);
            }
            rest = &rest[length..];
        }
        (new, bytes)
    }
}

impl Queue {
    /// Decides where each record goes.
    pub fn decide(&mut self, records: Records<'_>, now: Now, scratch: &mut Scratch) {
        scratch.placements.clear();
        let tags = records.tags();
        scratch.together = Some(0);
        if !tags.meets(Tags::SCATTERING) {
            return;
        }
        let elsewhere = tags.meets(Tags::DELAY | Tags::AT | Tags::PRIORITY);
        let new = !self.read_ids(records, now, &mut scratch.ids)
            || scratch.ids.note(&mut self.memory().window, now.ms());
        if new && !elsewhere {
            return;
        }
        let window = (!new).then(|| &self.memory().window);
        let mut rest = records.iter();
        for index in 0..records.count() as usize {
            let mut placement = Placement::Priority(0);
            if elsewhere && let Some(record) = rest.next() {
                let traits = record.traits();
                let later = traits.delay_ms > 0 || traits.at_ms > now.wall_ms;
                placement =
                    Placement::Priority(if later { SCHEDULED } else { traits.priority.into() });
            }
            if let Some(window) = window
                && let Some(digest) = scratch.ids.digest(index)
            {
                if let Some(sequence) = window.find(digest, now.ms()) {
                    placement = Placement::Known(sequence);
                } else if let Some(first) = scratch.ids.earlier(index, digest) {
                    placement = Placement::SameAs(first);
                }
            }
            scratch.placements.push(placement);
        }
        let alike = |priority: usize| {
            scratch
                .placements
                .iter()
                .all(|placement| matches!(placement, Placement::Priority(it) if *it == priority))
        };
        scratch.together = match scratch.placements.first() {
            Some(Placement::Priority(priority)) if alike(*priority) => Some(*priority),
            _ => None,
        };
    }

    /// Gathers the records for each log. Ignores their keys unless `keyed` is true.
    pub fn gather(&mut self, records: Records<'_>, now: Now, scratch: &mut Scratch, keyed: bool) {
        scratch.logs().for_each(|log| scratch.parts[log].clear());
        scratch.used = scratch.together.map_or(0, |log| 1 << log);
        let has_sessions = keyed && records.tags().meets(Tags::SESSION);
        if let Some(priority) = scratch.together {
            let part = &mut scratch.parts[priority];
            // The part uses the bytes of the put itself.
            part.count = records.count();
            if priority == SCHEDULED {
                part.due.extend(records.iter().map(|record| due(&record, now)));
            } else if !records.tags().meets(Tags::SESSION | Tags::TIME_TO_LIVE) {
                if keyed && records.tags().meets(Tags::KEY) {
                    self.note_keys(records, &mut scratch.hashes, part);
                }
            } else {
                for (index, record) in records.iter().enumerate() {
                    self.note_traits(part, index as u32, record, keyed, has_sessions);
                }
            }
            return;
        }
        let mut rest = records.as_bytes();
        for (record, placement) in records.iter().zip(&scratch.placements) {
            let (bytes, after) = rest.split_at(record_bytes(rest));
            rest = after;
            let Placement::Priority(priority) = placement else { continue };
            let part = &mut scratch.parts[*priority];
            scratch.used |= 1 << priority;
            part.bytes.extend_from_slice(bytes);
            if *priority == SCHEDULED {
                part.due.push(due(&record, now));
            } else {
                self.note_traits(part, part.count, record, keyed, has_sessions);
            }
            part.count += 1;
        }
    }

    /// Notes the keys of a batch. All are hashed first, so that their lookups overlap.
    #[inline(never)]
    fn note_keys(&mut self, records: Records<'_>, hashes: &mut Vec<u64>, part: &mut Part) {
        let names = &mut self.keys().names;
        hashes.clear();
        for record in records.iter() {
            hashes.push(names.hash_of(record.key()));
        }
        names.append_slots(hashes, &mut part.keys, |_| ());
    }

    /// Notes the time to live of a record. Also notes its session or key, if `sessions` or `keys`
    /// is true.
    fn note_traits(
        &mut self,
        part: &mut Part,
        index: u32,
        record: Record<'_>,
        keys: bool,
        sessions: bool,
    ) {
        let traits = record.traits();
        if sessions && record.session().is_some() {
            part.keys.resize(index as usize, NO_KEY);
            part.keys.push(self.keys().slot_of(&record));
        } else if let Some(key) = traits.key.filter(|_| keys) {
            part.keys.resize(index as usize, NO_KEY);
            part.keys.push(self.keys().names.of(Some(key)));
        } else if !part.keys.is_empty() {
            part.keys.push(NO_KEY);
        }
        if let Some(ttl_ms) = lifetime_ms(0, traits.ttl_ms) {
            part.mortal.push((index, ttl_ms));
        }
    }
}

/// Returns when a record is due, in nanoseconds of the monotonic clock, and whether this time
/// follows changes of the wall clock.
pub(crate) fn due(record: &Record<'_>, now: Now) -> (u64, bool) {
    let traits = record.traits();
    let at = traits.at_ms > 0;
    let after_ms = if at { traits.at_ms.saturating_sub(now.wall_ms) } else { traits.delay_ms };
    (now.ns.saturating_add(after_ms.saturating_mul(1_000_000)), at)
}

/// Whether a put has been handled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Admission {
    /// The messages are stored, now or by an earlier put. [`Stored`] contains their sequences.
    Stored,
    /// The put waits for room, and its answer comes later.
    Held,
}

/// Where the messages of a put went. One value is reused for many puts.
#[derive(Debug, Default)]
pub struct Stored {
    first_sequence: u64,
    count: u32,
    duplicate: bool,
    /// The level at which these messages are stored.
    pub(crate) level: Level,
    /// The runs of messages. Empty if all messages have consecutive sequences and the same outcome,
    /// unless they are scheduled.
    runs: Vec<PutRun>,
    encoded: Vec<[u8; 16]>,
}

impl Stored {
    /// Creates an empty result.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the sequence of the first message.
    pub fn first_sequence(&self) -> u64 {
        self.first_sequence
    }

    /// Returns the number of messages.
    #[inline]
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Returns true if all messages were stored before.
    pub fn is_duplicate(&self) -> bool {
        self.duplicate
    }

    /// Returns runs of messages with consecutive sequences and the same outcome, in the order of
    /// the records.
    pub fn runs(&self) -> impl Iterator<Item = PutRun> {
        let outcome = if self.duplicate { PutOutcome::Duplicate } else { PutOutcome::Stored };
        let (first_sequence, count) = (self.first_sequence, self.count);
        let whole = self.runs.is_empty().then_some(PutRun { first_sequence, count, outcome });
        whole.into_iter().chain(self.runs.iter().copied())
    }

    /// Returns the sequence of the message with this index in the batch, or `None` if it was stored
    /// before.
    pub fn new_sequence(&self, mut index: u32) -> Option<u64> {
        for run in self.runs() {
            if index < run.count {
                let is_new = run.outcome != PutOutcome::Duplicate;
                return is_new.then_some(run.first_sequence + u64::from(index));
            }
            index -= run.count;
        }
        None
    }

    /// Returns true if all messages were stored now, with consecutive sequences.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.runs.is_empty() && !self.duplicate
    }

    /// Returns the number of messages that were not stored before.
    pub fn new_messages(&self) -> u64 {
        let new = self.runs().filter(|run| run.outcome != PutOutcome::Duplicate);
        new.map(|run| u64::from(run.count)).sum()
    }

    /// Returns the level at which these messages are stored.
    #[inline]
    pub fn level(&self) -> Level {
        self.level
    }

    /// Returns the receipt for the reply to a put.
    pub fn receipt(&mut self) -> Receipt<'_> {
        let level = self.level;
        if self.runs.is_empty() {
            return Receipt::plain(self.first_sequence, self.count, level, self.duplicate);
        }
        self.encoded.clear();
        self.encoded.extend(self.runs.iter().map(|run| run.to_bytes()));
        Receipt::of_runs(level, &self.encoded)
    }

    /// Sets the result to new messages with consecutive sequences.
    #[inline]
    pub(crate) fn set_whole(&mut self, first_sequence: u64, count: u32) {
        (self.first_sequence, self.count) = (first_sequence, count);
        self.duplicate = false;
        self.runs.clear();
    }

    /// Removes all messages from the result.
    pub(crate) fn clear(&mut self) {
        self.set_whole(0, 0);
    }

    /// Sets the result for a repeated batch from the remembered answer.
    pub(crate) fn repeat(&mut self, stretches: &[Stretch]) {
        self.clear();
        for stretch in stretches {
            for index in 0..u64::from(stretch.count) {
                self.add(stretch.first_sequence + index, PutOutcome::Duplicate);
            }
        }
        self.finish();
    }

    /// Adds a message.
    pub(crate) fn add(&mut self, sequence: u64, outcome: PutOutcome) {
        self.count += 1;
        match self.runs.last_mut() {
            Some(run)
                if run.outcome == outcome
                    && run.first_sequence + u64::from(run.count) == sequence =>
            {
                run.count += 1;
            }
            _ => self.runs.push(PutRun { first_sequence: sequence, count: 1, outcome }),
        }
    }

    /// Completes the result after the last message.
    pub(crate) fn finish(&mut self) {
        self.first_sequence = self.runs.first().map_or(0, |run| run.first_sequence);
        self.duplicate = self.runs.iter().all(|run| run.outcome == PutOutcome::Duplicate);
        if let [run] = self.runs[..]
            && run.outcome != PutOutcome::Scheduled
        {
            self.runs.clear();
        }
    }

    /// Returns the result in the form in which it is remembered.
    pub(crate) fn stretches(&self) -> impl Iterator<Item = Stretch> {
        self.runs().map(|run| {
            let PutRun { first_sequence, count, outcome } = run;
            Stretch { first_sequence, count, what: outcome as u32 }
        })
    }
}

/// The [`Scratch`] of all stores of a shard, which thus stays in the processor's cache.
#[derive(Clone, Default)]
pub(crate) struct SharedScratch(Rc<Cell<Option<Box<Scratch>>>>);

impl SharedScratch {
    /// Takes it out. A put within a put gets a new one.
    #[inline]
    pub fn take(&self) -> Box<Scratch> {
        self.0.take().unwrap_or_default()
    }

    #[inline]
    pub fn put_back(&self, scratch: Box<Scratch>) {
        self.0.set(Some(scratch));
    }

    pub fn free(&self) {
        self.0.set(None);
    }

    pub fn bytes(&self) -> usize {
        let scratch = self.0.take();
        let bytes = scratch.heap_bytes();
        self.0.set(scratch);
        bytes
    }
}

/// A store counts it only if it belongs to no shard.
impl Heap for SharedScratch {
    fn heap_bytes(&self) -> usize {
        if Rc::strong_count(&self.0) == 1 { self.bytes() } else { 0 }
    }
}

impl fmt::Debug for SharedScratch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SharedScratch")
    }
}

heap!(Scratch: placements, parts, ids, claims, blobs, hashes, sequences, answer);
heap!(Part: bytes, keys, due, mortal);
