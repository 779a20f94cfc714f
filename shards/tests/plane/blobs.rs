//! Messages over 64 KiB over real sockets: up, through a queue and down again, from the queue's own
//! shard and from another one.

use crate::peer::{Peer, Received, name_on, plane, routes, take};
use crate::spread::figure;
use crate::waiting::reaches;
use ringway_protocol::Tag;
use ringway_protocol::request::{Download, Move, Publish, Put, Range, Upload, encode_nack};
use ringway_protocol::{
    Attribute, BlobId, Code, GroupId, LeaseId, QueueId, QueueOptions, Records, Reply, Request,
    record,
};
use std::time::Duration;

const CHUNK: usize = 64 << 10;

/// Bytes that tell where they stand.
pub fn content(length: usize) -> Vec<u8> {
    (0..length).map(|at| (at ^ (at >> 8) ^ (at >> 16)) as u8).collect()
}

fn uploaded(received: &Received) -> (BlobId, u64) {
    match received.reply() {
        Reply::Uploaded { blob, length } => (blob, length),
        other => panic!("{other:?}"),
    }
}

/// Uploads chunk after chunk, all but the first without waiting.
pub fn upload(peer: &mut Peer, queue: QueueId, bytes: &[u8]) -> BlobId {
    let total = bytes.len() as u64;
    let (first, rest) = bytes.split_at(CHUNK.min(bytes.len()));
    let begun = Upload { queue, blob: BlobId::NONE, offset: 0, total, bytes: first };
    let (blob, _) = uploaded(&peer.ask(Request::Upload(begun)));
    go_on(peer, queue, blob, rest, first.len() as u64);
    blob
}

/// Uploads what is left of a blob, from an offset on.
fn go_on(peer: &mut Peer, queue: QueueId, blob: BlobId, rest: &[u8], offset: u64) {
    for part in rest.chunks(16 * CHUNK) {
        let from = offset + (part.as_ptr() as u64 - rest.as_ptr() as u64);
        for (number, bytes) in part.chunks(CHUNK).enumerate() {
            let offset = from + (number * CHUNK) as u64;
            peer.send(Request::Upload(Upload { queue, blob, offset, total: 0, bytes }));
        }
        let replies = peer.all(part.len().div_ceil(CHUNK));
        let last = replies.last().map(uploaded);
        assert_eq!(last, Some((blob, from + part.len() as u64)));
    }
}

pub fn put(peer: &mut Peer, queue: QueueId, blob: BlobId, length: u64) -> Received {
    let mut message = Vec::new();
    record::write(&mut message, &[Attribute::Blob { id: blob, length }], b"");
    let records = Records::parse(&message, 1).expect("a record");
    peer.ask(Request::Put(Put::new(queue, records)))
}

/// Takes the only message, and says what it names.
pub fn take_one(peer: &mut Peer, queue: QueueId) -> (LeaseId, BlobId, u64) {
    let received = peer.ask(Request::Take(take(queue, 9)));
    let Reply::Delivery(delivery) = received.reply() else { panic!("{received:?}") };
    let records = delivery.records.expect("a message");
    assert_eq!(records.count(), 1);
    let (blob, length) = records.iter().next().and_then(|it| it.blob()).expect("it names a blob");
    (delivery.lease, blob, length)
}

/// Downloads chunk after chunk, without waiting.
fn download(peer: &mut Peer, queue: QueueId, blob: BlobId, length: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    let offsets: Vec<u64> = (0..length).step_by(CHUNK).collect();
    for offsets in offsets.chunks(16) {
        for offset in offsets {
            let length = CHUNK as u32;
            peer.send(Request::Download(Download { queue, blob, offset: *offset, length }));
        }
        for received in peer.all(offsets.len()) {
            let Reply::Downloaded { total, bytes: part } = received.reply() else {
                panic!("{received:?}");
            };
            assert_eq!(total, length);
            bytes.extend_from_slice(part);
        }
    }
    bytes
}

pub fn is_there(peer: &mut Peer, queue: QueueId, blob: BlobId) -> bool {
    match peer.ask(Request::Download(Download { queue, blob, offset: 0, length: 1 })).code() {
        Code::Ok => true,
        Code::NoSuchBlob => false,
        other => panic!("{other:?}"),
    }
}

fn held(peer: &mut Peer, queue: QueueId) -> u64 {
    figure(peer, queue, "held_bytes")
}

