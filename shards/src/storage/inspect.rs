//! Lists, checks and copies the files of a data directory, even while a server uses it.
//!
//! The server adds log files, appends to them, and replaces old ones by checkpoints. So all files
//! are opened first, because an open file can be read after it was deleted, and the directory is
//! listed again until nothing has changed. Then the files belong together: the checkpoint, the
//! files with its payloads, and all log files after it.
//!
//! The logs are read from the newest file to the oldest. If a file has an entry, the files before
//! it are complete, so no entry is missing between two files. Only entries up to these ends count.
//!
//! The logs of all shards must end at the same time. Otherwise a message that moves to another
//! shard could have left one log without having arrived in the other. So the last round only keeps
//! entries that are not newer than the newest one of the round before. Each entry that the kept
//! entries rely on is older still, and was written before the last round began.

mod restoring;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{File, hard_link};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use self::restoring::Restoring;
use super::StorageError;
use super::checkpoint::Checkpoint;
use super::entries::{Entries, read_part};
use super::extent::DataFile;
use super::folder::{
    BACKUP_MARK, CHECKPOINT_COPY, Folder, SETTINGS, SUFFIX, StoredFile, create, names, read_header,
    sync_folder,
};
use super::format::{ALL, EntryHeader, FILE_HEADER_BYTES, FileHeader, FileKind, PARTITIONS_MAX};
use super::manifest::{ENDS_EARLY, MANIFEST, Manifest};
use super::parity::Parity;
use super::places::Places;
use super::private;
use super::reading::has_lost_entry;
use super::replicated::{CLUSTER, DISCARD, VOTE};
use crate::limits::PARITY_BYTES;
use crate::queue::cache::Key;

/// The number of rounds after which a snapshot is taken even if a server still appends to its logs.
/// The second round finds only recent entries, whose times can be compared although they have few
/// bits.
const ROUNDS: u32 = 2;
/// The number of rounds after which the snapshot fails because the files change too often.
const ROUNDS_MAX: u32 = 1_000;
/// Maximum number of damaged payloads that a check lists.
const DAMAGES_MAX: usize = 1_000;

/// The files of a data directory at one moment.
#[derive(Debug)]
pub struct Snapshot {
    path: PathBuf,
    settings: FileHeader,
    /// It is read first, so a server that runs has all that it names.
    manifest: Manifest,
    /// Log files, then checkpoints, each kind in the order of their numbers.
    files: Vec<OpenFile>,
    /// The files whose headers are not valid.
    unreadable: Vec<Damage>,
    /// The newest checkpoint, or why it cannot be opened.
    checkpoint: Result<Checkpoint, Damage>,
}

/// A place where stored bytes were changed or lost.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Damage {
    /// The file.
    pub path: PathBuf,
    /// The first byte that is not valid.
    pub offset: u64,
    /// A description of the problem.
    pub what: String,
}

/// The result of a check.
#[derive(Debug, Default)]
pub struct Report {
    /// All damaged places.
    pub damages: Vec<Damage>,
    /// Damage in the files that only help a repair. It costs no message.
    pub warnings: Vec<Damage>,
    /// The recoverable entries of each partition.
    pub partitions: Vec<Recoverable>,
    /// How many of the damages a backup copies as they are: old payloads, and valid entries that
    /// cannot be applied.
    copyable: usize,
}

/// The recoverable entries of a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Recoverable {
    /// The number of entries before the first damage.
    pub entries: u64,
    /// The messages that its queues have after these entries.
    pub messages: u64,
    /// Whether all entries of the partition are recoverable.
    pub is_whole: bool,
}

impl Snapshot {
    /// Opens the files of a data directory, which a server may use.
    ///
    /// # Errors
    /// See [`StorageError`]. Log files and checkpoints may be damaged.
    pub fn open(path: &Path) -> Result<Self, StorageError> {
        Self::with_settings(path, Folder::read_settings(path)?)
    }

    fn with_settings(path: &Path, settings: FileHeader) -> Result<Self, StorageError> {
        let (files, unreadable) = (Vec::new(), Vec::new());
        let (path, checkpoint) = (path.to_owned(), Ok(Checkpoint::default()));
        let manifest = Manifest::read(&path, &settings);
        let mut snapshot =
            Self { path: path.clone(), settings, manifest, files, unreadable, checkpoint };
        let mut before_us = None;
        for round in 0..ROUNDS_MAX {
            let has_changed = snapshot.list()?;
            let newest_us = snapshot.read_on();
            if !has_changed && (newest_us.is_none() || round >= ROUNDS) {
                snapshot.end_at(before_us);
                return Ok(snapshot);
            }
            before_us = newest_us;
        }
        let source =
            io::Error::other("its files change too often: try again when there is less load");
        Err(StorageError::Io { path, source })
    }

