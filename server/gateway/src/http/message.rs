//! Messages as a body has them: one, an array, one a line, or raw bytes with headers.

use super::fields::{Field, Object, Wrong, syntax, whole};
use super::problem::Problem;
use crate::queues::{MESSAGES_MAX, Message, check_given, due_at};
use ::http::{HeaderMap, header};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use ringway_protocol::Attribute;
use ringway_protocol::record::{ID, KEEP_EARLIER, TENANT};
use serde::de::{Deserialize, Deserializer, Error, SeqAccess, Visitor};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

/// Begins the names of headers that say something about a raw message.
pub const PREFIX: &str = "ringway-";
/// Begins the names of those that go to the consumer.
const HEADER_PREFIX: &str = "ringway-header-";

pub const FIELDS: [&str; 14] = [
    "payload",
    "payload_base64",
    "key",
    "headers",
    "delay_ms",
    "at_ms",
    "ttl_ms",
    "priority",
    "deduplication_id",
    "key_base64",
    "headers_base64",
    "id",
    "tenant",
    "keep_earlier",
];

const EXAMPLE: &str = r#"{"payload": "..."}"#;

/// What a body is, by its type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ContentType {
    /// One message in JSON, or an array of them.
    Json,
    /// One message in JSON a line.
    Lines,
    /// The payload of one message.
    Raw,
}

impl ContentType {
    pub fn of(headers: &HeaderMap) -> Self {
        let kind = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
        let Some(kind) = kind.and_then(|it| it.split(';').next()) else { return ContentType::Raw };
        let is = |name| kind.trim_ascii().eq_ignore_ascii_case(name);
        if is("application/json") {
            ContentType::Json
        } else if is("application/x-ndjson") || is("application/ndjson") || is("application/jsonl")
        {
            ContentType::Lines
        } else {
            ContentType::Raw
        }
    }
}

type Headers<'a> = BTreeMap<Cow<'a, str>, Cow<'a, [u8]>>;

/// A message in JSON, or what headers say about a raw one.
#[derive(Default)]
struct Input<'a> {
    payload: Option<Cow<'a, [u8]>>,
    key: Option<Cow<'a, [u8]>>,
    headers: Headers<'a>,
    deduplication_id: Option<Cow<'a, str>>,
    /// What needs no memory of its own.
    numbers: Vec<Attribute<'static>>,
}

/// A message as it is read, or what is wrong with it. Its object, which takes several times the
/// memory of its text, is gone before the next one is read.
struct Read<'a>(Result<Input<'a>, Wrong>);

impl<'de: 'a, 'a> Deserialize<'de> for Read<'a> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Object::deserialize(from).map(|object| Read(Input::of(&object)))
    }
}

/// The messages of an array. One with more than fit a batch is refused before they take memory.
struct Several<'a>(Vec<Read<'a>>);

impl<'de: 'a, 'a> Deserialize<'de> for Several<'a> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Reader;
        impl<'de> Visitor<'de> for Reader {
            type Value = Vec<Read<'de>>;

            fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(out, "at most {MESSAGES_MAX} messages")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut from: A) -> Result<Self::Value, A::Error> {
                let mut messages = Vec::new();
                while let Some(message) = from.next_element()? {
                    if messages.len() == MESSAGES_MAX {
                        return Err(A::Error::invalid_length(messages.len() + 1, &self));
                    }
                    messages.push(message);
                }
                Ok(messages)
            }
        }
        from.deserialize_seq(Reader).map(Several)
    }
}

/// What a body holds; messages borrow from it.
pub struct Inputs<'a>(Vec<Input<'a>>);

/// Reads the text of a body as messages.
pub fn read(kind: ContentType, text: &str) -> Result<Inputs<'_>, Problem> {
    let messages = if text.trim_start().starts_with('[') {
        serde_json::from_str::<Several<'_>>(text)
            .map_err(|why| syntax(text, text, &why, EXAMPLE))?
            .0
    } else if kind == ContentType::Lines {
        // One object may have several lines.
        lines(text).or_else(|why| one_by_one(text).map_err(|_| why))?
    } else {
        one_by_one(text)?
    };
    if messages.is_empty() {
        return Err(Problem::wrong(format!("the body has no message: write {EXAMPLE}")));
    }
    let inputs = messages
        .into_iter()
        .zip(1..)
        .map(|(Read(input), number)| input.map_err(|wrong| wrong.of_message(number).within(text)));
    inputs.collect::<Result<_, _>>().map(Inputs)
}

