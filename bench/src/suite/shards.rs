//! What a message costs with 1 to 12 shards, on a host that has no CPU for each of them.
//!
//! All shards share the server's CPU and do not spin, and each has the same load at every count. So
//! the figures show work that grows with the number of shards. They cannot show the cost of cache
//! lines that move between cores: `ringway tune` measures that. The CPU time also grows
//! because the shards share the caches of one core, but the number of instructions does not.

use std::fs;
use std::process::Command;
use std::time::Duration;

use ringway_measure::driver::Driver;
use ringway_measure::load::settings::WaitMode;
use ringway_measure::load::{Report, Settings};
use ringway_measure::runner::figure::{Failure, Figure, Figures};
use ringway_measure::runner::load_run::{figures, run_long_enough};
use ringway_measure::runner::server::{Folder, Server};
use ringway_measure::runner::subject::{Bench, Subject};

use super::server::{NO_SPIN, PAYLOAD, connect, wait_for_log_files};
use super::{Row, Table, failed, markdown_head};
use crate::instructions::{CACHEGRIND, counted};

/// Connections for each shard. Each has 64 requests of one message in flight.
const CONNECTIONS: usize = 4;
/// Queues that a connection uses in turn. If it does not know the shards, it reaches all of them.
const QUEUES: usize = 12;
/// The version of Valgrind that is known to run the server. Under 3.19 it does not begin to serve.
const VALGRIND_MIN: [u32; 2] = [3, 27];

/// Defines the rows of the table and the cases of [`instructions`] from one list.
macro_rules! cases {
    ($(($label:literal, $is_stored:literal, $is_direct:literal)),*) => {
        const CASES: &[(&str, bool, bool)] = &[$(($label, $is_stored, $is_direct)),*];
        const COUNTS: [usize; 5] = [1, 2, 4, 8, 12];
        const ROWS: &[Row] = &[$(
            cell($label, "1", &Case { shards: 1, is_stored: $is_stored, is_direct: $is_direct }),
            cell($label, "2", &Case { shards: 2, is_stored: $is_stored, is_direct: $is_direct }),
            cell($label, "4", &Case { shards: 4, is_stored: $is_stored, is_direct: $is_direct }),
            cell($label, "8", &Case { shards: 8, is_stored: $is_stored, is_direct: $is_direct }),
            cell($label, "12", &Case { shards: 12, is_stored: $is_stored, is_direct: $is_direct }),
        )*];
    };
}

cases![
    ("memory, direct", false, true),
    ("memory, forwarded", false, false),
    ("synced, direct", true, true),
    ("synced, forwarded", true, false)
];

/// The CPU time of a message, and the busiest shard's part of the CPU time of all shards.
pub(super) const SHARDS: Table = Table {
    name: "shards",
    head: "shards",
    columns: &[(Figure::ServerCpuNsPerMessage, "CPU time"), (Figure::CpuPercent, "busiest shard")],
    rows: ROWS,
};

/// Each shard with a data directory first writes two log files, so these cases run only once.
const fn cell(label: &'static str, column: &'static str, case: &'static Case) -> Row {
    let rounds_max = if case.is_stored { 1 } else { 3 };
    Row { column: Some(column), rounds_max, ..Row::ours(label, case) }
}

/// A server whose messages are put, taken and acknowledged one by one.
#[derive(Clone, Copy, Debug)]
struct Case {
    shards: usize,
    /// Whether the server has a data directory.
    is_stored: bool,
    /// Whether clients connect to the shard that runs their queues.
    is_direct: bool,
}

impl Subject for Case {
    fn measure(&self, bench: &Bench) -> Result<Figures, Failure> {
        let (case, folder) = (self.sized_for(bench), Folder::on_disk(bench)?);
        let server = case.start(bench, &folder, &[])?;
        if case.is_stored {
            wait_for_log_files(bench, &server)?;
        }
        let duration = if case.is_stored { bench.duration * 2 / 3 } else { bench.duration / 3 };
        let report = case.load(bench, &server, duration)?;
        let share = largest_share(report.by_shard.iter().map(|shard| shard.cpu_ns));
        Ok(figures(&report).map_err(failed)?.with(Figure::CpuPercent, Some(100.0 * share)))
    }
}

impl Case {
    /// A quick run has at most two shards.
    fn sized_for(self, bench: &Bench) -> Self {
        Self { shards: if bench.is_quick { self.shards.min(2) } else { self.shards }, ..self }
    }

    /// Starts the server on one CPU, under the command `tool` if there is one.
    fn start(self, bench: &Bench, folder: &Folder, tool: &[&str]) -> Result<Server, Failure> {
        let (shards, cpu) = (self.shards.to_string(), bench.cpus.server.to_string());
        let data = folder.data().display().to_string();
        let mut flags = [&["--shards", &shards], NO_SPIN].concat();
        if self.is_stored {
            flags.extend(["--data", &data]);
        }
        let starter = [&["taskset", "--cpu-list", &cpu], tool].concat();
        Server::start_under(&starter, &bench.program, &flags)
    }

    fn load(self, bench: &Bench, server: &Server, duration: Duration) -> Result<Report, Failure> {
        run_long_enough(Settings {
            address: server.address().to_owned(),
            server_processes: vec![server.id()],
            connections: CONNECTIONS * self.shards,
            queues: QUEUES * CONNECTIONS * self.shards,
            // The default contains the process id, which would choose other partitions each time.
            queue_prefix: "jobs-".to_owned(),
            keep: true,
            shard_aware: self.is_direct,
            cpus: vec![bench.cpus.client],
            wait: if self.is_stored { WaitMode::Block } else { WaitMode::Poll },
            warmup: duration / 3,
            duration,
            ..Settings::default()
        })
    }

