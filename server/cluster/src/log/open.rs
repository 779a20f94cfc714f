//! Reads the log from the data directory at the start.

use super::files::{Files, Used};
use super::{Log, Slot};
use crate::checkpoint::Checkpoint;
use crate::entries::{damaged, read_entry};
use crate::roster::Roster;
use bytes::Buf;
use prost::Message;
use ringway_shards::storage::StorageError;
use ringway_shards::storage::archive::Archive;
use ringway_shards::storage::files::Prepared;
use ringway_shards::storage::inspect::{Found, Replica, Snapshot};
use ringway_shards::storage::replicated::{CLUSTER, MEMBERS};
use std::collections::VecDeque;
use std::sync::Arc;

impl Log {
    /// Verifies the log files after the checkpoint, and deletes those that were never used.
    pub fn open(archive: &Archive) -> Result<Self, StorageError> {
        let snapshot = Snapshot::open(archive.folder().path())?;
        let replica = snapshot.replica()?;
        let checkpoint = Some(archive.checkpoint()).filter(|it| it.is_of_cluster());
        let checkpoint = checkpoint.map(Checkpoint::open).transpose()?;
        checkpoint
            .iter()
            .flat_map(Checkpoint::sections)
            .try_for_each(|section| section.map(drop))?;
        let mut log = Self { files: open_files(archive, &snapshot, &replica)?, ..Self::default() };
        if let Some(found) = replica.vote {
            let mut vote = log.content(found)?;
            let short = |_| damaged(&found.file.stored, found.offset, "the vote is too short");
            log.state.term = found.header.term.into();
            log.state.vote = vote.try_get_u64_le().map_err(short)?;
            log.state.commit = vote.try_get_u64_le().map_err(short)?;
        }
        checkpoint.into_iter().for_each(|checkpoint| log.compact(checkpoint));
        replica.entries.iter().try_for_each(|found| log.add(*found))?;
        match replica.vote.filter(|_| log.state.commit > log.last()) {
            Some(Found { file, offset, .. }) => {
                Err(damaged(&file.stored, offset, "committed entries are missing"))
            }
            None => {
                log.note_payloads(archive, log.state.commit)?;
                log.files.resume(archive).map(|()| log)
            }
        }
    }

    fn add(&mut self, found: Found<'_>) -> Result<(), StorageError> {
        let Found { file, offset, header } = found;
        let mut length = header.length;
        if header.partition == MEMBERS {
            let roster = self.content(found)?;
            Roster::decode(&*roster)
                .map_err(|why| damaged(&file.stored, offset, why.to_string()))?;
            self.rosters.insert(header.index, roster);
            length = 0;
        }
        let (file, offset) = (file.stored.header.number as u32, offset as u32);
        self.slots.push_back(Slot { term: header.term, length, file, offset });
        Ok(())
    }

    fn content(&self, found: Found<'_>) -> Result<bytes::Bytes, StorageError> {
        let file = self.files.numbered(found.file.stored.header.number as u32);
        read_entry(&file.file, &file.data.stored, found.offset).map(|(_, content)| content)
    }
}

fn open_files(
    archive: &Archive,
    snapshot: &Snapshot,
    replica: &Replica<'_>,
) -> Result<Files, StorageError> {
    let (mut used, number) = (VecDeque::new(), archive.next_log_number() - 1);
    for data in archive.logs().into_iter().filter(|log| log.stored.header.owner == CLUSTER) {
        let found = snapshot.files().iter().find(|found| found.stored.path == data.stored.path);
        let Some(found) = found.filter(|found| found.entries() > 0) else {
            archive.delete_unused(&data)?;
            continue;
        };
        data.note_read(found.end);
        data.sync()?;
        let (file, seed) = (data.open()?, data.stored.header.seed());
        used.push_back(Used {
            file: Arc::new(Prepared { file, direct: None, data, seed }),
            last: found.highest_index(),
        });
    }
    Ok(Files::new(used, number, replica.vote.map_or(0, |vote| vote.header.index)))
}
