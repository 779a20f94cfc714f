//! `cargo bench` compares each direction of a bridge with plain clients of both sides: the slower
//! one is what a bridge can reach at most. It needs the programs that the tests need.

#[path = "../tests/bridges/kafka.rs"]
#[expect(dead_code, reason = "the tests need more of it")]
mod kafka;
#[path = "../tests/bridges/nats.rs"]
#[expect(dead_code, reason = "the tests need more of it")]
mod nats;
#[path = "../tests/bridges/servers.rs"]
#[expect(dead_code, reason = "the tests need more of it")]
mod servers;
#[path = "../../../tests/common/waiting.rs"]
mod waiting;

use std::time::{Duration, Instant};

use async_nats::jetstream;
use futures_util::StreamExt;
use ringway_client::{Client, QueueId, SubscribeOptions};

use self::kafka::{Kafka, Seen};
use self::nats::Nats;
use self::servers::{Bridge, Server};

/// Rounds of which the median counts.
const ROUNDS: usize = 3;

/// The messages of a measurement.
#[derive(Clone, Copy)]
struct Load {
    count: usize,
    bytes: usize,
}

fn main() {
    println!("| direction | payload | plain clients | bridge | ratio to the slower one |");
    println!("|---|---|---|---|---|");
    for load in [Load { count: 200_000, bytes: 100 }, Load { count: 10_000, bytes: 10_000 }] {
        row("queue to Kafka", load, to_kafka);
        row("Kafka to queue", load, from_kafka);
        row("queue to JetStream", load, to_nats);
        row("JetStream to queue", load, from_nats);
    }
}

/// Prints the medians of reading plainly, writing plainly, and copying.
fn row(direction: &str, load: Load, measure: fn(Load) -> [f64; 3]) {
    let rounds: Vec<_> = (0..ROUNDS).map(|_| measure(load)).collect();
    let median = |of: &dyn Fn(&[f64; 3]) -> f64| {
        let mut all: Vec<f64> = rounds.iter().map(of).collect();
        all.sort_by(f64::total_cmp);
        all[ROUNDS / 2]
    };
    let [read, write, copy] = [0, 1, 2].map(|index| median(&|round| round[index]));
    let ratio = median(&|[read, write, copy]| copy / read.min(*write));
    let plain = format!("reads {read:.0}/s, writes {write:.0}/s");
    println!("| {direction} | {} B | {plain} | {copy:.0}/s | {ratio:.2} |", load.bytes);
}

/// Messages a second.
fn rate(load: Load, act: impl FnOnce()) -> f64 {
    let began = Instant::now();
    act();
    load.count as f64 / began.elapsed().as_secs_f64()
}

