//! Pushed messages and held puts, where large numbers or memory matter. The rules themselves are
//! cases in `tests/cases/queue`.

use ringway_protocol::request::{Put, Subscribe, Take};
use ringway_protocol::{
    Code, FullPolicy, GroupId, QueueId, QueueOptions, Records, Rejection, SubscriptionId,
};
use ringway_queue::limits::HELD_PUTS_MAX;
use ringway_queue::origin::Origin;
use ringway_queue::{Admission, Answer, Asked, Store, StoreConfig, Stored, Taken};

use crate::support::{at, figure, purge, record_of, settle};

/// A store, and buffers for its answers.
struct Fixture {
    store: Store,
    taken: Taken,
    stored: Stored,
}

fn client(peer: u64) -> Origin {
    Origin { request: 7, ..Origin::of_server(1, peer) }
}

fn subscribe(queue: QueueId, messages: u32) -> Subscribe {
    let group = GroupId::DEFAULT;
    Subscribe { queue, group, messages, bytes: 0, batch_max: 0, lease_ms: 0, rate: 0 }
}

impl Fixture {
    fn new() -> Self {
        let store = Store::new(StoreConfig {
            partition: 3,
            defaults: QueueOptions::default(),
            queues_max: 10,
            leases_max: 1_000,
            waits_max: 10,
            seed: 1,
        });
        Self { store, taken: Taken::new(), stored: Stored::new() }
    }

    /// Declares a queue that holds puts when it is full.
    fn declare_holding(&mut self, options: QueueOptions) -> QueueId {
        let options = QueueOptions { full_policy: FullPolicy::Hold, ..options };
        self.store.declare("q", Some(options)).expect("valid options").0
    }

    fn put_by(
        &mut self,
        peer: u64,
        queue: QueueId,
        payloads: &[Vec<u8>],
    ) -> Result<Admission, Rejection> {
        let bytes: Vec<u8> = payloads.iter().flat_map(|payload| record_of(payload)).collect();
        let records = Records::parse(&bytes, payloads.len() as u32).expect("valid records");
        self.store.put(&Put::new(queue, records), client(peer), at(0), &mut self.stored)
    }

    fn answer(&mut self) -> Option<Answer> {
        self.store.next_answer(at(0), &mut self.taken, &mut self.stored)
    }

    fn figure(&self, queue: QueueId, column: &str) -> u64 {
        figure(&self.store.stat(queue, at(0)).expect("the queue is there"), column)
    }
}

#[test]
fn held_puts_are_limited_for_each_connection_and_for_the_shard() {
    let mut fixture = Fixture::new();
    let queue =
        fixture.declare_holding(QueueOptions { messages_max: 8, ..QueueOptions::default() });
    let batch = vec![vec![7; 60_000]; 8];
    let bytes = batch.iter().map(|payload| record_of(payload).len() as u64).sum::<u64>();
    assert_eq!(fixture.put_by(0, queue, &batch), Ok(Admission::Stored));
    let mut held = 0;
    for peer in 1..30 {
        let mut of_peer = 0;
        while fixture.put_by(peer, queue, &batch).is_ok() {
            of_peer += bytes;
        }
        assert!(of_peer <= 4 << 20, "{of_peer} bytes for one");
        assert!(held > 0 || of_peer + bytes > 4 << 20, "the connection reaches its limit");
        held += of_peer;
    }
    assert!(held <= 64 << 20 && held + bytes > 64 << 20, "{held} bytes for all");
    assert_eq!(fixture.figure(queue, "held_put_bytes"), held);
    assert_eq!(fixture.figure(queue, "held_puts"), held / bytes);
    let refused = fixture.put_by(99, queue, &batch).map_err(|why| why.code);
    assert_eq!(refused, Err(Code::QueueFull));
    // A closed connection makes room in both limits.
    fixture.store.forget(1, 1, at(0));
    assert_eq!(fixture.put_by(99, queue, &batch), Ok(Admission::Held));
    for peer in 2..100 {
        fixture.store.forget(1, peer, at(0));
    }
    assert_eq!(
        (fixture.figure(queue, "held_puts"), fixture.figure(queue, "held_put_bytes")),
        (0, 0)
    );
    assert_eq!(fixture.figure(queue, "puts"), 8);
    assert!(fixture.answer().is_none());
}

#[test]
fn a_shard_holds_a_limited_number_of_puts() {
    let mut fixture = Fixture::new();
    let queue =
        fixture.declare_holding(QueueOptions { messages_max: 1, ..QueueOptions::default() });
    let message = [vec![7]];
    assert_eq!(fixture.put_by(0, queue, &message), Ok(Admission::Stored));
    for number in 0..HELD_PUTS_MAX as u64 {
        assert_eq!(fixture.put_by(1 + number % 10, queue, &message), Ok(Admission::Held));
    }
    let refused = fixture.put_by(99, queue, &message).map_err(|why| why.code);
    assert_eq!(refused, Err(Code::QueueFull));
}

#[test]
fn a_put_that_may_not_wait_does_not_overtake_held_puts() {
    let mut fixture = Fixture::new();
    let queue =
        fixture.declare_holding(QueueOptions { messages_max: 2, ..QueueOptions::default() });
    assert_eq!(fixture.put_by(1, queue, &[vec![1]]), Ok(Admission::Stored));
    assert_eq!(fixture.put_by(1, queue, &[vec![2], vec![3]]), Ok(Admission::Held));
    // There is room for this message.
    let record = record_of(&[4]);
    let put = Put::new(queue, Records::parse(&record, 1).expect("a valid record"));
    let refused =
        fixture.store.put_at_once(&put, at(0), &mut fixture.stored).map_err(|why| why.code);
    assert_eq!(refused, Err(Code::QueueFull));
    assert_eq!(fixture.figure(queue, "refused"), 1);
    purge(&mut fixture.store, queue, at(0)).expect("the queue is there");
    let answer = fixture.answer().expect("there is room");
    assert!(matches!((answer.asked, answer.outcome), (Asked::Put, Ok(()))), "{answer:?}");
    assert_eq!((fixture.stored.first_sequence(), fixture.stored.count()), (1, 2));
}

