//! Finished instances and the outcomes of jobs are read from the disk, and make way for work.

use std::time::Duration;

use ringway_client::{
    Client, Failed, JobList, NewMessage, Outcome, QueueId, QueuePatch, Retry, TakeOptions,
};

use super::{Data, damage, write_checkpoints};
use crate::command::{Server, run};
use crate::http::get;
use crate::waiting::until;

/// Ten years, so that the sample of a format keeps its history.
const DEFINITION: &str = "keep = '3650d'\n[ok]\nsignal = true\n";
const SHARDS: [&str; 2] = ["--shards=2", "--spin=0s"];

fn tracked(client: &Client) -> QueueId {
    let patch = QueuePatch::new().with("track_ms", ringway_protocol::limits::DURATION_MS_MAX);
    client.declare_with("history", &patch).expect("declared").0
}

fn finish_next(client: &Client, queue: QueueId, outcome: &Outcome<'_>) {
    let (messages_max, wait) = (1, Duration::from_secs(30));
    let taken = client.take(queue, &TakeOptions { messages_max, wait, ..Default::default() });
    let taken = taken.expect("taken");
    client.finish(&taken, taken.all(), outcome).expect("finished");
}

/// Leaves a finished instance, a job that is done, and a dead one.
pub fn fill_history(client: &Client) {
    let (flow, queue) = (client.workflow("history"), tracked(client));
    flow.define(DEFINITION).expect("defined");
    flow.start("1", b"the input").expect("started");
    flow.signal("1", "ok", b"the signal").expect("it waits for the signal");
    let failed = Failed { error: "the error", retry: Retry::Never, ..Failed::default() };
    for (id, outcome) in [("done", Outcome::Done(b"the result")), ("dead", Outcome::Failed(failed))]
    {
        client.put_job(queue, &NewMessage::new("job").id(id)).expect("put");
        finish_next(client, queue, &outcome);
    }
}

pub fn check_history(client: &Client) {
    let (flow, queue) = (client.workflow("history"), client.open("history").expect("stored"));
    assert!(!flow.start("1", b"the input").expect("it is known"));
    flow.signal("1", "ok", b"the signal").expect("a repeat succeeds");
    assert_eq!(flow.state("1").expect("shown").input.as_deref(), Some("the input"));
    let jobs = client.jobs(queue, &JobList::default()).expect("listed").jobs;
    assert_eq!(jobs[0].errors[0].error, "the error");
    let done = client.wait_for_job(queue, "done", Duration::from_secs(30)).expect("it is done");
    assert_eq!(done.result.as_deref(), Some("the result"));
}

fn path_of(data: &Data) -> &str {
    data.path().to_str().expect("a plain path")
}

#[test]
fn history_is_read_from_logs_checkpoints_and_other_partitions() {
    let data = Data::new();
    let mut server = data.serve(&SHARDS);
    fill_history(&server.client());
    for step in 0..4 {
        check_history(&server.client());
        data.kill(server);
        match step {
            1 => write_checkpoints(data.path()),
            2 => _ = run(&["data", "repartition", path_of(&data), "--partitions", "5"]).well(),
            _ => {}
        }
        server = data.serve(&SHARDS);
    }
    let client = server.client();
    let queue = tracked(&client);
    assert_eq!(client.retry_job(queue, "dead").expect("replayed").errors.len(), 1);
    finish_next(&client, queue, &Outcome::Done(b"at last"));
    let job = client.job(queue, "dead").expect("it is tracked");
    assert_eq!((job.errors.len(), job.result.as_deref()), (1, Some("at last")));
}

#[test]
fn damaged_history_is_refused_and_a_repair_lists_it() {
    let (data, repaired) = (Data::new(), Data::new());
    let server = data.serve(&SHARDS);
    fill_history(&server.client());
    data.kill(server);
    // This leaves each text only in its record.
    run(&["data", "repartition", path_of(&data), "--partitions", "5"]).well();
    damage(data.path(), b"the input");
    damage(data.path(), b"the result");
    let server = data.serve(&SHARDS);
    let client = server.client();
    let instance = client.workflow("history").state("1").map(drop);
    for refused in [instance, client.job(tracked(&client), "done").map(drop)] {
        assert!(refused.expect_err("it is damaged").to_string().contains("damaged"));
    }
    assert_eq!(client.jobs(tracked(&client), &JobList::default()).expect("listed").jobs.len(), 2);
    data.kill(server);
    let to = format!("{}/new", path_of(&repaired));
    let listed = run(&["data", "repair", path_of(&data), "--to", &to]).stdout;
    assert!(listed.contains(r#"instance "1""#) && listed.contains(r#"job "done""#), "{listed}");
    run(&["data", "check", &to]).well();
}

#[test]
fn history_in_memory_is_forgotten_oldest_first() {
    let mut server = Server::start(&["--shards=2", "--spin=0s", "--memory=64MiB"]);
    let client = server.client();
    let queue = tracked(&client);
    fill_history(&client);
    client.put(queue, &["job"; 650]).expect("put");
    (0..650).for_each(|_| finish_next(&client, queue, &Outcome::Done(&[7; 60_000])));
    until("it is forgotten", || client.job(queue, "done").is_err());
    server.next_line_with("are forgotten early, because memory is short");
    let metrics = get(&server.address, "/metrics");
    let mut counts = metrics.lines().filter(|it| it.starts_with("ringway_history_forgotten_total"));
    assert!(counts.any(|line| !line.ends_with(" 0")));
    client.job(queue, "@650").expect("the latest outcomes stay");
    until("a put is accepted", || client.put(queue, &["job"]).is_ok());
}

#[test]
fn instances_that_fill_the_memory_can_finish() {
    let server = Server::start(&["--shards=1", "--spin=0s", "--memory=64MiB"]);
    let client = server.client();
    let flow = client.workflow("orders");
    flow.define("[pay]\nqueue = 'payments'\n[ship]\nqueue = 'parcels'\nafter = ['pay']").unwrap();
    let started = (0..9_000).take_while(|id| flow.start(&id.to_string(), &[b'x'; 50_000]).is_ok());
    assert!((100..9_000).contains(&started.count()), "the memory limits them");
    let payments = client.open("payments").expect("it has the steps");
    (0..50).for_each(|_| finish_next(&client, payments, &Outcome::Done(b"paid")));
    until("the next step has its queue", || client.open("parcels").is_ok());
    let parcels = client.open("parcels").expect("it has the steps");
    (0..5).for_each(|_| finish_next(&client, parcels, &Outcome::Done(b"sent")));
}
