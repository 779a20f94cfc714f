//! Short years of a small shop. Each has a process of its own, whose allocator counts the memory.

use std::process::Command;

/// Plays a year, which must fail with all these words, or pass if there are none.
fn check(flags: &[&str], failures: &[&str]) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringway-sim"));
    command.args(["--year", "--weeks=1", "--orders=60"]).args(flags);
    let output = command.output().expect("cargo has built it");
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.success(), failures.is_empty(), "{said}");
    assert!(failures.iter().all(|words| said.contains(words)), "{said}");
}

#[test]
fn a_server_that_restarts_each_week_does_not_age() {
    check(&["--seed=3", "--shards=2"], &[]);
}

#[test]
fn a_server_that_never_restarts_does_not_age() {
    check(&["--seed=2", "--shards=1"], &[]);
}

#[test]
fn growth_and_loss_are_found() {
    let grown = ["memory has grown", "disk has grown", "checkpoint has grown", "start has grown"];
    check(&["--seed=2", "--shards=1", "--mistake=leak"], &grown);
    check(&["--seed=2", "--shards=1", "--mistake=loss"], &["hooks has lost"]);
}
