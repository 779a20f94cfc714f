//! The members of a cluster, and the settings that all of them share.
//!
//! Each change is an entry of the Raft log with the whole new roster. It adds, promotes or removes
//! at most one member, so a majority of the old voters and one of the new always overlap.

use crate::limits::MOVE_BYTES_PER_SECOND;
use crate::placement::{Placement, Replica};
use raft::eraftpb::{ConfChange, ConfChangeType, ConfState};
use ringway_shards::storage::format::GROUPS_VERSION;
use ringway_shards::storage::groups::Replicas;
use std::borrow::Cow;

/// A cluster. The default is that of a host which is no member.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Roster {
    /// Identifies the cluster; never 0.
    #[prost(fixed64, tag = 1)]
    pub cluster: u64,
    /// The seed of stored hashes.
    #[prost(fixed64, tag = 2)]
    pub seed: u64,
    /// The number of partitions.
    #[prost(uint32, tag = 3)]
    pub partitions: u32,
    /// When the queues were created, in milliseconds since 1970.
    #[prost(uint64, tag = 4)]
    pub created_ms: u64,
    /// In the order in which they joined.
    #[prost(message, repeated, tag = 5)]
    pub members: Vec<Member>,
    /// The ids of earlier members. Raft's core must not see an id again.
    #[prost(fixed64, repeated, tag = 6)]
    pub removed: Vec<u64>,
    /// Whether the leader distributes the partitions over the members.
    #[prost(bool, tag = 7)]
    pub is_balanced: bool,
    /// The version of the storage format that all members read; 0 before version 7. It only grows.
    #[prost(uint32, tag = 8)]
    pub format: u32,
    /// The Raft group whose log has this roster.
    #[prost(uint32, tag = 9)]
    pub group: u32,
    /// `None` while group 0 has all partitions.
    #[prost(message, optional, tag = 10)]
    pub split: Option<Split>,
    /// From version 14 on: the first bytes of the hashes of revoked tokens, in ascending order.
    #[prost(fixed64, repeated, tag = 11)]
    pub revoked: Vec<u64>,
}

/// How the partitions are divided among Raft groups. Group 0 keeps none.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Split {
    /// The group of each partition, from 1.
    #[prost(bytes = "vec", tag = 1)]
    pub groups: Vec<u8>,
    /// The entry of group 0 that has split the cluster. The logs of the groups continue after it.
    #[prost(uint64, tag = 2)]
    pub index: u64,
    /// In format 10, the members at that time, with which each group begins.
    #[prost(message, repeated, tag = 3)]
    pub founders: Vec<Member>,
    /// Whether a majority of each group has its files, so that group 0 can drop the queues.
    #[prost(bool, tag = 4)]
    pub is_done: bool,
    /// The number of hosts that store each group; 0 for all.
    #[prost(uint32, tag = 5)]
    pub replicas: u32,
    /// From group 1 on. Empty in format 10, and in the rosters of the groups themselves.
    #[prost(message, repeated, tag = 6)]
    pub placements: Vec<Placement>,
    /// The rate at which a new replica gets the backlog; 0 for the usual one.
    #[prost(uint64, tag = 7)]
    pub move_bytes_per_second: u64,
    /// The encoded topics, from group 1 on; empty while they are unknown.
    #[prost(bytes = "vec", repeated, tag = 8)]
    pub topics: Vec<Vec<u8>>,
}

impl Split {
    /// Returns the number of groups.
    pub fn count(&self) -> u8 {
        self.groups.iter().copied().max().unwrap_or(0)
    }

    /// Returns the rate at which a new replica gets the backlog of its group.
    pub fn move_rate(&self) -> u64 {
        Some(self.move_bytes_per_second).filter(|rate| *rate > 0).unwrap_or(MOVE_BYTES_PER_SECOND)
    }

    /// Returns the partitions of a group.
    pub fn partitions(&self, group: u8) -> impl Iterator<Item = u16> {
        (0..).zip(&self.groups).filter(move |(_, of)| **of == group).map(|(partition, _)| partition)
    }
}

/// A host of a cluster.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Member {
    /// The id of its data directory, so a host that has lost its disk is another member.
    #[prost(fixed64, tag = 1)]
    pub id: u64,
    /// Where other hosts reach it.
    #[prost(string, tag = 2)]
    pub address: String,
    /// False until it has caught up.
    #[prost(bool, tag = 3)]
    pub is_voter: bool,
    /// Whether the leader has to remove it.
    #[prost(bool, tag = 4)]
    pub is_leaving: bool,
    /// The members that leave when this one has caught up.
    #[prost(fixed64, repeated, tag = 5)]
    pub replaces: Vec<u64>,
    /// In a further group, the id of its host if that is another one; otherwise 0.
    #[prost(fixed64, tag = 6)]
    pub host: u64,
}

impl Member {
    /// Returns its id in group 0.
    pub fn host(&self) -> u64 {
        if self.host == 0 { self.id } else { self.host }
    }
}

impl Roster {
    /// Returns the member with this id.
    pub fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Returns the ids of the members with this address: two while a host replaces itself.
    pub fn at(&self, address: &str) -> Vec<u64> {
        let found = self.members.iter().filter(|it| it.address.eq_ignore_ascii_case(address));
        found.map(|member| member.id).collect()
    }

