//! The checker reads what clients requested and received, and reports everything that must not have
//! happened.
//!
//! It does not depend on the simulator. Programs that record [`Event`]s of real connections use it
//! as well, and [`wire`] converts real replies. Time and memory grow with the length `n` of the
//! history, time at most with `n log n`, whatever the history contains. [`clients`] produce
//! histories that are worth checking, in the simulator and over real sockets.
//!
//! A **copy** is one stored message, identified by its queue and its sequence. A **course** is all
//! deliveries of a copy to one group of consumers. Each delivery contains the number of deliveries
//! so far, and a course is ordered by this number, not by the time at which clients read the
//! replies.
//!
//! A message that is stored or delivered more than once, or not at all, needs a known cause. For
//! example, a put with an unknown outcome may be stored, a message may be delivered again after its
//! lease has expired, and a message may be gone after its time to live. Without such a cause it is
//! a [`Violation`].

mod batches;
pub mod chance;
pub mod clients;
mod copies;
mod event;
mod judge;
pub mod parcel;
mod requests;
mod settling;
mod state;
mod switch;
mod text;
pub mod wire;

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};

use switch::Switch;

use state::{
    Connection, Copy, Delivery, Lease, Message, Publish, Put, Queue, Subscription, Transfer,
};

pub use event::{
    Answer, Ask, Batch, Delivered, Due, Event, Facts, How, Letter, Moment, Place, Push,
    RangeOutcome, Reason, RequestName, Settled, Start, Stretch, Taken, Traits,
};
pub use text::{history, verdicts};

/// All violations that were found; empty if the history is correct.
pub type Violations = Vec<Violation>;

/// A kind of violation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum Verdict {
    /// A message was acknowledged, but a group neither received it nor still has it. Or it was
    /// leased, not settled, and not delivered again.
    Lost,
    /// A delivered message was never sent in this form, was refused, or was not for this group.
    Phantom,
    /// A message was stored or delivered again without a known cause.
    Duplicate,
    /// Messages were stored or first delivered in another order than they were sent, or with
    /// another priority.
    Order,
    /// Two messages with one key were in flight at a time, or a later one was delivered before an
    /// earlier one.
    Key,
    /// Two consumers received messages at a time from a group with a single active consumer.
    Active,
    /// A message was delivered from a paused queue or group, or stored in a paused queue.
    Paused,
    /// A message was delivered before it was due, or before its delay or back-off was over.
    Early,
    /// A message was delivered after its time to live.
    Expired,
    /// An acknowledgement settled messages that it could no longer settle, or only half of a
    /// transfer was done.
    Stale,
    /// A dead letter does not have the reason that it states.
    Letter,
    /// A subscription received more messages than its credit allows.
    Credit,
    /// A reply has no request, is a second reply, or has the wrong kind.
    Reply,
    /// A request got no reply, although its connection is open.
    Unanswered,
}

/// A kind of violation, and a sentence that explains it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Violation {
    /// The kind.
    pub verdict: Verdict,
    /// What happened.
    pub sentence: String,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}: {}", self.verdict, self.sentence)
    }
}

/// Records a history event by event, in the order in which the events happened to clients.
#[derive(Default)]
pub struct Checker {
    slack_ns: u64,
    /// The times in which requests may have waited for a disk that has failed.
    stalls: Vec<std::ops::Range<u64>>,
    printed: bool,
    /// Gets a copy of each answer, if it is set.
    pub answers: Option<Vec<(Moment, Answer)>>,
    connections: HashMap<u64, Connection>,
    queues: BTreeMap<u64, Queue>,
    messages: HashMap<u64, Message>,
    copies: Vec<Copy>,
    deliveries: Vec<Delivery>,
    leases: Vec<Lease>,
    lease_names: HashMap<(u64, u64), usize>,
    subscriptions: Vec<Subscription>,
    /// Puts of all connections, in the order of their requests.
    puts: Vec<Put>,
    transfers: Vec<Transfer>,
    /// For each topic, the queues that are or were bound to it.
    topics: HashMap<u64, BTreeMap<u64, Switch>>,
    /// Publishes whose reply was lost.
    unseen_publishes: Vec<Publish>,
    /// Changes of the wall clock: the monotonic time in nanoseconds, and the new wall time in
    /// milliseconds.
    clock: Vec<(u64, u64)>,
    /// The number of requests so far.
    requests: u64,
    /// The time of the latest event in nanoseconds.
    last_ns: u64,
    /// Reported by functions that only read the rest.
    violations: RefCell<Violations>,
}

impl Checker {
    /// Creates a checker with an empty history.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a checker for a server that may act up to `slack_ns` after it has read its clocks.
    pub fn with_slack(slack_ns: u64) -> Self {
        Self { slack_ns, ..Self::default() }
    }

    /// Notes a time for which the server may have put off requests, also of ended connections.
    pub fn note_stall(&mut self, time_ns: std::ops::Range<u64>) {
        self.stalls.push(time_ns);
    }

    /// Prints every event to stderr from now on.
    pub fn print(&mut self) {
        self.printed = true;
    }

    /// Adds an event to the history.
    pub fn record(&mut self, event: Event) {
        if self.printed {
            eprintln!("{event:?}");
        }
        if let (Some(answers), Event::Answered { moment, answer }) = (&mut self.answers, &event) {
            answers.push((*moment, answer.clone()));
        }
        match event {
            Event::Asked { moment, ask } => {
                self.last_ns = self.last_ns.max(moment.at_ns);
                self.asked(moment, ask);
            }
            Event::Answered { moment, answer } => {
                self.last_ns = self.last_ns.max(moment.at_ns);
                self.answered(moment, answer);
            }
            Event::Ended { connection, at_ns, broken } => self.ended(connection, at_ns, broken),
            Event::Unreadable { connection, sentence } => {
                self.violation(Verdict::Reply, format!("connection {connection}: {sentence}"));
            }
            Event::Made { message, traits } => {
                self.messages.entry(message).or_default().traits = traits;
            }
            Event::Gathered { message } => {
                self.messages.entry(message).or_default().is_gathered = true
            }
            Event::Queue { queue, facts } => self.queue(queue).facts = facts,
            Event::DeadLetters { queue, dead } => {
                let spread = self.queue(queue).facts.spread;
                self.queue(queue).dead_letters.push(dead);
                let letters = self.queue(dead);
                letters.origins.push(queue);
                letters.facts.spread = spread.max(letters.facts.spread);
            }
            Event::Gone { queue, group, dropped, expired, at_end } => {
                let queue = self.queue(queue);
                let before = queue.gone_before.entry(group).or_default();
                *before = (before.0.saturating_add(dropped), before.1.saturating_add(expired));
                if at_end {
                    // The crash may have undone the creation of a group that is not there now.
                    let (dropped, expired) = *before;
                    let group = queue.groups.entry(group).or_default();
                    group.counted = true;
                    group.gone = group.gone.saturating_add(dropped);
                    group.expired = group.expired.saturating_add(expired);
                }
            }
            Event::Clock { at_ns, wall_ms } => self.clock.push((at_ns, wall_ms)),
        }
    }

    /// Returns the number of requests that wait for a reply, including answered subscriptions.
    pub fn outstanding(&self) -> usize {
        self.connections.values().map(|connection| connection.outstanding.len()).sum()
    }

    fn violation(&self, verdict: Verdict, sentence: String) {
        self.violations.borrow_mut().push(Violation { verdict, sentence });
    }

    fn queue(&mut self, queue: u64) -> &mut Queue {
        self.queues.entry(queue).or_default()
    }
}
