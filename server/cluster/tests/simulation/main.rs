//! Clusters of three and five hosts under one seed: the real nodes, files and queues, with
//! simulated clocks, networks and disks. The runs of `planes` have whole shards, one plane at a
//! time. The others have only `stores`, so that old and new leaders can serve side by side.
//!
//! `SEEDS=1000` tries more seeds, and `SEED=7` begins with that one. `TRACE=1` prints the
//! generated requests.

mod availability;
mod clients;
mod faults;
mod forming;
mod host;
#[path = "../../../../tests/common/night.rs"]
mod night;
mod payloads;
mod placements;
mod planes;
mod process;
mod scripted;
mod splits;
mod stores;
mod upgrades;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::catch_unwind;

use night::or_at_night;
use ringway_shards::queue::trials::{Size, Trial};
use world::{Bug, World};

/// Seeds in which each kind of event happens.
const SEEDS: u64 = 20;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

/// Returns the seeds that the environment asks for, or else so many at night, and a sixth by day.
fn seeds(at_night: u64) -> Range<u64> {
    let usual = or_at_night(at_night.div_ceil(6), at_night);
    let count = number("SEEDS").unwrap_or(if number("SEED").is_some() { 1 } else { usual });
    let first = number("SEED").unwrap_or(1);
    first..first + count
}

/// Returns all cases of a scripted test at night, and every seventh by day.
fn some_of<T>(cases: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
    cases.step_by(or_at_night(7, 1))
}

#[test]
fn clusters_keep_what_they_have_acknowledged() {
    let (seeds, mut happened) = (seeds(SEEDS), BTreeMap::<_, u64>::new());
    for seed in seeds.clone() {
        // Odd seeds write their checkpoints in slices.
        let trial = Trial::default().with(Size::Slice, seed as u32 % 2 * 3_000);
        let (counts, _) = trial.run(|| catch_unwind(|| World::run(seed, None)));
        let counts = counts.unwrap_or_else(|_| panic!("to repeat this: SEED={seed}"));
        counts.into_iter().for_each(|(what, count)| *happened.entry(what).or_default() += count);
    }
    println!("seeds {seeds:?}: {happened:#?}");
    let expected = ["checkpoints", "erased disks", "outdated disks", "pieces", "torn writes"];
    for what in expected.into_iter().chain([
        "compared states",
        "loads",
        "hosts that left",
        "replaced entries",
        "followers that led partitions",
    ]) {
        assert!(seeds.end - seeds.start < SEEDS || happened.contains_key(what), "no {what}");
    }
}

#[test]
fn a_seed_repeats_its_run() {
    assert_eq!(World::run(3, None), World::run(3, None));
}

#[test]
fn planted_bugs_are_found() {
    let bugs = [
        (Bug::VoteForgotten, "has forgotten its vote"),
        (Bug::ConfirmedBeforeSync, "is lost"),
        // It is out of order, or two consumers have it.
        (Bug::OldLeaderDelivers, "a key "),
    ];
    for (bug, verdict) in bugs {
        let mut failures =
            (1..=60).filter_map(|seed| catch_unwind(|| World::run(seed, Some(bug))).err());
        let is_found =
            failures.any(|it| it.downcast_ref::<String>().is_some_and(|it| it.contains(verdict)));
        assert!(is_found, "{bug:?}");
    }
}
