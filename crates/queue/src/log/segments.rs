//! The segments of a partition, and the pool that recycles them.
//!
//! A segment is recycled when all of its messages are gone, unless a send still refers to it.
//!
//! ```text
//!   open -> Open <-> Sparse       Open: in the order of its log
//!             |        |          Sparse: in order as well, but a third of it is dead
//!             +--------+          PendingFree: all dead, but a send refers to it
//!                 v
//!       PendingFree -> free or given back
//! ```

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use ringway_memory::SegmentMemory;
use ringway_protocol::Record;
use ringway_protocol::record::RECORD_HEADER_BYTES;

use super::Log;
use super::blobs::Blobs;
use super::cache::{Cache, Cached, WindowId};
use super::changes::Changes;
use super::compaction::Lingering;
use super::events::News;
use super::headroom::Spender;
use super::notices::Notice;
use super::piece::Piece;
use super::segment::Segment;
use super::segment::windows::Window;
use crate::containers::heap::heap;
use crate::containers::slab::{NIL, Slab, index_by_slot};
use crate::containers::surplus::Surplus;
use crate::containers::tracker::Tracker;
use crate::limits::{SEGMENT_BYTES, SEGMENT_POOL_BYTES_MAX};
use crate::log::share::Share;
use crate::trials::Size;

/// The number of bits for an index in a segment, and for an offset. The remaining bits are for the
/// handle.
const INDEX_BITS: u32 = 17;
const OFFSET_BITS: u32 = 20;
/// The number of handles that a packed place can contain.
const HANDLES_MAX: u32 = 1 << (64 - INDEX_BITS - OFFSET_BITS);

/// When more handles than this belong to closed segments, the timer queues are swept, however many
/// live entries they contain.
const CLOSED_MAX: u32 = 1 << 22;

/// Returns [`SEGMENT_BYTES`], or the sizes of a trial.
#[inline(always)]
pub(crate) fn segment_bytes() -> [usize; SEGMENT_BYTES.len()] {
    let [small, middle, large] = SEGMENT_BYTES;
    [Size::SmallSegment.or(small), Size::MiddleSegment.or(middle), large]
}

/// All segments of a partition, in use or kept for reuse.
#[derive(Debug)]
pub(crate) struct Segments {
    /// A free slot has no memory.
    pub slots: Slab<Segment>,
    pub tracker: Tracker<Share>,
    /// The first pooled segment of each size. Pooled segments keep their memory.
    pooled: [u32; SEGMENT_BYTES.len()],
    pub surplus: Surplus,
    /// How many pieces of memory have gone to the allocator since [`Segments::take_freed`] last
    /// returned true.
    pub freed: u32,
    pub(crate) handles: Handles,
    /// The number of messages that groups need, in all logs together.
    pub live: u64,
    /// Logs that keep dead segments.
    pub lingering: Lingering,
    /// The blobs to which messages refer.
    pub blobs: Blobs,
    /// `watched` is the number of queues with held puts. `room` has the slots of queues that may
    /// now have room for their held puts.
    pub watched: u32,
    pub room: VecDeque<u32>,
    /// Events that have not reached their sleeping requests yet.
    pub news: Vec<News>,
    /// What the ends of messages have left for their callers.
    pub notices: Vec<Notice>,
    /// The changes that a journal has to store.
    pub changes: Changes,
    pub partition: u8,
    /// The memory that the indexes of the queues may still use.
    pub spender: Spender,
    /// The cache of the shard, if payloads can be loaded from a data directory.
    pub cache: Option<Rc<Cache>>,
    /// The number of segments with an outline.
    pub outlined: u32,
    /// The memory of the wanted windows of these segments.
    pub wanted_bytes: Cell<usize>,
    /// Set while the store applies changes and keeps no payloads. It has the slots of the segments
    /// by their queue and first sequence, because changes name messages by their sequences.
    directory: Option<BTreeMap<(u32, u64), u32>>,
}

