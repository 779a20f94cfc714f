//! What uses the memory and the disk of a server, by kind and by queue.

use std::collections::BTreeMap;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

/// Asks for a page.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Start {
    /// The position in the partition.
    pub position: u32,
}

/// Bytes in memory and on the disk.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Used {
    /// Allocated bytes.
    pub memory_bytes: u64,
    /// Stored bytes that are still needed.
    pub disk_bytes: u64,
}

impl Used {
    /// Creates it from both figures.
    pub fn new(memory_bytes: u64, disk_bytes: u64) -> Self {
        Self { memory_bytes, disk_bytes }
    }
}

impl AddAssign for Used {
    fn add_assign(&mut self, more: Self) {
        self.memory_bytes = self.memory_bytes.saturating_add(more.memory_bytes);
        self.disk_bytes = self.disk_bytes.saturating_add(more.disk_bytes);
    }
}

/// The usage of one queue.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueueUsage {
    /// The name of the queue.
    pub name: String,
    /// The kinds of state that it has, such as `payloads` or `retries`.
    pub kinds: BTreeMap<String, Used>,
}

impl QueueUsage {
    /// Leaves out the kinds without bytes.
    pub fn new<'a>(name: &str, kinds: impl IntoIterator<Item = (&'a str, Used)>) -> Self {
        let kinds = kinds.into_iter().filter(|(_, used)| *used != Used::default());
        Self { name: name.into(), kinds: kinds.map(|(kind, used)| (kind.into(), used)).collect() }
    }

    /// Returns the sum over all kinds.
    pub fn total(&self) -> Used {
        let mut total = Used::default();
        self.kinds.values().for_each(|used| total += *used);
        total
    }
}

/// The memory and the files of one process.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HostUsage {
    /// The private memory that the system reports.
    pub memory_bytes: u64,
    /// The value of `--memory`.
    pub memory_bytes_max: u64,
    /// The memory for the places of payloads, and for the changes since the last checkpoint.
    pub storage_memory_bytes: u64,
    /// The bytes of each kind of file. It is empty without a data directory.
    pub files: BTreeMap<String, u64>,
    /// The room that is left for files.
    pub free_bytes: u64,
}

/// The usage of all queues, or a page of it.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Usage {
    /// The process that runs the first partition.
    pub host: Option<HostUsage>,
    /// All queues, with the tables and pools that they share.
    pub all: Used,
    /// The sums over all queues.
    pub kinds: BTreeMap<String, Used>,
    /// The queues that the user may see.
    pub queues: Vec<QueueUsage>,
    /// The id and the position for the request of the next page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<(u64, u32)>,
}

impl Usage {
    /// Adds a queue to the sums, and to the list if it `is_shown`.
    pub fn add_queue(&mut self, queue: QueueUsage, is_shown: bool) {
        add_kinds(&mut self.kinds, &queue.kinds);
        self.queues.extend(is_shown.then_some(queue));
    }

    /// Adds the next page. After the last one, the queues are in the order of their names, and the
    /// parts of a spread queue are joined.
    pub fn add_page(&mut self, page: Self) {
        add_kinds(&mut self.kinds, &page.kinds);
        self.all += page.all;
        self.queues.extend(page.queues);
        (self.host, self.next) = (self.host.take().or(page.host), page.next);
        if self.next.is_none() {
            self.queues.sort_by(|a, b| a.name.cmp(&b.name));
            self.queues.dedup_by(|part, whole| {
                (part.name == whole.name)
                    .then(|| add_kinds(&mut whole.kinds, &part.kinds))
                    .is_some()
            });
        }
    }
}

fn add_kinds(sums: &mut BTreeMap<String, Used>, more: &BTreeMap<String, Used>) {
    more.iter().for_each(|(kind, used)| *sums.entry(kind.clone()).or_default() += *used);
}
