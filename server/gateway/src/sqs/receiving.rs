//! `ReceiveMessage`, and the actions that delete received messages or change their visibility.
//!
//! A receive is a take, and a delete in time is an acknowledgement. All other cases name the
//! message by its sequence, which the receipt handle has too.

use super::Call;
use super::attributes::{Queue, VISIBILITY_SECONDS_MAX};
use super::fault::{Fault, Kind};
use super::input::Value;
use super::message::{self, SENT, TRACE, Typed, as_text, md5, md5_of_all};
use super::output::{Digits, Output, Uuid};
use super::sending::label;
use crate::queues::{Refused, TakenMessage};
use crate::response::Owed;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ringway_proto::LongPayload;
use ringway_protocol::request::{Range, Take};
use ringway_protocol::{Code, GroupId, LeaseId, Reply};
use ringway_requests::queues::{Ask, Delivered, Found, Repeated, Step};
use ringway_shards::queue::QUEUE_HEADER;
use std::borrow::Cow;

/// Messages of one receive.
const MESSAGES_MAX: u32 = 10;
/// Bytes that a response reserves for the attributes of a message.
const ATTRIBUTES_BYTES: usize = 80;
const SENT_TIME: &str = "SentTimestamp";
const FIRST_TIME: &str = "ApproximateFirstReceiveTimestamp";

/// A receipt handle. It is no secret: using it needs the permission to take from its queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Handle {
    queue: u64,
    lease: u64,
    sequence: u64,
    /// The index of the message in the lease.
    index: u32,
    deliveries: u32,
}

impl Handle {
    fn of(queue: &Queue, lease: u64, index: u32, message: &TakenMessage<'_>) -> Self {
        let TakenMessage { sequence, deliveries, .. } = *message;
        Self { queue: queue.id.0, lease, sequence, index, deliveries }
    }

    /// The text begins with the index, and so never with a dash like an option of a command.
    pub fn write(&self) -> Digits<43> {
        let counts = u64::from(self.deliveries) << 32 | u64::from(self.index);
        let words = [counts, self.queue, self.lease, self.sequence].map(u64::to_le_bytes);
        let mut text = [0; _];
        URL_SAFE_NO_PAD.encode_slice(words.as_flattened(), &mut text).expect("32 bytes fit");
        Digits(text)
    }

    pub fn read(text: &str) -> Option<Self> {
        let mut words = [[0; 8]; 4];
        URL_SAFE_NO_PAD.decode_slice(text, words.as_flattened_mut()).ok().filter(|it| *it == 32)?;
        let [counts, queue, lease, sequence] = words.map(u64::from_le_bytes);
        let (index, deliveries) = (counts as u32, (counts >> 32) as u32);
        (index < MESSAGES_MAX).then_some(Self { queue, lease, sequence, index, deliveries })
    }

    fn with(self, step: Step, is_strict: bool) -> Delivered {
        let Self { lease, sequence, deliveries, .. } = self;
        Delivered { lease, sequence, only_delivery: is_strict.then_some(deliveries), step }
    }
}

/// The attributes that a receive asks for.
struct Wanted<'a> {
    system: Vec<&'a str>,
    own: Vec<&'a str>,
}

impl Wanted<'_> {
    fn has_system(&self, name: &str) -> bool {
        self.system.iter().any(|wanted| ["All", ".*", name].contains(wanted))
    }

    fn has_own(&self, name: &str) -> bool {
        self.own.iter().any(|wanted| match wanted.strip_suffix(".*") {
            Some(prefix) => name.starts_with(prefix),
            None => ["All", "*", name].contains(wanted),
        })
    }
}

/// An entry of a request that deletes messages or changes their visibility.
#[derive(Clone, Copy)]
struct Settling<'a> {
    text: &'a str,
    handle: Handle,
    step: Step,
}