impl Segments {
    pub fn new(shard: u8) -> Self {
        Self {
            slots: Slab::new(),
            tracker: Tracker::default(),
            pooled: [NIL; SEGMENT_BYTES.len()],
            surplus: Surplus::new(SEGMENT_POOL_BYTES_MAX),
            freed: 0,
            handles: Handles::default(),
            live: 0,
            lingering: Lingering::default(),
            blobs: Blobs::new(shard),
            watched: 0,
            room: VecDeque::new(),
            news: Vec::new(),
            notices: Vec::new(),
            changes: Changes::default(),
            partition: shard,
            spender: Spender::default(),
            cache: None,
            outlined: 0,
            wanted_bytes: Cell::new(0),
            directory: None,
        }
    }

    /// Returns an empty segment for a queue, preferably the one of this size that was returned
    /// last. `size` is an index into [`SEGMENT_BYTES`].
    #[inline]
    pub fn open(&mut self, size: usize, queue: u32, first_sequence: u64) -> u32 {
        let cache = self.cache.as_ref().filter(|_| self.changes.is_stored(queue));
        let is_cached = cache.is_some();
        if self.directory.is_some() || cache.is_some_and(|cache| cache.is_overrun()) {
            return self.open_cold(size, queue, first_sequence);
        }
        let pooled = self.pooled[size];
        let slot = if pooled != NIL {
            self.pooled[size] = self[pooled].links.next;
            self.surplus.note_taken(segment_bytes()[size]);
            pooled
        } else {
            self.create(size)
        };
        self[slot].open(queue, first_sequence);
        if is_cached {
            self.count_cached(slot, segment_bytes()[size] as u64);
        }
        slot
    }

    /// Like [`Segments::open`], but the segment has no memory.
    #[cold]
    pub fn open_cold(&mut self, size: usize, queue: u32, first_sequence: u64) -> u32 {
        let slot = self.slots.reuse(Segment::bare);
        self[slot].begin_cold(segment_bytes()[size]);
        self[slot].open(queue, first_sequence);
        self[slot].is_replayed = self.changes.follows;
        self.outlined += 1;
        self.directory.iter_mut().for_each(|it| _ = it.insert((queue, first_sequence), slot));
        slot
    }

    /// Opens only cold segments and blobs from now on.
    pub fn keep_outlines(&mut self) {
        self.directory.get_or_insert_default();
        self.blobs.keeps_outlines = true;
    }

    /// Ends [`Segments::keep_outlines`].
    pub fn keep_payloads(&mut self) {
        (self.directory, self.blobs.keeps_outlines) = (None, false);
    }

    /// Returns true if new segments are cold.
    pub fn keeps_outlines(&self) -> bool {
        self.directory.is_some()
    }

    /// Returns adjacent live messages of a segment, without their history of deliveries.
    pub fn piece(&self, slot: u32, sequence: u64, count: u32) -> Piece {
        let offset = self[slot].offset_of(sequence);
        let bytes = match count {
            1 => self[slot].span(offset, 1),
            _ => self[slot].span_from(sequence, offset, count),
        };
        Piece { bytes, ..Piece::unseen(sequence, slot, offset, count) }
    }

    /// Cuts off and returns the messages of a piece before a sequence.
    #[inline]
    pub fn split(&self, piece: &mut Piece, sequence: u64) -> Piece {
        let count = (sequence.clamp(piece.sequence, piece.end()) - piece.sequence) as u32;
        let bytes = match count {
            0 => 0,
            _ if count == piece.count => piece.bytes,
            1 => self[piece.segment].span(piece.offset, 1),
            _ => self[piece.segment].seek(piece.position(), sequence) - piece.offset,
        };
        piece.split_front(count, bytes)
    }

