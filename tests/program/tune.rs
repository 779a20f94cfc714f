//! `ringway tune` and the load scripts from outside: what they report, and what they leave alone.

use std::fs;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::Value;

use crate::command::{Finished, Server, ringway, run, without_settings};
use crate::waiting::{found, until};

/// A run fails unless a message is finished in its time, which includes a sync on a busy disk.
const BRIEFLY: [&str; 3] = ["--rounds=1", "--duration=3s", "--warmup=0s"];

/// The command, with all its files in `folder`.
fn tune(folder: &Path, flags: &[&str]) -> Command {
    let mut command = ringway();
    command.arg("tune").args(flags).arg("--scratch").arg(folder).env("TMPDIR", folder);
    command
}

fn finish(command: &mut Command) -> Finished {
    Finished::new(command.output().expect("it starts"))
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).expect("it exists").flatten().map(|entry| entry.path()).collect()
}

/// Returns true if a process has this folder among its arguments.
fn is_in_use(folder: &Path) -> bool {
    let lines = entries("/proc".as_ref()).into_iter().map(|process| process.join("cmdline"));
    lines.flat_map(fs::read_to_string).any(|line| line.contains(&*folder.to_string_lossy()))
}

#[test]
fn tune_and_demo_use_nothing_that_the_environment_names() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let other = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = other.local_addr().expect("it listens").to_string();
    let beside_a_server = |command: &mut Command| {
        for name in ["ADDRESS", "LISTEN", "HTTP_LISTEN", "CLUSTER_LISTEN", "CLUSTER_HOSTS"] {
            command.env(format!("RINGWAY_{name}"), &address);
        }
        for name in ["DATA", "CONFIG", "AUDIT_LOG", "PORT_FILE", "USERS", "CERT", "CA", "TOKEN"] {
            command.env(format!("RINGWAY_{name}"), folder.path().join(name));
        }
        finish(command.env("RINGWAY_DRIVER", "epoll")).well()
    };
    let demo = beside_a_server(ringway().args(["demo", "--duration=100ms"]));
    assert!(demo.contains("driver: epoll ("), "{demo}");
    let flags = ["--shards=1-2", "--queues=1", "--pipeline=1", "--json"];
    let document = beside_a_server(tune(folder.path(), &flags).args(BRIEFLY));
    let document: Value = serde_json::from_str(&document).expect("one document");
    assert_eq!(document["driver"]["name"], "epoll", "{document:#}");
    assert_eq!(document["runs"][1]["shards"], 2, "{document:#}");
    let step = &document["runs"][1]["steps"][0];
    assert!(step["limit"].is_string() && step["p99_ns"].is_u64(), "{step:#}");
    let chosen = &document["recommendation"];
    let (shards, cpus) = (chosen["shards"].to_string(), chosen["cpus"].as_str().expect("a list"));
    run(&["serve", "--print-config", "--shards", &shards, "--cpus", cpus]).well();
    other.set_nonblocking(true).expect("a socket");
    assert_eq!(other.accept().expect_err("no client came").kind(), ErrorKind::WouldBlock);
    assert!(entries(folder.path()).is_empty() && !is_in_use(folder.path()));
}

#[test]
fn a_run_without_a_message_is_not_recommended() {
    let flags =
        ["tune", "--shards=1", "--rounds=1", "--duration=1ms", "--warmup=900ms", "--rate=1"];
    let ended = run(&flags);
    assert!(ended.code == Some(1) && ended.stdout.contains("no message"), "{ended:?}");
    assert!(!ended.stdout.contains("recommended: "), "{ended:?}");
}

#[test]
fn a_signal_of_the_terminal_ends_the_demo_with_its_report() {
    for signal in [Signal::INT, Signal::HUP] {
        let temporary = tempfile::tempdir().expect("a temporary folder");
        let folder = temporary.path();
        // The test may run under `nohup`.
        let mut command = without_settings(Command::new("env"));
        command.args(["--default-signal", env!("CARGO_BIN_EXE_ringway"), "demo", "--duration=5m"]);
        command.env("TMPDIR", folder).process_group(0);
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let child = child.expect("it starts");
        let port = |it: PathBuf| fs::read_to_string(it.join("port")).ok();
        let address = found("a server listens", || entries(folder).into_iter().find_map(port));
        let queues = || run(&["queue", "--address", address.trim(), "ls"]).well();
        until("the load runs", || queues().contains("load"));
        kill_process_group(Pid::from_child(&child), signal).expect("it is our child");
        let ended = Finished::new(child.wait_with_output().expect("it ends"));
        assert!(ended.stdout.contains("0 refused, 0 failed"), "{ended:?}");
        assert!(ended.stdout.contains("a signal has ended the run"), "{ended:?}");
        assert_eq!((ended.code, entries(folder), is_in_use(folder)), (Some(0), vec![], false));
    }
}

