//! Finds the intact entries of a damaged directory, and the damaged places between them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use ringway_protocol::QueueId;

use super::raft_log::RaftLog;
use super::restoring::{CHECKSUM_BYTES, length_of};
use super::syndrome;
use crate::storage::StorageError;
use crate::storage::checkpoint::Contents;
use crate::storage::checksum::{crc32c, crc32c_append};
use crate::storage::entries::read_part;
use crate::storage::extent::DataFile;
use crate::storage::folder::{CHECKPOINT_COPY, Folder, SUFFIX, file_name, names, read_header};
use crate::storage::format::{
    ALIGNMENT, ALL, CONTENTS, ENTRY_HEADER_BYTES, EntryHeader, FILE_HEADER_BYTES, FileHeader,
    FileKind, OUTLINED_VERSION, PARTITIONS_MAX, PLACES, StoredFile,
};
use crate::storage::inspect::Damage;
use crate::storage::manifest::{ENDS_EARLY, Manifest, missing_file};
use crate::storage::places::Places;
use crate::storage::reading::search_entries;
use crate::storage::replicated::CLUSTER;

const START: u64 = FILE_HEADER_BYTES as u64;
/// Bytes in which the last entry of a file without a header is sought, and the candidates for it.
const LAST_ENTRY_BYTES_MAX: u64 = 64 << 20;
const LAST_ENTRIES_MAX: usize = 4;

/// An entry of a log file or a checkpoint.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub file: Arc<DataFile>,
    pub offset: u64,
    pub header: EntryHeader,
    /// False if its checksum is wrong. Even its header may be wrong then.
    pub is_valid: bool,
}

impl Entry {
    /// Returns where its changes begin.
    pub fn start(&self) -> u64 {
        self.offset + ENTRY_HEADER_BYTES as u64
    }

    /// Reads its changes.
    pub fn read(&self) -> Result<Vec<u8>, StorageError> {
        let (file, mut changes) = (self.file.open()?, Vec::new());
        let read = read_part(&file, (self.start(), self.header.length.into()), &mut changes);
        read.or_else(|error| if self.is_valid { Err(error) } else { Ok(()) })
            .map_err(StorageError::at(&self.file.stored.path))?;
        Ok(changes)
    }

    fn end(&self) -> u64 {
        self.offset + self.header.bytes() as u64
    }
}

/// What is left of a directory.
#[derive(Debug, Default)]
pub(super) struct Remains {
    pub damages: Vec<Damage>,
    pub is_checkpoint_whole: bool,
    pub is_of_cluster: bool,
    /// The log files, oldest first, each with the seed of its checksums.
    logs: Vec<(Arc<DataFile>, u32)>,
    manifest: Manifest,
    /// The logs that have lost entries without a trace of their partitions.
    with_holes: Vec<FileHeader>,
    /// The files that have lost their header, which says whose entries a log has.
    headless: Vec<FileHeader>,
    /// Whether changes of any partition may be missing.
    has_gap: bool,
    parts: Vec<Entry>,
    /// `None` if this part of the checkpoint is lost.
    contents: Option<Contents>,
    places: Vec<Places>,
    /// The entries of each partition in the files after the checkpoint, and in all files.
    entries: [Option<Vec<Vec<Entry>>>; 2],
}

