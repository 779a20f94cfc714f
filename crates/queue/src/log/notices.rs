//! What the server has to tell the callers and workflows of jobs, until the shard sends it.

use ringway_protocol::QueueId;
use ringway_workflows::Stored;

use crate::containers::heap::Heap;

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

/// A message of a group: its queue, the index of the group, and its sequence.
pub type Condemned = (QueueId, usize, u64);

/// A posting for the caller or workflow of a job.
#[derive(Clone, Debug)]
pub enum Notice {
    /// The error of a job that has ended.
    Ended(Posting),
    /// The error of a message that becomes a dead letter when its caller has it.
    Dying(Posting, Condemned),
    /// Asks a workflow whether it needs a step that has returned from the dead letters.
    Replayed(Posting, Condemned),
    /// Tells a workflow the dead letter of a step, and asks whether it needs that letter.
    DeadLetter(Posting, Stored),
    /// Tells all shards the mark of a caller that has left, or of a withdrawn call.
    Left(u64),
}

impl Heap for Notice {
    fn heap_bytes(&self) -> usize {
        match self {
            Self::Ended(it)
            | Self::Dying(it, _)
            | Self::Replayed(it, _)
            | Self::DeadLetter(it, _) => it.queue.capacity() + it.records.heap_bytes(),
            Self::Left(_) => 0,
        }
    }
}
