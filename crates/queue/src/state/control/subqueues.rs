//! Lets the tenants of a group take turns. Each tenant has a *subqueue* of its ready messages for
//! each priority, and the subqueues deliver one message each. A subqueue whose tenant is at its
//! limit leaves the turns until that changes, so its messages cost nothing meanwhile.
//!
//! Subqueues are only an order. The group's cursor has passed all messages, which are in its index
//! of [`Ready`] ones, where purges, moves and expiry find them as usual. An entry whose message has
//! gone is skipped when it is next, and the subqueues are built again when most entries are such.

mod contests;
mod together;

use std::collections::VecDeque;

use ringway_memory::prefetch;

use self::contests::Contests;
use self::together::Picked;
use super::limits::Tenants;
use crate::containers::heap::heap;
use crate::containers::names::Names;
use crate::containers::packed::{Packed, Row};
use crate::containers::slab::{NIL, Slab};
use crate::limits::PLANNED_RUNS_MAX;
use crate::log::cursor::Cursor;
use crate::log::logs::priority_of;
use crate::log::piece::{Budget, FreeRun, Piece};
use crate::log::readers::Way;
use crate::log::reading::{Next, Plan};
use crate::log::ready::{Place, Ready, merged};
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
    /// Whether ready messages have no entries yet, because the work of a call is limited.
    pub is_behind: bool,
    skipped: u32,
    arrived: Arrived,
    picked: Picked,
    contests: Contests,
}

/// Reused buffers for the messages that are being listed: their tenants, and their records' bytes.
#[derive(Default, Debug)]
struct Arrived {
    hashes: Vec<u64>,
    slots: Vec<u32>,
    lengths: Vec<u32>,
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
    /// The messages that have returned, by their subqueue and sequence.
    returned: Packed<(u32, Entry), 4>,
    /// No message from this sequence on has an entry yet.
    listed_until: u64,
}

#[derive(Clone, Copy, Debug)]
#[repr(align(32))]
struct Subqueue {
    /// The oldest appended entry. Most tenants have only one, which thus needs no further memory.
    first: Entry,
    /// The last of its entries in `later`, if it has any.
    last: u32,
    /// Whether it has entries in `returned`.
    has_returned: bool,
    takes_turns: bool,
    /// How far it is ahead of its share of large takes: see `together`.
    lead: i16,
}

const _: () = assert!(size_of::<Subqueue>() == 32, "a subqueue is within one cache line");

impl Subqueue {
    const EMPTY: Self =
        Self { first: Entry::NONE, last: NIL, has_returned: false, takes_turns: false, lead: 0 };

    #[inline(always)]
    fn is_empty(&self) -> bool {
        self.first.bytes | u32::from(self.has_returned) == 0
    }
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    sequence: u64,
    offset: u32,
    bytes: u32,
    place: Place,
    next: u32,
}

impl Entry {
    /// No record has 0 bytes.
    const NONE: Self =
        Self { sequence: u64::MAX, offset: 0, bytes: 0, place: Place::UNKNOWN, next: NIL };
}

/// The entry of a message that has returned, with its subqueue.
impl Row<4> for (u32, Entry) {
    type Key = (u32, u64);

    #[inline(always)]
    fn key(column: impl Fn(usize) -> u64) -> (u32, u64) {
        (column(0) as u32, column(1))
    }

    fn to_columns(&self) -> [u64; 4] {
        let (slot, Entry { sequence, offset, bytes, .. }) = *self;
        [slot.into(), sequence, offset.into(), bytes.into()]
    }

    fn from_columns([slot, sequence, offset, bytes]: [u64; 4]) -> Self {
        (slot as u32, Entry { sequence, offset: offset as u32, bytes: bytes as u32, ..Entry::NONE })
    }
}

impl Subqueues {
    pub fn new(names: Names) -> Self {
        Self {
            names,
            priorities: Vec::new(),
            is_behind: false,
            skipped: 0,
            arrived: Arrived::default(),
            picked: Picked::default(),
            contests: Contests::default(),
        }
    }

    /// Returns the number of slots in the largest table.
    #[inline]
    pub fn slots(&self) -> usize {
        self.priorities.iter().map(|it| it.later.slots()).fold(self.names.slots(), usize::max)
    }

