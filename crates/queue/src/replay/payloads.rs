//! Changes and their payloads: finds the payloads in encoded changes, and converts between changes
//! that contain payloads and the *outlined* changes of checkpoints, which only describe them.
//!
//! The messages of an outlined change are a list of rows. All numbers are [varints](varint):
//! ```text
//!  | messages | ms after the row before | origin | bytes of the stub | stub | lengths ...
//! ```
//! The origin is 0 if the records are stored under the sequences of the messages. Otherwise the
//! messages were scheduled, and it is one more than their position in the log of these.

use std::io;
use std::ops::Range;

use crate::log::content::Content;
use crate::log::segment::outline::write_attributes;
use fnv::FnvHashMap;
use ringway_protocol::bytes::Reader;
use ringway_protocol::record::{RECORD_HEADER_BYTES, SENDER, TENANT};
use ringway_protocol::request::Put;
use ringway_protocol::{Attribute, BlobId, QueueId, Records, Rejection, Tags, record};
use ringway_workflows::{SHED_BYTES_MIN, part_hash};

use super::record::{Writer, time_at};
use crate::containers::varint;
use crate::containers::varint::{read_lengths, write_lengths};
use crate::limits::SEGMENT_BYTES;
use crate::log::cache::{Key, StoredRun};
use crate::log::changes::returned::unpack;
use crate::log::changes::{Change, UNFIT};
use crate::log::logs::{LOGS, SCHEDULED, first_of, priority_of};
use crate::log::piece::Alike;
use crate::log::segment::Segment;
use crate::log::segment::outline::{PLAIN, visit_records, visit_records_with};
use crate::state::control::jobs::noted;
use crate::state::queue::Queue;
use crate::store::Store;

/// Maximum number of messages in a row with attributes. Their stubs are copied to restore them.
const ROW_MESSAGES_MAX: u32 = 4_096;

/// Returns the bytes of the records at some positions of a run.
pub type BytesOf<'a> = &'a dyn Fn(Range<u64>) -> u32;

/// Payloads in a change.
#[derive(Clone, Copy, Debug)]
pub struct Payload<'a> {
    /// Their name.
    pub run: StoredRun,
    /// Their bytes, which are a part of the encoded changes.
    pub bytes: &'a [u8],
}

/// Finds the payloads in the changes of one partition.
#[derive(Clone, Debug, Default)]
pub struct Payloads {
    /// The ids of the queues, by their slots. The server chooses those, so a simple hash is safe.
    queues: FnvHashMap<u32, QueueId>,
    /// A reused buffer.
    stub: Vec<u8>,
}

impl Payloads {
    /// Continues after changes that have left these queues.
    pub fn after(queues: &[QueueId]) -> Self {
        let queues = queues.iter().map(|queue| (queue.slot() as u32, *queue)).collect();
        Self { queues, stub: Vec::new() }
    }

    /// Returns the queues that the changes so far have left.
    pub fn queues(&self) -> Vec<QueueId> {
        let mut queues = Vec::from_iter(self.queues.values().copied());
        queues.sort_unstable_by_key(|queue| queue.slot());
        queues
    }

    /// Calls `visit` for the payloads of the next changes. Returns how many payloads they end, now
    /// or soon.
    pub fn find<'a>(
        &mut self,
        changes: &'a [u8],
        mut visit: impl FnMut(Payload<'a>),
    ) -> Result<Ended, Rejection> {
        let (mut reader, mut ends) = (Reader::new(changes), Ended::default());
        while !reader.is_empty() {
            Change::with_next(
                &mut reader,
                #[inline(always)]
                |change, _| {
                    ends.add(&change);
                    self.of(&change).map(|payload| payload.into_iter().for_each(&mut visit))
                },
            )?;
        }
        Ok(ends)
    }

    /// Like [`Payloads::find`], and appends the changes to `out` in their outlined form.
    pub fn outline<'a>(
        &mut self,
        changes: &'a [u8],
        out: &mut Vec<u8>,
        visit: impl FnMut(Payload<'a>),
    ) -> Result<Ended, Rejection> {
        self.rewrite(changes, false, out, visit)
    }