    /// Returns the first message of a piece with at least the attributes that the server reads.
    pub fn traits_of(&self, piece: &Piece) -> Record<'_> {
        let segment = &self[piece.segment];
        segment.traits_of(segment.index(piece.sequence), piece.offset)
    }

    /// Returns the segment of a queue that has this sequence, if that is known without a search.
    pub fn known(&self, queue: u32, sequence: u64) -> Option<u32> {
        let (_, slot) = self.directory.as_ref()?.range(..=(queue, sequence)).next_back()?;
        (self[*slot].queue == queue && sequence < self[*slot].end()).then_some(*slot)
    }

    /// Counts the memory of an earlier cache in the present one, and forgets the loads of that one.
    pub fn recount_cached(&mut self) {
        let (Some(cache), partition) = (self.cache.clone(), self.partition) else { return };
        for slot in 0..self.slots.slots() as u32 {
            let segment = &mut self.slots[slot];
            for window in segment.windows_mut().into_iter().flat_map(|it| it.end_all_wants()) {
                let (first, number) = (window.indices.start, window.number);
                let bytes = window.memory.capacity() as u64;
                cache.count_window(WindowId { partition, slot, first, number }, bytes);
                window.is_counted = true;
            }
            segment.is_listed = false;
            let bytes = std::mem::take(&mut segment.cached_bytes);
            self.count_cached(slot, bytes);
        }
        self.blobs.recount_cached();
    }

    /// Updates the bytes for which a segment of a stored queue counts in the cache.
    #[inline(never)]
    pub fn count_cached(&mut self, slot: u32, bytes: u64) {
        let (Some(cache), segment) = (&self.cache, &mut self.slots[slot]) else { return };
        cache.count(&mut segment.cached_bytes, bytes);
        if bytes > 0 {
            segment.is_new = true;
            cache.list(&mut segment.is_listed, (self.partition, Cached::Segment(slot)));
        }
    }

    /// Makes a segment cold, and pools its memory.
    pub fn evict(&mut self, slot: u32) {
        self.count_cached(slot, 0);
        self.outlined += 1;
        let memory = self[slot].evict();
        self.pool(memory);
    }

    /// Returns a window, unless it was evicted or its segment has ended.
    pub fn window(&mut self, id: WindowId) -> Option<&mut Window> {
        self.slots.get(id.slot)?;
        self[id.slot].windows_mut()?.loaded_mut(id.first).filter(|it| it.number == id.number)
    }

    /// Returns true if [`Segments::window`] would find it.
    pub fn has_window(&self, id: &WindowId) -> bool {
        let segment = self.slots.get(id.slot).filter(|segment| segment.is_cold());
        segment
            .and_then(|it| it.windows().loaded(id.first))
            .is_some_and(|it| it.number == id.number)
    }

    /// Frees a window, unless it is gone.
    pub fn evict_window(&mut self, id: WindowId) {
        if self.window(id).is_some() {
            let windows = self[id.slot].windows_mut().expect("it has a window");
            let (before, window) = (windows.wanted_bytes(), windows.remove(id.first));
            *self.wanted_bytes.get_mut() -= before - windows.wanted_bytes();
            self.free_window(window);
        }
    }

    fn free_window(&mut self, Window { memory, is_counted, .. }: Window) {
        if let Some(cache) = self.cache.as_ref().filter(|_| is_counted) {
            cache.uncount_window(memory.capacity() as u64);
        }
        self.pool(Some(memory));
    }

    /// Returns memory for so many bytes, from the pool if they fill most of a segment.
    pub fn memory_for(&mut self, bytes: usize) -> SegmentMemory {
        let fits = |capacity: &usize| (capacity / 2 + 1..=*capacity).contains(&bytes);
        let Some(size) = segment_bytes().iter().position(fits) else {
            return SegmentMemory::to_be_filled(bytes);
        };
        let slot = self.pooled[size];
        if slot == NIL {
            return SegmentMemory::new(segment_bytes()[size]);
        }
        self.pooled[size] = self[slot].links.next;
        self.surplus.note_taken(segment_bytes()[size]);
        let memory = self[slot].strip().expect("a pooled segment has memory");
        self.slots.free(slot);
        memory
    }

    /// Pools memory that has left its segment, if it has a usual size and no send refers to it.
    pub fn pool(&mut self, memory: Option<SegmentMemory>) {
        let Some(mut memory) = memory.filter(|memory| !memory.is_pinned()) else { return };
        let capacity = memory.capacity();
        let Some(size) = segment_bytes().iter().position(|bytes| *bytes == capacity) else {
            return;
        };
        memory.clear();
        let slot = self.slots.reuse(Segment::bare);
        self[slot].fill(memory);
        self[slot].links.next = std::mem::replace(&mut self.pooled[size], slot);
        self.surplus.note_returned(capacity);
    }

    #[cold]
    fn create(&mut self, size: usize) -> u32 {
        let slot = self.slots.reuse(Segment::bare);
        self[slot].fill(SegmentMemory::new(segment_bytes()[size]));
        slot
    }

    /// Returns a segment to the pool. No message, cursor or send may refer to it. The pool keeps
    /// its memory for a while.
    #[inline]
    pub fn give_back(&mut self, slot: u32) {
        if self[slot].handle != NIL {
            self.close_handle(slot);
        }
        if !self[slot].is_plain() {
            let memory = self.strip(slot);
            return self.pool(memory);
        }
        if self[slot].cached_bytes > 0 {
            self.count_cached(slot, 0);
        }
        let segment = &mut self.slots[slot];
        self.tracker.note(&mut segment.is_changed, slot);
        segment.close();
        let capacity = segment.capacity() as usize;
        let size = segment_bytes().iter().position(|bytes| *bytes == capacity);
        let size = size.expect("a plain segment has a usual size");
        segment.links.next = std::mem::replace(&mut self.pooled[size], slot);
        self.surplus.note_returned(capacity);
    }

    /// Frees pooled memory that no queue has needed for a while, the largest segments first. Each
    /// call frees a limited amount.
    pub fn shrink(&mut self, now_ns: u64) {
        self.blobs.pool.shrink(now_ns);
        let (excess, mut freed) = (self.surplus.excess(now_ns), 0);
        while freed < excess {
            let Some(size) = self.pooled.iter().rposition(|first| *first != NIL) else { break };
            let slot = self.pooled[size];
            self.pooled[size] = self[slot].links.next;
            self.strip(slot);
            freed += segment_bytes()[size];
        }
        self.surplus.note_freed(freed);
        if self.shrinks_at().is_none() && self.surplus.is_small() {
            // A peak of memory use is over. Ask for the freed memory to be returned from the
            // allocator to the system.
            self.freed = u32::MAX;
        }
    }

    /// Returns true if the pools have memory.
    pub fn has_pooled(&self) -> bool {
        self.surplus.pooled() + self.blobs.pool.surplus.pooled() > 0
    }

    /// Frees unused slots of segments and blobs if most are unused.
    pub fn shrink_tables(&mut self) {
        let before = (self.slots.slots(), self.blobs.slots.slots());
        if self.slots.is_sparse(self.tracker.take_peak()) {
            // Pooled segments would keep their slots.
            self.surplus.release();
            self.slots.shrink(|segment| !segment.is_changed);
            self.tracker.truncate(self.slots.slots());
            self.lingering.new.shrink_to_fit();
            self.lingering.old.shrink_to_fit();
        }
        self.blobs.shrink_tables();
        let (segments, blobs) = (self.slots.slots(), self.blobs.slots.slots());
        if let Some(cache) = self.cache.as_ref().filter(|_| (segments, blobs) != before) {
            cache.retain(self.partition, |candidate| match candidate {
                Cached::Segment(slot) => (slot as usize) < segments,
                Cached::Blob(slot) => (slot as usize) < blobs,
            });
        }
    }

    /// Counts memory of a queue or a segment that has gone to the allocator.
    pub fn note_freed(&mut self) {
        self.freed = self.freed.saturating_add(1);
    }

    /// Like [`Segments::note_freed`], for so many bytes.
    pub fn note_freed_bytes(&mut self, bytes: u64) {
        self.freed = self.freed.saturating_add((bytes >> 10) as u32);
    }

    /// Returns true if at least `least` pieces of memory have gone to the allocator since this last
    /// returned true.
    #[inline]
    pub fn take_freed(&mut self, least: u32) -> bool {
        let are_many = self.freed >= least;
        if are_many {
            self.freed = 0;
        }
        are_many
    }

    /// Makes [`Segments::shrink`] return all unused memory without waiting.
    pub fn shrink_all(&mut self) {
        self.surplus.release();
        self.blobs.pool.shrink_all();
    }

    /// Returns when [`Segments::shrink`] has something to do next, if ever.
    #[inline]
    pub fn shrinks_at(&self) -> Option<u64> {
        let deadlines = [self.surplus.deadline(), self.blobs.pool.shrinks_at()];
        deadlines.into_iter().flatten().min()
    }

    /// Frees a segment of a deleted queue together with its messages and blobs. Subtracts the work
    /// from `left`, and returns false if that reached 0 before the segment was freed. The memory
    /// remains until the last send that refers to it has ended.
    fn discard(&mut self, slot: u32, left: &mut u32) -> bool {
        while *left > 0
            && let Some(blob) = self[slot].named.pop()
        {
            *left -= 1;
            self.blobs.let_go(blob);
        }
        if *left == 0 {
            return false;
        }
        *left -= 1;
        self[slot].give_up();
        if !self[slot].is_pinned() {
            self.give_back(slot);
            return true;
        }
        if self[slot].handle != NIL {
            self.close_handle(slot);
        }
        self.strip(slot);
        true
    }

    /// Frees the slot of a segment, and returns its memory.
    #[cold]
    fn strip(&mut self, slot: u32) -> Option<SegmentMemory> {
        self.count_cached(slot, 0);
        let Segment { queue, first_sequence, .. } = self[slot];
        if let Some(directory) = &mut self.directory
            && directory.get(&(queue, first_sequence)) == Some(&slot)
        {
            directory.remove(&(queue, first_sequence));
        }
        if let Some(windows) = self[slot].windows_mut().map(|windows| windows.take_all()) {
            self.outlined -= 1;
            *self.wanted_bytes.get_mut() -= self[slot].windows().wanted_bytes();
            windows.into_iter().for_each(|window| self.free_window(window));
        }
        let memory = self[slot].strip();
        self.note_freed();
        self.slots.free(slot);
        memory
    }

    /// Releases the blobs of the given messages, except for messages that are still needed or kept.
    /// Returns the bytes that these blobs counted towards the queue's limit. `stretch` is the index
    /// of the first message and the number of messages.
    #[cold]
    pub fn let_blobs_go(&mut self, slot: u32, first: u32, count: u32) -> u64 {
        let Self { slots, blobs, .. } = self;
        let Segment { named, done, .. } = &mut slots[slot];
        let mut counted = 0;
        named.let_go(first, count, |at| done.is_erased(at), |blob| counted += blobs.let_go(blob));
        counted
    }

    /// Returns the bytes that the blobs of these messages count towards the queue's limit.
    pub fn blob_bytes(&self, slot: u32, sequence: u64, count: u32) -> u64 {
        let named = self[slot].blobs_of(sequence, count);
        named.map(|blob| self.blobs.counted(blob)).sum()
    }

    /// Notes that a queue may have room for held puts. Does nothing if no queue has held puts.
    #[cold]
    pub fn note_room(&mut self, queue: u32) {
        if self.watched > 0 && self.room.back() != Some(&queue) {
            self.room.push_back(queue);
        }
    }

    /// Counts a new entry of a timer queue, and returns the message's place in packed form.
    pub fn note_entry(&mut self, spot: Spot) -> u64 {
        let segment = &mut self[spot.segment];
        let mut handle = segment.handle;
        if handle == NIL {
            handle = self.handles.all.insert(Handle { segment: spot.segment, entries: 0, dead: 0 });
            self[spot.segment].handle = handle;
        }
        self.handles.all[handle].entries += 1;
        spot.pack(handle)
    }

    /// Records that an entry of a timer queue has ended.
    pub fn entry_ended(&mut self, place: u64) {
        let (handle, _) = Spot::unpack(place);
        let known = &mut self.handles.all[handle];
        known.entries -= 1;
        let Handle { segment, entries, .. } = *known;
        if segment != NIL {
            let dead = dead_of(&self[segment], entries);
            return self.handles.count(handle, dead);
        }
        self.handles.count(handle, entries);
        if entries == 0 {
            self.handles.end(handle);
        }
    }

    /// Returns where the message of an entry is, if a group needs it or it is scheduled.
    pub fn spot(&self, place: u64) -> Option<Spot> {
        let spot = self.place(place)?;
        (!self[spot.segment].done.is_gone(spot.index)).then_some(spot)
    }

    /// Returns true if the message of an entry is held, or is kept for groups that are created
    /// later.
    pub fn holds(&self, place: u64) -> bool {
        let spot = self.place(place);
        spot.is_some_and(|spot| !self[spot.segment].done.is_erased(spot.index))
    }

    /// Returns where the message of an entry was put, unless its segment has been closed since.
    pub fn place(&self, place: u64) -> Option<Spot> {
        let (handle, spot) = Spot::unpack(place);
        let segment = self.handles.all[handle].segment;
        (segment != NIL).then_some(Spot { segment, ..spot })
    }

    /// Updates the number of dead entries after messages of a segment have gone.
    #[cold]
    pub fn count_dead(&mut self, slot: u32) {
        let segment = &self[slot];
        let handle = segment.handle;
        let dead = dead_of(segment, self.handles.all[handle].entries);
        self.handles.count(handle, dead);
    }

    /// Detaches the handle of a segment that is being closed. All of its entries are dead now.
    #[cold]
    fn close_handle(&mut self, slot: u32) {
        let handle = std::mem::replace(&mut self[slot].handle, NIL);
        let known = &mut self.handles.all[handle];
        known.segment = NIL;
        let entries = known.entries;
        self.handles.closed += 1;
        self.handles.count(handle, entries);
        if entries == 0 {
            self.handles.end(handle);
        }
    }

    /// Has a segment counted again if it has counted as a part of the one before it.
    pub(crate) fn separate(&mut self, slot: u32) {
        if slot != NIL && self.slots[slot].is_joined() {
            self.count_again(slot);
        }
    }

    /// Has a segment counted again, although it has not changed.
    pub(crate) fn count_again(&mut self, slot: u32) {
        self.tracker.note(&mut self.slots[slot].is_changed, slot);
    }
}

