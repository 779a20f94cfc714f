//! Alerts about queues and workflows.

use std::time::Duration;

use ringway_client::{ScheduleRule, TakeOptions};

use super::recording::curl;
use super::{Recording, Scrape};
use crate::command::Server;
use crate::outcomes::reject;

fn run(server: &Server, commands: &[&str]) {
    for command in commands {
        server.queue(&command.split(' ').collect::<Vec<_>>()).well();
    }
}

#[ignore = "needs promtool"]
#[test]
fn messages_that_wait_raise_an_alert_unless_they_have_a_good_reason() {
    let server = Server::start(&["--shards=2", "--spin=0s", "--queue-lease=1h"]);
    let client = server.client();
    for name in ["paused", "later", "long", "shared", "steps", "ringway-replies/x"] {
        client.declare(name, None).expect("made");
    }
    run(&server, &["put paused a", "pause paused takes", "put later a --delay 1h"]);
    run(&server, &["put ringway-replies/x a", "group create shared audit", "put shared a"]);
    run(&server, &["take shared --ack", "take shared --ack --group audit"]);
    run(&server, &["declare slow --rate 1/d", "put slow a b", "take slow --ack"]);
    run(&server, &["declare small --bytes-max 1MiB"]);
    let long = client.open("long").expect("it exists");
    client.put(long, &["one", "two"]).expect("put");
    let one = TakeOptions { messages_max: 1, ..Default::default() };
    let _job = client.take(long, &one).expect("taken");
    let flow = client.workflow("order");
    flow.define("[work]\nqueue = 'steps'\n").expect("defined");
    flow.start("1", b"").expect("started");
    let waiting = TakeOptions { wait: Duration::from_secs(30), ..one };
    let _step = client.take(client.open("steps").expect("it exists"), &waiting).expect("taken");
    let before = Scrape::of(&[&server.address]);
    let small = client.open("small").expect("it exists");
    client.put(small, &[vec![0; 2 << 20]]).expect_err("it is too large");
    Recording::repeating(&before, &Scrape::of(&[&server.address])).fires(&[]);

    run(&server, &["declare alone", "put alone a", "declare forked", "group create forked audit"]);
    run(&server, &["put forked a", "take forked --ack", "declare calls --ttl 10ms"]);
    std::thread::sleep(Duration::from_secs(59));
    Scrape::when(&[&server.address], |it| it.entries("stuck") >= 2);
    run(&server, &["put calls a"]);
    let after = Scrape::when(&[&server.address], |it| it.entries("messages_expire") > 0);
    assert_eq!(after.sum("queue_leased"), 2.0);
    Recording::of(&after).fires(&["RingwayQueueStuck"; 3]);
}

#[ignore = "needs promtool"]
#[test]
fn a_full_queue_with_a_slow_consumer() {
    let server = Server::start(&["--shards=1", "--spin=0s"]);
    run(&server, &["declare jobs --messages-max 1 --lease 100ms", "put jobs a"]);
    let (client, before) = (server.client(), Scrape::of(&[&server.address]));
    let jobs = client.open("jobs").expect("it exists");
    let _job = client.take(jobs, &Default::default()).expect("taken");
    let url = format!("http://{}/v1/queues/jobs/messages", server.address);
    assert_eq!(curl(&["-d", "b", &url]), None, "it is full");
    let after = Scrape::when(&[&server.address], |it| it.entries("leases_expire") > 0);
    Recording::repeating(&before, &after).fires(&["RingwayConsumersTooSlow", "RingwayQueueFull"]);
}

#[ignore = "needs promtool"]
#[test]
fn a_step_that_fails_for_good_in_a_new_queue() {
    let server = Server::start(&["--shards=1", "--spin=0s"]);
    let (client, before) = (server.client(), Scrape::of(&[&server.address]));
    client.declare("jobs", None).expect("made");
    let flow = client.workflow("order");
    flow.define("[work]\nqueue = 'jobs'\n").expect("defined");
    flow.start("1", b"").expect("started");
    reject(&client, "jobs", "no such card", "");
    let after = Scrape::when(&[&server.address], |it| it.entries("workflow_stuck") > 0);
    let recording = Recording::of(&before).then_for_long(&after);
    recording.fires(&["RingwayDeadLetters", "RingwayWorkflowStuck"]);
}

#[ignore = "needs promtool"]
#[test]
fn a_schedule_whose_previous_job_does_not_end() {
    let server = Server::start(&["--shards=1", "--spin=0s"]);
    run(&server, &["declare backups", "pause backups takes"]);
    let (client, before) = (server.client(), Scrape::of(&[&server.address]));
    let rule =
        ScheduleRule { name: "tape".into(), cron: "* * * * * *".into(), ..Default::default() };
    client.queue("backups").set_schedule(&rule).expect("set");
    let after = Scrape::when(&[&server.address], |it| it.entries("schedule_refused") > 0);
    Recording::of(&before).then_for_long(&after).fires(&["RingwayScheduleLeavesOutRuns"]);
}
