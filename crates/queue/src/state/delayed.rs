//! The messages of a group that wait for the end of a delay.

use super::groups::GroupSlot;
use super::queue::Queue;
use crate::containers::packed::{Block, Packed, Row};
use crate::containers::pages::Table;
use crate::containers::wheel::TimerId;
use crate::limits::COMING_BACK_PER_CALL_MAX;
use crate::log::changes::Change;
use crate::log::changes::returned::{
    COLUMNS, CONDEMNED, DELAYED, MAY_EXPIRE, block_bytes, write_packed,
};
use crate::log::dead_letter::Reason;
use crate::log::piece::Piece;
use crate::log::ready::merged;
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

/// Is added to the difference of the two times of an entry, either of which can be the later one.
const BIAS_NS: u64 = 1 << 63;

impl Row<11> for DelayedPiece {
    type Key = u64;
    const HAS_TIME: bool = true;
    const STORED: usize = COLUMNS;

    #[inline(always)]
    fn key(column: impl Fn(usize) -> u64) -> u64 {
        column(0)
    }

    #[inline(always)]
    fn time(column: impl Fn(usize) -> u64) -> u64 {
        column(5).wrapping_sub(column(7) ^ BIAS_NS)
    }

    fn to_columns(&self) -> [u64; 11] {
        let [sequence, count, tries, first, losses, segment, offset, bytes] =
            self.piece.to_columns();
        let kind = match self.dead_letter_reason {
            Some(reason) => CONDEMNED + reason as u64,
            None if self.wake_ns < self.due_ns => MAY_EXPIRE,
            None => DELAYED,
        };
        let early = self.due_ns.wrapping_sub(self.wake_ns) ^ BIAS_NS;
        [sequence, count, tries, first, losses, self.due_ns, kind, early, segment, offset, bytes]
    }

    fn from_columns(all: [u64; 11]) -> Self {
        let [sequence, count, tries, first, losses, due_ns, kind, _, segment, offset, bytes] = all;
        let piece =
            Piece::from_columns([sequence, count, tries, first, losses, segment, offset, bytes]);
        let reason = kind.checked_sub(CONDEMNED).and_then(|it| Reason::from_number(it as u8));
        Self { piece, due_ns, wake_ns: Self::time(|at| all[at]), dead_letter_reason: reason }
    }

    fn checkpoint_bytes(block: &Block<11>) -> usize {
        block_bytes::<Self, 11>(block)
    }
}

/// The tables of a group's delayed messages.
const TIMED: usize = 0;
const OVERDUE: usize = 1;
const PENDING: usize = 2;

/// The messages of one group that were returned with a delay. When the delay is over, they become
/// ready again, before new messages.
///
/// Invariant: no two pieces overlap; `messages` counts the messages of all pieces.
///
/// Delayed messages stay in their segments, count as held, and keep their keys busy.
///
/// The tables are sorted by sequence, and know the time of their next check. That is when a delay
/// is over, or earlier if messages may expire. A group has one timer for all of them, so a message
/// that ends early has no timer to cancel.
#[derive(Debug, Default)]
pub(crate) struct Delayed {
    tables: [Packed<DelayedPiece, 11>; 3],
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

    /// Returns the number of their pieces.
    pub fn pieces(&self) -> usize {
        self.tables.iter().map(Packed::len).sum()
    }

    pub fn heap_bytes(&self) -> usize {
        self.tables.iter().map(Packed::heap_bytes).sum()
    }

    pub fn checkpoint_bytes(&self) -> u64 {
        self.tables.iter().map(Packed::checkpoint_bytes).sum()
    }

