//! Detects messages that have been put before, and remembers the answers to them. Messages are
//! recognized by their deduplication ids ([`Window`]) or by the numbers that a producer gives to
//! its batches ([`Producers`]).
//!
//! Both remember messages for a limited time, and may have a limited number. These are exact: a
//! message outside of them is not found, even if its entry is still in memory. Memory is freed in
//! small steps, with each insertion and by a timer, so that a queue also forgets earlier puts if no
//! more arrive.

pub(crate) mod index;
pub(crate) mod producers;
pub(crate) mod window;

use std::io;

use ringway_protocol::record::AFTER;
use ringway_protocol::{QueueOptions, Record, Records, Tags};

use self::producers::{Producers, ProducersConfig};
use self::window::{Digest, Window};
use super::queue::Queue;
use crate::clock::Now;
use crate::containers::heap::heap;
use crate::containers::pages::Table;
use crate::limits::{PRODUCER_BATCHES_MAX, PRODUCERS_MAX};
use crate::log::changes::Change;

/// Maximum number of producers and chunks of ids that one check of a queue forgets.
const FORGOTTEN_PER_LOOK_MAX: usize = 64;
/// Bytes of the change that tells the time of the following ones.
const TIME_BYTES: usize = 17;

/// Forgotten bytes for which no time is recorded, beside a small share of the remembered ones.
const UNRECORDED_BYTES_MAX: u64 = 2 << 10;

/// A queue's record of earlier puts.
#[derive(Debug)]
pub(crate) struct Memory {
    pub window: Window,
    pub producers: Producers,
    /// Bytes that a timer has forgotten. Checkpoints have them until the log has a later time.
    unrecorded_bytes: u64,
}

/// Returns the limits for producers of a queue with these options.
fn producers_config(options: &QueueOptions) -> ProducersConfig {
    let window_ms = options.dedup_ms.into();
    ProducersConfig {
        window_ms,
        batches_max: PRODUCER_BATCHES_MAX,
        messages_max: options.dedup_messages().into(),
        silence_ms: window_ms,
        producers_max: PRODUCERS_MAX,
    }
}

/// Returns how many ids a queue remembers at most.
pub(crate) fn ids_max(options: &QueueOptions) -> u32 {
    if options.dedup_max == 0 { u32::MAX } else { options.dedup_max }
}

/// Returns the deduplication id of a message, if its queue remembers that. Clients give each task
/// an id that names an outcome, for which only a queue with `dedup_ms` spends its memory.
#[inline]
pub(crate) fn remembered_id<'a>(message: &Record<'a>, has_dedup: bool) -> Option<&'a [u8]> {
    message.deduplication_id().filter(|id| has_dedup || !id.starts_with(AFTER))
}

impl Memory {
    pub fn new(options: &QueueOptions, seed: u64) -> Self {
        let window = Window::new(seed, options.dedup_ids_ms().into(), ids_max(options));
        Self { window, producers: Producers::new(producers_config(options)), unrecorded_bytes: 0 }
    }

    pub fn heap_bytes(&self) -> usize {
        self.window.heap_bytes() + self.producers.heap_bytes()
    }

    pub fn checkpoint_bytes(&self) -> u64 {
        (self.window.checkpoint_bytes() + self.producers.checkpoint_bytes()) as u64
            + self.unrecorded_bytes
    }

    /// Applies changed options of the queue.
    pub fn set_limits(&mut self, options: &QueueOptions, now: Now) {
        self.window.set_limits(options.dedup_ids_ms().into(), ids_max(options), now.ms());
        self.producers.set_config(producers_config(options), now.ms());
    }

