//! Reads batches in place: decoding each message with prost costs more than putting it.

use crate::queues::{MESSAGES_MAX, Message, Refused, check_given, due_at};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use ringway_protocol::limits::{ATTRIBUTES_BYTES_MAX, PAYLOAD_BYTES_MAX};
use ringway_protocol::record::{ID, TENANT};
use ringway_protocol::{Attribute, Code};
use std::borrow::Cow;
use std::ops::Range;

/// More attributes than any message has: each takes three bytes and its value.
const ATTRIBUTES_MAX: usize = ATTRIBUTES_BYTES_MAX / 3;

/// Appends the messages of an `IngestRequest`; returns the name of its queue.
pub fn read<'a>(mut request: &'a [u8], into: &mut Vec<Message<'a>>) -> Result<&'a str, Refused> {
    let (mut queue, before) = ("", into.len());
    while let Some(field) = next(&mut request)? {
        match field {
            (1, Value::Bytes(name)) => queue = text(name)?,
            (2, Value::Bytes(bytes)) => add(bytes, before, into)?,
            _ => {}
        }
    }
    Ok(queue)
}

/// Reads a `PutJobsRequest`: the name of its queue, and its jobs as messages.
pub fn read_jobs(mut request: &[u8]) -> Result<(&str, Vec<Message<'_>>), Refused> {
    let (mut queue, mut batch) = ("", Vec::new());
    while let Some(field) = next(&mut request)? {
        match field {
            (1, Value::Bytes(name)) => queue = text(name)?,
            (2, Value::Bytes(job)) => add_job(job, &mut batch)?,
            _ => {}
        }
    }
    if batch.is_empty() {
        return Err(Refused::option("a batch has at least one job"));
    }
    Ok((queue, batch))
}

/// Appends a `NewJob`. Its id and tenant replace such headers of its message.
fn add_job<'a>(mut job: &'a [u8], into: &mut Vec<Message<'a>>) -> Result<(), Refused> {
    let mut fields = [&[][..]; 3];
    while let Some(field) = next(&mut job)? {
        if let (number @ 1..=3, Value::Bytes(bytes)) = field {
            fields[number as usize - 1] = bytes;
        }
    }
    let [id, tenant, message] = fields;
    add(message, 0, into)?;
    let attributes = &mut into.last_mut().expect("it was added").attributes;
    for (name, value) in [(ID, id), (TENANT, tenant)].into_iter().filter(|it| !it.1.is_empty()) {
        check_given(name, value)?;
        attributes.retain(|it| !matches!(it, Attribute::Header { name: old, .. } if *old == name));
        attributes.push(Attribute::Header { name, value });
    }
    Ok(())
}

/// A request of one message, with a payload that is too long for a frame.
#[derive(PartialEq, Eq, Debug)]
pub struct Long {
    pub queue: String,
    /// Where the payload lies in the request.
    pub payload: Range<usize>,
}

/// Tells by the first bytes of an `IngestRequest` of so many whether it is a long one, written as
/// encoders do: the queue, then the message, its payload before the rest of it.
pub fn long(start: &[u8], request_bytes: usize) -> Option<Long> {
    let (mut rest, mut queue) = (start, "");
    let (mut field, mut length) = begin(&mut rest)?;
    if field == 1 {
        queue = str::from_utf8(rest.split_off(..length)?).ok()?;
        (field, length) = begin(&mut rest)?;
    }
    let is_alone =
        field == 2 && request_bytes.checked_sub(start.len() - rest.len()) == Some(length);
    let (field, length) = begin(&mut rest)?;
    let from = start.len() - rest.len();
    let to = from.checked_add(length)?;
    // Headers are refused long before they are so many, where the request is read whole.
    let has_short_rest = request_bytes.checked_sub(to)? <= PAYLOAD_BYTES_MAX;
    let is_long = field == 1 && length > PAYLOAD_BYTES_MAX && has_short_rest;
    (is_alone && is_long).then(|| Long { queue: queue.to_owned(), payload: from..to })
}

/// The number and the length of a field that has one.
fn begin(rest: &mut &[u8]) -> Option<(u32, usize)> {
    let (number, wire) = decode_key(rest).ok()?;
    let length = (wire == WireType::LengthDelimited).then(|| decode_varint(rest).ok())??;
    Some((number, length.try_into().ok()?))
}

