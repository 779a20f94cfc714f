//! The files of the Raft groups of a split cluster.
//!
//! Group 0 has the data directory of the host. Each replica of another group has a subdirectory,
//! which is a whole data directory with the id of that replica.
//!
//! The first replicas have the id of their host. They begin with hard links to the files that have
//! the payloads of their partitions, so a split copies no backlog. Such a file counts for each
//! group with its share, and a group copies its payloads forward when it has much less than that,
//! or when the file also has the payloads of groups that the host does not store.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

use super::StorageError;
use super::archive::{Archive, StateSizes};
use super::checkpoint::Checkpoint;
use super::files::FileSizes;
use super::folder::{Folder, SETTINGS, create, sync_folder, unfinished};
use super::replicated::{CLUSTER, MEMBERS};
use super::room::Room;
use super::writer::CheckpointWriter;
use crate::limits::QUIET_CHECKPOINT_BYTES;

/// The term of the first checkpoint of a group.
pub const FIRST_TERM: u32 = 1;

/// The file that lists the replicas which a host has created: after a heading, a line with the
/// group and the hexadecimal id of each. In format 10 it is empty, and stands for all groups.
pub(super) const GROUPS: &str = "groups";
const HEADING: &str = "group replica";

/// The id of a host's replica of each group.
pub type Replicas = BTreeMap<u8, u64>;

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
    /// Whether the host stores only some of the groups.
    lacks_groups: AtomicBool,
    pub states: Arc<StateSizes>,
}

impl Default for Volume {
    fn default() -> Self {
        let (bytes_max, (used, lacks_groups)) = (Arc::new(u64::MAX.into()), Default::default());
        Self { group: 0, groups: 1, bytes_max, used, lacks_groups, states: Arc::default() }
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

    pub fn lacks_groups(&self) -> bool {
        self.lacks_groups.load(Relaxed)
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

/// Returns the replicas that a host has created, of a cluster with so many groups.
///
/// # Errors
/// See [`StorageError`], as for all functions here.
pub fn listed(host: &Path, groups: u8) -> Result<Replicas, StorageError> {
    let path = host.join(GROUPS);
    let text = match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Replicas::new()),
        text => text.map_err(StorageError::at(&path))?,
    };
    if text.is_empty() {
        let id = Folder::read_settings(host)?.folder;
        return Ok((1..=groups).map(|group| (group, id)).collect());
    }
    let read = |line: &str| {
        let (group, id) = line.split_once(' ')?;
        Some((group.parse().ok()?, u64::from_str_radix(id, 16).ok()?))
    };
    let replicas = text.strip_prefix(HEADING).and_then(|it| it.trim().lines().map(read).collect());
    replicas.ok_or_else(|| StorageError::at(&path)(Error::other("this is no list of groups")))
}

/// Replaces that list.
pub fn list(host: &Path, replicas: &Replicas) -> Result<(), StorageError> {
    create(host, GROUPS, text_of(replicas).as_bytes())
}

pub(super) fn text_of(replicas: &Replicas) -> String {
    let lines = replicas.iter().map(|(group, id)| format!("{group} {id:016x}\n"));
    format!("{HEADING}\n{}", String::from_iter(lines))
}

/// Returns the id of the replica whose directory a host has for a group.
pub fn replica_in(host: &Path, group: u8) -> Option<u64> {
    Folder::read_settings(&path_of(host, group)).ok().map(|settings| settings.folder)
}

/// Deletes the directory of a group, if it exists. A crash leaves all of it or nothing in use.
pub fn delete(host: &Path, group: u8) -> Result<(), StorageError> {
    let (path, old) = (path_of(host, group), host.join(unfinished(&name_of(group))));
    remove(&old)?;
    if path.exists() {
        fs::rename(&path, &old).map_err(StorageError::at(&path))?;
        sync_folder(host)?;
    }
    remove(&old)
}

/// Lets `fill` create the directory of a group under another name, and then replaces the old one.
pub fn replace(
    (host, group): (&Path, u8),
    fill: impl FnOnce(&Path) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let (name, next) = (name_of(group), host.join(unfinished("next-group")));
    remove(&next)?;
    fill(&next)?;
    delete(host, group)?;
    fs::rename(&next, host.join(name)).map_err(StorageError::at(&next))?;
    sync_folder(host)
}

fn remove(directory: &Path) -> Result<(), StorageError> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(StorageError::at(directory)(error))
        }
        _ => Ok(()),
    }
}

