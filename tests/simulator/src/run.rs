//! One run: a seed decides everything, and the checker has the last word.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::rc::Rc;

use crate::backlog::{Account, Backlog};
use crate::canary::Canary;
use crate::cluster::Cluster;
use crate::faults::{Faults, StorageFaults};
use crate::network::Network;
use crate::scheduler::{Observed, Scheduler};
use crate::swarm::Swarm;
use crate::trace::Trace;
use ringway_checker::Verdict;
use ringway_checker::chance::Chance;
use ringway_checker::clients::ClientSide;
use ringway_checker::clients::fifo::Fifo;
use ringway_checker::clients::jobs::Jobs;
use ringway_checker::clients::operator::Operator;
use ringway_checker::clients::pools::Pool;
use ringway_checker::clients::queues::{self, QueuePlan, Scene};
use ringway_checker::clients::relay::Relay;
use ringway_checker::clients::uploads::Uploads;
use ringway_checker::clients::workflows::Workflows;
use ringway_generator::{Generator, Operation, Scale};
use ringway_protocol::Level;
use ringway_shards::queue::partitions::Partitions;
use ringway_shards::queue::trials::Reached;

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
/// A swarm seed takes this fraction of the steps, since its clients do more in each.
const SWARM_STEPS_DIVISOR: u64 = 4;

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
    /// Whether the seed chooses only a few features, and the habits of its clients.
    pub swarm: bool,
    /// Whether requests are drawn from the tables of all operations, in the world of a swarm.
    pub requests: bool,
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
            swarm: false,
            requests: false,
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
    /// How often each fast path ran in each state.
    pub reached: Reached,
    /// The generated operations that were carried out at least once.
    pub operations: BTreeSet<Operation>,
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

impl Failure {
    pub(crate) fn new(
        seed: u64,
        options: Options,
        swarm: Option<&Swarm>,
        mut sentences: Vec<String>,
        hash: u64,
    ) -> Self {
        let mut replay = replay(seed, options);
        if options.requests {
            replay += " --requests";
        } else if let Some(swarm) = swarm {
            sentences.insert(0, format!("{swarm:?}"));
            replay += if swarm.is_in_step { " --compare" } else { " --swarm" };
        }
        Self { seed, sentences, hash, replay }
    }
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
    let swarm = swarm_of(seed, options);
    Ok(run_with(seed, options, swarm, change, |_| None)?.0)
}

/// Runs a seed on the cluster that `cluster` creates for the partitions of the plane.
pub fn run_on(
    seed: u64,
    options: Options,
    cluster: impl FnOnce(Partitions) -> Box<dyn Cluster>,
) -> Result<Report, Failure> {
    let mut swarm = swarm_of(seed, options);
    swarm.iter_mut().for_each(|swarm| swarm.judges_refusals = false);
    // The hosts would exchange heartbeats for the half minute that a frozen pool takes.
    swarm.iter_mut().for_each(|swarm| swarm.has_pools = false);
    Ok(run_with(seed, Options { data: true, ..options }, swarm, |_| (), |it| Some(cluster(it)))?.0)
}

fn swarm_of(seed: u64, options: Options) -> Option<Swarm> {
    match options.requests {
        true => Some(Swarm::for_requests(seed)),
        false => options.swarm.then(|| Swarm::draw(seed)),
    }
}

/// Runs a seed with given choices.
pub(crate) fn run_swarm(
    seed: u64,
    options: Options,
    swarm: Swarm,
) -> Result<(Report, Vec<Observed>), Failure> {
    run_with(seed, options, Some(swarm), |_| (), |_| None)
}

fn run_with(
    seed: u64,
    options: Options,
    swarm: Option<Swarm>,
    change: impl FnOnce(&mut Faults),
    cluster: impl FnOnce(Partitions) -> Option<Box<dyn Cluster>>,
) -> Result<(Report, Vec<Observed>), Failure> {
    let (mut chance, swarm) = (Chance::new(seed), swarm.as_ref());
    let drawn = Faults::draw(&mut chance, StorageFaults::draw(&mut Chance::new(!seed)));
    let mut faults = swarm.map(|it| it.world(&drawn)).unwrap_or(drawn);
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
    // The generator prints its requests, between which all other events would be noise.
    let trace = Trace::new(options.trace && !options.requests);
    let mut network = Network::new(shards, shards + 1, faults, chance.fork(), trace);
    if let Some(canary) = options.canary.filter(|_| options.planted) {
        network.plant(canary);
    }
    let network = Rc::new(RefCell::new(network));
    let (started_ns, mut observed) = (network.borrow().now_ns(), Vec::new());
    let mut generator = Generator::new(seed, Scale::Small, shards + 1);
    let play = || {
        let plans = plans(options, swarm, network.borrow().faults(), &mut chance);
        let mut scheduler = Scheduler::new(network.clone(), shards, plans, chance.fork(), cluster);
        if let Some(swarm) = swarm.filter(|_| options.requests) {
            return generate(scheduler, &mut generator, options, swarm);
        }
        let account = add_clients(&mut scheduler, options, swarm, &mut chance);
        // Planted bugs and differences between paths have to show in what clients see.
        scheduler.shards.is_checked =
            options.canary.is_none() && !swarm.is_some_and(|it| it.is_in_step);
        match swarm.map(|it| it.is_in_step) {
            None => scheduler.run(options.steps),
            Some(false) => scheduler.run(options.steps / SWARM_STEPS_DIVISOR),
            Some(true) => observed = scheduler.run_in_step(options.steps / SWARM_STEPS_DIVISOR),
        }
        conclude(scheduler, account)
    };
    let trial = swarm.map(Swarm::trial).unwrap_or_default();
    let (ran, reached) = trial.run(|| catch_unwind(AssertUnwindSafe(play)));
    let ran = ran.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| text.to_string()));
        Err(vec![text.unwrap_or_else(|| "a panic without a sentence".to_owned())])
    });
    let network = network.borrow();
    let (hash, events) = (network.trace().hash(), network.trace().events());
    let (connections, messages) = ran.map_err(|it| Failure::new(seed, options, swarm, it, hash))?;
    let (simulated_ns, tally) = (network.now_ns() - started_ns, network.tally().clone());
    let operations = generator.tally.iter().filter(|(_, [done, _])| *done > 0).map(|it| *it.0);
    let operations = operations.collect();
    let report = Report {
        seed,
        hash,
        shards,
        simulated_ns,
        events,
        connections,
        messages,
        tally,
        reached,
        operations,
    };
    Ok((report, observed))
}

