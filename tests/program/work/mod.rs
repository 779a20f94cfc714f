//! `ringway work`: pools of real worker processes that fail in the ways in which workers do.

mod alerts;
mod answers;
mod deployment;
mod failures;
mod jobs;
mod languages;
mod outcomes;
mod releases;
mod starting;
mod stuck;
mod waiting;

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use crate::command::{Server, ringway, run};
use crate::waiting::within;

/// Longer than anything here takes on a slow and busy machine.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// Where the Python package is.
const PACKAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/python/src");

/// A function that notes each job in the file `begun`. A job `wait ...` lasts until the file `go`
/// exists. The result is the number of the worker's process.
pub const GATED: &str = r#"
import os, time
def handle(job):
    with open("begun", "ab", buffering=0) as begun:
        begun.write(job.payload + b"\n")
    while job.payload.startswith(b"wait") and not os.path.exists("go"):
        time.sleep(0.02)
    return str(os.getpid())
"#;

/// A supervisor in a folder with the user's code.
pub struct Pool {
    child: Child,
    folder: TempDir,
    address: String,
}

impl Pool {
    /// Starts a pool whose `tasks.py` has this content.
    pub fn start(server: &Server, code: &str, arguments: &[&str]) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        fs::write(folder.path().join("tasks.py"), code).expect("the test's own folder");
        Self::start_in(folder, &server.address, arguments)
    }

    fn start_in(folder: TempDir, address: &str, arguments: &[&str]) -> Self {
        Self::start_as(folder, address, |command| _ = command.args(arguments))
    }

    /// Starts a pool whose command is completed by `complete`.
    fn start_as(folder: TempDir, address: &str, complete: impl FnOnce(&mut Command)) -> Self {
        Self::start_for("jobs", folder, address, complete)
    }

    fn start_for(
        queue: &str,
        folder: TempDir,
        address: &str,
        complete: impl FnOnce(&mut Command),
    ) -> Self {
        let log = File::options().append(true).create(true).open(folder.path().join("log"));
        let mut command = ringway();
        command.args(["work", queue, "--address", address]);
        command.current_dir(folder.path()).env("PYTHONPATH", PACKAGE).env("RUST_LOG", "info");
        complete(&mut command);
        let child = command.stderr(log.expect("the test's own file")).spawn();
        Self { child: child.expect("the program starts"), folder, address: address.to_owned() }
    }

    fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Replaces the user's code. Python compares whole seconds, so its old bytecode has to go.
    pub fn write(&self, code: &str) {
        let _ = fs::remove_dir_all(self.path().join("__pycache__"));
        fs::write(self.path().join("tasks.py"), code).expect("the test's own folder");
    }

    /// The lines of a file that jobs write; none if it does not exist yet.
    pub fn lines(&self, name: &str) -> Vec<String> {
        let text = fs::read_to_string(self.path().join(name)).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// Creates a file that jobs wait for.
    pub fn touch(&self, name: &str) {
        fs::write(self.path().join(name), "").expect("the test's own folder");
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.path().join("log")).expect("the test's own file")
    }

    pub fn wait_for_log(&self, text: &str) {
        wait(text, || self.log().contains(text));
    }

    fn signal(&self, name: &str) {
        signal(self.child.id(), name);
    }

    fn ended(&mut self) -> ExitStatus {
        wait("the end of the pool", || self.child.try_wait().expect("our child").is_some());
        self.child.wait().expect("it has ended")
    }

    /// The workers as `ringway work ls` shows them.
    fn workers(&self) -> Vec<Value> {
        let listed = run(&["work", "ls", "--json", "--address", &self.address]).well();
        let listed: Value = serde_json::from_str(&listed).expect("JSON");
        let pools = listed["pools"].as_array().expect("a list");
        let own = pools.iter().find(|pool| pool["pid"] == self.child.id());
        own.and_then(|pool| pool["workers"].as_array()).cloned().unwrap_or_default()
    }

    /// Waits until the workers are as they should be.
    pub fn wait_for_workers(&self, what: &str, are_right: impl Fn(&[Value]) -> bool) {
        wait(what, || are_right(&self.workers()));
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}

#[track_caller]
pub fn wait(what: &str, is_so: impl FnMut() -> bool) {
    within(what, PATIENCE, is_so);
}

fn signal(pid: u32, name: &str) {
    let line = format!("kill -{name} {pid}");
    assert!(Command::new("sh").args(["-c", &line]).status().expect("a shell").success(), "{line}");
}

/// Whether a process with this number exists, other than as a zombie.
pub fn is_alive(pid: &str) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'))
}
