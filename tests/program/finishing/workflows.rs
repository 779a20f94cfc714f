//! Steps whose jobs fail, vanish, or are not needed any more.

use ringway_client::{FullPolicy, Workflow, WorkflowList};

use super::*;

/// Of the queues with these names, some are on the shard of the workflow and some on the other one.
pub const STEPS: [&str; 4] = ["step-a", "step-b", "step-c", "step-d"];

pub fn defined(client: &Client, name: &str, definition: &str) -> Workflow {
    let workflow = client.workflow(name);
    workflow.define(definition).expect("defined");
    workflow
}

fn stuck(workflow: &Workflow, id: &str) -> String {
    workflow.state(id).expect("found").stuck.unwrap_or_default()
}

#[test]
fn a_failed_job_fails_its_step_and_a_pause_loses_no_result() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    for queue in STEPS {
        let order = defined(&client, "order", &format!("[a]\nqueue = '{queue}'\nretries = 1\n"));
        order.start(queue, b"").expect("started");
        for _ in 0..2 {
            let declined = failed("declined", Retry::BackOff);
            assert_eq!(finish(&client, &take(&client, queue), declined), Ok(1));
        }
        let state = order.wait(queue, PATIENCE).expect("it ends");
        assert_eq!((&*state.state, state.stuck.as_deref()), ("failed", Some("a: declined")));
        assert_eq!(figure(&client, &format!("{queue}.dead"), "ready"), 1);
        order.retry(queue, None).expect("it has failed");
        let (taken, flow) = (take(&client, queue), client.open("order.flow").expect("found"));
        client.pause(flow, Paused::Both).expect("paused");
        assert_eq!(finish(&client, &taken, Outcome::Done(&[0; 70_000])), Err(Code::TooLarge));
        assert_eq!(finish(&client, &taken, Outcome::Done(b"paid")), Ok(1));
        client.resume(flow).expect("resumed");
        assert_eq!(order.wait(queue, PATIENCE).expect("it ends").result.as_deref(), Some("paid"));
    }
}

#[test]
fn a_result_that_waits_in_a_paused_workflow_is_in_time() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let definition = "[a]\nqueue = 'a'\ntimeout = '3s'\nretries = 9\n";
    let order = defined(&client, "order", definition);
    let flow = client.open("order.flow").expect("found");
    client.pause(flow, Paused::Takes).expect("paused");
    order.start("1", b"").expect("started");
    assert_eq!(finish(&client, &take(&client, "a"), Outcome::Done(b"")), Ok(1));
    until("it is listed", || stuck(&order, "1") == "a: the workflow is paused");
    std::thread::sleep(Duration::from_secs(3));
    client.resume(flow).expect("resumed");
    assert_eq!(order.wait("1", PATIENCE).expect("it ends").steps[0].attempts, 1);
}

#[test]
fn a_paused_workflow_never_has_both_results_and_options_that_drop_them() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let order = defined(&client, "order", "[a]\nqueue = 'a'\n");
    let flow = client.open("order.flow").expect("found");
    let usual = client.describe(flow).expect("found").options;
    let expiring = QueueOptions { ttl_ms: 60_000, ..usual };
    let dropping = QueueOptions { full_policy: FullPolicy::DropOldest, ..usual };
    for (id, options) in [("expiring", expiring), ("dropping", dropping)] {
        client.pause(flow, Paused::Takes).expect("paused");
        client.alter(flow, options).expect("nothing waits");
        order.start(id, b"").expect("started");
        let taken = take(&client, "a");
        assert_eq!(finish(&client, &taken, Outcome::Done(b"paid")), Err(Code::Paused));
        client.alter(flow, usual).expect("altered");
        assert_eq!(finish(&client, &taken, Outcome::Done(b"paid")), Ok(1));
        let refusal = client.alter(flow, options).expect_err("a result waits");
        assert_eq!(refusal.code(), Some(Code::Conflict));
        assert!(refusal.to_string().contains("resume it first"), "{refusal}");
        client.resume(flow).expect("resumed");
        assert_eq!(order.wait(id, PATIENCE).expect("it ends").result.as_deref(), Some("paid"));
        until("the result has left", || figure(&client, "order.flow", "messages") == 0);
    }
}