/// A message a line, however the lines end. Of those that are too many for a batch, one is read.
fn lines(text: &str) -> Result<Vec<Read<'_>>, Problem> {
    let lines = text.split(['\n', '\r']).filter(|line| !line.trim().is_empty());
    let read = |line| serde_json::from_str(line).map_err(|why| syntax(text, line, &why, EXAMPLE));
    lines.take(MESSAGES_MAX + 1).map(read).collect()
}

/// Messages one after the other.
fn one_by_one(text: &str) -> Result<Vec<Read<'_>>, Problem> {
    let messages = serde_json::Deserializer::from_str(text).into_iter().take(MESSAGES_MAX + 1);
    messages.collect::<Result<_, _>>().map_err(|why| syntax(text, text, &why, EXAMPLE))
}

/// Reads what headers say about a raw message.
pub fn raw<'a>(headers: &'a HeaderMap, body: &'a [u8]) -> Result<Inputs<'a>, Problem> {
    let mut input = Input { payload: Some(Cow::Borrowed(body)), ..Input::default() };
    for (name, value) in headers {
        let Some(field) = name.as_str().strip_prefix(PREFIX) else { continue };
        let unfit = |needed| Problem::wrong(format!("the header '{name}' needs {needed}"));
        let is_single = !name.as_str().starts_with(HEADER_PREFIX);
        if is_single && headers.get_all(name).iter().any(|other| other != value) {
            return Err(unfit("one value, and has several"));
        }
        if [ID, TENANT].contains(&name.as_str()) {
            check_given(name.as_str(), value.as_bytes())?;
            input.headers.insert(name.as_str().into(), value.as_bytes().into());
            continue;
        }
        let text = value.to_str().map_err(|_| unfit("a text of ASCII"))?;
        let number = || whole(text).ok_or_else(|| unfit("a whole number"));
        match field {
            "key" => input.key = Some(text.as_bytes().into()),
            "deduplication-id" => input.deduplication_id = Some(text.into()),
            "keep-earlier" => input.keep_earlier(text.parse().map_err(|_| unfit("true or false"))?),
            "delay-ms" => input.numbers.push(Attribute::DelayMs(number()?)),
            "at-ms" => input.numbers.push(due_at(number()?)?),
            "ttl-ms" => input.numbers.push(Attribute::TimeToLiveMs(number()?)),
            "priority" => input.numbers.push(priority(number()?)),
            _ => match name.as_str().strip_prefix(HEADER_PREFIX) {
                Some(name) => _ = input.headers.insert(name.into(), text.as_bytes().into()),
                None => return Err(Problem::wrong(format!("the header '{name}' is unknown"))),
            },
        }
    }
    Ok(Inputs(vec![input]))
}

/// One that is out of range is refused by the shard.
fn priority(number: u64) -> Attribute<'static> {
    Attribute::Priority(number.try_into().unwrap_or(u8::MAX))
}

impl Inputs<'_> {
    /// The messages, ready to be put.
    pub fn messages(&self) -> Vec<Message<'_>> {
        self.0.iter().map(Input::message).collect()
    }
}

