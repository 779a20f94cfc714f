//! Whole planes with all features: nothing may be wrong, everything must have been tried, and a
//! seed says it all. By day, only a few seeds run, which need not try everything.

use std::collections::BTreeMap;

use ringway_simulator::run::{Options, Report, run};

use crate::night::or_at_night;

const SEEDS: u64 = 100;
/// Further seeds, which have found faults.
const MORE: [u64; 11] = [71, 408, 564, 591, 5_270, 6_640, 7_072, 9_144, 9_192, 11_943, 20_817];

/// Everything that must have gone wrong, or been used, somewhere in the seeds, or they test less
/// than they say.
const TRIED: [&str; 65] = [
    "accept errors",
    "batches between shards",
    "bindings taken back",
    "cancels that raced",
    "checkpoints",
    "corrupted reads",
    "credits changed",
    "dead letters",
    "doorbells",
    "files of copied records",
    "files of payloads freed",
    "groups paused",
    "groups resumed",
    "groups that start at a sequence",
    "groups that start at a time",
    "late doorbells",
    "late reads",
    "late syncs",
    "leases extended",
    "messages browsed",
    "messages delivered again",
    "messages dropped, purged or removed",
    "messages expired",
    "messages of further parts",
    "messages pushed",
    "messages removed by their sequences",
    "messages replayed",
    "multishots that ended with data",
    "parks",
    "partial receives",
    "power failures while a checkpoint was written",
    "power failures while files were freed",
    "power failures while records were copied",
    "puts cut for several parts",
    "puts held",
    "puts known to be repeats",
    "puts repeated",
    "queues altered",
    "queues paused",
    "queues published to",
    "queues renamed",
    "queues resumed",
    "queues spread further",
    "reads that failed",
    "receives that ended without data",
    "receives without a buffer",
    "redrives",
    "requests refused",
    "resets",
    "sends that failed softly",
    "short memory",
    "short reads",
    "short reaps",
    "short sends",
    "single active groups that failed over",
    "slow readers held back",
    "slow turns",
    "stalls",
    "starved shards",
    "steps of the wall clock",
    "subscriptions",
    "subscriptions ended",
    "takes from groups",
    "transfers",
    "whole reads",
];

/// Seeds with clients that use workflows and job control.
const WORKFLOW_SEEDS: u64 = 40;

/// Seeds with a backlog on a small disk.
const BACKLOG_SEEDS: u64 = 24;

/// The fewest scripted faults of completions that all seeds together must contain.
const COMPLETION_FAULTS_MIN: u64 = 10_000;

#[test]
fn seeds_pass_and_try_everything() {
    let mut tally: BTreeMap<&str, u64> = BTreeMap::new();
    let (mut shards, mut faults) = ([0; 5], 0);
    for seed in (0..or_at_night(5, SEEDS)).chain(MORE) {
        let report = run(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}"));
        shards[report.shards] += 1;
        faults += report.completion_faults();
        for (name, count) in report.tally {
            *tally.entry(name).or_default() += count;
        }
    }
    if or_at_night(true, false) {
        return;
    }
    for name in TRIED {
        assert!(tally.get(name).is_some_and(|times| *times > 0), "no seed had {name}: {tally:?}");
    }
    assert!(shards[1..].iter().all(|runs| *runs > 0), "1 to 4 shards: {shards:?}");
    assert!(faults >= COMPLETION_FAULTS_MIN, "only {faults} faults of completions");
}

/// Every instance gets the results of all its steps, also if the plane crashes between two of them.
#[test]
fn workflows_end_whatever_happens() {
    let mut tally: BTreeMap<&str, u64> = BTreeMap::new();
    let add = |tally: &mut BTreeMap<&str, u64>, seed, data| {
        let options = Options { workflows: true, data, ..Options::default() };
        let report = run(seed, options).unwrap_or_else(|failure| panic!("{failure}"));
        report.tally.into_iter().for_each(|(name, count)| *tally.entry(name).or_default() += count);
    };
    let seeds = or_at_night(6, WORKFLOW_SEEDS);
    (0..seeds).for_each(|seed| add(&mut tally, seed, false));
    assert!(tally["workflows done"] >= 4 * seeds, "{tally:?}");
    // Few crashes fall between a transfer and its reply, so further seeds look for that.
    let mut further = seeds..10 * WORKFLOW_SEEDS;
    for name in [
        "steps that failed",
        "jobs done",
        "walks of an operator",
        "jobs cancelled",
        "batches of a key",
        "dead letters moved on",
        "transfers of the relay without a reply",
        "process crashes",
        "power failures",
    ] {
        while seeds == WORKFLOW_SEEDS && tally.get(name).is_none_or(|times| *times == 0) {
            let seed = further.next().unwrap_or_else(|| panic!("no seed had {name}: {tally:?}"));
            add(&mut tally, seed, true);
        }
    }
}

#[test]
fn accounts_stay_close_with_tiny_segments_and_many_gaps() {
    for (seed, data) in [(813_309, false), (814_204, true), (814_834, true)] {
        let options = Options { data, workflows: !data, ..Options::default() };
        run(seed, options).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

/// It drains, reading and writing it stays cheap, and its room returns.
#[test]
fn a_backlog_of_any_shape_costs_little() {
    let (options, mut refused) = (Options { backlog: true, ..Options::default() }, 0);
    let seeds = or_at_night(4, BACKLOG_SEEDS);
    for seed in 0..seeds {
        let report = run(seed, options).unwrap_or_else(|failure| panic!("{failure}"));
        refused += report.tally.get("puts of the backlog refused").unwrap_or(&0);
    }
    assert!(refused > 0 || seeds < BACKLOG_SEEDS, "no disk was full");
}

#[test]
fn a_seed_replays_to_the_last_byte() {
    let report = |seed| -> Report {
        run(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}"))
    };
    let (mut hashes, seeds) = (Vec::new(), or_at_night(2, 8));
    for seed in (1000..).take(seeds) {
        let once = report(seed);
        assert_eq!(once, report(seed), "seed {seed} went two ways");
        hashes.push(once.hash);
    }
    hashes.sort_unstable();
    hashes.dedup();
    assert_eq!(hashes.len(), seeds, "different seeds are different runs");
}

#[test]
fn many_shards_in_one_thread() {
    let options = Options { shards: Some(12), ..Options::default() };
    for seed in 0..or_at_night(1, 4) {
        let report = run(seed, options).unwrap_or_else(|failure| panic!("{failure}"));
        assert_eq!(report.shards, 12);
    }
}
