//! Work that becomes due with time: scheduled messages become ready, expired ones end, and the
//! memory of finished ones is released.

#[allow(dead_code, reason = "tests ask how much it holds")]
mod timer_queue;

use ringway_jobs::words::State;
use ringway_protocol::{Record, Rejection, record};

use self::timer_queue::{Sweep, TimerQueue};
use super::catalog::{Catalog, Queue};
use super::changes::Change;
use super::keys::NO_KEY;
use super::log::logs::{SCHEDULED, priority_of};
use super::log::piece::Piece;
use super::log::segments::{Segments, Spot};
use super::put::placements::due;
use super::settle::{LOADED_MS, Reason};
use super::slab::NIL;
use super::take::deadline_ns;
use super::{Store, Timer};
use crate::limits::{DUE_PER_CALL_MAX, FREED_PIECES_MAX, TIMERS_PER_CALL_MAX};
use crate::world::{Now, prefetch, prefetch_all};

/// Milliseconds by which the wall clock must jump relative to the monotonic clock before the
/// entries for times of day are placed again.
const STEP_MS: u64 = 10;
/// The longest time until a step of the wall clock is noticed, if messages wait for a time of day.
const NOTICED_NS: u64 = 1_000_000_000;
/// The margin by which dead entries must outnumber live entries before a sweep starts. So many
/// entries take 64 KiB.
const DEAD_MIN: u64 = 4_096;
/// The number of entries that a sweep checks for each entry that is added meanwhile. So the sweep
/// ends before the number of entries has grown by a quarter.
const SWEPT_PER_ENTRY: usize = 4;

/// The number of messages that are prefetched together. This is enough for the memory accesses to
/// overlap, and few enough that the first record is still in the cache when the last one has
/// arrived.
const TOGETHER: usize = 64;
/// Cache lines that are prefetched for each record. Most records take more than one.
const CACHE_LINES: usize = 3;
/// Milliseconds between two checks of a queue whose expired messages are all leased.
const LOOK_AGAIN_MS: u64 = 1_000;
/// Maximum number of places in which an expired message is searched behind its busy key.
const ASIDE_LOOKS_MAX: usize = 1_024;

/// Maximum number of logs that one call checks for dead segments whose sends have ended.
const LINGERING_PER_CALL_MAX: usize = 8;

/// Handles scheduled messages, and messages with their own time to live.
///
/// A scheduled message is in the scheduled log of its queue. When it is due, its record is copied
/// to the end of its priority's log, where it gets a new sequence. Timer queues contain a time and
/// a place for each of these messages.
///
/// A delay follows the monotonic clock. A time of day follows the wall clock. When the wall clock
/// is set, all entries for times of day are placed again, a limited number in each call.
///
/// A message can end before its time, because it is acknowledged, cancelled or deleted with its
/// queue. Its entry remains, since finding it would take too long. Dead entries are counted when
/// segments become empty (see `log::segments::Handles`). When they outnumber the other entries, a
/// *sweep* passes over all timer queues and removes them. So the number of entries stays close to
/// the number of messages in segments that have entries, whatever their times are. Sweeps add at
/// most two checks to the cost of a message. A sweep is distributed over many calls, and is faster
/// than entries are added.
///
/// Messages that become due together can be anywhere in memory. Handled one after the other, each
/// would wait for memory several times. Here all of them advance one step at a time, so that their
/// waits overlap. Sorting the records by due time would save at most half of this cost: ten million
/// messages took 300 to 316 ns each if they were put in the order in which they are due, and 568 to
/// 594 ns if not.
impl Store {
    /// Moves messages that are due to the logs of their priorities, and ends messages that have
    /// expired. Handles a limited number in each call.
    pub(super) fn run_schedule(&mut self, now: Now) {
        self.schedule.watch(now);
        self.schedule.sweep(&mut self.segments);
        let mut budget = TIMERS_PER_CALL_MAX;
        while let Some((_, place)) = self.schedule.misplaced.drain(&mut budget) {
            match self.scheduled(place).map(|record| due(&record, now)) {
                Some((due_ns, _)) => self.schedule.insert(due_ns, true, place),
                None => self.segments.entry_ended(place),
            }
        }
        let mut budget = DUE_PER_CALL_MAX;
        while let Some((_, place)) = self.schedule.at.expire(now.ns, &mut budget) {
            match self.scheduled(place).map(|record| record.traits().at_ms) {
                Some(at_ms) if at_ms > now.wall_ms => {
                    let wait_ns = (at_ms - now.wall_ms).saturating_mul(1_000_000);
                    self.schedule.insert(now.ns.saturating_add(wait_ns), true, place);
                }
                _ => {
                    if let Some(slot) = self.become_due(place, now) {
                        self.follow_due(slot, now);
                    }
                }
            }
        }
        let mut budget = DUE_PER_CALL_MAX;
        let mut places = std::mem::take(&mut self.schedule.places);
        while budget > 0 {
            places.clear();
            let due = std::iter::from_fn(|| self.schedule.after.expire(now.ns, &mut budget));
            places.extend(due.take(TOGETHER).map(|(_, place)| place));
            if places.is_empty() {
                break;
            }
            fetch(&self.segments, &places);
            fetch_queues(&self.catalog, &self.segments, &places);
            let mut last = None;
            for place in &places {
                let Some(slot) = self.become_due(*place, now) else { continue };
                if let Some(other) = last.replace(slot).filter(|last| *last != slot) {
                    self.follow_due(other, now);
                }
            }
            if let Some(slot) = last {
                self.follow_due(slot, now);
            }
        }
        self.schedule.places = places;
        let mut budget = DUE_PER_CALL_MAX;
        while let Some((_, place)) = self.schedule.expiries.expire(now.ns, &mut budget) {
            self.expire_message(place, now);
        }
    }

