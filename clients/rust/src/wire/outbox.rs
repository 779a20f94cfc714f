//! [`Outbox`]: encoded requests that wait to be sent together.
//!
//! An [`Outbox`] does not know the socket, and keeps its memory, so that a busy connection does not
//! allocate.

use ringway_protocol::Tag;
use ringway_protocol::copy;
use ringway_protocol::frame::{self, HEADER_BYTES, Header, Kind};
use ringway_protocol::request::{self, Producer, Put, Range, Request};
use ringway_protocol::{LeaseId, QueueId, Records};

use crate::batch::Batch;

/// So many sent bytes may stay in front of the unsent ones, or four times as many as those.
const SENT_BYTES_MAX: usize = 1 << 20;

/// An encoded request that is sent many times with different numbers.
#[derive(Clone, Debug)]
pub struct Template {
    bytes: Vec<u8>,
}

impl Template {
    /// Encodes `request`.
    pub fn new(request: &Request<'_>) -> Self {
        let mut bytes = Vec::new();
        request.encode(0, 0, &mut bytes);
        Self { bytes }
    }

    /// Encodes a put of `batch`.
    pub fn put(queue: QueueId, batch: &Batch) -> Self {
        let mut outbox = Outbox::default();
        outbox.put(queue, batch, 0);
        Self { bytes: outbox.bytes }
    }
}

/// Encoded requests that were not sent yet.
///
/// Invariant: `sent <= bytes.len()`; both are 0 when everything is sent.
#[derive(Debug, Default)]
pub struct Outbox {
    bytes: Vec<u8>,
    sent: usize,
}

impl Outbox {
    /// Appends any request.
    pub fn request(&mut self, request: &Request<'_>, number: u32) {
        request.encode(0, number, &mut self.bytes);
    }

    /// Appends a request without its last `missing` bytes.
    pub(crate) fn start(&mut self, request: &Request<'_>, missing: usize, number: u32) {
        let start = self.bytes.len();
        request.encode(0, number, &mut self.bytes);
        let (length, _) =
            self.bytes[start..].split_first_chunk_mut().expect("a frame has a header");
        *length = (u32::from_le_bytes(*length) + missing as u32).to_le_bytes();
    }

    /// Appends the last bytes of a request.
    pub(crate) fn complete(&mut self, missing: &[u8]) {
        copy::append(&mut self.bytes, missing);
    }

    /// Appends an encoded request with another number. This costs one copy.
    #[inline(always)]
    pub fn template(&mut self, template: &Template, number: u32) {
        const NUMBER_AT: usize = HEADER_BYTES - 4;
        let at = self.bytes.len() + NUMBER_AT;
        copy::append(&mut self.bytes, &template.bytes);
        self.bytes[at..at + 4].copy_from_slice(&number.to_le_bytes());
    }

    /// Appends a put.
    pub fn put(&mut self, queue: QueueId, batch: &Batch, number: u32) {
        frame::write(&mut self.bytes, Header::request(Kind::Put, 0, number), |out| {
            request::put_prefix(out, queue, batch.count());
            copy::append(out, batch.as_bytes());
        });
    }

    /// Appends an acknowledgement of some ranges of a lease's messages.
    #[inline]
    pub fn ack(&mut self, queue: QueueId, lease: LeaseId, ranges: &[Range], number: u32) {
        request::encode_settle(
            Kind::Ack,
            (queue, lease),
            ranges,
            Tag::new(0, number),
            &mut self.bytes,
        );
    }

    /// Appends a request that returns ranges of a lease's messages after the queue's back-off.
    pub fn nack(&mut self, queue: QueueId, lease: LeaseId, ranges: &[Range], number: u32) {
        request::encode_settle(
            Kind::Nack,
            (queue, lease),
            ranges,
            Tag::new(0, number),
            &mut self.bytes,
        );
    }

    /// Appends a request that returns ranges of a lease's messages after `delay_ms` milliseconds,
    /// or makes them dead letters if that is [`request::DEAD_LETTER`].
    pub fn nack_after(
        &mut self,
        (queue, lease): (QueueId, LeaseId),
        ranges: &[Range],
        delay_ms: u32,
        number: u32,
    ) {
        request::encode_nack(
            (queue, lease),
            ranges,
            delay_ms,
            Tag::new(0, number),
            &mut self.bytes,
        );
    }

