//! Remembers the deduplication ids of recent messages, and the sequences of these messages.
//!
//! An id is represented by a digest: a seeded hash of 96 bits of the id and its scope, and 32 bits
//! for the [content](crate::log::content) of its message. It takes 16 bytes, up to 16 more if it
//! arrives alone, and a slot in the index. The chance that two of a million ids have the same
//! hash is about 10^-17. The hash is not cryptographic: a client that may put to a queue could
//! construct an id with the same hash as another one.
//!
//! Checking whether an id is new and remembering it is a single step: [`Window::note`], before the
//! message is stored. Then [`Window::answer`] must follow, or [`Window::withdraw`] if the message
//! is refused.

use std::collections::VecDeque;
use std::io;

use ringway_protocol::Record;
use ringway_protocol::limits::PUT_STRETCHES_MAX;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::TIME_BYTES;
use super::index::{Index, Span};
use crate::log::changes::Change;
use crate::log::content::Content;

/// Maximum number of buckets that the index removes for each chunk of ids that is forgotten. A full
/// index has one bucket per four ids, and it starts to shrink at one bucket per id.
const SHRUNK_PER_CHUNK: usize = 1_024;
/// Maximum number of hashes in one change.
const HASHES_MAX: u64 = 4_096;
/// The number of ids in a chunk. They take 16 KiB.
pub const CHUNK_ENTRIES: usize = 1 << INDEX_BITS;
const INDEX_BITS: u32 = 10;
/// The capacity, in chunks, that the list of an empty history keeps.
const LIST_KEPT_MAX: usize = 4;
/// Maximum number of empty chunks that are kept for reuse. It is as many as the largest batch can
/// need.
const SPARE_MAX: usize = PUT_STRETCHES_MAX as usize / CHUNK_ENTRIES + 1;
/// The number of answers for which a new chunk has room. This is sufficient if its ids arrive in
/// batches of at least 64.
const ANSWERS: usize = 16;
/// Bytes of the change for an answer, without its hashes.
const ANSWER_BYTES: usize = 17;
/// Expired ids that the account of the next checkpoint may still count.
const EXPIRED_MAX: u64 = 64;
/// The index of a few chunks has no more bytes.
const SMALL_INDEX_BYTES: usize = 48 << 10;

/// The bits of a digest that stand for the id.
const ID_BITS: u32 = 96;
const ID_MASK: u128 = (1 << ID_BITS) - 1;

/// The hash of an id, which represents it in a window.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Digest(u128);

impl Digest {
    /// Represents a record without an id. No id has this digest.
    pub(super) const NONE: Self = Self(0);

    /// Returns the digest of an id with unknown content. Before format 14, all were like that.
    #[inline]
    pub fn of(id: &[u8], seed: u64) -> Self {
        Self(xxh3_128_with_seed(id, seed).max(1))
    }

    /// Returns the digest of the message with this id and content.
    #[inline]
    pub(crate) fn of_message(id: &[u8], content: Content, seed: u64) -> Self {
        let Self(whole) = Self::of(id, seed ^ content.scope);
        Self(content.hash.map_or(whole, |it| u128::from(it) << ID_BITS | whole & ID_MASK))
    }

    /// Returns true if the content of a message or of the earlier one with its id is unknown.
    pub(crate) fn may_repeat(message: &Record<'_>, earlier: Self, seed: u64) -> bool {
        let (content, id) = (Content::of(message), message.deduplication_id().unwrap_or_default());
        content.hash.is_none() || earlier == Self::of(id, seed ^ content.scope)
    }

    #[inline]
    pub(super) fn has_id_of(self, other: Self) -> bool {
        (self.0 ^ other.0) & ID_MASK == 0
    }

    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(u128::from_le_bytes(bytes))
    }

    pub fn to_bytes(self) -> [u8; 16] {
        self.0.to_le_bytes()
    }

    #[inline]
    pub(super) fn low(self) -> u64 {
        self.0 as u64
    }

    /// Returns 16 bits of the id that [`Digest::low`] does not have.
    #[inline]
    pub(super) fn tag(self) -> u64 {
        u64::from((self.0 >> 64) as u16)
    }
}

/// The latest deduplication ids of a queue, limited by age and number.
#[derive(Debug)]
pub struct Window {
    seed: u64,
    limits: Limits,
    history: History,
    index: Index,
}

#[derive(Clone, Copy, Debug)]
struct Limits {
    window_ms: u64,
    ids_max: u64,
    /// Ids with lower numbers have expired, or were outside of an earlier, smaller window.
    floor: u64,
}

