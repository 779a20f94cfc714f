//! Limits the memory that a log holds: returns dead segments to the pool, keeps those that a send
//! still uses, and compacts sparse ones.
//!
//! Dead bytes stay within half of the bytes in use, which are those that a group needs or that are
//! kept. They may always amount to three segments: the one under the cursor, the tail, and one that
//! is being settled. A busy log counts as one with large segments. With several priorities, the
//! free room in the tail of each log may be added to this.
//!
//! A call compacts a few segments anywhere in the log, but none that a send refers to. The tail is
//! compacted last, and only if at least a quarter of it is dead.

use std::collections::VecDeque;

use super::Log;
use super::logs::{Logs, SCHEDULED, priority_of};
use super::segment::{Amount, Place, Segment};
use super::segments::{Segments, segment_bytes};
use crate::containers::heap::heap;
use crate::containers::slab::NIL;

/// Maximum number of segments that one call compacts.
const COMPACTIONS_PER_CALL_MAX: usize = 8;
/// Maximum number of segments in the list `pending_free` that one call checks.
const REAPED_PER_CALL_MAX: usize = 4;
/// With so few messages, a queue can build its tables again in one call.
pub(crate) const FEW_MESSAGES_MAX: u64 = 16_384;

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

    /// Frees a segment without needed or kept messages. If few messages are left, the end of the
    /// turn looks whether the queue can shrink its tables.
    #[inline(never)]
    pub(super) fn free_dead(&mut self, segments: &mut Segments, slot: u32) {
        if !self.is_lingering && self.live <= FEW_MESSAGES_MAX {
            self.begin_to_linger(segments, segments[slot].queue);
        }
        if slot == self.tail {
            self.release_dead_tail(segments);
        } else {
            self.retire(segments, slot);
        }
    }

    /// Registers the log as one that keeps dead segments.
    #[cold]
    pub(super) fn begin_to_linger(&mut self, segments: &mut Segments, queue: u32) {
        self.is_lingering = true;
        segments.lingering.new.push((queue, priority_of(self.next_sequence)));
    }

    /// Returns a segment that is in no list to the pool, or keeps it as pending free while sends
    /// refer to it.
    pub(super) fn free(&mut self, segments: &mut Segments, slot: u32) {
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

    /// Lets the log waste as much as one with segments of this size, until its next segment.
    pub fn allow_waste(&mut self, segment_bytes: u64) {
        self.waste_unit = self.waste_unit.max(segment_bytes);
    }

    /// Returns true if the log holds more memory than the limits for dead bytes allow. Three
    /// segments are always allowed.
    #[inline]
    pub fn is_wasteful(&self) -> bool {
        self.held_bytes > 3 * self.waste_unit && self.has_much_dead()
    }

    #[cold]
    fn has_much_dead(&self) -> bool {
        let kept = self.kept.as_ref().map_or(0, |kept| kept.amount.bytes);
        wastes(self.held_bytes, self.live_bytes + kept, self.waste_unit)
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

    /// Returns true if the log holds far more than one with small segments would.
    pub fn has_spare(&self) -> bool {
        let of_use = self.live_bytes + self.kept.as_ref().map_or(0, |kept| kept.amount.bytes);
        self.held_bytes > 4 * of_use.max(segment_bytes()[0] as u64)
    }

    /// Compacts the large segments in which a burst has left a few messages.
    pub fn free_spare(&mut self, segments: &mut Segments) {
        let tail = segments.slots.get(self.tail);
        if tail.is_some_and(|it| it.is_sparse() && it.live + it.kept > 0) {
            self.close_if_tail(segments, self.tail);
        }
        (0..COMPACTIONS_PER_CALL_MAX).for_each(|_| _ = self.compact_one(segments));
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
            let (saved, memory) = segments[slot].compact();
            self.held_bytes -= saved;
            segments.pool(memory);
            if segments[slot].cached_bytes > 0 {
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
        let segment = self.iter().map(|log| log.waste_unit).max().unwrap_or(0);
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

heap!(Lingering: new, old);
