//! The position of a group in one log, and the messages that were returned to the group.
//!
//! A cursor moves over the segments. All messages from the cursor on are new to the group. Messages
//! before the cursor are leased, done or returned. Returned messages are in the index of
//! [`Ready`] ones, and are delivered before new ones. A message that is removed before the cursor
//! reaches it is a hole, over which the cursor steps.

use std::collections::VecDeque;

use super::Log;
use super::changes::Change;
use super::piece::{Budget, FreeRun, Piece};
use super::readers::Way;
use super::reading::{Next, Plan};
use super::ready::{Ready, merged};
use super::segment::Segment;
use super::segments::Segments;
use crate::containers::heap::heap;
use crate::containers::rarely::{Nothing, Rarely};
use crate::containers::slab::NIL;

/// A group's cursor on one log.
///
/// Invariant: all returned pieces are before the cursor and do not overlap; `holes` is the number
/// of messages from the cursor on that are gone or skipped.
#[derive(Debug)]
pub(crate) struct Cursor {
    /// True if a group uses this cursor. The cursor of a deleted group stays until another group
    /// gets its index.
    pub active: bool,
    /// The position of the cursor. `segment` is `NIL` if the log has no segment.
    pub segment: u32,
    pub offset: u32,
    pub sequence: u64,
    /// The group does not get messages with a lower sequence than this.
    pub start: u64,
    pub holes: u64,
    pub skipped: Skipped,
    /// The messages before the cursor that any consumer may get.
    pub ready: Ready,
    /// Returned messages that are to be delivered alone.
    suspects: Rarely<Ready>,
    /// The ranges of sequences that have returned, once [`Cursor::next_return`] collects them.
    #[expect(
        clippy::box_collection,
        reason = "few cursors have any, and every queue has a cursor"
    )]
    returns: Option<Box<VecDeque<(u64, u64)>>>,
}

impl Cursor {
    /// Creates a cursor at `sequence`, the next sequence of its log. `active` tells whether a group
    /// uses it.
    pub fn new(sequence: u64, active: bool) -> Self {
        Self {
            active,
            segment: NIL,
            offset: 0,
            sequence,
            start: sequence,
            holes: 0,
            skipped: Skipped::default(),
            ready: Ready::default(),
            suspects: Rarely::new(),
            returns: None,
        }
    }

    /// Takes the next messages of the cursor's segment. None of them may be gone, and the segment
    /// must be plain. If `one` is true, returns at least one message, whatever its size.
    #[inline(always)]
    fn next_in(
        &mut self,
        segment: &Segment,
        Budget { messages_max, bytes_max }: Budget,
        one: bool,
    ) -> Option<Piece> {
        let messages = (segment.end() - self.sequence) as u32;
        let bytes = segment.len() - self.offset;
        let (count, bytes) = if messages <= messages_max && bytes <= bytes_max {
            (messages, bytes)
        } else {
            match segment.within(self.sequence, self.offset, Budget { messages_max, bytes_max }) {
                (0, _) if one && messages_max > 0 => (1, segment.span(self.offset, 1)),
                some => some,
            }
        };
        (count > 0).then(|| self.step(count, bytes))
    }

    /// Moves the cursor over adjacent messages in its segment, and returns them as a piece.
    #[inline]
    pub fn step(&mut self, count: u32, bytes: u32) -> Piece {
        let piece =
            Piece { bytes, ..Piece::unseen(self.sequence, self.segment, self.offset, count) };
        self.sequence += u64::from(count);
        self.offset += bytes;
        piece
    }
}

/// The cursors of a log: one for each group of the queue, at the group's index.
#[derive(Debug)]
pub(crate) struct Cursors {
    first: Cursor,
    more: Vec<Cursor>,
    /// The cursors that purges have taken over.
    taken: Rarely<Vec<Taken>>,
    /// The number of active cursors.
    pub active: u16,
}

impl Cursors {
    /// Creates the cursor of the queue's first group. It is inactive if there is no such group yet.
    pub fn new(sequence: u64, has_group: bool) -> Self {
        let (first, active) = (Cursor::new(sequence, has_group), u16::from(has_group));
        Self { first, more: Vec::new(), taken: Rarely::new(), active }
    }

    /// Returns the number of cursors, active or not.
    pub fn len(&self) -> usize {
        1 + self.more.len()
    }

    /// Adds inactive cursors until there are at least `len`.
    pub fn grow(&mut self, len: usize, sequence: u64) {
        while self.len() < len {
            self.more.push(Cursor::new(sequence, false));
        }
    }

