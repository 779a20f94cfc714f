//! Records copies of messages: where each one is stored, and its deliveries.

use super::event::{Delivered, Letter, Taken, Traits};
use super::state::{Copy, Delivery, Latest, Lease, SCHEDULED, StepBack, band, line};
use super::{Checker, Verdict};

/// The request that a delivery answers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Source {
    pub connection: u64,
    pub queue: u64,
    pub group: u32,
    pub for_good: bool,
    /// The index of the subscription that the delivery was pushed to.
    pub push: Option<usize>,
    /// The request's position among all requests.
    pub order: u64,
    /// True if the request waits for messages: a take that may wait, or a subscription.
    pub waits: bool,
}

impl Checker {
    /// Returns the copy at a sequence, and records it if it is new. Reports a violation and returns
    /// `None` if the sequence belongs to another message.
    pub(super) fn copy(&mut self, queue: u64, sequence: u64, message: u64) -> Option<usize> {
        let new = self.copies.len();
        let known = self.queue(queue);
        let copy = *known.copies.entry(sequence).or_insert(new);
        if copy == new {
            known.holdings.entry(message).or_default().copies.push(new);
            self.copies.push(Copy { queue, sequence, message, ..Copy::default() });
            let priority = self.messages.entry(message).or_default().traits.priority;
            if band(sequence) != u64::from(priority) {
                let sentence = format!(
                    "message {message} of priority {priority} stands at sequence {sequence:#x}"
                );
                self.violation(Verdict::Order, sentence);
            }
        }
        let stored = self.copies[copy].message;
        if stored != message {
            let sentence = format!(
                "sequence {sequence} of queue {queue:#x} is message {stored} and message {message}"
            );
            self.violation(Verdict::Phantom, sentence);
            return None;
        }
        Some(copy)
    }

    /// Records a delivery and its lease, and checks each message.
    pub(super) fn delivered(
        &mut self,
        source: Source,
        asked_ns: u64,
        seen_ns: u64,
        delivery: &Delivered,
    ) {
        let Source { connection, queue, group, for_good, push, .. } = source;
        let (lease, deliveries) = (self.leases.len(), self.deliveries.len());
        let mut messages = Vec::with_capacity(delivery.messages.len());
        for (index, &taken) in delivery.messages.iter().enumerate() {
            let Some(copy) = self.delivered_copy(queue, taken) else {
                messages.push(None);
                continue;
            };
            self.first_in_order(source, taken);
            let course = self.copies[copy].courses.entry(group).or_default();
            let count = taken.deliveries;
            if course.iter().any(|before| self.deliveries[*before].count == count) {
                let sequence = taken.sequence;
                let sentence = format!("delivery {count} of sequence {sequence} was seen twice");
                self.violation(Verdict::Duplicate, sentence);
                messages.push(None);
                continue;
            }
            let place = self.deliveries.len();
            course.push(place);
            messages.push(Some(place));
            self.deliveries.push(Delivery {
                copy,
                count,
                connection,
                asked_ns,
                began_ns: asked_ns,
                seen_ns,
                lease: (!for_good).then_some(lease),
                first: index == 0,
                subscription: push,
                ..Delivery::default()
            });
        }
        if let Some(push) = push {
            self.subscriptions[push].deliveries.extend(messages.iter().flatten());
        }
        let began_ns = self.began_ns((connection, queue), asked_ns, &messages);
        self.deliveries[deliveries..].iter_mut().for_each(|one| one.began_ns = began_ns);
        if for_good {
            return;
        }
        let until_ns = began_ns + u64::from(delivery.lease_ms) * 1_000_000;
        self.leases.push(Lease { messages, until_ns, cut_ns: u64::MAX });
        if delivery.messages.is_empty() {
            return;
        }
        let name = (queue, delivery.lease);
        if self.lease_names.insert(name, lease).is_some() || delivery.lease == 0 {
            let sentence = format!("lease {:#x} was given to two takes", delivery.lease);
            self.violation(Verdict::Reply, sentence);
        }
    }

