//! Writes all that is intact in a directory to a new one, for a single host.
//!
//! First the damaged bytes are restored where that is possible, in a mirror of the directory.
//!
//! Each partition is [salvaged](attempts) from the intact parts of the checkpoint and the intact
//! entries after it. A damaged checkpoint is replaced by its copy. Without one, the places in the
//! checkpoint still lead to the messages. All log files are then tried as well, and the result with
//! more messages is used. The new directory has one checkpoint, and copies of the payloads.

mod attempts;
mod correction;
mod mirror;
mod raft_log;
mod remains;
mod restoring;
mod syndrome;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringway_protocol::Rejection;

use self::attempts::{Salvaged, Subject};
use self::correction::Correction;
use self::remains::Remains;
pub use self::syndrome::Trust;
use super::StorageError;
use super::archive::Archive;
use super::checkpoint::read_run;
use super::files::FileSizes;
use super::folder::{BACKUP_MARK, Folder, SETTINGS, names, random, sync_folder};
use super::format::ALL;
use super::inspect::{Damage, create_empty};
use super::recovery::scratch_config;
use super::writer::CheckpointWriter;
use crate::queue::partitions::Partitions;
use crate::queue::{Loss, fill_in};

/// The folder within the new directory that has its files until they are complete. No server uses a
/// directory with it.
const UNFINISHED: &str = "unfinished";
/// The folder there that has the corrected files of the old directory meanwhile.
const MIRROR: &str = "corrected";
/// Bytes of payloads that are copied at once.
const PART_BYTES: usize = 1 << 20;

/// The result of a repair.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Repaired {
    /// The damaged places of the old directory.
    pub damages: Vec<Damage>,
    /// Those of them whose bytes were restored.
    pub corrected: Vec<Damage>,
    /// What the new directory is known to lack.
    pub losses: Vec<Loss>,
    /// The partitions that may have lost changes, such as acknowledgements or whole new queues.
    pub incomplete: Vec<u16>,
    /// Whether the old directory is that of a cluster's host.
    pub is_of_cluster: bool,
    /// The queues and the messages of the new directory.
    pub queues: u64,
    /// See `queues`.
    pub messages: u64,
}

/// A repair that has corrected what it can. Dropping it deletes the corrected files.
#[derive(Debug)]
pub struct Repair {
    original: PathBuf,
    target: PathBuf,
    is_target_new: bool,
    /// The mirror, and all its directories: itself and those of Raft groups.
    mirror: PathBuf,
    folders: Vec<PathBuf>,
    correction: Correction,
    /// Keeps servers out of the original, unless its settings do.
    _locked: Option<Folder>,
}

impl Repair {
    /// Begins to repair a directory that no server uses. `target` must be empty or not exist.
    ///
    /// # Errors
    /// See [`StorageError`], as for all methods. The old directory is not changed, and no server
    /// uses an unfinished target.
    pub fn begin(path: &Path, target: &Path, trust: Trust) -> Result<Self, StorageError> {
        let locked = match Folder::open_damaged(path) {
            Err(StorageError::Damaged { .. }) => None,
            opened => Some(opened?.0),
        };
        let is_target_new = !target.exists();
        create_empty(target)?;
        let mut repair = Self {
            original: path.to_owned(),
            target: target.to_owned(),
            is_target_new,
            mirror: target.join(MIRROR),
            folders: Vec::new(),
            correction: Correction::new(trust),
            _locked: locked,
        };
        mirror::create(path, &repair.mirror, &mut repair.folders)?;
        let corrected = repair.folders.iter().try_for_each(|it| repair.correction.correct(it));
        let corrected = corrected.and_then(|()| repair.correction.correct_groups(&repair.mirror));
        corrected.map_err(|error| repair.blame_original(error))?;
        Ok(repair)
    }

    /// Returns a directory like the old one with the corrections. It must not be changed.
    pub fn corrected(&self) -> &Path {
        &self.mirror
    }

    /// Returns true if any bytes were restored.
    pub fn has_corrected(&self) -> bool {
        !self.correction.corrected.is_empty()
    }

