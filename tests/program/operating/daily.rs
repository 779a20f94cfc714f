//! The daily tasks: connections, failed jobs, definitions, and watching.

use std::time::Duration;

use ringway_client::TakeOptions;
use serde_json::{Value, json};

use super::{column, document, fail_jobs, shell};
use crate::cluster::Cluster;
use crate::command::Server;
use crate::http::exchange;
use crate::outcomes::{ask_as, wait_for_ready};
use crate::users::Users;
use crate::waiting::until;
use crate::work::{GATED, Pool};

const FAILURES: [(&str, &str); 5] = [
    ("mail", "Timeout: after 3 s"),
    ("bill", "Timeout: after 4 s"),
    ("mail", "KeyError: '\u{1b}[2J'"),
    ("mail", "Timeout: after 5 s"),
    ("mail", "Timeout: after 6 s"),
];

const DEFINITIONS: &str = r#"
[queues.audit]
bindings = ["orders.*"]
options = { lease_ms = 7000, rate = "5/s", dead_letters = "trash" }
groups = { first = {}, second = { single_active = true } }
schedules.nightly = { cron = "0 3 1 1 *", zone = "Europe/Berlin", payload = "grün" }
[queues.trash]
options = { messages_max = 18446744073709551615 }
[queues.wide]
options = { spread = 2 }
[queues."order.flow"]
workflow = "[pay]\nqueue = 'audit'\n"
"#;

fn mend_failed_jobs(server: &Server) {
    fail_jobs(&server.client(), "shop", &FAILURES);
    assert_eq!(column(&document(server, "job list shop --task bill")["jobs"], "id"), ["job-1"]);
    let groups = || document(server, "failed ls shop")["groups"].clone();
    assert_eq!(column(&groups(), "count"), ["3", "1", "1"]);
    assert_eq!([&groups()[0]["task"], &groups()[0]["kind"]], ["mail", "Timeout"]);
    assert!(!shell(server, "ringway failed ls shop").well().contains('\u{1b}'));
    let ids = column(&groups(), "id");
    let letters = document(server, &format!("failed ls shop {}", ids[0]))["letters"].clone();
    assert_eq!(column(&letters, "job"), ["job-0", "job-3", "job-4"]);

    let delete = format!("failed delete shop --sequence {}", column(&letters, "sequence")[1]);
    assert!(shell(server, &format!("ringway {delete}")).one_line(2).contains("--yes"));
    assert_eq!(document(server, &format!("{delete} --yes"))["count"], 1);
    assert_eq!(document(server, &format!("failed retry shop {}", ids[0]))["count"], 2);
    assert_eq!(document(server, &format!("failed delete shop {} --yes", ids[1]))["count"], 1);
    wait_for_ready(&server.client(), "shop", 2);
    let waiting = document(server, "job ls shop --state waiting");
    assert_eq!(column(&waiting["jobs"], "id"), ["job-0", "job-4"]);
    assert_eq!(column(&groups(), "id"), ids[2..]);
}

fn close_a_consumer(server: &Server) {
    shell(server, "ringway queue create jobs --lease 1h; ringway queue put jobs a b wait").well();
    let (client, two) = (server.client(), TakeOptions { messages_max: 2, ..Default::default() });
    let _taken = client.take(client.open("jobs").expect("it exists"), &two).expect("taken");
    let _pool = Pool::start(server, GATED, &["-n", "1", "--python", "tasks:handle"]);
    let consumers =
        |field| column(&document(server, "connection ls --queue jobs")["connections"], field);
    until("both hold their messages", || consumers("held") == ["2", "1"]);
    assert_eq!(consumers("client")[0], concat!("ringway-rust/", env!("CARGO_PKG_VERSION")));
    let addresses = consumers("address");
    shell(server, &format!("ringway connection close {} --yes", addresses[1])).well();
    until("it is closed", || !consumers("address").contains(&addresses[1]));
    assert!(consumers("address").contains(&addresses[0]));
}

#[test]
fn failed_jobs_and_consumers_of_twelve_shards() {
    let server = Server::start(&["--shards=12", "--spin=0s"]);
    mend_failed_jobs(&server);
    close_a_consumer(&server);
}

#[test]
fn failed_jobs_and_consumers_through_a_follower() {
    let cluster = Cluster::of(2, &[]);
    mend_failed_jobs(cluster.server(1));
    close_a_consumer(cluster.server(1));
}

