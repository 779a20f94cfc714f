//! `Call`: a job for a worker pool, and what its worker answers.
//!
//! Each call has a reply queue, which is deleted when the call ends. If the connection ends first,
//! no request can delete it: then its messages expire, and it is deleted as an idle queue. A
//! call that ends without its answer is withdrawn, so that its job does not begin.

use super::messages::Messages;
use super::{wire, written};
use crate::queues::{Queues, Refused, Taken, TakenMessage, random_id};
use crate::response::{Body, Source};
use bytes::Bytes;
use http::Response;
use prost::Message;
use ringway_proto::{CallPart, CallRequest};
use ringway_protocol::name::REPLIES_PREFIX;
use ringway_protocol::options::CALL_TTL_MS;
use ringway_protocol::record::{ATTEMPT, CORRELATION, PART, PARTS, REPLY_TO, SESSION};
use ringway_protocol::request::Take;
use ringway_protocol::{Attribute, Code, GroupId, Level, QueueId, QueueOptions, Request};
use ringway_requests::words::{Ask, Withdraw, to_json};
use std::time::Duration;
use tonic::Status;

/// Milliseconds for which a reply queue and its messages are kept while the caller reads nothing.
const KEPT_MS: u64 = 300_000;
/// Milliseconds that a take waits at a time.
const WAIT_MS: u32 = 10_000;
/// Names that are tried for a reply queue while they belong to Raft groups without a majority.
const NAMES_MAX: u32 = 32;
/// Most parts of an answer that are taken at once.
const PARTS_MAX: u32 = 64;
/// Bytes that a take asks for: so few that all calls of a connection may wait at the same time.
const TAKE_BYTES: u32 = 8 << 10;
/// Bytes of an error in a status. Each may take three in its header, and clients accept 8 KiB.
const ERROR_BYTES_MAX: usize = 2_000;

/// Puts the job, with the name of a new queue for the answer.
pub async fn call(
    queues: &Queues,
    mut messages: Messages,
    deadline: Option<Duration>,
) -> Result<Response<Body>, Status> {
    let CallRequest { queue, message, session } = messages.only().await?;
    let (mut answer, name) = Answer::expect_anywhere(queues).await?;
    let mut message = message.unwrap_or_default();
    let own = [(REPLY_TO, &*name), (CORRELATION, "1"), (PARTS, "1"), (SESSION, &*session)];
    // They replace those of a job that a worker passes on with all its headers.
    let own = own.into_iter().filter(|(_, value)| !value.is_empty());
    message.headers.extend(own.map(|(name, value)| (name.into(), value.to_owned().into())));
    let message = message.encode_to_vec();
    let mut job = wire::message(&message)?;
    let has_ttl = job.attributes.iter().any(|it| matches!(it, Attribute::TimeToLiveMs(_)));
    if !has_ttl {
        let ttl_ms = deadline.map_or(CALL_TTL_MS, |deadline| deadline.as_millis() as u64 + 1);
        job.attributes.push(Attribute::TimeToLiveMs(ttl_ms));
    }
    let id = job.id().map(|id| String::from_utf8_lossy(id).into_owned());
    let job = [job];
    let put = queues.on(&queue, async |queue| queues.put(queue, &job).await.map(|_| queue));
    answer.call = Some((put.await?, Withdraw { reply_to: name, correlation: "1".into(), id }));
    Ok(Body::of(answer, None).into_grpc())
}

/// The parts of an answer as they come. It owns the reply queue.
struct Answer {
    queues: Queues,
    queue: QueueId,
    /// The job's queue, and what withdraws the job.
    call: Option<(QueueId, Withdraw)>,
    /// When the last take began.
    asked_ns: u64,
    /// How the call ends, once the last part has come.
    end: Option<Result<(), Status>>,
}

impl Answer {
    /// Also returns the name of the reply queue.
    async fn expect_anywhere(queues: &Queues) -> Result<(Self, String), Refused> {
        let mut names = 1;
        loop {
            let name = format!("{REPLIES_PREFIX}{}", random_id());
            match Self::expect(queues, &name).await {
                Err(why) if why.code == Code::Draining && names < NAMES_MAX => names += 1,
                answer => return Ok((answer?, name)),
            }
        }
    }