    /// Records that a take may have waited at all parts of a spread queue. Its reply contains the
    /// messages of one part. Messages that other parts had for it went back to their queue: those
    /// deliveries do not count, and the messages are delivered before all others.
    pub(super) fn waited_at_parts(&mut self, queue: u64, group: u32, during: (u64, u64)) {
        let queue = self.queue(queue);
        if queue.facts.is_spread() {
            let parts = u64::from(queue.facts.spread);
            let group = queue.groups.entry(group).or_default();
            group.takes_unseen = group.takes_unseen.saturating_add(parts);
            group.unseen.push(during);
        }
    }

    /// Returns the earliest time at which messages can have been leased together. They were leased
    /// after they had been requested and put. They were also leased after the latest take from this
    /// queue to which this connection received messages earlier, unless the queue is spread over
    /// several shards.
    fn began_ns(&self, of: (u64, u64), asked_ns: u64, messages: &[Option<usize>]) -> u64 {
        let (connection, queue) = of;
        let one_shard = !self.queues.get(&queue).is_some_and(|queue| queue.facts.is_spread());
        let heard_ns = self.connections[&connection].heard_ns.get(&queue).copied();
        let heard_ns = heard_ns.filter(|_| one_shard);
        let copies = messages.iter().flatten().map(|at| &self.copies[self.deliveries[*at].copy]);
        let put_ns = copies.map(|copy| self.stored_between(copy).0);
        put_ns.chain(heard_ns).fold(asked_ns, u64::max)
    }

    /// Checks that a connection receives new messages in the order of their queue. Messages with a
    /// key are exempt, because they may have to wait for other messages with that key.
    ///
    /// The server serves waiting requests before later requests that do not wait, but may answer
    /// them afterwards. So a waiting request may return older messages than a later request has
    /// returned. (A take that finds messages leaves the first ones to waiting takes, which may end
    /// without them.)
    ///
    /// A delivery that did not reach its consumer does not count, and its messages are delivered
    /// first again. So each take whose reply was lost allows one message out of order. The number
    /// of these takes is known only at the end, so this function records the messages, and
    /// [`Checker::first_seen_in_order`] judges them.
    fn first_in_order(&mut self, source: Source, taken: Taken) {
        let Some(message) = taken.message else { return };
        let Traits { key, tenant, .. } = self.messages[&message].traits;
        if taken.deliveries != 1 || key.is_some() || tenant.is_some() {
            return;
        }
        let Source { connection, queue, group, order, waits, push, .. } = source;
        let line = (queue, group, line(taken.sequence));
        // The replies to such takes can pass each other.
        let waits = waits || self.queue(queue).facts.spread > 1;
        let from = self.connections.entry(connection).or_default();
        let latest = Latest { sequence: taken.sequence, order, pushed: push.is_some() };
        let Some(before) = from.last_first.insert(line, latest) else { return };
        if before.sequence >= taken.sequence && !(waits && order < before.order) {
            let step = StepBack { sequence: taken.sequence, after_a_push: before.pushed };
            from.steps_back.entry(line).or_default().push(step);
        }
    }

    /// Checks the messages that a browse has returned: each of them was put, and is stored where
    /// the browse says.
    pub(super) fn shown(&mut self, queue: u64, messages: Vec<Taken>) {
        for taken in messages {
            if band(taken.sequence) != SCHEDULED {
                self.delivered_copy(queue, taken);
                continue;
            }
            let holding = taken.message.map(|it| self.queue(queue).holdings.contains_key(&it));
            if holding != Some(true) {
                let sequence = taken.sequence;
                let sentence = format!("{sequence:#x} of queue {queue:#x} was never scheduled so");
                self.violation(Verdict::Phantom, sentence);
            }
        }
    }

