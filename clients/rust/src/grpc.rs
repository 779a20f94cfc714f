//! A client over gRPC, for networks that only let HTTP/2 through.
//!
//! ```no_run
//! use ringway_client::{NewMessage, Options, TakeOptions, tokio::Client};
//!
//! # async fn example() -> Result<(), ringway_client::Error> {
//! let client = Client::over_grpc("10.0.0.7:7311", &Options::default()).await?;
//! client.declare("orders", None).await?;
//! client.put("orders", &[NewMessage::new("one coffee")]).await?;
//! let taken = client.take("orders", &TakeOptions::default()).await?;
//! client.ack(&taken, &[taken.all()]).await?;
//! # Ok(())
//! # }
//! ```
//!
//! Queues are named in each call. Calls share a few connections, which are made again when they
//! end. A call whose connection ends is repeated if repeating it is harmless, or if the server has
//! not seen it. A put that the server may have seen is not repeated, since the service does not
//! detect repeats. A payload can be as long as the server's longest message, and is sent and
//! received as a whole.

mod again;
mod connector;
mod control;
mod status;
mod subscription;
mod words;

pub use subscription::Subscription;

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ringway_proto as proto;
use ringway_proto::ingest_service_client::IngestServiceClient;
use ringway_proto::queue_service_client::QueueServiceClient;
use ringway_protocol::frame::Kind;
use ringway_protocol::reply::Settlement;
use ringway_protocol::request::Range;
use ringway_protocol::{Code, GroupId, QueueOptions};
use tokio::time::{timeout, timeout_at};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status};

use self::again::Attempts;
use self::connector::{Connector, Host};
use crate::address::resolve_url;
use crate::error::{Error, invalid};
use crate::link::Deadline;
use crate::link::hub::Again;
use crate::new_message::NewMessage;
use crate::observer::{Step, note};
use crate::options::Options;
use crate::placed::Placed;
use crate::requests::{Retry, TakeOptions, milliseconds};
use crate::taken::Taken;
use crate::{MovedAll, QueuePatch};

/// Connections of a client, which the server distributes over its shards.
const CONNECTIONS: usize = 4;
/// Bytes of the longest answer. The server bounds it.
const ANSWER_BYTES_MAX: usize = usize::MAX;

/// A client for async tasks. It is cheap to clone, and any number of tasks can share it.
#[derive(Clone, Debug)]
pub struct Client {
    pool: Arc<Pool>,
    group: String,
}

#[derive(Debug)]
struct Pool {
    channels: Vec<Channel>,
    next: AtomicUsize,
    token: Option<MetadataValue<Ascii>>,
    options: Options,
}

/// Messages that were taken, as [`Taken`], with the name of their lease in this service.
#[derive(Clone, Debug)]
pub struct Delivery {
    queue: String,
    lease: String,
    taken: Taken,
}

impl Deref for Delivery {
    type Target = Taken;

    fn deref(&self) -> &Taken {
        &self.taken
    }
}

impl crate::tokio::Client {
    /// Connects a client that uses gRPC instead of the native protocol to `host:port`.
    pub async fn over_grpc(address: &str, options: &Options) -> Result<Client, Error> {
        Client::connect(address, options).await
    }
}

impl Client {
    /// Connects at once, so that a wrong address is reported here. Tries only once.
    pub async fn connect(address: &str, options: &Options) -> Result<Self, Error> {
        let wrong = |sentence| invalid(Code::InvalidOption, sentence);
        let (address, options) = &resolve_url(address, options.clone());
        let endpoints = address.split(',').map(|host| endpoint(host, options));
        let endpoints = endpoints.collect::<Result<Vec<_>, _>>()?;
        let token = match &*options.current_token() {
            "" => None,
            token => Some(format!("Bearer {token}").parse().map_err(|_| wrong("no such token"))?),
        };
        note(options.observer.as_ref(), Step::Connect);
        let mut first = Err(status::unanswered(address));
        for endpoint in &endpoints {
            // Resolving the name and trying the addresses may each take the time to connect.
            if first.is_err()
                && let Ok(outcome) = timeout(2 * options.connect_timeout, endpoint.connect()).await
            {
                first = outcome.map_err(|error| status::unreached(address, &error));
            }
        }
        let mut channels = vec![first?];
        note(options.observer.as_ref(), Step::Connected);
        // The other connections are made when they are needed, at least one to each host.
        let others = endpoints.iter().cycle().take(endpoints.len().max(CONNECTIONS - 1));
        channels.extend(others.map(Host::connect_lazy));
        let (next, options) = (AtomicUsize::new(0), options.clone());
        Ok(Self { pool: Arc::new(Pool { channels, next, token, options }), group: String::new() })
    }

    /// A client that shares the connections of this one, and takes messages for another consumer
    /// group.
    pub fn with_group(&self, name: &str) -> Self {
        Self { pool: Arc::clone(&self.pool), group: name.to_owned() }
    }

