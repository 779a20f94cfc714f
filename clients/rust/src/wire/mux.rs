//! The requests in flight on one connection, from any number of callers.
//!
//! Each request has a slot and a number. Its reply is stored in the slot until the caller reads it.
//! The reply to an abandoned request is ignored, and messages in it return to their queue. Numbers
//! contain a generation, so that a late reply does not match the next request in the same slot.
//!
//! ```text
//!   Free -begin-> Waiting -reply-> Answered -finish-> Free
//!                 Waiting -abandon-> Abandoned -reply-> Free
//!                 Waiting -reply to a subscribe-> Pushed -leave-> Leaving -> Free
//! ```

mod slot;
mod waiting;

use std::task::Waker;

use ringway_protocol::code::GOING_DOWN;
use ringway_protocol::frame::{Frame, Kind, REPLY};
use ringway_protocol::limits::CHUNK_BYTES_MAX;
use ringway_protocol::reply::CLEAN_GOODBYE;
use ringway_protocol::request::Range;
use ringway_protocol::{LeaseId, QueueId, Reply, Request, SubscriptionId};

pub(crate) use self::slot::Pushed;
use self::slot::{Phase, Slot};
use super::arrived::{Arrived, frame_of, goodbye};
use super::outbox::Outbox;
use crate::error::{Error, Loss};

/// The kind of the frame with which a server ends a connection.
pub(crate) const GOODBYE: u8 = Kind::Goodbye as u8 | REPLY;
/// Bits of a number for the slot; the other bits are the generation.
const SLOT_BITS: u32 = 13;
/// Requests and subscriptions of a connection at a time. This is more than a server accepts (1,024
/// requests and 4,096 subscriptions), and one less than the number of values, because of
/// [`NO_CALLER`].
const SLOTS_MAX: usize = (1 << SLOT_BITS) - 1;
/// The number of requests whose replies are ignored.
const NO_CALLER: u32 = u32::MAX;
/// Most bytes of a reply's buffer that a slot keeps for reuse: enough for a chunk of a long
/// payload.
const KEPT_BYTES_MAX: usize = CHUNK_BYTES_MAX + 64;
/// The shortest delay of returned messages; 0 would mean the queue's back-off.
const AT_ONCE_MS: u32 = 1;

/// Identifies a request in flight.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Ticket(u32);

/// A request that can be written to one connection after the other.
#[derive(Clone, Copy)]
pub(crate) struct Call<'a> {
    pub kind: Kind,
    /// The queue of the messages in the reply, if there are any.
    pub queue: QueueId,
    /// Appends the request with this number.
    pub write: &'a (dyn Fn(&mut Outbox, u32) + Sync),
}

/// The requests and subscriptions of one connection.
///
/// Invariant: `sent <= queued`, and a slot is in `free` if and only if its phase is `Free`.
#[derive(Debug, Default)]
pub(crate) struct Mux {
    outbox: Outbox,
    /// Earlier requests, of which the socket has not accepted all.
    piece: Outbox,
    /// Whether a caller is sending the piece.
    sending: bool,
    /// Bytes of all requests so far, and how many of them the socket has accepted.
    queued: u64,
    sent: u64,
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// How many slots have `is_woken`.
    woken: usize,
    loss: Option<Loss>,
    /// Whether the server has said that each request without a reply can be sent again.
    has_clean_end: bool,
}

impl Mux {
    /// Queues a request. `None` if no slot is free. An error states why the connection has ended.
    pub fn begin(&mut self, call: &Call<'_>) -> Result<Option<Ticket>, Error> {
        if let Some(loss) = &self.loss {
            return Err(loss.error(false));
        }
        let Some(index) = self.free_slot() else { return Ok(None) };
        let before = self.outbox.len();
        let number = self.slots[index].generation << SLOT_BITS | index as u32;
        (call.write)(&mut self.outbox, number);
        self.queued += (self.outbox.len() - before) as u64;
        let slot = &mut self.slots[index];
        (slot.phase, slot.kind, slot.queue) = (Phase::Waiting, call.kind, call.queue);
        slot.end = self.queued;
        Ok(Some(Ticket(number)))
    }

