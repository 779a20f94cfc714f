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

use std::collections::BTreeMap;

use ringway_protocol::request::{Credit, Subscribe, Take};
use ringway_protocol::{Code, GroupId, QueueId, Rejection, SubscriptionId};

use super::changes::Change;
use super::ids::Ids;
use super::lease::Consumer;
use super::log::piece::Piece;
use super::rate::TokenBucket;
use super::settle::End;
use super::shared::Tally;
use super::slab::{NIL, Slab, bypass, index_by_slot, prepend};
use super::take::limits;
use super::waits::{Asks, Place, Turn, Wait};
use super::{Store, Taken, Timer};
use crate::limits::{
    ENDINGS_PER_CALL_MAX, SESSION_WAIT_NS, SESSIONS_MAX, SUBSCRIPTIONS_MAX,
    SUBSCRIPTIONS_PER_ASKER_MAX,
};
use crate::origin::Origin;
use crate::world::Now;

const NO_SUCH_SUBSCRIPTION: Rejection = Rejection::new(
    Code::NoSuchLease,
    "this connection has no such subscription: it has ended, or was never there",
);

/// Refuses a subscription because the connection has the maximum number already.
pub const TOO_MANY_SUBSCRIPTIONS: Rejection = Rejection::new(
    Code::ResourceExhausted,
    "the connection has 4,096 subscriptions: end some, or subscribe on another one",
);

/// The number of intervals into which the duration of a lease is divided.
const STEPS_PER_LEASE: u64 = 8;
/// Maximum number of steps. Only extensions between settlements cause more than a few.
const STEPS_MAX: usize = 64;
/// Ending this many messages of a lease counts as much work as ending one more lease.
const MESSAGES_PER_ENDING: u32 = 64;
/// The origin of the placeholder that is the active consumer of a group while the messages of the
/// previous one return.
const PLACEHOLDER: Origin = Origin::of_server(u8::MAX, u64::MAX);

/// A subscription, or a free slot. `wait` is `NIL` if the slot is free or the subscription has
/// ended.
#[derive(Debug)]
pub(super) struct Subscription {
    id: SubscriptionId,
    /// The slot of the subscription among the waiting requests.
    pub wait: u32,
    pub group: GroupId,
    /// The credit: how many messages and bytes may be unsettled.
    messages_max: u32,
    pub bytes_max: u32,
    /// How many messages and bytes are unsettled.
    messages: u32,
    bytes: u64,
    /// Maximum number of messages in one delivery.
    batch_max: u32,
    pub lease_ms: u32,
    pub bucket: TokenBucket,
    /// True while the connection must read pending replies before it gets more messages.
    pub is_behind: bool,
    /// The first of the subscription's leases.
    pub leases: u32,
    /// The number of messages pushed so far, which is the position of the next one.
    pushed: u64,
    pub progress: Progress,
}

impl Subscription {
    /// Returns the maximum number of messages for the next delivery, without regard to the rate.
    #[inline]
    pub fn wants(&self) -> u32 {
        if self.is_behind || self.bytes >= u64::from(self.bytes_max) {
            return 0;
        }
        self.messages_max.saturating_sub(self.messages).min(self.batch_max)
    }

    /// Returns the maximum number of bytes for the next delivery. A single message may exceed it.
    #[inline]
    pub fn bytes_left(&self) -> u32 {
        u64::from(self.bytes_max).saturating_sub(self.bytes) as u32
    }

    /// Uses credit for a delivery. Returns the position of its first message in the order of
    /// delivery.
    #[inline]
    pub fn spend(&mut self, messages: u32, bytes: u64) -> u64 {
        self.messages += messages;
        self.bytes += bytes;
        self.bucket.take(messages);
        self.pushed += u64::from(messages);
        self.pushed - u64::from(messages)
    }

    /// Returns the credit of settled messages.
    #[inline]
    pub fn refund(&mut self, messages: u32, bytes: u64) {
        self.messages -= messages;
        self.bytes -= bytes;
    }

