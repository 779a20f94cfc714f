//! Payloads over 64 KiB, which are too long for a message: they go to their queue's shard and come
//! from there in chunks.

use super::{Message, Queues, Refused};
use bytes::Bytes;
use ringway_proto::LongPayload;
use ringway_protocol::Tag;
use ringway_protocol::limits::{CHUNK_BYTES_MAX, PAYLOAD_BYTES_MAX};
use ringway_protocol::request::{Download, Upload};
use ringway_protocol::{Attribute, BlobId, QueueId, Reply, Request};
use ringway_shards::gateway::{PendingReply, Session};
use std::collections::VecDeque;

/// Chunks that are under way at a time: as many as a core's cache holds beside the rest.
const CHUNKS_TOGETHER: usize = 4;

impl Message<'_> {
    /// Whether the payload is longer than a message may be.
    pub fn is_long(&self) -> bool {
        self.payload.len() > PAYLOAD_BYTES_MAX
    }
}

impl Queues {
    /// Uploads the payloads that are too long for messages, in their order.
    pub(super) async fn upload_long(
        &self,
        queue: QueueId,
        batch: &[Message<'_>],
    ) -> Result<Vec<Uploading>, Refused> {
        let mut uploaded = Vec::new();
        for Message { payload, .. } in batch.iter().filter(|message| message.is_long()) {
            let mut chunks = payload.chunks(CHUNK_BYTES_MAX).map(Bytes::copy_from_slice);
            let first = Vec::from_iter(chunks.next());
            let mut uploading = self.begin_upload(queue, first, payload.len() as u64).await?;
            for chunk in chunks {
                uploading.add(vec![chunk]).await?;
            }
            uploading.finish().await?;
            uploaded.push(uploading);
        }
        Ok(uploaded)
    }

    /// Begins to upload a payload with its first bytes, a chunk at most. `total` is how many it
    /// will have, or 0: then only what has come of it counts in the queue.
    pub async fn begin_upload(
        &self,
        queue: QueueId,
        first: Vec<Bytes>,
        total: u64,
    ) -> Result<Uploading, Refused> {
        let (blob, under_way, session) = (BlobId::NONE, VecDeque::new(), self.session.clone());
        let mut uploading = Uploading { session, queue, blob, sent: 0, total, under_way };
        uploading.add(first).await?;
        // The reply to the first chunk names the blob for the others.
        uploading.replied().await?;
        Ok(uploading)
    }

    /// The next piece of a long payload; nothing only at its end.
    pub async fn read_long(
        &self,
        queue: QueueId,
        long: LongPayload,
        offset: u64,
    ) -> Result<Bytes, Refused> {
        if offset == long.bytes {
            return Ok(Bytes::new());
        }
        // A trailer may follow these bytes.
        let left = long.bytes.checked_sub(offset).unwrap_or(u64::MAX);
        let (blob, length) = (BlobId(long.id), left.min(CHUNK_BYTES_MAX as u64) as u32);
        let piece = Download { queue, blob, offset, length };
        let reply = self.session.ask(Request::Download(piece)).await?;
        let count = read!(Reply::Downloaded { bytes, .. } => bytes.len())(reply.reply()?);
        if count == 0 {
            return Err(Refused::option("the payload is shorter than that"));
        }
        Ok(reply.into_last(count))
    }
}

/// A long payload on its way to the shard of its queue. Dropped before a message has named it, it
/// is dropped there too.
pub struct Uploading {
    session: Session,
    pub queue: QueueId,
    blob: BlobId,
    /// Bytes that are there or under way.
    sent: u64,
    total: u64,
    /// Chunks without a reply, in their order.
    under_way: VecDeque<PendingReply>,
}

impl Uploading {
    /// Sends the next chunk, in one piece or several. They are not copied on the way.
    pub async fn add(&mut self, pieces: Vec<Bytes>) -> Result<(), Refused> {
        if self.under_way.len() == CHUNKS_TOGETHER {
            self.replied().await?;
        }
        let Self { queue, blob, sent: offset, total, .. } = *self;
        let bytes = pieces.iter().map(Bytes::len).sum();
        let chunk = Upload { queue, blob, offset, total, bytes: &[] };
        let begin = |out: &mut Vec<u8>, number| {
            chunk.begin(bytes, Tag::new(0, number), out);
            Ok::<_, Refused>(())
        };
        self.under_way.push_back(self.session.ask_with(QueueId(0), begin, pieces)?);
        self.sent += bytes as u64;
        Ok(())
    }

    /// Waits until all of it is there.
    pub async fn finish(&mut self) -> Result<(), Refused> {
        while !self.under_way.is_empty() {
            self.replied().await?;
        }
        Ok(())
    }

    /// Names it in a message.
    pub fn attribute(&self) -> Attribute<'static> {
        Attribute::Blob { id: self.blob, length: self.sent }
    }

    async fn replied(&mut self) -> Result<(), Refused> {
        let chunk = self.under_way.pop_front().expect("a chunk is under way");
        self.blob = read!(Reply::Uploaded { blob, .. } => blob)(chunk.await?.reply()?);
        Ok(())
    }
}

impl Drop for Uploading {
    fn drop(&mut self) {
        if self.blob != BlobId::NONE {
            self.session.give_up_blob(self.blob);
        }
    }
}
