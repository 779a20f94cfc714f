//! `ringway-chaos`: the real server and real clients, while something else fails every few seconds.
//!
//! One process looks after all others. In rounds it makes queues, starts clients (this program
//! again, as `member`), brings about faults that a seed chooses, lets all clients finish, empties
//! the queues and has the checker judge all that clients asked and saw.
//!
//! | file | what it knows |
//! |---|---|
//! | `round`, `round/faults` | a round up to its judgement, and how faults come about |
//! | `round/crash` | the server is killed, and stored queues outlive it |
//! | `fault` | their names, and which is next |
//! | `ground`, `server`, `room` | the server, the way to it, and what is done to it |
//! | `storage`, `backlog` | the disk, the memory and the backlog of a run, and what they cost |
//! | `cluster` | rounds with a cluster in place of the server |
//! | `application` | rounds with pools, calls and workflows in place of those clients |
//! | `requests` | rounds of requests from the tables of all operations, with little memory |
//! | `year` | a compressed year of a shop in place of the rounds |
//! | `member` | a client's process, from inside and from outside |
//! | `tally`, `recovery`, `report` | figures, causes and the verdict |

mod application;
mod backlog;
mod cluster;
mod fault;
mod ground;
mod member;
mod recovery;
mod report;
mod requests;
mod room;
mod round;
mod server;
mod storage;
mod tally;
mod year;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use clap::{Args, Parser, Subcommand};
use ringway_chaos::crew::Plant;
use ringway_checker::chance::Chance;
use ringway_client::Level;

use backlog::{Backlog, Shape};
use fault::{Deck, Fault};
use ground::{Ground, Recipe};
use member::MemberArguments;
use report::Report;
use round::Round;
use server::Launch;
use storage::{Disk, Storage};

/// How much too early a server may read its clocks: it is stopped for up to two seconds between
/// that and acting.
const SLACK: Duration = Duration::from_secs(3);

/// The Python client of the checkout in which this program was built.
const PYTHON_CLIENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/python/src");

/// A queue of every round.
#[derive(Clone, Copy, Debug)]
struct PlaceKind {
    name: &'static str,
    /// Whether it knows repeated puts.
    remembers: bool,
    /// Those that are longer than [`SLACK`] show what comes again too early.
    lease_ms: u32,
    /// What its acknowledgements promise where the server stores queues.
    level: Level,
}

/// A queue in memory forgets which puts it knows, so it must not promise to remember them.
const PLACES: [PlaceKind; 4] = [
    PlaceKind { name: "forgetful", remembers: false, lease_ms: 800, level: Level::Written },
    PlaceKind { name: "short", remembers: true, lease_ms: 800, level: Level::Written },
    PlaceKind { name: "long", remembers: true, lease_ms: 6_000, level: Level::Durable },
    PlaceKind { name: "in-memory", remembers: false, lease_ms: 800, level: Level::OnlyMemory },
];

/// Lets real processes fail, and judges what clients asked and saw
#[derive(Parser)]
#[command(name = "ringway-chaos", version, args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(flatten)]
    settings: Settings,
    #[command(subcommand)]
    role: Option<Role>,
}

#[derive(Subcommand)]
enum Role {
    /// Work as a client until stdin ends
    #[command(hide = true)]
    Member(MemberArguments),
    /// Judge a ledger that a run with --application has stored
    Judge { ledger: PathBuf },
}