    /// Queues a request whose last bytes are in other memory. If no caller is sending, this returns
    /// a piece, and the caller has to send it and those bytes right after it. Otherwise the bytes
    /// are copied and queued as well.
    pub fn begin_before(
        &mut self,
        call: &Call<'_>,
        last: &[u8],
    ) -> Result<Option<(Ticket, Option<Outbox>)>, Error> {
        let Some(ticket) = self.begin(call)? else { return Ok(None) };
        self.queued += last.len() as u64;
        let index = self.index(ticket);
        self.slots[index].end = self.queued;
        let piece = if self.piece.is_empty() { self.take_piece() } else { None };
        if piece.is_none() {
            self.outbox.complete(last);
        }
        Ok(Some((ticket, piece)))
    }

    fn free_slot(&mut self) -> Option<usize> {
        if let Some(index) = self.free.pop() {
            return Some(index as usize);
        }
        if self.slots.len() == SLOTS_MAX {
            return None;
        }
        self.slots.push(Slot::default());
        Some(self.slots.len() - 1)
    }

    fn set_free(&mut self, index: usize) {
        let slot = &mut self.slots[index];
        slot.phase = Phase::Free;
        slot.generation = (slot.generation + 1) & (u32::MAX >> SLOT_BITS);
        (slot.waker, slot.place, slot.is_put_off) = (None, None, false);
        slot.pushed.clear();
        self.free.push(index as u32);
    }

    /// The number of requests and subscriptions.
    pub fn busy(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Queues a request whose reply is ignored.
    pub fn tell(&mut self, request: &Request<'_>) {
        let before = self.outbox.len();
        self.outbox.request(request, NO_CALLER);
        self.queued += (self.outbox.len() - before) as u64;
    }

    /// The next requests to send, unless another caller is sending. The piece has to be given back.
    pub fn take_piece(&mut self) -> Option<Outbox> {
        if self.sending || self.loss.is_some() {
            return None;
        }
        if self.piece.is_empty() {
            std::mem::swap(&mut self.piece, &mut self.outbox);
        }
        if self.piece.is_empty() {
            return None;
        }
        self.sending = true;
        Some(std::mem::take(&mut self.piece))
    }

    /// Takes a piece back after `count` of its bytes were sent.
    pub fn give_piece(&mut self, piece: Outbox, count: usize) {
        debug_assert!(self.sending);
        self.sending = false;
        self.sent += count as u64;
        self.piece = piece;
    }

    /// Whether requests wait to be sent while no caller is sending.
    pub fn has_unsent(&self) -> bool {
        !self.sending && self.loss.is_none() && !(self.piece.is_empty() && self.outbox.is_empty())
    }

    /// Stores a received frame, and returns the waker of the caller that waits for it.
    pub fn accept<'f>(&mut self, arrived: impl Into<Arrived<'f>>) -> Result<Option<Waker>, Loss> {
        let arrived = arrived.into();
        let header = arrived.frame().header;
        let number = header.request;
        if header.kind == GOODBYE {
            self.has_clean_end = header.stream == CLEAN_GOODBYE;
            return Err(goodbye(arrived.frame()));
        }
        if number == NO_CALLER {
            return Ok(None);
        }
        let index = (number & ((1 << SLOT_BITS) - 1)) as usize;
        let slot = self.slots.get_mut(index);
        let known = slot.filter(|slot| slot.generation == number >> SLOT_BITS);
        let Some(slot) = known.filter(|slot| slot.phase != Phase::Free) else {
            return Err(Loss::Protocol("a reply to an unknown request"));
        };
        let answers = header.kind == slot.kind as u8 | REPLY;
        match slot.phase {
            Phase::Waiting if answers => {
                slot.is_put_off = header.code == GOING_DOWN.code as u16
                    && arrived.frame().body == GOING_DOWN.sentence.as_bytes();
                arrived.keep(&mut slot.reply);
                if slot.is_put_off {
                    return Ok(None);
                }
                slot.phase = Phase::Answered;
                Ok(slot.wake(&mut self.woken))
            }
            // Deliveries may arrive before the subscriber has read the reply.
            Phase::Answered | Phase::Pushed if slot.kind == Kind::Subscribe => {
                let mut frame = Vec::new();
                arrived.keep(&mut frame);
                slot.pushed.push_back(Pushed { frame, since: None });
                Ok(slot.wake(&mut self.woken))
            }
            Phase::Abandoned if answers => {
                self.handle_abandoned(index, arrived.frame())?;
                Ok(None)
            }
            Phase::Leaving => {
                if header.kind == Kind::Unsubscribe as u8 | REPLY {
                    self.set_free(index);
                }
                Ok(None)
            }
            _ => Err(Loss::Protocol("a reply does not fit its request")),
        }
    }

