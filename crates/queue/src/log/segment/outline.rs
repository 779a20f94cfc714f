//! What a segment keeps of its messages while their records are only on the disk: the length of
//! each record, and a *stub* with the attributes that decide how the message is queued.
//!
//! With these, messages can be leased, settled, purged, scheduled and restored without a read. Only
//! delivering, showing and copying a message needs its record.

use ringway_protocol::record::{
    ATTEMPTS, CORRELATION, FORMER_DEDUP_ID, HANDLER, ID, ON_FAILURE, OWNER, PARTS,
    RECORD_HEADER_BYTES, REPLY_TO, RESTRICTED, RUN, SESSION, TASK, TENANT,
};
use ringway_protocol::{Attribute, Record, record};

use crate::containers::heap::heap;
use crate::containers::varint::{read_lengths, write_lengths};
use crate::log::content::Content;
use crate::log::dead_letter::QUEUE_HEADER;
use crate::log::piece::Budget;

/// The headers that the server itself reads.
const KEPT_HEADERS: [&str; 14] = [
    HANDLER,
    REPLY_TO,
    CORRELATION,
    RUN,
    RESTRICTED,
    PARTS,
    SESSION,
    ID,
    TENANT,
    TASK,
    OWNER,
    ATTEMPTS,
    ON_FAILURE,
    QUEUE_HEADER,
];
/// The stub of a message without such attributes.
pub const PLAIN: &[u8] = &[0; RECORD_HEADER_BYTES];
/// Bytes of encoded lengths between two marks.
const MARK_BYTES: usize = 48;

/// A place from which the lengths can be decoded.
#[derive(Clone, Copy, Default, Debug)]
struct Mark {
    index: u32,
    offset: u32,
    at: u32,
}

/// The lengths and stubs of a segment's messages.
///
/// Messages that were erased may have any lengths, if their sum is right.
#[derive(Debug, Default)]
pub struct Outline {
    /// The capacity for which the segment counts in its log.
    pub capacity: u32,
    /// Runs of equally long records, and the number and length of those in the last run.
    lengths: Vec<u8>,
    last: (u32, u32),
    marks: Vec<Mark>,
    messages: u32,
    bytes: u32,
    /// The stubs, and for each the index from which on the messages have it, and where it begins.
    stubs: Vec<u8>,
    stub_starts: Vec<(u32, u32)>,
}

impl Outline {
    pub fn new(capacity: u32) -> Self {
        Self { capacity, ..Self::default() }
    }

    /// Returns the bytes of all records.
    pub fn len(&self) -> u32 {
        self.bytes
    }

    /// Returns the number of messages.
    pub fn messages(&self) -> u32 {
        self.messages
    }

    /// Adds records with the same length and the same stub.
    pub fn push(&mut self, count: u32, length: u32, stub: &[u8]) {
        if count == 0 {
            return;
        }
        let last = self.stub_starts.last().map_or(PLAIN, |(_, at)| &self.stubs[*at as usize..]);
        if stub != last {
            self.stub_starts.push((self.messages, self.stubs.len() as u32));
            self.stubs.extend_from_slice(stub);
        }
        if length != self.last.1 && self.last.0 > 0 {
            write_lengths(&mut self.lengths, std::mem::take(&mut self.last));
            let at = self.lengths.len();
            if at - self.marks.last().map_or(0, |mark| mark.at as usize) >= MARK_BYTES {
                self.marks.push(Mark { index: self.messages, offset: self.bytes, at: at as u32 });
            }
        }
        self.last = (self.last.0 + count, length);
        self.messages += count;
        self.bytes += count * length;
    }

    /// Adds whole records.
    pub fn push_records(&mut self, records: &[u8]) {
        visit_records(records, |(count, length), stub| self.push(count, length, stub));
    }

    /// Adds erased messages, so that the next one has this index and offset.
    pub fn skip_to(&mut self, index: u32, offset: u32) {
        if index > self.messages {
            self.push(1, offset - self.bytes, PLAIN);
            self.push(index - self.messages, 0, PLAIN);
        }
    }