    /// Creates a queue, or finds it with equal options. Returns whether it was created.
    pub async fn declare(&self, queue: &str, options: Option<QueueOptions>) -> Result<bool, Error> {
        let options = options.as_ref().map(words::options).transpose()?;
        let queue = queue.into();
        self.send_declare(proto::DeclareRequest { queue, options, ..Default::default() }).await
    }

    /// See [`Client::declare_with`](crate::Client::declare_with). Returns whether it was created.
    pub async fn declare_with(&self, queue: &str, options: &QueuePatch) -> Result<bool, Error> {
        self.declare_named(queue, options, false).await
    }

    /// See [`Client::declare_or_update`](crate::Client::declare_or_update).
    pub async fn declare_or_update(
        &self,
        queue: &str,
        options: &QueuePatch,
    ) -> Result<bool, Error> {
        self.declare_named(queue, options, true).await
    }

    async fn declare_named(
        &self,
        queue: &str,
        options: &QueuePatch,
        update: bool,
    ) -> Result<bool, Error> {
        let definition = Some(words::converted(options)?);
        let queue = queue.into();
        self.send_declare(proto::DeclareRequest { queue, options: None, definition, update }).await
    }

    /// Changes the options that are given, all or none, and returns the values of all.
    pub async fn alter_with(&self, queue: &str, options: &QueuePatch) -> Result<QueuePatch, Error> {
        let request = proto::AlterRequest {
            queue: queue.into(),
            definition: Some(words::converted(options)?),
        };
        let call = async |channel, request| QueueServiceClient::new(channel).alter(request).await;
        words::converted(&self.ask(Kind::Alter, request, Duration::ZERO, call).await?)
    }

    /// Returns the values of all options of a queue.
    pub async fn options_of(&self, queue: &str) -> Result<QueuePatch, Error> {
        let request = proto::GetDefinitionRequest { queue: queue.into() };
        let call =
            async |channel, request| QueueServiceClient::new(channel).get_definition(request).await;
        words::converted(&self.ask(Kind::Describe, request, Duration::ZERO, call).await?)
    }

    /// Brings the dead letters of a queue back, wherever they are. Waits for up to an hour.
    pub async fn redrive_into(&self, queue: &str) -> Result<MovedAll, Error> {
        let (request, hour) =
            (proto::RedriveRequest { queue: queue.into() }, Duration::from_secs(3600));
        let call = async |channel, request| QueueServiceClient::new(channel).redrive(request).await;
        let proto::RedriveResponse { moved, refused } =
            self.ask(Kind::Move, request, hour, call).await?;
        Ok(MovedAll { moved, refused })
    }

    async fn send_declare(&self, request: proto::DeclareRequest) -> Result<bool, Error> {
        let call = async |channel, request| QueueServiceClient::new(channel).declare(request).await;
        Ok(self.ask(Kind::Declare, request, Duration::ZERO, call).await?.created)
    }

