//! Shared parts of the queue tests: puts, settlements and figures from plain values, and the
//! language of the cases.

pub mod clock;
pub mod model;
pub mod moving;
pub mod options;
pub mod outcome;
pub mod pair;
pub mod real;
pub mod sliced;
pub mod spec;
pub mod standby;
pub mod words;

use ringway_protocol::Tag;
use ringway_protocol::reply::QUEUE_COLUMNS;
use ringway_protocol::request::{Put, Range, Settle, encode_nack, encode_settle};
use ringway_protocol::{
    Frame, Kind, LeaseId, QueueId, Record, Records, Rejection, Request, Split, frame, record,
};
use ringway_queue::Now;
use ringway_queue::origin::Origin;
use ringway_queue::{Admission, Answer, Asked, Store, Stored, Taken};

/// A time since the start. The wall clock starts at 0 as well.
pub fn at(ns: u64) -> Now {
    Now { ns, wall_ms: ns / 1_000_000 }
}

/// Puts a batch and returns the sequence of its first message.
pub fn put(
    store: &mut Store,
    queue: QueueId,
    records: Records<'_>,
    now: Now,
) -> Result<u64, Rejection> {
    let origin = Origin::of_server(0, 0);
    let mut stored = Stored::new();
    let admission = store.put(&Put::new(queue, records), origin, now, &mut stored)?;
    assert_eq!(admission, Admission::Stored);
    Ok(stored.first_sequence())
}

/// Purges a queue, runs turns until the purge has ended, and returns the number of messages.
pub fn purge(store: &mut Store, queue: QueueId, now: Now) -> Result<u64, Rejection> {
    let origin = Origin::of_server(0, u64::MAX);
    if let Some(purged) = store.purge(queue, origin)? {
        return Ok(purged);
    }
    loop {
        store.expire(now);
        let answer = store.next_answer(now, &mut Taken::new(), &mut Stored::new());
        if let Some(Answer { asked: Asked::Purge(purged), outcome, .. }) = answer {
            return outcome.map(|()| purged);
        }
    }
}

/// A record without attributes.
pub fn record_of(payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    record::write(&mut bytes, &[], payload);
    bytes
}

/// The records in a slice, each with its bytes.
pub fn records_in(mut bytes: &[u8]) -> Vec<(Record<'_>, &[u8])> {
    let mut records = Vec::new();
    while let Some((record, rest)) = record::first(bytes) {
        records.push((record, &bytes[..bytes.len() - rest.len()]));
        bytes = rest;
    }
    assert!(bytes.is_empty(), "a run contains only whole records");
    records
}

/// A settlement as it arrives from a client: encoded into `room`, and decoded from there.
pub fn settle<'a>(
    queue: QueueId,
    lease: LeaseId,
    ranges: &[(u32, u32)],
    room: &'a mut Vec<u8>,
) -> Settle<'a> {
    settle_with((queue, lease), ranges, None, room)
}

/// Like [`settle`]; with `delay_ms` it is a nack, otherwise an acknowledgement.
pub fn settle_with<'a>(
    lease: (QueueId, LeaseId),
    ranges: &[(u32, u32)],
    delay_ms: Option<u32>,
    room: &'a mut Vec<u8>,
) -> Settle<'a> {
    let ranges: Vec<_> =
        ranges.iter().map(|(first, count)| Range { first: *first, count: *count }).collect();
    room.clear();
    match delay_ms {
        None => encode_settle(Kind::Ack, lease, &ranges, Tag::new(0, 0), room),
        Some(delay_ms) => encode_nack(lease, &ranges, delay_ms, Tag::new(0, 0), room),
    }
    match Request::decode(whole(room)) {
        Ok(Request::Ack(settle) | Request::Nack(settle)) => settle,
        other => panic!("an acknowledgement decodes to itself, not {other:?}"),
    }
}

fn whole(bytes: &[u8]) -> Frame<'_> {
    match frame::split(bytes, ringway_protocol::limits::FRAME_BYTES_MAX) {
        Ok(Split::Frame(frame)) => frame,
        other => panic!("one whole frame, not {other:?}"),
    }
}

/// The figure in a column of a row.
pub fn figure(row: &[u64; QUEUE_COLUMNS.len()], column: &str) -> u64 {
    let index = QUEUE_COLUMNS.iter().position(|name| *name == column);
    row[index.unwrap_or_else(|| panic!("no column {column}"))]
}

/// Returns the bytes of the state of a store that follows another one.
pub fn written_bytes(store: &Store) -> u64 {
    let mut state = Vec::new();
    store.write_state(&mut |part| std::io::Write::write_all(&mut state, part)).unwrap();
    state.len() as u64
}

/// Returns the bytes that a call frees.
pub fn weigh(call: &mut dyn FnMut()) -> u64 {
    allocation_counter::measure(call).bytes_current.unsigned_abs()
}