    /// Like [`Payloads::outline`], and joins series of changes. The result must not be stored.
    pub fn write_abstract<'a>(
        &mut self,
        changes: &'a [u8],
        out: &mut Vec<u8>,
        visit: impl FnMut(Payload<'a>),
    ) -> Result<Ended, Rejection> {
        self.rewrite(changes, true, out, visit)
    }

    fn rewrite<'a>(
        &mut self,
        changes: &'a [u8],
        joins: bool,
        out: &mut Vec<u8>,
        mut visit: impl FnMut(Payload<'a>),
    ) -> Result<Ended, Rejection> {
        // Most changes stay as they are, and are copied together with their neighbours.
        let (mut reader, mut uncopied, mut ends) =
            (Reader::new(changes), changes, Ended::default());
        while let rest @ [_, ..] = reader.peek() {
            Change::with_next(
                &mut reader,
                #[inline(always)]
                |mut change, reader| {
                    let after_first = reader.peek().len();
                    if joins {
                        change = change.with_series(rest, reader)?;
                    }
                    self.of(&change)?.into_iter().for_each(&mut visit);
                    ends.add(&change);
                    if has_outline(&change) || reader.peek().len() < after_first {
                        out.extend_from_slice(&uncopied[..uncopied.len() - rest.len()]);
                        uncopied = reader.peek();
                        self.write_outline(change, out)?;
                    }
                    Ok(())
                },
            )?;
        }
        out.extend_from_slice(uncopied);
        Ok(ends)
    }

    #[inline(always)]
    fn write_outline(&mut self, change: Change<'_>, out: &mut Vec<u8>) -> Result<(), Rejection> {
        match change {
            Change::Held { queue, sequence, count, records }
            | Change::Stored { queue, sequence, count, records } => {
                let (id, records) = (self.id(queue)?, Records::parse(records, count)?);
                write_rows(id, sequence, &records, &mut self.stub, out);
                let has_ids = records.tags().meets(Tags::DEDUPLICATION);
                if has_ids && matches!(change, Change::Stored { .. }) {
                    write_ids(queue, sequence, &records, out);
                }
            }
            Change::Chunk { queue, blob, offset, total, bytes } => {
                let length = bytes.len() as u32;
                Change::OutlinedChunk { queue, blob, offset, total, length }.encode(out);
            }
            Change::History { queue, kind, position, bytes } => {
                let (queue, length) = (self.id(queue)?, bytes.len() as u32);
                Change::OutlinedHistory { queue, kind, position, length }.encode(out);
            }
            series => series.encode(out),
        }
        Ok(())
    }

    #[inline(always)]
    fn id(&self, slot: u32) -> Result<QueueId, Rejection> {
        self.queues.get(&slot).copied().ok_or(UNFIT)
    }

    #[inline(always)]
    fn of<'a>(&mut self, change: &Change<'a>) -> Result<Option<Payload<'a>>, Rejection> {
        match *change {
            Change::Declared { queue, .. } => _ = self.queues.insert(queue.slot() as u32, queue),
            Change::Deleted { queue } => {
                self.queues.remove(&queue);
                self.queues.shrink_to(4 * self.queues.len());
            }
            Change::Stored { queue, .. } | Change::Held { queue, .. } => _ = self.id(queue)?,
            _ => {}
        }
        Ok(Self::of_change(change, |slot| self.queues.get(&slot).copied()))
    }

    /// Returns the payloads of one change. `id` returns the queue in a slot.
    #[inline(always)]
    pub(crate) fn of_change<'a>(
        change: &Change<'a>,
        id: impl Fn(u32) -> Option<QueueId>,
    ) -> Option<Payload<'a>> {
        let (key, first, count, bytes) = match *change {
            Change::Stored { queue, sequence, count, records }
            | Change::Held { queue, sequence, count, records } => {
                (Key::of_record(id(queue)?, sequence), sequence, count, records)
            }
            Change::Chunk { blob, offset, bytes, .. } if !bytes.is_empty() => {
                (Key::Blob(blob.0), offset, bytes.len() as u32, bytes)
            }
            Change::Instance { queue, id: name, bytes, .. } if bytes.len() >= SHED_BYTES_MIN => {
                (Key::Part(id(queue)?.0, part_hash(name, bytes)), 0, bytes.len() as u32, bytes)
            }
            Change::History { queue, kind, position, bytes } if !bytes.is_empty() => {
                (Key::History(id(queue)?.0, kind), position, bytes.len() as u32, bytes)
            }
            _ => return None,
        };
        Some(Payload { run: StoredRun { key, first, count }, bytes })
    }
}

