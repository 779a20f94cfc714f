//! A message on its way between two systems.
//!
//! No system has all parts of a message. What one lacks becomes a header there, and the part again
//! when the message goes on, so that a message that returns to Kafka is the same as before.

use std::fmt::Display;

use bytes::Bytes;

/// The header with the key, for NATS.
const KEY: &str = "ringway-key";
/// The header with the time at which a message was created, in milliseconds since 1970.
pub const CREATED: &str = "ringway-created-ms";
/// The header of a message of Kafka that has no value: it deletes its key.
const TOMBSTONE: &str = "ringway-tombstone";
/// The header with the subject of NATS from which a message came.
const SUBJECT: &str = "ringway-subject";

/// Most messages of a batch. Each batch waits for its confirmations, which costs less if it is
/// large.
pub const MESSAGES_MAX: usize = 16_384;
/// Most bytes of a batch, unless a single message has more.
pub const BYTES_MAX: usize = 4 << 20;

/// A message with all that any system knows about it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Message {
    /// Names the message at its source, also if it is read again; empty if the source has no name.
    pub id: String,
    pub payload: Bytes,
    pub key: Option<Vec<u8>>,
    pub created_ms: Option<i64>,
    pub is_tombstone: bool,
    pub headers: Vec<(String, Vec<u8>)>,
    /// Why a part of it could not be read, which makes it a dead letter.
    pub defect: Option<&'static str>,
}

impl Message {
    /// Adds a header, or the part of the message that it stands for.
    pub fn add_header(&mut self, name: &str, value: &[u8]) {
        let time = || std::str::from_utf8(value).ok()?.parse().ok();
        match name {
            KEY if !value.is_empty() => self.key = Some(value.to_vec()),
            TOMBSTONE => self.is_tombstone = true,
            CREATED if let Some(ms) = time() => self.created_ms = Some(ms),
            _ => self.headers.push((name.to_owned(), value.to_vec())),
        }
    }

    /// Adds a header of Kafka, which has its own keys and tombstones.
    pub fn add_kafka_header(&mut self, name: &str, value: &[u8]) {
        match name {
            CREATED => self.add_header(name, value),
            _ => self.headers.push((name.to_owned(), value.to_vec())),
        }
    }

    /// Notes the subject of NATS from which it came.
    pub fn set_subject(&mut self, subject: &str) {
        self.headers.retain(|(name, _)| name != SUBJECT);
        self.headers.push((SUBJECT.to_owned(), subject.into()));
    }

    /// All headers for a system that has neither times of its producers nor tombstones.
    pub fn all_headers(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let tombstone = self.is_tombstone.then_some((TOMBSTONE, &b""[..]));
        self.headers.iter().map(|(name, value)| (&**name, &**value)).chain(tombstone)
    }

    /// The time at which it was created as a header.
    pub fn created_header(&self) -> Option<(&'static str, String)> {
        self.created_ms.map(|ms| (CREATED, ms.to_string()))
    }

    /// The key as a header, for a system without keys.
    pub fn key_header(&self) -> Option<(&'static str, &[u8])> {
        self.key.as_deref().map(|key| (KEY, key))
    }

    /// About how many bytes it has.
    pub fn bytes(&self) -> usize {
        let headers = self.headers.iter().map(|(name, value)| name.len() + value.len());
        self.payload.len() + self.key.as_ref().map_or(0, Vec::len) + headers.sum::<usize>()
    }
}

/// The name of a header as text: a byte that is not UTF-8 becomes `%` and two hexadecimal digits.
pub fn header_name(bytes: &[u8]) -> String {
    let mut name = String::new();
    for chunk in bytes.utf8_chunks() {
        name.push_str(chunk.valid());
        name.extend(
            chunk.invalid().iter().map(|byte| percent_encoding::percent_encode_byte(*byte)),
        );
    }
    name
}

/// Some letters that stand for a text. They are part of ids, where they distinguish messages of
/// equal places: two brokers with the same topic, or two subjects of one stream.
pub fn mark(text: impl Display) -> String {
    let hash = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    format!("{:x}", text.to_string().bytes().fold(0x811c_9dc5, hash))
}

/// Whether a batch has room for another message.
pub fn has_room(messages: usize, bytes: usize) -> bool {
    messages < MESSAGES_MAX && bytes < BYTES_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_that_a_system_lacks_return_from_their_headers() {
        let whole = Message {
            key: Some(b"k".to_vec()),
            created_ms: Some(1_700_000_000_123),
            is_tombstone: true,
            headers: vec![("trace".into(), b"a".to_vec()), ("trace".into(), b"b".to_vec())],
            ..Message::default()
        };
        let mut again = Message::default();
        whole.all_headers().for_each(|(name, value)| again.add_header(name, value));
        let created = whole.created_header().unwrap();
        again.add_header(created.0, created.1.as_bytes());
        let key = whole.key_header().unwrap();
        again.add_header(key.0, key.1);
        assert_eq!(again, whole);
    }

    #[test]
    fn a_header_that_is_no_time_stays_a_header() {
        let mut message = Message::default();
        message.add_header(CREATED, b"soon");
        assert_eq!((message.created_ms, message.headers.len()), (None, 1));
    }
}
