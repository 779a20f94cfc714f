//! How a message of SQS is stored, so that other interfaces can use it too.
//!
//! The body is the payload, and each attribute is a header. The names of further headers have a
//! colon, which those of attributes cannot have. Attributes for which the headers have no room
//! follow the body as a *trailer*, in the encoding of which SQS takes their MD5.

use super::fault::{Fault, Kind};
use super::in_steps;
use super::input::Value;
use super::output::Digits;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};
use ringway_protocol::Record;
use ringway_protocol::trailer::{Entry, RESERVED};
pub use ringway_requests::queues::SENT;
use ringway_shards::executor::Handle;
use std::borrow::Cow;

/// The header with the trace of X-Ray.
pub const TRACE: &str = "sqs:trace";
/// Begins the name of the header with the type of an attribute that is no plain `String`.
pub const TYPE: &str = "sqs:type:";
/// Attributes of a message, and the characters of their names and types.
const ATTRIBUTES_MAX: usize = 10;
const NAME_LETTERS_MAX: usize = 256;

/// Returns true for the characters that SQS and XML allow.
pub fn is_allowed(letter: char) -> bool {
    matches!(letter, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..)
}

pub fn is_text(text: &str) -> bool {
    // The first check has no branch, and is enough for most texts.
    text.bytes().fold(true, |all, byte| all & (byte >= b' ') & (byte != 0xef))
        || text.chars().all(is_allowed)
}

pub fn as_text(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| is_text(text))
}

pub async fn md5(bytes: &[u8], executor: &Handle) -> Digits<32> {
    let mut hash = Md5::new();
    in_steps(bytes, executor, |step| hash.update(step)).await;
    Digits::hex(&hash.finalize())
}

/// Returns the MD5 of attributes in the order of their names, if there are any.
pub async fn md5_of_all(attributes: &[Typed<'_>], executor: &Handle) -> Option<Digits<32>> {
    attributes.first()?;
    let mut bytes = Vec::new();
    attributes.iter().for_each(|attribute| attribute.encode(&mut bytes));
    Some(md5(&bytes, executor).await)
}

/// Returns a sequence as a number of 20 digits, which also keeps its order as a text.
pub fn sequence_number(sequence: u64) -> String {
    (10_u128.pow(19) + u128::from(sequence)).to_string()
}

/// An attribute of a message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Typed<'a> {
    pub name: &'a str,
    pub kind: &'a str,
    pub value: Cow<'a, [u8]>,
}

impl<'a> Typed<'a> {
    /// Reads and checks the attributes of a request, and puts them in the order of their names.
    #[inline]
    pub fn read_all(entry: &'a Value<'a>, json: &str, query: &str) -> Result<Vec<Self>, Fault> {
        if entry.has(json, query) {
            Self::read_map(entry.map(json, query)?)
        } else {
            Ok(Vec::new())
        }
    }