impl Log {
    /// Frees the segments of a deleted queue. Subtracts the work from `left`, and stops when that
    /// reaches 0.
    pub fn discard(&mut self, segments: &mut Segments, left: &mut u32) {
        while !self.pending_free.is_empty() {
            let next = segments[self.pending_free.first].links.next;
            if !segments.discard(self.pending_free.first, left) {
                return;
            }
            self.pending_free.first = next;
        }
        while !self.order.is_empty() {
            let next = segments[self.order.first].order.next;
            if !segments.discard(self.order.first, left) {
                return;
            }
            self.order.first = next;
        }
    }
}

index_by_slot!(Segments, Segment, tracker);

/// The place of a message: its segment, its index there, and the offset at which its record was
/// put.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Spot {
    pub segment: u32,
    pub index: u32,
    pub offset: u32,
}

const _: () = assert!(
    SEGMENT_BYTES[2] <= 1 << OFFSET_BITS
        && SEGMENT_BYTES[2] / RECORD_HEADER_BYTES <= 1 << INDEX_BITS,
    "a position and an offset in a segment fit their bits"
);

impl Spot {
    /// Packs the place for a timer queue. It then contains the handle of the segment instead of its
    /// slot.
    fn pack(self, handle: u32) -> u64 {
        assert!(
            handle < HANDLES_MAX && self.index < 1 << INDEX_BITS,
            "timer queues are swept in time"
        );
        let place = u64::from(handle) << INDEX_BITS | u64::from(self.index);
        place << OFFSET_BITS | u64::from(self.offset)
    }

