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

use ringway_protocol::limits::TAKE_MESSAGES_MAX;
use ringway_protocol::request::Take;
use ringway_protocol::{Code, QueueId, Rejection};

use super::catalog::{NO_SUCH_QUEUE, Queue};
use super::events::Sleep;
use super::lease::{Consumer, Meanwhile};
use super::log::piece::Piece;
use super::log::segments::Segments;
use super::rarely::Nothing;
use super::settle::End;
use super::shared::{Tally, Total};
use super::slab::{Links, List, NIL, Slab, bypass, index_by_slot, prepend};
use super::take::{check, deadline_ns, limits};
use super::{Store, Stored, Taken, Timer, arm_earlier};
use crate::limits::SUSPECT_WAIT_MS;
use crate::origin::Origin;
use crate::world::{Now, TimerId};

/// The number of suspects that must be acknowledged in a row for each suspect that a delivery may
/// contain.
const PASSED_PER_MORE: u32 = 64;
/// Maximum number of suspects in one delivery.
const TOGETHER_MAX: u32 = 16;
/// Maximum number of waiting requests that are searched for a free consumer.
const WAITS_LOOKED_AT_MAX: usize = 64;
/// Maximum number of groups with suspects that are checked at a time. The remaining groups follow
/// with the next check.
const GROUPS_PER_LOOK_MAX: usize = 256;
/// Milliseconds until the next check if more groups have suspects than one check handles.
const LOOK_AGAIN_MS: u32 = 250;

/// The kind of a waiting request, with its arguments.
#[derive(Clone, Copy, Debug)]
pub(super) enum Asks {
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
pub(super) enum Place {
    Nowhere,
    /// The requests of a group that can be served, in turn.
    Turn,
    /// The requests of a group whose single active consumer is another asker.
    Standby,
    /// The requests of a group that cannot be served at the moment: subscriptions without credit,
    /// and requests of consumers that hold a suspect.
    Idle,
    /// The held puts of a queue.
    Held,
    /// The requests whose answer is known.
    Due,
}

/// A waiting request, or a free slot.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wait {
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
pub(super) type AskerName = (u8, u64);

/// A connection with waiting requests.
#[derive(Clone, Copy, Debug)]
struct Asker {
    /// The latest of the requests.
    latest: u32,
    subscriptions: u32,
}

/// A table by asker. Its hash function has fixed keys, so that every run behaves identically.
type ByAsker<T> = HashMap<AskerName, T, BuildHasherDefault<DefaultHasher>>;

/// The bytes of the held puts of each connection that has any, in all stores of a shard.
pub(super) type HeldByAsker = Rc<RefCell<ByAsker<u64>>>;

/// All waiting requests of a partition.
#[derive(Debug)]
pub(super) struct Waits {
    pub slots: Slab<Wait>,
    /// The number of waiting takes, and its limit for the shard.
    takes: Tally,
    takes_max: usize,
    pub due: List,
    askers: ByAsker<Asker>,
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
    pub fn is_full(&self) -> bool {
        self.takes.total() >= self.takes_max
    }

