//! Replaces damaged blocks of payloads by the bytes that another host has. All of this blocks.
//!
//! A block is written to its old place, and only if the bytes match its checksum. So the file
//! becomes what it was, including the checksums of its entries.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::{Archive, lock};
use crate::queue::cache::{Key, StoredRun};
use crate::storage::StorageError;
use crate::storage::extent::Extent;
use crate::storage::format::PARTITIONS_MAX;
use crate::storage::places::Places;
use crate::storage::upkeep::read_from_disk;

/// A block whose bytes on the disk do not match its checksum.
#[derive(Clone, Debug)]
pub struct DamagedBlock {
    /// The partition of its payloads, and their name.
    pub partition: u16,
    /// See `partition`.
    pub run: StoredRun,
    extent: Extent,
}

impl DamagedBlock {
    /// Returns true if these are its bytes.
    pub fn has(&self, bytes: &[u8]) -> bool {
        self.extent.verify(bytes).is_ok()
    }

    /// Writes and syncs its bytes. No other thread may write to the file meanwhile.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn mend(&self, mut bytes: &[u8]) -> Result<(), StorageError> {
        self.extent.verify(bytes)?;
        let path = &self.extent.file.stored.path;
        let written = File::options().write(true).open(path).and_then(|file| {
            for fragment in self.extent.fragments() {
                let own = bytes.split_off(..(fragment.end - fragment.start) as usize);
                file.write_all_at(own.expect("the length is verified"), fragment.start)?;
            }
            file.sync_data()
        });
        written.map_err(StorageError::at(path))
    }
}

impl Archive {
    /// Removes and returns a place that was [reported](Archive::report) as damaged while other
    /// hosts had copies. This does not block.
    pub fn next_unmended(&self) -> Option<(PathBuf, u64)> {
        lock(&self.unmended).pop_first()
    }

    /// Returns the damaged blocks of the extent at a place, or `None` if no payload is there.
    pub fn damaged_blocks(&self, path: &Path, offset: u64) -> Option<Vec<DamagedBlock>> {
        let find = |places: &Places| {
            let mut in_file = places.after(None).filter(|(_, it)| it.file.stored.path == path);
            let found = in_file.find(|(_, it)| it.fragments().any(|span| span.contains(&offset)));
            found.map(|(key, extent)| (key, extent.clone()))
        };
        let (partition, (key, extent)): (_, (Key, _)) =
            (0..PARTITIONS_MAX as u16).find_map(|at| {
                let recent = find(&self.index(at.into()).recent);
                Some((
                    at,
                    recent.or_else(|| self.frozen(at).0.iter().find_map(|level| find(level)))?,
                ))
            })?;
        let (file, direct, mut bytes) =
            (extent.file.open().ok()?, extent.file.open_direct(), Vec::new());
        let mut fill = |span: &mut [u8], at| read_from_disk(&file, direct.as_deref(), span, at);
        let damaged = extent.blocks().filter(|it| it.read_with(&mut fill, &mut bytes).is_err());
        let run = |block: &Extent| StoredRun { key, first: block.first, count: block.count };
        Some(damaged.map(|extent| DamagedBlock { partition, run: run(&extent), extent }).collect())
    }

    /// Returns payloads for another host, or `None` if some of them are missing or damaged here.
    pub fn payloads(&self, partition: u16, mut run: StoredRun) -> Option<Vec<u8>> {
        let (mut all, mut bytes) = (Vec::new(), Vec::new());
        while run.count > 0 {
            let blocks = self.find_blocks(partition.into(), run)?;
            let read = blocks.file.open().and_then(|file| blocks.read(&file, &mut bytes));
            read.inspect_err(|error| self.report(error)).ok()?;
            let count = run.count.min((blocks.end() - run.first) as u32);
            all.extend_from_slice(blocks.cut(&bytes, StoredRun { count, ..run }));
            (run.first, run.count) = (run.first + u64::from(count), run.count - count);
        }
        Some(all)
    }
}
