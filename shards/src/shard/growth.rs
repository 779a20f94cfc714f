//! Keeps a growing queue from delaying the other clients of its shard.
//!
//! The kernel needs several times longer to provide a page than a put needs to fill it. So the
//! shard prepares the next segment in small steps, when it is idle or after the replies of a turn
//! have left. A connection that fills a large queue waits for as many bytes as it has put, and no
//! other one does. A thread could not do this instead on a host whose cores all run shards.

use super::{Life, Shard};
use crate::limits::{
    GROWING_FROM_BYTES, NEIGHBOUR_NS, PACED_BYTES_MIN, PAGES_STEP_BYTES, PAGES_TIME_DIVISOR,
};
use crate::path::connection::Stall;
use crate::world::World;

/// What a shard knows of the growth of its queues.
#[derive(Debug, Default)]
pub(super) struct Growth {
    /// Whether the next segment lacks pages.
    is_preparing: bool,
    /// Bytes that have to be prepared before the stalled connections continue.
    owed_bytes: usize,
    /// The time that busy turns have earned for steps, less the time of these steps.
    credit_ns: i64,
    /// The slot of the connection that was served last.
    last_slot: u32,
    /// Until this time, the shard counts as having several active clients.
    shared_until_ns: u64,
}

impl<W: World> Shard<W> {
    /// Stalls a connection that was just served, if it uses up the prepared pages.
    #[inline]
    pub(super) fn pace_growth(&mut self, slot: u32) {
        let Self { growth, performer, .. } = self;
        if std::mem::replace(&mut growth.last_slot, slot) != slot {
            growth.shared_until_ns = performer.now.ns + NEIGHBOUR_NS;
        }
        let (queue, bytes) = (performer.last_put.0, std::mem::take(&mut performer.last_put.1));
        if growth.is_preparing
            && bytes >= PACED_BYTES_MIN
            && performer.now.ns < growth.shared_until_ns
            && performer
                .stores
                .get(queue)
                .held_bytes(queue)
                .is_ok_and(|it| it >= GROWING_FROM_BYTES)
            && let Some(connection) = self.connections.at(slot).filter(|it| it.session.is_none())
        {
            growth.owed_bytes += bytes;
            connection.stall.get_or_insert(Stall::Pages);
        }
    }

    /// Returns true while connections that [`Shard::pace_growth`] has stalled must wait.
    pub(super) fn waits_for_pages(&self) -> bool {
        self.growth.owed_bytes > 0 && self.life == Life::Serving
    }

    /// Prepares pages: one step in an idle turn, and otherwise for a share of the turn's time.
    #[inline]
    pub(super) fn prepare_pages(&mut self) {
        let Self { growth, world, performer, .. } = self;
        // Puts from other shards use prepared pages too, but no connection here waits for them.
        performer.last_put.1 = 0;
        growth.is_preparing |= world.take_growth();
        if !growth.is_preparing {
            return;
        }
        let (is_idle, mut now_ns) = (self.work == 0, world.now_ns());
        let earned_ns = ((now_ns - performer.now.ns) / PAGES_TIME_DIVISOR) as i64;
        growth.credit_ns = if is_idle { 1 } else { growth.credit_ns.min(0) + earned_ns };
        while growth.is_preparing && growth.credit_ns > 0 {
            growth.is_preparing = world.prepare_pages();
            let paid = if growth.is_preparing { PAGES_STEP_BYTES } else { usize::MAX };
            growth.owed_bytes = growth.owed_bytes.saturating_sub(paid);
            let began_ns = std::mem::replace(&mut now_ns, world.now_ns());
            growth.credit_ns -= (now_ns - began_ns) as i64;
        }
        self.worked(1);
    }
}
