//! One connection: the bytes that it has received, the replies that it will get, and how its frames
//! are served.
//!
//! With TLS, received bytes are decrypted before a protocol sees them, and replies are encrypted
//! before they are sent. The handshake takes place before the first frame, within the time limit
//! for a greeting. A peer that ends its TLS session is treated like one that closes its socket.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::num::NonZeroU64;

use ringway_protocol::Tag;
use ringway_protocol::frame::REPLY;
use ringway_protocol::{
    Code, HEADER_BYTES, Header, Kind, LeaseId, QueueId, Rejection, frame, reply,
};

use super::decode::{Flow, Inbox};
use super::dispatch::{Dispatcher, Served};
use super::operations::holds::Holds;
use super::perform::DRAINING;
use crate::encryption::{Certificates, Encryption};
use crate::gateway::SessionOwner;
use crate::limits::{
    LONG_REPLY_BYTES, OUTBOUND_BYTES_MAX, OUTBOUND_BYTES_RESUME, PARKED_WEIGHT,
    REQUESTS_IN_FLIGHT_MAX,
};
use crate::origin::{Identity, Interface, UserId};
use crate::queue::TokenBucket;
use crate::users::{Gate, Grant, Seat, Trail};
use crate::world::{BufferSize, Now, Outgoing, Purpose, Token};

/// The reason for the end of an unencrypted connection if the plane has certificates.
pub(crate) const ONLY_ENCRYPTED: Rejection = Rejection::new(
    Code::UnsupportedVersion,
    "this server speaks TLS alone: connect with TLS, as with ringways:// or https://",
);
/// Nanoseconds after which the measurement of a request is given up, so that another request of the
/// connection can be measured.
const LONGEST_NS: u64 = 60_000_000_000;

/// The state of a connection's receive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Receiving {
    /// No receive is in progress. One is started as soon as the connection can handle more bytes.
    Idle,
    /// A receive is in progress.
    Armed,
    /// The receive is being cancelled. Data that arrives before its terminal completion is still
    /// handled.
    CancelAsked,
    /// The peer has ended, so no more bytes will arrive.
    PeerEnded,
}

/// The state of a connection's sends. At most one is in progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sending {
    /// There is nothing to send.
    Idle,
    /// The connection is in its shard's list of connections that have something to send or are
    /// ending.
    Listed,
    /// A send is in progress.
    UnderWay,
}

/// Why a connection's next frame has to wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stall {
    /// The peer has too many bytes of replies to read.
    Outbound,
    /// Too many requests of the connection are unanswered, or their replies could have too many
    /// bytes.
    InFlight,
    /// The ring to the shard with this number is full.
    Handoff(usize),
    /// Publishes have stored as many bytes as they may in this turn.
    Scattered,
    /// An operation or a parked request has yet to change the queue that the frame names.
    Operation,
    /// Another shard was asked for the name of this queue, on which permissions depend.
    Name(QueueId),
    /// Its puts have used up the pages that the shard had prepared.
    Pages,
    /// Its reply can be long, and the unread replies of the shard have filled the memory.
    Replies {
        /// Whether it asks for messages.
        consumes: bool,
    },
    /// Its greeting asks for the shard with this number, which gets the connection as soon as no
    /// operation refers to it.
    Moving(usize),
}

