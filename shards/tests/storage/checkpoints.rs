//! A crash between any two steps of a checkpoint: the next start restores the same state.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ringway_shards::storage::folder::{log_name, unfinished};
use ringway_shards::storage::inspect::Snapshot;
use ringway_shards::storage::repartition::repartition;
use tempfile::TempDir;

use super::stage::{PARTITIONS, State, TestPlane, name_in, names, put_in, restored};
use crate::requests::SECOND;
use crate::support::at;

/// Copies all files of a directory into a new one.
pub fn copy(path: &Path) -> TempDir {
    let copy = tempfile::tempdir().expect("a temporary folder");
    for name in names(path) {
        fs::copy(path.join(&name), copy.path().join(&name)).expect("there is room");
    }
    copy
}

/// Asserts that a directory has this state, also after a plane has started there and has written
/// its checkpoints.
pub fn check(path: &Path, state: &State, step: &str) {
    assert_eq!(restored(path, 2), *state, "{step}");
    let next = copy(path);
    TestPlane::start(next.path(), 2, 9).checkpointing.step();
    assert_eq!(restored(next.path(), 1), *state, "{step}, and the next checkpoint");
}

/// Stores so many messages that several log files are full.
fn fill_logs(plane: &mut TestPlane, payload: &str) {
    (0..20).for_each(|_| plane.work(&payload.repeat(100)));
}

fn delete_queues(plane: &mut TestPlane) {
    plane.shards[0].turn(|stores| {
        for partition in 0..PARTITIONS {
            let store = stores.at(partition);
            let queue = store.open(&name_in(partition)).expect("it was declared");
            store.delete(queue).expect("it is there");
        }
    });
}

#[test]
fn old_log_files_are_used_again_unless_a_backup_reads_them() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut plane = TestPlane::start(folder.path(), 1, 1);
    let spare = || names(folder.path()).iter().filter(|name| name.ends_with(".new")).count();
    fill_logs(&mut plane, "first");
    let snapshot = Snapshot::open(folder.path()).expect("a data directory");
    let state = plane.state();
    for payload in ["second", "third"] {
        delete_queues(&mut plane);
        assert!(plane.checkpointing.step(), "there are full log files");
        let before = spare();
        fill_logs(&mut plane, payload);
        assert!(spare() < before, "{before} files, and still {}", spare());
    }
    let copies = tempfile::tempdir().expect("a temporary folder");
    let copy = copies.path().join("copy");
    snapshot.copy_to(&copy).expect("everything is as it was");
    assert_eq!(restored(&copy, 1), state);
    let state = plane.state();
    drop(plane);
    assert_eq!(restored(folder.path(), 1), state);
}

#[test]
fn a_copy_with_hard_links_stays_whole() {
    let [folder, linked] = [(); 2].map(|()| tempfile::tempdir().expect("a temporary folder"));
    let mut plane = TestPlane::start(folder.path(), 1, 1);
    fill_logs(&mut plane, "first");
    let state = plane.state();
    drop(plane);
    for name in names(folder.path()) {
        fs::hard_link(folder.path().join(&name), linked.path().join(&name)).expect("linked");
    }
    let read = |name: &String| fs::read(linked.path().join(name)).expect("it is there");
    let contents = || Vec::from_iter(names(linked.path()).iter().map(read));
    let before = contents();
    let refused = repartition(folder.path(), 7).expect_err("it would change the copy");
    assert!(refused.to_string().contains("hard link"), "{refused}");
    let mut plane = TestPlane::start(folder.path(), 1, 2);
    for payload in ["second", "third"] {
        delete_queues(&mut plane);
        assert!(plane.checkpointing.step(), "there are full log files");
        fill_logs(&mut plane, payload);
    }
    drop(plane);
    let reserve = folder.path().join("reserve.new").metadata().expect("there is room");
    assert!(contents() == before && reserve.nlink() == 1);
    assert_eq!(restored(linked.path(), 1), state);
}

