//! Makes room for the leader's checkpoint on a full follower.
//!
//! The follower's own checkpoint still names messages that were consumed after it. So it is written
//! again with the same state and other places. The survivors of some files are copied, and their
//! other payloads get a place in a *hollow* file, which has only a header.
//!
//! That is safe, because the leader's checkpoint is committed. This host cannot lead before it has
//! the changes that have ended these payloads, and it keeps its entries and its vote.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;

use super::{CheckpointWriter, Partition, Runs};
use crate::queue::Payloads;
use crate::queue::cache::{Key, StoredRun};
use crate::storage::StorageError;
use crate::storage::archive::Archive;
use crate::storage::checkpoint::{Checkpoint, read_run};
use crate::storage::extent::{DataFile, Extent};
use crate::storage::folder::CHECKPOINT_COPY;
use crate::storage::format::FileKind;
use crate::storage::places::Places;
use crate::storage::replicated::CLUSTER;

/// A file is replaced if its survivors have less of it, in percent.
const THINNED_PERCENT: u64 = 90;
/// About the bytes in a checkpoint of the places of a run of survivors, and of the gap after it.
const RUN_BYTES: usize = 32;

/// The payloads that a committed checkpoint needs, with their partitions, in order and disjoint.
#[derive(Debug)]
pub struct Survivors(pub(in crate::storage) Vec<(u16, StoredRun)>);

impl Survivors {
    /// Replaces the earlier checkpoint of an archive by one that frees files, as many as the room
    /// for copies allows. Returns `None` if no file is worth that.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn thin(&self, archive: &Arc<Archive>) -> Result<Option<Arc<Checkpoint>>, StorageError> {
        let own = archive.checkpoint();
        if !own.is_of_cluster() || !own.is_outlined() {
            return Ok(None);
        }
        let partitions = (0..own.places.len() as u16).map(|number| self.partition(&own, number));
        let partitions = Vec::from_iter(partitions);
        let _loan = archive.borrow_all();
        let files = choose(&own, &partitions, archive.measure().free_bytes / 4 * 3);
        if files.is_empty() {
            return Ok(None);
        }
        // If there is a copy, it could pass for one of the new checkpoint, which has the same name.
        let _ = fs::remove_file(archive.folder().path().join(CHECKPOINT_COPY));
        let name = (own.last(0), own.part(0)?.0.term);
        let mut writer = CheckpointWriter::create(archive, (CLUSTER, partitions.len()), name)?;
        for (index, kind) in own.kinds().enumerate() {
            writer.add(kind, &own.part(index)?.1)?;
        }
        writer.partitions = partitions;
        let (hollow, mut copies) = (writer.store(&[])?.0, Vec::new());
        writer.finish_records()?;
        writer.copy(&files, &mut copies)?;
        for (partition, (copied, mut copies)) in writer.partitions.iter_mut().zip(copies) {
            copies.replace(&[], partition.given_up(&copied, &hollow));
            partition.places.replace(&copied, copies);
        }
        let logs = (own.contents.logs_from, own.contents.open_logs.clone());
        writer.finish(|partition| own.last(partition), logs).map(Some)
    }

    /// Returns all extents of a partition, with the survivors of each as its needed runs.
    fn partition(&self, own: &Checkpoint, number: u16) -> Partition {
        let payloads = Payloads::after(&own.contents.partitions[usize::from(number)].1);
        let mut partition = Partition { payloads, ..Partition::default() };
        let end_of = |run: &StoredRun| run.first + u64::from(run.count);
        for (key, from, extent) in without_overlaps(&own.places[usize::from(number)]) {
            let (first, end) = ((number, key, from), (number, key, extent.end()));
            let next = self.0.partition_point(|(of, run)| (*of, run.key, end_of(run)) <= first);
            let runs = self.0[next..].iter().take_while(|(of, it)| (*of, it.key, it.first) < end);
            let runs = runs.map(|(_, run)| (run.first.max(from), end_of(run).min(extent.end())));
            partition.add((key, extent, runs.map(|(at, end)| (at, (end - at) as u32)).collect()));
        }
        partition
    }
}

