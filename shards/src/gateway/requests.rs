//! The requests of one session that have no reply yet.

use super::Shared;
use super::session::State;
use crate::origin::{Identity, UserId};
use crate::users::Visit;
use bytes::Bytes;
use ringway_protocol::frame::{self, Frame, HEADER_BYTES, Header, REPLY};
use ringway_protocol::reply::delivery_prefix;
use ringway_protocol::{Code, Kind, LeaseId, QueueId, Rejection, Reply};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// The refusal of requests whose connection has ended.
pub(super) const ENDED: Rejection = Rejection::new(Code::Draining, "the connection has ended");
/// The refusal of takes and waits whose connection is about to end.
pub(crate) const PARTING: Rejection =
    Rejection::new(Code::Draining, "the server ends this connection: ask again on a new one");

/// Returns the reply to a take that has found no message.
fn empty_delivery(request: u32) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::write(&mut bytes, Header::reply(Kind::Take, Code::Ok, 0, request), |out| {
        delivery_prefix(out, LeaseId::NONE, 0, (0, 0), std::iter::empty());
    });
    bytes
}

/// Returns a reply that never reaches a socket, so it can have any code, whatever its request is.
fn refusal_of(stream: u32, request: u32, why: Rejection) -> Vec<u8> {
    let (mut bytes, header) = (Vec::new(), Header::reply(Kind::Take, why.code, stream, request));
    frame::write(&mut bytes, header, |out| out.extend_from_slice(why.sentence.as_bytes()));
    bytes
}

/// The state of one request. The queue is that of a take, whose reply may contain a lease; for
/// other requests it is 0.
#[derive(Debug)]
enum Slot {
    /// Free for the next request.
    Free,
    /// The reply has not arrived, and the future waits for it.
    Waiting(QueueId, Option<Waker>),
    /// The reply has arrived, and the future has not taken it yet.
    Replied(QueueId, Vec<u8>),
    /// The reply has not arrived, and the future gets this refusal in its place.
    Refused(QueueId, Rejection),
    /// The reply has not arrived, and the future no longer waits for it.
    Abandoned(QueueId),
}

/// The low bits of a request's number are the index of its slot. The others change when a request
/// is abandoned, so that a cancellation which arrives late misses the next request of that slot.
const INDEX_BITS: u32 = 20;

fn index(number: u32) -> usize {
    (number % (1 << INDEX_BITS)) as usize
}

/// The requests of one session.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    slots: Vec<Slot>,
    /// For each slot the user, and the request of the gateway if there is an audit log.
    askers: Vec<(UserId, Option<Rc<Visit>>)>,
    free: Vec<u32>,
    /// The numbers of abandoned requests that the shard has to cancel.
    pub cancelled: Vec<u32>,
    /// Whether the connection ends after the requests that are under way. It gets no more messages.
    pub is_parting: bool,
    /// Whether it ends with the layout of a cluster. Its waiting takes are answered empty then.
    pub ends_with_layout: bool,
    /// Frames that the shard has not handled yet.
    pub asked: Frames,
    /// Bytes of replies that were dropped since the shard last handled this session.
    pub released: usize,
    /// Bytes of the replies that their futures have not got yet.
    pub replied_bytes: usize,
    /// Bytes of refusals that were made here, and do not count as owed to the connection yet.
    pub unowed: usize,
    /// Why all requests are refused, once the session has ended.
    ended: Option<Rejection>,
    /// Wakes the future that waits for this end.
    pub ending: Option<Waker>,
}

