//! Pulls the messages of one consumer of JetStream.
//!
//! It asks for each batch, so that no message waits here for so long that JetStream sends it again.
//! It sends the requests itself, because the batches of async-nats sleep after a heartbeat, and
//! cannot be waited for together with those of other streams.

use std::ops::RangeInclusive;
use std::time::Duration;

use async_nats::jetstream::{self, Context, consumer::Info};
use async_nats::{Client, Subject, Subscriber};
use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout, timeout_at};

use super::source::filled;
use super::{ended, failed, stored};
use crate::bridge::Trouble;
use crate::message::{BYTES_MAX, MESSAGES_MAX, Message, has_room};

/// How long a request waits for the first message, and for those that are there already.
const WAIT: Duration = Duration::from_secs(5);
const FETCH: Duration = Duration::from_millis(250);
/// How much later than its end a request counts as lost.
const LATE: Duration = Duration::from_secs(2);

/// Messages, each with the subject that acknowledges it.
pub type Pulled = Vec<(Message, Subject)>;

/// The reader of a consumer.
pub struct Reader {
    pub consumer: Info,
    client: Client,
    context: Context,
    /// Distinguishes the messages from those of another server.
    mark: String,
    inbox: String,
    answers: Subscriber,
    /// The number of the last request, which ends the subject of its status.
    request: u64,
    /// When the open request for a first message counts as lost.
    lost_at: Option<Instant>,
    pulled: Pulled,
    /// Whether the consumer probably has more messages.
    has_more: bool,
    /// Sequences that were delivered to a connection which one of them has ended.
    stranded: Option<RangeInclusive<u64>>,
}

impl Reader {
    pub async fn new(client: &Client, consumer: Info, mark: &str) -> Result<Self, Trouble> {
        let (context, inbox) = (jetstream::new(client.clone()), client.new_inbox());
        let answers = client.subscribe(format!("{inbox}.*")).await.map_err(failed)?;
        let unsettled = consumer.ack_floor.stream_sequence + 1..=consumer.delivered.stream_sequence;
        let is_stranded = consumer.num_ack_pending > 0
            && stored::get(&context, &consumer, *unsettled.start())
                .await
                .is_ok_and(|first| first.is_some_and(|first| !first.is_readable));
        Ok(Self {
            has_more: consumer.num_pending > 0,
            stranded: is_stranded.then_some(unsettled),
            consumer,
            client: client.clone(),
            context,
            mark: mark.to_owned(),
            inbox,
            answers,
            request: 0,
            lost_at: None,
            pulled: Vec::new(),
        })
    }

    /// Waits until [`Self::take`] is worth calling. Nothing is lost if the future is dropped.
    pub async fn ready(&mut self) -> Result<(), Trouble> {
        while self.pulled.is_empty() && !self.has_more && self.stranded.is_none() {
            let Some(lost_at) = self.lost_at else {
                // Without a limit of bytes, so that a message of any length arrives.
                self.ask(json!({ "batch": 1 }), WAIT).await?;
                self.lost_at = Some(Instant::now() + WAIT + LATE);
                continue;
            };
            let is_over = match timeout_at(lost_at, self.answers.next()).await {
                Ok(answer) => self.accept(answer)? || !self.pulled.is_empty(),
                Err(_) => true,
            };
            self.lost_at = self.lost_at.filter(|_| !is_over);
        }
        Ok(())
    }

