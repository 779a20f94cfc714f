//! Lets the tenants of a group take turns. Each tenant has a *subqueue* of its ready messages for
//! each priority, and the subqueues deliver one message each. A subqueue whose tenant is at its
//! limit leaves the turns until that changes, so its messages cost nothing meanwhile.
//!
//! Subqueues are only an index. The group's cursor has passed all messages and holds them as
//! returned, where purges, moves and expiry find them as usual. An entry whose message has gone is
//! skipped when it is next, and the subqueues are built again when most entries are such.

use std::collections::{BTreeMap, VecDeque};

use ringway_protocol::Record;

use super::limits::Tenants;
use crate::queue::keys::{Keys, NO_KEY};
use crate::queue::log::cursor::Cursor;
use crate::queue::log::logs::priority_of;
use crate::queue::log::piece::Piece;
use crate::queue::log::segments::Segments;
use crate::queue::slab::{NIL, Slab};

/// The slot for messages without a tenant. They share a subqueue, and have no limit of their own.
pub(super) const NO_TENANT: u32 = NO_KEY;

/// Maximum number of entries and subqueues that one selection skips.
const SKIPPED_PER_CALL_MAX: u32 = 16_384;

/// So many entries without a message never cause the subqueues to be built again.
const STALE_MIN: usize = 1_024;

/// The subqueues of one group.
#[derive(Debug)]
pub(super) struct Subqueues {
    /// The slots of the tenants. A subqueue that has entries holds its slot.
    pub names: Keys,
    priorities: Vec<Priority>,
    /// Whether the last selection has stopped only because its work was limited.
    pub is_behind: bool,
    skipped: u32,
    /// A reused buffer for the hashes of the tenants of messages, and their bytes.
    arrived: Vec<(Option<u64>, u32)>,
}

/// The subqueues of one priority.
///
/// Invariant: `turns` and `spent` together have each subqueue with `takes_turns` once, and no such
/// subqueue is empty.
#[derive(Default, Debug)]
struct Priority {
    subqueues: Vec<Subqueue>,
    turns: VecDeque<u32>,
    /// The subqueues from which the current selection has all that their limits allow.
    spent: Vec<u32>,
    /// The entries that were added in the order of their sequences.
    entries: Slab<Entry>,
    /// The bytes of messages that have returned, by their subqueue and sequence.
    returned: BTreeMap<(u32, u64), u32>,
    /// No message from this sequence on has an entry yet.
    listed_until: u64,
}

#[derive(Clone, Copy, Debug)]
struct Subqueue {
    first: u32,
    last: u32,
    /// The number of its entries in `returned`.
    returned: u32,
    takes_turns: bool,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    sequence: u64,
    bytes: u32,
    next: u32,
}

impl Subqueues {
    pub fn new(seed: u64) -> Self {
        Self {
            names: Keys::new(seed),
            priorities: Vec::new(),
            is_behind: false,
            skipped: 0,
            arrived: Vec::new(),
        }
    }

    /// Returns the slot of a message's tenant, which stays until [`Subqueues::let_go`].
    #[inline]
    pub fn hold(&mut self, record: &Record<'_>) -> u32 {
        record.tenant().map_or(NO_TENANT, |tenant| self.names.hold(tenant))
    }

    #[inline]
    pub fn let_go(&mut self, slot: u32) {
        if slot != NO_TENANT {
            self.names.let_go(slot);
        }
    }

    /// Begins a selection.
    pub fn begin(&mut self) {
        (self.is_behind, self.skipped) = (false, 0);
        self.priorities.iter_mut().for_each(|it| it.turns.extend(it.spent.drain(..)));
    }

    /// Lets the subqueues of a tenant take turns again.
    pub fn rejoin(&mut self, slot: u32) {
        self.priorities.iter_mut().for_each(|priority| priority.rejoin(slot));
    }

    /// Makes the subqueue of a listed message the next one.
    pub fn prefer(&mut self, segments: &Segments, one: &Piece) {
        self.begin();
        let slot = self.hold(&segments.traits_of(one));
        let turns = &mut self.priorities[priority_of(one.sequence)].turns;
        if let Some(at) = turns.iter().rposition(|other| *other == slot) {
            turns.remove(at);
            turns.push_front(slot);
        }
        self.let_go(slot);
    }

