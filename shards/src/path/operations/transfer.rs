//! Acknowledges messages on one shard, and puts their results on another one. The put comes first,
//! and the acknowledgement follows when the put is committed. So no message can be lost in between.
//! If the acknowledgement comes too late, the result may be stored twice, and the reply says so in
//! its counts.

use std::rc::Rc;
use std::task::Poll;

use ringway_protocol::reply::{self, Settlement};
use ringway_protocol::request::{self, Put};
use ringway_protocol::{Code, Frame, Header, Kind, QueueId, Rejection, Reply};

use super::among::PUT_NOW;
use super::holds::Held;
use super::runner::{Begun, Runner};
use super::spread::{Placing, Spread, check_stretches};
use super::{Job, Memory, Operation};
use crate::origin::Origin;
use crate::path::handoff::NO_SUCH_SHARD;

/// Where a put goes.
pub(super) enum Target {
    /// One queue, or one part of a spread queue.
    Whole(QueueId),
    /// Several parts of a spread queue. Messages that may go to any part go to the one with this
    /// index.
    Split(Rc<Spread>, usize),
}

/// A transfer whose put is in progress.
pub(super) struct Transfer {
    /// The shard that gets the acknowledgement.
    shard: usize,
    /// The number of messages to acknowledge.
    named: u32,
    /// Whether the put goes to several parts.
    is_split: bool,
}

impl Runner<'_> {
    pub(super) fn transfer(
        &mut self,
        origin: Origin,
        request::Transfer { settle, put }: &request::Transfer<'_>,
        body: &[u8],
    ) -> Result<Begun, Rejection> {
        self.performer.may_put()?;
        let from = self.performer.spreads.leased(settle.queue, settle.lease);
        // Otherwise the results would be stored, although the acknowledgement cannot follow.
        self.partitions().check_served(&[from])?;
        let to = self.target(put)?;
        let (full, held) = match &to {
            Target::Whole(to) => {
                (self.full([to])?, Held::Queue { queue: settle.queue, after: put.queue })
            }
            Target::Split(spread, _) => (self.full(&spread.parts)?, Held::Everything),
        };
        if !self.partitions().has(from.partition()) {
            return Err(NO_SUCH_SHARD);
        }
        if let Some(shard) = full {
            return Ok(Begun::Full(shard));
        }
        let length = body.first_chunk().map_or(0, |length| u32::from_le_bytes(*length) as usize);
        let (settle_body, put_body) = body[8..].split_at(length);
        let named = settle.ranges.iter().map(|range| range.count).sum();
        Ok(self.start((origin, Kind::Transfer), Some(held), |runner, memory| {
            // The requests name the parts instead of the spread queues.
            memory.bytes.extend_from_slice(&from.0.to_le_bytes());
            memory.bytes.extend_from_slice(&settle_body[8..]);
            match &to {
                Target::Whole(to) => runner.ask((runner.shard_of(*to), 0), PUT_NOW, |out| {
                    out.extend_from_slice(&to.0.to_le_bytes());
                    out.extend_from_slice(&put_body[8..]);
                }),
                Target::Split(spread, rest) => memory.split.begin(runner, put, (spread, *rest), 0),
            }
            let is_split = matches!(to, Target::Split(..));
            Job::Transfer(Transfer { shard: runner.shard_of(from), named, is_split })
        }))
    }

    /// Returns where a put goes. Its queue may be spread.
    pub(super) fn target(&mut self, put: &Put<'_>) -> Result<Target, Rejection> {
        let here = self.here();
        Ok(match self.performer.spreads.place(put, here).transpose()? {
            None => Target::Whole(put.queue),
            Some(Placing::Whole(part)) => Target::Whole(part),
            Some(Placing::Split(rest)) => {
                check_stretches(put.records.count())?;
                Target::Split(self.spread(put.queue)?, rest)
            }
        })
    }
}

impl Transfer {
    /// Awaits the put, acknowledges the messages, and replies. The memory contains the body of the
    /// acknowledgement, and the put if it goes to several parts.
    pub async fn run(self, operation: &Operation, Memory { bytes, split }: &mut Memory) {
        let settle_bytes = bytes.len();
        let is_here = if self.is_split {
            split.agree(operation).await;
            if !split.store(operation).await {
                return operation.with(|runner| split.refuse(runner));
            }
            true
        } else {
            let put = operation.hear(|runner, reply| {
                let is_held = reply.frame.header.code == 0;
                if is_held {
                    bytes.extend_from_slice(reply.frame.body);
                } else {
                    runner.pass_on(0, reply.frame);
                }
                Poll::Ready(is_held.then_some(reply.shard == runner.here()))
            });
            let Some(is_here) = put.await else { return };
            is_here
        };
        // Another shard only replies after its commit.
        if is_here {
            operation.committed().await;
        }
        let (settle, receipt) = bytes.split_at(settle_bytes);
        let body = |out: &mut Vec<u8>| out.extend_from_slice(settle);
        operation.with(|runner| {
            runner.ask((self.shard, 0), Kind::Ack as u8, body);
            // All requests whose order matters are sent now.
            runner.let_go();
        });
        let settlement = operation.hear(|_, reply| match Reply::decode(reply.frame) {
            Ok(Reply::Settled(settlement, _)) => Poll::Ready(settlement),
            // The queue was deleted with its leases, so the acknowledgement came too late.
            _ => Poll::Ready(Settlement { stale: self.named, ..Settlement::default() }),
        });
        let settlement = settlement.await;
        let header = Header::reply(Kind::Put, Code::Ok, 0, 0);
        let receipt = match Reply::decode(Frame { header, body: receipt }) {
            Ok(Reply::Put(receipt)) if !self.is_split => receipt,
            _ => split.receipt(),
        };
        operation.with(|runner| {
            runner.reply(0, |out, ids| reply::transferred(out, ids, settlement, &receipt));
        });
    }
}
