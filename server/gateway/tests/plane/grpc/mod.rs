//! gRPC as a client of another house speaks it: tonic over Tokio against a plane with the gateway.

mod call;
mod jobs;
mod long;

use crate::{channel, start, within};
use futures_util::future::join_all;
use ringway_gateway::GatewayConfig;
use ringway_gateway::proto::ingest_service_client::IngestServiceClient;
use ringway_gateway::proto::publish_response::Outcome;
use ringway_gateway::proto::queue_service_client::QueueServiceClient;
use ringway_gateway::proto::{
    AckRequest, DeclareRequest, DeleteRequest, Delivery, ExtendRequest, IngestRequest, ListRequest,
    Message, NackRequest, PublishRequest, PurgeRequest, QueueOptions, StatRequest, TakeRequest,
};
use ringway_shards::plane::PlaneConfig;
use std::future::Future;
use std::time::Duration;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_types::StatusExt;

type Queues = QueueServiceClient<Channel>;
type Ingest = IngestServiceClient<Channel>;

/// Runs a test against a plane of two shards, so that queues are here and elsewhere.
fn with_plane<F: Future>(token: &str, test: impl FnOnce(Channel) -> F) {
    let config = GatewayConfig { token: token.into(), ..GatewayConfig::default() };
    let plane = start(config, PlaneConfig { shards: 2, ..PlaneConfig::default() });
    let address = plane.address().to_string();
    within(async { test(channel(&address).await).await });
}

