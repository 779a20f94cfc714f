//! Keeps the shards of this host in step with the log.
//!
//! The shards of a follower get the committed entries. When the host is elected and they have the
//! whole log, they begin to serve, and their changes become the next entries. A leader changes its
//! queues before the change is committed. So when it loses the lead, its shards are replaced by
//! new ones, which begin with the checkpoint.

use super::Node;
use crate::checkpoint::Checkpoint;
use crate::limits::{CHECKPOINTS_PER_RESTORE, PIECE_BYTES};
use crate::log::Payload;
use crate::wire;
use bytes::Bytes;
use ringway_shards::replication::{self, Proposals, Proposer};
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;

/// Work for the shards. The first two are answered by [`Applied`](crate::jobs::Done::Applied) with
/// their number.
#[derive(Debug)]
pub enum Order {
    /// Replace the shards by new ones that have the state of this checkpoint.
    Restore(u64, Arc<Checkpoint>),
    /// Apply the next entries.
    Apply(u64, Vec<Payload>),
    /// Serve clients, and propose changes. There is one proposer for each shard.
    Lead(Vec<Proposer>),
}

/// The shards of this host, as the node sees them.
#[derive(Debug, Default)]
pub struct Shards {
    pub role: Role,
    /// The number of the last order, and of the last one that is done.
    ordered: u64,
    applied: u64,
    /// Counts checkpoints from a random number on, so that hosts seldom restore at the same time.
    checkpoints: u64,
}

#[derive(Debug, Default)]
pub enum Role {
    /// They have to be replaced.
    #[default]
    Outdated,
    /// They were given the entries up to `index`, and get more from the tick `due` on.
    Following {
        index: u64,
        due: u64,
    },
    Leading(Leading),
}

#[derive(Debug)]
pub struct Leading {
    term: u64,
    pub shards: Vec<Proposals>,
    /// For each entry that is not committed: its index, its shard, and the position there.
    proposed: VecDeque<(u64, usize, u64)>,
}

impl Shards {
    pub fn new(random: u64) -> Self {
        Self { checkpoints: random % CHECKPOINTS_PER_RESTORE, ..Self::default() }
    }

    /// Notes that the log now begins after the index `base`.
    pub fn note_checkpoint(&mut self, base: u64) {
        self.checkpoints += 1;
        let is_due = self.checkpoints.is_multiple_of(CHECKPOINTS_PER_RESTORE);
        if matches!(self.role, Role::Following { index, .. } if index < base || is_due) {
            self.role = Role::Outdated;
        }
    }

    pub fn applied(&mut self, order: u64) {
        self.applied = order;
    }

    fn next_order(&mut self) -> u64 {
        self.ordered += 1;
        self.ordered
    }
}

impl Node {
    /// Appends the proposals of the shards to the log.
    pub(super) fn propose(&mut self) {
        self.check_lead();
        let Role::Leading(leading) = &mut self.shards.role else { return };
        let (first, mut entries) = (self.core.raft.raft_log.last_index() + 1, Vec::new());
        let (mut room, mut has_more) = (self.core.store().files.room(), true);
        // The shards take turns, so that none has to wait for all proposals of another.
        while room > 0 && std::mem::take(&mut has_more) {
            for (shard, proposals) in leading.shards.iter_mut().enumerate() {
                let Some(proposal) = proposals.take() else { continue };
                (room, has_more) = (room.saturating_sub(proposal.sections.len()), true);
                let index = first + entries.len() as u64;
                leading.proposed.push_back((index, shard, proposal.position));
                entries.push(wire::entry((index, leading.term), proposal.sections, Bytes::new()));
            }
        }
        if !entries.is_empty() {
            self.append(entries);
        }
    }

    /// Tells the shards what is committed.
    pub(super) fn serve(&mut self, waker: &Waker) {
        self.check_lead();
        let is_busy = self.shards.applied < self.shards.ordered;
        match &mut self.shards.role {
            Role::Leading(Leading { shards, proposed, .. }) => {
                let committed = self.core.raft.raft_log.committed;
                while let Some((_, shard, position)) = proposed.pop_front_if(|it| it.0 <= committed)
                {
                    shards[shard].commit(position);
                }
            }
            _ if is_busy || self.stopped_at.is_some() => {}
            Role::Outdated => self.restore(),
            &mut Role::Following { index, due } => self.follow(index, due, waker),
        }
        let unneeded = match self.shards.role {
            Role::Following { index, .. } => index,
            _ => self.copied_by_all(),
        };
        self.core.mut_store().evict(unneeded);
    }

    /// Deposes the shards unless this node still leads the term in which they began. In another
    /// term, the entries with their indices may be those of another leader.
    fn check_lead(&mut self) {
        if let Role::Leading(leading) = &self.shards.role
            && !(self.is_leader() && leading.term == self.core.raft.term)
        {
            self.shards.role = Role::Outdated;
        }
    }

    fn restore(&mut self) {
        let Some(checkpoint) = self.log().checkpoint.clone() else { return };
        self.shards.role = Role::Following { index: checkpoint.index, due: 0 };
        self.output.orders.push(Order::Restore(self.shards.next_order(), checkpoint));
    }

    fn follow(&mut self, mut index: u64, due: u64, waker: &Waker) {
        let committed = self.core.raft.raft_log.applied;
        if index < committed
            && (due <= self.now || self.is_leader() || self.log().has_cached_piece())
        {
            let (mut entries, mut bytes) = (Vec::new(), 0);
            while index < committed && bytes < PIECE_BYTES {
                index += 1;
                let entry = self.log().payload(index);
                bytes += entry.bytes();
                entries.push(entry);
            }
            // A few entries wait for the next tick, which saves waking the shards for each.
            let due = self.now + u64::from(index == committed);
            self.shards.role = Role::Following { index, due };
            self.output.orders.push(Order::Apply(self.shards.next_order(), entries));
        } else if self.is_leader() && index == self.log().last() && self.handover.is_none() {
            let connect = |_| replication::connect(waker.clone());
            let (proposers, shards) = (0..self.config.shards).map(connect).unzip();
            let (term, proposed) = (self.core.raft.term, VecDeque::new());
            self.shards.role = Role::Leading(Leading { term, shards, proposed });
            self.output.orders.push(Order::Lead(proposers));
        }
    }
}
