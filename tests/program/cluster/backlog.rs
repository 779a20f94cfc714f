//! A backlog that is larger than the memory of the hosts.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read;
use std::time::Duration;

use ringway_client::{
    Batch, Client, GroupFlags, GroupId, NewMessage, QueueId, QueueOptions, Start, TakeOptions,
};

use super::{Cluster, until};
use crate::command::run;

/// Messages that need three times the memory of a host.
const MESSAGES: u32 = 12_000;
/// The first message of each batch is a long one.
const BATCH: u32 = 30;
const LOG_BYTES: u64 = 2 << 20;

/// Returns the payload of a message, which begins with its number.
fn payload(number: u32) -> Vec<u8> {
    let bytes = if number.is_multiple_of(BATCH) { 100 << 10 } else { 14 << 10 };
    number.to_le_bytes().repeat(bytes / 4)
}

fn put_all(client: &Client, queue: QueueId) {
    for first in (0..MESSAGES).step_by(BATCH as usize) {
        let long = payload(first);
        client.put_from(queue, &NewMessage::new(""), long.len() as u64, &long[..]).expect("put");
        let mut batch = Batch::default();
        for number in first + 1..first + BATCH {
            let message = match (NewMessage::new(payload(number)), number % 3) {
                (message, 0) => message.key((number % 200).to_string()),
                (message, 1) => message.delay(Duration::from_millis((number % 2_000).into())),
                (message, _) => message,
            };
            batch.add(&message).expect("there is room");
        }
        client.put_batch(queue, &batch).expect("put");
    }
}

/// Takes, compares and acknowledges messages until `seen` has so many.
fn consume(client: &Client, (queue, group): (QueueId, GroupId), seen: &mut BTreeSet<u32>, to: u32) {
    let (wait, lease) = (Duration::from_secs(1), Duration::from_secs(10));
    let options = TakeOptions { messages_max: 100, bytes_max: 2 << 20, ..TakeOptions::default() };
    let options = TakeOptions { wait, lease, group, ..options };
    while seen.len() < to as usize {
        let mut taken = None;
        until("messages are delivered", || {
            !taken.insert(client.take(queue, &options).expect("taken")).is_empty()
        });
        let taken = taken.expect("there was a take");
        for message in taken.messages() {
            let mut read = Vec::new();
            client.read_body(&taken, &message).read_to_end(&mut read).expect("the whole message");
            let number = u32::from_le_bytes(*read.first_chunk().expect("a number"));
            assert!(read == payload(number), "message {number} has changed");
            seen.insert(number);
        }
        client.ack(&taken, &[taken.all()]).expect("settled");
    }
}

fn bytes_in(folder: &str) -> u64 {
    let files = fs::read_dir(folder).expect("it is there").flatten();
    files.filter_map(|file| file.metadata().ok()).map(|it| it.len()).sum()
}

#[test]
fn a_backlog_survives_its_leaders_and_frees_the_disks() {
    let mut cluster = Cluster::new(&["--memory", "64MiB"]);
    cluster.log_bytes = LOG_BYTES;
    cluster.grow_to(2);
    let client = cluster.client();
    let options = QueueOptions { dedup_ms: 600_000, ..QueueOptions::default() };
    let queue = client.declare("backlog", Some(options)).expect("declared");
    let audit = client.create_group(queue, "audit", Start::Earliest, GroupFlags::default());
    let (default, audit) = ((queue, GroupId::DEFAULT), (queue, audit.expect("created")));
    put_all(&client, queue);
    // This host gets the payloads with a checkpoint, and the other two have them in their logs.
    cluster.start(2);
    cluster.ask(2, &format!("join {}", cluster.ip(0))).well();
    let mut seen = BTreeSet::new();
    consume(&client, default, &mut seen, MESSAGES / 3);

    let leader = cluster.leader();
    cluster.kill(leader);
    consume(&client, default, &mut seen, MESSAGES);
    run(&["data", "check", &cluster.data(leader)]).well();
    cluster.start(leader);
    cluster.ask(2, &format!("lead {}", cluster.ip(2))).well();
    consume(&client, audit, &mut BTreeSet::new(), MESSAGES);
    for host in 0..3 {
        until("the disk is freed", || bytes_in(&cluster.data(host)) < 12 * LOG_BYTES);
    }
}
