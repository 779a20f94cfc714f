//! Checks messages with keys: a group never has two messages with one key in flight, and receives
//! them in order within a priority. In a spread queue this applies to each part. If the queue keeps
//! the order of keys, all messages with one key must be in one part.

use std::collections::{BTreeMap, HashMap};

use super::super::state::{line, part};
use super::super::{Checker, Verdict};

/// A queue, a group and a key; then the part, or 0 if the queue keeps the order of keys across its
/// parts.
type Lane = (u64, u32, u64, u64);

impl Checker {
    pub(super) fn keys_in_order(&self) {
        let mut lanes: BTreeMap<Lane, Vec<usize>> = BTreeMap::new();
        for (copy, group, course) in self.courses() {
            let Some(key) = self.messages[&copy.message].traits.key else { continue };
            let facts = self.queues[&copy.queue].facts;
            let part = if facts.per_key { 0 } else { part(copy.sequence) };
            lanes.entry((copy.queue, group, key, part)).or_default().extend(course);
        }
        for (lane, mut deliveries) in lanes {
            // Indexes of deliveries are in the order in which clients saw them.
            deliveries.sort_unstable();
            self.in_one_part(lane, &deliveries);
            self.one_at_a_time(lane, &deliveries);
            self.in_order(lane, &deliveries);
        }
    }

    fn in_one_part(&self, lane: Lane, deliveries: &[usize]) {
        let copy = |place: &usize| self.deliveries[*place].copy;
        let copies = deliveries.iter().map(copy);
        let parts: BTreeMap<u64, usize> =
            copies.map(|copy| (part(self.copies[copy].sequence), copy)).collect();
        if let (Some((_, one)), Some((_, two))) = (parts.iter().next(), parts.iter().nth(1)) {
            let (one, two, key) = (&self.copies[*one], &self.copies[*two], lane.2);
            let sentence = format!("{one} and {two} are of key {key}, and of two parts");
            self.violation(Verdict::Key, sentence);
        }
    }

    /// Reports a delivery that came while another message with its key was certainly in flight.
    fn one_at_a_time(&self, lane: Lane, deliveries: &[usize]) {
        // Deliveries in flight: the earliest time at which each can end, and its copy.
        let mut held: Vec<(u64, usize)> = Vec::new();
        for &place in deliveries {
            let delivery = &self.deliveries[place];
            held.retain(|(until_ns, _)| *until_ns > delivery.seen_ns);
            let until_ns = self.over_ns(delivery);
            if until_ns <= delivery.seen_ns {
                // It may have ended before the client received it.
                continue;
            }
            if let Some((_, other)) = held.iter().find(|(_, copy)| *copy != delivery.copy) {
                let (one, two) = (&self.copies[*other], &self.copies[delivery.copy]);
                let (_, group, key, _) = lane;
                let sentence =
                    format!("{two} came to group {group} while {one} of key {key} was out");
                self.violation(Verdict::Key, sentence);
            }
            held.push((until_ns, delivery.copy));
        }
    }

    /// Reports a message that certainly came after a later message with its key and priority.
    fn in_order(&self, lane: Lane, deliveries: &[usize]) {
        let is_spread = self.queues[&lane.0].facts.spread > 0;
        let mut lines: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
        for &place in deliveries {
            let sequence = self.copies[self.deliveries[place].copy].sequence;
            lines.entry(line(sequence)).or_default().push(place);
        }
        for deliveries in lines.values() {
            let mut by_stream: HashMap<(u64, Option<usize>), usize> = HashMap::new();
            // The copies that were the latest ones so far, each with the time at which it was seen.
            let mut latest: Vec<(u64, usize)> = Vec::new();
            for &place in deliveries {
                let delivery = &self.deliveries[place];
                let sequence = |copy: usize| self.copies[copy].sequence;
                // Replies to takes from a spread queue can overtake each other; pushes cannot.
                let ordered = !is_spread || delivery.subscription.is_some();
                let subscription = delivery.subscription.filter(|_| is_spread);
                let stream = ordered.then_some((delivery.connection, subscription));
                let own = stream.and_then(|stream| by_stream.get(&stream).copied());
                let before = latest.partition_point(|(seen_ns, _)| *seen_ns <= delivery.asked_ns);
                let others = before.checked_sub(1).map(|at| latest[at].1);
                let ahead = own.into_iter().chain(others);
                let ahead = ahead.max_by_key(|copy| sequence(*copy));
                if let Some(ahead) = ahead.filter(|it| sequence(*it) > sequence(delivery.copy)) {
                    let (one, two) = (&self.copies[ahead], &self.copies[delivery.copy]);
                    let (_, group, key, _) = lane;
                    let sentence = format!("{two} came to group {group} after {one} of key {key}");
                    self.violation(Verdict::Key, sentence);
                }
                let larger = |known: Option<usize>| {
                    known.is_none_or(|known| sequence(known) < sequence(delivery.copy))
                };
                if let Some(stream) = stream.filter(|_| larger(own)) {
                    by_stream.insert(stream, delivery.copy);
                }
                if larger(latest.last().map(|last| last.1)) {
                    latest.push((delivery.seen_ns, delivery.copy));
                }
            }
        }
    }
}