/// The rate of a bridge from its first message on.
fn copied(bridge: &Bridge, load: Load) -> f64 {
    let count = || bridge.report()["copied"].as_u64().unwrap_or(0) as usize;
    let wait = |least: usize| {
        loop {
            let seen = count();
            if seen >= least {
                return (Instant::now(), seen);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    };
    let ((began, first), (ended, last)) = (wait(1), wait(load.count));
    if first == last {
        return f64::INFINITY;
    }
    (last - first) as f64 / (ended - began).as_secs_f64()
}

fn fill(client: &Client, queue: QueueId, load: Load) {
    let payloads = vec![vec![b'x'; load.bytes]; (900_000 / load.bytes).min(4000)];
    for begin in (0..load.count).step_by(payloads.len()) {
        client.put(queue, &payloads[..payloads.len().min(load.count - begin)]).unwrap();
    }
}

fn drain(client: &Client, queue: QueueId, load: Load) {
    let options = SubscribeOptions { messages: 8192, bytes: 4 << 20, ..Default::default() };
    let (mut subscription, mut seen) = (client.subscribe(queue, &options).unwrap(), 0);
    while seen < load.count {
        let taken = subscription.next(Duration::from_secs(10)).unwrap().unwrap();
        seen += taken.count() as usize;
        subscription.ack(&taken, &[taken.all()]).unwrap();
    }
}

fn messages(load: Load) -> impl Iterator<Item = Seen> {
    let one = Seen { payload: Some(vec![b'x'; load.bytes]), ..Seen::default() };
    std::iter::repeat_n(one, load.count)
}

fn to_kafka(load: Load) -> [f64; 3] {
    let (ringway, broker) = (Server::ringway(), Server::kafka());
    let (client, kafka) = (ringway.client(), Kafka::new(&broker.address));
    ["plain", "copy"].iter().for_each(|topic| kafka.create(topic, 1));
    let queue = client.declare("orders", None).unwrap();
    fill(&client, queue, load);
    let read = rate(load, || drain(&client, queue, load));
    let write = rate(load, || kafka.produce("plain", messages(load)));
    fill(&client, queue, load);
    let place = format!("kafka://{}/copy", broker.address);
    let bridge = Bridge::start(&ringway, "queue:orders", &place, &["--group", "default"]);
    [read, write, copied(&bridge, load)]
}

fn from_kafka(load: Load) -> [f64; 3] {
    let (ringway, broker) = (Server::ringway(), Server::kafka());
    let (client, kafka) = (ringway.client(), Kafka::new(&broker.address));
    kafka.create("orders", 1);
    kafka.produce("orders", messages(load));
    let read = rate(load, || read_all(&kafka, "orders", load.count));
    let plain = client.declare("plain", None).unwrap();
    let write = rate(load, || fill(&client, plain, load));
    let place = format!("kafka://{}/orders", broker.address);
    let session = ["--set", "session.timeout.ms=2000"];
    let bridge = Bridge::start(&ringway, &place, "queue:orders", &session);
    [read, write, copied(&bridge, load)]
}

/// Reads so many messages of a topic.
fn read_all(kafka: &Kafka, topic: &str, count: usize) {
    let (consumer, mut seen) = (kafka.reader(topic), 0);
    while seen < count {
        seen += usize::from(matches!(consumer.poll(Duration::from_secs(10)), Some(Ok(_))));
    }
}

/// Publishes a payload so many times, and waits for all confirmations, 4,096 at a time.
fn publish_all(nats: &Nats, subject: &str, payload: &[u8], count: usize) {
    let payload = bytes::Bytes::copy_from_slice(payload);
    nats.runtime.block_on(async {
        for begin in (0..count).step_by(4096) {
            let mut sent = Vec::new();
            for _ in begin..count.min(begin + 4096) {
                let publish = nats.context.publish(subject.to_owned(), payload.clone());
                sent.push(publish.await.unwrap());
            }
            for confirmation in sent {
                confirmation.await.unwrap();
            }
        }
    });
}

/// Reads so many messages of a stream, and acknowledges each.
fn acknowledge_all(nats: &Nats, name: &str, count: usize) {
    nats.runtime.block_on(async {
        let stream = nats.context.get_stream(name).await.unwrap();
        let max_ack_pending = 20_000;
        let config = jetstream::consumer::pull::Config { max_ack_pending, ..Default::default() };
        let consumer = stream.create_consumer(config).await.unwrap();
        let messages = consumer.stream().max_messages_per_batch(4096).messages().await.unwrap();
        let mut messages = messages.take(count);
        while let Some(message) = messages.next().await {
            message.unwrap().ack().await.unwrap();
        }
    });
}

fn to_nats(load: Load) -> [f64; 3] {
    let (ringway, server) = (Server::ringway(), Server::nats());
    let (client, nats) = (ringway.client(), Nats::new(&server));
    ["plain", "copy"].iter().for_each(|subject| nats.create(subject, subject));
    let queue = client.declare("orders", None).unwrap();
    fill(&client, queue, load);
    let read = rate(load, || drain(&client, queue, load));
    let write = rate(load, || publish_all(&nats, "plain", &vec![b'x'; load.bytes], load.count));
    fill(&client, queue, load);
    let place = format!("nats://{}/copy", server.address);
    let bridge = Bridge::start(&ringway, "queue:orders", &place, &["--group", "default"]);
    [read, write, copied(&bridge, load)]
}

fn from_nats(load: Load) -> [f64; 3] {
    let (ringway, server) = (Server::ringway(), Server::nats());
    let (client, nats) = (ringway.client(), Nats::new(&server));
    nats.create("orders", "orders");
    publish_all(&nats, "orders", &vec![b'x'; load.bytes], load.count);
    let read = rate(load, || acknowledge_all(&nats, "orders", load.count));
    let plain = client.declare("plain", None).unwrap();
    let write = rate(load, || fill(&client, plain, load));
    let place = format!("nats://{}/orders", server.address);
    let bridge = Bridge::start(&ringway, &place, "queue:orders", &[]);
    [read, write, copied(&bridge, load)]
}
