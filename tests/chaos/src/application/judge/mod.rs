//! Judges the ledger of a round. No rule depends on how fast the host is.
//!
//! `cases` has the rules for outcomes, `runs` those for runs of jobs, `state` those for cached
//! sessions, streams and sagas, `control` those of job
//! control, and `causes` says which faults explain an exception. Each violation begins with one of
//! these words:
//!
//! | word | meaning |
//! |---|---|
//! | `Lost` | a case has no outcome or has lost it, or the job of a schedule never ran |
//! | `Unreported` | the error of a job did not reach its caller, workflow, handler or dead letter |
//! | `Wrong` | an outcome or a dead letter is not the expected one |
//! | `Unwanted` | a step ran that was cancelled, had timed out, or follows a failed one |
//! | `Duplicate` | a job ran again without a cause |
//! | `Hasty` | a failed job ran again without a pause |
//! | `Stuck` | a job stayed with a frozen pool |
//! | `Wasted` | a job lost an attempt to an old worker, although a new one was there |
//! | `Overlap` | a job ran twice at the same time in one pool |
//! | `Order` | a job of a session began before the previous one had ended |
//! | `Stale` | a worker continued a session from an old copy of its state |
//! | `Garbled` | the parts of a stream are incomplete or out of order |
//! | `Refunded` | a step that was in time counted as timed out |
//! | `Excess` | a queue or a tenant exceeded its rate or its concurrency |
//! | `Left` | messages stayed in the queues after all cases had ended |

mod cases;
mod causes;
mod control;
mod runs;
mod state;

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use super::ledger::{Begin, Ending, Entry, Line, State};
use crate::recovery::Recoveries;
use crate::round::Outcome;
use crate::tally::Tally;
use causes::Causes;

/// Deliveries after which a pool makes a dead letter of a job that fails.
pub const DELIVERIES_MAX: u32 = 3;

/// All that the ledger says about a call, an instance or a task.
#[derive(Default)]
struct Case<'l> {
    name: &'l str,
    kind: &'l str,
    session: Option<&'l str>,
    /// When it was last sent.
    asked_us: u64,
    ending: Option<(u64, &'l Ending)>,
    recalled: Option<&'l Ending>,
    /// In the order in which they began.
    runs: Vec<Run<'l>>,
    /// The error of each dead letter, and whether it has a traceback.
    dead: Vec<(&'l str, bool)>,
    /// Whether the handler of its final failure has run.
    is_mourned: bool,
}

/// A run of a job in a worker.
struct Run<'l> {
    begin: &'l Begin,
    began_us: u64,
    ended_us: Option<u64>,
    failed: bool,
    /// Whether its worker has begun no later job.
    is_last: bool,
}

impl Case<'_> {
    fn user(&self) -> &str {
        self.name.split('-').next().unwrap_or_default()
    }

    fn ended_us(&self) -> u64 {
        self.ending.map_or(u64::MAX, |(at_us, _)| at_us)
    }

    fn has_state(&self, state: State) -> bool {
        self.ending.is_some_and(|(_, ending)| ending.state == state)
    }
}

/// Returns the figures and the violations of a ledger.
pub fn judge(lines: &[Line]) -> Outcome {
    let cases = gather(lines);
    let causes = Causes::new(lines, &cases);
    let (mut tally, mut violations) = (Tally::default(), Vec::new());
    for case in &cases {
        let mut found = cases::judge(case, &causes);
        found.extend(runs::judge(case, &causes, &mut tally));
        tally.put += 1;
        tally.delivered += case.runs.len() as u64;
        tally.acknowledged += u64::from(found.is_empty() && !case.has_state(State::Disconnected));
        violations.extend(found);
    }
    violations.extend(runs::judge_sessions(&cases, &causes));
    violations.extend(state::judge(lines, &cases, &causes));
    violations.extend(control::judge(lines, &cases, &causes));
    for line in lines {
        if let Entry::Left { user, messages } = &line.entry {
            violations.push(format!("Left: {messages} messages stay in the queues of {user}"));
        }
    }
    if cases.is_empty() {
        violations.push("Lost: the ledger has no call and no instance".to_owned());
    }
    let (recoveries, violations) = (recoveries(lines, &cases), interleave(violations));
    Outcome { tally, recoveries, violations, kept: None }
}