    /// Frees the memory that further messages would use.
    pub fn shrink(&mut self) {
        self.lengths.shrink_to_fit();
        self.marks.shrink_to_fit();
        self.stubs.shrink_to_fit();
        self.stub_starts.shrink_to_fit();
    }

    /// Returns the stub of a message, and the index of the next message that has another one.
    pub fn stub(&self, index: u32) -> (&[u8], u32) {
        let after = self.stub_starts.partition_point(|(first, _)| *first <= index);
        let until = self.stub_starts.get(after).map_or(self.messages, |(first, _)| *first);
        let Some((_, at)) = self.stub_starts[..after].last() else { return (PLAIN, until) };
        let rest = &self.stubs[*at as usize..];
        (&rest[..record::record_bytes(rest)], until)
    }

    /// Returns the offset of a message, or the end of the last one.
    pub fn offset_of(&self, index: u32) -> u32 {
        let after = self.marks.partition_point(|mark| mark.index <= index);
        let found = self.runs(after).find(|(first, _, (count, _))| index < first + count);
        found.map_or(self.bytes, |(first, offset, (_, length))| offset + (index - first) * length)
    }

    /// Returns the numbers and lengths of equally long records, from the one at an offset on.
    pub fn lengths_from(&self, from: u32) -> impl Iterator<Item = (u32, u32)> + '_ {
        let after = self.marks.partition_point(|mark| mark.offset <= from);
        let runs = self.runs(after);
        let runs = runs.skip_while(move |(_, at, (count, length))| at + count * length <= from);
        runs.map(move |(_, offset, (count, length))| match from.saturating_sub(offset) {
            0 => (count, length),
            before => (count - before / length, length),
        })
    }

    /// Returns how many records from an offset on are within both limits, and their bytes.
    pub fn reach(&self, offset: u32, Budget { messages_max, bytes_max }: Budget) -> (u32, u32) {
        let (mut messages, mut bytes) = (0, 0);
        for (count, length) in self.lengths_from(offset) {
            let fit = (bytes_max - bytes).checked_div(length).unwrap_or(count);
            let here = count.min(fit).min(messages_max - messages);
            (messages, bytes) = (messages + here, bytes + here * length);
            if here < count || messages == messages_max {
                break;
            }
        }
        (messages, bytes)
    }

    /// Like [`visit_records`], for adjacent messages that are not erased.
    pub fn visit(&self, first: u32, count: u32, mut visit: impl FnMut((u32, u32), &[u8])) {
        let (mut index, end) = (first, first + count);
        let mut after = self.stub_starts.partition_point(|(first, _)| *first <= index);
        for (mut alike, length) in self.lengths_from(self.offset_of(first)) {
            while alike > 0 && index < end {
                let last = (self.messages, self.stubs.len() as u32);
                let (until, to) = self.stub_starts.get(after).copied().unwrap_or(last);
                let from = self.stub_starts[..after].last().map(|(_, at)| *at as usize);
                let here = alike.min(until.min(end) - index);
                visit((here, length), from.map_or(PLAIN, |from| &self.stubs[from..to as usize]));
                (index, alike) = (index + here, alike - here);
                after += usize::from(index == until);
            }
            if index == end {
                break;
            }
        }
    }

    /// Returns the runs after so many marks, each with the index and offset of its first record.
    #[inline(always)]
    fn runs(&self, marks: usize) -> impl Iterator<Item = (u32, u32, (u32, u32))> + '_ {
        let Mark { mut index, mut offset, at } =
            self.marks[..marks].last().copied().unwrap_or_default();
        let (mut rest, mut last) = (&self.lengths[at as usize..], Some(self.last));
        std::iter::from_fn(move || {
            let (count, length) =
                if rest.is_empty() { last.take() } else { read_lengths(&mut rest) }?;
            let run = (index, offset, (count, length));
            (index, offset) = (index + count, offset + count * length);
            Some(run)
        })
    }
}

