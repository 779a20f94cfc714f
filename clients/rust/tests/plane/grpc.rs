//! The client over gRPC against a plane in this process.

use ringway_chaos::proxy::{End, Proxy, Treatment};
use ringway_client::grpc::Client;
use ringway_client::tokio::Client as Native;
use ringway_client::{
    Code, Error, FullPolicy, NewMessage, Observer, Options, QueueOptions, Retry, Step, TakeOptions,
};
use ringway_gateway::{Gateway, GatewayConfig};
use ringway_shards::plane::{Plane, PlaneConfig};
use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// A timeout that no test reaches, even on a slow and busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// A plane with the gateway.
fn plane(set_up: impl FnOnce(&mut PlaneConfig)) -> Plane {
    let token = b"sesame".to_vec();
    let config = GatewayConfig {
        token,
        message_bytes_max: 8 << 20,
        request_ms: 10_000,
        heartbeat_ms: 15_000,
        ..GatewayConfig::default()
    };
    let mut config = PlaneConfig {
        shards: 2,
        gateway: Some(Arc::new(Gateway::new(config))),
        ..PlaneConfig::default()
    };
    set_up(&mut config);
    Plane::start(config).expect("this host can run it")
}

fn run<F: Future>(test: F) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        tokio::time::timeout(PATIENCE, test).await.expect("the test ends");
    });
}

async fn connect(plane: &Plane, options: &Options) -> Client {
    Native::over_grpc(&plane.address().to_string(), options).await.expect("it listens")
}

fn with_client<F: Future>(options: &Options, test: impl FnOnce(Client, String) -> F) {
    let plane = plane(|_| ());
    run(async {
        let client = connect(&plane, options).await;
        test(client, plane.address().to_string()).await
    });
}

fn options() -> Options {
    Options { token: "sesame".to_owned(), ..Options::default() }
}

fn some(messages_max: u32) -> TakeOptions {
    TakeOptions { messages_max, wait: Duration::from_secs(20), ..TakeOptions::default() }
}

#[test]
fn messages_go_come_and_are_settled() {
    with_client(&options(), |client, _| async move {
        assert!(client.declare("jobs", None).await.unwrap());
        assert!(!client.declare("jobs", None).await.unwrap());
        let long = vec![7; 5 << 20];
        let messages = [
            NewMessage::new("one").key("k").header("trace", "a1"),
            NewMessage::new(&long),
            NewMessage::new("three"),
        ];
        let placed = client.put("jobs", &messages).await.unwrap();
        assert_eq!((placed.first_sequence, placed.count), (0, 3));
        let mut seen = Vec::new();
        while seen.len() < 3 {
            let taken = client.take("jobs", &some(3)).await.unwrap();
            for message in taken.messages() {
                seen.push(message.record.payload.to_vec());
                if message.sequence == 0 {
                    assert_eq!(message.header("trace"), Some(&b"a1"[..]));
                }
            }
            let lease = client.extend(&taken, Duration::from_secs(77)).await.unwrap();
            assert_eq!(lease, Duration::from_secs(77));
            let settled = client.ack(&taken, &[taken.all()]).await.unwrap();
            assert_eq!((settled.settled, settled.stale), (taken.count(), 0));
            let late = client.ack(&taken, &[taken.all()]).await.unwrap_err();
            assert_eq!(late.code(), Some(Code::Stale));
        }
        assert!(seen == [b"one".to_vec(), long, b"three".to_vec()], "each of them whole");
    });
}

#[test]
fn what_is_given_back_comes_again_and_subscriptions_bring_what_comes() {
    with_client(&options(), |client, _| async move {
        client.declare("jobs", None).await.unwrap();
        let mut subscription = client.subscribe("jobs", &some(1)).await.unwrap();
        for payload in ["one", "two"] {
            client.put("jobs", &[NewMessage::new(payload)]).await.unwrap();
            for deliveries in [1, 2] {
                let taken = subscription.next().await.unwrap().expect("it goes on");
                let message = taken.message(0).expect("one at a time");
                assert_eq!(message.record.payload, payload.as_bytes());
                assert_eq!(message.deliveries, deliveries);
                let settled = match deliveries {
                    1 => client.nack(&taken, &[message.range()], Retry::BackOff).await,
                    _ => client.ack(&taken, &[message.range()]).await,
                };
                assert_eq!(settled.unwrap().settled, 1);
            }
        }
    });
}

#[derive(Debug, Default)]
struct Seen {
    steps: Mutex<Vec<Step>>,
    writes: AtomicUsize,
}

impl Observer for Seen {
    fn note(&self, step: Step, _: Instant) {
        self.steps.lock().unwrap().push(step);
        self.writes.fetch_add(usize::from(matches!(step, Step::Write(_))), Ordering::Relaxed);
    }
}

