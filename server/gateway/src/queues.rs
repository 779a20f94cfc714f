//! The queues as requests of HTTP and gRPC see them: by name, with owned replies.
//!
//! Each function is one or two frames of the native protocol and their replies. What a name stands
//! for is remembered, so that a put by name is one frame and not two.

/// Takes what is needed out of the reply to a request.
macro_rules! read {
    ($reply:pat => $value:expr) => {
        |reply: Reply<'_>| match reply {
            $reply => $value,
            _ => unreachable!("a shard replies to what it was asked"),
        }
    };
}

mod admin;
mod finishing;
mod jobs;
mod long;
mod names;
mod operating;
mod settings;
mod settling;
mod taking;
mod workflows;

pub use admin::{Figures, Paused};
pub use finishing::failed;
pub use jobs::check_given;
pub use names::{Known, random_id};
pub use taking::{Taken, TakenMessage};

use crate::budget::Budget;
use crate::connection::Shared;
use crate::grpc::Accepted;
use http::{HeaderMap, header};
use ringway_protocol::limits::FRAME_BYTES_MAX;
use ringway_protocol::reply::Receipt;
use ringway_protocol::request::{ChangeGroup, DEFAULT_GROUP_NAME, GroupOperation, put_prefix};
use ringway_protocol::{
    Attribute, Code, GroupId, Header, Kind, QueueId, QueueName, QueueOptions, Rejection, Reply,
    Request, Split, frame, record,
};
use ringway_requests::definition::Patch;
use ringway_requests::words::{Ask, Declare, Defined};
use ringway_shards::gateway::{Listing, PendingReply, Refusal, Session, TOO_FAST};
use ringway_shards::tracing::TRACE_PARENT;
use ringway_shards::users::is_same;
use std::borrow::Cow;
use std::cell::RefCell;
use std::ops::Deref;
use std::rc::Rc;

/// More messages than any batch has: a frame has a header for each.
pub const MESSAGES_MAX: usize = FRAME_BYTES_MAX / record::RECORD_HEADER_BYTES;

/// Why a request was refused.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refused {
    pub code: Code,
    pub sentence: Cow<'static, str>,
}

impl Refused {
    /// A limit of one user or address is no trouble of the host, which a proxy would then avoid.
    pub fn of_login(why: ringway_protocol::Rejection) -> Self {
        let is_limit = why.code == Code::TooManyConnections;
        Self::new(if is_limit { Code::QuotaExceeded } else { why.code }, why.sentence)
    }

    pub fn new(code: Code, sentence: impl Into<Cow<'static, str>>) -> Self {
        Self { code, sentence: sentence.into() }
    }

    pub fn option(sentence: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Code::InvalidOption, sentence)
    }
}

impl From<Rejection> for Refused {
    fn from(why: Rejection) -> Self {
        Self::new(why.code, why.sentence)
    }
}

impl From<Refusal<'_>> for Refused {
    fn from(why: Refusal<'_>) -> Self {
        Self::new(why.code, why.sentence.to_owned())
    }
}

/// A message to be put.
#[derive(Debug, Default)]
pub struct Message<'a> {
    pub attributes: Vec<Attribute<'a>>,
    pub payload: Cow<'a, [u8]>,
}

/// Times of a message that are Unix seconds: as milliseconds they lie between 1970 and 1973.
const UNIX_SECONDS: std::ops::Range<u64> = 100_000_000..100_000_000_000;

/// When a message becomes ready, in milliseconds since 1970.
pub fn due_at(at_ms: u64) -> Result<Attribute<'static>, Refused> {
    if UNIX_SECONDS.contains(&at_ms) {
        let sentence = format!("at_ms is {at_ms}, which is in seconds: write {at_ms}000");
        return Err(Refused::option(sentence));
    }
    Ok(Attribute::AtMs(at_ms))
}

