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

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::rc::Rc;

use ringway_protocol::request::{Download, Put, Upload};
use ringway_protocol::{BlobId, Code, FullPolicy, QueueId, Records, Rejection, Tags};

use super::cache::{COLD, Cache, Cached, Key, Load, StoredRun, Want};
use super::catalog::{Catalog, Queue};
use super::changes::Change;
use super::ids::Ids;
use super::log::logs::LOGS;
use super::log::piece::Piece;
use super::log::segments::Segments;
use super::put::placements::{Placement, Scratch};
use super::put::{FULL, PAUSED};
use super::shared::{Tally, Total};
use super::slab::{Slab, index_by_slot};
use super::surplus::Surplus;
use super::{Store, Timer};
use crate::limits::{
    ABANDONED_BYTES_MAX, BLOB_MS, BLOB_POOL_BYTES_MAX, BLOBS_MAX, MESSAGE_BYTES_MAX, SEGMENT_BYTES,
};
use crate::origin::UserId;
use crate::world::{Now, PinnedSlice, SegmentMemory, TimerId, Wheel};

/// Refuses a blob that does not exist, or that the user may not read.
pub const NO_SUCH_BLOB: Rejection =
    Rejection::new(Code::NoSuchBlob, "no blob of this shard has that id: it was dropped, or read");
const DAMAGED: Rejection = Rejection::new(
    Code::NoSuchBlob,
    "the payload is damaged on the disk of the server, whose log names the place",
);
const NOT_STORED: Rejection = Rejection::new(
    Code::Conflict,
    "the payload of this long message is only in memory: upload it again for the stored queue",
);
/// The total of an empty chunk which records that an upload was dropped. Earlier versions take it
/// for a chunk that they have already.
const DROPPED: u64 = u64::MAX;
/// A cold blob is loaded in aligned windows of so many bytes.
const WINDOW_BYTES: u64 = 1 << 20;
const ELSEWHERE: Rejection =
    Rejection::new(Code::OtherShard, "the blob lies on another shard than the queue");
const TOO_MANY: Rejection =
    Rejection::new(Code::ResourceExhausted, "the shard has as many blobs as it may have");
const OTHER_LENGTH: Rejection =
    Rejection::new(Code::Conflict, "the blob has another length than the message says");
const TOO_LONG: Rejection = Rejection::new(
    Code::TooLarge,
    "the blob is longer than the server takes (--message-bytes-max), or than its queue could hold",
);
const OTHER_QUEUE: Rejection =
    Rejection::new(Code::Conflict, "the blob was begun for another queue: go on with that one");
const WRONG_OFFSET: Rejection = Rejection::new(
    Code::Conflict,
    "a chunk leaves no gap after what is held: ask how much that is",
);
const OTHER_TOTAL: Rejection =
    Rejection::new(Code::Conflict, "the chunk does not fit what was said of the blob's length");
const NAMED: Rejection =
    Rejection::new(Code::Conflict, "a message has named the blob: nothing is added to it");
/// Bytes of a page. The memory of a blob consists of whole pages.
pub const PAGE_BYTES: usize = 4 << 10;
/// Sizes of pieces in bytes. The largest has the size of a chunk, so that most chunks are in one
/// piece.
const PIECE_BYTES: [usize; 5] =
    [PAGE_BYTES, 2 * PAGE_BYTES, 4 * PAGE_BYTES, 8 * PAGE_BYTES, 16 * PAGE_BYTES];
/// Maximum number of pinned pieces that one call checks for reuse. A piece is pinned while a send
/// uses it.
const LOOKED_AT_MAX: usize = 4;

/// The blobs of a partition.
#[derive(Debug)]
pub(super) struct Blobs {
    shard: u8,
    pub ids: Ids,
    /// Maximum length of a new blob in bytes.
    bytes_max: u64,
    slots: Slab<Blob>,
    pub pool: Pool,
    uploads: Uploads,
    /// The cache of the shard, if blobs can be loaded from a data directory.
    pub cache: Option<Rc<Cache>>,
    /// Whether new blobs are cold.
    pub keeps_outlines: bool,
}

/// A new message of a batch that refers to a blob.
#[derive(Clone, Copy, Debug)]
pub(super) struct Naming {
    /// The log of the message, and its index among the new messages for this log.
    priority: usize,
    index: u32,
    blob: u32,
}

