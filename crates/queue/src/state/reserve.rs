//! The room that leased messages reserve for their retries, and what is delivered without room.
//!
//! A return cannot be refused, so each leased message counts as a retry. A *shortage* begins when
//! these fill the room in memory or in the next checkpoint, and ends when there is room again.
//! Meanwhile the *load* of a group is limited: its leased messages and its pieces of delayed ones.
//! The group gets the most that one of these rules allows:
//!
//! | rule | why it is safe |
//! |---|---|
//! | a share of the shard's fixed reserve | acknowledgements give it back, and retries use it up |
//! | messages that are ready again | they have their room already |
//! | one message after a second without a new retry, more for each acknowledgement | it is slow |
//!
//! Even slow growth would outgrow the checkpoint in the end, and then no file could be freed. When
//! its room is used up, only the smallest share and the second rule are left.

use std::cell::Cell;
use std::collections::BTreeMap;

use ringway_protocol::QueueId;

use crate::limits::{RETRY_RESERVE_MAX, RETRY_RESERVE_MIN};

/// The bytes that a leased message reserves in memory, and in a checkpoint. There it may also need
/// changes for the gap that its acknowledged neighbours leave.
const MEMORY_BYTES: u64 = 32;
const CHECKPOINT_BYTES: u64 = 64;
/// The time after a new retry for which the last rule allows nothing.
const PAUSE_NS: u64 = 1_000_000_000;

/// By how much the state of a process may still grow.
#[derive(Clone, Copy, Debug)]
pub struct RetryRoom {
    /// Bytes of memory.
    pub memory_bytes: u64,
    /// Bytes of the next checkpoint.
    pub checkpoint_bytes: u64,
    /// The number of shards that share these bytes.
    pub shards: usize,
}

/// The room of one shard, in messages.
#[derive(Debug)]
pub(crate) struct Reserve {
    /// The room of stored queues, and of those that need only memory.
    pub room: Cell<usize>,
    pub memory_room: Cell<usize>,
    fixed: Cell<usize>,
    /// Whether the checkpoint has no room even for the fixed reserve.
    is_used_up: Cell<bool>,
    /// In a shortage, the fewest messages that were leased in it. These have their room.
    covered: Cell<Option<usize>>,
    /// The pieces of delayed messages that the shortage has added.
    added: Cell<usize>,
}

impl Default for Reserve {
    fn default() -> Self {
        let [room, memory_room] = [usize::MAX; 2].map(Cell::new);
        let (fixed, is_used_up, covered, added) = Default::default();
        Self { room, memory_room, fixed, is_used_up, covered, added }
    }
}

impl Reserve {
    /// Sets the room while so many messages are leased. Returns true if that ends a shortage.
    pub fn set(&self, room: RetryRoom, leased: usize) -> bool {
        let shards = room.shards.max(1);
        let share = |messages: u64| (messages as usize).saturating_sub(RETRY_RESERVE_MAX) / shards;
        self.memory_room.set(share(room.memory_bytes / MEMORY_BYTES));
        self.room.set(share(room.checkpoint_bytes / CHECKPOINT_BYTES).min(self.memory_room.get()));
        self.fixed.set((RETRY_RESERVE_MAX / shards).max(RETRY_RESERVE_MIN));
        self.is_used_up.set(room.checkpoint_bytes == 0);
        leased < self.room.get() && self.covered.take().is_some()
    }

    /// Counts pieces of delayed messages that were added or have become due.
    pub fn count_pieces(&self, pieces: isize) {
        self.added.update(|added| added.saturating_add_signed(pieces));
    }

    /// Begins or continues a shortage, and returns the unused part of the fixed reserve.
    fn unused(&self, leased: usize) -> usize {
        let covered = self.covered.get().map_or(leased, |covered| covered.min(leased));
        if self.covered.replace(Some(covered)).is_none() {
            self.added.set(0);
        }
        self.fixed.get().saturating_sub(leased - covered + self.added.get())
    }
}

/// What a group holds, and its counters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub leased: usize,
    /// The pieces of its delayed messages, and of those that are ready again.
    pub delayed: usize,
    pub returned: usize,
    /// Its deliveries, and those that have ended their messages.
    pub takes: u64,
    pub ends: u64,
}

/// How a group has fared in a shortage.
#[derive(Debug)]
pub(crate) struct Conduct {
    /// The part of its messages that is older than the shortage, and all that have their room.
    older: usize,
    admitted: usize,
    delayed: usize,
    /// The end of the pause after its last new retry, and its load at that time.
    resumes_ns: u64,
    resumed: Option<Load>,
}

impl Conduct {
    pub fn new(load: Load) -> Self {
        let all = load.leased + load.delayed + load.returned;
        Self { older: all, admitted: all, delayed: load.delayed, resumes_ns: 0, resumed: None }
    }

    /// Returns how many messages the group may get, while the shard has leased so many.
    pub fn allowed(&mut self, load: Load, reserve: &Reserve, leased: usize, now_ns: u64) -> usize {
        let held = load.leased + load.delayed;
        self.older = self.older.min(held + load.returned);
        self.admitted = self.admitted.clamp(held, held + load.returned);
        if std::mem::replace(&mut self.delayed, load.delayed) < load.delayed {
            (self.resumes_ns, self.resumed) = (now_ns + PAUSE_NS, None);
        }
        // A group leaves as much of the reserve to other groups as it uses itself.
        let used = held.saturating_sub(self.older);
        let share = reserve.unused(leased).saturating_sub(used) / 2;
        let least = RETRY_RESERVE_MIN.saturating_sub(used).max(self.admitted - held);
        let earned = if now_ns < self.resumes_ns { 0 } else { self.earned(load, reserve) };
        if reserve.is_used_up.get() { least } else { least.max(share).max(earned) }
    }

    fn earned(&mut self, load: Load, reserve: &Reserve) -> usize {
        let since = self.resumed.get_or_insert(load);
        let ends = load.ends.saturating_sub(since.ends) as usize;
        let open = (load.takes.saturating_sub(since.takes) as usize).saturating_sub(ends);
        (1 + ends / 2).min(reserve.fixed.get() / 2).saturating_sub(open.min(load.leased))
    }
}

/// The groups of a store that have asked for messages in this shortage.
#[derive(Debug, Default)]
pub(crate) struct Rationed {
    pub groups: BTreeMap<(QueueId, u32), Conduct>,
    /// At so many groups, the deleted ones are removed.
    pub sweeps_at: usize,
    /// The time and the leased messages of the last look at the starved groups.
    pub looked: (u64, usize),
    pub has_timer: bool,
    /// Before this time, the log is not told again that deliveries are held back.
    pub logs_ns: u64,
}
