//! Blobs are uploaded in chunks, read, and used by messages. Their bytes count against a queue.

use ringway_protocol::request::Upload;
use ringway_protocol::{BlobId, Code, FullPolicy, QueueId, QueueOptions, Records};

use super::stage::{
    CHUNK, SECOND, SEGMENT, ack, advance_to, blob_exists, chunk, content, declare, held_bytes,
    put_with_blob, read, record_with_blob, store, take, upload,
};
use crate::support::{at, put};

#[test]
fn a_blob_can_be_uploaded_and_read_in_pieces_of_any_size() {
    let mut store = store();
    let queue = declare(&mut store, "q", QueueOptions::default());
    for length in [1, 4_096, 4_097, CHUNK, CHUNK + 1, 200_000, 1 << 20] {
        let (whole, blob) = (content(length), upload(&mut store, queue, length, 0));
        for (offset, count) in [(0, 1 << 20), (1, CHUNK), (CHUNK - 1, 3), (length - 1, 9)] {
            let expected = &whole[offset.min(length)..(offset + count).min(length)];
            let found = read(&mut store, blob, offset as u64, count as u32, 0);
            assert_eq!(found.as_deref(), Some(expected), "{count} from {offset} of {length}");
        }
        assert_eq!(read(&mut store, blob, u64::MAX, 9, 0), Some(Vec::new()));
    }
    // Chunks of different sizes, without a total length.
    let (whole, mut blob, mut offset) = (content(150_000), BlobId::NONE, 0);
    for size in [0, 1, 4_000, 60_000, 7, 65_536].into_iter().cycle() {
        let bytes = &whole[offset..whole.len().min(offset + size)];
        blob = store.upload(&chunk(queue, blob, offset, bytes), at(0)).expect("there is room").0;
        offset += bytes.len();
        if offset == whole.len() {
            break;
        }
    }
    assert_eq!(read(&mut store, blob, 0, 1 << 20, 0), Some(whole));
}

#[test]
fn a_repeated_chunk_is_accepted_and_one_after_a_gap_is_refused() {
    let mut store = store();
    let queue = declare(&mut store, "q", QueueOptions::default());
    let other = declare(&mut store, "other", QueueOptions::default());
    let first = Upload { total: 12, ..chunk(queue, BlobId::NONE, 0, b"first ") };
    let (blob, _) = store.upload(&first, at(0)).expect("there is room");
    let mut ask = |chunk: Upload<'_>| store.upload(&chunk, at(0)).map_err(|why| why.code);
    for _ in 0..2 {
        assert_eq!(ask(Upload { blob, ..first }), Ok((blob, 6)));
    }
    assert_eq!(
        ask(chunk(queue, blob, 0, b"")),
        Ok((blob, 6)),
        "an empty chunk asks for the length"
    );
    assert_eq!(ask(chunk(queue, blob, 7, b"gap")), Err(Code::Conflict));
    assert_eq!(ask(chunk(queue, blob, usize::MAX, b"wraps")), Err(Code::Conflict));
    assert_eq!(ask(chunk(queue, blob, 6, b"too long")), Err(Code::Conflict));
    assert_eq!(ask(Upload { total: 13, ..chunk(queue, blob, 6, b"a") }), Err(Code::Conflict));
    assert_eq!(ask(chunk(other, blob, 6, b"second")), Err(Code::Conflict), "of another queue");
    assert_eq!(ask(chunk(queue, BlobId::NONE, 1, b"a")), Err(Code::Conflict));
    let later = BlobId::new(blob.generation() + 1, 3, blob.slot());
    let elsewhere = BlobId::new(1, 4, blob.slot());
    assert_eq!(ask(chunk(queue, later, 0, b"a")), Err(Code::NoSuchBlob));
    assert_eq!(ask(chunk(queue, BlobId::new(1, 3, 99), 0, b"a")), Err(Code::NoSuchBlob));
    assert_eq!(ask(chunk(queue, elsewhere, 0, b"a")), Err(Code::OtherShard));
    assert_eq!(ask(chunk(QueueId::new(9, 3, 9), blob, 6, b"a")), Err(Code::NoSuchQueue));
    assert_eq!(
        ask(chunk(queue, blob, 3, b"st sec")),
        Ok((blob, 9)),
        "a part of the chunk was uploaded before"
    );
    assert_eq!(ask(chunk(queue, blob, 6, b"second")), Ok((blob, 12)));
    put_with_blob(&mut store, queue, (blob, 12), &[]).expect("it is whole");
    let mut ask = |chunk: Upload<'_>| store.upload(&chunk, at(0)).map_err(|why| why.code);
    assert_eq!(ask(chunk(queue, blob, 6, b"second")), Ok((blob, 12)), "a repeat is harmless");
    assert_eq!(
        ask(chunk(queue, blob, 12, b"more")),
        Err(Code::Conflict),
        "a message refers to the blob"
    );
}

