//! Leases the messages of a move to the operation that carries them to their new queue.
//!
//! A move goes once through the sequences that its queue had at its start. It takes each message
//! that waits for the group, also one behind another of its key, and leaves leased and delayed
//! ones. But no message passes a selected one of its key that has had to stay.

use std::collections::BTreeSet;
use std::ops::Range;

use ringway_protocol::request::{HeaderFilter, Take};
use ringway_protocol::{GroupId, QueueId, Record, Rejection, record};
use ringway_requests::moves::{DeadJob, Filter, FormerName, Portion, Spans};
use ringway_requests::survey::FAILURE_GROUP;

use crate::clock::Now;
use crate::limits::MOVES_LOOKED_AT_MAX;
use crate::log::cache::COLD;
use crate::log::changes::Change;
use crate::log::dead_letter::{Death, deaths};
use crate::log::failure_kind::FailureKind;
use crate::log::logs::priority_of;
use crate::log::piece::Piece;
use crate::log::segment::NO_KEY;
use crate::log::segments::Segments;
use crate::operations::take::Taken;
use crate::state::delayed::PENDING_NS;
use crate::state::leases::Leases;
use crate::state::leases::Taker;
use crate::state::queue::Queue;
use crate::store::Store;

/// Milliseconds within which an operation must move the messages that it was given.
const MOVE_LEASE_MS: u32 = 60_000;
/// A portion ends with the message that reaches so many bytes, counting those of blobs.
const PORTION_BYTES: u64 = 256 << 10;
/// It has at most so many runs, because the plan of a move names each of them.
const PORTION_RUNS: usize = 64;
/// So many delayed messages that a move skips count as one examined message.
const SKIPPED_TOGETHER: u32 = 64;

impl Store {
    /// Returns the sequences that a queue has now.
    pub fn spans(&self, queue: QueueId) -> Result<Spans, Rejection> {
        let logs = &self.catalog.get(queue)?.logs;
        let all = logs.urgent_first().map(|priority| logs.at(priority));
        let mut spans =
            Spans::from_iter(all.map(|it| it.earliest(&self.segments)..it.next_sequence()));
        spans.retain(|span| !span.is_empty());
        spans.reverse();
        Ok(spans)
    }

    /// Leases a portion, and removes the examined sequences from its spans. A pause does not
    /// prevent this. Examines a bounded number of messages.
    pub fn lease_portion(
        &mut self,
        queue: QueueId,
        portion: &mut Portion,
        now: Now,
        taken: &mut Taken,
    ) -> Result<(), Rejection> {
        taken.clear();
        let take = Take {
            queue,
            messages_max: portion.limit,
            bytes_max: 0,
            wait_ms: 0,
            lease_ms: MOVE_LEASE_MS,
            group: GroupId(portion.filter.group),
            acknowledged: false,
        };
        self.check_leases(&take)?;
        let found = self.catalog.get_mut(queue)?;
        let group = if portion.filter.job.is_some() { 0 } else { found.groups.find(take.group)?.0 };
        let mut walk = Walk {
            portion,
            group,
            leases: &self.leases,
            leased: None,
            now,
            pieces: Vec::new(),
            led: BTreeSet::new(),
            count: 0,
            bytes: 0,
            steps: 0,
        };
        while !walk.is_full()
            && let Some(mut span) = walk.portion.spans.pop()
        {
            let is_ready = walk.pass_segment(found, &mut self.segments, &mut span);
            walk.portion.spans.extend(Some(span).filter(|span| !span.is_empty()));
            match (is_ready, walk.steps) {
                (true, _) => walk.steps += 1,
                (false, 0) => return Err(COLD),
                (false, _) => break,
            }
        }
        let Walk { group, pieces, .. } = walk;
        portion.leased = Vec::from_iter(pieces.iter().map(|piece| piece.sequence..piece.end()));
        if pieces.is_empty() {
            return Ok(());
        }
        // They do not count against the rates of the group.
        for piece in &pieces {
            found.mark_moving(&self.segments, group, piece, true);
            found.count_as_leased(&self.segments, group, piece);
        }
        self.selection.fill_with(pieces, now);
        self.hand_to_move(&take, group, now, taken);
        // After a crash, the messages of a pushed lease return before its full time is over.
        let change = Change::Pushed { queue: queue.slot() as u32, lease: taken.lease };
        self.segments.changes.record(|| change);
        if let Some(slot) = self.leases.slot(taken.lease) {
            self.leases[slot].taker = Taker::Departed;
        }
        Ok(())
    }
}

