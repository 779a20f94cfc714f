//! Stores timers in sixteen bytes each, so that there can be ten million of them. They cannot be
//! cancelled one by one.
//!
//! This is a hierarchical timing wheel with ticks of about a millisecond, like the one for leases
//! and waiting requests. But a slot contains chunks of entries instead of a linked list. Each level
//! has two blocks of 64 slots: the block of the current time, and the next one.
//!
//! ```text
//! level 1   |  block 7: slots 448 to 511           |  block 8: slots 512 to 575           |
//! level 0                  |  slot 470's ticks  |  slot 471's ticks  |
//!                                     ^ now
//! ```
//!
//! While the time of one slot passes, the entries of the next slot move down a level. So all of
//! them have moved when their slot begins, however many there are, and no call exceeds its budget.
//! An entry is at most one tick late if [`TimerQueue::expire`] is called often enough and with a
//! sufficient budget. No entry is early. Entries of the same tick expire in the order of insertion.
//!
//! Each partition has a few timer queues. Each keeps some memory for later entries: at most 256 KiB
//! of spare chunks, 9 KiB for a level, and a chunk for each slot in use. With ten million entries,
//! each takes 16.3 bytes. It costs 40 ns of CPU time if it is due within 10 s, 75 ns within an
//! hour, and 120 ns within a day. Entries that are further away pass more levels, and a single
//! entry then causes more wakes.

use std::collections::VecDeque;

/// A tick has 2^20 nanoseconds, about 1.05 ms, so that a shift can replace a division.
const TICK_SHIFT: u32 = 20;
/// Nanoseconds of a tick. An entry is at most this late.
const TICK_NS: u64 = 1 << TICK_SHIFT;
/// Slots of a level: two blocks of 64, with one bit for each slot in a word of 128.
const SLOTS: usize = 128;
/// Eight levels of six bits cover 48 bits of ticks, which is more than 64 bits of nanoseconds need.
const LEVELS: usize = 8;
/// A tick that is never reached.
const NEVER: u64 = u64::MAX;
/// The number of entries in the first chunk of a slot, in the next few chunks, and in all later
/// chunks.
const CHUNK_ENTRIES: [usize; 3] = [16, 128, 1024];
/// When a slot has this many full chunks, its next chunk has the largest size.
const SHORT_CHUNKS: usize = 8;
/// Maximum number of chunks of each size that are kept for reuse. They take 64, 64 and 128 KiB.
const SPARES_MAX: [usize; 3] = [256, 32, 8];
/// The largest capacity, in chunks, that the list of an emptied slot keeps.
const LIST_KEPT_MAX: usize = 16;

const _: () = assert!(6 * LEVELS as u32 + TICK_SHIFT > 64, "every time has its level");
const _: () = assert!(SLOTS == u128::BITS as usize, "a level's marks are one word");

type Level = [Slot; SLOTS];

/// The progress of a sweep over all entries.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Sweep {
    level: usize,
    slot: usize,
    chunk: usize,
}

/// Entries with a time and a place, which are removed when they are due.
///
/// Invariant: a slot is marked in `occupied` if and only if it is not empty, and a level in `used`
/// if and only if one of its slots is marked. No marked slot ends before `tick`. Above level 0, no
/// marked slot begins before `tick`, except one that is being moved down late.
#[derive(Debug)]
pub(crate) struct TimerQueue {
    len: usize,
    /// All entries before this tick have been removed.
    tick: u64,
    /// True while the entries of this tick are being removed. No entry on a higher level is due
    /// before them.
    delivering: bool,
    used: u8,
    occupied: [u128; LEVELS],
    /// The tick at which the first marked slot of each level begins, or [`NEVER`] if there is none.
    starts: [u64; LEVELS],
    /// The levels, created on first use.
    levels: [Option<Box<Level>>; LEVELS],
    chunks: Chunks,
}

