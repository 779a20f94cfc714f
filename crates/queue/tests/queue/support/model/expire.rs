//! Events at a certain time: due messages, and the ends of leases, waits, delays and times to live.

use super::queue::{Due, Group, SCHEDULED, priority_of};
use super::{Kind, Model};
use crate::support::outcome::Outcome;
use crate::support::words::{Words, index_of};

/// Something that happens at a certain time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Event {
    /// A scheduled message is due.
    Due(usize, u64),
    /// The delay of a returned message is over.
    DelayOver(usize, String, u64),
    /// The waiting dead letters of a group are tried again.
    Letters(usize, String),
    /// The queue's own time to live has ended for an expired message that kept its place, so that
    /// its dead letter is tried again.
    RetriesExpired(usize, String, u64),
    /// The time to live of a message has ended.
    Expires(usize, u64),
    Lease(usize),
    /// A waiting take or held put has waited for its maximum time.
    Wait(usize),
    /// The rate of a subscription allows another message.
    Tokens(usize),
    /// A queue has been unused for too long.
    Idle(usize),
    /// From now on, the suspects of a group can be delivered to any consumer.
    Suspects(usize, String),
}

impl Model {
    /// All future events with their times, and past ones that were not applied yet, in order of
    /// time.
    pub fn events(&self) -> Vec<(u64, Event)> {
        let mut events = Vec::new();
        for (number, queue) in &self.queues {
            for (sequence, message) in &queue.messages {
                if let Some(due) = message.due {
                    let at = match due {
                        Due::Ns(ns) => ns,
                        Due::WallMs(ms) => self.clock.at_wall_ms(ms),
                    };
                    events.push((at, Event::Due(*number, *sequence)));
                }
                let waits = |group: &Group| {
                    group.pending.get(sequence).is_some_and(|pending| {
                        pending.lease.is_none()
                            && !(pending.retries_dead_letter && pending.delayed_until_ns.is_some())
                    })
                };
                if let Some(at) = message.expires_ns
                    && queue.groups.values().any(waits)
                {
                    events.push((at, Event::Expires(*number, *sequence)));
                }
            }
            for (name, group) in &queue.groups {
                let until_ns = self.suspects_until_ns(*number, name);
                if let Some(at) = until_ns.filter(|at| *at > self.clock.ns) {
                    events.push((at, Event::Suspects(*number, name.clone())));
                }
                if !group.letters().is_empty() {
                    events.push((group.letters_ns, Event::Letters(*number, name.clone())));
                }
                for (sequence, pending) in &group.pending {
                    if let (Some(at), None) = (pending.delayed_until_ns, pending.letter) {
                        events.push((at, Event::DelayOver(*number, name.clone(), *sequence)));
                    }
                    if pending.keeps_place && queue.options.ttl_ms > 0 {
                        let at = queue.messages[sequence].put_ns + queue.options.ttl_ms * 1_000_000;
                        events.push((at, Event::RetriesExpired(*number, name.clone(), *sequence)));
                    }
                }
            }
            if queue.options.idle_ms > 0 && !self.is_used(*number) {
                let at = queue.used_ns + queue.options.idle_ms * 1_000_000;
                events.push((at, Event::Idle(*number)));
            }
        }
        let leases = self.leases.iter().enumerate().filter(|(_, lease)| lease.alive);
        events.extend(leases.map(|(at, lease)| (lease.ends_ns, Event::Lease(at))));
        let requests = self.requests.iter().enumerate().filter(|(_, request)| !request.ended);
        events.extend(requests.filter_map(|(at, request)| match &request.kind {
            Kind::Take { ends_ns, .. } | Kind::Put { ends_ns, .. } => {
                Some((*ends_ns, Event::Wait(at)))
            }
            Kind::Subscription(subscription) => {
                subscription.next_token_ns().map(|at_ns| (at_ns, Event::Tokens(at)))
            }
        }));
        events.sort();
        events
    }

    /// Counts the scheduled messages that a step of the wall clock makes due, now or within 5 ms.
    pub fn due_by_step(&self, words: &Words<'_>) -> usize {
        let mut after = self.clock;
        after.run(words);
        let messages = self.queues.values().flat_map(|queue| queue.messages.values());
        let by_wall = messages.filter_map(|message| match message.due {
            Some(Due::WallMs(ms)) => Some(ms),
            _ => None,
        });
        by_wall.filter(|ms| *ms <= after.wall_ms + 5).count()
    }

