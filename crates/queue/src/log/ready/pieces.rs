//! Keeps pieces in the order of their sequences.
//!
//! An acknowledgement with keys makes many pieces ready at once, and the next take gets them. They
//! are merged into a short sorted vector, which is cheaper than a tree. All other pieces are in the
//! tree.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::merged;
use crate::containers::pages::Table;
use crate::containers::rarely::Nothing;
use crate::log::piece::Piece;

/// The length of the vector, at most, and for each piece that is merged into it.
const RECENT_MAX: usize = 2_048;
const RECENT_PER_NEW_MAX: usize = 32;

/// Pieces that do not overlap.
#[derive(Debug, Default)]
pub(super) struct Pieces {
    tree: BTreeMap<u64, Piece>,
    /// The oldest piece is the last one.
    recent: Vec<Piece>,
}

impl Pieces {
    pub fn insert(&mut self, piece: Piece) {
        self.tree.insert(piece.sequence, piece);
    }

    pub fn insert_all(&mut self, pieces: &[Piece]) {
        if self.recent.len() + pieces.len() > RECENT_MAX.min(RECENT_PER_NEW_MAX * pieces.len()) {
            return pieces.iter().for_each(|piece| self.insert(*piece));
        }
        self.recent.extend_from_slice(pieces);
        self.recent.sort_by_key(|piece| Reverse(piece.sequence));
    }

    #[inline]
    pub fn first(&self) -> Option<&Piece> {
        let both = self.tree.first_key_value().map(|(_, piece)| piece).into_iter();
        both.chain(self.recent.last()).min_by_key(|piece| piece.sequence)
    }

    /// Removes the piece that begins with a sequence.
    pub fn remove(&mut self, sequence: u64) -> Option<Piece> {
        match self.recent.binary_search_by(|piece| sequence.cmp(&piece.sequence)) {
            Ok(at) => Some(self.recent.remove(at)),
            Err(_) => self.tree.remove(&sequence),
        }
    }

    /// Removes the first pieces before `end` while `accept` returns true, as far as they are in the
    /// vector.
    #[inline(always)]
    pub fn drain_recent(&mut self, end: u64, mut accept: impl FnMut(&Piece) -> bool) {
        let end = self.tree.first_key_value().map_or(end, |(first, _)| end.min(*first));
        let accepted = self.recent.iter().rev().take_while(|it| it.sequence < end && accept(it));
        self.recent.truncate(self.recent.len() - accepted.count());
    }

    /// Returns the piece that has a message.
    pub fn with(&self, sequence: u64) -> Option<&Piece> {
        let recent = self.recent.get(self.recent.partition_point(|it| it.sequence > sequence));
        let in_tree = self.tree.range(..=sequence).next_back().map(|(_, piece)| piece);
        in_tree.into_iter().chain(recent).find(|piece| sequence < piece.end())
    }

    /// Returns the pieces that end after a sequence, in order.
    pub fn after(&self, sequence: u64) -> impl Iterator<Item = Piece> {
        let from = self.with(sequence).map_or(sequence, |piece| piece.sequence);
        let recent = &self.recent[..self.recent.partition_point(|it| it.sequence >= from)];
        let in_tree = self.tree.range(from..).map(|(_, piece)| piece);
        merged(in_tree, recent.iter().rev(), |piece| piece.sequence).copied()
    }
}

impl Nothing for Pieces {
    const NOTHING: &'static Self = &Self { tree: BTreeMap::new(), recent: Vec::new() };
}

impl Table for Pieces {
    fn free_some(&mut self) -> bool {
        self.tree.free_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containers::random::Random;

    #[test]
    fn the_vector_and_the_tree_act_as_one_map() {
        let (mut pieces, mut model, mut random) =
            (Pieces::default(), BTreeMap::new(), Random::new(1));
        for _ in 0..3_000 {
            let mut new = Vec::new();
            for _ in 0..random.next() % 40 {
                let piece = Piece::unseen(random.next() % 4_000 * 3, 0, 0, 2);
                new.extend(model.insert(piece.sequence, piece).is_none().then_some(piece));
            }
            pieces.insert_all(&new);
            let sequence = random.next() % 12_000;
            let found = model.get(&(sequence / 3 * 3)).filter(|_| sequence % 3 < 2);
            assert_eq!(pieces.with(sequence), found);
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
                assert_eq!(pieces.first(), Some(&piece));
                assert_eq!(pieces.remove(first), Some(piece));
            }
        }
        assert!(!pieces.tree.is_empty() && !pieces.recent.is_empty());
    }
}
