//! The client over real sockets: requests and refusals, and with scripted peers also goodbyes,
//! silence, and replies that are split at every byte.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use ringway_client::{
    Client, Code, Error, FullPolicy, LeaseId, Options, Pipeline, QueueId, QueueOptions, Range,
    Reply, Request, TakeOptions,
};
use ringway_protocol::Rejection;
use ringway_protocol::Tag;
use ringway_protocol::frame::{self, HEADER_BYTES, Header, Kind};
use ringway_protocol::greeting::{VERSION, Welcome};
use ringway_protocol::limits::FRAME_BYTES_MAX;
use ringway_protocol::reply;
use ringway_shards::plane::{Plane, PlaneConfig};

fn served(config: PlaneConfig) -> (Plane, String) {
    let plane = Plane::start(config).expect("this host can");
    let address = plane.address().to_string();
    (plane, address)
}

fn client(shards: usize) -> (Plane, Client) {
    let (plane, address) = served(PlaneConfig { shards, ..PlaneConfig::default() });
    (plane, Client::connect(&address, &Options::default()).expect("it listens"))
}

#[test]
fn a_message_goes_in_and_comes_out_once() {
    let (_plane, client) = client(1);
    let queue = client.declare("orders", None).unwrap();
    assert_eq!(client.declare_new("orders", None).unwrap(), (queue, false));
    assert_eq!(client.open("orders").unwrap(), queue);
    let placed = client.put(queue, &["one", "two", "three"]).unwrap();
    assert_eq!((placed.first_sequence, placed.count), (0, 3));
    assert_eq!(client.stat_queue(queue).unwrap().get(0, "ready"), 3);

    let taken = client.take(queue, &TakeOptions { messages_max: 2, ..Default::default() }).unwrap();
    let messages: Vec<_> =
        taken.messages().map(|message| (message.sequence, message.record.payload)).collect();
    assert_eq!(messages, [(0, b"one".as_slice()), (1, b"two")]);
    assert_eq!(client.ack(&taken, &[taken.all()]).unwrap().settled, 2);
    let again = client.ack(&taken, &[taken.all()]).unwrap_err();
    assert_eq!(again.code(), Some(Code::Stale));
    assert_eq!(again.allow_late().unwrap().stale, 2, "repeating is harmless");

    assert_eq!(client.purge(queue).unwrap(), 1);
    assert!(client.take(queue, &TakeOptions::default()).unwrap().is_empty());
    assert_eq!(client.delete(queue).unwrap(), 0);
    client.ping().unwrap();
    assert_eq!(client.echo(&[7; 300_000]).unwrap(), [7; 300_000]);
    assert_eq!(client.stat_plane().unwrap().len(), 1);
}

#[test]
fn a_listing_is_read_to_its_last_page() {
    let (_plane, client) = client(3);
    for number in 0..7 {
        client.declare(&format!("q{number}"), None).unwrap();
    }
    let mut names = Vec::from_iter(client.list("").unwrap().into_iter().map(|entry| entry.name));
    names.sort();
    assert_eq!(names, ["q0", "q1", "q2", "q3", "q4", "q5", "q6"]);
}

#[test]
fn a_refusal_is_an_answer_and_the_connection_lives() {
    let (_plane, client) = client(1);
    let error = client.open("nowhere").unwrap_err();
    assert!(matches!(error, Error::Refused { code: Code::NoSuchQueue, .. }));
    assert!(!error.ends_connection() && !error.fate_unknown());
    assert!(error.to_string().contains("declare the queue"), "it says what to do: {error}");

    let small =
        QueueOptions { messages_max: 1, full_policy: FullPolicy::Reject, ..Default::default() };
    let queue = client.declare("small", Some(small)).unwrap();
    client.put(queue, &["a"]).unwrap();
    let full = client.put(queue, &["b"]).unwrap_err();
    assert!(matches!(full, Error::Refused { code: Code::QueueFull, .. }));
    let conflict = client.declare("small", Some(QueueOptions::default())).unwrap_err();
    assert!(matches!(conflict, Error::Refused { code: Code::Conflict, .. }));
    client.ping().unwrap();
}

