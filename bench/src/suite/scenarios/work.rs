//! Work queues: everything under leases, beside the same without, and beside the peers.
//!
//! The figure is messages of one second of server CPU time, where more is better, so that a target
//! reads "so many times". CPU time a message and throughput stand beside it. All of ours is one
//! shard and one queue, put, taken and acknowledged. The server does not spin: where the load is
//! the slower side, waiting for it must not count as work.

use super::{BATCHES, PIPELINED};
use crate::suite::peers::host::Safety;
use crate::suite::peers::{PeerRun, System, measure_ours};
use crate::suite::subjects::Part;
use ringway_measure::runner::figure::Figure::*;
use ringway_measure::runner::load_run::LoadRun;
use ringway_measure::runner::scenario::{Row, Scenario, row, stated};
use ringway_measure::runner::target::Target::*;

/// Put, take under a lease, acknowledge: batches of 256.
pub(super) const LEASED: LoadRun = LoadRun { op: "put-take", serve_flags: PARKS, ..BATCHES };
const PARKS: &[&str] = &["--spin", "0us"];
/// The same, acknowledged as the messages leave the server.
pub(super) const AT_ONCE: LoadRun = with(&["--acknowledge", "at-once"]);
/// One message a request, under leases.
const LEASED_SINGLY: LoadRun = LoadRun { op: "put-take", serve_flags: PARKS, ..PIPELINED };

/// One message at a time, from its put to its push over the same connection.
const PUSHED: LoadRun = LoadRun {
    op: "put-take",
    latency: "push",
    load_flags: &["--subscribe"],
    ..LoadRun::ROUND_TRIP
};

/// Redis reads and acknowledges in batches of 256 too; it puts one at a time, pipelined.
pub(super) const STREAMS: PeerRun =
    PeerRun { connections: 8, pipeline: 256, batch: 256, safety: Safety::Memory, takes: true };
/// One message a command.
const STREAMS_SINGLY: PeerRun = PeerRun { connections: 50, pipeline: 64, batch: 1, ..STREAMS };
/// beanstalkd has no batches.
const BEANSTALKD: Part = Part::new("beanstalkd, 8 connections x 256", |bench| {
    System::Beanstalkd.measure(PeerRun { batch: 1, ..STREAMS }, bench)
});

/// Leases with flags of `ringway load` beyond them.
const fn with(load_flags: &'static [&'static str]) -> LoadRun {
    LoadRun { load_flags, ..LEASED }
}

/// So many times the reference's messages a second of server CPU.
const fn at_least(what: &'static str, times: f64) -> Row {
    row(what, MessagesPerServerCpuSecond, TimesAtLeast(times))
}

const CPU: Row = stated("the same: server CPU a message", ServerCpuNsPerMessage);
const RATE: Row = stated("the same: throughput", MessagesPerSecond);

/// What is measured of work queues.
pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario::new(
        "leases, at once",
        &LEASED,
        &[at_least("leases against acknowledged at once, batches of 256", 0.7), CPU, RATE],
    )
    .beside(&AT_ONCE),
    Scenario::new(
        "leases, nacked",
        &with(&["--nack-percent", "1"]),
        &[at_least("leases with 1 % nacked against none", 0.85), CPU, RATE],
    )
    .beside(&LEASED),
    Scenario::new(
        "leases, keys",
        &with(&["--keys", "10000"]),
        &[at_least("leases with 10,000 keys in use against none", 0.5), CPU, RATE],
    )
    .beside(&LEASED),
    Scenario::new(
        "leases, dedup by producer",
        &with(&["--dedup", "producer"]),
        &[at_least("leases with deduplication by producer against none", 0.7), CPU, RATE],
    )
    .beside(&LEASED),
    Scenario::new(
        "leases, dedup by id",
        &with(&["--dedup", "id"]),
        &[at_least("leases with deduplication by an id a message against none", 0.7), CPU, RATE],
    )
    .beside(&LEASED),
    Scenario::new(
        "leases, groups",
        &with(&["--groups", "4"]),
        &[
            at_least("leases in 4 groups against 1: a message put, which each group takes", 0.3),
            CPU,
            RATE,
        ],
    )
    .beside(&LEASED),
    Scenario::new(
        "leases, spread",
        &LoadRun { shards: 2, load_flags: &["--queues", "1", "--spread", "2"], ..LEASED },
        &[
            // At 0.75, two shards with a CPU each do 1.5 times as much as one.
            at_least("leases of a queue spread over 2 shards that share a CPU, against 1", 0.75),
            CPU,
            RATE,
        ],
    )
    .beside(&LEASED),
    Scenario::new(
        "subscribe, batches",
        &with(&["--subscribe"]),
        &[
            at_least("subscriptions against takes, both under leases, batches of 256", 1.0),
            CPU,
            RATE,
        ],
    )
    .beside(&LEASED),
    Scenario::new(
        "subscribe, latency",
        &PUSHED,
        &[row(
            "a put to its push, polling client, against a put to its reply: p50",
            P50Ns,
            TimesAtMost(1.3),
        )],
    )
    .beside(&LoadRun::ROUND_TRIP),
    Scenario::new(
        "leases, Redis streams",
        &LEASED,
        &[at_least("leases in batches of 256 against Redis streams with a group", 5.0), CPU, RATE],
    )
    .beside(&Part::new("Redis streams, batches of 256, 8 connections x 256", |bench| {
        System::RedisStreams.measure(STREAMS, bench)
    })),
    Scenario::new(
        "leases, beanstalkd",
        &LEASED,
        &[at_least("leases in batches of 256 against beanstalkd", 5.0), CPU, RATE],
    )
    .beside(&BEANSTALKD),
    Scenario::new(
        "leases, Redis streams, singly",
        &Part::new("the same load", |bench| measure_ours(STREAMS_SINGLY, bench)),
        &[
            at_least("leases, one message a request, against Redis streams with a group", 20.0),
            CPU,
            RATE,
        ],
    )
    .beside(&Part::new("Redis streams, batches of 1, 50 connections x 64", |bench| {
        System::RedisStreams.measure(STREAMS_SINGLY, bench)
    })),
    Scenario::new(
        "leases, beanstalkd, singly",
        &LEASED_SINGLY,
        &[
            stated("leases, one message a request, against beanstalkd", MessagesPerServerCpuSecond),
            CPU,
            RATE,
        ],
    )
    .beside(&BEANSTALKD),
];
