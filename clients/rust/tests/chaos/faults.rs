//! Single faults, and how the client must handle them.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use ringway_client::{
    Client, Error, NewMessage, Options, QueueOptions, SubscribeOptions, TakeOptions, tokio as tasks,
};
use ringway_protocol::HEADER_BYTES;
use ringway_shards::plane::{Plane, PlaneConfig};

use crate::proxy::{End, Proxy, Treatment};
use crate::runtime;
use crate::waiting::{until, within};

const PATIENCE: Duration = Duration::from_secs(20);
/// Bytes of a greeting and its answer, at least.
const GREETING_BYTES: usize = 112;

/// One shard without an address of its own, so that all connections use the common address.
fn plane() -> Plane {
    let config = PlaneConfig { shards: 1, ..PlaneConfig::default() };
    Plane::start(config).expect("this host can")
}

fn options() -> Options {
    let (backoff, patience) = (Duration::from_millis(1), Duration::from_secs(10));
    Options { backoff, backoff_max: backoff, reply_timeout: patience, ..Options::default() }
}

/// A proxy whose first connection ends after so many bytes; the other connections do not end.
fn cut_once(target: SocketAddr, end: End, after: usize) -> Proxy {
    let mut first = Some((end, after));
    Proxy::start(target, move || Treatment { end: first.take(), ..Treatment::default() })
}

/// The client connects again, and does not mistake the server for one of another protocol.
#[test]
fn a_greeting_may_be_cut_off_at_any_byte() {
    let plane = plane();
    for after in 1.. {
        let proxy = cut_once(plane.address(), End::Reset, after);
        let threads = Client::new(&proxy.address(), &options());
        threads.ping().unwrap_or_else(|error| panic!("cut off after {after} bytes: {error}"));
        if proxy.accepted() == 1 {
            // The greeting and the ping were answered before.
            return assert!(after > 4 * HEADER_BYTES, "{after}");
        }
        drop(proxy);
        let proxy = cut_once(plane.address(), End::Reset, after);
        runtime().block_on(async {
            let tasks = tasks::Client::new(&proxy.address(), &options());
            let ping = tasks.ping().await;
            ping.unwrap_or_else(|error| panic!("cut off after {after} bytes: {error}"));
        });
    }
}

/// An acknowledgement was carried out, its reply was lost, and then no server is left for the
/// repeat. The last attempt certainly did nothing, but the first one may have been carried out.
#[test]
fn a_result_stays_unknown_when_no_server_is_left() {
    let plane = plane();
    let direct = Client::connect(&plane.address().to_string(), &options()).unwrap();
    let queue = direct.declare("acknowledged", None).unwrap();
    direct.put(queue, &["x"]).unwrap();
    let proxy = cut_once(plane.address(), End::Reset, usize::MAX);
    let reply_timeout = Duration::from_millis(500);
    let client = Client::new(&proxy.address(), &Options { reply_timeout, ..options() });
    let taken = client.take(queue, &TakeOptions::default()).unwrap();
    proxy.strike(End::Silence);
    thread::scope(|scope| {
        let ack = scope.spawn(|| client.ack(&taken, &[taken.all()]));
        until("the ack has arrived", || direct.stat_queue(queue).unwrap().get(0, "leased") == 0);
        drop(proxy);
        let error = ack.join().unwrap().expect_err("no server answers");
        assert!(error.fate_unknown(), "{error}");
    });
}

/// The connection accepts little data at a time, so that every send is partial: of a large request,
/// of many small ones, and of concurrent ones. The rest follows as soon as there is room.
#[test]
fn what_does_not_fit_the_socket_follows_at_once() {
    let plane = plane();
    let proxy = Proxy::start(plane.address(), Treatment::default);
    let client = Client::new(&proxy.address(), &options());
    let queue = client.declare("large", None).unwrap();
    let (message, began) = (vec![7; 60_000], Instant::now());
    let sender = client.sender(queue);
    (0..100).for_each(|_| sender.send(&NewMessage::new(&message)).unwrap());
    sender.flush().unwrap();
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                for count in 1..16 {
                    client.put(queue, &vec![&message; count]).unwrap();
                }
            });
        }
    });
    assert_eq!(client.stat_queue(queue).unwrap().get(0, "ready"), 100 + 8 * 120);
    assert!(began.elapsed() < options().heartbeat, "nothing waited for a sign of life");
}