    /// Reads the entries that were appended to the logs. Returns the time of the newest one.
    fn read_on(&mut self) -> Option<u32> {
        let logs = self.files.iter_mut().rev().filter(|file| file.is_read);
        let newer = |one, other| if is_after(one, other) { one } else { other };
        logs.filter_map(OpenFile::read_on).reduce(newer)
    }

    /// Forgets the entries of the last round that are newer than `until_us`. `None` means that no
    /// log had grown in the round before. All logs then ended at the same time in that round, so
    /// all entries of the last round are forgotten.
    fn end_at(&mut self, until_us: Option<u32>) {
        let is_late = |made_us| until_us.is_none_or(|until_us| is_after(made_us, until_us));
        self.files.iter_mut().for_each(|file| file.forget_new(is_late));
    }

    /// Opens new files and closes those that were deleted. Returns true if there were any.
    fn list(&mut self) -> Result<bool, StorageError> {
        let (mut before, mut has_changed) = (std::mem::take(&mut self.files), false);
        let mut has_checkpoint = false;
        self.unreadable.clear();
        for name in names(&self.path)?.into_iter().filter(|name| name.ends_with(SUFFIX)) {
            let path = self.path.join(name);
            if let Some(known) = before.iter().position(|file| file.stored.path == path) {
                self.files.push(before.swap_remove(known));
                continue;
            }
            match OpenFile::open(&path, self.settings.folder) {
                Ok(file) => {
                    has_checkpoint |= file.is(FileKind::Checkpoint);
                    self.files.push(file);
                }
                Err(StorageError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {}
                Err(error @ StorageError::Io { .. }) => return Err(error),
                Err(error) => {
                    self.unreadable.push(error.into());
                    continue;
                }
            }
            has_changed = true;
        }
        self.files.sort_by_key(|OpenFile { stored: StoredFile { header, .. }, .. }| {
            (header.kind as u8, header.number, header.owner)
        });
        has_changed |= !before.is_empty();
        if has_checkpoint || has_changed && self.check_files().is_err() {
            let all = self.files.iter().map(|it| DataFile::new(it.stored.clone(), Some(&it.file)));
            self.checkpoint = Checkpoint::open(&all.collect::<Vec<_>>()).map_err(Damage::from);
        }
        let (none, checkpoint) = (Checkpoint::default(), self.checkpoint.as_ref());
        for file in &mut self.files {
            file.is_read = checkpoint.unwrap_or(&none).is_continued_by(&file.stored.header);
            if !file.is_read {
                (file.end, file.places) = (file.stored.bytes, Vec::new());
            }
        }
        Ok(has_changed)
    }

    /// Returns the log files, then the checkpoints, each kind in the order of their numbers.
    pub fn files(&self) -> &[OpenFile] {
        &self.files
    }

    /// Returns the files whose headers are not valid.
    pub fn unreadable(&self) -> &[Damage] {
        &self.unreadable
    }

    /// Returns the log files that may have entries after the checkpoint.
    fn logs(&self) -> impl Iterator<Item = &OpenFile> + Clone {
        self.files.iter().filter(|file| file.is_read)
    }

    /// Returns the index of the last entry of a partition that the checkpoint includes.
    fn included(&self, partition: u16) -> u64 {
        self.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.last(partition))
    }

    /// Verifies every byte that is needed, and that a server can start with the changes.
    pub fn check(&self) -> Report {
        self.check_by(Restoring::AsAtStart)
    }

