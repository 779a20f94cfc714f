//! The descriptors and buffers that the loads of a shard use again. They are freed soon after the
//! last load, since an open file keeps its room on the disk after it was deleted.

use std::fs::File;
use std::sync::Arc;

use rustix::process::{Resource, getrlimit};

use crate::limits::{LARGE_LOADS_MAX, LOADS_MAX};
use crate::storage::archive::Archive;
use crate::storage::blocks::{HUGE_BYTES, aligned, is_huge};

/// Nanoseconds between two checks for files that were not read meanwhile.
const OPEN_NS: u64 = 100_000_000;
/// Nanoseconds without a load after which the buffers are freed.
const KEPT_NS: u64 = 1_000_000_000;
/// The files that a shard keeps open, at least and at most. Scattered messages are in many files.
const OPEN_FILES: (u64, u64) = (2, 64);
/// All shards together keep at most this fraction of the descriptors of the process.
const DESCRIPTORS_DIVISOR: u64 = 32;
/// Buffers with a huge page: one for each large load that reads ahead.
const HUGE_BUFFERS: usize = LARGE_LOADS_MAX / 2;
/// Bytes of the other buffers that are kept, and their number.
const SPARE_BYTES_MAX: usize = 4 << 20;
const SPARE_MAX: usize = 8 * LOADS_MAX;

#[derive(Debug, Default)]
pub(super) struct Supplies {
    /// Each with whether it was read since the last check.
    open: Vec<(Arc<File>, bool)>,
    open_max: usize,
    spare: Vec<Vec<u8>>,
    spare_bytes: usize,
    huge: Vec<Vec<u8>>,
    /// How many more buffers with a huge page may be created.
    huge_left: usize,
    /// The time of the next check, and of the last load.
    check_ns: Option<u64>,
    used_ns: u64,
    /// The fragments of one extent.
    pub joined: Vec<u8>,
}

impl Supplies {
    pub fn new(archive: &Archive) -> Self {
        let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let share = descriptors / DESCRIPTORS_DIVISOR / archive.shards() as u64;
        let huge_left = if archive.uses_huge_pages() { HUGE_BUFFERS } else { 0 };
        let open_max = share.clamp(OPEN_FILES.0, OPEN_FILES.1) as usize;
        Self { open_max, huge_left, ..Self::default() }
    }

    /// Returns true if a load has begun in the last second.
    pub fn are_in_use(&self) -> bool {
        self.check_ns.is_some()
    }

    /// Returns when [`Supplies::tend`] has something to do.
    pub fn next_deadline(&self) -> Option<u64> {
        self.check_ns
    }

    pub fn note_load(&mut self, now_ns: u64) {
        self.used_ns = now_ns;
        self.check_ns.get_or_insert(now_ns + OPEN_NS);
    }

    /// Frees what was not used for a while.
    pub fn tend(&mut self, now_ns: u64) {
        if self.check_ns.take_if(|check_ns| *check_ns <= now_ns).is_none() {
            return;
        }
        self.open.retain_mut(|(_, was_read)| std::mem::take(was_read));
        if now_ns < self.used_ns + KEPT_NS || !self.open.is_empty() {
            self.check_ns = Some(now_ns + OPEN_NS);
        } else {
            self.huge_left += std::mem::take(&mut self.huge).len();
            (self.spare, self.spare_bytes, self.joined) = Default::default();
        }
    }

    /// Keeps a file open for the next reads.
    pub fn keep_open(&mut self, file: Arc<File>) {
        if let Some((_, was_read)) = self.open.iter_mut().find(|it| Arc::ptr_eq(&it.0, &file)) {
            return *was_read = true;
        }
        if self.open.len() == self.open_max {
            self.open.remove(0);
        }
        self.open.push((file, true));
    }

    /// Returns a buffer with a huge page, if one is left.
    pub fn huge_buffer(&mut self) -> Option<Vec<u8>> {
        self.huge.pop().or_else(|| {
            self.huge_left = self.huge_left.checked_sub(1)?;
            Some(aligned(HUGE_BYTES, true))
        })
    }

    /// Returns a buffer with at least so many bytes.
    pub fn buffer(&mut self, bytes: usize) -> Vec<u8> {
        let spare = self.spare.pop().inspect(|spare| self.spare_bytes -= spare.len());
        let fits = |spare: &Vec<u8>| (bytes..=4 * bytes.max(4 << 10)).contains(&spare.len());
        spare.filter(fits).unwrap_or_else(|| vec![0; bytes.next_multiple_of(4 << 10)])
    }

    /// Takes a buffer back.
    pub fn reuse(&mut self, buffer: Vec<u8>) {
        if is_huge(&buffer) && self.huge.len() < HUGE_BUFFERS {
            self.huge.push(buffer);
        } else if self.spare_bytes + buffer.len() <= SPARE_BYTES_MAX && self.spare.len() < SPARE_MAX
        {
            self.spare_bytes += buffer.len();
            self.spare.push(buffer);
        }
    }
}
