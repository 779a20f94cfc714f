//! The messages between the leader of the log and the hosts that lead partitions.

use bytes::Bytes;
use ringway_shards::queue::partitions::{Absences, Absent, Partitions, Topics};

/// The term of a layout, and its number in that term.
pub type LayoutId = (u64, u64);

/// Which hosts lead the partitions. The leader sends it in each tick.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Layout {
    /// The term of the leader.
    #[prost(uint64, tag = 1)]
    pub term: u64,
    /// Counts its layouts from 1.
    #[prost(uint64, tag = 2)]
    pub number: u64,
    /// The hosts begin with the queues as they are after this entry.
    #[prost(uint64, tag = 3)]
    pub index: u64,
    /// The first one is the leader of the log.
    #[prost(message, repeated, tag = 4)]
    pub hosts: Vec<Leader>,
    /// Whether the shards have to end their connections.
    #[prost(bool, tag = 5)]
    pub is_ending: bool,
    /// Whether they have to refuse puts, because too many disks are full.
    #[prost(bool, tag = 6)]
    pub is_full: bool,
    /// In a split cluster, the Raft group of each partition.
    #[prost(bytes = "vec", tag = 7)]
    pub groups: Vec<u8>,
    /// The offer with which each group begins, from group 1 on.
    #[prost(message, repeated, tag = 8)]
    pub leads: Vec<GroupLead>,
    /// The groups without an offer. The first host refuses all requests about their queues.
    #[prost(message, repeated, tag = 9)]
    pub absences: Vec<Absence>,
    /// Whether one of the hosts has been silent for a moment.
    #[prost(bool, tag = 10)]
    pub is_doubted: bool,
    /// Whether the shards have to end now. Hosts that miss this notice the silence of the leader.
    #[prost(bool, tag = 12)]
    pub is_over: bool,
    /// The size of the state up to which checkpoints fit on a majority. 0.2.0 uses the tag 11.
    #[prost(uint64, optional, tag = 13)]
    pub state_bytes_max: Option<u64>,
}

/// A Raft group without which a [`Layout`] has begun.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Absence {
    /// The group.
    #[prost(uint32, tag = 1)]
    pub group: u32,
    /// The sentence that clients get.
    #[prost(string, tag = 2)]
    pub why: String,
    /// Its encoded [`Topics`]; empty before format 12.
    #[prost(bytes = "vec", tag = 3)]
    pub topics: Vec<u8>,
}

/// The host that leads a Raft group in a [`Layout`].
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct GroupLead {
    /// The id of the host; 0 if the group is absent.
    #[prost(fixed64, tag = 1)]
    pub host: u64,
    /// The term of the group.
    #[prost(uint64, tag = 2)]
    pub term: u64,
    /// The number of the offer.
    #[prost(uint64, tag = 3)]
    pub offer: u64,
}

/// A host of a [`Layout`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Leader {
    /// Its id.
    #[prost(fixed64, tag = 1)]
    pub id: u64,
    /// Its run. After a restart, the host is no part of the layout.
    #[prost(fixed64, tag = 2)]
    pub run: u64,
    /// Its address for other hosts.
    #[prost(string, tag = 3)]
    pub address: String,
    /// One text for each of its shards. Only their number counts.
    #[prost(string, repeated, tag = 4)]
    pub shards: Vec<String>,
    /// Its address for clients.
    #[prost(string, tag = 5)]
    pub clients: String,
}

/// What a host that leads partitions sends to the leader: for each proposal, and in each tick.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Share {
    /// The term of the layout.
    #[prost(uint64, tag = 1)]
    pub term: u64,
    /// Its number.
    #[prost(uint64, tag = 2)]
    pub number: u64,
    /// How many proposals the host has made before this one.
    #[prost(uint64, tag = 3)]
    pub before: u64,
    /// The sections of the proposal, if there is one.
    #[prost(bytes = "bytes", optional, tag = 4)]
    pub sections: Option<Bytes>,
    /// The id of a host with which the layout cannot continue, or 0.
    #[prost(fixed64, tag = 5)]
    pub lost: u64,
    /// Whether its shards may still owe replies.
    #[prost(bool, tag = 6)]
    pub is_answering: bool,
    /// Whether they have stopped, and their clients have had time to read the last replies.
    #[prost(bool, tag = 7)]
    pub has_parted: bool,
}

/// How far the proposals of a host are.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Receipt {
    /// The term of the layout.
    #[prost(uint64, tag = 1)]
    pub term: u64,
    /// Its number.
    #[prost(uint64, tag = 2)]
    pub number: u64,
    /// How many of them the leader has.
    #[prost(uint64, tag = 3)]
    pub received: u64,
    /// How many are committed.
    #[prost(uint64, tag = 4)]
    pub committed: u64,
}

impl Layout {
    /// Returns what identifies it. Later layouts have higher ids.
    pub fn id(&self) -> LayoutId {
        (self.term, self.number)
    }

    /// Returns which shard runs which of `count` partitions.
    pub fn partitions(&self, count: usize) -> Partitions {
        let shards = Vec::from_iter(self.hosts.iter().map(|it| it.shards.len()));
        if self.leads.is_empty() {
            return Partitions::across(count, &shards);
        }
        Partitions::split(&self.groups, self.absent_groups(), &shards, |group| {
            let lead = &self.leads[usize::from(group - 1)];
            self.hosts.iter().position(|it| it.id == lead.host).unwrap_or(0)
        })
    }

    /// Returns what the shards need to know of the groups that they do not serve.
    pub fn absent_groups(&self) -> Absences {
        let for_shards = |Absence { group, why, topics }| {
            (group as u8, Absent { why, topics: Topics::decode(&topics) })
        };
        self.absences.iter().cloned().map(for_shards).collect()
    }

    /// Returns the Raft groups that the host with this index leads, with their offers.
    pub fn groups_of(&self, host: usize) -> impl Iterator<Item = (u8, LayoutId)> {
        let own = (1..).zip(&self.leads).filter(move |(_, it)| it.host == self.hosts[host].id);
        own.map(|(group, lead)| (group, (lead.term, lead.offer)))
    }

    /// Returns the number of the first shard of the host with this index.
    pub fn first_shard(&self, host: usize) -> usize {
        self.hosts[..host].iter().map(|it| it.shards.len()).sum()
    }

    /// Returns those of `count` partitions that a member leads.
    pub fn partitions_of(&self, id: u64, count: u32) -> Vec<u32> {
        let Some(host) = self.hosts.iter().position(|it| it.id == id) else { return Vec::new() };
        let shards = self.first_shard(host)..self.first_shard(host + 1);
        let partitions = self.partitions(count as usize);
        let is_led =
            |it| shards.contains(&partitions.shard(it)) && partitions.absence(it).is_none();
        (0..count).filter(|it| is_led(*it as usize)).collect()
    }
}
