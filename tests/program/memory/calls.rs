//! Calls whose answers go into a queue that is too large for further puts.

use ringway_client::{Batch, NewMessage, Outcome, REPLY_TO, Taken};

use super::*;

static LONGER: [u8; 20_000] = [7; 20_000];

fn put(client: &Client, queue: QueueId, message: &NewMessage<'_>, count: usize) -> bool {
    let mut batch = Batch::default();
    (0..count).for_each(|_| batch.add(message).expect("it fits"));
    let refused = client.put_batch(queue, &batch).err();
    refused.inspect(|error| assert_eq!(error.code(), Some(Code::Overloaded), "{error}")).is_none()
}

fn call(to: &str) -> NewMessage<'_> {
    NewMessage::new(&PAYLOAD[..]).header(REPLY_TO, to)
}

fn begin_call(client: &Client, queue: QueueId, to: &str) -> Taken {
    assert!(put(client, queue, &call(to), 1));
    client.take(queue, &TakeOptions::default()).expect("taken")
}

/// Fills the memory so far that large queues get no puts, even when buffers are given back.
fn fill_with_small_queues(client: &Client) {
    let queues = (0..100).map(|it| client.declare(&format!("small-{it}"), None).expect("declared"));
    let message = NewMessage::new(&PAYLOAD[..]);
    assert!(!Vec::from_iter(queues).into_iter().all(|it| put(client, it, &message, BATCH)));
}

fn answer(client: &Client, call: &Taken, result: &[u8]) -> Result<u32, Error> {
    client.finish(call, call.all(), &Outcome::Done(result)).map(|it| it.settled)
}

fn assert_refused(outcome: Result<u32, Error>) {
    assert_eq!(outcome.map_err(|error| error.code()), Err(Some(Code::Overloaded)));
}

#[test]
fn an_answer_that_is_no_larger_than_its_call_joins_a_backlog_of_calls() {
    let server = Server::start(&["--shards=2", "--spin=0s", "--memory=64MiB"]);
    let client = server.client();
    // Some of them are on the shard of the first one, and some on the other shard.
    let names = ["inbox-a", "inbox-b", "inbox-c", "inbox-d"];
    let inboxes = names.map(|it| client.declare(it, None).expect("declared"));
    let calls = names.map(|to| begin_call(&client, inboxes[0], to));
    for inbox in inboxes.repeat(4) {
        assert!(put(&client, inbox, &call(names[0]), BATCH));
    }
    fill_with_small_queues(&client);
    for call in &calls {
        assert_refused(answer(&client, call, &LONGER));
        assert_eq!(until_there_is_memory(|| answer(&client, call, &PAYLOAD)), 1);
    }
}

#[test]
fn a_longer_answer_waits_only_while_its_caller_has_something_to_read() {
    let server = Server::start(&["--shards=1", "--memory=64MiB"]);
    let client = server.client();
    let [jobs, later, ready] =
        ["jobs", "later", "ready"].map(|it| client.declare(it, None).expect("declared"));
    let [to_later, to_ready] = ["later", "ready"].map(|to| begin_call(&client, jobs, to));
    let message = || NewMessage::new(&PAYLOAD[..]);
    for _ in 0..4 {
        assert!(put(&client, ready, &message(), BATCH));
        assert!(put(&client, later, &message().delay(Duration::from_secs(3_600)), BATCH));
    }
    fill_with_small_queues(&client);
    assert_refused(answer(&client, &to_ready, &LONGER));
    assert_eq!(until_there_is_memory(|| answer(&client, &to_later, &LONGER)), 1);
    empty(&client, ready, 4 * BATCH);
    assert_eq!(until_there_is_memory(|| answer(&client, &to_ready, &LONGER)), 1);
}
