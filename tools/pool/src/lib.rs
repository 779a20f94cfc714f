//! `ringway work`: runs a function or a program for each message of a queue, in processes that it
//! starts, watches over and replaces.
//!
//! | file | purpose |
//! |---|---|
//! | `credit` | how many jobs the pool gets |
//! | `watch` | stops cancelled jobs, and follows the limits of the queue |
//! | `pool` | the state of a pool, the order of its stages, and its end |
//! | `assign`, `sessions`, `worker` | which worker gets which job |
//! | `attempts` | the limit of attempts of a job, and when the server hears that it begins |
//! | `held` | tells a program which job it holds |
//! | `supervise` | starts and ends workers |
//! | `lines`, `unread` | which job a worker's line ends, and workers that read no job |
//! | `reload` | loads new code, and replaces the workers with it |
//! | `launch`, `template`, `release` | how and where a worker process is started |
//! | `process`, `input`, `output` | the channels of a worker process |
//! | `job`, `answer` | jobs and answers as lines of text |
//! | `family` | finds and ends all processes that a worker has started |
//! | `guard` | ends the workers if this process is killed |
//! | `report` | what `ringway work ls` shows |
//!
//! All that a pool says to the server is in the module `pool` of the Rust client.

#![allow(missing_docs, reason = "only the program uses this crate")]

mod answer;
mod assign;
mod attempts;
mod credit;
mod family;
mod guard;
mod held;
mod input;
mod job;
mod launch;
mod lines;
mod output;
mod pool;
mod process;
mod release;
mod reload;
pub mod report;
mod sessions;
mod supervise;
mod template;
mod unread;
mod watch;
mod worker;

use std::ffi::OsString;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use clap::{Args, Subcommand};
use ringway_client::pool::report::{note_sent, send};
use ringway_client::pool::{
    Finder, LEASE, MAIN, PAUSE, PoolKind, Source, Watcher, is_wrong_setting,
};
use ringway_client::tokio::Client;
use ringway_client::{Code, Options};
use ringway_command::connect::ServerArguments;
use ringway_command::failure::{Failure, Outcome};
use ringway_command::output::print_document;
use ringway_command::output::{documented, one_line, print_rows};
use ringway_command::patience::Patience;
use ringway_command::remedy::failure;
use ringway_command::text::several;
use ringway_command::units::{Size, Span, count, count_within};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use self::launch::{QUEUE_VARIABLE, Work};
use self::pool::{Event, Events, Pool, PoolOptions};

const EXAMPLES: &str = "\
Examples:
  ringway work jobs --python tasks:handle              calls handle(job) of tasks.py
  ringway work shop --python tasks:app                 runs the tasks of a ringway.Tasks
  ringway work jobs -n 16 --deadline 5m --python tasks:handle
  ringway work jobs -- node worker.js                  any program: see docs/workers.md
  ringway work ls                                      shows the workers of all pools

Signals: SIGTERM and Ctrl-C let running jobs finish, a second one ends them; SIGHUP loads the code \
again and replaces each worker when it has no job.";

/// How often the supervisor looks for what is due.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How often it reports.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// File descriptors that each worker needs here while it starts, and those for all else.
const FILES_PER_WORKER: u64 = 9;
const FILES_BESIDE: u64 = 256;

#[derive(Args)]
#[command(after_help = EXAMPLES, args_conflicts_with_subcommands = true)]
#[command(subcommand_negates_reqs = true)]
pub struct WorkArguments {
    #[command(flatten)]
    server: ServerArguments,

    #[command(subcommand)]
    verb: Option<Verb>,

    /// Name of the queue; it is created if there is none at the start, and otherwise awaited
    #[arg(required_unless_present = "guard")]
    queue: Option<String>,

    /// Workers; as many as CPUs by default
    #[arg(short = 'n', long, value_name = "N",
        value_parser = count_within::<u16>(1..=1024))]
    workers: Option<u16>,

    /// Function that is called with each job, or a ringway.Tasks
    #[arg(long, value_name = "MODULE:FUNCTION", required_unless_present_any = ["command", "guard"])]
    python: Option<String>,

    /// Start an interpreter for each worker, for modules that start threads or use a GPU
    #[arg(long, requires = "python")]
    fresh: bool,

    /// Group of consumers
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,

    /// End a worker whose job takes longer, unless the job has its own time limit
    #[arg(long, value_name = "DURATION", value_parser = Span::within(1, LEASE.as_millis() as u64))]
    deadline: Option<Span>,

    /// Replace a worker that needs more memory, after its job
    #[arg(long, value_name = "SIZE")]
    memory_max: Option<Size>,

    /// Attempts of a job that has no limit of its own; by default those of the queue
    #[arg(long, value_name = "N",
        value_parser = count::<u32>)]
    deliveries_max: Option<u32>,

    /// How long running jobs may take after SIGTERM
    #[arg(long, value_name = "DURATION", default_value = "30s")]
    drain: Span,

    /// How long a cancelled job may clean up after its signal, before its worker is killed
    #[arg(long, value_name = "DURATION", default_value = "5s")]
    cancel_grace: Span,

    /// Load the code again when one of its files changes
    #[arg(long)]
    reload: bool,

    /// Let a session move to another worker when its own has been busy for a second
    #[arg(long)]
    move_sessions: bool,

    /// End the process groups that stdin names when it ends
    #[arg(long, hide = true)]
    guard: bool,

    /// Program that reads jobs from stdin and writes answers to stdout
    #[arg(last = true, value_name = "PROGRAM", conflicts_with = "python")]
    command: Vec<OsString>,
}

