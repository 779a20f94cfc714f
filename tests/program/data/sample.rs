//! The directories `tests/data/storage-*` have one version of the format each, and every later
//! version of Ringway opens them.
//!
//! They were written by the test that is ignored below and never change. A new version of the
//! format gets a directory of its own beside them.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use ringway_client::{
    Client, Controls, GroupFlags, JobBegin, JobList, JobState, NewMessage, Options, Paused,
    Pipeline, Retry, ScheduleRule, Start, TakeOptions, WorkflowStart,
};
use ringway_protocol::limits::DURATION_MS_MAX;
use ringway_protocol::request::{Range, Take};
use ringway_protocol::{GroupId, Reply, Request};
use ringway_shards::storage::folder::{Folder, files};
use ringway_shards::storage::format::{
    AGEING_VERSION, BLOCKS_VERSION, CLUSTER_VERSION, GROUPS_VERSION, JOBS_VERSION, NEWEST_VERSION,
    OUTLINED_VERSION, OWNERS_VERSION, PLACED_VERSION, SERIES_VERSION, TOPICS_VERSION, VERSION,
};

use super::{Data, batch_of, drain, wait_for_message, write_checkpoints};
use crate::cluster::{Cluster, ask};
use crate::waiting::until;

/// A time that is later than all tests: the year 2100, in seconds since 1970.
const YEAR_2100: Duration = Duration::from_secs(4_102_444_800);
/// More than fits into a message itself.
const LONG_BYTES: usize = 70_000;

fn sample(version: u16) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/data/storage-{version}"))
}

fn copy(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).expect("the directory is there") {
        let path = entry.expect("it can be listed").path();
        // The killed server was still preparing a log file.
        if path.extension().is_some_and(|extension| extension == "new") {
            continue;
        }
        let target = to.join(path.file_name().expect("a file"));
        if path.is_dir() {
            fs::create_dir(&target).expect("there is room");
            copy(&path, &target);
        } else {
            fs::copy(&path, target).expect("there is room");
        }
    }
}

/// What the checkpoints of the sample contain.
fn fill_checkpoints(client: &Client) {
    let jobs = client.declare("jobs", None).expect("declared");
    client.create_group(jobs, "audit", Start::Earliest, GroupFlags::default()).expect("created");
    client.put(jobs, &["done", "leased", "ready"]).expect("put");
    let one = TakeOptions { messages_max: 1, ..TakeOptions::default() };
    let done = client.take(jobs, &one).expect("taken");
    client.ack(&done, &[done.all()]).expect("settled");
    let lease = Duration::from_millis(100);
    client.take(jobs, &TakeOptions { lease, ..one }).expect("taken");

    let rejected = client.declare("rejected", None).expect("declared");
    client.put(rejected, &["impossible"]).expect("put");
    let taken = client.take(rejected, &TakeOptions::default()).expect("taken");
    client.nack_with(&taken, &[taken.all()], Retry::Never).expect("rejected");
    wait_for_message(client, "rejected.dead");

    let later = NewMessage::new("later").at(SystemTime::UNIX_EPOCH + YEAR_2100);
    let scheduled = client.declare("scheduled", None).expect("declared");
    client.put_batch(scheduled, &batch_of(&later)).expect("put");
}

/// What the log files of the sample contain.
fn fill_logs(client: &Client) {
    let jobs = client.open("jobs").expect("it was stored");
    client.put(jobs, &["new"]).expect("put");
    let films = client.declare("films", None).expect("declared");
    client.put_long(films, &NewMessage::new(""), &[7; LONG_BYTES]).expect("put");
    let events = client.declare("events", None).expect("declared");
    client.bind(events, "orders.>").expect("bound");
    let paused = client.declare("paused", None).expect("declared");
    client.pause(paused, Paused::Both).expect("paused");
}

/// What the sample of version 3 and later ones has besides.
fn fill_workflows(client: &Client) {
    let order = client.workflow("order");
    order
        .define("[charge]\nqueue = 'payments'\n[ok]\nsignal = true\nafter = 'charge'\n")
        .expect("defined");
    order.start("4711", b"seven").expect("started");
    order.complete("4711", "charge", b"paid").expect("completed");
}