/// Returns true if a change has another form without its payloads.
#[inline(always)]
fn has_outline(change: &Change<'_>) -> bool {
    use Change::{Chunk, Held, History, Stored};
    matches!(change, Held { .. } | Stored { .. } | Chunk { .. } | History { .. })
}

/// Encodes a change whose last field is empty, with the bytes that `write` appends in this field.
#[inline(always)]
fn encode_with(change: &Change<'_>, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    change.encode_inline(out);
    let start = out.len();
    write(out);
    let length = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&length.to_le_bytes());
}

/// Appends the outline of messages that were put together.
#[inline(never)]
fn write_rows(
    queue: QueueId,
    sequence: u64,
    records: &Records<'_>,
    stub: &mut Vec<u8>,
    out: &mut Vec<u8>,
) {
    encode_with(&Change::Outlined { queue, sequence, rows: &[] }, out, |out| {
        let is_plain = records.tags() == Tags::NONE;
        if is_plain {
            write_row(out, records.count(), 0, None, PLAIN);
        }
        visit_records_with(stub, records.as_bytes(), |run, stub| {
            if !is_plain {
                write_row(out, run.0, 0, None, stub);
            }
            write_lengths(out, run);
        });
    });
}

/// Appends their deduplication ids, with the scope and the hash of each message.
#[inline(never)]
fn write_ids(queue: u32, sequence: u64, records: &Records<'_>, out: &mut Vec<u8>) {
    let head = Change::Identified { queue, sequence, count: records.count(), records: &[] };
    encode_with(&head, out, |out| {
        for record in records.iter() {
            write_attributes(out, |out| {
                let Some(id) = record.deduplication_id() else { return };
                Attribute::DeduplicationId(id).encode(out);
                record.copy_headers(out, &[TENANT, SENDER]);
                Content::of(&record).write_summary(out);
            });
        }
    });
}

/// An estimate of the payloads that some changes end.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ended {
    /// Whether any payload may have ended.
    pub is_any: bool,
    /// How many messages and instances have ended, or are leased and will end soon. It is
    /// `u64::MAX` if all of a queue may have.
    pub count: u64,
}

impl Ended {
    #[inline(always)]
    fn add(&mut self, change: &Change<'_>) {
        let (is_any, count) = match *change {
            Change::Leased { messages, .. } => {
                (false, messages.iter().map(|piece| u64::from(piece.count)).sum())
            }
            Change::LeasedEach { messages, .. } => (false, messages.count.into()),
            Change::Acknowledged { .. } | Change::AcknowledgedEach { .. } => (true, 0),
            Change::Done { count, .. } | Change::Removed { count, .. } => (true, count.into()),
            Change::Forgotten { sequence, end, .. } => (true, end.saturating_sub(sequence)),
            Change::InstanceGone { .. } | Change::Chunk { bytes: [], .. } => (true, 1),
            Change::JobsForgotten { count, .. } => (true, count.into()),
            Change::JobNoted { what: noted::FORGOTTEN, .. } => (true, 1),
            Change::Purged { .. }
            | Change::InstancesForgotten { .. }
            | Change::Deleted { .. }
            | Change::GroupDeleted { .. }
            | Change::Altered { .. } => (true, u64::MAX),
            _ => return,
        };
        (self.is_any, self.count) = (self.is_any || is_any, self.count.saturating_add(count));
    }
}

