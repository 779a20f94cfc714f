//! Memory as a cache of the data directory: which payloads a shard has in memory, and which ones
//! it has to load.
//!
//! The queues know no files. They name stored bytes by a [`Key`] and a position. A request that
//! needs a cold payload notes a [`Want`], changes nothing, and is repeated when the shard has
//! loaded it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};

use ringway_memory::SegmentMemory;
use ringway_protocol::{BlobId, Code, QueueId, Rejection};

use super::logs::priority_of;
use super::segment::moves::Moves;
use super::segments::Segments;
use crate::containers::slab::NIL;
use crate::limits::{READ_AHEAD_SEGMENTS, SEGMENT_BYTES};

/// Refuses a request for now, because a payload has to be loaded. No client sees it.
pub const COLD: Rejection =
    Rejection::new(Code::Overloaded, "a payload is being read from the disk");

/// Names stored bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Key {
    /// The records of a queue in the log with this number. Positions are sequences.
    Log(u64, u8),
    /// A blob. Positions are offsets.
    Blob(u64),
    /// A part of an instance, by the queue of its workflow and a hash. Positions are offsets.
    Part(u64, u64),
}

impl Key {
    /// Returns the key of a queue's record with this sequence.
    pub fn of_record(queue: QueueId, sequence: u64) -> Self {
        Self::Log(queue.0, priority_of(sequence) as u8)
    }
}

/// Consecutive positions of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoredRun {
    /// The key.
    pub key: Key,
    /// The first position.
    pub first: u64,
    /// The number of positions.
    pub count: u32,
}

/// Something that has to be loaded.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Want {
    /// A segment, by its partition and slot.
    Segment(u8, u32),
    /// The bytes of a blob from one offset to another.
    Blob(u64, u64, u64),
    /// The payloads of a finished instance, by the queue of its workflow and its id.
    Instance(QueueId, String),
}

impl Want {
    /// Returns the partition of its store.
    pub fn partition(&self) -> usize {
        match self {
            Self::Segment(partition, _) => usize::from(*partition),
            Self::Blob(id, ..) => BlobId(*id).partition(),
            Self::Instance(queue, _) => queue.partition(),
        }
    }
}

/// The slot of something that holds cached memory.
#[derive(Clone, Copy, Debug)]
pub enum Cached {
    /// A segment.
    Segment(u32),
    /// A blob.
    Blob(u32),
}

/// The cache of a shard, which all of its stores share.
#[derive(Debug, Default)]
pub struct Cache {
    /// The bytes of memory that could be evicted, and how many of them were loaded.
    bytes: Cell<u64>,
    loaded_bytes: Cell<u64>,
    bytes_max: Cell<u64>,
    /// The bytes of the last load. They may exceed the limit, so that they stay until they are
    /// used.
    pub(crate) last_bytes: Cell<u64>,
    /// The candidates for eviction with their partitions, oldest first.
    order: RefCell<VecDeque<(u8, Cached)>>,
    /// The wants that are not being loaded yet, and all that are not over.
    waiting: RefCell<VecDeque<Want>>,
    pending: RefCell<BTreeSet<Want>>,
    /// Like `waiting`, for segments that no request needs yet.
    ahead: RefCell<VecDeque<Want>>,
    last: RefCell<Option<Want>>,
    /// Segments that were demanded and loaded, but not used yet: until when they are held, their
    /// partitions and slots. They do not count, or other loads could always evict them first.
    pub(crate) held: RefCell<Vec<(u64, u8, u32)>>,
    /// Blobs that have begun or ceased to outlive their messages.
    pins: RefCell<Vec<(BlobId, bool)>>,
}

impl Cache {
    /// Sets the bytes above which memory is evicted.
    pub fn set_bytes_max(&self, bytes: u64) {
        self.bytes_max.set(bytes);
    }

    /// Returns true if memory has to be evicted.
    #[inline]
    pub fn is_over(&self) -> bool {
        self.bytes.get() > self.bytes_max.get().saturating_add(self.last_bytes.get())
    }

    /// Removes and returns the next candidate for `Store::evict`, with its partition.
    pub fn next_candidate(&self) -> Option<(u8, Cached)> {
        self.order.borrow_mut().pop_front()
    }

    /// Returns when [`Cache::release_held`] has to be called at the latest.
    pub fn held_until_ns(&self) -> Option<u64> {
        self.held.borrow().first().map(|(until_ns, ..)| *until_ns)
    }

    /// Returns true if a want waits for its load to begin.
    #[inline]
    pub fn has_wants(&self) -> bool {
        self.has_demands() || !self.ahead.borrow().is_empty()
    }

    /// Returns true if a request waits for such a want.
    #[inline]
    pub fn has_demands(&self) -> bool {
        !self.waiting.borrow().is_empty()
    }

    /// Removes and returns the oldest demand, or else a segment ahead if `reads_ahead`.
    /// [`Cache::end`] has to be called for it.
    pub fn next_want(&self, reads_ahead: bool) -> Option<Want> {
        let ahead = || self.ahead.borrow_mut().pop_front_if(|_| reads_ahead);
        self.waiting.borrow_mut().pop_front().or_else(ahead)
    }

