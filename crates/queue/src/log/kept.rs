//! Keeps messages after all groups are done with them, so that groups that are created later can
//! get them.
//!
//! Kept messages are dropped when one of the queue's limits for them is exceeded, or when the limit
//! on bytes requires it. They are dropped by whole segments, the oldest first, and only from
//! segments in which all messages are done. The tail is the newest segment, so it is dropped only
//! because of its age or to make room.
//!
//! The alternative is a hidden consumer group that never takes its messages. But purged and removed
//! messages must not come back, so each message would still need its own state, and every message
//! would be counted for two groups.

use std::collections::BTreeMap;

use ringway_protocol::Record;

use super::Log;
use super::changes::Change;
use super::piece::Piece;
use super::segment::kept::Revival;
use super::segment::{Amount, Segment};
use super::segments::Segments;
use crate::containers::heap::heap;
use crate::containers::slab::NIL;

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
        self.let_blobs_go(segments, piece.segment, piece.sequence, piece.count);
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
    pub(super) fn oldest_done(&self, segments: &Segments, or_tail: bool) -> Option<(u64, u32)> {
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
        self.let_blobs_go(segments, slot, segments[slot].first_sequence, segments[slot].messages);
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

heap!(Kept: done);
