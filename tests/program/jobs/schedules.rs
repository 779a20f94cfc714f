//! `ringway schedule`, with workflows, full queues and several shards.

use ringway_client::WorkflowList;

use super::*;
use crate::command::run_with_input;

#[test]
fn a_schedule_is_set_run_paused_and_removed() {
    let server = serve();
    let jobs = tracked(&server, "");
    let set = "schedule set leap --cron 0~3~29~2~* --zone Asia/Tokyo";
    says(&server, &format!("{set} --queue jobs --tenant shop sales"), 0, "-02-28T18:00:00Z");
    says(&server, "schedule pause leap", 0, "is paused");
    let row = "leap\tjobs\t0 3 29 2 *\tAsia/Tokyo\tpaused\t-\t-\n";
    assert_eq!(command(&server, "schedule ls").well(), row);
    let (id, taken) = (command(&server, "schedule run leap").well(), take(&jobs));
    let message = taken.message(0).map(|it| (it.id(), it.tenant(), it.record.payload));
    assert_eq!(message, Some((Some(id.trim()), Some("shop"), &b"sales"[..])));
    says(&server, "schedule run leap", 1, "--overlap");
    assert_eq!(document(&server, "schedule resume leap", 0)["last"]["id"], id.trim());

    command(&server, "queue declare other").well();
    says(&server, &format!("{set} --queue other"), 0, "jobs also has a schedule leap");
    says(&server, "schedule rm leap", 2, "jobs and other have a schedule leap");
    says(&server, "schedule rm leap --queue jobs", 0, "of jobs is deleted");
    says(&server, "schedule rm leap", 0, "of other is deleted");
    assert_eq!(document(&server, "schedule rm leap", 1)["error"]["code"], "NoSuchSchedule");
    for (arguments, code, text) in [
        ("--cron @daily", 2, "--queue"),
        ("--cron often --queue jobs", 2, "often"),
        ("--cron @daily --zone Mars/Olympus --queue jobs", 2, "Mars/Olympus"),
        ("--cron @daily --queue none", 1, "no queue is called none"),
        ("--cron @daily --flow none", 1, "there is no workflow none"),
    ] {
        says(&server, &format!("schedule set a {arguments}"), code, text);
    }
    assert_eq!(document(&server, "schedule ls", 0), json!([]));
}

#[test]
fn the_flags_of_a_schedule_become_attributes_of_its_jobs() {
    let server = serve();
    let jobs = tracked(&server, "");
    let set = "schedule set rare --cron @yearly --queue jobs";
    let flags = "--task sum --attempts 3 --timeout 2s --on-failure alarm --header a=b --priority 5";
    command(&server, &format!("{set} {flags}")).well();
    let listed = document(&server, "schedule ls", 0)[0].take();
    assert_eq!((&listed["priority"], &listed["headers"]["a"]), (&json!(5), &json!("b")));
    jobs.run_schedule("rare").expect("it runs");
    let taken = take(&jobs);
    let record = taken.message(0).expect("a run").record;
    assert_eq!((record.traits().priority, record.payload), (5, &br#"{"task":"sum"}"#[..]));
    let names = ["task", "attempts", "timeout", "on-failure"];
    let values = names.map(|name| record.header(&format!("ringway-{name}")));
    assert_eq!(values, ["sum", "3", "2000", "alarm"].map(|it| Some(it.as_bytes())));
    says(&server, &format!("{set} --header ringway-id=7"), 2, "is reserved");
}

#[test]
fn a_run_waits_for_room_and_says_why() {
    let server = serve();
    let jobs = tracked(&server, "--messages-max 1");
    put(&jobs, "a");
    let set = ["schedule", "set", "tick", "-", "--queue=jobs", "--cron", EACH_SECOND];
    run_with_input(&[&set[..], &["--address", &server.address]].concat(), b"\xff\0").well();
    wait("the refusal is listed", || command(&server, "schedule ls").well().contains("full"));
    jobs.cancel_job("a").expect("cancelled");
    assert_eq!(take(&jobs).message(0).expect("a run").record.payload, b"\xff\0");
}

#[test]
fn a_schedule_starts_one_instance_at_a_time_unless_they_may_overlap() {
    let server = serve();
    let order = server.client().workflow("order");
    order.define("[pay]\nqueue = 'jobs'\n").expect("defined");
    let set = "schedule set tick --cron *~*~*~*~*~* --flow order input";
    command(&server, set).well();
    let listed = || document(&server, "schedule ls --flow order", 0)[0].take();
    wait("a run is left out", || {
        listed()["refused"]["reason"] == "the previous run is not finished"
    });
    let some = WorkflowList { limit: 1, ..WorkflowList::default() };
    let running = || order.instances(&some).expect("a page").counts.running;
    let first = listed()["last"]["id"].as_str().expect("an id").to_owned();
    assert_eq!(running(), 1);
    command(&server, &format!("{set} --overlap")).well();
    wait("instances overlap", || running() > 1);
    let pool = python(&server, GATED, "1");
    assert_eq!(order.wait(&first, PATIENCE).expect("it ends").state, "done");
    assert_eq!(pool.lines("begun")[0], "input");
}

#[test]
fn schedules_are_listed_over_all_shards_and_pages() {
    let server = Server::start(&["--shards", "3"]);
    let (client, mut expected) = (server.client(), Vec::new());
    for number in 0..320 {
        let (name, queue) = (format!("s{number:03}"), format!("q{}", number.min(20)));
        let id = client.declare(&queue, None).expect("made");
        client.set_schedule(id, &rule(&name, "@yearly")).expect("set");
        expected.push((name, queue));
    }
    let all = client.all_schedules(None).expect("a list");
    assert_eq!(document(&server, "schedule ls", 0), json!(all));
    assert_eq!(client.queue("q20").schedules().expect("a list"), all[20..]);
    assert_eq!(client.all_schedules(Some("s007")).expect("a list"), all[7..8]);
    assert_eq!(all.into_iter().map(|it| (it.rule.name, it.queue)).collect::<Vec<_>>(), expected);
}

#[test]
fn the_id_of_a_message_names_the_instance_that_it_starts() {
    let server = serve();
    server.client().workflow("order").define("[work]\nqueue = 'steps'\n").expect("defined");
    command(&server, "queue put order.flow x --id first").well();
    wait("it has started", || command(&server, "flow show first").code == Some(0));
}
