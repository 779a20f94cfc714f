//! The turns of the cluster on which a plane runs, and the failovers that follow from its faults.

use super::{Scheduler, Sleep};
use crate::cluster::Standing;

/// Steps of the plane and its clients for each step of the cluster. A commit then takes about as
/// many steps as a request needs to reach its shard.
const STEPS_PER_CLUSTER_STEP: u32 = 4;

impl Scheduler {
    pub(super) fn replicate_at_times(&mut self) {
        if self.shards.cluster().is_some() && self.chance.once_in(STEPS_PER_CLUSTER_STEP) {
            self.replicate();
        }
    }

    /// Lets the hosts continue, if there are any. New shards replace those whose layout is over.
    pub(super) fn replicate(&mut self) {
        let Some(cluster) = self.shards.cluster() else { return };
        self.standing = cluster.step();
        if self.standing == Standing::IsOver {
            return self.crash_with(true);
        }
        if self.shards.waits_for_disk() {
            // The clock must not jump ahead, as it does when nothing happens.
            self.network.borrow_mut().note("a commit is awaited", 0);
        }
        // A node rings the doorbells of real threads only.
        for shard in 0..self.sleep.len() {
            if self.sleep[shard] != Sleep::Awake && self.shards.has_work(shard) {
                self.wake(shard);
            }
        }
    }

    /// Ends the faults of the cluster, and continues with a layout that lasts.
    pub(super) fn calm_cluster(&mut self) {
        if let Some(cluster) = self.shards.cluster() {
            cluster.calm();
            self.crash_with(true);
        }
    }
}
