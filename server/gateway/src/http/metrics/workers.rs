//! The figures of worker pools, which `ringway work` reports every second into a queue.

use super::durations::describe;
use super::{add, in_time};
use crate::queues::{Queues, Refused};
use ringway_operator::Server;
use ringway_protocol::limits::BROWSE_MESSAGES_MAX;
use ringway_protocol::name::REPORTS;
use ringway_protocol::reply::BrowsePage;
use ringway_protocol::request::{Browse, MessageState};
use ringway_protocol::{GroupId, QueueId};
use serde::Deserialize;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Pages of reports that are read. Pools may add reports as fast as they are read.
const PAGES_MAX: usize = 64;

/// What is needed of the report of a pool.
#[derive(Deserialize)]
pub struct Pool {
    queue: String,
    host: String,
    pid: u32,
    waiting: u64,
    /// The number of the first worker. A large pool reports its workers in several parts.
    #[serde(default)]
    first: usize,
    workers: Vec<Worker>,
}

#[derive(Deserialize, serde::Serialize)]
struct Worker {
    pid: Option<u32>,
    job: Option<String>,
    busy_ms: Option<u64>,
    state: String,
    /// Jobs that it has answered. Earlier pools do not say how many of them are done.
    jobs: u64,
    done: Option<u64>,
    errors: u64,
    restarts: u64,
    memory_bytes: u64,
}

/// A metric, what it means, and its value for a pool.
type Row = (&'static str, &'static str, fn(&Pool) -> u64);

const ROWS: &[Row] = &[
    ("ringway_pool_workers", "Workers of a pool.", |pool| pool.workers.len() as u64),
    ("ringway_pool_workers_busy", "Workers that have a job.", |pool| {
        pool.workers.iter().filter(|worker| worker.state == "busy").count() as u64
    }),
    ("ringway_pool_workers_running", "Workers that have started and take jobs.", |pool| {
        pool.sum(|worker| (!["starting", "pausing"].contains(&&*worker.state)).into())
    }),
    ("ringway_pool_waiting", "Jobs that wait in the pool for a worker.", |pool| pool.waiting),
    ("ringway_pool_jobs_total", "Jobs done.", |pool| {
        pool.sum(|worker| worker.done.unwrap_or(worker.jobs))
    }),
    ("ringway_pool_errors_total", "Jobs that failed.", |pool| pool.sum(|worker| worker.errors)),
    ("ringway_pool_restarts_total", "Workers that were replaced after a failure.", |pool| {
        pool.sum(|worker| worker.restarts)
    }),
    ("ringway_pool_memory_bytes", "Memory of the workers.", |pool| {
        pool.sum(|worker| worker.memory_bytes)
    }),
];

impl Pool {
    fn sum(&self, figure: fn(&Worker) -> u64) -> u64 {
        self.workers.iter().map(figure).sum()
    }
}

/// Appends the figures of the pools whose queues the user may see.
pub async fn write(text: &mut String, queues: &Queues) -> Result<(), Refused> {
    write_all(text, &read(queues).await?);
    Ok(())
}

pub async fn read(queues: &Queues) -> Result<Vec<Pool>, Refused> {
    // The queue of the reports does not exist before the first pool has reported. Opening it does
    // not create it, and spares a search among all queues.
    let latest = queues.on(REPORTS, async |queue| latest(queues, queue).await);
    in_time(queues, async { Ok(latest.await.unwrap_or_default()) }).await
}

