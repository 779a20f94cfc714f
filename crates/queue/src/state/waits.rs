//! The requests that wait in a partition: takes, subscriptions, held puts, purges, and those
//! that sleep until an event.
//!
//! A request that waits for messages is in one of the lists of its group. A held put
//! is in the list of its queue (see `put`). A request whose answer is known is in the list of
//! answers that are due. Each request is also in a list of its asker, which is a connection, so
//! that all of them can be removed when the connection ends. All lists are links between slots, so
//! no operation depends on the number of waiting requests.

use std::cell::RefCell;
use std::collections::hash_map::DefaultHasher;
use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasherDefault;
use std::rc::Rc;

use ringway_protocol::request::Take;
use ringway_protocol::{QueueId, Rejection};

use crate::containers::heap::heap;
use crate::containers::rarely::Nothing;
use crate::containers::slab::{Links, List, NIL, Slab, bypass, index_by_slot, prepend};
use crate::containers::tally::{Tally, Total};
use crate::containers::wheel::TimerId;
use crate::log::events::Sleep;
use crate::log::headroom::Spender;
use crate::origin::Origin;
use crate::state::groups::GroupSlot;

/// The kind of a waiting request, with its arguments.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Asks {
    Take(Take),
    /// A subscription, which gets messages without further requests. The value is its slot.
    Subscription(u32),
    /// A subscription that has ended and waits to be reported. The value is its credit in bytes.
    Ended(u32),
    /// A put that waits for room. The value is the slot of the held put.
    Put(u32),
    /// A purge that waits for its end. The value is the number of messages that it has dropped so
    /// far.
    Purge(u64),
    /// A request that sleeps until an event.
    Event(Sleep),
    /// An entry that marks its asker as the single active consumer of the group. It is not a
    /// request.
    Activity,
}

/// The list that contains a waiting request, besides the list of its asker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Place {
    Nowhere,
    /// The requests of a group that can be served, in turn.
    Turn,
    /// The requests of a group whose single active consumer is another asker.
    Standby,
    /// The requests of a group that cannot be served at the moment: subscriptions without credit,
    /// and requests of consumers that hold a suspect.
    Idle,
    /// The shares of a group that could ask for credit.
    Dry,
    /// The held puts of a queue.
    Held,
    /// The requests whose answer is known.
    Due,
}

/// A waiting request, or a free slot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wait {
    pub asks: Asks,
    pub place: Place,
    /// The slot of the queue, and the index of the group.
    pub queue: u32,
    pub group: u16,
    pub origin: Origin,
    /// The timer for the end of the waiting time. For a subscription, the timer for when its rate
    /// allows more messages.
    pub timer: Option<TimerId>,
    /// The maximum number of messages that the request can get now, if its place is `Turn`.
    pub wanted: u32,
    /// The answer. Valid once the place is `Due`.
    pub outcome: Result<(), Rejection>,
    /// The neighbours in the list for the request's place.
    links: Links,
    /// The neighbours in the list of the asker's requests.
    of_asker: Links,
}

impl Wait {
    pub fn links(&mut self) -> &mut Links {
        &mut self.links
    }
}

/// Identifies an asker: its shard and its peer id there.
pub(crate) type AskerName = (u8, u64);

/// A connection with waiting requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asker {
    /// The latest of the requests.
    latest: u32,
    subscriptions: u32,
}

/// A table by asker. Its hash function has fixed keys, so that every run behaves identically.
type ByAsker<T> = HashMap<AskerName, T, BuildHasherDefault<DefaultHasher>>;

/// The bytes of the held puts of each connection that has any, in all stores of a shard.
pub(crate) type HeldByAsker = Rc<RefCell<ByAsker<u64>>>;

/// All waiting requests of a partition.
#[derive(Debug)]
pub(crate) struct Waits {
    pub slots: Slab<Wait>,
    /// The number of waiting takes, and its limit for the shard.
    takes: Tally,
    takes_max: usize,
    pub due: List,
    pub askers: ByAsker<Asker>,
    held_bytes: HeldByAsker,
}

impl Waits {
    pub fn new(takes_max: usize) -> Self {
        let (slots, takes, askers, held_bytes) = Default::default();
        Self { slots, takes, takes_max, due: List::EMPTY, askers, held_bytes }
    }

    /// Counts waiting takes and held bytes together with the other stores of a shard.
    pub fn join(&mut self, takes: &Total, held_bytes: &HeldByAsker) {
        assert!(self.held_bytes.borrow().is_empty(), "no put is held while a store moves");
        self.takes.join(takes);
        self.held_bytes = held_bytes.clone();
    }

    /// Returns the slots of a list of waiting requests in order.
    pub fn slots_of(&self, list: List) -> impl Iterator<Item = u32> {
        let some = |slot: u32| (slot != NIL).then_some(slot);
        std::iter::successors(some(list.first), move |slot| some(self[*slot].links.next))
    }

    /// Returns true if no further take may wait.
    pub fn is_full(&self, spender: &Spender) -> bool {
        self.takes.total() >= self.takes_max || !spender.has_room_for_wait(self.takes.total())
    }

