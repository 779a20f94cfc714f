//! Ends the connection of a pool that is frozen, so that its jobs return.
//!
//! The kernel of a frozen process still answers, so the open socket proves nothing. A pool that
//! subscribes as a [pool](PoolKind) has to send a request now and then.

#[cfg(doc)]
use ringway_protocol::options::PoolKind;
use ringway_protocol::{Code, Rejection};

use super::Shard;
use crate::limits::{POOL_LOOK_MS_MIN, POOL_SILENT_LOOKS};
use crate::path::connection::{Liveness, Watch};
use crate::world::World;

const SILENT: Rejection =
    Rejection::new(Code::TooSlow, "the pool has shown no sign of life, so its jobs have returned");

impl<W: World> Shard<W> {
    /// Arms the next look at a connection that has been silent for so many looks.
    pub(super) fn watch_pool(&mut self, slot: u32, silent_looks: u8) {
        let Some(connection) = self.connections.at(slot) else { return };
        connection.liveness = Liveness::Watched;
        let watch = Watch::Pool { frames: connection.frames, silent_looks };
        let silence_ms = 2 * u64::from(self.config.reception.heartbeat_ms);
        let look_ms = (silence_ms / u64::from(POOL_SILENT_LOOKS)).max(POOL_LOOK_MS_MIN);
        self.watch(slot, watch, look_ms * 1_000_000);
    }

    /// Counts looks instead of time, so that a pause of the server itself counts only once.
    pub(super) fn look_at_pool(&mut self, slot: u32, frames: u64, silent_looks: u8) {
        let asker = (self.config.shard as u8, self.connections.peer(slot));
        let Some(connection) = self.connections.at(slot) else { return };
        // A pool may wait for a reply before it sends more.
        let waits_for_server = connection.stall.is_some() || !connection.held.is_empty();
        if connection.frames != frames || waits_for_server {
            self.watch_pool(slot, 0);
        } else if silent_looks + 1 < POOL_SILENT_LOOKS {
            self.watch_pool(slot, silent_looks + 1);
        } else if connection.promised > 0 || self.performer.stores.has_subscriptions(asker) {
            log::warn!("the jobs of a pool return, because it shows no sign of life");
            self.end_service(slot, Some(SILENT));
        } else {
            connection.liveness = Liveness::Unwatched;
        }
    }
}
