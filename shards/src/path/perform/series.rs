//! Carries out a series of requests about one message each as a batch, and answers each of them.

use ringway_protocol::reply::{self, Settlement};
use ringway_protocol::request::{PUT_PREFIX_BYTES, Put, SingleAck, SinglePut, SingleTake};
use ringway_protocol::{Kind, QueueId, Records};

use super::Performer;
use crate::limits::{SERIES_BYTES_MAX, SERIES_RECORD_BYTES_MAX};
use crate::origin::{Interface, Origin};
use crate::queue::Wanted;
use crate::shedding::Shed;
use crate::world::Outgoing;

impl Performer {
    /// Carries out the requests of this kind and queue at the front of `bytes`, as far as they
    /// succeed at once. Returns their number and their bytes.
    pub(crate) fn perform_series(
        &mut self,
        origin: Origin,
        (kind, queue): (Kind, QueueId),
        bytes: &[u8],
        out: &mut Outgoing,
    ) -> (u64, usize) {
        let (count, frame_bytes) = match kind {
            Kind::Put => return self.put_series(origin, queue, bytes, out),
            _ if self.traces.as_ref().is_some_and(|traces| !traces.is_empty()) => return (0, 0),
            Kind::Take => (self.take_series(origin, bytes, &mut out.bytes), SingleTake::BYTES),
            _ => (self.ack_series(queue, bytes, &mut out.bytes), SingleAck::BYTES),
        };
        self.needs_no_commit &= !self.stores.get(queue).is_recorded(queue);
        self.stats().requests.add(origin.identity.interface, count.into());
        (count.into(), count as usize * frame_bytes)
    }

    fn take_series(&mut self, origin: Origin, bytes: &[u8], out: &mut Vec<u8>) -> u32 {
        let first = SingleTake::first(bytes).expect("the series begins with it");
        let take = first.decode().expect("it was checked");
        let frames = bytes.chunks_exact(SingleTake::BYTES).map_while(SingleTake::first);
        let ids = frames.take_while(|next| next.body == first.body).map(|next| next.ids);
        let deliver = |ids, lease, message: (u64, &[u8])| {
            reply::single_delivery(out, ids, lease, message);
        };
        let count = self.stores.of(take.queue).take_each((&take, origin), ids, self.now, deliver);
        self.stats().takes.add(count.into());
        count
    }

    fn ack_series(&mut self, queue: QueueId, bytes: &[u8], out: &mut Vec<u8>) -> u32 {
        let frames = bytes.chunks_exact(SingleAck::BYTES).map_while(SingleAck::first);
        let leases = frames.take_while(|ack| ack.queue == queue).map(|ack| (ack.ids, ack.lease));
        let settlement = Settlement { settled: 1, stale: 0, unknown: 0 };
        let confirm = |ids| reply::settled(out, Kind::Ack, ids, settlement, &[]);
        let count = self.stores.of(queue).ack_each(queue, leases, self.now, confirm);
        self.stats().acks.add(count.into());
        count
    }

    fn put_series(
        &mut self,
        Origin { identity, .. }: Origin,
        queue: QueueId,
        bytes: &[u8],
        out: &mut Outgoing,
    ) -> (u64, usize) {
        let Some(room) = self.room_in(queue) else { return (0, 0) };
        let [paid_messages, paid_bytes] = self.gate.advance(identity.user);
        let messages_max = room.messages.min(paid_messages);
        let bytes_max = room.bytes.min(paid_bytes).min(SERIES_BYTES_MAX.into());
        let (gathered, mut rest) = (&mut self.gathered, bytes);
        gathered.clear();
        while let Some((put, after)) = SinglePut::split(rest)
            && put.queue == queue
            && put.record.len() <= SERIES_RECORD_BYTES_MAX as usize
            && gathered.count() < messages_max
            && gathered.body_bytes() + (PUT_PREFIX_BYTES + put.record.len()) as u64 <= bytes_max
        {
            gathered.add(put);
            rest = after;
        }
        let (count, body_bytes) = (gathered.count(), gathered.body_bytes());
        if count > 0 {
            let paid = self.gate.pay(identity.user, count as u32, body_bytes as usize);
            paid.expect("the shard has counted them in advance");
            self.put_gathered(queue, identity.interface, out);
            self.last_put = (queue, self.last_put.1 + body_bytes as usize);
        }
        (count, bytes.len() - rest.len())
    }

    /// Returns how many messages without attributes a queue of this shard would certainly store
    /// now, or `None` if each put has to be checked.
    pub fn room_in(&self, queue: QueueId) -> Option<Wanted> {
        let refuses = self.draining || self.shed != Shed::Nothing || self.not_stored.is_some();
        self.stores.get(queue).room(queue).filter(|_| !refuses)
    }

    /// Stores the gathered puts, which must be within [`Performer::room_in`], and writes a receipt
    /// for each.
    pub fn put_gathered(&mut self, queue: QueueId, interface: Interface, out: &mut Outgoing) {
        let Self { gathered, stores, stored, .. } = self;
        let (count, store) = (gathered.count(), stores.of(queue));
        let records = Records::parse(&gathered.records, count as u32).expect("each was checked");
        store.put_at_once(&Put::new(queue, records), self.now, stored).expect("there is room");
        self.needs_no_commit &= !store.is_recorded(queue);
        for (ids, sequence) in gathered.ids.iter().zip(stored.first_sequence()..) {
            reply::put(&mut out.bytes, *ids, sequence, 1, stored.level());
        }
        self.stats().requests.add(interface, count);
        self.stats().puts.add(count);
    }
}

/// Single puts to one queue. The memory is reused.
#[derive(Debug, Default)]
pub struct Gathered {
    records: Vec<u8>,
    /// The stream and the number of each request.
    ids: Vec<(u32, u32)>,
}

impl Gathered {
    /// Removes all puts.
    pub fn clear(&mut self) {
        self.records.clear();
        self.ids.clear();
    }

    /// Adds the next put.
    #[inline]
    pub fn add(&mut self, put: SinglePut<'_>) {
        self.records.extend_from_slice(put.record);
        self.ids.push(put.ids);
    }

    /// Returns the number of puts.
    #[inline]
    pub fn count(&self) -> u64 {
        self.ids.len() as u64
    }

    /// Returns the total size of the bodies of their frames, in bytes.
    #[inline]
    pub fn body_bytes(&self) -> u64 {
        (self.records.len() + PUT_PREFIX_BYTES * self.ids.len()) as u64
    }
}
