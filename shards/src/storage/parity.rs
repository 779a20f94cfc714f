//! The parity of files that do not change: the XOR of their rows of [`PARITY_BYTES`].
//!
//! Compared with the parity of a damaged file, it shows which bits have changed, but not in which
//! row. The checksum of the entry decides that. The parity takes the place of the checkpoint's copy
//! if that would be too large, and in a backup. After [`MAGIC`], it has for each file:
//! ```text
//!  | the file's header | covered bytes u64 | one row, or fewer bytes for a shorter file |
//! ```

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use super::entries::read_part;
use super::folder::CHECKPOINT_COPY;
use super::format::{FILE_HEADER_BYTES, FileHeader};
use super::private;
use crate::limits::PARITY_BYTES;

/// The first bytes, in which the file differs from a copy.
const MAGIC: [u8; 8] = *b"parity\n\0";

/// The parity of the first bytes of a file.
#[derive(Debug)]
pub(super) struct Parity {
    pub header: FileHeader,
    bytes: u64,
    row: Vec<u8>,
}

impl Parity {
    /// Reads so many bytes of a file. Missing ones count as zeros.
    pub fn of(file: &File, header: FileHeader, bytes: u64) -> io::Result<Self> {
        let (mut row, mut read) = (vec![0; row_bytes(bytes)], Vec::new());
        for at in (0..bytes.min(file.metadata()?.len())).step_by(PARITY_BYTES) {
            read_part(file, (at, row_bytes(bytes - at) as u64), &mut read)?;
            xor(&mut row, &read);
        }
        Ok(Self { header, bytes, row })
    }

    /// Stores the parities of a directory that has none. Returns the file, which is not synced.
    pub fn write(folder: &Path, all: &[Self]) -> io::Result<File> {
        let mut file = private::open_data(&folder.join(CHECKPOINT_COPY))?;
        file.write_all(&MAGIC)?;
        for Self { header, bytes, row } in all {
            file.write_all(&[&header.encode()[..], &bytes.to_le_bytes(), row].concat())?;
        }
        Ok(file)
    }

    /// Returns the parities of a directory, as far as they can be read. A damaged row does no harm,
    /// because it restores no valid entry.
    pub fn read(folder: &Path) -> Vec<Self> {
        let Ok(mut file) = File::open(folder.join(CHECKPOINT_COPY)) else { return Vec::new() };
        let mut magic = [0; MAGIC.len()];
        if file.read_exact(&mut magic).is_err() || magic != MAGIC {
            return Vec::new();
        }
        Vec::from_iter(std::iter::from_fn(|| {
            let (mut header, mut bytes) = ([0; FILE_HEADER_BYTES], [0; 8]);
            file.read_exact(&mut header).and_then(|()| file.read_exact(&mut bytes)).ok()?;
            let (header, bytes) = (FileHeader::decode(&header).ok()?, u64::from_le_bytes(bytes));
            let mut row = vec![0; row_bytes(bytes)];
            file.read_exact(&mut row).ok().map(|()| Self { header, bytes, row })
        }))
    }

    /// Returns a whole row with the bits that have changed in an odd number of the file's rows.
    pub fn changes_in(&self, file: &File) -> io::Result<Vec<u8>> {
        let mut row = Self::of(file, self.header, self.bytes)?.row;
        xor(&mut row, &self.row);
        row.resize(PARITY_BYTES, 0);
        Ok(row)
    }
}

fn row_bytes(bytes: u64) -> usize {
    bytes.min(PARITY_BYTES as u64) as usize
}

fn xor(row: &mut [u8], other: &[u8]) {
    row.iter_mut().zip(other).for_each(|(byte, other)| *byte ^= other);
}
