//! The payloads that the state of a partition needs.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::archive::Archive;
use super::places::{self, Places};
use crate::queue::BytesOf;
use crate::queue::cache::{Key, StoredRun};

const WORD_BITS: u64 = u128::BITS as u64;

/// A set of runs. Short runs of records are kept as bits, because a backlog can have one for each
/// message: scheduled messages become due in any order.
#[derive(Debug, Default)]
pub(super) struct Needed {
    runs: Vec<StoredRun>,
    /// By the key and the position of their lowest bit.
    words: BTreeMap<(Key, u64), u128>,
    levels: Vec<Arc<Places>>,
    /// The needed bytes of the extents in which a run of records begins or ends, by key and end.
    pub record_bytes: BTreeMap<(Key, u64), u32>,
}

impl Needed {
    pub fn new(archive: &Archive, partition: u16) -> Self {
        Self { levels: archive.frozen(partition).0, ..Self::default() }
    }

    /// Adds a run, and counts its bytes if it has records.
    pub fn weigh(&mut self, run: StoredRun, bytes_of: Option<BytesOf<'_>>) {
        self.add(run);
        let Some(bytes_of) = bytes_of else { return };
        let (StoredRun { key, first, .. }, end) = (run, run.first + u64::from(run.count));
        let find = |at| places::find(self.levels.iter().map(|level| &**level), key, at);
        // The extents between these two are needed as a whole.
        let front = find(first);
        let back = front.filter(|it| it.end() < end).and_then(|_| find(end - 1));
        for extent in front.into_iter().chain(back) {
            let bytes = bytes_of(first.max(extent.first)..end.min(extent.end()));
            *self.record_bytes.entry((key, extent.end())).or_default() += bytes;
        }
    }

    pub fn add(&mut self, run: StoredRun) {
        let (bit, count) = (run.first % WORD_BITS, u64::from(run.count));
        if matches!(run.key, Key::Log(..)) && bit + count < WORD_BITS {
            *self.words.entry((run.key, run.first - bit)).or_default() |= ((1 << count) - 1) << bit;
        } else if let Some(last) = self.runs.last_mut()
            && (last.key, last.first + u64::from(last.count)) == (run.key, run.first)
            && let Some(count) = last.count.checked_add(run.count)
        {
            last.count = count;
        } else {
            self.runs.push(run);
        }
    }

    /// Returns runs in the order of their keys and first positions. They may overlap.
    pub fn in_order(mut self) -> impl Iterator<Item = StoredRun> {
        let order = |run: &StoredRun| (run.key, run.first);
        self.runs.sort_unstable_by_key(order);
        let short = self.words.into_iter().flat_map(|((key, base), mut word)| {
            std::iter::from_fn(move || {
                let bit = word.trailing_zeros();
                let count = word.checked_shr(bit)?.trailing_ones();
                word &= u128::MAX << (bit + count);
                Some(StoredRun { key, first: base + u64::from(bit), count })
            })
        });
        let (mut long, mut short) = (self.runs.into_iter().peekable(), short.peekable());
        std::iter::from_fn(move || {
            let is_first = |run: &StoredRun| short.peek().is_none_or(|it| order(run) < order(it));
            long.next_if(is_first).or_else(|| short.next())
        })
    }
}
