//! The checkpoint of a host: the roster, and then the state of each partition in turn.

use crate::entries::{Payload, damaged};
use crate::roster::Roster;
use crate::wire::{END, OUTLINED, PAYLOADS, Payloads, Piece};
use bytes::Bytes;
use prost::Message;
use ringway_protocol::{Level, QueueOptions};
use ringway_shards::queue::StoreConfig;
use ringway_shards::queue::partitions::Partitions;
use ringway_shards::queue::stores::Stores;
use ringway_shards::storage::StorageError;
use ringway_shards::storage::abstracts::Abstracts;
use ringway_shards::storage::archive::Archive;
use ringway_shards::storage::checkpoint;
use ringway_shards::storage::entries::Entries;
use ringway_shards::storage::folder::{Folder, StoredFile, files};
use ringway_shards::storage::format::{FILE_HEADER_BYTES, FileKind};
use ringway_shards::storage::groups::{self, Replicas};
use ringway_shards::storage::recovery::{Progress, recover};
use ringway_shards::storage::replicated::{CLUSTER, MEMBERS};
use ringway_shards::storage::writer::{CheckpointWriter, blocks_of};
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

const START: u64 = FILE_HEADER_BYTES as u64;

/// A file that marks a directory which has lost writes.
pub(crate) const OUTDATED: &str = "outdated";

/// An open checkpoint. Its files stay while it exists.
#[derive(Debug)]
pub struct Checkpoint {
    pub(crate) state: Arc<checkpoint::Checkpoint>,
    /// The index of the last entry that it includes.
    pub index: u64,
    /// The term of that entry.
    pub term: u32,
    /// The cluster at that time.
    pub roster: Roster,
}

impl Checkpoint {
    /// Reads the roster of a cluster's checkpoint.
    pub(crate) fn open(state: Arc<checkpoint::Checkpoint>) -> Result<Self, StorageError> {
        let has_members = state.kinds().next() == Some(MEMBERS);
        let first = has_members.then(|| state.part(0)).transpose()?;
        let first =
            first.and_then(|(header, roster)| Some((header.term, Roster::decode(roster).ok()?)));
        let (term, roster) =
            first.ok_or_else(|| damaged(file_of(&state), START, "the members are missing"))?;
        Ok(Self { index: state.last(0), term, roster, state })
    }

    /// Returns the changes that restore the queues without their payloads, with their partitions.
    pub fn sections(&self) -> impl Iterator<Item = Result<(u16, Bytes), StorageError>> {
        let parts = (1..self.state.kinds().count()).map(|index| self.state.part(index));
        parts.map(|part| part.map(|(header, changes)| (header.partition, changes)))
    }

    /// Creates and deletes directories, until the host of this checkpoint of group 0 has the wanted
    /// replicas. Adds those to `present` that may be opened, also if it fails.
    ///
    /// The first replicas of a split get their queues from this checkpoint, if it still has them.
    pub(crate) fn arrange(
        &self,
        archive: &Archive,
        wanted: &Replicas,
        present: &mut Replicas,
    ) -> Result<(), StorageError> {
        let (split, host) = (self.roster.split.as_ref().expect("it is split"), archive.folder());
        let listed = groups::listed(host.path(), split.count())?;
        let (kept, old): (Replicas, Replicas) =
            listed.iter().partition(|(group, id)| wanted.get(group) == Some(id));
        *present = kept;
        for (group, id) in old {
            log::warn!("the Raft group {group} has moved or was recovered, so its copy is deleted");
            archive.drop_group(group, id)?;
        }
        for (&group, &id) in wanted {
            if groups::replica_in(host.path(), group) == Some(id) {
                continue;
            }
            if present.contains_key(&group) {
                return archive.require_groups(wanted, split.count());
            }
            if split.is_done || id != host.id() {
                archive.add_group(group, id)?;
                continue;
            }
            let members = self.roster.of_group(group).expect("it is split").encode_to_vec();
            let partitions = Vec::from_iter(split.partitions(group));
            archive.found_group(group, split.index, &members, &self.state, &partitions)?;
        }
        if listed != *wanted {
            groups::list(host.path(), wanted)?;
        }
        present.clone_from(wanted);
        Ok(())
    }

    /// Returns the piece that another host has asked for, with about so many bytes.
    pub(crate) fn piece(&self, wanted: &Piece, bytes: usize) -> Result<Piece, StorageError> {
        let (index, term, offset) = (self.index, self.term, wanted.offset);
        let can_outline = self.state.is_outlined();
        let mut piece =
            Piece { index, term, offset, next: offset, can_outline, ..Piece::default() };
        if offset >= PAYLOADS {
            let runs = wanted.payloads.iter();
            let runs = runs.filter_map(|it| Some((it.partition.try_into().ok()?, it.run()?)));
            for (partition, run, bytes) in self.state.payloads(runs, bytes)? {
                let named = Payloads::named(partition, run);
                piece.payloads.push(Payloads { bytes: bytes.into(), ..named });
            }
            return Ok(Piece { next: offset + 1, ..piece });
        }
        let mut left = bytes;
        while let Some((partition, part, next)) = self.part(piece.next, left)? {
            (piece.next, left) = (next, left.saturating_sub(part.len()));
            piece.partitions.push(partition.into());
            piece.parts.push(part);
            if left == 0 {
                return Ok(piece);
            }
        }
        Ok(Piece { next: if offset >= OUTLINED { PAYLOADS } else { END }, ..piece })
    }