    /// Returns the handle, and the place without its segment.
    fn unpack(place: u64) -> (u32, Self) {
        let offset = place as u32 & ((1 << OFFSET_BITS) - 1);
        let index = (place >> OFFSET_BITS) as u32 & ((1 << INDEX_BITS) - 1);
        ((place >> (INDEX_BITS + OFFSET_BITS)) as u32, Self { segment: NIL, index, offset })
    }
}

const _: () = assert!(CLOSED_MAX < HANDLES_MAX / 4, "a sweep ends before handles run out");

#[derive(Clone, Copy, Debug)]
struct Handle {
    /// The slot of the segment, or `NIL` once it is closed.
    segment: u32,
    /// The number of entries that refer to the handle, and how many of them are known to be dead.
    entries: u32,
    dead: u32,
}

/// The handles by which the entries of timer queues refer to segments, so that a segment can be
/// reused without searching for these entries.
///
/// Invariant: `dead` is the sum over all handles in use; `closed` counts the handles in use without
/// a segment.
///
/// An entry can stay in its timer queue for a hundred years after its message is gone, while the
/// segment is reused soon. So the entry names a handle instead of the segment.
///
/// A segment gets a handle with the first entry for one of its messages. The handle refers to the
/// segment until the segment is closed, and exists until its last entry has ended.
///
/// This table also counts dead entries, whose messages no longer exist. If a segment is closed, all
/// of its entries are dead. Otherwise, the table counts the number by which the entries exceed the
/// messages. When more than half of all entries are dead, the timer queues are swept (see
/// `time`). So their size, and that of this table, stays in proportion to the number of
/// messages held. The table needs at most 16 bytes for an entry, and usually 16 for a segment.
#[derive(Debug, Default)]
pub(crate) struct Handles {
    all: Slab<Handle>,
    closed: u32,
    dead: u64,
}

