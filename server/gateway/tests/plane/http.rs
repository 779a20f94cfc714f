//! Clients over HTTP that make little room for what they follow, or wait before they send.

use crate::waiting::succeeds;
use crate::{PATIENCE, start};
use ringway_gateway::GatewayConfig;
use ringway_shards::origin::Interface;
use ringway_shards::plane::{Plane, PlaneConfig};
use ringway_shards::stats::ShardStats;
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

/// Bytes that a stream of HTTP/2 may bring before its client has made more room.
const WINDOW_BYTES: usize = 65_535;

const DATA: u8 = 0;

fn plane() -> Plane {
    plane_that_declares(false)
}

/// A plane of two shards, where an unknown name may declare a queue.
fn plane_that_declares(auto_declare: bool) -> Plane {
    let config = GatewayConfig { auto_declare, ..GatewayConfig::default() };
    start(config, PlaneConfig { shards: 2, auto_declare, ..PlaneConfig::default() })
}

fn curl(plane: &Plane, arguments: &[&str], path: &str) -> String {
    let mut command = Command::new("curl");
    command.args(["-sS", "-m", "30"]).args(arguments);
    let output = command.arg(format!("http://{}{path}", plane.address())).output();
    let output = output.expect("curl is there");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn connect(plane: &Plane) -> TcpStream {
    let socket = TcpStream::connect(plane.address()).expect("it listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("an option of every socket");
    socket
}

/// Sends a GET over HTTP/2 and reads the answer until there is no room for more of it.
fn fill_window(socket: &mut TcpStream, path: &str) -> Vec<u8> {
    let headers = [b"\x82\x86\x01\x01a\x04", &[path.len() as u8][..], path.as_bytes()].concat();
    // Settings without any, then the headers of stream 1, which have no body after them.
    let begin = [0, 0, headers.len() as u8, 1, 5, 0, 0, 0, 1];
    let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    let greeting = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    socket.write_all(&[&greeting[..], &settings, &begin, &headers].concat()).expect("sent");
    let mut body = Vec::new();
    while body.len() < WINDOW_BYTES {
        let mut head = [0; 9];
        socket.read_exact(&mut head).expect("it answers");
        let mut frame = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        socket.read_exact(&mut frame).expect("a whole frame");
        if head[3] == DATA {
            body.extend(frame);
        }
    }
    body
}

#[ignore = "needs curl"]
#[test]
fn what_a_follower_has_no_room_for_goes_back_to_the_queue() {
    const MESSAGES: u64 = 100;
    let plane = plane();
    for (queue, max) in [("a", 1), ("b", 1), ("c", 5)] {
        let mut lane = plane.lane(queue, None).expect("declared");
        for _ in 0..MESSAGES {
            lane.enqueue(&[b'x'; 10_000]).expect("put");
        }
        let mut socket = connect(&plane);
        let path = format!("/v1/queues/{queue}/messages?ack=true&max={max}");
        let body = fill_window(&mut socket, &path);
        let whole = body.split_inclusive(|byte| *byte == b'\n').filter(|it| it.ends_with(b"\n"));
        let whole = whole.map(|line| serde_json::from_slice::<Value>(line).expect("a delivery"));
        let seen: usize = whole.map(|it| it["messages"].as_array().expect("some").len()).sum();
        // Long enough for a server that would acknowledge more to do it.
        std::thread::sleep(Duration::from_millis(300));
        drop(socket);
        let left = succeeds("no message is leased", PATIENCE, || {
            let queue = curl(&plane, &[], &format!("/v1/queues/{queue}"));
            let queue: Value = serde_json::from_str(&queue).expect("JSON");
            let ready = queue["figures"]["ready"].as_u64().expect("a number");
            if queue["figures"]["leased"] == 0 { Ok(ready) } else { Err(queue) }
        });
        assert_eq!(left + seen as u64, MESSAGES, "{queue}: {seen} were delivered whole");
    }
}

#[ignore = "needs curl"]
#[test]
fn a_follower_that_works_for_long_costs_little() {
    let plane = plane();
    curl(&plane, &["-X", "PUT", "-d", r#"{"lease_ms": 600000}"#], "/v1/queues/jobs");
    curl(&plane, &["-d", "a job of minutes"], "/v1/queues/jobs/messages");
    let mut socket = connect(&plane);
    socket.write_all(b"GET /v1/queues/jobs/messages HTTP/1.1\r\nhost: a\r\n\r\n").expect("sent");
    let mut lines = BufReader::new(socket).lines().map(|line| line.expect("it goes on"));
    assert!(lines.any(|line| line.contains("a job of minutes")));
    // After 10 s the client gets an empty line, and the server waits on.
    std::thread::sleep(Duration::from_secs(11));
    let requests = || plane.stats().iter().map(|shard| shard.requests.get()).sum::<u64>();
    let before = requests();
    std::thread::sleep(Duration::from_secs(2));
    let asked = requests() - before;
    assert!((1..15).contains(&asked), "it has looked {asked} times whether the job is done");
}

#[ignore = "needs curl"]
#[test]
fn a_client_that_waits_before_it_sends_gets_its_answer() {
    let plane = plane();
    let body = "x".repeat(100_000);
    for version in ["--http1.1", "--http2-prior-knowledge"] {
        for (path, status) in [("/nowhere", 404), ("/v1/queues/jobs/take", 413)] {
            let expect = [version, "-H", "expect: 100-continue", "-d", &body];
            let problem: Value =
                serde_json::from_str(&curl(&plane, &expect, path)).expect("a problem");
            assert_eq!(problem["status"], status, "{version} {path}");
            let remedy = problem["remedy"].as_str().unwrap_or_default();
            assert!(!remedy.contains("greeting"), "HTTP has none: {remedy}");
        }
    }
}

#[test]
fn a_look_at_a_queue_costs_the_same_however_many_there_are() {
    const QUEUES: usize = 10_000;
    let plane = plane_that_declares(true);
    let mut socket = connect(&plane);
    let mut answers = BufReader::new(socket.try_clone().expect("a descriptor")).lines();
    for hundred in 0..QUEUES / 100 {
        let put = |at| format!("PUT /v1/queues/q{at} HTTP/1.1\r\nhost: a\r\n\r\n");
        let puts: String = (hundred * 100..(hundred + 1) * 100).map(put).collect();
        socket.write_all(puts.as_bytes()).expect("sent");
        let made = answers
            .by_ref()
            .filter(|line| line.as_ref().expect("it answers").contains("\"created\":true"));
        assert_eq!(made.take(100).count(), 100);
    }
    let by_http = |shard: &ShardStats| shard.requests.of(Interface::Http);
    let requests = || plane.stats().iter().map(by_http).sum::<u64>();
    let mut look = || {
        let before = requests();
        socket.write_all(b"GET /v1/queues/q9999 HTTP/1.1\r\nhost: a\r\n\r\n").expect("sent");
        let found = answers.any(|line| line.expect("it answers").contains("\"queue\":\"q9999\""));
        assert!(found);
        requests() - before
    };
    // The first look has to find it in a list.
    look();
    let asked = look();
    assert!((1..=5).contains(&asked), "{asked} requests");
}
