//! `ringway load`: the load generator's command line.

use std::io::Write;
use std::process::ExitCode;
use std::sync::atomic::AtomicBool;

use ringway_client::{Client, Error, Options, resolve_url};
use ringway_measure::check;
use ringway_measure::driver::Driver;
use ringway_measure::load::{LoadError, Settings, run as run_load, text};
use ringway_measure::scenario::{self, Played};
use serde::Serialize;

use crate::connect::ConnectArguments;
use crate::failure::Failure;
use crate::patience::Patience;
use crate::units::count;
use crate::{signals, terminal};

/// What follows the options of `ringway load` in `--help`.
const AFTER_HELP: &str = "\
With --check every message is judged: clients number their puts and repeat them after an unknown \
outcome, give messages back, let leases run out, and break connections in the middle of a frame; \
then the queues are emptied, and the history must show nothing lost, nothing that was never sent, \
no duplicate without a cause, and the promised order. It measures nothing: one thread plays all \
--connections and keeps the whole history, so it is slow, and ends after --messages (about 1 KiB \
of memory each) or --duration. Exit code 1 says that something was violated.

A scenario is a TOML file of steps with these options and with limits, or one of: ramp, spike, soak,
fan-out, slow-consumers, mixed-sizes, failing-workers. --show prints such a file, as a beginning for
your own. Exit code 1 says that a limit was not kept, or that a signal has ended the scenario.

Examples:
  ringway load --op put --duration 10s
  ringway load --scenario spike
  ringway load --check --messages 100000 --connections 20";

/// Options that only a single load has.
const OF_LOADS: [&str; 17] = [
    "operation",
    "size",
    "batch",
    "pipeline",
    "warmup",
    "rate",
    "shard_aware",
    "route",
    "queues",
    "queue_bytes",
    "idle_connections",
    "threads",
    "cpus",
    "wait",
    "acknowledge",
    "pause",
    "WorkOptions",
];

/// Drive a server with load and report throughput and latency.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct LoadArguments {
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    connect: ConnectArguments,
    #[command(flatten)]
    patience: Patience,
    /// Judge every message instead of measuring: see below
    #[arg(long, conflicts_with_all = OF_LOADS)]
    check: bool,
    /// Play the loads of a scenario one after the other: see below
    #[arg(long, value_name = "NAME or FILE", conflicts_with_all = OF_LOADS,
          conflicts_with_all = ["check", "connections", "duration", "queue_prefix", "keep"],
          conflicts_with = "seed")]
    scenario: Option<String>,
    /// With --scenario: only print its file
    #[arg(long, requires = "scenario")]
    show: bool,
    /// With --check: ask for nothing new after so many messages
    #[arg(long, default_value_t = 200_000, value_name = "N", requires = "check",
        value_parser = count::<u64>)]
    messages: u64,
    /// Print one JSON document on stdout instead of the report
    #[arg(long)]
    json: bool,
}

/// A load stays with one host of a cluster: the first that serves, or else the last.
fn one_of(hosts: &str, options: &Options) -> String {
    let Some((others, last)) = hosts.rsplit_once(',') else { return hosts.to_owned() };
    others.split(',').find(|host| Client::connect(host, options).is_ok()).unwrap_or(last).to_owned()
}

/// Runs the load. 0 if everything asked for was done, 1 if something was refused or failed or
/// violated a promise, 2 if the options make no sense.
pub fn run(mut arguments: LoadArguments) -> ExitCode {
    let Settings { address, token, .. } = &arguments.settings;
    match arguments.connect.options(address, token) {
        Ok(options) => {
            let (hosts, options) = resolve_url(address, options);
            let (address, Options { token, tls, .. }) = (one_of(&hosts, &options), options);
            arguments.settings = Settings { address, token, tls, ..arguments.settings };
        }
        Err(failure) => return failure.report(),
    }
    // Before signals are caught, so that Ctrl-C ends the wait.
    let waited = if arguments.show { Ok(()) } else { await_server(&arguments) };
    // Without signals there is a run all the same: Ctrl-C then ends it without its report.
    let interrupted = signals::interrupted_or_hung_up().unwrap_or_else(|error| {
        ringway_command::remark!(
            "ringway load: signals cannot be caught, Ctrl-C gives no report: {error}"
        );
        std::sync::Arc::default()
    });
    let done = waited.and_then(|()| match &arguments.scenario {
        Some(name) => play(&arguments, name, &interrupted),
        None if arguments.check => judge(&arguments, &interrupted),
        None => measure(&arguments, &interrupted),
    });
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            ringway_command::remark!("ringway load: {}", terminal::lines(&error.to_string()));
            if arguments.json {
                let failure = match error {
                    LoadError::Usage(_) => Failure::usage(&error, "see --help"),
                    _ => Failure::failed(&error, "see the log of the server"),
                };
                print(&terminal::json(format_args!("{:#}\n", failure.document())), &[]);
            }
            ExitCode::from(if matches!(error, LoadError::Usage(_)) { 2 } else { 1 })
        }
    }
}

