//! Seeds with requests from the tables of all operations. `make night` tries many more.

use std::collections::BTreeSet;

use ringway_generator::Operation;
use ringway_protocol::Kind;
use ringway_simulator::run::{Options, run};
use ringway_simulator::shards_under_test::WEIGH;

const SEEDS: u64 = 40;

/// A second greeting is always refused, and a client closes its connection in place of a goodbye.
const NEVER_DONE: [Operation; 2] = [Operation::Frame(Kind::Greet), Operation::Frame(Kind::Goodbye)];

#[test]
fn no_request_stops_the_server_or_its_next_start() {
    WEIGH.get_or_init(|| |call| allocation_counter::measure(call).bytes_current.unsigned_abs());
    let options = Options { requests: true, ..Options::default() };
    let run = |seed| run(seed, options).unwrap_or_else(|failure| panic!("{failure}"));
    let reports = Vec::from_iter((0..SEEDS).map(run));
    let done = BTreeSet::from_iter(reports.iter().flat_map(|it| &it.operations).chain(&NEVER_DONE));
    let refused = Vec::from_iter(Operation::all().filter(|it| !done.contains(it)));
    assert!(refused.is_empty(), "these were always refused: {refused:?}");
    for event in ["shards compared with replays", "refusals that changed nothing", "checkpoints"] {
        assert!(reports.iter().any(|report| report.tally.contains_key(event)), "no {event}");
    }
}