/// A silent server is detected after two heartbeats, also while a request is larger than the
/// connection holds, and while callers send more requests. Requests that can be repeated succeed on
/// the next connection.
#[test]
fn silence_is_found_out_whatever_callers_do() {
    let plane = plane();
    let heartbeat = Duration::from_millis(150);
    let options = Options { heartbeat, ..options() };
    let window = QueueOptions { dedup_ms: 60_000, ..QueueOptions::default() };
    let proxy = Proxy::start(plane.address(), Treatment::default);
    let found = |began: Instant| {
        let took = began.elapsed();
        assert!((heartbeat..40 * heartbeat).contains(&took), "after {took:?}");
    };
    let client = Client::connect(&proxy.address(), &options).unwrap();
    let queue = client.declare("large", Some(window)).unwrap();
    proxy.strike(End::Standstill);
    let began = Instant::now();
    client.put(queue, &vec![[7; 60_000]; 16]).unwrap();
    found(began);

    proxy.strike(End::Silence);
    let began = Instant::now();
    thread::scope(|scope| {
        let first = scope.spawn(|| client.ping().map(|()| found(began)));
        for _ in 0..40 {
            thread::sleep(heartbeat / 5);
            scope.spawn(|| client.ping().unwrap());
        }
        first.join().unwrap().unwrap();
    });

    runtime().block_on(async {
        let client = tasks::Client::connect(&proxy.address(), &options).await.unwrap();
        proxy.strike(End::Standstill);
        let began = Instant::now();
        client.put(queue, &vec![[7; 60_000]; 16]).await.unwrap();
        found(began);

        proxy.strike(End::Silence);
        let began = Instant::now();
        let others = async {
            for _ in 0..40 {
                tokio::time::sleep(heartbeat / 5).await;
                let client = client.clone();
                tokio::spawn(async move { client.ping().await.unwrap() });
            }
        };
        let first = async { client.ping().await.map(|()| found(began)) };
        tokio::join!(first, others).0.unwrap();
    });
}

/// The messages of a sender wait behind a large request when the connection ends. None of them was
/// sent, so they are sent on the next connection, also to a queue that would not detect a repeat.
#[test]
fn what_never_went_out_goes_out_on_the_next_connection() {
    let plane = plane();
    let proxy = Proxy::start(plane.address(), Treatment::default);
    let client = Client::connect(&proxy.address(), &options()).unwrap();
    for attempt in 0..10 {
        let queue = client.declare(&format!("forgetful/{attempt}"), None).unwrap();
        proxy.strike(End::Standstill);
        let (large, flushed) = thread::scope(|scope| {
            let large = scope.spawn(|| client.put(queue, &vec![[7; 60_000]; 16]));
            thread::sleep(Duration::from_millis(100) * (attempt + 1));
            let sender = client.sender(queue);
            sender.send(&NewMessage::new("behind it")).unwrap();
            proxy.strike(End::Reset);
            let flushed = sender.flush();
            (large.join().unwrap(), flushed)
        });
        // The kernel may have had room for all of the large request. It counts as sent then.
        // On a busy host the small one may have gone out first.
        let errors = [large.as_ref().err(), flushed.as_ref().err()];
        if errors.into_iter().flatten().any(|error| error.fate_unknown()) {
            continue;
        }
        flushed.unwrap();
        assert_eq!(client.stat_queue(queue).unwrap().get(0, "ready"), 17);
        return;
    }
    panic!("in each attempt, a request counted as sent");
}

/// The connection is reset after each number of bytes of a request or its reply. A take is repeated
/// and never returns a part of a message. The queue does not detect repeated puts: after a reply
/// the message is stored, and otherwise the error says that the result is unknown, or the message
/// is not stored.
#[test]
fn a_frame_may_be_cut_off_at_any_byte() {
    let plane = plane();
    let direct = Client::connect(&plane.address().to_string(), &options()).unwrap();
    let soon = QueueOptions { lease_ms: 10, ..QueueOptions::default() };
    let (message, mut resets) = (b"0123456789".repeat(4), 0);
    for after in (GREETING_BYTES..).step_by(5) {
        let queue = direct.declare(&format!("cut-{after}"), Some(soon)).unwrap();
        let proxy = cut_once(plane.address(), End::Reset, after);
        let client = match Client::connect(&proxy.address(), &options()) {
            // The answer has the version of the program, whose length varies.
            Err(_) if after < 2 * GREETING_BYTES && resets == 0 => continue,
            connected => connected.unwrap(),
        };
        let put = client.put(queue, &[&message]);
        let stored = direct.stat_queue(queue).unwrap().get(0, "ready");
        match &put {
            Ok(_) => assert_eq!(stored, 1, "cut off after {after} bytes"),
            Err(error) if error.fate_unknown() => assert!(stored <= 1),
            Err(error) => assert_eq!(stored, 0, "cut off after {after} bytes: {error}"),
        }
        if stored == 0 {
            direct.put(queue, &[&message]).unwrap();
        }
        let wait = TakeOptions { wait: Duration::from_secs(10), ..TakeOptions::default() };
        let taken = client.take(queue, &wait).unwrap();
        assert_eq!(taken.message(0).unwrap().record.payload, message, "after {after} bytes");
        if proxy.accepted() == 1 {
            break;
        }
        resets += 1;
    }
    assert!(resets > 20, "{resets}");
}

