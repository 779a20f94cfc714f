//! What the server makes of the outcome of a job, together with workflows, users and `--data`.

mod calls;
mod sagas;
mod sessions;
mod users;
mod workflows;

use std::time::{Duration, Instant};

use ringway_client::{
    Batch, CORRELATION, Client, Code, Error, Failed, Listed, NewMessage, Outcome, PART, PARTS,
    Paused, QueueId, QueueOptions, REPLY_TO, Retry, TakeOptions, Taken,
};

use crate::command::{Server, free_address};
use crate::waiting::until;

const PATIENCE: Duration = Duration::from_secs(30);
/// Of the queues with these names, some are on the shard of `jobs` and some on the other one.
const ANSWERS: [&str; 4] = ["answers-a", "answers-b", "answers-c", "answers-d"];

/// Waits for a queue and its next message.
fn take(client: &Client, queue: &str) -> Taken {
    until("the queue is created", || client.open(queue).is_ok());
    let options = TakeOptions { wait: PATIENCE, ..TakeOptions::default() };
    let taken = client.take(client.open(queue).expect("found"), &options).expect("taken");
    assert!(!taken.is_empty(), "no message in {queue}");
    taken
}

fn text(taken: &Taken, header: Option<&str>) -> String {
    let message = taken.message(0).expect("a message");
    let bytes = header.map_or(message.record.payload, |name| message.header(name).unwrap_or(b""));
    String::from_utf8_lossy(bytes).into_owned()
}

fn figure(client: &Client, queue: &str, name: &str) -> u64 {
    let figures = client.open(queue).and_then(|queue| client.stat_queue(queue));
    figures.map_or(0, |figures| figures.get(0, name))
}

fn put(client: &Client, queue: QueueId, message: NewMessage<'_>) -> Result<(), Error> {
    let mut batch = Batch::default();
    batch.add(&message)?;
    client.put_batch(queue, &batch).map(drop)
}

fn call(to: &str) -> NewMessage<'_> {
    NewMessage::new("job").header(REPLY_TO, to).header(CORRELATION, "7").header(PARTS, "1")
}

/// Reports an outcome, and returns how many messages it has settled.
fn finish(client: &Client, taken: &Taken, outcome: Outcome<'_>) -> Result<u32, Code> {
    let settlement = client.finish(taken, taken.all(), &outcome);
    settlement.map(|it| it.settled).map_err(|error| error.code().expect("a refusal"))
}

fn failed(error: &str, retry: Retry) -> Outcome<'_> {
    Outcome::Failed(Failed { error, retry, ..Failed::default() })
}

#[test]
fn a_job_stays_leased_until_its_result_is_stored() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let spread = QueueOptions { spread: 2, ..QueueOptions::default() };
    for (name, options) in [("jobs", None), ("spread", Some(spread))] {
        let jobs = client.declare(name, options).expect("made");
        for to in ANSWERS {
            put(&client, jobs, call(to)).expect("put");
            let taken = take(&client, name);
            assert_eq!(finish(&client, &taken, Outcome::Done(b"x")), Err(Code::Conflict));
            let answers = client.declare(to, None).expect("made");
            client.pause(answers, Paused::Puts).expect("paused");
            assert_eq!(finish(&client, &taken, Outcome::Done(b"x")), Err(Code::Paused));
            assert_eq!(figure(&client, name, "leased"), 1);
            client.resume(answers).expect("resumed");
            assert_eq!(finish(&client, &taken, Outcome::Progress(b"half")), Ok(1));
            assert_eq!(finish(&client, &taken, Outcome::Done(b"all")), Ok(1));
            for late in [Outcome::Done(b"x"), Outcome::Progress(b"x"), failed("x", Retry::Never)] {
                assert_eq!(finish(&client, &taken, late), Err(Code::Stale));
            }
            let parts = [(); 2].map(|()| take(&client, to));
            let parts = parts.map(|it| [Some(CORRELATION), Some(PART), None].map(|h| text(&it, h)));
            assert_eq!(parts, [["7", "progress", "half"], ["7", "", "all"]]);
            assert_eq!(client.delete(answers).expect("deleted"), 2);
            assert_eq!(figure(&client, name, "messages"), 0);
        }
        put(&client, jobs, call("ringway-replies/gone")).expect("put");
        assert_eq!(finish(&client, &take(&client, name), Outcome::Done(b"x")), Ok(1));
    }
}

