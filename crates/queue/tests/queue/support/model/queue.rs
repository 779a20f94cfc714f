//! The model's data of a queue, its messages and its groups.

use std::collections::{BTreeMap, VecDeque};

use crate::support::options::Options;
use crate::support::spec::Spec;

/// The priority number in the sequences of scheduled messages.
pub const SCHEDULED: usize = 8;

/// The priority that a sequence contains.
pub fn priority_of(sequence: u64) -> usize {
    (sequence >> 60) as usize
}

/// The time at which a scheduled message is due.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Due {
    /// By the monotonic clock.
    Ns(u64),
    /// By the wall clock.
    WallMs(u64),
}

/// A message that a queue holds because a group needs it, or because it is scheduled or kept.
#[derive(Clone, Debug)]
pub struct Message {
    pub spec: Spec,
    /// Bytes of its record.
    pub bytes: u64,
    /// The time at which it was appended to its priority.
    pub put_ns: u64,
    pub expires_ns: Option<u64>,
    pub due: Option<Due>,
    /// Whether it is replayed, so that it does not count against the message limit.
    pub revived: bool,
}

/// The state of a message for a group that has not finished with it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pending {
    pub deliveries: u32,
    /// How often its consumer was lost or too slow, up to the number that makes it a suspect.
    pub losses: u8,
    /// The time of its first delivery.
    pub first_ns: u64,
    /// The end of its delay, if it was returned with one.
    pub delayed_until_ns: Option<u64>,
    /// The earliest and latest end of a random backoff, until the store shows the exact time.
    pub backoff_range_ns: Option<(u64, u64)>,
    pub lease: Option<usize>,
    /// Whether its dead letter was refused, and is tried again after the delay.
    pub retries_dead_letter: bool,
    /// Why it has failed for good, if its dead letter waits for room.
    pub letter: Option<&'static str>,
    /// Whether a take has reached it.
    pub was_reached: bool,
    /// Whether it expired before a take reached it, and its dead letter was refused. It keeps its
    /// place among the ready messages, but is not delivered.
    pub keeps_place: bool,
}

impl Pending {
    /// Returns true if the message is neither leased nor delayed.
    pub fn waits(&self) -> bool {
        self.lease.is_none() && (self.delayed_until_ns.is_none() || self.keeps_place)
    }

    /// Ends the delay of the message.
    pub fn end_delay(&mut self) {
        (self.delayed_until_ns, self.retries_dead_letter, self.keeps_place) = (None, false, false);
    }

    /// Records that a take has reached the expired message, so that its dead letter is tried again.
    pub fn notice_expiry(&mut self) {
        self.was_reached = true;
        self.end_delay();
    }
}

