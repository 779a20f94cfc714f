//! Job control over HTTP. The examples of `docs/http.md` cover the plain cases.

use std::collections::BTreeSet;
use std::process::Command;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::http::with_users;
use super::{ask, ask_as, reject, served, take};
use crate::command::Server;
use crate::http::exchange;

fn tracking() -> Server {
    let server = served();
    let controls = json!({ "track_ms": 3_600_000 });
    assert_eq!(ask(&server, "POST controls/jobs", &controls), controls);
    server
}

#[test]
fn an_id_can_be_any_text() {
    let server = tracking();
    for id in ["..", "a//b/cancel", "1+1 = 2 & 100% #?", "größe \"<b>\""] {
        let query = utf8_percent_encode(id, NON_ALPHANUMERIC).to_string().replace("%20", "+");
        let job = |request| ask(&server, &format!("{request}?id={query}"), &Value::Null);
        let new = json!({ "id": id, "tenant": id, "payload": "", "priority": 5 });
        let put = ask(&server, "POST queues/jobs/messages", &new);
        assert_eq!(put["ids"], json!([id]));
        assert_eq!(job("GET jobs/jobs")["tenant"], id);
        assert_eq!(job("GET jobs/jobs")["sequence_text"], put["first_sequence_text"]);
        assert_eq!(job("DELETE jobs/jobs")["status"], 409);
        reject(&server.client(), "jobs", "no card", "");
        assert_eq!(job("GET jobs/jobs")["errors"][0]["error"], "no card");
        assert_eq!(job("POST jobs/jobs/retry")["state"], "waiting");
        assert_eq!(job("POST jobs/jobs/cancel")["state"], "cancelled");
        assert_eq!(job("DELETE jobs/jobs")["id"], id);
        assert_eq!(job("GET jobs/jobs")["type"], "urn:ringway:NoSuchJob");
    }
}

#[test]
fn a_put_names_the_ids_that_the_queue_knows() {
    let (server, own) = (served(), json!({ "id": "a", "payload": "" }));
    let batch = json!([own, { "payload": "", "delay_ms": 3_600_000 }, own, { "payload": "" }]);
    let put = ask(&server, "POST queues/jobs/messages", &batch);
    assert_eq!(put["ids"], json!(["a", null, "a", null]));
    assert_eq!(put["duplicates"], json!([false, false, true, false]));
    ask(&server, "POST controls/jobs", &json!({ "track_ms": 3_600_000 }));
    let put = ask(&server, "POST queues/jobs/messages", &batch);
    for (at, state) in [(1, "scheduled"), (3, "waiting")] {
        let show = format!("GET jobs/jobs?id={}", put["ids"][at].as_str().expect("an id"));
        assert_eq!(ask(&server, &show, &Value::Null)["state"], state);
    }
    let webhook = ask(&server, "POST queues/jobs/messages?event=7", &batch[3]);
    assert_eq!((&webhook["count"], &webhook["ids"]), (&json!(1), &Value::Null));
    for query in ["id=7", "tenant=8"] {
        let refused = ask(&server, &format!("POST queues/jobs/messages?{query}"), &batch[3]);
        assert!(refused.to_string().contains("nothing was done"), "{refused}");
    }
}

#[test]
fn a_wait_ends_with_its_job_or_its_time() {
    let server = tracking();
    ask(&server, "POST queues/jobs/messages", &json!({ "id": "a", "payload": "" }));
    let wait = |ms| ask(&server, &format!("GET jobs/jobs?id=a&wait_ms={ms}"), &Value::Null);
    let client = server.client();
    let taken = take(&client, "jobs");
    assert_eq!(wait(20)["state"], "running");
    assert_eq!(ask(&server, "POST jobs/jobs/cancel?id=a", &Value::Null)["state"], "cancelling");
    assert_eq!(ask(&server, "GET watch/jobs", &Value::Null)["cancelling"], json!(["0"]));
    let worker = std::thread::spawn(move || {
        std::thread::sleep(std::time::Duration::from_millis(200));
        client.ack(&taken, &[taken.all()]).expect("settled");
    });
    assert_eq!(wait(3_600_000)["state"], "done");
    worker.join().expect("it ends");
}

#[test]
fn unclear_requests_are_refused() {
    let server = tracking();
    for (request, body, words) in [
        ("POST queues/jobs/messages", json!({ "id": "@1", "payload": "" }), "begin with '@'"),
        ("POST queues/jobs/messages", json!({ "tenant": "", "payload": "" }), "1 to 255 bytes"),
        ("DELETE jobs/jobs", Value::Null, "'id' is missing"),
        ("DELETE jobs/jobs?id=a&id=b", Value::Null, "given twice"),
        ("DELETE jobs/jobs?id=%ff", Value::Null, "not UTF-8"),
        ("DELETE jobs/jobs?id=a&state=dead", Value::Null, "'state' is unknown"),
        ("POST jobs/jobs/cancel?id=a", json!({ "force": true }), "'force' is unknown"),
        ("GET jobs/jobs?id=a&wait_ms=3600001", Value::Null, "at most 3600000"),
        ("POST controls/jobs?rate=1/s", json!({}), "reads no query"),
        ("POST controls/jobs", json!({ "burst": 1 }), "'burst' is unknown"),
        ("PUT schedules/jobs?name=a", json!({}), "lacks the times"),
        ("PUT schedules/jobs?name=a", json!({ "cron": "@daily", "name": "b" }), "the query has"),
        ("GET schedules?cursor=7", Value::Null, "earlier page"),
    ] {
        let refused = ask(&server, request, &body);
        assert!(refused["status"] == 400 && refused.to_string().contains(words), "{refused}");
    }
}

