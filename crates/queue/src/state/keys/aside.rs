//! Keeps the messages that are set aside: for each key and priority a list, oldest first.
//!
//! Most lists are short, and a message is found by walking its list. The rest of a long list is
//! indexed by sequence, so that finding one message never visits all that wait.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;

use super::priorities::Mixed;
use super::{FREE_STATE, KeyStates, State};
use crate::containers::heap::{Heap, heap};
use crate::containers::pages::Table;
use crate::containers::slab::{NIL, Slab};
use crate::log::Log;
use crate::log::logs::{SCHEDULED, priority_of};
use crate::log::piece::Piece;
use crate::log::segment::NO_KEY;
use crate::log::segments::Segments;

/// The places of one list that are not indexed.
const WALKED_MAX: u8 = 16;

/// The lists of all keys of a group.
#[derive(Default, Debug)]
pub(super) struct Aside {
    pub places: Slab<Blocked>,
    /// The indexed places by the end of their pieces, which does not change when their first
    /// message leaves.
    index: BTreeMap<u64, u32>,
    /// For each priority, a sequence before which no message is set aside.
    lowest: Vec<Cell<u64>>,
    /// The number of messages of each priority.
    pub counts: [u32; SCHEDULED],
    /// The number of suspects among them.
    suspects: u32,
    /// The number of those that were delivered before.
    delivered: u32,
    pub mixed: BTreeMap<u32, Box<Mixed>>,
}

impl Aside {
    pub const EMPTY: Self = Self {
        places: Slab::new(),
        index: BTreeMap::new(),
        lowest: Vec::new(),
        counts: [0; SCHEDULED],
        suspects: 0,
        delivered: 0,
        mixed: BTreeMap::new(),
    };
}

/// Adjacent messages of a key that are set aside, or a free place, whose piece is empty.
#[derive(Clone, Copy, Debug)]
pub(super) struct Blocked {
    pub piece: Piece,
    pub key: u32,
    previous: u32,
    pub next: u32,
    is_indexed: bool,
}

impl Blocked {
    const FREE: Self = {
        let piece = Piece::unseen(0, NIL, 0, 0);
        Self { piece, key: NO_KEY, previous: NIL, next: NIL, is_indexed: false }
    };
}

/// Knows the lengths of records.
pub(crate) trait Split {
    /// Cuts off and returns the messages of a piece before a sequence.
    fn split(&self, piece: &mut Piece, sequence: u64) -> Piece;
}

impl Split for Segments {
    #[inline]
    fn split(&self, piece: &mut Piece, sequence: u64) -> Piece {
        Segments::split(self, piece, sequence)
    }
}

impl KeyStates {
    /// Sets messages of one key aside. The key must be busy.
    #[inline(always)]
    pub fn set_aside(&mut self, key: u32, piece: Piece) {
        let state = self.open(key, priority_of(piece.sequence));
        debug_assert!(state.busy);
        let (before, mut is_indexed) = (state.last, state.walked == WALKED_MAX);
        if before != NIL {
            let last = &mut self.aside.places[before];
            is_indexed |= last.is_indexed;
            if last.piece.join(&piece) {
                if last.is_indexed {
                    self.aside.index.remove(&piece.sequence);
                    self.aside.index.insert(piece.end(), before);
                }
                return self.count_aside(&piece);
            }
        }
        self.link(key, before, piece, is_indexed);
    }

    /// Inserts messages after the place `before`, or first if that is `NIL`. Their list must be
    /// open.
    #[inline(always)]
    pub(super) fn link(&mut self, key: u32, before: u32, piece: Piece, is_indexed: bool) {
        let (state, places) = (self.states.known(key), &mut self.aside.places);
        let next = if before == NIL { state.first } else { places[before].next };
        let place = places.reuse(|| Blocked::FREE);
        places[place] = Blocked { piece, key, previous: before, next, is_indexed };
        *(if before == NIL { &mut state.first } else { &mut places[before].next }) = place;
        *(if next == NIL { &mut state.last } else { &mut places[next].previous }) = place;
        if is_indexed {
            self.aside.index.insert(piece.end(), place);
        } else {
            state.walked += 1;
        }
        if before == NIL {
            self.note_waiting(key, priority_of(piece.sequence));
        }
        self.count_aside(&piece);
    }

