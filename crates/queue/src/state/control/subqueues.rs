//! Lets the tenants of a group take turns. Each tenant has a *subqueue* of its ready messages for
//! each priority, and the subqueues deliver one message each. A subqueue whose tenant is at its
//! limit leaves the turns until that changes, so its messages cost nothing meanwhile.
//!
//! Subqueues are only an index. The group's cursor has passed all messages and holds them as
//! returned, where purges, moves and expiry find them as usual. An entry whose message has gone is
//! skipped when it is next, and the subqueues are built again when most entries are such.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use super::limits::Tenants;
use super::names::Names;
use crate::containers::slab::{NIL, Slab};
use crate::limits::PLANNED_RUNS_MAX;
use crate::log::cursor::Cursor;
use crate::log::logs::priority_of;
use crate::log::piece::{Budget, Piece};
use crate::log::readers::Way;
use crate::log::reading::{Next, Plan};
use crate::log::segments::Segments;
use crate::state::selection::Selection;

/// Maximum number of entries and subqueues that one selection skips.
const SKIPPED_PER_CALL_MAX: u32 = 16_384;

/// So many entries without a message never cause the subqueues to be built again.
const STALE_MIN: usize = 1_024;

/// A plan visits at most so many messages for each run that it may have.
const RUN_MESSAGES: usize = 8;

/// A group, and one log of its queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupLog {
    pub group: usize,
    pub priority: usize,
}

/// The subqueues of one group.
#[derive(Debug)]
pub(crate) struct Subqueues {
    pub names: Names,
    priorities: Vec<Priority>,
    /// Whether the last selection has stopped only because its work was limited.
    pub is_behind: bool,
    skipped: u32,
    /// A reused buffer for the hashes of the tenants of messages, and their bytes.
    arrived: Vec<(u64, u32)>,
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
    /// The number of entries that were added in the order of their sequences, and those of them
    /// that are not the first of their subqueue.
    appended: usize,
    later: Slab<Entry>,
    /// The bytes of messages that have returned, by their subqueue and sequence.
    returned: BTreeMap<(u32, u64), u32>,
    /// No message from this sequence on has an entry yet.
    listed_until: u64,
}

#[derive(Clone, Copy, Debug)]
struct Subqueue {
    /// The oldest appended entry. Most tenants have only one, which thus needs no further memory.
    first: Entry,
    /// The last of its entries in `later`, if it has any.
    last: u32,
    /// The number of its entries in `returned`.
    returned: u32,
    takes_turns: bool,
}

impl Subqueue {
    const EMPTY: Self = Self { first: Entry::NONE, last: NIL, returned: 0, takes_turns: false };

    #[inline(always)]
    fn is_empty(&self) -> bool {
        self.first.bytes | self.returned == 0
    }
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    sequence: u64,
    bytes: u32,
    next: u32,
}

impl Entry {
    /// No record has 0 bytes.
    const NONE: Self = Self { sequence: u64::MAX, bytes: 0, next: NIL };
}

impl Subqueues {
    pub fn new(seed: u64) -> Self {
        Self {
            names: Names::new(seed),
            priorities: Vec::new(),
            is_behind: false,
            skipped: 0,
            arrived: Vec::new(),
        }
    }

    /// Frees the slots of some tenants that have no entries, and do not pass `is_used`.
    pub fn sweep(&mut self, is_used: impl Fn(u32) -> bool) {
        self.names
            .sweep(|slot| is_used(slot) || self.priorities.iter().any(|it| !it.is_empty(slot)));
    }

    /// Begins a selection.
    pub fn begin(&mut self) {
        (self.is_behind, self.skipped) = (false, 0);
        self.priorities.iter_mut().for_each(|it| it.turns.extend(it.spent.drain(..)));
    }

    /// Returns true if there are entries, and all their subqueues have left the turns.
    pub fn are_limited(&self) -> bool {
        self.priorities.iter().any(|it| it.appended > 0 || !it.returned.is_empty())
            && self.priorities.iter().all(|it| it.turns.is_empty() && it.spent.is_empty())
    }