    /// Puts messages together: all of them or none.
    pub async fn put(&self, queue: &str, messages: &[NewMessage<'_>]) -> Result<Placed, Error> {
        messages.iter().try_for_each(|it| it.check_id().and(it.check_ttl()))?;
        let messages = messages.iter().map(words::message).collect();
        let request = proto::IngestRequest { queue: queue.to_owned(), messages };
        let held = self.pool.options.held_timeout;
        let call = async |channel, request| IngestServiceClient::new(channel).ingest(request).await;
        Ok(words::placed(&self.ask(Kind::Put, request, held, call).await?))
    }

    /// Takes messages under a lease. If the future is dropped, messages that arrive later return to
    /// the queue.
    pub async fn take(&self, queue: &str, options: &TakeOptions) -> Result<Delivery, Error> {
        let request = self.wanted(queue, options)?;
        let until = Deadline::after(options.wait);
        // With an async closure that borrows, the compiler cannot prove this future `Send`.
        let call = move |channel, mut request: Request<proto::TakeRequest>| async move {
            // A repeated take waits only for the remaining time.
            request.get_mut().wait_ms = milliseconds(until.left());
            let client = QueueServiceClient::new(channel);
            client.max_decoding_message_size(ANSWER_BYTES_MAX).take(request).await
        };
        let delivery = self.ask(Kind::Take, request, options.wait, call).await?;
        Ok(words::delivery(queue, delivery))
    }

    fn wanted(&self, queue: &str, options: &TakeOptions) -> Result<proto::TakeRequest, Error> {
        if options.acknowledged || options.group != GroupId::DEFAULT {
            let sentence = "over gRPC a take has a lease, and `with_group` names its group";
            return Err(invalid(Code::InvalidOption, sentence));
        }
        Ok(proto::TakeRequest {
            queue: queue.to_owned(),
            messages_max: options.messages_max,
            bytes_max: options.bytes_max,
            wait_ms: milliseconds(options.wait),
            lease_ms: milliseconds(options.lease),
            group: self.group.clone(),
            in_parts: false,
        })
    }

    /// Acknowledges ranges of a delivery.
    pub async fn ack(&self, taken: &Delivery, ranges: &[Range]) -> Result<Settlement, Error> {
        let (queue, lease) = (taken.queue.clone(), taken.lease.clone());
        let request = proto::AckRequest { queue, lease, messages: words::indices(ranges)? };
        let call = async |channel, request| QueueServiceClient::new(channel).ack(request).await;
        Ok(words::settlement(self.ask(Kind::Ack, request, Duration::ZERO, call).await?))
    }

    /// Returns ranges of a delivery to the queue, and sets when they are delivered again.
    pub async fn nack(
        &self,
        taken: &Delivery,
        ranges: &[Range],
        retry: Retry,
    ) -> Result<Settlement, Error> {
        let delay_ms = match retry {
            Retry::After(time) => milliseconds(time).max(1),
            Retry::BackOff | Retry::Never => 0,
        };
        let request = proto::NackRequest {
            queue: taken.queue.clone(),
            lease: taken.lease.clone(),
            messages: words::indices(ranges)?,
            delay_ms,
            dead_letter: retry == Retry::Never,
        };
        let call = async |channel, request| QueueServiceClient::new(channel).nack(request).await;
        Ok(words::settlement(self.ask(Kind::Nack, request, Duration::ZERO, call).await?))
    }

    /// Extends the lease of a delivery to `lease` from now, or to the queue's lease time if that is
    /// zero. Returns the new time.
    pub async fn extend(&self, taken: &Delivery, lease: Duration) -> Result<Duration, Error> {
        let request = proto::ExtendRequest {
            queue: taken.queue.clone(),
            lease: taken.lease.clone(),
            lease_ms: milliseconds(lease),
        };
        let call = async |channel, request| QueueServiceClient::new(channel).extend(request).await;
        let extended = self.ask(Kind::Extend, request, Duration::ZERO, call).await?;
        Ok(Duration::from_millis(extended.lease_ms.into()))
    }

    /// Subscribes to messages, which the server then sends as they become ready. At most
    /// `messages_max` of them are unsettled at a time. `wait` of the options is ignored.
    pub async fn subscribe(
        &self,
        queue: &str,
        options: &TakeOptions,
    ) -> Result<Subscription, Error> {
        Subscription::begin(self.clone(), self.wanted(queue, options)?).await
    }

    /// Makes a call. It may take the reply timeout plus `longer`. Repeats it if its connection is
    /// lost and repeating is safe.
    async fn ask<Q: Clone, A>(
        &self,
        kind: Kind,
        request: Q,
        longer: Duration,
        call: impl AsyncFn(Channel, Request<Q>) -> Result<Response<A>, Status>,
    ) -> Result<A, Error> {
        self.ask_as(kind, Again::of(kind), request, longer, call).await
    }

    /// Makes a call whose kind does not say whether it may be repeated.
    async fn ask_as<Q: Clone, A>(
        &self,
        kind: Kind,
        again: Again,
        request: Q,
        longer: Duration,
        call: impl AsyncFn(Channel, Request<Q>) -> Result<Response<A>, Status>,
    ) -> Result<A, Error> {
        let (pool, mut attempts) = (&self.pool, Attempts::default());
        let observer = pool.options.observer.as_ref();
        let deadline = Deadline::after(pool.options.reply_timeout.saturating_add(longer));
        loop {
            let mut request = pool.request(request.clone());
            request.set_timeout(deadline.left());
            note(observer, Step::Write(kind));
            let answered = timeout_at(deadline.at.into(), call(pool.channel(), request)).await;
            note(observer, Step::FirstByte);
            note(observer, Step::Done(kind));
            let error = match answered {
                Ok(Ok(answer)) => return Ok(answer.into_inner()),
                Ok(Err(why)) => status::error(&why),
                Err(_) => return Err(Error::Timeout { after: deadline.timeout }),
            };
            if deadline.left().is_zero() && error.fate_unknown() {
                return Err(Error::Timeout { after: deadline.timeout });
            }
            attempts.go_on(error, again, &pool.options).await?;
        }
    }
}

impl Pool {
    fn channel(&self) -> Channel {
        let next = self.next.fetch_add(1, Ordering::Relaxed) % self.channels.len();
        self.channels[next].clone()
    }

    fn request<Q>(&self, message: Q) -> Request<Q> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("authorization", token.clone());
        }
        request
    }
}

/// Says how connections to one host are made.
fn endpoint(address: &str, options: &Options) -> Result<Host, Error> {
    let wrong = || invalid(Code::InvalidOption, "the address is not host:port");
    let scheme = if options.tls.is_some() { "https" } else { "http" };
    // With https, tonic would add its own encryption to that of the connector.
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|_| wrong())?
        .origin(format!("{scheme}://{address}").parse().map_err(|_| wrong())?)
        .connect_timeout(options.connect_timeout)
        .http2_keep_alive_interval(options.heartbeat)
        .keep_alive_timeout(options.heartbeat)
        .tcp_nodelay(true);
    let encrypted = options.tls.clone().map(|tls| Connector { address: address.to_owned(), tls });
    Ok(Host { endpoint, encrypted })
}
