//! A *cold* segment, whose records are on the disk. It has an [`Outline`], and [`Windows`] with the
//! records that are loaded.

use std::ops::Range;

use ringway_memory::SegmentMemory;
use ringway_protocol::{Record, record};

use super::Segment;
use super::marks::Marks;
use super::moves::{Moved, Moves};
use super::outline::Outline;
use super::records::Body;
use super::windows::Windows;
use crate::clock::Now;

/// Where the records of a window were put, and where they are in its memory.
#[derive(Debug)]
pub(crate) struct Arrangement {
    pub offsets: Range<u32>,
    pub moves: Moves,
    pub bytes: u32,
}

/// Consecutive messages that were scheduled. Their records are stored under the sequences that they
/// had then, from `sequence` on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    index: u32,
    count: u32,
    sequence: u64,
}

impl Segment {
    /// Returns true if the segment has no memory of its own.
    #[inline]
    pub fn is_cold(&self) -> bool {
        self.outline.is_some()
    }

    /// Returns true if the record of a message is in memory.
    pub fn has_record(&self, sequence: u64) -> bool {
        self.windows.as_ref().is_none_or(|windows| windows.loaded(self.index(sequence)).is_some())
    }

    /// Returns the outline, if the segment is cold.
    #[inline]
    pub fn outline(&self) -> Option<&Outline> {
        self.outline.as_deref()
    }

    /// Returns the windows of a cold segment.
    pub fn windows(&self) -> &Windows {
        self.windows.as_deref().expect("the segment is cold")
    }

    /// Returns the windows, if the segment is cold.
    pub fn windows_mut(&mut self) -> Option<&mut Windows> {
        self.windows.as_deref_mut()
    }

    /// Makes a slot without memory a cold segment that counts for this capacity.
    pub fn begin_cold(&mut self, capacity: usize) {
        self.make_cold(Outline::new(capacity as u32));
    }

    fn make_cold(&mut self, outline: Outline) {
        (self.outline, self.windows) = (Some(Box::new(outline)), Some(Box::default()));
        self.is_plain = false;
    }