    /// Returns the attributes of a message, unless the message has gone.
    fn scheduled(&self, place: u64) -> Option<Record<'_>> {
        let spot = self.segments.spot(place)?;
        Some(self.segments[spot.segment].traits_of(spot.index, spot.offset))
    }

    /// Moves a scheduled message that is due to the end of its priority's log. Returns the slot of
    /// its queue, for which the caller must call [`Store::follow_due`]. Returns `None` if the
    /// message has gone.
    fn become_due(&mut self, place: u64, now: Now) -> Option<u32> {
        let Some(spot) = self.segments.spot(place) else {
            self.segments.entry_ended(place);
            return None;
        };
        if self.catalog.find(self.segments[spot.segment].queue).is_none() {
            // The queue was deleted, and its segments are freed later.
            self.segments.entry_ended(place);
            return None;
        }
        let slot = self.join_priority(spot, now);
        self.catalog.at_mut(slot).list_by_tenant(&mut self.segments, 1);
        self.segments.entry_ended(place);
        Some(slot)
    }

    /// Makes a scheduled message ready before its time. [`Store::follow_due`] must follow.
    pub(super) fn end_delay(&mut self, one: &Piece, now: Now) {
        let index = self.segments[one.segment].index(one.sequence);
        self.join_priority(Spot { segment: one.segment, index, offset: one.offset }, now);
    }

    /// Moves a scheduled message to the end of its priority's log. Returns the slot of its queue.
    pub(super) fn join_priority(&mut self, spot: Spot, now: Now) -> u32 {
        let segment = &self.segments[spot.segment];
        let mut copy = std::mem::take(&mut self.record);
        copy.clear();
        let cold = segment.outline().filter(|_| segment.is_cold());
        copy.extend_from_slice(match cold {
            Some(outline) => outline.stub(spot.index).0,
            None => segment.record(spot.offset),
        });
        let (slot, is_cold) = (segment.queue, cold.is_some());
        let bytes = if is_cold { segment.span(spot.offset, 1) } else { copy.len() as u32 };
        let sequence = segment.first_sequence + u64::from(spot.index);
        let piece = Piece { bytes, ..Piece::unseen((sequence, spot.segment, spot.offset), 1) };
        let queue = self.catalog.at_mut(slot);
        let blob = segment.blobs_of(sequence, 1).next();
        if let Some(blob) = blob {
            self.segments.blobs.hold(blob);
        }
        queue.logs.at_mut(SCHEDULED).settle(&mut self.segments, &piece);
        self.segments.changes.record(|| Change::Due { queue: slot, sequence });
        let (record, _) = record::first(&copy).expect("a stored record is whole");
        let traits = record.traits();
        let priority = usize::from(traits.priority);
        if queue.control.is_some() {
            queue.move_job(&record, sequence, queue.logs.next_sequence(priority));
        }
        if is_cold {
            let row = ((1, bytes), &copy[..], Some(sequence));
            queue.append_outlined(&mut self.segments, priority, row, now);
        } else {
            queue.append_copy(&mut self.segments, priority, &copy, now);
            if self.segments.cache.is_some() {
                self.segments[queue.logs.at(priority).tail].note_origin(sequence, 1);
            }
        }
        let key =
            traits.key.or_else(|| record.session()).filter(|_| !self.segments.changes.follows);
        let key = key.map_or(NO_KEY, |_| queue.keys().hold_record(&record));
        if key != NO_KEY {
            queue.label(&mut self.segments, priority, &[key]);
        }
        let log = queue.logs.at_mut(priority);
        if let Some(blob) = blob {
            log.name_blobs(&mut self.segments, 1, [(0, blob)].into_iter());
        }
        if let Some(ttl_ms) = lifetime_ms(0, traits.ttl_ms) {
            queue.mortal = true;
            let schedule = &mut self.schedule;
            log.visit_newest(&mut self.segments, 1, |segments, spot| {
                let due_ns = now.ns.saturating_add(ttl_ms.saturating_mul(1_000_000));
                schedule.insert_expiry(due_ns, segments.note_entry(spot));
            });
        }
        self.record = copy;
        slot
    }

    /// Updates a queue after messages were stored or have become due: arms its timers, and offers
    /// the messages to waiting consumers.
    pub(super) fn follow_due(&mut self, slot: u32, now: Now) {
        self.watch_lifetimes(slot, now);
        self.watch_kept(slot, now);
        let queue = self.catalog.at_mut(slot);
        queue.check();
        self.uses.note(queue, now.ns);
        let (id, waits) = (queue.id, queue.groups.wait());
        if waits {
            self.offer_all(id);
        }
    }
}

