//! Selects the messages of a group that pass a filter. All other messages stay in the queue.
//!
//! A search examines ready messages, starting with the most urgent priority. It stops after a
//! limited number, and the next search can continue there. New messages that do not pass the filter
//! count as seen by the group from then on. They are still delivered before newer ones.

use ringway_protocol::request::HeaderFilter;
use ringway_protocol::{Record, record};

use crate::clock::Now;
use crate::limits::MOVES_LOOKED_AT_MAX;
use crate::log::logs::{SCHEDULED, priority_of};
use crate::log::piece::Piece;
use crate::log::segments::Segments;
use crate::state::queue::Queue;

/// Returns true if a message passes a filter. Without a filter, every message passes.
pub(crate) fn passes(filter: Option<HeaderFilter<'_>>, sequence: u64, record: &Record<'_>) -> bool {
    filter.is_none_or(|HeaderFilter { name, value }| match name {
        HeaderFilter::OWN_SEQUENCE => {
            str::from_utf8(value).is_ok_and(|it| it.parse() == Ok(sequence))
        }
        _ => record.headers().any(|header| header == (name, value)),
    })
}

/// The filter and the limits of a search.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Search<'a> {
    pub group: usize,
    pub filter: Option<HeaderFilter<'a>>,
    pub messages_max: u32,
    pub bytes_max: u32,
    /// Maximum number of pieces. Messages that are next to each other in a segment share a piece.
    pub pieces_max: usize,
    pub now: Now,
}

/// The result of a search.
#[derive(Debug, Default)]
pub(crate) struct Sifted {
    /// The selected messages in the order in which they were found. Their keys are busy.
    pub pieces: Vec<Piece>,
    pub count: u32,
    bytes: u32,
    looked_at: u32,
    /// Number of messages that were examined and not selected.
    pub passed: u32,
    /// New messages that have expired. The caller must end them.
    pub expired: Vec<Piece>,
    /// The first message that passed the filter and exceeded `bytes_max`. Nothing is selected after
    /// it.
    closed_at: Option<u64>,
    /// Where the next search can continue, if there was more to examine.
    pub stopped_at: Option<u64>,
    /// Whether new messages were left out because the group has set aside as many messages as it
    /// may.
    pub held_up: bool,
    /// Whether the search has stopped at messages that have to be loaded.
    pub is_cold: bool,
}

impl Sifted {
    fn is_full(&self, search: &Search<'_>) -> bool {
        self.count >= search.messages_max
            || self.bytes >= search.bytes_max
            || self.pieces.len() >= search.pieces_max
            || self.looked_at >= MOVES_LOOKED_AT_MAX
    }

    /// Selects a message. Returns false if this message or an earlier one exceeds the limit on
    /// bytes.
    fn add(&mut self, search: &Search<'_>, piece: Piece) -> bool {
        if self.count > 0 && self.bytes.saturating_add(piece.bytes) > search.bytes_max {
            self.closed_at.get_or_insert(piece.sequence);
        }
        if self.closed_at.is_some() {
            return false;
        }
        self.count += 1;
        self.bytes = self.bytes.saturating_add(piece.bytes);
        if !self.pieces.last_mut().is_some_and(|last| last.join(&piece)) {
            self.pieces.push(piece);
        }
        true
    }
}

impl Queue {
    /// Takes messages that pass the filter out of the group. Starts at `from`, where the last
    /// search stopped, or at the first ready message.
    pub fn sift_out(
        &mut self,
        segments: &mut Segments,
        search: &Search<'_>,
        from: Option<u64>,
    ) -> Sifted {
        let mut sifted = Sifted::default();
        for priority in self.logs.urgent_first() {
            if from.is_some_and(|from| priority_of(from) < priority) {
                continue;
            }
            let start = from.filter(|from| priority_of(*from) == priority).unwrap_or(0);
            let stopped_at =
                match self.sift_returned(segments, search, (priority, start), &mut sifted) {
                    Some(at) => Some(at),
                    None => self.sift_fresh(segments, search, priority, &mut sifted),
                };
            if stopped_at.is_some() {
                sifted.stopped_at = stopped_at.filter(|at| self.has_more(search.group, *at));
                break;
            }
        }
        sifted
    }

    /// Returns true if a group has ready messages from a sequence on, or in a less urgent priority.
    fn has_more(&self, group: usize, from: u64) -> bool {
        let log = self.logs.at(priority_of(from));
        let cursor = log.cursors.at(group);
        let fresh = log.next_sequence() - cursor.sequence - cursor.holes;
        fresh > 0
            || cursor.returned_from(from).next().is_some()
            || (0..priority_of(from))
                .filter_map(|priority| self.logs.get(priority))
                .any(|log| log.ready(group) + log.cursors.at(group).suspects() > 0)
    }

