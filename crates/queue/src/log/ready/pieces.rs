//! Keeps pieces in the order of their sequences.
//!
//! An acknowledgement with keys makes many pieces ready at once, and the next take gets them. They
//! are merged into a short sorted vector, which is cheaper than a tree. Other pieces are in a tree
//! while they are few. All further ones are packed, which is slower and needs a few bytes for each.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ringway_workflows::tree_bytes;

use super::merged;
use crate::containers::packed::Packed;
use crate::containers::pages::Table;
use crate::containers::rarely::Nothing;
use crate::log::changes::Change;
use crate::log::changes::returned::{READY_BYTES, write_packed};
use crate::log::piece::Piece;

/// The length of the vector, at most, and for each piece that is merged into it.
const RECENT_MAX: usize = 2_048;
const RECENT_PER_NEW_MAX: usize = 32;
/// The pieces in the tree, at most, and those of them with a history.
const TREE_MAX: usize = 4_096;
const TRIED_MAX: usize = 64;

/// Pieces that do not overlap.
#[derive(Debug, Default)]
pub(super) struct Pieces {
    tree: BTreeMap<u64, Piece>,
    /// The number of pieces in the tree that have a history.
    tried: usize,
    /// Pieces without a history. The oldest one is the last.
    recent: Vec<Piece>,
    packed: Packed<Piece, 8>,
}

impl Pieces {
    /// Returns the number of pieces that a checkpoint contains.
    pub fn stored(&self) -> usize {
        self.tried + self.packed.len()
    }

    /// Returns the number of all pieces.
    pub fn count(&self) -> usize {
        self.tree.len() + self.recent.len() + self.packed.len()
    }

    pub fn heap_bytes(&self) -> usize {
        // An emptied tree keeps its root.
        let tree = tree_bytes::<u64, Piece>(self.tree.len().max(1));
        tree + self.recent.capacity() * size_of::<Piece>() + self.packed.heap_bytes()
    }

    pub fn checkpoint_bytes(&self) -> u64 {
        // Another store with these messages may have more of them in its tree.
        (self.stored().min(TRIED_MAX) * READY_BYTES) as u64 + self.packed.checkpoint_bytes()
    }

