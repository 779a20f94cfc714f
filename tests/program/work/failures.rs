//! Workers that crash, hang, write garbage or need too much memory.

use std::fs;
use std::time::Duration;

use ringway_client::{Client, Retry, TakeOptions};

use super::jobs::ask;
use super::{GATED, Pool, is_alive, signal, wait};
use crate::command::{Server, run};

/// The dead letters of the queue: each payload with its error.
pub fn dead_letters(client: &Client, count: usize) -> Vec<(String, String)> {
    let mut found = Vec::new();
    wait("the dead letters", || {
        let Ok(queue) = client.open("jobs.dead") else { return false };
        let letters = client.peek(queue, 100).expect("browsed");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        found = letters
            .iter()
            .map(|letter| {
                let error = letter.record().headers().find(|(name, _)| *name == "ringway-error");
                (text(letter.record().payload), error.map_or(String::new(), |(_, it)| text(it)))
            })
            .collect();
        found.len() == count
    });
    found.sort();
    found
}

#[test]
fn jobs_that_crash_their_worker_become_dead_letters_and_others_do_not() {
    let code = r#"
import os, sys, time
def handle(job):
    if job.payload == b"killed":
        time.sleep(0.3)  # lines count for this job once the pool has the last answer
        print("about to crash", file=sys.stderr)
        os.kill(os.getpid(), 11)
    if job.payload == b"left":
        sys.exit(3)
    if job.payload == b"raised":
        raise ValueError("no such customer")
"#;
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let arguments = ["-n", "2", "--deliveries-max", "3", "--python", "tasks:handle"];
    let pool = Pool::start(&server, code, &arguments);
    let good: Vec<_> = (0..500).map(|number| format!("good {number}")).collect();
    client.put(queue, &good).expect("put");
    client.put(queue, &["killed", "left", "raised"]).expect("put");
    client.put(queue, &good).expect("put");
    let [(killed, crash), (left, exit), (raised, error)] = &dead_letters(&client, 3)[..] else {
        unreachable!("there are three")
    };
    assert_eq!([killed, left, raised], ["killed", "left", "raised"]);
    assert!(crash.contains("about to crash") && crash.contains("SIGSEGV"), "{crash}");
    assert!(exit.contains("exit status: 3"), "{exit}");
    assert_eq!(error, "ValueError: no such customer");
    let figure = |name| client.stat_queue(queue).expect("figures").get(0, name);
    wait("all others are done", || figure("acks") == 1_000 && figure("messages") == 0);
    let restarts = |workers: &[serde_json::Value]| {
        workers.iter().filter_map(|worker| worker["restarts"].as_u64()).sum::<u64>()
    };
    pool.wait_for_workers("each crash was counted", |workers| restarts(workers) == 6);
    // They return to their queue without the error.
    let dead = client.open("jobs.dead").expect("it is there");
    drop(pool);
    assert_eq!(client.redrive(dead, None).expect("moved").moved, 3);
    let taken = client.take(queue, &TakeOptions::default()).expect("taken");
    let message = taken.message(0).expect("it is back");
    assert_eq!(message.record.headers().count(), 0);
    client.nack_with(&taken, &[taken.all()], Retry::Never).expect("rejected");
}

#[test]
fn a_job_over_its_deadline_ends_with_all_its_processes() {
    let code = r#"
import subprocess, time
def handle(job):
    if job.payload == b"slow":
        start("children")
        time.sleep(1000)
    if job.payload == b"other":
        start("others")
    return job.payload
def start(file):
    for way in ["", "setsid", "env -i setsid"]:
        subprocess.run(f"{way} sleep 100 </dev/null >/dev/null 2>&1 & echo $! >>{file}", shell=True)
"#;
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let arguments = ["-n", "2", "--deadline", "3s", "--deliveries-max", "1"];
    let pool =
        Pool::start(&server, code, &[&arguments[..], &["--python", "tasks:handle"]].concat());
    client.put(queue, &["slow"]).expect("put");
    wait("the job has begun", || pool.lines("children").len() == 3);
    assert_eq!(ask(&client, queue, "other"), "other");
    let letters = dead_letters(&client, 1);
    assert!(letters[0].1.contains("deadline of 3s"), "{letters:?}");
    wait("the children of the job end", || !pool.lines("children").iter().any(|it| is_alive(it)));
    assert_eq!(ask(&client, queue, "next"), "next");
    assert!(pool.lines("others").iter().all(|it| is_alive(it)), "they belong to another worker");
    pool.signal("KILL");
    wait("they end with the pool", || !pool.lines("others").iter().any(|it| is_alive(it)));
}

