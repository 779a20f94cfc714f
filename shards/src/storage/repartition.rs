//! Changes the number of partitions of a single host's directory, which no server may use.
//!
//! A new checkpoint gets the converted state, with copies of all payloads. It replaces all earlier
//! files at once. The settings follow it; until they have, no server opens the directory.

use std::io;
use std::path::Path;
use std::sync::Arc;

use ringway_protocol::Rejection;

use super::StorageError;
use super::archive::Archive;
use super::checkpoint::Checkpoint;
use super::checkpointing::Checkpointing;
use super::files::FileSizes;
use super::folder::Folder;
use super::format::{ALL, FileKind};
use super::recovery::{Progress, recover, scratch_config};
use super::replicated::CLUSTER;
use super::writer::CheckpointWriter;
use crate::queue::Repartition;
use crate::queue::partitions::Partitions;
use crate::queue::stores::Stores;

/// Bytes of changes that are converted at once.
const PART_BYTES: usize = 1 << 20;

/// Gives a directory 1 to 256 partitions. Returns how many it had.
///
/// # Errors
/// See [`StorageError`]. The queues are unchanged or completely converted.
pub fn repartition(path: &Path, partitions: usize) -> Result<usize, StorageError> {
    let mut folder = Folder::open_existing(path)?;
    let files = folder.files()?;
    if files.iter().any(|file| file.header.owner == CLUSTER) {
        let why = "a cluster keeps its partitions: move the queues to a new cluster instead";
        return Err(StorageError::at(path)(io::Error::other(why)));
    }
    let before = folder.partitions();
    let headers = files.iter().map(|file| file.header);
    let checkpoints = headers.filter(|it| (it.kind, it.owner) == (FileKind::Checkpoint, ALL));
    // An earlier call may have been interrupted after its checkpoint. This also shows that the
    // settings can be changed, before any queue is.
    let last = checkpoints.max_by_key(|it| it.number);
    folder.set_partitions(last.map_or(before, |it| it.shards.into()))?;
    let folder = Arc::new(folder);
    if folder.partitions() != partitions {
        let archive = Archive::open(folder.clone(), FileSizes::default())?;
        write_converted(&archive, partitions)?;
        while archive.sweep()? {}
        archive.delete_spare(0);
    }
    Arc::into_inner(folder).expect("the archive is closed").set_partitions(partitions)?;
    Ok(before)
}

fn write_converted(archive: &Arc<Archive>, partitions: usize) -> Result<(), StorageError> {
    let folder = archive.folder();
    let config = scratch_config(0, folder.seed());
    let mut stores = Stores::new(Partitions::new(folder.partitions(), 1), 0, config);
    recover(archive, 0, &mut stores, &Progress::default())?;
    drop(stores);
    Checkpointing::write_all(archive, config)?;
    let state = archive.checkpoint();
    let number = state.file().expect("it was just written").stored.header.number + 1;
    let refused = |why: Rejection| StorageError::at(folder.path())(io::Error::other(why.sentence));
    let mut conversion = Repartition::new(folder.partitions(), partitions);
    visit_parts(&state, |partition, changes| conversion.note(partition, changes).map_err(refused))?;
    let mut writer = CheckpointWriter::create(archive, (ALL, partitions), (number, 1))?;
    let mut parts = Vec::new();
    let mut write = |parts: &mut Vec<(u16, Vec<u8>)>| {
        parts.drain(..).try_for_each(|(partition, changes)| writer.add_filled(partition, &changes))
    };
    visit_parts(&state, |partition, changes| {
        let mut add = |partition, changes: &[u8]| parts.push((partition, changes.to_vec()));
        conversion.convert(partition, changes, &mut add).map_err(refused)?;
        write(&mut parts)
    })?;
    conversion.finish(&mut |partition, changes| parts.push((partition, changes.to_vec())));
    write(&mut parts)?;
    writer.finish(|_| 0, (archive.next_log_number(), Vec::new())).map(drop)
}

/// Calls `visit` with the partition and the changes of each part, including their payloads.
fn visit_parts(
    state: &Checkpoint,
    mut visit: impl FnMut(u16, &[u8]) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut position = 0;
    while let Some((partition, changes, next)) = state.filled_part(position, PART_BYTES)? {
        visit(partition, &changes)?;
        position = next;
    }
    Ok(())
}