impl Remains {
    /// Lists the files by their names, since their headers may be damaged, and reads the
    /// checkpoint.
    pub fn find(folder: &Folder) -> Result<Self, StorageError> {
        let (mut remains, mut files) = (Self::default(), BTreeMap::new());
        remains.manifest = Manifest::read(folder.path(), folder.settings());
        for name in names(folder.path())? {
            let Some(named) = header_by_name(folder, &name) else { continue };
            files.insert(named.name(), remains.open(&folder.path().join(name), named)?);
        }
        // A host that is becoming a member has written no checkpoint of its cluster yet.
        let copy = read_header(&folder.path().join(CHECKPOINT_COPY)).ok().map(|it| it.name());
        let has = |wanted| files.keys().chain(&copy).any(|name| (name.0, name.1) == wanted);
        remains.is_of_cluster = has((FileKind::Checkpoint, CLUSTER))
            || has((FileKind::Log, CLUSTER)) && files.keys().all(|name| name.1 >= ALL);
        let of_kind = |kind| files.values().filter(move |(it, _)| it.stored.header.kind == kind);
        remains.logs = of_kind(FileKind::Log).cloned().collect();
        // The log files from before a cluster only have payloads.
        remains.logs.retain(|(it, _)| (it.stored.header.owner == CLUSTER) == remains.is_of_cluster);
        remains.logs.sort_by_key(|(file, _)| file.stored.header.number);
        // The newest one of each owner. Before format 5, each partition had its own.
        let newest = of_kind(FileKind::Checkpoint).map(|it| (it.0.stored.header.owner, it));
        let mut newest = BTreeMap::from_iter(newest);
        remains.places = vec![Places::default(); folder.partitions()];
        remains.is_checkpoint_whole = true;
        let owner = if remains.is_of_cluster { CLUSTER } else { ALL };
        let original = newest.remove(&owner);
        newest.retain(|_, _| !remains.is_of_cluster);
        let chosen = remains.choose(folder, owner, original)?;
        if let Some(checkpoint) = chosen {
            let file = |name @ (kind, owner, number)| {
                files.get(&name).map(|it| it.0.clone()).unwrap_or_else(|| {
                    let header = folder.header(kind, owner, number);
                    let path = folder.path().join(file_name(&header));
                    DataFile::new(StoredFile { path, header, bytes: 0 }, None)
                })
            };
            remains.read_places(checkpoint.version, file)?;
            if checkpoint.version < OUTLINED_VERSION {
                let partitions = vec![(checkpoint.number, Vec::new()); folder.partitions()];
                remains.contents = Some(Contents { partitions, ..Contents::default() });
            }
        } else {
            let last = |owner| newest.get(&owner).map_or(0, |it| it.0.stored.header.number);
            let partitions = (0..folder.partitions() as u16).map(|it| (last(it), Vec::new()));
            remains.contents =
                Some(Contents { partitions: partitions.collect(), ..Contents::default() });
            for checkpoint in newest.values() {
                remains.add_parts(&[checkpoint])?;
            }
        }
        let names = Vec::from_iter(files.into_keys());
        for (kind, owner, number) in remains.manifest.missing(&names, |it| remains.is_later(it.2)) {
            let header = folder.header(kind, owner, number);
            remains.damages.push(missing_file(folder.path(), &header).into());
            if chosen.is_none_or(|copy| copy.name() != header.name()) {
                remains.has_gap = true;
                remains.is_checkpoint_whole &= kind == FileKind::Log;
            }
        }
        // Without its contents, nothing says which partitions the checkpoint had.
        remains.has_gap |= remains.contents.is_none();
        Ok(remains)
    }

    /// Adds the parts of the newest checkpoint of an owner, from its file and its copy. Returns its
    /// header.
    fn choose(
        &mut self,
        folder: &Folder,
        owner: u16,
        original: Option<&(Arc<DataFile>, u32)>,
    ) -> Result<Option<FileHeader>, StorageError> {
        let path = folder.path().join(CHECKPOINT_COPY);
        let header =
            read_header(&path).ok().filter(|it| (it.folder, it.owner) == (folder.id(), owner));
        let copy = header.map(|header| self.open(&path, header)).transpose()?;
        let mut files = Vec::from_iter(original.into_iter().chain(&copy));
        let newest = files.iter().map(|(file, _)| file.stored.header).max_by_key(|it| it.number);
        files.retain(|(file, _)| newest.is_some_and(|it| it.number == file.stored.header.number));
        newest.map(|_| self.add_parts(&files)).transpose().map(|_| newest)
    }

    /// Returns true if a partition may lack changes that its other entries do not point to.
    pub fn may_lack_changes(&self, partition: u16) -> bool {
        let may_have_had = |log: &FileHeader| {
            self.is_of_cluster || self.headless.contains(log) || log.has_entries_of(partition)
        };
        self.has_gap || self.with_holes.iter().any(may_have_had)
    }

    /// Returns true if the log with this number may have entries after the checkpoint.
    fn is_later(&self, number: u64) -> bool {
        let is_later = |it: &Contents| number >= it.logs_from || it.open_logs.contains(&number);
        self.contents.as_ref().is_none_or(is_later)
    }

