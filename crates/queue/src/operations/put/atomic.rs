//! Handles puts that must take effect atomically with other puts or with an acknowledgement.
//!
//! A batch whose messages belong to several parts of a spread queue is put in two steps, so that
//! either all parts store their messages, or none does. First, each part checks whether it would
//! store its messages now, and keeps a copy of them. If all parts agree, they store the copies,
//! even if they have run out of room meanwhile. If one part refuses, the other parts drop their
//! copies.
//!
//! A transfer acknowledges messages and puts their results, or does neither. First, the store
//! checks that the acknowledgement will settle every message that it names. Then the put is
//! accepted or refused. After that, nothing can prevent the acknowledgement. So a result is stored
//! exactly once, even if a worker was too slow and another worker delivers the same result.

use ringway_protocol::reply::{RangeVerdict, Settlement};
use ringway_protocol::request::{Put, Settle};
use ringway_protocol::{Code, QueueId, Records, Rejection, Tags};

use super::{PAUSED, Turn};
use crate::clock::Now;
use crate::state::control::tracking::Putting;
use crate::state::free::{FULL, Wanted, find_room};
use crate::state::leases::Found;
use crate::state::placements::Stored;
use crate::store::Store;

/// The answer to uploads to a spread queue, and to batches for it that refer to blobs.
pub const NO_BLOBS: Rejection = Rejection::new(
    Code::Unsupported,
    "messages over 64 KiB go to no spread queue: put them to one that is not spread",
);

const STALE: Rejection = Rejection::new(
    Code::Stale,
    "a message is settled or its lease has ended: nothing was acknowledged, nothing put",
);

impl Store {
    /// Keeps a copy of a batch if the queue would store it now. Returns the number of the copy.
    pub fn prepare(&mut self, put: &Put<'_>, now: Now) -> Result<u32, Rejection> {
        let outcome = self.would_store(put, now).and_then(|()| {
            let bytes = put.records.as_bytes().len() as u64;
            if self.prepared.is_full(bytes) { Err(FULL) } else { Ok(self.prepared.keep(put)) }
        });
        if let Err(why) = outcome {
            self.hold_or_refuse(put, None, now, why)?;
        }
        outcome
    }

    /// Drops the copy of a batch.
    pub fn drop_prepared(&mut self, number: u32) {
        self.prepared.drop(number);
    }

    /// Stores the copy of a batch. Fails only if the queue has been deleted, or another message has
    /// got one of its ids. Limits, quotas and a pause do not apply to a batch that was accepted.
    pub fn store_prepared(
        &mut self,
        queue: QueueId,
        number: u32,
        now: Now,
        stored: &mut Stored,
    ) -> Result<(), Rejection> {
        let (bytes, count) = self.prepared.take_records(number);
        let records = Records::parse(&bytes, count).expect("it was valid when it came");
        let put = Put::new(queue, records);
        let outcome = match self.store(&put, Turn::First, now, stored) {
            Err(why) if why.code != Code::NoSuchQueue => self.store_anyway(&put, now, stored),
            outcome => outcome,
        };
        self.prepared.return_records(number, bytes);
        self.prepared.drop(number);
        outcome
    }

    fn store_anyway(
        &mut self,
        put: &Put<'_>,
        now: Now,
        stored: &mut Stored,
    ) -> Result<(), Rejection> {
        let queue = self.catalog.get_mut(put.queue)?;
        let (options, pause, quotas) = (queue.options, queue.pause, queue.quotas);
        (queue.options.messages_max, queue.options.bytes_max) = (u64::MAX, u64::MAX);
        (queue.pause.puts, queue.quotas) = (false, 0);
        let outcome = self.store(put, Turn::First, now, stored);
        let queue = self.catalog.get_mut(put.queue)?;
        (queue.options, queue.pause, queue.quotas) = (options, pause, quotas);
        queue.note_specialities();
        self.note_held(put.queue);
        outcome
    }

    /// Refuses a batch that the queue would not store now. This check may drop kept messages, but
    /// none that a group needs.
    fn would_store(&mut self, put: &Put<'_>, now: Now) -> Result<(), Rejection> {
        if put.records.tags().meets(Tags::BLOB) {
            return Err(NO_BLOBS);
        }
        let queue = self.catalog.get_mut(put.queue)?;
        if queue.pause.puts {
            return Err(PAUSED);
        }
        if queue.held_puts.puts > 0 {
            return Err(queue.refusal_behind_held_puts(put));
        }
        let mut scratch = self.scratch.take();
        scratch.ids.clear();
        scratch.putter = None;
        queue.decide(put.records, now, &mut scratch);
        let checked = queue.check_duplicates(put.records, now, &scratch);
        let checked = checked.and_then(|()| self.check_not_held(put, &scratch));
        let queue = self.catalog.at_mut(put.queue.slot() as u32);
        if !scratch.ids.is_empty() {
            queue.memory().window.withdraw();
        }
        let (new, bytes) = scratch.new_messages(put.records);
        self.scratch.put_back(scratch);
        if new == 0 || checked.is_err() {
            return checked;
        }
        if queue.quotas != 0 {
            self.check_quotas(put.queue, new, bytes)?;
        }
        let queue = self.catalog.get_mut(put.queue)?;
        // If the oldest messages must be dropped, this happens when the batch is stored.
        find_room(queue, &mut self.segments, Wanted { messages: new, bytes }).map(|_| ())
    }

    /// Acknowledges messages of a lease, and puts their results into a queue of this shard. Writes
    /// to `stored` where the results went. Does nothing if one of the messages no longer belongs to
    /// the lease, or if the put is refused. A put that would have to wait for room is refused.
    pub fn transfer(
        &mut self,
        settle: &Settle<'_>,
        put: &Put<'_>,
        now: Now,
        stored: &mut Stored,
        verdicts: &mut Vec<RangeVerdict>,
    ) -> Result<Settlement, Rejection> {
        self.catalog.get(put.queue)?;
        self.check_unsettled(settle)?;
        // A result must not count as a duplicate of the job that is acknowledged here.
        let mut worker = None;
        if put.queue == settle.queue
            && let Found::Live(lease) = self.leases.find(settle.queue.slot() as u32, settle.lease)
        {
            (self.controlled.putting, worker) = (Putting::Moved, Some(self.leases[lease].consumer));
        }
        let outcome = self.put_at_once_by(worker, put, now, stored);
        self.controlled.putting = Putting::New;
        outcome?;
        let settlement = self.ack(settle, now, verdicts)?;
        assert!(verdicts.is_empty(), "what was unsettled before the put still is");
        Ok(settlement)
    }

    /// Refuses an acknowledgement unless it would settle every message that it names.
    pub fn check_unsettled(&mut self, settle: &Settle<'_>) -> Result<(), Rejection> {
        self.catalog.get(settle.queue)?;
        if self.are_unsettled(settle) { Ok(()) } else { Err(STALE) }
    }

    /// Returns true if the lease exists and contains each named message, unsettled, and no message
    /// is named twice.
    fn are_unsettled(&mut self, settle: &Settle<'_>) -> bool {
        let Found::Live(slot) = self.leases.find(settle.queue.slot() as u32, settle.lease) else {
            return false;
        };
        let lease = &self.leases[slot];
        self.claimed.clear();
        self.claimed.extend(settle.ranges.iter().map(|range| (range.first, range.count)));
        self.claimed.sort_unstable();
        let apart = self.claimed.windows(2).all(|pair| pair[0].0 + pair[0].1 <= pair[1].0);
        apart && self.claimed.iter().all(|(first, count)| lease.has_unsettled(*first, *count))
    }
}
