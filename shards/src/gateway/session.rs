//! One connection of a gateway, as its future uses it.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::future::poll_fn;
use std::io::{Error, ErrorKind};
use std::net::IpAddr;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use ringway_protocol::{BlobId, LeaseId, Permission, QueueId, Rejection, Request, copy};
use ringway_requests::attention::{Cause, Entry};

use super::Shared;
use super::requests::{ENDED, PendingReply, Requests};
use crate::executor::Handle;
use crate::limits::{
    LOGINS_MAX, SESSION_READ_BESIDE_BYTES, SESSION_READ_BYTES_MAX, SESSION_WRITTEN_BYTES_MAX,
};
use crate::origin::{Identity, RECEIVER, UserId};
use crate::stats::ShardStats;
use crate::users::{CHANGED, Credentials, Seat, Visit, is_same};
use crate::world::{Lend, Loan};

/// Bytes of the largest buffer that a session keeps while it waits for its peer.
const KEPT_BYTES_MAX: usize = 16 << 10;

/// Whose connection it is, as far as that is known before its first request.
#[derive(Debug, Default)]
pub(crate) struct Visitor {
    pub address: Option<IpAddr>,
    /// The names in the client's certificate.
    pub names: Vec<String>,
    pub is_encrypted: bool,
    /// Why the host to which the client has connected is not ready, if that is another one.
    pub unready: Option<Rejection>,
    /// Whether the client has connected to another host of the cluster.
    pub is_remote: bool,
    /// Whether the peer is a proxy that the gateway knows.
    pub is_proxy: bool,
}

/// A user whose requests the connection has carried.
#[derive(Debug)]
pub(super) struct Login {
    token: Vec<u8>,
    address: Option<IpAddr>,
    pub user: UserId,
    /// Counts the connection for the user.
    _seat: Option<Seat>,
}

/// The state that a connection shares with its future.
#[derive(Debug)]
pub(super) struct State {
    peer: u64,
    pub shared: Rc<Shared>,
    turned_away: Option<Rejection>,
    pub visitor: Visitor,
    pub logins: RefCell<Vec<Login>>,
    /// True if the shard was called and has not handled this session since.
    pub called: Cell<bool>,
    pub bytes: RefCell<Bytes>,
    /// Received bytes that are still in the shard's buffer. No earlier ones are unread then.
    pub lent: Loan<Unread>,
    pub requests: RefCell<Requests>,
    /// The lease in the last response, until the peer sends more.
    pub last_delivery: Cell<Option<(QueueId, LeaseId)>>,
    /// The bytes of the responses that are not written yet.
    pub unsent: Cell<usize>,
    /// The number of receives of SQS so far.
    receives: Cell<u16>,
    pub agent: std::cell::OnceCell<Box<str>>,
}

/// The rest of a receive buffer.
pub(super) struct Unread;

impl Lend for Unread {
    type Lent<'a> = &'a [u8];
}

#[derive(Debug, Default)]
pub(super) struct Bytes {
    /// Received bytes. The first `read` of them were read already.
    pub received: Vec<u8>,
    pub read: usize,
    /// True if no more bytes will arrive.
    pub ended: bool,
    pub reader: Option<Waker>,
    /// Bytes to send.
    pub written: Vec<u8>,
    /// True if the future will write no more bytes.
    pub finished: bool,
    pub writer: Option<Waker>,
    /// True if the connection has ended.
    pub cut: bool,
    /// Bytes that were written since the connection began.
    pub written_ever: u64,
    /// Bytes of the send in flight.
    pub sending: usize,
    /// Bytes that the peer's host had confirmed when the shard last checked.
    pub confirmed: u64,
    /// How often the shard has checked the progress.
    pub looks: u64,
    /// Wakes futures that wait for the next check.
    pub lookers: Vec<Waker>,
}

/// How many bytes of a connection were written, and how many have arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    /// Bytes that were written since the connection began.
    pub written: u64,
    /// How many of these bytes have reached the peer's host. Its program may not have read them.
    pub confirmed: u64,
}

impl State {
    /// Makes the shard handle this session in this turn.
    pub fn call(&self) {
        if !self.called.replace(true) {
            self.shared.calling.borrow_mut().push(self.peer);
            self.shared.executor.run_again();
        }
    }
}

