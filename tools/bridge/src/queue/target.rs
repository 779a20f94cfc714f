//! Writes to a queue, which recognizes messages that it has already.

use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;

use ringway_client::tokio::Client;
use ringway_client::{Batch, Code, Error, NewMessage, PutOutcome, QueueId, QueuePatch, REPLY_TO};

use super::{connect, trouble};
use crate::bridge::{self, Trouble, Verdict};
use crate::message::Message;
use crate::settings::Bridge;
use crate::status::Status;

/// How long a queue that the bridge creates remembers messages.
const DEDUP_MS: u64 = 3_600_000;
/// Most messages with ids that a queue accepts together.
const PUT_MAX: u32 = 4096;
/// Room for the key and the headers of a dead letter beside its reason, in bytes.
const KEPT_BYTES: usize = 2 << 10;
/// Longest payload that fits into a batch.
const SHORT_BYTES: usize = 64 << 10;

/// A queue.
pub struct Target {
    client: Client,
    queue: QueueId,
    name: String,
}

impl Target {
    pub async fn connect(
        bridge: &Bridge,
        name: &str,
        status: &Arc<Status>,
    ) -> Result<Self, Trouble> {
        let client = connect(bridge).await?;
        // In one request, so that no queue without deduplication remains if this fails.
        let options = QueuePatch::new().with("dedup_ms", DEDUP_MS);
        let create = async { Ok(client.declare_with(name, &options).await?.0) };
        let queue = status.queue.or_create(&client, client.open(name).await, create).await?;
        Ok(Self { client, queue, name: name.to_owned() })
    }

    /// Puts a run of messages, which are in `together`, and leaves that empty. If the queue refuses
    /// them for good, each half is tried, so that one message does not stop the others.
    async fn put(
        &self,
        batch: &[Message],
        verdicts: &mut [Verdict],
        run: Range<usize>,
        together: &mut Batch,
    ) -> Result<(), Trouble> {
        let mut runs = vec![run];
        while let Some(run) = runs.pop() {
            if run.is_empty() {
                continue;
            }
            if together.is_empty() {
                let all = batch[run.clone()].iter();
                all.for_each(|it| together.add(&new_message(it, &it.payload)).expect("it fitted"));
            }
            let put = self.client.put_batch(self.queue, together).await;
            together.clear();
            match put {
                Ok(placed) => {
                    for (index, (_, outcome)) in run.zip(placed.messages()) {
                        verdicts[index] = verdict(outcome);
                    }
                }
                Err(error) if is_refused_for_good(&error, &batch[run.clone()]) && run.len() > 1 => {
                    let middle = run.start + run.len() / 2;
                    runs.extend([middle..run.end, run.start..middle]);
                }
                Err(error) if is_refused_for_good(&error, &batch[run.clone()]) => {
                    verdicts[run.start] = self.reject(&batch[run.start], &error).await?;
                }
                Err(error) => return Err(trouble(error)),
            }
        }
        Ok(())
    }

    /// Puts a message that needs a put of its own.
    async fn put_long(&self, message: &Message) -> Result<Verdict, Trouble> {
        let new = new_message(message, b"");
        match self.client.put_long(self.queue, &new, &message.payload).await {
            Ok(placed) => Ok(placed.messages().next().map_or(Verdict::Written, |it| verdict(it.1))),
            Err(error) if is_refused_for_good(&error, std::slice::from_ref(message)) => {
                self.reject(message, &error).await
            }
            Err(error) => Err(trouble(error)),
        }
    }

    /// Puts a message that the queue will never accept to its dead letters. A key, a header or a
    /// payload that does not fit there either is left out, and counted in a header.
    async fn reject(&self, message: &Message, error: &impl Display) -> Result<Verdict, Trouble> {
        let text = error.to_string();
        let queue = self.client.declare(&format!("{}.dead", self.name), None).await;
        let queue = queue.map_err(trouble)?;
        let put = match message.payload.len() > SHORT_BYTES {
            true => {
                let letter = self.letter(message, &text, Some(b""));
                self.client.put_long(queue, &letter, &message.payload).await.map(drop)
            }
            false => {
                self.put_one(queue, &self.letter(message, &text, Some(&message.payload))).await
            }
        };
        match put {
            Err(error) if is_refused_for_good(&error, &[]) => {
                let bytes = message.payload.len().to_string();
                let letter = self.letter(message, &text, None).header("ringway-lost-bytes", bytes);
                self.put_one(queue, &letter).await
            }
            put => put,
        }
        .map_err(trouble)?;
        Ok(Verdict::Rejected(text))
    }