    /// Replaces the credit.
    pub fn grant(&mut self, credit: &Credit) {
        (self.messages_max, self.bytes_max) = (credit.messages, credit.credit_bytes());
    }
}

/// All subscriptions of a partition.
#[derive(Debug)]
pub(super) struct Subscriptions {
    pub ids: Ids,
    slots: Slab<Subscription>,
    pub count: Tally,
}

impl Subscriptions {
    pub fn new(shard: u8) -> Self {
        Self { ids: Ids::new(shard), slots: Slab::new(), count: Tally::default() }
    }

    /// Returns true if the shard has the maximum number of subscriptions.
    pub fn is_full(&self) -> bool {
        self.count.total() >= SUBSCRIPTIONS_MAX
    }

    /// Creates a subscription without unsettled messages. Its leases last `lease_ms` milliseconds.
    /// The caller must set `wait`.
    pub fn open(&mut self, subscribe: &Subscribe, lease_ms: u32, now_ns: u64) -> u32 {
        let bucket = TokenBucket::new(subscribe.rate, now_ns);
        let burst = if subscribe.rate == 0 { u32::MAX } else { bucket.burst() };
        let slot = self.slots.insert(Subscription {
            id: SubscriptionId(0),
            wait: NIL,
            group: subscribe.group,
            messages_max: subscribe.messages,
            bytes_max: subscribe.credit_bytes(),
            messages: 0,
            bytes: 0,
            batch_max: subscribe.delivery_messages().min(burst),
            lease_ms: subscribe.lease_ms,
            bucket,
            is_behind: false,
            leases: NIL,
            pushed: 0,
            progress: Progress::new(lease_ms, now_ns),
        });
        self.slots[slot].id = SubscriptionId(self.ids.make(slot));
        self.count.add(1);
        slot
    }

    /// Ends a subscription. Returns the number of its unsettled messages, and its credit in bytes.
    pub fn leave(&mut self, slot: u32) -> (u64, u32) {
        let subscription = &mut self[slot];
        subscription.wait = NIL;
        (subscription.messages.into(), subscription.bytes_max)
    }

    /// Frees the slot of a subscription that has ended. It must not have any leases.
    pub fn free(&mut self, slot: u32) {
        let subscription = &self[slot];
        assert!(subscription.leases == NIL, "what a subscription held came back");
        self.ids.end(subscription.id.0);
        self.count.subtract(1);
        self.slots.free(slot);
    }

    pub fn id(&self, slot: u32) -> SubscriptionId {
        self[slot].id
    }

    /// Returns the slot of a subscription that has not ended.
    pub fn find(&self, id: SubscriptionId) -> Option<u32> {
        let lives = |slot: &u32| self[*slot].wait != NIL && self[*slot].id == id;
        self.ids.slot(id.0).filter(lives)
    }
}

index_by_slot!(Subscriptions, Subscription);

/// The settlement of a message. It restarts the leases of messages that were pushed later.
#[derive(Clone, Copy, Debug)]
struct Step {
    /// The position of the settled message in the order of delivery.
    position: u64,
    at_ns: u64,
}

/// The settlements of a subscription that affect the leases of its other messages.
///
/// Invariant: the positions and times of the steps ascend.
#[derive(Debug)]
pub(super) struct Progress {
    lease_ns: u64,
    interval_ns: u64,
    /// When the subscription and its first interval began.
    began_ns: u64,
    steps: Vec<Step>,
    /// When the consumer last extended a lease of the subscription. Settlements after that need a
    /// new step.
    extended_ns: u64,
}

impl Progress {
    /// Creates the progress of a new subscription whose leases last `lease_ms` milliseconds.
    pub fn new(lease_ms: u32, now_ns: u64) -> Self {
        // The interval has whole milliseconds, like all times that clients see.
        let interval_ns = (u64::from(lease_ms) / STEPS_PER_LEASE).max(1) * 1_000_000;
        let lease_ns = u64::from(lease_ms) * 1_000_000;
        Self { lease_ns, interval_ns, began_ns: now_ns, steps: Vec::new(), extended_ns: 0 }
    }

