//! Which lines end a job, and which lines of the log belong to its error.

use ringway_client::{Client, NewMessage, QueueId, QueueOptions};

use super::jobs::ask;
use super::{PATIENCE, Pool};
use crate::command::Server;

/// A pool with one worker that runs a script, on a queue with this limit of deliveries.
pub fn shell(server: &Server, deliveries_max: u32, script: &str) -> (Client, QueueId, Pool) {
    let client = server.client();
    let options = QueueOptions { deliveries_max, ..QueueOptions::default() };
    let queue = client.declare("jobs", Some(options)).expect("declared");
    (client, queue, Pool::start(server, "", &["-n", "1", "--", "sh", "-c", script]))
}

#[test]
fn answers_with_and_without_a_number_can_be_mixed() {
    let script = r#"while read -r job; do
        n=${job#*'"job":'}; n=${n%%,*}
        case $job in
            *numbered*) echo "{\"job\":$n,\"payload\":\"one\"}" ;;
            *plain*) echo '{"payload":"two"}' ;;
            *) echo '{}'; echo '{"payload":null}'; echo "{\"job\":$n}" ;;
        esac
    done"#;
    let server = Server::start(&["--shards", "1"]);
    let (client, queue, pool) = shell(&server, 1, script);
    let answers = ["numbered", "", "numbered", "plain"].map(|job| ask(&client, queue, job));
    assert_eq!(answers, ["one", "", "one", "two"]);
    pool.wait_for_log("an answer without a result needs");
}

#[test]
fn a_program_that_logs_lines_like_answers_needs_the_current_number() {
    let script = r#"while read -r job; do
        n=${job#*'"job":'}; n=${n%%,*}
        echo '{"payload":""}'
        if [ -n "$last" ]; then
            echo '{"payload":{"user":1}}'; echo "{\"job\":$last,\"error\":\"late\"}"
            echo "{\"job\":$n,\"result\":1}"; echo "{\"job\":$n,\"payload\":1,\"progress\":1}"
        fi
        echo "{\"job\":$n,\"payload\":\"real\"}"; last=$n
    done"#;
    let server = Server::start(&["--shards", "1"]);
    let (client, queue, pool) = shell(&server, 1, script);
    assert_eq!([(); 3].map(|()| ask(&client, queue, "")), ["", "real", "real"]);
    for hint in ["needs that field", "not yet answered", "no other fields", "line of its own"] {
        pool.wait_for_log(hint);
    }
}

#[test]
fn a_second_answer_is_not_taken_for_the_next_job() {
    let script = r#"while read -r job; do
        echo '{"payload":""}'; until [ -e go ]; do sleep 0.02; done; echo '{"payload":"late"}'
    done"#;
    let server = Server::start(&["--shards", "1"]);
    let (client, queue, pool) = shell(&server, 1, script);
    assert_eq!(ask(&client, queue, ""), "");
    std::thread::scope(|scope| {
        let second = scope.spawn(|| ask(&client, queue, ""));
        pool.wait_for_log("has not read its next job");
        pool.touch("go");
        assert_eq!(second.join().expect("an answer"), "");
    });
    assert_eq!([(); 3].map(|()| ask(&client, queue, "")), [""; 3]);
    pool.wait_for_log("second answer");
}

#[test]
fn the_error_of_a_crash_has_no_lines_of_earlier_jobs() {
    let script = r#"read -r job; printf 'secret\nunfinished secret' >&2; echo '{"error":{"c":1}}'
        read -r job; echo own >&2; exit 3"#;
    let server = Server::start(&["--shards", "1"]);
    let (client, queue, _pool) = shell(&server, 1, script);
    let error = || client.request(queue, "", PATIENCE).expect_err("the job fails").to_string();
    assert!(error().contains(r#"{"c":1}"#));
    let crash = error();
    assert!(crash.contains("own") && !crash.contains("secret"), "{crash}");
}

#[test]
fn each_failure_is_logged_with_time_job_and_attempt() {
    let script = r#"while read -r job; do printf '%s\n' '{"error":"no\nway","retry":0}'; done"#;
    let server = Server::start(&["--shards", "1"]);
    let (client, queue, pool) = shell(&server, 20, script);
    client.put_job(queue, &NewMessage::new("").id("order-7")).expect("put");
    pool.wait_for_log("in attempt 20");
    let log = pool.log();
    for attempt in 1..=20 {
        let text = format!(r#"("order-7") in attempt {attempt} has failed: "no\nway""#);
        let line = log.lines().find(|line| line.ends_with(&text)).expect(&text);
        humantime::parse_rfc3339(&line[1..25]).expect("it begins with the time");
    }
}
