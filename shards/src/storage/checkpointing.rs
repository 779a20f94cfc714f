//! Writes the checkpoints of a single host.
//!
//! This runs on separate threads, so no shard waits. For each partition, the last checkpoint and
//! the entries after it are [replayed](crate::queue::Replay). The entries are read from the log
//! files only if their [abstracts](super::abstracts) did not fit into memory.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, PoisonError};

use super::StorageError;
use super::archive::Archive;
use super::checkpoint::Checkpoint;
use super::entries::Entries;
use super::extent::DataFile;
use super::files::{Prepared, Shared};
use super::format::{ALL, ENTRY_HEADER_BYTES};
use super::upkeep::{STEP, Upkeep};
use super::writer::{CheckpointWriter, blocks_of};
use crate::queue::StoreConfig;

/// Steps after a failure before the next attempt.
const RETRY_STEPS: u64 = 4;
/// Bytes of neighbouring entries that are read at once.
const READ_BYTES: u64 = 1 << 20;

/// The changes of an entry: the index of its log, their offset there, and their length.
type Entry = (u32, u32, u32);

/// Writes checkpoints when there are many full log files, or when they can free files.
#[derive(Debug)]
pub struct Checkpointing {
    archive: Arc<Archive>,
    shared: Arc<Shared>,
    upkeep: Upkeep,
    /// The configuration of the stores that replay the changes.
    store: StoreConfig,
    /// For log files that are included in part: where their first later entry may begin.
    resumed: BTreeMap<u64, u64>,
    /// Steps since the last checkpoint, and those that have to pass after a failure.
    steps: u64,
    pause: u64,
}

impl Checkpointing {
    pub(super) fn new(archive: Arc<Archive>, shared: Arc<Shared>, store: StoreConfig) -> Self {
        let (upkeep, resumed) = (Upkeep::new(archive.clone()), BTreeMap::new());
        Self { archive, shared, upkeep, store, resumed, steps: 0, pause: 0 }
    }

    /// Writes a checkpoint with all entries of a directory that is restored and has no shards.
    pub(super) fn write_all(
        archive: &Arc<Archive>,
        store: StoreConfig,
    ) -> Result<(), StorageError> {
        let logs = archive.logs();
        logs.iter().try_for_each(|log| log.sync())?;
        Self::new(archive.clone(), Arc::default(), store).write(&logs, false)
    }

    /// Does the work of one [`STEP`]. Returns true if it has written a checkpoint.
    pub fn step(&mut self) -> bool {
        self.upkeep.step();
        self.steps += 1;
        self.write_if_due()
    }

    /// Returns true if the last attempt to write a checkpoint has failed.
    pub fn has_failed(&self) -> bool {
        self.pause > 0
    }

    /// Writes a checkpoint if one is due, and frees the files that it replaces. Returns false if
    /// there was nothing to do or an error.
    pub fn write_if_due(&mut self) -> bool {
        let closed = self.shared.closed.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let bytes: u64 = closed.iter().map(|file| file.length()).sum();
        let since_ms = self.steps * STEP.as_millis() as u64;
        let least = self.archive.counted_bytes_min(self.shared.shards);
        let counted: u64 = closed.iter().map(|file| file.length().max(least)).sum();
        let is_idle = counted < self.archive.logs_bytes_max();
        if self.steps < self.pause
            || is_idle && !self.archive.is_idle_checkpoint_due(since_ms, bytes)
        {
            return false;
        }
        self.archive.set_may_free(false);
        let archive = self.archive.clone();
        let outcome = archive.with_room(|| self.write(&closed, is_idle));
        let has_failed = std::mem::take(&mut self.pause) > 0;
        self.steps = 0;
        if let Err(error) = outcome {
            error.end_if_disk_failed();
            if !has_failed {
                log::error!("cannot write a checkpoint, so the log files stay: {error}");
            }
            self.archive.set_may_free(true);
            self.pause = RETRY_STEPS;
            return false;
        }
        self.shared.closed.lock().unwrap_or_else(PoisonError::into_inner).drain(..closed.len());
        drop(closed);
        self.upkeep.sweep();
        self.archive.ask_to_tend();
        true
    }