#[test]
fn the_retry_of_a_replaced_letter_says_why_it_stays() {
    let server = Server::start(&["--shards=1", "--spin=0s"]);
    fail_jobs(&server.client(), "shop", &FAILURES[..1]);
    shell(&server, "ringway queue put shop again --id job-0; ringway queue take shop --ack").well();
    let group = &column(&document(&server, "failed ls shop")["groups"], "id")[0];
    let retry = shell(&server, &format!("ringway failed retry shop {group}"));
    assert!(retry.code == Some(1) && retry.stderr.contains("as replaced"), "{}", retry.stderr);
    assert!(shell(&server, "ringway job ls shop --state dead").well().contains("replaced"));
    assert_eq!(document(&server, &format!("failed delete shop {group} --yes"))["count"], 1);
}

#[test]
fn failed_jobs_and_consumers_of_a_spread_queue() {
    let server = Server::start(&["--shards=4", "--spin=0s"]);
    shell(&server, "ringway queue create jobs --spread 4 --deliveries-max 1").well();
    let client = server.client();
    let jobs = client.open("jobs").expect("it exists");
    for payload in ["1/0", "1/0", "unknown"].repeat(4) {
        client.put(jobs, &[payload]).expect("put");
    }
    let code = "def handle(job): eval(job.payload)";
    let _pool = Pool::start(&server, code, &["-n", "1", "--python", "tasks:handle"]);
    let groups = |field| column(&document(&server, "failed ls jobs")["groups"], field);
    until("all have failed", || groups("count") == ["8", "4"]);
    // Between two takes it neither waits nor has a lease.
    until("the pool waits", || document(&server, "connection ls --queue jobs")["total"] == 1);
    super::first_entry(&server, Some("dead_letters"));
    shell(&server, "ringway usage; ringway schedule ls; ringway queue pause jobs takes").well();
    for (verb, count) in [("retry", 8), ("delete", 4)] {
        let mended = document(&server, &format!("failed {verb} jobs {} --yes", groups("id")[0]));
        assert_eq!(mended, json!({ "count": count, "left": 0 }));
    }
}

#[test]
fn definitions_reach_another_server_and_are_previewed() {
    let [one, other] = [(); 2].map(|()| Server::start(&["--shards=2", "--spin=0s"]));
    let apply = |server, text: &str, flag| {
        shell(server, &format!("ringway apply - {flag} <<'END'\n{text}\nEND"))
    };
    let export = |server| shell(server, "ringway export").well();
    assert!(apply(&one, DEFINITIONS, "--dry-run").well().contains("bind audit to orders.*\n"));
    assert_eq!(apply(&one, DEFINITIONS, "").code, Some(2));
    for (right, wrong) in [("lease_ms", "leese_ms"), ("Berlin", "Bonn"), ("bindings", "binding")] {
        assert!(
            apply(&one, &DEFINITIONS.replace(right, wrong), "--yes").one_line(1).contains(wrong)
        );
    }
    assert_eq!(shell(&one, "ringway export").code, Some(1));

    apply(&one, &format!("\u{feff}{}", DEFINITIONS.replace('\n', "\r\n")), "--yes").well();
    let file = export(&one);
    for part in ["orders.*", "7000", "single_active = true", "grün", "[pay]", "spread = 2"] {
        assert!(file.contains(part), "{part} is not in {file}");
    }
    apply(&other, &file, "--yes").well();
    assert_eq!(export(&other), file);
    assert_eq!(apply(&other, DEFINITIONS, "").well(), "");
    let changed = apply(&other, &file.replace("7000", "9000"), "--yes").well();
    assert_eq!(changed, "change queue audit: lease_ms from 7000 to 9000\n");
    let short = "[queues.audit]\ngroups.second = {}\nschedules.nightly.cron = '0 4 1 1 *'";
    apply(&one, short, "--yes").well();
    assert_eq!(export(&one), file.replace("0 3 1 1", "0 4 1 1"));
}

#[test]
fn the_attributes_and_tags_of_sqs_reach_another_server() {
    let [one, other] = [(); 2].map(|()| Server::start(&["--shards=2", "--spin=0s"]));
    let sqs = |server, action: &str, body: Value| -> Value {
        let body = body.to_string();
        let head = format!("x-amz-target: AmazonSQS.{action}\r\ncontent-length: {}", body.len());
        let kind = "content-type: application/x-amz-json-1.0";
        let response =
            exchange(server, &format!("POST / HTTP/1.0\r\n{head}\r\n{kind}\r\n\r\n{body}"));
        serde_json::from_str(response.split_once("\r\n\r\n").expect("a body").1).expect(&response)
    };
    let attributes =
        json!({ "FifoQueue": "true", "ContentBasedDeduplication": "true", "DelaySeconds": "60" });
    let tags = json!({ "team": "grün" });
    let create = json!({ "QueueName": "a.fifo", "Attributes": attributes, "tags": tags });
    let url = sqs(&one, "CreateQueue", create)["QueueUrl"].clone();
    let file = shell(&one, "ringway export").well();
    let apply = |text: &str| shell(&other, &format!("ringway apply - --yes <<'END'\n{text}\nEND"));
    apply(&file).well();
    let names = ["FifoQueue", "ContentBasedDeduplication", "DelaySeconds"];
    let read = json!({ "QueueUrl": url, "AttributeNames": names });
    assert_eq!(sqs(&other, "GetQueueAttributes", read)["Attributes"], attributes);
    assert_eq!(sqs(&other, "ListQueueTags", json!({ "QueueUrl": url }))["Tags"], tags);
    assert_eq!(shell(&other, "ringway export").well(), file);
    assert_eq!(apply(&file).well(), "");
    let changed = apply("[queues.'a.fifo'.sqs]\nlabels.DelaySeconds = '5'").well();
    assert_eq!(changed, "set for SQS in a.fifo: DelaySeconds 5\n");
    assert_eq!(shell(&other, "ringway export").well(), file.replace("\"60\"", "\"5\""));
}

