//! The data directory of a simulated plane, and the work of its threads.

use std::cell::RefCell;
use std::path::Path;
use std::sync::Arc;

use ringway_checker::chance::Chance;
use ringway_checker::clients::ClientSide;
use ringway_protocol::{Level, QueueId, QueueOptions};
use ringway_shards::queue::StoreConfig;
use ringway_shards::queue::cache::Key;
use ringway_shards::queue::partitions::Partitions;
use ringway_shards::shard::{Begin, Destination, Known, Shard};
use ringway_shards::storage::StorageError;
use ringway_shards::storage::archive::Archive;
use ringway_shards::storage::checkpointing::Checkpointing;
use ringway_shards::storage::extent::DataFile;
use ringway_shards::storage::files::{FileSizes, Preparing, open_files};
use ringway_shards::storage::folder::{BACKUP_MARK, Folder, SETTINGS, create};
use ringway_shards::storage::log::Log;
use ringway_shards::storage::recovery::Progress;
use ringway_shards::storage::upkeep::STEP;
use tempfile::{TempDir, tempdir, tempdir_in};

use super::cut::{Listing, Saved};
use crate::canary::Canary;
use crate::faults::StorageFaults;
use crate::network::Network;
use crate::world::SimWorld;

/// Log files after which a checkpoint is due.
const LOGS_PER_CHECKPOINT: u64 = 4;
/// One in so many visits is a step of the thread that writes checkpoints. A run is shorter than the
/// real pause between two steps.
const VISITS_PER_STEP: u32 = 32;
/// Each checkpoint adds so many visits, or they would take most of the time of a long run.
const VISITS_PER_CHECKPOINT: u32 = 16;

/// The data directory of a plane.
pub struct Data {
    path: TempDir,
    seed: u64,
    chance: Chance,
    visits_per_step: u32,
    /// The time of the next step, if the steps have their real pauses.
    next_step_ns: Option<u64>,
    open: Option<Open>,
}

/// What prepares and frees the files of an open directory.
struct Open {
    archive: Arc<Archive>,
    preparing: Preparing,
    checkpointing: Checkpointing,
}

impl Data {
    /// Creates an empty one.
    pub fn new(seed: u64) -> Self {
        let memory = Path::new("/dev/shm");
        let path = if memory.is_dir() { tempdir_in(memory) } else { tempdir() };
        let path = path.expect("there is room for a folder");
        Self {
            path,
            seed,
            chance: Chance::new(seed),
            visits_per_step: VISITS_PER_STEP,
            next_step_ns: None,
            open: None,
        }
    }

    /// Returns its path.
    pub fn path(&self) -> &Path {
        self.path.path()
    }

    /// Gives the steps their real pauses from now on, so that the time which they need can be
    /// judged.
    pub fn keep_real_pauses(&mut self) {
        self.next_step_ns.get_or_insert(0);
    }

    /// Returns its archive.
    pub fn archive(&self) -> &Archive {
        &self.open.as_ref().expect("shards open their directory at their start").archive
    }

    /// Returns the bytes of the files in use, beyond twice what these queues need. Returns `None`
    /// while puts are refused.
    pub fn wasted_bytes(&self, queues: &[QueueId]) -> Option<u64> {
        let archive = &self.open.as_ref().filter(|it| !it.archive.is_full())?.archive;
        let checkpoint = archive.checkpoint();
        let is_deleted = |key| matches!(key, Key::Log(id, _) if !queues.contains(&QueueId(id)));
        let extents = checkpoint.places.iter().flat_map(|places| places.after(None));
        let needed = extents.filter(|it| !is_deleted(it.0)).map(|it| u64::from(it.1.bytes));
        Some(archive.bytes().saturating_sub(2 * needed.sum::<u64>() + checkpoint.bytes()))
    }