impl Requests {
    /// Appends a frame and returns the number of its request. If `write` fails, nothing is
    /// appended. `stream` names the user of the request. With a refusal, the shard never sees it.
    pub fn ask<E>(
        &mut self,
        (queue, stream, visit): (QueueId, u32, Option<Rc<Visit>>),
        refusal: Option<Rejection>,
        write: impl FnOnce(&mut Vec<u8>, u32) -> Result<(), E>,
        lent: impl IntoIterator<Item = Bytes>,
    ) -> Result<u32, E> {
        let number = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot::Free);
            self.askers.push((UserId::UNKNOWN, None));
            (self.slots.len() - 1) as u32
        });
        if let Some(why) = refusal.or((self.is_parting && queue.0 != 0).then_some(PARTING)) {
            let frame = refusal_of(stream, number, why);
            self.unowed += frame.len();
            self.replied_bytes += frame.len();
            self.slots[index(number)] = Slot::Replied(QueueId(0), frame);
            return Ok(number);
        }
        self.askers[index(number)] = (Identity::of_stream(stream).user, visit);
        let written = &mut self.asked.written;
        let before = written.len();
        if let Err(why) = write(written, number) {
            written.truncate(before);
            self.free.push(number);
            return Err(why);
        }
        let frame = &mut written[before..];
        let header = Header::decode(frame.first_chunk().expect("a frame was written"));
        frame[..HEADER_BYTES].copy_from_slice(&Header { stream, ..header }.encode());
        let end = written.len();
        self.asked.lent.extend(lent.into_iter().map(|bytes| (end, bytes)));
        self.slots[index(number)] = Slot::Waiting(queue, None);
        Ok(number)
    }

    /// Stores a reply for its future, and returns the number of stored bytes. If the future no
    /// longer waits, the messages in the reply return to their queue.
    pub fn reply(&mut self, header: Header, frame: &[u8], shared: &Shared) -> usize {
        if header.kind == Kind::Goodbye as u8 | REPLY {
            let code = Code::from_number(header.code).unwrap_or(Code::Draining);
            self.end(Rejection::new(code, "the server ends this connection"));
            return 0;
        }
        let Some(slot) = self.slots.get_mut(index(header.request)) else { return 0 };
        match std::mem::replace(slot, Slot::Free) {
            Slot::Refused(queue, why) => {
                discard(queue, frame, shared);
                let refusal = refusal_of(header.stream, header.request, why);
                let length = refusal.len();
                *slot = Slot::Replied(QueueId(0), refusal);
                self.replied_bytes += length;
                length
            }
            Slot::Waiting(queue, waker) => {
                *slot = Slot::Replied(queue, frame.to_vec());
                self.replied_bytes += frame.len();
                waker.into_iter().for_each(Waker::wake);
                frame.len()
            }
            Slot::Abandoned(queue) => {
                self.forget(header.request);
                discard(queue, frame, shared);
                0
            }
            // The connection has ended, and the request was answered then.
            other => {
                *slot = other;
                0
            }
        }
    }

    /// Frees the slot of an abandoned request after its reply.
    fn forget(&mut self, number: u32) {
        self.slots[index(number)] = Slot::Free;
        self.free.push(number.wrapping_add(1 << INDEX_BITS));
        self.cancelled.retain(|it| *it != number);
    }

    /// Ends all requests with this refusal, and refuses later ones.
    pub fn end(&mut self, why: Rejection) {
        if self.ended.is_some() {
            return;
        }
        self.ended = Some(why);
        self.asked.clear();
        for slot in &mut self.slots {
            if let Slot::Waiting(_, waker) = slot {
                waker.take().into_iter().for_each(Waker::wake);
            }
        }
        self.ending.take().into_iter().for_each(Waker::wake);
    }

    /// Refuses the unanswered requests of the users for which `why` has a reason.
    pub fn refuse(&mut self, why: impl Fn(UserId, QueueId) -> Option<Rejection>) {
        for (slot, (user, _)) in self.slots.iter_mut().zip(&self.askers) {
            if let Slot::Waiting(queue, waker) = slot
                && let Some(why) = why(*user, *queue)
            {
                waker.take().into_iter().for_each(Waker::wake);
                *slot = Slot::Refused(*queue, why);
            }
        }
    }

    pub fn visit_of(&self, number: u32) -> Option<Rc<Visit>> {
        self.askers.get(index(number))?.1.clone()
    }

    pub fn have_ended(&self) -> bool {
        self.ended.is_some()
    }

    /// Returns the reply and the queue of its take, once the reply has arrived.
    fn poll(
        &mut self,
        number: u32,
        context: &Context<'_>,
    ) -> Poll<Result<(QueueId, Vec<u8>), Rejection>> {
        let slot = &mut self.slots[index(number)];
        match std::mem::replace(slot, Slot::Free) {
            Slot::Replied(queue, frame) => {
                self.free.push(number);
                self.replied_bytes -= frame.len();
                Poll::Ready(Ok((queue, frame)))
            }
            Slot::Refused(queue, why) => {
                *slot = Slot::Abandoned(queue);
                self.cancelled.push(number);
                Poll::Ready(self.unanswered(number, queue, why))
            }
            Slot::Waiting(queue, _) => {
                if let Some(why) = self.ended {
                    *slot = Slot::Abandoned(queue);
                    return Poll::Ready(self.unanswered(number, queue, why));
                }
                *slot = Slot::Waiting(queue, Some(context.waker().clone()));
                Poll::Pending
            }
            Slot::Free | Slot::Abandoned(_) => unreachable!("only its future ends a request"),
        }
    }

    /// Returns the outcome of a request that ends without its reply.
    fn unanswered(
        &mut self,
        number: u32,
        queue: QueueId,
        why: Rejection,
    ) -> Result<(QueueId, Vec<u8>), Rejection> {
        if !self.ends_with_layout || queue.0 == 0 || why.code != Code::Draining {
            return Err(why);
        }
        let frame = empty_delivery(number);
        self.unowed += frame.len();
        Ok((QueueId(0), frame))
    }

    /// Notes that the future no longer waits. If the reply contains a lease, its messages return to
    /// their queue, now or when the reply arrives.
    fn abandon(&mut self, number: u32, shared: &Shared) {
        let slot = &mut self.slots[index(number)];
        match std::mem::replace(slot, Slot::Free) {
            Slot::Waiting(queue, _) | Slot::Refused(queue, _) => {
                *slot = Slot::Abandoned(queue);
                self.cancelled.push(number);
            }
            Slot::Replied(queue, frame) => {
                self.free.push(number);
                self.released += frame.len();
                self.replied_bytes -= frame.len();
                discard(queue, &frame, shared);
            }
            Slot::Free | Slot::Abandoned(_) => unreachable!("only its future ends a request"),
        }
    }
}