/// One connection of a gateway. Clones refer to the same connection.
#[derive(Clone, Debug)]
pub struct Session {
    pub(super) state: Rc<State>,
    /// The user of the requests that are made through this clone.
    user: UserId,
    /// The other bits of their stream: see [`RECEIVER`].
    mark: u32,
    /// Only with an audit log or behind a proxy, since each request has a clone.
    extra: Option<Rc<Extra>>,
}

#[derive(Debug)]
struct Extra {
    visit: Rc<Visit>,
    /// On a proxy's connection, a request counts as a connection of its user while it lasts.
    _seat: Option<Seat>,
}

impl Session {
    pub(super) fn new(
        peer: u64,
        shared: Rc<Shared>,
        (turned_away, visitor): (Option<Rejection>, Visitor),
    ) -> Self {
        let user = if shared.gate.is_open() { UserId::CLIENT } else { UserId::UNKNOWN };
        let (logins, called, bytes, lent, requests, last_delivery, receives) = Default::default();
        let state = State {
            agent: Default::default(),
            unsent: Cell::new(0),
            peer,
            shared,
            turned_away,
            visitor,
            logins,
            called,
            bytes,
            lent,
            requests,
            last_delivery,
            receives,
        };
        Self { state: Rc::new(state), user, mark: 0, extra: None }
    }

    /// Returns true if the peer is a [proxy](super::Acceptor::is_proxy).
    pub fn is_of_proxy(&self) -> bool {
        self.state.visitor.is_proxy
    }

    /// Names the client for which a proxy makes the next request through this clone.
    pub fn forward_for(&mut self, address: IpAddr) {
        self.extra =
            Some(Rc::new(Extra { visit: Rc::new(Visit::new(Some(address))), _seat: None }));
    }

    fn address(&self) -> Option<IpAddr> {
        self.extra.as_ref().map_or(self.state.visitor.address, |it| it.visit.address)
    }

    /// Finds out who makes the next requests through this clone, by a token or by the certificate
    /// of the connection. One connection can carry the requests of several users.
    ///
    /// # Errors
    /// The token is missing or wrong, or the user has too many connections.
    pub fn log_in(&mut self, token: &[u8]) -> Result<(), Rejection> {
        let State { shared, visitor, logins, .. } = &*self.state;
        let mut logins = logins.borrow_mut();
        let (gate, names, address) = (&shared.gate, &visitor.names[..], self.address());
        let known = logins.iter().find(|it| is_same(&it.token, token) && it.address == address);
        let mut of_request = None;
        self.user = match known.map(|login| login.user) {
            Some(user) if !gate.is_gone(user) && !gate.may_be_a_guess(token, address) => {
                of_request = if visitor.is_proxy { gate.seat(user)? } else { None };
                user
            }
            _ => {
                let (user, mut seat) = gate.log_in(Credentials { token, names, address })?;
                if visitor.is_proxy {
                    of_request = seat.take();
                }
                if logins.len() >= LOGINS_MAX {
                    logins.remove(0);
                }
                logins.push(Login { token: token.to_owned(), address, user, _seat: seat });
                user
            }
        };
        if gate.has_log() || of_request.is_some() {
            let visit = Rc::new(Visit::new(address));
            self.extra = Some(Rc::new(Extra { visit, _seat: of_request }));
        }
        Ok(())
    }

    /// Marks the next requests through this clone as those of one receive of SQS.
    pub fn begin_receive(&mut self) {
        let number = self.state.receives.replace(self.state.receives.get().wrapping_add(1));
        self.mark = RECEIVER | u32::from(number) << 16;
    }

    /// Returns true if its takes are receives of SQS.
    pub fn is_receiver(&self) -> bool {
        self.mark >= RECEIVER
    }

    /// Returns true if the client has closed the connection, or its own direction of it.
    pub fn has_peer_ended(&self) -> bool {
        self.state.bytes.borrow().ended && !self.is_parting()
    }

    /// Returns true if the connection ends after the requests that are under way.
    pub fn is_parting(&self) -> bool {
        self.state.requests.borrow().is_parting
    }

