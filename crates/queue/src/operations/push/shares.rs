//! Lets credit follow the messages of a spread queue. A consumer has a subscription to each part,
//! its *share*, and one operation divides the consumer's credit among them. The shares tell it what
//! they hold and need.
//!
//! If a group has messages and no consumer with credit, one share *asks* for some. The next share
//! asks when the first has its answer and messages are left, so that one message does not draw the
//! credit of all consumers. A share that has asked stays *hungry* until it has unused credit or no
//! messages are left.
//!
//! The consumer's rate follows the messages too. A share asks for an *allowance* when it could
//! deliver, and the operation tells it how many messages it may deliver after which time.

use ringway_protocol::request::{Credit, Subscribe};
use ringway_protocol::{QueueId, Rejection, SubscriptionId};

use crate::clock::Now;
use crate::containers::slab::NIL;
use crate::log::timers::Timer;
use crate::operations::answers::{Answer, Asked};
use crate::origin::Origin;
use crate::state::subscriptions::Share;
use crate::state::waits::{Asks, Place, Wait};
use crate::store::Store;

/// A share that gets no allowance asks again after this time.
const ASKS_AGAIN_NS: u64 = 60_000_000_000;

/// What a share reports after each change of its credit, when it begins or ceases to be hungry, and
/// when it frees credit that it was told to give up.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Demand {
    /// The number of changes of its credit so far.
    pub grants: u32,
    /// Its unsettled messages.
    pub messages: u32,
    /// Their bytes.
    pub bytes: u32,
    /// Its part of the messages that wait for credit; 0 if the share is not hungry.
    pub waiting: u32,
    /// Whether the group waits for an answer. Any grant is one, also of the same credit.
    pub asks: bool,
    /// Its part of the messages that wait for an allowance; 0 if it does not ask for one.
    pub unallowed: u32,
}

/// A part of a consumer's rate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Allowance {
    /// How many messages the share may deliver.
    pub messages: u32,
    /// How long it has to wait before.
    pub delay_ns: u64,
}

impl Store {
    /// Creates a share, which has no credit yet.
    pub fn subscribe_share(
        &mut self,
        subscribe: &Subscribe,
        origin: Origin,
        now: Now,
    ) -> Result<SubscriptionId, Rejection> {
        let id = self.subscribe(&Subscribe { messages: 0, ..*subscribe }, origin, now)?;
        let index = self.subscriptions.find(id).expect("it was made a moment ago");
        let subscription = &mut self.subscriptions[index];
        subscription.share = Some(Share::default());
        subscription.bucket = subscription.bucket.metered();
        self.arrange(self.subscriptions[index].wait);
        self.shuffle(self.subscriptions[index].wait);
        Ok(id)
    }

    /// Lets the n-th share of a group go first in every n-th part. Otherwise the oldest consumer
    /// would get the first message of each part, and with it all new sessions.
    fn shuffle(&mut self, slot: u32) {
        let Wait { queue, group, .. } = self.waits[slot];
        let found = self.catalog.at_mut(queue);
        let (partition, turns) =
            (found.id.partition() as u32, &mut found.groups.at_mut(group.into()).waits);
        if (partition + 1).is_multiple_of(turns.subscriptions) {
            turns.prefer(&mut self.waits, slot);
        }
    }

    /// Replaces the credit of a share.
    pub(super) fn grant_share(&mut self, index: u32, credit: &Credit) {
        let slot = self.subscriptions[index].wait;
        let Wait { place, group, queue, .. } = self.waits[slot];
        self.subscriptions[index].grant(credit);
        self.note_demand(index, |share| {
            (share.grants, share.is_due) = (share.grants.wrapping_add(1), true);
        });
        let turns = &mut self.catalog.at_mut(queue).groups.at_mut(group.into()).waits;
        let has_asked = turns.asking == slot;
        if has_asked {
            turns.asking = NIL;
        }
        // Messages that the share could not get with credit are no reason to ask for it again.
        if place == Place::Turn && !has_asked && self.subscriptions[index].wants() == 0 {
            self.place(slot);
        } else {
            self.arrange(slot);
        }
        if self.subscriptions[index].share.is_some_and(|share| share.grants == 1) {
            self.shuffle(slot);
        }
    }

