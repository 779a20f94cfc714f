//! Jobs and their results.

use std::time::Duration;

use ringway_client::{Batch, Client, Code, NewMessage, QueueId};

use super::{Pool, wait};
use crate::command::Server;

const DEADLINE: Duration = Duration::from_secs(30);

/// Asks for the result of a job, as a text.
pub fn ask(client: &Client, queue: QueueId, payload: &str) -> String {
    let answer = client.request(queue, payload, DEADLINE).expect("an answer");
    String::from_utf8(answer.payload().to_vec()).expect("a text")
}

#[test]
fn a_function_answers_in_each_kind_of_process() {
    let code = r#"
import os
def handle(job):
    return f"{job.payload.decode()} {job.headers.get('a')} {job.key} {job.deliveries}"
async def later(job):
    return job.payload[::-1]
"#;
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    for mode in [&["--python", "tasks:handle"][..], &["--fresh", "--python", "tasks:handle"]] {
        let _pool = Pool::start(&server, code, &[&["-n", "2"], mode].concat());
        let message = NewMessage::new("one").header("a", "b").key("k");
        let answer = client.request_message(queue, message, DEADLINE).expect("an answer");
        assert_eq!(answer.payload(), b"one b'b' b'k' 1");
    }
    let _pool = Pool::start(&server, code, &["-n", "1", "--python", "tasks:later"]);
    assert_eq!(ask(&client, queue, "stressed"), "desserts");
}

#[test]
fn any_program_can_work() {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let script = r#"while read -r job; do echo "$job" >&2; echo '{"payload":"done"}'; done"#;
    let pool = Pool::start(&server, "", &["-n", "2", "--", "sh", "-c", script]);
    for number in 0..20 {
        assert_eq!(ask(&client, queue, &number.to_string()), "done");
    }
    pool.wait_for_log(r#""payload":"19""#);
    // Bytes that are no text, and a long message.
    client.put_batch(queue, &Batch::of(&[[0xff, 0]]).expect("short")).expect("put");
    client.put_long(queue, &NewMessage::new(""), &[b'x'; 300_000]).expect("put");
    pool.wait_for_log(r#""payload_base64":"/wA=""#);
    pool.wait_for_log(&"x".repeat(300_000));
}

#[test]
fn many_small_jobs_are_all_done_once() {
    let code = r#"
import os
def handle(job):
    with open(f"done-{os.getpid()}", "ab", buffering=0) as done:
        done.write(job.payload + b"\n")
"#;
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let pool = Pool::start(&server, code, &["-n", "3", "--python", "tasks:handle"]);
    let payloads: Vec<String> = (0..10_000).map(|number| format!("{number:05}")).collect();
    payloads.chunks(1_000).for_each(|some| _ = client.put(queue, some).expect("put"));
    let acks = || client.stat_queue(queue).expect("figures").get(0, "acks");
    // On a busy host jobs count as slow and come one by one, so each wait is for progress.
    (1..=20).for_each(|step| wait("jobs are acknowledged", || acks() >= 500 * step));
    assert_eq!(acks(), 10_000);
    let files = std::fs::read_dir(pool.path()).expect("the test's own folder").flatten();
    let files = files.filter(|file| file.file_name().to_string_lossy().starts_with("done-"));
    let done: Vec<String> = files
        .map(|file| std::fs::read_to_string(file.path()).expect("the test's own file"))
        .collect();
    assert!(done.len() > 1, "several workers have worked");
    let mut done: Vec<_> = done.iter().flat_map(|text| text.lines()).collect();
    done.sort_unstable();
    assert_eq!(done, payloads);
}

#[test]
fn the_jobs_of_a_session_stay_with_their_worker() {
    let code = "import os\ndef handle(job): return str(os.getpid())";
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let arguments = ["-n", "3", "--python", "tasks:handle"];
    let pools = [(); 2].map(|()| Pool::start(&server, code, &arguments));
    let worker = |session: &str| {
        let message = NewMessage::new("").header("ringway-session", session);
        let answer = client.request_message(queue, message, DEADLINE).expect("an answer");
        String::from_utf8(answer.payload().to_vec()).expect("a number")
    };
    let first: Vec<String> = ["a", "b", "c", "d"].map(worker).into();
    for _ in 0..5 {
        assert_eq!(["a", "b", "c", "d"].map(worker)[..], first);
    }
    super::signal(first[0].parse().expect("a number"), "KILL");
    let next = worker("a");
    assert!(next != first[0] && worker("a") == next);
    // If a pool ends, the other one gets its sessions.
    let [first, second] = pools;
    drop(first);
    let next = ["a", "b", "c", "d"].map(worker);
    second.wait_for_workers("they are all in the other pool", |workers| {
        let pids: Vec<_> = workers.iter().map(|worker| worker["pid"].to_string()).collect();
        next.iter().all(|pid| pids.contains(pid))
    });
}

#[test]
fn a_queue_that_is_gone_does_not_end_the_pool() {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let code = "def handle(job): return job.payload";
    let pool = Pool::start(&server, code, &["-n", "1", "--python", "tasks:handle"]);
    assert_eq!(ask(&client, queue, "one"), "one");
    client.delete(queue).expect("deleted");
    pool.wait_for_log("waiting for the queue jobs");
    assert_eq!(client.open("jobs").expect_err("it stays deleted").code(), Some(Code::NoSuchQueue));
    assert_eq!(ask(&client, client.declare("jobs", None).expect("declared"), "two"), "two");
}