/// Refuses a frame for which the shard would end the connection.
fn check(bytes: &[u8]) -> Result<(), Refused> {
    let Ok(Split::Frame(frame)) = frame::split(bytes, FRAME_BYTES_MAX) else {
        return Err(Refused::new(Code::TooLarge, "a batch is longer than 1 MiB"));
    };
    match Request::decode(frame) {
        Err(why) if why.code.closes() => Err(Refused::option(why.sentence)),
        // The shard refuses other mistakes.
        _ => Ok(()),
    }
}

/// Returns the part of a receipt that does not borrow from its reply.
fn without_runs(of: Receipt<'_>) -> Receipt<'static> {
    Receipt::plain(of.first_sequence, of.count, of.level, of.duplicate)
}

/// How a token is given.
const SCHEME: &[u8] = b"Bearer ";

/// The plane's queues, as one user of a connection asks for them. Each request has a clone, so this
/// is small.
#[derive(Clone)]
pub struct Queues {
    pub session: Session,
    connection: Rc<Connection>,
    /// The trace that the request belongs to, if any.
    trace: Option<Rc<Trace>>,
    /// The memory in which the request collects pages, if it does.
    listing: Option<Rc<RefCell<Listing>>>,
}

/// Headers of W3C Trace Context, by their names. Messages of the request get them, too.
type Trace = Vec<(&'static str, Box<[u8]>)>;

/// The longest value of such a header: more than the standard asks for.
const TRACE_BYTES_MAX: usize = 512;

/// Adds the trace of the request to a message that has none of its own.
fn add_trace<'a>(attributes: &mut Vec<Attribute<'a>>, trace: &'a Trace) {
    let is_trace = |attribute: &Attribute<'_>| match attribute {
        Attribute::Header { name, .. } => name.eq_ignore_ascii_case(TRACE_PARENT),
        _ => false,
    };
    if !attributes.iter().any(is_trace) {
        attributes.extend(trace.iter().map(|(name, value)| Attribute::Header { name, value }));
    }
}

fn trace_of(headers: &HeaderMap) -> Option<Rc<Trace>> {
    let header = |name| {
        let value = headers.get(name)?.as_bytes();
        (value.len() <= TRACE_BYTES_MAX).then(|| (name, value.into()))
    };
    let parent = header(TRACE_PARENT)?;
    Some(Rc::new(std::iter::once(parent).chain(header("tracestate")).collect()))
}

/// What all requests of a connection share.
pub struct Connection {
    pub shard: Rc<Shared>,
    /// For the bodies of requests, and for long messages in responses.
    pub incoming: Rc<Budget>,
    pub outgoing: Rc<Budget>,
    /// For the replies that waiting takes may get.
    waiting: Rc<Budget>,
    /// What the client has done with long messages of gRPC.
    pub accepted: Rc<Accepted>,
    /// The access key of the last request of SQS.
    pub signer: RefCell<Option<Rc<crate::sqs::Signer>>>,
}

impl Deref for Queues {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.connection
    }
}

impl Queues {
    pub fn new(session: Session, shard: Rc<Shared>) -> Self {
        let incoming = Rc::new(Budget::within(&shard.incoming_bytes));
        let (outgoing, waiting, accepted, signer) = Default::default();
        let connection = Connection { shard, incoming, outgoing, waiting, accepted, signer };
        Self { session, connection: Rc::new(connection), trace: None, listing: None }
    }

    /// Returns these queues for a request that [claims](ringway_operator::Server::hold) memory.
    pub fn for_listing(&self) -> Self {
        Self { listing: Some(Rc::new(Listing::new(&self.session).into())), ..self.clone() }
    }

    /// Returns an error if a load balancer should send new work elsewhere.
    pub fn ready(&self) -> Result<(), Refused> {
        if self.session.is_draining() || self.is_departing() {
            return Err(Refused::new(Code::Draining, "the server is going down"));
        }
        self.check_leader()?;
        // The client of another host asks about that one.
        let host = self.shard.cluster.as_ref().filter(|_| !self.session.is_remote());
        let unready = host.map_or(self.session.unready(), |host| host.ailment());
        self.session.turned_away().or(unready).map_or(Ok(()), |why| Err(why.into()))
    }

