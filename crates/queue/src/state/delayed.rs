//! The messages of a group that wait for the end of a delay.

use std::collections::{BTreeMap, BTreeSet};

use super::queue::Queue;
use crate::containers::pages::{ENTRIES, Table};
use crate::containers::wheel::TimerId;
use crate::limits::COMING_BACK_PER_CALL_MAX;
use crate::log::dead_letter::Reason;
use crate::log::piece::Piece;
use crate::log::segments::Segments;

/// The time until which messages with [pending](crate::operations::settle) letters are delayed.
pub(crate) const PENDING_NS: u64 = 1 << 63;
/// The same for messages that become dead letters at the next take: see `operations::receives`.
pub(crate) const OVERDUE_NS: u64 = PENDING_NS - 1;

/// Adjacent messages that are delayed until the same time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DelayedPiece {
    pub(crate) piece: Piece,
    /// When the delay is over.
    pub(crate) due_ns: u64,
    /// When the messages are checked next: at `due_ns`, or earlier if some may expire.
    pub(crate) wake_ns: u64,
    /// The reason if the messages become dead letters at `due_ns` instead of becoming ready.
    pub(crate) dead_letter_reason: Option<Reason>,
}

impl DelayedPiece {
    fn pending(&self) -> u64 {
        if self.due_ns == PENDING_NS { self.piece.count.into() } else { 0 }
    }

    fn overdue(&self) -> u64 {
        if self.due_ns == OVERDUE_NS { self.piece.count.into() } else { 0 }
    }

    /// Appends the messages of `next` if they directly follow these, have the same times, and can
    /// still be handled in one call. Returns true if it did.
    fn join(&mut self, next: &DelayedPiece) -> bool {
        (self.due_ns, self.wake_ns, self.dead_letter_reason)
            == (next.due_ns, next.wake_ns, next.dead_letter_reason)
            && self.piece.first_ms == next.piece.first_ms
            && self.piece.count + next.piece.count <= COMING_BACK_PER_CALL_MAX
            && self.piece.join(&next.piece)
    }
}

/// The messages of one group that were returned with a delay. When the delay is over, they become
/// ready again, before new messages.
///
/// Invariant: `wakes` contains each entry of `pieces` once; no two pieces overlap; `messages`
/// counts the messages of all pieces.
///
/// Delayed messages stay in their segments, count as held, and keep their keys busy.
///
/// Each group stores its delayed messages by sequence and by the time of their next check. That is
/// when the delay is over, or earlier if some may expire. A group has one timer for all of them, so
/// a message that ends early has no timer to cancel.
#[derive(Debug, Default)]
pub(crate) struct Delayed {
    pub(crate) pieces: BTreeMap<u64, DelayedPiece>,
    wakes: BTreeSet<(u64, u64)>,
    pub(crate) messages: u64,
    /// Those of them whose letters are pending.
    pub(crate) pending: u64,
    /// Those that become dead letters at the next take.
    pub(crate) overdue: u64,
    /// The armed timer and its time. There is one while any message is delayed.
    pub(crate) timer: Option<(u64, TimerId)>,
    /// When pending letters are tried again, and from which sequence on.
    pub(crate) retry_ns: u64,
    pub(crate) retry_from: u64,
}

impl Delayed {
    /// Returns the number of delayed messages.
    #[inline]
    pub fn messages(&self) -> u64 {
        self.messages
    }

    pub(crate) fn insert(&mut self, entry: DelayedPiece) {
        let sequence = entry.piece.sequence;
        self.messages += u64::from(entry.piece.count);
        self.pending += entry.pending();
        self.overdue += entry.overdue();
        let before = self.pieces.range_mut(..sequence).next_back();
        if before.is_some_and(|(_, before)| before.join(&entry)) {
            return;
        }
        self.wakes.insert((entry.wake_ns, sequence));
        let before = self.pieces.insert(sequence, entry);
        debug_assert!(before.is_none(), "a message waits once");
    }

    fn take_out(&mut self, sequence: u64) -> Option<DelayedPiece> {
        let entry = self.pieces.remove(&sequence)?;
        self.wakes.remove(&(entry.wake_ns, sequence));
        self.messages -= u64::from(entry.piece.count);
        self.pending -= entry.pending();
        self.overdue -= entry.overdue();
        Some(entry)
    }

    /// Returns the time of the earliest check.
    pub(crate) fn next_wake_ns(&self) -> Option<u64> {
        let (wake_ns, _) = *self.wakes.first()?;
        Some(if self.has_pending() { wake_ns.min(self.retry_ns) } else { wake_ns })
    }

    pub(crate) fn has_pending(&self) -> bool {
        self.pending > 0
    }

    /// Returns true if the letter of a message is pending.
    pub(crate) fn is_pending(&self, sequence: u64) -> bool {
        self.pending_from(sequence).next().is_some_and(|(piece, _)| piece.sequence <= sequence)
    }