    fn read_map(given: Vec<(&'a str, &'a Value<'a>)>) -> Result<Vec<Self>, Fault> {
        if given.len() > ATTRIBUTES_MAX {
            return Err(Kind::Parameter.with(format!(
                "Number of message attributes [{}] exceeds the allowed maximum [{ATTRIBUTES_MAX}].",
                given.len()
            )));
        }
        let mut all: Vec<_> = given.into_iter().map(Self::read).collect::<Result<_, _>>()?;
        all.sort_unstable_by_key(|attribute| attribute.name);
        match all.is_sorted_by(|one, next| one.name < next.name) {
            true => Ok(all),
            false => Err(Kind::Parameter.with("The names of message attributes must differ.")),
        }
    }

    fn read((name, given): (&'a str, &'a Value<'a>)) -> Result<Self, Fault> {
        let wrong = |why: &str| {
            Kind::Parameter.with(format!("Message (user) attribute '{name:.256}' {why}."))
        };
        let kind = given.text("DataType")?.unwrap_or_default();
        let value: Cow<'_, [u8]> = match kind.starts_with("Binary") {
            true => {
                let bytes = STANDARD.decode(given.text("BinaryValue")?.unwrap_or_default());
                bytes.map_err(|_| wrong("is not valid Base64"))?.into()
            }
            false => given.text("StringValue")?.unwrap_or_default().as_bytes().into(),
        };
        if value.is_empty() {
            return Err(wrong(&format!("must contain a non-empty value of type '{kind:.256}'")));
        }
        let attribute = Self { name, kind, value };
        attribute.check().map(|()| attribute).map_err(wrong)
    }

    fn check(&self) -> Result<(), &'static str> {
        let Self { name, kind, value } = self;
        let is_short = |text: &str| text.chars().nth(NAME_LETTERS_MAX).is_none();
        let first = name.split_once('.').map_or("", |(first, _)| first);
        if !is_short(name)
            || !name.chars().all(|letter| letter.is_alphanumeric() || "_-.".contains(letter))
            || name.split('.').any(str::is_empty)
            || ["aws", "amazon"].iter().any(|reserved| first.eq_ignore_ascii_case(reserved))
        {
            return Err("has an invalid or reserved name");
        }
        let is_number = |text: &str| text.parse().is_ok_and(f64::is_finite);
        let is_valid = match kind.split('.').next().filter(|_| is_short(kind) && is_text(kind)) {
            Some("String") => as_text(value).is_some(),
            Some("Number") => as_text(value).is_some_and(is_number),
            Some("Binary") => true,
            _ => return Err("must have the type String, Number or Binary, with an optional label"),
        };
        if is_valid && !value.is_empty() {
            Ok(())
        } else {
            Err("has an invalid value for its type")
        }
    }

    pub fn is_binary(&self) -> bool {
        self.kind.starts_with("Binary")
    }

    /// Returns the bytes that count towards the size of the message.
    pub fn bytes(&self) -> usize {
        self.name.len() + self.kind.len() + self.value.len()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        Entry { name: self.name, kind: self.kind, value: &self.value }.encode(out);
    }

    /// Reads a trailer. Any producer can have written it.
    pub fn decode_all(mut rest: &'a [u8]) -> Option<Vec<Self>> {
        let entries = std::iter::from_fn(|| Entry::cut(&mut rest)).take(ATTRIBUTES_MAX);
        let all = Vec::from_iter(entries.map(|Entry { name, kind, value }| Self {
            name,
            kind,
            value: value.into(),
        }));
        rest.is_empty().then_some(all)
    }
}

/// Returns the body of a stored message, and the attributes whose names are wanted. A payload that
/// SQS does not allow as a body is given in Base64, and an attribute says so.
pub fn unpack<'a>(
    record: &Record<'a>,
    payload: &'a [u8],
    is_wanted: Option<impl Fn(&str) -> bool>,
) -> (Cow<'a, str>, Vec<Typed<'a>>) {
    let with_trailer = || {
        let (body, trailer) = payload.split_at(payload.len().checked_sub(record.trailer_bytes())?);
        Some((body, Typed::decode_all(trailer)?))
    };
    let (body, mut attributes) = with_trailer().unwrap_or((payload, Vec::new()));
    let body = as_text(body).map(Cow::Borrowed).unwrap_or_else(|| {
        attributes.push(Typed {
            name: "ringway.encoding",
            kind: "String",
            value: b"base64".into(),
        });
        STANDARD.encode(body).into()
    });
    let Some(is_wanted) = is_wanted else { return (body, Vec::new()) };
    let kinds =
        record.headers().filter_map(|(name, kind)| name.strip_prefix(TYPE).map(|it| (it, kind)));
    let kinds = Vec::from_iter(kinds.take(ATTRIBUTES_MAX));
    let is_shown = |name: &str| !name.contains(':') && !name.starts_with(RESERVED);
    attributes.extend(record.headers().filter(|it| is_shown(it.0)).map(|(name, value)| {
        let kind = kinds.iter().find(|it| it.0 == name).and_then(|it| as_text(it.1));
        let kind = kind.unwrap_or_else(|| as_text(value).map_or("Binary", |_| "String"));
        Typed { name, kind, value: value.into() }
    }));
    attributes.retain(|attribute| is_wanted(attribute.name) && attribute.check().is_ok());
    attributes.sort_by_key(|attribute| attribute.name);
    attributes.dedup_by_key(|attribute| attribute.name);
    (body, attributes)
}