    /// Lets the subqueues of a tenant take turns again.
    pub fn rejoin(&mut self, slot: u32) {
        self.priorities.iter_mut().for_each(|priority| priority.rejoin(slot));
    }

    /// Makes the subqueue of a listed message the next one.
    pub fn prefer(&mut self, segments: &Segments, one: &Piece) {
        self.begin();
        let slot = self.names.of(&segments.traits_of(one));
        let turns = &mut self.priorities[priority_of(one.sequence)].turns;
        if let Some(at) = turns.iter().rposition(|other| *other == slot) {
            turns.remove(at);
            turns.push_front(slot);
        }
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
        let Priority { subqueues, appended, returned, .. } = &self.priorities[priority];
        let entries_max = 2 * cursor.returned() as usize + STALE_MIN + subqueues.len() / 8;
        if appended + returned.len() > entries_max {
            self.priorities[priority] = Priority::default();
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

    #[inline(never)]
    fn add(
        &mut self,
        priority: usize,
        segments: &Segments,
        piece: Piece,
        add: impl Fn(&mut Priority, u32, u64, u32),
    ) {
        let Self { names, arrived, priorities, .. } = self;
        arrived.clear();
        segments[piece.segment].for_each_traits(
            piece,
            #[inline(always)]
            |one, traits| arrived.push((names.hash_of(&traits), one.bytes)),
        );
        let of_priority = &mut priorities[priority];
        for (sequence, (hash, bytes)) in (piece.sequence..).zip(arrived) {
            let slot = names.slot(*hash);
            of_priority.prepare(slot);
            add(of_priority, slot, sequence, *bytes);
        }
    }

    /// Takes the next message of each subqueue in turn out of the cursor, as long as they are
    /// adjacent.
    pub fn next_run(
        &mut self,
        GroupLog { group, priority }: GroupLog,
        cursor: &mut Cursor,
        segments: &Segments,
        tenants: &mut Tenants,
        Budget { messages_max, bytes_max: mut bytes_left }: Budget,
        selection: &mut Selection,
    ) -> Option<Piece> {
        let (of_priority, skipped) = (&mut self.priorities[priority], &mut self.skipped);
        let (first, piece) = loop {
            let slot = of_priority.next_subqueue(tenants, skipped);
            self.is_behind |= *skipped >= SKIPPED_PER_CALL_MAX;
            let (sequence, bytes) = of_priority.first(slot?);
            if let Some(piece) = cursor.ready_at(sequence) {
                bytes_left = bytes_left.max(if selection.count == 0 { bytes } else { 0 });
                break (sequence, piece);
            }
            *skipped += 1;
            of_priority.pop(slot?, sequence, VecDeque::push_front);
        };
        let budget = Budget { messages_max, bytes_max: bytes_left };
        let next = Next { way: Way::InTurn(group), slot: piece.segment, sequence: first, budget };
        let loaded = segments.in_memory(next, |plan| of_priority.plan(cursor, segments, plan));
        selection.is_cold = loaded == 0;
        if selection.is_cold {
            return None;
        }
        let sequences = first..piece.end().min(first + u64::from(messages_max.min(loaded)));
        let count = of_priority.pop_run(sequences, bytes_left, tenants, skipped);
        (count > 0).then(|| cursor.take_returned(segments, first, count).expect("they are ready"))
    }
}

impl Priority {
    /// Adds the messages of the next turns to a plan. They are added by their sequences, so that
    /// neighbours are read together whatever their tenants are.
    #[cold]
    fn plan(&self, cursor: &Cursor, segments: &Segments, plan: &mut Plan<'_>) {
        let tenants = self.turns.len();
        let runs_of_each = (PLANNED_RUNS_MAX / tenants).max(1);
        let bytes_of_each = plan.horizon / tenants as u32;
        // The first sequence, the end and the bytes of adjacent messages of one tenant.
        let (mut upcoming, mut bytes) = (Vec::<(u64, u64, u32)>::new(), 0);
        for slot in self.turns.iter().copied().take(PLANNED_RUNS_MAX) {
            let (until, before) = (bytes + bytes_of_each, upcoming.len());
            for (sequence, length) in self.entries(slot).take(runs_of_each * RUN_MESSAGES) {
                let is_full = upcoming.len() - before == runs_of_each;
                match upcoming[before..].last_mut() {
                    Some((_, end, sum)) if *end == sequence => {
                        (*end, *sum) = (sequence + 1, *sum + length);
                    }
                    _ if is_full => break,
                    _ => upcoming.push((sequence, sequence + 1, length)),
                }
                bytes += length;
                if bytes >= until {
                    break;
                }
            }
            if bytes >= plan.horizon {
                break;
            }
        }
        upcoming.sort_unstable();
        let mut ready = None::<&Piece>;
        for (mut first, end, bytes) in upcoming {
            let average = bytes / (end - first) as u32;
            while first < end {
                ready = ready.filter(|it| first < it.end()).or_else(|| cursor.ready_at(first));
                let count = ready.map_or(1, |it| it.end().min(end) - first) as u32;
                if let Some(Piece { segment, .. }) = ready {
                    let index = segments[*segment].index(first);
                    plan.include(*segment, index..index + count, count * average);
                }
                first += u64::from(count);
            }
        }
    }

    /// Returns the sequence and the bytes of each entry of a subqueue, the returned ones first.
    fn entries(&self, slot: u32) -> impl Iterator<Item = (u64, u32)> + '_ {
        let Subqueue { first, returned, .. } = self.subqueues[slot as usize];
        let range = (returned > 0).then(|| self.returned.range((slot, 0)..));
        let returned = range.into_iter().flatten().take(returned as usize);
        let later = |entry: &Entry| (entry.next != NIL).then(|| self.later[entry.next]);
        let appended = std::iter::successors(Some(first).filter(|it| it.bytes > 0), later);
        let returned = returned.map(|((_, sequence), bytes)| (*sequence, *bytes));
        returned.chain(appended.map(|entry| (entry.sequence, entry.bytes)))
    }

    /// Removes entries in turn, as long as they have these sequences and fit. Returns their number.
    #[inline(never)]
    fn pop_run(
        &mut self,
        sequences: Range<u64>,
        mut bytes_left: u32,
        tenants: &mut Tenants,
        skipped: &mut u32,
    ) -> u32 {
        let mut next = sequences.start;
        loop {
            if !tenants.have_limits() {
                next += self.pop_single(next..sequences.end, &mut bytes_left);
            }
            let slot =
                (next < sequences.end).then(|| self.next_subqueue(tenants, skipped)).flatten();
            let Some((slot, (sequence, bytes))) = slot.map(|slot| (slot, self.first(slot))) else {
                break;
            };
            if sequence != next || bytes > bytes_left {
                break;
            }
            (next, bytes_left) = (next + 1, bytes_left - bytes);
            self.pop(slot, sequence, VecDeque::push_back);
            if tenants.is_limited(slot) {
                *tenants.allowance(slot).1 += 1;
            }
        }
        (next - sequences.start) as u32
    }

    /// Like [`Priority::pop_run`] without limits, as long as each subqueue has only one entry.
    #[inline(always)]
    fn pop_single(&mut self, sequences: Range<u64>, bytes_left: &mut u32) -> u64 {
        let mut count = 0;
        for (sequence, slot) in sequences.zip(self.turns.as_slices().0) {
            let subqueue = &mut self.subqueues[*slot as usize];
            let Subqueue { first: first @ Entry { next: NIL, .. }, returned: 0, .. } = *subqueue
            else {
                break;
            };
            if first.sequence != sequence || first.bytes > *bytes_left {
                break;
            }
            (*subqueue, *bytes_left, count) =
                (Subqueue::EMPTY, *bytes_left - first.bytes, count + 1);
        }
        if count > 0 {
            self.turns.drain(..count);
            self.appended -= count;
        }
        count as u64
    }

    /// Returns the first subqueue whose tenant may get another message.
    #[inline(always)]
    fn next_subqueue(&mut self, tenants: &mut Tenants, skipped: &mut u32) -> Option<u32> {
        while *skipped < SKIPPED_PER_CALL_MAX {
            let slot = *self.turns.front()?;
            if !tenants.is_limited(slot) || self.keeps_turn(slot, tenants) {
                return Some(slot);
            }
            self.turns.pop_front();
            *skipped += 1;
        }
        None
    }

    #[cold]
    fn keeps_turn(&mut self, slot: u32, tenants: &mut Tenants) -> bool {
        match tenants.allowance(slot) {
            (0, _) => self.subqueues[slot as usize].takes_turns = false,
            (allowed, picked) if *picked >= allowed => self.spent.push(slot),
            _ => return true,
        }
        false
    }

    /// Removes the first entry of the first subqueue. If the subqueue has more, `place` gives it a
    /// turn.
    #[inline(always)]
    fn pop(&mut self, slot: u32, sequence: u64, place: impl Fn(&mut VecDeque<u32>, u32)) {
        self.turns.pop_front();
        let subqueue = &mut self.subqueues[slot as usize];
        if subqueue.returned > 0 && self.returned.remove(&(slot, sequence)).is_some() {
            subqueue.returned -= 1;
        } else {
            self.appended -= 1;
            subqueue.first = match subqueue.first.next {
                NIL => Entry::NONE,
                next => {
                    self.later.free(next);
                    self.later[next]
                }
            };
        }
        if subqueue.is_empty() {
            subqueue.takes_turns = false;
        } else {
            place(&mut self.turns, slot);
        }
    }

    /// Creates a subqueue that is about to get an entry, and gives it a turn if it is empty.
    #[inline(always)]
    fn prepare(&mut self, slot: u32) {
        if self.subqueues.len() <= slot as usize {
            self.subqueues.resize(slot as usize + 1, Subqueue::EMPTY);
        }
        let subqueue = &mut self.subqueues[slot as usize];
        if subqueue.is_empty() {
            subqueue.takes_turns = true;
            self.turns.push_back(slot);
        }
    }

    #[inline]
    fn is_empty(&self, slot: u32) -> bool {
        self.subqueues.get(slot as usize).is_none_or(Subqueue::is_empty)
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
    #[inline(always)]
    fn append(&mut self, slot: u32, sequence: u64, bytes: u32) {
        self.appended += 1;
        let (subqueue, entry) =
            (&mut self.subqueues[slot as usize], Entry { sequence, bytes, next: NIL });
        if subqueue.first.bytes == 0 {
            return subqueue.first = entry;
        }
        let place = self.later.reuse(|| Entry::NONE);
        self.later[place] = entry;
        match subqueue.first.next {
            NIL => subqueue.first.next = place,
            _ => self.later[subqueue.last].next = place,
        }
        subqueue.last = place;
    }

    /// Adds any message.
    fn insert(&mut self, slot: u32, sequence: u64, bytes: u32) {
        let is_new = self.returned.insert((slot, sequence), bytes).is_none();
        self.subqueues[slot as usize].returned += u32::from(is_new);
    }

    /// Returns the sequence and the bytes of the oldest message of a subqueue.
    #[inline(always)]
    fn first(&self, slot: u32) -> (u64, u32) {
        let subqueue = self.subqueues[slot as usize];
        let new = (subqueue.first.sequence, subqueue.first.bytes);
        if subqueue.returned == 0 {
            return new;
        }
        let ((_, sequence), bytes) =
            self.returned.range((slot, 0)..).next().expect("it is counted");
        new.min((*sequence, *bytes))
    }
}
