//! The end of leases: messages are acknowledged, returned, or become dead letters.

use super::suspects::SUSPECT;
use super::{Kind, Lease, Model, Result};
use crate::support::clock::Clock;
use crate::support::options::Options;
use crate::support::outcome::Outcome;
use crate::support::spec::Spec;
use crate::support::words::{Words, duration_ms};

/// The minimum delay after a refused dead letter.
const REFUSED_MS: u64 = 1_000;
/// The delay until the first of a group's waiting dead letters is tried again.
const FIRST_RETRY_MS: u64 = 100;

/// Why a message returns, which decides when it is ready again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReturnReason {
    /// Its subscription has ended. The message is ready at once.
    Now,
    /// Its consumer was lost or too slow. The message is ready at once.
    Lost,
    /// Its consumer returned it, with the queue's backoff or with a delay in milliseconds.
    ByQueue,
    After(u64),
    /// Its consumer rejected it, so it becomes a dead letter.
    Rejected,
    /// It did not reach its consumer, so the delivery does not count.
    Undelivered,
}

/// The result of a settlement: counts, and a verdict for each range of messages.
#[derive(Default)]
pub struct Verdicts {
    pub settled: u32,
    pub stale: u32,
    pub unknown: u32,
    ranges: Vec<(u32, u32, &'static str)>,
}

impl Verdicts {
    pub fn add(&mut self, first: u32, verdict: &'static str, new_range: bool) {
        match verdict {
            "settled" => self.settled += 1,
            "stale" => self.stale += 1,
            _ => self.unknown += 1,
        }
        match self.ranges.last_mut() {
            Some((_, count, last)) if *last == verdict && !new_range => *count += 1,
            _ => self.ranges.push((first, 1, verdict)),
        }
    }

