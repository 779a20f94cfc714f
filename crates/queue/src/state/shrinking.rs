//! Frees the tables of keys, tenants and jobs that a burst has left behind.
//!
//! These tables reuse their slots, but a single old message can keep the highest one. So they are
//! built again when few messages are left. The burst has paid for that work.

use super::queue::Queue;
use crate::containers::pages::Discarded;
use crate::containers::wheel::Wheel;
use crate::log::compaction::FEW_MESSAGES_MAX;
use crate::log::segments::Segments;
use crate::log::timers::Timer;

/// Tables with so many slots stay until the store is [tidied](crate::accounts).
const KEPT_SLOTS_MAX: usize = 32_768;
/// Larger ones are built again if they have so many slots for each entry that is needed.
const SLOTS_PER_ENTRY_MAX: usize = 16;

/// Returns true if a table with so many slots should be built again for so many entries.
#[inline]
pub(crate) fn is_oversized(slots: usize, entries: usize) -> bool {
    slots > KEPT_SLOTS_MAX.max(SLOTS_PER_ENTRY_MAX * entries) && entries as u64 <= FEW_MESSAGES_MAX
}

impl Queue {
    /// Shrinks tables that have become far too large. An empty queue also forgets that it had
    /// messages with their own time to live.
    #[inline]
    pub fn rest(&mut self, segments: &mut Segments, discarded: &mut Discarded) {
        if self.keys.is_some() || self.control.is_some() || self.mortal {
            self.shrink_tables(segments, discarded, is_oversized);
        }
    }

    /// Returns true if [`Queue::shrink_tables`] would free memory, or [`Queue::free_buffers`] in a
    /// queue that `is_idle`.
    pub fn has_spare(
        &self,
        now_ns: u64,
        is_idle: bool,
        is_too_large: impl Fn(usize, usize) -> bool,
    ) -> bool {
        let live = self.logs.live() as usize;
        let limiters = self.control.iter().flat_map(|control| control.limiters.iter().flatten());
        let mut tenants = limiters.map(|limiter| limiter.slots(now_ns));
        let mut cursors = self.logs.iter().flat_map(|log| log.cursors.iter());
        is_too_large(self.key_slots(), live)
            || tenants.any(|(slots, resting)| is_too_large(slots, live + resting))
            || is_idle
                && (cursors.any(|it| it.returned() == 0 && it.ready.heap_bytes() > 0)
                    || self.groups.iter().any(|(_, it)| it.delayed.is_some() && it.delayed() == 0))
    }

    /// Frees the empty tables of retries.
    pub fn free_buffers(&mut self, wheel: &mut Wheel<Timer>) {
        let cursors = self.logs.iter_mut().flat_map(|log| log.cursors.iter_mut());
        cursors.for_each(|cursor| cursor.ready.shrink());
        for group in self.groups.iter_mut().filter(|group| group.delayed() == 0) {
            let timer = group.delayed.take().and_then(|delayed| delayed.timer);
            timer.into_iter().for_each(|(_, timer)| _ = wheel.disarm(timer));
        }
    }

    /// Builds the tables again for which `is_too_large` holds, given their slots and entries.
    pub fn shrink_tables(
        &mut self,
        segments: &mut Segments,
        discarded: &mut Discarded,
        is_too_large: impl Fn(usize, usize) -> bool,
    ) {
        let (live, now_ns) = (self.logs.live() as usize, segments.changes.now.ns);
        let is_empty = live == 0 && self.logs.kept().messages == 0;
        self.mortal &= !is_empty;
        if is_too_large(self.key_slots(), live) {
            match is_empty {
                true => self.discard_keys(discarded),
                false => self.renumber_keys(segments, discarded),
            }
        }
        if let Some(control) = &mut self.control {
            for limiter in control.limiters.iter_mut().flatten() {
                let (slots, resting) = limiter.slots(now_ns);
                if is_too_large(slots, live + resting) {
                    limiter.renumber(now_ns);
                }
            }
            control.jobs.iter_mut().for_each(|jobs| jobs.shrink());
        }
    }
}
