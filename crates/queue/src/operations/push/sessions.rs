//! Pushes the messages of a session to the subscription that got the session's last message,
//! because that worker has the state of the session in memory. This subscription is the session's
//! home.
//!
//! A session orders its messages like a key, so only one of them can be delivered at a time. If a
//! message is selected for a subscription other than its home, it returns to the group. If the home
//! has credit, the message is ready again, and the home is served next. Otherwise the message is
//! delayed until the home has credit, ends, or gives its sessions up.
//!
//! A delivery tells a pool whether its jobs continue their sessions there. Homes are not stored on
//! disk, and a session without a known home continues nowhere.

use ringway_protocol::options::CONTINUING_LEASE_MS;
use ringway_protocol::request::Take;
use ringway_protocol::{QueueId, Rejection, SubscriptionId};

use crate::clock::Now;
use crate::limits::{REFUSED_WAIT_NS, SESSION_STAY_NS, SESSION_WAIT_NS};
use crate::log::changes::Change;
use crate::log::piece::Piece;
use crate::operations::take::Taken;
use crate::operations::turns::Turn;
use crate::state::groups::GroupSlot;
use crate::state::leases::Consumer;
use crate::state::selection::limits;
use crate::state::sessions::{Home, Waiting, hash_of_session};
use crate::state::waits::Place;
use crate::store::Store;

/// Where a selected message goes.
enum Destination {
    ThisDelivery,
    /// It differs from the other messages in whether it continues its session.
    NextDelivery,
    /// The subscription with this index.
    Other(u32, Waiting),
}

