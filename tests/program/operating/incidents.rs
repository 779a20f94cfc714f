//! Staged incidents. The first entry must name the cause, and its remedy must work as printed.

use std::process::Command;
use std::time::Duration;

use ringway_client::{Attribute, Batch, TakeOptions};
use serde_json::{Value, json};

use super::{column, document, first_entry, shell};
use crate::alerts::serve_on_disk_of;
use crate::cluster::Cluster;
use crate::command::{Finished, Server, without_settings};
use crate::outcomes::ask;
use crate::waiting::until;
use crate::work::{GATED, Pool};

/// Starts a server with the queue `jobs` among healthy ones.
fn served(options: &str) -> Server {
    let server = Server::start(&["--shards=3", "--spin=0s"]);
    let client = server.client();
    (0..300).for_each(|number| _ = client.declare(&format!("a{number}"), None).expect("made"));
    shell(&server, &format!("ringway queue create jobs {options}")).well();
    assert_eq!(shell(&server, "ringway status").well(), "Healthy\n");
    server
}

fn pool(server: &Server, code: &str) -> Pool {
    Pool::start(server, code, &["-n", "1", "--python", "tasks:handle"])
}

/// Waits for the incident, checks what all interfaces say, and returns its entry.
fn reported(server: &Server, cause: &str, text: &str) -> Value {
    let entry = first_entry(server, Some(cause));
    assert!(entry["text"].as_str().is_some_and(|it| it.contains(text)), "{entry}");
    assert!(entry["since_ms"].as_u64() > Some(1 << 40), "{entry}");
    let code = if entry["severity"] == "critical" { 1 } else { 3 };
    until("the command, top, the page and the metrics agree", || {
        let status = shell(server, "ringway status");
        let sample = format!("ringway_attention{{cause=\"{cause}\"");
        (status.code == Some(code) && status.stdout.contains(text))
            && shell(server, "ringway top --once --every 100ms").stdout.contains(text)
            && ask(server, "GET overview", &Value::Null)["status"].to_string().contains(text)
            && crate::http::get(&server.address, "/metrics").contains(&sample)
    });
    entry
}

fn run_remedy(server: &Server, entry: &Value) -> Finished {
    let finished = shell(server, entry["command"].as_str().expect("it has a command"));
    assert_eq!(finished.code, Some(0), "{entry}: {finished:?}");
    finished
}

#[test]
fn a_crashed_pool() {
    let server = served("");
    let crashing = pool(&server, GATED);
    server.queue(&["put", "jobs", "first"]).well();
    until("the pool works", || crashing.lines("begun").len() == 1);
    drop(crashing);
    server.queue(&["put", "jobs", "second"]).well();
    reported(&server, "stuck", "its pools or subscribers are gone");
    let _again = pool(&server, GATED);
    first_entry(&server, None);
}

#[test]
fn workers_that_cannot_start() {
    let server = served("");
    let pool = pool(&server, "import no_such_module");
    server.queue(&["put", "jobs", "a"]).well();
    let entry = reported(&server, "workers_fail", "pool of jobs cannot start");
    assert!(run_remedy(&server, &entry).stdout.contains("jobs"));
    pool.wait_for_log("no_such_module");
    pool.write(GATED);
    first_entry(&server, None);
}

#[test]
fn a_pool_that_starts_slowly_is_no_incident() {
    let server = served("");
    let pool = pool(&server, &format!("{GATED}time.sleep(9)"));
    server.queue(&["put", "jobs", "a"]).well();
    until("it works", || {
        std::thread::sleep(Duration::from_millis(300));
        assert!(document(&server, "status")["causes"]["workers_fail"].is_null());
        pool.lines("begun").len() == 1
    });
}

#[test]
fn dead_letters_without_their_target() {
    let server = served("--dead-letters missing");
    super::fail_jobs(&server.client(), "jobs", &[("mail", "Timeout")]);
    let entry = reported(&server, "dead_letters", "move on to missing when that queue exists");
    assert!(run_remedy(&server, &entry).stdout.contains("Timeout"));
}

