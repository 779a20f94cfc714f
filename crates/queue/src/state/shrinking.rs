//! Frees the tables of keys, tenants and jobs that a burst has left behind.
//!
//! These tables reuse their slots, but a single old message can keep the highest one. So they are
//! built again when few messages are left. The burst has paid for that work.

use super::queue::Queue;
use crate::containers::pages::Discarded;
use crate::log::compaction::FEW_MESSAGES_MAX;
use crate::log::segments::Segments;

/// Tables with so many slots always stay.
const KEPT_SLOTS_MAX: usize = 32_768;
/// Larger ones are built again if they have so many slots for each entry that is needed.
const SLOTS_PER_ENTRY_MAX: usize = 16;

/// Returns true if a table with so many slots should be built again for so many entries.
#[inline]
pub(crate) fn is_oversized(slots: usize, entries: usize) -> bool {
    slots > KEPT_SLOTS_MAX.max(SLOTS_PER_ENTRY_MAX * entries) && entries as u64 <= FEW_MESSAGES_MAX
}

impl Queue {
    /// Shrinks tables that have become too large. An empty queue also forgets that it had messages
    /// with their own time to live.
    #[inline]
    pub fn rest(&mut self, segments: &mut Segments, discarded: &mut Discarded) {
        if self.keys.is_some() || self.control.is_some() || self.mortal {
            self.shrink_tables(segments, discarded);
        }
    }

    fn shrink_tables(&mut self, segments: &mut Segments, discarded: &mut Discarded) {
        let live = self.logs.live() as usize;
        let is_empty = live == 0 && self.logs.kept().messages == 0;
        self.mortal &= !is_empty;
        if is_oversized(self.key_slots(), live) {
            match is_empty {
                true => self.discard_keys(discarded),
                false => self.renumber_keys(segments, discarded),
            }
        }
        if let Some(control) = &mut self.control {
            let limiters = control.limiters.iter_mut().flatten();
            limiters.for_each(|limiter| limiter.shrink(live, segments.changes.now.ns));
            control.jobs.iter_mut().for_each(|jobs| jobs.shrink());
        }
    }
}
