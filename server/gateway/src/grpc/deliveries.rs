//! Deliveries as messages of `proto/`, written piece by piece: tonic would need all of one at once.

use super::messages::PREFIX_BYTES;
use crate::delivery::{Encoding, Part};
use crate::queues::{Taken, TakenMessage};
use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use ringway_proto as proto;
use ringway_protocol::Attribute;

/// Fields of `proto/`: the messages of a delivery, and the payload of each.
const MESSAGES: u32 = 3;
const PAYLOAD: u32 = 1;

/// A delivery as a message with its prefix, and how many bytes the message has. Long payloads are
/// read later, or are left to `ReadPayload`.
pub fn write(taken: &Taken, in_parts: bool) -> (Vec<Part>, usize) {
    let delivery = taken.delivery();
    let lease = taken.lease().map(|lease| lease.to_string()).unwrap_or_default();
    let (lease_ms, dropped) = (delivery.lease_ms, delivery.dropped);
    let start = proto::Delivery { lease, lease_ms, dropped, ..Default::default() };
    let mut text = vec![0; PREFIX_BYTES];
    start.encode(&mut text).expect("a vector has room");
    let (mut before, mut length) = (Vec::new(), 0);
    for message in taken.messages() {
        let long = message.long.filter(|_| !in_parts);
        let message = delivered(message, in_parts);
        let Some(long) = long else {
            prost::encoding::message::encode(MESSAGES, &message, &mut text);
            continue;
        };
        let payload = key_len(PAYLOAD) + encoded_len_varint(long.bytes) + long.bytes as usize;
        encode_key(MESSAGES, WireType::LengthDelimited, &mut text);
        encode_varint((payload + message.encoded_len()) as u64, &mut text);
        encode_key(PAYLOAD, WireType::LengthDelimited, &mut text);
        encode_varint(long.bytes, &mut text);
        length += text.len() + long.bytes as usize;
        before.push((std::mem::take(&mut text), long));
        message.encode(&mut text).expect("a vector has room");
    }
    length = length + text.len() - PREFIX_BYTES;
    let first = before.first_mut().map_or(&mut text, |(text, _)| text);
    first[1..PREFIX_BYTES].copy_from_slice(&(length as u32).to_be_bytes());
    let payload = |(text, long): (Vec<u8>, proto::LongPayload)| {
        [Part::Written(text.into()), Part::Payload(long, Encoding::Plain)]
    };
    let parts = before.into_iter().flat_map(payload).chain([Part::Written(text.into())]);
    (parts.collect(), length)
}

/// A message without a long payload; `in_parts` says whether it names that.
fn delivered(message: TakenMessage<'_>, in_parts: bool) -> proto::Delivered {
    let TakenMessage { sequence, deliveries, record, long } = message;
    let mut message = proto::Delivered {
        payload: Bytes::copy_from_slice(record.payload),
        sequence,
        deliveries,
        long_payload: long.filter(|_| in_parts),
        ..Default::default()
    };
    for attribute in record.attributes() {
        match attribute {
            Attribute::Key(key) => message.key = Bytes::copy_from_slice(key),
            Attribute::Header { name, value } => {
                message.headers.insert(name.to_owned(), Bytes::copy_from_slice(value));
            }
            _ => {}
        }
    }
    message
}
