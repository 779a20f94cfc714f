//! Takes: which messages a group gets next.

use super::queue::{Group, Queue, SCHEDULED, priority_of};
use super::{Kind, Lease, Model, Result, WaitingRequest};
use crate::support::clock::Clock;
use crate::support::outcome::{Delivered, Delivery, Outcome};
use crate::support::words::Words;

/// Maximum number of messages in a delivery.
pub const MESSAGES_MAX: u64 = 4096;
/// Byte limit of a take that specifies none.
const BYTES_DEFAULT: u64 = 256 << 10;
/// Maximum number of runs in a delivery. The model does not know runs.
const RUNS_MAX: usize = 64;

/// The limits of a delivery.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    pub messages_max: u64,
    /// The part of the ready messages for this consumer, if there are too few for all.
    pub fair_share: u64,
    pub bytes_max: u64,
    /// The time of the lease; `None` acknowledges at once.
    pub lease_ms: Option<u64>,
    pub subscription: Option<usize>,
    pub client: char,
    /// Number of messages at the front that are reserved for waiting requests.
    pub reserved: u64,
}

impl Terms {
    pub fn of(kind: &Kind, request: usize, client: char) -> Self {
        match kind {
            Kind::Take { messages_max, bytes_max, lease_ms, acknowledged, .. } => Terms {
                messages_max: *messages_max,
                fair_share: *messages_max,
                bytes_max: *bytes_max,
                lease_ms: (!acknowledged).then_some(*lease_ms),
                subscription: None,
                client,
                reserved: 0,
            },
            Kind::Subscription(subscription) => Terms {
                messages_max: subscription.wants(),
                fair_share: subscription.wants(),
                bytes_max: subscription.bytes_max.saturating_sub(subscription.bytes),
                lease_ms: Some(subscription.lease_ms),
                subscription: Some(request),
                client,
                reserved: 0,
            },
            Kind::Put { .. } => panic!("a put gets no messages"),
        }
    }
}

impl Model {
    pub(super) fn take(&mut self, words: &Words<'_>, real: Option<&Outcome>) -> Result<Outcome> {
        let number = self.queue_number(words.word(0))?;
        let options = self.queue(number).options;
        let asked: u64 = words.word(1).parse().expect("a number of messages");
        let (lease_ms, wait_ms) = (words.ms("lease", 0), words.ms("wait", 0));
        if lease_ms > 12 * 3_600_000 || wait_ms > options.wait_max_ms || asked == 0 {
            return Err("InvalidOption");
        }
        let (number, group) = self.queue_and_group(words)?;
        let bytes_max = match words.number("bytes", 0) {
            0 => BYTES_DEFAULT,
            bytes => bytes,
        };
        let acknowledged = words.has("acknowledged");
        let kind = Kind::Take {
            messages_max: asked.min(MESSAGES_MAX),
            bytes_max,
            lease_ms: if lease_ms == 0 { options.lease_ms } else { lease_ms },
            acknowledged,
            ends_ns: self.clock.in_ms(wait_ms),
        };
        let client = words.client();
        let may = self.may_take(number, &group, client);
        let excluded = self.is_withheld(client, number);
        if may
            && !excluded
            && !self.has_passed_suspects(number, &group, real)
            && let Some(outcome) = self.take_suspect(number, &group, &kind, client)?
        {
            return Ok(outcome);
        }
        let mut terms = Terms::of(&kind, 0, client);
        let wanted = self.wanted(number, &group);
        let ready = match wanted {
            0 => u64::MAX,
            _ => self.queue(number).choose(&group, u64::MAX, u64::MAX, None).len() as u64,
        };
        let ready = match real {
            // The store reserves messages without checking whether their keys are blocked.
            Some(Outcome::Delivery(real)) if wanted > 0 => {
                let looked = self.queue(number).waiting(&group).saturating_sub(wanted);
                let got = real.messages.len() as u64;
                assert!(got <= looked, "a take leaves the reserved messages");
                got + wanted
            }
            _ => ready,
        };
        terms.messages_max = terms.messages_max.min(ready.saturating_sub(wanted));
        terms.reserved = wanted;
        let nothing = self.queue(number).choose(&group, 1, u64::MAX, None).is_empty();
        if !may || excluded || terms.messages_max == 0 || nothing {
            terms.messages_max = 0;
        } else if !acknowledged && self.leases_alive() >= self.limits.leases_max {
            return Err("ResourceExhausted");
        }
        let (delivery, _) = self.deliver(number, &group, terms, real);
        if !delivery.messages.is_empty() || wait_ms == 0 {
            return Ok(Outcome::Delivery(delivery));
        }
        let waits = self
            .requests
            .iter()
            .filter(|request| !request.ended && matches!(request.kind, Kind::Take { .. }));
        if waits.count() >= self.limits.waits_max {
            return Err("ResourceExhausted");
        }
        self.requests.push(WaitingRequest::new(client, number, group.clone(), kind));
        let request = self.requests.len() - 1;
        self.queue_mut(number).group_mut(&group).turn.push_back(request);
        Ok(Outcome::text("waits"))
    }

