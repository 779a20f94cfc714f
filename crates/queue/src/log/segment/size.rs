//! The bytes of a segment in memory, and in a checkpoint.
//!
//! A checkpoint describes messages in rows, whose size only the records tell. They are read once,
//! if they are still there at the next count, and again whenever a fifth of them has gone.

use std::ops::RangeInclusive;

use ringway_protocol::QueueId;

use super::outline::{PLAIN, visit_records_with};
use super::records::Body;
use super::{Place, Segment};
use crate::containers::heap::{Heap, heap};
use crate::containers::varint::bytes_of;
use crate::log::logs::{SCHEDULED, first_of};
use crate::log::share::{Bytes, Share};

/// Bytes of the changes `Continued`, `Time` and `Outlined`, with which each run begins.
const RUN_BYTES: u32 = 13 + 17 + 21;
/// The most bytes that a row gains beside its stub when it is cut in two.
const CUT_BYTES: u32 = 14;
/// More new records than these are not read while they are in memory, if they have no attributes.
/// That would slow down the fastest puts. They count as if all had different lengths.
const PLAIN_READ_MAX: u32 = 2_048;

/// What is known of the rows of a segment.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Rows {
    /// The messages before this index were read, as far as they were not erased.
    until: u32,
    /// Their number, and the bytes of their rows.
    messages: u32,
    bytes: u32,
    /// The longest stub that several messages share. Both halves of a cut row have it.
    shared_stub_bytes: u32,
    /// Whether the segment counts as a part of the one before it.
    is_joined: bool,
}

/// Reads the records of segments.
#[derive(Debug, Default)]
pub(crate) struct RowReader {
    stub: Vec<u8>,
    before: Vec<u8>,
    /// Counts the runs of records that were read.
    pub work: usize,
}

heap!(RowReader: stub, before);
heap!(
    Segment: memory, marks, done, finished, stamps, keys, named, moves, outline, windows, origins
);

impl Segment {
    /// Returns true if the segment is part of a log.
    pub fn is_in_log(&self) -> bool {
        matches!(self.place, Place::Open | Place::Sparse)
    }

    /// Returns its share in memory.
    pub fn share(&self, queue: Option<QueueId>) -> Share {
        let payloads = self.memory.heap_bytes() + self.windows.heap_bytes();
        let tables = Bytes::new(self.heap_bytes() - payloads, 0);
        Share { queue, tables, payload_bytes: payloads as u64, runs: [0; 2] }
    }

    /// Returns true if its last run goes on in the next segment.
    pub fn leads_to(&self, next: &Self) -> bool {
        let has = |it: &Self, index| it.kept == 0 && it.done.next_of_use(index, index + 1).1 > 0;
        self.live.min(next.live) > 0
            && self.end() == next.first_sequence
            && has(self, self.messages - 1)
            && has(next, 0)
    }

    /// Returns true if its last share has relied on that.
    pub fn is_joined(&self) -> bool {
        self.rows.is_joined
    }

    /// Adds its share in a checkpoint. The store that writes it has other segments, whose bytes
    /// are within `sizes`. `continues` is true if a run leads to this one.
    pub fn add_rows(
        &mut self,
        share: &mut Share,
        is_plain: bool,
        continues: bool,
        sizes: RangeInclusive<u32>,
        reader: &mut RowReader,
    ) {
        let of_use = self.live + self.kept;
        if of_use == 0 {
            return;
        }
        if 4 * (self.rows.messages + self.messages - self.rows.until) > 5 * of_use {
            self.rows = Rows::default();
        }
        let unread = of_use.min(self.messages - self.rows.until);
        let unread_bytes = if is_plain && !self.is_cold() && unread > PLAIN_READ_MAX {
            let stamps = self.stamps.count().min(unread);
            2 * unread + self.bytes_of_use() / (8 << 10) + CUT_BYTES * stamps
        } else {
            self.read_rows(reader);
            0
        };
        let [runs, live, kept] = self.done.runs(self.messages);
        let (borders, border_bytes) = self.borders(runs, sizes.clone());
        self.rows.is_joined = continues && !self.stands_for_border(*sizes.start());
        let joined = u32::from(self.rows.is_joined);
        let (starts, borders) = (runs - joined, borders - joined);
        // The rows have the stubs of the runs that existed when they were read.
        let gone = (self.rows.messages + self.messages - self.rows.until).saturating_sub(of_use);
        let parts = [
            (1, self.rows.bytes + unread_bytes),
            (starts, RUN_BYTES + CUT_BYTES),
            (runs.min(gone), self.rows.shared_stub_bytes),
            (borders, border_bytes),
        ];
        share.tables.checkpoint = parts.iter().map(|it| u64::from(it.0) * u64::from(it.1)).sum();
        share.runs = [live + borders - joined, kept + u32::from(kept > 0)];
    }

