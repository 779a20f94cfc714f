//! One message in wire format, and a batch of them.
//!
//! ```text
//!  0        4            6          8
//!  | length | attributes | reserved | attributes ... | payload ...
//!  | u32    | u16        | u16 = 0  | that many bytes| the rest of length
//! ```
//! `length` counts what follows the 8 bytes. An attribute is a tag (u8), its length (u16) and its
//! value.
//! The bytes that a producer sent are stored and delivered untouched.

use crate::bytes::Reader;
use crate::code::{Code, Rejection};
use crate::copy;
use crate::headers::{INVALID_ATTEMPTS, INVALID_LABEL, attempts_of, usual_header};
use crate::id::BlobId;
use crate::limits::{
    ATTRIBUTE_VALUE_BYTES_MAX, ATTRIBUTES_BYTES_MAX, DEAD_LETTER_BYTES_MAX, PAYLOAD_BYTES_MAX,
    PUT_STRETCHES_MAX,
};
use crate::trailer;

pub use crate::attribute::{Attribute, Tags, Traits};
pub use crate::headers::{
    AFTER, ATTEMPT, ATTEMPTS, CAUGHT, CHECKSUM, CHOSEN, CORRELATION, FINAL, FORMER_DEDUP_ID,
    HANDLER, HOLDS, ID, KEEP_EARLIER, ON_FAILURE, OWNER, PART, PARTS, REPEATS, REPLY_TO,
    RESTRICTED, RESULT, RUN, SENDER, SESSION, TASK, TENANT, TIMEOUT, check_label,
};

/// Every record starts with this many bytes.
pub const RECORD_HEADER_BYTES: usize = 8;

/// One message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Record<'a> {
    pub(crate) attributes: &'a [u8],
    /// Further headers, if they were [separated](Record::as_sent) from the payload.
    pub(crate) trailer: &'a [u8],
    /// What the producer sent.
    pub payload: &'a [u8],
}

impl<'a> Record<'a> {
    /// The message's attributes, checked when the record was.
    pub fn attributes(&self) -> impl Iterator<Item = Attribute<'a>> + use<'a> {
        let (mut reader, is_separated) = (Reader::new(self.attributes), !self.trailer.is_empty());
        let own =
            std::iter::from_fn(move || Attribute::decode(&mut reader).ok()).filter(move |it| {
                !(is_separated && matches!(it, Attribute::Header { name: trailer::TRAILER, .. }))
            });
        let long = trailer::headers(self.trailer);
        own.chain(long.map(|(name, value)| Attribute::Header { name, value }))
    }

    /// Returns true if the message has any attribute.
    #[inline]
    pub fn has_attributes(&self) -> bool {
        !self.attributes.is_empty()
    }

    /// What decides how the message is queued: every attribute but the headers.
    #[inline]
    pub fn traits(&self) -> Traits<'a> {
        Traits::of(self.attributes)
    }

    /// The key of the message.
    #[inline(always)]
    pub fn key(&self) -> Option<&'a [u8]> {
        match self.attributes {
            [Attribute::KEY, low, high, rest @ ..] => {
                rest.get(..u16::from_le_bytes([*low, *high]).into())
            }
            _ => self.traits().key,
        }
    }

    /// The blob that the message names, and its length.
    pub fn blob(&self) -> Option<(BlobId, u64)> {
        let encoded = self.encoded_attributes().find(|it| it[0] == Attribute::BLOB)?;
        match Attribute::decode(&mut Reader::new(encoded)) {
            Ok(Attribute::Blob { id, length }) => Some((id, length)),
            _ => None,
        }
    }

    /// Appends the encoded attributes, without the deduplication id, and without the headers whose
    /// names `keeps` refuses.
    #[inline]
    pub fn copy_attributes(&self, out: &mut Vec<u8>, keeps: impl Fn(&[u8]) -> bool) {
        for encoded in self.encoded_attributes() {
            let is_kept = match encoded {
                [Attribute::HEADER, _, _, length, rest @ ..] => {
                    rest.get(..usize::from(*length)).is_some_and(&keeps)
                }
                _ => encoded[0] != Attribute::DEDUPLICATION_ID,
            };
            if is_kept {
                out.extend_from_slice(encoded);
            }
        }
    }

    /// Appends the encoded headers that have one of these names.
    #[inline]
    pub fn copy_headers(&self, out: &mut Vec<u8>, names: &[&str]) {
        for encoded in self.encoded_attributes() {
            if let [Attribute::HEADER, _, _, length, rest @ ..] = encoded
                && names.iter().any(|it| rest.get(..usize::from(*length)) == Some(it.as_bytes()))
            {
                out.extend_from_slice(encoded);
            }
        }
    }

    /// Each attribute with its tag and its length. This does not check its value again.
    #[inline(always)]
    pub fn encoded_attributes(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let mut rest = self.attributes;
        std::iter::from_fn(move || {
            let [_, low, high] = *rest.first_chunk()?;
            rest.split_off(..3 + usize::from(u16::from_le_bytes([low, high])))
        })
    }

    /// The id that names the message for deduplication.
    #[inline]
    pub fn deduplication_id(&self) -> Option<&'a [u8]> {
        match self.attributes {
            [] => None,
            // The only attribute, as a rule.
            [Attribute::DEDUPLICATION_ID, low, high, id @ ..]
                if id.len() == usize::from(u16::from_le_bytes([*low, *high])) =>
            {
                Some(id)
            }
            _ => self.traits().deduplication,
        }
    }

    /// The names and values of the message's headers.
    pub fn headers(&self) -> impl Iterator<Item = (&'a str, &'a [u8])> + use<'a> {
        self.attributes().filter_map(|attribute| match attribute {
            Attribute::Header { name, value } => Some((name, value)),
            _ => None,
        })
    }
}

