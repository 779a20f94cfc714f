//! Restores the partitions of a snapshot in scratch stores, one after the other, to find the
//! changes that cannot be applied and to count the messages.

use std::io;
use std::os::unix::fs::FileExt;

use ringway_protocol::Rejection;

use super::{Damage, Found, OpenFile, Recoverable, Replica, Report, Snapshot};
use crate::limits::COUNTING_SLICE_BYTES;
use crate::machine::panics;
use crate::queue::{Replay, Store, StoreConfig};
use crate::storage::checkpoint::Checkpoint;
use crate::storage::format::ENTRY_HEADER_BYTES;
use crate::storage::recovery::{apply, scratch_config, try_to_lead};
use crate::storage::replicated::{CHANGES, sections};
use crate::storage::writer::blocks_of;
use crate::storage::{StorageError, Unfit};

/// How a check restores the queues.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Restoring {
    /// In slices, as the next checkpoint would. This needs a fraction of the memory, but does not
    /// notice every change that a start would refuse.
    InSlices,
    /// Each partition as a whole, up to serving it, as a start would.
    AsAtStart,
}

/// The changes of one partition in an entry of a log.
#[derive(Clone, Copy)]
struct Section<'a> {
    file: &'a OpenFile,
    /// Where the entry begins, and the bytes from there to the changes.
    offset: u64,
    skipped: u32,
    length: u32,
}

impl Section<'_> {
    /// Appends the changes.
    fn read(&self, out: &mut Vec<u8>) -> io::Result<()> {
        let start = out.len();
        out.resize(start + self.length as usize, 0);
        self.file.file.read_exact_at(&mut out[start..], self.offset + u64::from(self.skipped))
    }
}

/// All changes of a partition.
struct Input<'a> {
    config: StoreConfig,
    checkpoint: &'a Checkpoint,
    later: Vec<Section<'a>>,
}

/// How far a partition could be restored.
#[derive(Default)]
struct Restored {
    /// The parts of the checkpoint and the sections that were applied.
    applied: u64,
    messages: u64,
    damage: Option<Damage>,
    /// Whether the damage is in changes with a valid checksum.
    is_unfit: bool,
}

impl Snapshot {
    /// Applies the entries of a single host's partition up to the first damage, and reports that.
    pub(super) fn restore(&self, of: u16, how: Restoring, report: &mut Report) -> Recoverable {
        let Ok(checkpoint) = &self.checkpoint else {
            return Recoverable { entries: 0, messages: 0, is_whole: false };
        };
        let mut input = self.input(of, checkpoint);
        let listed = self.list_entries(of, &mut input.later);
        let restored = input.restore(how);
        let later = restored.applied.checked_sub(checkpoint.parts_of(of).len() as u64);
        let entries = later.map_or(0, |later| checkpoint.last(of) + later);
        let (messages, is_whole) = (restored.messages, restored.damage.is_none() && listed.is_ok());
        restored.report_to(report);
        report.add(listed);
        Recoverable { entries, messages, is_whole }
    }

    /// Applies all entries of a cluster's host, including those that are not known to be committed.
    pub(super) fn restore_replica(&self, how: Restoring, report: &mut Report) {
        let (mut replica, none) = (Replica::default(), Checkpoint::default());
        report.add(self.find(&mut replica));
        let checkpoint = self.checkpoint.as_ref().ok().filter(|it| it.is_of_cluster());
        // The directory of a host that has joined a cluster may have had another number.
        let count = checkpoint.map_or(self.settings.shards, |it| it.places.len() as u16);
        let inputs = (0..count).map(|partition| self.input(partition, checkpoint.unwrap_or(&none)));
        let mut inputs = Vec::from_iter(inputs);
        report.add(list_sections(replica, &mut inputs));
        for input in inputs {
            let restored = input.restore(how);
            let (entries, messages) = (restored.applied, restored.messages);
            report.partitions.push(Recoverable { entries, messages, is_whole: true });
            restored.report_to(report);
        }
        let is_whole = report.damages.is_empty();
        report.partitions.iter_mut().for_each(|partition| partition.is_whole = is_whole);
    }

    fn input<'a>(&self, partition: u16, checkpoint: &'a Checkpoint) -> Input<'a> {
        let config = scratch_config(partition, self.settings.number);
        Input { config, checkpoint, later: Vec::new() }
    }

    /// Lists the entries of a partition after the checkpoint, up to the first gap.
    fn list_entries<'a>(&'a self, of: u16, later: &mut Vec<Section<'a>>) -> Result<(), Damage> {
        let (mut last, mut before) = (self.included(of), None::<&OpenFile>);
        for file in self.logs().filter(|log| log.stored.header.has_entries_of(of)) {
            for &(offset, header) in file.places.iter().filter(|(_, it)| it.partition == of) {
                if header.index <= last {
                    continue;
                }
                if header.index > last + 1 {
                    // The missing entries were in an earlier file, whose remainder is not valid.
                    let (file, offset) = before.map_or((file, offset), |it| (it, it.end));
                    let (first, end) = (last + 1, header.index - 1);
                    let what = format!("entries {first} to {end} of partition {of} are missing");
                    return Err(file.damage(offset, what));
                }
                let skipped = ENTRY_HEADER_BYTES as u32;
                later.push(Section { file, offset, skipped, length: header.length });
                last = header.index;
            }
            before = Some(file);
        }
        Ok(())
    }
}

