//! Decides which records of cold segments are loaded.
//!
//! A *reader* goes through a log in one [`Way`]. It knows which messages come next, and wants those
//! within its *horizon*. The horizon grows while the reader uses what was loaded, up to an equal
//! share of the cache. It shrinks when the reader needs a message that it has not foreseen, or that
//! was evicted. So the loaded bytes follow the delivered ones, in any order.

use std::ops::Range;

use super::cache::{Cache, WindowId};
use super::logs::priority_of;
use super::piece::{Budget, Piece};
use super::readers::{ReaderId, Way};
use super::segments::{Segments, segment_bytes};
use crate::containers::slab::NIL;
use crate::limits::{PLANNED_RUNS_MAX, SEGMENT_BYTES};
use crate::trials::Size;

/// The message that a reader needs now, and the limits of its request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Next {
    pub way: Way,
    pub slot: u32,
    pub sequence: u64,
    pub budget: Budget,
}

impl Segments {
    /// Returns true if the record of a piece's first message is in memory. Otherwise notes that it
    /// is wanted.
    #[inline]
    pub fn is_ready(&self, piece: &Piece) -> bool {
        !self[piece.segment].is_cold() || self.is_scanned(piece)
    }

    #[inline(never)]
    fn is_scanned(&self, piece: &Piece) -> bool {
        let Piece { segment: slot, sequence, count, bytes, .. } = *piece;
        let budget = Budget { messages_max: count, bytes_max: bytes };
        let upcoming = |plan: &mut Plan<'_>| {
            let (mut slot, mut index) = (slot, self[slot].index(sequence));
            while slot != NIL {
                let mut stretches = self[slot].stretches(index..self[slot].messages);
                if !stretches.all(|(first, count)| plan.add(slot, first..first + count)) {
                    return;
                }
                (slot, index) = (self[slot].order.next, 0);
            }
        };
        self.in_memory(Next { way: Way::Scan, slot, sequence, budget }, upcoming) > 0
    }

    /// Returns up to how many messages of a segment have their records in memory, from the next one
    /// of a reader on. If that is 0, notes that they are wanted. `upcoming` adds the messages of
    /// the reader to a plan, in the order in which it will need them.
    #[inline]
    pub(crate) fn in_memory(&self, next: Next, upcoming: impl Fn(&mut Plan<'_>)) -> u32 {
        if self[next.slot].is_cold() { self.in_window(next, &upcoming) } else { u32::MAX }
    }

    fn in_window(&self, next: Next, upcoming: &dyn Fn(&mut Plan<'_>)) -> u32 {
        let Next { way, slot, sequence, budget } = next;
        let Some(cache) = self.cache.as_deref() else { return 0 };
        let (segment, partition) = (&self[slot], self.partition);
        let (index, windows) = (segment.index(sequence), segment.windows());
        let reader = ReaderId { partition, queue: segment.queue, log: priority_of(sequence), way };
        let plan = |horizon| {
            let mut plan = Plan::new(self, cache, way, horizon);
            upcoming(&mut plan);
            plan.close();
            cache.readers().note_plan(reader, plan.bytes, plan.end);
        };
        if let Some(window) = windows.loaded(index) {
            if !window.was_used.replace(true) {
                let horizon = cache.readers().note_use(reader, window.memory.len() as u32);
                horizon.into_iter().for_each(plan);
            }
            return window.indices.end - index;
        }
        if windows.wanted(index).is_none() {
            // A take ends at a message that is not in memory, and no plan knows all that it needs.
            if segment.bytes_of_use() as usize <= segment_bytes()[0]
                || cache.has_room_for(self.outlined)
            {
                self.want(cache, slot, 0..segment.messages);
            }
            // The next messages may be longer than the average.
            let asked =
                u64::from(segment.average_bytes()) * (u64::from(budget.messages_max) * 5 / 4);
            let asked = asked.min(budget.bytes_max.into()).min(SEGMENT_BYTES[2] as u64) as u32;
            let horizon = cache.readers().note_miss(reader, sequence);
            // The second half is read while the first one is in use.
            plan(asked.max(horizon / 2).max(1));
            if horizon > asked {
                plan(horizon);
            }
            self.want(cache, slot, index..index + 1);
        }
        let wanted = windows.demand(index).expect("a message that a reader needs is not erased");
        let id = WindowId { partition, slot, first: wanted.indices.start, number: wanted.number };
        cache.demand_window(id, wanted.is_demanded);
        0
    }

    /// Begins to load a message that is needed soon, although no plan has had it.
    #[inline]
    pub(crate) fn foresee(&self, one: &Piece) {
        if let Some(cache) = self.cache.as_deref().filter(|_| self.outlined > 0) {
            let index = self[one.segment].index(one.sequence);
            self.want(cache, one.segment, index..index + 1);
        }
    }

    /// Wants those of some messages of a segment that are in no window.
    fn want(&self, cache: &Cache, slot: u32, mut indices: Range<u32>) {
        let segment = &self[slot];
        while segment.is_cold()
            && let Some(gap) = segment.windows().first_gap(indices.clone())
        {
            indices.start = gap.end;
            if let Some((first, _)) = segment.stretches(gap.clone()).next() {
                let number = cache.want_window(self.partition, slot, first);
                let before = segment.windows().wanted_bytes();
                segment.windows().want(number, first..gap.end);
                self.wanted_bytes.update(|sum| sum + segment.windows().wanted_bytes() - before);
            }
        }
    }
}

/// Wants the upcoming messages of a reader, up to its horizon.
pub(crate) struct Plan<'a> {
    segments: &'a Segments,
    cache: &'a Cache,
    /// The bytes of records that the plan covers when it is complete, and so far.
    pub horizon: u32,
    bytes: u32,
    runs: usize,
    /// The sequence after the last message.
    end: u64,
    /// The segment and the messages of the window that may still grow.
    open: Option<(u32, Range<u32>)>,
    /// Whether that window may have gaps. A reader that follows the log leaves few messages out.
    joins: bool,
}

