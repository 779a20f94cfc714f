//! The order of measuring: round by round, ours and its reference in turn.

use std::time::Duration;

use super::figure::{Failure, Figures};
use super::scenario::Scenario;
use super::subject::Bench;

/// What all rounds gave for one scenario.
#[derive(Debug)]
pub struct Measured {
    /// The scenario.
    pub scenario: &'static Scenario,
    /// One entry a round: ours and the reference.
    pub rounds: Vec<(Option<Figures>, Option<Figures>)>,
    /// What went wrong, each sentence once.
    pub failures: Vec<Failure>,
}

impl Measured {
    fn new(scenario: &'static Scenario) -> Self {
        Self { scenario, rounds: Vec::new(), failures: Vec::new() }
    }

    /// Measures ours and the reference once more. Every other round begins with the reference, so
    /// that neither always finds the host as the other left it.
    pub fn measure(&mut self, bench: &Bench) {
        let scenario = self.scenario;
        let ours = |kept: &mut Self| kept.keep(scenario.ours.measure(bench));
        let reference = |kept: &mut Self| kept.keep(scenario.reference?.measure(bench));
        let pair = if self.rounds.len().is_multiple_of(2) {
            let ours = ours(self);
            (ours, reference(self))
        } else {
            let reference = reference(self);
            (ours(self), reference)
        };
        self.rounds.push(pair);
    }

    /// Keeps what went wrong, and returns what did not.
    fn keep(&mut self, outcome: Result<Figures, Failure>) -> Option<Figures> {
        match outcome {
            Ok(figures) => return Some(figures),
            Err(known) if self.failures.contains(&known) => {}
            Err(new) => self.failures.push(new),
        }
        None
    }
}

/// Whether a scenario is measured in this round.
pub type IsWanted<'a> = &'a dyn Fn(&Measured, u32) -> bool;

/// Measures in each of `rounds` rounds the scenarios for which `is_wanted` is true. Calls
/// `progress` with a text before each measurement.
pub fn run_where(
    scenarios: &[&'static Scenario],
    rounds: u32,
    is_wanted: IsWanted<'_>,
    bench: &Bench,
    progress: &dyn Fn(&str),
) -> Vec<Measured> {
    let mut all: Vec<Measured> = scenarios.iter().map(|scenario| Measured::new(scenario)).collect();
    for round in 0..rounds {
        for measured in &mut all {
            if is_wanted(measured, round) {
                progress(&format!("round {}: {}", round + 1, measured.scenario.name));
                measured.measure(bench);
            }
        }
    }
    all
}

/// Returns a sentence for each different failure, with the scenarios in which it occurred.
pub fn failures(all: &[Measured]) -> Vec<String> {
    let mut found: Vec<(&Failure, Vec<&str>)> = Vec::new();
    for measured in all {
        for failure in &measured.failures {
            match found.iter_mut().find(|(known, _)| *known == failure) {
                Some((_, names)) => names.push(measured.scenario.name),
                None => found.push((failure, vec![measured.scenario.name])),
            }
        }
    }
    found
        .iter()
        .map(|(failure, names)| format!("Failed ({}): {failure}", names.join("; ")))
        .collect()
}

/// Returns about how long so many rounds take.
pub fn time_needed(scenarios: &[&'static Scenario], rounds: u32, bench: &Bench) -> Duration {
    let subjects = scenarios.iter().flat_map(|it| it.reference.into_iter().chain([it.ours]));
    subjects.map(|subject| subject.time_needed(bench) * rounds).sum()
}

#[cfg(test)]
mod tests {
    use super::super::bare::EpollSink;
    use super::super::figure::Figure;
    use super::super::scenario::{Row, stated};
    use super::super::served::Idle;
    use super::super::server::tests::Script;
    use super::*;
    use crate::floors::CpuPair;
    use std::cell::RefCell;

    const RATE: &[Row] = &[stated("rate", Figure::BytesPerSecond)];
    static SINK: Scenario = Scenario::new("sink", &EpollSink, RATE).beside(&EpollSink);
    static BROKEN: Scenario = Scenario::new("broken", &Idle(1), RATE);

    fn bench(script: &Script) -> Bench {
        let short = Duration::from_millis(5);
        let cpus = CpuPair::choose(None, None).expect("this host tells its CPUs");
        let quick = Bench::quick(script.path.clone(), cpus);
        Bench { duration: short, idle: short, ..quick }
    }

    #[test]
    fn each_round_measures_both_sides_and_only_the_wanted_scenarios() {
        let told = RefCell::new(Vec::new());
        let progress = |text: &str| told.borrow_mut().push(text.to_owned());
        let script = Script::new("exit 3");
        let is_wanted = |it: &Measured, round| round == 0 || it.scenario.name == "sink";
        let all = run_where(&[&SINK, &BROKEN], 2, &is_wanted, &bench(&script), &progress);
        assert_eq!(told.into_inner(), ["round 1: sink", "round 1: broken", "round 2: sink"]);
        assert!(all[0].rounds.iter().all(|(ours, beside)| ours.is_some() && beside.is_some()));
        assert_eq!(all[1].rounds, [(None, None)]);
        let [sentence] = &failures(&all)[..] else { panic!("one has failed: {all:?}") };
        assert!(sentence.starts_with("Failed (broken): ") && sentence.contains("status: 3"));
    }

    #[test]
    fn the_time_needed_counts_every_side() {
        let script = Script::new("exit 3");
        let needed = time_needed(&[&SINK, &BROKEN], 3, &bench(&script));
        assert_eq!(needed, Duration::from_millis(3 * 3 * 5));
    }

    #[test]
    fn a_failure_is_kept_once() {
        let mut measured = Measured::new(&BROKEN);
        for sentence in ["a", "b", "a"] {
            assert_eq!(measured.keep(Err(Failure::Failed(sentence.into()))), None);
        }
        assert_eq!(measured.failures.len(), 2);
    }
}
