//! The first step of a repair: gives the damaged places of a [mirror] their old bytes again.
//!
//! A copy or a [parity](crate::storage::parity) comes first, since the checksum then confirms the
//! result. Otherwise the [syndrome](super::syndrome) may locate the damage. The salvage reports all
//! damage that is left, so this step skips a file that it cannot make sense of.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::Path;

use ringway_protocol::Records;

use super::mirror;
use super::restoring::{Damaged, file_header, length_of};
use super::syndrome::{Trust, choose, flips};
use crate::queue::cache::Key;
use crate::storage::StorageError;
use crate::storage::blocks::BLOCK_BYTES;
use crate::storage::checkpoint::Checkpoint;
use crate::storage::entries::read_part;
use crate::storage::extent::{DataFile, Extent};
use crate::storage::folder::{
    CHECKPOINT_COPY, Folder, SETTINGS, SUFFIX, file_name, names, read_header,
};
use crate::storage::format::{
    ALIGNMENT, ENTRY_HEADER_BYTES, FILE_HEADER_BYTES, FileKind, StoredFile, first_entry,
};
use crate::storage::groups::{self, GROUPS};
use crate::storage::inspect::Damage;
use crate::storage::manifest::Manifest;
use crate::storage::parity::Parity;
use crate::storage::reading::search_entries;

const START: u64 = FILE_HEADER_BYTES as u64;
/// Maximum bytes between two valid entries that are examined. Beyond it, two bits of an entry can
/// have the same syndrome.
const GAP_BYTES_MAX: u64 = 255 << 20;

/// Corrects directories, and notes the places.
#[derive(Debug)]
pub(super) struct Correction {
    trust: Trust,
    pub corrected: Vec<Damage>,
    /// The places that more trust would correct.
    pub declined: Vec<Damage>,
}

impl Correction {
    pub fn new(trust: Trust) -> Self {
        Self { trust, corrected: Vec::new(), declined: Vec::new() }
    }

    /// Corrects the headers, the checkpoint, the logs after it, and the older payloads.
    pub fn correct(&mut self, folder: &Path) -> Result<(), StorageError> {
        let (parities, mut files) = (Parity::read(folder), Vec::new());
        for name in names(folder)?.iter().filter(|it| it.ends_with(SUFFIX) || *it == SETTINGS) {
            let path = folder.join(name);
            let file = despite_bad_sectors(&path, || self.header(&path, &parities))?;
            files.extend(file.map(|file| DataFile::new(file, None)));
        }
        let manifest = Folder::read_settings(folder).map(|it| Manifest::read(folder, &it));
        let (manifest, stored) = (manifest.unwrap_or_default(), files.iter().map(|it| &it.stored));
        let mut correct_entries = |file: &StoredFile, synced| {
            let parity = parities.iter().find(|it| it.header == file.header);
            despite_bad_sectors(&file.path, || self.entries(file, synced, parity))
        };
        for file in stored.clone().filter(|it| it.header.kind == FileKind::Checkpoint) {
            correct_entries(file, file.bytes)?;
        }
        let checkpoint = Checkpoint::open(&files).unwrap_or_default();
        for log in stored.filter(|it| checkpoint.is_continued_by(&it.header)) {
            correct_entries(log, manifest.synced(&log.header))?;
        }
        let mut bytes = Vec::new();
        for (key, extent) in checkpoint.places.iter().flat_map(|places| places.after(None)) {
            for (block, _) in extent.unreadable_blocks(&mut bytes) {
                self.block(key, &block).map_err(StorageError::at(&block.file.stored.path))?;
            }
        }
        Ok(())
    }

    /// Corrects the list of a host's Raft groups if one byte differs from their directories.
    pub fn correct_groups(&mut self, host: &Path) -> Result<(), StorageError> {
        let path = host.join(GROUPS);
        let Ok(old) = fs::read(&path) else { return Ok(()) };
        let found = (1..=u8::MAX).filter_map(|it| Some((it, groups::replica_in(host, it)?)));
        let new = groups::text_of(&found.collect()).into_bytes();
        if old.len() != new.len() || differences(&old, &new).count() != 1 {
            return Ok(());
        }
        self.replace(&path, 0, &old, &new, Trust::Nothing).map_err(StorageError::at(&path))
    }