impl Limits {
    /// Returns true if an id is in the window. This includes ids without an answer.
    fn has(&self, history: &History, number: u64, now_ms: u64) -> bool {
        number >= history.answered()
            || self.count(history, number)
                && now_ms.saturating_sub(history.answer(number).1) < self.window_ms
    }

    /// Returns true if an id is within the limit on the number of ids, and was within all earlier
    /// limits.
    fn count(&self, history: &History, number: u64) -> bool {
        number >= self.floor && history.answered() - number <= self.ids_max
    }
}

impl Window {
    /// Creates a window that remembers up to `ids_max` ids for `window_ms` milliseconds. It
    /// allocates no memory before the first id. The seed should be hard to guess.
    pub fn new(seed: u64, window_ms: u64, ids_max: u32) -> Self {
        let (history, index) = (History::new(0), Index::default());
        let ids_max = ids_max.into();
        Self { seed, limits: Limits { window_ms, ids_max, floor: 0 }, history, index }
    }

    /// Changes the limits. Larger limits do not bring back ids that were outside of the window.
    pub fn set_limits(&mut self, window_ms: u64, ids_max: u32, now_ms: u64) {
        self.raise_floor(now_ms);
        (self.limits.window_ms, self.limits.ids_max) = (window_ms, ids_max.into());
    }

    /// Leaves the ids outside of the window out of checkpoints, although their chunk stays.
    pub fn raise_floor(&mut self, now_ms: u64) {
        // All ids in the window arrived after all that are outside, so a binary search finds the
        // first one.
        let (mut floor, mut end) = (self.first_written(), self.history.next);
        while floor < end {
            let middle = floor + (end - floor) / 2;
            if self.limits.has(&self.history, middle, now_ms) {
                end = middle;
            } else {
                floor = middle + 1;
            }
        }
        self.limits.floor = floor;
    }

    /// Returns when [`Window::raise_floor`] is worth calling next.
    pub fn next_floor_ms(&self) -> Option<u64> {
        let number = self.first_written() + EXPIRED_MAX;
        let at_ms = (number < self.history.answered()).then(|| self.history.answer(number).1)?;
        Some(at_ms.saturating_add(self.limits.window_ms))
    }

    /// Returns the number of the first id that a checkpoint has.
    fn first_written(&self) -> u64 {
        let counted = self.history.answered().saturating_sub(self.limits.ids_max);
        self.history.first.max(self.limits.floor).max(counted)
    }

    /// Returns the number of ids in memory: those in the window, and up to two chunks of 1,024 that
    /// are outside.
    pub fn len(&self) -> usize {
        self.history.span().len as usize
    }

