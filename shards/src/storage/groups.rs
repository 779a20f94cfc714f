//! The files of the Raft groups of a split cluster.
//!
//! Group 0 has the data directory of the host. Each other group has a subdirectory, which is a
//! whole data directory with the same id. It begins with hard links to the files that have the
//! payloads of its partitions, so a split copies no backlog. Such a file counts for each group
//! with its share, and a group copies its payloads forward when it has much less than that.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

use super::StorageError;
use super::archive::Archive;
use super::checkpoint::Checkpoint;
use super::files::FileSizes;
use super::folder::{Folder, SETTINGS, publish, sync_folder, unfinished};
use super::replicated::{CLUSTER, MEMBERS};
use super::room::Room;
use super::writer::CheckpointWriter;
use crate::limits::QUIET_CHECKPOINT_BYTES;

/// The term of the first checkpoint of a group.
pub const FIRST_TERM: u32 = 1;

/// An empty file of the host, which says that all groups have got their directories.
pub const GROUPS: &str = "groups";

/// The files of a group are smaller by this factor, since a start reads the logs of all groups. But
/// they stay as large as this.
const SIZE_DIVISOR: u64 = 4;
const LOG_BYTES_MIN: u64 = 1 << 20;
/// The first logs and the reserves of a group, on the smallest volumes and on large ones.
const GROUP_BYTES_MIN: u64 = 1 << 20;
const GROUP_BYTES_MAX: u64 = 48 << 20;

/// What a directory knows of the others of its host.
#[derive(Debug)]
pub(super) struct Volume {
    /// The group of this directory, and the number of groups with which it shares the room.
    pub group: u8,
    pub groups: u8,
    /// The bytes that all may have together, if the file system is memory.
    bytes_max: Arc<AtomicU64>,
    /// The bytes that each has.
    used: Arc<Mutex<BTreeMap<u8, u64>>>,
}

impl Default for Volume {
    fn default() -> Self {
        Self { group: 0, groups: 1, bytes_max: Arc::new(u64::MAX.into()), used: Arc::default() }
    }
}

impl Volume {
    pub fn limit(&self, bytes: u64) {
        self.bytes_max.store(bytes, Relaxed);
    }

    pub fn bytes_max(&self) -> u64 {
        self.bytes_max.load(Relaxed)
    }

    /// Returns the bytes that a quiet directory frees. The groups leave no more than one would.
    pub fn quiet_checkpoint_bytes(&self) -> u64 {
        QUIET_CHECKPOINT_BYTES / u64::from(self.groups)
    }

    /// Notes the bytes of this directory, and returns those of all.
    pub fn note_used(&self, bytes: u64) -> u64 {
        let mut used = self.used.lock().unwrap_or_else(PoisonError::into_inner);
        used.insert(self.group, bytes);
        used.values().sum()
    }
}

fn name_of(group: u8) -> String {
    format!("group-{group:02}")
}

/// Returns the directory of a group within that of its host.
pub fn path_of(host: &Path, group: u8) -> PathBuf {
    host.join(name_of(group))
}

impl Archive {
    /// Returns the free bytes with which a volume of this size still accepts puts after a split.
    pub fn bytes_to_split(&self, groups: u32, volume_bytes: u64) -> u64 {
        let [least, most] = [GROUP_BYTES_MIN, GROUP_BYTES_MAX].map(|it| it * u64::from(groups));
        let margin = Room { bytes: volume_bytes, free_bytes: 0 }.margin_bytes(true);
        margin + 2 * self.checkpoint().bytes() + (volume_bytes / 8).clamp(least, most)
    }

    /// Opens the directory of one of so many groups. They share the volume and the memory budget.
    ///
    /// # Errors
    /// See [`StorageError`], as for all methods.
    pub fn open_group(&self, group: u8, groups: u8) -> Result<Arc<Self>, StorageError> {
        let Volume { bytes_max, used, .. } = &self.volume;
        let volume = Volume { group, groups, bytes_max: bytes_max.clone(), used: used.clone() };
        let archive = self.open_within(&path_of(self.folder().path(), group), volume)?;
        archive.set_budget(self.budget() / u64::from(groups), self.shards());
        Ok(archive)
    }