impl TimerQueue {
    /// Creates an empty timer queue. Its time is `now_ns`.
    pub fn new(now_ns: u64) -> Self {
        Self {
            len: 0,
            tick: now_ns >> TICK_SHIFT,
            delivering: false,
            used: 0,
            occupied: [0; LEVELS],
            starts: [NEVER; LEVELS],
            levels: [const { None }; LEVELS],
            chunks: Chunks::new(),
        }
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns true if there are no entries.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the bytes in use, including memory kept for later entries.
    pub fn heap_bytes(&self) -> usize {
        self.levels.iter().flatten().count() * size_of::<Level>() + self.chunks.bytes()
    }

    /// Frees the memory that is kept for later entries.
    pub fn shrink(&mut self) {
        for level in levels_of(!self.used) {
            let Some(slots) = self.levels[level].take() else { continue };
            self.chunks.listed -= slots.iter().map(|slot| slot.full.capacity()).sum::<usize>();
        }
        let spare = std::mem::take(&mut self.chunks.spare);
        self.chunks.entries -= spare.iter().flatten().map(Vec::capacity).sum::<usize>();
    }

    /// Adds an entry. If `due_ns` has passed, it is due at once.
    #[inline]
    pub fn insert(&mut self, due_ns: u64, place: u64) {
        self.len += 1;
        self.link(Entry { due_ns, place }, LEVELS);
    }

    /// Removes an entry that is due at `now_ns`, and returns its time and its place. Subtracts one
    /// from `budget` for each entry that is removed or moved down. At 0 it returns `None`, and
    /// entries that are due wait for the next call. If `now_ns` is before an earlier one, nothing
    /// expires.
    #[inline]
    pub fn expire(&mut self, now_ns: u64, budget: &mut usize) -> Option<(u64, u64)> {
        let now = now_ns >> TICK_SHIFT;
        if now < self.tick {
            return None;
        }
        loop {
            if *budget == 0 {
                return None;
            }
            if self.delivering {
                *budget -= 1;
                return Some(self.take(0, self.tick));
            }
            let (level, start) = self.first();
            if start > now {
                self.tick = now;
                self.move_ahead(budget);
                return None;
            }
            self.tick = self.tick.max(start);
            if level == 0 {
                self.delivering = true;
            } else {
                self.move_down(level, budget);
            }
        }
    }

    /// Removes any entry, due or not, and returns its time and its place. Subtracts one from
    /// `budget`.
    ///
    /// To place all entries again after the wall clock was set, replace the timer queue by an empty
    /// one and drain the old one into it. Until that is finished, call [`TimerQueue::expire`] on
    /// both.
    pub fn drain(&mut self, budget: &mut usize) -> Option<(u64, u64)> {
        if *budget == 0 || self.used == 0 {
            return None;
        }
        *budget -= 1;
        let level = self.used.trailing_zeros() as usize;
        // To remove an entry, the number of the slot within its level is sufficient.
        Some(self.take(level, u64::from(self.occupied[level].trailing_zeros())))
    }

    /// Removes the entries for whose places `keep` returns false, starting at the position `at`.
    /// Returns true if the sweep is finished. The order of the other entries does not change. The
    /// last chunk may exceed the budget. The timer queue can be used between two calls, but the
    /// sweep can miss entries that move meanwhile.
    pub fn sweep(
        &mut self,
        at: &mut Sweep,
        budget: &mut usize,
        mut keep: impl FnMut(u64) -> bool,
    ) -> bool {
        while at.level < LEVELS {
            if *budget == 0 {
                return false;
            }
            let ahead = self.occupied[at.level].checked_shr(at.slot as u32).unwrap_or(0);
            if ahead == 0 {
                *at = Sweep { level: at.level + 1, ..Sweep::default() };
                continue;
            }
            if ahead & 1 == 0 {
                (at.slot, at.chunk) = (at.slot + ahead.trailing_zeros() as usize, 0);
            }
            let slots = self.levels[at.level].as_mut().expect("a level in use was made");
            let held = &mut slots[at.slot];
            let swept = held.sweep(&mut at.chunk, &mut self.chunks, &mut keep);
            let emptied = held.is_empty();
            if emptied {
                self.clear(at.level, at.slot as u64);
            }
            match swept {
                Some((looked_at, gone)) => {
                    self.len -= gone;
                    *budget = budget.saturating_sub(looked_at);
                }
                None => (at.slot, at.chunk) = (at.slot + 1, 0),
            }
        }
        true
    }

    /// Returns when [`TimerQueue::expire`] has something to do next, which is at most one tick
    /// after the earliest entry is due. The returned time may have passed already.
    #[inline]
    pub fn next_deadline(&self) -> Option<u64> {
        let mut earliest = None;
        for level in levels_of(self.used) {
            let slot = self.starts[level] >> (6 * level);
            let held = &self.slots(level)[slot as usize % SLOTS];
            // A short slot can move down when its first entry is due. A long slot must start to
            // move down when the slot before it begins.
            let ahead = if level > 0 && held.is_long() {
                slot.saturating_sub(1) << (6 * level)
            } else {
                held.earliest
            };
            let tick = held.earliest.min(ahead);
            earliest = Some(earliest.map_or(tick, |earliest: u64| earliest.min(tick)));
        }
        earliest.map(|tick| tick.saturating_mul(TICK_NS))
    }

    /// Returns the level whose first marked slot begins first, and the tick at which it begins. If
    /// several levels have one at that tick, returns the lowest, since its entries are the oldest.
    #[inline]
    fn first(&self) -> (usize, u64) {
        let mut first = (0, NEVER);
        for (level, start) in self.starts.iter().enumerate() {
            if *start < first.1 {
                first = (level, *start);
            }
        }
        first
    }

    /// Moves down the entries of the next slots of all levels, the most urgent first.
    fn move_ahead(&mut self, budget: &mut usize) {
        while *budget > 0
            && let Some(level) = (1..LEVELS).find(|level| {
                let next = (self.tick >> (6 * level)) + 1;
                self.starts[*level] <= next << (6 * level)
            })
        {
            self.move_down(level, budget);
        }
    }

    /// Moves entries from the first chunk of a level's first slot to lower levels.
    fn move_down(&mut self, level: usize, budget: &mut usize) {
        let slot = self.starts[level] >> (6 * level);
        let slots = self.levels[level].as_mut().expect("a level in use was made");
        let (chunk, read) = slots[slot as usize % SLOTS].take_chunk(&mut self.chunks);
        let end = chunk.len().min(read + *budget);
        *budget -= end - read;
        for entry in &chunk[read..end] {
            self.link(*entry, level);
        }
        let slots = self.levels[level].as_mut().expect("a level in use was made");
        let held = &mut slots[slot as usize % SLOTS];
        if end < chunk.len() {
            return held.put_back(chunk, end, &mut self.chunks);
        }
        let emptied = held.is_empty();
        self.chunks.give_back(chunk);
        if emptied {
            self.clear(level, slot);
        }
    }

    /// Removes an entry from a slot, which must not be empty.
    #[inline]
    fn take(&mut self, level: usize, slot: u64) -> (u64, u64) {
        let slots = self.levels[level].as_mut().expect("a level in use was made");
        let held = &mut slots[slot as usize % SLOTS];
        let entry = held.take(&mut self.chunks);
        if held.is_empty() {
            self.clear(level, slot);
        }
        self.len -= 1;
        (entry.due_ns, entry.place)
    }

    /// Adds an entry to its slot on a level below `ceiling`.
    #[inline]
    fn link(&mut self, entry: Entry, ceiling: usize) {
        let tick = entry.due_ns.div_ceil(TICK_NS).max(self.tick);
        let level = self.level_of(tick, ceiling);
        let slot = tick >> (6 * level);
        let fresh = !self.is_occupied(level, slot);
        if fresh {
            self.occupied[level] |= mark(slot);
            self.used |= 1 << level;
            self.starts[level] = self.starts[level].min(slot << (6 * level));
        }
        let slots = self.levels[level].get_or_insert_with(new_level);
        slots[slot as usize % SLOTS].append(entry, tick, fresh, &mut self.chunks);
    }

    /// Returns the lowest level whose two blocks contain a tick. If the slot of that tick on a
    /// higher level is not empty, returns that level instead: its entries were inserted earlier,
    /// and so must move down earlier.
    #[inline]
    fn level_of(&self, tick: u64, ceiling: usize) -> usize {
        let distance = tick - self.tick;
        let mut level = (63 - (distance | 1).leading_zeros() as usize) / 6;
        if level > 0 && (tick >> (6 * level)) - (self.tick >> (6 * level)) == 1 {
            level -= 1;
        }
        debug_assert!(level < ceiling, "what moves, moves down");
        let between = (1_u16 << ceiling) - (2 << level);
        let above = levels_of(self.used & between as u8);
        above.filter(|above| self.is_occupied(*above, tick >> (6 * above))).last().unwrap_or(level)
    }

    #[inline]
    fn is_occupied(&self, level: usize, slot: u64) -> bool {
        self.occupied[level] & mark(slot) != 0
    }

    /// Updates a level after a slot has been emptied, and finds the next marked slot.
    #[inline]
    fn clear(&mut self, level: usize, slot: u64) {
        self.delivering &= level > 0;
        self.occupied[level] &= !mark(slot);
        if self.occupied[level] == 0 {
            self.used &= !(1 << level);
            self.starts[level] = NEVER;
            return;
        }
        let current = self.tick >> (6 * level);
        let marks = self.occupied[level].rotate_right(current as u32 % SLOTS as u32);
        self.starts[level] = (current + u64::from(marks.trailing_zeros())) << (6 * level);
    }

    #[inline]
    fn slots(&self, level: usize) -> &Level {
        self.levels[level].as_ref().expect("a level in use was made")
    }
}

/// Returns the bit of a slot in its level's word.
#[inline]
fn mark(slot: u64) -> u128 {
    1 << (slot as usize % SLOTS)
}

/// Returns the levels whose bits are set, starting with the lowest.
#[inline]
fn levels_of(mut bits: u8) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let level = bits.trailing_zeros() as usize;
        bits &= bits.wrapping_sub(1);
        (level < LEVELS).then_some(level)
    })
}

