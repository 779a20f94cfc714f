//! Exports, and replies that wait for many slow readers.

use std::io::Write;
use std::net::TcpStream;

use ringway_client::{Batch, ScheduleRule};
use ringway_measure::load::idle::greeted;
use ringway_protocol::request::{Browse, MessageState};
use ringway_protocol::{GroupId, Request};
use serde_json::Value;

use super::*;
use crate::command::run;
use crate::outcomes::ask;

#[test]
fn many_slow_readers_stay_within_the_memory() {
    for (shards, is_native) in [("1", true), ("2", true), ("1", false)] {
        let server = Server::start(&["--shards", shards, "--spin=0s", "--memory=64MiB"]);
        let client = server.client();
        let queue = client.declare("jobs", None).expect("declared");
        // JSON has six bytes for each of these.
        client.put_batch(queue, &Batch::of(&[[1; 60_000]; 15]).expect("it fits")).expect("stored");
        let (group, state, mut request) = (GroupId::default(), MessageState::Ready, Vec::new());
        let browse = Browse { queue, group, state, cursor: 0, limit: 15, bytes_max: 950_000 };
        let mut peers = if is_native {
            Request::Browse(browse).encode(0, 1, &mut request);
            greeted(&server.address, "", 100).expect("connected")
        } else {
            request.extend(b"POST /v1/queues/jobs/browse HTTP/1.1\r\nhost: a\r\n\r\n");
            Vec::from_iter(
                (0..100).map(|_| TcpStream::connect(&server.address).expect("connected")),
            )
        };
        for peer in &mut peers {
            // The server may end the connection.
            let _ = peer.write_all(&request.repeat(30));
        }
        crate::waiting::until("half of the readers are closed", || {
            client.stat_plane().expect("served").sum("connections") < 50
        });
        empty(&client, queue, 15);
        assert_within_budget(&server, &client);
    }
}

#[test]
fn a_long_export_is_written_page_by_page() {
    const SCHEDULES: usize = 3_000;
    let server = Server::start(&["--shards=1", "--spin=0s"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    for number in 0..SCHEDULES {
        let (name, payload) = (format!("s{number}"), Some("x".repeat(60)));
        let rule = ScheduleRule { name, cron: "@yearly".into(), payload, ..Default::default() };
        client.set_schedule(queue, &rule).expect("set");
    }
    let count = |text: &str| text.matches("[queues.jobs.schedules.").count();
    let response = crate::http::get(&server.address, "/v1/definitions");
    // TOML has no carriage returns, so every other line is a chunk.
    let body = response.split_once("\r\n\r\n").expect("a body").1;
    let chunks = Vec::from_iter(body.split("\r\n").skip(1).step_by(2));
    let last = Vec::from_iter(chunks.iter().rev().map(|it| count(it)).filter(|it| *it > 0).take(3));
    assert_eq!(last, [SCHEDULES % 256, 256, 256], "a turn writes one page");
    assert_eq!(count(&chunks.concat()), SCHEDULES);
    assert!(chunks.concat() == run(&["export", "--address", &server.address]).well());
    let document = ask(&server, "GET definition?queue=jobs", &Value::Null);
    assert_eq!(document["schedules"].as_object().map(|all| all.len()), Some(SCHEDULES));
}
