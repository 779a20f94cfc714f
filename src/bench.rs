//! `ringway bench`: measures this build, and saves the figures for `ringway compare`.

use std::fs::{self, OpenOptions};
use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ringway_measure::baseline::saved::{Host, Saved};
use ringway_measure::baseline::{MORE_ROUNDS_UNTIL, run as measure, scenarios::SCENARIOS};
use ringway_measure::driver::Driver;
use ringway_measure::floors::CpuPair;
use ringway_measure::live::Live;
use ringway_measure::runner::rounds::{failures, time_needed};
use ringway_measure::runner::scenario::chosen;
use ringway_measure::runner::subject::Bench;

use crate::failure::{Failure, Outcome};
use crate::html::{Charts, page};
use crate::units::count_within;

/// What follows the options of `ringway bench` in `--help`.
const AFTER_HELP: &str = "\
The servers run on one CPU and the load on another; leave both alone meanwhile. Each figure stands \
beside a reference of the host that is measured directly before or after it. Figures that vary \
much get more rounds, as long as that takes less than four minutes in all. RINGWAY_DRIVER \
chooses the driver of the servers.

Examples:
  ringway bench --save before.json         before a change
  ringway bench --save after.json          after it
  ringway compare before.json after.json
  ringway bench --html bench.html --history before.json --history after.json";

#[derive(Args)]
#[command(after_help = AFTER_HELP)]
pub struct BenchArguments {
    /// Write all figures to this file
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Keep what the file of --save has, and add this run's rounds
    #[arg(long, requires = "save")]
    add: bool,
    /// Write a page with charts to this file: throughput, latency, scaling, history
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// An earlier run for the page, from --save (may be repeated, the oldest first)
    #[arg(long, value_name = "FILE", requires = "html")]
    history: Vec<PathBuf>,
    /// How often everything is measured
    #[arg(long, value_name = "N", default_value_t = 7,
          value_parser = count_within::<u32>(1..=1000))]
    rounds: u32,
    /// Only scenarios whose name contains this (may be repeated)
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// Measure the server of another build of this program
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// A fraction of a second each: shows that everything runs, and measures nothing
    #[arg(long)]
    quick: bool,
}

/// Measures, prints the table, and saves.
pub fn run(arguments: &BenchArguments) -> Outcome {
    let chosen = chosen(SCENARIOS.iter(), &arguments.only);
    if chosen.is_empty() {
        let names: Vec<_> = SCENARIOS.iter().map(|scenario| scenario.name).collect();
        let remedy = format!("there are: {}", names.join("; "));
        return Err(Failure::usage("no scenario has such a name", remedy));
    }
    let earlier = match &arguments.save {
        Some(path) if arguments.add && path.exists() => {
            Some(Saved::read(path).map_err(wrong_file)?)
        }
        _ => None,
    };
    let history = arguments.history.iter().map(|path| Saved::read(path).map_err(wrong_file));
    let history = history.collect::<Result<Vec<_>, _>>()?;
    if let Some(path) = &arguments.html {
        // Before minutes of measuring, not after them.
        OpenOptions::new().create(true).append(true).open(path).map_err(|error| {
            let told = format!("{}: {error}", path.display());
            Failure::usage(told, "name a file that can be written with --html")
        })?;
    }
    let bench = bench(arguments)?;
    let driver = Driver::of_program(&bench.program);
    if let Some(earlier) = earlier.as_ref().filter(|it| it.driver.differs_from(&driver)) {
        let told = format!("--add: the file is of {}, and this run of {driver}", earlier.driver);
        return Err(Failure::usage(told, "set RINGWAY_DRIVER, or save to another file"));
    }
    bench.warn("ringway bench");
    // Servers and loads start and end, too.
    let seconds = 2 * time_needed(&chosen, arguments.rounds, &bench).as_secs() + 1;
    let more = if bench.is_quick { seconds } else { MORE_ROUNDS_UNTIL.as_secs() };
    ringway_command::remark!(
        "ringway bench: {} scenarios, {seconds} s to {} s",
        chosen.len(),
        seconds.max(more)
    );
    let live = Live::default();
    let measured = measure(&chosen, arguments.rounds, &bench, &|text| live.show(text));
    drop(live);
    let version = env!("CARGO_PKG_VERSION").to_owned();
    let mut saved = Saved::new(version, Host::read(), &measured);
    saved.driver = driver;
    let table = saved.text(std::io::stdout().is_terminal());
    // A closed stdout must not keep the results from being saved.
    let _ = crate::output::print_line(format!("{table}\n\ndriver: {}", saved.driver));
    if let Some(path) = &arguments.html {
        let failed = |told: String| Failure::failed(told, "the table above is all there is");
        let charts = Charts::measure(&bench).map_err(|failure| failed(failure.to_string()))?;
        fs::write(path, page(&saved, &charts, &history))
            .map_err(|error| failed(format!("{}: {error}", path.display())))?;
    }
    if let Some(path) = &arguments.save {
        let saved = match earlier {
            Some(mut earlier) => {
                earlier.add(saved);
                earlier
            }
            None => saved,
        };
        saved
            .write(path)
            .map_err(|told| Failure::failed(told, "the table above is all there is"))?;
    }
    let failures = failures(&measured);
    if failures.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(failures.join(" "), "the rest was measured"))
}

fn wrong_file(told: String) -> Failure {
    Failure::usage(told, "name a file of `ringway bench --save`, or leave it out")
}

fn bench(arguments: &BenchArguments) -> Result<Bench, Failure> {
    let unable = |error: &dyn std::fmt::Display| Failure::unable(error, "see `ringway doctor`");
    let cpus = CpuPair::choose(None, None).map_err(|error| unable(&error))?;
    let program = match &arguments.program {
        Some(program) => program.clone(),
        None => std::env::current_exe().map_err(|error| unable(&error))?,
    };
    if arguments.quick {
        return Ok(Bench::quick(program, cpus));
    }
    // Short, because many rounds say more than long ones where the host has other work, too.
    let [duration, idle] = [300, 1000].map(Duration::from_millis);
    Ok(Bench { program, cpus, duration, idle, is_quick: false })
}
