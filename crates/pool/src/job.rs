//! A job: one message of the queue, with its lease and the line that a worker gets.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Instant;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ringway_client::{Message, QueueId, Range, Taken};
use ringway_protocol::record::{CORRELATION, PARTS, REPLY_TO, RUN, SESSION};
use ringway_shards::storage::checksum::{crc32c, crc32c_append};
use serde::Serialize;

/// A message that a worker processes.
#[derive(Debug)]
pub struct Job {
    /// Identifies the job in answers.
    pub number: u64,
    pub identity: Identity,
    pub lease: Lease,
    pub deliveries: u32,
    /// The limit of attempts that the message has, and otherwise that of its task or pool, or 0.
    pub own_attempts_max: Option<u32>,
    pub attempts_max: u32,
    /// Whether the server knows that it has begun.
    pub is_reported: bool,
    pub key: Option<Box<[u8]>>,
    pub session: Option<Box<[u8]>>,
    /// Whether a caller or a workflow waits for the result.
    pub has_caller: bool,
    /// Whether the caller accepts messages before the result.
    pub accepts_progress: bool,
    /// Whether the server follows the job, so that it wants its result and can cancel it.
    pub has_id: bool,
    pub is_cancelled: bool,
    /// When the pool got it.
    pub arrived: Instant,
    /// The job as a worker gets it.
    pub line: Arc<[u8]>,
}

/// Recognizes a message that is delivered again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    queue: QueueId,
    partition: usize,
    pub sequence: u64,
    /// A queue that is only in memory uses its sequences again after a restart.
    checksum: u32,
}

impl Hash for Identity {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.sequence);
    }
}

/// Hashes an identity with one multiplication, since each job is looked up several times. The
/// server chooses sequences, so producers cannot cause collisions.
#[derive(Default)]
pub struct SequenceHasher(u64);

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
    /// The number of the source that has delivered it.
    pub source: usize,
    /// Whether its subscription has ended. It then uses no credit, and may have ended as well.
    pub is_detached: bool,
}

impl Lease {
    pub fn range(&self) -> Range {
        Range { first: self.index, count: 1 }
    }
}

impl Job {
    /// The job of a message whose record has the whole payload.
    pub fn new(number: u64, lease: Lease, message: &Message<'_>) -> Self {
        let (key, payload) = (message.record.traits().key, message.record.payload);
        let headers = message.record.headers().map(|(_, value)| value);
        let identity = Identity {
            queue: lease.taken.queue,
            partition: lease.taken.lease.partition(),
            sequence: message.sequence,
            checksum: headers.chain(key).fold(crc32c(payload), crc32c_append),
        };
        Self {
            number,
            identity,
            lease,
            deliveries: message.deliveries,
            own_attempts_max: message.record.attempts_max(),
            attempts_max: 0,
            is_reported: false,
            key: key.map(Box::from),
            session: message.header(SESSION).filter(|session| !session.is_empty()).map(Box::from),
            has_caller: message.header(REPLY_TO).is_some(),
            accepts_progress: message.header(PARTS).is_some(),
            has_id: message.id().is_some(),
            is_cancelled: false,
            arrived: Instant::now(),
            line: line(number, message, payload).into(),
        }
    }

    /// Returns true if this job must not begin while `running` runs.
    pub fn must_follow(&self, running: &Job) -> bool {
        let content = |job: &Job| (job.identity.sequence, job.identity.checksum);
        self.key.is_some() && self.key == running.key
            || self.session.is_some() && self.session == running.session
            // Its queue has got another id.
            || running.lease.is_detached && content(self) == content(running)
    }
}

/// The fields of a job's line.
#[derive(Default, Serialize)]
struct Fields<'a> {
    deliveries: u32,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<&'a str, Cow<'a, str>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers_base64: BTreeMap<&'a str, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<&'a str>,
    job: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
    sequence: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    tenant: Option<&'a str>,
}

/// A job as one line of JSON.
fn line(number: u64, message: &Message<'_>, payload: &[u8]) -> Vec<u8> {
    let unless_text =
        |bytes: &[u8]| std::str::from_utf8(bytes).is_err().then(|| BASE64_STANDARD.encode(bytes));
    let key = message.record.traits().key;
    let text = std::str::from_utf8(payload).ok().filter(|text| is_plain(text));
    let mut fields = Fields {
        deliveries: attempt_of_step(message).unwrap_or(message.deliveries),
        id: message.id(),
        job: number,
        key: key.map(String::from_utf8_lossy),
        key_base64: key.and_then(unless_text),
        payload: text,
        payload_base64: text.is_none().then(|| BASE64_STANDARD.encode(payload)),
        sequence: message.sequence.to_string(),
        tenant: message.tenant(),
        ..Fields::default()
    };
    for (name, value) in message.record.headers() {
        fields.headers.insert(name, String::from_utf8_lossy(value));
        match unless_text(value) {
            Some(encoded) => fields.headers_base64.insert(name, encoded),
            None => fields.headers_base64.remove(name),
        };
    }
    let mut line = serde_json::to_vec(&fields).expect("texts and numbers are valid JSON");
    line.push(b'\n');
    line
}

/// Returns the attempt of a step with `retries`, whose workflow sends a message for each one.
fn attempt_of_step(message: &Message<'_>) -> Option<u32> {
    message.header(RUN).and(message.record.attempts_max())?;
    str::from_utf8(message.header(CORRELATION)?).ok()?.rsplit('/').nth(1)?.parse().ok()
}

/// Whether a text has at most twice its length in JSON.
fn is_plain(text: &str) -> bool {
    let is_escaped = |byte: u8| byte < b' ' && !matches!(byte, b'\n' | b'\r' | b'\t');
    !text.bytes().any(is_escaped)
}
