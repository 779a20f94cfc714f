//! Remembers the latest batches of each producer that numbers its messages, and the answers to
//! them.
//!
//! The batches of a producer are forgotten in ascending order of their numbers. A batch is
//! forgotten if the producer has too many, if all producers together have too many messages, or if
//! its time is over and all batches with lower numbers are forgotten. The producer's floor is the
//! number after the last forgotten batch. A batch below the floor is out of the window, because it
//! is unknown whether it was stored. A gap between batches above the floor is known to be new. The
//! floor remains when all batches are forgotten. It is removed after the producer has been silent
//! for long, or when there are too many other producers.

use std::collections::{BTreeMap, VecDeque};
use std::io;

use ringway_workflows::{Size, tree_bytes};

use super::TIME_BYTES;
use crate::containers::slab::{Links, List, NIL, Slab};
use crate::log::changes;
use crate::log::changes::{Change, Stretch};

/// Bytes of the change for the floor of a producer, and for a batch with one stretch.
const FLOOR_BYTES: usize = 21;
const BATCH_BYTES: usize = 45;
/// Tables with room for so many producers or batches always stay.
const KEPT_SLOTS_MAX: usize = 64;

/// The limits of [`Producers`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProducersConfig {
    /// Milliseconds for which a batch is remembered.
    pub window_ms: u64,
    /// Maximum number of batches of one producer, at least one.
    pub batches_max: usize,
    /// Maximum number of messages in the batches of all producers. The latest batch is always
    /// remembered, whatever its size.
    pub messages_max: u64,
    /// Milliseconds of silence after which a producer is forgotten. At least `window_ms`.
    pub silence_ms: u64,
    /// Maximum number of producers, at least one. The one that has been silent for longest is
    /// replaced first.
    pub producers_max: usize,
}

/// Whether a batch was put before.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Seen {
    /// No message of it has been recorded.
    New,
    /// The batch was recorded, and its answer is known.
    Repeat,
    /// The batch begins below the producer's floor, so it may have been recorded.
    OutOfWindow,
    /// The batch overlaps a recorded one but differs from it. The producer numbers its messages
    /// incorrectly.
    Overlaps,
}

/// The producers of a queue.
///
/// Invariant: each producer is in `ids` and in one of the two lists: in `recent` if it has batches,
/// otherwise in `silent`. Both lists are in the order in which the producers last recorded a batch.
#[derive(Debug)]
pub struct Producers {
    config: ProducersConfig,
    slots: Slab<Producer>,
    /// A tree rather than a hash table, so that clients gain nothing from ids whose hashes collide.
    ids: BTreeMap<u64, u32>,
    recent: List,
    silent: List,
    /// The number of messages in the batches of all producers.
    messages: u64,
    /// The size of all batches, and how many of them are not the first one of their producer.
    size: Size,
    later_batches: usize,
    /// The first and the last time of a change since there was no producer.
    span_ms: (u64, u64),
}

impl Producers {
    /// Creates an empty set of producers, which uses no further memory.
    pub fn new(config: ProducersConfig) -> Self {
        let (slots, ids, size, later_batches, span_ms) = Default::default();
        let (recent, silent) = (List::EMPTY, List::EMPTY);
        let mut producers =
            Self { config, slots, ids, recent, silent, messages: 0, size, later_batches, span_ms };
        producers.set_config(config, 0);
        producers
    }

    /// Changes the limits. A longer window can bring back old batches. Their answers are still
    /// correct, since nothing was recorded in their place.
    pub fn set_config(&mut self, config: ProducersConfig, now_ms: u64) {
        assert!(config.batches_max > 0 && config.producers_max > 0, "there is something to do");
        let silence_ms = config.silence_ms.max(config.window_ms);
        self.config = ProducersConfig { silence_ms, ..config };
        self.forget_surplus(NIL, now_ms);
    }