    /// Adds entries for the messages that have returned to a cursor, and for at most `most` that
    /// it has passed.
    pub fn list(
        &mut self,
        priority: usize,
        cursor: &mut Cursor,
        segments: &Segments,
        mut most: u32,
    ) {
        if self.priorities.len() <= priority {
            self.priorities.resize_with(priority + 1, Priority::default);
        }
        let Priority { subqueues, entries, returned, .. } = &self.priorities[priority];
        let entries_max = 2 * cursor.returned() as usize + STALE_MIN + subqueues.len() / 8;
        if entries.len() + returned.len() > entries_max {
            self.clear(priority);
        }
        let mut until = self.priorities[priority].listed_until;
        while let Some((mut from, end)) = cursor.next_return() {
            while let Some(piece) = cursor.ready_within(segments, from..end.min(until), u32::MAX) {
                from = piece.end();
                self.add(priority, segments, piece, Priority::insert);
            }
        }
        while let Some(piece) = cursor.ready_within(segments, until..u64::MAX, most) {
            (until, most) = (piece.end(), most - piece.count);
            self.add(priority, segments, piece, Priority::append);
        }
        self.priorities[priority].listed_until = until;
        self.is_behind |= most == 0;
    }

    #[inline]
    fn add(
        &mut self,
        priority: usize,
        segments: &Segments,
        piece: Piece,
        add: impl Fn(&mut Priority, u32, (u64, u32)),
    ) {
        let Self { names, arrived, priorities, .. } = self;
        segments[piece.segment].for_each_traits(piece, |one, traits| {
            arrived.push((traits.tenant().map(|tenant| names.hash_of(tenant)), one.bytes));
        });
        arrived.iter().filter_map(|it| it.0).for_each(|hash| names.prefetch(hash));
        let of_priority = &mut priorities[priority];
        for (sequence, (hash, bytes)) in (piece.sequence..).zip(arrived.drain(..)) {
            let slot = hash.map_or(NO_TENANT, |hash| names.hold_hash(hash));
            if of_priority.subqueues.len() <= slot as usize {
                let empty = Subqueue { first: NIL, last: NIL, returned: 0, takes_turns: false };
                of_priority.subqueues.resize(slot as usize + 1, empty);
            }
            let was_empty = of_priority.is_empty(slot);
            add(of_priority, slot, (sequence, bytes));
            // A subqueue that has entries holds its slot once, and takes turns unless it is
            // limited.
            if was_empty {
                of_priority.rejoin(slot);
            } else if slot != NO_TENANT {
                names.let_go(slot);
            }
        }
    }

    #[cold]
    fn clear(&mut self, priority: usize) {
        let old = std::mem::take(&mut self.priorities[priority]);
        (0..old.subqueues.len() as u32)
            .filter(|it| !old.is_empty(*it))
            .for_each(|it| self.let_go(it));
    }

    /// Takes the next message of each subqueue in turn out of the cursor, as long as they are
    /// adjacent.
    pub fn next_run(
        &mut self,
        (priority, cursor): (usize, &mut Cursor),
        (segments, tenants): (&Segments, &mut Tenants),
        ((messages_max, mut bytes_left), one): ((u32, u32), bool),
        is_cold: &mut bool,
    ) -> Option<Piece> {
        let (mut first, mut count, mut end) = (0, 0, 0);
        while count < messages_max
            && let Some(slot) = self.next_subqueue(priority, tenants)
        {
            let (sequence, bytes) = self.priorities[priority].first(slot);
            if count == 0 {
                let Some(piece) = cursor.ready_at(sequence) else {
                    self.skipped += 1;
                    self.pop((priority, slot), sequence, VecDeque::push_front);
                    continue;
                };
                *is_cold = !segments.is_ready(piece.segment);
                if !segments[piece.segment].is_plain() {
                    segments.read_ahead(piece.segment);
                }
                (first, end) = (sequence, piece.end());
            }
            let fits = bytes <= bytes_left || one && count == 0;
            if *is_cold || !fits || sequence != first + u64::from(count) || sequence == end {
                break;
            }
            (count, bytes_left) = (count + 1, bytes_left.saturating_sub(bytes));
            if tenants.is_limited(slot) {
                *tenants.allowance(slot).1 += 1;
            }
            self.pop((priority, slot), sequence, VecDeque::push_back);
        }
        (count > 0).then(|| cursor.take_returned(segments, first, count).expect("they are ready"))
    }

