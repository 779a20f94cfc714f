//! Messages as the cases describe them, and their records in wire format.

use ringway_protocol::{Attribute, Record};

const FORMER_ID: &str = "ringway-former-dedup-id";

/// A message of a put.
#[derive(Clone, Default, Debug, PartialEq, Eq)]
pub struct Spec {
    pub payload: Vec<u8>,
    pub key: Option<String>,
    pub delay_ms: Option<u64>,
    /// By the wall clock, in milliseconds since 1970.
    pub at_ms: Option<u64>,
    pub ttl_ms: Option<u64>,
    pub priority: Option<u8>,
    /// The deduplication id.
    pub dedup: Option<String>,
    pub headers: Vec<(String, Vec<u8>)>,
}

impl Spec {
    /// The record in wire format, built by hand so that the test does not depend on the server's
    /// encoder.
    pub fn record(&self) -> Vec<u8> {
        let mut attributes = Vec::new();
        let mut add = |tag: u8, value: &[u8]| {
            attributes.push(tag);
            attributes.extend_from_slice(&(value.len() as u16).to_le_bytes());
            attributes.extend_from_slice(value);
        };
        self.key.iter().for_each(|key| add(1, key.as_bytes()));
        self.delay_ms.iter().for_each(|delay| add(2, &delay.to_le_bytes()));
        self.ttl_ms.iter().for_each(|ttl| add(3, &ttl.to_le_bytes()));
        self.priority.iter().for_each(|priority| add(4, &[*priority]));
        self.dedup.iter().for_each(|id| add(5, id.as_bytes()));
        for (name, value) in &self.headers {
            let name = [&[name.len() as u8], name.as_bytes()].concat();
            add(6, &[&name, value.as_slice()].concat());
        }
        self.at_ms.iter().for_each(|at| add(7, &at.to_le_bytes()));
        let length = (attributes.len() + self.payload.len()) as u32;
        let mut record = length.to_le_bytes().to_vec();
        record.extend_from_slice(&(attributes.len() as u32).to_le_bytes());
        [record, attributes, self.payload.clone()].concat()
    }

    /// The message without delay, time to live and deduplication id, as it becomes a dead letter.
    pub fn plain(&self) -> Spec {
        Spec { ttl_ms: None, ..self.moved() }
    }

    /// The message as it is moved: with its time to live, without delay, and with its deduplication
    /// id in a header.
    pub fn moved(&self) -> Spec {
        let mut headers = self.headers.clone();
        headers.extend(self.dedup.clone().map(|id| (FORMER_ID.into(), id.into_bytes())));
        Spec { delay_ms: None, at_ms: None, dedup: None, headers, ..self.clone() }
    }

    /// The deduplication id with which the message was first put.
    pub fn first_id(&self) -> Option<&[u8]> {
        let former = self.headers.iter().find(|it| it.0 == FORMER_ID).map(|it| &*it.1);
        self.dedup.as_ref().map(String::as_bytes).or(former)
    }

    /// The group in which the message last became a dead letter.
    pub fn group_of_dead_letter(&self) -> Option<String> {
        let found = self.headers.iter().find(|(name, _)| name == "ringway-group");
        found.map(|(_, value)| String::from_utf8_lossy(value).into_owned())
    }

    /// The message as text: the origin of a dead letter, other headers, and the payload.
    pub fn text(&self, start_ms: u64) -> String {
        text(&self.headers, &self.payload, start_ms)
    }
}

/// The text of a record, as in [`Spec::text`].
pub fn record_text(record: &Record<'_>, start_ms: u64) -> String {
    let headers: Vec<_> = record
        .attributes()
        .filter_map(|attribute| match attribute {
            Attribute::Header { name, value } => Some((name.into(), value.to_vec())),
            _ => None,
        })
        .collect();
    text(&headers, record.payload, start_ms)
}

/// `[deliveries 2 of q:0 by default 0..200] a`: reason, number of deliveries, queue, sequence and
/// group, and the times of the first delivery and of the end, in milliseconds since the start of
/// the case.
fn text(headers: &[(String, Vec<u8>)], payload: &[u8], start_ms: u64) -> String {
    let mut text = String::new();
    let said = |name: &str| {
        let header = headers.iter().find(|(header, _)| header == &format!("ringway-{name}"));
        header.map(|(_, value)| String::from_utf8_lossy(value).into_owned())
    };
    if let Some(reason) = said("reason") {
        let word = |name: &str| said(name).unwrap_or("-".into());
        let time = |name: &str| match said(name).map(|ms| ms.parse::<i64>().expect("a time")) {
            Some(ms) => (ms - start_ms as i64).to_string(),
            None => "-".into(),
        };
        let sequence = super::words::sequence_text(word("sequence").parse().expect("a sequence"));
        text += &format!(
            "[{reason} {} of {}:{sequence} by {} {}..{}] ",
            word("deliveries"),
            word("queue"),
            word("group"),
            time("first-ms"),
            time("last-ms")
        );
    }
    for (name, value) in headers.iter().filter(|(name, _)| !is_of_dead_letter(name)) {
        text += &format!("{name}:{} ", String::from_utf8_lossy(value));
    }
    text + &shortened(payload)
}

/// Returns true for the headers that the server adds to a dead letter.
pub fn is_of_dead_letter(name: &str) -> bool {
    const SAID: [&str; 7] =
        ["reason", "deliveries", "queue", "sequence", "group", "first-ms", "last-ms"];
    name.strip_prefix("ringway-").is_some_and(|said| SAID.contains(&said))
}

/// A payload as text. A long one is shown as its first characters and its length.
fn shortened(payload: &[u8]) -> String {
    if payload.len() < 20 && !payload.contains(&b'.') {
        return String::from_utf8_lossy(payload).into_owned();
    }
    let digits = payload.iter().position(|byte| !byte.is_ascii_digit()).unwrap_or(1).max(1);
    format!("{}*{}", String::from_utf8_lossy(&payload[..digits]), payload.len())
}
