//! Divides the room that is left on a disk. This is arithmetic without I/O.
//!
//! Only a checkpoint frees files, so its room comes first. The reserves and the free bytes are one
//! *pool*, and each kind of request stops at its own level of it:
//! ```text
//!  | checkpoint | last | logs                    | copies | margin |
//!               ^      ^    ^       ^               ^              ^ puts
//!               |      |    |       |               dead letters, long results, new queues
//!               |      |    |       short results, errors for callers
//!               |      |    takes, whose messages may return
//!               |      entries that a follower copies for a majority
//!               acknowledgements, returns, purges, deletions, starts
//! ```

/// The bytes that a directory needs beside its files.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    /// The current checkpoint, and the next one.
    pub current_bytes: u64,
    pub next_bytes: u64,
    /// The end of the logs' reserve, and the rest of it.
    pub last_bytes: u64,
    pub log_bytes: u64,
    /// The payloads that a checkpoint copies from sparse files.
    pub copy_bytes: u64,
}

impl Budget {
    /// Returns the room for checkpoints. Growth counts twice, because the next checkpoint frees
    /// only the current one, and must leave room for another one. A state that has shrunk counts
    /// as before, since the log may not have these changes yet.
    pub fn for_checkpoints(self) -> u64 {
        self.current_bytes + 2 * self.next_bytes.saturating_sub(self.current_bytes)
    }

    /// Returns the size of the checkpoints' reserve.
    pub fn reserve(self) -> u64 {
        self.for_checkpoints() + self.copy_bytes
    }

    /// Returns the pool with which sparse files can still be freed after a checkpoint of so many
    /// bytes. The next one may count for a quarter more, and needs its copy and a log file.
    pub fn to_continue_after(self, checkpoint_bytes: u64) -> u64 {
        checkpoint_bytes / 4 * 5 + 2 * self.last_bytes + self.copy_bytes
    }

    /// Returns the size of the logs' reserve.
    pub fn log_reserve(self) -> u64 {
        self.last_bytes + self.log_bytes
    }

    /// Returns the bytes of a pool that neither checkpoints nor the last requests need.
    pub fn spare(self, pool: u64) -> u64 {
        pool.saturating_sub(self.for_checkpoints() + self.last_bytes)
    }

    /// Returns by how much the next checkpoint may grow.
    pub fn for_state(self, pool: u64) -> u64 {
        let room = pool.saturating_sub(self.last_bytes + self.log_bytes / 8);
        room.min(room.midpoint(self.current_bytes)).saturating_sub(self.next_bytes)
    }

    /// Returns the room for short results and errors.
    pub fn for_answers(self, pool: u64) -> u64 {
        self.spare(pool).saturating_sub(self.log_bytes / 8 * 3)
    }

    /// Returns the room for dead letters and all else that can wait.
    pub fn for_letters(self, pool: u64) -> u64 {
        self.spare(pool).saturating_sub(self.log_bytes / 2 + self.copy_bytes)
    }
}
