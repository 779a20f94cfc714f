//! The service of producers. Batches are read where they lie.

use super::messages::Messages;
use super::{long, response, wire, written};
use crate::queues::{Message, Queues, Refused};
use crate::response::{Body, Source};
use bytes::Bytes;
use http::Response;
use ringway_proto::publish_response::Outcome;
use ringway_proto::{IngestSummary, PublishResponse, Receipt, Refusal};
use ringway_protocol::limits::PAYLOAD_BYTES_MAX;
use ringway_protocol::{Attribute, Code, reply};
use tonic::Status;

/// Bytes and batches of a stream that travel to the shard together, if they are here at once.
const TOGETHER_BYTES_MAX: usize = 64 << 10;
const TOGETHER_BATCHES_MAX: usize = 1024;

/// Puts a batch into the queue of a name.
async fn put(queues: &Queues, name: &str, batch: &[Message<'_>]) -> Result<Receipt, Refused> {
    if batch.is_empty() {
        return Err(Refused::option("a batch has at least one message"));
    }
    Ok(receipt(queues.on(name, async |queue| queues.put(queue, batch).await).await?))
}

/// A receipt of the native protocol as a message of gRPC.
pub fn receipt(of: reply::Receipt<'_>) -> Receipt {
    let (first_sequence, count) = (of.first_sequence, of.count);
    Receipt { first_sequence, count, level: of.level as i32, duplicate: of.duplicate }
}

/// `Ingest`, and `Put` of the other service: one batch, one receipt.
pub async fn ingest(queues: &Queues, mut messages: Messages) -> Result<Response<Body>, Status> {
    let length = messages.begin().await?;
    if length > PAYLOAD_BYTES_MAX
        && let Some(found) = wire::long(messages.beginning(), length)
    {
        // Rare and large: it would make every call's future larger.
        return Box::pin(long::ingest(queues, messages, found, length)).await;
    }
    let request = messages.next().await?;
    let request = request.ok_or_else(|| Refused::option("the call has no message"))?;
    let mut batch = Vec::with_capacity(1);
    let name = wire::read(&request, &mut batch)?;
    Ok(response(&put(queues, name, &batch).await?))
}

/// `IngestStream`: batch after batch, and one summary.
pub async fn ingest_stream(queues: &Queues, messages: Messages) -> Result<Response<Body>, Status> {
    let mut stream = Stream { queues, name: String::new(), summary: IngestSummary::default() };
    let Err(why) = put_stream(&mut stream, messages).await else {
        return Ok(response(&stream.summary));
    };
    let IngestSummary { batches, messages, .. } = stream.summary;
    let sentence =
        format!("{}; batches put before that: {batches}, with {messages} messages", why.message());
    Err(Status::with_details(why.code(), sentence, Bytes::copy_from_slice(why.details())))
}

async fn put_stream(stream: &mut Stream<'_>, mut messages: Messages) -> Result<(), Status> {
    let (mut together, mut next) = (Vec::new(), messages.next().await);
    while let Some(first) = next? {
        let mut bytes = first.len();
        together.push(first);
        let after = loop {
            if bytes >= TOGETHER_BYTES_MAX || together.len() == TOGETHER_BATCHES_MAX {
                break None;
            }
            match messages.present() {
                Some(Ok(Some(request))) => {
                    bytes += request.len();
                    together.push(request);
                }
                after => break after,
            }
        };
        messages.release();
        stream.put_all(&together).await?;
        together.clear();
        next = match after {
            Some(after) => after,
            None => messages.next().await,
        };
    }
    Ok(())
}

/// What a stream has put so far.
struct Stream<'q> {
    queues: &'q Queues,
    /// The queue of the batch before.
    name: String,
    summary: IngestSummary,
}

