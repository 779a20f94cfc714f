//! Starts the processes of a pool, reacts to what happens to them, and ends them.

use std::collections::HashSet;
use std::future::{Future, poll_fn};
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytesize::ByteSize;
use ringway_client::Retry;
use ringway_client::pool::JobError;
use signal_hook::consts::{SIGINT, SIGTERM};

use super::assign::WAIT_MAX;
use super::family::{kill_group, set_mark, signal_cancellation};
use super::lines::Manner;
use super::pool::{Event, Pool};
use super::process::{Happening, Process};
use super::worker::{State, Verdict};

/// Jobs that a worker has not read go to other workers after this time.
const SLOW: Duration = Duration::from_millis(100);
/// Jobs that take less than this are worth having in advance.
const WORTH_PREFETCH: Duration = Duration::from_millis(5);
/// A program that has not worked before gets its first job if it still runs after this time.
const LIVES: Duration = Duration::from_millis(200);
/// A program that fails within this time, and before it has read a job, has failed to start.
const STARTS_WITHIN: Duration = Duration::from_secs(10);
/// How long a process may take to end after its last job.
const ENDS_WITHIN: Duration = Duration::from_secs(5);
/// How long a Python function may clean up after its time limit, or at the end of a drain.
const CLEANS_UP_WITHIN: Duration = Duration::from_secs(1);
/// How far apart the signals can be that a service manager sends to all processes of the pool.
const SAME_SIGNAL: Duration = Duration::from_secs(1);
/// Workers that may crash one after the other before the next one has to wait.
const CRASHES_IN_A_ROW: u32 = 3;
/// The first pause, and the longest ones after crashes and after starts that have failed.
const PAUSE: Duration = Duration::from_millis(50);
const CRASH_PAUSE_MAX: Duration = Duration::from_secs(1);
pub const START_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Bytes of the log in the error of a crash, so that a dead letter has room for the reason.
const LOG_BYTES_MAX: usize = 700;

const CANCELLED: &str = "it was cancelled";

/// The pause after the `count`th failure in a row.
pub fn pause(count: u32, longest: Duration) -> Duration {
    PAUSE.saturating_mul(1 << count.min(16)).min(longest)
}

/// Whether SIGTERM or SIGINT has ended a process. Shells exit with 128 plus the signal.
fn is_interrupted(status: ExitStatus) -> bool {
    matches!(status.signal().or(status.code().map(|code| code - 128)), Some(SIGTERM | SIGINT))
}

impl Pool {
    /// Starts processes for all workers that need one and may have it now.
    pub fn start_due(&mut self) {
        for number in 0..self.workers.len() {
            if matches!(self.workers[number].state, State::Pausing(at) if at <= Instant::now()) {
                self.start(number);
            }
        }
    }

    fn start(&mut self, number: usize) {
        let launcher = self.code.launcher.clone().filter(|_| self.ending.is_none());
        let Some(launcher) = launcher else { return };
        let (pool, mark) = (self.families.pool, self.families.next_mark());
        self.workers[number].restart(mark);
        self.workers[number].release = Some(Arc::clone(&launcher.release));
        self.workers[number].manner = Rc::clone(&self.code.manner);
        let (events, start) = (self.events.clone(), self.workers[number].start);
        tokio::spawn(async move {
            let told = events.clone();
            let tell = move |happening| told.send(Event::Happened(number, start, happening));
            let mut starting = std::pin::pin!(launcher.start(tell));
            // A program starts other processes at once, so it has to inherit its mark.
            let process = poll_fn(|context| {
                let marked = set_mark(None, mark);
                let polled = starting.as_mut().poll(context);
                if let Err(error) = marked.and(set_mark(None, pool)) {
                    log::debug!("worker {number} has no mark: {error}");
                }
                polled
            });
            events.send(Event::Started(number, process.await));
        });
    }