    /// Returns true if a client may get messages of a group. In a group with a single active
    /// consumer, the first client that asks becomes active.
    pub(super) fn may_take(&mut self, number: usize, group: &str, client: char) -> bool {
        let queue = self.queue_mut(number);
        let paused = queue.pauses_takes;
        let group = queue.group_mut(group);
        if group.single_active && group.active.is_none() {
            group.active = Some(client);
        }
        group.active_leaves &= group.active != Some(client);
        !paused && !group.paused && (!group.single_active || group.active == Some(client))
    }

    /// Delivers the next messages of a group, and returns their sequences. If the real outcome is
    /// known, it is checked and followed.
    pub(super) fn deliver(
        &mut self,
        number: usize,
        group: &str,
        terms: Terms,
        real: Option<&Outcome>,
    ) -> (Delivery, Vec<u64>) {
        let real = match real {
            Some(Outcome::Delivery(delivery)) => Some(delivery),
            _ => None,
        };
        let follow: Option<Vec<u64>> =
            real.map(|real| real.messages.iter().map(|message| message.sequence).collect());
        let limits = (terms.messages_max, terms.bytes_max);
        let queue = self.queue(number);
        let left = queue.reserved_messages(group, terms.reserved, follow.as_deref());
        let mut chosen = queue.choose_with(false, &left, group, limits, follow.as_deref());
        if terms.messages_max > 0 {
            let pending = &mut self.queue_mut(number).group_mut(group).pending;
            left.iter().for_each(|at| pending.get_mut(at).expect("it is there").was_reached = true);
        }
        // The store learns which messages are blocked by keys only when it examines them, so it may
        // deliver more than a fair share, but not less.
        if let Some(follow) = follow.as_ref().filter(|_| terms.fair_share < terms.messages_max) {
            let least = terms.fair_share.min(chosen.len() as u64);
            assert!(follow.len() as u64 >= least, "less than a fair share");
            chosen.truncate(follow.len());
        } else {
            chosen.truncate(terms.fair_share as usize);
        }
        if let (Some(real), Some(follow)) = (real, &follow) {
            let runs = real.messages.iter().filter(|message| message.ends_run).count();
            let cut = follow.len() < chosen.len() && runs >= RUNS_MAX && chosen.starts_with(follow);
            if cut {
                chosen.truncate(follow.len());
            }
        }
        let delivery = self.deliver_chosen(number, group, &chosen, terms);
        (delivery, chosen)
    }