    /// Returns the number of entries of a priority, including those whose messages have gone.
    pub fn entries(&self, priority: usize) -> u64 {
        self.priorities.get(priority).map_or(0, |it| it.appended + it.returned.len()) as u64
    }

    /// Returns for how many further entries, and for how many tenants, a priority has memory.
    #[inline]
    pub fn size(&self, priority: usize) -> [u64; 2] {
        let size = |it: &Priority| [it.later.slots() as u64, it.subqueues.len() as u64];
        self.priorities.get(priority).map_or([0; 2], size)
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
        self.rejoin_contestants();
    }

    /// Returns true if there are entries, and all their subqueues have left the turns.
    pub fn are_limited(&self) -> bool {
        self.priorities.iter().any(|it| it.appended > 0 || !it.returned.is_empty())
            && self.priorities.iter().all(|it| it.turns.is_empty() && it.spent.is_empty())
            && self.contests.are_settled()
    }

    /// Lets the subqueues of a tenant take turns again.
    pub fn rejoin(&mut self, slot: u32) {
        for (priority, order) in self.priorities.iter_mut().enumerate() {
            order.rejoin(slot, self.contests.has_claim(slot, priority));
        }
    }

    /// Makes the subqueue of a listed message the next one.
    pub fn prefer(&mut self, segments: &Segments, one: &Piece) {
        self.begin();
        let slot = self.names.of(segments.traits_of(one).tenant());
        let turns = &mut self.priorities[priority_of(one.sequence)].turns;
        if let Some(at) = turns.iter().rposition(|other| *other == slot) {
            turns.remove(at);
            turns.push_front(slot);
        }
    }

    /// Returns true if the tenant of a listed message has earlier ones of its priority whose turn
    /// has never come.
    pub fn has_earlier(&mut self, segments: &Segments, one: &Piece) -> bool {
        let slot = self.names.of(segments.traits_of(one).tenant()) as usize;
        let order = self.priorities.get(priority_of(one.sequence));
        order
            .and_then(|it| it.subqueues.get(slot))
            .is_some_and(|it| it.first.sequence < one.sequence)
    }

    /// Adds entries for the messages that have returned to a cursor, and for at most `most` that it
    /// has passed for another reason. Returns true if all ready messages have one.
    #[inline]
    pub fn catch_up(
        &mut self,
        priority: usize,
        cursor: &mut Cursor,
        segments: &Segments,
        mut most: u32,
    ) -> bool {
        if self.priorities.len() <= priority {
            self.priorities.resize_with(priority + 1, Priority::default);
        }
        let Priority { subqueues, appended, returned, .. } = &self.priorities[priority];
        let entries_max = 2 * cursor.returned() as usize + STALE_MIN + subqueues.len() / 8;
        if appended + returned.len() > entries_max {
            self.priorities[priority] = Priority::default();
            self.end_contests();
        }
        self.list_returns(priority, cursor, segments);
        let mut until = self.priorities[priority].listed_until;
        while until < cursor.sequence
            && let Some(piece) = cursor.ready.first_within(segments, until..u64::MAX, most)
        {
            (until, most) = (piece.end(), most - piece.count);
            self.list(priority, &cursor.ready, segments, piece);
        }
        self.note_listed(priority, until);
        most > 0
    }

    /// Adds entries for the messages that have returned to a cursor, unless later work lists them.
    #[inline]
    pub fn list_returns(&mut self, priority: usize, cursor: &mut Cursor, segments: &Segments) {
        let until = self.priorities.get(priority).map_or(0, |it| it.listed_until);
        while let Some((mut from, end)) = cursor.next_return() {
            while from < end.min(until)
                && let Some(piece) =
                    cursor.ready.first_within(segments, from..end.min(until), u32::MAX)
            {
                from = piece.end();
                self.add(priority, &cursor.ready, segments, piece, Priority::insert);
            }
        }
    }

    /// Notes that each ready message before a sequence has an entry.
    #[inline]
    pub fn note_listed(&mut self, priority: usize, until: u64) {
        self.priorities[priority].listed_until = until;
    }

    /// Adds entries for ready messages that are newer than all listed ones.
    pub fn list(&mut self, priority: usize, ready: &Ready, segments: &Segments, piece: Piece) {
        self.add(priority, ready, segments, piece, Priority::append);
    }

