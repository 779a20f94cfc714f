//! Clusters of real processes, each on an address of loopback.

mod alerts;
mod asking;
mod availability;
mod backlog;
mod balanced;
mod clocks;
mod failover;
mod forming;
mod groups;
mod members;
mod one_port;
mod partitions;
mod placement;
mod safety;
mod security;
mod splits;
mod surroundings;
mod traces;

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use ringway_client::{Client, Error, Level, Options, QueueOptions, TakeOptions};
use serde_json::Value;
use tempfile::TempDir;

use crate::command::{Finished, Server, reserve, run, without_settings};
use crate::waiting::until;

/// Longer than anything here takes on a slow and busy machine.
const PATIENCE: Duration = Duration::from_secs(60);
/// Hosts that a test can have.
const HOSTS: usize = 6;

pub struct Cluster {
    servers: [Option<Server>; HOSTS],
    folder: TempDir,
    /// The first three parts of its addresses, which no other cluster has.
    network: String,
    flags: Vec<String>,
    /// The size of the log files.
    pub log_bytes: u64,
}

/// Runs `ringway cluster`.
pub fn ask(address: &str, words: &str) -> Finished {
    let words: Vec<_> = words.split_whitespace().collect();
    run(&[&["cluster", "--address", address], &words[..]].concat())
}

pub fn curl(url: &str, arguments: &[&str]) -> String {
    let mut command = Command::new("curl");
    command.args(["-sSi", "-m", "30", url]).args(arguments);
    Finished::new(command.output().expect("curl is there")).well()
}

impl Cluster {
    /// Starts no host yet. Each will get these flags.
    pub fn new(flags: &[&str]) -> Self {
        let mut networks = (1..=255).map(|number| format!("127.100.{number}"));
        let network = networks.find(|network| reserve(network)).expect("a network is free");
        let folder = tempfile::tempdir().expect("a temporary folder");
        let flags = flags.iter().map(ToString::to_string).collect();
        Self { servers: Default::default(), folder, network, flags, log_bytes: 128 << 10 }
    }

    pub fn of(hosts: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::new(flags);
        cluster.grow_to(hosts);
        cluster
    }

    /// Creates the cluster. Each host joins through the one before.
    pub fn grow_to(&mut self, hosts: usize) {
        self.start(0);
        self.ask(0, "init").well();
        for host in 1..hosts {
            self.start(host);
            self.ask(host, &format!("join {}", self.ip(host - 1))).well();
        }
    }

    pub fn ip(&self, host: usize) -> String {
        format!("{}.{}", self.network, host + 1)
    }

    pub fn data(&self, host: usize) -> String {
        self.folder.path().join(host.to_string()).display().to_string()
    }

    pub fn start(&mut self, host: usize) {
        self.start_with(host, Server::start);
    }

    /// Starts a host on a disk of so many MiB. This needs namespaces.
    pub fn start_on_disk(&mut self, host: usize, mib: u32) {
        let line =
            format!(r#"mkdir "$0" && mount -t tmpfs -o size={mib}m tmpfs "$0" && exec "$@""#);
        let mut small = without_settings(Command::new("unshare"));
        small.args(["--map-root-user", "--mount", "sh", "-c", &line, &self.data(host)]);
        small.arg(env!("CARGO_BIN_EXE_ringway"));
        self.start_with(host, |flags| Server::start_as(small, flags));
    }

    /// The hosts have different numbers of shards.
    fn start_with(&mut self, host: usize, start: impl FnOnce(&[&str]) -> Server) {
        let (ip, data, shards) = (self.ip(host), self.data(host), (1 + host % 3).to_string());
        let mut flags = vec!["--listen", &ip, "--cluster-listen", &ip, "--data", &data];
        let log_bytes = format!("--cluster-log-bytes={}", self.log_bytes);
        flags.extend(["--shards", &shards, "--spin=0s", &log_bytes]);
        flags.extend(self.flags.iter().map(String::as_str));
        self.servers[host] = Some(start(&flags));
    }

    pub fn kill(&mut self, host: usize) {
        self.servers[host] = None;
    }

    fn erase(&mut self, host: usize) {
        self.kill(host);
        std::fs::remove_dir_all(self.data(host)).expect("the test's own folder");
    }

    pub fn server(&self, host: usize) -> &Server {
        self.servers[host].as_ref().expect("it runs")
    }

    pub fn ask(&self, host: usize, words: &str) -> Finished {
        ask(&self.ip(host), words)
    }

    fn address(&self) -> String {
        (0..HOSTS).map(|host| self.ip(host)).collect::<Vec<_>>().join(",")
    }

    pub fn client(&self) -> Client {
        Client::new(&self.address(), &Options::default())
    }

    pub fn leader(&self) -> usize {
        let status = ask(&self.address(), "ls --json").well();
        let status: Value = serde_json::from_str(&status).expect("a document");
        let leads = |host: &usize| status["leader"] == format!("{}:7310", self.ip(*host));
        (0..HOSTS).find(leads).expect("a host leads")
    }

    /// Does something while a client with the usual options puts numbers. No put may fail, and each
    /// number must be stored once. `act` gets a function that waits for further puts.
    fn under_load(&mut self, act: impl FnOnce(&mut Self, &dyn Fn())) {
        let (client, ends, count) = (self.client(), AtomicBool::new(false), AtomicU64::new(0));
        let options = QueueOptions { dedup_ms: 600_000, ..QueueOptions::default() };
        let queue = client.declare("numbers", Some(options)).expect("declared");
        let (began, payload) = (Instant::now(), |number| format!("{number:01000}"));
        thread::scope(|scope| {
            let producer = scope.spawn(|| {
                while !ends.load(Relaxed) && began.elapsed() < 2 * PATIENCE {
                    let placed = client.put(queue, &[payload(count.load(Relaxed))]);
                    assert_eq!(placed.expect("the client continues").level, Level::Replicated);
                    count.fetch_add(1, Relaxed);
                }
            });
            let more = || {
                // Each wait is for progress, so that a slow host does not look like a stopped one.
                for enough in (count.load(Relaxed)..).step_by(50).skip(1).take(6) {
                    let has_more = || count.load(Relaxed) > enough || producer.is_finished();
                    until("puts continue", has_more);
                }
            };
            more();
            act(self, &more);
            more();
            ends.store(true, Relaxed);
        });
        // With one more put, a number that is stored twice is never the last message.
        let last = count.into_inner();
        client.put(queue, &[payload(last)]).expect("stored");
        // A partition may still move, which delivers messages again.
        let (wait, lease) = (Duration::from_millis(100), Duration::from_secs(10));
        let all = TakeOptions { messages_max: 500, wait, lease, ..TakeOptions::default() };
        let mut stored = BTreeMap::new();
        until("all numbers are delivered", || {
            let taken = client.take(queue, &all).expect("taken");
            stored.extend(taken.messages().map(|it| (it.sequence, it.record.payload.to_vec())));
            if !taken.is_empty() {
                client.ack(&taken, &[taken.all()]).or_else(Error::allow_late).expect("settled");
            }
            stored.len() as u64 > last
        });
        for (number, found) in (0..).zip(stored.values()) {
            assert!(found == payload(number).as_bytes(), "{number} is next");
        }
    }
}
