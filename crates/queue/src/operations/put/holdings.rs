//! Finds the messages that the sender of a put works on. A put that repeats one of them would be
//! lost when that message ends, so it is refused.
//!
//! The sender holds what it names in the header [`HOLDS`], and else what its connection has leased.

use std::collections::BTreeSet;

use ringway_protocol::record::{self, FORMER_DEDUP_ID, HOLDS, SENDER};
use ringway_protocol::request::Put;
use ringway_protocol::{Code, QueueId, QueueName, Record, Rejection, Tags};

use super::repeats::keeps_earlier;
use crate::log::logs::{SCHEDULED, priority_of};
use crate::log::piece::Piece;
use crate::log::segments::Segments;
use crate::state::leases::Consumer;
use crate::state::placements::{Placement, Scratch};
use crate::state::queue::Queue;
use crate::store::Store;

pub(crate) const HELD: Rejection = Rejection::new(
    Code::Conflict,
    "this worker holds the job with this id, so the put would be lost when the job ends: choose \
     another id, postpone the job, or set keep-earlier to drop the put",
);
const INVALID_HOLDS: Rejection = Rejection::new(
    Code::InvalidOption,
    "the header ringway-holds is the sequence of a message and its queue, such as \"17 orders\"",
);

/// The leased messages of one queue that a sender holds.
#[derive(Debug)]
pub(crate) struct Holdings {
    /// In ascending order. Those of several groups can overlap.
    pieces: Vec<Piece>,
    /// For each piece, the highest end up to it.
    ends: Vec<u64>,
}

/// A deduplication id, with the tenant and the user for whom it counts.
type ScopedId<'a> = [Option<&'a [u8]>; 3];

fn scoped_id<'a>(record: &Record<'a>) -> ScopedId<'a> {
    [record.first_deduplication_id(), record.tenant(), record.header(SENDER)]
}

/// What identifies held messages that have got new sequences, since they were scheduled, redriven
/// or moved.
#[derive(Debug, Default)]
struct Traces<'a> {
    /// The ids of those whose records are in memory.
    ids: BTreeSet<ScopedId<'a>>,
    /// The earlier sequences of those that were scheduled.
    sequences: BTreeSet<u64>,
    /// Whether one has a former id that is only on the disk, and so may be any id.
    has_unread_id: bool,
}

impl Traces<'_> {
    /// Returns true if a record repeats one of them, although it was stored under this sequence.
    fn lead_to(&self, record: &Record<'_>, sequence: u64) -> bool {
        self.has_unread_id
            || self.ids.contains(&scoped_id(record))
            || priority_of(sequence) == SCHEDULED && self.sequences.contains(&sequence)
    }
}

/// Reads a value of [`HOLDS`]. Returns its sequence if it names this queue.
fn sequence_in(value: &[u8], queue: &Queue) -> Result<Option<u64>, Rejection> {
    // A part that has not been told its queue yet would rather refuse a put than lose a job.
    let whole = match queue.logs.part_number() {
        0 => Some(queue.id),
        _ => queue.known_rare().and_then(|rare| rare.whole),
    };
    let read = || {
        let (sequence, name) = str::from_utf8(value).ok()?.split_once(' ')?;
        let is_here = match name.strip_prefix('#') {
            Some(id) => id.parse().map(|id| whole.is_none_or(|it| it == QueueId(id))).ok()?,
            None => QueueName::check(name.as_bytes()).ok()? == queue.name.as_str(),
        };
        Some(is_here.then_some(sequence.parse().ok()?))
    };
    read().ok_or(INVALID_HOLDS)
}

impl Holdings {
    pub fn contains(&self, sequence: u64) -> bool {
        let before = self.pieces.partition_point(|piece| piece.sequence <= sequence);
        before > 0 && sequence < self.ends[before - 1]
    }

    fn traces<'a>(&self, segments: &'a Segments) -> Traces<'a> {
        let mut traces = Traces::default();
        for mut rest in self.pieces.iter().copied() {
            while rest.count > 0 {
                let next = rest.sequence + 1;
                let one = segments.split(&mut rest, next);
                let segment = &segments[one.segment];
                traces.sequences.insert(segment.origin_of(segment.index(one.sequence)).0);
                if segment.has_record(one.sequence) {
                    let whole = record::first(segment.record(one.offset));
                    traces.ids.extend(whole.map(|(record, _)| scoped_id(&record)));
                } else if segments.traits_of(&one).header(FORMER_DEDUP_ID).is_some() {
                    traces.has_unread_id = true;
                }
            }
        }
        traces
    }
}

impl Store {
    /// Returns the messages of its queue that the sender of a put holds.
    pub(crate) fn holdings(
        &self,
        put: &Put<'_>,
        mut putter: Option<Consumer>,
    ) -> Result<Holdings, Rejection> {
        let queue = self.catalog.at(put.queue.slot() as u32);
        let mut named = BTreeSet::new();
        if put.records.tags().meets(Tags::PUT_OPTION) {
            let headers = put.records.iter().flat_map(|record| record.headers());
            for (_, value) in headers.filter(|it| it.0 == HOLDS) {
                named.extend(sequence_in(value, queue)?);
                // The handlers of a program share a connection, and may repeat each other's jobs.
                putter = None;
            }
        }
        let putter = putter.filter(|it| self.leases.consumers.has_leases(*it));
        let groups = queue.groups.iter().filter(|_| putter.is_some() || !named.is_empty());
        let mut pieces = Vec::new();
        for lease in groups.flat_map(|(_, group)| self.leases.of_group(group.leases)) {
            if Some(lease.consumer) == putter {
                pieces.extend(lease.unsettled_pieces(&self.segments));
            } else if !named.is_empty() {
                let unsettled = lease.unsettled_pieces(&self.segments);
                let sequences = unsettled.flat_map(|it| named.range(it.sequence..it.end()));
                pieces.extend(sequences.filter_map(|it| queue.message(&self.segments, *it)));
            }
        }
        pieces.sort_unstable_by_key(|piece| piece.sequence);
        let ends = pieces.iter().scan(0, |end, piece| {
            *end = piece.end().max(*end);
            Some(*end)
        });
        Ok(Holdings { ends: ends.collect(), pieces })
    }

    /// Refuses a batch in which a message has the deduplication id of one that its sender holds.
    pub(super) fn check_not_held(&self, put: &Put<'_>, scratch: &Scratch) -> Result<(), Rejection> {
        let is_known = |it: &Placement| matches!(it, Placement::Known(_));
        if scratch.together.is_some() || !scratch.placements.iter().any(is_known) {
            return Ok(());
        }
        let queue = self.catalog.at(put.queue.slot() as u32);
        let (held, mut traces) = (self.holdings(put, scratch.putter)?, None);
        if held.pieces.is_empty() {
            return Ok(());
        }
        for (record, placement) in put.records.iter().zip(&scratch.placements) {
            let Placement::Known(sequence) = *placement else { continue };
            if keeps_earlier(&record) || queue.follows_amazon(&record) {
                continue;
            }
            let traces = traces.get_or_insert_with(|| held.traces(&self.segments));
            if held.contains(sequence) || traces.lead_to(&record, sequence) {
                return Err(HELD);
            }
        }
        Ok(())
    }
}
