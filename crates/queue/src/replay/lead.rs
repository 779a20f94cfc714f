//! Ends the phase in which a store only applies the changes of another one, so that it can serve
//! requests.
//!
//! A [standby](super::standby) has its indexes already. Any other store has ignored keys, and now
//! determines which are busy: first the keys of leased and delayed messages, then the keys of
//! returned messages. Of the returned messages, the first one of each key is delivered next.

use std::collections::BTreeMap;

use ringway_protocol::{Level, QueueId};

use crate::clock::Now;
use crate::containers::slab::NIL;
use crate::log::changes::reservations::{RESERVED, first_unused};
use crate::log::logs::{count_of, priority_of};
use crate::log::piece::Piece;
use crate::log::ready::merged;
use crate::log::segment::NO_KEY;
use crate::log::segments::Segments;
use crate::state::keys::KeyStates;
use crate::state::leases::{GRACE_NS, Leases, Taker};
use crate::state::queue::Queue;
use crate::store::Store;

impl Store {
    /// Allows methods other than [`Store::apply`] to be called from now on. Visits the queues and
    /// the leases. Without [`Store::keep_indexes`], it also visits each instance of a workflow, and
    /// each message of the queues that have keys, tenants or ids.
    pub fn lead(&mut self) {
        (self.segments.changes.follows, self.segments.changes.is_standby) = (false, false);
        self.catalog.iter_mut().for_each(|queue| queue.yield_keys_to_followers(&self.segments));
        self.segments.keep_payloads();
        let now = self.segments.changes.now;
        self.catalog.find_free(now.ns);
        for queue in self.catalog.iter_mut().filter(|queue| queue.options.level.is_memory()) {
            queue.logs.begin_at(first_unused(queue.logs.first.next_sequence(), now));
        }
        self.await_consumers(now);
        self.await_callers(now);
        self.forget_stale_errors();
        // The other store computed the due times of scheduled messages from its own wall clock.
        self.schedule.place_again(now);
        let all: Vec<QueueId> = self.catalog.iter().map(|queue| queue.id).collect();
        for queue in all {
            let (found, gauges) = self.catalog.with_gauges(queue.slot() as u32);
            gauges.skip_events(found);
            self.note_held(queue);
            self.resume_moves(queue.slot() as u32, now);
        }
        self.steps.resume(now);
        self.lead_workflows(now);
        for slot in std::mem::take(&mut self.segments.changes.keyed) {
            if self.catalog.find(slot).is_some() {
                let queue = self.catalog.at_mut(slot);
                queue.find_keys(&mut self.segments);
                for group in 0..queue.groups.places() {
                    if queue.groups.get(group).is_some() {
                        queue.find_busy_keys(&self.segments, &self.leases, group);
                    }
                }
                queue.check();
            }
        }
        self.lead_control(now);
    }

    /// Skips the sequences that queues with the level `written` may have lost in a power failure.
    /// Call it after [`Store::record_changes`], before any request.
    pub fn skip_unsynced_sequences(&mut self) {
        self.skip_sequences(|level| level == Level::Written, |next| next + RESERVED);
    }

    /// Skips the sequences that queues may have used after the backup from which this store comes.
    /// Only the clock tells two starts from one backup apart. Call it like
    /// [`Store::skip_unsynced_sequences`].
    pub fn skip_sequences_after_backup(&mut self) {
        let now = self.segments.changes.now;
        let later = |next| next - count_of(next) + first_unused(next + RESERVED, now);
        self.skip_sequences(|level| !level.is_memory(), later);
    }

    fn skip_sequences(&mut self, is_concerned: impl Fn(Level) -> bool, later: impl Fn(u64) -> u64) {
        for queue in self.catalog.iter_mut().filter(|it| is_concerned(it.options.level)) {
            let slot = queue.id.slot() as u32;
            for log in queue.logs.iter_mut() {
                let sequence = later(log.next_sequence());
                log.skip_to(&mut self.segments, slot, sequence);
                self.segments.changes.record_skip(slot, sequence);
            }
        }
    }

    /// Gives the consumers of the other store time to connect again, and to settle or extend their
    /// leases, however long the server was away. The leases of subscriptions and of moves last no
    /// longer than that, because these ended with the other store.
    pub(super) fn await_consumers(&mut self, now: Now) {
        let leases = self.leases.iter_from(0).filter(|(_, lease)| lease.queue != NIL);
        let ends = leases.filter_map(|(slot, lease)| {
            let left_ns = lease.ends_ns.saturating_sub(self.leases.applied_ns);
            let ends_ns = match lease.taker {
                Taker::Consumer | Taker::Receiver => {
                    lease.ends_ns.max(now.ns.saturating_add(left_ns.min(GRACE_NS)))
                }
                Taker::Departed | Taker::Pool => now.ns.saturating_add(GRACE_NS),
            };
            (ends_ns != lease.ends_ns).then_some((slot, ends_ns))
        });
        for (slot, ends_ns) in ends.collect::<Vec<_>>() {
            self.leases.end_at(slot, ends_ns, &mut self.wheel);
        }
    }
}

/// Builds the index of keys for a store that has ignored them.
impl Queue {
    /// Notes the key of each message that is neither scheduled nor gone.
    fn find_keys(&mut self, segments: &mut Segments) {
        for priority in self.logs.urgent_first() {
            let slots: Vec<u32> = self.logs.at(priority).slots(segments).collect();
            for slot in slots {
                let mut index = 0;
                while index < segments[slot].messages {
                    let segment = &segments[slot];
                    index += segment.done.alike(index, segment.messages, true);
                    let count = segment.done.alike(index, segment.messages, false);
                    if count > 0 {
                        self.find_keys_of(segments, slot, index, count);
                    }
                    index += count;
                }
            }
        }
    }

