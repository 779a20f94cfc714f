//! One worker of a pool: its current process, and the jobs that the process has.

use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::input::is_long;
use super::job::Job;
use super::lines::Manner;
use super::process::Process;
use super::release::Release;

/// Jobs that a fast worker may have at a time, so that it does not wait for the next one.
const AHEAD_MAX: usize = 64;
/// A worker is fast if its jobs take less than this.
const FAST: Duration = Duration::from_millis(1);

/// What a worker can do now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    /// It has no process until then.
    Pausing(Instant),
    /// Its process is being started, or cannot begin yet.
    Starting,
    /// It processes jobs.
    Running,
    /// It gets no more jobs, and its process ends after the last one.
    Retiring,
}

/// Why the supervisor has ended a process.
#[derive(Debug)]
pub enum Verdict {
    /// The process or its job is at fault, for this reason.
    Fault(String),
    /// The time for the end of the pool is over.
    PoolEnded,
}

/// What a worker has done.
#[derive(Clone, Copy, Default, Debug)]
pub struct Figures {
    /// Jobs that it has answered, and those of them that have a result.
    pub jobs: u64,
    pub done: u64,
    pub errors: u64,
    pub restarts: u64,
    /// From the end of the last process that failed until the next one could begin.
    pub recovery: Duration,
}

/// A worker. Its processes follow each other.
#[derive(Debug)]
pub struct Worker {
    pub state: State,
    pub process: Option<Process>,
    /// Counts the processes.
    pub start: u64,
    /// When the process was started.
    pub started: Instant,
    /// Marks the process and all that it starts.
    pub mark: u64,
    /// Whether the process runs an old version of the code.
    pub is_outdated: bool,
    /// Where its code comes from.
    pub release: Option<Arc<Release>>,
    /// The jobs that the process has, oldest first.
    pub jobs: VecDeque<Job>,
    /// Jobs that the process has answered, and sessions that belong to it.
    pub answers: u64,
    pub sessions: usize,
    /// When the oldest job began, as far as is known.
    pub since: Instant,
    /// How long a job takes.
    each: Duration,
    /// Whether the process was told that no more jobs follow.
    pub is_finished: bool,
    /// Whether its next job waits for the server's reply.
    pub is_reserved: bool,
    /// Whether the process had no room for the last job.
    pub is_full: bool,
    /// Whether the process has left a job unread although it had no other.
    pub is_deaf: bool,
    /// For how long it has been deaf, and when it may get a job again.
    pub unread: Duration,
    pub rests_until: Option<Instant>,
    /// How its program answers. All processes of one version of the code share this.
    pub manner: Rc<Cell<Manner>>,
    /// The last job that the process has answered, if the answer had no number.
    pub ended_without_number: Option<u64>,
    /// Whether the process was retired to see if it answers its last job again.
    pub is_suspect: bool,
    /// When the process was told that its job is cancelled.
    pub cancelled: Option<Instant>,
    /// When the process was told that its time is over, and the verdict unless its job succeeds.
    pub warned: Option<(Instant, Verdict)>,
    pub verdict: Option<Verdict>,
    pub figures: Figures,
    /// Starts that have failed one after the other.
    pub failed_starts: u32,
    /// When the last process ended although it should not.
    pub lost: Option<Instant>,
}

impl Worker {
    /// A worker that is started at once.
    pub fn new() -> Self {
        let now = Instant::now();
        Self {
            state: State::Pausing(now),
            process: None,
            start: 0,
            started: now,
            mark: 0,
            is_outdated: false,
            release: None,
            jobs: VecDeque::new(),
            answers: 0,
            sessions: 0,
            since: now,
            each: Duration::from_secs(1),
            is_finished: false,
            is_reserved: false,
            is_full: false,
            is_deaf: false,
            unread: Duration::ZERO,
            rests_until: None,
            manner: Rc::default(),
            ended_without_number: None,
            is_suspect: false,
            cancelled: None,
            warned: None,
            verdict: None,
            figures: Figures::default(),
            failed_starts: 0,
            lost: None,
        }
    }

    /// Notes that the next process is being started.
    pub fn restart(&mut self, mark: u64) {
        let Self { start, each, figures, failed_starts, lost, is_reserved, .. } = *self;
        let (state, start) = (State::Starting, start + 1);
        *self = Self {
            state,
            start,
            mark,
            each,
            figures,
            failed_starts,
            lost,
            is_reserved,
            ..Self::new()
        };
    }

