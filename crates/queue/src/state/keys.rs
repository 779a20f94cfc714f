//! Delivers messages with the same key in order: a group gets the next one only when the one before
//! it is settled.
//!
//! A key is identified by a 64-bit hash. Two keys with the same hash only wait for each other.
//! While a queue holds messages with a key, the key has a slot. The segment stores the slot for
//! each message, so that takes and acknowledgements need not read the record again.
//!
//! For each group, a slot is busy while a message of its key is leased, delayed, or returned and
//! next to be delivered. Messages of a busy key that the group's cursor reaches are *set aside* in
//! a list of the slot. When the key is free again, the first of them is delivered before new
//! messages, and the slot stays busy for it.
//!
//! A message without a key is ordered by its session in the same way, if it has one.
//!
//! A queue without keys has none of these tables. A group whose name ends with `.unkeyed` ignores
//! keys, and can have several messages with the same key in flight.

pub(crate) mod followers;

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use ringway_protocol::Record;

use super::groups::Group;
use super::queue::Queue;
use crate::containers::pages::{Discarded, PAGE, Pages, Table, whole_of};
use crate::containers::rarely::Nothing;
use crate::containers::slab::{NIL, Slab};
use crate::log::piece::{Budget, Piece};
use crate::log::segment::NO_KEY;
use crate::log::segments::Segments;

/// Maximum number of keys without messages that keep their slot, so that using them again is cheap.
const IDLE_MAX: usize = 16_384;
/// Maximum number of slots that a queue keeps when it is empty.
const SLOTS_KEPT_MAX: usize = 2 * IDLE_MAX;
/// A group that has set aside this many messages moves its cursor only to reach a free key.
const BLOCKED_MAX: u32 = 65_536;
/// So many adjacent messages of a busy key are set aside together, without their records.
const BUSY_RUN_MIN: u32 = 256;
/// In a queue with key batches, the keys of so many batches let other keys go first.
pub(crate) const RECENT_KEYS: usize = 16;

const FREE_STATE: State = State { needed: 0, busy: false, first: NIL, last: NIL };

#[derive(Clone, Copy, Debug)]
struct Slot {
    hash: u64,
    /// Number of messages that the queue holds with this key.
    messages: u32,
    /// The next slot at the same place of the table, or the next free slot.
    next: u32,
    /// Whether the slot is in the list `idle`.
    idle: bool,
}

/// The keys of one queue: a hash table that grows by linear hashing, so that no put has to wait
/// until all keys have moved.
#[derive(Debug)]
pub(crate) struct Keys {
    seed: u64,
    /// Whether some message had a session.
    pub has_sessions: bool,
    /// The first slot at each place of the table. There are as many places as slots.
    places: Pages<u32>,
    slots: Pages<Slot>,
    free: u32,
    /// Slots of keys that had no messages when they were added here, oldest first. Some have
    /// messages again.
    idle: VecDeque<u32>,
}

impl Keys {
    /// Creates an empty table. The seed should be hard to guess. Otherwise clients could choose
    /// keys with the same hash, which wait for each other, or keys with the same place, which slow
    /// the table down.
    pub fn new(seed: u64) -> Self {
        let (places, slots, idle) = Default::default();
        let mut keys = Self { seed, has_sessions: false, places, slots, free: NIL, idle };
        // Slot 0 stands for messages without a key.
        keys.add_slot();
        keys
    }

    /// Counts one more message with this key. Returns the slot of the key.
    #[inline]
    pub fn hold(&mut self, key: &[u8]) -> u32 {
        let hash = xxhash_rust::xxh3::xxh3_64_with_seed(key, self.seed);
        let mut slot = *self.places.get(self.places.place_of(hash));
        while slot != NIL {
            let key = self.slots.get_mut(slot as usize);
            if key.hash == hash {
                key.messages += 1;
                return slot;
            }
            slot = key.next;
        }
        self.create(hash)
    }

