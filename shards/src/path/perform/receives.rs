//! Gives receives of SQS their attempt ids.
//!
//! A take has no field for an id, so the gateway announces it first, on the same stream. The lease
//! gets the id in the turn in which it is made, so no crash can part them.

use std::collections::BTreeMap;

use ringway_protocol::{Code, QueueId, Rejection};
use ringway_requests::queues::Repeated;

use super::Performer;
use crate::limits::{ATTEMPT_NS, ATTEMPTS_MAX};
use crate::origin::Origin;
use crate::queue::hash_of_attempt;

const TOO_MANY: Rejection =
    Rejection::new(Code::TooManyWaits, "the shard has as many attempt ids as may wait for a take");

/// The ids whose takes have not been answered, by connection and stream, each with its time.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    announced: BTreeMap<((u8, u64), u32), (u64, u64)>,
    /// When those of takes that never came are dropped next.
    sweeps_ns: u64,
}

impl Performer {
    /// Returns the lease of an earlier attempt. Without one, keeps the id for the next take.
    pub(super) fn attempt(
        &mut self,
        origin: Origin,
        queue: QueueId,
        id: &str,
        lease_ms: u32,
    ) -> Result<Option<Repeated>, Rejection> {
        let (attempt, now) = (hash_of_attempt(id), self.now);
        let earlier = self.stores.of(queue).repeat_receive(queue, attempt, lease_ms, now)?;
        if earlier.is_none() && origin.is_receiver() {
            let Attempts { announced, sweeps_ns } = &mut self.attempts;
            if now.ns >= *sweeps_ns {
                announced.retain(|_, (_, since_ns)| now.ns < *since_ns + ATTEMPT_NS);
                *sweeps_ns = now.ns + ATTEMPT_NS;
            }
            if announced.len() >= ATTEMPTS_MAX {
                return Err(TOO_MANY);
            }
            announced.insert((origin.asker(), origin.stream), (attempt, now.ns));
        }
        Ok(earlier)
    }

    /// Marks the delivery that a receive is about to get.
    #[inline(never)]
    pub(super) fn note_received(&mut self, origin: Origin, queue: QueueId) {
        let announced = self.attempts.announced.remove(&(origin.asker(), origin.stream));
        self.stores.of(queue).note_received(queue, &self.taken, announced.map_or(0, |it| it.0));
    }
}
