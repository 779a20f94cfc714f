//! The table of blobs, with their uploads and the messages that refer to them.

pub(crate) mod pool;

use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

use ringway_memory::{PinnedSlice, SegmentMemory};
use ringway_protocol::request::{Download, Upload};
use ringway_protocol::{BlobId, Code, QueueId, Records, Rejection, Tags};

use self::pool::Pool;
use super::cache::{COLD, Cache, Cached, Key, Load, StoredRun, Want};
use crate::checksum::crc32c_append;
use crate::clock::Now;
use crate::containers::heap::{Heap, heap};
use crate::containers::ids::Ids;
use crate::containers::slab::{Slab, index_by_slot};
use crate::containers::tally::{Tally, Total};
use crate::containers::tracker::Tracker;
use crate::containers::wheel::TimerId;
use crate::limits::{BLOB_MS, BLOBS_MAX, MESSAGE_BYTES_MAX};
use crate::log::share::{Bytes, Share};
use crate::origin::UserId;

/// Refuses a blob that does not exist, or that the user may not read.
pub const NO_SUCH_BLOB: Rejection =
    Rejection::new(Code::NoSuchBlob, "no blob of this shard has that id: it was dropped, or read");
const DAMAGED: Rejection = Rejection::new(
    Code::NoSuchBlob,
    "the payload is damaged on the disk of the server, whose log names the place",
);

/// A cold blob is loaded in aligned windows of so many bytes.
const WINDOW_BYTES: u64 = 1 << 20;
const ELSEWHERE: Rejection =
    Rejection::new(Code::OtherShard, "the blob lies on another shard than the queue");
const TOO_MANY: Rejection =
    Rejection::new(Code::ResourceExhausted, "the shard has as many blobs as it may have");

pub(crate) const WRONG_OFFSET: Rejection = Rejection::new(
    Code::Conflict,
    "a chunk leaves no gap after what is held: ask how much that is",
);
pub(crate) const OTHER_TOTAL: Rejection =
    Rejection::new(Code::Conflict, "the chunk does not fit what was said of the blob's length");
const NAMED: Rejection =
    Rejection::new(Code::Conflict, "a message has named the blob: nothing is added to it");
/// Bytes of a page. The memory of a blob consists of whole pages.
pub const PAGE_BYTES: usize = 4 << 10;

/// The blobs of a partition.
#[derive(Debug)]
pub(crate) struct Blobs {
    shard: u8,
    pub ids: Ids,
    /// Maximum length of a new blob in bytes.
    pub bytes_max: u64,
    pub slots: Slab<Blob>,
    pub tracker: Tracker<Share>,
    pub pool: Pool,
    pub uploads: Uploads,
    /// The cache of the shard, if blobs can be loaded from a data directory.
    pub cache: Option<Rc<Cache>>,
    /// Whether new blobs are cold.
    pub keeps_outlines: bool,
}

/// A new message of a batch that refers to a blob.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Naming {
    /// The log of the message, and its index among the new messages for this log.
    pub priority: usize,
    pub index: u32,
    pub blob: u32,
}

impl Blobs {
    pub fn new(shard: u8) -> Self {
        let (slots, tracker, pool, uploads) = Default::default();
        let (ids, bytes_max) = (Ids::new(shard), MESSAGE_BYTES_MAX);
        Self {
            shard,
            ids,
            bytes_max,
            slots,
            tracker,
            pool,
            uploads,
            cache: None,
            keeps_outlines: false,
        }
    }

    /// Counts pooled and abandoned bytes together with those of the other stores of a shard.
    pub fn join(&mut self, pool_bytes: &Total, abandoned_bytes: &Total) {
        self.pool.surplus.join(pool_bytes);
        self.uploads.abandoned_bytes.join(abandoned_bytes);
    }