#[test]
fn messages_that_are_still_being_sent_need_no_room_in_their_queue() {
    let mut fixture = Fixture::new();
    let queue =
        fixture.declare_holding(QueueOptions { bytes_max: 1 << 20, ..QueueOptions::default() });
    while fixture.put_by(1, queue, &[vec![7; 10_000]]) == Ok(Admission::Stored) {}
    // All messages are taken and acknowledged at once, and are being sent.
    let take = Take {
        queue,
        messages_max: 4096,
        bytes_max: 0,
        wait_ms: 0,
        lease_ms: 0,
        group: GroupId::DEFAULT,
        acknowledged: true,
    };
    let mut sending = Vec::new();
    while fixture.figure(queue, "ready") > 0 {
        fixture.store.take(&take, at(0), &mut fixture.taken).expect("the queue is there");
        sending.extend(fixture.taken.runs.drain(..).map(|run| run.slice));
    }
    assert_eq!((fixture.figure(queue, "messages"), fixture.figure(queue, "held_puts")), (0, 1));
    assert!(fixture.figure(queue, "held_bytes") > 1 << 19, "the sends still use the memory");
    let answer = fixture.answer().expect("acknowledged messages do not count");
    assert!(answer.outcome.is_ok(), "{answer:?}");
    drop(sending);
}

#[test]
fn nothing_is_pushed_to_a_connection_that_reads_too_slowly() {
    let mut fixture = Fixture::new();
    let queue = fixture.store.declare("q", None).expect("a valid name").0;
    for peer in [1, 2] {
        fixture.store.subscribe(&subscribe(queue, 4), client(peer), at(0)).expect("room for it");
    }
    fixture.store.set_behind(1, 1, true);
    let messages: Vec<_> = (0..8).map(|number| vec![number]).collect();
    fixture.put_by(3, queue, &messages).expect("room for it");
    let pushed = |answer: Option<Answer>| answer.map(|answer| answer.origin.peer);
    assert_eq!(pushed(fixture.answer()), Some(2));
    assert_eq!(fixture.taken.count, 4, "the other connection gets its full credit");
    assert_eq!(pushed(fixture.answer()), None);
    // The connection has read its data, and gets no more than its credit.
    fixture.store.set_behind(1, 1, false);
    assert_eq!(pushed(fixture.answer()), Some(1));
    assert_eq!(fixture.taken.count, 4);
    assert_eq!(pushed(fixture.answer()), None);
    fixture.store.set_behind(1, 9, true);
}

#[test]
fn a_subscription_id_is_used_once_and_valid_only_for_its_connection() {
    let mut fixture = Fixture::new();
    let queue = fixture.store.declare("q", None).expect("a valid name").0;
    let other = fixture.store.declare("r", None).expect("a valid name").0;
    let first = fixture.store.subscribe(&subscribe(queue, 4), client(1), at(0)).expect("room");
    assert_eq!(first.partition(), 3);
    let mut end = |queue, id, peer| {
        let ended = fixture.store.unsubscribe(queue, id, client(peer), at(0));
        ended.map_err(|why| why.code)
    };
    assert_eq!(end(other, first, 1), Err(Code::NoSuchLease));
    assert_eq!(end(queue, first, 2), Err(Code::NoSuchLease));
    assert_eq!(end(queue, SubscriptionId::new(1, 3, 9), 1), Err(Code::NoSuchLease));
    assert_eq!(end(queue, first, 1), Ok((0, 256 << 10)));
    assert_eq!(end(queue, first, 1), Err(Code::NoSuchLease));
    let second = fixture.store.subscribe(&subscribe(queue, 4), client(1), at(0)).expect("room");
    assert!(second != first, "an id is used only once");
    assert_eq!(fixture.figure(queue, "subscriptions"), 1);
}

/// Each consumer gets the same number of messages, in deliveries that are as large as possible.
#[test]
fn ready_messages_are_divided_evenly_and_in_large_deliveries() {
    for (consumers, batch) in [(1, 256), (2, 256), (7, 256), (50, 256), (50, 10)] {
        let mut fixture = Fixture::new();
        let queue = fixture.store.declare("q", None).expect("a valid name").0;
        for peer in 0..consumers {
            let wanted = subscribe(queue, 65_536);
            fixture.store.subscribe(&wanted, client(peer), at(0)).expect("room for it");
        }
        let mut got = vec![0_u64; consumers as usize];
        let (mut deliveries, mut room) = (0, Vec::new());
        for _ in 0..100 {
            fixture.put_by(99, queue, &vec![vec![1]; batch]).expect("room for it");
            while let Some(answer) = fixture.answer() {
                got[answer.origin.peer as usize] += u64::from(fixture.taken.count);
                deliveries += 1;
                let all = [(0, fixture.taken.count)];
                let settled = settle(queue, fixture.taken.lease, &all, &mut room);
                fixture.store.ack(&settled, at(0), &mut Vec::new()).expect("it is leased");
            }
        }
        let (least, most) = (got.iter().min(), got.iter().max());
        let apart = most.zip(least).map_or(0, |(most, least)| most - least);
        let uneven = !(batch as u64).is_multiple_of(consumers);
        assert!(apart <= 100 * u64::from(uneven), "{got:?}");
        let one_each = 100 * consumers.min(batch as u64);
        assert_eq!(deliveries, one_each, "{consumers} consumers, batches of {batch}");
    }
}
