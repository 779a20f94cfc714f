//! One log of a queue: where its messages are, and which segments it holds.
//!
//! ```text
//!   passed segments            a cursor          tail
//!   [##.#..] [..###.]   [###...|new] [new] [new|room]
//! ```
//!
//! Each group has a [`Cursor`], which moves over the segments of the log.
//! Messages before it may be leased, returned or done (`.`).
//!
//! The bytes held are the capacity of all segments, including those that are pending free. So
//! memory that is pinned by sends to a slow reader counts as held by the queue that it reads from.
//! The bookkeeping for leases and returned pieces needs additional memory, which is not counted.

pub(crate) mod blobs;
pub mod cache;
pub(crate) mod changes;
pub(crate) mod compaction;
pub(crate) mod content;
pub(crate) mod cursor;
pub(crate) mod dead_letter;
pub(crate) mod events;
pub(crate) mod failure_kind;
pub(crate) mod headroom;
pub(crate) mod job_ends;
pub mod journal;
mod kept;
pub(crate) mod logs;
pub(crate) mod notices;
pub(crate) mod piece;
pub(crate) mod readers;
pub(crate) mod reading;
pub(crate) mod ready;
pub(crate) mod records;
pub(crate) mod segment;
pub(crate) mod segments;
pub(crate) mod share;
pub(crate) mod timers;

use ringway_protocol::Records;

use self::changes::Change;
use self::cursor::{Cursor, Cursors};
use self::kept::Kept;
use self::piece::{Alike, FreeRun, Piece};
use self::segment::{Place, Segment};
use self::segments::{Segments, Spot, segment_bytes};
use crate::clock::Now;
use crate::containers::heap::heap;
use crate::containers::slab::{List, NIL};

/// A log with its segments and cursors.
///
/// Invariant: `live` is the number of messages that are not gone; `live_bytes <= held_bytes`; for
/// each cursor `sequence + holes <= next_sequence`.
#[derive(Debug)]
pub(crate) struct Log {
    pub cursors: Cursors,
    /// The segments in the order of their messages.
    pub order: List,
    /// The newest segment, or `NIL` if records can no longer be appended to it.
    pub tail: u32,
    pub(crate) next_sequence: u64,
    pub(crate) sparse: List,
    pub(crate) pending_free: List,
    /// The number of messages that a group needs, and the bytes of their records.
    pub live: u64,
    pub live_bytes: u64,
    /// How many of these messages a replay brought back.
    pub revived: u64,
    pub held_bytes: u64,
    /// The bytes that blobs of these messages count towards the queue's limit.
    pub blob_bytes: u64,
    /// Messages that are done but kept for groups that are created later. `None` if the queue keeps
    /// none.
    pub kept: Option<Box<Kept>>,
    /// Whether the log is in the list `lingering` of the store's segments.
    pub(crate) is_lingering: bool,
    /// The capacity of the segment that was opened last, or a larger one if the log is busy.
    pub(crate) waste_unit: u64,
}

impl Log {
    /// Creates an empty log whose first message gets this sequence.
    pub fn new(sequence: u64, cursors: Cursors) -> Self {
        Self {
            cursors,
            order: List::EMPTY,
            tail: NIL,
            next_sequence: sequence,
            sparse: List::EMPTY,
            pending_free: List::EMPTY,
            live: 0,
            live_bytes: 0,
            revived: 0,
            held_bytes: 0,
            blob_bytes: 0,
            kept: None,
            is_lingering: false,
            waste_unit: 0,
        }
    }

    #[inline]
    pub fn next_sequence(&self) -> u64 {
        self.next_sequence
    }

    /// Returns the number of messages that any consumer of a group could take now.
    #[inline]
    pub fn ready(&self, group: usize) -> u64 {
        let cursor = self.cursors.at(group);
        self.next_sequence - cursor.sequence - cursor.holes + cursor.returned()
    }

