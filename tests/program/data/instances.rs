//! Workflows stay within the memory and the disk, and all instances that were accepted end.

use std::collections::BTreeSet;
use std::time::Duration;

use ringway_client::{Batch, Client, NewMessage, Outcome, Paused, TakeOptions, WorkflowList};

use super::Data;
use super::room::on_volume;
use crate::cluster::Cluster;
use crate::command::Server;
use crate::waiting::{until, within};

const PATIENCE: Duration = Duration::from_secs(60);
const FLAGS: [&str; 3] = ["--shards=2", "--spin=0s", "--memory=64MiB"];
/// The budget, and the allowance beside it.
const MEMORY_KIB_MAX: u64 = (64 + 4) << 10;
const RESULT: &[u8] = &[b'x'; 60_000];

/// Returns a definition in which each step has the result of the one before as its input.
fn chain(queues: &[&str]) -> String {
    let step = |(at, queue): (usize, _)| match at.checked_sub(1) {
        None => format!("[s0]\nqueue = '{queue}'\n"),
        Some(before) => format!("[s{at}]\nqueue = '{queue}'\ninput = 's{before}'\n"),
    };
    queues.iter().enumerate().map(step).collect()
}

fn fan_out(queue: &str) -> String {
    format!(
        "[list]\nqueue = 'list'\n[item]\nqueue = '{queue}'\neach = 'list'\n\
         [join]\nqueue = 'join'\ninput = 'item'\n"
    )
}

fn start(client: &Client, definition: &str, count: u64) {
    client.workflow("flow").define(definition).expect("defined");
    put_starts(client, count);
    until("they run", || running(client) == count);
}

fn put_starts(client: &Client, count: u64) {
    let mut batch = Batch::default();
    (0..count).for_each(|_| batch.add(&NewMessage::new("in")).expect("it fits"));
    client.put_batch(client.open("flow.flow").expect("defined"), &batch).expect("accepted");
}

fn running(client: &Client) -> u64 {
    let counts = client.workflow("flow").instances(&Default::default()).expect("listed").counts;
    assert_eq!(counts.failed, 0);
    counts.running
}

/// One worker for all queues. It repeats a refused result, and does nothing else meanwhile.
struct Worker {
    items: usize,
    ran: BTreeSet<Vec<u8>>,
    memory_kib_max: u64,
}

impl Worker {
    fn new(items: usize) -> Self {
        Self { items, ran: BTreeSet::new(), memory_kib_max: MEMORY_KIB_MAX }
    }

    /// Does a step of a queue. Returns false if it has none.
    fn work(&mut self, server: &Server, client: &Client, name: &str, wait_ms: u64) -> bool {
        let queue = client.declare(name, None).expect("declared");
        let (wait, lease) = (Duration::from_millis(wait_ms), 9 * PATIENCE);
        let one = TakeOptions { messages_max: 1, wait, lease, ..Default::default() };
        let taken = client.take(queue, &one).expect("taken");
        let Some(step) = taken.messages().next() else { return false };
        let place = step.header("ringway-correlation").expect("it is a step").to_vec();
        assert!(self.ran.insert(place), "a step of {name} runs twice");
        let list = format!("{:?}", vec![0; self.items]);
        let result = Outcome::Done(if name == "list" { list.as_bytes() } else { RESULT });
        within("the result has room", PATIENCE, || {
            client.finish(&taken, taken.all(), &result).is_ok()
        });
        check_memory(server, self.memory_kib_max);
        true
    }

    /// Waits for a step of the queues `a`, `b` and `c`, and does it.
    fn do_next(&mut self, server: &Server, client: &Client) {
        within("a step is ready", PATIENCE, || {
            ["a", "b", "c"].iter().any(|queue| self.work(server, client, queue, 0))
        });
    }

    /// Serves one queue after the other, for as long as each has steps.
    fn come_late(&mut self, server: &Server, queues: &[&str]) {
        let client = server.client();
        queues.iter().for_each(|queue| while self.work(server, &client, queue, 300) {});
    }

