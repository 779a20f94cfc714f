//! Writes a response in JSON, or in the XML of the Query protocol.
//!
//! XML has no element for a list or a map: it repeats the element of their entries. In JSON, each
//! value is written with a comma, which the end of its list or object takes back.

use super::STEP_BYTES;
use super::fault::{Fault, Kind};
use super::message::is_allowed;
use crate::response::{Body, Owed};
use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use ringway_shards::executor::Handle;

const NAMESPACE: &str = " xmlns=\"http://queue.amazonaws.com/doc/2012-11-05/\">";
const DECLARATION: &str = "<?xml version=\"1.0\"?>";
/// The usual bytes of the result for one message.
const ITEM_BYTES: usize = 128;
const REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");

/// A short text of a fixed length, which needs no escapes.
#[derive(Clone, Copy, Debug)]
pub struct Digits<const N: usize>(pub [u8; N]);

pub type Uuid = Digits<36>;

impl<const N: usize> Digits<N> {
    /// Writes `N / 2` bytes as hexadecimal digits.
    pub fn hex(bytes: &[u8]) -> Self {
        let mut digits = [b'0'; N];
        for (pair, byte) in digits.as_chunks_mut().0.iter_mut().zip(bytes) {
            *pair = [byte >> 4, byte & 15].map(|half| b"0123456789abcdef"[usize::from(half)]);
        }
        Self(digits)
    }
}

impl Uuid {
    pub fn of(bits: u128) -> Self {
        let (digits, mut text) = (Digits::<32>::hex(&bits.to_be_bytes()).0, [b'-'; 36]);
        for (dashes, part) in [0..8, 8..12, 12..16, 16..20, 20..32].into_iter().enumerate() {
            text[dashes..][part.clone()].copy_from_slice(&digits[part]);
        }
        Self(text)
    }

    /// Sets the version and the variant of a random UUID.
    pub fn random(bits: u128) -> Self {
        Self::of(bits & !(0xf << 76 | 3 << 62) | 4 << 76 | 2 << 62)
    }
}

impl<const N: usize> std::ops::Deref for Digits<N> {
    type Target = str;

    fn deref(&self) -> &str {
        str::from_utf8(&self.0).expect("digits are ASCII")
    }
}

/// A response that is being written.
pub struct Output {
    is_xml: bool,
    request: Uuid,
    bytes: Vec<u8>,
}

impl Output {
    pub fn new(is_xml: bool, request: Uuid) -> Self {
        Self { is_xml, request, bytes: Vec::new() }
    }

    /// Begins the response anew.
    pub fn begin(&mut self, action: &str) {
        self.bytes = Vec::with_capacity(256);
        self.add(
            &["{"],
            &[DECLARATION, "<", action, "Response", NAMESPACE, "<", action, "Result>"],
        );
    }

    pub fn end(&mut self, action: &str) {
        let request = self.request;
        if self.is_xml && self.bytes.ends_with(b"Result>") {
            self.bytes.insert(self.bytes.len() - 1, b'/');
        } else {
            self.close(&["}\n"], &["</", action, "Result>"]);
        }
        if self.is_xml {
            self.add(&[], &["<ResponseMetadata><RequestId>", &request, "</RequestId>"]);
            self.add(&[], &["</ResponseMetadata></", action, "Response>\n"]);
        }
    }

    #[inline]
    pub fn text(&mut self, name: &str, value: &str) {
        self.add(&["\"", name, "\":\""], &["<", name, ">"]);
        self.escape(value);
        self.add(&["\","], &["</", name, ">"]);
    }

    #[inline(always)]
    pub fn digits<const N: usize>(&mut self, name: &str, value: &Digits<N>) {
        self.add(&["\"", name, "\":\""], &["<", name, ">"]);
        self.bytes.extend_from_slice(&value.0);
        self.add(&["\","], &["</", name, ">"]);
    }

    /// Makes room for so many items of a list, and for the bytes of their long texts.
    pub fn reserve(&mut self, items: usize, bytes: usize) {
        self.bytes.reserve(items * ITEM_BYTES + bytes);
    }

    /// Like [`Output::text`], and lets other connections be served meanwhile.
    pub async fn long_text(&mut self, name: &str, mut value: &str, executor: &Handle) {
        self.add(&["\"", name, "\":\""], &["<", name, ">"]);
        while value.len() > STEP_BYTES {
            let step;
            (step, value) = value.split_at(value.floor_char_boundary(STEP_BYTES));
            self.escape(step);
            executor.pause().await;
        }
        self.escape(value);
        self.add(&["\","], &["</", name, ">"]);
    }

    /// Writes a number or a truth value.
    pub fn plain(&mut self, name: &str, value: impl ToString) {
        let value = &value.to_string();
        self.add(&["\"", name, "\":", value, ","], &["<", name, ">", value, "</", name, ">"]);
    }

    pub fn begin_list(&mut self, json: &str) {
        self.add(&["\"", json, "\":["], &[]);
    }

    pub fn end_list(&mut self) {
        self.close(&["],"], &[]);
    }

    /// Begins an object in a list.
    #[inline]
    pub fn begin_item(&mut self, xml: &str) {
        self.add(&["{"], &["<", xml, ">"]);
    }

    #[inline]
    pub fn end_item(&mut self, xml: &str) {
        self.close(&["},"], &["</", xml, ">"]);
    }

    /// Writes a text in a list, or the value of an entry of a map.
    pub fn text_item(&mut self, xml: &str, value: &str) {
        self.add(&["\""], &["<", xml, ">"]);
        self.escape(value);
        self.add(&["\","], &["</", xml, ">"]);
    }

