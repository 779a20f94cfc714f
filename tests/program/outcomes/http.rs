//! Outcomes over HTTP.

use serde_json::Value;

use super::{NO_TEXT, NUMBERS, PATIENCE, curl, figure, json, printed, served, spawn, until};
use crate::command::{Server, run};

/// Takes jobs, and returns the delivery.
fn take(server: &Server, token: &str, query: &str) -> Value {
    let path = format!("/v1/queues/jobs/take?wait_ms=30000&{query}");
    json(&curl(server, token, &path, &["-d", ""]).1)
}

fn finish(server: &Server, token: &str, taken: &Value, fields: &str) -> (u16, String) {
    let body = format!(r#"{{"lease": {}, {fields}}}"#, taken["lease"]);
    curl(server, token, "/v1/queues/jobs/finish", &["-d", &body])
}

/// A server with users, and their tokens. Each is a name and its permissions.
pub fn with_users<const N: usize>(users: [&str; N]) -> (Server, [String; N], tempfile::TempDir) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("users.toml");
    let file = file.to_str().expect("a plain path");
    let tokens = users.map(|words| {
        let words = ["token", "create", "--users", file].into_iter().chain(words.split(' '));
        run(&words.collect::<Vec<_>>()).well().trim().to_owned()
    });
    (Server::start(&["--shards", "2", "--users", file]), tokens, folder)
}

#[ignore = "needs curl"]
#[test]
fn a_worker_that_may_only_take_does_steps_of_workflows() {
    let users = ["owner --administer * --put * --take *", "worker --take jobs"];
    let (server, [owner, worker], _folder) = with_users(users);
    let client =
        server.client_with(&ringway_client::Options { token: owner, ..Default::default() });
    client.declare("jobs", None).expect("made");
    let flow = client.workflow("order");
    flow.define("[work]\nqueue = 'jobs'\n").expect("defined");
    let step = |id, fields: &str| {
        flow.start(id, NUMBERS.as_bytes()).expect("started");
        let taken = take(&server, &worker, "");
        assert_eq!(taken["messages"][0]["payload"], NUMBERS);
        let settled = r#"{"settled":1,"stale":0,"unknown":0}"#.to_owned() + "\n";
        assert_eq!(finish(&server, &worker, &taken, fields), (200, settled));
        flow.wait(id, PATIENCE).expect("it ends")
    };
    let done = step("1", &format!(r#""outcome": "done", "result": {NUMBERS}"#));
    assert_eq!(done.result.as_deref(), Some(NUMBERS));
    let failed = step("2", r#""outcome": "failed", "error": "no card", "dead_letter": true"#);
    assert!(failed.stuck.as_ref().is_some_and(|why| why.contains("no card")), "{failed:?}");
}

#[ignore = "needs curl"]
#[test]
fn each_outcome_has_its_effect() {
    let server = served();
    let caller = spawn(&server, "queue request jobs --deadline 60s", b"job");
    let report = |taken: &Value, fields| assert_eq!(finish(&server, "", taken, fields).0, 200);
    report(&take(&server, "", ""), r#""outcome": "not_begun""#);
    let taken = take(&server, "", "");
    assert_eq!(taken["messages"][0]["deliveries"], 1);
    report(&taken, r#""outcome": "failed", "error": "not yet", "delay_ms": 0"#);
    let taken = take(&server, "", "");
    assert_eq!(taken["messages"][0]["deliveries"], 2);
    report(&taken, r#""outcome": "progress", "progress": "half""#);
    report(&taken, r#""outcome": "done", "result_base64": "/1wK/g==""#);
    assert_eq!(printed(caller), [NO_TEXT, b"\n"].concat());
}

#[ignore = "needs curl"]
#[test]
fn an_unclear_or_late_outcome_is_refused_and_settles_nothing() {
    let server = served();
    server.queue(&["put", "jobs", "a", "b"]).well();
    let taken = take(&server, "", "max=2");
    for (fields, words) in [
        (r#""messages": [0]"#, "lacks an outcome"),
        (r#""outcome": "done""#, "that of one message"),
        (r#""outcome": "fine""#, "write done or failed"),
        (r#""outcome": "done", "reslt": 1"#, "'reslt' is unknown"),
        (r#""outcome": "done", "error": "no""#, "only for the outcome failed"),
        (r#""outcome": "done", "result": 1, "result_base64": """#, "in two forms"),
        (r#""outcome": "failed", "delay_ms": 1, "dead_letter": true"#, "has no delay"),
    ] {
        let (status, said) = finish(&server, "", &taken, fields);
        assert!(status == 400 && said.contains(words), "{fields}: {said}");
    }
    assert_eq!(figure(&server, "jobs", "leased"), 2);

    server.queue(&["put", "jobs", "c"]).well();
    let taken = take(&server, "", "lease_ms=100");
    until("the lease ends", || figure(&server, "jobs", "ready") == 1);
    for outcome in ["done", "failed", "not_begun", "progress"].repeat(2) {
        let (status, said) = finish(&server, "", &taken, &format!(r#""outcome": "{outcome}""#));
        assert!(status == 409 && said.contains("urn:ringway:Stale"), "{outcome}: {said}");
        let ack = format!(r#"{{"lease": {}}}"#, taken["lease"]);
        let (_, acknowledged) = curl(&server, "", "/v1/queues/jobs/ack", &["-d", &ack]);
        assert!(acknowledged.contains(r#""status":409"#) && acknowledged.contains("0 of 1"));
    }
}

#[ignore = "needs curl"]
#[test]
fn keys_and_headers_that_are_no_text_pass_unchanged() {
    let server = served();
    let exact = r#""key_base64": "/w==", "headers_base64": {"a": "/g=="}"#;
    let body =
        format!(r#"{{"payload": "", {exact}, "key": "?", "headers": {{"a": "?", "b": "c"}}}}"#);
    let put = ["-H", "content-type: application/json", "-d", &body];
    assert_eq!(curl(&server, "", "/v1/queues/jobs/messages", &put).0, 200);
    let message = &take(&server, "", "")["messages"][0];
    assert_eq!(message["key_base64"], "/w==");
    assert_eq!(message["headers_base64"], json(r#"{"a": "/g=="}"#));
    assert_eq!(message["headers"], json(r#"{"a": "\ufffd", "b": "c"}"#));
}

#[ignore = "needs curl"]
#[test]
fn reply_queues_of_two_users_with_one_name_are_kept_apart() {
    let permissions = "--administer ringway-replies --take ringway-replies --put ringway-replies";
    let users = ["one", "other"].map(|name| format!("{name} {permissions}"));
    let (server, tokens, _folder) = with_users([&*users[0], &*users[1]]);
    let path = "/v1/queues/ringway-replies/x";
    // Each request has a connection of its own, which either shard may serve.
    for token in tokens.iter().cycle().take(8) {
        assert!(curl(&server, token, path, &["-X", "PUT"]).0 < 300);
        assert_eq!(curl(&server, token, &format!("{path}/messages"), &["-d", token]).0, 200);
    }
    for token in &tokens {
        let taken = json(&curl(&server, token, &format!("{path}/take?max=9"), &["-d", ""]).1);
        let messages = taken["messages"].as_array().expect("messages");
        assert_eq!(
            messages.iter().map(|it| &it["payload"]).collect::<Vec<_>>(),
            [token.as_str(); 4]
        );
    }
}
