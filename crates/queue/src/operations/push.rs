//! Subscriptions: messages are delivered as they arrive, within the limits of credit and rate.
//!
//! A delivery uses credit for its messages and their bytes. The credit returns when they are
//! settled by an acknowledgement, by a rejection, or by the end of the lease. The leases of a
//! subscription are in a list, so that all of its messages can return when it ends.
//!
//! A pushed message may wait in the client's buffer for longer than its lease lasts. Therefore its
//! lease starts again whenever a message that was pushed before it is settled. A consumer that
//! processes its buffer in order has the whole duration of a lease for each message. A message that
//! is really stuck still returns, because then no earlier message is settled any more.
//!
//! The new deadlines are computed only when the timer of a lease fires. Until then, a settlement
//! only records a step, at most one in each eighth of a lease's duration. The time of a step is
//! rounded up to the end of that interval.

pub(crate) mod leaving;
mod refusing;
pub(crate) mod sessions;
pub(crate) mod shares;

use ringway_protocol::options::PoolKind;
use ringway_protocol::request::{Credit, Subscribe, Take};
use ringway_protocol::{Code, QueueId, Rejection, SubscriptionId};

use super::take::Taken;
use super::turns::Turn;
use crate::clock::Now;
use crate::containers::slab::{NIL, bypass, prepend};
use crate::limits::SUBSCRIPTIONS_PER_ASKER_MAX;
use crate::log::changes::Change;
use crate::log::piece::Piece;
use crate::log::timers::Timer;
use crate::origin::Origin;
use crate::state::groups::GroupSlot;
use crate::state::leases::{Consumer, End};
use crate::state::waits::Asks;
use crate::store::Store;

const NO_SUCH_SUBSCRIPTION: Rejection = Rejection::new(
    Code::NoSuchLease,
    "this connection has no such subscription: it has ended, or was never there",
);

/// Refuses a subscription because the connection has the maximum number already.
pub const TOO_MANY_SUBSCRIPTIONS: Rejection = Rejection::new(
    Code::ResourceExhausted,
    "the connection has 4,096 subscriptions: end some, or subscribe on another one",
);

/// Pushes messages: a subscription gets deliveries without further requests until it or its
/// connection ends.
impl Store {
    /// Creates a subscription. [`Store::next_answer`] returns its deliveries.
    pub fn subscribe(
        &mut self,
        subscribe: &Subscribe,
        origin: Origin,
        now: Now,
    ) -> Result<SubscriptionId, Rejection> {
        self.check_consumer(subscribe.queue, subscribe.group)?;
        let queue = self.catalog.get_mut(subscribe.queue)?;
        let (group, _) = queue.groups.find(subscribe.group)?;
        if self.subscriptions.is_full(&self.segments.spender) {
            let sentence = "the shard has as many subscriptions as its limit or its memory allows";
            return Err(Rejection::new(Code::ResourceExhausted, sentence));
        }
        if self.waits.subscriptions(origin.asker()) >= SUBSCRIPTIONS_PER_ASKER_MAX {
            return Err(TOO_MANY_SUBSCRIPTIONS);
        }
        let lease_ms = match subscribe.lease_ms {
            0 => queue.options.lease_ms,
            lease_ms => lease_ms,
        };
        let holder = queue.groups.at_mut(group);
        holder.waits.subscriptions += 1;
        holder.waiting.has_subscribers = true;
        let place = GroupSlot { slot: subscribe.queue.slot() as u32, group };
        if holder.single_active {
            self.claim(place, origin);
        }
        let index = self.subscriptions.open(subscribe, lease_ms, now.ns);
        let wait = self.waits.create(Asks::Subscription(index), place, origin);
        self.subscriptions[index].wait = wait;
        let kind = PoolKind::of(subscribe.lease_ms);
        self.subscriptions[index].is_pool = kind.is_some();
        self.subscriptions[index].shares_process = kind == Some(PoolKind::SharedProcess);
        self.arrange(wait);
        self.end_overdue(subscribe.queue, now);
        Ok(self.subscriptions.id(index))
    }

    /// Returns an id for a subscription to a spread queue, which is stored elsewhere.
    pub fn new_subscription_id(&mut self) -> SubscriptionId {
        SubscriptionId(self.subscriptions.ids.make_unplaced())
    }

    /// Ends a subscription of an asker. Returns how many messages return to the queue, and the
    /// subscription's credit in bytes.
    pub fn unsubscribe(
        &mut self,
        queue: QueueId,
        subscription: SubscriptionId,
        origin: Origin,
        now: Now,
    ) -> Result<(u64, u32), Rejection> {
        let index = self.subscription(queue, subscription, origin)?;
        Ok(self.end_subscription(index, End::GivenBack, now))
    }

