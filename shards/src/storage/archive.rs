//! The files of an open data directory, and where each payload is in them. One host and a cluster
//! share it: it prepares their log files, and frees the files that are not needed any more.
//!
//! A file is needed if the current checkpoint says that a start has to read it, or while an
//! [`Extent`] or a checkpoint refers to it. The places of a partition's payloads have levels: those
//! of the current checkpoint, frozen ones from which the next checkpoint is made, and recent ones.

mod budget;
mod growth;
mod history;
mod invariants;
mod mending;
mod presence;
mod redundancy;
mod sizes;
mod starting;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, fence};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use ringway_protocol::{BlobId, Rejection};

use self::growth::Growth;
pub use self::growth::Loan;
pub(crate) use self::growth::Shortage;
pub use self::mending::DamagedBlock;
pub(super) use self::presence::Presence;
pub use self::sizes::DiskUsage;
use self::sizes::NUMBER_BYTES;
pub(super) use self::sizes::StateSizes;
use super::StorageError;
use super::abstracts::Abstracts;
use super::checkpoint::{Checkpoint, offset_in};
use super::extent::{DataFile, Extent};
use super::files::{FileSizes, Fill, Need, Prepared, delete_in_steps};
use super::folder::{CHECKPOINT_COPY, Folder, file_name, sync_folder, unfinished};
use super::format::{ALL, FileHeader, FileKind, PARTITIONS_MAX, StoredFile};
use super::groups::Volume;
use super::manifest::{MANIFEST, Manifest};
use super::names;
use super::places::{self, Places, Sum};
use super::room::is_memory;
use crate::limits::{
    ABSTRACT_BYTES_MAX, ABSTRACTS_DIVISOR, FREE_BYTES_MIN, HUGE_PAGES_FROM_BYTES, LOG_START_BYTES,
};
use crate::queue::cache::{Key, StoredRun};
use crate::queue::{Payload, Payloads};

/// Maximum number of log files that are kept for reuse: as many as one checkpoint replaces.
const SPARE_FILES_MAX: usize = 5;
/// Maximum number of files that one sweep frees, and their bytes. Syncs of the log can wait for
/// each.
const FREED_PER_SWEEP_MAX: usize = 512;
const FREED_PER_SWEEP_BYTES_MAX: u64 = 1 << 30;
/// Maximum number of damaged places that are reported.
const REPORTED_MAX: usize = 1_000;

/// The places of one partition's payloads.
#[derive(Debug, Default)]
struct Index {
    /// The places of the current checkpoint, and its last entry.
    base: (u64, Arc<Places>),
    /// Later places, each with its last entry.
    frozen: Vec<(u64, Arc<Places>)>,
    recent: Places,
    /// The last entry that was added.
    last: u64,
    payloads: Payloads,
    abstracts: Abstracts,
    /// The blobs that consumers may still download although the log has ended them.
    pinned: BTreeSet<u64>,
    /// Whether the checkpoint or an entry has changes of the partition.
    has_state: bool,
}

impl Index {
    /// Returns the levels of places, oldest first.
    fn levels(&self) -> impl Iterator<Item = &Places> {
        [&self.base].into_iter().chain(&self.frozen).map(|it| &*it.1).chain([&self.recent])
    }
}

/// The files of a directory.
#[derive(Debug, Default)]
struct Files {
    all: BTreeMap<(FileKind, u16, u64), Arc<DataFile>>,
    /// Log files that can be reused, and their lengths. They are named like unfinished files.
    spare: Vec<(PathBuf, u64)>,
    /// The same for the unused log files of the last run, if the start has found the disk full.
    /// Each follows the owner that it had.
    inherited: Vec<(u16, (PathBuf, u64))>,
}

