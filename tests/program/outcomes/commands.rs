//! Outcomes on the command line.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::ffi::OsStrExt;

use ringway_client::Outcome;

use super::{NO_TEXT, NUMBERS, figure, json, output, printed, reject, served, spawn, take, until};
use crate::command::{Finished, Server, ringway};

const REQUEST: &str = "queue request jobs --deadline 60s";
const ONE_STEP: &str = "[work]\nqueue = 'jobs'\n";

/// Takes a job, and returns its lease.
fn lease(server: &Server, more: &[&str]) -> String {
    let taken = server.queue(&[&["take", "jobs", "--wait", "30s", "--json"], more].concat());
    json(&taken.well())["lease"].as_str().expect("a lease").to_owned()
}

#[test]
fn a_result_reaches_its_caller_unchanged() {
    let server = served();
    for bytes in [NUMBERS.as_bytes(), NO_TEXT, b"-1.50"] {
        let line = [bytes, b"\n"].concat();
        let caller = spawn(&server, REQUEST, bytes);
        printed(spawn(&server, "queue reply jobs --exec", b"cat"));
        assert_eq!(printed(caller), line);
        let caller = spawn(&server, REQUEST, b"job");
        let finish = format!("queue finish jobs {} 0", lease(&server, &[]));
        printed(spawn(&server, &format!("{finish} --progress"), b"half"));
        printed(spawn(&server, &format!("{finish} --done"), bytes));
        assert_eq!(printed(caller), line);
    }
    let caller = spawn(&server, REQUEST, b"job");
    printed(spawn(&server, "queue reply jobs --raw --exec", b"head -c 200000 /dev/zero"));
    assert_eq!(printed(caller).len(), 200_001);
}

