//! A call belongs to its caller.

use ringway_client::SESSION;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_call_whose_future_is_dropped_does_not_begin() {
    let server = Server::start(&["--shards", "2"]);
    let (client, options) = (server.client(), ringway_client::Options::default());
    let caller = ringway_client::tokio::Client::connect(&server.address, &options).await;
    let caller = caller.expect("connected");
    for name in ANSWERS {
        let (caller, jobs) = (caller.clone(), client.declare(name, None).expect("made"));
        let message = NewMessage::new("job").header(SESSION, "ann");
        let call =
            tokio::spawn(async move { caller.request_message(jobs, message, PATIENCE).await });
        until("it waits", || figure(&client, name, "messages") == 1);
        call.abort();
        until("it is withdrawn", || figure(&client, name, "messages") == 0);
    }
}

#[test]
fn the_calls_of_a_killed_program_do_not_begin_in_any_queue() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let spread = QueueOptions { spread: 2, ..QueueOptions::default() };
    let names = ANSWERS.map(|name| (name, None)).into_iter().chain([("spread", Some(spread))]);
    let names = Vec::from_iter(names);
    for (name, options) in &names {
        client.declare(name, *options).expect("made");
        let mut command = crate::command::ringway();
        command.args(["queue", "request", name, "job", "--deadline=1h", "--address"]);
        let mut caller = command.arg(&server.address).spawn().expect("it starts");
        let waits = |queue: &Listed| figure(&client, &queue.name, "waiting_takes") > 0;
        let has_waiting = || client.list("ringway-replies/").expect("a list").iter().any(waits);
        until("the caller waits", || figure(&client, name, "messages") == 1 && has_waiting());
        caller.kill().and_then(|()| caller.wait()).expect("it is our child");
        until("the server has noticed", || !has_waiting());
    }
    // A caller has two seconds to connect again.
    std::thread::sleep(Duration::from_secs(4));
    for (number, (name, spread)) in names.into_iter().enumerate() {
        let queue = client.open(name).expect("found");
        client.put(queue, &["last"]).expect("put");
        // Takes of one message have a path of their own.
        let options = TakeOptions { messages_max: 1 + number as u32 / 2, ..TakeOptions::default() };
        let wait = spread.map_or(Duration::ZERO, |_| PATIENCE);
        let taken = client.take(queue, &TakeOptions { wait, ..options }).expect("taken");
        assert_eq!(taken.messages().map(|it| it.record.payload).collect::<Vec<_>>(), [b"last"]);
        assert!(client.take(queue, &options).expect("taken").is_empty());
    }
}

#[test]
fn a_failed_call_runs_again_only_if_that_was_asked_for() {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let jobs = client.declare("jobs", None).expect("made");
    let ask = |message: NewMessage<'_>, outcomes: &[Outcome<'_>]| {
        let mut parts = Vec::new();
        let answer = std::thread::scope(|threads| {
            threads.spawn(|| {
                for outcome in outcomes {
                    let taken = take(&client, "jobs");
                    assert!(taken.message(0).and_then(|it| it.id()).is_some());
                    assert_eq!(finish(&client, &taken, Outcome::Progress(b"half")), Ok(1));
                    client.finish(&taken, taken.all(), outcome).expect("it is leased");
                }
            });
            client.request_with_progress(jobs, message, PATIENCE, |it| parts.push(it.attempt))
        });
        (parts, answer.map(|it| it.attempt()).map_err(|error| error.to_string()))
    };
    let (job, error) = (|| NewMessage::new("job"), || failed("too long", Retry::BackOff));
    let (parts, answer) = ask(job(), &[error()]);
    assert!(parts == [1] && answer.is_err_and(|error| error.contains("too long")));
    assert_eq!(ask(job().attempts_max(2), &[error(), Outcome::Done(b"")]), (vec![1, 2], Ok(2)));
    let soon = failed("busy", Retry::After(Duration::from_millis(1)));
    assert_eq!(ask(job(), &[soon, Outcome::Done(b"")]), (vec![1, 2], Ok(2)));
}
