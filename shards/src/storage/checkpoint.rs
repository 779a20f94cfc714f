//! A checkpoint: the state of all partitions after some entries, and the places of the payloads
//! that this state needs. Only the log files after it have to be read at a start.
//!
//! Its entries are parts with changes of a partition, then the [`Contents`], then the
//! [places](super::places). Before format 5 a single host had a checkpoint for each partition, and
//! all checkpoints contained their payloads. They are read like the current ones, and are the place
//! of these payloads until they have been copied.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use ringway_protocol::{QueueId, Rejection};

use super::extent::{DataFile, Extent};
use super::folder::file_name;
use super::format::{
    ALL, CONTENTS, ENTRY_HEADER_BYTES, EntryHeader, FILE_HEADER_BYTES, FileHeader, FileKind,
    OUTLINED_VERSION, PARTITIONS_MAX, PLACES, StoredFile, first_entry,
};
use super::places::Places;
use super::replicated::CLUSTER;
use super::{StorageError, Unfit};
use crate::queue::cache::{Key, StoredRun};
use crate::queue::{Payloads, fill_in, varint};

/// The bits of a position in [`Checkpoint::filled_part`] for the offset within a part.
const OFFSET_BITS: u32 = 32;

/// What a checkpoint says about the logs and the other files.
#[derive(Clone, Debug, Default)]
pub struct Contents {
    /// Log files from this number on, and those in `open_logs`, may have later entries.
    pub logs_from: u64,
    /// See `logs_from`.
    pub open_logs: Vec<u64>,
    /// For each partition, the index of the last entry that is included, and its queues.
    pub partitions: Vec<(u64, Vec<QueueId>)>,
    /// The kind, owner and number of each file that has payloads.
    pub files: Vec<(FileKind, u16, u64)>,
}

impl Contents {
    /// Returns the encoding, a list of varints.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut numbers = vec![self.logs_from, self.open_logs.len() as u64];
        numbers.extend(self.open_logs.iter().chain([&(self.partitions.len() as u64)]));
        for (last, queues) in &self.partitions {
            numbers.extend(
                [*last, queues.len() as u64].into_iter().chain(queues.iter().map(|it| it.0)),
            );
        }
        numbers.extend(
            self.files
                .iter()
                .flat_map(|(kind, owner, number)| [*kind as u64, (*owner).into(), *number]),
        );
        let mut out = Vec::new();
        numbers.into_iter().for_each(|number| varint::write(&mut out, number));
        out
    }

    pub(super) fn decode(mut rest: &[u8]) -> Option<Self> {
        let mut number = || varint::read(&mut rest);
        let mut contents = Self { logs_from: number()?, ..Self::default() };
        contents.open_logs = (0..number()?).map(|_| number()).collect::<Option<_>>()?;
        for _ in 0..number().filter(|count| *count <= PARTITIONS_MAX as u64)? {
            let (last, queues) = (number()?, number()?);
            let queues = (0..queues).map(|_| number().map(QueueId)).collect::<Option<_>>()?;
            contents.partitions.push((last, queues));
        }
        while let Some(kind) = number() {
            contents.files.push((
                FileKind::from_number(kind)?,
                number()?.try_into().ok()?,
                number()?,
            ));
        }
        Some(contents)
    }
}

/// An entry of a checkpoint.
#[derive(Clone, Copy, Debug)]
struct Part {
    /// The index of its file, and where it begins.
    file: usize,
    offset: u64,
    header: EntryHeader,
}

/// An open checkpoint. It keeps the files that it needs from being deleted. The default is the
/// state before the first entry.
#[derive(Debug, Default)]
pub struct Checkpoint {
    files: Vec<(Arc<DataFile>, Arc<File>)>,
    /// The parts with changes, and in a cluster the one with the members.
    parts: Vec<Part>,
    /// What it says about other files.
    pub contents: Contents,
    /// The places of the payloads, by partition.
    pub places: Vec<Arc<Places>>,
    /// The files with payloads that the directory does not have.
    missing: Vec<Arc<DataFile>>,
}