impl Stream<'_> {
    /// Puts batches that were here at once. Those for one queue go as one, since each put is a way
    /// to the shard and back.
    async fn put_all(&mut self, requests: &[Bytes]) -> Result<(), Refused> {
        let (mut messages, mut ends, mut were_plain) = (Vec::new(), Vec::new(), true);
        for request in requests {
            let start = messages.len();
            let read = wire::read(request, &mut messages);
            let are_plain = is_plain(&messages[start..]);
            let name = read.as_ref().copied().unwrap_or_default();
            let is_same = read.is_ok() && (name.is_empty() || name == self.name);
            let joins = is_same && are_plain && were_plain;
            if !joins && !ends.is_empty() {
                let rest = messages.split_off(start);
                self.put(&messages, &ends).await?;
                messages = rest;
                ends.clear();
            }
            name_of(read?, &mut self.name)?;
            ends.push(messages.len());
            were_plain = are_plain;
        }
        self.put(&messages, &ends).await
    }

    /// Puts batches that end at these places. If they are refused together, each goes by itself:
    /// those before the one at fault are put.
    async fn put(&mut self, messages: &[Message<'_>], ends: &[usize]) -> Result<(), Refused> {
        match put(self.queues, &self.name, messages).await {
            Ok(receipt) => self.count(ends.len(), &receipt),
            Err(why) if ends.len() == 1 => return Err(why),
            Err(_) => {
                let mut start = 0;
                for &end in ends {
                    let receipt = put(self.queues, &self.name, &messages[start..end]).await?;
                    self.count(1, &receipt);
                    start = end;
                }
            }
        }
        Ok(())
    }

    fn count(&mut self, batches: usize, receipt: &Receipt) {
        self.summary.batches += batches as u64;
        self.summary.messages += u64::from(receipt.count);
        self.summary.duplicates += u64::from(receipt.duplicate);
    }
}

/// Whether a batch may go together with others. It may not if it is empty or has ids, which need a
/// receipt of their own, or has a long message, which would be uploaded twice after a refusal.
fn is_plain(batch: &[Message<'_>]) -> bool {
    let has_id = |attribute: &Attribute<'_>| matches!(attribute, Attribute::DeduplicationId(_));
    let stands_alone = |message: &Message<'_>| {
        message.is_long() || message.id().is_some() || message.attributes.iter().any(has_id)
    };
    !batch.is_empty() && !batch.iter().any(stands_alone)
}

/// The queue that a batch of a stream is for: its own, or that of the batch before.
fn name_of<'n>(named: &str, before: &'n mut String) -> Result<&'n str, Refused> {
    if !named.is_empty() && named != before {
        named.clone_into(before);
    }
    if before.is_empty() {
        return Err(Refused::option("the first batch of a stream names its queue"));
    }
    Ok(before)
}

/// `Publish`: batch after batch, and a receipt for each.
pub fn publish(queues: &Queues, messages: Messages) -> Response<Body> {
    let publish = Publish { queues: queues.clone(), messages, name: String::new() };
    Body::of(publish, None).into_grpc()
}

struct Publish {
    queues: Queues,
    messages: Messages,
    /// The queue of the batch before.
    name: String,
}

impl Source for Publish {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(request) = self.messages.next().await? else { return Ok(None) };
        self.messages.release();
        let (mut id, mut batch) = (0, Vec::new());
        let read = wire::read_numbered(&request, &mut batch, &mut id);
        let done = match read.and_then(|name| name_of(name, &mut self.name)) {
            Ok(name) => put(&self.queues, name, &batch).await,
            Err(why) => Err(why),
        };
        let outcome = Some(match done {
            Ok(receipt) => Outcome::Receipt(receipt),
            Err(why) => Outcome::Refusal(refusal(&why)),
        });
        Ok(Some(written(&PublishResponse { id, outcome })))
    }
}

fn refusal(why: &Refused) -> Refusal {
    let retry_after_ms = Code::retry_after(why.code).map_or(0, |after| after.as_millis() as u64);
    Refusal { code: why.code as u32, sentence: why.sentence.to_string(), retry_after_ms }
}