#[test]
fn a_worker_that_hangs_or_was_stopped_delays_no_other_job() {
    let code = r#"
import os, signal, time
def handle(job):
    if job.payload == b"stop":
        open("stopped", "w").write(str(os.getpid()))
        os.kill(os.getpid(), signal.SIGSTOP)
    return job.payload
"#;
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let pool = Pool::start(&server, code, &["-n", "2", "--python", "tasks:handle"]);
    // Fast workers get many jobs in advance.
    let fast: Vec<_> = (0..2_000).map(|number| number.to_string()).collect();
    client.put(queue, &fast).expect("put");
    client.put(queue, &["stop"]).expect("put");
    client.put(queue, &fast).expect("put");
    let acks = || client.stat_queue(queue).expect("figures").get(0, "acks");
    (1..=8).for_each(|step| wait("the others are done", || acks() >= 500 * step));
    let read = || fs::read_to_string(pool.path().join("stopped")).unwrap_or_default();
    wait("the job has begun", || !read().is_empty());
    let stopped = read();
    signal(stopped.parse().expect("a number"), "KILL");
    // The job is delivered again.
    wait("the next worker has it", || read() != stopped);
}

#[test]
fn the_exit_status_of_a_program_is_reported() {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let script = "read -r job; echo no more >&2; exit 7";
    let arguments = ["-n", "1", "--deliveries-max", "2", "--", "sh", "-c", script];
    let _pool = Pool::start(&server, "", &arguments);
    client.put(queue, &["one"]).expect("put");
    let letters = dead_letters(&client, 1);
    assert_eq!(letters[0].1, "no more\nthe worker has ended: exit status: 7");
}

#[test]
fn garbage_on_standard_output_is_explained() {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let arguments = ["-n", "1", "--deliveries-max", "1", "--"];
    let script = r#"while read -r job; do echo '{"payload":"a"b"}'; sleep 9; done"#;
    let pool = Pool::start(&server, "", &[&arguments[..], &["sh", "-c", script]].concat());
    client.put(queue, &["one"]).expect("put");
    let letters = dead_letters(&client, 1);
    assert!(letters[0].1.contains("answer is not valid"), "{letters:?}");
    drop(pool);
    let script = "exec >&-; while read -r job; do sleep 9; done";
    let pool = Pool::start(&server, "", &[&arguments[..], &["sh", "-c", script]].concat());
    pool.wait_for_log("closed its standard output");
}

#[test]
fn a_worker_that_needs_too_much_memory_is_replaced_after_its_job() {
    let code = r#"
import os
kept = []
def handle(job):
    kept.append(bytearray(os.urandom(1 << 20)) * 100)
    return str(os.getpid())
"#;
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let arguments = ["-n", "1", "--memory-max", "64MiB", "--python", "tasks:handle"];
    let pool = Pool::start(&server, code, &arguments);
    let first = ask(&client, queue, "");
    pool.wait_for_log("over --memory-max");
    wait("the worker ends", || !is_alive(&first));
    assert_ne!(ask(&client, queue, ""), first);
}

#[test]
fn nothing_is_left_of_a_pool_that_was_killed() {
    let code = r#"
import os, subprocess, time
def handle(job):
    child = subprocess.Popen(["sleep", "1000"])
    open("pids", "a").write(f"{os.getpid()} {child.pid} ")
    time.sleep(1000)
"#;
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    client.put(queue, &["one", "two"]).expect("put");
    for mode in [&["--python", "tasks:handle"][..], &["--fresh", "--python", "tasks:handle"]] {
        let pool = Pool::start(&server, code, &[&["-n", "2"], mode].concat());
        let read = || fs::read_to_string(pool.path().join("pids")).unwrap_or_default();
        wait("both jobs have begun", || read().split_whitespace().count() == 4);
        pool.signal("KILL");
        for pid in read().split_whitespace() {
            wait("a process of a killed pool ends", || !is_alive(pid));
        }
    }
    let next = TakeOptions { messages_max: 2, wait: Duration::from_secs(30), ..Default::default() };
    assert!(!client.take(queue, &next).expect("taken").is_empty(), "the jobs have returned");
}

#[test]
fn a_pool_for_dead_letters_lets_no_failed_step_succeed() {
    let server = Server::start(&["--shards=1", "--spin=0s"]);
    let client = server.client();
    client.declare("jobs", None).expect("declared");
    let flow = client.workflow("order");
    flow.define("[charge]\nqueue = 'jobs'\n").expect("defined");
    flow.start("1", b"").expect("started");
    crate::outcomes::reject(&client, "jobs", "no such card", "");
    dead_letters(&client, 1);
    let folder = tempfile::tempdir().expect("a temporary folder");
    fs::write(folder.path().join("tasks.py"), GATED).expect("the test's own folder");
    let _pool = Pool::start_for("jobs.dead", folder, &server.address, |command| {
        command.args(["-n", "1", "--python", "tasks:handle"]);
    });
    let acks = |name| {
        client.stat_queue(client.open(name).expect("it exists")).expect("figures").get(0, "acks")
    };
    wait("the dead letter is done", || acks("jobs.dead") == 1);
    let stuck = || run(&["flow", "ls", "--stuck", "--address", &server.address]).stdout;
    wait("the instance waits", || stuck().contains("no such card"));
}
