//! Rebuilds a store from changes: one store records them or writes its whole state, and another one
//! applies them and takes over.

use ringway_memory::prefetch_all;
use ringway_protocol::bytes::Reader;
use ringway_protocol::request::{GroupFlags, Put, Upload};
use ringway_protocol::{
    Code, GroupId, LeaseId, QueueName, Records, Rejection, SpreadOrder, Tags, record,
};
use ringway_workflows::Change as Part;

use crate::clock::Now;
use crate::log::changes::returned::unpack;
use crate::log::changes::{Change, List, UNFIT};
use crate::log::dead_letter::{LastError, Reason};
use crate::log::logs::{LOGS, SCHEDULED, priority_of};
use crate::log::piece::{Budget, FreeRun, Piece};
use crate::log::segment::Segment;
use crate::log::segments::{Segments, Spot};
use crate::state::delayed::PENDING_NS;
use crate::state::ending::Ending;
use crate::state::groups::{GroupNumber, GroupSlot};
use crate::state::leases::{Consumer, Taker, Terms};
use crate::state::purges::Going;
use crate::state::queue::Queue;
use crate::store::Store;

/// The longest gap between sequences that is filled with empty, removed messages when a checkpoint
/// is read. After a longer gap, the log continues in a new segment.
const FILLED_MAX: u64 = 256;
const NOT_WAITING: Rejection =
    Rejection::new(Code::Conflict, "a change names a message that does not wait for its group");

/// Applies the changes that another store has recorded.
impl Store {
    /// Applies changes that another store has recorded. The first call must begin with the first
    /// change of that store. Until [`Store::lead`] is called, nothing else may use this store.
    /// After an error it must not be used any more.
    pub fn apply(&mut self, changes: &[u8]) -> Result<(), Rejection> {
        self.segments.changes.follows = true;
        let mut reader = Reader::new(changes);
        let mut changed = None;
        while !reader.is_empty() {
            let change = Change::decode_series(&mut reader)?;
            if self.segments.changes.is_standby
                && let Some(queue) = change.queue()
                && let Some(before) = changed.replace(queue).filter(|before| *before != queue)
            {
                self.complete_index(before);
            }
            self.apply_one(change)?;
            // No timer of this store does that. Slices must not, since they know jobs by slots.
            if let Change::JobsForgotten { queue, .. } | Change::JobNoted { queue, .. } = change {
                self.catalog.at_mut(queue).jobs().shrink_now();
            }
        }
        self.shed_applied();
        changed.into_iter().for_each(|queue| self.complete_index(queue));
        while !self.discarded.is_empty() {
            self.discarded.free_some();
        }
        Ok(())
    }