    /// Writes a map unless it is empty. Its name in JSON is the plural of `xml`. `write` writes
    /// each value as an item with the name `Value`.
    pub fn map<T>(
        &mut self,
        (xml, key): (&str, &str),
        entries: &[(&str, T)],
        write: impl Fn(&mut Self, &T),
    ) {
        if entries.is_empty() {
            return;
        }
        self.add(&["\"", xml, "s\":{"], &[]);
        for (name, value) in entries {
            self.add(&["\""], &["<", xml, "><", key, ">"]);
            self.escape(name);
            self.add(&["\":"], &["</", key, ">"]);
            write(self, value);
            self.add(&[], &["</", xml, ">"]);
        }
        self.close(&["},"], &[]);
    }

    pub fn text_map(&mut self, names: (&str, &str), entries: &[(&str, impl AsRef<str>)]) {
        self.map(names, entries, |out, value| out.text_item("Value", value.as_ref()));
    }

    /// Writes the results of a batch by the ids of its entries.
    pub fn batch<T>(
        &mut self,
        action: &str,
        results: &[(&str, Result<T, Fault>)],
        write: impl Fn(&mut Self, &T),
    ) {
        let xml = &[action, "ResultEntry"].concat();
        self.begin_list("Successful");
        for (id, value) in results.iter().filter_map(|(id, it)| Some((id, it.as_ref().ok()?))) {
            self.begin_item(xml);
            self.text("Id", id);
            write(self, value);
            self.end_item(xml);
        }
        self.end_list();
        if results.iter().all(|(_, result)| result.is_ok()) {
            return;
        }
        self.begin_list("Failed");
        for (id, fault) in results.iter().filter_map(|(id, it)| Some((id, it.as_ref().err()?))) {
            self.begin_item("BatchResultErrorEntry");
            self.text("Id", id);
            self.plain("SenderFault", true);
            self.text("Code", &fault.kind.code());
            self.text("Message", &fault.message);
            self.end_item("BatchResultErrorEntry");
        }
        self.end_list();
    }

    pub fn response(self, owed: Option<Owed>) -> Response<Body> {
        let mut response = Response::new(owed.into_iter().fold(Body::new(self.bytes), Body::owing));
        let kind = if self.is_xml { "text/xml" } else { "application/x-amz-json-1.0" };
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
        headers.insert(REQUEST_ID, HeaderValue::from_bytes(&self.request.0).expect("it is ASCII"));
        if self.is_xml {
            // The request may have been a GET.
            headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        }
        response
    }

    /// Replaces all that was written by an error.
    pub fn refusal(mut self, Fault { kind, message }: &Fault) -> Response<Body> {
        let (code, request) = (kind.code(), self.request);
        let side = if kind.status() < 500 { "Sender" } else { "Receiver" };
        self.bytes.clear();
        if *kind == Kind::UnknownOperation {
            self.add(&[], &["<", &code, "/>\n"]);
        } else {
            self.add(&[], &[DECLARATION, "<ErrorResponse", NAMESPACE, "<Error><Type>", side]);
            self.add(&[], &["</Type><Code>", &code, "</Code><Message>"]);
            self.add(
                &["{\"__type\":\"com.amazonaws.sqs#", kind.json_type(), "\",\"message\":\""],
                &[],
            );
            self.escape(match kind {
                Kind::NoSuchQueue if self.is_xml => {
                    "The specified queue does not exist for this wsdl version."
                }
                _ => message,
            });
            self.add(&["\"}\n"], &["</Message><Detail/></Error><RequestId>", &request]);
            self.add(&[], &["</RequestId></ErrorResponse>\n"]);
        }
        let mut response = self.response(None);
        *response.status_mut() = StatusCode::from_u16(kind.status()).expect("it has three digits");
        let error = format!("{code};{side}").parse().expect("it is ASCII");
        response.headers_mut().insert("x-amzn-query-error", error);
        response
    }

    #[inline(always)]
    fn add(&mut self, json: &[&str], xml: &[&str]) {
        let add = |part: &&str| self.bytes.extend_from_slice(part.as_bytes());
        if self.is_xml { xml.iter().for_each(add) } else { json.iter().for_each(add) }
    }

    #[inline]
    fn close(&mut self, json: &[&str], xml: &[&str]) {
        self.bytes.pop_if(|last| *last == b',');
        self.add(json, xml);
    }

    /// Writes a text. Characters that XML cannot have are replaced; messages contain none of them.
    fn escape(&mut self, text: &str) {
        let is_plain = |byte| {
            b"\"\\<>&".iter().fold((b' '..=b'~').contains(&byte), |all, it| all & (byte != *it))
        };
        if text.bytes().fold(true, |all, byte| all & is_plain(byte)) {
            return self.bytes.extend_from_slice(text.as_bytes());
        }
        if !self.is_xml {
            let start = self.bytes.len();
            serde_json::to_writer(&mut self.bytes, text).expect("a text is JSON");
            self.bytes.pop();
            self.bytes.remove(start);
            return;
        }
        let mut room = [0; 4];
        for letter in text.chars() {
            let written = match letter {
                '<' => "&lt;",
                '>' => "&gt;",
                '&' => "&amp;",
                '"' => "&quot;",
                '\r' => "&#xD;",
                _ if !is_allowed(letter) => "\u{fffd}",
                _ => letter.encode_utf8(&mut room),
            };
            self.bytes.extend_from_slice(written.as_bytes());
        }
    }
}
