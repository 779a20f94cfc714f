//! Counts, claims and releases the keys of many messages at once.
//!
//! The CPU cannot predict which keys are busy, and their states lie anywhere. So the first pass
//! over the messages has no such branch, and only lists those that need more work.

use ringway_memory::prefetch_all;
use ringway_protocol::PriorityOrder;

use super::KeyStates;
use super::aside::Blocked;
use crate::containers::heap::heap;
use crate::containers::slab::NIL;
use crate::log::piece::Piece;
use crate::log::segment::NO_KEY;
use crate::log::segments::Segments;

/// Reused buffers.
#[derive(Default, Debug)]
pub(super) struct Buffers {
    slots: Vec<u32>,
    /// Sets of messages with one bit for each, or the places of messages under their sequences.
    words: Vec<u64>,
    offsets: Vec<u32>,
    next: Vec<Piece>,
}

impl Buffers {
    pub const EMPTY: Self =
        Self { slots: Vec::new(), words: Vec::new(), offsets: Vec::new(), next: Vec::new() };
}

impl KeyStates {
    /// Notes that the group needs messages with these keys. Some may have none.
    pub fn need_all(&mut self, slots: &[u32]) {
        slots.iter().for_each(|slot| self.states.prefetch(*slot));
        let mut behind = 0;
        for slot in slots.iter().filter(|slot| **slot != NO_KEY) {
            let state = self.states.get_mut(*slot);
            behind += u64::from(state.needed > 0);
            state.needed += 1;
        }
        self.blocked_messages += if self.are_ignored { 0 } else { behind };
    }

    /// Delivers the messages of a new piece whose keys are free, and sets the remaining messages
    /// aside.
    pub fn claim_all(&mut self, segments: &Segments, piece: Piece, mut deliver: impl FnMut(Piece)) {
        let segment = &segments[piece.segment];
        let slots = segment.keys(segment.index(piece.sequence), piece.count);
        slots.iter().for_each(|slot| self.states.prefetch(*slot));
        let mut blocked = std::mem::take(&mut self.buffers.words);
        blocked.clear();
        blocked.extend(slots.chunks(64).map(|slots| {
            let each = (0..).zip(slots).filter(|(_, slot)| **slot != NO_KEY);
            each.fold(0, |bits, (index, slot)| bits | u64::from(!self.claim(*slot)) << index)
        }));
        if blocked.iter().all(|bits| *bits == 0) {
            self.buffers.words = blocked;
            return deliver(piece);
        }
        // The records are read for their lengths now, and are copied soon.
        segment.prefetch_records(&piece);
        let mut offsets = std::mem::take(&mut self.buffers.offsets);
        offsets.clear();
        offsets.push(piece.offset);
        segment.for_each_message(piece, |one| offsets.push(one.offset + one.bytes));
        let part = |from: u32, to: u32| {
            let (sequence, offset) = (piece.sequence + u64::from(from), offsets[from as usize]);
            let (count, bytes) = (to - from, offsets[to as usize] - offset);
            Piece { sequence, offset, count, bytes, ..piece }
        };
        let mut from = 0;
        for (base, mut bits) in (0..).step_by(64).zip(blocked.iter().copied()) {
            while bits != 0 {
                let index = base + bits.trailing_zeros();
                if from < index {
                    deliver(part(from, index));
                }
                (from, bits) = (index + 1, bits & (bits - 1));
                self.set_aside(slots[index as usize], part(index, from));
            }
        }
        if from < piece.count {
            deliver(part(from, piece.count));
        }
        (self.buffers.words, self.buffers.offsets) = (blocked, offsets);
    }

    /// Like [`KeyStates::claim_all`], for messages that only become ready.
    pub fn claim_ready(&mut self, segments: &Segments, piece: Piece, mut keep: impl FnMut(Piece)) {
        let mut free = std::mem::take(&mut self.buffers.next);
        free.clear();
        self.claim_all(segments, piece, |piece| free.push(piece));
        for piece in &free {
            self.note_holders(segments, piece);
            keep(*piece);
        }
        self.buffers.next = free;
    }

    /// Like [`KeyStates::finish_claimed`] for messages that keep their own keys busy. Returns the
    /// next messages of these keys: if `sorts`, usually the newest one first.
    pub(super) fn finish_all(
        &mut self,
        segments: &Segments,
        pieces: &[Piece],
        order: PriorityOrder,
        sorts: bool,
    ) -> &[Piece] {
        let Buffers { mut slots, mut words, offsets, mut next } = std::mem::take(&mut self.buffers);
        slots.clear();
        for piece in pieces {
            let segment = &segments[piece.segment];
            slots.extend_from_slice(segment.keys(segment.index(piece.sequence), piece.count));
        }
        slots.iter().for_each(|slot| self.states.prefetch(*slot));
        if !self.aside.mixed.is_empty() {
            slots.iter().filter(|slot| **slot != NO_KEY).for_each(|slot| self.choose(*slot, order));
        }
        // The first place of each key replaces its slot.
        let mut unblocked = 0;
        for slot in &mut slots {
            if *slot == NO_KEY {
                *slot = NIL;
                continue;
            }
            let state = self.states.known(*slot);
            debug_assert!(state.busy, "a message in flight keeps its key busy");
            (state.needed, state.busy) = (state.needed - 1, state.first != NIL);
            unblocked += u64::from(state.needed > 0);
            *slot = state.first;
        }
        self.blocked_messages -= unblocked;
        let mut count = 0;
        for at in 0..slots.len() {
            let place = slots[at];
            slots[count] = place;
            count += usize::from(place != NIL);
        }
        let places = &self.aside.places;
        slots[..count].iter().for_each(|place| prefetch_all(&places[*place]));
        // Numbers are sorted much faster than pieces.
        words.clear();
        words.extend(
            slots[..count].iter().map(|it| !places[*it].piece.sequence << 32 | u64::from(*it)),
        );
        if sorts {
            words.sort_unstable();
        }
        next.clear();
        next.extend(words.iter().map(|word| {
            let Blocked { piece: Piece { sequence, .. }, key, .. } =
                self.aside.places[*word as u32];
            self.note_holder(key, sequence);
            self.cut(*word as u32, sequence..sequence + 1, segments)
        }));
        self.buffers = Buffers { slots, words, offsets, next };
        &self.buffers.next
    }
}

heap!(Buffers: slots, words, offsets, next);
