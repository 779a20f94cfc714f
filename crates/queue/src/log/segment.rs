//! A segment: memory to which records are appended, and the state of its messages.
//!
//! A segment belongs to one queue at a time, and its messages have consecutive sequences. Offsets
//! are the positions where records were put. Compaction moves records, and `locate` returns their
//! current position. Adjacent records stay together.

pub(crate) mod cold;
pub(crate) mod done;
pub(crate) mod kept;
pub(crate) mod marks;
pub(crate) mod moves;
pub(crate) mod named;
pub(crate) mod outline;
mod records;
pub(crate) mod size;
pub(crate) mod stamps;
pub(crate) mod windows;

use ringway_memory::{PinnedSlice, SegmentMemory, prefetch, prefetch_all, prefetch_bytes};
use ringway_protocol::{Record, Records};

use self::cold::Origin;
use self::done::Done;
use self::marks::Marks;
use self::moves::{Moved, Moves};
use self::named::Named;
use self::outline::Outline;
use self::records::Body;
use self::stamps::Stamps;
use self::windows::Windows;
use super::piece::{Budget, Piece, Position, walk};
use crate::clock::Now;
use crate::containers::names::NO_NAME;
use crate::containers::slab::{Links, NIL};

/// The slot that stands for messages without a key.
pub(crate) const NO_KEY: u32 = NO_NAME;

/// Bytes of adjacent records that are prefetched at once. More would leave the cache again.
const PREFETCHED_BYTES: usize = 64 << 10;

const GONE_TWICE: &str = "no message goes twice";

/// The state of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Place {
    Free,
    /// The segment is part of a log.
    Open,
    /// The segment is part of a log, and listed for compaction.
    Sparse,
    /// All messages are gone, but a send still refers to the segment.
    PendingFree,
}

/// One segment.
///
/// Invariant: `live` counts the messages that are not gone, `kept` those that are gone but not
/// erased; `live + kept <= messages`.
#[derive(Debug)]
pub(crate) struct Segment {
    memory: Option<SegmentMemory>,
    pub first_sequence: u64,
    pub messages: u32,
    pub live: u32,
    pub live_bytes: u32,
    pub kept: u32,
    pub kept_bytes: u32,
    /// The number of live messages that a replay brought back, now and when the log last counted
    /// them.
    pub revived: u32,
    revived_counted: u32,
    pub place: Place,
    /// The slot of the queue.
    pub queue: u32,
    /// The handle by which timer queues refer to the segment, or `NIL`.
    pub handle: u32,
    /// The neighbours in the log, in the order of the messages.
    pub order: Links,
    /// The neighbours in the list for the segment's place: sparse, pending free or pooled.
    pub links: Links,
    marks: Marks,
    pub(crate) done: Done,
    /// A reused buffer for the stretches of messages that a settlement has finished.
    finished: Vec<(u32, u32)>,
    stamps: Stamps,
    /// The slot of each message's key. Messages beyond the end have no key.
    keys: Vec<u32>,
    pub(crate) named: Named,
    /// Empty unless the segment is compacted.
    moves: Moves,
    /// Both are set if the segment is cold. It then has no memory of its own.
    outline: Option<Box<Outline>>,
    windows: Option<Box<Windows>>,
    /// True if all records are in memory at the offsets where they were put.
    is_plain: bool,
    origins: Vec<Origin>,
    /// The bytes for which the segment counts in the cache of its shard.
    pub cached_bytes: u64,
    /// Whether the slot is among the candidates for eviction.
    pub is_listed: bool,
    /// Whether the segment was opened or compacted since it last was the next candidate.
    pub is_new: bool,
    /// Whether recorded changes have built this cold segment. Only trials ask for that.
    pub is_replayed: bool,
    /// Whether the slot has to be counted again.
    pub is_changed: bool,
    rows: size::Rows,
}

