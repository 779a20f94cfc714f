//! Seeds with a few features, fixed habits and small sizes. `make night` tries many more.

use ringway_shards::queue::trials::Reached;
use ringway_simulator::compare::compare;
use ringway_simulator::reach;
use ringway_simulator::run::{Options, run};
use ringway_simulator::shards_under_test::WEIGH;

const SEEDS: u64 = 60;
const COMPARED_SEEDS: u64 = 40;

#[test]
fn each_fast_path_works_in_each_state() {
    WEIGH.get_or_init(|| |call| allocation_counter::measure(call).bytes_current.unsigned_abs());
    let options = Options { swarm: true, ..Options::default() };
    let run = |seed| run(seed, options).unwrap_or_else(|failure| panic!("{failure}"));
    let mut reached = Reached::default();
    let reports = Vec::from_iter((0..SEEDS).map(run));
    reports.iter().for_each(|report| reached.add(&report.reached));
    let of_deploys = ["jobs that a pool refused", "jobs that left a frozen pool"];
    for event in of_deploys.into_iter().chain(["queues that a pool created first"]) {
        assert!(reports.iter().any(|report| report.tally.contains_key(event)), "no {event}");
    }
    let gaps = reach::complete_on_one_host(&mut reached, SEEDS, |seed| run(seed).reached);
    assert!(gaps.is_empty(), "{gaps:#?}\n{}", reach::table(&reached));
}

#[test]
fn fast_paths_give_the_results_of_the_general_path() {
    for seed in 0..COMPARED_SEEDS {
        compare(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn a_pair_that_is_never_reached_is_named() {
    let gaps = reach::complete_on_one_host(&mut Reached::default(), 0, |_| Reached::default());
    for gap in ["TakeSeries never met OnDisk", "UsualReplies never ran"] {
        assert!(gaps.iter().any(|it| it == gap), "{gaps:#?}");
    }
}