    /// Returns the parts of the checkpoint with the changes of a partition.
    pub fn parts(&self, partition: u16) -> Vec<Entry> {
        self.parts.iter().filter(|part| part.header.partition == partition).cloned().collect()
    }

    /// Returns the last entry of a partition that the checkpoint includes, if that is known.
    pub fn included(&self, partition: u16) -> Option<u64> {
        self.contents.as_ref()?.partitions.get(usize::from(partition)).map(|(last, _)| *last)
    }

    /// Returns the queues that a partition had then.
    pub fn queues(&self, partition: u16) -> &[QueueId] {
        let of_partition =
            self.contents.as_ref().and_then(|it| it.partitions.get(usize::from(partition)));
        of_partition.map_or(&[], |(_, queues)| queues)
    }

    /// Removes and returns the places of their payloads.
    pub fn take_places(&mut self, partition: u16) -> Places {
        std::mem::take(&mut self.places[usize::from(partition)])
    }

    /// Removes and returns the entries of a partition in `all` log files, or in those after the
    /// checkpoint.
    pub fn entries(&mut self, partition: u16, all: bool) -> Result<Vec<Entry>, StorageError> {
        if self.entries[usize::from(all)].is_none() {
            let read = if self.is_of_cluster { Self::read_raft_log } else { Self::read_logs };
            self.entries[usize::from(all)] = Some(read(self, all)?);
        }
        let entries = self.entries[usize::from(all)].as_mut().expect("they were just read");
        Ok(std::mem::take(&mut entries[usize::from(partition)]))
    }

    /// Returns a file and the seed of its checksums. `named` is what its name says.
    fn open(
        &mut self,
        path: &Path,
        named: FileHeader,
    ) -> Result<(Arc<DataFile>, u32), StorageError> {
        let file = File::open(path).map_err(StorageError::at(path))?;
        let bytes = file.metadata().map_err(StorageError::at(path))?.len();
        let (header, seed) = match read_header(path) {
            Ok(header) if header.folder == named.folder => (header, header.seed()),
            Ok(_) => {
                let why = "this file belongs to another data directory: move it away";
                return Err(StorageError::at(path)(io::Error::other(why)));
            }
            Err(error @ StorageError::Newer { .. }) => return Err(error),
            Err(error) => {
                self.damages.push(error.into());
                let mut start = [0; FILE_HEADER_BYTES];
                // Zeros are as good as other wrong bytes.
                let _ = file.read_at(&mut start, 0);
                // The seed is the checksum of the header, which may have survived in either form.
                let (covered, stored) = start.split_last_chunk().expect("it has a checksum");
                let fits = |seed: &u32| {
                    search_entries((&file, START), *seed, |_, _| true).unwrap_or(false)
                };
                let seed = [u32::from_le_bytes(*stored), crc32c(covered)].into_iter().find(fits);
                let seed = seed.or_else(|| seed_of_entries(&file, self.manifest.synced(&named)));
                self.headless.push(named);
                (named, seed.unwrap_or(crc32c(covered)))
            }
        };
        Ok((DataFile::new(StoredFile { path: path.to_owned(), header, bytes }, None), seed))
    }

    /// Adds each part of a checkpoint from the first of its files in which it is intact.
    fn add_parts(&mut self, files: &[&(Arc<DataFile>, u32)]) -> Result<(), StorageError> {
        let mut valid = BTreeMap::new();
        for (file, seed) in files.iter().rev() {
            let own = valid_entries(file, *seed)?;
            self.damages.extend(gaps(&own).into_iter().map(|gap| damage(file, gap.start)));
            valid.extend(own.into_iter().map(|part| (part.offset, part)));
        }
        let (mut parts, first) = (Vec::from_iter(valid.into_values()), &files[0].0);
        for gap in gaps(&parts) {
            self.is_checkpoint_whole = false;
            parts.extend(guess_entries(first, gap.start, gap.end.min(first.length()))?);
        }
        parts.sort_by_key(|part| part.offset);
        self.parts.append(&mut parts);
        Ok(())
    }

