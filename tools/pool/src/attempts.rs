//! The limit of attempts of each job, and the jobs that wait for the server before they begin.

use std::borrow::Cow;
use std::collections::HashMap;
use std::time::{Duration, Instant};

use ringway_client::pool::{Consent, Verdict};
use ringway_client::{Error, JobBegun};
use serde::Deserialize;

use super::assign::LIMITED_WAIT_MAX;
use super::job::Job;
use super::pool::Pool;

/// After this wait in the pool, the caller of a job may have left, or its queue may be paused.
const LATE: Duration = Duration::from_millis(250);

/// The limits of attempts of the tasks that have one, by their names.
pub type TaskLimits = HashMap<String, u32>;

/// The jobs that wait for the server's reply, and the facts that decide which ones have to.
pub struct Attempts {
    pub consent: Consent<Job>,
    pub task_limits: TaskLimits,
    /// The jobs that wait for a reply, each with the worker that is reserved for it.
    pub asking: Vec<(usize, Job)>,
}

impl Attempts {
    /// Takes the limits of newly loaded code. An entry with "on_failure", a task and its handler,
    /// separated by tabs, only has a meaning by its name.
    pub fn set_task_limits(&mut self, mut limits: TaskLimits) {
        let entries = limits.extract_if(|name, _| name.starts_with("on_failure\t"));
        let handlers = entries.filter_map(|(name, _)| {
            let (task, handler) = name.split_once('\t')?.1.rsplit_once('\t')?;
            Some((task.to_owned(), handler.to_owned()))
        });
        self.consent.set_handlers(handlers.collect());
        self.task_limits = limits;
    }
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

    /// Returns the time limit of a job's task. Its entry among the limits has milliseconds, and a
    /// name that no task has, so that an earlier pool ignores it.
    pub fn task_timeout(&self, job: &Job) -> Option<Duration> {
        let limits = Some(&self.attempts.task_limits).filter(|limits| !limits.is_empty())?;
        let limit_ms = limits.get(&format!("timeout\t{}", task(&job.line)?))?;
        Some(Duration::from_millis((*limit_ms).into()))
    }

    /// Whether a job has waited for so long that the server has to allow it again.
    fn is_late(&self, job: &Job, now: Instant) -> bool {
        let (waited, has_session) = (now - job.arrived, job.session.is_some());
        self.credit.is_limited && has_session && waited >= LIMITED_WAIT_MAX
            || (has_session || job.has_caller) && waited >= LATE
    }

    /// Whether the server has to agree before a job begins.
    pub fn must_ask(&self, job: &Job, now: Instant) -> bool {
        self.attempts.consent.is_needed(job, self.is_late(job, now))
    }

    /// Reserves an idle worker for a job, and asks the server.
    pub fn ask(&mut self, number: usize, job: Job, now: Instant) {
        self.attempts.consent.ask(&job, self.is_late(&job, now));
        self.workers[number].is_reserved = true;
        self.attempts.asking.push((number, job));
    }

    /// Handles the server's reply about a job.
    pub fn note_begun(&mut self, of_job: u64, reply: Result<JobBegun, Error>) {
        let Some((number, mut job)) = self.stop_asking(|job| job.number == of_job).pop() else {
            return;
        };
        match self.attempts.consent.note(&mut job, reply) {
            Verdict::Begin => {}
            Verdict::Forget => return,
            Verdict::Return => return self.returning.push(job),
            Verdict::Limited => {
                self.credit.note_limit_reached();
                self.returning.push(job);
                return self.returning.extend(self.waiting.drain(..));
            }
        }
        job.arrived = Instant::now();
        if !self.workers[number].has_room() || !self.workers[number].jobs.is_empty() {
            return self.wait_again(job);
        }
        self.sessions.bind(&mut job, number, &mut self.workers);
        if let Some(job) = self.workers[number].offer(job) {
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
        self.attempts.consent.forget(source);
        self.stop_asking(|job| job.lease.source == source).into_iter().map(|(_, job)| job)
    }

    /// Reports the jobs that have run since the last look.
    pub fn report_running(&mut self, since: Duration) {
        for worker in &mut self.workers {
            let is_new = worker.jobs.front().is_some_and(|job| !job.is_reported);
            if is_new && worker.since.elapsed() >= since && worker.has_begun() {
                self.attempts.consent.report_running(&mut worker.jobs[0]);
            }
        }
    }
}
