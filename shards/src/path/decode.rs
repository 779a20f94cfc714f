//! Finds the frames in the bytes that a connection receives. The bytes can arrive in pieces of any
//! size.

use ringway_protocol::limits::{FRAME_BYTES_MAX, GREETING_BYTES_MAX};
use ringway_protocol::{Frame, HEADER_BYTES, Header, Kind, Rejection, Split, copy, frame};

use super::dispatch::NOT_A_GREETING;
use crate::limits::LARGE_BUFFER_BYTES;

/// Number of unused buffers that a shard keeps for inboxes.
pub const SPARE_INBOXES_MAX: usize = 64;

/// How to continue after a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flow {
    /// Continue with the next frame.
    Next,
    /// Continue with the next frame. The peer has greeted, so frames may have their full length
    /// now.
    Welcomed,
    /// Stop for now. This frame was not consumed and must be served again later.
    Stall,
    /// Stop. The connection serves no more frames.
    Close,
}

/// The received bytes of a connection that are not consumed yet: an incomplete frame, or frames
/// that have to wait.
#[derive(Debug)]
pub struct Inbox {
    pub(crate) bytes: Vec<u8>,
    /// Bytes of the longest allowed body. The limit is low until the peer has greeted.
    pub(crate) body_bytes_max: usize,
}

impl Default for Inbox {
    fn default() -> Self {
        Self { bytes: Vec::new(), body_bytes_max: GREETING_BYTES_MAX }
    }
}

impl Inbox {
    /// Returns the number of bytes that are kept.
    #[inline]
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns true if no bytes are kept, which means that the last frame was complete.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Appends bytes, to be served later. An inbox without memory takes some from `spare`.
    pub fn hold(&mut self, bytes: &[u8], spare: &mut Vec<Vec<u8>>) {
        if self.bytes.capacity() == 0 {
            self.bytes = spare.pop().unwrap_or_default();
        }
        copy::append(&mut self.bytes, bytes);
    }

    /// Serves all complete frames, first those that were kept and then those in `bytes`. Keeps the
    /// rest.
    pub fn feed(
        &mut self,
        bytes: &[u8],
        spare: &mut Vec<Vec<u8>>,
        server: &mut impl Serve,
    ) -> Result<Flow, Rejection> {
        let bytes = self.complete(bytes)?;
        match self.serve_kept(spare, server)? {
            Flow::Next => {}
            flow => {
                self.hold(bytes, spare);
                return Ok(flow);
            }
        }
        if bytes.is_empty() {
            return Ok(Flow::Next);
        }
        debug_assert!(self.bytes.is_empty(), "a kept frame was completed before new ones");
        let (consumed, flow) = serve_all(bytes, &mut self.body_bytes_max, server)?;
        if consumed < bytes.len() {
            self.hold(&bytes[consumed..], spare);
        }
        Ok(flow)
    }

    /// Appends new bytes to the incomplete frame in the inbox until it is complete. Returns the
    /// remaining bytes, which the caller serves without copying them.
    fn complete<'a>(&mut self, mut bytes: &'a [u8]) -> Result<&'a [u8], Rejection> {
        while !self.bytes.is_empty()
            && !bytes.is_empty()
            && let Split::NeedMore(total) = split(&self.bytes, self.body_bytes_max)?
        {
            let (lacking, rest) = bytes.split_at(bytes.len().min(total - self.bytes.len()));
            copy::append(&mut self.bytes, lacking);
            bytes = rest;
        }
        Ok(bytes)
    }

    /// Serves the frames that were kept while the connection was stalled.
    pub fn serve_kept(
        &mut self,
        spare: &mut Vec<Vec<u8>>,
        server: &mut impl Serve,
    ) -> Result<Flow, Rejection> {
        if self.bytes.is_empty() {
            return Ok(Flow::Next);
        }
        let (consumed, flow) = serve_all(&self.bytes, &mut self.body_bytes_max, server)?;
        if consumed == self.bytes.len() {
            self.forget(spare);
        } else if consumed > 0 {
            self.bytes.drain(..consumed);
        }
        Ok(flow)
    }

    /// Drops all bytes and returns their memory to `spare`.
    pub fn forget(&mut self, spare: &mut Vec<Vec<u8>>) {
        let mut bytes = std::mem::take(&mut self.bytes);
        bytes.clear();
        if (1..=FRAME_BYTES_MAX + HEADER_BYTES + LARGE_BUFFER_BYTES).contains(&bytes.capacity())
            && spare.len() < SPARE_INBOXES_MAX
        {
            spare.push(bytes);
        }
    }
}

/// Serves the complete frames at the front of `bytes`. Returns how many bytes were consumed.
#[inline]
fn serve_all(
    bytes: &[u8],
    body_bytes_max: &mut usize,
    server: &mut impl Serve,
) -> Result<(usize, Flow), Rejection> {
    let mut consumed = 0;
    while consumed < bytes.len() {
        if let together @ 1.. = server.serve_together(&bytes[consumed..]) {
            consumed += together;
            continue;
        }
        let Split::Frame(frame) = split(&bytes[consumed..], *body_bytes_max)? else {
            break;
        };
        match server.serve(frame) {
            Flow::Next => {}
            Flow::Welcomed => *body_bytes_max = FRAME_BYTES_MAX,
            flow => return Ok((consumed, flow)),
        }
        consumed += HEADER_BYTES + frame.body.len();
    }
    Ok((consumed, Flow::Next))
}