    /// Creates a waiting request. The caller adds it to the lists of its queue.
    pub fn create(&mut self, asks: Asks, (queue, group): (u32, usize), origin: Origin) -> u32 {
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

/// The answer to a request that waited.
#[derive(Clone, Copy, Debug)]
pub struct Answer {
    /// The connection that sent the request.
    pub origin: Origin,
    /// The request.
    pub asked: Asked,
    /// `Ok` if the request succeeded or its time ran out, otherwise the reason for the refusal. The
    /// messages of a take are in [`Taken`], which is empty if the time ran out. The result of a
    /// held put is in [`Stored`].
    pub outcome: Result<(), Rejection>,
}

/// A request that waited.
#[derive(Clone, Copy, Debug)]
pub enum Asked {
    /// A take.
    Take(Take),
    /// A delivery to a subscription of this queue. More deliveries may follow.
    Push(QueueId),
    /// The end of a subscription. The value is its credit in bytes.
    Subscription(u32),
    /// A put that was held until there was room.
    Put,
    /// A purge that has ended. The value is the number of messages dropped.
    Purge(u64),
    /// A request that has slept. [`Store::take_reply`] has its reply.
    Event(Sleep),
}

impl Store {
    /// Returns the next answer to a waiting request. Queues with ready messages take turns.
    #[inline]
    pub fn next_answer(
        &mut self,
        now: Now,
        taken: &mut Taken,
        stored: &mut Stored,
    ) -> Option<Answer> {
        if !self.segments.news.is_empty() {
            self.wake_sleepers();
        }
        if !self.waits.due.is_empty() {
            taken.clear();
            self.sleepers.reply = self.sleepers.replies.remove(&self.waits.due.first);
            return self.waits.take_answer().map(answer_due);
        }
        if !self.segments.room.is_empty()
            && let Some(answer) = self.next_admission(now, stored)
        {
            return Some(answer);
        }
        if self.leases.consumers.is_any_free && !self.suspected.is_empty() {
            self.offer_suspects();
        }
        if self.sessions.has_waiting() {
            self.release_waiting(now);
        }
        if self.offers.is_empty() && self.starved.is_empty() {
            None
        } else {
            self.serve(now, taken)
        }
    }

    /// Returns false if [`Store::next_answer`] has nothing to do until the store is changed.
    pub(super) fn may_have_answers(&self) -> bool {
        !self.waits.due.is_empty()
            || !self.segments.room.is_empty()
            || !self.segments.news.is_empty()
            || self.leases.consumers.is_any_free && !self.suspected.is_empty()
            || self.sessions.has_waiting()
            || !self.offers.is_empty()
            || !self.starved.is_empty()
    }

    /// Serves waiting takes and subscriptions in turn, until one of them gets messages.
    fn serve(&mut self, now: Now, taken: &mut Taken) -> Option<Answer> {
        while let Some(mut turn) = self.next_turn() {
            taken.clear();
            if turn.suspects {
                if let Some(answer) = self.serve_suspect(turn, now, taken) {
                    return Some(answer);
                }
                self.watch_limits(turn.id.slot() as u32, turn.group, now);
                if turn.offered == 0 || self.waits[turn.slot].place != Place::Turn {
                    continue;
                }
            }
            turn.share = self.share(turn, now);
            let Wait { asks, origin, .. } = self.waits[turn.slot];
            match asks {
                Asks::Subscription(index) => {
                    if self.push(turn, index, now, taken) {
                        let asked = Asked::Push(turn.id);
                        return Some(Answer { origin, asked, outcome: Ok(()) });
                    }
                }
                Asks::Take(take) => {
                    let consumer = Consumer::of(origin);
                    let outcome =
                        self.deliver_to_take(&take, (turn.group, turn.share), consumer, now, taken);
                    if outcome.is_ok() && taken.count == 0 {
                        self.look_further(turn, now);
                        continue;
                    }
                    self.end_turn(turn);
                    return Some(Answer { origin, asked: Asked::Take(take), outcome });
                }
                _ => unreachable!("nothing else waits at a group"),
            }
        }
        None
    }

    /// Removes all waiting requests of a connection that has ended, including those with an answer.
    /// The messages pushed to it return, in this turn or the next ones. If it was the single active
    /// consumer of a group, another one takes over. Returns how many of its requests get no reply.
    pub fn forget(&mut self, shard: u8, peer: u64, now: Now) -> u32 {
        let (mut requests, mut active) = (0, Vec::new());
        self.abandon_uploads((shard, peer));
        while let Some(slot) = self.waits.latest_of((shard, peer)) {
            let Wait { asks, place, queue, group, .. } = self.waits[slot];
            requests += u32::from(matches!(
                asks,
                Asks::Take(_) | Asks::Put(_) | Asks::Purge(_) | Asks::Event(_)
            ));
            match asks {
                _ if place == Place::Due => {
                    self.sleepers.replies.remove(&slot);
                    self.waits.drop_answer(slot);
                    self.waits.remove(slot);
                }
                Asks::Subscription(index) => drop(self.end_subscription(index, End::Lost, now)),
                Asks::Put(_) => self.drop_held(slot),
                Asks::Purge(_) => self.forget_purge(slot),
                Asks::Event(_) => {
                    self.stop_sleeping(slot);
                    self.waits.remove(slot);
                }
                Asks::Activity => {
                    self.forget_activity(queue, group.into());
                    active.push((queue, group.into()));
                }
                Asks::Take(_) | Asks::Ended(_) => {
                    self.leave_group(slot);
                    self.waits.remove(slot);
                }
            }
        }
        active.into_iter().for_each(|place| self.succeed(place));
        requests
    }

    /// Returns true if a connection has waiting requests or uploads here.
    pub(super) fn has_peer(&self, peer: AskerName) -> bool {
        self.waits.latest_of(peer).is_some() || self.segments.blobs.uploaders().contains_key(&peer)
    }

    /// Returns true if any connection has waiting requests or uploads here.
    pub(super) fn has_peers(&self) -> bool {
        !self.waits.askers.is_empty() || !self.segments.blobs.uploaders().is_empty()
    }

    /// Returns the connections of other shards that have waiting requests here. `here` is the
    /// number of this shard.
    pub fn askers_of_others(&self, here: u8) -> Vec<(u8, u64)> {
        let mut others: Vec<_> = self.waits.askers().filter(|(shard, _)| *shard != here).collect();
        others.sort_unstable();
        others
    }
}

fn answer_due(wait: Wait) -> Answer {
    let Wait { asks, origin, outcome, .. } = wait;
    let asked = match asks {
        Asks::Take(take) => Asked::Take(take),
        Asks::Ended(promised) => Asked::Subscription(promised),
        Asks::Put(_) => Asked::Put,
        Asks::Event(sleep) => Asked::Event(sleep),
        Asks::Purge(purged) => Asked::Purge(purged),
        Asks::Subscription(_) | Asks::Activity => unreachable!("these are never due"),
    };
    Answer { origin, asked, outcome }
}

/// Decides which waiting request of a group is served next. Takes and subscriptions take turns.
///
/// ```text
///             no credit, over its rate, has unread replies, or holds a suspect
///   turn <-------------------------------------------------------------------------> idle
///     ^                                                                               ^
///     +----------------------------------- standby -----------------------------------+
///                            the single active consumer has left
/// ```
///
/// The first request in `turn` gets messages. After that, a take is complete, and a subscription
/// goes to the end of the list. Requests that cannot be served are in the other lists, so that they
/// need not be skipped. If there are not enough messages for all requests, those that are ready at
/// the beginning of a round are shared evenly in that round.
impl Store {
    /// Makes a take wait until messages arrive or `wait_ms` has passed.
    pub fn wait(&mut self, take: &Take, origin: Origin, now: Now) -> Result<(), Rejection> {
        let queue = self.catalog.get_mut(take.queue)?;
        let (group, _) = check(take, queue)?;
        if self.waits.is_full() {
            let sentence = "the shard has as many waiting takes as it may have";
            return Err(Rejection::new(Code::ResourceExhausted, sentence));
        }
        let holder = queue.groups.at_mut(group);
        holder.waits.takes += 1;
        let (place, single_active) = ((take.queue.slot() as u32, group), holder.single_active);
        if single_active {
            self.claim(place, origin);
        }
        let slot = self.waits.create(Asks::Take(*take), place, origin);
        let timer = self.wheel.arm(deadline_ns(now.ns, take.wait_ms), Timer::Wait(slot));
        self.waits[slot].timer = Some(timer);
        self.arrange(slot);
        Ok(())
    }

    /// Moves a request to the list to which it belongs now, and offers the group's messages to it.
    #[inline]
    pub(super) fn arrange(&mut self, slot: u32) {
        let Self { catalog, waits, subscriptions, leases, .. } = self;
        let Wait { asks, place, queue, group, origin, timer, wanted, .. } = waits[slot];
        let (queue, group) = (catalog.at_mut(queue), usize::from(group));
        let (id, holder) = (queue.id, queue.groups.at_mut(group));
        let active = holder.waits.active;
        let belongs = if active != NIL && waits[active].origin.asker() != origin.asker() {
            (Place::Standby, 0)
        } else if leases.consumers.meanwhile(origin.asker()) == Some(Meanwhile::Nothing) {
            (Place::Idle, 0)
        } else {
            match asks {
                Asks::Take(take) => (Place::Turn, take.messages_max.min(TAKE_MESSAGES_MAX)),
                Asks::Subscription(index) => match subscriptions[index].wants() {
                    wants if wants > 0 && timer.is_none() => (Place::Turn, wants),
                    _ => (Place::Idle, 0),
                },
                _ => unreachable!("nothing else waits at a group"),
            }
        };
        if belongs.0 != place {
            if place != Place::Nowhere {
                holder.waits.leave(waits, slot);
            }
            holder.waits.enter(waits, slot, belongs);
        } else if belongs.1 != wanted {
            waits[slot].wanted = belongs.1;
            holder.waits.wanted = holder.waits.wanted - u64::from(wanted) + u64::from(belongs.1);
        }
        self.offer(id, group);
    }

    /// Returns the next request to serve. Groups with ready messages take turns as well.
    fn next_turn(&mut self) -> Option<Turn> {
        if !self.starved.is_empty() && !self.leases.is_full() {
            self.offers.extend(self.starved.drain(..));
        }
        while let Some((id, group)) = self.offers.pop_front() {
            let group = usize::from(group);
            let Ok(queue) = self.catalog.get_mut(id) else { continue };
            if queue.groups.get(group).is_none() {
                continue;
            }
            let (offered, suspects) = (queue.offered(group), queue.offers_suspects(group));
            let turns = &mut queue.groups.at_mut(group).waits;
            turns.offered = false;
            if turns.count == 0 || offered == 0 && !suspects {
                continue;
            }
            return Some(Turn { id, group, slot: turns.turn.first, offered, share: 0, suspects });
        }
        None
    }

    /// Returns how many of the available messages the request gets. Starts a new round if
    /// necessary, so this must be called only when the request is served.
    #[inline]
    fn share(&mut self, turn: Turn, now: Now) -> u32 {
        let queue = self.catalog.at_mut(turn.id.slot() as u32);
        let offered = turn.offered.min(queue.allowance(turn.group, now).max(1).into());
        queue.groups.at_mut(turn.group).waits.share(offered, &self.waits[turn.slot])
    }

    /// Lets a group try again after a delivery without messages, because all that were examined
    /// have expired, have busy keys or are limited. The first request stays first.
    pub(super) fn look_further(&mut self, turn: Turn, now: Now) {
        self.watch_limits(turn.id.slot() as u32, turn.group, now);
        let queue = self.catalog.at_mut(turn.id.slot() as u32);
        match queue.offered(turn.group) {
            0 => queue.groups.at_mut(turn.group).waits.round = 0,
            offered if offered < turn.offered => self.offer(turn.id, turn.group),
            _ => {}
        }
    }

    /// Makes a request the next one to be served. It must be in the list `turn`. The requests
    /// before it move to the end of that list.
    pub(super) fn serve_next(&mut self, turn: Turn, slot: u32) {
        let turns = &mut self.catalog.at_mut(turn.id.slot() as u32).groups.at_mut(turn.group).waits;
        while turns.turn.first != slot {
            let first = turns.turn.first;
            let wanted = self.waits[first].wanted;
            turns.leave(&mut self.waits, first);
            turns.enter(&mut self.waits, first, (Place::Turn, wanted));
        }
        self.offer(turn.id, turn.group);
    }

    /// Registers a group that has messages for a subscription but no free lease. It tries again
    /// when there is one.
    #[cold]
    pub(super) fn starve(&mut self, turn: Turn) {
        let queue = self.catalog.at_mut(turn.id.slot() as u32);
        // Prevents further offers of the group's messages until then.
        queue.groups.at_mut(turn.group).waits.offered = true;
        self.starved.push((turn.id, turn.group as u16));
    }

    /// Ends the turn of a request that was served. A take is removed, and a subscription moves to
    /// the end of the list or to another list.
    #[inline]
    pub(super) fn end_turn(&mut self, turn: Turn) {
        let queue = self.catalog.at_mut(turn.id.slot() as u32);
        let exhausted = queue.offered(turn.group) == 0;
        let turns = &mut queue.groups.at_mut(turn.group).waits;
        turns.round = if exhausted { 0 } else { turns.round.saturating_sub(1) };
        if matches!(self.waits[turn.slot].asks, Asks::Take(_)) {
            self.leave_group(turn.slot);
            self.waits.remove(turn.slot);
            return self.offer(turn.id, turn.group);
        }
        if !turns.turn.has_one() {
            turns.leave(&mut self.waits, turn.slot);
        }
        self.arrange(turn.slot);
    }

    /// Registers a group if it has messages for waiting requests.
    #[inline]
    pub(super) fn offer(&mut self, id: QueueId, group: usize) {
        if let Ok(queue) = self.catalog.get_mut(id)
            && let waits = &queue.groups.at(group).waits
            && waits.count > 0
            && !waits.offered
            && (queue.offered(group) > 0 || queue.offers_suspects(group))
        {
            queue.groups.at_mut(group).waits.offered = true;
            self.offers.push_back((id, group as u16));
        }
    }

    /// Registers all groups of a queue that have messages for waiting requests.
    #[inline]
    pub(super) fn offer_all(&mut self, id: QueueId) {
        let places = self.catalog.get(id).map_or(0, |queue| queue.groups.places());
        for group in 0..places {
            if self.catalog.get(id).is_ok_and(|queue| queue.groups.get(group).is_some()) {
                self.offer(id, group);
            }
        }
    }

    /// Handles the timer of a request. Takes and held puts are answered. For a subscription, the
    /// rate allows more messages now.
    pub(super) fn time_out(&mut self, slot: u32, now: Now) {
        self.waits[slot].timer = None;
        match self.waits[slot].asks {
            Asks::Subscription(_) => self.arrange(slot),
            Asks::Put(_) => self.give_up(slot),
            Asks::Event(_) => {
                // Its event may have happened in this turn.
                self.wake_sleepers();
                if self.waits[slot].place != Place::Due {
                    self.end_sleep(slot, now);
                }
            }
            _ => {
                self.leave_group(slot);
                let found = self.catalog.find(self.waits[slot].queue);
                self.waits.give_answer(slot, found.map(|_| ()).ok_or(NO_SUCH_QUEUE));
            }
        }
    }

    /// Refuses the waiting requests of a group because the group or its queue is deleted. Subtracts
    /// them from `left`, and stops at 0.
    pub(super) fn refuse_waits(
        &mut self,
        (queue, group): (u32, usize),
        why: Rejection,
        left: &mut u32,
    ) {
        self.forget_activity(queue, group);
        while *left > 0 {
            let Turns { turn, standby, idle, .. } = *self.catalog.at(queue).groups.at(group).waits;
            let lists = [turn, standby, idle];
            let Some(list) = lists.iter().find(|list| !list.is_empty()) else { return };
            let slot = list.first;
            *left -= 1;
            self.leave_group(slot);
            if let Asks::Subscription(index) = self.waits[slot].asks {
                let (_, promised) = self.subscriptions.leave(index);
                self.leave_pushed((queue, group), index);
                self.waits[slot].asks = Asks::Ended(promised);
            }
            self.waits.give_answer(slot, Err(why));
        }
    }

    /// Removes a request from its group, and disarms its timer.
    pub(super) fn leave_group(&mut self, slot: u32) {
        let wait = &mut self.waits[slot];
        if let Some(timer) = wait.timer.take() {
            self.wheel.disarm(timer);
        }
        let Wait { asks, queue, group, .. } = *wait;
        let turns = &mut self.catalog.at_mut(queue).groups.at_mut(usize::from(group)).waits;
        turns.takes -= u32::from(matches!(asks, Asks::Take(_)));
        turns.subscriptions -= u32::from(matches!(asks, Asks::Subscription(_)));
        turns.leave(&mut self.waits, slot);
        let id = self.catalog.at(queue).id;
        self.stir(id, self.uses.clock_ns);
    }
}

/// The waiting requests of one group.
///
/// Invariant: `count` and `wanted` are the totals of the requests in `turn`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turns {
    pub turn: List,
    pub standby: List,
    pub idle: List,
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
    round: u32,
    /// True if the group is registered as one that may have messages for waiting requests.
    offered: bool,
    /// Since when the group has had ready suspects. Suspects are messages that are delivered alone.
    pub suspects_since_ns: u64,
    /// The number of suspects that were acknowledged since the last one was lost.
    pub suspects_passed: u32,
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
        is_suspected: false,
    };

