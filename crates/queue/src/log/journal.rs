//! Tracks which changes of the queues are committed, so that no reply is sent before the change
//! that it reports is safe.
//!
//! Each recorded change gets a position. The shard notes the newest position with each reply, and
//! sends the reply when all changes up to there are committed. Without a data directory no changes
//! are recorded, and all positions are 0.

use std::cell::Cell;

/// The first storage format with the contents of remembered messages, and the change `Consumed`.
pub const CONTENTS_FORMAT: u16 = 14;

/// A result or error of up to so many bytes is short.
pub const SHORT_BYTES: usize = 4 << 10;

/// The positions of the last change of a shard and of its last committed change.
///
/// Invariant: `committed <= appended`.
#[derive(Debug, Default)]
pub struct Journal {
    appended: Cell<u64>,
    committed: Cell<u64>,
    /// The position of the last change on which queues with the level `memory` depend too.
    needed_by_all: Cell<u64>,
    /// The storage format that all members of the cluster read; `None` on a single host.
    format: Cell<Option<u32>>,
    /// The bytes of dead letters for which the log has room in this turn, if it has said so.
    room_bytes: Cell<Option<usize>>,
    /// The same for the errors that callers get and for short results, which get room for longer.
    last_room_bytes: Cell<Option<usize>>,
    /// The bytes of the records of history in this turn, and whether the disk is too full for any.
    history_bytes: Cell<usize>,
    is_full: Cell<bool>,
    /// How many finished instances and jobs were forgotten early, and are not reported yet.
    forgotten: Cell<u64>,
}

impl Journal {
    /// Assigns the next position to a change. [`Journal::appended`] returns it until the next
    /// change.
    #[inline]
    pub fn append(&self) {
        self.appended.set(self.appended.get() + 1);
    }

    /// Returns the position of the last change.
    #[inline]
    pub fn appended(&self) -> u64 {
        self.appended.get()
    }

    /// Returns the position up to which all changes are committed. Replies that depend on these
    /// changes may be sent.
    #[inline]
    pub fn committed(&self) -> u64 {
        self.committed.get()
    }

    /// Notes that all changes up to a position are committed.
    #[inline]
    pub fn commit(&self, position: u64) {
        debug_assert!(position <= self.appended.get(), "only what was recorded is stored");
        self.committed.set(position.max(self.committed.get()));
    }

    /// Lets even the replies about queues with the level `memory` wait for the last change.
    pub(crate) fn hold_all_replies(&self) {
        self.needed_by_all.set(self.appended());
    }

    /// Returns true while even the replies about queues with the level `memory` have to wait.
    #[inline]
    pub fn holds_all_replies(&self) -> bool {
        self.needed_by_all.get() > self.committed()
    }

    /// Sets the bytes that the ends of jobs may record until the next call: dead letters and long
    /// results, and errors and short results. Unlike puts, they wait for room.
    #[inline]
    pub fn set_room(&self, [bytes, last_bytes]: [usize; 2]) {
        self.room_bytes.set(Some(bytes));
        self.last_room_bytes.set(Some(last_bytes));
        self.history_bytes.set(0);
    }

    /// Says whether the disk is full. History stays in memory then.
    pub fn set_full(&self, is_full: bool) {
        self.is_full.set(is_full);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full.get()
    }

    /// Returns true if there is room for a record of history. These leave most of it to the work.
    pub(crate) fn has_history_room(&self) -> bool {
        self.room_bytes.get().is_none_or(|room| self.history_bytes.get() < room / 4)
    }

    pub(crate) fn use_history_room(&self, bytes: usize) {
        self.history_bytes.update(|used| used + bytes);
    }

    pub(crate) fn note_forgotten(&self, count: usize) {
        self.forgotten.update(|sum| sum + count as u64);
    }

    /// Returns how many finished instances and jobs were forgotten early since the last call.
    pub fn take_forgotten(&self) -> u64 {
        self.forgotten.take()
    }

    /// Returns true if there is room for a dead letter, and for the errors that a job keeps.
    pub fn has_room(&self) -> bool {
        self.room_bytes.get() != Some(0)
    }

    pub(crate) fn has_last_room(&self) -> bool {
        self.last_room_bytes.get() != Some(0)
    }

    /// Uses room for a result or an error. Returns false if there is none.
    pub fn claim_room(&self, bytes: usize) -> bool {
        self.claim(bytes, bytes <= SHORT_BYTES)
    }

    /// Like [`Journal::claim_room`]. An urgent claim may use the room that dead letters leave.
    pub fn claim(&self, bytes: usize, is_urgent: bool) -> bool {
        let has_room = if is_urgent { self.has_last_room() } else { self.has_room() };
        has_room.then(|| self.use_room(bytes)).is_some()
    }

    pub(crate) fn use_room(&self, bytes: usize) {
        for room in [&self.room_bytes, &self.last_room_bytes] {
            room.update(|room| room.map(|room| room.saturating_sub(bytes)));
        }
    }

    /// Returns true if all members read the changes of this storage format. Once this is true, it
    /// stays true, and on a single host it always is.
    #[inline]
    pub fn allows(&self, format: u16) -> bool {
        self.format.get().is_none_or(|of_all| of_all >= format.into())
    }

    /// Sets the storage format that all members read.
    pub fn set_format(&self, format: u32) {
        self.format.set(Some(format));
    }
}