    /// Lets the next share of a group ask for credit, unless one waits for its answer.
    #[cold]
    pub(crate) fn ask_for_credit(&mut self, queue: u32, group: usize) {
        let turns = &mut self.catalog.at_mut(queue).groups.at_mut(group).waits;
        if turns.can_ask() {
            turns.asking = turns.dry.first;
            let slot = turns.asking;
            self.make_hungry(slot);
        }
    }

    /// Lets a share rest until it has got an allowance.
    #[cold]
    pub(super) fn ask_for_rate(&mut self, index: u32, now: Now) {
        let slot = self.subscriptions[index].wait;
        self.waits[slot].timer = Some(self.wheel.arm(now.ns + ASKS_AGAIN_NS, Timer::Wait(slot)));
        self.note_demand(index, |share| (share.lacks_rate, share.is_due) = (true, true));
    }

    /// Gives a share the allowance for which it has asked, unless it has ended.
    pub fn allow(
        &mut self,
        queue: QueueId,
        id: SubscriptionId,
        origin: Origin,
        allowance: Allowance,
        now: Now,
    ) {
        let Ok(index) = self.subscription(queue, id, origin) else { return };
        let slot = self.subscriptions[index].wait;
        self.subscriptions[index].bucket.set(allowance.messages);
        if let Some(timer) = self.waits[slot].timer.take() {
            self.wheel.disarm(timer);
        }
        if allowance.delay_ns > 0 {
            let ready_ns = now.ns.saturating_add(allowance.delay_ns);
            self.waits[slot].timer = Some(self.wheel.arm(ready_ns, Timer::Wait(slot)));
        }
        self.arrange(slot);
    }

    /// Makes a waiting request hungry if it is a share without credit.
    pub(super) fn make_hungry(&mut self, slot: u32) {
        if let Wait { asks: Asks::Subscription(index), place: Place::Dry, .. } = self.waits[slot] {
            self.note_demand(index, |share| (share.is_hungry, share.is_due) = (true, true));
            self.place(slot);
        }
    }

    /// Changes a share, which is then examined when no group has messages to deliver.
    pub(crate) fn note_demand(&mut self, index: u32, change: impl FnOnce(&mut Share)) {
        let id = self.subscriptions.id(index);
        let share = self.subscriptions[index].share.as_mut().expect("it is a share");
        change(share);
        if !std::mem::replace(&mut share.is_listed, true) {
            self.subscriptions.demands.push_back(id);
        }
    }

    /// Returns the next report of a share. The groups must have delivered what they can.
    #[cold]
    pub(crate) fn next_demand(&mut self) -> Option<Answer> {
        while let Some(id) = self.subscriptions.demands.pop_front() {
            let Some(index) = self.subscriptions.find(id) else { continue };
            let slot = self.subscriptions[index].wait;
            let Wait { place, queue, group, origin, .. } = self.waits[slot];
            let (found, group) = (self.catalog.at(queue), usize::from(group));
            let has_sessions = self.sessions.waiting.range((id, 0)..=(id, !0)).next().is_some();
            let waiting =
                found.offered(group) + u64::from(has_sessions || found.offers_suspects(group));
            let turns = &found.groups.at(group).waits;
            let (asks, waiting) =
                (turns.asking == slot, waiting.div_ceil(turns.subscriptions.into()));
            let (messages, bytes) = self.subscriptions[index].unsettled();
            let share = self.subscriptions[index].share.as_mut().expect("it is a share");
            let is_sated = share.is_hungry && (place == Place::Turn || waiting == 0);
            let (is_due, is_hungry) = (share.is_due || is_sated, share.is_hungry && !is_sated);
            let Share { grants, lacks_rate, .. } = *share;
            *share = Share { grants, is_hungry, ..Share::default() };
            if is_sated {
                self.place(slot);
            }
            if is_due {
                let waiting = waiting.min(u32::MAX.into()) as u32;
                let unallowed = if lacks_rate { waiting.max(1) } else { 0 };
                let waiting = if is_hungry { waiting } else { 0 };
                let demand = Demand { grants, messages, bytes, waiting, asks, unallowed };
                let asked = Asked::Demand(demand);
                return Some(Answer { origin, asked, outcome: Ok(()) });
            }
        }
        None
    }
}