    /// Ends the turns that the leader has given to these messages. Otherwise the first take after
    /// a failover would have to skip all their entries.
    pub fn unlist(&mut self, ready: &Ready, segments: &Segments, piece: Piece) {
        let order = self.priorities.get_mut(priority_of(piece.sequence));
        let Some(order) = order.filter(|it| piece.sequence < it.listed_until) else { return };
        segments[piece.segment].for_each_traits(piece, |_, traits| {
            order.end_turn(self.names.of(traits.tenant()), ready);
        });
    }

    /// Returns the entries that will get a turn, as hashes of tenants and sequences.
    pub fn listed(&self) -> impl Iterator<Item = (u64, u64)> {
        self.priorities.iter().flat_map(move |order| {
            order.turns.iter().flat_map(move |slot| {
                order.entries(*slot).map(move |entry| (self.names.hash(*slot), entry.sequence))
            })
        })
    }

    /// Adds entries in passes, each of which prefetches what the next one needs.
    #[inline(never)]
    fn add(
        &mut self,
        priority: usize,
        ready: &Ready,
        segments: &Segments,
        piece: Piece,
        add: impl Fn(&mut Priority, u32, Entry),
    ) {
        let Self { names, arrived: Arrived { hashes, slots, lengths }, priorities, .. } = self;
        hashes.clear();
        slots.clear();
        lengths.clear();
        segments[piece.segment].for_each_traits(
            piece,
            #[inline(always)]
            |one, traits| {
                hashes.push(names.hash_of(traits.tenant()));
                lengths.push(one.bytes);
            },
        );
        let of_priority = &mut priorities[priority];
        names.append_slots(hashes, slots, |slot| {
            of_priority.subqueues.get(slot as usize).into_iter().for_each(prefetch);
        });
        of_priority.later.prefetch_free(slots.len());
        let (mut offset, place_of) = (piece.offset, ready.places_from(piece.sequence));
        for (sequence, (&slot, &bytes)) in (piece.sequence..).zip(slots.iter().zip(&*lengths)) {
            of_priority.prepare(slot);
            add(
                of_priority,
                slot,
                Entry { sequence, offset, bytes, place: place_of(sequence), next: NIL },
            );
            offset += bytes;
        }
    }

    /// Returns the turns in one log, whose ready messages these are.
    #[inline]
    pub fn turns<'a>(
        &'a mut self,
        GroupLog { group, priority }: GroupLog,
        ready: &'a mut Ready,
        tenants: &'a mut Tenants,
    ) -> Turns<'a> {
        self.rejoin_contestants();
        let Self { priorities, skipped, picked, contests, .. } = self;
        let order = &mut priorities[priority];
        Turns { group, priority, order, ready, tenants, skipped, picked, contests }
    }

    /// Returns true if the last selection has stopped only because its work was limited.
    pub fn is_unfinished(&self) -> bool {
        self.is_behind || self.skipped >= SKIPPED_PER_CALL_MAX
    }
}

/// Takes the messages of one log out in the turns of their tenants.
pub(crate) struct Turns<'a> {
    group: usize,
    priority: usize,
    order: &'a mut Priority,
    ready: &'a mut Ready,
    tenants: &'a mut Tenants,
    skipped: &'a mut u32,
    picked: &'a mut Picked,
    contests: &'a mut Contests,
}

