//! `ringway tune`: runs one load against servers with 1 to N shards, and recommends one of them.
//!
//! [`workload`] reads the load, and [`trial`] measures it on a server of its own. [`verdict`] says
//! which run to use, and [`report`] shows that.

mod report;
mod trial;
mod verdict;
mod workload;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ringway_measure::bottleneck::Sample;
use ringway_measure::runner::division::{Division, HostCpus};
use ringway_measure::scenario::{LoadFlags, Scenario, Step};
use ringway_protocol::limits::SHARDS_MAX;
use ringway_shards::machine::driver::Driver;

use crate::failure::{Failure, Outcome};
use crate::output::{documented, print, print_document};
use crate::results::Files;
use crate::text::several;
use crate::units::count_within;
use report::Report;
use trial::Trials;
use verdict::Run;

/// What follows the options of `ringway tune` in `--help`.
const AFTER_HELP: &str = "\
Each run has a new server on a free port of loopback. No other server, data directory or \
configuration file is used, whatever the environment names. The runs keep many CPUs busy: \
`taskset -c LIST ringway tune` confines them.

Queues, connections and threads grow with the shards, unless flags or the scenario set them. Each \
connection goes to the shard of its queues, as those of the clients do; --route any measures \
clients that do not know the shards.

Exit code 1 says that a run has failed, that none has kept the rate and the limits, or that a \
signal has ended the measurement.

Examples:
  ringway tune
  ringway tune --batch 256 --size 1KiB --scratch /var/tmp
  ringway tune --rate 500000 --queues 20 --shards 2,4,8
  ringway tune --scenario mixed-sizes --json";

/// The fewest rounds whose median leaves out a disturbed one.
const ROUNDS: usize = 3;

#[derive(Args)]
#[command(after_help = AFTER_HELP, mut_args = workload::adapt)]
pub struct TuneArguments {
    /// Try exactly these numbers of shards, like 1,2,4 or 1-8
    #[arg(long, value_name = "LIST", value_parser = shard_counts)]
    shards: Option<BTreeSet<usize>>,
    /// Try 1, 2, 3, 4, 6, 8, 12 and so on up to N [default: as many as leave CPUs to the load]
    #[arg(long, value_name = "N", conflicts_with = "shards",
          value_parser = count_within::<usize>(1..=SHARDS_MAX as u64))]
    shards_max: Option<usize>,
    /// Store the queues in a new folder within DIR, which is removed afterwards [default: queues
    /// are in memory]
    #[arg(long, visible_alias = "data", value_name = "DIR")]
    scratch: Option<PathBuf>,
    /// How the servers do their I/O: auto, io_uring or epoll
    #[arg(long, env = "RINGWAY_DRIVER", default_value = "auto", value_parser = driver)]
    driver: String,
    /// How often each number is measured; the median counts [default: 3, with --scenario 1]
    #[arg(long, value_name = "N", value_parser = count_within::<usize>(1..=100))]
    rounds: Option<usize>,
    /// Play a scenario of `ringway load`; flags replace the options of its steps
    #[arg(long, value_name = "NAME or FILE")]
    scenario: Option<String>,
    /// Print one JSON document on stdout instead of the report
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    files: Files,
    #[command(flatten, next_help_heading = "The load")]
    load: LoadFlags,
}

pub fn driver(name: &str) -> Result<String, &'static str> {
    Driver::parse(name).map(|_| name.to_owned())
}

fn shard_counts(list: &str) -> Result<BTreeSet<usize>, String> {
    let count = count_within::<usize>(1..=SHARDS_MAX as u64);
    let mut counts = BTreeSet::new();
    for entry in list.split(',') {
        let (first, last) = entry.split_once('-').unwrap_or((entry, entry));
        let range = count(first.trim())?..=count(last.trim())?;
        if range.is_empty() {
            return Err(format!("the range {entry} runs backwards"));
        }
        counts.extend(range);
    }
    Ok(counts)
}