    /// Creates the directory of a group, completely or not at all, unless it exists. Its checkpoint
    /// has this index and these encoded members, and these partitions of the checkpoint `from`.
    pub fn found_group(
        &self,
        (group, index, members): (u8, u64, &[u8]),
        from: &Checkpoint,
        partitions: &[u16],
    ) -> Result<(), StorageError> {
        let (host, name) = (self.folder().path(), name_of(group));
        if host.join(&name).exists() {
            return Ok(());
        }
        let new = host.join(unfinished(&name));
        match fs::remove_dir_all(&new) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(StorageError::at(&new)(error));
            }
            _ => {}
        }
        let (archive, owner) =
            (self.open_within(&new, Volume::default())?, (CLUSTER, from.places.len()));
        let mut writer = CheckpointWriter::create(&archive, owner, (index, FIRST_TERM))?;
        writer.add(MEMBERS, members)?;
        for (place, kind) in from.kinds().enumerate().filter(|it| partitions.contains(&it.1)) {
            writer.add_filled(kind, &from.part(place)?.1)?;
        }
        let mut files = BTreeMap::new();
        for partition in partitions {
            let places = &from.places[usize::from(*partition)];
            files.extend(places.after(None).map(|(_, it)| (&it.file.stored.path, &it.file)));
            writer.add_places(*partition, (**places).clone());
        }
        for (path, file) in files {
            let link = new.join(path.file_name().unwrap_or_default());
            fs::hard_link(path, &link).map_err(StorageError::at(&link))?;
            file.count_links();
        }
        // The linked files have entries of group 0, so the log of the group begins after them.
        writer.finish(|_| index, (self.next_log_number(), Vec::new()))?;
        publish(host, &name)
    }

    /// Gives each group without a directory an empty one, and notes that none may be missing now.
    pub fn complete_groups(&self, groups: u8) -> Result<(), StorageError> {
        let host = self.folder();
        if host.path().join(GROUPS).exists() {
            return Ok(());
        }
        (1..=groups).try_for_each(|it| self.folder_within(&path_of(host.path(), it)).map(drop))?;
        sync_folder(host.path())?;
        host.create(GROUPS, b"")
    }

    /// Fails if a group has lost its directory. With a new one, it would forget its votes and what
    /// it has confirmed, and could help to elect a leader that lacks both.
    pub fn require_groups(&self, groups: u8) -> Result<(), StorageError> {
        let host = self.folder().path();
        let lost = (1..=groups).map(|it| path_of(host, it)).find(|it| !it.join(SETTINGS).exists());
        let why = "the files of this Raft group are missing: put them back, or start the host with \
                   an empty data directory, and let it join";
        match lost.filter(|_| host.join(GROUPS).exists()) {
            Some(path) => Err(StorageError::at(&path)(Error::new(ErrorKind::NotFound, why))),
            None => Ok(()),
        }
    }

    fn folder_within(&self, path: &Path) -> Result<Folder, StorageError> {
        let host = self.folder();
        Folder::open(path, host.partitions(), (host.created_ms(), [host.id(), host.seed()]))
    }

    fn open_within(&self, path: &Path, volume: Volume) -> Result<Arc<Self>, StorageError> {
        let FileSizes { log_bytes, checkpoint_bytes } = self.given_sizes();
        let folder = self.folder_within(path)?;
        folder.note_split();
        let divisor = (log_bytes / LOG_BYTES_MIN).clamp(1, SIZE_DIVISOR);
        let (log_bytes, checkpoint_bytes) = (log_bytes / divisor, checkpoint_bytes / divisor);
        Self::open_on(Arc::new(folder), FileSizes { log_bytes, checkpoint_bytes }, volume)
    }
}
