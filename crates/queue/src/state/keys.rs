//! Delivers messages with the same key in order: a group gets the next one only when the one before
//! it is settled.
//!
//! A key is identified by a 64-bit hash. Two keys with the same hash only wait for each other.
//! While a queue holds messages with a key, the key has a slot. The segment stores the slot for
//! each message, so that takes and acknowledgements need not read the record again.
//!
//! For each group, a slot is busy while a message of its key is leased, delayed, or returned and
//! next to be delivered. Messages of a busy key that the group's cursor reaches are *set aside* in
//! the slot's list for their priority. When the key is free again, the first message of one list is
//! delivered before new messages, and the slot stays busy for it.
//!
//! A message without a key is ordered by its session in the same way, if it has one.
//!
//! A queue without keys has none of these tables. A group whose name ends with `.unkeyed` ignores
//! keys, and can have several messages with the same key in flight.

mod aside;
mod batches;
pub(crate) mod followers;
mod priorities;
mod renumbering;
mod standby;
mod urgent;

use std::collections::{BTreeSet, VecDeque};

use ringway_memory::prefetch;
use ringway_protocol::{PriorityOrder, Record};

pub(crate) use self::aside::Drained;
use self::aside::{Aside, Split};
use self::batches::Buffers;
use super::groups::Group;
use super::queue::Queue;
use crate::containers::heap::heap;
use crate::containers::names::Names;
use crate::containers::pages::{Discarded, ENTRIES, Table};
use crate::containers::rarely::Nothing;
use crate::containers::slab::NIL;
use crate::limits::INDEXED_MIN;
use crate::log::logs::{SCHEDULED, priority_of};
use crate::log::piece::{Budget, Piece};
use crate::log::segment::NO_KEY;
use crate::log::segments::Segments;
use crate::trials::FastPath;

/// The states that one step frees.
const FREED_STATES: usize = 4_096;
/// With this many messages of a priority set aside, its cursor moves only to reach a free key.
const BLOCKED_MAX: u32 = 65_536;
/// So many adjacent messages of a busy key are set aside together, without their records.
const BUSY_RUN_MIN: u32 = 256;
/// So many of them count as one examined message.
const PASSED_TOGETHER: u32 = 1_024;
/// In a queue with key batches, the keys of so many batches let other keys go first.
pub(crate) const RECENT_KEYS: usize = 16;

const FREE_STATE: State = State {
    needed: 0,
    busy: false,
    is_mixed: false,
    priority: 0,
    walked: 0,
    first: NIL,
    last: NIL,
};

/// The keys of one queue. A slot is in use while some group needs a message with its key.
#[derive(Debug)]
pub(crate) struct Keys {
    /// Whether some message had a session.
    pub has_sessions: bool,
    pub names: Names,
}

impl Keys {
    pub fn new(seed: u64) -> Self {
        Self { has_sessions: false, names: Names::new(seed) }
    }