/// A batch of whole, valid records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Records<'a> {
    bytes: &'a [u8],
    count: u32,
    /// Which attributes the records have, all of them together.
    tags: Tags,
    milestones: Milestones,
}

/// Milestones of a batch at most.
const MILESTONES: usize = 16;

/// Where every so many records of a batch end, known since it was parsed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Milestones {
    stride: u32,
    passed: u32,
    ends: [u32; MILESTONES],
}

impl Milestones {
    #[inline]
    fn new(count: u32) -> Self {
        let stride = count.div_ceil(MILESTONES as u32).max(MILESTONES as u32);
        Self { stride, passed: 0, ends: [0; MILESTONES] }
    }

    /// The next stretch of records, the last one maybe shorter, ends at a byte.
    #[inline]
    fn add(&mut self, end: usize) {
        if let Some(place) = self.ends.get_mut(self.passed as usize) {
            *place = end as u32;
            self.passed += 1;
        }
    }

    /// Adds all milestones of records that are equally long.
    #[inline]
    fn add_equal(&mut self, count: u32, each: usize) {
        let inside = (self.stride..count).step_by(self.stride as usize);
        inside.for_each(|records| self.add(records as usize * each));
    }

    /// How many records follow `parsed` ones until the next milestone.
    fn until_next(&self, parsed: u32) -> u32 {
        (self.passed + 1) * self.stride - parsed
    }

    /// Counts of records and their bytes, in ascending order: all but the whole batch.
    #[inline]
    pub fn inside(&self, count: u32) -> impl Iterator<Item = (u32, u32)> {
        let stride = self.stride;
        let ends = self.ends[..self.passed as usize].iter().zip(1..);
        ends.map(move |(end, number)| (number * stride, *end)).filter(move |(at, _)| *at < count)
    }
}

/// Where a check of plain records stopped.
#[derive(Debug)]
pub(crate) struct Stop<'a> {
    rest: &'a [u8],
    left: u32,
    milestones: Milestones,
}

impl<'a> Records<'a> {
    /// Checks that `bytes` are exactly `count` records, at least one.
    #[inline]
    pub fn parse(bytes: &'a [u8], count: u32) -> Result<Self, Rejection> {
        Self::parse_plain(bytes, count).or_else(|at| Self::parse_from(bytes, count, at))
    }

    /// Returns the record that `bytes` consist of, if it has no attributes.
    #[inline(always)]
    pub(crate) fn single(bytes: &'a [u8]) -> Option<Self> {
        let (word, record, rest) = cut(bytes).ok()?;
        (is_plain(word, record) && rest.is_empty()).then(|| Self {
            bytes,
            count: 1,
            tags: Tags::NONE,
            milestones: Milestones::new(1),
        })
    }

