//! Removes messages one by one. Scheduled messages are cancelled. Ready, blocked and delayed
//! messages are removed from every group. Leased messages stay.
//!
//! All removable messages are found before the first one is removed. Otherwise, removing a message
//! could make the next message with its key ready, although that message is to be removed as well.

use ringway_protocol::reply::Removal;
use ringway_protocol::{QueueId, Rejection};

use crate::clock::Now;
use crate::log::changes::Change;
use crate::log::logs::{LOGS, SCHEDULED, priority_of};
use crate::log::piece::{FreeRun, Piece};
use crate::log::segment::NO_KEY;
use crate::log::segments::Segments;
use crate::state::control::tracking;
use crate::state::ending::Ending;
use crate::state::groups::{Group, GroupSlot};
use crate::state::queue::Queue;
use crate::store::Store;

impl Store {
    /// Removes messages by their sequences. A message counts as missing if it is unknown, gone, or
    /// leased by some group. Visits segments.
    pub fn remove(
        &mut self,
        id: QueueId,
        sequences: impl Iterator<Item = u64>,
    ) -> Result<Removal, Rejection> {
        self.remove_as(id, sequences, Ending::Removed)
    }

    /// Like [`Store::remove`], for any reason.
    pub(crate) fn remove_as(
        &mut self,
        id: QueueId,
        sequences: impl Iterator<Item = u64>,
        ending: Ending,
    ) -> Result<Removal, Rejection> {
        let queue = self.catalog.get_mut(id)?;
        let mut wanted: Vec<u64> = sequences.collect();
        let named = wanted.len();
        wanted.sort_unstable();
        wanted.dedup();
        let places = queue.removable(&self.segments, &wanted);
        if !places.is_empty() {
            queue.remove_all(&mut self.segments, &places, ending, |group: &mut Group, count| {
                group.counters.removed += u64::from(count);
            });
            queue.check();
            self.stir(id, self.uses.clock_ns);
            self.offer_all(id);
        }
        let removed = places.len() as u32;
        Ok(Removal { removed, missing: named as u32 - removed })
    }

    /// Takes a message out of a group for which it waits, and tells whether it keeps its key busy.
    /// Returns `None` if a lease or a purge has it, or the group is done with it.
    pub(crate) fn take_out(&mut self, holder: GroupSlot, sequence: u64) -> Option<(Piece, bool)> {
        let (queue, group) = (self.catalog.at_mut(holder.slot), holder.group);
        let one = queue
            .message(&self.segments, sequence)
            .filter(|_| priority_of(sequence) != SCHEDULED)?;
        let unseen =
            (sequence + 1).saturating_sub(queue.logs.of_mut(sequence).cursors.at(group).sequence);
        queue.pass_unseen(&mut self.segments, group, priority_of(sequence), unseen);
        let (holder, segments) = (queue.groups.at_mut(group), &self.segments);
        let returned =
            queue.logs.of_mut(sequence).cursors.at_mut(group).remove_returned(segments, sequence);
        let claimed = returned.or_else(|| holder.delayed.as_mut()?.remove(segments, sequence));
        let key = segments[one.segment].key_of(sequence);
        let one = claimed.or_else(|| holder.keys.remove(key, sequence, segments))?;
        Some((one, claimed.is_some()))
    }

    /// Removes a message whose end was reported from each group for which it waits. A pending
    /// letter stays.
    pub(crate) fn remove_where_waiting(&mut self, id: QueueId, sequence: u64, now: Now) {
        let slot = id.slot() as u32;
        for group in self.catalog.at(slot).groups.indices() {
            if !self.catalog.at(slot).groups.at(group).is_pending(sequence)
                && let Some((one, claimed)) = self.take_out(GroupSlot { slot, group }, sequence)
            {
                self.catalog.at_mut(slot).groups.at_mut(group).counters.removed += 1;
                self.callers.told.remove(&(id, group, sequence));
                self.end(GroupSlot { slot, group }, &one, claimed, Ending::Withdrawn);
                self.stir(id, now.ns);
                self.offer(id, group);
            }
        }
    }
}

impl Queue {
    /// Returns the locations of the `wanted` messages that can be removed. `wanted` must be in
    /// ascending order.
    pub(crate) fn removable(&self, segments: &Segments, wanted: &[u64]) -> Vec<FreeRun> {
        let (mut places, mut hint) = (Vec::new(), None);
        for sequence in wanted.iter().copied() {
            let priority = priority_of(sequence);
            let Some(log) = (priority < LOGS).then(|| self.logs.get(priority)).flatten() else {
                continue;
            };
            if sequence >= log.next_sequence() {
                continue;
            }
            let known = hint.filter(|(of, _)| *of == priority).map(|(_, slot)| slot);
            let Some(slot) = log.find_from(segments, known, sequence) else { continue };
            hint = Some((priority, slot));
            let segment = &segments[slot];
            let there = segment.first_sequence <= sequence && !segment.is_gone(sequence);
            if there && (priority == SCHEDULED || self.is_free(segment, log, sequence)) {
                places.push(FreeRun { sequence, slot, count: 1 });
            }
        }
        places
    }

