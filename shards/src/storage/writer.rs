//! Writes a [checkpoint](super::checkpoint), completely or not at all. On the way it copies the
//! few payloads that are left in old files to a new one, so that these files can be deleted.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::PathBuf;
use std::sync::Arc;

use super::StorageError;
use super::archive::Archive;
use super::checkpoint::{Checkpoint, Contents};
use super::extent::{DataFile, Extent};
use super::folder::{file_name, publish, unfinished};
use super::format::{
    CONTENTS, EntryHeader, FILE_HEADER_BYTES, FileHeader, FileKind, OUTLINED_VERSION, PLACES,
    StoredFile, begin_entry, end_entry, seal_entries,
};
use super::places::{self, Places};
use crate::limits::SYNC_STEP_BYTES;
use crate::queue::cache::{Key, StoredRun};
use crate::queue::{Payload, Payloads, Store};

/// Bytes at which a part with places is complete.
const PART_BYTES: usize = 256 << 10;
/// A file counts for at least this fraction of a log file, so that many small ones are merged.
const SMALL_FILE_DIVISOR: u64 = 64;

/// An extent that a partition needs.
#[derive(Debug)]
struct Needed {
    key: Key,
    extent: Extent,
    /// The first position and the length of each run that is needed; empty if all positions are.
    runs: Vec<(u64, u32)>,
}

/// What is known of a partition.
#[derive(Debug, Default)]
struct Partition {
    payloads: Payloads,
    needed: Vec<Needed>,
    /// The places of payloads that were written for this checkpoint.
    received: Places,
}

/// A checkpoint that is being written. Dropping it deletes the unfinished file.
#[derive(Debug)]
pub struct CheckpointWriter {
    archive: Arc<Archive>,
    file: NewFile,
    term: u32,
    parts: u64,
    /// A reused buffer for the entry of one part.
    entry: Vec<u8>,
    partitions: Vec<Partition>,
    /// The file that gets payloads, and its length.
    records: Option<(NewFile, Arc<DataFile>, u64)>,
    /// Whether files are left whose payloads should be copied.
    has_more_to_copy: bool,
}

impl CheckpointWriter {
    /// Begins the checkpoint of `owner` with this number and term.
    ///
    /// # Errors
    /// See [`StorageError`], as for all methods.
    pub fn create(
        archive: &Arc<Archive>,
        (owner, partitions): (u16, usize),
        (number, term): (u64, u32),
    ) -> Result<Self, StorageError> {
        let header = archive.folder().header(FileKind::Checkpoint, owner, number);
        let header = FileHeader { version: OUTLINED_VERSION, shards: partitions as u16, ..header };
        Ok(Self {
            file: NewFile::create(archive, header)?,
            archive: archive.clone(),
            term,
            parts: 0,
            entry: Vec::new(),
            partitions: (0..partitions).map(|_| Partition::default()).collect(),
            records: None,
            has_more_to_copy: false,
        })
    }

    /// Adds a part of a kind that is no partition. It must not be empty.
    pub fn add(&mut self, kind: u16, content: &[u8]) -> Result<(), StorageError> {
        self.write(kind, content).map_err(StorageError::at(&self.file.path))
    }

    /// Adds the state of a store that keeps only outlines. The archive must know the places of its
    /// payloads, and must have been frozen since.
    pub fn add_store(&mut self, partition: u16, store: &Store) -> Result<(), StorageError> {
        let written = store.write_state(&mut |changes| self.write(partition, changes));
        written.map_err(StorageError::at(&self.file.path))?;
        let (levels, pinned) = self.archive.frozen(partition);
        let find = |key, at| levels.iter().find_map(|level| level.find(key, at));
        let mut runs = Vec::new();
        store.visit_payloads(|run| runs.push(run));
        for key in pinned.into_iter().map(Key::Blob) {
            let extents = std::iter::successors(find(key, 0), |last| find(key, last.end()));
            runs.extend(extents.map(|it| StoredRun { key, first: it.first, count: it.count }));
        }
        runs.sort_unstable_by_key(|run| (run.key, run.first));
        let (mut needed, mut done) = (Vec::<Needed>::new(), None);
        for StoredRun { key, first, count } in runs {
            let end = first + u64::from(count);
            let mut at = done.filter(|(of, _)| *of == key).map_or(first, |(_, to)| first.max(to));
            while at < end {
                if needed.last().is_none_or(|last| last.key != key || last.extent.end() <= at) {
                    let missing =
                        || io::Error::other(format!("position {at} of {key:?} has no place"));
                    let extent = find(key, at)
                        .ok_or_else(missing)
                        .map_err(StorageError::at(&self.file.path))?;
                    needed.push(Needed { key, extent: extent.clone(), runs: Vec::new() });
                }
                let last = needed.last_mut().expect("one was just added");
                let count = (end.min(last.extent.end()) - at) as u32;
                last.add(at, count);
                at += u64::from(count);
            }
            done = Some((key, at));
        }
        let of_partition = &mut self.partitions[usize::from(partition)];
        (of_partition.payloads, of_partition.needed) =
            (Payloads::after(&store.queue_ids()), needed);
        Ok(())
    }

