//! `ringway load`: the load generator's command line.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ringway_client::{Client, Error, Options, resolve_url};
use ringway_command::remark;
use ringway_measure::baseline::saved::Saved;
use ringway_measure::check;
use ringway_measure::driver::Driver;
use ringway_measure::load::hosts::Host;
use ringway_measure::load::settings::RUN_ID;
use ringway_measure::load::{LoadError, Settings, amount};
use ringway_measure::scenario::{self, LoadFlags, Player, Scenario};

use crate::connect::ConnectArguments;
use crate::failure::{Failure, Outcome};
use crate::output::{documented, print};
use crate::patience::Patience;
use crate::results::{Files, show};
use crate::{signals, terminal, values};

/// What follows the options of `ringway load` in `--help`.
const AFTER_HELP: &str = "\
With --check every message is judged: clients number their puts and repeat them after an unknown \
outcome, give messages back, let leases run out, and break connections in the middle of a frame; \
then the queues are emptied, and the history must show nothing lost, nothing that was never sent, \
no duplicate without a cause, and the promised order. It measures nothing: one thread plays all \
--connections and keeps the whole history, so it is slow, and ends after --messages (about 1 KiB \
of memory each) or --duration. Exit code 1 says that something was violated.

A scenario is a TOML file of steps with these options and with limits, or one of: ramp, spike, soak,
fan-out, slow-consumers, mixed-sizes, failing-workers, backlog, large-messages, many-clients. Flags
replace the options of all its steps. --show prints such a file, as a beginning for your own.

Exit code 1 says that a run had errors or no data, has ended early, or has not proven its limits.

Examples:
  ringway load --fit --batch 256
  ringway load --rate 10k --at-most p99=5ms
  ringway load --scenario spike --save run.json --html run.html
  ringway load --queue mail --rate 100/s --payload-lines mails.jsonl
  ringway load --check --messages 100000 --connections 20";

/// The options of a load that may accompany `--check`.
const OF_CHECKS: [&str; 8] =
    ["address", "token", "connections", "duration", "queue-prefix", "keep", "seed", "fit"];
/// A later start is probably a mistake.
const START_WITHIN: Duration = Duration::from_secs(86_400);

/// Drive a server with load and report throughput and latency.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct LoadArguments {
    #[command(flatten)]
    flags: LoadFlags,
    /// Judge every message instead of measuring: see below
    #[arg(long, conflicts_with_all = ["scenario", "start_at", "Files", "LimitFlags"])]
    check: bool,
    /// Play the loads of a scenario one after the other: see below
    #[arg(long, value_name = "NAME or FILE")]
    scenario: Option<String>,
    /// With --scenario: only print its file
    #[arg(long, requires = "scenario")]
    show: bool,
    /// With --check: ask for nothing new after so many messages
    #[arg(long, default_value_t = 200_000, value_name = "N", requires = "check",
        value_parser = amount::count::<u64>)]
    messages: u64,
    /// Begin together with other load hosts, at 2027-01-05T10:00:00Z or at seconds since 1970
    #[arg(long, value_name = "TIME", value_parser = start)]
    start_at: Option<SystemTime>,
    #[command(flatten)]
    files: Files,
    /// Print one JSON document on stdout instead of the report
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArguments,
    #[command(flatten)]
    patience: Patience,
}

fn start(text: &str) -> Result<SystemTime, String> {
    let since = text
        .trim_start_matches('@')
        .parse()
        .ok()
        .and_then(|it| Duration::try_from_secs_f64(it).ok());
    let time =
        since.and_then(|it| UNIX_EPOCH.checked_add(it)).map_or_else(|| values::moment(text), Ok)?;
    let now = SystemTime::now();
    let wrong = || {
        format!(
            "write a time within the next 24 hours; it is {}",
            humantime::format_rfc3339_seconds(now)
        )
    };
    (now..now + START_WITHIN).contains(&time).then_some(time).ok_or_else(wrong)
}

/// Runs the load, and fails unless everything that was asked for was done.
pub fn run(mut arguments: LoadArguments) -> Outcome {
    let (it, as_json) = (&mut arguments.flags.settings, arguments.json);
    let options = documented(arguments.connect.options(&it.address, &it.token), as_json)?;
    let (address, Options { token, tls, .. }) = resolve_url(&it.address, options);
    (it.address, it.token, it.tls, it.start) = (address, token, tls, arguments.start_at);
    if arguments.check {
        return judge(&arguments);
    }
    let mut scenario = documented(read(&arguments).map_err(wrong), as_json)?;
    if let Some(name) = arguments.scenario.as_ref().filter(|_| arguments.show) {
        return print(terminal::lines(&scenario::text(name).map_err(wrong)?).as_bytes());
    }
    documented(arguments.files.check_for(arguments.scenario.as_deref(), &scenario), as_json)?;
    let mut saved = Saved::new(scenario.about.clone());
    documented(arguments.files.supersede(saved.clone()), as_json)?;
    match play(&arguments, &mut scenario, &mut saved) {
        Err(LoadError::Usage(why)) if saved.loads.is_empty() => {
            return documented(Err(wrong(why)), as_json);
        }
        played => saved.failures.extend(played.err().map(|error| error.to_string())),
    }
    (saved.runs, saved.warnings) = (vec![RUN_ID.clone()], scenario.warnings);
    let written = arguments.files.write(&saved, &[]);
    written.and(show("load", saved, as_json))
}

