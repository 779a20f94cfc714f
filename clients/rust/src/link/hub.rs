//! Sends each request over the right connection, and repeats it if that connection ends.
//!
//! A request goes to the shard that owns its queue: over a connection to that shard or, while
//! there is none, over the first one to the address that the program gave (the bootstrap address).
//! If a connection ends before the reply, the request is repeated on the next one where that is
//! harmless. Otherwise the error says that the request may have been carried out.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, Weak};
use std::time::{Duration, Instant};

use event_listener::Event;
use ringway_protocol::frame::{Frame, Kind};
use ringway_protocol::{Code, QueueId, Reply};

use super::endpoint::Endpoint;
use super::state::{ClientState, State};
use super::{Deadline, Link, exchange};
use crate::address::resolve_url;
use crate::batch::Batch;
use crate::error::{Error, Loss};
use crate::held::Holdings;
use crate::options::Options;
use crate::random;
use crate::requests::{Batcher, Directory, ReplyQueues, Spreading};
use crate::wire::arrived::frame_of;
use crate::wire::mux::Call;
use crate::wire::server::Server;

/// Empty batches that a client keeps for reuse, and the most bytes of each.
const BATCHES_KEPT_MAX: usize = 64;
const BATCH_KEPT_BYTES_MAX: usize = 64 << 10;
/// The shortest and the longest time between two checks of all connections, and the longest one
/// while there are subscriptions: several checks have to fit into a lease of their messages.
const LOOK: Duration = Duration::from_millis(100);
const LOOK_MAX: Duration = Duration::from_secs(10);
const LOOK_AT_SUBSCRIPTIONS: Duration = Duration::from_millis(250);

/// The destination of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum To<'a> {
    /// Any shard.
    Any,
    /// The shard that runs the partition with this number.
    Partition(usize),
    /// The shard that runs this part of a queue.
    Part(QueueId, usize),
    /// The shard that runs the partition of this queue name.
    Name(&'a str),
}

impl To<'_> {
    pub fn queue(queue: QueueId) -> Self {
        To::Partition(queue.partition())
    }
}

/// Whether a request may be repeated after it may have been carried out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Again {
    /// A repeat changes nothing.
    Harmless,
    /// A repeat may take effect a second time.
    Never,
}

impl Again {
    pub fn of(kind: Kind) -> Self {
        if kind.is_repeatable() { Again::Harmless } else { Again::Never }
    }
}

/// The connections of a client, and the state that its requests share.
#[derive(Debug)]
pub(crate) struct Hub<L: Link> {
    pub options: Arc<Options>,
    pub state: Arc<ClientState>,
    bootstrap: Arc<Endpoint<L>>,
    shards: RwLock<Arc<Shards<L>>>,
    /// This client's id as a producer, and the number of its next message. All queues share the
    /// numbers, since a producer may leave some out.
    pub producer: u64,
    pub numbers: AtomicU64,
    /// Empty batches whose memory is reused.
    batches: Mutex<Vec<Batch>>,
    /// Queues for the answers to requests.
    pub reply_queues: Mutex<ReplyQueues>,
    /// The queues that the client opened or declared.
    pub directory: Directory,
    pub spreading: Spreading,
    pub holdings: Holdings,
    /// Notified when a subscription begins.
    pub subscribed: Event,
    /// The client's senders, to be flushed when it is closed.
    senders: Mutex<Vec<Weak<Batcher<L>>>>,
    /// The first error that a sender could not report before it was dropped.
    unreported_error: Mutex<Option<Error>>,
    moves: Mutex<Vec<Weak<AwaitedMove>>>,
}

/// A move of the server for whose end a call waits.
#[derive(Debug)]
pub(crate) struct AwaitedMove {
    pub queue: QueueId,
    pub id: String,
}

#[derive(Debug)]
struct Shards<L> {
    server: Option<Server>,
    endpoints: Vec<Arc<Endpoint<L>>>,
}

