//! Purges and deletes queues. The messages disappear for clients at once, but their memory is freed
//! over many calls.
//!
//! A purge drops all messages that are ready for the groups of a queue. The messages leave the
//! cursors of their groups at once, so that no consumer gets them any more. From then on the purge
//! holds them, as a lease would, and removes them over many calls. The request is answered when all
//! of them are gone and their memory is free.
//!
//! The name of a deleted queue is free and its id is refused immediately. Leases, waiting requests
//! and segments still refer to its slot. Each call ends some of them, and the slot is free when
//! none are left.

use ringway_protocol::{QueueId, Rejection};

use crate::containers::slab::NIL;
use crate::limits::{DELETED_PER_CALL_MAX, PURGED_PER_CALL_MAX};
use crate::log::changes::Change;
use crate::log::logs::SCHEDULED;
use crate::log::piece::Piece;
use crate::origin::Origin;
use crate::state::catalog::NO_SUCH_QUEUE;
use crate::state::ending::Ending;
use crate::state::groups::GroupSlot;
use crate::state::leases::End;
use crate::state::purges::{Going, Purge};
use crate::state::waits::Asks;
use crate::store::Store;
use crate::trials::step;

/// Messages of a deleted queue that one call searches for callers.
const TOLD_PER_CALL_MAX: usize = 1_024;

impl Store {
    /// Drops all ready messages of a queue, for every group. They are not kept for groups that are
    /// created later. Leased messages stay. Returns how many messages are gone, or `None` if there
    /// are so many that the request is answered later.
    pub fn purge(&mut self, id: QueueId, origin: Origin) -> Result<Option<u64>, Rejection> {
        self.release_waiting_of(id);
        let queue = self.catalog.get_mut(id)?;
        let mut going = Going::default();
        for group in queue.groups.indices() {
            let change =
                Change::Purged { queue: id.slot() as u32, group: group as u16, kept: false };
            self.segments.changes.record(|| change);
            queue.take_cursors(&self.segments, group, &mut going);
        }
        let end = |priority| queue.logs.get(priority).map_or(0, |log| log.next_sequence());
        let ends = std::array::from_fn(end);
        let mut purge = Purge { queue: id, going, ends, purged: 0, wait: NIL };
        if self.purge_some(&mut purge)? {
            return Ok(Some(purge.purged));
        }
        purge.wait = self.waits.create(
            Asks::Purge(0),
            GroupSlot { slot: id.slot() as u32, group: 0 },
            origin,
        );
        self.purges.push_back(purge);
        Ok(None)
    }

    /// Ends some messages of a purge. Returns true if none remain.
    fn purge_some(&mut self, purge: &mut Purge) -> Result<bool, Rejection> {
        let queue = self.catalog.get_mut(purge.queue)?;
        let before = queue.logs.live();
        let mut left = step(PURGED_PER_CALL_MAX);
        let is_over =
            queue.end_going(&mut self.segments, &mut purge.going, &mut left, Ending::Purged);
        purge.purged += before - queue.logs.live();
        queue.check();
        self.stir(purge.queue, self.uses.clock_ns);
        // A message that arrived during the purge may have waited for the key of a purged one.
        self.offer_all(purge.queue);
        Ok(is_over)
    }

    /// Continues the oldest purge.
    pub(crate) fn go_on_purging(&mut self) {
        let Some(mut purge) = self.purges.pop_front() else { return };
        let outcome = match self.purge_some(&mut purge) {
            Ok(false) => return self.purges.push_front(purge),
            outcome => outcome.map(|_| ()),
        };
        purge.going.discard(&mut self.discarded);
        if purge.wait != NIL {
            self.waits[purge.wait].asks = Asks::Purge(purge.purged);
            self.waits.give_answer(purge.wait, outcome);
        }
    }

    /// Continues purges until all purges of a queue are complete.
    pub(crate) fn finish_purges(&mut self, queue: QueueId) {
        while self.purges.iter().any(|purge| purge.queue == queue) {
            self.go_on_purging();
        }
    }

    /// Completes all purges, however long that takes, so that a stopping server can answer them.
    pub fn finish_all_purges(&mut self) {
        while !self.purges.is_empty() {
            self.go_on_purging();
        }
    }

    /// Forgets the request that waits for a purge, because its connection has ended. The purge
    /// continues.
    pub(crate) fn forget_purge(&mut self, wait: u32) {
        for purge in self.purges.iter_mut().filter(|purge| purge.wait == wait) {
            purge.wait = NIL;
        }
        self.waits.remove(wait);
    }