#[derive(Subcommand)]
enum Verb {
    /// Show all pools: what each worker does, and has done
    Ls {
        /// Print one JSON document
        #[arg(long)]
        json: bool,

        #[command(flatten)]
        patience: Patience,
    },
}

pub fn run(arguments: WorkArguments) -> Outcome {
    if arguments.guard {
        return guard::run();
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(unable)?;
    match arguments.verb {
        Some(Verb::Ls { json, patience }) => {
            documented(list(&runtime, &arguments.server, patience, json), json)
        }
        None => runtime.block_on(work(arguments)),
    }
}

fn list(
    runtime: &tokio::runtime::Runtime,
    server: &ServerArguments,
    patience: Patience,
    as_json: bool,
) -> Outcome {
    let options = server.connect.options(&server.address, &server.token)?;
    let attempt = |options: &_| runtime.block_on(Client::connect(&server.address, options));
    let client = patience.connect(&options, attempt).map_err(failure)?;
    let pools = runtime.block_on(report::latest(&client)).map_err(failure)?;
    if as_json {
        return print_document(&json!({ "pools": pools }));
    }
    let heading = [
        "queue",
        "supervisor",
        "worker",
        "state",
        "job",
        "busy s",
        "jobs",
        "errors",
        "restarts",
        "MiB",
        "recovery ms",
        "release",
    ];
    let rows = pools.iter().flat_map(|pool| {
        pool.workers.iter().map(move |worker| {
            vec![
                one_line(pool.queue.as_bytes()),
                format!("{}:{}", one_line(pool.host.as_bytes()), pool.pid),
                worker.pid.to_string(),
                worker.state.clone(),
                worker.job.clone().unwrap_or_else(|| "-".to_owned()),
                worker.busy_ms.map_or("-".to_owned(), |ms| format!("{:.1}", ms as f64 / 1e3)),
                worker.jobs.to_string(),
                worker.errors.to_string(),
                worker.restarts.to_string(),
                (worker.memory_bytes >> 20).to_string(),
                format!("{:.1}", worker.recovery_ms),
                worker.release.as_ref().map_or("-".to_owned(), |it| one_line(it.as_bytes())),
            ]
        })
    });
    print_rows(&heading, 5, rows)?;
    for pool in &pools {
        if let Some(why) = &pool.failed_reload {
            let [queue, host, why] =
                [&pool.queue, &pool.host, why].map(|it| one_line(it.as_bytes()));
            eprintln!("the pool {host}:{} of {queue} runs old code: {why}", pool.pid);
        }
    }
    Ok(())
}

fn unable(error: io::Error) -> Failure {
    Failure::failed(format!("cannot start: {error}"), "raise the limits")
}

/// The signals that a pool reacts to.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl Signals {
    fn catch() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }
}