/// Appends the changes of a checkpoint to `out` with their payloads, which `read` appends to its
/// second argument. Stops when `out` has `bytes_max` bytes or more. Returns how many bytes of
/// `changes` were used. It does not stop between an outlined change and the time before it.
pub fn fill_in<E: From<Rejection>>(
    changes: &[u8],
    out: &mut Vec<u8>,
    bytes_max: usize,
    mut read: impl FnMut(StoredRun, &mut Vec<u8>) -> Result<(), E>,
) -> Result<usize, E> {
    let (mut reader, mut bytes, mut pending_ms) = (Reader::new(changes), Vec::new(), 0);
    let mut load = |key, first, count, bytes: &mut Vec<u8>| {
        bytes.clear();
        read(StoredRun { key, first, count }, bytes)
    };
    while !reader.is_empty() && (out.len() < bytes_max || pending_ms > 0) {
        let mut time_ms = std::mem::take(&mut pending_ms);
        match Change::decode(&mut reader)? {
            Change::Outlined { queue, mut sequence, mut rows } => {
                while !rows.is_empty() {
                    let Row { count, after_ms, origin, .. } = read_row(&mut rows, |_| ())?;
                    if after_ms > 0 {
                        time_ms += after_ms;
                        time_at(time_ms).encode(out);
                    }
                    let first = origin.unwrap_or(sequence);
                    load(Key::of_record(queue, first), first, count, &mut bytes)?;
                    let queue = queue.slot() as u32;
                    Change::Held { queue, sequence, count, records: &bytes }.encode(out);
                    sequence += u64::from(count);
                }
            }
            Change::OutlinedChunk { queue, blob, offset, total, length } => {
                load(Key::Blob(blob.0), offset, length, &mut bytes)?;
                Change::Chunk { queue, blob, offset, total, bytes: &bytes }.encode(out);
            }
            Change::OutlinedPart { queue, id, part, hash, length } => {
                load(Key::Part(queue.0, hash), 0, length, &mut bytes)?;
                Change::Instance { queue: queue.slot() as u32, id, part, bytes: &bytes }
                    .encode(out);
            }
            Change::Returned { queue, group, rows } => {
                unpack(queue, group, rows)?.iter().for_each(|change| change.encode(out));
            }
            Change::OutlinedHistory { queue, kind, position, length } => {
                bytes.clear();
                if length > 0 {
                    load(Key::History(queue.0, kind), position, length, &mut bytes)?;
                }
                Change::History { queue: queue.slot() as u32, kind, position, bytes: &bytes }
                    .encode(out);
            }
            other => {
                pending_ms = if let Change::Time { ns, .. } = other { ns / 1_000_000 } else { 0 };
                other.encode(out);
            }
        }
    }
    Ok(changes.len() - reader.peek().len())
}

/// Consecutive messages that were put in the same millisecond and have the same stub.
struct Row<'a> {
    count: u32,
    after_ms: u64,
    origin: Option<u64>,
    stub: &'a [u8],
    lengths: &'a [u8],
}

#[inline(always)]
pub(super) fn write_row(
    out: &mut Vec<u8>,
    count: u32,
    after_ms: u64,
    origin: Option<u64>,
    stub: &[u8],
) {
    let stub = if stub == PLAIN { &[] } else { stub };
    let origin = origin.map_or(0, |origin| origin - first_of(SCHEDULED) + 1);
    for number in [count.into(), after_ms, origin, stub.len() as u64] {
        varint::write(out, number);
    }
    out.extend_from_slice(stub);
}

