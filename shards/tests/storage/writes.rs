//! Short and failed writes, and a full disk.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};

use ringway_protocol::{Level, QueueOptions, Records};
use ringway_shards::storage::folder::{log_name, unfinished};

use super::stage::{Fault, Operation, TestPlane, TestShard, name_in, put_in, restored};
use crate::requests::take;
use crate::support::{put, record_of};

/// Puts a message into a queue whose puts are answered when they are written.
fn put_written(shard: &mut TestShard) {
    let now = shard.now;
    shard.turn(|stores| {
        let options = QueueOptions { level: Level::Written, ..QueueOptions::default() };
        let store = stores.at(0);
        let (queue, _) = store.declare("written", Some(options)).expect("valid options");
        let record = record_of(b"a job");
        let records = Records::parse(&record, 1).expect("a record");
        put(store, queue, records, now).expect("there is room");
    });
}

/// Completes the operation under way, which has failed. Nothing may follow it.
fn check_failure(mut shard: TestShard) {
    let operations = shard.disk.operations.clone();
    let completed = catch_unwind(AssertUnwindSafe(|| shard.complete()));
    assert!(completed.is_err(), "an error ends the process");
    assert_eq!(shard.disk.operations, operations, "and no operation is repeated");
}

#[test]
fn a_short_write_is_continued() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut plane = TestPlane::start(folder.path(), 1, 1);
    let shard = &mut plane.shards[0];
    let now = shard.now;
    shard.disk.faults.extend([Fault::Short(10), Fault::Short(1)]);
    shard.begin_turn(|stores| put_in(stores, 0, b"a job", now));
    for _ in 0..2 {
        assert!(shard.complete() && !shard.is_committed(), "only a part is written");
    }
    assert!(shard.complete() && shard.is_committed());
    let Operation::Write { length: whole, .. } = shard.disk.operations[0] else {
        panic!("{:?}", shard.disk.operations)
    };
    let rest = |done: usize| {
        // The first write repeats the header of its file.
        Operation::Write { at: done as u64, length: whole - done, syncs: true }
    };
    assert_eq!(shard.disk.operations, [rest(0), rest(10), rest(11)]);
    let state = plane.state();
    drop(plane);
    assert_eq!(restored(folder.path(), 1), state);
}

#[test]
fn a_failed_write_ends_the_process() {
    for number in [libc::EIO, libc::ENOSPC, libc::EDQUOT] {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut shard = TestPlane::start(folder.path(), 1, 1).shards.remove(0);
        let now = shard.now;
        shard.disk.faults.push_back(Fault::Error(number));
        shard.begin_turn(|stores| put_in(stores, 0, b"a job", now));
        assert!(!shard.is_committed());
        check_failure(shard);
    }
}

#[test]
fn a_failed_sync_ends_the_process() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut shard = TestPlane::start(folder.path(), 1, 1).shards.remove(0);
    // The queue itself is synced when it is created, and only then.
    put_written(&mut shard);
    put_written(&mut shard);
    assert!(shard.is_committed() && !shard.log.is_quiet());
    let due_ns = shard.log.next_deadline().expect("written changes are synced later");
    shard.disk.faults.push_back(Fault::Error(libc::EIO));
    shard.log.advance(&mut shard.disk, due_ns);
    assert_eq!(shard.disk.operations.last(), Some(&Operation::Sync));
    check_failure(shard);
}

/// Syncing only the last write would leave a hole before it after a power failure.
#[test]
fn a_durable_change_also_syncs_written_ones_before_it() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut plane = TestPlane::start(folder.path(), 1, 1);
    let shard = &mut plane.shards[0];
    put_written(shard);
    put_written(shard);
    shard.disk.operations.clear();
    let now = shard.now;
    shard.begin_turn(|stores| put_in(stores, 0, b"a job", now));
    assert!(shard.complete() && !shard.is_committed(), "it is only written");
    assert!(shard.complete() && shard.is_committed() && shard.log.is_quiet());
    let [Operation::Write { syncs: false, .. }, Operation::Sync] = shard.disk.operations[..] else {
        panic!("{:?}", shard.disk.operations)
    };
}

#[test]
fn a_full_disk_has_a_reserve_for_acknowledgements() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut plane = TestPlane::start(folder.path(), 1, 1);
    assert!(plane.preparing.step(), "the second file is ready");
    // The third file cannot be created as long as this directory has its name.
    let third = folder.path().join(unfinished(&log_name(0, 3)));
    fs::create_dir(&third).expect("there is room");
    let shard = &mut plane.shards[0];
    let (now, mut puts) = (shard.now, 0);
    while plane.preparing.step() {
        assert!(puts < 100, "the first file is full by now");
        shard.turn(|stores| put_in(stores, 0, &[7; 1_000], now));
        puts += 1;
    }
    assert!(shard.log.is_full(), "the shard refuses puts");
    for _ in 0..puts {
        shard.turn(|stores| {
            let store = stores.at(0);
            let queue = store.open(&name_in(0)).expect("it was declared");
            take(store, queue, true, now.ns);
        });
        assert!(shard.is_committed(), "there is room for acknowledgements");
    }
    // If the reserve is used up, changes wait.
    while shard.is_committed() {
        assert!(puts < 200, "the second file is full by now");
        shard.turn(|stores| put_in(stores, 0, &[7; 1_000], now));
        puts += 1;
    }
    fs::remove_dir(&third).expect("it is empty");
    assert!(plane.preparing.step() && !shard.log.is_full(), "there is room again");
    let due_ns = shard.log.next_deadline().expect("it checks again whether there is room");
    shard.log.advance(&mut shard.disk, due_ns);
    while shard.complete() {}
    assert!(shard.is_committed());
    let state = plane.state();
    drop(plane);
    assert_eq!(restored(folder.path(), 1), state);
}
