//! Memory as a cache of the data directory: which payloads a shard has in memory, and which ones
//! it has to load.
//!
//! The queues know no files. They name stored bytes by a [`Key`] and a position. A request that
//! needs a cold payload notes a [`Want`], changes nothing, and is repeated when the shard has
//! loaded it.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeSet, VecDeque};

use ringway_memory::SegmentMemory;
use ringway_protocol::{BlobId, Code, QueueId, Rejection};

use super::logs::priority_of;
use super::readers::Readers;
use super::records::Recent;
use super::segment::cold::Arrangement;
use crate::limits::SEGMENT_BYTES;

/// Bytes for which a window counts beside its records, as long as it is listed.
const WINDOW_OVERHEAD_BYTES: u64 = 256;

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
    /// The finished instances (0) or the notes of finished jobs (1) of a queue, by their offsets.
    History(u64, u8),
}

impl Key {
    /// Returns the key of a queue's record with this sequence.
    pub fn of_record(queue: QueueId, sequence: u64) -> Self {
        Self::Log(queue.0, priority_of(sequence) as u8)
    }

    /// Returns the numbers by which files and other hosts name it. The first one is its kind.
    pub fn numbers(self) -> impl Iterator<Item = u64> {
        let (kind, first, second) = match self {
            Self::Log(queue, log) => (1, queue, Some(log.into())),
            Self::Blob(blob) => (2, blob, None),
            Self::Part(queue, hash) => (3, queue, Some(hash)),
            Self::History(queue, kind) => (4, queue, Some(kind.into())),
        };
        [kind, first].into_iter().chain(second)
    }

    /// Returns the key of a kind, with the numbers that `next` returns.
    pub fn from_numbers(kind: u64, mut next: impl FnMut() -> Option<u64>) -> Option<Self> {
        match kind {
            1 => Some(Self::Log(next()?, next()?.try_into().ok()?)),
            2 => Some(Self::Blob(next()?)),
            3 => Some(Self::Part(next()?, next()?)),
            4 => Some(Self::History(next()?, next()?.try_into().ok()?)),
            _ => None,
        }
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

/// Names a window: some records of a cold segment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct WindowId {
    pub(crate) partition: u8,
    pub(crate) slot: u32,
    /// The index of its first message.
    pub(crate) first: u32,
    /// Counts the windows of the shard, because slots are used again.
    pub(crate) number: u32,
}

/// Something that has to be loaded.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Want {
    /// Records of a segment.
    Window(WindowId),
    /// The bytes of a blob from one offset to another.
    Blob(u64, u64, u64),
    /// The payloads of a finished instance, by the queue of its workflow and its id.
    Instance(QueueId, String),
    /// The notes of the jobs whose ids have these hashes; all, or only those that a list shows.
    Notes(QueueId, Vec<u128>, bool),
}

impl Want {
    /// Returns the partition of its store.
    pub fn partition(&self) -> usize {
        match self {
            Self::Window(id) => id.partition.into(),
            Self::Blob(id, ..) => BlobId(*id).partition(),
            Self::Instance(queue, _) | Self::Notes(queue, ..) => queue.partition(),
        }
    }
}

/// The slot of something that holds cached memory.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cached {
    Segment(u32),
    Blob(u32),
}

/// The cache of a shard, which all of its stores share.
///
/// Segments and blobs are in it from their puts on, and windows from their loads on. Readers have
/// at most half of it ahead of them, so the oldest window is seldom needed any more.
#[derive(Debug, Default)]
pub struct Cache {
    /// The bytes of memory that could be evicted, and those of windows among them.
    bytes: Cell<u64>,
    window_bytes: Cell<u64>,
    bytes_max: Cell<u64>,
    /// The bytes of the last load of a blob. They may exceed the limit, so that they stay until
    /// they are used.
    pub(crate) last_bytes: Cell<u64>,
    /// The candidates for eviction, oldest first.
    order: RefCell<VecDeque<(u8, Cached)>>,
    windows: RefCell<VecDeque<WindowId>>,
    /// The demands that are not being loaded yet, and those for blobs and instances that are not
    /// over.
    waiting: RefCell<VecDeque<Want>>,
    pending: RefCell<BTreeSet<Want>>,
    /// Like `waiting`, for windows that no request needs yet.
    ahead: RefCell<VecDeque<WindowId>>,
    last: RefCell<Option<Want>>,
    last_number: Cell<u32>,
    readers: RefCell<Readers>,
    /// Windows that were demanded and loaded, but not used yet, and until when they are held. They
    /// do not count, or other loads could always evict them first.
    pub(crate) held: RefCell<Vec<(u64, WindowId)>>,
    /// Blobs that have begun or ceased to outlive their messages.
    pins: RefCell<Vec<(BlobId, bool)>>,
    pub(crate) records: RefCell<Recent>,
}

