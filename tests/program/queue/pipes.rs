//! What `take --ack` and `subscribe` acknowledge when they print into a pipe.

use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use super::{json, served};
use crate::command::{Finished, Server, free_address, ringway};
use crate::waiting::{found, until};

const CONSUMERS: [&[&str]; 3] = [
    &["take", "jobs", "--ack", "--count=500"],
    &["subscribe", "jobs", "--ack", "--count=500"],
    &["subscribe", "jobs", "--ack", "--count=500", "--batch=7"],
];

fn numbers(range: std::ops::Range<u32>) -> String {
    range.map(|number| format!("{number}\n")).collect()
}

/// A server with 500 messages, which become dead letters if one delivery is wasted.
fn filled() -> Server {
    let server = Server::start(&["--shards=2", "--spin=0s"]);
    server.queue(&["declare", "jobs", "--deliveries-max=1"]).well();
    server.queue_with_input(&["put", "jobs"], numbers(0..500).as_bytes()).well();
    server
}

fn start(server: &Server, arguments: &[&str]) -> Child {
    let mut command = ringway();
    command.args(["queue", "--address", &server.address]).args(arguments);
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts")
}

/// Reads one line and no more, as the shell's `read` does.
fn line(child: &mut Child) -> String {
    let (stdout, mut bytes) = (child.stdout.as_mut().expect("stdout is piped"), Vec::new());
    while bytes.last() != Some(&b'\n') {
        let mut byte = [0];
        stdout.read_exact(&mut byte).expect("a whole line comes");
        bytes.extend(byte);
    }
    String::from_utf8(bytes).expect("a number")
}

fn lines(child: &mut Child, count: usize) -> String {
    (0..count).map(|_| line(child)).collect()
}

fn ended(child: Child) -> Finished {
    Finished::new(child.wait_with_output().expect("it ends"))
}

fn signalled(child: &mut Child, signal: &str) -> ExitStatus {
    let kill = format!("kill -{signal} {}", child.id());
    assert!(Command::new("sh").args(["-c", &kill]).status().expect("a shell").success());
    found("it ends", || child.try_wait().expect("a child can be asked"))
}

fn figure(server: &Server, name: &str) -> u64 {
    let figures = json(&server.queue(&["stat", "jobs", "--json"]).well());
    figures[name].as_u64().expect("a figure")
}

/// The numbers that are still in the queue, in ascending order.
fn rest(server: &Server) -> String {
    let lines = server.queue(&["take", "jobs", "--ack", "--count=999"]).well();
    let mut rest: Vec<u32> = lines.lines().map(|it| it.parse().expect("a number")).collect();
    rest.sort_unstable();
    rest.iter().map(|number| format!("{number}\n")).collect()
}