#[test]
fn the_overview_counts_messages_behind_their_key_and_long_payloads() {
    let server = Server::start(&["--shards=1", "--spin=0s"]);
    let keyed = "seq 200 | ringway queue put jobs --key k";
    let long = "head -c 1000000 /dev/zero | ringway queue put jobs - --raw";
    shell(&server, &format!("ringway queue declare jobs; {keyed}; {long}")).well();
    let overview = |query| ask_as(&server, "", &format!("GET overview{query}"), &Value::Null);
    let figures = &overview("")["queues"][0]["figures"];
    assert_eq!([&figures["ready"], &figures["blocked"]], [2, 199]);
    assert!(figures["held_bytes"].as_u64() > Some(1_000_000), "{figures}");
    server.queue(&["declare", "first"]).well();
    until("the sums have them", || {
        let rest = &overview("?sort=name&limit=1")["rest"];
        rest["later"] == 199 && rest["bytes"] == figures["held_bytes"]
    });
}

#[test]
fn a_watcher_sees_its_queues_without_payloads_and_changes_nothing() {
    let users = Users::make();
    users.create("root", &["--put=*", "--take=*", "--administer=*", "--operate"]);
    users.create("eve", &["--watch=orders", "--operate"]);
    let server = users.serve(&[]);
    let client = users.client(&server, "root");
    let ask =
        |user, request: &str, body| ask_as(&server, &users.options(user).token, request, &body);
    ["orders", "hidden"].iter().for_each(|queue| fail_jobs(&client, queue, &FAILURES));
    ask("root", "PUT schedules/orders?name=n", json!({ "cron": "0 3 1 1 *", "payload": "secret" }));
    let flow = client.workflow("orders");
    flow.define("[wait]\nsignal = true").expect("defined");
    flow.start("one", b"secret").expect("started");
    flow.signal("one", "wait", b"secret").expect("signalled");
    flow.wait("one", Duration::from_secs(60)).expect("it ends");

    for (path, shown) in [
        ("overview", "orders has 5 dead letters"),
        ("failures?queue=orders", "KeyError"),
        ("job-list/orders", "job-4"),
        ("jobs/orders?id=job-0", "after 3 s"),
        ("schedules", "0 3 1 1 *"),
        ("definition?queue=orders", "0 3 1 1 *"),
        ("workflows/orders/instances/one", "done"),
        ("connections", "root"),
    ] {
        let text = ask("eve", &format!("GET {path}"), Value::Null).to_string();
        assert!(
            text.contains(shown) && !text.contains("secret") && !text.contains("hidden"),
            "{text}"
        );
    }
    let others = ask("eve", "GET connections?search=rust", Value::Null);
    let address = &column(&others["connections"], "address")[0];
    let (close, first) =
        (format!("POST connections/close?address={address}"), json!({ "sequences": ["0"] }));
    for (request, body) in [
        ("POST queues/orders.dead/browse", json!({})),
        ("POST queues/orders.dead/take", json!({})),
        ("POST queues/orders/messages", json!({ "payload": "" })),
        ("POST jobs/orders/retry?id=job-0", json!({})),
        ("GET jobs/orders?id=job-0&wait_ms=10", Value::Null),
        ("POST failures/retry?queue=orders", first.clone()),
        ("POST failures/delete?queue=orders", first.clone()),
        ("GET definitions", json!({})),
        (&close, json!({})),
    ] {
        let answer = ask("eve", request, body).to_string();
        assert!(answer.contains("Forbidden"), "{request}: {answer}");
    }
    ask("root", "POST failures/delete?queue=orders", first);
    ask("root", &close, json!({}));
    for subject in ["orders.dead", address] {
        users.audited(|it| {
            it["event"] == "request" && it["user"] == "root" && it["queue"] == subject
        });
    }
}
