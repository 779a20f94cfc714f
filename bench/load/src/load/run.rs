//! The coordinator: leads the threads through the stages of a run, and asks the server for its
//! figures.
//!
//! ```text
//! put, put-take, echo:  warm up | measure for --duration | finish what is in flight
//! take:                 fill the queues | measure emptying them | again, until --duration is full
//! ```

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ringway_client::FigureTable;

use crate::figure::Figure;
use crate::live::Live;
use crate::load::books::Account;
use crate::load::control::{Control, Published, Stage, Task};
use crate::load::idle::is_open;
use crate::load::placing::Placement;
use crate::load::plan::{Created, LoadError, Plan, client};
use crate::load::report::Report;
use crate::load::settings::{Operation, Settings};
use crate::load::worker::Worker;
use crate::process::cpu_ns;

/// How often the coordinator looks at the run. It shares CPUs with what it measures.
const LOOK_NS: u64 = 100_000_000;
const SECOND_NS: u64 = 1_000_000_000;
/// The time for threads to start before the first round of an open loop is due.
const LEAD_NS: u64 = 5_000_000;
/// How long emptying the queues should take, in nanoseconds: long enough that its two ends, when
/// not all connections are at work, do not matter.
const ROUND_NS: u64 = 250_000_000;

/// Carries out a run. `interrupted` ends it early, with the report of what was done so far.
pub fn run(settings: &Settings, interrupted: &AtomicBool) -> Result<Report, LoadError> {
    Prepared::new(settings)?.run(interrupted)
}

/// A run that is connected and has its queues, and has not begun.
pub struct Prepared {
    /// With the CPUs and the way of waiting that were chosen for this server.
    settings: Settings,
    plan: Plan,
    report: Report,
}

impl Prepared {
    /// Checks the settings, connects, and makes the queues.
    pub fn new(settings: &Settings) -> Result<Self, LoadError> {
        settings.check().map_err(LoadError::Usage)?;
        let plan = Plan::make(settings)?;
        let settings = Settings { threads: plan.threads.len(), ..settings.clone() };
        let placement = Placement::of(&settings, &plan.host.address, &plan.first_figures);
        let mut report = Report::new(plan.host.welcome.shards);
        report.warnings.extend(placement.warning().into_iter().chain(plan.warning.clone()));
        report.shares_cpus = !placement.shared.is_empty();
        let settings = Settings { cpus: placement.cpus, wait: placement.wait, ..settings };
        Ok(Self { settings, plan, report })
    }

    /// Returns the new queues, which the run then leaves on the server.
    pub fn hand_over_queues(&mut self) -> Created {
        std::mem::replace(&mut self.plan.created, Created::new(&self.settings))
    }

    /// Carries it out.
    pub fn run(self, interrupted: &AtomicBool) -> Result<Report, LoadError> {
        let Self { ref settings, mut plan, report } = self;
        let (control, threads) = (&Control::new(interrupted), std::mem::take(&mut plan.threads));
        let published = &Vec::from_iter(threads.iter().map(|_| Published::default()));
        let worker = |(at, flows)| Worker::new(settings, &plan, at, flows, control, &published[at]);
        let workers = threads.into_iter().enumerate().map(worker).collect::<Result<_, _>>()?;
        let discarded = settings.has_backlog().then(|| plan.backlog()).flatten().map(|it| it.1);
        let (live, seen) = (Live::default(), Seen { discarded, ..Seen::default() });
        let mut coordinator =
            Coordinator { settings, control, published, workers, plan, report, live, seen };
        match settings.fills_first() {
            true => coordinator.fill_and_empty(),
            false => coordinator.run_for_a_time(),
        }
        Ok(coordinator.report())
    }
}

struct Coordinator<'a> {
    settings: &'a Settings,
    control: &'a Control<'a>,
    published: &'a [Published],
    workers: Vec<Worker<'a>>,
    plan: Plan,
    report: Report,
    live: Live,
    seen: Seen,
}

/// What the coordinator remembers from one look to the next.
#[derive(Default)]
struct Seen {
    messages: u64,
    refused: u64,
    /// The messages that the queues had discarded before the run.
    discarded: Option<u64>,
    /// The time and the messages of the last live line.
    shown: (u64, u64),
}

