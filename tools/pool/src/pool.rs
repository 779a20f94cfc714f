//! A pool of workers: its state, the events that change it, and its end.

use std::collections::{HashSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringway_client::pool::{Consent, JobError, MAIN, News, Outlet, Settler};
use ringway_client::tokio::Client;
use ringway_client::{Error, QueueId};
use ringway_command::text::several;
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedSender;

use super::LOOK_EVERY;
use super::attempts::Attempts;
use super::credit::Credit;
use super::family::Families;
use super::guard::Guard;
use super::job::Job;
use super::launch::{Launcher, Work};
use super::lines::Hints;
use super::process::{Happening, Process};
use super::reload::Code;
use super::sessions::Sessions;
use super::worker::{State, Worker};

/// How long the last requests may take at least, after the last worker has ended.
const LAST_REQUESTS: Duration = Duration::from_secs(5);
/// The part of that time which is kept for results that wait behind progress.
const LAST_RESULTS: Duration = Duration::from_secs(3);

/// How a pool works.
#[derive(Clone, Debug)]
pub struct PoolOptions {
    pub workers: usize,
    pub work: Work,
    pub group: Option<String>,
    pub deadline: Option<Duration>,
    pub memory_max: Option<u64>,
    /// The attempts of jobs without a limit of their own; 0 for those of the queue.
    pub deliveries_max: u32,
    pub drain: Duration,
    pub cancel_grace: Duration,
    pub reload: bool,
    /// Whether a session moves to another worker while its own is busy.
    pub moves_sessions: bool,
}

/// What the supervisor reacts to.
#[derive(Debug)]
pub enum Event {
    Server(News<Job>),
    /// The load of the user's code with this number has ended.
    Loaded(u64, Box<Result<Launcher, String>>),
    /// A process of a worker was started.
    Started(usize, io::Result<Process>),
    /// Something has happened to this process of a worker.
    Happened(usize, u64, Happening),
}

/// Where tasks send their events.
#[derive(Clone)]
pub struct Events(pub UnboundedSender<Event>);

impl Events {
    /// Where the tasks send their news that talk to the server.
    pub fn outlet(&self) -> Outlet<Job> {
        let events = self.clone();
        Outlet::new(move |news| events.send(Event::Server(news)))
    }

    pub fn send(&self, event: Event) {
        if self.0.send(event).is_err() {
            log::debug!("an event has come after the end of the pool");
        }
    }
}

/// The end of a pool that has got a signal.
#[derive(Clone, Copy)]
pub struct Ending {
    /// When the first signal came.
    pub since: Instant,
    /// When running jobs are given up.
    pub until: Instant,
    /// When the last worker ended.
    workers_ended: Option<Instant>,
}

/// All workers, and the jobs that wait for them.
pub struct Pool {
    pub options: PoolOptions,
    pub workers: Vec<Worker>,
    pub attempts: Attempts,
    pub settler: Settler<Job>,
    pub credit: Credit,
    pub code: Code,
    pub guard: Guard,
    pub families: Families,
    pub events: Events,
    pub sessions: Sessions,
    /// The pool's queue, once it was found.
    pub queue: Option<QueueId>,
    /// Lets the watcher ask the server.
    pub watch: Arc<Notify>,
    /// The sequences of the leased jobs that were cancelled, and their queue.
    pub cancelled: Option<(QueueId, HashSet<u64>)>,
    /// Jobs that no worker has, oldest first.
    pub waiting: VecDeque<Job>,
    /// Jobs that return to the queue as soon as the credit is low enough.
    pub returning: Vec<Job>,
    /// Jobs whose workers have got a signal to end, which the pool may be about to get as well.
    pub interrupted: Vec<(Instant, Job, JobError)>,
    /// Whether workers may have jobs whose subscription has ended.
    pub has_detached: bool,
    /// Jobs that have ended their worker, one after the other.
    pub crashes: u32,
    pub hints: Hints,
    pub ending: Option<Ending>,
    /// Why the pool could not work.
    pub refusal: Option<Error>,
}

impl Pool {
    pub fn new(options: PoolOptions, client: &Client, events: Events) -> io::Result<Self> {
        // The guard inherits the mark of the pool.
        let families = Families::new();
        let consent =
            Consent::new(client.clone(), events.outlet(), options.workers, options.moves_sessions);
        let mut pool = Self {
            workers: (0..options.workers).map(|_| Worker::new()).collect(),
            settler: Settler::new(client.clone(), events.outlet(), options.group.as_deref()),
            sessions: Sessions::new(options.workers),
            options,
            attempts: Attempts { consent, task_limits: Default::default(), asking: Vec::new() },
            credit: Credit::default(),
            code: Code::new(),
            guard: Guard::start()?,
            families,
            events,
            queue: None,
            watch: Arc::default(),
            cancelled: None,
            waiting: VecDeque::new(),
            returning: Vec::new(),
            interrupted: Vec::new(),
            has_detached: false,
            crashes: 0,
            hints: Hints::default(),
            ending: None,
            refusal: None,
        };
        pool.load(None);
        Ok(pool)
    }

    pub fn handle(&mut self, event: Event) {
        match event {
            Event::Server(news) => self.hear(news),
            Event::Loaded(number, launcher) => self.note_loaded(number, *launcher),
            Event::Started(number, process) => self.note_started(number, process),
            Event::Happened(number, start, happening) => {
                if self.workers[number].start == start {
                    self.react(number, happening);
                }
            }
        }
    }

    fn hear(&mut self, news: News<Job>) {
        match news {
            News::Found(queue) => {
                self.queue = Some(queue);
                self.watch.notify_one();
            }
            News::Watched(is_limited) => self.note_watched(is_limited),
            News::Cancelled(cancelled) => {
                self.cancelled = cancelled;
                self.stop_cancelled();
            }
            News::Revoked(identity) => self.revoke(identity),
            News::Refused(error) => {
                self.refusal = Some(error);
                self.end();
            }
            News::Described(limit) => self.attempts.consent.queue_limit = Some(limit),
            News::Attached(MAIN) => self.credit.attached = Some(Instant::now()),
            News::Attached(_) => {}
            News::Detached(source) => self.detach(source),
            News::Credit(source, credit) => _ = self.credit.demand.granted.insert(source, credit),
            News::Jobs(jobs) => self.add(jobs),
            News::Unreadable(job, error @ Error::Refused { .. }) => {
                self.fail(*job, JobError::new(format!("the payload cannot be read: {error}")));
            }
            News::Unreadable(job, error) => {
                log::warn!("the payload of job {} cannot be read: {error}", job.identity.sequence);
                self.returning.push(*job);
            }
            News::Begun(job, reply) => self.note_begun(job, reply),
            News::Settled(settled) => self.settler.note(settled),
        }
    }

    /// Does all that follows from the last events.
    pub fn turn(&mut self) {
        self.code.note_if_good();
        self.retire_outdated();
        self.assign();
        self.adjust_credit();
        self.give_back();
        self.settler.flush(&self.credit.demand);
        self.finish_retired();
        self.start_due();
    }

    /// Does all that depends on the time.
    pub fn look(&mut self) {
        let now = Instant::now();
        (0..self.workers.len()).for_each(|number| self.look_at(number, now));
        self.settle_interrupted(now);
        self.look_at_code(now);
        self.look_at_credit(now);
        self.report_running(LOOK_EVERY);
        self.stop_cancelled();
        self.end_families();
    }

    /// Reports that a job has failed.
    pub fn fail(&mut self, job: Job, error: JobError) {
        self.settler.fail(job.claim, error);
    }

    /// Adds new jobs. A job that is running or done only gets the new lease.
    fn add(&mut self, jobs: Vec<Job>) {
        let now = Instant::now();
        for mut job in jobs {
            if self.has_detached || job.deliveries > 1 {
                let mut running = self.workers.iter_mut().flat_map(|worker| &mut worker.jobs);
                if let Some(first) = running.find(|running| running.identity == job.identity) {
                    (first.claim.lease, first.claim.is_reported) = (job.claim.lease, false);
                    continue;
                }
            }
            if !self.settler.adopt(&job) {
                (job.claim.arrived, job.claim.attempts_max) = (now, self.attempts_max(&job));
                job.claim.own_timeout = job.own_timeout.or_else(|| self.task_timeout(&job));
                self.waiting.push_back(job);
            }
        }
    }

    /// Handles the end of a subscription. Another consumer may have its messages by now, so those
    /// that have not begun must not begin.
    fn detach(&mut self, source: usize) {
        self.credit.demand.granted.remove(&source);
        if source == MAIN {
            self.credit.attached = None;
        }
        (0..self.workers.len()).for_each(|number| self.take_back(number));
        let (mut lost, others): (VecDeque<_>, _) =
            self.waiting.drain(..).partition(|job| job.lease.source == source);
        self.waiting = others;
        lost.extend(self.sessions.unpark(|job| job.lease.source == source));
        lost.extend(self.forget_subscriptions(source));
        self.credit.stop_prefetch();
        self.settler.give_back(lost.into_iter().map(|job| job.claim));
        let running = self.workers.iter_mut().flat_map(|worker| &mut worker.jobs);
        self.settler.detach(source, running.map(|job| &mut job.claim));
        self.has_detached = true;
    }

    /// Ends the pool: running jobs may finish within the drain time, others return to the queue.
    /// The second call ends running jobs as well.
    pub fn end(&mut self) {
        let now = Instant::now();
        let drain = if self.ending.is_some() { Duration::ZERO } else { self.options.drain };
        let first = Ending { since: now, until: now, workers_ended: None };
        self.ending = Some(Ending { until: now + drain, ..self.ending.unwrap_or(first) });
        self.code.stop_loading();
        (0..self.workers.len()).for_each(|number| self.retire(number));
        self.settle_interrupted(now);
        let busy = self.workers.iter().filter(|worker| !worker.jobs.is_empty()).count();
        if busy > 0 {
            let time = humantime::format_duration(drain);
            log::info!("ending: {} may run for {time}", several(busy as u64, "job"));
        }
    }

    /// Whether the pool was ended, has no process left, and has settled its jobs or given up.
    pub fn is_over(&mut self) -> bool {
        let Some(ending) = &mut self.ending else { return false };
        if !self.workers.iter().all(|worker| matches!(worker.state, State::Pausing(_))) {
            return false;
        }
        let now = Instant::now();
        let since = *ending.workers_ended.get_or_insert(now);
        if now + LAST_RESULTS >= ending.until.max(since + LAST_REQUESTS) {
            self.settler.skip_progress();
        }
        let has_time = now < ending.until && self.settler.unconfirmed() > 0;
        let is_settled =
            self.credit.demand.is_in_force() && self.returning.is_empty() && self.settler.is_idle();
        is_settled || !has_time && now - since >= LAST_REQUESTS
    }
}