#[test]
fn head_takes_only_what_it_shows_even_if_it_begins_late() {
    let consume = |arguments: &[&str], reader: &str| {
        let server = filled();
        let mut head = Command::new("sh");
        head.args(["-c", reader]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut head = head.spawn().expect("it starts");
        let mut command = ringway();
        command.args(["queue", "--address", &server.address]).args(arguments);
        let pipe = head.stdin.take().expect("stdin is piped");
        let finished = Finished::new(command.stdout(pipe).output().expect("it runs"));
        assert_eq!(ended(head).stdout, numbers(0..3));
        assert!(finished.stderr.contains("before that: 3 messages"), "{finished:?}");
        assert_eq!(rest(&server), numbers(3..500), "{arguments:?}");
    };
    for reader in ["head -3", "sleep 7; head -3"] {
        std::thread::scope(|scope| {
            CONSUMERS.map(|it| scope.spawn(move || consume(it, reader))).map(drop)
        });
    }
}

#[test]
fn a_reader_outlasts_the_lease_and_loses_nothing_when_it_ends() {
    let consume = |arguments: &[&str]| {
        let server = filled();
        let mut child = start(&server, &[arguments, &["--lease=6s"]].concat());
        // After these, a subscription has many deliveries in advance.
        assert_eq!(lines(&mut child, 200), numbers(0..200));
        std::thread::sleep(Duration::from_secs(8));
        assert_eq!(lines(&mut child, 200), numbers(200..400), "{arguments:?}");
        until("what was read is acknowledged", || figure(&server, "acks") == 400);
        drop(child.stdout.take());
        assert_eq!(ended(child).code, Some(1));
        assert_eq!(rest(&server), numbers(400..500), "{arguments:?}");
    };
    std::thread::scope(|scope| CONSUMERS.map(|it| scope.spawn(move || consume(it))).map(drop));
}

#[test]
fn a_slow_reader_leaves_the_backlog_to_others() {
    let server = filled();
    let mut child = start(&server, &["subscribe", "jobs", "--ack"]);
    assert_eq!(line(&mut child), "0\n");
    until("it has the next", || figure(&server, "acks") == 1 && figure(&server, "leased") > 0);
    assert_eq!(rest(&server), numbers(2..500));
    assert_eq!(line(&mut child), "1\n");
    drop(child.stdout.take());
    assert_eq!(ended(child).code, Some(0));
}

#[test]
fn ctrl_c_returns_what_a_slow_reader_has_not_read() {
    let server = filled();
    let mut child = start(&server, &["subscribe", "jobs", "--ack", "--batch=100"]);
    assert_eq!(lines(&mut child, 100), numbers(0..100));
    until("they are acknowledged", || figure(&server, "acks") == 100);
    assert!(signalled(&mut child, "INT").success());
    // Each message that was delivered and not acknowledged has come back once.
    let back = figure(&server, "takes") - 100;
    let said = ended(child).stderr;
    assert!(back == 0 || said.contains(&format!("; {back} message")), "{back}: {said}");
    assert!(back <= 400, "{back}");
    assert_eq!(rest(&server), numbers(100..500));
}

#[test]
fn a_signal_ends_a_take_after_it_has_returned_what_was_not_read() {
    let server = filled();
    let mut child = start(&server, CONSUMERS[0]);
    assert_eq!(lines(&mut child, 5), numbers(0..5));
    until("they are acknowledged", || figure(&server, "acks") == 5);
    assert_eq!(signalled(&mut child, "TERM").signal(), Some(15));
    assert_eq!(rest(&server), numbers(5..500));

    let mut child = start(&server, &["take", "jobs", "--ack", "--wait=1m"]);
    until("it waits", || figure(&server, "waiting_takes") == 1);
    assert_eq!(signalled(&mut child, "INT").signal(), Some(2));
}

#[test]
fn a_signal_ends_a_consumer_whose_server_is_down() {
    let consume = |arguments: &[&str]| {
        let server = filled();
        let mut child = start(&server, arguments);
        assert_eq!(line(&mut child), "0\n");
        until("it has the next", || figure(&server, "acks") == 1 && figure(&server, "leased") > 0);
        server.suspend();
        assert_eq!(signalled(&mut child, "INT").code(), Some(1));
        let finished = ended(child);
        assert!(finished.stderr.contains("does not answer"), "{finished:?}");
    };
    std::thread::scope(|scope| CONSUMERS.map(|it| scope.spawn(move || consume(it))).map(drop));
}

#[test]
fn a_document_that_is_not_read_to_its_end_is_not_acknowledged() {
    let server = filled();
    let mut child = start(&server, &["take", "jobs", "--ack", "--count=20", "--json"]);
    assert_eq!(line(&mut child), "{\n");
    drop(child.stdout.take());
    assert_eq!(ended(child).code, Some(1));
    assert_eq!(rest(&server), numbers(0..500));
}

#[test]
fn a_parent_may_read_only_after_the_end() {
    let consume = |arguments: &[&str]| {
        let server = filled();
        let mut child = start(&server, arguments);
        assert!(child.wait().expect("it ends").success());
        let finished = ended(child);
        assert!(finished.stderr.contains("acknowledged unread"), "{finished:?}");
        assert_eq!((finished.stdout, figure(&server, "acks")), (numbers(0..500), 500));
    };
    std::thread::scope(|scope| CONSUMERS.map(|it| scope.spawn(move || consume(it))).map(drop));
}

#[test]
fn an_idle_subscription_ends_with_its_reader() {
    let server = served();
    server.queue(&["put", "jobs", "only"]).well();
    let mut child = start(&server, &["subscribe", "jobs", "--ack"]);
    assert_eq!(line(&mut child), "only\n");
    drop(child.stdout.take());
    until("it ends", || child.try_wait().expect("a child can be asked").is_some());
    let finished = ended(child);
    assert!(finished.code == Some(0) && finished.stderr.contains("1 message"), "{finished:?}");
}

#[test]
fn a_subscription_continues_after_restarts_with_a_slow_reader_and_while_idle() {
    let (folder, address) = (tempfile::tempdir().expect("a folder"), free_address());
    let data = folder.path().join("data");
    let flags = ["--shards=1", "--listen", &address, "--data", data.to_str().expect("text")];
    let server = Server::start(&flags);
    server.queue(&["declare", "jobs"]).well();
    server.queue_with_input(&["put", "jobs"], numbers(0..50).as_bytes()).well();
    let mut child = start(&server, &["subscribe", "jobs", "--ack", "--batch=7"]);
    let mut seen = std::collections::BTreeSet::from([line(&mut child)]);
    until("it is acknowledged", || figure(&server, "acks") == 1);
    server.signal("KILL");
    drop(server);
    let server = Server::start(&flags);
    until("each message has come", || {
        seen.insert(line(&mut child));
        seen.len() == 50
    });
    let mut stdout = BufReader::new(child.stdout.take().expect("stdout is piped")).lines();
    let reader = std::thread::spawn(move || stdout.any(|line| line.is_ok_and(|it| it == "late")));
    until("it is idle", || figure(&server, "ready") + figure(&server, "leased") == 0);
    server.signal("TERM");
    server.ended();
    let mut said = BufReader::new(child.stderr.take().expect("stderr is piped")).lines();
    assert!(said.any(|line| line.is_ok_and(|it| it.starts_with("waiting: "))));
    let server = Server::start(&flags);
    server.queue(&["put", "jobs", "late"]).well();
    assert!(reader.join().expect("it reads"));
    assert!(child.wait().expect("it ends").success());
}