    /// Handles the reply to an abandoned request: returns its messages, or ends its subscription.
    fn handle_abandoned(&mut self, index: usize, frame: Frame<'_>) -> Result<(), Loss> {
        let queue = self.slots[index].queue;
        match Reply::decode(frame).map_err(Loss::of)? {
            Reply::Delivery(delivery) if delivery.lease != LeaseId::NONE => {
                self.give_back((queue, delivery.lease), delivery.count(), AT_ONCE_MS);
            }
            Reply::Subscribed { subscription } => {
                self.unsubscribe(index, subscription);
                return Ok(());
            }
            _ => {}
        }
        self.set_free(index);
        Ok(())
    }

    /// Queues a request that returns all messages of a lease after a delay; 0 for the queue's
    /// back-off. Its reply is ignored.
    pub fn give_back(&mut self, lease: (QueueId, LeaseId), count: u32, delay_ms: u32) {
        let (all, before) = ([Range { first: 0, count }], self.outbox.len());
        self.outbox.nack_after(lease, &all, delay_ms, NO_CALLER);
        self.queued += (self.outbox.len() - before) as u64;
    }

    /// The request has the number of the subscription, so its reply follows the last delivery and
    /// frees the slot.
    fn unsubscribe(&mut self, index: usize, subscription: SubscriptionId) {
        let slot = &mut self.slots[index];
        slot.phase = Phase::Leaving;
        slot.pushed.clear();
        let (queue, number) = (slot.queue, slot.generation << SLOT_BITS | index as u32);
        let before = self.outbox.len();
        self.outbox.request(&Request::Unsubscribe { queue, subscription }, number);
        self.queued += (self.outbox.len() - before) as u64;
    }

    fn index(&self, ticket: Ticket) -> usize {
        let index = (ticket.0 & ((1 << SLOT_BITS) - 1)) as usize;
        debug_assert_eq!(self.slots[index].generation, ticket.0 >> SLOT_BITS);
        index
    }

    /// Whether a reply or a delivery has arrived, or the connection has ended. If not, `waker` is
    /// called when that happens.
    pub fn is_over(&mut self, ticket: Ticket, waker: &Waker) -> bool {
        let index = self.index(ticket);
        let slot = &mut self.slots[index];
        let waits = match slot.phase {
            Phase::Pushed => slot.pushed.is_empty(),
            phase => phase == Phase::Waiting,
        };
        if !waits || self.loss.is_some() {
            return true;
        }
        if !slot.waker.as_ref().is_some_and(|known| known.will_wake(waker)) {
            slot.waker = Some(waker.clone());
        }
        false
    }

    /// The reply to a request, header and body; `None` if it has not arrived. The buffer should be
    /// given back with [`Mux::recycle`]. A subscription keeps its slot.
    pub fn finish(&mut self, ticket: Ticket) -> Result<Option<Vec<u8>>, Error> {
        let index = self.index(ticket);
        let slot = &mut self.slots[index];
        if slot.phase == Phase::Waiting {
            let Some(loss) = &self.loss else { return Ok(None) };
            // A request that is being sent right now may have arrived.
            let under_way = self.queued - self.outbox.len() as u64;
            let is_sent = slot.end <= if self.sending { under_way } else { self.sent };
            let error = loss.error(is_sent && !slot.is_put_off && !self.has_clean_end);
            self.set_free(index);
            return Err(error);
        }
        let reply = std::mem::take(&mut slot.reply);
        let refused = reply[6..8] != [0, 0];
        if slot.kind == Kind::Subscribe && !refused {
            slot.phase = Phase::Pushed;
        } else {
            self.set_free(index);
        }
        Ok(Some(reply))
    }

