//! Peers that speak HTTP/2 to do harm: each loses its own connection, and the others are served.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::command::Server;
use crate::http2::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, GOAWAY, HEADERS, PATIENCE, PING, RST_STREAM,
    Raw, SETTINGS, WINDOW_UPDATE, call, frame, header, post,
};
use crate::waiting::succeeds;

/// What a neighbour may wait for a reply while it is done, on a slow and busy machine.
const PUNCTUAL: Duration = Duration::from_secs(5);

/// Does something while a neighbour asks, who must hear.
fn beside_a_neighbour<T: Send>(server: &Server, work: impl FnOnce() -> T + Send) -> T {
    let neighbour = server.client();
    std::thread::scope(|scope| {
        let worker = scope.spawn(work);
        while !worker.is_finished() {
            let asked = Instant::now();
            neighbour.ping().expect("the neighbour is served");
            assert!(asked.elapsed() < PUNCTUAL, "it waited {:?}", asked.elapsed());
            std::thread::sleep(Duration::from_millis(1));
        }
        worker.join().expect("the work is done")
    })
}

/// Greets in HTTP/2, then writes these bytes again and again until the server ends the connection;
/// returns the kinds of the frames that came.
fn provoke(server: &Server, mut next: impl FnMut(u32) -> Vec<u8> + Send) -> Vec<u8> {
    let mut raw = Raw::connect(server, &[]);
    beside_a_neighbour(server, || {
        let deadline = Instant::now() + PATIENCE;
        let mut number = 0;
        while raw.0.write_all(&next(number)).is_ok() {
            assert!(Instant::now() < deadline, "it goes on after {number}");
            number += 1;
        }
    });
    std::iter::from_fn(|| Some(raw.next()?.kind)).collect()
}

/// Bytes of memory that the server uses.
fn memory_of(server: &Server) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid()));
    let status = status.expect("it runs");
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).expect("a figure");
    line.split_whitespace().nth(1).expect("a number").parse::<u64>().expect("a number") << 10
}

#[test]
fn streams_that_are_reset_at_once_end_the_connection() {
    let server = Server::start(&["--shards", "1"]);
    server.client().declare("jobs", None).expect("declared");
    let path = post("/v1/queues/jobs/take?wait_ms=60000");
    provoke(&server, |number| {
        let stream = 2 * number + 1;
        let begin = frame(HEADERS, END_HEADERS | END_STREAM, stream, &path);
        [begin, frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes())].concat()
    });
    // The messages that these requests waited for are left for other consumers.
    let client = server.client();
    let jobs = client.open("jobs").expect("it is there");
    client.put(jobs, &[b"hello"]).expect("put");
    let wanted = ringway_client::TakeOptions { wait: PUNCTUAL, ..Default::default() };
    let taken = client.take(jobs, &wanted).expect("taken");
    assert_eq!(taken.message(0).expect("a message").deliveries, 1);
}

#[test]
fn streams_that_the_server_is_made_to_reset_end_the_connection() {
    let server = Server::start(&["--shards", "1"]);
    server.client().declare("jobs", None).expect("declared");
    let path = post("/v1/queues/jobs/take?wait_ms=60000");
    provoke(&server, |number| {
        let stream = 2 * number + 1;
        let begin = frame(HEADERS, END_HEADERS | END_STREAM, stream, &path);
        // Room for nothing more is a mistake that ends the stream.
        [begin, frame(WINDOW_UPDATE, 0, stream, &[0; 4])].concat()
    });
}

#[test]
fn headers_without_an_end_end_the_connection() {
    let server = Server::start(&["--shards", "1"]);
    let name = [&[0, 1, b'x', 0x7f, 0x81, 0x7f][..], &[b'y'; 16_000]].concat();
    provoke(&server, |number| match number {
        0 => frame(HEADERS, 0, 1, &post("/healthz")),
        _ => frame(CONTINUATION, 0, 1, &name),
    });
}