/// The timer queues of a partition: `after` for delays, `at` for times of day, and `expiries` for
/// times to live.
#[derive(Debug)]
pub(super) struct Schedule {
    after: TimerQueue,
    at: TimerQueue,
    /// Entries of `at` that must be placed again because the wall clock was set.
    misplaced: TimerQueue,
    expiries: TimerQueue,
    /// How many milliseconds the wall clock was ahead of the monotonic one when entries of `at`
    /// were last placed. Wraps if it was behind.
    ahead_ms: u64,
    /// When to check again whether the wall clock was set. This time is equal in all stores.
    looks_ns: u64,
    /// The progress of the current sweep: the number of the timer queue, and the position in it.
    sweep: Option<(usize, Sweep)>,
    /// The number of entries that were added since the last call of `sweep`.
    made: usize,
    /// A reused buffer for the places of messages that become due together.
    places: Vec<u64>,
}

impl Schedule {
    pub fn new() -> Self {
        Self {
            after: TimerQueue::new(0),
            at: TimerQueue::new(0),
            misplaced: TimerQueue::new(0),
            expiries: TimerQueue::new(0),
            ahead_ms: 0,
            looks_ns: 0,
            sweep: None,
            made: 0,
            places: Vec::new(),
        }
    }

    /// Adds a scheduled message. `at` tells whether its time follows the wall clock.
    #[inline]
    pub fn insert(&mut self, due_ns: u64, at: bool, place: u64) {
        self.made += 1;
        let timer_queue = if at { &mut self.at } else { &mut self.after };
        timer_queue.insert(due_ns, place);
    }

    /// Adds a message that expires at `due_ns`.
    #[inline]
    pub fn insert_expiry(&mut self, due_ns: u64, place: u64) {
        self.made += 1;
        self.expiries.insert(due_ns, place);
    }

    /// Returns when there is something to do next. 0 means immediately.
    pub fn next_deadline(&self, segments: &Segments) -> Option<u64> {
        if !self.misplaced.is_empty() || self.sweep.is_some() || self.wants_sweep(segments) {
            return Some(0);
        }
        let timer_queues = [&self.after, &self.at, &self.expiries];
        let looks_ns = (!self.at.is_empty()).then_some(self.looks_ns);
        timer_queues.into_iter().filter_map(TimerQueue::next_deadline).chain(looks_ns).min()
    }

    /// Detects that the wall clock was set, and starts to place the entries again.
    fn watch(&mut self, now: Now) {
        self.looks_ns = (now.ns / NOTICED_NS + 1) * NOTICED_NS;
        let ahead_ms = now.wall_ms.wrapping_sub(now.ms());
        let moved = ahead_ms.wrapping_sub(self.ahead_ms) as i64;
        if moved.unsigned_abs() < STEP_MS {
            return;
        }
        if self.at.is_empty() || self.misplaced.is_empty() {
            self.ahead_ms = ahead_ms;
            self.place_again(now);
        }
    }