impl Blobs {
    pub fn new(shard: u8) -> Self {
        let (slots, pool, uploads) = Default::default();
        let (ids, bytes_max) = (Ids::new(shard), MESSAGE_BYTES_MAX);
        Self { shard, ids, bytes_max, slots, pool, uploads, cache: None, keeps_outlines: false }
    }

    /// Counts pooled and abandoned bytes together with those of the other stores of a shard.
    pub fn join(&mut self, pool_bytes: &Total, abandoned_bytes: &Total) {
        self.pool.surplus.join(pool_bytes);
        self.uploads.abandoned_bytes.join(abandoned_bytes);
    }

    /// Returns the slots of the blobs that each connection uploads.
    pub fn uploaders(&self) -> &HashMap<(u8, u64), Vec<u32>> {
        &self.uploads.by_connection
    }

    /// Creates an empty blob and returns its slot.
    fn begin(&mut self) -> Result<u32, Rejection> {
        if self.slots.len() == BLOBS_MAX {
            return Err(TOO_MANY);
        }
        let slot = self.slots.reuse(Blob::default);
        let blob = &mut self.slots[slot];
        blob.id = BlobId(self.ids.make(slot));
        (blob.is_held, blob.is_cold) = (true, self.keeps_outlines);
        Ok(slot)
    }

    /// Creates an empty blob with the id that another store has given it.
    fn begin_again(&mut self, id: BlobId) -> Result<u32, Rejection> {
        let slot = self.begin()?;
        self.ids.rename_last(self.id(slot).0, id.0);
        self[slot].id = id;
        Ok(slot)
    }

    /// Keeps the place of a blob on the disk until the blob is freed, whatever the log says.
    fn pin(&mut self, slot: u32) {
        let blob = &mut self.slots[slot];
        if let Some(cache) = &self.cache
            && !std::mem::replace(&mut blob.outlives, true)
        {
            cache.pin(blob.id, true);
        }
    }

    fn id(&self, slot: u32) -> BlobId {
        self[slot].id
    }

    /// Returns the slot of a blob.
    fn find(&self, id: BlobId) -> Result<u32, Rejection> {
        if id.partition() != usize::from(self.shard) {
            return Err(ELSEWHERE);
        }
        let found = self.ids.slot(id.0).filter(|slot| self[*slot].id == id);
        found.ok_or(NO_SUCH_BLOB)
    }

    /// Returns how many bytes each message that refers to this blob counts for.
    #[inline]
    pub fn counted(&self, slot: u32) -> u64 {
        counted(self[slot].length())
    }

    /// Adds a reference to a blob, for a message that is stored or about to be stored.
    pub fn hold(&mut self, slot: u32) {
        self[slot].names += 1;
    }

    /// Removes a message's reference to a blob. Returns how many bytes the blob counted for. Frees
    /// the blob if it has no references and is not kept for a limited time.
    pub fn let_go(&mut self, slot: u32) -> u64 {
        let counted = self.counted(slot);
        self[slot].names -= 1;
        self.free_if_unused(slot);
        counted
    }

    /// Returns the blobs that are kept for a limited time on behalf of a queue.
    pub fn kept_for(&self, queue: QueueId) -> impl Iterator<Item = u32> {
        let blobs = (0..).zip(self.slots.iter());
        let is_kept = move |blob: &Blob| blob.wait.is_some_and(|wait| wait.queue == queue);
        blobs.filter(move |(_, blob)| is_kept(blob)).map(|(slot, _)| slot)
    }

    fn free_if_unused(&mut self, slot: u32) {
        let blob = &mut self.slots[slot];
        if blob.names == 0 && blob.wait.is_none() {
            if let Some(cache) = &self.cache {
                cache.count(&mut blob.cached_bytes, 0, false);
                if std::mem::take(&mut blob.outlives) {
                    cache.pin(blob.id, false);
                }
            }
            blob.clear(&mut self.pool);
            self.ids.end(blob.id.0);
            self.slots.free(slot);
        }
    }

