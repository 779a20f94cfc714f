//! Messages where they stand, as JSON. None of them is taken.

use super::delivery::{append_attributes, append_payload};
use super::fields::Object;
use super::json::object;
use super::problem::Problem;
use super::text;
use crate::queues::{Queues, Refused};
use crate::response::Body;
use ::http::{Response, StatusCode};
use ringway_protocol::limits::BROWSE_MESSAGES_MAX;
use ringway_protocol::reply::{BrowseEntry, BrowsePage, Standing};
use ringway_protocol::request::{Browse, MessageState};
use ringway_protocol::{GroupId, QueueId};
use serde_json::value::RawValue;
use std::io::Write;

const EXAMPLE: &str = r#"{"state": "ready", "max": 10}"#;

/// Which messages are shown.
#[derive(PartialEq, Eq, Debug)]
pub struct Wanted {
    state: MessageState,
    group: String,
    max: u32,
    cursor: u64,
}

impl Wanted {
    /// Reads the body of a browse, which may be empty.
    pub fn read(body: &[u8]) -> Result<Self, Problem> {
        let (state, group, max, cursor) = (MessageState::Ready, String::new(), 10, 0);
        let mut wanted = Self { state, group, max, cursor };
        let text = text::decode(body)?;
        if text.trim().is_empty() {
            return Ok(wanted);
        }
        let object = Object::of(&text, EXAMPLE)?;
        let read = object.each(&["state", "group", "max", "cursor"], |name, field| {
            match name {
                "state" => wanted.state = field.word(&MessageState::ALL, |state| state.as_str())?,
                "group" => wanted.group = field.text()?.into_owned(),
                "max" => match field.number()? {
                    max @ 1..=BROWSE_MESSAGES_MAX => wanted.max = max,
                    _ => return Err(field.unfit("1 to 1024")),
                },
                _ => wanted.cursor = field.number()?,
            }
            Ok(())
        });
        read.map_err(|wrong| wrong.within(&text))?;
        Ok(wanted)
    }
}

/// Reads a body that names one message of a page.
pub fn read_sequence(body: &[u8]) -> Result<u64, Problem> {
    let (text, mut sequence) = (text::decode(body)?, None);
    let object = Object::of(&text, r#"{"sequence": "7"}"#)?;
    let read = object.each(&["sequence"], |_, field| {
        sequence = Some(field.number()?);
        // JavaScript rounds such a number, which then names another message.
        if sequence >= Some(1 << 53) && !field.json().starts_with('"') {
            return Err(field.unfit("a text in quotes, such as sequence_text, from 2^53 on"));
        }
        Ok(())
    });
    read.and_then(|()| sequence.ok_or_else(|| object.missing("the sequence of a message")))
        .map_err(|wrong| wrong.within(&text))
}

/// A page of messages in one state.
pub async fn respond(
    queues: &Queues,
    name: &str,
    wanted: &Wanted,
) -> Result<Response<Body>, Refused> {
    let Wanted { state, max: limit, cursor, .. } = *wanted;
    let browse = async |queue: QueueId| {
        let group = match state {
            MessageState::Scheduled => GroupId::default(),
            _ => queues.group(queue, &wanted.group).await?,
        };
        let browse = Browse { queue, group, state, cursor, limit, bytes_max: 0 };
        queues.browse(browse, write).await
    };
    let (messages, next_cursor) = queues.on_existing(name, browse).await?;
    Ok(object!(StatusCode::OK, messages: messages, next_cursor: next_cursor))
}

/// Writes a page as an array. Returns the cursor of the next page as well, as a text, since it may
/// be over 2^53.
fn write(page: BrowsePage<'_>) -> (Box<RawValue>, Option<String>) {
    let mut text = b"[".to_vec();
    for (at, BrowseEntry { standing, record }) in page.iter().enumerate() {
        let record = record.as_sent();
        let Standing { sequence, put_ms, due_ms, deliveries, state } = standing;
        let (comma, state) = (if at > 0 { "," } else { "" }, state.as_str());
        write!(text, r#"{comma}{{"sequence":"{sequence}","state":"{state}","put_ms":{put_ms},"#)
            .and_then(|()| write!(text, r#""due_ms":{due_ms},"deliveries":{deliveries},"#))
            .expect("a vector has room");
        if let Some((_, bytes)) = record.blob() {
            // The payload is long, and only a take reads it.
            write!(text, r#""payload_bytes":{bytes}"#).expect("a vector has room");
        } else {
            append_payload(&mut text, record.payload);
        }
        append_attributes(&mut text, &record);
        text.push(b'}');
    }
    text.push(b']');
    let text = String::from_utf8(text).expect("JSON is text");
    let messages = RawValue::from_string(text).expect("it is an array");
    (messages, (page.next_cursor != 0).then(|| page.next_cursor.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_browse_says_which_messages_are_shown() {
        let read = |body: &str| Wanted::read(body.as_bytes()).map_err(|why| why.status());
        let (state, group) = (MessageState::Ready, String::new());
        let plain = Wanted { state, group, max: 10, cursor: 0 };
        assert_eq!(read(""), Ok(plain));
        let (state, group) = (MessageState::Delayed, "audit".to_owned());
        let body = r#"{"State": "DELAYED", "group": "audit", "max": "5", "cursor": "77"}"#;
        assert_eq!(read(body), Ok(Wanted { state, group, max: 5, cursor: 77 }));
        for wrong in [r#"{"state": "gone"}"#, r#"{"max": 0}"#, r#"{"max": 1025}"#, r#"{"from": 1}"#]
        {
            assert_eq!(read(wrong), Err(StatusCode::BAD_REQUEST), "{wrong}");
        }
    }
}
