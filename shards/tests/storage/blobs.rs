//! Long messages that the log sees differently than the running server.

use ringway_protocol::{Code, Level, QueueId, QueueOptions};
use ringway_shards::queue::Store;
use ringway_shards::queue::cache::{Key, StoredRun};

use super::stage::{config, name_in};
use crate::requests::{SECOND, ack, advance_to, put_with_blob, read, take, upload};

const LENGTH: usize = 200_000;

/// Returns a store that records its changes, with a durable queue and one in memory.
fn leader() -> (Store, QueueId, QueueId) {
    let mut store = Store::new(config());
    store.record_changes();
    let in_memory = QueueOptions { level: Level::OnlyMemory, ..QueueOptions::default() };
    let (durable, _) = store.declare(&name_in(0), None).expect("declared");
    let (in_memory, _) = store.declare("in-memory", Some(in_memory)).expect("declared");
    (store, durable, in_memory)
}

fn follower_of(store: &mut Store) -> Store {
    let (mut changes, mut follower) = (Vec::new(), Store::new(config()));
    store.append_changes(&mut changes);
    follower.apply(&changes).expect("the changes fit");
    follower
}

fn stored_blobs(store: &Store) -> usize {
    let mut count = 0;
    store.visit_payloads(|StoredRun { key, .. }| count += usize::from(matches!(key, Key::Blob(_))));
    count
}

#[test]
fn uploads_without_a_stored_message_do_not_stay_on_the_disk() {
    let (mut store, durable, in_memory) = leader();
    let [given_up, _forgotten, elsewhere, both] =
        [(); 4].map(|()| upload(&mut store, durable, LENGTH, 0));
    store.give_up_blob(given_up);
    for (queue, blob) in [(in_memory, elsewhere), (in_memory, both), (durable, both)] {
        put_with_blob(&mut store, queue, (blob, LENGTH), &[]).expect("put");
    }
    advance_to(&mut store, 61 * SECOND);
    assert_eq!((store.blobs(), stored_blobs(&follower_of(&mut store))), (2, 1));
}

#[test]
fn a_stored_queue_refuses_a_payload_that_the_log_does_not_have() {
    let (mut store, durable, in_memory) = leader();
    let blob = upload(&mut store, in_memory, LENGTH, 0);
    let refused = put_with_blob(&mut store, durable, (blob, LENGTH), &[]);
    assert_eq!(refused.map_err(|why| why.code), Err(Code::Conflict));
    assert_eq!(follower_of(&mut store).messages(), 0);
}

/// Earlier versions have written such logs.
#[test]
fn a_message_without_its_chunks_costs_only_its_payload() {
    let (mut store, durable, _) = leader();
    let (mut follower, blob) = (follower_of(&mut store), upload(&mut store, durable, LENGTH, 0));
    store.append_changes(&mut Vec::new());
    put_with_blob(&mut store, durable, (blob, LENGTH), &[]).expect("put");
    let mut changes = Vec::new();
    store.append_changes(&mut changes);
    follower.apply(&changes).expect("the message is restored");
    let mut restored = Store::new(config());
    let mut apply = |changes: &[u8]| restored.apply(changes).map_err(std::io::Error::other);
    follower.write_state(&mut apply).expect("a checkpoint keeps it");
    restored.lead();
    let lease = take(&mut restored, durable, false, 0);
    assert_eq!(read(&mut restored, blob, 0, 100, 0), None);
    ack(&mut restored, durable, lease);
    assert_eq!((restored.messages(), restored.blobs()), (0, 0));
}
