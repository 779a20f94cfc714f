//! The table of everything that is measured, against what, with which target.
//!
//! One scenario is measured once a round and may fill several rows. Adding one is adding a value:
//! here for the data plane, in `work` and `semantics` for what work queues do beyond it, over TCP
//! and without sockets, in `stored` for queues on disk, and in `peers` for a report of its own that
//! compares the same work on all systems.

mod client;
mod cluster;
mod gateways;
mod peers;
mod pools;
mod secured;
mod semantics;
mod stored;
mod work;
mod workflows;

use super::floors::{keeper, paced, puts, relay, spsc};
use super::subjects::Part;
use super::{in_process, lanes, redis};
use crate::queue_figures::Work;
use ringway_measure::floors::ClientWait::{Blocking, Polling};
use ringway_measure::floors::epoll::ServerWait::{Busy, Sleeping};
use ringway_measure::runner::bare::{EpollEcho, EpollSink};
use ringway_measure::runner::figure::Figure::*;
use ringway_measure::runner::load_run::LoadRun;
use ringway_measure::runner::scenario::{Scenario, row, stated};
use ringway_measure::runner::served::{Extra, Idle, OpenLoop};
use ringway_measure::runner::target::Target::*;

const MILLION: f64 = 1e6;

/// Batches of 256 on four connections: enough in flight that neither side waits for the other.
const BATCHES: LoadRun = LoadRun { batch: 256, pipeline: 8, connections: 4, ..LoadRun::ROUND_TRIP };
/// One message a request, as `redis-benchmark -c 50 -P 64` sends them.
const PIPELINED: LoadRun = LoadRun { pipeline: 64, connections: 50, ..LoadRun::ROUND_TRIP };
/// The same from a load that is as simple as that one: `ringway load` would be the bottleneck.
const SINGLE_PUTS: Part = Part::new("single puts", puts::ours);
/// One request at a time to a queue of the other shard.
const TO_OTHER_SHARD: LoadRun =
    LoadRun { shards: 2, load_flags: &["--route", "other"], ..LoadRun::ROUND_TRIP };
/// Two shards on the server's one CPU, so that neither spins and CPU time is work alone; the load
/// has the other CPU to itself.
const TWO_SHARDS: LoadRun = LoadRun { shards: 2, ..BATCHES };

/// Every scenario, in the order of the report.
pub fn scenarios() -> impl Iterator<Item = &'static Scenario> {
    PLANE
        .iter()
        .chain(work::SCENARIOS)
        .chain(semantics::SCENARIOS)
        .chain(stored::SCENARIOS)
        .chain(cluster::SCENARIOS)
        .chain(client::SCENARIOS)
        .chain(gateways::SCENARIOS)
        .chain(pools::SCENARIOS)
        .chain(secured::SCENARIOS)
        .chain(workflows::SCENARIOS)
}

/// The scenarios of the table in the README, in its order.
pub fn of_readme() -> impl Iterator<Item = &'static Scenario> {
    const NAMES: [&str; 7] = [
        "put, pipelined",
        "put, batches",
        "leases, Redis streams",
        "stored, Redis",
        "cluster, RabbitMQ",
        "round trip, polling",
        "idle",
    ];
    NAMES.into_iter().filter_map(|name| scenarios().find(|scenario| scenario.name == name))
}

/// The same work on other message systems, in the order of the report.
pub fn peers() -> impl Iterator<Item = &'static Scenario> {
    peers::scenarios()
}

