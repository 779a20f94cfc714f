//! Subscriptions to queues that are spread.

use crate::peer::{Delivered, Peer, Received, plane, routes, subscribe};
use crate::spread::{declare, figure, peers};
use crate::waiting::{until, within};
use ringway_protocol::Tag;
use ringway_protocol::frame::REPLY;
use ringway_protocol::request::{Credit, Subscribe};
use ringway_protocol::{Code, Kind, QueueId, Reply, Request, SpreadOrder, SubscriptionId};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Subscribes, and returns the subscription and the number of the request.
fn subscribed(peer: &mut Peer, subscribe: Subscribe) -> (SubscriptionId, u32) {
    let received = peer.ask(Request::Subscribe(subscribe));
    let Reply::Subscribed { subscription } = received.reply() else { panic!("{received:?}") };
    (subscription, received.header.request)
}

/// A delivery of a subscription.
fn pushed(received: &Received, request: u32) -> Vec<Vec<u8>> {
    assert_eq!(
        (received.header.kind, received.header.request),
        (Kind::Take as u8 | REPLY, request)
    );
    received.delivered().payloads
}

#[test]
fn what_any_part_gets_is_pushed() {
    let plane = plane(3);
    let mut peers = peers(&plane);
    let queue = declare(&mut peers[0], "pushed", 2, SpreadOrder::Relaxed);
    for route in routes(&plane) {
        let mut consumer = Peer::connect(route);
        let (subscription, request) = subscribed(&mut consumer, subscribe(queue, 64));
        for round in 0..3 {
            for (number, peer) in peers.iter_mut().enumerate() {
                peer.put(queue, &[&[round, number as u8]]);
                let received = consumer.next();
                assert_eq!(pushed(&received, request), [vec![round, number as u8]]);
                let lease = received.delivered().lease;
                assert_eq!(consumer.ack(queue, lease, 1), (1, 0, 0));
            }
        }
        assert_eq!(figure(&mut peers[1], queue, "subscriptions"), 2, "one on each part");
        let ended = consumer.ask(Request::Unsubscribe { queue, subscription });
        assert!(matches!(ended.reply(), Reply::Unsubscribed(0)), "{ended:?}");
        assert_eq!(figure(&mut peers[2], queue, "subscriptions"), 0);
        let again = consumer.ask(Request::Unsubscribe { queue, subscription });
        assert_eq!(again.code(), Code::NoSuchLease);
    }
}

/// Receives the deliveries of a subscription, and passes over other replies.
fn receive(consumer: &mut Peer, request: u32, mut messages: usize) -> Vec<Delivered> {
    let mut deliveries = Vec::new();
    while messages > 0 {
        let received = consumer.next();
        if received.header.request == request {
            messages = messages.checked_sub(pushed(&received, request).len()).expect("no more");
            deliveries.push(received.delivered());
        }
    }
    deliveries
}

fn acknowledge(peer: &mut Peer, queue: QueueId, deliveries: &[Delivered]) {
    for Delivered { lease, payloads, .. } in deliveries {
        assert_eq!(peer.ack(queue, *lease, payloads.len() as u32).0 as usize, payloads.len());
    }
}

