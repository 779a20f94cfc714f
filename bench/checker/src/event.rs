//! The events of a history.

mod answer;
mod ask;

use serde::{Deserialize, Serialize};

pub use answer::{Answer, Delivered, Letter, Place, RangeOutcome, Reason, Stretch, Taken};
pub use ask::{Ask, Batch, How, Push, Settled, Start};

/// A request's stream and number.
pub type RequestName = (u32, u32);

/// The time of an event, and its request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Moment {
    /// The client's monotonic clock in nanoseconds; one clock for the whole history.
    pub at_ns: u64,
    /// The connection: a number that is never used again.
    pub connection: u64,
    /// The request's stream and number.
    pub name: RequestName,
}

/// What a client did or received, or a property of what it uses. Queues and groups are given by
/// their ids, connections and messages by their numbers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Event {
    /// A client made a request.
    Asked { moment: Moment, ask: Ask },
    /// A reply was read.
    Answered { moment: Moment, answer: Answer },
    /// A connection has ended. The outcome of its unanswered requests stays unknown.
    Ended {
        connection: u64,
        /// When its client ended it or noticed its end.
        at_ns: u64,
        /// True if the connection broke. For the server it may have ended long before.
        broken: bool,
    },
    /// Bytes arrived that are no valid reply, or a connection ended without a reason.
    Unreadable { connection: u64, sentence: String },
    /// A message with attributes was made. It has them in every put.
    Made { message: u64, traits: Traits },
    /// A client divides the request with this message into several, and goes on if one fails.
    Gathered { message: u64 },
    /// A queue exists and has these properties.
    Queue { queue: u64, facts: Facts },
    /// Dead letters of one queue go to another queue.
    DeadLetters { queue: u64, dead: u64 },
    /// How many messages of a group have gone without being taken.
    Gone {
        queue: u64,
        group: u32,
        /// Messages that were dropped, purged or removed.
        dropped: u64,
        /// Messages whose time to live was over.
        expired: u64,
        /// Whether this is the end, and not a crash after which the figures begin again.
        at_end: bool,
    },
    /// The wall clock was set.
    Clock {
        /// When it was set, in nanoseconds of the monotonic clock.
        at_ns: u64,
        /// Its new time, in milliseconds since 1970.
        wall_ms: u64,
    },
}

/// The earliest time at which a message may be delivered.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Due {
    /// At once.
    #[default]
    Now,
    /// This many milliseconds after it was put.
    After(u64),
    /// When the wall clock has reached this time, in milliseconds since 1970.
    At(u64),
}

/// The attributes of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Traits {
    /// Its key.
    pub key: Option<u64>,
    /// Its priority.
    pub priority: u8,
    /// When it is due.
    pub due: Due,
    /// Its time to live in milliseconds; 0 for no limit.
    pub ttl_ms: u64,
    /// Its deduplication id.
    pub deduplication: Option<u64>,
    /// Its tenant.
    #[serde(default)]
    pub tenant: Option<u16>,
}

/// Properties of a queue that the checker relies on. [`Default`] has none of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Facts {
    /// How long the queue recognises a repeated message, in milliseconds; 0 if it does not.
    pub dedup_ms: u64,
    /// The time to live of its messages in milliseconds; 0 for no limit.
    pub ttl_ms: u64,
    /// True if expired messages become dead letters.
    pub dead_letter_expired: bool,
    /// Most deliveries of a message; 0 for no limit.
    pub deliveries_max: u32,
    /// True if messages of a higher priority always come first.
    pub strict: bool,
    /// The shortest back-off in milliseconds: the time that a message waits when it was returned
    /// without a delay.
    pub backoff_least_ms: u64,
    /// Number of shards over which the queue is spread, or may be spread later. Both 0 and 1 mean
    /// one shard.
    pub spread: u16,
    /// True if a spread queue keeps the order of all messages with one key, and not only the order
    /// within each part.
    pub per_key: bool,
    /// True if the queue keeps all settled messages, for groups that are created later.
    pub keeps: bool,
}

impl Facts {
    /// Returns true if the queue is spread over several shards, or may be later.
    pub fn is_spread(&self) -> bool {
        self.spread > 1
    }
}
