//! Serves a large take with a few messages of each tenant in one turn.
//!
//! Strict turns scatter a take over the log, and leave old segments almost empty. So each tenant
//! gets one message, and further ones if they are among the oldest, up to a little more than its
//! share. The take then has mostly adjacent messages, in the order of their sequences. What a
//! tenant gets beyond its share adds to its *lead*, which is limited and fades slowly.

use std::collections::VecDeque;

use ringway_memory::prefetch;
use ringway_protocol::limits::TAKE_MESSAGES_MAX;

use super::{Entry, Priority, SKIPPED_PER_CALL_MAX, Turns};
use crate::containers::heap::heap;
use crate::log::piece::{Budget, Piece};
use crate::log::segments::Segments;
use crate::state::selection::Selection;

/// Smaller takes, and takes among fewer tenants, keep strict turns.
const MESSAGES_MIN: u32 = 96;
const TENANTS_MIN: u32 = 8;
/// A tenant may exceed its share of a take by a quarter, within these numbers of messages.
const EXCESS: (u32, u32) = (7, 12);
/// Leads are counted in such parts of a message. They lose one part in `FADING` with each turn.
const PARTS: i32 = 32;
const FADING: i32 = 64;
/// The longest lead, in messages beyond one share.
const LEAD_MAX: i32 = 20;
const INDEX_BITS: u32 = TAKE_MESSAGES_MAX.ilog2();

/// Reused buffers.
#[derive(Default, Debug)]
pub(super) struct Picked {
    /// The messages of a take, and for each its sequence and its index in one number.
    messages: Vec<Piece>,
    order: Vec<u64>,
    /// For each subqueue that has had a turn, how many messages it has given.
    counts: VecDeque<u32>,
}

/// What a subqueue gives in a turn: up to `least` messages in all, and up to `most` as far as they
/// are before `oldest_end`.
#[derive(Clone, Copy)]
struct Quota {
    least: u32,
    most: u32,
    oldest_end: u64,
}

impl Turns<'_> {
    /// Selects the messages of a take, if it is large. All messages must be in memory.
    #[inline(never)]
    pub fn serve_together(
        &mut self,
        segments: &Segments,
        limits: Budget,
        selection: &mut Selection,
    ) {
        let (mut left, tenants) =
            (selection.left(limits).at_most(TAKE_MESSAGES_MAX), self.order.turns.len() as u32);
        if left.messages_max < MESSAGES_MIN || tenants < TENANTS_MIN || self.tenants.have_limits() {
            return;
        }
        self.order.prefetch_turns(left.messages_max);
        let share = left.messages_max / tenants;
        let most = share + (share / 4).clamp(EXCESS.0, EXCESS.1);
        // Some room stays for tenants that have none of the oldest messages.
        let oldest_end = self.ready.end_of_passed(left.messages_max.saturating_sub(tenants / 8));
        let fair = left.messages_max as i32 * PARTS / tenants as i32;
        let mut goes_on = (0..tenants).rev().all(|unserved| {
            let lead = &mut self.order.subqueues[self.order.turns[0] as usize].lead;
            let faded = (i32::from(*lead) * (FADING - 1) / FADING).max(-LEAD_MAX * PARTS) - fair;
            *lead = faded as i16;
            let allowed = (LEAD_MAX + (fair - faded) / PARTS).max(0) as u32;
            let most = most.min(allowed).min(left.messages_max.saturating_sub(unserved)).max(1);
            self.serve_next(segments, 0, Quota { least: 1, most, oldest_end }, &mut left)
        });
        // The rest goes to the tenants that have got least.
        while goes_on && let Some(fewest) = self.picked.counts.iter().min() {
            let tenants = self.order.turns.len() as u32;
            let least = fewest + (left.messages_max / tenants).max(1);
            goes_on = (0..tenants).all(|_| {
                let count = self.picked.counts.pop_front().expect("each has had a turn");
                self.serve_next(
                    segments,
                    count,
                    Quota { least, most: least, oldest_end },
                    &mut left,
                )
            });
        }
        self.picked.drain_into(selection);
    }

    /// Gives a turn to the first subqueue, which has given `before` messages. Returns false if the
    /// take is complete.
    #[inline(always)]
    fn serve_next(
        &mut self,
        segments: &Segments,
        before: u32,
        quota: Quota,
        left: &mut Budget,
    ) -> bool {
        let (slot, mut count, mut has_room) = (self.order.turns[0], before, true);
        while count < quota.most && !self.order.is_empty(slot) {
            let entry = self.order.first(slot);
            has_room = left.messages_max > 0
                && entry.bytes <= left.bytes_max
                && *self.skipped < SKIPPED_PER_CALL_MAX;
            if !has_room || count >= quota.least && entry.sequence >= quota.oldest_end {
                break;
            }
            self.order.remove_first(slot, entry.sequence);
            if !self.pick(segments, entry) {
                *self.skipped += 1;
                continue;
            }
            (left.messages_max, left.bytes_max) =
                (left.messages_max - 1, left.bytes_max - entry.bytes);
            count += 1;
        }
        if has_room || count > before {
            self.order.turns.pop_front();
            if self.order.is_empty(slot) {
                self.order.subqueues[slot as usize].takes_turns = false;
            } else {
                let lead = &mut self.order.subqueues[slot as usize].lead;
                *lead = (i32::from(*lead) + (count - before) as i32 * PARTS).min(i16::MAX.into())
                    as i16;
                self.order.turns.push_back(slot);
                self.picked.counts.push_back(count);
            }
        }
        has_room && left.messages_max > 0
    }

    /// Takes the message of an entry out of the ready ones. Returns false if it has gone.
    #[inline(always)]
    fn pick(&mut self, segments: &Segments, entry: Entry) -> bool {
        let Entry { sequence, offset, bytes, place, .. } = entry;
        let Some(segment) = self.ready.take_at(place, sequence) else {
            return self.pick_elsewhere(segments, sequence);
        };
        self.picked.add(Piece { bytes, ..Piece::unseen(sequence, segment, offset, 1) });
        true
    }

    #[inline(never)]
    fn pick_elsewhere(&mut self, segments: &Segments, sequence: u64) -> bool {
        self.ready.take_out(segments, sequence, 1).map(|one| self.picked.add(one)).is_some()
    }
}

impl Priority {
    /// Prefetches the first two entries of the next turns, which lie anywhere.
    fn prefetch_turns(&self, count: u32) {
        let next =
            || self.turns.iter().take(count as usize).map(|it| &self.subqueues[*it as usize]);
        next().for_each(prefetch);
        next().for_each(|subqueue| self.later.prefetch(subqueue.first.next));
    }
}

impl Picked {
    #[inline(always)]
    fn add(&mut self, one: Piece) {
        // The bits that are lost name the priority and the part, which all have in common.
        self.order.push(one.sequence << INDEX_BITS | self.messages.len() as u64);
        self.messages.push(one);
    }

    fn drain_into(&mut self, selection: &mut Selection) {
        self.order.sort_unstable();
        for key in self.order.drain(..) {
            selection.add(self.messages[key as usize % (1 << INDEX_BITS)]);
        }
        self.messages.clear();
        self.counts.clear();
    }
}

heap!(Picked: messages, order, counts);