    fn delivered_copy(&mut self, queue: u64, taken: Taken) -> Option<usize> {
        let Taken { sequence, message, traits, letter, .. } = taken;
        let sent = message.and_then(|message| self.messages.get(&message));
        let (Some(message), Some(sent)) = (message, sent.filter(|sent| sent.sent)) else {
            let sentence = format!("sequence {sequence} of queue {queue:#x} was never sent so");
            self.violation(Verdict::Phantom, sentence);
            return None;
        };
        let (sent, moved) = (sent.traits, self.has_moved(queue));
        // A dead letter or a moved message may differ in its delay, its time to live and its
        // deduplication id.
        let alike = |traits: &Traits| {
            let Traits { due, ttl_ms, deduplication, .. } = *traits;
            let rest = Traits { due, ttl_ms, deduplication, ..sent };
            *traits == sent || (moved || letter.is_some()) && *traits == rest
        };
        if let Some(traits) = traits.filter(|traits| !alike(traits)) {
            let sentence = format!("message {message} came with {traits:?}, not with {sent:?}");
            self.violation(Verdict::Phantom, sentence);
        }
        if band(sequence) == SCHEDULED {
            let sentence = format!("message {message} was delivered while it was scheduled");
            self.violation(Verdict::Early, sentence);
        }
        let new = !self.queue(queue).copies.contains_key(&sequence);
        if let (Some(letter), true) = (letter, new) {
            self.died(queue, message, letter);
        }
        self.copy(queue, sequence, message)
    }

    /// Returns true if messages may have been moved to a queue, or to a queue whose dead letters it
    /// receives.
    fn has_moved(&self, queue: u64) -> bool {
        let origins = &self.queues[&queue].origins;
        let mut queues = origins.iter().chain([&queue]).filter_map(|queue| self.queues.get(queue));
        queues.any(|queue| !queue.moved_from.is_empty())
    }

    /// Records a dead letter that is seen for the first time.
    fn died(&mut self, dead: u64, message: u64, letter: Letter) {
        let origin = match &self.origins_of(dead, message, &letter)[..] {
            [] => return,
            [origin] => *origin,
            several => {
                // The letter's sequence may belong to any of these queues.
                for origin in several.iter().copied() {
                    if let Some(holding) = self.queue(origin).holdings.get_mut(&message) {
                        holding.letters_shared += 1;
                    }
                }
                return;
            }
        };
        if let Some(copy) = self.copy(origin, letter.sequence, message) {
            self.copies[copy].letters.push(letter);
        }
    }

    /// Returns true if a publish without a reply may have stored a message in a queue. If the queue
    /// was bound after the request, it has no holding for the message before the history ends.
    fn may_be_published(&self, queue: u64, message: u64) -> bool {
        let is_bound = |topic| self.topics.get(topic).is_some_and(|it| it.contains_key(&queue));
        self.unseen_publishes.iter().any(|it| it.messages.contains(&message) && is_bound(&it.topic))
    }

    /// Returns the queues that a dead letter may come from. Several queues may have had the name of
    /// its queue, one after the other.
    fn origins_of(&self, dead: u64, message: u64, letter: &Letter) -> Vec<u64> {
        let known =
            |origin: &u64| Some(&self.copies[*self.queues[origin].copies.get(&letter.sequence)?]);
        let (mut there, mut may_be) = (Vec::new(), Vec::new());
        for origin in self.queues[&dead].origins.iter().filter(|it| self.queues.contains_key(it)) {
            let queue = &self.queues[origin];
            match known(origin) {
                Some(copy) if copy.message == message => there.push((*origin, copy)),
                Some(_) => {}
                None if queue.holdings.contains_key(&message) => may_be.push(*origin),
                None if !queue.moved_from.is_empty() => may_be.push(*origin),
                None if self.may_be_published(*origin, message) => may_be.push(*origin),
                None => {}
            }
        }
        // Several queues may have stored the message at the same sequence. Prefer one where the
        // stated reason is possible, then the one with the fewest dead letters, then one that a
        // consumer has received.
        there.sort_by_key(|(_, copy)| {
            (!self.may_have_died(copy, letter), copy.letters.len(), copy.courses.is_empty())
        });
        match there.first() {
            Some((origin, copy)) if may_be.is_empty() || self.may_have_died(copy, letter) => {
                vec![*origin]
            }
            _ => may_be,
        }
    }
}
