//! The additions to the [format](super::format) in the files of a cluster's host.
//!
//! Such a host has one log and one checkpoint for all partitions. Instead of a partition, the
//! header of a log entry has one of the kinds below. An entry of the kind [`CHANGES`] consists of
//! sections:
//! ```text
//!  0           2        6
//!  | partition | length | changes ...
//!  | u16       | u32    |
//! ```

use std::ops::Range;

/// The value of `owner` in all log files and checkpoints of a cluster's host.
pub const CLUSTER: u16 = 1 << 14;

/// An entry of the Raft log with changes of queues.
pub const CHANGES: u16 = CLUSTER;
/// An entry of the Raft log with the members of the cluster. A checkpoint begins with one too.
pub const MEMBERS: u16 = CLUSTER + 1;
/// Discards the entries of the Raft log from its index on.
pub const DISCARD: u16 = CLUSTER + 2;
/// Ends each write. It has the term, the vote and the commit index, and its index counts the
/// writes.
pub const VOTE: u16 = 1 << 15;

const SECTION_HEADER_BYTES: usize = 6;

/// Appends a section with the changes that `write` appends.
pub fn add_section(out: &mut Vec<u8>, partition: u16, write: impl FnOnce(&mut Vec<u8>)) {
    out.extend_from_slice(&partition.to_le_bytes());
    out.extend_from_slice(&[0; 4]);
    let start = out.len();
    write(out);
    let length = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&length.to_le_bytes());
}

/// Returns the partition of each section of an entry, and where its changes are. Returns `None` if
/// the last section is not complete.
pub fn sections(entry: &[u8]) -> Option<Vec<(u16, Range<usize>)>> {
    let (mut found, mut at) = (Vec::new(), 0);
    while at < entry.len() {
        let [low, high, length @ ..] = *entry[at..].first_chunk::<SECTION_HEADER_BYTES>()?;
        let start = at + SECTION_HEADER_BYTES;
        at = start + u32::from_le_bytes(length) as usize;
        found.push((u16::from_le_bytes([low, high]), start..at));
    }
    (at == entry.len()).then_some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_sections_are_read() {
        let mut entry = Vec::new();
        add_section(&mut entry, 3, |out| out.extend_from_slice(b"abc"));
        add_section(&mut entry, 300, |out| out.push(1));
        assert_eq!(sections(&entry), Some(vec![(3, 6..9), (300, 15..16)]));
        let whole = (0..entry.len()).filter(|end| sections(&entry[..*end]).is_some());
        assert_eq!(whole.collect::<Vec<_>>(), [0, 9]);
    }
}