fn read(arguments: &LoadArguments) -> Result<Scenario, String> {
    let mut scenario = Scenario::read(arguments.scenario.as_deref(), &arguments.flags)?;
    if arguments.start_at.is_none() {
        return Ok(scenario);
    }
    if scenario.loads().any(Settings::fills_first)
        || scenario.steps.iter().rev().skip(1).any(|it| it.grow.is_some())
    {
        return Err(
            "--start-at needs steps of known length: only the last may grow, and --op take \
                    needs --keep-backlog"
                .to_owned(),
        );
    }
    let loads = scenario.steps.iter_mut().flat_map(|step| &mut step.loads);
    for load in loads.filter(|load| load.given.contains("queue-prefix")) {
        // The other hosts have the same flags.
        load.settings.queue_prefix += &format!("{}/", *RUN_ID);
    }
    Ok(scenario)
}

/// Plays the steps. `saved` gets those that were finished, whatever happens later.
fn play(
    arguments: &LoadArguments,
    scenario: &mut Scenario,
    saved: &mut Saved,
) -> Result<(), LoadError> {
    let (connect, (host, interrupted)) = (&arguments.flags.settings, begin(arguments)?);
    // Before the load, which the server may not survive.
    saved.driver = Driver::ask(&host.address, &connect.client_options());
    scenario.fit_server(connect, &host)?;
    if arguments.scenario.is_some() && !arguments.json {
        // A reader that closed the pipe still gets the exit code.
        let _ = print((terminal::lines(&scenario.about) + "\n").as_bytes());
    }
    if let Some(left) = connect.start.and_then(|it| it.duration_since(SystemTime::now()).ok()) {
        remark!("ringway load: starts in {} s", left.as_secs());
    }
    let mut player = Player::new(connect, &interrupted);
    scenario.steps.iter().try_for_each(|step| {
        if saved.loads.iter().any(|it| it.report.aborted.is_some()) {
            return Err(LoadError::Failed(format!(
                "the steps from '{}' on were not run",
                step.name
            )));
        }
        let played = player.play(step);
        saved.loads.append(&mut player.played);
        if arguments.scenario.is_some() && interrupted.load(Ordering::Relaxed) {
            let sentence = "a signal has ended the scenario, so its limits are not proven";
            return Err(LoadError::Failed(sentence.to_owned()));
        }
        played
    })
}

/// Fails unless the server has kept its promises.
fn judge(arguments: &LoadArguments) -> Outcome {
    let LoadArguments { flags, messages, json, .. } = arguments;
    if let Some(flag) = flags.given.keys().find(|it| !OF_CHECKS.contains(&it.as_str())) {
        return documented(Err(wrong(format!("--check cannot be used with --{flag}"))), *json);
    }
    let report = begin(arguments).and_then(|(Host { address, .. }, interrupted)| {
        let settings = Settings { address, ..flags.settings.clone() };
        check::run(&settings, *messages, settings.seed, &interrupted)
    });
    let failure = |error| match error {
        LoadError::Usage(why) => wrong(why),
        error => Failure::failed(error, "nothing was checked"),
    };
    let report = documented(report.map_err(failure), *json)?;
    let output = if *json { report.to_json() + "\n" } else { report.to_string() };
    let printed = print(output.as_bytes());
    report.warnings.iter().for_each(|it| remark!("ringway load: warning: {}", terminal::lines(it)));
    if report.is_good() { printed } else { Err(Failure::said()) }
}

/// Waits for a server that is starting. Returns it, and the flag that signals set from then on.
fn begin(arguments: &LoadArguments) -> Result<(Host, Arc<AtomicBool>), LoadError> {
    let settings = &arguments.flags.settings;
    let attempt = |options: &_| Client::connect(&settings.address, options).map(drop);
    let host = match arguments.patience.connect(&settings.client_options(), attempt) {
        Err(error @ Error::NoGreeting { .. }) => Err(error),
        _ => Host::find(settings),
    };
    let host = host.map_err(|error| LoadError::client("connecting", error))?;
    let interrupted = signals::interrupted_or_hung_up().unwrap_or_else(|error| {
        remark!("ringway load: signals cannot be caught, Ctrl-C gives no report: {error}");
        Arc::default()
    });
    Ok((host, interrupted))
}

fn wrong(why: String) -> Failure {
    Failure::usage(why, "see `ringway load --help`")
}
