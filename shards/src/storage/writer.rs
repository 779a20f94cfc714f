//! Writes a [checkpoint](super::checkpoint), completely or not at all. On the way it copies the
//! few payloads that are left in old files to a new one, so that these files can be deleted.

mod thinning;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Seek, Write};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use ringway_protocol::{QueueId, Rejection};

pub use self::thinning::Survivors;
use super::StorageError;
use super::abstracts::Abstracts;
use super::archive::Archive;
use super::checkpoint::{Checkpoint, Contents, read_run};
use super::extent::{DataFile, Extent};
use super::files::keep_as_reserve;
use super::folder::{RESERVE, file_name, publish, unfinished};
use super::format::{
    ALIGNMENT, CONTENTS, ENTRY_HEADER_BYTES, EntryHeader, FILE_HEADER_BYTES, FileHeader, FileKind,
    PLACES, StoredFile, begin_entry, end_entry, seal_entries,
};
use super::needed::Needed;
use super::places::{self, Places};
use super::private;
use crate::limits::{LARGE_CHECKPOINT_BYTES, SLICE_BYTES, SLICES_DIVISOR, SYNC_STEP_BYTES};
use crate::queue::cache::{Key, StoredRun};
use crate::queue::{Payload, Payloads, Replay, Store, StoreConfig, varint};

/// Bytes at which a part with places, or a block of entries, is complete.
const PART_BYTES: usize = 256 << 10;
/// A file has room for its length, rounded up to a multiple of this.
const SECTOR_BYTES: u64 = 512;
/// A file counts for at least this fraction of a log file, so that many small ones are merged.
const SMALL_FILE_DIVISOR: u64 = 64;

/// A file is sparse if less of it is needed, in percent. On a full disk, any gain is worth a copy.
const SPARSE_PERCENT: u64 = 67;
const SPARSE_PERCENT_IF_FULL: u64 = 98;

/// The first position and the length of each run of an extent that is needed.
type Runs = Vec<(u64, u32)>;

/// What is known of a partition.
#[derive(Debug, Default)]
struct Partition {
    payloads: Payloads,
    /// The extents that it needs.
    places: Places,
    /// Those of them that it needs only in part, by their keys and ends. Each has the offset and
    /// the length of its runs, as varints.
    partial: BTreeMap<(Key, u64), Box<[u8]>>,
    /// The bytes of these runs if they are records. All other positions are single bytes.
    record_bytes: BTreeMap<(Key, u64), u32>,
}

