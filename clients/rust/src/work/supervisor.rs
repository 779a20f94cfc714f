//! The loop of a [`Work`]. It has credit for one job for each worker, so it fetches nothing in
//! advance. It handles all events that have arrived before it answers the server, so the outcomes
//! of jobs that end together share a request.

use std::collections::{HashMap, HashSet, VecDeque};
use std::future::{pending, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{MissedTickBehavior, interval};

use super::job::Run;
use super::{Failure, Handler, Running, Work};
use crate::pool::report::{self, PoolReport, WorkerReport};
use crate::pool::{
    ByIdentity, Claim, Consent, Delivered, Demand, JobError, MAIN, News, Outlet, PoolKind, Settler,
    Source, Verdict, Watcher,
};
use crate::tokio::Client;
use crate::{Error, JobBegun, Message, QueueId, Retry, State};

/// How often the loop looks for what is due, and how often it reports.
const LOOK_EVERY: Duration = Duration::from_millis(100);
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// How long a job may wait in the pool. That happens only after a lost connection.
const WAIT_MAX: Duration = Duration::from_millis(500);
/// After this wait, the rates of the queue have to allow a job again.
const LATE: Duration = Duration::from_millis(50);
/// How long a cancelled task may clean up.
const CANCEL_GRACE: Duration = Duration::from_secs(5);
/// The same for one that is over its time limit.
const TIMEOUT_GRACE: Duration = Duration::from_secs(1);
/// So many handlers that continue after that leave their places to other jobs.
pub(super) const ABANDONED_MAX: usize = 256;
/// How long the last requests may take at least, after the last handler has returned.
const LAST_REQUESTS: Duration = Duration::from_secs(5);

/// What the loop reacts to.
#[derive(Debug)]
pub(super) enum Event {
    Server(News<Arrived>),
    /// The progress of the job with this worker and this number.
    Progress((usize, u64), Vec<u8>),
    /// The handler of such a job has returned.
    Ended((usize, u64), Result<Vec<u8>, Failure>),
}

/// A job that has not begun.
#[derive(Debug)]
pub(super) struct Arrived {
    claim: Claim,
    blob: Vec<u8>,
}

impl Delivered for Arrived {
    fn new(claim: Claim, _: &Message<'_>, blob: &[u8]) -> Self {
        Self { claim, blob: blob.to_vec() }
    }
}

/// A place for one job.
#[derive(Default)]
struct Worker {
    job: Option<Begun>,
    done: u64,
    errors: u64,
}

/// A job whose handler runs.
struct Begun {
    claim: Claim,
    run: Arc<Run>,
    task: AbortHandle,
    since: Instant,
    /// How long it may take.
    timeout: Option<Duration>,
    cancelled: Option<Instant>,
}

/// The state of a pool. Each worker is idle, reserved for a job in `asking`, or has a job.
pub(super) struct Supervisor {
    handler: Handler,
    attempts_max: u32,
    timeout: Option<Duration>,
    /// Whether handlers are tasks. A thread cannot be ended.
    may_abort: bool,
    events: UnboundedSender<Event>,
    workers: Vec<Worker>,
    idle: Vec<usize>,
    /// The number of handlers that still run although their jobs have failed for lack of time.
    abandoned: usize,
    /// The jobs that wait for the server's consent, by their numbers.
    asking: HashMap<u64, (usize, Arrived)>,
    /// The workers whose jobs came from an earlier subscription. The server may deliver these jobs
    /// again, and other jobs of their keys.
    detached: ByIdentity<usize>,
    waiting: VecDeque<Arrived>,
    /// Jobs that return to the queue as soon as the credit is low enough.
    returning: Vec<Claim>,
    demand: Demand,
    /// Outcomes that the server is slow to accept. They leave their credit to other jobs.
    held: u32,
    consent: Consent<Arrived>,
    settler: Settler<Arrived>,
    queue: Option<QueueId>,
    /// Lets the watcher ask the server.
    watch: Arc<Notify>,
    /// Whether its first question is over, so that the pool knows of cancelled jobs.
    is_watched: bool,
    cancelled: Option<(QueueId, HashSet<u64>)>,
    /// In a drain: when running jobs are cancelled, and when the last handler has returned.
    drains_until: Option<Instant>,
    handlers_ended: Option<Instant>,
    /// Why the pool cannot continue.
    error: Option<Error>,
}

impl Supervisor {
    /// Runs a pool until it was asked to end and has ended.
    pub async fn run(mut work: Work) -> Result<(), Error> {
        // The credit of several pools would exceed the limits of one connection.
        let client = Client::new(&work.home.0, &work.home.1);
        let (events, mut happened) = unbounded_channel();
        let (mut pool, news) = Self::new(&work, &client, events);
        let mut tasks = pool.start_tasks(&work, &client, &news);
        let (mut look, mut report) = (interval(LOOK_EVERY), interval(REPORT_EVERY));
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        report.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut reports, mut complaint, mut batch) = (JoinSet::new(), None, Vec::new());
        let mut until = work.until.take().unwrap_or_else(|| Box::pin(pending()));
        let mut drain = work.drain.0.subscribe();
        while !pool.is_over() {
            let takes = pool.drains_until.is_none();
            tokio::select! {
                biased;
                () = &mut until, if takes => pool.drain(work.drain_timeout),
                _ = drain.wait_for(|it| *it), if takes => pool.drain(work.drain_timeout),
                _ = look.tick() => pool.look(work.home.2.get() == State::Closed),
                _ = report.tick(), if pool.queue.is_some() && reports.is_empty() => {
                    let queue = pool.queue.expect("it was found");
                    let report = pool.report(&work.queue);
                    reports.spawn(report::send(client.clone(), queue, report, news.clone()));
                }
                Some(Ok(sent)) = reports.join_next() => report::note_sent(sent, &mut complaint),
                _ = happened.recv_many(&mut batch, usize::MAX) => {
                    batch.drain(..).for_each(|event| pool.handle(event));
                }
            }
            pool.turn();
        }
        let (error, unsent) = (pool.error.take(), pool.settler.unsent());
        tasks.shutdown().await;
        let unsent = (unsent > 0).then(|| {
            Error::Unusable(format!("outcomes were not stored, so jobs may run again: {unsent}"))
        });
        error.or(unsent).map_or(client.close().await, Err)
    }

    fn new(
        work: &Work,
        client: &Client,
        events: UnboundedSender<Event>,
    ) -> (Self, Outlet<Arrived>) {
        let to_loop = events.clone();
        // After the end of the pool, news have no use.
        let news = Outlet::new(move |news| _ = to_loop.send(Event::Server(news)));
        let pool = Self {
            handler: Arc::clone(&work.handler),
            attempts_max: work.attempts_max,
            timeout: work.timeout,
            abandoned: 0,
            may_abort: !work.has_threads,
            events,
            workers: (0..work.concurrency).map(|_| Worker::default()).collect(),
            idle: (0..work.concurrency).rev().collect(),
            asking: HashMap::new(),
            detached: ByIdentity::default(),
            waiting: VecDeque::new(),
            returning: Vec::new(),
            demand: Demand::default(),
            held: 0,
            consent: Consent::new(
                client.clone(),
                news.clone(),
                work.concurrency,
                work.moves_sessions,
            ),
            settler: Settler::new(client.clone(), news.clone(), work.group.as_deref()),
            queue: None,
            watch: Arc::default(),
            is_watched: false,
            cancelled: None,
            drains_until: None,
            handlers_ended: None,
            error: None,
        };
        (pool, news)
    }

    fn start_tasks(&self, work: &Work, client: &Client, news: &Outlet<Arrived>) -> JoinSet<()> {
        let source = Source {
            client: client.clone(),
            find: Arc::clone(&work.find),
            queue: work.queue.clone(),
            group: work.group.clone(),
            kind: PoolKind::SharedProcess,
            number: MAIN,
            credit: self.demand.follow(),
            news: news.clone(),
            job_numbers: Arc::default(),
        };
        let (client, queue, news) = (client.clone(), work.queue.clone(), news.clone());
        let mut tasks = JoinSet::new();
        tasks.spawn(source.run());
        tasks.spawn(Watcher { client, queue, news, wanted: Arc::clone(&self.watch) }.run());
        tasks
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Server(news) => self.hear(news),
            Event::Progress((worker, number), message) => {
                let job = self.workers[worker].job.as_ref();
                if let Some(job) = job.filter(|job| job.claim.number == number) {
                    self.settler.progress(&job.claim, message);
                }
            }
            Event::Ended(place, answer) => self.conclude(place, answer),
        }
    }

    fn hear(&mut self, news: News<Arrived>) {
        match news {
            News::Found(queue) => {
                self.queue = Some(queue);
                self.watch.notify_one();
            }
            News::Refused(error) => self.give_up(error),
            News::Described(limit) => self.consent.queue_limit = Some(limit),
            News::Watched(_) => self.is_watched = true,
            News::Cancelled(cancelled) => {
                self.cancelled = cancelled;
                self.cancel_due(Instant::now());
            }
            News::Revoked(identity) => {
                let job =
                    self.detached.get(&identity).and_then(|it| self.workers[*it].job.as_mut());
                job.filter(|it| it.cancelled.is_none())
                    .into_iter()
                    .for_each(|it| it.cancel(Instant::now()));
            }
            News::Attached(_) => {}
            News::Detached(source) => self.detach(source),
            News::Credit(source, credit) => _ = self.demand.granted.insert(source, credit),
            News::Jobs(jobs) => jobs.into_iter().for_each(|job| self.add(job)),
            News::Unreadable(job, error @ Error::Refused { .. }) => {
                let error = JobError::new(format!("the payload cannot be read: {error}"));
                self.settler.fail(job.claim, error);
            }
            News::Unreadable(job, _) => self.returning.push(job.claim),
            News::Begun(number, reply) => self.note_begun(number, reply),
            News::Settled(settled) => self.settler.note(settled),
        }
    }

    /// Adds a new job. A job that is running or done only gets the new lease.
    fn add(&mut self, mut job: Arrived) {
        if !self.detached.is_empty()
            && let Some(worker) = self.detached.remove(&job.claim.identity)
        {
            let first = self.workers[worker].job.as_mut().expect("it is listed while it runs");
            (first.claim.lease, first.claim.is_reported) = (job.claim.lease, false);
        } else if !self.settler.adopt(&job.claim) {
            job.claim.attempts_max = job.claim.own_attempts_max.map_or(self.attempts_max, |_| 0);
            self.waiting.push_back(job);
        }
    }

    /// Handles the end of a subscription. Another consumer may have its messages by now, so those
    /// that have not begun must not begin.
    fn detach(&mut self, source: usize) {
        self.demand.granted.remove(&source);
        self.consent.forget(source);
        self.stop_waiting();
        self.settler.give_back(self.returning.drain(..));
        for (number, worker) in self.workers.iter().enumerate() {
            self.detached.extend(worker.job.as_ref().map(|job| (job.claim.identity, number)));
        }
        let running = self.workers.iter_mut().filter_map(|worker| worker.job.as_mut());
        self.settler.detach(source, running.map(|job| &mut job.claim));
    }

    /// Lets all jobs return that have not begun.
    fn stop_waiting(&mut self) {
        for (_, (worker, job)) in self.asking.drain() {
            self.idle.push(worker);
            self.returning.push(job.claim);
        }
        self.returning.extend(self.waiting.drain(..).map(|job| job.claim));
    }

    /// Does all that follows from the last events.
    fn turn(&mut self) {
        let takes = self.is_watched && self.drains_until.is_none();
        match takes {
            true => self.assign(),
            false => self.stop_waiting(),
        }
        let blocked = self.abandoned.saturating_sub(ABANDONED_MAX);
        let places = (self.workers.len() - self.detached.len()).saturating_sub(blocked) as u32;
        self.demand.set(if takes { places + self.held } else { 0 });
        if !self.returning.is_empty() && self.demand.is_in_force() {
            self.returning.sort_unstable_by_key(|job| job.number);
            self.settler.give_back(self.returning.drain(..));
        }
        self.settler.flush(&self.demand);
    }

    /// Gives waiting jobs to idle workers.
    fn assign(&mut self) {
        let (now, mut passed_over) = (Instant::now(), Vec::<Arrived>::new());
        while let Some(&worker) = self.idle.last()
            && let Some(job) = self.waiting.pop_front()
        {
            let detached = self.detached.values().filter_map(|it| self.workers[*it].job.as_ref());
            let mut earlier =
                detached.map(|it| &it.claim).chain(passed_over.iter().map(|it| &it.claim));
            if earlier.any(|earlier| job.claim.must_follow(earlier)) {
                passed_over.push(job);
                continue;
            }
            if self.cancelled.as_ref().is_some_and(|it| job.claim.is_among(it)) {
                self.returning.push(job.claim);
                continue;
            }
            self.idle.pop();
            let is_late = now - job.claim.arrived >= LATE;
            if self.consent.is_needed(&job.claim, is_late) {
                self.consent.ask(&job.claim, is_late);
                self.asking.insert(job.claim.number, (worker, job));
            } else {
                self.begin(worker, job, now);
            }
        }
        passed_over.into_iter().rev().for_each(|job| self.waiting.push_front(job));
    }

    fn note_begun(&mut self, number: u64, reply: Result<JobBegun, Error>) {
        let Some((worker, mut job)) = self.asking.remove(&number) else { return };
        match self.consent.note(&mut job.claim, reply) {
            Verdict::Begin => return self.begin(worker, job, Instant::now()),
            Verdict::Return | Verdict::Limited => self.returning.push(job.claim),
            Verdict::Forget => {}
        }
        self.idle.push(worker);
    }

    /// Starts the task of a job.
    fn begin(&mut self, worker: usize, Arrived { claim, blob }: Arrived, since: Instant) {
        let (place, events) = ((worker, claim.number), self.events.clone());
        let (is_cancelled, cancelled) = Default::default();
        let run = Arc::new(Run { place, events, is_cancelled, cancelled });
        let job = Running {
            taken: Arc::clone(&claim.lease.taken),
            offset: claim.lease.offset,
            index: claim.lease.index,
            sequence: claim.identity.sequence,
            deliveries: claim.deliveries,
            continues_session: claim.continues_session,
            blob,
            run: Arc::clone(&run),
        };
        let (handler, mut end) = (Arc::clone(&self.handler), End(Arc::clone(&run), None));
        let task = tokio::spawn(async move { end.set(answer(&handler, job).await) }).abort_handle();
        let (timeout, cancelled) = (claim.own_timeout.or(self.timeout), None);
        self.workers[worker].job = Some(Begun { claim, run, task, since, timeout, cancelled });
    }

    fn conclude(&mut self, (worker, number): (usize, u64), answer: Result<Vec<u8>, Failure>) {
        match self.workers[worker].job.take_if(|job| job.claim.number == number) {
            Some(job) => self.report_outcome(worker, job, answer),
            None => self.abandoned -= 1,
        }
    }

    /// Frees a worker, and reports the outcome of its job.
    fn report_outcome(&mut self, number: usize, job: Begun, answer: Result<Vec<u8>, Failure>) {
        self.idle.push(number);
        let exceeded = job.cancelled.and_then(|at| job.exceeded(at));
        let (worker, Begun { claim, cancelled, .. }) = (&mut self.workers[number], job);
        if claim.lease.is_detached {
            self.detached.remove(&claim.identity);
        }
        let mut error = match answer {
            Ok(result) => {
                worker.done += 1;
                return self.settler.finish(claim, Ok(result));
            }
            Err(Failure(error)) => error,
        };
        if let Some(limit) = exceeded {
            error.error =
                format!("the job took longer than its limit of {limit:?}: {}", error.error);
        } else if cancelled.is_some() && error.retry == Retry::BackOff {
            // The job is not to blame, so another pool continues at once.
            error.retry = Retry::After(Duration::ZERO);
        }
        worker.errors += u64::from(!error.is_postponed && !error.is_refused);
        self.settler.fail(claim, error);
    }

    /// Does all that depends on the time.
    fn look(&mut self, is_closed: bool) {
        if is_closed {
            self.give_up(crate::error::Loss::Shut.error(false));
        }
        let now = Instant::now();
        self.held = self.settler.look(now);
        if self.waiting.front().is_some_and(|job| now - job.claim.arrived >= WAIT_MAX) {
            self.returning.extend(self.waiting.drain(..).map(|job| job.claim));
        }
        let running = self.workers.iter_mut().filter_map(|worker| worker.job.as_mut());
        for job in running.filter(|job| now - job.since >= LOOK_EVERY) {
            self.consent.report_running(&mut job.claim);
        }
        self.cancel_due(now);
        self.abandon_due(now);
    }

    /// Lets the jobs fail whose handlers have ignored the end of their time.
    fn abandon_due(&mut self, now: Instant) {
        let is_due = |job: &mut Begun| {
            job.cancelled.is_some_and(|at| now - at >= TIMEOUT_GRACE) && job.exceeded(now).is_some()
        };
        for number in 0..self.workers.len() {
            if let Some(job) = self.workers[number].job.take_if(is_due) {
                if self.may_abort {
                    job.task.abort();
                }
                self.abandoned += 1;
                self.report_outcome(number, job, Err("its handler has not returned".into()));
            }
        }
    }

    /// Tells handlers to stop, and drops those that have not in time.
    fn cancel_due(&mut self, now: Instant) {
        let is_over = self.drains_until.is_some_and(|until| now >= until);
        for job in self.workers.iter_mut().filter_map(|worker| worker.job.as_mut()) {
            if let Some(since) = job.cancelled {
                if self.may_abort && now - since >= CANCEL_GRACE {
                    job.task.abort();
                }
            } else if is_over
                || job.exceeded(now).is_some()
                || self.cancelled.as_ref().is_some_and(|it| job.claim.is_among(it))
            {
                job.cancel(now);
            }
        }
    }

    fn drain(&mut self, timeout: Duration) {
        self.drains_until = Some(crate::link::Deadline::after(timeout).at);
    }

    fn give_up(&mut self, error: Error) {
        if self.error.is_none() {
            self.error = Some(error);
            self.drain(Duration::ZERO);
        }
    }

    /// Whether the pool drains, has no handler left, and has settled its jobs or given up.
    fn is_over(&mut self) -> bool {
        let is_idle = self.idle.len() == self.workers.len();
        let Some(until) = self.drains_until.filter(|_| is_idle) else {
            return false;
        };
        let now = Instant::now();
        let last = until.max(*self.handlers_ended.get_or_insert(now) + LAST_REQUESTS);
        if now + LAST_REQUESTS / 2 >= last {
            self.settler.skip_progress();
        }
        let has_time = self.settler.unsent() > 0 && now < until;
        let is_settled = self.demand.is_in_force() && self.returning.is_empty();
        is_settled && self.settler.is_idle()
            || !has_time && self.handlers_ended.is_some_and(|at| now - at >= LAST_REQUESTS)
    }

    fn report(&self, queue: &str) -> PoolReport {
        let describe = |Worker { job, done, errors }: &Worker| WorkerReport {
            pid: std::process::id(),
            state: if job.is_some() { "busy" } else { "idle" }.to_owned(),
            jobs: done + errors,
            done: *done,
            errors: *errors,
            job: job.as_ref().map(|job| job.claim.identity.sequence.to_string()),
            busy_ms: job.as_ref().map(|job| job.since.elapsed().as_millis() as u64),
            ..WorkerReport::default()
        };
        PoolReport::new(queue, self.waiting.len(), self.workers.iter().map(describe).collect())
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        for job in self.workers.iter_mut().filter_map(|worker| worker.job.as_mut()) {
            job.cancel(job.since);
            job.task.abort();
        }
    }
}

