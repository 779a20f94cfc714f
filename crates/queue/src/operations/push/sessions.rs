//! Pushes the messages of a session to the subscription that got the session's last message,
//! because that worker has the state of the session in memory. This subscription is the session's
//! home.
//!
//! A session orders its messages like a key, so only one of them can be delivered at a time. If a
//! message is selected for a subscription other than its home, it returns to the group. If the home
//! has credit, the message is ready again, and the home is served next. Otherwise the message is
//! delayed until the home has credit, or until it has waited so long that the session moves. Homes
//! are not stored on disk.

use ringway_protocol::request::Take;
use ringway_protocol::{QueueId, Rejection, SubscriptionId};

use crate::clock::Now;
use crate::limits::{REFUSED_WAIT_NS, SESSION_WAIT_NS};
use crate::log::changes::Change;
use crate::log::piece::Piece;
use crate::operations::take::Taken;
use crate::operations::turns::Turn;
use crate::state::groups::GroupSlot;
use crate::state::leases::Consumer;
use crate::state::selection::limits;
use crate::state::sessions::{Home, Waiting};
use crate::state::waits::Place;
use crate::store::Store;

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
                    Some((home, until_ns)) => {
                        next = next
                            .or(self.leave_for(home, until_ns, turn, one).map(|slot| (slot, one)))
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
        let job = (turn.id, turn.group, message.sequence);
        if let refusers @ [_, ..] = &self.refusals.of(job)[..] {
            let has_refused = refusers.contains(&self.subscriptions.id(index));
            let other = has_refused.then(|| self.other_pool(job, refusers))??;
            return Some((other, now.ns + REFUSED_WAIT_NS));
        }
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
    fn leave_for(&mut self, index: u32, until_ns: u64, turn: Turn, one: Piece) -> Option<u32> {
        let slot = self.subscriptions[index].wait;
        let holder = GroupSlot { slot: turn.id.slot() as u32, group: turn.group };
        if self.waits[slot].place == Place::Turn {
            self.put_back(holder, one);
            return Some(slot);
        }
        self.delay(holder, one, until_ns, false);
        self.make_hungry(slot);
        let waiting = Waiting { queue: turn.id, group: turn.group, until_ns };
        self.sessions.waiting.insert((self.subscriptions.id(index), one.sequence), waiting);
        None
    }

    /// Makes a message ready again. Its key stays busy.
    fn put_back(&mut self, GroupSlot { slot, group }: GroupSlot, one: Piece) {
        self.catalog.at_mut(slot).logs.of_mut(one.sequence).cursors.at_mut(group).give_back(one);
        let change = Change::Ready { queue: slot, group: group as u16, messages: one };
        self.segments.changes.record(|| change);
    }

    /// Makes waiting messages ready if their subscription has credit for them or has ended.
    #[cold]
    pub(crate) fn release_waiting(&mut self, now: Now) {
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
    pub(crate) fn release_waiting_of(&mut self, queue: QueueId) {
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
        self.put_back(GroupSlot { slot: id.slot() as u32, group }, one);
        self.offer(id, group);
        true
    }
}
