//! Takes messages from a spread queue if the part on this shard has none, or the take visits
//! another part first.
//!
//! The other parts are asked one after the other, and each take begins with another part. The first
//! part with messages provides the reply. If no part has messages and the take may wait, it waits
//! at all parts at the same time. The first delivery is the reply. The requests at the other parts
//! are then removed, and messages that they have delivered meanwhile are returned. So no part keeps
//! messages while a take waits for them, and no part is polled.

use std::rc::Rc;
use std::task::Poll;

use ringway_protocol::Tag;
use ringway_protocol::reply::delivery_prefix;
use ringway_protocol::request::{Range, Take, encode_settle};
use ringway_protocol::{
    Code, Frame, Header, Kind, LeaseId, QueueId, Rejection, Reply, Request, frame,
};

use super::Spread;
use crate::origin::Origin;
use crate::path::operations::holds::Held;
use crate::path::operations::runner::{Begun, Runner};
use crate::path::operations::{ALONE, Job, Operation};
use crate::path::perform::promised_bytes;

/// The request numbers of the takes from the parts, and of the acknowledgement.
pub(in crate::path::operations) const TAKE: u32 = 0;
const ACK: u32 = 1;
/// Bytes at the start of a delivery that contain the lease and its duration.
const LEASE_BYTES: usize = 12;

/// A take that has begun.
pub(in crate::path::operations) struct SpreadTake {
    take: Take,
    spread: Rc<Spread>,
    /// The index of the part on this shard, which has already been asked.
    own: Option<usize>,
    /// The index of the part that is asked first.
    first: usize,
    /// In a visit, the index of the part on this shard, which is asked second.
    second: Option<usize>,
}

impl Runner<'_> {
    /// Starts a take from the other parts, because the part on this shard has no messages.
    pub(in crate::path::operations) fn take_from_parts(
        &mut self,
        origin: Origin,
        take: Take,
    ) -> Result<Begun, Rejection> {
        let spread = self.spread(take.queue)?;
        // If the messages of this shard have to be loaded, it is asked again.
        let here = self.performer.spreads.on(&spread, self.here());
        let visited = self.performer.spreads.visited.take().filter(|_| here.is_some());
        let own = here.filter(|_| visited.is_none() && !self.performer.was_cold());
        let first = visited.unwrap_or_else(|| self.performer.spreads.turn()) % spread.parts.len();
        let second = visited.and(here).filter(|here| *here != first);
        if let Some(shard) = self.full(&spread.parts)? {
            return Ok(Begun::Full(shard));
        }
        Ok(self.start((origin, Kind::Take), Some(Held::Nothing), |runner, _| {
            let call = runner.call();
            call.promise = (promised_bytes(&take) as u32, take.wait_ms > 0);
            call.is_cancellable = true;
            if take.wait_ms > 0 {
                runner.let_idle();
            }
            Job::Take(SpreadTake { take, spread, own, first, second })
        }))
    }

    fn ask_to_take(&mut self, queue: QueueId, take: Take) {
        self.ask_request(self.shard_of(queue), TAKE, &Request::Take(Take { queue, ..take }));
    }
}

/// Asks one part after the other, then waits at all parts. `delivery` is an empty buffer.
pub(crate) async fn take(
    operation: &Operation,
    delivery: &mut Vec<u8>,
    SpreadTake { take, spread, own, first, second }: SpreadTake,
) {
    let parts = &spread.parts;
    let mut left = parts.len() - usize::from(own.is_some());
    let later = (first + 1..parts.len()).chain(0..first).filter(|part| Some(*part) != second);
    let each = [first].into_iter().chain(second).chain(later).filter(|part| Some(*part) != own);
    for part in each {
        left -= 1;
        let goes_on = left > 0 || take.wait_ms > 0;
        operation.with(|runner| runner.ask_to_take(parts[part], Take { wait_ms: 0, ..take }));
        let has_ended = operation.hear(|runner, reply| {
            let has_ended = !goes_on || !is_empty(reply.frame);
            if has_ended {
                runner.pass_on(reply.queue, reply.frame);
            }
            Poll::Ready(has_ended)
        });
        if has_ended.await {
            return;
        }
    }
    operation.with(|runner| {
        runner.call().waits_at = Some(spread.clone());
        // Even if the take acknowledges its messages at once, they are leased first: several parts
        // can deliver messages, but only one delivery may count.
        let wait_ms = if runner.call().is_withdrawn { 0 } else { take.wait_ms };
        let take = Take { acknowledged: false, wait_ms, ..take };
        parts.iter().for_each(|part| runner.ask_to_take(*part, take));
    });
    let is_leased = operation.hear(|runner, reply| {
        if runner.call().open > 0 {
            if is_empty(reply.frame) {
                return Poll::Pending;
            }
            runner.call_off();
        }
        let Some((lease, count)) = delivered(reply.frame).filter(|_| take.acknowledged) else {
            runner.pass_on(reply.queue, reply.frame);
            return Poll::Ready(false);
        };
        // The messages are acknowledged before they are sent, even if the connection ends
        // meanwhile.
        runner.call().is_cancellable = false;
        delivery.extend_from_slice(reply.frame.body);
        delivery[..LEASE_BYTES].fill(0);
        let (queue, all) = (QueueId(reply.queue), [Range { first: 0, count }]);
        runner.ask_frame(runner.shard_of(queue), |out| {
            encode_settle(Kind::Ack, (queue, lease), &all, Tag::new(ALONE, ACK), out);
        });
        Poll::Ready(true)
    });
    if !is_leased.await {
        return;
    }
    let is_settled = operation
        .hear(|runner, reply| {
            if reply.part == ACK {
                let settled = Reply::decode(reply.frame);
                return Poll::Ready(matches!(settled, Ok(Reply::Settled(it, _)) if it.settled > 0));
            }
            // This part had delivered messages before its request was removed.
            if let Some((lease, _)) = delivered(reply.frame) {
                runner.give_back(QueueId(reply.queue), lease);
            }
            Poll::Pending
        })
        .await;
    operation.with(|runner| {
        runner.reply(0, |out, Tag { stream, request }| {
            let header = Header::reply(Kind::Take, Code::Ok, stream, request);
            frame::write(out, header, |out| match is_settled {
                true => out.extend_from_slice(delivery),
                // The lease ended before the acknowledgement, so the messages will be delivered
                // again. This take has found none.
                false => delivery_prefix(out, LeaseId::NONE, 0, (0, 0), std::iter::empty()),
            });
        });
    });
}

/// Returns the lease and the number of the messages that a reply delivers, if it delivers any.
fn delivered(reply: Frame<'_>) -> Option<(LeaseId, u32)> {
    let Ok(Reply::Delivery(delivery)) = Reply::decode(reply) else { return None };
    (delivery.count() > 0).then_some((delivery.lease, delivery.count()))
}

/// Returns true if a take has found no messages. Returns false if it was refused.
fn is_empty(reply: Frame<'_>) -> bool {
    matches!(Reply::decode(reply), Ok(Reply::Delivery(delivery)) if delivery.count() == 0)
}
