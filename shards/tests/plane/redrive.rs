//! Dead letters return to the group in which they died, wherever their queue and its parts live.

use crate::peer::{Peer, name_on, plane, take};
use crate::spread::{declare, figure, peers};
use ringway_protocol::reply::Moved;
use ringway_protocol::request::{ChangeGroup, GroupFlags, GroupOperation, Move, Start, Take};
use ringway_protocol::{GroupId, QueueId, Reply, Request, SpreadOrder};

/// A nack with this delay makes dead letters.
const REJECTED: u32 = u32::MAX;

fn make_group(peer: &mut Peer, queue: QueueId, name: &str) -> GroupId {
    let operation = GroupOperation::Create { start: Start::Earliest, flags: GroupFlags::default() };
    match peer.ask(Request::Group(ChangeGroup { queue, name, operation })).reply() {
        Reply::Group { group, .. } => group,
        other => panic!("{other:?}"),
    }
}

/// What a group gets, taken for good from all parts.
fn drain(peer: &mut Peer, queue: QueueId, group: GroupId) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    loop {
        let take = Take { acknowledged: true, group, ..take(queue, 100) };
        let taken = peer.ask(Request::Take(take)).delivered().payloads;
        if taken.is_empty() {
            all.sort();
            return all;
        }
        all.extend(taken);
    }
}

/// Has a group reject all that it gets.
fn reject(peer: &mut Peer, queue: QueueId, group: GroupId) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    loop {
        let taken = peer.ask(Request::Take(Take { group, ..take(queue, 100) })).delivered();
        if taken.payloads.is_empty() {
            all.sort();
            return all;
        }
        peer.nack(queue, taken.lease, taken.payloads.len() as u32, REJECTED);
        all.extend(taken.payloads);
    }
}

fn redrive(peer: &mut Peer, from: QueueId, to: Option<QueueId>) -> Moved {
    let (group, limit, filter) = (GroupId::DEFAULT, 1024, None);
    let mut sum = Moved::default();
    loop {
        let wanted = Move { from, to, group, limit, redrive: true, filter };
        let received = peer.ask(Request::Move(wanted));
        let Reply::Moved(Moved { moved, refused, more }) = received.reply() else {
            panic!("{received:?}")
        };
        sum = Moved { moved: sum.moved + moved, refused, more };
        if !more {
            return sum;
        }
    }
}

/// Lets the group `audit` reject what `default` has done, and brings it back.
fn check(peer: &mut Peer, queue: QueueId, dead_letters: &str, to: Option<QueueId>) {
    let audit = make_group(peer, queue, "audit");
    let payloads: Vec<Vec<u8>> = (0..20_u8).map(|number| vec![number]).collect();
    for payload in &payloads {
        peer.put(queue, &[payload]);
    }
    assert_eq!(drain(peer, queue, GroupId::DEFAULT), payloads);
    assert_eq!(reject(peer, queue, audit), payloads);
    let Reply::Opened { queue: dead } = peer.ask(Request::Open { name: dead_letters }).reply()
    else {
        panic!("there are dead letters")
    };
    assert_eq!(redrive(peer, dead, to), Moved { moved: 20, refused: 0, more: false });
    assert_eq!(figure(peer, queue, "ready"), 20);
    assert!(drain(peer, queue, GroupId::DEFAULT).is_empty(), "it had done them");
    assert_eq!(drain(peer, queue, audit), payloads);
    assert_eq!(figure(peer, queue, "messages"), 0);
}

#[test]
fn a_redrive_is_for_the_group_that_failed_on_any_shard() {
    let plane = plane(2);
    for peer in &mut peers(&plane) {
        for shard in [0, 1] {
            let name = name_on(shard, 2, "orders");
            let queue = peer.declare(&name);
            check(peer, queue, &format!("{name}.dead"), None);
            peer.ask(Request::Delete { queue });
            let queue = peer.declare(&name);
            check(peer, queue, &format!("{name}.dead"), Some(queue));
            peer.ask(Request::Delete { queue });
        }
    }
}

#[test]
fn a_redrive_of_a_spread_queue_is_for_the_group_that_failed() {
    let plane = plane(3);
    let mut peers = peers(&plane);
    for order in [SpreadOrder::Relaxed, SpreadOrder::PerKey] {
        let name = format!("spread-{order:?}");
        let queue = declare(&mut peers[0], &name, 3, order);
        check(&mut peers[1], queue, &format!("{name}.dead"), None);
    }
}

/// Letters that are brought back from another shard, as after a rename.
#[test]
fn dead_letters_on_another_shard_find_their_group() {
    let plane = plane(2);
    let mut peer = Peer::connect(plane.address());
    let name = name_on(0, 2, "orders");
    let (queue, away) = (peer.declare(&name), peer.declare(&name_on(1, 2, "away")));
    let audit = make_group(&mut peer, queue, "audit");
    peer.put(queue, &[b"one", b"two"]);
    assert_eq!(drain(&mut peer, queue, GroupId::DEFAULT).len(), 2);
    assert_eq!(reject(&mut peer, queue, audit).len(), 2);
    let dead = peer.declare(&format!("{name}.dead"));
    let (group, limit, filter, redrive_it) = (GroupId::DEFAULT, 1024, None, false);
    let wanted = Move { from: dead, to: Some(away), group, limit, redrive: redrive_it, filter };
    assert!(matches!(peer.ask(Request::Move(wanted)).reply(), Reply::Moved(it) if it.moved == 2));
    assert_eq!(redrive(&mut peer, away, None).moved, 2);
    assert!(drain(&mut peer, queue, GroupId::DEFAULT).is_empty());
    assert_eq!(drain(&mut peer, queue, audit), [b"one", b"two"]);
}
