//! Messages over 64 KiB, which are uploaded before their put and downloaded after their take.
//!
//! ```text
//! put:   first chunk -> other chunks + put -> the slot gets the receipt
//! take:  delivery -> downloads -> the slot gets the delivery
//! ```
//! All these requests have the slot's number, and the slot sees one reply: that of its own request,
//! or the first refusal. So its latency includes the whole transfer.

use ringway_checker::chance::Chance;
use ringway_client::{Attribute, Batch, Code, Outbox, QueueId, Reply, Request};
use ringway_protocol::limits::PAYLOAD_BYTES_MAX as CHUNK_BYTES;
use ringway_protocol::request::{Download, Upload};
use ringway_protocol::{BlobId, Frame, Header};

use crate::load::draw::Trait;
use crate::load::puts::Messages;

/// The long message that one slot moves.
#[derive(Clone, Default)]
pub(super) struct Transfer {
    /// The number of the message that is put.
    message: u64,
    /// Requests of the second step that have no reply yet.
    pending: usize,
    /// The reply for the slot.
    reply: Option<(Header, Vec<u8>)>,
}

/// Where the requests of a transfer go.
pub(super) struct Channel<'a> {
    pub outbox: &'a mut Outbox,
    pub queue: QueueId,
    pub number: u32,
}

impl Transfer {
    /// Begins the put of the next message.
    pub(super) fn begin(&mut self, messages: &mut Messages, to: Channel<'_>) {
        self.message = messages.next_number();
        self.send(messages, None, to);
    }

    /// Handles a reply. Returns the one for the slot when the transfer is over.
    pub(super) fn on_reply(
        &mut self,
        frame: Frame<'_>,
        messages: &Messages,
        to: Channel<'_>,
    ) -> Option<(Header, Vec<u8>)> {
        let reply = Reply::decode(frame);
        let is_chunk = matches!(reply, Ok(Reply::Uploaded { .. } | Reply::Downloaded { .. }));
        if !is_chunk && self.reply.as_ref().is_none_or(|(kept, _)| kept.code == Code::Ok as u16) {
            self.reply = Some((frame.header, frame.body.to_vec()));
        }
        match reply {
            _ if self.pending > 0 => self.pending -= 1,
            Ok(Reply::Uploaded { blob, .. }) => self.send(messages, Some(blob), to),
            Ok(Reply::Delivery(delivery)) => {
                let records = delivery.records.iter().flat_map(|records| records.iter());
                for attribute in records.flat_map(|record| record.attributes()) {
                    let Attribute::Blob { id: blob, length } = attribute else { continue };
                    for offset in (0..length).step_by(CHUNK_BYTES) {
                        let (queue, length) = (to.queue, CHUNK_BYTES as u32);
                        let download = Download { queue, blob, offset, length };
                        to.outbox.request(&Request::Download(download), to.number);
                        self.pending += 1;
                    }
                }
            }
            _ => {}
        }
        self.reply.take_if(|_| self.pending == 0)
    }

    /// Sends the first step of a put, or the second one if the server has named the blob.
    fn send(&mut self, messages: &Messages, blob: Option<BlobId>, to: Channel<'_>) {
        let (Channel { outbox, queue, number }, settings) = (to, &messages.settings);
        // Both steps have to draw the same message.
        let mut chance = Chance::new(settings.seed ^ self.message.rotate_left(20));
        let mut value = |of| settings.work.value(of, settings, self.message, &mut chance);
        let mut payload = messages.payload(value(Trait::Sizes));
        let total = payload.len() as u64;
        let mut upload = |blob, (at, bytes)| {
            let upload = Upload { queue, blob, offset: (at * CHUNK_BYTES) as u64, total, bytes };
            outbox.request(&Request::Upload(upload), number);
        };
        if let Some(blob) = blob {
            payload.chunks(CHUNK_BYTES).enumerate().skip(1).for_each(|chunk| upload(blob, chunk));
            (self.pending, payload) = (payload.len().div_ceil(CHUNK_BYTES), &[]);
        } else if payload.len() > CHUNK_BYTES {
            return upload(BlobId(0), (0, &payload[..CHUNK_BYTES]));
        }
        let (mut batch, named) =
            (Batch::default(), blob.map(|id| Attribute::Blob { id, length: total }));
        let push =
            |others: &[Attribute<'_>]| batch.push(&[others, named.as_slice()].concat(), payload);
        settings.work.with_attributes(value, push).expect("the settings were checked");
        outbox.put(queue, &batch, number);
    }
}
