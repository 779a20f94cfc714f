//! Handles consumers that leave: the messages pushed to them return, and another consumer may
//! become the active one of the group.
//!
//! When a subscription ends, a limited number of its leases end in each turn. A subscription that
//! still holds messages after its end stays in a list until all of them have returned, and its slot
//! is not reused before that.
//!
//! In a group with a single active consumer, the first consumer that asks for messages becomes
//! active, and stays active until it leaves. If it merely stops asking, it leaves as soon as the
//! group has no more leases. Meanwhile, all other consumers of the group stand by. The next
//! consumer becomes active only when all messages that were pushed to the previous one have
//! returned, and it gets these messages first.
//!
//! A waiting request of the kind [`Asks::Activity`] represents the active consumer. It is only in
//! the list of this consumer's requests, so it ends when the consumer's connection ends.

use ringway_protocol::QueueId;

use crate::clock::Now;
use crate::containers::slab::NIL;
use crate::limits::ENDINGS_PER_CALL_MAX;
use crate::log::changes::Change;
use crate::origin::Origin;
use crate::state::groups::GroupSlot;
use crate::state::leases::{End, GRACE_NS, Lease};
use crate::state::subscriptions::Leaving;
use crate::state::waits::{AskerName, Asks, Place, Wait};
use crate::store::Store;
use crate::trials::step;

/// Ending this many messages of a lease counts as much work as ending one more lease.
const MESSAGES_PER_ENDING: u32 = 64;
/// The origin of the placeholder that is the active consumer of a group while the messages of the
/// previous one return.
const PLACEHOLDER: Origin = Origin::of_server(u8::MAX, u64::MAX);

impl Store {
    /// Ends a subscription, and gives its messages back as specified by `end`. Returns their
    /// number, and the subscription's credit in bytes.
    pub(crate) fn end_subscription(
        &mut self,
        index: u32,
        end: fn(Now) -> End,
        now: Now,
    ) -> (u64, u32) {
        let wait = self.subscriptions[index].wait;
        let Wait { queue, group, origin, .. } = self.waits[wait];
        let group = usize::from(group);
        self.presume_begun(index);
        self.note_lost_consumer(queue, now);
        let is_pool = self.subscriptions[index].is_pool;
        if is_pool && matches!(end(now), End::Lost(_)) {
            // If only the connection is lost, the pool can still report the outcome.
            for slot in self.leases_with_last_attempts(index) {
                self.spare_lease(index, slot, now);
            }
        }
        self.leave_group(wait);
        self.waits.remove(wait);
        let (messages, promised) = self.subscriptions.leave(index);
        let found = self.catalog.at_mut(queue);
        let (id, turns) = (found.id, *found.groups.at(group).waits);
        if is_pool {
            self.refusals.await_successor(id, now.ns);
        }
        let steps_down = self.is_active(turns.active, origin) && turns.is_deserted();
        if steps_down {
            self.catalog.at_mut(queue).groups.at_mut(group).waits.leaving = true;
        }
        let leaving = Leaving { queue: id, group, index, end };
        if !self.give_pushed_back(leaving, now) {
            self.leaving.push_back(leaving);
        }
        if steps_down && self.catalog.at(queue).groups.at(group).leases == NIL {
            self.leave_activity(queue, group);
        }
        (messages, promised)
    }

    /// Lets a consumer keep the messages that were pushed to it, because the server ends its
    /// connection. It can settle them or extend their leases on another one, as after a crash.
    pub fn spare(&mut self, asker: AskerName, now: Now) {
        for wait in Vec::from_iter(self.waits.of_asker(asker)) {
            if let Asks::Subscription(index) = self.waits[wait].asks {
                self.spare_subscription(index, now);
            }
        }
    }

    fn spare_subscription(&mut self, index: u32, now: Now) {
        while let slot = self.subscriptions[index].leases
            && slot != NIL
        {
            self.spare_lease(index, slot, now);
        }
    }

    fn spare_lease(&mut self, index: u32, slot: u32, now: Now) {
        self.before_refund(index);
        for piece in self.leases[slot].unsettled_pieces(&self.segments) {
            self.subscriptions[index].refund(piece.count, piece.bytes.into());
        }
        self.detach(slot);
        let Lease { queue, id: lease, .. } = self.leases[slot];
        let ends_ns = now.ns + GRACE_NS;
        self.leases.end_at(slot, ends_ns, &mut self.wheel);
        self.segments.changes.record(|| Change::Extended { queue, lease, ends_ns });
    }

    /// Ends a subscription whose group or queue is deleted. If it has leases, they end in later
    /// turns.
    pub(crate) fn leave_pushed(&mut self, GroupSlot { slot: queue, group }: GroupSlot, index: u32) {
        if self.subscriptions[index].leases == NIL {
            return self.subscriptions.free(index);
        }
        let queue = self.catalog.at(queue).id;
        self.leaving.push_back(Leaving { queue, group, index, end: End::GivenBack });
    }

    /// Continues to end the leases of subscriptions that have ended. Must be called once in each
    /// turn.
    pub(crate) fn end_leaving(&mut self, now: Now) {
        self.endings_left = step(ENDINGS_PER_CALL_MAX);
        while self.endings_left > 0
            && let Some(leaving) = self.leaving.pop_front()
        {
            if !self.give_pushed_back(leaving, now) {
                return self.leaving.push_front(leaving);
            }
            let Leaving { queue, group, .. } = leaving;
            if self.catalog.get(queue).is_ok_and(|found| found.groups.get(group).is_some())
                && !self.comes_back(queue, group)
            {
                self.end_placeholder(queue.slot() as u32, group);
            }
        }
    }

