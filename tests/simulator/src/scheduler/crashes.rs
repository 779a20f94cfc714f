//! Crashes of a plane that stores what it does, alone or with its host, and failures of its disk.

use super::{Scheduler, Sleep};
use crate::cluster::Standing;
use crate::run::expect_panic;
use ringway_checker::clients::ClientSide;

/// Nanoseconds of a start.
const START_NS: u64 = 1_000_000;

impl Scheduler {
    /// Lets the plane crash now and then, alone or with its host. It continues with what it has
    /// stored.
    pub(super) fn crash_at_times(&mut self) {
        let rate = self.network.borrow().faults().crash;
        // A cluster has faults of its own.
        if self.shards.store() && self.shards.cluster().is_none() && self.chance.happens(rate) {
            self.crash();
        }
    }

    pub(super) fn crash(&mut self) {
        let has_power = self.chance.once_in(2);
        self.crash_with(has_power);
    }

    pub(super) fn crash_with(&mut self, has_power: bool) {
        self.network.borrow_mut().crash(has_power);
        // A start takes so long that its ids differ from those before it.
        self.network.borrow_mut().advance(START_NS);
        self.shards.restart(has_power).into_iter().for_each(|gone| self.checker.record(gone));
        self.sleep.fill(Sleep::Awake);
        self.standing = Standing::Serves;
    }

    /// Lets a shard do one turn. Returns true if it did anything. A shard whose disk has failed
    /// panics, which ends the process.
    pub(super) fn turn(&mut self, shard: usize) -> bool {
        if self.standing == Standing::Ends {
            self.network.borrow_mut().excuse_all();
        }
        if !self.network.borrow().disk.has_failed() {
            return self.shards.turn(shard);
        }
        match expect_panic("cannot write to ", || self.shards.turn(shard)) {
            Some(worked) => worked,
            None => {
                self.network.borrow_mut().count("failures of the disk");
                self.crash();
                true
            }
        }
    }
}
