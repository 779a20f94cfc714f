//! An open file of a data directory, and how its entries are read while a server appends more.

use super::Damage;
use crate::storage::StorageError;
use crate::storage::entries::{Entries, read_checkpoint, read_part};
use crate::storage::folder::{StoredFile, read_header};
use crate::storage::format::{EntryHeader, FILE_HEADER_BYTES, FileKind};
use crate::storage::reading::has_lost_entry;
use ringway_protocol::Rejection;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

/// A log file or a checkpoint.
#[derive(Debug)]
pub struct OpenFile {
    /// Its name, header and length.
    pub stored: StoredFile,
    file: File,
    /// Where its valid entries end. A checkpoint is only read when it is checked.
    pub end: u64,
    /// The offsets and headers of the entries of a log file.
    pub(super) places: Vec<(u64, EntryHeader)>,
    /// How many of them were known before the last call of `read_on`.
    known: usize,
}

impl OpenFile {
    /// Opens a file of the data directory with this id.
    pub(super) fn open(path: &Path, folder: u64) -> Result<Self, StorageError> {
        let file = File::open(path).map_err(StorageError::at(path))?;
        // A server does not use a locked file again.
        file.lock_shared().map_err(StorageError::at(path))?;
        let header = read_header(path)?;
        if header.folder != folder {
            let what = "this file belongs to another data directory".to_owned();
            return Err(StorageError::Damaged { path: path.to_owned(), offset: 0, what });
        }
        let bytes = file.metadata().map_err(StorageError::at(path))?.len();
        let end = if header.kind == FileKind::Log { FILE_HEADER_BYTES as u64 } else { bytes };
        let stored = StoredFile { path: path.to_owned(), header, bytes };
        Ok(Self { stored, file, end, places: Vec::new(), known: 0 })
    }

    /// Returns the number of entries that a log file has, or that a checkpoint includes.
    pub fn entries(&self) -> u64 {
        match self.stored.header.kind {
            FileKind::Checkpoint => self.stored.header.number,
            _ => self.places.len() as u64,
        }
    }

    pub(super) fn is(&self, kind: FileKind) -> bool {
        self.stored.header.kind == kind
    }

    /// Returns true if the shard that has written this log file ran the partition.
    pub(super) fn has_entries_of(&self, partition: u16) -> bool {
        partition.checked_rem(self.stored.header.shards) == Some(self.stored.header.owner)
    }

    /// Reads the complete turns that were appended to a log file since the last call. Returns when
    /// the last of them was made.
    pub(super) fn read_on(&mut self) -> Option<u32> {
        let mut places = Vec::new();
        let visit = |offset, header| places.push((offset, header));
        self.end = self.entries_from(self.end).complete_turns(visit);
        self.known = self.places.len();
        self.places.extend_from_slice(&places);
        places.last().map(|(_, header)| header.made_us)
    }

    /// Forgets the last turns that the last call of `read_on` has found, as far as they are late.
    pub(super) fn forget_new(&mut self, is_late: impl Fn(u32) -> bool) {
        while self.places.len() > self.known
            && let Some((offset, _)) = self.places.pop_if(|(_, header)| is_late(header.made_us))
        {
            self.end = offset;
        }
    }

    /// Returns true if an entry was lost after the valid ones of a log file. `last` has the index
    /// of the last entry of each partition up to this file.
    pub(super) fn has_lost_entry(&self, last: &[u64]) -> io::Result<bool> {
        let bytes = self.read(self.end, u64::MAX)?;
        let last = |partition: u16| last.get(usize::from(partition)).copied();
        let is_lost = has_lost_entry((&bytes, self.end as usize), self.stored.header.seed(), last);
        // A server may have appended entries since the last call of `read_on`.
        Ok(is_lost && !self.has_grown())
    }

    /// Returns true if a complete turn follows the last one that was read.
    fn has_grown(&self) -> bool {
        self.entries_from(self.end).complete_turns(|_, _| {}) > self.end
    }

    /// Passes on the changes of a checkpoint.
    pub(super) fn read_checkpoint(
        &self,
        apply: impl FnMut(EntryHeader, &[u8]) -> Result<(), Rejection>,
    ) -> Result<(), Damage> {
        Ok(read_checkpoint(&self.file, &self.stored, apply)?)
    }

    /// Reads so many bytes, or less if the file ends before.
    pub(super) fn read(&self, at: u64, bytes: u64) -> io::Result<Vec<u8>> {
        let mut read = Vec::new();
        read_part(&self.file, (at, bytes), &mut read)?;
        Ok(read)
    }

    /// Copies the valid entries to a new file.
    pub(super) fn copy_to(&self, path: &Path) -> io::Result<()> {
        let (mut file, mut copy) = (&self.file, File::create_new(path)?);
        file.seek(SeekFrom::Start(0))?;
        io::copy(&mut file.take(self.end), &mut copy)?;
        copy.sync_all()
    }

    pub(super) fn damage(&self, offset: u64, what: impl Display) -> Damage {
        Damage { path: self.stored.path.clone(), offset, what: what.to_string() }
    }

    pub(super) fn unfit(&self, offset: u64, why: Rejection) -> Damage {
        self.damage(offset, format!("a valid entry cannot be applied: {why}"))
    }

    fn entries_from(&self, at: u64) -> Entries<'_> {
        Entries::new(&self.file, self.stored.header.seed(), at)
    }
}
