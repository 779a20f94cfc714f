//! Durability levels: how users choose them, and where they see them.

use tempfile::TempDir;

use crate::command::Server;

/// A server that stores its queues.
fn storing(folder: &TempDir) -> Server {
    let folder = folder.path().join("data");
    let folder = folder.to_str().expect("a path of letters");
    Server::start(&["--shards", "2", "--drain", "200ms", "--data", folder])
}

/// The level that `ringway queue show` prints.
fn shown(server: &Server, queue: &str) -> String {
    let document = server.queue(&["show", queue, "--json"]).well();
    let document: serde_json::Value = serde_json::from_str(&document).expect("a document");
    let level = document["options"]["level"].as_str().expect("a word").to_owned();
    let row = format!("level\t{level}\n");
    assert!(server.queue(&["show", queue]).well().contains(&row), "{level}");
    level
}

/// What `ringway queue put` says.
fn put(server: &Server, queue: &str) -> String {
    server.queue(&["put", queue, "x"]).one_line(0)
}

#[test]
fn a_level_is_chosen_changed_and_shown() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = storing(&folder);
    let levels = [
        ("jobs", "durable", "after the sync to disk"),
        ("fast", "written", "after the write"),
        ("scratch", "memory", "in memory"),
    ];
    server.queue(&["declare", "jobs"]).well();
    for (queue, level, how) in levels {
        server.queue(&["declare", queue, "--level", level]).well();
        assert_eq!(shown(&server, queue), level);
        assert_eq!(put(&server, queue), format!("put 1 message to {queue}, acknowledged {how}\n"));
    }
    assert_eq!(server.queue(&["declare", "jobs", "--level", "written"]).code, Some(1));
    server.queue(&["alter", "fast", "--lease", "1m"]).well();
    assert_eq!(shown(&server, "fast"), "written", "it was not to be changed");
    server.queue(&["alter", "fast", "--level", "durable"]).well();
    assert_eq!(shown(&server, "fast"), "durable");
    for (queue, level) in [("scratch", "durable"), ("jobs", "memory")] {
        assert_eq!(server.queue(&["alter", queue, "--level", level]).code, Some(2));
    }
    server.queue(&["declare", "wide", "--spread", "2"]).well();
    assert_eq!(shown(&server, "wide"), "durable");
}

#[test]
fn http_has_the_same_levels() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = storing(&folder);
    let ask = |method: &str, queue: &str, body: &str| {
        let length = body.len();
        let head = format!("{method} /v1/queues/{queue} HTTP/1.1\r\nhost: a\r\n");
        let rest = format!("content-length: {length}\r\nconnection: close\r\n\r\n{body}");
        crate::http::exchange(&server, &(head + &rest))
    };
    for level in ["memory", "written", "durable"] {
        let options = format!(r#"{{"level": "{level}"}}"#);
        assert!(ask("PUT", level, &options).contains(r#""created":true"#), "{level}");
        assert_eq!(shown(&server, level), level);
        let expected = format!(r#""level":"{level}""#);
        assert!(ask("GET", level, "").contains(&expected), "{level}");
    }
    assert!(ask("POST", "written/alter", r#"{"ttl_ms": 1000}"#).starts_with("HTTP/1.1 20"));
    assert_eq!(shown(&server, "written"), "written");
    assert!(ask("PUT", "other", r#"{"level": "replicated"}"#).contains("needs a cluster"));
}

/// Most of these names belong to other partitions, so a new queue gets the messages.
#[test]
fn a_queue_keeps_its_level_under_a_new_name() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = storing(&folder);
    for level in ["memory", "written"] {
        let names = ["a", "b", "c", "d"].map(|name| format!("{level}/{name}"));
        server.queue(&["declare", &names[0], "--level", level]).well();
        for pair in names.windows(2) {
            server.queue(&["rename", &pair[0], &pair[1]]).well();
            assert_eq!(shown(&server, &pair[1]), level);
        }
    }
}

#[test]
fn a_server_without_a_directory_has_queues_in_memory_only() {
    let server = Server::start(&["--shards", "1"]);
    server.queue(&["declare", "jobs"]).well();
    server.queue(&["declare", "jobs", "--level", "memory"]).well();
    assert_eq!(shown(&server, "jobs"), "memory");
    assert_eq!(put(&server, "jobs"), "put 1 message to jobs, acknowledged in memory\n");
    let refused = server.queue(&["declare", "safe", "--level", "durable"]);
    assert!(refused.code == Some(1) && refused.stderr.contains("--in-memory"), "{refused:?}");
}

#[test]
fn a_drain_says_that_messages_are_stored() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = storing(&folder);
    server.queue(&["declare", "jobs"]).well();
    put(&server, "jobs");
    server.signal("TERM");
    let (status, said) = server.ended();
    assert!(status.success() && said.contains("drained, every message is stored"), "{said}");
    let server = storing(&folder);
    assert_eq!(server.queue(&["take", "jobs", "--ack"]).well(), "x\n");
}