    #[inline(always)]
    pub fn at(&self, group: usize) -> &Cursor {
        if group == 0 { &self.first } else { &self.more[group - 1] }
    }

    #[inline(always)]
    pub fn at_mut(&mut self, group: usize) -> &mut Cursor {
        if group == 0 { &mut self.first } else { &mut self.more[group - 1] }
    }

    /// Calls `visit` for each active cursor. In a queue with one group, this costs one comparison.
    #[inline]
    pub fn for_each_mut(&mut self, mut visit: impl FnMut(&mut Cursor)) {
        if self.first.active {
            visit(&mut self.first);
        }
        for cursor in &mut self.more {
            if cursor.active {
                visit(cursor);
            }
        }
    }

    /// Returns true if every active cursor is in this segment.
    #[inline]
    pub fn are_all_in(&self, segment: u32) -> bool {
        (!self.first.active || self.first.segment == segment)
            && self.more.iter().all(|cursor| !cursor.active || cursor.segment == segment)
    }

    /// Returns the active cursors.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = &Cursor> {
        std::iter::once(&self.first).chain(&self.more).filter(|cursor| cursor.active)
    }

    /// Returns the active cursors.
    #[inline]
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Cursor> {
        std::iter::once(&mut self.first).chain(&mut self.more).filter(|cursor| cursor.active)
    }

    /// Returns how many groups need a message, provided that no group is done with it yet.
    pub fn needing(&self, sequence: u64) -> u16 {
        self.iter().filter(|cursor| cursor.start <= sequence).count() as u16
    }

    /// Calls `visit` for each active cursor, including those that purges have taken over.
    pub fn for_each_cursor(&mut self, mut visit: impl FnMut(&mut Cursor)) {
        self.for_each_mut(&mut visit);
        if !self.taken.is_empty() {
            self.taken.iter_mut().for_each(|taken| visit(&mut taken.cursor));
        }
    }
}

impl Log {
    /// Returns how many messages [`Log::next_piece`] may take for a request with this budget, so
    /// that their records are in memory. If that is 0, notes that they are wanted.
    #[inline]
    pub fn next_in_memory(&mut self, segments: &mut Segments, group: usize, budget: Budget) -> u32 {
        if segments.outlined == 0 { u32::MAX } else { self.next_loaded(segments, group, budget) }
    }

