//! `ringway-suite`: measures Ringway beside other systems and beside the limits of the host.

use std::error::Error;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use clap::{ArgGroup, Parser, Subcommand};
use ringway_bench::overload::neighbours::{RATE, come_first};
use ringway_bench::overload::peers::{Place, play};
use ringway_bench::overload::{scenarios::OVERLOAD, soak};
use ringway_bench::page::{Run, Setup};
use ringway_bench::suite::pairs::{BEFORE, BUILDS};
use ringway_bench::suite::tables::{FURTHER, HEADLINES, TABLES};
use ringway_bench::suite::{Entry, Results, Row, Table, shards};
use ringway_measure::driver::Driver;
use ringway_measure::floors::CpuPair;
use ringway_measure::floors::cpus::pin_to;
use ringway_measure::runner::figure::Failure;
use ringway_measure::runner::subject::Bench;

/// With so many rounds, two that the host has disturbed do not decide the median.
const ROUNDS: u32 = 5;

/// Measures Ringway, and prints the median and the spread of several rounds.
#[derive(Parser)]
#[command(name = "ringway-suite", version, args_conflicts_with_subcommands = true)]
#[command(group = ArgGroup::new("set").args(["page", "peers", "readme", "overload", "scale"]))]
struct Arguments {
    #[command(subcommand)]
    part: Option<Part>,
    /// Rounds [default: 5, with --quick 1]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: Option<u32>,
    /// A fraction of a second each: shows that everything runs, and measures nothing
    #[arg(long)]
    quick: bool,
    /// Only rows whose name contains this (may be repeated); --page keeps the other results
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// Measure all rows, and write docs/benchmarks.md, its charts and the figures of README.md
    #[arg(long, conflicts_with = "soak")]
    page: bool,
    /// Keep the results of the last --page, and measure only the rows that are missing
    #[arg(long, requires = "page")]
    resume: bool,
    /// Write the page and its results below this folder, and not into the repository
    #[arg(long, value_name = "FOLDER", requires = "page")]
    into: Option<PathBuf>,
    /// Replace only the tables of --only in docs/benchmarks.md, which needs no other systems
    #[arg(long, requires = "only", conflicts_with_all = ["set", "soak", "quick", "before"])]
    update_page: bool,
    /// Measure the main loads in turn on this other program `ringway`, such as an earlier release
    #[arg(long, value_name = "FILE", conflicts_with_all = ["set", "soak", "instructions"])]
    before: Option<PathBuf>,
    /// Measure the same work on other message systems
    #[arg(long)]
    peers: bool,
    /// Measure only what the table of the README needs
    #[arg(long)]
    readme: bool,
    /// Measure well-behaved clients beside misbehaving ones
    #[arg(long)]
    overload: bool,
    /// Measure how speed grows with the number of shards: runs `ringway tune`
    #[arg(long, conflicts_with_all = ["soak", "only", "list", "rounds", "rate", "json",
          "server_cpu", "client_cpu"])]
    scale: bool,
    /// Count the instructions of a message with 1 to 12 shards, under Valgrind
    #[arg(long, conflicts_with_all = ["set", "soak", "only", "list", "rounds", "rate", "json"])]
    instructions: bool,
    /// Load one server for so long, and report whether its memory or its descriptors grow
    #[arg(long, value_name = "DURATION", value_parser = ringway_command::values::duration)]
    soak: Option<Duration>,
    /// Operations a second of the well-behaved clients [default: half of what they can reach]
    #[arg(long, value_name = "N", conflicts_with = "page")]
    rate: Option<f64>,
    /// List the names of the rows, and measure nothing
    #[arg(long)]
    list: bool,
    /// Write the figures of each round to this file [with --page: figures.json beside this program]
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
        Err(why) => {
            eprintln!("ringway-suite: {why}");
            ExitCode::from(2)
        }
    }
}

/// Returns whether every measurement worked.
fn measure(arguments: &Arguments) -> Result<bool, Box<dyn Error>> {
    let (tables, entries) = chosen(arguments);
    if entries.is_empty() {
        return Err(format!("no row is called {:?}; --list names them", arguments.only).into());
    }
    if arguments.list {
        entries.iter().for_each(|entry| println!("{}", entry.name()));
        return Ok(true);
    }
    let bench = bench(arguments)?;
    bench.warn("ringway-suite");
    if arguments.scale {
        let mut tune = Command::new(&bench.program);
        tune.arg("tune");
        if arguments.quick {
            tune.args(["--shards-max=2", "--rounds=1", "--duration=1s", "--warmup=100ms"]);
        }
        return Err(format!("{}: {}", bench.program.display(), tune.exec()).into());
    }
    if arguments.instructions {
        shards::instructions(&bench, |line| println!("{line}")).map_err(|why| why.to_string())?;
        return Ok(true);
    }
    println!("driver: {}\n", Driver::of_program(&bench.program));
    if let Some(before) = &arguments.before {
        println!("driver before: {}\n", Driver::of_program(BEFORE.get_or_init(|| before.clone())));
    }
    if let Some(rate) = arguments.rate {
        RATE.get_or_init(|| rate);
    }
    if (arguments.overload || arguments.soak.is_some())
        && !arguments.quick
        && let Err(why) = come_first()
    {
        eprintln!("ringway-suite: {why}; other programs on this host affect the figures");
    }
    if let Some(duration) = arguments.soak {
        let soak = soak::run(&bench, duration).map_err(|failure| failure.to_string())?;
        println!("{soak}");
        return Ok(!soak.keeps_something());
    }
    let rounds = arguments.rounds.unwrap_or(if arguments.quick { 1 } else { ROUNDS });
    if arguments.page {
        return page(arguments, &entries, rounds, &bench).map(|()| true);
    }
    print_tables(arguments, tables, &entries, rounds, &bench)
}

