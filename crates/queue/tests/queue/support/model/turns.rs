//! The order in which waiting takes and subscriptions are served, and their credit.

use super::deliver::{MESSAGES_MAX, Terms};
use super::settle::ReturnReason;
use super::{Kind, Model, Result, Subscription, WaitingRequest};
use crate::support::outcome::Outcome;
use crate::support::words::{Words, index_of};

/// Byte credit of a subscription that specifies none.
const BYTES_DEFAULT: u64 = 256 << 10;
/// The tokens that one message of a limited rate uses: the nanoseconds of a second.
const TOKEN: u64 = 1_000_000_000;

impl Subscription {
    /// Number of messages that its credit allows in the next delivery, without its rate.
    pub fn wants(&self) -> u64 {
        if self.bytes >= self.bytes_max {
            return 0;
        }
        self.messages_max.saturating_sub(self.messages).min(self.batch_max)
    }

    /// Number of messages that its rate allows now.
    pub fn allowed(&self) -> u64 {
        if self.rate == 0 { u64::MAX } else { self.tokens / TOKEN }
    }

    /// Adds the tokens of the time that has passed, up to a tenth of a second's worth.
    pub fn fill(&mut self, now_ns: u64) {
        let burst = (self.rate / 10).max(1) * TOKEN;
        let gathered = now_ns.saturating_sub(self.filled_ns).saturating_mul(self.rate);
        self.tokens = self.tokens.saturating_add(gathered).min(burst);
        self.filled_ns = self.filled_ns.max(now_ns);
    }

    /// The time at which its rate allows the next message, or `None` if it allows one now.
    pub fn next_token_ns(&self) -> Option<u64> {
        let missing = (self.allowed() == 0).then(|| TOKEN - self.tokens)?;
        Some(self.filled_ns + missing.div_ceil(self.rate))
    }
}

impl Model {
    pub(super) fn subscribe(&mut self, words: &Words<'_>) -> Result<Outcome> {
        let (number, group) = self.queue_and_group(words)?;
        let options = self.queue(number).options;
        let (credit, rate) = (words.number("credit", 100), words.number("rate", 0));
        let batch_max = words.number("batch", 0);
        let lease_ms = words.ms("lease", 0);
        if !(1..=65_536).contains(&credit) || batch_max > 4096 || lease_ms > 12 * 3_600_000 {
            return Err("InvalidOption");
        }
        let client = words.client();
        self.subscriptions.push(self.requests.len());
        let bytes_max = match words.number("bytes", 0) {
            0 => BYTES_DEFAULT,
            bytes => bytes,
        };
        let burst = if rate == 0 { u64::MAX } else { (rate / 10).max(1) };
        let batch_max = if batch_max == 0 { MESSAGES_MAX } else { batch_max };
        let subscription = Subscription {
            number: self.subscriptions.len(),
            messages_max: credit,
            bytes_max,
            messages: 0,
            bytes: 0,
            batch_max: batch_max.min(burst),
            lease_ms: if lease_ms == 0 { options.lease_ms } else { lease_ms },
            rate,
            tokens: (rate / 10).max(1) * TOKEN,
            filled_ns: self.clock.ns,
            began_ns: self.clock.ns,
            pushed: 0,
            settled: Vec::new(),
        };
        let kind = Kind::Subscription(subscription);
        self.requests.push(WaitingRequest::new(client, number, group.clone(), kind));
        let request = self.requests.len() - 1;
        self.queue_mut(number).group_mut(&group).turn.push_back(request);
        self.may_take(number, &group, client);
        Ok(Outcome::text(format!("subscription {}", self.subscriptions.len())))
    }

    /// The request of the subscription that a command names.
    fn subscription(&self, words: &Words<'_>) -> Result<usize> {
        let number = self.queue_number(words.word(0))?;
        let index = index_of(words.word(1), self.subscriptions.len());
        let request = index.map(|index| self.subscriptions[index]);
        let live = |request: &usize| {
            !self.requests[*request].ended && self.requests[*request].queue == number
        };
        request.filter(live).ok_or("NoSuchLease")
    }

