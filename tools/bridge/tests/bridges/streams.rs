//! Logins, limits and several streams of NATS.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use async_nats::jetstream::stream;
use ringway_client::{Batch, Client, NewMessage, Options, REPLY_TO, TakeOptions};

use crate::faults::take_all;
use crate::nats::Nats;
use crate::servers::{Bridge, Server, free_address, until};

#[test]
fn a_login_works_in_every_form_and_is_never_shown() {
    let ringway = Server::ringway();
    let client = ringway.client();
    client.put(client.declare("orders", None).unwrap(), &["one"]).unwrap();
    let users = Server::nats_with("authorization { user: \"ü\", password: \"s3cret/,@:\" }");
    let tokens = Server::nats_with("authorization { token: \"s3cret/\" }");
    let (login, host) = ("%C3%BC:s3cret%2F%2C@:", &users.address);
    let down = free_address();
    let forms: [(String, &[&str]); 5] = [
        (format!("{login}@{host}"), &[]),
        (format!("{login}@{down},{host}"), &[]),
        (format!("{login}@{down},nats://{login}@{host}"), &[]),
        (host.clone(), &["--set", "user=ü", "--set", "password=s3cret/,@:"]),
        (format!("s3cret%2F@{}", tokens.address), &[]),
    ];
    for (number, (servers, more)) in forms.iter().enumerate() {
        let place = format!("nats-core://{servers}/out{number}");
        let bridge = Bridge::start(&ringway, "queue:orders", &place, more);
        bridge.wait_for(1);
        assert!(!format!("{}{}", bridge.log(), bridge.report()).contains("s3cret"));
    }
    let wrong = Bridge::start(&ringway, "queue:orders", &format!("nats://a:s3cret@{host}/x"), &[]);
    wrong.wait_for_error("authorization");
    assert!(!wrong.log().contains("s3cret"));
}

#[test]
fn a_known_job_id_stops_only_its_message_and_a_deleted_queue_stays_deleted() {
    let (ringway, server) = (Server::ringway(), Server::nats());
    let (nats, client) = (Nats::new(&server), ringway.client());
    nats.create("IN", "in");
    for payload in ["first", "other"] {
        nats.publish("in", payload, &[("ringway-id", "7")]);
    }
    nats.publish("in", "last", &[]);
    let place = format!("nats://{}/in", server.address);
    let bridge = Bridge::start(&ringway, &place, "queue:orders", &[]);
    bridge.wait_for(3);
    assert_eq!(take_all(&client, "orders", 2), ["first", "last"]);
    assert_eq!(take_all(&client, "orders.dead", 1), ["other"]);

    client.delete(client.open("orders").unwrap()).unwrap();
    nats.publish("in", "waits", &[]);
    until("it has connected again", || bridge.report().to_string().contains("was deleted"));
    assert!(client.open("orders").is_err());
    client.declare("orders", None).unwrap();
    assert_eq!(take_all(&client, "orders", 1), ["waits"]);
}

#[test]
fn a_reply_queue_without_permission_stops_only_its_message() {
    let ringway = Server::ringway_with(|program, folder| {
        let create = "token create bridge --put orders --administer orders --users users.toml";
        let made = Command::new(program).args(create.split(' ')).current_dir(folder).output();
        std::fs::write(folder.join("token"), made.unwrap().stdout).unwrap();
        vec!["--token=all".to_owned(), format!("--users={}/users.toml", folder.display())]
    });
    let server = Server::nats();
    let nats = Nats::new(&server);
    nats.create("IN", "in");
    nats.publish("in", "one", &[]);
    nats.publish("in", "call", &[(REPLY_TO, "answers")]);
    nats.publish("in", "two", &[]);
    let token = format!("--token-file={}/token", ringway.folder().display());
    let place = format!("nats://{}/in", server.address);
    let bridge = Bridge::start(&ringway, &place, "queue:orders", &[&token]);
    bridge.wait_for(3);
    let options = Options { token: "all".to_owned(), ..Options::default() };
    let client = Client::new(&ringway.address, &options);
    assert_eq!(take_all(&client, "orders", 2), ["one", "two"]);
    let dead = client.take(client.open("orders.dead").unwrap(), &TakeOptions::default()).unwrap();
    assert_eq!(dead.message(0).unwrap().header("ringway-source-reply-to"), Some(&b"answers"[..]));
}

#[test]
fn a_wildcard_reads_all_streams_also_later_ones() {
    let (ringway, server) = (Server::ringway(), Server::nats());
    let nats = Nats::new(&server);
    nats.create("A", "in.a.new");
    nats.create("B", "in.b.*");
    ["in.a.new", "in.b.new", "in.b.old"].iter().for_each(|it| nats.publish(it, it, &[]));
    let place = format!("nats://{}/in.*.new", server.address);
    let bridge = Bridge::start(&ringway, &place, "queue:orders", &[]);
    bridge.wait_for(2);
    nats.delete("A");
    nats.create("C", "in.c.>");
    nats.publish("in.c.new", "in.c.new", &[]);
    let mut all = take_all(&ringway.client(), "orders", 3);
    all.sort();
    assert_eq!(all, ["in.a.new", "in.b.new", "in.c.new"]);
}