    /// Returns true if no id is in memory.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn heap_bytes(&self) -> usize {
        self.history.heap_bytes() + self.index.bytes()
    }

    pub fn checkpoint_bytes(&self) -> usize {
        let first = self.first_written();
        let ids @ 1.. = (self.history.next - first) as usize else { return 0 };
        // The first answer needs its time, even if a forgotten one had the same.
        ids * size_of::<Digest>() + self.history.answer_bytes_from(first) + TIME_BYTES
    }

    /// Frees the memory that a burst has left, if only one chunk of ids remains.
    pub fn shrink(&mut self) {
        if self.history.chunks.len() == 1 && self.index.bytes() > SMALL_INDEX_BYTES {
            let Self { history, index, .. } = self;
            history.free_spare();
            *index = Index::default();
            let (digests, span) =
                (&history.chunks[0].digests, Span { next: history.first, len: 0 });
            index.insert(digests, span, |number| history.digest(number), |_| true);
        }
    }

    /// Returns true if some id is in the window.
    pub fn has_any(&self, now_ms: u64) -> bool {
        !self.is_empty() && self.limits.has(&self.history, self.history.next - 1, now_ms)
    }

    /// Returns true if so many further ids would push one out before its time is over.
    pub fn lacks_room_for(&self, count: u64, now_ms: u64) -> bool {
        let (Span { next, len, .. }, answered) = (self.history.span(), self.history.answered());
        let last_lost = (answered + count).checked_sub(self.limits.ids_max + 1);
        last_lost.is_some_and(|it| it >= next - len && self.limits.has(&self.history, it, now_ms))
    }

    /// Returns the digest of an id with unknown content. It depends on the window's seed.
    #[inline]
    pub fn digest(&self, id: &[u8]) -> Digest {
        Digest::of(id, self.seed)
    }

    /// Returns the digest of a message with this id.
    #[inline]
    pub fn digest_message(&self, id: &[u8], message: &Record<'_>, now_ms: u64) -> Digest {
        let content = Content::of(message);
        // Before format 14, ids had no scope.
        let old = (content.scope != 0).then(|| self.digest(id));
        old.filter(|old| self.earlier(*old, now_ms) == Some(*old))
            .unwrap_or_else(|| Digest::of_message(id, content, self.seed))
    }

    /// Prefetches the memory that is necessary to add an id. For a batch, this lets the CPU load
    /// the memory for all ids at the same time.
    #[inline]
    pub fn prefetch(&self, digest: Digest) {
        self.index.prefetch(digest);
    }

    /// Returns the sequence of the message with an id, if the id is in the window. All ids must
    /// have their answers.
    pub fn find(&self, digest: Digest, now_ms: u64) -> Option<u64> {
        self.number_of(digest, now_ms).map(|number| self.history.answer(number).0)
    }

    /// Returns the digest of the message that [`Window::find`] finds.
    pub fn earlier(&self, digest: Digest, now_ms: u64) -> Option<Digest> {
        self.number_of(digest, now_ms).map(|number| self.history.digest(number))
    }

    fn number_of(&self, digest: Digest, now_ms: u64) -> Option<u64> {
        self.index.find(digest, self.history.span(), |number| {
            let found = self.history.digest(number).has_id_of(digest)
                && self.limits.has(&self.history, number, now_ms);
            found.then_some(number)
        })
    }

    /// Adds ids, and returns true if all of them are new and different. If it returns false, only
    /// some were added, and the caller must call [`Window::withdraw`]. `now_ms` must not decrease
    /// between calls.
    pub fn note(&mut self, mut digests: &[Digest], now_ms: u64) -> bool {
        while !digests.is_empty() {
            let mut room = self.history.room();
            if room == 0 {
                // Before adding a chunk, free up to two old ones, so that more are freed than
                // added.
                self.forget_old(now_ms, &mut 2);
                room = CHUNK_ENTRIES;
            }
            let (these, rest) = digests.split_at(room.min(digests.len()));
            let span = self.history.span();
            self.history.push(these);
            let Self { history, limits, index, .. } = self;
            let is_over = |number| !limits.has(history, number, now_ms);
            if !index.insert(these, span, |number| history.digest(number), is_over) {
                return false;
            }
            digests = rest;
        }
        true
    }

    /// Adds the answer for the next `count` ids without one. Their messages have consecutive
    /// sequences from `sequence` on.
    pub fn answer(&mut self, count: usize, sequence: u64, now_ms: u64) {
        self.history.give_answer(count, sequence, now_ms);
    }

    /// Calls `add` for all ids in the window, with the time of each in milliseconds.
    pub fn write(
        &self,
        queue: u32,
        add: &mut dyn FnMut(u64, Change<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let (history, mut number, mut hashes) = (&self.history, self.first_written(), Vec::new());
        while number < history.answered() {
            let (sequence, at_ms) = history.answer(number);
            hashes.clear();
            let (mut count, most) = (0, HASHES_MAX.min(history.answered() - number));
            while count < most && history.answer(number + count) == (sequence + count, at_ms) {
                hashes.extend_from_slice(&history.digest(number + count).to_bytes());
                count += 1;
            }
            add(at_ms, Change::Remembered { queue, sequence, hashes: &hashes })?;
            number += count;
        }
        Ok(())
    }

    /// Adds ids that another window has written. `hashes` has 16 bytes for each.
    pub fn remember(&mut self, hashes: &[u8], sequence: u64, now_ms: u64) {
        let (hashes, _) = hashes.as_chunks();
        let digests: Vec<_> = hashes.iter().map(|hash| Digest::from_bytes(*hash)).collect();
        if self.note(&digests, now_ms) {
            self.answer(digests.len(), sequence, now_ms);
        } else {
            // Earlier versions kept the ids of a put in another order than the log, so one that was
            // just outside of the other window can be inside of this one.
            self.withdraw();
        }
    }

    /// Removes the ids that have no answer.
    pub fn withdraw(&mut self) {
        for number in self.history.answered()..self.history.span().next {
            self.index.remove(self.history.digest(number), number);
        }
        self.history.withdraw();
        if self.is_empty() {
            self.index = Index::default();
        }
    }

    /// Frees the memory of ids that are outside of the window, in chunks of 1,024. Subtracts one
    /// from `budget` for each chunk.
    pub fn forget_old(&mut self, now_ms: u64, budget: &mut usize) {
        while *budget > 0
            && let Some(newest) = self.history.first_chunk_last()
            && !self.limits.has(&self.history, newest, now_ms)
        {
            *budget -= 1;
            self.history.forget_chunk();
            self.index.shrink(SHRUNK_PER_CHUNK, self.history.span());
        }
    }

    /// Returns when [`Window::forget_old`] has something to do next.
    pub fn next_forget_ms(&self) -> Option<u64> {
        let newest = self.history.first_chunk_last()?;
        let is_over = !self.limits.count(&self.history, newest);
        let at_ms = self.history.answer(newest).1;
        Some(if is_over { 0 } else { at_ms.saturating_add(self.limits.window_ms) })
    }
}