#[test]
fn a_poison_job() {
    let server = served("--deliveries-max 2");
    let code = "import os\ndef handle(job):\n    \
        if job.payload == b'poison' and not os.path.exists('fixed'): os._exit(9)";
    let pool = pool(&server, code);
    server.queue(&["put", "jobs", "a", "poison", "b"]).well();
    let hint = run_remedy(&server, &reported(&server, "dead_letters", "jobs has 1 dead letter"));
    pool.touch("fixed");
    shell(&server, hint.stderr.split_once("again: ").expect("it names the next command").1).well();
    until("the job is done", || document(&server, "queue stat jobs")["messages"] == 0);
    first_entry(&server, None);
}

#[test]
fn a_full_queue() {
    let server = served("--messages-max 2");
    server.queue(&["put", "jobs", "a", "b", "--delay=1h"]).well();
    let put = || ask(&server, "POST queues/jobs/messages", &json!({ "payload": "c" }));
    assert!(put()["first_sequence"].is_null());
    run_remedy(&server, &reported(&server, "queue_full", "--messages-max is 2"));
    assert!(put()["first_sequence"].is_u64());
    first_entry(&server, None);
}

#[test]
fn a_forgotten_pause() {
    let server = served("");
    for pause in ["pause jobs takes", "group alter jobs default --paused yes"] {
        shell(&server, &format!("ringway queue {pause}; ringway queue put jobs a")).well();
        run_remedy(&server, &reported(&server, "paused", " paused."));
        assert_eq!(server.queue(&["take", "jobs", "--ack"]).well(), "a\n");
        first_entry(&server, None);
    }
}

#[test]
fn a_queue_whose_name_looks_like_a_flag() {
    let server = served("");
    shell(&server, "ringway queue create -- --odd").well();
    for pause in ["pause -- --odd takes", "group alter --paused yes -- --odd default"] {
        shell(&server, &format!("ringway queue {pause}; ringway queue put -- --odd a")).well();
        run_remedy(&server, &reported(&server, "paused", " paused."));
        assert_eq!(shell(&server, "ringway queue take --ack -- --odd").well(), "a\n");
        first_entry(&server, None);
    }
}

#[test]
fn a_forgotten_group() {
    let server = served("");
    for words in ["group create jobs audit", "put jobs a b --key k"] {
        shell(&server, &format!("ringway queue {words}")).well();
    }
    shell(&server, "ringway queue take jobs --ack; ringway queue take jobs --ack").well();
    std::thread::sleep(Duration::from_secs(59));
    let entry = reported(&server, "stuck", "group audit of jobs has 2 waiting messages");
    // At a terminal, the command asks first.
    shell(&server, &format!("{} --yes", entry["command"].as_str().expect("it has one"))).well();
    first_entry(&server, None);
}

#[test]
fn a_lease_that_is_too_short() {
    let server = served("--lease 100ms");
    server.queue(&["put", "jobs", "a"]).well();
    let client = server.client();
    let take = || client.take(client.open("jobs").expect("it exists"), &TakeOptions::default());
    let _late = take().expect("taken");
    run_remedy(&server, &reported(&server, "leases_expire", "Leases of jobs run out"));
    let taken = take().expect("taken");
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(client.ack(&taken, &[taken.all()]).expect("answered").settled, 1);
    first_entry(&server, None);
}

#[test]
fn a_last_lease_that_runs_out() {
    let server = served("--lease 100ms --deliveries-max 1");
    server.queue(&["put", "jobs", "a"]).well();
    server.queue(&["take", "jobs"]).well();
    reported(&server, "leases_expire", "run out before their messages are settled");
    until("the dead letter is explained", || {
        shell(&server, "ringway status").stdout.contains("The first has used up its deliveries")
    });
}

