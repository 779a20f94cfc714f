//! Reads single messages from a stream, with their headers as bytes.
//!
//! The server stores any bytes as headers, and async-nats ends its connection at a message whose
//! headers it cannot parse. Such a message can only be read this way.

use async_nats::jetstream::{Context, consumer::Info, response::Response, stream::RawMessage};
use async_nats::{HeaderName, StatusCode};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Deserialize;
use serde_json::json;

use super::failed;
use crate::bridge::Trouble;
use crate::message::{Message, header_name};

/// The start of the line before the headers.
const VERSION: &str = "NATS/1.0";

/// A message as its stream has it.
pub struct Stored {
    pub sequence: u64,
    pub created_ns: i128,
    /// Whether async-nats can receive it.
    pub is_readable: bool,
    subject: String,
    headers: Vec<u8>,
    payload: Vec<u8>,
}

/// The first message of a consumer's subjects that has at least this sequence.
pub async fn get(context: &Context, consumer: &Info, from: u64) -> Result<Option<Stored>, Trouble> {
    #[derive(Deserialize)]
    struct Found {
        message: RawMessage,
    }
    let subject = format!("STREAM.MSG.GET.{}", consumer.stream_name);
    let request = json!({ "seq": from, "next_by_subj": consumer.config.filter_subject });
    let raw = match context.request(subject, &request).await.map_err(failed)? {
        Response::Ok(Found { message }) => message,
        Response::Err { error } if error.code() == 404 => return Ok(None),
        Response::Err { error } => return Err(failed(error)),
    };
    let headers = BASE64_STANDARD.decode(raw.headers.unwrap_or_default()).map_err(failed)?;
    let is_odd = |it: char| it == char::REPLACEMENT_CHARACTER || it.is_whitespace();
    Ok(Some(Stored {
        sequence: raw.sequence,
        created_ns: raw.time.unix_timestamp_nanos(),
        is_readable: !raw.subject.contains(is_odd) && (headers.is_empty() || is_parsed(&headers)),
        payload: BASE64_STANDARD.decode(raw.payload).map_err(failed)?,
        subject: raw.subject,
        headers,
    }))
}

/// Whether async-nats parses these headers.
fn is_parsed(headers: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(headers) else { return false };
    let mut lines = text.lines();
    let Some(status) = lines.next().and_then(|line| line.strip_prefix(VERSION)) else {
        return false;
    };
    let status = status.trim().split(' ').next().unwrap_or_default();
    let mut follows_header = false;
    let is_valid = |line: &str| {
        let is_continued = follows_header && line.starts_with(char::is_whitespace);
        follows_header = !line.is_empty();
        let name = line.split_once(':').map(|(name, _)| name.parse::<HeaderName>());
        line.is_empty() || is_continued || matches!(name, Some(Ok(_)))
    };
    (status.is_empty() || status.parse::<StatusCode>().is_ok()) && lines.all(is_valid)
}

impl Stored {
    /// Adds its parts to a message. A line without a colon is a header without a value.
    pub fn fill(self, mut message: Message) -> Message {
        let lines = self.headers.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with(VERSION.as_bytes())) {
            let mut parts = line.splitn(2, |byte| *byte == b':');
            let name = header_name(parts.next().unwrap_or_default());
            message.add_header(&name, parts.next().unwrap_or_default().trim_ascii());
        }
        message.payload = self.payload.into();
        message.set_subject(&self.subject);
        message
    }
}
