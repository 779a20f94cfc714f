//! One connection of HTTP/2, from the load's side.
//!
//! ```text
//! a request, encoded once: HEADERS | DATA | ... | DATA, the last one ends the stream
//! ```
//! Only the number of the stream differs from one to the next. The headers are named by their
//! places in the table that the first request fills, as every client does. Of an answer are read
//! the lengths of its frames and the beginning of its body: a refusal of gRPC has none.

use super::{Speech, refused};
use crate::http2::*;
use ringway_measure::runner::figure::Failure;
use std::collections::VecDeque;

/// Longest body of a frame that every peer takes.
const FRAME_BYTES_MAX: usize = 16 << 10;
/// Bytes that a connection may send before it hears of more.
const FIRST_WINDOW: i64 = 65_535;

#[derive(Clone, Default)]
pub(super) struct Http2 {
    /// Frames of a request, those of the first one before the others: the headers differ.
    first: Vec<Vec<u8>>,
    others: Vec<Vec<u8>>,
    pipeline: usize,
    greeted: bool,
    /// The number of the next stream, and the next of its frames.
    stream: u32,
    frame: usize,
    window: i64,
    /// Streams from the oldest that is not answered on: whether a body has come.
    asked: VecDeque<Option<bool>>,
    /// The number of that one.
    oldest: u32,
    under_way: usize,
    /// How a good body begins.
    good: &'static [u8],
}

impl Http2 {
    pub(super) fn new(
        headers: &[(&str, &str)],
        body: &[u8],
        pipeline: usize,
        good: &'static [u8],
    ) -> Self {
        let (first, others) = blocks(headers);
        let request = |block: Vec<u8>| {
            let mut frames = vec![frame(HEADERS, END_HEADERS, 0, &block)];
            let pieces = body.chunks(FRAME_BYTES_MAX);
            frames.extend(pieces.map(|piece| frame(DATA, 0, 0, piece)));
            frames.last_mut().expect("there is one")[4] |= END_STREAM;
            frames
        };
        let (first, others, window) = (request(first), request(others), FIRST_WINDOW);
        Self { first, others, pipeline, stream: 1, window, oldest: 1, good, ..Self::default() }
    }
}

impl Speech for Http2 {
    fn ask(&mut self, out: &mut Vec<u8>) {
        if !self.greeted {
            self.greeted = true;
            out.extend(PREFACE);
            out.extend(frame(SETTINGS, 0, 0, &[]));
            // Room for more answers than a run can have.
            out.extend(frame(WINDOW_UPDATE, 0, 0, &0x7fff_0000_u32.to_be_bytes()));
        }
        loop {
            if self.frame == 0 {
                if self.under_way == self.pipeline {
                    return;
                }
                self.under_way += 1;
                self.asked.push_back(Some(false));
            }
            let frames = if self.stream == 1 { &self.first } else { &self.others };
            let next = &frames[self.frame];
            if next[3] == DATA {
                let length = (next.len() - HEADER_BYTES) as i64;
                if self.window < length {
                    return;
                }
                self.window -= length;
            }
            out.extend(&next[..5]);
            out.extend(self.stream.to_be_bytes());
            out.extend(&next[HEADER_BYTES..]);
            self.frame += 1;
            if self.frame == frames.len() {
                (self.frame, self.stream) = (0, self.stream + 2);
            }
        }
    }

    fn hear(&mut self, bytes: &[u8], out: &mut Vec<u8>, done: &mut u64) -> Result<usize, Failure> {
        let mut rest = bytes;
        while let Some((header, after)) = rest.split_first_chunk::<HEADER_BYTES>() {
            let length = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
            let Some((body, after)) = after.split_at_checked(length) else { break };
            let (kind, flags) = (header[3], header[4]);
            let stream = u32::from_be_bytes([header[5], header[6], header[7], header[8]]);
            match kind {
                SETTINGS if flags & ACK == 0 => out.extend(frame(SETTINGS, ACK, 0, &[])),
                PING if flags & ACK == 0 => out.extend(frame(PING, ACK, 0, body)),
                WINDOW_UPDATE if stream == 0 => {
                    let more = body.first_chunk().ok_or_else(|| refused(body))?;
                    self.window += i64::from(u32::from_be_bytes(*more));
                }
                RST_STREAM | GOAWAY => return Err(refused(body)),
                DATA | HEADERS => {
                    let place = stream.wrapping_sub(self.oldest) / 2;
                    let asked = self.asked.get_mut(place as usize);
                    let Some(Some(has_body)) = asked else { return Err(refused(body)) };
                    if kind == DATA && !*has_body && !body.is_empty() {
                        if !body.starts_with(self.good) {
                            return Err(refused(body));
                        }
                        *has_body = true;
                    }
                    if flags & END_STREAM != 0 {
                        if !*has_body {
                            return Err(refused(body));
                        }
                        *done += 1;
                        self.asked[place as usize] = None;
                        self.under_way -= 1;
                        while let Some(None) = self.asked.front() {
                            self.asked.pop_front();
                            self.oldest += 2;
                        }
                    }
                }
                _ => {}
            }
            rest = after;
        }
        Ok(bytes.len() - rest.len())
    }
}

