//! How a shard ends: it drains, ends its connections, and has stopped when nothing is under way.

use super::Shard;
use crate::lane::{Command, Lanes};
use crate::path::perform::DRAINING;
use crate::storage::log::Log;
use crate::world::World;
use rtrb::Consumer;

/// Nanoseconds that a shard waits at its end for cross-shard operations. What they ask of a shard
/// that has already stopped is never answered.
const OPERATIONS_NS: u64 = 1_000_000_000;

/// How far the end of a shard has come.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Life {
    /// Everything is served.
    Serving,
    /// Puts are refused. Takes and acknowledgements are served, also those of new connections.
    Draining,
    /// Its connections are being closed.
    Stopping,
    /// Nothing is under way.
    Stopped,
}

impl<W: World> Shard<W> {
    /// Takes lanes and commands from this ring from now on.
    pub fn listen_to(&mut self, commands: Consumer<Command>) {
        self.lanes = Lanes::new(commands);
    }

    /// Refuses puts from now on. New consumers are still accepted, so that they can empty the
    /// queues.
    pub fn drain(&mut self) {
        if self.life == Life::Serving {
            self.life = Life::Draining;
            self.performer.draining = true;
            self.performer.refuse_held(DRAINING);
            self.stats().draining.set(1);
        }
    }

    /// Ends all connections in the next turn. The shard has stopped when the last one is closed.
    pub fn stop(&mut self) {
        self.drain();
        self.life = self.life.max(Life::Stopping);
        self.stop_accepting();
    }

    /// Ends every connection, once, and forgets what waits here for connections of other shards.
    pub(super) fn part_with_all(&mut self) {
        if self.life < Life::Stopping || self.stops_by_ns.is_some() {
            return;
        }
        self.stops_by_ns = Some(self.performer.now.ns + OPERATIONS_NS);
        let slots: Vec<u32> = self.connections.slots().collect();
        for slot in slots {
            self.turn_away(slot, DRAINING);
        }
        let here = self.config.shard as u8;
        let stores = self.performer.stores.iter();
        let others: Vec<_> = stores.flat_map(|store| store.askers_of_others(here)).collect();
        for (shard, peer) in others {
            self.forget_asker(shard.into(), peer);
        }
    }

    /// Whether the shard was told to stop and nothing is under way, or its host has lost the lead
    /// of a cluster, so that its waiting replies can never be sent.
    pub(super) fn has_ended(&self) -> bool {
        if self.proposer.as_ref().is_some_and(|proposer| proposer.is_deposed()) {
            return true;
        }
        self.life == Life::Stopping
            // Other hosts may still have requests of their last connections.
            && !self.handoffs.has_remote()
            && self.connections.is_empty()
            && self.closing.is_empty()
            && !self.listeners.any_armed()
            && !self.handoffs.has_unsent(u64::MAX)
            && self.log.as_ref().is_none_or(Log::is_quiet)
            && self.proposer.as_ref().is_none_or(|proposer| proposer.is_quiet())
            && (self.operations.is_empty() || self.stops_by_ns <= Some(self.performer.now.ns))
    }
}
