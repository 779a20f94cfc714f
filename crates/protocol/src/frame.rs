//! Cutting frames out of a byte stream.
//!
//! ```text
//!  0        4     5      6       8        12        16
//!  | length | kind| flags| code  | stream | request | body ...
//!  | u32    | u8  | u8   | u16   | u32    | u32     | length bytes
//! ```

use crate::code::{Code, Rejection};

pub use crate::kind::Kind;

/// Every frame starts with this many bytes.
pub const HEADER_BYTES: usize = 16;
/// Set in the kind of a reply.
pub const REPLY: u8 = 0x80;

/// The first 16 bytes of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    /// Bytes of the body that follows.
    pub length: u32,
    /// The number of a [`Kind`], with [`REPLY`] set in replies.
    pub kind: u8,
    /// 0: no flag has a meaning in this version.
    pub flags: u8,
    /// 0 in requests; the number of a [`Code`] in replies.
    pub code: u16,
    /// The logical connection within the socket; replies carry the request's.
    pub stream: u32,
    /// Chosen by the client; replies carry the request's.
    pub request: u32,
}

/// The numbers by which a reply names its request: see [`Header`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Tag {
    /// The logical connection within the socket.
    pub stream: u32,
    /// The number that the client has chosen.
    pub request: u32,
}

impl Tag {
    /// The tag of a request in a stream.
    #[inline]
    pub const fn new(stream: u32, request: u32) -> Self {
        Self { stream, request }
    }
}

impl Header {
    /// The numbers that a reply to this frame repeats.
    #[inline]
    pub fn tag(&self) -> Tag {
        Tag::new(self.stream, self.request)
    }

    /// The header of a request.
    #[inline]
    pub fn request(kind: Kind, stream: u32, request: u32) -> Self {
        Self { length: 0, kind: kind as u8, flags: 0, code: 0, stream, request }
    }

    /// The header of a reply.
    #[inline]
    pub fn reply(kind: Kind, code: Code, stream: u32, request: u32) -> Self {
        Self { length: 0, kind: kind as u8 | REPLY, flags: 0, code: code as u16, stream, request }
    }

    /// Reads 16 bytes; any bytes are a header, whether they make sense is checked later.
    #[inline]
    pub fn decode(bytes: &[u8; HEADER_BYTES]) -> Self {
        // One load of 16 bytes; the shifts pick the fields.
        let word = u128::from_le_bytes(*bytes);
        Self {
            length: word as u32,
            kind: (word >> 32) as u8,
            flags: (word >> 40) as u8,
            code: (word >> 48) as u16,
            stream: (word >> 64) as u32,
            request: (word >> 96) as u32,
        }
    }

    /// The 16 bytes of this header.
    #[inline]
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let word = u128::from(self.length)
            | u128::from(self.kind) << 32
            | u128::from(self.flags) << 40
            | u128::from(self.code) << 48
            | u128::from(self.stream) << 64
            | u128::from(self.request) << 96;
        word.to_le_bytes()
    }
}

/// A header and its body.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Frame<'a> {
    /// The first 16 bytes.
    pub header: Header,
    /// What follows them; `body.len() == header.length`.
    pub body: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Returns the body if this is the reply to a successful request of this kind.
    #[inline(always)]
    pub(crate) fn body_of_reply(self, kind: Kind) -> Option<&'a [u8]> {
        (self.header.kind == kind as u8 | REPLY && self.header.code == 0).then_some(self.body)
    }
}

/// What [`split`] found at the front of some bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Split<'a> {
    /// A whole frame; it ends at `HEADER_BYTES + body.len()`.
    Frame(Frame<'a>),
    /// The frame is complete when there are this many bytes in total.
    NeedMore(usize),
}

/// Looks for one frame at the front of `bytes`; a body over `body_bytes_max` is refused from its
/// header.
///
/// A rejection ends the connection: where the next frame starts is not known after it.
#[inline]
pub fn split(bytes: &[u8], body_bytes_max: usize) -> Result<Split<'_>, Rejection> {
    let Some((head, rest)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
        return Ok(Split::NeedMore(HEADER_BYTES));
    };
    let header = Header::decode(head);
    let length = header.length as usize;
    if length > body_bytes_max {
        return Err(Rejection::new(Code::FrameTooLarge, "the frame is longer than allowed"));
    }
    if header.flags != 0 {
        return Err(Rejection::malformed("a flag is set that has no meaning in this version"));
    }
    match rest.get(..length) {
        Some(body) => Ok(Split::Frame(Frame { header, body })),
        None => Ok(Split::NeedMore(HEADER_BYTES + length)),
    }
}

/// Appends a frame: reserves the header, lets `body` append, then fills the length in.
#[inline]
pub fn write(out: &mut Vec<u8>, mut header: Header, body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    body(out);
    header.length =
        u32::try_from(out.len() - start - HEADER_BYTES).expect("a frame is below 4 GiB");
    out[start..start + HEADER_BYTES].copy_from_slice(&header.encode());
}