    pub fn write<E>(
        &self,
        queue: u32,
        group: u16,
        mut write: impl FnMut(&Change<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut tried = self.tree.values().copied().filter(Piece::has_history).peekable();
        while let Some(mut messages) = tried.next() {
            while let Some(next) = tried.next_if(|next| messages.is_cut_from(next)) {
                messages.count += next.count;
            }
            write(&Change::Ready { queue, group, messages })?;
        }
        write_packed(&self.packed, queue, group, write)
    }

    pub fn insert(&mut self, piece: Piece) {
        let tried = self.tried + usize::from(piece.has_history());
        if tried > TRIED_MAX || self.tree.len() >= TREE_MAX {
            return self.packed.insert(piece);
        }
        self.tried = tried;
        self.tree.insert(piece.sequence, piece);
    }

    pub fn insert_all(&mut self, pieces: &[Piece]) {
        debug_assert!(!pieces.iter().any(Piece::has_history));
        if self.recent.len() + pieces.len() > RECENT_MAX.min(RECENT_PER_NEW_MAX * pieces.len()) {
            return pieces.iter().for_each(|piece| self.insert(*piece));
        }
        self.recent.extend_from_slice(pieces);
        self.recent.sort_by_key(|piece| Reverse(piece.sequence));
    }

    #[inline]
    pub fn has_recent(&self) -> bool {
        !self.recent.is_empty()
    }

    /// Returns the lowest sequence, or `u64::MAX` if there is none.
    #[inline]
    pub fn first(&self) -> u64 {
        self.first_of_tables().min(self.recent.last().map_or(u64::MAX, |piece| piece.sequence))
    }

    #[inline]
    fn first_of_tables(&self) -> u64 {
        let first = self.tree.first_key_value().map_or(u64::MAX, |(first, _)| *first);
        if self.packed.is_empty() {
            return first;
        }
        self.packed.first().map_or(first, |piece| piece.sequence.min(first))
    }

    /// Removes the first piece, whose sequence this is.
    #[inline]
    pub fn remove_first(&mut self, sequence: u64) -> Option<Piece> {
        match self.tree.first_entry().filter(|first| *first.key() == sequence) {
            Some(first) => {
                self.tried -= usize::from(first.get().has_history());
                Some(first.remove())
            }
            None => self.remove(sequence),
        }
    }

    /// Removes the piece that begins with a sequence.
    pub fn remove(&mut self, sequence: u64) -> Option<Piece> {
        if let Ok(at) = self.recent.binary_search_by(|piece| sequence.cmp(&piece.sequence)) {
            return Some(self.recent.remove(at));
        }
        let Some(piece) = self.tree.remove(&sequence) else { return self.packed.remove(sequence) };
        self.tried -= usize::from(piece.has_history());
        Some(piece)
    }

    /// Removes the first pieces before `end` while `accept` returns true, as far as they are in the
    /// vector.
    #[inline(always)]
    pub fn drain_recent(&mut self, end: u64, mut accept: impl FnMut(&Piece) -> bool) {
        let end = end.min(self.first_of_tables());
        let accepted = self.recent.iter().rev().take_while(|it| it.sequence < end && accept(it));
        self.recent.truncate(self.recent.len() - accepted.count());
    }

    /// Returns the piece that has a message.
    pub fn with(&self, sequence: u64) -> Option<Piece> {
        let has = |piece: &Piece| sequence < piece.end();
        let recent = self.recent.get(self.recent.partition_point(|it| it.sequence > sequence));
        let in_tree = self.tree.range(..=sequence).next_back().map(|(_, piece)| piece);
        let found = in_tree.into_iter().chain(recent).copied().find(has);
        found.or_else(|| self.packed.up_to(sequence).filter(has))
    }

    /// Returns the pieces that end after a sequence, in order.
    pub fn after(&self, sequence: u64) -> impl Iterator<Item = Piece> {
        let from = self.with(sequence).map_or(sequence, |piece| piece.sequence);
        let recent = &self.recent[..self.recent.partition_point(|it| it.sequence >= from)];
        let in_tree = self.tree.range(from..).map(|(_, piece)| piece);
        let unpacked = merged(in_tree, recent.iter().rev(), |piece| piece.sequence).copied();
        merged(unpacked, self.packed.iter_from(from), |piece| piece.sequence)
    }
}

impl Nothing for Pieces {
    const NOTHING: &'static Self =
        &Self { tree: BTreeMap::new(), tried: 0, recent: Vec::new(), packed: Packed::new() };
}

impl Table for Pieces {
    fn free_some(&mut self) -> bool {
        self.tree.free_some() || self.packed.free_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containers::random::Random;

    #[test]
    fn the_vector_and_the_tables_act_as_one_map() {
        let (mut pieces, mut model, mut random) =
            (Pieces::default(), BTreeMap::new(), Random::new(1));
        for _ in 0..3_000 {
            let mut new = Vec::new();
            for _ in 0..random.next() % 40 {
                let piece = Piece::unseen(random.next() % 4_000 * 3, 0, 0, 2);
                let piece = Piece { deliveries: piece.sequence as u32 % 2, ..piece };
                match model.insert(piece.sequence, piece) {
                    None if piece.has_history() => pieces.insert(piece),
                    before => new.extend(before.is_none().then_some(piece)),
                }
            }
            pieces.insert_all(&new);
            let sequence = random.next() % 12_000;
            let found = model.get(&(sequence / 3 * 3)).filter(|_| sequence % 3 < 2);
            assert_eq!(pieces.with(sequence), found.copied());
            let later = model.values().filter(|it| it.end() > sequence).copied();
            assert!(pieces.after(sequence).take(20).eq(later.take(20)));
            assert_eq!(pieces.remove(sequence), model.remove(&sequence));
            let mut left = random.next() % 50;
            pieces.drain_recent(sequence, |piece| {
                let is_wanted = left > 0;
                if is_wanted {
                    assert!(piece.sequence < sequence);
                    assert_eq!(model.pop_first(), Some((piece.sequence, *piece)));
                    left -= 1;
                }
                is_wanted
            });
            for (first, piece) in (0..left / 2).map_while(|_| model.pop_first()) {
                assert_eq!(pieces.first(), first);
                assert_eq!(pieces.remove_first(first), Some(piece));
            }
        }
        assert!(!pieces.tree.is_empty() && pieces.has_recent() && !pieces.packed.is_empty());
    }
}