    /// Starts to place the entries for times of day again. Does nothing if there are none.
    pub fn place_again(&mut self, now: Now) {
        if !self.at.is_empty() {
            debug_assert!(self.misplaced.is_empty(), "entries would be lost");
            self.misplaced = std::mem::replace(&mut self.at, TimerQueue::new(now.ns));
        }
    }

    /// Returns true if the timer queues should be swept, because dead entries outnumber the live
    /// entries or because there are too many handles of closed segments.
    fn wants_sweep(&self, segments: &Segments) -> bool {
        let timer_queues = [&self.after, &self.at, &self.misplaced, &self.expiries];
        let all: usize = timer_queues.into_iter().map(TimerQueue::len).sum();
        let dead = segments.handles.dead();
        2 * dead > all as u64 + DEAD_MIN || segments.handles.are_too_many()
    }

    /// Starts or continues a sweep if there are too many dead entries.
    fn sweep(&mut self, segments: &mut Segments) {
        let mut budget = TIMERS_PER_CALL_MAX + SWEPT_PER_ENTRY * std::mem::take(&mut self.made);
        if self.sweep.is_none() && self.wants_sweep(segments) {
            self.sweep = Some((0, Sweep::default()));
        }
        while let Some((number, at)) = &mut self.sweep {
            // Misplaced entries are checked one by one anyway.
            let timer_queue = match *number {
                0 => &mut self.after,
                1 => &mut self.at,
                2 => &mut self.expiries,
                _ => return self.sweep = None,
            };
            let over = timer_queue.sweep(at, &mut budget, |place| {
                let holds = segments.holds(place);
                if !holds {
                    segments.entry_ended(place);
                }
                holds
            });
            if !over {
                return;
            }
            (*number, *at) = (*number + 1, Sweep::default());
        }
    }
}

/// Prefetches the records of at most [`TOGETHER`] messages. Does not return where the records are,
/// since a segment may be compacted before its message is handled.
fn fetch(segments: &Segments, places: &[u64]) {
    // Each pass reads the memory that the previous one has prefetched.
    let known = || places.iter().filter_map(|place| segments.place(*place));
    known().for_each(|spot| segments[spot.segment].prefetch());
    known().for_each(|spot| segments[spot.segment].prefetch_guides(spot.index, spot.offset));
    known().for_each(|spot| segments[spot.segment].prefetch_way(spot.offset));
    let mut room = [&[][..]; TOGETHER];
    let mut count = 0;
    let spots = places.iter().filter_map(|place| segments.spot(*place));
    for spot in spots.filter(|spot| !segments[spot.segment].is_cold()) {
        room[count] = segments[spot.segment].from(spot.offset);
        count += 1;
    }
    // A processor stalls after only a few prefetches whose pages are not in its TLB. So these
    // prefetches follow each other closely, and the first cache line of each record comes before
    // the remaining lines.
    let records = &room[..count];
    records.iter().for_each(|record| prefetch(*record));
    let rest = records.iter().flat_map(|record| record.chunks(64).take(CACHE_LINES).skip(1));
    rest.for_each(prefetch);
}

/// Prefetches the queues of at most [`TOGETHER`] messages, and the tails of the logs to which
/// messages without a priority move when they are due. Does nothing if all messages belong to one
/// queue, which is in the cache anyway.
fn fetch_queues(catalog: &Catalog, segments: &Segments, places: &[u64]) {
    let mut room = [NIL; TOGETHER];
    let mut count = 0;
    for spot in places.iter().filter_map(|place| segments.place(*place)) {
        let slot = segments[spot.segment].queue;
        if count == 0 || room[count - 1] != slot {
            room[count] = slot;
            count += 1;
        }
    }
    let slots = &room[..count];
    if slots.len() <= 1 {
        return;
    }
    // Each pass reads the memory that the previous one has prefetched.
    slots.iter().for_each(|slot| catalog.prefetch(*slot));
    slots.iter().for_each(|slot| prefetch_all(catalog.at(*slot)));
    slots.iter().for_each(|slot| catalog.at(*slot).logs.prefetch_scheduled());
    let tails = || slots.iter().map(|slot| catalog.at(*slot).logs.first.tail);
    let tails = || tails().filter(|tail| *tail != NIL).map(|tail| &segments[tail]);
    tails().for_each(|tail| tail.prefetch_whole());
    tails().for_each(|tail| tail.prefetch_end());
}

