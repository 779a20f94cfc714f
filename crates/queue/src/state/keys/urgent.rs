//! Lets another priority take a key from a message that is only ready.
//!
//! A ready message keeps its key busy, however long it waits in its own priority. So each key has
//! a note of the last message that became ready for it, its *holder*. If another priority waits
//! for the key as well, the key is *contested*, and the next take lets a more urgent message pass.
//! If tenants have limits, the key then stays *disputed*: takes look at such keys in turn, and let
//! any priority pass a holder whose tenant is at its limit. No such tenant takes a key over.
//!
//! A busy tenant may be at its limit whenever the key is free. So after it has got several other
//! messages, the holder stays for one turn of its priority. If even that passes it over, it gives
//! way again.

use ringway_protocol::PriorityOrder;

use super::KeyStates;
use crate::containers::slab::NIL;
use crate::log::logs::priority_of;
use crate::log::piece::Piece;
use crate::log::segment::NO_KEY;
use crate::log::segments::Segments;
use crate::state::queue::Queue;

/// Disputed keys that one take looks at.
const DISPUTED_PER_TAKE: usize = 32;
/// Other messages of its tenant after which a holder stays.
const PASSED_OVER_MAX: u16 = 4;
/// Messages of a tenant within which each weighted priority has a turn: the sum of the weights.
const WEIGHTED_ROUND: u16 = 36;

/// How long a holder has waited for the limit of its tenant.
#[derive(Clone, Copy, Debug)]
pub(super) struct Patience {
    /// The low bits of its sequence.
    holder: u32,
    stays: bool,
    /// The progress of the tenant when `stays` last changed.
    since: u16,
}

