//! Passes a job that one pool cannot run to the other pools of its group.
//!
//! A pool that refuses jobs is quick, so it would get most of them again. Therefore such a job
//! waits for another pool, as the message of a [session](super::sessions) waits for its home.

use ringway_protocol::request::{Range, Ranges, Settle};
use ringway_protocol::{LeaseId, QueueId, Rejection, SubscriptionId};
use ringway_requests::words::{Passed, Refuse};

use crate::clock::Now;
use crate::containers::slab::NIL;
use crate::limits::{REFUSED_GRACE_NS, SUCCESSORS_WAIT_NS};
use crate::state::leases::{End, Lease};
use crate::state::refusals::Job;
use crate::state::waits::{Asks, Place};
use crate::store::Store;

/// The pause before a job returns that has reached the same pool again, as a suspect does.
const AGAIN_MS: u32 = 1_000;

impl Store {
    /// Returns a leased job to its group without using an attempt, unless no other pool is left
    /// and none has come for a while.
    pub fn refuse(&mut self, queue: QueueId, job: &Refuse, now: Now) -> Result<Passed, Rejection> {
        self.catalog.get(queue)?;
        let lease = LeaseId(job.lease);
        let Some((slot, one)) = self.leased_job(queue, lease, job.index) else {
            return Ok(Passed::Stale);
        };
        let Lease { subscription: index, group, .. } = self.leases[slot];
        let (named, mut end) = ((queue, group.into(), one.sequence), End::Undelivered(now));
        // Without its subscription the pool is unknown, and refuses the job again if it gets it.
        if index != NIL {
            let (pool, mut refusers) = (self.subscriptions.id(index), self.refusals.of(named));
            if refusers.contains(&pool) {
                end = End::Postponed(AGAIN_MS, now);
            }
            refusers.push(pool);
            if self.other_pool(named, &refusers).is_none() {
                let since_ns = self.refusals.first_ns(named).unwrap_or(now.ns);
                // The time 0 is not known.
                let latest_ns = if since_ns > 0 { since_ns + SUCCESSORS_WAIT_NS } else { u64::MAX };
                let awaited_ns = self.refusals.awaited_ns(queue).min(latest_ns);
                let until_ns = (since_ns + REFUSED_GRACE_NS).max(awaited_ns);
                let left_ns = until_ns.saturating_sub(now.ns).min(REFUSED_GRACE_NS);
                let left_ms = left_ns.div_ceil(1_000_000);
                // The caller of a job that would expire meanwhile is better served by the error.
                let expires_ms = self.catalog.get(queue)?.expires_at_ms(&self.segments, &one);
                if left_ms == 0 || expires_ms.is_some_and(|at_ms| at_ms <= now.ms() + 2 * left_ms) {
                    self.refusals.forget(named);
                    return Ok(Passed::Last);
                }
                end = End::Postponed(left_ms as u32, now);
            }
            self.refusals.add(named, pool, now.ns);
        }
        let (range, mut room) = (Range { first: job.index, count: 1 }, [0; 8]);
        let settle = Settle { queue, lease, ranges: Ranges::one(range, &mut room), delay_ms: 0 };
        self.end_unacknowledged(&settle, end, now, &mut Vec::new())?;
        Ok(Passed::Returned)
    }

    /// Returns the subscription of a pool that has not refused a job. It prefers one with credit,
    /// and otherwise divides the jobs among the pools. Visits the consumers of the group.
    pub(super) fn other_pool(
        &self,
        (queue, group, sequence): Job,
        refusers: &[SubscriptionId],
    ) -> Option<u32> {
        let turns = &self.catalog.at(queue.slot() as u32).groups.at(group).waits;
        let waits = [turns.turn, turns.dry, turns.idle].into_iter();
        let mut busy = Vec::new();
        for wait in waits.flat_map(|list| self.waits.slots_of(list)).map(|it| &self.waits[it]) {
            if let Asks::Subscription(index) = wait.asks
                && self.subscriptions[index].is_pool
                && !refusers.contains(&self.subscriptions.id(index))
            {
                if wait.place == Place::Turn {
                    return Some(index);
                }
                busy.push(index);
            }
        }
        busy.get(sequence.checked_rem(busy.len() as u64)? as usize).copied()
    }
}