    /// Returns true if the group has no consumer that is waiting or out of credit.
    pub fn is_deserted(&self) -> bool {
        self.turn.is_empty() && self.idle.is_empty()
    }

    /// Returns how many messages the first request gets out of `offered`. If these are enough for
    /// all requests, it gets as many as it asks for. Otherwise it gets an equal share, plus the
    /// part that the other requests do not need.
    #[inline]
    fn share(&mut self, offered: u64, first: &Wait) -> u32 {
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
            _ => unreachable!("a group has three lists"),
        }
    }

    #[inline]
    fn enter(&mut self, waits: &mut Waits, slot: u32, (place, wanted): (Place, u32)) {
        let wait = &mut waits[slot];
        (wait.place, wait.wanted) = (place, wanted);
        self.wanted += u64::from(wanted);
        self.count += u32::from(place == Place::Turn);
        self.list(place).append(&mut waits.slots, slot, Wait::links);
    }

    #[inline]
    fn leave(&mut self, waits: &mut Waits, slot: u32) {
        let Wait { place, wanted, .. } = waits[slot];
        self.wanted -= u64::from(wanted);
        self.count -= u32::from(place == Place::Turn);
        self.list(place).unlink(&mut waits.slots, slot, Wait::links);
        waits[slot].place = Place::Nowhere;
    }
}

