//! Payloads that stay in the log files, are copied forward, or are damaged.

use std::fs;
use std::path::Path;

use ringway_shards::storage::StorageError;
use ringway_shards::storage::inspect::Snapshot;
use ringway_shards::storage::upkeep::Upkeep;
use tempfile::TempDir;

use super::stage::{
    LOG_BYTES, TestPlane, fast_folder, name_in, names, open_archive, put_in, restore, restored,
};

const MESSAGES: usize = 300;
const PAYLOAD_BYTES: usize = 1_000;
/// Partition 1 gets a message for this many in partition 0.
const RARITY: usize = 20;

fn payload(number: usize) -> Vec<u8> {
    format!("{number:>9},").repeat(PAYLOAD_BYTES / 10).into_bytes()
}

/// A plane with a checkpoint after many log files, which all have messages.
fn backlog() -> (TempDir, TestPlane) {
    let folder = fast_folder();
    let mut plane = TestPlane::start(folder.path(), 1, 1);
    for number in 0..MESSAGES {
        assert!(plane.preparing.step(), "there is room");
        let now = plane.shards[0].now;
        plane.shards[0].turn(|stores| {
            put_in(stores, usize::from(number % RARITY == 0), &payload(number), now);
        });
    }
    assert!(plane.checkpointing.step(), "there are full log files");
    (folder, plane)
}

/// Returns the bytes of the finished files whose names begin like this.
fn bytes_of(folder: &Path, kind: &str) -> usize {
    let mut names = names(folder);
    names.retain(|name| name.starts_with(kind) && !name.ends_with(".new"));
    let bytes = |name| fs::metadata(folder.join(name)).expect("it is there").len() as usize;
    names.iter().map(bytes).sum()
}

#[test]
fn a_backlog_is_written_once() {
    let (folder, plane) = backlog();
    let added = bytes_of(folder.path(), "checkpoint-") + bytes_of(folder.path(), "records-");
    assert!(added < MESSAGES * PAYLOAD_BYTES / 20, "{added} bytes");
    assert!(plane.archive.logs().len() <= 2, "a start reads only the log files in use");
    let state = plane.state();
    drop(plane);
    assert_eq!(restored(folder.path(), 2), state);
}

#[test]
fn the_last_payloads_of_old_files_are_copied_and_the_files_freed() {
    let (folder, mut plane) = backlog();
    plane.shards[0].turn(|stores| {
        let store = stores.at(0);
        let queue = store.open(&name_in(0)).expect("it was declared");
        store.delete(queue).expect("it is there");
    });
    (0..40).for_each(|_| _ = plane.checkpointing.step());
    let (logs, records) = (bytes_of(folder.path(), "log-"), bytes_of(folder.path(), "records-"));
    assert!(logs <= 4 * LOG_BYTES as usize, "{:?}", names(folder.path()));
    let left = MESSAGES / RARITY * PAYLOAD_BYTES;
    assert!((left / 2..2 * left).contains(&records), "{records} bytes for {left}");
    let state = plane.state();
    drop(plane);
    assert_eq!(restored(folder.path(), 1), state);
}

#[test]
fn damage_of_an_old_payload_is_reported_and_spares_the_messages_of_other_files() {
    let (folder, plane) = backlog();
    drop(plane);
    let log = names(folder.path()).into_iter().filter(|name| name.starts_with("log-")).nth(2);
    let path = folder.path().join(log.expect("there are many"));
    let mut bytes = fs::read(&path).expect("the test's own file");
    let at = bytes.iter().rposition(|byte| *byte == b',').expect("it has payloads");
    bytes[at - PAYLOAD_BYTES / 2] ^= 1;
    fs::write(&path, bytes).expect("the test's own file");
    let (snapshot, copy) = (Snapshot::open(folder.path()).expect("a directory"), fast_folder());
    let report = snapshot.check();
    assert_eq!(snapshot.copy_to(copy.path()).expect("the rest is copied").damages.len(), 1);
    assert_eq!(report.damages.first().map(|damage| &damage.path), Some(&path));
    let archive = open_archive(copy.path(), LOG_BYTES).expect("a start reads no old payloads");
    let (stores, _) = restore(&archive, 0, 1).expect("the server goes on");
    assert_eq!(report.partitions.iter().map(|it| it.messages).sum::<u64>(), stores.messages());
    let lost = MESSAGES - stores.messages() as usize;
    assert!(archive.is_damaged() && (1..=LOG_BYTES as usize / PAYLOAD_BYTES).contains(&lost));
}

#[test]
fn the_background_check_reports_only_damage() {
    let (folder, plane) = backlog();
    drop(plane);
    // Unlike memory, a disk refuses direct reads that are not aligned.
    let folder = super::checkpoints::copy(folder.path());
    let finds_damage = || {
        let archive = open_archive(folder.path(), LOG_BYTES).expect("a valid directory");
        let mut upkeep = Upkeep::new(archive.clone());
        (0..10).for_each(|_| upkeep.step());
        archive.is_damaged()
    };
    assert!(!finds_damage());
    let log = names(folder.path()).into_iter().filter(|name| name.starts_with("log-")).nth(2);
    let path = folder.path().join(log.expect("there are many"));
    let mut bytes = fs::read(&path).expect("the test's own file");
    bytes[8_000..9_000].fill(0xa5);
    fs::write(&path, bytes).expect("the test's own file");
    assert!(finds_damage());
}

#[test]
fn a_missing_file_with_payloads_is_named() {
    let (folder, plane) = backlog();
    drop(plane);
    let log = names(folder.path()).into_iter().find(|name| name.starts_with("log-"));
    let log = log.expect("there are many");
    fs::remove_file(folder.path().join(&log)).expect("the test's own file");
    let error = open_archive(folder.path(), LOG_BYTES).expect_err("messages would be lost");
    assert!(
        matches!(&error, StorageError::Damaged { path, .. } if path.ends_with(&log)),
        "{error}"
    );
    let report = Snapshot::open(folder.path()).expect("a data directory").check();
    let lost = MESSAGES as u64 - report.partitions.iter().map(|it| it.messages).sum::<u64>();
    assert!(report.damages.len() == 1 && (1..20).contains(&lost), "{report:?}");
}
