//! Responses that are JSON documents, each on one line.

use crate::response::Body;
use ::http::{HeaderValue, Response, StatusCode, header};
use serde::Serialize;

/// A response with a JSON object of these fields, in this order. A field can have a condition.
macro_rules! object {
    ($status:expr, $($name:ident $(if ($is_there:expr))?: $value:expr),+ $(,)?) => {{
        // Room for the answer to a put.
        let mut text = Vec::with_capacity(128);
        $($(if $is_there)? {
            $crate::http::json::add_field(&mut text, stringify!($name), &$value);
        })+
        text.extend_from_slice(b"}\n");
        $crate::http::json::of_type("application/json", $status, Body::new(text))
    }};
}
pub(super) use object;

/// Adds a field to an object, whose first one opens it. The name needs no escapes.
pub fn add_field(text: &mut Vec<u8>, name: &'static str, value: &impl Serialize) {
    text.extend_from_slice(if text.is_empty() { b"{\"" } else { b",\"" });
    text.extend_from_slice(name.as_bytes());
    text.extend_from_slice(b"\":");
    append(text, value);
}

/// Appends a value.
pub fn append(text: &mut Vec<u8>, value: &impl Serialize) {
    serde_json::to_writer(text, value).expect("our documents have text for keys");
}

/// A document as one line.
pub fn line(document: &impl Serialize) -> Vec<u8> {
    let mut line = Vec::new();
    append(&mut line, document);
    line.push(b'\n');
    line
}

pub fn response(status: StatusCode, document: &impl Serialize) -> Response<Body> {
    of_type("application/json", status, Body::new(line(document)))
}

pub fn of_type(kind: &'static str, status: StatusCode, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}