    /// Lets the refusal of a stopping server be the reply, since the caller waits no longer for the
    /// next connection. Returns false if there is no such refusal.
    pub fn accept_refusal(&mut self, ticket: Ticket) -> bool {
        let index = self.index(ticket);
        let slot = &mut self.slots[index];
        if slot.is_put_off {
            slot.phase = Phase::Answered;
        }
        slot.is_put_off
    }

    /// Whether the server has ended the connection on purpose, and has left no outcome unknown.
    pub fn has_clean_end(&self) -> bool {
        self.has_clean_end
    }

    /// Keeps the buffer of a reply for the next one.
    pub fn recycle(&mut self, reply: Vec<u8>) {
        if reply.capacity() <= KEPT_BYTES_MAX
            && let Some(index) = self.free.last()
        {
            self.slots[*index as usize].reply = reply;
        }
    }

    /// Ignores the reply to a request from now on, and ends its wait in the server.
    pub fn abandon(&mut self, ticket: Ticket) {
        let index = self.index(ticket);
        let slot = &mut self.slots[index];
        slot.waker = None;
        if self.loss.is_some() || slot.is_put_off {
            return self.set_free(index);
        }
        if slot.phase == Phase::Waiting {
            slot.phase = Phase::Abandoned;
            if matches!(slot.kind, Kind::Take | Kind::Put | Kind::Control | Kind::Workflow) {
                let before = self.outbox.len();
                self.outbox.withdraw(ticket.0, NO_CALLER);
                self.queued += (self.outbox.len() - before) as u64;
            }
            return;
        }
        // The reply has arrived already: handles it as one that arrives after the request was
        // abandoned.
        slot.phase = Phase::Abandoned;
        let reply = std::mem::take(&mut slot.reply);
        if let Some(frame) = frame_of(&reply)
            && self.handle_abandoned(index, frame).is_err()
        {
            self.set_free(index);
        }
    }

    /// The oldest delivery of a subscription.
    pub fn next_pushed(&mut self, ticket: Ticket) -> Result<Option<Pushed>, Error> {
        let index = self.index(ticket);
        if let Some(delivery) = self.slots[index].pushed.pop_front() {
            return Ok(Some(delivery));
        }
        self.loss.as_ref().map_or(Ok(None), |loss| Err(loss.error(true)))
    }

    /// Ends a subscription. With an id this sends an unsubscribe request; without one the server
    /// has ended it.
    pub fn end_subscription(&mut self, ticket: Ticket, subscription: Option<SubscriptionId>) {
        let index = self.index(ticket);
        match subscription.filter(|_| self.loss.is_none()) {
            Some(subscription) => self.unsubscribe(index, subscription),
            None => self.set_free(index),
        }
    }

    /// Notes the end of the connection. Returns the wakers of all callers.
    pub fn fail(&mut self, loss: Loss) -> Vec<Waker> {
        if self.loss.is_none() {
            self.loss = Some(loss);
        }
        self.slots.iter_mut().filter_map(|slot| slot.waker.take()).collect()
    }

    /// Whether the connection accepts requests.
    pub fn is_usable(&self) -> bool {
        self.loss.is_none()
    }

    /// The number of threads that were woken and have not called [`Mux::leave`] yet.
    pub fn woken(&self) -> usize {
        self.woken
    }

    /// Notes that a thread has stopped waiting. Returns whether it was the last of the woken
    /// threads, which has to wake the next reader.
    pub fn leave(&mut self, ticket: Ticket) -> bool {
        let index = self.index(ticket);
        let slot = &mut self.slots[index];
        slot.waker = None;
        self.woken -= usize::from(std::mem::take(&mut slot.is_woken));
        self.woken == 0
    }

    /// The waker of a waiting thread, which becomes the next reader.
    pub fn next_reader(&self) -> Option<Waker> {
        self.slots.iter().find_map(|slot| slot.waker.clone())
    }
}

#[cfg(test)]
mod tests;
