//! Rebuilds a store from changes: one store records them or writes its whole state, and another one
//! applies them and takes over.

use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;

use ringway_protocol::bytes::Reader;
use ringway_protocol::request::{GroupFlags, Put, Upload};
use ringway_protocol::{
    Code, GroupId, LeaseId, QueueId, QueueName, Records, Rejection, SpreadOrder, Tags, record,
};
use ringway_workflows::Change as Part;

use super::payloads::write_outlined;
use super::{Change, List};
use crate::queue::Store;
use crate::queue::admin::Going;
use crate::queue::catalog::{Pause, Queue};
use crate::queue::journal::Journal;
use crate::queue::keys::{KeyStates, NO_KEY};
use crate::queue::lease::{Consumer, Leases};
use crate::queue::log::Log;
use crate::queue::log::logs::{LOGS, SCHEDULED, priority_of};
use crate::queue::log::piece::{FreeRun, Piece, walk};
use crate::queue::log::segment::Segment;
use crate::queue::log::segments::{Segments, Spot};
use crate::queue::settle::{Reason, find};
use crate::queue::slab::NIL;
use crate::world::Now;

/// Maximum capacity in bytes that the buffer of recorded changes keeps after it is emptied.
const KEPT_BYTES_MAX: usize = 1 << 20;
/// The size in bytes at which a part of the written state is passed on.
const PART_BYTES: usize = 256 << 10;
/// The maximum number of messages, and below it of their bytes, in one change of a checkpoint.
const MESSAGES_MAX: u32 = 4_096;
const RECORD_BYTES_MAX: usize = 1 << 20;
pub(in crate::queue) const UNFIT: Rejection =
    Rejection::new(Code::Conflict, "a change does not fit the state of the queues");

/// The longest gap between sequences that is filled with empty, removed messages when a checkpoint
/// is read. After a longer gap, the log continues in a new segment.
const FILLED_MAX: u64 = 256;
const NOT_WAITING: Rejection =
    Rejection::new(Code::Conflict, "a change names a message that does not wait for its group");
/// Nanoseconds after which leases end at the latest, if their messages were pushed or being moved
/// when the other store ended.
pub(in crate::queue) const PUSHED_NS: u64 = 5_000_000_000;

impl Store {
    /// Makes the store count its changes in the journal of the shard, which all stores of the shard
    /// share.
    pub fn share_journal(&mut self, journal: Rc<Journal>) {
        self.segments.changes.journal = journal;
    }

    /// Records every change from now on. Replies then wait until their changes are committed.
    pub fn record_changes(&mut self) {
        let recorded = self.segments.changes.recorded.get_or_insert_default();
        for queue in self.catalog.iter() {
            recorded.set_level(queue.id.slot() as u32, queue.options.level);
        }
        let change = self.catalog.began();
        self.segments.changes.record(|| change);
    }

    /// Returns the current time of the store, in nanoseconds of the monotonic clock.
    pub fn time_ns(&self) -> u64 {
        self.segments.changes.now.ns
    }

    /// Returns the number of messages that are lost if the process ends now. Visits the queues that
    /// are only in memory.
    pub fn messages_at_risk(&self) -> u64 {
        let Some(recorded) = &self.segments.changes.recorded else { return self.messages() };
        let in_memory = recorded.levels.iter().filter(|(_, level)| level.is_memory());
        let queues = in_memory.filter_map(|(slot, _)| self.catalog.find(*slot));
        queues.map(|queue| queue.logs.live()).sum()
    }

    /// Returns true if changes of a queue's messages are recorded, so that replies to requests for
    /// them may have to wait.
    #[inline]
    pub fn is_recorded(&self, queue: QueueId) -> bool {
        let Some(recorded) = &self.segments.changes.recorded else { return false };
        recorded.levels.get(&(queue.slot() as u32)).is_none_or(|level| !level.is_memory())
    }

    /// Records that messages are done for a group. If `kept`, the queue may keep them for later
    /// groups.
    pub(in crate::queue) fn record_done(
        &mut self,
        (queue, group): (u32, usize),
        piece: &Piece,
        kept: bool,
    ) {
        let (Piece { sequence, count, .. }, group) = (*piece, group as u16);
        self.segments.changes.record(|| Change::Done { queue, group, sequence, count, kept });
    }

    /// Returns true if changes were recorded since the last call of [`Store::append_changes`].
    #[inline]
    pub fn has_changes(&self) -> bool {
        let recorded = self.segments.changes.recorded.as_ref();
        recorded.is_some_and(|recorded| !recorded.bytes.is_empty())
    }

