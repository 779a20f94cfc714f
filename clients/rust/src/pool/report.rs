//! What each pool reports every second, and `ringway work ls`, which shows the latest reports.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{News, Outlet};
use crate::tokio::Client;
use crate::{BrowseOptions, Code, Error, QueueId};

/// The queue with the reports of all pools.
const REPORTS: &str = "ringway-workers";
/// Bytes of the workers in one report. The server allows 60,000 for all of it.
const WORKERS_BYTES_MAX: usize = 58_000;

/// The state of a pool.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct PoolReport {
    pub queue: String,
    pub host: String,
    pub pid: u32,
    /// Jobs that wait in the pool for a worker.
    pub waiting: usize,
    /// Why the code that was deployed last does not run, while older code does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_reload: Option<String>,
    /// The number of the first worker. A large pool reports its workers in several parts.
    #[serde(default, skip_serializing_if = "is_zero")]
    first: usize,
    pub workers: Vec<WorkerReport>,
}

/// The state of a worker.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct WorkerReport {
    /// Its process; 0 while it has none.
    pub pid: u32,
    pub state: String,
    /// Jobs that it has answered, and those of them that have a result.
    pub jobs: u64,
    #[serde(default)]
    pub done: u64,
    pub errors: u64,
    pub restarts: u64,
    pub memory_bytes: u64,
    /// How long it took to replace the last process that failed.
    pub recovery_ms: f64,
    /// The sequence of its current message, and how long it has been working on it.
    pub job: Option<String>,
    pub busy_ms: Option<u64>,
    /// The directory of the code that its process runs, without links.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
}

fn is_zero(number: &usize) -> bool {
    *number == 0
}

impl PoolReport {
    /// The report of a pool in this process.
    pub fn new(queue: &str, waiting: usize, workers: Vec<WorkerReport>) -> Self {
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let (queue, pid) = (queue.to_owned(), std::process::id());
        Self { queue, host, pid, waiting, failed_reload: None, first: 0, workers }
    }

    /// The report as texts that each fit into a message.
    fn parts(mut self) -> Vec<String> {
        let (workers, mut parts, mut bytes) = (std::mem::take(&mut self.workers), Vec::new(), 0);
        for (number, worker) in workers.into_iter().enumerate() {
            let its_bytes = json(&worker).len() + 1;
            if bytes + its_bytes > WORKERS_BYTES_MAX {
                parts.push(json(&self));
                (self.first, self.workers, bytes) = (number, Vec::new(), 0);
            }
            bytes += its_bytes;
            self.workers.push(worker);
        }
        parts.push(json(&self));
        parts
    }
}

fn json(report: &impl Serialize) -> String {
    serde_json::to_string(report).expect("a report is valid JSON")
}

/// Reads the queue's current limit of deliveries, and sends the report of its pool.
pub async fn send<J>(
    client: Client,
    queue: QueueId,
    report: PoolReport,
    news: Outlet<J>,
) -> Result<(), Error> {
    news.send(News::Described(client.describe(queue).await?.options.deliveries_max));
    for part in report.parts() {
        client.report(queue, &part).await?;
    }
    Ok(())
}

/// Logs a refused report, once for each reason. The source logs a missing server or queue.
pub fn note_sent(sent: Result<(), Error>, complaint: &mut Option<Code>) {
    if let Err(error @ Error::Refused { code, .. }) = &sent
        && *code != Code::NoSuchQueue
        && complaint.replace(*code) != Some(*code)
    {
        log::warn!("the pool cannot report to {REPORTS}: {error}");
    }
}

/// The latest report of each pool.
pub async fn latest(client: &Client) -> Result<Vec<PoolReport>, Error> {
    let queue = match client.open(REPORTS).await {
        // No pool has reported yet.
        Err(error) if error.code() == Some(Code::NoSuchQueue) => return Ok(Vec::new()),
        queue => queue?,
    };
    let reports = client.browse(queue, &BrowseOptions::default()).await?;
    let parts = reports.iter().filter_map(|it| serde_json::from_slice(it.record().payload).ok());
    Ok(join(parts))
}

/// Joins parts of reports, oldest first. A later part replaces the workers that it has.
fn join(parts: impl Iterator<Item = PoolReport>) -> Vec<PoolReport> {
    let mut pools = BTreeMap::new();
    for mut part in parts {
        let (first, workers) = (std::mem::take(&mut part.first), std::mem::take(&mut part.workers));
        let pool = pools.entry((part.queue.clone(), part.host.clone(), part.pid));
        let (latest, all) = pool.or_insert_with(|| (part.clone(), BTreeMap::new()));
        *latest = part;
        let numbered = workers.into_iter().enumerate();
        all.extend(numbered.map(|(number, worker)| (first.saturating_add(number), worker)));
    }
    let joined = pools.into_values();
    joined.map(|(pool, all)| PoolReport { workers: all.into_values().collect(), ..pool }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_of_the_largest_pool_fits_into_messages() {
        let worker = |pid| WorkerReport {
            pid,
            state: "busy".to_owned(),
            jobs: u64::MAX,
            done: u64::MAX,
            errors: u64::MAX,
            restarts: u64::MAX,
            memory_bytes: u64::MAX,
            recovery_ms: 0.5,
            job: Some(u64::MAX.to_string()),
            busy_ms: Some(u64::MAX),
            release: Some("r".repeat(200)),
        };
        let (queue, host, workers) = ("q".repeat(255), "h".repeat(64), (0..1_024).map(worker));
        let workers = workers.collect();
        let failed_reload = Some("e".repeat(200));
        let report =
            PoolReport { queue, host, pid: 7, waiting: 0, failed_reload, first: 0, workers };
        let parts = report.clone().parts();
        assert!(parts.iter().all(|part| part.len() < 59_500));
        let twice = parts.iter().chain(&parts);
        assert_eq!(join(twice.map(|part| serde_json::from_str(part).expect("JSON"))), [report]);
    }
}
