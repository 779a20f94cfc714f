//! The programs of this package from outside. Cargo builds them for these tests, and `make check`
//! runs them afterwards.

use std::process::{Command, Output};

fn run(program: &str, arguments: &[&str]) -> Output {
    Command::new(program).args(arguments).output().expect("the program starts")
}

#[test]
fn the_suite_lists_what_it_measures() {
    let output = run(env!("CARGO_BIN_EXE_ringway-suite"), &["--list", "--only", "over TLS"]);
    let listed = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && listed == "puts: batches\nputs: batches over TLS\n",
        "{output:?}"
    );
    let nothing = run(env!("CARGO_BIN_EXE_ringway-suite"), &["--list", "--only", "nothing"]);
    assert_eq!(nothing.status.code(), Some(2));
}

#[test]
fn a_quick_run_never_writes_the_page_of_the_repository() {
    let output = run(env!("CARGO_BIN_EXE_ringway-suite"), &["--page", "--quick"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("--into FOLDER"), "{output:?}");
}

#[test]
fn a_case_is_run_by_its_name() {
    let program = env!("CARGO_BIN_EXE_ringway-instructions");
    let known = run(program, &["run", "queue, one message", "3"]);
    assert!(known.status.success(), "{known:?}");
    assert_eq!(run(program, &["run", "nothing", "3"]).status.code(), Some(2));
}

#[test]
fn the_counts_of_a_release_are_not_saved_again() {
    let file = concat!(env!("CARGO_TARGET_TMPDIR"), "/instructions.json");
    std::fs::write(file, include_str!("../instructions.json")).expect("written");
    let arguments = ["--save", "--file", file];
    let output = run(env!("CARGO_BIN_EXE_ringway-instructions"), &arguments);
    assert!(String::from_utf8_lossy(&output.stderr).contains("with --release"), "{output:?}");
}
