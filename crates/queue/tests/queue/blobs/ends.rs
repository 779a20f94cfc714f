//! A blob is held until the last message that refers to it ends, whatever ends the message.

use ringway_protocol::request::{HeaderFilter, Move, Put};
use ringway_protocol::{Attribute, GroupId, QueueId, QueueOptions, Records};
use ringway_queue::{Store, Stored};

use super::stage::{
    SECOND, ack, advance_to, blob_exists, content, declare, held_bytes, put_with_blob, read,
    record_with_blob, store, take, upload,
};
use crate::support::moving::move_within;
use crate::support::{at, purge, settle_with};

#[test]
fn a_blob_can_be_read_for_a_minute_after_a_take_that_acknowledges_at_once() {
    let mut store = store();
    let queue = declare(&mut store, "q", QueueOptions::default());
    let blob = upload(&mut store, queue, 100_000, 0);
    put_with_blob(&mut store, queue, (blob, 100_000), &[]).expect("stored");
    take(&mut store, queue, true, 0);
    advance_to(&mut store, 50 * SECOND);
    let found = read(&mut store, blob, 0, 1 << 20, 50 * SECOND);
    assert_eq!(found, Some(content(100_000)));
    assert_eq!(held_bytes(&store, queue), 102_400, "the blob counts against its queue");
    advance_to(&mut store, 109 * SECOND);
    assert_eq!(store.blobs(), 1);
    advance_to(&mut store, 111 * SECOND);
    assert_eq!((store.blobs(), held_bytes(&store, queue)), (0, 0));
}

/// Checks that nothing is left of a message and its blob after `end`.
fn check_end(
    options: QueueOptions,
    attributes: &[Attribute<'_>],
    end: impl Fn(&mut Store, QueueId),
) {
    let mut store = store();
    let queue = declare(&mut store, "q", options);
    let blob = upload(&mut store, queue, 100_000, 0);
    put_with_blob(&mut store, queue, (blob, 100_000), attributes).expect("stored");
    assert!(blob_exists(&mut store, blob));
    end(&mut store, queue);
    assert_eq!(store.blobs(), 0);
    if store.stat(queue, at(0)).is_ok() {
        store.expire(at(90 * SECOND));
        assert_eq!(held_bytes(&store, queue), 0);
    }
}

#[test]
fn a_blob_is_freed_with_its_message_whatever_ends_the_message() {
    let plain = QueueOptions::default();
    check_end(plain, &[], |store, queue| {
        assert_eq!(purge(store, queue, at(0)), Ok(1));
    });
    check_end(plain, &[], |store, queue| {
        take(store, queue, false, 0);
        assert_eq!(store.delete(queue), Ok(1));
    });
    check_end(plain, &[Attribute::DelayMs(5_000)], |store, queue| {
        assert_eq!(store.delete(queue), Ok(1), "the message was scheduled");
    });
    check_end(plain, &[], |store, queue| {
        assert_eq!(store.remove(queue, [0].into_iter()).map(|removal| removal.removed), Ok(1));
    });
    check_end(plain, &[Attribute::TimeToLiveMs(1_000)], |store, _| advance_to(store, 2 * SECOND));
    let short = QueueOptions { ttl_ms: 1_000, ..plain };
    check_end(short, &[], |store, _| advance_to(store, 3 * SECOND));
    check_end(plain, &[Attribute::DelayMs(5_000)], |store, queue| {
        advance_to(store, 6 * SECOND);
        assert_eq!(store.blobs(), 1, "the message is due");
        let lease = take(store, queue, false, 6 * SECOND);
        ack(store, queue, lease);
    });
    let keeps = QueueOptions { keep_ms: 30_000, ..plain };
    check_end(keeps, &[], |store, queue| {
        let lease = take(store, queue, false, 0);
        ack(store, queue, lease);
        assert_eq!(store.blobs(), 1, "the message is kept for later groups");
        advance_to(store, 80 * SECOND);
    });
    check_end(keeps, &[], |store, queue| {
        let lease = take(store, queue, false, 0);
        ack(store, queue, lease);
        store.alter(queue, plain, at(0)).expect("valid options");
    });
    check_end(keeps, &[], |store, queue| {
        assert_eq!(purge(store, queue, at(0)), Ok(1));
    });
}

#[test]
fn dead_letters_and_moved_messages_keep_their_blobs() {
    let mut store = store();
    let queue = declare(&mut store, "q", QueueOptions { deliveries_max: 1, ..Default::default() });
    let blob = upload(&mut store, queue, 100_000, 0);
    put_with_blob(&mut store, queue, (blob, 100_000), &[]).expect("stored");
    let lease = take(&mut store, queue, false, 0);
    let (mut room, mut verdicts) = (Vec::new(), Vec::new());
    let nack = settle_with((queue, lease), &[(0, 1)], Some(0), &mut room);
    store.nack(&nack, at(0), &mut verdicts).expect("the lease lives");
    store.delete(queue).expect("it is there");
    let dead_letters = store.open("q.dead").expect("there is a dead letter");
    assert!(blob_exists(&mut store, blob) && held_bytes(&store, dead_letters) > 100_000);
    let target = declare(&mut store, "target", QueueOptions::default());
    let filter: Option<HeaderFilter<'_>> = None;
    let group = GroupId::DEFAULT;
    let wanted =
        Move { from: dead_letters, to: Some(target), group, limit: 9, redrive: true, filter };
    let moved = move_within(&mut store, &wanted, at(0)).expect("both are here");
    assert_eq!((moved.moved, moved.refused), (1, 0));
    store.delete(dead_letters).expect("it is there");
    assert!(blob_exists(&mut store, blob));
    let lease = take(&mut store, target, false, 0);
    ack(&mut store, target, lease);
    assert_eq!(store.blobs(), 0);
}

#[test]
fn a_duplicate_is_accepted_after_its_blob_was_freed() {
    let mut store = store();
    let options = QueueOptions { dedup_ms: 60_000, ..Default::default() };
    let queue = declare(&mut store, "q", options);
    let blob = upload(&mut store, queue, 100_000, 0);
    let id = [Attribute::DeduplicationId(b"once")];
    put_with_blob(&mut store, queue, (blob, 100_000), &id).expect("stored");
    let lease = take(&mut store, queue, false, 0);
    ack(&mut store, queue, lease);
    assert_eq!(store.blobs(), 0);
    let (record, mut stored) = (record_with_blob(blob, 100_000, &id), Stored::new());
    let records = Records::parse(&record, 1).expect("a record");
    store.put_at_once(&Put::new(queue, records), at(0), &mut stored).expect("known");
    assert!(stored.is_duplicate());
}

#[test]
fn a_blob_is_freed_when_no_group_needs_its_message() {
    use ringway_protocol::request::{GroupFlags, Start};
    let mut store = store();
    let queue = declare(&mut store, "q", QueueOptions::default());
    let flags = GroupFlags::default();
    store.create_group(queue, "audit", Start::Earliest, flags, at(0)).expect("a new group");
    let blob = upload(&mut store, queue, 100_000, 0);
    put_with_blob(&mut store, queue, (blob, 100_000), &[]).expect("stored");
    let lease = take(&mut store, queue, false, 0);
    ack(&mut store, queue, lease);
    assert!(blob_exists(&mut store, blob));
    store.delete_group(queue, "audit").expect("it is there");
    assert_eq!(store.blobs(), 0);
}