    /// Verifies every byte that is needed, and applies all changes to scratch stores.
    pub fn check_by(&self, restoring: Restoring) -> Report {
        let mut report = Report { damages: self.unreadable.clone(), ..Report::default() };
        let damaged = self.check_ends(&mut report);
        report.add(self.check_files());
        let missing = self.check_manifest();
        let is_complete = missing.is_ok();
        report.add(missing);
        let before = report.damages.len();
        let places = self.checkpoint.iter().flat_map(|it| &it.places);
        let lost: Vec<_> = places.map(|it| verify(it, &mut report)).collect();
        report.copyable = report.damages.len() - before;
        if report.damages.is_empty() {
            report.warnings = self.check_redundancy();
        }
        if self.is_of_cluster() {
            self.restore_replica(restoring, &mut report);
            return report;
        }
        for partition in 0..self.settings.shards {
            let mut found = self.restore(partition, restoring, &mut report);
            let lost = lost.get(usize::from(partition)).copied().flatten();
            found.is_whole &= self.unreadable.is_empty()
                && is_complete
                && lost.is_none()
                && !damaged.iter().any(|log| log.stored.header.has_entries_of(partition));
            found.messages = found.messages.saturating_sub(lost.unwrap_or(0));
            report.partitions.push(found);
        }
        report
    }

    /// Fails if the checkpoint cannot be opened, or does not fit the other files.
    fn check_files(&self) -> Result<(), Damage> {
        let checkpoint = self.checkpoint.as_ref().map_err(Damage::clone)?;
        checkpoint.check_files(self.settings.shards.into()).map_err(Damage::from)
    }

    /// Fails if a file is missing that the manifest names.
    fn check_manifest(&self) -> Result<(), Damage> {
        let Ok(checkpoint) = &self.checkpoint else { return Ok(()) };
        let names = Vec::from_iter(self.files.iter().map(|file| file.stored.header.name()));
        self.manifest.check(&self.path, &self.settings, &names, checkpoint).map_err(Damage::from)
    }

    /// Compares the manifest and the copy of the checkpoint with files that are known to be valid.
    fn check_redundancy(&self) -> Vec<Damage> {
        let warning = |name: &str, what: &str| Damage {
            path: self.path.join(name),
            offset: 0,
            what: format!("{what}; the server replaces this file, and no message is lost"),
        };
        // A running server may be writing the manifest during one reading.
        let is_valid = (0..2).any(|_| Manifest::with_settings(&self.path).is_some());
        let manifest = (!is_valid && self.path.join(MANIFEST).exists())
            .then(|| warning(MANIFEST, "it is not valid, so a missing log would not be noticed"));
        let copy = (self.is_copy_true().is_ok_and(|is_true| !is_true))
            .then(|| warning(CHECKPOINT_COPY, "it is not valid, so a repair could save less"));
        manifest.into_iter().chain(copy).collect()
    }

