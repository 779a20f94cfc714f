//! `ringway-sim`: runs seeds of the simulator and says what it found.

use std::alloc::System;
use std::collections::BTreeSet;
use std::process::{Command, ExitCode};
use std::time::Instant;

use clap::Parser;
use ringway_generator::Operation;
use ringway_shards::queue::trials::Reached;
use ringway_shop::{Mistake, Year};
use ringway_simulator::canary::Canary;
use ringway_simulator::compare::compare;
use ringway_simulator::reach;
use ringway_simulator::run::{Options, STEPS_DEFAULT, expects_panic, run};
use ringway_simulator::shards_under_test::WEIGH;
use ringway_simulator::year;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Runs Ringway's shards in a simulated world; everything follows from the seed.
#[derive(Parser, Debug)]
#[command(name = "ringway-sim", version)]
struct Arguments {
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How many seeds to run, one after the other.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Steps before the world calms down.
    #[arg(long, default_value_t = STEPS_DEFAULT)]
    steps: u64,
    /// How many shards; otherwise each seed chooses 1 to 4.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=64))]
    shards: Option<u16>,
    /// Plants a bug, which must make the run fail.
    #[arg(long, value_parser = canary)]
    canary: Option<Canary>,
    /// Prints every event on stderr.
    #[arg(long)]
    trace: bool,
    /// Lets clients use workflows and job control.
    #[arg(long)]
    workflows: bool,
    /// Gives every seed a data directory.
    #[arg(long)]
    data: bool,
    /// Adds a backlog on a small disk, and judges what it costs.
    #[arg(long)]
    backlog: bool,
    /// Lets each seed choose a few features, the habits of its clients, and small sizes. From 100
    /// seeds on, further ones follow until each fast path has run in each possible state.
    #[arg(long, conflicts_with_all = ["canary", "backlog"])]
    swarm: bool,
    /// Runs such seeds with and without fast paths, and compares the results.
    #[arg(long, conflicts_with_all = ["canary", "backlog", "workflows", "data", "swarm"])]
    compare: bool,
    /// Draws requests from the tables of all operations, and compares the stores with replays.
    #[arg(long, conflicts_with_all = ["canary", "backlog", "workflows", "swarm", "compare"])]
    requests: bool,
    /// Plays a year of a shop, and compares its last month with the second. The server restarts
    /// each week with an odd seed, and never with an even one.
    #[arg(long, conflicts_with_all = ["canary", "backlog", "swarm", "compare", "steps", "trace"])]
    year: bool,
    /// The weeks of its months. A week has six days.
    #[arg(long, requires = "year", default_value_t = 5)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    weeks: u64,
    /// Its orders of a day. The memory and the disk follow from them.
    #[arg(long, requires = "year", default_value_t = 400)]
    #[arg(value_parser = clap::value_parser!(u64).range(40..))]
    orders: u64,
    /// Lets the shop make a mistake, which must make the year fail.
    #[arg(long, requires = "year", value_parser = ["leak", "loss"])]
    mistake: Option<String>,
    /// Goes on after a seed has failed.
    #[arg(long)]
    keep_going: bool,
}

/// The fewest swarm seeds whose reach is judged.
const REACHING_SEEDS: u64 = 100;

fn canary(word: &str) -> Result<Canary, String> {
    Canary::from_word(word).ok_or_else(|| {
        let known = Canary::ALL
            .iter()
            .map(|canary| format!("\n  {:20} {}", canary.as_str(), canary.meaning()));
        format!("unknown; the planted bugs are:{}", known.collect::<String>())
    })
}

