//! Bytes that are no frames, and frames that mean
//! nothing.

use crate::peer::{Peer, greeting, put_of, routes};
use crate::process::{self, Base};
use crate::waiting;
use ringway_protocol::limits::{FRAME_BYTES_MAX, GREETING_BYTES_MAX};
use ringway_protocol::request::Upload;
use ringway_protocol::{BlobId, Code, HEADER_BYTES, Header, Kind, QueueId, Request, frame};
use std::io::{Read, Write};
use std::net::TcpStream;

fn header(kind: u8, length: usize) -> Header {
    Header { length: length as u32, kind, flags: 0, code: 0, stream: 0, request: 9 }
}

/// Headers that end the connection of a peer that was greeted, and the code of its goodbye.
fn nonsense(queue: QueueId) -> Vec<(String, Vec<u8>, Code)> {
    let mut cases = Vec::new();
    let mut case = |why: String, bytes: Vec<u8>, code| cases.push((why, bytes, code));
    for length in [FRAME_BYTES_MAX + 1, 1 << 31, u32::MAX as usize] {
        let bytes = header(Kind::Put as u8, length).encode().to_vec();
        case(format!("a length of {length}"), bytes, Code::FrameTooLarge);
    }
    let is_request = |kind| Kind::from_number(kind).is_some_and(|kind| kind != Kind::Goodbye);
    for kind in (0..=u8::MAX).filter(|kind| !is_request(*kind)) {
        case(format!("kind {kind}"), header(kind, 0).encode().to_vec(), Code::UnknownKind);
    }
    let put = put_of(queue, b"never stored");
    for flags in [2, 3, 0x80, 0xff] {
        let mut bytes = put.clone();
        bytes[5] = flags;
        case(format!("flags {flags:#x}"), bytes, Code::Malformed);
    }
    for code in [1, 16, u16::MAX] {
        let mut bytes = put.clone();
        bytes[6..8].copy_from_slice(&code.to_le_bytes());
        case(format!("code {code}"), bytes, Code::Malformed);
    }
    case("0xff for ever".to_owned(), vec![0xff; 5_000], Code::FrameTooLarge);
    case("text".to_owned(), b"SUBSCRIBE to everything, please\r\n".to_vec(), Code::FrameTooLarge);
    cases
}

/// The same for a peer that has not greeted.
fn strangers(queue: QueueId) -> Vec<(&'static str, Vec<u8>, Code)> {
    let long = header(Kind::Greet as u8, GREETING_BYTES_MAX + 1).encode().to_vec();
    let mut flagged = greeting();
    flagged[5] = 2;
    let mut other_version = greeting();
    other_version[HEADER_BYTES..].fill(0xee);
    vec![
        ("a browser", b"GET / HTTP/1.1\r\nHost: queue\r\n\r\n".to_vec(), Code::NotGreeted),
        ("a TLS hello", vec![22, 3, 1, 2, 0, 1, 0, 1, 252, 3, 3, 9, 9, 9, 9, 9], Code::NotGreeted),
        ("a greeting without its header", greeting()[HEADER_BYTES..].repeat(2), Code::NotGreeted),
        ("a greeting that is too long", long, Code::FrameTooLarge),
        ("a put before the greeting", put_of(queue, b"x"), Code::NotGreeted),
        ("an unknown kind", header(77, 0).encode().to_vec(), Code::NotGreeted),
        ("a greeting without a body", header(Kind::Greet as u8, 0).encode().to_vec(), {
            Code::Malformed
        }),
        ("a greeting with flags", flagged, Code::Malformed),
        ("a greeting full of nonsense", other_version, Code::Malformed),
    ]
}

#[test]
fn nonsense_ends_its_own_connection_with_a_reason() {
    process::alone("nonsense::nonsense_ends_its_own_connection_with_a_reason", &[], || {
        let plane = process::plane(|_| ());
        let mut neighbour = Peer::connect(plane.address());
        let base = Base::of(&plane);
        let address = routes(&plane)[0];
        // Of both shards: what is wrong is found where it arrives, or where the queue lives.
        for shard in [0, 1] {
            let queue = neighbour.declare_on(shard, "sense");
            for (why, bytes, code) in nonsense(queue) {
                let mut peer = Peer::connect(address);
                peer.say(&bytes);
                peer.expect_dismissal(code, &format!("{why}, shard {shard}"));
                neighbour.is_served();
            }
            for (why, bytes, code) in strangers(queue) {
                let mut peer = Peer::silent(plane.address());
                peer.say(&bytes);
                peer.expect_dismissal(code, why);
            }
            assert!(neighbour.drain(queue).is_empty(), "nothing of it was stored");
        }
        base.awaited(&plane, process::PATIENCE);
    });
}

