//! Lanes: how threads of an embedding program use a queue without a socket, as an in-process memory
//! queue.
//!
//! A lane is a pair of SPSC rings to and from the shard that owns the queue. Messages travel in
//! buffers that belong to the lane and return with each answer, so a lane in use does not allocate.
//! Both rings are bounded: a lane with too many batches in flight returns an error.
//!
//! ```no_run
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use ringway_shards::plane::{Plane, PlaneConfig};
//!
//! let plane = Plane::start(PlaneConfig { shards: 1, ..PlaneConfig::default() })?;
//! let mut lane = plane.lane("orders", None)?;
//!
//! lane.enqueue(b"one")?;
//! lane.enqueue_batch([&b"two"[..], b"three"])?;
//! assert_eq!(lane.dequeue()?, Some(&b"one"[..]));
//! for payload in lane.dequeue_batch(256)? {
//!     println!("{} bytes", payload.len());
//! }
//! plane.stop()?;
//! # Ok(())
//! # }
//! ```

mod shard_end;
mod thread_end;

use std::sync::Arc;

use ringway_protocol::limits::{FRAME_BYTES_MAX, PAYLOAD_BYTES_MAX};
use ringway_protocol::{LeaseId, QueueId, QueueOptions, Records, Rejection, copy, record};
use rtrb::{Consumer, Producer, RingBuffer};

use crate::limits::LANE_SLOTS;
use crate::machine::doorbell::Doorbell;

pub use self::shard_end::{Command, LaneEnd, Lanes};

/// Bytes of a record that travels in the ring itself: enough for a payload of 100 bytes, while a
/// request fits into two cache lines.
pub const SHORT_RECORD_BYTES: usize = 108;
/// How often a waiting thread checks the ring before it sleeps. A shard that is awake replies
/// sooner than that.
const SPINS_BEFORE_SLEEP: u32 = 20_000;
/// The first checks follow each other without a pause. A pause can take as long as half of a round
/// trip.
const SPINS_WITHOUT_PAUSE: u32 = 256;

const _: () = assert!(size_of::<LaneRequest>() <= 128, "a request has two cache lines");

/// A request of a lane to its shard. The reply returns the buffer.
///
/// Requests and replies begin with a cache line, so that no core gets lines of two of them.
#[derive(Debug)]
#[repr(align(64))]
pub enum LaneRequest {
    /// Declare the queue.
    Declare {
        /// Its name.
        name: String,
        /// Its options; `None` for the plane's defaults.
        options: Option<QueueOptions>,
    },
    /// Add one short record, which travels in the ring itself, so that the shard has no second
    /// memory to fetch.
    EnqueueShort {
        /// The queue.
        queue: QueueId,
        /// The length of the record in bytes.
        length: u8,
        /// The record in wire format, followed by unused bytes.
        record: [u8; SHORT_RECORD_BYTES],
    },
    /// Add the records in the buffer.
    Enqueue {
        /// The queue.
        queue: QueueId,
        /// The number of records.
        count: u32,
        /// The records in wire format.
        buffer: Vec<u8>,
    },
    /// Take messages, acknowledge them at once, and return them in the buffer.
    Dequeue {
        /// The queue.
        queue: QueueId,
        /// Most messages to take.
        messages_max: u32,
        /// Empty memory.
        buffer: Vec<u8>,
    },
    /// Push messages as they come, as many as the credit allows.
    Subscribe {
        /// The queue.
        queue: QueueId,
        /// Most messages that are not settled.
        credit: u32,
    },
    /// End the subscription. All messages that are not settled return to the queue.
    Unsubscribe,
    /// Settle pushed messages. There is no reply, and the shard keeps the buffer for later pushes.
    Settle {
        /// Acknowledgements and their opposites as frames.
        buffer: Vec<u8>,
    },
    /// Acknowledge a pushed message that has a lease of its own. There is no reply.
    Acknowledge {
        /// The queue.
        queue: QueueId,
        /// The lease.
        lease: LeaseId,
    },
    /// The lane was dropped.
    Leave,
}

/// The reply of a shard to a lane.
#[derive(Debug)]
#[repr(align(64))]
pub enum LaneReply {
    /// The queue exists.
    Declared(QueueId),
    /// The batch was stored.
    Enqueued {
        /// The sequence of its first message.
        first_sequence: u64,
        /// The buffer of the request.
        buffer: Vec<u8>,
    },
    /// Messages were taken, or the queue was empty.
    Dequeued {
        /// The number of records.
        count: u32,
        /// The records in wire format.
        buffer: Vec<u8>,
    },
    /// The subscription has begun.
    Subscribed,
    /// The subscription has ended, and all changes before that are stored.
    Unsubscribed,
    /// Messages of the subscription.
    Pushed {
        /// Their lease.
        lease: LeaseId,
        /// The number of records.
        count: u32,
        /// The records in wire format.
        buffer: Vec<u8>,
    },
    /// One short message of the subscription, which travels in the ring itself.
    PushedShort {
        /// Its lease.
        lease: LeaseId,
        /// The record in wire format, followed by unused bytes.
        record: [u8; SHORT_RECORD_BYTES],
    },
    /// Nothing was changed.
    Refused {
        /// The reason.
        why: Rejection,
        /// The buffer of the request.
        buffer: Vec<u8>,
    },
}