impl Turns<'_> {
    /// Passes the next message to `deliver` and returns true, if it fits the limits of a selection.
    /// The first one may exceed the limit on bytes. Marks the selection as cold if the message has
    /// to be loaded.
    #[inline(always)]
    pub fn serve_one(
        &mut self,
        segments: &Segments,
        limits: Budget,
        selection: &mut Selection,
        deliver: impl FnOnce(&mut Selection, Piece),
    ) -> bool {
        while selection.wants_more(limits) {
            let Some(slot) = self.next_subqueue() else { break };
            let Entry { sequence, offset, bytes, place, .. } = self.order.first(slot);
            let at_place = self.ready.segment_at(place, sequence);
            let Some(segment) = at_place.or_else(|| self.ready.segment_of(sequence)) else {
                *self.skipped += 1;
                self.order.pop(slot, sequence, VecDeque::push_front);
                if self.order.is_empty(slot) && self.contests.withdraw(slot, self.priority) {
                    // This counts as progress, so the other priorities get another turn.
                    selection.sifted += 1;
                }
                continue;
            };
            let budget = selection.left(limits);
            if bytes > budget.bytes_max && selection.count > 0 {
                selection.lacks_bytes = true;
                break;
            }
            let next = Next { way: Way::InTurn(self.group), slot: segment, sequence, budget };
            if segments.in_memory(next, |plan| self.order.plan(self.ready, segments, plan)) == 0 {
                selection.is_cold = true;
                break;
            }
            self.order.pop(slot, sequence, VecDeque::push_back);
            if self.tenants.is_limited(slot) {
                self.tenants.note_picked(slot);
                self.contests.note_served(slot, self.priority);
            }
            if self.ready.take_at(place, sequence).is_some() {
                deliver(selection, Piece { bytes, ..Piece::unseen(sequence, segment, offset, 1) });
            } else {
                let one = self.ready.take_out(segments, sequence, 1);
                deliver(selection, one.expect("it was found a moment ago"));
            }
            return true;
        }
        false
    }

    /// Returns the first subqueue whose tenant may get another message from it.
    #[inline(always)]
    fn next_subqueue(&mut self) -> Option<u32> {
        while *self.skipped < SKIPPED_PER_CALL_MAX {
            let slot = *self.order.turns.front()?;
            if !self.tenants.is_limited(slot) || self.keeps_turn(slot) {
                return Some(slot);
            }
            self.order.turns.pop_front();
            *self.skipped += 1;
        }
        None
    }

    #[cold]
    fn keeps_turn(&mut self, slot: u32) -> bool {
        match self.tenants.allowance(slot) {
            (allowed @ 1.., picked) if *picked >= allowed => self.order.spent.push(slot),
            (1.., _) if self.contests.is_next(slot, self.priority) => return true,
            _ => self.order.subqueues[slot as usize].takes_turns = false,
        }
        self.contests.claim(slot, self.priority);
        false
    }
}