#[test]
fn a_later_start_with_the_id_of_an_instance_is_a_duplicate_or_a_dead_letter() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    defined(&client, "order", "[a]\nqueue = 'a'\n");
    let letters = client.declare("order.flow.dead", None).expect("declared");
    client.pause(letters, Paused::Puts).expect("this does not lose the letter");
    let flow = client.open("order.flow").expect("found");
    for input in ["x", "x", "y"] {
        // This is how a step of another workflow names its instance.
        let start = NewMessage::new(input).key("ann").header("ringway-run", "1");
        put(&client, flow, start.delay(Duration::from_millis(50))).expect("put");
    }
    until("one is refused", || figure(&client, "order.flow", "dead_lettered") == 1);
    assert_eq!(figure(&client, "order.flow", "duplicates"), 1);
    assert_eq!(text(&take(&client, "a"), None), "x");
    let letter = take(&client, "order.flow.dead");
    assert_eq!(text(&letter, None), "y");
    assert!(text(&letter, Some("ringway-error")).contains("another input"));
}

#[test]
fn a_workflow_waits_for_a_queue_that_was_deleted() {
    let server = Server::start(&["--shards", "12"]);
    let client = server.client();
    defined(&client, "order", "[a]\nqueue = 'a'\n");
    client.delete(client.declare("a", None).expect("declared")).expect("deleted");
    let order = client.workflow("order");
    order.start("1", b"x").expect("started");
    let stuck = || order.state("1").expect("it exists").stuck.unwrap_or_default();
    until("it says why it waits", || stuck().contains("was deleted"));
    assert!(client.open("a").is_err());
    client.declare("a", None).expect("declared");
    assert_eq!(text(&take(&client, "a"), None), "x");
}

#[test]
fn a_queue_that_was_deleted_stays_deleted_after_a_restart() {
    let folder = tempfile::tempdir().expect("a folder");
    let flags = ["--shards", "2", "--data", folder.path().to_str().expect("a plain path")];
    for round in 0..3 {
        let server = Server::start(&flags);
        let client = server.client();
        for queue in STEPS {
            let order = defined(&client, queue, &format!("[a]\nqueue = '{queue}'\n"));
            let id = &round.to_string();
            order.start(id, b"x").expect("started");
            if round > 0 {
                until("it says why it waits", || stuck(&order, id).contains("was deleted"));
                assert!(client.open(queue).is_err());
                client.declare(queue, None).expect("declared");
            }
            assert_eq!(finish(&client, &take(&client, queue), Outcome::Done(b"")), Ok(1));
            assert_eq!(order.wait(id, PATIENCE).expect("it ends").state, "done");
            client.delete(client.open(queue).expect("found")).expect("deleted");
        }
        server.signal("TERM");
        assert!(server.ended().0.success());
        if round == 1 {
            crate::data::write_checkpoints(folder.path());
        }
    }
}

#[test]
fn attempts_that_are_not_needed_leave_their_queues() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    for queue in STEPS {
        let timed = format!("[a]\nqueue = '{queue}'\ntimeout = '50ms'\nretries = 3\n");
        let order = defined(&client, queue, &timed);
        order.start("timed", b"").expect("started");
        assert_eq!(order.wait("timed", PATIENCE).expect("it ends").steps[0].attempts, 4);
        until("all are withdrawn", || figure(&client, queue, "messages") == 0);
        order.define(&format!("[a]\nqueue = '{queue}'\n")).expect("defined");
        order.start("held", b"").expect("started");
        let held = take(&client, queue);
        order.start("waits", b"").expect("started");
        order.retry("waits", Some("a")).expect("it is under way");
        order.start("by hand", b"").expect("started");
        order.complete("by hand", "a", b"").expect("it is under way");
        order.cancel("held").expect("it runs");
        order.cancel("waits").expect("it runs");
        until("only the leased one stays", || figure(&client, queue, "messages") == 1);
        assert_eq!(finish(&client, &held, Outcome::NotBegun), Ok(1));
        until("it does not return", || figure(&client, queue, "messages") == 0);
    }
}

#[test]
fn an_instance_whose_message_has_vanished_is_stuck_also_after_a_restart() {
    let folder = tempfile::tempdir().expect("a folder");
    let arguments = ["--shards", "2", "--data", folder.path().to_str().expect("a path")];
    let server = Server::start(&arguments);
    let client = server.client();
    let steps = STEPS.map(|queue| format!("[{queue}]\nqueue = '{queue}'\n"));
    let order = defined(&client, "order", &steps.concat());
    order.start("1", b"").expect("started");
    let taken = STEPS.map(|queue| take(&client, queue));
    client.ack(&taken[0], &[taken[0].all()]).expect("acknowledged");
    client.delete(taken[1].queue).expect("deleted");
    for taken in &taken[2..] {
        assert_eq!(finish(&client, taken, Outcome::NotBegun), Ok(1));
    }
    client.purge(taken[2].queue).expect("purged");
    let reasons = |order: &Workflow| {
        let steps = order.state("1").expect("found").steps;
        steps.iter().map(|step| step.reason.is_some()).collect::<Vec<_>>()
    };
    until("three are gone", || reasons(&order) == [true, true, true, false]);
    drop((client, server));
    let server = Server::start(&arguments);
    let client = server.client();
    let order = client.workflow("order");
    until("they are found again", || reasons(&order) == [true, true, true, false]);
    let wanted = WorkflowList { stuck: true, ..WorkflowList::default() };
    assert_eq!(order.instances(&wanted).expect("a page").counts.stuck, 1);
    assert!(stuck(&order, "1").contains("ended without a result"));
    client.declare(STEPS[1], None).expect("only this brings the deleted queue back");
    order.retry("1", None).expect("it is stuck");
    for queue in STEPS {
        assert_eq!(finish(&client, &take(&client, queue), Outcome::Done(b"")), Ok(1));
    }
    let state = order.wait("1", PATIENCE).expect("it ends");
    assert_eq!(state.steps.iter().map(|step| step.attempts).collect::<Vec<_>>(), [2, 2, 2, 1]);
}

