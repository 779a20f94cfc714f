//! Turns entries into the writes of a log file, on one host and in a cluster.
//!
//! A write consists of whole blocks: it repeats the end of the write before it, and ends with
//! zeros. So it can bypass the page cache, which saves a copy and the allocation of pages. A write
//! through the page cache never has to read a block first.

use std::ops::Range;

use super::blocks::{BLOCK_BYTES, HUGE_BYTES, LONG_BYTES, aligned, is_huge, start_of};
use super::files::Prepared;
use super::format::seal_entries;

/// Maximum capacity in bytes of a buffer that is reused.
const KEPT_BYTES_MAX: usize = 5 * HUGE_BYTES;
/// The same while memory is short.
const SMALL_BYTES: usize = 8 * BLOCK_BYTES;

/// Gathers the entries of the next write.
#[derive(Debug, Default)]
pub struct Appender {
    bytes: Vec<u8>,
    /// Where in `bytes` the first block and the first entry begin.
    start: usize,
    first: usize,
    /// The offset of the first entry in its file.
    at: u64,
    /// The bytes of the entries that [`Appender::seal_early`] has completed.
    early: usize,
    /// The buffers of earlier writes.
    spare: Vec<Vec<u8>>,
    uses_huge_pages: bool,
}

/// The parts of a write's buffer.
#[derive(Clone, Debug, Default)]
pub struct Sealed {
    /// The bytes that are written, up to the end of the buffer, and their offset in the file.
    pub blocks: Range<usize>,
    /// See `blocks`.
    pub offset: u64,
    /// The new entries, and their offset in the file.
    pub entries: Range<usize>,
    /// See `entries`.
    pub at: u64,
}

impl Sealed {
    /// Returns true unless the file ends within the last block.
    pub fn is_aligned(&self) -> bool {
        self.blocks.len().is_multiple_of(BLOCK_BYTES)
    }
}

impl Appender {
    /// Creates an appender that has no file yet.
    pub fn new(uses_huge_pages: bool) -> Self {
        Self { uses_huge_pages, ..Self::default() }
    }