    /// Counts one more message with the key or session of this record, which must have one.
    #[cold]
    pub fn hold_record(&mut self, record: &Record<'_>) -> u32 {
        self.has_sessions |= record.session().is_some();
        self.hold(record.ordered_by().expect("the message has a key or a session"))
    }

    /// Creates the slot of a key for its first message.
    #[inline(never)]
    fn create(&mut self, hash: u64) -> u32 {
        if self.free == NIL {
            self.free = self.add_slot();
        }
        let slot = self.free;
        let new = self.slots.get_mut(slot as usize);
        self.free = std::mem::replace(new, Slot { hash, messages: 1, next: NIL, idle: false }).next;
        self.link(slot);
        slot
    }

    /// Adds a free slot, and a place that takes over some keys of an existing place.
    fn add_slot(&mut self) -> u32 {
        self.slots.push(Slot { hash: 0, messages: 0, next: NIL, idle: false });
        self.places.push(NIL);
        let places = self.places.len;
        if places > 1 {
            let mut next = std::mem::replace(self.places.get_mut(whole_of(places)), NIL);
            while next != NIL {
                let slot = next;
                next = self.slots.get(slot as usize).next;
                self.link(slot);
            }
        }
        (places - 1) as u32
    }

    /// Makes the slot of a key the first one at its place.
    fn link(&mut self, slot: u32) {
        let key = self.slots.get_mut(slot as usize);
        let first = self.places.get_mut(self.places.place_of(key.hash));
        key.next = std::mem::replace(first, slot);
    }

    /// Frees the slot of a key without messages.
    fn unlink(&mut self, slot: u32) {
        let Slot { hash, next, .. } = *self.slots.get(slot as usize);
        let first = self.places.get_mut(self.places.place_of(hash));
        if *first == slot {
            *first = next;
        } else {
            let mut before = *first;
            while self.slots.get(before as usize).next != slot {
                before = self.slots.get(before as usize).next;
            }
            self.slots.get_mut(before as usize).next = next;
        }
        self.slots.get_mut(slot as usize).next = std::mem::replace(&mut self.free, slot);
    }

    /// Counts one message fewer with this key.
    #[inline]
    pub fn let_go(&mut self, slot: u32) {
        let key = self.slots.get_mut(slot as usize);
        key.messages -= 1;
        if key.messages == 0 && !key.idle {
            key.idle = true;
            self.idle.push_back(slot);
            if self.idle.len() > IDLE_MAX {
                self.forget_idle();
            }
        }
    }

    /// Returns true if the table has become so large that an empty queue should not keep it.
    pub fn are_many(&self) -> bool {
        self.slots.len > SLOTS_KEPT_MAX
    }

    #[cold]
    fn forget_idle(&mut self) {
        // Check two keys in each call, so that the list shrinks even if every message has a new
        // key.
        for _ in 0..2 {
            let Some(slot) = self.idle.pop_front() else { return };
            let key = self.slots.get_mut(slot as usize);
            key.idle = false;
            if key.messages == 0 {
                self.unlink(slot);
            }
        }
    }
}

impl Table for Keys {
    fn free_some(&mut self) -> bool {
        self.places.free_page();
        self.slots.free_page()
    }
}

impl Queue {
    /// Marks messages as done for a group, and releases their keys.
    #[inline(always)]
    pub(super) fn finish(
        &mut self,
        segments: &mut Segments,
        group: usize,
        piece: &Piece,
        claimed: bool,
    ) {
        if self.keys.is_some() {
            self.release_keys(segments, group, piece, claimed);
        }
        self.logs.of_mut(piece.sequence).settle(segments, piece);
        if !self.logs.is_single() {
            self.logs.shrink(segments);
        }
    }

