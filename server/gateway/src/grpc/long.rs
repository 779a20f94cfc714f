//! Calls with one message that is too long for a frame. Its payload goes to the shard of its queue
//! as it arrives: so it is copied less, and none of it waits for the rest.

use super::messages::Messages;
use super::{ingest, response, wire};
use crate::queues::{Queues, Refused};
use crate::response::Body;
use bytes::Bytes;
use http::Response;
use ringway_protocol::limits::CHUNK_BYTES_MAX;
use tonic::Status;

/// Puts the one message of a request of so many bytes, whose beginning is here.
pub async fn ingest(
    queues: &Queues,
    mut messages: Messages,
    wire::Long { queue: name, payload }: wire::Long,
    request_bytes: usize,
) -> Result<Response<Body>, Status> {
    let bytes_max = queues.shard.config.message_bytes_max;
    if payload.len() as u64 > bytes_max {
        let sentence = format!("a message may have {bytes_max} bytes (--message-bytes-max)");
        return Err(Status::out_of_range(sentence));
    }
    messages.skip(payload.start);
    let first = messages.read(payload.len().min(CHUNK_BYTES_MAX)).await?;
    let mut lacking = payload.len() - length(&first);
    // Only what has come counts in the queue: the call may break off.
    let begin = async |queue| queues.begin_upload(queue, first.clone(), 0).await;
    let mut uploading = queues.on(&name, begin).await?;
    while lacking > 0 {
        let pieces = messages.read(lacking.min(CHUNK_BYTES_MAX)).await?;
        lacking -= length(&pieces);
        uploading.add(pieces).await?;
    }
    let mut rest = Vec::new();
    while rest.len() < request_bytes - payload.end {
        let pieces = messages.read(request_bytes - payload.end - rest.len()).await?;
        pieces.iter().for_each(|piece| rest.extend_from_slice(piece));
    }
    let mut message = wire::message(&rest)?;
    if !message.payload.is_empty() {
        return Err(Refused::option("a message has its payload twice").into());
    }
    uploading.finish().await?;
    message.attributes.push(uploading.attribute());
    Ok(response(&ingest::receipt(queues.put(uploading.queue, &[message]).await?)))
}

fn length(pieces: &[Bytes]) -> usize {
    pieces.iter().map(Bytes::len).sum()
}
