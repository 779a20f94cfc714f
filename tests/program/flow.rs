//! `ringway flow` as people use it, and workflows over HTTP.

use std::fs;
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use ringway_client::{
    Attribute, Batch, CORRELATION, Client, REPLY_TO, Retry, TakeOptions, WorkflowList,
};

use crate::command::Server;
use crate::waiting::{found, until};

static PAGE: LazyLock<&str> = LazyLock::new(|| crate::pages::page("docs/workflows.md"));

/// Runs `ringway flow` and returns what it printed, and what it said.
fn flow(server: &Server, arguments: &[&str]) -> (bool, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringway"));
    command.arg("flow").args(arguments).env("RINGWAY_ADDRESS", &server.address);
    let output = command.output().expect("the program runs");
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("text");
    (output.status.success(), text(output.stdout), text(output.stderr))
}

fn curl(server: &Server, arguments: &[&str], path: &str) -> String {
    let url = format!("http://{}/v1/workflows{path}", server.address);
    let output = Command::new("curl").args(["-sS"]).args(arguments).arg(url).output();
    String::from_utf8(output.expect("curl runs").stdout).expect("text")
}

/// The definition of the page, whose steps have no workers.
fn defined(server: &Server) -> tempfile::TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    let (_, rest) = PAGE.split_once("```toml order\n").expect("the page has a definition");
    let (order, _) = rest.split_once("```").expect("a block ends");
    let file = folder.path().join("order.toml");
    fs::write(&file, order).expect("a file");
    let (done, _, said) = flow(server, &["define", file.to_str().expect("a path")]);
    assert!(done && said.contains("order is defined, version 1"), "{said}");
    folder
}

/// Starts an instance whose only step fails.
pub fn start_stuck(client: &Client, id: &str) {
    let flow = client.workflow("order");
    flow.define("[charge]\nqueue = 'payments'\n").expect("defined");
    flow.start(id, b"").expect("started");
    let payments = client.declare("payments", None).expect("made");
    let options = TakeOptions { wait: Duration::from_secs(30), ..TakeOptions::default() };
    let taken = client.take(payments, &options).expect("taken");
    client.nack_with(&taken, &[taken.all()], Retry::Never).expect("it failed");
}

#[test]
fn an_instance_can_be_followed_mended_and_ended() {
    let server = Server::start(&["--shards", "2"]);
    let _folder = defined(&server);
    let (_, printed, _) = flow(&server, &["start", "order", "--id", "4711", "{}"]);
    assert_eq!(printed, "4711\n");
    let (_, _, said) = flow(&server, &["start", "order", "--id", "4711", "[]"]);
    assert!(said.contains("another input"), "{said}");
    let (_, printed, said) = flow(&server, &["start", "order", "--id", "4711", "{}"]);
    assert!(printed == "4711\n" && said.contains("is there already"), "{printed} {said}");
    let (_, shown, _) = flow(&server, &["show", "4711"]);
    assert!(shown.starts_with("order 4711: running, started 20"), "{shown}");
    assert!(shown.contains("\ncharge\tpayments\trunning\t"), "{shown}");
    assert!(flow(&server, &["complete", "4711", "charge", "by hand"]).0);
    assert!(flow(&server, &["retry", "4711", "ship"]).0);
    let (_, shown, _) = flow(&server, &["show", "4711", "--json"]);
    let shown: serde_json::Value = serde_json::from_str(&shown).expect("JSON");
    assert_eq!(shown["steps"][0]["result"], "by hand");
    assert_eq!(shown["steps"][1]["attempts"], 2);
    assert!(flow(&server, &["cancel", "4711"]).0);
    let (_, listed, _) = flow(&server, &["ls"]);
    assert_eq!(listed, "order\t1\t0\t0\t0\t1\t0\n");
    assert!(flow(&server, &["ls", "order"]).1.starts_with("4711\torder\tcancelled\t"));
}

#[test]
fn the_compensation_of_the_manual_ends_its_instance_as_cancelled() {
    let server = Server::start(&["--shards", "2"]);
    let (_, rest) = PAGE.split_once("reminders\n\n```toml\n").expect("the page has the example");
    let (client, wait) = (server.client(), Duration::from_secs(60));
    let order = client.workflow("order");
    order.define(rest.split_once("```").expect("a block ends").0).expect("defined");
    order.start("1", b"").expect("started");
    order.signal("1", "approve", b"yes").expect("it is kept");
    order.complete("1", "charge", b"paid").expect("completed");
    let take = |name| {
        let queue = client.declare(name, None).expect("made");
        client.take(queue, &TakeOptions { wait, ..TakeOptions::default() }).expect("taken")
    };
    let ship = take("shipping");
    client.nack_with(&ship, &[ship.all()], Retry::Never).expect("it failed");
    let refund = take("refunds");
    let failure = refund.message(0).expect("a step").record.header("ringway-failure");
    assert!(failure.is_some_and(|it| it.starts_with(b"ship: ")), "{failure:?}");
    order.complete("1", "refund", b"").expect("completed");
    assert_eq!(order.wait("1", wait).expect("it ends").state, "cancelled");
}