#[test]
fn headers_that_are_few_bytes_and_much_text_take_no_memory() {
    let server = Server::start(&["--shards", "1"]);
    // A value of 4,000 bytes that both sides remember, then named by one byte 16,000 times.
    let long = [&[0x40, 1, b'x', 0x7f, 0xa1, 0x1e][..], &[b'y'; 4_000]].concat();
    let bomb = [post("/healthz"), vec![0xbe; 16_000]].concat();
    let before = memory_of(&server);
    let mut raw = Raw::connect(&server, &[]);
    beside_a_neighbour(&server, || {
        let first = [post("/healthz"), long].concat();
        let _ = raw.0.write_all(&frame(HEADERS, END_HEADERS | END_STREAM, 1, &first));
        for stream in (3..400).step_by(2) {
            // It may have ended the connection already.
            let _ = raw.0.write_all(&frame(HEADERS, END_HEADERS | END_STREAM, stream, &bomb));
        }
    });
    let grown = memory_of(&server).saturating_sub(before);
    assert!(grown < 32 << 20, "{grown} bytes for one connection");
}

#[test]
fn data_without_a_byte_ends_the_connection() {
    let server = Server::start(&["--shards", "1"]);
    server.client().declare("jobs", None).expect("declared");
    let empty = frame(DATA, 0, 1, &[]).repeat(100);
    let grpc = [
        post("/ringway.v1.IngestService/IngestStream"),
        header("content-type", "application/grpc"),
    ];
    for headers in [post("/v1/queues/jobs/messages"), grpc.concat()] {
        provoke(&server, |number| match number {
            0 => frame(HEADERS, END_HEADERS, 1, &headers),
            _ => empty.clone(),
        });
    }
}

#[test]
fn thousands_of_calls_whose_deadlines_are_over_at_once_leave_nothing_behind() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let queues = ["a", "b", "c", "d"].map(|name| client.declare(name, None).expect("declared"));
    let mut raw = Raw::connect(&server, &[]);
    let path = "/ringway.v1.QueueService/Take";
    let mut streams = (1..).step_by(2);
    beside_a_neighbour(&server, || {
        for round in 0..40 {
            for (name, stream) in b"abcd".repeat(50).into_iter().zip(streams.by_ref()) {
                // Queue, and a wait of a minute.
                let wanted = [0x0a, 1, name, 0x20, 0xe0, 0xd4, 3];
                let deadline = header("grpc-timeout", if round % 2 == 0 { "1n" } else { "900u" });
                raw.send(&call(stream, path, &deadline, &wanted));
            }
            raw.answered(200);
        }
    });
    // No take waits any more, so the next messages go to the next consumer.
    for (queue, name) in queues.into_iter().zip(*b"abcd") {
        client.put(queue, &[b"hello"]).expect("put");
        let stream = streams.next().expect("there are more");
        // It waits, since the end of the last calls may still be on its way to the other shard.
        raw.send(&call(stream, path, &[], &[0x0a, 1, name, 0x20, 0xe0, 0xd4, 3]));
        raw.answered(1);
        let taken = client.take(queue, &Default::default()).expect("asked");
        assert_eq!(taken.count(), 0, "the call has it");
    }
}

#[test]
fn who_has_room_for_nothing_holds_little_and_leaves_the_rest_to_others() {
    const MESSAGES: usize = 24;
    const BYTES: usize = 4 << 20;
    let server = Server::start(&["--shards", "1", "--frame-timeout", "1s"]);
    let client = server.client();
    let take = post("/v1/queues/take/take");
    let follow = [&[0x82][..], &post("/v1/queues/follow/messages")[1..]].concat();
    for (name, headers) in [("take", take), ("follow", follow)] {
        let queue = client.declare(name, None).expect("declared");
        for _ in 0..MESSAGES {
            put_long(&server, name, BYTES);
        }
        let before = memory_of(&server);
        // Streams begin with a window of nothing.
        let mut raw = Raw::connect(&server, &[0, 4, 0, 0, 0, 0]);
        let mut left = MESSAGES - (8 << 20) / BYTES;
        let deadline = Instant::now() + PATIENCE;
        beside_a_neighbour(&server, || {
            for stream in (1..).step_by(2).take(MESSAGES) {
                raw.send(&frame(HEADERS, END_HEADERS | END_STREAM, stream, &headers));
            }
            while left > 0 {
                assert!(Instant::now() < deadline, "{left} more do not come back");
                let taken = client.take(queue, &Default::default()).expect("taken");
                left -= taken.count() as usize;
                let grown = memory_of(&server).saturating_sub(before);
                assert!(grown < 48 << 20, "{grown} bytes for one connection");
                std::thread::sleep(Duration::from_millis(10));
            }
        });
    }
}