    fn drain(&mut self, server: &Server, queues: &[&str]) {
        let client = server.client();
        while let before @ 1.. = running(&client) {
            within("an instance ends", PATIENCE, || {
                // It prefers early steps, which is the worst order.
                while queues.iter().any(|queue| self.work(server, &client, queue, 0)) {}
                running(&client) < before
            });
        }
        within("the room returns", PATIENCE, || client.workflow("flow").start("new", b"").is_ok());
    }
}

fn check_memory(server: &Server, kib_max: u64) {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid()));
    let status = status.expect("the server runs");
    let mut words = status.split_whitespace().skip_while(|word| *word != "RssAnon:");
    let kib: u64 = words.nth(1).and_then(|it| it.parse().ok()).expect("a number");
    assert!(kib <= kib_max, "{kib} KiB");
}

#[test]
fn a_chain_with_late_workers_ends_in_memory() {
    let (server, mut worker) = (Server::start(&FLAGS), Worker::new(0));
    start(&server.client(), &chain(&["a", "b", "c"]), 1_000);
    worker.come_late(&server, &["a", "b"]);
    worker.drain(&server, &["a", "b", "c"]);
}

#[test]
fn steps_that_are_held_back_continue_after_a_restart() {
    let (data, mut worker) = (Data::new(), Worker::new(0));
    let server = data.serve(&FLAGS);
    start(&server.client(), &chain(&["a", "b"]), 1_000);
    worker.come_late(&server, &["a"]);
    assert!(worker.ran.len() < 1_000, "first steps are held back");
    data.kill(server);
    worker.drain(&data.serve(&FLAGS), &["a", "b"]);
}

#[test]
fn instances_end_although_they_have_more_than_the_budget() {
    let (data, mut worker) = (Data::new(), Worker::new(0));
    let server = data.serve(&["--shards=2", "--spin=0s", "--memory=1GiB"]);
    start(&server.client(), &chain(&["a", "b", "c"]), 1_050);
    let client = server.client();
    worker.memory_kib_max = u64::MAX;
    while worker.ran.len() < 1_050 {
        worker.work(&server, &client, "a", 300);
    }
    // After a crash, the workflow might not know the last step that it has sent.
    let steps = client.open("b").expect("defined");
    until("all are sent", || client.stat_queue(steps).is_ok_and(|it| it.sum("ready") == 1_050));
    worker.come_late(&server, &["a"]);
    server.signal("TERM");
    assert!(server.ended().0.success());
    let mut server = data.serve(&FLAGS);
    worker.memory_kib_max = (64 + 3 * 16) << 10;
    server.next_line_with("all puts and new connections");
    // The only worker would otherwise keep a step whose result has to wait for other instances.
    let client = server.client();
    until("steps are recalled", || client.stat_queue(steps).is_ok_and(|it| it.sum("ready") == 1));
    worker.drain(&server, &["a", "b", "c"]);
}

#[test]
fn one_worker_ends_all_instances_whose_steps_share_a_queue() {
    let server = Server::start(&FLAGS);
    start(&server.client(), &chain(&["a", "a", "a"]), 1_000);
    Worker::new(0).drain(&server, &["a"]);
}

#[test]
fn fan_outs_of_children_end_although_all_results_exceed_the_memory() {
    let (server, mut worker) = (Server::start(&FLAGS), Worker::new(30));
    server.client().workflow("child").define(&chain(&["a"])).expect("defined");
    start(&server.client(), &fan_out("child.flow"), 30);
    worker.come_late(&server, &["list", "a"]);
    worker.drain(&server, &["list", "a", "join"]);
}

#[ignore = "needs namespaces"]
#[test]
fn a_disk_that_fills_up_with_long_results_lets_their_instances_end() {
    let (data, mut worker) = (Data::new(), Worker::new(0));
    let server = Server::start_as(on_volume(&data, "size=24m"), &FLAGS);
    start(&server.client(), &chain(&["a", "b", "c"]), 250);
    worker.come_late(&server, &["a", "b"]);
    worker.drain(&server, &["a", "b", "c"]);
}

