//! Blobs are payloads that are too long for a message. A small message in the queue refers to its
//! blob by id.
//!
//! ```text
//!   uploaded ──put of a message──► referred to ──last message is gone──► free
//!      │                               │
//!      │                   acknowledged on delivery
//!      │                               ▼
//!      └──60 s after the last chunk or download──► free
//! ```
//! A segment knows which of its messages refer to blobs (see `log::segment::named`), and releases
//! the blob of each message that is gone, for whatever reason. So the code that ends messages can
//! ignore blobs. Only code that copies a message must first add a reference to its blob.
//!
//! The bytes of a blob count for a queue once for each of its messages that refers to the blob, as
//! if they were the message's own. While a blob is kept for a limited time, its bytes count for the
//! queue on whose behalf it is kept.
//!
//! The references to the blobs of a batch are added before room is made for the batch. Otherwise,
//! dropping old messages could free a blob that the new messages refer to.

use std::collections::BTreeSet;

use ringway_memory::PinnedSlice;
use ringway_protocol::request::{Download, Put, Upload};
use ringway_protocol::{BlobId, Code, FullPolicy, QueueId, Records, Rejection, Tags};

use super::put::PAUSED;
use crate::clock::Now;
use crate::containers::wheel::Wheel;
use crate::limits::{ABANDONED_BYTES_MAX, SEGMENT_BYTES};
use crate::log::blobs::{Blobs, Naming, OTHER_TOTAL, WRONG_OFFSET, Wait, counted, until_ns};
use crate::log::changes::Change;
use crate::log::logs::LOGS;
use crate::log::piece::Piece;
use crate::log::segments::Segments;
use crate::log::timers::Timer;
use crate::origin::UserId;
use crate::state::catalog::Catalog;
use crate::state::free::FULL;
use crate::state::placements::{Placement, Scratch};
use crate::state::queue::Queue;
use crate::store::Store;

const NOT_STORED: Rejection = Rejection::new(
    Code::Conflict,
    "the payload of this long message is only in memory: upload it again for the stored queue",
);
/// The total of an empty chunk which records that an upload was dropped. Earlier versions take it
/// for a chunk that they have already.
pub(crate) const DROPPED: u64 = u64::MAX;

const OTHER_LENGTH: Rejection =
    Rejection::new(Code::Conflict, "the blob has another length than the message says");
const TOO_LONG: Rejection = Rejection::new(
    Code::TooLarge,
    "the blob is longer than the server takes (--message-bytes-max), or than its queue could hold",
);
const OTHER_QUEUE: Rejection =
    Rejection::new(Code::Conflict, "the blob was begun for another queue: go on with that one");

impl Store {
    /// Adds a reference to the blob of each new message of a batch. Returns how many bytes of these
    /// blobs do not count for the queue yet.
    #[inline]
    pub(crate) fn hold_blobs(
        &mut self,
        put: &Put<'_>,
        scratch: &mut Scratch,
    ) -> Result<u64, Rejection> {
        scratch.blobs.clear();
        if !put.records.tags().meets(Tags::BLOB) {
            return Ok(0);
        }
        let follows = self.segments.changes.follows;
        let held = self.segments.blobs.hold_all(put.queue, put.records, follows, scratch);
        let bytes = held.inspect_err(|_| scratch.blobs.clear())?;
        let is_stored = self.segments.changes.is_stored(put.queue.slot() as u32);
        if is_stored && !scratch.blobs.iter().all(|naming| self.is_in_log(naming.blob)) {
            self.let_blobs_go(scratch);
            return Err(NOT_STORED);
        }
        Ok(bytes)
    }

    /// Returns true if a store that applies the recorded changes has a blob too.
    #[cold]
    fn is_in_log(&self, slot: u32) -> bool {
        let (segments, blob) = (&self.segments, &self.segments.blobs[slot]);
        let names_it = |queue: &Queue| {
            let mut all =
                queue.logs.iter().flat_map(|log| log.slots(segments)).map(|it| &segments[it]);
            all.any(|it| it.blobs_of(it.first_sequence, it.messages).any(|named| named == slot))
        };
        let stored = blob.queues.iter().filter(|queue| self.is_recorded(**queue));
        !blob.is_in_memory
            && (blob.is_upload
                || !blob.outlives
                || stored.flat_map(|queue| self.catalog.get(*queue)).any(names_it))
    }

    /// Removes the references to the blobs of a batch that was refused.
    #[cold]
    pub(crate) fn let_blobs_go(&mut self, scratch: &mut Scratch) {
        for naming in scratch.blobs.drain(..) {
            self.segments.blobs.let_go(naming.blob);
        }
    }