#[test]
fn what_breaks_a_limit_is_not_sent() {
    let (_plane, client) = client(1);
    let queue = client.declare("q", None).unwrap();
    let errors = [
        client.declare("no spaces", None).unwrap_err(),
        client.open("").unwrap_err(),
        client.put(queue, &[vec![0; 70_000]]).unwrap_err(),
        client.put(queue, &[""; 0]).unwrap_err(),
    ];
    for error in errors {
        assert!(matches!(error, Error::Invalid(_)), "{error}");
        assert!(!error.ends_connection() && !error.fate_unknown());
    }
    client.ping().unwrap();
}

#[test]
fn a_wrong_token_says_so_and_ends_the_connection() {
    let (_plane, address) =
        served(PlaneConfig { shards: 1, token: b"secret".to_vec(), ..PlaneConfig::default() });
    let error = Client::connect(&address, &Options::default()).unwrap_err();
    assert!(matches!(error, Error::Refused { code: Code::Unauthorized, .. }), "{error}");
    let options = Options { token: "secret".into(), ..Default::default() };
    Client::connect(&address, &options).unwrap().ping().unwrap();
}

#[test]
fn a_refused_connection_names_the_address() {
    // No server can listen at the port of a client.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let free = client.local_addr().unwrap().to_string();
    let error = Client::connect(&free, &Options::default()).unwrap_err();
    assert!(matches!(&error, Error::Connect { address, .. } if *address == free), "{error}");
}

/// A peer that greets, then answers the first request with what `script` does to the socket.
fn peer(script: impl FnOnce(&mut TcpStream, Header) + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        let (mut stream, header) = first_request(&listener);
        script(&mut stream, header);
    });
    address
}

fn first_request(listener: &TcpListener) -> (TcpStream, Header) {
    let mut stream = greeted(listener, VERSION);
    let header = next_request(&mut stream);
    (stream, header)
}

fn greeted(listener: &TcpListener, version: u16) -> TcpStream {
    let (mut stream, _) = listener.accept().unwrap();
    stream.set_nodelay(true).unwrap();
    let header = next_request(&mut stream);
    let mut out = Vec::new();
    let reply = Header::reply(Kind::Greet, Code::Ok, 0, header.request);
    let welcome = Welcome {
        version,
        frame_bytes_max: FRAME_BYTES_MAX as u32,
        payload_bytes_max: 64 << 10,
        take_messages_max: 4096,
        requests_in_flight_max: 1024,
        wait_bytes_max: 4 << 20,
        heartbeat_ms: 15_000,
        shards: 1,
        partitions: vec![0],
        ..Welcome::default()
    };
    frame::write(&mut out, reply, |out| welcome.encode(out));
    stream.write_all(&out).unwrap();
    stream
}

#[test]
fn a_server_that_is_too_old_is_named() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let _server = std::thread::spawn(move || greeted(&listener, VERSION - 1));
    let error = Client::connect(&address, &Options::default()).unwrap_err();
    assert!(error.to_string().contains("older than 0.2.0: upgrade it"), "{error}");
}

fn next_request(stream: &mut TcpStream) -> Header {
    let mut head = [0; HEADER_BYTES];
    stream.read_exact(&mut head).unwrap();
    let header = Header::decode(&head);
    let mut body = vec![0; header.length as usize];
    stream.read_exact(&mut body).unwrap();
    header
}

fn open_reply(header: Header) -> Vec<u8> {
    let mut out = Vec::new();
    reply::number(&mut out, Kind::Open, Tag::new(0, header.request), 1 << 32);
    out
}