    pub(crate) fn apply_one(&mut self, change: Change<'_>) -> Result<(), Rejection> {
        let now = self.segments.changes.now;
        if change.queue().is_some_and(|queue| self.catalog.find(queue).is_none()) {
            return change.without_queue();
        }
        match change {
            Change::Time { ns, wall_ms } => {
                self.tell_time(Now { ns, wall_ms });
                self.leases.applied_ns = ns;
            }
            Change::Began { number, ns, slots } => self.catalog.begin_again((number, ns), slots),
            Change::Declared { queue, part, options, name } => {
                self.catalog.create_again(queue, QueueName::new(name)?, options, part)?;
                self.begin_use(queue);
            }
            Change::Renamed { queue, name } => self.give_name(queue, QueueName::new(name)?),
            Change::Altered { queue, options } => {
                self.set_options(queue, options, now);
                self.watch_use(queue);
            }
            Change::Paused { queue, puts, takes } => {
                self.pause(self.catalog.at(queue).id, puts, takes)?;
            }
            Change::Deleted { queue } => {
                self.delete(self.catalog.at(queue).id)?;
                while let Some(slot) = self.catalog.next_deleted() {
                    self.take_apart(slot);
                }
            }
            Change::Group { queue, group, paused, single_active, last, name } => {
                let flags = GroupFlags { paused, single_active };
                self.set_group(queue, group, flags, name, last);
            }
            Change::GroupNumbered { queue, number, last } => {
                let (groups, number) =
                    (&mut self.catalog.at_mut(queue).groups, GroupNumber(number));
                groups.get(number.index()).ok_or(UNFIT)?;
                groups.at_mut(number.index()).set_number(number);
                groups.last_incarnation = last;
            }
            Change::Consumed { queue, group } => {
                let groups = &mut self.catalog.at_mut(queue).groups;
                groups.get(group.into()).ok_or(UNFIT)?;
                groups.at_mut(group.into()).is_consumed = true;
            }
            Change::Joined { queue, group, starts } => {
                let starts: Vec<u64> = starts.iter().collect();
                self.join_group_at(self.catalog.at(queue).id, group.into(), &starts, now);
            }
            Change::Purged { queue, group, kept } => self.purge_again(queue, group, kept),
            Change::GroupDeleted { queue, group } => {
                self.remove_group(self.catalog.at(queue).id, group.into());
            }
            Change::Stored { queue, sequence, count, records } => {
                let records = Records::parse(records, count)?;
                self.store_again(queue, sequence, records, now)?;
                self.remember_again(queue, sequence, records, now);
            }
            Change::Held { queue, sequence, count, records } => {
                self.store_again(queue, sequence, Records::parse(records, count)?, now)?;
            }
            Change::Identified { queue, sequence, count, records } => {
                self.remember_again(queue, sequence, Records::parse(records, count)?, now);
            }
            Change::Outlined { queue, sequence, rows } => {
                self.outline_again(queue, sequence, rows)?
            }
            Change::OutlinedChunk { queue, blob, offset, total, length } => {
                let queue = self.catalog.at(queue).id;
                self.add_again(&Upload { queue, blob, offset, total, bytes: &[] }, length, now)?;
            }
            Change::OutlinedPart { queue, id, part, hash, length } => {
                self.change_workflow(queue.slot() as u32, Part::Shed { id, part, hash, length })?;
            }
            Change::Continued { queue, sequence } => self.skip_to(queue, sequence)?,
            Change::Numbered { queue, producer, number, count, answer } => {
                let answer: Vec<_> = answer.iter().collect();
                let memory = self.catalog.at_mut(queue).memory();
                // A store that follows has no timers. It forgets more producers than it adds.
                memory.producers.forget_old(now.ms(), &mut 4);
                memory.producers.record(producer, number, count, &answer, now.ms());
                self.watch_memory(queue);
            }
            Change::Forgot { queue, producer, below } => {
                let memory = self.catalog.at_mut(queue).memory();
                memory.producers.forget_below(producer, below, now.ms());
                self.watch_memory(queue);
            }
            Change::Remembered { queue, sequence, hashes } => {
                self.catalog.at_mut(queue).memory().window.remember(hashes, sequence, now.ms());
                self.watch_memory(queue);
            }
            Change::Reserved { queue, group, sequence } => {
                let queue = self.catalog.at_mut(queue);
                queue.leave_to(&mut self.segments, group.into(), sequence);
            }
            Change::Due { queue, sequence } => self.join_again(queue, sequence, now)?,
            Change::Leased { queue, group, lease, ends_ns, messages } => {
                self.lease_again(
                    GroupSlot { slot: queue, group: group.into() },
                    lease,
                    ends_ns,
                    messages,
                )?;
            }
            Change::Pushed { lease, .. } => {
                let slot = self.leases.slot(lease).ok_or(UNFIT)?;
                self.leases[slot].taker = Taker::Departed;
            }
            Change::Received { lease, attempt, .. } => {
                self.leases.give_to_receiver(self.leases.slot(lease).ok_or(UNFIT)?, attempt);
            }
            Change::Pooled { lease, .. } => {
                self.leases.give_to_pool(self.leases.slot(lease).ok_or(UNFIT)?);
            }
            Change::Begun { lease, sequence, attempts_max, .. } => {
                let slot = self.leases.slot(lease).ok_or(UNFIT)?;
                self.leases.begun.insert((slot, sequence), attempts_max);
            }
            Change::Extended { lease, ends_ns, .. } => {
                let slot = self.leases.slot(lease).ok_or(UNFIT)?;
                self.leases.end_at(slot, ends_ns, &mut self.wheel);
            }
            Change::LeasedEach { queue, group, lease, ends_ns, messages } => {
                self.lease_each_again(
                    GroupSlot { slot: queue, group: group.into() },
                    lease,
                    ends_ns,
                    messages,
                )?;
            }
            Change::Acknowledged { lease, .. } => self.ack_each_again(lease, 1)?,
            Change::AcknowledgedEach { lease, count, .. } => self.ack_each_again(lease, count)?,
            Change::Released { lease, first, count, .. } => {
                let slot = self.leases.slot(lease).ok_or(UNFIT)?;
                let holder = GroupSlot {
                    slot: self.leases[slot].queue,
                    group: usize::from(self.leases[slot].group),
                };
                for piece in self.release_again(slot, first, count) {
                    self.give_back_again(holder, piece, now);
                }
            }
            Change::Ready { queue, group, messages } => {
                self.ready_again(GroupSlot { slot: queue, group: group.into() }, messages, now)?;
            }
            Change::Delayed { queue, group, messages, due_ns, may_expire } => {
                for piece in
                    self.take_named(GroupSlot { slot: queue, group: group.into() }, messages)?
                {
                    self.delay(
                        GroupSlot { slot: queue, group: group.into() },
                        piece,
                        due_ns,
                        may_expire,
                    );
                }
            }
            Change::Condemned { queue, group, messages, due_ns, reason } => {
                let reason = Reason::from_number(reason).ok_or(UNFIT)?;
                for piece in
                    self.take_named(GroupSlot { slot: queue, group: group.into() }, messages)?
                {
                    if due_ns == PENDING_NS && self.segments.changes.is_standby {
                        let queue = self.catalog.at_mut(queue);
                        queue.unindex_pending(&self.segments, group.into(), &piece);
                    }
                    self.delay_dead_letter(
                        GroupSlot { slot: queue, group: group.into() },
                        piece,
                        reason,
                        due_ns,
                    );
                }
            }
            Change::Returned { queue, group, rows } => {
                unpack(queue, group, rows)?.into_iter().try_for_each(|it| self.apply_one(it))?;
            }
            Change::Explained { queue, group, sequence, error, traceback } => {
                let message = (self.catalog.at(queue).id, group.into(), sequence);
                self.explain_again(message, LastError::new(error, traceback));
            }
            Change::Done { queue, group, sequence, count, kept } => {
                let holder = GroupSlot { slot: queue, group: group.into() };
                for piece in self.take_waiting(holder, sequence, count)? {
                    let id = self.catalog.at(queue).id;
                    self.callers.told.remove_all(id, holder.group, piece.sequence..piece.end());
                    match kept {
                        true => self.end(holder, &piece, true, Ending::Done),
                        false => self.end(holder, &piece, true, Ending::Withdrawn),
                    }
                }
            }
            Change::Removed { queue, sequence, count } => {
                self.remove_again(queue, sequence, count);
            }
            Change::Forgotten { queue, sequence, end } => {
                self.forget_again(queue, sequence, end);
            }
            Change::Bound { queue, number, pattern } => self.note_bound(queue, number, pattern),
            Change::Unbound { queue, pattern } => self.note_unbound(queue, pattern),
            Change::Spread { queue, per_key, parts } => {
                let order = if per_key { SpreadOrder::PerKey } else { SpreadOrder::Relaxed };
                self.note_spread(queue, order, parts.iter().collect());
            }
            Change::Workflow { queue, version, text } => {
                self.change_workflow(queue, Part::Defined { version, text })?;
            }
            Change::Instance { queue, id, part, bytes } => {
                self.change_workflow(queue, Part::Part { id, part, bytes })?;
            }
            Change::Controlled { queue, .. } | Change::Settings { queue, .. } => {
                self.apply_features(queue, change, now)?
            }
            Change::Paced { queue, .. }
            | Change::JobsEnded { queue, .. }
            | Change::JobNoted { queue, .. }
            | Change::JobPacked { queue, .. }
            | Change::JobsLabelled { queue, .. }
            | Change::ScheduleOwned { queue, .. }
            | Change::JobsForgotten { queue, .. }
            | Change::Scheduled { queue, .. }
            | Change::ScheduleRan { queue, .. } => self.apply_control(queue, change, now)?,
            Change::Moves { queue, .. } | Change::MoveAdvanced { queue, .. } => {
                self.apply_moves(queue, change)?
            }
            Change::History { queue, kind, position, bytes } => {
                self.note_records(queue, kind, position, bytes.len() as u32)?;
            }
            Change::OutlinedHistory { queue, kind, position, length } => {
                self.note_records(queue.slot() as u32, kind, position, length)?;
            }
            Change::InstancesPacked { queue, rows } => {
                self.change_workflow(queue, Part::Packed { rows })?;
            }
            Change::InstancesForgotten { queue, below } => {
                self.change_workflow(queue, Part::Forgotten { below })?;
            }
            Change::InstanceGone { queue, id } => {
                self.change_workflow(queue, Part::Removed { id })?;
            }
            Change::Chunk { queue, blob, offset, total, bytes } => {
                let queue = self.catalog.at(queue).id;
                self.add_again(&Upload { queue, blob, offset, total, bytes }, 0, now)?;
            }
        }
        Ok(())
    }

