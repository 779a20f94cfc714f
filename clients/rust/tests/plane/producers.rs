//! Producers whose repeated puts are stored once.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::thread;

use ringway_client::{
    Batch, Client, Code, Error, NewMessage, Options, Producer, QueueOptions, SpreadOrder,
};
use ringway_shards::plane::{Plane, PlaneConfig};

use crate::{refusal, served, take, texts};

/// A proxy to `target` that ends one connection when the server has sent `replies` times: the
/// request arrives, and its reply does not.
pub fn lossy(target: String, replies: Arc<AtomicI64>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(&target).expect("the plane listens");
            let (back, forth) = (client.try_clone().unwrap(), server.try_clone().unwrap());
            let replies = Arc::clone(&replies);
            thread::spawn(move || pass(client, forth, || true));
            thread::spawn(move || {
                pass(server, back, || replies.fetch_sub(1, Ordering::Relaxed) != 1)
            });
        }
    });
    address
}

fn pass(mut from: TcpStream, mut to: TcpStream, on: impl Fn() -> bool) {
    let mut bytes = [0; 4096];
    while let Ok(count @ 1..) = from.read(&mut bytes) {
        if !on() || to.write_all(&bytes[..count]).is_err() {
            break;
        }
    }
    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}

/// The client repeats the put with equal producer numbers, and gets the acknowledgement of the
/// first one.
#[test]
fn a_batch_whose_answer_was_lost_is_stored_once() {
    let (plane, client) = served();
    let options = QueueOptions { dedup_ms: 60_000, ..QueueOptions::default() };
    let queue = client.declare("once", Some(options)).unwrap();
    // The greeting and the first put are answered. The reply to the second put is lost.
    let replies = Arc::new(AtomicI64::new(3));
    let producer = producer(&plane, &replies);
    let first = producer.put(queue, &["a", "b"]).unwrap();
    let second = producer.put(queue, &["c"]).unwrap();
    assert!(replies.load(Ordering::Relaxed) < 0, "the cut happened");
    assert_eq!((first.first_sequence, first.duplicate), (0, false));
    assert_eq!((second.first_sequence, second.duplicate), (2, true), "put before, answered now");
    assert_eq!(texts(&take(&client, queue)), ["a", "b", "c"]);
}

/// A client that loses one connection after so many replies.
fn producer(plane: &Plane, replies: &Arc<AtomicI64>) -> Client {
    let address = lossy(plane.address().to_string(), Arc::clone(replies));
    let options = Options { shard_aware: false, ..Options::default() };
    Client::connect(&address, &options).expect("the way to the plane is open")
}

#[test]
fn without_deduplication_a_lost_reply_leaves_the_result_unknown() {
    let (plane, client) = served();
    let queue = client.declare("forgetful", None).unwrap();
    let producer = producer(&plane, &Arc::new(AtomicI64::new(2)));
    let error = producer.put(queue, &["x"]).expect_err("it might be there twice");
    assert!(matches!(error, Error::Closed) && error.fate_unknown(), "{error}");
    assert_eq!(texts(&take(&client, queue)), ["x"], "it was stored, once");
    producer.put(queue, &["y"]).expect("the next one takes a new connection");
}

#[test]
fn a_sender_that_is_dropped_has_sent_all_its_messages() {
    let (_plane, client) = served();
    let queue = client.declare("events", None).unwrap();
    let sender = client.sender(queue);
    (0..1_000).for_each(|_| sender.send(&ringway_client::NewMessage::new("x")).unwrap());
    drop(sender);
    assert_eq!(client.stat_queue(queue).unwrap().get(0, "ready"), 1_000);
}

#[test]
fn numbers_are_refused_until_their_queue_remembers_them() {
    let (_plane, client) = served();
    let queue = client.declare("forgetful", None).unwrap();
    let (batch, first) = (Batch::of(&["x"]).unwrap(), Producer { id: 7, sequence: 0 });
    assert_eq!(client.put_as(queue, first, &batch).unwrap_err().code(), Some(Code::Unsupported));
    assert!(take(&client, queue).is_empty());
    client.alter(queue, QueueOptions { dedup_ms: 60_000, ..QueueOptions::default() }).unwrap();
    assert!(!client.put_as(queue, first, &batch).unwrap().duplicate);
}

#[test]
fn a_producer_goes_on_where_another_stopped() {
    let (_plane, client) = served();
    let options = QueueOptions { dedup_ms: 60_000, ..QueueOptions::default() };
    let queue = client.declare("resumed", Some(options)).unwrap();
    let (batch, first) = (Batch::of(&["x"]).unwrap(), Producer { id: 7, sequence: 0 });
    assert!(!client.put_as(queue, first, &batch).unwrap().duplicate);
    assert!(client.put_as(queue, first, &batch).unwrap().duplicate, "the same number again");
    let next = Producer { sequence: 1, ..first };
    assert!(!client.put_as(queue, next, &batch).unwrap().duplicate);
    assert_eq!(take(&client, queue).count(), 2);
    // Two batches with overlapping numbers are an error.
    let overlapping = client.put_as(queue, first, &Batch::of(&["x", "y"]).unwrap());
    assert_eq!(refusal(overlapping), Code::Conflict);
}