    /// Returns false if the copy or a parity differs from its file. Both may be unfinished, or
    /// belong to a file that is replaced.
    fn is_copy_true(&self) -> io::Result<bool> {
        let original = |header| self.files.iter().find(|it| it.stored.header == header);
        let parities = Parity::read(&self.path);
        for parity in &parities {
            if let Some(original) = original(parity.header)
                && parity.changes_in(&original.file)?.iter().any(|bits| *bits != 0)
            {
                return Ok(false);
            }
        }
        let copy = File::open(self.path.join(CHECKPOINT_COPY))?;
        let (bytes, mut header) = (copy.metadata()?.len(), [0; FILE_HEADER_BYTES]);
        copy.read_exact_at(&mut header, 0)?;
        let Ok(header) = FileHeader::decode(&header) else { return Ok(!parities.is_empty()) };
        let Some(original) = original(header) else { return Ok(true) };
        let (mut one, mut other) = (Vec::new(), Vec::new());
        for at in (0..bytes).step_by(PARITY_BYTES) {
            let part = (at, (bytes - at).min(PARITY_BYTES as u64));
            read_part(&copy, part, &mut one)?;
            read_part(&original.file, part, &mut other)?;
            if one != other {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Checks the bytes after the valid entries of each log file. Returns the damaged files.
    fn check_ends(&self, report: &mut Report) -> Vec<&OpenFile> {
        // The last entry of each partition so far.
        let mut last = vec![0; 1 << 16];
        (0..PARTITIONS_MAX).for_each(|partition| last[partition] = self.included(partition as u16));
        let mut damaged = Vec::new();
        for log in self.logs() {
            for (_, header) in &log.places {
                let last = &mut last[usize::from(header.partition)];
                *last = header.index.max(*last);
            }
            match log.has_lost_entry(&last) {
                Ok(false) if log.end >= self.manifest.synced(&log.stored.header) => continue,
                Ok(_) => report.add(Err(log.damage(log.end, ENDS_EARLY))),
                Err(error) => report.add(Err(log.damage(log.end, error))),
            }
            damaged.push(log);
        }
        damaged
    }

    /// Copies the files to a directory that does not exist or is empty, and checks the copy. A
    /// server can use it afterwards. Returns the result of the check, whose only damages are those
    /// of the original: old payloads, and valid entries that cannot be applied.
    ///
    /// The settings are written last. Without them no server uses a directory, so an unfinished
    /// copy is not mistaken for a whole one.
    ///
    /// # Errors
    /// See [`StorageError`]. The original or the copy may be damaged.
    pub fn copy_to(&self, target: &Path) -> Result<Report, StorageError> {
        self.copy_beside(target, &mut BTreeMap::new())
    }

    /// Like [`Snapshot::copy_to`] for one of several directories that share files. `copies` has
    /// those that are copied already by their inodes, and they become hard links.
    ///
    /// # Errors
    /// As there.
    pub fn copy_beside(
        &self,
        target: &Path,
        copies: &mut BTreeMap<u64, PathBuf>,
    ) -> Result<Report, StorageError> {
        // The bytes after the valid entries of the log files are not copied, so check them here.
        let mut original = Report { damages: self.unreadable.clone(), ..Report::default() };
        self.check_ends(&mut original);
        original.add(self.check_files());
        original.add(self.check_manifest());
        original.into_result()?;
        let payloads = self.checkpoint.iter().flat_map(|it| &it.contents.files);
        let payloads: std::collections::BTreeSet<_> = payloads.collect();
        let is_needed = |file: &&OpenFile| match file.is_read {
            true => file.end > FILE_HEADER_BYTES as u64,
            false => file.is(FileKind::Checkpoint) || payloads.contains(&file.stored.header.name()),
        };
        create_empty(target)?;
        for file in self.files.iter().filter(is_needed) {
            let copy = target.join(file.stored.path.file_name().unwrap_or_default());
            let inode = file.file.metadata().ok().filter(|_| !file.is_read).map(|it| it.ino());
            // The file system of a backup may have no hard links.
            if inode.and_then(|it| copies.get(&it)).is_none_or(|it| hard_link(it, &copy).is_err()) {
                file.copy_to(&copy).map_err(StorageError::at(&copy))?;
                copies.extend(inode.map(|inode| (inode, copy)));
            }
        }
        let copied = self.files.iter().filter(is_needed);
        let named = copied.filter(|file| file.is_read || file.is(FileKind::Checkpoint));
        let parities = named.clone().map(|it| Parity::of(&it.file, it.stored.header, it.end));
        let parities = parities.collect::<io::Result<Vec<_>>>();
        let written = parities.and_then(|all| Parity::write(target, &all)?.sync_all());
        written.map_err(StorageError::at(target))?;
        let manifest = Manifest::from_iter(named.map(|file| (file.stored.header.name(), file.end)));
        manifest.write(target, &self.settings).map_err(StorageError::at(target))?;
        sync_folder(target)?;
        let mut report = Self::with_settings(target, self.settings)?.check_by(Restoring::InSlices);
        let (count, of_original) = (report.damages.len(), || self.check_by(Restoring::InSlices));
        if count > report.copyable || count > 0 && count != of_original().copyable {
            report = report.into_result()?;
        }
        create(target, BACKUP_MARK, &[])?;
        create(target, SETTINGS, &self.settings.encode())?;
        Ok(report)
    }

    /// Returns true if a host of a cluster has written to the directory.
    pub fn is_of_cluster(&self) -> bool {
        self.files.iter().any(|file| file.stored.header.owner == CLUSTER)
    }

    /// Returns the stored state of a cluster's host.
    ///
    /// # Errors
    /// If a log file is damaged or missing. The checkpoint is not read.
    pub fn replica(&self) -> Result<Replica<'_>, StorageError> {
        let mut report = Report { damages: self.unreadable.clone(), ..Report::default() };
        self.check_ends(&mut report);
        let mut replica = Replica::default();
        report.add(self.find(&mut replica));
        report.into_result().map(|_| replica)
    }

    /// Adds the entries of the Raft log to `replica`, up to the first gap.
    fn find<'a>(&'a self, replica: &mut Replica<'a>) -> Result<(), Damage> {
        let checkpoint = self.checkpoint.as_ref().map_err(Damage::clone)?;
        let first = if checkpoint.is_of_cluster() { checkpoint.last(0) + 1 } else { 1 };
        let files = self.logs().filter(|file| file.stored.header.owner == CLUSTER);
        for file in files {
            for (offset, header) in file.places.iter().copied() {
                let found = Found { file, offset, header };
                if header.partition == VOTE {
                    let before = replica.vote.replace(found);
                    if let Some(before) = before.filter(|it| it.header.index + 1 != header.index) {
                        return Err(before.file.damage(before.file.end, "writes are missing"));
                    }
                    continue;
                }
                let next = first + replica.entries.len() as u64;
                if header.index > next {
                    let what = format!("entries {next} to {} are missing", header.index - 1);
                    return Err(file.damage(offset, what));
                }
                replica.entries.truncate(header.index.saturating_sub(first) as usize);
                if header.partition != DISCARD && header.index >= first {
                    replica.entries.push(found);
                }
            }
        }
        Ok(())
    }
}

/// Creates the directory for a copy, unless there is an empty one.
///
/// # Errors
/// See [`StorageError`].
pub fn create_empty(target: &Path) -> Result<(), StorageError> {
    if target.exists() {
        if names(target)?.iter().all(|name| name == "lost+found") {
            return Ok(());
        }
        let source = io::Error::new(ErrorKind::DirectoryNotEmpty, "this directory is not empty");
        return Err(StorageError::Io { path: target.to_owned(), source });
    }
    private::create_folder(target).map_err(StorageError::at(target))
}

/// Verifies payloads. If some are damaged, returns how many messages a server removes at most.
fn verify(places: &Places, report: &mut Report) -> Option<u64> {
    let (mut bytes, mut lost) = (Vec::new(), None);
    for (key, extent) in places.after(None) {
        for (block, error) in extent.unreadable_blocks(&mut bytes) {
            let records = if matches!(key, Key::Log(..)) { block.count } else { 0 };
            *lost.get_or_insert(0) += u64::from(records);
            if report.damages.len() < DAMAGES_MAX {
                report.add(Err(error.into()));
            }
        }
    }
    lost
}

/// Returns true if `one_us` is later than `other_us`. Both are the lower bits of times that are
/// close to each other, and may have wrapped around.
fn is_after(one_us: u32, other_us: u32) -> bool {
    one_us.wrapping_sub(other_us).cast_signed() > 0
}

impl From<StorageError> for Damage {
    fn from(error: StorageError) -> Self {
        let text = error.to_string();
        match error {
            StorageError::Damaged { path, offset, what } => Self { path, offset, what },
            StorageError::Newer { path, version } => {
                let what =
                    format!("it has format version {version}: use a later version of ringway");
                Self { path, offset: 0, what }
            }
            StorageError::Io { path, .. }
            | StorageError::InUse(path)
            | StorageError::File(path)
            | StorageError::OfCluster(path)
            | StorageError::Foreign(path) => Self { path, offset: 0, what: text },
        }
    }
}

impl Report {
    /// Adds a damage unless one is known at the same place.
    fn add(&mut self, outcome: Result<(), Damage>) {
        let Err(damage) = outcome else { return };
        let is_same = |it: &Damage| (&it.path, it.offset) == (&damage.path, damage.offset);
        if !self.damages.iter().any(is_same) {
            self.damages.push(damage);
        }
    }