#[test]
fn users_page_through_the_schedules_that_they_may_see() {
    let users = ["owner --administer * --put * --take *", "worker --take q1"];
    let (server, [owner, worker], _folder) = with_users(users);
    let rule = json!({ "cron": "0 0 29 2 *", "payload": "x".repeat(60_000) });
    for at in 0..24 {
        ask_as(&server, &owner, &format!("PUT queues/q{}", at % 4), &json!({}));
        ask_as(&server, &owner, &format!("PUT schedules/q{}?name=s{at}", at % 4), &rule);
    }
    for (token, path, count) in [(&owner, "", 24), (&owner, "/q2", 6), (&worker, "", 6)] {
        let (mut names, mut page) = (BTreeSet::new(), json!({ "next_cursor": "" }));
        while let Some(cursor) = page["next_cursor"].as_str() {
            let request = format!("GET schedules{path}?cursor={cursor}");
            page = ask_as(&server, token, &request, &Value::Null);
            for schedule in page["schedules"].as_array().expect("a page") {
                assert!(names.insert(schedule["rule"]["name"].to_string()));
            }
        }
        assert_eq!(names.len(), count);
    }
    let status = |request| ask_as(&server, &worker, request, &Value::Null)["status"].as_u64();
    assert_eq!(status("POST schedules/q1/pause?name=s1"), Some(403));
    assert_eq!((status("GET history/q1"), status("GET history/q2")), (None, Some(403)));
}

#[test]
fn the_history_of_a_spread_queue_has_all_its_parts() {
    let server = Server::start(&["--shards", "2"]);
    server.queue(&["declare", "wide", "--spread", "2", "--spread-order", "per-key"]).well();
    let batch = Value::from_iter((0..64).map(|key| json!({ "payload": "", "key": key })));
    ask(&server, "POST queues/wide/messages", &batch);
    ask(&server, "POST queues/wide/take?ack=true&wait_ms=30000", &Value::Null);
    super::until("all messages count", || {
        let history = ask(&server, "GET history/wide", &Value::Null);
        let minutes = history["minutes"].as_array().expect("minutes");
        let sum = |name| minutes.iter().filter_map(|it| it[name].as_u64()).sum::<u64>();
        [sum("put"), sum("done")] == [64, 1] && minutes[minutes.len() - 1]["waiting"] == 63
    });
}

#[test]
fn looking_for_pools_is_no_refused_request() {
    let server = Server::start(&["--shards", "1"]);
    let refused = || {
        let text = exchange(&server, "GET /metrics HTTP/1.0\r\n\r\n");
        let lines = text.lines().filter(|it| it.starts_with("ringway_requests_refused_total"));
        lines.filter_map(|it| it.rsplit(' ').next()?.parse::<u64>().ok()).sum::<u64>()
    };
    for (queue, count) in [("ringway-workers", 0), ("missing", 1)] {
        assert_eq!(ask(&server, &format!("POST queues/{queue}/browse"), &json!({}))["status"], 404);
        assert_eq!([refused(), refused()], [count; 2]);
    }
}

/// Generated requests get the responses that the description promises. Their names are fixed, so
/// that they find a queue, a job and a schedule.
#[ignore = "needs schemathesis"]
#[test]
fn the_server_answers_as_its_description_says() {
    let (server, folder) = (tracking(), tempfile::tempdir().expect("a temporary folder"));
    ask(&server, "POST queues/jobs/messages", &json!({ "id": "a", "payload": "" }));
    reject(&server.client(), "jobs", "no card", "");
    ask(&server, "PUT schedules/jobs?name=a", &json!({ "cron": "@daily" }));
    server.client().workflow("a").define("[a]\nsignal = true\n").expect("defined");
    let names = ["query.id", "query.name", "path.workflow", "path.instance", "path.step"];
    let names = names.map(|name| format!("'{name}' = 'a'\n")).concat();
    let settings = format!("[parameters]\n'path.queue' = 'jobs'\n'query.wait_ms' = 0\n{names}");
    std::fs::write(folder.path().join("schemathesis.toml"), settings).expect("written");
    let url = format!("http://{}", server.address);
    let checks = "status_code_conformance,content_type_conformance,response_schema_conformance";
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/target/schemas/bin/st"));
    command.args(["run", &format!("{url}/openapi.json"), "--url", &url, "--checks", checks]);
    command.args(["--phases=examples,fuzzing", "--max-examples=10", "--generation-deterministic"]);
    command.args(["--suppress-health-check=all", "--request-timeout=120"]);
    // A follow has no end, a delete would leave only refusals, and a join names other hosts.
    command.arg("--exclude-operation-id-regex=^(follow|delete|moveLeader|.*Cluster)$");
    let output = command.current_dir(&folder).output().expect("scripts/schemas.sh installs it");
    println!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
