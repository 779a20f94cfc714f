//! The sizes of a queue's jobs, the records that they need, and the return of their memory.

use std::ops::Range;

use ringway_requests::words::State;
use ringway_workflows::{Size, tree_bytes};

use super::notes::{NOTE_BYTES, Place};
use super::{Awaited, Job, Jobs, Slot, TOGETHER_MAX, letters};
use crate::log::cache::StoredRun;
use crate::log::events::News;
use crate::log::records::{NOTES, run_of};
use crate::log::segments::Segments;

/// Bytes of an outcome in a checkpoint with empty labels, and of the two changes around outcomes.
const OUTCOME_BYTES: usize = 49;
const OUTCOMES_BYTES: usize = 22;
/// Bytes of a job in the index and in the list of free slots, when these are full.
const INDEXED_BYTES: usize = 20;
/// A table with so many slots always stays.
const KEPT_SLOTS_MAX: usize = 16;
/// A table with more jobs is built again only while memory is short, since that takes a long turn.
const MOVED_MAX: usize = 65_536;
/// Consecutive records are joined up to so many bytes.
const RUN_BYTES_MAX: u64 = 1 << 20;

impl Jobs {
    pub fn heap_bytes(&self) -> usize {
        let lists = self.unrecorded.0.capacity() * size_of::<Job>()
            + self.unrecorded.1.capacity()
            + self.orphans.capacity() * size_of::<u128>()
            + self.news.capacity() * size_of::<News>();
        let trees = tree_bytes::<letters::Entry, ()>(self.letters.len())
            + tree_bytes::<u64, ()>(self.cancelling.len())
            + tree_bytes::<u128, Awaited>(self.awaited.len())
            + tree_bytes::<(u128, u64), ()>(self.shadowed.len())
            + tree_bytes::<u128, ()>(self.followed_orphans.as_ref().map_or(0, |it| it.len()));
        let notes = self.notes.open_size() + self.notes.history();
        self.table_bytes() + lists + trees + notes.heap + self.awaited_bytes
    }

    pub fn checkpoint_bytes(&self) -> u64 {
        (self.outcomes() + self.notes.open_size() + self.notes.history()).checkpoint as u64
    }

    /// Returns the part of [`Jobs::heap_bytes`] that finished jobs have, with their share of the
    /// free slots.
    pub fn history_heap_bytes(&self) -> usize {
        let of_job = self.table_bytes() / self.slots.len().max(1);
        of_job * self.finished_count
            + tree_bytes::<letters::Entry, ()>(self.letters.len())
            + self.notes.history().heap
    }

    pub fn history_checkpoint_bytes(&self) -> u64 {
        self.history().checkpoint as u64
    }

    /// Returns the size of the finished jobs, which falls with each one that is forgotten.
    pub fn history(&self) -> Size {
        if self.finished_count == 0 {
            Size::default()
        } else {
            self.outcomes() + self.notes.history()
        }
    }

    fn table_bytes(&self) -> usize {
        self.slots.bytes() + self.index.bytes() + self.label_capacity
    }

    fn outcomes(&self) -> Size {
        let (count, labels) = (self.finished_count, self.label_bytes);
        let letters = tree_bytes::<letters::Entry, ()>(self.letters.len());
        let changes = count.div_ceil(TOGETHER_MAX / 8) * OUTCOMES_BYTES + self.marks * NOTE_BYTES;
        let heap = count * (size_of::<Slot>() + INDEXED_BYTES) + labels + letters;
        Size::new(heap, count * OUTCOME_BYTES + labels + changes)
    }

    /// Returns true if [`Jobs::review_size`] has work, or may get some without a further timer.
    pub fn may_shrink(&self) -> bool {
        let (slots, len) = (self.slots.slots(), self.slots.len());
        slots > KEPT_SLOTS_MAX && (self.are_any_unfinished() || slots > 2 * len)
    }

    /// Builds the table again if it has not needed half of its slots since the last call.
    pub fn review_size(&mut self, segments: &mut Segments) {
        let needed = std::mem::take(&mut self.peak_len).max(self.slots.len());
        if self.slots.slots() > KEPT_SLOTS_MAX.max(2 * needed) && needed <= MOVED_MAX {
            self.renumber();
        }
        self.note_size(segments);
    }

    /// Builds the table again if few of its slots are in use.
    pub fn shrink_now(&mut self) {
        if self.slots.slots() > KEPT_SLOTS_MAX.max(4 * self.slots.len()) {
            self.renumber();
        }
    }

    pub fn note_size(&mut self, segments: &mut Segments) {
        let bytes = self.heap_bytes();
        segments.note_size(&mut self.peak_bytes, bytes);
    }

    /// Moves the notes of finished jobs to the log, if there is one.
    #[inline]
    pub fn pack(&mut self, segments: &mut Segments) {
        if self.notes.has_unpacked() && !segments.changes.follows {
            self.notes.pack(self.id, segments);
        }
    }

    pub fn run_of(&self, place: Place) -> StoredRun {
        run_of(self.id, NOTES, place.record())
    }

    /// Returns all records, in order.
    pub fn record_runs(&self) -> Vec<StoredRun> {
        let mut runs = self.notes.records();
        runs.dedup_by(|next, run| {
            let is_joined = run.end == next.start && run.end - run.start < RUN_BYTES_MAX;
            run.end = if is_joined { next.end } else { run.end };
            is_joined
        });
        runs.into_iter().map(|run| run_of(self.id, NOTES, run)).collect()
    }

    /// Removes the records that a repair cannot read, and returns the ids of their finished jobs. A
    /// job that is done is forgotten, or it would seem to have had no result.
    pub fn lose_records(&mut self, is_lost: impl Fn(&Range<u64>) -> bool) -> Vec<String> {
        let lost = Vec::from_iter(self.notes.all_places().filter(|it| is_lost(&it.1.record())));
        let mut ids = Vec::new();
        for (id, place) in lost {
            self.notes.remove_place(id, place);
            let Some(slot) = self.find(id) else { continue };
            ids.push(String::from_utf8_lossy(self.label(slot).id).into_owned());
            if self[slot].state == State::Done {
                self.notes.take(id);
                self.remove(slot);
            }
        }
        ids.dedup();
        ids
    }
}
