//! `ringway demo`: a server in a process of its own, driven with real load for some seconds.
//!
//! The allowed CPUs are divided between the two, because each needs cores of its own. The server
//! ends when a pipe from this process closes, however this process ends.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use ringway_measure::driver::Driver;
use ringway_measure::floors::CpuPair;
use ringway_measure::floors::epoll::pipelined_echo;
use ringway_measure::load::settings::WaitMode;
use ringway_measure::load::{self, LoadError, Report, text};
use ringway_measure::runner::division::{Division, HostCpus};
use ringway_measure::runner::server::{Folder, Server, ringway};
use ringway_measure::scenario::fit::pipeline_for;
use ringway_protocol::limits::SHARDS_MAX;
use ringway_protocol::record::RECORD_HEADER_BYTES;
use ringway_shards::machine::affinity::format_cpu_list;

use crate::failure::{Failure, Outcome};
use crate::output::print_line;
use crate::signals;
use crate::text::several;
use crate::units::{Size, Span, count};

#[derive(Args)]
pub struct DemoArguments {
    /// How long to measure
    #[arg(long, value_name = "DURATION", default_value = "10s")]
    duration: Span,

    /// Messages of a request
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = count::<u32>)]
    batch: u32,

    /// Bytes of a message, like 100 or 1KiB
    #[arg(long, value_name = "SIZE", default_value = "100")]
    size: Size,

    /// How the server does its I/O: auto, io_uring or epoll
    #[arg(long, env = "RINGWAY_DRIVER", default_value = "auto", value_parser = crate::tune::driver)]
    driver: String,
}

/// The rate for which Ringway is designed, in millions of operations a second.
const TARGET_MILLIONS: f64 = 10.0;
/// Variables that adapt a server to its host, beside its driver. They name no file and no address.
const INHERITED: [&str; 5] = [
    "RINGWAY_RECEIVE",
    "RINGWAY_SPIN",
    "RINGWAY_MEMORY",
    "RINGWAY_GREETING_TIMEOUT",
    "RINGWAY_LOG",
];
/// Connections of each load thread.
const CONNECTIONS_PER_THREAD: usize = 8;
/// How long the bare socket is measured, and its bytes in flight, which have to fit its buffers.
const ECHO_DURATION: Duration = Duration::from_secs(2);
const ECHO_WINDOW_BYTES_MAX: usize = 64 << 10;
/// How long the server may take to start and to end on a slow host.
const PATIENCE: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Serves, drives, reports, and leaves nothing running.
pub fn run(arguments: &DemoArguments) -> Outcome {
    let interrupted = signals::interrupted_or_hung_up()
        .map_err(|error| Failure::failed(format!("cannot catch signals: {error}"), "retry"))?;
    let host = HostCpus::read()
        .map_err(|error| Failure::unable(format!("cannot ask for CPUs: {error}"), "mount /proc"))?;
    let cpus = divide(&host);
    let settings = settings(&cpus, arguments);
    settings.check().map_err(|why| Failure::usage(why, "see `ringway demo --help`"))?;
    print_line(format_args!(
        "{} on CPU {}, {} on CPU {}",
        several(cpus.shards as u64, "shard"),
        format_cpu_list(&cpus.server),
        several(cpus.load.len() as u64, "load thread"),
        format_cpu_list(&cpus.load),
    ))?;
    let plane = start(&cpus, &arguments.driver)?;
    let driver = Driver::of_server(&plane);
    let report =
        drive(&load::Settings { address: plane.address().to_owned(), ..settings }, &interrupted);
    let ended = stop(plane);
    let report = report?;
    print_line(format_args!("\n{}driver: {driver}", text::render(&report)))?;
    let of_shard = report.messages_per_second / cpus.shards as f64;
    print_line(format_args!("each shard: {:.2} million operations a second", of_shard / 1e6))?;
    if !interrupted.load(Ordering::Relaxed) {
        print_line(format_args!("a bare socket: {}", against_socket(of_shard, &cpus, arguments)))?;
    }
    print_line(format_args!(
        "target: {}, with {}, {} a request, in memory, over loopback",
        against_target(report.messages_per_second),
        several(cpus.shards as u64, "shard"),
        several(arguments.batch.into(), "message"),
    ))?;
    if let Some(shards) = shards_for_target(of_shard).filter(|shards| *shards > cpus.shards) {
        print_line(format_args!(
            "calculated, not measured: {shards} shards of this speed reach the target, if each has \
             a core of its own and the load has further ones"
        ))?;
    }
    for warning in &report.warnings {
        print_line(format_args!("note: {warning}"))?;
    }
    let status = ended?;
    if !status.success() {
        return Err(Failure::failed(
            format!("the server ended with {status}"),
            "see its last lines",
        ));
    }
    print_line(
        "\nNext: `make serve`, or `ringway serve` once it is installed, serves queues on \
         127.0.0.1:7311; README.md shows the first one. `ringway tune` finds the number of shards.",
    )?;
    if report.is_clean() {
        return Ok(());
    }
    Err(Failure::failed("something was refused or failed", "the report says what"))
}

/// One half of the cores for the shards, the other for the load; a single one has to do for both.
fn divide(host: &HostCpus) -> Division {
    host.divide((host.cores().min(host.usable()) / 2).clamp(1, SHARDS_MAX), &[])
}

