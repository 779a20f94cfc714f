//! The blobs that the messages of a segment refer to.

use crate::containers::heap::heap;

/// Replaces the slot of a blob that has been released.
const GONE: u32 = u32::MAX;

/// The index of each message that refers to a blob, and the slot of the blob, in ascending order of
/// the indices.
///
/// Invariant: `held` is the number of blobs that have not been released.
#[derive(Debug, Default)]
pub struct Named {
    blobs: Vec<(u32, u32)>,
    held: u32,
}

impl Named {
    /// Returns true if no message refers to a blob.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.held == 0
    }

    /// Removes all entries and keeps their memory.
    #[inline]
    pub fn clear(&mut self) {
        debug_assert!(self.held == 0, "blobs are let go with their messages");
        self.blobs.clear();
    }

    /// Adds the blob of a message that comes after all others.
    pub fn push(&mut self, index: u32, blob: u32) {
        debug_assert!(self.blobs.last().is_none_or(|(last, _)| *last < index));
        self.blobs.push((index, blob));
        self.held += 1;
    }

    /// Returns the blobs of adjacent messages.
    pub fn of(&self, first: u32, count: u32) -> impl Iterator<Item = u32> {
        let from = self.blobs.partition_point(|(index, _)| *index < first);
        let here = self.blobs[from..].iter().take_while(move |(index, _)| *index - first < count);
        here.map(|(_, blob)| *blob).filter(|blob| *blob != GONE)
    }

    /// Removes and returns the blob of the last message that refers to one.
    pub fn pop(&mut self) -> Option<u32> {
        while let Some((_, blob)) = self.blobs.pop() {
            if blob != GONE {
                self.held -= 1;
                return Some(blob);
            }
        }
        None
    }

    /// Releases the blobs of the given messages for which `is_gone` returns true. Calls `visit` for
    /// each released blob.
    pub fn let_go(
        &mut self,
        first: u32,
        count: u32,
        is_gone: impl Fn(u32) -> bool,
        mut visit: impl FnMut(u32),
    ) {
        let from = self.blobs.partition_point(|(index, _)| *index < first);
        for (index, blob) in &mut self.blobs[from..] {
            if *index - first >= count {
                break;
            }
            if *blob != GONE && is_gone(*index) {
                visit(std::mem::replace(blob, GONE));
                self.held -= 1;
            }
        }
    }
}

heap!(Named: blobs);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blobs_are_found_and_go_by_their_messages() {
        let mut named = Named::default();
        for (index, blob) in [(2, 20), (3, 30), (7, 70), (8, 20)] {
            named.push(index, blob);
        }
        assert_eq!(named.of(0, 3).collect::<Vec<_>>(), [20]);
        assert_eq!(named.of(3, 5).collect::<Vec<_>>(), [30, 70]);
        assert_eq!(named.of(9, 100).count() + named.of(4, 3).count(), 0);
        let mut gone = Vec::new();
        named.let_go(2, 6, |index| index != 3, |blob| gone.push(blob));
        named.let_go(2, 6, |index| index != 3, |blob| gone.push(blob));
        assert_eq!((&gone[..], named.is_empty()), (&[20, 70][..], false));
        assert_eq!(named.of(0, 100).collect::<Vec<_>>(), [30, 20]);
        named.let_go(0, u32::MAX, |_| true, |blob| gone.push(blob));
        assert_eq!((gone, named.is_empty()), (vec![20, 70, 30, 20], true));
        named.clear();
    }
}