/// The request that is served next, and the messages that are available.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    pub id: QueueId,
    pub group: usize,
    pub slot: u32,
    pub offered: u64,
    /// How many of the available messages the request gets: see [`Store::share`].
    pub share: u32,
    /// True if the group has messages that are delivered alone.
    pub suspects: bool,
}

/// Delivers suspects alone. A suspect is a message that may crash its consumer (see
/// `lease::Consumers`).
///
/// A suspect goes to a consumer that holds no other message, and that consumer gets no more
/// messages until the suspect is settled or has returned. Consumers that hold messages get other
/// ones meanwhile, so a suspect does not block the messages behind it. There may be no free
/// consumer for [`SUSPECT_WAIT_MS`], for example if many threads share one connection. Then the
/// suspect goes to a busy consumer, alone in its delivery. Such a consumer holds one suspect at a
/// time, and continues to get other messages.
///
/// Consumers that were only slow can leave many suspects, and delivering each of them alone would
/// take long. So a delivery contains one suspect for each [`PASSED_PER_MORE`] suspects of the group
/// that were acknowledged in a row, up to [`TOGETHER_MAX`]. After the next loss, suspects are
/// delivered alone again.
///
/// None of these methods does any work while the partition has no suspects.
impl Store {
    /// Returns true if suspects may affect a take, because some are ready or held by consumers.
    #[inline]
    pub(super) fn has_suspects(&self) -> bool {
        !self.suspected.is_empty() || !self.leases.consumers.hold_no_suspect()
    }