    async fn expect(queues: &Queues, name: &str) -> Result<Self, Refused> {
        let options = QueueOptions {
            idle_ms: KEPT_MS,
            ttl_ms: KEPT_MS,
            deliveries_max: 0,
            level: Level::OnlyMemory,
            ..QueueOptions::default()
        };
        let (queue, _) = queues.declare_with_id(name, Some(options)).await?;
        let asked_ns = queues.session.executor().now().ns;
        Ok(Self { queues: queues.clone(), queue, call: None, asked_ns, end: None })
    }

    async fn take(&mut self) -> Result<Taken, Status> {
        let now_ns = self.queues.session.executor().now().ns;
        if now_ns - std::mem::replace(&mut self.asked_ns, now_ns) >= KEPT_MS * 1_000_000 {
            let sentence = "the client has read nothing for five minutes, so the answer is lost";
            return Err(Status::data_loss(sentence));
        }
        let take = Take {
            queue: self.queue,
            messages_max: PARTS_MAX,
            bytes_max: TAKE_BYTES,
            wait_ms: WAIT_MS,
            lease_ms: 0,
            group: GroupId::default(),
            acknowledged: false,
        };
        Ok(self.queues.take_from(take, false).await?)
    }

    /// Appends a message of the answer. A long payload becomes several parts.
    async fn write(&self, message: &TakenMessage<'_>, parts: &mut Vec<u8>) -> Result<(), Refused> {
        let is_progress = message.record.header(PART) == Some(b"progress");
        let attempt = message.record.header(ATTEMPT).and_then(|it| str::from_utf8(it).ok());
        let attempt = attempt.and_then(|it| it.parse().ok()).unwrap_or(1);
        let mut add = |payload| parts.extend(written(&CallPart { payload, is_progress, attempt }));
        let Some(long) = message.long else {
            add(Bytes::copy_from_slice(message.record.payload));
            return Ok(());
        };
        let mut offset = 0;
        while offset < long.bytes {
            let piece = self.queues.read_long(self.queue, long, offset).await?;
            offset += piece.len() as u64;
            add(piece);
        }
        Ok(())
    }
}

impl Source for Answer {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(end) = self.end.clone() {
                return end.map(|()| None);
            }
            let taken = self.take().await?;
            let mut parts = Vec::new();
            for message in taken.messages() {
                self.end = match message.record.header(PART) {
                    Some(b"failed") => Some(Err(aborted(message.record.payload))),
                    kind => {
                        self.write(&message, &mut parts).await?;
                        kind.is_none().then_some(Ok(()))
                    }
                };
                // A job that has run twice may have answered twice.
                if self.end.is_some() {
                    break;
                }
            }
            match self.queues.acknowledge(&taken).await {
                // The next take brings these parts again.
                Err(why) if why.code == Code::Stale && self.end.is_none() => continue,
                Err(why) if self.end.is_none() => return Err(why.into()),
                // After the last part, the messages go with their queue.
                _ => drop(taken.hand_on()),
            }
            if !parts.is_empty() {
                return Ok(Some(parts.into()));
            }
        }
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        // The shard carries out a request even if its reply is not awaited.
        if let Some((queue, call)) = self.call.take().filter(|_| self.end.is_none()) {
            let ask = to_json(&Ask::Withdraw(call));
            drop(self.queues.session.ask(Request::Control { queue, ask: &ask }));
        }
        drop(self.queues.session.ask(Request::Delete { queue: self.queue }));
    }
}

/// The status of a call whose job has failed with this error.
fn aborted(error: &[u8]) -> Status {
    let error = String::from_utf8_lossy(error);
    match error.split_at(error.floor_char_boundary(ERROR_BYTES_MAX)) {
        ("", "") => Status::aborted("the job has failed, and its worker gave no reason"),
        (all, "") => Status::aborted(all),
        (first, rest) => Status::aborted(format!("{first} [{} more bytes]", rest.len())),
    }
}
