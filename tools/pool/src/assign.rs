//! Which worker gets which job, and which jobs return to the queue because none can begin them.

use std::time::{Duration, Instant};

use super::job::Job;
use super::pool::Pool;
use super::sessions::Home;
use super::worker::Worker;

/// How long a job may wait in the pool. This is also how long jobs can still begin after a pause of
/// the queue.
pub const WAIT_MAX: Duration = Duration::from_millis(500);
/// How long a job of a queue with limits may wait: as long as the burst of a rate.
pub const LIMITED_WAIT_MAX: Duration = Duration::from_millis(50);
/// How long a job waits for the worker of its session, if the session may move.
const SESSION_WAIT_MAX: Duration = Duration::from_secs(1);

impl Pool {
    /// Gives waiting jobs to workers that have room.
    pub fn assign(&mut self) {
        if self.ending.is_some() {
            let asking = self.stop_asking(|_| true).into_iter().map(|(_, job)| job);
            let parked = self.sessions.unpark(|_| true);
            return self.returning.extend(asking.chain(parked).chain(self.waiting.drain(..)));
        }
        let now = Instant::now();
        self.return_overdue(now);
        let (mut passed_over, mut awaited) = (Vec::<Job>::new(), Vec::new());
        (0..self.workers.len()).for_each(|number| self.give_parked(number, now, &mut awaited));
        // Looking further would cost more with each job than it gains.
        while passed_over.len() < 2 * self.workers.len() + 64
            && let Some(free) = self.waiting.front().and_then(|job| self.least_loaded(job))
            && let Some(job) = self.waiting.pop_front()
        {
            if passed_over.iter().any(|earlier| job.must_follow(earlier)) {
                passed_over.push(job);
                continue;
            }
            let home = self.sessions.home_of(&job, &self.workers);
            let left = match self.choose(&job, home, free, now) {
                Some(number) => self.give(number, job, now, &mut awaited),
                None => Some(job),
            };
            match (left, home.filter(|home| self.keeps(*home))) {
                (Some(job), Some(home)) => self.sessions.park(home.worker(), job),
                (left, _) => passed_over.extend(left),
            }
        }
        awaited.into_iter().for_each(|number| self.workers[number].is_reserved = false);
        passed_over.into_iter().rev().for_each(|job| self.waiting.push_front(job));
    }

    /// Gives a worker the jobs that wait for it. If its process has ended, any worker may get them.
    fn give_parked(&mut self, number: usize, now: Instant, awaited: &mut Vec<usize>) {
        while let Some(job) = self.sessions.parked[number].pop_front() {
            if self.sessions.home_of(&job, &self.workers).is_none_or(|it| it.worker() != number) {
                self.wait_again(job);
                continue;
            }
            let may_begin = self.may_give(&self.workers[number]) && !self.is_behind(&job);
            let left = if may_begin { self.give(number, job, now, awaited) } else { Some(job) };
            if let Some(job) = left {
                return self.sessions.parked[number].push_front(job);
            }
        }
    }

    /// Gives a job to a worker with room, or asks the server first. Returns the job if it has to
    /// wait. The worker is then reserved for it, and added to `awaited`, if it has to become idle.
    fn give(
        &mut self,
        number: usize,
        mut job: Job,
        now: Instant,
        awaited: &mut Vec<usize>,
    ) -> Option<Job> {
        let must_ask = self.must_ask(&job, now);
        if must_ask && !self.workers[number].jobs.is_empty() {
            self.workers[number].is_reserved = true;
            awaited.push(number);
            return Some(job);
        }
        if must_ask {
            self.ask(number, job, now);
            return None;
        }
        self.sessions.bind(&mut job, number, &mut self.workers);
        self.workers[number].offer(job)
    }

    /// Whether the jobs of a session wait for its worker, however long that is busy.
    fn keeps(&self, home: Home) -> bool {
        home.has_state && !self.options.moves_sessions
    }