/// The server's figures at one moment.
struct Reading {
    at_ns: u64,
    plane: Result<FigureTable, String>,
    /// CPU time of the server's processes, if they are known.
    processes_ns: Option<u64>,
}

impl Coordinator<'_> {
    fn run_for_a_time(&mut self) {
        let Settings { warmup, duration, start, rate, .. } = *self.settings;
        let left = || start.and_then(|start| start.duration_since(SystemTime::now()).ok());
        while let Some(left) = left().filter(|_| !self.control.is_interrupted()) {
            self.live.show(&format!("starts in {} s", left.as_secs() + 1));
            std::thread::sleep(left.min(Duration::from_nanos(LOOK_NS)));
        }
        let (mut before, mut after) = (self.read(), None);
        // A late start shortens the warm-up, so that all hosts still measure the same time.
        let late = start.and_then(|start| start.elapsed().ok()).unwrap_or_default();
        let warmup = warmup.saturating_sub(late);
        let start_ns = self.control.now() + rate.map_or(0, |_| LEAD_NS);
        let from_ns = start_ns + warmup.as_nanos() as u64;
        self.report.began = unix_seconds() + warmup.as_secs_f64();
        self.control.run_until(from_ns + duration.as_nanos() as u64);
        self.stage(Stage { task: Task::Run, start_ns, from_ns, earlier_ns: 0 }, |this| {
            this.watch_until(from_ns);
            if !warmup.is_zero() && this.is_undisturbed() {
                before = this.read();
            }
            this.watch_until(u64::MAX);
            after = this.is_undisturbed().then(|| this.read());
        });
        let mut until_ns = self.control.until_ns();
        if self.settings.ends_when_empty && self.report.backlog == Some(0) {
            until_ns = self.workers.iter().map(|it| it.ledger.tally.done_ns).max().unwrap_or(0);
        }
        if self.plan.client.is_none() {
            // The load has had all connections of the server. Its shards were idle until the start.
            self.workers.iter_mut().for_each(Worker::disconnect);
            self.plan.client = client(self.settings).ok();
            let plane = Ok(self.plan.first_figures.clone());
            before = Reading { at_ns: start_ns, plane, processes_ns: None };
        }
        let after = after.or_else(|| (!self.is_aborted()).then(|| self.read()));
        self.add_measured(until_ns.saturating_sub(from_ns), before, after);
    }

    /// Rounds of filling and emptying. They grow from a batch until emptying takes long enough to
    /// be measured, or the queues can hold no more; only then they count.
    fn fill_and_empty(&mut self) {
        let users = self.plan.connections_per_queue;
        let most = self.settings.fill_messages(self.plan.queues.len(), users);
        let put_batch = u64::from(self.settings.put_batch());
        let (mut messages, mut grown, mut warm_ns) = (put_batch.min(most), false, 0);
        let unmeasured = |task| Stage { task, from_ns: u64::MAX, ..Stage::default() };
        let is_over = |this: &Self| this.control.until_ns() < u64::MAX;
        self.report.began = unix_seconds();
        while !is_over(self) && self.report.seconds < self.settings.duration.as_secs_f64() {
            let failed = self.sum(|it| &it.failed);
            self.stage(unmeasured(Task::Fill(messages)), |_| ());
            self.look();
            if self.seen.refused > 0 {
                self.abort("requests were refused while the queues were filled or emptied");
            }
            if is_over(self) || self.start_over(failed) {
                continue;
            }
            let measured = grown && warm_ns >= self.settings.warmup.as_nanos() as u64;
            let (before, start_ns) = (self.read(), self.control.now());
            let from_ns = if measured { start_ns } else { u64::MAX };
            let earlier_ns = (self.report.seconds * 1e9) as u64;
            let stage = Stage { task: Task::Empty(messages), start_ns, from_ns, earlier_ns };
            let took_ns = self.stage(stage, |_| ()).saturating_sub(start_ns).max(1);
            self.start_over(failed);
            if measured {
                let after = (!self.is_aborted()).then(|| self.read());
                self.add_measured(took_ns, before, after);
                continue;
            }
            warm_ns += took_ns;
            let wanted = messages.saturating_mul(ROUND_NS / took_ns).min(8 * messages);
            grown = wanted <= messages || messages >= most;
            if !grown {
                messages = (wanted / put_batch * put_batch).min(most);
            }
        }
    }

    /// Empties the queues if a failure has left an unknown number of messages. Returns true then.
    fn start_over(&mut self, failed_before: u64) -> bool {
        let has_failed = self.sum(|it| &it.failed) > failed_before;
        if has_failed
            && !self.is_aborted()
            && let Err(error) = self.plan.purge()
        {
            self.abort(&format!("the queues cannot be emptied: {error}"));
        }
        has_failed
    }

    /// Lets every thread carry out a stage, and calls `meanwhile`. Returns when the last thread was
    /// done. Threads give up what does not move, so this ends.
    fn stage(&mut self, stage: Stage, meanwhile: impl FnOnce(&mut Self)) -> u64 {
        let mut workers = std::mem::take(&mut self.workers);
        let end_ns = std::thread::scope(|scope| {
            let begin = |worker| scope.spawn(move || Worker::run(worker, stage));
            let threads: Vec<_> = workers.iter_mut().map(begin).collect();
            meanwhile(self);
            let ends = threads.into_iter().map(|thread| thread.join());
            ends.map(|end| end.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).max()
        });
        self.workers = workers;
        end_ns.unwrap_or_default()
    }

    /// Lets time pass, unless the stage ends before.
    fn watch_until(&mut self, end_ns: u64) {
        let control = self.control;
        while let left_ns @ 1.. = end_ns.min(control.until_ns()).saturating_sub(control.now()) {
            std::thread::sleep(Duration::from_nanos(left_ns.min(LOOK_NS)));
            self.look();
        }
    }

    /// Ends a run that has no more to do, and writes the live line once a second.
    fn look(&mut self) {
        let (messages, refused) = (self.sum(|it| &it.messages), self.sum(|it| &it.refused));
        // A full disk also refuses the puts of all other clients.
        if refused > self.seen.refused
            && self.plan.figures().is_ok_and(|it| it.sum("disk_full") > 0)
        {
            self.abort("the server's disk is full: lower --queue-bytes");
        }
        // Other loads and producers may fill the same queue.
        let left = self.control.until_ns().saturating_sub(self.control.now()) as f64 / 1e9;
        let is_filled = |client| self.plan.could_displace(client, self.settings, left);
        if self.is_undisturbed() && self.plan.client.as_ref().is_some_and(is_filled) {
            self.abort("the queue drops its oldest messages, and is about to be full");
        }
        let may_be_empty = self.settings.ends_when_empty && messages == self.seen.messages;
        if may_be_empty && matches!(self.plan.backlog(), Some((0, _))) {
            self.report.backlog = Some(0);
            self.control.stop();
        }
        (self.seen.messages, self.seen.refused) = (messages, refused);
        let (now_ns, (shown_ns, shown)) = (self.control.now(), self.seen.shown);
        if now_ns >= shown_ns + SECOND_NS {
            let rate = 1e9 * (messages - shown) as f64 / (now_ns - shown_ns) as f64;
            self.live.show(&format!(
                "{:.0} of {} s: operations {}, {refused} refused, {} failed",
                (unix_seconds() - self.report.began).max(0.0),
                self.settings.duration.as_secs().max(1),
                Figure::MessagesPerSecond.show(rate),
                self.sum(|it| &it.failed),
            ));
            self.seen.shown = (now_ns, messages);
        }
    }

    fn sum(&self, counter: fn(&Published) -> &AtomicU64) -> u64 {
        self.published.iter().map(|thread| counter(thread).load(Ordering::Relaxed)).sum()
    }

    /// Returns true if the server can be expected to answer the coordinator at once.
    fn is_undisturbed(&self) -> bool {
        self.plan.client.is_some() && self.sum(|it| &it.failed) == 0
    }

    fn abort(&mut self, reason: &str) {
        self.report.aborted.get_or_insert_with(|| reason.to_owned());
        self.control.stop();
    }

    /// Returns true if a thread has given the server up.
    fn is_aborted(&self) -> bool {
        self.workers.iter().any(|it| it.ledger.tally.counts.aborted.is_some())
    }

    fn read(&self) -> Reading {
        let processes = Some(&self.settings.server_processes).filter(|all| !all.is_empty());
        let processes_ns = processes.and_then(|all| all.iter().map(|it| cpu_ns(*it).ok()).sum());
        Reading { at_ns: self.control.now(), plane: self.plan.figures(), processes_ns }
    }

    /// Adds a measured time, with the work of the server between two readings near its ends.
    fn add_measured(&mut self, ns: u64, before: Reading, after: Option<Reading>) {
        self.report.seconds += ns as f64 / 1e9;
        // After a failover, the two readings are of different processes.
        let is_same = self.workers.iter().all(|it| it.ledger.tally.counts.lost_connections == 0);
        let Some(after) = after.filter(|_| is_same) else { return };
        let share = ns as f64 / after.at_ns.saturating_sub(before.at_ns).max(1) as f64;
        let grown = |from: u64, to: u64| (to.saturating_sub(from) as f64 * share.min(1.0)) as u64;
        let (first, last) = match (before.plane, after.plane) {
            (Ok(first), Ok(last)) => (first, last),
            (Err(why), _) | (_, Err(why)) => {
                return self.report.warn(format!("the server does not show its figures: {why}"));
            }
        };
        for (at, shard) in self.report.by_shard.iter_mut().enumerate() {
            let grown = |column| grown(first.get(at, column), last.get(at, column));
            shard.requests += grown("requests");
            shard.handoffs += grown("handoffs_out");
            shard.cpu_ns += grown("cpu_ns");
            shard.work_ns += grown("busy_ns").min(grown("cpu_ns"));
            shard.kept_off_ns += grown("kept_off_ns");
            shard.cpu = last.get(at, "cpu");
            shard.connections = last.get(at, "connections").max(self.plan.connections_of[at]);
        }
        let of_shards = (first.sum("cpu_ns"), last.sum("cpu_ns"));
        let (from_ns, to_ns) = before.processes_ns.zip(after.processes_ns).unwrap_or(of_shards);
        self.report.server_cpu_ns += grown(from_ns, to_ns);
    }

    fn report(self) -> Report {
        let is_aborted = self.is_aborted();
        let Self { settings, control, workers, mut plan, mut report, seen, .. } = self;
        let is_unsure = workers.iter().any(|it| it.ledger.is_unsure);
        let mut accounts = Vec::new();
        for Worker { ledger, .. } in workers {
            report.add_counts(&ledger.tally.finish(), 0);
            accounts.resize(ledger.accounts.len(), Account::default());
            accounts.iter_mut().zip(&ledger.accounts).for_each(|(sum, it)| sum.add(it));
        }
        (report.settings, report.interrupted) = (settings.clone(), control.is_interrupted());
        let is_balanced = match settings.operation {
            Operation::PutTake => true,
            // A run that ends early leaves queues half emptied.
            Operation::Take => control.until_ns() == u64::MAX,
            Operation::Put | Operation::Echo => false,
        };
        if is_balanced && is_unsure {
            report.warn("after these errors, lost messages cannot be detected".to_owned());
        } else if is_balanced && !settings.keep_backlog {
            // A delayed message gets its place in line, and with it another sequence, when due.
            for balance in accounts.iter().map(|it| it.balance(!settings.work.delay.is_zero())) {
                report.lost += balance.lost;
                report.duplicate += balance.duplicate;
                report.failed += balance.lost + balance.duplicate;
            }
        }
        let is_volatile = report.acknowledged.as_deref() == Some("memory");
        if settings.has_backlog() && is_volatile && report.lost_connections > 0 {
            report.warn("the backlog is in memory, so a restart may have emptied it".to_owned());
        } else if !is_aborted && settings.has_backlog() {
            let now = plan.backlog();
            report.backlog = now.map(|it| it.0);
            report.discarded =
                now.zip(seen.discarded).map_or(0, |(it, of)| it.1.saturating_sub(of));
        }
        report.idle_connections = plan.idle.drain(..).filter(|it| is_open(it.stream())).count();
        report.offered_per_second = settings.rate;
        report.derive();
        report.add_warnings();
        plan.client = None;
        report.warnings.extend(plan.created.remove());
        report
    }
}

fn unix_seconds() -> f64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64()
}
