//! Acknowledging messages, returning them, and extending their lease.

use super::{Queues, Refused, Taken};
use crate::leases::Named;
use ringway_protocol::Tag;
use ringway_protocol::reply::Settlement;
use ringway_protocol::request::{Range, encode_nack, encode_settle};
use ringway_protocol::{Code, Kind, LeaseId, QueueId, Reply, Request};
use ringway_requests::queues::{Ask, OwnLease};

/// Turns a settlement that has missed any of its messages into a refusal.
pub(super) fn in_time(settlement: Settlement) -> Result<Settlement, Refused> {
    let sentence = match settlement {
        Settlement { stale: 0, unknown: 0, .. } => return Ok(settlement),
        Settlement { unknown: 0, .. } => "the lease has ended, or the message was settled before",
        _ => "the lease has ended, or never had this message",
    };
    let Settlement { settled, stale, unknown } = settlement;
    let named = settled + stale + unknown;
    Err(Refused::new(Code::Stale, format!("{sentence}: this request settled {settled} of {named}")))
}

impl Queues {
    /// Acknowledges messages of a lease, or gives them back after a delay.
    pub async fn settle(
        &self,
        lease: (QueueId, LeaseId),
        ranges: &[Range],
        nack_after_ms: Option<u32>,
    ) -> Result<Settlement, Refused> {
        let settle = |out: &mut Vec<u8>, number| match nack_after_ms {
            None => encode_settle(Kind::Ack, lease, ranges, Tag::new(0, number), out),
            Some(delay_ms) => encode_nack(lease, ranges, delay_ms, Tag::new(0, number), out),
        };
        self.ask_with(settle, read!(Reply::Settled(settlement, _) => settlement)).await
    }

    /// Acknowledges a whole delivery. [`Code::Stale`] if its lease has ended.
    pub async fn acknowledge(&self, taken: &Taken) -> Result<(), Refused> {
        let (lease, count) = (taken.delivery().lease, taken.delivery().count());
        if count > 0 {
            let all = [Range { first: 0, count }];
            in_time(self.settle((taken.queue, lease), &all, None).await?)?;
        }
        Ok(())
    }

    /// The same as [`Queues::settle`] for a client, which names the queue and the lease. It is
    /// refused with [`Code::Stale`] if it comes too late for any of its messages.
    pub async fn settle_named(
        &self,
        queue: &str,
        lease: Named,
        ranges: &[Range],
        nack_after_ms: Option<u32>,
    ) -> Result<Settlement, Refused> {
        let settle = async |queue| self.settle((queue, lease.id), ranges, nack_after_ms).await;
        let settlement = self.on(queue, settle).await?;
        self.note_settled(lease, settlement.settled);
        // The lease of a take ends as a whole. If it still had messages, the client has settled the
        // other ones before, and now means the rest.
        let is_whole = ranges == [Range { first: 0, count: lease.count }];
        let is_rest = is_whole && lease.follower.is_none() && settlement.settled > 0;
        if is_rest { Ok(settlement) } else { in_time(settlement) }
    }

    /// If a follower had these messages, it may get more.
    pub(super) fn note_settled(&self, lease: Named, messages: u32) {
        match lease.follower {
            Some(shard) if shard == self.session.shard() => {
                self.shard.followed.note_settled(lease.id, messages);
            }
            Some(shard) => self.session.tell_settled(shard, lease.id, messages),
            None => {}
        }
    }

    /// Gives one message of a lease its own lease. Returns that, and how long it lasts.
    pub async fn extend_one(
        &self,
        queue: &str,
        from: Named,
        index: u32,
        lease_ms: u32,
    ) -> Result<(Named, u32), Refused> {
        let ask = Ask::ExtendOne { lease: from.id.0, index, lease_ms };
        let own: OwnLease =
            self.on(queue, async |id| self.ask_about(id, ask.clone()).await).await?;
        if own.lease == from.id.0 {
            return Ok((from, own.lease_ms));
        }
        self.note_settled(from, 1);
        Ok((Named { id: LeaseId(own.lease), count: 1, follower: None }, own.lease_ms))
    }

    /// Makes a lease last so long from now, or as long as the queue's; returns how long.
    pub async fn extend(
        &self,
        (queue, lease): (QueueId, LeaseId),
        lease_ms: u32,
    ) -> Result<u32, Refused> {
        let extend = Request::Extend { queue, lease, lease_ms };
        self.ask(extend, read!(Reply::Extended { lease_ms, .. } => lease_ms)).await
    }
}