#[test]
fn a_queue_with_the_suffix_twice_hides_no_workflow() {
    let server = Server::start(&["--shards", "2"]);
    server.queue(&["declare", "x.flow.flow"]).well();
    let workflow = server.client().workflow("wait");
    workflow.define("[ok]\nsignal = true\n").expect("defined");
    workflow.start("7", b"").expect("started");
    for arguments in [&["ls"][..], &["ls", "wait.flow", "--state", "running"], &["show", "7"]] {
        let (done, printed, said) = flow(&server, arguments);
        assert!(done && printed.contains("wait"), "{arguments:?}: {printed}{said}");
    }
}

#[test]
fn mistakes_are_explained() {
    let server = Server::start(&["--shards", "2"]);
    let folder = defined(&server);
    let file = folder.path().join("wrong.toml");
    let path = file.to_str().expect("a path");
    fs::write(&file, "[a]\nqueue = 'q'\nafter = 'b'\n[b]\nqueue = 'q'\nafter = 'a'\n")
        .expect("a file");
    for (arguments, expected) in [
        (&["define", path][..], "the steps a, b wait for each other"),
        (&["define", "none.toml"], "none.toml cannot be read"),
        (&["start", "ordre"], "there is no workflow ordre"),
        (&["show", "4711"], "no workflow has an instance 4711"),
        (&["signal", "1", "charge"], "no workflow has an instance 1"),
    ] {
        let (done, _, said) = flow(&server, arguments);
        assert!(!done && said.contains(expected), "{arguments:?}: {said}");
    }
}

#[ignore = "needs curl"]
#[test]
fn the_same_over_http() {
    let server = Server::start(&["--shards", "2"]);
    let order = "[a]\nqueue = 'a'\n[ok]\nsignal = true\nafter = 'a'\n";
    let defined = curl(&server, &["-X", "PUT", "--data-binary", order], "/order");
    assert!(defined.starts_with("{\"version\":1,"), "{defined}");
    let started = curl(&server, &["-X", "PUT", "-d", "7"], "/order/instances/47%2F11");
    assert_eq!(started, "{\"id\":\"47/11\",\"started\":true}\n");
    let state = curl(&server, &[], "/order/instances/47%2F11");
    assert!(
        state.contains("\"input\":\"7\"") && state.contains("\"state\":\"running\""),
        "{state}"
    );
    assert_eq!(curl(&server, &["-d", "x"], "/order/instances/47%2F11/complete/a"), "{}\n");
    assert_eq!(curl(&server, &["-d", "yes"], "/order/instances/47%2F11/signal/ok"), "{}\n");
    let state = curl(&server, &[], "/order/instances/47%2F11");
    assert!(state.contains("\"state\":\"done\",\"started_ms\""), "{state}");
    assert!(curl(&server, &["-d", ""], "/order/instances").contains("\"started\":true"));
    let listed = curl(&server, &[], "");
    assert!(listed.contains("\"workflow\":\"order\"") && listed.contains("\"done\":1"), "{listed}");
    let wrong = curl(&server, &["-X", "PUT", "-d", "[a"], "/order");
    assert!(wrong.contains("line 1 is not TOML"), "{wrong}");
    let none = curl(&server, &[], "/ordre/instances/1");
    assert!(none.contains("there is no workflow of the name 'ordre'"), "{none}");
}

#[test]
fn the_result_of_a_workflow_is_that_of_a_step() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let (parent, child) = (client.workflow("parent"), client.workflow("child"));
    child.define("[a]\nsignal = true\n").expect("defined");
    parent.define("[b]\nqueue = 'child.flow'\n").expect("defined");
    parent.start("1", b"").expect("started");
    let instances = || child.instances(&WorkflowList::default()).expect("a page").instances;
    let id = found("the child starts", || instances().pop()).id;
    assert!(id.starts_with("parent:1/b/1/0@"), "{id}");
    child.signal(&id, "a", b"done").expect("it waits");
    let state = parent.wait("1", Duration::from_secs(30)).expect("it ends");
    assert_eq!(state.result.as_deref(), Some("done"));
}

/// Calls the workflow, which answers at once, and returns the answers in a queue.
fn answers(client: &Client, to: &str) -> usize {
    let mut batch = Batch::default();
    let call = [(REPLY_TO, to.as_bytes()), (CORRELATION, b"1")];
    let call = call.map(|(name, value)| Attribute::Header { name, value });
    batch.push(&call, b"").expect("a valid message");
    client.put_batch(client.open("order.flow").expect("found"), &batch).expect("put");
    let order = client.workflow("order");
    until("the instance starts", || order.state("1").is_ok());
    order.complete("1", "a", b"done").expect("it has not ended");
    let Ok(queue) = client.open(to) else { return 0 };
    let wait = Duration::from_millis(200);
    let taken = client.take(queue, &TakeOptions { wait, ..TakeOptions::default() });
    taken.expect("taken").messages().count()
}

#[test]
fn a_caller_gets_an_answer_if_its_queue_exists() {
    let define = |client: &Client| {
        client.workflow("order").define("[a]\nqueue = 'order/a'\n").expect("defined");
    };
    for (to, exists, expected) in [("answers", true, 1), ("answers", false, 0)] {
        let server = Server::start(&["--shards", "2"]);
        let client = server.client();
        define(&client);
        if exists {
            client.declare(to, None).expect("made");
        }
        assert_eq!(answers(&client, to), expected, "a queue that is gone is not made again");
    }
}
