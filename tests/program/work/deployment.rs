//! New versions of the code, restarts, and the end of a pool.

use std::fs;
use std::io::Write;
use std::time::Duration;

use ringway_client::TakeOptions;

use super::jobs::ask;
use super::{Pool, wait};
use crate::command::{Server, free_address, ringway};

const FIRST: &str = "def handle(job): return 'first'";
const SECOND: &str = "def handle(job): return 'second'";

#[test]
fn workers_are_replaced_by_those_with_new_code() {
    for reloads in [false, true] {
        let server = Server::start(&["--shards", "1"]);
        let client = server.client();
        let queue = client.declare("jobs", None).expect("declared");
        let arguments = ["-n", "3", "--python", "tasks:handle"];
        let reload = if reloads { &["--reload"][..] } else { &[] };
        let pool = Pool::start(&server, FIRST, &[&arguments[..], reload].concat());
        let load = || {
            if !reloads {
                pool.signal("HUP")
            }
        };
        assert_eq!(ask(&client, queue, ""), "first");

        pool.write("def handle(job) return 'broken'");
        load();
        pool.wait_for_log("SyntaxError");
        assert_eq!(ask(&client, queue, ""), "first", "the workers go on");

        pool.write(SECOND);
        load();
        wait("all workers are new", || (0..20).all(|_| ask(&client, queue, "") == "second"));
        let restarts = |workers: &[serde_json::Value]| workers.iter().all(|it| it["restarts"] == 0);
        pool.wait_for_workers("none has failed", restarts);
    }
}

#[test]
fn broken_code_costs_one_interpreter_and_not_all() {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let arguments = ["-n", "3", "--fresh", "--python", "tasks:handle"];
    let pool = Pool::start(&server, FIRST, &arguments);
    let are = |state: &'static str, count| {
        move |workers: &[serde_json::Value]| {
            workers.iter().filter(|worker| worker["state"] == state).count() == count
        }
    };
    pool.wait_for_workers("all are there", are("idle", 3));
    pool.write("broken");
    pool.signal("HUP");
    pool.wait_for_log("name 'broken' is not defined");
    std::thread::sleep(Duration::from_secs(1));
    pool.wait_for_workers("two go on", are("idle", 2));
    assert_eq!(ask(&client, queue, ""), "first");
    pool.write(SECOND);
    wait("all workers are new", || (0..20).all(|_| ask(&client, queue, "") == "second"));
}

#[test]
fn code_that_cannot_be_imported_is_reported_once_and_tried_again() {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    for mode in [&["--python", "tasks:handle"][..], &["--fresh", "--python", "tasks:handle"]] {
        let pool = Pool::start(&server, "import no_such_module", &[&["-n", "2"], mode].concat());
        client.put(queue, &["waits"]).expect("put");
        pool.wait_for_log("No module named 'no_such_module'");
        std::thread::sleep(Duration::from_secs(1));
        assert_eq!(pool.log().matches("No module named").count(), 1, "{}", pool.log());
        pool.write(FIRST);
        assert_eq!(ask(&client, queue, ""), "first");
        let acks = || client.stat_queue(queue).expect("figures").get(0, "acks");
        wait("the job before it is done, too", || acks() % 2 == 0);
    }
}

#[test]
fn a_program_that_ends_at_once_costs_no_job_and_no_fork_storm() {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    client.put(queue, &["waits"]).expect("put");
    let script = "echo started >> starts; exit 1";
    let pool = Pool::start(&server, "", &["-n", "2", "--", "sh", "-c", script]);
    std::thread::sleep(Duration::from_secs(2));
    let starts = fs::read_to_string(pool.path().join("starts")).expect("it was started");
    assert!((2..30).contains(&starts.lines().count()), "{starts}");
    drop(pool);
    let wait = Duration::from_secs(30);
    let taken = client.take(queue, &TakeOptions { wait, ..Default::default() }).expect("taken");
    assert_eq!(taken.count(), 1, "it is no dead letter");
}

#[test]
fn running_jobs_are_finished_before_a_pool_ends() {
    let code = r#"
import os, time
def handle(job):
    open("begun", "w")
    time.sleep(float(job.payload))
    return job.payload
"#;
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let arguments = ["-n", "1", "--drain", "20s", "--python", "tasks:handle"];
    let mut pool = Pool::start(&server, code, &arguments);
    client.put(queue, &["1", "1000"]).expect("put");
    wait("the first job has begun", || pool.path().join("begun").exists());
    pool.signal("TERM");
    assert!(pool.ended().success(), "{}", pool.log());
    let figure = |name| client.stat_queue(queue).expect("figures").get(0, name);
    assert_eq!((figure("acks"), figure("ready")), (1, 1), "the second job has returned");

    // A second signal ends the running job, which returns.
    let mut pool = Pool::start(&server, code, &arguments);
    wait("the next job has begun", || pool.path().join("begun").exists());
    pool.signal("TERM");
    pool.wait_for_log("ending: 1 job");
    pool.signal("INT");
    assert!(pool.ended().success(), "{}", pool.log());
    wait("the job returns", || figure("ready") == 1);
}

#[test]
fn a_pool_continues_after_a_restart_of_the_server() {
    let code = r#"
import time
def handle(job):
    time.sleep(float(job.payload))
    return job.payload
"#;
    let data = tempfile::tempdir().expect("a temporary folder");
    let path = data.path().to_str().expect("a plain path");
    let address = free_address();
    let arguments = ["--shards", "1", "--data", path, "--listen", &address];
    let server = Server::start(&arguments);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let _pool = Pool::start(&server, code, &["-n", "2", "--python", "tasks:handle"]);
    assert_eq!(ask(&client, queue, "0"), "0");
    client.put(queue, &["2", "0"]).expect("put");
    std::thread::sleep(Duration::from_millis(500));
    drop(server);
    let server = Server::start(&arguments);
    let client = server.client();
    let queue = client.open("jobs").expect("restored");
    assert_eq!(ask(&client, queue, "0.1"), "0.1");
    let messages = || client.stat_queue(queue).expect("figures").get(0, "messages");
    wait("all jobs are done", || messages() == 0);
}

#[test]
fn a_changed_clock_repeats_no_job() {
    let code = r#"
import time
def handle(job):
    open("begun", "a").write("x")
    time.sleep(1.5)
    open("done", "a").write("x")
"#;
    let (reader, mut clock) = std::io::pipe().expect("a pipe");
    let mut command = ringway();
    command.stdin(reader);
    let server = Server::start_as(command, &["--shards", "1", "--until-stdin-ends"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let pool = Pool::start(&server, code, &["-n", "2", "--python", "tasks:handle"]);
    client.put(queue, &["job"]).expect("put");
    wait("the job has begun", || pool.path().join("begun").exists());
    // A day ahead, which is longer than any lease, and back.
    for seconds in ["86400", "0"] {
        writeln!(clock, "{seconds}").expect("the server reads its stdin");
        std::thread::sleep(Duration::from_millis(300));
    }
    wait("the job is done", || pool.path().join("done").exists());
    let figures = || client.stat_queue(queue).expect("figures");
    wait("it is acknowledged", || figures().get(0, "messages") == 0);
    assert_eq!(fs::read(pool.path().join("begun")).expect("written"), b"x");
    assert_eq!(figures().get(0, "redeliveries"), 0);
}