    /// Creates a waiting request. The caller adds it to the lists of its queue.
    pub fn create(
        &mut self,
        asks: Asks,
        GroupSlot { slot: queue, group }: GroupSlot,
        origin: Origin,
    ) -> u32 {
        let slot = self.slots.insert(Wait {
            asks,
            place: Place::Nowhere,
            queue,
            group: group as u16,
            origin,
            timer: None,
            wanted: 0,
            outcome: Ok(()),
            links: Links::NONE,
            of_asker: Links::NONE,
        });
        let none = Asker { latest: NIL, subscriptions: 0 };
        let asker = self.askers.entry(origin.asker()).or_insert(none);
        asker.subscriptions += u32::from(matches!(asks, Asks::Subscription(_)));
        prepend(&mut asker.latest, &mut self.slots, slot, |wait| &mut wait.of_asker);
        self.takes.add(matches!(asks, Asks::Take(_) | Asks::Event(_)).into());
        slot
    }

    /// Removes a waiting request that is only in the list of its asker.
    pub fn remove(&mut self, slot: u32) {
        let Wait { asks, origin, .. } = self[slot];
        if let Asks::Subscription(_) | Asks::Ended(_) = asks {
            self.asker(origin).subscriptions -= 1;
        }
        match bypass(&mut self.slots, slot, |wait| &mut wait.of_asker) {
            Links { previous: NIL, next: NIL } => drop(self.askers.remove(&origin.asker())),
            Links { previous: NIL, next } => self.asker(origin).latest = next,
            _ => {}
        }
        self.takes.subtract(matches!(asks, Asks::Take(_) | Asks::Event(_)).into());
        self[slot].place = Place::Nowhere;
        self.slots.free(slot);
    }

    fn asker(&mut self, origin: Origin) -> &mut Asker {
        self.askers.get_mut(&origin.asker()).expect("one who waits is known")
    }

    /// Returns all askers with waiting requests.
    pub fn askers(&self) -> impl Iterator<Item = AskerName> {
        self.askers.keys().copied()
    }

    /// Returns the latest waiting request of an asker.
    #[inline]
    pub fn latest_of(&self, asker: AskerName) -> Option<u32> {
        self.askers.get(&asker).map(|asker| asker.latest)
    }

    /// Returns the waiting request that the same asker made before this one.
    pub fn earlier_of_asker(&self, slot: u32) -> Option<u32> {
        let next = self[slot].of_asker.next;
        (next != NIL).then_some(next)
    }

    /// Returns all waiting requests of an asker, the latest first.
    pub fn of_asker(&self, asker: AskerName) -> impl Iterator<Item = u32> {
        std::iter::successors(self.latest_of(asker), |slot| self.earlier_of_asker(*slot))
    }

    /// Returns the number of an asker's subscriptions, including ended ones of which the asker has
    /// not been notified yet.
    pub fn subscriptions(&self, asker: AskerName) -> u32 {
        self.askers.get(&asker).map_or(0, |asker| asker.subscriptions)
    }

    /// Returns the bytes of an asker's held puts.
    pub fn held_bytes(&self, asker: AskerName) -> u64 {
        self.held_bytes.borrow().get(&asker).copied().unwrap_or(0)
    }

    /// Adds `more` bytes to the held puts of an asker. `more` can be negative.
    pub fn hold_bytes(&mut self, origin: Origin, more: i64) {
        let mut by_asker = self.held_bytes.borrow_mut();
        let held = by_asker.entry(origin.asker()).or_default();
        *held = held.checked_add_signed(more).expect("what is let go was held");
        if *held == 0 {
            by_asker.remove(&origin.asker());
        }
    }

    /// Sets the answer to a request that is only in the list of its asker.
    pub fn give_answer(&mut self, slot: u32, outcome: Result<(), Rejection>) {
        let wait = &mut self[slot];
        debug_assert_eq!(wait.place, Place::Nowhere);
        (wait.place, wait.outcome) = (Place::Due, outcome);
        self.due.append(&mut self.slots, slot, Wait::links);
    }

    /// Removes and returns the first request whose answer is due.
    pub fn take_answer(&mut self) -> Option<Wait> {
        let slot = self.due.first;
        if slot == NIL {
            return None;
        }
        self.drop_answer(slot);
        let wait = self[slot];
        self.remove(slot);
        Some(wait)
    }

    /// Removes a request from the list of answers that are due.
    pub fn drop_answer(&mut self, slot: u32) {
        self.due.unlink(&mut self.slots, slot, Wait::links);
    }
}

index_by_slot!(Waits, Wait);

/// Which messages of a group may be delivered before its next suspect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BeforeSuspects {
    /// The others have had their turn.
    None,
    /// Those of a higher strict priority.
    Urgent,
    /// Also those of other weighted priorities and tenants, because a suspect has had its turn.
    Any,
}