#[test]
fn a_put_can_refer_only_to_a_complete_blob_of_this_shard() {
    let mut store = store();
    let queue = declare(&mut store, "q", QueueOptions::default());
    let blob = upload(&mut store, queue, 70_000, 0);
    let begun = Upload { total: 10, ..chunk(queue, BlobId::NONE, 0, b"half") };
    let begun = store.upload(&begun, at(0)).expect("there is room").0;
    let mut refusal = |blob, length| {
        put_with_blob(&mut store, queue, (blob, length), &[]).map_err(|why| why.code)
    };
    assert_eq!(refusal(blob, 69_999), Err(Code::Conflict));
    assert_eq!(refusal(begun, 4), Err(Code::Conflict), "the upload is not complete");
    assert_eq!(refusal(BlobId::new(7, 3, 0), 70_000), Err(Code::NoSuchBlob));
    assert_eq!(refusal(BlobId::new(1, 3, 9), 70_000), Err(Code::NoSuchBlob));
    assert_eq!(refusal(BlobId::new(1, 0, 0), 70_000), Err(Code::OtherShard));
    // One invalid message refuses the whole batch, which then keeps no blob.
    let batch = [record_with_blob(blob, 70_000, &[]), record_with_blob(blob, 1, &[])].concat();
    let refused = put(&mut store, queue, Records::parse(&batch, 2).expect("two"), at(0));
    assert_eq!(refused.map_err(|why| why.code), Err(Code::Conflict));
    assert_eq!((store.messages(), store.blobs()), (0, 2));
    advance_to(&mut store, 61 * SECOND);
    assert_eq!((store.blobs(), held_bytes(&store, queue)), (0, 0));
}

#[test]
fn a_blob_is_freed_with_the_last_message_that_refers_to_it() {
    let mut store = store();
    let queue = declare(&mut store, "q", QueueOptions::default());
    let blob = upload(&mut store, queue, 200_000, 0);
    let counted = 200_704;
    assert_eq!(
        held_bytes(&store, queue),
        counted,
        "a blob counts in whole pages, even without a message"
    );
    let batch =
        [record_with_blob(blob, 200_000, &[]), record_with_blob(blob, 200_000, &[])].concat();
    put(&mut store, queue, Records::parse(&batch, 2).expect("two"), at(0)).expect("stored");
    assert_eq!(
        held_bytes(&store, queue),
        SEGMENT + 2 * counted,
        "a blob counts for each of its messages"
    );
    advance_to(&mut store, 100 * SECOND);
    let leases = [0, 1].map(|_| take(&mut store, queue, false, 100 * SECOND));
    ack(&mut store, queue, leases[1]);
    assert_eq!(
        (held_bytes(&store, queue), blob_exists(&mut store, blob)),
        (SEGMENT + counted, true)
    );
    ack(&mut store, queue, leases[0]);
    assert_eq!((blob_exists(&mut store, blob), store.blobs()), (false, 0));
    advance_to(&mut store, 101 * SECOND);
    assert_eq!(held_bytes(&store, queue), 0);
    let next = upload(&mut store, queue, 10, 0);
    assert!(next != blob, "an id is used only once");
}

