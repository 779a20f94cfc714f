//! Requests about single messages that arrive together are served as one batch, which clients must
//! not notice.

use crate::peer::{Peer, Received, batch, name_on, plane, routes, take};
use ringway_protocol::Tag;
use ringway_protocol::request::{Put, Range, Take, encode_settle};
use ringway_protocol::{
    Attribute, Code, FullPolicy, Kind, LeaseId, PriorityOrder, QueueId, QueueOptions, Records,
    Reply, Request, record,
};
use ringway_shards::plane::Plane;

/// The sequence of a put after that of the first one, or the code of its refusal.
type Outcome = Result<u64, Code>;

/// How requests reach their queue.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Way {
    /// Each after the reply to the one before.
    Alone,
    /// In one write to the queue's shard.
    Together,
    /// In one write to another shard.
    Forwarded,
}

/// Starts a plane with a queue on its first shard.
fn start(options: QueueOptions, way: Way) -> (Plane, Peer, QueueId) {
    let (plane, name) = (plane(2), &name_on(0, 2, "jobs"));
    let mut peer = Peer::connect(routes(&plane)[usize::from(way == Way::Forwarded)]);
    let declared = peer.ask(Request::Declare { name, options: Some(options) });
    let Reply::Declared { queue, .. } = declared.reply() else { panic!("{declared:?}") };
    (plane, peer, queue)
}

/// Puts messages of many lengths to a new queue, and now and then one to another queue. Returns the
/// outcomes, and what the queue holds afterwards.
fn outcomes(options: QueueOptions, way: Way) -> (Vec<Outcome>, Vec<Vec<u8>>) {
    let (_plane, mut peer, queue) = start(options, way);
    let (other, first) = (peer.declare(&name_on(0, 2, "other")), peer.put(queue, &[b"first"]));
    let (mut bytes, mut replies) = (Vec::new(), Vec::new());
    for number in 0..600_u32 {
        let length = if number % 97 == 96 { 2_000 } else { number as usize % 50 };
        let record = batch(&[&vec![number as u8; length]]);
        let records = Records::parse(&record, 1).expect("a record");
        let to = if number % 211 == 210 { other } else { queue };
        Request::Put(Put::new(to, records)).encode(number % 3, number, &mut bytes);
        if way == Way::Alone {
            peer.say(&std::mem::take(&mut bytes));
            replies.push(peer.next());
        }
    }
    peer.say(&bytes);
    replies.extend((replies.len()..600).map(|_| peer.next()));
    let mut outcomes = Vec::new();
    for (number, received) in (0..).zip(replies) {
        assert_eq!((received.header.stream, received.header.request), (number % 3, number));
        outcomes.push(match received.reply() {
            Reply::Put(receipt) if receipt.count == 1 => {
                Ok(receipt.first_sequence.wrapping_sub(first))
            }
            _ => Err(received.code()),
        });
    }
    (outcomes, peer.drain(queue))
}

#[test]
fn puts_have_the_same_results_together_as_one_after_the_other() {
    let usual = QueueOptions::default();
    let drops = QueueOptions { full_policy: FullPolicy::DropOldest, ..usual };
    for (options, is_refused) in [
        (usual, false),
        (QueueOptions { messages_max: 150, ..usual }, true),
        (QueueOptions { messages_max: 150, ..drops }, false),
        (QueueOptions { ttl_ms: 600_000, dedup_ms: 600_000, ..usual }, false),
    ] {
        let alone = outcomes(options, Way::Alone);
        assert_eq!(alone.0.contains(&Err(Code::QueueFull)), is_refused, "{options:?}");
        for way in [Way::Together, Way::Forwarded] {
            assert!(outcomes(options, way) == alone, "{way:?} {options:?}");
        }
    }
}

/// Sends frames in one write, or each after the reply to the one before. Returns the replies.
fn exchange(peer: &mut Peer, frames: &[Vec<u8>], way: Way) -> Vec<Received> {
    let mut replies = Vec::new();
    for frames in frames.chunks(if way == Way::Alone { 1 } else { frames.len() }) {
        peer.say(&frames.concat());
        replies.extend(frames.iter().map(|_| peer.next()));
    }
    replies
}