    /// Opens the directory, and lets the shards serve what it has.
    pub fn restore(
        &mut self,
        shards: &mut [Shard<SimWorld>],
        partitions: Partitions,
        faults: StorageFaults,
    ) -> Result<(), StorageError> {
        self.open = None;
        let StorageFaults { log_bytes, disk_bytes, .. } = faults;
        // With these seeds, each start takes its directory for a backup, and skips sequences.
        let is_backup = self.seed % 5 == 4 && self.path().join(SETTINGS).exists();
        if is_backup {
            create(self.path(), BACKUP_MARK, &[])?;
        }
        // A time in the far future. Its lower 22 bits become the ids of groups, and must not be
        // those of the first groups.
        let now_ms = if is_backup { 1 << 44 | 1 << 21 } else { 0 };
        let folder = Folder::open(self.path(), partitions.count(), now_ms, [self.seed; 2])?;
        let sizes = FileSizes { log_bytes, checkpoint_bytes: LOGS_PER_CHECKPOINT * log_bytes };
        let (archive, progress) = (Archive::open(Arc::new(folder), sizes)?, Progress::default());
        archive.limit_bytes(disk_bytes);
        if (self.seed ^ archive.next_log_number()).is_multiple_of(3) {
            archive.resume_always();
        }
        // Checkpoints are made from abstracts, from the log files, or from both in turn.
        archive.limit_abstracts(self.chance.pick(&[usize::MAX, usize::MAX, 0, log_bytes as usize]));
        let restored = shards.iter_mut().map(|shard| shard.restore(&archive, &progress));
        let mut restored: Vec<_> = restored.collect::<Result<_, _>>()?;
        let defaults = QueueOptions { level: Level::Durable, ..QueueOptions::default() };
        let store = StoreConfig::for_checkpoints(defaults, 1);
        let (preparing, checkpointing, of_shards) = open_files(&archive, shards.len(), store)?;
        self.open = Some(Open { archive, preparing, checkpointing });
        let known = Known::of_all(&mut restored);
        for ((shard, restored), (files, file)) in shards.iter_mut().zip(restored).zip(of_shards) {
            let log = Log::new(files, file, restored.last.into_iter());
            let destination = Destination::Log(Box::new(log));
            shard.begin_to_serve(Begin { destination, known: known.clone() });
        }
        Ok(())
    }

    /// Prepares log files, and sometimes writes a checkpoint and frees files. Returns true if the
    /// power has failed in the middle of that.
    pub fn tend(&mut self, network: &RefCell<Network>) -> bool {
        let Self { path, chance, visits_per_step, next_step_ns, open: Some(open), .. } = self
        else {
            return false;
        };
        let (path, network) = (path.path(), &mut *network.borrow_mut());
        assert!(!open.archive.is_damaged(), "stored payloads are damaged");
        open.preparing.step();
        let is_due = match next_step_ns {
            None => chance.once_in(*visits_per_step),
            Some(at_ns) if network.now_ns() < *at_ns => false,
            Some(at_ns) => {
                *at_ns = network.now_ns() + STEP.as_nanos() as u64;
                true
            }
        };
        // A failed write ends the process before its threads do more.
        if !is_due || network.disk.has_failed() {
            return false;
        }
        let canary = network.canary();
        canary.iter().for_each(|canary| canary.keep_files(path));
        let before = Listing::of(path);
        let saved = chance.happens(network.faults().storage.cut).then(|| Saved::new(&before));
        // A reference would keep a file from being freed.
        let syncs = |log: &Arc<DataFile>| (log.stored.header.number, log.syncs());
        let syncs_before: Vec<_> = open.archive.logs().iter().map(syncs).collect();
        let (was_full, has_written) = (open.archive.is_full(), open.checkpointing.step());
        assert!(!open.checkpointing.has_failed(), "a checkpoint could not be written");
        if !has_written {
            return false;
        }
        *visits_per_step += VISITS_PER_CHECKPOINT;
        for log in open.archive.logs() {
            if !syncs_before.contains(&syncs(&log)) && canary != Some(Canary::CheckpointUnsynced) {
                network.disk.sync_written(&log.open().expect("the folder is readable"));
            }
        }
        canary.iter().for_each(|canary| canary.free_files(&open.archive));
        let change = before.change_to(&Listing::of(path));
        network.note("checkpoint with freed files", change.freed.len());
        // On a full disk, room is worth any copy.
        network.disk.written_bytes += if was_full { 0 } else { change.created_bytes(path) };
        network.count("checkpoints");
        network.count_many("files of copied records", change.records.len() as u64);
        network.count_many("files of payloads freed", change.freed_payloads() as u64);
        saved.map(|saved| network.count(saved.cut(&change, chance))).is_some()
    }
}
