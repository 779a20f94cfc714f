//! The entries of a batch: requests or replies, each with its sender.
//!
//! An entry consists of 24 bytes and a frame:
//! ```text
//!  0      8       16         20      21         24
//!  | peer | queue | released | waits | identity | header, body
//!  | u64  | u64   | u32      | u8    | 24 bits  | the reply's or the request's own bytes
//! ```
//! [`Entry`] explains the fields. The first bit of `waits` is [`Entry::waits`], and the second one
//! is [`Entry::pushed`].

use super::Promise;
use crate::path::origin::Identity;
use crate::path::perform::Performed;
use ringway_protocol::{Frame, HEADER_BYTES, Header, Kind, LeaseId, QueueId, reply};

/// Bytes of an entry before its frame.
pub const ENTRY_BYTES: usize = 24;

/// One entry of a batch.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    /// The connection or the operation on the shard that has sent the request.
    pub peer: u64,
    /// The user and the interface of a request.
    pub identity: Identity,
    /// In a reply that delivers a lease, the queue to which the messages return if the peer is
    /// gone. Otherwise 0.
    pub queue: u64,
    /// In a request, the bytes that were promised to the peer for the reply. In a reply, the
    /// promised bytes that become free: all of them, unless a subscription keeps some for its
    /// credit.
    pub released: u32,
    /// Whether these bytes are promised to a take that may wait, or to a subscription.
    pub waits: bool,
    /// Whether the frame comes from a subscription and answers no request.
    pub pushed: bool,
    /// The request or the reply.
    pub frame: Frame<'a>,
    /// The encoded frame.
    pub frame_bytes: &'a [u8],
}

impl Entry<'_> {
    /// Returns the queue and the lease that this reply delivers, if it delivers any.
    pub fn delivered(&self) -> Option<(QueueId, LeaseId)> {
        let lease = self.frame.body.first_chunk().map_or(0, |lease| u64::from_le_bytes(*lease));
        (self.queue != 0).then_some((QueueId(self.queue), LeaseId(lease)))
    }
}

/// The offset of `released` in an entry, and the two bits of `waits`.
const RELEASED_AT: usize = 16;
const WAITS: u8 = 1;
const PUSHED: u8 = 2;

/// Appends the first 24 bytes of an entry. The caller must append the frame.
#[inline]
pub fn entry_prefix(out: &mut Vec<u8>, peer: u64, queue: u64, released: u32, waits: bool) {
    let mut prefix = [0; ENTRY_BYTES];
    prefix[..8].copy_from_slice(&peer.to_le_bytes());
    prefix[8..16].copy_from_slice(&queue.to_le_bytes());
    prefix[RELEASED_AT..20].copy_from_slice(&released.to_le_bytes());
    prefix[20] = u8::from(waits) * WAITS;
    out.extend_from_slice(&prefix);
}

/// Appends the first 24 bytes of a request's entry. The caller must append the frame.
#[inline]
pub(super) fn request_prefix(
    out: &mut Vec<u8>,
    (peer, identity): (u64, Identity),
    promise: Promise,
) {
    let start = out.len();
    entry_prefix(out, peer, 0, promise.bytes as u32, promise.waits);
    set_identity(&mut out[start..], identity);
}

/// Sets the identity of the entry with which `entry` begins.
#[inline]
pub fn set_identity(entry: &mut [u8], identity: Identity) {
    entry[21..ENTRY_BYTES].copy_from_slice(&identity.to_bits().to_le_bytes()[..3]);
}

/// Marks the entry that begins at `start` as one that answers no request.
#[inline]
pub fn mark_pushed(batch: &mut [u8], start: usize) {
    batch[start + 20] |= PUSHED;
}

/// Completes the entry that begins at `start`, after its frame was written. What changes depends on
/// the outcome of the request:
///
/// - If messages were delivered, the entry gets their queue.
/// - If a subscription was created or changed, it keeps the part of the promise that its credit
///   needs.
/// - If the request waits, the entry is removed.
/// - If the request broke the protocol, the entry gets a goodbye frame for the connection.
pub fn complete_entry(batch: &mut Vec<u8>, start: usize, performed: Performed) {
    match performed {
        Performed::Answered => {}
        Performed::Delivered(queue) => {
            batch[start + 8..start + 16].copy_from_slice(&queue.0.to_le_bytes());
        }
        Performed::Promising(more) => {
            let at = start + RELEASED_AT..start + RELEASED_AT + 4;
            let promised = u32::from_le_bytes(batch[at.clone()].try_into().expect("4 bytes"));
            // For an operation, the difference is negative, since nothing was promised to it.
            let released = (i64::from(promised) - more).max(0) as u32;
            batch[at].copy_from_slice(&released.to_le_bytes());
        }
        Performed::Waiting(_) => batch.truncate(start),
        Performed::Broken(why) => reply::refused(batch, Kind::Goodbye, (0, 0), why),
    }
}

/// Returns the first entry of a batch, and the remaining bytes.
#[inline]
pub fn first_entry(batch: &[u8]) -> Option<(Entry<'_>, &[u8])> {
    let (prefix, rest) = batch.split_first_chunk::<ENTRY_BYTES>()?;
    let word = |at: usize| u64::from_le_bytes(prefix[at..at + 8].try_into().expect("8 bytes"));
    let header = Header::decode(rest.first_chunk::<HEADER_BYTES>().expect("an entry has a frame"));
    let (frame_bytes, rest) = rest.split_at(HEADER_BYTES + header.length as usize);
    let frame = Frame { header, body: &frame_bytes[HEADER_BYTES..] };
    let (peer, queue, released) = (word(0), word(8), word(16) as u32);
    let (waits, pushed) = (prefix[20] & WAITS != 0, prefix[20] & PUSHED != 0);
    let identity = Identity::from_bits((word(16) >> 40) as u32);
    Some((Entry { peer, identity, queue, released, waits, pushed, frame, frame_bytes }, rest))
}
