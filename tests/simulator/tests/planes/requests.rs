//! Seeds with requests from the tables of all operations. `make night` tries many more.

use std::collections::BTreeSet;
use std::ops::Range;

use ringway_generator::Operation;
use ringway_protocol::Kind;
use ringway_simulator::run::{Options, run};
use ringway_simulator::shards_under_test::WEIGH;

/// Further seeds follow the first ones until each operation has been carried out.
const SEEDS: Range<u64> = 30..150;

/// A second greeting is always refused, and a client closes its connection in place of a goodbye.
const NEVER_DONE: [Operation; 2] = [Operation::Frame(Kind::Greet), Operation::Frame(Kind::Goodbye)];

#[test]
fn no_request_stops_the_server_or_its_next_start() {
    WEIGH.get_or_init(|| |call| allocation_counter::measure(call).bytes_current.unsigned_abs());
    let options = Options { requests: true, ..Options::default() };
    let mut refused = BTreeSet::from_iter(Operation::all().filter(|it| !NEVER_DONE.contains(it)));
    let mut reports = Vec::new();
    for seed in 0..SEEDS.end {
        let report = run(seed, options).unwrap_or_else(|failure| panic!("{failure}"));
        refused.retain(|it| !report.operations.contains(it));
        reports.push(report);
        if seed >= SEEDS.start && refused.is_empty() {
            break;
        }
    }
    assert!(refused.is_empty(), "these were always refused: {refused:?}");
    for event in ["shards compared with replays", "refusals that changed nothing", "checkpoints"] {
        assert!(reports.iter().any(|report| report.tally.contains_key(event)), "no {event}");
    }
}

#[test]
fn a_retry_that_returns_one_of_several_letters_is_no_refusal() {
    WEIGH.get_or_init(|| |call| allocation_counter::measure(call).bytes_current.unsigned_abs());
    let options = Options { requests: true, ..Options::default() };
    let report = run(130_139, options).unwrap_or_else(|failure| panic!("{failure}"));
    assert!(report.tally.contains_key("refusals that changed nothing"));
}