/// The waiting requests of one group.
///
/// Invariant: `count` and `wanted` are the totals of the requests in `turn`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turns {
    pub turn: List,
    pub standby: List,
    pub idle: List,
    pub dry: List,
    /// The slot of the share that has asked for credit and has no answer yet, or `NIL`.
    pub asking: u32,
    /// The number of requests that can be served.
    pub count: u32,
    /// The number of waiting takes, and of subscriptions.
    pub takes: u32,
    pub subscriptions: u32,
    /// The slot of the entry that marks the group's single active consumer, or `NIL`.
    pub active: u32,
    /// True if the active consumer has no more requests. It is replaced when the last lease of the
    /// group has ended.
    pub leaving: bool,
    /// The maximum number of messages that the requests in `turn` can get in total.
    pub wanted: u64,
    /// The number of requests that are still to be served in this round.
    pub round: u32,
    /// True if the group is registered as one that may have messages for waiting requests.
    pub offered: bool,
    /// Since when the group has had ready suspects. Suspects are messages that are delivered alone.
    pub suspects_since_ns: u64,
    /// The number of suspects that were acknowledged since the last one was lost.
    pub suspects_passed: u32,
    /// Whether the next delivery may have other messages instead of a suspect, and why.
    pub before_suspects: BeforeSuspects,
    /// True if the group is registered as one with suspects.
    pub is_suspected: bool,
}

impl Nothing for Turns {
    const NOTHING: &'static Self = &Self::EMPTY;
}

impl Default for Turns {
    fn default() -> Self {
        Self::EMPTY
    }
}

impl Turns {
    const EMPTY: Turns = Turns {
        turn: List::EMPTY,
        standby: List::EMPTY,
        idle: List::EMPTY,
        dry: List::EMPTY,
        asking: NIL,
        count: 0,
        takes: 0,
        subscriptions: 0,
        active: NIL,
        leaving: false,
        wanted: 0,
        round: 0,
        offered: false,
        suspects_since_ns: 0,
        suspects_passed: 0,
        before_suspects: BeforeSuspects::Urgent,
        is_suspected: false,
    };

    /// Returns true if the group has no consumer that is waiting or out of credit.
    pub fn is_deserted(&self) -> bool {
        self.turn.is_empty() && self.idle.is_empty() && self.dry.is_empty()
    }

    /// Returns true if a share can ask for credit.
    #[inline]
    pub fn can_ask(&self) -> bool {
        !self.dry.is_empty() && self.asking == NIL
    }

    /// Returns true if new messages would be delivered, or make a share ask for credit.
    #[inline]
    pub fn want_messages(&self) -> bool {
        self.count > 0 || self.can_ask()
    }

    /// Returns how many messages the first request gets out of `offered`. If these are enough for
    /// all requests, it gets as many as it asks for. Otherwise it gets an equal share, plus the
    /// part that the other requests do not need.
    #[inline]
    pub(crate) fn share(&mut self, offered: u64, first: &Wait) -> u32 {
        if self.round == 0 || self.round > self.count {
            self.round = self.count;
        }
        if offered >= self.wanted {
            return first.wanted;
        }
        let others = self.wanted - u64::from(first.wanted);
        let part = offered.div_ceil(u64::from(self.round));
        part.max(offered.saturating_sub(others)).min(u64::from(first.wanted)) as u32
    }

    #[inline]
    fn list(&mut self, place: Place) -> &mut List {
        match place {
            Place::Turn => &mut self.turn,
            Place::Standby => &mut self.standby,
            Place::Idle => &mut self.idle,
            Place::Dry => &mut self.dry,
            _ => unreachable!("a group has four lists"),
        }
    }

    /// Makes a request the first one of its list.
    pub(crate) fn prefer(&mut self, waits: &mut Waits, slot: u32) {
        self.list(waits[slot].place).move_to_front(&mut waits.slots, slot, Wait::links);
    }

    #[inline]
    pub(crate) fn enter(&mut self, waits: &mut Waits, slot: u32, place: Place, wanted: u32) {
        let wait = &mut waits[slot];
        (wait.place, wait.wanted) = (place, wanted);
        self.wanted += u64::from(wanted);
        self.count += u32::from(place == Place::Turn);
        self.list(place).append(&mut waits.slots, slot, Wait::links);
    }

    #[inline]
    pub(crate) fn leave(&mut self, waits: &mut Waits, slot: u32) {
        let Wait { place, wanted, .. } = waits[slot];
        self.wanted -= u64::from(wanted);
        self.count -= u32::from(place == Place::Turn);
        self.list(place).unlink(&mut waits.slots, slot, Wait::links);
        waits[slot].place = Place::Nowhere;
    }
}

/// The groups of a partition that have suspects.
#[derive(Debug, Default)]
pub(crate) struct Suspected {
    pub groups: VecDeque<(QueueId, u16)>,
    /// The timer for the next check, and its time.
    pub watch: Option<(u64, TimerId)>,
}

impl Suspected {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }
}

heap!(Waits: slots, askers);
heap!(Suspected: groups);
heap!(Turns:);