    /// Returns true if the client has connected to another host, which passes it on.
    pub fn is_remote(&self) -> bool {
        self.state.visitor.is_remote
    }

    /// Returns true if so many connections are open that idle ones should end soon.
    pub fn is_crowded(&self) -> bool {
        self.state.shared.is_crowded()
    }

    /// Returns true if every client is let in and may do everything.
    pub fn is_open(&self) -> bool {
        self.state.shared.gate.is_open()
    }

    /// Returns true if the connection uses TLS.
    pub fn is_encrypted(&self) -> bool {
        self.state.visitor.is_encrypted
    }

    /// Returns true if the user may know that there is a queue of this name.
    pub fn shows(&self, name: &str) -> bool {
        self.state.shared.gate.shows(self.user, name)
    }

    /// Returns true if the user has the permission to watch this queue.
    pub fn watches(&self, name: &str) -> bool {
        self.state.shared.gate.watches(self.user, name)
    }

    /// Returns true if the user has a permission for the queue of this name. Ask this before a
    /// request that a response can do without, since the audit log would show its refusal.
    pub fn may(&self, permission: Permission, name: &str) -> bool {
        self.state.shared.gate.may(self.user, permission, name)
    }

    /// Returns an id that names no queue, but the partition of this name.
    pub fn partition_of(&self, name: &str) -> QueueId {
        self.state.shared.partitions.id_named(name)
    }

    /// Refuses a user who may not see the cluster, or not make the change with this name.
    pub fn check_cluster(&self, change: Option<&'static str>) -> Result<(), Rejection> {
        self.state.shared.gate.check_cluster(self.user, self.address(), change)
    }

    /// Returns the refusal with which this connection is turned away, if it is. The gateway answers
    /// the first request with it and then ends the connection. The shard ends it after a second in
    /// any case.
    pub fn turned_away(&self) -> Option<Rejection> {
        self.state.turned_away
    }

    /// Returns why the follower is not ready that has passed this connection on.
    pub fn unready(&self) -> Option<Rejection> {
        self.state.visitor.unready
    }

    /// Returns the handle to the clocks and futures of the shard.
    pub fn executor(&self) -> &Handle {
        &self.state.shared.executor
    }

    /// Returns the number of the shard.
    pub fn shard(&self) -> usize {
        self.state.shared.shard
    }

