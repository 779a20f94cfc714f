//! The files of a server fit its load and its volume.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use ringway_client::{
    Attribute, Batch, Client, Code, Controls, Error, Failed, GroupFlags, JobState, NewMessage,
    Outcome, QueueId, QueueOptions, REPLY_TO, Retry, Start, TakeOptions,
};

use super::{Data, drain};
use crate::cluster::{ask, curl};
use crate::command::{Finished, Server, free_address, without_settings};
use crate::waiting::within;

const PATIENCE: Duration = Duration::from_secs(60);

/// Returns the bytes of a directory on its disk, and when a file was last changed.
fn usage(folder: &Path) -> (u64, Option<SystemTime>) {
    let entries = fs::read_dir(folder).expect("the test's own folder").flatten();
    let files: Vec<_> = entries.flat_map(|entry| entry.metadata()).collect();
    let changed = files.iter().flat_map(fs::Metadata::modified).max();
    (files.iter().map(|file| 512 * file.blocks()).sum(), changed)
}

fn check_small_start(flags: &[&str]) {
    let data = Data::new();
    let serve = || data.serve(&[&["--shards=12", "--spin=0s"], flags].concat());
    let mut server = serve();
    if !flags.is_empty() {
        ask(&server.address, "init").well();
    }
    let queue = server.client().declare("jobs", None).expect("declared");
    drop(server);
    server = serve();
    let (client, began) = (server.client(), Instant::now());
    client.declare("other", None).expect("declared");
    let mut before = None;
    while before.replace(usage(data.path())) != before {
        assert!(began.elapsed() < PATIENCE, "an idle server keeps writing");
        sleep(Duration::from_millis(1_200));
    }
    assert!(usage(data.path()).0 < 8 << 20, "{before:?}");
    let long = vec![7; 16 << 20];
    client.put_from(queue, &NewMessage::new(""), long.len() as u64, &long[..]).expect("stored");
}

#[test]
fn an_empty_server_is_small_and_accepts_a_long_message() {
    check_small_start(&[]);
}

#[test]
fn an_empty_cluster_is_small_and_accepts_a_long_message() {
    check_small_start(&["--cluster-listen", &free_address()]);
}