    /// Registers a group after `count` of its messages have become ready suspects.
    #[cold]
    pub(super) fn note_suspects(&mut self, (slot, group): (u32, usize), count: u32, now: Now) {
        let queue = self.catalog.at_mut(slot);
        let (id, ready) = (queue.id, queue.logs.suspects(group));
        let turns = &mut queue.groups.at_mut(group).waits;
        if ready == u64::from(count) {
            turns.suspects_since_ns = now.ns;
        }
        if !std::mem::replace(&mut turns.is_suspected, true) {
            self.suspected.groups.push_back((id, group as u16));
        }
    }

    /// Arms the timer for the next check of waiting suspects, unless it is armed for an earlier
    /// time.
    fn look_again(&mut self, at_ns: u64) {
        arm_earlier(&mut self.wheel, &mut self.suspected.watch, at_ns, Timer::Suspects);
    }

    /// Handles the timer for waiting suspects.
    pub(super) fn look_at_suspects(&mut self, now: Now) {
        self.suspected.watch = None;
        self.offer_suspects();
        if self.suspected.groups.len() > GROUPS_PER_LOOK_MAX {
            self.look_again(deadline_ns(now.ns, LOOK_AGAIN_MS));
        }
    }

    /// Offers suspects to their groups again, because a consumer has become free or time has
    /// passed.
    fn offer_suspects(&mut self) {
        self.leases.consumers.is_any_free = false;
        for _ in 0..self.suspected.groups.len().min(GROUPS_PER_LOOK_MAX) {
            let Some((id, group)) = self.suspected.groups.pop_front() else { break };
            let index = usize::from(group);
            let Ok(queue) = self.catalog.get_mut(id) else { continue };
            if queue.groups.get(index).is_none() {
                continue;
            }
            if queue.logs.suspects(index) == 0 {
                queue.groups.at_mut(index).waits.is_suspected = false;
                continue;
            }
            self.suspected.groups.push_back((id, group));
            self.offer(id, index);
        }
    }