    /// Adds changes of a partition's state that contain their payloads.
    pub fn add_filled(&mut self, partition: u16, changes: &[u8]) -> Result<(), StorageError> {
        let (mut outlined, mut found) = (Vec::new(), Vec::new());
        let unknown = ringway_protocol::Rejection::malformed("there is no such partition");
        let outcome =
            self.partitions.get_mut(usize::from(partition)).ok_or(unknown).and_then(|it| {
                it.payloads.outline(changes, &mut outlined, |payload| found.push(payload))
            });
        outcome.map_err(|why| StorageError::unfit(&self.file.path, 0, why))?;
        for payload in found {
            let (file, offset) = self.store(payload.bytes)?;
            self.partitions[usize::from(partition)].received.add(payload, (&file, offset));
        }
        self.add(partition, &outlined)
    }

    /// Copies the payloads of files that have few of them left, up to about `bytes_max`.
    /// `is_settled` tells the files whose payloads are not about to end anyway.
    ///
    /// If there is no room for the copies, the payloads stay where they are.
    pub fn copy_forward(&mut self, bytes_max: u64, is_settled: impl Fn(&FileHeader) -> bool) {
        let sparse = self.sparse_files(bytes_max, is_settled);
        let mut copies = Vec::new();
        let outcome = self.copy(&sparse, &mut copies).and_then(|()| self.finish_records());
        match outcome {
            Ok(()) => {
                self.partitions.iter_mut().zip(copies).for_each(|(it, copies)| it.replace(copies))
            }
            Err(error) => {
                error.end_if_disk_failed();
                log::warn!("old files stay, because their payloads cannot be copied: {error}");
                (self.records, self.has_more_to_copy) = (None, false);
            }
        }
    }

    /// Returns true if another checkpoint would free more files.
    pub fn has_more_to_copy(&self) -> bool {
        self.has_more_to_copy
    }

    /// Completes the checkpoint, and makes it the current one of the archive. `last` returns the
    /// index of the last entry of a partition that it includes. For `logs`, see [`Contents`].
    pub fn finish(
        mut self,
        last: impl Fn(u16) -> u64,
        (logs_from, open_logs): (u64, Vec<u64>),
    ) -> Result<Arc<Checkpoint>, StorageError> {
        self.finish_records()?;
        let (mut partitions, mut all, mut files) = (Vec::new(), Vec::new(), BTreeMap::new());
        for (number, mut partition) in (0..).zip(std::mem::take(&mut self.partitions)) {
            partition.needed.into_iter().for_each(|it| partition.received.push(it.key, it.extent));
            files.extend(
                partition.received.after(None).map(|(_, it)| (it.file.stored.header.name(), 0)),
            );
            partitions.push((last(number), partition.payloads.queues()));
            all.push(Arc::new(partition.received));
        }
        files.values_mut().zip(0..).for_each(|(it, number)| *it = number);
        let contents =
            Contents { logs_from, open_logs, partitions, files: files.keys().copied().collect() };
        self.add(CONTENTS, &contents.encode())?;
        for (partition, of_partition) in (0..=u8::MAX).zip(&all) {
            let (mut part, mut before) = (vec![partition], None);
            for (key, extent) in of_partition.after(None) {
                let key = Some(key).filter(|_| before.replace(key) != Some(key));
                places::encode(key, (extent, files[&extent.file.stored.header.name()]), &mut part);
                if part.len() >= PART_BYTES {
                    self.add(PLACES, &std::mem::replace(&mut part, vec![partition]))?;
                    before = None;
                }
            }
            if part.len() > 1 {
                self.add(PLACES, &part)?;
            }
        }
        self.add(self.file.header.owner, &[])?;
        let published = self.file.finish(&self.archive).and_then(|stored| {
            let file = self.archive.register(DataFile::new(stored, None));
            Checkpoint::written(&file, (contents, all.clone()))
        });
        // If the checkpoint has its name, a start needs its payloads although this has failed.
        let checkpoint = Arc::new(published.inspect_err(|_| self.file.keep_if_named(all))?);
        self.archive.adopt(&checkpoint);
        Ok(checkpoint)
    }

