//! Which subscription got the last message of each session, and the messages that wait for it.

use std::collections::BTreeMap;

use ringway_protocol::{QueueId, SubscriptionId};

use crate::containers::heap::heap;
use crate::limits::SESSIONS_MAX;

/// The sessions of all queues of a store.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    /// The homes of sessions, by a hash of queue, group and session. When `recent` is full, it
    /// replaces `older`.
    pub recent: BTreeMap<u64, Home>,
    pub older: BTreeMap<u64, Home>,
    /// Delayed messages by the subscription for which they wait, and their sequence.
    pub waiting: BTreeMap<(SubscriptionId, u64), Waiting>,
}

/// The subscription of a session.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Home {
    pub subscription: SubscriptionId,
    /// When the session moves to another subscription. It is set while the session's next message
    /// waits.
    pub moves_ns: Option<u64>,
    /// Whether the subscription got the session's last turn, and has not failed at it.
    pub is_warm: bool,
    /// The same before the last delivery, which may return without having begun.
    pub was_warm: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Waiting {
    pub queue: QueueId,
    pub group: usize,
    pub until_ns: u64,
    /// Whether it waits only because its subscription keeps its sessions.
    pub is_overdue: bool,
}

/// Returns the hash by which a session of a group is found.
pub(crate) fn hash_of_session(queue: QueueId, group: usize, session: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(session, queue.0.rotate_left(16) ^ group as u64)
}

impl Sessions {
    /// Returns true if messages wait for their subscriptions.
    #[inline]
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns true if any session may have a home.
    #[inline]
    pub fn has_homes(&self) -> bool {
        !self.recent.is_empty()
    }

    pub fn find(&self, session: u64) -> Option<&Home> {
        self.recent.get(&session).or_else(|| self.older.get(&session))
    }

    pub fn find_mut(&mut self, session: u64) -> Option<&mut Home> {
        self.recent.get_mut(&session).or_else(|| self.older.get_mut(&session))
    }

    /// Returns the home of a session. A new session gets `new`.
    pub(crate) fn home(&mut self, session: u64, new: Home) -> &mut Home {
        if self.recent.len() >= SESSIONS_MAX {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.entry(session).or_insert_with(|| self.older.remove(&session).unwrap_or(new))
    }
}

heap!(Sessions: recent, older, waiting);
