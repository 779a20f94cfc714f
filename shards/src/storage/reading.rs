//! Reads the entries of a single host's log files. Distinguishes a write that a crash has cut off
//! from bytes that were changed or lost later.
//!
//! A log ends at its first invalid entry. If a later entry or the [manifest](super::manifest) says
//! that the missing one was durable, the file is damaged, and the directory is not opened.
//! Otherwise a crash has cut off the last write, whose changes were not acknowledged.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::PathBuf;

use super::entries::{Entries, read_part};
use super::format::{
    ALIGNMENT, ENTRY_HEADER_BYTES, EntryHeader, FILE_HEADER_BYTES, StoredFile, first_entry,
};
use super::manifest::ENDS_EARLY;
use super::{StorageError, Unfit};

/// The search for lost entries checksums at most this multiple of its bytes in vain.
const CHECKED_TIMES_MAX: u64 = 4;
/// A repair may checksum so many bytes more, since it loses each entry that it does not find.
const REPAIR_CHECKED_BYTES: u64 = 4 << 30;
/// Bytes that this search reads at once.
const SEARCHED_BYTES: u64 = 1 << 20;

/// Applies the changes of an entry, which begin at an offset of its file.
pub type Apply<'a> = &'a mut dyn FnMut(EntryHeader, &[u8], u64) -> Result<(), Unfit>;

/// The progress of reading the entries of a partition.
#[derive(Debug, Default)]
struct Partition {
    /// The index of the last entry, and the number of its log file.
    last: u64,
    file: u64,
    /// The last log file of its shard that has entries, and the offset at which they end.
    end: Option<(PathBuf, u64)>,
}

/// Reads the entries of some partitions from log files.
#[derive(Debug)]
pub struct Reader {
    partitions: BTreeMap<u16, Partition>,
}

impl Reader {
    /// Creates a reader for these partitions. It skips the entries of each up to an index.
    pub fn new(partitions: impl IntoIterator<Item = (u16, u64)>) -> Self {
        let begin = |(number, last)| (number, Partition { last, ..Partition::default() });
        Self { partitions: partitions.into_iter().map(begin).collect() }
    }

    /// Returns the index of the last entry of a partition.
    pub fn last(&self, partition: u16) -> u64 {
        self.partitions.get(&partition).map_or(0, |partition| partition.last)
    }

    /// Applies all complete turns of the next log file. Returns where they end.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn log(
        &mut self,
        stored: &StoredFile,
        file: &File,
        apply: Apply<'_>,
    ) -> Result<u64, StorageError> {
        let (seed, mut end) = (stored.header.seed(), FILE_HEADER_BYTES as u64);
        let (mut entries, mut turn) = (Entries::new(file, seed, end), Vec::new());
        while let Some((at, header, changes)) = entries.next_entry() {
            if header.more > 0 {
                let is_read = self.partitions.contains_key(&header.partition);
                turn.extend(is_read.then(|| (at, header, changes.to_vec())));
                continue;
            }
            for (at, header, changes) in turn.drain(..) {
                self.add(stored, (at, header, &changes), apply)?;
            }
            self.add(stored, (at, header, changes), apply)?;
            end = entries.at;
        }
        let last = |partition: u16| self.partitions.get(&partition).map(|it| it.last);
        let is_lost = entries.error.map_or_else(|| has_lost_entry(file, end, seed, last), Err);
        if is_lost.map_err(StorageError::at(&stored.path))? {
            let (path, what) = (stored.path.clone(), ENDS_EARLY.to_owned());
            return Err(StorageError::Damaged { path, offset: end, what });
        }
        for (_, partition) in
            self.partitions.iter_mut().filter(|it| stored.header.has_entries_of(*it.0))
        {
            // A file without entries may not have been used.
            if end > FILE_HEADER_BYTES as u64 || partition.end.is_none() {
                partition.end = Some((stored.path.clone(), end));
            }
        }
        Ok(end)
    }

    fn add(
        &mut self,
        file: &StoredFile,
        (at, header, changes): (u64, EntryHeader, &[u8]),
        apply: Apply<'_>,
    ) -> Result<(), StorageError> {
        let EntryHeader { partition: number, index, .. } = header;
        // A checkpoint may include the entry.
        let Some(partition) = self.partitions.get_mut(&number).filter(|it| index > it.last) else {
            return Ok(());
        };
        if index > partition.last + 1 {
            // If the missing entries were in an earlier file, report its invalid remainder.
            let end = partition.end.clone().filter(|_| partition.file != file.header.number);
            let (path, offset) = end.unwrap_or((file.path.clone(), at));
            let (first, before) = (partition.last + 1, index - 1);
            let what = format!("entries {first} to {before} of partition {number} are missing");
            return Err(StorageError::Damaged { path, offset, what });
        }
        apply(header, changes, at + ENTRY_HEADER_BYTES as u64)
            .map_err(|why| StorageError::unfit(&file.path, at, why))?;
        (partition.last, partition.file) = (index, file.header.number);
        Ok(())
    }
}

