//! The limit of attempts of each job, and which jobs the server hears of before they begin.
//!
//! The server counts a delivery to a pool only if the job has begun. If the pool is lost, it takes
//! the oldest first attempts for begun, one for each worker. That is not exact, so a job waits for
//! the server's reply whenever it could be on its last attempt.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use ringway_client::tokio::Client;
use ringway_client::{Code, Error, JobBegin, JobBegun};
use serde::Deserialize;
use tokio::time::sleep;

use super::assign::LIMITED_WAIT_MAX;
use super::job::Job;
use super::pool::{Event, Pool};
use super::source::PAUSE;

/// How long the pool does not report to a server that has not understood a report.
const UPGRADE_EVERY: Duration = Duration::from_secs(10);

/// The limits of attempts of the tasks that have one, by their names.
pub type TaskLimits = HashMap<String, u32>;

/// The jobs that wait for the server's reply, and the facts that decide which ones have to.
pub struct Attempts {
    client: Client,
    /// The queue's limit, once it is known; 0 for none.
    pub queue_limit: Option<u32>,
    pub task_limits: TaskLimits,
    /// Whether the server has job control. An older one would end the connection.
    pub has_control: bool,
    /// When the server last said that it takes no reports.
    refused: Option<Instant>,
    /// The sources and partitions whose subscriptions have begun a job.
    known: HashSet<(usize, usize)>,
    /// The jobs that wait for a reply, each with the worker that is reserved for it.
    pub asking: Vec<(usize, Job)>,
}

impl Attempts {
    pub fn new(client: Client) -> Self {
        let (queue_limit, task_limits, has_control, refused, known, asking) = Default::default();
        Self { client, queue_limit, task_limits, has_control, refused, known, asking }
    }

    /// Whether the server takes reports. Otherwise each delivery counts as an attempt.
    pub fn are_reported(&self) -> bool {
        self.has_control && self.refused.is_none_or(|at| at.elapsed() >= UPGRADE_EVERY)
    }

    /// Whether the server has accepted a report on this connection.
    pub fn is_known(&self) -> bool {
        !self.known.is_empty()
    }
}

fn subscription(job: &Job) -> (usize, usize) {
    (job.lease.source, job.lease.taken.lease.partition())
}

/// Returns the name of the task that a job's line calls.
fn task(line: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct Fields<'a> {
        #[serde(borrow)]
        payload: Cow<'a, str>,
    }
    #[derive(Deserialize)]
    struct Call {
        task: String,
    }
    let Fields { payload } = serde_json::from_slice(line).ok()?;
    serde_json::from_str(payload.trim_start_matches('\u{feff}')).ok().map(|call: Call| call.task)
}

impl Pool {
    /// Returns the limit that the task of a job or the pool has, or 0. The job's own comes first.
    pub fn attempts_max(&self, job: &Job) -> u32 {
        if job.own_attempts_max.is_some() {
            return 0;
        }
        let limits = Some(&self.attempts.task_limits).filter(|limits| !limits.is_empty());
        let of_task = limits.and_then(|limits| limits.get(&task(&job.line)?));
        of_task.copied().unwrap_or(self.options.deliveries_max)
    }

    /// Whether a job has waited for so long that the rates of its queue have to allow it again.
    fn is_late(&self, job: &Job, now: Instant) -> bool {
        self.credit.is_limited && job.session.is_some() && now - job.arrived >= LIMITED_WAIT_MAX
    }

    /// Whether the server has to agree before a job begins.
    pub fn must_ask(&self, job: &Job, now: Instant) -> bool {
        let attempts = &self.attempts;
        let may_be_last = job.deliveries > 1
            || job.own_attempts_max.map_or_else(
                || job.attempts_max == 1 || attempts.queue_limit.is_none_or(|limit| limit == 1),
                |limit| limit == 1,
            );
        !job.is_reported
            && (may_be_last
                || self.is_late(job, now)
                || !attempts.known.contains(&subscription(job)))
            && attempts.are_reported()
    }

