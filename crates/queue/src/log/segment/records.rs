//! Reads the records of a segment.
//!
//! One record is always in one place. Adjacent records are in one place only if their segment is
//! [`Resident`]: those of a cold segment can lie in several windows. So only that type returns one
//! slice for several records, and all other code gets [`Segment::slices`].

use ringway_protocol::record::record_bytes;

use super::Segment;
use super::outline::Outline;
use crate::log::piece::Piece;

/// A segment that has all of its live records in its own memory.
#[derive(Clone, Copy)]
pub(crate) struct Resident<'a> {
    segment: &'a Segment,
    memory: &'a [u8],
}

/// What a segment always has of its records.
pub(super) enum Body<'a> {
    Resident(Resident<'a>),
    Cold(&'a Outline),
}

impl<'a> Resident<'a> {
    /// Returns the live record that was put at `offset`, and all bytes after it.
    #[inline(always)]
    pub fn from(self, offset: u32) -> &'a [u8] {
        &self.memory[self.segment.locate(offset)..]
    }

    /// Returns the adjacent live records that start at `offset` and have this many bytes.
    #[inline(always)]
    pub fn records(self, offset: u32, bytes: u32) -> &'a [u8] {
        &self.from(offset)[..bytes as usize]
    }
}

impl Segment {
    /// Returns `None` if the segment is cold.
    #[inline(always)]
    pub fn resident(&self) -> Option<Resident<'_>> {
        Some(Resident { segment: self, memory: self.memory.as_ref()?.as_slice() })
    }

    #[inline(always)]
    pub(super) fn body(&self) -> Body<'_> {
        match self.resident() {
            Some(resident) => Body::Resident(resident),
            None => Body::Cold(self.outline().expect("a segment has memory or an outline")),
        }
    }

    /// Returns the live record that was put at `offset`. It must be loaded.
    #[inline]
    pub fn record(&self, offset: u32) -> &[u8] {
        let rest = match self.resident() {
            Some(resident) => resident.from(offset),
            None => self.windows().front(offset, u32::MAX),
        };
        &rest[..record_bytes(rest)]
    }

    /// Returns the records of a piece, which must be loaded. Each slice has whole records.
    #[inline(always)]
    pub fn slices(&self, piece: &Piece) -> impl Iterator<Item = &[u8]> + use<'_> {
        let Piece { mut offset, bytes: mut left, .. } = *piece;
        std::iter::from_fn(move || {
            let slice = match (left, self.resident()) {
                (0, _) => return None,
                (_, Some(resident)) => resident.records(offset, left),
                (_, None) => self.windows().front(offset, left),
            };
            (offset, left) = (offset + slice.len() as u32, left - slice.len() as u32);
            Some(slice)
        })
    }
}