/// Collects the messages of one portion.
struct Walk<'a> {
    portion: &'a mut Portion,
    group: usize,
    leases: &'a Leases,
    /// The sequences that the group has leased in ascending order, once they are needed.
    leased: Option<Vec<Range<u64>>>,
    now: Now,
    pieces: Vec<Piece>,
    /// The held keys whose oldest message is in this portion after all.
    led: BTreeSet<u32>,
    count: u32,
    bytes: u64,
    steps: u32,
}

impl Walk<'_> {
    fn is_full(&self) -> bool {
        self.count >= self.portion.limit
            || self.bytes >= PORTION_BYTES
            || self.pieces.len() >= PORTION_RUNS
            || self.steps >= MOVES_LOOKED_AT_MAX
    }

    /// Examines the first segment of a span. Returns false if it has to be loaded.
    fn pass_segment(
        &mut self,
        queue: &mut Queue,
        segments: &mut Segments,
        span: &mut Range<u64>,
    ) -> bool {
        let log = queue.logs.get(priority_of(span.start));
        let Some(slot) = log.and_then(|log| log.find(segments, span.start)) else {
            span.start = span.end;
            return true;
        };
        span.start = span.start.max(segments[slot].first_sequence);
        let end = span.end.min(segments[slot].end());
        while span.start < end && !self.is_full() {
            let segment = &segments[slot];
            let (first, last) = (segment.index(span.start), (end - segment.first_sequence) as u32);
            if let gone @ 1.. = segment.done.alike(first, last, true) {
                span.start += u64::from(gone);
                continue;
            }
            let mut rest = segments.piece(slot, span.start, segment.done.alike(first, last, false));
            while rest.count > 0 && !self.is_full() {
                if let skipped @ 1.. = self.irrelevant(queue, segments, &rest) {
                    span.start += u64::from(skipped);
                    segments.split(&mut rest, span.start);
                    self.steps += skipped.div_ceil(SKIPPED_TOGETHER);
                    continue;
                }
                let one = segments.split(&mut rest, span.start + 1);
                if !self.examine(queue, segments, &one) {
                    return false;
                }
                (span.start, self.steps) = (one.end(), self.steps + 1);
            }
        }
        true
    }

    /// Returns how many messages at the front of a piece are delayed, and hold back no other
    /// message of their keys. The move needs neither them nor their records.
    fn irrelevant(&self, queue: &Queue, segments: &Segments, piece: &Piece) -> u32 {
        let group = queue.groups.get(self.group).filter(|_| self.portion.filter.job.is_none());
        let Some((group, delayed)) = group.and_then(|it| Some((it, it.delayed.as_deref()?))) else {
            return 0;
        };
        let (segment, mut end) = (&segments[piece.segment], piece.sequence);
        let is_alone = |key: u32| key == NO_KEY || group.keys.needed(key) <= 1;
        for (run, due_ns) in delayed.from(piece.sequence) {
            if run.sequence > end || end == piece.end() {
                break;
            }
            // The key of a pending letter is free.
            let stays = |it: &u64| due_ns == PENDING_NS || is_alone(segment.key_of(*it));
            end += (end..run.end().min(piece.end())).take_while(stays).count() as u64;
            if end < run.end() {
                break;
            }
        }
        (end - piece.sequence) as u32
    }

    /// Takes a message if it passes the filter. Returns false if it has to be loaded.
    fn examine(&mut self, queue: &mut Queue, segments: &mut Segments, one: &Piece) -> bool {
        let filter = &self.portion.filter;
        // The ids of messages stay in memory.
        let is_other = |job: &DeadJob| segments.traits_of(one).id() != Some(job.id.as_bytes());
        if filter.job.as_ref().is_some_and(is_other) || queue.has_expired(segments, one, self.now) {
            return true;
        }
        if !segments.is_ready(one) {
            return false;
        }
        let bytes = segments[one.segment].record(one.offset);
        let (record, _) = record::first(bytes).expect("a stored record is whole");
        if is_selected(filter, one.sequence, &record) {
            let bytes = u64::from(one.bytes) + record.blob().map_or(0, |(_, length)| length);
            let key = hash_of_key(&record);
            let held = key.filter(|key| self.portion.held.contains(*key));
            let may_pass = held.is_none_or(|key| self.led.contains(&key));
            let taken = match filter.job {
                Some(_) => self.take_from_any_group(queue, segments, one),
                None => queue.take_out(segments, self.group, one, may_pass),
            };
            let Some(one) = taken else {
                self.portion.has_missed = true;
                if !may_pass && self.portion.filter.job.is_none() {
                    let key = segments[one.segment].key_of(one.sequence);
                    let keys = &queue.groups.at(self.group).keys;
                    self.portion.held_back +=
                        u64::from(keys.aside_with(key, one.sequence).is_some());
                }
                if let Some(key) = key.filter(|_| self.is_in_flight(queue, segments, one)) {
                    self.portion.held.insert(key);
                    self.led.remove(&key);
                }
                return true;
            };
            self.led.extend(held);
            (self.count, self.bytes) = (self.count + 1, self.bytes + bytes);
            if !self.pieces.last_mut().is_some_and(|last| last.join(&one)) {
                self.pieces.push(one);
            }
        }
        true
    }

    /// Takes the dead letter of a job, unless the consumer of some group has it.
    fn take_from_any_group(
        &mut self,
        queue: &mut Queue,
        segments: &mut Segments,
        one: &Piece,
    ) -> Option<Piece> {
        self.portion.found = Some(queue.removable(segments, &[one.sequence]).first()?.sequence);
        queue.groups.indices().into_iter().find_map(|group| {
            self.group = group;
            queue.take_out(segments, group, one, true)
        })
    }

    /// Returns true if the group has leased or delayed a message. If it is done with the message,
    /// which other groups may still need, later ones of its key are free to move.
    fn is_in_flight(&mut self, queue: &Queue, segments: &Segments, one: &Piece) -> bool {
        let Some(group) = queue.groups.get(self.group) else { return false };
        let leased = self.leased.get_or_insert_with(|| {
            let leases = self.leases.of_group(group.leases);
            let pieces = leases.flat_map(|lease| lease.unsettled_pieces(segments));
            let mut leased = Vec::from_iter(pieces.map(|piece| piece.sequence..piece.end()));
            leased.sort_unstable_by_key(|range| range.start);
            leased
        });
        let next = leased.get(leased.partition_point(|range| range.end <= one.sequence));
        let delayed = group.delayed.as_ref().and_then(|it| it.from(one.sequence).next());
        next.is_some_and(|range| range.contains(&one.sequence))
            || delayed.is_some_and(|(it, _)| (it.sequence..it.end()).contains(&one.sequence))
    }
}