/// What the sample of version 6 has besides: a series of four takes, and one of two
/// acknowledgements.
fn fill_series(client: &Client, address: &str) {
    let queue = client.declare("series", None).expect("declared");
    client.put(queue, &["done", "done", "leased", "leased", "ready"]).expect("put");
    let mut pipeline = Pipeline::connect(address, &Options::default()).expect("connected");
    let (group, bytes_max, wait_ms, acknowledged) = (GroupId::DEFAULT, 0, 0, false);
    let take =
        Take { queue, messages_max: 1, bytes_max, wait_ms, lease_ms: 3_000, group, acknowledged };
    (0..4).for_each(|number| pipeline.outbox().request(&Request::Take(take), number));
    let mut replies = 0;
    while replies < 6 {
        pipeline.flush().expect("sent");
        pipeline.receive_blocking().expect("received");
        let read = pipeline.replies(|frame, outbox| {
            if let (Ok(Reply::Delivery(it)), 0..2) = (Reply::decode(frame), frame.header.request) {
                outbox.ack(queue, it.lease, &[Range { first: 0, count: 1 }], 9);
            }
        });
        replies += read.expect("they are valid");
    }
}

/// What the sample of version 7 has besides: a queue whose slow rate is used up, with a cancelled,
/// a dead and a waiting job, and a paused schedule.
fn fill_control(client: &Client, name: &str) {
    let queue = client.declare(name, None).expect("declared");
    let (tenant_rate, track_ms) = (Some("1/300d".into()), Some(DURATION_MS_MAX));
    client
        .configure(queue, &Controls { tenant_rate, track_ms, ..Controls::default() })
        .expect("configured");
    for id in ["cancelled", "dead", "waiting"] {
        client.put_job(queue, &NewMessage::new(id).id(id).tenant(id)).expect("put");
    }
    let taken = client
        .take(queue, &TakeOptions { messages_max: 2, ..TakeOptions::default() })
        .expect("taken");
    client.cancel_job(queue, "cancelled").expect("it is running");
    client.nack_with(&taken, &[taken.all()], Retry::Never).expect("rejected");
    let rule =
        ScheduleRule { name: "leap".into(), cron: "0 3 29 2 *".into(), ..Default::default() };
    client.set_schedule(queue, &rule).expect("set");
    client.pause_schedule(queue, "leap").expect("paused");
}

fn check_control(client: &Client) {
    for queue in ["api", "mail"].map(|name| client.open(name).expect("it was stored")) {
        for id in ["cancelled", "dead", "waiting"] {
            assert_eq!(client.job(queue, id).expect("it was stored").state.as_str(), id);
        }
        assert_eq!(client.retry_job(queue, "dead").expect("replayed").state, JobState::Waiting);
        assert_eq!(client.controls(queue).expect("shown").tenant_rate.as_deref(), Some("1/300d"));
        assert!(client.schedules(queue).expect("listed")[0].paused);
    }
}

/// What the sample of version 9 has besides: a dead job of a task in a queue that tracks no jobs,
/// two jobs of a pool that has begun one of them, and an instance with a tenant.
fn fill_life_cycle(client: &Client, name: &str) {
    let queue = client.declare(name, None).expect("declared");
    for id in ["dead", "begun", "fetched"] {
        let job = NewMessage::new(id).id(id).tenant("acme").header("ringway-task", "charge");
        client.put_job(queue, &job).expect("put");
    }
    let lease = Duration::from_secs(1);
    let taken = client.take(queue, &TakeOptions { messages_max: 3, lease, ..Default::default() });
    let taken = taken.expect("taken");
    client.nack_with(&taken, &[Range { first: 0, count: 1 }], Retry::Never).expect("rejected");
    let lease = taken.lease.0;
    let begin = JobBegin { lease, index: 1, workers: 1, attempts_max: 1, ..Default::default() };
    client.begin_job(queue, &begin).expect("noted");
    let (flow, mut start) = (client.workflow(name), WorkflowStart::default());
    flow.define(&format!("[ok]\nsignal = true\n[pay]\nqueue = '{name}-pay'\nafter = 'ok'\n"))
        .expect("defined");
    (start.tenant, start.priority) = (Some("acme".into()), 5);
    flow.start_with("7", b"", &start).expect("started");
}