    /// Makes the target a single host with all that is intact now. `cluster` has the partitions and
    /// the seed of the old directory's cluster, if they are known.
    pub fn salvage(self, cluster: Option<(usize, u64)>) -> Result<Repaired, StorageError> {
        let salvaged = salvage_all(&self.mirror, &self.target, cluster);
        let repaired = salvaged.map_err(|error| self.blame_original(error))?;
        fs::remove_dir_all(&self.mirror).map_err(StorageError::at(&self.mirror))?;
        move_files(&self.target.join(UNFINISHED), &self.target)?;
        Ok(self.complete(repaired))
    }

    /// Makes the target a copy of the old directory with the corrections. The result has only the
    /// corrected places.
    pub fn copy(self) -> Result<Repaired, StorageError> {
        mirror::detach_all(&self.folders)?;
        move_files(&self.mirror, &self.target)?;
        Ok(self.complete(Repaired::default()))
    }

    /// Adds the corrections to a result, and lets it name the files of the old directory.
    fn complete(&self, mut repaired: Repaired) -> Repaired {
        let Correction { corrected, declined, .. } = &self.correction;
        repaired.corrected.clone_from(corrected);
        repaired.damages.extend(corrected.iter().chain(declined).cloned());
        for list in [&mut repaired.damages, &mut repaired.corrected] {
            for Damage { path, what, .. } in list.iter_mut() {
                let original = self.original_of(path);
                *what = what.replace(&*path.to_string_lossy(), &original.to_string_lossy());
                *path = original;
            }
            list.sort_by(|one, other| (&one.path, one.offset).cmp(&(&other.path, other.offset)));
            list.dedup();
        }
        repaired
    }

    fn blame_original(&self, mut error: StorageError) -> StorageError {
        if !error.is_full()
            && let StorageError::Io { path, .. }
            | StorageError::Damaged { path, .. }
            | StorageError::Newer { path, .. } = &mut error
        {
            *path = self.original_of(path);
        }
        error
    }

    fn original_of(&self, path: &Path) -> PathBuf {
        path.strip_prefix(&self.mirror).map_or_else(|_| path.into(), |it| self.original.join(it))
    }
}

impl Drop for Repair {
    fn drop(&mut self) {
        // Both fail after a complete repair: the mirror is gone, and the target is not empty.
        let _ = fs::remove_dir_all(&self.mirror);
        if self.is_target_new {
            let _ = fs::remove_dir(&self.target);
        }
    }
}

/// Corrects single bits, and [salvages](Repair::salvage) the result.
///
/// # Errors
/// See [`Repair::begin`].
pub fn repair(
    path: &Path,
    target: &Path,
    cluster: Option<(usize, u64)>,
) -> Result<Repaired, StorageError> {
    Repair::begin(path, target, Trust::Bit)?.salvage(cluster)
}

fn salvage_all(
    path: &Path,
    target: &Path,
    cluster: Option<(usize, u64)>,
) -> Result<Repaired, StorageError> {
    let (mut folder, damage) = Folder::open_damaged(path)?;
    cluster.into_iter().for_each(|cluster| folder.assume(cluster));
    let mut remains = Remains::find(&folder)?;
    remains.damages.extend(damage.map(Damage::from));
    let (unfinished, count) = (target.join(UNFINISHED), folder.partitions());
    // Stored hashes need the same seed.
    let new = Folder::open(&unfinished, count, folder.created_ms(), [random()[0], folder.seed()])?;
    new.create(BACKUP_MARK, &[])?;
    let archive = Archive::open(Arc::new(new), FileSizes::default())?;
    let mut writer = CheckpointWriter::create(&archive, (ALL, count), (1, 1))?;
    let mut repaired = Repaired { is_of_cluster: remains.is_of_cluster, ..Repaired::default() };
    for partition in 0..count as u16 {
        let salvaged = salvage(&folder, &mut remains, partition)?;
        write(&salvaged, partition, &mut writer, target)?;
        repaired.queues += salvaged.store.queues() as u64;
        repaired.messages += salvaged.store.messages();
        let is_incomplete = salvaged.has_lost_changes || remains.may_lack_changes(partition);
        repaired.incomplete.extend(is_incomplete.then_some(partition));
        repaired.losses.extend(salvaged.losses);
        repaired.damages.extend(salvaged.damages);
    }
    writer.finish(|_| 0, (1, Vec::new()))?;
    repaired.damages.append(&mut remains.damages);
    Ok(repaired)
}

