//! The end of a plane: SIGTERM with and without load, leftovers, a second signal.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ringway_client::{Batch, Client, Code, Error, Options, TakeOptions};

use crate::command::{Server, setting};
use crate::waiting::within;

/// Longer than a signal or the start of a load takes on a busy host.
const PATIENCE: Duration = Duration::from_secs(30);

#[test]
fn leftovers_are_counted_by_queue_and_the_code_is_0() {
    let server = Server::start(&["--shards", "2", "--drain", "200ms"]);
    let client = server.client();
    for (name, count) in [("first", 3), ("second", 2)] {
        let queue = client.declare(name, None).expect("declared");
        client.put(queue, &vec!["x"; count]).expect("put");
    }
    server.signal("TERM");
    let (status, said) = server.ended();
    assert_eq!(status.code(), Some(0), "{said}");
    assert!(
        said.contains("3 messages of first") && said.contains("2 messages of second"),
        "{said}"
    );
    assert!(said.contains("the drain left 5 messages behind"), "{said}");
}

#[test]
fn a_strict_drain_with_leftovers_is_code_1() {
    let server = Server::start(&["--shards", "1", "--drain", "100ms", "--strict-drain"]);
    server.queue(&["declare", "jobs"]).well();
    server.queue(&["put", "jobs", "x"]).well();
    server.signal("TERM");
    let (status, said) = server.ended();
    assert_eq!(status.code(), Some(1), "{said}");
    assert!(said.contains("1 messages of jobs"), "{said}");
}

#[test]
fn a_strict_drain_without_leftovers_is_code_0() {
    let server = Server::start(&["--shards", "2", "--strict-drain"]);
    server.queue(&["declare", "jobs"]).well();
    server.queue(&["put", "jobs", "x"]).well();
    server.queue(&["take", "jobs", "--ack"]).well();
    server.signal("TERM");
    assert_eq!(server.ended().0.code(), Some(0));
}

