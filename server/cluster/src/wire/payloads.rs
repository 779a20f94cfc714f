//! The message by which a host fetches payloads from another one.

use bytes::Bytes;
use ringway_shards::queue::cache::{Key, StoredRun};

/// Consecutive payloads, by the name that they have on all hosts.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Payloads {
    /// Their partition.
    #[prost(uint32, tag = 1)]
    pub partition: u32,
    /// Their key, as in the extents of a checkpoint.
    #[prost(uint64, repeated, tag = 2)]
    pub key: Vec<u64>,
    /// The first position.
    #[prost(uint64, tag = 3)]
    pub first: u64,
    /// The number of positions.
    #[prost(uint32, tag = 4)]
    pub count: u32,
    /// Their bytes, which a request does not have.
    #[prost(bytes = "bytes", tag = 5)]
    pub bytes: Bytes,
}

impl Payloads {
    /// Returns the request for a run.
    pub(crate) fn named(partition: u16, StoredRun { key, first, count }: StoredRun) -> Self {
        let (partition, key) = (partition.into(), key.numbers().collect());
        Self { partition, key, first, count, bytes: Bytes::new() }
    }

    /// Returns the run, unless its key is unknown.
    pub(crate) fn run(&self) -> Option<StoredRun> {
        let mut numbers = self.key.iter().copied();
        let key = Key::from_numbers(numbers.next()?, || numbers.next())?;
        Some(StoredRun { key, first: self.first, count: self.count })
    }
}
