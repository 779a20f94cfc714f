//! Asks the server which jobs were cancelled and whether the queue has limits, and stops such jobs.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringway_client::tokio::Client;
use ringway_client::{Code, Error, Options, QueueId};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::family::signal_cancellation;
use super::job::Job;
use super::pool::{Event, Pool};
use super::source::{PAUSE, Source};
use super::worker::State;

/// How often a server without job control is asked whether it has been upgraded.
const UPGRADE_EVERY: Duration = Duration::from_secs(10);

/// Asks about the queue of a source, with one request at a time.
pub struct Watcher {
    pub source: Source,
    pub address: String,
    pub options: Options,
    /// Notified when the pool wants an answer.
    pub wanted: Arc<Notify>,
}

impl Watcher {
    /// Runs for as long as the pool does.
    pub async fn run(self) {
        let Source { client, queue, events, .. } = &self.source;
        let queue = client.queue(queue);
        loop {
            self.wanted.notified().await;
            let watched = queue.watch_jobs().await;
            events.send(Event::Watched(watched.as_ref().ok().map(|watched| watched.limited)));
            match async { self.pass_on(watched?.cancelling).await }.await {
                Ok(()) => {}
                Err(error) if error.code() == Some(Code::Unsupported) => self.await_upgrade().await,
                // The source logs a missing server, queue or permission.
                Err(error) => {
                    log::debug!("the pool cannot ask for cancelled jobs: {error}");
                    sleep(PAUSE).await;
                }
            }
        }
    }

    /// Tells the pool of cancelled jobs, unless they are those of another group.
    async fn pass_on(&self, sequences: Vec<u64>) -> Result<(), Error> {
        let Source { client, queue, group, events, .. } = &self.source;
        if sequences.is_empty() {
            return Ok(());
        }
        // A queue that is only in memory uses its sequences again, under another id.
        let queue = client.open(queue).await?;
        // The server follows jobs in the oldest group.
        let groups = client.groups(queue).await?;
        let oldest = groups.iter().min_by_key(|listed| listed.group.incarnation());
        if oldest.is_some_and(|oldest| oldest.name == group.as_deref().unwrap_or("default")) {
            events.send(Event::Cancelled(queue, sequences.into_iter().collect()));
        }
        Ok(())
    }

    /// An old server ends the connection that asks, so that must not be the one with the jobs.
    async fn await_upgrade(&self) {
        loop {
            sleep(UPGRADE_EVERY).await;
            self.wanted.notified().await;
            let client = Client::new(&self.address, &self.options);
            if client.queue(&self.source.queue).watch_jobs().await.is_ok() {
                return;
            }
        }
    }
}

impl Pool {
    /// Lets the watcher ask, if jobs have arrived or the pool has one that can be cancelled.
    pub fn look_at_queue(&mut self) {
        let mut jobs = self.workers.iter().flat_map(|worker| &worker.jobs).chain(&self.waiting);
        if std::mem::take(&mut self.has_new_jobs) || jobs.any(|job| job.has_id) {
            self.watch.notify_one();
        }
    }

    /// Notes whether the queue has limits; `None` if the server has not said that.
    pub fn note_watched(&mut self, is_limited: Option<bool>) {
        self.credit.is_watched = true;
        let Some(is_limited) = is_limited.filter(|it| *it != self.credit.is_limited) else {
            return;
        };
        (self.credit.is_limited, self.settler.is_limited) = (is_limited, is_limited);
        if is_limited {
            log::info!("the queue has limits, so the pool fetches no jobs in advance");
            self.credit.stop_prefetch();
            for number in 0..self.workers.len() {
                if self.workers[number].jobs.len() > 1 {
                    self.take_back(number);
                }
            }
        }
    }

    /// Returns the cancelled jobs that have not begun, and signals the workers of those that have.
    pub fn cancel(&mut self, queue: QueueId, sequences: &HashSet<u64>) {
        let jobs = self.workers.iter_mut().flat_map(|worker| &mut worker.jobs);
        for job in jobs.chain(&mut self.waiting) {
            job.is_cancelled |=
                job.lease.taken.queue == queue && sequences.contains(&job.identity.sequence);
        }
        let is_cancelled = |job: &Job| job.is_cancelled;
        let (cancelled, rest): (Vec<_>, _) = self.waiting.drain(..).partition(is_cancelled);
        self.waiting = rest.into();
        self.returning.extend(cancelled);
        for number in 0..self.workers.len() {
            if self.workers[number].jobs.iter().any(is_cancelled) {
                self.take_back(number);
                // If it has read two jobs, an answer is on its way, and the next look decides.
                let worker = &mut self.workers[number];
                if worker.jobs.len() == 1
                    && worker.jobs[0].is_cancelled
                    && worker.cancelled.is_none()
                    && let Some(process) = &worker.process
                {
                    log::info!("worker {number} is replaced, since its job was cancelled");
                    signal_cancellation(process.pid, self.options.work.is_program());
                    // The signal may come late, so the process must get no further job.
                    (worker.state, worker.cancelled) = (State::Retiring, Some(Instant::now()));
                }
            }
        }
    }
}
