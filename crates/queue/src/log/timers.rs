//! The timers of a store.

use crate::containers::wheel::{TimerId, Wheel};

/// What a timer does when it fires. A slot is the index of an object in its table.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Timer {
    /// Ends the lease in this slot if its time is over.
    Lease(u32),
    /// Ends the wait in this slot. If it is a subscription that has reached its rate limit, lets it
    /// receive messages again.
    Wait(u32),
    /// Forgets the ends of awaited jobs.
    JobEnds,
    /// Ends expired messages of the queue in this slot.
    Lifetimes(u32),
    /// Makes delayed messages ready again: the slot of their queue, and the index of their group.
    Delayed(u32, u16),
    /// Offers suspects to busy consumers too, because no free consumer has asked for them.
    Suspects,
    /// Begins a turn, which looks at the groups whose deliveries are held back.
    Rations,
    /// Drops messages that the queue in this slot has kept too long after they were done.
    Kept(u32),
    /// Deletes the queue in this slot if it was not used.
    Idle(u32),
    /// Makes the queue in this slot forget old puts, which it remembers to detect repeats.
    Memory(u32),
    /// Looks whether the caller has returned to the reply queue in this slot.
    Caller(u32),
    /// Frees the blob in this slot if no message refers to it.
    Blob(u32),
    /// Runs the due steps of the workflow of the queue in this slot.
    Workflow(u32),
    /// Looks at the limits, outcomes and schedules of the queue in this slot.
    Control(u32),
    /// Begins a round of the background moves of the queue in this slot.
    Moves(u32),
}

/// Arms a timer, unless it is armed for an earlier time. It then finds nothing to do, and is armed
/// again. `armed` has the timer and its time.
pub(crate) fn arm_earlier(
    wheel: &mut Wheel<Timer>,
    armed: &mut Option<(u64, TimerId)>,
    at_ns: u64,
    what: Timer,
) {
    match *armed {
        Some((armed_ns, _)) if armed_ns <= at_ns => return,
        Some((_, timer)) => drop(wheel.disarm(timer)),
        None => {}
    }
    *armed = Some((at_ns, wheel.arm(at_ns, what)));
}