impl Segment {
    /// Creates a slot without memory.
    pub fn bare() -> Self {
        Self {
            memory: None,
            first_sequence: 0,
            messages: 0,
            live: 0,
            live_bytes: 0,
            kept: 0,
            kept_bytes: 0,
            revived: 0,
            revived_counted: 0,
            place: Place::Free,
            queue: NIL,
            handle: NIL,
            order: Links::NONE,
            links: Links::NONE,
            marks: Marks::default(),
            done: Done::default(),
            finished: Vec::new(),
            stamps: Stamps::default(),
            keys: Vec::new(),
            named: Named::default(),
            moves: Moves::default(),
            outline: None,
            windows: None,
            is_plain: true,
            origins: Vec::new(),
            cached_bytes: 0,
            is_listed: false,
            is_new: false,
            is_replayed: false,
            is_changed: false,
            rows: size::Rows::default(),
        }
    }

    pub fn order(&mut self) -> &mut Links {
        &mut self.order
    }

    pub fn links(&mut self) -> &mut Links {
        &mut self.links
    }

    /// Gives memory to a slot that has none.
    pub fn fill(&mut self, memory: SegmentMemory) {
        assert!(self.memory.is_none(), "a slot has one memory");
        self.memory = Some(memory);
    }

    /// Starts to use a free segment for a queue. `first_sequence` is the sequence of its first
    /// message.
    #[inline]
    pub fn open(&mut self, queue: u32, first_sequence: u64) {
        debug_assert!(self.place == Place::Free && self.messages == 0);
        self.queue = queue;
        self.first_sequence = first_sequence;
        self.place = Place::Open;
        (self.order, self.links) = (Links::NONE, Links::NONE);
    }

    /// Discards all messages, even if groups still need them.
    pub fn give_up(&mut self) {
        (self.live, self.live_bytes, self.kept, self.kept_bytes) = (0, 0, 0, 0);
        (self.revived, self.revived_counted) = (0, 0);
    }

    /// Clears the segment. All messages must be gone. Panics if a send refers to its memory.
    #[inline]
    pub fn close(&mut self) {
        assert!(self.live + self.kept == 0 && self.place != Place::Free, "in use, and all dead");
        self.memory.as_mut().expect("a segment in use has memory").clear();
        self.place = Place::Free;
        self.messages = 0;
        self.marks.clear();
        self.done.clear();
        self.stamps.clear();
        self.keys.clear();
        self.named.clear();
        self.origins.clear();
        self.rows = size::Rows::default();
    }

    /// Releases the memory. The allocator gets it after the last send that refers to it, unless
    /// the caller keeps it.
    pub fn strip(&mut self) -> Option<SegmentMemory> {
        assert!(self.live + self.kept == 0, "a segment that is given up is all dead");
        let bare = Self { is_listed: self.is_listed, is_changed: self.is_changed, ..Self::bare() };
        std::mem::replace(self, bare).memory
    }

    /// Returns the slot of a message's key.
    pub fn key_of(&self, sequence: u64) -> u32 {
        self.key_at(self.index(sequence))
    }

    /// Returns the slot of the key of the message at an index.
    #[inline]
    pub fn key_at(&self, index: u32) -> u32 {
        self.keys.get(index as usize).copied().unwrap_or(NO_KEY)
    }

    /// Returns true if a message of the segment refers to a blob.
    #[inline]
    pub fn names_blobs(&self) -> bool {
        !self.named.is_empty()
    }

    /// Returns the slots of the blobs to which these adjacent messages refer.
    pub fn blobs_of(&self, sequence: u64, count: u32) -> impl Iterator<Item = u32> {
        self.named.of(self.index(sequence), count)
    }