    /// Notes how the client of the first request calls itself, for the list of connections.
    pub fn note_agent<'a>(&self, agent: impl FnOnce() -> &'a str) {
        self.state.agent.get_or_init(|| agent().chars().take(100).collect());
    }

    /// Returns the statistics of all shards.
    pub fn stats(&self) -> &[ShardStats] {
        &self.state.shared.stats
    }

    /// Returns true if the shard is draining, so that it accepts no more puts.
    pub fn is_draining(&self) -> bool {
        self.state.shared.is_draining.get()
    }

    /// Returns true if the plane accepts no puts because memory is short.
    pub fn sheds_puts(&self) -> bool {
        self.state.shared.sheds_puts.get()
    }

    /// Returns how many bytes the unfinished requests of all sessions of the shard may have now.
    pub fn unfinished_bytes_max(&self) -> usize {
        self.state.shared.unfinished_bytes_max.get().unwrap_or(usize::MAX)
    }

    /// Returns true if puts to stored queues are refused because the disk is full.
    pub fn is_disk_full(&self) -> bool {
        self.state.shared.is_disk_full.get()
    }

    /// Returns the entry of a full disk. It needs no request, which might wait for that disk.
    pub fn disk_finding(&self) -> Option<Entry> {
        self.is_disk_full().then(|| crate::vitals::entry(Cause::DiskFull, ""))
    }

    /// Returns true while puts are refused because files of the data directory were deleted.
    pub fn lacks_files(&self) -> bool {
        self.state.shared.lacks_files.get()
    }

    /// Returns how often this process has found damaged payloads in its data directory.
    pub fn damages(&self) -> u64 {
        self.state.shared.damages.get()
    }

    /// Returns how many queues were renamed on the shard to which this name belongs. While this
    /// number stays the same, no rename has changed which queue the name refers to.
    pub fn renames(&self, name: &str) -> u64 {
        let Shared { stats, partitions, .. } = &*self.state.shared;
        stats[partitions.shard(partitions.named(name))].renames.get()
    }

    /// Tells the gateway of another shard that `messages` messages of a lease were settled. Does
    /// nothing if `shard` is this shard or does not exist.
    pub fn tell_settled(&self, shard: usize, lease: LeaseId, messages: u32) {
        let shared = &self.state.shared;
        if shard != shared.shard && shard < shared.stats.len() {
            shared.settled.borrow_mut().push((shard, lease, messages));
            shared.executor.run_again();
        }
    }

    /// Passes received bytes to `take`, which returns how many of them it has read. At the end of
    /// the stream this is ready without a call of `take`.
    pub fn poll_read(&self, context: &Context<'_>, take: impl FnOnce(&[u8]) -> usize) -> Poll<()> {
        let State { shared, lent, .. } = &*self.state;
        if lent.is_lent() && lent.with(|unread| !unread.is_empty()) {
            lent.with(|unread| *unread = &unread[take(unread)..]);
            return Poll::Ready(());
        }
        let bytes = &mut *self.state.bytes.borrow_mut();
        if bytes.read == bytes.received.len() {
            if bytes.ended || bytes.cut {
                return Poll::Ready(());
            }
            // The peer may be silent for long, and there may be thousands like it.
            if bytes.received.capacity() > KEPT_BYTES_MAX {
                (bytes.read, bytes.received) = (0, Vec::new());
            }
            bytes.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        if !shared.executor.has_time() {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let was_full = bytes.is_full();
        let mut here = &bytes.received[bytes.read..];
        if !shared.is_alone.get() {
            // The gateway serves at once all requests that it has read, and there may be many.
            here = &here[..here.len().min(SESSION_READ_BESIDE_BYTES)];
        }
        bytes.read += take(here);
        if bytes.read == bytes.received.len() {
            bytes.read = 0;
            bytes.received.clear();
        }
        if was_full && !bytes.is_full() {
            self.state.call();
        }
        Poll::Ready(())
    }

    /// Appends slices to the bytes to send, and returns their length. Waits first if the peer has
    /// to read earlier bytes.
    ///
    /// # Errors
    /// When the connection is gone.
    pub fn poll_write<'a>(
        &self,
        context: &Context<'_>,
        slices: impl Iterator<Item = &'a [u8]>,
    ) -> Poll<Result<usize, Error>> {
        let mut bytes = self.state.bytes.borrow_mut();
        if bytes.cut {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        if bytes.written.len() >= SESSION_WRITTEN_BYTES_MAX {
            bytes.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        let before = bytes.written.len();
        slices.for_each(|slice| copy::append(&mut bytes.written, slice));
        self.state.call();
        let count = bytes.written.len() - before;
        bytes.written_ever += count as u64;
        Poll::Ready(Ok(count))
    }

    /// Lets `change` alter the written bytes that the shard has not taken yet. These include all
    /// that were written since the future was last woken.
    pub fn rewrite(&self, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = self.state.bytes.borrow_mut();
        let taken = bytes.written_ever - bytes.written.len() as u64;
        change(&mut bytes.written);
        bytes.written_ever = taken + bytes.written.len() as u64;
    }

    /// Returns how far the written bytes have come. The shard checks this after the other futures
    /// have run.
    ///
    /// # Errors
    /// When the connection is gone: see [`Session::last_progress`].
    pub async fn progress(&self) -> Result<Progress, Rejection> {
        let looks = self.state.bytes.borrow().looks;
        poll_fn(|context| {
            let mut bytes = self.state.bytes.borrow_mut();
            if bytes.cut {
                return Poll::Ready(Err(ENDED));
            }
            if bytes.looks != looks {
                return Poll::Ready(Ok(bytes.progress()));
            }
            bytes.lookers.push(context.waker().clone());
            self.state.call();
            Poll::Pending
        })
        .await
    }

    /// Returns how far the written bytes had come when the connection ended; `None` while it is
    /// open.
    pub fn last_progress(&self) -> Option<Progress> {
        let bytes = self.state.bytes.borrow();
        bytes.cut.then(|| bytes.progress())
    }

    /// Declares that no more bytes will be written. The connection closes when all bytes were sent.
    pub fn finish(&self) {
        let mut bytes = self.state.bytes.borrow_mut();
        bytes.finished = true;
        // Bytes that still arrive are dropped. Closing a connection with unread bytes would reset
        // it, and the peer could lose the last bytes that were sent to it.
        (bytes.read, bytes.received) = (0, Vec::new());
        drop(bytes);
        self.state.call();
    }

    /// Waits until the connection has to end. Work that has begun may continue for one more second.
    pub async fn ending(&self) {
        poll_fn(|context| {
            let mut requests = self.state.requests.borrow_mut();
            if requests.have_ended() || requests.is_parting {
                return Poll::Ready(());
            }
            requests.ending = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Makes a request to the shard.
    pub fn ask(&self, request: Request<'_>) -> PendingReply {
        let queue = match &request {
            Request::Take(take) => take.queue,
            _ => QueueId(0),
        };
        let write = |out: &mut Vec<u8>, number| {
            request.encode(0, number, out);
            Ok::<_, Infallible>(())
        };
        self.ask_with(queue, write, None).unwrap_or_else(|never| match never {})
    }

    /// Makes a request to the shard with one frame, which `write` appends with the request number
    /// that it is given. The frame may end with `lent` bytes, which are not copied. For a take,
    /// `queue` is its queue, so that messages return there if their reply comes too late; otherwise
    /// it is 0. A frame that violates the protocol ends the connection, as it would on a socket.
    ///
    /// # Errors
    /// The error of `write`. No request is made then.
    pub fn ask_with<E>(
        &self,
        queue: QueueId,
        write: impl FnOnce(&mut Vec<u8>, u32) -> Result<(), E>,
        lent: impl IntoIterator<Item = bytes::Bytes>,
    ) -> Result<PendingReply, E> {
        let stream = Identity::to_stream(self.user) | self.mark;
        let asker = (queue, stream, self.extra.as_ref().map(|it| it.visit.clone()));
        let refusal = self.state.shared.gate.is_gone(self.user).then_some(CHANGED);
        let number = self.state.requests.borrow_mut().ask(asker, refusal, write, lent)?;
        self.state.call();
        Ok(PendingReply::new(self.state.clone(), number))
    }

    /// Returns the messages of a lease to their queue as if they had not been taken, because they
    /// did not reach the client.
    pub fn give_back(&self, queue: QueueId, lease: LeaseId) {
        self.state.shared.give_back(Some((queue, lease)));
    }

    /// Deletes a blob whose upload has begun, unless a message refers to it. Otherwise the blob
    /// would count against its queue for a minute.
    pub fn give_up_blob(&self, blob: BlobId) {
        self.state.shared.given_up_blobs.borrow_mut().push(blob);
        self.state.shared.executor.run_again();
    }
}

impl Bytes {
    fn progress(&self) -> Progress {
        Progress { written: self.written_ever, confirmed: self.confirmed }
    }

    pub fn is_full(&self) -> bool {
        self.received.len() - self.read >= SESSION_READ_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;
    use crate::gateway::SessionOwner;

    #[test]
    fn what_the_kernel_takes_after_a_look_is_not_confirmed() {
        let session = Session::new(1, Rc::default(), Default::default());
        let (owner, mut context) =
            (SessionOwner::new(&session), Context::from_waker(Waker::noop()));
        let written = session.poll_write(&context, [&[0; 100][..]].into_iter());
        assert!(matches!(written, Poll::Ready(Ok(100))));
        let outgoing = owner.take_written(&mut Vec::new()).expect("bytes were written");
        let mut progress = pin!(session.progress());
        assert!(progress.as_mut().poll(&mut context).is_pending());
        owner.tell_unconfirmed(0);
        owner.note_sent(outgoing.len() - 100);
        let found = Progress { written: 100, confirmed: 0 };
        assert!(matches!(progress.poll(&mut context), Poll::Ready(Ok(it)) if it == found));
        owner.tell_unconfirmed(30);
        drop(owner);
        assert_eq!(session.last_progress(), Some(Progress { written: 100, confirmed: 70 }));
    }
}