    #[inline]
    fn count_aside(&mut self, piece: &Piece) {
        self.count += piece.count;
        self.aside.counts[priority_of(piece.sequence)] += piece.count;
        self.aside.delivered += piece.count * u32::from(piece.deliveries > 0);
        self.aside.suspects += piece.count * u32::from(piece.is_suspect());
        if let Some(lowest) = self.aside.lowest.get(priority_of(piece.sequence)) {
            lowest.set(lowest.get().min(piece.sequence));
        } else {
            self.aside.lowest.resize(SCHEDULED, Cell::new(0));
        }
    }

    #[inline(always)]
    fn count_gone(&mut self, piece: &Piece, count: u32) {
        self.count -= count;
        self.aside.counts[priority_of(piece.sequence)] -= count;
        self.aside.delivered -= count * u32::from(piece.deliveries > 0);
        self.aside.suspects -= count * u32::from(piece.is_suspect());
    }

    /// Returns how many messages are set aside after a delivery.
    pub fn delivered_aside(&self) -> u32 {
        self.aside.delivered
    }

    /// Returns true if suspects are set aside, because they have let other priorities pass.
    pub fn has_suspects(&self) -> bool {
        self.aside.suspects > 0
    }

    /// Takes all messages of a place out, and frees it.
    #[inline(always)]
    fn unlink(&mut self, at: u32) -> Piece {
        let places = &mut self.aside.places;
        let Blocked { piece, key, previous, next, is_indexed } = places[at];
        let state = self.states.known(key);
        *(if previous == NIL { &mut state.first } else { &mut places[previous].next }) = next;
        *(if next == NIL { &mut state.last } else { &mut places[next].previous }) = previous;
        places[at].piece.count = 0;
        places.free(at);
        if is_indexed {
            self.aside.index.remove(&piece.end());
        } else {
            state.walked -= 1;
        }
        self.count_gone(&piece, piece.count);
        piece
    }

    /// Takes the messages in a range out of a place, whose list must be open.
    #[inline(always)]
    pub(super) fn cut(&mut self, at: u32, range: Range<u64>, records: &impl Split) -> Piece {
        let Piece { sequence, count, .. } = self.aside.places[at].piece;
        match range.start <= sequence && sequence + u64::from(count) <= range.end {
            true => self.unlink(at),
            false => self.cut_part(at, range, records),
        }
    }

    fn cut_part(&mut self, at: u32, range: Range<u64>, records: &impl Split) -> Piece {
        let Blocked { piece: mut rest, key, previous, .. } = self.aside.places[at];
        let front = records.split(&mut rest, range.start);
        let found = records.split(&mut rest, range.end);
        if rest.count == 0 {
            self.unlink(at);
        } else {
            self.aside.places[at].piece = rest;
            self.count_gone(&rest, front.count + found.count);
        }
        if front.count > 0 {
            self.link(key, previous, front, true);
        }
        found
    }

    /// Returns the place of a message, if it is set aside.
    pub(super) fn place_of(&self, key: u32, sequence: u64) -> Option<u32> {
        let has_it = |at: &u32| {
            let piece = &self.aside.places[*at].piece;
            (piece.sequence..piece.end()).contains(&sequence)
        };
        let list = self.list(key, priority_of(sequence));
        let (mut at, mut left) = (list.first, list.walked);
        let indexed = self.aside.index.range(sequence + 1..).next().map(|(_, at)| *at);
        indexed.filter(has_it).or_else(|| {
            while left > 0 && !has_it(&at) {
                let place = &self.aside.places[at];
                (at, left) = (place.next, left - u8::from(!place.is_indexed));
            }
            (left > 0).then_some(at)
        })
    }