    /// Notes that a want is over, so that it can be noted again.
    pub fn end(&self, want: &Want) {
        self.pending.borrow_mut().remove(want);
    }

    /// Returns the want of the last request that was refused with [`COLD`].
    pub fn last_want(&self) -> Option<Want> {
        self.last.take()
    }

    /// Removes and returns the blobs that have begun (true) or ceased to outlive their messages.
    pub fn take_pins(&self) -> Vec<(BlobId, bool)> {
        self.pins.take()
    }

    pub(crate) fn pin(&self, blob: BlobId, is_pinned: bool) {
        self.pins.borrow_mut().push((blob, is_pinned));
    }

    /// Notes what a request needs.
    pub(crate) fn demand(&self, want: Want) {
        self.last.replace(Some(want.clone()));
        let mut ahead = self.ahead.borrow_mut();
        let was_ahead = ahead.iter().position(|it| *it == want).and_then(|at| ahead.remove(at));
        if was_ahead.is_some() || self.pending.borrow_mut().insert(want.clone()) {
            self.waiting.borrow_mut().push_back(want);
        }
    }

    fn want_ahead(&self, want: Want) {
        if self.pending.borrow_mut().insert(want.clone()) {
            self.ahead.borrow_mut().push_back(want);
        }
    }

    /// Returns false if half of the cache is loaded, or is about to be. Further segments would only
    /// replace those of other consumers.
    fn has_room_ahead(&self) -> bool {
        let planned = (self.pending.borrow().len() * SEGMENT_BYTES[2]) as u64;
        2 * (self.loaded_bytes.get() + planned) < self.bytes_max.get()
    }

    /// Changes the bytes for which a segment or a blob counts.
    pub(crate) fn count(&self, counted: &mut u64, bytes: u64, is_loaded: bool) {
        let before = std::mem::replace(counted, bytes);
        self.bytes.update(|sum| sum - before + bytes);
        if is_loaded {
            self.loaded_bytes.update(|sum| sum - before + bytes);
        }
    }

    /// Adds a candidate for eviction, unless it `is_listed`.
    pub(crate) fn list(&self, is_listed: &mut bool, candidate: (u8, Cached)) {
        if !std::mem::replace(is_listed, true) {
            self.order.borrow_mut().push_back(candidate);
        }
    }
}

/// What has to be read for a [`Want`].
#[derive(Debug)]
pub struct Load {
    /// The stored bytes, in the order in which they are appended to `memory`.
    pub runs: Vec<StoredRun>,
    /// Their sum.
    pub bytes: usize,
    /// Memory with room for them.
    pub memory: SegmentMemory,
    pub(crate) segment: Option<SegmentLoad>,
}

/// What a segment was when its load began.
#[derive(Debug)]
pub(crate) struct SegmentLoad {
    pub queue: QueueId,
    pub first: u64,
    pub stretches: Vec<(u32, u32)>,
    pub moves: Moves,
}

impl Load {
    /// Returns the queue, if a segment is loaded.
    pub fn queue(&self) -> Option<QueueId> {
        self.segment.as_ref().map(|segment| segment.queue)
    }

    pub(crate) fn new(runs: Vec<StoredRun>) -> Self {
        let bytes = runs.iter().map(|run| run.count as usize).sum();
        Self { runs, bytes, memory: SegmentMemory::new(bytes.max(1)), segment: None }
    }
}

impl Segments {
    /// Returns true if the records of a segment are in memory. Otherwise notes that they are
    /// wanted.
    #[inline]
    pub fn is_ready(&self, slot: u32) -> bool {
        self[slot].outline().is_none() || self.is_loaded(slot)
    }

    fn is_loaded(&self, slot: u32) -> bool {
        self[slot].was_used.set(true);
        if let Some(cache) = self.cache.as_ref().filter(|_| self[slot].is_cold()) {
            cache.demand(Want::Segment(self.partition, slot));
        }
        !self[slot].is_cold()
    }

    /// Wants the segments after one that a cursor has reached.
    pub fn read_ahead(&self, mut slot: u32) {
        let Some(cache) = &self.cache else { return };
        if !cache.has_room_ahead() || self[slot].has_read_ahead.replace(true) {
            return;
        }
        for _ in (0..READ_AHEAD_SEGMENTS).take_while(|_| cache.has_room_ahead()) {
            slot = self[slot].order.next;
            // Loading the last segment would close it.
            if slot == NIL || self[slot].order.next == NIL {
                return;
            }
            if self[slot].is_cold() {
                cache.want_ahead(Want::Segment(self.partition, slot));
            }
        }
    }

    /// Updates the bytes for which a segment of a stored queue counts in the cache.
    #[inline(never)]
    pub fn count_cached(&mut self, slot: u32, bytes: u64) {
        let (Some(cache), segment) = (&self.cache, &mut self.slots[slot]) else { return };
        let is_loaded = segment.outline().is_some();
        cache.count(&mut segment.cached_bytes, bytes, is_loaded);
        if bytes > 0 {
            segment.was_used.set(true);
            cache.list(&mut segment.is_listed, (self.partition, Cached::Segment(slot)));
        }
    }
}
