//! Which fault explains that a job ran again, or that a case did not end as usual.
//!
//! Only faults that kill or freeze a process or end a connection explain a repeat. Planned stops,
//! deploys, pauses, reloads and short standstills do not, except for the hosts of a cluster, which
//! are replaced, and for a program whose job fails just when its pool gets SIGTERM.

use super::{Case, DELIVERIES_MAX, Entry, Line, Run};
use crate::application::ledger::Blow;
use crate::fault::Fault;

/// How long a fault has effects after its end: the leases of subscriptions outlive a restart by
/// 5 s, and clients of a cluster give a silent host up after 4 s.
const AFTERMATH_US: u64 = 5_000_000;
/// How long the proxy may need to end all connections.
const CUTTING_US: u64 = 1_000_000;
/// How long after the outcome of a case an acknowledgement of its jobs may still be under way.
const SETTLING_US: u64 = 5_000_000;
/// How long after a worker has noted a failure its pool may read the answer.
const ANSWERING_US: u64 = 1_000_000;

pub struct Causes<'l> {
    /// The faults that can explain something, with their ends.
    blows: Vec<(&'l Blow, u64)>,
    drains: Vec<(&'l Blow, u64)>,
    /// The other faults that can delay the report of a result.
    delays: Vec<(&'l Blow, u64)>,
    cases: &'l [Case<'l>],
}

impl<'l> Causes<'l> {
    pub fn new(lines: &'l [Line], cases: &'l [Case<'l>]) -> Self {
        let blows = lines.iter().filter_map(|line| match &line.entry {
            Entry::Fault(blow) => Some((blow, line.at_us)),
            _ => None,
        });
        let is_cause = |(blow, _): &(&Blow, u64)| {
            ends_connections(blow.fault)
                || matches!(blow.fault, Fault::KillPool | Fault::FreezePool | Fault::KillWorker)
        };
        let drains = blows.clone().filter(|(blow, _)| blow.fault == Fault::DrainPool).collect();
        let delays = [Fault::StopServer, Fault::StopPool, Fault::StopWorker, Fault::PauseWorkflows];
        let delays = blows.clone().filter(|(blow, _)| delays.contains(&blow.fault)).collect();
        Self { blows: blows.filter(is_cause).collect(), drains, delays, cases }
    }

    /// Returns the fault because of which the job of `first` ran again in `second`.
    pub fn of_repeat(&self, case: &Case<'_>, first: &Run<'_>, second: &Run<'_>) -> Option<Fault> {
        let until_us = second.began_us.min(case.ended_us().saturating_add(SETTLING_US));
        if first.begin.sequence != second.begin.sequence {
            // A step that is on its way to another shard when the server ends is sent twice. So is
            // a call, whose step has the name of its kind, if the reply to its put is lost.
            let is_call = first.begin.job.step == case.kind;
            let mut blows = self.unplanned(case.asked_us, until_us).map(|(blow, _)| blow.fault);
            return blows
                .find(|fault| ends_connections(*fault) && (is_call || *fault != Fault::Cut));
        }
        if first.begin.deliveries == second.begin.deliveries && self.failed_at_signal(first) {
            return Some(Fault::DrainPool);
        }
        let has_hit = |(blow, ended_us): &(&Blow, u64)| match &blow.victim {
            Some((pool, _)) if blow.fault == Fault::KillPool => *pool == first.begin.pool,
            // It may have been frozen just before it noted the beginning.
            Some((pool, _)) if blow.fault == Fault::FreezePool => {
                [first, second].iter().any(|run| run.begin.pool == *pool)
            }
            Some((_, worker)) => *worker == first.begin.worker && first.is_last,
            // These faults end all connections at once, so they do not affect later cases.
            None if matches!(blow.fault, Fault::KillServer | Fault::KillAll | Fault::Cut) => {
                case.asked_us <= ended_us + CUTTING_US
            }
            None => true,
        };
        self.unplanned(first.began_us, until_us).find(has_hit).map(|(blow, _)| blow.fault)
    }

    /// Returns true if the connection of a caller may have ended while it sent a call.
    pub fn lost_connection(&self, case: &Case<'_>) -> bool {
        self.between(case.asked_us, case.ended_us()).any(|(blow, _)| ends_connections(blow.fault))
    }

    /// Returns true if the pool of a run may have lost its lease before the run began.
    pub fn lost_lease(&self, case: &Case<'_>, run: &Run<'_>) -> bool {
        self.between(case.asked_us, run.began_us).any(|(blow, _)| match &blow.victim {
            Some((pool, _)) => blow.fault != Fault::KillWorker && *pool == run.begin.pool,
            None => true,
        })
    }

    /// Returns true if a fault may have ended an attempt of a job of this case.
    pub fn lost_attempt(&self, case: &Case<'_>) -> bool {
        self.unplanned(case.asked_us, case.ended_us()).next().is_some()
    }

    /// Returns true if nothing but planned stops and deploys has happened between two times.
    pub fn had_only_planned(&self, from_us: u64, until_us: u64) -> bool {
        let overlaps =
            |(blow, ended_us): &(&Blow, u64)| blow.since_us <= until_us && from_us <= *ended_us;
        self.unplanned(from_us, until_us).next().is_none() && !self.delays.iter().any(overlaps)
    }

    /// Returns true if a pool may have been away while this case was open.
    pub fn missed_pool(&self, case: &Case<'_>) -> bool {
        self.between(case.asked_us, case.ended_us()).next().is_some()
    }

    /// Returns true if the job of a run stayed with its frozen pool, although there were others.
    pub fn stayed_frozen(&self, case: &Case<'_>, run: &Run<'_>) -> bool {
        let freezes = self.blows.iter().filter(|(blow, _)| blow.fault == Fault::FreezePool);
        let has_others = !run.begin.pool.contains(".scripts.") && case.kind != "novel";
        freezes.filter(|_| has_others).any(|(blow, thawed_us)| {
            let frozen = blow.since_us..*thawed_us;
            blow.victim.as_ref().is_some_and(|(pool, _)| *pool == run.begin.pool)
                && run.began_us < blow.since_us
                && run.ended_us.is_none_or(|at_us| at_us > blow.since_us)
                && case.ended_us() > *thawed_us
                && !case.runs.iter().any(|it| frozen.contains(&it.began_us))
        })
    }

    /// Returns true if a pool may have been lost with the last attempt of a job of this case.
    pub fn died_with_pool(&self, case: &Case<'_>) -> bool {
        let last = case.runs.last().filter(|run| run.begin.deliveries >= DELIVERIES_MAX);
        let reported_us = last.and_then(|run| run.ended_us).map(|at_us| at_us + 2 * ANSWERING_US);
        let until_us = reported_us.unwrap_or(case.ended_us());
        let blows = || self.unplanned(case.asked_us, until_us).map(|(blow, _)| blow.fault);
        let attempts = blows().count() + case.runs.iter().filter(|run| run.failed).count();
        attempts >= DELIVERIES_MAX as usize && blows().any(|fault| fault != Fault::KillWorker)
    }

    /// Returns true if a killed worker may have had the last delivery of a job of this case.
    pub fn died_with_worker(&self, case: &Case<'_>) -> bool {
        let blows = || self.between(case.asked_us, case.ended_us()).map(|(blow, _)| blow);
        let deliveries = blows().count() + case.runs.iter().filter(|run| run.failed).count();
        let kills = blows().filter(|blow| blow.fault == Fault::KillWorker);
        kills.filter_map(|blow| blow.victim.as_ref()).any(|(_, worker)| {
            let mut runs = self.cases.iter().flat_map(|case| &case.runs);
            runs.find(|run| run.is_last && run.begin.worker == *worker).is_some_and(|run| {
                let had_it = run.begin.job.case == case.name;
                // After its last run, the worker may have got a job that it could not note.
                let was_free = run.ended_us.is_some() && run.begin.pool.starts_with(case.user());
                had_it && run.begin.deliveries >= DELIVERIES_MAX
                    || was_free && deliveries >= DELIVERIES_MAX as usize
            })
        })
    }

    /// Returns true if a program failed a job when its pool got SIGTERM. The pool cannot know
    /// whether the signal has caused that, so it does not count the delivery.
    fn failed_at_signal(&self, run: &Run<'_>) -> bool {
        let Some(failed_us) = run.ended_us.filter(|_| run.failed) else { return false };
        let has_hit = |(blow, _): &(&Blow, u64)| {
            blow.victim.as_ref().is_some_and(|(pool, _)| *pool == run.begin.pool)
                && blow.since_us <= failed_us + ANSWERING_US
        };
        run.begin.pool.contains(".scripts.") && self.drains.iter().any(has_hit)
    }

    /// Like [`Causes::between`], without planned stops.
    fn unplanned(&self, from_us: u64, until_us: u64) -> impl Iterator<Item = (&'l Blow, u64)> {
        self.between(from_us, until_us)
            .filter(|(blow, _)| !matches!(blow.fault, Fault::DrainServer | Fault::MoveLeader))
    }

    /// The faults that had effects at some time between these two, with their ends.
    fn between(&self, from_us: u64, until_us: u64) -> impl Iterator<Item = (&'l Blow, u64)> {
        let overlaps = move |(blow, ended_us): &&(&Blow, u64)| {
            blow.since_us <= until_us && from_us <= ended_us + AFTERMATH_US
        };
        self.blows.iter().filter(overlaps).copied()
    }
}

fn ends_connections(fault: Fault) -> bool {
    matches!(fault, Fault::Cut | Fault::Election | Fault::StopHost | Fault::MoveLeader)
        || fault == Fault::LoseGroup
        || fault != Fault::StopServer && Fault::OF_CLUSTER.contains(&fault)
}
