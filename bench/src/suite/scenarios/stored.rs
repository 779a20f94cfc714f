//! Queues on disk: beside synced writes, beside the same load in memory, and after a restart.

use super::work::{LEASED, STREAMS};
use super::{BATCHES, PIPELINED};
use crate::suite::peers::host::Safety;
use crate::suite::peers::{PeerRun, System};
use crate::suite::stored;
use crate::suite::subjects::Part;
use ringway_measure::runner::figure::Figure::*;
use ringway_measure::runner::load_run::LoadRun;
use ringway_measure::runner::scenario::{Row, Scenario, row, stated};
use ringway_measure::runner::target::Target::*;

/// Messages of half of the batches in flight. The server has one write under way, and the requests
/// that arrive meanwhile are the next one.
pub(super) const IN_A_WRITE: usize =
    (BATCHES.batch * BATCHES.pipeline * BATCHES.connections / 2) as usize;
/// Two seconds for a GiB.
const RESTORED_BYTES_PER_SECOND: f64 = (1 << 30) as f64 / 2.0;

/// Put, take under a lease, acknowledge, all synced; and with messages that are synced later.
const DURABLE: LoadRun = LoadRun { stores: true, ..LEASED };
const WRITTEN: LoadRun = LoadRun { load_flags: &["--level", "written"], ..DURABLE };
/// In memory, on a server that stores other queues.
const IN_MEMORY: LoadRun = LoadRun { load_flags: &["--level", "memory"], ..DURABLE };

/// The peers with the same promise. beanstalkd has no batches.
const fn peer(safety: Safety, batch: u32) -> PeerRun {
    PeerRun { safety, batch, ..STREAMS }
}

/// So many times the messages of a peer in the same time: the disk counts, not only the CPU.
const fn five_times(what: &'static str) -> [Row; 2] {
    [row(what, MessagesPerSecond, TimesAtLeast(5.0)), stated("the same: p50 of a request", P50Ns)]
}

/// What is measured of stored queues.
pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario::new(
        "stored, batches",
        &LoadRun { stores: true, ..BATCHES },
        &[
            row(
                "durable put, batches of 256, against synced writes of the same bytes",
                MessagesPerSecond,
                TimesAtLeast(0.9),
            ),
            stated("the same, bytes", BytesPerSecond),
        ],
    )
    .beside(&Part::new("synced writes of 16 batches", |bench| stored::writes(bench, IN_A_WRITE))),
    Scenario::new(
        "stored, batches, short queue",
        &LoadRun { stores: true, load_flags: &["--queue-bytes", "4MiB"], ..BATCHES },
        &[stated("the same with a queue of 4 MiB, whose checkpoints are short", MessagesPerSecond)],
    )
    .beside(&Part::new("synced writes of 16 batches", |bench| stored::writes(bench, IN_A_WRITE))),
    Scenario::new(
        "stored, pipelined",
        &LoadRun { stores: true, ..PIPELINED },
        &[row(
            "durable put, one message a request, 50 connections, pipeline 64, against memory",
            MessagesPerSecond,
            TimesAtLeast(0.6),
        )],
    )
    .beside(&PIPELINED),
    Scenario::new(
        "stored, one at a time",
        &LoadRun { stores: true, ..LoadRun::ROUND_TRIP },
        &[
            row("durable put beside a synced write, one at a time: p50", P50Ns, TimesAtMost(1.25)),
            stated("the same: p99", P99Ns),
        ],
    )
    .beside(&Part::new("synced writes of one message", |bench| stored::writes(bench, 1))),
    Scenario::new(
        "stored, Redis",
        &DURABLE,
        &five_times(
            "durable put, take and acknowledge, against Redis streams with appendfsync always",
        ),
    )
    .beside(&Part::new("Redis streams, synced, batches of 256", |bench| {
        System::RedisStreams.measure(peer(Safety::Synced, 256), bench)
    })),
    Scenario::new(
        "stored, beanstalkd",
        &DURABLE,
        &five_times("durable put, take and acknowledge, against beanstalkd -f 0"),
    )
    .beside(&Part::new("beanstalkd, synced", |bench| {
        System::Beanstalkd.measure(peer(Safety::Synced, 1), bench)
    })),
    Scenario::new(
        "written, Redis",
        &WRITTEN,
        &five_times("the same at level written, against Redis streams with appendfsync everysec"),
    )
    .beside(&Part::new("Redis streams, written, batches of 256", |bench| {
        System::RedisStreams.measure(peer(Safety::Written, 256), bench)
    })),
    Scenario::new(
        "written, beanstalkd",
        &WRITTEN,
        &five_times("the same at level written, against beanstalkd -b"),
    )
    .beside(&Part::new("beanstalkd, written", |bench| {
        System::Beanstalkd.measure(peer(Safety::Written, 1), bench)
    })),
    Scenario::new(
        "memory beside data",
        &IN_MEMORY,
        &[row(
            "queues in memory of a server with --data, against one without",
            MessagesPerServerCpuSecond,
            TimesAtLeast(0.98),
        )],
    )
    .beside(&LEASED),
    Scenario::new(
        "stored, restart",
        &Part::new("restart", stored::restore).lasting(stored::time_needed),
        &[
            row(
                "stored messages restored at a start, against reading the files",
                BytesPerSecond,
                TimesAtLeast(0.5),
            ),
            row("the same: at most 2 s a GiB", BytesPerSecond, AtLeast(RESTORED_BYTES_PER_SECOND)),
            stated("the same: until the server serves 400 MiB", StartNs),
        ],
    )
    .beside(
        &Part::new("reading the files into new memory", stored::read).lasting(stored::time_needed),
    ),
];