#[cold]
fn new_level() -> Box<Level> {
    Box::new(std::array::from_fn(|_| Slot::new()))
}

/// An entry: a place, and the time at which it is due.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    pub due_ns: u64,
    pub place: u64,
}

const _: () = assert!(size_of::<Entry>() == 16, "ten million entries are 160 MB");

/// The entries of one slot.
///
/// Invariant: `open` is empty only if `full` is empty. No other chunk is empty. The first `read`
/// entries of the first chunk have been removed, which is not all of them.
///
/// The first chunk of a slot is small, so that a hundred slots with one entry each need little
/// memory. Later chunks are larger, so that their list stays short. Ten million entries in one slot
/// have ten thousand chunks, and at most 240 KB are copied when that list grows.
#[derive(Debug)]
pub struct Slot {
    /// The last chunk, to which new entries are appended.
    open: Vec<Entry>,
    full: VecDeque<Vec<Entry>>,
    read: u32,
    /// The earliest tick of all entries since the slot was last empty.
    pub earliest: u64,
}

impl Slot {
    pub const fn new() -> Self {
        Self { open: Vec::new(), full: VecDeque::new(), read: 0, earliest: 0 }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Returns true if the slot may have more than a few hundred entries.
    #[inline]
    pub fn is_long(&self) -> bool {
        self.full.len() > 1
    }

    /// Appends an entry. `fresh` is true if the slot is empty.
    #[inline]
    pub fn append(&mut self, entry: Entry, tick: u64, fresh: bool, chunks: &mut Chunks) {
        self.earliest = if fresh { tick } else { self.earliest.min(tick) };
        if self.open.len() == self.open.capacity() {
            self.open_chunk(chunks);
        }
        self.open.push(entry);
    }

    #[cold]
    fn open_chunk(&mut self, chunks: &mut Chunks) {
        let size = match self.full.len() {
            _ if self.open.is_empty() => 0,
            full if full < SHORT_CHUNKS => 1,
            _ => 2,
        };
        let full = std::mem::replace(&mut self.open, chunks.get(size));
        if !full.is_empty() {
            chunks.listed -= self.full.capacity();
            self.full.push_back(full);
            chunks.listed += self.full.capacity();
        }
    }

    /// Removes and returns the first entry. The slot must not be empty.
    #[inline]
    pub fn take(&mut self, chunks: &mut Chunks) -> Entry {
        let chunk = self.full.front().unwrap_or(&self.open);
        let entry = chunk[self.read as usize];
        self.read += 1;
        if self.read as usize == chunk.len() {
            let (chunk, _) = self.take_chunk(chunks);
            chunks.give_back(chunk);
        }
        entry
    }

    /// Removes and returns the first chunk, and the number of its entries that were removed before.
    /// The slot must not be empty.
    pub fn take_chunk(&mut self, chunks: &mut Chunks) -> (Vec<Entry>, usize) {
        let read = std::mem::take(&mut self.read) as usize;
        let Some(chunk) = self.full.pop_front() else {
            return (std::mem::take(&mut self.open), read);
        };
        self.shorten(chunks);
        (chunk, read)
    }

    /// Frees the memory of the list if it is empty and large.
    fn shorten(&mut self, chunks: &mut Chunks) {
        if self.full.is_empty() && self.full.capacity() > LIST_KEPT_MAX {
            chunks.listed -= std::mem::take(&mut self.full).capacity();
        }
    }

    /// Removes the entries of chunk `at` for which `keep` returns false, and merges the remaining
    /// ones into the previous chunk if they fit. Moves `at` to the next chunk to check. Returns the
    /// number of entries checked and the number removed, or `None` after the last chunk.
    pub fn sweep(
        &mut self,
        at: &mut usize,
        chunks: &mut Chunks,
        mut keep: impl FnMut(u64) -> bool,
    ) -> Option<(usize, usize)> {
        let (index, last) = (*at, self.full.len());
        if index > last || self.is_empty() {
            return None;
        }
        let chunk = if index < last { &mut self.full[index] } else { &mut self.open };
        if index == 0 {
            chunk.drain(..std::mem::take(&mut self.read) as usize);
        }
        let looked_at = chunk.len();
        chunk.retain(|entry| keep(entry.place));
        let left = chunk.len();
        let has_room = |before: &Vec<Entry>| before.len() + left <= before.capacity();
        if left > 0 && !(index > 0 && has_room(&self.full[index - 1])) {
            *at += 1;
            return Some((looked_at, looked_at - left));
        }
        let (mut chunk, before) = if index < last {
            (
                self.full.remove(index).expect("a chunk of the list"),
                self.full.get_mut(index.wrapping_sub(1)),
            )
        } else {
            let before = self.full.pop_back().unwrap_or_default();
            (std::mem::replace(&mut self.open, before), Some(&mut self.open))
        };
        if left > 0 {
            before.expect("the chunk has one before it").append(&mut chunk);
        }
        chunks.give_back(chunk);
        self.shorten(chunks);
        Some((looked_at, looked_at - left))
    }

    /// Puts the first chunk back into the slot. Its first `read` entries have been removed.
    pub fn put_back(&mut self, chunk: Vec<Entry>, read: usize, chunks: &mut Chunks) {
        debug_assert!(read < chunk.len());
        self.read = read as u32;
        if self.open.is_empty() {
            self.open = chunk;
        } else {
            chunks.listed -= self.full.capacity();
            self.full.push_front(chunk);
            chunks.listed += self.full.capacity();
        }
    }
}

/// The memory of a timer queue's chunks: spare chunks, and the total size of all chunks.
#[derive(Debug)]
pub struct Chunks {
    spare: [Vec<Vec<Entry>>; 3],
    entries: usize,
    /// The capacity of the lists of all slots.
    listed: usize,
}

impl Chunks {
    pub const fn new() -> Self {
        Self { spare: [const { Vec::new() }; 3], entries: 0, listed: 0 }
    }

    /// Returns the bytes of all chunks, including spare ones and their list.
    pub fn bytes(&self) -> usize {
        let lists: usize = self.spare.iter().map(Vec::capacity).sum();
        self.entries * size_of::<Entry>() + (lists + self.listed) * size_of::<Vec<Entry>>()
    }

    fn get(&mut self, size: usize) -> Vec<Entry> {
        self.spare[size].pop().unwrap_or_else(|| {
            let chunk = Vec::with_capacity(CHUNK_ENTRIES[size]);
            self.entries += chunk.capacity();
            chunk
        })
    }

    pub fn give_back(&mut self, mut chunk: Vec<Entry>) {
        let size = CHUNK_ENTRIES.partition_point(|entries| *entries < chunk.capacity()).min(2);
        if self.spare[size].len() < SPARES_MAX[size] {
            chunk.clear();
            self.spare[size].push(chunk);
        } else {
            self.entries -= chunk.capacity();
        }
    }
}

#[cfg(test)]
mod tests;