#[ignore = "needs namespaces"]
#[test]
fn a_disk_that_fills_up_on_both_followers_lets_instances_end() {
    let (mut cluster, mut worker) = (Cluster::of(1, &["--memory=512MiB"]), Worker::new(0));
    for host in [1, 2] {
        cluster.start_on_disk(host, 96);
        cluster.ask(host, &format!("join {}", cluster.ip(0))).well();
    }
    let leader = cluster.server(0);
    worker.memory_kib_max = u64::MAX;
    let client = leader.client();
    start(&client, &chain(&["a", "b", "c"]), 1_000);
    worker.come_late(leader, &["a"]);
    assert!(worker.ran.len() < 800, "no checkpoint of more results would fit twice");
    while running(&client) > 880 {
        worker.do_next(leader, &client);
    }
}

/// An operator moves first steps away, and retries their instances. The moved ones cannot be
/// recalled, and their results come when there is no room.
fn end_instances_with_moved_steps(server: &Server, instances: u64) {
    let (client, mut worker) = (server.client(), Worker::new(0));
    start(&client, &chain(&["a", "b", "c"]), instances);
    let sent = || client.open("a").and_then(|it| client.stat_queue(it)).map(|it| it.sum("ready"));
    until("all are sent", || sent().is_ok_and(|it| it == instances));
    let moved = client.declare("moved", None).expect("declared");
    server.queue(&["move", "a", "moved", "--count", &(instances / 4).to_string()]).well();
    let mut ids = Vec::new();
    until("their instances are stuck", || {
        let stuck = WorkflowList { stuck: true, limit: 1_000, ..Default::default() };
        ids = client.workflow("flow").instances(&stuck).expect("listed").instances;
        ids.len() as u64 == instances / 4
    });
    for instance in ids {
        client.workflow("flow").retry(&instance.id, None).expect("it is stuck");
    }
    worker.come_late(server, &["a", "moved"]);
    assert_eq!(client.stat_queue(moved).expect("found").sum("messages"), 0);
    worker.drain(server, &["a", "b", "c"]);
}

#[test]
fn results_of_moved_steps_stop_no_worker() {
    end_instances_with_moved_steps(&Server::start(&FLAGS), 1_200);
}

#[ignore = "needs namespaces"]
#[test]
fn a_disk_that_fills_up_stops_no_worker_of_moved_steps() {
    let data = Data::new();
    end_instances_with_moved_steps(&Server::start_as(on_volume(&data, "size=24m"), &FLAGS), 300);
}

/// Starts instances of many workflows with the same queues, and lets one late worker end them.
fn end_instances_of_many_workflows(server: &Server, workflows: usize, instances: usize) {
    let (client, mut worker) = (server.client(), Worker::new(0));
    let flows = Vec::from_iter((0..workflows).map(|it| client.workflow(&format!("flow{it}"))));
    for (number, flow) in flows.iter().enumerate() {
        flow.define(&chain(&["a", "b", "c"])).expect("defined");
        (0..instances)
            .for_each(|it| _ = flow.start(&format!("{number}-{it}"), b"").expect("begun"));
    }
    worker.come_late(server, &["a", "b"]);
    while worker.ran.len() < 3 * workflows * instances {
        worker.do_next(server, &client);
    }
}

#[test]
fn many_small_workflows_share_the_memory() {
    end_instances_of_many_workflows(&Server::start(&FLAGS), 100, 10);
}

#[ignore = "needs namespaces"]
#[test]
fn a_disk_that_fills_up_is_shared_by_many_small_workflows() {
    let data = Data::new();
    end_instances_of_many_workflows(&Server::start_as(on_volume(&data, "size=24m"), &FLAGS), 30, 8);
}

#[test]
fn children_that_wait_for_room_do_not_keep_their_parents_from_leading() {
    let server = Server::start(&["--shards=1", "--spin=0s", "--memory=64MiB"]);
    let (client, mut worker) = (server.client(), Worker::new(0));
    client.workflow("child").define(&chain(&["a", "b"])).expect("defined");
    for number in 0..8 {
        let flow = client.workflow(&format!("flow{number}"));
        flow.define(&chain(&["a", "child.flow", "c"])).expect("defined");
        (0..100).for_each(|it| _ = flow.start(&format!("{number}-{it}"), b"").expect("begun"));
    }
    worker.come_late(&server, &["a"]);
    while worker.ran.len() < 4 * 800 {
        worker.do_next(&server, &client);
    }
}

