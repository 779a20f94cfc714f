//! Request and reply: a message and the answer to it in one call.
//!
//! The request is an ordinary message with headers: the name of the reply queue, a text that the
//! answer repeats, and that it may come in parts. Request and answer expire when the caller's
//! deadline has passed. A caller that stops waiting earlier withdraws its request.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use ringway_protocol::limits::DOWNLOAD_BYTES_MAX;
use ringway_protocol::name::REPLIES_PREFIX;
use ringway_protocol::options::CALL_TTL_MS;
use ringway_protocol::record::{ATTEMPT, CORRELATION, PART, PARTS, REPLY_TO};
use ringway_protocol::request::Download;
use ringway_protocol::{BlobId, Code, QueueId, QueueOptions, Reply, Request};
use ringway_requests::words::{Ask, Withdraw};

use super::queues::{declared, opened};
use super::restoring::is_unknown;
use super::{TakeOptions, Transferred, check_name};
#[cfg(doc)]
use crate::Client;
use crate::batch::Batch;
use crate::error::{Error, invalid};
use crate::link::hub::{Hub, To};
use crate::link::{Deadline, Link};
use crate::new_message::{IntoBytes, NewMessage};
use crate::placed::Placed;
use crate::random;
use crate::taken::{Message, Taken};

/// The server deletes a reply queue that is unused for this long. A waiting take counts as use.
const IDLE: Duration = Duration::from_secs(60);
/// The longest wait that the server allows for a take.
const WAIT_MAX: Duration = Duration::from_secs(3600);
/// How long after the deadline the reply of the last take may arrive.
const ON_ITS_WAY: Duration = Duration::from_millis(100);
/// Reply queues of other clients whose ids are remembered.
const REMEMBERED_MAX: usize = 1024;
/// Names that are tried for a reply queue on the nearest shard: enough for 256 shards.
const NAMES_TRIED: u32 = 4096;

/// Further names that are tried while they belong to Raft groups without a majority.
const OTHER_NAMES_MAX: u32 = 32;
/// The pause between two takes from a reply queue in such a group.
const ABSENT_PAUSE: Duration = Duration::from_millis(100);

/// Unused reply queues that are kept for later requests.
const SPARE_MAX: usize = 64;

/// The reply queues that a client knows.
#[derive(Debug, Default)]
pub(crate) struct ReplyQueues {
    /// The client's own reply queues that are not in use.
    spare: Vec<ReplyQueue>,
    /// Ids of other clients' reply queues by name, for answers.
    of_others: HashMap<String, QueueId>,
}

/// A queue for the answers to this client's requests. One request uses it at a time.
#[derive(Debug)]
struct ReplyQueue {
    name: String,
    queue: QueueId,
    used: Instant,
    asked: u64,
    /// The sequence after that of the last message that was taken.
    next: u64,
}

/// An answer to a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Answer {
    taken: Taken,
    /// The whole payload, if it came in several parts.
    joined: Option<Vec<u8>>,
}

impl Answer {
    /// The answer's message, with its headers; of a long answer, the last part.
    pub fn message(&self) -> Message<'_> {
        self.taken.message(0).expect("an answer is one message")
    }

    /// The payload of the answer.
    pub fn payload(&self) -> &[u8] {
        self.joined.as_deref().unwrap_or(self.message().record.payload)
    }

    /// The attempt of the job that has given the answer, from 1.
    pub fn attempt(&self) -> u32 {
        attempt_of(&self.message())
    }
}

/// What a worker has sent before its answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Progress<'a> {
    /// The bytes that the worker has sent.
    pub payload: &'a [u8],
    /// The attempt of the job, from 1. A further attempt sends its progress from the beginning.
    pub attempt: u32,
}

/// Gets the progress of a request.
type Listener<'a> = Option<&'a mut (dyn FnMut(Progress<'_>) + Send)>;

/// A request that is withdrawn if this is dropped while it has `call`.
struct Pending<'a, L: Link> {
    hub: &'a Hub<L>,
    queue: QueueId,
    call: Option<Withdraw>,
}

impl<L: Link> Drop for Pending<'_, L> {
    fn drop(&mut self) {
        if let Some(call) = self.call.take() {
            self.hub.tell_control(self.queue, &Ask::Withdraw(call));
        }
    }
}