const _: () = assert!(size_of::<LaneReply>() <= 128, "a reply has two cache lines");

/// Why a request of a lane failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LaneError {
    /// The shard refused; nothing was changed.
    #[error("{0}")]
    Refused(Rejection),
    /// A payload is over 64 KiB or the batch over 1 MiB; nothing was sent.
    #[error("a message is over 64 KiB or a batch over 1 MiB: send smaller ones")]
    TooLarge,
    /// The ring is full; nothing was sent. Collect acknowledgements, then offer the batch again.
    #[error("{LANE_SLOTS} batches are under way: collect acknowledgements first")]
    Full,
    /// The process has no file descriptor left.
    #[error("no file descriptor is left for a lane: raise the limit (ulimit -n)")]
    Descriptors,
    /// The plane has stopped.
    #[error("the plane has stopped: start it again")]
    Stopped,
}

/// A pair of bounded rings to the shard of one queue. It belongs to one thread at a time.
#[derive(Debug)]
pub struct Lane {
    pub(crate) queue: QueueId,
    to: Producer<LaneRequest>,
    from: Consumer<LaneReply>,
    shard_bell: Arc<Doorbell>,
    pub(crate) own_bell: Arc<Doorbell>,
    spare: Vec<Vec<u8>>,
    /// The records of the last dequeue.
    dequeued: Vec<u8>,
    under_way: usize,
}

impl Lane {
    /// Creates the rings. The other end goes to the shard, then [`Lane::declare`] must be called
    /// once.
    pub(crate) fn new(shard_bell: Arc<Doorbell>) -> std::io::Result<(Self, LaneEnd)> {
        let (to, from_lane) = RingBuffer::new(LANE_SLOTS);
        let (to_lane, from) = RingBuffer::new(LANE_SLOTS);
        let own_bell = Arc::new(Doorbell::new()?);
        let end = LaneEnd::new(from_lane, to_lane, own_bell.clone());
        let lane = Self {
            queue: QueueId(0),
            to,
            from,
            shard_bell,
            own_bell,
            spare: Vec::with_capacity(LANE_SLOTS),
            dequeued: Vec::new(),
            under_way: 0,
        };
        Ok((lane, end))
    }

    pub(crate) fn declare(
        &mut self,
        name: &str,
        options: Option<QueueOptions>,
    ) -> Result<(), LaneError> {
        self.ask(LaneRequest::Declare { name: name.to_owned(), options })?;
        match self.wait()? {
            LaneReply::Declared(queue) => self.queue = queue,
            LaneReply::Refused { why, .. } => return Err(LaneError::Refused(why)),
            other => unreachable!("a declaration is answered with {other:?}"),
        }
        Ok(())
    }

    /// Returns the queue of this lane.
    pub fn queue(&self) -> QueueId {
        self.queue
    }

    /// Adds one message and waits until it is stored. Returns its sequence.
    ///
    /// # Errors
    /// See [`LaneError`]. The message was not added, unless the plane stopped meanwhile.
    pub fn enqueue(&mut self, payload: &[u8]) -> Result<u64, LaneError> {
        let length = record::RECORD_HEADER_BYTES + payload.len();
        if length > SHORT_RECORD_BYTES {
            return self.enqueue_batch([payload]);
        }
        self.settle()?;
        let mut record = [0; SHORT_RECORD_BYTES];
        let (header, rest) = record.split_at_mut(record::RECORD_HEADER_BYTES);
        header.copy_from_slice(&plain_header(payload));
        rest[..payload.len()].copy_from_slice(payload);
        self.ask(LaneRequest::EnqueueShort { queue: self.queue, length: length as u8, record })?;
        self.acknowledged()
    }

    /// Adds all messages of a batch or none, and waits until they are stored. Returns the first
    /// sequence.
    ///
    /// # Errors
    /// As [`Lane::enqueue`]. This first waits for earlier batches, and returns their errors.
    pub fn enqueue_batch<'a>(
        &mut self,
        payloads: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<u64, LaneError> {
        self.settle()?;
        self.offer_batch(payloads)?;
        self.acknowledged()
    }

    /// Waits for the replies to all offered batches.
    fn settle(&mut self) -> Result<(), LaneError> {
        while self.under_way > 0 {
            self.acknowledged()?;
        }
        Ok(())
    }

