//! How the Raft groups of a split cluster lend their stores to the layouts of a host.
//!
//! Each group restores and follows its partitions in a standby of its own. When its leader's
//! standby has the whole log, the leader *offers* these stores, and gives them no further entries.
//! A layout names one offer of each group, and takes these stores. They are *kept* when it ends.
//! If the group commits all their changes in the same term, it offers them again.
//!
//! ```text
//!   Restore, Apply ──> Offer ──> Gather of group 0 ──> Done::Taken ──> the shards end
//!      ^                 ^──────────── all their changes are committed ──────┤
//!      └────────────────────────────── otherwise ────────────────────────────┘
//! ```
//!
//! A node learns late that an offer was taken. So each offer names the stores that it means, and
//! is dropped if the host has other ones.

use crate::jobs::Done;
use crate::roster::Roster;
use crate::wire::{Layout, LayoutId};
use ringway_shards::replication::Proposer;
use ringway_shards::storage::archive::Archive;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The partitions of a group that shards can begin to lead. Dropping it ends the offer.
#[derive(Debug)]
pub struct Offer {
    /// The term of the group, and the number of the offer.
    pub id: LayoutId,
    /// The offer with which a layout has last taken the stores; `None` for those of the standby.
    pub after: Option<LayoutId>,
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

/// Which stores the groups have on this host, and which of them they offer.
#[derive(Debug, Default)]
pub struct Offers {
    stores: BTreeMap<u8, Stores>,
    open: BTreeMap<u8, Offer>,
    /// The groups of the current layout, with the files from which its shards read.
    used: BTreeMap<u8, Arc<Archive>>,
}

#[derive(Debug)]
enum Stores {
    Standby,
    /// A layout has taken them with this offer. They may have pinned payloads in the archive.
    Taken(LayoutId, Arc<Archive>),
}

impl Offers {
    /// Notes that a standby replaces the stores of a group.
    pub fn note_restored(&mut self, group: u8) {
        self.close(group);
        self.stores.insert(group, Stores::Standby);
    }

    /// Returns false if the orders of a group are for a standby that a layout has taken. Its node
    /// is about to learn that.
    pub fn is_restored(&self, group: u8) -> bool {
        matches!(self.stores.get(&group), Some(Stores::Standby))
    }

    /// Keeps an offer for the next layout, if the host has the stores that it means.
    pub fn add(&mut self, group: u8, offer: Offer) {
        let fits = self.stores.get(&group).is_some_and(|stores| match stores {
            Stores::Standby => offer.after.is_none(),
            Stores::Taken(id, _) => offer.after == Some(*id),
        });
        if fits {
            self.open.insert(group, offer);
        }
    }

    /// Drops the offer of a group, if it is not used.
    pub fn withdraw(&mut self, group: u8) {
        self.open.remove(&group);
    }

    /// Notes that the stores of a group are dropped, at the latest when their layout ends.
    pub fn close(&mut self, group: u8) {
        self.withdraw(group);
        if let Some(Stores::Taken(_, archive)) = self.stores.remove(&group)
            && !self.used.contains_key(&group)
        {
            archive.unpin_all();
        }
    }

    /// Gives the proposers of a layout the offers that it names for this host. Returns these groups
    /// with what their nodes have to know, or `None` if an offer has ended.
    pub fn take(&mut self, gathering: &mut Gathering) -> Option<Vec<(u8, Done)>> {
        assert!(self.used.is_empty(), "the last layout has returned its stores");
        let own = BTreeMap::from_iter(gathering.layout.groups_of(gathering.here));
        if !own.iter().all(|(group, id)| self.open.get(group).is_some_and(|it| it.id == *id)) {
            return None;
        }
        for (group, offer) in self.open.extract_if(.., |group, _| own.contains_key(group)) {
            let Offer { id, proposers, archive, .. } = offer;
            let pairs = gathering.proposers.iter_mut().zip(proposers);
            pairs.for_each(|(whole, part)| whole.add_group(group, part, archive.clone()));
            self.stores.insert(group, Stores::Taken(id, archive.clone()));
            self.used.insert(group, archive);
        }
        Some(own.into_iter().map(|(group, id)| (group, Done::Taken(id))).collect())
    }

    /// Notes that the current layout has ended. Returns the groups whose stores are kept.
    pub fn note_deposed(&mut self) -> Vec<u8> {
        let mut kept = Vec::new();
        for (group, archive) in std::mem::take(&mut self.used) {
            match self.stores.get(&group) {
                Some(Stores::Taken(..)) => kept.push(group),
                _ => archive.unpin_all(),
            }
        }
        kept
    }
}