/// Gives each partition its sections of the Raft log, up to the first damage.
fn list_sections<'a>(replica: Replica<'a>, inputs: &mut [Input<'a>]) -> Result<(), Damage> {
    let of_queues = replica.entries.into_iter().filter(|found| found.header.partition == CHANGES);
    let mut entry = Vec::new();
    for Found { file, offset, header } in of_queues {
        let skipped = ENTRY_HEADER_BYTES as u32;
        let whole = Section { file, offset, skipped, length: header.length };
        entry.clear();
        whole.read(&mut entry).map_err(|error| file.damage(offset, error))?;
        let incomplete = || file.damage(offset, "a section is not complete");
        for (partition, range) in sections(&entry).ok_or_else(incomplete)? {
            let unknown = Rejection::malformed("the entry names an unknown partition");
            let unknown = || StorageError::unfit(&file.stored.path, offset, unknown);
            let input = inputs.get_mut(usize::from(partition)).ok_or_else(unknown)?;
            let (skipped, length) = (skipped + range.start as u32, range.len() as u32);
            input.later.push(Section { skipped, length, ..whole });
        }
    }
    Ok(())
}

impl Input<'_> {
    fn restore(&self, how: Restoring) -> Restored {
        // Slices do not know the place of a failure.
        if how == Restoring::InSlices
            && let Ok(Ok(restored)) = panics::catch(|| self.count_in_slices())
        {
            return restored;
        }
        let (mut store, mut restored) = (Store::new(self.config), Restored::default());
        store.keep_outlines();
        let applied = self.apply_all(&mut |changes| {
            let outcome = apply(&mut store, changes);
            restored.applied += u64::from(outcome.is_ok());
            restored.is_unfit = outcome.is_err();
            outcome
        });
        (restored.messages, restored.damage) = (store.messages(), applied.err());
        if restored.damage.is_none()
            && restored.applied > 0
            && let Err(why) = try_to_lead(store)
        {
            (restored.damage, restored.is_unfit) = (self.unservable(&why), true);
        }
        restored
    }

    fn apply_all(&self, apply: &mut dyn FnMut(&[u8]) -> Result<(), Unfit>) -> Result<(), Damage> {
        self.checkpoint.restore(self.config.partition.into(), &mut *apply)?;
        let mut changes = Vec::new();
        for section @ Section { file, offset, .. } in &self.later {
            changes.clear();
            section.read(&mut changes).map_err(|error| file.damage(*offset, error))?;
            apply(&changes).map_err(|why| StorageError::unfit(&file.stored.path, *offset, why))?;
        }
        Ok(())
    }

    /// Blames the last change for a state that cannot be served.
    fn unservable(&self, why: &Unfit) -> Option<Damage> {
        let last = self.later.last().map(|it| (&it.file.stored, it.offset));
        let (file, offset) = last.or(self.checkpoint.file().map(|it| (&it.stored, 0)))?;
        let partition = self.config.partition;
        let what = format!("the queues of partition {partition} cannot be served after it: {why}");
        Some(Damage { path: file.path.clone(), offset, what })
    }

    fn count_in_slices(&self) -> io::Result<Restored> {
        let parts = self.checkpoint.parts_of(self.config.partition.into());
        let blocks = blocks_of(&self.later, |it| it.length as usize);
        let read = |index: usize, out: &mut Vec<u8>| match index.checked_sub(parts.len()) {
            Some(later) => blocks[later].iter().try_for_each(|section| section.read(out)),
            None => {
                let part = self.checkpoint.part(parts.start + index).map_err(io::Error::other)?;
                out.extend_from_slice(&part.1);
                Ok(())
            }
        };
        let replay = Replay::new(self.config, parts.len() + blocks.len(), &read);
        let messages = replay.count_messages(COUNTING_SLICE_BYTES)?;
        let applied = (parts.len() + self.later.len()) as u64;
        Ok(Restored { applied, messages, ..Restored::default() })
    }
}

impl Restored {
    fn report_to(self, report: &mut Report) {
        let before = report.damages.len();
        report.add(self.damage.map_or(Ok(()), Err));
        report.copyable += if self.is_unfit { report.damages.len() - before } else { 0 };
    }
}