#[test]
fn children_have_their_own_ids_and_end_with_their_parents() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let mail = defined(&client, "mail", "[send]\nqueue = 'mails'\n");
    let id = "4711".repeat(32);
    let parents = STEPS.map(|name| defined(&client, name, "[notify]\nqueue = 'mail.flow'\n"));
    parents.iter().for_each(|parent| _ = parent.start(&id, b"").expect("started"));
    until("each has a child", || figure(&client, "mails", "ready") == 4);
    let mails = client.open("mails").expect("found");
    client.pause(mails, Paused::Takes).expect("paused");
    until("the parent is stuck too", || stuck(&parents[0], &id).contains("has started is stuck"));
    parents[1..].iter().for_each(|parent| parent.cancel(&id).expect("it runs"));
    until("three are withdrawn", || figure(&client, "mails", "messages") == 1);
    assert_eq!(mail.instances(&WorkflowList::default()).expect("a page").counts.cancelled, 3);
    client.resume(mails).expect("resumed");
    assert_eq!(finish(&client, &take(&client, "mails"), Outcome::Done(b"sent")), Ok(1));
    assert_eq!(parents[0].wait(&id, PATIENCE).expect("it ends").result.as_deref(), Some("sent"));
}

#[test]
fn each_caller_of_a_workflow_gets_its_own_result() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    defined(&client, "echo", "[wait]\ndelay = '1ms'\n");
    let flow = client.open("echo.flow").expect("found");
    for payload in ["one", "two"] {
        let answer = server.client().request(flow, payload, PATIENCE).expect("an answer");
        assert_eq!(answer.payload(), payload.as_bytes());
    }
    let ask = || client.request_message(flow, NewMessage::new("first").id("4711"), PATIENCE);
    assert_eq!(ask().expect("an answer").payload(), b"first");
    assert!(ask().is_err_and(|error| error.to_string().contains("has an instance '4711'")));
    let stolen = client.take(flow, &TakeOptions::default()).expect_err("it is the workflow's");
    assert_eq!(stolen.code(), Some(Code::InvalidOption));
}

#[test]
fn an_instance_ignores_the_results_of_an_earlier_one_with_its_id() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    defined(&client, "child", "[a]\nqueue = 'of-child'\n");
    for (name, queue) in [("plain", "plain"), ("child.flow", "of-child")] {
        let start = || {
            let order = defined(&client, "order", &format!("[a]\nqueue = '{name}'\n"));
            order.start("1", b"").expect("started");
            (order, take(&client, queue))
        };
        let (_, old) = start();
        client.delete(client.open("order.flow").expect("found")).expect("deleted");
        std::thread::sleep(Duration::from_millis(2));
        let (order, new) = start();
        assert_eq!(finish(&client, &old, Outcome::Done(b"old")), Ok(1));
        assert_eq!(finish(&client, &new, Outcome::Done(b"new")), Ok(1));
        assert_eq!(order.wait("1", PATIENCE).expect("it ends").result.as_deref(), Some("new"));
        client.delete(client.open("order.flow").expect("found")).expect("deleted");
    }
}

#[test]
fn a_child_that_is_undefined_or_starts_itself_makes_its_parent_stuck() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let order = defined(&client, "order", "[a]\nqueue = 'loop.flow'\n");
    order.start("1", b"").expect("started");
    until("it is listed", || stuck(&order, "1").contains("is not defined"));
    defined(&client, "loop", "[a]\nqueue = 'loop.flow'\n");
    let state = order.wait("1", PATIENCE).expect("it ends");
    assert!(state.stuck.is_some_and(|why| why.ends_with("is this a loop?")));
}