    fn set_group(
        &mut self,
        slot: u32,
        group: GroupId,
        flags: GroupFlags,
        name: &str,
        last_incarnation: u16,
    ) {
        self.prepare_for_group(slot);
        let groups = &mut self.catalog.at_mut(slot).groups;
        let group = GroupNumber(group.0.into());
        match groups.get(group.index()) {
            Some(_) => groups.relabel(group, name),
            None => groups.insert(group, name),
        }
        groups.last_incarnation = last_incarnation.into();
        groups.at_mut(group.index()).set_flags(flags);
    }

    fn purge_again(&mut self, slot: u32, group: u16, kept: bool) {
        let queue = self.catalog.at_mut(slot);
        let mut going = Going::default();
        queue.take_cursors(&self.segments, group.into(), &mut going);
        let ending = if kept { Ending::GroupDeleted } else { Ending::Purged };
        while !queue.end_going(&mut self.segments, &mut going, &mut { u32::MAX }, ending) {}
    }

    /// Stores records in the log of their first sequence, even if they exceed the queue's limits.
    fn store_again(
        &mut self,
        slot: u32,
        sequence: u64,
        records: Records<'_>,
        now: Now,
    ) -> Result<(), Rejection> {
        let priority = priority_of(sequence);
        let queue = self.catalog.at_mut(slot);
        // Among many queues, a start mostly waits for memory. These waits then overlap.
        prefetch_all(queue);
        if priority >= LOGS || queue.logs.make(priority).next_sequence() != sequence {
            return Err(UNFIT);
        }
        let tail = self.segments.slots.get(queue.logs.at(priority).tail);
        tail.into_iter().for_each(Segment::prefetch_whole);
        let (id, mut scratch) = (queue.id, self.scratch.take());
        scratch.placements.clear();
        scratch.ids.clear();
        scratch.together = Some(priority);
        self.gather_again(slot, sequence, records, now, &mut scratch);
        let held = self.hold_blobs(&Put::new(id, records), &mut scratch);
        scratch.firsts[priority] = self.append_part(id, priority, &records, now);
        self.follow_parts(id, records.count().into(), now, &mut scratch);
        self.scratch.put_back(scratch);
        held.map(|_| ())
    }