    /// Ends all subscriptions of an asker that has settled every message that it began to process.
    /// Its remaining messages return to their queues, and their delivery does not count.
    pub fn unsubscribe_all(&mut self, origin: Origin, now: Now) {
        let mut next = self.waits.latest_of(origin.asker());
        while let Some(slot) = next {
            next = self.waits.earlier_of_asker(slot);
            if let Asks::Subscription(index) = self.waits[slot].asks {
                self.end_subscription(index, End::Undelivered, now);
            }
        }
    }

    /// Returns the credit of an asker's subscription in bytes.
    pub fn credit_bytes(
        &self,
        queue: QueueId,
        subscription: SubscriptionId,
        origin: Origin,
    ) -> Result<u32, Rejection> {
        let index = self.subscription(queue, subscription, origin)?;
        Ok(self.subscriptions[index].bytes_max)
    }

    /// Replaces the limits on unsettled messages of an asker's subscription.
    pub fn credit(&mut self, credit: &Credit, origin: Origin) -> Result<(), Rejection> {
        let index = self.subscription(credit.queue, credit.subscription, origin)?;
        if self.subscriptions[index].share.is_some() {
            self.grant_share(index, credit);
        } else {
            self.subscriptions[index].grant(credit);
            self.arrange(self.subscriptions[index].wait);
        }
        Ok(())
    }

    /// Suspends pushes to a connection until it has read its pending replies, or resumes them.
    pub fn set_behind(&mut self, shard: u8, peer: u64, is_behind: bool) {
        let mut next = self.waits.latest_of((shard, peer));
        while let Some(slot) = next {
            next = self.waits.earlier_of_asker(slot);
            if let Asks::Subscription(index) = self.waits[slot].asks {
                self.subscriptions[index].is_behind = is_behind;
                self.arrange(slot);
            }
        }
    }

    /// Returns the slot of an asker's subscription to a queue.
    fn subscription(
        &self,
        queue: QueueId,
        id: SubscriptionId,
        origin: Origin,
    ) -> Result<u32, Rejection> {
        self.catalog.get(queue)?;
        let index = self.subscriptions.find(id).filter(|index| {
            let wait = &self.waits[self.subscriptions[*index].wait];
            wait.queue == queue.slot() as u32 && wait.origin.asker() == origin.asker()
        });
        index.ok_or(NO_SUCH_SUBSCRIPTION)
    }

    /// Returns the parameters of the next delivery to a subscription. Returns `None` if its rate
    /// does not allow one now, or if the partition has no free lease.
    #[inline]
    pub(crate) fn next_push(&mut self, turn: Turn, index: u32, now: Now) -> Option<Take> {
        let subscription = &mut self.subscriptions[index];
        let allowed = subscription.bucket.available(now.ns);
        if allowed == 0 {
            match subscription.share {
                None => self.rest(turn.slot, index, now),
                Some(_) => self.ask_for_rate(index, now),
            }
            self.arrange(turn.slot);
            return None;
        }
        if self.leases.is_full() {
            self.starve(turn);
            return None;
        }
        Some(Take {
            queue: turn.id,
            messages_max: turn.share.min(allowed),
            bytes_max: subscription.bytes_left(),
            wait_ms: 0,
            lease_ms: subscription.lease_ms,
            group: subscription.group,
            acknowledged: false,
        })
    }

    /// Delivers messages to the subscription whose turn it is. Returns false if there were none for
    /// it.
    pub(crate) fn push(&mut self, turn: Turn, index: u32, now: Now, taken: &mut Taken) -> bool {
        let Some(take) = self.next_push(turn, index, now) else { return false };
        let consumer = Consumer::of(self.waits[turn.slot].origin);
        let keys = self.catalog.at(turn.id.slot() as u32).keys.as_deref();
        let has_homes = keys.is_some_and(|keys| keys.has_sessions)
            || !self.refusals.is_empty() && self.refusals.concern(turn.id);
        let outcome = if has_homes {
            self.refusals.age(now.ns);
            self.deliver_by_home(&take, turn, index, consumer, now, taken)
        } else {
            self.deliver(&take, turn.group, take.messages_max, consumer, now, taken)
        };
        debug_assert!(outcome.is_ok(), "the queue is there, and so is a lease");
        if taken.count == 0 {
            self.look_further(turn, now);
            return false;
        }
        self.end_push(turn, index, now, taken);
        true
    }