    /// Fails if anything is damaged.
    fn into_result(mut self) -> Result<Self, StorageError> {
        if self.damages.is_empty() {
            return Ok(self);
        }
        let Damage { path, offset, what } = self.damages.swap_remove(0);
        Err(StorageError::Damaged { path, offset, what })
    }
}

/// A log file or a checkpoint.
#[derive(Debug)]
pub struct OpenFile {
    /// Its name, header and length.
    pub stored: StoredFile,
    file: Arc<File>,
    /// Whether it is a log file that may have entries after the checkpoint. Other files are read
    /// only when they are checked.
    pub is_read: bool,
    /// The offset at which its valid entries end, or its length if it is not read.
    pub end: u64,
    /// The offsets and headers of the entries of a log file.
    places: Vec<(u64, EntryHeader)>,
    /// The number of entries that were known before the last call of `read_on`.
    known: usize,
}

impl OpenFile {
    /// Opens a file of the data directory with this id.
    fn open(path: &Path, folder: u64) -> Result<Self, StorageError> {
        let file = File::open(path).map_err(StorageError::at(path))?;
        // The lock keeps a running server from reusing the file.
        file.lock_shared().map_err(StorageError::at(path))?;
        let header = read_header(path)?;
        if header.folder != folder {
            let what = "this file belongs to another data directory".to_owned();
            return Err(StorageError::Damaged { path: path.to_owned(), offset: 0, what });
        }
        let bytes = file.metadata().map_err(StorageError::at(path))?.len();
        let end = if header.kind == FileKind::Log { FILE_HEADER_BYTES as u64 } else { bytes };
        let stored = StoredFile { path: path.to_owned(), header, bytes };
        Ok(Self { stored, file: Arc::new(file), is_read: false, end, places: Vec::new(), known: 0 })
    }

