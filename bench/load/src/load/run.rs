//! The coordinator: leads the threads through the stages of a run and measures between them.
//!
//! ```text
//! put, put-take, echo:  warm up | measure for --duration | finish what is in flight
//! take:                 fill the queues | measure emptying them | again, until --duration is full
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ringway_client::{Client, Code, Error, FigureTable};

use crate::figure::Figure;
use crate::live::Live;
use crate::load::books::{Account, Imbalance};
use crate::load::control::{Control, Published, Task};
use crate::load::idle::is_open;
use crate::load::ledger::Ledger;
use crate::load::placing::Placement;
use crate::load::plan::{LoadError, Plan};
use crate::load::report::{Moment, Report};
use crate::load::settings::{Operation, Settings};
use crate::load::tally::Tally;
use crate::load::watch::Watch;
use crate::load::window::{Snapshot, Window};
use crate::load::worker::{Busy, Worker};
use crate::process::cpu_ns;

/// How often the coordinator looks whether a stage is over. It shares CPUs with what it measures.
const LOOK: Duration = Duration::from_millis(5);
/// Time between two versions of the live line, in nanoseconds.
const SECOND_NS: u64 = 1_000_000_000;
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
    warning: Option<String>,
}

impl Prepared {
    /// Checks the settings, connects, and makes the queues.
    pub fn new(settings: &Settings) -> Result<Self, LoadError> {
        settings.check().map_err(LoadError::Usage)?;
        let plan = Plan::make(settings)?;
        let placement = Placement::of(settings, &plan.client, plan.welcome.shards.len());
        let warning = placement.warning();
        let settings = Settings { cpus: placement.cpus, wait: placement.wait, ..settings.clone() };
        Ok(Self { settings, plan, warning })
    }

    /// Carries it out.
    pub fn run(mut self, interrupted: &AtomicBool) -> Result<Report, LoadError> {
        let driven = drive(&self.settings, interrupted, &mut self.plan);
        let left = if self.settings.keep { Vec::new() } else { self.plan.remove_queues() };
        let mut report = driven?;
        report.warnings.extend(self.warning.into_iter().chain(left));
        Ok(report)
    }
}

fn drive(
    settings: &Settings,
    interrupted: &AtomicBool,
    plan: &mut Plan,
) -> Result<Report, LoadError> {
    let (control, shards) = (Control::default(), plan.welcome.shards.len());
    let threads = std::mem::take(&mut plan.threads);
    let published = threads.iter().map(|flows| Arc::new(Published::new(flows.len(), shards)));
    let published: Vec<_> = published.collect();
    let mut workers = Vec::new();
    for (index, flows) in threads.into_iter().enumerate() {
        let watch = Watch::new(settings.wait, settings.rate.is_some(), &flows)
            .map_err(|error| LoadError::failed("watching the connections", error))?;
        let published = Arc::clone(&published[index]);
        let ledger = Ledger::new(settings, &plan.queues, published, flows.len())
            .map_err(|error| LoadError::client("encoding the requests", error))?;
        let cpu = settings.cpus.iter().cycle().nth(index).copied();
        workers.push(Worker::new(&control, settings, cpu, flows, ledger, watch));
    }
    let mut coordinator = Coordinator {
        settings,
        interrupted,
        control: &control,
        published,
        workers,
        hidden: None,
        is_disk_full: false,
        window: Window::new(shards),
        live: Live::default(),
        shown: Snapshot::default(),
        noted: Snapshot::default(),
        timeline: Vec::new(),
        plan,
    };
    match settings.operation {
        Operation::Take => coordinator.fill_and_empty(),
        _ => coordinator.run_for_a_time(),
    }
    coordinator.check_server();
    let is_disk_full = coordinator.is_disk_full;
    let mut report = coordinator.report();
    if is_disk_full {
        let warning =
            "the run has ended early, since the server's disk is full: lower --queue-bytes";
        report.warnings.push(warning.to_owned());
    }
    Ok(report)
}

/// The counts of all threads together.
#[derive(Default)]
struct Total {
    tally: Tally,
    accounts: Vec<Account>,
    busy: Busy,
}

impl Total {
    fn add(&mut self, Worker { ledger, busy, .. }: &Worker<'_>) {
        self.tally.add(&ledger.tally);
        self.accounts.resize(ledger.accounts.len(), Account::default());
        for (mine, theirs) in self.accounts.iter_mut().zip(&ledger.accounts) {
            mine.add(theirs);
        }
        self.busy.wall_ns += busy.wall_ns;
        self.busy.cpu_ns += busy.cpu_ns;
        self.busy.idle_ns += busy.idle_ns;
    }
}

