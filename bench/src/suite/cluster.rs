//! A cluster of three hosts on this machine, which share its CPUs and its disk with the load.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use ringway_client::{Client, Options, QueueOptions};
use ringway_measure::floors::ClientWait::Blocking;
use ringway_measure::floors::Latency;
use ringway_measure::floors::disk::replicated_echo;
use ringway_measure::floors::epoll::ServerWait::Sleeping;
use ringway_measure::load::timeline::Latencies;
use ringway_measure::runner::bare::{EpollEcho, of_latency};
use ringway_measure::runner::figure::{Failure, Figure, Figures};
use ringway_measure::runner::load_run::LoadRun;
use ringway_measure::runner::process::{Thread, cpu_percent, threads, threads_cpu_ns};
use ringway_measure::runner::server::{Folder, Server};
use ringway_measure::runner::subject::{Bench, Subject};
use serde_json::Value;

use super::failed;
use super::peers::host::Port;
use super::server::{
    BATCHES, IN_A_WRITE, PAYLOAD, drive, fill_log_files, wait_for_log_files, writes,
};

const HOSTS: usize = 3;
/// Leaders that are killed.
const KILLS: u32 = 9;
/// Longer than a quiet host waits before it frees files.
const SETTLING: Duration = Duration::from_secs(30);
/// The names of the threads that write to other hosts begin so.
const SENDERS: [&str; 4] = ["cluster", "group", "log-sends", "handoffs"];

/// The running hosts. The first one leads at first, and listens on 127.0.0.1.
pub(super) struct Cluster<'a> {
    bench: &'a Bench,
    /// Of each host.
    shards: usize,
    /// Dropped before their folders.
    pub servers: Vec<Server>,
    /// The folder of each host, and its address for the others.
    hosts: Vec<(Folder, String)>,
    /// The ports of all hosts, at which a killed one starts again.
    ports: Vec<Port>,
}

impl<'a> Cluster<'a> {
    pub fn start(bench: &'a Bench) -> Result<Self, Failure> {
        Self::with_shards(bench, 1)
    }

    fn with_shards(bench: &'a Bench, shards: usize) -> Result<Self, Failure> {
        let (servers, hosts, ports) = Default::default();
        let mut cluster = Self { bench, shards, servers, hosts, ports };
        (0..HOSTS).try_for_each(|_| cluster.add_host())?;
        cluster.servers.iter().try_for_each(|server| wait_for_log_files(bench, server))?;
        Ok(cluster)
    }

    fn add_host(&mut self) -> Result<(), Failure> {
        let host = self.hosts.len();
        let ports = [Port::reserve()?, Port::reserve()?];
        let [for_hosts, for_clients] =
            ports.each_ref().map(|port| format!("127.0.0.{}:{}", host + 1, port.number));
        self.ports.extend(ports);
        self.hosts.push((Folder::on_disk(self.bench)?, for_hosts));
        self.servers.push(self.serve(host, &for_clients)?);
        let join = ["join", &self.hosts[0].1];
        self.ask(host, if host == 0 { &["init"] } else { &join }).map(drop)
    }

    /// Starts a cluster with so many Raft groups.
    fn with_groups(bench: &'a Bench, groups: u8) -> Result<Self, Failure> {
        let cluster = Self::start(bench)?;
        if groups > 1 {
            cluster.ask(0, &["split", &groups.to_string()])?;
            cluster.ask(0, &["balance"])?;
            cluster.servers.iter().try_for_each(|server| wait_for_log_files(bench, server))?;
        }
        Ok(cluster)
    }