/// Orders violations so that the first few, which a report shows, have one of each kind.
fn interleave(violations: Vec<String>) -> Vec<String> {
    let (mut counts, mut ranked) = (HashMap::new(), Vec::new());
    for sentence in violations {
        let word = sentence.split(':').next().unwrap_or_default().to_owned();
        ranked.push((*counts.entry(word).and_modify(|count| *count += 1).or_insert(0), sentence));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, sentence)| sentence).collect()
}

/// Returns the cases in the order in which they were last sent.
fn gather(lines: &[Line]) -> Vec<Case<'_>> {
    let mut cases: BTreeMap<&str, Case<'_>> = BTreeMap::new();
    // The case and the index of each worker's latest run.
    let mut latest: HashMap<i32, (&str, usize)> = HashMap::new();
    for &Line { at_us, ref entry } in lines {
        match entry {
            Entry::Asked { case, kind, session } => {
                let case = cases.entry(case).or_default();
                (case.kind, case.session, case.asked_us) = (kind, session.as_deref(), at_us);
            }
            Entry::Outcome(ending) => {
                cases.entry(&ending.case).or_default().ending = Some((at_us, ending));
            }
            Entry::Recalled(ending) => {
                cases.entry(&ending.case).or_default().recalled = Some(ending);
            }
            Entry::Began(begin) => {
                let runs = &mut cases.entry(&begin.job.case).or_default().runs;
                let before = latest.insert(begin.worker, (&begin.job.case, runs.len()));
                let (began_us, ended_us) = (at_us, None);
                runs.push(Run { begin, began_us, ended_us, failed: false, is_last: true });
                if let Some((case, index)) = before {
                    cases.entry(case).or_default().runs[index].is_last = false;
                }
            }
            Entry::Ended { worker, failed } => {
                if let Some(&(case, index)) = latest.get(worker) {
                    let run = &mut cases.entry(case).or_default().runs[index];
                    (run.ended_us, run.failed) = (Some(at_us), *failed);
                }
            }
            Entry::Dead { case, error, has_traceback } => {
                cases.entry(case).or_default().dead.push((error, *has_traceback));
            }
            Entry::Mourned { case } => cases.entry(case).or_default().is_mourned = true,
            Entry::Ready
            | Entry::Counted { .. }
            | Entry::Streamed { .. }
            | Entry::Fired { .. }
            | Entry::Ticked { .. }
            | Entry::Left { .. }
            | Entry::Fault(_) => {}
        }
    }
    let mut cases: Vec<_> = cases.into_iter().map(|(name, case)| Case { name, ..case }).collect();
    cases.sort_by_key(|case| case.asked_us);
    cases
}

/// For each kind of fault, the longest time from its end until each user had a new result.
fn recoveries(lines: &[Line], cases: &[Case<'_>]) -> Recoveries {
    let mut worst = Recoveries::new();
    for line in lines {
        let Entry::Fault(blow) = &line.entry else { continue };
        let mut needed: HashMap<&str, u64> = HashMap::new();
        for case in cases.iter().filter(|it| it.asked_us > line.at_us && it.has_state(State::Done))
        {
            let least_us = needed.entry(case.user()).or_insert(u64::MAX);
            *least_us = case.ended_us().saturating_sub(line.at_us).min(*least_us);
        }
        let longest = worst.entry(blow.fault).or_default();
        *longest = needed.into_values().map(Duration::from_micros).fold(*longest, Duration::max);
    }
    worst
}
