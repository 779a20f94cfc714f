//! The index of the ready messages that a group's cursor has passed. They lie scattered in the log,
//! and leave in any order: by their sequences, their keys or their tenants.
//!
//! A message that the cursor has only passed costs one bit, and whoever knows its [`Place`] takes
//! it out without a search. A message that has come back is a piece, which has its history.

mod pieces;

use std::collections::VecDeque;
use std::ops::Range;

use self::pieces::Pieces;
use super::changes::Change;
use super::piece::{Budget, FreeRun, Piece};
use super::segments::Segments;
use crate::containers::pages::Table;
use crate::containers::rarely::{Nothing, Rarely};

/// The messages of a block.
const BITS: u64 = u64::BITS as u64;
/// So many empty blocks always stay, so that the places of a busy queue remain valid.
const EMPTY_BLOCKS_MIN: usize = 4_096;
/// An index keeps room for so many blocks while it needs fewer.
const KEPT_BLOCKS_MAX: usize = 256;

/// Ready messages of one log, none of which is there twice.
#[derive(Debug, Default)]
pub(crate) struct Ready {
    pieces: Rarely<Pieces>,
    passed: Rarely<Passed>,
    messages: u64,
}

/// Where a passed message probably is. A wrong place only costs a search.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place(u32);

impl Place {
    pub const UNKNOWN: Self = Self(0);
}

/// Messages that were never delivered, in ascending blocks. The first block is not empty.
#[derive(Debug, Default)]
struct Passed {
    blocks: VecDeque<Block>,
    /// The place of the first block.
    first: u32,
    /// The number of blocks without a message.
    empty: usize,
}

/// One bit for each of 64 sequences. All of its messages are in one segment, and before those of
/// the next block.
#[derive(Clone, Copy, Debug)]
struct Block {
    sequence: u64,
    bits: u64,
    segment: u32,
}

impl Ready {
    /// Returns the number of messages.
    #[inline]
    pub fn messages(&self) -> u64 {
        self.messages
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.messages == 0
    }

    /// Returns the number of pieces that a checkpoint contains.
    pub fn stored_pieces(&self) -> usize {
        self.pieces.stored()
    }

    pub fn heap_bytes(&self) -> usize {
        let blocks = self.passed.blocks.capacity() * size_of::<Block>();
        self.pieces.get().map_or(0, |pieces| size_of::<Pieces>() + pieces.heap_bytes())
            + self.passed.get().map_or(0, |_| size_of::<Passed>() + blocks)
    }

    pub fn checkpoint_bytes(&self) -> u64 {
        self.pieces.checkpoint_bytes()
    }

    /// Returns how many runs of adjacent messages it has at most.
    pub fn runs_max(&self) -> u64 {
        let passed = self.passed.blocks.len() as u64 * BITS / 2;
        (self.pieces.count() as u64 + passed).min(self.messages)
    }

    /// Frees the buffers that an empty index keeps for later messages.
    pub fn shrink(&mut self) {
        if self.is_empty() {
            *self = Self::default();
        }
    }