    /// Passes the blob references of a stored batch to the segments of its messages.
    #[cold]
    pub(crate) fn name_blobs(&mut self, queue: QueueId, scratch: &mut Scratch) {
        let Self { catalog, segments, .. } = self;
        for (priority, part) in scratch.parts.iter().enumerate().filter(|(_, part)| part.count > 0)
        {
            let of_priority = scratch.blobs.iter().filter(|naming| naming.priority == priority);
            let named = of_priority.map(|naming| (naming.index, naming.blob));
            let log = catalog.at_mut(queue.slot() as u32).logs.at_mut(priority);
            log.name_blobs(segments, part.count, named);
        }
        let is_stored = segments.changes.follows || segments.changes.is_stored(queue.slot() as u32);
        for Naming { blob: slot, .. } in scratch.blobs.drain(..) {
            let blob = &mut self.segments.blobs[slot];
            (blob.is_whole, blob.is_upload) = (true, blob.is_upload && !is_stored);
            if !is_stored && !blob.is_in_memory {
                // The log does not hear of this message.
                self.segments.blobs.pin(slot);
            }
            if !self.segments.blobs[slot].is_upload
                && let Some(wait) = self.end_blob_wait(slot)
            {
                self.wheel.disarm(wait.timer);
            }
        }
    }
}

/// Uploads and downloads blobs in chunks.
impl Store {
    /// Sets the maximum length of new blobs in bytes.
    pub fn set_message_bytes_max(&mut self, bytes: u64) {
        self.segments.blobs.bytes_max = bytes;
    }

    /// Returns the number of blobs. Visits each of them, so it is only for tests.
    pub fn blobs(&self) -> usize {
        self.segments.blobs.slots.iter().filter(|blob| blob.is_held).count()
    }

    /// Adds a chunk to a blob, or creates a blob with its first chunk. Returns the blob's id and
    /// how many bytes it has. A chunk that the blob already has changes nothing. A chunk that is
    /// refused for lack of room ends its upload, and its earlier chunks no longer count for the
    /// queue.
    pub fn upload(&mut self, chunk: &Upload<'_>, now: Now) -> Result<(BlobId, u64), Rejection> {
        let outcome = self.add_chunk(chunk, now);
        if let Err(why) = &outcome
            && matches!(why.code, Code::TooLarge | Code::QueueFull | Code::QuotaExceeded)
        {
            self.abandon_upload(chunk.blob);
        }
        outcome
    }

    fn add_chunk(&mut self, chunk: &Upload<'_>, now: Now) -> Result<(BlobId, u64), Rejection> {
        if self.catalog.get(chunk.queue)?.pause.puts {
            return Err(PAUSED);
        }
        let found = match chunk.blob {
            BlobId::NONE => None,
            id => Some(self.segments.blobs.find(id)?),
        };
        let blobs = &self.segments.blobs;
        let wanted = match found {
            Some(slot) => blobs[slot].length_with(chunk)?,
            None => Some(length_begun(chunk)?),
        };
        if let Some(total) = wanted {
            let wait = found.and_then(|slot| blobs[slot].wait);
            if wait.is_some_and(|wait| wait.queue != chunk.queue) {
                return Err(OTHER_QUEUE);
            }
            if total > blobs.bytes_max {
                return Err(TOO_LONG);
            }
            self.find_room(chunk.queue, counted(total), wait.map_or(0, |wait| wait.counted))?;
        }
        let slot = found.map_or_else(|| self.segments.blobs.begin(), Ok)?;
        let Self { segments, catalog, wheel, .. } = self;
        let (blobs, queue) = (&mut segments.blobs, catalog.get_mut(chunk.queue)?);
        if let Some(total) = wanted {
            let Blobs { slots, pool, .. } = blobs;
            slots[slot].append(chunk, total, pool);
            blobs.wait(slot, counted(total), queue, wheel, now);
            let blob = blobs.id(slot);
            if segments.changes.is_stored(chunk.queue.slot() as u32) {
                blobs[slot].is_upload = true;
                blobs.count_cached(slot);
            } else {
                blobs[slot].is_in_memory = true;
            }
            segments.changes.record(|| {
                let Upload { offset, total, bytes, .. } = *chunk;
                Change::Chunk { queue: chunk.queue.slot() as u32, blob, offset, total, bytes }
            });
            self.stir(chunk.queue, now.ns);
        }
        let blobs = &mut self.segments.blobs;
        blobs.wait_longer(slot, until_ns(now));
        Ok((blobs.id(slot), blobs[slot].length()))
    }

