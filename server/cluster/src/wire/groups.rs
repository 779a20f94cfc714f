//! What the hosts of a split cluster tell each other about their Raft groups.

use bytes::Bytes;

/// The state of a host's node in one Raft group.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct GroupReport {
    /// The group.
    #[prost(uint32, tag = 1)]
    pub group: u32,
    /// Its term.
    #[prost(uint64, tag = 2)]
    pub term: u64,
    /// The id of the host that leads it, or 0.
    #[prost(fixed64, tag = 3)]
    pub leader: u64,
    /// The number of the node's [offer](crate::offers) until that ends, or 0.
    #[prost(uint64, tag = 4)]
    pub offer: u64,
    /// Whether a layout has used the offer.
    #[prost(bool, tag = 5)]
    pub is_used: bool,
    /// Whether a majority has followed the node since then.
    #[prost(bool, tag = 6)]
    pub is_confirmed: bool,
    /// Whether the host has the files of the group.
    #[prost(bool, tag = 7)]
    pub has_files: bool,
    /// Whether the node votes, and could begin to lead.
    #[prost(bool, tag = 8)]
    pub is_ready: bool,
    /// The number of the pause in which the offer has all its entries committed, or 0.
    #[prost(fixed64, tag = 9)]
    pub pause: u64,
    /// The index of the last of them.
    #[prost(uint64, tag = 10)]
    pub end: u64,
    /// The id of the node; 0 in format 10, where it is that of the host.
    #[prost(fixed64, tag = 11)]
    pub replica: u64,
    /// The version of the placement that the node's stored roster has followed, or 0.
    #[prost(uint64, tag = 12)]
    pub followed: u64,
    /// Whether it leads, but has not committed an entry of its term yet.
    #[prost(bool, tag = 13)]
    pub is_unproven: bool,
}

/// What a host's replica of a group has. Changes of these figures cause no report.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Holding {
    /// The group.
    #[prost(uint32, tag = 1)]
    pub group: u32,
    /// About how many bytes a new replica needs.
    #[prost(uint64, tag = 2)]
    pub bytes: u64,
    /// From the leader: how many of them it has sent to one.
    #[prost(uint64, tag = 3)]
    pub sent_bytes: u64,
    /// The term of its last entry.
    #[prost(uint64, tag = 4)]
    pub last_term: u64,
    /// The index of its last entry.
    #[prost(uint64, tag = 5)]
    pub last_index: u64,
}

/// What the shards of all hosts need to know of the queues that one host is about to lead.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Facts {
    /// The term of the layout.
    #[prost(uint64, tag = 1)]
    pub term: u64,
    /// Its number.
    #[prost(uint64, tag = 2)]
    pub number: u64,
    /// An encoded [`Summary`](crate::summary::Summary).
    #[prost(bytes = "bytes", tag = 3)]
    pub summary: Bytes,
    /// Whether the sender lacks that of the recipient.
    #[prost(bool, tag = 4)]
    pub is_asking: bool,
}

/// Asks a host whether it can run the groups of a split.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Trial {
    /// Identifies the question, which the leader repeats.
    #[prost(fixed64, tag = 1)]
    pub number: u64,
    /// The number of groups that the host would store.
    #[prost(uint32, tag = 2)]
    pub groups: u32,
    /// In the answer: what the host lacks; empty for nothing.
    #[prost(string, tag = 3)]
    pub obstacle: String,
}

/// How far a member is behind in one group.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Lag {
    /// The id of its host.
    #[prost(fixed64, tag = 1)]
    pub id: u64,
    /// The committed entries that it lacks.
    #[prost(uint64, tag = 2)]
    pub entries: u64,
}

/// A state of all groups that their shards could have left in a crash.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Cut {
    /// The backups that had asked before.
    #[prost(fixed64, repeated, tag = 1)]
    pub tokens: Vec<u64>,
    /// The last entry of each group, from group 1 on. A backup gets the index 0 for the groups that
    /// its host does not store.
    #[prost(message, repeated, tag = 2)]
    pub ends: Vec<End>,
    /// Whether the backups of further hosts may still get it, so that these keep their logs.
    #[prost(bool, tag = 3)]
    pub is_open: bool,
    /// Those that did. A backup gets only its own token here.
    #[prost(fixed64, repeated, tag = 4)]
    pub late: Vec<u64>,
}

/// A committed entry.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct End {
    /// Its index.
    #[prost(uint64, tag = 1)]
    pub index: u64,
    /// Its term.
    #[prost(uint32, tag = 2)]
    pub term: u32,
}
