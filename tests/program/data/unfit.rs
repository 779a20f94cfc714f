//! Stored changes that have a valid checksum but cannot be applied, as a bug would write them.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringway_client::{NewMessage, QueueId};
use ringway_shards::storage::entries::Entries;
use ringway_shards::storage::folder::read_header;
use ringway_shards::storage::format::{
    EntryHeader, FILE_HEADER_BYTES, begin_entry, end_entry, seal_entries,
};
use serde_json::Value;

use super::{Data, batch_of, drain, logs, write_checkpoints};
use crate::command::run;

const FLAGS: [&str; 3] = ["--shards=1", "--partitions=1", "--spin=0s"];

/// Returns the deletion of a group that the queue does not have, at which the store panics.
fn panicking(queue: QueueId) -> Vec<u8> {
    [&[10][..], &(queue.slot() as u32).to_le_bytes(), &9_u16.to_le_bytes()].concat()
}

/// Returns the acknowledgement of a lease that does not exist, which the store refuses.
fn refused(queue: QueueId) -> Vec<u8> {
    [&[17][..], &(queue.slot() as u32).to_le_bytes(), &9_u64.to_le_bytes()].concat()
}

/// Returns a new group that never joins the queue. The store panics only when it takes over.
fn unservable(queue: QueueId) -> Vec<u8> {
    let (slot, group) = ((queue.slot() as u32).to_le_bytes(), 1_u32.to_le_bytes());
    [&[7][..], &slot, &group, &[0; 4], &1_u32.to_le_bytes(), b"g"].concat()
}

/// Returns the offset, the header and the changes of each entry of a file.
fn entries_of(path: &Path) -> Vec<(u64, EntryHeader, Vec<u8>)> {
    let (file, seed) = (File::open(path).expect("it exists"), seed_of(path));
    let mut entries = Entries::new(&file, seed, FILE_HEADER_BYTES as u64);
    Vec::from_iter(std::iter::from_fn(|| entries.next_entry().map(|it| (it.0, it.1, it.2.into()))))
}

fn seed_of(path: &Path) -> u32 {
    read_header(path).expect("it is valid").seed()
}

fn write_entry(path: &Path, offset: u64, header: EntryHeader, changes: &[u8]) {
    let mut bytes = Vec::new();
    let start = begin_entry(&mut bytes);
    bytes.extend_from_slice(changes);
    end_entry(&mut bytes, start, header);
    seal_entries(&mut bytes, seed_of(path), 0);
    let file = File::options().write(true).open(path).expect("the test's own file");
    file.write_all_at(&bytes, offset).expect("there is room");
}

fn checkpoint_of(data: &Data) -> PathBuf {
    let mut files = fs::read_dir(data.path()).expect("the test's own folder").flatten();
    let is_it = |it: &fs::DirEntry| it.file_name().to_string_lossy().starts_with("checkpoint-");
    files.find(is_it).expect("there is one").path()
}

#[test]
fn a_panic_of_the_checkpoint_thread_ends_the_server() {
    let data = Data::new();
    let server = data.serve(&FLAGS);
    let queue = server.client().declare("jobs", None).expect("declared");
    data.kill(server);
    write_checkpoints(data.path());
    let server = data.serve(&FLAGS);
    // Only the next checkpoint reads this part again. Its last change is the time, with 17 bytes.
    let path = checkpoint_of(&data);
    let (offset, header, mut changes) = entries_of(&path).remove(0);
    let (last, unfit) = (changes.len() - 17, panicking(queue));
    changes[last..][..unfit.len()].copy_from_slice(&unfit);
    write_entry(&path, offset, header, &changes);
    // A checkpoint would free these messages. The server may end before it has answered.
    let client = server.client();
    let put = (0..20).try_for_each(|_| client.put(queue, &[[7; 50_000]; 10]).map(drop));
    drop(put.and_then(|()| client.delete(queue)));
    let (status, said) = server.ended();
    assert_eq!(status.signal(), Some(libc::SIGABRT), "{said}");
    assert!(said.contains("panicked at") && said.contains("checkpoint"), "{said}");
}

/// Returns a directory with the queues `a`, `b` and `c`, which have two messages each. The last
/// entry puts the second one into `c`, after the changes that `unfit` makes for `b`.
fn directory_with(unfit: impl Fn(QueueId) -> Vec<u8>) -> Data {
    let data = Data::new();
    let server = data.serve(&FLAGS);
    let client = server.client();
    let queues = ["a", "b", "c"].map(|name| client.declare(name, None).expect("declared"));
    for payload in ["one", "two"] {
        let batch = batch_of(&NewMessage::new(payload).key(payload));
        queues.iter().for_each(|queue| _ = client.put_batch(*queue, &batch).expect("put"));
    }
    data.kill(server);
    let log = logs(data.path()).pop().expect("it was written");
    let (offset, header, changes) = entries_of(&log).pop().expect("it has entries");
    write_entry(&log, offset, header, &[unfit(queues[1]), changes].concat());
    data
}

/// Runs a start and the commands. Returns the report of the repair, which saves these queues.
fn save(data: &Data, saved: &[&str]) -> Value {
    let (copy, new) = (Data::new(), Data::new());
    let [path, copy, to] = [data, &copy, &new].map(|it| it.path().to_str().expect("it is plain"));
    let flags = ["serve", "--listen=127.0.0.1:0", "--until-stdin-ends", "--data", path];
    let start = run(&[&flags[..], &FLAGS].concat());
    let last = start.stderr.lines().last().unwrap_or_default();
    assert!(start.code != Some(0) && last.contains("`ringway data check"), "{start:?}");
    assert!(last.contains("`ringway data repair"), "{start:?}");
    let check = run(&["data", "check", path]);
    assert!(check.stdout.contains("cannot be"), "{check:?}");
    assert!(check.one_line(1).contains("ringway data repair"));
    // A backup keeps such state for a repair.
    run(&["data", "backup", path, copy]);
    let report = run(&["data", "repair", copy, "--to", to, "--json"]).stdout;
    let report: Value = serde_json::from_str(&report).expect("one document");
    let damage = report["damaged"][0]["what"].as_str();
    assert!(damage.is_some_and(|it| it.contains("cannot be")), "{report}");
    assert_eq!(report["queues"], saved.len(), "{report}");
    run(&["data", "check", to]).well();
    let server = new.serve(&FLAGS);
    let client = server.client();
    for name in saved {
        let queue = client.open(name).expect("it is saved");
        assert_eq!(drain(&client, queue, Duration::ZERO), ["one", "two"], "{report}");
    }
    report
}

#[test]
fn a_change_that_cannot_be_applied_is_reported_and_left_out() {
    for unfit in [refused, panicking] {
        let report = save(&directory_with(unfit), &["a", "b", "c"]);
        assert_eq!(report["incomplete_partitions"][0], 0, "{report}");
    }
}

#[test]
fn a_queue_that_cannot_be_served_is_reported_and_left_out() {
    let report = save(&directory_with(unservable), &["a", "c"]);
    assert_eq!(report["lost"][0]["queue"], "b", "{report}");
}