    /// Appends records to the tail. Returns false and appends nothing if they do not fit.
    #[inline]
    pub fn append(
        &mut self,
        segments: &mut Segments,
        records: &[u8],
        count: u32,
        now: Now,
    ) -> bool {
        let groups = self.cursors.active;
        if self.tail == NIL || !segments[self.tail].append(records, count, groups, now) {
            return false;
        }
        self.note_appended(segments, count, records.len());
        true
    }

    /// Appends a whole batch to the tail. Returns false and appends nothing if it does not fit.
    #[inline(always)]
    pub fn append_batch(
        &mut self,
        segments: &mut Segments,
        records: &Records<'_>,
        now: Now,
    ) -> bool {
        let groups = self.cursors.active;
        if self.tail == NIL || !segments[self.tail].append_batch(records, groups, now) {
            return false;
        }
        self.note_appended(segments, records.count(), records.as_bytes().len());
        true
    }

    #[inline(always)]
    fn note_appended(&mut self, segments: &mut Segments, count: u32, bytes: usize) {
        self.next_sequence += u64::from(count);
        self.live += u64::from(count);
        self.live_bytes += bytes as u64;
        segments.live += u64::from(count);
    }

    /// Returns how many bytes fit the tail.
    #[inline]
    pub fn tail_room(&self, segments: &Segments) -> usize {
        if self.tail == NIL {
            return 0;
        }
        segments[self.tail].capacity() as usize - segments[self.tail].len() as usize
    }

    /// Opens a new tail. `size` is an index into [`segment_bytes`], and `queue` the slot of the
    /// queue.
    #[inline]
    pub fn open_tail(&mut self, segments: &mut Segments, size: usize, queue: u32) {
        let slot = segments.open(size, queue, self.next_sequence);
        self.continue_in(segments, slot, size);
    }

    /// Appends messages with the same length and stub whose records are only on the disk, as many
    /// as fit one segment. `size` and `queue` are as for [`Log::open_tail`]. Returns their number.
    pub fn append_outlined(
        &mut self,
        segments: &mut Segments,
        size: usize,
        queue: u32,
        Alike { count, length, stub }: Alike<'_>,
        now: Now,
    ) -> u32 {
        if self.tail_room(segments) < length as usize || !segments[self.tail].is_cold() {
            let slot = segments.open_cold(size, queue, self.next_sequence);
            self.continue_in(segments, slot, size);
        }
        let count = count.min(self.tail_room(segments) as u32 / length);
        segments[self.tail].append_outlined(count, length, stub, self.cursors.active, now);
        self.note_appended(segments, count, (count * length) as usize);
        count
    }

    /// Lets later messages go to a new segment if this one is the tail.
    pub fn close_if_tail(&mut self, segments: &mut Segments, slot: u32) {
        if slot == self.tail {
            self.tail = NIL;
            self.look_at(segments, slot);
        }
    }

    /// Makes an empty segment the tail.
    #[inline]
    fn continue_in(&mut self, segments: &mut Segments, slot: u32, size: usize) {
        if self.kept.is_some() {
            segments[slot].begin_keeping();
        }
        self.waste_unit = segment_bytes()[size] as u64;
        self.held_bytes += self.waste_unit;
        self.order.append(&mut segments.slots, slot, Segment::order);
        self.cursors.for_each_mut(|cursor| {
            if cursor.segment == NIL {
                (cursor.segment, cursor.offset) = (slot, 0);
            }
        });
        let full = std::mem::replace(&mut self.tail, slot);
        self.leave_tail(segments, full);
        if !self.pending_free.is_empty() {
            self.reap(segments);
        }
    }

    /// Handles a segment that is no longer the tail, if there was one, and moves cursors from its
    /// end to the next segment.
    #[inline]
    fn leave_tail(&mut self, segments: &mut Segments, full: u32) {
        if full != NIL {
            segments[full].shrink_outline();
            self.look_at(segments, full);
        }
        for group in 0..self.cursors.len() {
            self.advance(segments, group);
        }
    }

    /// Records that a group is done with messages.
    #[inline(always)]
    pub fn settle(&mut self, segments: &mut Segments, piece: &Piece) {
        let segment = &mut segments[piece.segment];
        if self.cursors.active > 1 || segment.done.is_shared() {
            return self.settle_shared(segments, piece);
        }
        segment.settle(piece.sequence, piece.count, piece.bytes);
        if segment.names_blobs() {
            self.let_blobs_go(segments, piece.segment, piece.sequence, piece.count);
        }
        self.gone(segments, piece.segment, piece.count, piece.bytes);
    }