impl Checkpoint {
    /// Opens the newest checkpoint among the files of a directory. Does not verify its changes,
    /// unless it has an old format.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn open(files: &[Arc<DataFile>]) -> Result<Self, StorageError> {
        let mut checkpoint = Self::default();
        let of = |owner: u16| {
            let is_its = |it: &&Arc<DataFile>| {
                (it.stored.header.kind, it.stored.header.owner) == (FileKind::Checkpoint, owner)
            };
            files.iter().filter(is_its).max_by_key(|file| file.stored.header.number)
        };
        match of(CLUSTER).or_else(|| of(ALL)) {
            Some(file) => checkpoint.list_parts(file)?,
            None => (0..PARTITIONS_MAX as u16)
                .filter_map(of)
                .try_for_each(|it| checkpoint.list_parts(it))?,
        }
        checkpoint.sort_parts();
        match checkpoint.is_outlined() {
            true => checkpoint.read_places(files)?,
            false => checkpoint.find_payloads()?,
        }
        Ok(checkpoint)
    }

    /// Opens a checkpoint that was just written.
    pub(super) fn written(
        file: &Arc<DataFile>,
        contents: Contents,
        places: Vec<Arc<Places>>,
    ) -> Result<Self, StorageError> {
        let mut checkpoint = Self { contents, places, ..Self::default() };
        checkpoint.list_parts(file)?;
        checkpoint.sort_parts();
        checkpoint.parts.retain(|part| !matches!(part.header.partition, CONTENTS | PLACES));
        Ok(checkpoint)
    }

    /// Returns the file, or the first one of several.
    pub fn file(&self) -> Option<&Arc<DataFile>> {
        self.files.first().map(|(file, _)| file)
    }

    /// Fails if a file with payloads is missing, or if the settings have not got the number of
    /// partitions of this checkpoint yet.
    ///
    /// # Errors
    /// It names the file.
    pub fn check_files(&self, partitions: usize) -> Result<(), StorageError> {
        let own = self.file().filter(|file| file.stored.header.owner == ALL);
        if let Some(own) = own.filter(|_| self.places.len() != partitions) {
            return Err(own.damaged(0, "`ringway data repartition` was interrupted: run it again"));
        }
        let what = "this file has payloads, and is missing: copy it from a backup";
        self.missing.first().map_or(Ok(()), |file| Err(file.damaged(0, what)))
    }

    /// Returns the bytes of its own files.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|(file, _)| file.stored.bytes).sum()
    }

    /// Returns the bytes of a partition's changes. In an old format they are mostly payloads, and
    /// count as one byte.
    pub(super) fn state_bytes(&self, partition: u16) -> u64 {
        let parts = self.parts.iter().filter(|part| part.header.partition == partition);
        let bytes: u64 = parts.map(|part| u64::from(part.header.length)).sum();
        if self.is_outlined() { bytes } else { bytes.min(1) }
    }

    /// Returns true if it has the current format.
    pub fn is_outlined(&self) -> bool {
        self.file().is_some_and(|file| file.stored.header.version >= OUTLINED_VERSION)
    }

    /// Returns true if a host of a cluster has written it.
    pub fn is_of_cluster(&self) -> bool {
        self.file().is_some_and(|file| file.stored.header.owner == CLUSTER)
    }

    /// Returns the index of the last entry that it includes for a partition.
    pub fn last(&self, partition: u16) -> u64 {
        match self.file() {
            Some(file) if self.is_of_cluster() => file.stored.header.number,
            _ => self.contents.partitions.get(usize::from(partition)).map_or(0, |it| it.0),
        }
    }

    /// Returns true if a file is a log that may have entries after the checkpoint.
    pub fn is_continued_by(&self, file: &FileHeader) -> bool {
        let Contents { logs_from, open_logs, .. } = &self.contents;
        let is_later = file.number >= *logs_from || open_logs.contains(&file.number);
        file.kind == FileKind::Log
            && match (self.is_of_cluster(), file.owner == CLUSTER) {
                (true, false) => false,
                (false, true) => true,
                _ => is_later,
            }
    }

    /// Returns the kinds or partitions of the parts, in order.
    pub fn kinds(&self) -> impl Iterator<Item = u16> {
        self.parts.iter().map(|part| part.header.partition)
    }

    /// Returns the indices of the parts of a partition.
    pub(super) fn parts_of(&self, partition: u16) -> std::ops::Range<usize> {
        let first = self.kinds().take_while(|kind| *kind != partition).count();
        first..first + self.kinds().filter(|kind| *kind == partition).count()
    }

    /// Reads and verifies the part with this index.
    ///
    /// # Errors
    /// See [`StorageError`], as for all reads.
    pub fn part(&self, index: usize) -> Result<(EntryHeader, Bytes), StorageError> {
        let part = self.parts[index];
        self.read(part).map(|changes| (part.header, changes))
    }

    /// Calls `apply` with the changes of a partition.
    pub fn restore<E: Into<Unfit>>(
        &self,
        partition: u16,
        mut apply: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), StorageError> {
        for part in self.parts.iter().filter(|part| part.header.partition == partition) {
            apply(&self.read(*part)?).map_err(|why| self.unfit(*part, why))?;
        }
        Ok(())
    }

    /// Returns about `bytes` of a part with its payloads, as every version can apply them: its
    /// kind or partition, the changes, and the next position. The first position is 0. Returns
    /// `None` after the last part.
    pub fn filled_part(
        &self,
        position: u64,
        bytes: usize,
    ) -> Result<Option<(u16, Vec<u8>, u64)>, StorageError> {
        let (index, from) = (position >> OFFSET_BITS, position as u32 as usize);
        let Some(part) = self.parts.get(index as usize).copied() else { return Ok(None) };
        let (kind, changes, next) =
            (part.header.partition, self.read(part)?, (index + 1) << OFFSET_BITS);
        let Some(places) = self.places.get(usize::from(kind)) else {
            return Ok(Some((kind, changes.into(), next)));
        };
        let (mut out, mut extent, mut failed) = (Vec::new(), (None, Vec::new()), None);
        let changes = changes.get(from..).unwrap_or_default();
        let used = fill_in(changes, &mut out, bytes.max(1), |run, out| {
            let unfit = || Rejection::malformed("a payload has no place");
            let read =
                read_run(places, run, &mut extent, out).map_err(|error| failed = Some(error));
            read.ok().flatten().ok_or_else(unfit)
        });
        let used = used.map_err(|why| failed.unwrap_or_else(|| self.unfit(part, why)))?;
        Ok(Some((kind, out, if used == changes.len() { next } else { position + used as u64 })))
    }

    /// Returns the first payloads of some runs with their partitions, about `bytes` of them.
    pub fn payloads(
        &self,
        runs: impl Iterator<Item = (u16, StoredRun)>,
        mut bytes: usize,
    ) -> Result<Vec<(u16, StoredRun, Vec<u8>)>, StorageError> {
        let (mut all, mut last, mut before) = (Vec::new(), (None, Vec::new()), None);
        let no_place = || self.unfit(self.parts[0], Rejection::malformed("a payload has no place"));
        for (partition, mut run) in runs {
            let places = self.places.get(usize::from(partition)).ok_or_else(no_place)?;
            last.0.take_if(|_| before != Some(partition));
            before = Some(partition);
            while run.count > 0 {
                let end = places.find(run.key, run.first).ok_or_else(no_place)?.end();
                let (count, mut out) = (run.count.min((end - run.first) as u32), Vec::new());
                read_run(places, StoredRun { count, ..run }, &mut last, &mut out)?;
                bytes = bytes.saturating_sub(out.len());
                all.push((partition, StoredRun { count, ..run }, out));
                if bytes == 0 {
                    return Ok(all);
                }
                (run.first, run.count) = (run.first + u64::from(count), run.count - count);
            }
        }
        Ok(all)
    }

    fn read(&self, Part { file, offset, header }: Part) -> Result<Bytes, StorageError> {
        let (data, file) = &self.files[file];
        let mut entry = vec![0; ENTRY_HEADER_BYTES + header.length as usize];
        file.read_exact_at(&mut entry, offset).map_err(StorageError::at(&data.stored.path))?;
        first_entry(&entry, data.stored.header.seed()).ok_or_else(|| invalid(data, offset))?;
        Ok(Bytes::from(entry).slice(ENTRY_HEADER_BYTES..))
    }

    fn unfit(&self, part: Part, why: impl Into<Unfit>) -> StorageError {
        StorageError::unfit(&self.files[part.file].0.stored.path, part.offset, why)
    }

    /// Adds the parts of a file from their headers, which are verified with their changes.
    fn list_parts(&mut self, data: &Arc<DataFile>) -> Result<(), StorageError> {
        let (opened, file) = (data.open()?, self.files.len());
        self.files.push((data.clone(), opened.clone()));
        let (mut offset, mut before) = (FILE_HEADER_BYTES as u64, None);
        for index in 1.. {
            let mut bytes = [0; ENTRY_HEADER_BYTES];
            let is_inside = offset + bytes.len() as u64 <= data.stored.bytes;
            if is_inside {
                opened
                    .read_exact_at(&mut bytes, offset)
                    .map_err(StorageError::at(&data.stored.path))?;
            }
            let part = Part { file, offset, header: EntryHeader::decode(&bytes) };
            let (kind, end) = (part.header.partition, offset + part.header.bytes() as u64);
            if part.header.index != index || end > data.stored.bytes {
                // The length of the part before may be wrong.
                before.map(|before| self.read(before)).transpose()?;
                return Err(invalid(data, offset));
            }
            if part.header.length == 0 {
                self.read(part)?;
                let is_last = end == data.stored.bytes;
                return if is_last {
                    Ok(())
                } else {
                    Err(data.damaged(end, "there are bytes after the end"))
                };
            }
            // Each shard verifies only the parts of its partitions.
            if kind >= data.stored.header.shards {
                self.read(part)?;
            }
            self.parts.push(part);
            (offset, before) = (end, Some(part));
        }
        unreachable!("a file has fewer parts")
    }

    /// Puts the partitions in order after the other parts. Several threads have written them.
    fn sort_parts(&mut self) {
        let partition = |kind: u16| Some(kind).filter(|it| usize::from(*it) < PARTITIONS_MAX);
        self.parts.sort_by_key(|part| partition(part.header.partition));
    }

    fn read_places(&mut self, all: &[Arc<DataFile>]) -> Result<(), StorageError> {
        let is_added = |part: &mut Part| matches!(part.header.partition, CONTENTS | PLACES);
        let parts: Vec<Part> = self.parts.extract_if(.., is_added).collect();
        let own = self.files[0].0.clone();
        let (first, rest) = parts.split_first().ok_or_else(|| invalid(&own, own.stored.bytes))?;
        self.contents =
            Contents::decode(&self.read(*first)?).ok_or_else(|| invalid(&own, first.offset))?;
        let by_name: std::collections::BTreeMap<_, _> =
            all.iter().map(|it| (it.stored.header.name(), it)).collect();
        let mut files = Vec::new();
        for (kind, owner, number) in self.contents.files.iter().copied() {
            let file = by_name.get(&(kind, owner, number)).map(|it| Arc::clone(it));
            files.push(file.unwrap_or_else(|| {
                let header = FileHeader { kind, owner, number, ..own.stored.header };
                let path = own.stored.path.with_file_name(file_name(&header));
                let file = DataFile::new(StoredFile { path, header, bytes: 0 }, None);
                self.missing.push(file.clone());
                file
            }));
        }
        let mut places = vec![Places::default(); self.contents.partitions.len()];
        for part in rest {
            let bytes = self.read(*part)?;
            let (partition, extents) = bytes.split_first().expect("a part is not empty");
            let decoded = places
                .get_mut(usize::from(*partition))
                .and_then(|it| it.decode(extents, &files, own.stored.header.version));
            decoded.ok_or_else(|| invalid(&own, part.offset))?;
        }
        self.places = places.into_iter().map(Arc::new).collect();
        Ok(())
    }

    /// Notes where the payloads are within a checkpoint of an old format.
    fn find_payloads(&mut self) -> Result<(), StorageError> {
        let count = self.file().map_or(0, |file| usize::from(file.stored.header.shards));
        let mut all = vec![(Payloads::default(), Places::default()); count];
        for part in &self.parts {
            let Some((payloads, places)) = all.get_mut(usize::from(part.header.partition)) else {
                continue;
            };
            let (changes, start) = (self.read(*part)?, part.offset + ENTRY_HEADER_BYTES as u64);
            let found = payloads.find(&changes, |payload| {
                places.add(
                    payload,
                    (&self.files[part.file].0, start + offset_in(&changes, payload.bytes)),
                );
            });
            found.map_err(|why| self.unfit(*part, why))?;
        }
        for (partition, (payloads, places)) in (0..).zip(all) {
            let mut headers = self.files.iter().map(|(file, _)| file.stored.header);
            let last = headers.find(|header| header.owner == partition).map_or(0, |it| it.number);
            self.contents.partitions.push((last, payloads.queues()));
            self.places.push(Arc::new(places));
        }
        Ok(())
    }
}