impl Queue {
    /// Takes a message out of a group, if it is ready, or waits for its key and `may_pass`.
    fn take_out(
        &mut self,
        segments: &mut Segments,
        group: usize,
        one: &Piece,
        may_pass: bool,
    ) -> Option<Piece> {
        let unseen =
            one.end().saturating_sub(self.logs.of_mut(one.sequence).cursors.at(group).sequence);
        self.pass_unseen(segments, group, priority_of(one.sequence), unseen);
        let cursor = self.logs.of_mut(one.sequence).cursors.at_mut(group);
        cursor.remove_returned(segments, one.sequence).or_else(|| {
            let key = Some(segments[one.segment].key_of(one.sequence))
                .filter(|it| may_pass && *it != NO_KEY)?;
            self.groups.at_mut(group).keys.take_out_of_turn(key, one.sequence, segments)
        })
    }
}

/// Returns the hash by which a move remembers the key or the session of a message.
pub fn hash_of_key(record: &Record<'_>) -> Option<u32> {
    record.ordered_by().map(|key| xxhash_rust::xxh3::xxh3_64(key) as u32)
}

fn is_selected(filter: &Filter, sequence: u64, record: &Record<'_>) -> bool {
    let has_header = |HeaderFilter { name, value }| match name {
        HeaderFilter::OWN_SEQUENCE => {
            str::from_utf8(value).is_ok_and(|it| it.parse() == Ok(sequence))
        }
        FAILURE_GROUP => FailureKind::of(record).group().as_bytes() == value,
        _ => record.headers().any(|header| header == (name, value)),
    };
    let is_wanted = |death: Death<'_>| {
        let died_ms = death.died_ms.unwrap_or(0);
        // Later letters with such a name are those of another queue.
        let died_under =
            |former: &FormerName| death.queue == Some(&former.name) && died_ms <= former.until_ms;
        let died_in =
            |name| death.queue == Some(name) || filter.former_names.iter().any(died_under);
        let is_its = |job: &DeadJob| {
            death.group.is_none_or(|it| it == job.group)
                && death.died_ms.is_none_or(|it| it == job.died_ms)
        };
        filter.died_in.as_deref().is_none_or(died_in)
            && filter.died_ms.as_ref().is_none_or(|times| times.contains(&died_ms))
            && filter.job.as_ref().is_none_or(is_its)
    };
    // The letter of a job stays its letter, wherever it dies again.
    let counted = if filter.job.is_some() { usize::MAX } else { 1 };
    filter.header().is_none_or(has_header) && deaths(record).take(counted).any(is_wanted)
}
