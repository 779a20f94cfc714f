//! One client with many callers, and lost connections.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ringway_client::{
    Client, Code, Error, FullPolicy, NewMessage, Options, QueueOptions, State, SubscribeOptions,
    TakeOptions,
};
use ringway_shards::plane::{Plane, PlaneConfig};

use crate::producers::lossy;
use crate::waiting::within;
use crate::{connect, refusal, served, take, texts};

const PATIENCE: Duration = Duration::from_secs(20);

#[test]
fn every_thread_gets_its_own_replies_over_one_connection_to_each_shard() {
    let (_plane, client) = served();
    thread::scope(|scope| {
        for caller in 0..16_u8 {
            let client = client.clone();
            scope.spawn(move || {
                for length in (0..40_000).step_by(400) {
                    let body = vec![caller; length];
                    assert!(client.echo(&body).unwrap() == body, "caller {caller}, {length} bytes");
                }
            });
        }
    });
    assert!(client.stat_plane().unwrap().sum("connections") <= 2);
}

#[test]
fn more_threads_wait_than_their_connection_has_room_for() {
    let (_plane, client) = served();
    let queue = client.declare("idle", None).unwrap();
    for messages_max in [1, 10] {
        let options = TakeOptions { messages_max, wait: PATIENCE, ..TakeOptions::default() };
        thread::scope(|scope| {
            for _ in 0..64 {
                scope.spawn(|| assert!(!client.take(queue, &options).unwrap().is_empty()));
            }
            thread::sleep(Duration::from_millis(300));
            client.put(queue, &vec!["x"; 64 * messages_max as usize]).unwrap();
        });
    }
}

/// A take that waits does not delay other requests on its connection.
#[test]
fn a_waiting_take_delays_no_other_request() {
    let (_plane, client) = served();
    let queue = client.declare("slow", None).unwrap();
    let waiting = client.clone();
    let waiter = thread::spawn(move || {
        waiting.take(queue, &TakeOptions { wait: PATIENCE, ..TakeOptions::default() })
    });
    for _ in 0..100 {
        client.ping().unwrap();
    }
    client.put(queue, &["at last"]).unwrap();
    assert_eq!(texts(&waiter.join().unwrap().unwrap()), ["at last"]);
}

#[test]
fn single_messages_travel_in_batches_and_in_order() {
    const MESSAGES: usize = 20_000;
    let (_plane, client) = served();
    let queue = client.declare("many", None).unwrap();
    let before = client.stat_plane().unwrap().sum("requests");
    let sender = client.sender(queue);
    for number in 0..MESSAGES {
        sender.send(&NewMessage::new(number.to_string())).unwrap();
    }
    sender.flush().unwrap();
    let requests = client.stat_plane().unwrap().sum("requests") - before;
    assert!(requests < MESSAGES as u64 / 2, "{requests} requests for {MESSAGES} messages");
    let mut next = 0;
    while next < MESSAGES {
        let taken = take(&client, queue);
        for text in texts(&taken) {
            assert_eq!(text, next.to_string());
            next += 1;
        }
    }
}

#[test]
fn a_sender_says_what_was_refused() {
    let (_plane, client) = served();
    let small = QueueOptions { messages_max: 1_000, ..QueueOptions::default() };
    let sender = client.sender(client.declare("small", Some(small)).unwrap());
    let sent = (0..3_000).try_for_each(|_| sender.send(&NewMessage::new(&[0; 1_000])));
    assert_eq!(refusal(sent.and_then(|()| sender.flush())), Code::QueueFull);
    // The next batch was refused as well.
    let _ = sender.flush();
    sender.flush().expect("each error is told once");
}

/// Messages that were pushed before the connection ended are delivered again on the next one.
#[test]
fn a_subscription_goes_on_after_its_connection() {
    let (plane, client) = served();
    let queue = client.declare("pushed", None).unwrap();
    client.put(queue, &["1"]).unwrap();
    // The greeting, the subscription and its first delivery arrive. The next reply is lost.
    let replies = Arc::new(AtomicI64::new(4));
    let address = lossy(plane.address().to_string(), Arc::clone(&replies));
    let options = Options { shard_aware: false, ..Options::default() };
    let fragile = Client::connect(&address, &options).unwrap();
    let mut subscription = fragile.subscribe(queue, &SubscribeOptions::default()).unwrap();
    let first = subscription.next(PATIENCE).unwrap().expect("it is ready");
    assert_eq!(texts(&first), ["1"]);
    while replies.load(Ordering::Relaxed) >= 1 {
        let _ = fragile.ping();
    }
    let again = subscription.next(PATIENCE).unwrap().expect("it comes back");
    assert_eq!((texts(&again), subscription.restored()), (vec!["1".to_owned()], 1));
    assert_eq!(fragile.ack(&again, &[again.all()]).unwrap().settled, 1);
    let late = fragile.ack(&first, &[first.all()]);
    assert!(late.is_err() || late.unwrap().settled == 0, "that lease died with its connection");
}

fn start(address: Option<SocketAddr>) -> Plane {
    let mut config = PlaneConfig { shards: 1, ..PlaneConfig::default() };
    if let Some(address) = address {
        config.listen = address;
    }
    Plane::start(config).expect("this host can")
}