#[test]
fn a_failure_reaches_its_caller_as_plain_text() {
    let server = served();
    let caller = spawn(&server, REQUEST, b"job");
    let (lease, error) = (lease(&server, &[]), "no \"such\" user\x1b[2J");
    let finish = ["finish", "jobs", &lease, "0", "--failed", error, "--reject", "--traceback", "-"];
    server.queue_with_input(&finish, b"line 7").well();
    let said = Finished::new(output(caller)).one_line(1);
    assert!(said.contains(r#"no "such" user\u{1b}[2J"#), "{said}");
    until("it is dead", || {
        server.queue(&["peek", "jobs.dead", "--json"]).stdout.contains("line 7")
    });

    server.queue(&["alter", "jobs", "--deliveries-max", "1"]).well();
    let caller = spawn(&server, &format!("{REQUEST} --json"), b"job");
    assert_eq!(server.queue(&["reply", "jobs", "--exec", "exit 3"]).code, Some(1));
    let failed = Finished::new(output(caller));
    assert_eq!(json(&failed.stdout)["error"]["code"], "JobFailed");
    assert!(failed.one_line(1).contains("exit status: 3"));
}

#[test]
fn a_late_outcome_fails_at_each_attempt() {
    let server = served();
    server.queue(&["put", "jobs", "job"]).well();
    let lease = lease(&server, &["--lease", "100ms"]);
    until("the lease ends", || figure(&server, "jobs", "ready") == 1);
    for words in ["ack", "finish --done", "finish --failed=no", "finish --not-begun"].repeat(2) {
        let (verb, outcome) = words.split_once(' ').unwrap_or((words, "--json"));
        let late = server.queue(&[verb, "jobs", &lease, "0", outcome]);
        assert_eq!(late.code, Some(1), "{words}: {late:?}");
    }
    assert_eq!(figure(&server, "jobs", "ready"), 1);

    server.queue(&["declare", "short", "--lease", "100ms"]).well();
    server.queue(&["put", "short", "job", "--header", "ringway-reply-to=jobs"]).well();
    let program = env!("CARGO_BIN_EXE_ringway");
    let peek = format!("'{program}' queue --address {} peek short", server.address);
    let slow = format!("until {peek} 2>/dev/null; do sleep 0.05; done");
    let late = server.queue(&["reply", "short", "--exec", &slow, "--json"]);
    assert_eq!((late.code, &json(&late.stdout)["answered"]), (Some(1), &0.into()), "{late:?}");
}

#[test]
fn messages_that_were_not_printed_use_up_no_delivery() {
    let server = served();
    server.queue(&["put", "jobs", "a", "b", "c"]).well();
    for words in ["take jobs", "take jobs --ack --count 2", "subscribe jobs --ack"] {
        let mut command = ringway();
        command.args(["queue", "--address", &server.address]).args(words.split(' '));
        command.stdout(File::create("/dev/full").expect("Linux has it"));
        let said = Finished::new(command.output().expect("it runs")).one_line(1);
        assert!(said.contains("cannot write"), "{said}");
    }
    assert_eq!(server.queue(&["subscribe", "jobs", "--ack", "--count", "1"]).well(), "a\n");
    let rest = json(&server.queue(&["take", "jobs", "--count", "9", "--json"]).well());
    let deliveries = rest["messages"].as_array().expect("a list").iter();
    assert_eq!(deliveries.map(|it| it["deliveries"].clone()).collect::<Vec<_>>(), [1, 1]);
}

#[test]
fn inputs_signals_and_results_of_workflows_pass_unchanged() {
    let server = served();
    let client = server.client();
    client.workflow("echo").define(ONE_STEP).expect("defined");
    let signalled = client.workflow("signalled");
    signalled.define("[go]\nsignal = true\n").expect("defined");
    for (id, bytes) in [NUMBERS.as_bytes(), NO_TEXT, b"-1.50"].into_iter().enumerate() {
        let caller = spawn(&server, "flow start echo --wait --raw", bytes);
        let taken = take(&client, "jobs");
        let input = taken.message(0).expect("a step").record.payload;
        client.finish(&taken, taken.all(), &Outcome::Done(input)).expect("done");
        assert_eq!(printed(caller), bytes);

        signalled.start(&id.to_string(), b"").expect("started");
        printed(spawn(&server, &format!("flow signal {id} go"), bytes));
        let caller = spawn(&server, &format!("flow start signalled --wait --id {id}"), b"");
        assert_eq!(printed(caller), [bytes, b"\n"].concat());
    }
}

#[test]
fn a_wait_for_an_instance_says_why_it_has_no_result() {
    let server = served();
    let client = server.client();
    let flow = client.workflow("order");
    flow.define(ONE_STEP).expect("defined");
    let caller = spawn(&server, "flow start order --wait --id", b"1");
    reject(&client, "jobs", "no such card", "");
    let said = Finished::new(output(caller));
    assert!(said.code == Some(1) && said.stderr.contains("no such card"), "{said:?}");

    server.queue(&["pause", "jobs", "puts"]).well();
    let mut caller = spawn(&server, "flow start order --wait --timeout 60s --id", b"2");
    let mut lines = BufReader::new(caller.stderr.take().expect("it is piped")).lines();
    let mut line = || lines.next().expect("a line").expect("text");
    assert!(line().starts_with("order 2 is stuck: "));
    flow.cancel("2").expect("cancelled");
    while !line().contains("order 2 was cancelled") {}
    assert_eq!(output(caller).status.code(), Some(1));
}

#[test]
fn a_wait_for_an_instance_names_a_failure_that_was_caught() {
    let server = served();
    let client = server.client();
    for (cancel, code) in [(false, 0), (true, 1)] {
        let undo = format!("[undo]\nafter_failure = 'work'\ndelay = '1ms'\ncancel = {cancel}\n");
        client.workflow("order").define(&format!("{ONE_STEP}{undo}")).expect("defined");
        let caller = spawn(&server, "flow start order --wait", b"input");
        reject(&client, "jobs", "no such card", "");
        let said = Finished::new(output(caller));
        assert!(said.code == Some(code) && said.stderr.contains("work: no such card"), "{said:?}");
    }
}

#[test]
fn names_of_files_need_not_be_text() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = |name: &[u8]| folder.path().join(OsStr::from_bytes(name));
    let mut command = ringway();
    command.env("RINGWAY_DATA", path(b"data\xff")).env("RINGWAY_AUDIT_LOG", path(b"audit\xff"));
    let server = Server::start_as(command, &["--shards", "1"]);
    assert!(path(b"data\xff").join("settings").exists());
    let file = path(b"order\xff.toml");
    fs::write(&file, ONE_STEP).expect("written");
    printed(spawn(&server, "flow define --name order", file.as_os_str().as_bytes()));
    assert_eq!(server.client().workflow("order").definition().expect("defined").version, 1);
}