    /// Applies all past events, in the order in which the store does.
    pub fn expire(&mut self) {
        loop {
            let past = self.events().into_iter().filter(|(at, _)| *at <= self.clock.ns);
            let order = |(at, event): &(u64, Event)| {
                // Messages that are due within the same tick of the clock are ordered by their
                // puts.
                let tick_ns = if matches!(event, Event::Due(..)) { 1 << 20 } else { 1 };
                // The queue's time to live is checked for one priority after the other.
                let at = if self.is_by_queue(*at, event) { u64::MAX } else { *at };
                (self.rank(event), at.div_ceil(tick_ns), self.turn(event), event.clone())
            };
            let Some((at, event)) = past.min_by_key(order) else { return };
            let used = self.queues_in_use();
            self.apply(event);
            self.update_turns_at(at);
            for number in used {
                if let Some(queue) = self.queues.get_mut(&number) {
                    queue.used_ns = queue.used_ns.max(at);
                }
            }
        }
    }

    /// Returns true if a message expires because of the time to live of its queue.
    fn is_by_queue(&self, at_ns: u64, event: &Event) -> bool {
        let Event::Expires(number, sequence) = event else { return false };
        let queue = self.queue(*number);
        at_ns == queue.messages[sequence].put_ns + queue.options.ttl_ms * 1_000_000
    }

    /// The order of leases that end at the same time, and of retries of dead letters.
    fn turn(&self, event: &Event) -> (usize, usize) {
        let shown = self.shown_order.get(event).copied().unwrap_or(usize::MAX);
        match event {
            Event::Lease(lease) => (shown, self.leases[*lease].timer_number),
            _ => (shown, 0),
        }
    }

    /// The order in which the store processes past events of different kinds.
    fn rank(&self, event: &Event) -> u8 {
        match event {
            Event::Due(number, sequence) => match self.queue(*number).messages[sequence].due {
                Some(Due::WallMs(_)) => 0,
                _ => 1,
            },
            Event::Expires(..) => 2,
            _ => 3,
        }
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Due(number, sequence) => self.come_due(number, sequence),
            Event::DelayOver(number, group, sequence) => {
                let group_state = self.queue_mut(number).group_mut(&group);
                group_state.pending.get_mut(&sequence).expect("the message is pending").end_delay();
                self.note_suspects(number, &group, &[sequence]);
            }
            Event::Letters(number, group) => self.send_letters(number, &group),
            Event::RetriesExpired(number, group, sequence) => {
                let group_state = self.queue_mut(number).group_mut(&group);
                group_state
                    .pending
                    .get_mut(&sequence)
                    .expect("the message is pending")
                    .notice_expiry();
            }
            Event::Expires(number, sequence) => {
                for group in self.queue(number).groups.keys().cloned().collect::<Vec<_>>() {
                    let group_state = self.queue(number).group(&group);
                    let pending = group_state.pending.get(&sequence);
                    if pending.is_some_and(|pending| {
                        pending.lease.is_none()
                            && !(pending.retries_dead_letter && pending.delayed_until_ns.is_some())
                    }) {
                        self.expire_message(number, &group, sequence);
                    }
                }
            }
            Event::Lease(lease) => self.run_out(lease),
            Event::Wait(request) => self.wait_is_over(request),
            Event::Tokens(_) | Event::Suspects(..) => {}
            Event::Idle(number) => {
                self.delete_queue(number);
            }
        }
    }

    fn come_due(&mut self, number: usize, sequence: u64) {
        assert_eq!(priority_of(sequence), SCHEDULED, "only scheduled messages become due");
        let message = self.queue_mut(number).messages.remove(&sequence);
        let message = message.expect("it was scheduled");
        self.enqueue(number, &message.spec);
    }

    /// Ends a waiting take or a held put as if its time were over.
    pub(super) fn cancel(&mut self, request: &str) -> Outcome {
        if let Some(index) = index_of(request, self.requests.len())
            && !self.requests[index].ended
            && !matches!(self.requests[index].kind, Kind::Subscription(_))
        {
            self.wait_is_over(index);
        }
        Outcome::ok()
    }

    fn wait_is_over(&mut self, request: usize) {
        if let Kind::Put { .. } = self.requests[request].kind {
            self.requests[request].ended = true;
            let number = self.requests[request].queue;
            let queue = self.queue_mut(number);
            queue.held.retain(|other| *other != request);
            queue.counts.add("refused", 0);
            self.due.push_back((request, Outcome::refused("QueueFull")));
        } else {
            self.remove_request(request);
            self.due.push_back((request, Outcome::Delivery(Default::default())));
        }
    }

    /// Returns true if a queue has messages, leases or waiting requests.
    pub(super) fn is_used(&self, number: usize) -> bool {
        let queue = self.queue(number);
        queue.messages.keys().any(|sequence| queue.is_live(*sequence))
            || !queue.held.is_empty()
            || queue.groups.values().any(|group| !group.turn.is_empty())
            || self.leases.iter().any(|lease| lease.alive && lease.queue == number)
    }
}