    /// Releases the keys of messages that are done for a group.
    fn release_keys(&mut self, segments: &Segments, group: usize, piece: &Piece, claimed: bool) {
        let segment = &segments[piece.segment];
        let from = segment.index(piece.sequence);
        let cursors = &self.logs.of_mut(piece.sequence).cursors;
        let several = cursors.active > 1 || segment.done.is_shared();
        let keys = self.keys.as_deref_mut().expect("the queue has keys");
        for (index, slot) in (from..).zip(segment.keys(from, piece.count)) {
            if *slot == NO_KEY {
                continue;
            }
            let states = &mut self.groups.at_mut(group).keys;
            let sequence = segment.first_sequence + u64::from(index);
            if !claimed {
                states.finish(*slot);
            } else if let Some(next) = states.finish_claimed(*slot, sequence, segments) {
                // The next message with this key may have another priority.
                self.logs.of_mut(next.sequence).cursors.at_mut(group).give_back(next);
            }
            if !several || self.logs.of_mut(sequence).needing(segment, sequence) == 1 {
                keys.let_go(*slot);
            }
        }
    }

    /// Stores the key slots of the newest messages of a priority, and notes that every group needs
    /// these messages.
    pub fn label(&mut self, segments: &mut Segments, priority: usize, slots: &[u32]) {
        if slots.is_empty() {
            return;
        }
        self.logs.at_mut(priority).label(segments, slots);
        for group in self.groups.iter_mut() {
            let states = &mut *group.keys;
            slots.iter().filter(|slot| **slot != NO_KEY).for_each(|slot| states.need(*slot));
        }
    }

    /// Counts the messages with keys that a new group needs. Visits each message after its cursor.
    pub fn count_keys(&mut self, segments: &Segments, group: usize) {
        if self.keys.is_none() {
            return;
        }
        for priority in self.logs.urgent_first() {
            let states = &mut *self.groups.at_mut(group).keys;
            for (slot, index, count) in self.logs.at(priority).ahead(segments, group, 0) {
                let slots = segments[slot].keys(index, count).iter();
                slots.filter(|slot| **slot != NO_KEY).for_each(|slot| states.need(*slot));
            }
        }
    }

    /// Delivers the messages of a new piece whose keys are free, and sets the remaining messages
    /// aside.
    pub fn claim_keys(
        states: &mut KeyStates,
        segments: &Segments,
        piece: Piece,
        mut deliver: impl FnMut(Piece),
    ) {
        let segment = &segments[piece.segment];
        let slots = segment.keys(segment.index(piece.sequence), piece.count);
        let (mut rest, mut run) = (piece, 0);
        for slot in slots {
            if *slot == NO_KEY || states.claim(*slot) {
                run += 1;
                continue;
            }
            if run > 0 {
                deliver(rest.split_front(run, segment.span(rest.offset, run)));
                run = 0;
            }
            let one = rest.split_front(1, segment.span(rest.offset, 1));
            states.set_aside(*slot, one);
        }
        if rest.count > 0 {
            deliver(rest);
        }
    }

    /// Returns how many more messages a group may set aside.
    #[inline]
    pub fn room_aside(&self, index: usize) -> u32 {
        let group = self.groups.at(index);
        match BLOCKED_MAX.saturating_sub(group.keys.count) {
            0 if self.ready_for(index, group) > 0 => BLOCKED_MAX,
            room => room,
        }
    }

    /// Sets a group's next new messages aside if many of them have the same busy key. Returns their
    /// number.
    pub fn pass_busy_run(
        &mut self,
        segments: &mut Segments,
        group: usize,
        priority: usize,
    ) -> Option<u32> {
        let (log, states) = (self.logs.at_mut(priority), &mut self.groups.at_mut(group).keys);
        (states.count >= BUSY_RUN_MIN).then(|| log.step_over_holes(segments, group))??;
        let (slot, index, count) = log.ahead(segments, group, 0).next()?;
        let keys = segments[slot].keys(index, count);
        let key = *keys.first().filter(|key| states.is_busy(**key))?;
        let run = keys.iter().take_while(|other| **other == key).count() as u32;
        let piece = (run >= BUSY_RUN_MIN).then(|| {
            log.next_ahead(segments, group, Budget { messages_max: run, bytes_max: u32::MAX }, true)
        })??;
        states.set_aside(key, piece);
        Some(piece.count)
    }

