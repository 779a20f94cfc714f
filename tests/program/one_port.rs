//! Clients reach each shard through the main port, and only the shards of the right server.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use ringway_client::{Client, Options, Pipeline, Request};
use ringway_protocol::greeting::{Greet, Welcome, stream_for};
use ringway_shards::machine::deafness::drop_arriving_packets;

use crate::command::{Server, free_address, run};
use crate::waiting::until;

/// Waits until a round of puts to many queues passes no request between shards.
pub fn becomes_direct(client: &Client) {
    let queues = Vec::from_iter((0..24).map(|it| client.declare(&format!("q{it}"), None).unwrap()));
    let handoffs = || client.stat_plane().expect("it answers").sum("handoffs_out");
    // The figures themselves may need handoffs.
    let cost_of = |act: &dyn Fn()| {
        let before = handoffs();
        act();
        handoffs() - before
    };
    let put = || queues.iter().for_each(|queue| _ = client.put(*queue, &["x"]).expect("stored"));
    until("each put goes straight to its shard", || cost_of(&put) <= cost_of(&|| ()));
}

#[test]
fn a_client_reaches_twelve_shards_without_their_ports() {
    let server = Server::start(&["--shards=12", "--spin=0s"]);
    becomes_direct(&server.client());
}

#[test]
fn shortcuts_leave_half_of_the_connections_to_other_programs() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let users = folder.path().join("users.toml").display().to_string();
    let create =
        ["token", "create", "shop", "--administer=*", "--connections=6", "--users", &users];
    let token = run(&create).well().trim().to_owned();
    let options = Options { token, ..Options::default() };
    for (limit, flags) in [(6, ["--users", &users]), (8, ["--connections-max", "8"])] {
        let server = Server::start(&[&["--shards=8", "--spin=0s"], &flags[..]].concat());
        let client = Client::connect(&server.address, &options).expect("it greets");
        (0..64).for_each(|it| _ = client.declare(&format!("q{it}"), None).expect("declared"));
        // A refused shortcut counts for the server until it is closed.
        let mut others = Vec::new();
        until("the other half is free", || {
            others.extend(Pipeline::connect(&server.address, &options));
            others.len() == limit / 2
        });
    }
}

#[test]
fn requests_behind_a_greeting_follow_it_to_its_shard() {
    let server = Server::start(&["--shards=3", "--spin=0s"]);
    // The shards get new connections in turn, so each one is asked for from each other one.
    for (wanted, version_max) in (0..4).flat_map(|it| [(it, 6); 3]).chain([(1, 5); 3]) {
        let (mut socket, mut bytes) = (TcpStream::connect(&server.address).unwrap(), Vec::new());
        let greet = Greet { version_max, ..Greet::new(&[]) };
        Request::Greet(greet).encode(stream_for(Some(wanted)), 1, &mut bytes);
        Request::Echo(b"behind the greeting").encode(0, 2, &mut bytes);
        socket.write_all(&bytes).and_then(|()| socket.shutdown(Shutdown::Write)).expect("sent");
        bytes.clear();
        socket.read_to_end(&mut bytes).expect("it answers and closes");
        let length = u32::from_le_bytes(bytes[..4].try_into().unwrap()) as usize;
        let welcome = Welcome::decode(&bytes[16..][..length]).expect("a welcome");
        assert!(welcome.shard == wanted || wanted == 3 || version_max == 5, "{welcome:?}");
        assert!(bytes.ends_with(b"behind the greeting"));
    }
    let figures = server.client().stat_plane().expect("it answers");
    assert_eq!(figures.sum("connections_accepted"), 16, "a moved connection counts once");
}

#[test]
fn a_shortcut_to_another_server_is_not_used() {
    let (address, flags) = (free_address(), ["--shards=4", "--spin=0s"]);
    let start = || Server::start(&[&flags[..], &["--listen", &address]].concat());
    let first = start();
    let found = Pipeline::connect(&address, &Options::default()).expect("it greets");
    Pipeline::connect_to_shard(found.server(), 3, &Options::default()).expect("the same server");
    drop(first);
    let _second = start();
    let error = Pipeline::connect_to_shard(found.server(), 3, &Options::default()).unwrap_err();
    assert!(error.to_string().contains("another server"), "{error}");
}

#[test]
fn queues_are_restored_on_a_server_that_was_started_earlier() {
    let flags = ["--shards=2", "--spin=0s"];
    let standby = Server::start(&flags);
    let first = Server::start(&[&flags[..], &["--listen", &free_address()]].concat());
    let client = Client::connect(&proxy_to(&first.address, &standby.address), &Options::default());
    let client = client.expect("it greets");
    let queue = client.declare("jobs", None).expect("declared");
    drop(first);
    client.describe(queue).expect("it is restored");
    standby.client().open("jobs").expect("it is there");
}

#[test]
fn a_request_leaves_a_shortcut_that_loses_its_packets() {
    let (server, (tell, accepted)) = (Server::start(&["--shards=2", "--spin=0s"]), mpsc::channel());
    let proxy = watched_proxy_to(&server.address, &server.address, move |it| _ = tell.send(it));
    let (heartbeat, reply_timeout) = (Duration::from_secs(600), Duration::from_secs(60));
    let options = Options { heartbeat, reply_timeout, ..Options::default() };
    let client = Client::connect(&proxy, &options).expect("it greets");
    becomes_direct(&client);
    let shortcut = accepted.try_iter().nth(1).expect("a second connection");
    drop_arriving_packets(&shortcut).expect("any user may do this");
    becomes_direct(&client);
}

/// Returns an address that leads to the first server while that listens, and then to the standby.
pub fn proxy_to(first: &str, standby: &str) -> String {
    watched_proxy_to(first, standby, drop)
}

/// Like [`proxy_to`], and passes each connection of a client to `accepted`.
fn watched_proxy_to(
    first: &str,
    standby: &str,
    accepted: impl Fn(TcpStream) + Send + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let (first, standby) = (first.to_owned(), standby.to_owned());
    let carry = |from: &TcpStream, to: &TcpStream| {
        let [mut from, mut to] = [from, to].map(|it| it.try_clone().expect("a descriptor"));
        thread::spawn(move || {
            let _ = io::copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Both);
        });
    };
    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            if let Ok(far) = TcpStream::connect(&first).or_else(|_| TcpStream::connect(&standby)) {
                accepted(near.try_clone().expect("a descriptor"));
                carry(&near, &far);
                carry(&far, &near);
            }
        }
    });
    address
}
