//! What workers and users have said about the jobs of a queue: errors, progress and results.
//!
//! The notes of a finished job are *packed*: they become [records](crate::log::records) in the log,
//! and only their places stay in memory. The result has a record of its own, which a list of jobs
//! need not read. A job that runs again keeps the records with its earlier errors.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use ringway_protocol::bytes::Reader;
use ringway_protocol::{QueueId, Rejection};
use ringway_requests::words::Failure;
use ringway_workflows::{RUN_BYTES, Size, tree_bytes};

use super::noted;
use crate::containers::pages::{ENTRIES, Table};
use crate::limits::JOB_ERRORS_MAX;
use crate::log::changes::{Change, Field};
use crate::log::records::NOTES;
use crate::log::segments::Segments;

/// What a record has: the errors and the progress, the result, or errors of an earlier run.
const REPORTS: u8 = 0;
pub(crate) const RESULT: u8 = 1;
pub(super) const EARLIER: u8 = 2;

/// Bytes of a [`Change::JobNoted`] without content, and of a [`Change::JobPacked`].
pub(super) const NOTE_BYTES: usize = 38;
const PACKED_BYTES: usize = 34;
/// Maximum number of jobs that one call packs.
const PACKED_PER_CALL_MAX: usize = 1_024;

const DAMAGED: &str = "its errors are damaged on the disk: the server's log names the place";

/// The fields of a [`Change::JobNoted`]: its kind, attempt, time and content.
pub(super) type Note<'a> = (u8, u32, u64, &'a [u8]);

/// The notes about one job.
#[derive(Clone, Default, Debug)]
pub(crate) struct Notes {
    pub errors: Vec<Failure>,
    pub progress: Option<Box<[u8]>>,
    pub result: Option<Box<[u8]>>,
    pub dropped_result_bytes: u64,
}

impl Notes {
    fn add(&mut self, (what, attempt, at_ms, bytes): Note<'_>) {
        match what {
            noted::ERROR => {
                let error = String::from_utf8_lossy(bytes).into();
                self.errors.drain(..(self.errors.len() + 1).saturating_sub(JOB_ERRORS_MAX));
                self.errors.reserve_exact(1);
                self.errors.push(Failure { attempt, at_ms, error });
            }
            noted::PROGRESS => self.progress = Some(bytes.into()),
            noted::RESULT => self.result = Some(bytes.into()),
            _ => self.dropped_result_bytes = at_ms,
        }
    }

    fn iter(&self) -> impl Iterator<Item = Note<'_>> {
        let errors = self.errors.iter();
        let errors = errors.map(|it| (noted::ERROR, it.attempt, it.at_ms, it.error.as_bytes()));
        let dropped = self.dropped_result_bytes;
        let more = [
            self.progress.as_deref().map(|bytes| (noted::PROGRESS, 0, 0, bytes)),
            self.result.as_deref().map(|bytes| (noted::RESULT, 0, 0, bytes)),
            (dropped > 0).then_some((noted::DROPPED_RESULT, 0, dropped, &[])),
        ];
        errors.chain(more.into_iter().flatten())
    }

    fn size(&self) -> Size {
        let list = Size::new(self.errors.capacity() * size_of::<Failure>(), 0);
        self.iter().fold(list, |sum, (.., it)| sum + Size::new(it.len(), NOTE_BYTES + it.len()))
    }
}

/// The place of a record, and what it has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub position: u64,
    pub length: u32,
    pub what: u8,
}

impl Place {
    pub fn record(self) -> Range<u64> {
        self.position..self.position.saturating_add(self.length.into())
    }
}

/// Notes in memory, by the hashes of their ids.
#[derive(Default, Debug)]
struct Resident {
    all: BTreeMap<u128, Notes>,
    size: Size,
}

impl Resident {
    fn size(&self) -> Size {
        self.size + Size::new(tree_bytes::<u128, Notes>(self.all.len()), 0)
    }

    fn take(&mut self, id: u128) -> Option<Notes> {
        let notes = self.all.remove(&id)?;
        self.size = self.size - notes.size();
        if self.all.is_empty() {
            // An emptied tree would keep its root, which has a kilobyte.
            self.all = BTreeMap::new();
        }
        Some(notes)
    }

    fn insert(&mut self, id: u128, notes: Notes) {
        self.size = self.size + notes.size();
        if let Some(old) = self.all.insert(id, notes) {
            self.size = self.size - old.size();
        }
    }
}

/// The halves of an id's hash, which need less padding than the whole, and a position.
type PlaceKey = (u64, u64, u64);

fn key(id: u128, position: u64) -> PlaceKey {
    ((id >> 64) as u64, id as u64, position)
}

