//! Dispatches requests about one message each that have arrived together. Puts, equal takes or
//! acknowledgements for one queue form a series, also on their way to another shard. A series can
//! have a single request, so traffic to many queues takes the same short path.
//!
//! Most of the time of such a request is spent on checks and counters that the next one would
//! repeat. Requests are combined only if each of them would succeed at once, so clients see no
//! difference. All other requests are dispatched one by one.

use ringway_protocol::request::{SingleAck, SinglePut, SingleTake};
use ringway_protocol::{HEADER_BYTES, Header, Kind, QueueId};

use super::{Dispatcher, Promise};
use crate::limits::SERIES_BYTES_MAX;
use crate::path::connection::{Connection, Phase};
use crate::queue::trials::{FastPath, Size};
use crate::users::names_queue;

/// A put, take or acknowledgement of one message.
#[derive(Clone, Copy)]
pub(crate) struct Single<'a> {
    pub kind: Kind,
    pub queue: QueueId,
    frame: &'a [u8],
}

impl<'a> Single<'a> {
    /// Returns the request at the front of `bytes`, if it is complete and of this sort.
    #[inline(always)]
    pub fn first(bytes: &'a [u8]) -> Option<Self> {
        let (kind, queue, length) = if let Some((put, rest)) = SinglePut::split_any(bytes) {
            (Kind::Put, put.queue, bytes.len() - rest.len())
        } else if let Some(take) = SingleTake::first(bytes) {
            (Kind::Take, QueueId(u64::from_le_bytes(*take.body.first_chunk()?)), SingleTake::BYTES)
        } else {
            (Kind::Ack, SingleAck::first(bytes)?.queue, SingleAck::BYTES)
        };
        Some(Self { kind, queue, frame: &bytes[..length] })
    }

    /// Returns the length of the frame at the front of `bytes`, if it continues this one's series.
    #[inline(always)]
    fn continued_by(&self, bytes: &[u8]) -> Option<usize> {
        if u64::from_le_bytes(*bytes.get(HEADER_BYTES..)?.first_chunk()?) != self.queue.0 {
            return None;
        }
        match self.kind {
            Kind::Put => SinglePut::split_any(bytes).map(|(_, rest)| bytes.len() - rest.len()),
            Kind::Take => (SingleTake::first(bytes)?.body == self.frame.last_chunk()?)
                .then_some(SingleTake::BYTES),
            _ => SingleAck::first(bytes).map(|_| SingleAck::BYTES),
        }
    }

    /// Returns the promise that another shard needs for the reply, unless the request is invalid.
    #[inline(always)]
    fn promise(&self) -> Option<Promise> {
        match self.kind {
            Kind::Take => Some(Promise::of(&SingleTake::first(self.frame)?.decode()?)),
            _ => Some(Promise::default()),
        }
    }
}

