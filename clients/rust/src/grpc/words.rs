//! Conversion between the types of this client and the messages of `proto/`.

use ringway_proto as proto;
use ringway_protocol::limits::RANGES_MAX;
use ringway_protocol::reply::{Receipt, Run, Settlement};
use ringway_protocol::request::Range;
use ringway_protocol::{Attribute, Code, FullPolicy, Level, QueueOptions};
use ringway_requests::words::{from_json, to_json};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Delivery;
use crate::error::{Error, invalid};
use crate::new_message::NewMessage;
use crate::placed::Placed;
use crate::taken::Taken;

/// Refuses options that the service does not have, instead of ignoring them.
pub(super) fn options(options: &QueueOptions) -> Result<proto::QueueOptions, Error> {
    let QueueOptions { messages_max, bytes_max, lease_ms, wait_max_ms, .. } = *options;
    let QueueOptions { deliveries_max, full_policy, level, ttl_ms, dedup_ms, .. } = *options;
    let told = QueueOptions {
        messages_max,
        bytes_max,
        lease_ms,
        wait_max_ms,
        deliveries_max,
        full_policy,
        level,
        ttl_ms,
        dedup_ms,
        ..QueueOptions::default()
    };
    if told != *options {
        let sentence = "one of the queue's options needs declare_with over gRPC";
        return Err(invalid(Code::InvalidOption, sentence));
    }
    let full_policy = match full_policy {
        FullPolicy::Reject => proto::FullPolicy::Reject,
        FullPolicy::DropOldest => proto::FullPolicy::DropOldest,
        FullPolicy::Hold => proto::FullPolicy::Hold,
    };
    let level = match level {
        Level::Memory => None,
        Level::OnlyMemory => Some(proto::Level::Memory),
        Level::Written => Some(proto::Level::Written),
        Level::Durable => Some(proto::Level::Durable),
        Level::Replicated => Some(proto::Level::Replicated),
    };
    Ok(proto::QueueOptions {
        messages_max: Some(messages_max),
        bytes_max: Some(bytes_max),
        lease_ms: Some(lease_ms),
        wait_max_ms: Some(wait_max_ms),
        deliveries_max: Some(deliveries_max),
        full_policy: full_policy.into(),
        ttl_ms: Some(ttl_ms),
        dedup_ms: Some(dedup_ms),
        level: level.map(Into::into),
    })
}

pub(super) fn message(message: &NewMessage<'_>) -> proto::Message {
    let payload = message.payload().to_vec().into();
    let mut out = proto::Message { payload, ..proto::Message::default() };
    for attribute in message.attributes() {
        match attribute {
            Attribute::Key(key) => out.key = key.to_vec().into(),
            Attribute::DelayMs(ms) => out.delay_ms = ms,
            Attribute::AtMs(ms) => out.at_ms = ms,
            Attribute::TimeToLiveMs(ms) => out.ttl_ms = ms,
            Attribute::Priority(level) => out.priority = level.into(),
            Attribute::DeduplicationId(id) => out.deduplication_id = id.to_vec().into(),
            Attribute::Header { name, value } => {
                out.headers.insert(name.to_owned(), value.to_vec().into());
            }
            // The other attributes exist only in the native protocol.
            _ => {}
        }
    }
    out
}

pub(super) fn placed(receipt: &proto::Receipt) -> Placed {
    let level = u8::try_from(receipt.level).ok().and_then(Level::from_number);
    let level = level.unwrap_or(Level::Memory);
    let proto::Receipt { first_sequence, count, duplicate, .. } = *receipt;
    Placed::new(&Receipt::plain(first_sequence, count, level, duplicate))
}

pub(super) fn delivery(queue: &str, delivery: proto::Delivery) -> Delivery {
    let (mut runs, mut records) = (Vec::new(), Vec::new());
    for message in &delivery.messages {
        let (first_sequence, deliveries) = (message.sequence, message.deliveries);
        runs.push(Run { first_sequence, count: 1, deliveries });
        let mut attributes = Vec::new();
        if !message.key.is_empty() {
            attributes.push(Attribute::Key(&message.key));
        }
        let headers = message.headers.iter();
        attributes.extend(headers.map(|(name, value)| Attribute::Header { name, value }));
        ringway_protocol::trailer::write_delivered(&mut records, &attributes, &message.payload);
    }
    let taken = Taken::of_records(delivery.lease_ms, delivery.dropped, runs, records);
    Delivery { queue: queue.to_owned(), lease: delivery.lease, taken }
}

/// The indices of all messages in the ranges, which the service needs one by one.
pub(super) fn indices(ranges: &[Range]) -> Result<Vec<u32>, Error> {
    let count: u64 = ranges.iter().map(|range| u64::from(range.count)).sum();
    if count == 0 || count > u64::from(2 * RANGES_MAX) {
        let sentence = "an acknowledgement names at least one message and at most 4,096";
        return Err(invalid(Code::Malformed, sentence));
    }
    Ok(ranges.iter().flat_map(|range| (0..range.count).map(|at| range.first + at)).collect())
}

pub(super) fn settlement(settled: proto::Settlement) -> Settlement {
    let proto::Settlement { settled, stale, unknown } = settled;
    Settlement { settled, stale, unknown }
}

/// Converts between a patch and its message, which have the same JSON.
pub(super) fn converted<T: DeserializeOwned>(options: &impl Serialize) -> Result<T, Error> {
    let refused = |sentence| Error::Refused { code: Code::InvalidOption, sentence };
    from_json(&to_json(options)).map_err(refused)
}
