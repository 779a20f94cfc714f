//! `SendMessage` and `SendMessageBatch`. The valid entries of a batch are stored with one put.

use super::attributes::Queue;
use super::fault::{Fault, Kind};
use super::input::Value;
use super::message::{self, RESERVED, SENT, TRACE, TRAILER, TYPE, Typed, md5, md5_of_all};
use super::output::{Digits, Output, Uuid};
use super::signature::sha256;
use super::{Call, MESSAGE_BYTES_MAX, text};
use crate::queues::Message;
use http::HeaderName;
use ringway_protocol::Attribute;
use ringway_protocol::limits::{ATTRIBUTE_VALUE_BYTES_MAX, ATTRIBUTES_BYTES_MAX};
use ringway_protocol::record::TENANT;
use std::borrow::Cow;

const TRACE_ID: HeaderName = HeaderName::from_static("x-amzn-trace-id");
const TRACE_BYTES_MAX: usize = 512;
/// Bytes of the headers for attributes. The rest is for the trace, the ids, the group, the sender
/// and the delay, and for an id that the queue may add.
const HEADERS_BYTES_MAX: usize = ATTRIBUTES_BYTES_MAX - TRACE_BYTES_MAX - 768;
/// Bytes of a header besides its name and value.
const HEADER_BYTES: usize = 4;

/// A message that was checked.
struct Outgoing<'a> {
    id: Uuid,
    payload: Cow<'a, [u8]>,
    headers: Vec<(Cow<'a, str>, Cow<'a, [u8]>)>,
    group: Option<&'a str>,
    deduplication: Option<String>,
    delay_seconds: u32,
    /// The size by the rules of SQS.
    bytes: usize,
    /// The MD5 of the body, the attributes and the system attributes.
    sums: [Option<Digits<32>>; 3],
    /// In a FIFO queue, the sequence that it has got.
    sequence: Option<u64>,
}

impl<'a> Call<'a> {
    pub(super) async fn send(&self, out: &mut Output) -> Result<(), Fault> {
        let queue = self.queue().await?;
        check_fifo(&queue, self.input)?;
        let mut message = self.prepare(&queue, self.input).await?;
        self.put(&queue, &mut [&mut message]).await?;
        message.write(out);
        Ok(())
    }

    pub(super) async fn send_batch(&self, out: &mut Output) -> Result<(), Fault> {
        let (queue, entries) = (self.queue().await?, self.input.entries("SendMessageBatch")?);
        let mut results = Vec::with_capacity(entries.len());
        for (id, entry) in entries {
            check_fifo(&queue, entry).map_err(|fault| Kind::Parameter.with(fault.message))?;
            results.push((id, self.prepare(&queue, entry).await));
        }
        let mut valid = Vec::from_iter(results.iter_mut().flat_map(|(_, result)| result));
        let bytes: usize = valid.iter().map(|message| message.bytes).sum();
        if bytes > MESSAGE_BYTES_MAX {
            return Err(Kind::BatchTooLong.with(format!(
                "Batch requests cannot be longer than {MESSAGE_BYTES_MAX} bytes. You have sent \
                 {bytes} bytes."
            )));
        }
        if !valid.is_empty() {
            self.put(&queue, &mut valid).await?;
        }
        out.batch("SendMessageBatch", &results, |out, message| message.write(out));
        Ok(())
    }

    async fn put(&self, queue: &Queue, messages: &mut [&mut Outgoing<'_>]) -> Result<(), Fault> {
        let batch = Vec::from_iter(messages.iter().map(|message| message.stored(queue)));
        let sequences = self.queues.put_and(queue.id, &batch, |receipt| {
            let runs = receipt.runs().filter(|_| queue.is_fifo);
            Vec::from_iter(runs.flat_map(|run| (run.first_sequence..).take(run.count as usize)))
        });
        let sequences = sequences.await?;
        messages.iter_mut().zip(sequences).for_each(|(it, sequence)| it.sequence = Some(sequence));
        Ok(())
    }

    async fn prepare(&self, queue: &Queue, entry: &'a Value<'a>) -> Result<Outgoing<'a>, Fault> {
        let (body, executor) = (entry.required("MessageBody")?, self.queues.session.executor());
        let attributes = Typed::read_all(entry.map("MessageAttributes", "MessageAttribute")?)?;
        let system =
            Typed::read_all(entry.map("MessageSystemAttributes", "MessageSystemAttribute")?)?;
        let bytes = body.len() + attributes.iter().map(Typed::bytes).sum::<usize>();
        check_body(body, bytes, queue.bytes_max)?;
        let group = label(entry, "MessageGroupId")?;
        let mut deduplication = match (label(entry, "MessageDeduplicationId")?, queue.is_fifo) {
            (Some(id), false) => return Err(not_for_type("MessageDeduplicationId", id)),
            (None, true) => Some(Box::pin(sha256(body.as_bytes(), executor)).await.to_string()),
            (id, _) => id.map(str::to_owned),
        };
        if queue.deduplicates_by_group {
            deduplication = group.zip(deduplication).map(|(group, id)| format!("{group} {id}"));
        }
        let delay_seconds = match (entry.number("DelaySeconds", 0..=900)?, queue.is_fifo) {
            (Some(own @ 1..), true) => return Err(not_for_type("DelaySeconds", &own.to_string())),
            (Some(own), false) => own,
            _ => queue.delay_seconds,
        };
        let sums = [
            Some(md5(body.as_bytes(), executor).await),
            md5_of_all(&attributes, executor).await,
            md5_of_all(&system, executor).await,
        ];
        let (id, mut digits) = (self.queues.shard.sqs.new_id(), itoa::Buffer::new());
        let sent = [&id, digits.format(executor.now().wall_ms), self.sender].join(" ");
        let mut headers = vec![(SENT.into(), sent.into_bytes().into())];
        headers.extend(self.trace(&system)?.map(|trace| (TRACE.into(), trace)));
        let (payload, sequence) = (body.as_bytes().into(), None);
        let mut message = Outgoing {
            id,
            payload,
            headers,
            group,
            deduplication,
            delay_seconds,
            bytes,
            sums,
            sequence,
        };
        message.add(attributes);
        Ok(message)
    }