    /// Returns which other messages a consumer would get while it holds a suspect. Returns `None`
    /// if it cannot get a suspect now.
    fn terms(&self, origin: Origin, is_overdue: bool) -> Option<Meanwhile> {
        let consumers = &self.leases.consumers;
        match consumers.meanwhile(origin.asker()) {
            Some(_) => None,
            None if consumers.is_free(origin) => Some(Meanwhile::Nothing),
            None => is_overdue.then_some(Meanwhile::Others),
        }
    }

    /// Returns when the suspects of a group may go to busy consumers.
    fn overdue_ns(&self, (slot, group): (u32, usize)) -> u64 {
        let since_ns = self.catalog.at(slot).groups.at(group).waits.suspects_since_ns;
        deadline_ns(since_ns, SUSPECT_WAIT_MS)
    }

    /// Returns the waiting request that gets the next suspect of a group: the first one of a free
    /// consumer. If the suspects have waited for too long, any other consumer is accepted as well.
    fn next_for_suspect(&self, (slot, group): (u32, usize), now: Now) -> Option<(u32, Meanwhile)> {
        let is_overdue = now.ns >= self.overdue_ns((slot, group));
        let turn = self.catalog.at(slot).groups.at(group).waits.turn;
        let mut busy = None;
        for wait in self.waits.slots_of(turn).take(WAITS_LOOKED_AT_MAX) {
            match self.terms(self.waits[wait].origin, is_overdue) {
                Some(Meanwhile::Nothing) => return Some((wait, Meanwhile::Nothing)),
                Some(meanwhile) => busy = busy.or(Some((wait, meanwhile))),
                None => {}
            }
        }
        busy
    }