    /// Gives back the messages of a subscription that has ended, oldest first and up to the limit
    /// of this turn. Returns true if no messages are left.
    fn give_pushed_back(&mut self, leaving: Leaving, now: Now) -> bool {
        let Leaving { queue, group, index, end } = leaving;
        let end = end(now);
        while self.endings_left > 0
            && let lease = self.subscriptions[index].oldest_lease
            && lease != NIL
        {
            let cost = 1 + self.leases[lease].unsettled / MESSAGES_PER_ENDING;
            self.endings_left = self.endings_left.saturating_sub(cost);
            self.end_lease(lease, end);
        }
        if let Ok(found) = self.catalog.get(queue)
            && found.groups.get(group).is_some()
        {
            found.check();
            self.stir(queue, now.ns);
            self.offer(queue, group);
        }
        let is_over = self.subscriptions[index].leases == NIL;
        if is_over {
            self.subscriptions.free(index);
        }
        is_over
    }

    /// Returns true if messages that were pushed to consumers of a group have yet to return.
    fn comes_back(&self, queue: QueueId, group: usize) -> bool {
        self.leaving.iter().any(|leaving| (leaving.queue, leaving.group) == (queue, group))
    }

    /// Replaces the active consumer of a group after its connection has ended. The next consumer
    /// becomes active when all messages pushed to the previous one have returned.
    pub(crate) fn succeed(&mut self, GroupSlot { slot: queue, group }: GroupSlot) {
        if self.comes_back(self.catalog.at(queue).id, group) {
            let active =
                self.waits.create(Asks::Activity, GroupSlot { slot: queue, group }, PLACEHOLDER);
            self.catalog.at_mut(queue).groups.at_mut(group).waits.active = active;
        } else {
            self.appoint(queue, group);
        }
    }

    /// Makes the next consumer of a group active if the group was waiting for messages to return.
    fn end_placeholder(&mut self, queue: u32, group: usize) {
        let active = self.catalog.at(queue).groups.at(group).waits.active;
        if self.is_active(active, PLACEHOLDER) {
            self.step_down(queue, group);
        }
    }

    /// Returns true if a consumer may get messages of a group with a single active consumer. If the
    /// group has no active consumer yet, this one becomes it.
    #[cold]
    pub(crate) fn claim(
        &mut self,
        GroupSlot { slot: queue, group }: GroupSlot,
        origin: Origin,
    ) -> bool {
        let turns = &mut self.catalog.at_mut(queue).groups.at_mut(group).waits;
        if turns.active == NIL {
            turns.active =
                self.waits.create(Asks::Activity, GroupSlot { slot: queue, group }, origin);
        }
        let active = turns.active;
        let is_active = self.is_active(active, origin);
        if is_active {
            self.catalog.at_mut(queue).groups.at_mut(group).waits.leaving = false;
        }
        is_active
    }

    /// Returns true if `activity` exists and represents this consumer.
    fn is_active(&self, activity: u32, origin: Origin) -> bool {
        activity != NIL && self.waits[activity].origin.asker() == origin.asker()
    }

    /// Removes the active consumer of a group, if there is one.
    pub(crate) fn forget_activity(&mut self, queue: u32, group: usize) {
        let turns = &mut self.catalog.at_mut(queue).groups.at_mut(group).waits;
        turns.leaving = false;
        let active = std::mem::replace(&mut turns.active, NIL);
        if active != NIL {
            self.waits.remove(active);
        }
    }

    /// Removes the active consumer of a group, and makes the next one that stands by active.
    fn step_down(&mut self, queue: u32, group: usize) {
        self.forget_activity(queue, group);
        self.appoint(queue, group);
    }

    /// Replaces the active consumer of a group if it only waited for the last lease to end. Call it
    /// when the group has no more leases.
    #[cold]
    pub(crate) fn leave_activity(&mut self, queue: u32, group: usize) {
        if self.catalog.at(queue).groups.at(group).waits.leaving {
            self.step_down(queue, group);
        }
    }

    /// Makes the next consumer that stands by active, with all of its requests at the group.
    fn appoint(&mut self, queue: u32, group: usize) {
        let next = self.catalog.at(queue).groups.at(group).waits.standby.first;
        if next == NIL {
            return;
        }
        let origin = self.waits[next].origin;
        self.claim(GroupSlot { slot: queue, group }, origin);
        let of_group = |slot: &u32| {
            let wait = &self.waits[*slot];
            wait.place == Place::Standby && (wait.queue, wait.group) == (queue, group as u16)
        };
        let mut slots: Vec<u32> = self.waits.of_asker(origin.asker()).filter(of_group).collect();
        // The list has the latest request first, but requests must be served in the order of their
        // arrival.
        slots.reverse();
        slots.into_iter().for_each(|slot| self.arrange(slot));
    }

    /// Rearranges the waiting consumers of a group, which may have begun or ceased to have a single
    /// active consumer. Visits each of them.
    pub(crate) fn change_activity(&mut self, queue: u32, group: usize) {
        let holder = self.catalog.at(queue).groups.at(group);
        let (turns, single_active) = (*holder.waits, holder.single_active);
        if !single_active {
            self.forget_activity(queue, group);
        }
        let lists = [turns.turn, turns.idle, turns.dry, turns.standby];
        let slots: Vec<u32> = lists.iter().flat_map(|list| self.waits.slots_of(*list)).collect();
        if let Some(first) = slots.first().filter(|_| single_active) {
            let origin = self.waits[*first].origin;
            self.claim(GroupSlot { slot: queue, group }, origin);
        }
        slots.into_iter().for_each(|slot| self.arrange(slot));
    }
}
