//! Requests that several shards carry out allocate nothing either: transfers, publishes, puts to
//! queues spread in order per key, and takes that ask part after part. (What a queue with keys
//! allocates for itself is left to it.)

use crate::{Client, alone, expect_clean, plane, take};
use ringway_protocol::Tag;
use ringway_protocol::pattern::Pattern;
use ringway_protocol::record::Attribute;
use ringway_protocol::request::{Binding, Publish, Put, Range, Take, encode_transfer};
use ringway_protocol::{
    HEADER_BYTES, LeaseId, QueueId, QueueOptions, Records, Reply, Request, SpreadOrder, record,
};

/// Rounds that are counted together: each of them has 9 requests on each of 4 connections.
const ROUNDS: u32 = 300;
/// Allocations that a round of one connection may cost: each of the two parts makes a table of keys
/// for the segment that its messages come to when it was empty, as any queue with keys does.
const ALLOCATIONS_PER_ROUND_MAX: u64 = 2;
/// Connections.
const PEERS: usize = 4;
/// Bytes of the lease's id in a transfer: after the header, the length, and the queue's id.
const LEASE_AT: usize = HEADER_BYTES + 8 + 8;
/// Messages of a batch for a spread queue, each with a key of its own.
const KEYS: u32 = 8;

struct Peer {
    client: Client,
    /// Puts a job and takes it.
    work: Vec<u8>,
    /// Puts its result; the lease is written over.
    transfer: Vec<u8>,
    /// Publishes, puts by key, and takes everything that came of it.
    rest: Vec<u8>,
}

impl Peer {
    /// With its own queues, and the requests of a round.
    fn new(mut client: Client, number: usize) -> Self {
        let (mut work, mut transfer, mut rest) = (Vec::new(), Vec::new(), Vec::new());
        let jobs = client.queue_on(number / 2 % 2, &format!("jobs-{number}"));
        let results = client.queue_on(1 - number / 2 % 2, &format!("results-{number}"));
        let topic = format!("topic-{number}");
        let bound = [0, 1].map(|shard| client.queue_on(shard, &format!("bound-{number}")));
        for queue in bound {
            let pattern = Pattern::new(&topic).expect("a valid pattern");
            client.ask(Request::Bind(Binding { queue, pattern }), |_| ());
        }
        let options =
            QueueOptions { spread: 2, spread_order: SpreadOrder::PerKey, ..Default::default() };
        let spread = client.declare(&format!("spread-{number}"), Some(options));
        let mut one = Vec::new();
        record::write(&mut one, &[], &[7; 100]);
        let one = Records::parse(&one, 1).expect("a record");
        let mut keyed = Vec::new();
        for key in 0..KEYS {
            record::write(&mut keyed, &[Attribute::Key(&key.to_le_bytes())], &[8; 100]);
        }
        let keyed = Records::parse(&keyed, KEYS).expect("valid records");
        Request::Put(Put::new(jobs, one)).encode(0, 1, &mut work);
        Request::Take(take(jobs, 100)).encode(0, 2, &mut work);
        let put = Put::new(results, one);
        let all = [Range { first: 0, count: 1 }];
        encode_transfer((jobs, LeaseId::NONE), &all, &put, Tag::new(0, 3), &mut transfer);
        for_good(results).encode(0, 4, &mut rest);
        Request::Publish(Publish { name: &topic, records: one }).encode(0, 5, &mut rest);
        Request::Put(Put::new(spread, keyed)).encode(0, 6, &mut rest);
        bound.iter().for_each(|queue| for_good(*queue).encode(0, 7, &mut rest));
        for_good(spread).encode(0, 8, &mut rest);
        for_good(spread).encode(0, 8, &mut rest);
        Self { client, work, transfer, rest }
    }

    fn round(&mut self) {
        self.client.say(&self.work);
        let mut lease = LeaseId::NONE;
        for _ in 0..2 {
            self.client.read(|reply| match reply {
                Reply::Delivery(delivery) => lease = delivery.lease,
                Reply::Put(_) => {}
                other => panic!("{other:?}"),
            });
        }
        assert_ne!(lease, LeaseId::NONE);
        self.transfer[LEASE_AT..LEASE_AT + 8].copy_from_slice(&lease.0.to_le_bytes());
        self.client.say(&self.transfer);
        self.client.read(|reply| match reply {
            Reply::Transferred(settled, _) => assert_eq!(settled.settled, 1),
            other => panic!("{other:?}"),
        });
        self.client.say(&self.rest);
        let mut delivered = 0;
        for _ in 0..7 {
            self.client.read(|reply| match reply {
                Reply::Delivery(delivery) => delivered += delivery.count(),
                Reply::Put(receipt) => assert_eq!(receipt.count, KEYS),
                Reply::Published(published) => assert_eq!(published.stored, 2),
                other => panic!("{other:?}"),
            });
        }
        assert_eq!(delivered, 1 + 2 + KEYS, "a result, two copies, the keyed messages");
    }
}

/// A take that acknowledges what it brings.
fn for_good(queue: QueueId) -> Request<'static> {
    Request::Take(Take { acknowledged: true, ..take(queue, 100) })
}

#[test]
fn operations_allocate_nothing_after_warm_up() {
    let _alone = alone();
    let plane = plane();
    let client = |number: usize| Client::connect(&plane, number % 2);
    let mut peers: Vec<_> = (0..PEERS).map(|number| Peer::new(client(number), number)).collect();
    let most = u64::from(ROUNDS) * PEERS as u64 * ALLOCATIONS_PER_ROUND_MAX;
    expect_clean(most, || {
        (0..ROUNDS).for_each(|_| peers.iter_mut().for_each(Peer::round));
    });
}
