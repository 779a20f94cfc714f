//! Log files grow with the load, and give their room back when it has ended.

use std::path::Path;

use ringway_shards::queue::Store;
use ringway_shards::queue::partitions::Partitions;
use ringway_shards::queue::stores::Stores;
use ringway_shards::storage::format::ALL;
use ringway_shards::storage::writer::CheckpointWriter;

use super::stage::{
    PARTITIONS, TestPlane, config, fast_folder, name_in, names, open_archive, put_in, restored,
};
use crate::requests::take;
use crate::support::at;

const WHOLE_BYTES: u64 = 64 << 20;
/// Messages of 60 KB that make a quiet log worth a checkpoint.
const MESSAGES: usize = 150;

fn bytes_in(path: &Path) -> u64 {
    names(path).iter().map(|name| path.join(name).metadata().expect("it is there").len()).sum()
}

/// Lets the first shard store changes, even if its file has to grow first.
fn store(plane: &mut TestPlane, change: impl FnOnce(&mut Stores)) {
    plane.shards[0].turn(change);
    assert!(plane.preparing.step());
    plane.shards[0].turn(|_| {});
    assert!(plane.shards[0].is_committed() && !plane.archive.is_full());
}

fn pass_a_minute(plane: &mut TestPlane) {
    for _ in 0..120 {
        plane.checkpointing.step();
        store(plane, |_| {});
    }
}

#[test]
fn a_write_waits_until_its_file_has_room() {
    let folder = fast_folder();
    let mut plane = TestPlane::start_with(folder.path(), 1, 1, WHOLE_BYTES);
    assert!(bytes_in(folder.path()) < 100 << 10);
    let (now, shard) = (plane.shards[0].now, &mut plane.shards[0]);
    shard.turn(|stores| (0..3).for_each(|_| put_in(stores, 0, &[7; 60_000], now)));
    assert!(shard.disk.operations.is_empty() && !shard.is_committed());
    store(&mut plane, |_| {});
    for _ in 0..20 {
        plane.shards[0].turn(|stores| put_in(stores, 0, &[7; 60_000], now));
        assert!(plane.shards[0].is_committed(), "there is room ahead of a steady load");
        plane.preparing.step();
    }
}

#[test]
fn a_quiet_log_gives_its_room_back() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut plane = TestPlane::start_with(folder.path(), 2, 1, WHOLE_BYTES);
    let now = plane.shards[0].now;
    store(&mut plane, |stores| (0..MESSAGES).for_each(|_| put_in(stores, 0, &[7; 60_000], now)));
    assert!(plane.archive.bytes() > 20 << 20);
    pass_a_minute(&mut plane);
    assert!(plane.archive.bytes() < 10 << 20, "{}", plane.archive.bytes());
    assert_eq!(plane.archive.next_log_number(), 5, "a backlog gets no further file");
    store(&mut plane, |stores| {
        let queue = stores.at(0).open(&name_in(0)).expect("it was declared");
        (1..MESSAGES).for_each(|_| _ = take(stores.at(0), queue, true, now.ns));
    });
    pass_a_minute(&mut plane);
    assert!(bytes_in(folder.path()) < 2 << 20, "{:?}", names(folder.path()));
    let before = names(folder.path());
    pass_a_minute(&mut plane);
    assert_eq!(names(folder.path()), before, "an idle server writes no checkpoints");
    let state = plane.state();
    drop(plane);
    assert!(restored(folder.path(), 2) == state);
}

#[test]
fn short_messages_do_not_keep_the_room_of_long_ones() {
    check_sparse_files(0);
}

#[test]
fn copies_that_have_found_no_room_are_tried_again() {
    check_sparse_files(6);
}

fn check_sparse_files(failures: usize) {
    let folder = fast_folder();
    let mut plane = TestPlane::start_with(folder.path(), 1, 1, 1 << 20);
    for number in 1..=failures {
        let copy = folder.path().join(format!("records-{number:010}.ringway.new"));
        std::os::unix::fs::symlink("/dev/full", copy).expect("the test's own folder");
    }
    let now = plane.shards[0].now;
    for _ in 0..80 {
        store(&mut plane, |stores| {
            for length in [100, 100, 100, 100, 60_000] {
                put_in(stores, 0, &vec![7; length], now);
                let queue = stores.at(0).open(&name_in(0)).expect("it was declared");
                take(stores.at(0), queue, length > 100, now.ns);
            }
        });
    }
    pass_a_minute(&mut plane);
    assert!(names(folder.path()).iter().all(|name| !folder.path().join(name).is_symlink()));
    assert!(plane.archive.bytes() < 5 << 19, "{:?}", plane.archive.usage());
    let state = plane.state();
    drop(plane);
    assert!(restored(folder.path(), 1) == state);
}

#[test]
fn the_size_of_the_next_checkpoint_is_known_before() {
    let folder = fast_folder();
    let mut plane = TestPlane::start_with(folder.path(), 1, 1, 256 << 10);
    let now = plane.shards[0].now;
    for round in 0..30 {
        let payload = |number: usize| vec![7; (round * number) % 900];
        store(&mut plane, |it| (0..100).for_each(|number| put_in(it, 0, &payload(number), now)));
    }
    drop(plane);
    let mut plane = TestPlane::start_with(folder.path(), 1, 2, 256 << 10);
    store(&mut plane, |_| {});
    let (usage, files) = (plane.archive.usage(), bytes_in(folder.path()));
    assert!(files.abs_diff(usage.log_bytes + usage.reserve_bytes) < 1 << 10, "{usage:?}");
    assert!(plane.checkpointing.step());
    let written = plane.archive.checkpoint().bytes();
    let known = usage.next_checkpoint_bytes;
    assert!((written..written * 5 / 4 + (16 << 10)).contains(&known), "{written}, {usage:?}");
}

#[test]
fn the_checkpoint_of_another_host_must_leave_room_for_the_next_one() {
    let mut leader = Stores::new(Partitions::new(PARTITIONS, 1), 0, config());
    leader.at(0).record_changes();
    (0..20).for_each(|_| put_in(&mut leader, 0, &[7; 50_000], at(0)));
    let (mut other, mut changes) = (Store::new(config()), Vec::new());
    leader.at(0).append_changes(&mut changes);
    other.apply(&changes).expect("they were just recorded");
    for (disk_bytes, fits) in [(1_100_000, false), (2_000_000, true)] {
        let folder = fast_folder();
        let archive = open_archive(folder.path(), WHOLE_BYTES).expect("an empty directory");
        archive.limit_bytes(disk_bytes);
        let mut writer = CheckpointWriter::create(&archive, (ALL, PARTITIONS), (1, 1)).unwrap();
        let mut add = |part: &[u8]| writer.add_filled(0, part).map_err(std::io::Error::other);
        other.write_state(&mut add).expect("the payloads fit");
        let outcome = writer.finish(|_| 1, (1, Vec::new())).map(drop);
        assert_eq!(outcome.map_err(|it| it.is_full()), if fits { Ok(()) } else { Err(true) });
    }
}
