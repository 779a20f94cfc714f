//! Writes the replies to takes.
//!
//! Most replies are written by the stages that carry out the requests, with the functions of
//! `ringway_protocol::reply`. Deliveries are written here, because their long runs are sent
//! directly from their segments, and only short runs are copied.

use ringway_protocol::Tag;
use ringway_protocol::frame::HEADER_BYTES;
use ringway_protocol::reply::{DELIVERY_BYTES, RUN_BYTES, delivery_prefix};
use ringway_protocol::{Code, Header, Kind, copy};

use crate::limits::{PIN_BYTES_MIN, SLICES_PER_SEND_MAX};
use crate::queue::Taken;
use crate::world::{Outgoing, PinnedSlice};

/// Appends the reply to a take, and moves the runs out of `taken`. If `may_pin`, long runs are sent
/// from their segments.
pub fn delivery(
    out: &mut Outgoing,
    Tag { stream, request }: Tag,
    taken: &mut Taken,
    may_pin: bool,
) {
    let records: usize = taken.runs.iter().map(|run| run.slice.len()).sum();
    let mut header = Header::reply(Kind::Take, Code::Ok, stream, request);
    header.length = (DELIVERY_BYTES + taken.runs.len() * RUN_BYTES + records) as u32;
    out.bytes.reserve(HEADER_BYTES + DELIVERY_BYTES + taken.runs.len() * RUN_BYTES);
    out.bytes.extend_from_slice(&header.encode());
    let runs = taken.runs.iter().map(|run| run.run);
    delivery_prefix(
        &mut out.bytes,
        taken.lease,
        taken.lease_ms,
        (taken.count, taken.dropped),
        runs,
    );
    for run in taken.runs.drain(..) {
        append(out, run.slice, may_pin);
    }
}

/// Appends a slice to a reply. A long slice is pinned, which means that it is sent from its
/// segment, if `may_pin` allows it and the send has room for more slices. Any other slice is
/// copied.
#[inline]
pub fn append(out: &mut Outgoing, slice: PinnedSlice, may_pin: bool) {
    // A pin splits the copied bytes in two, so each pin can add two slices to the send.
    let room = 2 * out.pins.len() + 3 < SLICES_PER_SEND_MAX;
    if may_pin && room && slice.len() >= PIN_BYTES_MIN {
        out.pin(slice);
    } else {
        copy::append(&mut out.bytes, &slice);
    }
}
