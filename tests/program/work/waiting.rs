//! Jobs that have not begun, and sessions whose worker is busy.

use ringway_client::{Client, NewMessage, QueueId, QueueOptions, TakeOptions};

use super::outcomes::{figure, put};
use super::{GATED, PATIENCE, Pool, signal, wait};
use crate::command::Server;

/// The worker that does a job of this session.
fn worker_of(client: &Client, queue: QueueId, session: &str) -> Vec<u8> {
    let message = NewMessage::new("quick").header("ringway-session", session);
    client.request_message(queue, message, PATIENCE).expect("an answer").payload().to_vec()
}

#[test]
fn jobs_behind_a_long_one_return_without_a_delivery() {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let payloads = [vec!["quick"; 2_000], vec!["wait"], vec!["behind"; 50]].concat();
    client.put(queue, &payloads).expect("put");
    let pool = Pool::start(&server, GATED, &["-n", "1", "--python", "tasks:handle"]);
    wait("the long job has begun", || pool.lines("begun").contains(&"wait".to_owned()));
    wait("the pool has no other", || figure(&client, queue, "leased") == 1);
    let taken = client.take(queue, &TakeOptions::default()).expect("taken");
    assert!(!taken.is_empty() && taken.messages().all(|message| message.deliveries == 1));
}

#[test]
fn the_end_of_a_busy_pool_makes_no_dead_letter() {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let options = QueueOptions { deliveries_max: 1, ..QueueOptions::default() };
    let queue = client.declare("jobs", Some(options)).expect("declared");
    client.put(queue, &["quick"; 10_000]).expect("put");
    let mut pool = Pool::start(&server, GATED, &["-n", "2", "--python", "tasks:handle"]);
    wait("some jobs are done", || pool.lines("begun").len() >= 200);
    pool.signal("TERM");
    assert!(pool.ended().success(), "{}", pool.log());
    assert_eq!(figure(&client, queue, "ready") + pool.lines("begun").len() as u64, 10_000);
}

#[test]
fn a_program_that_dies_of_the_signal_for_its_pool_uses_no_delivery() {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let options = QueueOptions { deliveries_max: 1, ..QueueOptions::default() };
    let queue = client.declare("jobs", Some(options)).expect("declared");
    client.put(queue, &["job"]).expect("put");
    let script = "read -r job; echo $$ >begun; exec sleep 100";
    let mut pool = Pool::start(&server, "", &["-n", "1", "--", "sh", "-c", script]);
    wait("the job has begun", || pool.lines("begun").len() == 1);
    pool.signal("TERM");
    signal(pool.lines("begun")[0].parse().expect("a number"), "TERM");
    assert!(pool.ended().success(), "{}", pool.log());
    assert_eq!(figure(&client, queue, "ready"), 1);
}

/// A pool of two workers, of which one has the sessions `a` and `c`, and is busy with `a`.
fn busy_pool(server: &Server, queue: QueueId, flags: &[&str]) -> (Pool, [Vec<u8>; 2]) {
    let client = server.client();
    let pool = Pool::start(server, GATED, &[&["-n2", "--python", "tasks:handle"], flags].concat());
    pool.wait_for_workers("both are idle", |workers| {
        workers.iter().filter(|worker| worker["state"] == "idle").count() == 2
    });
    let [a, b, c] = ["a", "b", "c"].map(|session| worker_of(&client, queue, session));
    assert!(a != b && a == c, "new sessions go to the worker with the fewest");
    put(&client, queue, &NewMessage::new("wait").header("ringway-session", "a"));
    wait("the long job has begun", || pool.lines("begun").len() == 4);
    (pool, [a, b])
}

#[test]
fn a_session_moves_from_a_busy_worker_if_the_pool_allows_that() {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let (_pool, [_, idle]) = busy_pool(&server, queue, &["--move-sessions"]);
    assert_eq!(worker_of(&client, queue, "c"), idle);
}

#[test]
fn a_session_waits_for_its_worker_and_holds_up_no_other() {
    for is_killed in [false, true] {
        let server = Server::start(&["--shards", "1"]);
        let client = server.client();
        let queue = client.declare("jobs", None).expect("declared");
        let (pool, [busy, idle]) = busy_pool(&server, queue, &[]);
        std::thread::scope(|threads| {
            let waiting = threads.spawn(|| worker_of(&client, queue, "c"));
            wait("the pool has it", || figure(&client, queue, "leased") == 2);
            std::thread::sleep(std::time::Duration::from_secs(2));
            assert!((0..20).all(|_| worker_of(&client, queue, "b") == idle));
            assert!(!waiting.is_finished());
            if is_killed {
                signal(String::from_utf8_lossy(&busy).parse().expect("a number"), "KILL");
            }
            pool.touch("go");
            assert_eq!(waiting.join().expect("an answer") != busy, is_killed);
        });
    }
}
