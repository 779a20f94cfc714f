//! The messages of a call's body, each in memory that it shares with others. What has come and was
//! not read counts among the bodies of its connection.

use super::known::Fields;
use crate::budget::Share;
use crate::queues::{Queues, Refused};
use bytes::{Buf, Bytes, BytesMut};
use futures_util::FutureExt;
use http_body::Body;
use hyper::body::Incoming;
use prost::Message;
use ringway_protocol::copy;
use ringway_shards::executor::Sleep;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll};
use tonic::Status;
use tonic::metadata::MetadataValue;

/// In front of each message: whether it is compressed, and its length.
pub const PREFIX_BYTES: usize = 5;

/// Bytes of a message beside the longest payload: keys, headers, the rest of a batch.
const BESIDE_PAYLOAD_BYTES: u64 = 1 << 20;

/// Memory for a message that has come in part, in multiples of that.
const GROWTH: usize = 4;

/// Pieces that are handed on as they are: more than a chunk has in frames of the usual size.
const PIECES_MAX: usize = 8;

/// A body on its way in.
pub struct Messages {
    queues: Queues,
    body: Incoming,
    /// What has come and was not asked for yet.
    held: Bytes,
    share: Share,
    /// Whether the call has any number of messages. Each of them has its own time then.
    is_stream: bool,
    /// Runs while the rest of a message is waited for.
    timeout: Option<Sleep>,
    /// The fields of the only message, if it must have no others.
    fields: Option<&'static Fields>,
}

impl Messages {
    pub fn new(
        queues: &Queues,
        body: Incoming,
        is_stream: bool,
        fields: Option<&'static Fields>,
    ) -> Self {
        let share = Share::new(&queues.incoming);
        let (held, timeout) = Default::default();
        Self { queues: queues.clone(), body, held, share, is_stream, timeout, fields }
    }

