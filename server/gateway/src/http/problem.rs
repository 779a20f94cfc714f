//! Refusals as RFC 9457 has them: `application/problem+json`, with the status of HTTP, and the code
//! and the sentence that every client of ours gets.

use super::json;
use crate::queues::Refused;
use crate::response::Body;
use ::http::{HeaderValue, Response, StatusCode, header};
use ringway_protocol::Code;
use serde::Serialize;
use std::borrow::Cow;

/// Why a request was refused.
#[derive(Clone, Debug)]
pub struct Problem {
    status: StatusCode,
    code: Option<Code>,
    detail: Cow<'static, str>,
    allow: Option<&'static str>,
    /// What to do, where that is not what the code says.
    remedy: Option<&'static str>,
}

#[derive(Serialize)]
struct Document<'a> {
    r#type: String,
    title: &'a str,
    status: u16,
    detail: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    remedy: Option<&'a str>,
}

impl Problem {
    /// A problem without a code of the native protocol.
    pub fn new(status: StatusCode, detail: impl Into<Cow<'static, str>>) -> Self {
        Self { status, code: None, detail: detail.into(), allow: None, remedy: None }
    }

    /// A mistake of the request's own.
    pub fn wrong(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, detail)
    }

    /// Names the methods that the path has.
    pub fn allow(self, methods: &'static str) -> Self {
        Self { allow: Some(methods), ..self }
    }

    /// Says what to do.
    pub fn remedy(self, remedy: &'static str) -> Self {
        Self { remedy: Some(remedy), ..self }
    }

    #[cfg(test)]
    pub fn status(&self) -> StatusCode {
        self.status
    }

    /// The document as one line.
    pub fn line(&self) -> Vec<u8> {
        json::line(&Document {
            r#type: match self.code {
                Some(code) => format!("urn:ringway:{code:?}"),
                None => "about:blank".to_owned(),
            },
            title: self.status.canonical_reason().unwrap_or("Refused"),
            status: self.status.as_u16(),
            detail: &self.detail,
            code: self.code.map(|code| code as u16),
            remedy: self.remedy.or_else(|| self.code.map(Code::remedy)),
        })
    }

    /// The bytes of a response of HTTP/1.1 that ends its connection.
    pub fn last_response(&self) -> Vec<u8> {
        super::last_response(self.status, "application/problem+json", &self.line())
    }

    pub fn response(&self) -> Response<Body> {
        let document = Body::new(self.line());
        let mut response = json::of_type("application/problem+json", self.status, document);
        let headers = response.headers_mut();
        if let Some(methods) = self.allow {
            headers.insert(header::ALLOW, HeaderValue::from_static(methods));
        }
        if self.status == StatusCode::UNSUPPORTED_MEDIA_TYPE {
            headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        }
        if self.status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Some(after) = self.code.and_then(Code::retry_after) {
            // Whole seconds, and none is no time at all.
            let seconds = after.as_millis().div_ceil(1000) as u32;
            headers.insert(header::RETRY_AFTER, seconds.into());
        }
        response
    }
}

impl From<Refused> for Problem {
    fn from(why: Refused) -> Self {
        let (code, detail) = (Some(why.code), why.sentence);
        Self { status: status(why.code), code, detail, allow: None, remedy: remedy(why.code) }
    }
}

/// What to do over HTTP, where the remedy of a code is about frames of the native protocol.
fn remedy(code: Code) -> Option<&'static str> {
    match code {
        Code::Malformed => Some("send a body that is as long as its headers or chunks say"),
        Code::TooLarge => Some("send smaller messages, or fewer in a request"),
        Code::Stale => Some("go on with the next message: if this one is not done, it comes again"),
        Code::TooSlow => Some("send the body without a pause, or raise --frame-timeout"),
        _ => None,
    }
}

/// The status of HTTP that comes nearest to a code.
fn status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Malformed
        | Code::InvalidName
        | Code::InvalidOption
        | Code::OtherShard
        | Code::UnsupportedVersion
        | Code::NotGreeted
        | Code::UnknownKind => StatusCode::BAD_REQUEST,
        Code::Unauthorized => StatusCode::UNAUTHORIZED,
        Code::Forbidden => StatusCode::FORBIDDEN,
        Code::NoSuchQueue
        | Code::NoSuchGroup
        | Code::NoSuchLease
        | Code::NoSuchBlob
        | Code::NoSuchInstance
        | Code::NoSuchJob
        | Code::NoSuchSchedule => StatusCode::NOT_FOUND,
        Code::TooSlow => StatusCode::REQUEST_TIMEOUT,
        Code::Conflict | Code::Stale | Code::OutOfWindow => StatusCode::CONFLICT,
        Code::FrameTooLarge | Code::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        Code::QueueFull | Code::QuotaExceeded | Code::TooManyWaits => StatusCode::TOO_MANY_REQUESTS,
        Code::Unsupported => StatusCode::NOT_IMPLEMENTED,
        Code::Draining
        | Code::ResourceExhausted
        | Code::Paused
        | Code::Overloaded
        | Code::TooManyConnections => StatusCode::SERVICE_UNAVAILABLE,
    }
}
