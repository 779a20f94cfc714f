//! Programs that follow the manual of 0.2.0. The folders are named after the commits that added
//! their features.
//!
//! They change only by the upgrade steps of the changelog. If one fails otherwise, the change is
//! wrong. `python.py`, `grpc.py` and `7930bb43/services.py` run with the tests of the Python
//! client, which has what they need. `make go` and `make django` run their programs.

#[allow(dead_code, reason = "the tests in `program/` use more of it")]
#[path = "../program/command.rs"]
mod command;
#[path = "b103ce0b/embedding.rs"]
mod embedding;
#[path = "b103ce0b/rust.rs"]
mod jobs;
mod rust;
mod wire;
#[path = "7930bb43/rust.rs"]
mod workflows;

use std::process::Command;

use command::Server;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Runs a file of this folder with the program on its path.
fn run(mut interpreter: Command, file: &str) {
    let program = std::path::Path::new(env!("CARGO_BIN_EXE_ringway"));
    let folder = program.parent().expect("a program is in a folder").display();
    let path = format!("{folder}:{}", std::env::var("PATH").expect("a shell needs a path"));
    interpreter.arg(format!("{ROOT}/tests/released/{file}")).env("PATH", path);
    let output = interpreter.output().expect("an interpreter");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}\n{}", String::from_utf8_lossy(&output.stdout));
}

/// Runs a script with the address of a server in its environment.
fn run_script(script: &str) {
    let server = Server::start(&["--shards", "2", "--shard-ports", "none"]);
    let mut bash = Command::new("bash");
    bash.env("RINGWAY_ADDRESS", &server.address);
    run(bash, script);
}

/// Runs a program that starts its own servers with `7930bb43/shell.py`.
fn run_python(program: &str) {
    let mut python = command::without_settings(Command::new("python3"));
    python.env("PYTHONPATH", format!("{ROOT}/clients/python/src:{ROOT}/tests/released/7930bb43"));
    python.env("PYTHONDONTWRITEBYTECODE", "1");
    run(python, program);
}

#[test]
fn scripts_with_the_command_line_go_on_working() {
    run_script("commands.sh");
}

#[ignore = "needs curl"]
#[test]
fn programs_that_speak_http_go_on_working() {
    run_script("http.sh");
}

#[test]
fn pools_and_their_workers_go_on_working() {
    run_python("7930bb43/pools.py");
}

#[test]
fn calls_and_requests_go_on_working() {
    run_python("7930bb43/calls.py");
}

#[test]
fn workflows_go_on_working() {
    run_python("7930bb43/workflows.py");
}

#[test]
fn users_and_their_permissions_go_on_working() {
    run_python("7930bb43/users.py");
}

#[test]
fn commands_for_data_directories_go_on_working() {
    run_python("7930bb43/data.py");
}

#[test]
fn commands_for_clusters_go_on_working() {
    run_python("7930bb43/cluster.py");
}

#[test]
fn the_names_of_metrics_go_on_working() {
    run_python("7930bb43/metrics.py");
}

#[test]
fn job_control_goes_on_working() {
    run_python("b103ce0b/jobs.py");
}

#[test]
fn tasks_go_on_working() {
    run_python("b103ce0b/shop.py");
}

#[test]
fn schedules_go_on_working() {
    run_python("b103ce0b/schedules.py");
}

#[test]
fn applications_for_sqs_go_on_working() {
    run_python("b103ce0b/sqs.py");
}

#[test]
fn the_names_of_later_metrics_go_on_working() {
    run_python("b103ce0b/metrics.py");
}

#[test]
fn hooks_and_typed_arguments_go_on_working() {
    run_python("f51c540f/rentals.py");
}

#[test]
fn repairs_and_splits_go_on_working() {
    run_python("f51c540f/operating.py");
}
