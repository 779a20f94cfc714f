//! Applies changes of messages after a loss, one message at a time. A leased message stays ready in
//! the store, since the end of its lease may be lost.

use ringway_protocol::{LeaseId, QueueId, Records, Tags};

use super::Salvage;
use crate::clock::Now;
use crate::containers::slab::NIL;
use crate::log::cache::{Key, StoredRun};
use crate::log::changes::Change;
use crate::log::changes::returned::unpack;
use crate::log::changes::series::Counted;
use crate::log::logs::{LOGS, SCHEDULED, priority_of};
use crate::log::piece::Piece;
use crate::log::segment::Segment;
use crate::state::groups::GroupSlot;

/// A lease that the store does not have.
#[derive(Debug)]
pub(super) struct Leased {
    holder: GroupSlot,
    /// The sequence of each message, unless it has left the lease.
    messages: Vec<Option<u64>>,
}

impl Salvage {
    /// Takes over the leases of the store.
    pub(super) fn take_leases(&mut self) {
        let all = self.store.leases.iter_from(0).filter(|(_, lease)| lease.queue != NIL);
        for (slot, id, holder) in Vec::from_iter(all.map(|(slot, it)| (slot, it.id, it.holder()))) {
            let (mut messages, now) = (Vec::new(), self.store.segments.changes.now);
            while self.store.leases.slot(id).is_some() {
                let released = self.store.release_again(slot, messages.len() as u32, 1).pop();
                messages.push(released.map(|piece| piece.sequence));
                released.into_iter().for_each(|it| self.store.give_back_again(holder, it, now));
            }
            self.leases.insert(id.0, Leased { holder, messages });
        }
    }

    /// Returns true if the log of a run's queue ends before the run.
    pub fn lacks(&self, run: StoredRun) -> bool {
        let Key::Log(id, log) = run.key else { return false };
        let queue = self.store.catalog.find(QueueId(id).slot() as u32);
        let log = queue.and_then(|queue| queue.logs.get(log.into()));
        queue.is_none_or(|queue| queue.id.0 == id)
            && !self.omissions.queues.contains(&QueueId(id))
            && log.is_none_or(|log| log.next_sequence() <= run.first)
    }

    /// Appends the intact records of such a run, whose changes are lost. They count as put at this
    /// time of the wall clock.
    pub fn hold(&mut self, run: StoredRun, records: &[u8], wall_ms: u64) -> Option<()> {
        let StoredRun { key: Key::Log(id, _), first: sequence, count } = run else { return None };
        self.store.tell_time(Now { ns: wall_ms.saturating_mul(1_000_000), wall_ms });
        let queue = QueueId(id).slot() as u32;
        self.find_or_declare(queue, Some(QueueId(id)))?;
        for (blob, total) in Records::parse(records, count).ok()?.iter().filter_map(|it| it.blob())
        {
            let length = u32::try_from(total).ok()?;
            self.adapt(Change::OutlinedChunk { queue, blob, offset: 0, total, length }, &[]);
        }
        // The gap before the run is no loss: the checkpoint has no place for messages that are
        // done.
        let losses = self.losses.len();
        let held = self.append(Change::Held { queue, sequence, count, records });
        self.losses.truncate(losses);
        held.map(drop)
    }

