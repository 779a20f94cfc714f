//! What the shards need of a simulated cluster, which stores their changes in place of a data
//! directory. The tests of the crate `ringway-cluster` have one.
//!
//! One plane serves at a time. It has the same shards in every layout, and each of them belongs to
//! one of the layout's hosts.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringway_protocol::{Level, QueueOptions};
use ringway_shards::plane::Sections;
use ringway_shards::queue::partitions::Absences;
use ringway_shards::queue::{Store, StoreConfig};
use ringway_shards::replication::Proposer;
use ringway_shards::storage::archive::Archive;

/// The hosts of a cluster, with their own faults. They keep their own time.
pub trait Cluster {
    /// Lets each host continue for a moment.
    fn step(&mut self) -> Standing;

    /// Lets the hosts continue until the next layout has begun. The shards of the last one are
    /// gone.
    fn next_layout(&mut self) -> Layout;

    /// Ends all faults. The next layout is the last one.
    fn calm(&mut self);
}

/// How far the layout of the current shards is from its end.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Standing {
    /// The shards serve.
    Serves,
    /// They were asked to end their connections.
    Ends,
    /// They are deposed, or one of their hosts has failed.
    IsOver,
}

/// What the shards of a layout begin with.
pub struct Layout {
    /// The cluster's seed for hashes.
    pub seed: u64,
    /// The Raft group of each partition, if the cluster is split.
    pub groups: Vec<u8>,
    /// The groups that are not served.
    pub absences: Absences,
    /// For each other group, a number that names the restore from which its stores come. If the
    /// last shards had the same number, their stores are kept.
    pub restores: BTreeMap<u8, u64>,
    /// One for each shard.
    pub leads: Vec<Lead>,
}

/// What a shard gets from its host.
pub struct Lead {
    /// The changes of all partitions, as the standby has got them. For kept stores, their log.
    pub sections: Sections,
    /// Passes the changes of the shard to the host's node.
    pub proposer: Proposer,
    /// The files of the host.
    pub archive: Arc<Archive>,
}

/// Panics unless a kept store equals a replay of its log. Returns that replay.
pub fn check_kept(store: &Store, partition: usize, log: &Sections, seed: u64) -> Store {
    let defaults = QueueOptions { level: Level::Replicated, ..QueueOptions::default() };
    let config = StoreConfig::for_checkpoints(defaults, seed);
    let mut replay = Store::new(StoreConfig { partition: partition as u8, ..config });
    replay.keep_outlines();
    for (_, changes) in log.iter().filter(|it| usize::from(it.0) == partition) {
        replay.apply(changes).expect("the changes fit");
    }
    store.check_replay(&replay, "its log");
    replay
}
