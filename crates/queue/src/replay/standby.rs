//! Keeps the keys, tenants, jobs and instances of a store indexed while it applies changes, so that
//! [`Store::lead`] takes no longer with a backlog.
//!
//! Changes do not record the indexes. A standby derives them from the messages that each change
//! names. A store that never leads, such as that of a checkpoint, saves this work and its memory.

use ringway_protocol::{Records, Tags};

use crate::clock::Now;
use crate::log::piece::Piece;
use crate::log::segments::Segments;
use crate::state::groups::GroupSlot;
use crate::state::placements::Scratch;
use crate::state::queue::Queue;
use crate::store::Store;

impl Store {
    /// Combines [`Store::keep_outlines`] and [`Store::keep_indexes`], for a host that follows.
    pub fn stand_by(&mut self) {
        self.keep_outlines();
        self.keep_indexes();
    }

    /// Makes the store a standby. Call it before the first [`Store::apply`]. A standby cannot
    /// [write its state](Store::write_state).
    pub fn keep_indexes(&mut self) {
        debug_assert!(!self.segments.changes.ignores_keys(), "earlier keys would be missing");
        self.segments.changes.is_standby = true;
    }

    /// Notes the attributes of records that are about to be appended at a sequence.
    pub(super) fn gather_again(
        &mut self,
        slot: u32,
        sequence: u64,
        records: Records<'_>,
        now: Now,
        scratch: &mut Scratch,
    ) {
        let queue = self.catalog.at_mut(slot);
        // The leader admits groups and puts by the size of its tables, which it shrinks here too.
        let is_standby = self.segments.changes.is_standby;
        if is_standby {
            queue.rest(&mut self.segments, &mut self.discarded);
        }
        queue.note_tags(records.tags());
        if is_standby {
            queue.review_tenants(&self.segments, records.count(), &mut self.discarded);
        }
        let changes = &mut self.segments.changes;
        queue.gather(records, now, scratch, changes.is_standby);
        if !changes.is_standby && records.tags().meets(Tags::KEY | Tags::SESSION) {
            changes.keyed.insert(slot);
        }
        if records.tags().meets(Tags::ID)
            && let Some(jobs) = queue.jobs_in(None).filter(|jobs| jobs.are_followed())
        {
            (sequence..).zip(records.iter()).for_each(|(at, it)| jobs.enter(&it, at));
        }
    }

    /// Shrinks the table of keys before a further group copies its size. The leader has admitted
    /// the group by its own table, which it may have shrunk or restored since a burst.
    pub(super) fn prepare_for_group(&mut self, slot: u32) {
        let queue = self.catalog.at_mut(slot);
        if self.segments.changes.is_standby && queue.has_sparse_keys() {
            queue.renumber_keys(&mut self.segments, &mut self.discarded);
            while !self.discarded.is_empty() {
                self.discarded.free_some();
            }
        }
    }

    /// Does the work on the indexes that consecutive changes of a queue share.
    pub(super) fn complete_index(&mut self, slot: u32) {
        let Some(queue) = self.catalog.find(slot) else { return };
        let is_indexed = (queue.keys.is_some() || queue.control.is_some()) && queue.has_cursors();
        if let Some(entry) = self.workflows.lend(&mut self.catalog, slot) {
            entry.workflow.keep_index();
        }
        if !is_indexed {
            return;
        }
        let queue = self.catalog.at_mut(slot);
        queue.list_by_tenant(&mut self.segments, u32::MAX);
        for group in 0..queue.groups.places() {
            if queue.groups.get(group).is_some() {
                queue.let_urgent_pass(&self.segments, group, u32::MAX);
            }
        }
        queue.update_jobs(&self.segments, &self.leases);
    }

    /// Returns those of some messages whose letters are pending, if the store is a standby.
    pub(super) fn indexed_pending(&self, holder: GroupSlot, messages: &Piece) -> Vec<Piece> {
        let queue = self.catalog.at(holder.slot);
        let delayed = queue.groups.get(holder.group).and_then(|it| it.delayed.as_deref());
        let delayed = delayed.filter(|it| self.segments.changes.is_standby && it.has_pending());
        let Some(delayed) = delayed else { return Vec::new() };
        let pending = (messages.sequence..messages.end()).filter(|it| delayed.is_pending(*it));
        pending.filter_map(|sequence| queue.message(&self.segments, sequence)).collect()
    }
}

impl Queue {
    /// Frees the keys and ids of messages whose letters become pending.
    pub(super) fn unindex_pending(&mut self, segments: &Segments, group: usize, piece: &Piece) {
        self.free_keys(segments, group, piece, true);
        self.jobs_in(Some(group)).into_iter().for_each(|jobs| jobs.leave_all(segments, piece));
    }

    /// Undoes that for a message that is in flight again.
    pub(super) fn index_again(&mut self, segments: &mut Segments, group: usize, one: &Piece) {
        self.need_key_again(segments, group, one);
        if let Some(jobs) = self.jobs_in(Some(group)).filter(|jobs| jobs.are_followed()) {
            jobs.enter(&segments.traits_of(one), one.sequence);
        }
    }

    /// Returns false between the change that creates a group and the one with its cursors.
    fn has_cursors(&self) -> bool {
        let cursors = &self.logs.first.cursors;
        self.groups.iter().all(|(group, _)| group < cursors.len() && cursors.at(group).active)
    }
}
