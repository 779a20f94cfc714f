//! Waits that sleep in the server, on the shard of their connection and on another one.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Instant;

use ringway_protocol::greeting::{Greet, stream_for};
use ringway_protocol::{Header, QueueId, Request};

use super::*;

/// A connection on which the test decides when replies are read.
pub struct Raw(TcpStream, pub QueueId);

impl Raw {
    pub fn connect(server: &Server, shard: usize) -> Self {
        let socket = TcpStream::connect(&server.address).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut raw = Raw(socket, server.client().declare("jobs", None).unwrap());
        let mut greeting = Vec::new();
        Request::Greet(Greet::new(b"")).encode(stream_for(Some(shard as u16)), 1, &mut greeting);
        raw.0.write_all(&greeting).unwrap();
        raw.reply().expect("a welcome");
        raw
    }

    fn send(&mut self, request: Request<'_>, times: u32) {
        let mut bytes = Vec::new();
        (0..times).for_each(|number| request.encode(0, number, &mut bytes));
        self.0.write_all(&bytes).expect("sent");
    }

    pub fn ask(&mut self, ask: Value, times: u32) {
        self.send(Request::Control { queue: self.1, ask: &ask.to_string() }, times);
    }

    /// Returns when the requests sleep, since a later one was answered before them.
    fn sleep(&mut self, ask: Value, times: u32) {
        self.ask(ask, times);
        self.ask(json!({ "history": {} }), 1);
        assert!(self.reply().expect("the history")["minutes"].is_array());
    }

    pub fn reply(&mut self) -> Result<Value, Code> {
        let mut header = [0; 16];
        self.0.read_exact(&mut header).expect("a header");
        let header = Header::decode(&header);
        let mut body = vec![0; header.length as usize];
        self.0.read_exact(&mut body).expect("a body");
        match Code::from_number(header.code).expect("a code") {
            Code::Ok => Ok(serde_json::from_slice(&body).unwrap_or_default()),
            code => Err(code),
        }
    }
}

/// Runs a test for each shard, with a queue that does not track jobs and has the job `a`.
fn check(test: impl Fn(&Client, &Queue, &mut Raw)) {
    for shard in 0..2 {
        let server = serve();
        let client = server.client();
        let mut raw = Raw::connect(&server, shard);
        put(&client.queue("jobs"), "a");
        test(&client, &client.queue("jobs"), &mut raw);
    }
}

fn for_job() -> Value {
    json!({ "wait": { "id": "a", "wait_ms": 3_600_000 } })
}

fn complete(client: &Client, jobs: &Queue, result: &[u8]) {
    let taken = jobs.take(&TakeOptions::default()).unwrap();
    client.finish(&taken, taken.all(), &Outcome::Done(result)).unwrap();
}

#[test]
fn a_wait_reports_its_own_job_although_that_is_not_tracked() {
    check(|client, jobs, raw| {
        raw.sleep(for_job(), 1);
        reject_all(client, "jobs");
        put(jobs, "a");
        assert_eq!(raw.reply().unwrap()["errors"][0]["error"], "declined");
        raw.sleep(for_job(), 1);
        complete(client, jobs, b"7");
        assert_eq!(raw.reply().unwrap()["result"], "7");
        put(jobs, "a");
        raw.sleep(for_job(), 1);
        client.purge(raw.1).unwrap();
        assert_eq!(raw.reply().unwrap()["state"], "removed");
        put(jobs, "a");
        raw.sleep(for_job(), 1);
        let other = client.declare("other", None).unwrap();
        client.move_messages(raw.1, other, &Default::default()).unwrap();
        let moved = raw.reply().unwrap();
        assert!(moved["attempts"] == 0 && moved["errors"].to_string().contains("was moved"));
        put(jobs, "a");
        raw.sleep(for_job(), 1);
        client.delete(raw.1).unwrap();
        assert_eq!(raw.reply(), Err(Code::NoSuchQueue));
    });
}

