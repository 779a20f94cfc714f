//! What a pool of processes reports every second.

pub use ringway_client::pool::report::{PoolReport, WorkerReport, latest};

use super::pool::Pool;
use super::worker::State;

impl Pool {
    /// Describes the pool.
    pub fn report(&self, queue: &str) -> PoolReport {
        let workers = self.workers.iter().map(|worker| {
            let (process, figures) = (worker.process.as_ref(), worker.figures);
            let state = match worker.state {
                State::Pausing(_) if self.code.is_on_its_way() => "starting",
                State::Pausing(_) => "pausing",
                State::Starting => "starting",
                State::Retiring => "retiring",
                State::Running if worker.jobs.is_empty() => "idle",
                State::Running => "busy",
            };
            WorkerReport {
                pid: process.map_or(0, |process| process.pid.as_raw_pid() as u32),
                state: state.to_owned(),
                jobs: figures.jobs,
                done: figures.done,
                errors: figures.errors,
                restarts: figures.restarts,
                memory_bytes: process.map_or(0, |process| process.memory()),
                recovery_ms: (figures.recovery.as_secs_f64() * 1e4).round() / 10.0,
                job: worker.jobs.front().map(|job| job.identity.sequence.to_string()),
                busy_ms: worker.busy().map(|busy| busy.as_millis() as u64),
                release: process.and(worker.release.as_ref()).map(|release| release.name()),
            }
        });
        let waiting = self.waiting.len() + self.sessions.parked_count();
        let mut report = PoolReport::new(queue, waiting, workers.collect());
        report.failed_reload.clone_from(&self.code.failed_reload);
        report
    }
}
