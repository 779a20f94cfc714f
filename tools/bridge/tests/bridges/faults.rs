//! What a failing side, a killed bridge and messages that do not fit change: no message is lost,
//! and none is twice in a queue or a stream.
//!
//! `KILLS` sets how often each side is killed (5).

use std::collections::BTreeSet;
use std::time::Duration;

use ringway_client::{Batch, Client, NewMessage, QueueId, QueueOptions, TakeOptions};

use crate::copying::FAST;
use crate::kafka::{Kafka, Seen};
use crate::nats::Nats;
use crate::servers::{Bridge, Proxy, Server, until};

/// Messages that are put before each kill.
const STEP: usize = 200;

fn kills() -> usize {
    std::env::var("KILLS").map_or(5, |text| text.parse().expect("KILLS is a number"))
}

/// Creates a queue that recognizes puts which the client repeats.
fn declare(client: &Client) -> QueueId {
    let options = QueueOptions { dedup_ms: 600_000, ..QueueOptions::default() };
    client.declare("orders", Some(options)).unwrap()
}

/// Puts the messages of a step, whose payloads are all numbers in turn.
fn put(client: &Client, queue: QueueId, step: usize) {
    let numbers: Vec<_> = (step * STEP..(step + 1) * STEP).map(|it| it.to_string()).collect();
    client.put(queue, &numbers).unwrap();
}

/// Asserts that these are the numbers of all steps, each once.
fn check_all(payloads: impl IntoIterator<Item = String>, steps: usize) {
    let mut numbers: Vec<usize> =
        payloads.into_iter().map(|payload| payload.trim().parse().unwrap()).collect();
    numbers.sort_unstable();
    let expected: Vec<_> = (0..steps * STEP).collect();
    assert!(numbers == expected, "of {} there are {}", expected.len(), numbers.len());
}

/// Takes and acknowledges what a queue has, until there are so many messages.
pub fn take_all(client: &Client, name: &str, count: usize) -> Vec<String> {
    let mut all = Vec::new();
    until(&format!("{name} has {count} messages"), || {
        let Ok(queue) = client.open(name) else { return false };
        let wait = Duration::from_millis(300);
        let options = TakeOptions { messages_max: 4096, wait, ..TakeOptions::default() };
        let taken = client.take(queue, &options).unwrap();
        let text = |it: ringway_client::Message<'_>| {
            String::from_utf8(it.record.payload.to_vec()).unwrap()
        };
        all.extend(taken.messages().map(text));
        if !taken.is_empty() {
            client.ack(&taken, &[taken.all()]).unwrap();
        }
        // The last take shows that there are no more.
        all.len() >= count && taken.is_empty()
    });
    all
}

/// A pause that differs from kill to kill.
fn pause(step: usize) {
    std::thread::sleep(Duration::from_millis(20 + (step * 37 % 100) as u64));
}

/// Sends the messages of each step. Then it kills the bridge, lets the other side fail, or kills
/// Ringway, in turn. Returns the last bridge.
fn disturb(
    ringway: &mut Server,
    start: impl Fn(&Server) -> Bridge,
    send: impl Fn(usize),
    mut fail: impl FnMut(usize, &Bridge),
) -> Bridge {
    let mut bridge = start(ringway);
    for step in 0..3 * kills() {
        send(step);
        pause(step);
        match step % 3 {
            0 => {
                bridge.process.kill();
                bridge = start(ringway);
            }
            1 => fail(step, &bridge),
            _ => {
                ringway.kill();
                ringway.start();
                // On a busy host it listens long before it answers.
                drop(ringway.client());
            }
        }
    }
    bridge
}

/// Waits until the group of a bridge has no more messages.
fn wait_until_copied(client: &Client, queue: QueueId) {
    until("the group is done", || {
        let groups = client.groups(queue).unwrap();
        let group = groups.iter().find(|group| group.name != "default");
        group.is_some_and(|it| it.figures.get(0, "ready") + it.figures.get(0, "leased") == 0)
    });
}

#[test]
fn any_process_between_a_queue_and_a_stream_may_be_killed() {
    let (mut ringway, mut server) = (Server::ringway(), Server::nats());
    let nats = Nats::new(&server);
    nats.create("OUT", "out");
    let client = ringway.client();
    let queue = declare(&client);
    let place = format!("nats://{}/out", server.address);
    let start = |ringway: &Server| Bridge::start(ringway, "queue:orders", &place, &[]);
    let fail = |_: usize, _: &Bridge| {
        server.kill();
        server.start();
    };
    let _bridge = disturb(&mut ringway, start, |step| put(&client, queue, step), fail);
    wait_until_copied(&client, queue);
    let messages = nats.messages("OUT");
    check_all(
        messages.iter().map(|it| String::from_utf8(it.payload.to_vec()).unwrap()),
        3 * kills(),
    );
}