fn check_life_cycle(client: &Client) {
    for name in ["bills", "notes"] {
        let queue = client.open(name).expect("it was stored");
        let begun = client.wait_for_job(queue, "begun", Duration::from_secs(30));
        assert_eq!(begun.expect("its lease ends").state, JobState::Dead);
        let jobs = client.jobs(queue, &JobList::default()).expect("listed").jobs;
        let shown = Vec::from_iter(jobs.iter().map(|it| (&*it.id, it.state.as_str(), it.attempts)));
        assert_eq!(shown, [("fetched", "waiting", 0), ("begun", "dead", 1), ("dead", "dead", 1)]);
        for job in jobs {
            assert_eq!(
                (job.task.as_deref(), job.tenant.as_deref()),
                (Some("charge"), Some("acme"))
            );
        }
        let steps = client.declare(&format!("{name}-pay"), None).expect("declared");
        client.workflow(name).signal("7", "ok", b"").expect("it waits for the signal");
        let wait = TakeOptions { wait: Duration::from_secs(30), ..TakeOptions::default() };
        let taken = client.take(steps, &wait).expect("taken");
        let step = taken.message(0).expect("the step was sent");
        assert_eq!((step.tenant(), step.record.traits().priority), (Some("acme"), 5));
    }
}

fn check_series(client: &Client) {
    let queue = client.open("series").expect("it was stored");
    let leased = || client.stat_queue(queue).expect("figures").get(0, "leased");
    until("the leases have had the rest of their time", || leased() == 0);
    let mut left = drain(client, queue, Duration::from_millis(500));
    left.sort();
    assert_eq!(left, ["leased", "leased", "ready"]);
}

fn check_workflows(client: &Client) {
    let order = client.workflow("order");
    let state = order.state("4711").expect("it was stored");
    assert_eq!((state.input.as_deref(), state.state.as_str()), (Some("seven"), "running"));
    assert_eq!(state.steps[0].result.as_deref(), Some("paid"));
    order.signal("4711", "ok", b"yes").expect("it waits for the signal");
    assert_eq!(order.state("4711").expect("it was stored").state, "done");
}

fn check(client: &Client) {
    let names: Vec<String> =
        client.list("").expect("listed").into_iter().map(|listed| listed.name).collect();
    for name in ["events", "films", "jobs", "paused", "rejected", "rejected.dead", "scheduled"] {
        assert!(names.iter().any(|listed| listed == name), "{name} is not among {names:?}");
    }
    let open = |name| client.open(name).expect("it was stored");

    let mut jobs = drain(client, open("jobs"), Duration::from_millis(500));
    jobs.sort();
    assert_eq!(jobs, ["leased", "new", "ready"]);
    let group = client.group(open("jobs"), "audit").expect("it was stored");
    let all = TakeOptions { messages_max: 9, group, ..TakeOptions::default() };
    assert_eq!(client.take(open("jobs"), &all).expect("taken").count(), 4);

    assert_eq!(drain(client, open("rejected.dead"), Duration::ZERO), ["impossible"]);
    let figures = client.stat_queue(open("scheduled")).expect("figures");
    assert_eq!((figures.get(0, "scheduled"), figures.get(0, "ready")), (1, 0));

    let taken = client.take(open("films"), &TakeOptions::default()).expect("taken");
    let film = taken.message(0).expect("it was stored");
    assert!(client.body(&taken, &film).expect("read") == [7; LONG_BYTES], "other bytes");

    let published = client.publish("orders.new", &batch_of(&NewMessage::new("order")));
    assert_eq!(published.expect("published").stored, 1);
    assert_eq!(drain(client, open("events"), Duration::ZERO), ["order"]);
    let paused = client.describe(open("paused")).expect("described").paused;
    assert_eq!(paused, Some(Paused::Both));
}