    /// Returns true if this host is about to stop, and the client has connected to it.
    pub fn is_departing(&self) -> bool {
        self.shard.departure.has_begun() && !self.session.is_remote()
    }

    /// Finds out which user makes the request. Refuses requests of unknown users, and those of
    /// clients that the server turns away.
    pub fn admit(&mut self, headers: &HeaderMap) -> Result<(), Refused> {
        if let Some(why) = self.session.turned_away() {
            return Err(why.into());
        }
        self.trace = trace_of(headers);
        self.log_in(headers)
    }

    /// Like [`Queues::admit`], but also admits a client that is turned away because the server is
    /// overloaded or ending: that is when its metrics are needed.
    pub fn admit_to_metrics(&mut self, headers: &HeaderMap) -> Result<(), Refused> {
        let of_server = [Code::TooManyConnections, Code::Overloaded, Code::Draining];
        match self.session.turned_away() {
            Some(why) if why == TOO_FAST || !of_server.contains(&why.code) => Err(why.into()),
            _ => self.log_in(headers),
        }
    }

    pub fn log_in(&mut self, headers: &HeaderMap) -> Result<(), Refused> {
        let given = headers.get(header::AUTHORIZATION).map(|value| value.as_bytes());
        let given = given.and_then(|value| value.split_at_checked(SCHEME.len()));
        let given = given.filter(|(scheme, _)| scheme.eq_ignore_ascii_case(SCHEME));
        let given = given.map(|(_, token)| token.trim_ascii_start()).unwrap_or_default();
        let outcome = self.session.log_in(given);
        let own = &self.shard.config.token;
        match outcome {
            Ok(()) if own.is_empty() || is_same(own, given) => Ok(()),
            Err(why) if why.code != Code::Unauthorized => Err(Refused::of_login(why)),
            _ => {
                let sentence = "the token is missing or wrong: send `authorization: Bearer TOKEN`";
                Err(Refused::new(Code::Unauthorized, sentence))
            }
        }
    }

