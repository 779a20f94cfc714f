//! Estimates the memory that a checkpoint needs to restore the state of a store.

use crate::containers::slab::NIL;
use crate::log::Log;
use crate::log::logs::SCHEDULED;
use crate::state::queue::Queue;
use crate::store::Store;

/// Bytes of a queue.
const QUEUE_BYTES: u64 = 2 << 10;
/// Bytes of a message, of its stub beside the attributes, and of its timer if it is scheduled.
const MESSAGE_BYTES: u64 = 3;
const STUB_BYTES: u64 = 16;
const TIMER_BYTES: u64 = 16;
/// Bytes of a deduplication id, and of a producer with its batches.
const ID_BYTES: usize = 32;
const PRODUCER_BYTES: usize = 512;
/// Queues of a store that are examined. Each stands for its share of the others.
const SAMPLES_MAX: usize = 256;

impl Store {
    /// Estimates the bytes of a store that has applied the changes of this one, without payloads.
    pub fn state_bytes(&self) -> u64 {
        let step = self.catalog.len().div_ceil(SAMPLES_MAX).max(1);
        let stored = self.catalog.iter().step_by(step).filter(|queue| self.is_recorded(queue.id));
        let bytes: u64 = stored.map(|queue| self.state_bytes_of(queue)).sum();
        bytes * step as u64 + self.catalog.len() as u64 * QUEUE_BYTES
    }

    /// Returns the bytes of the state in a checkpoint.
    pub fn checkpoint_bytes(&self) -> u64 {
        self.state_bytes()
    }

    fn state_bytes_of(&self, queue: &Queue) -> u64 {
        let messages: u64 = queue.logs.iter().map(|log| log.live * self.message_bytes(log)).sum();
        let timers = queue.logs.get(SCHEDULED).map_or(0, |log| log.live * TIMER_BYTES);
        let remembered = queue
            .memory
            .as_ref()
            .map_or(0, |it| it.window.len() * ID_BYTES + it.producers.len() * PRODUCER_BYTES);
        let jobs = queue.known_jobs().map_or(0, |jobs| jobs.history().heap);
        let schedules = queue.control.as_ref().map_or(0, |control| control.schedules.bytes());
        let workflow = self.workflows.all.get(&(queue.id.slot() as u32));
        let instances = workflow.map_or(0, |it| it.heap_bytes() as u64);
        let delayed =
            queue.groups.iter().filter_map(|(_, it)| Some(it.delayed.as_ref()?.heap_bytes()));
        let cursors = queue.logs.iter().flat_map(|log| log.cursors.iter());
        let retries: usize = delayed.chain(cursors.map(|it| it.returned_heap_bytes())).sum();
        messages + timers + (remembered + jobs + retries) as u64 + schedules + instances
    }

    /// Takes the newest message of a log for a typical one.
    fn message_bytes(&self, log: &Log) -> u64 {
        let newest =
            Some(log.order.last).filter(|slot| *slot != NIL).map(|slot| &self.segments[slot]);
        let newest = newest.filter(|it| it.messages > 0 && !it.is_gone(it.end() - 1));
        match newest.map_or(0, |segment| segment.stub_bytes(segment.messages - 1)) {
            0 => MESSAGE_BYTES,
            bytes => MESSAGE_BYTES + STUB_BYTES + bytes as u64,
        }
    }
}