    /// Returns a record with at least the attributes by which a message is queued. It needs no
    /// read, and may lack the payload.
    #[inline]
    pub fn traits_of(&self, index: u32, offset: u32) -> Record<'_> {
        let bytes = match self.body() {
            Body::Cold(outline) => outline.stub(index).0,
            Body::Resident(resident) => resident.from(offset),
        };
        record::first(bytes).expect("a stored record is whole").0
    }

    /// Appends the outlines of records to a cold segment. Returns false if they do not fit.
    #[cold]
    pub(super) fn append_cold(&mut self, records: &[u8], groups: u16, now: Now) -> bool {
        let outline = self.outline.as_deref_mut().expect("a segment has memory or an outline");
        let fits = records.len() <= (outline.capacity - outline.len()) as usize;
        if fits {
            outline.push_records(records);
            self.note_outlined(records.len() as u32, groups, now);
        }
        fits
    }

    /// Appends messages with the same length and stub to a cold segment, which must have room.
    pub fn append_outlined(&mut self, count: u32, length: u32, stub: &[u8], groups: u16, now: Now) {
        self.outline.as_deref_mut().expect("the segment is cold").push(count, length, stub);
        self.note_outlined(count * length, groups, now);
    }

    fn note_outlined(&mut self, bytes: u32, groups: u16, now: Now) {
        let messages = self.outline().map_or(0, Outline::messages);
        self.stamps.note(self.messages, now);
        self.live += messages - self.messages;
        self.live_bytes += bytes;
        self.messages = messages;
        self.done.extend(messages, groups);
    }

    /// Frees memory that only further messages would use.
    pub fn shrink_outline(&mut self) {
        if let Some(outline) = &mut self.outline {
            outline.shrink();
            self.stamps.shrink();
            self.keys.shrink_to_fit();
            self.origins.shrink_to_fit();
        }
    }

    /// Notes that the records of the newest messages are stored from this sequence on.
    pub fn note_origin(&mut self, sequence: u64, count: u32) {
        let index = self.messages - count;
        match self.origins.last_mut() {
            Some(last)
                if last.index + last.count == index
                    && last.sequence + u64::from(last.count) == sequence =>
            {
                last.count += count;
            }
            _ => self.origins.push(Origin { index, count, sequence }),
        }
    }

    /// Returns the sequence under which the record of a message is stored, and the index up to
    /// which the following ones are stored under consecutive sequences.
    pub fn origin_of(&self, index: u32) -> (u64, u32) {
        let at = self.origins.partition_point(|origin| origin.index + origin.count <= index);
        match self.origins.get(at) {
            Some(it) if it.index <= index => {
                (it.sequence + u64::from(index - it.index), it.index + it.count)
            }
            next => {
                (self.first_sequence + u64::from(index), next.map_or(self.messages, |it| it.index))
            }
        }
    }

    /// Returns the first index and the length of each run of messages in a range that are needed or
    /// kept.
    pub fn stretches(&self, indices: Range<u32>) -> impl Iterator<Item = (u32, u32)> + '_ {
        let Range { start: mut index, end } = indices;
        std::iter::from_fn(move || {
            let (erased, count) = self.done.next_of_use(index, end);
            index += erased + count;
            (count > 0).then_some((index - count, count))
        })
    }

    /// Like [`Segment::stretches`], but each run has consecutive origins, and also the first one.
    pub fn stored_runs(&self, indices: Range<u32>) -> impl Iterator<Item = (u32, u32, u64)> + '_ {
        self.stretches(indices).flat_map(move |(mut index, count)| {
            let end = index + count;
            std::iter::from_fn(move || {
                let (first, (origin, until)) = (index, self.origin_of(index));
                index = until.min(end);
                (first < end).then(|| (first, index - first, origin))
            })
        })
    }

    /// Makes a segment with memory cold, and returns the memory.
    pub fn evict(&mut self) -> Option<SegmentMemory> {
        let resident = self.resident().expect("a cold segment is not evicted");
        let mut outline = Outline::new(self.capacity() as u32);
        if self.moves.is_empty() {
            outline.push_records(self.bytes());
        } else {
            for (index, count) in self.stretches(0..self.messages) {
                let offset = self.offset_of(self.first_sequence + u64::from(index));
                outline.skip_to(index, offset);
                outline.push_records(resident.records(offset, self.span(offset, count)));
            }
            outline.skip_to(self.messages, outline.len());
        }
        self.make_cold(outline);
        self.shrink_outline();
        (self.marks, self.moves) = (Marks::default(), Moves::default());
        self.memory.take()
    }

    /// Arranges the records of some stretches one after the other. Returns `None` if there are
    /// none. The outline may forget some of them before they have been read.
    pub fn arrange(&self, stretches: &[(u32, u32)]) -> Option<Arrangement> {
        let outline = self.outline().expect("the segment is cold");
        let (mut moved, mut bytes, mut offsets) = (Vec::new(), 0, None::<Range<u32>>);
        for (index, count) in stretches.iter().copied() {
            let (start, end) = (outline.offset_of(index), outline.offset_of(index + count));
            moved.extend((stretches.len() > 1).then(|| Moved::new(start, bytes, index)));
            offsets.get_or_insert(start..end).end = end;
            bytes += end - start;
        }
        let moves = if moved.is_empty() { Moves::default() } else { Moves::new(moved) };
        Some(Arrangement { offsets: offsets?, moves, bytes })
    }

    /// Forgets the erased messages of a segment with an outline, which then counts only for the
    /// remaining ones. Returns by how many bytes its capacity has decreased.
    pub(super) fn compact_outline(&mut self) -> u64 {
        let before = self.outline().expect("the segment has an outline");
        let mut after = Outline::new(self.bytes_of_use());
        for (first, count) in self.stretches(0..self.messages) {
            after.skip_to(first, before.offset_of(first));
            for (mut alike, length) in before.lengths_from(after.len()) {
                while alike > 0 && after.messages() < first + count {
                    let (stub, until) = before.stub(after.messages());
                    let here = alike.min(until.min(first + count) - after.messages());
                    after.push(here, length, stub);
                    alike -= here;
                }
                if after.messages() == first + count {
                    break;
                }
            }
        }
        after.skip_to(self.messages, after.len());
        after.shrink();
        let saved = before.capacity - after.capacity;
        self.outline = Some(Box::new(after));
        saved.into()
    }
}