/// A connection to a client, in whatever protocol.
#[derive(Debug)]
pub struct Connection<S> {
    /// The socket.
    pub socket: S,
    /// The current phase.
    pub phase: Phase,
    /// The state of the receive.
    pub receiving: Receiving,
    /// The size of the buffers for received bytes.
    pub buffer_size: BufferSize,
    /// Whether the receive has delivered any bytes since it was last started.
    pub fed: bool,
    /// How many completions in a row would have suited the other size of buffers better.
    pub misfits: u8,
    /// Received bytes that are not consumed yet.
    pub inbox: Inbox,
    /// Why the first frame in the inbox has to wait.
    pub stall: Option<Stall>,
    /// The number of frames served. The timer for an incomplete frame uses it to recognize that
    /// frame.
    pub frames: u64,
    /// The request whose duration is being measured.
    pub timed: Option<Timed>,
    /// Whether there is a timer for the incomplete frame in the inbox.
    pub frame_watched: bool,
    /// Whether it belongs to a pool that has to show that it is alive.
    pub(crate) liveness: Liveness,
    /// The replies that are sent next.
    pub outbox: Outgoing,
    /// The journal position that the replies in the outbox depend on.
    pub outbox_position: u64,
    /// Replies whose changes are not committed yet, oldest first, with their journal positions.
    pub held: VecDeque<(u64, Outgoing)>,
    /// Bytes of replies that are being sent, wait for their commit, or were not read by the session
    /// yet.
    pub owed: usize,
    /// Its part in the unread replies of the shard.
    pub(crate) unread: Unread,
    /// The state of the sends.
    pub sending: Sending,
    /// The number of its requests that wait on this shard: takes, held puts and purges.
    pub waiting: u32,
    /// The number of its requests that wait for a reply of another shard or of a cross-shard
    /// operation.
    pub elsewhere: u32,
    /// Bytes of replies that are promised to the connection's waiting takes and subscriptions on
    /// all shards.
    ///
    /// Invariant: `promised <= WAIT_BYTES_MAX`.
    pub promised: usize,
    /// Bytes of replies that other shards may send for its downloads, and for its takes that do not
    /// wait.
    pub expected: usize,
    /// Whether the connection has taken, subscribed or uploaded on other shards. Those shards may
    /// keep state for it, which they must drop when it ends.
    pub asks_elsewhere: bool,
    /// How many of the requests in `waiting` and `elsewhere` sleep until an event.
    pub(crate) sleeping: u16,
    /// Whether its subscriptions are suspended until the peer has read more replies.
    pub pushes_held: bool,
    /// The queues that its operations and parked requests have yet to change.
    pub holds: Holds,
    /// Whether the end of the peer has to be handled when no request is parked any more.
    pub ends_after_parked: bool,
    /// Whether a request has had an effect, and gets no reply.
    pub(crate) has_lost_reply: bool,
    /// Limits its messages per second, if the plane has such a limit.
    pub pace: Option<Box<TokenBucket>>,
    /// Whether the first frame in the inbox was already examined and counted against rate limits.
    pub counted: bool,
    /// The user and the interface of its requests. In a session, each request has its own user: see
    /// [`Connection::identity_of`].
    pub identity: Identity,
    /// The version of the protocol, and the stream of the greeting, which names the client.
    pub(crate) greeted: (u16, u32),
    /// The permission that its last request about a queue has used.
    pub granted: Option<Grant>,
    /// Counts the connection for its user.
    pub seat: Option<Seat>,
    /// The address of the peer, if it is needed.
    pub address: Option<IpAddr>,
    /// The other host of the cluster that has passed the connection on.
    pub(crate) via: Option<NonZeroU64>,
    /// The requests whose outcomes the audit log waits for.
    pub(crate) trail: Option<Box<Trail>>,
    /// The session, if a gateway serves the connection.
    pub session: Option<SessionOwner>,
    /// The encryption, if the peer speaks TLS.
    pub(crate) encryption: Option<Box<Encryption>>,
}

/// The replies of a connection, as its shard has last counted them.
#[derive(Debug)]
pub(crate) struct Unread {
    pub bytes: usize,
    pub coming_bytes: usize,
    /// The long replies that it awaits from other shards or from the disk, without a promise.
    pub long_replies: u16,
    /// When its bytes were last few, or have become fewer.
    pub since_ns: u64,
    bytes_max: u32,
}

/// A connection on its way to the shard for which its greeting asks.
#[derive(Debug)]
pub struct Moved<S> {
    pub(crate) socket: S,
    /// The greeting, and all that has followed it.
    pub(crate) received: Vec<u8>,
    pub(crate) encryption: Option<Box<Encryption>>,
    pub(crate) address: Option<IpAddr>,
    pub(crate) via: Option<NonZeroU64>,
}