#[test]
fn an_idle_stream_does_not_delay_a_message() {
    let (ringway, server) = (Server::ringway(), Server::nats());
    let nats = Nats::new(&server);
    nats.create("IN", "in");
    let bridge = Bridge::start(&ringway, &format!("nats://{}/in", server.address), "queue:a", &[]);
    nats.publish("in", "first", &[]);
    bridge.wait_for(1);
    // A busy host delays some messages, and a sleeping bridge each one.
    let mut count = 1;
    until("a message after a pause is copied within a second", || {
        std::thread::sleep(Duration::from_millis(5500));
        nats.publish("in", "next", &[]);
        let published = std::time::Instant::now();
        count += 1;
        bridge.wait_for(count);
        published.elapsed() < Duration::from_secs(1)
    });
}

#[test]
fn a_consumer_keeps_to_the_limits_of_the_server() {
    let ringway = Server::ringway();
    let server =
        Server::nats_with("jetstream { limits { max_ack_pending: 9, max_request_batch: 3 } }");
    let nats = Nats::new(&server);
    nats.create("IN", "in");
    let numbers: Vec<_> = (0..40).map(|number| number.to_string()).collect();
    numbers.iter().for_each(|number| nats.publish("in", number, &[]));
    let _bridge = Bridge::start(&ringway, &format!("nats://{}/in", server.address), "queue:a", &[]);
    assert_eq!(take_all(&ringway.client(), "a", 40), numbers);
}

#[test]
fn headers_that_are_not_text_are_copied_from_a_stream() {
    let (ringway, server) = (Server::ringway(), Server::nats());
    let nats = Nats::new(&server);
    nats.create("IN", "in");
    nats.publish("in", "before", &[]);
    let mut socket = TcpStream::connect(&server.address).unwrap();
    socket.write_all(b"CONNECT {\"headers\":true,\"verbose\":false}\r\nSUB done 1\r\n").unwrap();
    for line in [&b"city: K\xf6ln"[..], b"gr\xf6sse: 1", b"no colon"] {
        let headers = [b"NATS/1.0\r\n", line, b"\r\n\r\n"].concat();
        let start = format!("HPUB in done {} {}\r\n", headers.len(), headers.len() + 3);
        socket.write_all(&[start.as_bytes(), &headers, b"odd\r\n"].concat()).unwrap();
    }
    let lines = BufReader::new(&socket).lines().map(Result::unwrap);
    assert_eq!(lines.filter(|line| line.contains("\"seq\"")).take(3).count(), 3);
    nats.publish("in", "after", &[]);
    let bridge = Bridge::start(&ringway, &format!("nats://{}/in", server.address), "queue:a", &[]);
    let client = ringway.client();
    // A batch is not counted as copied if its connection ends before it is settled.
    until("all are copied", || {
        let groups = client.open("a").and_then(|queue| client.groups(queue));
        groups.is_ok_and(|all| all[0].figures.get(0, "ready") == 5) && bridge.report()["lag"] == 0
    });
    let options = TakeOptions { messages_max: 9, ..Default::default() };
    let taken = client.take(client.open("a").unwrap(), &options).unwrap();
    let value = |name| taken.messages().find_map(|it| it.header(name).map(<[u8]>::to_vec));
    assert_eq!(value("city").unwrap(), b"K\xf6ln");
    assert_eq!(value("gr%F6sse").unwrap(), b"1");
    assert_eq!(value("no colon").unwrap(), b"");
}

#[test]
fn a_message_that_is_too_long_for_nats_with_its_headers_becomes_a_dead_letter() {
    let (ringway, server) = (Server::ringway(), Server::nats_with("max_payload: 4096"));
    let nats = Nats::new(&server);
    nats.create("OUT", "out");
    let small = stream::Config {
        name: "SMALL".to_owned(),
        subjects: vec!["small".to_owned()],
        max_bytes: 2000,
        discard: stream::DiscardPolicy::New,
        ..stream::Config::default()
    };
    nats.runtime.block_on(nats.context.create_stream(small)).unwrap();
    let client = ringway.client();
    // The last queue cannot have dead letters.
    for (name, scheme, subject, bytes) in [
        ("a", "nats", "out", 4000),
        ("b", "nats-core", "core", 4000),
        ("c", "nats", "small", 3000),
        ("d.dead", "nats-core", "core", 4000),
    ] {
        let (mut batch, payload, value) = (Batch::default(), "x".repeat(bytes), "v".repeat(500));
        batch.add(&NewMessage::new(&payload).header("name", &value)).unwrap();
        batch.add(&NewMessage::new("next")).unwrap();
        client.put_batch(client.declare(name, None).unwrap(), &batch).unwrap();
        let place = format!("{scheme}://{}/{subject}", server.address);
        let bridge = Bridge::start(&ringway, &format!("queue:{name}"), &place, &[]);
        bridge.wait_for(2);
        assert_eq!(bridge.report()["rejected"], 1);
        if !name.ends_with(".dead") {
            assert_eq!(take_all(&client, &format!("{name}.dead"), 1), [payload]);
        }
    }
}