    /// The same for records that are mere payloads: the usual path, with one branch a record. At
    /// anything else it says where it stopped, for [`Records::parse_from`] to go on.
    #[inline]
    pub(crate) fn parse_plain(bytes: &'a [u8], count: u32) -> Result<Self, Stop<'a>> {
        let mut milestones = Milestones::new(count);
        if count > milestones.stride
            && let Some(each) = equal_length(bytes, count)
        {
            milestones.add_equal(count, each);
            return Ok(Self { bytes, count, tags: Tags::NONE, milestones });
        }
        let (mut rest, mut left) = (bytes, count);
        while left > 0 {
            for _ in 0..milestones.stride.min(left) {
                match cut(rest) {
                    Ok((word, record, after)) if is_plain(word, record) => rest = after,
                    _ => return Err(Stop { rest, left, milestones }),
                }
                left -= 1;
            }
            // The end of the batch is none: so a few records leave none to be copied with them.
            if left > 0 {
                milestones.add(bytes.len() - rest.len());
            }
        }
        if count > 0 && rest.is_empty() {
            Ok(Self { bytes, count, tags: Tags::NONE, milestones })
        } else {
            Err(Stop { rest, left, milestones })
        }
    }

    /// Goes on where [`Records::parse_plain`] stopped, with so many records left.
    #[inline(never)]
    pub(crate) fn parse_from(
        bytes: &'a [u8],
        count: u32,
        Stop { mut rest, left, mut milestones }: Stop<'a>,
    ) -> Result<Self, Rejection> {
        let mut tags = Tags::NONE;
        let mut until = milestones.until_next(count - left);
        for _ in 0..left {
            let (word, record, after) = cut(rest)?;
            if !is_plain(word, record) {
                tags = tags | check_attributes(word, record)?;
            }
            rest = after;
            until -= 1;
            if until == 0 {
                milestones.add(bytes.len() - rest.len());
                until = milestones.stride;
            }
        }
        if count == 0 || !rest.is_empty() {
            return Err(Rejection::malformed("the count of records does not match their bytes"));
        }
        Ok(Self { bytes, count, tags, milestones })
    }

    /// The records as they were sent.
    #[inline]
    pub fn as_bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// How many they are.
    #[inline]
    pub fn count(&self) -> u32 {
        self.count
    }

    /// The records one by one.
    pub fn iter(&self) -> impl Iterator<Item = Record<'a>> + use<'a> {
        let mut rest = self.bytes;
        std::iter::from_fn(move || {
            let (record, after) = first(rest)?;
            rest = after;
            Some(record)
        })
    }

    /// Where every so many of the records end.
    #[inline]
    pub fn milestones(&self) -> &Milestones {
        &self.milestones
    }

    /// Which attributes the records have, all of them together: known since they were parsed.
    #[inline]
    pub fn tags(&self) -> Tags {
        self.tags
    }

    /// Refuses what may be delivered but not put: attributes in the room that dead letters need,
    /// and more messages than a receipt can name one by one.
    #[inline]
    pub fn check_put(&self) -> Result<(), Rejection> {
        // A key alone is within every limit, so the batches of keyed queues pass here too.
        if Tags::KEY.contains(self.tags) { Ok(()) } else { self.check_put_attributes() }
    }

    #[inline(never)]
    fn check_put_attributes(&self) -> Result<(), Rejection> {
        if self.tags.meets(Tags::LONG) {
            return Err(ATTRIBUTES_TOO_LARGE);
        }
        if self.tags.meets(Tags::INVALID_LABEL) {
            return Err(INVALID_LABEL);
        }
        if self.tags.meets(Tags::INVALID_ATTEMPTS) {
            return Err(INVALID_ATTEMPTS);
        }
        if self.tags.meets(Tags::SCATTERING | Tags::ID) && self.count > PUT_STRETCHES_MAX {
            return Err(Rejection::new(
                Code::TooLarge,
                "a batch with delays, times, priorities, ids or repeats has up to 4,096 messages",
            ));
        }
        Ok(())
    }
}

/// The first record as its header in one word and what follows it, and the bytes after the record.
#[inline]
fn cut(bytes: &[u8]) -> Result<(u64, &[u8], &[u8]), Rejection> {
    let Some((head, after)) = bytes.split_first_chunk::<RECORD_HEADER_BYTES>() else {
        return Err(Rejection::malformed("a record's header is cut off"));
    };
    let word = u64::from_le_bytes(*head);
    let Some((record, after)) = after.split_at_checked(word as u32 as usize) else {
        return Err(Rejection::malformed("a record is longer than the batch that holds it"));
    };
    Ok((word, record, after))
}

/// Returns the bytes of each record if all `count` are plain and equally long. Their places are
/// known in advance, so reading one header does not have to wait for the one before.
fn equal_length(bytes: &[u8], count: u32) -> Option<usize> {
    let (word, record, _) = cut(bytes).ok()?;
    let (each, header) = (RECORD_HEADER_BYTES + record.len(), word.to_le_bytes());
    let fits = is_plain(word, record) && bytes.len() as u64 == each as u64 * u64::from(count);
    (fits && bytes.chunks_exact(each).all(|it| it.starts_with(&header))).then_some(each)
}

/// Whether a record has no attributes, nothing reserved, and a payload in bounds.
#[inline]
fn is_plain(word: u64, record: &[u8]) -> bool {
    word >> 32 == 0 && record.len() <= PAYLOAD_BYTES_MAX
}

const ATTRIBUTES_TOO_LARGE: Rejection =
    Rejection::new(Code::TooLarge, "the attributes of a message are longer than 4 KiB");

/// The bytes of the record at the front of `bytes`, which must be valid: its header names them.
///
/// Panics if `bytes` are shorter than a record's header.
#[inline]
pub fn record_bytes(bytes: &[u8]) -> usize {
    record_length(u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]))
}