/// Counters by the names of their columns.
#[derive(Default, Debug)]
pub struct Counts(BTreeMap<&'static str, u64>);

impl Counts {
    pub fn add(&mut self, column: &'static str, count: u64) {
        *self.0.entry(column).or_default() += count;
    }

    pub fn take_away(&mut self, column: &'static str, count: u64) {
        *self.0.entry(column).or_default() -= count;
    }

    /// Adds the counters of a deleted group to those of its queue.
    pub fn join(&mut self, other: &Counts) {
        other.0.iter().for_each(|(column, count)| self.add(column, *count));
    }

    pub fn get(&self, column: &str) -> u64 {
        self.0.get(column).copied().unwrap_or(0)
    }
}

/// A consumer group.
#[derive(Default, Debug)]
pub struct Group {
    /// The messages that it has not finished with, by sequence.
    pub pending: BTreeMap<u64, Pending>,
    pub paused: bool,
    pub single_active: bool,
    /// The single active consumer, if the group has one.
    pub active: Option<char>,
    /// Whether the active consumer is replaced when the group's last lease ends.
    pub active_leaves: bool,
    /// Waiting takes and subscriptions in the order of service, and how many of them are still to
    /// be served in this round.
    pub turn: VecDeque<usize>,
    pub round: usize,
    pub counts: Counts,
    /// Dropped messages that were not reported with a delivery yet.
    pub unreported_drops: u64,
    /// Number of delivered messages of each priority, for weighted priorities.
    pub served: [u64; SCHEDULED],
    /// Number of its last delivery, by which groups are served in turn.
    pub served_at: u64,
    /// The time since which it has had ready suspects.
    pub suspects_since_ns: u64,
    /// The time at which waiting dead letters are tried again.
    pub letters_ns: u64,
}

impl Group {
    /// The messages whose dead letters wait for room, with their reasons.
    pub fn letters(&self) -> Vec<(u64, &'static str)> {
        self.pending.iter().filter_map(|(sequence, it)| Some((*sequence, it.letter?))).collect()
    }
}

/// A batch whose messages have numbers from their producer.
#[derive(Clone, Debug)]
pub struct Batch {
    /// The number of its first message.
    pub first: u64,
    /// The sequences of its messages.
    pub answer: Vec<u64>,
    pub at_ns: u64,
}

impl Batch {
    pub fn end(&self) -> u64 {
        self.first + self.answer.len() as u64
    }
}

/// A producer that numbers its messages, with its remembered batches in the order of numbers.
#[derive(Clone, Default, Debug)]
pub struct Producer {
    pub batches: Vec<Batch>,
    pub last_ns: u64,
    /// Orders producers by their latest batches.
    pub turn: u64,
    /// Batches below this number were forgotten, because too many messages were remembered.
    pub floor: u64,
}

impl Producer {
    /// Number of its remembered messages.
    pub fn messages(&self) -> u64 {
        self.batches.iter().map(|batch| batch.answer.len() as u64).sum()
    }
}

/// A queue.
#[derive(Debug)]
pub struct Queue {
    pub name: String,
    pub options: Options,
    /// The next sequence of each priority.
    pub next: [u64; SCHEDULED + 1],
    pub messages: BTreeMap<u64, Message>,
    pub groups: BTreeMap<String, Group>,
    /// Deduplication ids in the order of their puts, with the sequence and the time of each.
    pub ids: Vec<(String, u64, u64)>,
    pub producers: BTreeMap<u64, Producer>,
    /// Held puts in order.
    pub held: VecDeque<usize>,
    /// Expired messages that the store may not have noticed yet: group, sequence and bytes.
    pub overdue: Vec<(String, u64, u64)>,
    /// For each group, how many of these the store has not noticed.
    pub unnoticed: BTreeMap<String, u64>,
    pub pauses_puts: bool,
    pub pauses_takes: bool,
    /// The time at which the queue was last in use.
    pub used_ns: u64,
    pub counts: Counts,
}

impl Queue {
    pub fn new(name: &str, options: Options, now_ns: u64) -> Self {
        Self {
            name: name.into(),
            options,
            next: [0; SCHEDULED + 1],
            messages: BTreeMap::new(),
            groups: BTreeMap::from([("default".into(), Group::default())]),
            ids: Vec::new(),
            producers: BTreeMap::new(),
            held: VecDeque::new(),
            overdue: Vec::new(),
            unnoticed: BTreeMap::new(),
            pauses_puts: false,
            pauses_takes: false,
            used_ns: now_ns,
            counts: Counts::default(),
        }
    }

    /// Returns true if any message of the queue can expire.
    pub fn has_expiring_messages(&self) -> bool {
        let own = |message: &Message| message.spec.ttl_ms.is_some();
        self.options.ttl_ms > 0 || !self.overdue.is_empty() || self.messages.values().any(own)
    }

    /// Returns true if a key has messages of several priorities.
    pub fn has_keys_in_several_priorities(&self) -> bool {
        let places = self.messages.iter().filter_map(|(sequence, message)| {
            message.spec.key.as_ref().map(|key| (key, priority_of(*sequence)))
        });
        let places: std::collections::BTreeSet<_> = places.collect();
        let keys: std::collections::BTreeSet<_> = places.iter().map(|(key, _)| key).collect();
        keys.len() < places.len()
    }

    pub fn group(&self, name: &str) -> &Group {
        &self.groups[name]
    }

    pub fn group_mut(&mut self, name: &str) -> &mut Group {
        self.groups.get_mut(name).expect("the group was looked up before")
    }

    /// Returns true if the message is scheduled or a group still needs it.
    pub fn is_live(&self, sequence: u64) -> bool {
        self.messages.contains_key(&sequence)
            && (priority_of(sequence) == SCHEDULED
                || self.groups.values().any(|group| group.pending.contains_key(&sequence)))
    }

    pub fn live(&self) -> Vec<u64> {
        self.messages.keys().copied().filter(|sequence| self.is_live(*sequence)).collect()
    }

    /// Counts expired messages that only the store may still hold, and their bytes.
    pub fn overdue(&self) -> (u64, u64) {
        let only: BTreeMap<u64, u64> = self
            .overdue
            .iter()
            .filter(|(_, sequence, _)| !self.is_live(*sequence))
            .map(|(_, sequence, bytes)| (*sequence, *bytes))
            .collect();
        (only.len() as u64, only.values().sum())
    }

    /// Returns true if any group has leased the message.
    pub fn is_leased(&self, sequence: u64) -> bool {
        let leased =
            |group: &Group| group.pending.get(&sequence).is_some_and(|s| s.lease.is_some());
        self.groups.values().any(leased)
    }

    /// Finishes a message for a group, and frees it if that was the last one.
    pub fn done(&mut self, group: &str, sequence: u64) {
        let pending = self.group_mut(group).pending.remove(&sequence);
        assert!(pending.is_some(), "a group finishes a message only once");
        self.forget_if_done(sequence);
    }

    /// Applies a changed time to live of the queue, counted from the put of each message.
    pub fn update_expiry(&mut self) {
        let ttl_ms = self.options.ttl_ms;
        for message in self.messages.values_mut().filter(|message| message.due.is_none()) {
            let own = [message.spec.ttl_ms.unwrap_or(0), ttl_ms];
            let ttl_ms = own.into_iter().filter(|ttl| *ttl > 0).min();
            message.expires_ns = ttl_ms.map(|ttl| message.put_ns + ttl * 1_000_000);
        }
    }

    pub fn forget_if_done(&mut self, sequence: u64) {
        if !self.is_live(sequence) {
            match self.messages.get_mut(&sequence).filter(|_| self.options.keeps()) {
                Some(message) => message.revived = false,
                None => drop(self.messages.remove(&sequence)),
            }
        }
    }

    /// Removes a message for every group, and returns the groups that needed it.
    pub fn remove(&mut self, sequence: u64) -> Vec<String> {
        let mut needed = Vec::new();
        for (name, group) in &mut self.groups {
            if group.pending.remove(&sequence).is_some() {
                needed.push(name.clone());
            }
        }
        self.messages.remove(&sequence);
        needed
    }

    /// Returns true if a message could be delivered to a group now, after those in `picked`.
    pub fn is_ready(&self, group: &Group, sequence: u64, picked: &[u64]) -> bool {
        let pending = &group.pending[&sequence];
        pending.lease.is_none()
            && pending.delayed_until_ns.is_none()
            && !self.is_blocked(group, sequence, picked)
    }

    /// Returns true if another message of the same key blocks this one: it is leased, delayed, a
    /// suspect that it does not outrank, or already picked, or has the same priority and an earlier
    /// sequence.
    pub fn is_blocked(&self, group: &Group, sequence: u64, picked: &[u64]) -> bool {
        let key = &self.messages[&sequence].spec.key;
        key.is_some()
            && group.pending.iter().any(|(other, pending)| {
                let same = *other != sequence
                    && self.messages[other].spec.key == *key
                    && pending.letter.is_none();
                let outranks =
                    !self.options.weighted && priority_of(sequence) > priority_of(*other);
                let away = pending.lease.is_some()
                    || pending.delayed_until_ns.is_some()
                    || pending.is_suspect() && !outranks;
                let in_flight = away || picked.contains(other);
                let before = *other < sequence && priority_of(*other) == priority_of(sequence);
                same && (in_flight || before)
            })
    }
}
