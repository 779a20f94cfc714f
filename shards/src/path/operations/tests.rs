//! Tests cross-shard operations step by step: when they send which requests, and what happens to
//! replies that arrive too late.

use ringway_protocol::Tag;
use ringway_protocol::reply::{self, Published, Settlement};
use ringway_protocol::request::{self, Put, Range, Take, encode_transfer};
use ringway_protocol::{
    GroupId, HEADER_BYTES, LeaseId, Level, QueueOptions, Records, Reply, Request, record,
};

use super::among::PUT_NOW;
use super::*;
use crate::limits::PUBLISH_QUEUES_MAX;
use crate::origin::UserId;
use crate::path::handoff::{Entry, Handoff, Handoffs, entry_prefix, first_entry};
use crate::path::perform::Performer;
use crate::queue::partitions::Partitions;
use crate::queue::stores::Stores;
use crate::queue::{Store, StoreConfig};
use crate::stats::ShardStats;

const ORIGIN: Origin = Origin { stream: 5, request: 6, ..Origin::of_server(0, 77) };

/// Shard 0 of two shards, and the ends of the rings at the other one.
struct Pair {
    operations: Operations,
    performer: Performer,
    own: Handoffs<()>,
    other: Handoffs<()>,
}

impl Pair {
    fn new() -> Self {
        let config = StoreConfig {
            partition: 0,
            defaults: QueueOptions::default(),
            queues_max: 9,
            leases_max: 9,
            waits_max: 9,
            seed: 1,
        };
        let stats = [ShardStats::default(), ShardStats::default()].into();
        let stores = Stores::new(Partitions::one_per_shard(2), 0, config);
        let performer = Performer::new(0, stores, stats, false);
        let mut ends = Handoffs::connect(2);
        let (other, own) = (ends.pop().expect("two"), ends.pop().expect("two"));
        Self { operations: Operations::default(), performer, own, other }
    }

    fn store(&mut self) -> &mut Store {
        self.performer.stores.first()
    }

    fn runner(&mut self) -> Runner<'_> {
        Runner::new(&mut self.operations, &mut self.performer, &mut self.own)
    }

    /// Returns the requests that shard 0 has sent to the other shard: the peer, the kind, the
    /// number.
    fn asked(&mut self) -> Vec<(u64, u8, u32)> {
        self.own.flush(self.performer.stores.journal(), self.performer.stats(), |_| ());
        let mut asked = Vec::new();
        while let Some(Handoff::Requests(batch)) = self.other.next_arrival(0) {
            let mut rest = &batch[..];
            while let Some((Entry { peer, frame, .. }, after)) = first_entry(rest) {
                asked.push((peer, frame.header.kind, frame.header.request));
                rest = after;
            }
        }
        asked
    }

    /// Passes a reply of the other shard to shard 0.
    fn answer(&mut self, peer: u64, queue: u64, frame: &[u8]) {
        let mut entry = Vec::new();
        entry_prefix(&mut entry, peer, queue, 0, false);
        entry.extend_from_slice(frame);
        let (entry, _) = first_entry(&entry).expect("one entry");
        self.runner().arrived(1, &entry);
    }

    /// Removes and returns the only reply for a connection of shard 0.
    fn reply(&mut self) -> Vec<u8> {
        let home = std::mem::take(&mut self.operations.home);
        let (entry, rest) = first_entry(&home).expect("a reply");
        assert!(entry.peer == ORIGIN.peer && rest.is_empty());
        let Header { stream, request, .. } = entry.frame.header;
        assert_eq!((stream, request), (ORIGIN.stream, ORIGIN.request));
        entry.frame_bytes.to_vec()
    }
}

fn frame(bytes: &[u8]) -> Frame<'_> {
    let header = Header::decode(bytes.first_chunk().expect("a header"));
    Frame { header, body: &bytes[HEADER_BYTES..] }
}

fn transfer(from: QueueId, to: QueueId) -> Vec<u8> {
    let (mut bytes, mut records) = (Vec::new(), Vec::new());
    record::write(&mut records, &[], b"result");
    let put = Put::new(to, Records::parse(&records, 1).expect("a record"));
    let range = [Range { first: 0, count: 1 }];
    encode_transfer((from, LeaseId::new(1, 1, 0)), &range, &put, Tag::new(5, 6), &mut bytes);
    bytes
}

