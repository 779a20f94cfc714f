//! Every planted bug must be found: a suite that passes with one of them would pass with the real
//! bug too.

use ringway_simulator::canary::Canary;
use ringway_simulator::run::{Options, run};

use crate::night::or_at_night;

/// Seeds that each bug gets, and how many of them must find it at night.
const SEEDS: u64 = 12;
const FINDERS: usize = 6;

/// Steps of each run: three quarters of what a seed gets that should pass.
const STEPS: u64 = 15_000;

fn options(canary: Canary) -> Options {
    let (steps, shards, canary) = (STEPS, Some(3), Some(canary));
    Options { steps, shards, canary, ..Options::default() }
}

/// How the seeds fail with this bug, those that do.
fn failures(canary: Canary) -> impl Iterator<Item = String> {
    let runs = (0..SEEDS).map(move |seed| run(seed, options(canary)));
    runs.filter_map(|run| Some(run.err()?.sentences.join("; ")))
}

#[test]
fn every_planted_bug_is_found() {
    for &canary in Canary::ALL {
        // The rest need not run.
        let enough = or_at_night(1, FINDERS);
        let found = failures(canary).take(enough).count();
        let (name, meaning) = (canary.as_str(), canary.meaning());
        assert!(found == enough, "{name} ({meaning}) was found by {found} of {SEEDS} seeds only");
    }
}

/// The bugs that only the checker can see, with the word that its verdict must have.
#[test]
fn the_checker_names_what_it_finds() {
    for (canary, verdict) in [
        (Canary::Phantom, "Phantom: "),
        (Canary::ReplyTwice, "Reply: "),
        (Canary::RefusalHidden, "Lost: "),
        (Canary::LeaseCutShort, "Duplicate: "),
        (Canary::StaleSettles, "Stale: "),
        (Canary::BufferTwice, "Reply: "),
        (Canary::Reordered, "Order: "),
        (Canary::KeysMistaken, "Key: "),
        (Canary::DueEarly, "Early: "),
        (Canary::ExpiredKept, "Expired: "),
        (Canary::RepeatStored, "Duplicate: "),
        (Canary::ReasonChanged, "Letter: "),
        (Canary::CreditExceeded, "Credit: "),
        (Canary::PauseIgnored, "Paused: "),
        (Canary::ActiveShared, "Active: "),
        (Canary::ReplayForgotten, "Lost: "),
        (Canary::StartMistaken, "Phantom: "),
        (Canary::UnbindForgotten, "Phantom: "),
        (Canary::RemovalFeigned, "Phantom: "),
        (Canary::BrowseMistaken, "Phantom: "),
        (Canary::PartsForgetKeys, "Key: "),
        (Canary::PartsReordered, "Order: "),
    ] {
        let enough = or_at_night(1, 2);
        let named =
            failures(canary).filter(|sentences| sentences.contains(verdict)).take(enough).count();
        assert!(
            named == enough,
            "{} is called {verdict}by {named} of {SEEDS} seeds",
            canary.as_str()
        );
    }
}

/// Some of the seeds with the same queues and faults: only the bug makes them fail.
#[test]
fn without_the_bug_the_same_runs_are_clean() {
    for &canary in Canary::ALL.iter().step_by(or_at_night(4, 1)) {
        for seed in 0..or_at_night(1, SEEDS / 3) {
            let options = Options { planted: false, ..options(canary) };
            run(seed, options).unwrap_or_else(|failure| panic!("{}: {failure}", canary.as_str()));
        }
    }
}

#[test]
fn words_and_canaries_belong_together() {
    for &canary in Canary::ALL {
        assert_eq!(Canary::from_word(canary.as_str()), Some(canary));
    }
    assert!(Canary::ALL.len() >= 10, "the first tier has ten planted bugs");
}