    /// Passes the histories of the messages on as changes. A message without one needs no change,
    /// since it is like a new one.
    pub fn write<E>(
        &self,
        queue: u32,
        group: u16,
        write: impl FnMut(&Change<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.pieces.write(queue, group, write)
    }

    /// Adds any messages.
    pub fn insert(&mut self, piece: Piece) {
        self.messages += u64::from(piece.count);
        self.pieces.insert(piece);
    }

    /// Adds messages without a history, which will probably leave soon and in their order.
    pub fn insert_all(&mut self, pieces: &[Piece]) {
        self.messages += pieces.iter().map(|piece| u64::from(piece.count)).sum::<u64>();
        self.pieces.insert_all(pieces);
    }

    /// Adds messages that the cursor has just passed.
    pub fn pass(&mut self, piece: Piece) {
        self.messages += u64::from(piece.count);
        self.passed.append(piece);
    }

    /// Returns true if the cursor has only passed all of these messages.
    pub fn has_passed(&self, mut sequences: Range<u64>) -> bool {
        let mut runs = self.passed.runs_from(sequences.start);
        while !sequences.is_empty() {
            match runs.next() {
                Some(run) if run.sequence == sequences.start => sequences.start = run.end(),
                _ => return false,
            }
        }
        true
    }

    /// Returns the places of adjacent messages, from this one on.
    #[inline]
    pub fn places_from(&self, sequence: u64) -> impl Fn(u64) -> Place + use<> {
        let at = self.passed.index_of(sequence);
        let first = self.passed.blocks.get(at).map_or(sequence, |it| it.sequence.min(sequence));
        let place = self.passed.first.wrapping_add(at as u32);
        move |sequence| Place(place.wrapping_add(((sequence - first) / BITS) as u32))
    }

    /// Returns the segment of a message, if it is at this place.
    #[inline(always)]
    pub fn segment_at(&self, place: Place, sequence: u64) -> Option<u32> {
        let block = self.passed.blocks.get(place.0.wrapping_sub(self.passed.first) as usize)?;
        block.has(sequence).then_some(block.segment)
    }

    /// Removes a message and returns its segment, if it is at this place.
    #[inline(always)]
    pub fn take_at(&mut self, place: Place, sequence: u64) -> Option<u32> {
        let passed = &mut *self.passed;
        let at = place.0.wrapping_sub(passed.first) as usize;
        let segment = passed.blocks.get(at).filter(|block| block.has(sequence))?.segment;
        passed.clear(at, sequence, 1);
        self.messages -= 1;
        Some(segment)
    }

    /// Returns the segment of a message, if it is ready.
    pub fn segment_of(&self, sequence: u64) -> Option<u32> {
        let piece = || self.pieces.with(sequence).map(|piece| piece.segment);
        self.passed.block_with(sequence).map(|(_, block)| block.segment).or_else(piece)
    }

    /// Returns the sequence of the passed message that has so many before it. If that one is far
    /// away or missing, returns an earlier sequence, or the end.
    pub fn end_of_passed(&self, mut count: u32) -> u64 {
        let mut end = 0;
        for block in self.passed.blocks.iter().take(count as usize) {
            let Some(left) = count.checked_sub(block.bits.count_ones()) else {
                let bits = (0..count).fold(block.bits, |bits, _| bits & (bits - 1));
                return block.sequence + u64::from(bits.trailing_zeros());
            };
            (count, end) = (left, block.sequence + BITS);
        }
        end
    }

    /// Returns the lowest sequence.
    #[inline]
    pub fn first(&self) -> Option<u64> {
        let piece = Some(self.pieces.first()).filter(|first| *first != u64::MAX);
        piece.into_iter().chain(self.passed.first_sequence()).min()
    }

    /// Removes and returns the oldest messages within both limits. If `one` is true, returns at
    /// least one message, whatever its size.
    #[inline]
    pub fn take_first(&mut self, segments: &Segments, budget: Budget, one: bool) -> Option<Piece> {
        let passed = self.passed.first_sequence().unwrap_or(u64::MAX);
        let first = self.pieces.first();
        if passed <= first {
            return self.take_first_passed(segments, budget, one);
        }
        let mut rest = self.pieces.remove_first(first)?;
        let Some((count, bytes)) = within(segments, &rest, budget, one) else {
            self.pieces.insert(rest);
            return None;
        };
        let front = rest.split_front(count, bytes);
        if rest.count > 0 {
            self.pieces.insert(rest);
        }
        self.messages -= u64::from(count);
        Some(front)
    }

    /// Removes the oldest pieces while `accept` returns true, as far as that is quick.
    #[inline(always)]
    pub fn drain_first(&mut self, mut accept: impl FnMut(&Piece) -> bool) {
        if !self.pieces.has_recent() {
            return;
        }
        self.pieces.drain_recent(self.passed.first_sequence().unwrap_or(u64::MAX), |piece| {
            let is_accepted = accept(piece);
            self.messages -= u64::from(if is_accepted { piece.count } else { 0 });
            is_accepted
        });
    }

    fn take_first_passed(
        &mut self,
        segments: &Segments,
        budget: Budget,
        one: bool,
    ) -> Option<Piece> {
        let run = self.passed.run_at(self.passed.first_sequence()?, budget.messages_max.max(1))?;
        let piece = segments.piece(run.slot, run.sequence, run.count);
        let (count, bytes) = within(segments, &piece, budget, one)?;
        self.remove_passed(run.sequence, count);
        Some(Piece { count, bytes, ..piece })
    }

    /// Removes and returns adjacent messages, starting at `sequence`.
    pub fn take_out(
        &mut self,
        segments: &Segments,
        sequence: u64,
        messages_max: u32,
    ) -> Option<Piece> {
        if let Some(run) = self.passed.run_at(sequence, messages_max) {
            self.remove_passed(sequence, run.count);
            return Some(segments.piece(run.slot, sequence, run.count));
        }
        let at = self.pieces.with(sequence)?.sequence;
        let mut rest = self.pieces.remove(at).expect("it was found a moment ago");
        let front = segments.split(&mut rest, sequence);
        let found = segments.split(&mut rest, sequence + u64::from(messages_max));
        for left in [front, rest].into_iter().filter(|left| left.count > 0) {
            self.pieces.insert(left);
        }
        self.messages -= u64::from(found.count);
        Some(found)
    }

    fn remove_passed(&mut self, mut sequence: u64, count: u32) {
        let end = sequence + u64::from(count);
        while sequence < end {
            let (at, block) = self.passed.block_with(sequence).expect("they are ready");
            let here = block.run_from(sequence).min(end - sequence);
            self.passed.clear(at, sequence, here);
            sequence += here;
        }
        self.messages -= u64::from(count);
    }

    /// Returns the runs of messages that end after `sequence`, in order.
    pub fn runs_from(&self, sequence: u64) -> impl Iterator<Item = FreeRun> {
        let pieces = self.pieces.after(sequence).map(|piece| piece.run());
        merged(pieces, self.passed.runs_from(sequence), |run| run.sequence)
    }

    /// Like [`Ready::runs_from`], with the records and the history of the messages.
    pub fn pieces_from<'a>(
        &'a self,
        segments: &'a Segments,
        sequence: u64,
    ) -> impl Iterator<Item = Piece> {
        let runs = self.passed.runs_from(sequence);
        let passed = runs.map(|run| segments.piece(run.slot, run.sequence, run.count));
        merged(self.pieces.after(sequence), passed, |piece| piece.sequence)
    }

