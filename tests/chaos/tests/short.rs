//! The whole of it for some seconds, and once more with a message harmed, which must be found.
//!
//! The server is the program that stands beside `ringway-chaos`. Where only this package is tested
//! it may be old or missing: `cargo build --package ringway` makes it.

#[path = "short/judge.rs"]
mod judge;

use std::process::Command;

/// The same faults each time, so that a failure can be repeated. `make chaos` draws others.
const SEED: [&str; 2] = ["--seed", "1797891022"];

/// Runs it with these arguments; returns whether it found nothing, and what it said.
fn run(arguments: &[&str]) -> (bool, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringway-chaos"));
    let output = command.args(SEED).args(arguments).output();
    let output = output.expect("cargo has built it");
    let [said, complained] = [output.stdout, output.stderr].map(String::from_utf8);
    (output.status.success(), said.expect("it is text") + &complained.expect("it is text"))
}

#[test]
fn real_processes_keep_the_contract_while_everything_fails() {
    let (good, said) =
        run(&["--backlog=0", "--duration", "10s", "--round", "5s", "--every", "700ms"]);
    assert!(good, "{said}");
}

#[test]
fn a_backlog_outlives_a_killed_server() {
    let kills = ["--only", "kill-server", "--every", "2s", "--duration", "5s", "--clients", "1"];
    let (good, said) = run(&[&["--backlog=20", "--shape=mixed"][..], &kills].concat());
    assert!(good && said.contains("of the backlog were delivered unchanged"), "{said}");
}

/// In the first round the server stores its queues, and in the second one it does not.
#[test]
fn what_is_stored_outlives_a_killed_server() {
    let kills = ["--only", "kill-server", "--every", "500ms"];
    let (good, said) =
        run(&[&["--backlog=0", "--duration", "6s", "--round", "3s"][..], &kills].concat());
    assert!(good && said.contains("servers killed: "), "{said}");
}

#[test]
fn what_is_lost_or_doubled_is_found() {
    for (plant, verdict) in [("loss", "Lost"), ("repeat", "Duplicate")] {
        // Too short for a fault.
        let (good, said) =
            run(&["--backlog=0", "--duration", "1s", "--every", "1m", "--plant", plant]);
        assert!(!good && said.contains(&format!("  {verdict}: ")), "{plant}: {said}");
    }
}

#[test]
fn no_request_stops_a_server_with_little_memory() {
    let (good, said) = run(&["--requests", "--duration", "1s", "--round", "2s"]);
    assert!(good && said.contains(" requests carried out"), "{said}");
}

#[ignore = "needs Node.js and Go"]
#[test]
fn an_application_loses_no_work_while_everything_fails() {
    let (good, said) = run(&["--application", "--duration", "25s", "--every", "500ms"]);
    assert!(good && said.contains(" calls and instances, good"), "{said}");
    assert!(!said.contains("job control is left out"), "{said}");
}

/// Runs three hosts, each in a network namespace.
fn check_cluster(more: &[&str]) {
    let cluster = ["--hosts", "3", "--clients", "2", "--duration", "20s", "--every", "300ms"];
    let (good, said) = run(&[&cluster[..], &["--backlog=0"], more].concat());
    assert!(good, "{said}");
}

#[ignore = "needs ip and network namespaces"]
#[test]
fn a_cluster_keeps_the_contract_while_hosts_fail() {
    check_cluster(&[]);
}

#[ignore = "needs ip and network namespaces"]
#[test]
fn a_cluster_keeps_the_contract_while_hosts_fail_that_all_lead() {
    check_cluster(&["--balanced"]);
}

#[ignore = "needs ip and network namespaces"]
#[test]
fn a_split_cluster_keeps_the_contract_while_hosts_fail() {
    check_cluster(&["--groups=6", "--balanced"]);
}
