//! Work that becomes due with time: scheduled messages become ready, expired ones end, and the
//! memory of finished ones is released.

use ringway_memory::{prefetch, prefetch_all};
use ringway_protocol::{Record, Tags, record};

use crate::clock::Now;
use crate::containers::slab::NIL;
use crate::limits::{DUE_PER_CALL_MAX, TIMERS_PER_CALL_MAX};
use crate::log::changes::Change;
use crate::log::logs::SCHEDULED;
use crate::log::piece::{Alike, Piece};
use crate::log::segment::NO_KEY;
use crate::log::segments::{Segments, Spot};
use crate::state::catalog::Catalog;
use crate::state::placements::due;
use crate::state::queue::lifetime_ms;
use crate::store::Store;
use crate::trials::Size;

/// The number of messages that are prefetched together. This is enough for the memory accesses to
/// overlap, and few enough that the first record is still in the cache when the last one has
/// arrived.
const TOGETHER: usize = 64;
/// Cache lines that are prefetched for each record. Most records take more than one.
const CACHE_LINES: usize = 3;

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
    pub(crate) fn run_schedule(&mut self, now: Now) {
        self.schedule.watch(now);
        self.schedule.sweep(&mut self.segments);
        let mut budget = TIMERS_PER_CALL_MAX;
        while let Some((_, place)) = self.schedule.misplaced.drain(&mut budget) {
            match self.scheduled(place).map(|record| due(&record, now)) {
                Some((due_ns, _)) => self.schedule.insert(due_ns, true, place),
                None => self.segments.entry_ended(place),
            }
        }
        let mut budget = Size::Step.or(DUE_PER_CALL_MAX);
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
        let mut budget = Size::Step.or(DUE_PER_CALL_MAX);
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
        let mut budget = Size::Step.or(DUE_PER_CALL_MAX);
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
    pub(crate) fn end_delay(&mut self, one: &Piece, now: Now) {
        let index = self.segments[one.segment].index(one.sequence);
        self.join_priority(Spot { segment: one.segment, index, offset: one.offset }, now);
    }

    /// Moves a scheduled message to the end of its priority's log. Returns the slot of its queue.
    pub(crate) fn join_priority(&mut self, spot: Spot, now: Now) -> u32 {
        let segment = &self.segments[spot.segment];
        let mut copy = std::mem::take(&mut self.record);
        copy.clear();
        let cold = segment.outline();
        copy.extend_from_slice(match cold {
            Some(outline) => outline.stub(spot.index).0,
            None => segment.record(spot.offset),
        });
        let (slot, is_cold) = (segment.queue, cold.is_some());
        let bytes = if is_cold { segment.span(spot.offset, 1) } else { copy.len() as u32 };
        let sequence = segment.first_sequence + u64::from(spot.index);
        let piece = Piece { bytes, ..Piece::unseen(sequence, spot.segment, spot.offset, 1) };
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
            record.tenant().into_iter().for_each(|_| queue.note_tags(Tags::TENANT));
        }
        if is_cold {
            let one = Alike { count: 1, length: bytes, stub: &copy };
            queue.append_outlined(&mut self.segments, priority, one, Some(sequence), now);
        } else {
            queue.append_copy(&mut self.segments, priority, &copy, now);
            if self.segments.cache.is_some() {
                self.segments[queue.logs.at(priority).tail].note_origin(sequence, 1);
            }
        }
        let key = traits
            .key
            .or_else(|| record.session())
            .filter(|_| !self.segments.changes.ignores_keys());
        let key = key.map_or(NO_KEY, |_| queue.keys().slot_of(&record));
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
    pub(crate) fn follow_due(&mut self, slot: u32, now: Now) {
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
    for record in spots.filter_map(|it| Some(segments[it.segment].resident()?.from(it.offset))) {
        room[count] = record;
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