    /// Adds a chunk that another store has accepted, and after it `cold` bytes that are only on the
    /// disk.
    pub(crate) fn add_again(
        &mut self,
        chunk: &Upload<'_>,
        cold: u32,
        now: Now,
    ) -> Result<(), Rejection> {
        let is_empty = chunk.bytes.is_empty() && cold == 0;
        if is_empty && chunk.total == DROPPED && self.segments.blobs.find(chunk.blob).is_ok() {
            self.give_up_blob(chunk.blob);
            return Ok(());
        }
        let Self { segments, catalog, wheel, .. } = self;
        let blobs = &mut segments.blobs;
        let slot = blobs.find(chunk.blob).or_else(|_| blobs.begin_again(chunk.blob))?;
        let Blobs { slots, pool, .. } = blobs;
        let (blob, end) = (&mut slots[slot], chunk.offset.saturating_add(cold.into()));
        let total = match blob.length_with(chunk)? {
            Some(total) => total,
            None if cold > 0 && blob.is_cold && end > blob.length => chunk.total.max(end),
            None => return Ok(()),
        };
        blob.is_upload = true;
        if cold > 0 {
            (blob.total, blob.length) = (blob.total.max(chunk.total), end);
        } else {
            blob.append(chunk, total, pool);
        }
        blobs.wait(slot, counted(total), catalog.get_mut(chunk.queue)?, wheel, now);
        Ok(())
    }

    /// Refuses a blob of `bytes` if its queue has no room for it. `counted` of them already count
    /// for the queue.
    fn find_room(&mut self, id: QueueId, bytes: u64, counted: u64) -> Result<(), Rejection> {
        let more = bytes.saturating_sub(counted);
        let queue = self.catalog.get_mut(id)?;
        // The message that will refer to the blob needs a segment.
        if bytes.saturating_add(SEGMENT_BYTES[0] as u64) > queue.options.bytes_max {
            return Err(TOO_LONG);
        }
        if more == 0 {
            return Ok(());
        }
        let held = match queue.options.full_policy {
            // The oldest messages are dropped later, when a message with this blob is put.
            FullPolicy::DropOldest => queue.known_rare().map_or(0, |rare| rare.waiting_blob_bytes),
            _ if !queue.could_free(more) => return Err(FULL),
            _ => {
                queue.give_kept_up(&mut self.segments, more);
                queue.used_bytes()
            }
        };
        if held.saturating_add(more) > queue.options.bytes_max {
            return Err(FULL);
        }
        if queue.quotas != 0 { self.check_quotas(id, 0, more) } else { Ok(()) }
    }

    /// Notes which user has uploaded the first chunk of a blob.
    pub fn note_user(&mut self, blob: BlobId, user: UserId) {
        if let Ok(slot) = self.segments.blobs.find(blob) {
            self.segments.blobs[slot].uploader = Some(user);
        }
    }

    /// Returns which user has uploaded a blob, and the queues whose consumers may read it.
    pub fn access_to(
        &self,
        blob: BlobId,
    ) -> Result<(Option<UserId>, &BTreeSet<QueueId>), Rejection> {
        let blob = &self.segments.blobs[self.segments.blobs.find(blob)?];
        Ok((blob.uploader, &blob.queues))
    }

    /// Returns the length of a blob, and the requested bytes in slices that do not change. If the
    /// blob is kept for a limited time, extends this time.
    pub fn download(
        &mut self,
        wanted: &Download,
        now: Now,
    ) -> Result<(u64, impl Iterator<Item = PinnedSlice> + use<'_>), Rejection> {
        let blobs = &mut self.segments.blobs;
        let slot = blobs.find(wanted.blob)?;
        blobs.wait_longer(slot, until_ns(now));
        blobs.check_loaded(slot, wanted)?;
        let blob = &blobs[slot];
        Ok((blob.length(), blob.read(wanted.offset, wanted.length as usize)))
    }
}

/// Checks the first chunk of a blob. Returns the length that the blob will have, as far as is
/// known.
pub fn length_begun(chunk: &Upload<'_>) -> Result<u64, Rejection> {
    let length = chunk.bytes.len() as u64;
    if chunk.offset > 0 {
        return Err(WRONG_OFFSET);
    }
    if chunk.total > 0 && length > chunk.total {
        return Err(OTHER_TOTAL);
    }
    Ok(chunk.total.max(length))
}