#[test]
fn any_process_between_a_stream_and_a_queue_may_be_killed() {
    let (mut ringway, mut server) = (Server::ringway(), Server::nats());
    let nats = Nats::new(&server);
    nats.create("IN", "in");
    let place = format!("nats://{}/in", server.address);
    let start = |ringway: &Server| Bridge::start(ringway, &place, "queue:orders", &[]);
    let publish = |step: usize| {
        for number in step * STEP..(step + 1) * STEP {
            nats.publish("in", &number.to_string(), &[]);
        }
    };
    let fail = |_: usize, _: &Bridge| {
        server.kill();
        server.start();
        nats.count("IN");
    };
    let _bridge = disturb(&mut ringway, start, publish, fail);
    check_all(take_all(&ringway.client(), "orders", 3 * kills() * STEP), 3 * kills());
}

/// Produces the messages of a step.
fn produce(kafka: &Kafka, step: usize) {
    let message = |number: usize| Seen {
        payload: Some(number.to_string().into()),
        key: Some(number.to_string().into()),
        ..Seen::default()
    };
    kafka.produce("in", (step * STEP..(step + 1) * STEP).map(message));
}

fn payload(seen: &Seen) -> String {
    String::from_utf8(seen.payload.clone().unwrap()).unwrap()
}

#[test]
fn a_topic_passes_killed_bridges_and_broken_connections() {
    let (mut ringway, proxy) = (Server::ringway(), Proxy::new());
    let broker = Server::kafka_behind(Some(proxy.address.clone()));
    proxy.forward_to(&broker.address);
    let kafka = Kafka::new(&broker.address);
    kafka.create("in", 2);
    let place = format!("kafka://{}/in", broker.address);
    // The partitions of a killed bridge are free when its session ends.
    let start = |ringway: &Server| Bridge::start(ringway, &place, "queue:orders", &FAST);
    let fail = |_: usize, bridge: &Bridge| {
        bridge.wait_for(1);
        proxy.cut();
    };
    let _bridge = disturb(&mut ringway, start, |step| produce(&kafka, step), fail);
    // The test's producer loses its connections too, and may then store messages twice.
    let mut stored: Vec<_> = kafka.read_all("in").iter().map(payload).collect();
    let mut copied = take_all(&ringway.client(), "orders", stored.len());
    stored.sort();
    copied.sort();
    assert!(copied == stored, "the topic has {}, the queue {}", stored.len(), copied.len());
    check_all(BTreeSet::from_iter(copied), 3 * kills());
}

#[test]
fn a_queue_passes_failing_brokers() {
    let (mut ringway, proxy) = (Server::ringway(), Proxy::new());
    let broker = Server::kafka_behind(Some(proxy.address.clone()));
    proxy.forward_to(&broker.address);
    let kafka = Kafka::new(&broker.address);
    kafka.create("out", 2);
    let client = ringway.client();
    let queue = declare(&client);
    let place = format!("kafka://{}/out", proxy.address);
    let start = |ringway: &Server| Bridge::start(ringway, "queue:orders", &place, &[]);
    let fail = |step: usize, _: &Bridge| proxy.fail_during(|| pause(step));
    let _bridge = disturb(&mut ringway, start, |step| put(&client, queue, step), fail);
    wait_until_copied(&client, queue);
    // A killed bridge may have produced messages that it had not settled.
    let read = kafka.read_all("out");
    check_all(read.iter().map(payload).collect::<BTreeSet<_>>(), 3 * kills());
}

#[test]
fn members_of_a_group_share_a_topic_while_the_queue_is_full() {
    let (ringway, broker) = (Server::ringway(), Server::kafka());
    let kafka = Kafka::new(&broker.address);
    kafka.create("in", 4);
    let client = ringway.client();
    let options = QueueOptions { messages_max: 500, dedup_ms: 600_000, ..QueueOptions::default() };
    client.declare("orders", Some(options)).unwrap();
    let place = format!("kafka://{}/in", broker.address);
    let start = || Bridge::start(&ringway, &place, "queue:orders", &FAST);
    let message =
        |number: usize| Seen { payload: Some(number.to_string().into()), ..Seen::default() };
    kafka.produce("in", (0..10 * STEP).map(message));
    let one = start();
    one.wait_for_error("full");
    // The second one gets partitions whose messages the first one has read.
    let two = start();
    std::thread::sleep(Duration::from_secs(3));
    check_all(take_all(&client, "orders", 10 * STEP), 10);
    drop((one, two));
}