/// What the data plane does.
const PLANE: &[Scenario] = &[
    Scenario::new(
        "queue alone",
        &Part::new("queue alone", |bench| in_process::queue(bench, 1, Work::Plain)),
        &[
            row(
                "queue alone on one thread, put + take + ack, one at a time: p50",
                P50Ns,
                AtMost(60.0),
            ),
            stated("the same: p95", P95Ns),
            row("the same: p99", P99Ns, AtMost(200.0)),
            stated("the same: a clock read, which is subtracted", ClockNs),
            stated("the same without clock reads between", NsPerMessage),
            row("the same: allocations", AllocationsPerOperation, AtMost(0.0)),
            row("the same: allocated", AllocatedBytesPerOperation, AtMost(0.0)),
        ],
    ),
    Scenario::new(
        "queue alone, batches",
        &Part::new("queue alone, batches", |bench| in_process::queue(bench, 256, Work::Plain)),
        &[row(
            "queue alone, put + take + ack, batches of 256: a message",
            NsPerMessage,
            AtMost(15.0),
        )],
    ),
    Scenario::new(
        "queue alone, enqueue",
        &Part::new("queue alone, puts", in_process::queue_put),
        &[stated("queue alone, put, one at a time", NsPerMessage)],
    ),
    Scenario::new(
        "lane, pipelined",
        &Part::new("lane, batches of 256", lanes::pipelined),
        &[row(
            "lane, pipelined puts from another core, batches of 256, payload copied",
            MessagesPerSecond,
            TimesAtLeast(0.8),
        )],
    )
    .beside(&Part::new("rtrb, chunks of 256", spsc::chunked)),
    Scenario::new(
        "lane, pipelined, small queue",
        &Part::new("lane, batches of 256, 4 MiB", lanes::pipelined_in_caches),
        &[row(
            "the same with a queue of 4 MiB, which fits into the caches",
            MessagesPerSecond,
            TimesAtLeast(0.8),
        )],
    )
    .beside(&Part::new("rtrb, chunks of 256", spsc::chunked)),
    Scenario::new(
        "lane, pipelined, kept",
        &Part::new("lane, batches of 256", lanes::pipelined),
        &[stated("the same against a ring whose reader keeps the bytes", MessagesPerSecond)],
    )
    .beside(&Part::new("rtrb, and a copy into memory", spsc::chunked_and_kept)),
    Scenario::new(
        "lane, round trip",
        &Part::new("lane round trip", lanes::round_trip),
        &[row("lane round trip, one message: p50", P50Ns, TimesAtMost(1.3))],
    )
    .beside(&Part::new("rtrb ping-pong", spsc::ping_pong)),
    Scenario::new(
        "lane, round trip, message",
        &Part::new("lane round trip", lanes::round_trip),
        &[stated("the same against a ring that carries the message", P50Ns)],
    )
    .beside(&Part::new("rtrb ping-pong with 100 B", spsc::ping_pong_with_message)),
    Scenario::new(
        "put, batches",
        &BATCHES,
        &[
            row(
                "TCP put, acknowledged, batches of 256",
                MessagesPerSecond,
                AtLeast(20.0 * MILLION),
            ),
            row("the same, bytes", BytesPerSecond, TimesAtLeast(0.95)),
        ],
    )
    .beside(&EpollSink),
    Scenario::new(
        "put, batches kept",
        &BATCHES,
        &[stated("the same against a server that only keeps and answers", BytesPerSecond)],
    )
    .beside(&Part::new("bare server that keeps and answers", keeper::keep)),
    Scenario::new(
        "operations, batches",
        &LoadRun { op: "put-take", ..BATCHES },
        &[row(
            "TCP operations (put, take, ack), batches of 256",
            MessagesPerSecond,
            AtLeast(8.0 * MILLION),
        )],
    ),
    Scenario::new(
        "operations, one a request",
        &LoadRun { op: "put-take", ..PIPELINED },
        &[row(
            "TCP operations (put, take, ack), one message a request",
            MessagesPerSecond,
            AtLeast(3.0 * MILLION),
        )],
    ),
    Scenario::new(
        "put, pipelined",
        &SINGLE_PUTS,
        &[
            row(
                "TCP put, one message a request, 50 connections, pipeline 64",
                MessagesPerSecond,
                AtLeast(10.0 * MILLION),
            ),
            row("the same against Redis", MessagesPerSecond, TimesAtLeast(6.0)),
        ],
    )
    .beside(&Part::new("Redis lpush, -c 50 -P 64", |bench| redis::lpush(bench, 64, 1.3 * MILLION))),
    Scenario::new(
        "put, minimal server",
        &SINGLE_PUTS,
        &[row("the same against a minimal put server", MessagesPerSecond, TimesAtLeast(0.85))],
    )
    .beside(&Part::new("minimal put server", puts::minimal)),
    Scenario::new(
        "put, 50 connections",
        &LoadRun { connections: 50, ..LoadRun::ROUND_TRIP },
        &[row(
            "TCP put, one message a request, 50 connections, pipeline 1",
            MessagesPerSecond,
            TimesAtLeast(1.5),
        )],
    )
    .beside(&Part::new("Redis lpush, -c 50 -P 1", |bench| redis::lpush(bench, 1, 0.15 * MILLION))),
    Scenario::new(
        "round trip, polling",
        &LoadRun::ROUND_TRIP,
        &[row("put round trip p50, polling client", P50Ns, TimesAtMost(1.2))],
    )
    .beside(&EpollEcho(Busy, Polling)),
    Scenario::new(
        "round trip, blocking",
        &LoadRun { wait: "block", ..LoadRun::ROUND_TRIP },
        &[row("put round trip p50, blocking client", P50Ns, TimesAtMost(1.15))],
    )
    .beside(&EpollEcho(Busy, Blocking)),
    Scenario::new(
        "round trip, parked",
        &LoadRun { wait: "block", serve_flags: &["--spin", "0us"], ..LoadRun::ROUND_TRIP },
        &[row("put round trip p50, parked server, blocking client", P50Ns, TimesAtMost(1.15))],
    )
    .beside(&EpollEcho(Sleeping, Blocking)),
    Scenario::new(
        "open loop",
        &OpenLoop {
            run: LoadRun { pipeline: paced::PIPELINE, ..LoadRun::ROUND_TRIP },
            share: paced::SHARE,
        },
        &[
            row(
                "one connection, open loop at 70 % of its highest rate: p99.9 / p50",
                TailOverMedian,
                AtMost(10.0),
            ),
            stated("the same: rate", MessagesPerSecond),
            stated("the same: p50", P50Ns),
            stated("the same: p99.9", P999Ns),
        ],
    )
    .beside(&Part::new("busy epoll echo", paced::echo).lasting(|it| it.duration + it.open_loop)),
    Scenario::new(
        "other shard, latency",
        &TO_OTHER_SHARD,
        &[row(
            "put to a queue of the other shard, both shards on one CPU: p50",
            P50Ns,
            TimesAtMost(2.0),
        )],
    )
    .beside(&LoadRun { load_flags: &["--shard-aware"], ..TO_OTHER_SHARD }),
    Scenario::new(
        "other shard, relay",
        &TO_OTHER_SHARD,
        &[stated("the same against an echo through two threads", P50Ns)],
    )
    .beside(&Part::new("echo through two threads on one CPU", relay::echo)),
    Scenario::new(
        "other shard",
        &Extra(
            LoadRun { load_flags: &["--route", "other"], ..TWO_SHARDS },
            LoadRun { load_flags: &["--shard-aware"], ..TWO_SHARDS },
        ),
        &[row(
            "put to a queue of the other shard, batches of 256: more server CPU a message",
            ServerCpuNsPerMessage,
            AtMost(20.0),
        )],
    ),
    Scenario::new(
        "idle",
        &Idle(2),
        &[
            row("idle server, 2 shards: share of a core", CpuPercent, AtMost(0.5)),
            row("idle server, 2 shards: resident", ResidentBytes, AtMost(30.0 * 1024.0 * 1024.0)),
        ],
    )
    .once(),
];