async fn work(arguments: WorkArguments) -> Outcome {
    ringway_command::logging::begin_unlimited();
    let mut signals = Signals::catch().map_err(unable)?;
    let server = &arguments.server;
    let connection = server.connect.options(&server.address, &server.token)?;
    let client = tokio::select! {
        client = wait_for_server(&server.address, &connection) => client?,
        _ = signals.terminate.recv() => return Ok(()),
        _ = signals.interrupt.recv() => return Ok(()),
    };
    let name = arguments.queue.expect("clap asks for it");
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let options = PoolOptions {
        workers: arguments.workers.map_or(cpus, usize::from),
        work: match arguments.python {
            Some(target) => {
                let mut variables = server.variables();
                variables.push((QUEUE_VARIABLE, name.clone().into()));
                Work::Python { target, fresh: arguments.fresh, variables }
            }
            None => Work::Program { words: arguments.command },
        },
        group: arguments.group.clone(),
        deadline: arguments.deadline.map(|deadline| deadline.0),
        memory_max: arguments.memory_max.map(|size| size.0),
        deliveries_max: arguments.deliveries_max.unwrap_or_default(),
        drain: arguments.drain.0,
        cancel_grace: arguments.cancel_grace.0,
        reload: arguments.reload,
        moves_sessions: arguments.move_sessions,
    };
    allow_files(options.workers as u64 * FILES_PER_WORKER + FILES_BESIDE);
    let (events, mut happened) = unbounded_channel();
    let mut pool = Pool::new(options, &client, Events(events)).map_err(unable)?;
    let (credit, news) = (pool.credit.demand.follow(), pool.events.outlet());
    let (mut sources, wanted) = (JoinSet::new(), Arc::clone(&pool.watch));
    let watcher =
        Watcher { client: client.clone(), queue: name.clone(), news: news.clone(), wanted };
    let (its_client, queue, job_numbers) = (client.clone(), name.clone(), Arc::default());
    let source = move || Source {
        client: its_client.clone(),
        find: finder(its_client.clone(), true),
        queue: queue.clone(),
        group: arguments.group.clone(),
        kind: PoolKind::Processes,
        number: MAIN,
        credit: credit.clone(),
        news: news.clone(),
        job_numbers: Arc::clone(&job_numbers),
    };
    sources.spawn(source().run());
    sources.spawn(watcher.run());
    supervise(&mut pool, &mut happened, &mut signals, &client, &name).await;
    pool.leave();
    let unsent = pool.settler.unsent();
    // The leases of the remaining ones have ended, perhaps long ago, so other pools have the jobs.
    if let count @ 1.. = pool.settler.unconfirmed() - unsent {
        let jobs = several(count as u64, "job");
        log::warn!("the outcome of {jobs} came after the end of the lease, and does not count");
    }
    let refusal = pool.refusal.take();
    drop((sources, pool));
    tokio::task::yield_now().await;
    refusal.map_or(client.close().await, Err).map_err(failure)?;
    if unsent > 0 {
        let jobs = several(unsent as u64, "job");
        return Err(Failure::failed(
            format!("the server has not confirmed the outcome of {jobs}, which may run again"),
            "check the server, or give the pool a longer --drain",
        ));
    }
    Ok(())
}

/// Finds a queue. With `creates`, it declares the queue if the user may do that, but only until it
/// has found it once: a queue that was deleted must not return without its options. The client
/// repeats the declaration after a restart that has lost the queues.
fn finder(client: Client, creates: bool) -> Finder {
    let creates = Arc::new(AtomicBool::new(creates));
    let find = move |client: Client, creates: Arc<AtomicBool>, name: String| async move {
        let opened = client.open(&name).await;
        let may_exist = opened.as_ref().err().is_none_or(|it| it.code() == Some(Code::NoSuchQueue));
        if !may_exist || !creates.load(Relaxed) {
            return opened;
        }
        let found = match client.declare_new(&name, None).await {
            Ok((queue, true)) => {
                log::info!("created the missing queue {name}, with the default options");
                Ok(queue)
            }
            Err(refusal) if opened.is_ok() || refusal.code() == Some(Code::Forbidden) => opened,
            declared => declared.map(|(queue, _)| queue),
        };
        found.inspect(|_| creates.store(false, Relaxed))
    };
    Arc::new(move |name| Box::pin(find(client.clone(), Arc::clone(&creates), name)))
}

/// Connects, and tries again for as long as the server is away.
async fn wait_for_server(address: &str, options: &Options) -> Result<Client, Failure> {
    let mut complaint = String::new();
    loop {
        match Client::connect(address, options).await {
            Ok(client) => return Ok(client),
            Err(error) if is_wrong_setting(&error) => return Err(failure(error)),
            Err(error) if error.to_string() != complaint => {
                complaint = error.to_string();
                log::warn!("waiting for the server: {complaint}");
            }
            Err(_) => {}
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Raises the limit of open files to this number, as far as that is allowed.
fn allow_files(needed: u64) {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: Some(needed.min(maximum.unwrap_or(needed))), maximum };
    if current.is_some_and(|current| current < needed)
        && let Err(error) = setrlimit(Resource::Nofile, raised)
    {
        log::warn!("the limit of open files may be too low for the workers: {error}");
    }
}

/// Runs the pool until it was asked to end and has ended.
async fn supervise(
    pool: &mut Pool,
    happened: &mut UnboundedReceiver<Event>,
    signals: &mut Signals,
    client: &Client,
    name: &str,
) {
    let (mut look, mut report) = (interval(LOOK_EVERY), interval(REPORT_EVERY));
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    report.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut reports, mut complaint) = (JoinSet::new(), None);
    while !pool.is_over() {
        let mut is_due = false;
        tokio::select! {
            biased;
            _ = signals.terminate.recv() => pool.end(),
            _ = signals.interrupt.recv() => pool.end(),
            _ = signals.hangup.recv() => pool.reload(),
            _ = look.tick() => is_due = true,
            _ = report.tick(), if pool.queue.is_some() && reports.is_empty() => {
                if let Some(queue) = pool.queue {
                    let (report, news) = (pool.report(name), pool.events.outlet());
                    reports.spawn(send(client.clone(), queue, report, news));
                }
            }
            Some(Ok(sent)) = reports.join_next() => note_sent(sent, &mut complaint),
            Some(event) = happened.recv() => pool.handle(event),
        }
        while let Ok(event) = happened.try_recv() {
            pool.handle(event);
        }
        if is_due {
            pool.look();
        }
        pool.turn();
    }
}