    /// Remembers the deduplication ids of records that were just stored.
    fn remember_again(&mut self, slot: u32, sequence: u64, records: Records<'_>, now: Now) {
        if !records.tags().meets(Tags::DEDUPLICATION) {
            return;
        }
        let (queue, mut scratch) = (self.catalog.at_mut(slot), self.scratch.take());
        let ids = &mut scratch.ids;
        if queue.read_ids(records, now, ids) && ids.note(&mut queue.memory().window, now.ms()) {
            ids.answer(&mut queue.memory().window, sequence, now.ms());
        }
        self.scratch.put_back(scratch);
        self.watch_memory(slot);
    }

    /// Lets a log continue at a later sequence.
    fn skip_to(&mut self, slot: u32, sequence: u64) -> Result<(), Rejection> {
        let (priority, queue) = (priority_of(sequence), self.catalog.at_mut(slot));
        if priority >= LOGS {
            return Err(UNFIT);
        }
        let log = queue.logs.make(priority);
        let gap = sequence.saturating_sub(log.next_sequence());
        if log.order.is_empty() || gap > FILLED_MAX {
            log.skip_to(&mut self.segments, slot, sequence);
            return Ok(());
        }
        // Fill the short gap with empty messages, which need less memory than a new segment.
        let mut empty = Vec::new();
        (0..gap).for_each(|_| record::write(&mut empty, &[], b""));
        let (first, count) = (log.next_sequence(), gap as u32);
        if gap > 0 {
            let (records, now) = (Records::parse(&empty, count)?, self.segments.changes.now);
            queue.append(&mut self.segments, priority, &records, now);
            self.remove_again(slot, first, count);
        }
        Ok(())
    }

