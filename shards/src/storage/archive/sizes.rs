//! Knows the size of the next checkpoint. Shards and standbys report the state of each partition,
//! and the archive counts the places of the payloads.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::{Archive, lock};
use crate::queue::Store;
use crate::storage::format::{ENTRY_HEADER_BYTES, PARTITIONS_MAX};

/// Bytes of the longest varint, such as the id of a queue in the contents of a checkpoint.
pub(super) const NUMBER_BYTES: u64 = 10;
/// Bytes that a partition adds to its state and places: the ends of both, and its contents.
const PARTITION_BYTES: u64 = 2 * (ENTRY_HEADER_BYTES as u64 + 2 * NUMBER_BYTES);
/// The headers of full parts add less than this fraction.
const HEADERS_DIVISOR: u64 = 1 << 10;
/// Sizes are rounded up to this, so that shards seldom write to shared memory.
const STEP_BYTES: u64 = 256;

/// The bytes that the state of each partition has in a checkpoint. The Raft groups of a host share
/// this, because they share its shards.
#[derive(Debug)]
pub(in crate::storage) struct StateSizes {
    each: [AtomicU64; PARTITIONS_MAX],
    sum: AtomicU64,
}

impl Default for StateSizes {
    fn default() -> Self {
        Self { each: [const { AtomicU64::new(0) }; PARTITIONS_MAX], sum: AtomicU64::new(0) }
    }
}

impl StateSizes {
    #[inline]
    pub(super) fn set(&self, partition: usize, bytes: u64) {
        let (own, bytes) = (&self.each[partition], bytes.next_multiple_of(STEP_BYTES));
        if own.load(Relaxed) != bytes {
            // The sum may be too high for a moment, but never too low.
            self.sum.fetch_add(bytes, Relaxed);
            self.sum.fetch_sub(own.swap(bytes, Relaxed), Relaxed);
        }
    }

    pub(super) fn sum(&self) -> u64 {
        self.sum.load(Relaxed)
    }
}

/// The bytes that a data directory uses on its disk and in memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct DiskUsage {
    /// Log files, including those that are kept for reuse.
    pub log_bytes: u64,
    /// Files of records.
    pub record_bytes: u64,
    /// The checkpoint with its copy.
    pub checkpoint_bytes: u64,
    /// Both reserves.
    pub reserve_bytes: u64,
    /// The room that is left. The Raft groups of a host share it.
    pub free_bytes: u64,
    /// The size of the next checkpoint at most.
    pub next_checkpoint_bytes: u64,
    /// The memory of the places of payloads.
    pub place_heap_bytes: u64,
    /// The memory of the abstracts.
    pub abstract_heap_bytes: u64,
}

impl Archive {
    /// Notes the size of a partition's state. Any archive of a host takes it for all of them.
    #[inline]
    pub fn note_state(&self, partition: usize, store: &Store) {
        let ids = store.queues() as u64 * NUMBER_BYTES;
        self.volume.states.set(partition, store.checkpoint_bytes() + ids);
    }

    /// Returns the sizes as they were last measured, which happens twice a second. Does no I/O.
    pub fn usage(&self) -> DiskUsage {
        let abstract_heap_bytes = self.abstract_bytes.load(Relaxed) as u64;
        DiskUsage { abstract_heap_bytes, ..*lock(&self.usage) }
    }

    /// Returns the size of the next checkpoint, if it needs all payloads that have a place.
    pub(super) fn count_next_checkpoint(&self) -> u64 {
        let files = lock(&self.files).all.len() as u64;
        let (mut bytes, mut heap_bytes) = (files * NUMBER_BYTES, 0);
        for partition in 0..self.partitions_in_use.load(Relaxed) {
            let index = self.index(partition);
            if index.has_state {
                bytes += PARTITION_BYTES + self.volume.states.each[partition].load(Relaxed);
            }
            for level in index.levels() {
                bytes += level.checkpoint_bytes();
                heap_bytes += level.heap_bytes() as u64;
            }
        }
        bytes += bytes / HEADERS_DIVISOR;
        let mut usage = lock(&self.usage);
        (usage.next_checkpoint_bytes, usage.place_heap_bytes) = (bytes, heap_bytes);
        bytes
    }
}