/// The answer to the ids of a chunk from a certain index on.
#[derive(Clone, Copy, Debug)]
struct Answer {
    /// The sequence of the first id's message. The following ones have consecutive sequences.
    sequence: u64,
    /// The time in milliseconds, in the bits above the index.
    at: u64,
}

impl Answer {
    fn index(self) -> usize {
        self.at as usize % CHUNK_ENTRIES
    }

    fn at_ms(self) -> u64 {
        self.at >> INDEX_BITS
    }
}

const _: () = assert!(size_of::<Answer>() == 16, "an id that comes alone takes 32 B");

/// 1,024 ids and the answers to them.
#[derive(Debug, Default)]
struct Chunk {
    digests: Vec<Digest>,
    answers: Vec<Answer>,
    /// The bytes of the answers in a checkpoint.
    answer_bytes: usize,
}

impl Chunk {
    fn with_room() -> Self {
        Self {
            digests: Vec::with_capacity(CHUNK_ENTRIES),
            answers: Vec::with_capacity(ANSWERS),
            answer_bytes: 0,
        }
    }

    fn bytes(&self) -> usize {
        self.digests.capacity() * size_of::<Digest>()
            + self.answers.capacity() * size_of::<Answer>()
    }

    /// Returns the sequence and the time in milliseconds for an id.
    fn answer(&self, index: usize) -> (u64, u64) {
        let answer = self.answers_up_to(index).last().expect("the id has an answer");
        (answer.sequence + (index - answer.index()) as u64, answer.at_ms())
    }

    fn answers_up_to(&self, index: usize) -> &[Answer] {
        &self.answers[..self.answers.partition_point(|answer| answer.index() <= index)]
    }
}

/// All remembered ids, numbered in the order of their arrival.
///
/// Invariants: `first <= answered <= next`; no chunk is empty; all chunks but the last are full;
/// the first chunk begins with the id `first`.
///
/// The history grows and shrinks by chunks, so that no large memory is ever copied, and forgetting
/// a thousand ids frees one chunk. Ids that arrive together are usually answered together. So there
/// is only one answer for a stretch of ids whose messages have consecutive sequences.
#[derive(Debug)]
pub struct History {
    chunks: VecDeque<Chunk>,
    first: u64,
    /// Ids from this number on have no answer yet.
    answered: u64,
    next: u64,
    /// If the next answer has this sequence and time, it continues the last one.
    following: (u64, u64),
    /// Emptied chunks for reuse.
    spare: Vec<Chunk>,
    /// The memory of all chunks, and the bytes of their answers in a checkpoint.
    chunk_bytes: usize,
    answer_bytes: usize,
}

impl History {
    /// Creates an empty history. Its first id gets the number `first`.
    pub const fn new(first: u64) -> Self {
        let (answered, next) = (first, first);
        Self {
            chunks: VecDeque::new(),
            first,
            answered,
            next,
            following: (0, 0),
            spare: Vec::new(),
            chunk_bytes: 0,
            answer_bytes: 0,
        }
    }

    /// Returns the range of remembered numbers.
    #[inline]
    pub fn span(&self) -> Span {
        Span { next: self.next, len: self.next - self.first }
    }

    fn heap_bytes(&self) -> usize {
        self.chunk_bytes + (self.chunks.capacity() + self.spare.capacity()) * size_of::<Chunk>()
    }

    /// Returns the bytes that the answers have in a checkpoint that begins with a remembered id.
    fn answer_bytes_from(&self, number: u64) -> usize {
        let at = (number - self.first) as usize;
        let whole = self.chunks.range(..at / CHUNK_ENTRIES).map(|chunk| chunk.answer_bytes);
        let pairs = self.chunks[at / CHUNK_ENTRIES].answers_up_to(at % CHUNK_ENTRIES).windows(2);
        let times = pairs.map(|pair| usize::from(pair[0].at_ms() != pair[1].at_ms()));
        let omitted: usize = times.map(|it| ANSWER_BYTES + it * TIME_BYTES).chain(whole).sum();
        self.answer_bytes - omitted
    }