impl Cache {
    /// Sets the bytes above which memory is evicted.
    pub fn set_bytes_max(&self, bytes: u64) {
        self.bytes_max.set(bytes);
        self.readers().bytes_max = bytes / 2;
    }

    /// Returns the bytes of memory that could be evicted.
    pub fn bytes(&self) -> u64 {
        self.bytes.get()
    }

    pub(crate) fn bytes_max(&self) -> u64 {
        self.bytes_max.get()
    }

    /// Lets loaded records of history be evicted, after the requests that have wanted them.
    pub fn release_records(&self) {
        let mut recent = self.records.borrow_mut();
        recent.is_held = false;
        recent.trim();
    }

    /// Returns true if memory has to be evicted.
    #[inline]
    pub fn is_over(&self) -> bool {
        self.bytes.get() > self.bytes_max.get().saturating_add(self.last_bytes.get())
    }

    /// Returns true if the puts of one turn are so far ahead of the eviction that further segments
    /// should get no memory.
    pub(crate) fn is_overrun(&self) -> bool {
        let excess = self.bytes.get().saturating_sub(self.bytes_max.get());
        excess > self.bytes_max.get() / 4 + 4 * SEGMENT_BYTES[2] as u64
    }

    /// Returns true if so many whole segments could be loaded, and would stay until they are
    /// needed.
    pub(crate) fn has_room_for(&self, segments: u32) -> bool {
        let (one, quarter) = (SEGMENT_BYTES[2] as u64, self.bytes_max.get() / 4);
        let most = (u64::from(segments) * one).max(self.window_bytes.get() + one);
        most < quarter && !self.has_demands()
    }

    /// Returns true if a window should be evicted before the next candidate. They keep most of the
    /// cache while the shard `is_reading`.
    pub(crate) fn prefers_window(&self, is_reading: bool) -> bool {
        let kept = if is_reading { self.bytes_max.get() / 4 * 3 } else { 0 };
        self.window_bytes.get() > if self.order.borrow().is_empty() { 0 } else { kept }
    }

    /// Removes and returns the next segment or blob for eviction, with its partition.
    pub(crate) fn next_candidate(&self) -> Option<(u8, Cached)> {
        self.order.borrow_mut().pop_front()
    }

    /// Removes and returns the oldest window if `is_due` returns true for it. It may be gone.
    pub(crate) fn next_window(&self, is_due: impl FnOnce(WindowId) -> bool) -> Option<WindowId> {
        let id = self.windows.borrow_mut().pop_front_if(|id| is_due(*id))?;
        self.uncount_window(WINDOW_OVERHEAD_BYTES);
        Some(id)
    }

