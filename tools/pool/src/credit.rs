//! How many jobs the server may send: one for each worker that can begin one, and more only while
//! jobs are so fast that the workers would wait for the network.

use std::time::{Duration, Instant};

use ringway_client::pool::{Demand, MAIN};

use super::pool::Pool;
use super::worker::State;

/// Most jobs that the pool has in advance.
const PREFETCH_MAX: u32 = 4_096;
/// With limits it has only this part of them, so that they begin within the burst of a rate.
const LIMITED_PREFETCH_PART: u32 = 8;
/// How long the pool keeps no job waiting after a rate has held one back.
const LIMIT_REACHED: Duration = Duration::from_secs(10);
/// How long a new subscription has credit for the jobs that are running since an earlier one, so
/// that the server can deliver them here again.
const REDELIVERY: Duration = Duration::from_secs(2);

/// The credit of the pool, and the figures from which it follows.
#[derive(Default)]
pub struct Credit {
    pub demand: Demand,
    /// When the subscription to the pool's queue began.
    pub attached: Option<Instant>,
    /// Whether the first question about limits is over. The pool takes no job before.
    pub is_watched: bool,
    /// Whether the queue has a rate or a concurrency. These count deliveries, so each delivered job
    /// has to begin soon.
    pub is_limited: bool,
    /// When a rate last held back a job that had waited here, if that was recently.
    pub limit_reached: Option<Instant>,
    /// Jobs that were done since the last look: the fast ones, and the others.
    pub fast: u32,
    pub slow: u32,
    prefetch: u32,
    /// Outcomes that wait for the server.
    held: u32,
    /// Jobs that wait for their key or session while a worker is idle.
    blocked: u32,
    /// Whether jobs may wait in the pool.
    may_wait: bool,
}

impl Credit {
    /// Lets no job wait in the pool for a while.
    pub fn note_limit_reached(&mut self) {
        self.limit_reached = Some(Instant::now());
        self.stop_prefetch();
    }

    /// Asks for no jobs in advance until the workers have shown again that they are fast.
    pub fn stop_prefetch(&mut self) {
        (self.prefetch, self.blocked, self.fast, self.may_wait) = (0, 0, 0, false);
    }
}

impl Pool {
    /// Measures what changes too often to follow it with each job.
    pub fn look_at_credit(&mut self, now: Instant) {
        let credit = &mut self.credit;
        credit.limit_reached.take_if(|at| now - *at >= LIMIT_REACHED);
        // Otherwise the loss of the pool would cost these jobs an attempt.
        let may_wait = self.attempts.consent.is_known() && credit.limit_reached.is_none();
        let (fast, slow) = (std::mem::take(&mut credit.fast), std::mem::take(&mut credit.slow));
        // As many as the workers do until the next look. Slightly fewer are not worth a request.
        let part = if credit.is_limited { LIMITED_PREFETCH_PART } else { 1 };
        let prefetch = (fast.next_power_of_two() / part).min(PREFETCH_MAX);
        if !may_wait || fast <= slow {
            credit.prefetch = 0;
        } else if prefetch > credit.prefetch || prefetch < credit.prefetch / 2 {
            credit.prefetch = prefetch;
        }
        credit.held = self.settler.look(now);
        let is_idle = self.workers.iter().any(|it| it.has_room() && it.jobs.is_empty());
        let blocked =
            ((self.waiting.len() + self.sessions.parked_count()) as u32).min(PREFETCH_MAX);
        (credit.may_wait, credit.blocked) =
            (may_wait, if may_wait && is_idle { blocked } else { 0 });
        let mut running = self.workers.iter().flat_map(|worker| &worker.jobs);
        self.has_detached = self.has_detached && running.any(|job| job.lease.is_detached);
    }

    /// Tells the sources how many unsettled jobs the pool may have.
    pub fn adjust_credit(&mut self) {
        let (credit, parked) = (&mut self.credit, self.sessions.parked_count() as u32);
        // Jobs that wait for a busy worker must not keep the others idle until the next look.
        if parked > credit.blocked + credit.prefetch
            && credit.may_wait
            && self.workers.iter().any(|it| it.has_room() && it.jobs.is_empty())
        {
            credit.blocked = parked.min(PREFETCH_MAX);
        }
        let expects_redelivery = credit.attached.is_none_or(|at| at.elapsed() < REDELIVERY);
        let (mut places, mut can_begin) = (0, false);
        for worker in &self.workers {
            can_begin |= worker.state == State::Running;
            places += u32::from(match worker.jobs.front().map(|job| &job.lease) {
                Some(lease) if lease.is_detached => expects_redelivery,
                Some(lease) => lease.source == MAIN,
                None if worker.verdict.is_some() => false,
                None => worker.state == State::Running && worker.rests_until.is_none(),
            });
        }
        let wanted = match can_begin && credit.is_watched && self.ending.is_none() {
            true => places + credit.prefetch + credit.held + credit.blocked,
            false => 0,
        };
        credit.demand.set(wanted);
    }
}