/// An open data directory with its files and payloads. All threads share it.
#[derive(Debug)]
pub struct Archive {
    folder: Arc<Folder>,
    sizes: FileSizes,
    growth: Growth,
    pub(super) volume: Volume,
    indices: Vec<Mutex<Index>>,
    current: Mutex<Arc<Checkpoint>>,
    checkpoint_bytes: AtomicU64,
    files: Mutex<Files>,
    /// What the file of the manifest has.
    manifest: Mutex<Manifest>,
    /// The number of the last file of records.
    records: AtomicU64,
    /// The memory of all abstracts, and its limit.
    abstract_bytes: AtomicUsize,
    abstract_bytes_max: AtomicUsize,
    /// Whether they have exceeded it since the last freeze. No further ones are made then.
    skips_abstracts: AtomicBool,
    is_full: AtomicBool,
    lacks_files: AtomicBool,
    usage: Mutex<DiskUsage>,
    /// The number after the highest partition that has had a state.
    partitions_in_use: AtomicUsize,
    may_free: AtomicBool,
    /// Estimates of the bytes that the next checkpoint frees, and of those that the last one has
    /// left in sparse files.
    gain_bytes: AtomicU64,
    sparse_bytes: AtomicU64,
    /// Whether a checkpoint is being written.
    is_checkpointing: AtomicBool,
    has_copies: AtomicBool,
    resumes_always: AtomicBool,
    /// The memory budget of the process, and its number of shards.
    budget: OnceLock<(u64, usize)>,
    reported: Mutex<BTreeSet<(PathBuf, u64)>>,
    damages: AtomicU64,
    /// The damaged places that other hosts may have intact.
    unmended: Mutex<BTreeSet<(PathBuf, u64)>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Archive {
    /// Lists the files of a directory, and opens its checkpoint.
    ///
    /// # Errors
    /// See [`StorageError`], as for all methods.
    pub fn open(folder: Arc<Folder>, sizes: FileSizes) -> Result<Arc<Self>, StorageError> {
        Self::open_on(folder, sizes, Volume::default())
    }

    pub(super) fn open_on(
        folder: Arc<Folder>,
        sizes: FileSizes,
        volume: Volume,
    ) -> Result<Arc<Self>, StorageError> {
        let files: Vec<_> = folder.files()?.into_iter().map(|it| DataFile::new(it, None)).collect();
        let checkpoint = Arc::new(Checkpoint::open(&files)?);
        checkpoint.check_files(folder.partitions())?;
        let manifest = Manifest::read(folder.path(), folder.settings());
        let path = folder.path();
        if Manifest::with_settings(path).is_none()
            && [MANIFEST, CHECKPOINT_COPY].iter().any(|name| path.join(name).exists())
        {
            let path = path.join(MANIFEST);
            log::warn!("{} is missing or damaged: a lost log may go unnoticed", path.display());
        }
        let names = Vec::from_iter(files.iter().map(|file| file.stored.header.name()));
        manifest.check(folder.path(), folder.settings(), &names, &checkpoint)?;
        files.iter().for_each(|file| file.note_synced(manifest.synced(&file.stored.header)));
        // The last run may have ended before the name of the checkpoint was synced.
        sync_folder(folder.path())?;
        let old = files.iter().filter(|file| !checkpoint.is_continued_by(&file.stored.header));
        old.filter(|_| volume.group > 0).for_each(|file| file.count_links());
        let records = files.iter().map(|file| file.stored.header);
        let records = records.filter(|it| it.kind == FileKind::Records).map(|it| it.number).max();
        let all = files.into_iter().map(|file| (file.stored.header.name(), file)).collect();
        let archive = Self {
            folder,
            sizes,
            growth: Growth::default(),
            volume,
            indices: (0..PARTITIONS_MAX).map(|_| Mutex::default()).collect(),
            checkpoint_bytes: checkpoint.bytes().into(),
            current: Mutex::new(checkpoint),
            files: Mutex::new(Files { all, ..Files::default() }),
            manifest: Mutex::new(manifest),
            records: AtomicU64::new(records.unwrap_or(0)),
            abstract_bytes: AtomicUsize::new(0),
            abstract_bytes_max: AtomicUsize::new(ABSTRACT_BYTES_MAX),
            skips_abstracts: AtomicBool::new(false),
            is_full: AtomicBool::new(false),
            lacks_files: AtomicBool::new(false),
            may_free: AtomicBool::new(false),
            gain_bytes: AtomicU64::new(0),
            sparse_bytes: AtomicU64::new(u64::MAX),
            is_checkpointing: AtomicBool::new(false),
            has_copies: AtomicBool::new(false),
            resumes_always: AtomicBool::new(false),
            budget: OnceLock::new(),
            usage: Mutex::default(),
            partitions_in_use: AtomicUsize::new(0),
            reported: Mutex::default(),
            damages: AtomicU64::new(0),
            unmended: Mutex::default(),
        };
        archive.forget_entries();
        archive.measure();
        Ok(Arc::new(archive))
    }

    /// Returns the directory.
    pub fn folder(&self) -> &Arc<Folder> {
        &self.folder
    }

    /// Returns the sizes of its files, which are smaller than those given if room is short.
    pub fn sizes(&self) -> FileSizes {
        self.own_room().fit(self.sizes)
    }

    /// Returns the sizes with which it was opened.
    pub(super) fn given_sizes(&self) -> FileSizes {
        self.sizes
    }

    /// Returns the current checkpoint.
    pub fn checkpoint(&self) -> Arc<Checkpoint> {
        lock(&self.current).clone()
    }

    /// Returns the log files that may have entries after the checkpoint, oldest first.
    pub fn logs(&self) -> Vec<Arc<DataFile>> {
        let checkpoint = self.checkpoint();
        let mut logs: Vec<_> = lock(&self.files).all.values().cloned().collect();
        logs.retain(|file| checkpoint.is_continued_by(&file.stored.header));
        logs.sort_by_key(|file| file.stored.header.number);
        logs
    }

    /// Returns a number that no log file has had.
    pub fn next_log_number(&self) -> u64 {
        let logs_from = self.checkpoint().contents.logs_from;
        let files = lock(&self.files);
        let numbers = files.all.keys().filter(|it| it.0 == FileKind::Log).map(|it| it.2 + 1);
        numbers.max().unwrap_or(1).max(logs_from)
    }

    /// Reports damage or a failed read in the log, once for each place.
    pub fn report(&self, error: &StorageError) {
        let place = match error {
            StorageError::Damaged { path, offset, .. } => (path.clone(), *offset),
            StorageError::Io { path, .. } => (path.clone(), u64::MAX),
            _ => return log::error!("{error}"),
        };
        let is_damage = matches!(error, StorageError::Damaged { .. });
        let (mut reported, mut unmended) = (lock(&self.reported), lock(&self.unmended));
        if is_damage && self.has_copies() && unmended.len() < REPORTED_MAX {
            unmended.insert(place.clone());
        }
        let is_new = reported.len() < REPORTED_MAX && reported.insert(place);
        if is_new {
            log::error!("{error}");
        }
        self.damages.fetch_add((is_damage || is_new && error.is_missing()).into(), Relaxed);
    }

    /// Returns true if damaged payloads were found.
    pub fn is_damaged(&self) -> bool {
        self.damages.load(Relaxed) > 0
    }

    /// Returns how often they were found.
    pub fn damages(&self) -> u64 {
        self.damages.load(Relaxed)
    }

    /// Fits the buffers for the directory to the memory budget of a process with so many shards.
    pub fn set_budget(&self, bytes: u64, shards: usize) {
        self.budget.get_or_init(|| (bytes, shards));
        self.limit_abstracts((bytes / ABSTRACTS_DIVISOR) as usize);
    }

    /// Returns this budget in bytes.
    pub fn budget(&self) -> u64 {
        self.budget.get().map_or(u64::MAX, |(bytes, _)| *bytes)
    }

    /// Returns the number of shards that share it.
    pub fn shards(&self) -> usize {
        self.budget.get().map_or(1, |(_, shards)| *shards)
    }

    /// Returns true if there is enough memory for buffers with huge pages.
    pub fn uses_huge_pages(&self) -> bool {
        self.budget
            .get()
            .is_some_and(|(bytes, shards)| *bytes >= *shards as u64 * HUGE_PAGES_FROM_BYTES)
    }

    /// Says whether other hosts have the payloads too. Damaged messages are then not removed.
    pub fn set_has_copies(&self, has_copies: bool) {
        self.has_copies.store(has_copies, Relaxed);
    }

    /// See [`Archive::set_has_copies`].
    pub fn has_copies(&self) -> bool {
        self.has_copies.load(Relaxed)
    }
}

/// Knows where the payloads are.
impl Archive {
    fn index(&self, partition: usize) -> MutexGuard<'_, Index> {
        lock(&self.indices[partition % PARTITIONS_MAX])
    }

