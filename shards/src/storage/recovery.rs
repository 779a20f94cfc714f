//! Restores the stores of a shard from the data directory.

use std::sync::atomic::{AtomicU64, Ordering};

use ringway_protocol::{Level, QueueOptions};

use super::StorageError;
use super::archive::Archive;
use super::error::Unfit;
use super::manifest::ENDS_EARLY;
use super::reading::Reader;
use crate::machine::panics;
use crate::queue::stores::Stores;
use crate::queue::{Store, StoreConfig};

/// What to do if a process ends while it applies stored changes, or begins to serve their queues.
pub(crate) const UNFIT_ADVICE: &str = "the stored queues cannot be restored: `ringway data check \
    DIR` reports why, and `ringway data repair DIR --to NEW` saves the other queues";

/// How much of the data directory the shards have read.
#[derive(Debug, Default)]
pub struct Progress {
    total: AtomicU64,
    read: AtomicU64,
}

impl Progress {
    /// Adds bytes that have to be read.
    pub fn expect(&self, bytes: u64) {
        self.total.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Adds bytes that have been read.
    pub fn note_read(&self, bytes: u64) {
        self.read.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns how far the shards are, as a sentence.
    pub fn sentence(&self) -> String {
        let [read, total] = [&self.read, &self.total].map(|bytes| bytes.load(Ordering::Relaxed));
        if total == 0 {
            return "the server is restoring its queues".to_owned();
        }
        let percent = read.min(total) * 100 / total;
        format!("the server is restoring its queues: {percent} % of {} MiB", total >> 20)
    }
}

/// Applies the checkpoint and the log files of a shard's partitions, without keeping payloads, and
/// tells the archive where these are. Returns the index of the last entry of each partition.
///
/// # Errors
/// See [`StorageError`].
pub fn recover(
    archive: &Archive,
    shard: usize,
    stores: &mut Stores,
    progress: &Progress,
) -> Result<Vec<(u16, u64)>, StorageError> {
    debug_assert_eq!(stores.partitions().count(), archive.folder().partitions());
    let own: Vec<u16> = stores.partitions().of_shard(shard).map(|it| it as u16).collect();
    let (checkpoint, mut logs) = (archive.checkpoint(), archive.logs());
    // Another number of shards may have written the logs.
    logs.retain(|log| own.iter().any(|it| log.stored.header.has_entries_of(*it)));
    let share = checkpoint.bytes() / stores.partitions().shards() as u64;
    progress.expect(share + logs.iter().map(|log| log.length()).sum::<u64>());
    stores.iter_mut().for_each(Store::keep_outlines);
    for partition in own.iter().copied() {
        checkpoint.restore(partition, |changes| {
            progress.note_read(changes.len() as u64);
            apply(stores.at(partition.into()), changes)
        })?;
    }
    let mut reader = Reader::new(own.iter().map(|it| (*it, checkpoint.last(*it))));
    for log in logs {
        let end = reader.log(&log.stored, &*log.open()?, &mut |header, changes, offset| {
            apply(stores.at(header.partition.into()), changes)?;
            Ok(archive.add((header.partition, header.index), changes, (&log, offset))?)
        })?;
        if end < log.synced() {
            return Err(log.damaged(end, ENDS_EARLY));
        }
        log.note_read(end);
        progress.note_read(log.length());
    }
    stores.iter_mut().for_each(|store| store.count_all());
    own.iter().for_each(|it| archive.note_state((*it).into(), stores.get_at((*it).into())));
    Ok(own.into_iter().map(|partition| (partition, reader.last(partition))).collect())
}

/// Applies stored changes. Those that a bug has written can break any assertion of the store.
pub(super) fn apply(store: &mut Store, changes: &[u8]) -> Result<(), Unfit> {
    Ok(panics::catch(|| store.apply(changes))??)
}

/// Returns the configuration of a store that restores a partition outside of a shard.
pub(super) fn scratch_config(partition: u16, seed: u64) -> StoreConfig {
    let defaults = QueueOptions { level: Level::Durable, ..QueueOptions::default() };
    StoreConfig { partition: partition as u8, ..StoreConfig::for_checkpoints(defaults, seed) }
}

/// Lets such a store take over, which builds the indexes that no change records.
pub(super) fn try_to_lead(mut store: Store) -> Result<(), Unfit> {
    Ok(panics::catch(move || {
        store.count_all();
        store.lead();
    })?)
}