    #[inline(never)]
    fn next_loaded(&mut self, segments: &mut Segments, group: usize, budget: Budget) -> u32 {
        let ready = &self.cursors.at(group).ready;
        if let Some(sequence) = ready.first() {
            let slot = ready.segment_of(sequence).expect("it is ready");
            let upcoming = |plan: &mut Plan<'_>| {
                _ = ready.runs_from(sequence).all(|run| {
                    let first = segments[run.slot].index(run.sequence);
                    plan.add(run.slot, first..first + run.count)
                });
            };
            let next = Next { way: Way::Returned(group), slot, sequence, budget };
            return segments.in_memory(next, upcoming);
        }
        if self.step_over_holes(segments, group).is_none() {
            return u32::MAX;
        }
        let Cursor { segment: slot, sequence, .. } = *self.cursors.at(group);
        let upcoming = |plan: &mut Plan<'_>| {
            let mut runs = self.ahead(segments, group, sequence);
            _ = runs.all(|(slot, first, count)| plan.add(slot, first..first + count));
        };
        segments.in_memory(Next { way: Way::New(group), slot, sequence, budget }, upcoming)
    }

    /// Takes the oldest ready messages of a group out of the log, all from one segment. `limits`
    /// are the most messages and bytes. If `one` is true, returns at least one message, whatever
    /// its size. Leaves out suspects.
    #[inline]
    pub fn next_piece(
        &mut self,
        segments: &mut Segments,
        group: usize,
        limits: Budget,
        one: bool,
    ) -> Option<Piece> {
        let cursor = self.cursors.at_mut(group);
        if cursor.returned() > 0 {
            return cursor.ready.take_first(segments, limits, one);
        }
        self.next_ahead(segments, group, limits, one)
    }

    /// Takes up to `messages_max` of a group's oldest ready messages out of the log, suspects
    /// included. Also returns true if the messages had been returned, in which case they keep their
    /// keys busy.
    pub fn next_of_all(
        &mut self,
        segments: &mut Segments,
        group: usize,
        messages_max: u32,
    ) -> Option<(Piece, bool)> {
        let cursor = self.cursors.at_mut(group);
        if cursor.begins_with_suspect() {
            return cursor.next_suspect(segments).map(|piece| (piece, true));
        }
        let returned = cursor.returned() > 0;
        let piece =
            self.next_piece(segments, group, Budget { messages_max, bytes_max: u32::MAX }, true)?;
        Some((piece, returned))
    }

    /// Like [`Log::next_of_all`], but ignores the returned messages before the sequence `from`.
    pub fn next_from(
        &mut self,
        segments: &mut Segments,
        group: usize,
        from: u64,
        messages_max: u32,
    ) -> Option<(Piece, bool)> {
        if from == 0 {
            return self.next_of_all(segments, group, messages_max);
        }
        let cursor = self.cursors.at_mut(group);
        let returned = cursor.returned_runs(from).next().map(|run| run.sequence.max(from));
        let budget = Budget { messages_max, bytes_max: u32::MAX };
        let piece = match returned {
            Some(sequence) => cursor.take_returned(segments, sequence, messages_max),
            None => self.next_ahead(segments, group, budget, true),
        };
        Some((piece?, returned.is_some()))
    }

    /// Takes messages that are new to the group, like [`Log::next_piece`], but ignores returned
    /// ones.
    #[inline]
    pub fn next_ahead(
        &mut self,
        segments: &mut Segments,
        group: usize,
        limits: Budget,
        one: bool,
    ) -> Option<Piece> {
        let cursor = self.cursors.at_mut(group);
        if cursor.segment == NIL {
            return None;
        }
        let segment = &segments[cursor.segment];
        if cursor.holes > 0 || !segment.is_plain() {
            return self.next_among_holes(segments, group, limits, one);
        }
        let piece = cursor.next_in(segment, limits, one)?;
        if segment.order.next != NIL && cursor.sequence == segment.end() {
            self.advance(segments, group);
        }
        Some(piece)
    }

    /// Takes messages that are new to the group if a single run contains everything that the group
    /// can get within the limits. Otherwise returns `None` and leaves the cursor unchanged.
    #[inline(always)]
    pub fn only_run(
        &mut self,
        segments: &mut Segments,
        group: usize,
        limits: Budget,
    ) -> Option<Piece> {
        let cursor = self.cursors.at_mut(group);
        if cursor.returned() > 0 || cursor.holes > 0 || cursor.segment == NIL {
            return None;
        }
        let segment = &segments[cursor.segment];
        let goes_on = segment.order.next != NIL;
        let messages = segment.end() - cursor.sequence;
        if !segment.is_plain() || goes_on && messages < u64::from(limits.messages_max) {
            return None;
        }
        let piece = cursor.next_in(segment, limits, true)?;
        if goes_on && u64::from(piece.count) == messages {
            self.advance(segments, group);
        }
        Some(piece)
    }

    /// Takes over a group's cursor with all messages that are new to the group, for
    /// [`Log::next_taken`]. Returns the end of the log, or `None` if there are no such messages.
    pub fn take_unseen(&mut self, segments: &Segments, group: usize) -> Option<u64> {
        let (end, last) = (self.next_sequence, self.order.last);
        let cursor = self.cursors.at_mut(group);
        let left = end - cursor.sequence - cursor.holes;
        if left == 0 {
            return None;
        }
        let at = segments[last].end();
        let mut taken = Cursor::new(at, true);
        (taken.segment, taken.offset, taken.holes) = (last, segments[last].len(), end - at);
        cursor.swap_cursor(&mut taken);
        self.cursors.taken.push(Taken { group, end, left, cursor: taken });
        Some(end)
    }

    /// Returns the next messages of a purge, at most `messages_max`, or `None` after the last one.
    /// The group and the end of the log identify the purge.
    pub fn next_taken(
        &mut self,
        segments: &mut Segments,
        group: usize,
        end: u64,
        messages_max: u32,
    ) -> Option<Piece> {
        let mut taken = self.cursors.taken.iter();
        let at = taken.position(|taken| (taken.group, taken.end) == (group, end))?;
        let mut taken = self.cursors.taken.swap_remove(at);
        let most = messages_max.min(u32::try_from(taken.left).unwrap_or(u32::MAX));
        if u64::from(most) == taken.left {
            // After the last message of the purge, the cursor may pass any number of newer messages
            // that are gone. Add enough holes that their count cannot underflow.
            taken.cursor.holes += u64::from(u32::MAX);
        }
        self.cursors.at_mut(group).swap_cursor(&mut taken.cursor);
        let piece = self.next_ahead(
            segments,
            group,
            Budget { messages_max: most, bytes_max: u32::MAX },
            true,
        );
        self.cursors.at_mut(group).swap_cursor(&mut taken.cursor);
        let piece = piece.expect("what was taken is there until it is ended");
        taken.left -= u64::from(piece.count);
        if taken.left > 0 {
            self.cursors.taken.push(taken);
        }
        Some(piece)
    }

    /// Returns the messages that the group has yet to get, starting at the sequence `from`. Each
    /// item is a run: its segment, the index of its first message, and its length.
    pub fn ahead<'a>(
        &'a self,
        segments: &'a Segments,
        group: usize,
        from: u64,
    ) -> impl Iterator<Item = (u32, u32, u32)> + 'a {
        let cursor = self.cursors.at(group);
        let from = from.max(cursor.sequence);
        let slots = self.slots_from(segments, cursor.segment);
        slots.filter(move |slot| segments[*slot].end() > from).flat_map(move |slot| {
            let segment = &segments[slot];
            let mut at = segment.index(from.max(segment.first_sequence));
            std::iter::from_fn(move || {
                let index = cursor.next_index(segment, at);
                let count = cursor.run_from(segment, index);
                at = index + count;
                (count > 0).then_some((slot, index, count))
            })
        })
    }

    /// Takes a group's next messages out of one segment, stepping over holes. Also handles
    /// compacted segments.
    #[cold]
    fn next_among_holes(
        &mut self,
        segments: &mut Segments,
        group: usize,
        Budget { messages_max, bytes_max }: Budget,
        one: bool,
    ) -> Option<Piece> {
        self.step_over_holes(segments, group)?;
        let cursor = self.cursors.at_mut(group);
        let segment = &segments[cursor.segment];
        let (index, end) = (segment.index(cursor.sequence), segment.messages);
        let live = cursor.run_from(segment, index);
        let (count, bytes) = match segment
            .reach(cursor.offset, Budget { messages_max: messages_max.min(live), bytes_max })
        {
            (0, _) if one && messages_max > 0 => (1, segment.span(cursor.offset, 1)),
            (0, _) => return None,
            some => some,
        };
        let piece = cursor.step(count, bytes);
        if index + count == end {
            self.advance(segments, group);
        }
        Some(piece)
    }

    /// Moves a group's cursor to its next message. Returns `None` if there is none.
    pub(crate) fn step_over_holes(&mut self, segments: &mut Segments, group: usize) -> Option<()> {
        loop {
            let cursor = self.cursors.at_mut(group);
            if cursor.segment == NIL {
                return None;
            }
            let segment = &segments[cursor.segment];
            let from = segment.index(cursor.sequence);
            let next = cursor.next_index(segment, from);
            cursor.holes -= u64::from(next - from);
            cursor.sequence += u64::from(next - from);
            if next < segment.messages {
                cursor.offset = segment.offset_of(cursor.sequence);
                return Some(());
            }
            cursor.offset = segment.len();
            let here = cursor.segment;
            self.advance(segments, group);
            if self.cursors.at(group).segment == here {
                return None;
            }
        }
    }
}

