//! Removes the messages that a purge leaves in a queue: leased, delayed and scheduled ones. Also
//! makes all scheduled messages ready.

use ringway_protocol::{QueueId, QueueOptions, Rejection};

use crate::clock::Now;
use crate::log::logs::SCHEDULED;
use crate::state::ending::Ending;
use crate::state::groups::GroupSlot;
use crate::state::leases::End;
use crate::store::Store;

/// One call ends about so many messages.
const CLEARED_PER_CALL_MAX: u32 = 2_048;

impl Store {
    /// Removes some messages that are not ready, and forgets earlier puts. Returns true if there
    /// may be more such messages.
    pub fn clear(&mut self, id: QueueId, now: Now) -> Result<bool, Rejection> {
        let (queue, slot) = (self.catalog.get(id)?, id.slot() as u32);
        let (options, groups) = (queue.options, queue.groups.indices());
        let scheduled = self.first_scheduled(slot);
        let mut left = CLEARED_PER_CALL_MAX - self.remove(id, scheduled.into_iter())?.removed;
        for group in groups {
            while left > 0
                && let Some(count) = self.clear_next(GroupSlot { slot, group })
            {
                self.catalog.at_mut(slot).groups.at_mut(group).counters.purged += u64::from(count);
                left = left.saturating_sub(count);
            }
        }
        if let Some(memory) = self.catalog.at_mut(slot).memory.take() {
            self.discarded.add(memory);
            // A store that applies these changes forgets as well, when `dedup_ms` returns to 0.
            let dedup_ms = (options.dedup_ms == 0).into();
            self.set_options(slot, QueueOptions { dedup_ms, dedup_max: 0, ..options }, now);
            self.set_options(slot, options, now);
        }
        self.catalog.at(slot).check();
        self.stir(id, now.ns);
        self.offer_all(id);
        Ok(left == 0)
    }

    /// Makes some scheduled messages ready, oldest first. Returns true if there may be more.
    pub fn end_delays(&mut self, id: QueueId, now: Now) -> Result<bool, Rejection> {
        let slot = self.catalog.get(id)?.id.slot() as u32;
        let scheduled = self.first_scheduled(slot);
        for sequence in &scheduled {
            let one = self.catalog.at(slot).message(&self.segments, *sequence);
            self.end_delay(&one.expect("it is not gone"), now);
        }
        self.follow_due(slot, now);
        Ok(scheduled.len() == CLEARED_PER_CALL_MAX as usize)
    }

    /// Returns the sequences of the oldest scheduled messages.
    fn first_scheduled(&self, slot: u32) -> Vec<u64> {
        let (log, segments) = (self.catalog.at(slot).logs.get(SCHEDULED), &self.segments);
        let slots = log.into_iter().flat_map(|log| log.slots(segments));
        let scheduled = slots.map(|slot| &segments[slot]).flat_map(|segment| {
            (segment.first_sequence..segment.end()).filter(|it| !segment.is_gone(*it))
        });
        scheduled.take(CLEARED_PER_CALL_MAX as usize).collect()
    }

    /// Ends the messages of a lease, or some delayed ones. Returns their number.
    fn clear_next(&mut self, GroupSlot { slot, group }: GroupSlot) -> Option<u32> {
        let queue = self.catalog.at_mut(slot);
        let first = queue.groups.at(group).leases;
        if let Some(lease) = self.leases.slots.get(first) {
            let count = lease.unsettled;
            self.end_lease(first, End::Deleted(Ending::Purged));
            return Some(count);
        }
        let piece = queue.groups.at_mut(group).delayed.as_mut()?.take_first(u64::MAX)?.piece;
        self.callers.told.remove_all(queue.id, group, piece.sequence..piece.end());
        self.end(GroupSlot { slot, group }, &piece, true, Ending::Purged);
        Some(piece.count)
    }
}