    /// Returns the pieces with pending letters that end after `sequence`, in order.
    pub(crate) fn pending_from(&self, sequence: u64) -> impl Iterator<Item = (Piece, Reason)> {
        let first = self.pieces.range(..=sequence).next_back().map_or(sequence, |(at, _)| *at);
        let entries = self.wakes.range((PENDING_NS, first)..).map(|(_, at)| &self.pieces[at]);
        entries
            .filter(move |entry| entry.piece.end() > sequence)
            .filter_map(|entry| Some((entry.piece, entry.dead_letter_reason?)))
    }

    /// Removes and returns the entry with the earliest check, if it is due.
    pub(crate) fn take_first(&mut self, now_ns: u64) -> Option<DelayedPiece> {
        let (wake_ns, sequence) = *self.wakes.first()?;
        (wake_ns <= now_ns).then(|| self.take_out(sequence)).flatten()
    }

    /// Removes and returns some of the messages that become dead letters at the next take.
    pub(crate) fn take_overdue(&mut self) -> Option<Piece> {
        let (_, sequence) = *self.wakes.range((OVERDUE_NS, 0)..(PENDING_NS, 0)).next()?;
        self.take_out(sequence).map(|entry| entry.piece)
    }

    /// Removes and returns a message, if it would become a dead letter at the next take.
    pub(crate) fn remove_overdue(&mut self, segments: &Segments, sequence: u64) -> Option<Piece> {
        self.pieces.range(..=sequence).next_back().filter(|(_, it)| it.due_ns == OVERDUE_NS)?;
        self.remove(segments, sequence)
    }

    /// Returns the reason if a message waits here to become a dead letter.
    pub fn dead_letter_reason(&self, sequence: u64) -> Option<Reason> {
        let (_, entry) = self.pieces.range(..=sequence).next_back()?;
        entry.dead_letter_reason.filter(|_| sequence < entry.piece.end())
    }

    /// Removes and returns one message.
    pub fn remove(&mut self, segments: &Segments, sequence: u64) -> Option<Piece> {
        let (first, entry) = self.pieces.range(..=sequence).next_back()?;
        if sequence - first >= u64::from(entry.piece.count) {
            return None;
        }
        let entry = self.take_out(*first).expect("it was found a moment ago");
        let (mut rest, segment) = (entry.piece, &segments[entry.piece.segment]);
        let before = (sequence - rest.sequence) as u32;
        if before > 0 {
            let piece = rest.split_front(before, segment.span(rest.offset, before));
            self.insert(DelayedPiece { piece, ..entry });
        }
        let found = rest.split_front(1, segment.span(rest.offset, 1));
        if rest.count > 0 {
            self.insert(DelayedPiece { piece: rest, ..entry });
        }
        Some(found)
    }

    /// Returns all pieces in order. Each comes with the time at which its delay is over, whether
    /// its messages may expire before that, and the reason if they become dead letters at that
    /// time.
    pub fn entries(&self) -> impl Iterator<Item = (Piece, (u64, bool, Option<Reason>))> {
        self.pieces.values().map(|entry| {
            let may_expire = entry.wake_ns < entry.due_ns;
            (entry.piece, (entry.due_ns, may_expire, entry.dead_letter_reason))
        })
    }

    /// Returns the pieces whose letters are not pending.
    pub fn unended(&self) -> impl Iterator<Item = Piece> {
        self.pieces.values().filter(|it| it.due_ns != PENDING_NS).map(|it| it.piece)
    }

    /// Returns the pieces that end after `sequence`, in order, each with the time at which its
    /// delay is over.
    pub fn from(&self, sequence: u64) -> impl Iterator<Item = (&Piece, u64)> {
        let first = self.pieces.range(..=sequence).next_back().map_or(sequence, |(at, _)| *at);
        let ends = |piece: &Piece| piece.sequence + u64::from(piece.count);
        self.pieces
            .range(first..)
            .map(|(_, entry)| (&entry.piece, entry.due_ns))
            .filter(move |(piece, _)| ends(piece) > sequence)
    }
}

impl Table for Delayed {
    fn free_some(&mut self) -> bool {
        // `wakes` has as many entries as `pieces`.
        for _ in 0..ENTRIES {
            self.wakes.pop_first();
        }
        self.pieces.free_some()
    }
}

impl Queue {
    /// Returns when the first of these messages expires, in nanoseconds of the monotonic clock.
    pub(crate) fn first_expiry_ns(&self, segments: &Segments, piece: &Piece) -> Option<u64> {
        if !self.mortal {
            // All messages have the same time to live, so the first one expires first.
            let at_ms = self.expires_at_ms(segments, piece);
            return at_ms.map(|ms| ms.saturating_mul(1_000_000));
        }
        let (mut rest, mut first) = (*piece, None::<u64>);
        while rest.count > 0 {
            let one = rest.split_front(1, segments[rest.segment].span(rest.offset, 1));
            let at_ms = self.expires_at_ms(segments, &one);
            first = at_ms.map_or(first, |ms| Some(first.map_or(ms, |other| other.min(ms))));
        }
        first.map(|ms| ms.saturating_mul(1_000_000))
    }
}