    /// Sends a batch without waiting; [`Lane::acknowledged`] or [`Lane::try_acknowledged`] collects
    /// the answer.
    ///
    /// # Errors
    /// See [`LaneError`]; nothing was sent then.
    pub fn offer_batch<'a>(
        &mut self,
        payloads: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<(), LaneError> {
        if self.under_way == LANE_SLOTS {
            return Err(LaneError::Full);
        }
        let mut buffer = self.spare.pop().unwrap_or_default();
        let mut count = 0;
        for payload in payloads {
            let length = record::RECORD_HEADER_BYTES + payload.len();
            if payload.len() > PAYLOAD_BYTES_MAX || buffer.len() + length > FRAME_BYTES_MAX {
                self.keep(buffer);
                return Err(LaneError::TooLarge);
            }
            buffer.extend_from_slice(&plain_header(payload));
            copy::append(&mut buffer, payload);
            count += 1;
        }
        self.ask(LaneRequest::Enqueue { queue: self.queue, count, buffer })
    }

    /// Returns the number of offered batches whose answers were not collected.
    pub fn under_way(&self) -> usize {
        self.under_way
    }

    /// Waits for the next answer to an offered batch, in the order of the offers, and returns its
    /// first sequence.
    ///
    /// # Errors
    /// The batch's refusal, or [`LaneError::Stopped`]. Panics if no batch was offered.
    pub fn acknowledged(&mut self) -> Result<u64, LaneError> {
        assert!(self.under_way > 0, "an acknowledgement of nothing");
        let reply = self.wait()?;
        self.acknowledge(reply)
    }

    /// Returns the next answer to an offered batch, if it has arrived.
    pub fn try_acknowledged(&mut self) -> Option<Result<u64, LaneError>> {
        match self.from.pop() {
            Ok(reply) => Some(self.acknowledge(reply)),
            Err(_) if self.under_way > 0 && self.from.is_abandoned() => {
                // The shard may have answered before it stopped.
                let last = self.from.pop().map_err(|_| LaneError::Stopped);
                Some(last.and_then(|reply| self.acknowledge(reply)))
            }
            Err(_) => None,
        }
    }

    fn acknowledge(&mut self, reply: LaneReply) -> Result<u64, LaneError> {
        self.under_way -= 1;
        match reply {
            LaneReply::Enqueued { first_sequence, buffer } => {
                self.keep(buffer);
                Ok(first_sequence)
            }
            LaneReply::Refused { why, buffer } => {
                self.keep(buffer);
                Err(LaneError::Refused(why))
            }
            other => unreachable!("an enqueue is answered with {other:?}"),
        }
    }

    /// Takes and acknowledges the oldest ready message, if there is one.
    ///
    /// # Errors
    /// As [`Lane::dequeue_batch`].
    pub fn dequeue(&mut self) -> Result<Option<&[u8]>, LaneError> {
        Ok(self.dequeue_batch(1)?.next())
    }

    /// Takes and acknowledges up to `messages_max` messages, at most 4,096 and about 256 KiB at
    /// once.
    ///
    /// # Errors
    /// [`LaneError::Refused`] if the queue was deleted, or [`LaneError::Stopped`]. This first waits
    /// for earlier batches, and returns their errors.
    pub fn dequeue_batch(
        &mut self,
        messages_max: u32,
    ) -> Result<impl Iterator<Item = &[u8]>, LaneError> {
        self.settle()?;
        let mut buffer = std::mem::take(&mut self.dequeued);
        buffer.clear();
        self.ask(LaneRequest::Dequeue { queue: self.queue, messages_max, buffer })?;
        self.under_way -= 1;
        let count = match self.wait()? {
            LaneReply::Dequeued { count, buffer } => {
                self.dequeued = buffer;
                count
            }
            LaneReply::Refused { why, buffer } => {
                self.dequeued = buffer;
                return Err(LaneError::Refused(why));
            }
            other => unreachable!("a dequeue is answered with {other:?}"),
        };
        debug_assert!(count == 0 || Records::parse(&self.dequeued, count).is_ok());
        let mut rest = &self.dequeued[..];
        Ok(std::iter::from_fn(move || {
            let (record, after) = record::first(rest)?;
            rest = after;
            Some(record.payload)
        }))
    }

    /// Waits for the next answer.
    pub(crate) fn wait(&mut self) -> Result<LaneReply, LaneError> {
        self.wait_until(|| false).map(|reply| reply.expect("the wait has no other end"))
    }

    fn keep(&mut self, mut buffer: Vec<u8>) {
        // A short record had no buffer.
        if buffer.capacity() > 0 {
            buffer.clear();
            self.spare.push(buffer);
        }
    }
}

/// Returns the header of a record without attributes.
#[inline]
fn plain_header(payload: &[u8]) -> [u8; record::RECORD_HEADER_BYTES] {
    (payload.len() as u64).to_le_bytes()
}
