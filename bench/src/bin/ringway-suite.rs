//! `ringway-suite`: measures ours and what bounds it in turn, and prints both side by side.

use std::fs;
use std::io::{IsTerminal, stdout};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use ringway_bench::overload::neighbours::{RATE, come_first};
use ringway_bench::overload::peers::{Place, play};
use ringway_bench::overload::{scenarios::SCENARIOS, soak};
use ringway_bench::scale::Scale;
use ringway_bench::suite::replaced;
use ringway_bench::suite::scenarios::{of_readme, peers, scenarios};
use ringway_measure::floors::CpuPair;
use ringway_measure::floors::cpus::pin_to;
use ringway_measure::live::Live;
use ringway_measure::runner::report::Report;
use ringway_measure::runner::rounds;
use ringway_measure::runner::scenario::chosen;
use ringway_measure::runner::subject::Bench;

/// Rounds when nothing else is asked for: enough for a median with a spread.
const ROUNDS: u32 = 5;

/// Runs ours, the floors and the peers in turn and prints ratios with median and spread.
#[derive(Parser)]
#[command(name = "ringway-suite", version, args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    part: Option<Part>,
    /// Rounds [default: 5, with --quick 1]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: Option<u32>,
    /// A fraction of a second each: shows that everything runs, and measures nothing
    #[arg(long)]
    quick: bool,
    /// Only scenarios whose name contains this (may be repeated)
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// Measure well-behaved clients beside misbehaving ones instead
    #[arg(long)]
    overload: bool,
    /// Measure the same work on other message systems instead
    #[arg(long, conflicts_with = "overload")]
    peers: bool,
    /// Measure only what the table of the README has
    #[arg(long, conflicts_with_all = ["overload", "peers", "scale"])]
    readme: bool,
    /// Measure how speed grows with the number of shards instead
    #[arg(long, conflicts_with_all = ["overload", "peers", "soak", "only", "list", "rounds", "rate",
          "json", "server_cpu", "client_cpu"])]
    scale: bool,
    /// Load one server for so long instead, and say what of it grows
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    soak: Option<Duration>,
    /// Operations a second of the well-behaved clients [default: half of what they can reach]
    #[arg(long, value_name = "N")]
    rate: Option<f64>,
    /// Lists the scenarios and ends
    #[arg(long)]
    list: bool,
    /// Also writes everything, round by round, to this file
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// The program `ringway` [default: beside this one]
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// CPU of servers [default: the first one allowed]
    #[arg(long, value_name = "CPU")]
    server_cpu: Option<usize>,
    /// CPU of loads [default: another allowed one]
    #[arg(long, value_name = "CPU")]
    client_cpu: Option<usize>,
}

#[derive(Subcommand)]
enum Part {
    /// The misbehaving clients themselves: started by this program
    #[command(hide = true)]
    Peers { peer: String, address: String, count: usize, cpu: usize },
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let done = match &arguments.part {
        Some(Part::Peers { peer, address, count, cpu }) => {
            let played = pin_to(*cpu).map_err(Into::into);
            let played = played.and_then(|()| play(peer, &Place::new(address.clone(), *count)));
            played.map(|count| println!("done {count}")).map(|()| true)
        }
        None => measure(&arguments),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(told) => {
            eprintln!("ringway-suite: {told}");
            ExitCode::from(2)
        }
    }
}

/// Returns whether every measurement worked; a missed target is a result and no failure.
fn measure(arguments: &Arguments) -> Result<bool, Box<dyn std::error::Error>> {
    let chosen = if arguments.overload {
        chosen(SCENARIOS.iter(), &arguments.only)
    } else if arguments.peers {
        chosen(peers(), &arguments.only)
    } else if arguments.readme {
        chosen(of_readme(), &arguments.only)
    } else {
        chosen(scenarios(), &arguments.only)
    };
    if chosen.is_empty() {
        return Err(format!("no scenario is called {:?}; --list names them", arguments.only).into());
    }
    if arguments.list {
        chosen.iter().for_each(|scenario| println!("{}", scenario.name));
        return Ok(true);
    }
    let bench = bench(arguments)?;
    bench.warn("ringway-suite");
    if arguments.scale {
        let live = Live::default();
        let scale = Scale::measure(&bench, &|text| live.show(text));
        drop(live);
        println!("{}", scale.map_err(|failure| failure.to_string())?);
        return Ok(true);
    }
    if let Some(rate) = arguments.rate {
        let _ = RATE.set(rate);
    }
    if (arguments.overload || arguments.soak.is_some())
        && !arguments.quick
        && let Err(why) = come_first()
    {
        eprintln!("ringway-suite: {why}; what else runs here shows in the figures");
    }
    if let Some(duration) = arguments.soak {
        let soak = soak::run(&bench, duration).map_err(|failure| failure.to_string())?;
        println!("{soak}");
        return Ok(!soak.keeps_something());
    }
    let rounds = arguments.rounds.unwrap_or(if arguments.quick { 1 } else { ROUNDS });
    eprintln!(
        "ringway-suite: {} scenarios, {rounds} rounds, about {} s; servers on CPU {}, loads on \
         CPU {}",
        chosen.len(),
        rounds::time_needed(&chosen, rounds, &bench).as_secs(),
        bench.cpus.server,
        bench.cpus.client
    );
    let live = Live::default();
    let measured = rounds::run(&chosen, rounds, &bench, &|text| live.show(text));
    drop(live);
    let report = Report::new(&measured);
    if arguments.quick {
        println!("A quick run shows that everything works; its figures mean nothing.\n");
    }
    println!("{}", report.text(stdout().is_terminal()));
    if !arguments.overload && !arguments.peers && !arguments.readme {
        println!("\n{}", replaced::text(&measured, stdout().is_terminal()));
    }
    if let Some(file) = &arguments.json {
        let mut document = report.document(&bench, rounds);
        document["replaced"] = replaced::document(&measured);
        fs::write(file, format!("{document:#}\n"))
            .map_err(|error| format!("{}: {error}", file.display()))?;
    }
    Ok(!report.has_failures())
}

fn bench(arguments: &Arguments) -> Result<Bench, Box<dyn std::error::Error>> {
    let cpus = CpuPair::choose(arguments.server_cpu, arguments.client_cpu)?;
    let program = match &arguments.program {
        Some(program) => program.clone(),
        None => std::env::current_exe()?.with_file_name("ringway"),
    };
    if arguments.quick {
        return Ok(Bench::quick(program, cpus));
    }
    let seconds = match (arguments.overload, arguments.peers) {
        (true, _) => [1, 1, 1],
        (_, true) => [2, 10, 5],
        _ => [2, 10, 60],
    };
    let [duration, open_loop, idle] = seconds.map(Duration::from_secs);
    Ok(Bench { program, cpus, duration, open_loop, idle, is_quick: false })
}
