//! Learns from the server which jobs were cancelled and whether the queue has limits, and stops
//! such jobs.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringway_client::tokio::Client;
use ringway_client::{Code, Error, Options};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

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
    /// Notified when the pool has found its queue.
    pub wanted: Arc<Notify>,
}

impl Watcher {
    /// Runs for as long as the pool does.
    pub async fn run(self) {
        self.wanted.notified().await;
        loop {
            let Err(error) = self.follow().await;
            let is_too_old = error.code() == Some(Code::Unsupported);
            self.source.events.send(if is_too_old { Event::TooOld } else { Event::Watched(None) });
            if is_too_old {
                self.await_upgrade().await;
            } else {
                // The source logs a missing server, queue or permission.
                log::debug!("the pool cannot ask for cancelled jobs: {error}");
                timeout(PAUSE, self.wanted.notified()).await.unwrap_or_default();
            }
        }
    }

    /// Passes all news on to the pool.
    async fn follow(&self) -> Result<Infallible, Error> {
        let Source { client, queue, events, .. } = &self.source;
        let queue = client.queue(queue);
        let mut known = queue.watch_jobs().await?;
        loop {
            events.send(Event::Watched(Some(known.limited)));
            self.pass_on(known.cancelling.clone()).await?;
            known = queue.wait_for_cancellations(&known, Duration::MAX).await?;
        }
    }

    /// Tells the pool of cancelled jobs.
    async fn pass_on(&self, sequences: Vec<u64>) -> Result<(), Error> {
        let Source { client, queue, events, .. } = &self.source;
        if sequences.is_empty() {
            events.send(Event::Cancelled(None));
            return Ok(());
        }
        // A queue that is only in memory uses its sequences again, under another id.
        let queue = client.open(queue).await?;
        events.send(Event::Cancelled(Some((queue, sequences.into_iter().collect()))));
        Ok(())
    }

    /// An old server ends the connection that asks, so that must not be the one with the jobs.
    async fn await_upgrade(&self) {
        loop {
            sleep(UPGRADE_EVERY).await;
            let client = Client::new(&self.address, &self.options);
            if client.queue(&self.source.queue).watch_jobs().await.is_ok() {
                return;
            }
        }
    }
}

impl Pool {
    /// Notes whether the queue has limits; `None` if the server has not said that.
    pub fn note_watched(&mut self, is_limited: Option<bool>) {
        (self.credit.is_watched, self.attempts.has_control) = (true, true);
        let Some(is_limited) = is_limited.filter(|it| *it != self.credit.is_limited) else {
            return;
        };
        (self.credit.is_limited, self.settler.is_limited) = (is_limited, is_limited);
        if is_limited {
            log::info!("the queue has limits, so the pool fetches few jobs in advance");
            self.credit.stop_prefetch();
            for number in 0..self.workers.len() {
                if self.workers[number].jobs.len() > 1 {
                    self.take_back(number);
                }
            }
        }
    }

    /// Returns the cancelled jobs that have not begun, and signals the workers of those that have.
    /// A job can arrive after the news of its cancellation, so each look repeats this.
    pub fn stop_cancelled(&mut self) {
        let Some((queue, sequences)) = &self.cancelled else { return };
        let jobs = self.workers.iter_mut().flat_map(|worker| &mut worker.jobs);
        for job in jobs.chain(&mut self.waiting) {
            job.is_cancelled |=
                job.lease.taken.queue == *queue && sequences.contains(&job.identity.sequence);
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