    /// Returns the slot of a record's key or session. It stays until [`Queue::sweep_keys`].
    #[cold]
    pub fn slot_of(&mut self, record: &Record<'_>) -> u32 {
        self.has_sessions |= record.session().is_some();
        self.names.of(record.ordered_by())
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

    /// Frees the slots of some keys without messages. The groups must have counted all messages.
    #[inline]
    pub fn sweep_keys(&mut self) {
        let Some(keys) = self.keys.as_deref_mut() else { return };
        keys.names.sweep(|slot| self.groups.iter().any(|(_, group)| group.keys.needed(slot) > 0));
    }

    /// Releases the keys of leased messages that are done for a group.
    pub(super) fn release_all(&mut self, segments: &Segments, group: usize, pieces: &[Piece]) {
        // Tenants get their turns in the order in which their messages become ready.
        let (sorts, states) = (!self.has_tenants(), &mut *self.groups.at_mut(group).keys);
        if states.are_ignored || states.has_followers() || !states.passed.is_empty() {
            return pieces.iter().for_each(|it| self.release_keys(segments, group, it, true));
        }
        let next = states.finish_all(segments, pieces, self.options.priority, sorts);
        if segments.outlined > 0 {
            next.iter().for_each(|one| segments.foresee(one));
        }
        let mut priorities = 0_u8;
        for alike in next.chunk_by(|a, b| priority_of(a.sequence) == priority_of(b.sequence)) {
            self.logs.of_mut(alike[0].sequence).cursors.at_mut(group).give_back_all(alike);
            priorities |= 1 << priority_of(alike[0].sequence);
        }
        for priority in (0..SCHEDULED).filter(|it| priorities >> it & 1 == 1) {
            self.list_returns(segments, group, priority);
        }
    }

    /// Releases the keys of messages that are done for a group.
    fn release_keys(&mut self, segments: &Segments, group: usize, piece: &Piece, claimed: bool) {
        let segment = &segments[piece.segment];
        let slots = segment.keys(segment.index(piece.sequence), piece.count);
        if slots.is_empty() {
            return;
        }
        let order = self.options.priority;
        for (sequence, slot) in (piece.sequence..).zip(slots).filter(|(_, it)| **it != NO_KEY) {
            let states = &mut *self.groups.at_mut(group).keys;
            if !claimed {
                states.finish(*slot);
            } else if let Some(next) = states.finish_claimed(*slot, sequence, order, segments) {
                self.let_follow(segments, group, next);
            }
        }
    }

    /// Makes messages ready that were in flight. Those that follow another one are set aside.
    #[inline(always)]
    pub fn give_back(&mut self, segments: &Segments, group: usize, piece: Piece) {
        let cursor = self.logs.of_mut(piece.sequence).cursors.at_mut(group);
        let keys = &mut self.groups.at_mut(group).keys;
        match keys.has_followers() {
            true => keys.return_followers(segments, piece, |one| cursor.give_back(one)),
            false if self.keys.is_none() => cursor.give_back(piece),
            false => {
                keys.note_holders(segments, &piece);
                cursor.give_back(piece);
            }
        }
    }

    /// Makes the message ready for which a key was released.
    pub fn let_follow(&mut self, segments: &Segments, group: usize, next: Piece) {
        self.logs.of_mut(next.sequence).cursors.at_mut(group).give_back(next);
        self.list_returns(segments, group, priority_of(next.sequence));
        segments.foresee(&next);
    }

    /// Stores the key slots of the newest messages of a priority, and notes that every group needs
    /// these messages.
    pub fn label(&mut self, segments: &mut Segments, priority: usize, slots: &[u32]) {
        if slots.is_empty() {
            return;
        }
        self.logs.at_mut(priority).label(segments, slots);
        for group in self.groups.iter_mut() {
            group.keys.need_all(slots);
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
                states.need_all(segments[slot].keys(index, count));
            }
        }
    }

    /// Returns how many more messages of a priority a group may set aside.
    #[inline]
    pub fn room_aside(&self, segments: &Segments, index: usize, priority: usize) -> u32 {
        let group = self.groups.at(index);
        if group.keys.count > 0 && segments.spender.is_used_up() {
            return INDEXED_MIN.saturating_sub(group.keys.aside.counts[priority]);
        }
        match BLOCKED_MAX.saturating_sub(group.keys.aside.counts[priority]) {
            0 if self.ready_for(index, group) > 0 => BLOCKED_MAX,
            room => room,
        }
    }