impl<S> Connection<S> {
    /// Creates a connection whose peer has not sent anything yet.
    pub fn new(socket: S) -> Self {
        Self {
            socket,
            phase: Phase::Greeting,
            receiving: Receiving::Idle,
            buffer_size: BufferSize::Small,
            fed: false,
            misfits: 0,
            inbox: Inbox::default(),
            stall: None,
            frames: 0,
            timed: None,
            frame_watched: false,
            liveness: Liveness::Unwatched,
            outbox: Outgoing::default(),
            outbox_position: 0,
            held: VecDeque::new(),
            owed: 0,
            unread: Unread {
                bytes: 0,
                coming_bytes: 0,
                long_replies: 0,
                since_ns: 0,
                bytes_max: OUTBOUND_BYTES_MAX as u32,
            },
            sending: Sending::Idle,
            waiting: 0,
            elsewhere: 0,
            promised: 0,
            expected: 0,
            holds: Holds::default(),
            ends_after_parked: false,
            has_lost_reply: false,
            pace: None,
            counted: false,
            asks_elsewhere: false,
            sleeping: 0,
            pushes_held: false,
            identity: Identity { user: UserId::UNKNOWN, interface: Interface::Native },
            greeted: (0, 0),
            granted: None,
            seat: None,
            address: None,
            via: None,
            trail: None,
            session: None,
            encryption: None,
        }
    }

    /// Returns the user and the interface of a request.
    #[inline]
    pub fn identity_of(&self, header: Header) -> Identity {
        if self.session.is_none() { self.identity } else { Identity::of_stream(header.stream) }
    }

    /// Returns the names in the certificate of the peer.
    pub fn names(&self) -> Vec<String> {
        self.encryption.as_ref().map_or_else(Vec::new, |encryption| encryption.peer_names())
    }

    /// Returns why the next frame has to wait for the peer to read, or for replies. Returns `None`
    /// if it can be served.
    #[inline]
    pub fn must_wait(&self) -> Option<Stall> {
        let limit = match self.stall {
            Some(Stall::Outbound) => self.outbound_bytes_resume(),
            _ => self.outbound_bytes_max(),
        };
        if self.owed + self.outbox.len() >= limit {
            Some(Stall::Outbound)
        } else if !self.has_room_in_flight() {
            Some(Stall::InFlight)
        } else {
            None
        }
    }

    /// Sets the limit for unsent replies. A session keeps the highest one, since it may hold one
    /// reply until it has got another.
    #[inline]
    pub(crate) fn limit_replies(&mut self, bytes: usize) {
        self.unread.bytes_max =
            if self.session.is_none() { bytes } else { OUTBOUND_BYTES_MAX } as u32;
    }

    /// Returns the bytes of unsent replies at which the connection is not served.
    #[inline]
    pub(crate) fn outbound_bytes_max(&self) -> usize {
        self.unread.bytes_max as usize
    }

    /// Returns the bytes below which it is served again.
    #[inline]
    pub(crate) fn outbound_bytes_resume(&self) -> usize {
        self.outbound_bytes_max() / (OUTBOUND_BYTES_MAX / OUTBOUND_BYTES_RESUME)
    }

    /// Releases what was reserved for the reply of a cancelled operation.
    pub(crate) fn release_operation(&mut self, (promised, waits, requests): (u32, bool, u32)) {
        self.elsewhere -= requests;
        *(if waits { &mut self.promised } else { &mut self.expected }) -= promised as usize;
    }

    /// Returns true if a further request may be in flight.
    #[inline]
    pub(crate) fn has_room_in_flight(&self) -> bool {
        self.waiting + self.elsewhere < REQUESTS_IN_FLIGHT_MAX + u32::from(self.sleeping)
    }

