//! A task: one message of a step, from its first attempt to its result.

use ringway_protocol::bytes::{Append, Reader};
use ringway_protocol::{QueueId, Rejection};

use crate::advance::Now;
use crate::instance::UNFIT;

/// Bytes of an encoded task before its text.
pub const ENCODED_BYTES: usize = 16;
/// Marks the step of an encoded withdrawal that is about a dead letter. Since format 14.
const LETTER_BIT: u16 = 1 << 15;

/// How far one message of a step is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Progress {
    /// It has to be put into its queue.
    Due,
    /// It is on its way to its queue. This is stored as `Due`.
    Leaving,
    /// It is in its queue, or the step waits for a signal.
    Sent,
    Done,
    Failed,
    /// Its queue has refused it, and it will be tried again. This is stored as `Due`.
    Refused,
    /// It waits for a delay, a pause or a time of day. This is stored as `Due`.
    Timed,
    /// It has failed, and the definition provides for that. Since format 13.
    Caught,
    /// It waits until the server has room for its result. This is stored as `Due`.
    Held,
    /// Its message is being withdrawn for that reason. This is stored as `Due`.
    Recalled,
}

impl Progress {
    /// Returns true if the message may still get a result.
    pub fn is_under_way(self) -> bool {
        !matches!(self, Self::Done | Self::Failed | Self::Caught)
    }

    /// Returns true if the message is not in its queue yet.
    pub fn is_unsent(self) -> bool {
        matches!(self, Self::Due | Self::Leaving | Self::Refused | Self::Timed)
            || matches!(self, Self::Held | Self::Recalled)
    }
}

/// Why a message that was sent gets no result. This is not stored, but found out again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trouble {
    /// The message has ended without a result, or its child instance was deleted.
    Gone,
    /// Its queue delivers no messages.
    Paused,
    /// The workflow itself is paused.
    Stopped,
    /// It is for a workflow that has no definition.
    Undefined,
    /// The instance that it has started is stuck.
    ChildStuck,
}

/// Where the message of a task is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stored {
    /// Its queue.
    pub queue: QueueId,
    /// Its sequence there.
    pub sequence: u64,
}

/// One message of a step. A step without messages has one task as well.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Task {
    pub progress: Progress,
    pub trouble: Option<Trouble>,
    /// Whether the delay or pause before this attempt is over.
    pub has_waited: bool,
    pub attempt: u32,
    /// When the attempt has taken too long, in milliseconds of the monotonic clock; 0 for never.
    pub until_ms: u64,
    /// The result, the reason of a failure, or why the queue has refused the message. With `Sent`
    /// and `Timed` it has two numbers: see [`Task::message`] and [`Task::wait`].
    pub text: Box<[u8]>,
}

/// An attempt that is not needed any more, until its queue has confirmed that it is gone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Withdrawal {
    /// The indices of the step and of the task.
    pub place: (usize, usize),
    pub attempt: u32,
    /// `None` if it is not known where the message is.
    pub message: Option<Stored>,
    /// Whether the message is the attempt's dead letter. That stays while it could run again.
    pub is_letter: bool,
    /// Whether its queue was asked since the last inspection. This is not stored.
    pub is_asked: bool,
}

impl Task {
    /// Creates a task that is due.
    pub fn new(attempt: u32, until_ms: u64) -> Self {
        let (progress, text) = (Progress::Due, Box::default());
        Self { progress, trouble: None, has_waited: false, attempt, until_ms, text }
    }

    /// Creates a task that has ended with a result or an error.
    pub fn ended(attempt: u32, progress: Progress, text: &[u8]) -> Self {
        Self { progress, text: text.into(), ..Self::new(attempt, 0) }
    }

    /// Ends the current attempt with a result or an error.
    pub fn end(&mut self, progress: Progress, text: &[u8]) {
        *self = Self::ended(self.attempt, progress, text);
    }

