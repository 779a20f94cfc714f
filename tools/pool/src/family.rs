//! Finds and ends all processes that a worker has started, also those that have left its process
//! group and lost their parent.
//!
//! Each worker has a mark that all its descendants inherit, even with a new session or an empty
//! environment: a number in the limit `RLIMIT_LOCKS`, which Linux keeps and does not enforce. Its
//! upper half names the pool, and its lower half the worker's process. Orphans become children of
//! the supervisor, which finds them there.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{
    Pid, Resource, Rlimit, Signal, WaitId, WaitIdOptions, getpid, getppid, getrlimit, prlimit,
    waitid,
};

/// Bits of a mark that name the worker's process.
const WORKER_BITS: u32 = 32;
/// Each mark has this bit, and no limit that a person would set.
const MARKED: u64 = 1 << 62;
/// How long an unknown child stays a zombie. It may be a new worker, whose task needs its status.
const ZOMBIE_STAYS: Duration = Duration::from_millis(80);
/// How often the guard looks for processes that were started while it ended their parents.
const SWEEPS_MAX: u32 = 100;
const SWEEP_PAUSE: Duration = Duration::from_millis(10);

/// The marks of a pool's processes.
pub struct Families {
    /// The mark of the supervisor, and of all processes that belong to no worker.
    pub pool: u64,
    last: u32,
    /// Marks whose processes have to end.
    condemned: Vec<u64>,
    /// Children that have ended, and when that was first seen.
    zombies: HashMap<Pid, Instant>,
}

impl Families {
    /// Marks this process, and makes it the parent of all orphans among its descendants.
    pub fn new() -> Self {
        let pool = MARKED | RandomState::new().hash_one(getpid()) >> 34 << WORKER_BITS;
        let adopts = rustix::process::set_child_subreaper(Some(getpid()));
        if let Err(error) = adopts.and(set_mark(None, pool)) {
            log::warn!("processes that leave their worker may outlive it: {error}");
        }
        Self { pool, last: 0, condemned: Vec::new(), zombies: HashMap::new() }
    }

    /// The mark for the next process of a worker.
    pub fn next_mark(&mut self) -> u64 {
        self.last = self.last.checked_add(1).unwrap_or(1);
        self.pool | u64::from(self.last)
    }

    /// Has the next sweeps end all processes with this mark.
    pub fn condemn(&mut self, mark: u64) {
        self.condemned.push(mark);
    }

    /// Ends the orphans that were condemned, and removes those that have ended. `own` are the
    /// children that are no orphans.
    pub fn sweep(&mut self, own: &HashSet<u32>) {
        let mut orphans = children(getpid());
        orphans.retain(|pid| !own.contains(&(pid.as_raw_pid() as u32)));
        let (mut found, zombies) = (Vec::new(), std::mem::take(&mut self.zombies));
        for pid in orphans {
            let since = zombies.get(&pid).copied().unwrap_or_else(Instant::now);
            let mut options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG;
            options.set(WaitIdOptions::NOWAIT, since.elapsed() < ZOMBIE_STAYS);
            if let Ok(Some(_)) = waitid(WaitId::Pid(pid), options) {
                self.zombies.insert(pid, since);
            } else if !self.condemned.is_empty()
                && let Some(mark) = mark_of(pid).filter(|mark| self.condemned.contains(mark))
            {
                kill_tree(pid);
                found.push(mark);
            }
        }
        // These may have started more processes meanwhile.
        self.condemned = found;
    }

    /// Whether the last sweep has left work for another one.
    pub fn has_condemned(&self) -> bool {
        !self.condemned.is_empty()
    }
}

/// Marks a process, or this one, whose children then inherit the mark.
pub fn set_mark(pid: Option<Pid>, mark: u64) -> Result<(), Errno> {
    let limit = Rlimit { current: Some(mark), ..getrlimit(Resource::Locks) };
    prlimit(pid, Resource::Locks, limit).map(drop)
}

fn mark_of(pid: Pid) -> Option<u64> {
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
    let (_, numbers) = limits.split_once("Max file locks")?;
    numbers.split_whitespace().next()?.parse().ok().filter(|mark| mark & MARKED != 0)
}

fn children(pid: Pid) -> Vec<Pid> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let lists = threads.filter_map(|it| fs::read_to_string(it.path().join("children")).ok());
    let lists = lists.collect::<Vec<_>>().join(" ");
    lists.split_whitespace().filter_map(|it| Pid::from_raw(it.parse().ok()?)).collect()
}

/// Ends a process and its descendants.
pub fn kill_tree(root: Pid) {
    let mut left = vec![root];
    while let Some(pid) = left.pop() {
        left.extend(children(pid));
        note_kill(pid, rustix::process::kill_process(pid, Signal::KILL));
    }
}

/// Ends a process with its group when this is dropped, also by a task that is aborted.
pub struct Doomed(pub Option<Pid>);

impl Drop for Doomed {
    fn drop(&mut self) {
        if let Some(leader) = self.0 {
            kill_tree(leader);
            kill_group(leader);
        }
    }
}

/// Ends the group that a process leads or has led.
pub fn kill_group(leader: Pid) {
    note_kill(leader, rustix::process::kill_process_group(leader, Signal::KILL));
}

/// Tells a worker that its job is cancelled. Python workers continue their job after SIGTERM.
pub fn signal_cancellation(worker: Pid, is_program: bool) {
    let sent = match is_program {
        true => rustix::process::kill_process_group(worker, Signal::TERM),
        false => rustix::process::kill_process(worker, Signal::USR1),
    };
    note_kill(worker, sent);
}

fn note_kill(pid: Pid, killed: Result<(), Errno>) {
    if let Some(error) = killed.err().filter(|error| *error != Errno::SRCH) {
        log::debug!("process {pid} cannot be ended: {error}");
    }
}

/// Ends the processes of the pool whose mark this process has inherited, except this one and its
/// parent. That is the supervisor, if it is still closing its connections.
pub fn kill_pool() {
    let Some(pool) = mark_of(getpid()).filter(|mark| *mark as u32 == 0) else { return };
    let mut killed = HashSet::<Pid>::from_iter(getppid().into_iter().chain([getpid()]));
    for _ in 0..SWEEPS_MAX {
        let before = killed.len();
        for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
            let number = entry.file_name().to_str().and_then(|name| name.parse().ok());
            if let Some(pid) = number.and_then(Pid::from_raw)
                && mark_of(pid).is_some_and(|mark| mark >> WORKER_BITS == pool >> WORKER_BITS)
                && killed.insert(pid)
            {
                note_kill(pid, rustix::process::kill_process(pid, Signal::KILL));
            }
        }
        if killed.len() == before {
            return;
        }
        std::thread::sleep(SWEEP_PAUSE);
    }
}