#[test]
fn credit_goes_to_the_parts_with_messages_and_is_never_exceeded() {
    let plane = plane(12);
    let mut peers = peers(&plane);
    for (credit, busy) in [(1, 1), (1, 12), (5, 1), (5, 7), (24, 1), (24, 2), (100, 12)] {
        let queue = declare(&mut peers[0], &format!("q{credit}-{busy}"), 12, SpreadOrder::Relaxed);
        let mut consumer = Peer::connect(plane.address());
        let (subscription, request) = subscribed(&mut consumer, subscribe(queue, credit));
        for (number, peer) in peers.iter_mut().enumerate().take(busy) {
            peer.put(queue, &[&[number as u8][..]; 4_000]);
        }
        // Each part gets its turn long before another one is empty.
        let (mut parts, mut rounds) = (BTreeSet::new(), 0);
        while parts.len() < busy || rounds < 2 {
            let held = receive(&mut consumer, request, credit as usize);
            assert_eq!(figure(&mut peers[0], queue, "leased"), u64::from(credit));
            parts.extend(held.iter().map(|delivery| delivery.payloads[0][0]));
            acknowledge(&mut peers[1], queue, &held);
            rounds += 1;
            assert!(rounds < 1_000, "{credit} {busy}: only {parts:?}");
        }
        consumer.send(Request::Credit(Credit {
            queue,
            subscription,
            messages: credit + 3,
            bytes: 0,
        }));
        receive(&mut consumer, request, credit as usize + 3);
        let number = consumer.send(Request::Unsubscribe { queue, subscription });
        let ended =
            std::iter::repeat_with(|| consumer.next()).find(|it| it.header.request == number);
        let ended = ended.expect("a reply");
        assert!(matches!(ended.reply(), Reply::Unsubscribed(it) if it == u64::from(credit) + 3));
    }
}

#[test]
fn a_message_reaches_the_one_free_consumer_wherever_its_credit_is() {
    let plane = plane(4);
    let mut peers = peers(&plane);
    let queue = declare(&mut peers[0], "workers", 4, SpreadOrder::Relaxed);
    let mut busy = Vec::new();
    for round in 0..12 {
        let mut consumer = Peer::connect(routes(&plane)[round % 4]);
        let (_, request) = subscribed(&mut consumer, subscribe(queue, 1));
        for step in 0..5 {
            peers[(round + step * 3) % 4].put(queue, &[b"job"]);
            let held = receive(&mut consumer, request, 1);
            if step < 4 {
                acknowledge(&mut peers[0], queue, &held);
            }
        }
        busy.push(consumer);
    }
    assert_eq!(figure(&mut peers[0], queue, "leased"), 12);
}

#[test]
fn the_credit_in_bytes_follows_the_messages_too() {
    let plane = plane(4);
    let mut peers = peers(&plane);
    let queue = declare(&mut peers[0], "bytes", 4, SpreadOrder::Relaxed);
    peers[2].put(queue, &[&[0; 9_990][..]; 50]);
    let mut consumer = Peer::connect(plane.address());
    subscribed(&mut consumer, Subscribe { bytes: 200_000, ..subscribe(queue, 1_000) });
    until("the credit is used", || figure(&mut peers[0], queue, "leased") >= 20);
    assert!(figure(&mut peers[0], queue, "leased") <= 21, "one message may exceed it");
}

#[test]
fn a_subscription_ends_with_its_connection_and_with_its_queue() {
    let plane = plane(2);
    let mut peers = peers(&plane);
    let queue = declare(&mut peers[0], "ends", 2, SpreadOrder::Relaxed);
    for route in routes(&plane) {
        let mut gone = Peer::connect(route);
        subscribed(&mut gone, subscribe(queue, 8));
        for peer in &mut peers {
            peer.put(queue, &[b"message"]);
        }
        gone.next();
        gone.next();
        drop(gone);
        within("its messages come back", Duration::from_secs(20), || {
            figure(&mut peers[0], queue, "ready") >= 2
        });
        assert_eq!(figure(&mut peers[0], queue, "subscriptions"), 0);
        for peer in &mut peers {
            assert_eq!(peer.drain(queue).len(), 1);
        }
    }
    let (_, request) = subscribed(&mut peers[1], subscribe(queue, 8));
    let deleted = peers[0].ask(Request::Delete { queue });
    assert!(matches!(deleted.reply(), Reply::Removed(0)), "{deleted:?}");
    let last = peers[1].next();
    assert_eq!((last.header.request, last.code()), (request, Code::NoSuchQueue));
    assert_eq!(last.header.kind, Kind::Subscribe as u8 | REPLY);
    // Nothing else comes of it, and its connection is served.
    let pong = peers[1].ask(Request::Ping);
    assert!(matches!(pong.reply(), Reply::Pong), "{pong:?}");
    let late = peers[1].ask(Request::Subscribe(subscribe(queue, 8)));
    assert_eq!(late.code(), Code::NoSuchQueue);
}

