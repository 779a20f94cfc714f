//! Rows of queues, shards and workers.

use std::cmp::Ordering;
use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use ringway_operator::attention::Cause;
use ringway_pool::report::{PoolReport, WorkerReport};

use super::reading::{Figures, Reading};
use crate::output::one_line;

/// What is shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum View {
    Queues,
    Shards,
    Workers,
    Workflows,
    Attention,
}

impl View {
    pub const ALL: [View; 5] =
        [View::Queues, View::Shards, View::Workers, View::Workflows, View::Attention];

    pub fn name(self) -> &'static str {
        match self {
            View::Queues => "Queues",
            View::Shards => "Shards",
            View::Workers => "Workers",
            View::Workflows => "Stuck workflows",
            View::Attention => "Attention",
        }
    }
}

/// A value with its unit.
#[derive(Clone, PartialEq, Debug)]
pub enum Cell {
    Text(String),
    Count(f64),
    Seconds(f64),
    Bytes(u64),
    Share(f64),
}

impl Cell {
    pub fn compare(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Cell::Text(one), Cell::Text(other)) => one.cmp(other),
            _ => self.number().total_cmp(&other.number()),
        }
    }

    fn number(&self) -> f64 {
        match self {
            Cell::Text(_) => 0.0,
            Cell::Count(number) | Cell::Seconds(number) | Cell::Share(number) => *number,
            Cell::Bytes(bytes) => *bytes as f64,
        }
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cell::Text(text) => out.write_str(&crate::terminal::line(text)),
            Cell::Count(number) => match number {
                1e9.. => write!(out, "{:.1}G", number / 1e9),
                1e6.. => write!(out, "{:.1}M", number / 1e6),
                1e4.. => write!(out, "{:.1}K", number / 1e3),
                number if number.fract() > 0.0 && *number < 100.0 => write!(out, "{number:.1}"),
                number => write!(out, "{number:.0}"),
            },
            Cell::Seconds(seconds) => match seconds {
                172_800.0.. => write!(out, "{:.0}d", seconds / 86_400.0),
                7_200.0.. => write!(out, "{:.0}h", seconds / 3_600.0),
                120.0.. => write!(out, "{:.0}min", seconds / 60.0),
                1.0.. => write!(out, "{seconds:.1}s"),
                1e-3.. => write!(out, "{:.1}ms", seconds * 1e3),
                0.0 => write!(out, "-"),
                _ => write!(out, "{:.0}us", seconds * 1e6),
            },
            Cell::Bytes(bytes) => match *bytes as f64 {
                gibibytes @ 1_073_741_824.0.. => {
                    write!(out, "{:.1}GiB", gibibytes / f64::from(1 << 30))
                }
                mebibytes => write!(out, "{:.1}MiB", mebibytes / f64::from(1 << 20)),
            },
            Cell::Share(share) => write!(out, "{:.0}%", share * 100.0),
        }
    }
}

/// Rows with as many cells as there are headings.
pub struct Table {
    pub headings: &'static [&'static str],
    pub rows: Vec<Vec<Cell>>,
}

/// The figures of a queue or a shard, and how much they have grown.
struct Subject<'a> {
    figures: &'a Figures,
    before: Option<&'a Figures>,
    /// The time between the two readings.
    seconds: f64,
}

impl Subject<'_> {
    fn get(&self, name: &str) -> f64 {
        self.figures.get(name) as f64
    }

    fn rate(&self, name: &str) -> f64 {
        let grown = |before: &Figures| self.figures.get(name).saturating_sub(before.get(name));
        self.before.map_or(0, grown) as f64 / self.seconds
    }
}