    pub fn note_started(&mut self, number: usize, process: io::Result<Process>) {
        let process = match process {
            Ok(process) => process,
            Err(error) => {
                self.code.launcher.take_if(|launcher| !launcher.is_alive());
                return self.note_failed_start(number, &error.to_string());
            }
        };
        self.guard.add(process.pid);
        let worker = &mut self.workers[number];
        // A fork has the mark of its template so far.
        if let Err(error) = set_mark(Some(process.pid), worker.mark) {
            log::debug!("worker {number} has no mark: {error}");
        }
        if worker.failed_starts == 0 {
            process.log.show();
        }
        (worker.process, worker.started) = (Some(process), Instant::now());
        if self.code.works && self.code.launcher.as_ref().is_some_and(|it| !it.announces()) {
            worker.begin();
        }
        if self.ending.is_some() {
            self.retire(number);
        }
    }

    fn note_failed_start(&mut self, number: usize, why: &str) {
        let worker = &mut self.workers[number];
        // A failure of old code says nothing about the new one.
        worker.failed_starts += u32::from(!worker.is_outdated);
        let pause = pause(worker.failed_starts, START_PAUSE_MAX);
        worker.state = State::Pausing(Instant::now() + pause);
        if self.ending.is_none() && !worker.is_outdated {
            self.note_broken_code(why);
        }
    }

