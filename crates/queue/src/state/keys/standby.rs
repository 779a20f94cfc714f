//! Keeps the keys of a standby, which does not choose the next message but is told of it.
//!
//! The leader may have chosen another priority, or have moved a message out of its turn. A named
//! message whose key is busy therefore becomes a [follower](super::followers) first, and then takes
//! the key from a holder that is only ready. A key always belongs to the oldest message of one of
//! its priorities.

use super::KeyStates;
use crate::log::logs::priority_of;
use crate::log::piece::Piece;
use crate::log::segment::NO_KEY;
use crate::log::segments::Segments;
use crate::state::queue::Queue;

impl Queue {
    /// Takes out up to `most` adjacent messages that a group's cursor has passed, and that are not
    /// leased. For their keys, they are in flight then.
    pub fn take_passed(
        &mut self,
        segments: &Segments,
        group: usize,
        sequence: u64,
        most: u32,
    ) -> Option<Piece> {
        let log = self.logs.of_mut(sequence);
        if let Some(piece) = log.cursors.at_mut(group).take_returned(segments, sequence, most) {
            self.unlist(segments, group, piece);
            return Some(piece);
        }
        let holder = self.groups.at_mut(group);
        let delayed = holder.delayed.as_mut();
        delayed.and_then(|it| it.remove_some(segments, sequence, most)).or_else(|| {
            let segment = &segments[log.find(segments, sequence)?];
            let key = (segment.first_sequence <= sequence).then(|| segment.key_of(sequence))?;
            holder.keys.take_out_of_turn(key, sequence, segments)
        })
    }

    /// Takes the keys of messages in flight from ready messages that must wait for them.
    pub fn yield_keys_to(&mut self, segments: &Segments, group: usize, piece: &Piece) {
        if !self.groups.at(group).keys.has_followers() {
            return;
        }
        for sequence in piece.sequence..piece.end() {
            let (key, priority) = (segments[piece.segment].key_of(sequence), priority_of(sequence));
            let Some(holder) = self.waiting_holder(segments, group, key) else { continue };
            let keys = &mut *self.groups.at_mut(group).keys;
            let is_earlier = priority_of(holder.sequence) == priority && holder.sequence < sequence;
            if is_earlier || !keys.is_follower(key, sequence) {
                continue;
            }
            let first = keys.followers.range((key, 0)..).find(|it| priority_of(it.1) == priority);
            let first = *first.expect("this message is one");
            if keys.first_blocked(key, priority).is_some_and(|it| it.sequence < first.1) {
                self.hand_key_over(segments, group, &holder, priority);
            } else {
                keys.followers.remove(&first);
                self.set_holder_aside(segments, group, &holder);
            }
        }
    }

    /// Does that for all followers. A move can have had a key beside a message of another priority,
    /// and have returned its message since.
    pub fn yield_keys_to_followers(&mut self, segments: &Segments) {
        if self.keys.is_none() || self.logs.is_single() {
            return;
        }
        for group in self.groups.indices() {
            for (_, sequence) in self.groups.at(group).keys.followers.clone() {
                let one = self.message(segments, sequence).expect("it is in flight");
                self.yield_keys_to(segments, group, &one);
            }
        }
    }

    /// Lets its key count a message again whose letter was pending, and which is in flight now.
    pub fn need_key_again(&mut self, segments: &mut Segments, group: usize, one: &Piece) {
        if self.keys.is_some() && self.groups.at_mut(group).keys.passed.remove(&one.sequence) {
            // Its slot may have got another key meanwhile.
            let key = self.keys().slot_of(&segments.traits_of(one));
            let index = segments[one.segment].index(one.sequence);
            segments[one.segment].set_key(index, key);
            let keys = &mut self.groups.at_mut(group).keys;
            keys.need_all(&[key]);
            keys.claim_or_follow(segments, one);
        }
    }
}

impl KeyStates {
    /// Returns true if a message is in flight behind another one of its key.
    pub fn is_follower(&self, key: u32, sequence: u64) -> bool {
        key != NO_KEY && self.followers.contains(&(key, sequence))
    }

    /// Returns true if its key does not count a message, because its letter is pending.
    pub fn is_passed(&self, sequence: u64) -> bool {
        self.passed.contains(&sequence)
    }
}
