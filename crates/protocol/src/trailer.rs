//! Headers that follow a payload, because the attributes of its record have no room for them.
//!
//! A message of SQS can have such long ones, and so can the step of a workflow. The server stores
//! and delivers them as a part of the payload, and a consumer separates them. The header
//! [`TRAILER`] has their bytes. Each is as follows, with lengths as big-endian u32:
//!
//! ```text
//!  | length | name | length | type | 1, or 2 if binary | length | value |
//! ```

use crate::limits::{ATTRIBUTE_VALUE_BYTES_MAX, ATTRIBUTES_BYTES_MAX, DEAD_LETTER_BYTES_MAX};
use crate::record::{self, Attribute, Record};

/// The header with the bytes of the trailer, as a decimal number.
pub const TRAILER: &str = "sqs:trailer";
/// Begins the names of headers that have a meaning for the server. In a trailer they have none.
pub const RESERVED: &str = "ringway-";

/// Returns true if a header with this name counts in a trailer.
fn is_allowed(name: &str) -> bool {
    !name.starts_with(RESERVED) || name.starts_with(record::RESULT)
}

/// A header in a trailer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Entry<'a> {
    /// Its name.
    pub name: &'a str,
    /// Its type in SQS, such as `String`.
    pub kind: &'a str,
    /// Its value.
    pub value: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Appends the entry.
    pub fn encode(&self, out: &mut Vec<u8>) {
        Self::begin(out, self.name, self.kind, self.value.len());
        out.extend_from_slice(self.value);
    }

    /// Appends all of an entry that precedes its value.
    pub fn begin(out: &mut Vec<u8>, name: &str, kind: &str, value_bytes: usize) {
        for field in [name, kind] {
            out.extend((field.len() as u32).to_be_bytes());
            out.extend_from_slice(field.as_bytes());
        }
        out.push(1 + u8::from(kind.starts_with("Binary")));
        out.extend((value_bytes as u32).to_be_bytes());
    }

    /// Removes the first entry from a trailer, unless that is empty or invalid.
    pub fn cut(trailer: &mut &'a [u8]) -> Option<Self> {
        fn field<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
            let length = u32::from_be_bytes(rest.split_off(..4)?.try_into().ok()?);
            rest.split_off(..length as usize)
        }
        let mut rest = *trailer;
        let mut text = || str::from_utf8(field(&mut rest)?).ok();
        let (name, kind) = (text()?, text()?);
        rest.split_off_first()?;
        let value = field(&mut rest)?;
        *trailer = rest;
        Some(Self { name, kind, value })
    }
}

/// Returns the headers that a consumer gets of a trailer.
pub(crate) fn headers(mut trailer: &[u8]) -> impl Iterator<Item = (&str, &[u8])> {
    let all = std::iter::from_fn(move || Entry::cut(&mut trailer));
    all.filter(|it| is_allowed(it.name)).map(|it| (it.name, it.value))
}

impl<'a> Record<'a> {
    /// Returns how many bytes at the end of the stored payload or blob are no part of the body.
    pub fn trailer_bytes(&self) -> usize {
        let stored = self.blob().map_or(self.payload.len(), |(_, length)| length as usize);
        let bytes = self.header(TRAILER).and_then(|it| str::from_utf8(it).ok()?.parse().ok());
        bytes.filter(|bytes| *bytes <= stored && self.trailer.is_empty()).unwrap_or(0)
    }

    /// Returns the message as its producer has sent it. The trailer of a blob is left out.
    #[inline]
    pub fn as_sent(self) -> Self {
        if self.header(TRAILER).is_none() || self.blob().is_some() {
            return self;
        }
        let (payload, trailer) = self.payload.split_at(self.payload.len() - self.trailer_bytes());
        Self { payload, ..self }.with_trailer(trailer)
    }

    /// Adds the headers in the last [`Record::trailer_bytes`] of the blob.
    pub fn with_trailer(self, trailer: &'a [u8]) -> Self {
        if trailer.is_empty() { self } else { Self { trailer, ..self } }
    }

    /// Appends the record as it was stored.
    pub fn write(&self, out: &mut Vec<u8>) {
        let stored = Self { trailer: &[], ..*self };
        let payload = [self.payload, self.trailer].concat();
        record::write(out, &Vec::from_iter(stored.attributes()), &payload);
    }
}

/// Appends a record for a consumer. Headers for which it has no room go into a trailer.
pub fn write_delivered(out: &mut Vec<u8>, attributes: &[Attribute<'_>], payload: &[u8]) {
    let (mut kept, mut trailer) = (Vec::new(), Vec::new());
    let mut room = ATTRIBUTES_BYTES_MAX + DEAD_LETTER_BYTES_MAX;
    for attribute in attributes {
        if let Attribute::Header { name, value } = *attribute {
            let bytes = 1 + name.len() + value.len();
            let fits = name.len() <= u8::MAX.into() && bytes <= room.min(ATTRIBUTE_VALUE_BYTES_MAX);
            if !fits && is_allowed(name) {
                Entry { name, kind: "Binary", value }.encode(&mut trailer);
                continue;
            }
            room = room.saturating_sub(bytes);
        }
        kept.push(*attribute);
    }
    if trailer.is_empty() {
        return record::write(out, attributes, payload);
    }
    let bytes = trailer.len().to_string();
    kept.push(Attribute::Header { name: TRAILER, value: bytes.as_bytes() });
    record::write(out, &kept, &[payload, &trailer].concat());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_headers_pass_through_a_trailer() {
        let (long, mut bytes, mut again) = (vec![7; 70_000], Vec::new(), Vec::new());
        let headers = [("short", &b"1"[..]), ("long", &long)];
        let attributes = headers.map(|(name, value)| Attribute::Header { name, value });
        write_delivered(&mut bytes, &attributes, b"body");
        let record = record::first(&bytes).unwrap().0.as_sent().as_sent();
        assert_eq!((record.payload, record.header("long")), (&b"body"[..], Some(&long[..])));
        assert_eq!(Vec::from_iter(record.headers()), headers);
        record.write(&mut again);
        assert_eq!(again, bytes);
    }

    #[test]
    fn a_trailer_cannot_name_a_job_and_a_wrong_length_is_ignored() {
        let mut payload = b"body".to_vec();
        Entry { name: record::ID, kind: "String", value: b"other" }.encode(&mut payload);
        for (length, body_bytes) in [(payload.len() - 4, 4), (1_000, payload.len())] {
            let (length, mut bytes) = (length.to_string(), Vec::new());
            let header = Attribute::Header { name: TRAILER, value: length.as_bytes() };
            record::write(&mut bytes, &[header], &payload);
            let record = record::first(&bytes).unwrap().0.as_sent();
            assert_eq!((record.payload.len(), record.id()), (body_bytes, None));
        }
    }
}