    /// Returns the first messages in a range, at most `most`.
    pub fn first_within(&self, segments: &Segments, range: Range<u64>, most: u32) -> Option<Piece> {
        let run = self.runs_from(range.start).next()?;
        let first = run.sequence.max(range.start);
        let end = range.end.min(run.end()).min(first + u64::from(most));
        let count = end.checked_sub(first).filter(|count| *count > 0)? as u32;
        let Some(mut piece) = self.pieces.with(first) else {
            return Some(segments.piece(run.slot, first, count));
        };
        segments.split(&mut piece, first);
        Some(segments.split(&mut piece, end))
    }
}

impl Passed {
    #[inline]
    fn first_sequence(&self) -> Option<u64> {
        self.blocks.front().map(|block| block.sequence + u64::from(block.bits.trailing_zeros()))
    }

    /// Returns the index of the last block that begins at or before a sequence, or 0.
    #[inline]
    fn index_of(&self, sequence: u64) -> usize {
        match self.blocks.back() {
            Some(last) if last.sequence <= sequence => self.blocks.len() - 1,
            _ => self.blocks.partition_point(|it| it.sequence <= sequence).saturating_sub(1),
        }
    }

    #[inline]
    fn block_with(&self, sequence: u64) -> Option<(usize, Block)> {
        let at = self.index_of(sequence);
        self.blocks.get(at).filter(|block| block.has(sequence)).map(|block| (at, *block))
    }