impl Begun {
    /// Returns its time limit, if that is over.
    fn exceeded(&self, now: Instant) -> Option<Duration> {
        self.timeout.filter(|limit| now - self.since >= *limit)
    }

    fn cancel(&mut self, now: Instant) {
        self.cancelled = Some(now);
        self.run.is_cancelled.store(true, Ordering::SeqCst);
        self.run.cancelled.notify(usize::MAX);
    }
}

/// Tells the loop that a task has ended, also if it is dropped.
struct End(Arc<Run>, Option<Result<Vec<u8>, Failure>>);

impl End {
    fn set(&mut self, answer: Result<Vec<u8>, Failure>) {
        self.1 = Some(answer);
    }
}

impl Drop for End {
    fn drop(&mut self) {
        let answer = self.1.take().unwrap_or_else(|| Err("the job was stopped".into()));
        // After the end of the pool, the job has returned to its queue.
        self.0.events.send(Event::Ended(self.0.place, answer)).ok();
    }
}

/// Runs a handler. A panic becomes a failure.
async fn answer(handler: &Handler, job: Running) -> Result<Vec<u8>, Failure> {
    let (mut job, mut future) = (Some(job), None);
    poll_fn(|context| {
        let poll = || {
            let begin = || handler(job.take().expect("it begins once"));
            future.get_or_insert_with(begin).as_mut().poll(context)
        };
        catch_unwind(AssertUnwindSafe(poll)).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
            Poll::Ready(Err(format!("panic: {text}").into()))
        })
    })
    .await
}
