//! Clients that follow a queue over HTTP: what they have at a time, and what comes back from them.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use ringway_client::{Client, QueueId};

use crate::command::Server;
use crate::waiting::until;

/// Longer than anything here takes on a slow and busy machine.
const PATIENCE: Duration = Duration::from_secs(30);
/// Long enough for a server that would take more to do it.
const MOMENT: Duration = Duration::from_millis(300);

/// Sends a request and reads to the end of the answer's headers.
fn ask(server: &Server, request: &str) -> BufReader<TcpStream> {
    let mut socket = TcpStream::connect(&server.address).expect("it listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("an option of every socket");
    socket.write_all(format!("{request}\r\n\r\n").as_bytes()).expect("sent");
    let mut answer = BufReader::new(socket);
    let mut line = String::new();
    while line != "\r\n" {
        line.clear();
        answer.read_line(&mut line).expect("it answers");
    }
    answer
}

fn follow(server: &Server, queue: &str, query: &str) -> BufReader<TcpStream> {
    ask(server, &format!("GET /v1/queues/{queue}/messages?{query} HTTP/1.1\r\nhost: a"))
}

/// The next delivery.
fn next(answer: &mut impl BufRead) -> String {
    let mut line = String::new();
    while !line.starts_with('{') {
        line.clear();
        assert!(answer.read_line(&mut line).expect("it goes on") > 0, "it has ended");
    }
    line
}

/// Acknowledges a delivery on another connection.
fn ack(server: &Server, queue: &str, delivery: &str) {
    let lease = delivery.split('"').nth(3).expect("a lease");
    let body = format!("{{\"lease\": \"{lease}\"}}");
    let head = format!("POST /v1/queues/{queue}/ack HTTP/1.1\r\nhost: a\r\nconnection: close");
    let mut answer =
        ask(server, &format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()));
    let mut said = String::new();
    answer.read_to_string(&mut said).expect("it answers and closes");
    assert!(said.contains("\"stale\":0,\"unknown\":0"), "{said}");
}

fn figure(client: &Client, queue: QueueId, name: &str) -> u64 {
    client.stat_queue(queue).expect("asked").get(0, name)
}

#[test]
fn a_follower_has_as_many_messages_as_it_asks_for_until_it_settles_them() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    for (name, max) in [("a", 1), ("b", 1), ("c", 7), ("d", 7)] {
        let queue = client.declare(name, None).expect("declared");
        (0..100).for_each(|number| _ = client.put(queue, &[format!("{number}")]).expect("put"));
        let mut follower = follow(&server, name, &format!("max={max}"));
        for _ in 0..5 {
            let delivery = next(&mut follower);
            std::thread::sleep(MOMENT / 10);
            assert_eq!(figure(&client, queue, "leased"), max, "{name}");
            ack(&server, name, &delivery);
        }
        std::thread::sleep(MOMENT);
        assert_eq!(figure(&client, queue, "leased"), max, "{name}");
    }
}

#[test]
fn a_follower_goes_on_when_its_lease_has_ended() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let queues = ["a", "b", "c", "d"].map(|name| (name, client.declare(name, None).expect("made")));
    let mut followers = queues.map(|(name, queue)| {
        client.put(queue, &["one", "two"]).expect("put");
        (name, follow(&server, name, "lease_ms=3000"))
    });
    for deliveries in [1, 2] {
        for (name, follower) in &mut followers {
            let delivery = next(follower);
            let wanted = format!("\"deliveries\":{deliveries},\"payload\":\"one\"");
            assert!(delivery.contains(&wanted), "{delivery}");
            if deliveries == 2 {
                ack(&server, name, &delivery);
                assert!(next(follower).contains("\"payload\":\"two\""));
            }
        }
    }
}

#[test]
fn who_does_not_read_gets_no_more_than_its_host_takes_and_gives_the_rest_back() {
    const MESSAGES: u64 = 2_000;
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    for name in ["a", "b"] {
        let queue = client.declare(name, None).expect("declared");
        for _ in 0..MESSAGES {
            client.put(queue, &[vec![b'x'; 60_000]]).expect("put");
        }
        let mut follower = follow(&server, name, "ack=true");
        next(&mut follower);
        let left = || figure(&client, queue, "ready") + figure(&client, queue, "leased");
        let mut before = 0;
        until("it takes more and more", || {
            std::thread::sleep(MOMENT);
            let now = left();
            std::mem::replace(&mut before, now) == now
        });
        // Buffers of both hosts have some megabytes.
        assert!(left() > MESSAGES / 2, "{} are left", left());
        follower.get_ref().shutdown(Shutdown::Both).expect("it is open");
        drop(follower);
        until("what it did not get is kept from others", || figure(&client, queue, "leased") == 0);
    }
}

#[test]
fn a_refusal_has_its_status_and_a_short_longest_wait_is_none() {
    let server = Server::start(&["--shards", "2"]);
    server.queue(&["declare", "jobs", "--wait-max", "100ms"]).well();
    for (path, status) in [("none/messages", 404), ("jobs/messages?group=none", 404)] {
        let response = crate::http::get(&server.address, &format!("/v1/queues/{path}"));
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
    }
    let mut follower = follow(&server, "jobs", "ack=true");
    std::thread::sleep(MOMENT);
    server.queue(&["put", "jobs", "late"]).well();
    assert!(next(&mut follower).contains(r#""payload":"late""#));
}