/// Handles blobs to which no message refers. They are kept for a limited time, and meanwhile their
/// bytes count for a queue.
///
/// An upload is abandoned if a chunk or the put is refused, or if the connection ends. Its bytes
/// then stop counting for its queue, so that they take no room from other messages. The blob itself
/// is kept for the rest of its minute, since the client may continue the upload on another
/// connection or repeat the put. In that case its bytes count again.
impl Store {
    /// Frees a blob whose upload the client has given up. Does nothing if a message has referred to
    /// it.
    pub fn give_up_blob(&mut self, id: BlobId) {
        let Ok(slot) = self.segments.blobs.find(id) else { return };
        let blob = &self.segments.blobs[slot];
        if blob.is_whole || blob.names > 0 {
            return;
        }
        let Some(wait) = self.end_blob_wait(slot) else { return };
        self.wheel.disarm(wait.timer);
        self.note_held(wait.queue);
        self.segments.note_room(wait.queue.slot() as u32);
    }

    /// Like [`Blobs::end_wait`]. Records if this ends an upload. Otherwise checkpoints would keep
    /// it, and the log files of its chunks.
    fn end_blob_wait(&mut self, slot: u32) -> Option<Wait> {
        let is_dropped = std::mem::take(&mut self.segments.blobs[slot].is_upload);
        let blob = self.segments.blobs.id(slot);
        let wait = self.segments.blobs.end_wait(slot, &mut self.catalog)?;
        if is_dropped && self.catalog.get(wait.queue).is_ok() {
            let (queue, total) = (wait.queue.slot() as u32, DROPPED);
            self.segments.changes.record(|| Change::Chunk {
                queue,
                blob,
                offset: 0,
                total,
                bytes: &[],
            });
        }
        Some(wait)
    }

    /// Handles the timer of a blob: arms it again if the time was extended, and otherwise ends the
    /// time for which the blob is kept.
    pub(crate) fn look_at_blob(&mut self, slot: u32, now: Now) {
        let blobs = &mut self.segments.blobs;
        let wait = blobs[slot].wait.as_mut().expect("a timer is armed while a blob waits");
        if wait.until_ns > now.ns {
            wait.timer = self.wheel.arm(wait.until_ns, Timer::Blob(slot));
            return;
        }
        let queue = wait.queue;
        self.end_blob_wait(slot);
        self.note_held(queue);
        self.segments.note_room(queue.slot() as u32);
    }

    /// Notes which connection has sent a chunk of a blob: its shard, and its id there.
    pub fn note_uploader(&mut self, blob: BlobId, uploader: (u8, u64)) {
        if let Ok(slot) = self.segments.blobs.find(blob) {
            self.segments.blobs.belongs_to(slot, uploader);
        }
    }

    /// Abandons the uploads of a connection that has ended.
    #[inline]
    pub(crate) fn abandon_uploads(&mut self, uploader: (u8, u64)) {
        let uploads = &mut self.segments.blobs.uploads.by_connection;
        if uploads.is_empty() {
            return;
        }
        for slot in uploads.remove(&uploader).unwrap_or_default() {
            self.abandon(slot);
        }
    }

    /// Abandons the uploads to which a put refers, except for those that it has stored.
    pub(crate) fn abandon_named(&mut self, records: Records<'_>) {
        if records.tags().meets(Tags::BLOB) {
            let named = records.iter().filter_map(|record| record.blob());
            named.for_each(|(blob, _)| self.abandon_upload(blob));
        }
    }

    /// Abandons an upload that was refused.
    fn abandon_upload(&mut self, blob: BlobId) {
        if let Ok(slot) = self.segments.blobs.find(blob) {
            self.abandon(slot);
        }
    }

    /// Stops counting a blob for its queue, unless a message has ever referred to it. Frees the
    /// blob if too many bytes were abandoned lately, or if the server is short of memory.
    fn abandon(&mut self, slot: u32) {
        let blobs = &mut self.segments.blobs;
        let blob = &mut blobs.slots[slot];
        if blob.is_whole || blob.names > 0 {
            return;
        }
        let Some(wait) = blob.wait.as_mut().filter(|wait| wait.counted > 0) else { return };
        let (queue, counted) = (wait.queue, std::mem::take(&mut wait.counted));
        wait.abandoned = counted;
        blobs.uploads.abandoned_bytes.add(counted as usize);
        if let Ok(queue) = self.catalog.get_mut(queue) {
            queue.rare().waiting_blob_bytes -= counted;
        }
        if self.shortage.is_some()
            || blobs.uploads.abandoned_bytes.total() as u64 > ABANDONED_BYTES_MAX
        {
            let wait = self.end_blob_wait(slot).expect("it waited a moment ago");
            self.wheel.disarm(wait.timer);
        }
        self.note_held(queue);
        self.segments.note_room(queue.slot() as u32);
    }
}