    /// Returns true if all records are in memory at the offsets where they were put.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.is_plain
    }

    #[inline]
    fn memory(&self) -> &SegmentMemory {
        self.memory.as_ref().expect("a segment in use has memory")
    }

    #[inline]
    pub fn capacity(&self) -> u64 {
        match &self.outline {
            None => self.memory().capacity() as u64,
            Some(outline) => outline.capacity.into(),
        }
    }

    /// Returns the number of bytes appended, including those of dead records.
    #[inline(always)]
    pub fn len(&self) -> u32 {
        match &self.outline {
            None => self.memory().len() as u32,
            Some(outline) => outline.len(),
        }
    }

    #[inline]
    fn bytes(&self) -> &[u8] {
        self.memory().as_slice()
    }

    #[inline]
    pub fn is_pinned(&self) -> bool {
        self.memory.as_ref().is_some_and(SegmentMemory::is_pinned)
    }

    /// Returns the sequence after the last message.
    #[inline]
    pub fn end(&self) -> u64 {
        self.first_sequence + u64::from(self.messages)
    }

    /// Appends whole records that this many groups need. Returns false if they do not fit.
    pub fn append(&mut self, records: &[u8], count: u32, groups: u16, now: Now) -> bool {
        let Some(memory) = &mut self.memory else { return self.append_cold(records, groups, now) };
        let Some(start) = memory.append(records) else { return false };
        self.note_appended((start + records.len()) as u32, count, groups, now);
        self.live_bytes += records.len() as u32;
        true
    }

    /// Appends a whole batch. Its milestones provide the marks, so that records need not be read.
    #[inline(always)]
    pub fn append_batch(&mut self, records: &Records<'_>, groups: u16, now: Now) -> bool {
        let (bytes, count) = (records.as_bytes(), records.count());
        let Some(memory) = &mut self.memory else { return self.append_cold(bytes, groups, now) };
        let Some(start) = memory.append(bytes) else { return false };
        if count > 1 {
            for (more, length) in records.milestones().inside(count) {
                self.marks.add(self.messages + more, start as u32 + length);
            }
        }
        self.note_appended((start + bytes.len()) as u32, count, groups, now);
        self.live_bytes += bytes.len() as u32;
        true
    }

    /// Updates the segment after messages have been appended. `end` is the new number of bytes.
    #[inline(always)]
    fn note_appended(&mut self, end: u32, count: u32, groups: u16, now: Now) {
        self.stamps.note(self.messages, now);
        self.messages += count;
        self.done.extend(self.messages, groups);
        self.live += count;
        self.marks.note(self.messages, end);
    }

    /// Returns a slice of live records. Their memory is not changed or freed while the slice
    /// exists.
    #[inline]
    pub fn pin(&self, offset: u32, bytes: u32) -> PinnedSlice {
        match &self.memory {
            Some(memory) => memory.pin(self.locate(offset), bytes as usize),
            None => self.pin_cold(offset, bytes),
        }
    }

    /// Like [`Segment::pin`], and prefetches the first bytes unless the segment is cold.
    #[inline(always)]
    pub fn pin_and_prefetch(&self, offset: u32, bytes: u32) -> PinnedSlice {
        let Some(memory) = &self.memory else { return self.pin_cold(offset, bytes) };
        let start = self.locate(offset);
        prefetch_bytes(&memory.as_slice()[start..][..bytes as usize]);
        memory.pin(start, bytes as usize)
    }

    #[cold]
    fn pin_cold(&self, offset: u32, bytes: u32) -> PinnedSlice {
        self.windows().pin(offset, bytes)
    }

    /// Marks messages as gone. They must be live.
    #[inline(always)]
    pub fn settle(&mut self, sequence: u64, count: u32, bytes: u32) {
        let first = self.index(sequence);
        assert!(first + count <= self.messages, "messages of this segment");
        self.done.mark(first, count);
        self.live = self.live.checked_sub(count).expect(GONE_TWICE);
        self.live_bytes = self.live_bytes.checked_sub(bytes).expect(GONE_TWICE);
        if self.revived > 0 {
            self.revived -= self.done.end_revival(first, count);
        }
        if self.done.keeps() {
            self.kept += count;
            self.kept_bytes += bytes;
        }
    }

    /// Records that one of several groups is done with adjacent live messages. Messages that no
    /// other group needs are gone. Returns their number and bytes.
    pub fn finish(&mut self, sequence: u64, offset: u32, count: u32, bytes: u32) -> (u32, u32) {
        let first = self.index(sequence);
        let mut stretches = std::mem::take(&mut self.finished);
        self.done.finish(first, count, |first, count| stretches.push((first, count)));
        let (mut gone, mut gone_bytes) = (0, 0);
        let mut known = Position { sequence, offset };
        for (index, here) in stretches.drain(..) {
            let at = self.first_sequence + u64::from(index);
            let offset = self.seek(known, at);
            let length = if here == count { bytes } else { self.span_from(at, offset, here) };
            known = Position { sequence: at, offset };
            self.settle(at, here, length);
            (gone, gone_bytes) = (gone + here, gone_bytes + length);
        }
        self.finished = stretches;
        (gone, gone_bytes)
    }

    /// Returns the index of a message in this segment.
    #[inline]
    pub fn index(&self, sequence: u64) -> u32 {
        (sequence - self.first_sequence) as u32
    }

    /// Returns true if a message is gone.
    pub fn is_gone(&self, sequence: u64) -> bool {
        self.done.is_gone(self.index(sequence))
    }

    /// Returns how many messages from an index on are not gone.
    pub fn live_from(&self, index: u32) -> u32 {
        if index == 0 {
            return self.live;
        }
        let (mut at, mut live) = (index, 0);
        while at < self.messages {
            let run = self.done.alike(at, self.messages, false);
            live += run;
            at += run;
            at += self.done.alike(at, self.messages, true);
        }
        live
    }

    /// Returns the slots of the keys of messages. The result is shorter if the last messages have
    /// none.
    #[inline]
    pub fn keys(&self, from: u32, count: u32) -> &[u32] {
        let end = self.keys.len().min((from + count) as usize);
        self.keys.get(from as usize..end).unwrap_or(&[])
    }

    /// Stores the slots of the keys of the newest messages.
    pub fn label(&mut self, slots: &[u32]) {
        let from = self.messages as usize - slots.len();
        self.keys.resize(from, NO_KEY);
        self.keys.extend_from_slice(slots);
    }

    /// Replaces the slots of the keys of the messages that are not gone.
    pub fn change_keys(&mut self, mut change: impl FnMut(u32) -> u32) {
        let (mut index, end) = (0, self.keys.len() as u32);
        while index < end {
            let first = index + self.done.alike(index, end, true);
            index = first + self.done.alike(first, end, false);
            let keys = self.keys[first as usize..index as usize].iter_mut();
            keys.filter(|key| **key != NO_KEY).for_each(|key| *key = change(*key));
        }
    }

    /// Returns when a message was put, in milliseconds of the monotonic clock.
    pub fn put_at_ms(&self, sequence: u64) -> u64 {
        self.stamps.at_ms(self.index(sequence))
    }

    /// Returns how many of the adjacent messages were put before `at_ms`.
    pub fn put_before(&self, sequence: u64, count: u32, at_ms: u64) -> u32 {
        let since = self.stamps.since(at_ms).unwrap_or(self.messages);
        since.saturating_sub(self.index(sequence)).min(count)
    }

    /// Returns the sequence of the first message that was put at `at_ms` or later.
    pub fn first_since(&self, at_ms: u64) -> Option<u64> {
        self.stamps.since(at_ms).map(|index| self.first_sequence + u64::from(index))
    }
}

