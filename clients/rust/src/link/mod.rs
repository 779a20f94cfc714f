//! Connections, which are made when they are needed and again when they end. The blocking and the
//! async client share this code.
//!
//! | file | what it knows |
//! |---|---|
//! | `election` | whether a silent server is still there, and which host to ask instead |
//! | `endpoint` | the connection to one address: attempts, pauses between them, idle time |
//! | `hub` | which endpoint a request uses, and whether it may be repeated |
//! | `state` | whether the client is connected, as programs see it |
//!
//! Each client implements [`Link`]: a socket, and the way in which callers wait. In the blocking
//! client every future is ready at its first poll.

pub(crate) mod election;
pub(crate) mod endpoint;
pub(crate) mod hub;
pub(crate) mod state;

use std::fmt::Debug;
use std::future::Future;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use event_listener::{Event, EventListener};
use ringway_protocol::frame::Kind;

use self::state::ClientState;
use crate::blocking::socket::Greeted;
use crate::error::{Error, Loss};
use crate::observer::{Step, note};
use crate::options::Options;
use crate::wire::mux::{Call, Mux, Ticket};
use crate::wire::place::Place;
use crate::wire::server::Server;

/// The part of a connection that does not depend on the kind of client.
#[derive(Debug)]
pub(crate) struct Shared {
    mux: Mutex<Mux>,
    /// Notified when a slot for a request may have become free.
    room: Event,
    /// Requests in flight that carry chunks of long payloads.
    chunks: AtomicUsize,
    pub server: Server,
    pub options: Arc<Options>,
    /// When the server answered the greeting.
    pub since: Instant,
}

impl Shared {
    pub fn new(server: Server, options: Arc<Options>) -> Self {
        Self {
            mux: Mutex::default(),
            room: Event::new(),
            chunks: AtomicUsize::new(0),
            server,
            options,
            since: Instant::now(),
        }
    }

    /// No panic under this lock leaves the mux half changed, so a poisoned lock can be used.
    #[inline]
    pub fn mux(&self) -> MutexGuard<'_, Mux> {
        self.mux.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A connection of the blocking or the async client.
pub(crate) trait Link: Debug + Send + Sync + Sized + 'static {
    /// Makes a connection with `greet`, which blocks.
    fn connect(
        greet: impl FnOnce() -> Result<Greeted, Error> + Send + 'static,
        options: &Arc<Options>,
        state: &Arc<ClientState>,
    ) -> impl Future<Output = Result<Self, Error>> + Send;

    /// The part that does not depend on the kind of client.
    fn shared(&self) -> &Shared;

    /// Sends queued requests, or has another thread or task send them.
    fn flush(&self, until: Instant) -> impl Future<Output = ()> + Send;

    /// Sends queued requests as far as possible without waiting.
    fn nudge(&self);

    /// Sends both pieces as far as possible without waiting. Returns the number of bytes sent.
    fn send_now(&self, pieces: [&[u8]; 2]) -> io::Result<usize>;

    /// Waits until a reply or a delivery has arrived, the connection has ended, or the time is
    /// over.
    fn wait(&self, ticket: Ticket, until: Instant) -> impl Future<Output = ()> + Send;

    /// Reads available data if no other thread does. A server ends connections that have not been
    /// read for long.
    fn read_available(&self);

    /// Ends the connection and wakes all callers that wait on it.
    fn end(&self, loss: Loss);

    /// Waits for `time`.
    fn sleep(time: Duration) -> impl Future<Output = ()> + Send;

    /// Waits for an event until the given time.
    fn listen(listener: EventListener, until: Instant) -> impl Future<Output = ()> + Send;

    /// Runs `work` in a thread or task of its own. Returns false if no thread could be started.
    fn spawn(work: impl Future<Output = ()> + Send + 'static) -> bool;
}

/// A request that waits for its reply. If it is dropped before that, its wait in the server ends,
/// and messages that still arrive for it return to their queue at once.
#[derive(Debug)]
pub(crate) struct Begun<L: Link> {
    link: Arc<L>,
    ticket: Option<Ticket>,
    kind: Kind,
    /// When it was sent, if it carries a chunk of a long payload.
    pub chunk_since: Option<Instant>,
}

impl<L: Link> Begun<L> {
    /// Queues a request, as soon as there is a slot for it. Waiting for the reply sends it.
    pub async fn begin(link: Arc<L>, call: &Call<'_>, until: Instant) -> Result<Self, Error> {
        note(link.shared().options.observer.as_ref(), Step::Write(call.kind));
        let ticket = loop {
            let listener = {
                let mut mux = link.shared().mux();
                if let Some(ticket) = mux.begin(call)? {
                    break ticket;
                }
                link.shared().room.listen()
            };
            if Instant::now() >= until {
                let sentence = "too many requests are in flight on the connection";
                return Err(Error::Unusable(sentence.to_owned()));
            }
            L::listen(listener, until).await;
        };
        Ok(Self { link, ticket: Some(ticket), kind: call.kind, chunk_since: None })
    }

