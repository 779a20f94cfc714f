//! Handles frames that arrive in parts. Long chunks of blobs are stored part by part. If the parts
//! were kept until the frame is complete, each byte would be copied twice.

use super::{Flow, Inbox};
use crate::path::dispatch::NOT_A_GREETING;
use ringway_protocol::limits::{FRAME_BYTES_MAX, GREETING_BYTES_MAX};
use ringway_protocol::request::{Announced, Upload};
use ringway_protocol::{BlobId, Frame, Header, Kind, Rejection, Split, copy, frame};

/// Serves the frames of a connection.
pub trait Serve {
    /// Serves a complete frame.
    fn serve(&mut self, frame: Frame<'_>) -> Flow;

    /// Serves several frames at the front of `bytes` at once, if they allow that. Returns their
    /// bytes, or 0.
    fn serve_together(&mut self, _: &[u8]) -> usize {
        0
    }

    /// Stores a part of a chunk whose frame is not complete yet, and returns its blob. Returns
    /// `None` if the chunk must be served as a complete frame.
    fn store_part(&mut self, _: &Upload<'_>) -> Option<BlobId> {
        None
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
pub(super) fn split(bytes: &[u8], body_bytes_max: usize) -> Result<Split<'_>, Rejection> {
    frame::split(bytes, body_bytes_max).map_err(|why| {
        let begins_to_greet = |header: Header| {
            header.kind == Kind::Greet as u8 && header.length as usize <= FRAME_BYTES_MAX
        };
        let is_greeted = body_bytes_max > GREETING_BYTES_MAX;
        let header = bytes.first_chunk().map(Header::decode);
        if is_greeted || header.is_some_and(begins_to_greet) { why } else { NOT_A_GREETING }
    })
}

impl Inbox {
    /// Appends new bytes to the incomplete frame in the inbox until it is complete. Returns the
    /// remaining bytes, which the caller serves without copying them. Parts of a long chunk are
    /// stored at once instead of being kept.
    pub(super) fn complete<'a>(
        &mut self,
        mut bytes: &'a [u8],
        server: &mut impl Serve,
    ) -> Result<&'a [u8], Rejection> {
        while !self.bytes.is_empty() && !bytes.is_empty() {
            let Split::NeedMore(total) = split(&self.bytes, self.body_bytes_max)? else {
                break;
            };
            let held = self.bytes.len();
            let wanted = if held < Announced::BYTES { total.min(Announced::BYTES) } else { total };
            let (lacking, rest) = bytes.split_at(bytes.len().min(wanted - held));
            if held != Announced::BYTES || !self.store_part(lacking, server) {
                copy::append(&mut self.bytes, lacking);
            }
            bytes = rest;
        }
        Ok(bytes)
    }

    /// Stores a part of a chunk, if the inbox contains the start of an upload's frame. Then changes
    /// this start, so that it describes an upload of the rest of the chunk. Returns false if
    /// nothing was stored.
    fn store_part(&mut self, part: &[u8], server: &mut impl Serve) -> bool {
        let start = self.bytes.first_chunk().expect("the caller has counted");
        let Some(announced) = Announced::read(start) else { return false };
        let upload = Upload { bytes: part, ..announced.upload };
        let Some(blob) = server.store_part(&upload) else { return false };
        self.bytes.copy_from_slice(&announced.after(part.len(), blob));
        true
    }
}
