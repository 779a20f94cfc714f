//! [`NewMessage`]: a payload with its attributes, such as a key or a priority.

use std::borrow::Cow;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ringway_protocol::record::{ATTEMPTS, ID, ON_FAILURE, TASK, TENANT, TIMEOUT};
use ringway_protocol::{Attribute, BlobId, Code};

use crate::error::{Error, invalid};

/// The first character of the ids that the server chooses.
pub(crate) const CHOSEN: char = '@';

/// A message to put, with optional attributes. [`crate::Batch::add`] adds it to a batch.
///
/// ```
/// use std::time::Duration;
/// use ringway_client::{Batch, NewMessage};
///
/// let message = NewMessage::new("charge card 12")
///     .key("customer-9")                       // delivered in order with others of this key
///     .priority(7)                             // before messages of a lower priority
///     .time_to_live(Duration::from_secs(60))   // expires after a minute
///     .deduplication_id("charge-12")           // a repeated put is detected by this
///     .header("trace", "a81f");
/// let mut batch = Batch::default();
/// batch.add(&message)?;
/// # Ok::<(), ringway_client::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct NewMessage<'a> {
    payload: Cow<'a, [u8]>,
    key: Option<Cow<'a, [u8]>>,
    due: Option<Due>,
    ttl_ms: Option<u64>,
    priority: u8,
    deduplication: Option<Cow<'a, [u8]>>,
    headers: Vec<(Cow<'a, str>, Cow<'a, [u8]>)>,
    blob: Option<(BlobId, u64)>,
    /// Whether [`NewMessage::id`] got an id like those of the server. A copied header may have one.
    has_reserved_id: bool,
}

/// When a message becomes ready.
#[derive(Clone, Copy, Debug)]
enum Due {
    AfterMs(u64),
    AtMs(u64),
}

/// A value that can be used as bytes of a message, borrowed or owned.
///
/// A payload, a key and the value of a header take `&str`, `&[u8]`, `String` and `Vec<u8>`.
pub trait IntoBytes<'a> {
    /// The bytes.
    fn into_bytes(self) -> Cow<'a, [u8]>;
}

macro_rules! into_bytes {
    ($of:ty, $value:ident => $bytes:expr) => {
        impl<'a> IntoBytes<'a> for $of {
            fn into_bytes(self) -> Cow<'a, [u8]> {
                let $value = self;
                $bytes
            }
        }
    };
}

