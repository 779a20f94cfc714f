//! The bytes for which a segment, a blob or a lease counts in the [accounts](crate::accounts).

use std::iter::Sum;
use std::ops::{Add, AddAssign};

use ringway_protocol::QueueId;

/// Bytes in memory, and in the next checkpoint.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Bytes {
    pub memory: u64,
    pub checkpoint: u64,
}

impl Bytes {
    pub fn new(memory: usize, checkpoint: u64) -> Self {
        Self { memory: memory as u64, checkpoint }
    }

    /// Replaces a part of this sum.
    pub fn replace(&mut self, old: Self, new: Self) {
        self.memory = self.memory + new.memory - old.memory;
        self.checkpoint = self.checkpoint + new.checkpoint - old.checkpoint;
    }
}

impl Add for Bytes {
    type Output = Self;

    fn add(self, more: Self) -> Self {
        Self { memory: self.memory + more.memory, checkpoint: self.checkpoint + more.checkpoint }
    }
}

impl AddAssign for Bytes {
    fn add_assign(&mut self, more: Self) {
        *self = *self + more;
    }
}

impl Sum for Bytes {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), Self::add)
    }
}

/// The share of a segment or a blob.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Share {
    /// `None` if it is spare.
    pub queue: Option<QueueId>,
    /// Its tables, and the memory of its payloads.
    pub tables: Bytes,
    pub payload_bytes: u64,
    /// The runs of adjacent messages that are needed, and of those that are only kept.
    pub runs: [u32; 2],
}

/// The share of a lease. It is small, since there can be millions.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct LeaseShare {
    /// The id of the queue, or 0 for a free slot.
    pub queue: u64,
    pub memory: u32,
    pub checkpoint: u32,
}