    /// Passes all messages on as changes.
    pub fn write<E>(
        &self,
        GroupSlot { slot, group }: GroupSlot,
        mut write: impl FnMut(&Change<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.tables.iter().try_for_each(|it| write_packed(it, slot, group as u16, &mut write))
    }

    /// Adds messages. Returns true if they need a piece of their own.
    pub(crate) fn insert(&mut self, entry: DelayedPiece) -> bool {
        self.messages += u64::from(entry.piece.count);
        self.pending += entry.pending();
        self.overdue += entry.overdue();
        let table = &mut self.tables[match entry.due_ns {
            PENDING_NS => PENDING,
            OVERDUE_NS => OVERDUE,
            _ => TIMED,
        }];
        let before = table.up_to(entry.piece.sequence);
        debug_assert!(
            before.is_none_or(|it| it.piece.end() <= entry.piece.sequence),
            "it waits once"
        );
        let joined = before.and_then(|mut before| before.join(&entry).then_some(before));
        table.insert(joined.unwrap_or(entry));
        joined.is_none()
    }

    fn take_out(&mut self, sequence: u64) -> Option<DelayedPiece> {
        let entry = self.tables.iter_mut().find_map(|table| table.remove(sequence))?;
        self.messages -= u64::from(entry.piece.count);
        self.pending -= entry.pending();
        self.overdue -= entry.overdue();
        Some(entry)
    }

    /// Returns the entry of a table that has a message.
    fn find_in(&self, table: usize, sequence: u64) -> Option<DelayedPiece> {
        self.tables[table].up_to(sequence).filter(|entry| sequence < entry.piece.end())
    }

    /// Returns the entry that has a message.
    pub(crate) fn find(&self, sequence: u64) -> Option<DelayedPiece> {
        (TIMED..=PENDING).find_map(|table| self.find_in(table, sequence))
    }

    /// Returns the entries of a table that end after `sequence`, in order.
    fn after(&self, table: usize, sequence: u64) -> impl Iterator<Item = DelayedPiece> {
        let first = self.find_in(table, sequence).map_or(sequence, |entry| entry.piece.sequence);
        self.tables[table].iter_from(first)
    }

    /// Returns the time of the earliest check.
    pub(crate) fn next_wake_ns(&self) -> Option<u64> {
        let wake_ns = self.tables.iter().find_map(Packed::earliest_time)?;
        Some(if self.has_pending() { wake_ns.min(self.retry_ns) } else { wake_ns })
    }

    pub(crate) fn has_pending(&self) -> bool {
        self.pending > 0
    }

    /// Returns true if the letter of a message is pending.
    pub(crate) fn is_pending(&self, sequence: u64) -> bool {
        self.find_in(PENDING, sequence).is_some()
    }

    /// Returns the pieces with pending letters that end after `sequence`, in order.
    pub(crate) fn pending_from(&self, sequence: u64) -> impl Iterator<Item = (Piece, Reason)> {
        self.after(PENDING, sequence).filter_map(|it| Some((it.piece, it.dead_letter_reason?)))
    }

    /// Removes and returns the entry with the earliest check, if it is due.
    pub(crate) fn take_first(&mut self, now_ns: u64) -> Option<DelayedPiece> {
        let due =
            self.tables.iter().find(|it| it.earliest_time().is_some_and(|ns| ns <= now_ns))?;
        self.take_out(due.earliest()?)
    }

    /// Removes and returns some of the messages that become dead letters at the next take.
    pub(crate) fn take_overdue(&mut self) -> Option<Piece> {
        self.take_out(self.tables[OVERDUE].earliest()?).map(|entry| entry.piece)
    }

    /// Removes and returns a message, if it would become a dead letter at the next take.
    pub(crate) fn remove_overdue(&mut self, segments: &Segments, sequence: u64) -> Option<Piece> {
        self.find_in(OVERDUE, sequence)?;
        self.remove(segments, sequence)
    }

    /// Returns the reason if a message waits here to become a dead letter.
    pub fn dead_letter_reason(&self, sequence: u64) -> Option<Reason> {
        self.find(sequence)?.dead_letter_reason
    }

    /// Removes and returns one message.
    pub fn remove(&mut self, segments: &Segments, sequence: u64) -> Option<Piece> {
        self.remove_some(segments, sequence, 1)
    }

    /// Removes and returns adjacent messages from a sequence on, at most `most`.
    pub fn remove_some(&mut self, segments: &Segments, sequence: u64, most: u32) -> Option<Piece> {
        let entry = self.take_out(self.find(sequence)?.piece.sequence)?;
        let mut rest = entry.piece;
        let front = segments.split(&mut rest, sequence);
        let found = segments.split(&mut rest, sequence + u64::from(most));
        for piece in [front, rest].into_iter().filter(|piece| piece.count > 0) {
            self.insert(DelayedPiece { piece, ..entry });
        }
        Some(found)
    }

    /// Returns the pieces whose letters are not pending, in order.
    pub fn unended(&self) -> impl Iterator<Item = Piece> {
        self.from(0).filter(|(_, due_ns)| *due_ns != PENDING_NS).map(|(piece, _)| piece)
    }

    /// Returns the pieces that end after `sequence`, in order, each with the time at which its
    /// delay is over.
    pub fn from(&self, sequence: u64) -> impl Iterator<Item = (Piece, u64)> {
        let of = |table| self.after(table, sequence).map(|entry| (entry.piece, entry.due_ns));
        merged(of(TIMED), merged(of(OVERDUE), of(PENDING), |it| it.0.sequence), |it| it.0.sequence)
    }
}

impl Table for Delayed {
    fn free_some(&mut self) -> bool {
        self.tables.iter_mut().any(Table::free_some)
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
