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