    /// Returns true if it may ask for a further page, beside those that it awaits.
    pub(crate) fn has_room_for_page(&mut self) -> bool {
        self.review_long_replies();
        usize::from(self.unread.long_replies) * LONG_REPLY_BYTES < self.outbound_bytes_max()
    }

    /// Notes that a long reply has arrived.
    pub(crate) fn note_long_reply(&mut self) {
        self.unread.long_replies = self.unread.long_replies.saturating_sub(1);
    }

    /// Forgets the long replies of requests that have ended without one.
    #[inline]
    pub(crate) fn review_long_replies(&mut self) {
        let most = self.elsewhere + self.waiting / PARKED_WEIGHT;
        self.unread.long_replies = self.unread.long_replies.min(most as u16);
    }

    /// Counts the reply to a sleeping request, which begins at `start` in the outbox. No room was
    /// promised for it, so a long one becomes a refusal if the peer is far behind.
    pub(crate) fn note_woken(&mut self, start: usize) {
        const SHORT_BYTES: usize = 4 << 10;
        self.sleeping = self.sleeping.saturating_sub(1);
        let frame = &self.outbox.bytes[start..];
        if frame.len() > SHORT_BYTES && self.owed + start >= self.outbound_bytes_max() {
            let header = Header::decode(frame.first_chunk().expect("a frame has a header"));
            let header = Header { code: Code::Overloaded as u16, ..header };
            self.outbox.bytes.truncate(start);
            frame::write(&mut self.outbox.bytes, header, |out| {
                out.extend_from_slice(b"the connection has too many unread replies: ask again");
            });
        }
    }

    /// Returns true if the next frame waits for the peer to read, or for replies.
    #[inline]
    pub fn is_behind(&self) -> bool {
        matches!(self.stall, Some(Stall::Outbound | Stall::InFlight))
    }

    /// Gives the outbox memory from `spare` if it has none. `Shard::recycle` takes the memory
    /// back.
    #[inline]
    pub fn open_outbox(&mut self, spare: &mut Vec<Outgoing>) {
        if self.outbox.bytes.capacity() == 0
            && let Some(outgoing) = spare.pop()
        {
            self.outbox = outgoing;
        }
    }

    /// Returns the next replies that can be sent, because their changes are committed. If the
    /// replies in the outbox cannot be sent yet, moves them to `held`.
    ///
    /// Without a data directory, every change is committed already, and this returns the outbox
    /// itself.
    pub fn release(&mut self, committed: u64) -> Option<Outgoing> {
        if !self.outbox.is_empty() && (self.outbox_position > committed || !self.held.is_empty()) {
            let outgoing = std::mem::take(&mut self.outbox);
            self.owed += outgoing.len();
            self.held.push_back((self.outbox_position, outgoing));
        }
        if let Some((position, _)) = self.held.front() {
            if *position > committed {
                return None;
            }
            let (_, outgoing) = self.held.pop_front().expect("the front was looked at");
            self.owed -= outgoing.len();
            return Some(outgoing);
        }
        (!self.outbox.is_empty()).then(|| std::mem::take(&mut self.outbox))
    }

