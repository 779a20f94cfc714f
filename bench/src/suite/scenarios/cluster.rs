//! Replicated queues: beside what the network and the disk need, and beside RabbitMQ.

use super::BATCHES;
use super::stored::IN_A_WRITE;
use crate::suite::cluster::{self, Replicated};
use crate::suite::peers::host::Safety;
use crate::suite::peers::{PeerRun, System};
use crate::suite::subjects::Part;
use ringway_measure::floors::ClientWait::{Blocking, Polling};
use ringway_measure::floors::epoll::{self, ServerWait::Sleeping};
use ringway_measure::runner::bare::{EpollEcho, of_latency};
use ringway_measure::runner::figure::Figure::*;
use ringway_measure::runner::load_run::LoadRun;
use ringway_measure::runner::scenario::{Scenario, row, stated};
use ringway_measure::runner::target::Target::*;

/// The load sleeps while it waits, since the hosts need its CPU.
const ONE: Replicated = Replicated {
    run: LoadRun { wait: "block", ..LoadRun::ROUND_TRIP },
    in_memory: false,
    watched: 0,
    is_balanced: false,
};
const MANY: Replicated = Replicated { run: LoadRun { wait: "block", ..BATCHES }, ..ONE };
/// Each request goes to the shard that leads its queue.
const ROUTED: &[&str] = &["--shard-aware", "--queues", "3"];
const PIPELINED: Replicated = Replicated {
    run: LoadRun { op: "put-take", load_flags: ROUTED, connections: 48, pipeline: 64, ..ONE.run },
    ..ONE
};
const CROWD: Replicated =
    Replicated { run: LoadRun { connections: 300, pipeline: 1, ..PIPELINED.run }, ..ONE };
const MEGABYTE: LoadRun = LoadRun { batch: 20, message_bytes: 50_000, ..ONE.run };
/// As many messages on their way as ours has.
const QUORUM: PeerRun = PeerRun {
    connections: 8,
    pipeline: 1024,
    batch: 256,
    safety: Safety::Replicated,
    takes: false,
};

/// What is measured of a cluster.
pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario::new(
        "cluster, in memory",
        &Replicated { in_memory: true, ..ONE },
        &[
            stated("replicated put of 100 B, two hosts in memory: p50", P50Ns),
            row("the same: from the proposal to its commit, mean", NsPerMessage, AtMost(40e3)),
        ],
    )
    .beside(&EpollEcho(Sleeping, Blocking)),
    Scenario::new(
        "cluster, 1 MB in memory",
        &Replicated { run: MEGABYTE, in_memory: true, ..ONE },
        &[
            stated("replicated put of 1 MB, two hosts in memory: p50", P50Ns),
            row("the same: from the proposal to its commit, mean", NsPerMessage, AtMost(445e3)),
        ],
    )
    .beside(&Part::new("epoll echo of 1 MB", |bench| {
        Ok(of_latency(epoll::echo(bench.cpus, Sleeping, Polling, 1_000_000, bench.duration)?))
    })),
    Scenario::new(
        "cluster, one at a time",
        &ONE,
        &[row("replicated put, one at a time: p50", P50Ns, TimesAtMost(1.25))],
    )
    .beside(&Part::new("a sync and a round trip", cluster::sync_and_round_trip)),
    Scenario::new(
        "cluster, one at a time, three syncs",
        &ONE,
        &[stated("the same against a synced write beside two others", P50Ns)],
    )
    .beside(&Part::new("three writers that sync", |bench| cluster::three_writers(bench, 1))),
    Scenario::new(
        "cluster, batches",
        &MANY,
        &[row("replicated put, batches of 256", MessagesPerSecond, TimesAtLeast(0.8))],
    )
    .beside(&Part::new("three writers that sync", |bench| {
        cluster::three_writers(bench, IN_A_WRITE)
    })),
    Scenario::new(
        "cluster, RabbitMQ",
        &MANY,
        &[row("replicated put in batches, against RabbitMQ", MessagesPerSecond, TimesAtLeast(5.0))],
    )
    .beside(&Part::new("quorum queues with three members", |bench| {
        System::RabbitMq.measure(QUORUM, bench)
    })),
    Scenario::new(
        "cluster, leader and follower",
        &MANY,
        &[stated("the same: CPU time of the leader for a message", ServerCpuNsPerMessage)],
    )
    .beside(&Replicated { watched: 1, ..MANY }),
    Scenario::new(
        "cluster, balanced, pipelined",
        &Replicated { is_balanced: true, ..PIPELINED },
        &[
            stated("balanced: operations, 48 clients with 64 requests each", MessagesPerSecond),
            stated("the same: CPU time of the log's leader for a message", ServerCpuNsPerMessage),
        ],
    )
    .beside(&PIPELINED),
    Scenario::new(
        "cluster, balanced, many clients",
        &Replicated { is_balanced: true, ..CROWD },
        &[
            stated("balanced: operations, 300 clients with one request each", MessagesPerSecond),
            stated("the same: CPU time of the log's leader for a message", ServerCpuNsPerMessage),
        ],
    )
    .beside(&CROWD),
    Scenario::new(
        "cluster, balanced, one at a time",
        &Replicated {
            run: LoadRun { load_flags: &["--route", "other"], ..ONE.run },
            is_balanced: true,
            ..ONE
        },
        &[stated("balanced: put to a queue that another host leads, one at a time: p50", P50Ns)],
    )
    .beside(&ONE),
    Scenario::new(
        "cluster, balanced, failover",
        &Part::new("failover", cluster::balanced_failover),
        &[
            row(
                "balanced: from kill -9 of any host until all partitions confirm: p99",
                P99Ns,
                AtMost(2e9),
            ),
            stated("the same: p50", P50Ns),
        ],
    )
    .once(),
    Scenario::new(
        "cluster, failover",
        &Part::new("failover", cluster::failover),
        &[
            row("from kill -9 of the leader to the next acknowledgement: p99", P99Ns, AtMost(2e9)),
            stated("the same: p50", P50Ns),
        ],
    )
    .once(),
    Scenario::new(
        "cluster, idle",
        &Part::new("idle cluster", cluster::idle),
        &[
            row("idle leader of 16 partitions: share of a core", CpuPercent, AtMost(0.1)),
            stated("the same: resident", ResidentBytes),
        ],
    )
    .once(),
];