impl Blobs {
    /// Adds a reference to the blob of each new message of a batch. Returns how many bytes of these
    /// blobs do not count for the queue yet. `scratch` must already say which messages are new.
    #[cold]
    fn hold_all(
        &mut self,
        queue: QueueId,
        records: Records<'_>,
        follows: bool,
        scratch: &mut Scratch,
    ) -> Result<u64, Rejection> {
        let mut counts = [0; LOGS];
        for (at, record) in records.iter().enumerate() {
            let priority = match (scratch.together, scratch.placements.get(at)) {
                (Some(priority), _) => priority,
                (None, Some(Placement::Priority(priority))) => *priority,
                // The message is a duplicate of an earlier one, whose blob may be gone.
                _ => continue,
            };
            let index = counts[priority];
            counts[priority] += 1;
            let Some((id, length)) = record.blob() else { continue };
            let blob = match self.find(id) {
                // Earlier versions have let stored messages refer to blobs of queues in memory.
                // That must cost only this payload, and not the whole directory.
                Err(why) if follows && why.code == Code::NoSuchBlob => {
                    self.begin_again(id).inspect(|slot| self[*slot].is_damaged = true)?
                }
                found => found?,
            };
            if !self[blob].is_complete(length) && !self[blob].is_lost() {
                return Err(OTHER_LENGTH);
            }
            scratch.blobs.push(Naming { priority, index, blob });
        }
        let mut bytes = 0;
        for naming in &scratch.blobs {
            bytes += self.counted(naming.blob) - self.paid_by(naming.blob, queue);
            self.hold(naming.blob);
            self[naming.blob].queues.insert(queue);
        }
        Ok(bytes)
    }

    /// Keeps a blob for a limited time and counts its bytes for a queue. If the blob is already
    /// kept, extends the time, and updates the bytes if the blob has grown.
    pub fn wait(
        &mut self,
        slot: u32,
        counted: u64,
        queue: &mut Queue,
        wheel: &mut Wheel<Timer>,
        now: Now,
    ) {
        let until_ns = until_ns(now);
        let blob = &mut self.slots[slot];
        blob.queues.insert(queue.id);
        if let Some(wait) = &mut blob.wait {
            wait.until_ns = wait.until_ns.max(until_ns);
            if wait.queue == queue.id && counted > wait.counted {
                queue.rare().waiting_blob_bytes += counted - wait.counted;
                wait.counted = counted;
                self.uploads.abandoned_bytes.subtract(std::mem::take(&mut wait.abandoned) as usize);
            }
            return;
        }
        let timer = wheel.arm(until_ns, Timer::Blob(slot));
        let (queue_id, abandoned, uploader) = (queue.id, 0, None);
        blob.wait = Some(Wait { queue: queue_id, counted, abandoned, uploader, until_ns, timer });
        queue.rare().waiting_blob_bytes += counted;
    }

    /// Ends the limited time for which a blob is kept, and frees the blob if no message refers to
    /// it. Returns `None` if its time was not limited. The caller must disarm the timer unless it
    /// has fired.
    pub fn end_wait(&mut self, slot: u32, catalog: &mut Catalog) -> Option<Wait> {
        let wait = self[slot].wait.take()?;
        if let Ok(queue) = catalog.get_mut(wait.queue) {
            queue.rare().waiting_blob_bytes -= wait.counted;
        }
        self.uploads.end(slot, &wait);
        self.free_if_unused(slot);
        Some(wait)
    }

    /// Keeps the blobs of messages that were acknowledged on delivery, so that their consumer can
    /// still read them for a while.
    #[cold]
    pub fn outlive(
        segments: &mut Segments,
        piece: &Piece,
        queue: &mut Queue,
        wheel: &mut Wheel<Timer>,
        now: Now,
    ) {
        let named: Vec<u32> =
            segments[piece.segment].blobs_of(piece.sequence, piece.count).collect();
        for slot in named {
            let counted = segments.blobs.counted(slot);
            segments.blobs.wait(slot, counted, queue, wheel, now);
            // For the log, the blob ends with its message.
            segments.blobs.pin(slot);
        }
    }
}
