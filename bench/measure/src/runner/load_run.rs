//! Runs the load generator against a server that was started for one measurement.

use std::fmt;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use super::bare::of_latency;
use super::division::{Division, HostCpus};
use super::figure::{Failure, Figure, Figures};
use super::server::Server;
use super::subject::Bench;
use crate::load::settings::{Settings, read};
use crate::load::{self, Report};
use ringway_shards::machine::affinity::format_cpu_list;

/// How one load is put on a server.
#[derive(Clone, Copy, Debug)]
pub struct LoadRun {
    /// `put`, `take`, `put-take` or `echo`.
    pub op: &'static str,
    /// Payload of a message, bytes.
    pub message_bytes: u32,
    /// Messages in one request.
    pub batch: u32,
    /// Requests in flight on one connection.
    pub pipeline: u32,
    /// Connections.
    pub connections: u32,
    /// `poll` or `block`.
    pub wait: &'static str,
    /// Flags of `ringway load` beyond these.
    pub load_flags: &'static [&'static str],
    /// Shards of the server.
    pub shards: u32,
}

impl LoadRun {
    /// Payload of a message where nothing else is said, bytes.
    pub const MESSAGE_BYTES: u32 = 100;

    /// One message a request on one connection, one at a time, polling. Other loads are written as
    /// their differences from this one.
    pub const ROUND_TRIP: Self = Self {
        op: "put",
        message_bytes: Self::MESSAGE_BYTES,
        batch: 1,
        pipeline: 1,
        connections: 1,
        wait: "poll",
        load_flags: &[],
        shards: 1,
    };

    /// Starts a server of its own, loads it, and stops it.
    ///
    /// # Errors
    /// When one of the programs does not run, or something was refused or failed.
    pub fn run(&self, bench: &Bench) -> Result<Figures, Failure> {
        let (shards, cpu) = (self.shards.to_string(), bench.cpus.server.to_string());
        let flags = ["--shards", &shards, "--cpus", &cpu].map(str::to_owned);
        let server = Server::start(&bench.program, &flags)?;
        self.drive(bench, std::slice::from_ref(&server), |settings| settings)
    }

    /// Loads the first of `servers`, and counts the CPU time of all. `change` may adjust the
    /// settings.
    ///
    /// # Errors
    /// When the load does not run, or something was refused or failed.
    pub fn drive(
        &self,
        bench: &Bench,
        servers: &[Server],
        change: impl FnOnce(Settings) -> Settings,
    ) -> Result<Figures, Failure> {
        let failed = |told: &dyn fmt::Display| Failure::Failed(format!("ringway load: {told}"));
        let flags = [&["--op", self.op, "--wait", self.wait][..], self.load_flags].concat();
        let settings = change(Settings {
            address: servers[0].address().to_owned(),
            server_processes: servers.iter().map(Server::id).collect(),
            size: self.message_bytes as usize,
            batch: self.batch,
            pipeline: self.pipeline,
            connections: self.connections as usize,
            cpus: vec![bench.cpus.client],
            duration: bench.duration,
            ..read(&flags).map_err(|error| failed(&error))?
        });
        figures(&run_long_enough(settings)?).map_err(|told| failed(&told))
    }
}

/// Runs a load. On a busy host a short one can end before any message is done, and is repeated with
/// more time then.
///
/// # Errors
/// When the load does not run.
pub fn run_long_enough(mut settings: Settings) -> Result<Report, Failure> {
    loop {
        let report = load::run(&settings, &AtomicBool::new(false))
            .map_err(|error| Failure::Failed(format!("ringway load: {error}")))?;
        if report.messages > 0 || !report.is_clean() || settings.duration >= TIME {
            return Ok(report);
        }
        settings.duration *= 4;
    }
}

/// Returns the figures of a load.
///
/// # Errors
/// When a request was refused or has failed.
pub fn figures(report: &Report) -> Result<Figures, String> {
    if !report.is_clean() {
        let told = report.refusals.iter().map(|refused| &refused.sentence).chain(&report.errors);
        let told = told.cloned().collect::<Vec<_>>().join("; ");
        return Err(format!("{} refused, {} failed: {told}", report.refused, report.failed));
    }
    Ok(of_latency(report.latency_ns)
        .with(Figure::MessagesPerSecond, Some(report.messages_per_second))
        .with(Figure::BytesPerSecond, Some(report.bytes_per_second))
        .with_server_cpu(report.server_cpu_ns_per_message))
}

/// Connections for each shard.
const CONNECTIONS_PER_SHARD: usize = 50;
/// How long a load of [`load_shards`] takes.
const TIME: Duration = Duration::from_secs(5);

/// Returns the numbers of shards that leave at least one CPU of this host to the load.
pub fn numbers_of_shards() -> impl Iterator<Item = usize> {
    let host = HostCpus::read().unwrap_or_else(|_| HostCpus::new(1, 1, None));
    host.steps(None).into_iter().filter(move |shards| *shards == 1 || *shards < host.usable())
}

/// Starts a server with so many shards and loads it. Each shard has a CPU of its own, and the load
/// has others. Like other clients, the load sends each request to the shard that runs the queue.
/// Under full load shards do not spin, so that their CPU time is that of their work.
///
/// # Errors
/// When one of the programs does not run.
pub fn load_shards(
    bench: &Bench,
    shards: usize,
    flags: &[&str],
    rate: Option<f64>,
) -> Result<Report, Failure> {
    let Division { server: of_server, load: of_load, .. } = HostCpus::read()?.divide(shards, &[]);
    let (count, cpus) = (shards.to_string(), format_cpu_list(&of_server));
    let mut serve = vec!["--shards", &count, "--cpus", &cpus, "--shard-ports", "0"];
    if rate.is_none() {
        serve.extend(["--spin", "0us"]);
    }
    let serve: Vec<_> = serve.into_iter().map(str::to_owned).collect();
    let server = Server::start(&bench.program, &serve)?;
    let failed = |told: String| Failure::Failed(format!("ringway load: {told}"));
    let asked: Settings = read(flags).map_err(|error| failed(error.to_string()))?;
    let settings = Settings {
        address: server.address().to_owned(),
        warmup: if bench.is_quick { bench.duration } else { asked.warmup },
        connections: CONNECTIONS_PER_SHARD * shards,
        duration: if bench.is_quick { bench.duration } else { TIME },
        threads: of_load.len(),
        cpus: of_load,
        rate,
        shard_aware: true,
        server_processes: vec![server.id()],
        ..asked
    };
    run_long_enough(settings)
}