    pub(super) fn credit(&mut self, words: &Words<'_>) -> Result<Outcome> {
        let request = self.subscription(words)?;
        if let Kind::Subscription(subscription) = &mut self.requests[request].kind {
            subscription.messages_max = words.word(2).parse().expect("a number of messages");
            subscription.bytes_max = match words.number("bytes", 0) {
                0 => BYTES_DEFAULT,
                bytes => bytes,
            };
        }
        Ok(Outcome::ok())
    }

    pub(super) fn unsubscribe(&mut self, words: &Words<'_>) -> Result<Outcome> {
        let request = self.subscription(words)?;
        let came_back = self.end_subscription(request, ReturnReason::Now);
        Ok(Outcome::text(came_back))
    }

    /// Ends a subscription and returns its unsettled messages. The result is their number.
    fn end_subscription(&mut self, request: usize, reason: ReturnReason) -> usize {
        self.remove_request(request);
        let held = |lease: &usize| {
            self.leases[*lease].alive && self.leases[*lease].subscription == Some(request)
        };
        let leases: Vec<_> = (0..self.leases.len()).filter(held).collect();
        leases.into_iter().map(|lease| self.end_lease(lease, reason)).sum()
    }

    /// Removes a request from the order of its group. If its client was the single active consumer
    /// and has no other requests, the next consumer can become active.
    pub(super) fn remove_request(&mut self, request: usize) {
        self.requests[request].ended = true;
        let WaitingRequest { client, queue, group, .. } = &self.requests[request];
        let (client, number, group) = (*client, *queue, group.clone());
        let Some(queue) = self.queues.get_mut(&number) else { return };
        let Some(group_state) = queue.groups.get_mut(&group) else { return };
        group_state.turn.retain(|other| *other != request);
        let stays = group_state.turn.iter().any(|other| self.requests[*other].client == client);
        if matches!(self.requests[request].kind, Kind::Subscription(_)) && !stays {
            group_state.active_leaves = group_state.active == Some(client);
            self.replace_leaving_consumer(number, &group);
        }
    }

    /// Ends all requests of a closed connection.
    pub(super) fn forget(&mut self, client: char) -> Outcome {
        self.due.retain(|(request, _)| self.requests[*request].client != client);
        // The store ends the latest request first, which the order of dead letters shows.
        for request in (0..self.requests.len()).rev() {
            if self.requests[request].client != client || self.requests[request].ended {
                continue;
            }
            match self.requests[request].kind {
                Kind::Subscription(_) => {
                    self.end_subscription(request, ReturnReason::Lost);
                }
                Kind::Take { .. } => self.remove_request(request),
                Kind::Put { .. } => {
                    self.requests[request].ended = true;
                    let number = self.requests[request].queue;
                    if let Some(queue) = self.queues.get_mut(&number) {
                        queue.held.retain(|other| *other != request);
                    }
                }
            }
        }
        for number in self.queues.keys().copied().collect::<Vec<_>>() {
            for group in self.queue(number).groups.keys().cloned().collect::<Vec<_>>() {
                self.replace_active_consumer(number, &group, client);
            }
        }
        Outcome::ok()
    }

    /// Moves each request that can be served from now on, or no longer, to the end of the order.
    pub(super) fn update_turns(&mut self) {
        self.update_turns_at(self.clock.ns);
    }