    /// Moves a scheduled message to the end of its priority's log, because it is due.
    fn join_again(&mut self, slot: u32, sequence: u64, now: Now) -> Result<(), Rejection> {
        let log = self.catalog.at(slot).logs.get(SCHEDULED).ok_or(UNFIT)?;
        let segment = log.find(&self.segments, sequence).ok_or(UNFIT)?;
        let found = &self.segments[segment];
        if found.first_sequence > sequence || found.is_gone(sequence) {
            return Err(UNFIT);
        }
        let (index, offset) = (found.index(sequence), found.offset_of(sequence));
        self.join_priority(Spot { segment, index, offset }, now);
        self.follow_due(slot, now);
        Ok(())
    }

    fn lease_again(
        &mut self,
        GroupSlot { slot, group }: GroupSlot,
        id: LeaseId,
        ends_ns: u64,
        messages: List<'_, Piece>,
    ) -> Result<(), Rejection> {
        let (mut count, mut pieces, mut settled) = (0, Vec::new(), Vec::new());
        for messages in messages.iter() {
            if messages.is_settled() {
                settled.push((count, messages.count));
                pieces.push(messages);
            } else {
                pieces.extend(self.take_named(GroupSlot { slot, group }, messages)?);
            }
            count += messages.count;
        }
        let left = count - settled.iter().map(|(_, count)| count).sum::<u32>();
        // The limit for leases does not apply: the other store may have had a higher one.
        if left == 0 {
            return Err(UNFIT);
        }
        let holder = self.catalog.at_mut(slot).groups.at_mut(group);
        holder.leased += u64::from(left);
        let (list, consumer) = (&mut holder.leases, Consumer::NONE);
        let terms = Terms { slot, group, consumer, ends_ns };
        let (made, lease) = self.leases.grant(terms, list, &pieces, count, &mut self.wheel);
        self.leases.rename_last(made, lease, id);
        let of_lease = &mut self.leases[lease];
        settled.into_iter().for_each(|(first, count)| of_lease.claim(first, count, |_, _, _| ()));
        Ok(())
    }