fn main() -> ExitCode {
    WEIGH.get_or_init(|| {
        |call| {
            let region = stats_alloc::Region::new(ALLOCATOR);
            call();
            (region.change().bytes_deallocated - region.change().bytes_allocated) as u64
        }
    });
    let arguments = Arguments::parse();
    if arguments.year {
        return play_years(&arguments);
    }
    let Arguments { seed, seeds, steps, shards, canary, trace, workflows, data, backlog, .. } =
        arguments;
    let (swarm, run) = (arguments.swarm, if arguments.compare { compare } else { run });
    let shards = shards.map(usize::from);
    let options = Options {
        steps,
        shards,
        canary,
        planted: true,
        trace,
        workflows,
        data,
        backlog,
        swarm,
        requests: arguments.requests,
    };
    // A failed assertion is a verdict here: it is reported below, with its seed.
    std::panic::set_hook(Box::new(move |panic| {
        if let Some(location) = panic.location()
            && !expects_panic()
        {
            eprintln!("an assertion failed at {location}");
            trace.then(|| eprintln!("{}", std::backtrace::Backtrace::force_capture()));
        }
    }));
    println!("commit {}, {}", output("git", &["rev-parse", "HEAD"]), output("uname", &["-sr"]));
    let started = Instant::now();
    let (mut events, mut messages, mut faults) = (0, 0, 0);
    let mut unreached = BTreeSet::from_iter(Operation::all().filter(|_| arguments.requests));
    let (mut reached, mut has_failed) = (Reached::default(), false);
    for seed in seed..seed.saturating_add(seeds) {
        match run(seed, options) {
            Ok(report) => {
                events += report.events;
                messages += report.messages;
                faults += report.completion_faults();
                reached.add(&report.reached);
                unreached = &unreached - &report.operations;
                if seeds == 1 {
                    println!(
                        "hash {:x}, {} shards: {:#?}",
                        report.hash, report.shards, report.tally
                    );
                }
            }
            Err(failure) => {
                println!("{failure}");
                has_failed = true;
                if !arguments.keep_going {
                    break;
                }
            }
        }
    }
    let mut gaps = Vec::new();
    if swarm && seeds >= REACHING_SEEDS && shards.is_none() && !has_failed {
        gaps = reach::complete_on_one_host(&mut reached, seed + seeds, |seed| {
            let report = run(seed, options).inspect_err(|failure| println!("{failure}"));
            has_failed |= report.is_err();
            report.map(|it| it.reached).unwrap_or_default()
        });
    }
    let seconds = started.elapsed().as_secs_f64();
    match arguments.requests {
        true => println!("never carried out: {unreached:?}"),
        false => print!("{}", reach::table(&reached)),
    }
    if has_failed || !gaps.is_empty() {
        gaps.iter().for_each(|gap| println!("{gap}"));
        println!("FAILED after {seconds:.1} s");
        return ExitCode::FAILURE;
    }
    println!(
        "seeds {seed} to {}: passed in {seconds:.1} s, {events} events, {messages} messages, \
         {faults} faults of completions",
        seed.saturating_add(seeds - 1)
    );
    ExitCode::SUCCESS
}

fn play_years(arguments: &Arguments) -> ExitCode {
    let Arguments { seed, seeds, shards, weeks, orders, keep_going, ref mistake, .. } = *arguments;
    let mistake =
        mistake.as_ref().map(|it| if it == "leak" { Mistake::Leak } else { Mistake::Loss });
    let heap_bytes = || {
        let stats = ALLOCATOR.stats();
        stats.bytes_allocated.saturating_sub(stats.bytes_deallocated) as u64
    };
    let mut status = ExitCode::SUCCESS;
    for seed in seed..seed.saturating_add(seeds) {
        let year = Year { seed, weeks, day_ms: 86_400_000, orders, is_noisy: false, mistake };
        if let Err(why) = year::play(year, shards.map(usize::from), heap_bytes) {
            println!("seed {seed} FAILED: {why}");
            status = ExitCode::FAILURE;
            if !keep_going {
                break;
            }
        }
    }
    status
}

/// What a command prints, or that it is not known.
fn output(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output().ok();
    let output = output.filter(|output| output.status.success());
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    text.unwrap_or_else(|| "unknown".to_owned())
}
