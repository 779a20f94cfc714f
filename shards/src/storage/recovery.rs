//! Restores the stores of a shard from the data directory.

use std::sync::atomic::{AtomicU64, Ordering};

use super::StorageError;
use super::folder::{Folder, StoredFile, last_checkpoint};
use super::format::{EntryHeader, FileKind};
use super::reading::Reader;
use crate::queue::stores::Stores;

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

/// Applies the checkpoints and log files of a shard's partitions. Returns the index of the last
/// entry of each partition.
///
/// # Errors
/// See [`StorageError`].
pub fn recover(
    folder: &Folder,
    files: &[StoredFile],
    shard: usize,
    (stores, progress): (&mut Stores, &Progress),
) -> Result<Vec<(u16, u64)>, StorageError> {
    debug_assert_eq!(stores.partitions().count(), folder.partitions());
    let own: Vec<u16> = stores.partitions().of_shard(shard).map(|it| it as u16).collect();
    let mut reader = Reader::new(own.iter().copied());
    let checkpoints: Vec<_> = own.iter().filter_map(|it| last_checkpoint(files, *it)).collect();
    // Another number of shards may have written the logs.
    let has_own =
        |log: &StoredFile| own.iter().any(|it| it % log.header.shards == log.header.owner);
    let logs = files.iter().filter(|file| file.header.kind == FileKind::Log && has_own(file));
    let logs: Vec<_> = logs.collect();
    progress.expect(checkpoints.iter().chain(&logs).map(|file| file.bytes).sum());
    for checkpoint in checkpoints {
        reader.checkpoint(checkpoint, &mut |header, changes| {
            progress.note_read(changes.len() as u64);
            stores.at(header.partition.into()).apply(changes)
        })?;
    }
    let mut apply =
        |header: EntryHeader, changes: &[u8]| stores.at(header.partition.into()).apply(changes);
    for log in logs {
        reader.log(log, &mut apply)?;
        progress.note_read(log.bytes);
    }
    reader.finish(&mut apply)?;
    Ok(own.into_iter().map(|partition| (partition, reader.last(partition))).collect())
}