    /// The result in the format of the cases.
    pub fn text(&self) -> String {
        let ranges = self.ranges.iter().copied();
        text(self.settled, self.stale, self.unknown, ranges)
    }
}

/// `1 settled, 1 stale: 0+1 settled, 1+1 stale`. There are no ranges if all messages were settled.
pub fn text(
    settled: u32,
    stale: u32,
    unknown: u32,
    ranges: impl Iterator<Item = (u32, u32, &'static str)>,
) -> String {
    let counts = [(settled, "settled"), (stale, "stale"), (unknown, "unknown")];
    let counts = counts.iter().filter(|(count, _)| *count > 0);
    let counts: Vec<_> = counts.map(|(count, name)| format!("{count} {name}")).collect();
    let ranges: Vec<_> =
        ranges.map(|(first, count, what)| format!("{first}+{count} {what}")).collect();
    if stale + unknown == 0 {
        return counts.join(", ");
    }
    format!("{}: {}", counts.join(", "), ranges.join(", "))
}

impl Model {
    pub(super) fn settle(&mut self, words: &Words<'_>) -> Result<Outcome> {
        let number = self.queue_number(words.word(0))?;
        let lease = self.lease(words.word(1));
        let all = lease.map_or(1, |lease| self.leases[lease].messages.len() as u32);
        let (verdicts, indices) = self.check_ranges(number, lease, &words.ranges(2, all));
        let acks = words.verb == "ack";
        if let Some(lease) = lease.filter(|_| !indices.is_empty()) {
            let group = self.leases[lease].group.clone();
            let column = if acks { "acks" } else { "nacks" };
            self.queue_mut(number).group_mut(&group).counts.add(column, indices.len() as u64);
            let reason = match words.get("delay") {
                None | Some("0") => ReturnReason::ByQueue,
                Some("dead") => ReturnReason::Rejected,
                Some(delay) => ReturnReason::After(duration_ms(delay)),
            };
            self.settle_messages(lease, &indices, (!acks).then_some(reason));
        }
        Ok(Outcome::text(verdicts.text()))
    }

    /// The verdicts for the ranges of a settlement, and the indices of the messages that it
    /// settles, in ascending order.
    pub(super) fn check_ranges(
        &self,
        number: usize,
        lease: Option<usize>,
        ranges: &[(u32, u32)],
    ) -> (Verdicts, Vec<usize>) {
        let lease = lease.map(|lease| &self.leases[lease]);
        let (mut verdicts, mut claimed) = (Verdicts::default(), Vec::new());
        for (first, count) in ranges {
            for at in *first..first + count {
                let verdict = match lease {
                    None => "unknown",
                    Some(lease) if !lease.alive => "stale",
                    Some(lease) if lease.queue != number => "unknown",
                    Some(lease) => match lease.messages.get(at as usize) {
                        None => "unknown",
                        Some((_, true)) => "stale",
                        Some(_) if claimed.contains(&(at as usize)) => "stale",
                        Some(_) => "settled",
                    },
                };
                if verdict == "settled" {
                    claimed.push(at as usize);
                }
                verdicts.add(at, verdict, at == *first);
            }
        }
        claimed.sort_unstable();
        (verdicts, claimed)
    }

    /// Settles messages of a lease: they return if there is a `reason`, and are acknowledged
    /// otherwise. The lease ends with its last message.
    pub(super) fn settle_messages(
        &mut self,
        lease: usize,
        indices: &[usize],
        reason: Option<ReturnReason>,
    ) {
        let Lease { queue: number, group, subscription, position, .. } = &self.leases[lease];
        let (number, group, subscription) = (*number, group.clone(), *subscription);
        let by_consumer = !matches!(
            reason,
            Some(ReturnReason::Now | ReturnReason::Lost | ReturnReason::Undelivered)
        );
        if let Some(request) = subscription
            && let Kind::Subscription(subscription) = &mut self.requests[request].kind
            && by_consumer
        {
            let settled = indices.iter().map(|index| position + *index as u64);
            subscription.settled.extend(settled.map(|position| (position, self.clock.ns)));
        }
        for index in indices {
            let (sequence, settled) = &mut self.leases[lease].messages[*index];
            let sequence = *sequence;
            assert!(!std::mem::replace(settled, true), "a message is settled only once");
            let bytes = self.queue(number).messages[&sequence].bytes;
            let kind = subscription.map(|request| &mut self.requests[request].kind);
            if let Some(Kind::Subscription(subscription)) = kind {
                subscription.messages -= 1;
                subscription.bytes -= bytes;
            }
            match reason {
                None => self.queue_mut(number).done(&group, sequence),
                Some(reason) => self.return_message(number, &group, sequence, reason),
            }
        }
        if self.leases[lease].messages.iter().all(|(_, settled)| *settled) {
            self.leases[lease].alive = false;
            self.replace_leaving_consumer(number, &group);
        }
    }

    /// Ends a lease and returns its unsettled messages. The result is their number.
    pub(super) fn end_lease(&mut self, lease: usize, reason: ReturnReason) -> usize {
        let messages = self.leases[lease].messages.iter().enumerate();
        let left: Vec<usize> = messages.filter(|(_, (_, s))| !s).map(|(at, _)| at).collect();
        self.settle_messages(lease, &left, Some(reason));
        self.leases[lease].alive = false;
        left.len()
    }

    fn return_message(&mut self, number: usize, group: &str, sequence: u64, reason: ReturnReason) {
        let clock = self.clock;
        let queue = self.queue_mut(number);
        // A dead-letter queue has no dead-letter queue of its own.
        let reason = match reason {
            ReturnReason::Rejected if queue.name.ends_with(".dead") => ReturnReason::ByQueue,
            reason => reason,
        };
        let (options, expires_ns) = (queue.options, queue.messages[&sequence].expires_ns);
        let pending = queue.group_mut(group).pending.get_mut(&sequence).expect("it was leased");
        pending.lease = None;
        pending.deliveries -= u32::from(reason == ReturnReason::Undelivered);
        let deliveries = pending.deliveries;
        pending.losses = (pending.losses + u8::from(reason == ReturnReason::Lost)).min(SUSPECT);
        pending.backoff_range_ns = None;
        let delay_ms = match reason {
            ReturnReason::ByQueue => {
                pending.backoff_range_ns = backoff_range_ns(&options, deliveries, &clock);
                backoff_delay_ms(&options, deliveries)
            }
            ReturnReason::After(ms) => ms,
            _ => 0,
        };
        pending.delayed_until_ns = (delay_ms > 0).then(|| clock.in_ms(delay_ms));
        let worn_out = options.deliveries_max > 0
            && u64::from(deliveries) >= options.deliveries_max
            && reason != ReturnReason::Undelivered;
        let is_next_last = u64::from(deliveries) + 1 == options.deliveries_max;
        if is_next_last
            && pending.losses > 0
            && ![ReturnReason::Undelivered, ReturnReason::Rejected].contains(&reason)
        {
            pending.losses = SUSPECT;
        }
        let is_suspect = pending.is_suspect();
        if reason == ReturnReason::Rejected {
            self.fail_for_good(number, group, sequence, "rejected");
        } else if worn_out {
            self.fail_for_good(number, group, sequence, "deliveries");
        } else if expires_ns.is_some_and(|at| at <= clock.ns) {
            self.expire_message(number, group, sequence);
        } else if is_suspect {
            self.note_suspects(number, group, &[sequence]);
        }
    }

    /// Ends a message for a group because its time to live is over.
    pub(super) fn expire_message(&mut self, number: usize, group: &str, sequence: u64) {
        if self.queue(number).options.dead_letter_expired {
            return self.keep_expired(number, group, sequence);
        }
        let queue = self.queue_mut(number);
        queue.group_mut(group).counts.add("expired", 1);
        let bytes = queue.messages[&sequence].bytes;
        queue.overdue.push((group.into(), sequence, bytes));
        queue.done(group, sequence);
        // Expired messages are not kept for replay.
        if !queue.is_live(sequence) {
            queue.messages.remove(&sequence);
        }
    }

    /// Makes a message that has failed for good a dead letter of a group. If that is refused, or
    /// has a key and would pass a waiting letter, it waits.
    fn fail_for_good(&mut self, number: usize, group: &str, sequence: u64, reason: &'static str) {
        let queue = self.queue(number);
        let is_first = queue.group(group).letters().is_empty();
        let has_key = queue.messages[&sequence].spec.key.is_some();
        if (is_first || !has_key) && self.send_letter(number, group, sequence, reason).is_ok() {
            return;
        }
        let retry_ns = self.clock.in_ms(FIRST_RETRY_MS);
        let group = self.queue_mut(number).group_mut(group);
        group.letters_ns = if is_first { retry_ns } else { group.letters_ns };
        let pending = group.pending.get_mut(&sequence).expect("the message is pending");
        (pending.letter, pending.retries_dead_letter) = (Some(reason), true);
        (pending.delayed_until_ns, pending.backoff_range_ns) = (Some(u64::MAX), None);
    }

    /// Sends the waiting dead letters of a group, until one is refused that would fit later.
    pub(super) fn send_letters(&mut self, number: usize, group: &str) {
        for (sequence, reason) in self.queue(number).group(group).letters() {
            if self.send_letter(number, group, sequence, reason).is_err_and(|it| it != "TooLarge") {
                break;
            }
        }
        let retry_ns = self.clock.in_ms(REFUSED_MS);
        self.queue_mut(number).group_mut(group).letters_ns = retry_ns;
    }

    /// Puts the dead letter of a message, and finishes the message for its group.
    fn send_letter(
        &mut self,
        number: usize,
        group: &str,
        sequence: u64,
        reason: &str,
    ) -> Result<()> {
        let spec = self.dead_letter_spec(number, group, sequence, reason);
        let name = format!("{}.dead", self.queue(number).name);
        let dead = self.declare_queue(&name, None).map(|(dead, _)| dead);
        let outcome = dead.and_then(|dead| {
            let outcome = self.put_at_once(dead, &[spec], None);
            if matches!(outcome, Err("QueueFull" | "TooLarge")) {
                self.queue_mut(dead).counts.add("refused", 1);
            }
            outcome
        });
        let queue = self.queue_mut(number);
        outcome.inspect_err(|_| queue.counts.add("dead_letters_refused", 1))?;
        queue.group_mut(group).counts.add("dead_lettered", 1);
        queue.done(group, sequence);
        Ok(())
    }

    /// Makes an expired message a dead letter of a group. If it has expired by its own time before
    /// a take has reached it, it keeps its place until there is room.
    fn keep_expired(&mut self, number: usize, group: &str, sequence: u64) {
        let (queue, retry_ns) = (self.queue(number), self.clock.in_ms(REFUSED_MS));
        let (own_ttl_ms, ttl_ms) = (queue.messages[&sequence].spec.ttl_ms, queue.options.ttl_ms);
        let by_itself = own_ttl_ms.is_some_and(|ttl| ttl_ms == 0 || ttl < ttl_ms);
        if !by_itself || queue.group(group).pending[&sequence].was_reached {
            self.fail_for_good(number, group, sequence, "expired");
        } else if self.send_letter(number, group, sequence, "expired").is_err() {
            let pending = self.queue_mut(number).group_mut(group).pending.get_mut(&sequence);
            let pending = pending.expect("the message is pending");
            (pending.retries_dead_letter, pending.keeps_place) = (true, true);
            return pending.delayed_until_ns = Some(retry_ns);
        }
        self.queue_mut(number).group_mut(group).counts.add("expired", 1);
    }

    /// The dead letter of a message.
    fn dead_letter_spec(&self, number: usize, group: &str, sequence: u64, reason: &str) -> Spec {
        let queue = self.queue(number);
        let (message, pending) =
            (&queue.messages[&sequence], queue.group(group).pending[&sequence]);
        let mut headers: Vec<(String, Vec<u8>)> = Vec::new();
        let mut say = |name: &str, value: String| {
            headers.push((format!("ringway-{name}"), value.into_bytes()));
        };
        say("reason", reason.into());
        say("deliveries", pending.deliveries.to_string());
        say("queue", queue.name.clone());
        say("sequence", sequence.to_string());
        say("group", group.into());
        if pending.deliveries > 0 {
            // Both times are computed from the current wall clock.
            let ago_ms = (self.clock.ns - pending.first_ns) / 1_000_000;
            say("first-ms", (self.clock.wall_ms - ago_ms).to_string());
        }
        say("last-ms", self.clock.wall_ms.to_string());
        let plain = message.spec.plain();
        Spec { headers: [headers, plain.headers].concat(), ..plain }
    }

    pub(super) fn release(&mut self, words: &Words<'_>) -> Result<Outcome> {
        if let (Ok(number), Some(lease)) =
            (self.queue_number(words.word(0)), self.lease(words.word(1)))
            && self.leases[lease].alive
            && self.leases[lease].queue == number
        {
            self.end_lease(lease, ReturnReason::Undelivered);
        }
        Ok(Outcome::ok())
    }

    pub(super) fn extend(&mut self, words: &Words<'_>) -> Result<Outcome> {
        let number = self.queue_number(words.word(0))?;
        let lease_ms = match words.ms("lease", 0) {
            0 => self.queue(number).options.lease_ms,
            lease_ms => lease_ms,
        };
        if lease_ms > 12 * 3_600_000 {
            return Err("InvalidOption");
        }
        let (now_ns, ends_ns) = (self.clock.ns, self.clock.in_ms(lease_ms));
        self.timers_set += 1;
        let lease = self.lease(words.word(1)).map(|lease| &mut self.leases[lease]);
        let lease = lease.filter(|lease| lease.alive && lease.queue == number);
        let lease = lease.ok_or("NoSuchLease")?;
        lease.progress_from_ns = now_ns + 1;
        (lease.ends_ns, lease.timer_number) = (ends_ns, self.timers_set);
        let unsettled = lease.messages.iter().filter(|(_, settled)| !settled).count();
        Ok(Outcome::text(format!("{lease_ms} ms, {unsettled} unsettled")))
    }
}

/// The backoff after a number of deliveries, without its random part.
pub fn backoff_delay_ms(options: &Options, deliveries: u32) -> u64 {
    let doublings = deliveries.saturating_sub(1).min(40);
    match (options.backoff_ms, options.backoff_max_ms) {
        (base, 0) => base,
        (base, most) => base.saturating_mul(1 << doublings).min(most),
    }
}

/// The earliest and latest end of a random backoff, which varies by a quarter.
fn backoff_range_ns(options: &Options, deliveries: u32, clock: &Clock) -> Option<(u64, u64)> {
    let delay_ms = backoff_delay_ms(options, deliveries);
    let first_ms = delay_ms - delay_ms / 4;
    let bounds_ms = [first_ms, first_ms + delay_ms / 2];
    (delay_ms > 0 && options.backoff_max_ms > 0)
        .then(|| (clock.in_ms(bounds_ms[0]), clock.in_ms(bounds_ms[1])))
}