#[test]
fn partitions_that_were_given_away_during_a_pause_are_read_when_they_return() {
    let (ringway, broker) = (Server::ringway(), Server::kafka());
    let kafka = Kafka::new(&broker.address);
    kafka.create("in", 4);
    let client = ringway.client();
    let options = QueueOptions { messages_max: 500, dedup_ms: 600_000, ..QueueOptions::default() };
    client.declare("orders", Some(options)).unwrap();
    let place = format!("kafka://{}/in", broker.address);
    let start = || Bridge::start(&ringway, &place, "queue:orders", &FAST);
    let one = start();
    // Each step is a batch of its own, so that the bridge pauses its partitions.
    for step in 0..6 {
        produce(&kafka, step);
        std::thread::sleep(Duration::from_millis(300));
    }
    one.wait_for_error("full");
    std::thread::sleep(Duration::from_secs(2));
    let mut two = start();
    std::thread::sleep(Duration::from_secs(3));
    let mut all = take_all(&client, "orders", 6 * STEP);
    two.process.signal("TERM");
    two.process.wait();
    produce(&kafka, 6);
    all.extend(take_all(&client, "orders", STEP));
    check_all(all, 7);
    assert!(!one.log().contains("sends none"), "only a new connection has helped: {}", one.log());
}

#[test]
fn a_bridge_needs_no_more_memory_while_the_other_side_is_stopped() {
    let (ringway, server) = (Server::ringway(), Server::nats());
    let nats = Nats::new(&server);
    nats.create("OUT", "out");
    let client = ringway.client();
    let queue = declare(&client);
    let place = format!("nats://{}/out", server.address);
    let bridge = Bridge::start(&ringway, "queue:orders", &place, &[]);
    let put = || _ = client.put(queue, &vec!["x".repeat(900); 1000]).unwrap();
    (0..20).for_each(|_| put());
    bridge.wait_for(20_000);
    let before = bridge.process.memory("VmRSS");
    server.signal("STOP");
    (0..100).for_each(|_| put());
    bridge.wait_for_error("NATS");
    let during = bridge.process.memory("VmRSS");
    assert!(during < before + (32 << 20), "{before} bytes became {during}");
    server.signal("CONT");
    bridge.wait_for(120_000);
    wait_until_copied(&client, queue);
    assert_eq!(nats.count("OUT"), 120_000);
}

#[test]
fn many_long_messages_need_little_memory() {
    let (ringway, server) = (Server::ringway(), Server::nats());
    let client = ringway.client();
    let queue = declare(&client);
    let long = vec![b'x'; 900_000];
    (0..200).for_each(|_| _ = client.put_long(queue, &NewMessage::new(""), &long).unwrap());
    let place = format!("nats-core://{}/out", server.address);
    let bridge = Bridge::start(&ringway, "queue:orders", &place, &[]);
    bridge.wait_for(200);
    let most = bridge.process.memory("VmHWM");
    assert!(most < 100 << 20, "180 MB of messages needed {most} bytes");
}

#[test]
fn a_stream_gets_the_subject_that_a_bridge_has_now() {
    let (ringway, server) = (Server::ringway(), Server::nats());
    let nats = Nats::new(&server);
    nats.create("IN", "in.*");
    ["in.a", "in.b"].iter().for_each(|subject| nats.publish(subject, subject, &[]));
    for subject in ["in.a", "in.b"] {
        let place = format!("nats://{}/{subject}", server.address);
        let bridge = Bridge::start(&ringway, &place, "queue:orders", &["--group", "same"]);
        bridge.wait_for(1);
    }
    assert_eq!(take_all(&ringway.client(), "orders", 2), ["in.a", "in.b"]);
}

