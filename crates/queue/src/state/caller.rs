//! The caller of a job: where the job's message asks for the result to be sent, and the messages
//! that are sent there.

use std::collections::BTreeMap;

use ringway_protocol::bytes::Append;
use ringway_protocol::limits::{FRAME_BYTES_MAX, PAYLOAD_BYTES_MAX};
use ringway_protocol::name::REPLIES_PREFIX;
use ringway_protocol::record::{CORRELATION, PART, PARTS, REPLY_TO, RESTRICTED, RUN};
use ringway_protocol::{Attribute, Code, QueueId, QueueName, Record, Records, Rejection, record};
use ringway_workflows::SUFFIX;

use crate::log::dead_letter::{LastError, shortened};

/// Maximum bytes of one part of a result.
const PART_BYTES_MAX: usize = 60_000;
/// Maximum bytes of an error that a workflow stores with its step.
const STEP_ERROR_BYTES_MAX: usize = 2_000;

const TOO_LONG: Rejection = Rejection::new(Code::TooLarge, "the result is longer than 1 MB");
const NOT_ONE_MESSAGE: Rejection = Rejection::new(
    Code::TooLarge,
    "the result is longer than 64 KiB, and its workflow or caller accepts only one message",
);

/// The program or workflow that waits for the outcome of a job.
#[derive(Clone, Copy, Debug)]
pub struct Caller<'a> {
    /// The queue for the answer; empty if the message has no valid name for it.
    pub queue: &'a str,
    /// Whether a consumer needs the permission to put to the reply queue in order to answer.
    pub is_restricted: bool,
    /// Whether the caller accepts progress, and a result in several messages.
    pub accepts_parts: bool,
    correlation: Option<&'a [u8]>,
    run: Option<&'a [u8]>,
    ttl_ms: u64,
}

/// Messages that the server itself puts into a queue, which is identified by its name.
#[derive(Clone, Debug)]
pub struct Posting {
    /// The name of the queue.
    pub queue: String,
    /// The messages in wire format.
    pub records: Vec<u8>,
    /// The number of messages.
    pub count: u32,
}

impl<'a> Caller<'a> {
    /// Returns the caller of a message, if it has one.
    pub fn of(record: &Record<'a>) -> Option<Self> {
        Some(Self {
            queue: QueueName::check(record.header(REPLY_TO)?).unwrap_or_default(),
            is_restricted: record.header(RESTRICTED).is_some(),
            accepts_parts: record.header(PARTS).is_some(),
            correlation: record.header(CORRELATION),
            run: record.header(RUN),
            ttl_ms: record.traits().ttl_ms,
        })
    }

    /// Returns true if the caller is known to be gone when its queue does not exist. This is so for
    /// reply queues, workflows, and requests with a deadline.
    pub fn ends_with_its_queue(&self) -> bool {
        self.queue.starts_with(REPLIES_PREFIX) || self.queue.ends_with(SUFFIX) || self.ttl_ms > 0
    }

    /// Returns the messages of a result.
    pub fn result(&self, result: &[u8]) -> Result<Posting, Rejection> {
        if !self.accepts_parts && result.len() > PAYLOAD_BYTES_MAX {
            return Err(NOT_ONE_MESSAGE);
        }
        let bytes = if self.accepts_parts { PART_BYTES_MAX } else { PAYLOAD_BYTES_MAX };
        let (mut posting, mut rest) = (self.posting(), result);
        while let Some((part, after)) = rest.split_at_checked(bytes).filter(|it| !it.1.is_empty()) {
            self.add(&mut posting, Some(b"more"), part);
            rest = after;
        }
        self.add(&mut posting, None, rest);
        if posting.records.len() > FRAME_BYTES_MAX { Err(TOO_LONG) } else { Ok(posting) }
    }

    /// Returns the message with the progress of the job, or `None` if the caller does not accept
    /// progress.
    pub fn progress(&self, message: &[u8]) -> Result<Option<Posting>, Rejection> {
        if message.len() > PAYLOAD_BYTES_MAX {
            return Err(Rejection::new(Code::TooLarge, "the progress is longer than 64 KiB"));
        }
        Ok(self.accepts_parts.then(|| self.part(PROGRESS, message)))
    }

    /// Returns the message with the error that has ended the job. Returns `None` for a caller that
    /// would mistake it for a result.
    pub fn failure(&self, error: &str) -> Option<Posting> {
        let is_workflow = self.queue.ends_with(SUFFIX) && self.correlation.is_some();
        let bytes = if is_workflow { STEP_ERROR_BYTES_MAX } else { PART_BYTES_MAX };
        (is_workflow || self.accepts_parts)
            .then(|| self.part(b"failed", shortened(error, bytes).as_bytes()))
    }

    fn posting(&self) -> Posting {
        Posting { queue: self.queue.to_owned(), records: Vec::new(), count: 0 }
    }

    fn part(&self, part: &[u8], payload: &[u8]) -> Posting {
        let mut posting = self.posting();
        self.add(&mut posting, Some(part), payload);
        posting
    }

    fn add(&self, posting: &mut Posting, part: Option<&[u8]>, payload: &[u8]) {
        let attributes = [
            self.correlation.map(|value| Attribute::Header { name: CORRELATION, value }),
            self.run.map(|value| Attribute::Header { name: RUN, value }),
            part.map(|value| Attribute::Header { name: PART, value }),
            (self.ttl_ms > 0).then_some(Attribute::TimeToLiveMs(self.ttl_ms)),
        ];
        let attributes: Vec<_> = attributes.into_iter().flatten().collect();
        record::write(&mut posting.records, &attributes, payload);
        posting.count += 1;
    }
}

/// The value of the header [`PART`] in a report of progress.
const PROGRESS: &[u8] = b"progress";

/// Returns true if the records of a posting report progress.
pub(crate) fn is_progress(records: Records<'_>) -> bool {
    records.iter().take(1).any(|first| first.headers().any(|header| header == (PART, PROGRESS)))
}

/// A message of a group: its queue, the index of the group, and its sequence.
pub type Condemned = (QueueId, usize, u64);

/// The pending notices to callers about dead letters.
#[derive(Debug, Default)]
pub(crate) struct Callers {
    /// Errors that have to be sent, each with the message that waits for [`Store::note_told`].
    pub notices: Vec<(Posting, Condemned)>,
    /// Messages that can become dead letters because their callers were notified, with their
    /// errors.
    pub told: BTreeMap<Condemned, LastError>,
}

/// The kind of the messages in a posting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Post {
    /// A step of a workflow, or a finished instance. Its queue is created if it does not exist.
    Step,
    /// The result or the error of work that has begun. It is accepted while the server drains.
    Answer,
    /// The report of a pool.
    Report,
}

impl Posting {
    /// Appends the body of the request that lets another shard put this posting.
    pub fn encode(&self, post: Post, out: &mut Vec<u8>) {
        out.extend([post as u8, self.queue.len() as u8]);
        out.u32s([self.count]);
        out.extend_from_slice(self.queue.as_bytes());
        out.extend_from_slice(&self.records);
    }
}
