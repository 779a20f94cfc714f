//! HTTP and gRPC beside the same services on Tokio: the targets are ratios of one run.
//!
//! Where the server's CPU time is the figure, ours sleeps as soon as it has nothing to do, so that
//! it is work alone; where the time of one call is, it spins as it does by default.

use super::{MILLION, PIPELINED};
use crate::suite::gateways::{Ask, GatewayRun, Side};
use ringway_measure::runner::figure::Figure::*;
use ringway_measure::runner::load_run::LoadRun;
use ringway_measure::runner::scenario::{Row, Scenario, row, stated};
use ringway_measure::runner::target::Target::*;

/// The latency that the systems had to keep which this replaces.
const P99_NS_MAX: f64 = 10.0 * MILLION;

/// One load of both.
const fn gateway(
    name: &'static str,
    [ours, peer]: &'static [GatewayRun; 2],
    rows: &'static [Row],
) -> Scenario {
    Scenario::new(name, ours, rows).beside(peer)
}

/// Both sides of it.
const fn both(ask: Ask, connections: usize, pipeline: usize) -> [GatewayRun; 2] {
    let ours = GatewayRun { side: Side::Ours, ask, connections, pipeline, spin: "0us" };
    [ours, GatewayRun { side: Side::Peer, ..ours }]
}

const fn cpu(what: &'static str) -> Row {
    row(what, ServerCpuNsPerMessage, TimesAtMost(0.8))
}

const fn p99() -> Row {
    row("the same: p99", P99Ns, AtMost(P99_NS_MAX))
}

/// A constant answer of ours, beside the puts of the peer.
const fn constant(ask: Ask) -> [GatewayRun; 2] {
    let [ours, peer] = both(ask, 64, 1);
    [GatewayRun { side: Side::Constant, ..ours }, peer]
}

const CONSTANT: &[Row] =
    &[stated("the same for /healthz, which uses no queue", MessagesPerServerCpuSecond)];
const ONE: GatewayRun = GatewayRun { spin: "50us", ..both(Ask::Ingest(100), 1, 1)[0] };
const MEGABYTE: [GatewayRun; 2] = both(Ask::Ingest(1_000_000), 4, 1);

/// What is measured of the gateways.
pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario::new(
        "gRPC, one at a time",
        &ONE,
        &[
            row(
                "gRPC: Ingest of 100 B, one at a time, polling client: p50",
                P50Ns,
                TimesAtMost(0.5),
            ),
            stated("the same: p99", P99Ns),
        ],
    )
    .beside(&GatewayRun { side: Side::Peer, ..ONE }),
    Scenario::new(
        "gRPC, one at a time, bare",
        &GatewayRun { side: Side::Bare, ..ONE },
        &[stated("the same for a bare handler of hyper that never sleeps", P50Ns)],
    )
    .beside(&GatewayRun { side: Side::Peer, ..ONE }),
    gateway(
        "gRPC, 4 connections",
        &both(Ask::Ingest(100), 4, 64),
        &[
            cpu("gRPC: Ingest of 100 B, 4 connections x 64: server CPU a call"),
            stated("the same: calls", MessagesPerSecond),
            p99(),
        ],
    ),
    gateway(
        "gRPC, 1,000 streams",
        &both(Ask::Ingest(100), 1, 1_000),
        &[
            cpu("gRPC: Ingest of 100 B, 1,000 streams on one connection: server CPU a call"),
            stated("the same: calls", MessagesPerSecond),
            p99(),
        ],
    ),
    gateway(
        "gRPC, 10 KB",
        &both(Ask::Ingest(10_000), 4, 16),
        &[
            cpu("gRPC: Ingest of 10 KB, 4 connections x 16: server CPU a call"),
            stated("the same: bytes", BytesPerSecond),
        ],
    ),
    gateway(
        "gRPC, 1 MB",
        &MEGABYTE,
        &[
            cpu("gRPC: Ingest of 1 MB, 4 connections: server CPU a call"),
            row("the same: bytes", BytesPerSecond, AtLeast(2_250.0 * MILLION)),
        ],
    ),
    Scenario::new(
        "gRPC, 1 MB, bare",
        &GatewayRun { side: Side::Bare, ..MEGABYTE[0] },
        &[
            stated("the same for a bare handler of hyper: CPU a call", ServerCpuNsPerMessage),
            stated("the same: bytes", BytesPerSecond),
        ],
    )
    .beside(&MEGABYTE[1]),
    gateway(
        "gRPC, stream",
        &both(Ask::IngestStream(1), 4, 1),
        &[
            row(
                "gRPC: IngestStream, one message of 100 B a frame",
                MessagesPerSecond,
                TimesAtLeast(1.5),
            ),
            stated("the same: server CPU a message", ServerCpuNsPerMessage),
        ],
    ),
    gateway(
        "gRPC, stream of batches",
        &both(Ask::IngestStream(256), 4, 1),
        &[
            row(
                "gRPC: IngestStream, 256 messages of 100 B a frame",
                MessagesPerSecond,
                AtLeast(5.0 * MILLION),
            ),
            stated("the same: server CPU a message", ServerCpuNsPerMessage),
        ],
    ),
    gateway(
        "HTTP/1.1 puts",
        &both(Ask::Http1, 64, 1),
        &[
            row(
                "HTTP/1.1: puts of 100 B, 64 connections, a second of server CPU",
                MessagesPerServerCpuSecond,
                TimesAtLeast(1.1),
            ),
            stated("the same: puts", MessagesPerSecond),
        ],
    ),
    gateway("HTTP/1.1 constant", &constant(Ask::Http1), CONSTANT),
    gateway(
        "HTTP/2 puts",
        &both(Ask::Http2, 64, 1),
        &[
            row(
                "HTTP/2: puts of 100 B, 64 connections, a second of server CPU",
                MessagesPerServerCpuSecond,
                TimesAtLeast(1.1),
            ),
            stated("the same: puts", MessagesPerSecond),
        ],
    ),
    gateway("HTTP/2 constant", &constant(Ask::Http2), CONSTANT),
    Scenario::new(
        "gateway, idle",
        &PIPELINED,
        &[row(
            "native puts, one a request, with an idle gateway against none: server CPU a message",
            ServerCpuNsPerMessage,
            TimesAtMost(1.02),
        )],
    )
    .beside(&LoadRun { serve_flags: &["--http=false"], ..PIPELINED }),
];
