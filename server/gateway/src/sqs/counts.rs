//! Counts the requests of SQS by their actions and results.

use super::fault::Kind;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The most frequent actions come first, and the last one stands for all that are none.
const ACTIONS: [&str; 24] = [
    "SendMessage",
    "ReceiveMessage",
    "DeleteMessage",
    "SendMessageBatch",
    "DeleteMessageBatch",
    "ChangeMessageVisibility",
    "ChangeMessageVisibilityBatch",
    "GetQueueUrl",
    "GetQueueAttributes",
    "SetQueueAttributes",
    "CreateQueue",
    "ListQueues",
    "DeleteQueue",
    "PurgeQueue",
    "ListQueueTags",
    "TagQueue",
    "UntagQueue",
    "AddPermission",
    "RemovePermission",
    "ListDeadLetterSourceQueues",
    "StartMessageMoveTask",
    "ListMessageMoveTasks",
    "CancelMessageMoveTask",
    "unknown",
];

/// An action, by its place in [`ACTIONS`].
#[derive(Clone, Copy)]
pub struct Action(usize);

impl Action {
    pub fn named(name: &str) -> Self {
        Self(ACTIONS.iter().position(|it| *it == name).unwrap_or(ACTIONS.len() - 1))
    }
}

/// The counters of one shard, which is their only writer: for each action its errors, and then its
/// successes.
#[derive(Debug, Default)]
pub struct Counts([[AtomicU64; Kind::ALL.len() + 1]; ACTIONS.len()]);

impl Counts {
    pub fn add(&self, action: Action, error: Option<Kind>) {
        let count = &self.0[action.0][error.map_or(Kind::ALL.len(), |kind| kind as usize)];
        count.store(count.load(Relaxed) + 1, Relaxed);
    }
}

/// The counters of all shards of the process. Clones refer to the same ones.
#[derive(Clone, Debug, Default)]
pub struct AllCounts(Arc<Mutex<Vec<Arc<Counts>>>>);

impl AllCounts {
    /// Returns counters for a new shard, which continues those of one that has ended.
    pub fn for_shard(&self) -> Arc<Counts> {
        let mut all = self.all();
        let free = all.iter().find(|it| Arc::strong_count(it) == 1).cloned();
        free.unwrap_or_else(|| {
            let new = Arc::default();
            all.push(Arc::clone(&new));
            new
        })
    }

    /// Returns each action and result that has occurred, with its count.
    pub fn read(&self) -> Vec<(&'static str, &'static str, u64)> {
        let (all, mut found) = (self.all(), Vec::new());
        let results = Kind::ALL.iter().map(|kind| kind.json_type()).chain(["ok"]);
        for (column, result) in results.enumerate() {
            for (row, action) in ACTIONS.into_iter().enumerate() {
                let count = all.iter().map(|it| it.0[row][column].load(Relaxed)).sum();
                found.extend((count > 0).then_some((action, result, count)));
            }
        }
        found
    }

    fn all(&self) -> MutexGuard<'_, Vec<Arc<Counts>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