    /// Appends a request that ends the wait of an earlier one.
    pub(crate) fn withdraw(&mut self, earlier: u32, number: u32) {
        request::encode_withdrawal(&[earlier], Tag::new(0, number), &mut self.bytes);
    }

    /// Appends a put with a producer's id and sequence.
    pub fn put_as(&mut self, queue: QueueId, producer: Producer, batch: &Batch, number: u32) {
        let put = Put { queue, producer: Some(producer), records: records(batch) };
        self.request(&Request::Put(put), number);
    }

    /// Appends the removal of messages by their sequences, 1 to 1,024.
    pub fn remove(&mut self, queue: QueueId, sequences: &[u64], number: u32) {
        request::encode_remove(queue, sequences, Tag::new(0, number), &mut self.bytes);
    }

    /// Appends an acknowledgement together with a put to `queue`.
    pub fn transfer(
        &mut self,
        lease: (QueueId, LeaseId),
        ranges: &[Range],
        (queue, producer): (QueueId, Option<Producer>),
        batch: &Batch,
        number: u32,
    ) {
        let put = Put { queue, producer, records: records(batch) };
        request::encode_transfer(lease, ranges, &put, Tag::new(0, number), &mut self.bytes);
    }

    /// The bytes that were not sent yet.
    #[inline]
    pub fn unsent(&self) -> &[u8] {
        &self.bytes[self.sent..]
    }

    /// Notes that the first `count` unsent bytes were sent.
    #[inline]
    pub fn advance(&mut self, count: usize) {
        self.sent += count;
        assert!(self.sent <= self.bytes.len(), "no more bytes are sent than were queued");
        if self.sent == self.bytes.len() {
            self.bytes.clear();
            self.sent = 0;
        } else if self.sent > SENT_BYTES_MAX.max(4 * self.len()) {
            // A connection that is never idle would otherwise keep all that it has ever sent.
            self.bytes.drain(..std::mem::take(&mut self.sent));
        }
    }

    /// Whether everything is sent.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// The number of unsent bytes.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() - self.sent
    }

    /// Notes that `count` unsent bytes and bytes of the data after them were sent. The unsent rest
    /// of that data is appended.
    pub(crate) fn advance_over(&mut self, follows: &[u8], count: usize) {
        let here = count.min(self.len());
        self.advance(here);
        copy::append(&mut self.bytes, &follows[count - here..]);
    }
}

/// The records of a batch, which must not be empty.
pub(crate) fn records(batch: &Batch) -> Records<'_> {
    Records::parse(batch.as_bytes(), batch.count()).expect("a batch checks what is pushed to it")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_is_the_request_with_another_number() {
        let request = Request::Echo(b"hello");
        let mut outbox = Outbox::default();
        outbox.template(&Template::new(&request), 77);
        outbox.template(&Template::new(&request), 78);
        let mut expected = Vec::new();
        request.encode(0, 77, &mut expected);
        request.encode(0, 78, &mut expected);
        assert_eq!(outbox.unsent(), expected);
    }

    #[test]
    fn an_outbox_that_is_never_empty_stays_small() {
        let mut outbox = Outbox::default();
        outbox.complete(&[0; 100_000]);
        for byte in 1..=100 {
            outbox.complete(&[byte; 100_000]);
            outbox.advance(100_000);
            assert!(outbox.unsent() == [byte; 100_000] && outbox.bytes.len() < 2 * SENT_BYTES_MAX);
        }
    }

    #[test]
    fn small_requests_in_the_steady_state_keep_the_buffer() {
        let mut outbox = Outbox::default();
        let mut capacity = None;
        for round in 0..100 {
            for number in 0..64 {
                outbox.request(&Request::Ping, number);
            }
            let count = outbox.unsent().len();
            outbox.advance(count);
            assert!(round == 0 || capacity == Some(outbox.bytes.capacity()));
            capacity = Some(outbox.bytes.capacity());
        }
    }
}