    /// Calls `add` with a change for each remembered id and batch, and with the time of that change
    /// in milliseconds.
    pub fn write(
        &self,
        queue: u32,
        add: &mut dyn FnMut(u64, Change<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        self.window.write(queue, add)?;
        self.producers.write(queue, add)
    }

    /// Forgets some entries that are too old. Returns true if there may be more.
    pub(crate) fn forget_old(&mut self, now_ms: u64) -> bool {
        let mut budget = FORGOTTEN_PER_LOOK_MAX;
        self.window.forget_old(now_ms, &mut budget);
        self.producers.forget_old(now_ms, &mut budget);
        self.window.raise_floor(now_ms);
        self.window.shrink();
        self.producers.shrink();
        budget == 0
    }

    /// Like [`Memory::forget_old`]. Returns true if the caller has to record the time, so that
    /// checkpoints forget too.
    pub(crate) fn expire(&mut self, now_ms: u64) -> bool {
        let before = self.checkpoint_bytes();
        self.forget_old(now_ms);
        self.unrecorded_bytes += before.saturating_sub(self.checkpoint_bytes());
        let is_much = self.unrecorded_bytes > before / 16 + UNRECORDED_BYTES_MAX;
        if is_much {
            self.unrecorded_bytes = 0;
        }
        is_much
    }

    /// Returns when [`Memory::forget_old`] has something to do next.
    pub(crate) fn next_forget_ms(&self) -> Option<u64> {
        let times = [
            self.window.next_forget_ms(),
            self.window.next_floor_ms(),
            self.producers.next_forget_ms(),
        ];
        times.into_iter().flatten().min()
    }
}

impl Table for Memory {
    fn free_some(&mut self) -> bool {
        // At the time `u64::MAX`, every entry is outside of its window.
        self.forget_old(u64::MAX)
    }
}

/// Reused memory for the ids of one batch.
///
/// Invariant: an entry of `places` is 0, or the index of a record plus one.
#[derive(Debug, Default)]
pub struct Batch {
    digests: Vec<Digest>,
    /// True if a window has added all of the ids.
    is_noted: bool,
    /// A hash table of the records' digests with open addressing. Its size is a power of two and at
    /// least twice the number of records.
    places: Vec<u16>,
}

impl Batch {
    /// Removes all ids.
    #[inline]
    pub fn clear(&mut self) {
        self.digests.clear();
    }

    /// Hashes the ids of the records. Prefetches the window's memory for each id while the next
    /// ones are hashed.
    fn read(&mut self, records: Records<'_>, window: &Window, has_dedup: bool, now_ms: u64) {
        self.digests.clear();
        self.digests.resize(records.count() as usize, Digest::NONE);
        for (digest, record) in self.digests.iter_mut().zip(records.iter()) {
            if let Some(id) = remembered_id(&record, has_dedup) {
                *digest = window.digest_message(id, &record, now_ms);
                window.prefetch(*digest);
            }
        }
    }

    /// Returns true if no ids have been read.
    pub fn is_empty(&self) -> bool {
        self.digests.is_empty()
    }

    /// Returns the digest of a record's id, or `None` if it has no id.
    #[inline]
    pub fn digest(&self, index: usize) -> Option<Digest> {
        self.digests.get(index).copied().filter(|digest| *digest != Digest::NONE)
    }

    /// Adds the ids to a window if all of them are new. Returns true if it did; then the caller
    /// must add the answers or withdraw the ids.
    pub fn note(&mut self, window: &mut Window, now_ms: u64) -> bool {
        let mut stretches = self.digests.split(|digest| *digest == Digest::NONE);
        self.is_noted = stretches.all(|digests| window.note(digests, now_ms));
        if !self.is_noted {
            window.withdraw();
            assert!(self.digests.len() < usize::from(u16::MAX), "a place holds an index");
            self.places.clear();
            self.places.resize((2 * self.digests.len()).next_power_of_two(), 0);
        }
        self.is_noted
    }

    /// Undoes [`Batch::note`], so that the ids can be answered in another order.
    pub fn withdraw(&mut self, window: &mut Window) {
        if std::mem::take(&mut self.is_noted) {
            window.withdraw();
        }
    }

    /// Adds the answers for ids that [`Batch::note`] has added. The messages have consecutive
    /// sequences from `sequence` on.
    pub fn answer(&self, window: &mut Window, mut sequence: u64, now_ms: u64) {
        for digests in self.digests.split(|digest| *digest == Digest::NONE) {
            window.answer(digests.len(), sequence, now_ms);
            sequence += digests.len() as u64 + 1;
        }
    }

