//! The messages that can become dead letters because their callers were notified, with their
//! errors. In an outage many jobs fail with the same error, so each text is kept once.

use std::collections::BTreeMap;
use std::ops::Range;

use ringway_protocol::QueueId;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use ringway_workflows::tree_bytes;

use crate::containers::packed::{Packed, Row};
use crate::log::changes::Change;
use crate::log::dead_letter::LastError;
use crate::log::notices::Condemned;

/// The bytes of an `Explained` without its texts.
const EXPLAINED_BYTES: usize = 23;

/// These messages of a partition.
#[derive(Debug, Default)]
pub(crate) struct Told {
    entries: Packed<Entry, 5>,
    /// The errors by their hashes, each with the number of its messages.
    errors: BTreeMap<u64, (LastError, usize)>,
    text_bytes: usize,
    /// The entries whose errors survive a restart, and the bytes of their changes.
    stored: usize,
    stored_bytes: usize,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    message: Condemned,
    error: u64,
    is_stored: bool,
}

impl Told {
    pub fn heap_bytes(&self) -> usize {
        self.entries.heap_bytes() + self.error_bytes()
    }

    pub fn checkpoint_bytes(&self) -> u64 {
        self.stored_bytes as u64
    }

    /// Returns the number of errors that survive a restart.
    pub fn stored(&self) -> usize {
        self.stored
    }

    pub fn get(&self, message: &Condemned) -> Option<&LastError> {
        self.entries.get(key(message)).map(|entry| &self.errors[&entry.error].0)
    }

    pub fn insert(&mut self, message: Condemned, error: LastError) {
        self.remove(&message);
        let seed = xxh3_64(error.sentence().as_bytes());
        let mut hash = xxh3_64_with_seed(error.traceback().as_bytes(), seed);
        while self.errors.get(&hash).is_some_and(|(other, _)| *other != error) {
            hash = hash.wrapping_add(1);
        }
        let (error, messages) = self.errors.entry(hash).or_insert((error, 0));
        self.text_bytes += if *messages == 0 { text_bytes(error) } else { 0 };
        *messages += 1;
        self.entries.insert(Entry { message, error: hash, is_stored: false });
    }

    pub fn remove(&mut self, message: &Condemned) {
        let Some(entry) = self.entries.remove(key(message)) else { return };
        let (error, messages) = self.errors.get_mut(&entry.error).expect("it has this message");
        if entry.is_stored {
            self.stored -= 1;
            self.stored_bytes -= EXPLAINED_BYTES + text_bytes(error);
        }
        *messages -= 1;
        if *messages == 0 {
            self.text_bytes -= text_bytes(error);
            self.errors.remove(&entry.error);
        }
        if self.errors.is_empty() {
            *self = Self::default();
        }
    }

    /// Returns the first of a group's messages in a range.
    pub fn first_in(&self, id: QueueId, group: usize, sequences: Range<u64>) -> Option<Condemned> {
        let first = self.entries.iter_from(key(&(id, group, sequences.start))).next()?.message;
        ((first.0, first.1) == (id, group) && first.2 < sequences.end).then_some(first)
    }

    pub fn remove_all(&mut self, id: QueueId, group: usize, sequences: Range<u64>) {
        while let Some(message) = self.first_in(id, group, sequences.clone()) {
            self.remove(&message);
        }
    }

    pub fn remove_queue(&mut self, id: QueueId) {
        let first = |told: &Self| told.entries.iter_from((id.0, 0, 0)).next();
        while let Some(entry) = first(self).filter(|entry| entry.message.0 == id) {
            self.remove(&entry.message);
        }
    }

    pub fn retain(&mut self, keep: impl Fn(&Condemned) -> bool) {
        let all = self.entries.iter_from((0, 0, 0)).map(|entry| entry.message);
        Vec::from_iter(all.filter(|it| !keep(it))).iter().for_each(|it| self.remove(it));
    }

    /// Shortens the error of a message, unless another one has it too. It loses its traceback if
    /// all errors have more than half of `bytes_max`, and its sentence if they have more than all.
    pub fn limit(&mut self, message: Condemned, bytes_max: usize) {
        for (bytes_max, keeps_sentence) in [(bytes_max / 2, true), (bytes_max, false)] {
            if self.error_bytes() > bytes_max
                && let Some(entry) = self.entries.get(key(&message))
                && let (error, 1) = &self.errors[&entry.error]
            {
                let sentence = if keeps_sentence { error.sentence() } else { "" };
                self.insert(message, LastError::new(sentence, ""));
            }
        }
    }

    /// Lets the error of a message survive a restart, unless it is empty. Returns its change.
    pub fn store(&mut self, message: &Condemned) -> Option<Change<'_>> {
        let entry = self.entries.get(key(message)).filter(|entry| !entry.is_stored)?;
        let error = Some(&self.errors[&entry.error].0).filter(|it| !it.sentence().is_empty())?;
        self.stored += 1;
        self.stored_bytes += EXPLAINED_BYTES + text_bytes(error);
        self.entries.insert(Entry { is_stored: true, ..entry });
        Some(self.change(entry))
    }

    /// Returns the changes of a group's errors that survive a restart, with their sequences.
    pub fn changes(&self, id: QueueId, group: usize) -> impl Iterator<Item = (u64, Change<'_>)> {
        let entries = self.entries.iter_from(key(&(id, group, 0)));
        let entries = entries.take_while(move |it| (it.message.0, it.message.1) == (id, group));
        let stored = entries.filter(|entry| entry.is_stored).take(self.stored);
        stored.map(|entry| (entry.message.2, self.change(entry)))
    }

    fn change(&self, Entry { message: (id, group, sequence), error, .. }: Entry) -> Change<'_> {
        let (queue, group, last) = (id.slot() as u32, group as u16, &self.errors[&error].0);
        let (error, traceback) = (last.sentence(), last.traceback());
        Change::Explained { queue, group, sequence, error, traceback }
    }

    fn error_bytes(&self) -> usize {
        self.text_bytes + tree_bytes::<u64, (LastError, usize)>(self.errors.len())
    }
}

fn text_bytes(error: &LastError) -> usize {
    error.sentence().len() + error.traceback().len()
}

fn key(&(id, group, sequence): &Condemned) -> (u64, u64, u64) {
    (id.0, group as u64, sequence)
}

impl Row<5> for Entry {
    type Key = (u64, u64, u64);

    fn key(column: impl Fn(usize) -> u64) -> Self::Key {
        (column(0), column(1), column(2))
    }

    fn to_columns(&self) -> [u64; 5] {
        let (queue, group, sequence) = key(&self.message);
        [queue, group, sequence, self.error, self.is_stored.into()]
    }

    fn from_columns([queue, group, sequence, error, stored]: [u64; 5]) -> Self {
        Self { message: (QueueId(queue), group as usize, sequence), error, is_stored: stored == 1 }
    }
}