#[test]
fn the_directories_of_all_versions_are_opened() {
    for version in (1..=VERSION)
        .chain(OUTLINED_VERSION..=OWNERS_VERSION)
        .chain(AGEING_VERSION..=NEWEST_VERSION)
    {
        let data = Data::new();
        copy(&sample(version), data.path());
        let server = data.serve(&["--shards", "1"]);
        check(&server.client());
        if version >= 3 {
            check_workflows(&server.client());
        }
        if version >= ringway_shards::storage::format::AGEING_VERSION {
            super::history::check_history(&server.client());
        }
        if version >= SERIES_VERSION {
            check_series(&server.client());
        }
        if version >= JOBS_VERSION {
            check_control(&server.client());
        }
        if version >= OWNERS_VERSION {
            check_life_cycle(&server.client());
        }
        if version >= BLOCKS_VERSION {
            let blocks = server.client().open("blocks").expect("it was stored");
            let expected = Vec::from_iter((0..12).map(|number| format!("{number:1000}")));
            assert_eq!(drain(&server.client(), blocks, Duration::ZERO), expected);
        }
    }
}

/// The first checkpoint of this version takes the payloads from those of the old one.
/// Version 0.2.0 wrote `tests/data/stranded`, and could not open it again. A job was cancelled
/// after the deletion of the default group, and the queue of a workflow was spread.
#[test]
fn a_directory_that_0_2_0_could_not_open_is_whole() {
    let data = Data::new();
    copy(&sample(VERSION).with_file_name("stranded"), data.path());
    crate::command::run(&["data", "check", data.path().to_str().expect("a plain path")]).well();
    for round in 0..2 {
        let server = data.serve(&["--shards", "2"]);
        let (client, address) = (server.client(), ["--address", &server.address]);
        let state = |id| client.queue("orders").job(id).expect("it is known").state;
        assert_eq!(["order-1", "order-2"].map(state), [JobState::Cancelled, JobState::Waiting]);
        // Each connection begins at the next shard, whose part would keep the start for ever.
        for number in 0..4 {
            let id = format!("late-{round}-{number}");
            server.queue(&["put", "order.flow", "tea", "--id", &id]).well();
        }
        until("all instances have begun", || {
            let listed = crate::command::run(&[&["flow", "ls", "order"], &address[..]].concat());
            let listed = listed.well();
            listed.contains("early") && listed.matches("late-").count() == 4 * (round + 1)
        });
        drop(server);
        write_checkpoints(data.path());
    }
}

#[test]
fn the_directories_of_all_versions_are_converted() {
    for version in 1..=VERSION {
        let data = Data::new();
        copy(&sample(version), data.path());
        write_checkpoints(data.path());
        check(&data.serve(&["--shards", "1"]).client());
    }
}

/// Earlier programs refuse these files by their headers, instead of failing at an unknown change.
#[test]
fn new_logs_and_checkpoints_have_the_newest_version() {
    let data = Data::new();
    copy(&sample(VERSION), data.path());
    write_checkpoints(data.path());
    // A log without entries may be deleted.
    let server = data.serve(&["--shards", "1"]);
    server.client().declare("newest", None).expect("declared");
    data.kill(server);
    let cluster = Cluster::of(1, &[]);
    cluster.client().declare("jobs", None).expect("declared");
    for path in [data.path(), cluster.data(0).as_ref()] {
        let id = Folder::read_settings(path).expect("a data directory").folder;
        let mut new = files(path, id).expect("it is readable");
        new.retain(|file| file.header.version > VERSION);
        assert!(new.iter().all(|it| it.header.version == NEWEST_VERSION), "{new:?}");
        new.dedup_by_key(|file| file.header.kind);
        assert!(new.len() >= 2, "{new:?}");
    }
}