impl Table {
    /// Makes the rows of a view, with rates since an earlier reading.
    pub fn of(view: View, now: &Reading, before: Option<&Reading>) -> Self {
        let seconds = before.map_or(1.0, |before| now.seconds_since(before));
        match view {
            View::Queues => {
                let rows = now.queues.iter().map(|(name, figures)| {
                    let before = before.and_then(|before| before.queues.get(name));
                    queue(
                        name,
                        &Subject { figures, before, seconds },
                        now.causes.get(name).copied(),
                    )
                });
                let headings =
                    &["queue", "ready", "leased", "later", "oldest", "put/s", "done/s", "state"];
                let mut rows = Vec::from_iter(rows);
                rows.sort_by_key(|row| urgency(now, row));
                Self { headings, rows }
            }
            View::Shards => {
                let rows = now.shards.iter().enumerate().map(|(number, figures)| {
                    let before = before.and_then(|before| before.shards.get(number));
                    shard(number, &Subject { figures, before, seconds })
                });
                let headings =
                    &["shard", "busy", "taken", "requests/s", "put/s", "p50", "p99", "clients"];
                Self { headings, rows: rows.collect() }
            }
            View::Workers => {
                let rows = now
                    .pools
                    .iter()
                    .flat_map(|pool| pool.workers.iter().map(|worker| self::worker(pool, worker)));
                let headings = &[
                    "queue", "process", "state", "job for", "jobs", "errors", "restarts", "memory",
                ];
                Self { headings, rows: rows.collect() }
            }
            View::Attention => {
                let rows = now.status.entries.iter().map(|entry| {
                    let age = Cell::Seconds(wall_ms().saturating_sub(entry.since_ms) as f64 / 1e3);
                    vec![Cell::Text(format!("{}: {}", entry.severity.name(), entry.text)), age]
                });
                Self {
                    headings: &["entry (`ringway status` has the remedies)", "age"],
                    rows: rows.collect(),
                }
            }
            View::Workflows => {
                let rows = now.stuck.iter().map(|instance| {
                    let age_ms = wall_ms().saturating_sub(instance.started_ms);
                    let why = instance.stuck.as_deref().unwrap_or_default();
                    vec![
                        Cell::Text(one_line(instance.id.as_bytes())),
                        Cell::Text(instance.workflow.clone()),
                        Cell::Text(one_line(why.as_bytes())),
                        Cell::Seconds(age_ms as f64 / 1e3),
                    ]
                });
                Self { headings: &["instance", "workflow", "reason", "age"], rows: rows.collect() }
            }
        }
    }

    /// Returns how many of the first columns are texts.
    pub fn texts(&self) -> usize {
        let is_text = |cell: &&Cell| matches!(cell, Cell::Text(_));
        self.rows.first().map_or(1, |row| row.iter().take_while(is_text).count())
    }
}

/// Returns a key that puts the row of a queue first if it needs attention.
pub fn urgency(now: &Reading, row: &[Cell]) -> (bool, Option<Cause>) {
    let cause = now.causes.get(&row[0].to_string()).copied();
    (cause.is_none(), cause)
}

fn wall_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

fn queue(name: &str, queue: &Subject<'_>, cause: Option<Cause>) -> Vec<Cell> {
    let limit = if queue.get("limited") > 0.0 { "limited" } else { "" };
    vec![
        Cell::Text(name.to_owned()),
        Cell::Count(queue.get("ready")),
        Cell::Count(queue.get("leased")),
        Cell::Count(queue.get("delayed") + queue.get("scheduled") + queue.get("blocked")),
        Cell::Seconds(queue.get("oldest_age_ms") / 1e3),
        Cell::Count(queue.rate("puts")),
        Cell::Count(queue.rate("acks")),
        Cell::Text(cause.map_or(limit, Cause::label).to_owned()),
    ]
}

fn shard(number: usize, shard: &Subject<'_>) -> Vec<Cell> {
    let requests = shard.rate("requests");
    // The last percentiles are old if there were no requests since.
    let time = |name| if requests > 0.0 { shard.get(name) / 1e9 } else { 0.0 };
    vec![
        Cell::Text(number.to_string()),
        Cell::Share(shard.rate("busy_ns") / 1e9),
        Cell::Share(shard.rate("kept_off_ns") / 1e9),
        Cell::Count(requests),
        Cell::Count(shard.rate("puts")),
        Cell::Seconds(time("request_p50_ns")),
        Cell::Seconds(time("request_p99_ns")),
        Cell::Count(shard.get("connections")),
    ]
}

fn worker(pool: &PoolReport, worker: &WorkerReport) -> Vec<Cell> {
    vec![
        Cell::Text(one_line(pool.queue.as_bytes())),
        Cell::Text(format!("{}:{}", one_line(pool.host.as_bytes()), worker.pid)),
        Cell::Text(one_line(worker.state.as_bytes())),
        Cell::Seconds(worker.busy_ms.unwrap_or_default() as f64 / 1e3),
        Cell::Count(worker.jobs as f64),
        Cell::Count(worker.errors as f64),
        Cell::Count(worker.restarts as f64),
        Cell::Bytes(worker.memory_bytes),
    ]
}