    /// Like [`Log::settle`] for several pieces of one segment.
    #[inline]
    pub fn settle_all(&mut self, segments: &mut Segments, pieces: &[Piece]) {
        let slot = pieces[0].segment;
        let segment = &mut segments[slot];
        if self.cursors.active > 1 || segment.done.is_shared() || segment.names_blobs() {
            return pieces.iter().for_each(|piece| self.settle(segments, piece));
        }
        let (mut count, mut bytes) = (0, 0);
        for piece in pieces {
            segment.settle(piece.sequence, piece.count, piece.bytes);
            (count, bytes) = (count + piece.count, bytes + piece.bytes);
        }
        self.gone(segments, slot, count, bytes);
    }

    #[cold]
    fn settle_shared(&mut self, segments: &mut Segments, piece: &Piece) {
        let segment = &mut segments[piece.segment];
        self.count_groups(segment);
        let (count, bytes) = segment.finish(piece.sequence, piece.offset, piece.count, piece.bytes);
        if count > 0 {
            self.let_blobs_go(segments, piece.segment, piece.sequence, piece.count);
            self.gone(segments, piece.segment, count, bytes);
        }
    }

    /// Starts to count, for each message of a segment, the groups that need it.
    #[inline]
    fn count_groups(&self, segment: &mut Segment) {
        if !segment.done.is_shared() {
            let first = segment.first_sequence;
            let starts = self.cursors.iter().map(|cursor| cursor.start.saturating_sub(first));
            let starts = starts.map(|start| start.min(u64::from(segment.messages)) as u32);
            segment.done.share(segment.messages, starts);
        }
    }

    /// Releases the blobs of the given messages, except for messages that are still needed or kept.
    #[cold]
    pub(crate) fn let_blobs_go(
        &mut self,
        segments: &mut Segments,
        slot: u32,
        sequence: u64,
        count: u32,
    ) {
        self.blob_bytes -= segments.let_blobs_go(slot, segments[slot].index(sequence), count);
    }

    /// Updates the log after messages of a segment have gone. The segment must have recorded it
    /// already.
    #[inline(always)]
    fn gone(&mut self, segments: &mut Segments, slot: u32, count: u32, bytes: u32) {
        self.live -= u64::from(count);
        self.live_bytes -= u64::from(bytes);
        segments.live -= u64::from(count);
        if self.revived > 0 {
            self.revived -= segments[slot].count_ended_revivals();
        }
        if let Some(kept) = &mut self.kept {
            kept.add(count, bytes);
        }
        if segments.watched > 0 {
            segments.note_room(segments[slot].queue);
        }
        self.look_at(segments, slot);
        if self.is_wasteful() {
            self.shrink(segments);
        }
    }

    /// Handles a segment after messages in it have gone or it has ceased to be the tail. Frees the
    /// segment if it is empty, and lists it for compaction if it is sparse.
    #[inline(always)]
    fn look_at(&mut self, segments: &mut Segments, slot: u32) {
        let segment = &segments[slot];
        let (queue, is_dead) = (segment.queue, segment.live + segment.kept == 0);
        if segment.handle != NIL {
            segments.count_dead(slot);
        }
        if is_dead {
            // An empty tail stays for the next messages. If none arrive, it is released at the end
            // of the turn.
            if slot != self.tail || !self.keeps_dead_tail() {
                self.free_dead(segments, slot);
            }
        } else if slot != self.tail {
            let segment = &segments[slot];
            if segment.live == 0
                && let Some(kept) = &mut self.kept
            {
                kept.note_done(segment.first_sequence, slot);
            }
            if segment.place == Place::Open && segment.is_sparse() {
                segments[slot].place = Place::Sparse;
                self.sparse.append(&mut segments.slots, slot, Segment::links);
            }
        }
        if !self.is_lingering && self.lingers() {
            self.begin_to_linger(segments, queue);
        }
    }

