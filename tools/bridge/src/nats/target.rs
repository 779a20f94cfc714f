//! Publishes messages to NATS.

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use async_nats::jetstream::context::{Context, ContextBuilder, PublishError, PublishErrorKind};
use async_nats::jetstream::{self, ErrorCode, message::PublishMessage};
use async_nats::{Client, HeaderMap, HeaderName, HeaderValue, client};
use futures_util::FutureExt;

use super::{ANSWER_WITHIN, connect, failed, flush, streams_of};
use crate::bridge::{Target, Trouble, Verdict};
use crate::message::{MESSAGES_MAX, Message, mark};
use crate::settings::Bridge;
use crate::status::Status;

/// How long the server may take to describe a stream.
const CAPACITY_WITHIN: Duration = Duration::from_secs(3);
/// About what the id and the record of a message add to it in a stream, in bytes.
const RECORD_BYTES: usize = 128;

/// A subject that a stream stores.
pub struct StreamTarget {
    context: Context,
    subject: String,
    stream: String,
    /// Most bytes that the stream holds. It would refuse a longer message as if it were full, or
    /// confirm and discard it.
    capacity: usize,
    /// Distinguishes copies of one message for several bridges and subjects, because the ids of a
    /// stream are those of all its subjects.
    mark: String,
}

impl StreamTarget {
    pub async fn connect(bridge: &Bridge, status: &Arc<Status>) -> Result<Self, Trouble> {
        let (client, subject) = connect(bridge, status).await?;
        let context = ContextBuilder::new()
            .timeout(ANSWER_WITHIN)
            .max_ack_inflight(MESSAGES_MAX)
            .backpressure_on_inflight(true)
            .build(client);
        let stream = streams_of(&context, &subject).await?.swap_remove(0);
        let capacity = capacity(&context, &stream).await;
        let mark = mark(format_args!("{} {subject}", bridge.group));
        Ok(Self { context, subject, stream, capacity, mark })
    }
}

/// Most bytes that a stream holds. A user who may only publish does not learn that.
async fn capacity(context: &Context, stream: &str) -> usize {
    let found = tokio::time::timeout(CAPACITY_WITHIN, context.get_stream(stream)).await;
    let most = found.ok().and_then(Result::ok).map(|stream| stream.cached_info().config.max_bytes);
    most.and_then(|most| usize::try_from(most).ok()).filter(|most| *most > 0).unwrap_or(usize::MAX)
}

impl Target for StreamTarget {
    async fn write(&mut self, batch: &[Message], verdicts: &mut [Verdict]) -> Result<(), Trouble> {
        let mut sent = Vec::new();
        for (index, message) in batch.iter().enumerate() {
            if verdicts[index] != Verdict::Open {
                continue;
            }
            let headers = match headers(message) {
                Ok(headers) => headers,
                Err(why) => {
                    verdicts[index] = Verdict::Rejected(why);
                    continue;
                }
            };
            let bytes = message.bytes() + self.subject.len() + RECORD_BYTES;
            if bytes > self.capacity {
                // The limit may have been raised.
                self.capacity = capacity(&self.context, &self.stream).await;
            }
            if bytes > self.capacity {
                let why = format!("NATS: the stream holds at most {} bytes", self.capacity);
                verdicts[index] = Verdict::Rejected(why);
                continue;
            }
            let publish = PublishMessage::build()
                .payload(message.payload.clone())
                .headers(headers)
                .message_id(format!("{}-{}", message.id, self.mark));
            match self.context.send_publish(self.subject.clone(), publish).await {
                Ok(confirmation) => sent.push((index, confirmation)),
                Err(error) => verdicts[index] = judge(&error)?,
            }
        }
        let mut trouble = Ok(());
        for (index, confirmation) in sent {
            // After an error, only those are of interest that have arrived. Waiting for each of the
            // others would take too long.
            let confirmed = match &trouble {
                Ok(()) => confirmation.await,
                Err(_) => match confirmation.into_future().now_or_never() {
                    Some(confirmed) => confirmed,
                    None => continue,
                },
            };
            match confirmed {
                Ok(stored) if stored.duplicate => verdicts[index] = Verdict::Repeated,
                Ok(_) => verdicts[index] = Verdict::Written,
                Err(error) => match judge(&error) {
                    Ok(verdict) => verdicts[index] = verdict,
                    Err(why) => trouble = Err(why),
                },
            }
        }
        trouble
    }
}