    /// Serves the frames in the inbox and then those in `pieces`. Keeps the bytes that have to
    /// wait.
    #[inline]
    pub(crate) fn serve<'a>(
        &mut self,
        peer: u64,
        dispatcher: Dispatcher<'_, S>,
        pieces: impl Iterator<Item = &'a [u8]>,
        (spare_inboxes, spare_outboxes): (&mut Vec<Vec<u8>>, &mut Vec<Outgoing>),
    ) -> Result<Flow, Rejection> {
        self.open_outbox(spare_outboxes);
        self.limit_replies(dispatcher.performer.outbound_bytes_max);
        let mut inbox = std::mem::take(&mut self.inbox);
        let mut served = Served { dispatcher, connection: self, peer };
        let mut flow = Ok(Flow::Next);
        for piece in pieces {
            match flow {
                Ok(Flow::Next) => flow = inbox.feed(piece, spare_inboxes, &mut served),
                Ok(Flow::Stall) => inbox.hold(piece, spare_inboxes),
                _ => break,
            }
        }
        self.inbox = inbox;
        flow
    }

    /// Returns true if the service of the connection has not ended.
    #[inline]
    pub fn is_served(&self) -> bool {
        matches!(self.phase, Phase::Greeting | Phase::TurnedAway(_) | Phase::Ready)
    }

    /// Returns true if replies may still be written. No reply may follow the goodbye frame.
    pub fn takes_replies(&self) -> bool {
        self.is_served() || matches!(self.phase, Phase::Parting(_))
    }

    /// Ends the service of the connection. The caller must call `Shard::after_service` next.
    pub fn end_service(&mut self, why: Option<Rejection>) {
        if self.is_served() {
            self.phase = Phase::Parting(why);
        }
    }

    /// Writes the goodbye frame of a connection in phase `Parting`. Replies that arrive later are
    /// dropped.
    pub(crate) fn say_goodbye(&mut self) {
        let Phase::Parting(why) = self.phase else { return };
        self.phase = Phase::Flushing;
        if let Some(session) = &self.session {
            session.end_requests(why.unwrap_or(DRAINING));
        } else if let Some(why) = why {
            let is_clean =
                why.code == Code::Draining && self.elsewhere == 0 && !self.has_lost_reply;
            let stream = if is_clean { reply::CLEAN_GOODBYE } else { 0 };
            reply::refused(&mut self.outbox.bytes, Kind::Goodbye, Tag::new(stream, 0), why);
        }
    }

    /// Starts TLS: decrypts the bytes received so far, and all later ones.
    pub(crate) fn begin_encryption(&mut self, certificates: &Certificates) {
        let mut encryption = Box::new(Encryption::begin(certificates));
        // The inbox has less than a whole handshake message, so there is nothing to decrypt yet.
        let _ = encryption.decrypt(&mut self.inbox.bytes, &mut Vec::new());
        self.inbox.bytes.clear();
        self.encryption = Some(encryption);
    }

    /// Encrypts replies. Without replies, returns the bytes that TLS itself has to send. When
    /// nothing else will be sent, these bytes end with the closing notice of TLS.
    #[inline(never)]
    pub(crate) fn encrypt(
        &mut self,
        written: Option<Outgoing>,
        spare: &mut Vec<u8>,
    ) -> Option<Outgoing> {
        let is_over = self.phase == Phase::Flushing && written.is_none() && !self.has_replies();
        let nothing_follows = self.session.as_ref().is_none_or(|session| session.has_finished());
        let encryption = self.encryption.as_mut()?;
        let mut outgoing = written.unwrap_or_default();
        if is_over && nothing_follows {
            encryption.end();
        }
        encryption.encrypt(&mut outgoing, spare);
        (!outgoing.is_empty()).then_some(outgoing)
    }

    /// Starts to measure a request, unless another one is being measured. Some requests get no
    /// reply, so a measurement does not last forever.
    #[inline]
    pub fn time(&mut self, header: Header, now: Now) {
        if self.timed.is_none_or(|timed| now.ns > timed.since_ns + LONGEST_NS) {
            let Header { kind, stream, request, .. } = header;
            self.timed = Some(Timed { kind, stream, request, since_ns: now.ns });
        }
    }

    /// Like [`Connection::release`], but also sets `timed` if the measured request is answered.
    #[inline]
    pub fn release_timed(&mut self, committed: u64, timed: &mut Option<Timed>) -> Option<Outgoing> {
        self.release(committed).inspect(|replies| *timed = self.take_timed(replies))
    }

    /// Tells the audit log the outcomes among replies that leave.
    #[inline]
    pub(crate) fn audit(&mut self, gate: &Gate, replies: &Outgoing) {
        if let Some(trail) = &mut self.trail {
            frames(replies).for_each(|(header, body)| trail.hear(gate, header, body));
            self.trail.take_if(|trail| trail.is_empty());
        }
    }

    /// Returns the leases in the replies whose send has not begun.
    pub(crate) fn unsent_leases(&self) -> impl Iterator<Item = LeaseId> {
        let unsent = self.held.iter().map(|(_, replies)| replies).chain([&self.outbox]);
        let delivers = |it: &Header| it.kind == Kind::Take as u8 | REPLY && it.code == 0;
        let deliveries = unsent.flat_map(frames).filter(move |(header, _)| delivers(header));
        deliveries.filter_map(|(_, body)| Some(LeaseId(u64::from_le_bytes(*body.first_chunk()?))))
    }

    /// Returns true if no request of a session can get a reply any more.
    pub(crate) fn is_quiet(&self) -> bool {
        self.waiting + self.elsewhere == 0
            && self.stall.is_none()
            && self.outbox.is_empty()
            && self.held.is_empty()
    }

    /// Ends the measurement and returns the measured request if its reply is in `replies`.
    #[inline]
    pub fn take_timed(&mut self, replies: &Outgoing) -> Option<Timed> {
        self.timed.take_if(|timed| timed.is_answered_in(replies))
    }
}

