//! Requests, as clients make them.

use serde::{Deserialize, Serialize};

/// Messages to put, in order. A message that is put again keeps its number.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Batch {
    /// The queue's id.
    pub queue: u64,
    /// The numbers of the messages.
    pub messages: Vec<u64>,
    /// The producer's id and its sequence number for the first message, if it numbers its messages.
    pub producer: Option<(u64, u64)>,
}

/// Messages of a lease that a request settles.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Settled {
    /// The queue's id.
    pub queue: u64,
    /// The lease's id.
    pub lease: u64,
    /// First index and count of each range.
    pub ranges: Vec<(u32, u32)>,
}

/// How messages are settled.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum How {
    /// They are acknowledged.
    Ack,
    /// They are returned, and delivered again after this many milliseconds. With 0 the queue's
    /// back-off applies.
    Nack(u32),
    /// They become dead letters.
    Reject,
}

/// Where a group starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Start {
    /// At an unknown place.
    Anywhere,
    /// At the oldest message that is held or kept.
    Earliest,
    /// At the first message that is put after the group's creation.
    Latest,
    /// At this sequence, or the next later one with the same priority and part.
    Sequence(u64),
    /// At the first message that was put when the wall clock had reached this time, in milliseconds
    /// since 1970.
    Time(u64),
}

/// A request for a subscription.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Push {
    /// The queue's id.
    pub queue: u64,
    /// The group's id.
    pub group: u32,
    /// The credit: most unsettled messages.
    pub messages_max: u32,
}

/// A request, with what the checker needs of it.
///
/// `queue`, `group`, `lease` and `subscription` are ids that the server has given. The `name` of a
/// group, a `topic` and `messages` are numbers that the clients have given. The reply to a request
/// with a `name` contains the group's id.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Ask {
    /// A put.
    Put(Batch),
    /// A put to every queue that is bound to a topic.
    Publish { topic: u64, messages: Vec<u64> },
    /// A binding of a queue to a topic.
    Bind { queue: u64, topic: u64 },
    /// The removal of a binding.
    Unbind { queue: u64, topic: u64 },
    /// A take.
    Take {
        queue: u64,
        group: u32,
        /// Most messages to return.
        messages_max: u32,
        /// True if the messages are acknowledged at once, without a lease.
        for_good: bool,
        /// True if the take waits when there are no messages.
        waits: bool,
    },
    /// A subscription. It gets one reply, and then deliveries.
    Subscribe(Push),
    /// A change of a subscription's credit.
    Credit {
        queue: u64,
        subscription: u64,
        /// The new credit: most unsettled messages.
        messages_max: u32,
    },
    /// The end of a subscription.
    Unsubscribe { queue: u64, subscription: u64 },
    /// An acknowledgement, return or rejection of messages.
    Settle(Settled, How),
    /// An acknowledgement and a put in one request.
    Transfer(Settled, Batch),
    /// A change of the remaining time of a lease.
    Extend {
        queue: u64,
        lease: u64,
        /// The remaining time in milliseconds, from now on.
        lease_ms: u32,
    },
    /// The creation of a group, unless it exists already.
    Group {
        queue: u64,
        name: u64,
        /// Where the group starts if it is created.
        start: Start,
        /// True if only one consumer at a time receives its messages.
        single: bool,
    },
    /// A pause of a group, or the end of a pause.
    PauseGroup {
        queue: u64,
        name: u64,
        /// True to pause the group, false to resume it.
        paused: bool,
    },
    /// A pause of a queue's puts or takes, or the end of a pause.
    Pause {
        queue: u64,
        /// True if the queue is to refuse puts.
        puts: bool,
        /// True if takes are to return no messages.
        takes: bool,
    },
    /// The deletion of a group.
    EndGroup { queue: u64, name: u64 },
    /// A move of messages from a group of one queue to another queue.
    Move { from: u64, group: u32, to: u64 },
    /// A removal of messages by their sequences, at least one.
    Remove { queue: u64, sequences: Vec<u64> },
    /// A browse, which shows messages of a group without taking them.
    Browse { queue: u64 },
    /// The deletion of a queue.
    Delete { queue: u64 },
    /// Any other request. The checker only verifies that it gets one reply.
    Other,
    /// A request whose client judges the reply itself.
    Unjudged,
    /// Such a request, after its reply has shown that it is a subscription.
    UnjudgedPushes,
}
