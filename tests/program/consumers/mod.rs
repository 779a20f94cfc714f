//! Many consumers empty a backlog that a restart has left on disk, through each interface.
//!
//! `BACKLOG_MB` is its size, and `TAKEN` the number of messages in a take.

mod interfaces;

use std::collections::BTreeSet;
use std::time::Instant;

use ringway_client::{Client, QueueOptions};

use self::interfaces::{Crowd, go, grpc, http, python, rust, sqs};
use crate::cluster::Cluster;
use crate::command::{Server, setting};
use crate::http::get;
use crate::waiting::until;

/// Returns a payload of 1,000 bytes on average, which repeats its number.
fn payload(number: u64) -> String {
    format!("{number:08}").repeat(25 + number as usize % 201)
}

/// Returns the number of messages that it has put.
fn fill(client: &Client) -> u64 {
    let (bytes_max, dedup_ms, count) = (1 << 40, 600_000, 1_000 * setting("BACKLOG_MB", 1));
    let options = QueueOptions { bytes_max, dedup_ms, ..QueueOptions::default() };
    let queue = client.declare("backlog", Some(options)).expect("declared");
    for first in (0..count).step_by(500) {
        client.put(queue, &Vec::from_iter((first..first + 500).map(payload))).expect("put");
    }
    count
}

/// Runs the consumers until the queue is empty. Returns the number of deliveries, and the errors.
fn drain(crowd: Crowd, client: &Client, address: &str, count: u64) -> (u64, Vec<String>) {
    let (queue, began) = (client.open("backlog").expect("it is there"), Instant::now());
    let (mut numbers, mut errors) = (Vec::new(), Vec::new());
    until("the queue is empty", || {
        for consumer in crowd(address, setting("TAKEN", 1) as u32) {
            numbers.extend(consumer.numbers);
            errors.extend(consumer.error.inspect(|error| eprintln!("{error}")));
        }
        client.stat_queue(queue).expect("the server runs").get(0, "messages") == 0
    });
    println!("{count} messages in {:.1?}, {} errors", began.elapsed(), errors.len());
    let deliveries = numbers.len() as u64;
    assert!(BTreeSet::from_iter(numbers).into_iter().eq(0..count), "messages are missing");
    (deliveries, errors)
}

fn on_one_host(crowd: Crowd) {
    let data = tempfile::tempdir().expect("a temporary folder");
    let flags = ["--shards=2", "--spin=0s", "--data", data.path().to_str().expect("text")];
    let server = Server::start(&flags);
    let count = fill(&server.client());
    drop(server);
    let server = Server::start(&flags);
    assert_eq!(drain(crowd, &server.client(), &server.address, count), (count, Vec::new()));
}

/// A busy host can cause an election, which ends requests and repeats deliveries.
fn on_three_hosts(crowd: Crowd) {
    let mut cluster = Cluster::new(&[]);
    cluster.log_bytes = 64 << 20;
    cluster.grow_to(3);
    let count = fill(&cluster.client());
    (0..3).for_each(|host| cluster.kill(host));
    (0..3).for_each(|host| cluster.start(host));
    let address = |host: usize| &cluster.server(host % 3).address;
    let are_ready = || (0..3).all(|host| get(address(host), "/readyz").contains(" 200 "));
    until("all hosts are ready", are_ready);
    drain(crowd, &cluster.client(), address(cluster.leader() + 1), count);
    until("all hosts are still ready", are_ready);
}

macro_rules! tests {
    ($($(#[$needs:meta])? $crowd:ident),*) => {
        $(mod $crowd {
            $(#[$needs])?
            #[test]
            fn on_one_host() {
                super::on_one_host(super::$crowd);
            }

            $(#[$needs])?
            #[test]
            fn on_three_hosts() {
                super::on_three_hosts(super::$crowd);
            }
        })*
    };
}

tests! { rust, python, #[ignore = "needs Go"] go, http, grpc, sqs }