    /// Appends the changes that were recorded since the last call, for [`Store::apply`]. Returns
    /// true if they must survive a power failure before their replies are sent.
    pub fn append_changes(&mut self, out: &mut Vec<u8>) -> bool {
        let Some(recorded) = &mut self.segments.changes.recorded else { return false };
        out.extend_from_slice(&recorded.bytes);
        recorded.bytes.clear();
        recorded.bytes.shrink_to(KEPT_BYTES_MAX);
        recorded.noted = None;
        std::mem::take(&mut recorded.must_sync)
    }
}

/// Writes the whole state of a store as changes. [`Store::apply`] creates the same state from them
/// in an empty store. Checkpoints consist of such changes.
///
/// For each queue, the state has its definition, its record of earlier puts, its messages with
/// their original sequences and times, and then for each group which of the messages are done,
/// leased, returned or delayed. All other messages are new to the group.
impl Store {
    /// Writes the state of a store that only applies the changes of another one. Calls `write` with
    /// parts of the state, in order.
    pub fn write_state(&self, write: Write<'_>) -> io::Result<()> {
        debug_assert!(self.segments.changes.follows, "purges and keys are not written");
        let mut writer = Writer { write, part: Vec::new(), time_ms: None };
        writer.add(&self.catalog.began())?;
        let mut blobs = BTreeSet::new();
        for queue in self.catalog.iter() {
            write_queue(queue, &mut writer)?;
            self.write_workflow(queue.id.slot() as u32, |change| writer.add(change))?;
            self.write_blobs(queue, &mut blobs, &mut writer)?;
            if let Some(memory) = &queue.memory {
                memory
                    .write(queue.id.slot() as u32, &mut |ms, change| writer.add_at(ms, &change))?;
            }
            for log in queue.logs.iter() {
                self.write_messages(queue, log, &mut writer)?;
            }
            for (group, _) in queue.groups.iter() {
                self.write_group(queue, group, &mut writer)?;
            }
            if let Some(featured) = queue.known_featured() {
                featured.write(queue.id.slot() as u32, |change| writer.add(change))?;
            }
            if let Some(control) = &queue.control {
                control.write(queue.id.slot() as u32, |change| writer.add(change))?;
            }
        }
        let Now { ns, wall_ms } = self.segments.changes.now;
        writer.add(&Change::Time { ns, wall_ms })?;
        writer.flush()
    }

    /// Writes the blobs that are kept on behalf of a queue, and those to which its messages refer.
    fn write_blobs(
        &self,
        queue: &Queue,
        written: &mut BTreeSet<u32>,
        writer: &mut Writer<'_>,
    ) -> io::Result<()> {
        let segments = &self.segments;
        let slots = queue.logs.iter().flat_map(|log| log.slots(segments));
        let named = slots.flat_map(|slot| {
            let segment = &segments[slot];
            segment.blobs_of(segment.first_sequence, segment.messages)
        });
        let needed: BTreeSet<u32> = named.chain(segments.blobs.kept_for(queue.id)).collect();
        for slot in needed.into_iter().filter(|slot| written.insert(*slot)) {
            let (queue, mut offset) = (queue.id.slot() as u32, 0);
            let blob = &segments.blobs[slot];
            let (total, now_ms) = (blob.announced(), self.segments.changes.now.ms());
            for offset in (0..blob.length()).step_by(RECORD_BYTES_MAX).filter(|_| blob.is_cold) {
                let length = (blob.length() - offset).min(RECORD_BYTES_MAX as u64) as u32;
                let blob = blob.id;
                writer.add_at(
                    now_ms,
                    &Change::OutlinedChunk { queue, blob, offset, total, length },
                )?;
            }
            for bytes in blob.read(0, usize::MAX) {
                let change =
                    Change::Chunk { queue, blob: blob.id, offset, total, bytes: &bytes[..] };
                writer.add_at(now_ms, &change)?;
                offset += bytes.len() as u64;
            }
        }
        Ok(())
    }

