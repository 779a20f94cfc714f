//! Reads the entries of a file one after the other, with little memory.

use super::format::{ENTRY_HEADER_BYTES, EntryHeader, first_entry};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// The number of bytes that are read at once. This is enough for several parts of a checkpoint.
const READ_BYTES: u64 = 1 << 20;

/// Reads the entries of a file up to the first invalid one.
pub struct Entries<'a> {
    file: &'a File,
    seed: u32,
    /// Where the next entry begins in the file.
    pub at: u64,
    /// A buffer with bytes of the file. Its first `used` bytes belong to entries that were returned
    /// already.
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
            // The entry may be longer than the buffered bytes, or it was written after they were
            // read.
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
        if bytes > READ_BYTES && self.at + bytes <= self.file.metadata()?.len() {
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

/// Replaces the content of `read` with `bytes` bytes of a file from the offset `at`, or fewer if
/// the file ends earlier.
pub fn read_part(file: &File, (at, bytes): (u64, u64), read: &mut Vec<u8>) -> io::Result<()> {
    let left = file.metadata().inspect_err(|_| read.clear())?.len().saturating_sub(at);
    read.resize(bytes.min(left) as usize, 0);
    // Other threads use the same open file, so its position must not matter.
    let mut done = 0;
    while done < read.len() {
        match file.read_at(&mut read[done..], at + done as u64) {
            Ok(0) => read.truncate(done),
            Ok(more) => done += more,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => {
                read.clear();
                return Err(error);
            }
        }
    }
    Ok(())
}
