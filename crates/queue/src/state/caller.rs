//! The caller of a job: where the job's message asks for the result to be sent, and the messages
//! that are sent there.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use ringway_protocol::bytes::Append;
use ringway_protocol::limits::{FRAME_BYTES_MAX, PAYLOAD_BYTES_MAX};
use ringway_protocol::name::{DEAD_LETTER_SUFFIX, REPLIES_PREFIX};
use ringway_protocol::record::{
    ATTEMPT, CORRELATION, FINAL, PART, PARTS, REPLY_TO, RESTRICTED, RUN,
};
use ringway_protocol::{Attribute, Code, QueueId, QueueName, Record, Records, Rejection, record};
use ringway_workflows::{LETTER, SUFFIX, Ticket};

use super::departures::{Absence, Departures};
use super::told::Told;
use crate::log::dead_letter::{QUEUE_HEADER, shortened};
use crate::log::notices::Posting;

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
    /// The attempt that answers, if it is known.
    pub attempt: u32,
    correlation: Option<&'a [u8]>,
    run: Option<&'a [u8]>,
    ttl_ms: u64,
}

impl<'a> Caller<'a> {
    /// Returns the caller of a message, if it has one.
    pub fn of(record: &Record<'a>) -> Option<Self> {
        Some(Self {
            queue: QueueName::check(record.header(REPLY_TO)?).unwrap_or_default(),
            is_restricted: record.header(RESTRICTED).is_some(),
            accepts_parts: record.header(PARTS).is_some(),
            attempt: 0,
            correlation: record.header(CORRELATION),
            run: record.header(RUN),
            ttl_ms: record.traits().ttl_ms,
        })
    }

    /// Returns the caller of a message in the queue with this name. The dead letter of another
    /// queue has none, since its job has ended.
    pub fn in_queue(record: &Record<'a>, queue: &str) -> Option<Self> {
        let is_letter = queue.ends_with(DEAD_LETTER_SUFFIX)
            || record.header(QUEUE_HEADER).is_some_and(|died_in| died_in != queue.as_bytes());
        Self::of(record).filter(|_| !is_letter)
    }

    /// Returns true if the caller is a workflow.
    pub fn is_workflow(&self) -> bool {
        self.queue.ends_with(SUFFIX) && self.correlation.is_some()
    }

    /// Returns true if the job expires with the caller's own deadline, and not by the queue's time
    /// to live.
    pub(crate) fn has_given_up(&self, queue_ttl_ms: u64) -> bool {
        self.ttl_ms > 0 && !(1..self.ttl_ms).contains(&queue_ttl_ms)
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
    /// would mistake it for a result. After a final error, a workflow does not send the step again.
    pub fn failure(&self, error: &str, is_final: bool) -> Option<Posting> {
        let bytes = if self.is_workflow() { STEP_ERROR_BYTES_MAX } else { PART_BYTES_MAX };
        let posting = (self.is_workflow() || self.accepts_parts)
            .then(|| self.part(b"failed", shortened(error, bytes).as_bytes()))?;
        if !is_final || !self.is_workflow() {
            return Some(posting);
        }
        let (mut records, (failure, _)) = (Vec::new(), record::first(&posting.records)?);
        record::write_with_header(&mut records, &failure, FINAL, b"1");
        Some(Posting { records, ..posting })
    }

    /// Returns the message that offers a workflow its step, which is stored at this place again.
    pub(crate) fn offer(&self, queue: QueueId, sequence: u64) -> Posting {
        self.part(b"replayed", [queue.0, sequence].map(u64::to_le_bytes).as_flattened())
    }

    /// Returns the message that tells a workflow where the dead letter of its step is, if the
    /// caller is a workflow.
    pub(crate) fn letter(&self, queue: QueueId, sequence: u64) -> Option<Posting> {
        let place = [queue.0, sequence].map(u64::to_le_bytes);
        (self.is_workflow() && self.run.is_some() && !self.is_restricted)
            .then(|| self.part(LETTER, place.as_flattened()))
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
        let attempt = (self.accepts_parts && self.attempt > 1).then(|| self.attempt.to_string());
        let attributes = [
            attempt.as_ref().map(|it| Attribute::Header { name: ATTEMPT, value: it.as_bytes() }),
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
pub fn is_progress(records: Records<'_>) -> bool {
    records.iter().take(1).any(|first| first.headers().any(|header| header == (PART, PROGRESS)))
}

/// What a store knows about callers.
#[derive(Debug, Default)]
pub(crate) struct Callers {
    /// Messages that can become dead letters because their callers were notified, with their
    /// errors.
    pub told: Told,
    /// The callers that may have left, by the slots of their reply queues. Each has one timer.
    pub absent: BTreeMap<u32, Absence>,
    pub departures: Rc<RefCell<Departures>>,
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
    /// A step that has become a dead letter, or has returned from the dead letters. Its workflow
    /// accepts or refuses it at once.
    Replayed,
    /// An answer that is no larger than the call which leaves the server for it. It needs no room
    /// of its own, so it is accepted also while other answers wait.
    Replacement,
    /// Like `Step`, for a queue that has got an earlier one. So it is not created again.
    LaterStep,
}

impl Post {
    /// All kinds, in the order of their numbers.
    pub const ALL: [Self; 6] = [
        Self::Step,
        Self::Answer,
        Self::Report,
        Self::Replayed,
        Self::Replacement,
        Self::LaterStep,
    ];

    /// Returns the kind of a step.
    pub fn of_step(ticket: &Ticket) -> Self {
        if ticket.is_later { Self::LaterStep } else { Self::Step }
    }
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