    /// Appends the messages of a change, after a gap if necessary. Returns it as it was applied.
    pub(super) fn append<'a>(&mut self, mut change: Change<'a>) -> Option<Change<'a>> {
        let slot = change.queue()?;
        let (sequence, id) = match &mut change {
            Change::Outlined { queue, sequence, .. } => (sequence, Some(*queue)),
            Change::Stored { sequence, count, records, .. }
            | Change::Held { sequence, count, records, .. } => {
                self.drop_incomplete_blobs(Records::parse(records, *count).ok()?);
                (sequence, None)
            }
            _ => return None,
        };
        let is_new = self.store.catalog.find(slot).is_none();
        self.find_or_declare(slot, id)?;
        let log = Some(priority_of(*sequence)).filter(|log| *log < LOGS)?;
        let next = self.store.catalog.at_mut(slot).logs.make(log).next_sequence();
        if *sequence < next {
            // The records of an outlined change are stored under their sequences.
            id.is_none().then_some(())?;
            self.renumbered.insert(slot);
        }
        if self.renumbered.contains(&slot) {
            *sequence = next;
        } else if *sequence > next {
            if !is_new {
                self.lose(slot, next..*sequence);
            }
            self.store.apply_one(Change::Continued { queue: slot, sequence: *sequence }).ok()?;
        }
        self.unsure.remove(&(slot, log));
        self.store.apply_one(change).ok().map(|()| change)
    }

    /// Drops the blobs of these messages that lack chunks. The store then marks them as lost.
    fn drop_incomplete_blobs(&mut self, records: Records<'_>) {
        let with_blobs = records.iter().filter(|_| records.tags().meets(Tags::BLOB));
        for (id, length) in with_blobs.filter_map(|record| record.blob()) {
            let blobs = &self.store.segments.blobs;
            if blobs.find(id).is_ok_and(|slot| !blobs[slot].is_complete(length)) {
                self.store.give_up_blob(id);
            }
        }
    }

    /// Applies a change of messages or leases in a queue that exists, as far as it fits. Returns
    /// false if it is another change, or fits as it is.
    pub(super) fn adapt_messages(&mut self, change: Change<'_>) -> bool {
        let holder = |slot, group: u16| GroupSlot { slot, group: group.into() };
        let is_renumbered = change.queue().is_some_and(|slot| self.renumbered.contains(&slot));
        match change {
            Change::Leased { queue, group, lease, messages, .. } => {
                self.lease(holder(queue, group), lease, messages.iter());
            }
            Change::LeasedEach { queue, group, lease: first, messages, .. } => {
                for (lease, one) in
                    (Counted { first, count: messages.count }).ids().zip(each(messages))
                {
                    self.lease(holder(queue, group), lease, [one].into_iter());
                }
            }
            Change::Acknowledged { lease, .. } => self.acknowledge(lease),
            Change::AcknowledgedEach { lease: first, count, .. } => {
                Counted { first, count }.ids().for_each(|lease| self.acknowledge(lease));
            }
            Change::Released { lease, first, count, .. } => self.release(lease, first, count),
            Change::Extended { .. }
            | Change::Pushed { .. }
            | Change::Pooled { .. }
            | Change::Received { .. }
            | Change::Explained { .. }
            | Change::Begun { .. } => {}
            Change::Returned { queue, group, rows } => {
                for change in unpack(queue, group, rows).unwrap_or_default() {
                    self.adapt_messages(change);
                }
            }
            Change::Ready { queue, group, messages }
            | Change::Delayed { queue, group, messages, .. }
            | Change::Condemned { queue, group, messages, .. } => {
                for one in each(messages) {
                    let mut of_one = change;
                    if let Change::Ready { messages, .. }
                    | Change::Delayed { messages, .. }
                    | Change::Condemned { messages, .. } = &mut of_one
                    {
                        *messages = one;
                    }
                    self.apply_if_waiting(holder(queue, group), one.sequence, of_one);
                }
            }
            Change::Done { queue, group, sequence, count, kept } => {
                let sequences = sequence..sequence + u64::from(count);
                sequences.for_each(|sequence| self.mark_done(holder(queue, group), sequence, kept));
            }
            Change::Purged { queue, group, .. } => self.purge(holder(queue, group), change),
            Change::Removed { queue, sequence, count } if !is_renumbered => {
                let (id, now) = (self.store.catalog.at(queue).id, self.store.segments.changes.now);
                let is_live = |sequence: &u64| self.segment_of(queue, *sequence).is_some();
                let live = Vec::from_iter((sequence..sequence + u64::from(count)).filter(is_live));
                self.store.lose(id, &live, now);
            }
            Change::Removed { .. } | Change::Forgotten { .. } | Change::Continued { .. }
                if is_renumbered => {}
            Change::Continued { queue, sequence } => {
                self.unsure.remove(&(queue, priority_of(sequence)));
                return false;
            }
            Change::Reserved { queue, group, sequence } => {
                let is_newest = self.segment_of(queue, sequence).is_some()
                    && self.store.catalog.at(queue).logs.next_sequence(priority_of(sequence))
                        == sequence + 1;
                return is_renumbered || !is_newest || !self.has_group(queue, group.into());
            }
            Change::Due { queue, sequence } => return !self.may_become_due(queue, sequence),
            _ => return false,
        }
        true
    }

    /// Returns the segment of a message that is not gone.
    fn segment_of(&self, slot: u32, sequence: u64) -> Option<&Segment> {
        let (log, segments) = (priority_of(sequence), &self.store.segments);
        let log = self.store.catalog.find(slot).filter(|_| log < LOGS)?.logs.get(log)?;
        let segment = &segments[log.find(segments, sequence)?];
        (segment.first_sequence <= sequence && !segment.is_gone(sequence)).then_some(segment)
    }

    /// Returns true if a scheduled message would get the sequence that it has got before. Otherwise
    /// it stays scheduled, so that no acknowledgement can hit the wrong message.
    fn may_become_due(&mut self, slot: u32, sequence: u64) -> bool {
        let segment = self.segment_of(slot, sequence).filter(|_| !self.renumbered.contains(&slot));
        match segment.map(|it| it.traits_of(it.index(sequence), 0).traits().priority) {
            Some(priority) => !self.unsure.contains(&(slot, priority.into())),
            None => {
                self.unsure.extend((0..SCHEDULED).map(|log| (slot, log)));
                false
            }
        }
    }

    fn is_waiting(&self, GroupSlot { slot, group }: GroupSlot, sequence: u64) -> bool {
        let exists = priority_of(sequence) < SCHEDULED
            && !self.renumbered.contains(&slot)
            && self.has_group(slot, group)
            && self.segment_of(slot, sequence).is_some();
        exists && {
            let cursor =
                self.store.catalog.at(slot).logs.at(priority_of(sequence)).cursors.at(group);
            sequence < cursor.sequence || cursor.awaits(sequence)
        }
    }

    fn apply_if_waiting(&mut self, holder: GroupSlot, sequence: u64, change: Change<'_>) {
        if self.is_waiting(holder, sequence) {
            // This fails without an effect if only other groups need the message.
            let _ = self.store.apply_one(change);
        }
    }

    fn lease(&mut self, holder: GroupSlot, id: LeaseId, pieces: impl Iterator<Item = Piece>) {
        let (mut messages, queue, group) = (Vec::new(), holder.slot, holder.group as u16);
        for piece in pieces {
            if piece.is_settled() {
                messages.resize(messages.len() + piece.count as usize, None);
                continue;
            }
            for one in each(piece) {
                messages.push(Some(one.sequence));
                self.apply_if_waiting(
                    holder,
                    one.sequence,
                    Change::Ready { queue, group, messages: one },
                );
            }
        }
        self.leases.insert(id.0, Leased { holder, messages });
    }

    fn release(&mut self, id: LeaseId, first: u32, count: u32) {
        let Some(Leased { messages, .. }) = self.leases.get_mut(&id.0) else { return };
        messages.iter_mut().skip(first as usize).take(count as usize).for_each(|it| *it = None);
        if messages.iter().rev().all(Option::is_none) {
            self.leases.remove(&id.0);
        }
    }

    fn acknowledge(&mut self, id: LeaseId) {
        if let Some(Leased { holder, messages }) = self.leases.remove(&id.0) {
            messages
                .into_iter()
                .flatten()
                .for_each(|sequence| self.mark_done(holder, sequence, true));
        }
    }

    fn mark_done(&mut self, holder: GroupSlot, sequence: u64, kept: bool) {
        let (queue, group) = (holder.slot, holder.group as u16);
        self.apply_if_waiting(
            holder,
            sequence,
            Change::Done { queue, group, sequence, count: 1, kept },
        );
    }

    /// Applies a purge, which spares leased messages.
    fn purge(&mut self, holder: GroupSlot, purge: Change<'_>) {
        if !self.has_group(holder.slot, holder.group) || self.renumbered.contains(&holder.slot) {
            return;
        }
        let leases = self.leases.values().filter(|lease| lease.holder == holder);
        let leased = Vec::from_iter(leases.flat_map(|it| it.messages.iter().copied().flatten()));
        let (mut spared, now) = (Vec::new(), self.store.segments.changes.now);
        for sequence in leased {
            if self.is_waiting(holder, sequence) {
                spared.extend(self.store.take_waiting(holder, sequence, 1).into_iter().flatten());
            }
        }
        self.store.apply_one(purge).expect("the group exists");
        spared.into_iter().for_each(|piece| self.store.give_back_again(holder, piece, now));
    }
}

/// Returns each message of a piece in a change.
fn each(piece: Piece) -> impl Iterator<Item = Piece> {
    (piece.sequence..piece.end()).map(move |sequence| Piece { sequence, count: 1, ..piece })
}
