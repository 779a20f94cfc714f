//! Which jobs the server hears of before they begin.
//!
//! The server counts a delivery to a pool only if the job has begun. If the pool is lost, it takes
//! the oldest first attempts for begun, one for each worker. That is not exact, so a job waits for
//! the server's reply whenever it could be on its last attempt.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use ringway_requests::words::TaskHandlers;
use tokio::time::sleep;

use super::{Claim, News, Outlet, PAUSE};
use crate::tokio::Client;
use crate::{Error, JobBegin, JobBegun};

/// How often a busy pool names its failure handlers. During a deploy, other pools replace them.
const HANDLERS_EVERY: Duration = Duration::from_secs(10);

/// The facts that decide which jobs have to wait for the server's reply.
pub struct Consent<J> {
    client: Client,
    news: Outlet<J>,
    workers: u32,
    /// Whether the sessions of the pool may move to another pool while it is busy.
    moves_sessions: bool,
    /// The queue's limit of attempts, once it is known; 0 for none.
    pub queue_limit: Option<u32>,
    /// The sources and partitions whose subscriptions have begun a job.
    known: HashSet<(usize, usize)>,
    /// The failure handler of each task, or an empty name.
    handlers: BTreeMap<String, String>,
    /// When each subscription has last named them.
    named: HashMap<(usize, usize), Instant>,
}

/// What follows from the server's reply about a job.
pub enum Verdict {
    Begin,
    /// The job returns to its queue.
    Return,
    /// It returns because of a limit, and so do the jobs behind it.
    Limited,
    /// Its lease has ended.
    Forget,
}

impl<J: 'static> Consent<J> {
    pub fn new(client: Client, news: Outlet<J>, workers: usize, moves_sessions: bool) -> Self {
        let (queue_limit, known) = Default::default();
        let (workers, (handlers, named)) = (workers as u32, Default::default());
        Self { client, news, workers, moves_sessions, queue_limit, known, handlers, named }
    }

    /// Sets the failure handlers of the pool's tasks, which the server gets before the next job.
    pub fn set_handlers(&mut self, handlers: BTreeMap<String, String>) {
        if handlers != self.handlers {
            (self.handlers, self.named) = (handlers, HashMap::new());
        }
    }

    fn are_handlers_due(&self, job: &Claim) -> bool {
        !self.handlers.is_empty()
            && self
                .named
                .get(&subscription(job))
                .is_none_or(|at| job.arrived > *at + HANDLERS_EVERY)
    }

    /// Whether the server has accepted a report on this connection.
    pub fn is_known(&self) -> bool {
        !self.known.is_empty()
    }

    /// Whether the server has to agree before a job begins. The rates of its queue have to allow it
    /// again if it `is_late`.
    pub fn is_needed(&self, job: &Claim, is_late: bool) -> bool {
        let may_be_last = job.deliveries > 1
            || job.own_attempts_max.map_or_else(
                || job.attempts_max == 1 || self.queue_limit.is_none_or(|limit| limit == 1),
                |limit| limit == 1,
            );
        let is_first = || !self.known.contains(&subscription(job)) || self.are_handlers_due(job);
        !job.is_reported && (may_be_last || is_late || is_first())
    }

    /// Asks the server. [`News::Begun`] follows, for [`Consent::note`].
    pub fn ask(&mut self, job: &Claim, is_late: bool) {
        let report = JobBegin { is_late, ..self.report_of(job) };
        let (client, news) = (self.client.clone(), self.news.clone());
        let (queue, number) = (job.lease.taken.queue, job.number);
        let handlers = self.are_handlers_due(job).then(|| {
            self.named.insert(subscription(job), Instant::now());
            TaskHandlers { lease: report.lease, tasks: self.handlers.clone() }
        });
        tokio::spawn(async move {
            if let Some(handlers) = handlers
                && let has_any = handlers.tasks.values().any(|it| !it.is_empty())
                && let Err(error) = client.hub.name_handlers(queue, handlers).await
                && has_any
            {
                log::warn!("the server has not stored the failure handlers of the tasks: {error}");
            }
            let reply = client.begin_job(queue, &report).await;
            if reply.is_err() {
                // The job returns to the queue, and would come back at once.
                sleep(PAUSE).await;
            }
            news.send(News::Begun(number, reply));
        });
    }

    /// Handles the server's reply about a job.
    pub fn note(&mut self, job: &mut Claim, reply: Result<JobBegun, Error>) -> Verdict {
        match reply {
            Ok(JobBegun::Noted) => {
                self.known.insert(subscription(job));
                job.is_reported = true;
            }
            Ok(JobBegun::Stale) => return Verdict::Forget,
            Ok(JobBegun::Cancelled) => return Verdict::Return,
            Ok(JobBegun::Limited) => return Verdict::Limited,
            Err(error) => {
                log::debug!("job {} cannot begin: {error}", job.identity.sequence);
                return Verdict::Return;
            }
        }
        Verdict::Begin
    }

    /// Notes that the subscriptions of a source have ended.
    pub fn forget(&mut self, source: usize) {
        self.known.retain(|(of_source, _)| *of_source != source);
        self.named.retain(|(of_source, _), _| *of_source != source);
    }

    /// Reports a job that has run for a while, so that its attempt is shown, and counts also after
    /// a restart of the server.
    pub fn report_running(&self, job: &mut Claim) {
        if job.is_reported {
            return;
        }
        let report = JobBegin { is_running: true, ..self.report_of(job) };
        let (client, queue) = (self.client.clone(), job.lease.taken.queue);
        job.is_reported = true;
        tokio::spawn(async move {
            if let Err(error) = client.begin_job(queue, &report).await {
                log::debug!("a running job was not reported: {error}");
            }
        });
    }

    fn report_of(&self, job: &Claim) -> JobBegin {
        JobBegin {
            lease: job.lease.taken.lease.0,
            index: job.lease.index,
            workers: self.workers,
            attempts_max: job.attempts_max,
            moves_sessions: self.moves_sessions,
            ..JobBegin::default()
        }
    }
}

fn subscription(job: &Claim) -> (usize, usize) {
    (job.lease.source, job.lease.taken.lease.partition())
}
