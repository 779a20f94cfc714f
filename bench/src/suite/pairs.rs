//! The same loads on two servers in turn: on both drivers, or on this build and an earlier one.

use std::path::PathBuf;
use std::sync::OnceLock;

use ringway_measure::driver::Driver;
use ringway_measure::runner::figure::{Failure, Figure, Figures};
use ringway_measure::runner::load_run::LoadRun;
use ringway_measure::runner::server::Server;
use ringway_measure::runner::subject::{Bench, Subject};

use super::server::Work::{self, InMemory, OnDisk};
use super::server::{self, BATCHES};
use super::tables::{LEASED, LEASED_SINGLY};
use super::{Row, Run, Table, failed, gateways, workers};
use Figure::{MessagesPerSecond, P50Ns, ServerCpuNsPerMessage};

/// The program with which [`BUILDS`] compares.
pub static BEFORE: OnceLock<PathBuf> = OnceLock::new();

/// A table with two rows for each load, the second of which is divided by the first.
macro_rules! pairs {
    ($name:literal, $first:tt, $second:tt, [$($further:tt)*]) => {
        pairs!($name, $first, $second;
            ("batches", InMemory(LEASED), MessagesPerSecond),
            ("single requests", InMemory(LEASED_SINGLY), MessagesPerSecond),
            ("durable batches", OnDisk(LoadRun { pipeline: 32, ..LEASED }), MessagesPerSecond),
            ("round trip", InMemory(LoadRun::ROUND_TRIP), P50Ns),
            $($further)*
        )
    };
    ($name:literal, ($first:literal, $one:expr), ($second:literal, $other:expr);
        $(($load:literal, $work:expr, $figure:expr),)*) => {
        Table {
            name: $name,
            head: $name,
            columns: &[(MessagesPerSecond, "result"), (ServerCpuNsPerMessage, "CPU time")],
            rows: &[$(
                Row::reference(concat!($load, ", ", $first), &On($one, $work)).showing($figure),
                Row::ours(concat!($load, ", ", $second), &On($other, $work))
                    .showing($figure)
                    .against(concat!($load, ", ", $first)),
            )*],
        }
    };
}

/// epoll against io_uring.
pub const DRIVERS: Table =
    pairs!("drivers", ("io_uring", Side::Driver("io_uring")), ("epoll", Side::Driver("epoll")), []);

/// This build against [`BEFORE`].
pub const BUILDS: Table = pairs!(
    "builds",
    ("before", Side::Before),
    ("now", Side::Now),
    [
        ("durable puts", OnDisk(BATCHES), MessagesPerSecond),
        ("durable round trip", OnDisk(LoadRun::ROUND_TRIP), P50Ns),
        ("HTTP", Run(gateways::http), MessagesPerSecond),
        ("TLS", Run(server::tls), MessagesPerSecond),
        ("a pool", Run(workers::python), MessagesPerSecond),
        ("workflow steps", Run(workers::workflow_steps), MessagesPerSecond),
    ]
);

#[derive(Debug)]
enum Side {
    Driver(&'static str),
    Before,
    Now,
}

#[derive(Debug)]
struct On(Side, Work);

impl Subject for On {
    fn measure(&self, bench: &Bench) -> Result<Figures, Failure> {
        let (mut bench, mut flags) = (bench.clone(), Vec::new());
        match self.0 {
            Side::Driver(name) => {
                static HAS_BOTH: OnceLock<Result<(), Failure>> = OnceLock::new();
                HAS_BOTH.get_or_init(|| has_both_drivers(&bench)).clone()?;
                flags.extend(["--driver", name]);
            }
            Side::Before => {
                bench.program = BEFORE.get().ok_or_else(|| failed("it needs --before"))?.clone();
            }
            Side::Now => {}
        }
        self.1.measure_with(&bench, &flags)
    }
}

/// Succeeds if a server that may choose its driver takes io_uring.
fn has_both_drivers(bench: &Bench) -> Result<(), Failure> {
    let flags = ["--shards", "1"];
    let server = Server::start_under(&["env", "RINGWAY_DRIVER=auto"], &bench.program, &flags)?;
    match Driver::of_server(&server) {
        driver if driver.name == "io_uring" => Ok(()),
        driver => Err(Failure::NotInstalled(format!(
            "left out, because it needs io_uring, and the driver here is {driver}"
        ))),
    }
}