#[test]
fn an_instance_that_can_never_fit_fails_and_lets_others_end() {
    let server = Server::start(&FLAGS);
    let (client, mut worker) = (server.client(), Worker::new(1_000));
    start(&client, &fan_out("item"), 1);
    let flow = client.workflow("flow");
    let first = || flow.instances(&Default::default()).expect("listed").instances.remove(0);
    within("it fails", PATIENCE, || {
        worker.come_late(&server, &["list", "item"]);
        first().state == "failed"
    });
    assert!(first().stuck.is_some_and(|why| why.contains("all that the memory")));
    flow.cancel(&first().id).expect("cancelled");
    within("the room returns", PATIENCE, || flow.start("small", b"").is_ok());
    Worker::new(2).drain(&server, &["list", "item", "join"]);
}

#[test]
fn a_join_waits_for_its_paused_queue_and_then_has_all_results() {
    let data = Data::new();
    let server = data.serve(&FLAGS);
    let (client, mut worker) = (server.client(), Worker::new(100));
    let join = client.declare("join", None).expect("declared");
    client.pause(join, Paused::Puts).expect("paused");
    start(&client, &fan_out("item"), 1);
    let flow = client.workflow("flow");
    let first = || flow.instances(&Default::default()).expect("listed").instances.remove(0);
    until("it waits", || {
        worker.come_late(&server, &["list", "item"]);
        first().stuck.is_some_and(|why| why.contains("paused"))
    });
    client.resume(join).expect("resumed");
    let taken = client.take(join, &TakeOptions { wait: PATIENCE, ..Default::default() });
    let taken = taken.expect("taken");
    let (_, length) =
        taken.messages().next().and_then(|it| it.record.blob()).expect("a long message");
    assert_eq!(length as usize, 100 * (RESULT.len() + 3) + 1);
    client.finish(&taken, taken.all(), &Outcome::Done(b"bound")).expect("finished");
    until("it ends", || running(&client) == 0);
    let state = flow.state(&first().id).expect("shown");
    assert_eq!((state.result.as_deref(), &state.steps[1].result), (Some("bound"), &None));
}

#[test]
fn a_backlog_of_starts_waits_for_room() {
    let server = Server::start(&FLAGS);
    let client = server.client();
    client.workflow("flow").define("[a]\nsignal = true\n").expect("defined");
    let queue = client.open("flow.flow").expect("defined");
    client.pause(queue, Paused::Takes).expect("paused");
    (0..120).for_each(|_| put_starts(&client, 1_000));
    client.resume(queue).expect("resumed");
    until("starts wait", || client.stat_queue(queue).expect("its figures").get(0, "delayed") > 0);
    check_memory(&server, MEMORY_KIB_MAX);
}

#[test]
fn calls_that_have_filled_the_memory_get_their_results() {
    let server = Server::start(&FLAGS);
    let client = server.client();
    let replies = client.declare("answers", None).expect("declared");
    let declare = |number| client.declare(&format!("q{number}"), None).expect("declared");
    let queues = Vec::from_iter((0..48).map(declare));
    let mut call = Batch::default();
    call.add(&NewMessage::new(RESULT).header("ringway-reply-to", "answers")).expect("it fits");
    while queues.iter().filter(|queue| client.put_batch(**queue, &call).is_ok()).count() > 0 {}
    let one = TakeOptions { messages_max: 1, wait: PATIENCE, ..Default::default() };
    for queue in queues {
        let taken = client.take(queue, &one).expect("taken");
        let finish = || client.finish(&taken, taken.all(), &Outcome::Done(RESULT));
        within("the result has room", PATIENCE, || finish().is_ok());
        let answer = client.take(replies, &one).expect("taken");
        client.ack(&answer, &[answer.all()]).expect("acknowledged");
    }
}