/// Moves the files of a folder, and deletes it. No server uses the target before the last step.
fn move_files(unfinished: &Path, target: &Path) -> Result<(), StorageError> {
    let files = names(unfinished)?.into_iter().filter(|name| name != SETTINGS);
    for name in files.chain([SETTINGS.to_owned()]) {
        let from = unfinished.join(&name);
        fs::rename(&from, target.join(name)).map_err(StorageError::at(&from))?;
        sync_folder(target)?;
    }
    fs::remove_dir(unfinished).map_err(StorageError::at(unfinished))
}

fn salvage(
    folder: &Folder,
    remains: &mut Remains,
    partition: u16,
) -> Result<Salvaged, StorageError> {
    let config = scratch_config(partition, folder.seed());
    let partitions = Partitions::new(folder.partitions(), 1);
    let subject = Subject { config, partitions, folder: folder.path() };
    let (parts, is_whole) = (remains.parts(partition), remains.is_checkpoint_whole);
    let mut usual = None;
    if let Some(included) = remains.included(partition) {
        let (places, entries) =
            (remains.take_places(partition), remains.entries(partition, false)?);
        let mut salvaged = subject.salvage(&|attempt| {
            attempt.places = places.clone();
            if !is_whole {
                attempt.salvage.note_loss(&[]);
            }
            parts.iter().try_for_each(|part| attempt.apply(part))?;
            if let Some(part) = parts.iter().find(|part| !part.is_valid) {
                attempt.hold_unnamed(part.file.stored.header.created_ms);
            }
            attempt.replay(included, &entries)
        })?;
        let has_queues =
            is_whole || remains.queues(partition).iter().all(|id| salvaged.store.name(*id).is_ok());
        salvaged.has_lost_changes |= !has_queues || parts.iter().any(|part| !part.is_valid);
        if is_whole || !salvaged.has_lost_changes && salvaged.losses.is_empty() {
            return Ok(salvaged);
        }
        usual = Some(salvaged);
    }
    let entries = remains.entries(partition, true)?;
    let mut of_logs = subject.salvage(&|attempt| {
        if usual.is_none() {
            attempt.salvage.note_loss(&[]);
        }
        for part in &parts {
            match part.is_valid {
                true => attempt.salvage.apply_definitions(&part.read()?),
                false => attempt.salvage.note_loss(&part.read()?),
            }
        }
        attempt.replay(0, &entries)
    })?;
    of_logs.has_lost_changes |= !parts.is_empty();
    Ok(usual.filter(|it| it.store.messages() >= of_logs.store.messages()).unwrap_or(of_logs))
}

fn write(
    Salvaged { store, places, .. }: &Salvaged,
    partition: u16,
    writer: &mut CheckpointWriter,
    target: &Path,
) -> Result<(), StorageError> {
    let (mut last, mut failed) = ((None, Vec::new()), None);
    let mut add = |mut changes: &[u8]| {
        while !changes.is_empty() && store.queues() > 0 {
            let mut filled = Vec::new();
            let used = fill_in(changes, &mut filled, PART_BYTES, |run, out| {
                let read = read_run(places, run, &mut last, out).map_err(|it| failed = Some(it));
                read.ok().flatten().ok_or(Rejection::malformed("a payload has no place"))
            });
            changes = &changes[used.map_err(io::Error::other)?..];
            writer.add_filled(partition, &filled).map_err(|error| {
                failed = Some(error);
                io::Error::other("it cannot be written")
            })?;
        }
        Ok(())
    };
    let written = store.write_state(&mut add);
    written.map_err(|error| failed.unwrap_or_else(|| StorageError::at(target)(error)))
}