    /// Writes the messages of a log that are neither gone nor erased, and where the log continues.
    fn write_messages(&self, queue: &Queue, log: &Log, writer: &mut Writer<'_>) -> io::Result<()> {
        let (slot, mut next) = (queue.id.slot() as u32, None);
        let mut skip = |writer: &mut Writer<'_>, sequence: u64, end: u64| {
            if next.replace(end) == Some(sequence) {
                return Ok(());
            }
            writer.add(&Change::Continued { queue: slot, sequence })
        };
        for segment in log.slots(&self.segments).map(|slot| &self.segments[slot]) {
            let mut index = 0;
            while index < segment.messages {
                let (erased, mut left) = segment.done.next_of_use(index, segment.messages);
                index += erased;
                if segment.is_cold() && left > 0 {
                    let sequence = segment.first_sequence + u64::from(index);
                    skip(writer, sequence, sequence + u64::from(left))?;
                    write_outlined((queue.id, segment), (index, left), writer)?;
                    index += std::mem::take(&mut left);
                }
                while left > 0 {
                    let sequence = segment.first_sequence + u64::from(index);
                    let put_ms = segment.put_at_ms(sequence);
                    let most = segment.put_before(sequence, left.min(MESSAGES_MAX), put_ms + 1);
                    let offset = segment.offset_of(sequence);
                    let (count, bytes) = match walk(segment.from(offset), most, RECORD_BYTES_MAX) {
                        (0, _) => (1, segment.span(offset, 1)),
                        some => some,
                    };
                    skip(writer, sequence, sequence + u64::from(count))?;
                    let records = segment.records(offset, bytes);
                    writer
                        .add_at(put_ms, &Change::Held { queue: slot, sequence, count, records })?;
                    (index, left) = (index + count, left - count);
                }
            }
        }
        skip(writer, log.next_sequence(), 0)
    }

    /// Writes which messages are done for a group, and which are leased, returned or delayed.
    fn write_group(&self, queue: &Queue, group: usize, writer: &mut Writer<'_>) -> io::Result<()> {
        let (slot, holder) = (queue.id.slot() as u32, queue.groups.at(group));
        let group_number = group as u16;
        let mut leases = Vec::from_iter(self.leases.of_group(holder.leases));
        // Leases with the same deadline end in the order in which their deadlines were set.
        leases.sort_by_key(|lease| (lease.ends_ns, lease.id));
        let leased: Vec<Vec<Piece>> =
            leases.iter().map(|lease| lease.pieces_with_gaps(&self.segments)).collect();
        let delayed = holder.delayed.iter().flat_map(|delayed| delayed.entries());
        let delayed: Vec<_> = delayed.collect();
        for priority in queue.logs.urgent_first() {
            let log = queue.logs.at(priority);
            let returned: Vec<Piece> = log.cursors.at(group).returned_from(0).copied().collect();
            let of_log = |piece: &&Piece| priority_of(piece.sequence) == priority;
            let held = leased.iter().flatten().filter(|piece| !piece.is_settled()).filter(of_log);
            let held = held.chain(delayed.iter().map(|(piece, _)| piece).filter(of_log));
            let mut held: Vec<(u64, u64)> =
                held.chain(&returned).map(|piece| (piece.sequence, piece.end())).collect();
            held.sort_unstable();
            self.write_done((queue, group), log, &held, writer)?;
            for messages in returned {
                writer.add(&Change::Ready { queue: slot, group: group_number, messages })?;
            }
        }
        for (lease, pieces) in leases.iter().zip(&leased) {
            writer.add(&Change::Leased {
                queue: slot,
                group: group_number,
                lease: lease.id,
                ends_ns: lease.ends_ns,
                messages: List::Values(pieces),
            })?;
            if lease.is_pushed {
                writer.add(&Change::Pushed { queue: slot, lease: lease.id })?;
            }
        }
        for (messages, (due_ns, may_expire, reason)) in delayed {
            let group = group_number;
            writer.add(&match reason {
                None => Change::Delayed { queue: slot, group, messages, due_ns, may_expire },
                Some(reason) => {
                    let reason = reason as u8;
                    Change::Condemned { queue: slot, group, messages, due_ns, reason }
                }
            })?;
        }
        Ok(())
    }

    /// Writes the messages of a log that are done for a group although the queue still has them.
    /// `held` has the ranges of sequences that the group was given and has not settled, in order.
    fn write_done(
        &self,
        (queue, group): (&Queue, usize),
        log: &Log,
        held: &[(u64, u64)],
        writer: &mut Writer<'_>,
    ) -> io::Result<()> {
        let (slot, cursor) = (queue.id.slot() as u32, log.cursors.at(group));
        let mut held = held.iter().copied().peekable();
        for segment in log.slots(&self.segments).map(|slot| &self.segments[slot]) {
            for (first, end, is_kept) in runs(segment) {
                let mut at = first;
                while at < end {
                    while held.next_if(|(_, held_end)| *held_end <= at).is_some() {}
                    let (mut to, mut is_done) = (end, true);
                    if let Some((held_first, held_end)) = held.peek() {
                        is_done = *held_first > at;
                        to = to.min(if is_done { *held_first } else { *held_end });
                    }
                    if is_done && !is_kept && at >= cursor.sequence {
                        // The message is after the cursor, so it is done only if the cursor skips
                        // it.
                        let (is_skipped, until) = cursor.skipped.look(at);
                        (is_done, to) = (is_skipped, to.min(until));
                    } else if is_done && !is_kept {
                        to = to.min(cursor.sequence);
                    }
                    if is_done {
                        writer.add(&Change::Done {
                            queue: slot,
                            group: group as u16,
                            sequence: at,
                            count: (to - at) as u32,
                            kept: true,
                        })?;
                    }
                    at = to;
                }
            }
        }
        Ok(())
    }
}