/// Removes a row from the front of `rows`. Calls `visit` for each run of equal lengths.
fn read_row<'a>(
    rows: &mut &'a [u8],
    mut visit: impl FnMut((u32, u32)),
) -> Result<Row<'a>, Rejection> {
    let mut number = || varint::read(rows).ok_or(UNFIT);
    let (count, after_ms, origin, stub) = (number()?, number()?, number()?, number()?);
    let stub = rows.split_off(..stub as usize).ok_or(UNFIT)?;
    let count = u32::try_from(count).ok().filter(|count| *count > 0).ok_or(UNFIT)?;
    let (lengths, mut left) = (*rows, count);
    while left > 0 {
        let (alike, length) = read_lengths(rows).ok_or(UNFIT)?;
        if !(RECORD_HEADER_BYTES..=SEGMENT_BYTES[1]).contains(&(length as usize)) {
            return Err(UNFIT);
        }
        left = left.checked_sub(alike).ok_or(UNFIT)?;
        visit((alike, length));
    }
    let origin = origin.checked_sub(1).map(|position| first_of(SCHEDULED) | position);
    let (stub, lengths) =
        (if stub.is_empty() { PLAIN } else { stub }, &lengths[..lengths.len() - rows.len()]);
    Ok(Row { count, after_ms, origin, stub, lengths })
}