#[test]
fn a_wait_that_is_continued_gets_an_end_between_its_requests() {
    check(|client, jobs, raw| {
        let mut result = |token: Option<u64>| {
            raw.ask(json!({ "wait": { "id": "a", "wait_ms": 1, "token": token } }), 1);
            raw.reply().unwrap()["result"].as_str().map(str::to_owned).unwrap_or_default()
        };
        assert_eq!(result(Some(1)), "");
        complete(client, jobs, b"first");
        // Like HTTP and gRPC, the second request has no token. The third repeats a lost reply.
        assert_eq!([Some(1), None, Some(1)].map(&mut result), ["first"; 3]);
        put(jobs, "a");
        complete(client, jobs, b"second");
        assert_eq!([Some(1), None, Some(2)].map(&mut result), ["first", "second", "second"]);
        put(jobs, "a");
        assert_eq!([Some(1), None, Some(3)].map(&mut result), ["first", "", ""]);
    });
}

#[test]
fn waits_neither_stall_their_connection_nor_fill_the_memory() {
    check(|client, jobs, raw| {
        for _ in 0..2 {
            raw.sleep(for_job(), 2_048);
            raw.ask(for_job(), 1);
            assert_eq!(raw.reply(), Err(Code::TooManyWaits));
            complete(client, jobs, &[b'x'; 60_000]);
            let replies = Vec::from_iter((0..2_048).map(|_| raw.reply().map(drop)));
            assert!(replies[0].is_ok() && replies.contains(&Err(Code::Overloaded)));
            put(jobs, "a");
        }
    });
}

#[test]
fn a_consumer_hears_of_a_cancellation_and_of_a_limit() {
    check(|_, jobs, raw| {
        let _taken = jobs.take(&TakeOptions::default()).unwrap();
        let known = || jobs.watch_jobs().unwrap();
        let news = || json!({ "wait_watch": { "known": known(), "wait_ms": 3_600_000 } });
        raw.sleep(news(), 1);
        let sequence = jobs.cancel_job("a").unwrap().sequence;
        assert_eq!(raw.reply().unwrap()["cancelling"], json!([sequence]));
        raw.sleep(news(), 1);
        jobs.configure(&Controls { concurrency: Some(1), ..Controls::default() }).unwrap();
        assert_eq!(raw.reply().unwrap()["limited"], true);
    });
}

#[test]
fn a_wait_for_an_instance_sleeps_until_its_end() {
    check(|client, _, raw| {
        let flow = client.workflow("order");
        flow.define("[one]\nqueue = 'jobs'\n[two]\nqueue = 'jobs'\nafter = 'one'\n").unwrap();
        flow.start("7", b"").unwrap();
        raw.1 = client.open("order.flow").unwrap();
        let ask = r#"{"wait": {"id": "7", "wait_ms": 3600000}}"#;
        raw.send(Request::Workflow { queue: raw.1, ask }, 1);
        raw.sleep(Value::Null, 0);
        flow.complete("7", "one", b"").unwrap();
        flow.complete("7", "two", &[b'x'; 9_000]).unwrap();
        assert_eq!(raw.reply().unwrap()["result"], "x".repeat(9_000));
    });
}

#[test]
fn a_wait_gets_an_end_that_came_before_it_was_back_after_a_kill() {
    let folder = tempfile::tempdir().expect("a folder");
    let start = || Server::start(&["--shards=2", &format!("--data={}", folder.path().display())]);
    let server = start();
    server.client().declare("jobs", None).unwrap();
    put(&server.client().queue("jobs"), "a");
    drop(server);
    let server = start();
    let client = server.client();
    let (jobs, mut raw) = (client.queue("jobs"), Raw::connect(&server, 0));
    complete(&client, &jobs, b"first");
    put(&jobs, "a");
    complete(&client, &jobs, b"second");
    for (found, result) in [(true, "first"), (false, "second")] {
        raw.ask(json!({ "wait": { "id": "a", "wait_ms": 1, "token": 7, "found": found } }), 1);
        let job = raw.reply().unwrap();
        assert!(job["id"] == "a" && job["result"] == result, "{job}");
    }
}

#[test]
fn http_waits_for_an_instance() {
    let server = serve();
    let flow = server.client().workflow("order");
    flow.define("[one]\nqueue = 'jobs'\n").and_then(|_| flow.start("7", b"")).unwrap();
    let path = "/v1/workflows/order/instances/7?wait_ms=";
    let (get, begun) =
        (|ms| crate::http::get(&server.address, &[path, ms].concat()), Instant::now());
    assert!(get("200").contains("running") && begun.elapsed().as_millis() > 100);
    assert!(get("soon").starts_with("HTTP/1.1 400"));
    std::thread::scope(|scope| {
        scope.spawn(|| assert!(get("3600000").contains("paid")));
        flow.complete("7", "one", b"paid").unwrap();
    });
}
