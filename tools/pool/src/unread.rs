//! Workers that are given a job and do not read it.
//!
//! The job is taken back, so only another job can show that the worker reads again. Between these
//! attempts the worker rests, and the pool takes no job from the queue for it.

use std::time::{Duration, Instant};

use super::lines::Manner;
use super::pool::Pool;
use super::worker::{State, Verdict};

/// After this time without reading, a worker rests as long between two attempts.
const REST: Duration = Duration::from_millis(500);
/// After this time without reading, the log says so.
const LOGGED_AFTER: Duration = Duration::from_secs(2);

impl Pool {
    /// Notes that a worker without another job has left one unread for this time.
    pub fn note_unread(&mut self, number: usize, time: Duration, now: Instant) {
        let worker = &mut self.workers[number];
        let (before, rest) = (worker.unread, if worker.unread < REST { None } else { Some(REST) });
        worker.is_deaf = true;
        worker.unread += time + rest.unwrap_or_default();
        worker.rests_until = rest.map(|rest| now + rest);
        if worker.state != State::Running {
            return;
        }
        if let Some(deadline) = self.options.deadline.filter(|it| before + time >= *it) {
            let deadline = humantime::format_duration(deadline);
            let why = format!("the worker has not read its job within the deadline of {deadline}");
            worker.condemn(Verdict::Fault(why));
        } else if worker.ended_without_number.is_some() && worker.manner.get() == Manner::Trusted {
            // If its answer was a log line, the real one would be taken for that of the next job.
            log::info!(
                "worker {number} is replaced when it ends, since it continues after an answer \
                 without \"job\" and has not read its next job"
            );
            worker.is_suspect = true;
            self.retire(number);
        } else if before < LOGGED_AFTER && worker.unread >= LOGGED_AFTER {
            log::warn!(
                "worker {number} does not read its jobs, which return to the queue: it is still \
                 starting, or is blocked between two jobs; --deadline replaces such a worker"
            );
        }
    }
}