/// Waits for a server that is starting. The load itself reports all other faults.
fn await_server(LoadArguments { settings, patience, .. }: &LoadArguments) -> Result<(), LoadError> {
    let attempt = |options: &_| Client::connect(&settings.address, options);
    match patience.connect(&settings.client_options(), attempt) {
        Err(error @ Error::NoGreeting { .. }) => Err(LoadError::Failed(error.to_string())),
        _ => Ok(()),
    }
}

/// Returns whether everything that was asked for was done.
fn measure(arguments: &LoadArguments, interrupted: &AtomicBool) -> Result<bool, LoadError> {
    let driver = driver_of(&arguments.settings);
    let report = run_load(&arguments.settings, interrupted)?;
    print(&with_driver(arguments, driver, &report, &text::render(&report)), &report.warnings);
    Ok(report.is_clean())
}

/// Returns whether all limits of the scenario were kept.
fn play(
    arguments: &LoadArguments,
    name: &str,
    interrupted: &AtomicBool,
) -> Result<bool, LoadError> {
    let text = scenario::text(name).map_err(LoadError::Usage)?;
    let scenario = scenario::parse(&text)
        .map_err(|told| LoadError::Usage(format!("the scenario {name}: {told}")))?;
    if arguments.show {
        print(&text, &[]);
        return Ok(true);
    }
    if !arguments.json {
        print(&format!("{}\n", scenario.about), &[]);
    }
    let driver = driver_of(&arguments.settings);
    let played = scenario.play(&arguments.settings, interrupted)?;
    let document = serde_json::json!({ "about": scenario.about, "loads": played });
    print(&with_driver(arguments, driver, document, &scenario::table(&played)), &[]);
    for Played { step, load, violations, .. } in &played {
        violations
            .iter()
            .for_each(|told| ringway_command::remark!("ringway load: {step} {load}: {told}"));
    }
    if interrupted.load(std::sync::atomic::Ordering::Relaxed) {
        print("", &["a signal has ended the scenario, so its limits are not proven".to_owned()]);
        return Ok(false);
    }
    Ok(played.iter().all(|played| played.violations.is_empty()))
}

/// Returns whether the server kept its promises.
fn judge(arguments: &LoadArguments, interrupted: &AtomicBool) -> Result<bool, LoadError> {
    let LoadArguments { settings, messages, .. } = arguments;
    let report = check::run(settings, *messages, settings.seed, interrupted)?;
    let output = if arguments.json { report.to_json() + "\n" } else { report.to_string() };
    print(&output, &report.warnings);
    Ok(report.is_good())
}

/// Asks for the driver. That comes before the load, which the server may not survive.
fn driver_of(settings: &Settings) -> Driver {
    Driver::ask(&settings.address, &settings.client_options())
}

/// Returns the document or the text of a measurement, with the driver of the server.
fn with_driver(
    arguments: &LoadArguments,
    driver: Driver,
    figures: impl Serialize,
    text: &str,
) -> String {
    #[derive(Serialize)]
    struct Document<T> {
        #[serde(flatten)]
        figures: T,
        driver: Driver,
    }
    if !arguments.json {
        return format!("{text}driver: {driver}\n");
    }
    let document = serde_json::to_string_pretty(&Document { figures, driver });
    terminal::json(document.expect("numbers, texts and lists always serialize")) + "\n"
}

fn print(report: &str, warnings: &[String]) {
    // A reader that closed the pipe still gets the exit code.
    let _ = std::io::stdout().write_all(report.as_bytes());
    for warning in warnings {
        let _ = writeln!(std::io::stderr(), "ringway load: warning: {}", terminal::lines(warning));
    }
}