/// Measures how many such messages one CPU can echo, without frames, queues or leases.
fn against_socket(of_shard: f64, cpus: &Division, arguments: &DemoArguments) -> String {
    let pair = CpuPair { server: cpus.server[0], client: cpus.load[0] };
    let message_bytes = RECORD_HEADER_BYTES + arguments.size.0 as usize;
    let in_flight = (pipeline_for(arguments.batch) * arguments.batch) as usize;
    let window_bytes = ECHO_WINDOW_BYTES_MAX.min(in_flight * message_bytes);
    let duration = arguments.duration.0.min(ECHO_DURATION);
    match pipelined_echo(pair, CONNECTIONS_PER_THREAD, window_bytes, duration) {
        Ok(echoed) => {
            let messages = echoed.per_second() / message_bytes as f64;
            format!(
                "one CPU echoes {:.2} million such messages a second; a shard reaches {:.0} % of \
                 that",
                messages / 1e6,
                100.0 * of_shard / messages,
            )
        }
        Err(error) => format!("not measured: {error}"),
    }
}

/// Returns how many shards of this speed reach the target, unless no server has so many.
fn shards_for_target(of_shard: f64) -> Option<usize> {
    Some((TARGET_MILLIONS * 1e6 / of_shard).ceil() as usize).filter(|shards| *shards <= SHARDS_MAX)
}

/// The percentage is rounded down, so that 100 % means that the target was reached.
fn against_target(per_second: f64) -> String {
    let percent = (100.0 * per_second / (TARGET_MILLIONS * 1e6)).floor();
    let verdict = if percent < 100.0 { "not reached" } else { "reached" };
    format!("{verdict}, {percent} % of {TARGET_MILLIONS} million operations a second")
}

fn settings(cpus: &Division, arguments: &DemoArguments) -> load::Settings {
    load::Settings {
        duration: arguments.duration.0,
        batch: arguments.batch,
        size: arguments.size.0 as usize,
        pipeline: pipeline_for(arguments.batch),
        connections: CONNECTIONS_PER_THREAD * cpus.load.len(),
        queues: cpus.shards,
        threads: cpus.load.len(),
        cpus: cpus.load.clone(),
        wait: if cpus.is_crowded() { WaitMode::Block } else { WaitMode::Auto },
        shard_aware: true,
        ..load::Settings::default()
    }
}

fn drive(settings: &load::Settings, interrupted: &AtomicBool) -> Result<Report, Failure> {
    load::run(settings, interrupted).map_err(|error| match error {
        LoadError::Usage(sentence) => Failure::usage(sentence, "see `ringway demo --help`"),
        error => Failure::failed(error, "see what the server said above"),
    })
}

/// Returns the command for a server that shares no setting, port or file with another one, and that
/// ends when the pipe to its stdin closes. Signals of the terminal reach only this process, which
/// ends its load first.
pub fn serve_command(cpus: &Division, folder: &Folder) -> std::io::Result<Command> {
    // Without `/proc`, only the name under which this program was started is known.
    let started_as = |error| std::env::args_os().next().map(Into::into).ok_or(error);
    let mut command = ringway(&std::env::current_exe().or_else(started_as)?);
    command
        .envs(INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?))))
        .args(["serve", "--listen", "127.0.0.1:0", "--until-stdin-ends"])
        .args(["--shards", &cpus.shards.to_string(), "--cpus", &format_cpu_list(&cpus.server)])
        // The flag `--data` overrides this variable.
        .env("RINGWAY_IN_MEMORY", "true")
        .args(["--drain", "0s", "--log-format", "text", "--port-file"])
        .arg(folder.port_file())
        .process_group(0)
        .stdin(Stdio::piped());
    Ok(command)
}

fn start(cpus: &Division, driver: &str) -> Result<Server, Failure> {
    let failed = |error: std::io::Error| {
        Failure::failed(
            format!("cannot start the server: {error}"),
            "TMPDIR must name a folder that can be written",
        )
    };
    let folder = Folder::new().map_err(failed)?;
    let child =
        serve_command(cpus, &folder).and_then(|mut it| it.env("RINGWAY_DRIVER", driver).spawn());
    let mut plane = Server::new(child.map_err(failed)?, folder);
    plane.wait(PATIENCE).map_err(|ended| match ended.map(|status| status.code()) {
        // The server has written why.
        Some(Some(78)) => Failure::unable("the server did not start", "see the line above"),
        Some(_) => Failure::failed("the server did not start", "see the line above"),
        None => {
            Failure::failed("the server does not start", "look at the host with `ringway doctor`")
        }
    })?;
    Ok(plane)
}

/// Asks the server to end, and waits for that.
fn stop(mut plane: Server) -> Result<ExitStatus, Failure> {
    drop(plane.child.stdin.take());
    let deadline = Instant::now() + PATIENCE;
    while Instant::now() < deadline {
        if let Ok(Some(status)) = plane.child.try_wait() {
            return Ok(status);
        }
        std::thread::sleep(LOOK_EVERY);
    }
    Err(Failure::failed("the server does not end, and is killed", "this is a defect: report it"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpus_are_divided_and_one_has_to_do_for_both() {
        let shown = |cpus, cores, quota| {
            let Division { server, load, .. } = divide(&HostCpus::new(cpus, cores, quota));
            format!("{} | {}", format_cpu_list(&server), format_cpu_list(&load))
        };
        assert_eq!(shown(1, 1, None), "0 | 0");
        assert_eq!(shown(2, 2, None), "0 | 1");
        assert_eq!(shown(3, 3, None), "0 | 1-2");
        assert_eq!(shown(8, 4, None), "0-1 | 2-3,6-7");
        assert_eq!(shown(192, 96, Some(4.0)), "0-1 | 2-3");
    }

    #[test]
    fn a_rate_is_not_rounded_up_to_the_target() {
        assert!(against_target(9_999_999.0).starts_with("not reached, 99 % of 10 million"));
        assert!(against_target(1e7).starts_with("reached, 100 %"));
        assert_eq!([4.9e6, 5e6, 0.0].map(shards_for_target), [Some(3), Some(2), None]);
    }
}