/// A function that receives encoded changes. No change is split between two calls.
type Write<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

/// Encodes changes, and passes them on in parts.
pub(super) struct Writer<'a> {
    write: Write<'a>,
    part: Vec<u8>,
    time_ms: Option<u64>,
}

impl Writer<'_> {
    /// Adds a change that happened at a time in milliseconds of the monotonic clock.
    fn add_at(&mut self, ms: u64, change: &Change<'_>) -> io::Result<()> {
        if self.time_ms.replace(ms) != Some(ms) {
            self.add(&time_at(ms))?;
        }
        self.add(change)
    }

    /// Adds a change directly after its time, in the same part. The change may continue to later
    /// times.
    pub(super) fn add_timed(&mut self, ms: u64, change: &Change<'_>) -> io::Result<()> {
        self.time_ms = None;
        time_at(ms).encode(&mut self.part);
        self.add(change)
    }

    fn add(&mut self, change: &Change<'_>) -> io::Result<()> {
        change.encode(&mut self.part);
        if self.part.len() >= PART_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.part.is_empty() {
            return Ok(());
        }
        (self.write)(&self.part)?;
        self.part.clear();
        Ok(())
    }
}

/// Returns the time of a checkpoint's changes in a millisecond of the monotonic clock. It is the
/// last nanosecond of that millisecond, so that nothing is due too early.
pub(super) fn time_at(ms: u64) -> Change<'static> {
    Change::Time { ns: ms.saturating_mul(1_000_000).saturating_add(999_999), wall_ms: ms }
}

/// Returns the runs of messages in a segment that are neither gone nor erased. Each run has its
/// first sequence, the sequence after its last message, and whether it is only kept for later
/// groups.
fn runs(segment: &Segment) -> impl Iterator<Item = (u64, u64, bool)> + '_ {
    let mut index = 0;
    std::iter::from_fn(move || {
        let (erased, left) = segment.done.next_of_use(index, segment.messages);
        if left == 0 {
            return None;
        }
        let (first, end) = (index + erased, index + erased + left);
        let is_kept = segment.done.is_gone(first);
        index = first + segment.done.alike(first, end, is_kept);
        let sequence = |index: u32| segment.first_sequence + u64::from(index);
        Some((sequence(first), sequence(index), is_kept))
    })
}

/// Writes the definition of a queue: options, pause state, groups, bindings and parts.
fn write_queue(queue: &Queue, writer: &mut Writer<'_>) -> io::Result<()> {
    let (slot, part) = (queue.id.slot() as u32, queue.logs.part_number());
    let (options, name) = (queue.options, queue.name.as_str());
    let declared = Change::Declared { queue: queue.id, part, options, name };
    writer.add_at(queue.used_ns / 1_000_000, &declared)?;
    let Pause { puts, takes } = queue.pause;
    if puts || takes {
        writer.add(&Change::Paused { queue: slot, puts, takes })?;
    }
    let last = queue.groups.last_incarnation;
    for (index, group) in queue.groups.iter() {
        let GroupFlags { paused, single_active } = group.flags();
        let (id, name) = (queue.groups.id(index), group.name());
        writer.add(&Change::Group { queue: slot, group: id, paused, single_active, last, name })?;
        if index > 0 {
            // The group begins before the first message.
            let starts = List::Values(&[0]);
            writer.add(&Change::Joined { queue: slot, group: index as u16, starts })?;
        }
    }
    if queue.groups.get(0).is_none() {
        writer.add(&Change::GroupDeleted { queue: slot, group: 0 })?;
    }
    if let Some(plane) = queue.known_rare().map(|rare| &rare.known_to_plane) {
        for (pattern, number) in &plane.patterns {
            writer.add(&Change::Bound { queue: slot, number: *number, pattern })?;
        }
        if let Some((order, parts)) = &plane.spread {
            let per_key = *order == SpreadOrder::PerKey;
            writer.add(&Change::Spread { queue: slot, per_key, parts: List::Values(parts) })?;
        }
    }
    Ok(())
}

