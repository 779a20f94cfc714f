//! The rules of job control: ids, cancellation, kept outcomes, limits and schedules.

use std::collections::{BTreeMap, BTreeSet};

use super::causes::Causes;
use super::{Case, Ending, Entry, Line, Run, State};

/// The kinds of cases that are tasks with ids in the queue `limited`.
const KINDS: [&str; 5] = ["unique", "novel", "doomed", "revoked", "replayed"];

/// The limits of `application/controlled.py`.
const OF_QUEUE: Limit = Limit { interval_us: 100_000, concurrency: 2 };
const OF_TENANT: Limit = Limit { interval_us: 250_000, concurrency: 1 };
/// The unused time for which the server makes up.
const BURST_US: u64 = 50_000;

#[derive(Clone, Copy)]
struct Limit {
    interval_us: u64,
    concurrency: usize,
}

/// Returns the violations of all rules of job control.
pub fn judge(lines: &[Line], cases: &[Case<'_>], causes: &Causes<'_>) -> Vec<String> {
    let (mut found, mut limited) = (judge_schedules(lines), BTreeMap::<_, Vec<_>>::new());
    for case in cases.iter().filter(|case| KINDS.contains(&case.kind)) {
        let sentence = |(word, what)| format!("{word}: {} ({}) {what}", case.name, case.kind);
        found.extend(judge_job(case, causes).map(sentence));
        for run in &case.runs {
            for tenant in [None, Some(&run.begin.tenant)] {
                limited.entry((case.user(), tenant)).or_default().push((case, run));
            }
        }
    }
    for ((user, tenant), mut runs) in limited {
        runs.sort_by_key(|(_, run)| run.began_us);
        let (name, limit) = match tenant {
            Some(tenant) => (format!("tenant {tenant:?} of {user}"), OF_TENANT),
            None => (user.to_owned(), OF_QUEUE),
        };
        let excesses = [judge_rate(&runs, limit), judge_concurrency(&runs, limit)];
        found.extend(excesses.iter().flatten().map(|what| format!("Excess: {name} {what}")));
    }
    found
}

fn judge_job(case: &Case<'_>, causes: &Causes<'_>) -> Option<(&'static str, String)> {
    let messages: BTreeSet<u64> = case.runs.iter().map(|run| run.begin.sequence).collect();
    if messages.len() > 1 + usize::from(case.kind == "replayed") {
        return Some(("Duplicate", format!("has one id, and ran as the messages {messages:?}")));
    }
    let (ended_us, ending) = case.ending?;
    if case.kind == "doomed" && ending.state == State::Failed && !case.is_mourned {
        return Some(("Unreported", "has failed, and its handler has not run".to_owned()));
    }
    if case.kind == "novel" && ending.attempts > 1 && !causes.missed_pool(case) {
        return Some(("Wasted", format!("has used {} attempts", ending.attempts)));
    }
    // A pool that has lost its connection can still begin a job that the server has taken back.
    let is_unwanted = |run: &Run<'_>| {
        run.begin.deliveries > ending.attempts
            || run.began_us > ended_us && !causes.lost_lease(case, run)
    };
    if ending.state == State::Cancelled && case.runs.iter().any(is_unwanted) {
        return Some(("Unwanted", "ran although it was cancelled".to_owned()));
    }
    let later = case.recalled.filter(|later| *later != ending && ending.state != State::Missing)?;
    Some(("Lost", format!("had the outcome {ending:?}, and later {later:?}")))
}

/// A run was delivered after its case was asked for, and before it began. So a slow host makes
/// this rule only more lenient. The runs are in the order in which they began.
fn judge_rate(runs: &[(&Case<'_>, &Run<'_>)], limit: Limit) -> Option<String> {
    runs.iter().map(|(case, _)| case.asked_us).find_map(|from_us| {
        let later = runs.iter().filter(|(case, _)| case.asked_us >= from_us);
        let (time_us, before) = later
            .map(|(_, run)| run.began_us.saturating_sub(from_us))
            .zip(0..)
            .find(|(time_us, before)| before * limit.interval_us > time_us + BURST_US)?;
        Some(format!("began {} jobs within {time_us} us from {from_us} us", before + 1))
    })
}

/// Counts only the runs whose delivery has completed their job, since these have kept their lease.
fn judge_concurrency(runs: &[(&Case<'_>, &Run<'_>)], limit: Limit) -> Option<String> {
    let leased = runs.iter().filter_map(|(case, run)| {
        let (_, Ending { state, attempts, .. }) = case.ending?;
        let is_final = case.runs.last()?.began_us == run.began_us;
        let has_completed = is_final && (*state, *attempts) == (State::Done, run.begin.deliveries);
        has_completed.then_some((case.name, run.began_us..run.ended_us?))
    });
    let leased: Vec<_> = leased.collect();
    leased.iter().find_map(|(_, time)| {
        let together = leased.iter().filter(|(_, other)| other.contains(&time.start));
        let names: Vec<_> = together.map(|(name, _)| name).collect();
        (names.len() > limit.concurrency).then(|| format!("ran {names:?} at once"))
    })
}

/// The id of a schedule's job has its time. A slow server may combine times, so gaps are allowed.
fn judge_schedules(lines: &[Line]) -> Vec<String> {
    let mut times: BTreeMap<&str, BTreeSet<u64>> = BTreeMap::new();
    for line in lines {
        let (id, sequence) = match &line.entry {
            Entry::Fired { id } => (id, None),
            Entry::Ticked { id, sequence } => (id, Some(*sequence)),
            _ => continue,
        };
        times.entry(id).or_default().extend(sequence);
    }
    let judged = times.iter().filter_map(|(id, messages)| match messages.len() {
        0 => Some(format!("Lost: the schedule has put {id:?}, which never ran")),
        1 => None,
        _ => Some(format!("Duplicate: the schedule has put {id:?} as the messages {messages:?}")),
    });
    judged.collect()
}