    /// Returns the adjacent messages of one segment from this one on, at most `most`.
    fn run_at(&self, sequence: u64, most: u32) -> Option<FreeRun> {
        let (at, Block { segment: slot, .. }) = self.block_with(sequence)?;
        let (mut end, limit) = (sequence, sequence + u64::from(most));
        for block in self.blocks.range(at..) {
            if end >= limit || block.segment != slot || !block.has(end) {
                break;
            }
            end += block.run_from(end);
        }
        Some(FreeRun { sequence, slot, count: (end.min(limit) - sequence) as u32 })
    }

    /// Returns the runs from a sequence on.
    fn runs_from(&self, mut sequence: u64) -> impl Iterator<Item = FreeRun> {
        std::iter::from_fn(move || {
            let mut blocks = self.blocks.range(self.index_of(sequence)..);
            let run = self.run_at(blocks.find_map(|it| it.first_from(sequence))?, u32::MAX)?;
            sequence = run.end();
            Some(run)
        })
    }

    fn append(&mut self, Piece { mut sequence, segment, count, .. }: Piece) {
        let end = sequence + u64::from(count);
        while sequence < end {
            let fits = |it: &Block| it.segment == segment && sequence - it.sequence < BITS;
            if !self.blocks.back().is_some_and(fits) {
                self.drop_empty();
                self.blocks.push_back(Block { sequence, bits: 0, segment });
                self.empty += 1;
            }
            let last = self.blocks.back_mut().expect("it was found or added");
            let here = (last.sequence + BITS).min(end) - sequence;
            self.empty -= usize::from(last.bits == 0);
            last.bits |= last.mask(sequence, here);
            sequence += here;
        }
    }

    /// Drops the empty blocks if they are the majority, which happens behind messages that wait
    /// for long.
    fn drop_empty(&mut self) {
        if self.empty > EMPTY_BLOCKS_MIN.max(self.blocks.len() / 2) {
            self.blocks.retain(|block| block.bits != 0);
            self.empty = 0;
        }
    }

    /// Removes adjacent messages from the block at an index.
    #[inline(always)]
    fn clear(&mut self, at: usize, sequence: u64, count: u64) {
        let block = &mut self.blocks[at];
        block.bits &= !block.mask(sequence, count);
        if block.bits == 0 {
            self.note_empty();
        }
    }

    #[inline(never)]
    fn note_empty(&mut self) {
        self.empty += 1;
        while self.blocks.pop_front_if(|block| block.bits == 0).is_some() {
            (self.first, self.empty) = (self.first.wrapping_add(1), self.empty - 1);
        }
        if self.blocks.capacity() > KEPT_BLOCKS_MAX {
            self.shrink();
        }
    }

    fn shrink(&mut self) {
        if self.empty > self.blocks.len() / 16 * 15 {
            self.drop_empty();
        }
        if self.blocks.capacity() > 4 * self.blocks.len() {
            self.blocks.shrink_to(KEPT_BLOCKS_MAX.max(2 * self.blocks.len()));
        }
    }
}

impl Block {
    #[inline(always)]
    fn has(&self, sequence: u64) -> bool {
        let bit = sequence.wrapping_sub(self.sequence);
        bit < BITS && self.bits >> bit & 1 == 1
    }

    /// Returns the bits of 1 to 64 adjacent sequences.
    #[inline(always)]
    fn mask(&self, sequence: u64, count: u64) -> u64 {
        u64::MAX >> (BITS - count) << (sequence - self.sequence)
    }

