//! Results and failures reach the server, also after refusals and restarts.

use ringway_client::{Client, NewMessage, Paused, QueueId, QueueOptions, REPLY_TO};

use super::failures::dead_letters;
use super::jobs::ask;
use super::{GATED, PATIENCE, Pool, wait};
use crate::command::{Server, free_address};

pub fn figure(client: &Client, queue: QueueId, name: &str) -> u64 {
    client.stat_queue(queue).expect("figures").get(0, name)
}

pub fn put(client: &Client, queue: QueueId, message: &NewMessage<'_>) {
    let mut batch = ringway_client::Batch::default();
    batch.add(message).expect("a short message");
    client.put_batch(queue, &batch).expect("put");
}

#[test]
fn refused_results_are_kept_and_delay_no_other_job() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let results = client.declare("results", None).expect("declared");
    client.pause(results, Paused::Puts).expect("paused");
    let pool = Pool::start(&server, GATED, &["-n", "1", "--python", "tasks:handle"]);
    for payload in ["a", "b", "c"] {
        put(&client, queue, &NewMessage::new(payload).header(REPLY_TO, "results"));
    }
    ask(&client, queue, "d");
    wait("only the refused jobs are left", || figure(&client, queue, "messages") == 3);
    client.resume(results).expect("resumed");
    wait("all are acknowledged", || figure(&client, queue, "messages") == 0);
    assert_eq!(figure(&client, results, "messages"), 3);
    assert_eq!(pool.lines("begun").len(), 4);
}

#[test]
fn a_job_runs_once_although_the_server_restarts() {
    // The job ends after the restart, or while the server is away.
    for ends_meanwhile in [false, true] {
        let data = tempfile::tempdir().expect("a temporary folder");
        let path = data.path().to_str().expect("a plain path");
        let address = free_address();
        let flags = ["--shards", "1", "--data", path, "--listen", &address];
        let server = Server::start(&flags);
        let client = server.client();
        let queue = client.declare("jobs", None).expect("declared");
        let results = client.declare("results", None).expect("declared");
        let pool = Pool::start(&server, GATED, &["-n", "2", "--python", "tasks:handle"]);
        put(&client, queue, &NewMessage::new("wait").key("k").header(REPLY_TO, "results"));
        put(&client, queue, &NewMessage::new("next").key("k"));
        wait("the job has begun", || pool.lines("begun") == ["wait"]);
        drop(server);
        if ends_meanwhile {
            pool.touch("go");
        }
        let _server = Server::start(&flags);
        ask(&client, queue, "other");
        assert!(ends_meanwhile || pool.lines("begun") == ["wait", "other"]);
        pool.touch("go");
        wait("all jobs are done", || figure(&client, queue, "messages") == 0);
        assert_eq!(pool.lines("begun").len(), 3, "{:?}", pool.lines("begun"));
        assert_eq!(figure(&client, results, "messages"), 1);
    }
}

#[test]
fn log_lines_end_no_job_and_an_error_can_forbid_retries() {
    let script = r#"while read -r job; do
        echo 'plain text'; echo '{"level":30,"payload":"logged"}'; echo '[]'
        printf '{"error":"declined","traceback":"line 7","retry":false}\r\n'
    done"#;
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let pool = Pool::start(&server, "", &["-n", "1", "--", "sh", "-c", script]);
    let error = client.request(queue, "order", PATIENCE).expect_err("the job fails");
    assert!(error.to_string().contains("declined"), "{error}");
    assert_eq!(dead_letters(&client, 1), [("order".to_owned(), "declined".to_owned())]);
    let letters = client.peek(client.open("jobs.dead").expect("opened"), 1).expect("browsed");
    assert!(letters[0].record().headers().any(|it| it == ("ringway-traceback", &b"line 7"[..])));
    assert_eq!(pool.log().matches("plain text\n{\"level\":30").count(), 1, "{}", pool.log());
}

#[test]
fn a_result_that_is_too_large_fails_its_job() {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let code = "def handle(job): return 'x' * 2_000_000";
    let _pool = Pool::start(&server, code, &["-n", "1", "--python", "tasks:handle"]);
    let error = client.request(queue, "", PATIENCE).expect_err("the job fails");
    assert!(error.to_string().contains("the result cannot be stored"), "{error}");
}

#[test]
fn keys_and_headers_that_are_no_text_reach_the_worker() {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let script = r#"while read -r job; do printf '{"payload":%s}\n' "$job"; done"#;
    let _pool = Pool::start(&server, "", &["-n", "1", "--", "sh", "-c", script]);
    let message = NewMessage::new("").key(&b"\xff"[..]).header("a", &b"\xfe"[..]);
    let answer = client.request_message(queue, message, PATIENCE).expect("an answer");
    let job: serde_json::Value = serde_json::from_slice(answer.payload()).expect("JSON");
    assert_eq!([&job["key_base64"], &job["headers_base64"]["a"]], ["/w==", "/g=="]);
}

#[test]
fn a_program_that_does_one_job_and_exits_fails_no_other() {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let options = QueueOptions { deliveries_max: 1, ..QueueOptions::default() };
    let queue = client.declare("jobs", Some(options)).expect("declared");
    client.put(queue, &["a", "b", "c"]).expect("put");
    let script = r#"read -r job; echo job >>begun; echo '{"payload":""}'; sleep 0.05"#;
    let pool = Pool::start(&server, "", &["-n", "1", "--", "sh", "-c", script]);
    wait("all jobs are settled", || figure(&client, queue, "messages") == 0);
    assert_eq!(pool.lines("begun").len(), 3);
}
