//! How many messages of a topic wait for a bridge.
//!
//! The distance between the stored offset and the end of a partition is not that number. Markers
//! of transactions, aborted messages and compaction leave offsets without a message, retention
//! moves the beginning, and a new group has no offset at all.

use std::collections::{BTreeMap, BTreeSet};

use rdkafka::statistics::Partition;

/// What the thread of a consumer knows beyond the figures of librdkafka.
#[derive(Default)]
pub struct Lag {
    /// Messages that were read and are not written yet.
    pub unwritten: usize,
    /// Partitions that have reported their end after their last message.
    pub exhausted: BTreeSet<i32>,
    /// The ends of paused partitions, which librdkafka does not follow.
    pub ends: BTreeMap<i32, i64>,
}

impl Lag {
    /// The lag of these partitions. Offsets that are not known yet are negative.
    pub fn of<'a>(&self, partitions: impl Iterator<Item = &'a Partition>) -> u64 {
        let unread = partitions.map(|it| {
            // Messages of open transactions cannot be read yet.
            let end = if it.ls_offset >= 0 { it.ls_offset } else { it.hi_offset };
            let end = end.max(self.ends.get(&it.partition).copied().unwrap_or(0));
            let eof = if self.exhausted.contains(&it.partition) { it.eof_offset } else { 0 };
            let read = [it.app_offset, it.committed_offset, it.lo_offset, eof];
            (end - read.into_iter().fold(0, i64::max)).max(0) as u64
        });
        self.unwritten as u64 + unread.sum::<u64>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_without_messages_do_not_count() {
        let unknown = -1001;
        let new = Partition {
            ls_offset: 100,
            hi_offset: 100,
            app_offset: unknown,
            committed_offset: unknown,
            eof_offset: unknown,
            ..Partition::default()
        };
        let mut lag = Lag::default();
        assert_eq!(lag.of([&new].into_iter()), 100, "before the first commit");
        let expired = Partition { committed_offset: 10, lo_offset: 70, ..new.clone() };
        assert_eq!(lag.of([&expired].into_iter()), 30, "after retention");
        let open = Partition { app_offset: 100, hi_offset: 120, ..new.clone() };
        assert_eq!(lag.of([&open].into_iter()), 0, "during a transaction");
        let compacted = Partition { app_offset: 90, eof_offset: 100, ..new };
        (lag.unwritten, lag.exhausted) = (5, [0].into());
        assert_eq!(lag.of([&compacted].into_iter()), 5, "after compaction");
    }
}
