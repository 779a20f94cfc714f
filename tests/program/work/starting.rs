//! Pools that start before their server or with few permissions, and the code that a reload finds.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;

use ringway_client::{GroupFlags, NewMessage, Options, Start};

use super::jobs::ask;
use super::{GATED, Pool, wait};
use crate::command::{Server, free_address, run};

const ANSWER: &str = r#"while read -r job; do echo '{"payload":"done"}'; done"#;

fn folder() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary folder")
}

#[test]
fn a_pool_waits_for_its_server_and_obeys_signals_meanwhile() {
    let address = free_address();
    let start = || Pool::start_in(folder(), &address, &["-n", "1", "--", "sh", "-c", ANSWER]);
    let [mut stopped, pool] = [start(), start()];
    stopped.wait_for_log("waiting for the server");
    stopped.signal("TERM");
    assert!(stopped.ended().success(), "{}", stopped.log());
    pool.wait_for_log("waiting for the server");
    let server = Server::start(&["--shards", "1", "--listen", &address]);
    let client = server.client();
    assert_eq!(ask(&client, client.declare("jobs", None).expect("declared"), ""), "done");
}

#[test]
fn a_pool_creates_its_queue_only_at_its_start() {
    let server = Server::start(&["--shards", "1"]);
    let pool = Pool::start_in(folder(), &server.address, &["-n", "1", "--", "sh", "-c", ANSWER]);
    pool.wait_for_log("created the missing queue jobs");
    server.queue(&["rm", "jobs", "--yes"]).well();
    pool.wait_for_log("waiting for the queue jobs");
    let client = server.client();
    let (queue, is_new) = client.declare_new("jobs", None).expect("declared");
    assert!(is_new);
    assert_eq!(ask(&client, queue, ""), "done");
}

#[test]
fn the_permission_to_take_suffices() {
    let secrets = folder();
    let users = secrets.path().join("users.toml");
    let users = users.to_str().expect("a plain path");
    let create = |arguments: &[&str]| {
        run(&[&["token", "create", "--users", users], arguments].concat()).well().trim().to_owned()
    };
    let admin = create(&["admin", "--put", "*", "--take", "*", "--administer", "*"]);
    let worker = create(&["worker", "--take", "jobs"]);
    let server = Server::start(&["--shards", "2", "--users", users]);
    let start = |token: &str| {
        Pool::start_as(folder(), &server.address, |command| {
            command.args(["-n", "1", "--group", "audit", "--", "sh", "-c", ANSWER]);
            command.env("RINGWAY_TOKEN", token);
        })
    };
    let mut refused = start("wrong");
    assert!(!refused.ended().success() && refused.log().contains("token"), "{}", refused.log());

    let pool = start(&worker);
    pool.wait_for_log("waiting for the queue jobs");
    let client = server.client_with(&Options { token: admin, ..Options::default() });
    let queue = client.declare("jobs", None).expect("declared");
    client.create_group(queue, "audit", Start::Earliest, GroupFlags::default()).expect("created");
    client.put_long(queue, &NewMessage::new(""), &[b'x'; 100_000]).expect("put");
    assert_eq!(ask(&client, queue, ""), "done");
    wait("the pool reports both jobs", || {
        let list = ["work", "ls", "--json", "--address", &server.address, "--token", &worker];
        let listed: serde_json::Value = serde_json::from_str(&run(&list).well()).expect("JSON");
        listed["pools"][0]["workers"][0]["jobs"] == 2
    });
}

#[test]
fn a_reload_does_not_wait_for_a_busy_worker() {
    for mode in [&["--python", "tasks:handle"][..], &["--fresh", "--python", "tasks:handle"]] {
        let server = Server::start(&["--shards", "1"]);
        let client = server.client();
        let queue = client.declare("jobs", None).expect("declared");
        let pool = Pool::start(&server, GATED, &[&["-n", "3"], mode].concat());
        client.put(queue, &["wait"]).expect("put");
        wait("the long job has begun", || pool.lines("begun").len() == 1);
        pool.write("def handle(job): return 'new'");
        pool.signal("HUP");
        wait("the new code works", || ask(&client, queue, "") == "new");
        assert!((0..20).all(|_| ask(&client, queue, "") == "new"), "old code gets no more jobs");
    }
}

#[test]
fn a_reload_follows_the_link_to_the_current_release() {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let (releases, program) = (folder(), OsStr::from_bytes(b"worker-\xff.sh"));
    let current = releases.path().join("current");
    let deploy = |name: &str| {
        let (release, link) = (current.with_file_name(name), current.with_file_name("next"));
        fs::create_dir(&release).expect("the test's own folder");
        let script = ANSWER.replace("\"done\"", &format!("\"{name}\""));
        fs::write(release.join(program), script).expect("the test's own folder");
        symlink(release, &link).and_then(|()| fs::rename(link, &current)).expect("linked");
    };
    deploy("first");
    let _pool = Pool::start_as(releases, &server.address, |command| {
        command.args(["-n", "2", "--reload", "--", "sh"]).arg(program);
        command.current_dir(&current).env("PWD", &current);
    });
    assert_eq!(ask(&client, queue, ""), "first");
    deploy("second");
    wait("the new release works", || ask(&client, queue, "") == "second");
}

#[test]
fn a_module_that_was_missing_is_noticed_when_it_appears() {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let arguments = ["-n", "1", "--reload", "--python", "tasks:handle"];
    let pool = Pool::start(&server, "def handle(job): return 'old'", &arguments);
    assert_eq!(ask(&client, queue, ""), "old");
    pool.write("from extra import handle");
    pool.wait_for_log("No module named 'extra'");
    fs::write(pool.path().join("extra.py"), "def handle(job): return 'new'").expect("written");
    wait("the new code works", || ask(&client, queue, "") == "new");
}