    /// If the queue is empty, frees key tables that have become very large, and forgets that the
    /// queue had messages with their own time to live.
    #[inline]
    pub fn rest(&mut self, discarded: &mut Discarded) {
        let many = self.keys.as_deref().is_some_and(Keys::are_many);
        if (many || self.mortal) && self.logs.live() == 0 && self.logs.kept().messages == 0 {
            self.mortal = false;
            if many {
                self.discard_keys(discarded);
            }
        }
    }

    /// Discards the keys of the queue, and the key states of each group.
    pub fn discard_keys(&mut self, discarded: &mut Discarded) {
        if let Some(keys) = self.keys.take() {
            discarded.add(keys);
        }
        for states in self.groups.iter_mut().filter_map(Group::take_keys) {
            discarded.add(states);
        }
    }
}

/// The state of a key for one group.
#[derive(Clone, Copy, Debug)]
struct State {
    /// Number of messages with this key that the group is not done with.
    needed: u32,
    busy: bool,
    /// The first and the last message of this key that are set aside, by their place in `blocked`.
    first: u32,
    last: u32,
}

/// The states of keys by slot, in pages that are created when they are first needed.
#[derive(Default, Debug)]
struct States(Vec<Vec<State>>);

impl States {
    #[inline]
    fn get(&self, slot: u32) -> State {
        let page = self.0.get(slot as usize / PAGE);
        page.and_then(|page| page.get(slot as usize % PAGE)).copied().unwrap_or(FREE_STATE)
    }

    #[inline]
    fn get_mut(&mut self, slot: u32) -> &mut State {
        let (page, index) = (slot as usize / PAGE, slot as usize % PAGE);
        if self.0.get(page).is_none_or(|page| page.len() <= index) {
            self.make(page, index);
        }
        &mut self.0[page][index]
    }

    /// Returns the state of a key. The group must have needed a message with this key before.
    #[inline]
    fn known(&mut self, slot: u32) -> &mut State {
        &mut self.0[slot as usize / PAGE][slot as usize % PAGE]
    }

    #[cold]
    fn make(&mut self, page: usize, index: usize) {
        if self.0.len() <= page {
            self.0.resize_with(page + 1, Vec::new);
        }
        self.0[page].resize(index + 1, FREE_STATE);
    }
}

/// Adjacent messages of a key that are set aside, or a free place, whose piece is empty. `next` has
/// the next messages of the key.
#[derive(Clone, Copy, Debug)]
struct Blocked {
    piece: Piece,
    key: u32,
    next: u32,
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

/// The keys of a queue from the view of one group.
#[derive(Default, Debug)]
pub(crate) struct KeyStates {
    states: States,
    blocked: Slab<Blocked>,
    /// Number of messages that are set aside.
    pub count: u32,
    /// Number of messages that wait behind another one of their key, whether they are set aside or
    /// not seen yet. For each key, this is one less than the group needs.
    pub blocked_messages: u64,
    /// Whether the group ignores keys. If so, no key is ever busy.
    pub are_ignored: bool,
    /// The keys and sequences of messages that are in flight behind another one of their key.
    followers: BTreeSet<(u32, u64)>,
    /// The keys of the last batches, oldest first.
    recent: VecDeque<u32>,
    /// For some keys, a place near which a move has taken or returned a message. Without these, a
    /// move would pass all earlier messages of a key for each one.
    hints: Vec<u32>,
    /// The sequences of messages with pending letters. Their keys do not count them.
    passed: BTreeSet<u64>,
}

impl Nothing for KeyStates {
    const NOTHING: &'static Self = &Self {
        states: States(Vec::new()),
        blocked: Slab::new(),
        count: 0,
        blocked_messages: 0,
        are_ignored: false,
        followers: BTreeSet::new(),
        recent: VecDeque::new(),
        hints: Vec::new(),
        passed: BTreeSet::new(),
    };
}