    /// Returns the file unless its header stays damaged.
    fn header(&mut self, path: &Path, parities: &[Parity]) -> io::Result<Option<StoredFile>> {
        let (file, mut old) = (File::open(path)?, Vec::new());
        read_part(&file, (0, START), &mut old)?;
        if matches!(read_header(path), Err(StorageError::Damaged { .. })) {
            let copy = read_header(&path.with_file_name(CHECKPOINT_COPY)).ok();
            let settings = path.parent().and_then(Manifest::with_settings).map(|(copy, _)| copy);
            let known = [file_header(&old), copy, settings].into_iter().flatten();
            let mut known = known.chain(parities.iter().map(|it| it.header));
            if let Some(header) = known.find(|it| path.ends_with(file_name(it))) {
                self.replace(path, 0, &old, &header.encode(), Trust::Nothing)?;
            }
        }
        let (header, bytes) = (read_header(path).ok(), fs::metadata(path)?.len());
        Ok(header.map(|header| StoredFile { path: path.to_owned(), header, bytes }))
    }

    /// Corrects the entries of a file, of which `synced` bytes are known to have entries.
    fn entries(
        &mut self,
        stored: &StoredFile,
        synced: u64,
        parity: Option<&Parity>,
    ) -> io::Result<()> {
        let (path, seed) = (&stored.path, stored.header.seed());
        let (file, mut bytes) = (File::open(path)?, Vec::new());
        let (gaps, known_end) = gaps(&file, stored, synced)?;
        let changes = parity.filter(|_| !gaps.is_empty()).map(|it| it.changes_in(&file));
        let changes = changes.transpose()?;
        for gap in gaps {
            read_part(&file, (gap.start, GAP_BYTES_MAX.min(gap.end - gap.start)), &mut bytes)?;
            let (mut rest, mut offset) = (&bytes[..], gap.start);
            while let Some(mut length) = length_of(rest) {
                let damaged = Damaged { bytes: rest, offset, seed };
                if offset >= known_end && !may_be_last_write(rest, offset) {
                    break;
                }
                let confirmed = in_copy(stored, offset, seed)
                    .or_else(|| damaged.by_parity(changes.as_ref()?))
                    .or_else(|| damaged.by_length());
                match confirmed.map(|it| (it, Trust::Nothing)).or_else(|| damaged.by_syndrome()) {
                    Some((entry, trust)) => {
                        self.replace(path, offset, rest, &entry, trust)?;
                        length = entry.len();
                    }
                    None if offset >= known_end || length == ENTRY_HEADER_BYTES => break,
                    None => {}
                }
                let step = length.next_multiple_of(ALIGNMENT);
                (rest, offset) = (rest.get(step..).unwrap_or_default(), offset + step as u64);
            }
        }
        Ok(())
    }

    fn block(&mut self, key: Key, block: &Extent) -> io::Result<()> {
        let (path, mut bytes) = (&block.file.stored.path, Vec::new());
        let read = block.file.open().and_then(|file| block.read(&file, &mut bytes));
        let is_inside = block.fragments().all(|it| it.end <= block.file.length());
        if !is_inside || !matches!(read, Err(StorageError::Damaged { .. })) {
            return Ok(());
        }
        let is_well_formed = |bytes: &[u8]| {
            !matches!(key, Key::Log(..)) || Records::parse(bytes, block.count).is_ok()
        };
        let all = flips(block.syndrome(&bytes), bytes.len());
        if let Some((flip, trust)) = choose(all, &bytes, block.offset, is_well_formed)
            && let Some(offset) = block.fragments().flatten().nth(flip.at)
            && self.accepts(path, offset, trust, bytes.len())
        {
            mirror::write(path, &[bytes[flip.at] ^ flip.bits], offset)?;
        }
        Ok(())
    }

