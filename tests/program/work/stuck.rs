//! Workers and imports that hang or fail before a job begins.

use std::fs;

use super::answers::shell;
use super::jobs::ask;
use super::outcomes::figure;
use super::{Pool, is_alive, wait};
use crate::command::Server;

#[test]
fn a_worker_that_reads_no_job_is_logged_and_gets_jobs_when_it_reads() {
    let script = r#"until [ -e go ]; do sleep 0.02; done
        while read -r job; do echo '{"payload":""}'; done"#;
    let server = Server::start(&["--shards", "1"]);
    let (client, queue, pool) = shell(&server, 1, script);
    client.put(queue, &["job"]).expect("put");
    pool.wait_for_log("does not read its jobs");
    pool.touch("go");
    wait("the job is done", || figure(&client, queue, "acks") == 1);
}

#[test]
fn the_deadline_replaces_a_worker_that_reads_no_job() {
    let script = r#"[ -e go ] || sleep 1000; while read -r job; do echo '{"payload":""}'; done"#;
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let arguments = ["-n", "1", "--deadline", "2s", "--deliveries-max", "1", "--", "sh", "-c"];
    let pool = Pool::start(&server, "", &[&arguments[..], &[script]].concat());
    client.put(queue, &["job"]).expect("put");
    pool.wait_for_log("not read its job within the deadline");
    pool.touch("go");
    wait("the job is done", || figure(&client, queue, "acks") == 1);
}

#[test]
fn a_program_that_fails_late_in_its_start_is_logged_once() {
    let server = Server::start(&["--shards", "1"]);
    let script = "echo >>starts; sleep 0.4; echo no module >&2; exit 1";
    let (_, _, pool) = shell(&server, 1, script);
    wait("it was started again", || pool.lines("starts").len() >= 4);
    let log = pool.log();
    assert_eq!(["no module", "cannot start"].map(|it| log.matches(it).count()), [1, 1], "{log}");
}

#[test]
fn an_import_that_hangs_is_logged_and_ended() {
    let code = "import os, time\nopen('pids', 'a').write(f'{os.getpid()}\\n')\ntime.sleep(1000)";
    let server = Server::start(&["--shards", "1"]);
    for mode in [&["--python", "tasks:handle"][..], &["--fresh", "--python", "tasks:handle"]] {
        let mut pool = Pool::start(&server, code, &[&["-n", "1"], mode].concat());
        pool.wait_for_log("its import may hang");
        wait("the import has begun", || pool.lines("pids").len() == 1);
        pool.signal("HUP");
        wait("the next import has begun", || pool.lines("pids").len() == 2);
        wait("the first one ends", || !is_alive(&pool.lines("pids")[0]));
        pool.signal("TERM");
        assert!(pool.ended().success(), "{}", pool.log());
        wait("the second one ends", || !is_alive(&pool.lines("pids")[1]));
    }
}

#[test]
fn broken_code_does_not_stop_the_only_worker() {
    let script = r#"while read -r job; do echo "{\"payload\":$$}"; done"#;
    let function = "import os\ndef handle(job): return str(os.getpid())";
    for (code, mode) in
        [(function, ["--fresh", "--python", "tasks:handle"]), (script, ["--", "sh", "tasks.py"])]
    {
        let server = Server::start(&["--shards", "1"]);
        let client = server.client();
        let queue = client.declare("jobs", None).expect("declared");
        let pool = Pool::start(&server, code, &[&["-n", "1"], &mode[..]].concat());
        let first = ask(&client, queue, "");
        fs::remove_file(pool.path().join("tasks.py")).expect("the test's own file");
        pool.write(")");
        pool.signal("HUP");
        pool.wait_for_log("the workers cannot start");
        assert_eq!(ask(&client, queue, ""), first);
        pool.write(code);
        pool.signal("HUP");
        wait("the worker is replaced", || !is_alive(&first));
        assert_ne!(ask(&client, queue, ""), first);
    }
}

#[test]
fn the_guard_ends_what_is_left_of_a_pool_but_not_its_supervisor() {
    // The shell takes the place of a supervisor, with a mark that no other test has.
    let script = r#"ulimit -S -x $((1 << 62 | $$ << 32))
        sleep 100 & left=$!
        "$0" work --guard </dev/null
        wait $left; echo $?"#;
    let mut shell = std::process::Command::new("bash");
    let output = shell.args(["-c", script, env!("CARGO_BIN_EXE_ringway")]).output();
    assert_eq!(output.expect("bash is there").stdout, b"137\n");
}
