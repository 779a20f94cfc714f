//! Decides which waiting request of a group is served next. Takes and subscriptions take turns.
//!
//! ```text
//!             no credit, over its rate, has unread replies, or holds a suspect
//!   turn <-------------------------------------------------------------------------> idle
//!     ^                                                                               ^
//!     +----------------------------------- standby -----------------------------------+
//!                            the single active consumer has left
//! ```
//!
//! The first request in `turn` gets messages. After that, a take is complete, and a subscription
//! goes to the end of the list. Requests that cannot be served are in the other lists, so that they
//! need not be skipped. If there are not enough messages for all requests, those that are ready at
//! the beginning of a round are shared evenly in that round.

use ringway_protocol::limits::TAKE_MESSAGES_MAX;
use ringway_protocol::request::Take;
use ringway_protocol::{Code, QueueId, Rejection};

use super::take::check;
use crate::clock::{Now, deadline_ns};
use crate::containers::slab::NIL;
use crate::log::timers::{Timer, arm_earlier};
use crate::origin::Origin;
use crate::state::catalog::NO_SUCH_QUEUE;
use crate::state::groups::GroupSlot;
use crate::state::waits::{Asks, Place, Wait};
use crate::store::Store;

impl Store {
    /// Makes a take wait until messages arrive or `wait_ms` has passed.
    pub fn wait(&mut self, take: &Take, origin: Origin, now: Now) -> Result<(), Rejection> {
        let queue = self.catalog.get_mut(take.queue)?;
        let (group, _) = check(take, queue)?;
        if self.waits.is_full(&self.segments.spender) {
            let sentence = "the shard has as many waiting takes as its limit or its memory allows";
            return Err(Rejection::new(Code::ResourceExhausted, sentence));
        }
        let holder = queue.groups.at_mut(group);
        holder.waits.takes += 1;
        let place = GroupSlot { slot: take.queue.slot() as u32, group };
        if holder.single_active {
            self.claim(place, origin);
        }
        let slot = self.waits.create(Asks::Take(*take), place, origin);
        let timer = self.wheel.arm(deadline_ns(now.ns, take.wait_ms), Timer::Wait(slot));
        self.waits[slot].timer = Some(timer);
        self.arrange(slot);
        self.end_overdue(take.queue, now);
        Ok(())
    }

    /// Moves a request to the list to which it belongs now, and offers the group's messages to it.
    #[inline]
    pub(crate) fn arrange(&mut self, slot: u32) {
        let (id, group) = self.place(slot);
        self.offer(id, group);
    }

    /// Moves a request to the list to which it belongs now. Returns its queue and group.
    #[inline]
    pub(crate) fn place(&mut self, slot: u32) -> (QueueId, usize) {
        let Self { catalog, waits, subscriptions, leases, .. } = self;
        let Wait { asks, place, queue, group, origin, timer, wanted, .. } = waits[slot];
        let (queue, group) = (catalog.at_mut(queue), usize::from(group));
        let (id, holder) = (queue.id, queue.groups.at_mut(group));
        let active = holder.waits.active;
        let (new_place, new_wanted) =
            if active != NIL && waits[active].origin.asker() != origin.asker() {
                (Place::Standby, 0)
            } else if leases.consumers.is_withheld(origin.asker(), id.slot() as u32) {
                (Place::Idle, 0)
            } else {
                match asks {
                    Asks::Take(take) => (Place::Turn, take.messages_max.min(TAKE_MESSAGES_MAX)),
                    Asks::Subscription(index) => match subscriptions[index].wants() {
                        wants if wants > 0 && timer.is_none() => (Place::Turn, wants),
                        _ if timer.is_none() && subscriptions[index].is_dry() => (Place::Dry, 0),
                        _ => (Place::Idle, 0),
                    },
                    _ => unreachable!("nothing else waits at a group"),
                }
            };
        if new_place != place {
            if place != Place::Nowhere {
                holder.waits.leave(waits, slot);
            }
            holder.waits.enter(waits, slot, new_place, new_wanted);
        } else if new_wanted != wanted {
            waits[slot].wanted = new_wanted;
            holder.waits.wanted = holder.waits.wanted - u64::from(wanted) + u64::from(new_wanted);
        }
        if let (Place::Turn, Asks::Subscription(index)) = (new_place, asks)
            && subscriptions[index].share.is_some_and(|share| share.is_hungry)
        {
            self.note_demand(index, |_| ());
        }
        (id, group)
    }

    /// Returns the next request to serve. Groups with ready messages take turns as well.
    pub(crate) fn next_turn(&mut self, now: Now) -> Option<Turn> {
        if !self.starved.is_empty() && !self.leases.is_full() {
            self.feed_starved(now);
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
            if offered == 0 && !suspects {
                continue;
            }
            if turns.count == 0 {
                self.ask_for_credit(id.slot() as u32, group);
                continue;
            }
            return Some(Turn { id, group, slot: turns.turn.first, offered, share: 0, suspects });
        }
        None
    }

    /// Returns how many of the available messages the request gets. Starts a new round if
    /// necessary, so this must be called only when the request is served.
    #[inline]
    pub(crate) fn share(&mut self, turn: Turn, now: Now) -> u32 {
        let queue = self.catalog.at_mut(turn.id.slot() as u32);
        let offered = turn.offered.min(queue.allowance(turn.group, now).max(1).into());
        queue.groups.at_mut(turn.group).waits.share(offered, &self.waits[turn.slot])
    }

