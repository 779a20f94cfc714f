//! Jobs, limits and schedules continue after `kill -9` and after a failover.

use ringway_client::{Browsed, Options};

use super::*;
use crate::cluster::Cluster;
use crate::command::free_address;
use crate::one_port::proxy_to;

/// Checks that all state of job control is the same after `fail` has killed the server.
fn continues_after(client: &Client, fail: impl FnOnce()) {
    let declared = |name, controls: Controls| {
        let queue = client.queue(name);
        queue.declare(None).and_then(|_| queue.configure(&controls)).expect("made");
        queue
    };
    let tracks = Controls { track_ms: Some(3_600_000), ..Controls::default() };
    let jobs = declared("jobs", Controls { concurrency: Some(1), ..tracks.clone() });
    let slow = declared("slow", Controls { rate: Some("1/h".into()), ..tracks.clone() });
    let ticks = declared("ticks", tracks);
    ticks.set_schedule(&ScheduleRule { overlap: true, ..rule("t", EACH_SECOND) }).expect("set");
    let ids = ["done", "dead", "cancelling", "cancelled", "waiting"];
    assert_eq!(ids.map(|id| put(&jobs, id)), [false; 5]);
    let taken = take(&jobs);
    client.finish(&taken, taken.all(), &Outcome::Done(b"paid")).expect("finished");
    let taken = take(&jobs);
    jobs.nack_with(&taken, &[taken.all()], Retry::Never).expect("rejected");
    slow.put(&["first", "second"]).expect("put");
    let (running, _first) = (take(&jobs), take(&slow));
    jobs.cancel_job("cancelling").and_then(|_| jobs.cancel_job("cancelled")).expect("cancelled");
    // A finished job leaves its id free, so a second run for its time would be stored.
    let mut runs = Vec::new();
    for _ in 0..2 {
        let taken = take(&ticks);
        ticks.ack(&taken, &[taken.all()]).expect("settled");
        runs.push(id_of(&taken));
    }
    let waiting = jobs.clone();
    let waiter = std::thread::spawn(move || waiting.wait_for_job("waiting", 3 * PATIENCE));

    fail();

    assert_eq!(ended(&jobs, "done").result.as_deref(), Some("paid"));
    assert_eq!(ids.map(|id| state(&jobs, id).as_str()), ids);
    for queue in [&jobs, &slow] {
        assert!(queue.take(&TakeOptions::default()).expect("a reply").is_empty(), "limits hold");
    }
    assert!(put(&jobs, "waiting"));
    jobs.nack(&running, &[running.all()]).expect("returned");
    assert_eq!(state(&jobs, "cancelling"), JobState::Cancelled);
    jobs.retry_job("dead").expect("replayed");
    for id in ["waiting", "dead"] {
        let taken = take(&jobs);
        assert_eq!(id_of(&taken), id);
        jobs.ack(&taken, &[taken.all()]).expect("settled");
    }
    assert_eq!(waiter.join().expect("no panic").expect("it waits on").state, JobState::Done);
    let before = figure(&ticks, "ready");
    wait("the schedule continues", || figure(&ticks, "ready") >= before + 2);
    let id = |it: &Browsed| String::from_utf8_lossy(it.record().id().expect("an id")).into_owned();
    runs.extend(ticks.peek(1_000).expect("shown").iter().map(id));
    assert!(runs.is_sorted_by(|a, b| a < b), "no time has two runs: {runs:?}");
}

fn serve_at(address: &str, flags: &[&str]) -> Server {
    Server::start(&[&["--listen", address], flags].concat())
}

#[test]
fn job_control_continues_after_a_kill_with_other_shards() {
    let (folder, address) = (tempfile::tempdir().expect("a folder"), free_address());
    let data = format!("--data={}", folder.path().display());
    let (first, mut second) = (serve_at(&address, &[&data, "--shards=2"]), None);
    continues_after(&first.client(), || {
        drop(first);
        second = Some(serve_at(&address, &[&data, "--shards=3"]));
    });
}

