//! Which pools have said that they cannot run a job.
//!
//! This is a hint, and is not stored. If it is forgotten, a pool gets the job and refuses it again.

use std::collections::BTreeMap;

use ringway_protocol::{QueueId, SubscriptionId};

use crate::containers::heap::heap;
use crate::limits::{REFUSALS_KEPT_NS, REFUSALS_MAX, SUCCESSOR_WAIT_NS};

/// A job, by its queue, the index of its group and its sequence, and a pool that has refused it.
type Refusal = (Job, SubscriptionId);
pub(crate) type Job = (QueueId, usize, u64);

/// The refusals of all queues of a store. Those that are used move to `recent`, which replaces
/// `older` when it is full or old. Each has the time at which it was first made, in nanoseconds.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    recent: BTreeMap<Refusal, u64>,
    older: BTreeMap<Refusal, u64>,
    since_ns: u64,
    /// For the queues that a pool has just left, until when its successor is awaited.
    awaited: BTreeMap<QueueId, u64>,
}

impl Refusals {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.recent.is_empty() && self.older.is_empty()
    }

    /// Returns true if any job of a queue was refused.
    pub fn concern(&self, queue: QueueId) -> bool {
        let first = ((queue, 0, 0), SubscriptionId(0));
        let has = |of: &BTreeMap<Refusal, u64>| {
            of.range(first..).next().is_some_and(|(((found, ..), _), _)| *found == queue)
        };
        has(&self.recent) || has(&self.older)
    }

    /// Returns the pools that have refused a job.
    pub fn of(&mut self, job: Job) -> Vec<SubscriptionId> {
        self.recent.extend(self.older.extract_if(of_job(job), |_, _| true));
        self.recent.range(of_job(job)).map(|((_, pool), _)| *pool).collect()
    }

    /// Returns the time of the first refusal that [`Refusals::of`] has found. While jobs are
    /// refused so fast that it could be forgotten, it counts as long ago.
    pub fn first_ns(&self, job: Job) -> Option<u64> {
        let is_crowded = self.recent.len() >= REFUSALS_MAX / 2;
        self.recent.range(of_job(job)).map(|(_, at_ns)| *at_ns).chain(is_crowded.then_some(0)).min()
    }

    /// Notes that a pool has left a queue.
    pub fn await_successor(&mut self, queue: QueueId, now_ns: u64) {
        self.awaited.insert(queue, now_ns + SUCCESSOR_WAIT_NS);
    }

    /// Returns until when no job of a queue fails for lack of a pool that can run it.
    pub fn awaited_ns(&self, queue: QueueId) -> u64 {
        self.awaited.get(&queue).copied().unwrap_or(0)
    }

    /// Forgets all refusals, because no pool is left.
    pub fn clear(&mut self) {
        (self.recent, self.older) = Default::default();
    }

    pub fn add(&mut self, job: Job, pool: SubscriptionId, now_ns: u64) {
        self.age(now_ns);
        self.recent.entry((job, pool)).or_insert(now_ns);
    }

    pub fn forget(&mut self, job: Job) {
        for refusals in [&mut self.recent, &mut self.older] {
            refusals.extract_if(of_job(job), |_, _| true).for_each(drop);
        }
    }

    /// Forgets the refusals that were not used for a while, or for which there is no room.
    pub fn age(&mut self, now_ns: u64) {
        if self.recent.len() >= REFUSALS_MAX || now_ns >= self.since_ns + REFUSALS_KEPT_NS {
            (self.older, self.since_ns) = (std::mem::take(&mut self.recent), now_ns);
            self.awaited.retain(|_, until_ns| *until_ns > now_ns);
        }
    }
}

fn of_job(job: Job) -> std::ops::RangeInclusive<Refusal> {
    (job, SubscriptionId(0))..=(job, SubscriptionId(u64::MAX))
}

heap!(Refusals: recent, older, awaited);