/// Whether an error concerns the message, which is then rejected, or passes.
fn judge(error: &PublishError) -> Result<Verdict, Trouble> {
    let source = error.source().and_then(|source| source.downcast_ref::<jetstream::Error>());
    let text = match source {
        Some(source) => format!("NATS: {source}"),
        None => format!("NATS: {error}"),
    };
    let is_too_long = error.kind() == PublishErrorKind::MaxPayloadExceeded
        || source.is_some_and(|it| match it.error_code() {
            ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM => true,
            ErrorCode::STREAM_HEADER_EXCEEDS_MAXIMUM => true,
            // The server writes "to large" or "too large".
            ErrorCode::STREAM_STORE_FAILED => text.contains("o large"),
            _ => false,
        });
    match is_too_long {
        true => Ok(Verdict::Rejected(text)),
        false => Err(Trouble::connect(text)),
    }
}

/// A subject whose messages no server stores.
pub struct CoreTarget {
    client: Client,
    subject: String,
}

impl CoreTarget {
    pub async fn connect(bridge: &Bridge, status: &Arc<Status>) -> Result<Self, Trouble> {
        let (client, subject) = connect(bridge, status).await?;
        Ok(Self { client, subject })
    }
}

impl Target for CoreTarget {
    async fn write(&mut self, batch: &[Message], verdicts: &mut [Verdict]) -> Result<(), Trouble> {
        let mut sent = Vec::new();
        let open = |(_, verdict): &(usize, &mut Verdict)| **verdict == Verdict::Open;
        for (index, verdict) in verdicts.iter_mut().enumerate().filter(open) {
            let message = &batch[index];
            let (subject, payload) = (self.subject.clone(), message.payload.clone());
            let headers = match headers(message) {
                Ok(headers) => headers,
                Err(why) => {
                    *verdict = Verdict::Rejected(why);
                    continue;
                }
            };
            let published = self.client.publish_with_headers(subject, headers, payload);
            match tokio::time::timeout(ANSWER_WITHIN, published).await.map_err(failed)? {
                Ok(()) => sent.push(verdict),
                Err(error) if error.kind() == client::PublishErrorKind::MaxPayloadExceeded => {
                    let most = self.client.max_payload();
                    let why = format!("NATS: the server accepts at most {most} bytes with headers");
                    *verdict = Verdict::Rejected(why);
                }
                Err(error) => return Err(failed(error)),
            }
        }
        flush(&self.client).await?;
        sent.into_iter().for_each(|verdict| *verdict = Verdict::Written);
        Ok(())
    }
}

/// The headers of a message, which are text in NATS. Those that start with `Nats-` would tell the
/// server what to do, for example to delete all other messages of the subject.
fn headers(message: &Message) -> Result<HeaderMap, String> {
    let mut map = HeaderMap::new();
    let created = message.created_header();
    let created = created.as_ref().map(|(name, value)| (*name, value.as_bytes()));
    for (name, value) in message.all_headers().chain(message.key_header()).chain(created) {
        if name.get(..5).is_some_and(|start| start.eq_ignore_ascii_case("nats-")) {
            continue;
        }
        let wrong = || format!("NATS: the header '{name}' is not a line of text");
        let value = std::str::from_utf8(value).map_err(|_| wrong())?;
        let value: HeaderValue = value.parse().map_err(|_| wrong())?;
        map.append(name.parse::<HeaderName>().map_err(|_| wrong())?, value);
    }
    Ok(map)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_of_messages_give_no_orders_to_the_server() {
        let header = |name: &str, value: &[u8]| (name.to_owned(), value.to_vec());
        let mut message = Message {
            headers: vec![header("Nats-Rollup", b"all"), header("trace", b"1")],
            key: Some(b"k".to_vec()),
            ..Message::default()
        };
        let map = headers(&message).unwrap();
        assert_eq!((map.len(), map.get("trace").unwrap().as_str()), (2, "1"));
        message.headers.push(header("two", b"lines\r\nNats-Rollup: all"));
        assert!(headers(&message).is_err());
    }
}
