//! Checks the order of messages: they are stored as they were sent, first delivered in the order of
//! their queue, and delivered by priority.

use std::collections::HashMap;

use super::super::batches::places;
use super::super::event::{Due, Place};
use super::super::state::{Copy, Delivery, Outcome, SCHEDULED, StepBack, band, line, part};
use super::super::{Checker, Verdict};

/// Nanoseconds after the end of a connection in which it may still hold messages, because the
/// server has not noticed the end.
const UNSEEN_NS: u64 = 100_000_000;

impl Checker {
    /// Checks that the messages of one connection are stored in the order of its puts, for each
    /// queue, priority and part.
    pub(super) fn stored_in_order(&self) {
        let mut last: HashMap<(u64, u64, u64), (u64, u64)> = HashMap::new();
        let mut puts: Vec<_> = self.puts.iter().collect();
        puts.sort_by_key(|put| put.order);
        for put in puts {
            let mut see = |sequence: u64, message: u64| {
                let line = (put.connection, put.queue, line(sequence));
                let before = last.get(&line).copied();
                if let Some((_, other)) = before.filter(|(before, _)| sequence <= *before) {
                    let sentence = format!(
                        "connection {} put message {message} into queue {:#x} after message \
                         {other}, which stands behind it",
                        put.connection, put.queue
                    );
                    self.violation(Verdict::Order, sentence);
                }
                last.insert(line, (sequence, message));
            };
            match &put.outcome {
                Outcome::Refused => {}
                // A batch that has timed out can still arrive, behind the next one.
                Outcome::Unknown if put.messages.iter().any(|it| self.messages[it].is_gathered) => {
                }
                Outcome::Stored(stretches) => {
                    for ((sequence, place), message) in places(stretches).zip(&put.messages) {
                        if place != Place::Before {
                            see(sequence, *message);
                        }
                    }
                }
                Outcome::Unknown | Outcome::Somewhere => {
                    for message in &put.messages {
                        if let Some(sequence) = self.only_copy(put.queue, *message) {
                            see(sequence, *message);
                        }
                    }
                }
            }
        }
    }

    /// Returns the sequence of a message whose put got no reply, if its only copy reveals it.
    fn only_copy(&self, queue: u64, message: u64) -> Option<u64> {
        let known = &self.queues[&queue];
        let plain = known.moved_from.is_empty() && known.origins.is_empty();
        let holding = known.holdings.get(&message).filter(|_| plain)?;
        let at_once = self.messages[&message].traits.due == Due::Now;
        match (&holding.puts[..], &holding.copies[..]) {
            ([_], [copy]) if at_once => Some(self.copies[*copy].sequence),
            _ => None,
        }
    }

    /// Checks that each connection received new messages in the order of their queue, except for as
    /// many messages as deliveries may have been lost.
    pub(super) fn first_seen_in_order(&self) {
        for (number, connection) in &self.connections {
            for ((queue, group, line), steps) in &connection.steps_back {
                let queue_known = &self.queues[queue];
                let known = queue_known.groups.get(group);
                let waited_for = queue_known.waited_for.contains(group);
                let is_wrong = |step: &&StepBack| step.after_a_push || !waited_for;
                let sequences: Vec<u64> =
                    steps.iter().filter(is_wrong).map(|step| step.sequence).collect();
                if sequences.len() as u64 > known.map_or(0, |group| group.takes_unseen) {
                    let sentence = format!(
                        "connection {number} first saw {sequences:?} of group {group}, line \
                         {line:#x} of queue {queue:#x} after later ones"
                    );
                    self.violation(Verdict::Order, sentence);
                }
            }
        }
    }