    /// Writes a checkpoint with all entries so far, which include those of the `closed` files.
    fn write(&mut self, closed: &[Arc<DataFile>], is_idle: bool) -> Result<(), StorageError> {
        let (archive, before) = (&self.archive, self.archive.checkpoint());
        let (last, logs) = (archive.freeze(), archive.logs());
        let logs_from =
            logs.last().map_or(before.contents.logs_from, |it| it.stored.header.number + 1);
        let is_open = |log: &&Arc<DataFile>| !closed.iter().any(|it| Arc::ptr_eq(it, log));
        let open_logs: Vec<u64> =
            logs.iter().filter(is_open).map(|it| it.stored.header.number).collect();
        // A checkpoint must not refer to bytes that a power failure can take.
        logs.iter().filter(is_open).try_for_each(|log| log.sync())?;
        let partitions = archive.folder().partitions();
        let number =
            before.file().filter(|_| before.is_outlined()).map_or(0, |it| it.stored.header.number);
        let mut writer = CheckpointWriter::create(archive, (ALL, partitions), (number + 1, 1))?;
        let last = &last[..partitions];
        let mut resumed = BTreeMap::new();
        match archive.abstracts_after(&before) {
            Some(abstracts) => writer.add_abstracts(&before, self.store, &abstracts, last)?,
            None => resumed = self.add_entries(&mut writer, &logs, &before, last)?,
        }
        let logs = (logs_from, open_logs);
        writer.copy_forward(&logs, is_idle);
        resumed.retain(|number, _| logs.1.contains(number));
        writer.finish(|partition| last[usize::from(partition)], logs)?;
        self.resumed = resumed;
        Ok(())
    }

    /// Adds the state after the entries of the logs up to `last`. Returns for each log where its
    /// first later entry may begin.
    fn add_entries(
        &self,
        writer: &mut CheckpointWriter,
        logs: &[Arc<DataFile>],
        before: &Checkpoint,
        last: &[u64],
    ) -> Result<BTreeMap<u64, u64>, StorageError> {
        let (mut entries, mut files, mut resumed) =
            (vec![Vec::new(); last.len()], Vec::new(), BTreeMap::new());
        for (index, log) in (0..).zip(logs) {
            let (file, number) = (log.open()?, log.stored.header.number);
            let from = self.resumed.get(&number).copied().unwrap_or(Prepared::START);
            resumed.insert(number, list(index, log, &file, from, before, last, &mut entries)?);
            files.push(file);
        }
        for ((partition, entries), last) in (0..).zip(&entries).zip(last) {
            if entries.len() as u64 != last - before.last(partition) {
                let what =
                    format!("entries of partition {partition} up to {last} are not valid any more");
                return Err(logs[0].damaged(Prepared::START, what));
            }
        }
        let blocks = Vec::from_iter(entries.iter().map(|it| blocks_of(it, |it| it.2 as usize)));
        let counts = Vec::from_iter(blocks.iter().map(Vec::len));
        let bytes = logs.iter().map(|log| log.length()).sum();
        writer.add_replayed(before, self.store, &counts, bytes, |partition, block, out| {
            read(logs, &files, blocks[partition][block], out)
        })?;
        Ok(resumed)
    }
}

/// Verifies the entries of a log from an offset on. Adds those to `entries` that are after the
/// checkpoint and not after `last`. Returns the offset of the first later one.
fn list(
    index: u32,
    log: &DataFile,
    file: &File,
    from: u64,
    before: &Checkpoint,
    last: &[u64],
    entries: &mut [Vec<Entry>],
) -> Result<u64, StorageError> {
    let (mut all, mut later) = (Entries::new(file, log.stored.header.seed(), from), None);
    let end = all.complete_turns(|offset, header| {
        let partition = usize::from(header.partition);
        let Some(entries) = entries.get_mut(partition) else { return };
        if header.index > last[partition] {
            later.get_or_insert(offset);
        } else if header.index == before.last(header.partition) + entries.len() as u64 + 1 {
            entries.push((index, offset as u32 + ENTRY_HEADER_BYTES as u32, header.length));
        }
    });
    // A read error would otherwise look like the end of the file.
    all.error
        .map_or(Ok(later.unwrap_or(end)), |error| Err(StorageError::at(&log.stored.path)(error)))
}

/// Appends the changes of entries to `out`.
fn read(
    logs: &[Arc<DataFile>],
    files: &[Arc<File>],
    mut entries: &[Entry],
    out: &mut Vec<u8>,
) -> Result<(), StorageError> {
    let mut buffer = Vec::new();
    while let Some((log, start, length)) = entries.first().copied() {
        let (path, mut end) = (&logs[log as usize].stored.path, start + length);
        let neighbours = entries[1..].iter().take_while(|(other, offset, length)| {
            let is_near = *other == log
                && offset - end <= 4_096
                && u64::from(offset + length - start) <= READ_BYTES;
            end = if is_near { offset + length } else { end };
            is_near
        });
        let together = entries.split_off(..1 + neighbours.count()).expect("they were counted");
        buffer.resize(buffer.len().max((end - start) as usize), 0);
        let bytes = &mut buffer[..(end - start) as usize];
        files[log as usize].read_exact_at(bytes, start.into()).map_err(StorageError::at(path))?;
        for (_, offset, length) in together {
            out.extend_from_slice(&bytes[(offset - start) as usize..][..*length as usize]);
        }
    }
    Ok(())
}