/// Ends messages that have expired: after their own time to live or the queue's, whichever is
/// shorter.
///
/// An expired message is never delivered, since takes skip it. To free memory without takes, a
/// queue with a time to live checks its oldest messages from time to time, and a message with its
/// own time to live has an entry in a timer queue. A message expires for each group that is not
/// done with it. A leased message does not expire, but it does when it returns and would be
/// delivered again.
impl Store {
    /// Ends a message whose own time to live is over. If it is leased, or its dead letters are
    /// refused, checks again later.
    fn expire_message(&mut self, place: u64, now: Now) {
        let Some(spot) = self.segments.spot(place) else {
            return self.segments.entry_ended(place);
        };
        let segment = &self.segments[spot.segment];
        let (slot, sequence) = (segment.queue, segment.first_sequence + u64::from(spot.index));
        if self.catalog.find(slot).is_none() {
            // The queue was deleted, and its segments are freed later.
            return self.segments.entry_ended(place);
        }
        let (bytes, key) = (segment.span(spot.offset, 1), segment.key_of(sequence));
        let put_ms = segment.put_at_ms(sequence);
        let piece = Piece { bytes, ..Piece::unseen((sequence, spot.segment, spot.offset), 1) };
        for group in 0..self.catalog.at(slot).groups.places() {
            let queue = self.catalog.at_mut(slot);
            let cursors = &mut queue.logs.of_mut(sequence).cursors;
            if queue.groups.get(group).is_none() || group >= cursors.len() {
                continue;
            }
            if let Some(piece) = cursors.at_mut(group).remove_returned(&self.segments, sequence) {
                self.end_expired((slot, group), piece, true, now);
            } else if let Some(piece) = queue.groups.at_mut(group).keys.remove(
                (key, sequence),
                ASIDE_LOOKS_MAX,
                &self.segments,
            ) {
                self.end_expired((slot, group), piece, false, now);
            }
        }
        if self.segments.spot(place).is_none() {
            return self.segments.entry_ended(place);
        }
        let unseen = self.unseen_by(slot, &piece);
        let needs_record = !unseen.is_empty() && self.catalog.at(slot).keeps_expired();
        if needs_record && !self.segments.is_ready(piece.segment) {
            return self.schedule.insert_expiry(deadline_ns(now.ns, LOADED_MS), place);
        }
        let log = self.catalog.at(slot).logs.at(priority_of(sequence));
        let needing = log.needing(&self.segments[piece.segment], sequence);
        if unseen.len() == usize::from(needing)
            && self.expire_unseen((slot, &unseen), piece, now).is_ok()
        {
            return self.segments.entry_ended(place);
        }
        // If only leases hold the message, it expires anyway when it returns. So the next check can
        // wait until the message is twice as old.
        let age_ms = now.ms().saturating_sub(put_ms);
        let again_ms = if unseen.is_empty() { age_ms.max(LOOK_AGAIN_MS) } else { LOOK_AGAIN_MS };
        let again_ns = now.ns.saturating_add(again_ms.saturating_mul(1_000_000));
        self.schedule.insert_expiry(again_ns, place);
    }

    /// Returns the groups whose cursors have yet to reach a message.
    fn unseen_by(&self, slot: u32, piece: &Piece) -> Vec<usize> {
        let queue = self.catalog.at(slot);
        let cursors = &queue.logs.at(priority_of(piece.sequence)).cursors;
        let before = |group: &usize| {
            let cursor = cursors.at(*group);
            cursor.active && cursor.start <= piece.sequence && cursor.awaits(piece.sequence)
        };
        queue.groups.iter().map(|(group, _)| group).filter(before).collect()
    }

    /// Ends an expired message that none of the groups that need it has received. Returns an error
    /// if the message must become dead letters but these are refused.
    fn expire_unseen(
        &mut self,
        (slot, groups): (u32, &[usize]),
        piece: Piece,
        now: Now,
    ) -> Result<(), Rejection> {
        let queue = self.catalog.at_mut(slot);
        if queue.keeps_expired() {
            self.send_dead_letters(slot, groups, &piece, (Reason::Expired, None), now)?;
        }
        let queue = self.catalog.at_mut(slot);
        queue.end_jobs(&mut self.segments, None, &piece, State::Expired);
        let key = self.segments[piece.segment].key_of(piece.sequence);
        for group in groups {
            let group = queue.groups.at_mut(*group);
            group.counters.expired += 1;
            if key != NO_KEY {
                group.keys.finish(key);
            }
        }
        if let Some(keys) = queue.keys.as_deref_mut().filter(|_| key != NO_KEY) {
            keys.let_go(key);
        }
        let log = queue.logs.of_mut(piece.sequence);
        log.remove(&mut self.segments, piece.segment, piece.sequence);
        queue.check();
        let id = queue.id;
        self.stir(id, now.ns);
        Ok(())
    }