/// Serves the frames of a connection.
pub trait Serve {
    /// Serves a complete frame.
    fn serve(&mut self, frame: Frame<'_>) -> Flow;

    /// Serves several frames at the front of `bytes` at once, if that is possible. Returns the
    /// number of bytes consumed, or 0.
    fn serve_together(&mut self, _: &[u8]) -> usize {
        0
    }
}

impl<F: FnMut(Frame<'_>) -> Flow> Serve for F {
    #[inline]
    fn serve(&mut self, frame: Frame<'_>) -> Flow {
        self(frame)
    }
}

/// Finds the frame at the front of `bytes`. If a peer that has not greeted sends an invalid header,
/// the error says that a greeting was expected. An error about the length would not help a client
/// that speaks another protocol.
#[inline]
fn split(bytes: &[u8], body_bytes_max: usize) -> Result<Split<'_>, Rejection> {
    frame::split(bytes, body_bytes_max).map_err(|why| {
        let begins_to_greet = |header: Header| {
            header.kind == Kind::Greet as u8 && header.length as usize <= FRAME_BYTES_MAX
        };
        let is_greeted = body_bytes_max > GREETING_BYTES_MAX;
        let header = bytes.first_chunk().map(Header::decode);
        if is_greeted || header.is_some_and(begins_to_greet) { why } else { NOT_A_GREETING }
    })
}

#[cfg(test)]
mod tests {
    use ringway_protocol::Request;
    use ringway_protocol::greeting::Greet;

    use super::*;

    fn stream() -> Vec<u8> {
        let mut bytes = Vec::new();
        Request::Greet(Greet::new(b"token")).encode(0, 1, &mut bytes);
        Request::Echo(&[7; 5000]).encode(0, 2, &mut bytes);
        Request::Ping.encode(3, 3, &mut bytes);
        Request::Echo(b"").encode(0, 4, &mut bytes);
        bytes
    }

    fn seen(frame: Frame<'_>, into: &mut Vec<(u32, usize)>) -> Flow {
        into.push((frame.header.request, frame.body.len()));
        if frame.header.kind == 1 { Flow::Welcomed } else { Flow::Next }
    }

    const WHOLE: [(u32, usize); 4] = [(1, 17), (2, 5000), (3, 0), (4, 0)];

    #[test]
    fn every_split_point_gives_the_same_frames() {
        let stream = stream();
        for split in 0..=stream.len() {
            let (mut inbox, mut frames, mut spare) = (Inbox::default(), Vec::new(), Vec::new());
            for piece in [&stream[..split], &stream[split..]] {
                let flow =
                    inbox.feed(piece, &mut spare, &mut |frame: Frame<'_>| seen(frame, &mut frames));
                assert_eq!(flow, Ok(Flow::Next));
            }
            assert_eq!(frames, WHOLE, "split at {split}");
            assert!(inbox.is_empty());
        }
    }

    #[test]
    fn single_bytes_give_the_same_frames() {
        let (mut inbox, mut frames, mut spare) = (Inbox::default(), Vec::new(), Vec::new());
        for byte in stream() {
            let flow =
                inbox.feed(&[byte], &mut spare, &mut |frame: Frame<'_>| seen(frame, &mut frames));
            assert_eq!(flow, Ok(Flow::Next));
        }
        assert_eq!(frames, WHOLE);
    }

    #[test]
    fn a_stalled_frame_comes_again_and_keeps_its_place() {
        let (mut inbox, mut frames, mut spare) = (Inbox::default(), Vec::new(), Vec::new());
        let mut stalls = 3;
        let mut serve = |frame: Frame<'_>| {
            if frame.header.request == 2 && stalls > 0 {
                stalls -= 1;
                return Flow::Stall;
            }
            seen(frame, &mut frames)
        };
        let stream = stream();
        assert_eq!(inbox.feed(&stream[..3000], &mut spare, &mut serve), Ok(Flow::Next));
        assert_eq!(inbox.feed(&stream[3000..], &mut spare, &mut serve), Ok(Flow::Stall));
        assert_eq!(inbox.serve_kept(&mut spare, &mut serve), Ok(Flow::Stall));
        assert_eq!(inbox.serve_kept(&mut spare, &mut serve), Ok(Flow::Stall));
        assert_eq!(inbox.serve_kept(&mut spare, &mut serve), Ok(Flow::Next));
        assert_eq!(frames, WHOLE);
    }

    #[test]
    fn before_the_welcome_only_short_frames_pass() {
        let (mut inbox, mut spare) = (Inbox::default(), Vec::new());
        let mut bytes = Vec::new();
        Request::Echo(&[0; GREETING_BYTES_MAX + 1]).encode(0, 1, &mut bytes);
        let refused =
            inbox.feed(&bytes[..HEADER_BYTES], &mut spare, &mut |_: Frame<'_>| Flow::Next);
        assert!(refused.is_err(), "refused on the header alone");
    }
}
