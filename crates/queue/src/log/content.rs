//! Tells a repeated message from another one that has the same id.
//!
//! The *content* of a message is its payload, key, session and task, and the application's headers
//! in any order. A repeat can have other times, another priority and another trace, since programs
//! compute these anew. The *scope* is its user and tenant, for each of which ids count separately.
//!
//! The hashes are stored, so they must not change.

use ringway_protocol::record::{CHECKSUM, SENDER, SESSION, TASK, TENANT};
use ringway_protocol::{Attribute, Record};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// In a record without its payload, this header has the hash of the content. It is empty if the
/// content is unknown.
pub(crate) const SUMMARY: &str = "\0";

/// The hashes of a message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Content {
    /// That of the content. `None` if the bytes of its blob are unknown.
    pub hash: Option<u32>,
    /// Like `hash`, but a blob counts only with its length.
    pub outer: u64,
    /// That of the scope, or 0 if it has neither a user nor a tenant.
    pub scope: u64,
}

impl Content {
    #[inline]
    pub fn of(record: &Record<'_>) -> Self {
        let (mut outer, mut scope) = (xxh3_64(record.payload), 0_u64);
        let (mut is_long, mut checksum, mut summary) = (false, None, None);
        for encoded in record.encoded_attributes() {
            let counted = match encoded {
                [Attribute::HEADER, _, _, length, rest @ ..] => {
                    let (name, value) = rest.split_at(usize::from(*length));
                    let is = |other: &str| name == other.as_bytes();
                    if is(TENANT) || is(SENDER) {
                        scope = scope.wrapping_add(xxh3_64(encoded));
                    } else if is(CHECKSUM) {
                        checksum = Some(value);
                    } else if is(SUMMARY) {
                        summary = Some(value);
                    }
                    let is_trace = is("traceparent") || is("tracestate") || is("baggage");
                    let is_own = !is_trace && !name.starts_with(b"ringway-");
                    (is_own || is(TASK) || is(SESSION)).then_some(encoded)
                }
                [Attribute::KEY, ..] => Some(encoded),
                [Attribute::BLOB, ..] => {
                    is_long = true;
                    encoded.last_chunk::<8>().map(|length| length.as_slice())
                }
                _ => None,
            };
            outer = outer.wrapping_add(counted.map_or(0, |bytes| xxh3_64_with_seed(bytes, 1)));
        }
        let hash = match summary {
            Some(bytes) => bytes.try_into().ok().map(u32::from_le_bytes),
            None if is_long => checksum.map(|it| xxh3_64_with_seed(it, outer) as u32),
            None => Some(outer as u32),
        };
        Self { hash, outer, scope }
    }

    /// Appends the header [`SUMMARY`].
    pub fn write_summary(self, out: &mut Vec<u8>) {
        let bytes = self.hash.map(u32::to_le_bytes);
        let value = bytes.as_ref().map_or(&[][..], |it| it);
        Attribute::Header { name: SUMMARY, value }.encode(out);
    }

    /// Returns true if a new message with this content repeats an earlier one. The bytes of its
    /// blob are unknown only if it names that of an earlier put, or one from before a restart.
    pub fn repeats(self, earlier: Self) -> bool {
        self.hash.is_none() || self.hash == earlier.hash
    }
}

#[cfg(test)]
mod tests {
    use ringway_protocol::record;

    use super::*;

    fn content(attributes: &[Attribute<'_>], payload: &str) -> Content {
        let mut bytes = Vec::new();
        record::write(&mut bytes, attributes, payload.as_bytes());
        Content::of(&record::first(&bytes).unwrap().0)
    }

    #[test]
    fn only_what_a_consumer_works_with_is_content() {
        let header =
            |name, value: &'static str| Attribute::Header { name, value: value.as_bytes() };
        let (a, b, key) = (header("a", "1"), header("b", "2"), Attribute::Key(b"k"));
        let first = content(&[a, b, key], "tea");
        assert_eq!((first.hash, first.scope), (Some(675_610_566), 0), "stored hashes stay valid");
        for (attributes, payload, repeats) in [
            (vec![key, b, a], "tea", true),
            (vec![a, b, key, Attribute::DelayMs(5), Attribute::Priority(3)], "tea", true),
            (vec![a, b, key, header("traceparent", "00"), header("ringway-id", "7")], "tea", true),
            (vec![a, b, key], "tee", false),
            (vec![a, b], "tea", false),
            (vec![a, header("b", "3"), key], "tea", false),
            (vec![a, b, key, header(TASK, "brew")], "tea", false),
        ] {
            assert_eq!(content(&attributes, payload).repeats(first), repeats, "{attributes:?}");
        }
    }
}
