//! Abstracts of the entries since the last checkpoint: their changes without the payloads. With
//! them, the next checkpoint does not have to read the log files from the disk again.
//!
//! They are only a cache. If they outgrow their share of the memory, they are dropped.

use std::sync::Arc;

/// Bytes at which a chunk is complete.
const CHUNK_BYTES: usize = 64 << 10;
/// Bytes before each abstract: the index of its entry, and its length.
const HEADER_BYTES: usize = 12;

/// The abstracts of one partition.
#[derive(Clone, Debug, Default)]
pub struct Abstracts {
    /// All entries after this one have an abstract.
    after: u64,
    /// The complete chunks, each with its last entry.
    chunks: Vec<(u64, Arc<Vec<u8>>)>,
    recent: Vec<u8>,
    last: u64,
    /// The memory of the complete chunks.
    chunk_bytes: usize,
}

impl Abstracts {
    /// Begins after this entry.
    pub(super) fn after(entry: u64) -> Self {
        Self { after: entry, ..Self::default() }
    }

    /// Returns the bytes of memory in use.
    pub(super) fn bytes(&self) -> usize {
        self.chunk_bytes + self.recent.capacity()
    }

    /// Adds what `write` appends for an entry.
    pub(super) fn add<T>(&mut self, entry: u64, write: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        self.recent.extend_from_slice(&entry.to_le_bytes());
        self.recent.extend_from_slice(&[0; 4]);
        let (start, outcome) = (self.recent.len(), write(&mut self.recent));
        let length = (self.recent.len() - start) as u32;
        self.recent[start - 4..start].copy_from_slice(&length.to_le_bytes());
        self.last = entry;
        if self.recent.len() >= CHUNK_BYTES {
            self.end_chunk();
            // The partition is busy, and growing in steps would copy each abstract twice.
            self.recent.reserve(CHUNK_BYTES + CHUNK_BYTES / 4);
        }
        outcome
    }

    /// Returns a copy that shares the memory.
    pub(super) fn share(&mut self) -> Self {
        self.end_chunk();
        self.clone()
    }

    /// Frees the chunks that only have entries up to this one.
    pub(super) fn forget_up_to(&mut self, entry: u64) {
        let included = self.chunks.partition_point(|(last, _)| *last <= entry);
        self.chunk_bytes -= self.chunks.drain(..included).map(|it| it.1.len()).sum::<usize>();
        self.after = self.after.max(entry);
    }

    /// Returns true if all entries after this one have an abstract.
    pub fn continues(&self, entry: u64) -> bool {
        self.after <= entry
    }

    /// Returns the number of chunks of a shared copy.
    pub(super) fn chunks(&self) -> usize {
        debug_assert!(self.recent.is_empty());
        self.chunks.len()
    }

    /// Appends the abstracts that a chunk has of the entries after `included`, up to `last`.
    pub(super) fn read(&self, chunk: usize, included: u64, last: u64, out: &mut Vec<u8>) {
        let mut rest = &self.chunks[chunk].1[..];
        while let Some(header) = rest.split_off(..HEADER_BYTES) {
            let entry = u64::from_le_bytes(header[..8].try_into().expect("8 bytes"));
            let length = u32::from_le_bytes(header[8..].try_into().expect("4 bytes"));
            let changes = rest.split_off(..length as usize).expect("an abstract is whole");
            if included < entry && entry <= last {
                out.extend_from_slice(changes);
            }
        }
    }

    fn end_chunk(&mut self) {
        let mut chunk = std::mem::take(&mut self.recent);
        if !chunk.is_empty() {
            chunk.shrink_to_fit();
            self.chunk_bytes += chunk.len();
            self.chunks.push((self.last, Arc::new(chunk)));
        }
    }
}