/// Appends stored bytes to `out`. Returns `None` if some have no place. `last` has the blocks in
/// `bytes`, since many runs can follow each other in them.
pub(super) fn read_run(
    places: &Places,
    mut run: StoredRun,
    (last, bytes): &mut (Option<(Key, Extent)>, Vec<u8>),
    out: &mut Vec<u8>,
) -> Result<Option<()>, StorageError> {
    while run.count > 0 {
        let has_first =
            |it: &(Key, Extent)| it.0 == run.key && (it.1.first..it.1.end()).contains(&run.first);
        let (_, part) = match last.take().filter(has_first) {
            Some(known) => last.insert(known),
            None => {
                let Some(extent) = places.find(run.key, run.first) else { return Ok(None) };
                let file = extent.file.open()?;
                // The rest is likely to follow. Damage there must not fail this run.
                let mut part = extent.part(run.first..extent.end());
                if part.read(&file, bytes).is_err() {
                    part = extent.part(run.first..run.first + 1);
                    part.read(&file, bytes)?;
                }
                last.insert((run.key, part))
            }
        };
        let count = run.count.min((part.end() - run.first) as u32);
        out.extend_from_slice(part.cut(bytes, StoredRun { count, ..run }));
        (run.first, run.count) = (run.first + u64::from(count), run.count - count);
    }
    Ok(Some(()))
}

/// Returns where `part`, which is a slice of `whole`, begins there.
pub(super) fn offset_in(whole: &[u8], part: &[u8]) -> u64 {
    (part.as_ptr().addr() - whole.as_ptr().addr()) as u64
}

fn invalid(file: &DataFile, offset: u64) -> StorageError {
    file.damaged(offset, "an entry of the checkpoint is not valid")
}
