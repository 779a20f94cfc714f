//! The bytes of leases in memory and in a checkpoint, and the return of unused slots.

use super::{Lease, Leases, Many, Taker};
use crate::containers::bits::runs;
use crate::containers::heap::{Heap, heap};
use crate::containers::slab::NIL;
use crate::containers::wheel::Wheel;
use crate::log::share::LeaseShare;
use crate::log::timers::Timer;

/// Bytes of the change `Leased` without its pieces, and of each piece.
const LEASED_BYTES: u32 = 27;
pub(crate) const PIECE_BYTES: u32 = 21;
/// Bytes of the changes `Pushed` or `Pooled`, `Received` and `Begun`.
const PUSHED_BYTES: u32 = 13;
const RECEIVED_BYTES: u32 = 21;
const BEGUN_BYTES: u64 = 25;

heap!(Many: pieces, starts, settled);
heap!(Leases: ids, consumers, slots, tracker, spares, begun, attempts, attempted; each spares);

impl Lease {
    /// Returns the bytes for which it counts in the queue with this id.
    pub fn share(&self, queue: u64, is_stored: bool) -> LeaseShare {
        let bits = if self.messages <= 64 { &[self.settled][..] } else { &self.many.settled };
        let whole = (1 + self.many.pieces.len() as u32).min(self.unsettled);
        // A run of settled messages is a piece, and can cut another one.
        let pieces = whole + 2 * runs(self.messages, |at| bits[at]);
        let taker = match self.taker {
            Taker::Consumer if self.subscription == NIL => 0,
            Taker::Receiver => RECEIVED_BYTES,
            _ => PUSHED_BYTES,
        };
        let checkpoint = LEASED_BYTES + PIECE_BYTES * pieces.min(self.messages) + taker;
        let checkpoint = if is_stored { checkpoint } else { 0 };
        LeaseShare { queue, memory: self.many.heap_bytes() as u32, checkpoint }
    }
}

impl Leases {
    /// Returns the bytes of the begun jobs in a checkpoint.
    pub fn begun_bytes(&self) -> u64 {
        if self.slots.is_empty() { 0 } else { BEGUN_BYTES * self.begun.len() as u64 }
    }

    /// Frees unused slots if most are unused.
    pub fn shrink(&mut self, wheel: &mut Wheel<Timer>) {
        if !self.slots.is_sparse(self.tracker.take_peak()) {
            return;
        }
        self.slots.shrink(|lease| {
            lease.timer.take().into_iter().for_each(|timer| _ = wheel.disarm(timer));
            !lease.is_changed
        });
        let slots = &self.slots;
        let is_live = |slot: u32| slots.get(slot).is_some_and(|lease| lease.queue != NIL);
        self.begun.retain(|(slot, _), _| is_live(*slot));
        self.attempts.retain(|slot, _| is_live(*slot));
        self.attempted.retain(|_, slot| is_live(*slot));
        self.tracker.truncate(slots.slots());
        self.ids.shrink_to(slots.slots());
        (self.spares, self.spare_pieces) = (Vec::new(), 0);
    }
}
