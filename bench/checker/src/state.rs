//! The state that the checker derives from a history.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;

use super::event::{Ask, Facts, Letter, RequestName, Start, Stretch, Traits};
use super::switch::Switch;

#[derive(Default)]
pub(super) struct Connection {
    pub outstanding: HashMap<RequestName, Outstanding>,
    /// The earliest time at which the connection can have ended, once it has ended.
    pub ended_ns: Option<u64>,
    /// The last message that this connection received for the first time, for each queue, group,
    /// priority and part.
    pub last_first: HashMap<Line, Latest>,
    /// Messages that it received for the first time after later ones.
    pub steps_back: HashMap<Line, Vec<StepBack>>,
    /// Indexes of its subscriptions.
    pub subscriptions: Vec<usize>,
    /// Queues from which it has asked to unsubscribe.
    pub unsubscribed: HashSet<u64>,
    /// For each queue, the time of the latest take that has returned messages.
    pub heard_ns: HashMap<u64, u64>,
}

/// A message that a connection received for the first time.
pub(super) struct Latest {
    pub sequence: u64,
    /// The position of the request that delivered it, among all requests.
    pub order: u64,
    /// True if that request was a subscription.
    pub pushed: bool,
}

/// A message that a connection received for the first time after a later one.
pub(super) struct StepBack {
    pub sequence: u64,
    /// True if the later one was pushed.
    pub after_a_push: bool,
}

/// A queue, a group, and the priority and part of a sequence. Such messages are delivered one after
/// the other.
pub(super) type Line = (u64, u32, u64);

pub(super) struct Outstanding {
    pub ask: Ask,
    pub at_ns: u64,
    /// The request's position among all requests.
    pub order: u64,
    /// The indexes of its puts.
    pub puts: Vec<usize>,
    /// The index of its subscription or transfer.
    pub place: usize,
}

#[derive(Default)]
pub(super) struct Queue {
    pub facts: Facts,
    /// Indexes of copies, by their sequences.
    pub copies: HashMap<u64, usize>,
    /// What is known of each message in this queue, by its number.
    pub holdings: BTreeMap<u64, Holding>,
    pub groups: BTreeMap<u32, Group>,
    /// Groups for which a take or a subscription may have waited.
    pub waited_for: HashSet<u32>,
    /// The time of the first request for each name of a group.
    pub asked_for: HashMap<u64, u64>,
    /// Names of groups for which a request to delete them got no reply.
    pub ends_unseen: HashSet<u64>,
    /// Queues that receive the dead letters of this queue: all that have had the name for them.
    pub dead_letters: Vec<u64>,
    /// Queues whose dead letters this queue receives: all that have had the name of their origin.
    pub origins: Vec<u64>,
    /// Deletions that were requested and not refused.
    pub deletions: u32,
    /// Queues from which messages may have been moved here.
    pub moved_from: Vec<u64>,
    /// Queues to which messages may have been moved.
    pub moved_to: Vec<u64>,
    /// Whether puts are paused.
    pub puts_paused: Switch,
    /// Whether takes are paused.
    pub takes_paused: Switch,
    /// Whether each group is paused, by its name.
    pub groups_paused: HashMap<u64, Switch>,
    /// Sequences whose removal was requested, and when each was known to be gone. The figures of
    /// groups do not count the removal of scheduled messages.
    pub removals: HashMap<u64, Option<u64>>,
    /// Messages of each group that have gone without being taken, before the figures began again:
    /// those that were dropped, purged or removed, and those that have expired.
    pub gone_before: HashMap<u32, (u64, u64)>,
}

/// What is known of a message in a queue.
#[derive(Default)]
pub(super) struct Holding {
    /// Indexes of the puts that contain it.
    pub puts: Vec<usize>,
    /// Indexes of its known copies.
    pub copies: Vec<usize>,
    /// Copies that were acknowledged without the sequence with which they are delivered.
    pub unplaced: u32,
    /// The sequences that it had while it was scheduled.
    pub scheduled: Vec<u64>,
    /// Dead letters of it that may also come from another queue of the same name.
    pub letters_shared: u64,
}

#[derive(Default)]
pub(super) struct Group {
    /// When the group was first requested, when it was known to exist, and where it starts; `None`
    /// for the default group of a queue.
    pub made: Option<(u64, u64, Start)>,
    /// Its name, if a request named it.
    pub name: Option<u64>,
    /// True if only one consumer at a time receives its messages.
    pub single: bool,
    /// True if it was deleted.
    pub removed: bool,
    /// True if it existed at the end.
    pub counted: bool,
    /// Most deliveries whose reply was lost.
    pub takes_unseen: u64,
    /// Periods in which such deliveries may have held messages. Each can last longer than its
    /// stated end.
    pub unseen: Vec<(u64, u64)>,
    /// Messages that such deliveries may have acknowledged, or that were dropped, purged or
    /// removed.
    pub gone: u64,
    /// Messages that have expired, according to the group's figures.
    pub expired: u64,
}

