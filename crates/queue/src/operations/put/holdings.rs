//! Finds the messages that the sender of a put works on. A put that repeats one of them would be
//! lost when that message ends, so it is refused.
//!
//! The sender holds what its connection has leased, and what it names in the header [`HOLDS`].

use std::collections::BTreeSet;

use ringway_protocol::record::{HOLDS, SENDER};
use ringway_protocol::request::Put;
use ringway_protocol::{Code, Record, Rejection, Tags};

use super::repeats::keeps_earlier;
use crate::log::logs::{SCHEDULED, priority_of};
use crate::log::piece::Piece;
use crate::log::segments::Segments;
use crate::state::leases::Consumer;
use crate::state::placements::{Placement, Scratch};
use crate::store::Store;

pub(crate) const HELD: Rejection = Rejection::new(
    Code::Conflict,
    "this worker holds the job with this id, so the put would be lost when the job ends: choose \
     another id, postpone the job, or set keep-earlier to drop the put",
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
    [record.deduplication_id(), record.tenant(), record.header(SENDER)]
}

impl Holdings {
    pub fn contains(&self, sequence: u64) -> bool {
        let before = self.pieces.partition_point(|piece| piece.sequence <= sequence);
        before > 0 && sequence < self.ends[before - 1]
    }

    /// Returns what identifies the messages that were scheduled, since these have got new
    /// sequences: their ids if the records are in memory, and else their earlier sequences.
    fn former<'a>(&self, segments: &'a Segments) -> (BTreeSet<ScopedId<'a>>, BTreeSet<u64>) {
        let (mut ids, mut sequences) = (BTreeSet::new(), BTreeSet::new());
        for mut rest in self.pieces.iter().copied() {
            while rest.count > 0 {
                let next = rest.sequence + 1;
                let one = segments.split(&mut rest, next);
                let segment = &segments[one.segment];
                ids.insert(scoped_id(&segments.traits_of(&one)));
                sequences.insert(segment.origin_of(segment.index(one.sequence)).0);
            }
        }
        (ids, sequences)
    }
}

impl Store {
    /// Returns the messages of its queue that the sender of a put holds.
    pub(crate) fn holdings(&self, put: &Put<'_>, putter: Option<Consumer>) -> Holdings {
        let queue = self.catalog.at(put.queue.slot() as u32);
        let putter = putter.filter(|it| self.leases.consumers.has_leases(*it));
        let mut named = BTreeSet::new();
        if put.records.tags().meets(Tags::PUT_OPTION) {
            let headers = put.records.iter().flat_map(|record| record.headers());
            named.extend(headers.filter(|it| it.0 == HOLDS).filter_map(|(_, value)| {
                let (sequence, name) = str::from_utf8(value).ok()?.split_once(' ')?;
                sequence.parse::<u64>().ok().filter(|_| name == queue.name.as_str())
            }));
        }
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
        Holdings { ends: ends.collect(), pieces }
    }

    /// Refuses a batch in which a message has the deduplication id of one that its sender holds.
    pub(super) fn check_not_held(&self, put: &Put<'_>, scratch: &Scratch) -> Result<(), Rejection> {
        let is_known = |it: &Placement| matches!(it, Placement::Known(_));
        if scratch.together.is_some() || !scratch.placements.iter().any(is_known) {
            return Ok(());
        }
        let queue = self.catalog.at(put.queue.slot() as u32);
        let (held, mut former) = (self.holdings(put, scratch.putter), None);
        if held.pieces.is_empty() {
            return Ok(());
        }
        for (record, placement) in put.records.iter().zip(&scratch.placements) {
            let Placement::Known(sequence) = *placement else { continue };
            let is_held = if priority_of(sequence) == SCHEDULED {
                let (ids, sequences) = former.get_or_insert_with(|| held.former(&self.segments));
                ids.contains(&scoped_id(&record)) || sequences.contains(&sequence)
            } else {
                held.contains(sequence)
            };
            if is_held && !keeps_earlier(&record) && !queue.follows_amazon(&record) {
                return Err(HELD);
            }
        }
        Ok(())
    }
}