    /// Replaces the bytes at an offset, unless that `needs` too much trust.
    fn replace(
        &mut self,
        path: &Path,
        offset: u64,
        old: &[u8],
        new: &[u8],
        needs: Trust,
    ) -> io::Result<()> {
        let first = offset + differences(old, new).next().unwrap_or(old.len()) as u64;
        if !old.starts_with(new) && self.accepts(path, first, needs, new.len()) {
            mirror::write(path, new, offset)?;
        }
        Ok(())
    }

    /// Decides about a correction of bytes with one checksum, and notes it.
    fn accepts(&mut self, path: &Path, offset: u64, needs: Trust, bytes: usize) -> bool {
        let (unit, odds) = (if needs == Trust::Byte { "byte" } else { "bit" }, needs.odds(bytes));
        let risk = format!("at most 1 in {odds} larger damages would look the same");
        let is_accepted = needs <= self.trust;
        let what = match needs {
            Trust::Nothing => "corrected".to_owned(),
            _ if is_accepted => format!("corrected by the checksum alone; {risk}"),
            _ => format!("`--trust {unit}` would correct this {unit}; {risk}"),
        };
        let list = if is_accepted { &mut self.corrected } else { &mut self.declined };
        list.push(Damage { path: path.to_owned(), offset, what });
        is_accepted
    }
}

/// Repeats a step with a copy of its file if the disk cannot read all of it.
fn despite_bad_sectors<T>(
    path: &Path,
    mut step: impl FnMut() -> io::Result<T>,
) -> Result<T, StorageError> {
    let outcome = match step() {
        Err(error) if mirror::is_unreadable(&error) => mirror::detach(path).and_then(|()| step()),
        outcome => outcome,
    };
    outcome.map_err(StorageError::at(path))
}

/// Returns the places without valid entries, and the offset up to which the file has had entries.
fn gaps(file: &File, stored: &StoredFile, synced: u64) -> io::Result<(Vec<Range<u64>>, u64)> {
    let (mut gaps, mut end, mut next) = (Vec::new(), START, Vec::new());
    search_entries((file, START), stored.header.seed(), |offset, header| {
        gaps.extend((end < offset).then_some(end..offset));
        end = offset + header.bytes() as u64;
        false
    })?;
    gaps.extend((end < synced).then_some(end..synced));
    end = end.max(synced);
    read_part(file, (end, ENTRY_HEADER_BYTES as u64), &mut next)?;
    gaps.extend(may_be_last_write(&next, end).then_some(end..stored.bytes));
    Ok((gaps, end))
}

/// Returns true if the bytes after the known entries may be another one. A write fills its last
/// block with zeros. Other blocks can begin with a well-formed entry of an earlier log file.
fn may_be_last_write(bytes: &[u8], offset: u64) -> bool {
    offset > START
        && !offset.is_multiple_of(BLOCK_BYTES as u64)
        && bytes.first_chunk().is_some_and(|header| *header != [0; ENTRY_HEADER_BYTES])
}

/// Returns the entry at an offset of the checkpoint's copy, if it is valid in this file.
fn in_copy(stored: &StoredFile, offset: u64, seed: u32) -> Option<Vec<u8>> {
    let (path, mut entry) = (stored.path.with_file_name(CHECKPOINT_COPY), Vec::new());
    let copy = File::open(path).ok().filter(|_| stored.header.kind == FileKind::Checkpoint)?;
    read_part(&copy, (offset, ENTRY_HEADER_BYTES as u64), &mut entry).ok()?;
    read_part(&copy, (offset, GAP_BYTES_MAX.min(length_of(&entry)? as u64)), &mut entry).ok()?;
    first_entry(&entry, seed).is_some().then_some(entry)
}

fn differences(old: &[u8], new: &[u8]) -> impl Iterator<Item = usize> {
    (0..old.len().min(new.len())).filter(move |at| old[*at] != new[*at])
}