#[test]
fn a_stuck_workflow() {
    let server = served("");
    crate::flow::start_stuck(&server.client(), "-it's $(false)");
    let entry = reported(&server, "workflow_stuck", "workflow order has 1 stuck instance");
    let listed = |state| shell(&server, &format!("ringway flow list order --state {state}")).well();
    assert!(listed("failed").contains("$(false)") && !listed("running").contains("$(false)"));
    run_remedy(&server, &entry);
    assert!(listed("running").contains("$(false)"));
    server.queue(&["redrive", "payments"]).well();
    first_entry(&server, None);
}

#[test]
fn a_schedule_of_a_paused_queue() {
    let server = served("");
    server.queue(&["pause", "jobs", "puts"]).well();
    ask(
        &server,
        "PUT schedules/jobs?name=tick",
        &json!({ "cron": "* * * * * *", "overlap": true }),
    );
    run_remedy(&server, &reported(&server, "schedule_refused", "schedule tick of jobs"));
    first_entry(&server, None);
}

#[ignore = "needs namespaces"]
#[test]
fn a_disk_that_fills_up() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = serve_on_disk_of("48m", &folder.path().display().to_string());
    let (client, batch) = (server.client(), vec![vec![7_u8; 50_000]; 10]);
    let queue = client.declare("videos", None).expect("made");
    // The server frees some of its own room at first, so the producer keeps trying.
    let entry = std::thread::scope(|scope| {
        let operator = scope.spawn(|| reported(&server, "disk_full", "The disk is full"));
        until("it is reported", || client.put(queue, &batch).is_err() && operator.is_finished());
        operator.join().expect("all interfaces agree")
    });
    let usage = run_remedy(&server, &entry);
    assert!(usage.stdout.contains("videos"), "{usage:?}");
    shell(&server, "ringway queue take videos --count 5000 --ack >/dev/null").well();
    first_entry(&server, None);
    until("puts are accepted", || client.put(queue, &batch).is_ok());
}

/// The producers need far less CPU time than the server, and go first, so it always has work.
#[test]
fn a_hot_shard() {
    let mut nice = without_settings(Command::new("nice"));
    nice.args(["-n", "3", env!("CARGO_BIN_EXE_ringway")]);
    let server = Server::start_as(nice, &["--shards=4", "--spin=0s"]);
    shell(&server, "ringway queue create clicks --messages-max 100000 --when-full drop-oldest")
        .well();
    let mut batch = Batch::default();
    for priority in [0, 1, 2, 3].repeat(1_000) {
        batch.push(&[Attribute::Priority(priority)], b"").expect("it fits");
    }
    for _ in 0..16 {
        let (client, batch) = (server.client(), batch.clone());
        let queue = client.open("clicks").expect("it exists");
        // The thread ends with the server.
        std::thread::spawn(move || while client.put_batch(queue, &batch).is_ok() {});
    }
    run_remedy(&server, &reported(&server, "hot_shard", "clicks saturates shard"));
    let client = server.client();
    until("all shards share the load", || {
        client.put_batch(client.open("clicks").expect("it exists"), &batch).expect("put");
        !column(&ask(&server, "GET overview", &Value::Null)["shards"], "puts").contains(&"0".into())
    });
}

#[test]
fn a_dead_host() {
    let mut cluster = Cluster::of(3, &[]);
    let host = cluster.server(0).address.replace(":7311", ":7310");
    let text = format!("The host {host} is down");
    cluster.kill(0);
    cluster.client().declare("jobs", None).expect("the others serve");
    reported(cluster.server(1), "host_down", &text);
    cluster.start(0);
    first_entry(cluster.server(1), None);
    cluster.kill(0);
    // The last host has no majority, and still names the other ones.
    cluster.kill(2);
    until("it stops serving", || {
        let causes = column(&document(cluster.server(1), "status")["entries"], "cause");
        causes.starts_with(&["host_down", "host_down", "not_serving"].map(String::from))
    });
}
