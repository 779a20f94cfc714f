//! Lets an urgent message take its key from a less urgent one that is only ready.
//!
//! A ready message keeps its key busy, however long it waits in its own priority. So each key has
//! a note of the last message that became ready for it, its *holder*. If a higher priority waits
//! for the key as well, the key is *contested*, and the next take looks at it.

use ringway_protocol::PriorityOrder;

use super::KeyStates;
use crate::log::logs::priority_of;
use crate::log::piece::Piece;
use crate::log::segment::NO_KEY;
use crate::log::segments::Segments;
use crate::state::queue::Queue;

impl KeyStates {
    /// Notes that messages have become ready, and keep their keys busy.
    #[inline]
    pub fn note_holders(&mut self, segments: &Segments, piece: &Piece) {
        let segment = &segments[piece.segment];
        let keys = segment.keys(segment.index(piece.sequence), piece.count);
        for (sequence, key) in (piece.sequence..).zip(keys).filter(|(_, key)| **key != NO_KEY) {
            self.note_holder(*key, sequence);
        }
    }

    #[inline(always)]
    pub(super) fn note_holder(&mut self, key: u32, sequence: u64) {
        if self.holders.len() <= key as usize {
            self.holders.resize(key as usize + 1, u64::MAX);
        }
        self.holders[key as usize] = sequence;
        let state = self.states.get(key);
        if state.is_mixed || usize::from(state.priority) > priority_of(sequence) {
            self.contested.push(key);
        }
    }

    /// Notes that a key has got its first waiting message of a priority.
    #[inline]
    pub(super) fn note_waiting(&mut self, key: u32, priority: usize) {
        if priority > 0 && self.holder(key).is_some_and(|it| priority_of(it) < priority) {
            self.contested.push(key);
        }
    }

    /// Returns the message that has last become ready for a key. It may be leased or gone by now.
    pub(super) fn holder(&self, key: u32) -> Option<u64> {
        self.holders.get(key as usize).copied().filter(|it| *it != u64::MAX)
    }
}

impl Queue {
    /// Looks at up to so many contested keys of a group. Returns true if a holder has changed.
    #[inline]
    pub fn let_urgent_pass(&mut self, segments: &Segments, group: usize, most: u32) -> bool {
        !self.groups.at(group).keys.contested.is_empty() && self.end_contests(segments, group, most)
    }

    #[inline(never)]
    fn end_contests(&mut self, segments: &Segments, group: usize, most: u32) -> bool {
        let mut has_changed = false;
        for _ in 0..most {
            let Some(key) = self.groups.at_mut(group).keys.contested.pop() else { break };
            let Some((holder, urgent)) = self.outranked(segments, group, key) else { continue };
            let ready = &mut self.logs.of_mut(holder).cursors.at_mut(group).ready;
            let one = ready.take_out(segments, holder, 1).expect("it is ready");
            let keys = &mut self.groups.at_mut(group).keys;
            keys.set_aside_in_order(key, one);
            keys.open(key, urgent);
            let next = keys.release_to_open(key, segments).expect("it waits for the key");
            self.let_follow(segments, group, next);
            has_changed = true;
        }
        has_changed
    }

    /// Returns the holder of a key if it has to let another priority pass, and that priority.
    fn outranked(&mut self, segments: &Segments, group: usize, key: u32) -> Option<(u64, usize)> {
        // Without tenants, a holder is at the front of its priority, whose turn comes soon.
        let is_strict = self.options.priority == PriorityOrder::Strict;
        let keys = Some(&self.groups.at(group).keys).filter(|_| is_strict || self.has_tenants())?;
        let holder = keys.holder(key).filter(|_| keys.first_follower(key).is_none())?;
        let urgent = keys.most_urgent(key).filter(|it| *it > priority_of(holder))?;
        let ready = &self.logs.get(priority_of(holder))?.cursors.at(group).ready;
        let one = ready.first_within(segments, holder..holder + 1, 1)?;
        // The slot may have got another key meanwhile.
        (segments[one.segment].key_of(holder) == key).then_some(())?;
        let gives_way =
            is_strict || self.control().limiter(group).subqueues.has_earlier(segments, &one);
        gives_way.then_some((holder, urgent))
    }
}
