//! When messages come after a restart.

use ringway_protocol::{Attribute, Records, record};
use ringway_shards::queue::{Now, Taken};
use ringway_shards::storage::timeline::after_downtime;

use super::stage::{TestPlane, name_in, put_in};
use crate::requests::{SECOND, advance_to, take};
use crate::support::put;

#[test]
fn a_message_comes_at_its_time_of_day_even_if_the_last_server_had_the_wrong_time() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut plane = TestPlane::start(folder.path(), 1, 10_000);
    let shard = &mut plane.shards[0];
    let mut records = Vec::new();
    let due = Attribute::AtMs(shard.now.wall_ms + 5_000);
    record::write(&mut records, &[due], b"a job");
    shard.now.wall_ms -= 3_600_000;
    let now = shard.now;
    shard.turn(|stores| {
        let store = stores.at(0);
        store.tell_time(now);
        let (queue, _) = store.declare(&name_in(0), None).expect("a valid name");
        put(store, queue, Records::parse(&records, 1).expect("a record"), now).expect("room");
    });
    drop(plane);
    let mut plane = TestPlane::start(folder.path(), 1, 10_006);
    let store = plane.shards[0].stores.at(0);
    let queue = store.open(&name_in(0)).expect("it was stored");
    for seconds in [10_006, 10_007] {
        advance_to(store, seconds * SECOND);
    }
    let figures = store.stat(queue, crate::support::at(10_007 * SECOND)).expect("it is there");
    assert_eq!(crate::support::figure(&figures, "ready"), 1);
}

#[test]
fn messages_that_were_being_moved_come_back_soon() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut plane = TestPlane::start(folder.path(), 1, 10_000);
    let shard = &mut plane.shards[0];
    let now = shard.now;
    shard.turn(|stores| {
        put_in(stores, 0, b"a job", now);
        let store = stores.at(0);
        let queue = store.open(&name_in(0)).expect("it was declared");
        let (spans, mut taken) = (store.spans(queue).expect("it is there"), Taken::new());
        let mut portion =
            ringway_requests::moves::Portion { spans, limit: 1, ..Default::default() };
        store.lease_portion(queue, &mut portion, now, &mut taken).expect("the queue is there");
        assert_eq!(taken.count, 1);
    });
    drop(plane);
    let mut plane = TestPlane::start(folder.path(), 1, 10_001);
    let store = plane.shards[0].stores.at(0);
    let queue = store.open(&name_in(0)).expect("it was stored");
    advance_to(store, 10_007 * SECOND);
    take(store, queue, true, 10_007 * SECOND);
}

#[test]
fn a_start_adds_only_the_downtime_to_the_stored_clock() {
    // The wall clock when the stored clock showed 10,000 s, and at the start; the downtime.
    for (case, last_wall, wall, downtime) in [
        ("never set", 10_000, 10_060, 60),
        ("set ahead before", 17_200, 17_260, 60),
        ("set back before", 2_800, 2_860, 60),
        ("set back meanwhile", 10_000, 2_860, 0),
        ("set ahead before, and a little back meanwhile", 17_200, 17_190, 0),
        ("set ahead before, which is undone", 17_200, 10_060, 60),
        ("set back before, which is undone", 0, 10_060, 60),
    ] {
        let last = Now { ns: 10_000 * SECOND, wall_ms: last_wall * 1_000 };
        assert_eq!(after_downtime(last, wall * SECOND), last.ns + downtime * SECOND, "{case}");
    }
}