impl<L: Link> Hub<L> {
    pub fn new(address: &str, options: Options) -> Arc<Self> {
        let (address, options) = resolve_url(address, options);
        let (options, state) = (Arc::new(options), Arc::new(ClientState::default()));
        if address.contains(',') {
            state.hosts.known().given = address.split(',').map(str::to_owned).collect();
        }
        let endpoint = Endpoint::new(address, Arc::clone(&options), Arc::clone(&state));
        let hub = Arc::new(Self {
            options,
            state,
            bootstrap: Arc::new(endpoint),
            shards: RwLock::new(Arc::new(Shards { server: None, endpoints: Vec::new() })),
            producer: random::number(),
            numbers: AtomicU64::new(0),
            batches: Mutex::default(),
            reply_queues: Mutex::default(),
            directory: Directory::default(),
            spreading: Spreading::default(),
            holdings: Holdings::default(),
            subscribed: Event::new(),
            senders: Mutex::default(),
            moves: Mutex::default(),
            unreported_error: Mutex::default(),
        });
        if !hub.options.idle_timeout.is_zero() {
            L::spawn(maintain_connections(Arc::downgrade(&hub)));
        }
        hub
    }

    /// The address that the program gave, without its scheme and its token.
    #[cfg(feature = "tokio")]
    pub fn address_given(&self) -> &str {
        &self.bootstrap.address
    }

    /// An empty batch, which may reuse the memory of an earlier one.
    pub fn spare_batch(&self) -> Batch {
        let mut batches = self.batches.lock().unwrap_or_else(PoisonError::into_inner);
        batches.pop().unwrap_or_default()
    }

    /// Keeps a batch's memory for reuse, within the limits.
    pub fn keep_batch(&self, mut batch: Batch) {
        let mut batches = self.batches.lock().unwrap_or_else(PoisonError::into_inner);
        if batches.len() < BATCHES_KEPT_MAX && batch.as_bytes().len() <= BATCH_KEPT_BYTES_MAX {
            batch.clear();
            batches.push(batch);
        }
    }

