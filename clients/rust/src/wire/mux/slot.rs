//! A slot: the state of one request or subscription.

use std::collections::VecDeque;
use std::task::Waker;
use std::time::{Duration, Instant};

use ringway_protocol::frame::{Header, Kind, REPLY};
use ringway_protocol::{LeaseId, QueueId, Reply};

use super::{Mux, SLOT_BITS, Ticket};
use crate::wire::arrived::frame_of;
use crate::wire::place::Place;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    Free,
    Waiting,
    Answered,
    Abandoned,
    Pushed,
    Leaving,
}

/// A delivery that the consumer has not read yet.
#[derive(Debug)]
pub(crate) struct Pushed {
    /// Header and body.
    pub frame: Vec<u8>,
    /// When the lease was last seen to begin or was extended.
    pub since: Option<Instant>,
}

impl Pushed {
    /// The lease and its duration; `None` if the frame ends the subscription.
    pub fn lease(&self) -> Option<(LeaseId, Duration)> {
        let frame = frame_of(&self.frame)?;
        let Ok(Reply::Delivery(delivery)) = Reply::decode(frame) else { return None };
        Some((delivery.lease, Duration::from_millis(delivery.lease_ms.into())))
    }
}

#[derive(Debug)]
pub(super) struct Slot {
    pub phase: Phase,
    pub generation: u32,
    pub kind: Kind,
    pub queue: QueueId,
    /// The end of the request in the stream of sent bytes.
    pub end: u64,
    pub waker: Option<Waker>,
    /// Whether the waiting thread was woken and has not called `leave` yet.
    pub is_woken: bool,
    /// Whether a stopping server has refused the request. It then waits for the end of the
    /// connection, like one that was not sent.
    pub is_put_off: bool,
    /// The reply, header and body. The buffer is reused.
    pub reply: Vec<u8>,
    /// Where the end of the reply goes, if that is a chunk.
    pub place: Option<Place>,
    /// The unread deliveries of a subscription.
    pub pushed: VecDeque<Pushed>,
}

impl Slot {
    /// Takes the waker and counts the thread as woken.
    pub fn wake(&mut self, woken: &mut usize) -> Option<Waker> {
        let waker = self.waker.take()?;
        *woken += usize::from(!self.is_woken);
        self.is_woken = true;
        Some(waker)
    }
}

impl Mux {
    /// Names the memory for the chunk with which the reply to a request will end.
    pub fn set_place(&mut self, ticket: Ticket, place: Place) {
        let index = self.index(ticket);
        self.slots[index].place = Some(place);
    }

    /// Takes the place for a reply that has begun to arrive, unless it is not the expected chunk.
    pub fn place_for(&mut self, header: Header) -> Option<Place> {
        let slot = self.slots.get_mut((header.request & ((1 << SLOT_BITS) - 1)) as usize)?;
        let is_awaited = slot.phase == Phase::Waiting
            && slot.generation == header.request >> SLOT_BITS
            && (header.kind, header.code) == (slot.kind as u8 | REPLY, 0);
        let length = header.length as usize;
        slot.place.take_if(|place| is_awaited && place.prefix_bytes + place.range.len() == length)
    }
}

impl Default for Slot {
    fn default() -> Self {
        Self {
            phase: Phase::Free,
            generation: 0,
            kind: Kind::Ping,
            queue: QueueId(0),
            end: 0,
            waker: None,
            is_woken: false,
            is_put_off: false,
            reply: Vec::new(),
            place: None,
            pushed: VecDeque::new(),
        }
    }
}