impl Handles {
    /// Frees the handle of a closed segment when no entry refers to it any more.
    fn end(&mut self, handle: u32) {
        self.closed -= 1;
        self.all.free(handle);
        if self.all.is_empty() {
            *self = Self::default();
        }
    }

    /// Sets the number of dead entries of a handle.
    fn count(&mut self, handle: u32, dead: u32) {
        let before = std::mem::replace(&mut self.all[handle].dead, dead);
        self.dead = self.dead - u64::from(before) + u64::from(dead);
    }

    /// Returns the number of entries that are known to be dead.
    pub fn dead(&self) -> u64 {
        self.dead
    }

    /// Returns true if so many handles belong to closed segments that the timer queues must be
    /// swept.
    pub fn are_too_many(&self) -> bool {
        self.closed > CLOSED_MAX
    }
}

/// Returns by how much the entries of a segment exceed its messages. At least that many entries are
/// dead.
fn dead_of(segment: &Segment, entries: u32) -> u32 {
    entries.saturating_sub(segment.live + segment.kept)
}

heap!(
    Segments: slots, tracker, handles, lingering, blobs, room, news, notices, changes, directory;
    each news, notices
);
heap!(Handles: all);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spot_is_packed_whole() {
        let most = ((1 << INDEX_BITS) - 1, (1 << OFFSET_BITS) - 1);
        for (handle, index, offset) in [(0, 0, 0), (HANDLES_MAX - 1, most.0, most.1), (7, 8, 9)] {
            let spot = Spot { segment: NIL, index, offset };
            assert_eq!(Spot::unpack(spot.pack(handle)), (handle, spot));
        }
    }
}
