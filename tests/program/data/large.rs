//! Queues that are larger than the memory of the server.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringway_client::{
    Batch, Client, GroupFlags, GroupId, NewMessage, Options, Outcome, QueuePatch, Start,
    TakeOptions,
};

use super::Data;
use crate::command::Server;
use crate::waiting::within;

/// The smallest memory budget, and messages that need three times as much.
const MEMORY: [&str; 4] = ["--shards", "1", "--memory", "64MiB"];
const MESSAGES: u32 = 12_000;
const BATCH: u32 = 30;
/// Each batch is followed by one long message, which is stored in another way.
const LONG_BYTES: usize = 100 << 10;

/// The payload of a message: its number, and as many bytes as it should have.
fn payload(number: u32) -> Vec<u8> {
    let bytes = if number.is_multiple_of(BATCH) { LONG_BYTES } else { 14 << 10 };
    let mut payload = number.to_le_bytes().repeat(bytes / 4);
    payload.extend(number.to_le_bytes());
    payload
}

fn connect(server: &Server) -> Client {
    Client::connect(&server.address, &Options::default()).expect("it serves")
}

/// Takes and acknowledges these messages, in their order.
fn take(client: &Client, numbers: std::ops::Range<u32>) {
    let queue = client.open("large").expect("it is stored");
    let (mut next, wait) = (numbers.start, Duration::from_secs(10));
    while next < numbers.end {
        let messages_max = (numbers.end - next).min(50);
        let taken = client.take(queue, &TakeOptions { messages_max, wait, ..Default::default() });
        let taken = taken.expect("takes are always served");
        for message in taken.messages() {
            let mut read = Vec::new();
            let mut body = client.read_body(&taken, &message);
            std::io::Read::read_to_end(&mut body, &mut read).expect("the whole message");
            assert!(read == payload(next), "message {next} has {} bytes", read.len());
            next += 1;
        }
        assert_eq!(client.ack(&taken, &[taken.all()]).expect("settled").settled, taken.count());
    }
}

#[test]
fn a_queue_may_be_larger_than_the_memory() {
    let data = Data::new();
    let server = data.serve(&MEMORY);
    let client = connect(&server);
    let queue = client.declare("large", None).expect("declared");
    for first in (0..MESSAGES).step_by(BATCH as usize) {
        let long = payload(first);
        let put = client.put_from(queue, &NewMessage::new(""), long.len() as u64, &long[..]);
        put.expect("a long message is accepted");
        let batch: Vec<_> = (first + 1..first + BATCH).map(payload).collect();
        client.put(queue, &batch).expect("a batch is accepted");
    }
    take(&client, 0..MESSAGES / 3);
    data.kill(server);
    let server = data.serve(&MEMORY);
    take(&connect(&server), MESSAGES / 3..MESSAGES);
}

#[test]
fn messages_with_keys_and_delays_are_kept_beyond_the_memory_for_each_group() {
    const COUNT: u32 = 6_000;
    let payload = |number: u32| number.to_le_bytes().repeat(4 << 10);
    let data = Data::new();
    let server = data.serve(&MEMORY);
    let client = connect(&server);
    let queue = client.declare("large", None).expect("declared");
    client.create_group(queue, "audit", Start::Earliest, GroupFlags::default()).expect("created");
    for first in (0..COUNT).step_by(BATCH as usize) {
        let mut batch = Batch::default();
        for number in first..first + BATCH {
            let message = NewMessage::new(payload(number));
            let message = match number % 3 {
                0 => message.key(format!("customer {}", number % 300)),
                1 => message.delay(Duration::from_millis((number % 7 * 100).into())),
                _ => message,
            };
            batch.add(&message).expect("a valid message");
        }
        client.put_batch(queue, &batch).expect("a batch is accepted");
    }
    data.kill(server);
    let server = data.serve(&MEMORY);
    let client = connect(&server);
    for group in [GroupId::DEFAULT, client.group(queue, "audit").expect("it is stored")] {
        let (mut seen, mut last_of_key) = (BTreeSet::new(), BTreeMap::new());
        let wait = Duration::from_secs(30);
        while seen.len() < COUNT as usize {
            let options = TakeOptions { messages_max: 50, wait, group, ..Default::default() };
            let taken = client.take(queue, &options).expect("takes are always served");
            assert!(!taken.is_empty(), "only {} messages are left", seen.len());
            for message in taken.messages() {
                let bytes = message.record.payload;
                let number = u32::from_le_bytes(*bytes.first_chunk().expect("a number"));
                assert!(bytes == payload(number) && seen.insert(number), "message {number}");
                let is_keyed = number.is_multiple_of(3);
                assert!(!is_keyed || last_of_key.insert(number % 300, number) < Some(number));
            }
            client.ack(&taken, &[taken.all()]).expect("settled");
        }
    }
}

#[test]
fn the_buffers_of_many_shards_do_not_keep_memory_short() {
    let data = Data::new();
    let server = data.serve(&["--shards=12", "--memory=64MiB", "--spin=0s"]);
    let (client, batch) = (server.client(), vec![[7; 4_000]; 60]);
    let queues = (0..40).map(|it| client.declare(&it.to_string(), None).expect("declared"));
    for queue in Vec::from_iter(queues).repeat(3) {
        within("a put is accepted", Duration::from_secs(30), || client.put(queue, &batch).is_ok());
    }
}

#[test]
fn the_results_of_many_queues_together_stay_within_the_memory() {
    let data = Data::new();
    let server = data.serve(&["--shards=1", "--memory=64MiB", "--spin=0s"]);
    let (client, tracked) = (server.client(), QueuePatch::new().with("track_ms", 3_600_000));
    let declare = |it: u32| client.declare_with(&it.to_string(), &tracked).expect("declared").0;
    let queues = Vec::from_iter((0..40).map(declare));
    queues.iter().for_each(|queue| _ = client.put(*queue, &["job"; 40]).expect("put"));
    let one = TakeOptions { messages_max: 1, ..TakeOptions::default() };
    for queue in queues.repeat(40) {
        let taken = client.take(queue, &one).expect("taken");
        client.finish(&taken, taken.all(), &Outcome::Done(&[7; 60_000])).expect("finished");
    }
    within("a put is accepted", Duration::from_secs(30), || client.put(queues[0], &["x"]).is_ok());
}