#[test]
fn the_directory_of_a_cluster_is_opened() {
    let data = Data::new();
    copy(&sample(CLUSTER_VERSION), data.path());
    let server = data.serve(&["--shards", "1", "--cluster-listen", "127.0.0.1:0"]);
    assert!(ask(&server.address, "ls").one_line(1).contains("another --cluster-listen"));
    ask(&server.address, "recover --accept-data-loss").well();
    check(&server.client());
    check_workflows(&server.client());
}

#[test]
fn the_directory_of_a_split_cluster_is_opened() {
    for version in [GROUPS_VERSION, PLACED_VERSION, TOPICS_VERSION] {
        let data = Data::new();
        copy(&sample(version), data.path());
        let server = data.serve(&["--shards", "2", "--cluster-listen", "127.0.0.1:0"]);
        ask(&server.address, "recover --accept-data-loss").well();
        [check, check_workflows, check_control].iter().for_each(|check| check(&server.client()));
    }
}

/// Returns a split cluster with the queues of a single host's sample.
fn split_sample() -> Cluster {
    let mut cluster = Cluster::new(&[]);
    fs::create_dir(cluster.data(0)).expect("the test's own folder");
    copy(&sample(OWNERS_VERSION), cluster.data(0).as_ref());
    cluster.grow_to(3);
    cluster.ask(0, "split 3").well();
    cluster
}

#[test]
fn everything_continues_in_a_split_cluster() {
    let mut cluster = split_sample();
    cluster.kill(0);
    let checks = [check, check_workflows, check_control, check_life_cycle];
    checks.iter().for_each(|check| check(&cluster.client()));
}

#[test]
#[ignore = "writes the directory of a new version, which must never change"]
fn the_sample_of_a_split_cluster_is_written() {
    let (cluster, sample) = (split_sample(), sample(TOPICS_VERSION).display().to_string());
    crate::command::run(&["data", "backup", &cluster.data(0), &sample]).well();
}

#[test]
fn the_queues_of_a_single_host_continue_in_a_cluster() {
    let mut cluster = Cluster::new(&[]);
    fs::create_dir(cluster.data(0)).expect("the test's own folder");
    copy(&sample(VERSION), cluster.data(0).as_ref());
    cluster.grow_to(3);
    cluster.kill(0);
    check(&cluster.client());
    check_workflows(&cluster.client());
}

#[test]
fn the_series_of_a_single_host_continue_in_a_cluster() {
    let mut cluster = Cluster::new(&[]);
    fs::create_dir(cluster.data(0)).expect("the test's own folder");
    copy(&sample(SERIES_VERSION), cluster.data(0).as_ref());
    cluster.grow_to(3);
    cluster.kill(0);
    check_series(&cluster.client());
}

/// All of it reaches the next leader through the log.
#[test]
fn everything_continues_on_the_next_leader() {
    let mut cluster = Cluster::of(3, &[]);
    [fill_checkpoints, fill_workflows, fill_logs].iter().for_each(|fill| fill(&cluster.client()));
    cluster.kill(cluster.leader());
    check(&cluster.client());
    check_workflows(&cluster.client());
}

#[test]
#[ignore = "writes the directory of a new version, which must never change"]
fn the_sample_of_a_cluster_is_written() {
    let mut cluster = Cluster::new(&[]);
    let server = crate::command::Server::start(&["--data", &cluster.data(0)]);
    fill_checkpoints(&server.client());
    fill_workflows(&server.client());
    drop(server);
    cluster.grow_to(3);
    fill_logs(&cluster.client());
    let sample = sample(CLUSTER_VERSION).display().to_string();
    crate::command::run(&["data", "backup", &cluster.data(0), &sample]).well();
}