    /// Takes unsettled messages out of a lease, and ends the lease if none are left.
    pub(crate) fn release_again(&mut self, slot: u32, first: u32, count: u32) -> Vec<Piece> {
        let lease = &mut self.leases[slot];
        let (mut claimed, mut pieces) = (Vec::new(), Vec::new());
        let known = count.min(lease.messages.saturating_sub(first));
        if known > 0 {
            lease.claim(first, known, |first, count, was_settled| {
                if !was_settled {
                    claimed.push((first, count));
                }
            });
        }
        self.leases[slot].pieces_of(&self.segments, &claimed, &mut pieces);
        let (queue, group) = (self.leases[slot].queue, usize::from(self.leases[slot].group));
        let holder = self.catalog.at_mut(queue).groups.at_mut(group);
        holder.leased -= pieces.iter().map(|piece| u64::from(piece.count)).sum::<u64>();
        if self.leases[slot].unsettled == 0 {
            self.leases.end(slot, &mut holder.leases);
        }
        pieces
    }

    /// Takes out messages that wait for a group, and gives them the history of deliveries in the
    /// change.
    pub(crate) fn take_named(
        &mut self,
        holder: GroupSlot,
        messages: Piece,
    ) -> Result<Vec<Piece>, Rejection> {
        let Piece { sequence, count, deliveries, first_ms, losses, .. } = messages;
        let pending = self.indexed_pending(holder, &messages);
        let found = self.take_waiting(holder, sequence, count)?;
        if self.segments.changes.is_standby {
            let queue = self.catalog.at_mut(holder.slot);
            pending.iter().for_each(|it| queue.index_again(&mut self.segments, holder.group, it));
            found.iter().for_each(|it| queue.yield_keys_to(&self.segments, holder.group, it));
        }
        Ok(found.into_iter().map(|it| Piece { deliveries, first_ms, losses, ..it }).collect())
    }

    /// Applies a `Ready`. Messages without a history stay in the form that is cheapest to deliver.
    fn ready_again(
        &mut self,
        holder: GroupSlot,
        messages: Piece,
        now: Now,
    ) -> Result<(), Rejection> {
        let (queue, Piece { sequence, deliveries, losses, .. }) =
            (self.catalog.at(holder.slot), messages);
        let log = Some(priority_of(sequence))
            .filter(|it| *it < SCHEDULED && (deliveries, losses) == (0, 0));
        let log = log
            .and_then(|it| queue.logs.get(it))
            .filter(|_| queue.groups.get(holder.group).is_some());
        let cursor = log.map(|log| log.cursors.at(holder.group));
        if cursor.is_some_and(|it| it.ready.has_passed(sequence..messages.end())) {
            return Ok(());
        }
        let is_unseen = queue.keys.is_none() && cursor.is_some_and(|it| it.sequence <= sequence);
        for piece in self.take_named(holder, messages)? {
            if is_unseen {
                let logs = &mut self.catalog.at_mut(holder.slot).logs;
                logs.of_mut(sequence).cursors.at_mut(holder.group).ready.pass(piece);
            } else {
                self.give_back_again(holder, piece, now);
            }
        }
        Ok(())
    }

    pub(crate) fn give_back_again(
        &mut self,
        GroupSlot { slot, group }: GroupSlot,
        piece: Piece,
        now: Now,
    ) {
        self.catalog.at_mut(slot).give_back(&self.segments, group, piece);
        if piece.is_suspect() {
            self.note_suspects(GroupSlot { slot, group }, piece.count, now);
        }
    }

    fn remove_again(&mut self, slot: u32, sequence: u64, count: u32) {
        let queue = self.catalog.at_mut(slot);
        let (mut places, mut at, end) = (Vec::new(), sequence, sequence + u64::from(count));
        while at < end
            && let Some(log) = queue.logs.get(priority_of(at))
            && let Some(slot) = log.find(&self.segments, at)
        {
            // A cursor of this store may be amid messages that the other one has all passed.
            let cursors = log.cursors.iter().map(|it| it.sequence).filter(|it| *it > at);
            let count = (cursors.fold(end.min(self.segments[slot].end()), u64::min) - at) as u32;
            places.push(FreeRun { sequence: at, slot, count });
            at += u64::from(count);
        }
        queue.remove_all(&mut self.segments, &places, Ending::Withdrawn, |_, _| ());
    }

