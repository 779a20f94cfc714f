//! The manifest: what a data directory must have at least.
//!
//! Nothing in a log refers to its end. So without this file, a log that was deleted, cut off or
//! zeroed would look like one whose last write a crash has interrupted.
//!
//! The manifest names only what is durable already, and is not synced itself. If it is old, it is
//! still true. If it is missing or not valid, it says nothing.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::StorageError;
use super::checkpoint::Checkpoint;
use super::folder::file_name;
use super::format::{
    EntryHeader, FileHeader, FileKind, begin_entry, end_entry, first_entry, seal_entries,
};
use super::private;
use crate::queue::varint;

/// The name of the file.
pub const MANIFEST: &str = "manifest";
/// Describes a log whose valid entries end before the bytes that were synced.
pub(super) const ENDS_EARLY: &str = "an entry that was stored is not valid any more";

/// The kind, owner and number of a file.
type Name = (FileKind, u16, u64);

/// The newest checkpoint, and the logs after it with the bytes that are synced.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Manifest(BTreeMap<Name, u64>);

impl FromIterator<(Name, u64)> for Manifest {
    fn from_iter<T: IntoIterator<Item = (Name, u64)>>(files: T) -> Self {
        Self(files.into_iter().filter(|(_, bytes)| *bytes > 0).collect())
    }
}

impl Manifest {
    /// Reads the manifest of the directory with these settings.
    pub fn read(folder: &Path, settings: &FileHeader) -> Self {
        let own = Self::with_settings(folder).filter(|(copy, _)| copy.folder == settings.folder);
        own.map(|(_, manifest)| manifest).unwrap_or_default()
    }

    /// Reads the manifest, and the copy of the settings with which it begins.
    pub fn with_settings(folder: &Path) -> Option<(FileHeader, Self)> {
        let bytes = fs::read(folder.join(MANIFEST)).ok()?;
        let (header, rest) = bytes.split_first_chunk()?;
        let (settings, mut files) = (FileHeader::decode(header).ok()?, BTreeMap::new());
        let (_, mut rest) = first_entry(rest, settings.seed())?;
        let mut number = || varint::read(&mut rest);
        while let Some(kind) = number() {
            let name = (FileKind::from_number(kind)?, number()?.try_into().ok()?, number()?);
            files.insert(name, number()?);
        }
        Some((settings, Self(files)))
    }

    /// Overwrites the file, so that a full disk has room for it.
    pub fn write(&self, folder: &Path, settings: &FileHeader) -> io::Result<()> {
        let mut bytes = settings.encode().to_vec();
        let start = begin_entry(&mut bytes);
        for ((kind, owner, number), synced) in &self.0 {
            let numbers = [*kind as u64, (*owner).into(), *number, *synced];
            numbers.into_iter().for_each(|number| varint::write(&mut bytes, number));
        }
        end_entry(&mut bytes, start, EntryHeader { index: 1, ..EntryHeader::default() });
        seal_entries(&mut bytes[start..], settings.seed(), 0);
        private::open_data(&folder.join(MANIFEST))?.write_all_at(&bytes, 0)
    }

    /// Returns the bytes of a file that were synced, or 0.
    pub fn synced(&self, file: &FileHeader) -> u64 {
        self.0.get(&file.name()).copied().unwrap_or(0)
    }

    /// Returns the files that a directory lacks, unless a later checkpoint has replaced them.
    pub fn missing(&self, files: &[Name], is_needed: impl Fn(Name) -> bool) -> Vec<Name> {
        // The owner of a later kind of checkpoint has a higher number.
        let newest = files.iter().filter(|name| name.0 == FileKind::Checkpoint).max();
        let is_missing = |name: &Name| match name.0 {
            FileKind::Checkpoint => newest < Some(name),
            _ => !files.contains(name) && is_needed(*name),
        };
        self.0.keys().copied().filter(is_missing).collect()
    }

    /// Fails if a directory with these files and this checkpoint lacks one.
    pub fn check(
        &self,
        folder: &Path,
        settings: &FileHeader,
        files: &[Name],
        checkpoint: &Checkpoint,
    ) -> Result<(), StorageError> {
        let header = |(kind, owner, number)| FileHeader { kind, owner, number, ..*settings };
        let missing = self.missing(files, |name| checkpoint.is_continued_by(&header(name)));
        missing.last().map_or(Ok(()), |name| Err(missing_file(folder, &header(*name))))
    }
}

/// Describes a file that a directory lacks.
pub(super) fn missing_file(folder: &Path, file: &FileHeader) -> StorageError {
    let what = "this file is missing: if files were moved away, put all of them back".to_owned();
    StorageError::Damaged { path: folder.join(file_name(file)), offset: 0, what }
}