#[cfg(test)]
mod tests {
    use super::*;
    use ringway_measure::floors::CpuPair;
    use ringway_measure::runner::subject::Bench;
    use std::time::Duration;

    #[test]
    fn each_row_of_the_readme_has_its_scenario() {
        let readme = include_str!("../../../../README.md").lines();
        let rows = readme.skip_while(|line| !line.starts_with("| | Ringway |")).skip(2);
        assert_eq!(rows.take_while(|line| line.starts_with('|')).count(), of_readme().count());
    }

    #[test]
    fn names_are_told_apart_and_ratios_have_a_reference() {
        let all = || scenarios().chain(peers());
        let mut names: Vec<&str> = all().map(|scenario| scenario.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), all().count());
        for scenario in all() {
            assert!(!scenario.rows.is_empty(), "{}", scenario.name);
            for row in scenario.rows {
                let is_ratio = matches!(row.target, TimesAtLeast(_) | TimesAtMost(_));
                assert!(!is_ratio || scenario.reference.is_some(), "{}", row.what);
            }
        }
    }

    #[test]
    fn what_needs_no_server_gives_the_figures_that_rows_ask_for() {
        let cpus = CpuPair::choose(None, None).expect("this host tells its CPUs");
        let duration = Duration::from_millis(10);
        let bench = Bench { duration, ..Bench::quick("ringway".into(), cpus) };
        for scenario in scenarios() {
            let needs_none = ["queue alone", "lane", "delayed"];
            let needs_none = needs_none.iter().any(|name| scenario.name.starts_with(name));
            if needs_none {
                let figures = scenario.ours.measure(&bench).expect("it runs");
                for row in scenario.rows {
                    let value = figures.get(row.figure);
                    assert!(value.is_some(), "{}: {figures:?}", row.what);
                    let allocates = row.figure == AllocationsPerOperation && value != Some(0.0);
                    assert!(!allocates, "{}: {figures:?}", row.what);
                }
            }
            let Some(reference) = scenario.reference else { continue };
            if needs_none || scenario.name == "client, bodies kept" {
                let figures = reference.measure(&bench).expect("it runs");
                let value = figures.get(scenario.rows[0].figure);
                assert!(value > Some(1.0), "{}: {figures:?}", reference.name());
            }
        }
    }
}