impl Patience {
    fn next(before: Option<Self>, holder: &Piece, progress: u16, is_strict: bool) -> Self {
        let new = Self { holder: holder.sequence as u32, stays: false, since: progress };
        let Some(before) = before.filter(|it| it.holder == new.holder) else { return new };
        let most = match before.stays {
            true if is_strict => 1,
            true => WEIGHTED_ROUND,
            false => PASSED_OVER_MAX,
        };
        let is_over = progress.wrapping_sub(before.since) >= most;
        if is_over { Self { stays: !before.stays, ..new } } else { before }
    }
}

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
        self.has_urgent_holders |= priority_of(sequence) > 0;
        if state.is_mixed
            || usize::from(state.priority) != priority_of(sequence) && state.first != NIL
        {
            self.contested.push(key);
        }
    }

    /// Notes that a key has got its first waiting message of a priority.
    #[inline]
    pub(super) fn note_waiting(&mut self, key: u32, priority: usize) {
        let may_differ = priority > 0 || self.has_urgent_holders;
        if may_differ && self.holder(key).is_some_and(|it| priority_of(it) != priority) {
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
        // Without tenants, a holder is at the front of its priority, whose turn comes soon.
        if self.options.priority == PriorityOrder::Weighted && !self.has_tenants() {
            self.groups.at_mut(group).keys.contested.clear();
        }
        // A checkpoint has the limits after the messages.
        let has_limits = self.has_tenants()
            && (segments.changes.is_standby || self.control().limiter(group).tenants.have_limits());
        let mut has_changed = false;
        for _ in 0..most {
            let Some(key) = self.groups.at_mut(group).keys.contested.pop() else { break };
            let Some(is_handed_over) = self.decide_holder(segments, group, key) else { continue };
            has_changed |= is_handed_over;
            self.groups.at_mut(group).keys.disputed.extend(has_limits.then_some(key));
        }
        has_changed
    }

    /// Looks at the next disputed keys of a group. Returns true if a holder has changed.
    #[inline]
    pub fn pass_limited_holders(&mut self, segments: &Segments, group: usize) -> bool {
        let mut has_changed = false;
        for _ in 0..self.groups.at(group).keys.disputed.len().min(DISPUTED_PER_TAKE) {
            let keys = &mut *self.groups.at_mut(group).keys;
            let next = keys.disputed.range(keys.next_disputed..).chain(&keys.disputed).next();
            let key = *next.expect("a round removes at most one");
            keys.next_disputed = key + 1;
            match self.decide_holder(segments, group, key) {
                Some(is_handed_over) => has_changed |= is_handed_over,
                None => _ = self.groups.at_mut(group).keys.disputed.remove(&key),
            }
        }
        has_changed
    }

    /// Hands a key over if its holder has to give way, and returns whether it did. Returns `None`
    /// if the key has no ready holder, or no other priority waits for it.
    #[inline(never)]
    fn decide_holder(&mut self, segments: &Segments, group: usize, key: u32) -> Option<bool> {
        let holder = self.ready_holder(segments, group, key)?;
        let (own, has_tenants) = (priority_of(holder.sequence), self.has_tenants());
        let (keys, control) = (&self.groups.at(group).keys, self.control.as_mut());
        let mut limiter = control.filter(|_| has_tenants).map(|it| it.limiter(group));
        let mut allows =
            |one: &Piece| limiter.as_mut().is_none_or(|it| it.allows_in_selection(segments, one));
        let mut firsts = keys.firsts(key).filter(|it| priority_of(it.sequence) != own).peekable();
        firsts.peek()?;
        let Some(next) = firsts.find(|it| allows(it)).map(|it| priority_of(it.sequence)) else {
            return Some(false);
        };
        drop(firsts);
        let is_strict = self.options.priority == PriorityOrder::Strict;
        let is_limited = !allows(&holder);
        let progress =
            limiter.as_mut().filter(|_| is_limited).map(|it| it.progress_of(segments, &holder));
        let before = keys.aside.mixed.get(&key).and_then(|it| it.gave_way[own]);
        let patience = progress.map(|it| Patience::next(before, &holder, it, is_strict));
        let is_stuck = patience.is_some_and(|it| !it.stays);
        let is_outranked = next > own
            && (is_strict || limiter.is_some_and(|it| it.subqueues.has_earlier(segments, &holder)));
        let gives_way = is_stuck || is_outranked;
        if gives_way {
            self.hand_key_over(segments, group, &holder, next);
        }
        if patience.is_some() {
            let mixed = self.groups.at_mut(group).keys.aside.mixed.get_mut(&key);
            mixed.expect("two priorities have waited at once").gave_way[own] = patience;
        }
        Some(gives_way)
    }

    /// Returns the holder of a key if it is ready, and no batch depends on it.
    fn ready_holder(&self, segments: &Segments, group: usize, key: u32) -> Option<Piece> {
        self.groups.at(group).keys.first_follower(key).is_none().then_some(())?;
        self.waiting_holder(segments, group, key)
    }

    /// Returns the holder of a key if it is ready.
    pub fn waiting_holder(&self, segments: &Segments, group: usize, key: u32) -> Option<Piece> {
        let holder = self.groups.at(group).keys.holder(key)?;
        let cursor = self.logs.get(priority_of(holder))?.cursors.at(group);
        // The slot may have got another key meanwhile.
        cursor
            .returned_one(segments, holder)
            .filter(|it| segments[it.segment].key_of(holder) == key)
    }

    /// Sets a holder aside again, and makes the first message of another priority ready.
    pub(super) fn hand_key_over(
        &mut self,
        segments: &Segments,
        group: usize,
        holder: &Piece,
        priority: usize,
    ) {
        let key = self.set_holder_aside(segments, group, holder);
        let keys = &mut self.groups.at_mut(group).keys;
        keys.open(key, priority);
        let next = keys.release_to_open(key, segments).expect("it waits for the key");
        self.let_follow(segments, group, next);
    }

    /// Sets a holder aside again, and returns its key, which stays busy.
    pub(super) fn set_holder_aside(
        &mut self,
        segments: &Segments,
        group: usize,
        holder: &Piece,
    ) -> u32 {
        let key = segments[holder.segment].key_of(holder.sequence);
        let cursor = self.logs.of_mut(holder.sequence).cursors.at_mut(group);
        let one = cursor.remove_returned(segments, holder.sequence).expect("it is ready");
        self.groups.at_mut(group).keys.set_aside_in_order(key, one);
        key
    }
}