impl Store {
    /// Delivers messages to the subscription `index`, except messages of sessions whose home is
    /// another subscription, and jobs that it has [refused](super::refusing).
    pub(crate) fn deliver_by_home(
        &mut self,
        take: &Take,
        turn: Turn,
        index: u32,
        consumer: Consumer,
        now: Now,
        taken: &mut Taken,
    ) -> Result<(), Rejection> {
        let (queue, limits) = (self.catalog.get_mut(turn.id)?, limits(take, take.messages_max));
        let holder = GroupSlot { slot: turn.id.slot() as u32, group: turn.group };
        queue.collect(turn.group, &mut self.segments, limits, now, &mut self.selection);
        if !self.selection.expired.is_empty() {
            self.look_behind_expired(take, turn.group, limits, now)?;
        }
        self.end_abandoned_calls(holder, now);
        let (mut own, mut next, mut continues) = (Vec::new(), None, None);
        for mut rest in std::mem::take(&mut self.selection.pieces) {
            // The delivery counts only for the messages that stay in the selection, so undo it for
            // now.
            rest.deliveries -= 1;
            while rest.count > 0 {
                let one = rest.split_front(1, self.segments[rest.segment].span(rest.offset, 1));
                match self.destination(turn, index, &one, &mut continues, now) {
                    Destination::ThisDelivery => own.push(one),
                    Destination::NextDelivery => self.put_back(holder, one),
                    Destination::Other(home, waiting) => {
                        next = next.or(self.leave_for(home, waiting, one).map(|slot| (slot, one)));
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
        self.hand_out_unchecked(take, turn.group, None, consumer, now, taken)?;
        if continues == Some(true) {
            taken.lease_ms = CONTINUING_LEASE_MS;
        }
        Ok(())
    }

    /// Decides whether the subscription `index` gets a message now, and then makes it the home of
    /// the message's session. `continues` is what the delivery will say about its sessions.
    fn destination(
        &mut self,
        turn: Turn,
        index: u32,
        message: &Piece,
        continues: &mut Option<bool>,
        now: Now,
    ) -> Destination {
        let waiting = |until_ns, is_overdue| Waiting {
            queue: turn.id,
            group: turn.group,
            until_ns,
            is_overdue,
        };
        let (job, here) = ((turn.id, turn.group, message.sequence), self.subscriptions.id(index));
        let refusers = self.refusals.of(job);
        if refusers.contains(&here)
            && let Some(other) = self.other_pool(job, &refusers)
        {
            return Destination::Other(other, waiting(now.ns + REFUSED_WAIT_NS, false));
        }
        let Some(session) = self.segments.traits_of(message).session() else {
            return Destination::ThisDelivery;
        };
        let new = Home { subscription: here, moves_ns: None, is_warm: false, was_warm: false };
        let home = self.sessions.home(hash_of_session(turn.id, turn.group, session), new);
        if home.subscription != here
            && refusers.is_empty()
            && let Some(other) = self.subscriptions.find(home.subscription)
            && let wait = &self.waits[self.subscriptions[other].wait]
            && (wait.queue, wait.group) == (turn.id.slot() as u32, turn.group as u16)
        {
            let moves_ns = *home.moves_ns.get_or_insert(now.ns + SESSION_WAIT_NS);
            if wait.place == Place::Turn || now.ns < moves_ns {
                return Destination::Other(other, waiting(moves_ns, false));
            }
            if wait.place != Place::Standby && self.subscriptions[other].keeps_sessions() {
                let pause_ns = (now.ns - moves_ns + SESSION_WAIT_NS).min(SESSION_STAY_NS);
                return Destination::Other(other, waiting(now.ns + pause_ns, true));
            }
        }
        let is_pool = self.subscriptions[index].lease_ms > CONTINUING_LEASE_MS
            && self.subscriptions[index].is_pool;
        let was_warm = is_pool && home.subscription == here && home.is_warm;
        if *continues.get_or_insert(was_warm) != was_warm {
            return Destination::NextDelivery;
        }
        *home = Home { is_warm: true, was_warm, ..new };
        Destination::ThisDelivery
    }

    /// Notes that the homes of these messages' sessions have not done them. A message that has not
    /// begun leaves its session as it was.
    #[cold]
    pub(crate) fn interrupt_sessions(&mut self, holder: GroupSlot, piece: Piece, has_begun: bool) {
        let queue = self.catalog.at(holder.slot);
        if queue.keys.as_deref().is_none_or(|keys| !keys.has_sessions) {
            return;
        }
        self.segments[piece.segment].for_each_traits(piece, |_, traits| {
            let session = traits.session().map(|it| hash_of_session(queue.id, holder.group, it));
            if let Some(home) = session.and_then(|it| self.sessions.find_mut(it)) {
                home.was_warm &= !has_begun;
                home.is_warm = home.was_warm;
            }
        });
    }

    /// Returns true if a delayed message only waits for the home of its session.
    pub(crate) fn awaits_home(&self, queue: QueueId, group: usize, one: &Piece) -> bool {
        let session = self.segments.traits_of(one).session();
        let home = session.and_then(|it| self.sessions.find(hash_of_session(queue, group, it)));
        home.is_some_and(|it| self.sessions.waiting.contains_key(&(it.subscription, one.sequence)))
    }

    /// Gives a selected message back to its group, so that the subscription `index` gets it.
    /// Returns the slot of that subscription's waiting request if it can be served now.
    fn leave_for(&mut self, index: u32, waiting: Waiting, one: Piece) -> Option<u32> {
        let slot = self.subscriptions[index].wait;
        let holder = GroupSlot { slot: waiting.queue.slot() as u32, group: waiting.group };
        if self.waits[slot].place == Place::Turn {
            self.put_back(holder, one);
            return Some(slot);
        }
        self.delay(holder, one, waiting.until_ns, false);
        self.make_hungry(slot);
        self.sessions.waiting.insert((self.subscriptions.id(index), one.sequence), waiting);
        None
    }

    /// Makes a message ready again. Its key stays busy.
    fn put_back(&mut self, GroupSlot { slot, group }: GroupSlot, one: Piece) {
        self.catalog.at_mut(slot).logs.of_mut(one.sequence).cursors.at_mut(group).give_back(one);
        let change = Change::Ready { queue: slot, group: group as u16, messages: one };
        self.segments.changes.record(|| change);
    }

    /// Makes waiting messages ready if their subscription has credit, has ended or gives them up.
    #[cold]
    pub(crate) fn release_waiting(&mut self, now: Now) {
        let mut from = SubscriptionId(0);
        while let Some(((id, _), _)) = self.sessions.waiting.range((from, 0)..).next() {
            let id = *id;
            let home = self.subscriptions.find(id).map(|index| &self.subscriptions[index]);
            let mut wanted = home.map_or(u32::MAX, |home| self.waits[home.wait].wanted);
            let gives_up = home.is_some_and(|home| !home.keeps_sessions());
            while let Some((key, waiting)) = self.sessions.waiting.range((id, 0)..=(id, !0)).next()
                && (wanted > 0 || waiting.until_ns <= now.ns || waiting.is_overdue && gives_up)
            {
                wanted = wanted.saturating_sub(self.end_wait(*key, now.ns).into());
            }
            let Some(next) = id.0.checked_add(1) else { return };
            from = SubscriptionId(next);
        }
    }

    /// Makes all messages of a queue ready that wait for their subscriptions.
    pub(crate) fn release_waiting_of(&mut self, queue: QueueId) {
        let of_queue = self.sessions.waiting.iter().filter(|(_, waiting)| waiting.queue == queue);
        for key in of_queue.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.end_wait(key, self.uses.clock_ns);
        }
    }

    /// Ends the wait of a message. Returns false if its delay had ended before.
    fn end_wait(&mut self, key: (SubscriptionId, u64), now_ns: u64) -> bool {
        let waiting = self.sessions.waiting.remove(&key).filter(|it| it.until_ns > now_ns);
        let Some(Waiting { queue: id, group, until_ns, .. }) = waiting else { return false };
        let queue = self.catalog.get_mut(id).ok().filter(|queue| queue.groups.get(group).is_some());
        let delayed = queue.and_then(|queue| queue.groups.at_mut(group).delayed.as_deref_mut());
        let delayed = delayed.filter(|it| it.from(key.1).next().is_some_and(|it| it.1 == until_ns));
        let Some(one) = delayed.and_then(|delayed| delayed.remove(&self.segments, key.1)) else {
            return false;
        };
        self.put_back(GroupSlot { slot: id.slot() as u32, group }, one);
        self.offer(id, group);
        true
    }
}