/// The bytes of a record whose header states this length.
pub(crate) fn record_length(length: u32) -> usize {
    RECORD_HEADER_BYTES + length as usize
}

/// The first record of bytes known to be whole records, and what follows it.
#[inline]
pub fn first(bytes: &[u8]) -> Option<(Record<'_>, &[u8])> {
    let (word, record, rest) = cut(bytes).ok()?;
    let (attributes, payload) = record.split_at_checked(usize::from((word >> 32) as u16))?;
    Some((Record { attributes, trailer: &[], payload }, rest))
}

/// Checks a record that has attributes, a reserved bit, or more bytes than a payload may have.
#[inline(always)]
fn check_attributes(word: u64, record: &[u8]) -> Result<Tags, Rejection> {
    usual_tags(word, record).map_or_else(|| check_rare(word, record), Ok)
}

/// Returns the tags of a record if it is plainly valid, and has no times and no blob. This takes a
/// few comparisons for each attribute.
#[inline(always)]
fn usual_tags(word: u64, record: &[u8]) -> Option<Tags> {
    let (mut rest, payload) = record.split_at_checked((word >> 32) as usize)?;
    // No attribute can be too long then.
    if rest.len() > ATTRIBUTE_VALUE_BYTES_MAX || payload.len() > PAYLOAD_BYTES_MAX {
        return None;
    }
    let mut seen = Tags::NONE;
    while let [tag, low, high, after @ ..] = rest {
        let value;
        (value, rest) = after.split_at_checked(u16::from_le_bytes([*low, *high]).into())?;
        let once = |tag| Some(tag).filter(|tag| !seen.meets(*tag));
        seen = seen
            | match (*tag, value) {
                (Attribute::HEADER, _) => usual_header(value)?,
                (Attribute::KEY, [_, ..]) => once(Tags::KEY)?,
                (Attribute::DEDUPLICATION_ID, [_, ..]) => once(Tags::DEDUPLICATION)?,
                (Attribute::PRIORITY, [0..=7]) => once(Tags::PRIORITY)?,
                _ => return None,
            };
    }
    rest.is_empty().then_some(seen)
}