impl KeyStates {
    /// Notes that the group needs one more message with this key.
    #[inline]
    pub fn need(&mut self, slot: u32) {
        let state = self.states.get_mut(slot);
        state.needed += 1;
        let is_behind = state.needed > 1 && !self.are_ignored;
        self.blocked_messages += u64::from(is_behind);
    }

    /// Notes that the group is done with a message with this key.
    #[inline]
    pub fn finish(&mut self, slot: u32) {
        let state = self.states.known(slot);
        state.needed -= 1;
        self.blocked_messages -= u64::from(state.needed > 0 && !self.are_ignored);
    }

    /// Like [`KeyStates::finish`] and [`KeyStates::release_one`], for a message in flight.
    #[inline]
    pub fn finish_claimed(
        &mut self,
        slot: u32,
        sequence: u64,
        segments: &Segments,
    ) -> Option<Piece> {
        if !self.passed.is_empty() && self.passed.remove(&sequence) {
            return None;
        }
        self.finish(slot);
        self.release_one(slot, sequence, segments)
    }

    /// Lets a key treat a message as done that stays until its letter has room. Returns the next
    /// message, if this one has kept the key busy.
    pub fn let_pass(
        &mut self,
        slot: u32,
        sequence: u64,
        claimed: bool,
        segments: &Segments,
    ) -> Option<Piece> {
        (slot != NO_KEY).then(|| self.finish(slot))?;
        self.note_passed(slot, sequence);
        claimed.then(|| self.release_one(slot, sequence, segments))?
    }

    /// Notes that the key of a message does not count it.
    pub fn note_passed(&mut self, slot: u32, sequence: u64) {
        self.passed.extend(Some(sequence).filter(|_| slot != NO_KEY));
    }

    /// Returns true if a message with this key is in flight, or is the next one to be delivered.
    pub fn is_busy(&self, slot: u32) -> bool {
        self.states.get(slot).busy
    }

    /// Returns how many messages with this key the group needs.
    pub fn needed(&self, slot: u32) -> u32 {
        self.states.get(slot).needed
    }

    /// Makes a key busy. Returns false if it was busy already, and its message cannot be delivered
    /// yet.
    #[inline]
    pub fn claim(&mut self, slot: u32) -> bool {
        self.are_ignored || !std::mem::replace(&mut self.states.get_mut(slot).busy, true)
    }

    /// Sets messages of one key aside. The key must be busy.
    pub fn set_aside(&mut self, slot: u32, piece: Piece) {
        let state = self.states.known(slot);
        debug_assert!(state.busy);
        self.count += piece.count;
        if state.last != NIL && self.blocked[state.last].piece.join(&piece) {
            return;
        }
        let place = self.blocked.insert(Blocked { piece, key: slot, next: NIL });
        match std::mem::replace(&mut state.last, place) {
            NIL => state.first = place,
            last => self.blocked[last].next = place,
        }
    }

    /// Takes the messages in a range out of the place `at`, which follows the place `before`.
    #[inline]
    fn cut(&mut self, before: u32, at: u32, range: Range<u64>, records: &impl Split) -> Piece {
        let Blocked { piece: mut rest, key, mut next } = self.blocked[at];
        let (front, found) =
            (records.split(&mut rest, range.start), records.split(&mut rest, range.end));
        let (state, mut last) = (self.states.known(key), at);
        if front.count > 0 && rest.count > 0 {
            next = self.blocked.insert(Blocked { piece: rest, key, next });
            last = next;
        } else if front.count + rest.count == 0 {
            match before {
                NIL => state.first = next,
                before => self.blocked[before].next = next,
            }
            self.blocked.free(at);
            last = before;
        }
        self.blocked[at] = Blocked { piece: if front.count > 0 { front } else { rest }, key, next };
        if state.last == at {
            state.last = last;
        }
        self.count -= found.count;
        found
    }