/// Returns so many pools and workers for the web page: those with the most errors, and the busiest.
pub fn summary(mut pools: Vec<Pool>, most: usize) -> Value {
    pools.sort_by_key(|pool| Reverse(pool.sum(|it| it.errors.saturating_add(it.restarts))));
    let process = |pool: &Pool, pid: u32| format!("{:.100}, {pid}", pool.host);
    let sums = pools.iter().take(most).map(|pool| {
        let figures = ROWS.iter().map(|it| (it.0.trim_start_matches("ringway_pool_"), it.2(pool)));
        let figures = BTreeMap::from_iter(figures);
        json!({ "queue": pool.queue, "process": process(pool, pool.pid), "figures": figures })
    });
    let mut workers =
        Vec::from_iter(pools.iter().flat_map(|pool| pool.workers.iter().map(move |it| (pool, it))));
    workers.sort_by_key(|(_, worker)| Reverse(worker.busy_ms.unwrap_or(0) / 1_000));
    let first = workers.iter().take(most).map(|(pool, worker)| {
        let process = process(pool, worker.pid.unwrap_or(pool.pid));
        json!({ "queue": pool.queue, "process": process, "figures": worker })
    });
    let (first, sums) = (Vec::from_iter(first), Vec::from_iter(sums));
    json!({ "count": pools.len(), "first": sums, "worker_count": workers.len(), "workers": first })
}

/// Returns the last report of each pool.
async fn latest(queues: &Queues, queue: QueueId) -> Result<Vec<Pool>, Refused> {
    let (group, state, limit) = (GroupId::default(), MessageState::Ready, BROWSE_MESSAGES_MAX);
    let (mut parts, mut cursor) = (Vec::new(), 0);
    for _ in 0..PAGES_MAX {
        let browse = Browse { queue, group, state, cursor, limit, bytes_max: 0 };
        let read = |page: BrowsePage<'_>| {
            let reports = page.iter().map(|it| serde_json::from_slice::<Pool>(it.record.payload));
            parts.extend(reports.flatten());
            (page.next_cursor, page.iter().map(|it| it.record.payload.len()).sum::<usize>())
        };
        let bytes;
        (cursor, bytes) = queues.browse(browse, read).await?;
        queues.hold(2 * bytes)?;
        if cursor == 0 {
            break;
        }
    }
    Ok(join(parts))
}

/// Joins parts of reports, oldest first. A later part replaces the workers that it has.
fn join(parts: Vec<Pool>) -> Vec<Pool> {
    let mut pools = BTreeMap::new();
    for mut part in parts {
        let name = (part.queue.clone(), part.host.clone(), part.pid);
        let mut workers: BTreeMap<_, _> = pools.remove(&name).map(|(_, it)| it).unwrap_or_default();
        let numbered = std::mem::take(&mut part.workers).into_iter().enumerate();
        workers.extend(numbered.map(|(at, worker)| (part.first.saturating_add(at), worker)));
        pools.insert(name, (part, workers));
    }
    let pools = pools.into_values();
    pools.map(|(pool, workers)| Pool { workers: workers.into_values().collect(), ..pool }).collect()
}

fn write_all(text: &mut String, pools: &[Pool]) {
    for (name, help, value) in ROWS {
        describe(text, name, if name.ends_with("_total") { "counter" } else { "gauge" }, help);
        for pool in pools {
            let (queue, host) = (escaped(&pool.queue), escaped(&pool.host));
            let labels = format_args!("queue=\"{queue}\",host=\"{host}\",pid=\"{}\"", pool.pid);
            add(text, format_args!("{name}{{{labels}}} {}\n", value(pool)));
        }
    }
}

/// A text as the value of a label. Pools write their reports, which can have any text.
pub fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_of_reports_stay_texts() {
        let worker = |state: &str, jobs| {
            format!(
                r#"{{"state":"{state}","jobs":{jobs},"errors":1,"restarts":0,"memory_bytes":5}}"#
            )
        };
        let workers = [worker("busy", 3), worker("idle", 4)].join(",");
        let report = format!(
            r#"{{"queue":"jobs","host":"a\"}} 1\nb\\","pid":7,"waiting":2,"workers":[{workers}]}}"#
        );
        let mut text = String::new();
        write_all(&mut text, &[serde_json::from_str(&report).expect("a report")]);
        let labels = r#"queue="jobs",host="a\"} 1\nb\\",pid="7""#;
        for (name, value) in [("jobs_total", 7), ("errors_total", 2), ("workers_busy", 1)] {
            let line = format!("ringway_pool_{name}{{{labels}}} {value}");
            assert!(text.lines().any(|it| it == line), "{line}\n{text}");
        }
    }
}