    /// Like [`Self::update_turns`], for an earlier time.
    pub(super) fn update_turns_at(&mut self, at_ns: u64) {
        let excluded = |model: &Self, at: usize| {
            model.is_withheld(model.requests[at].client, model.requests[at].queue)
        };
        let excluded: Vec<bool> = (0..self.requests.len()).map(|at| excluded(self, at)).collect();
        let Self { queues, requests, .. } = self;
        for request in requests.iter_mut() {
            if let Kind::Subscription(subscription) = &mut request.kind {
                subscription.fill(at_ns);
            }
        }
        for group in queues.values_mut().flat_map(|queue| queue.groups.values_mut()) {
            let (active, single) = (group.active, group.single_active);
            let changes = |request: &usize| {
                let WaitingRequest { client, kind, in_turn, .. } = &requests[*request];
                let served = !single || active == Some(*client);
                let able = match kind {
                    Kind::Subscription(subscription) => {
                        subscription.wants() > 0 && subscription.allowed() > 0
                    }
                    _ => true,
                };
                (served && able && !excluded[*request]) != *in_turn
            };
            let mut changed: Vec<_> = group.turn.iter().copied().filter(changes).collect();
            // Requests that changed only because of a suspect are ordered by the time of the
            // request.
            if changed.iter().all(|request| excluded[*request] != requests[*request].excluded) {
                changed.sort_unstable();
            }
            group.turn.retain(|request| !changed.contains(request));
            for request in changed {
                requests[request].in_turn = !requests[request].in_turn;
                group.turn.push_back(request);
            }
        }
        requests
            .iter_mut()
            .zip(excluded)
            .for_each(|(request, excluded)| request.excluded = excluded);
    }

    /// The requests of a group that would be served if there were messages, in order.
    pub(super) fn in_turn(&self, number: usize, group: &str) -> impl Iterator<Item = usize> {
        let turn = self.queue(number).group(group).turn.iter().copied();
        turn.filter(|request| self.requests[*request].in_turn)
    }

    /// Number of messages that these requests could get.
    pub(super) fn wanted(&self, number: usize, group: &str) -> u64 {
        let terms = |request: usize| {
            Terms::of(&self.requests[request].kind, request, self.requests[request].client)
        };
        self.in_turn(number, group).map(|request| terms(request).messages_max).sum()
    }

    /// The next request of a group for which there is a message.
    fn next_in_turn(&self, number: usize, group: &str) -> Option<usize> {
        let queue = self.queue(number);
        let group_state = queue.group(group);
        let nothing = queue.choose(group, 1, u64::MAX, None).is_empty();
        if nothing || group_state.paused || queue.pauses_takes {
            return None;
        }
        let request = self.in_turn(number, group).next()?;
        let full = self.leases_alive() >= self.limits.leases_max;
        let pushes = matches!(self.requests[request].kind, Kind::Subscription(_));
        (!full || !pushes).then_some(request)
    }

    /// The limits of the next delivery. If there are too few messages for all requests, each one
    /// gets an equal part, and what the others do not need.
    fn terms_in_turn(&mut self, number: usize, group: &str, request: usize) -> Terms {
        let client = self.requests[request].client;
        let mut terms = Terms::of(&self.requests[request].kind, request, client);
        let count = self.in_turn(number, group).count();
        let round = &mut self.queue_mut(number).group_mut(group).round;
        if *round == 0 || *round > count {
            *round = count;
        }
        let round = *round as u64;
        let ready = self.queue(number).choose(group, u64::MAX, u64::MAX, None).len() as u64;
        let wanted = self.wanted(number, group);
        if ready < wanted {
            let part = ready.div_ceil(round);
            let rest = ready.saturating_sub(wanted - terms.messages_max);
            terms.fair_share = terms.messages_max.min(part.max(rest));
        }
        if let Kind::Subscription(subscription) = &self.requests[request].kind {
            terms.messages_max = terms.messages_max.min(subscription.allowed());
            terms.fair_share = terms.fair_share.min(subscription.allowed());
        }
        terms
    }

    /// All answers that can be given now: first those that are ready, then deliveries in turn. If
    /// the real outcome is given, its order is checked and followed.
    pub(super) fn answers(&mut self, real: Option<&Outcome>) -> Outcome {
        self.admit_held();
        self.update_turns();
        let real = match real {
            Some(Outcome::Answers(real)) => Some(real),
            _ => None,
        };
        let mut answers = Vec::new();
        loop {
            let follow = real.and_then(|real| real.get(answers.len()));
            let answer = self.next_due(follow).or_else(|| self.serve(follow));
            let Some((request, outcome)) = answer else { break };
            answers.push((self.client_name(request), request, outcome));
            self.admit_held();
            self.update_turns();
        }
        Outcome::Answers(answers)
    }

