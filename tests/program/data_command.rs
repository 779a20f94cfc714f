//! `ringway data`: directories of servers that run, were killed, or have lost bytes.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;

use crate::command::{Finished, Server, run};

fn text(path: &Path) -> &str {
    path.to_str().expect("a plain path")
}

fn serve(directory: &Path) -> Server {
    Server::start(&["--shards", "1", "--data", text(directory)])
}

/// Puts messages with these numbers, one at a time. Each is acknowledged.
fn put(server: &Server, numbers: impl Iterator<Item = u32>) {
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    for number in numbers {
        client.put(queue, &[format!("message {number}")]).expect("put");
    }
}

fn document(finished: &Finished) -> Value {
    serde_json::from_str(&finished.stdout).unwrap_or_else(|error| panic!("{error}: {finished:?}"))
}

/// The messages of all partitions.
fn messages(report: &Value) -> u64 {
    let partitions = report["partitions"].as_array().expect("a list");
    partitions.iter().map(|partition| partition["messages"].as_u64().expect("a number")).sum()
}

#[test]
fn lost_bytes_are_reported_with_their_place() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let directory = folder.path().join("queues");
    let server = serve(&directory);
    put(&server, 0..50);
    // This kills it.
    drop(server);
    let listed = document(&run(&["data", "ls", text(&directory), "--json"]));
    let files = listed["files"].as_array().expect("a list");
    let log = files.iter().max_by_key(|file| file["used_bytes"].as_u64()).expect("a log file");
    assert!(log["entries"].as_u64() > Some(50), "{log}");
    let name = log["file"].as_str().expect("a name");
    let table = run(&["data", "ls", text(&directory)]).well();
    assert!(table.contains(name) && table.contains("last checkpoint\tnone"), "{table}");

    let check = ["data", "check", text(&directory)];
    assert!(run(&check).well().contains("and 50 messages"));
    let path = directory.join(name);
    let mut bytes = fs::read(&path).expect("it is there");
    let payload = b"message 25";
    let place = bytes.windows(payload.len()).position(|bytes| bytes == payload).expect("stored");
    bytes[place] ^= 1;
    fs::write(&path, &bytes).expect("there is room");
    let finished = run(&check);
    let said = format!("{name}: damaged at byte ");
    assert!(finished.stdout.contains(&said), "{finished:?}");
    assert!(finished.one_line(1).contains("1 damaged place;"));
    let report = document(&run(&[&check[..], &["--json"]].concat()));
    let damage = &report["damaged"][0];
    assert_eq!(damage["file"], text(&path));
    let offset = damage["offset"].as_u64().expect("a number") as usize;
    assert!(offset < place && place - offset < 200, "{offset} is the entry with byte {place}");
    assert_eq!(messages(&report), 25);
    let copy = folder.path().join("copy");
    let refused = run(&["data", "backup", text(&directory), text(&copy)]).one_line(1);
    assert!(refused.contains(&said), "{refused}");
}

#[test]
fn only_the_user_of_the_server_can_read_its_messages() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let directory = folder.path().join("new/queues");
    drop(serve(&directory));
    let mode = fs::metadata(&directory).expect("it was made").permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
}

#[test]
fn a_copy_of_a_running_server_has_all_acknowledged_messages() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (directory, copy) = (folder.path().join("queues"), folder.path().join("copy"));
    let server = serve(&directory);
    put(&server, 0..100);
    let backup = ["data", "backup", text(&directory), text(&copy)];
    let is_copied = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| put(&server, (100..).take_while(|_| !is_copied.load(Ordering::Relaxed))));
        let finished = [
            run(&backup),
            run(&["data", "check", text(&directory)]),
            run(&["data", "ls", text(&directory)]),
        ];
        is_copied.store(true, Ordering::Relaxed);
        finished.into_iter().for_each(|finished| drop(finished.well()));
    });
    drop(server);
    let server = serve(&copy);
    let taken = server.queue(&["take", "jobs", "--count", "100", "--ack"]).well();
    let expected: String = (0..100).map(|number| format!("message {number}\n")).collect();
    assert_eq!(taken, expected);
    assert!(run(&backup).one_line(2).contains("not empty"));
}

#[test]
fn a_server_that_starts_from_a_backup_repeats_no_id_of_a_queue() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (directory, copy) = (folder.path().join("queues"), folder.path().join("copy"));
    let declare = |server: Server| {
        let client = server.client();
        Vec::from_iter((0..50).map(|it| client.declare(&format!("q{it}"), None).expect("declared")))
    };
    let server = serve(&directory);
    run(&["data", "backup", text(&directory), text(&copy)]).well();
    let lost = declare(server);
    assert!(declare(serve(&copy)).iter().all(|id| !lost.contains(id)));
}