#[test]
fn a_drain_refuses_puts_and_serves_takes_until_the_queues_are_empty() {
    let server = Server::start(&["--shards", "2", "--drain", "30s", "--strict-drain"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    client.put(queue, &["one", "two", "three"]).expect("put");
    let taken = client.take(queue, &TakeOptions::default()).expect("taken");
    let started = Instant::now();
    server.signal("TERM");
    let accepted = 3 + until_draining(&server);
    let status = crate::command::run(&["status", "--address", &server.address]);
    assert!(status.stdout.contains("(draining") && status.code == Some(1), "{status:?}");
    // What was leased before the drain can be settled, and the rest be taken. The lease is settled
    // last: the plane ends when its queues are empty.
    let all = TakeOptions { messages_max: 4096, ..TakeOptions::default() };
    let mut left = accepted - taken.count();
    while left > 0 {
        let rest = client.take(queue, &all).expect("taken");
        assert!(!rest.is_empty(), "{left} more were put");
        client.ack(&rest, &[rest.all()]).expect("settled");
        left -= rest.count();
    }
    client.ack(&taken, &[taken.all()]).expect("settled");
    let (status, said) = server.ended();
    assert_eq!(status.code(), Some(0), "{said}");
    assert!(started.elapsed() < Duration::from_secs(25), "it did not wait for its time to be over");
}

/// Consumers that connect only after the signal, with each protocol and at each port, empty the
/// queues.
#[test]
fn consumers_that_connect_after_the_signal_are_served() {
    let server = Server::start(&["--shards", "2", "--drain", "60s", "--strict-drain"]);
    let mut consumers = Vec::new();
    // The shards get connections in turn.
    for protocol in ["native", "http"] {
        for number in 0..3 {
            let (address, queue) = (&server.address, format!("{protocol}/{number}"));
            server.queue(&["declare", &queue]).well();
            server.queue(&["put", &queue, "x"]).well();
            consumers.push((address, protocol, queue));
        }
    }
    server.signal("TERM");
    let ready = || crate::http::get(&server.address, "/readyz");
    within("the signal arrives", PATIENCE, || !ready().starts_with("HTTP/1.1 200"));
    assert!(ready().starts_with("HTTP/1.1 503"), "a probe has a connection of its own");
    assert!(crate::http::get(&server.address, "/healthz").starts_with("HTTP/1.1 200"));
    for (address, protocol, queue) in &consumers {
        if *protocol == "http" {
            let path = format!("/v1/queues/{queue}/take?ack=true");
            let taken = crate::http::ask(address, "POST", &path);
            assert!(taken.contains("\"payload\":\"x\""), "{taken}");
            continue;
        }
        let client = Client::connect(address, &Default::default()).expect("it is accepted");
        let id = client.open(queue).expect("it is there");
        let taken = client.take(id, &TakeOptions::default()).expect("taken");
        assert_eq!(client.ack(&taken, &[taken.all()]).expect("settled").settled, 1);
    }
    let (status, said) = server.ended();
    assert!(status.success() && said.contains("every queue is empty"), "{said}");
}

/// A supervisor may kill the server before its drain is over.
#[test]
fn what_may_be_lost_is_said_while_it_can_still_be_taken() {
    let mut server = Server::start(&["--shards", "2", "--drain", "1h"]);
    for (queue, count) in [("first", 2), ("second", 3)] {
        let id = server.client().declare(queue, None).expect("declared");
        server.client().put(id, &vec!["x"; count]).expect("put");
    }
    server.signal("TERM");
    for _ in ["at the start", "after two seconds"] {
        let line = server.next_line_with("3 in second, 2 in first");
        assert!(line.contains("these messages are lost unless"), "{line}");
    }
    let id = server.client().open("second").expect("there");
    let all = TakeOptions { messages_max: 3, ..TakeOptions::default() };
    let taken = server.client().take(id, &all).expect("taken");
    server.client().ack(&taken, &[taken.all()]).expect("settled");
    assert!(server.next_line_with("lost unless").contains(": 2 in first\""));
}

/// Returns how many puts into `jobs` were accepted before the signal has arrived on all shards.
fn until_draining(server: &Server) -> u32 {
    let mut accepted = 0;
    within("the signal arrives", PATIENCE, || {
        let response = crate::http::ask(&server.address, "POST", "/v1/queues/jobs/messages");
        accepted += u32::from(response.starts_with("HTTP/1.1 200"));
        response.starts_with("HTTP/1.1 503")
    });
    accepted
}

#[test]
fn a_put_waits_for_the_next_server_and_is_refused_when_its_time_is_over() {
    let server = Server::start(&["--shards", "1", "--drain", "1h"]);
    server.queue(&["declare", "jobs"]).well();
    server.queue(&["put", "jobs", "x"]).well();
    let reply_timeout = Duration::from_secs(3);
    let client = server.client_with(&Options {
        reply_timeout,
        held_timeout: Duration::ZERO,
        ..Options::default()
    });
    let queue = client.open("jobs").expect("there");
    server.signal("TERM");
    until_draining(&server);
    let began = Instant::now();
    let error = client.put(queue, &["late"]).expect_err("no other server comes");
    assert!(matches!(error, Error::Refused { code: Code::Draining, .. }), "{error}");
    assert!(began.elapsed() >= reply_timeout);
}

/// The shards begin to drain one after another, while publishes are on their way between them.
#[test]
fn a_stop_refuses_a_publish_for_all_queues_or_for_none() {
    const QUEUES: u32 = 12;
    let (reply_timeout, held_timeout) = (Duration::from_secs(2), Duration::ZERO);
    let options = Options { reply_timeout, held_timeout, ..Options::default() };
    for _ in 0..3 {
        let server = Server::start(&["--shards", "4", "--drain", "0s"]);
        let (client, batch) = (server.client(), Batch::of(&["x"]).expect("short"));
        for number in 0..QUEUES {
            let queue = client.declare(&format!("q{number}"), None).expect("declared");
            client.bind(queue, "news").expect("bound");
        }
        let (confirmed, has_ended) = (AtomicU64::new(0), AtomicBool::new(false));
        let publish = |client: Client| {
            while !has_ended.load(Ordering::Relaxed) {
                if let Ok(published) = client.publish("news", &batch) {
                    assert_eq!(published.stored, QUEUES);
                    confirmed.fetch_add(1, Ordering::Relaxed);
                }
            }
        };
        std::thread::scope(|scope| {
            for client in [(); 16].map(|()| server.client_with(&options)) {
                scope.spawn(|| publish(client));
            }
            within("the load starts", PATIENCE, || confirmed.load(Ordering::Relaxed) > 500);
            server.signal("TERM");
            server.ended();
            has_ended.store(true, Ordering::Relaxed);
        });
    }
}

/// The server is frozen so that it finds the request and the signal together.
#[test]
fn a_purge_that_is_under_way_gets_its_reply() {
    let server = Server::start(&["--shards", "1", "--drain", "0s"]);
    let reply_timeout = Duration::from_secs(10);
    let client = server.client_with(&Options { reply_timeout, ..Options::default() });
    let queue = client.declare("jobs", None).expect("declared");
    (0..100).for_each(|_| _ = client.put(queue, &["x"; 4000]).expect("put"));
    server.suspend();
    let outcome = std::thread::scope(|scope| {
        let purge = scope.spawn(|| client.purge(queue));
        std::thread::sleep(Duration::from_millis(100));
        server.signal("TERM");
        server.signal("CONT");
        purge.join().expect("no panic")
    });
    match outcome {
        Ok(purged) => assert_eq!(purged, 400_000),
        Err(error) => assert!(!error.fate_unknown(), "{error}"),
    }
}

/// A message is one however many groups have it.
#[test]
fn leftovers_are_counted_once_for_all_groups() {
    let server = Server::start(&["--shards", "1", "--drain", "100ms"]);
    server.queue(&["declare", "jobs"]).well();
    server.queue(&["group", "create", "jobs", "audit", "--start", "earliest"]).well();
    server.queue(&["put", "jobs", "x"]).well();
    server.queue(&["put", "jobs", "y", "--delay", "1h"]).well();
    server.signal("TERM");
    let (_, said) = server.ended();
    assert!(said.contains("2 messages of jobs"), "{said}");
}

#[test]
fn a_second_signal_ends_at_once() {
    let server = Server::start(&["--shards", "1", "--drain", "1h"]);
    server.queue(&["declare", "jobs"]).well();
    server.queue(&["put", "jobs", "x"]).well();
    server.signal("TERM");
    until_draining(&server);
    let asked = Instant::now();
    server.signal("TERM");
    let (status, said) = server.ended();
    assert_eq!(status.code(), Some(1), "{said}");
    assert!(asked.elapsed() < Duration::from_secs(10));
}

/// A drain under load: every message that was acknowledged is either acknowledged by a
/// consumer or counted as left over, clients see refusals and no protocol error, the code is 0.
/// Every other server has a data directory, where the next one must find the messages left over.
#[test]
fn sigterm_under_load_loses_nothing_silently() {
    for round in 0..setting("SIGTERMS", 5) {
        drain_under_load(round % 2 == 1);
    }
}

fn drain_under_load(has_data: bool) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut flags = vec!["--shards", "2", "--drain", "10s"];
    if has_data {
        flags.extend(["--data", folder.path().to_str().expect("a plain path")]);
    }
    let server = Server::start(&flags);
    let names: Vec<String> = (0..4).map(|number| format!("load/{number}")).collect();
    for name in &names {
        server.client().declare(name, None).expect("declared");
    }
    let (put, settled) = (AtomicU64::new(0), AtomicU64::new(0));
    std::thread::scope(|scope| {
        let mut workers = Vec::new();
        for name in &names {
            // No server comes after this one: a client need not look for long.
            let options = Options { reply_timeout: Duration::from_secs(3), ..Options::default() };
            let (producer, consumer) = (server.client_with(&options), server.client_with(&options));
            let (put, settled) = (&put, &settled);
            workers.push(scope.spawn(move || produce(producer, name, put)));
            workers.push(scope.spawn(move || consume(consumer, name, settled)));
        }
        within("the load starts", PATIENCE, || {
            put.load(Ordering::Relaxed) >= 10_000 && settled.load(Ordering::Relaxed) > 0
        });
        server.signal("TERM");
        for worker in workers {
            let error = worker.join().expect("no panic");
            // The end of a connection is expected; nonsense on the wire is not.
            assert!(!matches!(error, Error::Protocol(_) | Error::Timeout { .. }), "{error:?}");
        }
    });
    let (status, said) = server.ended();
    assert_eq!(status.code(), Some(0), "{said}");
    let lost: u64 = said
        .lines()
        .filter_map(|line| line.strip_prefix("ringway: lost with the process: "))
        .filter_map(|line| line.split(' ').next()?.parse::<u64>().ok())
        .sum();
    let (put, settled) = (put.into_inner(), settled.into_inner());
    assert!(put > 0 && settled > 0, "put {put}, settled {settled}");
    if has_data {
        let server = Server::start(&flags);
        let client = server.client();
        let stat = |name: &String| client.open(name).and_then(|queue| client.stat_queue(queue));
        let kept: u64 = names.iter().map(|name| stat(name).expect("stored").sum("messages")).sum();
        assert_eq!((settled + kept, lost), (put, 0), "settled {settled}, kept {kept}: {said}");
        return;
    }
    // The last acknowledgement of each consumer may have been carried out without its reply.
    assert!(settled + lost <= put, "put {put}, settled {settled}, lost {lost}");
    assert_eq!(put - settled, lost, "put {put}, settled {settled}, lost {lost}: {said}");
}

/// Puts until it is refused, or dismissed before it could be; counts what was acknowledged.
fn produce(client: Client, name: &str, put: &AtomicU64) -> Error {
    let queue = client.open(name).expect("declared");
    loop {
        match client.put(queue, &["payload"; 16]) {
            Ok(placed) => put.fetch_add(placed.count.into(), Ordering::Relaxed),
            Err(error) => return error,
        };
    }
}

/// Takes and acknowledges until the connection ends; counts what was settled.
fn consume(client: Client, name: &str, settled: &AtomicU64) -> Error {
    let queue = client.open(name).expect("declared");
    let options =
        TakeOptions { messages_max: 64, wait: Duration::from_millis(50), ..Default::default() };
    loop {
        let result = client.take(queue, &options).and_then(|taken| {
            if taken.is_empty() { Ok(0) } else { Ok(client.ack(&taken, &[taken.all()])?.settled) }
        });
        match result {
            Ok(count) => settled.fetch_add(count.into(), Ordering::Relaxed),
            Err(error) => return error,
        };
    }
}