    fn read_places(
        &mut self,
        version: u16,
        file: impl Fn((FileKind, u16, u64)) -> Arc<DataFile>,
    ) -> Result<(), StorageError> {
        let of_kind =
            |kind| self.parts.iter().filter(move |it| it.is_valid && it.header.partition == kind);
        let contents = of_kind(CONTENTS).next().map(Entry::read).transpose()?;
        self.contents = contents.and_then(|it| Contents::decode(&it));
        let Some(contents) = &self.contents else { return Ok(()) };
        let files = Vec::from_iter(contents.files.iter().copied().map(file));
        for part in of_kind(PLACES) {
            let bytes = part.read()?;
            if let Some((partition, extents)) = bytes.split_first()
                && let Some(places) = self.places.get_mut(usize::from(*partition))
            {
                // The payloads of an extent that is missing are reported as lost.
                let _ = places.decode(extents, &files, version);
            }
        }
        Ok(())
    }

    /// Reads the files from the newest to the oldest. Entries after a write that a crash has cut
    /// off were never acknowledged, and a later file has their indices again.
    fn read_logs(&mut self, all: bool) -> Result<Vec<Vec<Entry>>, StorageError> {
        let mut entries = vec![Vec::<Entry>::new(); PARTITIONS_MAX];
        let mut later = [None; PARTITIONS_MAX];
        for (file, seed) in self.logs.clone().iter().rev() {
            if !all && !self.is_later(file.stored.header.number) {
                continue;
            }
            let (own, complete) = self.read_log(file, *seed)?;
            let before = later;
            for (at, entry) in own.into_iter().enumerate().rev() {
                let (partition, index) = (usize::from(entry.header.partition), entry.header.index);
                let Some(next) = before.get(partition) else { continue };
                // A start may have dropped a last write that is corrected now.
                let is_replaced = entry.is_valid && next.is_some_and(|next| index >= next);
                if at < complete && !is_replaced || next.is_some_and(|next| index < next) {
                    if entry.is_valid {
                        later[partition] = Some(index);
                    } else {
                        self.damages.push(damage(file, entry.offset));
                    }
                    entries[partition].push(entry);
                }
            }
        }
        entries.iter_mut().for_each(|entries| entries.reverse());
        Ok(entries)
    }

    fn read_raft_log(&mut self, all: bool) -> Result<Vec<Vec<Entry>>, StorageError> {
        let mut log = RaftLog::after(self.included(0).filter(|_| !all).unwrap_or(0));
        for (file, seed) in self.logs.clone() {
            if all || self.is_later(file.stored.header.number) {
                let (own, complete) = self.read_log(&file, seed)?;
                own.into_iter().take(complete).for_each(|entry| log.add(entry));
            }
        }
        let (entries, has_gap) = log.by_partition()?;
        self.has_gap |= has_gap;
        Ok(entries)
    }

    /// Returns the entries of a log file, and how many of them are before the last write that may
    /// have been cut off.
    fn read_log(
        &mut self,
        file: &Arc<DataFile>,
        seed: u32,
    ) -> Result<(Vec<Entry>, usize), StorageError> {
        let valid = valid_entries(file, seed)?;
        let newest = valid.iter().map(|entry| entry.header).max_by_key(|header| header.synced);
        let (mut all, mut complete, mut at, mut is_cut) = (Vec::new(), 0, START, false);
        let synced = self.manifest.synced(&file.stored.header);
        for entry in valid.into_iter().map(Some).chain([None]) {
            let offset = entry.as_ref().map_or(file.length(), |entry| entry.offset);
            if at < offset && (at < synced || newest.is_some_and(|it| it.says_synced(at))) {
                all.extend(self.note_damage(file, at, offset)?);
                complete = all.len();
            } else if at < offset {
                is_cut = true;
                all.extend(guess_entries(file, at, offset)?);
            }
            let Some(entry) = entry else { break };
            if entry.header.more == 0 && !is_cut {
                complete = all.len() + 1;
            }
            at = entry.end();
            all.push(entry);
        }
        if at < synced {
            self.damages.push(damage(file, at));
            self.with_holes.push(file.stored.header);
        }
        Ok((all, complete))
    }

