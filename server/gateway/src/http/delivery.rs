//! What a take asks for, and what it brings, as JSON.

use super::fields::{Object, is_same, whole, yes_or_no};
use super::json::{self, append};
use super::problem::Problem;
use super::text;
use crate::delivery::{self, Encoding, NoText, Part};
use crate::queues::{Queues, Refused, Taken, TakenMessage};
use crate::response::Body;
use ::http::{Response, StatusCode};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringway_proto::{LongPayload, TakeRequest};
use ringway_protocol::{Attribute, QueueId, Record};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::Write;

/// What a take asks for.
#[derive(Debug)]
pub struct Wanted {
    pub take: TakeRequest,
    /// Whether the messages are acknowledged when all of them are here.
    pub acknowledged: bool,
}

const OPTIONS: [&str; 6] = ["max", "bytes_max", "wait_ms", "lease_ms", "group", "ack"];

/// The options of a take as they are written, each in its place of [`OPTIONS`].
#[derive(Default)]
struct Written<'a>([Option<Cow<'a, str>>; OPTIONS.len()]);

impl<'a> Written<'a> {
    fn add_all(&mut self, pairs: &'a str) -> Result<(), Problem> {
        text::pairs(pairs).try_for_each(|(name, value)| {
            let at = OPTIONS.iter().position(|known| is_same(&name, known)).ok_or_else(|| {
                let names = OPTIONS.join(", ");
                Problem::wrong(format!("'{name}' is unknown: the options of a take are {names}"))
            })?;
            self.add(at, value).map_err(Problem::wrong)
        })
    }

    fn add(&mut self, at: usize, value: Cow<'a, str>) -> Result<(), String> {
        // The name of a group has its letter case.
        let is_equal = |before: &str| match OPTIONS[at] {
            "group" => before == value,
            _ => before.eq_ignore_ascii_case(&value),
        };
        match &self.0[at] {
            Some(before) if !is_equal(before) => Err(format!(
                "'{}' is {before} and {value}: give it once, in the query or in the body",
                OPTIONS[at]
            )),
            _ => {
                self.0[at] = Some(value);
                Ok(())
            }
        }
    }

    fn number(&self, at: usize) -> Result<Option<u32>, Problem> {
        let Some(text) = &self.0[at] else { return Ok(None) };
        let size = || ringway_values::size(text).ok();
        let number = if OPTIONS[at] == "bytes_max" { size() } else { whole(text) };
        let number = number.and_then(|number| number.try_into().ok());
        number.map(Some).ok_or_else(|| {
            Problem::wrong(format!("'{}' is {}: write a whole number", OPTIONS[at], shown(text)))
        })
    }
}

/// A value as a refusal quotes it.
fn shown(text: &str) -> &str {
    if text.is_empty() { "empty" } else { text }
}