impl<'a> Plan<'a> {
    fn new(segments: &'a Segments, cache: &'a Cache, way: Way, horizon: u32) -> Self {
        let joins = matches!(way, Way::New(_) | Way::Scan);
        Self { segments, cache, horizon, bytes: 0, runs: 0, end: 0, open: None, joins }
    }

    /// Adds adjacent messages, as far as the horizon reaches. Returns true if it reaches further.
    pub fn add(&mut self, slot: u32, Range { start, end }: Range<u32>) -> bool {
        let (segment, left) = (&self.segments[slot], self.horizon.saturating_sub(self.bytes));
        let (count, bytes) = if segment.is_cold() {
            let offset = segment.offset_of(segment.first_sequence + u64::from(start));
            let rest = segment.len() - offset;
            // A whole segment is read at once, and into memory of the pool.
            if end == segment.messages && rest <= left + self.horizon / 2 {
                (end - start, rest)
            } else {
                match segment.reach(offset, Budget { messages_max: end - start, bytes_max: left }) {
                    (0, _) => (1, segment.span(offset, 1)),
                    some => some,
                }
            }
        } else {
            (end - start, (end - start) * segment.average_bytes())
        };
        self.include(slot, start..start + count, bytes);
        count == end - start
            && self.bytes < self.horizon
            && self.runs < Size::PlannedRuns.or(PLANNED_RUNS_MAX)
    }

    /// Adds adjacent messages with so many bytes, whatever the horizon is.
    pub fn include(&mut self, slot: u32, indices: Range<u32>, bytes: u32) {
        (self.bytes, self.runs) = (self.bytes + bytes, self.runs + 1);
        self.end = self.segments[slot].first_sequence + u64::from(indices.end);
        match &mut self.open {
            Some((of, open)) if *of == slot && (self.joins || open.end == indices.start) => {
                open.end = indices.end;
            }
            _ => {
                self.close();
                self.open = Some((slot, indices));
            }
        }
    }

    fn close(&mut self) {
        if let Some((slot, indices)) = self.open.take() {
            self.segments.want(self.cache, slot, indices);
        }
    }
}
