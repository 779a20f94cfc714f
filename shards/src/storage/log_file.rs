//! Creates a log file whose room is reserved.
//!
//! A file that checkpoints have replaced is used again. Its old entries are invalid in the new
//! file, since their checksums begin with another value. A backup that still reads the old entries
//! has locked the file, which is then deleted instead.

use super::StorageError;
use super::folder::{StoredFile, file_name, publish, unfinished};
use super::format::{FILE_HEADER_BYTES, FileHeader};
use super::paced::Paced;
use crate::machine::file_memory::reserve;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Bytes of zeros that are written at once to a new file. The kernel caches them as one unit. Later
/// writes to larger or smaller units are up to twice as slow.
const ZEROS_BYTES: usize = 64 << 10;
/// The least room for a first log file.
const FIRST_BYTES_MIN: u64 = 1 << 20;
/// Bytes that a disk writes in the time that a sync needs for the metadata of new blocks: 85 us at
/// 400 MB/s.
const METADATA_BYTES: u64 = 32 << 10;

/// How the room of a new log file is reserved.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Fill {
    /// It is filled with zeros. Later writes change no metadata, so the sync of a short one takes
    /// about half of the time. But the disk writes each byte twice.
    #[default]
    Zeros,
    /// Its blocks are only allocated.
    Allocated,
}

impl Fill {
    /// Returns the faster way for a file that gets its bytes with so many syncs.
    pub fn for_writes(bytes: u64, syncs: u64) -> Self {
        if syncs * METADATA_BYTES < bytes { Self::Allocated } else { Self::Zeros }
    }
}

/// A log file that is ready for its first entry.
#[derive(Clone, Debug)]
pub struct Prepared {
    /// The open file.
    pub file: Arc<File>,
    /// Its name, header and length.
    pub stored: StoredFile,
    /// The value with which the checksums of its entries begin.
    pub seed: u32,
}

impl Prepared {
    /// Where the first entry goes.
    pub const START: u64 = FILE_HEADER_BYTES as u64;

    /// Creates a log file of so many bytes, or uses a `spare` one of this length again.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn create(
        folder: &Path,
        header: FileHeader,
        (bytes, fill): (u64, Fill),
        spare: Option<PathBuf>,
    ) -> Result<Self, StorageError> {
        let name = file_name(&header);
        let new = folder.join(unfinished(&name));
        let reused = spare.map(|spare| begin_again(&spare, &new, &header)).transpose();
        let created = reused.and_then(|file| match file.flatten() {
            Some(file) => Ok(file),
            None => create_new(&new, &header, bytes, fill),
        });
        let created = created.inspect_err(|_| {
            // What is left of it would take the room that is missing.
            let _ = fs::remove_file(&new);
        });
        let file = Arc::new(created.map_err(StorageError::at(&new))?);
        publish(folder, &name)?;
        let stored = StoredFile { path: folder.join(name), header, bytes };
        Ok(Self { file, stored, seed: header.seed() })
    }
}

/// Creates the first log file of a run with `create`. If the disk is almost full, a smaller one has
/// to do, so that consumers can free room.
///
/// # Errors
/// See [`StorageError`].
pub fn as_large_as_fits(
    mut bytes: u64,
    mut create: impl FnMut(u64) -> Result<Prepared, StorageError>,
) -> Result<Prepared, StorageError> {
    loop {
        match create(bytes) {
            Err(error) if error.is_full() && bytes / 2 >= FIRST_BYTES_MIN => bytes /= 2,
            outcome => return outcome,
        }
    }
}

/// Gives a file that was used before another name and header. Returns `None` and deletes the file
/// if a backup still reads it.
fn begin_again(spare: &Path, new: &Path, header: &FileHeader) -> io::Result<Option<File>> {
    let file = OpenOptions::new().read(true).write(true).open(spare)?;
    if file.try_lock().is_err() {
        return fs::remove_file(spare).map(|()| None);
    }
    fs::rename(spare, new)?;
    file.write_all_at(&header.encode(), 0)?;
    file.sync_all()?;
    file.unlock()?;
    Ok(Some(file))
}

fn create_new(path: &Path, header: &FileHeader, bytes: u64, fill: Fill) -> io::Result<File> {
    let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
    let mut writer = Paced::new(file.try_clone()?);
    writer.write_all(&header.encode())?;
    match fill {
        Fill::Allocated => reserve(&file, bytes)?,
        Fill::Zeros => {
            let (zeros, mut left) = ([0; ZEROS_BYTES], bytes as usize - FILE_HEADER_BYTES);
            while left > 0 {
                // The pieces begin at multiples of their length, as the units of the cache do.
                let some = (left - 1) % ZEROS_BYTES + 1;
                writer.write_all(&zeros[..some])?;
                left -= some;
            }
        }
    }
    writer.finish()?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::folder::Folder;
    use crate::storage::format::FileKind;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn only_long_writes_do_without_zeros() {
        assert_eq!(Fill::for_writes(64 << 20, 1_000), Fill::Allocated);
        assert_eq!(Fill::for_writes(64 << 20, 0), Fill::Allocated);
        assert_eq!(Fill::for_writes(64 << 20, 3_000), Fill::Zeros);
    }

    #[test]
    fn each_new_file_has_its_room_and_nothing_after_its_header() {
        let path = tempfile::tempdir().expect("a temporary folder");
        let folder = Folder::open(path.path(), 1, (0, [1, 2])).expect("an empty folder");
        let bytes = 2 * crate::limits::SYNC_STEP_BYTES as u64 + 1_000;
        for (number, fill) in [(1, Fill::Zeros), (2, Fill::Allocated)] {
            let header = folder.header(FileKind::Log, 0, number);
            let log = Prepared::create(folder.path(), header, (bytes, fill), None).expect("room");
            let content = fs::read(&log.stored.path).expect("it has its name");
            let (start, rest) = content.split_at(FILE_HEADER_BYTES);
            assert_eq!((start, content.len() as u64), (&header.encode()[..], bytes), "{fill:?}");
            assert!(rest.iter().all(|byte| *byte == 0), "{fill:?}");
            assert!(512 * log.file.metadata().expect("it is open").blocks() >= bytes, "{fill:?}");
        }
    }
}
