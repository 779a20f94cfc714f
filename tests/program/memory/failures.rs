//! Dead letters and the jobs of failure handlers, which can need far more than their messages.

use ringway_client::{Batch, GroupFlags, NewMessage, QueueOptions, Start};

use super::*;
use crate::waiting::{until, within};

const FLAGS: [&str; 3] = ["--shards=1", "--spin=0s", "--memory=64MiB"];

fn let_expire(client: &Client, queue: QueueId) {
    let options = QueueOptions { ttl_ms: 1, dead_letter_expired: true, ..Default::default() };
    client.alter(queue, options).expect("altered");
    let refused = || client.stat_queue(queue).expect("served").get(0, "dead_letters_refused");
    until("letters wait for memory", || refused() > 0);
}

/// Consumes queues until each has delivered its number of messages.
fn await_all<const N: usize>(client: &Client, mut queues: [(&str, u32); N]) {
    within("all messages arrive", 3 * PATIENCE, || {
        for (name, left) in &mut queues {
            let queue = client.open(name).expect("it exists");
            let options = TakeOptions { messages_max: 1_000, ..Default::default() };
            while let taken = client.take(queue, &options).expect("takes are always served")
                && !taken.is_empty()
            {
                client.ack(&taken, &[taken.all()]).expect("acknowledged");
                *left = left.checked_sub(taken.count()).expect("each arrives once");
            }
        }
        queues.iter().all(|(_, left)| *left == 0)
    });
}

#[test]
fn the_dead_letters_of_many_groups_wait_for_memory() {
    let server = Server::start(&FLAGS);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    for group in 1..10 {
        let name = format!("group-{group}");
        client.create_group(queue, &name, Start::Earliest, GroupFlags::default()).expect("made");
    }
    (0..20).for_each(|_| _ = client.put(queue, &[PAYLOAD; BATCH]).expect("stored"));
    let_expire(&client, queue);
    await_all(&client, [("jobs.dead", 10 * 20 * BATCH as u32)]);
    assert_within_budget(&server, &client);
}

#[test]
fn the_jobs_of_failure_handlers_wait_for_memory() {
    let server = Server::start(&FLAGS);
    let client = server.client();
    let (queue, mut batch) = (client.declare("jobs", None).expect("declared"), Batch::default());
    // The job of the handler has the payload in JSON, with six bytes for each of these.
    let message = NewMessage::new(&[1; 10_000][..]).header("ringway-on-failure", "alarm");
    (0..BATCH).for_each(|_| batch.add(&message).expect("it fits"));
    (0..60).for_each(|_| _ = client.put_batch(queue, &batch).expect("stored"));
    let_expire(&client, queue);
    await_all(&client, ["jobs", "jobs.dead"].map(|name| (name, 60 * BATCH as u32)));
    assert_within_budget(&server, &client);
}
