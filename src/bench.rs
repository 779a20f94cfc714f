//! `ringway bench`: measures this build, and saves the figures for `ringway compare`.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use clap::Args;
use ringway_measure::baseline::saved::Saved;
use ringway_measure::baseline::{run as measure, scenarios::SCENARIOS};
use ringway_measure::driver::Driver;
use ringway_measure::floors::CpuPair;
use ringway_measure::load::Settings;
use ringway_measure::runner::division::HostCpus;
use ringway_measure::runner::server::Server;
use ringway_measure::runner::subject::Bench;
use ringway_measure::scenario::{Played, Player, parse};
use ringway_shards::machine::affinity::format_cpu_list;

use crate::failure::{Failure, Outcome};
use crate::results::{Files, read};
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
    #[command(flatten)]
    files: Files,
    /// Keep what the file of --save has, and add this run's rounds
    #[arg(long, requires = "save")]
    add: bool,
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
    let is_named = |name: &str| arguments.only.iter().any(|text| name.contains(text));
    let chosen = Vec::from_iter(
        SCENARIOS.iter().filter(|it| arguments.only.is_empty() || is_named(it.name)),
    );
    if chosen.is_empty() {
        let names: Vec<_> = SCENARIOS.iter().map(|scenario| scenario.name).collect();
        let remedy = format!("there are: {}", names.join("; "));
        return Err(Failure::usage("no scenario has such a name", remedy));
    }
    let earlier = arguments.files.save.as_deref().filter(|path| arguments.add && path.exists());
    let earlier = earlier.map(read).transpose()?;
    let history = arguments.history.iter().map(|it| read(it)).collect::<Result<Vec<_>, _>>()?;
    arguments.files.check(&[])?;
    let bench = bench(arguments)?;
    let driver = Driver::of_program(&bench.program);
    if let Some(earlier) = earlier.as_ref().filter(|it| it.driver.differs_from(&driver)) {
        let told = format!("--add: the file is of {}, and this run of {driver}", earlier.driver);
        return Err(Failure::usage(told, "set RINGWAY_DRIVER, or save to another file"));
    }
    bench.warn("ringway bench");
    let (scenarios, rounds) =
        (crate::text::several(chosen.len() as u64, "scenario"), arguments.rounds);
    ringway_command::remark!("ringway bench: {scenarios}, {rounds} rounds or more");
    let mut saved = earlier.unwrap_or_else(|| Saved::new("The benchmarks of a build.".into()));
    let mut failures = measure(&chosen, rounds, &bench, &mut saved);
    saved.driver = driver;
    let table = saved.text(std::io::stdout().is_terminal());
    // A closed stdout must not keep the results from being saved.
    let _ = crate::output::print_line(format!("{table}\n\ndriver: {}", saved.driver));
    if arguments.files.html.is_some() {
        failures.extend(loads(&bench).map(|loads| saved.loads = loads).err());
        saved
            .all_warnings()
            .iter()
            .for_each(|it| ringway_command::remark!("charts: warning: {it}"));
    }
    saved.failures.clone_from(&failures);
    arguments.files.write(&saved, &history)?;
    if failures.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(failures.join("; "), "the rest was measured"))
}

/// Measures what the charts show: each number of shards that leaves a CPU to the load at full
/// speed, and one shard at parts of that.
fn loads(bench: &Bench) -> Result<Vec<Played>, String> {
    let host = HostCpus::read().map_err(|error| error.to_string())?;
    let times =
        if bench.is_quick { "duration = '300ms'\nwarmup = '0s'" } else { "duration = '5s'" };
    let play = |shards: usize, options: String| -> Result<Vec<Played>, String> {
        let mut scenario = parse(&format!("[[step]]\nfit = true\n{times}\n{options}"))?;
        let division = host.divide(shards, &[]);
        scenario.fit(&division, None)?;
        let (shards, cpus) = (shards.to_string(), format_cpu_list(&division.server));
        let flags = ["--shards", &shards, "--cpus", &cpus].map(str::to_owned);
        let server = Server::start(&bench.program, &flags).map_err(|error| error.to_string())?;
        let connect = Settings { address: server.address().to_owned(), ..Settings::default() };
        let never = AtomicBool::new(false);
        let mut player = Player::new(&connect, &never);
        player.play(&scenario.steps[0]).map_err(|error| error.to_string())?;
        Ok(player.played)
    };
    let mut all = play(1, "name = '1 shard'".into())?;
    for percent in [20.0, 50.0, 80.0] {
        let rate = (all[0].report.messages_per_second * percent / 100.0).max(10.0);
        all.extend(play(1, format!("name = '{percent} % of that'\nrate = {rate:.0}"))?);
    }
    for shards in host.steps(None).into_iter().filter(|it| (2..host.usable()).contains(it)) {
        all.extend(play(shards, format!("name = '{shards} shards'"))?);
    }
    Ok(all)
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
