//! Carries out the moves that queues plan themselves. No client could deal with a long message that
//! stays behind, so these moves copy blobs to other partitions, and a redrive copies them back.

use ringway_protocol::limits::CHUNK_BYTES_MAX;
use ringway_protocol::reply::Moved;
use ringway_protocol::request::{self, Download, Upload};
use ringway_protocol::{
    Attribute, BlobId, GroupId, HEADER_BYTES, Kind, QueueId, Reply, Request, record,
};

use super::{Message, Move, Operation, Runner, open, put};
use crate::queue::{Return, Round};

impl Runner<'_> {
    /// Starts an operation for a round, which reports the result to the round's queue.
    pub fn move_round(&mut self, round: Round) {
        if self.performer.may_put().and(self.check_room(false)).is_err() {
            return self.end_round(&round, None);
        }
        self.spawn((self.no_origin(), Kind::Move), None, |operation| async move {
            let moved = run(&operation, &round).await.unwrap_or_default();
            operation.with(|runner| runner.end_round(&round, Some(moved)));
        });
    }

    fn end_round(&mut self, round: &Round, moved: Option<Moved>) {
        self.performer.stores.of(round.owner).end_round(round, moved, self.performer.now);
    }
}

async fn run(operation: &Operation, round: &Round) -> Option<Moved> {
    let Round { owner, from, limit, ref order } = *round;
    // Otherwise a crash could undo a dead letter that its next queue has already.
    operation.committed().await;
    let to = match &order.to {
        Some(name) => Some(open(operation, name).await?),
        None => None,
    };
    let (redrive, mut frame) = (from == owner, Vec::new());
    let wanted = request::Move { from, to, group: GroupId::DEFAULT, limit, redrive, filter: None };
    Request::Move(wanted).encode(0, 0, &mut frame);
    let origins = Some(order.origins.clone());
    let task = Move { parts: vec![from], to, redrive, digest: 0, origins };
    task.run(operation, &frame[HEADER_BYTES + 8..]).await
}

/// Like [`put`], for messages of the queue `from`, whose blobs it copies first.
pub(super) async fn put_with_blobs(
    operation: &Operation,
    messages: &[Message<'_>],
    (from, to): (QueueId, QueueId),
    how: Return,
) -> Vec<u32> {
    let mut stored = Vec::new();
    for some in messages.chunk_by(|one, next| one.record.blob().or(next.record.blob()).is_none()) {
        let Some((blob, length)) = some[0].record.blob() else {
            stored.extend(put(operation, some, Some(to), how).await);
            continue;
        };
        let mut id = BlobId::NONE;
        if copy(operation, (from, to), (blob, length), &mut id).await.is_some() {
            let kept =
                some[0].record.attributes().filter(|it| !matches!(it, Attribute::Blob { .. }));
            let attributes = Vec::from_iter(kept.chain([Attribute::Blob { id, length }]));
            let mut bytes = Vec::new();
            record::write(&mut bytes, &attributes, some[0].record.payload);
            stored.extend(
                put(operation, &[Message { bytes: &bytes, ..some[0] }], Some(to), how).await,
            );
        }
        if id != BlobId::NONE && stored.last() != Some(&some[0].place) {
            operation.with(|runner| runner.give_up_blob(id));
        }
    }
    stored
}

/// Copies a blob chunk by chunk. Sets `copy` as soon as the new blob has an id.
async fn copy(
    operation: &Operation,
    (from, to): (QueueId, QueueId),
    (blob, total): (BlobId, u64),
    copy: &mut BlobId,
) -> Option<()> {
    for offset in (0..total.max(1)).step_by(CHUNK_BYTES_MAX) {
        let wanted = Download { queue: from, blob, offset, length: CHUNK_BYTES_MAX as u32 };
        let bytes = ask(operation, from, Request::Download(wanted), |reply| match reply {
            Reply::Downloaded { bytes, .. } => Some(bytes.to_vec()),
            _ => None,
        });
        let chunk = Upload { queue: to, blob: *copy, offset, total, bytes: &bytes.await? };
        let uploaded = ask(operation, to, Request::Upload(chunk), |reply| match reply {
            Reply::Uploaded { blob, .. } => Some(blob),
            _ => None,
        });
        *copy = uploaded.await?;
    }
    Some(())
}

async fn ask<T>(
    operation: &Operation,
    queue: QueueId,
    request: Request<'_>,
    read: impl Fn(Reply<'_>) -> Option<T>,
) -> Option<T> {
    operation.with(|runner| runner.ask_request((runner.shard_of(queue), 0), &request));
    let mut value = None;
    operation.replies(|_, reply| value = Reply::decode(reply.frame).ok().and_then(&read)).await;
    value
}