/// Finds the records of messages in a segment, by sequence or by offset.
impl Segment {
    /// Returns how many messages fit both limits, starting with the given one, and their bytes. The
    /// segment must be plain.
    #[inline]
    pub fn within(
        &self,
        sequence: u64,
        offset: u32,
        Budget { messages_max, bytes_max }: Budget,
    ) -> (u32, u32) {
        let (count, bytes) =
            self.marks.reach(self.index(sequence), offset, Budget { messages_max, bytes_max });
        let rest = &self.bytes()[(offset + bytes) as usize..];
        let more = walk(rest, messages_max - count, (bytes_max - bytes) as usize);
        (count + more.0, bytes + more.1)
    }

    /// Like [`Segment::within`] for any segment. The first `messages_max` messages must be live.
    pub fn reach(&self, offset: u32, Budget { messages_max, bytes_max }: Budget) -> (u32, u32) {
        match self.body() {
            Body::Resident(it) => walk(it.from(offset), messages_max, bytes_max as usize),
            Body::Cold(outline) => outline.reach(offset, Budget { messages_max, bytes_max }),
        }
    }

    /// Returns the current position of the records that were put at `offset`.
    #[inline(always)]
    pub fn locate(&self, offset: u32) -> usize {
        if self.moves.is_empty() {
            return offset as usize;
        }
        let moved = self.moves.of_offset(offset);
        (moved.is_at() + (offset - moved.was_at())) as usize
    }