    /// Waits for the next message; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(length) = self.announced()?
                && self.held.len() >= PREFIX_BYTES + length
            {
                self.held.advance(PREFIX_BYTES);
                return Ok(Some(self.held.split_to(length)));
            }
            match self.piece().await? {
                Some(piece) => self.add(&piece),
                None if self.held.is_empty() => return Ok(None),
                None => return Err(broken_off()),
            }
        }
    }

    /// The next message, if it is here.
    pub fn present(&mut self) -> Option<Result<Option<Bytes>, Status>> {
        self.next().now_or_never()
    }

    /// Reads the only message of a call.
    pub async fn only<M: Message + Default>(&mut self) -> Result<M, Status> {
        let message =
            self.next().await?.ok_or_else(|| Refused::option("the call has no message"))?;
        let unreadable = |why| Refused::option(format!("the request cannot be read: {why}"));
        if let Some(fields) = self.fields
            && let Some(number) = fields.unknown(&message).map_err(unreadable)?
        {
            let sentence = format!("this server does not know field {number}, so nothing was done");
            return Err(Refused::option(sentence).into());
        }
        Ok(M::decode(message).map_err(unreadable)?)
    }

    /// The messages that have come were read.
    pub fn release(&mut self) {
        self.share.release();
    }

    /// How many bytes the next message has, as soon as its first ones are here; 0 if none follows.
    pub async fn begin(&mut self) -> Result<usize, Status> {
        while prefix(&self.held).is_none() {
            match self.piece().await? {
                Some(piece) => self.add(&piece),
                None => return Ok(0),
            }
        }
        self.announced().map(|length| length.unwrap_or(0))
    }

    /// What is here of a message that was begun.
    pub fn beginning(&self) -> &[u8] {
        self.held.get(PREFIX_BYTES..).unwrap_or_default()
    }

    /// Leaves out the first so many bytes of a message that was begun, which are here. The rest is
    /// read by [`Messages::read`] alone.
    pub fn skip(&mut self, count: usize) {
        self.held.advance(PREFIX_BYTES + count);
    }

    /// Reads on in a message that was begun: at most so many bytes, in the pieces that are here or
    /// in the next one to come. They no longer count as held by the call.
    pub async fn read(&mut self, bytes_max: usize) -> Result<Vec<Bytes>, Status> {
        let (mut pieces, mut lacking) = (Vec::new(), bytes_max);
        while lacking > 0 {
            if self.held.is_empty() {
                let next = match pieces.is_empty() {
                    true => Some(self.piece().await),
                    false => self.piece().now_or_never(),
                };
                let Some(next) = next else { break };
                self.held = next?.ok_or_else(broken_off)?;
            }
            let piece = self.held.split_to(self.held.len().min(lacking));
            lacking -= piece.len();
            pieces.push(piece);
        }
        self.release();
        // Small ones cost more to hand on than to copy.
        Ok(if pieces.len() > PIECES_MAX { vec![pieces.concat().into()] } else { pieces })
    }

    async fn piece(&mut self) -> Result<Option<Bytes>, Status> {
        while let Some(piece) = poll_fn(|context| self.poll_piece(context)).await? {
            if !piece.is_empty() {
                return Ok(Some(piece));
            }
        }
        Ok(None)
    }

    /// The next piece of the body, which is empty if it has trailers.
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        let session = &self.queues.session;
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            if self.is_stream && self.share.bytes == 0 {
                self.timeout = None;
                return Poll::Pending;
            }
            let time_ns = self.queues.shard.config.request_ms * 1_000_000;
            let timeout = self.timeout.get_or_insert_with(|| session.executor().sleep(time_ns));
            let late = || Status::deadline_exceeded("the message did not arrive in time");
            return Pin::new(timeout).poll(context).map(|()| Err(late()));
        };
        let Some(frame) = frame else { return Poll::Ready(Ok(None)) };
        let piece = frame.map_err(|error| Status::from_error(error.into()))?.into_data();
        let piece = piece.unwrap_or_default();
        match self.is_stream {
            // Each message of a stream is refused by itself.
            true => self.share.grow_received(piece.len(), session)?,
            false => self.share.grow_whole(piece.len(), session)?,
        }
        Poll::Ready(Ok(Some(piece)))
    }

    /// Most messages come in one piece, which need not be copied; others are joined.
    fn add(&mut self, piece: &Bytes) {
        if self.held.is_empty() {
            self.held = piece.clone();
            return;
        }
        let wanted = prefix(&self.held).map_or(0, |(_, length)| length.min(self.bytes_max()));
        // Room for a long message is made as it comes, and not as it says that it will.
        let here = self.held.len() + piece.len();
        let length = (PREFIX_BYTES + wanted).clamp(here, GROWTH * here);
        let mut joined = std::mem::take(&mut self.held).try_into_mut().unwrap_or_else(|shared| {
            let mut own = BytesMut::with_capacity(length);
            copy::steps(&shared).for_each(|step| own.extend_from_slice(step));
            own
        });
        joined.reserve(length - joined.len());
        copy::steps(piece).for_each(|step| joined.extend_from_slice(step));
        self.held = joined.freeze();
    }

    fn bytes_max(&self) -> usize {
        (self.queues.shard.config.message_bytes_max + BESIDE_PAYLOAD_BYTES) as usize
    }

    /// How many bytes the next message has, if it may have them; `None` if that is not here yet.
    fn announced(&self) -> Result<Option<usize>, Status> {
        let Some((is_compressed, length)) = prefix(&self.held) else { return Ok(None) };
        if is_compressed {
            // A short message could become a very long one.
            let mut status = Status::unimplemented("compressed messages are not read");
            let plain = MetadataValue::from_static("identity");
            status.metadata_mut().insert("grpc-accept-encoding", plain);
            return Err(status);
        }
        let most = self.bytes_max();
        if length > most {
            let sentence = format!("a message has {length} bytes, {most} are allowed");
            return Err(Status::out_of_range(sentence));
        }
        Ok(Some(length))
    }
}

fn broken_off() -> Status {
    Refused::option("the last message is shorter than it says").into()
}

fn prefix(bytes: &[u8]) -> Option<(bool, usize)> {
    let ([compressed, length @ ..], _) = bytes.split_first_chunk::<PREFIX_BYTES>()?;
    Some((*compressed != 0, u32::from_be_bytes(*length) as usize))
}
