//! The client that programs use, beside bare sockets that carry the same bytes.

use crate::suite::clients::{
    ClientRun, bare_sockets, bodies, callers, echo, overhead, receive, recovery, send, streams,
};
use crate::suite::floors::keeper;
use crate::suite::subjects::Part;
use ringway_measure::floors::ClientWait::Blocking;
use ringway_measure::floors::ClientWait::Polling;
use ringway_measure::floors::epoll::{self, ServerWait::Busy};
use ringway_measure::runner::bare::{EpollEcho, EpollSink, of_latency};
use ringway_measure::runner::figure::Figure::*;
use ringway_measure::runner::scenario::{Scenario, row, stated};
use ringway_measure::runner::target::Target::*;

/// A megabyte, as the systems that this replaces were measured with.
const MEGABYTE: usize = 1_000_000;

/// Messages of 200 KB in chunks.
const BODIES: ClientRun =
    ClientRun("bodies", |bench, address| bodies::put(bench, address, 200_000));
/// What more callers stand beside.
const TEN_CALLERS: ClientRun =
    ClientRun("10 threads", |bench, address| callers(bench, address, 10));

/// What is measured of the client.
pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario::new(
        "client, echo",
        &ClientRun("echo", |bench, address| echo(bench, address, 100)),
        &[
            row("client: 100 B there and back, one thread: p50", P50Ns, TimesAtMost(1.1)),
            row("the same: allocations of a put", AllocationsPerOperation, AtMost(0.0)),
            row("the same: allocated", AllocatedBytesPerOperation, AtMost(0.0)),
        ],
    )
    .beside(&EpollEcho(Busy, Blocking)),
    Scenario::new(
        "client, send",
        &ClientRun("send", send),
        &[row(
            "client: 100 B messages sent singly, gathered on their way: a message",
            NsPerMessage,
            AtMost(250.0),
        )],
    ),
    Scenario::new(
        "client, receive",
        &ClientRun("receive", receive),
        &[row(
            "client: 100 B messages pushed and acknowledged: a message",
            NsPerMessage,
            AtMost(250.0),
        )],
    ),
    Scenario::new(
        "client, large echo",
        &ClientRun("large echo", |bench, address| echo(bench, address, MEGABYTE)),
        &[row("client: 1 MB there and back: p50", P50Ns, TimesAtMost(1.15))],
    )
    .beside(&Part::new("busy epoll echo of 1000000 B", |bench| {
        Ok(of_latency(epoll::echo(bench.cpus, Busy, Polling, MEGABYTE, bench.duration)?))
    })),
    Scenario::new(
        "client, streams",
        &ClientRun("streams", |bench, address| streams(bench, address, 1_000)),
        &[row(
            "client: 1,000 tasks echo 100 B over one socket, against 1,000 sockets",
            MessagesPerSecond,
            TimesAtLeast(1.5),
        )],
    )
    .beside(&Part::new("busy epoll echo, 1000 sockets", |bench| bare_sockets(bench, 1_000))),
    Scenario::new(
        "client, callers",
        &ClientRun("callers", |bench, address| callers(bench, address, 50)),
        &[
            row(
                "client: 50 threads echo 100 B over one socket, against 10",
                MessagesPerSecond,
                TimesAtLeast(1.0),
            ),
            stated("the same: a round trip's share of the time", NsPerMessage),
        ],
    )
    .beside(&TEN_CALLERS),
    Scenario::new(
        "client, many callers",
        &ClientRun("many callers", |bench, address| callers(bench, address, 100)),
        &[row("client: 100 threads, against 10", MessagesPerSecond, TimesAtLeast(1.0))],
    )
    .beside(&TEN_CALLERS),
    Scenario::new(
        "client, bodies",
        &BODIES,
        &[row("client: messages of 200 KB in chunks", BytesPerSecond, TimesAtLeast(0.85))],
    )
    .beside(&EpollSink),
    Scenario::new(
        "client, bodies kept",
        &BODIES,
        &[row(
            "the same, against a server that does no more than keep and answer",
            BytesPerSecond,
            TimesAtLeast(0.85),
        )],
    )
    .beside(&Part::new("bare server that keeps and answers", keeper::keep_bodies)),
    Scenario::new(
        "client, beside a body",
        &ClientRun("beside a body", bodies::beside),
        &[
            row(
                "client: 100 B there and back beside 1 GiB on the same socket: p99",
                P99Ns,
                TimesAtMost(5.0),
            ),
            stated("the same: p50", P50Ns),
        ],
    )
    .beside(&ClientRun("without the body", bodies::alone)),
    Scenario::new(
        "client, return",
        &Part::new("return", |bench| recovery::measure(bench, 100)),
        &[row(
            "client: from the port being back to the answer for the last of 100 clients",
            MaxNs,
            AtMost(1e9),
        )],
    ),
    Scenario::new(
        "client, hand-out",
        &ClientRun("hand-out", overhead::hand_out),
        &[row("client: handing out a connection that stands", NsPerMessage, AtMost(100.0))],
    ),
    Scenario::new(
        "client, observer",
        &ClientRun("observer", overhead::observed),
        &[
            stated("client: what an observer adds to a call, CPU time", NsPerMessage),
            stated("the same: allocations of a call", AllocationsPerOperation),
        ],
    ),
    Scenario::new(
        "client, task",
        &ClientRun("task", overhead::task),
        &[
            row("client: allocations of a put by a task", AllocationsPerOperation, AtMost(1.0)),
            stated("the same: allocated", AllocatedBytesPerOperation),
        ],
    ),
];
