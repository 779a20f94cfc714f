//! The data directory at the start of a plane. The shards restore their queues at the same time.
//! They begin to serve together, because each of them has to know the bindings and the spread
//! queues of all.

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use ringway_protocol::Level;

use super::{PlaneConfig, StartError};
use crate::limits::MEMORY_PERCENT_MAX;
use crate::machine::doorbell::Doorbell;
use crate::machine::linux::LinuxSocket;
use crate::machine::{clock, memory_use};
use crate::queue::StoreConfig;
use crate::storage::StorageError;
use crate::storage::archive::Archive;
use crate::storage::files::{FileSizes, FileThreads, open_files};
use crate::storage::folder::{Folder, random};
use crate::storage::log::Log;
use crate::storage::recovery::Progress;
use crate::storage::replicated::CLUSTER;
use crate::storage::room::{check_shards, is_memory};

pub use crate::shard::{Begin, Destination, Known, Restored};

/// Partitions of a new data directory or cluster: as many as ids can name. Partitions without work
/// cost nothing, and with fewer of them, some numbers of shards up to 16 get uneven shares.
pub const PARTITIONS: usize = 256;

/// An open data directory whose queues are not restored yet.
pub struct Data {
    archive: Arc<Archive>,
    begins: Vec<Sender<(Begin, i64, Vec<LinuxSocket>)>>,
    progress: Arc<Progress>,
    /// How the stores of checkpoints are made.
    store: StoreConfig,
}

/// What a shard needs to restore its queues.
pub struct ShardData {
    /// The directory.
    pub archive: Arc<Archive>,
    /// How far all shards are.
    pub progress: Arc<Progress>,
    /// Tells the shard to serve, with the shift of its clock and the connections that have waited.
    pub begin: Receiver<(Begin, i64, Vec<LinuxSocket>)>,
}

impl Data {
    /// Opens a directory, or creates it, and adapts the configuration to it.
    pub fn open(path: &Path, config: &mut PlaneConfig) -> Result<Self, StorageError> {
        let partitions = config.partitions.unwrap_or(PARTITIONS);
        let now_ms = clock::wall_ns() / 1_000_000;
        let folder = Folder::open(path, partitions, now_ms, random())?;
        if config.partitions.is_some_and(|wanted| wanted != folder.partitions()) {
            let (path, count) = (path.display(), folder.partitions());
            log::warn!(
                "{path} keeps its {count} partitions, since --partitions applies to a new \
                directory: to change them, stop the server and run \
                `ringway data repartition {path} --partitions {partitions}`"
            );
        }
        config.partitions = Some(folder.partitions());
        config.seed = folder.seed();
        config.defaults.level = Level::Durable;
        let store = StoreConfig::for_checkpoints(config.defaults, config.seed);
        let files = folder.files()?;
        // Stored messages must stay within reach, even if puts are refused.
        if files.is_empty() {
            check_shards(path, config.shards)?;
        }
        if files.iter().any(|file| file.header.owner == CLUSTER) {
            return Err(StorageError::OfCluster(path.to_owned()));
        }
        Ok(Self {
            archive: open_archive(folder, FileSizes::default(), config)?,
            begins: Vec::new(),
            progress: Arc::default(),
            store,
        })
    }

    /// Lets the shards note in `progress` how far they are.
    pub fn reporting_to(self, progress: Arc<Progress>) -> Self {
        Self { progress, ..self }
    }

    /// Returns what the next shard needs.
    pub fn of_shard(&mut self) -> ShardData {
        let (to, begin) = channel();
        self.begins.push(to);
        ShardData { archive: self.archive.clone(), progress: self.progress.clone(), begin }
    }

    /// Names the doorbell of each shard, for the thread that gives room to their logs.
    pub(super) fn wake_with(&self, doorbells: Vec<Arc<Doorbell>>) {
        self.archive.wake_with(doorbells);
    }

    /// Returns how far the shards are.
    pub fn progress(&self) -> &Arc<Progress> {
        &self.progress
    }

    /// Lets all shards serve, and distributes the connections that have waited for this. It asks
    /// for them only after it has created the log files.
    pub fn begin(
        self,
        mut restored: Vec<Restored>,
        waiting: impl IntoIterator<Item = LinuxSocket>,
    ) -> Result<FileThreads, StartError> {
        let shift_ns = self.archive.folder().timeline().resume(restored.iter().map(Restored::time));
        let shards = restored.len();
        let (preparing, checkpointing, files) = open_files(&self.archive, shards, self.store)?;
        let threads = FileThreads::start(preparing, checkpointing)?;
        let known = Known::of_all(&mut restored);
        let mut connections: Vec<Vec<_>> = (0..shards).map(|_| Vec::new()).collect();
        let in_turn = waiting.into_iter().enumerate();
        in_turn.for_each(|(number, socket)| connections[number % shards].push(socket));
        let begins = self.begins.iter().zip(connections);
        for ((restored, (files, file)), (begin, connections)) in
            restored.iter().zip(files).zip(begins)
        {
            let log = Log::new(files, file, restored.last.iter().copied());
            let destination = Destination::Log(Box::new(log));
            // A shard that has ended meanwhile is reported when its thread is joined.
            let _ =
                begin.send((Begin { destination, known: known.clone() }, shift_ns, connections));
        }
        Ok(threads)
    }
}

/// Opens the files of the data directory of a plane with this configuration.
///
/// # Errors
/// See [`StorageError`].
pub fn open_archive(
    folder: Folder,
    sizes: FileSizes,
    config: &PlaneConfig,
) -> Result<Arc<Archive>, StorageError> {
    let archive = Archive::open(Arc::new(folder), sizes)?;
    let budget = config.memory_budget();
    archive.set_budget(budget, config.shards);
    let path = archive.folder().path();
    if is_memory(path) {
        log::warn!("{} is in memory, so a restart of the host loses all queues", path.display());
        let all = memory_use::host_or_group_bytes().unwrap_or(u64::MAX);
        let usable = all / 100 * MEMORY_PERCENT_MAX;
        archive.set_memory_bytes(usable.saturating_sub(budget));
    }
    Ok(archive)
}
