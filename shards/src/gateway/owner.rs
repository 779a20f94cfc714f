//! The connection's side of a session: received bytes, bytes to send, and replies.

use std::cell::RefMut;
use std::rc::Rc;
use std::task::Waker;

use ringway_protocol::frame::{HEADER_BYTES, Header};
use ringway_protocol::{Code, Rejection, copy};

use super::requests::{ENDED, Frames, PARTING, Requests};
use super::session::{Session, State};
use crate::limits::SMALL_REQUEST_BYTES;
use crate::origin::UserId;
use crate::users::Visit;
use crate::world::Outgoing;

/// Bytes that can follow the last response: the closing notice of TLS. Any response has more.
const FAREWELL_BYTES_MAX: usize = 64;

/// A session as its connection uses it. Dropping this ends the session.
#[derive(Debug)]
pub struct SessionOwner(Rc<State>);

impl SessionOwner {
    pub(super) fn new(session: &Session) -> Self {
        Self(session.state.clone())
    }

    /// Makes the shard handle this session in this turn.
    pub(crate) fn call(&self) {
        self.0.call();
    }

    /// Returns the requests of the future, which the shard handles now.
    pub(crate) fn requests(&self) -> RefMut<'_, Requests> {
        self.0.called.set(false);
        self.0.requests.borrow_mut()
    }

    /// Takes back the memory of handled requests, so that the next requests can use it.
    pub(crate) fn reuse(&self, memory: Frames) {
        let mut requests = self.0.requests.borrow_mut();
        if requests.asked.is_empty() {
            requests.asked = memory;
        }
    }

    /// Lets the future read bytes where they are while `run` runs it, if it waits for bytes.
    /// Returns the rest.
    pub(crate) fn lend<'b>(&self, mut received: &'b [u8], run: impl FnOnce()) -> &'b [u8] {
        let Some(reader) = self.0.bytes.borrow_mut().reader.take() else { return received };
        reader.wake();
        self.0.last_delivery.take();
        self.0.lent.lend(&mut received, run);
        received
    }

    pub(crate) fn receive(&self, received: &[u8]) {
        let mut bytes = self.0.bytes.borrow_mut();
        if bytes.finished || received.is_empty() {
            return;
        }
        self.0.last_delivery.take();
        if bytes.read > 0 {
            let read = std::mem::take(&mut bytes.read);
            bytes.received.drain(..read);
        }
        copy::append(&mut bytes.received, received);
        bytes.reader.take().into_iter().for_each(Waker::wake);
    }

    /// Forgets the users for which `farewell` has a reason, and ends their takes with it, or
    /// all their requests if they may not return. The connection stays, since a proxy may send the
    /// requests of others on it.
    pub(crate) fn dismiss(&self, farewell: impl Fn(UserId) -> Option<Rejection>) {
        self.0.logins.borrow_mut().retain(|login| farewell(login.user).is_none());
        self.0.requests.borrow_mut().refuse(|user, queue| {
            farewell(user).filter(|why| queue.0 != 0 || why.code == Code::Unauthorized)
        });
    }

    /// Returns the user that has last logged in, and the name of the client's program.
    pub(crate) fn last_visitor(&self) -> (Option<UserId>, String) {
        let agent = self.0.agent.get().map(ToString::to_string).unwrap_or_default();
        (self.0.logins.borrow().last().map(|login| login.user), agent)
    }

    /// Returns the request of the gateway to which a request to the shard belongs.
    pub(crate) fn visit_of(&self, number: u32) -> Option<Rc<Visit>> {
        self.0.requests.borrow().visit_of(number)
    }

    /// Returns true if the peer is a proxy that the gateway knows.
    pub(crate) fn is_of_proxy(&self) -> bool {
        self.0.visitor.is_proxy
    }

    /// Lets the future end the connection after the requests that are under way. Returns false if
    /// it knows that already.
    pub(crate) fn part(&self, with_layout: bool) -> bool {
        let mut requests = self.0.requests.borrow_mut();
        requests.ends_with_layout |= with_layout;
        requests.ending.take().into_iter().for_each(Waker::wake);
        self.0.call();
        !std::mem::replace(&mut requests.is_parting, true)
    }

    pub(crate) fn is_parting(&self) -> bool {
        self.0.requests.borrow().is_parting
    }

    /// Refuses the requests whose waits the shards have dropped. No other may be unanswered.
    pub(crate) fn refuse_dropped(&self) {
        self.0.requests.borrow_mut().refuse(|_, _| Some(PARTING));
    }

    /// Ends the takes that have no reply, because none will come.
    pub(crate) fn end_takes(&self) {
        self.0.requests.borrow_mut().refuse(|_, queue| (queue.0 != 0).then_some(PARTING));
    }

    /// Returns true if the last response has messages, and the peer has ended without confirming
    /// it. `unconfirmed` is asked for the bytes that the kernel has.
    pub(crate) fn doubts_delivery(&self, unconfirmed: impl FnOnce() -> usize) -> bool {
        let bytes = self.0.bytes.borrow();
        self.0.last_delivery.get().is_some()
            && bytes.ended
            && bytes.written.len() + bytes.sending + unconfirmed() > FAREWELL_BYTES_MAX
    }

    /// Forgets the messages of the last response, and gives them back if they are lost.
    pub(crate) fn settle_delivery(&self, is_lost: bool) {
        self.0.shared.give_back(self.0.last_delivery.take().filter(|_| is_lost));
    }

    /// Returns true if so many bytes are unread that the shard must not receive more.
    pub(crate) fn is_full(&self) -> bool {
        self.0.bytes.borrow().is_full()
    }

    /// Returns the memory of the bytes that the future has not read yet.
    pub(crate) fn unread_bytes(&self) -> usize {
        let bytes = self.0.bytes.borrow();
        if bytes.received.len() - bytes.read > SMALL_REQUEST_BYTES {
            bytes.received.capacity()
        } else {
            0
        }
    }

    /// Returns the bytes of the responses that wait for the peer, and are not being sent yet.
    #[inline]
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.0.unsent.get() + self.0.bytes.borrow().written.len()
    }

    /// Returns the bytes of the replies from which the future has yet to make responses.
    #[inline]
    pub(crate) fn replied_bytes(&self) -> usize {
        self.0.requests.borrow().replied_bytes
    }

    /// Drops the unread bytes, for a connection that is closed.
    pub(crate) fn drop_unread(&self) {
        let mut bytes = self.0.bytes.borrow_mut();
        (bytes.read, bytes.received) = (0, Vec::new());
    }

    /// Tells the future that no more bytes will arrive.
    pub(crate) fn end(&self) {
        let mut bytes = self.0.bytes.borrow_mut();
        bytes.ended = true;
        bytes.reader.take().into_iter().for_each(Waker::wake);
    }

    /// Returns true if there are bytes to send.
    pub(crate) fn has_written(&self) -> bool {
        !self.0.bytes.borrow().written.is_empty()
    }

    /// Returns true if the future will write no more bytes.
    pub(crate) fn has_finished(&self) -> bool {
        self.0.bytes.borrow().finished
    }

    /// Takes the bytes to send next. Later bytes are written into memory from `spare`.
    pub(crate) fn take_written(&self, spare: &mut Vec<Outgoing>) -> Option<Outgoing> {
        let mut bytes = self.0.bytes.borrow_mut();
        if bytes.written.is_empty() {
            return None;
        }
        bytes.writer.take().into_iter().for_each(Waker::wake);
        let next = spare.pop().unwrap_or_default().bytes;
        let written = std::mem::replace(&mut bytes.written, next);
        bytes.sending = written.len();
        Some(Outgoing { bytes: written, ..Outgoing::default() })
    }

    /// Notes that a send has completed, and that `left` bytes of it are still to be sent.
    pub(crate) fn note_sent(&self, left: usize) {
        self.0.bytes.borrow_mut().sending = left;
    }

    /// Returns true if the future waits for [`SessionOwner::tell_unconfirmed`].
    pub(crate) fn wants_progress(&self) -> bool {
        !self.0.bytes.borrow().lookers.is_empty()
    }

    /// Tells the future how many bytes the kernel has taken that the peer's host has not confirmed.
    /// This computes the progress at once, because the kernel may take more bytes before the future
    /// runs.
    pub(crate) fn tell_unconfirmed(&self, unconfirmed: usize) {
        let mut bytes = self.0.bytes.borrow_mut();
        let on_the_way = bytes.written.len() + bytes.sending + unconfirmed;
        bytes.confirmed = bytes.written_ever.saturating_sub(on_the_way as u64);
        bytes.looks += 1;
        bytes.lookers.drain(..).for_each(Waker::wake);
    }

    /// Passes replies to the future. Returns how many bytes are stored for it.
    pub(crate) fn reply(&self, outgoing: &Outgoing) -> usize {
        let whole: Vec<u8>;
        let mut rest = &outgoing.bytes[..];
        if !outgoing.pins.is_empty() {
            whole = outgoing.slices().flatten().copied().collect();
            rest = &whole;
        }
        let mut requests = self.0.requests.borrow_mut();
        let mut kept = 0;
        while let Some(header) = rest.first_chunk::<HEADER_BYTES>() {
            let header = Header::decode(header);
            let (frame, after) = rest.split_at(HEADER_BYTES + header.length as usize);
            kept += requests.reply(header, frame, &self.0.shared);
            rest = after;
        }
        kept
    }

    /// Ends all requests of the session with this refusal.
    pub(crate) fn end_requests(&self, why: Rejection) {
        self.0.requests.borrow_mut().end(why);
    }
}

impl Drop for SessionOwner {
    fn drop(&mut self) {
        let mut bytes = self.0.bytes.borrow_mut();
        bytes.cut = true;
        let lookers = std::mem::take(&mut bytes.lookers);
        let wakers = [bytes.reader.take(), bytes.writer.take()];
        drop(bytes);
        self.end_requests(ENDED);
        wakers.into_iter().flatten().chain(lookers).for_each(Waker::wake);
    }
}
