//! `ringway load` against real servers, and through a proxy that makes them misbehave.

mod own;
mod proxy;
mod results;
mod scenarios;
mod verdicts;
mod work;

use std::process::{Child, Stdio};

use serde_json::Value;

use crate::command::{Finished, Server, ringway};

/// Starts `ringway load --json`.
pub fn begin(address: &str, flags: &str) -> Child {
    let mut command = ringway();
    command.args(["load", "--json", "--address", address]);
    command.args((!flags.contains("--wait")).then_some("--wait=block"));
    command.args(flags.split_whitespace()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().expect("it starts")
}

/// Returns the document of a load, whose verdict has to be that of the exit code.
pub fn end(load: Child) -> Value {
    let ended = Finished::new(load.wait_with_output().expect("it ends"));
    let report: Value = serde_json::from_str(&ended.stdout).unwrap_or_default();
    assert_eq!(report["passed"].as_bool().map(|it| i32::from(!it)), ended.code, "{ended:?}");
    report
}

pub fn load(address: &str, flags: &str) -> Value {
    end(begin(address, flags))
}

/// Runs a load for a moment, and for longer while a busy host lets it do too little.
fn briefly(address: &str, flags: &str) -> Value {
    let run = |ms| load(address, &format!("--warmup=0s --duration={ms}ms {flags}"));
    let tells = |it: &Value| {
        number(it, "messages") >= 20 || number(it, "refused") + number(it, "failed") > 0
    };
    [150, 900, 4000].into_iter().map(run).find(tells).unwrap_or_else(|| run(15_000))
}

/// Returns the number at a path like `latency_ns/p99`.
pub fn number(report: &Value, path: &str) -> u64 {
    let found = report.pointer(&format!("/{path}")).and_then(Value::as_f64);
    found.unwrap_or_else(|| panic!("no {path} in {report}")) as u64
}

#[track_caller]
pub fn passes(report: Value) -> Value {
    assert_eq!(report["passed"], true, "{report}");
    report
}

#[track_caller]
fn fails(report: Value, reason: &str) -> Value {
    assert!(report["violations"].to_string().contains(reason), "no '{reason}' in {report}");
    report
}

fn serve(shards: usize) -> Server {
    Server::start(&["--shards", &shards.to_string(), "--spin=0s"])
}