/// Handles messages that a group's cursor has passed: messages that were returned to the group, and
/// messages that a purge removes.
///
/// A suspect is a message that may crash its consumer (see `lease::Consumers`). It is delivered
/// alone, so suspects have a table of their own, and ordinary takes skip it. All other operations
/// treat both kinds of returned messages alike, in the order of their sequences.
///
/// To purge the messages that a group has not received yet, the purge takes over the group's
/// cursor, and the group gets a new cursor at the end of the log.
impl Cursor {
    /// Returns the number of returned messages that any consumer may get. Suspects do not count.
    #[inline]
    pub fn returned(&self) -> u64 {
        self.ready.messages()
    }

    /// Returns the number of ready messages that are to be delivered alone.
    #[inline]
    pub fn suspects(&self) -> u64 {
        self.suspects.messages()
    }

    /// Returns the number of pieces of returned messages that a checkpoint contains.
    pub fn returned_pieces(&self) -> usize {
        self.ready.stored_pieces() + self.suspects.stored_pieces()
    }

    pub fn returned_heap_bytes(&self) -> usize {
        let suspects = self.suspects.get().map_or(0, |it| size_of::<Ready>() + it.heap_bytes());
        self.ready.heap_bytes() + suspects
    }

    pub fn returned_checkpoint_bytes(&self) -> u64 {
        self.ready.checkpoint_bytes() + self.suspects.checkpoint_bytes()
    }