#[inline(never)]
fn check_rare(word: u64, record: &[u8]) -> Result<Tags, Rejection> {
    let attributes = usize::from((word >> 32) as u16);
    if word >> 48 != 0 {
        return Err(Rejection::malformed("a reserved field is not zero"));
    }
    if attributes > record.len() {
        return Err(Rejection::malformed("a record's attributes are longer than the record"));
    }
    if attributes > ATTRIBUTES_BYTES_MAX + DEAD_LETTER_BYTES_MAX {
        return Err(ATTRIBUTES_TOO_LARGE);
    }
    if record.len() - attributes > PAYLOAD_BYTES_MAX {
        return Err(Rejection::new(Code::TooLarge, "a message is longer than 64 KiB"));
    }
    let mut reader = Reader::new(&record[..attributes]);
    let mut seen = if attributes > ATTRIBUTES_BYTES_MAX { Tags::LONG } else { Tags::NONE };
    while !reader.is_empty() {
        let attribute = Attribute::decode(&mut reader)?;
        let tag = Tags::of(&attribute);
        if seen.meets(tag) && tag != Tags::HEADER {
            return Err(Rejection::malformed("an attribute is there twice"));
        }
        let meaning = match attribute {
            Attribute::Header { name: SESSION, value: [_, ..] } => Tags::SESSION,
            Attribute::Header { name: ID | TENANT, value } if check_label(value).is_err() => {
                Tags::INVALID_LABEL
            }
            Attribute::Header { name: ATTEMPTS | TIMEOUT, value }
                if attempts_of(value).is_none() =>
            {
                Tags::INVALID_ATTEMPTS
            }
            Attribute::Header { name: ID, .. } => Tags::ID,
            Attribute::Header { name: KEEP_EARLIER | HOLDS, .. } => Tags::PUT_OPTION,
            Attribute::Header { name: TENANT, .. } => Tags::TENANT,
            _ => Tags::NONE,
        };
        seen = seen | tag | meaning;
    }
    if seen.contains(Tags::DELAY | Tags::AT) {
        return Err(Rejection::malformed("a message has a delay or a time, not both"));
    }
    Ok(seen)
}

/// Appends a record in which a header has this value, and no other.
pub fn write_with_header(out: &mut Vec<u8>, record: &Record<'_>, name: &str, value: &[u8]) {
    let header = Attribute::Header { name, value };
    if !record.has_attributes() {
        return write(out, &[header], record.payload);
    }
    let is_other =
        |it: &Attribute<'_>| !matches!(it, Attribute::Header { name: its, .. } if *its == name);
    write(
        out,
        &Vec::from_iter(record.attributes().filter(is_other).chain([header])),
        record.payload,
    );
}

/// Appends one record. A payload over 64 KiB, or attributes over their limits, make a record that
/// every server rejects.
#[inline]
pub fn write(out: &mut Vec<u8>, attributes: &[Attribute<'_>], payload: &[u8]) {
    if !attributes.is_empty() {
        return write_with_attributes(out, attributes, payload);
    }
    let length = u32::try_from(payload.len()).unwrap_or(u32::MAX);
    out.extend_from_slice(&u64::from(length).to_le_bytes());
    copy::append(out, payload);
}

fn write_with_attributes(out: &mut Vec<u8>, attributes: &[Attribute<'_>], payload: &[u8]) {
    let start = out.len();
    out.extend_from_slice(&[0; RECORD_HEADER_BYTES]);
    attributes.iter().for_each(|attribute| attribute.encode(out));
    let attributes_length = out.len() - start - RECORD_HEADER_BYTES;
    copy::append(out, payload);
    let length = u32::try_from(attributes_length + payload.len()).unwrap_or(u32::MAX);
    let attributes_length = u16::try_from(attributes_length).unwrap_or(u16::MAX);
    out[start..start + 4].copy_from_slice(&length.to_le_bytes());
    out[start + 4..start + 6].copy_from_slice(&attributes_length.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_short_check_of_attributes_agrees_with_the_full_one() {
        let header = |name, value| Attribute::Header { name, value };
        let attributes = [
            Attribute::Key(b"k"),
            Attribute::Priority(3),
            Attribute::DeduplicationId(b"d"),
            header(ID, b"order-7"),
            header(TENANT, b"customer-7"),
            header(TASK, b"mail"),
            header(SESSION, b"s"),
            header(ATTEMPTS, b"2"),
            header(TIMEOUT, b"500"),
        ];
        let mut usual = 0;
        for (one, other) in attributes.iter().flat_map(|it| attributes.map(|other| (*it, other))) {
            let mut bytes = Vec::new();
            write(&mut bytes, &[one, other], b"payload");
            for bit in 0..8 * bytes.len() {
                bytes[bit / 8] ^= 1 << (bit % 8);
                if let Ok((word, record, _)) = cut(&bytes)
                    && let Some(tags) = usual_tags(word, record)
                {
                    assert_eq!(check_rare(word, record), Ok(tags), "{bytes:?}");
                    usual += 1;
                }
                bytes[bit / 8] ^= 1 << (bit % 8);
            }
        }
        assert!(usual > 1_000, "{usual} records were usual");
    }
}