impl<'a> Input<'a> {
    fn of(object: &Object<'a>) -> Result<Self, Wrong> {
        let mut input = Self::default();
        object.each(&FIELDS, |name, field| {
            match name {
                "payload" | "payload_base64" => set_payload(&mut input.payload, name, field)?,
                "id" | "tenant" => {
                    let (header, label) =
                        (if name == "id" { ID } else { TENANT }, bytes(field.text()?));
                    check_given(header, &label).map_err(|why| field.refused(why.sentence))?;
                    input.headers.insert(header.into(), label);
                }
                // A delivery has two forms of a key or header that is no text; base64 is exact.
                "key" => _ = input.key.get_or_insert(bytes(field.text()?)),
                "key_base64" => input.key = Some(from_base64(field)?.into()),
                "headers" => {
                    for (name, value) in headers(field, |header| header.text().map(bytes))? {
                        input.headers.entry(name).or_insert(value);
                    }
                }
                "headers_base64" => {
                    input.headers.extend(headers(field, |it| from_base64(it).map(Cow::Owned))?);
                }
                "delay_ms" => input.numbers.push(Attribute::DelayMs(field.number()?)),
                "at_ms" => {
                    let at = due_at(field.number()?);
                    input.numbers.push(at.map_err(|why| field.refused(why.sentence))?);
                }
                "ttl_ms" => input.numbers.push(Attribute::TimeToLiveMs(field.number()?)),
                "priority" => input.numbers.push(priority(field.number()?)),
                "keep_earlier" => input.keep_earlier(field.flag()?),
                _ => input.deduplication_id = Some(field.text()?),
            }
            Ok(())
        })?;
        match input.payload {
            Some(_) => Ok(input),
            None => Err(object.missing(r#"a payload: write "" for an empty one"#)),
        }
    }

    fn keep_earlier(&mut self, keeps: bool) {
        self.headers.extend(keeps.then(|| (KEEP_EARLIER.into(), b"1".into())));
    }

    fn message(&self) -> Message<'_> {
        let mut attributes = Vec::new();
        attributes.extend(self.key.as_ref().map(|key| Attribute::Key(key)));
        let id = self.deduplication_id.as_ref();
        attributes.extend(id.map(|id| Attribute::DeduplicationId(id.as_bytes())));
        attributes.extend(&self.numbers);
        let headers = self.headers.iter();
        attributes.extend(headers.map(|(name, value)| Attribute::Header { name, value }));
        let payload = Cow::Borrowed(self.payload.as_deref().unwrap_or_default());
        Message { attributes, payload }
    }
}

/// Reads the field `payload` or `payload_base64`. An object has only one of them.
pub fn set_payload<'a>(
    into: &mut Option<Cow<'a, [u8]>>,
    name: &str,
    field: &Field<'a>,
) -> Result<(), Wrong> {
    if into.is_some() {
        return Err(field.wrong("given beside another payload: a message has one"));
    }
    *into = Some(if name == "payload" { payload(field)? } else { from_base64(field)?.into() });
    Ok(())
}

/// A payload in JSON: a string stands for its text, anything else for itself.
pub fn payload<'a>(field: &Field<'a>) -> Result<Cow<'a, [u8]>, Wrong> {
    if !field.json().starts_with('"') {
        return Ok(Cow::Borrowed(field.json().as_bytes()));
    }
    field.text().map(bytes)
}

fn bytes(text: Cow<'_, str>) -> Cow<'_, [u8]> {
    match text {
        Cow::Borrowed(text) => Cow::Borrowed(text.as_bytes()),
        Cow::Owned(text) => Cow::Owned(text.into_bytes()),
    }
}

/// The headers of an object, without those that are null.
fn headers<'a>(
    field: &Field<'a>,
    read: impl Fn(&Field<'a>) -> Result<Cow<'a, [u8]>, Wrong>,
) -> Result<Headers<'a>, Wrong> {
    let object = field.object()?;
    let given = object.fields().iter().filter(|header| header.json() != "null");
    given.map(|header| Ok((header.name().to_owned().into(), read(header)?))).collect()
}

