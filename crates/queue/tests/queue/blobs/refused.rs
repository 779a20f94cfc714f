//! Uploads that do not become messages use no room in their queue.

use ringway_protocol::record::ID;
use ringway_protocol::request::Upload;
use ringway_protocol::{Attribute, BlobId, Code, QueueId, QueueOptions, Records};
use ringway_queue::Store;
use ringway_queue::limits::ABANDONED_BYTES_MAX;

use super::stage::{
    CHUNK, SECOND, SEGMENT, advance_to, blob_exists, chunk, declare, held_bytes, put_with_blob,
    record_with_blob, store, upload,
};
use crate::support::{at, purge, put};

/// A queue with a limit of 1 MiB.
fn small(store: &mut Store) -> QueueId {
    declare(store, "q", QueueOptions { bytes_max: 1 << 20, ..Default::default() })
}

/// Uploads chunks without a total length until one is refused. Returns the blob, its length, and
/// the error code.
fn overfill(store: &mut Store, queue: QueueId) -> (BlobId, usize, Code) {
    let (bytes, mut blob, mut offset) = (vec![7; CHUNK], BlobId::NONE, 0);
    loop {
        match store.upload(&chunk(queue, blob, offset, &bytes), at(0)) {
            Ok((named, _)) => (blob, offset) = (named, offset + CHUNK),
            Err(why) => return (blob, offset, why.code),
        }
    }
}

#[test]
fn a_refused_chunk_uses_no_room_in_the_queue() {
    let mut store = store();
    let queue = small(&mut store);
    let (blob, length, code) = overfill(&mut store, queue);
    assert_eq!((length, code), ((1 << 20) - CHUNK, Code::TooLarge));
    assert_eq!(held_bytes(&store, queue), 0);
    // The client can still put a message with the accepted chunks, which then count.
    assert!(blob_exists(&mut store, blob));
    put_with_blob(&mut store, queue, (blob, length), &[]).expect("there is room");
    assert_eq!(held_bytes(&store, queue), length as u64 + SEGMENT);
    let (_, length, code) = overfill(&mut store, queue);
    assert_eq!((length, code), (0, Code::QueueFull));
    advance_to(&mut store, 61 * SECOND);
    assert_eq!(store.blobs(), 1);
}

#[test]
fn a_refused_put_uses_no_room_in_the_queue() {
    let mut store = store();
    let options = QueueOptions { bytes_max: 1 << 20, messages_max: 1, ..Default::default() };
    let queue = declare(&mut store, "q", options);
    put_any_blob(&mut store, queue);
    let before = held_bytes(&store, queue);
    let blob = upload(&mut store, queue, 500_000, 0);
    let refused = put_with_blob(&mut store, queue, (blob, 500_000), &[]);
    assert_eq!(refused.map_err(|why| why.code), Err(Code::QueueFull));
    assert_eq!(held_bytes(&store, queue), before);
    // One invalid message refuses the whole batch.
    let batch = [record_with_blob(blob, 500_000, &[]), record_with_blob(blob, 1, &[])].concat();
    let refused = put(&mut store, queue, Records::parse(&batch, 2).expect("two"), at(0));
    assert_eq!(refused.map_err(|why| why.code), Err(Code::Conflict));
    assert_eq!((held_bytes(&store, queue), store.messages()), (before, 1));
    // When there is room, the put can be repeated.
    purge(&mut store, queue, at(0)).expect("the queue is there");
    put_with_blob(&mut store, queue, (blob, 500_000), &[]).expect("the blob was held");
}

fn put_any_blob(store: &mut Store, queue: QueueId) {
    let blob = upload(store, queue, 100_000, 0);
    put_with_blob(store, queue, (blob, 100_000), &[]).expect("there is room");
}

#[test]
fn an_interrupted_upload_uses_no_room_in_the_queue() {
    let mut store = store();
    let queue = small(&mut store);
    let content = vec![7; CHUNK];
    let first = Upload { total: 900_000, ..chunk(queue, BlobId::NONE, 0, &content) };
    let (blob, _) = store.upload(&first, at(0)).expect("there is room");
    store.note_uploader(blob, (1, 7));
    store.forget(1, 8, at(0));
    assert_eq!(held_bytes(&store, queue), 901_120, "another connection has ended");
    store.forget(1, 7, at(0));
    assert_eq!((held_bytes(&store, queue), blob_exists(&mut store, blob)), (0, true));
    // The client can continue the upload on a new connection.
    let second = Upload { total: 900_000, ..chunk(queue, blob, CHUNK, &content) };
    assert_eq!(store.upload(&second, at(0)).map(|(_, length)| length), Ok(2 * CHUNK as u64));
    store.note_uploader(blob, (1, 9));
    assert_eq!(held_bytes(&store, queue), 901_120);
    store.forget(1, 9, at(0));
    advance_to(&mut store, 61 * SECOND);
    assert_eq!((held_bytes(&store, queue), store.blobs()), (0, 0));
}

#[test]
fn interrupted_uploads_are_kept_up_to_a_limit() {
    let mut store = store();
    let queue = declare(&mut store, "q", QueueOptions::default());
    let length = 4 << 20;
    for _ in 0..9 {
        let blob = upload(&mut store, queue, length, 0);
        store.note_uploader(blob, (1, 7));
    }
    store.forget(1, 7, at(0));
    assert_eq!(held_bytes(&store, queue), 0);
    assert_eq!(store.blobs() as u64, ABANDONED_BYTES_MAX / length as u64);
    advance_to(&mut store, 61 * SECOND);
    assert_eq!(store.blobs(), 0);
}

#[test]
fn a_duplicate_uses_no_room_in_the_queue() {
    for id in [Attribute::DeduplicationId(b"a"), Attribute::Header { name: ID, value: b"a" }] {
        let mut store = store();
        let options = QueueOptions { bytes_max: 1 << 20, dedup_ms: 60_000, ..Default::default() };
        let queue = declare(&mut store, "q", options);
        for _ in 0..5 {
            let blob = upload(&mut store, queue, 409_600, 0);
            assert_eq!(put_with_blob(&mut store, queue, (blob, 409_600), &[id]), Ok(0));
            assert_eq!(held_bytes(&store, queue), 409_600 + SEGMENT);
        }
    }
}
