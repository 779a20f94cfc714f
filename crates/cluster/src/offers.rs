//! How the Raft groups of a split cluster share the standby of a host.
//!
//! Each group restores and follows its own partitions there. When its leader's standby has the
//! whole log, the leader *offers* these partitions, and gives the standby no further entries. A
//! layout names one offer of each group. It uses up the standby, so all groups then restore theirs.
//!
//! ```text
//!   Restore, Apply ──> Offer ──> Gather of group 0 ──> Done::Taken ──> Restore, Apply ...
//!         ^──── Depose ──┘
//! ```

use crate::jobs::Done;
use crate::roster::Roster;
use crate::wire::{Layout, LayoutId};
use ringway_shards::replication::Proposer;
use ringway_shards::storage::archive::Archive;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The partitions of a group that shards can begin to lead. Dropping it ends the offer.
#[derive(Debug)]
pub struct Offer {
    /// The term of the group, and the number of the offer.
    pub id: LayoutId,
    /// One for each shard.
    pub proposers: Vec<Proposer>,
    /// The files of the group.
    pub archive: Arc<Archive>,
}

/// A layout of a split cluster that a host is about to begin.
#[derive(Debug)]
pub struct Gathering {
    /// The layout.
    pub layout: Layout,
    /// The index of this host in it.
    pub here: usize,
    /// One for each shard. They lead to group 0 until they get the offers.
    pub proposers: Vec<Proposer>,
    /// The roster of group 0.
    pub roster: Roster,
}

impl Gathering {
    /// Returns the partitions that other hosts lead.
    pub fn foreign_partitions(&self) -> impl Iterator<Item = u16> {
        let own = BTreeSet::from_iter(self.layout.groups_of(self.here).map(|(group, _)| group));
        let all = (0..).zip(&self.layout.groups);
        all.filter(move |(_, group)| !own.contains(group)).map(|(partition, _)| partition)
    }
}

/// What the groups have in the standby.
#[derive(Debug, Default)]
pub struct Offers {
    restored: BTreeSet<u8>,
    open: BTreeMap<u8, Offer>,
    /// The files from which the shards that lead read.
    used: Vec<Arc<Archive>>,
}

impl Offers {
    /// Notes that the standby has the checkpoint of a group.
    pub fn note_restored(&mut self, group: u8) {
        self.restored.insert(group);
    }

    /// Returns false if the orders of a group are for a standby that is used up. Its node is about
    /// to learn that.
    pub fn is_restored(&self, group: u8) -> bool {
        self.restored.contains(&group)
    }

    /// Keeps an offer for the next layout.
    pub fn add(&mut self, group: u8, offer: Offer) {
        if self.is_restored(group) {
            self.open.insert(group, offer);
        }
    }

    /// Drops the offer of a group, if it is not used.
    pub fn withdraw(&mut self, group: u8) {
        self.open.remove(&group);
    }

    /// Notes that the host does not store a group any more. Returns true if the standby has it.
    pub fn close(&mut self, group: u8) -> bool {
        self.withdraw(group);
        self.restored.remove(&group)
    }

    /// Gives the proposers of a layout the offers that it names for this host, and uses up the
    /// standby. Returns what the node of each group has to know, or `None` if an offer has ended.
    pub fn take(&mut self, gathering: &mut Gathering) -> Option<Vec<(u8, Done)>> {
        let own = BTreeMap::from_iter(gathering.layout.groups_of(gathering.here));
        let is_open = |(group, id)| self.open.get(group).is_some_and(|it| &it.id == id);
        own.iter().all(is_open).then(|| self.restored.clear())?;
        for (group, Offer { proposers, archive, .. }) in std::mem::take(&mut self.open) {
            if own.contains_key(&group) {
                let pairs = gathering.proposers.iter_mut().zip(proposers);
                pairs.for_each(|(whole, part)| whole.add_group(group, part, archive.clone()));
                self.used.push(archive);
            }
        }
        let groups = 1..=gathering.layout.leads.len() as u8;
        Some(groups.map(|group| (group, Done::Taken(own.get(&group).copied()))).collect())
    }

    /// Notes that the shards which have used offers have ended.
    pub fn note_deposed(&mut self) {
        self.used.drain(..).for_each(|archive| archive.unpin_all());
    }
}