    /// Returns the first subqueue whose tenant may get another message.
    #[inline(always)]
    fn next_subqueue(&mut self, priority: usize, tenants: &mut Tenants) -> Option<u32> {
        let Priority { subqueues, turns, spent, .. } = &mut self.priorities[priority];
        while self.skipped < SKIPPED_PER_CALL_MAX {
            let slot = *turns.front()?;
            match tenants.is_limited(slot).then(|| tenants.allowance(slot)) {
                Some((0, _)) => subqueues[slot as usize].takes_turns = false,
                Some((allowed, picked)) if *picked >= allowed => spent.push(slot),
                _ => return Some(slot),
            }
            turns.pop_front();
            self.skipped += 1;
        }
        self.is_behind = true;
        None
    }

    /// Removes the first entry of the first subqueue. If the subqueue has more, `place` gives it a
    /// turn.
    #[inline(always)]
    fn pop(
        &mut self,
        (priority, slot): (usize, u32),
        sequence: u64,
        place: impl Fn(&mut VecDeque<u32>, u32),
    ) {
        let of_priority = &mut self.priorities[priority];
        of_priority.turns.pop_front();
        of_priority.remove_first(slot, sequence);
        if of_priority.is_empty(slot) {
            of_priority.subqueues[slot as usize].takes_turns = false;
            self.let_go(slot);
        } else {
            place(&mut of_priority.turns, slot);
        }
    }
}

impl Priority {
    #[inline]
    fn is_empty(&self, slot: u32) -> bool {
        self.subqueues
            .get(slot as usize)
            .is_none_or(|subqueue| subqueue.first == NIL && subqueue.returned == 0)
    }

    #[inline]
    fn rejoin(&mut self, slot: u32) {
        if !self.is_empty(slot)
            && !std::mem::replace(&mut self.subqueues[slot as usize].takes_turns, true)
        {
            self.turns.push_back(slot);
        }
    }

    /// Adds a message that is newer than all listed ones.
    #[inline]
    fn append(&mut self, slot: u32, (sequence, bytes): (u64, u32)) {
        let entry = self.entries.insert(Entry { sequence, bytes, next: NIL });
        let subqueue = &mut self.subqueues[slot as usize];
        match subqueue.first {
            NIL => subqueue.first = entry,
            _ => self.entries[subqueue.last].next = entry,
        }
        subqueue.last = entry;
    }

    /// Adds any message.
    fn insert(&mut self, slot: u32, (sequence, bytes): (u64, u32)) {
        let is_new = self.returned.insert((slot, sequence), bytes).is_none();
        self.subqueues[slot as usize].returned += u32::from(is_new);
    }

    /// Returns the sequence and the bytes of the oldest message of a subqueue.
    #[inline(always)]
    fn first(&self, slot: u32) -> (u64, u32) {
        let subqueue = self.subqueues[slot as usize];
        let new =
            self.entries.get(subqueue.first).map_or((u64::MAX, 0), |it| (it.sequence, it.bytes));
        if subqueue.returned == 0 {
            return new;
        }
        let ((_, sequence), bytes) =
            self.returned.range((slot, 0)..).next().expect("it is counted");
        new.min((*sequence, *bytes))
    }

    #[inline(always)]
    fn remove_first(&mut self, slot: u32, sequence: u64) {
        let subqueue = &mut self.subqueues[slot as usize];
        if subqueue.returned > 0 && self.returned.remove(&(slot, sequence)).is_some() {
            subqueue.returned -= 1;
        } else {
            self.entries.free(subqueue.first);
            subqueue.first = self.entries[subqueue.first].next;
        }
    }
}
