//! Deliveries that a client may refuse because of their length.
//!
//! Most clients of gRPC accept 4 MiB in a message unless they were told otherwise, and do not say
//! how much. One that gets more resets the stream as soon as it knows, or when it has all of it. So
//! the first longer message of a connection counts as delivered when the client had time for that.
//! A refused delivery goes back as if it had not been taken, and the next take is told why.
//!
//! Clients with different limits may share a connection, and a slow one may refuse a message after
//! that time. So a connection is given that time again when it breaks off a long message, or gets
//! one that was delivered before.

use crate::delivery::{Delivery, Part};
use crate::queues::{Queues, Refused, Taken};
use crate::response::Source;
use bytes::Bytes;
use ringway_protocol::Code;
use std::cell::Cell;
use tonic::Status;

/// Bytes that every client accepts in a message.
pub const ACCEPTED_BYTES: usize = 4 << 20;
/// Nanoseconds that a client has to refuse a longer one once it is there.
const REFUSAL_NS: u64 = 250_000_000;
/// Nanoseconds between two looks whether it is there.
const LOOK_NS: u64 = 5_000_000;

/// What the client of a connection has done with messages over [`ACCEPTED_BYTES`].
#[derive(Debug, Default)]
pub struct Accepted {
    /// The longest one that it has accepted.
    accepted: Cell<usize>,
    /// The one that it has refused last, or 0.
    refused: Cell<usize>,
    /// Whether a delivery was broken off, whose messages may still be on their way back.
    returning: Cell<bool>,
}

impl Accepted {
    /// Whether the client has refused a message that was no longer than this.
    pub fn is_over(&self, length: usize) -> bool {
        (1..=length).contains(&self.refused.get())
    }

    /// Whether a delivery was broken off since this was asked last. A request that is sent now may
    /// reach the queue before the messages are back; one that is sent after its reply does not.
    pub fn is_returning(&self) -> bool {
        self.returning.take()
    }

    /// The refusal of a take whose delivery is too long. It is made once: the client may have given
    /// up the message before for another reason.
    pub fn refuse(&self, length: usize) -> Refused {
        self.refused.set(0);
        let sentence = format!(
            "the next message has {length} bytes, and this client accepts fewer: raise its limit \
             (grpc.max_receive_message_length, max_decoding_message_size) or take with in_parts"
        );
        Refused::new(Code::TooLarge, sentence)
    }
}

/// A delivery on its way to the client.
pub struct Sending {
    queues: Queues,
    delivery: Delivery,
    length: usize,
    has_begun: bool,
    has_ended: bool,
    is_accepted: bool,
}

impl Sending {
    /// A delivery that is written as these parts, of so many bytes.
    pub fn new(queues: &Queues, taken: Taken, (parts, length): (Vec<Part>, usize)) -> Self {
        let is_new = taken.messages().all(|message| message.deliveries == 1);
        let accepted = if is_new { queues.accepted.accepted.get() } else { 0 };
        let is_accepted = length <= ACCEPTED_BYTES.max(accepted);
        let (queues, delivery) = (queues.clone(), Delivery::new(queues.clone(), taken, parts));
        let delivery = if is_accepted { delivery } else { delivery.held() };
        Self { queues, delivery, length, has_begun: false, has_ended: false, is_accepted }
    }

    pub fn delivery(&self) -> &Delivery {
        &self.delivery
    }

    async fn wait_for_refusal(&self) -> Result<(), Refused> {
        self.delivery.unwritten().written().await;
        let session = &self.queues.session;
        let end = session.progress().await?.written;
        while session.progress().await?.confirmed < end {
            session.executor().sleep(LOOK_NS).await;
        }
        session.executor().sleep(REFUSAL_NS).await;
        Ok(())
    }
}

impl Source for Sending {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        self.has_begun = true;
        let piece = self.delivery.piece().await?;
        if piece.is_none() && !self.is_accepted {
            self.wait_for_refusal().await?;
            self.queues.accepted.accepted.set(self.length);
            self.is_accepted = true;
            self.delivery.hand_on().await?;
        }
        self.has_ended = piece.is_none();
        Ok(piece)
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        let goes_on = self.queues.session.last_progress().is_none();
        if self.has_ended || !goes_on {
            return;
        }
        let accepted = &self.queues.accepted;
        accepted.returning.set(true);
        if self.has_begun && !self.is_accepted {
            accepted.refused.set(self.length);
        } else if self.length > ACCEPTED_BYTES {
            accepted.accepted.set(0);
        }
    }
}