#[derive(Args)]
struct Settings {
    /// How long faults come; each round needs some seconds more
    #[arg(long, value_name = "TIME", default_value = "1m")]
    duration: humantime::Duration,
    /// How long a round lasts: its history is kept in memory
    #[arg(long, value_name = "TIME", default_value = "1m")]
    round: humantime::Duration,
    /// Time from one fault to the next, half more or less by chance
    #[arg(long, value_name = "TIME", default_value = "3s")]
    every: humantime::Duration,
    /// Which faults come, and what clients do; otherwise each run has another
    #[arg(long)]
    seed: Option<u64>,
    /// Processes of clients, each with six callers
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=64))]
    clients: u16,
    /// Shards of the server; where it stores its queues, each start has so many at most
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=64))]
    shards: u16,
    /// Use a cluster of 3 to 7 hosts, each in a network namespace
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=7))]
    hosts: u16,
    /// Let all hosts of the cluster lead partitions before each fault
    #[arg(long)]
    balanced: bool,
    /// Split the cluster into so many Raft groups and move these, during the faults
    #[arg(long, requires = "hosts")]
    groups: Option<u8>,
    /// The program that serves [default: `ringway` beside this one]
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Begin a cluster with this earlier program, and replace it host by host before the faults
    #[arg(long, value_name = "FILE", conflicts_with = "application", requires = "hosts")]
    upgrade_from: Option<PathBuf>,
    /// Store the queues of every round in this directory, and keep it [default: those of every
    /// other round, in a temporary one]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Keep so many MiB of messages through all rounds, which then all store their queues
    /// [default: by the seed]
    #[arg(long, value_name = "MIB", conflicts_with = "application")]
    backlog: Option<u64>,
    /// The shape of this backlog [default: by the seed]
    #[arg(long, conflicts_with = "application")]
    shape: Option<Shape>,
    /// Only this fault (may be repeated) [default: all]
    #[arg(long, value_name = "FAULT")]
    only: Vec<Fault>,
    /// What the server is told as well: --serve=--spin=0s
    #[arg(long, value_name = "FLAG")]
    serve: Vec<String>,
    /// Run an application with users, pools, calls and workflows in place of the clients
    #[arg(long, conflicts_with_all = ["clients", "balanced", "plant"])]
    application: bool,
    /// The folder with the application's Python package `ringway`
    #[arg(long, value_name = "DIR", default_value = PYTHON_CLIENT, hide_default_value = true)]
    python_client: PathBuf,
    /// How long the application waits for a call or an instance; more than --round
    #[arg(long, value_name = "TIME", default_value = "3m")]
    patience: humantime::Duration,
    /// Send requests from the tables of all operations to servers with little memory and a small
    /// disk. Each round has the next seed
    #[arg(long, conflicts_with_all = ["application", "year", "data", "backlog", "only", "plant"])]
    requests: bool,
    /// Play a year of a shop within --duration, and compare its last month with the second. The
    /// server restarts each week with an odd seed, and never with an even one
    #[arg(long, conflicts_with_all = ["application", "hosts", "data", "backlog", "only", "plant"])]
    year: bool,
    /// The orders of that shop in a second. The memory and the disk follow from them
    #[arg(long, requires = "year", default_value_t = 200)]
    orders: u64,
    /// Harm a message at the end of each round, which must be found
    #[arg(long, hide = true)]
    plant: Option<Plant>,
}

impl Settings {
    /// Returns the fault that only a cluster has whose groups can lose their majority alone.
    fn fault_of_groups(&self) -> Option<Fault> {
        self.groups.filter(|_| self.hosts >= 5).map(|_| Fault::LoseGroup)
    }
}

