//! The producers and workers of `docs/workers.md`, as they stand there.

use std::fs;
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use super::wait;
use crate::command::Server;

static PAGE: LazyLock<&str> = LazyLock::new(|| crate::pages::page("docs/workers.md"));

/// How a language is checked and run, and how its files end.
/// The program of the page with this name.
fn program(name: &str) -> &'static str {
    let start = format!("\n```{name}\n");
    let (_, rest) = PAGE.split_once(&start).unwrap_or_else(|| panic!("{name} is on the page"));
    rest.split_once("\n```").expect("a block ends").0
}

#[ignore = "needs Go"]
#[test]
fn the_programs_in_go_work() {
    check("go", "go", &["go", "run"]);
}

#[ignore = "needs Elixir"]
#[test]
fn the_programs_in_elixir_work() {
    check("elixir", "exs", &["elixir"]);
}

#[ignore = "needs Node.js"]
#[test]
fn the_programs_in_javascript_work() {
    check("javascript", "mjs", &["node"]);
}

/// Runs the page's producer and worker in the language `name`.
fn check(name: &str, ending: &str, run: &[&str]) {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let queue = client.declare("orders", None).expect("declared");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let command = |role: &str| {
        let code = program(&format!("{name} {role}"));
        assert!(code.lines().count() <= 40, "{name} {role} is short");
        let path = folder.path().join(format!("{role}.{ending}"));
        let code = code.replace("localhost:7311", &server.address);
        fs::write(&path, code).expect("the test's own folder");
        let mut command = Command::new(run[0]);
        command.args(&run[1..]).arg(path).env("GOCACHE", folder.path());
        command
    };
    let output = command("producer").output().expect("it is installed");
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(printed.starts_with("coffee 200") && printed.contains("tea 200"), "{printed}{said}");
    let log = fs::File::create(folder.path().join("log")).expect("the test's own folder");
    // `go run` has a child, which only the end of the group reaches.
    let mut worker = Command::new("setsid");
    let program = command("worker");
    worker.arg("--wait").arg(program.get_program()).args(program.get_args());
    worker.env("GOCACHE", folder.path()).stdout(log).stderr(Stdio::inherit());
    let mut worker = worker.spawn().expect("it is installed");
    let messages = || client.stat_queue(queue).expect("figures").get(0, "messages");
    wait(&format!("the worker in {name} has done both"), || messages() == 0);
    let group = format!("kill -KILL -{}", worker.id());
    let _ = Command::new("sh").args(["-c", &group]).status();
    let _ = (worker.kill(), worker.wait());
    let log = fs::read_to_string(folder.path().join("log")).expect("the test's own file");
    assert_eq!(log.matches("working on ").count(), 2, "{name}: {log}");
}
