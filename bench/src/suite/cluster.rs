//! A cluster of three hosts on this machine, which share its CPUs and its disk with the load.

use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use ringway_client::{Client, Options, QueueOptions};
use ringway_measure::floors::ClientWait::Blocking;
use ringway_measure::floors::epoll::ServerWait::Sleeping;
use ringway_measure::floors::latency::Recorder;
use ringway_measure::runner::bare::{EpollEcho, of_latency};
use ringway_measure::runner::figure::{Failure, Figure, Figures};
use ringway_measure::runner::load_run::LoadRun;
use ringway_measure::runner::process::{cpu_ns, resident_bytes};
use ringway_measure::runner::server::{Folder, Server};
use ringway_measure::runner::subject::{Bench, Subject};
use serde_json::Value;

use super::clients::failed;
use super::peers::host::free_port;
use super::stored;

const HOSTS: usize = 3;
/// Leaders that are killed: enough for a 99th percentile.
const KILLS: u32 = 100;
/// A load after which the hosts use their log files again.
const FIRST_FILES: Duration = Duration::from_secs(10);
/// After this time the hosts have created their next log files.
const SETTLES: Duration = Duration::from_secs(1);

/// The first host leads at first.
struct Cluster<'a> {
    bench: &'a Bench,
    // Dropped before their folders.
    servers: Vec<Server>,
    /// The folder of each host, and its address for the others.
    hosts: Vec<(Folder, String)>,
}

impl<'a> Cluster<'a> {
    /// In memory, a leader has only one follower, whose round trips are measured.
    fn start(bench: &'a Bench, in_memory: bool) -> Result<Self, Failure> {
        let mut cluster = Self { bench, servers: Vec::new(), hosts: Vec::new() };
        for host in 0..if in_memory { 2 } else { HOSTS } {
            let folder = if in_memory {
                Folder::within(Path::new("/dev/shm"))?
            } else {
                Folder::on_disk(bench)?
            };
            cluster.hosts.push((folder, format!("127.0.0.{}:{}", host + 2, free_port()?)));
            cluster.servers.push(cluster.serve(host, &format!("127.0.0.{}:0", host + 2))?);
            let join = ["join", &cluster.hosts[0].1];
            cluster.ask(host, if host == 0 { &["init"] } else { &join })?;
        }
        cluster.settle();
        Ok(cluster)
    }

    fn serve(&self, host: usize, address: &str) -> Result<Server, Failure> {
        let (folder, for_hosts) = &self.hosts[host];
        let mut flags = LoadRun::ROUND_TRIP.serve_arguments(self.bench, Some(folder));
        flags.extend(
            ["--spin", "0us", "--shard-ports", "0", "--cluster-listen", for_hosts]
                .map(String::from),
        );
        flags.extend(self.bench.is_quick.then(|| "--cluster-log-bytes=1048576".to_owned()));
        Server::start_at(address, &self.bench.program, &flags)
    }

    fn balance(&self) -> Result<(), Failure> {
        self.ask(0, &["balance"]).map(|_| self.settle())
    }

    fn settle(&self) {
        thread::sleep(if self.bench.is_quick { Duration::ZERO } else { SETTLES });
    }

    /// Runs `ringway cluster` on a host. Returns the host that leads.
    fn ask(&self, host: usize, words: &[&str]) -> Result<usize, Failure> {
        let mut command = Command::new(&self.bench.program);
        command.args(["cluster", "--json", "--address", self.servers[host].address()]);
        let status: Value =
            serde_json::from_slice(&command.args(words).output()?.stdout).unwrap_or_default();
        let leader = self.hosts.iter().position(|(_, address)| status["leader"] == **address);
        leader.ok_or_else(|| Failure::Failed(format!("ringway cluster {words:?}: {status}")))
    }
}

/// A load on a cluster.
#[derive(Debug)]
pub(super) struct Replicated {
    pub run: LoadRun,
    /// Whether there are two hosts whose data directories are in memory, so that a sync costs
    /// nothing.
    pub in_memory: bool,
    /// The host whose CPU time counts: 0 for the leader.
    pub watched: usize,
    /// Whether all hosts lead partitions.
    pub is_balanced: bool,
}

impl Subject for Replicated {
    fn measure(&self, bench: &Bench) -> Result<Figures, Failure> {
        let cluster = Cluster::start(bench, self.in_memory && !bench.is_quick)?;
        if self.is_balanced {
            cluster.balance()?;
        }
        let (leader, time) = (cluster.servers[0].address(), self.time(bench));
        if self.fills_files(bench) {
            self.run.drive(bench, leader, FIRST_FILES, None)?;
        }
        let (watched, began) = (cluster.servers[self.watched].id(), Instant::now());
        let (before_ns, commits_before) = (process_ns(watched)?, commits(leader)?);
        let figures = self.run.drive(bench, leader, time, None)?;
        let ns_per_second = (process_ns(watched)? - before_ns) / began.elapsed().as_secs_f64();
        let rate = figures.get(Figure::MessagesPerSecond);
        let (seconds, count) = commits(leader)?;
        let commit_ns = 1e9 * (seconds - commits_before.0) / (count - commits_before.1);
        let figures = figures.with(Figure::NsPerMessage, Some(commit_ns));
        Ok(figures.with_server_cpu(rate.map(|rate| ns_per_second / rate)))
    }

    fn time_needed(&self, bench: &Bench) -> Duration {
        self.time(bench) + FIRST_FILES * u32::from(self.fills_files(bench))
    }

    fn name(&self) -> String {
        if self.watched == 0 { "the only leader" } else { "a follower" }.to_owned()
    }
}

