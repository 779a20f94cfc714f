//! Passes the suspicion against a lost step on to its next attempt.
//!
//! A workflow sends a new message for each attempt of a step with `retries`. Without this, a step
//! that crashes its process would meet the same neighbours each time, and all of them would fail.
//! The notes are not stored: after a restart, the steps can share one more attempt.

use ringway_protocol::record::{CORRELATION, REPLY_TO};
use ringway_protocol::{QueueId, Record};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::clock::Now;
use crate::limits::{LOST_STEPS_KEPT_NS, LOST_STEPS_MAX};
use crate::log::piece::{Piece, SUSPECT};
use crate::state::groups::GroupSlot;
use crate::store::Store;

impl Store {
    /// Notes that a step was lost with its consumer, and that its workflow sends it again.
    pub(super) fn note_lost_step(&mut self, holder: GroupSlot, one: &Piece, now: Now) {
        let step = hash_of_step(self.catalog.at(holder.slot).id, &self.segments.traits_of(one));
        if let Some(step) = step.filter(|_| self.lost_steps.len() < LOST_STEPS_MAX) {
            self.lost_steps.insert(step, (holder.group, now.ns + LOST_STEPS_KEPT_NS));
        }
    }

    /// Makes a step that was just stored a suspect, if its previous attempt was lost.
    #[cold]
    pub(crate) fn suspect_if_lost(
        &mut self,
        id: QueueId,
        step: &Record<'_>,
        sequence: u64,
        now: Now,
    ) {
        let lost = hash_of_step(id, step).and_then(|step| self.lost_steps.remove(&step));
        let Some((group, _)) = lost else { return };
        let holder = GroupSlot { slot: id.slot() as u32, group };
        // A step has no key that it would have to claim.
        if self.catalog.at(holder.slot).groups.get(group).is_some()
            && let Some((one, _)) = self.take_out(holder, sequence)
        {
            self.make_ready(holder, Piece { losses: SUSPECT, ..one }, now);
            self.offer(id, group);
        }
    }
}

/// Returns a hash that is the same for all attempts of a step.
fn hash_of_step(queue: QueueId, step: &Record<'_>) -> Option<u64> {
    // A correlation ends with the attempt and the item.
    let mut parts = step.header(CORRELATION)?.rsplitn(3, |byte| *byte == b'/');
    let texts = [parts.next()?, parts.nth(1)?, step.header(REPLY_TO)?];
    Some(texts.iter().fold(queue.0, |seed, text| xxh3_64_with_seed(text, seed)))
}
