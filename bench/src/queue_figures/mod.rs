//! The queues of one shard alone on one thread: what a put, a take and an acknowledgement cost.
//!
//! Messages of 100 bytes, as everywhere in the benchmarks. Each operation puts a batch, takes it
//! in each group, looks at it, lets go of it and acknowledges it. With a backlog the queue never
//! runs empty, so records come and go in different cache lines and segments are recycled.
//! `requests` has what is asked of the queue, and the bytes of it.

mod requests;

use std::hint::black_box;
use std::sync::mpsc::Receiver;

use ringway_protocol::request::{BACK_OFF, GroupFlags, Producer, Put, Ranges, Settle, Start, Take};
use ringway_protocol::{GroupId, LeaseId, QueueOptions, Tags};
use ringway_shards::origin::Origin;
use ringway_shards::queue::{Store, StoreConfig, Stored, Taken};
use ringway_shards::reports::Reports;
use ringway_shards::tracing::{Span, Traces};
use ringway_shards::world::Now;

pub use requests::{Requests, Work, ack, decode, put, take};

/// Bytes of a message's payload.
pub const PAYLOAD_BYTES: usize = 100;
/// Nanoseconds that an operation lets pass on the store's clock.
const OPERATION_NS: u64 = 100;
/// Operations between two calls of `expire`, which a shard makes once a turn.
const OPERATIONS_PER_TURN: u64 = 64;

/// The origin of requests that need no reply.
const NO_ORIGIN: Origin = Origin::of_server(0, 0);

/// A store for a few queues, as a shard makes its own.
fn store() -> Store {
    Store::new(StoreConfig {
        partition: 0,
        defaults: QueueOptions::default(),
        queues_max: 16,
        leases_max: 1 << 20,
        waits_max: 1 << 10,
        seed: 1,
    })
}

/// A store with one queue, and what is asked of it.
#[derive(Debug)]
pub struct Subject<'a> {
    store: Store,
    puts: Vec<Put<'a>>,
    /// The batch that is put next.
    turn: usize,
    /// One for each group.
    takes: Vec<Take>,
    settle: Settle<'a>,
    failing: Option<Ranges<'a>>,
    taken: Taken,
    stored: Stored,
    verdicts: Vec<ringway_protocol::reply::RangeVerdict>,
    now_ns: u64,
    operations: u64,
    traces: Option<(Traces, Receiver<Span>)>,
}

impl<'a> Subject<'a> {
    /// A queue that always holds `backlog` batches more than are taken.
    pub fn new(requests: &'a Requests, backlog: usize) -> Self {
        let (mut store, work) = (store(), requests.work);
        let (queue, _) = store.declare("bench", Some(work.options())).expect("a valid name");
        let group = |number: u32| match number {
            0 => GroupId::DEFAULT,
            number => {
                let (name, flags) = (format!("group-{number}"), GroupFlags::default());
                let now = Now::default();
                let made = store.create_group(queue, &name, Start::Earliest, flags, now);
                made.expect("a queue has room for a few groups").0
            }
        };
        let groups = (0..work.groups()).map(group);
        let takes = groups.map(|group| Take { group, ..take(queue, requests.count) }).collect();
        let producer = (work == Work::Producer).then_some(Producer { id: 1, sequence: 0 });
        let put = |records| Put { producer, ..Put::new(queue, records) };
        let (lease, ranges) = (LeaseId::NONE, requests.ranges());
        let mut subject = Self {
            store,
            puts: requests.batches().into_iter().map(put).collect(),
            turn: 0,
            takes,
            settle: Settle { queue, lease, ranges, delay_ms: BACK_OFF },
            failing: requests.failing(),
            taken: Taken::new(),
            stored: Stored::new(),
            verdicts: Vec::new(),
            now_ns: 1,
            operations: 0,
            traces: work.is_traced().then(|| {
                let (reports, spans) = Reports::new();
                (Traces::new(reports, 1), spans)
            }),
        };
        (0..backlog).for_each(|_| subject.put());
        subject
    }

    fn now(&self) -> Now {
        Now { ns: self.now_ns, wall_ms: 0 }
    }