#[test]
fn no_start_from_a_backup_repeats_a_sequence() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [directory, first, second] = ["queues", "first", "second"].map(|it| folder.path().join(it));
    let put = |server: &Server| {
        let client = server.client();
        let queue = client.declare("jobs", None).expect("declared");
        client.put(queue, &["job"]).expect("put").first_sequence
    };
    let server = serve(&directory);
    put(&server);
    for copy in [&first, &second] {
        run(&["data", "backup", text(&directory), text(copy)]).well();
    }
    let mut last = put(&server);
    for copy in [&first, &second] {
        let sequence = put(&serve(copy));
        assert!(sequence > last, "{sequence} after {last}");
        let server = serve(copy);
        last = put(&server);
        assert_eq!(last, sequence + 1, "a restart skips nothing");
        let taken = server.queue(&["take", "jobs", "--count", "9", "--ack"]).well();
        assert_eq!(taken, "job\n".repeat(3));
        run(&["data", "check", text(copy)]).well();
    }
    // Another tool has made this copy.
    drop(server);
    fs::write(directory.join("backup-mark"), "").expect("the test's own folder");
    assert!(put(&serve(&directory)) > last);
}

#[test]
fn no_start_from_a_backup_repeats_the_number_of_a_group() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [directory, first, second] = ["queues", "first", "second"].map(|it| folder.path().join(it));
    let serve = |data: &Path, shards| Server::start(&["--shards", shards, "--data", text(data)]);
    let create = |server: &Server, group| {
        ["plain", "spread"].map(|name| {
            server.queue(&["group", "create", name, group]).well();
            let client = server.client();
            client.group(client.open(name).expect("it is there"), group).expect("it is there")
        })
    };
    let server = serve(&directory, "3");
    server.queue(&["declare", "plain"]).well();
    server.queue(&["declare", "spread", "--spread", "3"]).well();
    for copy in [&first, &second] {
        run(&["data", "backup", text(&directory), text(copy)]).well();
    }
    let mut used = create(&server, "audit").to_vec();
    for copy in [&first, &second] {
        let numbers = create(&serve(copy, "3"), "billing");
        assert!(numbers.iter().all(|it| !used.contains(it)), "{numbers:?} after {used:?}");
        used.extend(numbers);
        let server = serve(copy, "2");
        assert_eq!(create(&server, "billing"), numbers, "a restart keeps them");
        create(&server, "later");
        // All parts have to know the groups by the same numbers.
        (0..9).for_each(|_| drop(server.queue(&["put", "spread", "job"]).well()));
        for group in ["billing", "later"] {
            let take = ["take", "spread", "--group", group, "--count", "99", "--ack"];
            assert_eq!(server.queue(&take).well(), "job\n".repeat(9));
        }
        run(&["data", "check", text(copy)]).well();
    }
}

#[test]
fn a_repaired_directory_repeats_no_sequence_on_any_of_twelve_shards() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [directory, repaired] = ["queues", "repaired"].map(|it| folder.path().join(it));
    let put_into_each = |directory: &Path| {
        let server = Server::start(&["--shards", "12", "--data", text(directory)]);
        let client = server.client();
        Vec::from_iter((0..48).map(|number| {
            let queue = client.declare(&format!("jobs-{number}"), None).expect("declared");
            client.put(queue, &["job"]).expect("put").first_sequence
        }))
    };
    put_into_each(&directory);
    run(&["data", "repair", text(&directory), "--to", text(&repaired)]).well();
    // The repaired directory lacks these messages, as if a damage had cost them.
    let lost = put_into_each(&directory);
    let new = put_into_each(&repaired);
    assert!(new.iter().zip(&lost).all(|(new, lost)| new > lost), "{new:?} after {lost:?}");
    let report = document(&run(&["data", "check", text(&repaired), "--json"]));
    assert_eq!(messages(&report), 2 * 48);
}

#[test]
fn a_directory_without_data_is_wrong_usage() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    for verb in ["ls", "check"] {
        let refused = run(&["data", verb, text(folder.path())]).one_line(2);
        assert!(refused.contains("settings") && refused.contains("--data"), "{refused}");
    }
    let target = folder.path().join("copy");
    run(&["data", "backup", text(folder.path()), text(&target)]).one_line(2);
    assert!(!target.exists());
}
