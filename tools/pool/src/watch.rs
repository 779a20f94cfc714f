//! Follows the limits of the pool's queue, and stops the jobs that were cancelled.

use std::time::Instant;

use ringway_client::pool::Identity;

use super::family::signal_cancellation;
use super::job::Job;
use super::pool::Pool;
use super::worker::State;

impl Pool {
    /// Notes whether the queue has limits; `None` if the server has not said that.
    pub fn note_watched(&mut self, is_limited: Option<bool>) {
        self.credit.is_watched = true;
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

    /// Stops a running job that was cancelled after its subscription had ended.
    pub fn revoke(&mut self, identity: Identity) {
        let jobs = self.workers.iter_mut().flat_map(|worker| &mut worker.jobs);
        jobs.filter(|job| job.identity == identity).for_each(|job| job.is_cancelled = true);
        self.stop_marked();
    }

    /// Returns the cancelled jobs that have not begun, and signals the workers of those that have.
    /// A job can arrive after the news of its cancellation, so each look repeats this.
    pub fn stop_cancelled(&mut self) {
        let Some(cancelled) = &self.cancelled else { return };
        let jobs = self.workers.iter_mut().flat_map(|worker| &mut worker.jobs);
        for job in jobs.chain(&mut self.waiting).chain(self.sessions.parked.iter_mut().flatten()) {
            job.claim.is_cancelled |= job.claim.is_among(cancelled);
        }
        self.stop_marked();
    }

    fn stop_marked(&mut self) {
        let is_cancelled = |job: &Job| job.is_cancelled;
        let (cancelled, rest): (Vec<_>, _) = self.waiting.drain(..).partition(is_cancelled);
        self.waiting = rest.into();
        self.returning.extend(cancelled.into_iter().chain(self.sessions.unpark(is_cancelled)));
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
                    log::info!(
                        "worker {number} is replaced, since its job was cancelled or is gone"
                    );
                    signal_cancellation(process.pid, self.options.work.is_program());
                    // The signal may come late, so the process must get no further job.
                    (worker.state, worker.cancelled) = (State::Retiring, Some(Instant::now()));
                }
            }
        }
    }
}