/// The phase of a connection, from its greeting to its end.
///
/// | phase | meaning | the next phase begins |
/// |---|---|---|
/// | `Greeting` | the peer must greet | when it has, or has shown that it speaks another protocol |
/// | `TurnedAway` | the connection will be refused | when its first bytes show in which protocol |
/// | `Ready` | requests are served | when the peer ends or makes an error, or the server stops |
/// | `Parting` | replies of other shards are awaited | when the last of them has arrived |
/// | `Flushing` | the last replies and the reason for the end are sent | when all of it is sent |
/// | `ShutDown` | the server sends no more and awaits the peer's end | when the peer has ended |
/// | `Closing` | all operations are cancelled | never; the last completion frees the slot |
///
/// An error of the socket leads to `Closing` from every phase. If a peer ends while some of its
/// frames still have to wait, the connection stays `Ready` until they are served.
///
/// The end of the peer is awaited because closing a socket with unread bytes resets the connection,
/// and the peer could lose the last bytes that were sent. From `Parting` on, a connection has one
/// second to end, and another one if replies are still missing after the first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// Only a greeting is served.
    Greeting,
    /// No request is served. The connection will be refused for this reason.
    TurnedAway(Rejection),
    /// Requests are served.
    Ready,
    /// No more requests are served. If there is a reason, the goodbye frame will contain it.
    Parting(Option<Rejection>),
    /// No more replies are written.
    Flushing,
    /// Nothing more is sent.
    ShutDown,
    /// All operations in progress are being cancelled.
    Closing,
}

/// What a timer of a connection checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Watch {
    /// Whether the greeting has arrived, or the first bytes of a peer that will be refused.
    Greeting,
    /// Whether an incomplete frame is complete. The value is the number of frames that had been
    /// served when the timer was started.
    Frame(u64),
    /// Whether the connection has closed, after its peer or its service has ended.
    Parting,
    /// Whether the peer still exists while the receive is paused.
    Paused,
    /// Whether a session has ended that only exists to refuse its requests, or that is parting.
    Refusal,
    /// Whether a connection that may speak HTTP is still unused, after so many milliseconds.
    Unused(u64),
    /// Whether a pool has sent a request.
    Pool {
        /// The number of frames that had been served when the timer was started.
        frames: u64,
        /// How many looks in a row have found none.
        silent_looks: u8,
    },
}

/// Whether a connection needs a timer for [`Watch::Pool`], or has one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Liveness {
    Unwatched,
    Wanted,
    Watched,
}

/// A timer of a connection. It has no effect if the connection no longer exists when it fires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionTimer {
    /// The id of the connection.
    pub peer: u64,
    /// What the timer checks.
    pub watch: Watch,
}