    /// Frees unused slots if most are unused.
    pub fn shrink_tables(&mut self) {
        if !self.slots.is_sparse(self.tracker.take_peak()) {
            return;
        }
        // A slot goes when it counts for nothing, so this takes two calls.
        for slot in 0..self.slots.slots() as u32 {
            if !self[slot].is_held && self[slot].pieces.capacity() > 0 {
                self[slot].pieces = Vec::new();
            }
        }
        self.slots.shrink(|blob| !blob.is_changed);
        self.tracker.truncate(self.slots.slots());
        self.ids.shrink_to(self.slots.slots());
    }

    /// Returns the slots of the blobs that each connection uploads.
    pub fn uploaders(&self) -> &HashMap<(u8, u64), Vec<u32>> {
        &self.uploads.by_connection
    }

    /// Forgets which users and connections have uploaded the blobs.
    pub(crate) fn forget_uploaders(&mut self) {
        for slot in 0..self.slots.slots() as u32 {
            let blob = &mut self.slots[slot];
            blob.uploader = None;
            blob.wait.iter_mut().for_each(|wait| wait.uploader = None);
        }
    }

    /// Creates an empty blob and returns its slot.
    pub(crate) fn begin(&mut self) -> Result<u32, Rejection> {
        if self.slots.len() == BLOBS_MAX {
            return Err(TOO_MANY);
        }
        let slot = self.slots.reuse(Blob::default);
        let blob = &mut self.slots[slot];
        self.tracker.note(&mut blob.is_changed, slot);
        blob.id = BlobId(self.ids.make(slot));
        (blob.is_held, blob.is_cold, blob.checksum) = (true, self.keeps_outlines, Some(0));
        Ok(slot)
    }

    /// Creates an empty blob with the id that another store has given it.
    pub(crate) fn begin_again(&mut self, id: BlobId) -> Result<u32, Rejection> {
        let slot = self.begin()?;
        self.ids.rename_last(self.id(slot).0, id.0);
        (self[slot].id, self[slot].checksum) = (id, None);
        Ok(slot)
    }

    /// Keeps the place of a blob on the disk until the blob is freed, whatever the log says.
    pub(crate) fn pin(&mut self, slot: u32) {
        let blob = &mut self.slots[slot];
        self.tracker.note(&mut blob.is_changed, slot);
        if let Some(cache) = &self.cache
            && !std::mem::replace(&mut blob.outlives, true)
        {
            cache.pin(blob.id, true);
        }
    }

    pub(crate) fn id(&self, slot: u32) -> BlobId {
        self[slot].id
    }