/// Puts a message of so many bytes.
fn put_long(server: &Server, queue: &str, bytes: usize) {
    let mut socket = TcpStream::connect(&server.address).expect("it listens");
    let head = format!("POST /v1/queues/{queue}/messages HTTP/1.1\r\nhost: a\r\n");
    let head = format!("{head}connection: close\r\ncontent-length: {bytes}\r\n\r\n");
    socket.write_all(head.as_bytes()).expect("sent");
    socket.write_all(&vec![b'x'; bytes]).expect("sent");
    let mut answer = String::new();
    socket.read_to_string(&mut answer).expect("it answers and closes");
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
}

#[test]
fn a_long_message_that_breaks_off_leaves_nothing_in_its_queue() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    // On this shard or the other, and given up by a reset or with the connection.
    for (name, is_reset) in [("a", true), ("b", true), ("c", true), ("a", false), ("b", false)] {
        let queue = client.declare(name, None).expect("declared");
        let held = || client.stat_queue(queue).expect("asked").get(0, "held_bytes");
        let mut raw = Raw::connect(&server, &[]);
        let headers =
            [post("/ringway.v1.IngestService/Ingest"), header("content-type", "application/grpc")];
        raw.send(&frame(HEADERS, END_HEADERS, 1, &headers.concat()));
        // A payload of 2 MiB in a message in a request, of which 48 KB come.
        let request = [&[0, 0, 0x20, 0, 13, 0x0a, 1], name.as_bytes()].concat();
        let message = b"\x12\x85\x80\x80\x01\x0a\x80\x80\x80\x01";
        let begin = [&request, &message[..], &[7; 16_000]].concat();
        raw.send(&frame(DATA, 0, 1, &begin));
        raw.send(&frame(DATA, 0, 1, &[7; 16_000]).repeat(2));
        let wait_for = |is_done: &dyn Fn() -> bool| {
            succeeds(&format!("the bytes that {name} holds"), PATIENCE, || {
                if is_done() { Ok(()) } else { Err(held()) }
            });
        };
        wait_for(&|| held() >= 48_000);
        assert!(held() < 100_000, "what has not come does not count");
        if is_reset {
            raw.send(&frame(RST_STREAM, 0, 1, &8_u32.to_be_bytes()));
        } else {
            drop(raw);
        }
        wait_for(&|| held() == 0);
    }
}

#[test]
fn who_asks_for_signs_of_life_and_reads_none_is_stopped() {
    let server = Server::start(&["--shards", "1", "--heartbeat", "1s"]);
    let many = frame(PING, 0, 0, &[7; 8]).repeat(1000);
    let kinds = provoke(&server, |_| many.clone());
    assert!(kinds.iter().all(|kind| [SETTINGS, PING, GOAWAY, WINDOW_UPDATE].contains(kind)));
}

#[test]
fn who_is_silent_stays_for_as_long_as_he_answers() {
    let server = Server::start(&["--shards", "1", "--heartbeat", "1s"]);
    let used = || {
        let mut raw = Raw::connect(&server, &[]);
        let get = [&[0x82][..], &post("/healthz")[1..]].concat();
        raw.send(&frame(HEADERS, END_HEADERS | END_STREAM, 1, &get));
        raw.answered(1);
        raw
    };
    let (mut gone, mut there) = (used(), used());
    let mut asked = 0;
    while asked < 4 {
        let heard = there.next().expect("he answers, so he stays");
        if heard.kind == PING && heard.flags & ACK == 0 {
            there.send(&frame(PING, ACK, 0, &heard.body));
            asked += 1;
        }
    }
    while gone.next().is_some() {}
}

#[test]
fn who_says_which_protocol_he_speaks_and_nothing_else_has_to_go() {
    let server = Server::start(&["--shards", "1", "--frame-timeout", "1s", "--http-idle", "2s"]);
    let settings = frame(SETTINGS, 0, 0, &[]);
    let greeting = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &settings[..]].concat();
    let sockets = [&b"PRI "[..], &greeting].map(|said| {
        let mut socket = TcpStream::connect(&server.address).expect("it listens");
        socket.set_read_timeout(Some(PATIENCE)).expect("an option of every socket");
        socket.write_all(said).expect("sent");
        socket
    });
    for mut socket in sockets {
        socket.read_to_end(&mut Vec::new()).expect("the server closes it");
    }
}
