//! Runs the load generator against a server that was started for one measurement.

use std::fmt;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use super::bare::of_latency;
use super::figure::{Failure, Figure, Figures};
use super::server::Server;
use super::subject::Bench;
use crate::load::settings::{Settings, read};
use crate::load::{self, Report};

/// A load that has no message within this time is not repeated.
const TIME: Duration = Duration::from_secs(5);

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