    /// Returns how many adjacent messages begin with one that the block has.
    fn run_from(&self, sequence: u64) -> u64 {
        (self.bits >> (sequence - self.sequence)).trailing_ones().into()
    }

    /// Returns the first message at or after a sequence.
    fn first_from(&self, sequence: u64) -> Option<u64> {
        let skipped = Some(sequence.saturating_sub(self.sequence)).filter(|it| *it < BITS)?;
        let bits = self.bits >> skipped;
        (bits != 0).then(|| self.sequence + skipped + u64::from(bits.trailing_zeros()))
    }
}

/// Returns how many of the first messages of a piece fit a budget, and their bytes. If `one` is
/// true, the first message fits whatever its size is.
#[inline]
fn within(segments: &Segments, piece: &Piece, budget: Budget, one: bool) -> Option<(u32, u32)> {
    if piece.count <= budget.messages_max && piece.bytes <= budget.bytes_max {
        return Some((piece.count, piece.bytes));
    }
    let segment = &segments[piece.segment];
    match segment.reach(piece.offset, budget.at_most(piece.count)) {
        (0, _) => (one && budget.messages_max > 0).then(|| (1, segment.span(piece.offset, 1))),
        some => Some(some),
    }
}

/// Returns the items of two ascending iterators in ascending order.
pub(crate) fn merged<T>(
    one: impl Iterator<Item = T>,
    other: impl Iterator<Item = T>,
    sequence: impl Fn(&T) -> u64,
) -> impl Iterator<Item = T> {
    let (mut one, mut other) = (one.peekable(), other.peekable());
    std::iter::from_fn(move || match (one.peek(), other.peek()) {
        (Some(first), Some(second)) if sequence(second) < sequence(first) => other.next(),
        (None, _) => other.next(),
        _ => one.next(),
    })
}

impl Nothing for Ready {
    const NOTHING: &'static Self =
        &Self { pieces: Rarely::new(), passed: Rarely::new(), messages: 0 };
}

impl Nothing for Passed {
    const NOTHING: &'static Self = &Self { blocks: VecDeque::new(), first: 0, empty: 0 };
}

impl Table for Ready {
    fn free_some(&mut self) -> bool {
        self.pieces.free_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containers::random::Random;

    /// The oldest message stays, so the empty blocks behind it have to be dropped.
    #[test]
    fn passed_messages_leave_in_any_order() {
        let (mut ready, mut random, mut next) = (Ready::default(), Random::new(1), 0);
        let mut waiting = Vec::new();
        for round in 0..20_000 {
            let (sequence, count) = (next + random.next() % 3, 1 + random.next() % 100);
            next = sequence + count;
            ready.pass(Piece::unseen(sequence, round / 7, 0, count as u32));
            assert!(ready.has_passed(sequence..next) && !ready.has_passed(sequence..next + 1));
            let place = ready.places_from(sequence);
            assert!((sequence..next).all(|it| ready.segment_at(place(it), it).is_some()));
            waiting.extend((sequence..next).map(|it| (it, place(it), round / 7)));
            while waiting.len() > 300 {
                let at = 1 + random.next() as usize % (waiting.len() - 1);
                let (sequence, place, segment) = waiting.swap_remove(at);
                assert_eq!(ready.segment_of(sequence), Some(segment));
                match ready.take_at(place, sequence) {
                    Some(found) => assert_eq!(found, segment),
                    None => ready.remove_passed(sequence, 1),
                }
                assert_eq!(ready.segment_of(sequence), None);
            }
        }
        waiting.sort_unstable_by_key(|(sequence, ..)| *sequence);
        let listed = ready.runs_from(0).flat_map(|run| run.sequence..run.end());
        assert!(listed.eq(waiting.iter().map(|(sequence, ..)| *sequence)));
        assert_eq!((ready.first(), ready.messages()), (Some(waiting[0].0), 300));
        assert!(ready.passed.blocks.len() <= EMPTY_BLOCKS_MIN + 600);
    }
}