impl Queue {
    /// Returns true if a group was deleted, or may have been.
    pub fn is_removed(&self, group: &Group) -> bool {
        group.removed || self.has_unseen_end(group) && !group.counted
    }

    /// Returns true if a request to delete a group has got no reply.
    pub fn has_unseen_end(&self, group: &Group) -> bool {
        match group.name {
            Some(name) => self.ends_unseen.contains(&name),
            None => !self.ends_unseen.is_empty(),
        }
    }
}

#[derive(Default)]
pub(super) struct Message {
    pub traits: Traits,
    /// True if a client has put or published it.
    pub sent: bool,
    /// True if it need not have been in one batch with the others of its request.
    pub is_gathered: bool,
}

/// One stored message.
#[derive(Default)]
pub(super) struct Copy {
    pub queue: u64,
    pub sequence: u64,
    pub message: u64,
    /// True if a reply to a put named it.
    pub acknowledged: bool,
    /// The put that stored it, if that is known.
    pub put: Option<usize>,
    /// For each group, the indexes of its deliveries: in the order in which they were seen, and at
    /// the end in the order of their counts.
    pub courses: BTreeMap<u32, Vec<usize>>,
    /// Dead letters that come from it.
    pub letters: Vec<Letter>,
}

impl fmt::Display for Copy {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { sequence, queue, message, .. } = self;
        write!(out, "sequence {sequence:#x} of queue {queue:#x} (message {message})")
    }
}

#[derive(Default)]
pub(super) struct Delivery {
    pub copy: usize,
    /// The number of this delivery among those of the copy to the group, counted by the server from
    /// 1.
    pub count: u32,
    pub connection: u64,
    pub asked_ns: u64,
    /// The earliest time at which the server can have made it.
    pub began_ns: u64,
    pub seen_ns: u64,
    /// The index of its lease; `None` if it was acknowledged at once.
    pub lease: Option<usize>,
    /// True if it is the first message of its reply.
    pub first: bool,
    pub subscription: Option<usize>,
    /// When its return was first requested, and the shortest delay that was requested.
    pub nack: Option<(u64, u64)>,
    /// True if a request has rejected it.
    pub rejected: bool,
    /// When its settlement was first requested.
    pub end_asked_ns: Option<u64>,
    /// The number of unanswered acknowledgements that name it.
    pub acks_open: u32,
    /// How it was settled, and when that was requested.
    pub settled: Option<(Ended, u64)>,
}

/// How a delivery was settled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Ended {
    Acked,
    Nacked,
}

pub(super) struct Lease {
    /// Indexes of its deliveries, in order; `None` for a message that was reported as a violation.
    pub messages: Vec<Option<usize>>,
    /// The earliest time at which it can expire.
    pub until_ns: u64,
    /// The earliest expiry that extensions without a reply have requested. They may still take
    /// effect.
    pub cut_ns: u64,
}

#[derive(Default)]
pub(super) struct Subscription {
    pub queue: u64,
    /// Its credits, in the order in which they were requested.
    pub credits: Vec<Credit>,
    /// The server's number for it.
    pub name: Option<u64>,
    /// The earliest time at which it can have ended, once its end was requested or seen.
    pub ended_ns: Option<u64>,
    /// Indexes of the deliveries that it received, in the order in which they were seen.
    pub deliveries: Vec<usize>,
}

/// A limit on the unsettled messages of a subscription.
#[derive(Clone, Copy, Debug)]
pub(super) struct Credit {
    pub messages_max: u32,
    /// The position of the request for it among all requests.
    pub order: u64,
    pub asked_ns: u64,
    /// When it was known to be in force.
    pub known_ns: Option<u64>,
}

#[derive(Default)]
pub(super) struct Put {
    pub connection: u64,
    pub queue: u64,
    pub messages: Vec<u64>,
    pub producer: Option<(u64, u64)>,
    pub asked_ns: u64,
    /// The position of its request among all requests.
    pub order: u64,
    pub answered_ns: Option<u64>,
    pub outcome: Outcome,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) enum Outcome {
    /// The messages may be stored.
    #[default]
    Unknown,
    /// The messages are not stored.
    Refused,
    /// The messages are stored at these sequences.
    Stored(Vec<Stretch>),
    /// The messages are stored at unknown sequences.
    Somewhere,
}

