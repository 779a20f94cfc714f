//! Keeps the [gauges](crate::state::gauges) of the queues up to date.

use ringway_protocol::QueueId;
use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_requests::attention::Cause;

use crate::clock::Now;
use crate::state::gauges::Surroundings;
use crate::state::queue::Queue;
use crate::store::Store;

impl Store {
    /// Notes that the report of a pool of a queue shows a cause for attention.
    pub fn note_pool(&mut self, id: QueueId, cause: Cause, now: Now) {
        self.catalog.note(id, cause, now);
    }

    /// Reads a queue that has changed. Dead letters count for the queue in which they have died.
    pub(crate) fn renew_gauges(&mut self, slot: u32, now: Now) {
        // It may have only a part of each queue. When it takes over, all count as changed.
        if self.segments.changes.follows {
            return;
        }
        // Only a new queue can have letters of which it was not told.
        let row = self.catalog.with_gauges(slot).1;
        let may_have_letters = row.has_letters() || !row.is_read;
        let (queue, holds) = (self.catalog.at(slot), |it: &Queue| it.logs.live() > 0);
        let Some(home) = queue.name.as_str().strip_suffix(DEAD_LETTER_SUFFIX) else {
            let has_letters = may_have_letters && self.dead_letter_queue(queue).is_some_and(holds);
            return self.read_queue(slot, has_letters, now);
        };
        let (home, has_letters) = (self.catalog.open(home).ok(), holds(queue));
        self.read_queue(slot, has_letters && home.is_none(), now);
        if let Some(home) = home.map(|home| home.slot() as u32) {
            self.read_queue(home, has_letters, now);
            // Puts, moves and renames fill it too, and a start would forward these messages.
            self.watch_moves(home, now);
        }
    }

    fn read_queue(&mut self, slot: u32, has_letters: bool, now: Now) {
        let stuck_instances = self.workflows.all.get(&slot).map(|it| it.workflow.stuck());
        let (queue, gauges) = self.catalog.with_gauges(slot);
        gauges.renew(queue, &self.segments, Surroundings { has_letters, stuck_instances }, now);
    }

    /// Panics unless each queue has a row with its present figures. All must be counted.
    pub(super) fn check_gauges(&self) {
        let rows = self.catalog.gauges.iter().filter(|row| row.id != 0);
        assert_eq!(rows.clone().count(), self.catalog.iter().count(), "each queue has one row");
        for row in rows {
            let queue = self.catalog.get(row.queue()).expect("a row ends with its queue");
            let (name, shown) = (queue.name.as_str(), row.totals(1));
            let real = [queue.ready(), queue.leased(), queue.held_bytes()];
            assert_eq!([shown.ready, shown.leased, shown.bytes], real, "the figures of {name}");
            let has_letters = self.dead_letter_queue(queue).is_some_and(|it| it.logs.live() > 0);
            assert!(!has_letters || row.is_internal || row.has_letters(), "{name} has letters");
        }
    }
}