    /// Returns the number of producers in memory.
    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.ids.len()
    }

    /// Returns true if no producer is in memory.
    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    pub fn heap_bytes(&self) -> usize {
        self.slots.bytes() + tree_bytes::<u64, u32>(self.ids.len()) + self.size.heap
    }

    /// Returns the memory of a copy while it is written.
    pub fn copy_bytes(&self) -> usize {
        self.heap_bytes() + (2 * self.ids.len() + self.later_batches) * size_of::<Noted>()
    }

    pub fn checkpoint_bytes(&self) -> usize {
        // The changes of one millisecond share their time.
        let (first_ms, last_ms) = self.span_ms;
        let times = (self.ids.len() + self.later_batches) as u64;
        let times = times.min((last_ms - first_ms).saturating_add(1)) as usize;
        self.ids.len() * FLOOR_BYTES + self.size.checkpoint + times * TIME_BYTES
    }

    /// Moves the producers to a smaller table if most slots are free.
    pub fn shrink(&mut self) {
        if self.slots.slots() <= KEPT_SLOTS_MAX.max(4 * self.ids.len()) {
            return;
        }
        let mut old = std::mem::take(&mut self.slots);
        for list in [&mut self.recent, &mut self.silent] {
            let mut next = std::mem::take(list).first;
            while next != NIL {
                let producer = std::mem::replace(&mut old[next], Producer::new(0));
                next = producer.links.next;
                let (id, slot) = (producer.id, self.slots.insert(producer));
                self.ids.insert(id, slot);
                list.append(&mut self.slots, slot, Producer::links);
            }
        }
    }

    /// Looks up a batch of `count` messages, the first of which has this number. Writes the answer
    /// to a repeated batch to `answer`.
    pub fn look(
        &self,
        producer: u64,
        number: u64,
        count: u32,
        now_ms: u64,
        answer: &mut Vec<Stretch>,
    ) -> Seen {
        answer.clear();
        let found = self.ids.get(&producer).map(|slot| &self.slots[*slot]);
        match found.filter(|found| !found.is_silent(&self.config, now_ms)) {
            Some(found) => found.look(number, count, now_ms, &self.config, answer),
            None => Seen::New,
        }
    }

    /// Records a new batch and its answer. The stretches of the answer must have `count` messages
    /// in total. `now_ms` must not decrease between calls.
    pub fn record(
        &mut self,
        producer: u64,
        number: u64,
        count: u32,
        answer: &[Stretch],
        now_ms: u64,
    ) {
        debug_assert_eq!(
            answer.iter().map(|part| u64::from(part.count)).sum::<u64>(),
            u64::from(count)
        );
        let slot = self.touch(producer, now_ms);
        self.change(slot, |producer, config| {
            producer.record(number, count, answer, now_ms, config);
        });
        self.recent.append(&mut self.slots, slot, Producer::links);
        if self.messages > self.config.messages_max {
            self.forget_surplus(slot, now_ms);
        }
    }

    /// Calls `add` for all producers and their batches, with the time of each change in
    /// milliseconds.
    pub fn write(
        &self,
        queue: u32,
        add: &mut dyn FnMut(u64, Change<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut all = Vec::with_capacity(2 * self.ids.len() + self.later_batches);
        all.extend(self.ids.values().flat_map(|slot| self.slots[*slot].noted(*slot)));
        all.sort_unstable_by_key(|it| (it.at_ms, self.slots[it.slot].id, it.item));
        let mut answer = Vec::new();
        for Noted { at_ms, slot, item } in all {
            let Producer { id: producer, floor, ref batches, .. } = self.slots[slot];
            let change = match item.checked_sub(1).map(|index| &batches[index as usize]) {
                None => {
                    Change::Forgot { queue, producer, below: floor.try_into().unwrap_or(u64::MAX) }
                }
                Some(batch @ &Batch { number, count, .. }) => {
                    answer.clear();
                    batch.write_answer(&mut answer);
                    let answer = changes::List::Values(&answer);
                    Change::Numbered { queue, producer, number, count, answer }
                }
            };
            add(at_ms, change)?;
        }
        Ok(())
    }

    /// Adds a producer without batches. Its batches with numbers lower than `below` may have been
    /// forgotten.
    pub fn forget_below(&mut self, producer: u64, below: u64, now_ms: u64) {
        let slot = self.touch(producer, now_ms);
        self.slots[slot].begin_at(below, now_ms);
        let list = match self.slots[slot].has_no_batches() {
            true => &mut self.silent,
            false => &mut self.recent,
        };
        list.append(&mut self.slots, slot, Producer::links);
    }

    /// Changes a producer, and updates the total number of messages.
    fn change(&mut self, slot: u32, change: impl FnOnce(&mut Producer, &ProducersConfig)) {
        let producer = &mut self.slots[slot];
        self.messages -= producer.messages;
        self.size = self.size - producer.size();
        self.later_batches -= producer.batches.len().saturating_sub(1);
        change(producer, &self.config);
        self.size = self.size + producer.size();
        self.later_batches += producer.batches.len().saturating_sub(1);
        self.messages += producer.messages;
    }

    /// Forgets batches until the limit on messages is met. `latest` is the slot of the producer
    /// that has just recorded a batch. As long as it has more than an equal share of the messages,
    /// its own batches are forgotten. After that, the batches of the producer that has been silent
    /// for longest are forgotten.
    #[cold]
    fn forget_surplus(&mut self, latest: u32, now_ms: u64) {
        let mut all = usize::MAX;
        self.forget_old(now_ms, &mut all);
        while self.messages > self.config.messages_max {
            let share = self.config.messages_max / self.ids.len() as u64;
            let has_most =
                |producer: &&Producer| producer.messages > share && !producer.has_one_batch();
            let own = self.slots.get(latest).filter(has_most).map(|_| latest);
            let slot = own.unwrap_or(self.recent.first);
            if self.slots[slot].has_one_batch() {
                if self.recent.has_one() {
                    return;
                }
                self.silence(slot);
            } else {
                self.change(slot, |producer, _| producer.forget_lowest());
            }
        }
    }

    /// Forgets all batches of a producer.
    fn silence(&mut self, slot: u32) {
        self.recent.unlink(&mut self.slots, slot, Producer::links);
        self.change(slot, |producer, _| producer.forget_batches());
        self.silent.append(&mut self.slots, slot, Producer::links);
    }

    /// Frees the memory of producers that have been silent for long: first their batches, and later
    /// the producers themselves. Subtracts one from `budget` for each step, which frees at most the
    /// batches of one producer.
    pub fn forget_old(&mut self, now_ms: u64, budget: &mut usize) {
        while *budget > 0 && self.next_forget_ms().is_some_and(|at_ms| at_ms <= now_ms) {
            *budget -= 1;
            let slot = self.recent.first;
            if slot != NIL && self.slots[slot].is_over(&self.config, now_ms) {
                self.silence(slot);
            } else {
                self.remove(self.silent.first);
            }
        }
    }

    /// Returns when [`Producers::forget_old`] has something to do next.
    pub fn next_forget_ms(&self) -> Option<u64> {
        let last_ms = |list: &List| Some(self.slots.get(list.first)?.last_ms);
        let recent = last_ms(&self.recent).map(|ms| ms.saturating_add(self.config.window_ms));
        let silent = last_ms(&self.silent).map(|ms| ms.saturating_add(self.config.silence_ms));
        recent.into_iter().chain(silent).min()
    }

    /// Returns the slot of a producer, after removing it from its list. Creates the producer if
    /// necessary, and evicts other producers if there are too many.
    fn touch(&mut self, producer: u64, now_ms: u64) -> u32 {
        let (first_ms, last_ms) = if self.ids.is_empty() { (now_ms, now_ms) } else { self.span_ms };
        self.span_ms = (first_ms.min(now_ms), last_ms.max(now_ms));
        if let Some(slot) = self.ids.get(&producer).copied() {
            self.unlink(slot);
            if self.slots[slot].is_silent(&self.config, now_ms) {
                self.change(slot, |known, _| *known = Producer::new(producer));
            }
            return slot;
        }
        // Removes up to two producers for each new one, so that a reduced limit is met after some
        // time.
        for _ in 0..2 {
            if self.ids.len() >= self.config.producers_max {
                let silent = self.silent.first;
                self.remove(if silent == NIL { self.recent.first } else { silent });
            }
        }
        let slot = self.slots.insert(Producer::new(producer));
        self.ids.insert(producer, slot);
        slot
    }

    fn remove(&mut self, slot: u32) {
        self.unlink(slot);
        self.ids.remove(&self.slots[slot].id);
        self.change(slot, |producer, _| *producer = Producer::new(0));
        self.slots.free(slot);
        if self.ids.is_empty() {
            self.slots = Slab::new();
        }
    }

    fn unlink(&mut self, slot: u32) {
        let silent = self.slots[slot].has_no_batches();
        let list = if silent { &mut self.silent } else { &mut self.recent };
        list.unlink(&mut self.slots, slot, Producer::links);
    }
}