    pub(super) fn deliver_chosen(
        &mut self,
        number: usize,
        group: &str,
        chosen: &[u64],
        terms: Terms,
    ) -> Delivery {
        if chosen.is_empty() {
            return Delivery::default();
        }
        let (clock, lease) = (self.clock, self.leases.len());
        self.servings += 1;
        let servings = self.servings;
        let queue = self.queue_mut(number);
        let mut messages = Vec::new();
        for sequence in chosen {
            let text = queue.messages[sequence].spec.text(Clock::START_MS);
            let group_state = queue.group_mut(group);
            let pending = group_state.pending.get_mut(sequence).expect("the message is pending");
            pending.deliveries += 1;
            pending.was_reached = true;
            if pending.deliveries == 1 {
                pending.first_ns = clock.ns;
            }
            pending.lease = terms.lease_ms.map(|_| lease);
            let deliveries = pending.deliveries;
            group_state.counts.add("redeliveries", u64::from(deliveries > 1));
            group_state.counts.add("takes", 1);
            group_state.served[priority_of(*sequence)] += 1;
            if terms.lease_ms.is_none() {
                group_state.counts.add("acks", 1);
                queue.done(group, *sequence);
            }
            messages.push(Delivered { sequence: *sequence, deliveries, text, ends_run: false });
        }
        let group_state = queue.group_mut(group);
        group_state.served_at = servings;
        let dropped = std::mem::take(&mut group_state.unreported_drops);
        if let Some(lease_ms) = terms.lease_ms {
            self.timers_set += 1;
            let kind = terms.subscription.map(|request| &mut self.requests[request].kind);
            let position = match kind {
                Some(Kind::Subscription(subscription)) => {
                    subscription.pushed += chosen.len() as u64;
                    subscription.pushed - chosen.len() as u64
                }
                _ => 0,
            };
            self.leases.push(Lease {
                timer_number: self.timers_set,
                queue: number,
                group: group.into(),
                messages: chosen.iter().map(|sequence| (*sequence, false)).collect(),
                alive: true,
                ends_ns: clock.in_ms(lease_ms),
                subscription: terms.subscription,
                position,
                progress_from_ns: 0,
                client: terms.client,
                suspect: None,
            });
        }
        Delivery { lease: terms.lease_ms.map(|_| lease + 1), messages, dropped }
    }
}

impl Queue {
    /// The next messages of a group within both limits, but at least one: the highest priority
    /// first, and the oldest of each priority. With weighted priorities, the real outcome decides.
    pub fn choose(
        &self,
        group: &str,
        messages_max: u64,
        bytes_max: u64,
        follow: Option<&[u64]>,
    ) -> Vec<u64> {
        self.choose_with(false, &[], group, (messages_max, bytes_max), follow)
    }

    /// The first messages of a group, which are reserved for waiting requests. If their order
    /// depends on the store, they are those in front of the messages that it delivered.
    fn reserved_messages(&self, group: &str, count: u64, follow: Option<&[u64]>) -> Vec<u64> {
        let is_open = self.options.weighted || self.has_keys_in_several_priorities();
        let Some(follow) = follow.filter(|_| is_open && count > 0) else {
            return self.choose(group, count, u64::MAX, None);
        };
        let group_state = self.group(group);
        let in_front = |sequence: &u64| {
            let behind = |other: &u64| {
                let (priority, own) = (priority_of(*other), priority_of(*sequence));
                priority == own && other > sequence || priority < own && !self.options.weighted
            };
            !follow.contains(sequence)
                && follow.iter().any(behind)
                && !group_state.pending[sequence].is_suspect()
                && self.is_ready(group_state, *sequence, follow)
                && !self.could_be_held_back(group_state, *sequence, [false; SCHEDULED])
        };
        let left: Vec<u64> = group_state.pending.keys().copied().filter(in_front).collect();
        assert!(left.len() as u64 <= count, "no more messages are reserved than needed");
        left
    }

