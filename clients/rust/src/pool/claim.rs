//! A delivered job: its lease, and what the rules of pools need to know of its message.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringway_protocol::options::CONTINUING_LEASE_MS;
use ringway_protocol::record::{CORRELATION, PARTS, REPLY_TO, RUN, SESSION};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{Message, QueueId, Range, Taken};

/// A job from its delivery to its outcome.
#[derive(Debug)]
pub struct Claim {
    /// Identifies the job within its pool.
    pub number: u64,
    pub identity: Identity,
    pub lease: Lease,
    pub deliveries: u32,
    /// The number of this attempt. It differs from `deliveries` for a step with `retries`.
    pub attempt: u32,
    /// The limit of attempts that the message has, and otherwise that of its task or pool, or 0.
    pub own_attempts_max: Option<u32>,
    pub attempts_max: u32,
    /// How long this attempt may take, if the message says that.
    pub own_timeout: Option<Duration>,
    /// Whether the server knows that it has begun.
    pub is_reported: bool,
    pub key: Option<Box<[u8]>>,
    pub session: Option<Box<[u8]>>,
    /// Whether the previous job of its session was done where this one runs.
    pub continues_session: bool,
    /// Whether a caller or a workflow waits for the result.
    pub has_caller: bool,
    /// Whether the caller accepts messages before the result.
    pub accepts_progress: bool,
    /// Whether the server follows the job, so that it wants its result and can cancel it.
    pub has_id: bool,
    pub is_cancelled: bool,
    /// When the pool got it.
    pub arrived: Instant,
}

/// Recognizes a message that is delivered again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    queue: QueueId,
    partition: usize,
    pub sequence: u64,
    /// A server that has started from a backup uses sequences again.
    checksum: u64,
}

impl Identity {
    /// Returns the value of the header `ringway-holds` that names the message.
    pub fn holds(&self) -> String {
        crate::held::value(self.sequence, self.queue)
    }
}

impl Hash for Identity {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.sequence);
    }
}

/// A table of jobs.
pub(crate) type ByIdentity<T> = HashMap<Identity, T, BuildHasherDefault<SequenceHasher>>;

/// Hashes an identity with one multiplication, since each job is looked up several times. The
/// server chooses sequences, so producers cannot cause collisions.
#[derive(Default)]
pub(crate) struct SequenceHasher(u64);

impl Hasher for SequenceHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64(u64::from(*byte)));
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = (self.0 ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The right to settle a message.
#[derive(Clone, Debug)]
pub struct Lease {
    /// The delivery, and the message's index there.
    pub taken: Arc<Taken>,
    pub index: u32,
    /// Where its record begins in the delivery.
    pub(crate) offset: usize,
    /// The number of the source that has delivered it.
    pub source: usize,
    /// Whether its subscription has ended. It then uses no credit, and may have ended as well.
    pub is_detached: bool,
    /// Keeps the task alive that [follows](super::orphans) such a job while it runs.
    pub(super) is_followed: Option<Arc<()>>,
}

impl Lease {
    pub fn range(&self) -> Range {
        Range { first: self.index, count: 1 }
    }
}

impl Claim {
    /// The claim on a message whose record has the whole payload.
    pub(super) fn new(number: u64, lease: Lease, message: &Message<'_>, arrived: Instant) -> Self {
        let (key, payload) = (message.record.traits().key, message.record.payload);
        let texts = message.record.headers().map(|(_, value)| value).chain(key);
        let identity = Identity {
            queue: lease.taken.queue,
            partition: lease.taken.lease.partition(),
            sequence: message.sequence,
            checksum: texts.fold(xxh3_64(payload), |sum, text| xxh3_64_with_seed(text, sum)),
        };
        let session = message.header(SESSION).filter(|session| !session.is_empty());
        Self {
            number,
            identity,
            continues_session: session.is_some() && lease.taken.lease_ms == CONTINUING_LEASE_MS,
            lease,
            deliveries: message.deliveries,
            attempt: attempt_of_step(message).unwrap_or(message.deliveries),
            own_attempts_max: message.record.attempts_max(),
            attempts_max: 0,
            own_timeout: message.record.timeout_ms().map(|ms| Duration::from_millis(ms.into())),
            is_reported: false,
            key: key.map(Box::from),
            session: session.map(Box::from),
            has_caller: message.header(REPLY_TO).is_some(),
            accepts_progress: message.header(PARTS).is_some(),
            has_id: message.id().is_some(),
            is_cancelled: false,
            arrived,
        }
    }

    /// Returns true if this job must not begin while `running` runs.
    pub fn must_follow(&self, running: &Self) -> bool {
        let content = |job: &Self| (job.identity.sequence, job.identity.checksum);
        self.key.is_some() && self.key == running.key
            || self.session.is_some() && self.session == running.session
            // Its queue has got another id.
            || running.lease.is_detached && content(self) == content(running)
    }

    /// Returns true if the job is among the cancelled ones of a queue.
    pub fn is_among(&self, (queue, sequences): &(QueueId, HashSet<u64>)) -> bool {
        self.lease.taken.queue == *queue && sequences.contains(&self.identity.sequence)
    }
}

/// Returns the attempt of a step with `retries`, whose workflow sends a message for each one.
fn attempt_of_step(message: &Message<'_>) -> Option<u32> {
    message.header(RUN).and(message.record.attempts_max())?;
    str::from_utf8(message.header(CORRELATION)?).ok()?.rsplit('/').nth(1)?.parse().ok()
}
