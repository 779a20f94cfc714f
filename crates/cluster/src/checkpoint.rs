//! The checkpoint of a host: the roster, and then the state of each partition in turn.

use crate::log::{Payload, damaged, read_entry};
use crate::roster::Roster;
use crate::wire::{END, Piece};
use bytes::Bytes;
use prost::Message;
use ringway_protocol::{Level, QueueOptions, Rejection};
use ringway_shards::queue::partitions::Partitions;
use ringway_shards::queue::stores::Stores;
use ringway_shards::queue::{Store, StoreConfig};
use ringway_shards::storage::StorageError;
use ringway_shards::storage::checkpoint::CheckpointWriter;
use ringway_shards::storage::folder::{Folder, StoredFile, files, last_checkpoint};
use ringway_shards::storage::format::{EntryHeader, FILE_HEADER_BYTES};
use ringway_shards::storage::recovery::{Progress, recover};
use ringway_shards::storage::replicated::{CLUSTER, MEMBERS};
use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;

const START: u64 = FILE_HEADER_BYTES as u64;

/// An open checkpoint. It stays readable when its file is deleted.
#[derive(Debug)]
pub struct Checkpoint {
    pub(crate) stored: StoredFile,
    pub(crate) file: File,
    /// The index of the last entry that it includes.
    pub index: u64,
    /// The term of that entry.
    pub term: u32,
    /// The cluster at that time.
    pub roster: Roster,
}

impl Checkpoint {
    pub(crate) fn open(stored: StoredFile) -> Result<Self, StorageError> {
        let file = File::open(&stored.path).map_err(StorageError::at(&stored.path))?;
        let (header, roster) = read_entry((&file, &stored), START)?;
        let roster = Roster::decode(roster).ok().filter(|_| header.partition == MEMBERS);
        let roster = roster.ok_or_else(|| damaged(&stored, START, "the members are missing"))?;
        Ok(Self { index: stored.header.number, term: header.term, roster, stored, file })
    }

    /// Returns the changes that restore the queues, with their partitions.
    pub fn sections(&self) -> impl Iterator<Item = Result<(u16, Bytes), StorageError>> {
        let parts = self.parts_from(START).map(|it| it.map(|(it, part)| (it.partition, part)));
        parts.filter(|part| !matches!(part, Ok((MEMBERS, _))))
    }

    /// Returns about so many bytes from an offset on, for another host.
    pub(crate) fn piece(&self, offset: u64, bytes: usize) -> Result<Piece, StorageError> {
        let (index, term) = (self.index, self.term);
        let mut piece = Piece { index, term, offset, next: offset, ..Piece::default() };
        for part in self.parts_from(START + offset) {
            let (header, part) = part?;
            piece.partitions.push(header.partition.into());
            piece.parts.push(part);
            piece.next += header.bytes() as u64;
            if piece.next - offset >= bytes as u64 {
                return Ok(piece);
            }
        }
        Ok(Piece { next: END, ..piece })
    }

    fn parts_from(
        &self,
        offset: u64,
    ) -> impl Iterator<Item = Result<(EntryHeader, Bytes), StorageError>> {
        let mut next = Some(offset);
        std::iter::from_fn(move || {
            let offset = next.take()?;
            let read = read_entry((&self.file, &self.stored), offset);
            match &read {
                Ok((_, part)) if part.is_empty() => return None,
                Ok((header, _)) => next = Some(offset + header.bytes() as u64),
                Err(_) => {}
            }
            Some(read)
        })
    }
}

/// Returns the cluster of a data directory as of its last checkpoint, or `None` if the directory
/// belongs to no cluster. A server may be using the directory.
///
/// # Errors
/// See [`StorageError`].
pub fn roster_in(directory: &Path) -> Result<Option<Roster>, StorageError> {
    let files = files(directory, Folder::read_settings(directory)?.folder)?;
    last_checkpoint(&files, CLUSTER).map(|it| Ok(Checkpoint::open(it.clone())?.roster)).transpose()
}

/// What the next checkpoint is made of.
#[derive(Debug)]
pub struct Plan {
    /// `None` for the first checkpoint of a cluster, which has the queues of a single host.
    pub(crate) before: Option<Arc<Checkpoint>>,
    pub(crate) entries: Vec<Payload>,
    pub(crate) index: u64,
    pub(crate) term: u32,
    pub(crate) roster: Roster,
}

impl Plan {
    pub(crate) fn write(&self, folder: &Folder) -> Result<Checkpoint, StorageError> {
        let mut writer = CheckpointWriter::create(folder, CLUSTER, (self.index, self.term))?;
        writer.add(MEMBERS, &self.roster.encode_to_vec())?;
        match &self.before {
            Some(before) => self.continue_from(before, &mut writer)?,
            None => self.import(folder, &mut writer)?,
        }
        let checkpoint = Checkpoint::open(writer.finish()?)?;
        if self.before.is_none() {
            // The next start deletes any file that is left.
            let files = folder.files().into_iter().flatten();
            files
                .filter(|it| it.header.owner != CLUSTER)
                .for_each(|it| _ = fs::remove_file(it.path));
        }
        Ok(checkpoint)
    }

    /// Needs the memory of one partition at a time.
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
        let unfit = |why: Rejection| {
            damaged(&before.stored, START, format!("the log does not continue it: {why}"))
        };
        let (mut earlier, mut buffer) = (before.sections().peekable(), Vec::new());
        for (partition, places) in (0..).zip(places) {
            let mut store = None;
            let new = || Store::new(StoreConfig { partition: partition as u8, ..self.config() });
            let is_due =
                |it: &Result<(u16, _), _>| it.as_ref().map_or(true, |it| it.0 == partition);
            while let Some(section) = earlier.next_if(is_due) {
                store.get_or_insert_with(new).apply(&section?.1).map_err(unfit)?;
            }
            for (entry, range) in places {
                let changes = entry.read_range(range, &mut buffer)?;
                store.get_or_insert_with(new).apply(changes).map_err(unfit)?;
            }
            store.iter().try_for_each(|store| writer.add_store(partition, store))?;
        }
        Ok(())
    }

    fn import(&self, folder: &Folder, writer: &mut CheckpointWriter) -> Result<(), StorageError> {
        let mut stores = Stores::new(Partitions::new(folder.partitions(), 1), 0, self.config());
        let last = recover(folder, &folder.files()?, 0, (&mut stores, &Progress::default()))?;
        let mut used = last.into_iter().zip(stores.iter()).filter(|((_, last), _)| *last > 0);
        used.try_for_each(|((partition, _), store)| writer.add_store(partition, store))
    }

    fn config(&self) -> StoreConfig {
        let defaults = QueueOptions { level: Level::Replicated, ..QueueOptions::default() };
        StoreConfig::for_checkpoints(defaults, self.roster.seed)
    }
}