/// The queues of the steps refuse the messages, so the workflow does not know that they are there.
/// This is the state after a crash between the two commits.
#[test]
fn a_step_that_has_arrived_unnoticed_is_adopted_or_withdrawn_after_a_restart() {
    let folder = tempfile::tempdir().expect("a folder");
    let arguments = ["--shards", "2", "--data", folder.path().to_str().expect("a path")];
    let server = Server::start(&arguments);
    let client = server.client();
    let order = defined(&client, "order", "[a]\nqueue = 'steps'\n");
    let (steps, flow) = (client.declare("steps", None).expect("made"), client.open("order.flow"));
    client.pause(steps, Paused::Puts).expect("paused");
    for id in ["adopted", "withdrawn"] {
        order.start(id, b"").expect("started");
        until("it is refused", || stuck(&order, id).contains("paused"));
    }
    client.pause(flow.expect("found"), Paused::Takes).expect("paused");
    client.resume(steps).expect("resumed");
    for id in ["adopted", "withdrawn"] {
        let run = format!("{:x}", order.state(id).expect("found").started_ms);
        let step = NewMessage::new(id).header(REPLY_TO, "order.flow").header("ringway-run", &*run);
        put(&client, steps, step.header(CORRELATION, &*format!("{id}/a/1/0"))).expect("put");
    }
    drop((client, server));
    let server = Server::start(&arguments);
    let client = server.client();
    let order = client.workflow("order");
    order.cancel("withdrawn").expect("it runs");
    until("one is withdrawn", || figure(&client, "steps", "messages") == 1);
    client.resume(client.open("order.flow").expect("found")).expect("resumed");
    // The steps of a workflow arrive in order.
    order.start("later", b"later").expect("started");
    let payloads = [(); 2].map(|()| text(&take(&client, "steps"), None));
    assert_eq!(
        (payloads, figure(&client, "steps", "messages")),
        (["adopted", "later"].map(String::from), 2)
    );
}

#[test]
fn instances_count_for_a_quota_and_end_although_it_is_used_up() {
    for (quota, input) in [("app/=20,0", &[][..]), ("app/=0,1MiB", &[b'x'; 50_000])] {
        let server = Server::start(&["--shards", "2", "--quota", quota]);
        let client = server.client();
        let steps = "[a]\nqueue = 'app/a'\n[b]\nqueue = 'app/b'\nafter = ['a']\n";
        let order = defined(&client, "app/order", steps);
        let refused = |id: &usize| order.start(&id.to_string(), input).err()?.code();
        let (count, code) = (0..1_000).find_map(|id| Some((id, refused(&id)?))).expect("a limit");
        assert!(code == Code::QuotaExceeded && count < 50, "{code:?} after {count}");
        let one = TakeOptions { messages_max: 1, ..TakeOptions::default() };
        let mut left = 2 * count;
        until("all steps have ended", || {
            for queue in ["app/a", "app/b"].into_iter().flat_map(|name| client.open(name)) {
                while let Some(taken) = client.take(queue, &one).ok().filter(|it| !it.is_empty()) {
                    assert_eq!(finish(&client, &taken, Outcome::Done(b"paid")), Ok(1));
                    left -= 1;
                }
            }
            left == 0
        });
        until("the quota has room", || refused(&1_000).is_none());
    }
}

#[test]
fn a_join_gets_more_than_a_frame_unless_the_server_allows_less() {
    let server = Server::start(&["--shards", "2", "--message-bytes-max", "2MiB"]);
    let client = server.client();
    let result = [b'x'; 60_000];
    for (queue, items) in STEPS.into_iter().zip([20, 2, 20, 20]).chain([("too-long", 40)]) {
        let definition = format!(
            "[list]\nsignal = true\n[item]\nqueue = 'item'\neach = 'list'\n\
             [join]\nqueue = '{queue}'\ninput = 'item'\n"
        );
        let order = defined(&client, "order", &definition);
        order.start(queue, b"").expect("started");
        order.signal(queue, "list", format!("{:?}", vec![0; items]).as_bytes()).expect("given");
        for _ in 0..items {
            assert_eq!(finish(&client, &take(&client, "item"), Outcome::Done(&result)), Ok(1));
        }
        if queue == "too-long" {
            let stuck = order.wait(queue, PATIENCE).expect("it ends").stuck.expect("it has failed");
            assert!(stuck.contains("--message-bytes-max"), "{stuck}");
            continue;
        }
        let join = take(&client, queue);
        let message = join.message(0).expect("one message");
        let payload = client.body(&join, &message).expect("read");
        let results: Vec<String> = serde_json::from_slice(&payload).expect("a list");
        assert!(results.len() == items && results.iter().all(|it| it.as_bytes() == result));
        assert_eq!(finish(&client, &join, Outcome::Done(b"all")), Ok(1));
        assert_eq!(order.wait(queue, PATIENCE).expect("it ends").result.as_deref(), Some("all"));
    }
}