#[test]
fn many_subscriptions_share_what_comes() {
    const EACH: u32 = 400;
    let plane = plane(3);
    let queue = declare(&mut Peer::connect(plane.address()), "shared", 3, SpreadOrder::Relaxed);
    let addresses = &routes(&plane);
    let seen = std::thread::scope(|scope| {
        let consumers: Vec<_> = (0..4)
            .map(|number| {
                scope.spawn(move || {
                    let mut peer = Peer::connect(addresses[number % 3]);
                    let (_, request) = subscribed(&mut peer, subscribe(queue, 30));
                    let mut seen = Vec::new();
                    // A message that says so ends the consumer.
                    loop {
                        let received = peer.next();
                        if received.header.request != request {
                            continue;
                        }
                        let delivered = received.delivered();
                        let count = delivered.payloads.len() as u32;
                        let is_last = delivered.payloads.iter().any(Vec::is_empty);
                        seen.extend(delivered.payloads);
                        let (mut bytes, all) = (Vec::new(), [(0, count)]);
                        let all = all.map(|(first, count)| ringway_protocol::request::Range {
                            first,
                            count,
                        });
                        let lease = (queue, delivered.lease);
                        let kind = Kind::Ack;
                        let name = Tag::new(0, u32::MAX);
                        ringway_protocol::request::encode_settle(
                            kind, lease, &all, name, &mut bytes,
                        );
                        peer.say(&bytes);
                        if is_last {
                            return seen;
                        }
                    }
                })
            })
            .collect();
        let producers: Vec<_> = addresses
            .iter()
            .enumerate()
            .map(|(number, address)| {
                scope.spawn(move || {
                    let mut peer = Peer::connect(*address);
                    for message in 0..EACH {
                        peer.put(queue, &[&(number as u32 * EACH + message).to_le_bytes()]);
                    }
                })
            })
            .collect();
        producers.into_iter().for_each(|it| it.join().expect("no panic"));
        let mut watcher = Peer::connect(addresses[0]);
        until("the queue is empty", || figure(&mut watcher, queue, "messages") == 0);
        // Each consumer must get an end: those that have ended leave the rest to the others.
        let mut left = consumers;
        let mut seen = Vec::new();
        while !left.is_empty() {
            watcher.put(queue, &[b""]);
            std::thread::sleep(Duration::from_millis(2));
            let (ended, rest) = left.into_iter().partition(|it| it.is_finished());
            let ended: Vec<std::thread::ScopedJoinHandle<'_, Vec<Vec<u8>>>> = ended;
            seen.extend(ended.into_iter().flat_map(|it| it.join().expect("no panic")));
            left = rest;
        }
        seen
    });
    let numbers: Vec<u32> = seen
        .iter()
        .filter_map(|payload| payload[..].try_into().ok().map(u32::from_le_bytes))
        .collect();
    assert_eq!(numbers.len(), 3 * EACH as usize, "each once");
    assert_eq!(numbers.iter().collect::<BTreeSet<_>>().len(), 3 * EACH as usize);
}

#[test]
fn the_rate_goes_to_the_parts_with_messages_and_is_never_exceeded() {
    let plane = plane(12);
    let mut peers = peers(&plane);
    // With equal rates, the first consumer would need twelve seconds, and the second no time.
    for (rate, busy, messages) in [(200, 1, 200), (5, 12, 4)] {
        let queue = declare(&mut peers[0], &format!("q{rate}"), 12, SpreadOrder::Relaxed);
        for peer in peers.iter_mut().take(busy) {
            peer.put(queue, &vec![&b"x"[..]; messages / busy.min(messages)]);
        }
        let (mut consumer, began) = (Peer::connect(plane.address()), Instant::now());
        let (_, request) = subscribed(&mut consumer, Subscribe { rate, ..subscribe(queue, 500) });
        receive(&mut consumer, request, messages);
        let seconds = began.elapsed().as_secs_f64();
        assert!((0.6..10.0).contains(&seconds), "{rate}: {seconds}");
    }
}