    /// Notes the payloads in the changes of an entry, which are at an offset of a file. The entries
    /// of a partition are added in order. Those that the checkpoint includes are ignored.
    pub fn add(
        &self,
        (partition, entry): (u16, u64),
        changes: &[u8],
        (file, offset): (&Arc<DataFile>, u64),
    ) -> Result<(), Rejection> {
        let index = &mut *self.index(partition.into());
        let Index { base, recent, last, payloads, abstracts, has_state, .. } = index;
        if entry <= base.0 {
            return Ok(());
        }
        *last = entry;
        if !std::mem::replace(has_state, true) {
            self.partitions_in_use.fetch_max(usize::from(partition) % PARTITIONS_MAX + 1, Relaxed);
        }
        let place = |payload: Payload<'_>| {
            recent.add(payload, (file, offset + offset_in(changes, payload.bytes)));
        };
        let ended = self.change_abstracts(abstracts, |abstracts| {
            if self.skips_abstracts.load(Relaxed) {
                *abstracts = Abstracts::after(entry);
                return payloads.find(changes, place);
            }
            abstracts.add(entry, |out| payloads.write_abstract(changes, out, place))
        })?;
        if ended.is_any && !self.may_free() {
            self.may_free.store(true, Relaxed);
        }
        // Beyond the size of a checkpoint the sum decides nothing, and shards need not share it.
        if ended.count > 0 && self.gain_bytes() < self.checkpoint_bytes.load(Relaxed) {
            let sum: Sum = index.levels().map(Places::sum).sum();
            self.gain_bytes.fetch_add(sum.bytes_of(ended.count), Relaxed);
        }
        Ok(())
    }

    /// Counts the memory that `change` adds to abstracts or frees.
    fn change_abstracts<T>(
        &self,
        abstracts: &mut Abstracts,
        change: impl FnOnce(&mut Abstracts) -> T,
    ) -> T {
        let (before, outcome) = (abstracts.bytes(), change(abstracts));
        let added = abstracts.bytes().wrapping_sub(before);
        if added != 0 {
            let all = self.abstract_bytes.fetch_add(added, Relaxed).wrapping_add(added);
            self.skips_abstracts.fetch_or(all > self.abstract_bytes_max.load(Relaxed), Relaxed);
        }
        outcome
    }

    /// Returns the abstracts of each partition, unless some after a checkpoint are missing.
    pub fn abstracts_after(&self, checkpoint: &Checkpoint) -> Option<Vec<Abstracts>> {
        let of = |partition: usize| {
            let shared =
                self.change_abstracts(&mut self.index(partition).abstracts, Abstracts::share);
            shared.continues(checkpoint.last(partition as u16)).then_some(shared)
        };
        (0..PARTITIONS_MAX).map(of).collect()
    }

    /// Frees all abstracts, because memory is short.
    pub fn drop_abstracts(&self) {
        self.skips_abstracts.store(true, Relaxed);
        for mut index in self.indices.iter().map(lock) {
            let none = Abstracts::after(index.last);
            self.change_abstracts(&mut index.abstracts, |abstracts| *abstracts = none);
        }
    }

    /// Lowers the bytes of memory that abstracts may have.
    pub fn limit_abstracts(&self, bytes: usize) {
        self.abstract_bytes_max.fetch_min(bytes, Relaxed);
    }

    /// Returns the extent with a position of a key, or `None` if its entry was not added yet.
    pub fn find(&self, partition: usize, key: Key, position: u64) -> Option<Extent> {
        places::find(self.index(partition).levels(), key, position).cloned()
    }

    /// Like [`Archive::find`], but returns only the blocks with the first positions of a run.
    pub fn find_blocks(&self, partition: usize, run: StoredRun) -> Option<Extent> {
        let extent = self.find(partition, run.key, run.first)?;
        Some(extent.part(run.first..run.first + u64::from(run.count)))
    }

    /// Keeps the places of a blob whatever the log says, or ends that.
    pub fn pin(&self, blob: BlobId, is_pinned: bool) {
        let pinned = &mut self.index(blob.partition()).pinned;
        _ = if is_pinned { pinned.insert(blob.0) } else { pinned.remove(&blob.0) };
    }

    /// Ends all pins, because the shards that have asked for them have ended.
    pub fn unpin_all(&self) {
        self.indices.iter().for_each(|index| lock(index).pinned.clear());
    }

    /// Lets a checkpoint use the places so far. Returns the last entry of each partition.
    pub fn freeze(&self) -> Vec<u64> {
        self.skips_abstracts.store(false, Relaxed);
        let freeze = |mut index: MutexGuard<'_, Index>| {
            if !index.recent.is_empty() {
                let level = (index.last, Arc::new(std::mem::take(&mut index.recent)));
                index.frozen.push(level);
            }
            index.last
        };
        self.indices.iter().map(lock).map(freeze).collect()
    }

    /// Returns true if entries since the last call of [`Archive::set_may_free`] have ended
    /// payloads, so that a checkpoint may free files.
    pub fn may_free(&self) -> bool {
        self.may_free.load(Relaxed)
    }

    /// Notes that a checkpoint begins, or else that another one may free what the last one has
    /// left.
    pub fn set_may_free(&self, may_free: bool) {
        self.may_free.store(may_free, Relaxed);
        match may_free {
            true => _ = self.gain_bytes.fetch_max(self.sparse_bytes.load(Relaxed), Relaxed),
            false => self.gain_bytes.store(0, Relaxed),
        }
    }

    /// Estimates the bytes that a checkpoint would free.
    pub(super) fn gain_bytes(&self) -> u64 {
        self.gain_bytes.load(Relaxed)
    }

    /// Notes the bytes that a checkpoint leaves in sparse files.
    pub(super) fn note_sparse(&self, bytes: u64) {
        self.sparse_bytes.store(bytes, Relaxed);
    }

    /// Returns true while a checkpoint is being written.
    #[inline]
    pub fn is_checkpointing(&self) -> bool {
        self.is_checkpointing.load(Relaxed)
    }

    /// Returns the places that a checkpoint may use, oldest first, and the pinned blobs.
    pub(super) fn frozen(&self, partition: u16) -> (Vec<Arc<Places>>, Vec<u64>) {
        let index = self.index(partition.into());
        let levels = [&index.base].into_iter().chain(&index.frozen).map(|it| it.1.clone());
        (levels.collect(), index.pinned.iter().copied().collect())
    }

    /// Forgets all entries after the checkpoint, so that they can be added again.
    pub fn forget_entries(&self) {
        self.use_places(&self.checkpoint(), true);
    }

    /// Continues after a checkpoint that is durable.
    pub(super) fn adopt(&self, checkpoint: &Arc<Checkpoint>) {
        let before = std::mem::replace(&mut *lock(&self.current), checkpoint.clone());
        self.checkpoint_bytes.store(checkpoint.bytes(), Relaxed);
        // The entries of a single host and those of its cluster are counted separately.
        self.use_places(checkpoint, before.is_of_cluster() != checkpoint.is_of_cluster());
    }

    fn use_places(&self, checkpoint: &Checkpoint, forgets: bool) {
        for partition in 0..PARTITIONS_MAX {
            let (included, places) =
                (checkpoint.last(partition as u16), checkpoint.places.get(partition));
            let queues = checkpoint.contents.partitions.get(partition).map_or(&[][..], |it| &it.1);
            let mut index = self.index(partition);
            let is_all = forgets || index.last <= included;
            // Large levels are freed after the lock, for which a shard may wait.
            let old: Vec<_> =
                index.frozen.extract_if(.., |it| is_all || it.0 <= included).collect();
            let base =
                std::mem::replace(&mut index.base, (included, places.cloned().unwrap_or_default()));
            let recent = is_all.then(|| std::mem::take(&mut index.recent));
            if is_all {
                (index.last, index.payloads) = (included, Payloads::after(queues));
                let bytes = checkpoint.state_bytes(partition as u16);
                index.has_state = bytes > 0;
                if index.has_state {
                    self.partitions_in_use.fetch_max(partition + 1, Relaxed);
                    self.volume.states.set(partition, bytes + queues.len() as u64 * NUMBER_BYTES);
                }
            }
            self.change_abstracts(&mut index.abstracts, |abstracts| match is_all {
                true => *abstracts = Abstracts::after(included),
                false => abstracts.forget_up_to(included),
            });
            drop(index);
            drop((old, base, recent));
        }
    }
}