fn entry((&(high, low, position), &(length, what)): (&PlaceKey, &(u32, u8))) -> (u128, Place) {
    ((u128::from(high) << 64) | u128::from(low), Place { position, length, what })
}

/// The notes of a queue.
#[derive(Default, Debug)]
pub(crate) struct NoteTable {
    /// Those of unfinished jobs, and those of finished ones that are not packed.
    open: Resident,
    ended: Resident,
    pub cancelled: BTreeSet<u128>,
    places: BTreeMap<PlaceKey, (u32, u8)>,
    stored_bytes: usize,
    /// The position of the next record. No position is used twice.
    next_position: u64,
}

impl NoteTable {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.open.all.len() + self.ended.all.len() + self.cancelled.len() + self.places.len() == 0
    }

    #[inline]
    pub fn contains(&self, id: u128) -> bool {
        !self.is_empty()
            && (self.resident(id).is_some()
                || self.cancelled.contains(&id)
                || self.places(id).next().is_some())
    }

    /// Returns the ids with notes, some of them several times.
    pub fn ids(&self) -> impl Iterator<Item = u128> {
        let resident = self.open.all.keys().chain(self.ended.all.keys()).chain(&self.cancelled);
        resident.copied().chain(self.all_places().map(|(id, _)| id))
    }

    /// Returns the size of all but the [history](NoteTable::history).
    pub fn open_size(&self) -> Size {
        let (marks, end) = (self.cancelled.len(), usize::from(self.next_position > 0) * RUN_BYTES);
        self.open.size() + Size::new(tree_bytes::<u128, ()>(marks), marks * NOTE_BYTES + end)
    }

    /// Returns the size of the records, and of the notes of finished jobs.
    pub fn history(&self) -> Size {
        let heap = tree_bytes::<PlaceKey, (u32, u8)>(self.places.len());
        let checkpoint = self.places.len() * (PACKED_BYTES + RUN_BYTES);
        self.ended.size() + Size { heap, checkpoint, stored: self.stored_bytes }
    }

    /// Returns the bytes of the notes that are in memory.
    #[inline]
    pub fn resident_bytes(&self) -> usize {
        self.open.size.checkpoint + self.ended.size.checkpoint
    }

    /// Returns the records of a job, the oldest first.
    pub fn places(&self, id: u128) -> impl DoubleEndedIterator<Item = Place> {
        self.places.range(key(id, 0)..=key(id, u64::MAX)).map(|it| entry(it).1)
    }

    pub fn all_places(&self) -> impl Iterator<Item = (u128, Place)> {
        self.places.iter().map(entry)
    }

    /// Returns the positions of all records, in order.
    pub fn records(&self) -> Vec<Range<u64>> {
        let mut records = Vec::from_iter(self.all_places().map(|(_, place)| place.record()));
        records.sort_unstable_by_key(|record| record.start);
        records
    }

    /// Returns the notes of a job, as far as they are in memory or `read` has their records.
    pub fn of(&self, id: u128, read: impl Fn(Place) -> Option<Rc<[u8]>>) -> Notes {
        let mut notes = Notes::default();
        for (place, record) in self.places(id).filter_map(|it| Some((it, read(it)?))) {
            if record.is_empty() && place.what != RESULT {
                notes.add((noted::ERROR, 0, 0, DAMAGED.as_bytes()));
            }
            let mut reader = Reader::new(&record);
            while let Ok(note) = read_note(&mut reader) {
                if place.what != EARLIER || note.0 == noted::ERROR {
                    notes.add(note);
                }
            }
        }
        self.resident(id).into_iter().flat_map(Notes::iter).for_each(|note| notes.add(note));
        notes
    }

    pub fn add(&mut self, id: u128, note: Note<'_>, is_finished: bool) {
        let table = if is_finished { &mut self.ended } else { &mut self.open };
        let mut notes = table.take(id).unwrap_or_default();
        notes.add(note);
        table.insert(id, notes);
    }

    /// Notes that a job has finished.
    #[inline]
    pub fn end(&mut self, id: u128) {
        if !self.open.all.is_empty()
            && let Some(notes) = self.open.take(id)
        {
            self.ended.insert(id, notes);
        }
    }

    /// Removes the notes of a job. Returns what a later run of it keeps.
    pub fn take(&mut self, id: u128) -> Inherited {
        let notes = self.open.take(id).or(self.ended.take(id)).unwrap_or_default();
        let mut places = Vec::from_iter(self.places(id));
        places.iter().for_each(|place| self.remove_place(id, *place));
        places.retain(|place| place.what != RESULT);
        places.drain(..places.len().saturating_sub(JOB_ERRORS_MAX));
        Inherited { errors: notes.errors, places, is_cancelled: self.cancelled.remove(&id) }
    }

    /// Keeps only the errors of a job that runs again.
    pub fn replay(&mut self, id: u128) {
        let Inherited { errors, places, .. } = self.take(id);
        places.into_iter().for_each(|it| self.add_place(id, Place { what: EARLIER, ..it }));
        if !errors.is_empty() {
            self.open.insert(id, Notes { errors, ..Notes::default() });
        }
    }

    /// Adds a record. Those of the latest run replace the notes in memory.
    pub fn add_place(&mut self, id: u128, place: Place) {
        if place.what != EARLIER {
            self.ended.take(id);
        }
        let old = self.places.insert(key(id, place.position), (place.length, place.what));
        self.stored_bytes += place.length as usize;
        self.stored_bytes -= old.map_or(0, |(length, _)| length as usize);
        self.continue_at(place.record().end);
    }

    pub fn remove_place(&mut self, id: u128, place: Place) {
        let old = self.places.remove(&key(id, place.position));
        self.stored_bytes -= old.map_or(0, |(length, _)| length as usize);
    }

    pub fn continue_at(&mut self, position: u64) {
        self.next_position = self.next_position.max(position);
    }

    #[inline]
    pub fn has_unpacked(&self) -> bool {
        !self.ended.all.is_empty()
    }

    /// Packs the notes of some finished jobs, whose ends must be recorded.
    pub fn pack(&mut self, whole: QueueId, segments: &mut Segments) {
        let (queue, mut record) = (whole.slot() as u32, Vec::new());
        for _ in 0..if segments.stores_history(queue) { PACKED_PER_CALL_MAX } else { 0 } {
            let has_room = segments.changes.journal.has_history_room();
            let Some(&id) = self.ended.all.keys().next().filter(|_| has_room) else { break };
            let notes = self.ended.take(id).unwrap_or_default();
            for what in [REPORTS, RESULT] {
                record.clear();
                let own = notes.iter().filter(|it| (it.0 == noted::RESULT) == (what == RESULT));
                own.for_each(|note| write_note(note, &mut record));
                let (position, length) = (self.next_position, record.len() as u32);
                if length > 0 {
                    segments.store_record(whole, NOTES, position, &record);
                    segments.changes.record(|| Change::JobPacked {
                        queue,
                        id,
                        what,
                        position,
                        length,
                    });
                    self.add_place(id, Place { position, length, what });
                }
            }
        }
    }

    /// Passes the notes on as changes, which follow those of the outcomes.
    pub fn write<E>(
        &self,
        queue: QueueId,
        mut write: impl FnMut(&Change<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let end = (self.next_position > 0).then_some(self.next_position..self.next_position);
        for Range { start: position, end } in self.records().into_iter().chain(end) {
            let length = (end - position) as u32;
            write(&Change::OutlinedHistory { queue, kind: NOTES, position, length })?;
        }
        let queue = queue.slot() as u32;
        for (id, Place { position, length, what }) in self.all_places() {
            write(&Change::JobPacked { queue, id, what, position, length })?;
        }
        let resident = self.open.all.iter().chain(&self.ended.all);
        let notes = resident.flat_map(|(id, notes)| notes.iter().map(|note| (*id, note)));
        let marks = self.cancelled.iter().map(|id| (*id, (noted::CANCELLED, 0, 0, &[][..])));
        notes.chain(marks).try_for_each(|(id, (what, attempt, at_ms, bytes))| {
            write(&Change::JobNoted { queue, id, what, attempt, at_ms, bytes })
        })
    }

    fn resident(&self, id: u128) -> Option<&Notes> {
        self.open.all.get(&id).or_else(|| self.ended.all.get(&id))
    }
}

/// The notes that a job passes on to its next run, or to its letter.
#[derive(Default, Debug)]
pub(crate) struct Inherited {
    pub errors: Vec<Failure>,
    pub places: Vec<Place>,
    pub is_cancelled: bool,
}

fn write_note((what, attempt, at_ms, bytes): Note<'_>, out: &mut Vec<u8>) {
    what.write(out);
    attempt.write(out);
    at_ms.write(out);
    bytes.write(out);
}

fn read_note<'a>(reader: &mut Reader<'a>) -> Result<Note<'a>, Rejection> {
    Ok((reader.u8()?, reader.u32()?, reader.u64()?, Field::read(reader)?))
}

impl Table for NoteTable {
    fn free_some(&mut self) -> bool {
        (0..ENTRIES).for_each(|_| _ = self.cancelled.pop_first());
        self.open.all.free_some() || self.ended.all.free_some() || self.places.free_some()
    }
}