    /// The next answer that is ready. The store may answer requests of different queues in any
    /// order, and also those of a deleted queue or group.
    fn next_due(&mut self, real: Option<&(String, usize, Outcome)>) -> Option<(usize, Outcome)> {
        let queue = |request: usize| self.requests[request].queue;
        let gone = |outcome: &Outcome| {
            ["NoSuchQueue", "NoSuchGroup"].iter().any(|code| *outcome == Outcome::refused(code))
        };
        let really = real.and_then(|(_, request, _)| {
            let at = self.due.iter().position(|(other, _)| other == request)?;
            let mut before = self.due.range(..at);
            let first = before.all(|(other, outcome)| {
                queue(*other) != queue(*request) || gone(outcome) && gone(&self.due[at].1)
            });
            first.then_some(at)
        });
        self.due.remove(really.unwrap_or(0))
    }

    /// The name of a waiting request in outcomes: its client, and the number of a subscription.
    fn client_name(&self, request: usize) -> String {
        let WaitingRequest { client, kind, .. } = &self.requests[request];
        match kind {
            Kind::Subscription(subscription) => format!("{client}/{}", subscription.number),
            _ => client.to_string(),
        }
    }

    /// Serves one request: the one that the store has served, if that is allowed. Otherwise it
    /// belongs to the group that was served longest ago.
    fn serve(&mut self, real: Option<&(String, usize, Outcome)>) -> Option<(usize, Outcome)> {
        let places = self.queues.iter().flat_map(|(number, queue)| {
            queue.groups.iter().map(|(name, group)| (group.served_at, *number, name.clone()))
        });
        let mut places: Vec<_> = places.collect();
        places.sort();
        let full = self.leases_alive() >= self.limits.leases_max;
        let able = places.into_iter().filter_map(|(_, number, group)| {
            let is_passed = real.is_some_and(|(_, request, outcome)| {
                self.next_in_turn(number, &group) == Some(*request)
                    && self.has_passed_suspects(number, &group, Some(outcome))
            });
            if let Some(request) =
                self.next_for_suspect(number, &group).filter(|_| !full && !is_passed)
            {
                return Some((request, number, group, true));
            }
            Some((self.next_in_turn(number, &group)?, number, group, false))
        });
        let able: Vec<_> = able.collect();
        let really = real.and_then(|(_, request, _)| able.iter().find(|(a, ..)| a == request));
        let (request, number, group, is_suspect) = really.or(able.first())?.clone();
        let terms = match is_suspect {
            true => Terms::of(&self.requests[request].kind, request, self.requests[request].client),
            false => self.terms_in_turn(number, &group, request),
        };
        let is_take = terms.subscription.is_none();
        if is_take && terms.lease_ms.is_some() && self.leases_alive() >= self.limits.leases_max {
            self.remove_request(request);
            return Some((request, Outcome::refused("ResourceExhausted")));
        }
        if is_take {
            self.remove_request(request);
        }
        let turn = self.turn_of(number, &group, terms.client).filter(|_| !is_take && !is_suspect);
        let (delivery, sequences) = match is_suspect {
            true => self.deliver_suspect(number, &group, terms),
            false => self.deliver(number, &group, terms, real.map(|(_, _, outcome)| outcome)),
        };
        if turn.is_some() && delivery.lease.is_some() {
            self.leases.last_mut().expect("it was just made").suspect = turn;
        }
        let exhausted = self.queue(number).choose(&group, 1, u64::MAX, None).is_empty();
        let round = &mut self.queue_mut(number).group_mut(&group).round;
        *round = if exhausted { 0 } else { round.saturating_sub(1) };
        if let Kind::Subscription(subscription) = &mut self.requests[request].kind {
            let queue = &self.queues[&number];
            let bytes: u64 = sequences.iter().map(|s| queue.messages[s].bytes).sum();
            subscription.messages += sequences.len() as u64;
            subscription.bytes += bytes;
            if subscription.rate > 0 {
                subscription.tokens -= sequences.len() as u64 * TOKEN;
            }
            let turn = &mut self.queue_mut(number).group_mut(&group).turn;
            turn.retain(|other| *other != request);
            turn.push_back(request);
        }
        Some((request, Outcome::Delivery(delivery)))
    }
}