    /// The messages that are there now, which may be none.
    pub async fn take(&mut self) -> Result<Pulled, Trouble> {
        if let Some(stranded) = self.stranded.take() {
            return self.rescue(stranded).await;
        }
        let limit = |most: i64| usize::try_from(most).ok().filter(|most| *most > 0);
        let config = &self.consumer.config;
        // Two batches are on their way at a time.
        let limits =
            [limit(config.max_ack_pending).map(|it| it.div_ceil(2)), limit(config.max_batch)];
        let most = limits.into_iter().flatten().fold(MESSAGES_MAX, usize::min);
        let bytes = limit(config.max_bytes).map_or(BYTES_MAX, |most| most.min(BYTES_MAX));
        if self.has_more && self.pulled.len() < most {
            let batch = most - self.pulled.len();
            self.ask(json!({ "batch": batch, "max_bytes": bytes, "no_wait": true }), FETCH).await?;
            self.has_more = false;
            while self.pulled.len() < most {
                let answer = tokio::select! {
                    biased;
                    answer = timeout(FETCH + LATE, self.answers.next()) => answer.ok(),
                    _ = ended(&self.client) => None,
                };
                if answer.map_or(Ok(true), |answer| self.accept(answer))? {
                    break;
                }
            }
        }
        Ok(std::mem::take(&mut self.pulled))
    }

    async fn ask(&mut self, mut request: Value, wait: Duration) -> Result<(), Trouble> {
        let Info { stream_name, name, config, .. } = &self.consumer;
        let wait = if config.max_expires.is_zero() { wait } else { wait.min(config.max_expires) };
        request["expires"] = (wait.as_nanos() as u64).into();
        self.request += 1;
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{stream_name}.{name}");
        let reply = format!("{}.{}", self.inbox, self.request);
        let sent = self.client.publish_with_reply(subject, reply, request.to_string().into());
        sent.await.map_err(failed)
    }

    /// Keeps a message. Returns true for the status that ends the last request.
    fn accept(&mut self, answer: Option<async_nats::Message>) -> Result<bool, Trouble> {
        let message = answer.ok_or_else(|| failed("the subscription has ended"))?;
        let Some(reply) = message.reply.clone() else {
            let why = message.description.as_deref().unwrap_or("its consumer is gone");
            let is_usual = matches!(message.status.map(u16::from), Some(404 | 408))
                || why.contains("Size Exceeds MaxBytes")
                || why.contains("Batch Completed");
            if !is_usual {
                return Err(failed(format_args!(
                    "the stream {}: {why}",
                    self.consumer.stream_name
                )));
            }
            return Ok(message.subject.rsplit('.').next() == Some(&self.request.to_string()));
        };
        let message = jetstream::Message { message, context: self.context.clone() };
        let info = message.info().map_err(failed)?;
        // Messages that are sent again do not count as pending.
        self.has_more = info.pending > 0 || info.delivered > 1;
        let begun = self.begin(info.stream_sequence, info.published.unix_timestamp_nanos());
        self.pulled.push((filled(begun, &message), reply));
        Ok(false)
    }

    /// Reads a batch of stranded messages from the stream itself.
    async fn rescue(&mut self, stranded: RangeInclusive<u64>) -> Result<Pulled, Trouble> {
        let ((mut next, last), mut bytes, mut pulled) = (stranded.into_inner(), 0, Vec::new());
        let Info { stream_name, name, .. } = &self.consumer;
        while let Some(found) = stored::get(&self.context, &self.consumer, next).await?
            && found.sequence <= last
        {
            let (sequence, created_ns) = (found.sequence, found.created_ns);
            // The server finds a delivery by its sequence in the stream.
            let reply = format!("$JS.ACK.{stream_name}.{name}.1.{sequence}.1.{created_ns}.0");
            let message = found.fill(self.begin(sequence, created_ns));
            (next, bytes) = (sequence + 1, bytes + message.bytes());
            pulled.push((message, reply.into()));
            if !has_room(pulled.len(), bytes) {
                self.stranded = Some(next..=last);
                break;
            }
        }
        Ok(pulled)
    }

    /// A message with its id and its time.
    fn begin(&self, sequence: u64, created_ns: i128) -> Message {
        // The time distinguishes a stream from an earlier one of its name.
        let id = format!("{}/{sequence}/{created_ns}/{}", self.consumer.stream_name, self.mark);
        Message { id, created_ms: i64::try_from(created_ns / 1_000_000).ok(), ..Message::default() }
    }
}
