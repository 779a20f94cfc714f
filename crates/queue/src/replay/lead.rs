//! Ends the phase in which a store only applies the changes of another one, so that it can serve
//! requests.
//!
//! While a store follows another one, it ignores keys. When it takes over, it determines which keys
//! are busy: first the keys of leased and delayed messages, then the keys of returned messages. Of
//! the returned messages, the first one of each key is delivered next.

use ringway_protocol::{Level, QueueId};

use crate::clock::Now;
use crate::containers::slab::NIL;
use crate::log::changes::reservations::{RESERVED, first_unused};
use crate::state::leases::{GRACE_NS, Taker};
use crate::store::Store;

impl Store {
    /// Allows methods other than [`Store::apply`] to be called from now on. Visits each message of
    /// the queues that have keys.
    pub fn lead(&mut self) {
        self.segments.changes.follows = false;
        self.segments.keep_payloads();
        let now = self.segments.changes.now;
        self.catalog.find_free(now.ns);
        for queue in self.catalog.iter_mut().filter(|queue| queue.options.level.is_memory()) {
            queue.logs.begin_at(first_unused(queue.logs.first.next_sequence(), now));
        }
        self.await_consumers(now);
        self.forget_stale_errors();
        // The other store computed the due times of scheduled messages from its own wall clock.
        self.schedule.place_again(now);
        let all: Vec<QueueId> = self.catalog.iter().map(|queue| queue.id).collect();
        for queue in all {
            self.note_held(queue);
            self.resume_moves(queue.slot() as u32, now);
        }
        self.steps.resume(now);
        self.lead_workflows(now);
        for slot in std::mem::take(&mut self.segments.changes.keyed) {
            if self.catalog.find(slot).is_some() {
                let queue = self.catalog.at_mut(slot);
                queue.find_keys(&mut self.segments);
                for group in 0..queue.groups.places() {
                    if queue.groups.get(group).is_some() {
                        queue.find_busy_keys(&self.segments, &self.leases, group);
                    }
                }
                queue.check();
            }
        }
        self.lead_control(now);
    }

    /// Skips the sequences that queues with the level `written` may have lost in a power failure.
    /// Call it after [`Store::record_changes`], before any request.
    pub fn skip_unsynced_sequences(&mut self) {
        for queue in self.catalog.iter_mut().filter(|it| it.options.level == Level::Written) {
            let slot = queue.id.slot() as u32;
            for log in queue.logs.iter_mut() {
                let sequence = log.next_sequence() + RESERVED;
                log.skip_to(&mut self.segments, slot, sequence);
                self.segments.changes.record_skip(slot, sequence);
            }
        }
    }

    /// Gives the consumers of the other store time to connect again, and to settle or extend their
    /// leases, however long the server was away. The leases of subscriptions and of moves last no
    /// longer than that, because these ended with the other store.
    fn await_consumers(&mut self, now: Now) {
        let leases = self.leases.iter_from(0).filter(|(_, lease)| lease.queue != NIL);
        let ends = leases.filter_map(|(slot, lease)| {
            let left_ns = lease.ends_ns.saturating_sub(self.leases.applied_ns);
            let ends_ns = match lease.taker {
                Taker::Consumer | Taker::Receiver => {
                    lease.ends_ns.max(now.ns.saturating_add(left_ns.min(GRACE_NS)))
                }
                Taker::Departed | Taker::Pool => now.ns.saturating_add(GRACE_NS),
            };
            (ends_ns != lease.ends_ns).then_some((slot, ends_ns))
        });
        for (slot, ends_ns) in ends.collect::<Vec<_>>() {
            self.leases.end_at(slot, ends_ns, &mut self.wheel);
        }
    }
}