    fn forget_again(&mut self, slot: u32, sequence: u64, end: u64) {
        let queue = self.catalog.at_mut(slot);
        if queue.logs.get(priority_of(sequence)).is_none() {
            return;
        }
        let log = queue.logs.of_mut(sequence);
        let first = log.find(&self.segments, sequence);
        let slots = first.map(|first| log.slots_from(&self.segments, first).collect::<Vec<_>>());
        for slot in slots.into_iter().flatten() {
            let segment = &self.segments[slot];
            let (from, to) = (segment.first_sequence.max(sequence), segment.end().min(end));
            if from >= to {
                break;
            }
            let piece = Piece::unseen(from, slot, 0, (to - from) as u32);
            log.erase(&mut self.segments, &piece);
        }
    }
}

/// Finds the waiting messages of a group that a change names. They can be new to the group,
/// returned, or delayed.
impl Store {
    /// Takes `count` consecutive messages out of those that wait for a group. Returns an error if
    /// one of them does not wait.
    pub(crate) fn take_waiting(
        &mut self,
        GroupSlot { slot, group }: GroupSlot,
        sequence: u64,
        count: u32,
    ) -> Result<Vec<Piece>, Rejection> {
        let queue = self.catalog.at_mut(slot);
        let priority = priority_of(sequence);
        if priority >= SCHEDULED
            || queue.logs.get(priority).is_none()
            || queue.groups.get(group).is_none()
        {
            return Err(NOT_WAITING);
        }
        let (mut found, mut at, end) = (Vec::new(), sequence, sequence + u64::from(count));
        while at < end {
            let piece = queue.waiting_at(&mut self.segments, group, at, (end - at) as u32);
            let piece = piece.ok_or(NOT_WAITING)?;
            at += u64::from(piece.count);
            found.push(piece);
        }
        Ok(found)
    }
}

impl Queue {
    /// Takes out a group's waiting messages from a sequence on, at least one and at most `most`.
    fn waiting_at(
        &mut self,
        segments: &mut Segments,
        group: usize,
        at: u64,
        most: u32,
    ) -> Option<Piece> {
        let log = self.logs.of_mut(at);
        if log.cursors.at(group).sequence <= at {
            return self.unseen_at(segments, group, at, most);
        }
        self.take_passed(segments, group, at, most)
    }

    /// Takes out messages that are new to the group. Earlier new messages stay in the queue: they
    /// count as returned, and are delivered first.
    fn unseen_at(
        &mut self,
        segments: &mut Segments,
        group: usize,
        at: u64,
        most: u32,
    ) -> Option<Piece> {
        let log = self.logs.of_mut(at);
        loop {
            log.step_over_holes(segments, group)?;
            let cursor = log.cursors.at(group).sequence;
            let is_passed = cursor < at;
            let most =
                if is_passed { u32::try_from(at - cursor).unwrap_or(u32::MAX) } else { most };
            let piece = log.next_ahead(
                segments,
                group,
                Budget { messages_max: most, bytes_max: u32::MAX },
                true,
            )?;
            let keys = self.keys.is_some().then(|| &mut *self.groups.at_mut(group).keys);
            if !is_passed {
                keys.into_iter().for_each(|keys| keys.claim_or_follow(segments, &piece));
                return (piece.sequence == at).then_some(piece);
            }
            let ready = &mut log.cursors.at_mut(group).ready;
            match keys {
                Some(keys) => keys.claim_ready(segments, piece, |free| ready.pass(free)),
                None => ready.pass(piece),
            }
        }
    }
}