    /// Searches the messages of a priority that were returned to the group. Returns where it
    /// stopped, or `None` if it reached the end.
    fn sift_returned(
        &mut self,
        segments: &Segments,
        search: &Search<'_>,
        (priority, start): (usize, u64),
        sifted: &mut Sifted,
    ) -> Option<u64> {
        let mut at = start;
        loop {
            let log = self.logs.at_mut(priority);
            let cursor = log.cursors.at_mut(search.group);
            let mut rest = cursor.returned_from(at).next().copied()?;
            let segment = &segments[rest.segment];
            let before = at.saturating_sub(rest.sequence) as u32;
            rest.split_front(before, segment.span(rest.offset, before));
            at = rest.sequence;
            while rest.count > 0 {
                if sifted.is_full(search) {
                    return Some(at);
                }
                sifted.is_cold = !segments.is_ready(rest.segment);
                if sifted.is_cold {
                    return Some(at);
                }
                let one = rest.split_front(1, segment.span(rest.offset, 1));
                sifted.looked_at += 1;
                let expired = self.is_mortal() && self.has_expired(segments, &one, search.now);
                if expired || !matches(segments, search, &one) {
                    sifted.passed += 1;
                    at += 1;
                    continue;
                }
                if !sifted.add(search, one) {
                    return Some(at);
                }
                let cursor = self.logs.at_mut(priority).cursors.at_mut(search.group);
                cursor.remove_returned(segments, at).expect("it was looked at a moment ago");
                at += 1;
            }
        }
    }

    /// Searches the messages of a priority that are new to the group. Returns where it stopped, or
    /// `None` if it reached the end.
    fn sift_fresh(
        &mut self,
        segments: &mut Segments,
        search: &Search<'_>,
        priority: usize,
        sifted: &mut Sifted,
    ) -> Option<u64> {
        loop {
            let log = self.logs.at_mut(priority);
            if sifted.closed_at.is_some() {
                return sifted.closed_at;
            }
            sifted.is_cold = !sifted.is_full(search) && log.is_cold_ahead(segments, search.group);
            if sifted.is_full(search) || sifted.is_cold {
                return Some(log.cursors.at(search.group).sequence);
            }
            let mut left = (search.messages_max - sifted.count)
                .min(MOVES_LOOKED_AT_MAX - sifted.looked_at)
                .min((search.pieces_max - sifted.pieces.len()) as u32);
            if self.keys.is_some() {
                left = left.min(self.room_aside(search.group));
            }
            let log = self.logs.at_mut(priority);
            if left == 0 {
                // Continue with the other priorities: they may have the messages whose keys block
                // this one.
                sifted.held_up |= log.next_sequence() > log.cursors.at(search.group).sequence;
                return None;
            }
            let piece = log.next_ahead(segments, search.group, (left, u32::MAX), true)?;
            sifted.looked_at += piece.count;
            for piece in self.deliverable(segments, search, piece, &mut sifted.expired) {
                self.sift_piece(segments, search, priority, piece, sifted);
            }
        }
    }

    /// Returns the messages of a new piece that could be delivered. Adds expired messages to
    /// `expired`, and sets messages with busy keys aside.
    fn deliverable(
        &mut self,
        segments: &Segments,
        search: &Search<'_>,
        piece: Piece,
        expired: &mut Vec<Piece>,
    ) -> Vec<Piece> {
        let mut fresh = Vec::new();
        if self.is_mortal() {
            self.cull(segments, piece, search.now, |piece, has_expired| match has_expired {
                true => expired.push(piece),
                false => fresh.push(piece),
            });
        } else {
            fresh.push(piece);
        }
        if self.keys.is_none() {
            return fresh;
        }
        let (mut free, states) = (Vec::new(), &mut self.groups.at_mut(search.group).keys);
        for piece in fresh {
            Queue::claim_keys(states, segments, piece, |piece| free.push(piece));
        }
        free
    }

    /// Selects the messages of a new piece that pass the filter. Returns the remaining messages to
    /// the group, which gets them before newer messages.
    fn sift_piece(
        &mut self,
        segments: &Segments,
        search: &Search<'_>,
        priority: usize,
        mut rest: Piece,
        sifted: &mut Sifted,
    ) {
        debug_assert!(priority < SCHEDULED);
        let segment = &segments[rest.segment];
        let cursor = self.logs.at_mut(priority).cursors.at_mut(search.group);
        let mut left_out = 0;
        let mut start = rest;
        while rest.count > 0 {
            let one = rest.split_front(1, segment.span(rest.offset, 1));
            if sifted.closed_at.is_none()
                && matches(segments, search, &one)
                && sifted.add(search, one)
            {
                if left_out > 0 {
                    cursor.give_back(start.split_front(left_out, one.offset - start.offset));
                }
                (start, left_out) = (rest, 0);
            } else {
                left_out += 1;
                sifted.passed += 1;
            }
        }
        if left_out > 0 {
            cursor.give_back(start);
        }
    }
}

/// Returns true if a stored message passes the filter of a search.
fn matches(segments: &Segments, search: &Search<'_>, piece: &Piece) -> bool {
    if search.filter.is_none() {
        return true;
    }
    let bytes = segments[piece.segment].records(piece.offset, piece.bytes);
    let (record, _) = record::first(bytes).expect("a stored record is whole");
    passes(search.filter, piece.sequence, &record)
}
