//! Subscriptions: messages that the server pushes.

use std::io::ErrorKind::WouldBlock;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringway_protocol::frame::Kind;
use ringway_protocol::request::{Credit, Subscribe};
use ringway_protocol::{Code, GroupId, QueueId, Reply, Request, SubscriptionId};

use super::milliseconds;
use super::pace::Pace;
use super::queues::done;
use crate::error::Error;
use crate::link::endpoint::Endpoint;
use crate::link::hub::{Hub, To, understand};
use crate::link::{Begun, Deadline, Link, exchange};
use crate::taken::Taken;
use crate::wire::mux::{Call, Pushed, Ticket};
use crate::wire::outbox::Outbox;

/// The least time for restoring a queue after a restart. A program may poll with a wait of zero,
/// and would otherwise never get messages again.
const RESTORE_MIN: Duration = Duration::from_secs(1);
/// How long a subscription waits for the first attempt to reach its shard on another host. Unlike a
/// request, it stays on the connection on which it begins.
const SHORTCUT_WAIT: Duration = Duration::from_millis(100);
/// The time between two attempts while the Raft group of the queue has no majority.
const ABSENT_PAUSE: Duration = Duration::from_millis(500);

/// Options of a subscription. By default the number of unsettled messages follows the speed of the
/// consumer, and leases last as long as the queue's lease time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SubscribeOptions {
    /// The consumer group.
    pub group: GroupId,
    /// Most unsettled messages: 1 to 65,536, or [`SubscribeOptions::AUTOMATIC`].
    pub messages: u32,
    /// Most bytes of unsettled records, up to 8 MiB; 0 for 256 KiB.
    pub bytes: u32,
    /// Most messages of one delivery, up to 4,096; 0 for that limit.
    pub batch_max: u32,
    /// The lease time of a delivery; zero for the queue's lease time.
    pub lease: Duration,
    /// Most messages a second; 0 for no limit.
    pub rate: u32,
}

impl SubscribeOptions {
    /// As many messages as the consumer processes in a tenth of a second, 1 to 1,024. A slow
    /// consumer thus keeps few messages from consumers that are free.
    ///
    /// The client measures the time between two calls of `next`. A consumer that collects messages
    /// before it settles them gets more.
    pub const AUTOMATIC: u32 = u32::MAX;
}

impl Default for SubscribeOptions {
    fn default() -> Self {
        Self {
            group: GroupId::DEFAULT,
            messages: Self::AUTOMATIC,
            bytes: 1 << 20,
            batch_max: 0,
            lease: Duration::ZERO,
            rate: 0,
        }
    }
}

/// A subscription of the blocking or the async client, with its options, so that the client can
/// subscribe again on another connection.
#[derive(Debug)]
pub(crate) struct Subscribed<L: Link> {
    hub: Arc<Hub<L>>,
    subscribe: Subscribe,
    home: Attachment<L>,
    restored: u64,
    /// `None` if the program sets the credit.
    pace: Option<Pace>,
    /// Whether a delivery that is dropped returns its unsettled messages.
    gives_back: bool,
    /// Whether it is that of a pool, in which each handler holds only its own job.
    pub is_of_pool: bool,
}

/// The relation of a subscription to a connection.
#[derive(Debug)]
enum Attachment<L: Link> {
    Detached,
    /// The request was sent, and its reply is awaited.
    Requested(Begun<L>, Arc<Endpoint<L>>),
    Active(ActiveSubscription<L>),
}

/// A subscription on a connection.
#[derive(Debug)]
struct ActiveSubscription<L: Link> {
    link: Arc<L>,
    ticket: Ticket,
    id: SubscriptionId,
}

impl<L: Link> Subscribed<L> {
    pub async fn begin(
        hub: &Arc<Hub<L>>,
        queue: QueueId,
        options: &SubscribeOptions,
        gives_back: bool,
    ) -> Result<Self, Error> {
        let pace = (options.messages == SubscribeOptions::AUTOMATIC).then(Pace::default);
        let subscribe = Subscribe {
            queue,
            group: options.group,
            messages: pace.as_ref().map_or(options.messages, Pace::credit),
            bytes: options.bytes,
            batch_max: options.batch_max,
            lease_ms: milliseconds(options.lease),
            rate: options.rate,
        };
        hub.learn_parts(hub.directory.current(queue)).await;
        let (hub, home) = (Arc::clone(hub), Attachment::Detached);
        let mut subscribed =
            Self { hub, subscribe, home, restored: 0, pace, gives_back, is_of_pool: false };
        let deadline = subscribed.hub.deadline();
        match subscribed.attach(deadline.at).await? {
            true => {
                subscribed.hub.subscribed.notify(1);
                Ok(subscribed)
            }
            false => Err(Error::Timeout { after: deadline.timeout }),
        }
    }