impl Wanted {
    /// Reads the options of a query and a body: an object in JSON, or pairs as in a query.
    pub fn read(queue: &str, query: &str, body: &str) -> Result<Self, Problem> {
        let mut written = Written::default();
        written.add_all(query)?;
        let body = body.trim();
        if body.starts_with('{') {
            let object = Object::of(body, r#"{"max": 10}"#)?;
            let read = object.each(&OPTIONS, |name, field| {
                let at = OPTIONS.iter().position(|known| *known == name).unwrap_or_default();
                written.add(at, field.text()?).map_err(|why| field.refused(why))
            });
            read.map_err(|wrong| wrong.within(body))?;
        } else if body != "null" {
            written.add_all(body)?;
        }
        let [max, bytes_max, wait_ms, lease_ms] = [0, 1, 2, 3].map(|at| written.number(at));
        let ack = written.0[5].as_deref().unwrap_or("false");
        let acknowledged = yes_or_no(ack).ok_or_else(|| {
            Problem::wrong(format!("'ack' is {}: write true or false", shown(ack)))
        })?;
        let take = TakeRequest {
            queue: queue.to_owned(),
            messages_max: max?.unwrap_or(1),
            bytes_max: bytes_max?.unwrap_or_default(),
            wait_ms: wait_ms?.unwrap_or_default(),
            lease_ms: lease_ms?.unwrap_or_default(),
            group: written.0[4].take().unwrap_or_default().into_owned(),
            in_parts: false,
        };
        Ok(Self { take, acknowledged })
    }
}

/// Takes, and answers with what has come.
pub async fn respond(
    queues: &Queues,
    name: &str,
    query: &str,
    body: &[u8],
) -> Result<Response<Body>, Problem> {
    let wanted = Wanted::read(name, query, &text::decode(body)?)?;
    let taken = queues.take(&wanted.take).await?;
    let parts = write(queues, &taken, wanted.acknowledged).await?;
    let body = delivery::body(queues, taken, parts, wanted.acknowledged).await?;
    Ok(json::of_type("application/json", StatusCode::OK, body))
}

/// Appends text.
macro_rules! add {
    ($text:expr, $($arguments:tt)+) => {
        write!($text, $($arguments)+).expect("a vector has room")
    };
}

/// Writes a delivery as one line, and counts its bytes. Long payloads are read later. A delivery
/// whose messages are acknowledged as they leave names no lease.
pub async fn write(
    queues: &Queues,
    taken: &Taken,
    acknowledged: bool,
) -> Result<(Vec<Part>, u64), Refused> {
    let (mut text, mut parts, mut length) = (Vec::new(), Vec::new(), 0);
    let lease = taken.lease().filter(|_| !acknowledged);
    let lease_ms = if lease.is_some() { taken.delivery().lease_ms } else { 0 };
    let lease = lease.map_or("null".to_owned(), |lease| format!("\"{lease}\""));
    let dropped = taken.delivery().dropped;
    add!(text, r#"{{"lease":{lease},"lease_ms":{lease_ms},"dropped":{dropped},"messages":["#);
    for (at, message) in taken.messages().enumerate() {
        let TakenMessage { sequence, deliveries, record, long } = message;
        let comma = if at > 0 { "," } else { "" };
        add!(text, r#"{comma}{{"sequence":{sequence},"deliveries":{deliveries},"#);
        if let Some(long) = long {
            // Rare and large: it would make every take's future larger.
            let (encoding, bytes) = Box::pin(measure(queues, taken.queue, long)).await?;
            let is_text = matches!(encoding, Encoding::Text(_));
            add!(text, "\"{}\":\"", if is_text { "payload" } else { "payload_base64" });
            length += text.len() as u64 + bytes;
            parts.push(Part::Written(std::mem::take(&mut text).into()));
            parts.push(Part::Payload(long, encoding));
            text.push(b'"');
        } else {
            append_payload(&mut text, record.payload);
        }
        append_attributes(&mut text, &record);
        // The same number, for programs whose numbers are exact up to 2^53 only.
        add!(text, r#","sequence_text":"{sequence}"}}"#);
    }
    add!(text, "]}}\n");
    length += text.len() as u64;
    parts.push(Part::Written(text.into()));
    Ok((parts, length))
}

/// Appends the field with a payload: text as it is, and other bytes in base64.
pub fn append_payload(text: &mut Vec<u8>, payload: &[u8]) {
    if let Ok(payload) = str::from_utf8(payload) {
        add!(text, r#""payload":"#);
        append(text, &payload);
    } else {
        add!(text, r#""payload_base64":"{}""#, STANDARD.encode(payload));
    }
}

/// Appends the fields with the key, id, tenant and headers of a message. Those that are no
/// text are there twice: with replacement characters, and exactly in base64.
pub fn append_attributes(text: &mut Vec<u8>, record: &Record<'_>) {
    let (mut headers, mut encoded) = (BTreeMap::new(), BTreeMap::new());
    for attribute in record.attributes() {
        match attribute {
            Attribute::Key(key) => {
                add!(text, r#","key":"#);
                append(text, &String::from_utf8_lossy(key));
                if str::from_utf8(key).is_err() {
                    add!(text, r#","key_base64":"{}""#, STANDARD.encode(key));
                }
            }
            Attribute::Header { name, value } => {
                headers.insert(name, String::from_utf8_lossy(value));
                match str::from_utf8(value) {
                    Ok(_) => encoded.remove(name),
                    Err(_) => encoded.insert(name, STANDARD.encode(value)),
                };
            }
            _ => {}
        }
    }
    if !headers.is_empty() {
        for (name, label) in [("id", record.id()), ("tenant", record.tenant())] {
            if let Some(label) = label {
                json::add_field(text, name, &String::from_utf8_lossy(label));
            }
        }
        add!(text, r#","headers":"#);
        append(text, &headers);
    }
    if !encoded.is_empty() {
        add!(text, r#","headers_base64":"#);
        append(text, &encoded);
    }
}

/// Reads a long payload once, to see whether it is text and how long it is as JSON.
async fn measure(
    queues: &Queues,
    queue: QueueId,
    long: LongPayload,
) -> Result<(Encoding, u64), Refused> {
    let (mut encoding, mut offset, mut bytes) = (Encoding::Text(Vec::new()), 0, 0);
    while offset < long.bytes {
        let piece = queues.read_long(queue, long, offset).await?;
        offset += piece.len() as u64;
        match encoding.write(piece, offset == long.bytes) {
            Ok(written) => bytes += written.len() as u64,
            Err(NoText) => {
                return Ok((Encoding::Base64(Vec::new()), long.bytes.div_ceil(3) * 4));
            }
        }
    }
    Ok((encoding, bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The options that are read, or the refusal.
    fn check(query: &str, body: &str) -> Result<(u32, u32, String, bool), String> {
        let wanted = Wanted::read("jobs", query, body);
        let wanted = wanted.map_err(|why| String::from_utf8_lossy(&why.line()).into_owned())?;
        let Wanted { take, acknowledged } = wanted;
        Ok((take.messages_max, take.wait_ms, take.group, acknowledged))
    }

    #[test]
    fn options_are_in_the_query_or_in_the_body() {
        let all = Ok((5, 100, "a/b".to_owned(), true));
        assert_eq!(check("max=5&wait_ms=100&group=a%2Fb&ack=true", ""), all);
        let body = r#"{"max": 5, "waitMs": "100", "group": "a/b", "ack": true, "lease_ms": null}"#;
        assert_eq!(check("", body), all);
        assert_eq!(check("max=5&ack=True", r#"{"wait_ms": 100, "group": "a/b", "max": 5}"#), all);
        assert_eq!(check("", "max=5&wait_ms=100&group=a%2Fb&ack=1\n"), all);
        for nothing in ["", " \r\n", "{}", "null", r#"{"ack": false}"#] {
            assert_eq!(check("", nothing), Ok((1, 0, String::new(), false)), "{nothing:?}");
        }
    }

    #[test]
    fn a_conflict_is_refused_and_so_is_what_is_unclear() {
        for (query, body, words) in [
            ("max=5", r#"{"max": 6}"#, "'max' is 5 and 6: give it once"),
            ("max=5&max=6", "", "'max' is 5 and 6: give it once"),
            ("max=five", "", "'max' is five: write a whole number"),
            ("max=4294967296", "", "write a whole number"),
            ("max=", "", "'max' is empty: write a whole number"),
            ("ack=maybe", "", "'ack' is maybe: write true or false"),
            ("limit=5", "", "'limit' is unknown: the options of a take are max,"),
            ("", r#"{"limit": 5}"#, "'limit' is unknown: the fields are max,"),
            ("", "[5]", "is unknown"),
        ] {
            let refused = check(query, body).expect_err(body);
            assert!(refused.contains(words), "{query} {body}: {refused}");
        }
    }
}