#[test]
fn a_caller_gets_a_long_result_or_the_last_error() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let options = QueueOptions { deliveries_max: 2, ..QueueOptions::default() };
    let jobs = client.declare("jobs", Some(options)).expect("made");
    let ask = |work: &(dyn Fn() + Sync)| {
        std::thread::scope(|threads| {
            threads.spawn(work);
            client.request(jobs, "job", PATIENCE).map(|answer| answer.payload().to_vec())
        })
    };
    let long: Vec<u8> = (0..1_000_000_u32).map(|number| (number % 251) as u8).collect();
    let answer = ask(&|| {
        let taken = take(&client, "jobs");
        let too_long = vec![0; 1_048_500];
        assert_eq!(finish(&client, &taken, Outcome::Done(&too_long)), Err(Code::TooLarge));
        assert_eq!(finish(&client, &taken, Outcome::Progress(b"half")), Ok(1));
        assert_eq!(finish(&client, &taken, Outcome::Done(&long)), Ok(1));
    });
    assert!(answer.expect("a result") == long);
    let traceback = "  File \"tasks.py\", line 7\n".repeat(60);
    let error = ask(&|| {
        let (taken, begun) = (take(&client, "jobs"), Instant::now());
        assert_eq!(finish(&client, &taken, failed("first", Retry::BackOff)), Ok(1));
        let taken = take(&client, "jobs");
        assert!(begun.elapsed() >= Duration::from_secs(1), "there is a pause");
        let last = Failed { error: "last", traceback: &traceback, ..Failed::default() };
        assert_eq!(finish(&client, &taken, Outcome::Failed(last)), Ok(1));
    });
    assert!(matches!(&error, Err(Error::JobFailed { error }) if error == "last"), "{error:?}");
    let dead = take(&client, "jobs.dead");
    let header = |name| text(&dead, Some(name));
    assert_eq!([header("ringway-reason"), header("ringway-error")], ["deliveries", "last"]);
    assert_eq!(header("ringway-traceback") + &header("ringway-traceback-2"), traceback);
    let error = ask(&|| {
        let taken = take(&client, "jobs");
        client.nack_with(&taken, &[taken.all()], Retry::Never).expect("rejected");
    });
    assert!(error.is_err_and(|error| error.to_string().contains("a worker rejected it")));
    let error = ask(&|| {
        let after_the_deadline = failed("too late", Retry::After(2 * PATIENCE));
        assert_eq!(finish(&client, &take(&client, "jobs"), after_the_deadline), Ok(1));
    });
    assert!(error.is_err_and(|error| error.to_string().contains("too late")));
    until("all are counted", || figure(&client, "jobs", "dead_lettered") == 3);
}

#[test]
fn a_job_that_was_not_begun_uses_no_delivery() {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let options = QueueOptions { deliveries_max: 1, ..QueueOptions::default() };
    let jobs = client.declare("jobs", Some(options)).expect("made");
    client.put(jobs, &["a", "b", "c"]).expect("put");
    for _ in 0..3 {
        let all = TakeOptions { messages_max: 3, ..TakeOptions::default() };
        let taken = client.take(jobs, &all).expect("taken");
        assert!(taken.messages().all(|message| message.deliveries == 1));
        assert_eq!(finish(&client, &taken, Outcome::NotBegun), Ok(3));
    }
}

#[test]
fn a_job_that_must_not_be_repeated_waits_for_its_dead_letter() {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let jobs = client.declare("jobs", None).expect("made");
    let dead = client.declare("jobs.dead", None).expect("made");
    client.pause(dead, Paused::Puts).expect("paused");
    client.put(jobs, &["a"]).expect("put");
    assert_eq!(finish(&client, &take(&client, "jobs"), failed("no", Retry::Never)), Ok(1));
    until("it is tried again", || figure(&client, "jobs", "dead_letters_refused") > 1);
    assert_eq!(figure(&client, "jobs", "ready"), 0);
    client.resume(dead).expect("resumed");
    assert_eq!(text(&take(&client, "jobs.dead"), Some("ringway-error")), "no");
}

#[test]
fn a_request_continues_after_a_restart() {
    let folder = tempfile::tempdir().expect("a folder");
    let (data, address) = (folder.path().to_str().expect("a path"), free_address());
    let arguments = ["--shards", "2", "--data", data, "--listen", &address];
    let server = Server::start(&arguments);
    let client = server.client();
    let jobs = client.declare("jobs", None).expect("made");
    let caller = std::thread::spawn(move || client.request(jobs, "job", 2 * PATIENCE));
    let client = server.client();
    let waits = |queue: &Listed| figure(&client, &queue.name, "waiting_takes") > 0;
    until("the caller waits", || {
        client.list("ringway-replies/").expect("a list").iter().any(waits)
    });
    drop((client, server));
    let server = Server::start(&arguments);
    let client = server.client();
    assert_eq!(finish(&client, &take(&client, "jobs"), Outcome::Done(b"late")), Ok(1));
    assert_eq!(caller.join().expect("no panic").expect("an answer").payload(), b"late");
}

#[test]
fn a_job_can_fail_although_its_caller_has_named_no_valid_queue() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    for name in ANSWERS {
        let jobs = client.declare(name, None).expect("made");
        put(&client, jobs, call("no name!")).expect("put");
        let job = take(&client, name);
        assert_eq!(finish(&client, &job, Outcome::Progress(b"half")), Ok(1));
        assert_eq!(finish(&client, &job, Outcome::Done(b"all")), Err(Code::Conflict));
        assert_eq!(finish(&client, &job, failed("no place", Retry::Never)), Ok(1));
        let dead = take(&client, &format!("{name}.dead"));
        assert_eq!(text(&dead, Some("ringway-error")), "no place");
    }
}