/// Bytes in base64, also in lines, in the alphabet of URLs and without padding.
pub fn from_base64(field: &Field<'_>) -> Result<Vec<u8>, Wrong> {
    let text = field.text()?;
    STANDARD.decode(&*text).or_else(|_| {
        let letters = text.trim_end_matches(['=', '\r', '\n', ' ']).bytes();
        let letters = letters.filter(|byte| !byte.is_ascii_whitespace()).map(|byte| match byte {
            b'-' => b'+',
            b'_' => b'/',
            byte => byte,
        });
        let letters: Vec<u8> = letters.collect();
        STANDARD_NO_PAD.decode(letters).map_err(|_| field.unfit("bytes in base64"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ::http::StatusCode;

    /// The payloads and attributes of a body, or the status of its refusal.
    fn check(kind: &'static str, body: &str) -> Result<Vec<(String, usize)>, StatusCode> {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, kind.parse().expect("a type"));
        headers.insert("ringway-key", "k".parse().expect("text"));
        headers.insert("ringway-header-trace", "t".parse().expect("text"));
        let inputs = match ContentType::of(&headers) {
            ContentType::Raw => raw(&headers, body.as_bytes()),
            kind => read(kind, body),
        };
        let inputs = inputs.map_err(|problem| problem.status())?;
        let payload =
            |message: &Message<'_>| String::from_utf8_lossy(&message.payload).into_owned();
        let messages = inputs.messages();
        Ok(messages.iter().map(|it| (payload(it), it.attributes.len())).collect())
    }

    fn payloads(payloads: &[&str]) -> Result<Vec<(String, usize)>, StatusCode> {
        Ok(payloads.iter().map(|payload| ((*payload).to_owned(), 0)).collect())
    }

    const JSON: &str = "Application/JSON; charset=utf-8";
    const LINES: &str = "application/x-ndjson";

    #[test]
    fn each_type_has_its_messages() {
        assert_eq!(check(JSON, r#"{"payload": "a\nb"}"#), payloads(&["a\nb"]));
        assert_eq!(
            check(JSON, r#" [{"payload": {"n": 1}}, {"payload": 7}]"#),
            payloads(&["{\"n\": 1}", "7"])
        );
        assert_eq!(check(JSON, r#"{"payload_base64": "aGk="}"#), payloads(&["hi"]));
        let lines = "{\"payload\": \"a\"}\n\n{\"payload\": \"\"}\n";
        assert_eq!(check(LINES, lines), payloads(&["a", ""]));
        assert_eq!(check("text/plain", "[1]"), Ok(vec![("[1]".to_owned(), 2)]));
    }

    #[test]
    fn lines_and_arrays_are_told_apart_whatever_their_type() {
        for ends in ["\n", "\r\n", "\r", "\r\n\r\n"] {
            let lines = [r#"{"payload": "a"}"#, r#"{"payload": "b"}"#, ""].join(ends);
            for kind in [JSON, LINES] {
                assert_eq!(check(kind, &lines), payloads(&["a", "b"]), "{kind} {lines:?}");
            }
        }
        let array = "[\n{\"payload\": \"a\"}\n]";
        let indented = "{\n  \"payload\": \"a\"\n}\n";
        for kind in [JSON, LINES] {
            assert_eq!(check(kind, array), payloads(&["a"]));
            assert_eq!(check(kind, indented), payloads(&["a"]));
        }
    }

    #[test]
    fn fields_are_read_as_programs_write_them() {
        let body = r#"{"Payload": "a", "headers": null, "DelayMs": "500", "priority": "5",
            "key": 7, "deduplicationId": null}"#;
        assert_eq!(check(JSON, body), Ok(vec![("a".to_owned(), 3)]));
        let body = r#"{"payload": "a", "headers": {"n": 5, "flag": true, "none": null}}"#;
        assert_eq!(check(JSON, body), Ok(vec![("a".to_owned(), 2)]));
        for base64 in ["aGk", "aGk=", "aG\\r\\nk=\\r\\n"] {
            assert_eq!(
                check(JSON, &format!(r#"{{"payload_base64": "{base64}"}}"#)),
                payloads(&["hi"])
            );
        }
    }

    #[test]
    fn a_refusal_says_where_and_what_to_write() {
        for (body, words) in [
            ("{\"payload\": 1}\n{\"payload\": }\n", "line 2: expected value: write {"),
            ("{\"payload\": 1}\r\n{\"payload\": 1, \"delay_ms\": \"5s\"}", "line 2: 'delay_ms' is"),
            ("{\"payload\": 1}\n{\"payload\": 1, \"at_ms\": 1765000000}", "write 1765000000000"),
            ("{\"payload\": 1}\n\n{\"key\": \"a\"}", "line 3: the object lacks a payload"),
            ("{\"payload\": null}", "line 1: the object lacks a payload"),
            ("{\"order\": 1}", "'order' is unknown: the fields are payload,"),
        ] {
            let refused = read(ContentType::Lines, body).err().expect(body).line();
            let refused = String::from_utf8(refused).expect("text").replace('\\', "");
            assert!(refused.contains(words), "{body}: {refused}");
        }
    }

    #[test]
    fn what_is_no_message_is_refused() {
        let half_a_letter = r#"{"payload": "\ud800"}"#;
        let two_payloads = r#"{"payload": 1, "payload_base64": ""}"#;
        let wrong = ["", "[]", "7", "{}", r#"{"order": 1}"#, r#"{"payload": "a"} x"#];
        for body in wrong.into_iter().chain([half_a_letter, two_payloads]) {
            assert_eq!(check(JSON, body), Err(StatusCode::BAD_REQUEST), "{body}");
        }
        let fields = (0..2000).map(|field| format!("\"h{field}\": null,")).collect::<String>();
        let many = format!("{{{fields}\"payload\": 1}}");
        let refused =
            read(ContentType::Json, &many).err().expect("no message has so many fields").line();
        assert!(String::from_utf8_lossy(&refused).contains("more than 1024 fields"));
        let many = [r#"{"payload":0}"#].repeat(MESSAGES_MAX + 1).join(",");
        assert_eq!(check(JSON, &format!("[{many}]")), Err(StatusCode::BAD_REQUEST));
        assert_eq!(check(LINES, "\n"), Err(StatusCode::BAD_REQUEST));
    }
}
