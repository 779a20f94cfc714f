//! The rules for runs of jobs: no repeat without a cause, no overlap, and the order of sessions.

use std::collections::HashMap;

use super::causes::Causes;
use super::{Case, DELIVERIES_MAX, Run, State};
use crate::tally::Tally;

/// The shortest pause after a failure: a second, less the rounding of the server's timers.
const BACKOFF_US: u64 = 900_000;

/// Returns the violations among the runs of a case, and counts repeats by their cause.
pub fn judge(case: &Case<'_>, causes: &Causes<'_>, tally: &mut Tally) -> Vec<String> {
    let mut found = Vec::new();
    for (index, run) in case.runs.iter().enumerate() {
        let job = &run.begin.job;
        let earlier = || case.runs[..index].iter().filter(|it| it.begin.job == *job);
        let mut complain = |word: &str, first: &Run<'_>, what: &str| {
            let [first, second] = [first, run].map(describe);
            let (name, kind, step) = (case.name, case.kind, &job.step);
            found.push(format!("{word}: {name} ({kind}) ran {step:?} {what}: {first}; {second}"));
        };
        if causes.stayed_frozen(case, run) {
            complain("Stuck", run, "only in a frozen pool");
        }
        if let Some(first) = earlier().find(|first| overlaps(first, run)) {
            complain("Overlap", first, "twice at once");
        }
        // A step that was sent twice has two messages, and each has its own deliveries.
        let same_message = earlier().rfind(|it| it.begin.sequence == run.begin.sequence);
        let Some(first) = same_message.or_else(|| earlier().next()) else { continue };
        let is_retry = same_message.is_some() && may_be_retried(first);
        let has_paused = first.ended_us.is_some_and(|at_us| at_us + BACKOFF_US <= run.began_us);
        match causes.of_repeat(case, first, run) {
            _ if is_retry && has_paused => *tally.again.entry("jobs that failed").or_default() += 1,
            Some(fault) => *tally.again.entry(fault.name()).or_default() += 1,
            None if is_retry => complain("Hasty", first, "again without a pause"),
            None => complain("Duplicate", first, "again without a cause"),
        }
    }
    found
}

/// Returns a violation for each job of a session that did not wait for the previous one.
pub fn judge_sessions(cases: &[Case<'_>], causes: &Causes<'_>) -> Vec<String> {
    let (mut latest, mut found) = (HashMap::new(), Vec::new());
    // A call whose connection ended may have been stored at any time, or never.
    for case in cases.iter().filter(|case| case.has_state(State::Done)) {
        let (Some(session), Some(run)) = (case.session, case.runs.first()) else { continue };
        let Some(previous) = latest.insert(session, case) else { continue };
        let has_ended = |it: &Run<'_>| it.ended_us.is_some_and(|at_us| at_us <= run.began_us);
        let is_stored_later = previous.runs[0].begin.sequence > run.begin.sequence;
        // Puts that a client sends again on a new connection may change their order.
        let is_excused = is_stored_later && causes.lost_connection(previous);
        if !previous.runs.iter().any(has_ended) && !is_excused {
            found.push(format!("Order: {} began before {} had ended", case.name, previous.name));
        }
    }
    found
}

fn may_be_retried(run: &Run<'_>) -> bool {
    let is_rejected = ["rejected", "doomed"].contains(&&*run.begin.job.step);
    run.failed && run.begin.deliveries < DELIVERIES_MAX && !is_rejected
}

fn overlaps(first: &Run<'_>, second: &Run<'_>) -> bool {
    (&first.begin.pool, first.begin.sequence) == (&second.begin.pool, second.begin.sequence)
        && first.ended_us.is_some_and(|at_us| at_us > second.began_us)
}

fn describe(run: &Run<'_>) -> String {
    let begin = run.begin;
    let message = format!("delivery {} of message {}", begin.deliveries, begin.sequence);
    format!("{message} in {} at {} us", begin.pool, run.began_us)
}
