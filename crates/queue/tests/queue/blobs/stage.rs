//! A store, and requests for blobs and messages that refer to them.

use ringway_protocol::request::{Download, Take, Upload};
use ringway_protocol::{
    Attribute, BlobId, Code, GroupId, LeaseId, QueueId, QueueOptions, Records, Rejection, record,
};
use ringway_queue::{Store, StoreConfig, Taken};

use crate::support::{at, figure, put, settle};

pub const CHUNK: usize = 64 << 10;
pub const SECOND: u64 = 1_000_000_000;
/// The smallest segment of a queue, which has room for a few messages.
pub const SEGMENT: u64 = 16 << 10;

pub fn store() -> Store {
    Store::new(StoreConfig {
        partition: 3,
        defaults: QueueOptions::default(),
        queues_max: 100,
        leases_max: 1_000,
        waits_max: 100,
        seed: 1,
    })
}

pub fn declare(store: &mut Store, name: &str, options: QueueOptions) -> QueueId {
    store.declare(name, Some(options)).expect("valid options").0
}

/// Bytes that depend on their positions.
pub fn content(length: usize) -> Vec<u8> {
    (0..length).map(|at| (at ^ (at >> 8) ^ (at >> 16)) as u8).collect()
}

pub fn chunk(queue: QueueId, blob: BlobId, offset: usize, bytes: &[u8]) -> Upload<'_> {
    Upload { queue, blob, offset: offset as u64, total: 0, bytes }
}

/// Uploads a blob of `length` bytes.
pub fn upload(store: &mut Store, queue: QueueId, length: usize, ns: u64) -> BlobId {
    let (content, mut blob) = (content(length), BlobId::NONE);
    for (number, bytes) in content.chunks(CHUNK).enumerate() {
        let chunk = Upload { total: length as u64, ..chunk(queue, blob, number * CHUNK, bytes) };
        let (named, held_bytes) = store.upload(&chunk, at(ns)).expect("there is room");
        assert_eq!(held_bytes as usize, number * CHUNK + bytes.len());
        blob = named;
    }
    blob
}

/// The record of a message that refers to a blob.
pub fn record_with_blob(blob: BlobId, length: usize, attributes: &[Attribute<'_>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let named = Attribute::Blob { id: blob, length: length as u64 };
    record::write(&mut bytes, &[&[named], attributes].concat(), b"");
    bytes
}

pub fn put_with_blob(
    store: &mut Store,
    queue: QueueId,
    (blob, length): (BlobId, usize),
    attributes: &[Attribute<'_>],
) -> Result<u64, Rejection> {
    let record = record_with_blob(blob, length, attributes);
    put(store, queue, Records::parse(&record, 1).expect("a record"), at(0))
}

/// The bytes of a blob from an offset on, or `None` if there is no such blob.
pub fn read(store: &mut Store, blob: BlobId, offset: u64, length: u32, ns: u64) -> Option<Vec<u8>> {
    let wanted = Download { queue: QueueId::new(1, 3, 0), blob, offset, length };
    match store.download(&wanted, at(ns)) {
        Ok((_, slices)) => Some(slices.flat_map(|slice| slice.to_vec()).collect()),
        Err(why) => {
            assert_eq!(why.code, Code::NoSuchBlob);
            None
        }
    }
}

pub fn blob_exists(store: &mut Store, blob: BlobId) -> bool {
    read(store, blob, 0, 1, 0).is_some()
}

pub fn held_bytes(store: &Store, queue: QueueId) -> u64 {
    figure(&store.stat(queue, at(0)).expect("the queue is there"), "held_bytes")
}

pub fn take(store: &mut Store, queue: QueueId, acknowledged: bool, ns: u64) -> LeaseId {
    let (group, mut taken) = (GroupId::DEFAULT, Taken::new());
    let (bytes_max, wait_ms, lease_ms) = (0, 0, 0);
    let take = Take { queue, messages_max: 1, bytes_max, wait_ms, lease_ms, group, acknowledged };
    store.take(&take, at(ns), &mut taken).expect("a valid take");
    assert_eq!(taken.count, 1);
    taken.lease
}

pub fn ack(store: &mut Store, queue: QueueId, lease: LeaseId) {
    let (mut room, mut verdicts) = (Vec::new(), Vec::new());
    let settled = store.ack(&settle(queue, lease, &[(0, 1)], &mut room), at(0), &mut verdicts);
    assert_eq!(settled.map(|settled| settled.settled), Ok(1));
}

/// Runs turns until nothing is due at the given time, as a shard does.
pub fn advance_to(store: &mut Store, ns: u64) {
    while store.is_due(at(ns)) {
        store.expire(at(ns));
    }
    store.expire(at(ns));
}