    /// Sets a group's next new messages aside as far as their keys are busy, if many wait already.
    /// That needs no records, and the limits of a take do not apply. Returns how many count as
    /// examined, which is at most `most` unless they all have one key.
    pub fn pass_busy_run(
        &mut self,
        segments: &mut Segments,
        group: usize,
        priority: usize,
        most: u32,
    ) -> Option<u32> {
        let (log, states) = (self.logs.at_mut(priority), &mut self.groups.at_mut(group).keys);
        (states.count >= BUSY_RUN_MIN).then(|| log.step_over_holes(segments, group))??;
        let (slot, index, count) = log.ahead(segments, group, 0).next()?;
        let keys = segments[slot].keys(index, count);
        let key = *keys.first().filter(|key| states.is_busy(**key))?;
        let run = keys.iter().take_while(|other| **other == key).count() as u32;
        let busy = || keys.iter().take(most as usize).take_while(|it| states.is_busy(**it)).count();
        let messages_max = if run < BUSY_RUN_MIN { busy() as u32 } else { run };
        let piece =
            log.next_ahead(segments, group, Budget { messages_max, bytes_max: u32::MAX }, true)?;
        FastPath::BusyKeys.note_in(|| self.states_of(segments, slot));
        let states = &mut self.groups.at_mut(group).keys;
        if run < BUSY_RUN_MIN {
            states.claim_all(segments, piece, |_| unreachable!("their keys are busy"));
            return Some(piece.count);
        }
        states.set_aside(key, piece);
        Some(piece.count.div_ceil(PASSED_TOGETHER))
    }

    /// Discards the keys of the queue, and the key states of each group.
    pub fn discard_keys(&mut self, discarded: &mut Discarded) {
        self.keys = None;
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
    /// Whether it has [lists](priorities) besides the open one.
    is_mixed: bool,
    /// The priority of the open list.
    priority: u8,
    /// How many places of that list are not indexed.
    walked: u8,
    /// Its first and its last place.
    first: u32,
    last: u32,
}

/// The states of keys by slot.
#[derive(Default, Debug)]
struct States(Vec<State>);

impl States {
    #[inline]
    fn get(&self, slot: u32) -> State {
        self.0.get(slot as usize).copied().unwrap_or(FREE_STATE)
    }

    #[inline(always)]
    fn prefetch(&self, slot: u32) {
        self.0.get(slot as usize).into_iter().for_each(prefetch);
    }

    #[inline(always)]
    fn get_mut(&mut self, slot: u32) -> &mut State {
        if self.0.len() <= slot as usize {
            self.make(slot);
        }
        self.known(slot)
    }

    /// Returns the state of a key. The group must have needed a message with this key before.
    #[inline(always)]
    fn known(&mut self, slot: u32) -> &mut State {
        &mut self.0[slot as usize]
    }

    #[cold]
    fn make(&mut self, slot: u32) {
        self.0.resize(slot as usize + 1, FREE_STATE);
    }
}

/// The keys of a queue from the view of one group.
#[derive(Default, Debug)]
pub(crate) struct KeyStates {
    states: States,
    aside: Aside,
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
    /// For some keys, a place near which a move has returned a message. Without these, a
    /// move would pass all earlier messages of a key for each one.
    hints: Vec<u32>,
    /// The sequences of messages with pending letters. Their keys do not count them.
    passed: BTreeSet<u64>,
    /// By slot, the sequence of the [holder](urgent), and the slots that may need another one.
    holders: Vec<u64>,
    contested: Vec<u32>,
    /// Whether any holder has had a priority above the lowest one.
    has_urgent_holders: bool,
    /// The slots whose holders may have to give way when their tenants reach a limit, and the next
    /// one to look at.
    disputed: BTreeSet<u32>,
    next_disputed: u32,
    buffers: Buffers,
}

impl Nothing for KeyStates {
    const NOTHING: &'static Self = &Self {
        states: States(Vec::new()),
        aside: Aside::EMPTY,
        count: 0,
        blocked_messages: 0,
        are_ignored: false,
        followers: BTreeSet::new(),
        recent: VecDeque::new(),
        hints: Vec::new(),
        passed: BTreeSet::new(),
        holders: Vec::new(),
        contested: Vec::new(),
        has_urgent_holders: false,
        disputed: BTreeSet::new(),
        next_disputed: 0,
        buffers: Buffers::EMPTY,
    };
}

