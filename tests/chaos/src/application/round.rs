//! A round of the application: its callers and pools, from their start to the judgement.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use ringway_chaos::crew;
use ringway_checker::chance::Chance;
use rustix::process::Signal;

use super::judge::judge;
use super::ledger::{self, Blow, Entry, Ledger, Line, now_us};
use super::programs::{LEDGER, Place, PoolKind, Process, Programs, Runner, USERS, write};
use super::servers::Servers;
use crate::fault::Fault;
use crate::round::Outcome;
use crate::server::Log;

/// The pause between two looks at a condition. It is shorter than most jobs.
const POLL: Duration = Duration::from_millis(10);
/// The pause between two looks at the servers during a long wait.
const LOOK: Duration = Duration::from_secs(1);
/// A caller waits so many times in a row at most when it finishes, each time with its patience.
const WAITS_MAX: u32 = 5;

pub struct Round<'r> {
    pub(super) programs: &'r Programs,
    pub(super) servers: &'r mut Servers,
    pub(super) place: Place,
    pub(super) ledger: Ledger,
    callers: Vec<Process>,
    pub(super) pools: Vec<Process>,
    pools_started: usize,
    /// The log of each server of this round, with its host.
    logs: Vec<(usize, Log)>,
    /// When all servers were last seen at work.
    pub(super) looked_us: u64,
}

/// Waits until there is a value, and returns it. Returns `None` after `time`.
pub fn wait_for<T>(
    time: Duration,
    mut value: impl FnMut() -> Result<Option<T>, String>,
) -> Result<Option<T>, String> {
    let began = Instant::now();
    loop {
        match value()? {
            None if began.elapsed() < time => thread::sleep(POLL),
            value => return Ok(value),
        }
    }
}

