//! The pages in which operators read all queues, consumers, connections and dead letters.
//!
//! A shard answers each page within a short turn. `ringway-operator` joins the pages.
#![allow(missing_docs, reason = "docs/protocol-reference.md describes the fields")]

use std::collections::BTreeMap;

use ringway_protocol::QueueId;
use serde::{Deserialize, Serialize};

use crate::attention::{Cause, Entry};

/// The most queues and entries of a page, which has to fit a frame.
pub const QUEUES_MAX: u32 = 1_000;
pub const ENTRIES_MAX: u32 = 200;
/// The most names of a [`Section`].
pub const SECTION_MAX: usize = 20;
/// A filter of a move with this name reads no header. Its value is the id of a [`FailureGroup`].
pub const FAILURE_GROUP: &str = "ringway-failure-group";

/// Where a walk over the server continues: a partition, and a position in it or in its shard.
pub type Place = (u8, u32);

/// Returns an id that leads a request to a partition.
pub fn id_of(partition: u8) -> QueueId {
    QueueId::new(1, partition, 1)
}

/// Asks for the queues that come first in an order, and for what needs attention.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Survey {
    pub position: u32,
    /// These two select the queues of the list. The entries are those of all queues.
    pub prefix: String,
    pub search: String,
    pub sort: Sort,
    pub queues: u32,
    pub entries: u32,
    /// Only queues between these two.
    pub after: Option<Rank>,
    pub before: Option<Rank>,
}

/// The order of queues with the same need for attention: by name, or the largest figure first.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Sort {
    Name,
    #[default]
    Ready,
    Leased,
    Later,
    Oldest,
    Puts,
    Acks,
    Bytes,
}

/// The place of a queue in a list: its worst cause, its figure or its name, and its position.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Rank<Name = String>(pub u8, pub u64, pub Name, pub u64);

/// A queue of a list.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Ranked {
    pub rank: Rank,
    pub name: String,
    pub id: u64,
    pub cause: Option<Cause>,
}

/// The sums of some queues.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Totals {
    pub queues: u64,
    pub ready: u64,
    pub leased: u64,
    pub later: u64,
    pub bytes: u64,
}

impl Totals {
    /// Combines each figure with that of other queues.
    #[inline]
    pub fn zip(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            queues: combine(self.queues, other.queues),
            ready: combine(self.ready, other.ready),
            leased: combine(self.leased, other.leased),
            later: combine(self.later, other.later),
            bytes: combine(self.bytes, other.bytes),
        }
    }
}

/// The queues of one kind: their number, and the first of them.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct Section {
    pub count: u64,
    /// Each name follows `false` if its queue needs attention, so that it is sorted first.
    pub first: Vec<(bool, String)>,
}

/// A page of a [`Survey`].
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct Surveyed {
    pub entries: Vec<Entry>,
    /// How many subjects have each cause, with those that `entries` leaves out.
    pub causes: BTreeMap<Cause, u64>,
    pub queues: Vec<Ranked>,
    /// Of all selected queues.
    pub totals: Totals,
    /// The selected queues with schedules, and those of workflows.
    pub sections: [Section; 2],
    pub next: Option<Place>,
    /// On the first page of a cluster: how many more hosts may fail.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spare_hosts: Option<i32>,
}

/// A page of a list.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Listed<T> {
    pub items: Vec<T>,
    pub next: Option<Place>,
}

/// What one connection holds and awaits in one consumer group.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct Consuming {
    pub queue: String,
    pub group: String,
    /// The lease of a take knows only this hash of its connection.
    pub hash: u16,
    /// The shard of the connection and its number there, if they are known.
    pub peer: Option<(u8, u64)>,
    pub held: u64,
    pub subscriptions: u32,
    pub waiting_takes: u32,
}

/// An open connection.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Connected {
    pub address: String,
    pub user: String,
    pub client: String,
    pub protocol: String,
    pub is_encrypted: bool,
    pub hash: u16,
    pub peer: (u8, u64),
    /// The peers on its shard that consume spread queues for it.
    pub operations: Vec<u64>,
    /// A partition of its shard.
    pub partition: u8,
}

/// Names a connection of a shard. The address keeps a later one with its number from being meant.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Close {
    pub peer: u64,
    pub address: String,
}

/// Asks for a page of the dead letters in a queue.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Letters {
    /// Those that wait behind another one with their key follow the others.
    pub blocked: bool,
    pub cursor: u64,
    /// The group whose letters are listed singly.
    pub group: Option<String>,
}

/// Dead letters with the same task and kind of error.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct FailureGroup {
    pub id: String,
    pub task: String,
    pub kind: String,
    pub count: u64,
    pub last_ms: u64,
    pub last_error: String,
}

/// One dead letter.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Letter {
    /// A text, since it may have 64 bits.
    pub sequence: String,
    pub job: String,
    pub died_ms: u64,
    pub error: String,
}

/// A page of [`Letters`].
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct LettersPage {
    pub groups: Vec<FailureGroup>,
    pub letters: Vec<Letter>,
    /// 0 after the last page.
    pub cursor: u64,
    /// The ids of the further parts of a spread queue.
    pub parts: Vec<u64>,
}
