//! Passes a store that has served from one plane to the next, in place of a replay of its log.
//!
//! The store keeps its queues and leases. It loses all that names a connection, an operation or a
//! user of the old plane, because the next plane gives these numbers out again. Work that
//! cross-shard operations had under way begins again, as after a restart.

use ringway_protocol::{LeaseId, QueueId};

use crate::clock::Now;
use crate::state::held::HeldPuts;
use crate::store::Store;

impl Store {
    /// Returns true if the store has served requests in a plane that stores its changes.
    pub fn has_served(&self) -> bool {
        self.segments.changes.recorded.is_some()
    }

    /// Like [`Store::release`], for a lease of any queue.
    pub fn release_unsent(&mut self, lease: LeaseId, now: Now) {
        let slot = self.leases.slot(lease).map(|slot| self.leases[slot].queue);
        if let Some(queue) = slot.and_then(|slot| self.catalog.find(slot)) {
            self.release(queue.id, lease, now);
        }
    }

    /// Forgets the peers of a plane that has ended. The changes that this records must be
    /// committed before [`Store::lead_again`].
    pub fn leave_plane(&mut self, now: Now) {
        self.tell_time(now);
        let uploaders = self.segments.blobs.uploaders().keys().copied();
        let mut peers = Vec::from_iter(self.waits.askers().chain(uploaders));
        peers.sort_unstable();
        for (shard, peer) in peers {
            self.spare((shard, peer), now);
            self.forget(shard, peer, now);
        }
        self.put_failure_jobs(now);
        self.prepared = HeldPuts::default();
        self.segments.blobs.forget_uploaders();
        self.leases.applied_ns = now.ns;
        // The next shard judges its memory by itself, and reports only changes.
        self.set_short_of_memory(false);
        self.rationed.groups.clear();
    }

    /// Like [`Store::lead`], for a store that has served. It visits no message.
    pub fn lead_again(&mut self) {
        let now = self.time();
        self.await_consumers(now);
        self.await_callers(now);
        for id in Vec::<QueueId>::from_iter(self.catalog.iter().map(|queue| queue.id)) {
            let slot = id.slot() as u32;
            if self.catalog.at(slot).known_featured().is_some() {
                let moves = &mut self.catalog.at_mut(slot).featured().moves;
                (moves.is_in_round, moves.forwarding) = (false, None);
                self.resume_moves(slot, now);
            }
            if self.catalog.at(slot).known_jobs().is_some() {
                self.catalog.at_mut(slot).jobs().await_first_ends();
            }
        }
        self.steps.earlier.clear();
        self.steps.resume(now);
        self.lead_workflows_again(now);
    }
}