/// Calls `visit` with the number, the length and the stub of consecutive records that are alike.
pub fn visit_records(records: &[u8], visit: impl FnMut((u32, u32), &[u8])) {
    visit_records_with(&mut Vec::new(), records, visit);
}

/// Like [`visit_records`], with a reused buffer.
#[inline]
pub fn visit_records_with(
    stub: &mut Vec<u8>,
    mut records: &[u8],
    mut visit: impl FnMut((u32, u32), &[u8]),
) {
    while let Some((first, rest)) = record::first(records) {
        let length = records.len() - rest.len();
        let mut count = 1;
        if first.has_attributes() {
            write_stub(&first, stub);
            visit((count, length as u32), stub);
        } else {
            let header = records.first_chunk::<RECORD_HEADER_BYTES>();
            let mut rest = rest;
            while rest.first_chunk() == header {
                (count, rest) = (count + 1, &rest[length..]);
            }
            visit((count, length as u32), PLAIN);
        }
        records = &records[count as usize * length..];
    }
}

/// Replaces `stub` by the stub of a record.
fn write_stub(record: &Record<'_>, stub: &mut Vec<u8>) {
    /// Enough for an id and a tenant, so that a new buffer need not grow in steps.
    const USUAL_BYTES: usize = 128;
    stub.clear();
    stub.reserve(USUAL_BYTES);
    write_attributes(stub, |out| {
        let is_kept = |name: &[u8]| KEPT_HEADERS.iter().any(|kept| kept.as_bytes() == name);
        record.copy_attributes(out, is_kept);
        // Without the id, adjacent dead letters still share their stub.
        if record.header(FORMER_DEDUP_ID).is_some() {
            Attribute::Header { name: FORMER_DEDUP_ID, value: &[] }.encode(out);
        }
        // A later put with its id is compared with it.
        if record.own_id().is_some() {
            Content::of(record).write_summary(out);
        }
    });
}

/// Appends a record without a payload, with the encoded attributes that `write` appends.
#[inline]
pub(crate) fn write_attributes(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(PLAIN);
    write(out);
    let length = (out.len() - start - RECORD_HEADER_BYTES) as u16;
    out[start..][..2].copy_from_slice(&length.to_le_bytes());
    out[start..][4..6].copy_from_slice(&length.to_le_bytes());
}

heap!(Outline: lengths, marks, stubs, stub_starts);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::piece::walk;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn an_outline_finds_what_a_walk_over_the_records_finds(
            messages in prop::collection::vec((0..3_usize, 0..3_u8), 1..600),
            limits in (0..40_u32, 0..4_000_u32),
        ) {
            let (mut records, mut offsets, mut outline) = (vec![], vec![], Outline::default());
            for (size, key) in &messages {
                offsets.push(records.len() as u32);
                let (name, key) = ("other", [*key]);
                let all = [Attribute::Header { name, value: b"v" }, Attribute::Key(&key)];
                record::write(&mut records, &all[..key[0].into()], &vec![7; 100 * size]);
            }
            outline.push_records(&records);
            prop_assert_eq!(outline.offset_of(messages.len() as u32), records.len() as u32);
            for (index, (offset, (_, key))) in (0..).zip(offsets.into_iter().zip(messages)) {
                prop_assert_eq!(outline.offset_of(index), offset);
                let walked = walk(&records[offset as usize..], limits.0, limits.1 as usize);
                let budget = Budget { messages_max: limits.0, bytes_max: limits.1 };
                prop_assert_eq!(outline.reach(offset, budget), walked);
                let (stub, _) = record::first(outline.stub(index).0).expect("a record");
                prop_assert_eq!(stub.traits().key, (key == 2).then_some(&[2][..]));
                prop_assert_eq!((stub.headers().count(), stub.payload), (0, &[][..]));
            }
        }
    }
}
