//! Restores the bytes of one damaged entry or file header, without I/O.

use std::ops::Range;

use super::syndrome::{Flip, SECTOR_BYTES, Trust, choose, flips};
use crate::limits::PARITY_BYTES;
use crate::queue::Salvage;
use crate::storage::checksum::{crc32c, crc32c_append};
use crate::storage::format::{
    ALIGNMENT, ENTRY_HEADER_BYTES, EntryHeader, FILE_HEADER_BYTES, FileHeader, PARTITIONS_MAX,
    first_entry,
};
use crate::storage::replicated::{CHANGES, sections};

/// Bytes of a checksum. An entry begins with it, and a file header ends with it.
pub(super) const CHECKSUM_BYTES: usize = 4;
/// Where an entry has its length.
const LENGTH: Range<usize> = 4..8;
/// Maximum number of damaged places in a parity that are tried. Each costs checksums of the entry.
const BURSTS_MAX: usize = 32;

/// An entry that is not valid.
#[derive(Clone, Copy, Debug)]
pub(super) struct Damaged<'a> {
    /// The bytes from its start to the next valid entry.
    pub bytes: &'a [u8],
    /// Its offset, and the seed of its file.
    pub offset: u64,
    pub seed: u32,
}

impl Damaged<'_> {
    /// Restores it with the bits in which its file differs from the parity.
    pub fn by_parity(self, changes: &[u8]) -> Option<Vec<u8>> {
        let length = length_of(self.bytes)?.min(self.bytes.len());
        let rows = self.offset as usize / PARITY_BYTES..=self.end(length) / PARITY_BYTES + 1;
        bursts(changes).into_iter().find_map(|burst| {
            rows.clone().find_map(|row| {
                // The burst may begin in the row before the entry.
                let place = |at: usize| (row * PARITY_BYTES + at).saturating_sub(PARITY_BYTES);
                let undo = |length: usize| {
                    let mut entry = self.bytes.get(..length)?.to_vec();
                    let start = self.offset as usize;
                    for at in place(burst.start).max(start)..place(burst.end).min(start + length) {
                        entry[at - start] ^= changes[at % PARITY_BYTES];
                    }
                    Some(entry)
                };
                undo(length_of(&undo(ENTRY_HEADER_BYTES)?)?).filter(|it| self.is_valid(it))
            })
        })
    }

    /// Restores its length, if it ends at the next valid entry or one bit has changed.
    pub fn by_length(self) -> Option<Vec<u8>> {
        let stored = length_of(self.bytes)? - ENTRY_HEADER_BYTES;
        let room = self.bytes.len() - ENTRY_HEADER_BYTES;
        let flipped = (0..u32::BITS).map(|bit| stored ^ (1 << bit));
        (room.saturating_sub(ALIGNMENT - 1)..=room).chain(flipped).find_map(|length| {
            let rest = self.bytes.get(LENGTH.end..ENTRY_HEADER_BYTES + length)?;
            let length = (length as u32).to_le_bytes();
            let checksum = crc32c_append(crc32c_append(self.seed, &length), rest).to_le_bytes();
            self.bytes.starts_with(&checksum).then(|| [&checksum[..], &length, rest].concat())
        })
    }

    /// Restores one byte. Returns the trust that this needs too.
    pub fn by_syndrome(self) -> Option<(Vec<u8>, Trust)> {
        let entry = self.bytes.get(..length_of(self.bytes)?)?;
        let (stored, covered) = entry.split_first_chunk()?;
        let syndrome = crc32c_append(self.seed, covered) ^ u32::from_le_bytes(*stored);
        let mut all = flips(syndrome, covered.len());
        all.iter_mut().for_each(|flip| flip.at += CHECKSUM_BYTES);
        all.extend(flip_of_checksum(syndrome, 0));
        all.retain(|flip| self.is_valid(&flip.undo(entry)));
        let (flip, trust) = choose(all, entry, self.offset, is_well_formed)?;
        // A random syndrome hardly ever points at the few bytes of the header.
        let trust = if flip.at < ENTRY_HEADER_BYTES { trust.min(Trust::Bit) } else { trust };
        Some((flip.undo(entry), trust))
    }

    fn end(self, length: usize) -> usize {
        self.offset as usize + length
    }

    fn is_valid(self, entry: &[u8]) -> bool {
        first_entry(entry, self.seed).is_some()
    }
}

/// Returns the bytes that the header at the start gives its entry, without the padding.
pub(super) fn length_of(bytes: &[u8]) -> Option<usize> {
    Some(ENTRY_HEADER_BYTES + EntryHeader::decode(bytes.first_chunk()?).length as usize)
}

/// Returns the header of a file if it differs from these bytes in one of them.
pub(super) fn file_header(bytes: &[u8]) -> Option<FileHeader> {
    let (covered, stored) = bytes.get(..FILE_HEADER_BYTES)?.split_last_chunk()?;
    let syndrome = crc32c(covered) ^ u32::from_le_bytes(*stored);
    let flip = flip_of_checksum(syndrome, covered.len());
    let restored = flip.or_else(|| flips(syndrome, covered.len()).pop())?.undo(bytes);
    FileHeader::decode(restored.first_chunk()?).ok().filter(|it| restored == it.encode())
}

/// Returns the change of one byte of the checksum at an index that explains a syndrome.
fn flip_of_checksum(syndrome: u32, at: usize) -> Option<Flip> {
    let byte = syndrome.trailing_zeros() / 8;
    let bits = syndrome.checked_shr(8 * byte)?.try_into().ok()?;
    Some(Flip { at: at + byte as usize, bits })
}

fn is_well_formed(entry: &[u8]) -> bool {
    let Some((header, changes)) = entry.split_first_chunk() else { return false };
    match EntryHeader::decode(header).partition {
        CHANGES => sections(changes).is_some_and(|all| {
            all.into_iter().all(|(_, range)| Salvage::is_well_formed(&changes[range]))
        }),
        kind => usize::from(kind) >= PARTITIONS_MAX || Salvage::is_well_formed(changes),
    }
}

/// Returns the columns that one damage may have changed: each run of changed sectors, and a whole
/// row from its start on. They may continue in the next row.
fn bursts(changes: &[u8]) -> Vec<Range<usize>> {
    let changed = Vec::from_iter(changes.chunks(SECTOR_BYTES).map(|it| it != [0; SECTOR_BYTES]));
    let is_changed = |sector: usize| changed[sector % changed.len()];
    let is_first = |sector: &usize| is_changed(*sector) && !is_changed(sector + changed.len() - 1);
    let from = |first: usize| {
        let run = (first..first + changed.len()).take_while(|it| is_changed(*it)).count();
        [run, changed.len()].map(|count| first * SECTOR_BYTES..(first + count) * SECTOR_BYTES)
    };
    (0..changed.len()).filter(is_first).take(BURSTS_MAX).flat_map(from).collect()
}
