//! The rules for sessions whose state workers cache, for streams, and for sagas.

use std::collections::HashMap;

use super::causes::Causes;
use super::{Case, Entry, Line, State};

/// The progress of the call `stream`.
const PARTS: [&str; 4] = ["0", "1", "2", "3"];
/// The step `ship` has 3 s. Its pool may need the rest of them to report the result.
const IN_TIME_US: u64 = 1_500_000;

pub fn judge(lines: &[Line], cases: &[Case<'_>], causes: &Causes<'_>) -> Vec<String> {
    let by_name: HashMap<_, _> = cases.iter().map(|case| (case.name, case)).collect();
    let (mut latest, mut found) = (HashMap::new(), Vec::new());
    for line in lines {
        match &line.entry {
            Entry::Counted { case, session, known, stored } => {
                let case = by_name[case.as_str()];
                let previous = latest.insert(session, case);
                // A worker that has lost its lease may still write, which no queue can prevent.
                let has_lost = |it: &Case<'_>| it.runs.len() > 1 && causes.lost_attempt(it);
                if known != stored && !has_lost(case) && !previous.is_some_and(has_lost) {
                    let name = case.name;
                    found.push(format!(
                        "Stale: {name} continued {session} at {known}, not {stored}"
                    ));
                }
            }
            Entry::Streamed { case, parts } => {
                let case = by_name[case.as_str()];
                let is_whole =
                    parts.iter().map(|(attempt, it)| (*attempt, &**it)).eq(PARTS.map(|it| (1, it)));
                if case.has_state(State::Done) && !is_whole && !causes.lost_attempt(case) {
                    found.push(format!("Garbled: {} has got the parts {parts:?}", case.name));
                }
            }
            _ => {}
        }
    }
    found.extend(cases.iter().filter_map(|case| judge_saga(case, causes)));
    found
}

fn judge_saga(case: &Case<'_>, causes: &Causes<'_>) -> Option<String> {
    let run_of = |step: &str| case.runs.iter().find(|run| run.begin.job.step == step);
    let refund = run_of("refund")?;
    let shipped_us =
        run_of("ship")?.ended_us.filter(|at_us| *at_us <= case.asked_us + IN_TIME_US)?;
    causes.had_only_planned(case.asked_us, refund.began_us).then(|| {
        format!("Refunded: {} was shipped at {shipped_us} us, which was in time", case.name)
    })
}
