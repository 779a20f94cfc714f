//! What `ringway bench` measures: every property that users notice when it gets worse.
//!
//! Each scenario stands beside a reference of the host that does similar work, so that a ratio to
//! it is comparable between hosts and days. Idle cost and memory need none.

use super::memory::Memory;
use super::start::{Spawn, Start};
use crate::floors::ClientWait::{Blocking, Polling};
use crate::floors::epoll::ServerWait::Busy;
use crate::runner::bare::{EpollEcho, EpollSink};
use crate::runner::figure::Figure::{self, *};
use crate::runner::load_run::LoadRun;
use crate::runner::served::Idle;
use crate::runner::subject::Subject;

/// Measured once a round.
#[derive(Debug)]
pub struct Scenario {
    /// Short name, for `--only` and the live line.
    pub name: &'static str,
    pub(super) ours: &'static dyn Subject,
    /// The floor of the host, measured right beside it.
    pub(super) reference: Option<&'static dyn Subject>,
    pub(super) rows: &'static [Row],
}

/// A figure of both sides, with its name in the report.
type Row = (&'static str, Figure);

impl Scenario {
    const fn new(name: &'static str, ours: &'static dyn Subject, rows: &'static [Row]) -> Self {
        Self { name, ours, reference: None, rows }
    }

    const fn beside(self, reference: &'static dyn Subject) -> Self {
        Self { reference: Some(reference), ..self }
    }
}

/// Everything is measured often and for a short time.
const WARM_UP: &[&str] = &["--warmup", "200ms"];
/// Messages are put, taken and acknowledged, one a request.
const WORK: LoadRun = LoadRun { op: "put-take", load_flags: WARM_UP, ..LoadRun::ROUND_TRIP };
const BATCHES: LoadRun = LoadRun { batch: 256, pipeline: 8, connections: 4, ..WORK };
const SINGLY: LoadRun = LoadRun { pipeline: 64, connections: 50, ..WORK };
const TRIP: LoadRun = LoadRun { load_flags: WARM_UP, ..LoadRun::ROUND_TRIP };
/// Two shards share a CPU and never spin, so that the CPU time is work alone.
const HANDOFF: LoadRun =
    LoadRun { shards: 2, load_flags: &["--warmup", "200ms", "--route", "other"], ..BATCHES };

const RATE: Row = ("messages a second", MessagesPerSecond);
const CPU: Row = ("messages a second of server CPU", MessagesPerServerCpuSecond);
const TRIPS: &[Row] =
    &[("median", P50Ns), ("99th percentile", P99Ns), ("99.9th percentile", P999Ns)];
const START: &[Row] = &[("time", StartNs)];

/// Work of so many connections with one request each under way.
const fn connections(connections: u32) -> LoadRun {
    LoadRun { connections, ..WORK }
}

/// Work with payloads of so many bytes.
const fn payload(message_bytes: u32) -> LoadRun {
    LoadRun { message_bytes, pipeline: 8, connections: 8, ..WORK }
}

/// Everything, in the order of the report.
pub const SCENARIOS: &[Scenario] = &[
    Scenario::new("start, 1 shard", &Start(1), START).beside(&Spawn),
    Scenario::new("start, 2 shards", &Start(2), START).beside(&Spawn),
    Scenario::new("start, 4 shards", &Start(4), START).beside(&Spawn),
    Scenario::new("start, 8 shards", &Start(8), START).beside(&Spawn),
    Scenario::new("start, 16 shards", &Start(16), START).beside(&Spawn),
    Scenario::new("batches of 256", &BATCHES, &[RATE, CPU]).beside(&EpollSink),
    Scenario::new("batches of 16", &LoadRun { batch: 16, ..BATCHES }, &[RATE, CPU])
        .beside(&EpollSink),
    Scenario::new("one message a request", &SINGLY, &[RATE, CPU]).beside(&EpollSink),
    Scenario::new("round trip, polling client", &TRIP, TRIPS).beside(&EpollEcho(Busy, Polling)),
    Scenario::new("round trip, blocking client", &LoadRun { wait: "block", ..TRIP }, TRIPS)
        .beside(&EpollEcho(Busy, Blocking)),
    Scenario::new("10 connections", &connections(10), &[RATE]).beside(&EpollEcho(Busy, Polling)),
    Scenario::new("100 connections", &connections(100), &[RATE]).beside(&EpollEcho(Busy, Polling)),
    Scenario::new("1,000 connections", &connections(1_000), &[RATE])
        .beside(&EpollEcho(Busy, Polling)),
    Scenario::new("payloads of 1 KB", &payload(1_000), &[RATE, CPU]).beside(&EpollSink),
    Scenario::new("payloads of 10 KB", &payload(10_000), &[RATE, CPU]).beside(&EpollSink),
    Scenario::new("payloads of 60 KB", &payload(60_000), &[RATE, CPU]).beside(&EpollSink),
    Scenario::new("handoffs to another shard", &HANDOFF, &[CPU]).beside(&EpollSink),
    Scenario::new(
        "idle, 2 shards",
        &Idle(2),
        &[("share of a core", CpuPercent), ("memory", ResidentBytes)],
    ),
    Scenario::new(
        "memory",
        &Memory,
        &[("of a queue", BytesPerQueue), ("of a connection", BytesPerConnection)],
    ),
];