client_methods! {
    /// Puts a request into a queue and waits for the answer that a worker gives with
    /// [`Client::finish`] or [`Client::reply`].
    ///
    /// [`Error::JobFailed`] if the request has become a dead letter.
    /// [`Error::NoAnswer`] if no answer arrived before the deadline. The request has then expired,
    /// unless a worker is processing it. A late answer is dropped. If the future of the async
    /// client is dropped, a request that has not begun never does.
    ///
    /// ```no_run
    /// use std::time::Duration;
    /// use ringway_client::{Client, Options};
    ///
    /// let mut client = Client::connect("127.0.0.1:7311", &Options::default())?;
    /// let prices = client.open("prices")?;
    /// let answer = client.request(prices, "what is 7 worth?", Duration::from_secs(2))?;
    /// println!("{:?}", answer.payload());
    /// # Ok::<(), ringway_client::Error>(())
    /// ```
    fn request<'a>(
        &self,
        queue: QueueId,
        payload: impl IntoBytes<'a>,
        deadline: Duration,
    ) -> Result<Answer, Error> {
        self.request_message(queue, NewMessage::new(payload), deadline).await
    }

    /// Like [`Client::request`], for a message with a key, a priority or headers of its own.
    fn request_message(
        &self,
        queue: QueueId,
        message: NewMessage<'_>,
        deadline: Duration,
    ) -> Result<Answer, Error> {
        self.ask_worker(queue, message, deadline, None).await
    }

    /// Like [`Client::request_message`], and passes the job's progress to a function. `patience`
    /// begins again after each message, so a job that makes progress can take any time.
    fn request_with_progress(
        &self,
        queue: QueueId,
        message: NewMessage<'_>,
        patience: Duration,
        progress: impl FnMut(Progress<'_>) + Send,
    ) -> Result<Answer, Error> {
        let mut progress = progress;
        self.ask_worker(queue, message, patience, Some(&mut progress)).await
    }

    /// Answers a request: puts `payload` into the reply queue that its header names, with its
    /// correlation and time to live. [`Code::NoSuchQueue`] if that queue no longer exists.
    ///
    /// This does not acknowledge the request; [`Client::reply_and_ack`] does both.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use ringway_client::{Client, Options, TakeOptions};
    /// # let mut client = Client::connect("127.0.0.1:7311", &Options::default())?;
    /// # let prices = client.open("prices")?;
    /// let wait = TakeOptions { wait: Duration::from_secs(60), ..Default::default() };
    /// let taken = client.take(prices, &wait)?;
    /// for message in taken.messages() {
    ///     client.reply_and_ack(&taken, &message, "12.50")?;
    /// }
    /// # Ok::<(), ringway_client::Error>(())
    /// ```
    fn reply<'a>(
        &self,
        message: &Message<'_>,
        payload: impl IntoBytes<'a>,
    ) -> Result<Placed, Error> {
        let (name, batch) = (reply_to(message)?, answer(message, payload)?);
        let placed = self.put_batch(self.queue_of_requester(name).await?, &batch).await;
        if !self.forget_if_unknown(name, &placed) {
            return placed;
        }
        self.put_batch(self.queue_of_requester(name).await?, &batch).await
    }

    /// Answers and acknowledges a request together, as [`Client::transfer`] does.
    fn reply_and_ack<'a>(
        &self,
        taken: &Taken,
        message: &Message<'_>,
        payload: impl IntoBytes<'a>,
    ) -> Result<Transferred, Error> {
        let (name, batch) = (reply_to(message)?, answer(message, payload)?);
        let ranges = [message.range()];
        let transferred =
            self.transfer(taken, &ranges, self.queue_of_requester(name).await?, &batch).await;
        if !self.forget_if_unknown(name, &transferred) {
            return transferred;
        }
        self.transfer(taken, &ranges, self.queue_of_requester(name).await?, &batch).await
    }
}

impl<L: Link> Hub<L> {
    async fn ask_worker(
        &self,
        queue: QueueId,
        message: NewMessage<'_>,
        timeout: Duration,
        listener: Listener<'_>,
    ) -> Result<Answer, Error> {
        let deadline = Deadline::after(timeout);
        let mut own = self.reply_queue(deadline).await?;
        own.asked += 1;
        let (reply_to, correlation) = (own.name.clone(), format!("{:x}", own.asked));
        let ttl = timeout.clamp(Duration::from_millis(1), Duration::from_millis(CALL_TTL_MS));
        let message = message
            .time_to_live(ttl)
            .header(REPLY_TO, reply_to.clone())
            .header(CORRELATION, correlation.clone())
            .header(PARTS, "1");
        let new_id = (message.own_id().is_none() && !self.spreading.is_spread(queue))
            .then(|| format!("call-{:016x}{:016x}", random::number(), random::number()));
        let id = new_id.clone().or_else(|| message.own_id().map(str::to_owned));
        let call = Withdraw { reply_to, correlation: correlation.clone(), id };
        let mut pending = Pending { hub: self, queue, call: Some(call) };
        let put = self.put_request(queue, message, new_id, deadline).await;
        pending.call.take_if(|_| put.as_ref().is_err_and(|error| !error.fate_unknown()));
        put?;
        let answer = match self.answer_to(&mut own, &correlation, deadline, listener).await {
            // The take may still be waiting at the server and would receive the next answer, so
            // this queue cannot be reused.
            Err(Error::Timeout { .. }) => None,
            answer => {
                let answer = answer?;
                let mut reply_queues = self.reply_queues();
                if reply_queues.spare.len() < SPARE_MAX {
                    reply_queues.spare.push(own);
                }
                answer
            }
        };
        // The request is answered, or has expired.
        pending.call = None;
        let answer = answer.ok_or(Error::NoAnswer { after: timeout })?;
        if answer.message().header(PART) == Some(b"failed") {
            let error = String::from_utf8_lossy(answer.payload()).into_owned();
            return Err(Error::JobFailed { error });
        }
        Ok(answer)
    }

