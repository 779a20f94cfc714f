//! A simple model of the store, made of plain collections. The real store must agree with it.
//!
//! The model examines every message for every request. It does not decide everything: it knows no
//! segments, so the store decides what a byte limit refuses or drops, and how long acknowledged
//! messages are kept. The store also decides random delays, and the order between waiting requests
//! that are equally entitled. If the real outcome of a command is given, the model checks that it
//! is allowed, and follows it. Otherwise the model chooses an allowed outcome itself.

mod active;
mod administer;
mod admit;
mod deliver;
mod expire;
mod groups;
mod look;
mod progress;
mod put;
mod queue;
mod settle;
pub mod suspects;
mod transfer;
mod turns;

use std::collections::{BTreeMap, VecDeque};

pub use self::expire::Event;
pub use self::queue::{Queue, priority_of};
pub use self::settle::text as settlement_text;
use super::clock::Clock;
use super::options::Options;
use super::outcome::Outcome;
use super::words::Words;

/// The default options and the limits of a store.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub defaults: Options,
    pub queues_max: usize,
    pub leases_max: usize,
    pub waits_max: usize,
}

/// A lease of delivered messages.
#[derive(Debug)]
pub struct Lease {
    pub queue: usize,
    pub group: String,
    /// The sequence of each message, and whether it is settled, in the order of delivery.
    pub messages: Vec<(u64, bool)>,
    pub alive: bool,
    pub ends_ns: u64,
    /// Orders leases that end at the same time: the number of lease ends that were set before.
    pub timer_number: usize,
    /// The subscription to which the messages were pushed, and the number pushed before them.
    pub subscription: Option<usize>,
    pub position: u64,
    /// Only settlements after this time can postpone the end of the lease. An extension sets it.
    pub progress_from_ns: u64,
    /// The client that holds the lease. If the message is a suspect: whether the client gets
    /// others.
    pub client: char,
    pub suspect: Option<suspects::OtherMessages>,
}

/// A request that is answered later.
#[derive(Debug)]
pub struct WaitingRequest {
    pub client: char,
    pub queue: usize,
    pub group: String,
    pub kind: Kind,
    /// Whether it would be served if there were messages.
    pub in_turn: bool,
    /// Whether its client gets no messages because it holds a suspect.
    pub excluded: bool,
    pub ended: bool,
}

impl WaitingRequest {
    fn new(client: char, queue: usize, group: String, kind: Kind) -> Self {
        Self { client, queue, group, kind, in_turn: false, excluded: false, ended: false }
    }
}

/// The kinds of requests that are answered later.
#[derive(Debug)]
pub enum Kind {
    Take { messages_max: u64, bytes_max: u64, lease_ms: u64, acknowledged: bool, ends_ns: u64 },
    Subscription(Subscription),
    Put { specs: Vec<super::spec::Spec>, producer: Option<(u64, u64)>, ends_ns: u64 },
}

/// A subscription: messages are pushed to it within its credit.
#[derive(Debug)]
pub struct Subscription {
    pub number: usize,
    /// The credit in messages and bytes, and how much of it is used by unsettled messages.
    pub messages_max: u64,
    pub bytes_max: u64,
    pub messages: u64,
    pub bytes: u64,
    /// Maximum number of messages in a delivery, which its rate may reduce further.
    pub batch_max: u64,
    pub lease_ms: u64,
    /// Messages per second (0 is no limit), and the messages allowed now, times 10^9.
    pub rate: u64,
    pub tokens: u64,
    pub filled_ns: u64,
    pub began_ns: u64,
    /// Number of messages that were pushed.
    pub pushed: u64,
    /// The number of each settled message in the order of pushes, and the time of its settlement.
    pub settled: Vec<(u64, u64)>,
}