    /// Returns the slot of a blob.
    pub(crate) fn find(&self, id: BlobId) -> Result<u32, Rejection> {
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

    pub(crate) fn free_if_unused(&mut self, slot: u32) {
        let blob = &mut self.slots[slot];
        self.tracker.note(&mut blob.is_changed, slot);
        if blob.names == 0 && blob.wait.is_none() {
            if let Some(cache) = &self.cache {
                cache.count(&mut blob.cached_bytes, 0);
                if std::mem::take(&mut blob.outlives) {
                    cache.pin(blob.id, false);
                }
            }
            blob.clear(&mut self.pool);
            self.ids.end(blob.id.0);
            self.slots.free(slot);
        }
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

    /// Notes which connection uploads a blob.
    pub(crate) fn belongs_to(&mut self, slot: u32, uploader: (u8, u64)) {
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
    /// Counts the blobs of an earlier cache in the present one.
    pub(crate) fn recount_cached(&mut self) {
        for slot in 0..self.slots.slots() as u32 {
            self.slots[slot].is_listed = false;
            if std::mem::take(&mut self.slots[slot].cached_bytes) > 0 {
                self.count_cached(slot);
            }
        }
    }

    /// Updates the bytes for which a stored blob counts in the cache.
    pub(crate) fn count_cached(&mut self, slot: u32) {
        let (Some(cache), blob) = (&self.cache, &mut self.slots[slot]) else { return };
        let window = blob.pieces.first().map_or(0, |(_, piece)| piece.len() as u64);
        let bytes = if blob.is_cold { window } else { counted(blob.length) };
        cache.count(&mut blob.cached_bytes, bytes);
        if bytes > 0 {
            cache.list(&mut blob.is_listed, (self.shard, Cached::Blob(slot)));
        }
    }

    /// Frees the memory of a blob if it is stored.
    pub fn evict(&mut self, slot: u32) {
        let blob = &mut self.slots[slot];
        self.tracker.note(&mut blob.is_changed, slot);
        blob.is_listed = false;
        if blob.cached_bytes > 0 {
            blob.drop_pieces(&mut self.pool);
            blob.is_cold = true;
            self.count_cached(slot);
        }
    }

    /// Refuses a download whose bytes are not in memory, and notes that they are wanted.
    pub(crate) fn check_loaded(&self, slot: u32, wanted: &Download) -> Result<(), Rejection> {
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
    pub fn begin_load(&self, id: BlobId, first: u64, end: u64) -> Option<Load> {
        let run = StoredRun { key: Key::Blob(id.0), first, count: (end - first) as u32 };
        self.find(id).ok().map(|_| Load::new(vec![run]))
    }

    /// Gives a cold blob its bytes from an offset on. `None` means that they are damaged.
    pub fn end_load(&mut self, id: BlobId, offset: u64, memory: Option<SegmentMemory>) {
        let Ok(slot) = self.find(id) else { return };
        let blob = &mut self.slots[slot];
        self.tracker.note(&mut blob.is_changed, slot);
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

index_by_slot!(Blobs, Blob, tracker);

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
    pub(crate) length: u64,
    /// The length that the client has announced, or 0.
    pub(crate) total: u64,
    /// The CRC-32C of its bytes, unless this store has not seen all of them.
    pub(crate) checksum: Option<u32>,
    /// The offset at which each piece begins, and its memory.
    pieces: Vec<(u64, SegmentMemory)>,
    /// Whether the bytes are only on the disk, and whether some of them are damaged there.
    pub is_cold: bool,
    pub(crate) is_damaged: bool,
    /// Whether it was uploaded for a queue whose messages are not stored.
    pub(crate) is_in_memory: bool,
    /// Whether the log has it as an upload, to which no stored message has referred.
    pub(crate) is_upload: bool,
    /// Whether the blob is kept for a consumer or for such a queue, although the log may have ended
    /// it.
    pub(crate) outlives: bool,
    /// The bytes for which the blob counts in the cache, and whether its slot is among the
    /// candidates for eviction.
    cached_bytes: u64,
    is_listed: bool,
    /// Whether the slot has to be counted again.
    pub is_changed: bool,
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

impl Blob {
    /// Returns the bytes for which the slot counts.
    pub(crate) fn share(&self) -> Share {
        // The changes `Time` and `OutlinedChunk`.
        let chunks = 17 + 33 * self.length.div_ceil(WINDOW_BYTES);
        let held = Bytes::new(self.queues.heap_bytes(), if self.is_in_memory { 0 } else { chunks });
        Share {
            queue: self.queues.last().copied().or(self.wait.map(|wait| wait.queue)),
            tables: Bytes::new(self.pieces.heap_bytes(), 0)
                + if self.is_held { held } else { Bytes::default() },
            payload_bytes: self.pieces.iter().map(|(_, piece)| piece.heap_bytes() as u64).sum(),
            runs: [0; 2],
        }
    }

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
    pub(crate) fn is_lost(&self) -> bool {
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
        self.checksum = self.checksum.map(|it| crc32c_append(it, rest));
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

/// The uploads of a partition whose blobs no message refers to yet.
#[derive(Debug, Default)]
pub(crate) struct Uploads {
    /// The slots of the blobs that each connection uploads. An entry stays until its connection
    /// ends, so that the next upload allocates nothing.
    pub by_connection: HashMap<(u8, u64), Vec<u32>>,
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
pub(crate) fn until_ns(now: Now) -> u64 {
    now.ns.saturating_add(BLOB_MS * 1_000_000)
}

heap!(Blobs: ids, slots, tracker, pool, uploads);

impl Heap for Uploads {
    fn heap_bytes(&self) -> usize {
        self.by_connection.heap_bytes() + self.by_connection.len() * size_of::<[u32; 8]>()
    }
}