#[test]
fn an_acknowledgement_waits_for_the_commit_of_the_put_on_its_own_shard() {
    let mut pair = Pair::new();
    pair.store().record_changes();
    let (results, _) = pair.store().declare("results", None).expect("room");
    let jobs = QueueId::new(1, 1, 0);
    let begun = pair.runner().begin(ORIGIN, frame(&transfer(jobs, results)));
    let Ok(Begun::UnderWay(operation, Some(_))) = begun else { panic!("{begun:?}") };
    assert!(is_operation(operation) && !is_operation(ORIGIN.peer));
    assert_eq!(pair.store().ready_and_leased(), (1, 0), "the put is done");
    assert_eq!(pair.asked(), [], "but not committed");
    let committed = pair.performer.stores.journal().committed();
    assert!(!pair.operations.have_work(committed) && pair.runner().go_on() == 0);

    let journal = pair.performer.stores.journal();
    journal.commit(journal.appended());
    let committed = pair.performer.stores.journal().committed();
    assert!(pair.operations.have_work(committed) && pair.runner().go_on() == 1);
    assert_eq!(pair.asked(), [(operation, Kind::Ack as u8, 0)]);
    assert_eq!(pair.operations.let_go, [(ORIGIN.peer, operation)], "later requests may follow it");
    let mut settled = Vec::new();
    let counts = Settlement { settled: 1, ..Settlement::default() };
    reply::settled(&mut settled, Kind::Ack, Tag::new(0, u32::MAX), counts, &[]);
    pair.answer(operation, 0, &settled);
    assert!(pair.operations.is_empty());
    let reply = pair.reply();
    let Ok(Reply::Transferred(counts, receipt)) = Reply::decode(frame(&reply)) else {
        panic!("{reply:?}");
    };
    assert_eq!((counts.settled, receipt.count), (1, 1));
}

#[test]
fn a_put_elsewhere_was_committed_there() {
    let mut pair = Pair::new();
    let (jobs, _) = pair.store().declare("jobs", None).expect("room");
    let results = QueueId::new(1, 1, 0);
    pair.store().record_changes();
    pair.performer.stores.journal().append();
    let begun = pair.runner().begin(ORIGIN, frame(&transfer(jobs, results)));
    let Ok(Begun::UnderWay(operation, _)) = begun else { panic!("{begun:?}") };
    assert_eq!(pair.asked(), [(operation, PUT_NOW, 0)]);
    let mut stored = Vec::new();
    reply::put(&mut stored, Tag::new(0, 0), 7, 1, Level::Memory);
    pair.answer(operation, 0, &stored);
    let reply = pair.reply();
    let Ok(Reply::Transferred(counts, receipt)) = Reply::decode(frame(&reply)) else {
        panic!("{reply:?}");
    };
    // The lease has never existed. The queue is on this shard, so the reply comes at once.
    assert_eq!((counts.unknown, receipt.first_sequence), (1, 7));
}

fn publish(name: &str, payload: &[u8]) -> Vec<u8> {
    let (mut bytes, mut records) = (Vec::new(), Vec::new());
    record::write(&mut records, &[], payload);
    let records = Records::parse(&records, 1).expect("a record");
    Request::Publish(request::Publish { name, records }).encode(5, 6, &mut bytes);
    bytes
}

/// Bytes that are stored on this shard count until the end of the turn. Bytes for other shards
/// count until these have replied.
#[test]
fn a_turn_stores_a_bounded_number_of_bytes_for_publishes() {
    let mut pair = Pair::new();
    for number in 0..8 {
        let name = format!("here-{number}");
        let (here, _) = pair.store().declare(&name, None).expect("room");
        pair.performer.bindings.insert(1 + number, here, "here");
        pair.performer.bindings.insert(100 + number, QueueId::new(1, 1, number as u32), "there");
    }
    let payload = [0; 60_000];
    let begin_all = |pair: &mut Pair, name: &str| {
        let bytes = publish(name, &payload);
        let mut begun = Vec::new();
        for _ in 0..99 {
            match pair.runner().begin(ORIGIN, frame(&bytes)).expect("room for it") {
                Begun::UnderWay(operation, _) => begun.push(operation),
                Begun::Later => return begun,
                Begun::Full(shard) => panic!("{shard} has room"),
            }
        }
        panic!("more than a turn may store");
    };
    let (each, bound) = (8 * payload.len(), SCATTER_BYTES_MAX);
    for _ in 0..2 {
        let begun = begin_all(&mut pair, "here").len();
        assert!(begun * each > bound - each && (begun - 1) * each < bound, "{begun}");
        assert!(begin_all(&mut pair, "there").is_empty(), "they have no room left");
        pair.operations.end_turn();
        assert!(!pair.operations.has_spent());
    }
    let begun = begin_all(&mut pair, "there");
    assert!(begun.len() > 1);
    pair.operations.end_turn();
    assert!(begin_all(&mut pair, "here").is_empty(), "the other shard has not answered");
    let mut scattered = Vec::new();
    let published = Published { matched: 8, stored: 8, refused: 0, level: Level::Memory };
    reply::published(&mut scattered, Tag::new(0, 0), published);
    for operation in begun {
        pair.answer(operation, 0, &scattered);
    }
    assert!(pair.operations.is_empty() && pair.operations.has_spent());
    pair.operations.end_turn();
    assert!(!begin_all(&mut pair, "here").is_empty());
}