/// Calls `visit` for the messages that a change contains or outlines, with their first sequence.
pub(super) fn visit_messages(
    change: &Change<'_>,
    mut visit: impl FnMut(u64, Alike<'_>),
) -> Result<(), Rejection> {
    let mut add = |sequence: &mut u64, (count, length), stub: &[u8]| {
        visit(*sequence, Alike { count, length, stub });
        *sequence += u64::from(count);
    };
    match *change {
        Change::Stored { mut sequence, count, records, .. }
        | Change::Held { mut sequence, count, records, .. } => {
            let records = Records::parse(records, count)?.as_bytes();
            visit_records(records, |run, stub| add(&mut sequence, run, stub));
        }
        Change::Outlined { mut sequence, mut rows, .. } => {
            while !rows.is_empty() {
                let Row { stub, mut lengths, .. } = read_row(&mut rows, |_| ())?;
                while let Some(run) = read_lengths(&mut lengths) {
                    add(&mut sequence, run, stub);
                }
            }
        }
        _ => {}
    }
    Ok(())
}

/// Calls `visit` for the blobs to which these messages refer.
pub(super) fn visit_blobs(
    change: &Change<'_>,
    mut visit: impl FnMut(BlobId),
) -> Result<(), Rejection> {
    visit_messages(change, |_, alike| {
        if let Some((blob, _)) = record::first(alike.stub).and_then(|(stub, _)| stub.blob()) {
            visit(blob);
        }
    })
}

/// Writes consecutive messages of a cold segment as an outlined change.
pub(crate) fn write_outlined(
    queue: QueueId,
    segment: &Segment,
    first: u32,
    count: u32,
    writer: &mut Writer<'_>,
) -> io::Result<()> {
    let outline = segment.outline().expect("the segment is cold");
    let sequence_of = |index: u32| segment.first_sequence + u64::from(index);
    let (mut rows, mut index, end) = (Vec::new(), first, first + count);
    let first_ms = segment.put_at_ms(sequence_of(first));
    let (mut last_ms, mut lengths) = (first_ms, outline.lengths_from(outline.offset_of(first)));
    let mut alike = (0, 0);
    while index < end {
        let sequence = sequence_of(index);
        let (put_ms, (stub, until)) = (segment.put_at_ms(sequence), outline.stub(index));
        let (origin, stored_until) = segment.origin_of(index);
        let most = until.min(stored_until).min(end) - index;
        let most = if stub == PLAIN { most } else { most.min(ROW_MESSAGES_MAX) };
        let mut left = segment.put_before(sequence, most, put_ms + 1);
        let origin = (origin != sequence).then_some(origin);
        write_row(&mut rows, left, put_ms - last_ms, origin, stub);
        (index, last_ms) = (index + left, put_ms);
        while left > 0 {
            if alike.0 == 0 {
                alike = lengths.next().expect("each message has a length");
            }
            let here = alike.0.min(left);
            write_lengths(&mut rows, (here, alike.1));
            (alike.0, left) = (alike.0 - here, left - here);
        }
    }
    writer
        .add_timed(first_ms, &Change::Outlined { queue, sequence: sequence_of(first), rows: &rows })
}

impl Store {
    /// Appends the messages of an outlined change to their log.
    pub(crate) fn outline_again(
        &mut self,
        id: QueueId,
        mut sequence: u64,
        mut rows: &[u8],
    ) -> Result<(), Rejection> {
        let (priority, mut now) = (priority_of(sequence), self.segments.changes.now);
        let queue = self.catalog.get_mut(id)?;
        if priority >= LOGS || queue.logs.make(priority).next_sequence() != sequence {
            return Err(UNFIT);
        }
        let (mut scratch, mut stubs) = (self.scratch.take(), Vec::new());
        scratch.placements.clear();
        scratch.ids.clear();
        scratch.together = Some(priority);
        while !rows.is_empty() {
            let Row { count, after_ms, origin, stub, mut lengths } = read_row(&mut rows, |_| ())?;
            now.ns = now.ns.saturating_add(after_ms.saturating_mul(1_000_000));
            now.wall_ms = now.wall_ms.saturating_add(after_ms);
            let copies = if stub == PLAIN && priority != SCHEDULED { 1 } else { count };
            stubs.clear();
            (0..copies).for_each(|_| stubs.extend_from_slice(stub));
            let records = Records::parse(&stubs, copies)?;
            self.gather_again(id.slot() as u32, sequence, records, now, &mut scratch);
            scratch.parts[priority].count = count;
            self.hold_blobs(&Put::new(id, records), &mut scratch)?;
            let (queue, mut origin) = (self.catalog.get_mut(id)?, origin);
            while let Some(run) = read_lengths(&mut lengths) {
                let alike = Alike { count: run.0, length: run.1, stub };
                queue.append_outlined(&mut self.segments, priority, alike, origin, now);
                origin = origin.map(|origin| origin + u64::from(run.0));
            }
            self.follow_parts(id, count.into(), now, &mut scratch);
            sequence += u64::from(count);
        }
        debug_assert_eq!(self.catalog.get(id)?.logs.at(priority).next_sequence(), sequence);
        self.scratch.put_back(scratch);
        Ok(())
    }

    /// Returns the ids of all queues.
    pub fn queue_ids(&self) -> Vec<QueueId> {
        self.catalog.iter().map(|queue| queue.id).collect()
    }

    /// Like [`Store::visit_payloads`]. Each run of records comes with a way to find their bytes.
    pub fn visit_weighed(&self, mut visit: impl FnMut(StoredRun, Option<BytesOf<'_>>)) {
        for Queue { id, logs, .. } in self.catalog.iter() {
            let slots = logs.iter().flat_map(|log| log.slots(&self.segments));
            for segment in slots.map(|slot| &self.segments[slot]) {
                for (index, count, first) in segment.stored_runs(0..segment.messages) {
                    let bytes_of = |Range { start, end }: Range<u64>| {
                        let sequence = segment.first_sequence + u64::from(index) + (start - first);
                        segment.span(segment.offset_of(sequence), (end - start) as u32)
                    };
                    visit(
                        StoredRun { key: Key::of_record(*id, first), first, count },
                        Some(&bytes_of),
                    );
                }
            }
            self.visit_parts(*id, |run| visit(run, None));
        }
        self.segments.blobs.visit_payloads(|run| visit(run, None));
    }

    /// Calls `visit` for all stored bytes that the state of the store needs, in any order.
    pub fn visit_payloads(&self, mut visit: impl FnMut(StoredRun)) {
        self.visit_weighed(|run, _| visit(run));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filled_piece_ends_at_its_limit_with_each_kind_of_payload() {
        let (queue, length) = (QueueId(1), 1_000);
        for change in [
            Change::OutlinedChunk { queue: 1, blob: BlobId(1), offset: 0, total: 0, length },
            Change::OutlinedHistory { queue, kind: 1, position: 0, length },
        ] {
            let (mut changes, mut out) = (Vec::new(), Vec::new());
            time_at(7).encode(&mut changes);
            (0..100).for_each(|_| change.encode(&mut changes));
            let used = fill_in(&changes, &mut out, 2_500, |run, bytes| {
                bytes.resize(run.count as usize, 0);
                Ok::<_, Rejection>(())
            });
            assert!(used.unwrap() < changes.len() && (3_000..4_000).contains(&out.len()));
        }
    }
}