    /// Prefetches the fields of the segment. This is the first of three prefetch steps for a record
    /// that has not been read for a long time.
    #[inline]
    pub fn prefetch(&self) {
        prefetch(&self.memory);
        prefetch(&self.done);
        prefetch(&self.moves);
    }

    /// Prefetches all fields of the segment, but not its records.
    #[inline]
    pub fn prefetch_whole(&self) {
        prefetch_all(self);
    }

    /// Prefetches the records of a piece, if they are in memory.
    #[inline]
    pub fn prefetch_records(&self, piece: &Piece) {
        if self.is_plain {
            let records = &self.bytes()[piece.offset as usize..][..piece.bytes as usize];
            records.iter().take(PREFETCHED_BYTES).step_by(64).for_each(prefetch);
        }
    }

    /// Prefetches the memory for the next record.
    #[inline]
    pub fn prefetch_end(&self) {
        self.memory.iter().for_each(SegmentMemory::prefetch_end);
    }

    /// Prefetches the data that tells whether a message is gone and where to search for its record.
    /// This is the second step.
    #[inline]
    pub fn prefetch_guides(&self, index: u32, offset: u32) {
        self.done.prefetch(index);
        self.moves.prefetch_guide(offset);
    }

    /// Prefetches the data that contains the current position of a record. This is the third step.
    #[inline]
    pub fn prefetch_way(&self, offset: u32) {
        self.moves.prefetch_near(offset);
    }

    /// Returns the offset of the live message `to`. Searches from an earlier message, which may be
    /// gone.
    pub fn seek(&self, Position { sequence, offset }: Position, to: u64) -> u32 {
        let target = (to - self.first_sequence) as u32;
        if let Some(outline) = &self.outline {
            return outline.offset_of(target);
        }
        let (mut index, mut was_at) = (self.index(sequence), offset);
        let known = match self.moves.is_empty() {
            true => self.marks.before(target),
            false => {
                let moved = self.moves.of_index(target);
                (moved.first(), moved.was_at())
            }
        };
        if known.0 > index {
            (index, was_at) = known;
        }
        was_at + self.span(was_at, target - index)
    }

    /// Returns the bytes of `count` adjacent live messages, starting with the given one.
    #[inline]
    pub fn span_from(&self, sequence: u64, offset: u32, count: u32) -> u32 {
        let to = sequence + u64::from(count);
        if self.is_plain {
            self.seek(Position { sequence, offset }, to) - offset
        } else {
            self.span(offset, count)
        }
    }

    /// Calls `visit` for each message of a piece of this segment.
    #[inline(always)]
    pub fn for_each_message(&self, mut piece: Piece, mut visit: impl FnMut(Piece)) {
        let mut lengths = self.outline.as_ref().map(|outline| outline.lengths_from(piece.offset));
        let mut records = self.resident().map_or(&[][..], |it| it.from(piece.offset));
        while piece.count > 0 {
            let (count, length) = match &mut lengths {
                Some(lengths) => lengths.next().expect("the outline has the piece"),
                None => walk(records, 1, usize::MAX),
            };
            records = records.get(length as usize..).unwrap_or_default();
            (0..count.min(piece.count)).for_each(|_| visit(piece.split_front(1, length)));
        }
    }

    /// Like [`Segment::for_each_message`], with the attributes that the server reads.
    #[inline(always)]
    pub fn for_each_traits(&self, mut piece: Piece, mut visit: impl FnMut(Piece, Record<'_>)) {
        let Some(resident) = self.resident() else {
            return self.for_each_message(piece, |one| {
                visit(one, self.traits_of(self.index(one.sequence), one.offset))
            });
        };
        let mut records = resident.records(piece.offset, piece.bytes);
        while let Some((record, rest)) = ringway_protocol::record::first(records) {
            visit(piece.split_front(1, (records.len() - rest.len()) as u32), record);
            records = rest;
        }
    }

    /// Returns the bytes of `count` adjacent live messages, starting at `offset`.
    pub fn span(&self, offset: u32, count: u32) -> u32 {
        if count == 0 {
            return 0;
        }
        self.reach(offset, Budget { messages_max: count, bytes_max: u32::MAX }).1
    }

    /// Returns the offset at which a message was put. In a compacted segment, the message must be
    /// live.
    pub fn offset_of(&self, sequence: u64) -> u32 {
        let index = self.index(sequence);
        if let Some(outline) = &self.outline {
            return outline.offset_of(index);
        }
        if !self.is_plain {
            let moved = self.moves.of_index(index);
            return moved.was_at() + self.span(moved.was_at(), index - moved.first());
        }
        let (from, offset) = self.marks.before(index);
        offset + self.span(offset, index - from)
    }
}

/// A number of messages and the bytes of their records.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Amount {
    pub messages: u64,
    pub bytes: u64,
}