    /// Delivers a suspect to a waiting request, if one can get it.
    fn serve_suspect(&mut self, turn: Turn, now: Now, taken: &mut Taken) -> Option<Answer> {
        if self.leases.is_full() {
            return None;
        }
        let place = (turn.id.slot() as u32, turn.group);
        let Some((slot, meanwhile)) = self.next_for_suspect(place, now) else {
            let overdue_ns = self.overdue_ns(place);
            if overdue_ns > now.ns {
                self.look_again(overdue_ns);
            }
            return None;
        };
        let Wait { asks, origin, wanted, .. } = self.waits[slot];
        let turn = Turn { slot, share: wanted, ..turn };
        let (take, asked) = match asks {
            Asks::Take(take) => (take, Asked::Take(take)),
            Asks::Subscription(index) => (self.next_push(turn, index, now)?, Asked::Push(turn.id)),
            _ => unreachable!("nothing else waits at a group"),
        };
        let outcome =
            self.deliver_suspect(&take, turn.group, (Some(origin), meanwhile), now, taken);
        if outcome.is_ok() && taken.count == 0 {
            return None;
        }
        match asks {
            Asks::Subscription(index) => self.end_push(turn, index, now, taken),
            _ => self.end_turn(turn),
        }
        self.arrange_all(origin.asker());
        Some(Answer { origin, asked, outcome })
    }

    /// Handles a take while there are suspects. Returns true if the take is completed: it got a
    /// suspect, or no message because its consumer holds one.
    #[cold]
    pub(super) fn take_suspect(
        &mut self,
        take: &Take,
        origin: Option<Origin>,
        now: Now,
        taken: &mut Taken,
    ) -> Result<bool, Rejection> {
        let queue = self.catalog.get_mut(take.queue)?;
        let (group, _) = check(take, queue)?;
        queue.used_ns = now.ns;
        let place = (take.queue.slot() as u32, group);
        let (offers, single_active) =
            (queue.offers_suspects(group), queue.groups.at(group).single_active);
        let asker = origin.map(|origin| origin.asker());
        if asker.and_then(|asker| self.leases.consumers.meanwhile(asker))
            == Some(Meanwhile::Nothing)
        {
            self.take_nothing(take, group, origin)?;
            return Ok(true);
        }
        if !offers || self.next_for_suspect(place, now).is_some() {
            return Ok(false);
        }
        let is_overdue = now.ns >= self.overdue_ns(place);
        // The messages that the consumer of a spread queue holds in other parts are unknown here,
        // so treat it as free.
        let terms =
            origin.map_or(Some(Meanwhile::Nothing), |origin| self.terms(origin, is_overdue));
        let Some(meanwhile) = terms else { return Ok(false) };
        if single_active && !origin.is_some_and(|origin| self.claim(place, origin)) {
            return Ok(false);
        }
        self.deliver_suspect(take, group, (origin, meanwhile), now, taken)?;
        if let Some(asker) = asker {
            self.arrange_all(asker);
        }
        Ok(taken.count > 0)
    }

