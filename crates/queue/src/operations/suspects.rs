//! Delivers suspects alone. A suspect is a message that may crash its consumer (see
//! `leases::Consumers`).
//!
//! A suspect goes to a consumer that holds no other message, and that consumer gets no more
//! messages of that queue until the suspect is settled or has returned. Consumers with messages
//! get other ones meanwhile, so a suspect does not block those behind it. There may be no free
//! consumer for [`SUSPECT_WAIT_MS`], for example if many threads share one connection. Then the
//! suspect goes to a busy consumer, alone in its delivery. Such a consumer holds one suspect at a
//! time, and continues to get other messages.
//!
//! Consumers that were only slow can leave many suspects, and delivering each of them alone would
//! take long. So a delivery contains one suspect for each [`PASSED_PER_MORE`] suspects of the group
//! that were acknowledged in a row, up to [`TOGETHER_MAX`]. After the next loss, suspects are
//! delivered alone again.
//!
//! Higher strict priorities go before suspects. With weighted priorities or tenants, suspects and
//! other messages get deliveries in turn. Until the suspects are overdue, a subscription then gets
//! one delivery at a time, or it would not be free again.
//!
//! A pool that runs each job in a process of its own gets suspects like other messages. Any other
//! pool leaves all its jobs as suspects when it is killed, and jobs can be long. So it gets other
//! messages again after [`SUSPECT_WAIT_MS`]. Of more than [`ALONE_MAX`] suspects it gets
//! [`FIRST_TOGETHER`], and then as many as have passed. If such a delivery is lost, it does not
//! count as an attempt.
//! Its suspects then run at most [`ALONE_MAX`] at a time, and after another such loss alone. So a
//! job runs at most twice more than its limit says.
//!
//! None of these methods does any work while the partition has no suspects.

use std::cmp::Ordering;

use ringway_protocol::request::Take;
use ringway_protocol::{PriorityOrder, Rejection};

use super::answers::{Answer, Asked};
use super::take::{Taken, check};
use super::turns::Turn;
use crate::clock::{Now, deadline_ns};
use crate::limits::SUSPECT_WAIT_MS;
use crate::log::logs::priority_of;
use crate::log::piece::{Budget, LOSSES_MAX, Piece, SUSPECT};
use crate::log::segments::Segments;
use crate::log::timers::{Timer, arm_earlier};
use crate::origin::Origin;
use crate::state::groups::GroupSlot;
use crate::state::leases::{Consumer, Meanwhile};
use crate::state::queue::Queue;
use crate::state::selection::limits;
use crate::state::waits::{AskerName, Asks, BeforeSuspects, Place, Wait};
use crate::store::Store;

/// The number of suspects that must be acknowledged in a row for each suspect that a delivery may
/// contain.
const PASSED_PER_MORE: u32 = 64;
/// Maximum number of suspects in one delivery.
const TOGETHER_MAX: u32 = 16;
/// Up to so many suspects run alone in a pool whose jobs share a process.
const ALONE_MAX: u64 = 8;
/// Of more, it gets so many at first. Each crash divides the guilty one's group by eight.
const FIRST_TOGETHER: u32 = (ALONE_MAX * ALONE_MAX) as u32;
/// Maximum number of waiting requests that are searched for a free consumer.
const WAITS_LOOKED_AT_MAX: usize = 64;
/// Maximum number of groups with suspects that are checked at a time. The remaining groups follow
/// with the next check.
const GROUPS_PER_LOOK_MAX: usize = 256;
/// Milliseconds until the next check if more groups have suspects than one check handles.
const LOOK_AGAIN_MS: u32 = 250;

impl Store {
    /// Returns true if suspects may affect a take, because some are ready or held by consumers.
    #[inline]
    pub(crate) fn has_suspects(&self) -> bool {
        !self.suspected.is_empty() || !self.leases.consumers.hold_no_suspect()
    }