    /// Releases a key whose message in flight is settled. If messages of this key are set aside,
    /// returns the first one, which must be delivered next. The key stays busy for it.
    #[inline]
    pub fn release(&mut self, slot: u32, records: &impl Split) -> Option<Piece> {
        if self.are_ignored {
            return None;
        }
        let state = self.states.known(slot);
        debug_assert!(state.busy, "a message in flight keeps its key busy");
        let first = state.first;
        if first == NIL {
            state.busy = false;
            return None;
        }
        let sequence = self.blocked[first].piece.sequence;
        Some(self.cut(NIL, first, sequence..sequence + 1, records))
    }

    /// Drops messages that are set aside and that the group does not need any more. `drops` returns
    /// the first range of them that overlaps a piece. Returns their number. Visits each place.
    pub fn drop_where(
        &mut self,
        drops: impl Fn(&Piece) -> Option<Range<u64>>,
        records: &impl Split,
    ) -> u32 {
        let (before, mut place) = (self.count, 0);
        while let Some(Blocked { piece, key, .. }) = self.blocked.get(place).copied() {
            if piece.count > 0 && drops(&piece).is_some() {
                self.drop_of_key(key, &drops, records);
            }
            place += 1;
        }
        before - self.count
    }

    fn drop_of_key(
        &mut self,
        key: u32,
        drops: impl Fn(&Piece) -> Option<Range<u64>>,
        records: &impl Split,
    ) {
        let (mut before, mut at) = (NIL, self.states.get(key).first);
        while let Some(Blocked { piece, next, .. }) = self.blocked.get(at).copied() {
            if piece.count == 0 {
                at = next;
            } else if let Some(range) = drops(&piece) {
                let dropped = self.cut(before, at, range, records).count;
                self.states.known(key).needed -= dropped;
                self.blocked_messages -= u64::from(dropped);
            } else {
                (before, at) = (at, next);
            }
        }
    }

    /// Takes out a message that is set aside for a key, if it is in its first `looks` places.
    pub fn remove(
        &mut self,
        slot: u32,
        sequence: u64,
        looks: usize,
        records: &impl Split,
    ) -> Option<Piece> {
        let (mut before, mut at) = (NIL, self.states.get(slot).first);
        for _ in 0..looks {
            let Blocked { piece, next, .. } = *self.blocked.get(at)?;
            if (piece.sequence..piece.end()).contains(&sequence) {
                return Some(self.cut(before, at, sequence..sequence + 1, records));
            }
            (before, at) = (at, next);
        }
        None
    }

    /// Returns the sequence of the first message that is set aside for a key. It is delivered next.
    pub fn first_blocked(&self, slot: u32) -> Option<u64> {
        let first = self.blocked.get(self.states.get(slot).first)?;
        Some(first.piece.sequence)
    }

    /// Takes out all messages that are set aside, in no particular order.
    pub fn drain(&mut self, mut visit: impl FnMut(Piece)) {
        let blocked = std::mem::take(&mut self.blocked);
        for Blocked { piece, key, .. } in blocked.iter().filter(|it| it.piece.count > 0) {
            let state = self.states.get_mut(*key);
            (state.first, state.last) = (NIL, NIL);
            visit(*piece);
        }
        self.count = 0;
    }

    /// Returns the messages that are set aside, in no particular order.
    pub fn pieces(&self) -> impl Iterator<Item = &Piece> {
        self.blocked.iter().map(|blocked| &blocked.piece).filter(|piece| piece.count > 0)
    }
}

impl Table for KeyStates {
    fn free_some(&mut self) -> bool {
        self.states.0.pop();
        !self.states.0.is_empty()
    }
}

#[cfg(test)]
mod tests;
