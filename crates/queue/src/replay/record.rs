//! Collects the changes that a store has recorded, and writes its whole state as changes.

use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;

use ringway_protocol::SpreadOrder;
use ringway_protocol::name::REPORTS;

use super::payloads::write_outlined;
use crate::clock::Now;
use crate::log::Log;
use crate::log::changes::{Change, List};
use crate::log::journal::Journal;
use crate::log::logs::{SCHEDULED, priority_of};
use crate::log::piece::{Piece, walk};
use crate::log::ready::merged;
use crate::log::segment::Segment;
use crate::state::groups::GroupSlot;
use crate::state::queue::{Pause, Queue};
use crate::store::Store;

/// Maximum capacity in bytes that the buffer of recorded changes keeps after it is emptied.
const KEPT_BYTES_MAX: usize = 1 << 20;
/// The size in bytes at which a part of the written state is passed on.
const PART_BYTES: usize = 256 << 10;
/// The maximum number of messages, and below it of their bytes, in one change of a checkpoint.
const MESSAGES_MAX: u32 = 4_096;
pub(super) const RECORD_BYTES_MAX: usize = 1 << 20;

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

    /// Returns both clocks of the store. While it follows, they are the last recorded ones.
    pub fn time(&self) -> Now {
        self.segments.changes.now
    }

    /// Records the clocks without a change, so that the next start can measure its downtime.
    pub fn record_time(&mut self) {
        self.segments.changes.record_time();
    }

    /// Returns the number of messages that are lost if the process ends now, without the reports of
    /// pools, which are never taken. Visits the queues that are only in memory.
    pub fn messages_at_risk(&self) -> u64 {
        let Some(recorded) = &self.segments.changes.recorded else {
            return self.messages() - self.reports();
        };
        let in_memory = recorded.levels.iter().filter(|(_, level)| level.is_memory());
        let queues = in_memory.filter_map(|(slot, _)| self.catalog.find(*slot));
        queues.filter(|it| it.name.as_str() != REPORTS).map(|queue| queue.logs.live()).sum()
    }

    fn reports(&self) -> u64 {
        self.open(REPORTS).and_then(|id| self.catalog.get(id)).map_or(0, |it| it.logs.live())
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
        debug_assert!(self.segments.changes.ignores_keys(), "purges and keys are not written");
        let mut writer = Writer::new(write);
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
            queue.write_features(|change| writer.add(change))?;
            if let Some(control) = &queue.control {
                control.write(queue.id.slot() as u32, self.time(), |change| writer.add(change))?;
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
                    write_outlined(queue.id, segment, index, left, writer)?;
                    index += std::mem::take(&mut left);
                }
                while let Some(resident) = segment.resident().filter(|_| left > 0) {
                    let sequence = segment.first_sequence + u64::from(index);
                    let put_ms = segment.put_at_ms(sequence);
                    let most = segment.put_before(sequence, left.min(MESSAGES_MAX), put_ms + 1);
                    let offset = segment.offset_of(sequence);
                    let (count, bytes) = match walk(resident.from(offset), most, RECORD_BYTES_MAX) {
                        (0, _) => (1, segment.span(offset, 1)),
                        some => some,
                    };
                    skip(writer, sequence, sequence + u64::from(count))?;
                    let records = resident.records(offset, bytes);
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
        let in_flight = leased.iter().flatten().filter(|piece| !piece.is_settled());
        let mut in_flight = Vec::from_iter(in_flight.map(Piece::run));
        in_flight.sort_unstable_by_key(|run| run.sequence);
        for priority in queue.logs.urgent_first() {
            let log = queue.logs.at(priority);
            let delayed = holder.delayed.iter().flat_map(|it| it.from(0)).map(|it| it.0.run());
            let held = merged(in_flight.iter().copied(), delayed, |run| run.sequence);
            let held = held.filter(|run| priority_of(run.sequence) == priority);
            let held = merged(held, log.cursors.at(group).returned_runs(0), |run| run.sequence);
            self.write_done(queue, group, log, held.map(|run| (run.sequence, run.end())), writer)?;
            log.cursors
                .at(group)
                .write_returned(slot, group_number, |change| writer.add(change))?;
        }
        for (lease, mut pieces) in leases.iter().zip(leased) {
            // A store that follows has smaller pieces than the one whose account has made room.
            Piece::join_cuts(&mut pieces);
            writer.add(&Change::Leased {
                queue: slot,
                group: group_number,
                lease: lease.id,
                ends_ns: lease.ends_ns,
                messages: List::Values(&pieces),
            })?;
            self.leases.write_taker(lease, |change| writer.add(change))?;
        }
        if let Some(delayed) = &holder.delayed {
            delayed.write(GroupSlot { slot, group }, |change| writer.add(change))?;
        }
        self.explanations(queue, group).try_for_each(|change| writer.add(&change))
    }

    /// Writes the messages of a log that are done for a group although the queue still has them.
    /// `held` has the ranges of sequences that the group was given and has not settled, in order.
    fn write_done(
        &self,
        queue: &Queue,
        group: usize,
        log: &Log,
        held: impl Iterator<Item = (u64, u64)>,
        writer: &mut Writer<'_>,
    ) -> io::Result<()> {
        let (slot, cursor) = (queue.id.slot() as u32, log.cursors.at(group));
        let mut held = held.peekable();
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
pub(crate) type Write<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

/// Encodes changes, and passes them on in parts.
pub(crate) struct Writer<'a> {
    write: Write<'a>,
    part: Vec<u8>,
    time_ms: Option<u64>,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(write: Write<'a>) -> Self {
        Self { write, part: Vec::new(), time_ms: None }
    }

    /// Adds a few encoded changes, none of which is a time.
    pub(super) fn add_encoded(&mut self, changes: &[u8]) {
        self.part.extend_from_slice(changes);
    }

    /// Adds a change that happened at a time in milliseconds of the monotonic clock.
    pub(super) fn add_at(&mut self, ms: u64, change: &Change<'_>) -> io::Result<()> {
        if self.time_ms.replace(ms) != Some(ms) {
            self.add(&time_at(ms))?;
        }
        self.add(change)
    }

    /// Adds a change directly after its time, in the same part. The change may continue to later
    /// times.
    pub(crate) fn add_timed(&mut self, ms: u64, change: &Change<'_>) -> io::Result<()> {
        self.time_ms = None;
        time_at(ms).encode(&mut self.part);
        self.add(change)
    }

    pub(super) fn add(&mut self, change: &Change<'_>) -> io::Result<()> {
        change.encode(&mut self.part);
        if self.part.len() >= PART_BYTES { self.flush() } else { Ok(()) }
    }

    pub(crate) fn flush(&mut self) -> io::Result<()> {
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
pub(crate) fn time_at(ms: u64) -> Change<'static> {
    Change::Time { ns: ms.saturating_mul(1_000_000).saturating_add(999_999), wall_ms: ms }
}

/// Returns the runs of messages in a segment that are neither gone nor erased. Each run has its
/// first sequence, the sequence after its last message, and whether it is only kept for later
/// groups.
pub(crate) fn runs(segment: &Segment) -> impl Iterator<Item = (u64, u64, bool)> + '_ {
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
pub(crate) fn write_queue(queue: &Queue, writer: &mut Writer<'_>) -> io::Result<()> {
    let (slot, part) = (queue.id.slot() as u32, queue.logs.part_number());
    let (options, name) = (queue.options, queue.name.as_str());
    let declared = Change::Declared { queue: queue.id, part, options, name };
    writer.add_at(queue.used_ns / 1_000_000, &declared)?;
    let Pause { puts, takes } = queue.pause;
    if puts || takes {
        writer.add(&Change::Paused { queue: slot, puts, takes })?;
    }
    for (index, group) in queue.groups.iter() {
        queue.groups.describe(slot, index).try_for_each(|change| writer.add(&change))?;
        if index > 0 {
            // The group begins before the first message.
            let starts = List::Values(&[0]);
            writer.add(&Change::Joined { queue: slot, group: index as u16, starts })?;
        }
        if group.is_consumed && !options.level.is_memory() {
            writer.add(&Change::Consumed { queue: slot, group: index as u16 })?;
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
