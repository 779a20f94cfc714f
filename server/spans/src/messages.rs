//! The messages of OTLP that the export uses, in both encodings. Names and numbers are those of
//! opentelemetry-proto; fields that the server never sets or reads are left out.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;
use hyper::body::Bytes;
use prost::Message;
use serde::{Serialize, Serializer};
use serde_json::Value;

use super::options::Options;
use ringway_shards::tracing;

/// The kind of a span that serves a request.
const KIND_SERVER: i32 = 2;
/// The status of a span that has failed.
const STATUS_ERROR: i32 = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Encoding {
    Json,
    Protobuf,
}

impl Encoding {
    pub fn content_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Protobuf => "application/x-protobuf",
        }
    }

    /// Reads the body of a success: the number of rejected spans, and the collector's message.
    pub fn read_success(self, body: &[u8]) -> Option<(u64, String)> {
        match self {
            Self::Protobuf => {
                let partial = ExportResponse::decode(body).ok()?.partial_success;
                let PartialSuccess { rejected_spans, error_message } = partial.unwrap_or_default();
                Some((rejected_spans.try_into().unwrap_or(0), error_message))
            }
            Self::Json => {
                let partial = &serde_json::from_slice::<Value>(body).ok()?["partialSuccess"];
                let count = &partial["rejectedSpans"];
                let count = count.as_u64().or_else(|| count.as_str()?.parse().ok());
                let message = partial["errorMessage"].as_str().unwrap_or_default();
                Some((count.unwrap_or(0), message.to_owned()))
            }
        }
    }

    /// Reads the message in the body of a failure.
    pub fn read_failure(self, body: &[u8]) -> Option<String> {
        match self {
            Self::Protobuf => Some(Failure::decode(body).ok()?.message),
            Self::Json => {
                Some(serde_json::from_slice::<Value>(body).ok()?["message"].as_str()?.to_owned())
            }
        }
    }
}

/// Returns the body of the request for a batch.
pub fn request(batch: &[tracing::Span], options: &Options) -> Bytes {
    let attributes = options.resource.iter().map(|(key, value)| attribute(key, value)).collect();
    let scope = Scope { name: "ringway".into(), version: env!("CARGO_PKG_VERSION").into() };
    let scope_spans = vec![ScopeSpans { scope, spans: batch.iter().map(span).collect() }];
    let resource_spans = vec![ResourceSpans { resource: Resource { attributes }, scope_spans }];
    let request = ExportRequest { resource_spans };
    let body = match options.encoding {
        Encoding::Json => serde_json::to_vec(&request).expect("it has only strings and numbers"),
        Encoding::Protobuf => request.encode_to_vec(),
    };
    if !options.gzip {
        return body.into();
    }
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(&body).and_then(|()| encoder.finish()).expect("memory takes all").into()
}

fn span(span: &tracing::Span) -> Span {
    Span {
        trace_id: span.trace.to_be_bytes().into(),
        span_id: span.id.to_be_bytes().into(),
        parent_span_id: span.parent.to_be_bytes().into(),
        name: format!("{} {}", span.name, span.queue),
        kind: KIND_SERVER,
        start_time_unix_nano: span.start_ns,
        end_time_unix_nano: span.end_ns,
        attributes: vec![
            attribute("messaging.system", "ringway"),
            attribute("messaging.destination.name", &span.queue),
            attribute("messaging.message.id", &span.sequence.to_string()),
        ],
        status: span.failure.map(|why| Status { message: why.into(), code: STATUS_ERROR }),
    }
}

fn attribute(key: &str, value: &str) -> KeyValue {
    KeyValue { key: key.into(), value: AnyValue { string_value: value.into() } }
}

fn hex<S: Serializer>(id: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    let number = id.iter().fold(0_u128, |number, byte| number << 8 | u128::from(*byte));
    serializer.collect_str(&format_args!("{number:0digits$x}", digits = 2 * id.len()))
}