    /// Returns the partition and the changes of the part at an offset, and the next offset.
    fn part(&self, offset: u64, bytes: usize) -> Result<Option<(u16, Bytes, u64)>, StorageError> {
        let Some(index) = offset.checked_sub(OUTLINED).map(|index| index as usize) else {
            let filled = self.state.filled_part(offset, bytes)?;
            return Ok(filled.map(|(partition, part, next)| (partition, part.into(), next)));
        };
        let part = self.state.kinds().nth(index).map(|_| self.state.part(index)).transpose()?;
        Ok(part.map(|(header, part)| (header.partition, part, offset + 1)))
    }
}

fn file_of(state: &checkpoint::Checkpoint) -> &StoredFile {
    &state.file().expect("the checkpoint of a cluster has a file").stored
}

/// Returns the cluster of a data directory as of its last checkpoint, or `None` if the directory
/// belongs to no cluster. A server may be using the directory.
///
/// # Errors
/// See [`StorageError`].
pub fn roster_in(directory: &Path) -> Result<Option<Roster>, StorageError> {
    Ok(start_of(directory)?.map(|(_, roster)| roster))
}

/// The term and the index of a checkpoint, and its roster.
type Start = ((u32, u64), Roster);

/// Like [`roster_in`], with the last entry of that checkpoint.
pub(crate) fn start_of(directory: &Path) -> Result<Option<Start>, StorageError> {
    let files = files(directory, Folder::read_settings(directory)?.folder)?;
    let is_ours =
        |it: &&StoredFile| (it.header.kind, it.header.owner) == (FileKind::Checkpoint, CLUSTER);
    let Some(last) = files.iter().rfind(is_ours) else { return Ok(None) };
    let file = File::open(&last.path).map_err(StorageError::at(&last.path))?;
    let mut entries = Entries::new(&file, last.header.seed(), START);
    let start = entries.next_entry().and_then(|(_, header, bytes)| {
        Some(((header.term, last.header.number), Roster::decode(bytes).ok()?))
    });
    start.map(Some).ok_or_else(|| damaged(last, START, "the members are missing"))
}

/// What the next checkpoint is made of.
#[derive(Debug)]
pub struct Plan {
    /// `None` for the first checkpoint of a cluster, which has the queues of a single host.
    pub(crate) before: Option<Arc<Checkpoint>>,
    /// The entries after it. They are read only if the abstracts are missing.
    pub(crate) entries: Vec<Payload>,
    pub(crate) abstracts: Option<Vec<Abstracts>>,
    pub(crate) index: u64,
    pub(crate) term: u32,
    pub(crate) roster: Roster,
    /// The number of the first log file that a start has to read.
    pub(crate) logs_from: u64,
    /// Whether it is written only to free files.
    pub(crate) is_idle: bool,
}

impl Plan {
    pub(crate) fn write(&self, archive: &Arc<Archive>) -> Result<Checkpoint, StorageError> {
        let owner = (CLUSTER, self.roster.partitions as usize);
        let mut writer = CheckpointWriter::create(archive, owner, (self.index, self.term))?;
        writer.add(MEMBERS, &self.roster.encode_to_vec())?;
        match (&self.before, &self.abstracts) {
            _ if self.roster.has_no_queues() => {}
            (Some(before), Some(abstracts)) => {
                let last = vec![self.index; owner.1];
                writer.add_abstracts(&before.state, self.config(), abstracts, &last)?;
            }
            (Some(before), None) => self.continue_from(before, &mut writer)?,
            (None, _) => self.import(archive, &mut writer)?,
        }
        let logs = (self.logs_from, Vec::new());
        writer.copy_forward(&logs, self.is_idle);
        Checkpoint::open(writer.finish(|_| self.index, logs)?)
    }

    fn continue_from(
        &self,
        before: &Checkpoint,
        writer: &mut CheckpointWriter,
    ) -> Result<(), StorageError> {
        let mut places = vec![Vec::new(); self.roster.partitions as usize];
        for entry in &self.entries {
            for (partition, range) in entry.ranges()? {
                places[usize::from(partition)].push((entry, range));
            }
        }
        let blocks = Vec::from_iter(places.iter().map(|it| blocks_of(it, |it| it.1.len())));
        let counts = Vec::from_iter(blocks.iter().map(Vec::len));
        let bytes = self.entries.iter().map(|it| it.bytes() as u64).sum();
        writer.add_replayed(&before.state, self.config(), &counts, bytes, |at, block, out| {
            let mut buffer = Vec::new();
            for (entry, range) in blocks[at][block] {
                out.extend_from_slice(entry.read_range(range.clone(), &mut buffer)?);
            }
            Ok(())
        })
    }

    /// Adds the queues of a single host. Their payloads stay in its log files.
    fn import(&self, archive: &Archive, writer: &mut CheckpointWriter) -> Result<(), StorageError> {
        let partitions = Partitions::new(archive.folder().partitions(), 1);
        let mut stores = Stores::new(partitions, 0, self.config());
        archive.forget_entries();
        let last = recover(archive, 0, &mut stores, &Progress::default())?;
        archive.freeze();
        archive.logs().iter().try_for_each(|log| log.sync())?;
        // After `ringway data repartition`, a partition has queues before its first entry.
        let all = last.into_iter().zip(stores.iter());
        let mut used = all.filter(|((_, last), store)| *last > 0 || store.queues() > 0);
        used.try_for_each(|((partition, _), store)| writer.add_store(partition, store))
    }

    fn config(&self) -> StoreConfig {
        let defaults = QueueOptions { level: Level::Replicated, ..QueueOptions::default() };
        StoreConfig::for_checkpoints(defaults, self.roster.seed)
    }
}
