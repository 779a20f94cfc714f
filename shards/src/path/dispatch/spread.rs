//! Dispatches frames about spread queues: to one of the parts if that is enough, otherwise to a
//! cross-shard operation.

use ringway_jobs::words::{Ask, from_json};
use ringway_protocol::request::Take;
use ringway_protocol::{
    Code, Frame, Kind, LeaseId, QueueId, Rejection, Request, SubscriptionId, Tags, Target,
};

use super::{Dispatcher, Promise, stall};
use crate::limits::{SUBSCRIPTIONS_PER_ASKER_MAX, WAIT_BYTES_MAX};
use crate::path::connection::{Connection, Stall};
use crate::path::decode::Flow;
use crate::path::operations::Runner;
use crate::path::operations::holds::transfer_queues;
use crate::path::operations::spread::Placing;
use crate::path::perform::TOO_MUCH;
use crate::queue::{NO_BLOBS, TOO_MANY_SUBSCRIPTIONS};

const NO_SUCH_SUBSCRIPTION: Rejection = Rejection::new(
    Code::NoSuchLease,
    "this connection has no such subscription: it has ended, or was never there",
);

const IS_A_PART: Rejection = Rejection::new(
    Code::NoSuchQueue,
    "that is a part of a spread queue: use the id that an open of its name returns",
);

/// Returns the request of job control in a frame.
fn control_of(frame: Frame<'_>) -> Option<Ask> {
    let Ok(Request::Control { ask, .. }) = Request::decode(frame) else { return None };
    from_json(ask).ok()
}

