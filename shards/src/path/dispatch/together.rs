//! Finds series of requests about one message each that have arrived together: puts, equal takes,
//! or acknowledgements, all for one queue.
//!
//! Most of the time of such a request is spent on checks and counters that the next one would
//! repeat. Requests are combined only if each of them would succeed at once, so clients see no
//! difference. All other requests are dispatched one by one.

use ringway_protocol::request::{SingleAck, SinglePut, SingleTake};
use ringway_protocol::{Header, Kind, QueueId};

use super::Dispatcher;
use crate::path::connection::{Connection, Phase};

impl<S> Dispatcher<'_, S> {
    /// Serves a series at the front of `bytes`. Returns the number of bytes consumed, or 0.
    #[inline]
    pub(super) fn serve_together(
        &mut self,
        connection: &mut Connection<S>,
        peer: u64,
        bytes: &[u8],
    ) -> usize {
        series(bytes).map_or(0, |series| self.serve_series((connection, peer), series, bytes))
    }

    #[inline(never)]
    fn serve_series(
        &mut self,
        (connection, peer): (&mut Connection<S>, u64),
        (kind, queue): (Kind, QueueId),
        bytes: &[u8],
    ) -> usize {
        if !self.is_served_at_once(connection, kind, queue) {
            return 0;
        }
        let header = Header::decode(bytes.first_chunk().expect("a series begins with a frame"));
        let (origin, out) = (self.asker(connection, peer, header).origin, &mut connection.outbox);
        let (count, consumed) = self.performer.perform_series(origin, (kind, queue), bytes, out);
        if count > 0 {
            connection.frames += count;
            connection.time(header, self.performer.now);
        }
        consumed
    }

    /// Returns true if [`Dispatcher::dispatch`] would pass such a request straight to the queue. It
    /// must check the same conditions.
    fn is_served_at_once(&self, connection: &Connection<S>, kind: Kind, queue: QueueId) -> bool {
        let (performer, user) = (&*self.performer, connection.identity.user);
        let (partitions, gate) = (performer.stores.partitions(), &performer.gate);
        let grant = || gate.grant(queue, user, kind.permissions().first().copied());
        partitions.has(queue.partition())
            && partitions.shard_of(queue) == performer.shard
            && connection.phase == Phase::Ready
            && connection.session.is_none()
            && connection.must_wait().is_none()
            && connection.holds.is_empty()
            && !connection.counted
            && (kind != Kind::Put || self.reception.connection_puts_max == 0)
            && !performer.spreads.has(queue)
            && (!gate.examines(user, kind as u8) || connection.granted == Some(grant()))
    }
}

/// Returns the kind and the queue of the first two frames, if they begin a series.
#[inline]
fn series(bytes: &[u8]) -> Option<(Kind, QueueId)> {
    if let Some((first, rest)) = SinglePut::split(bytes) {
        return (SinglePut::split(rest)?.0.queue == first.queue)
            .then_some((Kind::Put, first.queue));
    }
    if let Some(first) = SingleTake::first(bytes) {
        SingleTake::first(&bytes[SingleTake::BYTES..]).filter(|next| next.body == first.body)?;
        return Some((Kind::Take, first.decode()?.queue));
    }
    let queue = SingleAck::first(bytes)?.queue;
    (SingleAck::first(&bytes[SingleAck::BYTES..])?.queue == queue).then_some((Kind::Ack, queue))
}