    /// Like [`Self::choose`], but without the messages in `left`, and with suspects if `suspects`
    /// is set.
    pub fn choose_with(
        &self,
        suspects: bool,
        left: &[u64],
        group: &str,
        (messages_max, bytes_max): (u64, u64),
        follow: Option<&[u64]>,
    ) -> Vec<u64> {
        let group_state = self.group(group);
        let (mut picked, mut bytes) = (Vec::new(), 0);
        let (mut closed, mut skipped) = ([false; SCHEDULED], Vec::new());
        let mut taken = left.to_vec();
        while (picked.len() as u64) < messages_max {
            // A message that takes its key from a less urgent one follows the rest of its priority.
            skipped.retain(|it| follow.and_then(|follow| follow.get(picked.len())) != Some(it));
            let firsts =
                (0..SCHEDULED).filter(|priority| !closed[*priority]).filter_map(|priority| {
                    let pending = group_state
                        .pending
                        .range((priority as u64) << 60..((priority + 1) as u64) << 60);
                    pending.map(|(sequence, _)| sequence).find(|s| {
                        self.is_ready(group_state, **s, &taken)
                            && (suspects || !group_state.pending[*s].is_suspect())
                            && !taken.contains(*s)
                            && !skipped.contains(*s)
                    })
                });
            let firsts: Vec<u64> = firsts.copied().collect();
            let next = match follow {
                _ if !self.options.weighted => firsts.last().copied(),
                Some(follow) => follow.get(picked.len()).copied().filter(|s| firsts.contains(s)),
                None => self.fairest(group, &firsts, &picked),
            };
            let Some(next) = next else { break };
            let length = self.messages[&next].bytes;
            let left = bytes_max.saturating_sub(bytes);
            let full = length > left && !picked.is_empty();
            let wanted = follow.and_then(|follow| follow.get(picked.len()));
            let passed = follow.is_some() && wanted != Some(&next);
            let steps_over = !full || wanted.is_some_and(|s| priority_of(*s) == priority_of(next));
            if passed && steps_over && self.could_be_held_back(group_state, next, closed) {
                skipped.push(next);
                continue;
            }
            if full || passed && self.could_stop(group, group_state, next, &picked, left) {
                closed[priority_of(next)] = true;
                continue;
            }
            bytes += length;
            picked.push(next);
            taken.push(next);
        }
        picked
    }

    /// Counts the messages that wait for a group, including those that are blocked by their keys.
    fn waiting(&self, group: &str) -> u64 {
        let unnoticed = self.unnoticed.get(group).copied().unwrap_or(0);
        let waiting = self.group(group).pending.values().filter(|pending| pending.waits());
        waiting.count() as u64 + unnoticed
    }

    /// Returns true if the store may deliver another message of the same key first: one of another
    /// priority that was delivered before, was put earlier, or does not fit into this delivery.
    fn could_be_held_back(
        &self,
        group_state: &Group,
        next: u64,
        closed: [bool; SCHEDULED],
    ) -> bool {
        let key = &self.messages[&next].spec.key;
        key.is_some()
            && group_state.pending.iter().any(|(other, pending)| {
                self.messages[other].spec.key == *key
                    && priority_of(*other) != priority_of(next)
                    && (pending.deliveries > 0 || closed[priority_of(*other)] || *other < next)
            })
    }

    /// Returns true if a take may end a priority before this message: an earlier one, which is
    /// blocked by its key or expired, did not fit.
    fn could_stop(
        &self,
        name: &str,
        group_state: &Group,
        next: u64,
        picked: &[u64],
        left: u64,
    ) -> bool {
        let before =
            |sequence: &u64| *sequence < next && priority_of(*sequence) == priority_of(next);
        let waits = group_state.pending.iter().filter(|(sequence, pending)| {
            pending.lease.is_none()
                && !picked.contains(*sequence)
                && self.is_blocked(group_state, **sequence, picked)
        });
        let waits = waits.map(|(sequence, _)| (*sequence, self.messages[sequence].bytes));
        let overdue = self.overdue.iter().filter(|(of, ..)| of == name);
        let mut all = waits.chain(overdue.map(|(_, sequence, bytes)| (*sequence, *bytes)));
        !picked.is_empty() && all.any(|(sequence, bytes)| before(&sequence) && bytes > left)
    }

    /// The first message of the priority that is furthest behind its weighted share.
    fn fairest(&self, group: &str, firsts: &[u64], picked: &[u64]) -> Option<u64> {
        let behind = |sequence: &u64| {
            let priority = priority_of(*sequence);
            let now = picked.iter().filter(|other| priority_of(**other) == priority).count() as u64;
            let served = self.group(group).served[priority] + now;
            (served * 1_000 / (priority as u64 + 1), SCHEDULED - priority)
        };
        firsts.iter().copied().min_by_key(behind)
    }
}