/// Creates and frees files.
impl Archive {
    /// Returns true if the disk has too little room for puts.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.is_full.load(Relaxed)
    }

    /// Returns true if files that a start needs were deleted. Puts are refused as on a full disk.
    #[inline]
    pub fn lacks_files(&self) -> bool {
        self.lacks_files.load(Relaxed)
    }

    /// Limits the bytes of the directory if its file system is memory, such as tmpfs.
    pub fn set_memory_bytes(&self, bytes: u64) {
        if is_memory(self.folder.path()) {
            self.limit_bytes(bytes);
        }
    }

    /// Limits the bytes of the directory, as a smaller volume would.
    pub fn limit_bytes(&self, bytes: u64) {
        self.volume.limit(bytes);
    }

    /// Returns the bytes of the files in use.
    pub fn bytes(&self) -> u64 {
        lock(&self.files).all.values().map(|file| file.share()).sum()
    }

    /// Returns true if files have [given up](super::receiving) payloads of the checkpoint.
    pub fn has_hollow_files(&self) -> bool {
        let (checkpoint, files) = (self.checkpoint(), lock(&self.files));
        let mut named = checkpoint.contents.files.iter().filter_map(|name| files.all.get(name));
        named.any(|file| file.is_hollow())
    }

    /// Returns the bytes of the files that only have payloads or wait to be freed.
    pub fn retained_bytes(&self) -> u64 {
        let checkpoint = self.checkpoint();
        let files = lock(&self.files);
        let retained =
            files.all.values().filter(|it| !checkpoint.is_continued_by(&it.stored.header));
        retained.map(|file| file.share()).sum::<u64>().saturating_sub(checkpoint.bytes())
    }

    /// Creates a small log file, which [`Archive::tend`] lets grow. A busy log reuses an old one.
    pub fn prepare(
        &self,
        header: FileHeader,
        fill: Fill,
        need: Need,
    ) -> Result<Prepared, StorageError> {
        if let Need::First { others } = need
            && !self.has_begun()
        {
            self.make_room_to_start(others as u64 + 1)?;
        }
        if self.room().free_bytes >= FREE_BYTES_MIN {
            // Each log gets a current file and a next one.
            let first = if let Need::First { others } = need { 2 * (others + 1) } else { 0 };
            let files = lock(&self.files).all.len() + first;
            names::reserve(self.folder.path(), files as u64);
        }
        let (whole, reuses) = (self.sizes().log_bytes, self.needs_whole_file(header.owner));
        self.add_log_file(header.owner, need, |reserve| {
            let mut files = lock(&self.files);
            let spare = reserve.or_else(|| files.inherit(header.owner, need));
            let spare = spare.or_else(|| files.spare.pop_if(|it| reuses && it.1 <= whole));
            drop(files);
            let (spare, bytes) = spare.unzip();
            let (path, bytes) = (self.folder.path(), bytes.unwrap_or(whole.min(LOG_START_BYTES)));
            let new = Prepared::create(path, header, bytes, self.fill_for(fill), spare)?;
            let stored = StoredFile { bytes: whole.max(bytes), ..new.data.stored.clone() };
            let data = DataFile::new(stored, Some(&new.file));
            data.set_length(bytes);
            Ok(Prepared { data, ..new })
        })
    }

    /// Returns `fill`, unless zeros would double the bytes that a growing backlog writes.
    fn fill_for(&self, fill: Fill) -> Fill {
        if self.retained_bytes() > 2 * self.sizes().log_bytes { Fill::Allocated } else { fill }
    }

    /// Deletes some of the files that are not needed, or keeps them to use them again. Returns true
    /// if there were any.
    pub fn sweep(&self) -> Result<bool, StorageError> {
        let checkpoint = self.checkpoint();
        let is_free = |file: &Arc<DataFile>| {
            Arc::strong_count(file) == 1 && !checkpoint.is_continued_by(&file.stored.header)
        };
        let mut files = lock(&self.files);
        let (mut bytes, whole) = (0, self.sizes().log_bytes);
        let free = files.all.extract_if(.., |_, file| {
            let is_freed = bytes < FREED_PER_SWEEP_BYTES_MAX && is_free(file);
            bytes += if is_freed { file.length() } else { 0 };
            is_freed
        });
        let free: Vec<_> = free.take(FREED_PER_SWEEP_MAX).map(|(_, file)| file).collect();
        drop(files);
        // `strong_count` is relaxed. This pairs with the drops of the other references, so that the
        // last changes to the files are visible.
        fence(Acquire);
        for file in free.iter().filter(|it| it.is_open() || !self.keeps_room_of(&it.stored)) {
            let (header, path) = (&file.stored.header, &file.stored.path);
            let length = file.length();
            let can_grow =
                (whole / 2..whole).contains(&length) && length.is_multiple_of(LOG_START_BYTES);
            let has_use = whole <= LOG_START_BYTES || !self.is_quiet();
            let is_reusable =
                header.kind == FileKind::Log && has_use && (length == whole || can_grow);
            if is_reusable && !file.is_open() && lock(&self.files).spare.len() < SPARE_FILES_MAX {
                let spare = self.folder.path().join(unfinished(&file_name(header)));
                fs::rename(path, &spare).map_err(StorageError::at(path))?;
                lock(&self.files).spare.push((spare, length));
            } else {
                delete_in_steps(path).map_err(StorageError::at(path))?;
            }
        }
        Ok(!free.is_empty())
    }

    /// Deletes the log files that are kept for reuse, except for so many.
    pub fn delete_spare(&self, kept: usize) {
        let spare = || Some(lock(&self.files)).filter(|it| it.spare.len() > kept)?.spare.pop();
        // The next start deletes a file that stays.
        std::iter::from_fn(spare).for_each(|(path, _)| _ = delete_in_steps(&path));
    }

    /// Returns the header of the next file of records.
    pub(super) fn next_records(&self) -> FileHeader {
        self.folder.header(FileKind::Records, ALL, self.records.fetch_add(1, Relaxed) + 1)
    }

    /// Gives the next files of records numbers that those of another archive do not have.
    pub(super) fn continue_records_of(&self, other: &Self) {
        self.records.fetch_max(other.records.load(Relaxed), Relaxed);
    }

    /// Adds a file that has got its name.
    pub(super) fn register(&self, file: Arc<DataFile>) -> Arc<DataFile> {
        lock(&self.files).all.insert(file.stored.header.name(), file.clone());
        file
    }
}
