//! Failures as an operator sees them: in metrics, lists and `top`.

use ringway_client::Options;

use super::http::with_users;
use super::{curl, printed, reject, served, spawn, until};

/// The report of a pool whose only worker cannot start.
pub const BROKEN_POOL: &str = r#"{"host": "here", "pid": 7, "waiting": 0, "workers": [{"pid": 0,
    "state": "pausing", "jobs": 0, "errors": 0, "restarts": 3, "memory_bytes": 0,
    "recovery_ms": 0}]}"#;

#[ignore = "needs curl"]
#[test]
fn failures_are_counted_and_internal_queues_left_out() {
    let server = served();
    let client = server.client();
    let flow = client.workflow("order");
    flow.define("[work]\nqueue = 'jobs'\n").expect("defined");
    flow.start("1", b"").expect("started");
    reject(&client, "jobs", "no such card", "");
    client.declare("ringway-replies/x", None).expect("made");
    let report = || client.report(client.open("jobs").expect("it exists"), BROKEN_POOL);
    let metrics = || curl(&server, "", "/metrics", &[]).1;
    for line in [
        r#"ringway_workflow_instances{workflow="order",state="failed"} 1"#,
        r#"ringway_workflow_stuck{workflow="order"} 1"#,
        r#"ringway_queue_dead_letters_total{queue="jobs"} 1"#,
        r#"ringway_pool_workers_running{queue="jobs",host="here",pid="7"} 0"#,
    ] {
        until(line, || report().is_ok() && metrics().lines().any(|it| it == line));
    }
    let top = || String::from_utf8(printed(spawn(&server, "top --once --every", b"100ms")));
    let top = || top().expect("text");
    until("top shows the pool", || report().is_ok() && top().contains("workers fail"));
    assert!(top().contains("no such card"));
    let listed = [&["ls"][..], &["ls", ">"]].map(|words| server.queue(words).well()).concat();
    for shown in [metrics(), top(), listed, curl(&server, "", "/v1/queues", &[]).1] {
        assert!(shown.contains("jobs") && !shown.contains("ringway-"), "{shown}");
    }
    let internal = server.queue(&["ls", "ringway-"]).well();
    assert!(internal.contains("ringway-replies/x") && internal.contains("ringway-workers"));
}

#[ignore = "needs curl"]
#[test]
fn a_pool_that_reports_in_parts_is_counted_as_a_whole() {
    let server = served();
    let client = server.client();
    let jobs = client.open("jobs").expect("it exists");
    let second = BROKEN_POOL.replacen('{', r#"{"first": 1, "#, 1);
    until("both workers are counted", || {
        for part in [BROKEN_POOL, &second].repeat(2) {
            client.report(jobs, part).expect("reported");
        }
        let line = r#"ringway_pool_workers{queue="jobs",host="here",pid="7"} 2"#;
        curl(&server, "", "/metrics", &[]).1.lines().any(|it| it == line)
    });
}

#[test]
fn a_drain_does_not_wait_for_the_reports_of_pools() {
    let server = crate::command::Server::start(&["--shards", "1", "--drain", "1h"]);
    let client = server.client();
    let jobs = client.declare("jobs", None).expect("made");
    client.report(jobs, BROKEN_POOL).expect("reported");
    server.queue(&["alter", "ringway-workers", "--ttl", "1h"]).well();
    client.report(jobs, BROKEN_POOL).expect("reported");
    server.signal("TERM");
    assert!(server.ended().0.success());
}

#[test]
fn a_drain_does_not_report_internal_queues_as_lost() {
    let server = crate::command::Server::start(&["--shards", "1", "--drain", "100ms"]);
    server.queue(&["declare", "ringway-replies/x"]).well();
    server.queue(&["put", "ringway-replies/x", "result"]).well();
    server.signal("TERM");
    let (status, said) = server.ended();
    assert!(status.success() && !said.contains("ringway-replies"), "{said}");
}

#[ignore = "needs curl"]
#[test]
fn a_user_sees_only_the_pools_of_its_queues() {
    let users = ["one --take one --administer one", "other --take other --administer other"];
    let (server, tokens, _folder) = with_users(users);
    let pools = [("one", &tokens[0]), ("other", &tokens[1])].map(|(name, token)| {
        let client = server.client_with(&Options { token: token.clone(), ..Options::default() });
        (client.declare(name, None).expect("made"), client)
    });
    until("its pool is shown", || {
        pools.iter().for_each(|(queue, client)| client.report(*queue, BROKEN_POOL).expect("sent"));
        let (_, metrics) = curl(&server, &tokens[0], "/metrics", &[]);
        let browse = "/v1/queues/ringway-workers/browse";
        let (_, reports) = curl(&server, &tokens[0], browse, &["-d", ""]);
        assert!(!metrics.contains("\"other\"") && !reports.contains("other"), "{metrics}{reports}");
        metrics.contains("ringway_pool_workers{queue=\"one\"") && reports.contains("one")
    });
}
