//! Gives back the capacity that a burst has left in the tables and buffers of a store.
//!
//! A table keeps the room for its recent load, so a steady load allocates nothing.

use crate::containers::slab::is_spare;
use crate::limits::COUNTED_PER_CALL_MAX;
use crate::log::Log;
use crate::log::compaction::FEW_MESSAGES_MAX;
use crate::store::Store;

/// How often a store is tidied after its last use. The first time keeps the room for that load, the
/// second frees the pools, and the third their slots.
pub(crate) const TIDYINGS: u8 = 3;
/// A queue that is in use keeps the room for the puts of so many seconds.
const KEPT_SECONDS: u64 = 10;
/// With so few puts in that time, it needs no large segments.
const SLOW_PUTS_MAX: u64 = 256;
/// Slots of the catalog that are passed in the time in which one object is counted.
const SLOTS_PER_OBJECT: usize = 8;

impl Store {
    /// Gives back all spare capacity, as if the store had been idle for a while.
    pub fn tidy_all(&mut self) {
        for _ in 0..TIDYINGS {
            self.count_all();
            (self.books.tidyings, self.books.tidied) = (0, Some(0));
            while self.books.tidied.is_some() {
                self.tidy_some(0);
            }
            while self.segments.has_pooled() || !self.discarded.is_empty() {
                self.segments.shrink(self.uses.clock_ns);
                self.discarded.free_some();
            }
        }
        self.count_all();
    }

    /// Tidies a store that applies changes, if it has had some since the last call. Returns the
    /// bytes that it has freed since its peak.
    pub fn tidy_following(&mut self) -> u64 {
        if self.books.tidyings == 0 {
            return 0;
        }
        // Its timers do not fire.
        let now_ms = self.segments.changes.now.ms();
        let remembering = self.catalog.iter().filter(|queue| queue.memory.is_some());
        for slot in Vec::from_iter(remembering.map(|queue| queue.id.slot() as u32)) {
            let memory = self.catalog.at_mut(slot).memory();
            while memory.forget_old(now_ms) {}
        }
        self.tidy_all();
        let bytes = self.memory_bytes();
        std::mem::replace(&mut self.books.peak_bytes, bytes).saturating_sub(bytes)
    }

    /// Continues a tidying, and returns its work in counted objects. A queue that was not used for
    /// `idle_ns` keeps no spare room.
    pub(crate) fn tidy_some(&mut self, idle_ns: u64) -> usize {
        let Some(mut position) = self.books.tidied.take() else { return 0 };
        let (now_ns, mut work) = (self.uses.clock_ns, 0);
        while work < SLOTS_PER_OBJECT * COUNTED_PER_CALL_MAX {
            let Some(found) = self.catalog.slots_from(position).next() else {
                // Clients that repeat refused requests keep a store in use for ever.
                if self.books.tidyings + 1 < TIDYINGS || self.shortage.is_some() {
                    self.free_buffers();
                }
                self.shrink_tables();
                return work / SLOTS_PER_OBJECT;
            };
            (position, work) = (position + 1, work + 1);
            let Some(queue) = found.filter(|it| it.logs.live() <= FEW_MESSAGES_MAX) else {
                continue;
            };
            let is_idle = now_ns.saturating_sub(queue.used_ns) >= idle_ns;
            let soon = if is_idle { 0 } else { 1 + KEPT_SECONDS * queue.puts.per_second(now_ns) };
            let is_too_large = |slots, entries: usize| is_spare(slots, entries + soon as usize);
            let compacts = soon <= SLOW_PUTS_MAX && queue.logs.iter().any(Log::has_spare);
            if compacts || queue.has_spare(now_ns, is_idle, is_too_large) {
                let queue = self.catalog.at_mut(queue.id.slot() as u32);
                work += SLOTS_PER_OBJECT + queue.logs.live() as usize;
                queue.shrink_tables(&mut self.segments, &mut self.discarded, is_too_large);
                for log in queue.logs.iter_mut().filter(|log| compacts && log.has_spare()) {
                    log.free_spare(&mut self.segments);
                    work += SLOTS_PER_OBJECT * COUNTED_PER_CALL_MAX / 2;
                }
                if is_idle {
                    queue.free_buffers(&mut self.wheel);
                }
            }
        }
        self.books.tidied = Some(position);
        work / SLOTS_PER_OBJECT
    }

    /// Shrinks the tables that all queues share.
    fn shrink_tables(&mut self) {
        self.catalog.shrink();
        self.segments.shrink_tables();
        self.leases.shrink(&mut self.wheel);
        let busy = self.leases.slots.slots() + self.catalog.tracker.take_peak();
        if self.waits.slots.is_sparse(busy) {
            self.waits.slots.shrink(|_| true);
            self.waits.askers.shrink_to_fit();
        }
        if self.subscriptions.slots.is_empty() && self.leaving.is_empty() {
            self.subscriptions.slots.shrink(|_| true);
            self.subscriptions.ids.shrink_to(0);
            (self.sessions.recent, self.sessions.older) = Default::default();
            self.refusals.clear();
        }
        self.refusals.age(self.uses.clock_ns);
        self.lost_steps.retain(|_, (_, until_ns)| *until_ns > self.uses.clock_ns);
        self.wheel.shrink(busy + self.waits.slots.slots());
    }

    /// Frees the memory that only saves allocations.
    fn free_buffers(&mut self) {
        // Since the last load, only the pools have changed.
        _ = (self.segments.tracker.take_peak(), self.segments.blobs.tracker.take_peak());
        self.segments.shrink_all();
        self.segments.changes.recorded.iter_mut().for_each(|it| it.bytes.shrink_to_fit());
        self.held_puts.shrink();
        self.prepared.shrink();
        self.offers.shrink_to_fit();
        self.uses.deleted.shrink_to_fit();
        let schedule = &mut self.schedule;
        [&mut schedule.after, &mut schedule.at, &mut schedule.expiries]
            .into_iter()
            .for_each(|it| it.shrink());
        self.scratch.free();
        (self.selection, self.cuts, self.books.reader) = Default::default();
        (self.claimed, self.ending, self.record, self.dead_letter) = Default::default();
    }
}
