//! Carries out a series of requests about one message each as a batch, and answers each of them.

use ringway_protocol::Tag;
use ringway_protocol::reply::{self, PutOutcome, PutRun, Receipt, Settlement};
use ringway_protocol::request::{PUT_PREFIX_BYTES, Put, SingleAck, SinglePut, SingleTake};
use ringway_protocol::{Kind, QueueId, Records, Tags};

use super::Performer;
use super::owners::owned;
use crate::limits::{SERIES_BYTES_MAX, SERIES_RECORD_BYTES_MAX};
use crate::origin::Origin;
use crate::queue::Stored;
use crate::queue::trials::{FastPath, Size};
use crate::shedding::Shed;
use crate::users::names_queue;
use crate::world::Outgoing;

impl Performer {
    /// Carries out the requests of this kind and queue at the front of `bytes`, as far as they
    /// succeed at once. Returns their number and their bytes.
    #[inline]
    pub(crate) fn perform_series(
        &mut self,
        origin: Origin,
        (kind, queue): (Kind, QueueId),
        bytes: &[u8],
        out: &mut Outgoing,
    ) -> (u64, usize) {
        let (count, frame_bytes) = match kind {
            Kind::Put if !FastPath::PutSeries.is_on() => return (0, 0),
            Kind::Put => return self.put_series(&origin, bytes, &mut out.bytes),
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
        let Some(take) = first.decode() else { return 0 };
        let frames = bytes
            .as_chunks::<{ SingleTake::BYTES }>()
            .0
            .iter()
            .map_while(|it| SingleTake::first(it));
        let ids = frames.take_while(|next| next.body == first.body).map(|next| next.ids);
        let deliver = |ids, lease, message: (u64, u32, &[u8])| {
            reply::single_message(out, ids, lease, message);
        };
        let count = self.stores.of(take.queue).take_each((&take, origin), ids, self.now, deliver);
        self.stats().takes.add(count.into());
        count
    }

    fn ack_series(&mut self, queue: QueueId, bytes: &[u8], out: &mut Vec<u8>) -> u32 {
        let frames =
            bytes.as_chunks::<{ SingleAck::BYTES }>().0.iter().map_while(|it| SingleAck::first(it));
        let leases = frames.take_while(|ack| ack.queue == queue).map(|ack| (ack.ids, ack.lease));
        let settlement = Settlement { settled: 1, stale: 0, unknown: 0 };
        let confirm = |ids| reply::settled(out, Kind::Ack, ids, settlement, &[]);
        let count = self.stores.of(queue).ack_each(queue, leases, self.now, confirm);
        self.stats().acks.add(count.into());
        count
    }

    fn put_series(&mut self, origin: &Origin, bytes: &[u8], out: &mut Vec<u8>) -> (u64, usize) {
        let (first, rest) = SinglePut::split_any(bytes).expect("the series begins with it");
        if !rest.is_empty() {
            return self.put_gathered(origin, first.queue, bytes, out);
        }
        // A put that arrives alone pays for the rates of its user on the usual path.
        let is_stored = !self.gate.has_users()
            && self.put_as_batch(origin, first.queue, first.record, &[first.ids], out);
        if is_stored { (1, bytes.len()) } else { (0, 0) }
    }

    #[inline(never)]
    fn put_gathered(
        &mut self,
        origin: &Origin,
        queue: QueueId,
        bytes: &[u8],
        out: &mut Vec<u8>,
    ) -> (u64, usize) {
        if let Some(left) = self.gathered.refused.checked_sub(1) {
            self.gathered.refused = left;
            return (0, 0);
        }
        let Some(room) = self.stores.get(queue).room(queue) else { return (0, 0) };
        let [paid_messages, paid_bytes] = self.gate.advance(origin.identity.user);
        let messages_max = room.messages.min(paid_messages);
        let bytes_max =
            room.bytes.min(paid_bytes).min(Size::SeriesBytes.or(SERIES_BYTES_MAX as usize) as u64);
        let (mut gathered, mut rest) = (std::mem::take(&mut self.gathered), bytes);
        let has_users = self.gate.has_users();
        while let Some((put, after)) = SinglePut::split_any(rest)
            && put.queue == queue
            && put.record.len() <= SERIES_RECORD_BYTES_MAX as usize
            && gathered.count() < messages_max
            && gathered.body_bytes() + (PUT_PREFIX_BYTES + put.record.len()) as u64 <= bytes_max
            && !(has_users && names_queue(put.record))
        {
            gathered.records.extend_from_slice(put.record);
            gathered.ids.push(put.ids);
            rest = after;
        }
        let mut done = (gathered.count(), bytes.len() - rest.len());
        if done.0 > 0 && self.put_as_batch(origin, queue, &gathered.records, &gathered.ids, out) {
            let paid =
                self.gate.pay(origin.identity.user, done.0 as u32, gathered.body_bytes() as usize);
            paid.expect("the shard has counted them in advance");
        } else {
            (gathered.refused, done) = (done.0, (0, 0));
        }
        gathered.records.clear();
        gathered.ids.clear();
        self.gathered = gathered;
        done
    }

    /// Stores one record for each request, and writes a receipt for each. Returns false and does
    /// nothing unless all succeed at once.
    #[inline(always)]
    fn put_as_batch(
        &mut self,
        origin: &Origin,
        queue: QueueId,
        records: &[u8],
        requests: &[Tag],
        out: &mut Vec<u8>,
    ) -> bool {
        let Ok(records) = Records::parse(records, requests.len() as u32) else { return false };
        // The check of a put counts what is refused while memory is short.
        if records.check_put().is_err()
            || records.tags().meets(Tags::BLOB)
            || self.shed != Shed::Nothing
            || self.dedup_bytes_max.is_some()
        {
            return false;
        }
        let put = Put::new(queue, records);
        let is_stored = match self.check_put(origin.identity.user, &put) {
            Ok(None) => self.try_put(origin, &put),
            Ok(Some(records)) => owned(&put, &records).is_ok_and(|put| self.try_put(origin, &put)),
            Err(_) => false,
        };
        if is_stored {
            self.needs_no_commit &= !self.stores.get(queue).is_recorded(queue);
            self.stats().requests.add(origin.identity.interface, requests.len() as u64);
            write_receipts(&self.stored, requests, out);
        }
        is_stored
    }

    #[inline(always)]
    fn try_put(&mut self, origin: &Origin, put: &Put<'_>) -> bool {
        let is_stored = self.stores.of(put.queue).try_put(put, origin, self.now, &mut self.stored);
        if is_stored {
            self.last_put = (put.queue, self.last_put.1 + put.records.as_bytes().len());
            self.note_put(put);
        }
        is_stored
    }
}

/// Writes the receipt that each message of a batch would have got alone.
#[inline(always)]
fn write_receipts(stored: &Stored, requests: &[Tag], out: &mut Vec<u8>) {
    let level = stored.level();
    if stored.is_plain() {
        let each = requests.iter().zip(stored.first_sequence()..);
        return each.for_each(|(ids, sequence)| reply::put(out, *ids, sequence, 1, level));
    }
    let mut requests = requests.iter().copied();
    for PutRun { first_sequence: first, count, outcome } in stored.runs() {
        for (first_sequence, ids) in (first..first + u64::from(count)).zip(&mut requests) {
            match outcome {
                PutOutcome::Stored => reply::put(out, ids, first_sequence, 1, level),
                PutOutcome::Duplicate => {
                    reply::receipt(out, ids, &Receipt::plain(first_sequence, 1, level, true));
                }
                PutOutcome::Scheduled => {
                    let run = [PutRun { first_sequence, count: 1, outcome }.to_bytes()];
                    reply::receipt(out, ids, &Receipt::of_runs(level, &run));
                }
            }
        }
    }
}

/// Single puts to one queue. The memory is reused.
#[derive(Debug, Default)]
pub struct Gathered {
    records: Vec<u8>,
    /// The stream and the number of each request.
    ids: Vec<Tag>,
    /// So many puts were refused together, and are yet to be tried one by one.
    refused: u64,
}

impl Gathered {
    /// Returns the number of puts.
    #[inline]
    fn count(&self) -> u64 {
        self.ids.len() as u64
    }

    /// Returns the total size of the bodies of their frames, in bytes.
    #[inline]
    fn body_bytes(&self) -> u64 {
        (self.records.len() + PUT_PREFIX_BYTES * self.ids.len()) as u64
    }
}