impl Archive {
    /// Returns the free bytes with which a volume of this size still accepts puts after a split.
    pub fn bytes_to_split(&self, groups: u32, volume_bytes: u64) -> u64 {
        let [least, most] = [GROUP_BYTES_MIN, GROUP_BYTES_MAX].map(|it| it * u64::from(groups));
        let margin = Room { bytes: volume_bytes, free_bytes: 0 }.margin_bytes(true);
        margin + 2 * self.checkpoint().bytes() + (volume_bytes / 8).clamp(least, most)
    }

    /// Opens the directory of one of so many groups. They share the volume and the memory budget.
    pub fn open_group(&self, group: u8, groups: u8) -> Result<Arc<Self>, StorageError> {
        let (bytes_max, used) = (self.volume.bytes_max.clone(), self.volume.used.clone());
        let states = self.volume.states.clone();
        let volume = Volume { group, groups, bytes_max, used, states, ..Volume::default() };
        let path = path_of(self.folder().path(), group);
        let archive = self.open_within(&path, Folder::read_settings(&path)?.folder, volume)?;
        archive.set_budget(self.budget() / u64::from(groups), self.shards());
        Ok(archive)
    }

    /// Lets a group give up the files that it shares, if its host does not store all groups.
    pub fn set_lacks_groups(&self, lacks_groups: bool) {
        if !self.volume.lacks_groups.swap(lacks_groups, Relaxed) && lacks_groups {
            self.set_may_free(true);
        }
    }

    /// Creates the first replica of a group. Its checkpoint has this index and these encoded
    /// members, and these partitions of the checkpoint `from`.
    pub fn found_group(
        &self,
        group: u8,
        index: u64,
        members: &[u8],
        from: &Checkpoint,
        partitions: &[u16],
    ) -> Result<(), StorageError> {
        replace((self.folder().path(), group), |new| {
            let archive = self.open_within(new, self.folder().id(), Volume::default())?;
            // Long parts of instances get a new file, whose name no linked one may have.
            archive.continue_records_of(self);
            let owner = (CLUSTER, from.places.len());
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
            writer.finish(|_| index, (self.next_log_number(), Vec::new())).map(drop)
        })
    }

    /// Creates a replica without queues, which gets them from the leader of its group.
    pub fn add_group(&self, group: u8, replica: u64) -> Result<(), StorageError> {
        replace((self.folder().path(), group), |new| self.folder_within(new, replica).map(drop))
    }

    /// Deletes the directory of a replica that is closed, unless another one has taken its place.
    pub fn drop_group(&self, group: u8, replica: u64) -> Result<(), StorageError> {
        self.volume.used.lock().unwrap_or_else(PoisonError::into_inner).remove(&group);
        let host = self.folder().path();
        replica_in(host, group)
            .filter(|id| *id != replica)
            .map_or_else(|| delete(host, group), |_| Ok(()))
    }

    /// Fails if one of these replicas has lost its directory. With a new one, it would forget its
    /// votes and what it has confirmed, and could help to elect a leader that lacks both.
    pub fn require_groups(&self, wanted: &Replicas, groups: u8) -> Result<(), StorageError> {
        let host = self.folder().path();
        let is_lost = |(group, id): &(u8, u64)| {
            let is_other = replica_in(host, *group).is_some_and(|found| found != *id);
            wanted.get(group) == Some(id)
                && (is_other || !path_of(host, *group).join(SETTINGS).exists())
        };
        let why = "the files of this Raft group are missing: put them back, or start the host with \
                   an empty data directory, and let it join";
        listed(host, groups)?.into_iter().find(is_lost).map_or(Ok(()), |(group, _)| {
            Err(StorageError::at(&path_of(host, group))(Error::new(ErrorKind::NotFound, why)))
        })
    }

    fn folder_within(&self, path: &Path, id: u64) -> Result<Folder, StorageError> {
        let host = self.folder();
        Folder::open(path, host.partitions(), host.created_ms(), [id, host.seed()])
    }

    fn open_within(&self, path: &Path, id: u64, volume: Volume) -> Result<Arc<Self>, StorageError> {
        let FileSizes { log_bytes, checkpoint_bytes } = self.given_sizes();
        let folder = self.folder_within(path, id)?;
        let divisor = (log_bytes / LOG_BYTES_MIN).clamp(1, SIZE_DIVISOR);
        let (log_bytes, checkpoint_bytes) = (log_bytes / divisor, checkpoint_bytes / divisor);
        Self::open_on(Arc::new(folder), FileSizes { log_bytes, checkpoint_bytes }, volume)
    }
}
