//! How much room a data directory has, and the sizes that follow from it.

use std::io;
use std::path::Path;

use super::StorageError;
use super::files::FileSizes;
use crate::limits::{
    FREE_BYTES_MIN, LOG_BEHIND_BYTES_MAX, LOG_START_BYTES, SHARD_DISK_BYTES, SHARD_DISK_BYTES_MIN,
};
use crate::machine::spilling::MEMORY_TYPES;

/// The type of ext2, ext3 and ext4 in `statfs(2)`.
const EXT_TYPE: u32 = 0xef53;
/// A directory has room for half as many whole log files at least.
const WHOLE_FILES: u64 = 48;
/// Bytes of a whole log file on the smallest disks.
const WHOLE_BYTES_MIN: u64 = 4 * LOG_START_BYTES;
/// The changes that wait for the disk may have this fraction of the memory budget. Their buffers
/// take up to four times as much, and a shortage of memory refuses puts for a whole second.
const BEHIND_DIVISOR: u64 = 16;

/// Returns true if the files of a directory are only in memory. They count for the memory of the
/// host and of the control group, so the kernel would end the server before the disk is full.
pub fn is_memory(folder: &Path) -> bool {
    rustix::fs::statfs(folder).is_ok_and(|it| MEMORY_TYPES.contains(&(it.f_type as u32)))
}

/// Returns true if a directory is on ext4, or on an earlier version of it.
pub(super) fn is_ext(folder: &Path) -> bool {
    rustix::fs::statfs(folder).is_ok_and(|it| it.f_type as u32 == EXT_TYPE)
}

/// Returns how many shards work well on the volume of a data directory, which need not exist yet:
/// at least 1. The number depends on the size of the volume, and not on how full it is.
pub fn shards_that_fit(path: &Path) -> usize {
    shards_within(Room::of_volume(path).bytes)
}

fn shards_within(volume_bytes: u64) -> usize {
    usize::try_from(volume_bytes / SHARD_DISK_BYTES).unwrap_or(usize::MAX).max(1)
}

/// Refuses so many shards that their log files would leave no room for messages.
pub fn check_shards(path: &Path, shards: usize) -> Result<(), StorageError> {
    let bytes = Room::of_volume(path).bytes;
    if can_work(bytes, shards) {
        return Ok(());
    }
    let (mib, fewer) = (bytes >> 20, shards_within(bytes));
    let why = if can_work(bytes, fewer) {
        format!(
            "a volume of {mib} MiB is too small for {shards} shards: use --shards {fewer}, or a \
             larger volume"
        )
    } else {
        let least = (FREE_BYTES_MIN + SHARD_DISK_BYTES_MIN).div_ceil(1 << 20);
        format!("a volume of {mib} MiB has no room for messages: use one of {least} MiB or more")
    };
    Err(StorageError::at(path)(io::Error::new(io::ErrorKind::StorageFull, why)))
}

fn can_work(volume_bytes: u64, shards: usize) -> bool {
    FREE_BYTES_MIN + shards as u64 * SHARD_DISK_BYTES_MIN <= volume_bytes
}

/// The bytes that a volume or a directory can have, and how many of them are free.
#[derive(Clone, Copy, Debug)]
pub(super) struct Room {
    pub bytes: u64,
    pub free_bytes: u64,
}

impl Room {
    /// For file systems that report no size.
    pub const UNLIMITED: Self = Self { bytes: 1 << 60, free_bytes: 1 << 60 };

    pub fn of_volume(path: &Path) -> Self {
        let path = std::path::absolute(path).unwrap_or_default();
        let found = path.ancestors().find_map(|it| rustix::fs::statvfs(it).ok());
        found.filter(|it| it.f_blocks > 0).map_or(Self::UNLIMITED, |it| {
            let bytes = |blocks: u64| blocks.saturating_mul(it.f_frsize).min(Self::UNLIMITED.bytes);
            Self { bytes: bytes(it.f_blocks), free_bytes: bytes(it.f_bavail) }
        })
    }

