//! An implicit action never replaces an explicit one.

use ringway_client::{Paused, ScheduleRule, TakeOptions};

use super::{at_home, queue, with};
use crate::command::{Finished, Server, run, run_with_input};

fn apply(server: &Server, text: &str) -> String {
    run_with_input(&["apply", "-", "--yes", "--address", &server.address], text.as_bytes()).well()
}

fn export(server: &Server) -> Finished {
    run(&["export", "--address", &server.address])
}

#[test]
fn a_pause_and_its_end_concern_only_the_requests_that_they_name() {
    let server = Server::start(&["--shards=1"]);
    let client = server.client();
    let jobs = client.declare("jobs", None).expect("declared");
    for (words, paused) in [
        ("pause jobs takes", Some(Paused::Takes)),
        ("pause jobs puts", Some(Paused::Both)),
        ("resume jobs takes", Some(Paused::Puts)),
        ("resume jobs takes", Some(Paused::Puts)),
        ("resume jobs", None),
    ] {
        queue(&server, words).well();
        assert_eq!(client.describe(jobs).expect("described").paused, paused, "{words}");
    }
}

#[test]
fn a_declaration_names_the_altered_rate_that_it_keeps_and_apply_replaces_it() {
    let server = Server::start(&["--shards=1"]);
    queue(&server, "declare api --rate 10/s").well();
    let file = export(&server).well();
    queue(&server, "alter api --rate 5/s").well();
    for words in ["declare api --rate 10/s", "declare api --rate 10/s --update"] {
        let ran = queue(&server, words);
        assert!(ran.code == Some(0) && ran.stderr.contains("5/s"), "{ran:?}");
    }
    queue(&server, "alter api --rate 0").well();
    assert!(queue(&server, "declare api --rate 10/s").stderr.contains("no rate"));
    apply(&server, &file);
    assert_eq!(export(&server).well(), file);
}

#[test]
fn an_export_names_the_built_in_limit_of_deliveries_only_if_it_was_chosen() {
    let [first, second] = [(); 2].map(|()| Server::start(&["--shards=1"]));
    assert!(export(&first).one_line(1).contains("no queue"));
    queue(&first, "declare plain").well();
    assert!(!export(&first).well().contains("deliveries_max"));
    queue(&first, "declare chosen --deliveries-max 16").well();
    let file = export(&first).well();
    assert_eq!(file.matches("deliveries_max").count(), 1, "{file}");
    apply(&second, &file);
    assert_eq!(export(&second).well(), file);
}

#[test]
fn an_unused_group_does_not_hold_back_a_schedule() {
    let server = Server::start(&["--shards=1"]);
    let client = server.client();
    for words in ["declare jobs", "group create jobs workers"] {
        queue(&server, words).well();
    }
    let jobs = client.open("jobs").expect("it exists");
    let rule =
        ScheduleRule { name: "often".into(), cron: "* * * * * *".into(), ..Default::default() };
    client.set_schedule(jobs, &rule).expect("set");
    let group = client.group(jobs, "workers").expect("it exists");
    let wait =
        TakeOptions { group, wait: std::time::Duration::from_secs(60), ..Default::default() };
    for _ in 0..3 {
        let taken = client.take(jobs, &wait).expect("answered");
        assert_eq!(taken.count(), 1);
        client.ack(&taken, &[taken.all()]).expect("in time");
    }
}

#[test]
fn the_question_before_a_removal_names_instances_and_schedules() {
    let server = Server::start(&["--shards=1"]);
    let (client, address) = (server.client(), &server.address);
    let order = client.workflow("order");
    order.define("[pay]\nqueue = \"pay\"\n").expect("defined");
    order.start("1", b"").expect("started");
    run(&[
        "schedule",
        "set",
        "new-year",
        "--cron=0 0 1 1 *",
        "--queue=order.flow",
        "--address",
        address,
    ])
    .well();
    let line = queue(&server, "rm order.flow").one_line(2);
    assert!(line.contains("1 running instance, 1 schedule, "), "{line}");
}

#[test]
fn a_server_does_not_start_without_a_protection_whose_variable_is_empty() {
    let home = tempfile::tempdir().expect("a folder");
    for name in ["USERS", "TOKEN_FILE", "CERT", "KEY", "CLIENT_CA", "AUDIT_LOG"] {
        let mut command = with(at_home(home.path()), &format!("RINGWAY_{name}"), "");
        command.args(["serve", "--in-memory", "--listen=127.0.0.1:0", "--until-stdin-ends"]);
        let ran = Finished::new(command.output().expect("it runs"));
        let flag = format!("--{}", name.to_lowercase().replace('_', "-"));
        assert!(ran.code == Some(2) && ran.stderr.contains(&flag), "{ran:?}");
    }
}

#[test]
fn a_rename_does_not_forget_deduplication_ids() {
    let server = Server::start(&["--shards=2"]);
    for words in ["declare old", "put old a --dedup-id 7"] {
        queue(&server, words).well();
    }
    assert!(queue(&server, "rename old new").one_line(1).contains("deduplication ids"));
    queue(&server, "put old a --dedup-id 7").well();
    assert_eq!(super::ready(&server.client(), "old"), 1);
}

#[test]
fn more_shards_do_not_spread_a_queue_that_needs_one() {
    let folder = tempfile::tempdir().expect("a folder");
    let data = format!("--data={}", folder.path().display());
    let server = Server::start(&["--shards=1", &data]);
    let names = ["plain", "limited", "jobs", "keys", "ids"];
    for name in names {
        queue(&server, &format!("declare {name} --spread 2")).well();
    }
    queue(&server, "alter limited --rate 1/h --tenant-rate 1/h").well();
    for words in ["put jobs x --id 7", "put keys x --key ann", "put ids x --dedup-id 7"] {
        queue(&server, words).well();
    }
    drop(server);

    let server = Server::start(&["--shards=2", &data]);
    let parts = |name: &str| {
        let client = server.client();
        client.describe(client.open(name).expect("it exists")).expect("described").parts
    };
    assert_eq!(names.map(parts), [2, 1, 1, 1, 1]);
    for name in names {
        queue(&server, &format!("declare {name} --spread 2")).well();
        queue(&server, &format!("alter {name} --lease 5s")).well();
    }
    queue(&server, "alter limited --rate 0").well();
    assert_eq!(names.map(parts), [2, 1, 1, 1, 1]);
    run(&["job", "show", "jobs", "7", "--address", &server.address]).well();

    queue(&server, "alter limited --tenant-rate 0").well();
    queue(&server, "take keys --ack").well();
    assert_eq!(names.map(parts), [2, 2, 1, 2, 1]);
}
