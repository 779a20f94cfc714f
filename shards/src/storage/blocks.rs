//! Buffers for reads and writes that bypass the page cache.
//!
//! The blocks of a buffer begin at its first aligned byte. Large buffers have huge pages: a virtual
//! disk has been 1.5 times as fast with them for writes, and 5 times for reads.
#![allow(clippy::ptr_arg, reason = "the capacity of a buffer decides its alignment")]

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

pub use crate::machine::pages::HUGE_BYTES;
use crate::machine::pages::prefer_huge;

/// The alignment of the offset, the length and the memory of such reads and writes.
pub const BLOCK_BYTES: usize = 4 << 10;
/// Longer reads and writes are worth huge pages.
pub const LONG_BYTES: usize = 256 << 10;

/// Returns a buffer that ends where its first block begins, and has room for so many bytes.
pub fn aligned(room: usize, uses_huge_pages: bool) -> Vec<u8> {
    let unit = if room > LONG_BYTES { HUGE_BYTES } else { BLOCK_BYTES };
    // Zeroed memory gets its pages when it is used, so those before the start cost nothing.
    let mut buffer = vec![0; room.next_multiple_of(unit) + unit];
    let start = start_of(&buffer);
    if is_huge(&buffer) && uses_huge_pages {
        prefer_huge(&mut buffer[start..]);
    }
    buffer.truncate(start);
    buffer
}

/// Returns true if a buffer is as large as those with huge pages.
pub fn is_huge(buffer: &Vec<u8>) -> bool {
    buffer.capacity() >= 2 * HUGE_BYTES
}

/// Returns where the first block of a buffer begins.
pub fn start_of(buffer: &Vec<u8>) -> usize {
    buffer.as_ptr().align_offset(if is_huge(buffer) { HUGE_BYTES } else { BLOCK_BYTES })
}

/// Fills `bytes` from any offset of a file that was opened for direct reads. This blocks.
pub(super) fn read_directly(direct: &File, bytes: &mut [u8], at: u64) -> io::Result<()> {
    let lead = (at % BLOCK_BYTES as u64) as usize;
    let length = (lead + bytes.len()).next_multiple_of(BLOCK_BYTES);
    let mut buffer = vec![0_u8; length + BLOCK_BYTES];
    let start = buffer.as_ptr().align_offset(BLOCK_BYTES);
    let blocks = &mut buffer[start..start + length];
    let count = direct.read_at(blocks, at - lead as u64)?;
    let wanted = blocks[..count].get(lead..lead + bytes.len());
    bytes.copy_from_slice(wanted.ok_or(io::ErrorKind::UnexpectedEof)?);
    Ok(())
}