struct Coordinator<'a> {
    settings: &'a Settings,
    interrupted: &'a AtomicBool,
    control: &'a Control,
    published: Vec<Arc<Published>>,
    workers: Vec<Worker<'a>>,
    plan: &'a mut Plan,
    /// Why the server does not show its figures, if it does not.
    hidden: Option<String>,
    /// A full disk ends the run, since it also refuses the puts of all other clients.
    is_disk_full: bool,
    window: Window,
    live: Live,
    /// What the live line was last made of.
    shown: Snapshot,
    /// What the timeline was last made of.
    noted: Snapshot,
    timeline: Vec<Moment>,
}

impl Coordinator<'_> {
    fn run_for_a_time(&mut self) {
        self.stage(Task::Run, false, |this| {
            this.pass(this.settings.warmup);
            let before = this.snapshot_before();
            this.control.record(true);
            this.pass(this.settings.duration);
            let after = Snapshot::take(this.control.now(), &this.published);
            this.control.record(false);
            this.close_window(&before, after);
            this.control.run(false);
        });
    }

    /// Rounds of filling and emptying. They grow from a batch until emptying takes long enough to
    /// be measured, or the queues can hold no more; only then they count.
    fn fill_and_empty(&mut self) {
        let users = self.plan.connections_per_queue;
        let most = self.settings.fill_messages(self.plan.queues.len(), users);
        let put_batch = u64::from(self.settings.put_batch());
        let (mut messages, mut grown, mut warm_ns) = (put_batch.min(most), false, 0);
        while !self.over() && self.window.seconds() < self.settings.duration.as_secs_f64() {
            self.stage(Task::Fill(messages), false, |_| ());
            if self.over() {
                return;
            }
            let measured = grown && warm_ns >= self.settings.warmup.as_nanos() as u64;
            let before = self.snapshot_before();
            let end_ns = self.stage(Task::Empty(messages), measured, |_| ());
            let took_ns = end_ns.saturating_sub(before.at_ns).max(1);
            if measured {
                self.close_window(&before, Snapshot::take(end_ns, &self.published));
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

    /// The server's figures first: what comes after belongs to the window.
    fn snapshot_before(&mut self) -> Snapshot {
        let plane = self.server_figures().unwrap_or_default();
        let mut before = Snapshot::take(self.control.now(), &self.published);
        before.plane = plane;
        before.processes_cpu_ns = self.processes_cpu_ns();
        before
    }

    /// The server's figures last, for the same reason.
    fn close_window(&mut self, before: &Snapshot, mut after: Snapshot) {
        after.processes_cpu_ns = self.processes_cpu_ns();
        match self.server_figures() {
            Ok(plane) => after.plane = plane,
            Err(error) => self.hidden = Some(error),
        }
        self.window.add(before, &after);
    }

    fn server_figures(&mut self) -> Result<FigureTable, String> {
        self.check_server();
        self.plan.unreachable.clone().map_or(Ok(()), Err)?;
        self.plan.client.stat_plane().map_err(|error| error.to_string())
    }

    /// Notes whether the server is gone, if connections were lost.
    fn check_server(&mut self) {
        if self.has_lost_connections() {
            let failure =
                Client::connect(&self.settings.address, &self.settings.client_options()).err();
            let is_gone = |error: &Error| matches!(error.code(), None | Some(Code::Draining));
            self.plan.unreachable = failure.filter(is_gone).map(|error| error.to_string());
        }
    }

    fn has_lost_connections(&self) -> bool {
        let alive = self.published.iter().map(|thread| thread.alive.load(Ordering::Relaxed));
        alive.sum::<usize>() < self.settings.connections
    }

    fn processes_cpu_ns(&self) -> Option<u64> {
        let processes = Some(&self.settings.server_processes).filter(|all| !all.is_empty())?;
        processes.iter().map(|process| cpu_ns(*process).ok()).sum()
    }

    /// Lets time pass, unless the run is over before.
    fn pass(&mut self, time: Duration) {
        let end_ns = self.control.now() + time.as_nanos() as u64;
        while !self.over() {
            let left = Duration::from_nanos(end_ns.saturating_sub(self.control.now()));
            if left.is_zero() {
                return;
            }
            std::thread::sleep(left.min(20 * LOOK));
            let refused = self.noted.refused;
            self.note_moment();
            if self.noted.refused > refused {
                self.is_disk_full =
                    self.server_figures().is_ok_and(|it| it.get(0, "disk_full") > 0);
            }
            self.show();
        }
    }

    /// Adds to the timeline how much was done since its last moment.
    fn note_moment(&mut self) {
        let now = Snapshot::take(self.control.now(), &self.published);
        let before = std::mem::replace(&mut self.noted, now);
        let seconds = self.noted.at_ns.saturating_sub(before.at_ns) as f64 / SECOND_NS as f64;
        if self.control.recording() && seconds > 0.0 {
            let done = (self.noted.messages - before.messages) as f64;
            let before = self.timeline.last().map_or(0.0, |moment| moment.seconds);
            let moment = Moment { seconds: before + seconds, messages_per_second: done / seconds };
            self.timeline.push(moment);
        }
    }

    /// Writes the live line, once a second.
    fn show(&mut self) {
        let (now_ns, last) = (self.control.now(), &self.shown);
        if now_ns < last.at_ns + SECOND_NS {
            return;
        }
        let now = Snapshot::take(now_ns, &self.published);
        let seconds = (now.at_ns - last.at_ns) as f64 / SECOND_NS as f64;
        let rate = |before: u64, after: u64| {
            Figure::MessagesPerSecond.show((after - before) as f64 / seconds)
        };
        self.live.show(&format!(
            "{} of {} s: operations {}, requests {}, {} refused, {} failed",
            now_ns / SECOND_NS,
            (self.settings.warmup + self.settings.duration).as_secs().max(1),
            rate(last.messages, now.messages),
            rate(last.requests, now.requests),
            now.refused,
            now.failed,
        ));
        self.shown = now;
    }

    /// Lets every thread carry out `task`, and calls `meanwhile`. Returns when the last thread was
    /// done. Threads give up what does not move, so this ends.
    fn stage(&mut self, task: Task, record: bool, meanwhile: impl FnOnce(&mut Self)) -> u64 {
        self.control.record(record);
        self.control.run(true);
        let mut workers = std::mem::take(&mut self.workers);
        let end_ns = std::thread::scope(|scope| {
            let begin = |worker| scope.spawn(move || Worker::run(worker, task));
            let threads: Vec<_> = workers.iter_mut().map(begin).collect();
            meanwhile(self);
            while !threads.iter().all(|thread| thread.is_finished()) {
                if self.over() {
                    self.control.run(false);
                }
                std::thread::sleep(LOOK);
                self.show();
            }
            let ends = threads.into_iter().map(|thread| thread.join());
            ends.map(|end| end.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).max()
        });
        self.workers = workers;
        end_ns.unwrap_or_default()
    }

    /// Whether the run was interrupted, or no connection is left.
    fn over(&self) -> bool {
        let alive = |thread: &Arc<Published>| thread.alive.load(Ordering::Relaxed) > 0;
        self.is_disk_full
            || self.interrupted.load(Ordering::Relaxed)
            || !self.published.iter().any(alive)
    }

    fn report(&self) -> Report {
        let mut total = Total::default();
        self.workers.iter().for_each(|worker| total.add(worker));
        let interrupted = self.interrupted.load(Ordering::Relaxed);
        let lost_connections = self.has_lost_connections();
        let mut imbalance = Imbalance::default();
        let checked = match self.settings.operation {
            Operation::PutTake => !lost_connections,
            // Interrupted, it leaves queues half emptied.
            Operation::Take => !lost_connections && !interrupted,
            Operation::Put | Operation::Echo => false,
        };
        if checked {
            // A delayed message gets its place in line, and with it another sequence, when due.
            let by_count = !self.settings.work.delay.is_zero();
            for balance in total.accounts.iter().map(|account| account.balance(by_count)) {
                imbalance.lost += balance.lost;
                imbalance.duplicate += balance.duplicate;
            }
        }
        let all = Snapshot::take(self.control.now(), &self.published);
        let (tally, busy) = (&total.tally, total.busy);
        let counted = (&all, &self.window);
        let mut report =
            Report::assemble(self.settings, tally, busy, counted, imbalance, interrupted);
        report.timeline.clone_from(&self.timeline);
        report.note_idle(self.plan.idle.iter().filter(|socket| is_open(socket.stream())).count());
        if let Some(reason) = &self.hidden {
            report.by_shard.clear();
            report.warnings.push(format!("the server does not show its figures: {reason}"));
        }
        if lost_connections && self.settings.operation == Operation::PutTake {
            let sentence = "connections were lost: whether messages were is not known";
            report.warnings.push(sentence.to_owned());
        }
        report
    }
}