    /// Sends a request at once; `None` if its connection has no free slot.
    pub fn now(link: Arc<L>, call: &Call<'_>) -> Option<Self> {
        let ticket = link.shared().mux().begin(call).ok().flatten()?;
        note(link.shared().options.observer.as_ref(), Step::Write(call.kind));
        link.nudge();
        Some(Self { link, ticket: Some(ticket), kind: call.kind, chunk_since: None })
    }

    /// Sends a request that ends with a chunk of a long payload. `call` leaves the chunk out. It is
    /// sent from its own memory, without a copy, unless other data is waiting to be sent.
    pub fn chunk(link: Arc<L>, call: &Call<'_>, chunk: &[u8]) -> Option<Self> {
        let shared = link.shared();
        let (ticket, piece) = shared.mux().begin_before(call, chunk).ok().flatten()?;
        note(shared.options.observer.as_ref(), Step::Write(call.kind));
        shared.chunks.fetch_add(1, Ordering::Relaxed);
        let chunk_since = Some(Instant::now());
        if let Some(mut piece) = piece {
            // An error here occurs again when the rest is sent, and is handled there.
            let count = link.send_now([piece.unsent(), chunk]).unwrap_or(0);
            piece.advance_over(chunk, count);
            shared.mux().give_piece(piece, count);
        }
        if shared.mux().has_unsent() {
            link.nudge();
        }
        Some(Self { link, ticket: Some(ticket), kind: call.kind, chunk_since })
    }

    /// Names the memory for the chunk with which the reply will end. If the reply has begun to
    /// arrive already, or is short, it contains the chunk itself.
    pub fn set_place(&self, place: Place) {
        self.link.shared().mux().set_place(self.ticket.expect("the reply was not read"), place);
    }

    /// Whether the connection has no other requests in flight than chunks of long payloads.
    pub fn is_unshared(&self) -> bool {
        let shared = self.link.shared();
        shared.mux().busy() <= shared.chunks.load(Ordering::Relaxed)
    }

    /// Sends what the socket had no room for before, and waits for the reply until the given time;
    /// `None` if it has not arrived. After a subscribe request the ticket names the subscription.
    pub async fn look(&mut self, until: Instant) -> Result<Option<(Ticket, Vec<u8>)>, Error> {
        let ticket = self.ticket.expect("a reply comes once");
        self.link.flush(until).await;
        self.link.wait(ticket, until).await;
        let finished = self.link.shared().mux().finish(ticket);
        if !matches!(finished, Ok(None)) {
            self.ticket = None;
            self.link.shared().room.notify_additional(1);
            note(self.link.shared().options.observer.as_ref(), Step::Done(self.kind));
        }
        Ok(finished?.map(|reply| (ticket, reply)))
    }

    /// The connection on which the request was sent.
    pub fn link(&self) -> &Arc<L> {
        &self.link
    }

    /// Waits for the reply and returns its frame. The buffer can be given back to the mux or kept.
    pub async fn reply(mut self, deadline: Deadline) -> Result<Vec<u8>, Error> {
        if let Some((_, reply)) = self.look(deadline.at).await? {
            return Ok(reply);
        }
        let is_refused = self.ticket.is_some_and(|it| self.link.shared().mux().accept_refusal(it));
        if is_refused && let Some((_, refusal)) = self.look(deadline.at).await? {
            return Ok(refusal);
        }
        note(self.link.shared().options.observer.as_ref(), Step::Done(self.kind));
        Err(Error::Timeout { after: deadline.timeout })
    }
}

impl<L: Link> Drop for Begun<L> {
    fn drop(&mut self) {
        let shared = self.link.shared();
        if self.chunk_since.is_some() {
            shared.chunks.fetch_sub(1, Ordering::Relaxed);
        }
        if let Some(ticket) = self.ticket {
            shared.mux().abandon(ticket);
            shared.room.notify_additional(1);
            self.link.nudge();
        }
    }
}

/// The deadline of a request, over all connections that it needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    pub at: Instant,
    /// The original timeout, for the error message.
    pub timeout: Duration,
}

impl Deadline {
    /// A deadline `timeout` from now.
    pub fn after(timeout: Duration) -> Self {
        /// Larger timeouts, with which programs express "never", would overflow.
        const LONGEST: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
        Self { at: Instant::now() + timeout.min(LONGEST), timeout }
    }

    /// A deadline at a given time.
    pub fn at(at: Instant) -> Self {
        Self { at, timeout: at.saturating_duration_since(Instant::now()) }
    }

    /// The time until the deadline.
    pub fn left(self) -> Duration {
        self.at.saturating_duration_since(Instant::now())
    }
}

/// Sends a request and waits for its reply.
pub(crate) async fn exchange<L: Link>(
    link: &Arc<L>,
    call: &Call<'_>,
    deadline: Deadline,
) -> Result<Vec<u8>, Error> {
    Begun::begin(Arc::clone(link), call, deadline.at).await?.reply(deadline).await
}
