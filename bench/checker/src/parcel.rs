//! The content of test messages: a number, bytes that follow from it, so that any change is
//! detected, and attributes.

use std::str::FromStr;

use ringway_protocol::{Attribute, Record, record};

use super::event::{Due, Letter, Reason, Traits};

/// Returns the payload of a message: its number in eight bytes, then `filler` bytes.
pub fn payload(message: u64, filler: usize) -> Vec<u8> {
    let mut bytes = message.to_le_bytes().to_vec();
    bytes.extend(stream(message).take(filler));
    bytes
}

/// Appends a message as a record.
pub fn write(out: &mut Vec<u8>, message: u64, traits: &Traits, filler: usize) {
    let (key, id) = (traits.key.map(u64::to_le_bytes), traits.deduplication.map(u64::to_le_bytes));
    let mut attributes = Vec::new();
    attributes.extend(key.as_ref().map(|key| Attribute::Key(key)));
    match traits.due {
        Due::Now => {}
        Due::After(delay_ms) => attributes.push(Attribute::DelayMs(delay_ms)),
        Due::At(at_ms) => attributes.push(Attribute::AtMs(at_ms)),
    }
    if traits.ttl_ms > 0 {
        attributes.push(Attribute::TimeToLiveMs(traits.ttl_ms));
    }
    if traits.priority > 0 {
        attributes.push(Attribute::Priority(traits.priority));
    }
    attributes.extend(id.as_ref().map(|id| Attribute::DeduplicationId(id)));
    let tenant = traits.tenant.map(|it| it.to_string().into_bytes());
    attributes
        .extend(tenant.as_ref().map(|value| Attribute::Header { name: record::TENANT, value }));
    record::write(out, &attributes, &payload(message, filler));
}

/// Returns the number of the message with this payload, or `None` if the payload was changed.
pub fn read(bytes: &[u8]) -> Option<u64> {
    let (number, filler) = bytes.split_first_chunk::<8>()?;
    let message = u64::from_le_bytes(*number);
    // The filler confirms the number. If there is too little filler for that, the checker detects a
    // wrong number, because it knows all numbers.
    filler.iter().copied().eq(stream(message).take(filler.len())).then_some(message)
}

/// Returns the attributes of a record.
pub fn traits(record: &Record<'_>) -> Traits {
    let traits = record.traits();
    let number = |bytes: &[u8]| bytes.first_chunk().map(|bytes| u64::from_le_bytes(*bytes));
    Traits {
        key: traits.key.and_then(number),
        priority: traits.priority,
        due: match (traits.delay_ms, traits.at_ms) {
            (0, 0) => Due::Now,
            (0, at_ms) => Due::At(at_ms),
            (delay_ms, _) => Due::After(delay_ms),
        },
        ttl_ms: traits.ttl_ms,
        deduplication: traits.deduplication.and_then(number),
        tenant: record.tenant().and_then(|it| str::from_utf8(it).ok()?.parse().ok()),
    }
}

/// Returns what the headers of a dead letter say; `None` for other messages.
pub fn letter(record: &Record<'_>) -> Option<Letter> {
    let header = |wanted: &str| {
        let mut headers = record.headers();
        let (_, value) = headers.find(|(name, _)| *name == wanted)?;
        std::str::from_utf8(value).ok()
    };
    let reason = Reason::named(header("ringway-reason")?)?;
    let deliveries = u32::from_str(header("ringway-deliveries")?).ok()?;
    let sequence = u64::from_str(header("ringway-sequence")?).ok()?;
    Some(Letter { reason, deliveries, sequence })
}

fn stream(message: u64) -> impl Iterator<Item = u8> {
    (0..).flat_map(move |block: u64| spread(message ^ block << 48).to_le_bytes())
}

/// Mixes a number, so that each bit of the result depends on all bits of `number` (the finaliser of
/// SplitMix64).
pub fn spread(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ mixed >> 31
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringway_protocol::Records;

    #[test]
    fn any_changed_byte_shows() {
        let bytes = payload(77, 40);
        assert_eq!(read(&bytes), Some(77));
        for index in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[index] ^= 1;
            assert_eq!(read(&changed), None, "byte {index}");
        }
        assert_eq!(read(&bytes[..7]), None);
    }

    #[test]
    fn a_message_keeps_its_attributes() {
        for due in [Due::Now, Due::After(5), Due::At(1_700_000_000_000)] {
            let traits = Traits {
                key: Some(3),
                priority: 7,
                due,
                ttl_ms: 20,
                deduplication: None,
                tenant: Some(4),
            };
            for traits in [traits, Traits::default()] {
                let mut bytes = Vec::new();
                write(&mut bytes, 9, &traits, 30);
                let records = Records::parse(&bytes, 1).expect("a valid record");
                let record = records.iter().next().expect("one record");
                assert_eq!((read(record.payload), super::traits(&record)), (Some(9), traits));
                assert_eq!(letter(&record), None);
            }
        }
    }
}