fn batch(queue: &str, payloads: &[&'static str]) -> IngestRequest {
    let message =
        |payload: &&'static str| Message { payload: (*payload).into(), ..Message::default() };
    IngestRequest { queue: queue.to_owned(), messages: payloads.iter().map(message).collect() }
}

fn wanted(queue: &str, messages_max: u32, wait_ms: u32) -> TakeRequest {
    TakeRequest { queue: queue.to_owned(), messages_max, wait_ms, ..TakeRequest::default() }
}

async fn declare(queues: &mut Queues, queue: &str, options: Option<QueueOptions>) -> bool {
    let request = DeclareRequest { queue: queue.to_owned(), options, ..Default::default() };
    queues.declare(request).await.expect("declared").into_inner().created
}

fn payloads(delivery: &Delivery) -> Vec<&[u8]> {
    delivery.messages.iter().map(|message| &message.payload[..]).collect()
}

fn code<T: std::fmt::Debug>(answer: Result<T, Status>) -> Code {
    answer.expect_err("it is refused").code()
}

#[test]
fn a_queue_s_whole_life() {
    with_plane("", |channel| async move {
        let (mut queues, mut ingest) = (Queues::new(channel.clone()), Ingest::new(channel));
        for name in ["a", "b", "c", "d"] {
            assert!(declare(&mut queues, name, None).await);
            assert!(!declare(&mut queues, name, None).await);
            let receipt = ingest.ingest(batch(name, &["1", "2", "3"])).await.unwrap().into_inner();
            assert_eq!((receipt.count, receipt.duplicate), (3, false));
            queues.put(batch(name, &["4"])).await.expect("put");
            let taken = queues.take(wanted(name, 10, 0)).await.unwrap().into_inner();
            assert_eq!(payloads(&taken), [b"1", b"2", b"3", b"4"]);
            let (queue, lease) = (name.to_owned(), taken.lease);
            let longer = ExtendRequest { queue, lease: lease.clone(), lease_ms: 77_000 };
            assert_eq!(queues.extend(longer).await.unwrap().into_inner().lease_ms, 77_000);
            let queue = name.to_owned();
            let nack = NackRequest {
                queue,
                lease: lease.clone(),
                messages: vec![1],
                ..Default::default()
            };
            assert_eq!(queues.nack(nack).await.unwrap().into_inner().settled, 1);
            let ack = AckRequest { queue: name.to_owned(), lease, messages: Vec::new() };
            let settled = queues.ack(ack).await.unwrap().into_inner();
            assert_eq!((settled.settled, settled.stale), (3, 1));
            let stat = queues.stat(StatRequest { queue: name.to_owned() }).await.unwrap();
            assert_eq!(stat.into_inner().figures["ready"], 1);
            let purge = PurgeRequest { queue: name.to_owned() };
            assert_eq!(queues.purge(purge).await.unwrap().into_inner().messages, 1);
        }
        let (mut request, mut names) = (ListRequest::default(), Vec::new());
        loop {
            let page = queues.list(request.clone()).await.unwrap().into_inner();
            names.extend(page.queues.into_iter().map(|queue| queue.name));
            request.cursor = page.next_cursor;
            if page.next_cursor == 0 {
                break;
            }
        }
        names.sort();
        assert_eq!(names, ["a", "b", "c", "d"]);
        queues.delete(DeleteRequest { queue: "a".to_owned() }).await.expect("deleted");
        assert_eq!(code(queues.take(wanted("a", 1, 0)).await), Code::NotFound);
    });
}

#[test]
fn streams_of_batches_are_answered_once_or_each() {
    with_plane("", |channel| async move {
        let (mut queues, mut ingest) = (Queues::new(channel.clone()), Ingest::new(channel));
        declare(&mut queues, "jobs", None).await;
        let batches = (0..500).map(|at| batch(if at == 0 { "jobs" } else { "" }, &["x", "y"]));
        let summary = ingest.ingest_stream(futures_util::stream::iter(batches)).await;
        let summary = summary.expect("put").into_inner();
        assert_eq!((summary.batches, summary.messages), (500, 1000));
        let batches = ["jobs", "nowhere", "jobs"].into_iter().zip(7..).map(|(queue, id)| {
            let IngestRequest { queue, messages } = batch(queue, &["z"]);
            PublishRequest { id, queue, messages }
        });
        let answers = ingest.publish(futures_util::stream::iter(batches)).await;
        let (mut answers, mut seen) = (answers.expect("begun").into_inner(), Vec::new());
        while let Some(answer) = answers.message().await.expect("it goes on") {
            seen.push((answer.id, matches!(answer.outcome, Some(Outcome::Receipt(_)))));
        }
        assert_eq!(seen, [(7, true), (8, false), (9, true)]);
    });
}

#[test]
fn the_first_refusal_ends_a_stream_and_what_was_before_it_stays() {
    with_plane("", |channel| async move {
        let (mut queues, mut ingest) = (Queues::new(channel.clone()), Ingest::new(channel));
        declare(&mut queues, "jobs", None).await;
        let small = QueueOptions { messages_max: Some(3), ..QueueOptions::default() };
        declare(&mut queues, "small", Some(small)).await;
        let empty = [&["1"][..], &["2", "3"], &[], &["4"]];
        let many = [&["1"][..]; 9];
        for (name, payloads, why, before) in [
            ("jobs", &empty[..], Code::InvalidArgument, "before that: 2, with 3 messages"),
            ("small", &many[..], Code::ResourceExhausted, "before that: 3, with 3 messages"),
        ] {
            let batches: Vec<_> = payloads.iter().map(|payloads| batch(name, payloads)).collect();
            let ended = ingest.ingest_stream(futures_util::stream::iter(batches)).await;
            assert!(ended.as_ref().is_err_and(|it| it.message().ends_with(before)), "{ended:?}");
            assert_eq!(code(ended), why, "{name}");
            let stat = queues.stat(StatRequest { queue: name.to_owned() }).await.unwrap();
            assert_eq!(stat.into_inner().figures["ready"], 3, "{name}");
        }
    });
}

#[test]
fn a_subscription_brings_what_comes_until_it_is_dropped() {
    with_plane("", |channel| async move {
        let (mut queues, mut ingest) = (Queues::new(channel.clone()), Ingest::new(channel));
        declare(&mut queues, "jobs", None).await;
        let mut deliveries = queues.subscribe(wanted("jobs", 5, 0)).await.unwrap().into_inner();
        for payload in ["one", "two"] {
            ingest.ingest(batch("jobs", &[payload])).await.expect("put");
            let delivery = deliveries.message().await.expect("it goes on").expect("a delivery");
            assert_eq!(payloads(&delivery), [payload.as_bytes()]);
        }
        drop(deliveries);
        ingest.ingest(batch("jobs", &["three"])).await.expect("put");
        let taken = queues.take(wanted("jobs", 5, 5_000)).await.unwrap().into_inner();
        assert_eq!(payloads(&taken), [b"three"]);
        assert_eq!(taken.messages[0].deliveries, 1);
    });
}

#[test]
fn a_subscription_ends_at_its_deadline() {
    with_plane("", |channel| async {
        let mut queues = Queues::new(channel);
        declare(&mut queues, "jobs", None).await;
        let mut request = Request::new(wanted("jobs", 1, 0));
        request.set_timeout(Duration::from_millis(300));
        let mut deliveries = queues.subscribe(request).await.expect("begun").into_inner();
        let ended = deliveries.message().await.expect_err("nothing was put");
        assert_eq!(ended.code(), Code::DeadlineExceeded, "{ended}");
        // One that no clock reaches is none.
        let mut request = Request::new(wanted("jobs", 1, 1));
        request.metadata_mut().insert("grpc-timeout", "99999999H".parse().expect("text"));
        assert!(queues.take(request).await.expect("taken").into_inner().messages.is_empty());
    });
}

#[test]
fn a_take_over_its_deadline_takes_nothing() {
    with_plane("", |channel| async move {
        let mut queues = Queues::new(channel.clone());
        for name in ["a", "b", "c", "d"] {
            declare(&mut queues, name, None).await;
            let mut request = Request::new(wanted(name, 5, 20_000));
            request.set_timeout(Duration::from_millis(100));
            // The client looks at its own clock as well, and has another word for it.
            let over = code(queues.take(request).await);
            assert!([Code::DeadlineExceeded, Code::Cancelled].contains(&over), "{over}");
            Ingest::new(channel.clone()).ingest(batch(name, &["late"])).await.expect("put");
            let taken = queues.take(wanted(name, 5, 5_000)).await.unwrap().into_inner();
            assert_eq!((payloads(&taken), taken.messages[0].deliveries), (vec![&b"late"[..]], 1));
        }
    });
}

#[test]
fn a_thousand_calls_share_a_connection() {
    with_plane("", |channel| async move {
        let mut queues = Queues::new(channel.clone());
        declare(&mut queues, "jobs", None).await;
        let calls = (0..1000).map(|_| {
            let mut ingest = Ingest::new(channel.clone());
            async move { ingest.ingest(batch("jobs", &["x"])).await }
        });
        let answers = join_all(calls).await;
        assert!(answers.iter().all(Result::is_ok), "{:?}", answers.iter().find(|one| one.is_err()));
        let stat = queues.stat(StatRequest { queue: "jobs".to_owned() }).await.unwrap();
        assert_eq!(stat.into_inner().figures["ready"], 1000);
    });
}

#[test]
fn a_thousand_takes_wait_on_one_connection() {
    with_plane("", |channel| async move {
        let mut queues = Queues::new(channel.clone());
        declare(&mut queues, "jobs", None).await;
        let takes = (0..1000).map(|_| {
            let mut queues = Queues::new(channel.clone());
            async move { queues.take(wanted("jobs", 1, 30_000)).await }
        });
        let payloads = vec!["x"; 1000];
        let put = async {
            let mut waiting = 0;
            while waiting < 1000 {
                let stat = queues.stat(StatRequest { queue: "jobs".to_owned() }).await;
                waiting = stat.expect("figures").into_inner().figures["waiting_takes"];
            }
            Ingest::new(channel.clone()).ingest(batch("jobs", &payloads)).await.expect("put");
        };
        let (answers, ()) = futures_util::future::join(join_all(takes), put).await;
        let counts = answers.into_iter().map(|answer| answer.unwrap().into_inner().messages.len());
        assert_eq!(counts.sum::<usize>(), 1000);
    });
}

#[test]
fn refusals_have_their_status_and_say_when_to_try_again() {
    with_plane("sesame", |channel| async move {
        let mut queues = Queues::new(channel.clone());
        assert_eq!(code(queues.take(wanted("jobs", 1, 0)).await), Code::Unauthenticated);
        let authorized = |mut request: Request<()>| {
            let token = "Bearer sesame".parse().expect("text");
            request.metadata_mut().insert("authorization", token);
            Ok::<_, Status>(request)
        };
        let mut queues = QueueServiceClient::with_interceptor(channel.clone(), authorized);
        let mut ingest = IngestServiceClient::with_interceptor(channel, authorized);
        assert_eq!(code(ingest.ingest(batch("jobs", &["x"])).await), Code::NotFound);
        let options = Some(QueueOptions { messages_max: Some(1), ..QueueOptions::default() });
        let queue = "jobs".to_owned();
        queues
            .declare(DeclareRequest { queue: queue.clone(), options, ..Default::default() })
            .await
            .expect("declared");
        let other =
            DeclareRequest { queue, options: Some(QueueOptions::default()), ..Default::default() };
        assert_eq!(code(queues.declare(other).await), Code::AlreadyExists);
        assert_eq!(code(ingest.ingest(batch("jobs", &[])).await), Code::InvalidArgument);
        ingest.ingest(batch("jobs", &["x"])).await.expect("there is room for one");
        let full = ingest.ingest(batch("jobs", &["x"])).await.expect_err("there is not for two");
        assert_eq!(full.code(), Code::ResourceExhausted);
        assert!(full.get_error_details().retry_info().is_some(), "{full:?}");
        let long = Message { payload: vec![7; 10 << 20].into(), ..Message::default() };
        let long = IngestRequest { queue: "jobs".to_owned(), messages: vec![long] };
        assert_eq!(code(ingest.ingest(long).await), Code::OutOfRange);
        queues.take(wanted("jobs", 1, 0)).await.expect("the connection goes on");
    });
}

#[test]
fn long_messages_go_and_come_whole() {
    with_plane("", |channel| async move {
        let mut queues = Queues::new(channel.clone()).max_decoding_message_size(8 << 20);
        let payload: Vec<u8> = (0..3_000_000_u32).map(|at| (at % 251) as u8).collect();
        for name in ["a", "b", "c", "d"] {
            declare(&mut queues, name, None).await;
            let messages = vec![Message { payload: payload.clone().into(), ..Message::default() }];
            let request = IngestRequest { queue: name.to_owned(), messages };
            queues.put(request).await.expect("put");
            let taken = queues.take(wanted(name, 1, 0)).await.unwrap().into_inner();
            assert!(taken.messages[0].payload == payload, "it came back changed");
        }
    });
}

#[test]
fn a_long_message_keeps_its_key_and_is_refused_with_its_reason() {
    with_plane("", |channel| async move {
        let mut queues = Queues::new(channel.clone()).max_decoding_message_size(8 << 20);
        let mut put = async |queue: &str, bytes, delay_ms| {
            let (key, payload) = ("k".into(), vec![7; bytes].into());
            let message = Message { payload, key, delay_ms, ..Message::default() };
            queues.put(IngestRequest { queue: queue.to_owned(), messages: vec![message] }).await
        };
        assert_eq!(code(put("jobs", 2 << 20, 0).await), Code::NotFound);
        assert_eq!(code(put("no name", 2 << 20, 0).await), Code::InvalidArgument);
        let mut others = Queues::new(channel.clone());
        let options = Some(QueueOptions { bytes_max: Some(3 << 20), ..QueueOptions::default() });
        declare(&mut others, "jobs", options).await;
        assert_eq!(code(put("jobs", (8 << 20) + 1, 0).await), Code::OutOfRange);
        assert_eq!(code(put("jobs", (3 << 20) + 1, 0).await), Code::InvalidArgument);
        put("jobs", 2 << 20, 0).await.expect("there is room");
        assert_eq!(code(put("jobs", 2 << 20, 0).await), Code::ResourceExhausted);
        let taken = queues.take(wanted("jobs", 1, 0)).await.expect("taken").into_inner();
        assert_eq!(
            (&taken.messages[0].key[..], taken.messages[0].payload.len()),
            (&b"k"[..], 2 << 20)
        );
    });
}

#[test]
fn long_messages_come_as_many_at_a_time_as_were_asked_for() {
    with_plane("", |channel| async move {
        let mut queues = Queues::new(channel.clone()).max_decoding_message_size(8 << 20);
        for name in ["a", "b", "c", "d"] {
            declare(&mut queues, name, None).await;
            for number in 0..6 {
                let payload = vec![number; 1 << 20].into();
                let messages = vec![Message { payload, ..Message::default() }];
                let request = IngestRequest { queue: name.to_owned(), messages };
                queues.put(request).await.expect("put");
            }
            let mut taken = Vec::new();
            for bytes_max in [0, 3 << 20, 1, 8 << 20] {
                let wanted = TakeRequest { bytes_max, ..wanted(name, 100, 0) };
                let delivery = queues.take(wanted).await.unwrap().into_inner();
                // Messages that were given back on the way do not count as delivered.
                assert!(delivery.messages.iter().all(|message| message.deliveries == 1));
                taken.push(delivery.messages.iter().map(|it| it.payload[0]).collect::<Vec<_>>());
            }
            assert_eq!(taken, [vec![0], vec![1, 2, 3], vec![4], vec![5]], "{name}");
        }
    });
}