impl Call<'_> {
    pub(super) async fn receive(&self, out: &mut Output) -> Result<Option<Owed>, Fault> {
        let (queue, input) = (self.queue().await?, self.input);
        let mut system = input.texts("AttributeNames", "AttributeName")?;
        system.extend(input.texts("MessageSystemAttributeNames", "MessageSystemAttributeName")?);
        let wanted =
            Wanted { system, own: input.texts("MessageAttributeNames", "MessageAttributeName")? };
        let visibility = input.number("VisibilityTimeout", 0..=VISIBILITY_SECONDS_MAX)?;
        let take = Take {
            queue: queue.id,
            messages_max: input.number("MaxNumberOfMessages", 1..=MESSAGES_MAX)?.unwrap_or(1),
            bytes_max: 0,
            wait_ms: input.number("WaitTimeSeconds", 0..=20)?.unwrap_or(queue.wait_seconds) * 1_000,
            lease_ms: visibility.unwrap_or(0) * 1_000,
            group: GroupId::DEFAULT,
            acknowledged: false,
        };
        let stays_visible = visibility.map_or(queue.stays_visible, |seconds| seconds == 0);
        if queue.is_fifo
            && let Some(id) = label(input, "ReceiveRequestAttemptId")?
            && let ask = (Ask::Attempt { id: id.to_owned(), lease_ms: take.lease_ms })
            && let Some(earlier) = self.queues.ask_about(queue.id, ask).await?
            && Box::pin(self.repeat_receive(&queue, &earlier, &wanted, out)).await?
        {
            return Ok(None);
        }
        let taken = match self.queues.take_from(take, false).await {
            // A long poll that has found nothing is no error, so the client just asks again.
            Err(why) if why.code == Code::Draining && self.queues.session.is_parting() => {
                return Ok(None);
            }
            taken => taken?,
        };
        // No SDK closes its direction early, so the client has gone.
        if taken.lease().is_none() || self.queues.session.has_peer_ended() {
            return Ok(None);
        }
        let (lease, messages) = (taken.delivery().lease.0, Vec::from_iter(taken.stored()));
        self.write_messages(&queue, (lease, &messages), &wanted, false, out).await?;
        if stays_visible {
            self.step_all(&queue, (lease, &messages), Step::Extend(0)).await?;
        }
        drop(messages);
        Ok(Some(taken.respond()))
    }

    /// Writes the messages of an earlier receive again. Returns false if its lease has ended.
    async fn repeat_receive(
        &self,
        queue: &Queue,
        Repeated { lease, cursor, sequences }: &Repeated,
        wanted: &Wanted<'_>,
        out: &mut Output,
    ) -> Result<bool, Fault> {
        let (mut pages, mut cursor, mut left) = (Vec::new(), *cursor, sequences.len() as u32);
        while left > 0 && cursor != 0 {
            let reply = self.queues.leased(queue.id, cursor, left).await?;
            let Reply::Browsed(page) = reply.reply().map_err(Refused::from)? else { break };
            (cursor, left) = (page.next_cursor, left - page.count());
            pages.push(reply);
        }
        let pages = pages.iter().filter_map(|reply| match reply.reply() {
            Ok(Reply::Browsed(page)) => Some(page.iter()),
            _ => None,
        });
        let messages = Vec::from_iter(pages.flatten().map(|entry| TakenMessage {
            sequence: entry.standing.sequence,
            deliveries: entry.standing.deliveries,
            long: entry.record.blob().map(|(blob, bytes)| LongPayload { id: blob.0, bytes }),
            record: entry.record,
        }));
        let is_whole = messages.iter().map(|it| &it.sequence).eq(sequences);
        if is_whole {
            self.write_messages(queue, (*lease, &messages), wanted, true, out).await?;
        }
        Ok(is_whole)
    }

    async fn write_messages(
        &self,
        queue: &Queue,
        all @ (lease, messages): (u64, &[TakenMessage<'_>]),
        wanted: &Wanted<'_>,
        is_repeat: bool,
        out: &mut Output,
    ) -> Result<(), Fault> {
        // The times of a first delivery are known without asking the queue.
        let lacks_times = (wanted.has_system(SENT_TIME) || wanted.has_system(FIRST_TIME))
            && messages
                .iter()
                .any(|it| is_repeat || it.deliveries > 1 || it.record.header(SENT).is_none());
        let times = if lacks_times { self.step_all(queue, all, Step::Show).await? } else { vec![] };
        let bytes = messages.iter().map(|it| it.record.payload.len() + ATTRIBUTES_BYTES).sum();
        out.reserve(messages.len(), bytes);
        out.begin_list("Messages");
        for (at, message) in (0..).zip(messages) {
            out.begin_item("Message");
            out.digits("ReceiptHandle", &Handle::of(queue, lease, at, message).write());
            self.write_content(queue, message, wanted, out).await?;
            self.write_history(queue, message, times.get(at as usize), wanted, out);
            out.end_item("Message");
        }
        out.end_list();
        Ok(())
    }

    async fn step_all(
        &self,
        queue: &Queue,
        (lease, messages): (u64, &[TakenMessage<'_>]),
        step: Step,
    ) -> Result<Vec<Found>, Fault> {
        let handles = (0..).zip(messages).map(|(at, it)| Handle::of(queue, lease, at, it));
        let all = Ask::Deliveries(handles.map(|it| it.with(step, true)).collect());
        Ok(self.queues.ask_about(queue.id, all).await?)
    }

    /// Writes the body and the attributes that the sender has given.
    async fn write_content(
        &self,
        queue: &Queue,
        message: &TakenMessage<'_>,
        wanted: &Wanted<'_>,
        out: &mut Output,
    ) -> Result<(), Fault> {
        let (mut payload, executor) =
            (Cow::Borrowed(message.record.payload), self.queues.session.executor());
        if let Some(long) = message.long {
            let mut bytes = Vec::with_capacity(long.bytes as usize);
            while (bytes.len() as u64) < long.bytes {
                let piece = self.queues.read_long(queue.id, long, bytes.len() as u64).await?;
                bytes.extend_from_slice(&piece);
            }
            payload = bytes.into();
        }
        let is_wanted = (!wanted.own.is_empty()).then_some(|name: &str| wanted.has_own(name));
        let (body, attributes) = message::unpack(&message.record, &payload, is_wanted);
        out.digits("MD5OfBody", &md5(body.as_bytes(), executor).await);
        out.long_text("Body", &body, executor).await;
        let Some(sum) = md5_of_all(&attributes, executor).await else { return Ok(()) };
        out.digits("MD5OfMessageAttributes", &sum);
        let entries = Vec::from_iter(attributes.into_iter().map(|it| (it.name, it)));
        out.map(("MessageAttribute", "Name"), &entries, |out, attribute: &Typed<'_>| {
            out.begin_item("Value");
            out.text("DataType", attribute.kind);
            match attribute.is_binary() {
                true => out.text("BinaryValue", &STANDARD.encode(&attribute.value)),
                false => out.text("StringValue", &String::from_utf8_lossy(&attribute.value)),
            }
            out.end_item("Value");
        });
        Ok(())
    }

    /// Writes the id and the system attributes.
    fn write_history(
        &self,
        queue: &Queue,
        message: &TakenMessage<'_>,
        times: Option<&Found>,
        wanted: &Wanted<'_>,
        out: &mut Output,
    ) {
        let TakenMessage { sequence, deliveries, record, .. } = message;
        let header = |name| record.header(name).and_then(as_text);
        let number = |text: Option<&str>| text.and_then(|text| text.parse::<u64>().ok());
        let mut sent = header(SENT).into_iter().flat_map(|sent| sent.splitn(3, ' '));
        let by_place = || Uuid::of(u128::from(queue.id.0) << 64 | u128::from(*sequence));
        let id = match sent.next().map(|id| (id, u128::from_str_radix(id, 16))) {
            Some((id, Ok(bits))) if id.len() == 32 => Uuid::of(bits).to_string().into(),
            Some((id, _)) => Cow::Borrowed(id),
            None => by_place().to_string().into(),
        };
        out.text("MessageId", &id);
        if wanted.system.is_empty() {
            return;
        }
        let (put_ms, first_ms) = match times {
            Some(Found::Done { put_ms, first_ms }) => (*put_ms, *first_ms),
            _ => [self.queues.session.executor().now().wall_ms; 2].into(),
        };
        let (sent_ms, sender) = (number(sent.next()).unwrap_or(put_ms), sent.next());
        let first_ms = number(header("ringway-first-ms")).unwrap_or(first_ms);
        let count =
            number(header("ringway-deliveries")).unwrap_or(0).saturating_add((*deliveries).into());
        let group = if queue.is_fifo { record.traits().key } else { record.tenant() };
        let deduplication = record.deduplication_id().and_then(as_text).unwrap_or(&id);
        let deduplication = deduplication.rsplit(' ').next().filter(|_| queue.is_fifo);
        let all = [
            (
                "SenderId",
                Some(sender.filter(|it| !it.is_empty()).unwrap_or("anonymous").to_owned()),
            ),
            (SENT_TIME, Some(sent_ms.to_string())),
            (FIRST_TIME, Some(first_ms.to_string())),
            ("ApproximateReceiveCount", Some(count.to_string())),
            ("MessageGroupId", group.and_then(as_text).map(str::to_owned)),
            ("MessageDeduplicationId", deduplication.map(str::to_owned)),
            ("SequenceNumber", queue.is_fifo.then(|| message::sequence_number(*sequence))),
            ("AWSTraceHeader", header(TRACE).map(str::to_owned)),
            ("DeadLetterQueueSourceArn", header(QUEUE_HEADER).map(|name| self.arn(name))),
        ];
        let shown = all.into_iter().filter(|(name, _)| wanted.has_system(name));
        let shown = Vec::from_iter(shown.filter_map(|(name, value)| Some((name, value?))));
        out.text_map(("Attribute", "Name"), &shown);
    }

    pub(super) async fn settle(&self, action: &str) -> Result<(), Fault> {
        let queue = self.queue().await?;
        let mut results = [("", Settling::read(&queue, action, self.input))];
        self.settle_all(&queue, &mut results).await?;
        let [(_, result)] = results;
        result.map(drop)
    }

    pub(super) async fn settle_batch(&self, action: &str, out: &mut Output) -> Result<(), Fault> {
        let (queue, entries) = (self.queue().await?, self.input.entries(action)?);
        let read = entries.into_iter().map(|(id, it)| (id, Settling::read(&queue, action, it)));
        let mut results = Vec::from_iter(read);
        self.settle_all(&queue, &mut results).await?;
        out.batch(action, &results, |_, _| ());
        Ok(())
    }

    /// Carries out the valid entries, and replaces those that fail by their errors. It asks the
    /// queue even if none is valid, since the cause may be that the queue was replaced.
    async fn settle_all(
        &self,
        queue: &Queue,
        entries: &mut [(&str, Result<Settling<'_>, Fault>)],
    ) -> Result<(), Fault> {
        let valid = || entries.iter().flat_map(|(_, entry)| entry);
        if let Some(lease) = valid().next().map(|first| first.handle.lease)
            && valid().all(|it| it.step == Step::Ack && it.handle.lease == lease)
        {
            let mut ranges = Vec::<Range>::new();
            for first in valid().map(|it| it.handle.index) {
                match ranges.last_mut().filter(|last| last.first + last.count == first) {
                    Some(last) => last.count += 1,
                    None => ranges.push(Range { first, count: 1 }),
                }
            }
            let done = self.queues.settle((queue.id, LeaseId(lease)), &ranges, None).await?;
            if done.stale + done.unknown == 0 {
                return Ok(());
            }
        }
        // An old handle must not shorten the time of a later receiver. It may delete the message,
        // since the work is done then.
        let step =
            |it: &Settling<'_>| it.handle.with(it.step, queue.is_fifo || it.step != Step::Ack);
        let all = Ask::Deliveries(valid().map(step).collect());
        let found: Vec<Found> = Box::pin(self.queues.ask_about(queue.id, all)).await?;
        for ((_, entry), found) in entries.iter_mut().filter(|it| it.1.is_ok()).zip(found) {
            *entry = entry.clone().and_then(|entry| entry.judge(queue, found));
        }
        Ok(())
    }
}

impl<'a> Settling<'a> {
    fn read(queue: &Queue, action: &str, entry: &'a Value<'_>) -> Result<Self, Fault> {
        let text = entry.required("ReceiptHandle")?;
        let Some(handle) = Handle::read(text).filter(|handle| handle.queue == queue.id.0) else {
            return Err(Kind::Handle.with(format!(
                "The input receipt handle \"{text:.1024}\" is not a valid receipt handle."
            )));
        };
        // Some SDKs leave out a timeout of 0.
        let seconds = entry.number("VisibilityTimeout", 0..=VISIBILITY_SECONDS_MAX)?.unwrap_or(0);
        let step =
            if action.starts_with("Delete") { Step::Ack } else { Step::Extend(seconds * 1_000) };
        Ok(Self { text, handle, step })
    }

    fn judge(self, queue: &Queue, found: Found) -> Result<Self, Fault> {
        let reason = match (found, self.step) {
            (Found::Late, _) if queue.is_fifo => "The receipt handle has expired",
            (Found::Done { .. }, _) | (_, Step::Ack) => return Ok(self),
            _ => "Message does not exist or is not available for visibility timeout change",
        };
        Err(Fault::value("ReceiptHandle", self.text, reason))
    }
}