#[test]
fn no_signal_leaves_a_server_behind() {
    for signals in [&[Signal::TERM][..], &[Signal::INT, Signal::TERM], &[Signal::KILL]] {
        let temporary = tempfile::tempdir().expect("a temporary folder");
        let folder = temporary.path();
        let mut command = tune(folder, &["--shards=1", "--rate=10", "--duration=2m", "--json"]);
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let child = child.expect("it starts");
        found("a server listens", || {
            entries(folder).into_iter().find(|it| it.join("port").exists())
        });
        for signal in signals {
            kill_process(Pid::from_child(&child), *signal).expect("it is our child");
        }
        let ended = Finished::new(child.wait_with_output().expect("it ends"));
        if signals != [Signal::KILL] {
            assert!(ended.stdout.contains("\"interrupted\": true"), "{ended:?}");
            assert_eq!((ended.code, entries(folder), is_in_use(folder)), (Some(1), vec![], false));
        }
        until("the server has ended", || !is_in_use(folder));
    }
}

#[test]
fn wrong_loads_and_the_directories_of_servers_are_refused() {
    let [folder, data] = [(); 2].map(|()| tempfile::tempdir().expect("a temporary folder"));
    let path = data.path().to_str().expect("a plain name");
    let server = Server::start(&["--shards", "1", "--data", path]);
    assert!(finish(&mut tune(data.path(), &[])).one_line(2).contains("data directory"));
    assert!(crate::command::run(&["tune", "--level=durable"]).one_line(2).contains("--scratch"));
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    fs::write(&file, format!("[[step]]\naddress = '{}'", server.address)).expect("our own file");
    for (flags, code, named) in [
        (&["--address", &server.address][..], 2, "--address"),
        (&["--scenario", file.path().to_str().expect("a plain name")], 2, "'address'"),
        (&["--scenario=spike", "--batch=0"], 2, "--batch"),
        (&["--batch=0"], 2, "--batch"),
        (&["--shards=4-2"], 2, "backwards"),
        (&["--level=replicated"], 1, "declaring the queue"),
    ] {
        let ended = finish(tune(folder.path(), flags).args(BRIEFLY));
        assert!(ended.code == Some(code) && ended.stderr.contains(named), "{ended:?}");
        assert!(entries(folder.path()).is_empty() && !is_in_use(folder.path()));
    }
}

#[test]
fn the_scripts_use_the_installed_program() {
    let installed = Path::new(env!("CARGO_BIN_EXE_ringway")).parent().expect("its folder");
    let script = |name: &str| {
        let file = format!("{}/scripts/{name}", env!("CARGO_MANIFEST_DIR"));
        let mut command = without_settings(Command::new(file));
        command.env("PATH", format!("{}:/usr/bin:/bin", installed.display()));
        command.env_remove("RINGWAY").current_dir("/");
        command
    };
    let flags = ["--shards-max=1", "--scenario=failing-workers", "--driver=epoll"];
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let file = file.path().to_str().expect("a plain name");
    let report =
        finish(script("tune-shards.sh").args(flags).args(BRIEFLY).args(["--save", file])).well();
    assert!(run(&["compare", file, file]).well().contains("1 shard half fail: nack p99"));
    for part in ["driver: epoll (", "step: ", "busiest shard", "serve --shards 1 --cpus "] {
        assert!(report.contains(part), "no '{part}' in {report}");
    }
    let server = Server::start(&["--shards", "1"]);
    let variables = [("RINGWAY_ADDRESS", &*server.address), ("DURATION", "100ms")];
    let report = finish(script("load.sh").envs(variables)).well();
    assert_eq!(report.matches("0 refused, 0 failed").count(), 3, "{report}");
}