#[test]
fn a_checkpoint_is_the_same_from_abstracts_and_from_the_log_files() {
    let states = [usize::MAX, 0].map(|bytes| {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut plane = TestPlane::start(folder.path(), 1, 1);
        let archive = plane.shards[0].log.archive().clone();
        archive.limit_abstracts(bytes);
        fill_logs(&mut plane, "many");
        assert_eq!(archive.abstracts_after(&archive.checkpoint()).is_some(), bytes > 0);
        assert!(plane.checkpointing.step(), "there are full log files");
        let state = plane.state();
        drop((plane, archive));
        assert_eq!(restored(folder.path(), 1), state);
        state
    });
    assert_eq!(states[0], states[1]);
}

#[test]
fn checkpoints_of_a_full_disk_include_the_log_files_in_use() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut plane = TestPlane::start(folder.path(), 1, 1);
    fill_logs(&mut plane, "many");
    let before = names(folder.path());
    // No log file can be created while directories have these names.
    let blocked = |number: usize| folder.path().join(unfinished(&log_name(0, number as u64)));
    let numbers = before.len()..before.len() + 3;
    numbers.clone().for_each(|number| fs::create_dir(blocked(number)).expect("there is room"));
    while plane.preparing.step() {
        plane.shards[0].turn(|stores| put_in(stores, 0, &[7; 1_000], at(SECOND)));
    }
    delete_queues(&mut plane);
    assert!(plane.checkpointing.step(), "the disk is full");
    let (state, files) = (plane.state(), names(folder.path()));
    let logs = files.iter().filter(|name| name.starts_with("log-") && !name.ends_with(".new"));
    assert!(logs.count() <= 2, "{files:?}");
    let checkpoints = files.iter().filter(|name| name.starts_with("checkpoint-"));
    let bytes = |name| fs::metadata(folder.path().join(name)).expect("it is there").len();
    assert!(checkpoints.map(bytes).sum::<u64>() < 2_000, "nothing is left in the queues");
    // One more may follow, which looks for payloads to copy.
    plane.checkpointing.step();
    assert!(!plane.checkpointing.step(), "nothing has changed");
    drop(plane);
    numbers.for_each(|number| fs::remove_dir(blocked(number)).expect("it is empty"));
    assert_eq!(restored(folder.path(), 1), state);
}

#[test]
fn a_crash_between_two_steps_of_a_checkpoint_changes_nothing() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    TestPlane::start(folder.path(), 2, 1).work("first");
    let mut plane = TestPlane::start(folder.path(), 2, 2);
    assert!(plane.checkpointing.step(), "there is a log file of the first start");
    plane.work("second");
    drop(plane);
    let mut plane = TestPlane::start(folder.path(), 1, 3);
    plane.work("third");
    let state = plane.state();
    drop(plane);

    // What the next checkpoint leaves behind at its end.
    let after = copy(folder.path());
    assert!(TestPlane::start(after.path(), 1, 4).checkpointing.step());
    let (old, new) = (names(folder.path()), names(after.path()));
    let is_written = |name: &&String| !old.contains(name) && !name.ends_with(".new");
    let mut written: Vec<_> = new.iter().filter(is_written).collect();
    written.retain(|name| !name.starts_with("log-"));
    // The payloads get their name before the checkpoint that refers to them.
    written.reverse();
    assert!(written[0].starts_with("records-") && written.len() == 2, "{written:?}");

    // The same steps one by one.
    let crashed = copy(folder.path());
    let path = |name: &str| crashed.path().join(name);
    for name in written {
        let content = fs::read(after.path().join(name)).expect("it was written");
        let new = path(&unfinished(name));
        fs::write(&new, &content[..content.len() / 2]).expect("there is room");
        check(crashed.path(), &state, "a part of a file");
        assert!(!new.exists(), "a start deletes unfinished files");
        fs::write(&new, &content).expect("there is room");
        check(crashed.path(), &state, "a file without its name");
        fs::write(path(name), &content).expect("there is room");
        check(crashed.path(), &state, "the new file beside the old ones");
    }
    // After a power failure, any of the freed files may be there again.
    let freed: Vec<_> = old.iter().filter(|it| !new.contains(it) && path(it).exists()).collect();
    assert!(freed.len() > 2, "{freed:?}");
    for name in freed.into_iter().rev() {
        fs::remove_file(path(name)).expect("it is there");
        check(crashed.path(), &state, "without some of the freed files");
    }
}