/// Takes more messages than a queue has, and acknowledges them. Returns all that the client learns,
/// except for ids.
fn consumed(options: QueueOptions, acknowledged: bool, way: Way) -> Vec<String> {
    let (_plane, mut peer, queue) = start(options, way);
    let first = peer.put(queue, &[b"returned"]);
    let returned = peer.take(queue, 1).lease;
    peer.nack(queue, returned, 1, 0);
    for number in 0..500 {
        let length = if number % 97 == 96 { 20_000 } else { number % 150 };
        peer.put(queue, &[&vec![number as u8; length]]);
    }
    let mut frames = vec![Vec::new(); 520];
    for (number, frame) in (0..).zip(&mut frames) {
        let (count, lease_ms) = (1 + u32::from(number % 101 == 100), number / 200 * 600_000);
        let take = Take { acknowledged, lease_ms, ..take(queue, count) };
        Request::Take(take).encode(number % 3, number, frame);
    }
    let (mut seen, mut leases) = (Vec::new(), Vec::new());
    for received in exchange(&mut peer, &frames, way) {
        let Reply::Delivery(it) = received.reply() else { panic!("{received:?}") };
        let runs =
            Vec::from_iter(it.runs().map(|run| (run.first_sequence - first, run.deliveries)));
        seen.push(format!("{:?}", (received.header, it.lease_ms, it.dropped, runs, it.records)));
        leases.push(it.lease);
    }
    leases[20..60].reverse();
    (leases[70], leases[80], leases[90]) = (leases[69], returned, LeaseId(u64::MAX));
    for ((number, frame), lease) in (0..).zip(&mut frames).zip(leases) {
        frame.clear();
        let ranges = [Range { first: 0, count: 1 }];
        encode_settle(Kind::Ack, (queue, lease), &ranges, Tag::new(number % 3, number), frame);
    }
    seen.extend(exchange(&mut peer, &frames, way).iter().map(|it| format!("{it:?}")));
    let stat = peer.ask(Request::Stat { queue: Some(queue) });
    seen.push(format!("{:?}", ["ready", "leased", "takes", "acks"].map(|it| stat.figure(it))));
    seen
}

#[test]
fn takes_and_acknowledgements_have_the_same_results_together_as_one_after_the_other() {
    let usual = QueueOptions { lease_ms: 300_000, ..QueueOptions::default() };
    let drops = QueueOptions { messages_max: 300, full_policy: FullPolicy::DropOldest, ..usual };
    for options in [usual, drops, QueueOptions { ttl_ms: 600_000, ..usual }] {
        for acknowledged in [false, true] {
            let alone = consumed(options, acknowledged, Way::Alone);
            for way in [Way::Together, Way::Forwarded] {
                let both = alone.iter().zip(consumed(options, acknowledged, way));
                both.for_each(|(alone, together)| assert_eq!(*alone, together, "{way:?}"));
            }
        }
    }
}

/// Returns a record with some of the attributes that the bits of `features` allow.
fn random_record(features: u32, random: &mut impl FnMut(u64) -> u8) -> Vec<u8> {
    let is_used = [8, 8, 8, 8, 2, 2].map(|one_in| random(one_in) > 0);
    let is_used = |bit: &usize| features >> bit & 1 == 1 && is_used[*bit];
    let priority = random(3) * u8::from(is_used(&3));
    let [key, tenant, id, repeat] =
        [20, 5, 200, 200].map(|count| [b'a' + random(count) % 26, b'a' + random(count) / 26]);
    // A key has no order between priorities, so each has only one.
    let key = [key[0], priority];
    let header = |name, value| Attribute::Header { name, value };
    let all = [
        Attribute::Key(&key),
        header(record::TENANT, &tenant[..1]),
        header(record::ID, &id),
        Attribute::Priority(priority),
        Attribute::DeduplicationId(&repeat),
        Attribute::DelayMs(600_000),
    ];
    let attributes = Vec::from_iter((0..6).filter(is_used).map(|bit| all[bit]));
    let mut bytes = Vec::new();
    record::write(&mut bytes, &attributes, &vec![random(200); random(100).into()]);
    bytes
}

/// Puts, takes and acknowledges messages with attributes in rounds. Returns the replies without
/// their leases, and with sequences that count from the first one of their priority.
fn with_attributes(features: u32, priority: PriorityOrder, way: Way) -> Vec<String> {
    let options =
        QueueOptions { lease_ms: 300_000, dedup_ms: 600_000, priority, ..QueueOptions::default() };
    let (_plane, mut peer, queue) = start(options, way);
    let first = peer.put(queue, &[b"first"]);
    let shown = |sequence: u64| (sequence >> 60, (sequence & ((1 << 52) - 1)) - first);
    let (mut state, mut seen) = (u64::from(features), Vec::new());
    let mut random = |count| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        ((state >> 33) % count) as u8
    };
    let frame = |request: Request<'_>| {
        let mut frame = Vec::new();
        request.encode(0, 1, &mut frame);
        frame
    };
    for _ in 0..4 {
        let puts = Vec::from_iter((0..60).map(|_| {
            let record = random_record(features, &mut random);
            frame(Request::Put(Put::new(queue, Records::parse(&record, 1).expect("a record"))))
        }));
        for received in exchange(&mut peer, &puts, way) {
            seen.push(match received.reply() {
                Reply::Put(it) => {
                    let outcomes = Vec::from_iter(it.runs().map(|run| run.outcome));
                    format!("{:?} {outcomes:?} {:?}", shown(it.first_sequence), received.header)
                }
                other => format!("{other:?}"),
            });
        }
        let mut settlements = Vec::new();
        for received in exchange(&mut peer, &vec![frame(Request::Take(take(queue, 1))); 50], way) {
            let Reply::Delivery(it) = received.reply() else { panic!("{received:?}") };
            for run in it.runs() {
                seen.push(format!("{:?}", (shown(run.first_sequence), run.deliveries, it.records)));
                let (kind, mut frame) =
                    (if random(9) == 0 { Kind::Nack } else { Kind::Ack }, Vec::new());
                encode_settle(
                    kind,
                    (queue, it.lease),
                    &[Range { first: 0, count: 1 }],
                    Tag::new(0, 1),
                    &mut frame,
                );
                settlements.push(frame);
            }
        }
        seen.extend(exchange(&mut peer, &settlements, way).iter().map(|it| format!("{it:?}")));
    }
    let stat = peer.ask(Request::Stat { queue: Some(queue) });
    let figures =
        ["ready", "blocked", "scheduled", "duplicates", "refused", "redeliveries", "acks"];
    seen.push(format!("{:?}", figures.map(|it| stat.figure(it))));
    seen
}