impl<S> Dispatcher<'_, S> {
    /// Serves a frame about a spread queue. Returns `None` if it is about another queue or invalid.
    /// Such a frame is dispatched as if no queue were spread.
    pub(super) fn dispatch_spread(
        &mut self,
        connection: &mut Connection<S>,
        peer: u64,
        frame: Frame<'_>,
    ) -> Option<Flow> {
        let here = self.performer.shard;
        let kind = Kind::from_number(frame.header.kind)?;
        let number = |at: usize| {
            let bytes = frame.body.get(at..)?.first_chunk()?;
            Some(u64::from_le_bytes(*bytes))
        };
        if kind == Kind::Move {
            return None;
        }
        if kind == Kind::Transfer {
            let (from, to) = transfer_queues(frame.body);
            // An id whose partition does not exist is refused by the ordinary dispatch.
            let partitions = self.performer.stores.partitions();
            if [from, to].into_iter().flatten().any(|it| !partitions.has(it.partition())) {
                return None;
            }
            let is_spread = |queue: QueueId| self.performer.spreads.get(queue).is_some();
            let any = from.is_some_and(is_spread) || to.is_some_and(is_spread);
            return any.then(|| self.begin(connection, peer, frame));
        }
        // Each part has a history and dead letters of its own.
        let suits_part = |ask: Ask| {
            ask.is_about_partition() || matches!(ask, Ask::History {} | Ask::DeadLetters(_))
        };
        if self.administers_part(kind, || number(0)) && !control_of(frame).is_some_and(suits_part) {
            return Some(self.refuse(connection, peer, frame, IS_A_PART));
        }
        if kind.target() != Target::Queue {
            return None;
        }
        let spread = self.performer.spreads.get(QueueId(number(0)?))?;
        Some(match kind {
            Kind::Put => {
                let Ok(Request::Put(put)) = Request::decode(frame) else { return None };
                if put.records.tags().meets(Tags::BLOB) {
                    return Some(self.refuse(connection, peer, frame, NO_BLOBS));
                }
                match self.performer.spreads.place(&put, here)? {
                    Ok(Placing::Whole(part)) => self.serve_part(connection, peer, part, frame),
                    Ok(Placing::Split(_)) => self.begin(connection, peer, frame),
                    Err(why) => self.refuse(connection, peer, frame, why),
                }
            }
            Kind::Take => {
                let own = self.performer.spreads.on(spread, here).map(|at| (at, spread.parts[at]));
                let (parts, now_ns) = (spread.parts.len(), self.performer.now.ns);
                let Ok(Request::Take(take)) = Request::decode(frame) else { return None };
                let stays = |(at, _): &(usize, QueueId)| {
                    !self.performer.spreads.begins_visit(take.queue, (*at, parts), now_ns)
                };
                let own = own.filter(stays).map(|(_, part)| part);
                self.take_spread(connection, peer, (take, own), frame)
            }
            Kind::Subscribe => {
                let Ok(Request::Subscribe(subscribe)) = Request::decode(frame) else { return None };
                if connection.holds.idle_count() >= SUBSCRIPTIONS_PER_ASKER_MAX as usize {
                    return Some(self.refuse(connection, peer, frame, TOO_MANY_SUBSCRIPTIONS));
                }
                let bytes = subscribe.credit_bytes() as usize;
                self.begin_promising(connection, peer, Promise { bytes, waits: true }, frame)
            }
            Kind::Credit | Kind::Unsubscribe => {
                let subscription = SubscriptionId(number(8)?);
                self.change_subscription(connection, peer, subscription, frame)?
            }
            // The id of a lease contains its partition, and so leads to the part.
            Kind::Ack | Kind::Nack | Kind::Extend => {
                let queue = spread.parts[0];
                let part = self.performer.spreads.leased(queue, LeaseId(number(8)?));
                self.serve_part(connection, peer, part, frame)
            }
            Kind::Finish | Kind::Control => {
                let lease =
                    if kind == Kind::Finish { number(8)? } else { control_of(frame)?.lease()? };
                let part = self.performer.spreads.leased(spread.parts[0], LeaseId(lease));
                match self.performer.stores.partitions().shard_of(part) {
                    shard if shard == here => self.serve(connection, peer, frame),
                    shard => self.forward(connection, peer, (shard, Some(part)), frame),
                }
            }
            Kind::Upload => self.refuse(connection, peer, frame, NO_BLOBS),
            // The options are in the first part, which has the id of the queue. A download is
            // routed by the id of its blob.
            Kind::Describe | Kind::Report | Kind::Download => return None,
            _ => self.begin(connection, peer, frame),
        })
    }

    /// Returns true if a frame names a single part, but contains a request that must concern the
    /// whole queue.
    fn administers_part(&self, kind: Kind, number: impl Fn() -> Option<u64>) -> bool {
        let names_a_queue = match kind {
            Kind::Put | Kind::Take | Kind::Ack | Kind::Nack | Kind::Download => false,
            Kind::Bind | Kind::Unbind => true,
            _ => kind.target() == Target::Queue,
        };
        let queue = if names_a_queue { number() } else { None };
        queue.is_some_and(|queue| self.performer.spreads.whole(QueueId(queue)).is_some())
    }

    /// Serves a frame on a part of its queue, which is on this shard or another one.
    fn serve_part(
        &mut self,
        connection: &mut Connection<S>,
        peer: u64,
        part: QueueId,
        frame: Frame<'_>,
    ) -> Flow {
        let shard = self.performer.stores.partitions().shard_of(part);
        if shard != self.performer.shard {
            return self.forward(connection, peer, (shard, Some(part)), frame);
        }
        let asker = self.asker(connection, peer, frame.header);
        let outbox = &mut connection.outbox;
        let performed = self.performer.perform_on(part, asker, frame, outbox);
        Self::performed(connection, performed)
    }

    /// Takes messages from `own`, the part on this shard. If it has none, starts an operation that
    /// asks the other parts.
    fn take_spread(
        &mut self,
        connection: &mut Connection<S>,
        peer: u64,
        (take, own): (Take, Option<QueueId>),
        frame: Frame<'_>,
    ) -> Flow {
        if let Some(queue) = own {
            let asker = self.asker(connection, peer, frame.header);
            let own = Take { queue, ..take };
            match self.performer.take_ready(asker, &own, &mut connection.outbox) {
                Ok(Some(performed)) => return Self::performed(connection, performed),
                Ok(None) => {}
                Err(why) => return self.refuse(connection, peer, frame, why),
            }
        }
        self.begin_promising(connection, peer, Promise::of(&take), frame)
    }

    /// Starts an operation, and promises its connection room for the reply. The frame has to wait
    /// if there is no room.
    fn begin_promising(
        &mut self,
        connection: &mut Connection<S>,
        peer: u64,
        promise: Promise,
        frame: Frame<'_>,
    ) -> Flow {
        match promise.fits(connection) {
            Ok(true) => {}
            Ok(false) => return stall(connection, Stall::InFlight),
            Err(why) => return self.refuse(connection, peer, frame, why),
        }
        let before = connection.elsewhere;
        let flow = self.begin(connection, peer, frame);
        if connection.elsewhere > before {
            promise.make(connection);
        }
        flow
    }
}

impl<S> Dispatcher<'_, S> {
    /// Changes the credit of a subscription to a spread queue, or ends the subscription. Returns
    /// `None` if the frame is invalid.
    fn change_subscription(
        &mut self,
        connection: &mut Connection<S>,
        peer: u64,
        subscription: SubscriptionId,
        frame: Frame<'_>,
    ) -> Option<Flow> {
        let Ok(request) = Request::decode(frame) else { return None };
        let Some((name, before)) = self.operations.subscription(subscription, peer) else {
            return Some(self.refuse(connection, peer, frame, NO_SUCH_SUBSCRIPTION));
        };
        if let Request::Credit(credit) = &request {
            let promised = connection.promised - before as usize + credit.credit_bytes() as usize;
            if promised > WAIT_BYTES_MAX {
                return Some(self.refuse(connection, peer, frame, TOO_MUCH));
            }
            connection.promised = promised;
        }
        let origin = self.asker(connection, peer, frame.header).origin;
        let mut runner = Runner::new(self.operations, self.performer, self.handoffs);
        let (changing, held) = runner.change_subscription(name, origin, &request);
        connection.elsewhere += 1;
        connection.holds.add(changing, held);
        Some(Flow::Next)
    }
}
