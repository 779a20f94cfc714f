//! Causes the faults of pools, workers and queues, and notes every fault in the ledger.

use std::os::unix::process::ExitStatusExt;
use std::thread;
use std::time::Duration;

use ringway_chaos::crew;
use ringway_checker::chance::Chance;
use ringway_client::{Paused, WORKFLOW_SUFFIX};
use rustix::process::Signal;

use super::ledger::{Begin, Blow, Entry, Ledger, now_us};
use super::programs::{PoolKind, Process, Programs, Runner, USERS, signal_worker};
use super::round::{Round, wait_for};
use super::servers::Servers;
use crate::fault::Fault;

/// How long a pool or a worker stands still: less than the silence that ends a connection.
const STOP_MS: (u64, u64) = (300, 2_000);
/// How long a pool is frozen. The server takes its jobs away after 38 s at most.
pub const FREEZE: Duration = Duration::from_secs(55);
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
        if fault == Fault::Deploy {
            return Ok(self.deploy(chance)?.map(|details| (fault, details)));
        }
        let kinds = Programs::pools().into_iter().filter(|kind| kind.runner == Runner::Program);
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
        let kind = PoolKind::of(&pool);
        // A pool that is one process with its workers gets new code by a restart.
        let fault = match fault {
            _ if kind.runner == Runner::Program => fault,
            Fault::KillWorker => Fault::KillPool,
            Fault::StopWorker => Fault::StopPool,
            Fault::ReloadPool => Fault::DrainPool,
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
            Fault::StopPool | Fault::FreezePool => {
                self.pools[index].signal(Signal::STOP)?;
                since_us = now_us();
                thread::sleep(if fault == Fault::FreezePool { FREEZE } else { stop });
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

    /// Replaces a user's pools of tasks in turn. Each old one ends when its successor has started.
    /// At least one of them has the new version at any time.
    fn deploy(&mut self, chance: &mut Chance) -> Result<Option<String>, String> {
        let (user, since_us) = (chance.pick(&USERS), now_us());
        let prefix = format!("{user}.limited.");
        let names = |pools: &[Process]| {
            Vec::from_iter(
                pools.iter().map(|it| it.name.clone()).filter(|it| it.starts_with(&prefix)),
            )
        };
        for name in names(&self.pools) {
            let index = self.pools.iter().position(|it| it.name == name).expect("it still runs");
            let mut pool = self.pools.remove(index);
            let has_new = names(&self.pools).iter().any(|it| !PoolKind::of(it).is_old);
            let is_old = has_new && chance.pick(&[true, true, false]);
            self.start_pool((user, PoolKind { is_old, ..PoolKind::of(&name) }))?;
            self.await_subscriptions(user, names(&self.pools).len() + 1)?;
            pool.signal(Signal::TERM)?;
            // The subscription of a half-open connection counts too, so it may still be starting.
            match wait_for(self.programs.patience, || pool.status())? {
                Some(it) if it.success() || it.signal() == Some(Signal::TERM.as_raw()) => {}
                status => return Err(format!("{name} has not ended well: {status:?}")),
            }
        }
        self.note(Blow { fault: Fault::Deploy, since_us, victim: None })?;
        Ok(Some(names(&self.pools).join(" ")))
    }

    fn await_subscriptions(&self, user: &str, count: usize) -> Result<(), String> {
        let (operator, name) = (self.servers.operator()?, self.place.prefix(user) + "limited");
        let subscriptions = || Ok(operator.stat_queue(operator.open(&name)?)?.sum("subscriptions"));
        let is_complete = || {
            let found = crew::insist(subscriptions).map_err(|error| format!("{name}: {error}"))?;
            Ok((found >= count as u64).then_some(()))
        };
        let outcome = wait_for(self.programs.patience, is_complete)?;
        outcome.ok_or_else(|| format!("a new pool of {name} does not subscribe"))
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
