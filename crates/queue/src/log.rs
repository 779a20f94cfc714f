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
pub(crate) mod cursor;
pub(crate) mod dead_letter;
pub(crate) mod events;
pub mod journal;
pub(crate) mod logs;
pub(crate) mod piece;
pub(crate) mod segment;
pub(crate) mod segments;
pub(crate) mod timers;

use std::collections::{BTreeMap, VecDeque};

use ringway_protocol::{Record, Records};

use self::changes::Change;
use self::cursor::{Cursor, Cursors};
use self::logs::{Logs, SCHEDULED, priority_of};
use self::piece::{FreeRun, Piece};
use self::segment::{Amount, Place, Revival, Segment};
use self::segments::{Segments, Spot};
use crate::clock::Now;
use crate::containers::slab::{List, NIL};
use crate::limits::SEGMENT_BYTES;

/// Maximum number of segments that one call compacts.
const COMPACTIONS_PER_CALL_MAX: usize = 8;
/// Maximum number of segments in the list `pending_free` that one call checks.
const REAPED_PER_CALL_MAX: usize = 4;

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
    /// The capacity of the segment that was opened last.
    pub(crate) last_capacity: u64,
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
            last_capacity: 0,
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

    /// Opens a new tail. `size` is an index into [`SEGMENT_BYTES`], and `queue` the slot of the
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
        (size, queue): (usize, u32),
        ((count, length), stub): ((u32, u32), &[u8]),
        now: Now,
    ) -> u32 {
        if self.tail_room(segments) < length as usize || !segments[self.tail].is_cold() {
            let slot = segments.open_cold(size, queue, self.next_sequence);
            self.continue_in(segments, slot, size);
        }
        let count = count.min(self.tail_room(segments) as u32 / length);
        segments[self.tail].append_outlined((count, length), stub, self.cursors.active, now);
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
        self.last_capacity = SEGMENT_BYTES[size] as u64;
        self.held_bytes += self.last_capacity;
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
            self.let_blobs_go(segments, piece.segment, (piece.sequence, piece.count));
        }
        self.gone(segments, piece.segment, piece.count, piece.bytes);
    }

    #[cold]
    fn settle_shared(&mut self, segments: &mut Segments, piece: &Piece) {
        let segment = &mut segments[piece.segment];
        self.count_groups(segment);
        let from = (piece.sequence, piece.offset);
        let (count, bytes) = segment.finish(from, piece.count, piece.bytes);
        if count > 0 {
            self.let_blobs_go(segments, piece.segment, (piece.sequence, piece.count));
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
        (sequence, count): (u64, u32),
    ) {
        let stretch = (segments[slot].index(sequence), count);
        self.blob_bytes -= segments.let_blobs_go(slot, stretch);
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
        let bytes = segment.span_from((sequence, offset), count);
        segment.settle(sequence, count, bytes);
        self.let_blobs_go(segments, slot, (sequence, count));
        self.gone(segments, slot, count, bytes);
        let piece = Piece { bytes, ..Piece::unseen((sequence, slot, offset), count) };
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
    /// `before_ms`.
    pub fn first_put(
        &mut self,
        segments: &mut Segments,
        group: usize,
        before_ms: u64,
    ) -> Option<(u64, u32)> {
        let returned = self.cursors.at(group).returned_from(0).next();
        let (slot, sequence, count) = match returned {
            Some(piece) => (piece.segment, piece.sequence, piece.count),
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

/// Limits the memory that a log holds: returns dead segments to the pool, keeps those that a send
/// still uses, and compacts sparse ones.
///
/// Dead bytes stay within half of the bytes in use, which are those that a group needs or that are
/// kept. They may always amount to three segments: the one under the cursor, the tail, and one that
/// is being settled. With several priorities, the free room in the tail of each log may be added to
/// this.
///
/// A call compacts a few segments anywhere in the log, but none that a send refers to. The tail is
/// compacted last, and only if at least a quarter of it is dead.
impl Log {
    /// Removes a segment without needed or kept messages from the log. Returns it to the pool, or
    /// keeps it as pending free while sends refer to it. Cursors in it move to the next segment,
    /// since all messages ahead of them in this one were holes.
    pub fn retire(&mut self, segments: &mut Segments, slot: u32) {
        let after = segments[slot].order.next;
        let first = if after == NIL { self.next_sequence } else { segments[after].first_sequence };
        self.cursors.for_each_cursor(|cursor| {
            if cursor.segment == slot {
                cursor.holes -= first - cursor.sequence;
                (cursor.segment, cursor.offset, cursor.sequence) = (after, 0, first);
            }
        });
        if segments[slot].place == Place::Sparse {
            self.sparse.unlink(&mut segments.slots, slot, Segment::links);
        }
        self.unlink(segments, slot);
        self.free(segments, slot);
    }

    /// Frees a segment without needed or kept messages.
    #[inline(never)]
    fn free_dead(&mut self, segments: &mut Segments, slot: u32) {
        if slot == self.tail {
            self.release_dead_tail(segments);
        } else {
            self.retire(segments, slot);
        }
    }

    /// Registers the log as one that keeps dead segments.
    #[cold]
    fn begin_to_linger(&mut self, segments: &mut Segments, queue: u32) {
        self.is_lingering = true;
        segments.lingering.new.push((queue, priority_of(self.next_sequence)));
    }

    /// Returns a segment that is in no list to the pool, or keeps it as pending free while sends
    /// refer to it.
    fn free(&mut self, segments: &mut Segments, slot: u32) {
        if segments[slot].is_pinned() {
            segments[slot].place = Place::PendingFree;
            self.pending_free.append(&mut segments.slots, slot, Segment::links);
        } else {
            self.held_bytes -= segments[slot].capacity();
            segments.give_back(slot);
        }
    }

    /// Returns segments to the pool whose sends have ended. Checks a few segments; the next call
    /// starts with the remaining ones.
    #[cold]
    pub fn reap(&mut self, segments: &mut Segments) {
        for _ in 0..REAPED_PER_CALL_MAX {
            let slot = self.pending_free.first;
            if slot == NIL {
                break;
            }
            self.pending_free.unlink(&mut segments.slots, slot, Segment::links);
            self.free(segments, slot);
        }
    }

    /// Returns true if the log keeps dead segments, because a send referred to them or because the
    /// dead tail stays until the end of the turn.
    #[inline]
    pub fn lingers(&self) -> bool {
        !self.pending_free.is_empty() || self.keeps_dead_tail()
    }

    /// Returns true if no message is left but the log still has its tail.
    #[inline]
    pub fn keeps_dead_tail(&self) -> bool {
        self.live == 0 && self.tail != NIL && self.kept.is_none()
    }

    /// Returns true if the log holds more memory than the limits for dead bytes allow. Three
    /// segments are always allowed.
    #[inline]
    pub fn is_wasteful(&self) -> bool {
        self.held_bytes > 3 * self.last_capacity && self.has_much_dead()
    }

    #[cold]
    fn has_much_dead(&self) -> bool {
        let kept = self.kept.as_ref().map_or(0, |kept| kept.amount.bytes);
        wastes(self.held_bytes, self.live_bytes + kept, self.last_capacity)
    }

    /// Compacts some sparse segments.
    #[cold]
    pub fn shrink(&mut self, segments: &mut Segments) {
        self.reap(segments);
        for _ in 0..COMPACTIONS_PER_CALL_MAX {
            if !self.is_wasteful() || !(self.compact_one(segments) || self.close_tail(segments)) {
                break;
            }
        }
    }

    /// Closes the tail, so that it can be compacted like any other segment. Returns false if too
    /// little of it is dead, or a send refers to it.
    fn close_tail(&mut self, segments: &mut Segments) -> bool {
        let tail = self.tail;
        if tail == NIL || segments[tail].is_pinned() || !segments[tail].is_worth_closing() {
            return false;
        }
        self.close_if_tail(segments, tail);
        true
    }

    /// Compacts the first sparse segment, or moves it to the end of the list if a send refers to
    /// it. Returns false if there is no sparse segment.
    fn compact_one(&mut self, segments: &mut Segments) -> bool {
        let slot = self.sparse.first;
        if slot == NIL {
            return false;
        }
        self.sparse.unlink(&mut segments.slots, slot, Segment::links);
        if segments[slot].is_pinned() {
            self.sparse.append(&mut segments.slots, slot, Segment::links);
        } else {
            segments[slot].place = Place::Open;
            self.held_bytes -= segments[slot].compact();
            if segments[slot].cached_bytes > 0 && segments[slot].outline().is_none() {
                segments.count_cached(slot, segments[slot].capacity());
            }
        }
        true
    }
}

/// Returns true if `held` bytes are too many for `of_use` bytes in use. `segment` is the size of a
/// segment in bytes.
#[inline]
fn wastes(held: u64, of_use: u64, segment: u64) -> bool {
    2 * (held - of_use) > of_use.max(6 * segment)
}

impl Logs {
    /// Compacts sparse segments of a queue that wastes memory in total, although none of its logs
    /// does.
    pub fn shrink(&mut self, segments: &mut Segments) {
        let of_use = self.live_bytes() + self.kept().bytes;
        let segment = self.iter().map(|log| log.last_capacity).max().unwrap_or(0);
        let mut left = COMPACTIONS_PER_CALL_MAX;
        while left > 0 && wastes(self.held_bytes(), of_use, segment) {
            let before = left;
            for log in self.iter_mut() {
                left -= usize::from(left > 0 && log.compact_one(segments));
            }
            if left == before && !self.iter_mut().any(|log| log.close_tail(segments)) {
                break;
            }
        }
    }

    /// Returns how much all logs keep together.
    pub fn kept(&self) -> Amount {
        let kept = self.iter().filter_map(|log| log.kept.as_deref());
        kept.fold(Amount::default(), |sum, kept| Amount {
            messages: sum.messages + kept.amount.messages,
            bytes: sum.bytes + kept.amount.bytes,
        })
    }

    /// Starts or stops keeping messages.
    pub fn keep(&mut self, segments: &mut Segments, keeps: bool) {
        for (_, log) in self.numbered_mut().filter(|(priority, _)| *priority != SCHEDULED) {
            log.keep(segments, keeps);
        }
    }

    /// Returns the oldest segment of all logs in which all messages are done: when its newest
    /// message was put, its slot, and the number of its log.
    pub(crate) fn oldest_done(
        &self,
        segments: &Segments,
        or_tail: bool,
    ) -> Option<(u64, u32, usize)> {
        let logs = (0..SCHEDULED).filter_map(|priority| Some((priority, self.get(priority)?)));
        let oldest = logs.filter_map(|(priority, log)| {
            log.oldest_done(segments, or_tail).map(|(put_ms, slot)| (put_ms, slot, priority))
        });
        oldest.min()
    }
}

/// The logs that keep dead segments, each identified by the slot of its queue and its own number.
/// `new` has the logs that were added since the last check, and `old` has the logs whose sends had
/// not ended by then.
#[derive(Debug, Default)]
pub(crate) struct Lingering {
    pub(crate) new: Vec<(u32, usize)>,
    pub(crate) old: VecDeque<(u32, usize)>,
}

impl Lingering {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.new.is_empty() && self.old.is_empty()
    }
}

/// Keeps messages after all groups are done with them, so that groups that are created later can
/// get them.
///
/// Kept messages are dropped when one of the queue's limits for them is exceeded, or when the limit
/// on bytes requires it. They are dropped by whole segments, the oldest first, and only from
/// segments in which all messages are done. The tail is the newest segment, so it is dropped only
/// because of its age or to make room.
///
/// The alternative is a hidden consumer group that never takes its messages. But purged and removed
/// messages must not come back, so each message would still need its own state, and every message
/// would be counted for two groups.
impl Log {
    /// Starts or stops keeping messages. Visits each segment.
    pub fn keep(&mut self, segments: &mut Segments, keeps: bool) {
        if keeps == self.kept.is_some() {
            return;
        }
        self.kept = keeps.then(Box::default);
        let slots: Vec<u32> = self.slots(segments).collect();
        for slot in slots {
            if keeps {
                segments[slot].begin_keeping();
            } else {
                segments[slot].stop_keeping();
                self.let_all_blobs_go(segments, slot);
                self.look_at(segments, slot);
            }
        }
        if self.is_wasteful() {
            self.shrink(segments);
        }
    }

    /// Erases the messages of a piece that are gone for all groups, instead of keeping them. The
    /// piece must just have been settled.
    pub fn erase(&mut self, segments: &mut Segments, piece: &Piece) {
        let Some(kept) = &mut self.kept else { return };
        kept.subtract(segments[piece.segment].erase(piece.sequence, piece.count));
        self.let_blobs_go(segments, piece.segment, (piece.sequence, piece.count));
        self.look_at_kept(segments, piece.segment);
    }

    /// Brings back kept messages, starting at the sequence `start`. For each message, `look` gets
    /// its time of arrival and its record, and decides whether it comes back. No group needs the
    /// messages yet. Visits segments.
    pub fn revive(
        &mut self,
        segments: &mut Segments,
        start: u64,
        mut look: impl FnMut(u64, Record<'_>) -> Revival,
    ) {
        let Some(first) = self.find(segments, start).filter(|_| self.kept.is_some()) else {
            return;
        };
        let slots: Vec<u32> = self.slots_from(segments, first).collect();
        for slot in slots {
            let segment = &mut segments[slot];
            if segment.kept == 0 {
                continue;
            }
            // Count the groups of each message from now on: a group that began before a revived
            // message is done with it already, and must not get it again.
            self.count_groups(segment);
            let first_sequence = segment.first_sequence;
            let from = segment.index(start.max(first_sequence));
            let (back, erased) = segment.revive(from, &mut look);
            self.live += back.messages;
            segments.live += back.messages;
            self.live_bytes += back.bytes;
            self.revived += back.messages;
            let kept = self.kept.as_mut().expect("the log keeps something");
            kept.subtract(back);
            kept.subtract(erased);
            if back.messages > 0 {
                kept.done.remove(&first_sequence);
            }
            self.let_all_blobs_go(segments, slot);
            self.look_at_kept(segments, slot);
        }
    }

    /// Returns the oldest segment in which all messages are done, and when its newest message was
    /// put, in milliseconds of the monotonic clock. Considers the tail only if `or_tail` is true
    /// and there is no other such segment.
    fn oldest_done(&self, segments: &Segments, or_tail: bool) -> Option<(u64, u32)> {
        let first = self.kept.as_ref()?.done.first_key_value();
        let tail = (or_tail && self.tail != NIL).then_some(self.tail);
        let slot = first.map(|(_, slot)| *slot).or(tail)?;
        let segment = &segments[slot];
        let done = segment.live == 0 && segment.kept > 0;
        done.then(|| (segment.put_at_ms(segment.end() - 1), slot))
    }

    /// Drops all kept messages of a segment.
    pub(crate) fn give_up(&mut self, segments: &mut Segments, slot: u32) {
        let Segment { queue, first_sequence: sequence, .. } = segments[slot];
        let end = segments[slot].end();
        segments.changes.record(|| Change::Forgotten { queue, sequence, end });
        let amount = segments[slot].erase_kept();
        self.kept.as_mut().expect("the log keeps something").subtract(amount);
        self.let_all_blobs_go(segments, slot);
        self.look_at_kept(segments, slot);
    }

    /// Releases the blobs of all messages of a segment that are neither needed nor kept.
    fn let_all_blobs_go(&mut self, segments: &mut Segments, slot: u32) {
        let all = (segments[slot].first_sequence, segments[slot].messages);
        self.let_blobs_go(segments, slot, all);
    }

    /// Updates the log after kept messages of a segment were erased or brought back.
    fn look_at_kept(&mut self, segments: &mut Segments, slot: u32) {
        let segment = &segments[slot];
        let first_sequence = segment.first_sequence;
        if segment.live + segment.kept == 0
            && let Some(kept) = &mut self.kept
        {
            kept.done.remove(&first_sequence);
        }
        self.look_at(segments, slot);
        if self.is_wasteful() {
            self.shrink(segments);
        }
    }
}

/// The messages that a log keeps.
///
/// Invariant: `amount` is the sum over the log's segments; `done` contains the segments in which
/// all messages are done, except the tail.
#[derive(Debug, Default)]
pub(crate) struct Kept {
    pub amount: Amount,
    /// The slots of the segments by their first sequence.
    done: BTreeMap<u64, u32>,
}

impl Kept {
    #[inline]
    pub fn add(&mut self, messages: u32, bytes: u32) {
        self.amount.messages += u64::from(messages);
        self.amount.bytes += u64::from(bytes);
    }

    fn subtract(&mut self, amount: Amount) {
        self.amount.messages -= amount.messages;
        self.amount.bytes -= amount.bytes;
    }

    /// Records that all messages of a segment are done. It must not be the tail.
    pub fn note_done(&mut self, first_sequence: u64, slot: u32) {
        self.done.insert(first_sequence, slot);
    }
}
