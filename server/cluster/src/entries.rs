//! Reads entries from their places in the files. Any thread can do that.

use bytes::Bytes;
use ringway_shards::plane::Sections;
use ringway_shards::storage::StorageError;
use ringway_shards::storage::files::Prepared;
use ringway_shards::storage::folder::StoredFile;
use ringway_shards::storage::format::{ENTRY_HEADER_BYTES, EntryHeader, first_entry};
use ringway_shards::storage::replicated::sections;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use crate::limits::ENVELOPE_BYTES_MAX;

const WHOLE: &str = "a shard proposes whole sections";

/// Where the sections of an entry are.
#[derive(Clone, Debug)]
pub enum Payload {
    /// In memory.
    Memory(Bytes),
    /// In a log file, which stays while this refers to it.
    File {
        /// The file.
        file: Arc<Prepared>,
        /// Where the entry begins.
        offset: u32,
        /// Bytes of the sections.
        length: u32,
    },
}

impl Payload {
    /// Returns the changes of the entry with their partitions.
    ///
    /// # Errors
    /// If the file cannot be read, or is damaged.
    pub fn sections(&self) -> Result<Sections, StorageError> {
        let bytes = self.read()?;
        let ranges = sections(&bytes).expect(WHOLE).into_iter();
        Ok(ranges.map(|(partition, range)| (partition, bytes.slice(range))).collect())
    }

    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Memory(bytes) => bytes.len(),
            Self::File { length, .. } => *length as usize,
        }
    }

    pub(crate) fn read(&self) -> Result<Bytes, StorageError> {
        match self {
            Self::Memory(bytes) => Ok(bytes.clone()),
            Self::File { file, offset, .. } => {
                read_entry(&file.file, &file.data.stored, (*offset).into()).map(|(_, bytes)| bytes)
            }
        }
    }

    /// Verifies the entry, and returns the partition and the place of each section.
    pub(crate) fn ranges(&self) -> Result<Vec<(u16, Range<usize>)>, StorageError> {
        Ok(sections(&self.read()?).expect(WHOLE))
    }

    /// Returns the changes at one of these places.
    pub(crate) fn read_range<'a>(
        &'a self,
        range: Range<usize>,
        buffer: &'a mut Vec<u8>,
    ) -> Result<&'a [u8], StorageError> {
        match self {
            Self::Memory(bytes) => Ok(&bytes[range]),
            Self::File { file, offset, .. } => {
                buffer.resize(range.len(), 0);
                let at = u64::from(*offset) + (ENTRY_HEADER_BYTES + range.start) as u64;
                file.file
                    .read_exact_at(buffer, at)
                    .map_err(StorageError::at(&file.data.stored.path))?;
                Ok(buffer)
            }
        }
    }
}

/// Reads and verifies the entry at an offset.
pub(crate) fn read_entry(
    file: &File,
    stored: &StoredFile,
    offset: u64,
) -> Result<(EntryHeader, Bytes), StorageError> {
    let invalid = || damaged(stored, offset, "an entry that was stored is not valid any more");
    let failed = |error| StorageError::at(&stored.path)(error);
    let mut start = [0; 8];
    file.read_exact_at(&mut start, offset).map_err(failed)?;
    let [_, _, _, _, length @ ..] = start;
    let length = u32::from_le_bytes(length) as usize;
    if length > ENVELOPE_BYTES_MAX {
        return Err(invalid());
    }
    let mut entry = vec![0; ENTRY_HEADER_BYTES + length];
    file.read_exact_at(&mut entry, offset).map_err(failed)?;
    let (header, _) = first_entry(&entry, stored.header.seed()).ok_or_else(invalid)?;
    Ok((header, Bytes::from(entry).slice(ENTRY_HEADER_BYTES..)))
}

pub(crate) fn damaged(file: &StoredFile, offset: u64, what: impl Into<String>) -> StorageError {
    StorageError::Damaged { path: file.path.clone(), offset, what: what.into() }
}