    /// Returns when [`Cache::release_held`] has to be called at the latest.
    pub fn held_until_ns(&self) -> Option<u64> {
        self.held.borrow().first().map(|(until_ns, _)| *until_ns)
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

    /// Removes and returns the oldest demand, or else a window ahead if `reads_ahead`.
    /// [`Cache::end`] has to be called for it.
    pub fn next_want(&self, reads_ahead: bool) -> Option<Want> {
        let ahead = || self.ahead.borrow_mut().pop_front_if(|_| reads_ahead).map(Want::Window);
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

    /// Notes the blob or the instance that a request needs.
    pub(crate) fn demand(&self, want: Want) {
        self.last.replace(Some(want.clone()));
        if self.pending.borrow_mut().insert(want.clone()) {
            self.waiting.borrow_mut().push_back(want);
        }
    }

    /// Wants the window that begins with a message of a segment. Returns its number.
    pub(crate) fn want_window(&self, partition: u8, slot: u32, first: u32) -> u32 {
        self.last_number.update(|number| number.wrapping_add(1));
        let number = self.last_number.get();
        self.ahead.borrow_mut().push_back(WindowId { partition, slot, first, number });
        number
    }

    /// Notes that a request needs a wanted window.
    pub(crate) fn demand_window(&self, id: WindowId, was_demanded: bool) {
        self.last.replace(Some(Want::Window(id)));
        let mut ahead = self.ahead.borrow_mut();
        // They are in the order of their numbers. A window that is not among them is being loaded.
        let order = |it: &WindowId| it.number.wrapping_sub(id.number).cast_signed().cmp(&0);
        if !was_demanded && let Ok(at) = ahead.binary_search_by(order) {
            self.waiting.borrow_mut().extend(ahead.remove(at).map(Want::Window));
        }
    }

    pub(crate) fn readers(&self) -> RefMut<'_, Readers> {
        self.readers.borrow_mut()
    }

    /// Changes the bytes for which a segment or a blob counts.
    pub(crate) fn count(&self, counted: &mut u64, bytes: u64) {
        let before = std::mem::replace(counted, bytes);
        self.bytes.update(|sum| sum - before + bytes);
    }

    /// Counts the memory of a window, and makes it a candidate for eviction.
    pub(crate) fn count_window(&self, id: WindowId, bytes: u64) {
        self.windows.borrow_mut().push_back(id);
        for sum in [&self.bytes, &self.window_bytes] {
            sum.update(|sum| sum + bytes + WINDOW_OVERHEAD_BYTES);
        }
        self.readers().note_loaded(bytes);
    }

    /// Notes that counted memory of a window is free.
    pub(crate) fn uncount_window(&self, bytes: u64) {
        [&self.bytes, &self.window_bytes].iter().for_each(|sum| sum.update(|sum| sum - bytes));
    }

    /// Forgets the candidates of a partition whose slots are gone.
    pub(crate) fn retain(&self, partition: u8, exists: impl Fn(Cached) -> bool) {
        let mut order = self.order.borrow_mut();
        order.retain(|(of, candidate)| *of != partition || exists(*candidate));
        order.shrink_to_fit();
    }

    /// Frees what a quiet shard still knows of its readers, and of the windows that are gone.
    pub(crate) fn shrink(&self, exists: impl Fn(&WindowId) -> bool) {
        let mut windows = self.windows.borrow_mut();
        let before = windows.len();
        windows.retain(exists);
        windows.shrink_to_fit();
        self.uncount_window((before - windows.len()) as u64 * WINDOW_OVERHEAD_BYTES);
        self.waiting.borrow_mut().shrink_to_fit();
        self.ahead.borrow_mut().shrink_to_fit();
        self.readers().clear();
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
    pub(crate) window: Option<WindowLoad>,
    /// A copy of `runs`, if they are records of history.
    pub(crate) records: Vec<StoredRun>,
}

/// The messages of a window when its load began.
#[derive(Debug)]
pub(crate) struct WindowLoad {
    pub queue: QueueId,
    pub stretches: Vec<(u32, u32)>,
    pub arrangement: Arrangement,
}

impl Load {
    /// Returns the queue, if records are loaded.
    pub fn queue(&self) -> Option<QueueId> {
        self.window.as_ref().map(|window| window.queue)
    }

    pub(crate) fn new(runs: Vec<StoredRun>) -> Self {
        let bytes = runs.iter().map(|run| run.count as usize).sum();
        Self {
            runs,
            bytes,
            memory: SegmentMemory::new(bytes.max(1)),
            window: None,
            records: Vec::new(),
        }
    }

    pub(crate) fn of_records(records: Vec<StoredRun>) -> Option<Self> {
        (!records.is_empty()).then(|| Self { records: records.clone(), ..Self::new(records) })
    }
}