    async fn put_one(&self, queue: QueueId, message: &NewMessage<'_>) -> Result<(), Error> {
        let mut one = Batch::default();
        one.add(message)?;
        self.client.put_batch(queue, &one).await.map(drop)
    }

    fn letter<'a>(
        &self,
        message: &'a Message,
        error: &str,
        payload: Option<&'a [u8]>,
    ) -> NewMessage<'a> {
        let (is_whole, payload) = (payload.is_some(), payload.unwrap_or_default());
        let short = |text: &str| text[..text.floor_char_boundary(400)].to_owned();
        let mut letter = NewMessage::new(payload)
            .header("ringway-reason", "rejected")
            .header("ringway-error", short(error))
            .header("ringway-source", short(&message.id));
        let (mut room, mut lost) = (KEPT_BYTES, 0);
        for (name, value) in message.key_header().into_iter().chain(message.all_headers()) {
            // The dead letter would need the same permission.
            let name = if name == REPLY_TO { "ringway-source-reply-to" } else { name };
            let fits = Batch::default().add(&NewMessage::new("").header(name, value)).is_ok();
            // Each header takes some bytes for its kind and its lengths.
            match room.checked_sub(name.len() + value.len() + 8).filter(|_| fits) {
                Some(rest) => (room, letter) = (rest, letter.header(name, value)),
                None => lost += 1,
            }
        }
        if let Some((name, value)) = message.created_header() {
            letter = letter.header(name, value);
        }
        // Without the name of its queue, a redrive leaves an incomplete letter where it is.
        match lost {
            0 if is_whole => letter.header("ringway-queue", self.name.clone()),
            0 => letter,
            _ => letter.header("ringway-lost-headers", lost.to_string()),
        }
    }
}

/// Whether the queue refuses a put of these messages however often it is tried.
fn is_refused_for_good(error: &Error, messages: &[Message]) -> bool {
    use Code::{Conflict, InvalidOption, Malformed, TooLarge};
    match error {
        // Only a reply address needs a permission of its own. A user who may not put at all gets
        // no dead letter stored either, so the messages wait for the operator.
        Error::Refused { code: Code::Forbidden, .. } => {
            messages.iter().flat_map(|it| &it.headers).any(|(name, _)| name == REPLY_TO)
        }
        Error::Invalid(_) | Error::Refused { .. } => {
            matches!(error.code(), Some(Conflict | InvalidOption | Malformed | TooLarge))
        }
        _ => false,
    }
}

fn verdict(outcome: PutOutcome) -> Verdict {
    match outcome {
        PutOutcome::Duplicate => Verdict::Repeated,
        _ => Verdict::Written,
    }
}

fn new_message<'a>(message: &'a Message, payload: &'a [u8]) -> NewMessage<'a> {
    let mut new = NewMessage::new(payload);
    if let Some(key) = message.key.as_ref().filter(|key| !key.is_empty()) {
        new = new.key(key);
    }
    if !message.id.is_empty() {
        new = new.deduplication_id(&message.id);
    }
    if let Some((name, value)) = message.created_header() {
        new = new.header(name, value);
    }
    message.all_headers().fold(new, |new, (name, value)| new.header(name, value))
}

impl bridge::Target for Target {
    async fn write(&mut self, batch: &[Message], verdicts: &mut [Verdict]) -> Result<(), Trouble> {
        let (mut together, mut begin) = (Batch::default(), 0);
        for (index, message) in batch.iter().enumerate() {
            if let Some(defect) = message.defect.filter(|_| verdicts[index] == Verdict::Open) {
                verdicts[index] = self.reject(message, &defect).await?;
            }
            let is_open = verdicts[index] == Verdict::Open;
            let new = new_message(message, &message.payload);
            if is_open && together.count() < PUT_MAX && together.add(&new).is_ok() {
                continue;
            }
            self.put(batch, verdicts, begin..index, &mut together).await?;
            begin = index;
            if !is_open {
                begin += 1;
            } else if let Err(error) = together.add(&new) {
                // It is not that the others had left no room.
                verdicts[index] = match message.payload.len() > SHORT_BYTES {
                    true => self.put_long(message).await?,
                    false => self.reject(message, &error).await?,
                };
                begin += 1;
            }
        }
        self.put(batch, verdicts, begin..batch.len(), &mut together).await
    }
}