fn decimal<S: Serializer>(number: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(number)
}

#[derive(Message, Serialize)]
#[serde(rename_all = "camelCase")]
struct ExportRequest {
    #[prost(message, repeated, tag = "1")]
    resource_spans: Vec<ResourceSpans>,
}

#[derive(Message, Serialize)]
#[serde(rename_all = "camelCase")]
struct ResourceSpans {
    #[prost(message, required, tag = "1")]
    resource: Resource,
    #[prost(message, repeated, tag = "2")]
    scope_spans: Vec<ScopeSpans>,
}

#[derive(Message, Serialize)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<KeyValue>,
}

#[derive(Message, Serialize)]
struct ScopeSpans {
    #[prost(message, required, tag = "1")]
    scope: Scope,
    #[prost(message, repeated, tag = "2")]
    spans: Vec<Span>,
}

#[derive(Message, Serialize)]
struct Scope {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    version: String,
}

#[derive(Message, Serialize)]
#[serde(rename_all = "camelCase")]
struct Span {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(serialize_with = "hex")]
    trace_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    #[serde(serialize_with = "hex")]
    span_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    #[serde(serialize_with = "hex")]
    parent_span_id: Vec<u8>,
    #[prost(string, tag = "5")]
    name: String,
    #[prost(int32, tag = "6")]
    kind: i32,
    #[prost(fixed64, tag = "7")]
    #[serde(serialize_with = "decimal")]
    start_time_unix_nano: u64,
    #[prost(fixed64, tag = "8")]
    #[serde(serialize_with = "decimal")]
    end_time_unix_nano: u64,
    #[prost(message, repeated, tag = "9")]
    attributes: Vec<KeyValue>,
    #[prost(message, optional, tag = "15")]
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<Status>,
}

#[derive(Message, Serialize)]
struct Status {
    #[prost(string, tag = "2")]
    message: String,
    #[prost(int32, tag = "3")]
    code: i32,
}

#[derive(Message, Serialize)]
struct KeyValue {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, required, tag = "2")]
    value: AnyValue,
}

#[derive(Message, Serialize)]
#[serde(rename_all = "camelCase")]
struct AnyValue {
    /// One of several alternatives, so it is also written if it is empty.
    #[prost(string, required, tag = "1")]
    string_value: String,
}

#[derive(Message)]
struct ExportResponse {
    #[prost(message, optional, tag = "1")]
    partial_success: Option<PartialSuccess>,
}

#[derive(Message)]
struct PartialSuccess {
    #[prost(int64, tag = "1")]
    rejected_spans: i64,
    #[prost(string, tag = "2")]
    error_message: String,
}

/// `google.rpc.Status`.
#[derive(Message)]
struct Failure {
    #[prost(string, tag = "2")]
    message: String,
}

#[cfg(test)]
mod tests {
    use base64::prelude::{BASE64_STANDARD, Engine};

    use super::*;

    #[test]
    fn a_span_has_the_bytes_that_the_official_classes_for_python_write() {
        let expected = "\
            ChAAAAAAAAAAAAAAAAAAAAABEggAAAAAAAAAAiIIAAAAAAAAAAMqBXB1dCBxMAI5BQAAAAAAAABB\
            BgAAAAAAAABKHQoQbWVzc2FnaW5nLnN5c3RlbRIJCgdyaW5nd2F5SiEKGm1lc3NhZ2luZy5kZXN0\
            aW5hdGlvbi5uYW1lEgMKAXFKGwoUbWVzc2FnaW5nLm1lc3NhZ2UuaWQSAwoBNHoGEgJubxgC";
        let written = span(&tracing::Span {
            trace: 1,
            id: 2,
            parent: 3,
            name: "put",
            queue: "q".into(),
            sequence: 4,
            start_ns: 5,
            end_ns: 6,
            failure: Some("no"),
        });
        assert_eq!(BASE64_STANDARD.encode(written.encode_to_vec()), expected);
    }
}
