//! Messages that are longer than clients accept unless they were told otherwise.

use super::{Queues, code, declare, wanted, with_plane};
use ringway_gateway::proto::{IngestRequest, Message, ReadPayloadRequest, TakeRequest};
use tonic::Code;
use tonic::transport::Channel;

const BYTES: usize = 5 << 20;

async fn put(queues: &mut Queues, queue: &str, bytes: usize) {
    let messages = vec![Message { payload: vec![7; bytes].into(), ..Message::default() }];
    queues.put(IngestRequest { queue: queue.to_owned(), messages }).await.expect("put");
}

/// What a client with a higher limit gets: the length of each payload, and its deliveries.
async fn take(channel: &Channel, queue: &str) -> Vec<(usize, u32)> {
    let mut queues = Queues::new(channel.clone()).max_decoding_message_size(8 << 20);
    let taken = queues.take(wanted(queue, 9, 0)).await.expect("taken").into_inner();
    taken.messages.iter().map(|message| (message.payload.len(), message.deliveries)).collect()
}

#[test]
fn what_a_client_refuses_was_delivered_to_nobody_and_the_next_call_says_why() {
    with_plane("", |channel| async move {
        let mut queues = Queues::new(channel.clone());
        for name in ["a", "b", "c"] {
            declare(&mut queues, name, None).await;
            put(&mut queues, name, BYTES).await;
            for _ in 0..3 {
                // This is tonic's own limit.
                assert_eq!(code(queues.take(wanted(name, 1, 0)).await), Code::OutOfRange);
                let refused = queues.take(wanted(name, 1, 0)).await.expect_err("it says why");
                assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
                assert!(refused.message().contains("max_decoding_message_size"), "{refused}");
            }
            let mut deliveries = queues.subscribe(wanted(name, 1, 0)).await.unwrap().into_inner();
            assert_eq!(code(deliveries.message().await), Code::OutOfRange);
            drop(deliveries);
            let refused = queues.subscribe(wanted(name, 1, 0)).await.unwrap().into_inner();
            let refused = { refused }.message().await.expect_err("it says why");
            assert!(refused.message().contains("in_parts"), "{refused}");
        }
        for name in ["a", "b", "c"] {
            assert_eq!(take(&channel, name).await, [(BYTES, 1)]);
        }
    });
}

#[test]
fn a_client_hears_why_though_another_one_of_its_connection_accepts_more() {
    with_plane("", |channel| async move {
        let mut queues = Queues::new(channel.clone());
        for name in ["a", "b", "c"] {
            declare(&mut queues, name, None).await;
            put(&mut queues, name, BYTES).await;
            assert_eq!(take(&channel, name).await, [(BYTES, 1)]);
            put(&mut queues, name, BYTES - 100).await;
            for expected in [Code::OutOfRange, Code::OutOfRange, Code::InvalidArgument] {
                assert_eq!(code(queues.take(wanted(name, 1, 0)).await), expected, "{name}");
            }
            assert_eq!(
                take(&channel, name).await,
                [(BYTES - 100, 1)],
                "the message was not delivered before"
            );
        }
    });
}

#[test]
fn a_client_without_settings_reads_long_payloads_in_parts() {
    with_plane("", |channel| async move {
        let mut queues = Queues::new(channel.clone());
        for name in ["a", "b", "c"] {
            declare(&mut queues, name, None).await;
            put(&mut queues, name, BYTES).await;
            put(&mut queues, name, 5).await;
            let wanted = TakeRequest { in_parts: true, ..wanted(name, 9, 0) };
            let taken = queues.take(wanted).await.expect("taken").into_inner();
            let lengths: Vec<_> = taken.messages.iter().map(|it| it.payload.len()).collect();
            assert_eq!(lengths, [0, 5]);
            let payload = taken.messages[0].long_payload;
            assert_eq!(payload.expect("it is named").bytes, BYTES as u64);
            for offset in [0, 1 << 20] {
                let queue = name.to_owned();
                let request = ReadPayloadRequest { queue, payload, offset };
                let mut parts = queues.read_payload(request).await.expect("begun").into_inner();
                let mut read = Vec::new();
                while let Some(part) = parts.message().await.expect("it goes on") {
                    read.extend_from_slice(&part.payload);
                }
                assert!(read == vec![7; BYTES - offset as usize], "{} bytes", read.len());
            }
        }
    });
}

#[test]
fn messages_that_any_client_accepts_do_not_come_together_if_they_are_too_long() {
    with_plane("", |channel| async move {
        let mut queues = Queues::new(channel.clone());
        declare(&mut queues, "jobs", None).await;
        put(&mut queues, "jobs", (4 << 20) - 200).await;
        for _ in 0..3 {
            put(&mut queues, "jobs", 1000).await;
        }
        for count in [1, 3] {
            let taken = queues.take(wanted("jobs", 9, 0)).await.expect("taken").into_inner();
            assert_eq!(taken.messages.len(), count);
        }
    });
}
