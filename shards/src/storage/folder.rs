//! The data directory: its settings, the names of its files, and the lock that keeps a second
//! server out.

use super::StorageError;
use super::files::keep_as_reserve;
use super::format::{
    ALL, BadHeader, FILE_HEADER_BYTES, FileHeader, FileKind, NEWEST_VERSION, VERSION,
};
use super::manifest::{MANIFEST, Manifest, missing_file};
use super::private;
use super::replicated::CLUSTER;
use super::room::Room;
use super::timeline::Timeline;
use crate::machine::clock;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

pub use super::format::StoredFile;

/// The file with the settings. Its lock is held while a server uses the directory.
pub const SETTINGS: &str = "settings";
/// How long to wait for another server to end, and the pause between two attempts.
const LOCK_WAIT: Duration = Duration::from_secs(3);
const LOCK_PAUSE: Duration = Duration::from_millis(20);
/// The suffix of the names of files that are not complete yet.
const UNFINISHED: &str = ".new";
/// The file whose room a checkpoint can use when the disk is full.
pub(super) const RESERVE: &str = "reserve.new";
/// The file whose room the logs can use then, also at a start.
pub(super) const LOG_RESERVE: &str = "reserve-logs.new";
/// The file for the checkpoint after that one, where freed room may not return.
pub(super) const SECOND_RESERVE: &str = "reserve-second.new";

/// The copy of the checkpoint, or parity in its place. Only a repair reads it.
pub const CHECKPOINT_COPY: &str = "copy-of-checkpoint";

/// An empty file in a directory that may lack acknowledged changes, until a server starts there.
pub const BACKUP_MARK: &str = "backup-mark";
/// Takes its place, and has the time of that start.
const RESTORE_MARK: &str = "restore-mark";

/// An open data directory.
#[derive(Debug)]
pub struct Folder {
    path: PathBuf,
    settings: FileHeader,
    /// The open settings file, which holds the lock.
    lock: File,
    timeline: Timeline,
    restored_ms: u64,
    was_backup: bool,
}