    /// Returns the piece of a message, if it is set aside.
    pub fn aside_with(&self, key: u32, sequence: u64) -> Option<&Piece> {
        (self.count > 0 && key != NO_KEY).then_some(())?;
        self.place_of(key, sequence).map(|at| &self.aside.places[at].piece)
    }

    /// Takes a message out, if it is set aside.
    pub fn remove(&mut self, key: u32, sequence: u64, records: &impl Split) -> Option<Piece> {
        (self.count > 0 && key != NO_KEY).then_some(())?;
        let at = self.place_of(key, sequence)?;
        self.open(key, priority_of(sequence));
        Some(self.cut(at, sequence..sequence + 1, records))
    }

    /// Returns the first sequence in a range of a log that is set aside, and its segment. Visits
    /// the messages before it, but the first ones of the log only once.
    pub fn first_aside(
        &self,
        log: &Log,
        segments: &Segments,
        range: Range<u64>,
    ) -> Option<(u64, u32)> {
        let lowest = self.aside.lowest.get(priority_of(range.start)).filter(|_| self.count > 0)?;
        let from = range.start.max(lowest.get());
        let slots =
            log.slots_from(segments, log.find(segments, from).filter(|_| from < range.end)?);
        let mut slots = slots.take_while(|slot| segments[*slot].first_sequence < range.end);
        let found = slots.find_map(|slot| {
            let segment = &segments[slot];
            let [first, end] = [from.max(segment.first_sequence), range.end.min(segment.end())];
            let is_aside = |it: &u64| self.aside_with(segment.key_of(*it), *it).is_some();
            (first..end).filter(|it| !segment.is_gone(*it)).find(is_aside).map(|it| (it, slot))
        });
        if from == lowest.get() || range.start <= log.earliest(segments) {
            lowest.set(found.map_or(range.end, |(sequence, _)| sequence));
        }
        found
    }

    /// Takes out all messages that are set aside, without visiting them.
    pub fn drain(&mut self) -> Drained {
        for state in &mut self.states.0 {
            *state = State { needed: state.needed, busy: state.busy, ..FREE_STATE };
        }
        self.count = 0;
        Drained { aside: std::mem::take(&mut self.aside), at: 0 }
    }

    /// Returns the messages that are set aside, in no particular order.
    pub fn pieces(&self) -> impl Iterator<Item = &Piece> {
        self.aside.places.iter().map(|blocked| &blocked.piece).filter(|piece| piece.count > 0)
    }
}

impl Table for Aside {
    fn free_some(&mut self) -> bool {
        self.index.free_some() || self.mixed.free_some()
    }
}

/// Messages that were set aside, and belong to no key any more.
#[derive(Debug)]
pub(crate) struct Drained {
    aside: Aside,
    /// The first place that may still have some.
    at: u32,
}

impl Drained {
    /// Removes up to so many adjacent messages, in no particular order.
    pub fn next(&mut self, records: &impl Split, messages_max: u32) -> Option<Piece> {
        while self.aside.places.get(self.at)?.piece.count == 0 {
            self.at += 1;
        }
        let rest = &mut self.aside.places[self.at].piece;
        Some(records.split(rest, rest.sequence + u64::from(messages_max)))
    }
}

impl Table for Drained {
    fn free_some(&mut self) -> bool {
        self.aside.free_some()
    }
}

heap!(Drained: aside);

impl Heap for Aside {
    fn heap_bytes(&self) -> usize {
        let mixed = self.mixed.heap_bytes() + self.mixed.len() * size_of::<Mixed>();
        self.places.heap_bytes() + self.index.heap_bytes() + self.lowest.heap_bytes() + mixed
    }
}
