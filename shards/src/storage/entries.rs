//! Reads the entries of a file one after the other, with little memory.

use super::StorageError;
use super::format::{ENTRY_HEADER_BYTES, EntryHeader, FILE_HEADER_BYTES, StoredFile, first_entry};
use ringway_protocol::Rejection;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};

/// Bytes that are read at once: some parts of a checkpoint.
const READ_BYTES: u64 = 1 << 20;

/// Reads entries up to the first place that has no valid one.
pub struct Entries<'a> {
    file: &'a File,
    seed: u32,
    /// Where the next entry begins in the file.
    pub at: u64,
    /// Bytes of the file, of which so many belong to earlier entries.
    bytes: Vec<u8>,
    used: usize,
    /// Why the next entry could not be read.
    pub error: Option<io::Error>,
}

impl<'a> Entries<'a> {
    /// Reads the entries of a file with this seed from offset `at` on.
    pub fn new(file: &'a File, seed: u32, at: u64) -> Self {
        Self { file, seed, at, bytes: Vec::new(), used: 0, error: None }
    }

    /// Returns the next entry: its offset, its header and its changes.
    pub fn next_entry(&mut self) -> Option<(u64, EntryHeader, &[u8])> {
        let mut header = self.header();
        if header.is_none() {
            // It may be longer than what was read, or it was written since then.
            self.error = self.fill().err();
            header = self.header();
        }
        let (header, at) = (header?, self.at);
        let start = self.used + ENTRY_HEADER_BYTES;
        self.used += header.bytes();
        self.at += header.bytes() as u64;
        Some((at, header, &self.bytes[start..start + header.length as usize]))
    }

    /// Calls `visit` with the offset and the header of each entry up to the end of the last
    /// complete turn. Returns this end.
    pub fn complete_turns(&mut self, visit: impl FnMut(u64, EntryHeader)) -> u64 {
        let start = self.at;
        let next = || self.next_entry().map(|(at, header, _)| (at, header));
        complete_turns(start, next, visit)
    }

    /// Returns the header of the next entry if the whole entry was read and is valid.
    fn header(&self) -> Option<EntryHeader> {
        let rest = self.bytes.get(self.used..)?;
        first_entry(rest, self.seed).map(|(header, _)| header)
    }

    /// Reads the next entry again, and some bytes after it.
    fn fill(&mut self) -> io::Result<()> {
        self.used = 0;
        read_part(self.file, (self.at, READ_BYTES), &mut self.bytes)?;
        let Some((_, length)) = self.bytes.first_chunk::<8>().map(|it| it.split_at(4)) else {
            return Ok(());
        };
        let length = u32::from_le_bytes(length.try_into().expect("4 bytes"));
        let bytes = ENTRY_HEADER_BYTES as u64 + u64::from(length);
        if bytes > READ_BYTES {
            read_part(self.file, (self.at, bytes), &mut self.bytes)?;
        }
        Ok(())
    }
}

/// Calls `visit` with the offset and the header of each entry that `next` returns, up to the end of
/// the last complete turn. Returns this end, or `start` if no turn is complete.
pub fn complete_turns(
    start: u64,
    mut next: impl FnMut() -> Option<(u64, EntryHeader)>,
    mut visit: impl FnMut(u64, EntryHeader),
) -> u64 {
    let (mut end, mut turn) = (start, Vec::new());
    while let Some((at, header)) = next() {
        turn.push((at, header));
        if header.more == 0 {
            turn.drain(..).for_each(|(at, header)| visit(at, header));
            end = at + header.bytes() as u64;
        }
    }
    end
}

/// The entries of a partition, without those that later ones have replaced.
#[derive(Debug)]
pub struct Current<T> {
    /// In the order of their indices.
    pub entries: Vec<(EntryHeader, T)>,
    /// The highest index that an entry has called durable.
    pub durable: u64,
}

impl<T> Current<T> {
    /// Continues after entries that are durable up to this index.
    pub fn new(durable: u64) -> Self {
        Self { entries: Vec::new(), durable }
    }

    /// Adds the next entry of the log, with its place. It replaces the one with the same index and
    /// all after it, but never those that are durable.
    pub fn add(&mut self, header: EntryHeader, place: T) {
        if header.index <= self.durable {
            return;
        }
        while self.entries.pop_if(|(last, _)| last.index >= header.index).is_some() {}
        // After a gap, the entry may be at the wrong place, so it proves nothing.
        if self.entries.last().is_none_or(|(last, _)| last.index + 1 == header.index) {
            self.durable = self.durable.max(header.durable);
        }
        self.entries.push((header, place));
    }
}

/// Replaces `read` by so many bytes of a file, or less if it ends before.
pub fn read_part(mut file: &File, (at, bytes): (u64, u64), read: &mut Vec<u8>) -> io::Result<()> {
    read.clear();
    file.seek(SeekFrom::Start(at))?;
    file.take(bytes).read_to_end(read).map(drop)
}

/// Passes on the changes of a checkpoint.
///
/// # Errors
/// See [`StorageError`].
pub fn read_checkpoint(
    file: &File,
    stored: &StoredFile,
    mut apply: impl FnMut(EntryHeader, &[u8]) -> Result<(), Rejection>,
) -> Result<(), StorageError> {
    let damaged = |offset, what: String| {
        Err(StorageError::Damaged { path: stored.path.clone(), offset, what })
    };
    let mut entries = Entries::new(file, stored.header.seed(), FILE_HEADER_BYTES as u64);
    let mut part = 0;
    while let Some((at, header, changes)) = entries.next_entry() {
        part += 1;
        if header.index != part {
            return damaged(at, format!("part {part} of the checkpoint is missing"));
        }
        if !changes.is_empty() {
            apply(header, changes).map_err(|why| StorageError::unfit(&stored.path, at, why))?;
        } else if entries.at == stored.bytes {
            return Ok(());
        } else {
            return damaged(entries.at, "there are bytes after the end".to_owned());
        }
    }
    match entries.error {
        Some(error) => Err(StorageError::at(&stored.path)(error)),
        None => damaged(entries.at, "an entry of the checkpoint is not valid".to_owned()),
    }
}