#[test]
fn refusals_have_our_codes_and_the_observer_hears_of_each_call() {
    let seen = Arc::new(Seen::default());
    let options = Options { observer: Some(seen.clone()), ..options() };
    with_client(&options, |client, address| async move {
        let missing = client.take("nowhere", &some(1)).await.unwrap_err();
        assert_eq!((missing.code(), missing.fate_unknown()), (Some(Code::NoSuchQueue), false));
        let small = QueueOptions { messages_max: 1, ..QueueOptions::default() };
        client.declare("small", Some(small)).await.unwrap();
        client.put("small", &[NewMessage::new("x")]).await.unwrap();
        let full = client.put("small", &[NewMessage::new("x")]).await.unwrap_err();
        assert_eq!(full.code(), Some(Code::QueueFull));
        assert!(full.retry_after().is_some());
        let without_token = Native::over_grpc(&address, &Options::default()).await.unwrap();
        let refused = without_token.declare("jobs", None).await.unwrap_err();
        assert_eq!(refused.code(), Some(Code::Unauthorized));
        let no_server = Native::over_grpc("127.0.0.1:1", &Options::default()).await;
        assert!(matches!(no_server, Err(Error::Connect { .. })), "{no_server:?}");
    });
    assert_eq!(seen.writes.load(Ordering::Relaxed), 4);
    let steps = seen.steps.lock().unwrap();
    assert_eq!(steps[..2], [Step::Connect, Step::Connected]);
    assert!(steps.iter().any(|step| matches!(step, Step::Done(_))));
}

#[test]
fn when_a_connection_ends_what_is_harmless_is_asked_again_and_a_put_is_not() {
    with_client(&options(), |direct, address| async move {
        let proxy = Proxy::start(address.parse().unwrap(), Treatment::default);
        let client = Native::over_grpc(&proxy.address(), &options()).await.unwrap();
        let (full_policy, one) = (FullPolicy::Hold, [NewMessage::new("one")]);
        let full = QueueOptions { messages_max: 1, full_policy, ..QueueOptions::default() };
        client.declare("full", Some(full)).await.unwrap();
        client.put("full", &one).await.unwrap();
        client.declare("empty", None).await.unwrap();
        client.declare("other", None).await.unwrap();
        let mut subscription = client.subscribe("other", &some(1)).await.unwrap();
        let harm = async {
            tokio::time::sleep(Duration::from_millis(300)).await;
            proxy.strike(End::Reset);
            tokio::time::sleep(Duration::from_millis(300)).await;
            direct.put("empty", &one).await.unwrap();
            direct.put("other", &one).await.unwrap();
        };
        let wanted = some(1);
        let (put, take) = (client.put("full", &one), client.take("empty", &wanted));
        let (held, taken, pushed, ()) = tokio::join!(put, take, subscription.next(), harm);
        let held = held.expect_err("there was no room");
        assert!(held.fate_unknown(), "{held}");
        assert_eq!(taken.unwrap().count(), 1);
        assert_eq!(pushed.unwrap().expect("it goes on").count(), 1);
    });
}

#[test]
fn what_was_never_sent_says_so_and_waits_for_a_server() {
    let before = plane(|config| config.auto_declare = true);
    let address = before.address();
    run(async {
        let hasty = Options { reply_timeout: Duration::from_millis(300), ..options() };
        let (hasty, patient) = (connect(&before, &hasty).await, connect(&before, &options()).await);
        let one = [NewMessage::new("one")];
        hasty.put("jobs", &one).await.expect("put");
        patient.put("jobs", &one).await.expect("put");
        before.stop().expect("no shard was lost");
        let error = hasty.put("jobs", &one).await.expect_err("there is no server");
        assert!(!error.fate_unknown() && matches!(error, Error::Unusable(_)), "{error:?}");
        let comes_back = async {
            tokio::time::sleep(Duration::from_millis(300)).await;
            plane(|config| (config.listen, config.auto_declare) = (address, true))
        };
        let (put, _plane) = tokio::join!(patient.put("jobs", &one), comes_back);
        assert_eq!(put.expect("it has waited").first_sequence, 0);
    });
}

#[test]
fn a_drain_under_load_loses_nothing_and_leaves_no_result_unknown() {
    let plane = plane(|config| config.auto_declare = true);
    run(async {
        let hasty = Options { reply_timeout: Duration::from_secs(2), ..options() };
        let client = connect(&plane, &hasty).await;
        let (put, settled) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let puts = async || {
            let message = [NewMessage::new("x")];
            let refused = loop {
                match client.put("jobs", &message).await {
                    Ok(_) => _ = put.fetch_add(1, Ordering::Relaxed),
                    Err(error) => break error,
                }
            };
            assert_eq!(refused.code(), Some(Code::Draining), "{refused}");
        };
        let takes = async || {
            let mut subscription = client.subscribe("jobs", &some(16)).await.unwrap();
            while let Ok(Some(taken)) = subscription.next().await {
                let acked = client.ack(&taken, &[taken.all()]).await.expect("served to the end");
                settled.fetch_add(acked.settled as usize, Ordering::Relaxed);
            }
        };
        let drain = async {
            tokio::time::sleep(Duration::from_millis(500)).await;
            let drained = move || plane.drain(PATIENCE / 2, || false);
            tokio::task::spawn_blocking(drained).await.unwrap().expect("no shard was lost")
        };
        let (.., report) = tokio::join!(puts(), puts(), puts(), takes(), takes(), drain);
        assert!(report.is_clean(), "{report:?}");
        let (put, settled) = (put.into_inner(), settled.into_inner());
        assert!(put == settled && put > 0, "{put} were put and {settled} settled");
    });
}