impl Folder {
    /// Opens a data directory. If there is none, creates it with this number of partitions.
    /// `random` provides the id and the seed of a new directory.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn open(
        path: &Path,
        partitions: usize,
        now_ms: u64,
        random: [u64; 2],
    ) -> Result<Self, StorageError> {
        if path.is_file() {
            return Err(StorageError::File(path.to_owned()));
        }
        private::create_folder(path).map_err(StorageError::at(path))?;
        let settings = path.join(SETTINGS);
        if !settings.exists() {
            let mut others = fs::read_dir(path).map_err(StorageError::at(path))?;
            let is_ours = |name: &str| {
                name.ends_with(UNFINISHED)
                    || [MANIFEST, CHECKPOINT_COPY, BACKUP_MARK, "lost+found"].contains(&name)
            };
            if others.any(|other| {
                other.map_or(true, |other| !other.file_name().to_str().is_some_and(is_ours))
            }) {
                return Err(match Manifest::with_settings(path) {
                    Some((settings, _)) => missing_file(path, &settings),
                    None => StorageError::Foreign(path.to_owned()),
                });
            }
            let header = FileHeader {
                version: VERSION,
                kind: FileKind::Settings,
                owner: 0,
                shards: partitions as u16,
                number: random[1],
                folder: random[0],
                created_ms: now_ms,
            };
            create(path, SETTINGS, &header.encode())?;
        }
        let mut folder = Self::open_existing(path)?;
        folder.was_backup = path.join(BACKUP_MARK).exists();
        folder.restored_ms = note_restore(path, now_ms);
        for left in folder.names()?.into_iter().filter(|name| is_unfinished(name)) {
            // It may have been a reserve, whose room a full disk would not give back.
            let reserve = if left.starts_with("checkpoint") { RESERVE } else { LOG_RESERVE };
            let left = path.join(left);
            if Room::of_volume(path).free_bytes > 0 || !keep_as_reserve(&left, reserve) {
                fs::remove_file(&left).map_err(StorageError::at(&left))?;
            }
        }
        Ok(folder)
    }

    /// Opens a data directory that must exist.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn open_existing(path: &Path) -> Result<Self, StorageError> {
        let name = path.join(SETTINGS);
        // NFS grants this lock only for a file that is open for writing.
        let writable = OpenOptions::new().read(true).write(true).open(&name);
        let lock = writable.or_else(|_| File::open(&name)).map_err(StorageError::at(&name))?;
        // A server that was killed a moment ago may not have ended completely.
        let until = Instant::now() + LOCK_WAIT;
        loop {
            match lock.try_lock() {
                Ok(()) => break,
                Err(TryLockError::WouldBlock) if Instant::now() < until => {
                    thread::sleep(LOCK_PAUSE)
                }
                Err(TryLockError::WouldBlock) => return Err(StorageError::InUse(path.to_owned())),
                Err(TryLockError::Error(source)) => {
                    return Err(StorageError::Io { path: name, source });
                }
            }
        }
        let settings = Self::read_settings(path)?;
        // An earlier version or a copying tool may have left the files readable.
        let is_ours = |name: &String| {
            [SETTINGS, MANIFEST, CHECKPOINT_COPY, RESERVE, LOG_RESERVE, SECOND_RESERVE]
                .contains(&name.as_str())
                || name.ends_with(SUFFIX)
                || is_unfinished(name)
        };
        private::restrict_all(path, names(path)?.into_iter().filter(is_ours));
        Ok(Self::new(path, settings, lock))
    }

    fn new(path: &Path, settings: FileHeader, lock: File) -> Self {
        Self {
            path: path.to_owned(),
            settings,
            lock,
            timeline: Timeline::default(),
            restored_ms: 0,
            was_backup: false,
        }
    }

    /// Like [`Folder::open_existing`]. If the settings are damaged or missing, uses their copy in
    /// the manifest, and returns the damage too.
    pub(super) fn open_damaged(path: &Path) -> Result<(Self, Option<StorageError>), StorageError> {
        let (damage, copy) = match (Self::open_existing(path), Manifest::with_settings(path)) {
            (Err(error @ StorageError::Damaged { .. }), Some((copy, _))) => (error, copy),
            (Err(_), Some((copy, _))) if !path.join(SETTINGS).exists() => {
                (missing_file(path, &copy), copy)
            }
            (opened, _) => return Ok((opened?, None)),
        };
        let lock = File::open(path).map_err(StorageError::at(path))?;
        Ok((Self::new(path, copy, lock), Some(damage)))
    }

    /// Reads the settings of a data directory, which another server may use.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn read_settings(path: &Path) -> Result<FileHeader, StorageError> {
        let name = path.join(SETTINGS);
        let header = read_header(&name)?;
        if header.kind != FileKind::Settings || !(1..=256).contains(&header.shards) {
            return Err(damaged(&name, "these are not the settings of a data directory"));
        }
        Ok(header)
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the number of partitions.
    pub fn partitions(&self) -> usize {
        self.settings.shards.into()
    }

    /// Stores another number of partitions. The settings are within one sector, and keep their
    /// lock.
    pub(super) fn set_partitions(&mut self, partitions: usize) -> Result<(), StorageError> {
        if private::is_linked(&self.path.join(SETTINGS)) {
            let why = "a copy shares the file `settings`: replace that hard link by a plain copy";
            return Err(StorageError::at(&self.path)(io::Error::other(why)));
        }
        self.settings.shards = partitions as u16;
        let written = self.lock.write_all_at(&self.settings.encode(), 0);
        let manifest = Manifest::read(&self.path, &self.settings);
        let synced = written.and_then(|()| self.lock.sync_all());
        let copied = synced.and_then(|()| manifest.write(&self.path, &self.settings));
        copied.map_err(StorageError::at(&self.path))
    }

    /// Uses the partitions and the seed of a cluster in place of those in the settings.
    pub(super) fn assume(&mut self, (partitions, seed): (usize, u64)) {
        (self.settings.shards, self.settings.number) = (partitions as u16, seed);
    }

    /// Returns the header of the settings.
    pub(super) fn settings(&self) -> &FileHeader {
        &self.settings
    }

    /// Returns the seed of hashes that are stored.
    pub fn seed(&self) -> u64 {
        self.settings.number
    }

    /// Returns when the directory was created, in milliseconds since 1970.
    pub fn created_ms(&self) -> u64 {
        self.settings.created_ms
    }

    /// Returns when a server first started with this backup, in milliseconds since 1970, or 0.
    pub fn restored_ms(&self) -> u64 {
        self.restored_ms
    }

    /// Returns true if this is the first start with a backup.
    pub fn was_backup(&self) -> bool {
        self.was_backup
    }

    /// Returns the id of the directory.
    pub fn id(&self) -> u64 {
        self.settings.folder
    }

    /// Returns the clock of the stored deadlines. In a split cluster, that of group 0 counts.
    pub fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    /// Returns the header of a file that is created now.
    pub fn header(&self, kind: FileKind, owner: u16, number: u64) -> FileHeader {
        let version = match kind {
            FileKind::Settings => VERSION,
            FileKind::Log | FileKind::Records | FileKind::Checkpoint => NEWEST_VERSION,
        };
        let created_ms = clock::wall_ns() / 1_000_000;
        FileHeader { version, kind, owner, number, created_ms, ..self.settings }
    }

    fn names(&self) -> Result<Vec<String>, StorageError> {
        names(&self.path)
    }

    /// Returns the log files and checkpoints, each kind in the order of their numbers.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn files(&self) -> Result<Vec<StoredFile>, StorageError> {
        files(&self.path, self.id())
    }

    /// Creates a file with this content, completely or not at all.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn create(&self, name: &str, content: &[u8]) -> Result<(), StorageError> {
        create(&self.path, name, content)
    }
}