    /// Subscribes on the connection to a shard of the queue. Returns whether the subscription is
    /// active; if the time was too short, the next call continues.
    async fn attach(&mut self, until: Instant) -> Result<bool, Error> {
        loop {
            let (begun, endpoint) = match &mut self.home {
                Attachment::Active(_) => return Ok(true),
                Attachment::Requested(begun, endpoint) => (begun, endpoint),
                Attachment::Detached => match self.request_subscription(until).await {
                    Err(Error::Connect { source, .. }) if source.kind() == WouldBlock => {
                        return Ok(false);
                    }
                    asked => {
                        asked?;
                        continue;
                    }
                },
            };
            let looked = begun.look(until).await;
            let (link, endpoint) = (Arc::clone(begun.link()), Arc::clone(endpoint));
            let (ticket, reply) = match looked {
                Ok(None) => return Ok(false),
                Ok(Some(answered)) => answered,
                Err(error) => {
                    self.home = Attachment::Detached;
                    endpoint.lost(&error);
                    if Instant::now() < until {
                        continue;
                    }
                    return if error.may_pass() { Ok(false) } else { Err(error) };
                }
            };
            self.home = Attachment::Detached;
            match understand(&reply, read!(Reply::Subscribed { subscription } => subscription)) {
                Ok(id) => self.home = Attachment::Active(ActiveSubscription { link, ticket, id }),
                Err(error) => {
                    let is_unknown = error.code() == Some(Code::NoSuchQueue);
                    let deadline = Deadline::at(until.max(Instant::now() + RESTORE_MIN));
                    let queue = &mut self.subscribe.queue;
                    if !self.hub.follow(queue, is_unknown, deadline).await? {
                        return Err(error);
                    }
                }
            }
        }
    }

    /// Sends the subscribe request, connecting if necessary.
    async fn request_subscription(&mut self, until: Instant) -> Result<(), Error> {
        let queue = self.hub.directory.current(self.subscribe.queue);
        let group = self.hub.directory.current_group(queue, self.subscribe.group);
        let request = Request::Subscribe(Subscribe { queue, group, ..self.subscribe });
        let write = |outbox: &mut Outbox, number| outbox.request(&request, number);
        let call = Call { kind: Kind::Subscribe, queue, write: &write };
        let to = To::Part(queue, self.hub.subscribing(queue));
        let (link, endpoint) = self.hub.link(to, until, SHORTCUT_WAIT).await?;
        self.subscribe.queue = queue;
        match Begun::begin(link, &call, until).await {
            Ok(begun) => self.home = Attachment::Requested(begun, endpoint),
            Err(error) if Instant::now() >= until => return Err(error),
            // The connection has just ended, so the next attempt makes another one.
            Err(_) => {}
        }
        Ok(())
    }

    pub async fn next(&mut self, wait: Duration) -> Result<Option<Taken>, Error> {
        let until = Deadline::after(wait).at;
        self.keep_pace();
        let mut looked = false;
        loop {
            // A subscription cannot begin without credit, so a paused one waits until it gets some.
            if matches!(self.home, Attachment::Detached) && self.subscribe.messages == 0 {
                L::sleep(Deadline::at(until).left()).await;
                return Ok(None);
            }
            let Attachment::Active(ActiveSubscription { link, ticket, .. }) = &self.home else {
                match self.attach(until).await {
                    Ok(true) => {}
                    Err(Error::Refused { code: Code::Draining, .. }) if Instant::now() < until => {
                        L::sleep(ABSENT_PAUSE.min(Deadline::at(until).left())).await;
                        continue;
                    }
                    other => return other.map(|_| None),
                }
                self.restored += 1;
                self.pace.iter_mut().for_each(Pace::begin_anew);
                continue;
            };
            let (link, ticket) = (Arc::clone(link), *ticket);
            let pushed = link.shared().mux().next_pushed(ticket);
            match pushed {
                Ok(Some(pushed)) => match self.hand_out(pushed, &*link) {
                    // The queue was spread further.
                    Err(Error::Refused { code: Code::NoSuchLease, .. }) => {
                        self.hub.learn_parts(self.subscribe.queue).await;
                    }
                    Ok(mut taken) if taken.has_blobs && self.gives_back => {
                        Box::pin(self.hub.load_all(&mut taken)).await?;
                        return Ok(Some(taken));
                    }
                    taken => return taken.map(Some),
                },
                Ok(None) if looked && Instant::now() >= until => return Ok(None),
                Ok(None) => link.wait(ticket, until).await,
                Err(error) => {
                    self.detach(false);
                    if !error.may_pass() {
                        return Err(error);
                    }
                    if looked && Instant::now() >= until {
                        // The next call subscribes again or returns the error.
                        return Ok(None);
                    }
                }
            }
            looked = true;
        }
    }