    /// Passes the histories of the returned messages on as changes.
    pub fn write_returned<E>(
        &self,
        queue: u32,
        group: u16,
        mut write: impl FnMut(&Change<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.ready.write(queue, group, &mut write)?;
        self.suspects.write(queue, group, write)
    }

    /// Makes messages ready again, before new ones.
    #[inline]
    pub fn give_back(&mut self, piece: Piece) {
        debug_assert!(piece.sequence < self.sequence && piece.count > 0);
        if piece.is_suspect() {
            self.suspects.insert(piece);
        } else {
            self.ready.insert(piece);
            self.returns.iter_mut().for_each(|it| it.push_back((piece.sequence, piece.end())));
        }
    }

    /// Like [`Cursor::give_back`] for each of the pieces.
    pub fn give_back_all(&mut self, pieces: &[Piece]) {
        if self.returns.is_some() || pieces.iter().any(Piece::has_history) {
            pieces.iter().for_each(|piece| self.give_back(*piece));
        } else {
            self.ready.insert_all(pieces);
        }
    }

    /// Removes and returns a range of sequences that has returned since the first call.
    pub fn next_return(&mut self) -> Option<(u64, u64)> {
        self.returns.get_or_insert_default().pop_front()
    }

    /// Ends what [`Cursor::next_return`] has begun.
    pub fn ignore_returns(&mut self) {
        self.returns = None;
    }

    /// Removes and returns all returned messages: first the ordinary ones by sequence, then the
    /// suspects.
    pub fn drain_returned(&mut self) -> [Ready; 2] {
        let suspects = self.suspects.take().map(|suspects| *suspects);
        [std::mem::take(&mut self.ready), suspects.unwrap_or_default()]
    }

    /// Removes and returns the oldest suspect.
    pub fn next_suspect(&mut self, segments: &Segments) -> Option<Piece> {
        let sequence = self.suspects.first()?;
        self.suspects.take_out(segments, sequence, 1)
    }

    /// Returns true if the oldest returned message is a suspect.
    fn begins_with_suspect(&self) -> bool {
        let is_first = |suspect| self.ready.first().is_none_or(|other| suspect < other);
        self.suspects.first().is_some_and(is_first)
    }

    /// Returns one returned message, which may be a suspect.
    pub fn returned_one(&self, segments: &Segments, sequence: u64) -> Option<Piece> {
        let find = |it: &Ready| it.first_within(segments, sequence..sequence + 1, 1);
        find(&self.ready).or_else(|| find(&self.suspects))
    }

    /// Removes and returns one returned message.
    pub fn remove_returned(&mut self, segments: &Segments, sequence: u64) -> Option<Piece> {
        self.take_returned(segments, sequence, 1)
    }

    /// Removes and returns adjacent returned messages, starting at `sequence`.
    pub fn take_returned(
        &mut self,
        segments: &Segments,
        sequence: u64,
        messages_max: u32,
    ) -> Option<Piece> {
        let found = self.ready.take_out(segments, sequence, messages_max);
        if found.is_some() || self.suspects.is_empty() {
            return found;
        }
        self.suspects.take_out(segments, sequence, messages_max)
    }

    /// Returns the runs of returned messages and suspects that end after `sequence`, in order.
    pub fn returned_runs(&self, sequence: u64) -> impl Iterator<Item = FreeRun> {
        let [ready, suspects] = [&self.ready, &*self.suspects].map(|it| it.runs_from(sequence));
        merged(ready, suspects, |run| run.sequence)
    }

    /// Like [`Cursor::returned_runs`], with the records and the history of the messages.
    pub fn returned_from<'a>(
        &'a self,
        segments: &'a Segments,
        sequence: u64,
    ) -> impl Iterator<Item = Piece> {
        let [ready, suspects] =
            [&self.ready, &*self.suspects].map(|it| it.pieces_from(segments, sequence));
        merged(ready, suspects, |piece| piece.sequence)
    }

    /// Exchanges the positions of two cursors, together with the holes ahead of them.
    fn swap_cursor(&mut self, other: &mut Cursor) {
        std::mem::swap(&mut self.segment, &mut other.segment);
        std::mem::swap(&mut self.offset, &mut other.offset);
        std::mem::swap(&mut self.sequence, &mut other.sequence);
        std::mem::swap(&mut self.holes, &mut other.holes);
        std::mem::swap(&mut self.skipped, &mut other.skipped);
    }
}

