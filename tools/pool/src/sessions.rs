//! Which worker of a pool has which session, and the jobs that wait for that worker. The server
//! keeps the jobs of a session in order, and with one pool.

use std::collections::{HashMap, VecDeque};

use super::job::Job;
use super::worker::{State, Worker};

/// Sessions that are remembered.
const SESSIONS_MAX: usize = 100_000;

/// The number of a worker, and that of its process.
type Process = (usize, u64);

/// Where a session is.
#[derive(Clone, Copy)]
pub struct Home {
    process: Process,
    /// Whether the process has answered a job of the session, and so may have its state.
    pub has_state: bool,
    /// Whether it has done the session's last job.
    is_current: bool,
}

impl Home {
    pub fn worker(self) -> usize {
        self.process.0
    }
}

/// The homes of a pool's sessions.
pub struct Sessions {
    homes: HashMap<Box<[u8]>, Home>,
    /// For each worker, the jobs of its sessions that it had no room for, oldest first.
    pub parked: Vec<VecDeque<Job>>,
}

impl Sessions {
    pub fn new(workers: usize) -> Self {
        Self { homes: HashMap::new(), parked: (0..workers).map(|_| VecDeque::new()).collect() }
    }

    /// The home of a job's session, if its process still gets jobs.
    pub fn home_of(&self, job: &Job, workers: &[Worker]) -> Option<Home> {
        let home = *self.homes.get(job.session.as_ref()?)?;
        let worker = &workers[home.worker()];
        (worker.start == home.process.1 && worker.state == State::Running).then_some(home)
    }

    /// Makes a worker the home of a job's session, and lets the job say whether it continues there.
    pub fn bind(&mut self, job: &mut Job, number: usize, workers: &mut [Worker]) {
        let Some(session) = &job.claim.session else { return };
        let process = (number, workers[number].start);
        if let Some(home) = self.homes.get(session).filter(|home| home.process == process) {
            if !home.is_current {
                job.interrupt_session();
            }
            return;
        }
        let release = |Home { process: (number, start), .. }, workers: &mut [Worker]| {
            if workers[number].start == start {
                workers[number].sessions -= 1;
            }
        };
        if self.homes.len() == SESSIONS_MAX {
            let mut stays = false;
            self.homes.retain(|_, home| {
                stays = !stays;
                if !stays {
                    release(*home, workers);
                }
                stays
            });
        }
        workers[number].sessions += 1;
        let home = Home { process, has_state: false, is_current: false };
        if let Some(before) = self.homes.insert(session.clone(), home) {
            release(before, workers);
        }
        job.interrupt_session();
    }

    /// Notes that a process has answered a job of this session.
    pub fn note_turn(&mut self, session: &[u8], process: Process, is_done: bool) {
        if let Some(home) = self.homes.get_mut(session).filter(|home| home.process == process) {
            (home.has_state, home.is_current) = (true, is_done);
        }
    }

    /// Lets a job wait for a worker.
    pub fn park(&mut self, number: usize, job: Job) {
        let place = self.parked[number].partition_point(|other| other.number < job.number);
        self.parked[number].insert(place, job);
    }

    /// Removes the selected jobs from those that wait for a worker.
    pub fn unpark(&mut self, selects: impl Fn(&Job) -> bool) -> Vec<Job> {
        let mut selected = Vec::new();
        for jobs in self.parked.iter_mut().filter(|jobs| jobs.iter().any(&selects)) {
            let (leaving, staying): (VecDeque<_>, _) = jobs.drain(..).partition(&selects);
            selected.extend(leaving);
            *jobs = staying;
        }
        selected
    }

    /// The number of jobs that wait for a worker.
    pub fn parked_count(&self) -> usize {
        self.parked.iter().map(VecDeque::len).sum()
    }
}