/// One number of shards, while it is measured.
struct Candidate {
    division: Division,
    steps: Vec<Step>,
    /// For each round, a sample of each step.
    rounds: Vec<Vec<Sample>>,
    has_failed: bool,
}

/// Measures, reports, and leaves no server and no file behind.
pub fn run(arguments: &TuneArguments) -> Outcome {
    let report = documented(measure(arguments), arguments.json)?;
    let written = arguments.files.write(&report.saved(), &[]);
    if arguments.json {
        print_document(&serde_json::json!(report))?;
    } else {
        print(crate::terminal::lines(&report.to_string()).as_bytes())?;
    }
    written?;
    let Some(sentence) = report.failure() else { return Ok(()) };
    Err(Failure::failed(sentence, "the report has the runs that were finished"))
}

fn measure(arguments: &TuneArguments) -> Result<Report, Failure> {
    let host = HostCpus::read()
        .map_err(|error| Failure::unable(format!("cannot ask for CPUs: {error}"), "mount /proc"))?;
    let scratch = arguments.scratch.as_deref();
    let workload =
        workload::read(&arguments.load, arguments.scenario.as_deref(), scratch.is_some())?;
    arguments.files.check_for(arguments.scenario.as_deref(), &workload)?;
    let mut candidates = plan(arguments, &host, &workload)?;
    let mut trials = Trials::new(arguments.driver.clone(), scratch)?;
    let rounds = arguments.rounds.unwrap_or(if arguments.scenario.is_some() { 1 } else { ROUNDS });
    let (each, mut failures) = (candidates.len(), Vec::new());
    let time: Duration = workload.steps.iter().map(Step::time).sum();
    let seconds = (time.as_secs_f64() * (rounds * each) as f64).ceil();
    ringway_command::remark!(
        "ringway tune: {}, {seconds} s or more",
        several((rounds * each) as u64, "run")
    );
    // Each round has all numbers, because the speed of a host changes within minutes.
    for at in 0..rounds * each {
        let candidate = &mut candidates[at % each];
        if candidate.has_failed {
            continue;
        }
        let shards = several(candidate.division.shards as u64, "shard");
        let outcome = match trials.run(&candidate.division, &candidate.steps) {
            _ if trials.is_interrupted() => break,
            Ok(samples) => {
                let rates = report::rates(&samples);
                candidate.rounds.push(samples);
                rates
            }
            Err(failure) if at == 0 => return Err(failure),
            Err(failure) => {
                failures.push(format!("{shards}: {failure}"));
                candidate.has_failed = true;
                "failed".to_owned()
            }
        };
        ringway_command::remark!("run {}/{}, {shards}: {outcome}", at + 1, rounds * each);
    }
    candidates.retain(|it| !it.has_failed && !it.rounds.is_empty());
    let runs = candidates.iter().map(|it| Run::new(&it.division, &it.rounds)).collect();
    Ok(Report::new(&host, &workload, &trials, runs, failures))
}

/// Checks the load for every number of shards, so that wrong usage shows before the first run.
fn plan(
    arguments: &TuneArguments,
    host: &HostCpus,
    workload: &Scenario,
) -> Result<Vec<Candidate>, Failure> {
    let steps = || host.steps(arguments.shards_max).into_iter().collect();
    let candidate = |shards| {
        let named = Vec::from_iter(workload.loads().flat_map(|it| it.cpus.clone()));
        let (division, mut fitted) = (host.divide(shards, &named), workload.clone());
        let free_bytes = arguments.scratch.as_deref().map(trial::free_bytes);
        fitted.fit(&division, free_bytes).map_err(workload::wrong)?;
        Ok(Candidate { division, steps: fitted.steps, rounds: Vec::new(), has_failed: false })
    };
    arguments.shards.clone().unwrap_or_else(steps).into_iter().map(candidate).collect()
}