/// Returns true if the invalid part of a log file, which begins at `end`, contains a valid entry
/// which says that something missing before it was durable. `last` returns the index of the last
/// entry of a partition, or `None` if the partition does not matter.
///
/// A log file may have been used before. Its old entries do not count, since their checksums have
/// another seed.
///
/// # Errors
/// If the file cannot be read.
pub fn has_lost_entry(
    file: &File,
    end: u64,
    seed: u32,
    last: impl Fn(u16) -> Option<u64>,
) -> io::Result<bool> {
    search((file, end), seed, 0, |_, header| {
        let is_missing = last(header.partition).is_some_and(|last| header.durable > last);
        is_missing || header.says_synced(end)
    })
}

/// Calls `is_wanted` with the offset and the header of each valid entry from an offset on, whatever
/// lies between them. Stops and returns true if it does.
pub(super) fn search_entries(
    from: (&File, u64),
    seed: u32,
    is_wanted: impl FnMut(u64, EntryHeader) -> bool,
) -> io::Result<bool> {
    search(from, seed, REPAIR_CHECKED_BYTES, is_wanted)
}

fn search(
    (file, from): (&File, u64),
    seed: u32,
    extra_bytes: u64,
    mut is_wanted: impl FnMut(u64, EntryHeader) -> bool,
) -> io::Result<bool> {
    let file_bytes = file.metadata()?.len();
    // Limit the work: the content of messages can look like many long entries, whose checksums
    // would take hours.
    let mut left = CHECKED_TIMES_MAX * file_bytes.saturating_sub(from) + extra_bytes;
    let (mut at, mut read, mut long) = (from, Vec::new(), Vec::new());
    // The entry that follows another one is checked even beyond that limit.
    let mut next = from;
    while at + ENTRY_HEADER_BYTES as u64 <= file_bytes {
        read_part(file, (at, SEARCHED_BYTES), &mut read)?;
        let (mut rest, before) = (&read[..], at);
        while let Some(start) = rest.first_chunk::<ENTRY_HEADER_BYTES>() {
            let mut step = ALIGNMENT;
            // The index of an entry is not 0, and not above its number in a very long life.
            if start[8..16] != [0; 8] && start[15] == 0 {
                let header = EntryHeader::decode(start);
                let bytes = ENTRY_HEADER_BYTES as u64 + u64::from(header.length);
                let is_checked = at == next || bytes <= left && header.is_plausible();
                if is_checked && bytes <= file_bytes - at && !header.says_synced(file_bytes) {
                    if bytes > rest.len() as u64 {
                        read_part(file, (at, bytes), &mut long)?;
                    }
                    match first_entry(if bytes > rest.len() as u64 { &long } else { rest }, seed) {
                        Some(_) if is_wanted(at, header) => return Ok(true),
                        Some(_) => (step, next) = (header.bytes(), at + header.bytes() as u64),
                        None if at == next => next += header.bytes() as u64,
                        None => left -= bytes,
                    }
                }
            }
            (at, rest) = (at + step as u64, rest.get(step..).unwrap_or_default());
        }
        if at == before {
            break;
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn content_that_looks_like_entries_is_read_in_time() {
        // Checksumming all of these apparent entries would cover terabytes.
        let entry = [1_u64 << 52, 1, 0, 1, 0].map(u64::to_le_bytes).concat();
        let mut file = tempfile::tempfile().expect("a temporary file");
        file.write_all(&entry.repeat((8 << 20) / entry.len())).expect("there is room");
        assert!(!has_lost_entry(&file, 0, 7, |_| Some(0)).expect("it is readable"));
    }
}