    /// Checks queues with strict priorities: a delivery does not begin with a message of a lower
    /// priority while one of a higher priority is certainly available in the same part. Only
    /// messages without a key that were never delivered count as available. A take whose reply was
    /// lost may have held messages, and these return without being counted. So deliveries at such a
    /// time are not checked.
    pub(super) fn urgent_first(&self) {
        let mut lines: HashMap<(u64, u32, u64), Line> = HashMap::new();
        for (copy, group, course) in self.courses() {
            let queue = &self.queues[&copy.queue];
            if !queue.facts.strict {
                continue;
            }
            let line = lines.entry((copy.queue, group, part(copy.sequence))).or_default();
            // A returned message that may crash its consumer is delivered alone, regardless of
            // the order.
            let limit = queue.facts.deliveries_max;
            let first = |at: &&usize| {
                let Delivery { first, count, .. } = self.deliveries[**at];
                first && count <= 2 && (count == 1 || count != limit)
            };
            line.begins.extend(course.iter().filter(first));
            line.waits.extend(self.wait(copy, course));
        }
        for ((queue, group, _), mut line) in lines {
            let unseen = self.queues[&queue].groups.get(&group).map(|group| &group.unseen[..]);
            let unseen = disjoint(unseen.unwrap_or_default(), UNSEEN_NS + self.slack_ns);
            line.begins.retain(|at| {
                let Delivery { asked_ns, seen_ns, .. } = self.deliveries[*at];
                let next = unseen.partition_point(|(_, end_ns)| *end_ns < asked_ns);
                unseen.get(next).is_none_or(|(from_ns, _)| *from_ns > seen_ns)
            });
            self.passed_over(line, self.queues[&queue].waited_for.contains(&group));
        }
    }

    /// Returns the period in which a copy was certainly available to every take of a group.
    fn wait(&self, copy: &Copy, course: &[usize]) -> Option<Wait> {
        let traits = self.messages[&copy.message].traits;
        let put_ns = self.puts[copy.put?].answered_ns?;
        let first = &self.deliveries[*course.first()?];
        let plain = traits.key.is_none() && first.count == 1 && first.subscription.is_none();
        let wait = Wait { put_ns, taken_ns: first.asked_ns, band: band(copy.sequence) };
        plain.then_some(wait)
    }

    fn passed_over(&self, line: Line, is_waited_for: bool) {
        let Line { mut waits, mut begins } = line;
        waits.sort_by_key(|wait| wait.put_ns);
        begins.sort_by_key(|place| self.deliveries[*place].asked_ns);
        // For each priority, the latest time at which one of the messages considered so far was
        // taken.
        let mut last_ns = [0_u64; SCHEDULED as usize];
        let mut next = 0;
        for &place in &begins {
            let delivery = &self.deliveries[place];
            while next < waits.len() && waits[next].put_ns <= delivery.asked_ns {
                let Wait { taken_ns, band, .. } = waits[next];
                let last_ns = &mut last_ns[band as usize];
                *last_ns = taken_ns.max(*last_ns);
                next += 1;
            }
            let lower = band(self.copies[delivery.copy].sequence);
            let higher =
                (lower + 1..SCHEDULED).find(|band| last_ns[*band as usize] >= delivery.seen_ns);
            // The first messages are reserved for waiting consumers. These may then get only some
            // of them, because of their limits of bytes.
            let reserves = |other: &usize| {
                let Delivery { asked_ns, seen_ns, copy, .. } = self.deliveries[*other];
                let overlaps = asked_ns <= delivery.seen_ns && delivery.asked_ns <= seen_ns;
                is_waited_for && overlaps && band(self.copies[copy].sequence) > lower
            };
            if let Some(higher) = higher.filter(|_| !begins.iter().any(reserves)) {
                let name = &self.copies[delivery.copy];
                let sentence = format!("{name} came while one of band {higher} was there");
                self.violation(Verdict::Order, sentence);
            }
        }
    }
}

/// Extends each period by `longer_ns`, and merges periods that overlap or touch.
fn disjoint(periods: &[(u64, u64)], longer_ns: u64) -> Vec<(u64, u64)> {
    let mut sorted = periods.to_vec();
    sorted.sort_unstable();
    let mut disjoint: Vec<(u64, u64)> = Vec::new();
    for (from_ns, until_ns) in sorted {
        let until_ns = until_ns.saturating_add(longer_ns);
        match disjoint.last_mut() {
            Some(last) if last.1 >= from_ns => last.1 = last.1.max(until_ns),
            _ => disjoint.push((from_ns, until_ns)),
        }
    }
    disjoint
}

/// What a group received from one part of a queue with strict priorities.
#[derive(Default)]
struct Line {
    waits: Vec<Wait>,
    /// The first message of each delivery.
    begins: Vec<usize>,
}

/// A message that was certainly available from `put_ns` to `taken_ns`.
struct Wait {
    put_ns: u64,
    taken_ns: u64,
    band: u64,
}