/// A request to put messages into all queues of a topic.
pub(super) struct Publish {
    /// The connection, and the position of the request among all requests.
    pub from: (u64, u64),
    pub topic: u64,
    pub messages: Vec<u64>,
    pub asked_ns: u64,
    /// The indexes of its puts, one for each queue that may be bound.
    pub puts: Vec<usize>,
}

/// An acknowledgement and a put in one request.
pub(super) struct Transfer {
    pub sources: Vec<usize>,
    pub put: usize,
    /// True if both queues are on one shard.
    pub one_shard: bool,
    /// True if it was answered.
    pub known: bool,
}

/// Returns the priority in a sequence, or [`SCHEDULED`].
pub(super) fn band(sequence: u64) -> u64 {
    sequence >> 60
}

/// Returns the priority and the part in a sequence, as one number.
pub(super) fn line(sequence: u64) -> u64 {
    sequence >> 52
}

/// Returns the part of a spread queue that a sequence belongs to.
pub(super) fn part(sequence: u64) -> u64 {
    line(sequence) & 0xff
}

/// Stands in place of the priority in the sequence of a scheduled message.
pub(super) const SCHEDULED: u64 = 8;

impl super::Checker {
    /// Returns all courses, each with its copy and its group.
    pub(super) fn courses(&self) -> impl Iterator<Item = (&Copy, u32, &[usize])> {
        self.copies.iter().flat_map(|copy| {
            copy.courses.iter().map(move |(group, course)| (copy, *group, &course[..]))
        })
    }

    /// Returns the deliveries of a copy to all groups.
    pub(super) fn deliveries_of(&self, copy: &Copy) -> impl Iterator<Item = &Delivery> {
        copy.courses.values().flatten().map(|at| &self.deliveries[*at])
    }

    /// Returns the earliest time at which a delivery can have ended, for whatever reason.
    pub(super) fn over_ns(&self, delivery: &Delivery) -> u64 {
        let Some(lease) = delivery.lease else { return delivery.seen_ns };
        let subscription = delivery.subscription.and_then(|at| self.subscriptions[at].ended_ns);
        let ends = [delivery.end_asked_ns, subscription];
        let until_ns = self.leases[lease].until_ns.saturating_sub(self.slack_ns);
        ends.into_iter().flatten().fold(until_ns, u64::min)
    }

    /// Returns the earliest time at which a copy can have been stored, and the latest if it is
    /// known.
    pub(super) fn stored_between(&self, copy: &Copy) -> (u64, Option<u64>) {
        if let Some(put) = copy.put {
            return (self.puts[put].asked_ns, self.puts[put].answered_ns);
        }
        let holding = self.queues[&copy.queue].holdings.get(&copy.message);
        let puts = holding.map_or(&[][..], |holding| &holding.puts[..]);
        (puts.iter().map(|put| self.puts[*put].asked_ns).min().unwrap_or(0), None)
    }

    /// Returns how many groups a queue may have had, including the default group.
    pub(super) fn groups_max(&self, queue: u64) -> usize {
        let queue = &self.queues[&queue];
        let known = queue.groups.keys().filter(|group| **group != 0).count();
        1 + known.max(queue.asked_for.len())
    }

    /// Returns the time to live of a message in a queue, in nanoseconds; `None` if it has no limit.
    pub(super) fn lifetime_ns(&self, message: u64, queue: u64) -> Option<u64> {
        let own = self.messages[&message].traits.ttl_ms;
        let facts = self.queues[&queue].facts;
        let limits = [own, facts.ttl_ms].into_iter().filter(|ms| *ms > 0);
        limits.min().map(|ms| ms.saturating_mul(1_000_000))
    }

    /// Returns the settings of the wall clock that were in force at some time in a period: when
    /// each began and ended, and the wall time that it began with, in milliseconds.
    pub(super) fn clock_within(
        &self,
        from_ns: u64,
        to_ns: u64,
    ) -> impl Iterator<Item = (u64, u64, u64)> + '_ {
        let ends = self.clock.iter().skip(1).map(|(at_ns, _)| *at_ns).chain([u64::MAX]);
        let settings = self.clock.iter().zip(ends);
        let settings = settings.map(|((at_ns, wall_ms), end_ns)| (*at_ns, end_ns, *wall_ms));
        settings.filter(move |(at_ns, end_ns, _)| *at_ns <= to_ns && *end_ns >= from_ns)
    }
}