    fn report_of(&self, job: &Job) -> JobBegin {
        JobBegin {
            lease: job.lease.taken.lease.0,
            index: job.lease.index,
            workers: self.workers.len() as u32,
            attempts_max: job.attempts_max,
            ..JobBegin::default()
        }
    }

    /// Reserves an idle worker for a job, and asks the server.
    pub fn ask(&mut self, number: usize, job: Job, now: Instant) {
        let report = JobBegin { is_late: self.is_late(&job, now), ..self.report_of(&job) };
        let (client, events) = (self.attempts.client.clone(), self.events.clone());
        let (queue, of_job) = (job.lease.taken.queue, job.number);
        tokio::spawn(async move {
            let reply = client.begin_job(queue, &report).await;
            if reply.as_ref().is_err_and(|error| !is_too_old(error)) {
                // The job returns to the queue, and would come back at once.
                sleep(PAUSE).await;
            }
            events.send(Event::Begun(of_job, reply));
        });
        self.workers[number].is_reserved = true;
        self.attempts.asking.push((number, job));
    }

    /// Handles the server's reply about a job.
    pub fn note_begun(&mut self, of_job: u64, reply: Result<JobBegun, Error>) {
        let Some((number, mut job)) = self.stop_asking(|job| job.number == of_job).pop() else {
            return;
        };
        match reply {
            Ok(JobBegun::Noted) => {
                self.attempts.known.insert(subscription(&job));
                job.is_reported = true;
            }
            Err(error) if is_too_old(&error) => {
                log::debug!("the pool fetches no jobs in advance: {error}");
                self.attempts.refused = Some(Instant::now());
            }
            Ok(JobBegun::Stale) => return,
            Ok(JobBegun::Cancelled) => return self.returning.push(job),
            Ok(JobBegun::Limited) => {
                self.credit.note_limit_reached();
                self.returning.push(job);
                return self.returning.extend(self.waiting.drain(..));
            }
            Err(error) => {
                log::debug!("job {} cannot begin: {error}", job.identity.sequence);
                return self.returning.push(job);
            }
        }
        job.arrived = Instant::now();
        let worker = &mut self.workers[number];
        let is_idle = worker.has_room() && worker.jobs.is_empty();
        if let Some(job) = if is_idle { worker.offer(job) } else { Some(job) } {
            self.wait_again(job);
        }
    }

    /// Returns the selected jobs that wait for a reply, and frees their workers.
    pub fn stop_asking(&mut self, selects: impl Fn(&Job) -> bool) -> Vec<(usize, Job)> {
        let stopped = Vec::from_iter(self.attempts.asking.extract_if(.., |(_, job)| selects(job)));
        stopped.iter().for_each(|(number, _)| self.workers[*number].is_reserved = false);
        stopped
    }

    /// Notes that the subscriptions of a source have ended. Returns its jobs that wait for a reply.
    pub fn forget_subscriptions(&mut self, source: usize) -> impl Iterator<Item = Job> + use<> {
        self.attempts.known.retain(|(of_source, _)| *of_source != source);
        self.attempts.refused = None;
        self.stop_asking(|job| job.lease.source == source).into_iter().map(|(_, job)| job)
    }

    /// Reports the jobs that have run since the last look, so that their attempts are shown and
    /// counted also after a restart of the server.
    pub fn report_running(&mut self, since: Duration) {
        if !self.attempts.are_reported() {
            return;
        }
        for number in 0..self.workers.len() {
            let worker = &self.workers[number];
            let Some(job) = worker.jobs.front().filter(|job| !job.is_reported) else { continue };
            if worker.since.elapsed() < since || !worker.has_begun() {
                continue;
            }
            let report = JobBegin { is_running: true, ..self.report_of(job) };
            let (client, queue) = (self.attempts.client.clone(), job.lease.taken.queue);
            self.workers[number].jobs[0].is_reported = true;
            tokio::spawn(async move {
                if let Err(error) = client.begin_job(queue, &report).await {
                    log::debug!("a running job was not reported: {error}");
                }
            });
        }
    }
}

/// Whether the server, or a member of its cluster, is too old for a request.
pub fn is_too_old(error: &Error) -> bool {
    matches!(error.code(), Some(Code::InvalidOption | Code::Unsupported))
}
