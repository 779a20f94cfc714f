//! Messages longer than 64 KiB.

use std::io::{self, Read};
use std::time::Duration;

use ringway_client::{Client, Code, NewMessage, Options, QueueId, TakeOptions, tokio as tasks};

use crate::{refusal, served, take};

/// Bytes that differ from chunk to chunk.
fn body(length: usize) -> Vec<u8> {
    (0..length).map(|at| (at / 1000 + at) as u8).collect()
}

fn sent_and_read(client: &Client, queue: QueueId, length: usize) {
    let (sent, message) = (body(length), NewMessage::new("").header("name", "film"));
    client.put_long(queue, &message, &sent).unwrap();
    let loaded = take(client, queue);
    assert!(loaded.message(0).expect("it was put").record.payload == sent);
    client.ack(&loaded, &[loaded.all()]).unwrap();

    client.put_long(queue, &message, &sent).unwrap();
    let mut taken = ringway_client::Taken::default();
    client.take_into(queue, &TakeOptions::default(), &mut taken).unwrap();
    let message = taken.message(0).expect("it was put");
    assert_eq!(message.header("name"), Some(b"film".as_slice()));
    assert!(client.body(&taken, &message).unwrap() == sent, "{length} bytes come back");
    let mut streamed = client.read_body(&taken, &message);
    assert_eq!(streamed.length(), length as u64);
    let mut read = Vec::new();
    streamed.read_to_end(&mut read).unwrap();
    assert!(read == sent, "{length} bytes come back as a stream");
    assert_eq!(client.ack(&taken, &[taken.all()]).unwrap().settled, 1);
}

#[test]
fn a_payload_of_any_length_comes_back() {
    let (_plane, client) = served();
    let queue = client.declare("films", None).unwrap();
    for length in [0, 1, 65_535, 65_536, 65_537, 700_000, 5_000_000] {
        sent_and_read(&client, queue, length);
    }
    assert_eq!(client.stat_queue(queue).unwrap().get(0, "messages"), 0);
}

#[test]
fn the_deliveries_of_a_queue_have_long_payloads() {
    let (_plane, client) = served();
    let (films, long) = (client.queue("films"), body(700_000));
    films.declare(None).unwrap();
    let put = || {
        films.put(&["short"]).unwrap();
        films.put_long(&NewMessage::new(""), &long).unwrap();
    };
    put();
    let taken = films.take(&TakeOptions { messages_max: 2, ..TakeOptions::default() }).unwrap();
    assert!(taken.messages().map(|it| it.record.payload).eq([b"short", &long[..]]));
    let alone = films.extend_one(&taken, 1, Duration::ZERO).unwrap();
    let message = alone.message(0).unwrap();
    assert!(message.record.payload == long && films.body(&alone, &message).unwrap() == long);

    put();
    let mut subscription = films.subscribe(&Default::default()).unwrap();
    let mut lengths = Vec::new();
    while lengths.len() < 2 {
        let pushed = subscription.next(Duration::from_secs(20)).unwrap().unwrap();
        lengths.extend(pushed.messages().map(|it| it.record.payload.len()));
        subscription.ack(&pushed, &[pushed.all()]).unwrap();
    }
    assert_eq!(lengths, [5, long.len()]);
}

#[test]
fn a_source_of_unknown_length_is_sent_as_it_is_read() {
    let (_plane, client) = served();
    let queue = client.declare("films", None).unwrap();
    let source = io::repeat(7).take(1_000_000);
    client.put_from(queue, &NewMessage::new(""), 0, source).unwrap();
    let taken = take(&client, queue);
    assert!(client.body(&taken, &taken.message(0).unwrap()).unwrap() == vec![7; 1_000_000]);
}

/// The futures can be spawned as a task, which may move between threads.
#[test]
fn tasks_send_and_read_long_payloads() {
    let (plane, _) = served();
    let address = plane.address().to_string();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let task = runtime.spawn(async move {
        let client = tasks::Client::connect(&address, &Options::default()).await.unwrap();
        let queue = client.declare("films", None).await.unwrap();
        let sent = body(3_000_000);
        client.put_long(queue, &NewMessage::new(""), &sent).await.unwrap();
        client.put_from(queue, &NewMessage::new(""), 0, sent.as_slice()).await.unwrap();
        for _ in 0..2 {
            let mut taken = ringway_client::Taken::default();
            client.take_into(queue, &TakeOptions::default(), &mut taken).await.unwrap();
            let message = taken.message(0).expect("it was put");
            assert!(client.body(&taken, &message).await.unwrap() == sent);
            let (mut streamed, mut read) = (client.read_body(&taken, &message).unwrap(), 0);
            let mut patience = Duration::ZERO;
            loop {
                // A call that times out loses no data.
                let Ok(next) = tokio::time::timeout(patience, streamed.next()).await else {
                    patience += Duration::from_millis(1);
                    continue;
                };
                patience = Duration::ZERO;
                let Some(chunk) = next.unwrap() else { break };
                assert!(chunk == &sent[read..read + chunk.len()]);
                read += chunk.len();
            }
            assert_eq!(read, sent.len());
            client.ack(&taken, &[taken.all()]).await.unwrap();
        }
        assert!(client.echo(&sent).await.unwrap() == sent);
        client.close().await.unwrap();
    });
    runtime.block_on(task).unwrap();
}

#[test]
fn what_is_too_long_is_refused_before_it_is_sent() {
    let (_plane, client) = served();
    let queue = client.declare("films", None).unwrap();
    let endless = io::repeat(0);
    let refused = client.put_from(queue, &NewMessage::new(""), 1 << 40, endless);
    assert_eq!(refusal(refused), Code::TooLarge);
    let broken = io::empty().chain(Broken);
    let error = client.put_from(queue, &NewMessage::new(""), 0, broken).unwrap_err();
    assert!(error.to_string().contains("the disk is gone") && !error.fate_unknown(), "{error}");
}

/// A source whose reads fail.
struct Broken;

impl Read for Broken {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other("the disk is gone"))
    }
}