    /// For each priority, returns the sequence at which the latest purge of this queue ends, or 0
    /// if no purge is in progress. A group that is created meanwhile begins there at the earliest.
    pub(crate) fn purged_until(&self, queue: QueueId) -> [u64; SCHEDULED] {
        let mut purges = self.purges.iter().filter(|purge| purge.queue == queue);
        purges.next_back().map_or([0; SCHEDULED], |purge| purge.ends)
    }

    /// Deletes a queue. Returns how many messages it had, leased ones included. Its leases end, its
    /// waiting requests are refused, and its dead-letter queue stays with the letters that are not
    /// replaced.
    pub fn delete(&mut self, id: QueueId) -> Result<u64, Rejection> {
        let messages = self.catalog.get(id)?.logs.live();
        let slot = id.slot() as u32;
        self.on_deleting(id);
        self.forget_use(slot);
        self.catalog.delete(id)?;
        self.segments.changes.record(|| Change::Deleted { queue: slot });
        self.segments.live -= messages;
        let queue = self.catalog.at_mut(slot);
        if let Some(timer) = queue.lifetimes.take() {
            self.wheel.disarm(timer);
        }
        queue.discard_keys(&mut self.discarded);
        if let Some(memory) = queue.memory.take() {
            self.discarded.add(memory);
        }
        for cursor in queue.logs.iter_mut().flat_map(|log| log.cursors.iter_mut()) {
            for returned in cursor.drain_returned().into_iter().filter(|pieces| !pieces.is_empty())
            {
                self.discarded.add(Box::new(returned));
            }
        }
        for group in queue.groups.indices() {
            if let Some(delayed) = self.take_delayed(GroupSlot { slot, group }) {
                self.discarded.add(delayed);
            }
        }
        self.on_deleted(slot);
        self.take_apart(slot);
        Ok(messages)
    }

    /// Ends some of the leases, waiting requests and segments that still refer to a deleted queue.
    pub(crate) fn take_apart(&mut self, slot: u32) {
        let mut left = step(DELETED_PER_CALL_MAX);
        // Do not record these changes: they are part of the recorded deletion.
        let changes = std::mem::take(&mut self.segments.changes);
        self.refuse_held_puts(slot, NO_SUCH_QUEUE, &mut left);
        self.refuse_sleepers(slot, &mut left);
        for group in self.catalog.at(slot).groups.indices() {
            self.refuse_waits(GroupSlot { slot, group }, NO_SUCH_QUEUE, &mut left);
            self.end_leases(GroupSlot { slot, group }, &mut left);
        }
        self.segments.changes.follows = changes.follows;
        if self.tell_deleted(slot, &mut left) {
            for log in self.catalog.at_mut(slot).logs.iter_mut() {
                log.discard(&mut self.segments, &mut left);
            }
        }
        self.segments.changes = changes;
        if left > 0 {
            self.catalog.free(slot);
            self.segments.changes.forget_deleted(slot);
            self.segments.spender.promise(self.catalog.counted.promised_bytes);
            self.segments.note_freed();
        }
    }

    /// Tells the callers of some messages of a deleted queue. Returns false if more follow, and
    /// then sets `left` to 0.
    fn tell_deleted(&mut self, slot: u32, left: &mut u32) -> bool {
        let queue = self.catalog.at_mut(slot);
        if !queue.has_headers || self.segments.changes.follows {
            return true;
        }
        let from = queue.rare().told_until;
        let ones =
            Vec::from_iter(queue.messages_from(&self.segments, from).take(TOLD_PER_CALL_MAX));
        ones.iter()
            .for_each(|one| queue.tell_callers(&mut self.segments, one, Ending::QueueDeleted));
        queue.rare().told_until = ones.last().map_or(from, Piece::end);
        queue.has_headers = ones.len() == TOLD_PER_CALL_MAX;
        *left = if queue.has_headers { 0 } else { *left };
        !queue.has_headers
    }

    /// Ends leases of a group without returning their messages, at most `left` of them in this
    /// call.
    pub(crate) fn end_leases(&mut self, GroupSlot { slot, group }: GroupSlot, left: &mut u32) {
        while *left > 0 {
            let lease = self.catalog.at(slot).groups.at(group).leases;
            if lease == NIL {
                return;
            }
            *left -= 1;
            self.end_lease(lease, End::Deleted(Ending::GroupDeleted));
        }
    }
}
