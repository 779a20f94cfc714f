//! How a thread sends requests to its shard, waits for it, and leaves.
//!
//! `tests/ring_models` also compiles this file, and tries its interleavings with loom.

use rtrb::PushError;

use super::{Lane, LaneError, LaneReply, LaneRequest, SPINS_BEFORE_SLEEP, SPINS_WITHOUT_PAUSE};
use crate::machine::atomics::yield_now;

impl Lane {
    #[inline]
    pub(super) fn ask(&mut self, request: LaneRequest) -> Result<(), LaneError> {
        if self.to.is_abandoned() {
            return Err(LaneError::Stopped);
        }
        if !matches!(request, LaneRequest::Declare { .. }) {
            self.under_way += 1;
        }
        self.to.push(request).expect("no more requests are under way than the ring has slots");
        self.shard_bell.ring_if_parked();
        Ok(())
    }

    /// Waits for the next answer: spins for a while, then sleeps. Returns `None` as soon as `ends`
    /// returns true, which is checked when the lane's bell has rung.
    pub(crate) fn wait_until(
        &mut self,
        ends: impl Fn() -> bool,
    ) -> Result<Option<LaneReply>, LaneError> {
        for spins in 0..SPINS_BEFORE_SLEEP {
            if let Ok(reply) = self.from.pop() {
                return Ok(Some(reply));
            }
            if spins >= SPINS_WITHOUT_PAUSE {
                std::hint::spin_loop();
            }
        }
        while !ends() {
            self.own_bell.prepare_to_park();
            let reply = self.from.pop();
            if reply.is_err() && !self.from.is_abandoned() {
                self.own_bell.wait();
            }
            self.own_bell.unpark();
            // This comes before the pop, because the shard may reply just before it stops.
            let has_stopped = self.from.is_abandoned();
            match reply.or_else(|_| self.from.pop()) {
                Ok(reply) => return Ok(Some(reply)),
                Err(_) if has_stopped => return Err(LaneError::Stopped),
                Err(_) => {}
            }
        }
        Ok(None)
    }

    /// Sends a request that has no answer of its own, as soon as the ring has room.
    pub(crate) fn send(&mut self, mut request: LaneRequest) -> Result<(), LaneError> {
        loop {
            if self.to.is_abandoned() {
                return Err(LaneError::Stopped);
            }
            match self.to.push(request) {
                Ok(()) => break,
                Err(PushError::Full(refused)) => request = refused,
            }
            yield_now();
        }
        self.shard_bell.ring_if_parked();
        Ok(())
    }
}

impl Drop for Lane {
    fn drop(&mut self) {
        // A full ring empties while the shard runs. If the shard has stopped, it needs no message.
        while !self.to.is_abandoned() {
            if self.to.push(LaneRequest::Leave).is_ok() {
                self.shard_bell.ring_if_parked();
                break;
            }
            yield_now();
        }
    }
}