    pub fn reply_queues(&self) -> MutexGuard<'_, ReplyQueues> {
        self.reply_queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn moves(&self) -> MutexGuard<'_, Vec<Weak<AwaitedMove>>> {
        self.moves.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn shards(&self) -> Arc<Shards<L>> {
        Arc::clone(&self.shards.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns true if queues with this name are on the shard that answers at the bootstrap
    /// address; `None` before the first connection.
    pub fn is_near(&self, name: &str) -> Option<bool> {
        let shards = self.shards();
        let welcome = &shards.server.as_ref()?.welcome;
        Some(welcome.shard_named(name) == usize::from(welcome.shard))
    }

    /// The connection to the bootstrap address; see [`Endpoint::link`].
    pub async fn bootstrap(&self, until: Option<Instant>) -> Result<Arc<L>, Error> {
        if let Some(link) = self.bootstrap.ready() {
            return Ok(link);
        }
        let link = self.bootstrap.link(until).await?;
        self.learn(&link.shared().server);
        Ok(link)
    }

    /// Stores the ways to the shards if they have changed.
    fn learn(&self, server: &Server) {
        let old = self.shards();
        if old.server.as_ref() == Some(server) {
            return;
        }
        let shard = |number| {
            let way = server.way_to(number);
            match old.endpoints.iter().find(|it| it.way.as_ref() == Some(&way)) {
                Some(shard) => Arc::clone(shard),
                None => {
                    let (options, state) = (Arc::clone(&self.options), Arc::clone(&self.state));
                    Arc::new(Endpoint::of_shard(way, options, state))
                }
            }
        };
        let count = if self.options.shard_aware { server.welcome.shards } else { 0 };
        let endpoints = (0..count).map(shard).collect();
        let shards = Arc::new(Shards { server: Some(server.clone()), endpoints });
        *self.shards.write().unwrap_or_else(PoisonError::into_inner) = shards;
    }

    /// The connection for a request, if it exists.
    pub fn ready(&self, to: To<'_>) -> Option<Arc<L>> {
        let shards = self.shards();
        let Some(shard) = shards.owner(to) else { return self.bootstrap.ready() };
        let link = shard.ready();
        if link.is_none() && shard.is_out_of_reach() { self.bootstrap.ready() } else { link }
    }

    /// The connection for a request. Connects if necessary, until the given time. For `patience`,
    /// see [`Endpoint::link_to_shard`].
    pub async fn link(
        &self,
        to: To<'_>,
        until: Instant,
        patience: Duration,
    ) -> Result<(Arc<L>, Arc<Endpoint<L>>), Error> {
        if self.state.take_outage() {
            self.bootstrap.end_if_unused();
            self.shards().endpoints.iter().for_each(|shard| shard.end_if_unused());
        }
        if let Some(server) = self.state.take_election() {
            self.bootstrap.end_if_replaced(&server);
            self.shards().endpoints.iter().for_each(|shard| shard.end_if_replaced(&server));
            self.learn(&server);
        }
        let shards = self.shards();
        if let Some(shard) = shards.owner(to)
            && let Some(link) = shard.link_to_shard(until, patience).await
        {
            return Ok((link, Arc::clone(shard)));
        }
        let link = self.bootstrap(Some(until)).await?;
        Ok((link, Arc::clone(&self.bootstrap)))
    }

    /// The deadline of a request that does not wait at the server.
    pub fn deadline(&self) -> Deadline {
        Deadline::after(self.options.reply_timeout)
    }

    /// Sends a request to its destination and passes the reply to `read`, which returns `None` for
    /// a reply of the wrong kind.
    pub async fn ask<T>(
        &self,
        (to, again): (To<'_>, Again),
        call: &Call<'_>,
        deadline: Deadline,
        read: impl FnOnce(Reply<'_>) -> Option<T>,
    ) -> Result<T, Error> {
        let (link, reply) = self.send(to, again, call, deadline).await?;
        let result = understand(&reply, read);
        link.shared().mux().recycle(reply);
        if let Err(Error::Protocol(sentence)) = result {
            link.end(Loss::Protocol(sentence));
        }
        result
    }

    /// Sends a request to its destination, and repeats it where that is harmless. Returns the
    /// reply's frame with the connection on which it arrived. The deadline covers all attempts.
    pub async fn send(
        &self,
        to: To<'_>,
        again: Again,
        call: &Call<'_>,
        deadline: Deadline,
    ) -> Result<(Arc<L>, Vec<u8>), Error> {
        // Connecting has a deadline of its own, which starts again when the first connection is
        // lost.
        let to_connect = || Deadline::after(self.options.reply_timeout).at.min(deadline.at);
        let (mut until, mut before) = (to_connect(), None);
        loop {
            let (link, endpoint) = match self.link(to, until, Duration::ZERO).await {
                Ok(found) => found,
                Err(error) => return Err(error.after(before)),
            };
            let error = match exchange(&link, call, deadline).await {
                Ok(reply) if before.as_ref().is_some_and(Error::fate_unknown) => {
                    return check_repeat(call.kind, &reply).map(|()| (link, reply));
                }
                Ok(reply) => return Ok((link, reply)),
                Err(error) => error,
            };
            if error.ends_connection() {
                endpoint.lost(&error);
            }
            if before.is_none() {
                until = to_connect();
            }
            let harmless = again == Again::Harmless || !error.fate_unknown();
            let goes_on = error.ends_connection() && harmless && Instant::now() < until;
            let error = error.after(before);
            if !goes_on {
                return Err(error);
            }
            before = Some(error);
        }
    }

    /// Registers a sender, which is flushed before the client is closed.
    pub fn register_sender(&self, sender: &Arc<Batcher<L>>) {
        let mut senders = self.senders.lock().unwrap_or_else(PoisonError::into_inner);
        senders.retain(|known| known.strong_count() > 0);
        senders.push(Arc::downgrade(sender));
    }

    /// Waits until the messages of all senders are stored or refused, then ends all connections.
    /// Returns the first error that no sender has reported.
    pub async fn close(&self) -> Result<(), Error> {
        let known = self.senders.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let mut outcome = Ok(());
        for sender in known.iter().filter_map(Weak::upgrade) {
            outcome = outcome.and(sender.flush().await);
        }
        self.end();
        let unreported =
            self.unreported_error.lock().unwrap_or_else(PoisonError::into_inner).take();
        outcome.and(unreported.map_or(Ok(()), Err))
    }

    /// Keeps the error of a dropped sender, so that [`Hub::close`] can return it.
    pub fn keep_unreported_error(&self, error: Error) {
        self.unreported_error.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(error);
    }

    /// Ends all connections. Requests in flight fail.
    fn end(&self) {
        self.state.set(State::Closed);
        self.bootstrap.close();
        self.shards().endpoints.iter().for_each(|shard| shard.close());
    }
}

impl<L: Link> Drop for Hub<L> {
    fn drop(&mut self) {
        self.end();
    }
}

impl<L: Link> Shards<L> {
    /// Returns true if a shard has named other addresses than the last greeting.
    fn are_outdated(&self) -> bool {
        let differs = |known: &Server| self.endpoints.iter().any(|it| it.names_others(known));
        self.server.as_ref().is_some_and(differs)
    }

    /// The shard that a request should go to, unless the bootstrap address leads straight there.
    fn owner(&self, to: To<'_>) -> Option<&Arc<Endpoint<L>>> {
        let server @ Server { welcome, .. } = self.server.as_ref()?;
        let number = match to {
            To::Partition(partition) => welcome.shard_of(partition)?,
            To::Part(queue, part) => {
                welcome.shard_of((queue.partition() + part) % welcome.partitions.len())?
            }
            To::Name(name) => welcome.shard_named(name),
            To::Any => return None,
        };
        let is_there = usize::from(welcome.shard) == number && !server.is_passed_on();
        self.endpoints.get(number).filter(|_| !is_there)
    }
}

/// Fails with an unknown fate if a repeated change has not reached its queue, for example in a Raft
/// group without a majority. The attempt whose connection has ended may have been carried out.
fn check_repeat(kind: Kind, reply: &[u8]) -> Result<(), Error> {
    use Kind::{Ack, Alter, Bind, Control, Finish, Nack, Pause, Remove, Unbind, Workflow};
    let changes = [Ack, Alter, Bind, Control, Finish, Nack, Pause, Remove, Unbind, Workflow];
    match understand(reply, |_| Some(())) {
        Err(Error::Refused { code: Code::Draining, sentence }) if changes.contains(&kind) => {
            Err(Error::Goodbye { code: Code::Draining, sentence })
        }
        _ => Ok(()),
    }
}

/// Decodes a reply. A refusal becomes an error.
pub(crate) fn understand<T>(
    reply: &[u8],
    read: impl FnOnce(Reply<'_>) -> Option<T>,
) -> Result<T, Error> {
    let broken = |why| Loss::of(why).error(true);
    let frame: Frame<'_> = frame_of(reply).ok_or(Error::Protocol("a reply without a header"))?;
    match Reply::decode(frame).map_err(broken)? {
        Reply::Refused { code, sentence } => {
            Err(Error::Refused { code, sentence: sentence.to_owned() })
        }
        reply => read(reply).ok_or(Error::Protocol("the reply does not fit its request")),
    }
}

/// Checks all connections periodically while the client exists: closes idle ones, reads available
/// data, and extends the leases of deliveries that wait in the client.
async fn maintain_connections<L: Link>(hub: Weak<Hub<L>>) {
    let mut has_subscriptions = false;
    loop {
        let Some((idle, subscribed)) =
            hub.upgrade().map(|hub| (hub.options.idle_timeout, hub.subscribed.listen()))
        else {
            return;
        };
        let longest = if has_subscriptions { LOOK_AT_SUBSCRIPTIONS } else { LOOK_MAX };
        L::listen(subscribed, Instant::now() + (idle / 8).clamp(LOOK, longest)).await;
        let Some(hub) = hub.upgrade() else { return };
        let (now, shards) = (Instant::now(), hub.shards());
        has_subscriptions = false;
        for endpoint in std::iter::once(&hub.bootstrap).chain(&shards.endpoints) {
            has_subscriptions |= endpoint.maintain(now);
            endpoint.end_if_idle(now);
        }
        if shards.are_outdated() {
            // An unused connection has not noticed its end. Until there is a new greeting, shards
            // pass the requests on.
            hub.bootstrap.ready().iter().for_each(|link| link.read_available());
            if let Ok(link) = hub.bootstrap.link(Some(now + LOOK)).await {
                hub.learn(&link.shared().server);
            }
        }
    }
}
