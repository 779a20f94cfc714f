//! A program with the workflows and requests of the Rust client of commit 7930bb43.

use std::time::Duration;

use ringway_client::{
    Batch, CORRELATION, Client, Error, NewMessage, REPLY_TO, TakeOptions, WorkflowList,
};

use crate::command::Server;

const PATIENCE: Duration = Duration::from_secs(60);
const ORDER: &str = "[charge]\nqueue = 'payments'\n[approved]\nsignal = true\nafter = ['charge']\n";

/// Answers the next message of a queue as a worker without a pool does.
fn answer(client: &Client, queue: &str, result: &str) -> Result<(), Error> {
    let wanted = TakeOptions { wait: Duration::from_secs(20), ..TakeOptions::default() };
    let taken = client.take(client.declare(queue, None)?, &wanted)?;
    let job = taken.message(0).expect("a job comes");
    let back = String::from_utf8_lossy(job.header(REPLY_TO).expect("it wants a result"));
    let correlation = job.header(CORRELATION).expect("it has a correlation");
    let mut batch = Batch::default();
    batch.add(&NewMessage::new(result).header(CORRELATION, correlation))?;
    client.put_batch(client.open(&back)?, &batch)?;
    assert_eq!(client.ack(&taken, &[job.range()])?.settled, 1);
    Ok(())
}

fn run_workflows(client: &Client) -> Result<(), Error> {
    let order = client.workflow("order");
    assert_eq!(order.define(ORDER)?, 1);
    assert_eq!(order.definition()?.version, 1);
    assert!(order.start("4711", br#"{"sum": 7}"#)? && !order.start("4711", br#"{"sum": 7}"#)?);
    answer(client, "payments", "receipt 12")?;
    order.signal("4711", "approved", b"yes")?;
    let ended = order.wait("4711", PATIENCE)?;
    assert!(ended.state == "done" && ended.result.as_deref() == Some("yes"));
    assert_eq!(ended.steps[0].result.as_deref(), Some("receipt 12"));

    let id = order.start_new(b"")?;
    order.retry(&id, Some("charge"))?;
    order.complete(&id, "charge", b"by hand")?;
    order.cancel(&id)?;
    assert!(order.state(&id)?.state == "cancelled");
    let page = order.instances(&WorkflowList { limit: 10, ..WorkflowList::default() })?;
    assert_eq!((page.instances.len(), page.more), (2, false));
    Ok(())
}

#[test]
fn programs_with_workflows_and_requests_go_on_working() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    run_workflows(&client).expect("two instances");

    let prices = client.declare("prices", None).expect("a queue");
    std::thread::scope(|scope| {
        scope.spawn(|| answer(&client, "prices", "3.50").expect("an answer"));
        let answer = client.request(prices, "tea", PATIENCE).expect("it is answered");
        assert_eq!(answer.payload(), b"3.50");
    });
}
