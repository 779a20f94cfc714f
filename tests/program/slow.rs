//! Clients that are too slow are named in the log.

use std::process::Command;
use std::time::Duration;

use ringway_client::{QueueOptions, TakeOptions};

use crate::command::{Finished, Server};

#[ignore = "needs curl"]
#[test]
fn a_consumer_that_does_not_answer_is_named() {
    let mut server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let options = QueueOptions { lease_ms: 50, ..QueueOptions::default() };
    // The connection is on one of the shards, and the queues are on both.
    for name in ["one", "two", "three", "four"] {
        let queue = client.declare(name, Some(options)).expect("made");
        client.put(queue, &["a", "b"]).expect("put");
        client.take(queue, &TakeOptions { messages_max: 2, ..Default::default() }).expect("taken");
        let line = server.next_line_with("is slow");
        let named = format!("2 of its messages of {name} ");
        assert!(line.contains("127.0.0.1:") && line.contains(&named), "{line}");
        client.delete(queue).expect("deleted");
        // The server names one client at a time, so that a fault of many fills no log.
        std::thread::sleep(Duration::from_millis(500));
    }
    let queue = client.declare("web", Some(options)).expect("made");
    client.put(queue, &["a"]).expect("put");
    let url = format!("http://{}/v1/queues/web/take", server.address);
    let mut command = Command::new("curl");
    // The connection of the first request is open while the second one waits.
    command.args(["-sS", "-m", "30", "-X", "POST", &url, &format!("{url}?wait_ms=300")]);
    Finished::new(command.output().expect("curl is there")).well();
    assert!(server.next_line_with("is slow").contains("messages of web"));
}