    async fn ask<T>(
        &self,
        request: Request<'_>,
        read: impl FnOnce(Reply<'_>) -> T,
    ) -> Result<T, Refused> {
        self.ask_with(|out, number| request.encode(0, number, out), read).await
    }

    /// Asks with the frame that `write` appends.
    async fn ask_with<T>(
        &self,
        write: impl FnOnce(&mut Vec<u8>, u32),
        read: impl FnOnce(Reply<'_>) -> T,
    ) -> Result<T, Refused> {
        let reply = self.begin(QueueId(0), write)?.await?;
        Ok(read(reply.reply()?))
    }

    /// Asks for something, unless that would break the protocol: a client's mistake is refused here
    /// and does not end its connection. `queue` is that of a take.
    fn begin(
        &self,
        queue: QueueId,
        write: impl FnOnce(&mut Vec<u8>, u32),
    ) -> Result<PendingReply, Refused> {
        let checked = |out: &mut Vec<u8>, number| {
            let start = out.len();
            write(out, number);
            check(&out[start..])
        };
        self.session.ask_with(queue, checked, None)
    }

    /// Does something with the queue of a name. If what the name stood for before is gone, it is
    /// looked up again.
    pub async fn on<T>(
        &self,
        name: &str,
        act: impl AsyncFn(QueueId) -> Result<T, Refused>,
    ) -> Result<T, Refused> {
        let renames = self.session.renames(name);
        if let Some(queue) = self.shard.known.queue(name, renames) {
            match act(queue).await {
                Err(why) if why.code == Code::NoSuchQueue => self.shard.known.forget(name),
                done => return done,
            }
        }
        QueueName::new(name)?;
        let queue = self.ask(Request::Open { name }, read!(Reply::Opened { queue } => queue));
        let queue = queue.await?;
        self.shard.known.note(name, queue, renames);
        act(queue).await
    }

    /// Makes a queue, or finds it with these options; returns whether it was made. With `updates`,
    /// it changes the options that differ.
    pub async fn declare(
        &self,
        name: &str,
        options: Patch,
        updates: bool,
    ) -> Result<bool, Refused> {
        QueueName::new(name)?;
        let ask = Ask::Declare(Declare::new(name, options.clone()));
        match self.control_of::<Defined>(self.session.partition_of(name), &ask).await {
            Err(why) if updates && why.code == Code::Conflict => {
                self.control::<Defined>(name, &Ask::Update(options)).await.map(|_| false)
            }
            defined => Ok(defined?.created),
        }
    }

    /// Declares a queue of the gateway itself, and returns its id as well.
    pub async fn declare_with_id(
        &self,
        name: &str,
        options: Option<QueueOptions>,
    ) -> Result<(QueueId, bool), Refused> {
        QueueName::new(name)?;
        if let Some(options) = &options {
            options.check()?;
        }
        let declare = Request::Declare { name, options };
        self.ask(declare, read!(Reply::Declared { queue, created, .. } => (queue, created))).await
    }

    /// Adds a batch: all of it or nothing.
    pub fn put(
        &self,
        queue: QueueId,
        batch: &[Message<'_>],
    ) -> impl Future<Output = Result<Receipt<'static>, Refused>> {
        self.put_and(queue, batch, without_runs)
    }

    /// Adds a batch, and reads its receipt.
    pub async fn put_and<T>(
        &self,
        queue: QueueId,
        batch: &[Message<'_>],
        read: impl FnOnce(Receipt<'_>) -> T,
    ) -> Result<T, Refused> {
        // Rare and large: it would make every put's future larger.
        let uploaded = match batch.iter().any(Message::is_long) {
            true => Box::pin(self.upload_long(queue, batch)).await?,
            false => Vec::new(),
        };
        let put = |out: &mut Vec<u8>, number| {
            frame::write(out, Header::request(Kind::Put, 0, number), |out| {
                put_prefix(out, queue, batch.len() as u32);
                let mut uploaded = uploaded.iter();
                for message in batch {
                    let mut attributes = Cow::Borrowed(&message.attributes[..]);
                    if let Some(trace) = &self.trace {
                        add_trace(attributes.to_mut(), trace);
                    }
                    if !message.is_long() {
                        record::write(out, &attributes, &message.payload);
                        continue;
                    }
                    let blob = uploaded.next().expect("long payloads were uploaded").attribute();
                    attributes.to_mut().push(blob);
                    record::write(out, &attributes, &[]);
                }
            });
        };
        self.ask_with(put, read!(Reply::Put(receipt) => read(receipt))).await
    }

    /// Makes a group of consumers, or finds it; returns whether it was made.
    pub async fn declare_group(
        &self,
        queue: QueueId,
        name: &str,
        operation: GroupOperation,
    ) -> Result<bool, Refused> {
        let name = QueueName::check(name.as_bytes())?;
        let change = Request::Group(ChangeGroup { queue, name, operation });
        self.ask(change, read!(Reply::Group { changed, .. } => changed)).await
    }

    /// The number of a group.
    pub async fn group(&self, queue: QueueId, name: &str) -> Result<GroupId, Refused> {
        if name.is_empty() || name == DEFAULT_GROUP_NAME {
            return Ok(GroupId::default());
        }
        let found = read!(Reply::Groups(groups) => {
            groups.iter().find(|entry| entry.name == name).map(|entry| entry.group)
        });
        let found = self.ask(Request::Groups { queue }, found).await?;
        found.ok_or_else(|| Refused::new(Code::NoSuchGroup, "the queue has no group of that name"))
    }
}
