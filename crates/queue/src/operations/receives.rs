//! What receives of SQS have that other takes do not.
//!
//! A receive with an attempt id can be repeated while its lease is whole. When the lease of a
//! message's last delivery ends, the message is *overdue*: it becomes a dead letter only when a
//! consumer asks for messages, and its receiver can delete it until then.

use ringway_protocol::{QueueId, Rejection};
use ringway_requests::queues::Repeated;
use xxhash_rust::xxh3::xxh3_64;

use super::browse::leased_cursor;
use super::take::Taken;
use crate::clock::Now;
use crate::log::changes::Change;
use crate::log::dead_letter::Reason;
use crate::state::groups::GroupSlot;
use crate::state::leases::Taker;
use crate::store::Store;

/// Overdue messages that one take turns into dead letters. The timer does the rest.
const ENDED_AT_ONCE: u32 = 64;

/// Returns the hash of an attempt id, which is never 0.
pub fn hash_of_attempt(id: &str) -> u64 {
    xxh3_64(id.as_bytes()).max(1)
}

impl Store {
    /// Notes that a receive has got these messages. `attempt` is the hash of its id, or 0.
    pub fn note_received(&mut self, id: QueueId, taken: &Taken, attempt: u64) {
        let (Ok(queue), Some(held)) = (self.catalog.get(id), self.leases.slot(taken.lease)) else {
            return;
        };
        let limit = queue.options.deliveries_max;
        if attempt != 0 || limit > 0 && taken.runs.iter().any(|it| it.run.deliveries >= limit) {
            self.give_to_receiver(held, attempt);
        }
    }

    pub(crate) fn give_to_receiver(&mut self, held: u32, attempt: u64) {
        self.leases.give_to_receiver(held, attempt);
        let (queue, lease) = (self.leases[held].queue, self.leases[held].id);
        self.segments.changes.record(|| Change::Received { queue, lease, attempt });
    }

    /// Finds the lease of an earlier attempt, if none of its messages has left it, and lets it last
    /// `lease_ms` from now.
    pub fn repeat_receive(
        &mut self,
        id: QueueId,
        attempt: u64,
        lease_ms: u32,
        now: Now,
    ) -> Result<Option<Repeated>, Rejection> {
        self.catalog.get(id)?;
        let found = self.leases.of_attempt(id.slot() as u32, attempt);
        let Some(held) = found.filter(|it| self.leases[*it].unsettled == self.leases[*it].messages)
        else {
            return Ok(None);
        };
        let lease = &self.leases[held];
        let sequences = lease.pieces().flat_map(|piece| piece.sequence..piece.end()).collect();
        let (lease, cursor) = (lease.id, leased_cursor(held, 0));
        self.extend(id, lease, lease_ms, now)?;
        Ok(Some(Repeated { lease: lease.0, cursor, sequences }))
    }

    /// Returns true if last deliveries become overdue when this lease runs out.
    pub(crate) fn awaits_receiver(&self, held: u32) -> bool {
        let lease = &self.leases[held];
        let waits = || &self.catalog.at(lease.queue).groups.at(lease.group.into()).waits;
        lease.taker == Taker::Receiver
            && self.catalog.find(lease.queue).is_some()
            && waits().takes == 0
            && waits().subscriptions == 0
    }

    /// Returns the number of overdue messages.
    pub fn count_overdue(&self, id: QueueId) -> Result<u64, Rejection> {
        let group = self.catalog.get(id)?.groups.default_group();
        Ok(group.and_then(|it| it.1.delayed.as_deref()).map_or(0, |delayed| delayed.overdue))
    }

    /// Turns the overdue messages of a queue into dead letters, because a consumer asks for more.
    #[inline(never)]
    pub fn end_overdue(&mut self, id: QueueId, now: Now) {
        let found = self.catalog.get(id).ok().and_then(|queue| queue.groups.default_group());
        let Some((group, _)) = found else { return };
        let (holder, mut ended) = (GroupSlot { slot: id.slot() as u32, group }, 0);
        while let Ok(queue) = self.catalog.get_mut(id)
            && let Some(delayed) = &mut queue.groups.at_mut(holder.group).delayed
            && let Some(piece) = delayed.take_overdue()
        {
            match ended < ENDED_AT_ONCE {
                true => self.dead_letter(holder, piece, Reason::Deliveries, true, now),
                false => self.delay_dead_letter(holder, piece, Reason::Deliveries, now.ns),
            }
            ended += piece.count;
        }
        if ended > 0 {
            self.stir(id, now.ns);
            self.offer(id, holder.group);
        }
    }
}