/// Replaces the mark of a backup by that of a restore, and returns the time of the last restore.
/// The marks are empty, so that this needs no room. If it fails, the next start counts as a restore
/// too, which only skips more sequences.
fn note_restore(folder: &Path, now_ms: u64) -> u64 {
    let (backup, restore) = (folder.join(BACKUP_MARK), folder.join(RESTORE_MARK));
    if !backup.exists() {
        let time = fs::metadata(restore).and_then(|it| it.modified()).ok();
        let since = time.and_then(|it| it.duration_since(UNIX_EPOCH).ok());
        return since.map_or(0, |it| it.as_millis() as u64);
    }
    let replace = || {
        let mark = File::open(&backup)?;
        mark.set_modified(UNIX_EPOCH + Duration::from_millis(now_ms))?;
        mark.sync_all()?;
        fs::rename(&backup, restore)
    };
    if let Err(error) = replace() {
        log::warn!("each start skips sequences until you delete {}: {error}", backup.display());
    }
    now_ms
}

/// Returns the log files and checkpoints of a data directory, each kind in the order of their
/// numbers. A server may delete some of them meanwhile.
///
/// # Errors
/// See [`StorageError`].
pub fn files(folder: &Path, id: u64) -> Result<Vec<StoredFile>, StorageError> {
    let mut files = Vec::new();
    for name in names(folder)? {
        if name == SETTINGS || name.ends_with(UNFINISHED) || !name.ends_with(SUFFIX) {
            continue;
        }
        let path = folder.join(name);
        let bytes = match fs::metadata(&path) {
            Ok(metadata) => metadata.len(),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            Err(source) => return Err(StorageError::Io { path, source }),
        };
        let header = match read_header(&path) {
            Err(StorageError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                continue;
            }
            header => header?,
        };
        if header.folder != id {
            return Err(damaged(&path, "this file belongs to another data directory"));
        }
        files.push(StoredFile { path, header, bytes });
    }
    files.sort_by_key(|file| (file.header.kind as u8, file.header.number, file.header.owner));
    Ok(files)
}

/// The suffix of the names of log files and checkpoints.
pub(super) const SUFFIX: &str = ".ringway";