#[test]
fn a_wait_does_not_take_a_new_job_for_one_that_a_restart_has_lost() {
    let [first, second] = [(); 2].map(|()| serve_at(&free_address(), &["--shards=1"]));
    let [_, new] = [&first, &second].map(|server| {
        let jobs = tracked(server, "");
        jobs.put(&["any"]).expect("put");
        jobs
    });
    new.cancel_job("@0").expect("cancelled");
    let client = Client::connect(&proxy_to(&first.address, &second.address), &Options::default());
    let (jobs, observer) = (client.expect("it greets").queue("jobs"), first.client());
    jobs.declare(None).expect("found");
    let requests = || observer.stat_plane().expect("figures").sum("requests");
    let mut expected = requests();
    let waiter = std::thread::spawn(move || jobs.wait_for_job("@0", PATIENCE));
    wait("the wait has found its job, and asks again", || {
        expected += 1;
        requests() >= expected + 2
    });
    drop(first);
    assert_eq!(waiter.join().expect("it ends").unwrap_err().code(), Some(Code::NoSuchJob));
}

#[test]
fn a_command_waits_for_its_instance_during_a_long_restart() {
    let (folder, address) = (tempfile::tempdir().expect("a folder"), free_address());
    let start = || serve_at(&address, &[&format!("--data={}", folder.path().display())]);
    let server = start();
    let patient = Options { connect_timeout: 3 * PATIENCE, ..Options::default() };
    let flow = server.client_with(&patient).workflow("order");
    flow.define("[one]\nqueue = 'jobs'\n").and_then(|_| flow.start("7", b"")).expect("started");
    std::thread::scope(|scope| {
        let line = ["flow", "start", "order", "x", "--id=8", "--wait", "--address", &address];
        let waiter = scope.spawn(move || run(&line));
        wait("it has started", || flow.state("8").is_ok());
        drop(server);
        let short = scope.spawn(|| flow.wait("7", Duration::from_millis(10)));
        // Longer than each single wait of the command.
        std::thread::sleep(Duration::from_secs(3));
        let server = start();
        server.client().workflow("order").complete("8", "one", b"paid").expect("completed");
        assert_eq!(waiter.join().expect("no panic").well(), "paid\n");
        assert!(matches!(short.join(), Ok(Err(ringway_client::Error::NoAnswer { .. }))));
    });
}

#[test]
fn job_control_continues_after_a_failover() {
    let mut cluster = Cluster::of(3, &[]);
    continues_after(&cluster.client(), || cluster.kill(cluster.leader()));
}

#[test]
fn a_pool_stops_a_job_that_began_before_a_restart() {
    let (folder, address) = (tempfile::tempdir().expect("a folder"), free_address());
    let flags = [&*format!("--data={}", folder.path().display()), "--shards=2"];
    let server = serve_at(&address, &flags);
    let (jobs, pool) = (tracked(&server, "--concurrency 1"), python(&server, GATED, "2"));
    put(&jobs, "wait");
    wait("it runs", || !pool.lines("begun").is_empty());
    put(&jobs, "next");
    drop(server);
    let _server = serve_at(&address, &flags);
    wait("the pool is back", || {
        figure(&jobs, "subscriptions") == 1 && state(&jobs, "wait") == JobState::Running
    });
    jobs.cancel_job("wait").expect("cancelled");
    pool.wait_for_log("its job was cancelled");
    assert_eq!(ended(&jobs, "next").state, JobState::Done);
    assert_eq!(pool.lines("begun"), ["wait", "next"]);
}

#[test]
fn a_client_restores_its_controls_on_a_server_without_data() {
    let address = free_address();
    let server = serve_at(&address, &["--shards=1"]);
    let jobs = server.client().queue("jobs");
    let controls = Controls { rate: Some("10/s".into()), ..Controls::default() };
    jobs.declare(None).and_then(|_| jobs.configure(&controls)).expect("made");
    drop(server);
    let _server = serve_at(&address, &["--shards=1"]);
    assert_eq!(jobs.controls().expect("restored"), controls);
}