/// A batch and its answer, which usually is a single stretch.
#[derive(Debug)]
struct Batch {
    number: u64,
    at_ms: u64,
    count: u32,
    /// The outcome, if the answer is a single stretch.
    what: u32,
    answer: Answer,
}

#[derive(Debug)]
enum Answer {
    /// The first sequence of the only stretch.
    One(u64),
    Several(Box<[Stretch]>),
}

const _: () = assert!(size_of::<Batch>() == 40, "a thousand batches are 40 KB");

impl Batch {
    /// Returns the number after the batch's last message. This may exceed the largest `u64`.
    fn end(&self) -> u128 {
        u128::from(self.number) + u128::from(self.count)
    }

    fn write_answer(&self, answer: &mut Vec<Stretch>) {
        match &self.answer {
            Answer::One(first_sequence) => answer.push(Stretch {
                first_sequence: *first_sequence,
                count: self.count,
                what: self.what,
            }),
            Answer::Several(stretches) => answer.extend_from_slice(stretches),
        }
    }
}

/// An item of a producer's written state.
struct Noted {
    at_ms: u64,
    slot: u32,
    /// 0 for the floor, or one more than the index of a batch.
    item: u32,
}

/// A producer and its remembered batches.
///
/// Invariant: the batches are in the order of their numbers and do not overlap, and the first one
/// begins at `floor` or later.
#[derive(Debug)]
pub struct Producer {
    pub id: u64,
    /// When the producer last recorded a batch.
    pub last_ms: u64,
    /// Batches with lower numbers may have been forgotten.
    floor: u128,
    batches: VecDeque<Batch>,
    /// The bytes of the answers that have several stretches.
    several_bytes: usize,
    /// The number of messages in these batches.
    pub messages: u64,
    /// The neighbours in the producer's list.
    links: Links,
}

