//! Limits a data directory whose file system is memory. Its files count for the memory of the host
//! and of the server's control group, so the kernel would end the server before the disk is full.

use std::io;
use std::path::Path;

use super::StorageError;

/// The types of tmpfs and of ramfs in `statfs(2)`.
const MEMORY_TYPES: [u32; 2] = [0x0102_1994, 0x8584_58f6];

/// Returns true if the files of a directory are only in memory.
pub fn is_memory(folder: &Path) -> bool {
    rustix::fs::statfs(folder).is_ok_and(|it| MEMORY_TYPES.contains(&(it.f_type as u32)))
}

/// Refuses to let a directory in memory grow to more than `bytes_max`.
pub(super) fn check_memory(folder: &Path, bytes: u64, bytes_max: u64) -> Result<(), StorageError> {
    if bytes <= bytes_max || !is_memory(folder) {
        return Ok(());
    }
    let why = format!(
        "this file system is memory, and {} MiB are left for it: \
            use a disk, or lower --memory",
        bytes_max >> 20
    );
    Err(StorageError::at(folder)(io::Error::new(io::ErrorKind::StorageFull, why)))
}