impl<S> Dispatcher<'_, S> {
    /// Serves or forwards requests at the front of `bytes`. Returns the bytes consumed, or 0.
    #[inline]
    pub(super) fn serve_together(
        &mut self,
        connection: &mut Connection<S>,
        peer: u64,
        bytes: &[u8],
    ) -> usize {
        let Some(first) = Single::first(bytes) else { return 0 };
        if self.handoffs.shards() > 1 && self.other_shard(first.queue).is_some() {
            self.forward_singles(connection, peer, bytes)
        } else {
            self.serve_singles(connection, peer, bytes)
        }
    }

    /// Returns the shard that runs a queue, unless that is this one or does not exist.
    #[inline(always)]
    fn other_shard(&self, queue: QueueId) -> Option<usize> {
        let partitions = self.performer.stores.partitions();
        let shard = partitions.has(queue.partition()).then(|| partitions.shard_of(queue));
        shard.filter(|shard| *shard != self.performer.shard)
    }

    /// Serves one series after the other, until a request needs the usual path.
    #[inline(never)]
    fn serve_singles(&mut self, connection: &mut Connection<S>, peer: u64, bytes: &[u8]) -> usize {
        if !is_unhindered(connection) {
            return 0;
        }
        let header = Header::decode(bytes.first_chunk().expect("the caller has found a frame"));
        let (origin, mut rest) = (self.asker(connection, peer, header).origin, bytes);
        let (partitions, here) = (self.performer.stores.partitions(), self.performer.shard);
        while let Some(first) = Single::first(rest)
            && partitions.has(first.queue.partition())
            && partitions.shard_of(first.queue) == here
            && connection.must_wait().is_none()
            && self.is_admitted(connection, &first)
        {
            let is_alone = first.continued_by(&rest[first.frame.len()..]).is_none();
            let (series, frames) =
                ((first.kind, first.queue), if is_alone { first.frame } else { rest });
            let (count, consumed) =
                self.performer.perform_series(origin, series, frames, &mut connection.outbox);
            if count == 0 {
                break;
            }
            connection.frames += count;
            rest = &rest[consumed..];
        }
        if rest.len() < bytes.len() {
            connection.time(header, self.performer.now);
        }
        bytes.len() - rest.len()
    }

    /// Passes requests to their shards like [`Dispatcher::forward`], until one has to wait or stays
    /// here.
    #[inline(never)]
    fn forward_singles(
        &mut self,
        connection: &mut Connection<S>,
        peer: u64,
        bytes: &[u8],
    ) -> usize {
        // The rate of a user is counted on the shard of the connection, put by put.
        let has_rate = self.performer.gate.advance(connection.identity.user) != [u64::MAX; 2];
        if has_rate || !is_unhindered(connection) || !FastPath::ForwardSeries.is_on() {
            return 0;
        }
        let header = Header::decode(bytes.first_chunk().expect("the caller has found a frame"));
        connection.time(header, self.performer.now);
        let (mut rest, before) = (bytes, connection.elsewhere);
        // This shard decides where a user's message may be answered.
        let has_users = self.performer.gate.has_users();
        let stays = |bytes| {
            has_users && SinglePut::split_any(bytes).is_some_and(|it| names_queue(it.0.record))
        };
        while let Some(first) = Single::first(rest)
            && !stays(rest)
            && let Some(shard) = self.other_shard(first.queue)
            && let Some(promise) = first.promise()
            && self.is_admitted(connection, &first)
            && self.handoffs.has_room(shard)
            && reserve(connection, promise)
        {
            let (mut count, mut length) = (1, first.frame.len());
            while let Some(more) = first.continued_by(&rest[length..])
                && !stays(&rest[length..])
                && length + more <= Size::SeriesBytes.or(SERIES_BYTES_MAX as usize)
                && self.handoffs.local().contains(&shard)
                && reserve(connection, promise)
            {
                (count, length) = (count + 1, length + more);
            }
            FastPath::ForwardSeries.note();
            let frames = rest.split_off(..length).expect("they are complete");
            let asker = (peer, connection.identity, promise);
            self.handoffs.ask_encoded(shard, asker, frames, count, self.performer.stats());
            connection.asks_elsewhere |= promise.bytes > 0;
        }
        connection.frames += u64::from(connection.elsewhere - before);
        bytes.len() - rest.len()
    }

    /// Returns true if [`Dispatcher::pass`] would route such a request straight to its queue. It
    /// must check the same conditions.
    #[inline(always)]
    fn is_admitted(&self, connection: &Connection<S>, request: &Single<'_>) -> bool {
        let Single { kind, queue, .. } = *request;
        let (gate, spreads) = (&self.performer.gate, &self.performer.spreads);
        let user = connection.identity.user;
        let grant = || gate.grant(queue, user, kind.permissions().first().copied());
        (kind != Kind::Put || self.reception.connection_puts_max == 0)
            && !self.performer.waits_for_reply_room(kind as u8)
            && (spreads.is_empty() || !spreads.has(queue))
            && (!gate.examines(user, kind as u8) || connection.granted == Some(grant()))
    }
}

/// Returns true for a native connection whose next request [`Dispatcher::dispatch`] would pass on.
#[inline]
fn is_unhindered<S>(connection: &Connection<S>) -> bool {
    connection.phase == Phase::Ready
        && connection.session.is_none()
        && connection.must_wait().is_none()
        && connection.holds.is_empty()
        && !connection.counted
}

/// Counts a request to another shard. Returns false if the connection has no room for it.
#[inline(always)]
fn reserve<S>(connection: &mut Connection<S>, promise: Promise) -> bool {
    let has_room = connection.has_room_in_flight() && matches!(promise.fits(connection), Ok(true));
    if has_room {
        connection.elsewhere += 1;
        promise.make(connection);
    }
    has_room
}
