//! Sentences for requests of HTTP/1 that hyper cannot read. It answers them itself, without a body,
//! and has no hook for that. So its response is replaced before the shard sends it.

use super::problem::Problem;
use crate::connection::{HEADER_BYTES_MAX, HEADERS_MAX};
use ::http::StatusCode;

/// Replaces hyper's response to an error, if the written bytes end with one.
pub fn explain(error: &hyper::Error, written: &mut Vec<u8>) {
    if !error.is_parse() || error.is_parse_version_h2() {
        return;
    }
    let Some((start, status)) = last_empty_refusal(written) else { return };
    let problem = if error.is_parse_too_large() {
        let sentence = format!(
            "the request has more than {HEADERS_MAX} headers, or its path and headers have more \
             than {} KiB",
            HEADER_BYTES_MAX >> 10
        );
        Problem::new(status, sentence).remedy("send fewer or shorter ones; cookies count too")
    } else {
        let fault = error.to_string();
        let fault = fault.trim_end_matches(" parsed");
        Problem::new(status, format!("the request cannot be read as HTTP/1.1: {fault}"))
            .remedy("percent-encode spaces in the path, and check the headers")
    };
    written.truncate(start);
    written.extend(problem.last_response());
}

/// Returns where the last response begins and its status, if it is a refusal without a body.
fn last_empty_refusal(written: &[u8]) -> Option<(usize, StatusCode)> {
    const START: &[u8] = b"HTTP/1.";
    let start = written.windows(START.len()).rposition(|bytes| bytes == START)?;
    let head = std::str::from_utf8(&written[start..]).ok()?.strip_suffix("\r\n\r\n")?;
    let status: StatusCode = head.split(' ').nth(1)?.parse().ok()?;
    let is_empty = head.lines().any(|line| line == "content-length: 0");
    (status.is_client_error() && is_empty).then_some((start, status))
}
