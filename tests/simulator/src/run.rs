//! One run: a seed decides everything, and the checker has the last word.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::rc::Rc;

use crate::backlog::{Account, Backlog};
use crate::canary::Canary;
use crate::cluster::Cluster;
use crate::faults::{Faults, StorageFaults};
use crate::network::Network;
use crate::scheduler::Scheduler;
use crate::trace::Trace;
use ringway_checker::Verdict;
use ringway_checker::chance::Chance;
use ringway_checker::clients::ClientSide;
use ringway_checker::clients::fifo::Fifo;
use ringway_checker::clients::jobs::Jobs;
use ringway_checker::clients::queues::{self, Scene};
use ringway_checker::clients::relay::Relay;
use ringway_checker::clients::workflows::Workflows;
use ringway_protocol::Level;
use ringway_shards::queue::partitions::Partitions;

thread_local! {
    /// Whether a panic of this thread is a part of the run.
    static EXPECTS_PANIC: Cell<bool> = const { Cell::new(false) };
}

/// Returns true if a panic of this thread would be a part of the run, and nothing to report.
pub fn expects_panic() -> bool {
    EXPECTS_PANIC.get()
}

/// Calls a function that may panic with a text that begins like this, as a shard does to end its
/// process. Returns `None` if it did.
pub(crate) fn expect_panic<T>(expected: &str, call: impl FnOnce() -> T) -> Option<T> {
    EXPECTS_PANIC.set(true);
    let returned = catch_unwind(AssertUnwindSafe(call));
    EXPECTS_PANIC.set(false);
    returned
        .map_err(|panic| {
            let text = panic.downcast_ref::<String>();
            if !text.is_some_and(|text| text.starts_with(expected)) {
                resume_unwind(panic);
            }
        })
        .ok()
}

/// Steps of a run unless it says otherwise.
pub const STEPS_DEFAULT: u64 = 20_000;

/// How a run differs from what its seed alone would make it.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Steps before the world calms down.
    pub steps: u64,
    /// How many shards; `None` lets the seed choose 1 to 4.
    pub shards: Option<usize>,
    /// A planted bug.
    pub canary: Option<Canary>,
    /// Whether it is planted, or only given its occasion: a run that must be clean.
    pub planted: bool,
    /// Whether every event is printed on stderr.
    pub trace: bool,
    /// Whether clients use workflows, job control and a relay of transfers. It changes what else
    /// happens under a seed.
    pub workflows: bool,
    /// Whether the plane has a data directory in any case. Otherwise half of the seeds have one.
    pub data: bool,
    /// Whether a client keeps a backlog on a small disk. The run then judges its cost too.
    pub backlog: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            steps: STEPS_DEFAULT,
            shards: None,
            canary: None,
            planted: true,
            trace: false,
            workflows: false,
            data: false,
            backlog: false,
        }
    }
}

/// A run in which nothing was wrong.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    /// Its seed.
    pub seed: u64,
    /// The hash of everything that happened: the same for the same seed and options.
    pub hash: u64,
    /// How many shards it had.
    pub shards: usize,
    /// Simulated nanoseconds.
    pub simulated_ns: u64,
    /// Completions, reads and other events.
    pub events: u64,
    /// Connections that clients opened.
    pub connections: u64,
    /// Messages that clients put.
    pub messages: u64,
    /// How often each fault happened.
    pub tally: BTreeMap<&'static str, u64>,
}

impl Report {
    /// Returns how many completions ended early, were short, had no buffer or raced with a cancel.
    pub fn completion_faults(&self) -> u64 {
        let names = [
            "multishots that ended with data",
            "receives that ended without data",
            "receives without a buffer",
            "short sends",
            "cancels that raced",
        ];
        names.iter().filter_map(|name| self.tally.get(name)).sum()
    }
}

/// A run that found something.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    /// Its seed.
    pub seed: u64,
    /// What was wrong, a sentence each.
    pub sentences: Vec<String>,
    /// The hash up to there.
    pub hash: u64,
    /// The command that shows it again.
    pub replay: String,
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "seed {} failed:", self.seed)?;
        for sentence in self.sentences.iter().take(20) {
            writeln!(f, "  {sentence}")?;
        }
        write!(f, "replay with: {}", self.replay)
    }
}

/// Runs a seed in the world that it draws. A violated rule of the kernel, a panic of a shard and a
/// verdict of the checker are failures alike.
pub fn run(seed: u64, options: Options) -> Result<Report, Failure> {
    run_in(seed, options, |_| ())
}

/// Runs a seed in the world that it draws, changed by `change`.
pub fn run_in(
    seed: u64,
    options: Options,
    change: impl FnOnce(&mut Faults),
) -> Result<Report, Failure> {
    run_with(seed, options, change, |_| None)
}

/// Runs a seed on the cluster that `cluster` creates for the partitions of the plane.
pub fn run_on(
    seed: u64,
    options: Options,
    cluster: impl FnOnce(Partitions) -> Box<dyn Cluster>,
) -> Result<Report, Failure> {
    run_with(seed, Options { data: true, ..options }, |_| (), |it| Some(cluster(it)))
}

