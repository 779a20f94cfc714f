//! Saved figures of one build, to be compared with those of another: what `ringway bench` writes
//! and `ringway compare` reads.
//!
//! | file | what |
//! |---|---|
//! | `scenarios` | what is measured, beside which reference of the host |
//! | `start`, `memory` | how fast a server starts, and what queues and connections take |
//! | `saved`, `loads` | the file, which `load` and `tune` write too, and the loads in it |
//! | `change` | the difference of two series, and how sure it is |
//! | `compare` | two files, figure by figure, with a verdict |

mod change;
pub mod compare;
pub mod loads;
pub mod memory;
pub mod saved;
pub mod scenarios;
mod start;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::live::Live;
use crate::runner::figure::Failure;
use crate::runner::subject::Bench;
use compare::is_precise;
use saved::{Round, Saved, Series};
use scenarios::Scenario;

/// Scenarios whose figures vary much get up to so many times the rounds.
const ROUNDS_TIMES_MAX: u32 = 5;
/// After this time no further round begins beyond those that were asked for, so that a run ends
/// within four minutes.
const MORE_ROUNDS_UNTIL: Duration = Duration::from_secs(225);

/// Adds `rounds` rounds to `saved`, and more of the scenarios that vary too much for a comparison.
/// Returns a sentence for each different failure.
pub fn run(scenarios: &[&Scenario], rounds: u32, bench: &Bench, saved: &mut Saved) -> Vec<String> {
    let (began, live, mut failures) = (Instant::now(), Live::default(), BTreeSet::new());
    for round in 0..rounds * ROUNDS_TIMES_MAX {
        for scenario in scenarios {
            let is_its = |text: &String| text.starts_with(&format!("{}: ", scenario.name));
            let varies = || saved.figures.iter().any(|it| is_its(&it.name) && !is_precise(it));
            let has_time = !bench.is_quick && began.elapsed() < MORE_ROUNDS_UNTIL;
            if round < rounds || has_time && !failures.iter().any(is_its) && varies() {
                live.show(&format!("round {}: {}", round + 1, scenario.name));
                let added = measure(scenario, round, bench).map(|it| saved.add_rounds(it));
                failures.extend(added.err().map(|why| format!("{}: {why}", scenario.name)));
            }
        }
    }
    failures.into_iter().collect()
}

/// Measures one round. Every other one begins with the reference, so that neither side always finds
/// the host as the other left it.
fn measure(scenario: &Scenario, round: u32, bench: &Bench) -> Result<Vec<Series>, Failure> {
    let beside =
        |turn| scenario.reference.filter(|_| round % 2 == turn).map(|it| it.measure(bench));
    let (before, ours, after) = (beside(1), scenario.ours.measure(bench)?, beside(0));
    let reference = before.or(after).transpose()?;
    let series = scenario.rows.iter().filter_map(|&(what, figure)| {
        let reference = if let Some(all) = &reference { Some(all.get(figure)?) } else { None };
        let rounds = vec![Round { ours: ours.get(figure)?, reference }];
        Some(Series { name: format!("{}: {what}", scenario.name), figure, rounds, noise: None })
    });
    Ok(series.collect())
}
