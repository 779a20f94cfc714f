//! The client against a real plane in this process, or a stand-in for one, over real sockets.

mod admin;
mod bodies;
mod conformance;
mod consumers;
mod dropping;
mod exchange;
mod grpc;
mod messages;
mod movement;
mod packages;
mod producers;
mod requests;
mod restarts;
mod sharing;
mod subscriptions;
mod timeouts;
#[path = "../../../../tests/common/waiting.rs"]
mod waiting;
mod working;

use std::time::Duration;

use ringway_client::{Client, Code, Error, Options, QueueId, TakeOptions, Taken};
use ringway_shards::plane::{Plane, PlaneConfig};

/// A plane of two shards, and a client.
fn served() -> (Plane, Client) {
    let config = PlaneConfig { shards: 2, ..PlaneConfig::default() };
    let plane = Plane::start(config).expect("this host can");
    let client = connect(&plane);
    (plane, client)
}

fn connect(plane: &Plane) -> Client {
    Client::connect(&plane.address().to_string(), &Options::default()).expect("it listens")
}

/// A name that belongs to another shard than `queue`.
fn name_elsewhere(queue: QueueId) -> String {
    name_on("elsewhere", 1 - queue.partition())
}

/// A name that belongs to the shard of `queue`.
fn name_here(queue: QueueId) -> String {
    name_on("here", queue.partition())
}

fn name_on(stem: &str, shard: usize) -> String {
    let mut names = (0..).map(|number| format!("{stem}-{number}"));
    let found = names.find(|name| ringway_protocol::name::partition_of(name, 2) == shard);
    found.expect("two shards share the names")
}

/// Takes up to a hundred messages without waiting.
fn take(client: &Client, queue: QueueId) -> Taken {
    take_within(client, queue, Duration::ZERO)
}

fn take_within(client: &Client, queue: QueueId, wait: Duration) -> Taken {
    let options = TakeOptions { messages_max: 100, wait, ..TakeOptions::default() };
    client.take(queue, &options).expect("the queue is there")
}

/// The payloads as text.
fn texts(taken: &Taken) -> Vec<String> {
    let text = |payload: &[u8]| String::from_utf8(payload.to_vec()).expect("tests put text");
    taken.messages().map(|message| text(message.record.payload)).collect()
}

/// The code of a refusal.
fn refusal<T: std::fmt::Debug>(result: Result<T, Error>) -> Code {
    let error = result.expect_err("it is refused");
    error.code().unwrap_or_else(|| panic!("{error} has no code"))
}