#[test]
fn five_mebibytes_go_through_a_queue_and_leave_nothing() {
    const LENGTH: usize = (5 << 20) + 4321;
    let (plane, content) = (plane(2), content(LENGTH));
    for (from, to) in [(0, 0), (0, 1), (1, 0)] {
        let mut peer = Peer::connect(routes(&plane)[from]);
        let queue = peer.declare(&name_on(to, 2, "long"));
        let before = held(&mut peer, queue);
        let blob = upload(&mut peer, queue, &content);
        assert!((LENGTH as u64..LENGTH as u64 + 4096).contains(&held(&mut peer, queue)));
        assert_eq!(put(&mut peer, queue, blob, LENGTH as u64).code(), Code::Ok);
        let mut reader = Peer::connect(routes(&plane)[1 - from]);
        let (lease, named, length) = take_one(&mut reader, queue);
        assert_eq!((named, length), (blob, LENGTH as u64));
        assert!(download(&mut reader, queue, named, length) == content, "every byte came back");
        assert_eq!(reader.ack(queue, lease, 1), (1, 0, 0));
        assert!(!is_there(&mut reader, queue, blob));
        let what = format!("the blob from {from} to {to} is freed");
        reaches(&what, Duration::from_secs(10), before, || held(&mut peer, queue));
    }
}

#[test]
fn an_interrupted_upload_goes_on_over_another_connection() {
    let (plane, content) = (plane(2), content(500_000));
    let mut peer = Peer::connect(routes(&plane)[0]);
    let queue = peer.declare(&name_on(1, 2, "broken"));
    let total = content.len() as u64;
    let first = Upload { queue, blob: BlobId::NONE, offset: 0, total, bytes: &content[..CHUNK] };
    let (blob, _) = uploaded(&peer.ask(Request::Upload(first)));
    // The second chunk is whole, its reply is not waited for; the third is cut off.
    let chunk = |number: usize| {
        let (mut frame, offset) = (Vec::new(), number * CHUNK);
        let bytes = &content[offset..offset + CHUNK];
        let chunk = Upload { queue, blob, offset: offset as u64, total, bytes };
        Request::Upload(chunk).encode(0, 9, &mut frame);
        frame
    };
    peer.say(&[chunk(1), chunk(2)[..CHUNK / 2].to_vec()].concat());
    drop(peer);
    let mut peer = Peer::connect(routes(&plane)[1]);
    let ask = Upload { queue, blob, offset: 0, total, bytes: &[] };
    let (_, length) = uploaded(&peer.ask(Request::Upload(ask)));
    assert!((CHUNK..3 * CHUNK).contains(&(length as usize)));
    // All of it once more, from the start: what is there is answered as the first time.
    let again = uploaded(&peer.ask(Request::Upload(Upload { blob, ..first })));
    assert!(again.0 == blob && again.1 >= length);
    // A chunk that is there in part is repeated as a whole.
    let from = again.1 as usize / CHUNK * CHUNK;
    go_on(&mut peer, queue, blob, &content[from..], from as u64);
    assert_eq!(put(&mut peer, queue, blob, total).code(), Code::Ok);
    assert!(download(&mut peer, queue, blob, total) == content);
}

#[test]
fn a_put_names_what_is_there_whole_and_on_its_shard() {
    let plane = plane(2);
    let mut peer = Peer::connect(plane.address());
    let here = peer.declare(&name_on(0, 2, "here"));
    let there = peer.declare(&name_on(1, 2, "there"));
    let blob = upload(&mut peer, here, &content(70_000));
    let unknown = BlobId::new(blob.generation() + 1, 0, blob.slot());
    assert_eq!(put(&mut peer, here, unknown, 70_000).code(), Code::NoSuchBlob);
    assert_eq!(put(&mut peer, there, blob, 70_000).code(), Code::OtherShard);
    assert_eq!(put(&mut peer, here, blob, 70_001).code(), Code::Conflict);
    assert_eq!(put(&mut peer, here, blob, 70_000).code(), Code::Ok);
    // A move to another shard copies it.
    let (group, limit, redrive, filter) = (GroupId::DEFAULT, 9, false, None);
    let wanted = Move { from: here, to: Some(there), group, limit, redrive, filter };
    let received = peer.ask(Request::Move(wanted));
    let Reply::Moved(moved) = received.reply() else { panic!("{received:?}") };
    assert_eq!((moved.moved, moved.refused), (1, 0));
    let (lease, named, length) = take_one(&mut peer, there);
    assert_eq!((named.partition(), length), (1, 70_000));
    peer.ack(there, lease, 1);
}