/// The headers twice: as the first request of a connection has them, which puts them into the
/// table, and as the others name them there.
fn blocks(headers: &[(&str, &str)]) -> (Vec<u8>, Vec<u8>) {
    /// The first place after the fixed table, of what was put there last.
    const LAST: u8 = 62;
    // Places of the fixed table: `:method: POST`, `:scheme: http`.
    let fixed = [0x80 | 3, 0x80 | 6];
    let (mut first, mut others) = (fixed.to_vec(), fixed.to_vec());
    for (at, (name, value)) in headers.iter().enumerate() {
        first.push(0x40);
        for text in [name, value] {
            assert!(text.len() < 127, "a length of one byte");
            first.push(text.len() as u8);
            first.extend(text.as_bytes());
        }
        others.push(0x80 | (LAST + (headers.len() - 1 - at) as u8));
    }
    (first, others)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a connection says to so many bytes from the server, and how many answers it counts.
    fn heard(speech: &mut Http2, bytes: &[u8]) -> Result<(Vec<u8>, u64), String> {
        let (mut out, mut answers) = (Vec::new(), 0);
        let heard = speech.hear(bytes, &mut out, &mut answers);
        assert!(heard.map_err(|failure| failure.to_string())? == bytes.len(), "all of it");
        speech.ask(&mut out);
        Ok((out, answers))
    }

    fn asked(pipeline: usize, body: &[u8]) -> (Http2, Vec<u8>) {
        let mut speech = Http2::new(&[(":path", "/"), ("te", "trailers")], body, pipeline, b"{");
        let mut out = Vec::new();
        speech.ask(&mut out);
        let greeting = 24 + HEADER_BYTES + HEADER_BYTES + 4;
        (speech, out.split_off(greeting))
    }

    #[test]
    fn headers_are_told_once_and_then_named() {
        let (_, out) = asked(2, b"hi");
        let told = b"\x83\x86\x40\x05:path\x01/\x40\x02te\x08trailers";
        let first = [frame(HEADERS, END_HEADERS, 1, told), frame(DATA, END_STREAM, 1, b"hi")];
        let second = [
            frame(HEADERS, END_HEADERS, 3, b"\x83\x86\xbf\xbe"),
            frame(DATA, END_STREAM, 3, b"hi"),
        ];
        assert_eq!(out, [first, second].concat().concat());
    }

    #[test]
    fn answers_come_in_any_order_and_the_next_requests_follow() {
        let (mut speech, _) = asked(2, b"hi");
        let answer =
            |stream| [frame(HEADERS, 4, stream, b"x"), frame(DATA, END_STREAM, stream, b"{}")];
        let (out, answers) = heard(&mut speech, &answer(3).concat()).expect("it is good");
        assert_eq!((answers, out[8]), (1, 5), "the third request follows");
        let both = [answer(1), answer(5)].concat().concat();
        let (out, answers) = heard(&mut speech, &both).expect("they are good");
        assert_eq!((answers, out[8], speech.oldest), (2, 7, 7));
        assert!(heard(&mut speech, &answer(1).concat()).is_err(), "it was answered");
    }

    #[test]
    fn a_refusal_is_no_answer() {
        let trailers = frame(HEADERS, END_STREAM | END_HEADERS, 1, b"grpc-status: 8");
        for wrong in [trailers, frame(DATA, END_STREAM, 1, b"no"), frame(GOAWAY, 0, 0, b"enough")] {
            assert!(heard(&mut asked(1, b"hi").0, &wrong).is_err());
        }
    }

    #[test]
    fn long_bodies_wait_for_their_window() {
        let (mut speech, out) = asked(1, &[7; 100_000]);
        let three = 3 * (FRAME_BYTES_MAX + HEADER_BYTES);
        assert!((three..three + 100).contains(&out.len()), "{}", out.len());
        let more = frame(WINDOW_UPDATE, 0, 0, &100_000_u32.to_be_bytes());
        let (rest, _) = heard(&mut speech, &more).expect("it goes on");
        assert_eq!(rest.len(), 100_000 - 3 * FRAME_BYTES_MAX + 4 * HEADER_BYTES);
    }
}
