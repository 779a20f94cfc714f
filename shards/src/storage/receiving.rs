//! Stores the checkpoint of another host. Its state comes first, and names the payloads that it
//! needs. Those that this directory has stay where they are, and only the others are fetched.
//!
//! A full disk may have room for them only without its old files, which the own checkpoint still
//! names. A file whose payloads have all ended then becomes *hollow*: only its header stays. That
//! is safe, because the other checkpoint is committed. This host cannot lead before it has the
//! changes that have ended these payloads, and it keeps its entries and its vote.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use ringway_protocol::{Records, Rejection};

use super::StorageError;
use super::archive::{Archive, Loan};
use super::checkpoint::Checkpoint;
use super::folder::file_name;
use super::places::Places;
use super::writer::CheckpointWriter;
use crate::queue::cache::{Key, StoredRun};
use crate::queue::{Payload, fill_in};

/// A checkpoint that is being received. Dropping it deletes the unfinished files.
#[derive(Debug)]
pub struct Receiver {
    archive: Arc<Archive>,
    writer: CheckpointWriter,
    /// The payloads that have no place yet, with their partitions.
    missing: VecDeque<(u16, StoredRun)>,
    /// The places of those that the directory has had before, by partition.
    kept: BTreeMap<u16, Places>,
    /// The reserve, if the disk is full. It returns after the writer has freed its files.
    loan: Option<Loan>,
}

impl Receiver {
    /// Continues a checkpoint that has no changes yet.
    pub fn new(archive: Arc<Archive>, writer: CheckpointWriter) -> Self {
        Self { archive, writer, missing: VecDeque::new(), kept: BTreeMap::new(), loan: None }
    }

    /// Keeps the reserve with which the checkpoint has begun on a full disk.
    pub fn with_loan(self, loan: Option<Loan>) -> Self {
        Self { loan, ..self }
    }

    /// Adds changes of a partition's state, with or without their payloads.
    ///
    /// # Errors
    /// See [`StorageError`], as for all methods.
    pub fn add_changes(&mut self, partition: u16, changes: &[u8]) -> Result<(), StorageError> {
        self.writer.add_filled(partition, changes)?;
        let noted = fill_in(changes, (&mut Vec::new(), usize::MAX), |run, _| {
            let is_joined = self.missing.back_mut().is_some_and(|it| join(it, (partition, run)));
            self.missing.extend((!is_joined).then_some((partition, run)));
            Ok(())
        });
        noted.map(drop).map_err(|why| self.unfit(why))
    }

    /// Finds the payloads that the directory has, after the last changes.
    pub fn keep_known(&mut self) {
        let mut needed = Vec::from(std::mem::take(&mut self.missing));
        needed.sort_unstable_by_key(|(partition, run)| (*partition, run.key, run.first));
        needed.dedup_by(|next, before| join(before, *next));
        // The payloads of a single host have other names.
        let is_member = self.archive.checkpoint().is_of_cluster();
        for (partition, mut run) in needed.iter().copied() {
            let (kept, key) = (self.kept.entry(partition).or_default(), run.key);
            while run.count > 0 && is_member {
                if kept.find(key, run.first).is_none() {
                    let found = self.archive.find(partition.into(), key, run.first);
                    let found = found.filter(|extent| !extent.file.is_hollow());
                    found.into_iter().for_each(|extent| kept.push(key, extent));
                }
                let Some(extent) = kept.find(key, run.first) else { break };
                let count = run.count.min((extent.end() - run.first) as u32);
                (run.first, run.count) = (run.first + u64::from(count), run.count - count);
            }
            self.missing.extend((run.count > 0).then_some((partition, run)));
        }
        if is_member && self.loan.is_some() && !self.missing.is_empty() {
            self.hollow_files(&needed);
        }
    }

    /// Frees the room of the files before the own checkpoint that have none of these sorted runs.
    fn hollow_files(&self, needed: &[(u16, StoredRun)]) {
        let (own, mut files) = (self.archive.checkpoint(), BTreeMap::new());
        for (partition, places) in (0..).zip(&own.places) {
            for (key, extent) in places.after(None) {
                let next = needed.partition_point(|(of, run)| {
                    (*of, run.key, run.first + u64::from(run.count))
                        <= (partition, key, extent.first)
                });
                let overlaps = |(of, run): &(u16, StoredRun)| {
                    (*of, run.key, run.first) < (partition, key, extent.end())
                };
                let entry = files.entry(extent.file.stored.header.name());
                entry.or_insert((&extent.file, false)).1 |= needed.get(next).is_some_and(overlaps);
            }
        }
        for (_, extent) in self.kept.values().flat_map(|kept| kept.after(None)) {
            files.remove(&extent.file.stored.header.name());
        }
        for (file, is_needed) in files.into_values().filter(|_| own.is_outlined()) {
            let header = &file.stored.header;
            if is_needed || own.is_continued_by(header) || file.is_hollow() {
                continue;
            }
            // A new file leaves the old one whole for a backup, and for other Raft groups.
            let content = header.encode();
            file.set_length(content.len() as u64);
            if let Err(error) = self.archive.replace_file(&file_name(header), &content) {
                error.end_if_disk_failed();
                return log::warn!("a file that is not needed any more stays: {error}");
            }
        }
    }

    /// Returns the payloads that have to be fetched, in the order in which they are added.
    pub fn missing(&self) -> impl Iterator<Item = (u16, StoredRun)> {
        self.missing.iter().copied()
    }

    /// Adds the first missing payloads, or the beginning of them.
    pub fn add_payloads(&mut self, partition: u16, new: Payload<'_>) -> Result<(), StorageError> {
        let Payload { run: StoredRun { key, first, count }, bytes } = new;
        let is_whole = match key {
            Key::Log(..) => Records::parse(bytes, count).is_ok(),
            _ => bytes.len() == count as usize,
        };
        let next = self.missing.front_mut().filter(|(of, run)| {
            is_whole && (*of, run.key, run.first) == (partition, key, first) && count <= run.count
        });
        let Some((_, run)) = next else {
            return Err(self.unfit(Rejection::malformed("these payloads were not asked for")));
        };
        (run.first, run.count) = (first + u64::from(count), run.count - count);
        self.missing.pop_front_if(|(_, run)| run.count == 0);
        self.writer.add_payloads(partition, new)
    }

    /// Completes the checkpoint when nothing is missing. It includes the entries up to `index`, and
    /// a start has to read the log files from `logs_from` on.
    pub fn finish(mut self, index: u64, logs_from: u64) -> Result<Arc<Checkpoint>, StorageError> {
        assert!(self.missing.is_empty(), "each payload has a place");
        self.kept.into_iter().for_each(|(partition, kept)| self.writer.add_places(partition, kept));
        let checkpoint = self.writer.finish(|_| index, (logs_from, Vec::new()))?;
        // Few payloads may be left in the old files.
        self.archive.note_sparse(u64::MAX);
        self.archive.set_may_free(true);
        Ok(checkpoint)
    }

    fn unfit(&self, why: Rejection) -> StorageError {
        StorageError::unfit(self.archive.folder().path(), 0, why)
    }
}

/// Makes a run longer if the next one begins in it or at its end. Returns false otherwise.
fn join((partition, run): &mut (u16, StoredRun), (of, next): (u16, StoredRun)) -> bool {
    let before = next.first.checked_sub(run.first).filter(|it| *it <= run.count.into());
    let count = before.and_then(|before| (before as u32).checked_add(next.count));
    let count = count.filter(|_| (*partition, run.key) == (of, next.key));
    count.inspect(|count| run.count = run.count.max(*count)).is_some()
}