#[test]
fn a_reply_may_arrive_cut_at_any_byte() {
    for cut in 1..24 {
        let address = peer(move |stream, header| {
            let bytes = open_reply(header);
            stream.write_all(&bytes[..cut]).unwrap();
            std::thread::sleep(Duration::from_millis(3));
            stream.write_all(&bytes[cut..]).unwrap();
            let _ = stream.read(&mut [0]);
        });
        let client = Client::connect(&address, &Options::default()).unwrap();
        assert_eq!(client.open("q").unwrap(), QueueId::new(1, 0, 0), "cut at {cut}");
    }
}

/// The error of a purge, which is never repeated, with a peer that runs `script`.
fn purge_at(script: impl FnOnce(&mut TcpStream, Header) + Send + 'static) -> Error {
    let options = Options { reply_timeout: Duration::from_millis(300), ..Default::default() };
    let client = Client::connect(&peer(script), &options).unwrap();
    let error = client.purge(QueueId::new(1, 0, 0)).unwrap_err();
    assert!(error.fate_unknown(), "{error}");
    error
}

/// A full queue answers a put when there is room. This may take much longer than the reply timeout
/// of other requests.
#[test]
fn a_put_may_be_held_longer_than_a_reply_may_take() {
    let late = |stream: &mut TcpStream, header: Header| {
        std::thread::sleep(Duration::from_millis(300));
        let mut out = Vec::new();
        let full = Rejection::new(Code::QueueFull, "the queue is full");
        reply::refused(&mut out, Kind::Put, header.tag(), full);
        stream.write_all(&out).unwrap();
    };
    let options = Options { reply_timeout: Duration::from_millis(200), ..Default::default() };
    let client = Client::connect(&peer(late), &options).unwrap();
    let error = client.put(QueueId::new(1, 0, 0), &["x"]).unwrap_err();
    assert_eq!(error.code(), Some(Code::QueueFull), "{error}");
    let impatient = Options { held_timeout: Duration::ZERO, ..options };
    let client = Client::connect(&peer(late), &impatient).unwrap();
    let error = client.put(QueueId::new(1, 0, 0), &["x"]).unwrap_err();
    assert!(matches!(error, Error::Timeout { .. }), "{error}");
}

#[test]
fn each_end_of_a_connection_has_its_own_error() {
    let error = purge_at(|stream, _| {
        let mut out = Vec::new();
        let why = Rejection::new(Code::TooSlow, "a frame took more than 10 s");
        reply::refused(&mut out, Kind::Goodbye, Tag::new(0, 0), why);
        stream.write_all(&out).unwrap();
    });
    assert!(matches!(error, Error::Goodbye { code: Code::TooSlow, .. }), "{error}");
    let error = purge_at(|stream, _| stream.shutdown(Shutdown::Both).unwrap());
    assert!(matches!(error, Error::Closed), "{error}");
    let error = purge_at(|stream, header| stream.write_all(&purge_reply(header)[..20]).unwrap());
    assert!(matches!(error, Error::Closed), "cut off in a frame: {error}");
    let error = purge_at(|stream, header| {
        stream.write_all(&purge_reply(Header { request: header.request + 1, ..header })).unwrap();
    });
    assert!(matches!(error, Error::Protocol(_)), "another request's reply: {error}");
    let error = purge_at(|stream, _| stream.write_all(&[0xff; 64]).unwrap());
    assert!(matches!(error, Error::Protocol(_)), "no frame at all: {error}");
}

#[test]
fn a_refused_repeat_leaves_the_result_of_an_acknowledgement_unknown() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let client = Client::new(&listener.local_addr().unwrap().to_string(), &Options::default());
    std::thread::spawn(move || {
        drop(first_request(&listener));
        let (mut stream, mut header) = first_request(&listener);
        for is_last in [false, true] {
            let (mut out, why) = (Vec::new(), Rejection::new(Code::Draining, "no majority"));
            reply::refused(&mut out, Kind::Ack, Tag::new(0, header.request), why);
            stream.write_all(&out).unwrap();
            if !is_last {
                header = next_request(&mut stream);
            }
        }
        let _ = stream.read(&mut [0]);
    });
    for is_repeated in [true, false] {
        let all = [Range { first: 0, count: 1 }];
        let error = client.ack_lease(QueueId::new(1, 0, 0), LeaseId(1), &all).unwrap_err();
        assert_eq!((error.code(), error.fate_unknown()), (Some(Code::Draining), is_repeated));
    }
}