/// Returns true if these are the first bytes of a TLS handshake, in any version. They cannot begin
/// a greeting, because as a frame length they exceed the limit for greetings.
pub(crate) fn is_handshake(first: [u8; 4]) -> bool {
    matches!(first, [0x16, 0x03, 1..=4, _])
}

/// A request whose duration is being measured.
///
/// Each connection measures one request at a time, from the turn in which the request is first
/// served until its reply is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timed {
    pub(crate) kind: u8,
    stream: u32,
    request: u32,
    pub(crate) since_ns: u64,
}

impl Timed {
    fn is_answered_in(&self, replies: &Outgoing) -> bool {
        let own = (self.kind | REPLY, self.stream, self.request);
        frames(replies).any(|(it, _)| (it.kind, it.stream, it.request) == own)
    }
}

/// Returns the headers of replies, and their bodies without the pinned slices.
#[inline]
fn frames(replies: &Outgoing) -> impl Iterator<Item = (Header, &[u8])> {
    let (mut at, mut pins) = (0, replies.pins.iter().peekable());
    std::iter::from_fn(move || {
        let header = Header::decode(replies.bytes.get(at..)?.first_chunk()?);
        let start = at + HEADER_BYTES;
        at = start + header.length as usize;
        // The length includes pinned slices, which are not in `bytes`.
        while let Some(pin) = pins.next_if(|pin| pin.at < at) {
            at -= pin.slice.len();
        }
        Some((header, replies.bytes.get(start..at).unwrap_or_default()))
    })
}

/// The connections of a shard by slot. The generation of a slot changes with each new connection in
/// it.
#[derive(Debug)]
pub struct Connections<S> {
    slots: Vec<Slot<S>>,
    free: Vec<u32>,
}

#[derive(Debug)]
struct Slot<S> {
    generation: u32,
    connection: Option<Connection<S>>,
}

impl<S> Default for Connections<S> {
    fn default() -> Self {
        Self { slots: Vec::new(), free: Vec::new() }
    }
}

impl<S> Connections<S> {
    /// Returns the number of open connections.
    pub fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Returns true if no connection is open.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds a connection and returns its slot.
    pub fn insert(&mut self, connection: Connection<S>) -> u32 {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot { generation: 0, connection: None });
            (self.slots.len() - 1) as u32
        });
        let entry = &mut self.slots[slot as usize];
        entry.generation = (entry.generation + 1) & Token::GENERATION_MASK;
        entry.connection = Some(connection);
        slot
    }

    /// Removes a connection and frees its slot. Late completions are recognized by the old
    /// generation.
    pub fn remove(&mut self, slot: u32) -> Option<Connection<S>> {
        let connection = self.slots.get_mut(slot as usize)?.connection.take();
        if connection.is_some() {
            self.free.push(slot);
        }
        connection
    }

    /// Returns the connection in a slot.
    #[inline]
    pub fn at(&mut self, slot: u32) -> Option<&mut Connection<S>> {
        self.slots.get_mut(slot as usize)?.connection.as_mut()
    }

    /// Returns the connection in a slot, if the slot still has this generation.
    #[inline]
    pub fn named(&mut self, slot: u32, generation: u32) -> Option<&mut Connection<S>> {
        let entry = self.slots.get_mut(slot as usize)?;
        if entry.generation != generation {
            return None;
        }
        entry.connection.as_mut()
    }

    /// Returns the token for an I/O operation of the connection in a slot.
    #[inline]
    pub fn token(&self, purpose: Purpose, slot: u32) -> Token {
        Token::new(purpose, slot, self.slots[slot as usize].generation)
    }

    /// Returns the id of the connection in a slot, by which other shards and waiting requests name
    /// it. The upper 32 bits are the generation, and the lower ones the slot.
    #[inline]
    pub fn peer(&self, slot: u32) -> u64 {
        u64::from(self.slots[slot as usize].generation) << 32 | u64::from(slot)
    }

    /// Returns the slot and the connection for an id from [`Connections::peer`], if the connection
    /// is still open.
    #[inline]
    pub fn of_peer(&mut self, peer: u64) -> Option<(u32, &mut Connection<S>)> {
        let slot = peer as u32;
        self.named(slot, (peer >> 32) as u32).map(|connection| (slot, connection))
    }

    /// Returns the slots of all open connections.
    pub fn slots(&self) -> impl Iterator<Item = u32> + '_ {
        let open = |(_, slot): &(usize, &Slot<S>)| slot.connection.is_some();
        self.slots.iter().enumerate().filter(open).map(|(index, _)| index as u32)
    }
}