impl Priority {
    /// Adds the messages of the next turns to a plan. They are added by their sequences, so that
    /// neighbours are read together whatever their tenants are.
    #[cold]
    fn plan(&self, ready: &Ready, segments: &Segments, plan: &mut Plan<'_>) {
        let tenants = self.turns.len();
        let runs_of_each = (PLANNED_RUNS_MAX / tenants).max(1);
        let bytes_of_each = plan.horizon / tenants as u32;
        // Adjacent messages of one tenant, and their bytes.
        let (mut upcoming, mut bytes) = (Vec::<(FreeRun, u32)>::new(), 0);
        for slot in self.turns.iter().copied().take(PLANNED_RUNS_MAX) {
            let (until, before) = (bytes + bytes_of_each, upcoming.len());
            for entry in self.entries(slot).take(runs_of_each * RUN_MESSAGES) {
                let Entry { sequence, bytes: length, place, .. } = entry;
                let found =
                    ready.segment_at(place, sequence).or_else(|| ready.segment_of(sequence));
                let Some(segment) = found else { continue };
                let is_full = upcoming.len() - before == runs_of_each;
                match upcoming[before..].last_mut() {
                    Some((run, sum)) if (run.end(), run.slot) == (sequence, segment) => {
                        (run.count, *sum) = (run.count + 1, *sum + length);
                    }
                    _ if is_full => break,
                    _ => upcoming.push((FreeRun { sequence, slot: segment, count: 1 }, length)),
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
        upcoming.sort_unstable_by_key(|(run, _)| run.sequence);
        for (FreeRun { sequence, slot, count }, bytes) in upcoming {
            let index = segments[slot].index(sequence);
            plan.include(slot, index..index + count, bytes);
        }
    }

    /// Returns the entries of a subqueue in the order of their delivery.
    fn entries(&self, slot: u32) -> impl Iterator<Item = Entry> + '_ {
        let Subqueue { first, has_returned, .. } = self.subqueues[slot as usize];
        let returned = has_returned.then(|| self.returned_of(slot)).into_iter().flatten();
        let later = |entry: &Entry| (entry.next != NIL).then(|| self.later[entry.next]);
        let appended = std::iter::successors(Some(first).filter(|it| it.bytes > 0), later);
        merged(returned, appended, |entry| entry.sequence)
    }

    fn returned_of(&self, slot: u32) -> impl Iterator<Item = Entry> + '_ {
        self.returned.iter_from((slot, 0)).take_while(move |it| it.0 == slot).map(|it| it.1)
    }

    /// Removes the first entries of a subqueue as far as their messages have gone. The last one
    /// stays until its turn, since a subqueue can only leave `turns` at the front.
    fn end_turn(&mut self, slot: u32, ready: &Ready) {
        let gone = |order: &Self, slot| {
            let Entry { sequence, place, .. } = order.first(slot);
            let segment = ready.segment_at(place, sequence).or_else(|| ready.segment_of(sequence));
            segment.is_none().then_some(sequence)
        };
        while !self.is_empty(slot)
            && self.turns.front() != Some(&slot)
            && let Some(sequence) = gone(self, slot)
            && self.entries(slot).nth(1).is_some()
        {
            self.remove_first(slot, sequence);
        }
        while let Some(&first) = self.turns.front()
            && let Some(sequence) = gone(self, first)
        {
            self.pop(first, sequence, VecDeque::push_back);
        }
    }

    /// Removes the first entry of the first subqueue. If the subqueue has more, `place` gives it a
    /// turn.
    #[inline(always)]
    fn pop(&mut self, slot: u32, sequence: u64, place: impl Fn(&mut VecDeque<u32>, u32)) {
        self.turns.pop_front();
        self.remove_first(slot, sequence);
        let subqueue = &mut self.subqueues[slot as usize];
        if subqueue.is_empty() {
            subqueue.takes_turns = false;
        } else {
            place(&mut self.turns, slot);
        }
    }

    #[inline(always)]
    fn remove_first(&mut self, slot: u32, sequence: u64) {
        if self.subqueues[slot as usize].has_returned && self.remove_returned(slot, sequence) {
            return;
        }
        self.appended -= 1;
        let first = &mut self.subqueues[slot as usize].first;
        if first.next == NIL {
            *first = Entry::NONE;
        } else {
            self.later.free(first.next);
            *first = self.later[first.next];
            self.later.prefetch(first.next);
        }
    }

    #[inline(never)]
    fn remove_returned(&mut self, slot: u32, sequence: u64) -> bool {
        let was_there = self.returned.remove((slot, sequence)).is_some();
        let has_more = self.returned_of(slot).next().is_some();
        self.subqueues[slot as usize].has_returned = has_more;
        was_there
    }

    /// Creates a subqueue that is about to get an entry, and gives it a turn if it is empty.
    #[inline(always)]
    fn prepare(&mut self, slot: u32) {
        if self.subqueues.len() <= slot as usize {
            self.subqueues.resize(slot as usize + 1, Subqueue::EMPTY);
        }
        let subqueue = &mut self.subqueues[slot as usize];
        if subqueue.is_empty() {
            (subqueue.takes_turns, subqueue.lead) = (true, 0);
            self.turns.push_back(slot);
        }
    }

    #[inline]
    fn is_empty(&self, slot: u32) -> bool {
        self.subqueues.get(slot as usize).is_none_or(Subqueue::is_empty)
    }

    /// Gives a subqueue the next turn if it has a claim, and otherwise the last one.
    #[inline]
    fn rejoin(&mut self, slot: u32, has_claim: bool) {
        if !self.is_empty(slot)
            && !std::mem::replace(&mut self.subqueues[slot as usize].takes_turns, true)
        {
            if has_claim { self.turns.push_front(slot) } else { self.turns.push_back(slot) }
        }
    }

    /// Adds a message that is newer than all listed ones.
    #[inline(always)]
    fn append(&mut self, slot: u32, entry: Entry) {
        self.appended += 1;
        let subqueue = &mut self.subqueues[slot as usize];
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
    fn insert(&mut self, slot: u32, entry: Entry) {
        self.returned.insert((slot, entry));
        self.subqueues[slot as usize].has_returned = true;
    }

    /// Returns the entry of the oldest message of a subqueue.
    #[inline(always)]
    fn first(&self, slot: u32) -> Entry {
        let subqueue = &self.subqueues[slot as usize];
        if subqueue.has_returned { self.oldest(slot) } else { subqueue.first }
    }

    #[inline(never)]
    fn oldest(&self, slot: u32) -> Entry {
        let first = self.subqueues[slot as usize].first;
        let returned = self.returned_of(slot).next().expect("it has one");
        if returned.sequence <= first.sequence { returned } else { first }
    }
}

heap!(Subqueues: names, priorities, arrived, picked, contests; each priorities);
heap!(Arrived: hashes, slots, lengths);
heap!(Priority: subqueues, turns, spent, later, returned);