    /// Notes that the process can process jobs.
    pub fn begin(&mut self) {
        self.state = State::Running;
        if let Some(lost) = self.lost.take() {
            self.figures.recovery = lost.elapsed();
        }
    }

    /// Whether its jobs take so little time that it may have several.
    pub fn is_fast(&self) -> bool {
        self.each < FAST
    }

    /// Whether the process may get another job now.
    pub fn has_room(&self) -> bool {
        let reads_ahead = || self.process.as_ref().is_some_and(|it| it.input.reads_ahead());
        let may_have_more = || self.jobs.len() < AHEAD_MAX && self.is_fast() && reads_ahead();
        self.state == State::Running
            && !self.is_full
            && !self.is_reserved
            && self.rests_until.is_none()
            && self.verdict.is_none()
            && (self.jobs.is_empty() || may_have_more())
    }

    /// Gives the process a job. Returns the job if there is no room for it.
    pub fn offer(&mut self, job: Job) -> Option<Job> {
        // The packets of a long job must not be mixed with others.
        let is_long = is_long(&job.line);
        if self.jobs.is_empty() {
            self.process.iter().for_each(|process| process.log.begin_job());
            let held = self.process.iter().flat_map(|process| &process.held);
            held.for_each(|held| held.name(job.identity));
        }
        if is_long && !self.jobs.is_empty()
            || !self.process.as_mut().is_some_and(|process| process.input.give(&job.line))
        {
            self.is_full = true;
            return Some(job);
        }
        if self.jobs.is_empty() {
            self.since = Instant::now();
        }
        self.is_full = is_long;
        self.jobs.push_back(job);
        None
    }

    /// Whether the process has a job, and has read at least a part of it.
    pub fn has_begun(&self) -> bool {
        !self.jobs.is_empty() && self.process.as_ref().is_some_and(|it| !it.input.is_unread())
    }

    /// Notes that the process reads its jobs, so that its start has succeeded.
    pub fn note_reading(&mut self) {
        (self.is_deaf, self.unread, self.failed_starts) = (false, Duration::ZERO, 0);
        self.process.iter().for_each(|process| process.log.show());
    }

    /// Removes a job that the process has answered; the oldest one without a number.
    pub fn answered(&mut self, number: Option<u64>) -> Option<Job> {
        let place = match number {
            None => 0,
            Some(number) => self.jobs.iter().position(|job| job.number == number)?,
        };
        let job = self.jobs.remove(place)?;
        self.is_full = false;
        self.ended_without_number = number.is_none().then_some(job.number);
        self.note_reading();
        self.answers += 1;
        self.figures.jobs += 1;
        Some(job)
    }

    /// Notes that the process has answered so many jobs since the last call. Returns the time that
    /// each has taken.
    pub fn measure(&mut self, answers: u32) -> Duration {
        let now = Instant::now();
        let each = (now - self.since) / answers;
        // Slow jobs count at once.
        self.each = if each < self.each { self.each / 2 + each / 2 } else { each };
        self.since = now;
        each
    }

    /// Notes that the current job is slow, so that no others are put behind it.
    pub fn slow_down(&mut self) {
        self.each = self.each.max(self.since.elapsed());
    }

    /// Takes back the jobs that the process has not read, oldest first.
    pub fn take_back(&mut self, has_ended: bool) -> Vec<Job> {
        let (Some(process), Some(oldest)) = (&mut self.process, self.jobs.front()) else {
            return Vec::new();
        };
        let mut unread = Vec::new();
        // The process may read one job while the next is taken back, so each one is identified.
        for bytes in process.input.take_back(&oldest.line, has_ended) {
            let place = self.jobs.iter().position(|job| job.line.starts_with(&bytes));
            unread.extend(place.and_then(|place| self.jobs.remove(place)));
        }
        self.is_full &= !self.jobs.is_empty();
        unread
    }

    /// Lets the process end, since it gets no more jobs.
    pub fn finish(&mut self) {
        if let Some(process) = self.process.as_mut().filter(|_| !self.is_finished) {
            process.input.close();
            (self.is_finished, self.since) = (true, Instant::now());
        }
    }

    /// Ends the process with all that it has started.
    pub fn condemn(&mut self, verdict: Verdict) {
        if let Some(process) = &self.process {
            self.verdict.get_or_insert(verdict);
            process.kill();
        }
    }

    /// How long the current job has been running.
    pub fn busy(&self) -> Option<Duration> {
        (!self.jobs.is_empty()).then(|| self.since.elapsed())
    }
}
