//! `ringway demo`: a plane in a process of its own, driven with real load for some seconds.
//!
//! The allowed CPUs are divided between the two, because each needs cores of its own. The plane
//! drains and ends when a pipe from this process closes, however this process ends.

use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use clap::Args;
use ringway_measure::load::{self, LoadError, Report, text};
use ringway_measure::runner::server::{Folder, Server};
use ringway_shards::machine::affinity;

use crate::failure::{Failure, Outcome};
use crate::signals;
use crate::text::several;
use crate::units::{CpuList, Span, count};

#[derive(Args)]
pub struct DemoArguments {
    /// How long to measure
    #[arg(long, value_name = "DURATION", default_value = "10s")]
    duration: Span,

    /// Messages of a request
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = count::<u32>)]
    batch: u32,

    /// Bytes of a message
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = count::<usize>)]
    size: usize,
}

/// Connections of each load thread.
const CONNECTIONS_PER_THREAD: usize = 8;
/// Messages in flight on a connection, and the requests that this may mean: enough to keep a shard
/// busy, few enough that a request does not queue for long.
const IN_FLIGHT: u32 = 1024;
const PIPELINE: std::ops::RangeInclusive<u32> = 4..=64;
/// How long the plane may take to start and to end on a slow host.
const PATIENCE: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Serves, drives, reports, and leaves nothing running.
pub fn run(arguments: &DemoArguments) -> Outcome {
    let interrupted = signals::interrupted()
        .map_err(|error| Failure::failed(format!("cannot catch signals: {error}"), "retry"))?;
    let (shard_cpus, load_cpus) = split_cpus()?;
    println!(
        "{} on CPU {shard_cpus}, {} on CPU {load_cpus}",
        several(shard_cpus.0.len() as u64, "shard"),
        several(load_cpus.0.len() as u64, "load thread"),
    );
    let plane = start(&shard_cpus)?;
    let report = drive(plane.address(), &load_cpus, arguments, &interrupted);
    let ended = stop(plane);
    let report = report?;
    print!("{}", text::render(&report));
    for warning in &report.warnings {
        println!("note: {warning}");
    }
    let status = ended?;
    if !status.success() {
        return Err(Failure::failed(
            format!("the plane ended with {status}"),
            "see its last lines",
        ));
    }
    println!(
        "Each request carried {}. Next: `make serve`, or `ringway serve` once it is installed, \
         serves queues on 127.0.0.1:7311; README.md shows the first one.",
        several(arguments.batch.into(), "message"),
    );
    if report.is_clean() {
        return Ok(());
    }
    Err(Failure::failed("something was refused or failed", "the report says what"))
}

/// One half for the shards, the other for the load; a single CPU has to do for both.
fn split_cpus() -> Result<(CpuList, CpuList), Failure> {
    let allowed = affinity::allowed_cpus()
        .map_err(|error| Failure::unable(format!("cannot ask for CPUs: {error}"), "mount /proc"))?;
    Ok(split(&affinity::order_for_shards(&allowed)))
}

fn split(cpus: &[usize]) -> (CpuList, CpuList) {
    let half = (cpus.len() / 2).max(1);
    let (shards, load) = cpus.split_at(half);
    let load = if load.is_empty() { shards } else { load };
    (CpuList(shards.to_vec()), CpuList(load.to_vec()))
}

fn drive(
    address: &str,
    cpus: &CpuList,
    arguments: &DemoArguments,
    interrupted: &AtomicBool,
) -> Result<Report, Failure> {
    let settings = load::Settings {
        address: address.to_owned(),
        duration: arguments.duration.0,
        batch: arguments.batch,
        size: arguments.size,
        pipeline: (IN_FLIGHT / arguments.batch.max(1)).clamp(*PIPELINE.start(), *PIPELINE.end()),
        connections: CONNECTIONS_PER_THREAD * cpus.0.len(),
        threads: cpus.0.len(),
        cpus: cpus.0.clone(),
        shard_aware: true,
        ..load::Settings::default()
    };
    load::run(&settings, interrupted).map_err(|error| match error {
        LoadError::Usage(sentence) => Failure::usage(sentence, "see `ringway demo --help`"),
        error => Failure::failed(error, "see what the plane said above"),
    })
}

/// Starts `ringway serve` as a child, which drains when the pipe to its stdin closes.
fn start(cpus: &CpuList) -> Result<Server, Failure> {
    let failed = |error: std::io::Error| {
        Failure::failed(format!("cannot start the plane: {error}"), "see the error")
    };
    let folder = Folder::new().map_err(failed)?;
    let shards = cpus.0.len().to_string();
    let child = Command::new(std::env::current_exe().map_err(failed)?)
        .args(["serve", "--listen", "127.0.0.1:0", "--until-stdin-ends"])
        .args(["--shards", &shards, "--cpus", &cpus.to_string(), "--port-file"])
        .arg(folder.port_file())
        .stdin(Stdio::piped())
        .spawn();
    let mut plane = Server::new(child.map_err(failed)?, folder);
    plane.wait(PATIENCE).map_err(|ended| match ended.map(|status| status.code()) {
        // The plane has written why.
        Some(Some(78)) => Failure::unable("the plane did not start", "see the line above"),
        Some(_) => Failure::failed("the plane did not start", "see the line above"),
        None => {
            Failure::failed("the plane does not start", "look at the host with `ringway doctor`")
        }
    })?;
    Ok(plane)
}

/// Asks for a drain and waits for the end.
fn stop(mut plane: Server) -> Result<ExitStatus, Failure> {
    drop(plane.child.stdin.take());
    let deadline = Instant::now() + PATIENCE;
    while Instant::now() < deadline {
        if let Ok(Some(status)) = plane.child.try_wait() {
            return Ok(status);
        }
        std::thread::sleep(LOOK_EVERY);
    }
    Err(Failure::failed("the plane does not end, and is killed", "this is a defect: report it"))
}

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn cpus_are_divided_and_one_has_to_do_for_both() {
        let shown = |cpus: &[usize]| {
            let (shards, load) = split(cpus);
            format!("{shards} | {load}")
        };
        assert_eq!(shown(&[0]), "0 | 0");
        assert_eq!(shown(&[0, 1]), "0 | 1");
        assert_eq!(shown(&[0, 1, 2]), "0 | 1-2");
        assert_eq!(shown(&[0, 2, 4, 6, 1, 3, 5, 7]), "0,2,4,6 | 1,3,5,7");
    }
}