#[cfg(test)]
mod tests {
    use ringway_protocol::frame;

    use super::*;
    use crate::world::SegmentMemory;

    #[test]
    fn a_slot_that_changed_its_owner_rejects_late_names() {
        let mut connections = Connections::default();
        let slot = connections.insert(Connection::new(1));
        let (token, peer) = (connections.token(Purpose::Send, slot), connections.peer(slot));
        assert!(connections.named(token.slot(), token.generation()).is_some());
        connections.remove(slot);
        assert_eq!(connections.insert(Connection::new(2)), slot, "the slot is reused");
        assert!(connections.named(token.slot(), token.generation()).is_none());
        assert!(connections.of_peer(peer).is_none());
    }

    #[test]
    fn replies_wait_for_their_commit_and_keep_their_order() {
        let mut connection = Connection::new(());
        connection.outbox.bytes.extend_from_slice(b"first");
        connection.outbox_position = 5;
        assert!(connection.release(4).is_none(), "not committed yet");
        connection.outbox.bytes.extend_from_slice(b"second");
        connection.outbox_position = 9;
        assert!(connection.release(4).is_none());
        assert!(!connection.is_flushed());
        let bytes = |outgoing: Option<Outgoing>| outgoing.map(|outgoing| outgoing.bytes);
        assert_eq!(bytes(connection.release(5)), Some(b"first".to_vec()));
        assert!(connection.release(8).is_none());
        assert_eq!(bytes(connection.release(9)), Some(b"second".to_vec()));
        assert_eq!(connection.owed, 0);
        assert!(connection.is_flushed());
    }

    #[test]
    fn a_slow_reader_stops_at_the_limit_and_goes_on_at_half() {
        let mut connection = Connection::new(());
        connection.owed = OUTBOUND_BYTES_MAX;
        connection.stall = connection.must_wait();
        assert_eq!(connection.stall, Some(Stall::Outbound));
        connection.owed = OUTBOUND_BYTES_MAX - 1;
        assert_eq!(connection.must_wait(), Some(Stall::Outbound), "hysteresis");
        connection.owed = OUTBOUND_BYTES_RESUME - 1;
        assert_eq!(connection.must_wait(), None);
    }

    #[test]
    fn a_reply_is_found_behind_slices_that_are_not_copied() {
        let mut segment = SegmentMemory::new(4096);
        segment.append(&[7; 1000]);
        let mut replies = Outgoing::default();
        for request in 1..=3 {
            let header = Header::reply(Kind::Take, Code::Ok, 0, request);
            frame::write(&mut replies.bytes, header, |out| out.extend_from_slice(&[0; 1012]));
            // As if 1,000 of the bytes were in their segment.
            replies.bytes.truncate(replies.bytes.len() - 1000);
            replies.pin(segment.pin(0, 400));
            replies.pin(segment.pin(400, 600));
        }
        let mut connection = Connection::new(());
        for request in [3, 1, 4] {
            let header = Header { request, kind: Kind::Take as u8, ..Header::decode(&[0; 16]) };
            connection.time(header, Now { ns: request.into(), wall_ms: 0 });
            let timed = connection.take_timed(&replies).map(|timed| timed.since_ns);
            assert_eq!(timed, (request < 4).then_some(request.into()));
        }
        assert!(connection.timed.is_some(), "its reply has not come yet");
    }
}