/// Compaction: a segment with many dead messages moves the remaining ones into smaller memory, and
/// stores a map from the original positions of records to their current ones.
///
/// A record is looked up when its message is due, expires or is delivered again. Usually it has not
/// been read for a long time, so each step of a search would wait for memory. Therefore a stretch
/// of records takes only eight bytes, and a guide divides the old memory into parts and contains
/// the first stretch for each part. The few stretches of a part are usually in one cache line.
impl Segment {
    /// Returns the bytes of records that a group needs or that are kept.
    #[inline]
    pub fn bytes_of_use(&self) -> u32 {
        self.live_bytes + self.kept_bytes
    }

    /// Returns the average length of these records.
    pub fn average_bytes(&self) -> u32 {
        self.bytes_of_use() / (self.live + self.kept).max(1)
    }

    /// Returns true if more than a third of the memory is not in use.
    #[inline]
    pub fn is_sparse(&self) -> bool {
        3 * u64::from(self.bytes_of_use()) < 2 * self.capacity()
    }

    /// Returns true if a tail should be closed so that it can be compacted: it is sparse, and at
    /// least a quarter of its memory contains dead records.
    pub fn is_worth_closing(&self) -> bool {
        let dead = u64::from(self.len()) - u64::from(self.bytes_of_use());
        self.is_sparse() && 4 * dead >= self.capacity() && self.live + self.kept > 0
    }

    /// Moves the needed and kept messages into memory of exactly their size. Returns the number of
    /// bytes saved, and the previous memory.
    pub fn compact(&mut self) -> (u64, Option<SegmentMemory>) {
        assert!(!self.is_pinned() && self.live + self.kept > 0, "of use, and nobody reads it");
        if self.outline.is_some() {
            return (self.compact_outline(), None);
        }
        self.is_plain = false;
        let from = self.memory.take().expect("a segment in use has memory");
        let mut to = SegmentMemory::new(self.bytes_of_use() as usize);
        self.marks = Marks::default();
        let mut before = std::mem::take(&mut self.moves).into_stretches();
        if before.is_empty() {
            before.push(Moved::new(0, 0, 0));
        }
        let mut moved = Vec::new();
        let ends = before.iter().skip(1).map(|next| next.is_at() as usize).chain([from.len()]);
        for (stretch, end) in before.iter().zip(ends) {
            let (mut at, mut index) = (stretch.is_at() as usize, stretch.first());
            while at < end {
                let (erased, of_use) = self.done.next_of_use(index, self.messages);
                let (count, bytes) = walk(&from.as_slice()[at..end], erased, usize::MAX);
                (at, index) = (at + bytes as usize, index + count);
                let (count, bytes) = walk(&from.as_slice()[at..end], of_use, usize::MAX);
                if count > 0 {
                    let records = &from.as_slice()[at..at + bytes as usize];
                    let is_at = to.append(records).expect("bytes of use were counted") as u32;
                    let was_at = stretch.was_at() + (at as u32 - stretch.is_at());
                    moved.push(Moved::new(was_at, is_at, index));
                }
                (at, index) = (at + bytes as usize, index + count);
            }
        }
        assert!(to.len() == self.bytes_of_use() as usize, "every byte of use moved");
        let saved = (from.capacity() - to.capacity()) as u64;
        self.memory = Some(to);
        self.moves = Moves::new(moved);
        (saved, Some(from))
    }
}
