//! A server that takes long to read its data directory: probes are answered, and clients wait.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use crate::alerts::{Recording, Scrape};
use crate::command::{Finished, Server, free_address, ringway, run};
use crate::http::get;

/// A server with the queue `jobs` that has started again, and hangs at its first file: a named pipe
/// has the place of that file.
struct Restoring {
    server: Child,
    address: String,
    folder: TempDir,
}

impl Restoring {
    fn begin(is_in_cluster: bool) -> Self {
        let (folder, address) = (tempfile::tempdir().expect("a temporary folder"), free_address());
        let path = |name: &str| folder.path().join(name).display().to_string();
        let (data, of_cluster) = (path("data"), free_address());
        let mut flags = vec!["--shards=1", "--spin=0s", "--listen", &address, "--data", &data];
        if is_in_cluster {
            flags.extend(["--cluster-listen", &of_cluster, "--cluster-log-bytes=131072"]);
        }
        let first = Server::start(&flags);
        if is_in_cluster {
            crate::cluster::ask(&address, "init").well();
        }
        first.queue(&["declare", "jobs"]).well();
        first.signal("TERM");
        assert!(first.ended().0.success());
        fs::rename(path("data/settings"), path("settings")).expect("the directory has the file");
        assert!(Command::new("mkfifo").arg(path("pipe")).status().expect("it runs").success());
        fs::hard_link(path("pipe"), path("data/settings")).expect("linked");
        let server = ringway().arg("serve").args(flags).stderr(Stdio::null()).spawn();
        Self { server: server.expect("it starts"), address, folder }
    }

    /// Returns the first page of metrics.
    fn scrape(&self) -> Scrape {
        Scrape::when(&[&self.address], |it| it.sum("restoring") == 1.0)
    }

    /// Returns the pipe, which has to stay open until the server has opened it.
    fn go_on(&self) -> File {
        let path = |name| self.folder.path().join(name);
        // The server gets the content from the pipe if it has opened that, and else from the file.
        let content = fs::read(path("settings")).expect("it is there");
        fs::rename(path("settings"), path("data/settings")).expect("renamed");
        // Opened for reading too, it does not block if the server has not opened it.
        let mut pipe = File::options().read(true).write(true).open(path("pipe")).expect("opened");
        pipe.write_all(&content).expect("a pipe has room");
        pipe
    }
}

impl Drop for Restoring {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

#[ignore = "needs curl"]
#[test]
fn probes_are_answered_and_other_requests_wait() {
    for is_in_cluster in [false, true] {
        let restoring = Restoring::begin(is_in_cluster);
        restoring.scrape();
        let mut other = TcpStream::connect(&restoring.address).expect("it listens");
        other.set_read_timeout(Some(Duration::from_secs(60))).expect("an option of every socket");
        write!(other, "GET /openapi.json HTTP/1.0\r\n\r\n").expect("sent");
        assert!(get(&restoring.address, "/healthz").starts_with("HTTP/1.1 200"));
        let ready = get(&restoring.address, "/readyz");
        assert!(ready.starts_with("HTTP/1.1 503") && ready.contains("is restoring"), "{ready}");
        let _pipe = restoring.go_on();
        let mut response = String::new();
        other.read_to_string(&mut response).expect("it answers");
        assert!(response.contains("\"openapi\""), "{response}");
    }
}

#[ignore = "needs promtool"]
#[test]
fn a_command_waits_and_only_a_very_long_restore_raises_an_alert() {
    let restoring = Restoring::begin(false);
    let address = &*restoring.address;
    let during = restoring.scrape();
    let mut command = ringway();
    command.args(["queue", "ls", "--address", address]).env("RINGWAY_CONNECT_TIMEOUT", "5m");
    let mut waiting = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("runs");
    for command in [&["queue", "ls"][..], &["flow", "ls"], &["top"], &["work", "ls"], &["load"]] {
        let hasty = run(&[command, &["--address", address, "--connect-timeout=200ms"]].concat());
        assert!(hasty.one_line(1).contains("within 200ms"), "{command:?}");
    }
    let mut said = BufReader::new(waiting.stderr.take().expect("it is piped")).lines();
    let line = said.next().expect("a line").expect("text");
    assert!(line.contains("waiting up to 5m") && line.contains("restoring"), "{line}");
    let _pipe = restoring.go_on();
    assert_eq!(Finished::new(waiting.wait_with_output().expect("it ends")).well(), "jobs\t0\t0\n");

    let after = Scrape::when(&[address], |it| it.sum("scrape_complete") == 1.0);
    Recording::default().then(&vec![during.clone(); 10]).then_for_long(&after).fires(&[]);
    Recording::of(&during).fires(&["RingwayRestoresTooLong"]);
}