#[test]
fn a_publish_that_would_store_too_much_is_refused() {
    let mut pair = Pair::new();
    for number in 0..PUBLISH_QUEUES_MAX as u32 {
        pair.performer.bindings.insert(number.into(), QueueId::new(1, 1, number), "wide");
    }
    let mut begin = |bytes: usize| {
        let begun = pair.runner().begin(ORIGIN, frame(&publish("wide", &vec![0; bytes])));
        begun.map(drop).map_err(|why| why.code)
    };
    // Together 64 MiB for 1,024 queues, plus the headers of the records.
    assert_eq!(begin(64 << 10), Err(Code::TooLarge));
    assert_eq!(begin(60_000), Ok(()));
}

#[test]
fn those_who_only_wait_leave_room_for_others() {
    let mut operations = Operations::default();
    let mut waiting = Vec::new();
    while !operations.is_full(true) {
        waiting.push(operations.open(ORIGIN, Kind::Take, false));
        operations.let_idle(waiting[waiting.len() - 1]);
    }
    assert_eq!(waiting.len(), IDLE_OPERATIONS_MAX);
    assert!(!operations.is_full(false), "a transfer has room");
    let busy = std::iter::from_fn(|| {
        (!operations.is_full(false)).then(|| operations.open(ORIGIN, Kind::Transfer, false))
    });
    let busy: Vec<u32> = busy.collect();
    assert_eq!(waiting.len() + busy.len(), OPERATIONS_MAX);
    busy.into_iter().for_each(|slot| operations.close(slot));
    operations.close(waiting[0]);
    assert!(!operations.is_full(true));
}

#[test]
fn what_is_delivered_to_an_operation_that_has_ended_goes_back() {
    let mut pair = Pair::new();
    let (queue, _) = pair.store().declare("queue", None).expect("room");
    let mut records = Vec::new();
    record::write(&mut records, &[], b"message");
    let records = Records::parse(&records, 1).expect("a record");
    pair.performer.enqueue(UserId::CLIENT, queue, records).expect("room");
    let take = Take {
        queue,
        messages_max: 1,
        bytes_max: 0,
        wait_ms: 0,
        lease_ms: 0,
        group: GroupId::DEFAULT,
        acknowledged: false,
    };
    let slot = pair.operations.open(ORIGIN, Kind::Take, false);
    let name = pair.operations.call(slot).peer;
    pair.operations.close(slot);
    assert_eq!(pair.operations.open(ORIGIN, Kind::Take, false), slot, "the slot is used again");
    assert_ne!(pair.operations.call(slot).peer, name);
    let lease = pair.performer.dequeue(&take, ORIGIN).expect("a message").lease;
    assert_eq!(pair.store().ready_and_leased(), (0, 1));
    let mut delivery = vec![0; HEADER_BYTES];
    delivery.extend_from_slice(&lease.0.to_le_bytes());
    let header = Header { length: 8, ..Header::request(Kind::Take, 0, 0) };
    delivery[..HEADER_BYTES].copy_from_slice(&header.encode());
    pair.answer(name, queue.0, &delivery);
    assert_eq!(pair.store().ready_and_leased(), (1, 0));
    // A lease of another shard's queue is returned by a signal to that shard.
    pair.answer(name, QueueId::new(1, 1, 3).0, &delivery);
    pair.own.flush(pair.performer.stores.journal(), pair.performer.stats(), |_| ());
    let told = pair.other.next_arrival(0);
    let expected = QueueId::new(1, 1, 3);
    assert!(matches!(told, Some(Handoff::Undelivered(queue, _)) if queue == expected), "{told:?}");
}