    /// Returns the buffer to which entries are appended.
    #[inline]
    pub fn out(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Returns the bytes of the gathered entries.
    #[inline]
    pub fn gathered(&self) -> usize {
        self.bytes.len() - self.first
    }

    /// Returns their offset in the file.
    pub fn at(&self) -> u64 {
        self.at
    }

    /// Makes the gathered entries the first ones of this run in a file.
    pub fn begin_file(&mut self, file: &Prepared) {
        let header = file.data.stored.header.encode();
        let before = file.data.resumed().map_or(&header[..], |it| &it.block);
        self.bytes.splice(self.start..self.first, before.iter().copied());
        (self.first, self.at, self.early) = (self.start + before.len(), file.data.start(), 0);
    }

    /// Completes the entries so far, expecting that all before them will be durable when they are
    /// written. They are in the processor's cache now, and the disk need not wait for this later.
    pub fn seal_early(&mut self, file: &Prepared) {
        seal_entries(&mut self.bytes[self.first + self.early..], file.seed, self.at);
        self.early = self.gathered();
    }

    /// Completes the gathered entries for their file, of which `synced` bytes are durable. Returns
    /// the buffer of the write, which [`Appender::reuse`] takes back.
    pub fn seal(&mut self, file: &Prepared, synced: u64) -> (Vec<u8>, Sealed) {
        let early = if synced == self.at { self.early } else { 0 };
        seal_entries(&mut self.bytes[self.first + early..], file.seed, synced);
        let (at, end, before) =
            (self.at, self.at + self.gathered() as u64, self.first - self.start);
        let padded = end.next_multiple_of(BLOCK_BYTES as u64).min(end.max(file.data.whole_bytes()));
        let (mut bytes, mut start) = (std::mem::take(&mut self.bytes), self.start);
        let used = bytes.len() - start;
        bytes.resize(bytes.len() + (padded - end) as usize, 0);
        let length = bytes.len() - start;
        if start != start_of(&bytes) || length > LONG_BYTES && !is_huge(&bytes) {
            let mut moved = aligned(length + length / 2, self.uses_huge_pages);
            moved.extend_from_slice(&bytes[start..]);
            (start, bytes) = (start_of(&moved), moved);
        }
        self.bytes = self.spare.pop().unwrap_or_else(|| aligned(length.min(LONG_BYTES), false));
        (self.start, self.at, self.early) = (start_of(&self.bytes), end, 0);
        self.bytes.truncate(self.start);
        self.bytes.extend_from_slice(&bytes[start..][used - used % BLOCK_BYTES..used]);
        self.first = self.bytes.len();
        let (blocks, entries) = (start..bytes.len(), start + before..start + used);
        (bytes, Sealed { blocks, offset: at - before as u64, entries, at })
    }

    /// Frees the large buffers that have no entries, because memory is short.
    pub fn release_memory(&mut self) {
        let is_large = |buffer: &Vec<u8>| buffer.capacity() > SMALL_BYTES;
        self.spare.retain(|buffer| !is_large(buffer));
        if is_large(&self.bytes) && self.gathered() == 0 {
            let mut small = aligned(BLOCK_BYTES, false);
            let start = small.len();
            small.extend_from_slice(&self.bytes[self.start..]);
            (self.start, self.first, self.bytes) = (start, small.len(), small);
        }
    }

    /// Keeps the buffer of a write for later entries, unless it is too large.
    pub fn reuse(&mut self, bytes: Vec<u8>) {
        if bytes.capacity() <= KEPT_BYTES_MAX {
            self.spare.push(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::storage::entries::Entries;
    use crate::storage::files::Fill;
    use crate::storage::folder::{Folder, read_header};
    use crate::storage::format::{EntryHeader, FileKind, begin_entry, end_entry};

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]
        #[test]
        fn whole_blocks_leave_all_entries_in_the_file(
            lengths in vec(prop_oneof![9 => 0..9_000_usize, 1 => 0..3_000_000_usize], 1..20),
            file_bytes in 64..50_000_u64,
        ) {
            let path = tempfile::tempdir()?;
            let folder = Folder::open(path.path(), 1, 0, [1, 2])?;
            let header = folder.header(FileKind::Log, 0, 1);
            let log = Prepared::create(path.path(), header, file_bytes, Fill::Zeros, None)?;
            let mut appender = Appender::new(true);
            appender.begin_file(&log);
            for (index, length) in (1..).zip(&lengths) {
                let out = appender.out();
                let start = begin_entry(out);
                out.resize(out.len() + length, index as u8);
                end_entry(out, start, EntryHeader { index, ..EntryHeader::default() });
                if length % 3 > 0 {
                    appender.seal_early(&log);
                }
                let (bytes, sealed) = appender.seal(&log, appender.at() * (index % 2));
                let blocks = &bytes[sealed.blocks.clone()];
                prop_assert_eq!(blocks.as_ptr().addr() % BLOCK_BYTES, 0);
                let direct = log.direct.as_ref().filter(|_| sealed.is_aligned());
                direct.unwrap_or(&log.file).write_all_at(blocks, sealed.offset)?;
                appender.reuse(bytes);
                if length % 4 == 0 {
                    appender.release_memory();
                }
            }
            prop_assert_eq!(read_header(&log.data.stored.path)?, header);
            prop_assert_eq!(log.file.metadata()?.len(), file_bytes.max(appender.at()));
            let mut entries = Entries::new(&log.file, log.seed, Prepared::START);
            for (index, length) in (1..).zip(lengths) {
                prop_assert!(entries.next_entry().is_some_and(|it| it.2 == vec![index; length]));
            }
            prop_assert!(entries.next_entry().is_none());
        }
    }
}