#[test]
fn a_hundred_clients_come_back_when_the_server_does() {
    let plane = start(None);
    let address = plane.address();
    let clients: Vec<_> = (0..100)
        .map(|_| Client::connect(&address.to_string(), &Options::default()).unwrap())
        .collect();
    plane.stop().expect("no shard was lost");
    let waiting: Vec<_> =
        clients.iter().cloned().map(|client| thread::spawn(move || client.ping())).collect();
    let plane = start(Some(address));
    for waiter in waiting {
        waiter.join().unwrap().expect("a ping is repeated until the server is there");
    }
    assert!(clients.iter().all(|client| client.state() == State::Ready));
    plane.stop().expect("no shard was lost");
}

/// A batch of all waiting messages would exceed the limit of the queue.
#[test]
fn single_messages_fit_a_queue_of_few() {
    let (_plane, client) = served();
    let few =
        QueueOptions { messages_max: 10, full_policy: FullPolicy::Hold, ..QueueOptions::default() };
    let (queue, results) = (client.declare("few", Some(few)).unwrap(), client.clone());
    let sender = client.sender(queue);
    let consumer = thread::spawn(move || {
        let (mut next, wait) = (0, TakeOptions { wait: PATIENCE, ..TakeOptions::default() });
        while next < 500 {
            let taken = results.take(queue, &wait).unwrap();
            for text in texts(&taken) {
                assert_eq!(text, next.to_string());
                next += 1;
            }
            results.ack(&taken, &[taken.all()]).unwrap();
        }
    });
    for number in 0..500 {
        sender.send(&NewMessage::new(number.to_string())).unwrap();
    }
    sender.flush().unwrap();
    consumer.join().unwrap();
}

#[test]
fn closing_a_client_flushes_its_senders() {
    let (plane, watcher) = served();
    let client = connect(&plane);
    let queue = client.declare("last-words", None).unwrap();
    let sender = client.sender(queue);
    (0..5_000).for_each(|number| sender.send(&NewMessage::new(number.to_string())).unwrap());
    drop(sender);
    client.close().unwrap();
    assert_eq!(watcher.stat_queue(queue).unwrap().sum("ready"), 5_000);
}

#[test]
fn closing_a_client_tells_what_a_dropped_sender_could_not() {
    let (plane, watcher) = served();
    let client = connect(&plane);
    let one = QueueOptions { messages_max: 1, ..QueueOptions::default() };
    let queue = client.declare("one", Some(one)).unwrap();
    client.put(queue, &["first"]).unwrap();
    let sender = client.sender(queue);
    sender.send(&NewMessage::new("no room")).unwrap();
    drop(sender);
    // The reply arrives before or after the client is closed.
    thread::sleep(Duration::from_millis(50));
    assert_eq!(refusal(client.close()), Code::QueueFull);
    assert_eq!(watcher.stat_queue(queue).unwrap().sum("ready"), 1);
}

/// Another thread closes the client during a request, which may have been carried out.
#[test]
fn requests_in_flight_when_a_client_is_closed_have_an_unknown_result() {
    let (_plane, client) = served();
    let queue = client.declare("slow", None).unwrap();
    let waiting = client.clone();
    let options = TakeOptions { wait: PATIENCE, acknowledged: true, ..TakeOptions::default() };
    let waiter = thread::spawn(move || waiting.take(queue, &options));
    thread::sleep(Duration::from_millis(100));
    client.close().unwrap();
    let error = waiter.join().unwrap().unwrap_err();
    assert!(error.fate_unknown(), "{error:?}");
}

/// One waiting thread reads for all. When it has its own reply, it passes this task to a thread
/// that still waits, and not to one that waited earlier.
#[test]
fn the_next_reader_is_a_waiting_thread() {
    let (_plane, client) = served();
    let queue = client.declare("slow", None).unwrap();
    let mut gone = client.subscribe(queue, &SubscribeOptions::default()).unwrap();
    assert!(gone.next(Duration::from_millis(20)).unwrap().is_none());
    gone.credit(0, 0).unwrap();
    let began = Instant::now();
    thread::scope(|scope| {
        for wait_ms in [300, 600] {
            let wait = Duration::from_millis(wait_ms);
            let options = TakeOptions { wait, ..TakeOptions::default() };
            let client = &client;
            scope.spawn(move || assert!(client.take(queue, &options).unwrap().is_empty()));
            thread::sleep(Duration::from_millis(50));
        }
    });
    assert!(began.elapsed() < PATIENCE / 2, "no thread read the second answer");
}

#[test]
fn a_client_reports_its_state() {
    let (plane, _) = served();
    let client = Client::new(&plane.address().to_string(), &Options::default());
    let mut watch = client.watch();
    assert_eq!(client.state(), State::Connecting);
    client.ping().unwrap();
    assert_eq!(watch.changed(PATIENCE), Some(State::Ready));
    client.close().unwrap();
    assert_eq!(watch.changed(PATIENCE), Some(State::Closed));
    assert!(matches!(client.ping(), Err(Error::Unusable(_))));
    assert_eq!(watch.changed(Duration::ZERO), None);
}

#[test]
fn an_idle_connection_is_closed_and_opened_again() {
    let (plane, watcher) = served();
    let options = Options { idle_timeout: Duration::from_millis(100), ..Options::default() };
    let client = Client::connect(&plane.address().to_string(), &options).unwrap();
    let connections = || watcher.stat_plane().unwrap().sum("connections");
    let before = connections();
    within("a connection is closed", PATIENCE, || connections() < before);
    assert_eq!(connections(), before - 1, "the idle one is gone");
    client.ping().expect("it connects again");
}
