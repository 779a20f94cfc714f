//! Uploads and downloads blobs in chunks. A blob is the payload of a message over 64 KiB.

use ringway_protocol::request::{Download, Put, Upload};
use ringway_protocol::{BlobId, HEADER_BYTES, Permission, Rejection, Tags, reply};

use super::{Asker, Performed, Performer};
use crate::origin::UserId;
use crate::path::operations::is_operation;
use crate::path::reply::append;
use crate::queue::{NO_SUCH_BLOB, Store};
use crate::users::Gate;
use crate::world::Outgoing;

impl Performer {
    /// Appends a chunk to a blob of this shard. The first chunk creates the blob.
    pub(super) fn upload(
        &mut self,
        asker: Asker,
        chunk: &Upload<'_>,
        out: &mut Outgoing,
    ) -> Result<Performed, Rejection> {
        self.may_add_to(chunk.queue)?;
        let (user, store) = (asker.origin.identity.user, self.stores.of(chunk.queue));
        if user.number().is_some() && chunk.blob != BlobId::NONE {
            let (uploader, _) = store.access_to(chunk.blob)?;
            if uploader.is_some_and(|uploader| uploader != user) {
                return Err(NO_SUCH_BLOB);
            }
        }
        let (blob, length) = store.upload(chunk, self.now)?;
        // The store would not be told when an operation ends.
        if !is_operation(asker.origin.peer) {
            store.note_uploader(blob, asker.origin.asker());
        }
        if chunk.blob == BlobId::NONE {
            store.note_user(blob, user);
        }
        reply::uploaded(&mut out.bytes, asker.ids(), blob, length);
        Ok(Performed::Answered)
    }

    /// Refuses messages that refer to blobs which their user may not read. Otherwise the user could
    /// read such a blob by taking the new message.
    #[inline]
    pub(super) fn may_refer(&self, user: UserId, put: &Put<'_>) -> Result<(), Rejection> {
        let refers = put.records.tags().meets(Tags::BLOB);
        if refers { self.check_references(user, put) } else { Ok(()) }
    }

    #[cold]
    fn check_references(&self, user: UserId, put: &Put<'_>) -> Result<(), Rejection> {
        let store = self.stores.get(put.queue);
        for (blob, _) in put.records.iter().filter_map(|record| record.blob()) {
            // If the message repeats an earlier one, its blob may be gone.
            let Ok((uploader, queues)) = store.access_to(blob) else { continue };
            if uploader != Some(user) && !queues.contains(&put.queue) {
                may_read(&self.gate, store, user, blob)?;
            }
        }
        Ok(())
    }

    /// Replies with a range of a blob's bytes. Long slices are sent from the blob's memory.
    pub(super) fn download(
        &mut self,
        asker: Asker,
        wanted: &Download,
        out: &mut Outgoing,
    ) -> Result<Performed, Rejection> {
        let (user, store) = (asker.origin.identity.user, self.stores.at(wanted.blob.partition()));
        may_read(&self.gate, store, user, wanted.blob)?;
        let (total, slices) = store.download(wanted, self.now)?;
        let bytes = total.saturating_sub(wanted.offset).min(wanted.length.into()) as usize;
        reply::downloaded_prefix(&mut out.bytes, asker.ids(), total, bytes);
        let before = out.len();
        slices.for_each(|slice| append(out, slice, asker.may_pin));
        assert!(out.len() == before + bytes, "a reply has the bytes that it announces");
        Ok(Performed::Answered)
    }
}

/// Refuses access to a blob unless the user may take from one of its queues. The ids of blobs can
/// be guessed, so knowing an id is not enough.
fn may_read(gate: &Gate, store: &Store, user: UserId, blob: BlobId) -> Result<(), Rejection> {
    if user.number().is_none() {
        return Ok(());
    }
    let (_, queues) = store.access_to(blob)?;
    let may_take = |name| gate.may(user, Permission::Take, name);
    let is_allowed = queues.iter().any(|queue| store.name(*queue).is_ok_and(may_take));
    if is_allowed { Ok(()) } else { Err(NO_SUCH_BLOB) }
}

/// Returns the maximum size of the reply to a download in bytes, including its header.
pub fn download_bytes(wanted: &Download) -> usize {
    HEADER_BYTES + size_of::<u64>() + wanted.length as usize
}
