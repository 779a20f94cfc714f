//! Dispatches frames about spread queues by their [`Route`]: to one of the parts if that is enough,
//! otherwise to a cross-shard operation.

use ringway_protocol::request::Take;
use ringway_protocol::{
    Code, Frame, Kind, QueueId, Rejection, Request, SubscriptionId, Tags, Target,
};

use super::{Dispatcher, Promise, stall};
use crate::limits::{SUBSCRIPTIONS_PER_ASKER_MAX, WAIT_BYTES_MAX};
use crate::path::connection::{Connection, Stall};
use crate::path::decode::Flow;
use crate::path::operations::Runner;
use crate::path::operations::holds::transfer_queues;
use crate::path::operations::spread::Placing;
use crate::path::perform::TOO_MUCH;
use crate::path::routes::Route;
use crate::queue::{NO_BLOBS, TOO_MANY_SUBSCRIPTIONS};

const NO_SUCH_SUBSCRIPTION: Rejection = Rejection::new(
    Code::NoSuchLease,
    "this connection has no such subscription: it has ended, or was never there",
);

const IS_A_PART: Rejection = Rejection::new(
    Code::NoSuchQueue,
    "that is a part of a spread queue: use the id that an open of its name returns",
);

impl<S> Dispatcher<'_, S> {
    /// Serves a frame about a spread queue. Returns `None` if it is about another queue or invalid.
    /// Such a frame is dispatched as if no queue were spread.
    pub(super) fn dispatch_spread(
        &mut self,
        connection: &mut Connection<S>,
        peer: u64,
        frame: Frame<'_>,
    ) -> Option<Flow> {
        let kind = Kind::from_number(frame.header.kind)?;
        let (spreads, here) = (&self.performer.spreads, self.performer.shard);
        let queue = match kind.target() {
            Target::Connection | Target::Name | Target::Server => return None,
            Target::Queues if kind == Kind::Transfer => self.spread_in_transfer(frame)?,
            Target::Queue | Target::Queues => {
                QueueId(u64::from_le_bytes(*frame.body.first_chunk()?))
            }
        };
        let Some(spread) = spreads.get(queue) else {
            spreads.whole(queue)?;
            let is_allowed = matches!(kind, Kind::Put | Kind::Take | Kind::Ack | Kind::Nack)
                || matches!(Route::of(frame), Route::Usual);
            return (!is_allowed).then(|| self.refuse(connection, peer, frame, IS_A_PART));
        };
        Some(match Route::of(frame) {
            Route::Usual | Route::FirstPart => return None,
            Route::Put => {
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
            Route::Take => {
                let own = spreads.on(spread, here).map(|at| (at, spread.parts[at]));
                let (parts, now_ns) = (spread.parts.len(), self.performer.now.ns);
                let Ok(Request::Take(take)) = Request::decode(frame) else { return None };
                let stays = |(at, _): &(usize, QueueId)| {
                    !self.performer.spreads.begins_visit(take.queue, *at, parts, now_ns)
                };
                let own = own.filter(stays).map(|(_, part)| part);
                self.take_spread(connection, peer, take, own, frame)
            }
            Route::Subscribe => {
                let Ok(Request::Subscribe(subscribe)) = Request::decode(frame) else { return None };
                if connection.holds.idle_count() >= SUBSCRIPTIONS_PER_ASKER_MAX as usize {
                    return Some(self.refuse(connection, peer, frame, TOO_MANY_SUBSCRIPTIONS));
                }
                let bytes = subscribe.credit_bytes() as usize;
                self.begin_promising(connection, peer, Promise { bytes, waits: true }, frame)
            }
            Route::Subscription => {
                let id = SubscriptionId(u64::from_le_bytes(*frame.body.get(8..)?.first_chunk()?));
                self.change_subscription(connection, peer, id, frame)?
            }
            Route::Lease(lease) => {
                let part = spreads.leased(queue, lease);
                let is_here = self.performer.stores.partitions().shard_of(part) == here;
                match kind {
                    // These find the part again, and a finish may need an operation.
                    Kind::Finish | Kind::Control if is_here => self.serve(connection, peer, frame),
                    _ => self.serve_part(connection, peer, part, frame),
                }
            }
            Route::Transfer | Route::EachPart | Route::AllParts => {
                self.begin(connection, peer, frame)
            }
            Route::Refused(why) => self.refuse(connection, peer, frame, why),
        })
    }

    /// Returns a spread queue that a transfer names. An id whose partition does not exist is left
    /// to the usual route, which refuses it.
    fn spread_in_transfer(&self, frame: Frame<'_>) -> Option<QueueId> {
        let (from, to) = transfer_queues(frame.body);
        let mut queues = from.into_iter().chain(to);
        let partitions = self.performer.stores.partitions();
        queues.clone().all(|it| partitions.has(it.partition())).then_some(())?;
        queues.find(|queue| self.performer.spreads.has(*queue))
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
            return self.forward(connection, peer, shard, Some(part), frame);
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
        take: Take,
        own: Option<QueueId>,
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
