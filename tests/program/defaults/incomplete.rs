//! A request that has not done its work fails, and says what it has done.

use std::time::Duration;

use ringway_client::{NewMessage, Retry, TakeOptions};
use ringway_shards::plane::{Job, Plane, PlaneConfig, Pool};

use super::{queue, ready};
use crate::command::Server;
use crate::http::exchange;

fn post(server: &Server, path: &str, body: &str) -> String {
    let head = format!("host: a\r\nconnection: close\r\ncontent-length: {}", body.len());
    exchange(server, &format!("POST /v1/{path} HTTP/1.1\r\n{head}\r\n\r\n{body}"))
}

#[test]
fn http_refuses_to_call_a_message_moved_or_removed_that_stays() {
    let server = Server::start(&["--shards=2"]);
    let client = server.client();
    let jobs = client.declare("jobs", None).expect("declared");
    client.put(jobs, &["dead", "leased"]).expect("put");
    let two = TakeOptions { messages_max: 2, ..TakeOptions::default() };
    let taken = client.take(jobs, &two).expect("taken");
    let [dead, leased] = [0, 1].map(|index| taken.message(index).expect("two came"));
    client.nack_with(&taken, &[dead.range()], Retry::Never).expect("in time");
    queue(&server, "pause jobs puts").well();
    let named = |sequence: u64| format!(r#"{{"sequence": "{sequence}"}}"#);
    for (path, body, said) in [
        ("queues/jobs/redrive", String::new(), "0 returned, 1 refused"),
        ("failures/retry?queue=jobs", r#"{"sequences": ["0"]}"#.into(), "0 retried; 1 are"),
        ("queues/jobs/replay", named(77), "nothing was done"),
        ("queues/jobs/remove", named(leased.sequence), "nothing was done"),
    ] {
        let answer = post(&server, path, &body);
        assert!(answer.starts_with("HTTP/1.1 409") && answer.contains(said), "{path}: {answer}");
    }
    assert_eq!(ready(&client, "jobs.dead"), 1);
}

#[test]
fn http_refuses_a_sequence_that_may_be_rounded_and_the_commands_name_for_an_id() {
    let server = Server::start(&["--shards=1"]);
    let client = server.client();
    let jobs = client.declare("jobs", None).expect("declared");
    let mut batch = ringway_client::Batch::default();
    batch.add(&NewMessage::new("urgent").priority(1)).expect("it fits");
    let sequence = client.put_batch(jobs, &batch).expect("put").first_sequence;
    let unquoted = post(&server, "queues/jobs/remove", &format!(r#"{{"sequence": {sequence}}}"#));
    assert!(unquoted.starts_with("HTTP/1.1 400") && unquoted.contains("quotes"), "{unquoted}");
    assert!(post(&server, "queues/jobs/messages?dedup_id=7", "a").starts_with("HTTP/1.1 400"));
    assert_eq!(ready(&client, "jobs"), 1);
}

#[test]
fn a_move_of_all_messages_fails_while_some_stay() {
    let server = Server::start(&["--shards=1"]);
    for words in ["declare old", "declare new", "put old leased ready", "take old"] {
        queue(&server, words).well();
    }
    queue(&server, "put old later --delay 1h").well();
    let ran = queue(&server, "move old new");
    assert!(ran.code == Some(1) && ran.stderr.contains("still has 2 messages"), "{ran:?}");
    assert_eq!(ready(&server.client(), "new"), 1);
}

#[test]
fn a_pool_of_threads_does_not_run_a_long_message_without_its_payload() {
    let plane = Plane::start(PlaneConfig { shards: 1, ..PlaneConfig::default() }).expect("it runs");
    let client = ringway_client::Client::new(&plane.address().to_string(), &Default::default());
    let once = ringway_client::QueueOptions { deliveries_max: 1, ..Default::default() };
    let jobs = client.declare("jobs", Some(once)).expect("declared");
    let dead = client.declare("jobs.dead", None).expect("declared");
    client.put_long(jobs, &NewMessage::new(""), &[7; 100_000]).expect("put");
    let pool = Pool::new(&plane, "jobs");
    let stopper = pool.stopper();
    let letters = std::thread::scope(|scope| {
        scope.spawn(|| pool.run(|_: &Job<'_>| Ok::<_, String>(())).expect("the plane runs"));
        let wait = TakeOptions { wait: Duration::from_secs(20), ..TakeOptions::default() };
        let letters = client.take(dead, &wait);
        stopper.stop();
        letters.expect("answered")
    });
    let letter = letters.message(0).expect("the job has failed");
    assert_eq!(client.body(&letters, &letter).expect("read").len(), 100_000);
}
