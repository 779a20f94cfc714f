//! The requests about a queue's further settings, single messages of its leases, and moves in the
//! background. They are the value of [`Ask::Queue`](crate::words::Ask::Queue).

use std::collections::BTreeMap;

use ringway_protocol::{Code, Rejection};
use serde::{Deserialize, Serialize};

/// The header of a message of SQS with its id, the time of sending and the sender, with spaces
/// between them.
pub const SENT: &str = "sqs:sent";
/// Begins an id in that header which a FIFO queue completes with the sequence, in hexadecimal.
pub const UNNUMBERED: &str = "################";

/// The label of a queue with the time of its creation.
pub const CREATED: &str = "CreatedTimestamp";
/// The label with the time of its last change.
pub const MODIFIED: &str = "LastModifiedTimestamp";

/// A request about a queue.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Ask {
    /// Returns the [`Definition`].
    Definition {},
    /// Replaces the definition, unless its revision has changed. Reply: `null`.
    Define(Definition),
    /// Creates a queue with its definition in one step. The id of the request only names the
    /// partition of the name. Reply: false if the queue exists, which then stays as it is.
    Create(String, Definition),
    /// Acts on single messages that the default group has received. Reply: a [`Found`] for each.
    Deliveries(Vec<Delivered>),
    /// Moves one message of a lease to a lease of its own. Reply: [`OwnLease`].
    ExtendOne {
        /// The lease of a take.
        lease: u64,
        /// The index of the message in that lease.
        index: u32,
        /// How long the new lease lasts; 0 for the queue's time.
        lease_ms: u32,
    },
    /// Looks for the lease of an earlier receive with this attempt id, and extends it. Reply:
    /// [`Repeated`], or `null`; the take that the gateway sends next then gets the id.
    Attempt {
        /// The id.
        id: String,
        /// How long the lease lasts from now; 0 for the queue's time.
        lease_ms: u32,
    },
    /// Lets the disk limit a stored queue that has the default limits. Reply: true if no limit on
    /// messages or bytes remains.
    Lift {},
    /// Reply: how many delayed messages become dead letters at the next take.
    Overdue {},
    /// Makes some scheduled messages ready, in the order of their puts. Reply: true if there may be
    /// more.
    EndDelays {},
    /// Removes some of the messages that a purge leaves: leased, delayed and scheduled ones.
    /// Also forgets earlier puts. Reply: true if there may be more.
    Clear {},
    /// Begins to move the messages that wait now. Reply: `null`.
    StartMove(Order),
    /// Ends the move with this id, if it runs. Reply: the list of [`MoveTask`]s before that.
    CancelMove(String),
    /// Returns the last [`MoveTask`]s, newest first.
    Moves {},
}

/// The settings of a queue, and those of its options that have to change together with them.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Definition {
    /// The duration of a lease.
    pub lease_ms: u32,
    /// The time to live, or 0.
    pub ttl_ms: u64,
    /// The limit of deliveries, or 0.
    pub deliveries_max: u32,
    /// The window of deduplication, or 0.
    pub dedup_ms: u32,
    /// The settings.
    pub settings: Settings,
}

/// The [features](crate::definition::Features) of a queue that SQS reads and replaces.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// How often the settings were replaced.
    pub revision: u64,
    /// The queue to which dead letters are moved on from `NAME.dead`.
    pub dead_letters: Option<String>,
    /// Whether a take can get several messages of one key.
    pub key_batches: bool,
    /// Whether consumers let leases end in order to retry, so that no message is delivered alone.
    pub retries_by_timeout: bool,
    /// Texts that the queue only stores.
    pub labels: BTreeMap<String, String>,
}

/// A lease with one message, which has the index 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OwnLease {
    /// The id.
    pub lease: u64,
    /// How long it lasts from now.
    pub lease_ms: u32,
}

/// The lease of an earlier receive.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Repeated {
    /// The id.
    pub lease: u64,
    /// Where a browse of the leased messages begins with those of this lease.
    pub cursor: u64,
    /// The sequences of its messages.
    pub sequences: Vec<u64>,
}

/// A message as it was delivered, and what to do with it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Delivered {
    /// The lease of the delivery.
    pub lease: u64,
    /// The sequence of the message.
    pub sequence: u64,
    /// The number of the delivery, if it must not have ended. Otherwise the step also applies to a
    /// message that has returned to the queue, or was taken again.
    pub only_delivery: Option<u32>,
    /// What to do.
    pub step: Step,
}

/// What to do with a delivered message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Nothing.
    Show,
    /// Acknowledges it.
    Ack,
    /// Lets its lease end after so many milliseconds, whatever the rest of its delivery does.
    Extend(u32),
}

/// The result of a [`Step`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Found {
    /// It was carried out.
    Done {
        /// When the message was put, or its delay ended.
        put_ms: u64,
        /// When the message was first delivered.
        first_ms: u64,
    },
    /// The delivery has ended, and the message stays as it is.
    Late,
    /// The queue does not have the message any more.
    Gone,
}

/// What a move in the background has to do.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Order {
    /// Identifies the move among those of its queue.
    pub id: String,
    /// The queue that gets the messages. Without one, each returns to the queue in which it died.
    pub to: Option<String>,
    /// The queues to which messages may return. Any producer can claim that a message died in
    /// another one.
    pub origins: Vec<String>,
    /// The most messages in a second.
    pub rate: Option<u32>,
}

/// A move in the background.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MoveTask {
    /// What it has to do.
    pub order: Order,
    /// When it began.
    pub started_ms: u64,
    /// The messages that waited then.
    pub total: u64,
    /// The messages that were moved.
    pub moved: u64,
    /// Its state.
    pub state: MoveState,
}

/// The error for a move that has ended without being completed.
pub const MOVE_UNFINISHED: Rejection = Rejection::new(
    Code::Conflict,
    "the move was cancelled, or could not read or lease its messages: the remaining ones stay",
);

/// The state of a [`MoveTask`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveState {
    /// It moves messages.
    Running,
    /// It has moved all messages.
    Completed,
    /// It was cancelled.
    Cancelled,
    /// The remaining messages have no queue, or their queue refuses them.
    Failed,
}
