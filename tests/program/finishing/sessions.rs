//! Messages of a session are ordered like those of a key, and stay with their subscription.

use ringway_client::{SESSION, SubscribeOptions, Subscription};

use super::*;

fn of_session(session: &str) -> NewMessage<'_> {
    NewMessage::new(session).header(SESSION, session)
}

fn next(subscription: &mut Subscription) -> Taken {
    subscription.next(PATIENCE).expect("a delivery").expect("in time")
}

#[test]
fn the_backlog_of_a_session_stays_in_its_queue_also_after_a_restart() {
    let folder = tempfile::tempdir().expect("a folder");
    let arguments = ["--shards", "1", "--data", folder.path().to_str().expect("a path")];
    let server = Server::start(&arguments);
    let client = server.client();
    let jobs = client.declare("jobs", None).expect("made");
    for session in ["a", "a", "a", "b"] {
        put(&client, jobs, of_session(session)).expect("put");
    }
    drop((client, server));
    let server = Server::start(&arguments);
    let client = server.client();
    let jobs = client.open("jobs").expect("found");
    let all = TakeOptions { messages_max: 4, ..TakeOptions::default() };
    let taken = client.take(jobs, &all).expect("taken");
    assert_eq!(taken.messages().map(|it| it.record.payload).collect::<Vec<_>>(), [b"a", b"b"]);
    assert_eq!(client.purge(jobs).expect("purged"), 2);
}

#[test]
fn a_session_stays_with_its_subscription_until_that_is_gone() {
    let folder = tempfile::tempdir().expect("a folder");
    let arguments = ["--shards", "1", "--data", folder.path().to_str().expect("a path")];
    let server = Server::start(&arguments);
    let client = server.client();
    let jobs = client.declare("jobs", None).expect("made");
    let one = SubscribeOptions { messages: 1, ..SubscribeOptions::default() };
    let mut first = client.subscribe(jobs, &one).expect("subscribed");
    put(&client, jobs, of_session("a")).expect("put");
    let mut taken = next(&mut first);
    let mut second = client.subscribe(jobs, &one).expect("subscribed");
    for _ in 0..20 {
        put(&client, jobs, of_session("a")).expect("put");
    }
    for _ in 0..20 {
        client.ack(&taken, &[taken.all()]).expect("acknowledged");
        taken = next(&mut first);
        assert_eq!(taken.message(0).expect("one").deliveries, 1);
    }
    client.ack(&taken, &[taken.all()]).expect("acknowledged");
    // Each of them gets a job, which uses its credit.
    client.put(jobs, &["long", "short"]).expect("put");
    let (long, short) = (next(&mut first), next(&mut second));
    client.ack(&short, &[short.all()]).expect("acknowledged");
    put(&client, jobs, of_session("a")).expect("put");
    assert!(second.next(Duration::from_secs(3)).expect("no error").is_none(), "it has moved");
    client.ack(&long, &[long.all()]).expect("acknowledged");
    let stayed = next(&mut first);
    assert_eq!(stayed.message(0).expect("one").deliveries, 1);
    client.ack(&stayed, &[stayed.all()]).expect("acknowledged");
    drop(first);
    put(&client, jobs, of_session("a")).expect("put");
    assert_eq!(text(&next(&mut second), None), "a");
    drop((second, client, server));
    let server = Server::start(&arguments);
    assert_eq!(figure(&server.client(), "jobs", "messages"), 1, "the log has all of this");
}