    fn note_damage(
        &mut self,
        file: &Arc<DataFile>,
        from: u64,
        to: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        self.damages.push(damage(file, from));
        let (guessed, log) = (guess_entries(file, from, to)?, file.stored.header);
        let is_own = |Entry { header, .. }: &Entry| {
            usize::from(header.partition) < self.places.len()
                && log.has_entries_of(header.partition)
        };
        let is_explained =
            guessed.last().is_some_and(|last| last.end() == to) && guessed.iter().all(is_own);
        // The indices of a Raft log show each of its gaps.
        if !is_explained && !self.is_of_cluster {
            self.with_holes.push(log);
        }
        Ok(guessed)
    }
}

/// Returns what a checkpoint with these valid parts lacks.
fn gaps(parts: &[Entry]) -> Vec<Range<u64>> {
    let is_complete = parts.last().is_some_and(|last| last.header.length == 0);
    let starts = [START].into_iter().chain(parts.iter().map(Entry::end));
    let ends = parts.iter().map(|part| part.offset).chain((!is_complete).then_some(u64::MAX));
    starts.zip(ends).map(|(start, end)| start..end).filter(|gap| !gap.is_empty()).collect()
}

fn damage(file: &DataFile, offset: u64) -> Damage {
    file.damaged(offset, ENDS_EARLY).into()
}

/// Returns a header with the kind, the owner and the number in the name of a file.
fn header_by_name(folder: &Folder, name: &str) -> Option<FileHeader> {
    let owner = |word: &str| match word {
        "all" => Some(ALL),
        "cluster" => Some(CLUSTER),
        number => number.parse().ok(),
    };
    let (kind, owner, number) = match Vec::from_iter(name.strip_suffix(SUFFIX)?.split('-'))[..] {
        ["log", number, word] => (FileKind::Log, owner(word)?, number),
        ["checkpoint", word, number] => (FileKind::Checkpoint, owner(word)?, number),
        ["records", number] => (FileKind::Records, ALL, number),
        _ => return None,
    };
    Some(folder.header(kind, owner, number.parse().ok()?))
}

/// Computes the seed of a file without a header from the entry that ends at an offset. Another
/// entry has to confirm it. The real entry begins before any that its payloads imitate.
fn seed_of_entries(file: &File, end: u64) -> Option<u32> {
    let (from, mut bytes) = (end.saturating_sub(LAST_ENTRY_BYTES_MAX), Vec::new());
    read_part(file, (from, end - from), &mut bytes).ok()?;
    let seeds = (0..bytes.len()).step_by(ALIGNMENT).filter_map(|at| {
        let (rest, offset) = (&bytes[at..], from + at as u64);
        let header = EntryHeader::decode(rest.first_chunk()?);
        (offset + header.bytes() as u64 == end && header.is_plausible()).then_some(())?;
        let (stored, covered) =
            rest.get(..length_of(rest)?)?.split_first_chunk::<CHECKSUM_BYTES>()?;
        let syndrome = crc32c_append(0, covered) ^ u32::from_le_bytes(*stored);
        Some((offset, syndrome::seed(syndrome, covered.len())))
    });
    let is_confirmed = |(offset, seed): &(u64, u32)| {
        search_entries((file, START), *seed, |other, _| other != *offset).unwrap_or(false)
    };
    seeds.take(LAST_ENTRIES_MAX).find(is_confirmed).map(|(_, seed)| seed)
}

fn valid_entries(file: &Arc<DataFile>, seed: u32) -> Result<Vec<Entry>, StorageError> {
    let mut entries = Vec::new();
    let searched = search_entries((&*file.open()?, START), seed, |offset, header| {
        entries.push(Entry { file: file.clone(), offset, header, is_valid: true });
        false
    });
    searched.map_err(StorageError::at(&file.stored.path))?;
    Ok(entries)
}

/// Returns the entries in a damaged part of a file, as long as their headers look right.
fn guess_entries(file: &Arc<DataFile>, mut at: u64, end: u64) -> Result<Vec<Entry>, StorageError> {
    let (open, mut entries, mut bytes) = (file.open()?, Vec::new(), [0; ENTRY_HEADER_BYTES]);
    while open.read_exact_at(&mut bytes, at).is_ok() {
        let header = EntryHeader::decode(&bytes);
        let entry = Entry { file: file.clone(), offset: at, header, is_valid: false };
        if header.index == 0 || entry.end() > end {
            break;
        }
        at = entry.end();
        entries.push(entry);
    }
    Ok(entries)
}
