//! Redis and Valkey under their own benchmark tools, as a check of the suite's load.

use ringway_measure::runner::figure::{Failure, Figure, Figures};
use ringway_measure::runner::subject::{Bench, Subject};

use super::System;
use super::host::{Safety, find, pinned};
use crate::suite::{failed, under_load};

/// Requests of a run, which then takes a few seconds.
const REQUESTS: u64 = 1_500_000;

/// `redis-benchmark -t lpush -d 100 -c 50 -P 64`, or the same tool of Valkey.
#[derive(Debug)]
pub(in crate::suite) struct OwnTool(pub System);

impl Subject for OwnTool {
    fn measure(&self, bench: &Bench) -> Result<Figures, Failure> {
        let tool = match self.0 {
            System::ValkeyLists => find("valkey-benchmark", super::host::VALKEY.install)?,
            _ => find("redis-benchmark", "apt-get install redis-tools")?,
        };
        let requests = if bench.is_quick { 6_400 } else { REQUESTS };
        self.0.with_server(bench, Safety::Memory, &[], |port, processes| {
            let mut command = pinned(bench.cpus.client, &tool);
            command.args(["-t", "lpush", "-d", "100", "-c", "50", "-P", "64", "--csv"]);
            command.args(["-h", "127.0.0.1", "-p", &port.to_string(), "-n", &requests.to_string()]);
            let mut printed = Vec::new();
            let figures = under_load(processes, || {
                printed = command.output()?.stdout;
                Ok(requests)
            })?;
            let printed = String::from_utf8_lossy(&printed);
            let rate =
                rate_in(&printed).ok_or_else(|| failed(format!("no rate in {printed:?}")))?;
            Ok(figures.with(Figure::MessagesPerSecond, Some(rate)))
        })
    }
}

/// Reads the line `"LPUSH","568181.81",...`.
fn rate_in(printed: &str) -> Option<f64> {
    printed.split_once("\"LPUSH\",\"")?.1.split('"').next()?.parse().ok()
}
