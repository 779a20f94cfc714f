//! A job: one message of the queue, with its lease and the line that a worker gets.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ringway_client::Message;
use ringway_client::pool::{Claim, Delivered};
use serde::Serialize;

/// A message that a worker processes.
#[derive(Debug)]
pub struct Job {
    /// Its number identifies the job in answers.
    pub claim: Claim,
    /// The job as a worker gets it.
    pub line: Arc<[u8]>,
}

impl Delivered for Job {
    fn new(claim: Claim, message: &Message<'_>, _: &[u8]) -> Self {
        Self { line: line(&claim, message, message.record.payload).into(), claim }
    }
}

impl Job {
    /// Notes that the job's worker has not done the previous job of its session.
    pub fn interrupt_session(&mut self) {
        if std::mem::take(&mut self.claim.continues_session) {
            let rest = self.line.strip_prefix(br#"{"continues_session":true,"#);
            self.line = [b"{", rest.expect("it is the first field")].concat().into();
        }
    }
}

impl Deref for Job {
    type Target = Claim;

    fn deref(&self) -> &Claim {
        &self.claim
    }
}

impl DerefMut for Job {
    fn deref_mut(&mut self) -> &mut Claim {
        &mut self.claim
    }
}

/// The fields of a job's line.
#[derive(Default, Serialize)]
struct Fields<'a> {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    continues_session: bool,
    deliveries: u32,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<&'a str, Cow<'a, str>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers_base64: BTreeMap<&'a str, String>,
    /// The value of the header `ringway-holds`, if a put can repeat the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    holds: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<&'a str>,
    job: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
    sequence: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    tenant: Option<&'a str>,
}

/// A job as one line of JSON.
fn line(claim: &Claim, message: &Message<'_>, payload: &[u8]) -> Vec<u8> {
    let unless_text =
        |bytes: &[u8]| std::str::from_utf8(bytes).is_err().then(|| BASE64_STANDARD.encode(bytes));
    let key = message.record.traits().key;
    let text = std::str::from_utf8(payload).ok().filter(|text| is_plain(text));
    let own_id = message.record.own_id().or_else(|| message.record.first_deduplication_id());
    let mut fields = Fields {
        continues_session: claim.continues_session,
        deliveries: claim.attempt,
        holds: own_id.map(|_| claim.identity.holds()),
        id: message.id(),
        job: claim.number,
        key: key.map(String::from_utf8_lossy),
        key_base64: key.and_then(unless_text),
        payload: text,
        payload_base64: text.is_none().then(|| BASE64_STANDARD.encode(payload)),
        sequence: message.sequence.to_string(),
        tenant: message.tenant(),
        ..Fields::default()
    };
    for (name, value) in message.record.headers() {
        fields.headers.insert(name, String::from_utf8_lossy(value));
        match unless_text(value) {
            Some(encoded) => fields.headers_base64.insert(name, encoded),
            None => fields.headers_base64.remove(name),
        };
    }
    let mut line = serde_json::to_vec(&fields).expect("texts and numbers are valid JSON");
    line.push(b'\n');
    line
}

/// Whether a text has at most twice its length in JSON.
fn is_plain(text: &str) -> bool {
    let is_escaped = |byte: u8| byte < b' ' && !matches!(byte, b'\n' | b'\r' | b'\t');
    !text.bytes().any(is_escaped)
}