/// Run it only if the directory is missing:
/// `cargo test --workspace --test program -- --ignored the_sample_is_written`.
#[test]
#[ignore = "writes the directory of a new version, which must never change"]
fn the_sample_is_written() {
    let sample = sample(NEWEST_VERSION);
    assert!(!sample.exists(), "{} is there and must not change", sample.display());
    let data = Data::new();
    let server = data.serve(&["--shards", "2"]);
    fill_checkpoints(&server.client());
    fill_workflows(&server.client());
    fill_control(&server.client(), "api");
    fill_life_cycle(&server.client(), "bills");
    super::history::fill_history(&server.client());
    let blocks = server.client().declare("blocks", None).expect("declared");
    for number in 0..12 {
        server.client().put(blocks, &[format!("{number:1000}")]).expect("put");
    }
    data.kill(server);
    write_checkpoints(data.path());
    let server = data.serve(&["--shards", "2"]);
    fill_logs(&server.client());
    fill_control(&server.client(), "mail");
    fill_life_cycle(&server.client(), "notes");
    fill_series(&server.client(), &server.address);
    data.kill(server);
    fs::create_dir_all(&sample).expect("the repository is writable");
    copy(data.path(), &sample);
}

#[test]
fn a_directory_gets_another_number_of_partitions() {
    let data = Data::new();
    copy(&sample(VERSION), data.path());
    let path = data.path().to_str().expect("a plain path");
    let convert =
        |count| crate::command::run(&["data", "repartition", path, "--partitions", count]);
    let settings = fs::read(data.path().join("settings")).expect("it was copied");
    assert!(convert("5").well().contains("5 partitions; it had 16"));
    // The command ends before its last step.
    fs::write(data.path().join("settings"), settings).expect("the test's own file");
    let refused = crate::command::run(&["serve", "--data", path, "--listen", "127.0.0.1:0"]);
    assert!(refused.stderr.contains("was interrupted: run it again"), "{refused:?}");
    assert_eq!(crate::command::run(&["data", "check", path]).code, Some(1));
    convert("96").well();
    crate::command::run(&["data", "check", path]).well();
    let server = data.serve(&["--shards", "3"]);
    assert_eq!(server.client().welcome().expect("a greeting").partitions.len(), 96);
    check(&server.client());
    check_workflows(&server.client());
}

#[test]
fn job_control_continues_with_other_partitions_and_in_a_cluster() {
    let mut cluster = Cluster::new(&[]);
    fs::create_dir(cluster.data(0)).expect("the test's own folder");
    copy(&sample(JOBS_VERSION), cluster.data(0).as_ref());
    crate::command::run(&["data", "repartition", &cluster.data(0), "--partitions", "5"]).well();
    cluster.grow_to(3);
    cluster.kill(0);
    check_control(&cluster.client());
}

/// Changes one bit in each file of a directory and its groups. No copy is left to help.
fn flip_all(folder: &Path) {
    for path in fs::read_dir(folder).expect("the test's own folder").flatten().map(|it| it.path()) {
        if path.is_dir() {
            flip_all(&path);
        } else if path.ends_with("copy-of-checkpoint") {
            fs::remove_file(path).expect("the test's own file");
        } else if !path.ends_with("manifest") && !path.ends_with("outdated") {
            let mut bytes = fs::read(&path).expect("the test's own file");
            // The first entry of a cluster's checkpoint has the members.
            let at = if bytes.len() > 110 { 110 } else { 20 };
            bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 2);
            fs::write(path, bytes).expect("the test's own file");
        }
    }
}

#[test]
fn a_bit_in_each_file_of_any_format_costs_nothing() {
    let report = |words: &[&str]| -> serde_json::Value {
        let printed = crate::command::run(&[&["data", "--json"], words].concat()).well();
        serde_json::from_str(&printed).expect("one document")
    };
    let messages = |path: &str| {
        let partitions = report(&["check", path])["partitions"].take();
        Vec::from_iter(partitions.as_array().unwrap().iter().map(|it| it["messages"].as_u64()))
    };
    for version in 1..=12 {
        let folders = [Data::new(), Data::new()];
        let [old, new] = folders.each_ref().map(|it| it.path().to_str().expect("a plain path"));
        copy(&sample(version), old.as_ref());
        let before = messages(old);
        flip_all(old.as_ref());
        let repaired = report(&["repair", old, "--to", new, "--trust=bit"]);
        assert_eq!(repaired["damaged"], repaired["corrected"], "format {version}");
        fs::remove_dir_all(old).expect("the test's own folder");
        assert_eq!(messages(new), before, "format {version}: {repaired}");
    }
}