    /// Completes a delivery to a subscription: takes the messages from its credit, and ends its
    /// turn.
    #[inline]
    pub(crate) fn end_push(&mut self, turn: Turn, index: u32, now: Now, taken: &Taken) {
        let bytes = taken.runs.iter().map(|run| run.slice.len() as u64).sum();
        let lease = self.leases.slot(taken.lease).expect("the lease was made a moment ago");
        let subscription = &mut self.subscriptions[index];
        let position = subscription.spend(taken.count, bytes);
        if subscription.leases == NIL {
            subscription.oldest_lease = lease;
        }
        let (first, slots) = (&mut subscription.leases, &mut self.leases.slots);
        prepend(first, slots, lease, |lease| &mut lease.of_subscription);
        let pushed = &mut self.leases[lease];
        (pushed.subscription, pushed.position, pushed.progress_from_ns) = (index, position, 0);
        let change = Change::Pushed { queue: pushed.queue, lease: pushed.id };
        match subscription.is_pool {
            false => self.segments.changes.record(|| change),
            true => self.give_to_pool(lease),
        }
        let subscription = &mut self.subscriptions[index];
        if subscription.bucket.available(now.ns) == 0 && subscription.share.is_none() {
            self.rest(turn.slot, index, now);
        }
        self.end_turn(turn);
    }

    /// Arms the timer for when the rate of a subscription allows more messages.
    fn rest(&mut self, slot: u32, index: u32, now: Now) {
        let ready_ns = self.subscriptions[index].bucket.ready_at(now.ns);
        self.waits[slot].timer = Some(self.wheel.arm(ready_ns, Timer::Wait(slot)));
    }

    /// Returns credit for settled messages of a lease, if they were pushed to a subscription.
    pub(crate) fn refund(&mut self, lease: u32, pieces: &[Piece]) {
        let index = self.leases[lease].subscription;
        if index != NIL {
            self.before_refund(index);
            let subscription = &mut self.subscriptions[index];
            for piece in pieces {
                subscription.refund(piece.count, piece.bytes.into());
            }
            let wait = subscription.wait;
            // `wait` is `NIL` if the subscription has ended.
            if wait != NIL {
                self.arrange(wait);
            }
        }
    }

    /// Makes a share report the credit that it is about to free, if that is needed elsewhere.
    #[inline]
    pub(super) fn before_refund(&mut self, index: u32) {
        let subscription = &self.subscriptions[index];
        if subscription.share.is_some() && subscription.exceeds_credit() {
            self.note_demand(index, |share| share.is_due = true);
        }
    }

    /// Records the settlement of a message. If it was pushed, this restarts the leases of messages
    /// that were pushed after it.
    #[inline]
    pub(crate) fn note_settled(&mut self, subscription: u32, position: u64, now: Now) {
        if subscription != NIL {
            self.subscriptions[subscription].progress.note(position, now.ns);
        }
    }

    /// Records that a consumer has extended a lease. Earlier settlements no longer affect it.
    pub(crate) fn note_extension(&mut self, lease: u32, now: Now) {
        let lease = &mut self.leases[lease];
        if lease.subscription != NIL {
            lease.progress_from_ns = now.ns + 1;
            self.subscriptions[lease.subscription].progress.note_extension(now.ns);
        }
    }

    /// Handles a lease whose time is over. Returns how many of its first messages return to the
    /// queue. Later messages keep the lease if they have waited for settlements of messages that
    /// were pushed before them.
    pub(crate) fn overdue(&mut self, slot: u32, now: Now) -> u32 {
        let lease = &self.leases[slot];
        if lease.subscription == NIL {
            return lease.messages;
        }
        let progress = &self.subscriptions[lease.subscription].progress;
        let Some(in_time) = progress.first_in_time(lease.progress_from_ns, now.ns) else {
            return lease.messages;
        };
        let overdue = in_time.saturating_sub(lease.position).min(lease.messages.into()) as u32;
        let next = lease.first_unsettled(overdue);
        if next == lease.messages {
            return lease.messages;
        }
        let ends_ns = progress.end_of(lease.position + u64::from(next));
        let first = lease.first_unsettled(0);
        self.leases.end_at(slot, ends_ns, &mut self.wheel);
        let (lease, queue) = (self.leases[slot].id, self.leases[slot].queue);
        self.segments.changes.record(|| Change::Extended { queue, lease, ends_ns });
        if first < overdue { overdue } else { 0 }
    }

    /// Removes a lease that ends from its subscription, if it has one.
    #[inline]
    pub(crate) fn detach(&mut self, lease: u32) {
        let index = std::mem::replace(&mut self.leases[lease].subscription, NIL);
        if index != NIL {
            let slots = &mut self.leases.slots;
            let neighbours = bypass(slots, lease, |lease| &mut lease.of_subscription);
            if neighbours.previous == NIL {
                self.subscriptions[index].leases = neighbours.next;
            }
            if neighbours.next == NIL {
                self.subscriptions[index].oldest_lease = neighbours.previous;
            }
        }
    }

    /// Ends all takes and subscriptions that wait at a queue, with the reason `why`. The messages
    /// pushed to them return in the next turns.
    pub fn dismiss(&mut self, id: QueueId, why: Rejection) {
        let Ok(queue) = self.catalog.get(id) else { return };
        for group in queue.groups.indices() {
            self.refuse_waits(GroupSlot { slot: id.slot() as u32, group }, why, &mut { u32::MAX });
        }
    }
}
