//! Long messages over HTTP and gRPC: a response holds a piece of them, however slowly it is read.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use crate::command::Server;
use crate::http2::{
    END_HEADERS, END_STREAM, HEADERS, PATIENCE, Raw, WINDOW_UPDATE, call, frame, post,
};
use crate::waiting::reaches;

/// The longest message that there is.
const BYTES: usize = 16 << 20;
const PEERS: usize = 8;
/// What a connection may take of the server: two buffers of its own, and one between shards.
const BYTES_PER_PEER: u64 = 2 << 20;

/// Bytes of memory that the server uses.
fn memory_of(server: &Server) -> u64 {
    let statm = std::fs::read_to_string(format!("/proc/{}/statm", server.pid()));
    let pages = statm.expect("it runs").split(' ').nth(1).expect("a figure").parse::<u64>();
    pages.expect("a number") * rustix::param::page_size() as u64
}

/// Puts a message of so many bytes, which are text or not.
fn put(server: &Server, queue: &str, byte: u8) {
    let mut socket = TcpStream::connect(&server.address).expect("it listens");
    let head = format!("POST /v1/queues/{queue}/messages HTTP/1.1\r\nhost: a\r\n");
    let head = format!("{head}connection: close\r\ncontent-length: {BYTES}\r\n\r\n");
    socket.write_all(head.as_bytes()).expect("sent");
    socket.write_all(&vec![byte; BYTES]).expect("sent");
    let mut answer = String::new();
    socket.read_to_string(&mut answer).expect("it answers and closes");
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
}

/// Asks for a message and reads nothing of it. Dropped, the connection ends.
type Ask = fn(&Server) -> TcpStream;

fn by_http1(server: &Server) -> TcpStream {
    let mut socket = TcpStream::connect(&server.address).expect("it listens");
    let request = "POST /v1/queues/jobs/take HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n\r\n";
    socket.write_all(request.as_bytes()).expect("sent");
    socket
}

/// With as much room in the windows as there is.
fn over_http2(server: &Server, request: &[u8]) -> TcpStream {
    let mut raw = Raw::connect(server, &[0, 4, 0x7f, 0xff, 0xff, 0xff]);
    raw.send(&frame(WINDOW_UPDATE, 0, 0, &0x7fff_0000_u32.to_be_bytes()));
    raw.send(request);
    raw.0
}

fn by_http2(server: &Server) -> TcpStream {
    let request = frame(HEADERS, END_HEADERS | END_STREAM, 1, &post("/v1/queues/jobs/take"));
    over_http2(server, &request)
}

fn by_grpc(server: &Server) -> TcpStream {
    over_http2(server, &call(1, "/ringway.v1.QueueService/Take", &[], b"\x0a\x04jobs"))
}

fn leased(server: &Server) -> u64 {
    let client = server.client();
    let queue = client.open("jobs").expect("it is there");
    client.stat_queue(queue).expect("asked").get(0, "leased")
}

#[test]
fn who_does_not_read_long_messages_takes_little_memory_and_gives_them_back() {
    let server = Server::start(&["--shards", "2"]);
    server.client().declare("jobs", None).expect("declared");
    (0..PEERS).for_each(|number| put(&server, "jobs", [b'x', 0xff][number % 2]));
    let wait_for = |count: u64| reaches("the leased messages", PATIENCE, count, || leased(&server));
    for ask in [by_http1 as Ask, by_http2, by_grpc] {
        let before = memory_of(&server);
        let peers: Vec<_> = (0..PEERS).map(|_| ask(&server)).collect();
        wait_for(PEERS as u64);
        std::thread::sleep(Duration::from_millis(500));
        let grown = memory_of(&server).saturating_sub(before);
        assert!(grown < PEERS as u64 * BYTES_PER_PEER, "{grown} bytes for {PEERS} connections");
        drop(peers);
        wait_for(0);
    }
}

#[test]
fn a_long_message_comes_whole_however_it_is_read() {
    for byte in [b'x', 0xff] {
        // A server of its own, since the message before would return when its lease ends.
        let server = Server::start(&["--shards", "2"]);
        server.client().declare("jobs", None).expect("declared");
        put(&server, "jobs", byte);
        let mut socket = by_http1(&server);
        socket.set_read_timeout(Some(PATIENCE)).expect("an option of every socket");
        let (mut answer, mut piece) = (Vec::new(), vec![0; 1 << 20]);
        while !answer.ends_with(b"]}\n") {
            let count = socket.read(&mut piece).expect("it goes on");
            assert!(count > 0, "it ended after {} bytes", answer.len());
            answer.extend_from_slice(&piece[..count]);
        }
        let body = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n").expect("headers") + 4;
        let head = String::from_utf8_lossy(&answer[..body]).into_owned();
        let length = format!("content-length: {}\r\n", answer.len() - body);
        assert!(head.contains(&length), "{head} and not {length}");
        let document: serde_json::Value = serde_json::from_slice(&answer[body..]).expect("JSON");
        let message = &document["messages"][0];
        let (name, letter, count) = match byte {
            b'x' => ("payload", "x", BYTES),
            // Three bytes of ones are four slashes, and 16 MiB have one byte over.
            _ => ("payload_base64", "/", BYTES / 3 * 4 + 1),
        };
        let payload = message[name].as_str().expect("it has a payload");
        assert_eq!(payload.matches(letter).count(), count, "{name}");
    }
}