/// Returns the name of the file with this header.
pub fn file_name(header: &FileHeader) -> String {
    let FileHeader { kind, owner, number, .. } = *header;
    match (kind, owner) {
        (FileKind::Settings, _) => SETTINGS.to_owned(),
        (FileKind::Log, CLUSTER) => format!("log-{number:010}-cluster{SUFFIX}"),
        (FileKind::Log, shard) => log_name(shard.into(), number),
        (FileKind::Checkpoint, CLUSTER) => format!("checkpoint-cluster-{number}{SUFFIX}"),
        (FileKind::Checkpoint, ALL) => format!("checkpoint-all-{number}{SUFFIX}"),
        (FileKind::Records, _) => format!("records-{number:010}{SUFFIX}"),
        (FileKind::Checkpoint, partition) => checkpoint_name(partition, number),
    }
}

/// Returns the name of a log file.
pub fn log_name(shard: usize, number: u64) -> String {
    format!("log-{number:010}-{shard}{SUFFIX}")
}

/// Returns the name of a checkpoint.
pub fn checkpoint_name(partition: u16, index: u64) -> String {
    format!("checkpoint-{partition:03}-{index}{SUFFIX}")
}

/// Returns the name that a file has until it is complete.
pub fn unfinished(name: &str) -> String {
    format!("{name}{UNFINISHED}")
}

/// Returns true for the name of an unfinished file of the server. Users may keep other files here.
fn is_unfinished(name: &str) -> bool {
    name.strip_suffix(UNFINISHED).is_some_and(|name| name == SETTINGS || name.ends_with(SUFFIX))
}

pub(super) fn names(folder: &Path) -> Result<Vec<String>, StorageError> {
    let entries = fs::read_dir(folder).map_err(StorageError::at(folder))?;
    let mut names = Vec::new();
    for entry in entries {
        let name = entry.map_err(StorageError::at(folder))?.file_name();
        names.extend(name.into_string());
    }
    Ok(names)
}

/// Reads the header of a file.
///
/// # Errors
/// See [`StorageError`].
pub fn read_header(path: &Path) -> Result<FileHeader, StorageError> {
    let mut header = [0; FILE_HEADER_BYTES];
    let mut file = File::open(path).map_err(StorageError::at(path))?;
    if let Err(error) = file.read_exact(&mut header) {
        return match error.kind() {
            std::io::ErrorKind::UnexpectedEof => Err(damaged(path, "the file is too short")),
            _ => Err(StorageError::at(path)(error)),
        };
    }
    FileHeader::decode(&header).map_err(|bad| match bad {
        BadHeader::Newer(version) => StorageError::Newer { path: path.to_owned(), version },
        BadHeader::Foreign => damaged(path, "this is no file of ringway"),
        BadHeader::Damaged => damaged(path, "the header's checksum does not match"),
    })
}

fn damaged(path: &Path, what: &str) -> StorageError {
    StorageError::Damaged { path: path.to_owned(), offset: 0, what: what.to_owned() }
}

/// Creates a file with this content, completely or not at all.
///
/// # Errors
/// See [`StorageError`].
pub fn create(folder: &Path, name: &str, content: &[u8]) -> Result<(), StorageError> {
    let new = folder.join(unfinished(name));
    let write = |mut file: File| {
        file.set_len(0)?;
        file.write_all(content)?;
        file.sync_all()
    };
    private::open_data(&new).and_then(write).map_err(StorageError::at(&new))?;
    publish(folder, name)
}

/// Renames a complete and synced file to its final name, and makes the rename durable.
///
/// # Errors
/// See [`StorageError`].
pub fn publish(folder: &Path, name: &str) -> Result<(), StorageError> {
    let new = folder.join(unfinished(name));
    fs::rename(&new, folder.join(name)).map_err(StorageError::at(&new))?;
    sync_folder(folder)
}

/// Syncs a directory, so that changes of its file names survive a power failure.
///
/// # Errors
/// See [`StorageError`].
pub fn sync_folder(folder: &Path) -> Result<(), StorageError> {
    let opened = File::open(folder).and_then(|folder| folder.sync_all());
    opened.map_err(StorageError::at(folder))
}

/// Returns random numbers for the id and the seed of a new directory.
pub fn random() -> [u64; 2] {
    use std::hash::{BuildHasher, RandomState};
    [0, 1].map(|number| RandomState::new().hash_one(number))
}