    fn free_spare(&mut self) {
        self.chunks.shrink_to(LIST_KEPT_MAX);
        self.chunk_bytes -= std::mem::take(&mut self.spare).iter().map(Chunk::bytes).sum::<usize>();
    }

    /// Returns the number of the first id without an answer.
    #[inline]
    pub fn answered(&self) -> u64 {
        self.answered
    }

    /// Returns the digest of the id with this number, which must be remembered.
    #[inline]
    pub fn digest(&self, number: u64) -> Digest {
        let at = (number - self.first) as usize;
        self.chunks[at / CHUNK_ENTRIES].digests[at % CHUNK_ENTRIES]
    }

    /// Returns the sequence and the time in milliseconds of an id's answer. There must be one.
    pub fn answer(&self, number: u64) -> (u64, u64) {
        let at = (number - self.first) as usize;
        self.chunks[at / CHUNK_ENTRIES].answer(at % CHUNK_ENTRIES)
    }

    /// Returns how many ids fit the last chunk.
    #[inline]
    pub fn room(&self) -> usize {
        self.chunks.back().map_or(0, |chunk| CHUNK_ENTRIES - chunk.digests.len())
    }

    /// Adds ids. They must fit the last chunk, or a new one if that is full.
    #[inline]
    pub fn push(&mut self, digests: &[Digest]) {
        if self.room() == 0 {
            let chunk = self.spare.pop().unwrap_or_else(|| {
                let chunk = Chunk::with_room();
                self.chunk_bytes += chunk.bytes();
                chunk
            });
            self.chunks.push_back(chunk);
        }
        debug_assert!((1..=self.room()).contains(&digests.len()));
        let chunk = self.chunks.back_mut().expect("one was added if there was none");
        chunk.digests.extend_from_slice(digests);
        self.next += digests.len() as u64;
    }

    /// Adds the answer for the next `count` ids without one. Their messages have consecutive
    /// sequences.
    pub fn give_answer(&mut self, mut count: usize, mut sequence: u64, at_ms: u64) {
        debug_assert!(self.answered + count as u64 <= self.next);
        while count > 0 {
            let at = (self.answered - self.first) as usize;
            let (chunk, index) = (&mut self.chunks[at / CHUNK_ENTRIES], at % CHUNK_ENTRIES);
            if index == 0 || self.following != (sequence, at_ms) {
                self.chunk_bytes -= chunk.bytes();
                chunk.answers.push(Answer { sequence, at: at_ms << INDEX_BITS | index as u64 });
                self.chunk_bytes += chunk.bytes();
                let bytes = ANSWER_BYTES + if self.following.1 == at_ms { 0 } else { TIME_BYTES };
                chunk.answer_bytes += bytes;
                self.answer_bytes += bytes;
            }
            let here = count.min(CHUNK_ENTRIES - index);
            (count, sequence) = (count - here, sequence + here as u64);
            self.following = (sequence, at_ms);
            self.answered += here as u64;
        }
    }

    /// Removes the ids without an answer.
    pub fn withdraw(&mut self) {
        while self.next > self.answered {
            let chunk = self.chunks.back_mut().expect("what is withdrawn is there");
            let entries = chunk.digests.len();
            chunk.digests.truncate(entries.saturating_sub((self.next - self.answered) as usize));
            self.next -= (entries - chunk.digests.len()) as u64;
            if chunk.digests.is_empty() {
                self.spare.extend(self.chunks.pop_back());
            }
        }
        if self.first == self.next {
            self.free_spare();
        }
    }

    /// Returns the number of the last id in the first chunk. When this id can be forgotten, the
    /// whole chunk can.
    #[inline]
    pub fn first_chunk_last(&self) -> Option<u64> {
        Some(self.first + self.chunks.front()?.digests.len() as u64 - 1)
    }

    /// Removes the first chunk.
    pub fn forget_chunk(&mut self) {
        let mut chunk = self.chunks.pop_front().expect("a chunk that is forgotten is there");
        self.first += chunk.digests.len() as u64;
        self.answer_bytes -= std::mem::take(&mut chunk.answer_bytes);
        if self.spare.len() < SPARE_MAX {
            chunk.digests.clear();
            chunk.answers.clear();
            self.spare.push(chunk);
        } else {
            self.chunk_bytes -= chunk.bytes();
        }
        if self.first == self.next {
            self.free_spare();
        }
    }
}

#[cfg(test)]
mod tests;
