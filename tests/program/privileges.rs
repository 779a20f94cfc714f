//! What other users of the host can see of a server, and what the server could do to them.

use std::fs;
use std::process::Stdio;
use std::time::Duration;

use ringway_client::Options;

use crate::command::{Server, ringway};
use crate::waiting::within;

const PATIENCE: Duration = Duration::from_secs(30);

#[test]
fn the_server_gives_up_the_privileges_of_its_start() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let data = folder.path().join("data");
    let server = Server::start(&["--shards", "2", "--data", data.to_str().expect("a plain path")]);
    server.client().declare("jobs", None).expect("served");
    let tasks = fs::read_dir(format!("/proc/{}/task", server.pid())).expect("it runs");
    let mut count = 0;
    for task in tasks {
        let status = task.expect("listed").path().join("status");
        let Ok(status) = fs::read_to_string(status) else { continue };
        let of = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name));
            u64::from_str_radix(line.expect("every thread has it").trim(), 16).expect("bits")
        };
        // Threads that a shard has made for its executor keep `CAP_IPC_LOCK`, number 14.
        for set in ["CapInh:", "CapPrm:", "CapEff:", "CapAmb:"] {
            assert_eq!(of(set) & !(1 << 14), 0, "{set} {status}");
        }
        count += 1;
    }
    assert!(count > 2, "there are threads");
}

#[test]
fn errors_and_help_do_not_show_the_token_of_an_address() {
    for words in ["queue ls", "queue ls --json", "queue ls --help", "load", "load --help", "top"] {
        let mut command = ringway();
        command.args(words.split(' ')).env("RINGWAY_ADDRESS", "ringway://sesame@127.0.0.1:73111");
        let output = command.output().expect("it starts");
        let shown = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let expected = if words.ends_with("help") { "RINGWAY_ADDRESS" } else { "***@127.0.0.1" };
        assert!(shown.contains(expected) && !shown.contains("sesame"), "{words}: {shown}");
    }
}

#[test]
fn tokens_do_not_stay_in_the_list_of_processes() {
    let server = Server::start(&["--token", "open-sesame", "--shards", "1"]);
    let shown = |pid: u32| {
        let bytes = fs::read(format!("/proc/{pid}/cmdline")).expect("it runs");
        String::from_utf8_lossy(&bytes).replace('\0', " ")
    };
    let line = shown(server.pid());
    assert!(line.contains("--token ***********") && !line.contains("sesame"), "{line}");
    let address = format!("ringway://open-sesame@{}", server.address);
    server
        .client_with(&Options { token: "open-sesame".into(), ..Options::default() })
        .declare("jobs", None)
        .expect("made");
    let mut take = ringway();
    take.args(["queue", "--address", &address, "take", "jobs", "--wait", "1m"]);
    let mut child = take.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts");
    within("the token is hidden", PATIENCE, || !shown(child.id()).contains("sesame"));
    child.kill().and_then(|()| child.wait()).expect("it ends");
}