impl Partition {
    /// Returns places in a hollow file for the payloads of some extents that are not needed.
    fn given_up(&self, extents: &[(Key, u64)], hollow: &Arc<DataFile>) -> Places {
        let mut places = Places::default();
        for (key, mut first, extent) in without_overlaps(&self.places) {
            if extents.binary_search(&(key, extent.end())).is_err() {
                continue;
            }
            for (next, count) in self.runs(key, extent).into_iter().chain([(extent.end(), 0)]) {
                if next > first {
                    // A read fails, since this byte is beyond the end of the file.
                    let run = StoredRun { key, first, count: (next - first) as u32 };
                    places.push(key, Extent::new(run, &[0], hollow, hollow.length()));
                }
                first = next + u64::from(count);
            }
        }
        places
    }

    /// Returns the bytes that a copy of some runs of an extent needs. They are read for that.
    fn weigh(&self, key: Key, extent: &Extent, runs: Runs) -> u64 {
        let (mut bytes, mut last) = (Vec::new(), (None, Vec::new()));
        let read = runs.iter().try_for_each(|&(first, count)| {
            read_run(&self.places, StoredRun { key, first, count }, &mut last, &mut bytes).map(drop)
        });
        // A damaged extent is not copied, so its whole file would stay.
        read.map_or(extent.file.length(), |()| (bytes.len() + RUN_BYTES * runs.len()) as u64)
    }
}

/// Returns each extent with its first position that the one before it does not have.
fn without_overlaps(places: &Places) -> impl Iterator<Item = (Key, u64, &Extent)> {
    places.after(None).scan(None, |before, (key, extent)| {
        let same = before.replace((key, extent.end())).filter(|(of, _)| *of == key);
        Some((key, same.map_or(0, |(_, end)| end).max(extent.first), extent))
    })
}

/// Returns the sorted names of the emptiest files whose survivors fit into so many bytes.
fn choose(own: &Checkpoint, partitions: &[Partition], mut room: u64) -> Vec<(FileKind, u16, u64)> {
    let mut files = BTreeMap::new();
    for partition in partitions {
        for (key, extent @ Extent { file, .. }) in partition.places.after(None) {
            let entry = files.entry(file.stored.header.name());
            let (_, estimate, extents) = entry.or_insert((file, 0, Vec::new()));
            let runs = partition.runs(key, extent);
            // The number of survivors misleads if they are short, and their blocks do if they are
            // scattered.
            let count: u64 = runs.iter().map(|(_, count)| u64::from(*count)).sum();
            let blocks = runs.iter().map(|(at, count)| extent.part(*at..at + u64::from(*count)));
            let by_blocks = blocks.map(|part| u64::from(part.bytes)).sum();
            *estimate += (u64::from(extent.bytes) * count / u64::from(extent.count)).min(by_blocks);
            extents.push((partition, key, extent));
        }
    }
    let is_thin = |file: &DataFile, bytes| 100 * bytes < THINNED_PERCENT * file.length();
    let mut files = Vec::from_iter(files.into_values().filter(|(file, estimate, _)| {
        !own.is_continued_by(&file.stored.header) && !file.is_hollow() && is_thin(file, *estimate)
    }));
    files.sort_by_key(|(file, estimate, _)| 1_000 * estimate / file.length());
    let mut chosen = Vec::new();
    for (file, estimate, extents) in files {
        let weights = extents.iter().map(|(of, key, it)| of.weigh(*key, it, of.runs(*key, it)));
        let bytes = if estimate <= room { weights.sum() } else { estimate };
        if bytes <= room && is_thin(file, bytes) {
            room -= bytes;
            chosen.push(file.stored.header.name());
        }
    }
    chosen.sort_unstable();
    chosen
}