/// A client connects again while the server still has its old connection. Messages that were pushed
/// to the old connection are delivered again with a higher count, and messages that were taken can
/// be acknowledged on the new one.
#[test]
fn a_client_that_comes_back_gets_again_what_its_old_connection_holds() {
    let plane = plane();
    let direct = Client::connect(&plane.address().to_string(), &options()).unwrap();
    let queue = direct.declare("held", None).unwrap();
    direct.put(queue, &["taken", "pushed"]).unwrap();
    let proxy = Proxy::start(plane.address(), Treatment::default);
    let client = Client::connect(&proxy.address(), &options()).unwrap();
    let taken = client.take(queue, &TakeOptions::default()).unwrap();
    let mut subscription = client.subscribe(queue, &SubscribeOptions::default()).unwrap();
    let pushed = subscription.next(PATIENCE).unwrap().expect("one is left");
    proxy.strike(End::HalfOpen);
    assert_eq!(client.ack(&taken, &[taken.all()]).unwrap().settled, 1, "its lease lives on");
    assert_eq!(direct.stat_plane().unwrap().sum("connections"), 3, "the old one is there");
    let again = subscription.next(PATIENCE).unwrap().expect("it comes again");
    let (first, second) = (pushed.message(0).unwrap(), again.message(0).unwrap());
    assert_eq!((second.sequence, second.deliveries), (first.sequence, first.deliveries + 1));
    assert_eq!(client.ack(&again, &[again.all()]).unwrap().settled, 1);
    assert_eq!(direct.stat_plane().unwrap().sum("connections"), 2);
}

/// A thousand subscriptions share a connection. One of them is never read, and its queue has many
/// messages. The other subscriptions and requests go on.
#[test]
fn a_subscription_that_stands_still_stops_no_other() {
    const OTHERS: usize = 999;
    let plane = plane();
    let client = Client::connect(&plane.address().to_string(), &options()).unwrap();
    let [still, busy] = ["still", "busy"].map(|name| client.declare(name, None).unwrap());
    (0..100).for_each(|_| drop(client.put(still, &[[7; 10_000]; 20]).unwrap()));
    let one = SubscribeOptions { messages: 1, bytes: 4_096, ..SubscribeOptions::default() };
    let mut others: Vec<_> = (0..OTHERS).map(|_| client.subscribe(busy, &one).unwrap()).collect();
    let _stalled = client.subscribe(still, &SubscribeOptions::default()).unwrap();
    for _ in 0..3 {
        client.put(busy, &[""; OTHERS]).unwrap();
        for other in &mut others {
            let taken = other.next(PATIENCE).unwrap().expect("each gets one");
            client.ack(&taken, &[taken.all()]).unwrap();
        }
    }
    assert_eq!(client.stat_plane().unwrap().sum("connections"), 1);
}

/// A server stops answering: the request fails after the reply timeout with an unknown result.
/// Later the client finds a server that answers.
#[test]
fn a_late_reply_is_an_error_and_the_client_recovers() {
    let plane = plane();
    let (due, heartbeat) = (Duration::from_millis(200), Duration::from_millis(300));
    let options = Options { reply_timeout: due, heartbeat, ..options() };
    let proxy = Proxy::start(plane.address(), Treatment::default);
    let client = Client::connect(&proxy.address(), &options).unwrap();
    let queue = client.declare("q", None).unwrap();
    proxy.strike(End::Silence);
    let began = Instant::now();
    let error = client.purge(queue).unwrap_err();
    assert!(matches!(error, Error::Timeout { .. }) && error.fate_unknown(), "{error}");
    assert!(
        (due..Duration::from_secs(5)).contains(&began.elapsed()),
        "after {:?}",
        began.elapsed()
    );
    let left = Duration::from_secs(30).saturating_sub(began.elapsed());
    within("it finds another connection", left, || client.ping().is_ok());
}

/// A connection ended while it was unused, as after a restart of the server. The next request uses
/// another connection, and its result is certain.
#[test]
fn a_connection_that_ended_while_unused_is_replaced() {
    let plane = plane();
    let proxy = Proxy::start(plane.address(), Treatment::default);
    let threads = Client::connect(&proxy.address(), &options()).unwrap();
    let queue = threads.declare("forgetful", None).unwrap();
    let pause = Duration::from_millis(50);
    runtime().block_on(async {
        let tasks = tasks::Client::connect(&proxy.address(), &options()).await.unwrap();
        proxy.strike(End::Close);
        tokio::time::sleep(pause).await;
        threads.put(queue, &["x"]).unwrap();
        tasks.put(queue, &["x"]).await.unwrap();
    });
    assert_eq!(threads.purge(queue).unwrap(), 2);
}
