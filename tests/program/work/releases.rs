//! A deploy that switches a link to broken code.

use std::fs;
use std::os::unix::fs::symlink;

use serde_json::Value;

use super::jobs::ask;
use super::{PACKAGE, Pool, signal, wait};
use crate::command::{Server, run};

/// Writes a release that answers with its name, unless that is `broken`, and makes it current.
fn deploy(folder: &std::path::Path, name: &str) {
    let (code, script) = match name {
        "broken" => ("raise ImportError('a typo')".to_owned(), "exit 3".to_owned()),
        _ => (
            format!("def handle(job): return '{name}'"),
            format!(r#"while read -r job; do echo '{{"payload":"{name}"}}'; done"#),
        ),
    };
    fs::create_dir(folder.join(name)).expect("our own folder");
    fs::write(folder.join(name).join("tasks.py"), code).expect("our own folder");
    fs::write(folder.join(name).join("work.sh"), script).expect("our own folder");
    symlink(name, folder.join("next")).expect("our own folder");
    fs::rename(folder.join("next"), folder.join("current")).expect("our own folder");
}

/// Runs a pool through good and broken releases. It works in the link, or only names it.
fn survives(flags: &[&str], is_inside: bool) {
    let server = Server::start(&["--shards", "1"]);
    let (client, folder) = (server.client(), tempfile::tempdir().expect("a folder"));
    let queue = client.declare("jobs", None).expect("declared");
    let current = folder.path().join("current");
    deploy(folder.path(), "v1");
    let pool = Pool::start_as(folder, &server.address, |command| {
        match is_inside {
            true => command.current_dir(&current).env("PWD", &current),
            false => command.env("PYTHONPATH", format!("{}:{PACKAGE}", current.display())),
        };
        command.args(flags);
    });
    let is_reported =
        || run(&["status", "--address", &server.address]).stdout.contains("deploy_failed");
    let all_run = |name: &str, before: &[Value]| {
        let runs = |it: &Value| {
            let is_new = before.iter().all(|old| old["pid"] != it["pid"]);
            is_new
                && it["state"] == "idle"
                && it["release"].as_str().is_some_and(|it| it.ends_with(name))
        };
        pool.wait_for_workers(name, |workers| !workers.is_empty() && workers.iter().all(runs));
        assert_eq!(ask(&client, queue, ""), name);
    };
    all_run("v1", &[]);
    deploy(pool.path(), "broken");
    pool.signal("HUP");
    wait("status reports it", is_reported);
    all_run("v1", &[]);
    let before = pool.workers();
    for worker in before.iter().filter_map(|it| it["pid"].as_u64()) {
        let stat = fs::read_to_string(format!("/proc/{worker}/stat")).unwrap_or_default();
        let parent = stat.rsplit(") ").next().and_then(|it| it.split(' ').nth(1)?.parse().ok());
        // Forked workers end with their template.
        match parent {
            Some(template) if template != pool.child.id() => {
                signal(template, "KILL");
                break;
            }
            _ => signal(worker as u32, "KILL"),
        }
    }
    all_run("v1", &before);
    assert!(is_reported());
    deploy(pool.path(), "v2");
    pool.signal("HUP");
    all_run("v2", &[]);
    wait("status is content", || !is_reported());
}

#[test]
fn forked_workers_come_from_the_last_good_release() {
    survives(&["-n2", "--python", "tasks:handle"], true);
}

#[test]
fn fresh_workers_come_from_the_last_good_release() {
    survives(&["-n1", "--fresh", "--python", "tasks:handle"], true);
    survives(&["-n3", "--fresh", "--python", "tasks:handle"], true);
}

#[test]
fn programs_come_from_the_last_good_release() {
    survives(&["-n2", "--", "sh", "work.sh"], true);
    survives(&["-n2", "--", "sh", "current/work.sh"], false);
}
