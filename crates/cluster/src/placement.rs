//! Which hosts store each Raft group of a split cluster. The roster of group 0 has this.
//!
//! Group 0 decides each step, and the leader of the group follows it. The next step waits until a
//! majority of the group has stored that. So a host deletes a replica only when its group needs it
//! for no election any more.
//!
//! ```text
//!   added ──> votes ──> leaves ──> is not listed, and its host deletes it
//!     └────────────────────^
//! ```
//!
//! Raft relies on no member forgetting its votes. So a group that returns to a host gets a new id.

use crate::limits::MOVE_BYTES_PER_SECOND;
use crate::roster::{Member, Roster, Split};
use ringway_shards::storage::groups::Replicas;
use std::borrow::Cow;

/// The hosts of one group.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Placement {
    /// At most one on each host.
    #[prost(message, repeated, tag = 1)]
    pub replicas: Vec<Replica>,
    /// Counts the changes from 1.
    #[prost(uint64, tag = 2)]
    pub version: u64,
    /// The id with which the group was last recovered, or 0. Earlier replicas do not know it.
    #[prost(fixed64, tag = 3)]
    pub cluster: u64,
}

/// The copy of a group on one host.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Replica {
    /// The id of its directory and its node.
    #[prost(fixed64, tag = 1)]
    pub id: u64,
    /// The id of the host.
    #[prost(fixed64, tag = 2)]
    pub host: u64,
    /// False until the group has let it vote.
    #[prost(bool, tag = 3)]
    pub is_voter: bool,
    /// Whether the group has to remove it.
    #[prost(bool, tag = 4)]
    pub is_leaving: bool,
    /// The host whose replica leaves when this one votes, or 0.
    #[prost(fixed64, tag = 5)]
    pub replaces: u64,
}

impl Replica {
    /// Returns a replica that votes from its start.
    pub fn founder(id: u64, host: u64) -> Self {
        Self { id, host, is_voter: true, ..Self::default() }
    }

    /// Returns true if it votes and stays.
    pub fn is_steady(&self) -> bool {
        self.is_voter && !self.is_leaving
    }
}

impl Placement {
    /// Returns the replica on a host.
    pub fn on(&self, host: u64) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.host == host)
    }

    /// Returns true if no replica is being added or removed.
    pub fn is_steady(&self) -> bool {
        self.replicas.iter().all(Replica::is_steady)
    }

    /// Returns true if more than half of the replicas that stay have a property.
    pub fn has_majority(&self, has: impl Fn(&Replica) -> bool) -> bool {
        let staying = self.replicas.iter().filter(|replica| !replica.is_leaving);
        2 * staying.clone().filter(|replica| has(replica)).count() > staying.count()
    }

    /// Returns the hosts that store the group when the steps under way are complete.
    pub fn next_hosts(&self) -> Vec<u64> {
        let staying = self.replicas.iter().filter(|replica| !replica.is_leaving);
        let is_replaced = |host: &u64| staying.clone().any(|other| other.replaces == *host);
        staying.clone().map(|replica| replica.host).filter(|host| !is_replaced(host)).collect()
    }

    /// Returns true if the group has these members when it has followed.
    pub fn is_followed_by(&self, group: &Roster) -> bool {
        self.replicas.iter().all(|Replica { id, is_leaving, .. }| match is_leaving {
            true => group.removed.contains(id),
            false => group.member(*id).is_some_and(|member| member.is_voter),
        })
    }

    /// Takes the next step after the group has followed.
    pub fn advance(&mut self) {
        self.replicas.retain(|replica| !replica.is_leaving);
        let replaced = Vec::from_iter(self.replicas.iter().map(|replica| replica.replaces));
        for replica in &mut self.replicas {
            let is_leaving = replaced.contains(&replica.host);
            *replica = Replica { is_leaving, ..Replica::founder(replica.id, replica.host) };
        }
    }
}

impl Split {
    /// Returns the rate at which a new replica gets the backlog of its group.
    pub fn move_rate(&self) -> u64 {
        Some(self.move_bytes_per_second).filter(|rate| *rate > 0).unwrap_or(MOVE_BYTES_PER_SECOND)
    }
}

impl Roster {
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
}