#[test]
fn an_unused_blob_is_dropped_a_minute_after_its_last_chunk() {
    let mut store = store();
    let queue = declare(&mut store, "q", QueueOptions::default());
    let blob = upload(&mut store, queue, 5, 0);
    let more = chunk(queue, blob, 0, b"");
    advance_to(&mut store, 59 * SECOND);
    store.upload(&more, at(59 * SECOND)).expect("it is there");
    advance_to(&mut store, 118 * SECOND);
    assert_eq!(store.blobs(), 1);
    advance_to(&mut store, 120 * SECOND);
    assert_eq!((store.blobs(), held_bytes(&store, queue)), (0, 0));
    // The queue can be deleted before that.
    upload(&mut store, queue, 100_000, 120 * SECOND);
    store.delete(queue).expect("it is there");
    advance_to(&mut store, 200 * SECOND);
    assert_eq!(store.blobs(), 0);
}

#[test]
fn a_full_queue_refuses_a_blob() {
    let mut store = store();
    let queue = declare(&mut store, "q", QueueOptions { bytes_max: 1 << 20, ..Default::default() });
    let mut begin = |total| {
        let first = Upload { total, ..chunk(queue, BlobId::NONE, 0, b"begins") };
        store.upload(&first, at(0)).map_err(|why| why.code)
    };
    assert_eq!(begin((1 << 20) - SEGMENT + 1), Err(Code::TooLarge), "no room for its message");
    assert_eq!(begin(u64::MAX), Err(Code::TooLarge));
    let (blob, _) = begin(600_000).expect("there is room");
    assert_eq!(begin(600_000), Err(Code::QueueFull), "the announced length counts at once");
    assert_eq!(begin(300_000).map(|(_, length)| length), Ok(6));
    assert_eq!(held_bytes(&store, queue), 602_112 + 303_104);
    advance_to(&mut store, 61 * SECOND);
    assert!(!blob_exists(&mut store, blob));
    store.set_message_bytes_max(100_000);
    let first = Upload { total: 100_001, ..chunk(queue, BlobId::NONE, 0, b"") };
    assert_eq!(store.upload(&first, at(0)).map_err(|why| why.code), Err(Code::TooLarge));
}

#[test]
fn drop_oldest_drops_only_as_many_messages_as_a_blob_needs() {
    let mut store = store();
    let full_policy = FullPolicy::DropOldest;
    let options = QueueOptions { bytes_max: 1 << 20, full_policy, ..Default::default() };
    let queue = declare(&mut store, "q", options);
    let mut blobs = Vec::new();
    for _ in 0..12 {
        let blob = upload(&mut store, queue, 200_000, 0);
        put_with_blob(&mut store, queue, (blob, 200_000), &[]).expect("the oldest goes");
        blobs.push(blob);
        assert!(held_bytes(&store, queue) <= 1 << 20);
        assert_eq!(store.blobs(), blobs.len().min(5));
    }
    // The put drops the message that refers to the blob, and its own messages refer to it again.
    let oldest = blobs[7];
    let batch = [0, 1, 2, 3, 4].map(|_| record_with_blob(oldest, 200_000, &[])).concat();
    put(&mut store, queue, Records::parse(&batch, 5).expect("five"), at(0)).expect("stored");
    assert_eq!((store.blobs(), store.messages(), blob_exists(&mut store, oldest)), (1, 5, true));
    // A batch that can never fit drops no messages.
    let batch = [0, 1, 2, 3, 4, 5].map(|_| record_with_blob(oldest, 200_000, &[])).concat();
    let refused = put(&mut store, queue, Records::parse(&batch, 6).expect("six"), at(0));
    assert_eq!(refused.map_err(|why| why.code), Err(Code::TooLarge));
    assert_eq!(store.messages(), 5);
}