    /// Puts the next batch.
    #[inline]
    pub fn put(&mut self) {
        let now = self.now();
        let put = &mut self.puts[self.turn];
        let admission = self.store.put(black_box(put), NO_ORIGIN, now, &mut self.stored);
        black_box(admission.expect("the queue has room"));
        assert!(!self.stored.is_duplicate(), "what is put for the first time is no repeat");
        black_box(self.stored.first_sequence());
        if let Some((traces, _)) = &mut self.traces
            && put.records.tags().meets(Tags::HEADER)
        {
            traces.note_put(put.queue, "bench", put.records, &self.stored, now);
        }
        if let Some(producer) = &mut put.producer {
            // Only this work has one, and it puts the same batch again and again.
            producer.sequence += u64::from(put.records.count());
        }
        self.turn = if self.turn + 1 < self.puts.len() { self.turn + 1 } else { 0 };
    }

    /// Takes a batch for one of the groups, looks at its first byte and lets go of it; its lease is
    /// returned.
    #[inline]
    pub fn take(&mut self, group: usize) -> LeaseId {
        let now = self.now();
        let take = &self.takes[group];
        let outcome = self.store.take(take, now, &mut self.taken);
        outcome.expect("the queue gives leases");
        assert!(self.taken.count == take.messages_max, "a whole batch is ready");
        for run in &self.taken.runs {
            black_box(run.slice[0]);
        }
        let lease = self.taken.lease;
        if let Some((traces, _)) = &mut self.traces {
            traces.note_delivery(take.queue, || "bench".to_owned(), &self.taken, now);
        }
        self.taken.clear();
        lease
    }

    /// Acknowledges a whole lease.
    #[inline]
    pub fn ack(&mut self, lease: LeaseId) {
        let now = self.now();
        self.settle.lease = lease;
        let settlement = self.store.ack(&self.settle, now, &mut self.verdicts);
        let settled = settlement.expect("the queue exists").settled;
        assert!(settled == self.takes[0].messages_max, "the lease is settled whole");
        if let Some((traces, _)) = &mut self.traces {
            traces.note_settlement(|| ("bench".to_owned(), false), &self.settle, true, now);
        }
    }

    /// Returns some messages of a lease, acknowledges the rest, and then gets them again.
    fn fail_some(&mut self, lease: LeaseId, ranges: Ranges<'_>) {
        let (now, Self { store, settle, verdicts, taken, takes, .. }) = (self.now(), self);
        let nack = Settle { lease, ranges, delay_ms: 0, ..*settle };
        let failed = store.nack(&nack, now, verdicts).expect("the queue exists").settled;
        store.ack(&Settle { lease, ..*settle }, now, verdicts).expect("the queue exists");
        store.take(&takes[0], now, taken).expect("the queue gives leases");
        let again = store.ack(&Settle { lease: taken.lease, ..*settle }, now, verdicts);
        assert!(again.is_ok_and(|it| it.settled == failed), "they are delivered again");
        taken.clear();
    }

    /// Puts a batch; takes and acknowledges one in each group.
    #[inline]
    pub fn operation(&mut self) {
        self.put();
        for group in 0..self.takes.len() {
            let lease = self.take(group);
            match self.failing {
                None => self.ack(lease),
                Some(ranges) => self.fail_some(lease, ranges),
            }
        }
        self.now_ns += OPERATION_NS;
        self.operations += 1;
        if self.operations.is_multiple_of(OPERATIONS_PER_TURN) {
            self.store.expire(self.now());
            if let Some((_, spans)) = &self.traces {
                spans.try_iter().for_each(|span| drop(black_box(span)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::requests::KEYS;
    use super::*;

    /// Operations on a queue with a backlog leave it as it was, and allocate nothing once warm.
    fn check(batch: u32, backlog: usize, work: Work) {
        let requests = Requests::new(batch, work);
        let backlog = backlog.max(requests.backlog());
        let mut subject = Subject::new(&requests, backlog);
        (0..300 + requests.warm_up()).for_each(|_| subject.operation());
        let counted = allocation_counter::measure(|| (0..300).for_each(|_| subject.operation()));
        assert_eq!(counted.count_total, 0, "{work:?}, batches of {batch} allocate");
        let ready = backlog as u64 * u64::from(batch * work.groups());
        // Of messages with one key only the first is ready.
        let ready = if matches!(work, Work::Keys) { ready.min(KEYS.into()) } else { ready };
        assert_eq!(subject.store.ready_and_leased(), (ready, 0), "{work:?}");
    }

    #[test]
    fn an_operation_leaves_the_queue_as_it_was_and_allocates_nothing() {
        for (batch, backlog) in [(1, 0), (1, 50), (256, 0), (256, 3)] {
            check(batch, backlog, Work::Plain);
        }
        for work in [Work::Groups, Work::Producer, Work::Ids, Work::Keys] {
            check(256, 3, work);
        }
    }
}
