//! Topics as targets: messages that a broker or the producer refuses.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use rdkafka::mocking::MockCluster;
use rdkafka::types::RDKafkaApiKey;
use rdkafka::types::RDKafkaRespErr::{
    self, RD_KAFKA_RESP_ERR_CLUSTER_AUTHORIZATION_FAILED as AUTHORIZATION_FAILED,
    RD_KAFKA_RESP_ERR_COORDINATOR_LOAD_IN_PROGRESS as LOAD_IN_PROGRESS,
    RD_KAFKA_RESP_ERR_INVALID_MSG as CORRUPT_MESSAGE,
    RD_KAFKA_RESP_ERR_INVALID_RECORD as INVALID_RECORD,
    RD_KAFKA_RESP_ERR_INVALID_TIMESTAMP as INVALID_TIMESTAMP,
    RD_KAFKA_RESP_ERR_NOT_ENOUGH_REPLICAS as NOT_ENOUGH_REPLICAS,
};
use ringway_client::{Batch, NewMessage};

use crate::faults::take_all;
use crate::gate::{Gate, PRODUCE, Request};
use crate::kafka::{Kafka, Seen};
use crate::servers::{Bridge, Server};

/// Payloads that the gate can find within a request.
const ALL: [&str; 4] = ["<one>", "<bad>", "<two>", "<end>"];
/// The messages of a batch share a request.
const TOGETHER: [&str; 1] = ["--set=linger.ms=100"];

/// Ringway with these messages in the queue `orders`.
fn ringway_with(payloads: &[impl AsRef<[u8]>]) -> Server {
    let ringway = Server::ringway();
    let client = ringway.client();
    client.put(client.declare("orders", None).unwrap(), payloads).unwrap();
    ringway
}

/// The payloads in alphabetical order, because a refusal can change the order of messages.
fn payloads(read: Vec<Seen>) -> Vec<String> {
    let text = |seen: Seen| String::from_utf8(seen.payload.unwrap()).unwrap();
    read.into_iter().map(text).collect::<BTreeSet<_>>().into_iter().collect()
}

/// The index of the message `<bad>`, if the request produces it.
fn find_bad(request: &Request<'_>) -> Option<u32> {
    let all = request.body.windows(5).filter(|it| ALL.iter().any(|one| one.as_bytes() == *it));
    let index = all.into_iter().position(|it| it == b"<bad>");
    index.filter(|_| request.key == PRODUCE).map(|index| index as u32)
}

/// The answer that refuses a request for partition 0 of `out`. Like Apache Kafka, it can name the
/// message that is the cause.
fn refusal(request: &Request<'_>, error: RDKafkaRespErr, cause: Option<u32>) -> Vec<u8> {
    assert!(matches!(request.version, 9..=12), "version {} has another layout", request.version);
    let causes = cause.map_or(vec![1], |index| [&[2][..], &index.to_be_bytes(), &[0, 0]].concat());
    let partition = b"\0\x02\x04out\x02\0\0\0\0";
    [&partition[..], &(error as i16).to_be_bytes(), &[0xff; 24], &causes, &[0; 8]].concat()
}

#[test]
fn a_message_that_a_broker_always_refuses_becomes_a_dead_letter() {
    let no_room = ["--set=queue.buffering.max.messages=1"];
    for (error, is_named, settings) in [
        (CORRUPT_MESSAGE, false, TOGETHER),
        (CORRUPT_MESSAGE, false, no_room),
        (INVALID_RECORD, true, TOGETHER),
    ] {
        let gate = Gate::new(move || {
            move |request: &Request<'_>| {
                find_bad(request).map(|index| refusal(request, error, is_named.then_some(index)))
            }
        });
        let ringway = ringway_with(&ALL);
        let bridge = Bridge::start(&ringway, "queue:orders", &gate.place(), &settings);
        bridge.wait_for(4);
        assert_eq!(payloads(gate.kafka.read_all("out")), ["<end>", "<one>", "<two>"]);
        assert_eq!(take_all(&ringway.client(), "orders.dead", 1), ["<bad>"]);
    }
}

#[test]
fn a_message_that_was_damaged_once_is_sent_again() {
    let (ringway, cluster) = (ringway_with(&["one"]), MockCluster::new(1).unwrap());
    cluster.create_topic("out", 1, 1).unwrap();
    cluster.request_errors(RDKafkaApiKey::Produce, &[CORRUPT_MESSAGE]);
    let place = format!("kafka://{}/out", cluster.bootstrap_servers());
    Bridge::start(&ringway, "queue:orders", &place, &[]).wait_for(1);
    assert_eq!(payloads(Kafka::new(&cluster.bootstrap_servers()).read_all("out")), ["one"]);
}