    /// Removes the messages at `places`, which must be removable and in ascending order. For each
    /// group in which some of them were waiting, calls `count` with the group and their number.
    pub fn remove_all(
        &mut self,
        segments: &mut Segments,
        places: &[FreeRun],
        ending: Ending,
        count: impl Fn(&mut Group, u32),
    ) {
        for group in self.groups.iter_mut().filter(|group| group.keys.count > 0) {
            let messages = places.iter().flat_map(|place| {
                let segment = &segments[place.slot];
                (place.sequence..).zip(segment.keys(segment.index(place.sequence), place.count))
            });
            let dropped =
                messages.filter(|(at, key)| group.keys.drop_aside(**key, *at, &*segments));
            let dropped = dropped.count() as u32;
            count(group, dropped);
        }
        for place in places {
            if self.control.is_some() || self.has_headers && ending != Ending::Withdrawn {
                let piece = segments.piece(place.slot, place.sequence, place.count);
                self.end_tried_jobs(segments, &piece, ending);
                self.report_end(segments, None, &piece, ending);
            }
            if priority_of(place.sequence) == SCHEDULED {
                self.counters.removed += u64::from(place.count);
            } else {
                self.leave_cursors(segments, place, &count);
            }
            self.logs.of_mut(place.sequence).remove_run(segments, place);
        }
        if !self.logs.is_single() {
            self.logs.shrink(segments);
        }
    }

    /// Ends the jobs among these messages that have had attempts, which only their group knows.
    fn end_tried_jobs(&mut self, segments: &mut Segments, piece: &Piece, ending: Ending) {
        let (first, priority) = (piece.sequence, priority_of(piece.sequence));
        let Some(jobs) = self.known_jobs().filter(|_| priority != SCHEDULED) else { return };
        let is_within = |it: &Piece| it.sequence < piece.end();
        let returned = self.logs.at(priority).cursors.at(jobs.group).returned_from(segments, first);
        let delayed = self.groups.at(jobs.group).delayed.iter().flat_map(|it| it.from(first));
        let tried =
            returned.take_while(is_within).chain(delayed.map(|it| it.0).take_while(is_within));
        for it in Vec::from_iter(tried) {
            let (from, until) = (it.sequence.max(first), it.end().min(piece.end()));
            if from < until {
                let part = segments.piece(piece.segment, from, (until - from) as u32);
                tracking::end(
                    self.jobs(),
                    segments,
                    &Piece { deliveries: it.deliveries, ..part },
                    ending.state(),
                    None,
                );
            }
        }
    }

    /// Removes messages from the groups in which they are waiting, and releases their keys.
    fn leave_cursors(
        &mut self,
        segments: &Segments,
        place: &FreeRun,
        count: &impl Fn(&mut Group, u32),
    ) {
        let segment = &segments[place.slot];
        let slots = segment.keys(segment.index(place.sequence), place.count);
        let keys = || slots.iter().copied().filter(|key| *key != NO_KEY);
        for index in 0..self.groups.places() {
            if self.groups.get(index).is_none() {
                continue;
            }
            let cursor = self.logs.of_mut(place.sequence).cursors.at_mut(index);
            if !cursor.active || cursor.start > place.sequence {
                continue;
            }
            if cursor.sequence <= place.sequence {
                if cursor.awaits(place.sequence) {
                    let group = self.groups.at_mut(index);
                    count(group, place.count);
                    keys().for_each(|key| group.keys.finish(key));
                }
                continue;
            }
            for sequence in place.sequence..place.end() {
                if self.withdraw(segments, index, place.slot, sequence) {
                    count(self.groups.at_mut(index), 1);
                }
            }
        }
    }

    /// Removes a message that was returned to a group, perhaps with a delay, and releases its key.
    /// Returns false if the message was not there.
    fn withdraw(&mut self, segments: &Segments, index: usize, slot: u32, sequence: u64) -> bool {
        let cursor = self.logs.of_mut(sequence).cursors.at_mut(index);
        let returned = cursor.remove_returned(segments, sequence).is_some();
        let group = self.groups.at_mut(index);
        let delayed = group.delayed.as_deref_mut();
        if !returned && delayed.is_none_or(|of| of.remove(segments, sequence).is_none()) {
            return false;
        }
        let key = segments[slot].key_of(sequence);
        if key != NO_KEY
            && let Some(next) =
                group.keys.finish_claimed(key, sequence, self.options.priority, segments)
        {
            self.let_follow(segments, index, next);
        }
        true
    }

    /// Marks the newest message of a log as done for all groups but one. It must not have been
    /// delivered yet.
    pub(crate) fn leave_to(&mut self, segments: &mut Segments, group: usize, sequence: u64) {
        let (queue, index) = (self.id.slot() as u32, group as u16);
        segments.changes.record(|| Change::Reserved { queue, group: index, sequence });
        let (priority, others) = (priority_of(sequence), self.groups.places());
        for other in (0..others).filter(|other| *other != group) {
            if self.groups.get(other).is_none() {
                continue;
            }
            let log = self.logs.at_mut(priority);
            if log.cursors.at(other).sequence > sequence {
                // A standby has listed it for its tenant already.
                let one = self.take_passed(segments, other, sequence, 1);
                one.iter().for_each(|one| self.settle(segments, other, one, true));
                continue;
            }
            let slot = log.slot_of_newest(segments);
            let (offset, cursor) = (segments[slot].offset_of(sequence), log.cursors.at_mut(other));
            let bytes = segments[slot].span(offset, 1);
            if (cursor.segment, cursor.sequence) == (slot, sequence) {
                cursor.offset = offset;
                cursor.step(1, bytes);
            } else {
                cursor.skip(sequence);
            }
            let piece = Piece { bytes, ..Piece::unseen(sequence, slot, offset, 1) };
            self.settle(segments, other, &piece, false);
        }
    }
}
