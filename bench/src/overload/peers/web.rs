//! Peers that speak HTTP/2 to do harm, as fast as they can. One that loses its connection, or is
//! sent nothing to, comes again.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use prost::Message as _;
use ringway_client::QueueOptions;
use ringway_proto::TakeRequest;

use super::{Outcome, Place, batch};
use crate::http2::*;
use ringway_measure::load::idle::{connect, resolve};

/// What one of them writes at a time, of what it counts.
const TOGETHER: usize = 50;
/// A server that takes nothing for so long has stopped reading.
const PATIENCE: Duration = Duration::from_millis(100);
/// Messages that readers without room could have, and the bytes of each.
const UNREAD: (usize, usize) = (100, 60_000);

/// Each stream is reset right behind its request, which would have waited.
pub fn reset_streams(place: &Place) -> Outcome {
    place.queue(QueueOptions::default(), &[])?;
    let take = post(&format!("/v1/queues/{}/take?wait_ms=60000", place.queue_name()));
    harass(place, |stream| {
        let begin = frame(HEADERS, END_HEADERS | END_STREAM, stream, &take);
        [begin, frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes())].concat()
    })
}

/// One request whose headers go on and on.
pub fn never_end_headers(place: &Place) -> Outcome {
    let begin = frame(HEADERS, 0, 1, &post("/healthz"));
    let more = frame(CONTINUATION, 0, 1, &header("x", &"y".repeat(100)));
    harass(place, |stream| if stream == 1 { begin.clone() } else { more.clone() })
}

/// A value that both sides remember, and requests that name it a thousand times each.
pub fn bomb_headers(place: &Place) -> Outcome {
    let long = [&[0x40, 1, b'x', 0x7f, 0xa1, 0x1e][..], &[b'y'; 4_000]].concat();
    let first = [post("/healthz"), long].concat();
    let others = [post("/healthz"), vec![0xbe; 1_000]].concat();
    harass(place, |stream| {
        let headers = if stream == 1 { &first } else { &others };
        frame(HEADERS, END_HEADERS | END_STREAM, stream, headers)
    })
}

/// One request whose body comes in frames without a byte.
pub fn send_nothing(place: &Place) -> Outcome {
    let begin = frame(HEADERS, END_HEADERS, 1, &post("/v1/queues/none/messages"));
    harass(place, |stream| if stream == 1 { begin.clone() } else { frame(DATA, 0, 1, &[]) })
}

/// Calls that would wait for a message, and may last for a nanosecond.
pub fn hurry_calls(place: &Place) -> Outcome {
    place.queue(QueueOptions::default(), &[])?;
    let wanted = TakeRequest { queue: place.queue_name(), wait_ms: 60_000, ..Default::default() };
    let wanted = wanted.encode_to_vec();
    let deadline = header("grpc-timeout", "1n");
    let take = |stream| call(stream, "/ringway.v1.QueueService/Take", &deadline, &wanted);
    harass(place, take)
}

/// Calls whose messages say that they are compressed, or have 2 GiB.
pub fn call_in_vain(place: &Place) -> Outcome {
    let path = post("/ringway.v1.IngestService/Ingest");
    let headers = [path, header("content-type", "application/grpc")].concat();
    harass(place, |stream| {
        let prefix = if stream % 4 == 1 { [1, 0, 0, 0, 9] } else { [0, 0x7f, 0, 0, 0] };
        let begin = frame(HEADERS, END_HEADERS, stream, &headers);
        [begin, frame(DATA, END_STREAM, stream, &prefix)].concat()
    })
}

/// Consumers that are sent events and have said that there is room for no byte of them.
pub fn have_no_room(place: &Place) -> Outcome {
    place.queue(QueueOptions::default(), &[&batch(1, UNREAD.1)?; UNREAD.0])?;
    // The first header says GET instead of POST.
    let follow = post(&format!("/v1/queues/{}/messages", place.queue_name()));
    let follow = [&[0x82], &follow[1..]].concat();
    let address = resolve(&place.address)?;
    let join = |number| -> io::Result<TcpStream> {
        let mut peer = connect(address, number)?;
        let no_room = frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]);
        let ask = frame(HEADERS, END_HEADERS | END_STREAM, 1, &follow);
        peer.write_all(&[PREFACE, &no_room, &ask].concat())?;
        Ok(peer)
    };
    let peers = (0..place.count).map(join).collect::<io::Result<Vec<_>>>()?;
    place.ready();
    place.stay();
    Ok(peers.len() as u64)
}

/// Writes what `next` makes of the number of each stream; returns how many the sockets took.
fn harass(place: &Place, next: impl Fn(u32) -> Vec<u8>) -> Outcome {
    let address = resolve(&place.address)?;
    let greeting = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat();
    let mut written = 0;
    place.ready();
    while place.goes_on() || written == 0 {
        let mut peer = connect(address, 0)?;
        peer.set_write_timeout(Some(PATIENCE))?;
        let mut streams = (1..u32::MAX >> 1).step_by(2);
        let mut is_open = peer.write_all(&greeting).is_ok();
        while is_open && (place.goes_on() || written == 0) {
            let bytes: Vec<u8> = streams.by_ref().take(TOGETHER).flat_map(&next).collect();
            if peer.write_all(&bytes).is_err() {
                break;
            }
            written += TOGETHER as u64;
            is_open = hear(&mut peer)?;
        }
    }
    Ok(written)
}

/// Reads what has come; says whether more may.
fn hear(peer: &mut TcpStream) -> io::Result<bool> {
    let mut buffer = [0; 16 << 10];
    peer.set_nonblocking(true)?;
    let is_open = loop {
        match peer.read(&mut buffer) {
            Ok(0) => break false,
            Ok(_) => {}
            Err(why) => break why.kind() == ErrorKind::WouldBlock,
        }
    };
    peer.set_nonblocking(false)?;
    Ok(is_open)
}
