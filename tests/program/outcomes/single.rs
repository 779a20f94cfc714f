//! One dead letter among many is replayed or removed by its sequence.

use ringway_client::{Retry, TakeOptions};
use serde_json::{Value, json};

use super::{ask, wait_for_ready};
use crate::command::Server;

/// Three times as many as one request of a search examines.
const LETTERS: u64 = 50_000;

fn post(server: &Server, path: &str, body: &Value) -> Value {
    ask(server, &format!("POST queues/{path}"), body)
}

#[test]
fn single_dead_letters_are_replayed_and_removed_for_good() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let flags = ["--shards", "2", "--data", folder.path().to_str().expect("a plain path")];
    let server = Server::start(&flags);
    let client = server.client();
    let jobs = client.declare("jobs", None).expect("made");
    let many = TakeOptions { messages_max: 1_000, ..TakeOptions::default() };
    for first in (0..LETTERS).step_by(1_000) {
        let payloads = Vec::from_iter((first..first + 1_000).map(|it| it.to_string()));
        client.put(jobs, &payloads).expect("put");
        let taken = client.take(jobs, &many).expect("taken");
        client.nack_with(&taken, &[taken.all()], Retry::Never).expect("rejected");
        wait_for_ready(&client, "jobs.dead", first + 1_000);
    }
    let one = |path, sequence: &str| post(&server, path, &json!({ "sequence": sequence }));
    assert_eq!(one("jobs/replay", "49999"), json!({ "moved": 1, "refused": 0 }));
    assert_eq!(one("jobs.dead/remove", "5")["removed"], 1);
    assert_eq!(one("jobs/replay", "49999")["status"], 409);
    assert_eq!(one("jobs.dead/remove", "5")["status"], 409);
    server.queue(&["pause", "jobs"]).well();
    assert_eq!(one("jobs.dead/replay", "7")["status"], 409);
    server.queue(&["resume", "jobs"]).well();
    assert_eq!(one("jobs.dead/replay", "7")["moved"], 1);
    server.queue(&["redrive", "jobs", "--sequence", "30000"]).well();
    let gone = server.queue(&["redrive", "jobs", "--sequence", "5"]).one_line(1);
    assert!(gone.contains("has no ready message 5"), "{gone}");
    for path in ["jobs/replay", "jobs.dead/remove"] {
        for wrong in [json!({}), json!({ "sequence": -1 }), json!({ "sequence": 1, "all": true })] {
            assert_eq!(post(&server, path, &wrong)["status"], 400, "{path} {wrong}");
        }
    }

    drop(server);
    let server = Server::start(&flags);
    let client = server.client();
    wait_for_ready(&client, "jobs.dead", LETTERS - 4);
    let taken = client.take(client.open("jobs").expect("stored"), &many).expect("taken");
    let back = Vec::from_iter(taken.messages().map(|it| it.record.payload));
    assert_eq!(back, [&b"49999"[..], b"7", b"30000"]);
}