    /// Puts a request. It gets the new id unless its queue is spread, and so has no ids.
    async fn put_request(
        &self,
        queue: QueueId,
        message: NewMessage<'_>,
        new_id: Option<String>,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let mut batch = Batch::default();
        if let Some(id) = new_id {
            batch.add(&message.clone().id(id))?;
            match self.put_within(queue, None, &batch, deadline).await {
                Err(error) if error.code() == Some(Code::Unsupported) => batch.clear(),
                placed => return placed.map(drop),
            }
        }
        batch.add(&message)?;
        self.put_within(queue, None, &batch, deadline).await.map(drop)
    }

    /// The id of another client's reply queue.
    async fn queue_of_requester(&self, name: &str) -> Result<QueueId, Error> {
        let known = self.reply_queues().of_others.get(name).copied();
        if let Some(queue) = known {
            return Ok(queue);
        }
        check_name(name)?;
        let queue = self.call(&Request::Open { name }, opened).await?;
        let mut reply_queues = self.reply_queues();
        if reply_queues.of_others.len() == REMEMBERED_MAX {
            reply_queues.of_others.clear();
        }
        reply_queues.of_others.insert(name.to_owned(), queue);
        Ok(queue)
    }

    /// Forgets the id of a reply queue that does not exist any more. It may exist again under
    /// another id.
    fn forget_if_unknown<T>(&self, name: &str, result: &Result<T, Error>) -> bool {
        is_unknown(result) && self.reply_queues().of_others.remove(name).is_some()
    }

    /// A reply queue that no other request uses.
    async fn reply_queue(&self, deadline: Deadline) -> Result<ReplyQueue, Error> {
        let connected = self.link(To::Any, deadline.at, Duration::ZERO).await?.0.shared().since;
        let spare = self.reply_queues().spare.pop();
        let (mut name, asked, mut next) = match spare {
            Some(it) if it.used.elapsed() < IDLE / 2 && it.used >= connected => return Ok(it),
            // The server may have deleted it. Declaring it again finds or creates it.
            Some(spare) => (spare.name, spare.asked, spare.next),
            None => (self.reply_queue_name(), 0, 0),
        };
        let (mut queue, mut names) = (self.declare_replies(&name, deadline).await, 0);
        while queue.as_ref().is_err_and(is_absent) && names < OTHER_NAMES_MAX {
            (name, next, names) = (any_name(), 0, names + 1);
            queue = self.declare_replies(&name, deadline).await;
        }
        Ok(ReplyQueue { name, queue: queue?, used: Instant::now(), asked, next })
    }

    async fn declare_replies(&self, name: &str, deadline: Deadline) -> Result<QueueId, Error> {
        let options = QueueOptions {
            idle_ms: IDLE.as_millis() as u64,
            wait_max_ms: WAIT_MAX.as_millis() as u32,
            deliveries_max: 0,
            ..QueueOptions::default()
        };
        let declare = Request::Declare { name, options: Some(options) };
        self.call_within(deadline, &declare, declared).await.map(|(queue, _)| queue)
    }

    /// A unique name that belongs to the shard of the bootstrap connection, if possible.
    fn reply_queue_name(&self) -> String {
        let base = any_name();
        // One name in as many as there are shards belongs to that shard.
        let mut names = (0..NAMES_TRIED).map(|number| format!("{base}-{number}"));
        names.find(|name| self.is_near(name) != Some(false)).unwrap_or(base)
    }

    /// Reads the payload of an answer that is one message of more than 64 KiB.
    async fn long_answer(
        &self,
        queue: QueueId,
        (blob, total): (BlobId, u64),
        deadline: Deadline,
    ) -> Result<Vec<u8>, Error> {
        let mut payload = Vec::new();
        while (payload.len() as u64) < total {
            let offset = payload.len() as u64;
            let download = Download { queue, blob, offset, length: DOWNLOAD_BYTES_MAX };
            let read = read!(Reply::Downloaded { bytes: bytes @ [_, ..], .. } => bytes.to_vec());
            payload.extend(self.call_within(deadline, &Request::Download(download), read).await?);
        }
        Ok(payload)
    }

