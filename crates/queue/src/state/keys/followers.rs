//! Keeps the order of a key of which a take or a move has got several messages.
//!
//! The oldest of them keeps the key busy, as in any queue. The later ones are its *followers* while
//! they are leased or delayed. A follower that returns is set aside again, so a message is never
//! ready while an earlier one of its key is in flight. When the oldest message ends, the next one
//! takes its place, whether it is a follower or set aside. No other priority gets a key that has
//! followers.

use ringway_protocol::PriorityOrder;

use super::{KeyStates, RECENT_KEYS, State};
use crate::containers::slab::NIL;
use crate::log::logs::priority_of;
use crate::log::piece::Piece;
use crate::log::segment::NO_KEY;
use crate::log::segments::Segments;

/// Keys that have a hint at a time.
const HINTS: usize = 1_024;

impl KeyStates {
    #[inline]
    pub fn has_followers(&self) -> bool {
        !self.followers.is_empty()
    }

    /// Returns how many messages wait behind another one of their key.
    pub fn blocked(&self) -> u64 {
        self.blocked_messages - self.followers.len() as u64
    }

    /// Returns a value that is higher the later a key was served.
    pub fn recency(&self, key: u32) -> Option<usize> {
        self.recent.iter().rposition(|recent| *recent == key).filter(|_| key != NO_KEY)
    }

    /// Notes that the oldest message of a key is delivered. Returns the sequence at which its batch
    /// has to end, because that message is still in flight. A message without a key counts as a
    /// batch too, or such messages would go before the last keys for ever.
    pub fn begin_batch(&mut self, key: u32) -> u64 {
        if self.recent.len() == RECENT_KEYS {
            self.recent.pop_front();
        }
        self.recent.push_back(key);
        self.first_follower(key).unwrap_or(u64::MAX)
    }

    /// Returns the next message for the batch of a key, unless other priorities wait for the key.
    pub fn next_follower(&self, key: u32, until: u64, segments: &Segments) -> Option<Piece> {
        let mut piece = *self.first_blocked(key, 0).filter(|_| self.most_urgent(key) == Some(0))?;
        let sequence = piece.sequence;
        (sequence < until).then(|| segments.split(&mut piece, sequence + 1))
    }

    /// Makes that message a follower.
    pub fn take_follower(&mut self, key: u32, sequence: u64, segments: &Segments) {
        self.remove(key, sequence, segments).expect("it is the first one");
        self.followers.insert((key, sequence));
    }

    /// Makes any message that is set aside a follower, and returns it.
    pub fn take_out_of_turn(
        &mut self,
        key: u32,
        sequence: u64,
        segments: &Segments,
    ) -> Option<Piece> {
        self.remove(key, sequence, segments).inspect(|_| _ = self.followers.insert((key, sequence)))
    }

    /// Opens the list to which a message belongs. Returns the place before it, or `NIL`.
    fn seek(&mut self, key: u32, sequence: u64) -> u32 {
        self.hints.resize(HINTS, NIL);
        let State { first, last, .. } = *self.open(key, priority_of(sequence));
        if self.aside.places.get(last).is_some_and(|it| it.piece.end() <= sequence) {
            return last;
        }
        let hint = self.hints[key as usize % HINTS];
        let (mut before, mut at) = match self.aside.places.get(hint) {
            Some(it)
                if it.key == key
                    && it.piece.count > 0
                    && priority_of(it.piece.sequence) == priority_of(sequence)
                    && it.piece.end() <= sequence =>
            {
                (hint, it.next)
            }
            _ => (NIL, first),
        };
        while let Some(it) = self.aside.places.get(at)
            && it.piece.end() <= sequence
        {
            (before, at) = (at, it.next);
        }
        self.hints[key as usize % HINTS] = before;
        before
    }

    /// Makes messages in flight keep their keys busy, or follow the messages that do.
    pub fn claim_or_follow(&mut self, segments: &Segments, piece: &Piece) {
        let segment = &segments[piece.segment];
        let keys = segment.keys(segment.index(piece.sequence), piece.count);
        for (sequence, key) in (piece.sequence..).zip(keys) {
            if *key != NO_KEY && !self.claim(*key) {
                self.followers.insert((*key, sequence));
            }
        }
    }

    /// Like [`KeyStates::release`], for a message that may be a follower or have some.
    #[inline(always)]
    pub fn release_one(
        &mut self,
        key: u32,
        sequence: u64,
        order: PriorityOrder,
        segments: &Segments,
    ) -> Option<Piece> {
        if self.has_followers()
            && let Some(first) = self.first_follower(key)
        {
            return self.release_before(key, first, sequence, segments);
        }
        self.release(key, order, segments)
    }

    /// Ends a message of a key that has followers, of which `first` is the first one.
    #[cold]
    fn release_before(
        &mut self,
        key: u32,
        first: u64,
        ended: u64,
        segments: &Segments,
    ) -> Option<Piece> {
        if self.followers.remove(&(key, ended)) {
            return None;
        }
        if self.first_blocked(key, priority_of(first)).is_none_or(|aside| first < aside.sequence) {
            self.followers.remove(&(key, first));
            return None;
        }
        self.open(key, priority_of(first));
        self.release_to_open(key, segments)
    }

    /// Sets the followers among returning messages aside, and passes the rest to `ready`.
    #[cold]
    pub fn return_followers(
        &mut self,
        segments: &Segments,
        mut piece: Piece,
        mut ready: impl FnMut(Piece),
    ) {
        for sequence in piece.sequence..piece.end() {
            let one = segments.split(&mut piece, sequence + 1);
            let key = segments[one.segment].key_of(sequence);
            match self.followers.remove(&(key, sequence)) {
                true => self.set_aside_in_order(key, Piece { losses: 0, ..one }),
                false => {
                    self.note_holders(segments, &one);
                    ready(one);
                }
            }
        }
    }

    pub(super) fn set_aside_in_order(&mut self, key: u32, piece: Piece) {
        let before = self.seek(key, piece.sequence);
        self.link(key, before, piece, true);
    }

    pub(super) fn first_follower(&self, key: u32) -> Option<u64> {
        self.followers.range((key, 0)..=(key, u64::MAX)).next().map(|(_, sequence)| *sequence)
    }
}
