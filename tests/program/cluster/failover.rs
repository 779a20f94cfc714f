//! Hosts end, hang and return, and clients continue.

use std::net::TcpListener;
use std::time::Duration;

use ringway_client::{Batch, Client, Code, NewMessage, Options, QueueOptions, TakeOptions, grpc};

use super::{Cluster, curl, until};
use crate::command::run;

#[test]
fn puts_are_stored_once_while_leaders_are_killed() {
    Cluster::of(3, &[]).under_load(|cluster, more| {
        for _ in 0..3 {
            let leader = cluster.leader();
            cluster.kill(leader);
            more();
            run(&["data", "check", &cluster.data(leader)]).well();
            cluster.start(leader);
        }
    });
}

#[ignore = "needs curl"]
#[test]
fn a_leader_returns_with_another_driver_and_the_metrics_name_it() {
    Cluster::of(3, &[]).under_load(|cluster, more| {
        let host = cluster.leader();
        cluster.kill(host);
        cluster.flags.push("--driver=epoll".to_owned());
        cluster.start(host);
        more();
        let member = format!("ringway_cluster_member_driver_info{{member=\"{}:", cluster.ip(host));
        let names_it = |line: &str| {
            line.starts_with(&member) && line.ends_with(r#""epoll",reason="as configured"} 1"#)
        };
        let url = format!("http://{}:7311/metrics", cluster.ip(host));
        until("its driver is known", || curl(&url, &[]).lines().any(names_it));
    });
}

#[test]
fn five_hosts_survive_the_loss_of_two() {
    Cluster::of(5, &[]).under_load(|cluster, more| {
        cluster.kill(cluster.leader());
        more();
        cluster.kill(cluster.leader());
    });
}

#[test]
fn a_rolling_restart_fails_no_put() {
    Cluster::of(3, &[]).under_load(|cluster, more| {
        for _ in 0..3 {
            let leader = cluster.leader();
            cluster.server(leader).signal("TERM");
            let (status, said) = cluster.servers[leader].take().expect("it runs").ended();
            let after = said.rsplit("this host leads").next().unwrap_or_default();
            assert!(status.success() && after.contains(":7310 leads the cluster"), "{said}");
            cluster.start(leader);
            more();
        }
    });
}

#[test]
fn leases_keys_and_spread_queues_continue() {
    let mut cluster = Cluster::of(3, &[]);
    let client = cluster.client();
    let jobs = client.declare("jobs", None).expect("declared");
    let options = QueueOptions { spread: 4, ..QueueOptions::default() };
    let results = client.declare("results", Some(options)).expect("declared");
    let mut batch = Batch::default();
    for payload in ["first", "second"] {
        batch.add(&NewMessage::new(payload).key("key")).expect("there is room");
        client.put(results, &[payload]).expect("put");
    }
    client.put_batch(jobs, &batch).expect("put");
    let one = TakeOptions { messages_max: 1, ..TakeOptions::default() };
    let first = client.take(jobs, &one).expect("taken");
    cluster.kill(cluster.leader());
    assert!(client.take(jobs, &one).expect("taken").is_empty(), "the key is busy");
    assert_eq!(client.ack(&first, &[first.all()]).expect("settled").settled, 1);
    for queue in [jobs, results, results] {
        assert_eq!(client.take(queue, &one).expect("taken").count(), 1);
    }
}

#[test]
fn a_leader_that_was_stopped_delivers_nothing() {
    let cluster = Cluster::of(3, &[]);
    let (leader, client) = (cluster.leader(), cluster.client());
    let of_old = cluster.server(leader).client();
    let queue = of_old.declare("jobs", None).expect("declared");
    client.put(queue, &["only"]).expect("put");
    cluster.server(leader).suspend();
    let late = std::thread::spawn(move || of_old.take(queue, &TakeOptions::default()));
    let first = client.take(queue, &TakeOptions::default()).expect("it finds the next").count();
    cluster.server(leader).signal("CONT");
    assert_eq!(first + late.join().expect("it ends").expect("it is repeated").count(), 1);
}

#[test]
fn one_address_is_enough_to_leave_a_frozen_host() {
    let cluster = Cluster::of(3, &[]);
    let runtime = tokio::runtime::Runtime::new().expect("built");
    // No heartbeat ends a connection within this test.
    let options = Options { heartbeat: Duration::from_secs(3_600), ..Options::default() };
    let with_ids = QueueOptions { dedup_ms: 600_000, ..QueueOptions::default() };
    // The hosts that the clients know and that freeze, counted from the leader.
    for (round, (given, frozen)) in (1..).zip([(0, 0), (1, 0), (1, 1)]) {
        let leader = cluster.leader();
        let [given, frozen] = [given, frozen].map(|it| cluster.server((leader + it) % 3));
        let blocking = given.client_with(&options);
        let of_tokio = runtime.block_on(async {
            ringway_client::tokio::Client::connect(&given.address, &options).await.expect("up")
        });
        let queue = blocking.declare("jobs", Some(with_ids)).expect("declared");
        runtime.block_on(of_tokio.declare("jobs", Some(with_ids))).expect("declared");
        let put_both = || {
            blocking.put(queue, &["job"]).expect("it continues");
            runtime.block_on(of_tokio.put(queue, &["job"])).expect("it continues");
        };
        put_both();
        frozen.suspend();
        put_both();
        frozen.signal("CONT");
        let listed = format!("jobs\t{}\t0\n", 4 * round);
        until("each put is stored once", || frozen.queue(&["ls"]).stdout == listed);
    }
}

#[test]
fn a_silent_host_is_asked_for_the_status_only_once() {
    let cluster = Cluster::of(1, &[]);
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    silent.set_nonblocking(true).expect("an option");
    let address = format!("{},{}", silent.local_addr().expect("bound"), cluster.server(0).address);
    // On a busy machine, the other host can count as silent too.
    until("only the comparison of the clusters connects to it", || {
        run(&["cluster", "ls", "--address", &address]).well();
        silent.incoming().map_while(Result::ok).count() == 1
    });
}

#[test]
fn a_client_learns_the_hosts_that_join_later() {
    let mut cluster = Cluster::of(1, &[]);
    let client = cluster.server(0).client_with(&Options::default());
    let with_ids = QueueOptions { dedup_ms: 600_000, ..QueueOptions::default() };
    let queue = client.declare("jobs", Some(with_ids)).expect("declared");
    let began = std::time::Instant::now();
    for host in 1..3 {
        cluster.start(host);
        cluster.ask(host, &format!("join {}", cluster.ip(0))).well();
    }
    // The client does not show what it knows. Its pauses double, so it has asked again by then.
    std::thread::sleep(began.elapsed() * 2 + Duration::from_secs(5));
    cluster.kill(0);
    client.put(queue, &["job"]).expect("it continues with another host");
}

#[test]
fn a_consumer_behind_a_frozen_follower_gets_later_messages() {
    let cluster = Cluster::of(3, &[]);
    let (leader, client) = (cluster.server(0), cluster.client());
    let queue = client.declare("jobs", None).expect("declared");
    let options = Options { shard_aware: false, ..Options::default() };
    let behind = cluster.server(1).client_with(&options);
    let lease = Duration::from_secs(3_600);
    let waiting = TakeOptions { wait: super::PATIENCE, lease, ..TakeOptions::default() };
    let consumer = std::thread::spawn(move || behind.take(queue, &waiting));
    std::thread::sleep(Duration::from_millis(300));
    cluster.server(1).suspend();
    until("the leader knows", || cluster.ask(0, "ls").stdout.contains("down"));
    leader.queue(&["put", "jobs", "later"]).well();
    assert_eq!(consumer.join().expect("it ends").expect("it continues").count(), 1);
}

#[test]
fn a_leader_whose_files_are_deleted_says_so_and_hands_over() {
    let cluster = Cluster::of(3, &[]);
    let (leader, client) = (cluster.leader(), cluster.client());
    std::fs::remove_file(format!("{}/settings", cluster.data(leader))).expect("it is there");
    until("another host leads", || cluster.leader() != leader);
    until("it is shown", || cluster.ask(leader, "ls").stdout.contains("damaged"));
    client.put(client.declare("jobs", None).expect("declared"), &["job"]).expect("stored");
}

#[ignore = "needs curl"]
#[test]
fn followers_serve_all_protocols_and_a_minority_says_why_not() {
    let mut cluster = Cluster::of(3, &[]);
    let (address, url) =
        (format!("{}:7311", cluster.ip(2)), format!("http://{}:7311", cluster.ip(2)));
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("built");
    let options = Options { connect_timeout: Duration::from_secs(20), ..Options::default() };
    let over_grpc =
        runtime.block_on(grpc::Client::connect(&cluster.address(), &options)).expect("up");
    runtime.block_on(over_grpc.declare("jobs", None)).expect("declared");
    let put = || curl(&format!("{url}/v1/queues/jobs/messages"), &["-d", "hello"]);
    assert!(put().contains(r#""level":"replicated""#));
    let metrics = curl(&format!("{url}/metrics"), &[]);
    assert_eq!(metrics.matches("\nringway_member_reachable{").count(), 3);
    assert!(metrics.contains("\nringway_sync_duration_seconds_count{"), "commits are timed");
    cluster.kill(0);
    assert!(!runtime.block_on(over_grpc.declare("jobs", None)).expect("another host answers"));
    run(&["load", "--address", &cluster.address(), "--duration", "200ms", "--rate", "1000"]).well();

    cluster.kill(1);
    until("the host gives up", || cluster.ask(2, "ls").stderr.contains("no majority"));
    let refused = put();
    assert!(refused.contains(" 503 ") && refused.contains("no majority"), "{refused}");
    assert!(curl(&format!("{url}/readyz"), &[]).contains(" 503 "));
    assert!(curl(&format!("{url}/metrics"), &[]).contains("\nringway_scrape_complete 0\n"));
    assert!(curl(&format!("{url}/healthz"), &[]).contains(" 200 "));
    let refused = Client::connect(&cluster.address(), &options).expect_err("there is no leader");
    assert!(refused.code() == Some(Code::Draining) && refused.to_string().contains("no majority"));
    let refused = runtime.block_on(async {
        grpc::Client::connect(&address, &options).await?.declare("a", None).await
    });
    assert!(refused.expect_err("there is no leader").to_string().contains("no majority"));

    cluster.start(0);
    until("it serves again", || cluster.server(2).queue(&["ls"]).stdout == "jobs\t1\t0\n");
}

#[test]
fn changes_of_the_leader_leave_no_threads_behind() {
    let cluster = Cluster::of(3, &[]);
    let threads = || {
        std::fs::read_dir(format!("/proc/{}/task", cluster.server(0).pid()))
            .expect("it runs")
            .count()
    };
    let before = threads();
    for host in [1, 0].repeat(4) {
        cluster.ask(2, &format!("lead {}", cluster.ip(host))).well();
    }
    until("the old shards have ended", || threads() <= before);
}

#[test]
fn a_queue_whose_consumer_waits_is_not_idle_for_the_next_leader() {
    let cluster = Cluster::of(2, &[]);
    cluster.server(0).queue(&["declare", "replies", "--idle", "3s"]).well();
    let client = cluster.client();
    let queue = client.declare("replies", None).expect("declared");
    let waiting = TakeOptions { wait: Duration::from_millis(3500), ..TakeOptions::default() };
    assert!(client.take(queue, &waiting).expect("it exists").is_empty());
    cluster.ask(0, &format!("lead {}", cluster.ip(1))).well();
    let exists = || cluster.server(1).queue(&["ls"]).well().contains("replies");
    assert!(exists());
    until("it is deleted", || !exists());
}

#[test]
fn a_load_continues_through_failovers_and_reports_the_pause() {
    use crate::load::{begin, end, number};
    let mut cluster = Cluster::of(3, &[]);
    let client = cluster.client();
    let queue = client.declare("mail", None).expect("declared");
    let flags = "--queue=mail --rate=50 --connections=2 --shard-aware --warmup=0s \
        --duration=1h --patience=2m";
    let load = begin(&cluster.address(), flags);
    let goes_on = || {
        let ready = || client.stat_queue(queue).map_or(0, |it| it.get(0, "ready"));
        let before = crate::waiting::found("a host answers", || Some(ready()).filter(|it| *it > 0));
        until("the load puts", || ready() > before + 20);
    };
    goes_on();
    cluster.kill(0);
    goes_on();
    cluster.start(0);
    // A host that loses its power closes no connection.
    let leader = cluster.leader();
    cluster.server(leader).suspend();
    goes_on();
    let pid = rustix::process::Pid::from_child(&load);
    rustix::process::kill_process(pid, rustix::process::Signal::INT).expect("it runs");
    let report = end(load);
    assert!(report["aborted"].is_null() && number(&report, "lost_connections") >= 4, "{report}");
    assert!(number(&report, "longest_pause_ns") > 400_000_000, "{report}");
    assert!(number(&report, "latency_ns/max") > 400_000_000, "{report}");
}
