//! The purges in progress, whose messages are gone for clients but not freed yet.

use ringway_protocol::QueueId;

use super::ending::Ending;
use super::keys::Drained;
use super::queue::Queue;
use crate::containers::heap::Heap;
use crate::containers::pages::Discarded;
use crate::log::logs::{SCHEDULED, priority_of};
use crate::log::piece::Piece;
use crate::log::ready::Ready;
use crate::log::segments::Segments;

/// Messages that were taken out of the cursors of their groups, but are not marked as done yet.
#[derive(Debug, Default)]
pub(crate) struct Going {
    /// Messages that the cursors had passed, with their group. They keep their keys busy.
    seen: Vec<(usize, Ready)>,
    /// Messages that were set aside, with their group, and how many of these entries are used up.
    aside: Vec<(usize, Drained)>,
    aside_ended: usize,
    /// Messages that were new to their groups. Each entry has the group, and the sequence at which
    /// the log ended.
    unseen: Vec<(usize, u64)>,
}

impl Going {
    /// Has the remaining tables freed over many calls.
    pub fn discard(self, discarded: &mut Discarded) {
        self.seen.into_iter().for_each(|(_, pieces)| discarded.add(Box::new(pieces)));
        self.aside.into_iter().for_each(|(_, drained)| discarded.add(Box::new(drained)));
    }
}

/// A purge in progress.
#[derive(Debug)]
pub(crate) struct Purge {
    pub queue: QueueId,
    pub going: Going,
    /// For each priority, the sequence at which its log ended when the purge began.
    pub ends: [u64; SCHEDULED],
    /// Number of messages that this purge has removed.
    pub purged: u64,
    /// The slot of the request that waits for the end of the purge, or `NIL`.
    pub wait: u32,
}

impl Queue {
    /// Takes a group's messages that are ready or set aside out of its cursors.
    pub fn take_cursors(&mut self, segments: &Segments, group: usize, going: &mut Going) {
        let waiting = self.logs.ready(group) + self.logs.suspects(group);
        let messages = waiting + u64::from(self.groups.at(group).keys.count);
        if messages == 0 {
            return;
        }
        self.rare().purging += messages;
        if self.groups.at(group).keys.count > 0 {
            going.aside.push((group, self.groups.at_mut(group).keys.drain()));
        }
        for priority in self.logs.urgent_first() {
            let log = self.logs.at_mut(priority);
            let returned = log.cursors.at_mut(group).drain_returned();
            going.seen.extend(returned.map(|pieces| (group, pieces)));
            going.unseen.extend(log.take_unseen(segments, group).map(|end| (group, end)));
        }
    }

    /// Ends messages that were taken out of cursors, and subtracts them from `left`, the limit of
    /// this call. Returns true if none remain.
    pub fn end_going(
        &mut self,
        segments: &mut Segments,
        going: &mut Going,
        left: &mut u32,
        ending: Ending,
    ) -> bool {
        while *left > 0 {
            let Some((group, claimed, piece)) = self.next_going(segments, going, *left) else {
                return true;
            };
            *left -= piece.count;
            self.rare().purging -= u64::from(piece.count);
            self.groups.at_mut(group).counters.purged += u64::from(piece.count);
            self.end(segments, group, &piece, claimed, ending);
        }
        false
    }

    /// Returns the next messages to end: their group, whether they keep their keys busy, and the
    /// piece.
    fn next_going(
        &mut self,
        segments: &mut Segments,
        going: &mut Going,
        messages_max: u32,
    ) -> Option<(usize, bool, Piece)> {
        while let Some((group, pieces)) = going.seen.last_mut() {
            if let Some(first) = pieces.first() {
                let piece = pieces.take_out(segments, first, messages_max)?;
                return Some((*group, true, piece));
            }
            going.seen.pop();
        }
        while let Some((group, drained)) = going.aside.get_mut(going.aside_ended) {
            if let Some(piece) = drained.next(&*segments, messages_max) {
                return Some((*group, false, piece));
            }
            going.aside_ended += 1;
        }
        while let Some((group, end)) = going.unseen.last().copied() {
            let log = self.logs.at_mut(priority_of(end));
            if let Some(piece) = log.next_taken(segments, group, end, messages_max) {
                return Some((group, false, piece));
            }
            going.unseen.pop();
        }
        None
    }
}

impl Heap for Purge {
    fn heap_bytes(&self) -> usize {
        let Going { seen, aside, unseen, .. } = &self.going;
        let tables =
            seen.iter().map(|it| it.1.heap_bytes()).chain(aside.iter().map(|it| it.1.heap_bytes()));
        seen.heap_bytes() + aside.heap_bytes() + unseen.heap_bytes() + tables.sum::<usize>()
    }
}