    /// Ends messages that a take of a group found expired.
    #[cold]
    pub(super) fn end_culled(&mut self, slot: u32, group: usize, now: Now) {
        let mut expired = std::mem::take(&mut self.selection.expired);
        for (piece, claimed) in expired.drain(..) {
            self.end_expired((slot, group), piece, claimed, now);
        }
        self.selection.expired = expired;
    }

    /// Ends expired messages of a group that are neither leased nor ready. `claimed` tells whether
    /// they keep their keys busy.
    pub(super) fn end_expired(
        &mut self,
        (slot, group): (u32, usize),
        piece: Piece,
        claimed: bool,
        now: Now,
    ) {
        let queue = self.catalog.at_mut(slot);
        let (id, keyed) = (queue.id, queue.keys.is_some());
        if queue.keeps_expired() {
            self.dead_letter((slot, group), piece, (Reason::Expired, claimed), now);
        } else {
            queue.groups.at_mut(group).counters.expired += u64::from(piece.count);
            queue.end_jobs(&mut self.segments, Some(group), &piece, State::Expired);
            self.let_die((slot, group), &piece, claimed);
        }
        self.stir(id, now.ns);
        if keyed && claimed {
            // The next message with the same key may be ready now.
            self.offer(id, group);
        }
    }

    /// Records that a group is done with messages, and does not keep them for groups that are
    /// created later. `claimed` tells whether they keep their keys busy.
    pub(super) fn let_die(&mut self, (slot, group): (u32, usize), piece: &Piece, claimed: bool) {
        self.catalog.at_mut(slot).drop_for(&mut self.segments, group, piece, claimed);
        self.record_done((slot, group), piece, false);
    }

    /// Ends those messages of a group that have expired or were withdrawn, and passes the remaining
    /// messages to `keep`. The messages must not be leased, and must keep their keys busy.
    #[inline]
    pub(super) fn sift_returned(
        &mut self,
        (slot, group): (u32, usize),
        piece: Piece,
        now: Now,
        mut keep: impl FnMut(&mut Self, Piece),
    ) {
        let queue = self.catalog.at(slot);
        if self.steps.has_withdrawn(queue.id, &piece) {
            // The remaining messages are checked for expiry when they are taken.
            return self.end_withdrawn((slot, group), piece, &mut keep);
        }
        if !queue.is_mortal() {
            return keep(self, piece);
        }
        let mut stretches = std::mem::take(&mut self.stretches);
        queue.cull(&self.segments, piece, now, |piece, expired| stretches.push((piece, expired)));
        for (piece, expired) in stretches.drain(..) {
            if expired {
                self.end_expired((slot, group), piece, true, now);
            } else {
                self.watch_returned(slot, &piece);
                keep(self, piece);
            }
        }
        self.stretches = stretches;
    }

    /// Moves the next expiry check of a queue forward if returned messages expire before it. The
    /// check was planned while they were leased.
    fn watch_returned(&mut self, slot: u32, piece: &Piece) {
        let queue = self.catalog.at(slot);
        let Some(timer) = queue.lifetimes else { return };
        let put_ms = self.segments[piece.segment].put_at_ms(piece.sequence);
        let at_ns = put_ms.saturating_add(queue.options.ttl_ms).saturating_mul(1_000_000);
        if at_ns < self.wheel.deadline_ns(timer) {
            self.wheel.rearm(timer, at_ns);
        }
    }

    /// Arms the timer that checks a queue with a time to live, unless it is armed.
    #[inline]
    pub(super) fn watch_lifetimes(&mut self, slot: u32, now: Now) {
        let queue = self.catalog.at_mut(slot);
        if queue.options.ttl_ms > 0 && queue.lifetimes.is_none() {
            let in_ns = queue.options.ttl_ms.saturating_mul(1_000_000);
            let timer = self.wheel.arm(now.ns.saturating_add(in_ns), Timer::Lifetimes(slot));
            queue.lifetimes = Some(timer);
        }
    }