    /// Adds the id of one new record, unless [`Batch::note`] has done so, and the answer for it.
    /// Noted records must come in order.
    pub fn answer_one(&self, index: usize, window: &mut Window, sequence: u64, now_ms: u64) {
        if let Some(digest) = self.digest(index) {
            let is_new = self.is_noted || window.note(&[digest], now_ms);
            debug_assert!(is_new, "an id is noted once");
            window.answer(1, sequence, now_ms);
        }
    }

    /// Returns the index of an earlier record with the same id, if there is one. Must be called
    /// once for each record with an id, in order, and only if [`Batch::note`] has returned false.
    pub fn earlier(&mut self, index: usize, digest: Digest) -> Option<usize> {
        let last = self.places.len() - 1;
        // The lower bits select the bucket in the window's index, so use the upper bits here.
        let mut at = (digest.low() >> 32) as usize & last;
        loop {
            match self.places[at] {
                0 => {
                    self.places[at] = (index + 1) as u16;
                    return None;
                }
                taken if self.digests[usize::from(taken) - 1].has_id_of(digest) => {
                    return Some(usize::from(taken) - 1);
                }
                _ => at = (at + 1) & last,
            }
        }
    }
}

impl Queue {
    /// Reads the ids of a batch that the queue remembers. Returns false if it has none.
    #[inline]
    pub fn read_ids(&mut self, records: Records<'_>, now: Now, ids: &mut Batch) -> bool {
        let has_dedup = self.options.dedup_ms > 0;
        let has_ids = records.tags().meets(Tags::DEDUPLICATION)
            && (has_dedup || records.iter().any(|it| remembered_id(&it, false).is_some()));
        if has_ids {
            ids.read(records, &self.memory().window, has_dedup, now.ms());
        }
        has_ids
    }
}

heap!(Batch: digests, places);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::changes::Stretch;

    /// Remembers an id, and the batch of a new producer.
    fn remember(memory: &mut Memory, number: u64, now_ms: u64) {
        let digest = memory.window.digest(&number.to_le_bytes());
        assert!(memory.window.note(&[digest], now_ms));
        memory.window.answer(1, number + number / 3, now_ms);
        let answer = [Stretch { first_sequence: number, count: 1, what: 0 }];
        memory.producers.record(number, 0, 1, &answer, now_ms);
    }

    #[test]
    fn the_sizes_are_those_of_the_allocator_and_the_checkpoint_and_return() {
        let options = QueueOptions { dedup_ms: 10_000, dedup_max: 50_000, ..Default::default() };
        let mut memory = Memory::new(&options, 1);
        let fill = || (0..10_000).for_each(|number| remember(&mut memory, number, number / 5));
        let heap = allocation_counter::measure(fill).bytes_current as usize;
        let (mut written, mut last_ms) = (Vec::new(), None);
        let mut add = |ms, change: Change<'_>| {
            if last_ms.replace(ms) != Some(ms) {
                Change::Time { ns: 0, wall_ms: 0 }.encode(&mut written);
            }
            change.encode(&mut written);
            Ok(())
        };
        memory.write(0, &mut add).unwrap();
        let checkpoint = (memory.checkpoint_bytes() as usize, written.len());
        for (account, real) in [(memory.heap_bytes(), heap), checkpoint] {
            assert!((real..real + real / 16).contains(&account), "{account} for {real}");
        }
        remember(&mut memory, 10_000, 9_000);
        while memory.forget_old(15_000) {}
        assert!(memory.heap_bytes() < 48 << 10, "{}", memory.heap_bytes());
        let digest = memory.window.digest(&10_000_u64.to_le_bytes());
        assert_eq!(memory.window.find(digest, 15_000), Some(13_333));
        let seen = memory.producers.look(10_000, 0, 1, 15_000, &mut Vec::new());
        assert_eq!(seen, producers::Seen::Repeat);
    }
}
