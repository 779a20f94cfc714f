//! Causes the faults of pools, workers and queues, and notes every fault in the ledger.

use std::thread;
use std::time::Duration;

use ringway_chaos::crew;
use ringway_checker::chance::Chance;
use ringway_client::{Paused, WORKFLOW_SUFFIX};
use rustix::process::Signal;

use super::ledger::{Begin, Blow, Entry, Ledger, now_us};
use super::programs::{PoolKind, USERS, is_go, signal_worker};
use super::round::{Round, wait_for};
use super::servers::Servers;
use crate::fault::Fault;

/// How long a pool or a worker stands still: less than the silence that ends a connection.
const STOP_MS: (u64, u64) = (300, 2_000);
/// How long queues are paused: sometimes longer than leases outlive a restart.
const PAUSE_MS: (u64, u64) = (500, 6_000);
/// How long a fault waits for a job to begin. Without one, it is left out.
const AIMING: Duration = Duration::from_secs(10);

impl Round<'_> {
    /// Causes a fault and removes it again. Returns the fault as it was noted with its details, or
    /// `None` if it was left out.
    pub fn suffer(
        &mut self,
        fault: Fault,
        chance: &mut Chance,
    ) -> Result<Option<(Fault, String)>, String> {
        self.look()?;
        let kinds = self.programs.pools().into_iter().filter(|kind| !kind.is_go);
        let mut queues = Vec::from_iter(kinds.map(|kind| kind.queue));
        queues.dedup();
        queues.retain(|queue| *queue != "held");
        let (user, queue) = (chance.pick(&USERS), chance.pick(&queues));
        // Each fault comes when a job has just begun, since idle processes have nothing to lose.
        let pools = &self.pools;
        let begun = await_entry(&mut self.ledger, AIMING, |entry| match entry {
            Entry::Began(begin) if begin.pool.starts_with(&format!("{user}.{queue}.")) => {
                Some((pools.iter().position(|pool| pool.name == begin.pool)?, begin.clone()))
            }
            _ => None,
        });
        let Some((index, Begin { pool, worker, .. })) = begun? else { return Ok(None) };
        let kind = PoolKind { queue, is_go: is_go(&pool) };
        // A pool in Go is one process with its workers, and gets new code by a restart.
        let fault = match fault {
            Fault::KillWorker if kind.is_go => Fault::KillPool,
            Fault::StopWorker if kind.is_go => Fault::StopPool,
            Fault::ReloadPool if kind.is_go => Fault::DrainPool,
            fault => fault,
        };
        let (mut since_us, stop) = (now_us(), time(STOP_MS, chance));
        let (mut details, mut victim) = (format!("{pool}, worker {worker}"), Some((pool, worker)));
        match fault {
            Fault::KillWorker | Fault::StopWorker => {
                let signal = if fault == Fault::KillWorker { Signal::KILL } else { Signal::STOP };
                if !signal_worker(&self.place, worker, signal) {
                    return Ok(None);
                }
                if fault == Fault::StopWorker {
                    thread::sleep(stop);
                    signal_worker(&self.place, worker, Signal::CONT);
                }
            }
            Fault::KillPool => {
                drop(self.pools.remove(index));
                self.start_pool((user, kind))?;
            }
            Fault::StopPool => {
                self.pools[index].signal(Signal::STOP)?;
                thread::sleep(stop);
                self.pools[index].signal(Signal::CONT)?;
            }
            Fault::DrainPool => {
                let pool = self.pools.remove(index);
                pool.signal(Signal::TERM)?;
                self.start_pool((user, kind))?;
                self.await_end(pool, self.programs.patience)?;
            }
            Fault::ReloadPool => self.pools[index].signal(Signal::HUP)?,
            Fault::PauseQueue => (details, victim) = (self.pause(user, queue, chance)?, None),
            Fault::PauseWorkflows => {
                (details, victim) = (self.pause(user, WORKFLOW_SUFFIX, chance)?, None);
            }
            _ => {
                // The wait for a job may have been long enough for an election.
                self.look()?;
                since_us = self.looked_us;
                (details, victim) = (self.harm_servers(fault, chance)?, None);
            }
        }
        let is_host = fault == Fault::StopServer && matches!(self.servers, Servers::Cluster { .. });
        let fault = if is_host { Fault::StopHost } else { fault };
        self.note(Blow { fault, since_us, victim }).map(|()| Some((fault, details)))
    }

    /// Pauses the queues of a user whose names have this ending for a while.
    fn pause(&self, user: &str, ending: &str, chance: &mut Chance) -> Result<String, String> {
        let what = chance.pick(&[Paused::Puts, Paused::Takes, Paused::Both]);
        let (time, prefix) = (time(PAUSE_MS, chance), self.place.prefix(user));
        let operator = self.servers.operator()?;
        let failed = |error| format!("queues of {user} cannot be paused and resumed: {error}");
        let mut queues = crew::insist(|| operator.list(&prefix)).map_err(failed)?;
        queues.retain(|listed| listed.name.ends_with(ending));
        for listed in &queues {
            crew::insist(|| operator.pause(listed.queue, what)).map_err(failed)?;
        }
        thread::sleep(time);
        for listed in &queues {
            crew::insist(|| operator.resume(listed.queue)).map_err(failed)?;
        }
        Ok(format!("{prefix}*{ending}, {what:?} for {time:?}"))
    }

    fn harm_servers(&mut self, fault: Fault, chance: &mut Chance) -> Result<String, String> {
        let (ledger, patience) = (&mut self.ledger, self.programs.patience);
        let details = self.servers.suffer(fault, chance, || {
            let is_begin = |entry: &Entry| matches!(entry, Entry::Began(_)).then_some(());
            let begun = await_entry(ledger, patience, is_begin)?;
            begun.ok_or_else(|| format!("no job begins during the fault {fault:?}"))
        });
        self.looked_us = now_us();
        details
    }
}

/// Waits for a new entry for which `find` has a value. Returns `None` after `time`.
fn await_entry<T>(
    ledger: &mut Ledger,
    time: Duration,
    find: impl Fn(&Entry) -> Option<T>,
) -> Result<Option<T>, String> {
    ledger.follow()?;
    wait_for(time, || {
        let known = ledger.lines.len();
        ledger.follow()?;
        Ok(ledger.lines[known..].iter().rev().find_map(|line| find(&line.entry)))
    })
}

fn time((least_ms, most_ms): (u64, u64), chance: &mut Chance) -> Duration {
    Duration::from_millis(chance.between(least_ms, most_ms))
}