impl Replicated {
    fn fills_files(&self, bench: &Bench) -> bool {
        self.run.batch > 1 && !bench.is_quick
    }

    /// Long enough to include checkpoints.
    fn time(&self, bench: &Bench) -> Duration {
        bench.duration * if self.fills_files(bench) { 3 } else { 1 }
    }
}

/// The seconds that all proposals of the leader took until a majority had stored them, and their
/// number, from its metrics.
fn commits(leader: &str) -> Result<(f64, f64), Failure> {
    let (mut socket, mut page) = (TcpStream::connect(leader)?, String::new());
    let request = format!("GET /metrics HTTP/1.1\r\nHost: {leader}\r\nConnection: close\r\n\r\n");
    socket.write_all(request.as_bytes())?;
    socket.read_to_string(&mut page)?;
    let value = |name: &str| {
        let line = page.lines().find(|line| line.starts_with(name));
        let value = line.and_then(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        value.ok_or_else(|| Failure::Failed(format!("the leader has no metric {name}")))
    };
    let seconds = value("ringway_sync_duration_seconds_sum")?;
    Ok((seconds, value("ringway_sync_duration_seconds_count")?))
}

/// The CPU time of a process in steps of 10 ms, with that of threads which have ended: a follower
/// replaces its shards from time to time.
fn process_ns(process: u32) -> Result<f64, Failure> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat"))?;
    let times = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11).take(2);
    Ok(times.filter_map(|ticks| ticks.parse::<f64>().ok()).sum::<f64>() * 1e7)
}

/// The time from `kill -9` of the leader until a client with the usual options has the next
/// acknowledgement.
pub(super) fn failover(bench: &Bench) -> Result<Figures, Failure> {
    let (mut cluster, mut times) = (Cluster::start(bench, false)?, Recorder::default());
    let addresses: Vec<_> = cluster.servers.iter().map(|it| it.address().to_owned()).collect();
    let client = Client::connect(&addresses.join(","), &Options::default()).map_err(failed)?;
    let options = QueueOptions { dedup_ms: 60_000, ..QueueOptions::default() };
    let (queue, mut leader) = (client.declare("jobs", Some(options)).map_err(failed)?, 0);
    for _ in 0..if bench.is_quick { 1 } else { KILLS } {
        client.put(queue, &["before"]).map_err(failed)?;
        let began = Instant::now();
        drop(cluster.servers.remove(leader));
        client.put(queue, &["after"]).map_err(failed)?;
        times.record(began.elapsed());
        cluster.servers.insert(leader, cluster.serve(leader, &addresses[leader])?);
        leader = cluster.ask(leader, &["ls"])?;
    }
    Ok(of_latency(times.latency()))
}

/// The time from `kill -9` of each host of a balanced cluster in turn until a client has the next
/// acknowledgement of each partition.
pub(super) fn balanced_failover(bench: &Bench) -> Result<Figures, Failure> {
    let (mut cluster, mut times) = (Cluster::start(bench, false)?, Recorder::default());
    let addresses: Vec<_> = cluster.servers.iter().map(|it| it.address().to_owned()).collect();
    let client = Client::connect(&addresses.join(","), &Options::default()).map_err(failed)?;
    let (options, mut queues) =
        (QueueOptions { dedup_ms: 60_000, ..Default::default() }, HashMap::new());
    for number in 0..200 {
        let queue = client.declare(&format!("jobs-{number}"), Some(options)).map_err(failed)?;
        queues.insert(queue.partition(), queue);
    }
    let put = || queues.values().try_for_each(|it| client.put(*it, &["job"]).map(drop));
    for host in (0..HOSTS).cycle().take(if bench.is_quick { 1 } else { KILLS as usize }) {
        cluster.balance()?;
        put().map_err(failed)?;
        let began = Instant::now();
        drop(cluster.servers.remove(host));
        put().map_err(failed)?;
        times.record(began.elapsed());
        cluster.servers.insert(host, cluster.serve(host, &addresses[host])?);
        cluster.ask(host, &["ls"])?;
    }
    Ok(of_latency(times.latency()))
}

/// What the leader of an idle cluster uses.
pub(super) fn idle(bench: &Bench) -> Result<Figures, Failure> {
    let cluster = Cluster::start(bench, false)?;
    let leader = cluster.servers[0].id();
    let (before_ns, time) = (cpu_ns(leader)?, bench.open_loop);
    thread::sleep(time);
    let share = cpu_ns(leader)?.saturating_sub(before_ns) as f64 / time.as_nanos() as f64;
    let resident = resident_bytes(leader)? as f64;
    Ok(Figures::from([(Figure::CpuPercent, 100.0 * share), (Figure::ResidentBytes, resident)]))
}

/// A synced write of one message, and a round trip between two threads that sleep.
pub(super) fn sync_and_round_trip(bench: &Bench) -> Result<Figures, Failure> {
    let both = [stored::writes(bench, 1)?, EpollEcho(Sleeping, Blocking).measure(bench)?];
    Ok(Figures::default().with(Figure::P50Ns, both.iter().map(|it| it.get(Figure::P50Ns)).sum()))
}

/// One of three threads that each write and sync so many messages at a time.
pub(super) fn three_writers(bench: &Bench, messages: usize) -> Result<Figures, Failure> {
    thread::scope(|scope| {
        let others = [(); HOSTS - 1].map(|()| scope.spawn(|| stored::writes(bench, messages)));
        let figures = stored::writes(bench, messages);
        others.into_iter().try_for_each(|it| it.join().expect("it does not panic").map(drop))?;
        figures
    })
}