    /// The shards of all hosts share the CPU of servers. Other threads may use every CPU.
    fn serve(&self, host: usize, address: &str) -> Result<Server, Failure> {
        let (folder, for_hosts) = &self.hosts[host];
        let (cpu, data) = (self.bench.cpus.server.to_string(), folder.data().display().to_string());
        let shards = self.shards.to_string();
        let mut flags = vec!["--shards", &shards, "--cpus", &cpu, "--data", &data, "--spin", "0us"];
        flags.extend(["--cluster-listen", for_hosts]);
        flags.extend(self.bench.is_quick.then_some("--cluster-log-bytes=1048576"));
        Server::start_at(address, &self.bench.program, &flags)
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

/// Puts in batches, for long enough to include checkpoints. The load sleeps while it waits, since
/// the hosts need its CPU.
pub(super) fn batches(bench: &Bench) -> Result<Figures, Failure> {
    let (cluster, run) = (Cluster::start(bench)?, LoadRun { wait: "block", ..BATCHES });
    // Three hosts on one disk need longer than one.
    (0..2).try_for_each(|_| fill_log_files(bench, &cluster.servers, run))?;
    drive(&Bench { duration: 3 * bench.duration, ..bench.clone() }, &cluster.servers, run)
}

/// Puts in batches. The ratio is the CPU time of the leader's node against that of its shards. With
/// several shards, the node has further threads for sending, which count only if `WITH_SENDERS`.
pub(super) fn node<const SHARDS: usize, const WITH_SENDERS: bool>(
    bench: &Bench,
) -> Result<Figures, Failure> {
    let load_flags = &["--queues", "4", "--shard-aware"];
    let run = LoadRun { wait: "block", load_flags, ..BATCHES };
    let cluster = Cluster::with_shards(bench, SHARDS)?;
    fill_log_files(bench, &cluster.servers, run)?;
    let times = || {
        let of = |prefix| threads_cpu_ns(cluster.servers[0].id(), prefix).map(|ns| ns as f64);
        let senders = if WITH_SENDERS { of("log-sends")? } else { 0.0 };
        Ok::<_, Failure>((of("cluster")? + senders, of("shard")?))
    };
    let (before, figures, after) = (times()?, drive(bench, &cluster.servers, run)?, times()?);
    Ok(figures.with(Figure::Ratio, Some((after.0 - before.0) / (after.1 - before.1))))
}

/// Puts into 48 queues on 12 connections, each with `PIPELINE` batches of `BATCH` in flight. The
/// ratio is the CPU time of the busiest other thread against that of the shards of all hosts.
pub(super) fn groups<const GROUPS: u8, const BATCH: u32, const PIPELINE: u32>(
    bench: &Bench,
) -> Result<Figures, Failure> {
    let load_flags = &["--queues", "48", "--shard-aware"];
    let run = LoadRun { wait: "block", load_flags, connections: 12, ..BATCHES };
    let run =
        if bench.is_quick { run } else { LoadRun { batch: BATCH, pipeline: PIPELINE, ..run } };
    let cluster = Cluster::with_groups(bench, GROUPS)?;
    fill_log_files(bench, &cluster.servers, run)?;
    let look = || cluster.servers.iter().map(|it| threads(it.id())).collect::<Result<Vec<_>, _>>();
    let (before, figures, after) = (look()?, drive(bench, &cluster.servers, run)?, look()?);
    let (mut shards_ns, mut busiest_ns, mut sent) = (0, 0, [0; HOSTS]);
    for (host, threads) in after.into_iter().enumerate() {
        for (path, Thread { name, cpu_ns, output_bytes }) in threads {
            let before = before[host].get(&path).cloned().unwrap_or_default();
            let used_ns = cpu_ns.saturating_sub(before.cpu_ns);
            if name.starts_with("shard") {
                shards_ns += used_ns;
            } else {
                busiest_ns = busiest_ns.max(used_ns);
            }
            if SENDERS.iter().any(|prefix| name.starts_with(prefix)) {
                sent[host] += output_bytes.saturating_sub(before.output_bytes);
            }
        }
    }
    let share = sent.iter().max().map(|most| *most as f64 / sent.iter().sum::<u64>() as f64);
    let figures = figures.with(Figure::Ratio, Some(busiest_ns as f64 / shards_ns as f64));
    Ok(figures.with(Figure::SentShare, share.filter(|it| it.is_finite())))
}

/// The CPU time of one host that has had no clients for a minute.
pub(super) fn idle<const GROUPS: u8>(bench: &Bench) -> Result<Figures, Failure> {
    let cluster = Cluster::with_groups(bench, GROUPS)?;
    thread::sleep(if bench.is_quick { Duration::ZERO } else { 2 * SETTLING });
    let percent = cpu_percent(cluster.servers[0].id(), 10 * bench.duration)?;
    Ok(Figures::default().with(Figure::CpuPercent, Some(percent)))
}

/// Three hosts get a backlog in many queues, are split, and grow to six. The ratio is that of the
/// largest directory to the bytes of the backlog, when no more files are freed.
pub(super) fn share_of_six(bench: &Bench) -> Result<Figures, Failure> {
    let (mut cluster, batch) = (Cluster::start(bench)?, [[0_u8; 1_000]; 500]);
    let (queues, pause) = if bench.is_quick { (2, Duration::ZERO) } else { (2_000, SETTLING) };
    let client = Client::new(cluster.servers[0].address(), &Options::default());
    for name in (0..queues).map(|number| format!("backlog{number}")) {
        client.declare(&name, None).and_then(|queue| client.put(queue, &batch)).map_err(failed)?;
    }
    let groups = if bench.is_quick { "2" } else { "12" };
    cluster.ask(0, &["split", groups, "--replicas=3", "--move-rate=1GiB"])?;
    (0..HOSTS).try_for_each(|_| cluster.add_host())?;
    let bytes_of = |(folder, _): &(Folder, String)| {
        // It counts a file with several links once. The reserves do not grow with the backlog.
        let flags = ["-sB1", "--exclude=reserve*"];
        let printed = Command::new("du").args(flags).arg(folder.data()).output()?.stdout;
        let bytes = String::from_utf8_lossy(&printed).split('\t').next().map(str::parse::<f64>);
        bytes.and_then(Result::ok).ok_or_else(|| Failure::Failed("du prints no number".into()))
    };
    let mut largest = f64::MAX;
    loop {
        let now =
            cluster.hosts.iter().try_fold(0.0, |most, it| bytes_of(it).map(|it| it.max(most)))?;
        if now > 0.99 * std::mem::replace(&mut largest, now) {
            let share = now / (queues * batch.as_flattened().len()) as f64;
            return Ok(Figures::default().with(Figure::Ratio, Some(share)));
        }
        thread::sleep(pause);
    }
}

/// One put at a time.
pub(super) fn round_trip(bench: &Bench) -> Result<Figures, Failure> {
    drive(bench, &Cluster::start(bench)?.servers, LoadRun { wait: "block", ..LoadRun::ROUND_TRIP })
}

/// The time from `kill -9` of the leader until a client with the usual options has the next
/// acknowledgement. A split cluster gets a put for each of many queues, since some groups go on.
pub(super) fn failover<const GROUPS: u8>(bench: &Bench) -> Result<Figures, Failure> {
    let (mut cluster, mut times) =
        (Cluster::with_groups(bench, GROUPS)?, Latencies::<3>::default());
    let addresses: Vec<_> = cluster.servers.iter().map(|it| it.address().to_owned()).collect();
    let client = Client::connect(&addresses.join(","), &Options::default()).map_err(failed)?;
    let options = QueueOptions { dedup_ms: 60_000, ..QueueOptions::default() };
    let declare = |number| client.declare(&format!("jobs{number}"), Some(options)).map_err(failed);
    let queues = (0..2 * GROUPS - 1).map(declare).collect::<Result<Vec<_>, _>>()?;
    let put = |text| queues.iter().try_for_each(|it| client.put(*it, &[text]).map(drop));
    let mut leader = 0;
    for _ in 0..if bench.is_quick { 1 } else { KILLS } {
        put("before").map_err(failed)?;
        let began = Instant::now();
        drop(cluster.servers.remove(leader));
        put("after").map_err(failed)?;
        times.record(began.elapsed().as_nanos() as u64, 1);
        cluster.servers.insert(leader, cluster.serve(leader, &addresses[leader])?);
        leader = cluster.ask(leader, &[if GROUPS > 1 { "balance" } else { "ls" }])?;
    }
    Ok(of_latency(Latency::of(&times.0)))
}

/// A synced write of one message, and a round trip between two threads that sleep.
pub(super) fn sync_and_round_trip(bench: &Bench) -> Result<Figures, Failure> {
    let both = [writes(bench, 1)?, EpollEcho(Sleeping, Blocking).measure(bench)?];
    Ok(Figures::default().with(Figure::P50Ns, both.iter().map(|it| it.get(Figure::P50Ns)).sum()))
}

/// The least that three hosts on one disk can do for one replicated message.
pub(super) fn echo(bench: &Bench) -> Result<Figures, Failure> {
    let folder = Folder::on_disk(bench)?;
    Ok(of_latency(replicated_echo(&folder.data(), bench.cpus, PAYLOAD.len(), bench.duration)?))
}

/// One of three threads that each write and sync batches.
pub(super) fn three_writers(bench: &Bench) -> Result<Figures, Failure> {
    thread::scope(|scope| {
        let others = [(); HOSTS - 1].map(|()| scope.spawn(|| writes(bench, IN_A_WRITE)));
        let figures = writes(bench, IN_A_WRITE);
        others.into_iter().try_for_each(|it| it.join().expect("it does not panic").map(drop))?;
        figures
    })
}
