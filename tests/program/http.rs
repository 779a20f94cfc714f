//! HTTP on the plane's ports: the examples of its document, and clients that go away or misbehave.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use ringway_client::TakeOptions;

use crate::command::Server;
use crate::documented;
use crate::waiting::within;

/// Longer than anything here takes on a slow and busy machine.
const PATIENCE: Duration = Duration::from_secs(30);

#[ignore = "needs curl"]
#[test]
fn every_example_of_its_document_works() {
    for shards in ["1", "3"] {
        let server = Server::start(&["--shards", shards]);
        documented::check(crate::pages::page("docs/http.md"), &server, 8);
    }
}

/// The response to a request without a body, on a connection of its own.
pub fn ask(address: &str, method: &str, path: &str) -> String {
    let rest = "host: a\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
    let mut socket = TcpStream::connect(address).expect("it listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("an option of every socket");
    write!(socket, "{method} {path} HTTP/1.1\r\n{rest}").expect("sent");
    let mut response = String::new();
    socket.read_to_string(&mut response).expect("it answers and closes");
    response
}

/// The response to a GET.
pub fn get(address: &str, path: &str) -> String {
    ask(address, "GET", path)
}

/// Sends bytes and reads until the server ends the connection.
pub fn exchange(server: &Server, request: &str) -> String {
    let mut socket = connect(server);
    socket.write_all(request.as_bytes()).expect("sent");
    let mut answer = Vec::new();
    // What follows a refusal may be a reset, where the server has not read all of it.
    let _ = socket.read_to_end(&mut answer);
    String::from_utf8_lossy(&answer).into_owned()
}

fn connect(server: &Server) -> TcpStream {
    let socket = TcpStream::connect(&server.address).expect("it listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("an option of every socket");
    socket
}

fn curl(server: &Server, arguments: &[&str], path: &str) -> Output {
    let url = format!("http://{}{path}", server.address);
    let output = Command::new("curl").args(["-sS", "-m", "30"]).args(arguments).arg(url).output();
    output.expect("curl is there")
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Takes what is ready within a while.
fn take(server: &Server, queue: &str) -> String {
    let path = format!("/v1/queues/{queue}/take?max=10&ack=true&wait_ms=100");
    said(&curl(server, &["-X", "POST"], &path))
}

#[ignore = "needs curl"]
#[test]
fn both_versions_of_http_are_spoken_by_every_shard() {
    let server = Server::start(&["--shards", "2"]);
    for version in ["--http1.1", "--http2-prior-knowledge"].into_iter().flat_map(|it| [it; 2]) {
        let url = format!("http://{}/readyz", server.address);
        let output = Command::new("curl").args(["-sS", version, &url]).output();
        assert_eq!(said(&output.expect("curl is there")), "\"ready\"\n", "{version}");
    }
}

#[test]
fn a_first_request_in_single_bytes_is_understood() {
    let server = Server::start(&["--shards", "1"]);
    let mut socket = connect(&server);
    socket.set_nodelay(true).expect("an option of every socket");
    for byte in b"GET /healthz HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n" {
        socket.write_all(&[*byte]).expect("sent");
    }
    let mut answer = String::new();
    socket.read_to_string(&mut answer).expect("it answers and closes");
    assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with("\"alive\"\n"), "{answer}");
}

#[test]
fn who_has_said_all_still_gets_the_answer() {
    let server = Server::start(&["--shards", "2"]);
    server.client().declare("jobs", None).expect("declared");
    let mut socket = connect(&server);
    let request =
        "POST /v1/queues/jobs/messages HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\nhi";
    socket.write_all(request.as_bytes()).expect("sent");
    socket.shutdown(std::net::Shutdown::Write).expect("it is open");
    let mut answer = String::new();
    socket.read_to_string(&mut answer).expect("it answers and closes");
    assert!(answer.contains("\"count\":1"), "{answer}");
}

#[ignore = "needs curl"]
#[test]
fn who_goes_away_while_waiting_takes_nothing() {
    for version in ["--http1.1", "--http2-prior-knowledge"] {
        let server = Server::start(&["--shards", "2"]);
        for queue in ["a", "b", "c", "d"] {
            server.client().declare(queue, None).expect("declared");
            let path = format!("/v1/queues/{queue}/take?wait_ms=20000");
            let gone = curl(&server, &["-X", "POST", version, "-m", "0.3"], &path);
            assert_eq!(gone.status.code(), Some(28), "it has waited: {gone:?}");
            let put = curl(&server, &["-d", "hello"], &format!("/v1/queues/{queue}/messages"));
            assert!(put.status.success());
            let taken = take(&server, queue);
            assert!(taken.contains("\"deliveries\":1,\"payload\":\"hello\""), "{taken}");
        }
    }
}

#[ignore = "needs curl"]
#[test]
fn a_take_that_waits_gets_what_comes() {
    let server = Server::start(&["--shards", "2"]);
    for queue in ["a", "b", "c", "d"] {
        server.client().declare(queue, None).expect("declared");
        std::thread::scope(|scope| {
            let path = format!("/v1/queues/{queue}/take?wait_ms=20000");
            let server = &server;
            let taker = scope.spawn(move || said(&curl(server, &["-X", "POST"], &path)));
            std::thread::sleep(Duration::from_millis(50));
            curl(server, &["-d", "hello"], &format!("/v1/queues/{queue}/messages"));
            assert!(taker.join().expect("it ends").contains("\"payload\":\"hello\""));
        });
    }
}

#[ignore = "needs curl"]
#[test]
fn a_token_is_asked_for_and_web_pages_are_refused() {
    let server = Server::start(&["--shards", "1", "--token", "sesame"]);
    let status = |arguments: &[&str]| {
        let all = [&["-X", "PUT", "-o", "/dev/null", "-w", "%{http_code}"], arguments].concat();
        said(&curl(&server, &all, "/v1/queues/jobs"))
    };
    assert_eq!(status(&[]), "401");
    assert_eq!(status(&["-H", "authorization: Bearer sesam"]), "401");
    assert_eq!(status(&["-H", "authorization: Bearer sesame"]), "201");
    let page = ["-H", "authorization: Bearer sesame", "-H", "origin: http://example.org"];
    assert_eq!(status(&page), "401");
    assert_eq!(said(&curl(&server, &[], "/healthz")), "\"alive\"\n");
}

#[test]
fn a_request_that_cannot_be_read_gets_a_sentence() {
    let server = Server::start(&["--shards", "1"]);
    let good = "GET /healthz HTTP/1.1\r\nhost: a\r\n";
    for (request, status, words) in [
        ("GET /v1/queues/my jobs HTTP/1.1\r\n".to_owned(), 400, "cannot be read as HTTP/1.1"),
        (format!("{good}my name: 1\r\n"), 400, "invalid HTTP header"),
        (format!("{good}content-length: few\r\n"), 400, "invalid content-length"),
        (format!("{good}{}", "name: 1\r\n".repeat(70)), 431, "more than 64 headers"),
        (format!("{good}cookie: {}\r\n", "x".repeat(20_000)), 431, "more than 16 KiB"),
    ] {
        // The response to an earlier request stays as it is.
        let both = exchange(&server, &format!("{good}\r\n{request}\r\n"));
        let (_, second) = both.split_once("\"alive\"\n").expect(&both);
        let (head, body) = second.split_once("\r\n\r\n").expect(&both);
        assert!(head.starts_with(&format!("HTTP/1.1 {status} ")), "{both}");
        assert!(head.contains(&format!("content-length: {}\r\n", body.len())), "{both}");
        let problem: serde_json::Value = serde_json::from_str(body).expect(&both);
        assert!(problem["detail"].as_str().is_some_and(|it| it.contains(words)), "{both}");
    }
}

#[ignore = "needs curl"]
#[test]
fn what_is_too_large_is_refused_with_its_status() {
    let server = Server::start(&["--shards", "1", "--message-bytes-max", "4MiB"]);
    server.client().declare("jobs", None).expect("declared");
    let head = "POST /v1/queues/jobs/messages HTTP/1.1\r\nhost: a\r\nconnection: close\r\n";
    let long = exchange(&server, &format!("{head}content-length: 5000000\r\n\r\n"));
    assert!(long.starts_with("HTTP/1.1 413"), "{long}");
    let headers = format!("{head}bomb: {}\r\n\r\n", "x".repeat(100_000));
    let refused = exchange(&server, &headers);
    assert!(refused.starts_with("HTTP/1.1 431"), "{refused}");
    let lines = (0..1000).map(|number| format!("h{number}: x\r\n")).collect::<String>();
    let refused = exchange(&server, &format!("{head}{lines}\r\n"));
    assert!(refused.starts_with("HTTP/1.1 431"), "{refused}");
    let garbled = exchange(&server, "GET ?? HTTP/7\r\n\r\n");
    assert!(garbled.starts_with("HTTP/1.1 400"), "{garbled}");
    assert_eq!(said(&curl(&server, &[], "/healthz")), "\"alive\"\n");
}

#[ignore = "needs curl"]
#[test]
fn mistakes_are_refused_and_end_no_connection() {
    let server = Server::start(&["--shards", "1"]);
    server.client().declare("jobs", None).expect("declared");
    let every_other = (0..4096).step_by(2).map(|at| at.to_string()).collect::<Vec<_>>().join(",");
    let past = format!(r#"{{"lease": "1-1", "messages": [{}]}}"#, u32::MAX);
    for (path, body) in [
        ("messages", r#"{"payload": "a", "key": ""}"#),
        ("messages", r#"{"payload": "a", "headers": {"": "x"}}"#),
        ("messages", r#"{"payload": "a", "delay_ms": 1, "at_ms": 1}"#),
        ("messages", r#"{"payload": "a", "priority": 9}"#),
        ("messages", "nothing"),
        ("ack", &past),
        ("ack", &format!(r#"{{"lease": "1-1", "messages": [{every_other},4097]}}"#)),
        ("take?max=9999", ""),
    ] {
        let url = format!("http://{}/v1/queues/jobs/{path}", server.address);
        let health = format!("http://{}/healthz", server.address);
        let said_how = ["-o", "/dev/null", "-w", "%{http_code} %{num_connects} "];
        let mut command = Command::new("curl");
        command.args(["-sS", "-H", "content-type: application/json", "-d", body]).args(said_how);
        let output = command.arg(&url).args(["--next", "-sS"]).args(said_how).arg(&health).output();
        assert_eq!(said(&output.expect("curl is there")), "400 1 200 0 ", "{path} {body}");
    }
}

#[test]
fn who_is_too_slow_is_told_so() {
    let server = Server::start(&["--shards", "1", "--frame-timeout", "300ms"]);
    server.client().declare("jobs", None).expect("declared");
    let head = "POST /v1/queues/jobs/messages HTTP/1.1\r\nhost: a\r\nconnection: close\r\n";
    let body = exchange(&server, &format!("{head}content-length: 50\r\n\r\nhalf"));
    assert!(body.starts_with("HTTP/1.1 408"), "{body}");
    let started = Instant::now();
    // Without a whole request there is nothing to answer.
    let headers = exchange(&server, head);
    assert!(started.elapsed() < PATIENCE, "it was left open: {headers}");
}

#[ignore = "needs curl"]
#[test]
fn a_drain_serves_takes_and_tells_the_rest() {
    let server = Server::start(&["--shards", "1", "--drain", "20s"]);
    server.client().declare("jobs", None).expect("declared");
    curl(&server, &["-d", "hello"], "/v1/queues/jobs/messages");
    let [mut socket, mut producer] = [(); 2].map(|()| connect(&server));
    let ask_on = |socket: &mut TcpStream, request: &str| {
        let request = format!("{request} HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n\r\n");
        socket.write_all(request.as_bytes()).expect("sent");
        let mut answer = String::new();
        while !answer.ends_with('\n') || answer.ends_with("\r\n") {
            let mut bytes = [0; 4096];
            let count = socket.read(&mut bytes).expect("it answers");
            assert!(count > 0, "it closed after {answer}");
            answer.push_str(&String::from_utf8_lossy(&bytes[..count]));
        }
        answer
    };
    for it in [&mut socket, &mut producer] {
        assert!(ask_on(it, "GET /readyz").contains("\"ready\""));
    }
    server.signal("TERM");
    within("the server drains", PATIENCE, || !get(&server.address, "/readyz").contains("200 OK"));
    let refusal = ask_on(&mut producer, "POST /v1/queues/jobs/messages");
    assert!(refusal.contains("503 Service Unavailable"), "{refusal}");
    assert!(refusal.contains("connection: close"), "a retry can reach another host: {refusal}");
    let taken = ask_on(&mut socket, "POST /v1/queues/jobs/take?ack=true");
    assert!(taken.contains("\"payload\":\"hello\""), "{taken}");
    let (status, said) = server.ended();
    assert!(status.success() && said.contains("every queue is empty"), "{said}");
    let mut rest = Vec::new();
    assert_eq!(socket.read_to_end(&mut rest).unwrap_or(0), 0, "it closes without a word");
}

#[ignore = "needs curl"]
#[test]
fn an_old_name_leads_nowhere_from_the_moment_it_is_old() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    // The shards get connections in turn.
    let shards = [&server.address; 2];
    let put = |address: &str, queue: &str| {
        let url = format!("http://{address}/v1/queues/{queue}/messages");
        let how = ["-sS", "-d", "x", "-o", "/dev/null", "-w", "%{http_code}"];
        said(&Command::new("curl").args(how).arg(url).output().expect("curl is there"))
    };
    for old in ["a", "b", "c", "d"] {
        let queue = client.declare(old, None).expect("declared");
        // Now every shard knows the name.
        shards.iter().for_each(|shard| assert_eq!(put(shard, old), "200"));
        // A queue stays on its shard, where only some names belong.
        let mut names = (0..).map(|number| format!("{old}-{number}"));
        let new = names.find(|name| client.rename(queue, name).is_ok()).expect("one of them");
        for shard in &shards {
            assert_eq!((put(shard, old), put(shard, &new)), ("404".to_owned(), "200".to_owned()));
        }
        client.declare(old, None).expect("the name is free");
        shards.iter().for_each(|shard| assert_eq!(put(shard, old), "200"));
        let all = TakeOptions { messages_max: 10, ..TakeOptions::default() };
        assert_eq!(client.take(queue, &all).expect("taken").count(), 4, "before and after");
    }
}
