//! A withdrawal ends waits on any shard, and leaves the other requests of its connection alone.

use ringway_protocol::Tag;
use ringway_protocol::options::FullPolicy;
use ringway_protocol::request::{Put, Take, WITHDRAWN_MAX, encode_withdrawal};
use ringway_protocol::{Code, QueueId, QueueOptions, Records, Reply, Request};

use crate::peer::{Peer, batch, plane, subscribe, take};
use crate::spread::{figure, peers};
use crate::waiting::until;

const HOUR_MS: u32 = 3_600_000;

fn declare(peer: &mut Peer, name: &str, options: QueueOptions) -> QueueId {
    let options = Some(QueueOptions { wait_max_ms: HOUR_MS, ..options });
    match peer.ask(Request::Declare { name, options }).reply() {
        Reply::Declared { queue, .. } => queue,
        other => panic!("{other:?}"),
    }
}

/// Sends some bytes, and a withdrawal in the same write.
fn withdraw(peer: &mut Peer, mut bytes: Vec<u8>, numbers: &[u32]) {
    encode_withdrawal(numbers, Tag::new(0, peer.number()), &mut bytes);
    peer.say(&bytes);
}

#[test]
fn a_take_ends_without_messages() {
    let plane = plane(3);
    let mut other = Peer::connect(plane.address());
    for (name, spread) in [("plain", 0), ("spread", 2)] {
        let queue = declare(&mut other, name, QueueOptions { spread, ..QueueOptions::default() });
        let waiting = Request::Take(Take { wait_ms: HOUR_MS, ..take(queue, 1) });
        for mut peer in peers(&plane) {
            let [early, stays] = [0; 2].map(|_| peer.send(waiting));
            let waits = 2 * u64::from(spread.max(1));
            until("both wait", || figure(&mut other, queue, "waiting_takes") == waits);
            let (mut bytes, late) = (Vec::new(), peer.number());
            waiting.encode(0, late, &mut bytes);
            withdraw(&mut peer, bytes, &[late, 1 << 30, early]);
            let replies = peer.all(3);
            assert!(replies[..2].iter().all(|it| it.delivered().payloads.is_empty()));
            assert_eq!(replies[2].reply(), Reply::Pong);
            other.put(queue, &[b"job"]);
            let delivery = peer.next();
            assert_eq!(delivery.header.request, stays);
            assert_eq!(peer.ack(queue, delivery.delivered().lease, 1).0, 1);
            until("none waits", || figure(&mut other, queue, "waiting_takes") == 0);
        }
    }
}

#[test]
fn a_held_put_is_refused_and_a_subscription_stays() {
    let plane = plane(2);
    let mut other = Peer::connect(plane.address());
    let options = QueueOptions::default();
    let hold = QueueOptions { messages_max: 1, full_policy: FullPolicy::Hold, ..options };
    let full = declare(&mut other, "full", hold);
    let pushed = declare(&mut other, "pushed", QueueOptions { spread: 2, ..options });
    other.put(full, &[b"first"]);
    let bytes = batch(&[b"held"]);
    for mut peer in peers(&plane) {
        let Reply::Subscribed { subscription } =
            peer.ask(Request::Subscribe(subscribe(pushed, 1))).reply()
        else {
            panic!("it subscribes");
        };
        let held = peer.send(Request::Put(Put::new(full, Records::parse(&bytes, 1).unwrap())));
        withdraw(&mut peer, Vec::new(), &[held - 1, held]);
        assert!(peer.all(2).iter().map(|it| it.code()).eq([Code::QueueFull, Code::Ok]));
        let ended = peer.ask(Request::Unsubscribe { queue: pushed, subscription });
        assert_eq!(ended.code(), Code::Ok);
        withdraw(&mut peer, Vec::new(), &[0; WITHDRAWN_MAX + 1]);
        assert_eq!(peer.next().code(), Code::InvalidOption);
    }
    assert_eq!(other.drain(full), [b"first"]);
    assert!(other.drain(full).is_empty());
}