    /// Registers a group after `count` of its messages have become ready suspects.
    #[cold]
    pub(crate) fn note_suspects(
        &mut self,
        GroupSlot { slot, group }: GroupSlot,
        count: u32,
        now: Now,
    ) {
        let queue = self.catalog.at_mut(slot);
        let (id, ready) = (queue.id, queue.logs.suspects(group));
        let turns = &mut queue.groups.at_mut(group).waits;
        // The consumer that has lost them is free now, which it may not be for long.
        turns.before_suspects = BeforeSuspects::Urgent;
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
    pub(crate) fn look_at_suspects(&mut self, now: Now) {
        self.suspected.watch = None;
        for (lease, until_ns) in self.leases.consumers.turns.clone() {
            if until_ns <= now.ns { self.end_suspect(lease) } else { self.look_again(until_ns) }
        }
        for (lease, at_ns) in self.leases.consumers.openings.clone() {
            if at_ns > now.ns {
                self.look_again(at_ns);
            } else if let Some(asker) = self.leases.consumers.open(lease) {
                self.arrange_all(asker);
            }
        }
        self.offer_suspects();
        if self.suspected.groups.len() > GROUPS_PER_LOOK_MAX {
            self.look_again(deadline_ns(now.ns, LOOK_AGAIN_MS));
        }
    }

    /// Offers suspects to their groups again, because a consumer has become free or time has
    /// passed.
    pub(crate) fn offer_suspects(&mut self) {
        self.leases.consumers.is_any_free = false;
        for _ in 0..self.suspected.groups.len().min(GROUPS_PER_LOOK_MAX) {
            let Some((id, group)) = self.suspected.groups.pop_front() else { break };
            let index = usize::from(group);
            let Ok(queue) = self.catalog.get_mut(id) else { continue };
            if queue.groups.get(index).is_none() {
                continue;
            }
            if queue.logs.suspects(index) == 0 && !queue.groups.at(index).keys.has_suspects() {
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
        match consumers.is_free(origin) {
            _ if consumers.holds_suspect(origin.asker()) => None,
            true => Some(Meanwhile::Nothing),
            false => is_overdue.then_some(Meanwhile::Others),
        }
    }

    /// Returns true for a pool that runs each job in a process of its own.
    fn isolates_jobs(&self, asks: Asks) -> bool {
        let Asks::Subscription(index) = asks else { return false };
        self.subscriptions[index].is_pool && !self.subscriptions[index].shares_process
    }

    /// Returns when the suspects of a group may go to busy consumers.
    fn overdue_ns(&self, GroupSlot { slot, group }: GroupSlot) -> u64 {
        let since_ns = self.catalog.at(slot).groups.at(group).waits.suspects_since_ns;
        deadline_ns(since_ns, SUSPECT_WAIT_MS)
    }

    /// Returns the waiting request that gets the next suspect of a group: the first one of a free
    /// consumer. If the suspects have waited for too long, any other consumer is accepted as well.
    fn next_for_suspect(
        &self,
        GroupSlot { slot, group }: GroupSlot,
        now: Now,
    ) -> Option<(u32, Meanwhile)> {
        let is_overdue = now.ns >= self.overdue_ns(GroupSlot { slot, group });
        let turn = self.catalog.at(slot).groups.at(group).waits.turn;
        let mut busy = None;
        for wait in self.waits.slots_of(turn).take(WAITS_LOOKED_AT_MAX) {
            if self.isolates_jobs(self.waits[wait].asks) {
                return Some((wait, Meanwhile::Others));
            }
            match self.terms(self.waits[wait].origin, is_overdue) {
                Some(Meanwhile::Nothing) => return Some((wait, Meanwhile::Nothing)),
                Some(meanwhile) => busy = busy.or(Some((wait, meanwhile))),
                None => {}
            }
        }
        busy
    }

    /// Delivers a suspect to a waiting request, if one can get it.
    pub(crate) fn serve_suspect(
        &mut self,
        turn: Turn,
        now: Now,
        taken: &mut Taken,
    ) -> Option<Answer> {
        if self.leases.is_full() {
            return None;
        }
        let place = GroupSlot { slot: turn.id.slot() as u32, group: turn.group };
        let Some((slot, meanwhile)) = self.next_for_suspect(place, now) else {
            let overdue_ns = self.overdue_ns(place);
            if overdue_ns > now.ns {
                self.look_again(overdue_ns);
            }
            return None;
        };
        let Wait { asks, origin, wanted, .. } = self.waits[slot];
        if self.catalog.at_mut(place.slot).lets_others_pass(turn.group) {
            // The suspect follows if the others turn out to be held back.
            self.offer(turn.id, turn.group);
            return None;
        }
        let turn = Turn { slot, share: wanted, ..turn };
        let (take, asked) = match asks {
            Asks::Take(take) => (take, Asked::Take(take)),
            Asks::Subscription(index) => (self.next_push(turn, index, now)?, Asked::Push(turn.id)),
            _ => unreachable!("nothing else waits at a group"),
        };
        let is_shared =
            matches!(asks, Asks::Subscription(it) if self.subscriptions[it].shares_process);
        let terms = (meanwhile, is_shared);
        let outcome = self.deliver_suspect(&take, turn.group, Some(origin), terms, now, taken);
        if outcome.is_ok() && taken.count == 0 {
            return None;
        }
        if let Some(lease) = self.leases.slot(taken.lease).filter(|_| self.isolates_jobs(asks)) {
            self.end_suspect(lease);
        } else if let Some(lease) = self.leases.slot(taken.lease).filter(|_| is_shared) {
            let at_ns = deadline_ns(now.ns, SUSPECT_WAIT_MS);
            self.leases.consumers.openings.insert(lease, at_ns);
            self.look_again(at_ns);
        }
        match asks {
            Asks::Subscription(index) => self.end_push(turn, index, now, taken),
            _ => self.end_turn(turn),
        }
        self.arrange_all(origin.asker());
        Some(Answer { origin, asked, outcome })
    }

    /// Like [`Store::push`] while suspects wait. If the delivery is a turn between two of them, its
    /// consumer gets nothing else meanwhile.
    #[cold]
    pub(crate) fn push_beside_suspects(
        &mut self,
        turn: Turn,
        index: u32,
        now: Now,
        taken: &mut Taken,
    ) -> bool {
        let (slot, Wait { asks, origin, .. }) = (turn.id.slot() as u32, self.waits[turn.slot]);
        let (queue, until_ns) =
            (self.catalog.at(slot), self.overdue_ns(GroupSlot { slot, group: turn.group }));
        let is_turn = (queue.has_tenants() || queue.options.priority == PriorityOrder::Weighted)
            && now.ns < until_ns
            && !self.isolates_jobs(asks)
            && self.terms(origin, false).is_some();
        let is_pushed = self.push(turn, index, now, taken);
        if let Some(lease) = self.leases.slot(taken.lease).filter(|_| is_pushed && is_turn) {
            self.leases.consumers.hold_suspect(lease, origin.asker(), slot, Meanwhile::Nothing);
            self.leases.consumers.turns.insert(lease, until_ns);
            self.look_again(until_ns);
            self.arrange_all(origin.asker());
        }
        is_pushed
    }

    /// Handles a take while there are suspects. Returns true if the take is completed: it got a
    /// suspect, or no message because its consumer holds one.
    #[cold]
    pub(crate) fn take_suspect(
        &mut self,
        take: &Take,
        origin: Option<Origin>,
        now: Now,
        taken: &mut Taken,
    ) -> Result<bool, Rejection> {
        let queue = self.catalog.get_mut(take.queue)?;
        let (group, _) = check(take, queue)?;
        queue.used_ns = now.ns;
        let place = GroupSlot { slot: take.queue.slot() as u32, group };
        let (offers, single_active) =
            (queue.offers_suspects(group), queue.groups.at(group).single_active);
        let asker = origin.map(|origin| origin.asker());
        if asker.is_some_and(|asker| self.leases.consumers.is_withheld(asker, place.slot)) {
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
        if self.catalog.at_mut(place.slot).lets_others_pass(group) {
            self.take_some(take, group, origin, now, taken)?;
            if taken.count > 0 {
                return Ok(true);
            }
        }
        self.deliver_suspect(take, group, origin, (meanwhile, false), now, taken)?;
        if let Some(asker) = asker {
            self.arrange_all(asker);
        }
        Ok(taken.count > 0)
    }

    /// Delivers the next suspects of a group that have not expired: usually one, or several if many
    /// were acknowledged before. `is_shared` stands for a pool whose jobs share a process.
    fn deliver_suspect(
        &mut self,
        take: &Take,
        group: usize,
        origin: Option<Origin>,
        (meanwhile, is_shared): (Meanwhile, bool),
        now: Now,
        taken: &mut Taken,
    ) -> Result<(), Rejection> {
        self.check_leases(take)?;
        let slot = take.queue.slot() as u32;
        let passed = self.catalog.at(slot).groups.at(group).waits.suspects_passed;
        let are_many = self.catalog.at(slot).logs.suspects(group) > ALONE_MAX
            || u64::from(passed) >= ALONE_MAX;
        let together = match is_shared && are_many {
            true => passed.max(FIRST_TOGETHER),
            false => (passed / PASSED_PER_MORE).clamp(1, TOGETHER_MAX),
        };
        let Budget { mut messages_max, bytes_max: mut bytes_left } =
            limits(take, together.min(take.messages_max));
        let mut pieces: Vec<Piece> = Vec::new();
        while pieces.len() < messages_max.max(1) as usize {
            let queue = self.catalog.at_mut(slot);
            let Some(piece) = queue.next_suspect(&self.segments, group) else { break };
            if queue.is_mortal() && queue.has_expired(&self.segments, &piece, now) {
                self.end_expired(GroupSlot { slot, group }, piece, true, now);
                continue;
            }
            taken.is_cold = !self.segments.is_ready(&piece);
            let is_counted = if is_shared { queue.has_limits() } else { queue.control.is_some() };
            messages_max = match piece.losses {
                ..=SUSPECT => messages_max,
                LOSSES_MAX.. => 1,
                _ => messages_max.min(ALONE_MAX as u32),
            };
            let is_full = !pieces.is_empty()
                && (piece.bytes > bytes_left || is_counted || pieces.len() as u32 >= messages_max);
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
            self.leases.consumers.hold_suspect(lease, origin.asker(), slot, meanwhile);
        }
        Ok(())
    }

    /// Records that the lease of a suspect has ended, so that its consumer may get other messages
    /// again.
    #[cold]
    pub(crate) fn end_suspect(&mut self, lease: u32) {
        if let Some(asker) = self.leases.consumers.end_suspect(lease) {
            self.arrange_all(asker);
        }
    }

    /// Moves all waiting requests of a consumer to the lists to which they belong now.
    fn arrange_all(&mut self, asker: AskerName) {
        let of_group = |slot: &u32| {
            matches!(
                self.waits[*slot].place,
                Place::Turn | Place::Idle | Place::Dry | Place::Standby
            )
        };
        let mut slots: Vec<u32> = self.waits.of_asker(asker).filter(of_group).collect();
        // The list has the latest request first. Arrange the requests in the order in which they
        // were made.
        slots.reverse();
        slots.into_iter().for_each(|slot| self.arrange(slot));
    }
}

impl Queue {
    /// Returns true if suspects may be delivered to a group now.
    #[inline]
    pub fn offers_suspects(&self, group: usize) -> bool {
        self.logs.suspects(group) > 0 && !self.pause.takes && !self.groups.at(group).paused
    }

    /// Returns true if other messages get one attempt before the next suspect.
    fn lets_others_pass(&mut self, group: usize) -> bool {
        let waits = &mut self.groups.at_mut(group).waits;
        let allowed = std::mem::replace(&mut waits.before_suspects, BeforeSuspects::None);
        let Some(own) = self.priority_of_suspects(group) else { return false };
        let is_strict = self.options.priority == PriorityOrder::Strict;
        let has_turn = allowed == BeforeSuspects::Any;
        let goes_first = |priority: &usize| match priority.cmp(&own) {
            Ordering::Greater if is_strict => allowed != BeforeSuspects::None,
            Ordering::Less if is_strict => false,
            Ordering::Equal => has_turn && self.has_tenants(),
            _ => has_turn,
        };
        self.logs.urgent_first().filter(goes_first).any(|it| self.logs.at(it).ready(group) > 0)
    }

    /// Notes what may go before the next suspect after these messages were delivered.
    #[cold]
    pub(super) fn note_delivery_beside_suspects(&mut self, group: usize, pieces: &[Piece]) {
        let Some((first, own)) = pieces.first().zip(self.priority_of_suspects(group)) else {
            return;
        };
        let waits = &mut self.groups.at_mut(group).waits;
        if first.is_suspect() {
            waits.before_suspects = BeforeSuspects::Any;
        } else if priority_of(first.sequence) > own {
            waits.before_suspects = BeforeSuspects::Urgent;
        }
    }

    fn priority_of_suspects(&self, group: usize) -> Option<usize> {
        self.logs.urgent_first().find(|it| self.logs.at(*it).cursors.at(group).suspects() > 0)
    }

    /// Removes and returns a group's next suspect: the oldest one of the most urgent priority.
    fn next_suspect(&mut self, segments: &Segments, group: usize) -> Option<Piece> {
        let mut logs = self.logs.urgent_first();
        logs.find_map(|priority| {
            self.logs.at_mut(priority).cursors.at_mut(group).next_suspect(segments)
        })
    }
}
