//! Ids that were created before a restart of the server are not valid after it.

use std::collections::BTreeSet;
use std::io::Write;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use ringway_protocol::request::Subscribe;
use ringway_protocol::{
    BlobId, Code, GroupId, LeaseId, QueueId, QueueOptions, Records, SubscriptionId,
};
use ringway_queue::Store;
use ringway_queue::origin::Origin;

use crate::blobs::stage::{chunk, declare, store, take, upload};
use crate::leases::stage::Stage;
use crate::support::{at, put, record_of, settle};

const SECOND: u64 = 1_000_000_000;
/// Ids are numbered by time. This many numbers belong to each second.
const PER_SECOND: u64 = 10_000_000;

/// One id of each kind.
type Ids = (QueueId, LeaseId, SubscriptionId, BlobId);

const CLIENT: Origin = Origin::of_server(3, 1);

/// A store of a server that started `seconds` after the first one.
fn started_after(seconds: u64) -> Store {
    let mut store = store();
    store.begin_ids_at((1_800_000_000 + seconds) * PER_SECOND, at(seconds * SECOND));
    store
}

/// Declares a queue, and creates an id of each kind in it.
fn create_ids(store: &mut Store, ns: u64) -> Ids {
    store.tell_time(at(ns));
    let queue = declare(store, "jobs", QueueOptions::default());
    let record = record_of(b"job");
    put(store, queue, Records::parse(&record, 1).expect("a record"), at(ns)).expect("room");
    let lease = take(store, queue, false, ns);
    let subscribe = Subscribe {
        queue,
        group: GroupId::DEFAULT,
        messages: 1,
        bytes: 0,
        batch_max: 0,
        lease_ms: 0,
        rate: 0,
    };
    let subscription = store.subscribe(&subscribe, CLIENT, at(ns)).expect("there is room");
    (queue, lease, subscription, upload(store, queue, 9, ns))
}

#[test]
fn ids_from_before_a_restart_are_not_valid() {
    let (mut first, mut second) = (started_after(0), started_after(1));
    let (old_queue, old_lease, old_subscription, old_blob) = create_ids(&mut first, 0);
    let (queue, lease, subscription, blob) = create_ids(&mut second, SECOND);
    assert!(old_queue != queue && old_lease != lease);
    assert!(old_subscription != subscription && old_blob != blob);
    let (mut room, mut verdicts) = (Vec::new(), Vec::new());
    let mut ack = |queue, lease| {
        let settle = settle(queue, lease, &[(0, 1)], &mut room);
        let settled = second.ack(&settle, at(SECOND), &mut verdicts);
        settled.map(|it| (it.settled, it.stale)).map_err(|why| why.code)
    };
    assert_eq!(ack(old_queue, old_lease), Err(Code::NoSuchQueue));
    assert_eq!(ack(queue, old_lease), Ok((0, 1)), "a lease from before the restart is stale");
    assert_eq!(ack(queue, lease), Ok((1, 0)));
    let ended = second.unsubscribe(queue, old_subscription, CLIENT, at(SECOND));
    assert_eq!(ended.map_err(|why| why.code), Err(Code::NoSuchLease));
    let added = second.upload(&chunk(queue, old_blob, 9, b"more"), at(SECOND));
    assert_eq!(added.map_err(|why| why.code), Err(Code::NoSuchBlob));
}

#[test]
fn ids_do_not_run_ahead_of_the_clock_if_a_queue_is_created_repeatedly() {
    let mut store = started_after(0);
    let mut ids = BTreeSet::new();
    for round in 0..20_000_u64 {
        let ns = round * 1_000_000;
        store.tell_time(at(ns));
        let queue = declare(&mut store, "short", QueueOptions::default());
        let number = (queue.0 >> 32) << 24 | queue.0 & 0xff_ffff;
        assert!(ids.insert(queue), "an id is used only once");
        assert!(number <= 1_800_000_000 * PER_SECOND + ns / 100, "a later start begins after it");
        assert_eq!(store.name(queue), Ok("short"));
        store.delete(queue).expect("it is there");
        assert_eq!(store.name(queue).map_err(|why| why.code), Err(Code::NoSuchQueue));
    }
    let slots: BTreeSet<_> = ids.iter().map(|queue| queue.slot()).collect();
    assert!(slots.len() < 2_000, "{} slots for one queue at a time", slots.len());
}

/// Continues with these changes. Returns their checkpoint, which has no trace of deleted queues.
fn restore(stage: &mut Stage, changes: &[u8]) -> Vec<u8> {
    let (mut follower, mut state) = (Stage::durable().store, Vec::new());
    follower.apply(changes).expect("valid changes");
    follower.write_state(&mut |part| state.write_all(part)).expect("written");
    stage.store = Stage::durable().store;
    stage.store.apply(&state).expect("a valid state");
    stage.store.tell_time(stage.now);
    stage.store.lead();
    stage.store.record_changes();
    state
}

proptest! {
    #[test]
    fn neither_a_restart_nor_a_backup_repeats_the_id_of_a_queue(
        steps in vec((0..500_u64, 0..4_u8, 0..8_u8, any::<Index>()), 100),
    ) {
        let (mut stage, mut log) = (Stage::durable(), Vec::new());
        let (mut ids, mut backups) = (BTreeSet::new(), Vec::new());
        stage.store.record_changes();
        for (ms, name, event, backup) in steps {
            stage.advance(ms);
            let name = format!("q{name}");
            match stage.store.open(&name) {
                Ok(queue) => _ = stage.store.delete(queue).expect("it is there"),
                Err(_) => prop_assert!(ids.insert(stage.declare(&name, QueueOptions::default()))),
            }
            stage.advance(0);
            stage.store.append_changes(&mut log);
            backups.push(log.clone());
            if event == 0 {
                stage.advance(1_700); // only the clock tells two starts from one backup apart
                log = restore(&mut stage, backup.get::<Vec<u8>>(&backups));
            } else if event < 3 {
                log = restore(&mut stage, &log);
            }
        }
    }
}

#[test]
fn a_lane_that_stops_leaves_no_subscription() {
    let mut store = started_after(0);
    let (queue, _, subscription, _) = create_ids(&mut store, 0);
    store.unsubscribe_all(CLIENT, at(0));
    let again = store.unsubscribe(queue, subscription, CLIENT, at(0));
    assert_eq!(again.map_err(|why| why.code), Err(Code::NoSuchLease));
}
