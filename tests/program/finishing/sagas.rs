//! Workflows that handle money: no order is dropped, skipped, or both shipped and refunded.

use super::workflows::{STEPS, defined};
use super::*;

fn saga(queue: &str, ship: &str) -> String {
    format!(
        "[ship]\nqueue = '{queue}'\n{ship}\n\
         [refund]\nqueue = 'refunds'\nafter_failure = ['ship']\ncancel = true\n"
    )
}

#[test]
fn a_key_names_no_instance() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    defined(&client, "order", "[charge]\nqueue = 'payments'\n");
    server.queue(&["put", "order.flow", "tea", "tea", "milk", "--key", "ann"]).well();
    until("each is charged", || figure(&client, "payments", "ready") == 3);
}

#[test]
fn only_an_empty_list_chooses_no_step() {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let steps = "[check]\nqueue = 'checks'\nchoose = true\n[ship]\nqueue = 'b'\nafter = ['check']";
    let order = defined(&client, "order", steps);
    let results =
        ["[]", r#"{"next":[]}"#, "", " ,", "null", r#"{"nxt":"ship"}"#, r#"{"next":null}"#];
    for (number, result) in results.into_iter().enumerate() {
        let id = &number.to_string();
        order.start(id, b"").expect("started");
        let check = take(&client, "checks");
        assert_eq!(finish(&client, &check, Outcome::Done(result.as_bytes())), Ok(1));
        let state = order.wait(id, PATIENCE).expect("it ends");
        assert_eq!(state.state, if number < 2 { "done" } else { "failed" }, "{result}");
    }
}

#[test]
fn a_step_has_a_dead_letter_only_while_an_operator_is_needed() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let names = ANSWERS.map(|name| (name, Some("graves")));
    client.declare("graves", None).expect("made");
    for (queue, graves) in STEPS.map(|name| (name, None)).into_iter().chain(names) {
        let own = format!("{queue}.dead");
        let letters = || figure(&client, graves.unwrap_or(&own), "messages");
        if let Some(graves) = graves {
            server.queue(&["declare", queue, "--dead-letters", graves]).well();
        }
        let fail = || finish(&client, &take(&client, queue), failed("no street", Retry::Never));
        let order = defined(&client, queue, &saga(queue, ""));
        order.start("handled", b"").expect("started");
        assert_eq!(fail(), Ok(1));
        assert_eq!(finish(&client, &take(&client, "refunds"), Outcome::Done(b"")), Ok(1));
        assert_eq!(order.wait("handled", PATIENCE).expect("it ends").state, "cancelled");
        until("the step has left", || figure(&client, queue, "messages") == 0);
        assert_eq!(letters(), 0);
        order.define(&format!("[ship]\nqueue = '{queue}'\n")).expect("defined");
        for id in ["retried", "cancelled", "completed"] {
            order.start(id, b"").expect("started");
            assert_eq!(fail(), Ok(1));
            assert_eq!(order.wait(id, PATIENCE).expect("it ends").state, "failed");
            until("it has a dead letter", || letters() == 1);
            match id {
                "retried" => {
                    order.retry(id, None).expect("it has failed");
                    assert_eq!(finish(&client, &take(&client, queue), Outcome::Done(b"")), Ok(1));
                }
                "cancelled" => order.cancel(id).expect("it is open"),
                _ => order.complete(id, "ship", b"").expect("it is open"),
            }
            until("the letter is withdrawn", || letters() == 0);
        }
    }
}

#[test]
fn a_step_that_ends_while_the_server_is_away_is_in_time() {
    for signal in ["TERM", "KILL"] {
        let folder = tempfile::tempdir().expect("a folder");
        let (data, address) = (folder.path().to_str().expect("a path"), free_address());
        let flags = ["--shards=2", "--drain=1ms", "--data", data, "--listen", &address];
        let server = Server::start(&flags);
        let client = server.client();
        let order = defined(&client, "order", &saga("shipping", "timeout = '4s'"));
        order.start("shipped", b"").expect("started");
        let ship = take(&client, "shipping");
        // The lease is stored before this start is.
        client.put(ship.queue, &["fence"]).expect("put");
        order.start("late", b"late").expect("started");
        server.signal(signal);
        server.ended();
        std::thread::sleep(Duration::from_secs(4));
        let server = Server::start(&flags);
        let client = server.client();
        assert_eq!(finish(&client, &ship, Outcome::Done(b"")), Ok(1));
        assert_eq!(client.workflow("order").wait("shipped", PATIENCE).expect("ends").state, "done");
        assert_eq!(text(&take(&client, "refunds"), None), "late");
    }
}

#[test]
fn a_step_gets_each_earlier_result_at_any_size() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let steps =
        "[a]\nsignal = true\n[b]\nsignal = true\n[last]\nqueue = 'last'\nafter = ['a', 'b']";
    let order = defined(&client, "order", steps);
    for bytes in [0, 1_000, 1_500, 30_000, 65_536] {
        let id = &bytes.to_string();
        order.start(id, b"input").expect("started");
        let results = [("a", vec![0xff; bytes]), ("b", vec![b'b'; bytes])];
        for (step, result) in &results {
            order.signal(id, step, result).expect("given");
        }
        let (taken, mut blob) = (take(&client, "last"), Vec::new());
        let message = client.load(&taken, &taken.message(0).expect("one"), &mut blob);
        let message = message.expect("it is read");
        assert_eq!(message.record.payload, b"input");
        for (step, result) in &results {
            assert!(message.header(&format!("ringway-result-{step}")) == Some(result), "{bytes}");
        }
    }
}