/// Frames that the shard has not seen yet.
#[derive(Debug, Default)]
pub(crate) struct Frames {
    /// All bytes except the lent ones.
    pub written: Vec<u8>,
    /// Bytes that are not copied, each with the number of written bytes before it.
    pub lent: Vec<(usize, Bytes)>,
}

impl Frames {
    pub fn is_empty(&self) -> bool {
        self.written.is_empty()
    }

    pub fn clear(&mut self) {
        self.written.clear();
        self.lent.clear();
    }

    /// Returns all bytes in order, in slices that are not empty.
    pub fn slices(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(0).chain(self.lent.iter().map(|(at, _)| *at));
        let ends = self.lent.iter().map(|(at, lent)| (*at, &lent[..]));
        let ends = ends.chain([(self.written.len(), &[][..])]);
        let pairs = starts.zip(ends).flat_map(|(from, (to, lent))| [&self.written[from..to], lent]);
        pairs.filter(|slice| !slice.is_empty())
    }
}

/// Undoes what only this reply names, because no future will read it: a lease, or an upload.
fn discard(queue: QueueId, frame: &[u8], shared: &Shared) {
    shared.give_back(lease_of(queue, frame));
    if let Some((header, body)) = frame.split_first_chunk()
        && let header = Header::decode(header)
        && header.kind == Kind::Upload as u8 | REPLY
        && let Ok(Reply::Uploaded { blob, .. }) = Reply::decode(Frame { header, body })
    {
        shared.given_up_blobs.borrow_mut().push(blob);
        shared.executor.run_again();
    }
}