    /// Whether a job has to wait for an earlier one of its key or session.
    fn is_behind(&self, job: &Job) -> bool {
        if job.key.is_none() && job.session.is_none() && !self.has_detached {
            return false;
        }
        let running = self.workers.iter().flat_map(|worker| &worker.jobs);
        let asking = self.attempts.asking.iter().map(|(_, job)| job);
        let parked = self.sessions.parked.iter();
        let parked = parked.flat_map(|jobs| jobs.iter().take_while(|it| it.number < job.number));
        running.chain(asking).chain(parked).any(|earlier| job.must_follow(earlier))
    }

    /// The worker with room that has the fewest jobs. Among equal ones, those that read their jobs
    /// and run new code come first, and then those with few sessions.
    fn least_loaded(&self, job: &Job) -> Option<usize> {
        let (mut least, mut found) = (u64::MAX, None);
        for (number, worker) in self.workers.iter().enumerate() {
            let sessions = if job.session.is_some() { worker.sessions as u64 } else { 0 };
            let flaws = u64::from(worker.is_deaf) * 2 + u64::from(worker.is_outdated);
            let load = ((worker.jobs.len() as u64 * 4 + flaws) << 32) + sessions;
            if load < least && self.may_give(worker) {
                (least, found) = (load, Some(number));
            }
        }
        found
    }

    /// Whether a worker may get a job now. While a limit is reached, no job waits behind another.
    fn may_give(&self, worker: &Worker) -> bool {
        worker.has_room() && (self.credit.limit_reached.is_none() || worker.jobs.is_empty())
    }

    /// The worker that gets a job now; `None` if the job has to wait. `free` has room for it.
    fn choose(&self, job: &Job, home: Option<Home>, free: usize, now: Instant) -> Option<usize> {
        if self.is_behind(job) {
            return None;
        }
        let Some(home) = home else { return Some(free) };
        let own = home.worker();
        let worker = &self.workers[own];
        let waited = worker.busy().unwrap_or_default().max(now - job.arrived);
        let can_begin = self.may_give(worker) && !worker.is_deaf;
        let may_move = !self.keeps(home)
            && (self.credit.limit_reached.is_some() || waited >= SESSION_WAIT_MAX);
        if !can_begin && may_move && self.workers[free].jobs.is_empty() {
            return Some(free);
        }
        worker.has_room().then_some(own)
    }

    /// Returns jobs that have waited too long. The jobs behind them return too, so that the order
    /// stays.
    fn return_overdue(&mut self, now: Instant) {
        let late = self.waiting.iter().take_while(|job| now - job.arrived >= WAIT_MAX);
        // A job that waits for the worker of its session asks the server again before it begins.
        let may_ask = self.credit.limit_reached.is_none();
        let mut over_burst =
            self.waiting.iter().take_while(|job| now - job.arrived >= LIMITED_WAIT_MAX);
        let mut is_overdue =
            self.credit.is_limited && over_burst.any(|job| job.session.is_none() || !may_ask);
        for job in late {
            // A session gets a moment beyond its limit in which it can move to an idle worker.
            is_overdue |=
                job.session.is_none() || now - job.arrived >= SESSION_WAIT_MAX + WAIT_MAX / 2;
        }
        if is_overdue {
            self.returning.extend(self.waiting.drain(..));
            self.credit.stop_prefetch();
        }
    }

    /// Takes back the jobs that a worker has not read.
    pub fn take_back(&mut self, number: usize) {
        for job in self.workers[number].take_back(false) {
            self.wait_again(job);
        }
    }

    /// Adds a job that a worker has not begun to the waiting ones, in its old place.
    pub fn wait_again(&mut self, job: Job) {
        if job.lease.is_detached || job.is_cancelled {
            return self.returning.push(job);
        }
        let place = self.waiting.partition_point(|other| other.number < job.number);
        self.waiting.insert(place, job);
    }

    /// Sends jobs back once the server has the lower credit, so that it does not push them again.
    pub fn give_back(&mut self) {
        if !self.returning.is_empty() && self.credit.demand.is_in_force() {
            self.returning.sort_unstable_by_key(|job| job.number);
            self.settler.give_back(self.returning.drain(..).map(|job| job.claim));
        }
    }
}