    fn write(&mut self, partition: u16, changes: &[u8]) -> io::Result<()> {
        self.parts += 1;
        self.entry.clear();
        let start = begin_entry(&mut self.entry);
        self.entry.extend_from_slice(changes);
        let (index, term) = (self.parts, self.term);
        let header = EntryHeader { index, partition, term, ..EntryHeader::default() };
        end_entry(&mut self.entry, start, header);
        seal_entries(&mut self.entry, self.file.header.seed(), 0);
        self.file.writer.write_all(&self.entry)
    }

    /// Returns the names of the files whose payloads are worth copying, the emptiest first.
    fn sparse_files(
        &mut self,
        bytes_max: u64,
        is_settled: impl Fn(&FileHeader) -> bool,
    ) -> Vec<(FileKind, u16, u64)> {
        let log_bytes = self.archive.sizes().log_bytes;
        let mut files = BTreeMap::new();
        for needed in self.partitions.iter().flat_map(|partition| &partition.needed) {
            let file = &needed.extent.file;
            files.entry(file.stored.header.name()).or_insert((file, 0)).1 += needed.bytes();
        }
        files.retain(|_, (file, _)| is_settled(&file.stored.header));
        let size = |file: &DataFile| file.length().max(log_bytes / SMALL_FILE_DIVISOR);
        let live: u64 = files.values().map(|(_, live)| live).sum();
        let mut wasted: u64 =
            files.values().map(|(file, live)| size(file).saturating_sub(*live)).sum();
        // On a full disk, any gain is needed.
        let (allowed, percent) =
            if self.archive.is_full() { (0, 90) } else { (live / 8 + log_bytes, 67) };
        let mut sparse: Vec<_> = files.into_values().collect();
        sparse.retain(|(file, live)| 100 * live < percent * size(file));
        sparse.sort_by_key(|(file, live)| 1_000 * live / size(file));
        let (mut chosen, mut bytes) = (Vec::new(), 0);
        for (file, live) in sparse {
            if wasted <= allowed {
                break;
            }
            if bytes > 0 && bytes + live > bytes_max {
                self.has_more_to_copy = true;
                break;
            }
            (bytes, wasted) = (bytes + live, wasted - (size(file) - live));
            chosen.push(file.stored.header.name());
        }
        chosen.sort_unstable();
        chosen
    }

    /// Copies the needed payloads of these files. For each partition, adds to `copies` the indices
    /// of the extents that were copied, and the new places.
    fn copy(
        &mut self,
        files: &[(FileKind, u16, u64)],
        copies: &mut Vec<(Vec<usize>, Places)>,
    ) -> Result<(), StorageError> {
        let (mut bytes, mut open) = (Vec::new(), None);
        for partition in 0..self.partitions.len() {
            let (mut copied, mut places) = (Vec::new(), Places::default());
            for index in 0..self.partitions[partition].needed.len() {
                let Needed { key, extent, runs } = &self.partitions[partition].needed[index];
                if files.binary_search(&extent.file.stored.header.name()).is_err() {
                    continue;
                }
                let (key, extent) = (*key, extent.clone());
                let runs =
                    if runs.is_empty() { vec![(extent.first, extent.count)] } else { runs.clone() };
                let file = extent.file.open()?;
                if let Err(error) = extent.read(open.insert(file), &mut bytes) {
                    self.archive.report(&error);
                    continue;
                }
                for (first, count) in runs {
                    let run = StoredRun { key, first, count };
                    let payload = Payload::new(run, extent.cut(&bytes, run));
                    let (file, offset) = self.store(payload.bytes)?;
                    places.add(payload, (&file, offset));
                }
                copied.push(index);
            }
            copies.push((copied, places));
        }
        Ok(())
    }

    /// Appends payloads to a file of records. Returns their place.
    fn store(&mut self, bytes: &[u8]) -> Result<(Arc<DataFile>, u64), StorageError> {
        if self
            .records
            .as_ref()
            .is_some_and(|(.., length)| *length >= self.archive.sizes().log_bytes)
        {
            self.finish_records()?;
        }
        let (file, data, length) = match &mut self.records {
            Some(records) => records,
            none => {
                let header = self.archive.next_records();
                let (path, bytes) = (self.archive.folder().path().join(file_name(&header)), 0);
                let data = DataFile::new(StoredFile { path, header, bytes }, None);
                none.insert((
                    NewFile::create(&self.archive, header)?,
                    data,
                    FILE_HEADER_BYTES as u64,
                ))
            }
        };
        file.writer.write_all(bytes).map_err(StorageError::at(&file.path))?;
        *length += bytes.len() as u64;
        Ok((data.clone(), *length - bytes.len() as u64))
    }

