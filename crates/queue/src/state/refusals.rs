//! Which pools have said that they cannot run a job.
//!
//! This is a hint, and is not stored. If it is forgotten, a pool gets the job and refuses it again.

use std::collections::BTreeSet;

use ringway_protocol::{QueueId, SubscriptionId};

use crate::containers::heap::heap;
use crate::limits::{REFUSALS_KEPT_NS, REFUSALS_MAX};

/// A job, by its queue, the index of its group and its sequence, and a pool that has refused it.
type Refusal = (Job, SubscriptionId);
pub(crate) type Job = (QueueId, usize, u64);

/// The refusals of all queues of a store. Those that are used move to `recent`, which replaces
/// `older` when it is full or old.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    recent: BTreeSet<Refusal>,
    older: BTreeSet<Refusal>,
    since_ns: u64,
}

impl Refusals {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.recent.is_empty() && self.older.is_empty()
    }

    /// Returns true if any job of a queue was refused.
    pub fn concern(&self, queue: QueueId) -> bool {
        let first = ((queue, 0, 0), SubscriptionId(0));
        let has = |of: &BTreeSet<Refusal>| {
            of.range(first..).next().is_some_and(|((found, ..), _)| *found == queue)
        };
        has(&self.recent) || has(&self.older)
    }

    /// Returns the pools that have refused a job.
    pub fn of(&mut self, job: Job) -> Vec<SubscriptionId> {
        self.recent.extend(self.older.extract_if(of_job(job), |_| true));
        self.recent.range(of_job(job)).map(|(_, pool)| *pool).collect()
    }

    pub fn add(&mut self, job: Job, pool: SubscriptionId, now_ns: u64) {
        self.age(now_ns);
        self.recent.insert((job, pool));
    }

    pub fn forget(&mut self, job: Job) {
        for refusals in [&mut self.recent, &mut self.older] {
            refusals.extract_if(of_job(job), |_| true).for_each(drop);
        }
    }

    /// Forgets the refusals that were not used for a while, or for which there is no room.
    pub fn age(&mut self, now_ns: u64) {
        if self.recent.len() >= REFUSALS_MAX || now_ns >= self.since_ns + REFUSALS_KEPT_NS {
            (self.older, self.since_ns) = (std::mem::take(&mut self.recent), now_ns);
        }
    }
}

fn of_job(job: Job) -> std::ops::RangeInclusive<Refusal> {
    (job, SubscriptionId(0))..=(job, SubscriptionId(u64::MAX))
}

heap!(Refusals: recent, older);