/// The model of a store. Queues have numbers in the order of their creation.
pub struct Model {
    pub limits: Limits,
    pub clock: Clock,
    pub queues: BTreeMap<usize, Queue>,
    made: usize,
    /// All names and numbers of queues, the newest last.
    known: Vec<(String, usize)>,
    pub leases: Vec<Lease>,
    /// The order of events at the same time, as the positions of their dead letters show it.
    pub shown_order: BTreeMap<Event, usize>,
    pub requests: Vec<WaitingRequest>,
    subscriptions: Vec<usize>,
    /// Answers that can be given, in order.
    due: VecDeque<(usize, Outcome)>,
    /// How many times the end of a lease was set.
    timers_set: usize,
    /// Number of generated payloads.
    numbers: u64,
    servings: u64,
    /// The client of the current put, if the store knows it.
    putter: Option<char>,
}

/// The outcome of a command, or the name of the error code that refuses it.
type Result<T> = std::result::Result<T, &'static str>;

impl Model {
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            clock: Clock::new(),
            queues: BTreeMap::new(),
            made: 0,
            known: Vec::new(),
            leases: Vec::new(),
            shown_order: BTreeMap::new(),
            requests: Vec::new(),
            subscriptions: Vec::new(),
            due: VecDeque::new(),
            timers_set: 0,
            numbers: 0,
            servings: 0,
            putter: None,
        }
    }

    /// Carries out a command. If the real outcome is given, the model follows it where that is
    /// allowed.
    pub fn run(&mut self, command: &str, real: Option<&Outcome>) -> Outcome {
        let words = Words::of(command);
        // Without the real outcome, the model cannot tell what a low byte limit refuses.
        let defaults = self.limits.defaults;
        let tight = |queue: &Queue| queue.options.bytes_max < defaults.bytes_max;
        if real.is_none() && self.queues.values().any(tight) {
            return Outcome::Undecided;
        }
        if self.clock.run(&words) {
            // Messages that become due by a step of the wall clock are processed at the next tick.
            if words.verb != "wall" {
                self.expire();
                self.update_turns();
            }
            return Outcome::ok();
        }
        let used = self.queues_in_use();
        let outcome = self.carry_out(&words, real).unwrap_or_else(Outcome::refused);
        self.update_turns();
        self.note_use(&words, &used, matches!(outcome, Outcome::Refused(_)));
        outcome
    }

    fn carry_out(&mut self, words: &Words<'_>, real: Option<&Outcome>) -> Result<Outcome> {
        match words.verb {
            "declare" => self.declare(words),
            "alter" => self.alter(words),
            "open" => self.open(words.word(0)),
            "put" => self.put_words(words, real),
            "take" => self.take(words, real),
            "ack" | "nack" => self.settle(words),
            "release" => self.release(words),
            "extend" => self.extend(words),
            "transfer" => self.transfer(words),
            "subscribe" => self.subscribe(words),
            "credit" => self.credit(words),
            "unsubscribe" => self.unsubscribe(words),
            "answers" => Ok(self.answers(real)),
            "forget" => Ok(self.forget(words.word(0).chars().next().expect("a letter"))),
            "cancel" => Ok(self.cancel(words.word(0))),
            "group" => self.change_group(words),
            "groups" => self.list_groups(words),
            "browse" => self.browse(words),
            "remove" => self.remove(words),
            "move" => self.move_messages(words, real),
            "purge" => self.purge(words, real),
            "delete" => self.delete(words, real),
            "pause" => self.pause(words),
            "rename" => self.rename(words),
            "stat" => self.stat(words),
            "share" => self.share(words),
            "list" | "next" | "unpin" => Ok(Outcome::Undecided),
            other => panic!("no command is called {other}"),
        }
    }

    fn queues_in_use(&self) -> Vec<usize> {
        self.queues.keys().copied().filter(|number| self.is_used(*number)).collect()
    }

    /// Records which queues were in use before or after a command, or were named by a successful
    /// put, take, subscription, purge or deletion of a group. A move is a take from its source.
    fn note_use(&mut self, words: &Words<'_>, used: &[usize], is_refused: bool) {
        let name = match words.verb {
            "put" | "take" | "move" | "subscribe" | "purge" => Some(words.word(0)),
            "group" if words.word(0) == "delete" => Some(words.word(1)),
            _ => None,
        };
        let named = name.filter(|_| !is_refused).and_then(|name| self.find(name));
        let now_ns = self.clock.ns;
        for number in self.queues_in_use().iter().chain(used).chain(&named) {
            if let Some(queue) = self.queues.get_mut(number) {
                queue.used_ns = now_ns;
            }
        }
    }

    fn open(&self, name: &str) -> Result<Outcome> {
        admit::check_name(name)?;
        self.queue_number(name).map(|_| Outcome::ok())
    }

    /// The number of the queue with a name.
    pub fn find(&self, name: &str) -> Option<usize> {
        self.queues.iter().find(|(_, queue)| queue.name == name).map(|(number, _)| *number)
    }

    /// Like [`Self::find`], but refuses a name without a queue.
    fn queue_number(&self, name: &str) -> Result<usize> {
        self.find(name).ok_or("NoSuchQueue")
    }

    fn queue(&self, number: usize) -> &Queue {
        &self.queues[&number]
    }

    fn queue_mut(&mut self, number: usize) -> &mut Queue {
        self.queues.get_mut(&number).expect("the queue was looked up before")
    }

    /// The queue and the group that a command names.
    fn queue_and_group(&self, words: &Words<'_>) -> Result<(usize, String)> {
        let number = self.queue_number(words.word(0))?;
        let group = words.group();
        if !self.queue(number).groups.contains_key(group) {
            return Err("NoSuchGroup");
        }
        Ok((number, group.into()))
    }

    /// The number of the lease that a word refers to, counted from 1, and the name of its queue.
    pub fn lease_place(&self, word: &str) -> (Option<usize>, Option<String>) {
        let lease = self.lease(word);
        let queue = lease.and_then(|lease| self.queues.get(&self.leases[lease].queue));
        (lease.map(|lease| lease + 1), queue.map(|queue| queue.name.clone()))
    }

    /// The number of the subscription that a word refers to, counted from 1, and the name of its
    /// queue.
    pub fn subscription_place(&self, word: &str) -> (Option<usize>, Option<String>) {
        let index = super::words::index_of(word, self.subscriptions.len());
        let request = index.map(|index| &self.requests[self.subscriptions[index]]);
        let queue = request.and_then(|request| self.queues.get(&request.queue));
        (index.map(|index| index + 1), queue.map(|queue| queue.name.clone()))
    }

    /// Records how many expired messages of a group the store has counted, and returns how many it
    /// has not noticed yet.
    pub fn notice(&mut self, number: usize, group: &str, really_expired: u64) -> u64 {
        let queue = self.queue_mut(number);
        let expired = queue.group(group).counts.get("expired");
        let unnoticed = expired.checked_sub(really_expired).expect("no message expires too early");
        let overdue = queue.overdue.iter().filter(|(of, ..)| of == group).count() as u64;
        let counted = (expired, really_expired, overdue);
        assert!(unnoticed <= overdue, "a message expires only once: {counted:?}");
        if unnoticed == 0 {
            queue.overdue.retain(|(of, ..)| of != group);
        }
        queue.unnoticed.insert(group.into(), unnoticed);
        unnoticed
    }

    /// Forgets the oldest acknowledged messages until `kept` are left, as in the store.
    pub fn trim_kept(&mut self, number: usize, kept: usize) {
        let queue = self.queue_mut(number);
        let done: Vec<u64> =
            queue.messages.keys().copied().filter(|s| !queue.is_live(*s)).collect();
        let gone = done.len().checked_sub(kept).expect("only acknowledged messages are kept");
        for sequence in &done[..gone] {
            queue.messages.remove(sequence);
        }
    }

    fn leases_alive(&self) -> usize {
        self.leases.iter().filter(|lease| lease.alive).count()
    }

    fn add_queue(&mut self, name: &str, options: Options) -> Result<usize> {
        if self.queues.len() >= self.limits.queues_max {
            return Err("ResourceExhausted");
        }
        self.made += 1;
        self.queues.insert(self.made, Queue::new(name, options, self.clock.ns));
        self.known.push((name.into(), self.made));
        Ok(self.made)
    }

    /// The lease that a word refers to: a number, `last` or `last-2`. `None` if there is no such
    /// lease.
    fn lease(&self, word: &str) -> Option<usize> {
        super::words::index_of(word, self.leases.len())
    }
}