#[test]
fn messages_with_attributes_have_the_same_results_together_as_one_after_the_other() {
    let each = (0..6).map(|bit| 1 << bit);
    for features in each.chain([0b11, 0b110, 0b1001, 0b1010, 0b1011, 0b11_0100, 0b11_1111]) {
        let priority = [PriorityOrder::Weighted, PriorityOrder::Strict][features as usize % 2];
        let alone = with_attributes(features, priority, Way::Alone);
        for way in [Way::Together, Way::Forwarded] {
            let both = alone.iter().zip(with_attributes(features, priority, way));
            both.for_each(|(alone, together)| assert_eq!(*alone, together, "{features:b} {way:?}"));
        }
    }
}

/// The rounds together exceed the limits of a connection, so each has to release its promises.
#[test]
fn the_takes_of_a_forwarded_series_wait_if_messages_are_missing() {
    let (_plane, mut peer, queue) = start(QueueOptions::default(), Way::Forwarded);
    let (mut bytes, record) = (Vec::new(), batch(&[b"late"]));
    let put = Put::new(queue, Records::parse(&record, 1).expect("a record"));
    let waiting = Take { wait_ms: 60_000, ..take(queue, 1) };
    (0..30).for_each(|number| Request::Take(waiting).encode(1, number, &mut bytes));
    (0..10).for_each(|number| Request::Put(put).encode(2, number, &mut bytes));
    for _ in 0..50 {
        peer.put(queue, &[&b"early"[..]; 20]);
        peer.say(&bytes);
        let mut replies = Vec::from_iter((0..40).map(|_| peer.next()));
        replies.retain(|reply| reply.header.stream == 1);
        let payloads = Vec::from_iter(replies.iter().flat_map(|it| it.delivered().payloads));
        assert_eq!(payloads, [vec![&b"early"[..]; 20], vec![b"late"; 10]].concat());
    }
}

#[test]
fn a_forwarded_series_may_exceed_the_requests_in_flight() {
    let (_plane, mut peer, queue) = start(QueueOptions::default(), Way::Forwarded);
    let (mut frames, record) = (vec![Vec::new(); 5_000], batch(&[b""]));
    let put = Put::new(queue, Records::parse(&record, 1).expect("a record"));
    (0..).zip(&mut frames).for_each(|(number, frame)| Request::Put(put).encode(0, number, frame));
    for (number, reply) in (0..).zip(exchange(&mut peer, &frames, Way::Forwarded)) {
        assert_eq!((reply.header.request, reply.code()), (number, Code::Ok));
    }
    assert_eq!(peer.ask(Request::Stat { queue: Some(queue) }).figure("ready"), 5_000);
}

#[test]
fn a_producer_that_waits_for_new_pages_gets_all_replies_in_order() {
    const PUTS: u32 = 1_000;
    let plane = plane(1);
    let [mut producer, mut other] = [(); 2].map(|()| Peer::connect(plane.address()));
    let (queue, record) = (producer.declare("grows"), batch(&[&[7; 60_000]]));
    let put = Put::new(queue, Records::parse(&record, 1).expect("a record"));
    let mut numbers = Vec::new();
    for _ in 0..PUTS {
        numbers.push(producer.send(Request::Put(put)));
        assert_eq!(other.ask(Request::Ping).code(), Code::Ok);
    }
    producer.socket.shutdown(std::net::Shutdown::Write).expect("it is connected");
    for number in numbers {
        let reply = producer.next();
        assert_eq!((reply.header.request, reply.code()), (number, Code::Ok));
    }
    assert_eq!(other.ask(Request::Stat { queue: Some(queue) }).figure("ready"), u64::from(PUTS));
}
