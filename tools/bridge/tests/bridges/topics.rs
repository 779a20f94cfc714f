//! Topics as sources: their lag, and messages that librdkafka cannot read.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use ringway_client::{QueueOptions, TakeOptions};

use crate::copying::FAST;
use crate::faults::take_all;
use crate::kafka::{Kafka, Seen};
use crate::servers::{Bridge, PATIENCE, Server, until};

#[test]
fn the_marker_of_a_transaction_is_no_lag() {
    let (ringway, broker) = (Server::ringway(), Server::kafka());
    let kafka = Kafka::new(&broker.address);
    kafka.create("in", 1);
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &broker.address).set("transactional.id", "writer");
    let (producer, wait): (BaseProducer, _) = (config.create().unwrap(), PATIENCE);
    producer.init_transactions(wait).unwrap();
    producer.begin_transaction().unwrap();
    producer.send(BaseRecord::<str, str>::to("in").payload("one")).unwrap();
    producer.commit_transaction(wait).unwrap();
    let (_, end) = producer.client().fetch_watermarks("in", 0, wait).unwrap();
    assert_eq!(end, 2, "the marker has an offset");
    let place = format!("kafka://{}/in", broker.address);
    let bridge = Bridge::start(&ringway, &place, "queue:orders", &FAST);
    bridge.wait_for(1);
    // The figures are renewed every two seconds, so the first ones are from before the commit.
    let mut since = Instant::now();
    until("the lag stays 0", || {
        if bridge.report()["lag"] != 0 {
            since = Instant::now();
        }
        since.elapsed() > Duration::from_secs(5)
    });
    // A bridge that waits for the marker connects again after a minute, which also ends its lag.
    assert!(!bridge.log().contains("messages wait at the source"));
}

#[test]
fn the_lag_counts_before_the_first_commit_and_while_the_queue_is_full() {
    let (ringway, broker) = (Server::ringway(), Server::kafka());
    let kafka = Kafka::new(&broker.address);
    kafka.create("in", 1);
    let client = ringway.client();
    let options = QueueOptions { messages_max: 100, ..QueueOptions::default() };
    client.put(client.declare("orders", Some(options)).unwrap(), &["full"; 100]).unwrap();
    let place = format!("kafka://{}/in", broker.address);
    // The lag stands still while a session ends, so this one must not.
    let lasting = ["--set", "session.timeout.ms=10000", "--set", "heartbeat.interval.ms=500"];
    let bridge = Bridge::start(&ringway, &place, "queue:orders", &lasting);
    for lag in 1..=3 {
        kafka.produce("in", [Seen { payload: Some(b"x".into()), ..Seen::default() }]);
        until(&format!("the lag is {lag}"), || bridge.report()["lag"] == lag);
    }
    take_all(&client, "orders", 103);
    until("the lag is 0", || bridge.report()["lag"] == 0);
}

/// Tansu keeps all messages, and the broker of librdkafka's own tests the last 5 MB.
#[test]
fn messages_that_retention_has_deleted_are_reported_and_are_no_lag() {
    let (ringway, cluster) = (Server::ringway(), MockCluster::new(1).unwrap());
    cluster.create_topic("in", 1, 1).unwrap();
    let (servers, mut begin) = (cluster.bootstrap_servers(), TopicPartitionList::new());
    let kafka = Kafka::new(&servers);
    (0..10).for_each(|_| {
        kafka.produce("in", [Seen { payload: Some(vec![0; 900_000]), ..Seen::default() }]);
    });
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &servers).set("group.id", "late");
    begin.add_partition_offset("in", 0, Offset::Offset(1)).unwrap();
    config.create::<BaseConsumer>().unwrap().commit(&begin, CommitMode::Sync).unwrap();
    let place = format!("kafka://{servers}/in");
    let bridge = Bridge::start(&ringway, &place, "queue:orders", &["--group", "late"]);
    until("the loss is logged", || bridge.log().contains("deleted unread"));
    until("the rest is copied", || {
        let report = bridge.report();
        report["copied"].as_u64() > Some(0) && report["lag"] == 0
    });
}

/// Produces a message with two headers, of which the first has a name that is not UTF-8. The
/// library for Rust cannot do that.
fn produce_odd_header(broker: &Server) {
    // Lengths within a record are doubled, and 1 stands for no key.
    let record = b"\0\0\0\x01\x06odd\x04\x02\xf6\x02a\x04ok\x02b";
    let mut checked = [&[0; 22][..], &[0xff; 14], &[0, 0, 0, 1, 2 * record.len() as u8]].concat();
    checked.extend(record);
    let step = |sum: u32, _| (sum >> 1) ^ (0x82f6_3b78 * (sum & 1));
    let crc32c = !checked.iter().fold(!0, |sum, byte| (0..8).fold(sum ^ u32::from(*byte), step));
    let sized = |bytes: Vec<u8>| [&(bytes.len() as u32).to_be_bytes()[..], &bytes].concat();
    let batch = sized([&[0, 0, 0, 0, 2][..], &crc32c.to_be_bytes(), &checked].concat());
    // Version 3 of Produce, with one acknowledgement, for partition 0 of the topic `in`.
    let start = b"\0\0\0\x03\0\0\0\x01\0\x01t\xff\xff\0\x01\0\0\x75\x30";
    let partition = b"\0\0\0\x01\0\x02in\0\0\0\x01\0\0\0\0";
    let records = sized([&[0; 8][..], &batch].concat());
    let mut socket = TcpStream::connect(&broker.address).unwrap();
    socket.write_all(&sized([&start[..], partition, &records].concat())).unwrap();
    socket.read_exact(&mut [0; 4]).unwrap();
}

#[test]
fn a_name_of_a_header_that_is_not_text_makes_a_dead_letter() {
    let (ringway, broker) = (Server::ringway(), Server::kafka());
    let kafka = Kafka::new(&broker.address);
    kafka.create("in", 1);
    produce_odd_header(&broker);
    kafka.produce("in", [Seen { payload: Some(b"next".into()), ..Seen::default() }]);
    let place = format!("kafka://{}/in", broker.address);
    let bridge = Bridge::start(&ringway, &place, "queue:orders", &FAST);
    bridge.wait_for(2);
    let client = ringway.client();
    assert_eq!(take_all(&client, "orders", 1), ["next"]);
    let taken = client.take(client.open("orders.dead").unwrap(), &TakeOptions::default()).unwrap();
    let letter = taken.message(0).unwrap();
    assert_eq!((letter.record.payload, letter.header("ok")), (&b"odd"[..], Some(&b"b"[..])));
    assert!(letter.header("ringway-error").unwrap().ends_with(b"not UTF-8"));
    assert!(!bridge.log().contains("panicked"), "{}", bridge.log());
}