#[test]
fn a_spread_queue_knows_the_deduplication_ids_of_other_clients() {
    let (plane, client) = served();
    let spread = QueueOptions { spread: 2, dedup_ms: 60_000, ..QueueOptions::default() };
    let queue = client.declare("spread", Some(spread)).unwrap();
    let ids = Vec::from_iter((0..16).map(|number| format!("order-{number}")));
    let messages = || ids.iter().map(|id| NewMessage::new("x").deduplication_id(id.as_str()));
    let mut batch = Batch::default();
    messages().for_each(|message| batch.add(&message).unwrap());
    // The replies to the greeting and to the request for the parts arrive, but not that to the put.
    let replies = Arc::new(AtomicI64::new(3));
    producer(&plane, &replies).put_batch(queue, &batch).expect("the put is repeated");
    assert!(replies.load(Ordering::Relaxed) < 0, "the cut happened");
    for _ in 0..20 {
        let connect = || Client::connect(&plane.address().to_string(), &Options::default());
        connect().unwrap().put_batch(queue, &batch).unwrap();
        let other = connect().unwrap();
        let sender = other.sender(queue);
        messages().for_each(|message| sender.send(&message).unwrap());
        sender.flush().unwrap();
    }
    client.put_batch(queue, &batch).unwrap();
    assert_eq!(client.purge(queue).unwrap(), 16);
}

/// A queue with order per key does not accept producer numbers, so the client leaves out its own.
#[test]
fn a_spread_queue_with_keys_takes_what_the_client_puts() {
    let (_plane, client) = served();
    let spread =
        QueueOptions { spread: 2, spread_order: SpreadOrder::PerKey, ..QueueOptions::default() };
    let queue = client.declare("spread", Some(spread)).unwrap();
    let mut batch = Batch::default();
    for key in ["a", "b", "c", "d"] {
        batch.add(&NewMessage::new("x").key(key)).unwrap();
    }
    assert_eq!(client.put_batch(queue, &batch).unwrap().count, 4);
}

#[test]
fn small_parts_fill_evenly_and_takes_stay_with_urgent_messages() {
    let plane = Plane::start(PlaneConfig { shards: 4, ..PlaneConfig::default() }).unwrap();
    let client = crate::connect(&plane);
    let options = QueueOptions { spread: 4, messages_max: 20, ..QueueOptions::default() };
    let small = client.declare("small", Some(options)).unwrap();
    (0..48).for_each(|_| _ = client.put(small, &["job"]).unwrap());

    let options = QueueOptions { spread: 4, ..QueueOptions::default() };
    let queue = client.declare("large", Some(options)).unwrap();
    (0..40).for_each(|_| _ = client.put(queue, &["low"; 100]).unwrap());
    let mut urgent = ringway_client::Batch::default();
    (0..300)
        .for_each(|_| urgent.push(&[ringway_client::Attribute::Priority(7)], b"urgent").unwrap());
    client.put_batch(queue, &urgent).unwrap();
    let (one, mut left, mut others) = (ringway_client::TakeOptions::default(), 300, 0);
    while left > 0 {
        match client.take(queue, &one).unwrap().message(0).unwrap().sequence >> 60 {
            7 => left -= 1,
            _ => others += u32::from(left < 300),
        }
    }
    assert!(others <= 150, "{others}");
}

#[test]
fn one_client_uses_all_parts_of_a_spread_queue() {
    let config = PlaneConfig { shards: 12, ..PlaneConfig::default() };
    let plane = Plane::start(config).expect("this host can");
    for (name, dedup_ms) in [("plain", 0), ("deduplicated", 60_000)] {
        let options = QueueOptions { spread: 12, dedup_ms, ..QueueOptions::default() };
        crate::connect(&plane).declare(name, Some(options)).unwrap();
        let client = crate::connect(&plane);
        let (queue, mut parts) = (client.open(name).unwrap(), [0; 12]);
        for _ in 0..64 * 12 * 2 {
            parts[(client.put(queue, &["job"]).unwrap().first_sequence >> 52) as usize] += 1;
        }
        assert!(parts.iter().all(|count| (64..=3 * 64).contains(count)), "{name}: {parts:?}");
        let requests = || {
            let shards = client.stat_plane().unwrap();
            Vec::from_iter(
                shards.rows().map(|row| row.iter().find(|it| it.0 == "requests").unwrap().1),
            )
        };
        let (before, one) = (requests(), ringway_client::TakeOptions::default());
        (0..64 * 12 * 2).for_each(|_| assert_eq!(client.take(queue, &one).unwrap().count(), 1));
        let asked = Vec::from_iter(requests().iter().zip(before).map(|(now, then)| now - then));
        assert!(asked.iter().all(|one| 4 * one < asked.iter().sum()), "{name}: {asked:?}");
    }
}