impl<'r> Round<'r> {
    /// Creates the folder and the ledger.
    pub fn new(
        programs: &'r Programs,
        servers: &'r mut Servers,
        round: u64,
    ) -> Result<Self, String> {
        let folder = programs.folder.join(format!("round-{round}"));
        fs::create_dir(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
        let ledger = Ledger::create(&folder.join(LEDGER))?;
        let place = Place { address: servers.address(), round, folder };
        let (callers, pools, logs) = Default::default();
        let (pools_started, looked_us) = (0, now_us());
        Ok(Self {
            programs,
            servers,
            place,
            ledger,
            callers,
            pools,
            pools_started,
            logs,
            looked_us,
        })
    }

    /// Starts the callers, and the pools when their queues exist.
    pub fn begin(&mut self, chance: &mut Chance) -> Result<(), String> {
        self.look()?;
        for user in USERS {
            let seed = chance.between(0, u32::MAX.into());
            self.callers.push(self.programs.caller(&self.place, user, seed)?);
        }
        self.await_lines("the callers do not get their queues and workflows", |lines| {
            lines.iter().filter(|it| matches!(it.entry, Entry::Ready)).count() == USERS.len()
        })?;
        for user in USERS {
            Programs::pools().into_iter().try_for_each(|kind| self.start_pool((user, kind)))?;
        }
        // Python pools start last. On a busy host, that would take most of a short round.
        self.await_lines("the Python pools begin no job", |lines| {
            let mut entries = lines.iter().map(|line| &line.entry);
            let is_python = |pool: &str| {
                matches!(
                    PoolKind::of(pool),
                    PoolKind { queue: "jobs", runner: Runner::Program, .. }
                )
            };
            entries.any(|entry| matches!(entry, Entry::Began(it) if is_python(&it.pool)))
        })
    }

    /// Waits until the ledger meets a condition.
    fn await_lines(&mut self, error: &str, is_met: impl Fn(&[Line]) -> bool) -> Result<(), String> {
        let began = Instant::now();
        while began.elapsed() < self.programs.patience {
            let ledger = &mut self.ledger;
            let is_met = || ledger.follow().map(|()| is_met(&ledger.lines).then_some(()));
            match wait_for(LOOK, is_met)? {
                Some(()) => return Ok(()),
                None => self.look()?,
            }
        }
        Err(error.to_owned())
    }

    pub(super) fn start_pool(&mut self, pool: (&str, PoolKind)) -> Result<(), String> {
        self.pools_started += 1;
        self.pools.push(self.programs.pool(&self.place, pool, self.pools_started)?);
        Ok(())
    }

    /// Fails if a process has ended by itself, and notes an election that no fault has caused.
    pub(super) fn look(&mut self) -> Result<(), String> {
        self.hold_logs();
        for process in self.callers.iter_mut().chain(&mut self.pools) {
            if let Some(status) = process.status()? {
                return Err(format!("{} ended by itself, with {status}", process.name));
            }
        }
        let since_us = std::mem::replace(&mut self.looked_us, now_us());
        if let Some(fault) = self.servers.look()? {
            self.note(Blow { fault, since_us, victim: None })?;
        }
        Ok(())
    }

    fn hold_logs(&mut self) {
        for (host, log) in self.servers.logs().into_iter().enumerate() {
            if !self.logs.iter().any(|(_, known)| Arc::ptr_eq(known, &log)) {
                self.logs.push((host, log));
            }
        }
    }

    pub(super) fn note(&self, blow: Blow) -> Result<(), String> {
        ledger::append(&self.place.folder.join(LEDGER), Entry::Fault(blow))
    }

    /// Waits for the end of a process that was asked to end.
    pub(super) fn await_end(&mut self, mut process: Process, time: Duration) -> Result<(), String> {
        let began = Instant::now();
        while began.elapsed() < time {
            match wait_for(LOOK, || process.status())? {
                Some(status) if status.success() => return Ok(()),
                Some(status) => return Err(format!("{} ended with {status}", process.name)),
                None => self.look()?,
            }
        }
        Err(format!("{} does not end", process.name))
    }

    /// Lets callers and pools finish without faults, and deletes their queues.
    pub fn calm(&mut self) -> Result<(), String> {
        self.look()?;
        let mut callers = std::mem::take(&mut self.callers);
        callers.iter_mut().for_each(Process::close_input);
        let patience = self.programs.patience;
        callers.into_iter().try_for_each(|it| self.await_end(it, patience * WAITS_MAX))?;
        self.look()?;
        let pools = std::mem::take(&mut self.pools);
        pools.iter().try_for_each(|pool| pool.signal(Signal::TERM))?;
        pools.into_iter().try_for_each(|pool| self.await_end(pool, patience))?;
        let operator = self.servers.operator()?;
        let deleted = crew::insist(|| {
            for prefix in USERS.into_iter().chain(["ringway-replies"]) {
                for listed in operator.list(prefix)? {
                    operator.delete(listed.queue)?;
                }
            }
            Ok(())
        });
        deleted.map_err(|error| format!("the queues of the round cannot be deleted: {error}"))
    }

    /// Judges the ledger, and counts its faults. `broken` says why the round has ended early.
    pub fn end(
        mut self,
        broken: Option<String>,
        faults: &mut BTreeMap<Fault, u64>,
    ) -> Result<Outcome, String> {
        self.callers.clear();
        self.pools.clear();
        self.ledger.follow()?;
        for line in &self.ledger.lines {
            if let Entry::Fault(blow) = &line.entry {
                *faults.entry(blow.fault).or_default() += 1;
            }
        }
        let mut outcome = judge(&self.ledger.lines);
        outcome.violations.splice(0..0, broken);
        if outcome.violations.is_empty() {
            let folder = &self.place.folder;
            fs::remove_dir_all(folder).map_err(|error| format!("{}: {error}", folder.display()))?;
        } else {
            outcome.kept = Some(self.keep(&outcome.violations)?);
        }
        // A server that outlives the round begins the next one with an empty log.
        self.logs.iter().for_each(|(_, log)| log.lock().expect("no holder panics").clear());
        Ok(outcome)
    }

    /// Adds the violations and the logs of the servers to the folder, and returns it.
    fn keep(&mut self, violations: &[String]) -> Result<PathBuf, String> {
        self.hold_logs();
        let folder = &self.place.folder;
        write(&folder.join("violations.txt"), &(violations.join("\n") + "\n"))?;
        for (number, (host, log)) in self.logs.iter().enumerate() {
            let path = folder.join(format!("host{host}.{number}.log"));
            write(&path, &log.lock().expect("no holder panics"))?;
        }
        Ok(folder.clone())
    }
}
