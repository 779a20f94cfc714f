//! One connection of HTTP/1.1, from the load's side: a request, its answer, the next.

use super::{Speech, refused};
use ringway_measure::runner::figure::Failure;
use std::time::{Duration, Instant};

pub(super) struct Http1 {
    request: Vec<u8>,
    asked: Option<Instant>,
}

impl Http1 {
    pub(super) fn new(method: &str, path: &str, body: &[u8]) -> Self {
        let length = body.len();
        let head =
            format!("{method} {path} HTTP/1.1\r\nhost: a\r\ncontent-length: {length}\r\n\r\n");
        Self::of([head.as_bytes(), body].concat())
    }

    pub(super) fn of(request: Vec<u8>) -> Self {
        Self { request, asked: None }
    }
}

impl Speech for Http1 {
    fn ask(&mut self, out: &mut Vec<u8>, now: Instant) {
        if self.asked.is_none() {
            out.extend(&self.request);
            self.asked = Some(now);
        }
    }

    fn hear(
        &mut self,
        bytes: &[u8],
        _: &mut Vec<u8>,
        now: Instant,
        on_answer: &mut dyn FnMut(Duration),
    ) -> Result<usize, Failure> {
        // The body is one line.
        if !bytes.ends_with(b"\n") || bytes.ends_with(b"\r\n") {
            return Ok(0);
        }
        if !bytes.starts_with(b"HTTP/1.1 200") {
            return Err(refused(bytes));
        }
        on_answer(now - self.asked.take().ok_or_else(|| refused(bytes))?);
        Ok(bytes.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_counts_once_it_is_whole_and_good() {
        let (mut speech, mut out, now) =
            (Http1::new("POST", "/", b"hi"), Vec::new(), Instant::now());
        speech.ask(&mut out, now);
        speech.ask(&mut out, now);
        assert_eq!(out, b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\nhi");
        let mut answers = 0;
        let mut hear = |bytes: &[u8]| {
            speech.hear(bytes, &mut Vec::new(), now, &mut |_| answers += 1).map_err(|_| ())
        };
        assert_eq!(hear(b"HTTP/1.1 200 OK\r\n\r\n{"), Ok(0));
        assert_eq!(hear(b"HTTP/1.1 404 No\r\n\r\n{}\n"), Err(()));
        assert_eq!(hear(b"HTTP/1.1 200 OK\r\n\r\n{}\n"), Ok(22));
        assert_eq!(hear(b"HTTP/1.1 200 OK\r\n\r\n{}\n"), Err(()), "no request is in flight");
        assert_eq!(answers, 1);
    }
}