impl Producer {
    pub fn new(id: u64) -> Self {
        let (batches, links) = (VecDeque::new(), Links::NONE);
        Self { id, last_ms: 0, floor: 0, batches, several_bytes: 0, messages: 0, links }
    }

    pub fn links(&mut self) -> &mut Links {
        &mut self.links
    }

    /// Returns the floor and the batches of the producer in a slot.
    fn noted(&self, slot: u32) -> impl Iterator<Item = Noted> {
        let times = self.batches.iter().map(|batch| batch.at_ms);
        let times = std::iter::once(times.clone().min().unwrap_or(self.last_ms)).chain(times);
        (0..).zip(times).map(move |(item, at_ms)| Noted { at_ms, slot, item })
    }

    /// Sets the floor of a producer without batches.
    pub fn begin_at(&mut self, floor: u64, now_ms: u64) {
        (self.floor, self.last_ms) = (self.floor.max(floor.into()), now_ms);
    }

    /// Returns the size of the batches, without their times.
    fn size(&self) -> Size {
        let heap = self.batches.capacity() * size_of::<Batch>() + self.several_bytes;
        Size::new(heap, self.batches.len() * BATCH_BYTES + self.several_bytes)
    }

    pub fn has_no_batches(&self) -> bool {
        self.batches.is_empty()
    }