    /// While memory is short, segments end after a few messages, and a checkpoint joins them again.
    /// Returns true for one of them in each half of `small_bytes`, and for all larger ones.
    fn stands_for_border(&self, small_bytes: u32) -> bool {
        let record_bytes = (self.bytes_of_use() / (self.live + self.kept)).max(1);
        let period = 1 << (small_bytes / 2 / record_bytes).max(1).ilog2();
        self.first_sequence.next_multiple_of(period) < self.end()
    }

    /// Returns how many borders of other segments can cut so many runs, and the bytes of each.
    pub fn borders(&self, runs: u32, sizes: RangeInclusive<u32>) -> (u32, u32) {
        let bytes = RUN_BYTES + CUT_BYTES + self.rows.shared_stub_bytes;
        let joints = (self.live + self.kept).saturating_sub(runs);
        // They may begin small after each gap. A long record or an earlier limit can also have made
        // this segment larger than all of them, and they are at least half full on average.
        let (used, largest) = (self.bytes_of_use(), *sizes.end());
        let within = if used > largest { 2 * used / largest } else { 0 };
        (1 + (runs + within).min(joints).min(used / sizes.start() + within), bytes)
    }

    /// Adds the rows of the new messages, as `write_outlined` will write them.
    fn read_rows(&mut self, RowReader { stub, before, work }: &mut RowReader) {
        let mut rows = self.rows;
        for (first, count) in self.stretches(rows.until..self.messages) {
            let (mut index, mut row_end, mut head_bytes) = (first, first, 0);
            let (mut last_ms, mut last) = (self.stamps.at_ms(first.saturating_sub(1)), (0, 0));
            let add = |(mut left, length): (u32, u32), stub: &[u8]| {
                let stub_bytes = if stub == PLAIN { 0 } else { stub.len() as u32 };
                *work += 1;
                while left > 0 {
                    let is_new = index == row_end || stub != &before[..];
                    if index == row_end {
                        let (put_ms, (origin, until)) =
                            (self.stamps.at_ms(index), self.origin_of(index));
                        row_end = self.stamps.since(put_ms + 1).unwrap_or(until).min(until);
                        let is_own = origin == self.first_sequence + u64::from(index);
                        let end =
                            origin.saturating_sub(first_of(SCHEDULED)) + u64::from(row_end - index);
                        head_bytes = 2 + if is_own { 1 } else { bytes_of(end) };
                        rows.bytes += bytes_of(put_ms - last_ms) - 1;
                        last_ms = put_ms;
                    }
                    let here = left.min(row_end - index);
                    if is_new {
                        stub.clone_into(before);
                        rows.bytes += head_bytes + bytes_of(stub_bytes.into()) + stub_bytes;
                    }
                    if here > 1 || !is_new {
                        rows.shared_stub_bytes = rows.shared_stub_bytes.max(stub_bytes);
                    }
                    let earlier = if is_new || last.1 != length { 0 } else { last.0 };
                    last = (earlier + here, length);
                    rows.bytes += lengths_bytes(last) - lengths_bytes((earlier, length));
                    (index, left) = (index + here, left - here);
                }
            };
            match self.body() {
                Body::Cold(outline) => outline.visit(first, count, add),
                Body::Resident(resident) => {
                    let sequence = self.first_sequence + u64::from(first);
                    let offset = self.offset_of(sequence);
                    let records = resident.records(offset, self.span_from(sequence, offset, count));
                    visit_records_with(stub, records, add);
                }
            }
            // Long rows have longer counts, and are cut if they have a stub.
            rows.bytes += count / 128 + count / 4_096 * (CUT_BYTES + rows.shared_stub_bytes);
            rows.messages += count;
        }
        self.rows = Rows { until: self.messages, ..rows };
    }
}

/// Returns the bytes of a run of equal lengths.
fn lengths_bytes((count, length): (u32, u32)) -> u32 {
    match count {
        0 => 0,
        1 => bytes_of(u64::from(length) << 1),
        _ => bytes_of(u64::from(length) << 1) + bytes_of(count.into()),
    }
}
