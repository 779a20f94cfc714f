//! Completely received frames, either in the receive buffer or in memory of their own, and how they
//! are stored until a caller reads them.

use ringway_protocol::Reply;
use ringway_protocol::copy;
use ringway_protocol::frame::{Frame, HEADER_BYTES, Header};

use crate::error::Loss;

/// A received frame that no caller has read yet.
#[derive(Debug)]
pub(crate) enum Arrived<'a> {
    /// In the receive buffer, which is reused soon.
    Here(Frame<'a>),
    /// In memory of its own, header and body, which can be swapped for other memory.
    Apart(&'a mut Vec<u8>),
}

impl<'a> Arrived<'a> {
    /// The frame, for reading.
    #[inline]
    pub fn frame(&self) -> Frame<'_> {
        match self {
            Self::Here(frame) => *frame,
            Self::Apart(bytes) => whole(bytes),
        }
    }

    /// The frame, for as long as its memory is borrowed.
    #[inline]
    pub fn into_frame(self) -> Frame<'a> {
        match self {
            Self::Here(frame) => frame,
            Self::Apart(bytes) => whole(bytes),
        }
    }

    /// Stores the frame in wire format. Replaces the content of `to`.
    pub fn keep(self, to: &mut Vec<u8>) {
        match self {
            Self::Here(frame) => {
                to.clear();
                to.reserve(frame.body.len() + HEADER_BYTES);
                to.extend_from_slice(&frame.header.encode());
                copy::append(to, frame.body);
            }
            Self::Apart(bytes) => std::mem::swap(bytes, to),
        }
    }
}

impl<'a> From<Frame<'a>> for Arrived<'a> {
    fn from(frame: Frame<'a>) -> Self {
        Self::Here(frame)
    }
}

/// The frame in bytes that [`Arrived::keep`] stored.
pub(crate) fn frame_of(bytes: &[u8]) -> Option<Frame<'_>> {
    let (head, body) = bytes.split_first_chunk()?;
    Some(Frame { header: Header::decode(head), body })
}

fn whole(bytes: &[u8]) -> Frame<'_> {
    frame_of(bytes).expect("its length was read from its header")
}

/// The reason for which the server ends the connection.
#[cold]
pub(crate) fn goodbye(frame: Frame<'_>) -> Loss {
    match Reply::decode(frame) {
        Ok(Reply::Refused { code, sentence }) => Loss::Goodbye(code, sentence.to_owned()),
        Ok(_) => Loss::Protocol("a goodbye without a reason"),
        Err(rejection) => Loss::of(rejection),
    }
}
