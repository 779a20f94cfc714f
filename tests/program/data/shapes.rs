//! Reading a backlog costs about what is delivered, in any order of delivery.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::time::Duration;

use ringway_client::{Batch, NewMessage, QueueId, QueuePatch, Retry, TakeOptions};
use rustix::fs::{Advice, fadvise};

use super::{Data, write_checkpoints};
use crate::command::Server;

/// The cache of payloads has a quarter of this, and the messages need two and a half times the
/// cache.
const MEMORY: [&str; 3] = ["--shards=1", "--memory=64MiB", "--spin=0s"];
const MESSAGES: u32 = 40_000;

#[derive(Clone, Copy, PartialEq)]
enum Shape {
    Queues,
    Bursts,
    Tenants,
    Keys,
    Delays,
    Retries,
}

fn payload(number: u32) -> Vec<u8> {
    number.to_le_bytes().repeat(fastrand::Rng::with_seed(number.into()).usize(125..375))
}

fn fill(server: &Server, shape: Shape) -> Vec<QueueId> {
    let (client, mut random) = (server.client(), fastrand::Rng::with_seed(1));
    let options = QueuePatch::new().with("level", "written");
    let declare = |number| client.declare_with(&format!("q{number}"), &options).expect("made").0;
    let queues = Vec::from_iter((0..if shape == Shape::Queues { 100 } else { 1 }).map(declare));
    let together = if shape == Shape::Queues { 4 } else { 100 };
    for (first, queue) in (0..MESSAGES).step_by(together).zip(queues.iter().cycle()) {
        let mut batch = Batch::default();
        for number in first..first + together as u32 {
            let skewed = (10_000f64.powf(random.f64()) as u32).to_string();
            let message = NewMessage::new(payload(number));
            let message = match shape {
                Shape::Bursts => message.tenant((number / (MESSAGES / 200)).to_string()),
                Shape::Tenants => message.tenant(skewed),
                Shape::Keys => message.key(skewed),
                Shape::Delays => message.delay(Duration::from_millis(random.u64(1..8_000))),
                Shape::Queues | Shape::Retries => message,
            };
            batch.add(&message).expect("a valid message");
        }
        client.put_batch(*queue, &batch).expect("put");
    }
    queues
}

/// Returns the bytes that a server has read from the disk.
fn read_bytes(server: &Server) -> u64 {
    let figures = fs::read_to_string(format!("/proc/{}/io", server.pid())).expect("it runs");
    let figure = figures.lines().find_map(|line| line.strip_prefix("read_bytes: "));
    figure.and_then(|it| it.parse().ok()).expect("the kernel counts them")
}

/// Consumes a backlog that no cache has, and compares the bytes read with those delivered.
fn check(shape: Shape, ratio_max: u64) {
    let data = Data::new();
    let server = data.serve(&MEMORY);
    let queues = fill(&server, shape);
    data.kill(server);
    write_checkpoints(data.path());
    let server = data.serve(&MEMORY);
    let (client, mut random) = (server.client(), fastrand::Rng::with_seed(2));
    client.list("").expect("it serves");
    for file in fs::read_dir(data.path()).unwrap().flatten().flat_map(|it| File::open(it.path())) {
        file.sync_all().and_then(|()| Ok(fadvise(&file, 0, None, Advice::DontNeed)?)).unwrap();
    }
    let (before, mut delivered) = (read_bytes(&server), 0);
    let mut is_done = vec![false; MESSAGES as usize];
    let each = MESSAGES / queues.len() as u32;
    let mut turns = VecDeque::from_iter(queues.into_iter().map(|queue| (queue, each)));
    let ten = TakeOptions { messages_max: 10, wait: Duration::from_secs(30), ..Default::default() };
    while let Some((queue, mut left)) = turns.pop_front() {
        let taken = client.take(queue, &ten).expect("taken");
        assert!(!taken.is_empty(), "{left} messages are missing");
        let fails = shape == Shape::Retries && delivered < 40_000_000 && random.bool();
        for message in taken.messages() {
            let bytes = message.record.payload;
            let number = u32::from_le_bytes(*bytes.first_chunk().expect("a number"));
            assert!(bytes == payload(number), "message {number} has changed");
            assert!(!std::mem::replace(&mut is_done[number as usize], !fails), "{number} twice");
            (delivered, left) = (delivered + bytes.len() as u64, left - u32::from(!fails));
        }
        let later = Retry::After(Duration::from_millis(random.u64(2_000..6_000)));
        match fails {
            true => drop(client.nack_with(&taken, &[taken.all()], later).expect("returned")),
            false => drop(client.ack(&taken, &[taken.all()]).expect("settled")),
        }
        turns.extend((left > 0).then_some((queue, left)));
    }
    // The verification after a start reads each payload once more.
    let read = read_bytes(&server) - before;
    assert!(read <= (ratio_max + 1) * delivered, "{read} bytes were read for {delivered}");
}

#[test]
fn interleaved_queues_read_what_they_deliver() {
    check(Shape::Queues, 10);
}

#[test]
fn tenants_in_bursts_read_what_they_deliver() {
    check(Shape::Bursts, 2);
}

#[test]
fn skewed_tenants_read_what_they_deliver() {
    check(Shape::Tenants, 10);
}

#[test]
fn skewed_keys_read_what_they_deliver() {
    check(Shape::Keys, 10);
}

#[test]
fn random_delays_read_what_they_deliver() {
    check(Shape::Delays, 10);
}

#[test]
fn random_retries_read_what_they_deliver() {
    check(Shape::Retries, 10);
}