    /// Notes the keys of consecutive messages of a segment, none of which is gone.
    fn find_keys_of(&mut self, segments: &mut Segments, slot: u32, first: u32, count: u32) {
        let segment = &segments[slot];
        let mut offset = segment.offset_of(segment.first_sequence + u64::from(first));
        let mut keys = Vec::new();
        for index in first..first + count {
            let record = segment.traits_of(index, offset);
            if record.ordered_by().is_some() {
                keys.push((index, self.keys().slot_of(&record)));
            }
            // Stubs are found by their index.
            offset += if segment.outline().is_none() { segment.span(offset, 1) } else { 0 };
        }
        keys.into_iter().for_each(|(index, key)| segments[slot].set_key(index, key));
    }

    /// Finds the keys that messages of a group keep busy.
    fn find_busy_keys(&mut self, segments: &Segments, leases: &Leases, group: usize) {
        // Batches can be in flight after their setting was removed, and a move leases any message.
        let has_batches = self.known_featured().is_some() || self.logs.is_single();
        let Self { logs, groups, .. } = self;
        let holder = groups.at_mut(group);
        let leased = leases.of_group(holder.leases).flat_map(|it| it.unsettled_pieces(segments));
        for (piece, _) in holder.delayed.iter().flat_map(|it| it.pending_from(0)) {
            for sequence in piece.sequence..piece.end() {
                holder.keys.note_passed(segments[piece.segment].key_of(sequence), sequence);
            }
        }
        let returned =
            logs.urgent_first().map(|it| logs.at_mut(it).cursors.at_mut(group).drain_returned());
        let returned = Vec::from_iter(returned);
        let returned = || {
            returned.iter().flat_map(|both| {
                let [ready, suspects] = both.each_ref().map(|it| it.pieces_from(segments, 0));
                merged(ready, suspects, |piece| piece.sequence).map(|piece| (piece, false))
            })
        };
        let delayed = || holder.delayed.iter().flat_map(|it| it.unended()).map(|it| (it, true));
        // A message in flight has its key. Of a batch, the oldest one does, even if it has
        // returned. Other returned messages may have let another priority pass.
        let is_batched = |it: &(Piece, bool)| has_batches && priority_of(it.0.sequence) == 0;
        let sequence = |it: &(Piece, bool)| it.0.sequence;
        let (mut batched, leased): (Vec<_>, Vec<_>) =
            leased.map(|it| (it, true)).partition(is_batched);
        batched.sort_unstable_by_key(sequence);
        let (leased, out_of_turn) = split_out_of_turn(segments, leased, returned().map(|it| it.0));
        let waiting = merged(delayed().filter(is_batched), returned().filter(is_batched), sequence);
        let passed = leased
            .into_iter()
            .chain(delayed().filter(|it| !is_batched(it)))
            .chain(merged(batched.into_iter(), waiting, sequence))
            .chain(returned().filter(|it| !is_batched(it) && it.0.deliveries > 0))
            .chain(returned().filter(|it| !is_batched(it) && it.0.deliveries == 0))
            .chain(out_of_turn);
        for (piece, is_in_flight) in passed {
            need_all(&mut holder.keys, segments, &piece);
            let cursor = logs.of_mut(piece.sequence).cursors.at_mut(group);
            if is_in_flight {
                holder.keys.claim_or_follow(segments, &piece);
            } else {
                holder.keys.claim_ready(segments, piece, |piece| cursor.give_back(piece));
            }
        }
        self.count_keys(segments, group);
    }
}

/// Messages, and whether they are in flight.
type Passed = Vec<(Piece, bool)>;

/// Separates the leased messages for which an earlier one of their key and priority has returned.
/// A move with a filter leases such messages, and they must not get their keys.
fn split_out_of_turn(
    segments: &Segments,
    leased: Passed,
    returned: impl Iterator<Item = Piece>,
) -> (Passed, Passed) {
    if leased.is_empty() {
        return Default::default();
    }
    let lines = |piece: Piece| {
        let segment = &segments[piece.segment];
        let keys = segment.keys(segment.index(piece.sequence), piece.count);
        let keyed = keys.iter().zip(piece.sequence..).filter(|it| *it.0 != NO_KEY);
        keyed.map(|(key, sequence)| ((*key, priority_of(sequence)), sequence))
    };
    let of_leased = leased.iter().flat_map(|it| lines(it.0));
    let mut firsts = BTreeMap::from_iter(of_leased.map(|(line, _)| (line, u64::MAX)));
    for (line, sequence) in returned.flat_map(lines) {
        firsts.entry(line).and_modify(|first| *first = sequence.min(*first));
    }
    let is_late = |piece| lines(piece).any(|(line, sequence)| firsts[&line] < sequence);
    let (mut in_turn, mut out_of_turn) = (Vec::new(), Vec::new());
    for (mut piece, _) in leased {
        if !is_late(piece) {
            in_turn.push((piece, true));
            continue;
        }
        for sequence in piece.sequence..piece.end() {
            let one = segments.split(&mut piece, sequence + 1);
            if is_late(one) { &mut out_of_turn } else { &mut in_turn }.push((one, true));
        }
    }
    (in_turn, out_of_turn)
}

/// Notes that a group needs consecutive messages.
fn need_all(states: &mut KeyStates, segments: &Segments, piece: &Piece) {
    let segment = &segments[piece.segment];
    let keys = segment.keys(segment.index(piece.sequence), piece.count);
    states.need_all(keys);
}
