//! Stores the checkpoint of another host. Its state comes first, and names the payloads that it
//! needs. Those that this directory has stay where they are, and only the others are fetched.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use ringway_protocol::{Records, Rejection};

use super::StorageError;
use super::archive::{Archive, Loan};
use super::checkpoint::Checkpoint;
use super::places::Places;
use super::writer::{CheckpointWriter, Survivors};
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
    /// The bytes of the changes so far. If they do not fit, the rest is only read, since it tells
    /// which old payloads can make room.
    state_bytes: u64,
    lack: Option<StorageError>,
    /// The reserve, if the disk is full. It returns after the writer has freed its files.
    loan: Option<Loan>,
}

impl Receiver {
    /// Continues a checkpoint that has no changes yet.
    pub fn new(archive: Arc<Archive>, writer: CheckpointWriter) -> Self {
        let (missing, kept) = Default::default();
        Self { archive, writer, missing, kept, state_bytes: 0, lack: None, loan: None }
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
        self.state_bytes += changes.len() as u64;
        if self.lack.is_none() {
            match self.writer.add_filled(partition, changes) {
                Err(error) if error.is_full() => self.lack = Some(error),
                outcome => outcome?,
            }
        }
        let noted = fill_in(changes, &mut Vec::new(), usize::MAX, |run, _| {
            let is_joined = self.missing.back_mut().is_some_and(|it| join(it, (partition, run)));
            self.missing.extend((!is_joined).then_some((partition, run)));
            Ok(())
        });
        noted.map(drop).map_err(|why| self.unfit(why))
    }

    /// Fails if the changes so far have not fitted. The transfer must end then.
    pub fn check_room(&mut self) -> Result<(), StorageError> {
        self.lack.take().map_or(Ok(()), Err)
    }

    /// Returns true if the state would take the room in which a full disk copies sparse files.
    /// Scattered survivors need many more bytes than all messages did.
    pub fn is_tight(&self) -> bool {
        let growth = self.state_bytes.saturating_sub(self.archive.checkpoint().bytes());
        let spare = self.archive.measure().free_bytes + self.archive.sizes().log_bytes / 2;
        self.loan.is_some() && 4 * growth > spare
    }

    /// Finds the payloads that the directory has, after the last changes. Returns all needed ones.
    pub fn keep_known(&mut self) -> Survivors {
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
        Survivors(needed)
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
        self.check_room()?;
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