    fn trace(&self, system: &[Typed<'a>]) -> Result<Option<Cow<'a, [u8]>>, Fault> {
        match system {
            [] => Ok(text(self.head, TRACE_ID)
                .filter(|it| it.len() <= TRACE_BYTES_MAX)
                .map(|it| it.as_bytes().into())),
            [Typed { name: "AWSTraceHeader", kind: "String", value }]
                if value.len() <= TRACE_BYTES_MAX =>
            {
                Ok(Some(value.clone()))
            }
            _ => Err(Kind::Parameter.with(
                "The only system attribute is AWSTraceHeader, a String of at most 512 bytes.",
            )),
        }
    }
}

impl<'a> Outgoing<'a> {
    /// Adds each attribute as headers if they have room for it, and otherwise to the trailer.
    fn add(&mut self, attributes: Vec<Typed<'a>>) {
        let (mut room, body_bytes) = (HEADERS_BYTES_MAX, self.payload.len());
        for attribute in attributes {
            let Typed { name, kind, .. } = attribute;
            let bytes = attribute.bytes() + TYPE.len() + name.len() + 2 * HEADER_BYTES;
            let has_name = TYPE.len() + name.len() <= u8::MAX.into() && !name.starts_with(RESERVED);
            if !has_name || bytes > room.min(ATTRIBUTE_VALUE_BYTES_MAX) {
                attribute.encode(self.payload.to_mut());
                continue;
            }
            room -= bytes;
            self.headers.push((name.into(), attribute.value));
            if kind != "String" {
                self.headers.push(([TYPE, name].concat().into(), kind.as_bytes().into()));
            }
        }
        if let bytes @ 1.. = self.payload.len() - body_bytes {
            self.headers.push((TRAILER.into(), bytes.to_string().into_bytes().into()));
        }
    }

    fn stored(&self, queue: &Queue) -> Message<'_> {
        let headers = self.headers.iter().map(|(name, value)| Attribute::Header { name, value });
        let group = self.group.map(str::as_bytes).map(|value| match queue.is_fifo {
            true => Attribute::Key(value),
            false => Attribute::Header { name: TENANT, value },
        });
        let id = self.deduplication.as_ref().map(|id| Attribute::DeduplicationId(id.as_bytes()));
        let delay = Some(u64::from(self.delay_seconds) * 1_000).filter(|ms| *ms > 0);
        let attributes = headers.chain(group).chain(id).chain(delay.map(Attribute::DelayMs));
        Message { attributes: attributes.collect(), payload: Cow::Borrowed(&self.payload) }
    }

    fn write(&self, out: &mut Output) {
        out.text("MessageId", &self.id);
        let names = ["MD5OfMessageBody", "MD5OfMessageAttributes", "MD5OfMessageSystemAttributes"];
        for (name, sum) in names.into_iter().zip(&self.sums) {
            sum.iter().for_each(|sum| out.text(name, sum));
        }
        if let Some(sequence) = self.sequence {
            out.text("SequenceNumber", &message::sequence_number(sequence));
        }
    }
}

/// Checks for the parameters whose absence fails a whole batch.
fn check_fifo(queue: &Queue, entry: &Value<'_>) -> Result<(), Fault> {
    if queue.is_fifo && entry.text("MessageGroupId")?.is_none() {
        return Err(Fault::missing("MessageGroupId"));
    }
    if queue.is_fifo
        && !queue.deduplicates_by_content
        && entry.text("MessageDeduplicationId")?.is_none()
    {
        return Err(Kind::Parameter.with(
            "The queue should either have ContentBasedDeduplication enabled or \
             MessageDeduplicationId provided explicitly",
        ));
    }
    Ok(())
}

fn check_body(body: &str, bytes: usize, bytes_max: usize) -> Result<(), Fault> {
    if bytes > bytes_max {
        return Err(Kind::Parameter.with(format!(
            "One or more parameters are invalid. Reason: Message must be shorter than {bytes_max} \
             bytes."
        )));
    }
    message::is_text(body).then_some(()).ok_or(Kind::Contents.with(
        "Invalid characters found. Valid unicode characters are #x9 | #xA | #xD | #x20 to #xD7FF \
         | #xE000 to #xFFFD | #x10000 to #x10FFFF",
    ))
}

/// Returns the id of a group or for deduplication.
fn label<'a>(entry: &'a Value<'_>, name: &str) -> Result<Option<&'a str>, Fault> {
    const RULE: &str =
        "can only include alphanumeric and punctuation characters. 1 to 128 in length";
    match entry.text(name)? {
        Some(id)
            if !(1..=128).contains(&id.len()) || !id.bytes().all(|it| it.is_ascii_graphic()) =>
        {
            Err(Fault::value(name, id, format_args!("{name} {RULE}")))
        }
        id => Ok(id),
    }
}

fn not_for_type(name: &str, value: &str) -> Fault {
    Fault::value(name, value, "The request include parameter that is not valid for this queue type")
}