    /// Removes a message that is neither leased nor returned. It is not kept.
    pub fn remove(&mut self, segments: &mut Segments, slot: u32, sequence: u64) {
        self.remove_run(segments, &FreeRun { sequence, slot, count: 1 });
    }

    /// Removes adjacent messages that are neither leased nor returned. They become holes for the
    /// groups that have yet to get them. For each group, all of these messages must be in the same
    /// state.
    pub fn remove_run(&mut self, segments: &mut Segments, run: &FreeRun) {
        let FreeRun { sequence, slot, count } = *run;
        let queue = segments[slot].queue;
        segments.changes.record(|| Change::Removed { queue, sequence, count });
        for cursor in self.cursors.iter_mut().filter(|cursor| cursor.awaits(sequence)) {
            cursor.holes += u64::from(count);
        }
        let segment = &mut segments[slot];
        let offset = segment.offset_of(sequence);
        let bytes = segment.span_from(sequence, offset, count);
        segment.settle(sequence, count, bytes);
        self.let_blobs_go(segments, slot, sequence, count);
        self.gone(segments, slot, count, bytes);
        let piece = Piece { bytes, ..Piece::unseen(sequence, slot, offset, count) };
        self.erase(segments, &piece);
        self.release_dead_tail(segments);
    }

    /// Returns the tail to the pool if all of its messages are gone and not kept, no send refers to
    /// it, and all cursors are in it.
    pub fn release_dead_tail(&mut self, segments: &mut Segments) {
        let tail = self.tail;
        if tail == NIL
            || segments[tail].live + segments[tail].kept > 0
            || segments[tail].is_pinned()
            || !self.cursors.are_all_in(tail)
        {
            return;
        }
        let next = self.next_sequence;
        self.cursors.for_each_mut(|cursor| {
            (cursor.segment, cursor.offset) = (NIL, 0);
            (cursor.sequence, cursor.holes) = (next, 0);
        });
        self.held_bytes -= segments[tail].capacity();
        self.unlink(segments, tail);
        segments.give_back(tail);
    }

    /// Removes a segment from the order of the messages.
    pub(crate) fn unlink(&mut self, segments: &mut Segments, slot: u32) {
        segments.separate(segments[slot].order.next);
        self.order.unlink(&mut segments.slots, slot, Segment::order);
        if slot == self.tail {
            self.tail = NIL;
        }
    }

    /// Moves a group's cursor from the end of a segment to the next one, until it is at a new
    /// message or in the last segment.
    #[inline]
    fn advance(&mut self, segments: &mut Segments, group: usize) {
        loop {
            let cursor = self.cursors.at_mut(group);
            let slot = cursor.segment;
            if slot == NIL {
                return;
            }
            let after = segments[slot].order.next;
            if after == NIL || segments[slot].end() != cursor.sequence {
                return;
            }
            // Segments in between have been removed entirely, so their messages were holes.
            let first = segments[after].first_sequence;
            cursor.holes -= first - cursor.sequence;
            (cursor.segment, cursor.offset, cursor.sequence) = (after, 0, first);
        }
    }
}

/// Adds groups to a log and removes them, and finds messages by their sequence or age.
impl Log {
    /// Returns the sequence of the oldest message held, or the next sequence if there is none.
    pub fn earliest(&self, segments: &Segments) -> u64 {
        match self.order.first {
            NIL => self.next_sequence,
            head => segments[head].first_sequence,
        }
    }

    /// Like [`Log::earliest`], but passes the messages of the first segment that are erased.
    pub fn earliest_of_use(&self, segments: &Segments) -> u64 {
        let head = Some(self.order.first).filter(|head| *head != NIL).map(|head| &segments[head]);
        let erased = head.map_or(0, |head| head.done.next_of_use(0, head.messages).0);
        self.earliest(segments) + u64::from(erased)
    }