    /// Ends the oldest messages of a queue that have expired, and arms the timer for the next
    /// check. Subtracts the ended messages from `left`, and stops at 0.
    pub(super) fn look_at_lifetimes(&mut self, slot: u32, left: &mut u32, now: Now) {
        let queue = self.catalog.at_mut(slot);
        queue.lifetimes = None;
        let ttl_ms = queue.options.ttl_ms;
        if ttl_ms == 0 {
            return;
        }
        let mut next_ms = now.ms() + LOOK_AGAIN_MS.min(ttl_ms);
        for group in queue.groups.indices() {
            let oldest = self.end_oldest((slot, group), left, now);
            next_ms = oldest.map_or(next_ms, |at_ms| next_ms.min(at_ms + ttl_ms));
        }
        let queue = self.catalog.at_mut(slot);
        queue.check();
        if queue.logs.live() > 0 {
            let at_ns = next_ms.max(now.ms() + 1).saturating_mul(1_000_000);
            queue.lifetimes = Some(self.wheel.arm(at_ns, Timer::Lifetimes(slot)));
        }
    }

    /// Ends a group's ready messages that have expired by the queue's time to live. Returns when
    /// the oldest remaining one was put, in milliseconds of the monotonic clock.
    fn end_oldest(&mut self, holder: (u32, usize), left: &mut u32, now: Now) -> Option<u64> {
        loop {
            let before = *left;
            let logs =
                (0..SCHEDULED).map(|priority| self.end_oldest_of(holder, priority, left, now));
            let oldest = logs.flatten().min();
            if *left == before || *left == 0 {
                return oldest;
            }
            // The next messages with the same keys are ready now. They can be in a priority that
            // was checked before, so check all of them again.
        }
    }

    /// Ends expired messages of a single priority, the oldest first. Returns when the oldest
    /// remaining one was put, in milliseconds of the monotonic clock.
    fn end_oldest_of(
        &mut self,
        (slot, group): (u32, usize),
        priority: usize,
        left: &mut u32,
        now: Now,
    ) -> Option<u64> {
        loop {
            let queue = self.catalog.at_mut(slot);
            queue.logs.get(priority)?;
            let (before_ms, needs_records) = (queue.oldest_put_ms(now), queue.keeps_expired());
            let log = queue.logs.at_mut(priority);
            let (put_ms, expired) = log.first_put(&mut self.segments, group, before_ms)?;
            let count = expired.min(*left);
            if count == 0 || needs_records && log.is_next_cold(&mut self.segments, group) {
                return Some(put_ms);
            }
            let (piece, claimed) = log.next_of_all(&mut self.segments, group, count)?;
            *left -= piece.count;
            self.end_expired((slot, group), piece, claimed, now);
        }
    }

    /// Arms the timer for a queue with an age limit for kept messages, unless it is armed.
    #[inline]
    fn watch_kept(&mut self, slot: u32, now: Now) {
        let queue = self.catalog.at_mut(slot);
        if queue.keeps_unwatched() {
            let at_ns = now.ns.saturating_add(queue.options.keep_ms.saturating_mul(1_000_000));
            queue.rare().kept = Some(self.wheel.arm(at_ns, Timer::Kept(slot)));
        }
    }

    /// Drops messages that a queue has kept for too long, and arms the timer for the next check.
    pub(super) fn look_at_kept(&mut self, slot: u32, now: Now) {
        let queue = self.catalog.at_mut(slot);
        queue.rare().kept = None;
        if queue.options.keep_ms == 0 {
            return;
        }
        let next_ms = queue.trim_old(&mut self.segments, now);
        let id = queue.id;
        self.note_held(id);
        if let Some(at_ms) = next_ms {
            let timer = self.wheel.arm(at_ms.saturating_mul(1_000_000), Timer::Kept(slot));
            self.catalog.at_mut(slot).rare().kept = Some(timer);
        }
    }

    /// Sets whether unused memory is returned to the system without delay.
    pub fn set_short_of_memory(&mut self, short: bool) {
        self.short_of_memory = short;
    }

    /// Returns true if deleted queues and segments have freed so much memory that it is worth
    /// returning it from the allocator to the system. If so, restarts the count.
    #[inline]
    pub fn has_freed_much(&mut self) -> bool {
        self.segments.take_freed(FREED_PIECES_MAX)
    }