    /// Adds a reference to the blob of each new message of a batch. Returns how many bytes of these
    /// blobs do not count for the queue yet. `scratch` must already say which messages are new.
    #[cold]
    fn hold_all(
        &mut self,
        (queue, records): (QueueId, Records<'_>),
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
                Err(why) if follows && why == NO_SUCH_BLOB => {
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

    /// Keeps the blobs to which a put refers until `until_ns` at least, because the put waits for
    /// room.
    pub fn wait_with_put(&mut self, records: Records<'_>, until_ns: u64) {
        if !records.tags().meets(Tags::BLOB) {
            return;
        }
        for (id, _) in records.iter().filter_map(|record| record.blob()) {
            if let Ok(slot) = self.find(id) {
                self.wait_longer(slot, until_ns);
            }
        }
    }

    /// Keeps a blob for a limited time and counts its bytes for a queue. If the blob is already
    /// kept, extends the time, and updates the bytes if the blob has grown.
    pub fn wait(
        &mut self,
        (slot, counted): (u32, u64),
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

    /// Extends the time for which a blob is kept, if it is limited.
    pub fn wait_longer(&mut self, slot: u32, until_ns: u64) {
        if let Some(wait) = &mut self[slot].wait {
            wait.until_ns = wait.until_ns.max(until_ns);
        }
    }

    /// Returns how many bytes of a blob count for a queue although no message refers to the blob.
    pub fn paid_by(&self, slot: u32, queue: QueueId) -> u64 {
        let blob = &self[slot];
        let wait = blob.wait.filter(|wait| wait.queue == queue && blob.names == 0);
        wait.map_or(0, |wait| wait.counted)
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
            segments.blobs.wait((slot, counted), queue, wheel, now);
            // For the log, the blob ends with its message.
            segments.blobs.pin(slot);
        }
    }

    /// Notes which connection uploads a blob.
    fn belongs_to(&mut self, slot: u32, uploader: (u8, u64)) {
        let Some(wait) = &mut self.slots[slot].wait else { return };
        let before = wait.uploader.replace(uploader);
        if before == Some(uploader) {
            return;
        }
        if let Some(uploads) = before.and_then(|before| self.uploads.by_connection.get_mut(&before))
        {
            uploads.retain(|other| *other != slot);
        }
        self.uploads.by_connection.entry(uploader).or_default().push(slot);
    }
}

/// Evicts the bytes of blobs, and loads the parts that consumers download.
impl Blobs {
    /// Updates the bytes for which a stored blob counts in the cache.
    fn count_cached(&mut self, slot: u32) {
        let (Some(cache), blob) = (&self.cache, &mut self.slots[slot]) else { return };
        let window = blob.pieces.first().map_or(0, |(_, piece)| piece.len() as u64);
        let bytes = if blob.is_cold { window } else { counted(blob.length) };
        cache.count(&mut blob.cached_bytes, bytes, false);
        if bytes > 0 {
            cache.list(&mut blob.is_listed, (self.shard, Cached::Blob(slot)));
        }
    }

    /// Frees the memory of a blob if it is stored.
    pub fn evict(&mut self, slot: u32) {
        let blob = &mut self.slots[slot];
        blob.is_listed = false;
        if blob.cached_bytes > 0 {
            blob.drop_pieces(&mut self.pool);
            blob.is_cold = true;
            self.count_cached(slot);
        }
    }

    /// Refuses a download whose bytes are not in memory, and notes that they are wanted.
    fn check_loaded(&self, slot: u32, wanted: &Download) -> Result<(), Rejection> {
        let blob = &self[slot];
        let (from, to) = (wanted.offset, wanted.offset.saturating_add(wanted.length.into()));
        let to = to.min(blob.length);
        let has = |(start, piece): &(u64, SegmentMemory)| {
            *start <= from && to <= start + piece.len() as u64
        };
        if blob.is_lost() {
            return Err(DAMAGED);
        }
        if !blob.is_cold || from >= to || blob.pieces.first().is_some_and(has) {
            return Ok(());
        }
        if blob.is_damaged {
            return Err(DAMAGED);
        }
        let (from, to) = (from - from % WINDOW_BYTES, to.next_multiple_of(WINDOW_BYTES));
        let want = Want::Blob(blob.id.0, from, to.min(blob.length));
        self.cache.iter().for_each(|cache| cache.demand(want.clone()));
        Err(COLD)
    }

    /// Returns what has to be read for a part of a blob, unless the blob is gone.
    pub fn begin_load(&self, id: BlobId, (first, end): (u64, u64)) -> Option<Load> {
        let run = StoredRun { key: Key::Blob(id.0), first, count: (end - first) as u32 };
        self.find(id).ok().map(|_| Load::new(vec![run]))
    }

    /// Gives a cold blob its bytes from an offset on. `None` means that they are damaged.
    pub fn end_load(&mut self, id: BlobId, offset: u64, memory: Option<SegmentMemory>) {
        let Ok(slot) = self.find(id) else { return };
        let blob = &mut self.slots[slot];
        blob.drop_pieces(&mut self.pool);
        blob.is_damaged |= memory.is_none();
        blob.pieces.extend(memory.map(|memory| (offset, memory)));
        self.count_cached(slot);
    }

    /// Calls `visit` for the bytes of all blobs.
    pub fn visit_payloads(&self, mut visit: impl FnMut(StoredRun)) {
        for blob in self.slots.iter().filter(|blob| blob.is_held) {
            for first in (0..blob.length).step_by(u32::MAX as usize) {
                let count = (blob.length - first).min(u32::MAX.into()) as u32;
                visit(StoredRun { key: Key::Blob(blob.id.0), first, count });
            }
        }
    }
}

index_by_slot!(Blobs, Blob);

impl Store {
    /// Adds a reference to the blob of each new message of a batch. Returns how many bytes of these
    /// blobs do not count for the queue yet.
    #[inline]
    pub(super) fn hold_blobs(
        &mut self,
        put: &Put<'_>,
        scratch: &mut Scratch,
    ) -> Result<u64, Rejection> {
        scratch.blobs.clear();
        if !put.records.tags().meets(Tags::BLOB) {
            return Ok(0);
        }
        let follows = self.segments.changes.follows;
        let held = self.segments.blobs.hold_all((put.queue, put.records), follows, scratch);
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
    pub(super) fn let_blobs_go(&mut self, scratch: &mut Scratch) {
        for naming in scratch.blobs.drain(..) {
            self.segments.blobs.let_go(naming.blob);
        }
    }

    /// Passes the blob references of a stored batch to the segments of its messages.
    #[cold]
    pub(super) fn name_blobs(&mut self, queue: QueueId, scratch: &mut Scratch) {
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
            blobs.wait((slot, counted(total)), queue, wheel, now);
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
    pub(super) fn add_again(
        &mut self,
        (chunk, cold): (&Upload<'_>, u32),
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
        blobs.wait((slot, counted(total)), catalog.get_mut(chunk.queue)?, wheel, now);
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

/// A blob, or a free slot.
///
/// Invariant: the pieces follow each other, all but the last are full, and together they have
/// `length` bytes. A cold blob has at most one piece, which was loaded.
#[derive(Debug, Default)]
pub struct Blob {
    /// The id of the blob. A free slot has the id of its last blob.
    pub id: BlobId,
    /// Whether the slot holds a blob.
    pub is_held: bool,
    /// Number of messages that refer to the blob, including messages that are being stored.
    pub names: u32,
    /// Whether a message has ever referred to the blob. If so, no chunk can be added.
    pub is_whole: bool,
    /// Set while the blob is kept for a limited time, even if no message refers to it.
    pub wait: Option<Wait>,
    /// The user that uploads the blob. `None` after a restart.
    pub uploader: Option<UserId>,
    /// The queues for which the blob was uploaded or whose messages have referred to it. Users who
    /// may take from one of them may read the blob.
    pub queues: BTreeSet<QueueId>,
    length: u64,
    /// The length that the client has announced, or 0.
    total: u64,
    /// The offset at which each piece begins, and its memory.
    pieces: Vec<(u64, SegmentMemory)>,
    /// Whether the bytes are only on the disk, and whether some of them are damaged there.
    pub is_cold: bool,
    is_damaged: bool,
    /// Whether it was uploaded for a queue whose messages are not stored.
    is_in_memory: bool,
    /// Whether the log has it as an upload, to which no stored message has referred.
    is_upload: bool,
    /// Whether the blob is kept for a consumer or for such a queue, although the log may have ended
    /// it.
    outlives: bool,
    /// The bytes for which the blob counts in the cache, and whether its slot is among the
    /// candidates for eviction.
    cached_bytes: u64,
    is_listed: bool,
}

/// The state of a blob that is kept for a limited time on behalf of a queue.
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    pub queue: QueueId,
    /// Bytes that count for this queue.
    pub counted: u64,
    /// Bytes that would count if the upload had not been abandoned.
    pub abandoned: u64,
    /// The connection that uploads the blob: its shard, and its id there.
    pub uploader: Option<(u8, u64)>,
    /// The time until which the blob is kept. The timer may fire earlier, and is then armed again.
    pub until_ns: u64,
    pub timer: TimerId,
}

/// Returns how many bytes a blob of this length counts for: its memory consists of whole pages.
#[inline]
pub fn counted(length: u64) -> u64 {
    length.div_ceil(PAGE_BYTES as u64).saturating_mul(PAGE_BYTES as u64)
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

impl Blob {
    /// Returns how many bytes the blob has.
    #[inline]
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Returns the length that the client has announced, or 0.
    pub fn announced(&self) -> u64 {
        self.total
    }

    /// Returns true if a message refers to the blob, but the log has none of its chunks.
    fn is_lost(&self) -> bool {
        self.is_damaged && self.length == 0
    }

    /// Returns true if the blob has exactly `length` bytes and is complete.
    pub fn is_complete(&self, length: u64) -> bool {
        self.length == length && self.total <= length
    }

    /// Checks another chunk. Returns the length that the blob will have, as far as is known, or
    /// `None` if the blob already has the whole chunk.
    pub fn length_with(&self, chunk: &Upload<'_>) -> Result<Option<u64>, Rejection> {
        let end = chunk.offset.saturating_add(chunk.bytes.len() as u64);
        if end <= self.length {
            return Ok(None);
        }
        if self.is_whole {
            return Err(NAMED);
        }
        if chunk.offset > self.length {
            return Err(WRONG_OFFSET);
        }
        let total = if self.total == 0 { chunk.total } else { self.total };
        if total > 0 && (end > total || chunk.total > 0 && chunk.total != total) {
            return Err(OTHER_TOTAL);
        }
        Ok(Some(total.max(end)))
    }

    /// Appends the part of a chunk that the blob does not have yet. The chunk must have been
    /// checked. `total` is the length that the blob will have, as far as is known.
    pub fn append(&mut self, chunk: &Upload<'_>, total: u64, pool: &mut Pool) {
        self.total = self.total.max(chunk.total);
        let mut rest = &chunk.bytes[(self.length - chunk.offset) as usize..];
        if self.is_cold {
            self.length += std::mem::take(&mut rest).len() as u64;
        }
        while !rest.is_empty() {
            let room = self.pieces.last().map_or(0, |(_, piece)| piece.capacity() - piece.len());
            if room == 0 {
                self.pieces.push((self.length, pool.get(total - self.length)));
                continue;
            }
            let (here, after) = rest.split_at(rest.len().min(room));
            let (_, piece) = self.pieces.last_mut().expect("it has room");
            assert!(piece.append(here).is_some(), "what was cut to the room fits it");
            self.length += here.len() as u64;
            rest = after;
        }
    }

    /// Returns up to `length` bytes from an offset on, in slices that do not change.
    pub fn read(&self, offset: u64, length: usize) -> impl Iterator<Item = PinnedSlice> {
        let after = self.pieces.partition_point(|(start, _)| *start <= offset);
        let end = self.length.min(offset.saturating_add(length as u64));
        let pieces = self.pieces[after.saturating_sub(1)..].iter();
        pieces.take_while(move |(start, _)| *start < end).filter_map(move |(start, piece)| {
            let from = offset.saturating_sub(*start) as usize;
            let to = piece.len().min((end - start) as usize);
            (from < to).then(|| piece.pin(from, to - from))
        })
    }

    /// Returns the memory to the pool and frees the slot. Nothing may need the blob any more.
    pub fn clear(&mut self, pool: &mut Pool) {
        debug_assert!(self.names == 0 && self.wait.is_none(), "nobody needs it");
        self.drop_pieces(pool);
        self.queues.clear();
        (self.length, self.total, self.uploader) = (0, 0, None);
        (self.is_held, self.is_whole, self.is_damaged) = (false, false, false);
        (self.is_in_memory, self.is_upload) = (false, false);
    }

    fn drop_pieces(&mut self, pool: &mut Pool) {
        let pooled = self.pieces.drain(..).filter(|_| !self.is_cold);
        pooled.for_each(|(_, piece)| pool.give_back(piece));
    }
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
    pub(super) fn look_at_blob(&mut self, slot: u32, now: Now) {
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
    pub(super) fn abandon_uploads(&mut self, uploader: (u8, u64)) {
        let uploads = &mut self.segments.blobs.uploads.by_connection;
        if uploads.is_empty() {
            return;
        }
        for slot in uploads.remove(&uploader).unwrap_or_default() {
            self.abandon(slot);
        }
    }

    /// Abandons the uploads to which a refused put refers.
    pub(super) fn abandon_named(&mut self, records: Records<'_>) {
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
        if self.short_of_memory
            || blobs.uploads.abandoned_bytes.total() as u64 > ABANDONED_BYTES_MAX
        {
            let wait = self.end_blob_wait(slot).expect("it waited a moment ago");
            self.wheel.disarm(wait.timer);
        }
        self.note_held(queue);
        self.segments.note_room(queue.slot() as u32);
    }
}

/// The uploads of a partition whose blobs no message refers to yet.
#[derive(Debug, Default)]
struct Uploads {
    /// The slots of the blobs that each connection uploads. An entry stays until its connection
    /// ends, so that the next upload allocates nothing.
    by_connection: HashMap<(u8, u64), Vec<u32>>,
    pub abandoned_bytes: Tally,
}

impl Uploads {
    /// Forgets the upload of a blob that is no longer kept for a limited time.
    pub fn end(&mut self, slot: u32, wait: &Wait) {
        self.abandoned_bytes.subtract(wait.abandoned as usize);
        let uploads = wait.uploader.and_then(|uploader| self.by_connection.get_mut(&uploader));
        if let Some(uploads) = uploads
            && let Some(at) = uploads.iter().position(|other| *other == slot)
        {
            uploads.swap_remove(at);
        }
    }
}

/// Returns until when a blob is kept after a request for it, in nanoseconds.
fn until_ns(now: Now) -> u64 {
    now.ns.saturating_add(BLOB_MS * 1_000_000)
}

impl Queue {
    /// Returns the memory that is held for the queue: its segments, the blobs to which its messages
    /// refer, and the blobs that are kept on its behalf.
    #[inline]
    pub fn held_bytes(&self) -> u64 {
        let waiting = self.known_rare().map_or(0, |rare| rare.waiting_blob_bytes);
        self.logs.held_bytes() + self.logs.blob_bytes() + waiting
    }

    /// Returns true if a blob might fit after the queue has dropped the messages that it keeps for
    /// later groups. Otherwise the blob is refused anyway, and dropping them would be useless.
    pub fn could_free(&self, blob_bytes: u64) -> bool {
        self.logs.live_bytes().saturating_add(blob_bytes) <= self.options.bytes_max
    }
}

/// A pool of pieces of memory that no blob uses.
///
/// Blobs reuse these pieces, so that the kernel does not have to provide new pages for each long
/// message.
#[derive(Debug)]
pub struct Pool {
    free: [Vec<SegmentMemory>; PIECE_BYTES.len()],
    /// Pieces that a send still used when they were last checked.
    pinned: VecDeque<SegmentMemory>,
    surplus: Surplus,
}

impl Default for Pool {
    fn default() -> Self {
        let (free, pinned) = Default::default();
        Self { free, pinned, surplus: Surplus::new(BLOB_POOL_BYTES_MAX) }
    }
}

impl Pool {
    /// Returns a piece for the next `bytes` of a blob. It has the largest size that does not exceed
    /// `bytes` rounded up to whole pages.
    pub fn get(&mut self, bytes: u64) -> SegmentMemory {
        let pages = usize::try_from(bytes).unwrap_or(usize::MAX).div_ceil(PAGE_BYTES).max(1);
        let size = (pages.ilog2() as usize).min(PIECE_BYTES.len() - 1);
        if self.free[size].is_empty() {
            self.look_at_pinned();
        }
        let Some(piece) = self.free[size].pop() else {
            return SegmentMemory::to_be_filled(PIECE_BYTES[size]);
        };
        self.surplus.note_taken(piece.capacity());
        piece
    }

    /// Takes a piece back. If a send still uses it, it is reused or freed only after that send.
    pub fn give_back(&mut self, piece: SegmentMemory) {
        self.surplus.note_returned(piece.capacity());
        self.keep(piece);
    }

    /// Frees pieces that no blob has needed for a while, a limited number of bytes in each call.
    pub fn shrink(&mut self, now_ns: u64) {
        let (excess, mut freed) = (self.surplus.excess(now_ns), 0);
        while freed < excess {
            let largest = self.free.iter_mut().rev().find_map(Vec::pop);
            let Some(piece) = largest.or_else(|| self.pinned.pop_front()) else { break };
            freed += piece.capacity();
        }
        self.surplus.note_freed(freed);
    }

    /// Lets the next calls of [`Pool::shrink`] free all pieces, without waiting.
    pub fn shrink_all(&mut self) {
        self.surplus.release();
    }

    /// Returns when to call [`Pool::shrink`] next, in nanoseconds, or `None` if there is no need
    /// to.
    #[inline]
    pub fn shrinks_at(&self) -> Option<u64> {
        self.surplus.deadline()
    }

    fn keep(&mut self, mut piece: SegmentMemory) {
        if piece.is_pinned() {
            return self.pinned.push_back(piece);
        }
        piece.clear();
        let size = PIECE_BYTES.iter().position(|bytes| *bytes == piece.capacity());
        self.free[size.expect("a piece has one of the sizes")].push(piece);
    }

    fn look_at_pinned(&mut self) {
        for _ in 0..LOOKED_AT_MAX.min(self.pinned.len()) {
            let piece = self.pinned.pop_front().expect("there are so many");
            self.keep(piece);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{POOL_KEPT_BYTES, POOL_LOOK_NS};

    #[test]
    fn pieces_are_as_large_as_what_is_to_come_but_for_a_page() {
        let mut pool = Pool::default();
        for (bytes, capacity) in [
            (0, PAGE_BYTES),
            (1, PAGE_BYTES),
            (PAGE_BYTES + 1, 2 * PAGE_BYTES),
            (3 * PAGE_BYTES, 2 * PAGE_BYTES),
            (15 * PAGE_BYTES, 8 * PAGE_BYTES),
            (15 * PAGE_BYTES + 1, 16 * PAGE_BYTES),
            (usize::MAX, 16 * PAGE_BYTES),
        ] {
            assert_eq!(pool.get(bytes as u64).capacity(), capacity, "for {bytes} bytes");
        }
    }

    #[test]
    fn a_piece_is_used_again_when_no_send_refers_to_it() {
        let mut pool = Pool::default();
        let mut piece = pool.get(1);
        piece.append(b"sent");
        let (address, pin) = (piece.as_slice().as_ptr(), piece.pin(0, 4));
        pool.give_back(piece);
        let mut other = pool.get(1);
        other.append(b"more");
        assert_ne!(other.as_slice().as_ptr(), address);
        assert_eq!(&pin[..], b"sent");
        drop(pin);
        let mut again = pool.get(1);
        again.append(b"next");
        assert_eq!((again.as_slice().as_ptr(), pool.surplus.pooled()), (address, 0));
    }

    #[test]
    fn what_is_over_the_limit_goes_at_once_and_the_rest_in_time() {
        let mut pool = Pool::default();
        let many = 2 * BLOB_POOL_BYTES_MAX / PIECE_BYTES[4];
        let pieces: Vec<_> = (0..many).map(|_| pool.get(u64::MAX)).collect();
        pieces.into_iter().for_each(|piece| pool.give_back(piece));
        let mut shrink = |now_ns: u64| {
            while pool.shrinks_at().is_some_and(|at| at <= now_ns) {
                pool.shrink(now_ns);
            }
            let held: usize = pool.free.iter().flatten().map(SegmentMemory::capacity).sum();
            assert_eq!(held, pool.surplus.pooled());
            held
        };
        assert_eq!(shrink(0), BLOB_POOL_BYTES_MAX);
        let later: Vec<usize> = (1..20).map(|second| shrink(second * POOL_LOOK_NS)).collect();
        assert!(later.is_sorted_by(|before, after| before >= after));
        assert!(later[18] <= POOL_KEPT_BYTES + PIECE_BYTES[4], "{later:?}");
    }
}