    /// Notes that the message is in its queue.
    pub fn note_sent(&mut self, message: Option<Stored>) {
        let numbers = message.map(|message| pair(message.queue.0, message.sequence));
        (self.progress, self.text) = (Progress::Sent, numbers.unwrap_or_default());
    }

    /// Returns where the message is, if it was sent. Earlier versions did not store this.
    pub fn message(&self) -> Option<Stored> {
        let (queue, sequence) = self.numbers(Progress::Sent)?;
        Some(Stored { queue: QueueId(queue), sequence })
    }

    /// Lets the task wait until a time of the monotonic clock or of the wall clock. The other one
    /// is 0.
    pub fn begin_wait(&mut self, (ms, wall_ms): (u64, u64)) {
        (self.progress, self.until_ms, self.text) = (Progress::Timed, 0, pair(ms, wall_ms));
    }

    /// Returns the times of [`Task::begin_wait`].
    pub fn wait(&self) -> Option<(u64, u64)> {
        self.numbers(Progress::Timed)
    }

    /// Returns when time changes the task, by the monotonic clock and by the wall clock; 0 for
    /// never.
    pub fn times_ms(&self) -> (u64, u64) {
        self.wait().unwrap_or((if self.progress.is_under_way() { self.until_ms } else { 0 }, 0))
    }

    /// Returns true if the wait of the task is over, or if it has taken too long.
    pub fn is_due_at(&self, now: Now) -> bool {
        let (ms, wall_ms) = self.times_ms();
        (1..=now.ms).contains(&ms) || (1..=now.wall_ms).contains(&wall_ms)
    }

    fn numbers(&self, progress: Progress) -> Option<(u64, u64)> {
        let mut reader = Reader::new((self.progress == progress).then_some(&*self.text)?);
        Some((reader.u64().ok()?, reader.u64().ok()?))
    }

    /// Appends the encoding. After a task that is due follow its two times if it waits, or one byte
    /// if it has waited.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let progress = if self.progress.is_unsent() { Progress::Due } else { self.progress };
        out.u64s([self.until_ms]);
        out.u32s([progress as u32, self.attempt]);
        if progress != Progress::Due || self.progress == Progress::Timed {
            out.extend_from_slice(&self.text);
        } else if self.has_waited {
            out.push(1);
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, Rejection> {
        let (until_ms, progress, attempt) = (reader.u64()?, reader.u32()?, reader.u32()?);
        let (task, text) = (Self::new(attempt, until_ms), reader.rest());
        let progress = match (progress, text.len()) {
            (0, 0 | 1) => return Ok(Self { has_waited: !text.is_empty(), ..task }),
            (0, 16) => Progress::Timed,
            (2, _) => Progress::Sent,
            (3, _) => Progress::Done,
            (4, _) => Progress::Failed,
            (7, _) => Progress::Caught,
            _ => return Err(UNFIT),
        };
        Ok(Self { progress, text: text.into(), ..task })
    }
}

impl Withdrawal {
    pub fn new(place: (usize, usize), attempt: u32, message: Option<Stored>) -> Self {
        Self { place, attempt, message, is_letter: false, is_asked: false }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        let letter = if self.is_letter { LETTER_BIT } else { 0 };
        out.u16s([self.place.0 as u16 | letter, self.place.1 as u16]);
        out.u32s([self.attempt]);
        out.u64s(self.message.map_or([0; 2], |message| [message.queue.0, message.sequence]));
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, Rejection> {
        let step = reader.u16()?;
        let place = ((step & !LETTER_BIT).into(), reader.u16()?.into());
        let (attempt, queue, sequence) = (reader.u32()?, QueueId(reader.u64()?), reader.u64()?);
        let message = (queue.0 != 0).then_some(Stored { queue, sequence });
        Ok(Self { is_letter: step & LETTER_BIT != 0, ..Self::new(place, attempt, message) })
    }
}

fn pair(first: u64, second: u64) -> Box<[u8]> {
    [first, second].map(u64::to_le_bytes).as_flattened().into()
}