/// The same for a `PublishRequest`. Its number is stored in `id`, even if the rest is not readable.
pub fn read_numbered<'a>(
    mut request: &'a [u8],
    into: &mut Vec<Message<'a>>,
    id: &mut u64,
) -> Result<&'a str, Refused> {
    let mut queue = "";
    while let Some(field) = next(&mut request)? {
        match field {
            (1, Value::Number(number)) => *id = number,
            (2, Value::Bytes(name)) => queue = text(name)?,
            (3, Value::Bytes(bytes)) => add(bytes, 0, into)?,
            _ => {}
        }
    }
    Ok(queue)
}

/// Appends a message to a batch that begins at a place. One that no frame could hold is refused
/// before it takes memory.
fn add<'a>(bytes: &'a [u8], start: usize, into: &mut Vec<Message<'a>>) -> Result<(), Refused> {
    if into.len() - start == MESSAGES_MAX {
        return Err(Refused::new(Code::TooLarge, "a batch is longer than 1 MiB"));
    }
    into.push(message(bytes)?);
    Ok(())
}

/// Reads a message.
pub fn message(mut bytes: &[u8]) -> Result<Message<'_>, Refused> {
    let (mut attributes, mut payload) = (Vec::new(), &[][..]);
    while let Some(field) = next(&mut bytes)? {
        let attribute = match field {
            (1, Value::Bytes(bytes)) => {
                payload = bytes;
                continue;
            }
            // An empty value or 0 means that the field was left out.
            (_, Value::Bytes([]) | Value::Number(0)) => continue,
            (2, Value::Bytes(key)) => Attribute::Key(key),
            (3, Value::Bytes(entry)) => header(entry)?,
            (4, Value::Number(ms)) => Attribute::DelayMs(ms),
            (5, Value::Number(ms)) => due_at(ms)?,
            (6, Value::Number(ms)) => Attribute::TimeToLiveMs(ms),
            (7, Value::Number(level)) => Attribute::Priority(level.try_into().unwrap_or(u8::MAX)),
            (8, Value::Bytes(id)) => Attribute::DeduplicationId(id),
            _ => continue,
        };
        if attributes.len() == ATTRIBUTES_MAX {
            return Err(Refused::new(Code::TooLarge, "a message has more than 4 KiB of headers"));
        }
        attributes.push(attribute);
    }
    Ok(Message { attributes, payload: Cow::Borrowed(payload) })
}

/// An entry of a map.
fn header(mut entry: &[u8]) -> Result<Attribute<'_>, Refused> {
    let (mut name, mut value) = ("", &[][..]);
    while let Some(field) = next(&mut entry)? {
        match field {
            (1, Value::Bytes(bytes)) => name = text(bytes)?,
            (2, Value::Bytes(bytes)) => value = bytes,
            _ => {}
        }
    }
    Ok(Attribute::Header { name, value })
}

enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
    /// A wire type that none of our fields has.
    Other,
}

/// The next field and its number.
fn next<'a>(bytes: &mut &'a [u8]) -> Result<Option<(u32, Value<'a>)>, Refused> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let (number, wire) = decode_key(bytes).map_err(malformed)?;
    let value = match wire {
        WireType::Varint => Value::Number(decode_varint(bytes).map_err(malformed)?),
        WireType::LengthDelimited => {
            let length = decode_varint(bytes).map_err(malformed)?;
            let length = usize::try_from(length).map_err(malformed)?;
            let split = bytes.split_at_checked(length);
            let (value, rest) =
                split.ok_or("a field is longer than its message").map_err(malformed)?;
            *bytes = rest;
            Value::Bytes(value)
        }
        wire => {
            skip_field(wire, number, bytes, DecodeContext::default()).map_err(malformed)?;
            Value::Other
        }
    };
    Ok(Some((number, value)))
}

fn text(bytes: &[u8]) -> Result<&str, Refused> {
    str::from_utf8(bytes).map_err(malformed)
}