    /// Waits for the answer with this correlation. Other messages are late answers and are dropped.
    async fn answer_to(
        &self,
        own: &mut ReplyQueue,
        correlation: &str,
        mut deadline: Deadline,
        mut listener: Listener<'_>,
    ) -> Result<Option<Answer>, Error> {
        let (mut taken, mut begun) = (Taken::default(), Vec::new());
        let mut lost_connection = None;
        loop {
            let (left, late) = (deadline.left(), Deadline::at(deadline.at + ON_ITS_WAY));
            let wait = left.min(WAIT_MAX);
            let options = TakeOptions { wait, acknowledged: true, ..TakeOptions::default() };
            let count = self.take_within(own.queue, &options, &mut taken, late).await;
            if is_unknown(&count) {
                // The server was restarted. A worker that has the request finds the reply queue by
                // its name.
                own.queue = self.declare_replies(&own.name, late).await?;
                (own.next, begun) = (0, Vec::new());
                continue;
            }
            match count {
                Err(error)
                    if error.ends_connection() && error.fate_unknown() && !left.is_zero() =>
                {
                    lost_connection = Some(error);
                    continue;
                }
                // The request is stored, so its caller must not take this for a refusal.
                Err(error) if is_absent(&error) && left.is_zero() => return Ok(None),
                Err(error) if is_absent(&error) => {
                    L::sleep(left.min(ABSENT_PAUSE)).await;
                    continue;
                }
                count => count?,
            };
            if let Some(message) = taken.message(0) {
                // A gap shows that a message has ended with that connection. It may have been a
                // part of the answer.
                let is_next =
                    std::mem::replace(&mut own.next, message.sequence + 1) == message.sequence;
                lost_connection.take().filter(|_| !is_next).map_or(Ok(()), Err)?;
            }
            own.used = Instant::now();
            let is_it =
                |message: &Message<'_>| message.header(CORRELATION) == Some(correlation.as_bytes());
            let first = taken.message(0).filter(is_it);
            match first.map(|message| (message.header(PART), message.record.payload)) {
                None => {}
                Some((Some(b"progress"), payload)) => {
                    if let Some((listener, message)) = listener.as_mut().zip(first) {
                        listener(Progress { payload, attempt: attempt_of(&message) });
                        deadline = Deadline::after(deadline.timeout);
                    }
                }
                Some((Some(b"more"), part)) => begun.extend_from_slice(part),
                Some((_, last)) => {
                    let joined = match first.and_then(|message| message.record.blob()) {
                        Some(blob) => Some(self.long_answer(own.queue, blob, late).await?),
                        None => (!begun.is_empty()).then(|| [&begun, last].concat()),
                    };
                    return Ok(Some(Answer { taken, joined }));
                }
            }
            if taken.is_empty() && left.saturating_sub(wait).is_zero() {
                return Ok(None);
            }
        }
    }
}

/// The attempt that has sent a part of an answer.
fn attempt_of(part: &Message<'_>) -> u32 {
    part.header(ATTEMPT).and_then(|it| str::from_utf8(it).ok()?.parse().ok()).unwrap_or(1)
}

/// A unique name for a reply queue.
fn any_name() -> String {
    format!("{REPLIES_PREFIX}{:016x}{:016x}", random::number(), random::number())
}

/// Whether a queue is not served at the moment, although its server is connected.
fn is_absent(error: &Error) -> bool {
    matches!(error, Error::Refused { code: Code::Draining, .. })
}

/// The reply queue that a request names.
fn reply_to<'a>(message: &Message<'a>) -> Result<&'a str, Error> {
    let header = message.header(REPLY_TO).and_then(|name| std::str::from_utf8(name).ok());
    header.ok_or(invalid(Code::Malformed, "the message does not say where its answer goes"))
}

/// The answer to a request, as a batch.
fn answer<'a>(message: &Message<'_>, payload: impl IntoBytes<'a>) -> Result<Batch, Error> {
    let mut answer = NewMessage::new(payload);
    if let Some(correlation) = message.header(CORRELATION) {
        answer = answer.header(CORRELATION, correlation);
    }
    let ttl_ms = message.record.traits().ttl_ms;
    if ttl_ms > 0 {
        answer = answer.time_to_live(Duration::from_millis(ttl_ms));
    }
    let mut batch = Batch::default();
    batch.add(&answer)?;
    Ok(batch)
}