    pub fn react(&mut self, number: usize, happening: Happening) {
        match happening {
            Happening::Lines(lines) => {
                let before = self.workers[number].answers;
                for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
                    self.note_line(number, line);
                }
                let answers = (self.workers[number].answers - before) as u32;
                if answers > 0 {
                    let worker = &self.workers[number];
                    if let Some(process) = worker.process.as_ref().filter(|_| worker.has_begun()) {
                        process.log.begin_job();
                    }
                    match self.workers[number].measure(answers) < WORTH_PREFETCH {
                        true => self.credit.fast += answers,
                        false => self.credit.slow += answers,
                    }
                    self.check_memory(number);
                }
            }
            // A process may close its output some time before it ends.
            Happening::Silent if self.workers[number].is_finished => {}
            Happening::Silent => {
                let why = "the worker has closed its standard output, so it cannot answer";
                self.workers[number].condemn(Verdict::Fault(why.to_owned()));
            }
            Happening::Ended(status) => self.note_end(number, status),
        }
    }

    /// Replaces a worker that needs too much memory after a job.
    fn check_memory(&mut self, number: usize) {
        let worker = &self.workers[number];
        let (Some(most), Some(process)) = (self.options.memory_max, &worker.process) else {
            return;
        };
        let memory = process.memory();
        if memory > most && worker.state == State::Running {
            let hint =
                if worker.answers == 1 { " after its first job: raise the limit" } else { "" };
            let (memory, most) = (ByteSize(memory), ByteSize(most));
            log::warn!(
                "worker {number} is replaced: it has {memory}, over --memory-max {most}{hint}"
            );
            self.retire(number);
        }
    }

    /// Handles the end of a worker's process, and decides when the next one starts.
    fn note_end(&mut self, number: usize, status: ExitStatus) {
        let worker = &mut self.workers[number];
        let mut unread = worker.take_back(true);
        // It reads one job after the other.
        let job = worker.jobs.pop_front();
        unread.extend(worker.jobs.drain(..));
        let Some(process) = worker.process.take() else { return };
        kill_group(process.pid);
        self.guard.remove(process.pid);
        let warned = worker.warned.take().filter(|_| job.is_some()).map(|(_, verdict)| verdict);
        let (was, verdict, now) = (worker.state, worker.verdict.take().or(warned), Instant::now());
        worker.state = State::Pausing(now);
        if worker.is_suspect && verdict.is_none() && worker.manner.get() == Manner::Trusted {
            worker.manner.set(Manner::Lingering);
        }
        let is_new = worker.is_deaf || now - worker.started < STARTS_WITHIN;
        let is_cancelled = worker.cancelled.is_some();
        let has_failed =
            !is_cancelled && (verdict.is_some() || status.code().is_some_and(|code| code != 0));
        let has_not_begun = was == State::Running && worker.answers == 0 && job.is_none();
        let is_failed_start = was == State::Starting
            || self.options.work.is_program() && is_new && has_failed && has_not_begun;
        if is_failed_start {
            process.log.show_if_new(&mut self.code.failed_log);
        } else {
            process.log.show();
            worker.failed_starts = 0;
        }
        let is_orderly = was == State::Retiring && job.is_none() && verdict.is_none();
        if !is_orderly || is_cancelled {
            self.families.condemn(worker.mark);
            self.end_families();
        }
        unread.into_iter().for_each(|job| self.wait_again(job));
        if is_cancelled {
            return job.into_iter().for_each(|job| self.fail(job, JobError::new(CANCELLED)));
        }
        let why = match &verdict {
            Some(Verdict::Fault(why)) => why.clone(),
            Some(Verdict::PoolEnded) => "the pool has ended before the job".to_owned(),
            None => format!("the worker has ended: {status}"),
        };
        if is_failed_start {
            return self.note_failed_start(number, &why);
        }
        if self.ending.is_none() && (job.is_some() || was != State::Retiring) {
            self.note_crash(number, &why);
        }
        let Some(job) = job else { return };
        // The last lines of its log often say more.
        let log = process.log.last_lines();
        let last = &log[log.ceil_char_boundary(log.len().saturating_sub(LOG_BYTES_MAX))..];
        let error = JobError {
            traceback: log.clone(),
            // A crash may have nothing to do with the job, so even a call runs again.
            deliveries_max: if verdict.is_none() { u32::MAX } else { 0 },
            ..JobError::new([last, &why].concat())
        };
        self.workers[number].figures.errors += 1;
        match verdict {
            Some(Verdict::PoolEnded) => {
                let retry = Retry::After(Duration::ZERO);
                self.settler.finish(job.claim, Err(JobError { retry, ..error }));
            }
            None if self.has_just_got_signal(now) || is_interrupted(status) => {
                self.interrupted.push((now, job, error));
                self.settle_interrupted(now);
            }
            _ => self.fail(job, error),
        }
    }

    fn note_crash(&mut self, number: usize, why: &str) {
        let (worker, now) = (&mut self.workers[number], Instant::now());
        worker.figures.restarts += 1;
        worker.lost = Some(now);
        self.crashes += 1;
        if self.crashes > CRASHES_IN_A_ROW {
            let pause = pause(self.crashes - CRASHES_IN_A_ROW, CRASH_PAUSE_MAX);
            worker.state = State::Pausing(now + pause);
        }
        log::warn!("worker {number} was replaced: {why}");
    }

    /// Whether the signal that ends the pool may be reaching its other processes now.
    pub fn has_just_got_signal(&self, now: Instant) -> bool {
        self.ending.is_some_and(|ending| now - ending.since < SAME_SIGNAL)
    }

    /// A job is not at fault if the signal that ends the pool has made it fail, so its delivery
    /// does not count. If the pool gets no signal, the job has failed.
    pub fn settle_interrupted(&mut self, now: Instant) {
        for (at, job, error) in std::mem::take(&mut self.interrupted) {
            if self.ending.is_some() {
                log::warn!(
                    "job {} returns to the queue, since it did not survive the signal: \
                     handle the signal in the program, or send it only to `ringway work`",
                    job.identity.sequence
                );
                self.returning.push(job);
            } else if now - at >= SAME_SIGNAL {
                self.fail(job, error);
            } else {
                self.interrupted.push((at, job, error));
            }
        }
    }

    /// Does what is due for a worker: takes back jobs that it does not read, and ends it if it
    /// takes too long.
    pub fn look_at(&mut self, number: usize, now: Instant) {
        let worker = &mut self.workers[number];
        if worker.process.is_none() || worker.verdict.is_some() {
            return;
        }
        if worker.cancelled.is_some_and(|at| now - at >= self.options.cancel_grace) {
            log::info!("worker {number} is killed, since it has not ended within --cancel-grace");
            return worker.condemn(Verdict::Fault(CANCELLED.to_owned()));
        }
        let announces = self.code.launcher.as_ref().is_some_and(|it| it.announces());
        if worker.state == State::Starting && !announces && now - worker.started >= LIVES {
            worker.begin();
        }
        worker.rests_until.take_if(|until| *until <= now);
        if now - worker.started >= STARTS_WITHIN {
            worker.process.iter().for_each(|process| process.log.show());
        }
        let Some(busy) = worker.busy() else {
            worker.is_full = false;
            // Such a process may still be doing its last job.
            let may_work = worker.is_suspect || worker.manner.get() == Manner::Repeating;
            let limit = match may_work && self.ending.is_none() {
                true => self.options.deadline.unwrap_or(Duration::MAX),
                false => ENDS_WITHIN,
            };
            if worker.is_finished && now - worker.since >= limit {
                worker.condemn(Verdict::PoolEnded);
            }
            return;
        };
        let own = worker.jobs.front().and_then(|job| job.own_timeout);
        let deadline = own.or(self.options.deadline).filter(|deadline| busy >= *deadline);
        let is_overdue = worker.jobs.get(1).is_some_and(|job| now - job.arrived >= WAIT_MAX);
        if busy >= SLOW || deadline.is_some() || is_overdue {
            worker.slow_down();
            let oldest = worker.jobs.front().map(|job| job.number);
            self.take_back(number);
            let worker = &mut self.workers[number];
            if worker.jobs.front().map(|job| job.number) != oldest {
                return self.note_unread(number, busy, now);
            }
            worker.note_reading();
        }
        let worker = &mut self.workers[number];
        let verdict = match deadline.map(humantime::format_duration) {
            Some(it) => Verdict::Fault(format!("the job took longer than its deadline of {it}")),
            None if self.ending.is_some_and(|ending| ending.until <= now) => Verdict::PoolEnded,
            None => return,
        };
        match (&worker.process, &worker.warned) {
            (Some(process), None) if !self.options.work.is_program() => {
                signal_cancellation(process.pid, false);
                worker.warned = Some((now, verdict));
                self.retire(number);
            }
            (_, Some((at, _))) if now - *at < CLEANS_UP_WITHIN => {}
            _ => worker.condemn(verdict),
        }
    }

    /// Gives a worker no more jobs. Its process ends after the one that it has begun.
    pub fn retire(&mut self, number: usize) {
        let worker = &mut self.workers[number];
        match worker.state {
            State::Running => worker.state = State::Retiring,
            State::Starting => worker.condemn(Verdict::PoolEnded),
            State::Pausing(_) | State::Retiring => {}
        }
        self.take_back(number);
    }

    /// Lets processes end that get no more jobs.
    pub fn finish_retired(&mut self) {
        for worker in &mut self.workers {
            if worker.state == State::Retiring && worker.jobs.is_empty() {
                worker.finish();
            }
        }
    }

    /// Ends the processes that failed workers have left behind, and removes zombies.
    pub fn end_families(&mut self) {
        let mut own = HashSet::from([self.guard.pid()]);
        own.extend(self.code.launcher.iter().chain(&self.code.good).filter_map(|it| it.template()));
        let processes = self.workers.iter().filter_map(|worker| worker.process.as_ref());
        own.extend(processes.map(|process| process.pid.as_raw_pid() as u32));
        self.families.sweep(&own);
    }

    /// Ends the processes that must not outlive the pool, such as an import that is under way.
    pub fn leave(&mut self) {
        if self.code.loading.is_some() {
            self.families.condemn(self.families.pool);
        }
        self.end_families();
        // Otherwise the guard completes the work.
        if !self.families.has_condemned() {
            self.guard.dismiss();
        }
    }
}