/// Measures `entries` and prints their tables. Returns whether every measurement worked.
fn print_tables(
    arguments: &Arguments,
    mut tables: Vec<&'static Table>,
    entries: &[Entry],
    rounds: u32,
    bench: &Bench,
) -> Result<bool, Box<dyn Error>> {
    if arguments.update_page && cfg!(debug_assertions) {
        return Err("figures of a debug build mean nothing: leave out --update-page".into());
    }
    let setup = arguments.update_page.then(|| Setup::without_others(bench, rounds)).transpose()?;
    let mut results = Results::default();
    let failures = results.measure(entries, rounds, bench, |results| {
        let Some(file) = &arguments.json else { return Ok(()) };
        let text = serde_json::to_string_pretty(results).map_err(|why| why.to_string())?;
        std::fs::write(file, text).map_err(|why| format!("{}: {why}", file.display()))
    })?;
    if arguments.quick {
        println!("A quick run shows that everything works; its figures mean nothing.\n");
    }
    let texts = tables.iter().map(|table| results.markdown(table));
    texts.filter(|text| !text.is_empty()).for_each(|text| println!("{text}"));
    for (name, failure) in &failures {
        match failure {
            Failure::NotInstalled(remedy) => println!("{name}: {remedy}"),
            Failure::Failed(why) => println!("Failed ({name}): {why}"),
        }
    }
    if let Some(setup) = setup {
        tables.retain(|table| entries.iter().any(|entry| entry.table.name == table.name));
        Run { setup, results }.update_page(&tables)?;
        eprintln!("ringway-suite: updated docs/benchmarks.md");
    }
    Ok(failures.values().all(|failure| matches!(failure, Failure::NotInstalled(_))))
}

/// Returns the tables and the rows that the arguments ask for.
fn chosen(arguments: &Arguments) -> (Vec<&'static Table>, Vec<Entry>) {
    let mut tables = TABLES.to_vec();
    tables.extend(FURTHER.into_iter().filter(|_| !arguments.page));
    if arguments.overload {
        tables = vec![&OVERLOAD];
    } else if arguments.before.is_some() {
        tables = vec![&BUILDS];
    } else if arguments.readme {
        tables = HEADLINES.map(|(table, _)| table).to_vec();
    } else if arguments.peers {
        tables.retain(|table| table.rows.iter().any(Row::is_other_system));
    }
    let mut entries: Vec<_> = tables.iter().flat_map(|table| table.entries()).collect();
    if !(arguments.page || arguments.peers || arguments.readme) {
        entries.retain(|entry| !entry.row.is_other_system());
    }
    if !arguments.only.is_empty() {
        let is_named = |it: &Entry| arguments.only.iter().any(|text| it.name().contains(text));
        let named: Vec<_> = entries.iter().copied().filter(is_named).collect();
        // A ratio needs both of its rows from the same minute.
        entries.retain(|it| is_named(it) || named.iter().any(|named| named.is_against(*it)));
    }
    (tables, entries)
}

/// Measures `entries`, and writes the page if all of its rows have results then.
fn page(
    arguments: &Arguments,
    entries: &[Entry],
    rounds: u32,
    bench: &Bench,
) -> Result<(), Box<dyn Error>> {
    if arguments.into.is_none() && (arguments.quick || cfg!(debug_assertions)) {
        return Err("figures of --quick or of a debug build mean nothing: add --into FOLDER".into());
    }
    let file = match (&arguments.json, &arguments.into) {
        (Some(file), _) => file.clone(),
        (None, Some(folder)) => folder.join("figures.json"),
        (None, None) => std::env::current_exe()?.with_file_name("figures.json"),
    };
    let mut run = Run { setup: Setup::read(bench, rounds)?, results: Results::default() };
    if arguments.resume || !arguments.only.is_empty() {
        run = Run::resume(&file, &run.setup)?;
    }
    if !arguments.resume {
        run.results.0.retain(|name, _| entries.iter().all(|entry| entry.name() != *name));
    }
    let Run { setup, results } = &mut run;
    let save = |it: &Results| Run { setup: setup.clone(), results: it.clone() }.save(&file);
    for (name, failure) in results.measure(entries, setup.rounds, bench, save)? {
        eprintln!("Failed ({name}): {failure}");
    }
    eprintln!("ringway-suite: the results are in {}", file.display());
    run.write_page(arguments.into.as_deref().unwrap_or(Path::new(".")))?;
    eprintln!("ringway-suite: wrote docs/benchmarks.md, docs/charts/ and README.md");
    Ok(())
}

fn bench(arguments: &Arguments) -> Result<Bench, Box<dyn Error>> {
    let cpus = CpuPair::choose(arguments.server_cpu, arguments.client_cpu)?;
    let program = match &arguments.program {
        // Workers are started in another folder.
        Some(program) => std::path::absolute(program)?,
        None => std::env::current_exe()?.with_file_name("ringway"),
    };
    let milliseconds = if arguments.quick { [100, 100] } else { [1_500, 3_000] };
    let [duration, idle] = milliseconds.map(Duration::from_millis);
    Ok(Bench { program, cpus, duration, idle, is_quick: arguments.quick })
}