impl KeyStates {
    /// Returns the number of keys for which it has memory.
    pub fn slots(&self) -> u64 {
        self.states.0.len() as u64
    }

    /// Returns the number of pieces that it can set aside without further memory.
    #[inline]
    pub fn places_aside(&self) -> u64 {
        self.aside.places.slots() as u64
    }

    /// Returns how many messages of a priority are set aside.
    pub fn count_aside_of(&self, priority: usize) -> u32 {
        self.aside.counts[priority]
    }

    /// Notes that the group is done with a message with this key.
    #[inline]
    pub fn finish(&mut self, slot: u32) {
        let state = self.states.known(slot);
        state.needed -= 1;
        self.blocked_messages -= u64::from(state.needed > 0 && !self.are_ignored);
    }

    /// Like [`KeyStates::finish`] and [`KeyStates::release_one`], for a message in flight.
    #[inline(always)]
    pub fn finish_claimed(
        &mut self,
        slot: u32,
        sequence: u64,
        order: PriorityOrder,
        segments: &Segments,
    ) -> Option<Piece> {
        if !self.passed.is_empty() && self.passed.remove(&sequence) {
            return None;
        }
        self.finish(slot);
        self.release_one(slot, sequence, order, segments)
    }

    /// Lets a key treat a message as done that stays until its letter has room. Returns the next
    /// message, if this one has kept the key busy.
    pub fn let_pass(
        &mut self,
        slot: u32,
        sequence: u64,
        claimed: bool,
        order: PriorityOrder,
        segments: &Segments,
    ) -> Option<Piece> {
        (slot != NO_KEY).then(|| self.finish(slot))?;
        self.note_passed(slot, sequence);
        claimed.then(|| self.release_one(slot, sequence, order, segments))?
    }

    /// Notes that the key of a message does not count it.
    pub fn note_passed(&mut self, slot: u32, sequence: u64) {
        self.passed.extend((slot != NO_KEY).then_some(sequence));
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

    /// Releases a key whose message in flight is settled. If messages of this key are set aside,
    /// returns the one that must be delivered next. The key stays busy for it.
    #[inline(always)]
    pub fn release(
        &mut self,
        slot: u32,
        order: PriorityOrder,
        records: &impl Split,
    ) -> Option<Piece> {
        if self.are_ignored {
            return None;
        }
        self.choose(slot, order);
        self.release_to_open(slot, records)
    }

    /// Like [`KeyStates::release`], when the list with the next message is open.
    #[inline(always)]
    fn release_to_open(&mut self, slot: u32, records: &impl Split) -> Option<Piece> {
        let state = self.states.known(slot);
        debug_assert!(state.busy, "a message in flight keeps its key busy");
        let first = state.first;
        if first == NIL {
            state.busy = false;
            return None;
        }
        let sequence = self.aside.places[first].piece.sequence;
        self.note_holder(slot, sequence);
        Some(self.cut(first, sequence..sequence + 1, records))
    }

    /// Drops a message that the group does not need any more. Returns false if it is not set aside.
    pub fn drop_aside(&mut self, slot: u32, sequence: u64, records: &impl Split) -> bool {
        self.remove(slot, sequence, records).inspect(|_| self.finish(slot)).is_some()
    }
}

impl Table for KeyStates {
    fn free_some(&mut self) -> bool {
        self.states.0.truncate(self.states.0.len().saturating_sub(FREED_STATES));
        self.states.0.shrink_to_fit();
        (0..ENTRIES).for_each(|_| _ = self.disputed.pop_first());
        self.aside.free_some() || !self.disputed.is_empty() || !self.states.0.is_empty()
    }
}

heap!(Keys: names);
heap!(States: 0);
heap!(
    KeyStates: states, aside, followers, recent, hints, passed, holders, contested, disputed,
    buffers
);

#[cfg(test)]
mod tests;
