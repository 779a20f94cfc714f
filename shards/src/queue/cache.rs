//! Memory as a cache of the data directory: which payloads a shard has in memory, and which ones
//! it has to load.
//!
//! The queues know no files. They name stored bytes by a [`Key`] and a position. A request that
//! needs a cold payload notes a [`Want`], changes nothing, and is repeated when the shard has
//! loaded it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

use ringway_protocol::request::{Range, Ranges, Settle};
use ringway_protocol::{BlobId, Code, QueueId, Rejection};

use super::Store;
use super::changes::Change;
use super::log::logs::priority_of;
use super::log::piece::{FreeRun, Piece};
use super::log::segment::Place;
use super::log::segment::moves::Moves;
use super::log::segments::Segments;
use super::settle::LOADED_MS;
use super::slab::NIL;
use super::stores::Stores;
use crate::limits::{READ_AHEAD_SEGMENTS, SEGMENT_BYTES};
use crate::world::{Now, SegmentMemory};

/// Refuses a request for now, because a payload has to be loaded. No client sees it.
pub const COLD: Rejection =
    Rejection::new(Code::Overloaded, "a payload is being read from the disk");

/// Nanoseconds for which a loaded segment waits for the timer that has demanded it.
const HELD_NS: u64 = 3 * LOADED_MS as u64 * 1_000_000;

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
    last_bytes: Cell<u64>,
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
    held: RefCell<Vec<(u64, u8, u32)>>,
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

    /// Removes and returns the next candidate for [`Store::evict`], with its partition.
    pub fn next_candidate(&self) -> Option<(u8, Cached)> {
        self.order.borrow_mut().pop_front()
    }

    /// Returns when [`Cache::release_held`] has to be called at the latest.
    pub fn held_until_ns(&self) -> Option<u64> {
        self.held.borrow().first().map(|(until_ns, ..)| *until_ns)
    }

    /// Lets the held segments count that were used, or have waited too long for that.
    pub fn release_held(&self, stores: &mut Stores, now_ns: u64) {
        self.held.borrow_mut().retain(|&(until_ns, partition, slot)| {
            let segments = &mut stores.at(partition.into()).segments;
            let Some(segment) = segments.slots.get(slot) else { return false };
            let bytes = segment.loaded_bytes();
            let stays = bytes > 0 && now_ns < until_ns && !segment.was_used.get();
            if bytes > 0 && !stays {
                segments.count_cached(slot, bytes);
            }
            stays
        });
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

    pub(super) fn pin(&self, blob: BlobId, is_pinned: bool) {
        self.pins.borrow_mut().push((blob, is_pinned));
    }

    /// Notes what a request needs.
    pub(super) fn demand(&self, want: Want) {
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
    pub(super) fn count(&self, counted: &mut u64, bytes: u64, is_loaded: bool) {
        let before = std::mem::replace(counted, bytes);
        self.bytes.update(|sum| sum - before + bytes);
        if is_loaded {
            self.loaded_bytes.update(|sum| sum - before + bytes);
        }
    }

    /// Adds a candidate for eviction, unless it `is_listed`.
    pub(super) fn list(&self, is_listed: &mut bool, candidate: (u8, Cached)) {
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
    segment: Option<SegmentLoad>,
}

/// What a segment was when its load began.
#[derive(Debug)]
struct SegmentLoad {
    queue: QueueId,
    first: u64,
    stretches: Vec<(u32, u32)>,
    moves: Moves,
}

impl Load {
    /// Returns the queue, if a segment is loaded.
    pub fn queue(&self) -> Option<QueueId> {
        self.segment.as_ref().map(|segment| segment.queue)
    }

    pub(super) fn new(runs: Vec<StoredRun>) -> Self {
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

/// Evicts and loads payloads.
impl Store {
    /// Lets a store that applies changes keep no payloads, because they can be loaded later.
    pub fn keep_outlines(&mut self) {
        self.segments.keep_outlines();
    }

    /// Lets the memory of stored payloads be part of a cache.
    pub fn use_cache(&mut self, cache: Rc<Cache>) {
        self.segments.blobs.cache = Some(cache.clone());
        self.segments.cache = Some(cache);
    }

    /// Returns true if the next messages of a queue's default group have to be loaded, and notes
    /// that.
    pub fn is_next_cold(&mut self, queue: QueueId) -> bool {
        let Self { catalog, segments, .. } = self;
        let Ok(queue) = catalog.get_mut(queue) else { return false };
        if segments.outlined == 0 || queue.groups.get(0).is_none() || queue.offered(0) == 0 {
            return false;
        }
        queue
            .logs
            .urgent_first()
            .any(|priority| queue.logs.at_mut(priority).is_next_cold(segments, 0))
    }

    /// Frees the memory of a candidate, unless it was used since it last was one.
    pub fn evict(&mut self, candidate: Cached) {
        let slot = match candidate {
            Cached::Blob(slot) => return self.segments.blobs.evict(slot),
            Cached::Segment(slot) => slot,
        };
        let segment = &mut self.segments[slot];
        segment.is_listed = false;
        let (bytes, was_used) = (segment.cached_bytes, segment.was_used.get());
        if bytes > 0 && was_used {
            self.segments.count_cached(slot, bytes);
            self.segments[slot].was_used.set(false);
        } else if bytes > 0 {
            self.segments.evict(slot);
        }
    }

    /// Returns what has to be read for a want, or `None` if it is not needed any more.
    pub fn begin_load(&mut self, want: &Want) -> Option<Load> {
        match want {
            Want::Segment(_, slot) => self.begin_segment(*slot),
            Want::Blob(id, from, to) => self.segments.blobs.begin_load(BlobId(*id), (*from, *to)),
            Want::Instance(queue, id) => self.begin_instance(*queue, id),
        }
    }

    /// Returns the queue of a segment if it is cold and has messages.
    fn queue_of_cold(&self, slot: u32) -> Option<QueueId> {
        let segment = self.segments.slots.get(slot)?;
        let is_in_log = matches!(segment.place, Place::Open | Place::Sparse);
        let is_wanted = is_in_log && segment.is_cold() && segment.bytes_of_use() > 0;
        is_wanted.then(|| self.catalog.find(segment.queue)).flatten().map(|queue| queue.id)
    }

    fn begin_segment(&mut self, slot: u32) -> Option<Load> {
        let queue = self.queue_of_cold(slot)?;
        let first_sequence = self.segments[slot].first_sequence;
        let log = self.catalog.at_mut(queue.slot() as u32).logs.of_mut(first_sequence);
        log.close_if_tail(&mut self.segments, slot);
        let segment = &self.segments[slot];
        let runs = segment.stored_runs().map(|(_, count, first)| StoredRun {
            key: Key::of_record(queue, first),
            first,
            count,
        });
        let (runs, bytes) = (runs.collect(), segment.bytes_of_use() as usize);
        let (stretches, moves) = (segment.stretches().collect(), segment.plan_load());
        let segment = Some(SegmentLoad { queue, first: first_sequence, stretches, moves });
        let memory = match bytes > SEGMENT_BYTES[2] / 2 {
            true => self.segments.largest_memory(),
            false => SegmentMemory::new(bytes),
        };
        Some(Load { runs, bytes, memory, segment })
    }

    /// Uses what was read for a want. `lost` has the positions whose bytes are damaged, counted
    /// through all runs; their messages are removed. Returns their sequences.
    pub fn end_load(&mut self, want: &Want, load: Load, lost: &[(u32, u32)], now: Now) -> Vec<u64> {
        let bytes = load.memory.capacity() as u64;
        self.segments.cache.iter().for_each(|cache| cache.last_bytes.set(bytes));
        let slot = match want {
            Want::Segment(_, slot) => *slot,
            Want::Blob(id, from, _) => {
                let memory = lost.is_empty().then_some(load.memory);
                self.segments.blobs.end_load(BlobId(*id), *from, memory);
                return Vec::new();
            }
            Want::Instance(queue, id) => {
                self.end_instance((*queue, id), lost.is_empty().then_some(load));
                return Vec::new();
            }
        };
        let (Some(queue), Some(SegmentLoad { queue: wanted, first, stretches, moves })) =
            (self.queue_of_cold(slot), load.segment)
        else {
            return Vec::new();
        };
        let mut removed = Vec::new();
        // Another segment may have got the slot meanwhile.
        let is_same = (queue, self.segments[slot].first_sequence) == (wanted, first);
        if is_same && lost.is_empty() {
            self.segments[slot].load(moves, load.memory);
            let is_demanded = self.segments[slot].was_used.replace(false);
            match self.segments.cache.as_ref().filter(|_| is_demanded) {
                Some(cache) => {
                    cache.held.borrow_mut().push((now.ns + HELD_NS, self.segments.partition, slot))
                }
                None => self.segments.count_cached(slot, bytes),
            }
        } else if is_same {
            let is_lost =
                |at: u32| lost.iter().any(|(from, count)| at.wrapping_sub(*from) < *count);
            let indices = stretches.iter().flat_map(|(index, count)| *index..index + count);
            let indices = indices.zip(0..).filter(|(_, at)| is_lost(*at));
            let sequences: Vec<u64> = indices.map(|(index, _)| first + u64::from(index)).collect();
            removed = self.lose(queue, &sequences, now);
        }
        self.offer_all(queue);
        removed
    }

    /// Removes messages of one segment whose records are damaged, whatever their state. Returns
    /// those that a group still needed.
    fn lose(&mut self, id: QueueId, sequences: &[u64], now: Now) -> Vec<u64> {
        self.finish_purges(id);
        self.release_waiting_of(id);
        self.end_leases_of(id, sequences, now);
        let (queue, mut removed) = (id.slot() as u32, Vec::new());
        let Self { catalog, segments, .. } = self;
        for sequence in sequences.iter().copied() {
            let found = catalog.at_mut(queue);
            let log = found.logs.of_mut(sequence);
            let slot = log.find(segments, sequence);
            let Some(slot) = slot.filter(|slot| segments[*slot].first_sequence <= sequence) else {
                continue;
            };
            if !segments[slot].is_gone(sequence) {
                removed.push(sequence);
                let run = FreeRun { sequence, slot, count: 1 };
                found.remove_all(segments, &[run], |group, count| {
                    group.counters.removed += u64::from(count);
                });
            } else if segments[slot].done.is_kept(segments[slot].index(sequence)) {
                segments.changes.record(|| Change::Forgotten {
                    queue,
                    sequence,
                    end: sequence + 1,
                });
                log.erase(segments, &Piece::unseen((sequence, slot, 0), 1));
            }
        }
        self.catalog.at(queue).check();
        self.stir(id, now.ns);
        removed
    }

    /// Returns these messages to their groups if they are leased.
    fn end_leases_of(&mut self, queue: QueueId, sequences: &[u64], now: Now) {
        let mut leased = Vec::new();
        for (_, lease) in self.leases.iter_from(0).filter(|it| it.1.queue == queue.slot() as u32) {
            let all = lease.pieces().flat_map(|it| (it.sequence..).take(it.count as usize));
            let named =
                all.zip(0..).filter(|(sequence, _)| sequences.binary_search(sequence).is_ok());
            leased.extend(named.map(|(_, index)| (lease.id, index)));
        }
        for (lease, first) in leased {
            let mut room = [0; 8];
            let ranges = Ranges::one(Range { first, count: 1 }, &mut room);
            let settle = Settle { queue, lease, ranges, delay_ms: 0 };
            self.return_unbegun(&settle, now, &mut Vec::new()).expect("the queue exists");
        }
    }
}