    fn hand_out(&mut self, pushed: Pushed, link: &L) -> Result<Taken, Error> {
        let (mut taken, Pushed { frame, since }) = (Taken::default(), pushed);
        if let Err(error) = taken.fill(self.subscribe.queue, frame) {
            // The server has ended the subscription and sent the reason.
            self.detach(false);
            return Err(error);
        }
        // If the messages have waited in the client, extends their lease, so that the consumer has
        // the whole time.
        let Taken { queue, lease, lease_ms, .. } = taken;
        let a_tenth = Duration::from_millis(lease_ms.into()) / 10;
        if since.is_some_and(|since| since.elapsed() >= a_tenth) {
            link.shared().mux().tell(&Request::Extend { queue, lease, lease_ms });
            link.nudge();
        }
        let unsettled = self.pace.as_mut().map(|pace| pace.hand_out(taken.count()));
        if !self.is_of_pool {
            self.hub.note_held(&mut taken);
        }
        let home = self.gives_back.then(|| Arc::clone(&self.hub));
        taken.track(home.map(|hub| hub as _), unsettled);
        Ok(taken)
    }

    /// Adapts the credit to the speed of the consumer.
    fn keep_pace(&mut self) {
        let Some(messages) = self.pace.as_mut().and_then(Pace::ask) else { return };
        self.subscribe.messages = messages;
        let Attachment::Active(ActiveSubscription { link, id: subscription, .. }) = &self.home
        else {
            return;
        };
        let Subscribe { queue, bytes, .. } = self.subscribe;
        let credit = Credit { queue, subscription: *subscription, messages, bytes };
        link.shared().mux().tell(&Request::Credit(credit));
        link.nudge();
    }

    /// Sends a request on the connection of the subscription, which shows that the consumer is
    /// alive. It does not wait for the reply.
    #[cfg(feature = "tokio")]
    pub fn show_life(&self) {
        if let Attachment::Active(ActiveSubscription { link, .. }) = &self.home {
            link.shared().mux().tell(&Request::Ping);
            link.nudge();
        }
    }

    /// Fails if the server has ended the connection of the subscription.
    #[cfg(feature = "tokio")]
    pub async fn confirm(&self) -> Result<(), Error> {
        self.ask(|_| Request::Ping, |_| Some(())).await.map(drop)
    }

    /// How often the client has subscribed again because the connection had ended.
    pub fn restored(&self) -> u64 {
        self.restored
    }

    pub fn id(&self) -> Option<SubscriptionId> {
        if let Attachment::Active(active) = &self.home { Some(active.id) } else { None }
    }

    /// Sends a request on the connection of the subscription.
    async fn ask<T>(
        &self,
        request: impl FnOnce(SubscriptionId) -> Request<'static>,
        read: impl FnOnce(Reply<'_>) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        let Attachment::Active(active) = &self.home else { return Ok(None) };
        let request = request(active.id);
        let write = |outbox: &mut Outbox, number| outbox.request(&request, number);
        let call = Call { kind: request.kind(), queue: QueueId(0), write: &write };
        let reply = exchange(&active.link, &call, self.hub.deadline()).await?;
        understand(&reply, read).map(Some)
    }

    pub async fn credit(&mut self, messages: u32, bytes: u32) -> Result<(), Error> {
        (self.subscribe.messages, self.subscribe.bytes, self.pace) = (messages, bytes, None);
        let queue = self.subscribe.queue;
        let credit =
            |subscription| Request::Credit(Credit { queue, subscription, messages, bytes });
        self.ask(credit, done).await.map(|_| ())
    }

    pub async fn unsubscribe(mut self) -> Result<u64, Error> {
        let queue = self.subscribe.queue;
        let unsubscribe = |subscription| Request::Unsubscribe { queue, subscription };
        let returned =
            self.ask(unsubscribe, read!(Reply::Unsubscribed(messages) => messages)).await;
        // No delivery follows that reply.
        self.detach(returned.is_err());
        returned.map(|messages| messages.unwrap_or(0))
    }

    /// Removes the subscription from its connection. `tell` sends an unsubscribe request as well.
    fn detach(&mut self, tell: bool) {
        let home = std::mem::replace(&mut self.home, Attachment::Detached);
        if let Attachment::Active(ActiveSubscription { link, ticket, id }) = home {
            link.shared().mux().end_subscription(ticket, tell.then_some(id));
            if tell {
                link.nudge();
            }
        }
    }
}

impl<L: Link> Drop for Subscribed<L> {
    fn drop(&mut self) {
        self.detach(true);
    }
}
