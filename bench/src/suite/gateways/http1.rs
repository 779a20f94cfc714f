//! One connection of HTTP/1.1, from the load's side: a request, its answer, the next.

use super::{Speech, refused};
use ringway_measure::runner::figure::Failure;

/// Returns a request. Each of the further `headers` ends with a line break.
pub(super) fn post(path: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    let head = format!("POST {path} HTTP/1.1\r\nhost: a\r\n{headers}");
    [format!("{head}content-length: {}\r\n\r\n", body.len()).as_bytes(), body].concat()
}

#[derive(Clone)]
pub(super) struct Http1 {
    request: Vec<u8>,
    is_in_flight: bool,
}

impl Http1 {
    pub(super) fn of(request: Vec<u8>) -> Self {
        Self { request, is_in_flight: false }
    }
}

impl Speech for Http1 {
    fn ask(&mut self, out: &mut Vec<u8>) {
        if !self.is_in_flight {
            out.extend(&self.request);
            self.is_in_flight = true;
        }
    }

    fn hear(&mut self, bytes: &[u8], _: &mut Vec<u8>, done: &mut u64) -> Result<usize, Failure> {
        // The body is one line.
        if !bytes.ends_with(b"\n") || bytes.ends_with(b"\r\n") {
            return Ok(0);
        }
        if !bytes.starts_with(b"HTTP/1.1 200") || !std::mem::take(&mut self.is_in_flight) {
            return Err(refused(bytes));
        }
        *done += 1;
        Ok(bytes.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_counts_once_it_is_whole_and_good() {
        let (mut speech, mut out) = (Http1::of(post("/", "", b"hi")), Vec::new());
        speech.ask(&mut out);
        speech.ask(&mut out);
        assert_eq!(out, b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\nhi");
        let mut answers = 0;
        let mut hear = |bytes: &[u8]| speech.hear(bytes, &mut out, &mut answers).map_err(|_| ());
        assert_eq!(hear(b"HTTP/1.1 200 OK\r\n\r\n{"), Ok(0));
        assert_eq!(hear(b"HTTP/1.1 404 No\r\n\r\n{}\n"), Err(()));
        assert_eq!(hear(b"HTTP/1.1 200 OK\r\n\r\n{}\n"), Ok(22));
        assert_eq!(hear(b"HTTP/1.1 200 OK\r\n\r\n{}\n"), Err(()), "no request is in flight");
        assert_eq!(answers, 1);
    }
}