const _: () = assert!(SCHEDULED == 8, "a checkpoint contains the numbers of the logs");

/// Applies the changes that another store has recorded.
impl Store {
    /// Applies changes that another store has recorded. The first call must begin with the first
    /// change of that store. Until [`Store::lead`] is called, nothing else may use this store.
    /// After an error it must not be used any more.
    pub fn apply(&mut self, changes: &[u8]) -> Result<(), Rejection> {
        self.segments.changes.follows = true;
        let mut reader = Reader::new(changes);
        while !reader.is_empty() {
            self.apply_one(Change::decode_series(&mut reader)?)?;
        }
        self.shed_applied();
        Ok(())
    }

    fn apply_one(&mut self, change: Change<'_>) -> Result<(), Rejection> {
        let now = self.segments.changes.now;
        if let Some(queue) = change.queue() {
            self.catalog.find(queue).ok_or(UNFIT)?;
        }
        match change {
            Change::Time { ns, wall_ms } => self.tell_time(Now { ns, wall_ms }),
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
                self.set_group(queue, (group, flags, name), last);
            }
            Change::Joined { queue, group, starts } => {
                let starts: Vec<u64> = starts.iter().collect();
                self.join_group_at(self.catalog.at(queue).id, group.into(), &starts, now);
            }
            Change::Purged { queue, group, kept } => self.purge_again((queue, group), kept),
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
                self.add_again((&Upload { queue, blob, offset, total, bytes: &[] }, length), now)?;
            }
            Change::OutlinedPart { queue, id, part, hash, length } => {
                self.change_workflow(queue.slot() as u32, Part::Shed { id, part, hash, length })?;
            }
            Change::Continued { queue, sequence } => self.skip_to(queue, sequence)?,
            Change::Numbered { queue, producer, number, count, answer } => {
                let answer: Vec<_> = answer.iter().collect();
                let memory = self.catalog.at_mut(queue).memory();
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
                self.lease_again((queue, group.into()), (lease, ends_ns), messages)?;
            }
            Change::Pushed { lease, .. } => {
                let slot = self.leases.slot(lease).ok_or(UNFIT)?;
                self.leases[slot].is_pushed = true;
            }
            Change::Extended { lease, ends_ns, .. } => {
                let slot = self.leases.slot(lease).ok_or(UNFIT)?;
                self.leases.end_at(slot, ends_ns, &mut self.wheel);
            }
            Change::LeasedEach { queue, group, lease, ends_ns, messages } => {
                self.lease_each_again((queue, group.into()), (lease, ends_ns), messages)?;
            }
            Change::Acknowledged { lease, .. } => self.ack_each_again(lease, 1)?,
            Change::AcknowledgedEach { lease, count, .. } => self.ack_each_again(lease, count)?,
            Change::Released { lease, first, count, .. } => {
                let slot = self.leases.slot(lease).ok_or(UNFIT)?;
                let holder = (self.leases[slot].queue, usize::from(self.leases[slot].group));
                for piece in self.release_again(slot, first, count) {
                    self.give_back_again(holder, piece, now);
                }
            }
            Change::Ready { queue, group, messages } => {
                for piece in self.take_named((queue, group.into()), messages)? {
                    self.give_back_again((queue, group.into()), piece, now);
                }
            }
            Change::Delayed { queue, group, messages, due_ns, may_expire } => {
                for piece in self.take_named((queue, group.into()), messages)? {
                    self.delay((queue, group.into()), piece, due_ns, may_expire);
                }
            }
            Change::Condemned { queue, group, messages, due_ns, reason } => {
                let reason = Reason::from_number(reason).ok_or(UNFIT)?;
                for piece in self.take_named((queue, group.into()), messages)? {
                    self.delay_dead_letter((queue, group.into()), piece, reason, due_ns);
                }
            }
            Change::Done { queue, group, sequence, count, kept } => {
                let holder = (queue, group.into());
                for piece in self.take_waiting(holder, (sequence, count))? {
                    match kept {
                        true => self.finish(holder, &piece, false),
                        false => self.let_die(holder, &piece, false),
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
            | Change::JobsForgotten { queue, .. }
            | Change::Scheduled { queue, .. }
            | Change::ScheduleRan { queue, .. } => self.apply_control(queue, change, now)?,
            Change::Moves { queue, .. } | Change::MoveAdvanced { queue, .. } => {
                self.apply_moves(queue, change)?
            }
            Change::InstanceGone { queue, id } => {
                self.change_workflow(queue, Part::Removed { id })?;
            }
            Change::Chunk { queue, blob, offset, total, bytes } => {
                let queue = self.catalog.at(queue).id;
                self.add_again((&Upload { queue, blob, offset, total, bytes }, 0), now)?;
            }
        }
        Ok(())
    }

    fn set_group(
        &mut self,
        slot: u32,
        (group, flags, name): (GroupId, GroupFlags, &str),
        last_incarnation: u16,
    ) {
        let groups = &mut self.catalog.at_mut(slot).groups;
        match groups.get(group.index()) {
            Some(_) => groups.relabel(group, name),
            None => groups.insert(group, name),
        }
        groups.last_incarnation = last_incarnation;
        groups.at_mut(group.index()).set_flags(flags);
    }

    fn purge_again(&mut self, (slot, group): (u32, u16), kept: bool) {
        let queue = self.catalog.at_mut(slot);
        let mut going = Going::default();
        queue.take_cursors(&self.segments, group.into(), &mut going);
        while !queue.end_going(&mut self.segments, &mut going, &mut { u32::MAX }, kept) {}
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
        if priority >= LOGS || queue.logs.make(priority).next_sequence() != sequence {
            return Err(UNFIT);
        }
        let (id, mut scratch) = (queue.id, self.scratch.take().unwrap_or_default());
        scratch.placements.clear();
        scratch.ids.clear();
        scratch.together = Some(priority);
        queue.note_tags(records.tags());
        queue.gather(records, now, &mut scratch, false);
        if records.tags().meets(Tags::KEY | Tags::SESSION) {
            self.segments.changes.keyed.insert(slot);
        }
        let mut wanted = [const { None }; LOGS];
        wanted[priority] = Some(records);
        let held = self.hold_blobs(&Put::new(id, records), &mut scratch);
        let added = self.append_parts(id, &wanted, now, &mut scratch.firsts);
        self.follow_parts(id, added, now, &mut scratch);
        self.scratch = Some(scratch);
        held.map(|_| ())
    }

    /// Remembers the deduplication ids of records that were just stored.
    fn remember_again(&mut self, slot: u32, sequence: u64, records: Records<'_>, now: Now) {
        let queue = self.catalog.at_mut(slot);
        if queue.options.dedup_ms == 0 || !records.tags().meets(Tags::DEDUPLICATION) {
            return;
        }
        let (window, mut scratch) = (&mut queue.memory().window, self.scratch.take());
        let ids = &mut scratch.get_or_insert_default().ids;
        ids.read(records, window);
        if ids.note(window, now.ms()) {
            ids.answer(window, sequence, now.ms());
        }
        self.scratch = scratch;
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
        (slot, group): Holder,
        (id, ends_ns): (LeaseId, u64),
        messages: List<'_, Piece>,
    ) -> Result<(), Rejection> {
        let (mut count, mut pieces, mut settled) = (0, Vec::new(), Vec::new());
        for messages in messages.iter() {
            if messages.is_settled() {
                settled.push((count, messages.count));
                pieces.push(messages);
            } else {
                pieces.extend(self.take_named((slot, group), messages)?);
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
        let ends = (ends_ns, &mut self.wheel);
        let (made, lease) = self.leases.grant((slot, group), list, &pieces, count, consumer, ends);
        self.leases.rename_last((made, lease), id);
        let of_lease = &mut self.leases[lease];
        settled.into_iter().for_each(|(first, count)| of_lease.claim(first, count, |_, _, _| ()));
        Ok(())
    }

    /// Takes unsettled messages out of a lease, and ends the lease if none are left.
    pub(super) fn release_again(&mut self, slot: u32, first: u32, count: u32) -> Vec<Piece> {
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
        find(&self.leases[slot], &self.segments, &claimed, &mut pieces);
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
    pub(super) fn take_named(
        &mut self,
        holder: Holder,
        messages: Piece,
    ) -> Result<Vec<Piece>, Rejection> {
        let Piece { sequence, count, deliveries, first_ms, losses, .. } = messages;
        let found = self.take_waiting(holder, (sequence, count))?;
        Ok(found.into_iter().map(|it| Piece { deliveries, first_ms, losses, ..it }).collect())
    }

    fn give_back_again(&mut self, (slot, group): Holder, piece: Piece, now: Now) {
        let logs = &mut self.catalog.at_mut(slot).logs;
        logs.of_mut(piece.sequence).cursors.at_mut(group).give_back(piece);
        if piece.is_suspect() {
            self.note_suspects((slot, group), piece.count, now);
        }
    }

    fn remove_again(&mut self, slot: u32, sequence: u64, count: u32) {
        let queue = self.catalog.at_mut(slot);
        let (mut places, mut at, end) = (Vec::new(), sequence, sequence + u64::from(count));
        while at < end
            && let Some(log) = queue.logs.get(priority_of(at))
            && let Some(slot) = log.find(&self.segments, at)
        {
            let count = (end.min(self.segments[slot].end()) - at) as u32;
            places.push(FreeRun { sequence: at, slot, count });
            at += u64::from(count);
        }
        queue.remove_all(&mut self.segments, &places, |_, _| ());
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
            let piece = Piece::unseen((from, slot, 0), (to - from) as u32);
            log.erase(&mut self.segments, &piece);
        }
    }
}

/// The slot of a queue, and the index of one of its groups.
type Holder = (u32, usize);

/// Finds the waiting messages of a group that a change names. They can be new to the group,
/// returned, or delayed.
impl Store {
    /// Takes `count` consecutive messages out of those that wait for a group. Returns an error if
    /// one of them does not wait.
    fn take_waiting(
        &mut self,
        (slot, group): (u32, usize),
        (sequence, count): (u64, u32),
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
            let piece = queue.waiting_at(&mut self.segments, group, (at, (end - at) as u32));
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
        (at, most): (u64, u32),
    ) -> Option<Piece> {
        let log = self.logs.of_mut(at);
        if log.cursors.at(group).sequence <= at {
            return self.unseen_at(segments, group, (at, most));
        }
        let returned = log.cursors.at_mut(group).take_returned(segments, at, most);
        returned.or_else(|| self.groups.at_mut(group).delayed.as_mut()?.remove(segments, at))
    }

    /// Takes out messages that are new to the group. Earlier new messages stay in the queue: they
    /// count as returned, and are delivered first.
    fn unseen_at(
        &mut self,
        segments: &mut Segments,
        group: usize,
        (at, most): (u64, u32),
    ) -> Option<Piece> {
        let log = self.logs.of_mut(at);
        loop {
            log.step_over_holes(segments, group)?;
            let cursor = log.cursors.at(group).sequence;
            let is_passed = cursor < at;
            let most =
                if is_passed { u32::try_from(at - cursor).unwrap_or(u32::MAX) } else { most };
            let piece = log.next_ahead(segments, group, (most, u32::MAX), true)?;
            if !is_passed {
                return (piece.sequence == at).then_some(piece);
            }
            log.cursors.at_mut(group).give_back(piece);
        }
    }

    /// Notes the key of each message that is neither scheduled nor gone.
    fn find_keys(&mut self, segments: &mut Segments) {
        for priority in self.logs.urgent_first() {
            let slots: Vec<u32> = self.logs.at(priority).slots(segments).collect();
            for slot in slots {
                let mut index = 0;
                while index < segments[slot].messages {
                    let segment = &segments[slot];
                    index += segment.done.alike(index, segment.messages, true);
                    let count = segment.done.alike(index, segment.messages, false);
                    if count > 0 {
                        self.find_keys_of(segments, (slot, index, count));
                    }
                    index += count;
                }
            }
        }
    }

    /// Notes the keys of consecutive messages of a segment, none of which is gone.
    fn find_keys_of(&mut self, segments: &mut Segments, (slot, first, count): (u32, u32, u32)) {
        let segment = &segments[slot];
        let mut offset = segment.offset_of(segment.first_sequence + u64::from(first));
        let mut keys = Vec::new();
        for index in first..first + count {
            let record = segment.traits_of(index, offset);
            if record.ordered_by().is_some() {
                keys.push((index, self.keys().hold_record(&record)));
            }
            // Stubs are found by their index.
            offset += if segment.outline().is_none() { segment.span(offset, 1) } else { 0 };
        }
        keys.into_iter().for_each(|(index, key)| segments[slot].set_key(index, key));
    }

    /// Finds the keys that messages of a group keep busy.
    fn find_busy_keys(&mut self, segments: &Segments, leases: &Leases, group: usize) {
        // Batches can be in flight after their setting was removed, and a move leases any message.
        let has_batches = self.known_featured().is_some() || self.logs.is_single();
        let Self { logs, groups, .. } = self;
        let holder = groups.at_mut(group);
        let leased = leases.of_group(holder.leases).flat_map(|it| it.unsettled_pieces(segments));
        let delayed = holder.delayed.iter().flat_map(|it| it.from(0)).map(|(piece, _)| *piece);
        let mut passed = Vec::from_iter(leased.chain(delayed).map(|piece| (piece, true)));
        for priority in logs.urgent_first() {
            let cursor = logs.at_mut(priority).cursors.at_mut(group);
            while let Some(first) = cursor.first_returned() {
                passed
                    .extend(cursor.take_returned(segments, first, u32::MAX).map(|it| (it, false)));
            }
        }
        // A message that was delivered before keeps its key until it is settled. Of a batch, the
        // oldest one does.
        passed.sort_by_key(|(piece, is_in_flight)| match priority_of(piece.sequence) {
            0 if has_batches => (1, piece.sequence),
            _ if *is_in_flight || piece.deliveries > 0 => (0, 0),
            _ => (2, 0),
        });
        for (piece, is_in_flight) in passed {
            need_all(&mut holder.keys, segments, &piece);
            let cursor = logs.of_mut(piece.sequence).cursors.at_mut(group);
            if is_in_flight {
                holder.keys.claim_or_follow(segments, &piece);
            } else {
                Self::claim_keys(&mut holder.keys, segments, piece, |piece| {
                    cursor.give_back(piece)
                });
            }
        }
        self.count_keys(segments, group);
    }
}

/// Ends the phase in which a store only applies the changes of another one, so that it can serve
/// requests.
///
/// While a store follows another one, it ignores keys. When it takes over, it determines which keys
/// are busy: first the keys of leased and delayed messages, then the keys of returned messages. Of
/// the returned messages, the first one of each key is delivered next.
impl Store {
    /// Allows methods other than [`Store::apply`] to be called from now on. Visits each message of
    /// the queues that have keys.
    pub fn lead(&mut self) {
        self.segments.changes.follows = false;
        self.segments.keep_payloads();
        let now = self.segments.changes.now;
        self.catalog.find_free(now.ns);
        for queue in self.catalog.iter_mut().filter(|queue| queue.options.level.is_memory()) {
            // The queue's messages are gone, but clients may still know their sequences. Continue
            // at the time in microseconds, which is higher than the number of messages so far.
            queue.logs.begin_at(now.ns / 1_000);
        }
        self.end_pushed(now);
        // The other store computed the due times of scheduled messages from its own wall clock.
        self.schedule.place_again(now);
        let all: Vec<QueueId> = self.catalog.iter().map(|queue| queue.id).collect();
        for queue in all {
            self.note_held(queue);
            self.resume_moves(queue.slot() as u32, now);
        }
        self.steps.resume(now);
        self.lead_workflows(now);
        for slot in std::mem::take(&mut self.segments.changes.keyed) {
            if self.catalog.find(slot).is_some() {
                let queue = self.catalog.at_mut(slot);
                queue.find_keys(&mut self.segments);
                for group in 0..queue.groups.places() {
                    if queue.groups.get(group).is_some() {
                        queue.find_busy_keys(&self.segments, &self.leases, group);
                    }
                }
                queue.check();
            }
        }
        self.lead_control(now);
    }

    /// Shortens the leases of subscriptions, and of operations that moved messages, because these
    /// ended with the other store. Consumers have a moment to acknowledge the messages that they
    /// have processed.
    fn end_pushed(&mut self, now: Now) {
        let ends_ns = now.ns.saturating_add(PUSHED_NS);
        let leases = self.leases.iter_from(0);
        let pushed = leases.filter(|(_, lease)| lease.queue != NIL && lease.is_pushed);
        let late = pushed.filter(|(_, lease)| lease.ends_ns > ends_ns).map(|(slot, _)| slot);
        for slot in late.collect::<Vec<_>>() {
            self.leases.end_at(slot, ends_ns, &mut self.wheel);
        }
    }
}

/// Notes that a group needs consecutive messages.
fn need_all(states: &mut KeyStates, segments: &Segments, piece: &Piece) {
    let segment = &segments[piece.segment];
    let keys = segment.keys(segment.index(piece.sequence), piece.count);
    keys.iter().filter(|key| **key != NO_KEY).for_each(|key| states.need(*key));
}