/// A cursor that a purge has taken over.
#[derive(Debug)]
struct Taken {
    group: usize,
    /// The next sequence of the log when the purge began.
    end: u64,
    /// The number of messages that the purge has yet to end.
    left: u64,
    cursor: Cursor,
}

impl Nothing for Vec<Taken> {
    const NOTHING: &'static Self = &Vec::new();
}

/// Handles holes, the messages over which a group's cursor steps. They are either gone, or done for
/// this group only.
///
/// A redriven dead letter comes back for a single group. The other groups are done with it from the
/// start. It is a hole for these groups until their cursors have passed it.
impl Cursor {
    /// Returns true if the group still has to get this message. The message must not be gone.
    #[inline]
    pub fn awaits(&self, sequence: u64) -> bool {
        self.sequence <= sequence && !self.skipped.look(sequence).0
    }

    /// Skips the newest message of the log, which only other groups need.
    pub fn skip(&mut self, sequence: u64) {
        debug_assert!(self.awaits(sequence), "a group is done with a message once");
        self.holes += 1;
        self.skipped.add(self.sequence, sequence);
    }

    /// Returns the index of the group's next message in a segment, at or after `from`. Returns the
    /// number of messages in the segment if there is none.
    pub fn next_index(&self, segment: &Segment, from: u32) -> u32 {
        let (mut at, end) = (from, segment.messages);
        loop {
            at += segment.done.alike(at, end, true);
            let (skipped, until) = self.skipped.look(segment.first_sequence + u64::from(at));
            if at == end || !skipped {
                return at;
            }
            at = segment.index(until.min(segment.end()));
        }
    }

    /// Returns how many adjacent messages the group gets, starting at `index`.
    pub fn run_from(&self, segment: &Segment, index: u32) -> u32 {
        if index == segment.messages {
            return 0;
        }
        let sequence = segment.first_sequence + u64::from(index);
        let end = self.skipped.look(sequence).1.min(segment.end());
        segment.done.alike(index, segment.index(end), false)
    }
}

/// Messages that are done for a group before its cursor reaches them, as half-open ranges of
/// sequences in ascending order.
#[derive(Debug, Default)]
#[expect(clippy::box_collection, reason = "few cursors have any, and every queue has a cursor")]
pub(crate) struct Skipped(Option<Box<VecDeque<(u64, u64)>>>);

impl Skipped {
    /// Returns the number of ranges.
    pub fn ranges(&self) -> usize {
        self.0.as_ref().map_or(0, |ranges| ranges.len())
    }

    /// Adds a message that is newer than all others, and removes the ranges before `cursor`.
    fn add(&mut self, cursor: u64, sequence: u64) {
        let ranges = self.0.get_or_insert_default();
        while ranges.pop_front_if(|(_, end)| *end <= cursor).is_some() {}
        match ranges.back_mut() {
            Some((_, end)) if *end == sequence => *end += 1,
            _ => ranges.push_back((sequence, sequence + 1)),
        }
    }

    /// Returns whether a message is skipped, and the next sequence for which the answer is
    /// different.
    #[inline]
    pub fn look(&self, sequence: u64) -> (bool, u64) {
        let Some(ranges) = &self.0 else { return (false, u64::MAX) };
        let next = ranges.partition_point(|(_, end)| *end <= sequence);
        match ranges.get(next) {
            Some((first, end)) if *first <= sequence => (true, *end),
            Some((first, _)) => (false, *first),
            None => (false, u64::MAX),
        }
    }
}

heap!(Cursors: first, more, taken; each more, taken);
heap!(Taken: cursor);
heap!(Skipped: 0);
// Returned messages are another kind of the accounts.
heap!(Cursor: skipped, returns);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_join_and_go_when_the_cursor_has_passed_them() {
        let mut skipped = Skipped::default();
        assert_eq!(skipped.look(0), (false, u64::MAX));
        for sequence in [3, 4, 7] {
            skipped.add(0, sequence);
        }
        let seen: Vec<_> = (2..9).map(|sequence| skipped.look(sequence)).collect();
        let expected = [(false, 3), (true, 5), (true, 5), (false, 7), (false, 7), (true, 8)];
        assert_eq!(seen[..6], expected);
        assert_eq!(seen[6], (false, u64::MAX));
        skipped.add(5, 8);
        assert_eq!(skipped.0.as_deref(), Some(&VecDeque::from([(7, 9)])));
    }
}
