//! Put, take or push, and acknowledgement need no allocation of their own: 50 connections, half of
//! them to queues of the other shard, and some of them with subscriptions.

use crate::{Client, alone, expect_clean, plane, sum, take};
use ringway_protocol::Tag;
use ringway_protocol::request::{Put, Range, Subscribe, encode_settle};
use ringway_protocol::{GroupId, HEADER_BYTES, Kind, LeaseId, Records, Reply, Request, record};

const CONNECTIONS: usize = 50;
/// Rounds that are counted together: 75,000 requests.
const ROUNDS: u32 = 500;
/// Allocations in the same time that belong to no request: a segment notes each millisecond in
/// which it got messages, and on a slow host it lasts longer than any segment before it.
const GROWTH_MAX: u64 = 100;
/// Messages of a request, by connection: one, a run that is copied into the reply, one that is
/// pinned.
const BATCHES: [u32; 3] = [1, 16, 64];
/// One of so many connections has its messages pushed.
const PUSHED: usize = 3;
/// Bytes of the lease's id in the body of an acknowledgement, after the queue's.
const LEASE_AT: usize = HEADER_BYTES + 8;

/// A connection with a queue of its own. In each round it acknowledges what the round before
/// delivered, puts a batch and takes it, or has it pushed.
struct Peer {
    client: Client,
    batch: u32,
    /// An acknowledgement, whose lease is written over, a put, and a take if nothing is pushed.
    requests: Vec<u8>,
    acknowledgement_bytes: usize,
}

impl Peer {
    /// With a queue of its own on that shard, and the requests of a round.
    fn new(mut client: Client, number: usize, shard: usize) -> Self {
        let batch = BATCHES[number % BATCHES.len()];
        let queue = client.queue_on(shard, &format!("queue-{number}"));
        let mut requests = Vec::new();
        let all = [Range { first: 0, count: batch }];
        encode_settle(Kind::Ack, (queue, LeaseId::NONE), &all, Tag::new(0, 1), &mut requests);
        let acknowledgement_bytes = requests.len();
        let mut records = Vec::new();
        (0..batch).for_each(|_| record::write(&mut records, &[], &[7; 100]));
        let records = Records::parse(&records, batch).expect("valid records");
        Request::Put(Put::new(queue, records)).encode(0, 2, &mut requests);
        if (number / 4).is_multiple_of(PUSHED) {
            let credit = Subscribe {
                queue,
                group: GroupId::DEFAULT,
                messages: batch,
                bytes: 0,
                batch_max: 0,
                lease_ms: 0,
                rate: 0,
            };
            client.ask(Request::Subscribe(credit), |reply| {
                assert!(matches!(reply, Reply::Subscribed { .. }), "{reply:?}");
            });
        } else {
            Request::Take(take(queue, batch)).encode(0, 3, &mut requests);
        }
        Self { client, batch, requests, acknowledgement_bytes }
    }

    fn send(&mut self, is_first: bool) {
        let from = if is_first { self.acknowledgement_bytes } else { 0 };
        self.client.say(&self.requests[from..]);
    }

    /// Reads the replies of a round and notes the lease for the next one.
    fn collect(&mut self, is_first: bool) {
        let batch = self.batch;
        if !is_first {
            self.client.read(|reply| match reply {
                Reply::Settled(settled, _) => assert_eq!(settled.settled, batch),
                other => panic!("{other:?}"),
            });
        }
        self.client.read(|reply| assert!(matches!(reply, Reply::Put(_)), "{reply:?}"));
        let lease = self.client.read(|reply| match reply {
            Reply::Delivery(delivery) => {
                assert_eq!(delivery.count(), batch);
                delivery.lease
            }
            other => panic!("{other:?}"),
        });
        self.requests[LEASE_AT..LEASE_AT + 8].copy_from_slice(&lease.0.to_le_bytes());
    }
}

#[test]
fn put_take_and_ack_allocate_nothing_of_their_own_after_warm_up() {
    let _alone = alone();
    let plane = plane();
    let mut peers: Vec<Peer> = (0..CONNECTIONS)
        .map(|number| {
            let client = Client::connect(&plane, number % 2);
            Peer::new(client, number, number / 2 % 2)
        })
        .collect();
    let handoffs = || sum(&plane, |stats| stats.handoffs_out.get());
    let mut is_first = true;
    expect_clean(GROWTH_MAX, || {
        let before = handoffs();
        for _ in 0..ROUNDS {
            peers.iter_mut().for_each(|peer| peer.send(is_first));
            peers.iter_mut().for_each(|peer| peer.collect(is_first));
            is_first = false;
        }
        assert!(handoffs() - before >= u64::from(ROUNDS), "requests crossed");
    });
}