    /// Returns the instructions of a message. The difference of two runs leaves out the start and
    /// the end of the server.
    fn instructions(self, bench: &Bench) -> Result<f64, Failure> {
        let short = self.count(bench, bench.duration / 2)?;
        let long = self.count(bench, bench.duration * 2)?;
        // A message needs three requests.
        Ok(3.0 * (long.0 - short.0) / (long.1 - short.1))
    }

    /// Returns the instructions and the requests of the whole life of a server.
    fn count(self, bench: &Bench, duration: Duration) -> Result<(f64, f64), Failure> {
        let folder = Folder::on_disk(bench)?;
        let log = format!("--log-file={}", folder.log().display());
        let tool = [&["valgrind", "--fair-sched=yes", &log][..], &CACHEGRIND].concat();
        let mut server = self.start(bench, &folder, &tool)?;
        figures(&self.load(bench, &server, duration)?).map_err(failed)?;
        let stats = connect(&server)?.stat_plane().map_err(failed)?;
        let requests: u64 = (0..self.shards).map(|shard| stats.get(shard, "requests")).sum();
        // Valgrind prints nothing after SIGKILL.
        Command::new("sh").args(["-c", &format!("kill {}", server.id())]).status()?;
        server.child.wait()?;
        let instructions = counted(&fs::read_to_string(folder.log())?)
            .ok_or_else(|| failed(format!("valgrind counted nothing: {}", folder.told())))?;
        Ok((instructions as f64, requests as f64))
    }
}

/// Counts the instructions of a message in all threads of the server, without those of the kernel.
/// Calls `show` with each line of a table in Markdown.
///
/// # Errors
/// When Valgrind is missing or too old, or a request was refused.
pub fn instructions(bench: &Bench, show: impl Fn(&str)) -> Result<(), Failure> {
    let version = Command::new("valgrind").arg("--version").output().map(|it| it.stdout);
    let version = String::from_utf8(version.unwrap_or_default()).unwrap_or_default();
    if version.split(['-', '.']).filter_map(|part| part.parse::<u32>().ok()).lt(VALGRIND_MIN) {
        let [major, minor] = VALGRIND_MIN;
        return Err(Failure::NotInstalled(format!(
            "this needs Valgrind {major}.{minor} or later: \
             micromamba install -c conda-forge valgrind"
        )));
    }
    // Valgrind decides which system calls work, and so which driver the server chooses.
    let case = Case { shards: 1, is_stored: false, is_direct: true };
    let tool = ["valgrind", "--fair-sched=yes", "--tool=none"];
    let driver = Driver::of_server(&case.start(bench, &Folder::new()?, &tool)?);
    show(&format!("driver: {driver}\n"));
    let heads = ROWS[..COUNTS.len()].iter().filter_map(|row| row.column);
    show(markdown_head(SHARDS.head, heads).trim_end());
    for &(label, is_stored, is_direct) in CASES {
        let mut line = format!("| {label} |");
        for shards in COUNTS {
            let case = Case { shards, is_stored, is_direct }.sized_for(bench);
            line += &format!(" {:.0} |", case.instructions(bench)?);
        }
        show(&line);
    }
    Ok(())
}

/// Puts a message into each of 2,400 stored queues. Returns the messages of the mean shard against
/// those of the busiest. `ringway load` cannot show this: it chooses names that spread evenly.
pub(super) fn balance(bench: &Bench, shards: usize) -> Result<Figures, Failure> {
    let case = Case { shards, is_stored: true, is_direct: true }.sized_for(bench);
    let folder = Folder::on_disk(bench)?;
    let server = case.start(bench, &folder, &[])?;
    let client = connect(&server)?;
    for number in 0..if bench.is_quick { 24 } else { 2_400 } {
        let queue = client.declare(&format!("jobs-{number}"), None).map_err(failed)?;
        client.put(queue, &[PAYLOAD]).map_err(failed)?;
    }
    let stats = client.stat_plane().map_err(failed)?;
    let share = largest_share((0..case.shards).map(|shard| stats.get(shard, "puts")));
    Ok(Figures::from([(Figure::Ratio, 1.0 / (share * case.shards as f64))]))
}

/// Returns the largest value as a share of the sum.
fn largest_share(values: impl Iterator<Item = u64> + Clone) -> f64 {
    values.clone().max().unwrap_or(0) as f64 / values.sum::<u64>().max(1) as f64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suite::Results;

    #[test]
    fn the_cases_are_cells_of_one_table() {
        let round = |ns, by_shard: &[u64]| {
            let percent = 100.0 * largest_share(by_shard.iter().copied());
            vec![[(Figure::ServerCpuNsPerMessage, ns), (Figure::CpuPercent, percent)].into()]
        };
        let mut results = Results::default();
        assert_eq!(results.markdown(&SHARDS), "");
        results.0.insert("shards: synced, direct, 1".into(), round(500.0, &[7]));
        results.0.insert("shards: synced, direct, 4".into(), round(600.0, &[1, 4, 2, 3]));
        let wanted = "| shards | 1 | 2 | 4 | 8 | 12 |\n|---|---|---|---|---|---|\n\
            | synced, direct | 500 ns (100%) |  | 600 ns (40%) |  |  |\n";
        assert_eq!(results.markdown(&SHARDS), wanted);
    }
}
