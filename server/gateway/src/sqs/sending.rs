//! `SendMessage` and `SendMessageBatch`. The valid entries of a batch are stored with one put.

use super::attributes::Queue;
use super::fault::{Fault, Kind};
use super::input::Value;
use super::message::{self, SENT, TRACE, TYPE, Typed, md5, md5_of_all};
use super::output::{Digits, Output, Uuid};
use super::signature::sha256;
use super::{Call, MESSAGE_BYTES_MAX, text};
use crate::queues::Message;
use http::HeaderName;
use ringway_protocol::limits::{ATTRIBUTE_VALUE_BYTES_MAX, ATTRIBUTES_BYTES_MAX};
use ringway_protocol::record::TENANT;
use ringway_protocol::trailer::{RESERVED, TRAILER};
use ringway_protocol::{Attribute, Code};
use ringway_requests::queues::{Ask, UNNUMBERED};

const TRACE_ID: HeaderName = HeaderName::from_static("x-amzn-trace-id");
const TRACE_BYTES_MAX: usize = 512;
/// Bytes of the headers for attributes. The rest is for the trace, the ids, the group, the sender
/// and the delay, and for an id that the queue may add.
const HEADERS_BYTES_MAX: usize = ATTRIBUTES_BYTES_MAX - TRACE_BYTES_MAX - 768;
/// Bytes of a header besides its name and value.
const HEADER_BYTES: usize = 4;

