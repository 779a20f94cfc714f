//! Ends the phase in which a store only applies the changes of another one, so that it can serve
//! requests.
//!
//! While a store follows another one, it ignores keys. When it takes over, it determines which keys
//! are busy: first the keys of leased and delayed messages, then the keys of returned messages. Of
//! the returned messages, the first one of each key is delivered next.

use ringway_protocol::QueueId;

use crate::clock::Now;
use crate::containers::slab::NIL;
use crate::state::leases::PUSHED_NS;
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
            // The queue's messages are gone, but clients may still know their sequences. Continue
            // at the time in microseconds, which is higher than the number of messages so far.
            queue.logs.begin_at(now.ns / 1_000);
        }
        self.end_pushed(now);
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

    /// Shortens the leases of subscriptions, and of operations that moved messages, because these
    /// ended with the other store. Consumers have a moment to acknowledge the messages that they
    /// have processed.
    fn end_pushed(&mut self, now: Now) {
        let ends_ns = now.ns.saturating_add(PUSHED_NS);
        let leases = self.leases.iter_from(0);
        let pushed = leases.filter(|(_, lease)| lease.queue != NIL && lease.is_pushed);
        let late = pushed.filter(|(_, lease)| lease.ends_ns > ends_ns).map(|(slot, _)| slot);
        for slot in late.collect::<Vec<_>>() {
            self.leases.end_at(slot, ends_ns, &mut self.wheel);
        }
    }
}