fn purge_reply(header: Header) -> Vec<u8> {
    let mut out = Vec::new();
    reply::number(&mut out, Kind::Purge, Tag::new(0, header.request), 7);
    out
}

/// The first caller has given up when its reply arrives. The next request still gets its own reply.
#[test]
fn a_late_reply_is_dropped() {
    let late = |stream: &mut TcpStream, header: Header| {
        let next = next_request(stream);
        stream.write_all(&purge_reply(header)).unwrap();
        let mut out = Vec::new();
        reply::number(&mut out, Kind::Purge, Tag::new(0, next.request), 8);
        stream.write_all(&out).unwrap();
        let _ = stream.read(&mut [0]);
    };
    let options = Options { reply_timeout: Duration::from_millis(200), ..Default::default() };
    let client = Client::connect(&peer(late), &options).unwrap();
    let error = client.purge(QueueId::new(1, 0, 0)).unwrap_err();
    assert!(matches!(error, Error::Timeout { .. }) && error.fate_unknown(), "{error}");
    assert_eq!(client.purge(QueueId::new(1, 0, 0)).unwrap(), 8);
}

/// A ping detects a server that has stopped answering, long before the reply timeout.
#[test]
fn silence_ends_a_connection_after_two_heartbeats() {
    let options = Options { heartbeat: Duration::from_millis(100), ..Default::default() };
    let silent = |stream: &mut TcpStream, _| {
        assert_eq!(next_request(stream).kind, Kind::Ping as u8);
        let _ = stream.read(&mut [0]);
    };
    let client = Client::connect(&peer(silent), &options).unwrap();
    let started = Instant::now();
    let error = client.purge(QueueId::new(1, 0, 0)).unwrap_err();
    assert!(matches!(error, Error::Silent { .. }) && error.fate_unknown(), "{error}");
    assert!(started.elapsed() >= Duration::from_millis(200));
}

/// Other protocols on the port are detected within the time to connect.
#[test]
fn a_server_of_another_protocol_is_detected() {
    let other_server = |answer: &'static [u8]| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let _ = stream.read(&mut [0; 256]);
                let _ = stream.write_all(answer);
                let _ = stream.read(&mut [0; 256]);
            }
        });
        let options = Options { connect_timeout: Duration::from_millis(300), ..Default::default() };
        let error = Client::connect(&address, &options).unwrap_err();
        assert!(!error.fate_unknown(), "{error}");
        error
    };
    for (answer, shown) in [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n".as_slice(), "HTTP/1.1 400"),
        (b"-ERR unknown command\r\n", "-ERR unknown"),
        (b"ok", "ok"),
    ] {
        let error = other_server(answer);
        assert!(matches!(&error, Error::NotRingway { answer, .. } if answer.contains(shown)));
    }
    assert!(matches!(other_server(b""), Error::NoGreeting { .. }));
}

#[test]
fn a_pipeline_answers_everything_it_was_asked() {
    let (_plane, address) = served(PlaneConfig { shards: 1, ..PlaneConfig::default() });
    for blocking in [false, true] {
        let mut pipeline = Pipeline::connect(&address, &Options::default()).unwrap();
        let body = vec![9; 20_000];
        // 20 MB in flight: more than the sockets hold, so partial writes must be continued.
        for number in 0..1000 {
            pipeline.outbox().request(&Request::Echo(&body), number);
        }
        let mut next = 0;
        while next < 1000 {
            pipeline.flush().unwrap();
            let _ =
                if blocking { pipeline.receive_blocking() } else { pipeline.receive() }.unwrap();
            pipeline
                .replies(|frame, _| {
                    assert_eq!(frame.header.request, next);
                    assert_eq!(Reply::decode(frame), Ok(Reply::Echo(&body)));
                    next += 1;
                })
                .unwrap();
        }
    }
}