/// Returns the program with a data directory on a new volume with these options of tmpfs.
pub fn on_volume(data: &Data, options: &str) -> Command {
    let line = format!(r#"mount -t tmpfs -o {options} tmpfs "$RINGWAY_DATA" && exec "$@""#);
    let mut command = without_settings(Command::new("unshare"));
    command.args(["--map-root-user", "--mount", "sh", "-c", &line, "sh"]);
    command.arg(env!("CARGO_BIN_EXE_ringway")).env("RINGWAY_DATA", data.path());
    command.env_remove("RINGWAY_IN_MEMORY");
    command
}

/// Puts a quarter of a MiB. Returns false if the disk is full.
fn put(client: &Client, queue: QueueId) -> bool {
    match client.put(queue, &vec![vec![b'x'; 32 << 10]; 8]) {
        Err(Error::Refused { code: Code::ResourceExhausted, .. }) => false,
        outcome => outcome.map(|_| true).expect("stored"),
    }
}

#[ignore = "needs namespaces"]
#[test]
fn a_disk_that_fills_up_is_mostly_used_for_messages() {
    for shards in ["--shards=2", "--shards=12"] {
        let data = Data::new();
        let server = Server::start_as(on_volume(&data, "size=64m"), &[shards, "--spin=0s"]);
        let client = server.client();
        let declare = |number| client.declare(&format!("q{number}"), None).expect("declared");
        let queues: Vec<_> = (0..30).map(declare).collect();
        let puts = queues.iter().cycle().take_while(|queue| put(&client, **queue)).count();
        assert!(puts / 4 >= 44, "{shards}: only {} MiB", puts / 4);
        let take = |queue: &QueueId| drain(&client, *queue, Duration::ZERO).len();
        assert_eq!(queues.iter().map(take).sum::<usize>(), 8 * puts);
        for queue in queues.iter().cycle().take(2 * puts) {
            within(&format!("{shards}: the disk has room"), PATIENCE, || put(&client, *queue));
            assert_eq!(take(queue), 8);
        }
    }
}

#[ignore = "needs namespaces"]
#[test]
fn dead_letters_do_not_stop_a_server_whose_disk_is_full() {
    let data = Data::new();
    let server = Server::start_as(on_volume(&data, "size=64m"), &["--shards=1", "--spin=0s"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let puts = std::iter::repeat(()).take_while(|()| put(&client, queue)).count();
    let many = TakeOptions { messages_max: 100, ..TakeOptions::default() };
    while let Some(taken) = Some(client.take(queue, &many).unwrap()).filter(|it| !it.is_empty()) {
        client.nack_with(&taken, &[taken.all()], Retry::Never).expect("rejected");
    }
    let (dead, mut letters) = (client.open("jobs.dead").expect("it has letters"), 0);
    within("all letters have been consumed", PATIENCE, || {
        letters += drain(&client, dead, Duration::ZERO).len();
        letters == 8 * puts
    });
    within("the disk has room", PATIENCE, || put(&client, queue));
}

#[ignore = "needs namespaces"]
#[test]
fn jobs_end_although_the_disk_has_no_room_for_their_letters() {
    let data = Data::new();
    let server = Server::start_as(on_volume(&data, "size=32m"), &["--shards=1", "--spin=0s"]);
    let client = server.client();
    let [jobs, other] = ["jobs", "other"].map(|it| client.declare(it, None).expect("declared"));
    let order = client.workflow("order");
    order.define("[a]\nqueue = 'jobs'\n").expect("defined");
    let ids = Vec::from_iter((0..100).map(|number| number.to_string()));
    for id in &ids {
        let job = NewMessage::new(vec![b'x'; 60_000]).id(id).key("customer");
        client.put_job(jobs, &job).expect("stored");
        // These keep the files of the jobs from being deleted.
        client.put(other, &[vec![b'x'; 60_000]]).expect("stored");
    }
    order.start("1", b"").expect("started");
    let filler = format!("/proc/{}/root{}/filler", server.pid(), data.path().display());
    fs::write(&filler, vec![0; 32 << 20]).expect_err("the disk fills up");
    let url = format!("http://{}/readyz", server.address);
    within("the server says so", PATIENCE, || curl(&url, &[]).contains("the disk is full"));
    let one = TakeOptions { messages_max: 1, wait: PATIENCE, ..TakeOptions::default() };
    let (mut step, mut have_waited) = (None, false);
    for _ in 0..=ids.len() {
        let taken = client.take(jobs, &one).expect("the key is free");
        // Checkpoints make room for them later.
        have_waited |= client.stat_queue(jobs).expect("it exists").get(0, "delayed") > 0;
        let is_step = taken.messages().next().expect("one is ready").record.payload.is_empty();
        match is_step {
            true => step = Some(taken),
            false => _ = client.nack_with(&taken, &[taken.all()], Retry::Never).expect("rejected"),
        }
    }
    let step = step.expect("it was taken");
    client.nack_with(&step, &[step.all()], Retry::Never).expect("rejected");
    assert_eq!(order.wait("1", PATIENCE).expect("it ends").state, "failed");
    for id in &ids {
        let job = client.wait_for_job(jobs, id, PATIENCE).expect("it has ended");
        assert_eq!(job.state, JobState::Dead);
    }
    assert!(have_waited, "some letters wait");
    fs::remove_file(filler).expect("it was written");
    let (dead, mut letters) = (client.open("jobs.dead").expect("it has letters"), 0);
    within("all letters have been made", PATIENCE, || {
        letters += drain(&client, dead, Duration::ZERO).len();
        letters == ids.len() + 1
    });
}

#[ignore = "needs namespaces"]
#[test]
fn errors_and_results_leave_room_for_a_checkpoint() {
    let text = "e".repeat(990);
    let failed = Failed { error: &text, traceback: "", retry: Retry::Never, deliveries_max: 0 };
    let (failed, done) = (Outcome::Failed(failed), Outcome::Done(text.as_bytes()));
    for (outcome, has_filler) in [(failed, false), (done, false), (failed, true)] {
        let data = Data::new();
        let server = Server::start_as(on_volume(&data, "size=32m"), &["--shards=1", "--spin=0s"]);
        let client = server.client();
        let [jobs, junk] = ["jobs", "junk"].map(|it| client.declare(it, None).expect("declared"));
        let tracked = Controls { track_ms: Some(3_600_000), ..Controls::default() };
        client.configure(jobs, &tracked).expect("configured");
        (0..8).for_each(|_| _ = client.put(jobs, &vec![[b'x'; 300]; 1_000]).expect("stored"));
        let filler = format!("/proc/{}/root{}/filler", server.pid(), data.path().display());
        if has_filler {
            (0..8).for_each(|_| assert!(put(&client, junk)));
            fs::write(&filler, vec![0; 32 << 20]).expect_err("the disk fills up");
        }
        while put(&client, junk) {}
        let many = TakeOptions { messages_max: 50, ..TakeOptions::default() };
        while let Some(taken) = Some(client.take(jobs, &many).unwrap()).filter(|it| !it.is_empty())
        {
            for message in taken.messages() {
                let finish = || client.finish(&taken, message.range(), &outcome).is_ok();
                within("the job ends", PATIENCE, finish);
            }
        }
        client.purge(junk).expect("purged");
        if has_filler {
            fs::remove_file(filler).expect("it was written");
        }
        within("the disk has room", PATIENCE, || put(&client, junk));
    }
}

#[ignore = "needs namespaces"]
#[test]
fn a_disk_that_fills_up_with_short_answers_still_frees_its_sparse_files() {
    let data = Data::new();
    let server = Server::start_as(on_volume(&data, "size=64m"), &["--shards=1", "--spin=0s"]);
    let client = server.client();
    let [calls, junk, kept, _] = ["calls", "junk", "kept", "answers"]
        .map(|name| client.declare(name, None).expect("declared"));
    let mut batch = Batch::default();
    let call = NewMessage::new("").header(REPLY_TO, "answers");
    (0..4_000).for_each(|_| batch.add(&call).expect("it fits"));
    client.put_batch(calls, &batch).expect("stored");
    // An eighth of each log file stays.
    let payloads = vec![vec![b'x'; 32 << 10]; 7];
    while client.put(junk, &payloads).and_then(|_| client.put(kept, &payloads[..1])).is_ok() {}
    let all = TakeOptions { messages_max: 4_000, lease: 9 * PATIENCE, ..TakeOptions::default() };
    let taken = client.take(calls, &all).expect("taken");
    let answer = |range| client.finish(&taken, range, &Outcome::Done(&[7; 4_000]));
    let refusals = taken.messages().filter_map(|it| answer(it.range()).err());
    let refusals = Vec::from_iter(refusals.map(|it| it.code()));
    assert_eq!(refusals.last(), Some(&Some(Code::ResourceExhausted)));
    client.purge(junk).expect("purged");
    within("the disk has room", PATIENCE, || put(&client, junk));
}

/// Starts a server with short jobs, on a disk that they or another program have filled.
fn full_of_jobs(data: &Data, has_filler: bool) -> (Server, QueueId) {
    let server = Server::start_as(on_volume(data, "size=8m"), &["--shards=1", "--spin=0s"]);
    let client = server.client();
    let (jobs, batch) = (client.declare("jobs", None).expect("declared"), vec![[b'x'; 40]; 2_000]);
    while client.put(jobs, &batch).is_ok() {}
    if has_filler {
        let filler = format!("/proc/{}/root{}/filler", server.pid(), data.path().display());
        fs::write(filler, vec![0; 8 << 20]).expect_err("the disk fills up");
    }
    (server, jobs)
}

#[ignore = "needs namespaces"]
#[test]
fn a_disk_that_fills_up_with_retries_lets_their_queue_be_deleted() {
    for has_filler in [false, true] {
        let data = Data::new();
        let (server, jobs) = full_of_jobs(&data, has_filler);
        let client = server.client();
        let many = TakeOptions { messages_max: 500, ..TakeOptions::default() };
        while let Some(taken) = Some(client.take(jobs, &many).unwrap()).filter(|it| !it.is_empty())
        {
            // Neighbours with different times need the most room.
            for odd in 0..2 {
                let ranges =
                    Vec::from_iter(taken.messages().skip(odd).step_by(2).map(|it| it.range()));
                let later = Retry::After(Duration::from_secs(3_600 << odd));
                if !ranges.is_empty() {
                    client.nack_with(&taken, &ranges, later).expect("returned");
                }
            }
        }
        client.delete(jobs).expect("deleted");
        let inside = format!("/proc/{}/root{}", server.pid(), data.path().display());
        within("the files of the jobs are freed", PATIENCE, || {
            !Path::new(&inside).join("log-0000000001-0.ringway").exists()
        });
    }
}

#[ignore = "needs namespaces"]
#[test]
fn a_disk_that_fills_up_with_queues_keeps_room_for_consumers() {
    let data = Data::new();
    let (server, jobs) = full_of_jobs(&data, true);
    let client = server.client();
    let refused = (0..).find_map(|number| client.declare(&format!("{number:x>200}"), None).err());
    assert!(matches!(refused, Some(Error::Refused { code: Code::ResourceExhausted, .. })));
    assert_eq!(client.declare("jobs", None).expect("it exists"), jobs);
    within("all jobs are consumed", PATIENCE, || {
        drain(&client, jobs, Duration::ZERO);
        client.stat_queue(jobs).expect("it exists").get(0, "ready") == 0
    });
    within("a queue has room", PATIENCE, || client.declare("other", None).is_ok());
}

#[ignore = "needs namespaces"]
#[test]
fn a_disk_that_fills_up_refuses_new_groups_of_a_spread_queue() {
    let data = Data::new();
    let server = Server::start_as(on_volume(&data, "size=8m"), &["--shards=2", "--spin=0s"]);
    let (client, options) = (server.client(), QueueOptions { spread: 2, ..Default::default() });
    let queue = client.declare("jobs", Some(options)).expect("declared");
    let filler = format!("/proc/{}/root{}/filler", server.pid(), data.path().display());
    fs::write(filler, vec![0; 8 << 20]).expect_err("the disk fills up");
    let mut names = (0..).map(|number| format!("{number:x>200}"));
    within("a group is refused", PATIENCE, || {
        names.find(|name| client.declare(name, None).is_err());
        let created = client.create_group(queue, "audit", Start::Latest, GroupFlags::default());
        created.iter().for_each(|_| client.delete_group(queue, "audit").expect("deleted"));
        created.is_err_and(|why| why.to_string().contains("its last room"))
    });
}

#[ignore = "needs namespaces"]
#[test]
fn a_disk_that_fills_up_with_ids_stops_only_their_queue() {
    let data = Data::new();
    let server = Server::start_as(on_volume(&data, "size=16m"), &["--shards=1", "--spin=0s"]);
    let options = QueueOptions { dedup_ms: 3_600_000, dedup_max: 2_000_000, ..Default::default() };
    let client = server.client();
    let (orders, mut ids) = (client.declare("orders", Some(options)).expect("declared"), 0_u64..);
    within("the ids are refused", PATIENCE, || {
        let mut batch = Batch::default();
        for id in ids.by_ref().take(4_000).map(u64::to_le_bytes) {
            batch.push(&[Attribute::DeduplicationId(&id)], b"").expect("it fits");
        }
        client.purge(orders).expect("purged");
        client.put_batch(orders, &batch).is_err_and(|it| it.to_string().contains("deduplication"))
    });
    let other = client.declare("other", None).expect("declared");
    within("other queues work", PATIENCE, || put(&client, other));
    let small = client.declare("small", Some(options)).expect("declared");
    for id in 0..200 {
        let message = NewMessage::new("").deduplication_id(format!("order-{id}"));
        let mut batch = Batch::default();
        batch.add(&message).expect("it fits");
        within("it has hardly any ids", PATIENCE, || client.put_batch(small, &batch).is_ok());
    }
}

#[ignore = "needs namespaces"]
#[test]
fn instances_whose_steps_share_a_queue_end_on_a_full_disk() {
    let data = Data::new();
    let server = Server::start_as(on_volume(&data, "size=16m"), &["--shards=2", "--spin=0s"]);
    let client = server.client();
    let order = client.workflow("order");
    order.define("[a]\nqueue = 'all'\n[b]\nqueue = 'all'\nafter = ['a']\ninput = 'a'").unwrap();
    let started = (0..).take_while(|id| order.start(&id.to_string(), &[b'x'; 2_000]).is_ok());
    let (started, queue) = (started.count(), client.open("all").expect("it has the steps"));
    assert!(started > 100, "{started}");
    let one = TakeOptions { messages_max: 1, wait: PATIENCE, ..Default::default() };
    for step in 0..2 * started {
        let taken = client.take(queue, &one).expect("taken");
        assert!(!taken.is_empty(), "step {step} of {started} instances");
        let finish = || client.finish(&taken, taken.all(), &Outcome::Done(&[b'y'; 3_000]));
        within("the result has room", PATIENCE, || finish().is_ok());
    }
}

#[ignore = "needs namespaces"]
#[test]
fn a_disk_that_fills_up_with_instances_lets_them_end() {
    let data = Data::new();
    let server = Server::start_as(on_volume(&data, "size=16m"), &["--shards=2", "--spin=0s"]);
    let client = server.client();
    let order = client.workflow("order");
    order.define("[a]\nqueue = 'a'\n[b]\nqueue = 'b'\nafter = ['a']\ninput = 'a'").unwrap();
    let started = (0..).take_while(|id| order.start(&id.to_string(), &[b'x'; 8_000]).is_ok());
    let (mut left, mut held) = (started.count(), [None, None]);
    assert!(left > 100, "{left}");
    // Returns false if a worker has no step, or has to repeat its result.
    let mut work = |step: usize| {
        let Ok(queue) = client.open(["a", "b"][step]) else { return false };
        let one = TakeOptions { messages_max: 1, lease: 9 * PATIENCE, ..Default::default() };
        let taken = held[step].take().unwrap_or_else(|| client.take(queue, &one).expect("taken"));
        let finish = || client.finish(&taken, taken.all(), &Outcome::Done(&[b'y'; 3_900]));
        let (has_step, is_done) = (!taken.is_empty(), !taken.is_empty() && finish().is_ok());
        held[step] = (has_step && !is_done).then_some(taken);
        is_done
    };
    // The workers of the second step are away, until the first one has taken all that it may.
    while work(0) {}
    while left > 0 {
        within("an instance ends", PATIENCE, || {
            while work(0) {}
            work(1)
        });
        left -= 1;
    }
}

#[ignore = "needs namespaces"]
#[test]
fn a_disk_that_fills_up_lets_a_step_end() {
    let data = Data::new();
    let server = Server::start_as(on_volume(&data, "size=32m"), &["--shards=2", "--spin=0s"]);
    let client = server.client();
    let [steps, other] = ["steps", "other"].map(|it| client.declare(it, None).expect("declared"));
    let order = client.workflow("order");
    order.define("[a]\nqueue = 'steps'\n").expect("defined");
    order.start("1", b"").expect("started");
    let taken = client.take(steps, &TakeOptions { wait: PATIENCE, ..Default::default() }).unwrap();
    // Another program takes the rest, so that no room returns.
    while put(&client, other) {}
    let filler = format!("/proc/{}/root{}/filler", server.pid(), data.path().display());
    fs::write(filler, vec![0; 2 << 20]).expect("puts leave room");
    let url = format!("http://{}/readyz", server.address);
    within("the server says so", PATIENCE, || curl(&url, &[]).contains("the disk is full"));
    client.finish(&taken, taken.all(), &Outcome::Done(b"paid")).expect("finished");
    assert_eq!(order.wait("1", PATIENCE).expect("it ends").result.as_deref(), Some("paid"));
}

#[ignore = "needs namespaces"]
#[test]
fn room_returns_when_one_of_several_interleaved_queues_is_consumed() {
    let data = Data::new();
    let server = Server::start_as(on_volume(&data, "size=128m"), &["--shards=1", "--spin=0s"]);
    let client = server.client();
    let queues = ["a", "b", "c", "d"].map(|name| client.declare(name, None).expect("declared"));
    let puts = queues.iter().cycle().take_while(|queue| put(&client, **queue)).count();
    assert_eq!(drain(&client, queues[0], Duration::ZERO).len(), 8 * puts.div_ceil(4));
    within("the disk has room", PATIENCE, || put(&client, queues[0]));
}

#[ignore = "needs namespaces"]
#[test]
fn a_disk_that_fills_up_without_messages_is_refused() {
    let (data, flags) = (Data::new(), ["serve", "--listen=127.0.0.1:0", "--shards=12"]);
    for (options, cause) in [
        ("size=8m", "use --shards 2"),
        ("size=3m", "5 MiB or more"),
        ("size=64m,nr_inodes=8", "inode"),
    ] {
        let refused =
            Finished::new(on_volume(&data, options).args(flags).output().expect("it starts"));
        assert!(refused.code == Some(78) && refused.stderr.contains(cause), "{refused:?}");
    }
}

#[ignore = "needs namespaces"]
#[test]
fn a_disk_that_fills_up_ends_a_load() {
    let data = Data::new();
    let server = Server::start_as(on_volume(&data, "size=32m"), &["--shards=1", "--spin=0s"]);
    let flags = ["--op=put", "--size=16KiB", "--pipeline=1", "--warmup=0s", "--duration=90s"];
    let ended =
        crate::command::run(&[&["load", "--address", &server.address], &flags[..]].concat());
    assert!(ended.code == Some(1) && ended.stderr.contains("has ended early"), "{ended:?}");
    assert!(server.client().list("").expect("listed").is_empty());
}