into_bytes!(&'a str, text => Cow::Borrowed(text.as_bytes()));
into_bytes!(&'a [u8], bytes => Cow::Borrowed(bytes));
into_bytes!(&'a String, text => Cow::Borrowed(text.as_bytes()));
into_bytes!(&'a Vec<u8>, bytes => Cow::Borrowed(bytes.as_slice()));
into_bytes!(String, text => Cow::Owned(text.into()));
into_bytes!(Vec<u8>, bytes => Cow::Owned(bytes));

impl<'a, const N: usize> IntoBytes<'a> for &'a [u8; N] {
    fn into_bytes(self) -> Cow<'a, [u8]> {
        Cow::Borrowed(self)
    }
}

impl<'a> NewMessage<'a> {
    /// A message with this payload of up to 64 KiB, and no attributes.
    pub fn new(payload: impl IntoBytes<'a>) -> Self {
        Self {
            payload: payload.into_bytes(),
            key: None,
            due: None,
            ttl_ms: None,
            priority: 0,
            deduplication: None,
            headers: Vec::new(),
            blob: None,
            has_reserved_id: false,
        }
    }

    /// Sets the key, 1 to 1,024 bytes. Of the messages with one key, a group has one at a time in
    /// flight, in order.
    pub fn key(mut self, key: impl IntoBytes<'a>) -> Self {
        self.key = Some(key.into_bytes());
        self
    }

    /// Delivers the message this long after it is put, rounded up to a millisecond. Replaces
    /// [`NewMessage::at`].
    pub fn delay(mut self, delay: Duration) -> Self {
        self.due = Some(Due::AfterMs(milliseconds(delay)));
        self
    }

    /// Delivers the message at this time of the server's wall clock, or at once if the time has
    /// passed. Replaces [`NewMessage::delay`].
    pub fn at(mut self, time: SystemTime) -> Self {
        let since_1970 = time.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
        self.due = Some(Due::AtMs(milliseconds(since_1970)));
        self
    }

    /// The message expires this long after it is put or, if it is scheduled, after it is due. If
    /// the queue has a time to live as well, the shorter one applies.
    pub fn time_to_live(mut self, time: Duration) -> Self {
        self.ttl_ms = Some(milliseconds(time));
        self
    }

    /// Sets the priority: 0, the default, to 7, which is delivered first. A batch refuses larger
    /// values.
    pub fn priority(mut self, priority: u8) -> Self {
        self.priority = priority;
        self
    }

    /// Sets an id of 1 to 1,024 bytes by which the queue detects a repeated put and stores the
    /// message once. The queue remembers the id for ten minutes, or for its `dedup_ms`. Another
    /// message with this id gets `Conflict`.
    pub fn deduplication_id(mut self, id: impl IntoBytes<'a>) -> Self {
        self.deduplication = Some(id.into_bytes());
        self
    }

    /// Adds a named value for the consumer. Name and value have up to 1,023 bytes together. A name
    /// can be used more than once; headers keep their order.
    pub fn header(mut self, name: impl Into<Cow<'a, str>>, value: impl IntoBytes<'a>) -> Self {
        self.headers.push((name.into(), value.into_bytes()));
        self
    }

    /// Sets the id of the job: 1 to 255 bytes without control characters that do not begin with
    /// `@`. While the queue has an unfinished job with this id, a repeat stores nothing. A put with
    /// another payload, key or headers gets `Conflict`, and so does one from the job's worker.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        let id = id.into();
        self.has_reserved_id = id.starts_with(CHOSEN);
        self.only_header(ID, id)
    }

    /// Lets the put drop this message if its id or deduplication id is known, in place of a
    /// `Conflict`.
    pub fn keep_earlier(self) -> Self {
        self.only_header(ringway_protocol::record::KEEP_EARLIER, "1".into())
    }

    /// Sets the tenant: 1 to 255 bytes without control characters. The tenants of a queue take
    /// turns, and each can be limited.
    pub fn tenant(self, tenant: impl Into<String>) -> Self {
        self.only_header(TENANT, tenant.into())
    }

    /// Names the task of the job, by which a worker chooses its handler.
    pub fn task(self, task: impl Into<String>) -> Self {
        self.only_header(TASK, task.into())
    }

    /// Limits how often the job runs, in place of the limit of its pool. A limit that was set for
    /// its queue is a ceiling.
    pub fn attempts_max(self, attempts: u32) -> Self {
        self.only_header(ATTEMPTS, attempts.to_string())
    }

    /// Limits the time of each attempt, whatever the limit of its pool is: 1 ms to 49 days.
    pub fn timeout(self, timeout: Duration) -> Self {
        self.only_header(TIMEOUT, timeout.as_millis().to_string())
    }

    /// Names a task. If this job fails for good, even with its process, the server puts a job for
    /// that task into the same queue.
    pub fn on_failure(self, task: impl Into<String>) -> Self {
        self.only_header(ON_FAILURE, task.into())
    }

    fn only_header(mut self, name: &'static str, value: String) -> Self {
        self.headers.retain(|(other, _)| other != name);
        self.header(name, value)
    }

    /// Returns the id, unless the server would replace it.
    pub(crate) fn own_id(&self) -> Option<&str> {
        let (_, id) = self.headers.iter().find(|(name, _)| name == ID)?;
        str::from_utf8(id).ok().filter(|id| !id.starts_with(CHOSEN))
    }

    /// Refuses a time to live of 0, which gRPC cannot tell from none.
    #[cfg(feature = "grpc")]
    pub(crate) fn check_ttl(&self) -> Result<(), Error> {
        if self.ttl_ms == Some(0) {
            return Err(invalid(Code::InvalidOption, "a time to live is at least 1 ms"));
        }
        Ok(())
    }

    /// Refuses an id that the server would silently replace.
    pub(crate) fn check_id(&self) -> Result<(), Error> {
        if self.has_reserved_id {
            let sentence = "only the ids that the server chooses begin with '@'";
            return Err(invalid(Code::InvalidOption, sentence));
        }
        Ok(())
    }

    /// Refers to a payload that was uploaded as a blob.
    pub(crate) fn blob(mut self, id: BlobId, length: u64) -> Self {
        self.blob = Some((id, length));
        self
    }

    /// The payload.
    pub fn payload(&self) -> &[u8] {
        &self.payload
    }

    /// The attributes of the record.
    pub(crate) fn attributes(&self) -> Vec<Attribute<'_>> {
        let mut attributes = Vec::new();
        attributes.extend(self.key.as_deref().map(Attribute::Key));
        attributes.extend(self.due.map(|due| match due {
            Due::AfterMs(delay) => Attribute::DelayMs(delay),
            Due::AtMs(time) => Attribute::AtMs(time),
        }));
        attributes.extend(self.ttl_ms.map(Attribute::TimeToLiveMs));
        attributes.extend((self.priority > 0).then_some(Attribute::Priority(self.priority)));
        attributes.extend(self.deduplication.as_deref().map(Attribute::DeduplicationId));
        attributes
            .extend(self.headers.iter().map(|(name, value)| Attribute::Header { name, value }));
        attributes.extend(self.blob.map(|(id, length)| Attribute::Blob { id, length }));
        attributes
    }
}

/// Whole milliseconds, rounded up so that a short time does not become 0.
fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_of_a_message_become_attributes() {
        let at = UNIX_EPOCH + Duration::from_millis(1500);
        let key = String::from("k");
        let message = NewMessage::new(vec![1, 2])
            .key(&key)
            .delay(Duration::from_secs(9))
            .at(at)
            .time_to_live(Duration::from_micros(1))
            .priority(3)
            .deduplication_id(b"d")
            .header("a", "1")
            .header("a".to_owned(), vec![2]);
        let expected = [
            Attribute::Key(b"k"),
            Attribute::AtMs(1500),
            Attribute::TimeToLiveMs(1),
            Attribute::Priority(3),
            Attribute::DeduplicationId(b"d"),
            Attribute::Header { name: "a", value: b"1" },
            Attribute::Header { name: "a", value: &[2] },
        ];
        assert_eq!(
            (message.attributes().as_slice(), message.payload()),
            (&expected[..], &[1, 2][..])
        );
        assert_eq!(NewMessage::new("x").priority(0).attributes(), []);
    }
}