    /// Returns the sequence of the first message held that was put at `at_ms` or later, or the next
    /// sequence if there is none. `at_ms` is in milliseconds of the monotonic clock. Visits
    /// segments.
    pub fn first_since(&self, segments: &Segments, at_ms: u64) -> u64 {
        let mut slots = self.slots(segments);
        slots.find_map(|slot| segments[slot].first_since(at_ms)).unwrap_or(self.next_sequence)
    }

    /// Continues at a later sequence, as if the messages in between were gone. `queue` is the slot
    /// of the queue.
    pub fn skip_to(&mut self, segments: &mut Segments, queue: u32, sequence: u64) {
        let gap = sequence.saturating_sub(self.next_sequence);
        if gap == 0 {
            return;
        }
        self.next_sequence = sequence;
        self.cursors.for_each_mut(|cursor| match cursor.segment {
            NIL => cursor.sequence = sequence,
            _ => cursor.holes += gap,
        });
        if !self.order.is_empty() {
            self.open_tail(segments, 0, queue);
        }
    }

    /// Returns all segments in the order of their messages.
    pub fn slots<'a>(&self, segments: &'a Segments) -> impl Iterator<Item = u32> + use<'a> {
        self.slots_from(segments, self.order.first)
    }

    /// Returns the segments from `first` on, in the order of their messages.
    pub fn slots_from<'a>(
        &self,
        segments: &'a Segments,
        first: u32,
    ) -> impl Iterator<Item = u32> + use<'a> {
        let some = |slot: u32| (slot != NIL).then_some(slot);
        std::iter::successors(some(first), move |slot| some(segments[*slot].order.next))
    }

    /// Returns the segment that contains a sequence, or else the first one after it. Visits
    /// segments.
    pub fn find(&self, segments: &Segments, sequence: u64) -> Option<u32> {
        let queue = self.slots(segments).next().map(|first| segments[first].queue)?;
        self.find_from(segments, segments.known(queue, sequence), sequence)
    }

    /// Finds a segment like [`Log::find`], but starts at `slot`, which must not come after that
    /// segment.
    pub fn find_from(&self, segments: &Segments, slot: Option<u32>, sequence: u64) -> Option<u32> {
        let mut slots = self.slots_from(segments, slot.unwrap_or(self.order.first));
        slots.find(|slot| segments[*slot].end() > sequence)
    }

    /// Returns how many groups need a message, which must not be gone.
    pub fn needing(&self, segment: &Segment, sequence: u64) -> u16 {
        match segment.done.is_shared() {
            true => segment.done.left(segment.index(sequence)),
            false => self.cursors.needing(sequence),
        }
    }

    /// Gives a group a cursor, so that it needs every message held from `start` on. Visits
    /// segments, and the messages in segments that count the groups of each message.
    pub fn join(&mut self, segments: &mut Segments, group: usize, start: u64) {
        let start = start.clamp(self.earliest(segments), self.next_sequence);
        let mut cursor = Cursor::new(start, true);
        cursor.segment = self.find(segments, start).unwrap_or(self.tail);
        let mut live = 0;
        let slots: Vec<u32> = self.slots_from(segments, cursor.segment).collect();
        for slot in slots {
            let segment = &mut segments[slot];
            let from = segment.index(start.max(segment.first_sequence));
            live += u64::from(segment.live_from(from));
            segment.done.join(from);
        }
        if cursor.segment != NIL {
            let segment = &segments[cursor.segment];
            cursor.sequence = start.max(segment.first_sequence);
            let at_end = cursor.sequence == segment.end();
            cursor.offset = match at_end || segment.is_gone(cursor.sequence) {
                true if at_end => segment.len(),
                // The offset is set when the cursor has stepped over the messages that are gone.
                true => 0,
                false => segment.offset_of(cursor.sequence),
            };
        } else {
            cursor.sequence = self.next_sequence;
        }
        cursor.holes = self.next_sequence - cursor.sequence - live;
        self.cursors.grow(group + 1, self.next_sequence);
        *self.cursors.at_mut(group) = cursor;
        self.cursors.active += 1;
    }

    /// Stores the key slots of the newest messages, in order. Earlier messages of their segment
    /// without a stored slot have no key.
    pub fn label(&self, segments: &mut Segments, slots: &[u32]) {
        let (mut left, mut at) = (slots, self.tail);
        while !left.is_empty() {
            let segment = &mut segments[at];
            let here = left.len().min(segment.messages as usize);
            let (before, these) = left.split_at(left.len() - here);
            segment.label(these);
            (left, at) = (before, segment.order.previous);
        }
    }

    /// Stores which of the newest `count` messages refer to blobs, as pairs of an index among them
    /// and the slot of a blob. The blobs' reference counts must include them already.
    pub fn name_blobs(
        &mut self,
        segments: &mut Segments,
        count: u32,
        named: impl Iterator<Item = (u32, u32)>,
    ) {
        let first = self.next_sequence() - u64::from(count);
        let mut at = self.tail;
        while segments[at].first_sequence > first {
            at = segments[at].order.previous;
        }
        for (index, blob) in named {
            let sequence = first + u64::from(index);
            while segments[at].end() <= sequence {
                at = segments[at].order.next;
            }
            let index = segments[at].index(sequence);
            segments[at].named.push(index, blob);
            self.blob_bytes += segments.blobs.counted(blob);
        }
    }

    /// Returns the segment of the newest message, which must still be held.
    pub fn slot_of_newest(&self, segments: &Segments) -> u32 {
        let newest = if self.tail == NIL { self.order.last } else { self.tail };
        debug_assert!(segments[newest].end() == self.next_sequence, "the newest message is held");
        newest
    }

    /// Calls `visit` with the place of each of the newest `count` messages, in order. Their
    /// segments must not be compacted.
    pub fn visit_newest(
        &self,
        segments: &mut Segments,
        count: u32,
        mut visit: impl FnMut(&mut Segments, Spot),
    ) {
        let first = self.next_sequence() - u64::from(count);
        let mut at = self.tail;
        while segments[at].first_sequence > first {
            at = segments[at].order.previous;
        }
        while at != NIL {
            let segment = &segments[at];
            let mut index = segment.index(first.max(segment.first_sequence));
            let mut offset = segment.offset_of(segment.first_sequence + u64::from(index));
            while index < segments[at].messages {
                visit(segments, Spot { segment: at, index, offset });
                offset += segments[at].span(offset, 1);
                index += 1;
            }
            at = segments[at].order.next;
        }
    }

    /// Returns when the next message for a group was put, in milliseconds of the monotonic clock.
    /// Also returns how many adjacent messages, starting with this one, were put before
    /// `before_ms`. Ignores the returned messages before the sequence `from`.
    pub fn first_put(
        &mut self,
        segments: &mut Segments,
        group: usize,
        from: u64,
        before_ms: u64,
    ) -> Option<(u64, u32)> {
        let returned = self.cursors.at(group).returned_runs(from).next();
        let (slot, sequence, count) = match returned {
            Some(run) => {
                let first = run.sequence.max(from);
                (run.slot, first, run.count - (first - run.sequence) as u32)
            }
            None => {
                self.step_over_holes(segments, group)?;
                let cursor = self.cursors.at(group);
                (cursor.segment, cursor.sequence, u32::MAX)
            }
        };
        let segment = &segments[slot];
        Some((segment.put_at_ms(sequence), segment.put_before(sequence, count, before_ms)))
    }

    /// Returns when the oldest message that a group needs was put, in milliseconds of the monotonic
    /// clock. Visits all segments up to the one with this message.
    pub fn oldest_put_ms(&self, segments: &Segments) -> Option<u64> {
        let live = |slot: &u32| segments[*slot].live > 0;
        let segment = &segments[self.slots(segments).find(live)?];
        let index = segment.done.alike(0, segment.messages, true);
        Some(segment.put_at_ms(segment.first_sequence + u64::from(index)))
    }

    /// Removes a group's cursor. The group's messages must have been settled already.
    pub fn leave(&mut self, segments: &mut Segments, group: usize) {
        let cursor = self.cursors.at_mut(group);
        cursor.active = false;
        cursor.segment = NIL;
        self.cursors.active -= 1;
        self.release_dead_tail(segments);
    }
}

heap!(Log: cursors, kept);
