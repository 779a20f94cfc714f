//! The table of `ringway-suite --overload`: the ways in which clients misbehave.

use ringway_measure::runner::figure::Figure::{ClosedNs, MessagesPerSecond, P99Ns};

use super::neighbours::{Alone, Beside};
use super::peers::{Play, greedy::*, silent::*, storm::*, web::*};
use crate::suite::{Row, Table};

const fn beside(label: &'static str, play: Play, counts: (usize, usize)) -> Beside {
    let serve_flags = &["--connections-max", "12000"];
    Beside { label, play, counts, starter: &[], serve_flags, is_found_out: false, evidence: None }
}

const fn row(beside: &'static Beside) -> Row {
    Row::ours(beside.label, beside).against(ALONE.label)
}

/// Limits under which 48 connections are left to a server; it turns the others away.
const FEW_DESCRIPTORS: &[&str] = &["prlimit", "--nofile=128:128"];
const SHORT_TIMEOUT: &[&str] = &["--connections-max", "12000", "--frame-timeout", "2s"];

/// Well-behaved clients alone, and beside a client that fills the memory of the server.
pub(crate) const ALONE: Row = Row::reference("no other client", &Alone);
pub(crate) const GROWING_QUEUE: Row = row(&FILLS_QUEUE);
const FILLS_QUEUE: Beside = beside("a queue that grows without end", fill_queue, (1, 1));

/// The latency and the throughput of well-behaved clients beside each kind of the others.
pub const OVERLOAD: Table = Table {
    name: "overload",
    head: "beside",
    columns: &[(P99Ns, "p99"), (MessagesPerSecond, "messages"), (ClosedNs, "until disconnected")],
    rows: ROWS,
};

const ROWS: &[Row] = &{
    let (mut rows, mut at) = ([ALONE; 1 + BESIDE.len()], 0);
    while at < BESIDE.len() {
        rows[1 + at] = row(&BESIDE[at]);
        at += 1;
    }
    rows
};

pub(super) const BESIDE: &[Beside] = &[
    beside("consumers that stop reading, ten new ones a second", stop_reading, (10, 2)),
    beside("producers that never read a reply", never_read, (4, 1)),
    Beside {
        serve_flags: &["--heartbeat", "1s"],
        is_found_out: true,
        ..beside("half-open peers that are owed an answer", vanish, (1_000, 20))
    },
    beside("connections that end in the middle of a frame", break_off, (10_000, 100)),
    Beside {
        serve_flags: SHORT_TIMEOUT,
        is_found_out: true,
        ..beside("writers of one byte a second each", write_bytes, (10_000, 100))
    },
    beside("idle connections", idle, (10_000, 100)),
    beside("a storm of connects", connect, (10_000, 100)),
    beside("a storm of connect-and-close", connect_and_close, (10_000, 100)),
    Beside {
        starter: FEW_DESCRIPTORS,
        ..beside("clients that take all descriptors", take_descriptors, (1_000, 200))
    },
    beside("a client that opens 4,096 streams, ten times a second", open_streams, (4_096, 100)),
    Beside {
        evidence: Some("receive_buffers_empty"),
        ..beside(
            "300 sockets that send 20 kB at once, ten times a second",
            send_together,
            (300, 300),
        )
    },
    beside("one socket that sends as fast as it can", flood, (1, 1)),
    FILLS_QUEUE,
    beside("100 consumers that wait on an empty queue", wait, (100, 10)),
    beside("a reader that takes and never acknowledges", never_acknowledge, (10_000, 1_000)),
    beside("requests over HTTP/2 that are taken back at once", reset_streams, (1, 1)),
    beside("headers of HTTP/2 without an end", never_end_headers, (1, 1)),
    beside("headers of HTTP/2 that are few bytes and much text", bomb_headers, (1, 1)),
    beside("frames of HTTP/2 without a byte", send_nothing, (1, 1)),
    beside("calls of gRPC whose deadlines are over at once", hurry_calls, (1, 1)),
    beside("calls of gRPC with messages that are refused", call_in_vain, (1, 1)),
    beside("readers over HTTP/2 without room for a message", have_no_room, (100, 10)),
];