#[test]
fn a_message_that_does_not_fit_becomes_a_dead_letter() {
    let (ringway, server) = (Server::ringway(), Server::nats());
    let nats = Nats::new(&server);
    nats.create("OUT", "out");
    let client = ringway.client();
    let queue = declare(&client);
    client.put(queue, &["one"]).unwrap();
    client.put_long(queue, &NewMessage::new(""), &[b'x'; 150_000]).unwrap();
    let mut batch = Batch::default();
    batch.add(&NewMessage::new("binary").header("h", &[0, 255, 10])).unwrap();
    client.put_batch(queue, &batch).unwrap();
    client.put(queue, &["two"]).unwrap();
    let place = format!("nats://{}/out", server.address);
    let bridge = Bridge::start(&ringway, "queue:orders", &place, &[]);
    bridge.wait_for(4);
    assert_eq!(nats.count("OUT"), 2);
    let dead = client.open("orders.dead").unwrap();
    let taken = client.take(dead, &TakeOptions { messages_max: 9, ..Default::default() }).unwrap();
    let errors: Vec<_> = taken
        .messages()
        .map(|it| String::from_utf8_lossy(it.header("ringway-error").unwrap()).into_owned())
        .collect();
    assert!(errors.len() == 2 && errors[0].contains("maximum"), "{errors:?}");
    assert!(errors[1].contains("line of text"), "{errors:?}");
}

#[test]
fn a_message_that_a_queue_refuses_becomes_a_dead_letter() {
    let (ringway, broker) = (Server::ringway(), Server::kafka());
    let kafka = Kafka::new(&broker.address);
    kafka.create("in", 1);
    let message = |key: usize, payload: &str| Seen {
        key: Some(vec![b'k'; key]),
        payload: Some(payload.into()),
        ..Seen::default()
    };
    kafka.produce("in", [message(1, "one"), message(2000, "long key"), message(1, "two")]);
    let place = format!("kafka://{}/in", broker.address);
    let bridge = Bridge::start(&ringway, &place, "queue:orders", &FAST);
    bridge.wait_for(3);
    let client = ringway.client();
    assert_eq!(take_all(&client, "orders", 2), ["one", "two"]);
    let dead = client.open("orders.dead").unwrap();
    let taken = client.take(dead, &TakeOptions::default()).unwrap();
    let letter = taken.message(0).unwrap();
    assert_eq!(letter.record.payload, b"long key");
    assert!(letter.header("ringway-source").unwrap().starts_with(b"in/0/1/"));
    let error = String::from_utf8_lossy(letter.header("ringway-error").unwrap());
    assert!(error.contains("1,024 bytes"), "{error}");
}

#[test]
fn two_bridges_copy_a_queue_to_two_subjects_of_a_stream() {
    let (ringway, server) = (Server::ringway(), Server::nats());
    let nats = Nats::new(&server);
    nats.create("OUT", "out.*");
    let client = ringway.client();
    let queue = declare(&client);
    put(&client, queue, 0);
    let start = |subject: &str| {
        let place = format!("nats://{}/{subject}", server.address);
        Bridge::start(&ringway, "queue:orders", &place, &[])
    };
    [start("out.a"), start("out.b")].iter().for_each(|bridge| bridge.wait_for(STEP as u64));
    assert_eq!(nats.count("OUT"), 2 * STEP);
}

#[test]
fn a_stream_that_was_deleted_is_waited_for() {
    let (ringway, server) = (Server::ringway(), Server::nats());
    let nats = Nats::new(&server);
    nats.create("OUT", "out");
    let client = ringway.client();
    let queue = declare(&client);
    let place = format!("nats://{}/out", server.address);
    let bridge = Bridge::start(&ringway, "queue:orders", &place, &[]);
    put(&client, queue, 0);
    bridge.wait_for(STEP as u64);
    nats.delete("OUT");
    put(&client, queue, 1);
    bridge.wait_for_error("stream");
    nats.create("OUT", "out");
    bridge.wait_for(2 * STEP as u64);
    assert_eq!(nats.count("OUT"), STEP);
}

#[test]
fn expired_credentials_are_an_error_until_there_are_new_ones() {
    let (ringway, mut server) = (Server::ringway(), Server::nats());
    let token = |token: &str| std::fs::write(server.folder().join("token"), token).unwrap();
    token("old");
    let client = ringway.client();
    let queue = declare(&client);
    let place = format!("nats-core://{}/out", server.address);
    server.kill();
    server.start();
    let mut bridge = Bridge::start(&ringway, "queue:orders", &place, &["--set", "token=old"]);
    put(&client, queue, 0);
    bridge.wait_for(STEP as u64);
    std::fs::write(server.folder().join("token"), "new").unwrap();
    server.kill();
    server.start();
    // Core NATS would lose messages that are sent before the bridge has noticed the restart.
    bridge.wait_for_error("authorization");
    put(&client, queue, 1);
    bridge.process.kill();
    let bridge = Bridge::start(&ringway, "queue:orders", &place, &["--set", "token=new"]);
    bridge.wait_for(STEP as u64);
}