    /// Lets a group try again after a delivery without messages, because all that were examined
    /// have expired, have busy keys or are limited. The first request stays first.
    pub(crate) fn look_further(&mut self, turn: Turn, now: Now) {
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
    pub(crate) fn serve_next(&mut self, turn: Turn, slot: u32) {
        let turns = &mut self.catalog.at_mut(turn.id.slot() as u32).groups.at_mut(turn.group).waits;
        while turns.turn.first != slot {
            let first = turns.turn.first;
            let wanted = self.waits[first].wanted;
            turns.leave(&mut self.waits, first);
            turns.enter(&mut self.waits, first, Place::Turn, wanted);
        }
        self.offer(turn.id, turn.group);
    }

    /// Registers a group that has messages for a waiting consumer but may not lease them. It tries
    /// again when it may.
    #[cold]
    pub(crate) fn starve(&mut self, turn: Turn) {
        let queue = self.catalog.at_mut(turn.id.slot() as u32);
        // Prevents further offers of the group's messages until then.
        queue.groups.at_mut(turn.group).waits.offered = true;
        self.starved.push((turn.id, turn.group as u16));
    }

    /// Ends the turn of a request that was served. A take is removed, and a subscription moves to
    /// the end of the list or to another list.
    #[inline]
    pub(crate) fn end_turn(&mut self, turn: Turn) {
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
    pub(crate) fn offer(&mut self, id: QueueId, group: usize) {
        if let Ok(queue) = self.catalog.get_mut(id)
            && let waits = &queue.groups.at(group).waits
            && waits.want_messages()
            && !waits.offered
            && (queue.offered(group) > 0 || queue.offers_suspects(group))
        {
            queue.groups.at_mut(group).waits.offered = true;
            self.offers.push_back((id, group as u16));
        }
    }

    /// Registers all groups of a queue that have messages for waiting requests.
    #[inline]
    pub(crate) fn offer_all(&mut self, id: QueueId) {
        let places = self.catalog.get(id).map_or(0, |queue| queue.groups.places());
        for group in 0..places {
            if self.catalog.get(id).is_ok_and(|queue| queue.groups.get(group).is_some()) {
                self.offer(id, group);
            }
        }
    }

    /// Handles the timer of a request. Takes and held puts are answered. For a subscription, the
    /// rate allows more messages now.
    pub(crate) fn time_out(&mut self, slot: u32, now: Now) {
        self.waits[slot].timer = None;
        match self.waits[slot].asks {
            Asks::Subscription(_) => self.arrange(slot),
            Asks::Put(_) => self.give_up(slot),
            Asks::Event(_) => {
                // Its event may have happened in this turn.
                self.wake_sleepers();
                if self.waits[slot].place != Place::Due {
                    self.on_timer(Timer::Wait(slot), now);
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
    pub(crate) fn refuse_waits(
        &mut self,
        GroupSlot { slot: queue, group }: GroupSlot,
        why: Rejection,
        left: &mut u32,
    ) {
        self.forget_activity(queue, group);
        while *left > 0 {
            let turns = &self.catalog.at(queue).groups.at(group).waits;
            let lists = [turns.turn, turns.standby, turns.idle, turns.dry];
            let Some(list) = lists.iter().find(|list| !list.is_empty()) else { return };
            let slot = list.first;
            *left -= 1;
            self.leave_group(slot);
            if let Asks::Subscription(index) = self.waits[slot].asks {
                let (_, promised) = self.subscriptions.leave(index);
                self.leave_pushed(GroupSlot { slot: queue, group }, index);
                self.waits[slot].asks = Asks::Ended(promised);
            }
            self.waits.give_answer(slot, Err(why));
        }
    }

    /// Removes a request from its group, and disarms its timer.
    pub(crate) fn leave_group(&mut self, slot: u32) {
        let wait = &mut self.waits[slot];
        if let Some(timer) = wait.timer.take() {
            self.wheel.disarm(timer);
        }
        let Wait { asks, queue, group, .. } = *wait;
        let turns = &mut self.catalog.at_mut(queue).groups.at_mut(usize::from(group)).waits;
        turns.takes -= u32::from(matches!(asks, Asks::Take(_)));
        turns.subscriptions -= u32::from(matches!(asks, Asks::Subscription(_)));
        turns.leave(&mut self.waits, slot);
        let has_asked = turns.asking == slot;
        if has_asked {
            turns.asking = NIL;
        }
        let id = self.catalog.at(queue).id;
        if has_asked {
            self.offer(id, group.into());
        }
        self.stir(id, self.uses.clock_ns);
    }

    /// Arms the timer for a group whose waiting consumer has got nothing, if time will change that.
    #[inline]
    pub(crate) fn watch_limits(&mut self, slot: u32, group: usize, now: Now) {
        if let Some(control) = &mut self.catalog.at_mut(slot).control
            && let Some(at_ns) = control.limiter(group).next_chance_ns(now.ns)
        {
            self.wake_control_at(slot, at_ns);
        }
    }

    pub(crate) fn wake_control_at(&mut self, slot: u32, at_ns: u64) {
        let timer = &mut self.catalog.at_mut(slot).control().timer;
        arm_earlier(&mut self.wheel, timer, at_ns, Timer::Control(slot));
    }
}

/// The request that is served next, and the messages that are available.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    pub id: QueueId,
    pub group: usize,
    pub slot: u32,
    pub offered: u64,
    /// How many of the available messages the request gets: see [`Store::share`].
    pub share: u32,
    /// True if the group has messages that are delivered alone.
    pub suspects: bool,
}