    /// Measures the room of a directory that has `used_bytes`, and may have `bytes_max`.
    pub fn of_folder(path: &Path, used_bytes: u64, bytes_max: u64) -> Self {
        let free_bytes = Self::of_volume(path).free_bytes.min(bytes_max.saturating_sub(used_bytes));
        Self { bytes: used_bytes + free_bytes, free_bytes }
    }

    /// Lowers the sizes to fit. They are powers of two, so that they seldom change.
    pub fn fit(self, sizes: FileSizes) -> FileSizes {
        let whole = (self.bytes / WHOLE_FILES).next_power_of_two().max(WHOLE_BYTES_MIN);
        FileSizes {
            log_bytes: sizes.log_bytes.min(whole),
            checkpoint_bytes: sizes.checkpoint_bytes.min(4 * whole),
        }
    }

    /// Returns the free bytes below which puts are refused. They are for the puts that have been
    /// accepted until then. A cluster takes longer to tell its shards.
    pub fn margin_bytes(self, is_cluster: bool) -> u64 {
        let share = self.bytes / if is_cluster { 4 } else { 16 };
        share.clamp(FREE_BYTES_MIN, LOG_BEHIND_BYTES_MAX as u64)
    }

    /// Returns how many bytes the entries in the current files of all logs may have. No checkpoint
    /// can free them.
    pub fn current_bytes_max(self) -> u64 {
        self.bytes / 16
    }

    /// Returns how many bytes each of so many busy logs may reserve after its entries.
    pub fn ahead_bytes_max(self, logs: usize) -> u64 {
        self.free_bytes / 8 / logs.max(1) as u64
    }

    /// Returns how many bytes may wait to be written in each of so many busy logs, in a process
    /// with this memory budget.
    pub fn behind_bytes_max(self, logs: usize, budget_bytes: u64) -> usize {
        let all = (self.free_bytes / 2).min(budget_bytes / BEHIND_DIVISOR);
        let share = all / logs.max(1) as u64;
        share.clamp(LOG_START_BYTES, LOG_BEHIND_BYTES_MAX as u64) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_shards_fit_the_volume() {
        // KiB of the volume, of a log file and until a checkpoint; the shards for 1, 12, 64 and 192
        // CPUs; the most shards that a start accepts.
        for (volume, log, checkpoint, shards, most) in [
            (5 << 10, 256, 1 << 10, [1, 1, 1, 1], 2),
            (16 << 10, 512, 2 << 10, [1, 4, 4, 4], 24),
            (64 << 10, 2 << 10, 8 << 10, [1, 12, 16, 16], 120),
            (1 << 20, 32 << 10, 128 << 10, [1, 12, 64, 192], 256),
            (2 << 20, 64 << 10, 256 << 10, [1, 12, 64, 192], 256),
            (1 << 50, 64 << 10, 256 << 10, [1, 12, 64, 192], 256),
        ] {
            let room = Room { bytes: volume << 10, free_bytes: volume << 10 };
            let sizes = room.fit(FileSizes::default());
            assert_eq!((sizes.log_bytes >> 10, sizes.checkpoint_bytes >> 10), (log, checkpoint));
            assert_eq!([1, 12, 64, 192].map(|it| shards_within(room.bytes).min(it)), shards);
            assert_eq!((1..=256).rfind(|it| can_work(room.bytes, *it)), Some(most));
            for shards in shards {
                let each = 2 * LOG_START_BYTES + room.ahead_bytes_max(shards);
                assert!(shards as u64 * each <= room.bytes / 4, "{volume}, {shards}");
            }
        }
    }

    #[test]
    fn changes_that_wait_fit_the_disk_and_the_memory() {
        // MiB that are free and of the budget, busy logs, and the MiB for each.
        for (free, budget, logs, behind) in
            [(9_000, 16_000, 12, 64), (96, 16_000, 12, 4), (9_000, 64, 1, 4), (9_000, 384, 12, 2)]
        {
            let room = Room { bytes: free << 20, free_bytes: free << 20 };
            assert_eq!(room.behind_bytes_max(logs, budget << 20), behind << 20);
        }
    }

    #[test]
    fn a_missing_directory_has_the_volume_of_its_parent() {
        let volume_bytes = |path| Room::of_volume(Path::new(path)).bytes >> 34;
        assert_eq!(volume_bytes("not/there"), volume_bytes("."));
    }
}