    fn interval(&self, at_ns: u64) -> u64 {
        (at_ns - self.began_ns) / self.interval_ns
    }

    /// Returns when a lease ends that was restarted by this step.
    fn ends_ns(&self, step: &Step) -> u64 {
        let end_of_step = (self.interval(step.at_ns) + 1) * self.interval_ns;
        self.began_ns + end_of_step + self.lease_ns
    }

    /// Records that the consumer has settled the message at a position.
    #[inline]
    pub fn note(&mut self, position: u64, now_ns: u64) {
        while self.steps.pop_if(|last| last.position >= position).is_some() {}
        if let Some(last) = self.steps.last()
            && (last.at_ns == now_ns
                || last.at_ns > self.extended_ns
                    && self.interval(last.at_ns) == self.interval(now_ns))
        {
            return;
        }
        self.add(Step { position, at_ns: now_ns });
    }

    #[cold]
    fn add(&mut self, step: Step) {
        let over = self.steps.partition_point(|known| self.ends_ns(known) <= step.at_ns);
        self.steps.drain(..over);
        let is_full = self.steps.len() == STEPS_MAX;
        match self.steps.last_mut() {
            Some(last) if is_full => last.at_ns = step.at_ns,
            _ => self.steps.push(step),
        }
    }

    /// Records that the consumer has extended a lease. Earlier settlements no longer affect that
    /// lease.
    pub fn note_extension(&mut self, now_ns: u64) {
        self.extended_ns = now_ns;
    }

    /// Returns the first position whose message is not overdue, or `None` if there is none.
    /// Considers only settlements at or after `since_ns`.
    pub fn first_in_time(&self, since_ns: u64, now_ns: u64) -> Option<u64> {
        let mut steps = self.steps.iter();
        let step = steps.find(|step| step.at_ns >= since_ns && self.ends_ns(step) > now_ns)?;
        Some(step.position + 1)
    }