/// What the reply says about a message that was checked.
struct Outgoing {
    id: Uuid,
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
        let (message, mut outgoing) = self.prepare(&queue, self.input).await?;
        self.put(&queue, &[message]).await?.into_iter().for_each(|it| outgoing.number(&queue, it));
        outgoing.write(out);
        Ok(())
    }

    pub(super) async fn send_batch(&self, out: &mut Output) -> Result<(), Fault> {
        let (queue, entries) = (self.queue().await?, self.input.entries("SendMessageBatch")?);
        let (mut results, mut batch) =
            (Vec::with_capacity(entries.len()), Vec::with_capacity(entries.len()));
        for (id, entry) in entries {
            check_fifo(&queue, entry).map_err(|fault| Kind::Parameter.with(fault.message))?;
            let result = self.prepare(&queue, entry).await.map(|(message, outgoing)| {
                batch.push(message);
                outgoing
            });
            results.push((id, result));
        }
        let bytes: usize = results.iter().flat_map(|(_, result)| result).map(|it| it.bytes).sum();
        if bytes > MESSAGE_BYTES_MAX {
            return Err(Kind::BatchTooLong.with(format!(
                "Batch requests cannot be longer than {MESSAGE_BYTES_MAX} bytes. You have sent \
                 {bytes} bytes."
            )));
        }
        if !batch.is_empty() {
            let sequences = self.put(&queue, &batch).await?;
            let valid = results.iter_mut().flat_map(|(_, result)| result);
            valid.zip(sequences).for_each(|(it, sequence)| it.number(&queue, sequence));
        }
        out.reserve(results.len(), 0);
        out.batch("SendMessageBatch", &results, |out, outgoing| outgoing.write(out));
        Ok(())
    }

    /// Stores messages. Returns their sequences if the queue is a FIFO queue.
    async fn put(&self, queue: &Queue, batch: &[Message<'_>]) -> Result<Vec<u64>, Fault> {
        if queue.forgets_ids {
            return Err(Kind::Unsupported.with(format!(
                "The queue lacks the deduplication of a FIFO queue: run `ringway queue alter {} \
                 --dedup 5m`",
                self.queue_name()?
            )));
        }
        let put = || {
            self.queues.put_and(queue.id, batch, |receipt| {
                let runs = receipt.runs().filter(|_| queue.is_fifo);
                Vec::from_iter(runs.flat_map(|run| (run.first_sequence..).take(run.count as usize)))
            })
        };
        let why = match put().await {
            Err(why) if why.code == Code::QueueFull => why,
            stored => return Ok(stored?),
        };
        // A queue that a pool or a client has declared has limits that SQS does not know.
        match Box::pin(self.queues.ask_about(queue.id, Ask::Lift {})).await {
            Ok(true) => Ok(Box::pin(put()).await?),
            _ => Err(why.into()),
        }
    }

    async fn prepare(
        &self,
        queue: &Queue,
        entry: &'a Value<'a>,
    ) -> Result<(Message<'a>, Outgoing), Fault> {
        let (body, executor) = (entry.required("MessageBody")?, self.queues.session.executor());
        let own = Typed::read_all(entry, "MessageAttributes", "MessageAttribute")?;
        let system = Typed::read_all(entry, "MessageSystemAttributes", "MessageSystemAttribute")?;
        let bytes = body.len() + own.iter().map(Typed::bytes).sum::<usize>();
        check_body(body, bytes, queue.bytes_max)?;
        let group = label(entry, "MessageGroupId")?.map(str::as_bytes);
        let mut deduplication = match (label(entry, "MessageDeduplicationId")?, queue.is_fifo) {
            (Some(id), false) => return Err(not_for_type("MessageDeduplicationId", id)),
            (None, true) => Some(self.join([&Box::pin(sha256(body.as_bytes(), executor)).await.0])),
            (id, _) => id.map(str::as_bytes),
        };
        if queue.deduplicates_by_group {
            deduplication =
                group.zip(deduplication).map(|(group, id)| self.join([group, b" ", id]));
        }
        let delay_seconds = match (entry.number("DelaySeconds", 0..=900)?, queue.is_fifo) {
            (Some(own @ 1..), true) => return Err(not_for_type("DelaySeconds", &own.to_string())),
            (Some(own), false) => own,
            _ => queue.delay_seconds,
        };
        let sums = [
            Some(md5(body.as_bytes(), executor).await),
            md5_of_all(&own, executor).await,
            md5_of_all(&system, executor).await,
        ];
        let (id, mut digits) = (self.queues.shard.sqs.new_id(), itoa::Buffer::new());
        let time = digits.format(executor.now().wall_ms).as_bytes();
        let of_queue = Digits::<16>::hex(&queue.id.0.to_be_bytes());
        let (start, end) = match queue.is_fifo {
            true => (UNNUMBERED.as_bytes(), &of_queue.0[..]),
            false => (&id.0[..], &[][..]),
        };
        let sent = self.join([start, end, b" ", time, b" ", self.sender.as_bytes()]);
        let mut attributes = vec![Attribute::Header { name: SENT, value: sent }];
        attributes
            .extend(self.trace(&system)?.map(|value| Attribute::Header { name: TRACE, value }));
        attributes.extend(group.map(|value| match queue.is_fifo {
            true => Attribute::Key(value),
            false => Attribute::Header { name: TENANT, value },
        }));
        attributes.extend(deduplication.map(Attribute::DeduplicationId));
        if delay_seconds > 0 {
            attributes.push(Attribute::DelayMs(u64::from(delay_seconds) * 1_000));
        }
        let mut message = Message { attributes, payload: body.as_bytes().into() };
        self.add(&mut message, &own);
        Ok((message, Outgoing { id, bytes, sums, sequence: None }))
    }

    /// Copies bytes into the arena.
    #[inline]
    fn join<const N: usize>(&self, parts: [&[u8]; N]) -> &'a [u8] {
        let bytes = parts.iter().map(|part| part.len()).sum();
        let mut joined = bumpalo::collections::Vec::with_capacity_in(bytes, self.arena);
        parts.iter().for_each(|part| joined.extend_from_slice_copy(part));
        joined.into_bump_slice()
    }

    fn trace(&self, system: &[Typed<'a>]) -> Result<Option<&'a [u8]>, Fault> {
        match system {
            [] => Ok(text(self.head, TRACE_ID)
                .filter(|it| it.len() <= TRACE_BYTES_MAX)
                .map(str::as_bytes)),
            [Typed { name: "AWSTraceHeader", kind: "String", value }]
                if value.len() <= TRACE_BYTES_MAX =>
            {
                Ok(Some(self.join([value])))
            }
            _ => Err(Kind::Parameter.with(
                "The only system attribute is AWSTraceHeader, a String of at most 512 bytes.",
            )),
        }
    }

    /// Adds each attribute as headers if they have room for it, and otherwise to the trailer.
    fn add(&self, message: &mut Message<'a>, attributes: &[Typed<'a>]) {
        let mut push = |name, value| message.attributes.push(Attribute::Header { name, value });
        let (mut room, body_bytes) = (HEADERS_BYTES_MAX, message.payload.len());
        for attribute in attributes {
            let Typed { name, kind, .. } = *attribute;
            let bytes = attribute.bytes() + TYPE.len() + name.len() + 2 * HEADER_BYTES;
            let has_name = TYPE.len() + name.len() <= u8::MAX.into() && !name.starts_with(RESERVED);
            if has_name && bytes <= room.min(ATTRIBUTE_VALUE_BYTES_MAX) {
                room -= bytes;
                push(name, self.join([&attribute.value]));
            } else {
                attribute.encode(message.payload.to_mut());
                let of_type = bytes - attribute.value.len();
                if !has_name || kind == "String" || of_type > room {
                    continue;
                }
                room -= of_type;
            }
            if kind != "String" {
                push(self.arena.alloc_str(&[TYPE, name].concat()), kind.as_bytes());
            }
        }
        if let bytes @ 1.. = message.payload.len() - body_bytes {
            push(TRAILER, self.join([bytes.to_string().as_bytes()]));
        }
    }
}

impl Outgoing {
    /// Notes the sequence in a FIFO queue, which is that of the first message for a repeated one.
    fn number(&mut self, queue: &Queue, sequence: u64) {
        let place = u128::from(sequence) << 64 | u128::from(queue.id.0);
        (self.id, self.sequence) = (Uuid::of(place), Some(sequence));
    }

    fn write(&self, out: &mut Output) {
        out.digits("MessageId", &self.id);
        let names = ["MD5OfMessageBody", "MD5OfMessageAttributes", "MD5OfMessageSystemAttributes"];
        for (name, sum) in names.into_iter().zip(&self.sums) {
            sum.iter().for_each(|sum| out.digits(name, sum));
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
pub(super) fn label<'a>(entry: &'a Value<'_>, name: &str) -> Result<Option<&'a str>, Fault> {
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