    /// Frees dead segments. Checks all logs that have started to keep dead segments since the last
    /// call, and some of the logs whose dead segments were still pinned by a send.
    #[cold]
    pub(super) fn give_memory_back(&mut self) {
        for _ in 0..LINGERING_PER_CALL_MAX {
            let Some(log) = self.segments.lingering.old.pop_front() else { break };
            self.give_back(log);
        }
        for index in 0..self.segments.lingering.new.len() {
            self.give_back(self.segments.lingering.new[index]);
        }
        self.segments.lingering.new.clear();
    }

    fn give_back(&mut self, (slot, priority): (u32, usize)) {
        let Some(queue) = self.catalog.find_mut(slot) else { return };
        if queue.logs.get(priority).is_none_or(|log| !log.is_lingering) {
            // The log belonged to an earlier queue in this slot.
            return;
        }
        let (id, log) = (queue.id, queue.logs.at_mut(priority));
        log.reap(&mut self.segments);
        if log.live == 0 {
            log.release_dead_tail(&mut self.segments);
        }
        log.is_lingering = log.lingers();
        if log.is_lingering {
            self.segments.lingering.old.push_back((slot, priority));
        }
        self.segments.note_room(slot);
        self.note_held(id);
    }
}

/// Returns the shorter of two times to live in milliseconds. 0 means that there is none.
pub(super) fn lifetime_ms(queue: u64, message: u64) -> Option<u64> {
    [queue, message].into_iter().filter(|ms| *ms > 0).min()
}

impl Queue {
    /// Returns true if messages of this queue can expire.
    #[inline]
    pub fn is_mortal(&self) -> bool {
        self.mortal || self.options.ttl_ms > 0
    }

    /// Returns true if expired messages become dead letters.
    fn keeps_expired(&self) -> bool {
        self.options.dead_letter_expired && self.has_dead_letters()
    }

    /// Returns true if a message has expired.
    pub fn has_expired(&self, segments: &Segments, piece: &Piece, now: Now) -> bool {
        self.expires_at_ms(segments, piece).is_some_and(|at_ms| now.ms() >= at_ms)
    }

    /// Returns when a message expires, in milliseconds of the monotonic clock.
    pub fn expires_at_ms(&self, segments: &Segments, piece: &Piece) -> Option<u64> {
        let segment = &segments[piece.segment];
        let own = if self.mortal {
            segment.traits_of(segment.index(piece.sequence), piece.offset).traits().ttl_ms
        } else {
            0
        };
        let put_ms = segment.put_at_ms(piece.sequence);
        lifetime_ms(self.options.ttl_ms, own).map(|ttl_ms| put_ms.saturating_add(ttl_ms))
    }

    /// Splits a piece into stretches of expired and unexpired messages. Calls `visit` for each
    /// stretch, with true if it has expired. Reads the records only if messages may have their own
    /// times to live.
    pub fn cull(
        &self,
        segments: &Segments,
        piece: Piece,
        now: Now,
        mut visit: impl FnMut(Piece, bool),
    ) {
        let segment = &segments[piece.segment];
        let (mut rest, mut end) = (piece, piece.offset);
        if !self.mortal {
            // The messages are in the order in which they were put, and have the same time to live.
            let count = segment.put_before(piece.sequence, piece.count, self.oldest_put_ms(now));
            if count == piece.count {
                return visit(piece, true);
            }
            if count > 0 {
                visit(rest.split_front(count, segment.span(rest.offset, count)), true);
            }
            return visit(rest, false);
        }
        let (mut run, mut expired) = (0, false);
        for index in 0..piece.count {
            let bytes = segment.span(end, 1);
            let sequence = piece.sequence + u64::from(index);
            let one = Piece { sequence, offset: end, bytes, count: 1, ..piece };
            let has = self.has_expired(segments, &one, now);
            if run > 0 && has != expired {
                visit(rest.split_front(run, end - rest.offset), expired);
                run = 0;
            }
            (run, expired, end) = (run + 1, has, end + bytes);
        }
        visit(rest, expired);
    }

    /// Returns the earliest time, in milliseconds of the monotonic clock, at which an unexpired
    /// message can have been put. Considers only the queue's time to live.
    pub fn oldest_put_ms(&self, now: Now) -> u64 {
        (now.ms() + 1).saturating_sub(self.options.ttl_ms)
    }
}