#[test]
fn a_timestamp_that_a_topic_refuses_becomes_a_header() {
    let gate = Gate::new(|| {
        |request: &Request<'_>| {
            let is_moved = request.body.windows(18).any(|it| it == b"ringway-created-ms");
            let index = find_bad(request).filter(|_| !is_moved)?;
            Some(refusal(request, INVALID_TIMESTAMP, Some(index)))
        }
    });
    let (ringway, mut batch) = (Server::ringway(), Batch::default());
    batch.add(&NewMessage::new("<one>")).unwrap();
    batch.add(&NewMessage::new("<bad>").header("ringway-created-ms", "1000")).unwrap();
    let client = ringway.client();
    client.put_batch(client.declare("orders", None).unwrap(), &batch).unwrap();
    Bridge::start(&ringway, "queue:orders", &gate.place(), &TOGETHER).wait_for(2);
    let read = gate.kafka.read("out", 2);
    let bad = read.iter().find(|seen| seen.payload.as_deref() == Some(b"<bad>")).unwrap();
    assert!(bad.time > Some(1000), "{bad:?}");
    assert_eq!(bad.headers, [("ringway-created-ms".to_owned(), b"1000".to_vec())]);
}

#[test]
fn missing_replicas_are_reported_and_waited_for() {
    let are_missing = Arc::new(AtomicBool::new(true));
    let shared = Arc::clone(&are_missing);
    let gate = Gate::new(move || {
        let are_missing = Arc::clone(&shared);
        move |request: &Request<'_>| {
            let is_refused = request.key == PRODUCE && are_missing.load(Relaxed);
            is_refused.then(|| refusal(request, NOT_ENOUGH_REPLICAS, None))
        }
    });
    let ringway = ringway_with(&["one"]);
    let bridge = Bridge::start(&ringway, "queue:orders", &gate.place(), &[]);
    bridge.wait_for_error("Not enough in-sync replicas");
    are_missing.store(false, Relaxed);
    bridge.wait_for(1);
    assert_eq!(payloads(gate.kafka.read_all("out")), ["one"]);
}

/// The broker of librdkafka's own tests accepts a gap in the sequence of a producer.
#[test]
fn a_refused_request_is_not_lost_behind_one_that_is_accepted() {
    let (ringway, cluster) = (ringway_with(&ALL), MockCluster::new(1).unwrap());
    cluster.create_topic("out", 1, 1).unwrap();
    cluster.request_errors(RDKafkaApiKey::Produce, &[NOT_ENOUGH_REPLICAS]);
    cluster.broker_round_trip_time(1, Duration::from_millis(50)).unwrap();
    let place = format!("kafka://{}/out", cluster.bootstrap_servers());
    Bridge::start(&ringway, "queue:orders", &place, &["--set=batch.num.messages=1"]).wait_for(4);
    let read = payloads(Kafka::new(&cluster.bootstrap_servers()).read_all("out"));
    assert_eq!(read, ["<bad>", "<end>", "<one>", "<two>"]);
}

#[test]
fn a_producer_without_permission_makes_no_dead_letter() {
    let (ringway, cluster) = (ringway_with(&["one"]), MockCluster::new(1).unwrap());
    cluster.create_topic("out", 1, 1).unwrap();
    // The first errors pass, and give the message time to reach the producer.
    let errors = [LOAD_IN_PROGRESS, LOAD_IN_PROGRESS, LOAD_IN_PROGRESS, AUTHORIZATION_FAILED];
    cluster.request_errors(RDKafkaApiKey::InitProducerId, &errors);
    let place = format!("kafka://{}/out", cluster.bootstrap_servers());
    let bridge = Bridge::start(&ringway, "queue:orders", &place, &[]);
    bridge.wait_for(1);
    assert_eq!(bridge.report()["rejected"], 0);
}

#[test]
fn a_message_that_is_too_long_for_the_producer_becomes_a_dead_letter() {
    let (broker, long) = (Server::kafka(), "x".repeat(5000));
    Kafka::new(&broker.address).create("out", 1);
    let ringway = ringway_with(&["one", &long, "two"]);
    let place = format!("kafka://{}/out", broker.address);
    let small = ["--set", "queue.buffering.max.kbytes=2"];
    Bridge::start(&ringway, "queue:orders", &place, &small).wait_for(3);
    assert_eq!(take_all(&ringway.client(), "orders.dead", 1), [long]);
}