    /// Returns the members that vote.
    pub fn voters(&self) -> impl Iterator<Item = &Member> + Clone {
        self.members.iter().filter(|member| member.is_voter)
    }

    /// Returns true if more than half of the voters have a property.
    pub fn has_majority(&self, has: impl Fn(u64) -> bool) -> bool {
        2 * self.voters().filter(|voter| has(voter.id)).count() > self.voters().count()
    }

    /// Returns the placements from group 1 on; none unless the cluster is split and has format 11.
    pub fn placements(&self) -> &[Placement] {
        self.split.as_ref().map_or(&[], |split| &split.placements)
    }

    /// Returns the placement of a group. In format 10, each member has each group.
    pub fn placement(&self, group: u8) -> Cow<'_, Placement> {
        self.placements().get(usize::from(group - 1)).map(Cow::Borrowed).unwrap_or_else(|| {
            let of = |&Member { id, is_voter, is_leaving, .. }| Replica {
                is_voter,
                is_leaving,
                ..Replica::founder(id, id)
            };
            let removed = |id: &u64| Replica { is_leaving: true, ..Replica::founder(*id, *id) };
            let replicas = self.members.iter().map(of).chain(self.removed.iter().map(removed));
            Cow::Owned(Placement { replicas: replicas.collect(), ..Placement::default() })
        })
    }

    /// Returns the replicas that a host has.
    pub fn replicas_on(&self, host: u64) -> Replicas {
        let groups = 1..=self.split.as_ref().map_or(0, Split::count);
        groups.filter_map(|group| Some((group, self.placement(group).on(host)?.id))).collect()
    }

    /// Returns the id of the cluster that the roster of a group has.
    pub fn cluster_of(&self, group: u8) -> u64 {
        let placement = self.placements().get(usize::from(group - 1));
        placement.map(|it| it.cluster).filter(|cluster| *cluster != 0).unwrap_or(self.cluster)
    }

    /// Returns a replica as a new member of its group.
    pub fn member_for(&self, &Replica { id, host, .. }: &Replica) -> Option<Member> {
        let address = self.member(host)?.address.clone();
        Some(Member { id, address, host: if host == id { 0 } else { host }, ..Member::default() })
    }

    /// Returns true if these are the members of a group that has followed its placement.
    pub fn follows(&self, placement: &Placement) -> bool {
        placement.replicas.iter().all(|Replica { id, is_leaving, .. }| match is_leaving {
            true => self.removed.contains(id),
            false => self.member(*id).is_some_and(|member| member.is_voter),
        })
    }

    /// Returns the first roster of a group, which is the same on all hosts whenever they make it.
    pub(crate) fn of_group(&self, group: u8) -> Option<Self> {
        let Split { groups, index, founders, placements, .. } = self.split.clone()?;
        let placement = placements.get(usize::from(group - 1));
        let members = placement.map_or(founders, |placement| {
            let members = placement.replicas.iter().filter_map(|it| self.member_for(it));
            members.map(|member| Member { is_voter: true, ..member }).collect()
        });
        let split = Some(Split { groups, index, ..Split::default() });
        let (cluster, Self { seed, partitions, created_ms, .. }) = (self.cluster_of(group), self);
        let (seed, partitions, created_ms) = (*seed, *partitions, *created_ms);
        let whole = Self { cluster, seed, partitions, created_ms, ..Self::default() };
        Some(Self { members, group: group.into(), split, format: GROUPS_VERSION.into(), ..whole })
    }

    /// Returns true if this log has no queues any more.
    pub(crate) fn has_no_queues(&self) -> bool {
        self.group == 0 && self.split.as_ref().is_some_and(|split| split.is_done)
    }

    /// Returns the roster without a member.
    pub fn without(mut self, id: u64) -> Self {
        self.members.retain(|member| member.id != id);
        self.members.iter_mut().for_each(|member| member.replaces.retain(|old| *old != id));
        self.removed.push(id);
        self
    }

    pub(crate) fn without_topics(mut self) -> Self {
        self.split.iter_mut().for_each(|split| split.topics.clear());
        self
    }

    /// Returns the roster in which these members have to leave.
    pub fn with_leaving(mut self, ids: &[u64]) -> Self {
        self.members.iter_mut().for_each(|member| member.is_leaving |= ids.contains(&member.id));
        self
    }

    pub(crate) fn for_core(&self) -> ConfState {
        let ids =
            |votes| self.members.iter().filter(move |it| it.is_voter == votes).map(|it| it.id);
        (ids(true), ids(false)).into()
    }

    /// Returns what Raft's core has to know about the step to the `next` roster.
    pub(crate) fn change_to(&self, next: &Self) -> Option<ConfChange> {
        let votes = |roster: &Self, id| roster.member(id).map(|member| member.is_voter);
        let mut ids = self.members.iter().chain(&next.members).map(|member| member.id);
        let node_id = ids.find(|id| votes(self, *id) != votes(next, *id))?;
        let change_type = match votes(next, node_id) {
            Some(true) => ConfChangeType::AddNode,
            Some(false) => ConfChangeType::AddLearnerNode,
            None => ConfChangeType::RemoveNode,
        };
        Some(ConfChange { change_type, node_id, ..ConfChange::default() })
    }
}