fn main() -> ExitCode {
    let Arguments { settings, role } = Arguments::parse();
    match role {
        Some(Role::Member(arguments)) => {
            member::run(&arguments);
            return ExitCode::SUCCESS;
        }
        Some(Role::Judge { ledger }) => {
            let violations = application::judge_file(&ledger).unwrap_or_else(|why| vec![why]);
            violations.iter().for_each(|sentence| println!("{sentence}"));
            return if violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
        }
        None => {}
    }
    if settings.hosts > 1
        && let Err(why) = cluster::enter_namespaces()
    {
        eprintln!("{why}");
        return ExitCode::FAILURE;
    }
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let seed = settings.seed.unwrap_or(since.as_secs());
    let names = if settings.application { report::OF_APPLICATION } else { report::OF_MESSAGES };
    let mut report = Report::new(seed, names);
    println!("{}", report.opening());
    let temporary = format!("ringway-chaos-data-{}", std::process::id());
    let temporary = std::env::temp_dir().join(temporary);
    let data = settings.data.as_deref().unwrap_or(&temporary);
    if let Err(sentence) = run(&settings, seed, data, &mut report) {
        report.violations.push(sentence);
    }
    let has_figures = !settings.year && !settings.requests;
    print!("{}", if has_figures { report.to_string() } else { report.verdict() });
    if report.violations.is_empty() || settings.plant.is_some() || settings.hosts > 1 {
        // It is missing if no server has stored anything there.
        let _ = fs::remove_dir_all(&temporary);
    } else {
        println!("what the server has stored is in {}", data.display());
    }
    if report.violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Round after round until the time is over. An error ends the run, and is a violation.
fn run(settings: &Settings, seed: u64, data: &Path, report: &mut Report) -> Result<(), String> {
    let interrupted = Arc::new(AtomicBool::new(false));
    for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&interrupted))
            .map_err(|error| format!("cannot catch signals: {error}"))?;
    }
    let program = match &settings.program {
        Some(program) => program.clone(),
        None => std::env::current_exe()
            .map_err(|error| format!("this program does not know where it is: {error}"))?
            .with_file_name("ringway"),
    };
    if settings.application {
        return application::run((settings, program, seed), data, &interrupted, report);
    }
    if settings.requests {
        return requests::run(settings, program, seed, data, &interrupted);
    }
    if settings.year {
        return year::run(settings, program, seed, data, &interrupted);
    }
    let storage = Storage::draw(settings, seed);
    let mut more = [&["--heartbeat=1s".to_owned()], &settings.serve[..]].concat();
    more.extend(storage.flag());
    let launch = Launch { program, more, token: String::new() };
    if settings.hosts > 1 {
        return cluster::run((settings, launch, seed), storage, &interrupted, report);
    }
    let has_disk = storage.backlog_mib > 0 && settings.data.is_none();
    let disk = has_disk.then(|| Disk::mount(data, storage.disk_mib)).transpose();
    let disk =
        disk.inspect_err(|why| println!("without a limit on the disk: {why}")).ok().flatten();
    let (shards, data) =
        (settings.shards, if disk.is_some() { &data.join("queues") } else { data });
    let mut ground = Ground::new(Recipe { launch, shards, data: data.to_owned() }, true)?;
    let mut faults = settings.only.clone();
    if faults.is_empty() {
        faults =
            Fault::OF_SERVER.into_iter().chain(disk.as_ref().map(|_| Fault::FullDisk)).collect();
    }
    ground.disk = disk;
    if let Err(why) = &ground.room {
        println!("without limits on memory: {why}");
        faults.retain(|fault| *fault != Fault::Memory);
        if faults.is_empty() {
            return Err("no other fault is left: add one with --only".to_owned());
        }
    }
    let (mut chance, mut deck) = (Chance::new(seed), Deck::new(faults));
    let (began, mut left) = (Instant::now(), *settings.duration);
    let backlog = Backlog::start(ground.direct()?, seed, storage)?;
    for number in 1.. {
        if left.is_zero() || interrupted.load(Ordering::Relaxed) {
            break;
        }
        let (time, members) = (left.min(*settings.round), settings.clients.into());
        left -= time;
        ground.store(settings.data.is_some() || backlog.is_some() || number % 2 == 1)?;
        let until = Instant::now() + time;
        let mut round = Round::begin(&mut ground, seed, number, members, chance.fork())?;
        let mut broken = None;
        while pause(*settings.every, &mut chance, until, &interrupted) {
            let fault = deck.draw(&mut chance);
            *report.faults.entry(fault).or_default() += 1;
            let suffered = round.suffer(fault).and_then(|line| round.look().map(|()| line));
            match suffered {
                Ok(line) => println!("{:8.1} s  {line}", began.elapsed().as_secs_f64()),
                Err(sentence) => {
                    broken = Some(sentence);
                    break;
                }
            }
        }
        let outcome = round.end(settings.plant);
        println!("{:8.1} s  {}", began.elapsed().as_secs_f64(), report.add(number, outcome));
        if let Some(sentence) = broken {
            return Err(sentence);
        }
    }
    let Some(backlog) = backlog else { return Ok(()) };
    storage::forget_cached(data);
    let (before, drained) = (ground.server.disk_bytes()?, backlog.end()?);
    let after = ground.server.disk_bytes()?;
    storage::judge_cost([0, 1].map(|at| after[at] - before[at]), drained)?;
    storage::await_room(data)
}

/// Lets time pass until the next fault; returns whether there is to be one.
fn pause(every: Duration, chance: &mut Chance, until: Instant, interrupted: &AtomicBool) -> bool {
    let every_us = every.as_micros() as u64;
    let next =
        Instant::now() + Duration::from_micros(chance.between(every_us / 2, every_us * 3 / 2));
    while Instant::now() < next.min(until) && !interrupted.load(Ordering::Relaxed) {
        thread::sleep(Duration::from_millis(10));
    }
    next < until && !interrupted.load(Ordering::Relaxed)
}
