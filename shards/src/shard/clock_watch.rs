//! Records the steps of the wall clock, also while the queues do not change. The next start would
//! otherwise [take a step for downtime](crate::storage::timeline).

use super::{Life, Shard};
use crate::queue::Now;
use crate::world::World;

/// A smaller step is not worth a write.
const STEP_MS: u64 = 500;
/// The longest time until an idle server notices a step.
const LOOK_NS: u64 = 1_000_000_000;

/// What a shard has last recorded about the clocks.
pub(super) struct ClockWatch {
    /// The partition whose log gets the times.
    partition: usize,
    /// How far the wall clock was ahead of the monotonic one. Wraps if it was behind.
    ahead_ms: u64,
}

impl<W: World> Shard<W> {
    /// Watches the wall clock from now on, if this shard has the first partition of its host.
    pub(crate) fn begin_to_watch_clock(&mut self) {
        let (partitions, local) = (self.performer.stores.partitions(), self.handoffs.local());
        let mut served = (0..partitions.count()).filter(|it| partitions.absence(*it).is_none());
        let first = served.find(|it| local.contains(&partitions.shard(*it)));
        let own = first.filter(|it| partitions.shard(*it) == self.config.shard);
        let ahead_ms = ahead_ms(self.performer.now);
        self.clock_watch = own.map(|partition| ClockWatch { partition, ahead_ms });
    }

    /// Returns when a sleeping shard has to look at the wall clock again.
    pub(crate) fn next_look_at_clock(&self) -> Option<u64> {
        self.clock_watch.as_ref().map(|_| self.performer.now.ns + LOOK_NS)
    }

    /// Records the time after a step. A single host also records when it stops, since its wall
    /// clock may be too far behind at the next start to show how long the server was idle.
    #[inline]
    pub(super) fn watch_clock(&mut self) {
        let Some(watch) = &mut self.clock_watch else { return };
        let ahead_ms = ahead_ms(self.performer.now);
        let step_ms = ahead_ms.wrapping_sub(watch.ahead_ms).cast_signed().unsigned_abs();
        let stops = self.life >= Life::Stopping;
        if step_ms >= STEP_MS || stops && self.log.is_some() && self.performer.not_stored.is_none()
        {
            watch.ahead_ms = ahead_ms;
            self.performer.stores.at(watch.partition).record_time();
        }
        if stops {
            self.clock_watch = None;
        }
    }
}

fn ahead_ms(now: Now) -> u64 {
    now.wall_ms.wrapping_sub(now.ms())
}