    /// Delivers the next suspects of a group that have not expired: usually one, or several if many
    /// were acknowledged before.
    fn deliver_suspect(
        &mut self,
        take: &Take,
        group: usize,
        (origin, meanwhile): (Option<Origin>, Meanwhile),
        now: Now,
        taken: &mut Taken,
    ) -> Result<(), Rejection> {
        self.check_leases(take)?;
        let slot = take.queue.slot() as u32;
        let passed = self.catalog.at(slot).groups.at(group).waits.suspects_passed;
        let together = (passed / PASSED_PER_MORE).clamp(1, TOGETHER_MAX);
        let (messages_max, mut bytes_left) = limits(take, together.min(take.messages_max));
        let mut pieces: Vec<Piece> = Vec::new();
        while pieces.len() < messages_max.max(1) as usize {
            let queue = self.catalog.at_mut(slot);
            let Some(piece) = queue.next_suspect(&self.segments, group) else { break };
            if queue.is_mortal() && queue.has_expired(&self.segments, &piece, now) {
                self.end_expired((slot, group), piece, true, now);
                continue;
            }
            taken.is_cold = !self.segments.is_ready(piece.segment);
            let is_full =
                !pieces.is_empty() && (piece.bytes > bytes_left || queue.control.is_some());
            if taken.is_cold || is_full || !queue.allows(&self.segments, group, &piece, now) {
                queue.logs.of_mut(piece.sequence).cursors.at_mut(group).give_back(piece);
                break;
            }
            bytes_left = bytes_left.saturating_sub(piece.bytes);
            pieces.push(piece);
        }
        if pieces.is_empty() {
            return Ok(());
        }
        self.selection.fill_with(pieces, now);
        let consumer = origin.map_or(Consumer::NONE, Consumer::of);
        self.hand_out(take, group, None, consumer, now, taken)?;
        if let (Some(lease), Some(origin)) = (self.leases.slot(taken.lease), origin) {
            self.leases.consumers.hold_suspect(lease, origin.asker(), meanwhile);
        }
        Ok(())
    }

    /// Records that the lease of a suspect has ended, so that its consumer may get other messages
    /// again.
    #[cold]
    pub(super) fn end_suspect(&mut self, lease: u32) {
        if let Some(asker) = self.leases.consumers.end_suspect(lease) {
            self.arrange_all(asker);
        }
    }

    /// Moves all waiting requests of a consumer to the lists to which they belong now.
    fn arrange_all(&mut self, asker: AskerName) {
        let of_group = |slot: &u32| {
            matches!(self.waits[*slot].place, Place::Turn | Place::Idle | Place::Standby)
        };
        let mut slots: Vec<u32> = self.waits.of_asker(asker).filter(of_group).collect();
        // The list has the latest request first. Arrange the requests in the order in which they
        // were made.
        slots.reverse();
        slots.into_iter().for_each(|slot| self.arrange(slot));
    }
}

/// The groups of a partition that have suspects.
#[derive(Debug, Default)]
pub(super) struct Suspected {
    groups: VecDeque<(QueueId, u16)>,
    /// The timer for the next check, and its time.
    watch: Option<(u64, TimerId)>,
}

impl Suspected {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }
}

impl Queue {
    /// Returns true if suspects may be delivered to a group now.
    #[inline]
    pub fn offers_suspects(&self, group: usize) -> bool {
        self.logs.suspects(group) > 0 && !self.pause.takes && !self.groups.at(group).paused
    }

    /// Removes and returns a group's next suspect: the oldest one of the most urgent priority.
    fn next_suspect(&mut self, segments: &Segments, group: usize) -> Option<Piece> {
        let mut logs = self.logs.urgent_first();
        logs.find_map(|priority| {
            self.logs.at_mut(priority).cursors.at_mut(group).next_suspect(segments)
        })
    }
}