#[test]
fn a_published_blob_reaches_the_queues_of_its_shard() {
    use ringway_protocol::Pattern;
    use ringway_protocol::request::Binding;
    let plane = plane(2);
    let mut peer = Peer::connect(plane.address());
    let queues = [(0, "a"), (0, "b"), (1, "c")].map(|(shard, stem)| {
        let queue = peer.declare(&name_on(shard, 2, stem));
        let pattern = Pattern::new("long.*").expect("a valid pattern");
        peer.ask(Request::Bind(Binding { queue, pattern }));
        queue
    });
    let (blob, mut message) = (upload(&mut peer, queues[0], &content(70_000)), Vec::new());
    record::write(&mut message, &[Attribute::Blob { id: blob, length: 70_000 }], b"");
    let records = Records::parse(&message, 1).expect("a record");
    let received = peer.ask(Request::Publish(Publish { name: "long.news", records }));
    let Reply::Published(published) = received.reply() else { panic!("{received:?}") };
    assert_eq!((published.stored, published.refused), (2, 1));
    for (number, queue) in queues[..2].iter().enumerate() {
        assert!(is_there(&mut peer, *queue, blob), "{number} have read it");
        let (lease, ..) = take_one(&mut peer, *queue);
        peer.ack(*queue, lease, 1);
    }
    assert!(!is_there(&mut peer, queues[0], blob));
}

#[test]
fn full_queues_and_spread_ones_refuse_an_upload() {
    let plane = plane(2);
    let mut peer = Peer::connect(routes(&plane)[1]);
    let mut declare = |name: &str, options| match peer
        .ask(Request::Declare { name, options: Some(options) })
        .reply()
    {
        Reply::Declared { queue, .. } => queue,
        other => panic!("{other:?}"),
    };
    let small = QueueOptions { bytes_max: 2 << 20, ..QueueOptions::default() };
    let small = declare(&name_on(0, 2, "small"), small);
    let spread = declare("wide", QueueOptions { spread: 2, ..QueueOptions::default() });
    let mut begin = |queue, total| {
        let begun = Upload { queue, blob: BlobId::NONE, offset: 0, total, bytes: b"begins" };
        peer.ask(Request::Upload(begun)).code()
    };
    assert_eq!(begin(small, 1 << 20), Code::Ok);
    assert_eq!(begin(small, (1 << 20) + 1), Code::QueueFull);
    assert_eq!(begin(small, 4 << 20), Code::TooLarge);
    assert_eq!(begin(spread, 100), Code::Unsupported);
    assert_eq!(put(&mut peer, spread, BlobId::new(1, 0, 0), 6).code(), Code::Unsupported);
}

#[test]
fn a_dead_letter_keeps_its_blob_until_its_queue_goes() {
    let plane = plane(2);
    let mut peer = Peer::connect(routes(&plane)[0]);
    let name = name_on(1, 2, "fails");
    let queue = peer.declare(&name);
    let blob = upload(&mut peer, queue, &content(300_000));
    assert_eq!(put(&mut peer, queue, blob, 300_000).code(), Code::Ok);
    let (lease, ..) = take_one(&mut peer, queue);
    let (mut nack, number) = (Vec::new(), peer.number());
    encode_nack(
        (queue, lease),
        &[Range { first: 0, count: 1 }],
        u32::MAX,
        Tag::new(0, number),
        &mut nack,
    );
    peer.say(&nack);
    assert_eq!(peer.next().code(), Code::Ok);
    peer.ask(Request::Delete { queue });
    let dead_letters = match peer.ask(Request::Open { name: &format!("{name}.dead") }).reply() {
        Reply::Opened { queue } => queue,
        other => panic!("{other:?}"),
    };
    let (_, named, length) = take_one(&mut peer, dead_letters);
    assert_eq!(named, blob);
    assert!(download(&mut peer, dead_letters, blob, length) == content(300_000));
    assert_eq!(peer.ask(Request::Delete { queue: dead_letters }).code(), Code::Ok);
    assert!(!is_there(&mut peer, queue, blob));
}