    /// Returns the number of entries that a log file has unless the checkpoint has replaced it, or
    /// that the checkpoint of one partition or of a cluster includes.
    pub fn entries(&self) -> u64 {
        match self.stored.header.kind {
            FileKind::Checkpoint if self.stored.header.owner != ALL => self.stored.header.number,
            _ => self.places.len() as u64,
        }
    }

    fn is(&self, kind: FileKind) -> bool {
        self.stored.header.kind == kind
    }

    /// Reads the complete turns that were appended to a log file since the last call. Returns when
    /// the last of them was made.
    fn read_on(&mut self) -> Option<u32> {
        self.known = self.places.len();
        let mut entries = Entries::new(&self.file, self.stored.header.seed(), self.end);
        self.end = entries.complete_turns(|offset, header| self.places.push((offset, header)));
        self.places[self.known..].last().map(|(_, header)| header.made_us)
    }

    /// Forgets the newest entries that the last call of `read_on` has found, as long as `is_late`
    /// returns true for their times.
    fn forget_new(&mut self, is_late: impl Fn(u32) -> bool) {
        while self.places.len() > self.known
            && let Some((offset, _)) = self.places.pop_if(|(_, header)| is_late(header.made_us))
        {
            self.end = offset;
        }
    }

    /// Returns true if an entry was lost after the valid ones of a log file. `last` has the index
    /// of the last entry of each partition up to this file.
    fn has_lost_entry(&self, last: &[u64]) -> io::Result<bool> {
        let last = |partition: u16| last.get(usize::from(partition)).copied();
        let is_lost = has_lost_entry(&self.file, self.end, self.stored.header.seed(), last)?;
        // A server may have appended entries since the last call of `read_on`.
        Ok(is_lost && !self.has_grown())
    }

    /// Returns true if a complete turn follows the last one that was read.
    fn has_grown(&self) -> bool {
        self.entries_from(self.end).complete_turns(|_, _| {}) > self.end
    }

    /// Copies the valid entries to a new file.
    fn copy_to(&self, path: &Path) -> io::Result<()> {
        let (mut file, mut copy) = (&*self.file, private::options().create_new(true).open(path)?);
        file.seek(SeekFrom::Start(0))?;
        io::copy(&mut file.take(self.end), &mut copy)?;
        copy.sync_all()
    }

    fn damage(&self, offset: u64, what: impl Display) -> Damage {
        Damage { path: self.stored.path.clone(), offset, what: what.to_string() }
    }

    fn entries_from(&self, at: u64) -> Entries<'_> {
        Entries::new(&self.file, self.stored.header.seed(), at)
    }

    /// Returns the highest index of the Raft log that a log file has.
    pub fn highest_index(&self) -> u64 {
        let headers = self.places.iter().map(|(_, header)| header);
        headers.filter(|it| it.partition != VOTE).map(|it| it.index).max().unwrap_or(0)
    }
}

/// An entry of a log file.
#[derive(Clone, Copy, Debug)]
pub struct Found<'a> {
    /// The file.
    pub file: &'a OpenFile,
    /// Where the entry begins.
    pub offset: u64,
    /// Its header.
    pub header: EntryHeader,
}

/// The stored state of a cluster's host.
#[derive(Debug, Default)]
pub struct Replica<'a> {
    /// The entries of the Raft log after the checkpoint, without those that were replaced.
    pub entries: Vec<Found<'a>>,
    /// The entry that ends the last write. It has the term, the vote and the commit index.
    pub vote: Option<Found<'a>>,
}

#[cfg(test)]
mod tests;