#[test]
fn a_frame_that_can_be_skipped_is_refused_and_its_connection_lives() {
    process::alone(
        "nonsense::a_frame_that_can_be_skipped_is_refused_and_its_connection_lives",
        &[],
        || {
            let plane = process::plane(|_| ());
            let mut peer = Peer::connect(routes(&plane)[0]);
            let open = header(Kind::Open as u8, 0).encode().to_vec();
            let mut cases = vec![(open, Code::InvalidName), (greeting(), Code::InvalidOption)];
            for shard in [0, 1] {
                let queue = peer.declare_on(shard, "chunks");
                let (blob, mut chunk) = (BlobId::new(9, shard as u8, 9), Vec::new());
                let (offset, total, bytes) = (0, 0, &b"a part of a message"[..]);
                let upload = Upload { queue, blob, offset, total, bytes };
                Request::Upload(upload).encode(0, 9, &mut chunk);
                cases.push((chunk, Code::NoSuchBlob));
                cases.push((put_of(QueueId(queue.0 + (1 << 32)), b"x"), Code::NoSuchQueue));
            }
            cases.push((put_of(QueueId(u64::MAX), b"x"), Code::NoSuchQueue));
            let name = [&header(Kind::Open as u8, 3).encode()[..], b"a\xff\xfe"].concat();
            cases.push((name, Code::InvalidName));
            for (bytes, code) in cases {
                peer.say(&bytes);
                assert_eq!(peer.next().code(), code, "{bytes:?}");
                peer.is_served();
            }
        },
    );
}

/// A body of each kind of request that has no field right, and that of a put with one field wrong.
fn misfits(queue: QueueId) -> Vec<(String, Vec<u8>)> {
    let mut cases = Vec::new();
    for kind in Kind::ALL {
        // Any bytes are an echo, and a ping has none.
        let bodies: &[&[u8]] = match kind {
            Kind::Goodbye | Kind::Echo => &[],
            Kind::Ping => &[&[1]],
            _ => &[&[], &[0; 7], &[0xff; 300]],
        };
        for body in bodies {
            // The first field names the queue, so that its shard refuses the rest.
            let id = &queue.0.to_le_bytes()[..body.len().min(8)];
            let body = [id, &body[id.len()..]].concat();
            let head = header(kind as u8, body.len()).encode();
            cases
                .push((format!("{kind:?} with {} bytes", body.len()), [&head[..], &body].concat()));
        }
    }
    let put = put_of(queue, b"never stored");
    for (at, what) in [(28, "reserved bytes"), (24, "a count of records that is wrong")] {
        let mut bytes = put.clone();
        bytes[at] += 1;
        cases.push((what.to_owned(), bytes));
    }
    let mut lying = put;
    lying[HEADER_BYTES + 16..HEADER_BYTES + 20].copy_from_slice(&u32::MAX.to_le_bytes());
    cases.push(("a record longer than its frame".to_owned(), lying));
    cases
}

#[test]
fn a_wrong_body_of_any_kind_refuses_its_request_alone() {
    let plane = process::plane(|_| ());
    let mut peer = Peer::connect(routes(&plane)[0]);
    for shard in [0, 1] {
        let queue = peer.declare_on(shard, "misfits");
        for (why, bytes) in misfits(queue) {
            peer.say(&bytes);
            let refusal = peer.next();
            assert_eq!(refusal.header.kind, bytes[4] | frame::REPLY, "{why}");
            let kind = Kind::from_number(bytes[4]).expect("a request");
            assert!(!refusal.code().closes(), "{why}: {refusal:?}");
            assert!(kind.refusals().contains(&refusal.code()), "{why}: {refusal:?}");
            peer.is_served();
        }
        assert!(peer.drain(queue).is_empty(), "nothing of it was stored");
    }
}

/// Connections that announce the longest frame, if descriptors allow.
const ANNOUNCERS: usize = 1_000;
/// What the process may grow by, client included: 16 KiB for each of them, where they announce
/// 1 MiB each.
const GROWTH_BYTES_MAX: usize = ANNOUNCERS * (16 << 10);

#[test]
fn nothing_is_allocated_for_a_length_that_is_only_announced() {
    process::alone(
        "nonsense::nothing_is_allocated_for_a_length_that_is_only_announced",
        &[],
        || {
            let plane = process::plane(|_| ());
            let count = ANNOUNCERS.min(process::descriptors_max().saturating_sub(200) / 2);
            let mut neighbour = Peer::connect(plane.address());
            let queue = neighbour.declare_on(1, "announced");
            let base = Base::of(&plane);
            let mut chunk = [0; 4096];
            let mut sockets: Vec<TcpStream> = Vec::with_capacity(count);
            for _ in 0..count {
                let mut socket = TcpStream::connect(plane.address()).expect("the plane listens");
                socket.set_read_timeout(Some(process::PATIENCE)).expect("a valid timeout");
                socket.write_all(&greeting()).expect("the plane reads");
                assert!(socket.read(&mut chunk).expect("a welcome") > HEADER_BYTES);
                sockets.push(socket);
            }
            let bytes_in =
                || plane.stats().iter().map(|stats| stats.bytes_in.get()).sum::<u64>() as usize;
            let (before, heard) = (process::resident(), bytes_in());
            let announcement = header(Kind::Put as u8, FRAME_BYTES_MAX).encode();
            for socket in &mut sockets {
                socket.write_all(&announcement).expect("the plane reads");
            }
            waiting::until("every announcement was read", || {
                bytes_in() >= heard + count * HEADER_BYTES
            });
            neighbour.is_served();
            let growth = process::resident().saturating_sub(before);
            println!("{count} announcements of 1 MiB: {growth} bytes more");
            assert!(growth <= GROWTH_BYTES_MAX, "{growth} bytes more");
            drop(sockets);
            base.awaited(&plane, process::PATIENCE);
            assert!(neighbour.drain(queue).is_empty());
        },
    );
}
