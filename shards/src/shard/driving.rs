//! What the loop around a shard asks it: whether it has work, until when it may sleep, how far it
//! has come.

use super::{Life, Shard};
use crate::path::stores::Stores;
use crate::stats::ShardStats;
use crate::storage::log::Log;
use crate::world::World;

impl<W: World> Shard<W> {
    /// Whether a turn would find something: looked at while spinning and before sleeping.
    #[inline]
    pub fn has_work(&self) -> bool {
        let journal = self.performer.stores.journal();
        self.world.pending()
            || self.handoffs.has_arrivals()
            || self.handoffs.has_unsent(journal.committed())
            || self.lanes.have_arrivals(journal.committed())
            || self.executor.has_work()
            || !self.rearming.is_empty()
            || self.replies_left
            || !self.closing.is_empty()
            || self.operations.have_work(journal.committed())
            || self.log.as_ref().is_some_and(|log| log.has_work(&self.performer.stores))
            || self.proposer.as_ref().is_some_and(|it| it.has_work(&self.performer.stores))
            || self.must_hand_over()
            || (self.operations.has_spent() && !self.stalled.is_empty())
    }

    /// Returns true if the disk is writing or syncing. The thread that does this may need the same
    /// CPU, so the shard should not spin.
    #[inline]
    pub fn waits_for_disk(&self) -> bool {
        self.log.as_ref().is_some_and(Log::waits_for_disk)
            || self.proposer.as_ref().is_some_and(|proposer| !proposer.is_quiet())
    }

    /// Publishes the CPU time of the thread before it sleeps, unless that was done a moment ago.
    pub fn read_cpu_time(&mut self) {
        let Self { turns, world, performer, .. } = self;
        turns.read_if_due(world.now_ns(), performer.stats(), || world.cpu_ns());
    }

    /// Whoever drives the shard has let its thread sleep.
    #[inline]
    pub fn slept(&mut self) {
        self.turns.slept();
    }

    /// The monotonic clock as this turn read it.
    pub fn now_ns(&self) -> u64 {
        self.performer.now.ns
    }

    /// When the next timer runs out, on the world's clock.
    pub fn next_deadline(&self) -> Option<u64> {
        let deadlines = [
            self.performer.stores.next_deadline(),
            self.timers.next_deadline(),
            self.executor.next_deadline(),
            self.listeners.retry_at(),
            self.log.as_ref().and_then(Log::next_deadline),
            self.stops_by_ns.filter(|at| !self.operations.is_empty() && *at > self.now_ns()),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Messages in all queues; at the shard's end, those that would be lost if it stopped now.
    pub fn messages(&self) -> u64 {
        match self.life {
            Life::Serving => self.performer.stores.messages(),
            _ => self.performer.stores.messages_at_risk(),
        }
    }

    /// How far the shard's end has come.
    pub fn life(&self) -> Life {
        self.life
    }

    /// The world, for those who drive the shard.
    pub fn world(&mut self) -> &mut W {
        &mut self.world
    }

    /// The shard's own figures.
    pub fn stats(&self) -> &ShardStats {
        self.performer.stats()
    }

    /// The queues, for tests that look inside.
    pub fn stores(&mut self) -> &mut Stores {
        &mut self.performer.stores
    }
}
