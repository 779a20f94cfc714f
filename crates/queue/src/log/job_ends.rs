//! The latest ends of awaited jobs. A wait consists of several requests, and finds an end here that
//! has come between two of them, or whose reply was lost with the connection.

use std::collections::{BTreeSet, VecDeque};

use ringway_protocol::QueueId;
use ringway_requests::words::LabelledJob;
use ringway_workflows::tree_bytes;

use crate::limits::{JOB_END_KEPT_NS, JOB_ENDS_BYTES_MAX};

/// The end of a job.
#[derive(Debug)]
pub(crate) struct JobEnd {
    /// The hash of its id.
    pub hash: u128,
    /// Its id is empty if no wait has named it yet.
    pub job: LabelledJob,
    /// The tokens of the waits that have found this job.
    pub tokens: Vec<u64>,
    /// Whether it came so soon after a start or a failover that some waits may be unknown.
    pub is_early: bool,
}

#[derive(Debug)]
struct Kept {
    queue: QueueId,
    end: Box<JobEnd>,
    until_ns: u64,
    bytes: usize,
}

/// Invariant: `by_id` has the queue, the hash and the number of each entry of `kept`.
#[derive(Debug, Default)]
pub(crate) struct JobEnds {
    /// The oldest first, which has the number `first`.
    kept: VecDeque<Kept>,
    first: u64,
    by_id: BTreeSet<(QueueId, u128, u64)>,
    bytes: usize,
}

impl JobEnds {
    pub fn heap_bytes(&self) -> usize {
        let spare = (self.kept.capacity() - self.kept.len()) * size_of::<Kept>();
        self.bytes + spare + tree_bytes::<(QueueId, u128, u64), ()>(self.by_id.len())
    }

    /// Keeps an end whose texts have so many bytes.
    pub fn keep(&mut self, queue: QueueId, end: Box<JobEnd>, text_bytes: usize, now_ns: u64) {
        let bytes = size_of::<(Kept, JobEnd)>() + size_of_val(&*end.tokens) + text_bytes;
        self.by_id.insert((queue, end.hash, self.first + self.kept.len() as u64));
        self.kept.push_back(Kept { queue, end, until_ns: now_ns + JOB_END_KEPT_NS, bytes });
        self.bytes += bytes;
    }

    /// Returns the ends of the jobs with an id, the latest first.
    pub fn of(&self, queue: QueueId, hash: u128) -> impl Iterator<Item = &JobEnd> {
        let found = self.by_id.range((queue, hash, 0)..=(queue, hash, u64::MAX));
        found.rev().map(|(.., number)| &*self.kept[(number - self.first) as usize].end)
    }

    /// Forgets the oldest end if its time is over or room is needed. Returns its queue and hash.
    pub fn forget_one(&mut self, now_ns: u64) -> Option<(QueueId, u128)> {
        let is_full = self.bytes > JOB_ENDS_BYTES_MAX && self.kept.len() > 1;
        let oldest = self.kept.pop_front_if(|it| is_full || it.until_ns <= now_ns)?;
        self.by_id.remove(&(oldest.queue, oldest.end.hash, self.first));
        (self.first, self.bytes) = (self.first + 1, self.bytes - oldest.bytes);
        if self.kept.is_empty() {
            self.kept = VecDeque::new();
        }
        Some((oldest.queue, oldest.end.hash))
    }

    /// Returns when the time of the oldest end is over.
    pub fn next_ns(&self) -> Option<u64> {
        self.kept.front().map(|it| it.until_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_ends_go_for_room_and_all_after_their_time() {
        let (mut ends, queue) = (JobEnds::default(), QueueId(1));
        for token in 0..3 {
            let end = JobEnd {
                hash: 7,
                job: LabelledJob::default(),
                tokens: vec![token],
                is_early: false,
            };
            ends.keep(queue, Box::new(end), JOB_ENDS_BYTES_MAX / 3, token);
        }
        assert_eq!([ends.forget_one(3), ends.forget_one(3)], [Some((queue, 7)), None]);
        assert_eq!(Vec::from_iter(ends.of(queue, 7).map(|it| it.tokens[0])), [2, 1]);
        assert_eq!(ends.of(QueueId(2), 7).count(), 0);
        while let Some(at_ns) = ends.next_ns() {
            assert!(ends.forget_one(at_ns - 1).is_none() && ends.forget_one(at_ns).is_some());
        }
        assert_eq!((ends.bytes, ends.by_id.len()), (0, 0));
    }
}