fn malformed(why: impl std::fmt::Display) -> Refused {
    Refused::new(Code::InvalidOption, format!("the request cannot be read: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message as _;
    use ringway_proto as proto;

    #[test]
    fn a_batch_reads_as_prost_reads_it() {
        let full = proto::Message {
            payload: "hello".into(),
            key: "k".into(),
            headers: [("trace".to_owned(), "a1".into())].into(),
            delay_ms: 300,
            at_ms: 1 << 40,
            ttl_ms: 5,
            priority: 7,
            deduplication_id: "once".into(),
        };
        let messages = vec![proto::Message::default(), full.clone()];
        let bytes = proto::IngestRequest { queue: "jobs".into(), messages }.encode_to_vec();
        let mut read_in_place = Vec::new();
        assert_eq!(read(&bytes, &mut read_in_place), Ok("jobs"));
        let [empty, message] = &read_in_place[..] else { panic!("{read_in_place:?}") };
        assert!(empty.attributes.is_empty() && empty.payload.is_empty());
        assert_eq!(message.payload, &b"hello"[..]);
        let wanted = [
            Attribute::Key(b"k"),
            Attribute::Header { name: "trace", value: b"a1" },
            Attribute::DelayMs(300),
            Attribute::AtMs(1 << 40),
            Attribute::TimeToLiveMs(5),
            Attribute::Priority(7),
            Attribute::DeduplicationId(b"once"),
        ];
        assert_eq!(message.attributes, wanted);
    }

    #[test]
    fn a_long_message_is_told_by_the_beginning_of_its_request() {
        let payload = PAYLOAD_BYTES_MAX + 1;
        let request = |messages: &[usize]| {
            let message = |length: &usize| proto::Message {
                payload: vec![7; *length].into(),
                key: "k".into(),
                ..Default::default()
            };
            let messages = messages.iter().map(message).collect();
            proto::IngestRequest { queue: "jobs".into(), messages }.encode_to_vec()
        };
        let told = |bytes: &[u8]| long(&bytes[..20.min(bytes.len())], bytes.len());
        let bytes = request(&[payload]);
        let found = told(&bytes).expect("it is one");
        assert_eq!((&*found.queue, found.payload.len()), ("jobs", payload));
        assert!(bytes[found.payload.clone()].iter().all(|byte| *byte == 7));
        let rest = message(&bytes[found.payload.end..]).expect("the rest of it");
        assert_eq!((&rest.attributes[..], rest.payload.len()), (&[Attribute::Key(b"k")][..], 0));
        // Read whole: what fits a frame, several, and what has not come far enough to tell.
        for other in [&[payload - 1][..], &[payload, payload], &[1, payload], &[]] {
            assert_eq!(told(&request(other)), None, "{other:?}");
        }
        for few in 0..13 {
            assert_eq!(long(&bytes[..few], bytes.len()), None, "{few} bytes");
        }
        // A length that its request does not have, and one that nothing has.
        assert_eq!(long(&bytes, bytes.len() - 1), None);
        let endless = [&[0x12, 0x8b, 0x80, 0x40, 0x0a][..], &[0xff; 9], &[1]].concat();
        assert_eq!(long(&endless, (1 << 20) + 15), None);
    }

    #[test]
    fn no_bytes_do_harm() {
        use proptest::prelude::*;
        // Keys and lengths of the fields that there are, so that most of it is nearly a request.
        let byte = prop_oneof![
            prop::sample::select(&[0x0a, 0x12, 0x1a, 0x20, 0x42, 1, 3, 0x80, 0xff][..]),
            any::<u8>(),
        ];
        proptest!(|(bytes in prop::collection::vec(byte, 0..60), length in any::<usize>())| {
            let _ = read(&bytes, &mut Vec::new());
            let _ = read_jobs(&bytes);
            let _ = read_numbered(&bytes, &mut Vec::new(), &mut 0);
            if let Some(found) = long(&bytes, length) {
                prop_assert!(found.payload.start <= bytes.len() && found.payload.end <= length);
                prop_assert!(found.payload.len() > PAYLOAD_BYTES_MAX);
            }
        });
    }

    #[test]
    fn what_fits_no_batch_is_refused_before_it_takes_memory() {
        // Messages without a byte, and headers of one.
        let (many, mut batch) = ([0x12, 0].repeat(MESSAGES_MAX + 1), Vec::new());
        let refused = read(&many, &mut batch).map_err(|why| why.code);
        assert_eq!((refused, batch.len()), (Err(Code::TooLarge), MESSAGES_MAX));
        let headers = [0x1a, 3, 0x0a, 1, b'a'].repeat(ATTRIBUTES_MAX + 1);
        assert_eq!(message(&headers).map_err(|why| why.code).err(), Some(Code::TooLarge));
    }

    #[test]
    fn whatever_breaks_off_is_refused() {
        let messages = vec![proto::Message { payload: "hello".into(), ..Default::default() }];
        let bytes = proto::IngestRequest { queue: "jobs".into(), messages }.encode_to_vec();
        let is_read = |bytes: &[u8]| read(bytes, &mut Vec::new()).is_ok();
        let whole: Vec<_> = (0..=bytes.len()).filter(|end| is_read(&bytes[..*end])).collect();
        assert_eq!(whole, [0, 6, bytes.len()], "between its fields only");
        assert!(!is_read(b"\x0a\x01\xff"), "a name is text");
    }
}