    fn finish_records(&mut self) -> Result<(), StorageError> {
        let Some((mut file, data, length)) = self.records.take() else { return Ok(()) };
        file.finish(&self.archive)?;
        data.set_length(length);
        self.archive.register(data);
        Ok(())
    }
}

impl Needed {
    fn add(&mut self, at: u64, count: u32) {
        match self.runs.last_mut() {
            Some((first, before)) if *first + u64::from(*before) == at => *before += count,
            _ if count == self.extent.count => {}
            _ => self.runs.push((at, count)),
        }
        if self.runs.first().is_some_and(|(_, count)| *count == self.extent.count) {
            self.runs = Vec::new();
        }
    }

    /// Estimates the bytes that are needed.
    fn bytes(&self) -> u64 {
        let Extent { count, bytes, .. } = self.extent;
        let needed: u64 = self.runs.iter().map(|(_, count)| u64::from(*count)).sum();
        if needed == 0 { bytes.into() } else { needed * u64::from(bytes) / u64::from(count) }
    }
}

impl Partition {
    /// Replaces the extents with these indices by their copies.
    fn replace(&mut self, (copied, copies): (Vec<usize>, Places)) {
        if copied.is_empty() {
            return;
        }
        let mut indices = 0..;
        self.needed.retain(|_| copied.binary_search(&indices.next().unwrap_or(0)).is_err());
        let copies = copies.after(None);
        self.needed.extend(copies.map(|(key, it)| Needed {
            key,
            extent: it.clone(),
            runs: Vec::new(),
        }));
        self.needed.sort_by_key(|needed| (needed.key, needed.extent.end()));
    }
}

/// A file that gets its name when it is complete. Dropping it before deletes it.
#[derive(Debug)]
struct NewFile {
    path: PathBuf,
    header: FileHeader,
    writer: BufWriter<Paced>,
}

impl NewFile {
    fn create(archive: &Archive, header: FileHeader) -> Result<Self, StorageError> {
        let path = archive.folder().path().join(unfinished(&file_name(&header)));
        let file = File::create(&path).map_err(StorageError::at(&path))?;
        let mut new =
            Self { path, header, writer: BufWriter::with_capacity(1 << 20, Paced::new(file)) };
        new.writer.write_all(&header.encode()).map_err(StorageError::at(&new.path))?;
        Ok(new)
    }

    /// Syncs the file, and gives it its name.
    fn finish(&mut self, archive: &Archive) -> Result<StoredFile, StorageError> {
        let written = self.writer.flush().and_then(|()| self.writer.get_ref().finish()?.metadata());
        let bytes = written.map_err(StorageError::at(&self.path))?.len();
        let (folder, name) = (archive.folder().path(), file_name(&self.header));
        publish(folder, &name)?;
        Ok(StoredFile { path: folder.join(name), header: self.header, bytes })
    }

    /// Keeps a value for the life of the process if the file has its name.
    fn keep_if_named<T>(&self, value: T) {
        if self.path.with_file_name(file_name(&self.header)).exists() {
            std::mem::forget(value);
        }
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        // A finished file was renamed, so this deletes only an unfinished one.
        let _ = fs::remove_file(&self.path);
    }
}

/// A file that is synced while it is written, so that at most [`SYNC_STEP_BYTES`] are unsynced.
///
/// One sync at the end would give the disk all bytes at once, and each sync of a log would wait
/// behind them.
#[derive(Debug)]
pub(super) struct Paced {
    file: File,
    unsynced_bytes: usize,
}

impl Paced {
    pub fn new(file: File) -> Self {
        Self { file, unsynced_bytes: 0 }
    }

    /// Syncs the rest and the metadata, and returns the file.
    pub fn finish(&self) -> io::Result<&File> {
        self.file.sync_all().map(|()| &self.file)
    }
}

impl Write for Paced {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced_bytes == SYNC_STEP_BYTES {
            self.file.sync_data()?;
            self.unsynced_bytes = 0;
        }
        let count = bytes.len().min(SYNC_STEP_BYTES - self.unsynced_bytes);
        let written = self.file.write(&bytes[..count])?;
        self.unsynced_bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