fn run_with(
    seed: u64,
    options: Options,
    change: impl FnOnce(&mut Faults),
    cluster: impl FnOnce(Partitions) -> Option<Box<dyn Cluster>>,
) -> Result<Report, Failure> {
    let mut chance = Chance::new(seed);
    let mut faults = Faults::draw(&mut chance, StorageFaults::draw(&mut Chance::new(!seed)));
    faults.stores |= options.data;
    if options.backlog {
        faults.prepare_backlog(&mut chance);
    }
    change(&mut faults);
    if let Some(canary) = options.canary {
        canary.provoke(&mut faults);
    }
    let drawn = chance.between(1, 4) as usize;
    let shards = options.shards.unwrap_or(drawn);
    let trace = Trace::new(options.trace);
    let mut network = Network::new((shards, shards + 1), faults, chance.fork(), trace);
    if let Some(canary) = options.canary.filter(|_| options.planted) {
        network.plant(canary);
    }
    let network = Rc::new(RefCell::new(network));
    let started_ns = network.borrow().now_ns();
    let mut plans = queues::draw(Scene::simulated(), &mut chance);
    if let Some(canary) = options.canary {
        canary.season(&mut plans);
    }
    if network.borrow().faults().has_written_queues() {
        plans.iter_mut().skip(1).for_each(|plan| plan.options.level = Level::Written);
    }
    let plans: Rc<[_]> = plans.into();
    let mut scheduler = Scheduler::new(network.clone(), shards, plans, chance.fork(), cluster);
    if options.workflows {
        scheduler.run_script(Box::<Workflows>::default(), chance.fork());
        scheduler.run_script(Box::<Jobs>::default(), chance.fork());
        scheduler.run_script(Box::<Fifo>::default(), chance.fork());
    }
    if options.workflows || options.canary == Some(Canary::TransferEarly) {
        scheduler.run_script(Box::<Relay>::default(), chance.fork());
    }
    let account = options.backlog.then(Rc::<Account>::default);
    if let Some(account) = &account {
        scheduler.run_script(Box::new(Backlog::new(&mut chance, account.clone())), chance.fork());
    }
    if options.trace {
        scheduler.checker.print();
    }
    let ran = catch_unwind(AssertUnwindSafe(|| play(scheduler, options.steps, account)));
    let network = network.borrow();
    let hash = network.trace().hash();
    let sentences = match ran {
        Ok(Ok((connections, messages))) => {
            let (events, tally) = (network.trace().events(), network.tally().clone());
            let simulated_ns = network.now_ns() - started_ns;
            return Ok(Report {
                seed,
                hash,
                shards,
                simulated_ns,
                events,
                connections,
                messages,
                tally,
            });
        }
        Ok(Err(sentences)) => sentences,
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| text.to_string()));
            vec![text.unwrap_or_else(|| "a panic without a sentence".to_owned())]
        }
    };
    Err(Failure { seed, sentences, hash, replay: replay(seed, options) })
}

/// The whole story of a run; returns how many connections and messages it had.
fn play(
    mut scheduler: Scheduler,
    steps: u64,
    account: Option<Rc<Account>>,
) -> Result<(u64, u64), Vec<String>> {
    scheduler.run(steps);
    scheduler.calm();
    let mut sentences = Vec::new();
    let settled = scheduler.settle_requests().and_then(|()| match &account {
        Some(account) => scheduler.consume_backlog(account).and_then(|bytes| account.judge(bytes)),
        None => scheduler.end_scripts(),
    });
    let swept = settled.and_then(|()| scheduler.sweep());
    // Messages that no client has received are only lost if the queues are empty.
    let whole = swept.is_ok();
    let freed = swept.and_then(|()| account.map_or(Ok(()), |_| scheduler.await_room()));
    if let Err(sentence) = freed.and_then(|()| scheduler.end()) {
        sentences.push(sentence);
    }
    scheduler.tally_shards();
    let totals = scheduler.totals();
    scheduler.note_stalls();
    let mut violations = std::mem::take(&mut scheduler.checker).finish();
    violations.retain(|violation| whole || violation.verdict != Verdict::Lost);
    sentences.extend(violations.iter().map(ToString::to_string));
    if sentences.is_empty() { Ok(totals) } else { Err(sentences) }
}

fn replay(seed: u64, options: Options) -> String {
    let mut command = format!("cargo run -p ringway-simulator -- --seed {seed}");
    if options.workflows {
        command += " --workflows";
    }
    if options.data {
        command += " --data";
    }
    if options.backlog {
        command += " --backlog";
    }
    if let Some(shards) = options.shards {
        command += &format!(" --shards {shards}");
    }
    if options.steps != STEPS_DEFAULT {
        command += &format!(" --steps {}", options.steps);
    }
    if let Some(canary) = options.canary {
        command += &format!(" --canary {}", canary.as_str());
    }
    command
}