    /// Returns when the lease of the message at a position ends. The message must not be overdue.
    pub fn end_of(&self, position: u64) -> u64 {
        let before = self.steps.partition_point(|step| step.position < position);
        self.ends_ns(&self.steps[before - 1])
    }
}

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
        if self.subscriptions.is_full() {
            let sentence = "the shard has as many subscriptions as it may have";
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
        let place = (subscribe.queue.slot() as u32, group);
        if holder.single_active {
            self.claim(place, origin);
        }
        let index = self.subscriptions.open(subscribe, lease_ms, now.ns);
        let wait = self.waits.create(Asks::Subscription(index), place, origin);
        self.subscriptions[index].wait = wait;
        self.arrange(wait);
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
        self.subscriptions[index].grant(credit);
        self.arrange(self.subscriptions[index].wait);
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
    pub(super) fn next_push(&mut self, turn: Turn, index: u32, now: Now) -> Option<Take> {
        let subscription = &mut self.subscriptions[index];
        let allowed = subscription.bucket.available(now.ns);
        if allowed == 0 {
            self.rest(turn.slot, index, now);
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
    pub(super) fn push(&mut self, turn: Turn, index: u32, now: Now, taken: &mut Taken) -> bool {
        let Some(take) = self.next_push(turn, index, now) else { return false };
        let consumer = Consumer::of(self.waits[turn.slot].origin);
        let keys = self.catalog.at(turn.id.slot() as u32).keys.as_deref();
        let outcome = if keys.is_some_and(|keys| keys.has_sessions) {
            self.deliver_by_session(&take, (turn, index, consumer), now, taken)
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
    pub(super) fn end_push(&mut self, turn: Turn, index: u32, now: Now, taken: &Taken) {
        let bytes = taken.runs.iter().map(|run| run.slice.len() as u64).sum();
        let lease = self.leases.slot(taken.lease).expect("the lease was made a moment ago");
        let subscription = &mut self.subscriptions[index];
        let position = subscription.spend(taken.count, bytes);
        let (first, slots) = (&mut subscription.leases, &mut self.leases.slots);
        prepend(first, slots, lease, |lease| &mut lease.of_subscription);
        let lease = &mut self.leases[lease];
        (lease.subscription, lease.position, lease.progress_from_ns) = (index, position, 0);
        let change = Change::Pushed { queue: lease.queue, lease: lease.id };
        self.segments.changes.record(|| change);
        if subscription.bucket.available(now.ns) == 0 {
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
    pub(super) fn refund(&mut self, lease: u32, pieces: &[Piece]) {
        let index = self.leases[lease].subscription;
        if index != NIL {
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

    /// Records the settlement of a message. If it was pushed, this restarts the leases of messages
    /// that were pushed after it.
    #[inline]
    pub(super) fn note_settled(&mut self, subscription: u32, position: u64, now: Now) {
        if subscription != NIL {
            self.subscriptions[subscription].progress.note(position, now.ns);
        }
    }

    /// Records that a consumer has extended a lease. Earlier settlements no longer affect it.
    pub(super) fn note_extension(&mut self, lease: u32, now: Now) {
        let lease = &mut self.leases[lease];
        if lease.subscription != NIL {
            lease.progress_from_ns = now.ns + 1;
            self.subscriptions[lease.subscription].progress.note_extension(now.ns);
        }
    }

    /// Handles a lease whose time is over. Returns how many of its first messages return to the
    /// queue. Later messages keep the lease if they have waited for settlements of messages that
    /// were pushed before them.
    pub(super) fn overdue(&mut self, slot: u32, now: Now) -> u32 {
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
    pub(super) fn detach(&mut self, lease: u32) {
        let index = std::mem::replace(&mut self.leases[lease].subscription, NIL);
        if index != NIL {
            let slots = &mut self.leases.slots;
            let neighbours = bypass(slots, lease, |lease| &mut lease.of_subscription);
            if neighbours.previous == NIL {
                self.subscriptions[index].leases = neighbours.next;
            }
        }
    }

    /// Ends all takes and subscriptions that wait at a queue, with the reason `why`. The messages
    /// pushed to them return in the next turns.
    pub fn dismiss(&mut self, id: QueueId, why: Rejection) {
        let Ok(queue) = self.catalog.get(id) else { return };
        for group in queue.groups.indices() {
            self.refuse_waits((id.slot() as u32, group), why, &mut { u32::MAX });
        }
    }
}

/// Handles consumers that leave: the messages pushed to them return, and another consumer may
/// become the active one of the group.
///
/// When a subscription ends, a limited number of its leases end in each turn. A subscription that
/// still holds messages after its end stays in a list until all of them have returned, and its slot
/// is not reused before that.
///
/// In a group with a single active consumer, the first consumer that asks for messages becomes
/// active, and stays active until it leaves. If it merely stops asking, it leaves as soon as the
/// group has no more leases. Meanwhile, all other consumers of the group stand by. The next
/// consumer becomes active only when all messages that were pushed to the previous one have
/// returned, and it gets these messages first.
///
/// A waiting request of the kind [`Asks::Activity`] represents the active consumer. It is only in
/// the list of this consumer's requests, so it ends when the consumer's connection ends.
impl Store {
    /// Ends a subscription, and gives its messages back as specified by `end`. Returns their
    /// number, and the subscription's credit in bytes.
    pub(super) fn end_subscription(
        &mut self,
        index: u32,
        end: fn(Now) -> End,
        now: Now,
    ) -> (u64, u32) {
        let wait = self.subscriptions[index].wait;
        let Wait { queue, group, origin, .. } = self.waits[wait];
        let group = usize::from(group);
        self.leave_group(wait);
        self.waits.remove(wait);
        let (messages, promised) = self.subscriptions.leave(index);
        let found = self.catalog.at_mut(queue);
        let (id, turns) = (found.id, *found.groups.at(group).waits);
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

    /// Ends a subscription whose group or queue is deleted. If it has leases, they end in later
    /// turns.
    pub(super) fn leave_pushed(&mut self, (queue, group): (u32, usize), index: u32) {
        if self.subscriptions[index].leases == NIL {
            return self.subscriptions.free(index);
        }
        let queue = self.catalog.at(queue).id;
        self.leaving.push_back(Leaving { queue, group, index, end: End::GivenBack });
    }

    /// Continues to end the leases of subscriptions that have ended. Must be called once in each
    /// turn.
    pub(super) fn end_leaving(&mut self, now: Now) {
        self.endings_left = ENDINGS_PER_CALL_MAX;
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

    /// Gives back the messages of a subscription that has ended, up to the limit of this turn.
    /// Returns true if no messages are left.
    fn give_pushed_back(&mut self, leaving: Leaving, now: Now) -> bool {
        let Leaving { queue, group, index, end } = leaving;
        let end = end(now);
        while self.endings_left > 0
            && let lease = self.subscriptions[index].leases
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
    pub(super) fn succeed(&mut self, (queue, group): (u32, usize)) {
        if self.comes_back(self.catalog.at(queue).id, group) {
            let active = self.waits.create(Asks::Activity, (queue, group), PLACEHOLDER);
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
    pub(super) fn claim(&mut self, (queue, group): (u32, usize), origin: Origin) -> bool {
        let turns = &mut self.catalog.at_mut(queue).groups.at_mut(group).waits;
        if turns.active == NIL {
            turns.active = self.waits.create(Asks::Activity, (queue, group), origin);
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
    pub(super) fn forget_activity(&mut self, queue: u32, group: usize) {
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
    pub(super) fn leave_activity(&mut self, queue: u32, group: usize) {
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
        self.claim((queue, group), origin);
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
    pub(super) fn change_activity(&mut self, queue: u32, group: usize) {
        let holder = self.catalog.at(queue).groups.at(group);
        let (turns, single_active) = (*holder.waits, holder.single_active);
        if !single_active {
            self.forget_activity(queue, group);
        }
        let lists = [turns.turn, turns.idle, turns.standby];
        let slots: Vec<u32> = lists.iter().flat_map(|list| self.waits.slots_of(*list)).collect();
        if let Some(first) = slots.first().filter(|_| single_active) {
            let origin = self.waits[*first].origin;
            self.claim((queue, group), origin);
        }
        slots.into_iter().for_each(|slot| self.arrange(slot));
    }
}

/// A subscription that has ended, and its queue and group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leaving {
    queue: QueueId,
    group: usize,
    index: u32,
    /// How its messages return.
    end: fn(Now) -> End,
}

/// Pushes the messages of a session to the subscription that got the session's last message,
/// because that worker has the state of the session in memory. This subscription is the session's
/// home.
///
/// A session orders its messages like a key, so only one of them can be delivered at a time. If a
/// message is selected for a subscription other than its home, it returns to the group. If the home
/// has credit, the message is ready again, and the home is served next. Otherwise the message is
/// delayed until the home has credit, or until it has waited so long that the session moves. Homes
/// are not stored on disk.
impl Store {
    /// Delivers messages to the subscription `index`, except messages of sessions whose home is
    /// another subscription.
    fn deliver_by_session(
        &mut self,
        take: &Take,
        (turn, index, consumer): (Turn, u32, Consumer),
        now: Now,
        taken: &mut Taken,
    ) -> Result<(), Rejection> {
        let (queue, limits) = (self.catalog.get_mut(turn.id)?, limits(take, take.messages_max));
        queue.collect(turn.group, &mut self.segments, limits, now, &mut self.selection);
        if !self.selection.expired.is_empty() {
            self.look_behind_expired(take, turn.group, limits, now)?;
        }
        let (mut own, mut next) = (Vec::new(), None);
        for mut rest in std::mem::take(&mut self.selection.pieces) {
            // The delivery counts only for the messages that stay in the selection, so undo it for
            // now.
            rest.deliveries -= 1;
            while rest.count > 0 {
                let one = rest.split_front(1, self.segments[rest.segment].span(rest.offset, 1));
                match self.other_home(turn, index, &one, now) {
                    None => own.push(one),
                    Some(home) => {
                        next = next.or(self.leave_for(home, turn, one).map(|slot| (slot, one)))
                    }
                }
            }
        }
        if let Some((slot, one)) = next {
            self.catalog.get_mut(turn.id)?.restore_turn(&mut self.segments, turn.group, &one);
            self.serve_next(turn, slot);
        }
        self.selection.fill_with(own, now);
        if self.selection.count == 0 {
            return Ok(());
        }
        self.hand_out(take, turn.group, None, consumer, now, taken)
    }

    /// If a message has to wait for another subscription, returns that subscription and the end of
    /// the wait. Otherwise makes the subscription `index` the home of the message's session.
    fn other_home(
        &mut self,
        turn: Turn,
        index: u32,
        message: &Piece,
        now: Now,
    ) -> Option<(u32, u64)> {
        let segment = &self.segments[message.segment];
        let session =
            segment.traits_of(segment.index(message.sequence), message.offset).session()?;
        let seed = turn.id.0.rotate_left(16) ^ turn.group as u64;
        let here = Home { subscription: self.subscriptions.id(index), moves_ns: None };
        let home = self.sessions.home(xxhash_rust::xxh3::xxh3_64_with_seed(session, seed), here);
        let moves_ns = *home.moves_ns.get_or_insert(now.ns + SESSION_WAIT_NS);
        let other = self.subscriptions.find(home.subscription).filter(|other| {
            let wait = &self.waits[self.subscriptions[*other].wait];
            let is_of_group =
                (wait.queue, wait.group) == (turn.id.slot() as u32, turn.group as u16);
            *other != index && is_of_group && (wait.place == Place::Turn || now.ns < moves_ns)
        });
        if other.is_none() {
            *home = here;
        }
        Some((other?, moves_ns))
    }

    /// Gives a selected message back to its group, so that the subscription `index` gets it.
    /// Returns the slot of that subscription's waiting request if it can be served now.
    fn leave_for(&mut self, (index, until_ns): (u32, u64), turn: Turn, one: Piece) -> Option<u32> {
        let (slot, holder) = (self.subscriptions[index].wait, (turn.id.slot() as u32, turn.group));
        if self.waits[slot].place == Place::Turn {
            self.put_back(holder, one);
            return Some(slot);
        }
        self.delay(holder, one, until_ns, false);
        let waiting = Waiting { queue: turn.id, group: turn.group, until_ns };
        self.sessions.waiting.insert((self.subscriptions.id(index), one.sequence), waiting);
        None
    }

    /// Makes a message ready again. Its key stays busy.
    fn put_back(&mut self, (slot, group): (u32, usize), one: Piece) {
        self.catalog.at_mut(slot).logs.of_mut(one.sequence).cursors.at_mut(group).give_back(one);
        let change = Change::Ready { queue: slot, group: group as u16, messages: one };
        self.segments.changes.record(|| change);
    }

    /// Makes waiting messages ready if their subscription has credit for them or has ended.
    #[cold]
    pub(super) fn release_waiting(&mut self, now: Now) {
        let mut from = SubscriptionId(0);
        while let Some(((id, _), _)) = self.sessions.waiting.range((from, 0)..).next() {
            let id = *id;
            let wait = self.subscriptions.find(id).map(|index| self.subscriptions[index].wait);
            let mut wanted = wait.map_or(u32::MAX, |wait| self.waits[wait].wanted);
            while let Some((key, waiting)) = self.sessions.waiting.range((id, 0)..=(id, !0)).next()
                && (wanted > 0 || waiting.until_ns <= now.ns)
            {
                wanted = wanted.saturating_sub(self.end_wait(*key, now.ns).into());
            }
            let Some(next) = id.0.checked_add(1) else { return };
            from = SubscriptionId(next);
        }
    }

    /// Makes all messages of a queue ready that wait for their subscriptions.
    pub(super) fn release_waiting_of(&mut self, queue: QueueId) {
        let of_queue = self.sessions.waiting.iter().filter(|(_, waiting)| waiting.queue == queue);
        for key in of_queue.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.end_wait(key, self.uses.clock_ns);
        }
    }

    /// Ends the wait of a message. Returns false if its delay had ended before.
    fn end_wait(&mut self, key: (SubscriptionId, u64), now_ns: u64) -> bool {
        let waiting = self.sessions.waiting.remove(&key).filter(|it| it.until_ns > now_ns);
        let Some(Waiting { queue: id, group, until_ns }) = waiting else { return false };
        let queue = self.catalog.get_mut(id).ok().filter(|queue| queue.groups.get(group).is_some());
        let delayed = queue.and_then(|queue| queue.groups.at_mut(group).delayed.as_deref_mut());
        let delayed = delayed.filter(|it| it.from(key.1).next().is_some_and(|it| it.1 == until_ns));
        let Some(one) = delayed.and_then(|delayed| delayed.remove(&self.segments, key.1)) else {
            return false;
        };
        self.put_back((id.slot() as u32, group), one);
        self.offer(id, group);
        true
    }
}

/// The sessions of all queues of a store.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    /// The homes of sessions, by a hash of queue, group and session. When `recent` is full, it
    /// replaces `older`.
    recent: BTreeMap<u64, Home>,
    older: BTreeMap<u64, Home>,
    /// Delayed messages by the subscription for which they wait, and their sequence.
    waiting: BTreeMap<(SubscriptionId, u64), Waiting>,
}

/// The subscription of a session.
#[derive(Clone, Copy, Debug)]
struct Home {
    subscription: SubscriptionId,
    /// When the session moves to another subscription. It is set while the session's next message
    /// waits.
    moves_ns: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Waiting {
    queue: QueueId,
    group: usize,
    until_ns: u64,
}

impl Sessions {
    /// Returns true if messages wait for their subscriptions.
    #[inline]
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns the home of a session. A new session gets `new`.
    fn home(&mut self, session: u64, new: Home) -> &mut Home {
        if self.recent.len() >= SESSIONS_MAX {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.entry(session).or_insert_with(|| self.older.remove(&session).unwrap_or(new))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recent_sessions_are_forgotten() {
        let mut sessions = Sessions::default();
        let mut home = |session, new| {
            let new = Home { subscription: SubscriptionId(new), moves_ns: None };
            sessions.home(session, new).subscription.0
        };
        for session in 0..3 * SESSIONS_MAX as u64 {
            home(session, 1);
            assert_eq!(home(0, 2), 1, "a session that is in use stays");
        }
        assert_eq!(home(1, 2), 2);
        assert!(sessions.recent.len() + sessions.older.len() <= 2 * SESSIONS_MAX);
    }

    const MS: u64 = 1_000_000;

    /// Computes the end of a lease from all settlements, one by one.
    fn end_of(settled: &[(u64, u64)], since_ns: u64, position: u64) -> Option<u64> {
        let matter = settled.iter().filter(|(at, ns)| *at < position && *ns >= since_ns);
        matter.map(|(_, ns)| (ns / (100 * MS) + 9) * 100 * MS).max()
    }

    #[test]
    fn a_few_steps_say_the_same_as_all_settlements() {
        let (mut progress, mut settled) = (Progress::new(800, 0), Vec::new());
        let (mut random, mut now_ns, mut since_ns) = (7_u64, 0, 0);
        for round in 0..20_000_u64 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            now_ns += (random >> 40) % 4 * 10 * MS;
            // Mostly in order, as if several workers settled the messages.
            let position = round.saturating_sub((random >> 50) % 9);
            if random >> 60 == 0 {
                progress.note_extension(now_ns);
                since_ns = now_ns + 1;
            }
            progress.note(position, now_ns);
            settled.push((position, now_ns));
            settled.drain(..settled.len().saturating_sub(400));
            assert!(progress.steps.len() < 40);
            let first = progress.first_in_time(since_ns, now_ns);
            for position in position.saturating_sub(12)..position + 3 {
                let ends_ns = end_of(&settled, since_ns, position).filter(|ns| *ns > now_ns);
                assert_eq!(first.is_some_and(|first| position >= first), ends_ns.is_some());
                if let Some(ends_ns) = ends_ns {
                    assert_eq!(progress.end_of(position), ends_ns);
                }
            }
        }
    }
}
