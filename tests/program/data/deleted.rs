//! Files that vanish under a running server.

use std::fs;

use super::{Data, write_checkpoints};
use crate::command::run;
use crate::http::get;
use crate::waiting::until;

#[test]
fn a_missing_directory_or_log_is_named_and_refuses_puts_until_it_is_back() {
    let (data, elsewhere) = (Data::new(), Data::new());
    let mut server = data.serve(&["--shards=1"]);
    server.queue(&["declare", "jobs"]).well();
    let files = fs::read_dir(data.path()).expect("it exists").flatten();
    let logs = files.filter(|it| it.file_name().to_string_lossy().starts_with("log-"));
    let log = logs.map(|it| it.path()).min().expect("there is a log");
    for path in [&log, data.path()] {
        let moved = elsewhere.path().join("moved");
        fs::rename(path, &moved).expect("the test's own files");
        server.next_line_with("is missing");
        let refused = server.queue(&["put", "jobs", "lost"]).one_line(1);
        assert!(refused.contains("were deleted"), "{refused}");
        assert!(get(&server.address, "/readyz").contains("were deleted"));
        let metrics = get(&server.address, "/metrics");
        assert!(metrics.contains("\nringway_disk_full 0\n"));
        assert!(metrics.contains("\nringway_disk_damaged 1\n"));
        fs::rename(&moved, path).expect("the test's own files");
        until("puts are accepted", || server.queue(&["put", "jobs", "kept"]).code == Some(0));
    }
    run(&["data", "check", data.path().to_str().expect("text")]).well();
    fs::remove_file(data.path().join("settings")).expect("the test's own file");
    server.next_line_with("is missing");
    server.signal("TERM");
    let (status, said) = server.ended();
    assert!(status.code() == Some(1) && said.contains("stored messages are lost"), "{said}");
}

#[test]
fn a_server_that_has_lost_old_payloads_does_not_call_them_stored() {
    let data = Data::new();
    let server = data.serve(&["--shards=1"]);
    let queue = server.client().declare("jobs", None).expect("declared");
    server.client().put(queue, &[[7; 1_000]; 900]).expect("put");
    data.kill(server);
    write_checkpoints(data.path());
    let mut server = data.serve(&["--shards=1"]);
    fs::remove_file(data.path().join("log-0000000001-0.ringway")).expect("it has the payloads");
    server.next_line_with("log-0000000001-0.ringway");
    server.signal("TERM");
    let (_, said) = server.ended();
    assert!(said.contains("ringway data check") && !said.contains("is stored"), "{said}");
}

#[test]
fn a_start_without_its_logs_asks_for_them() {
    let (data, elsewhere) = (Data::new(), Data::new());
    let path = data.path().to_str().expect("text");
    let move_logs = |from: &Data, to: &Data| {
        let files = fs::read_dir(from.path()).expect("it exists").flatten();
        for log in files.filter(|it| it.file_name().to_string_lossy().starts_with("log-")) {
            fs::rename(log.path(), to.path().join(log.file_name())).expect("the test's own files");
        }
    };
    let server = data.serve(&["--shards=1"]);
    server.queue(&["declare", "jobs"]).well();
    server.queue(&["put", "jobs", "kept"]).well();
    server.signal("TERM");
    server.ended();
    move_logs(&data, &elsewhere);
    let refused = run(&["serve", "--listen=127.0.0.1:0", "--shards=1", "--data", path]);
    assert!(refused.stderr.contains("put all of them back"), "{refused:?}");
    let checked = run(&["data", "check", path]);
    assert!(checked.stdout.contains("damage in 256 partitions with 0 entries"), "{checked:?}");
    assert!(!checked.stdout.contains("no damage"), "{checked:?}");
    move_logs(&elsewhere, &data);
    let server = data.serve(&["--shards=1"]);
    assert_eq!(server.queue(&["take", "jobs"]).well(), "kept\n");
}

#[test]
fn a_key_that_is_not_there_yet_ends_the_server_with_a_code_for_a_restart() {
    let folder = Data::new();
    let path = folder.path().to_str().expect("text");
    run(&["cert", "dev", path]).well();
    let (cert, key) = (format!("--cert={path}/server.pem"), format!("--key={path}/late.pem"));
    assert!(run(&["serve", &cert, &key]).one_line(1).contains("late.pem"));
    fs::write(folder.path().join("late.pem"), "no key").expect("the test's own file");
    assert!(run(&["serve", &cert, &key]).one_line(2).contains("late.pem"));
}