/// Divides entries into the blocks for [`CheckpointWriter::add_replayed`].
pub fn blocks_of<T>(entries: &[T], bytes: impl Fn(&T) -> usize) -> Vec<&[T]> {
    let mut sum = 0;
    let is_last = |entry: &T| {
        sum = if sum < PART_BYTES { sum + bytes(entry) } else { bytes(entry) };
        sum >= PART_BYTES
    };
    entries.split_inclusive(is_last).collect()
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
    /// The bytes of the payloads that another host has sent.
    received_bytes: u64,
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
        let header = FileHeader { shards: partitions as u16, ..header };
        Ok(Self {
            file: NewFile::create(archive, header)?,
            archive: archive.clone(),
            term,
            parts: 0,
            entry: Vec::new(),
            partitions: (0..partitions).map(|_| Partition::default()).collect(),
            records: None,
            received_bytes: 0,
        })
    }

    /// Adds a part of a kind that is no partition. It must not be empty.
    pub fn add(&mut self, kind: u16, content: &[u8]) -> Result<(), StorageError> {
        self.write(kind, content).map_err(StorageError::at(&self.file.path))
    }

    /// Adds the state of a store that keeps only outlines. The archive must know the places of its
    /// payloads, and must have been frozen since.
    pub fn add_store(&mut self, partition: u16, store: &Store) -> Result<(), StorageError> {
        let described = store.write_state(&mut |changes| self.write(partition, changes));
        let (queues, mut needed) = (store.queue_ids(), Needed::new(&self.archive, partition));
        store.visit_weighed(|run, bytes_of| needed.weigh(run, bytes_of));
        let described =
            described.and_then(|()| Partition::of(&self.archive, partition, &queues, needed));
        self.partitions[usize::from(partition)] =
            described.map_err(StorageError::at(&self.file.path))?;
        Ok(())
    }

    /// Adds the state of each partition after a checkpoint and later changes: see
    /// [`CheckpointWriter::add_store`]. `blocks` has the number of blocks of these changes for each
    /// partition, and `read` appends one of them, perhaps several times. If they have many `bytes`,
    /// each shard's partitions get a thread.
    pub fn add_replayed(
        &mut self,
        before: &Checkpoint,
        config: StoreConfig,
        blocks: &[usize],
        bytes: u64,
        read: impl Fn(usize, usize, &mut Vec<u8>) -> Result<(), StorageError> + Sync,
    ) -> Result<(), StorageError> {
        let bytes = before.bytes() + bytes;
        let (archive, path, count) =
            (self.archive.clone(), self.file.path.clone(), self.partitions.len());
        let threads = if bytes < LARGE_CHECKPOINT_BYTES { 1 } else { archive.shards().min(count) };
        let share = archive.budget() / SLICES_DIVISOR / threads as u64;
        let writer = Mutex::new(self);
        let lock = || writer.lock().unwrap_or_else(PoisonError::into_inner);
        let add_share = |first: usize| {
            for partition in (first as u16..count as u16).step_by(threads) {
                let (at, parts) = (usize::from(partition), before.parts_of(partition));
                let read = |index: usize, out: &mut Vec<u8>| {
                    let outcome = match index.checked_sub(parts.len()) {
                        Some(later) => read(at, later, out),
                        None => before.part(parts.start + index).map(|it| out.extend(&it.1[..])),
                    };
                    outcome.map_err(io::Error::other)
                };
                let config = StoreConfig { partition: partition as u8, ..config };
                let mut needed = Needed::new(&archive, partition);
                let queues = Replay::new(config, parts.len() + blocks[at], &read).write_state(
                    share.clamp(SLICE_BYTES[0], SLICE_BYTES[1]),
                    &mut |changes| lock().write(partition, changes),
                    &mut |run, bytes_of| needed.weigh(run, bytes_of),
                );
                let described =
                    queues.and_then(|it| Partition::of(&archive, partition, &it, needed));
                lock().partitions[at] = described
                    .map_err(|it| it.downcast().unwrap_or_else(StorageError::at(&path)))?;
            }
            Ok(())
        };
        thread::scope(|scope| {
            let spawn = |first| {
                let thread = thread::Builder::new().name(format!("checkpoint-{first}"));
                (first, thread.spawn_scoped(scope, move || add_share(first)))
            };
            let others = Vec::from_iter((1..threads).map(spawn));
            add_share(0)?;
            others.into_iter().try_for_each(|(first, thread)| match thread {
                Ok(thread) => {
                    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
                }
                // The system allows no further thread.
                Err(_) => add_share(first),
            })
        })
    }

    /// Adds the state of each partition after a checkpoint and its abstracts up to an entry.
    pub fn add_abstracts(
        &mut self,
        before: &Checkpoint,
        config: StoreConfig,
        abstracts: &[Abstracts],
        last: &[u64],
    ) -> Result<(), StorageError> {
        let bytes = abstracts.iter().map(Abstracts::bytes).sum::<usize>() as u64;
        let blocks = Vec::from_iter(abstracts.iter().map(Abstracts::chunks));
        self.add_replayed(before, config, &blocks, bytes, |at, chunk, out| {
            abstracts[at].read(chunk, before.last(at as u16), last[at], out);
            Ok(())
        })
    }

    /// Adds changes of a partition's state that contain their payloads.
    pub fn add_filled(&mut self, partition: u16, changes: &[u8]) -> Result<(), StorageError> {
        let (mut outlined, mut found) = (Vec::new(), Vec::new());
        let unknown = Rejection::malformed("there is no such partition");
        let outcome =
            self.partitions.get_mut(usize::from(partition)).ok_or(unknown).and_then(|it| {
                it.payloads.outline(changes, &mut outlined, |payload| found.push(payload))
            });
        outcome.map_err(|why| StorageError::unfit(&self.file.path, 0, why))?;
        found.into_iter().try_for_each(|payload| self.add_payloads(partition, payload))?;
        self.add(partition, &outlined)
    }

    /// Stores payloads of a partition that follow the earlier ones of their key.
    pub(super) fn add_payloads(&mut self, of: u16, new: Payload<'_>) -> Result<(), StorageError> {
        let (file, offset) = self.store(new.bytes)?;
        self.received_bytes += new.bytes.len() as u64;
        self.partitions[usize::from(of)].places.add(new, (&file, offset));
        Ok(())
    }

    /// Adds the places of payloads that other files of the directory have.
    pub(super) fn add_places(&mut self, partition: u16, places: Places) {
        self.partitions[usize::from(partition)].places.replace(&[], places);
    }

    /// Copies the payloads of some files that have few of them left. For `logs`, see [`Contents`].
    /// The payloads of the newest files are about to end anyway, unless the server `is_idle`.
    ///
    /// If there is no room for the copies, the payloads stay where they are.
    pub fn copy_forward(&mut self, (logs_from, open_logs): &(u64, Vec<u64>), is_idle: bool) {
        let before = self.archive.checkpoint();
        let is_closed = |number| number < *logs_from && !open_logs.contains(&number);
        let is_settled =
            |file: &FileHeader| !before.is_continued_by(file) || is_idle && is_closed(file.number);
        let (sparse, mut has_more) = self.sparse_files(is_settled);
        let mut copies = Vec::new();
        let outcome = self.copy(&sparse, &mut copies).and_then(|()| self.finish_records());
        let lacks_room = outcome.as_ref().is_err_and(StorageError::is_full);
        self.archive.note_copying(lacks_room || !self.archive.may_copy());
        match outcome {
            Ok(()) => {
                for (partition, (copied, copies)) in self.partitions.iter_mut().zip(copies) {
                    partition.places.replace(&copied, copies);
                }
            }
            Err(error) => {
                error.end_if_disk_failed();
                // A full disk is in the log already.
                if !error.is_full() || !self.archive.is_full() {
                    log::warn!("old files stay, because their payloads cannot be copied: {error}");
                }
                (self.records, has_more) = (None, false);
            }
        }
        if has_more || !is_idle {
            self.archive.set_may_free(true);
        }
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
            partition.places.shrink();
            files.extend(
                partition.places.after(None).map(|(_, it)| (it.file.stored.header.name(), 0)),
            );
            partitions.push((last(number), partition.payloads.queues()));
            all.push(Arc::new(partition.places));
        }
        files.values_mut().zip(0..).for_each(|(it, number)| *it = number);
        let contents =
            Contents { logs_from, open_logs, partitions, files: files.keys().copied().collect() };
        self.add(CONTENTS, &contents.encode())?;
        for (partition, of_partition) in (0..=u8::MAX).zip(&all) {
            let (mut part, mut before) = (vec![partition], None);
            for (key, extent) in of_partition.after(None) {
                let key = (before.replace(key) != Some(key)).then_some(key);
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
        if self.file.keeps_room {
            self.pad().map_err(StorageError::at(&self.file.path))?;
        }
        self.add(self.file.header.owner, &[])?;
        if self.received_bytes > 0 {
            let bytes = self.file.complete().map_err(StorageError::at(&self.file.path))?;
            self.archive.admit_checkpoint(&contents, bytes, self.received_bytes)?;
        }
        let published = self.file.finish(&self.archive).and_then(|stored| {
            let file = self.archive.register(DataFile::new(stored, None));
            Checkpoint::written(&file, contents, all.clone())
        });
        // If the checkpoint has its name, a start needs its payloads although this has failed.
        let checkpoint = Arc::new(published.inspect_err(|_| self.file.keep_if_named(all))?);
        self.archive.adopt(&checkpoint);
        self.archive.update_manifest();
        self.archive.copy_checkpoint(&checkpoint);
        Ok(checkpoint)
    }

    /// Fills the file with parts that have no places, so that a later checkpoint gets all its room.
    fn pad(&mut self) -> io::Result<()> {
        self.file.writer.flush()?;
        let mut file = &self.file.writer.get_ref().file;
        let end = file.stream_position()? + ENTRY_HEADER_BYTES as u64;
        let room = file.metadata()?.len().next_multiple_of(SECTOR_BYTES).saturating_sub(end);
        let padding = room.min(end / 4 + PART_BYTES as u64);
        let parts = padding / (ENTRY_HEADER_BYTES + ALIGNMENT) as u64;
        (0..parts).try_for_each(|_| self.write(PLACES, &[0]))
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

    /// Returns the names of the files whose payloads are most worth copying, and whether
    /// another checkpoint would find more. Notes in the later log files how much has ended.
    fn sparse_files(
        &self,
        is_settled: impl Fn(&FileHeader) -> bool,
    ) -> (Vec<(FileKind, u16, u64)>, bool) {
        let (log_bytes, bytes_max) =
            (self.archive.sizes().log_bytes, self.archive.copied_bytes_max());
        let mut files = BTreeMap::new();
        for partition in &self.partitions {
            for (key, extent @ Extent { file, .. }) in partition.places.after(None) {
                let (_, live) = files.entry(file.stored.header.name()).or_insert((file, 0));
                *live += partition.bytes(key, extent);
            }
        }
        let mut sparse_bytes = 0;
        for log in self.archive.logs() {
            let live = files.get(&log.stored.header.name()).map_or(0, |(_, live)| *live);
            let mut usage = log.usage();
            usage.ended_bytes = usage.claimed.saturating_sub(live);
            sparse_bytes += if live == 0 { usage.claimed } else { 0 };
        }
        let is_given_up = |file: &DataFile| self.archive.volume.lacks_groups() && file.is_shared();
        let share = |file: &DataFile| if is_given_up(file) { file.length() } else { file.share() };
        for (file, live) in files.values() {
            file.recount_links();
            let used = Some(file.usage().claimed).filter(|it| *it > 0).unwrap_or(share(file));
            sparse_bytes += if 100 * live < SPARSE_PERCENT * used { used - live } else { 0 };
        }
        self.archive.note_sparse(sparse_bytes);
        files.retain(|_, (file, _)| is_settled(&file.stored.header) && !file.is_hollow());
        let size = |file: &DataFile| share(file).max(log_bytes / SMALL_FILE_DIVISOR);
        let live: u64 = files.values().map(|(_, live)| live).sum();
        let mut wasted: u64 =
            files.values().map(|(file, live)| size(file).saturating_sub(*live)).sum();
        let quiet_bytes = self.archive.volume.quiet_checkpoint_bytes();
        let slack = if self.archive.is_quiet() { quiet_bytes } else { u64::MAX };
        let (allowed, percent) = if self.archive.is_full() {
            (0, SPARSE_PERCENT_IF_FULL)
        } else {
            (live / 8 + log_bytes.min(slack), SPARSE_PERCENT)
        };
        let mut sparse: Vec<_> = files.into_values().collect();
        sparse.retain(|(file, live)| 100 * live < percent * size(file));
        // A shared file frees its room with its last group, so all groups keep one order for those.
        sparse.sort_by_key(|(file, live)| (!is_given_up(file)).then(|| 1_000 * live / size(file)));
        let (mut chosen, mut bytes, mut has_more) = (Vec::new(), 0, false);
        for (file, live) in sparse {
            if wasted <= allowed || !self.archive.may_copy() {
                break;
            }
            if bytes > 0 && bytes + live > bytes_max {
                has_more = true;
                break;
            }
            (bytes, wasted) = (bytes + live, wasted - (size(file) - live));
            chosen.push(file.stored.header.name());
        }
        chosen.sort_unstable();
        (chosen, has_more)
    }

    /// Copies the needed payloads of these files. For each partition, adds to `copies` the keys and
    /// ends of the extents that were copied, and the new places.
    fn copy(
        &mut self,
        files: &[(FileKind, u16, u64)],
        copies: &mut Vec<(Vec<(Key, u64)>, Places)>,
    ) -> Result<(), StorageError> {
        let (mut bytes, mut last, mut open) = (Vec::new(), (None, Vec::new()), None);
        for partition in (0..self.partitions.len()).filter(|_| !files.is_empty()) {
            let (mut copied, mut places) = (Vec::new(), Places::default());
            let of_partition = &self.partitions[partition];
            let chosen = (of_partition.places.after(None))
                .filter(|(_, it)| files.binary_search(&it.file.stored.header.name()).is_ok())
                .map(|(key, extent)| (key, extent.clone(), of_partition.runs(key, extent)));
            for (key, extent, runs) in chosen.collect::<Vec<_>>() {
                _ = open.insert(extent.file.open()?);
                bytes.clear();
                let (old, mut ends) = (&self.partitions[partition].places, Vec::new());
                let read = runs.iter().try_for_each(|&(first, count)| {
                    read_run(old, StoredRun { key, first, count }, &mut last, &mut bytes)?;
                    ends.push(bytes.len());
                    Ok(())
                });
                if let Err(error) = read {
                    self.archive.report(&error);
                    continue;
                }
                let (file, offset) = self.store(&bytes)?;
                let starts = [0].into_iter().chain(ends.iter().copied());
                for ((first, count), (start, end)) in runs.into_iter().zip(starts.zip(&ends)) {
                    let payload = Payload {
                        run: StoredRun { key, first, count },
                        bytes: &bytes[start..*end],
                    };
                    places.add(payload, (&file, offset + start as u64));
                }
                copied.push((key, extent.end()));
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

impl Partition {
    /// Finds the extents that a state with these queues and payloads needs.
    fn of(
        archive: &Archive,
        partition: u16,
        queues: &[QueueId],
        mut runs: Needed,
    ) -> io::Result<Self> {
        let (levels, pinned) = archive.frozen(partition);
        let find = |key, at| places::find(levels.iter().map(|level| &**level), key, at);
        for key in pinned.into_iter().map(Key::Blob) {
            let extents = std::iter::successors(find(key, 0), |last| find(key, last.end()));
            extents.for_each(|it| runs.add(StoredRun { key, first: it.first, count: it.count }));
        }
        let record_bytes = std::mem::take(&mut runs.record_bytes);
        let mut of_partition = Self { record_bytes, ..Self::default() };
        let (mut needed, mut done) = (None::<(Key, &Extent, Runs)>, None);
        for StoredRun { key, first, count } in runs.in_order() {
            let end = first + u64::from(count);
            let mut at = done.filter(|(of, _)| *of == key).map_or(first, |(_, to)| first.max(to));
            while at < end {
                let passed = needed.take_if(|(of, extent, _)| *of != key || extent.end() <= at);
                passed.into_iter().for_each(|passed| of_partition.add(passed));
                if needed.is_none() {
                    let missing =
                        || io::Error::other(format!("position {at} of {key:?} has no place"));
                    let extent = find(key, at).ok_or_else(missing)?;
                    needed = Some((key, extent, Vec::new()));
                }
                let (_, extent, runs) = needed.as_mut().expect("it was just found");
                let count = (end.min(extent.end()) - at) as u32;
                match runs.last_mut() {
                    Some((first, before)) if *first + u64::from(*before) == at => *before += count,
                    _ => runs.push((at, count)),
                }
                at += u64::from(count);
            }
            done = Some((key, at));
        }
        needed.into_iter().for_each(|last| of_partition.add(last));
        of_partition.record_bytes.retain(|extent, _| of_partition.partial.contains_key(extent));
        of_partition.payloads = Payloads::after(queues);
        Ok(of_partition)
    }

    /// Adds an extent that ends after all others of its key, with the runs that are needed.
    fn add(&mut self, (key, extent, runs): (Key, &Extent, Runs)) {
        self.places.push(key, extent.clone());
        if runs != [(extent.first, extent.count)] {
            let mut encoded = Vec::new();
            for (first, count) in runs {
                varint::write(&mut encoded, first - extent.first);
                varint::write(&mut encoded, count.into());
            }
            self.partial.insert((key, extent.end()), encoded.into());
        }
    }

    /// Returns the needed runs of an extent.
    fn runs(&self, key: Key, extent: &Extent) -> Runs {
        let Some(mut rest) = self.partial.get(&(key, extent.end())).map(|it| &it[..]) else {
            return vec![(extent.first, extent.count)];
        };
        let mut next = || varint::read(&mut rest);
        std::iter::from_fn(|| Some((extent.first + next()?, next()? as u32))).collect()
    }

    /// Returns the needed bytes of an extent.
    fn bytes(&self, key: Key, extent: &Extent) -> u64 {
        if !self.partial.contains_key(&(key, extent.end())) {
            return extent.bytes.into();
        }
        let positions = || self.runs(key, extent).iter().map(|(_, count)| *count).sum();
        let records = self.record_bytes.get(&(key, extent.end())).copied();
        records.unwrap_or_else(positions).min(extent.bytes).into()
    }
}

/// A file that gets its name when it is complete. Dropping it before deletes it.
#[derive(Debug)]
struct NewFile {
    path: PathBuf,
    header: FileHeader,
    writer: BufWriter<Paced>,
    /// Whether it is a checkpoint whose room would be lost if it were freed.
    keeps_room: bool,
}

impl NewFile {
    fn create(archive: &Archive, header: FileHeader) -> Result<Self, StorageError> {
        let path = archive.folder().path().join(unfinished(&file_name(&header)));
        if header.kind == FileKind::Checkpoint {
            archive.lend_reserve(&path);
        }
        let file = private::open_data(&path).map_err(StorageError::at(&path))?;
        let writer = BufWriter::with_capacity(1 << 20, Paced::new(file));
        let keeps_room = header.kind == FileKind::Checkpoint && !archive.can_grow();
        let mut new = Self { path, header, writer, keeps_room };
        new.writer.write_all(&header.encode()).map_err(StorageError::at(&new.path))?;
        Ok(new)
    }

    /// Syncs the file without its unused room, and returns its length.
    fn complete(&mut self) -> io::Result<u64> {
        self.writer.flush()?;
        self.writer.get_ref().cut_off()?;
        Ok(self.writer.get_ref().finish()?.metadata()?.len())
    }

    /// Completes the file, and gives it its name.
    fn finish(&mut self, archive: &Archive) -> Result<StoredFile, StorageError> {
        let bytes = self.complete().map_err(StorageError::at(&self.path))?;
        let (folder, name) = (archive.folder().path(), file_name(&self.header));
        publish(folder, &name)?;
        Ok(StoredFile { path: folder.join(name), header: self.header, bytes })
    }

    /// Keeps a value for the life of the process if the file has its name.
    fn keep_if_named<T>(&self, value: T) {
        if !self.path.exists() && self.path.with_file_name(file_name(&self.header)).exists() {
            std::mem::forget(value);
        }
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        // A finished file was renamed, so this deletes only an unfinished one.
        if !self.keeps_room || !keep_as_reserve(&self.path, RESERVE) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// A file that is synced while it is written, so that at most [`SYNC_STEP_BYTES`] are unsynced.
///
/// One sync at the end would give the disk all bytes at once, and each sync of a log would wait
/// behind them.
#[derive(Debug)]
struct Paced {
    file: File,
    unsynced_bytes: usize,
}

impl Paced {
    fn new(file: File) -> Self {
        Self { file, unsynced_bytes: 0 }
    }

    /// Frees the room after the written bytes.
    fn cut_off(&self) -> io::Result<()> {
        self.file.set_len((&self.file).stream_position()?)
    }

    /// Syncs the rest and the metadata, and returns the file.
    fn finish(&self) -> io::Result<&File> {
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
