//! The subscriptions of a partition, with their credit and their progress.

use std::collections::VecDeque;

use ringway_protocol::request::{Credit, Subscribe};
use ringway_protocol::{GroupId, QueueId, SubscriptionId};

use super::leases::End;
use crate::clock::Now;
use crate::containers::heap::heap;
use crate::containers::ids::Ids;
use crate::containers::rate::TokenBucket;
use crate::containers::slab::{NIL, Slab, index_by_slot};
use crate::containers::tally::Tally;
use crate::limits::SUBSCRIPTIONS_MAX;
use crate::log::headroom::Spender;

/// The number of intervals into which the duration of a lease is divided.
const STEPS_PER_LEASE: u64 = 8;
/// Maximum number of steps. Only extensions between settlements cause more than a few.
const STEPS_MAX: usize = 64;

/// A subscription, or a free slot. `wait` is `NIL` if the slot is free or the subscription has
/// ended.
#[derive(Debug)]
pub(crate) struct Subscription {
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
    /// Whether the consumer is a pool, and the number of its workers once it has begun a job.
    pub is_pool: bool,
    pub workers: u32,
    /// Whether the jobs of the pool run in one process.
    pub shares_process: bool,
    /// Whether the pool lets its sessions move while it is busy.
    pub moves_sessions: bool,
    /// The newest and the oldest of the subscription's leases.
    pub leases: u32,
    pub oldest_lease: u32,
    /// The number of messages pushed so far, which is the position of the next one.
    pushed: u64,
    pub progress: Progress,
    /// Present if this is the share of a subscription to a spread queue.
    pub share: Option<Share>,
}

/// The state of a share: see `operations::push::shares`.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Share {
    pub grants: u32,
    pub is_hungry: bool,
    /// Whether it has to ask for a part of the consumer's rate.
    pub lacks_rate: bool,
    /// Whether it has something to report, and whether it is in `demands`.
    pub is_due: bool,
    pub is_listed: bool,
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

    /// Returns true if its sessions wait for it however long it is busy. A consumer that wants no
    /// more messages, such as a pool that drains, gives them up.
    pub fn keeps_sessions(&self) -> bool {
        !self.moves_sessions && (self.messages_max > 0 || self.share.is_some())
    }

    /// Returns the number of unsettled messages, and their bytes.
    pub fn unsettled(&self) -> (u32, u32) {
        (self.messages, self.bytes.min(u32::MAX.into()) as u32)
    }

    /// Returns true if more is unsettled than the credit allows.
    pub fn exceeds_credit(&self) -> bool {
        self.messages > self.messages_max || self.bytes > u64::from(self.bytes_max)
    }

    /// Returns true for a share that lacks only credit, and has not asked for it.
    #[inline]
    pub fn is_dry(&self) -> bool {
        self.share.is_some_and(|share| !share.is_hungry) && !self.is_behind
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
pub(crate) struct Subscriptions {
    pub ids: Ids,
    pub slots: Slab<Subscription>,
    pub count: Tally,
    /// The shares that may have something to report.
    pub demands: VecDeque<SubscriptionId>,
}

impl Subscriptions {
    pub fn new(shard: u8) -> Self {
        let (count, demands) = Default::default();
        Self { ids: Ids::new(shard), slots: Slab::new(), count, demands }
    }

    /// Returns true if the shard has the maximum number of subscriptions.
    pub fn is_full(&self, spender: &Spender) -> bool {
        self.count.total() >= SUBSCRIPTIONS_MAX || !spender.has_room_for_wait(self.count.total())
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
            is_pool: false,
            workers: 0,
            shares_process: false,
            moves_sessions: false,
            leases: NIL,
            oldest_lease: NIL,
            pushed: 0,
            progress: Progress::new(lease_ms, now_ns),
            share: None,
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
pub(crate) struct Progress {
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

/// A subscription that has ended, and its queue and group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Leaving {
    pub queue: QueueId,
    pub group: usize,
    pub index: u32,
    /// How its messages return.
    pub end: fn(Now) -> End,
}

heap!(Subscriptions: ids, slots, demands);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::SESSIONS_MAX;
    use crate::state::sessions::{Home, Sessions};

    #[test]
    fn the_least_recent_sessions_are_forgotten() {
        let mut sessions = Sessions::default();
        let mut home = |session, new| {
            let new = Home {
                subscription: SubscriptionId(new),
                moves_ns: None,
                is_warm: false,
                was_warm: false,
            };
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