    /// Returns true if all batches are outside of the window.
    pub fn is_over(&self, config: &ProducersConfig, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.last_ms) >= config.window_ms
    }

    /// Returns true if the producer has been silent for so long that it counts as forgotten.
    pub fn is_silent(&self, config: &ProducersConfig, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.last_ms) >= config.silence_ms
    }

    /// Looks up a batch of this producer.
    pub fn look(
        &self,
        number: u64,
        count: u32,
        now_ms: u64,
        config: &ProducersConfig,
        answer: &mut Vec<Stretch>,
    ) -> Seen {
        let forgotten = self.forgotten(now_ms, config);
        let floor = match forgotten {
            0 => self.floor,
            forgotten => self.batches[forgotten - 1].end(),
        };
        let (begin, end) = (u128::from(number), u128::from(number) + u128::from(count));
        if begin < floor {
            return Seen::OutOfWindow;
        }
        let at = self.batches.partition_point(|batch| batch.end() <= begin);
        match self.batches.get(at) {
            Some(batch) if (batch.number, batch.count) == (number, count) => {
                batch.write_answer(answer);
                Seen::Repeat
            }
            Some(batch) if u128::from(batch.number) < end => Seen::Overlaps,
            _ => Seen::New,
        }
    }

    /// Records a new batch, and forgets batches outside of the window.
    pub fn record(
        &mut self,
        number: u64,
        count: u32,
        answer: &[Stretch],
        now_ms: u64,
        config: &ProducersConfig,
    ) {
        debug_assert!(count > 0, "a batch has messages");
        let forgotten = self.forgotten(now_ms, config);
        self.forget(forgotten);
        self.last_ms = now_ms;
        let (what, answer) = match answer {
            [only] => (only.what, Answer::One(only.first_sequence)),
            several => {
                self.several_bytes += size_of_val(several);
                (0, Answer::Several(several.into()))
            }
        };
        let at = self.batches.partition_point(|batch| batch.end() <= number.into());
        self.batches.insert(at, Batch { number, at_ms: now_ms, count, what, answer });
        self.messages += u64::from(count);
        let forgotten = self.forgotten(now_ms, config);
        self.forget(forgotten);
    }

    /// Returns true if the producer has exactly one batch.
    pub fn has_one_batch(&self) -> bool {
        self.batches.len() == 1
    }

    /// Forgets the batch with the lowest number.
    pub fn forget_lowest(&mut self) {
        self.forget(1);
    }

    /// Forgets all batches and frees their memory.
    pub fn forget_batches(&mut self) {
        self.forget(self.batches.len());
        self.batches = VecDeque::new();
    }

    /// Returns how many batches are outside of the window, counted from the lowest number.
    fn forgotten(&self, now_ms: u64, config: &ProducersConfig) -> usize {
        let crowded = self.batches.len().saturating_sub(config.batches_max);
        let over = |batch: &Batch| now_ms.saturating_sub(batch.at_ms) >= config.window_ms;
        crowded + self.batches.range(crowded..).take_while(|batch| over(batch)).count()
    }

    fn forget(&mut self, batches: usize) {
        for batch in self.batches.drain(..batches) {
            self.floor = batch.end();
            self.messages -= u64::from(batch.count);
            if let Answer::Several(stretches) = &batch.answer {
                self.several_bytes -= size_of_val(&**stretches);
            }
        }
        if self.batches.capacity() > KEPT_SLOTS_MAX.max(8 * self.batches.len()) {
            self.batches.shrink_to(2 * self.batches.len());
        }
    }
}

#[cfg(test)]
mod tests;
