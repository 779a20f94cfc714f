//! What a message keeps on its way, in all directions.

use std::collections::BTreeSet;

use futures_util::{FutureExt, StreamExt};
use ringway_client::{Attribute, Batch, NewMessage, TakeOptions};

use crate::kafka::{Kafka, Seen};
use crate::nats::Nats;
use crate::servers::{Bridge, Server, until};

/// A group is faster to join with a short session, which needs more heartbeats.
pub const FAST: [&str; 2] = ["--set=session.timeout.ms=2000", "--set=heartbeat.interval.ms=200"];

#[test]
fn a_topic_comes_back_from_a_queue_as_it_was() {
    let (ringway, broker) = (Server::ringway(), Server::kafka());
    let kafka = Kafka::new(&broker.address);
    kafka.create("orders", 3);
    kafka.create("copy", 3);
    let all: Vec<_> = (0..300_u32)
        .map(|number| Seen {
            key: Some(format!("customer {}", number % 50).into()),
            payload: (number != 7).then(|| format!("order {number}").into()),
            time: Some(1_700_000_000_000 + i64::from(number)),
            headers: vec![
                ("traceparent".into(), format!("00-{number:032x}-00f067aa0ba902b7-01").into()),
                ("bytes".into(), vec![0, 255, number as u8]),
            ],
        })
        .collect();
    kafka.produce("orders", all.clone());
    let place = |topic| format!("kafka://{}/{topic}", broker.address);
    let there = Bridge::start(&ringway, &place("orders"), "queue:orders", &FAST);
    there.wait_for(300);
    let back = Bridge::start(&ringway, "queue:orders", &place("copy"), &[]);
    back.wait_for(300);
    let read = kafka.read("copy", 300);
    assert_eq!(BTreeSet::from_iter(&read), BTreeSet::from_iter(&all));
    // Messages of a key keep their order.
    for key in all[..50].iter().map(|message| &message.key) {
        let times: Vec<_> = read.iter().filter(|it| it.key == *key).map(|it| it.time).collect();
        assert!(times.is_sorted(), "{times:?}");
    }
}

#[test]
fn a_stream_comes_back_from_a_queue_as_it_was() {
    let (ringway, server) = (Server::ringway(), Server::nats());
    let nats = Nats::new(&server);
    nats.create("IN", "orders.*");
    nats.create("OUT", "copy");
    for number in 0..100 {
        let (number, subject) = (number.to_string(), ["orders.eu", "orders.us"][number % 2]);
        nats.publish(subject, &number, &[("traceparent", "00-1-2-01"), ("number", &number)]);
    }
    let place = |subject| format!("nats://{}/{subject}", server.address);
    let there = Bridge::start(&ringway, &place("orders.*"), "queue:orders", &[]);
    there.wait_for(100);
    let back = Bridge::start(&ringway, "queue:orders", &place("copy"), &[]);
    back.wait_for(100);
    let copies = nats.messages("OUT");
    assert_eq!(copies.len(), 100);
    for (number, message) in copies.iter().enumerate() {
        assert_eq!(message.payload, number.to_string());
        let header = |name| message.headers.as_ref().unwrap().get(name).unwrap().as_str();
        assert_eq!(header("number"), number.to_string());
        assert_eq!(header("traceparent"), "00-1-2-01");
        assert_eq!(header("ringway-subject"), ["orders.eu", "orders.us"][number % 2]);
    }
}

#[test]
fn a_key_and_a_long_message_pass_nats() {
    let (ringway, server) = (Server::ringway(), Server::nats());
    let nats = Nats::new(&server);
    nats.create("OUT", "copy");
    let client = ringway.client();
    let queue = client.declare("orders", None).unwrap();
    let mut batch = Batch::default();
    batch.add(&NewMessage::new("short").key("k").header("Nats-Rollup", "all")).unwrap();
    client.put_batch(queue, &batch).unwrap();
    let long = "long ".repeat(18_000);
    client.put_long(queue, &NewMessage::new(""), long.as_bytes()).unwrap();
    let place = format!("nats://{}/copy", server.address);
    let there = Bridge::start(&ringway, "queue:orders", &place, &[]);
    there.wait_for(2);
    let back = Bridge::start(&ringway, &place, "queue:copy", &[]);
    back.wait_for(2);
    let copy = client.open("copy").unwrap();
    let taken = client.take(copy, &TakeOptions { messages_max: 9, ..Default::default() }).unwrap();
    let [one, two] = [0, 1].map(|index| taken.message(index).unwrap());
    let has_key = one.record.attributes().any(|it| it == Attribute::Key(b"k"));
    assert!(one.record.payload == b"short" && has_key);
    assert_eq!(client.body(&taken, &two).unwrap(), long.as_bytes());
}

#[test]
fn core_nats_needs_no_stream() {
    let (ringway, server) = (Server::ringway(), Server::nats());
    let nats = Nats::new(&server);
    let place = |subject| format!("nats-core://{}/{subject}", server.address);
    let _there = Bridge::start(&ringway, &place("in.>"), "queue:orders", &[]);
    let back = Bridge::start(&ringway, "queue:orders", &place("out"), &[]);
    let mut out = nats.subscribe("out");
    // What is sent before the bridge has subscribed is lost.
    until("a message arrives", || {
        nats.send("in.a.b", "early");
        back.report()["copied"].as_u64() > Some(0)
    });
    let sent: Vec<_> = (0..50).map(|number| number.to_string()).collect();
    sent.iter().for_each(|number| nats.send("in.a.b", number));
    let mut received = Vec::new();
    until("all messages arrive", || {
        while let Some(Some(message)) = out.next().now_or_never() {
            received.extend((message.payload != "early").then_some(message.payload));
        }
        received.len() >= sent.len()
    });
    assert_eq!(received, sent);
}