/// Draws the queues of a run.
fn plans(
    options: Options,
    swarm: Option<&Swarm>,
    faults: &Faults,
    chance: &mut Chance,
) -> Rc<[QueuePlan]> {
    let mut plans = match swarm {
        Some(swarm) => queues::with_features(Scene::simulated(), &swarm.features, chance),
        None => queues::draw(Scene::simulated(), chance),
    };
    if let Some(canary) = options.canary {
        canary.season(&mut plans);
    }
    if faults.has_written_queues() {
        plans.iter_mut().skip(1).for_each(|plan| plan.options.level = Level::Written);
    }
    plans.into()
}

/// Adds the clients with scripts. Returns the account of the backlog, if there is one.
fn add_clients(
    scheduler: &mut Scheduler,
    options: Options,
    swarm: Option<&Swarm>,
    chance: &mut Chance,
) -> Option<Rc<Account>> {
    if options.trace {
        scheduler.checker.print();
    }
    swarm.into_iter().for_each(|swarm| scheduler.keep_to(swarm.habits));
    if swarm.is_some_and(|it| it.has_uploads) {
        scheduler.run_script(Box::<Uploads>::default(), chance.fork());
    }
    if swarm.is_some_and(|it| it.has_pools) {
        Pool::all().into_iter().for_each(|it| scheduler.run_script(Box::new(it), chance.fork()));
    }
    let has_workflows = options.workflows || swarm.is_some_and(|it| it.has_workflows);
    if has_workflows {
        scheduler.run_script(Box::<Workflows>::default(), chance.fork());
        scheduler.run_script(Box::<Jobs>::default(), chance.fork());
        scheduler.run_script(Box::<Fifo>::default(), chance.fork());
        scheduler.run_script(Box::<Operator>::default(), chance.fork());
    }
    if has_workflows || options.canary == Some(Canary::TransferEarly) {
        scheduler.run_script(Box::<Relay>::default(), chance.fork());
    }
    let account = options.backlog.then(Rc::<Account>::default)?;
    scheduler.run_script(Box::new(Backlog::new(chance, account.clone())), chance.fork());
    Some(account)
}

/// Ends the faults of a run and judges it; returns how many connections and messages it had.
fn conclude(
    mut scheduler: Scheduler,
    account: Option<Rc<Account>>,
) -> Result<(u64, u64), Vec<String>> {
    scheduler.calm();
    let settled = scheduler.settle_requests().and_then(|()| match &account {
        Some(account) => scheduler.consume_backlog(account).and_then(|bytes| account.judge(bytes)),
        None => scheduler.end_scripts(),
    });
    let swept = settled.and_then(|()| scheduler.sweep());
    // Messages that no client has received are only lost if the queues are empty.
    let whole = swept.is_ok();
    let freed = swept.and_then(|()| account.map_or(Ok(()), |_| scheduler.await_room(0)));
    judge(scheduler, freed, whole)
}

/// Runs generated requests and judges them.
fn generate(
    mut scheduler: Scheduler,
    generator: &mut Generator,
    options: Options,
    swarm: &Swarm,
) -> Result<(u64, u64), Vec<String>> {
    if options.trace {
        eprintln!("{swarm:?}\n{:?}", generator.plan());
    }
    (scheduler.shards.is_checked, generator.is_traced) = (true, options.trace);
    scheduler.run_requests(generator, options.steps / 2, swarm.judges_refusals);
    scheduler.calm();
    let drained = scheduler.drain(generator);
    judge(scheduler, drained, true)
}

/// Ends a run whose queues should be empty. Messages only count as lost if it is `whole`.
fn judge(
    mut scheduler: Scheduler,
    emptied: Result<(), String>,
    whole: bool,
) -> Result<(u64, u64), Vec<String>> {
    let mut sentences = Vec::from_iter(emptied.and_then(|()| scheduler.end()).err());
    scheduler.tally_shards();
    let totals = scheduler.totals();
    scheduler.note_stalls();
    scheduler.shards.end_shards();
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