/// Returns the lease in the reply to a take, if there is one.
fn lease_of(queue: QueueId, frame: &[u8]) -> Option<(QueueId, LeaseId)> {
    let (header, body) = frame.split_first_chunk::<HEADER_BYTES>()?;
    let header = Header::decode(header);
    let lease = u64::from_le_bytes(*body.first_chunk()?);
    let delivers = header.kind == Kind::Take as u8 | REPLY && header.code == 0;
    (delivers && queue.0 != 0 && lease != 0).then_some((queue, LeaseId(lease)))
}

/// A request that waits for its reply. If this is dropped first, messages in the reply return to
/// their queue, and an upload is given up.
#[derive(Debug)]
pub struct PendingReply {
    session: Rc<State>,
    /// `None` once the reply was taken.
    number: Option<u32>,
}

impl PendingReply {
    pub(super) fn new(session: Rc<State>, number: u32) -> Self {
        Self { session, number: Some(number) }
    }
}

impl Future for PendingReply {
    type Output = Result<OwnedReply, Rejection>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let number = self.number.expect("an answered request is not polled again");
        let polled = self.session.requests.borrow_mut().poll(number, context);
        polled.map(|replied| {
            self.number = None;
            replied.map(|(queue, frame)| OwnedReply { session: self.session.clone(), queue, frame })
        })
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            self.session.requests.borrow_mut().abandon(number, &self.session.shared);
            self.session.call();
        }
    }
}

/// The reply to a request. Until this is dropped, its bytes count as owed to the connection, so
/// that a peer that does not read cannot make requests for ever. The messages of a take return to
/// their queue when this is dropped, unless they were [handed on](OwnedReply::hand_on).
#[derive(Debug)]
pub struct OwnedReply {
    session: Rc<State>,
    /// The queue of a take whose messages were not handed on; otherwise 0.
    queue: QueueId,
    frame: Vec<u8>,
}

impl OwnedReply {
    /// Decodes the reply.
    ///
    /// # Errors
    /// When the request was refused.
    pub fn reply(&self) -> Result<Reply<'_>, Refusal<'_>> {
        let (header, body) = self.frame.split_first_chunk::<HEADER_BYTES>().expect("a frame");
        match Reply::decode(Frame { header: Header::decode(header), body }) {
            Ok(Reply::Refused { code, sentence }) => Err(Refusal { code, sentence }),
            Ok(reply) => Ok(reply),
            Err(why) => unreachable!("the shard writes what it can read: {why}"),
        }
    }

    /// Returns the last `count` bytes of the reply, which no longer count as owed to the
    /// connection.
    pub fn into_last(mut self, count: usize) -> Bytes {
        let frame = Bytes::from(std::mem::take(&mut self.frame));
        self.session.requests.borrow_mut().released += frame.len();
        frame.slice(frame.len() - count..)
    }

    /// Notes that the messages are on their way to the client, so that their lease stays.
    pub fn hand_on(&mut self) {
        self.queue = QueueId(0);
    }

    /// Like [`OwnedReply::hand_on`], for the whole of a response. The messages still return if the
    /// client turns out to have closed the connection before it.
    pub fn hand_on_as_response(&mut self) {
        self.session.last_delivery.set(lease_of(self.queue, &self.frame));
        self.hand_on();
    }
}

impl Drop for OwnedReply {
    fn drop(&mut self) {
        self.session.requests.borrow_mut().released += self.frame.len();
        self.session.shared.give_back(lease_of(self.queue, &self.frame));
        self.session.call();
    }
}

/// Why a request was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Refusal<'a> {
    /// The stable code.
    pub code: Code,
    /// What was wrong, for people.
    pub sentence: &'a str,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_lent_stands_where_it_was_lent() {
        let mut frames = Frames { written: b"abcd".to_vec(), lent: Vec::new() };
        assert_eq!(frames.slices().collect::<Vec<_>>(), [b"abcd"]);
        frames.lent = [(1, "1"), (1, "2"), (4, "3")].map(|(at, b)| (at, b.into())).into();
        assert_eq!(frames.slices().collect::<Vec<_>>().concat(), b"a12bcd3");
        frames.clear();
        assert!(frames.is_empty() && frames.slices().next().is_none());
    }
}
