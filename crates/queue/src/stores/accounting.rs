//! Decides when the stores of a shard are counted and tidied.

use super::{State, Stores};
use crate::accounts::TIDYINGS;
use crate::limits::{
    AMPLE_COUNT_NS, COUNT_NS, COUNT_PAUSE_NS, COUNTED_PER_CALL_MAX, TIDY_NS, TIGHT_TIDY_NS,
};

/// The progress of both.
#[derive(Debug, Default)]
pub(super) struct Accounting {
    /// The earliest time of the next step, and whether the last one has left work.
    next_ns: u64,
    is_behind: bool,
    /// The place of the store with which the next step begins.
    place: usize,
    /// Whether a store has had work left after its visit in this round over all stores.
    has_left_work: bool,
    /// When the last tidying began, unless none has to follow.
    tidied_ns: Option<u64>,
    idle_until_ns: u64,
    /// The bytes of deduplication in each store that rests, and is counted and tidied. Such a store
    /// is not visited, since a shard can have hundreds.
    pub settled: Vec<Option<u64>>,
}

impl Accounting {
    pub fn new(stores: usize) -> Self {
        Self { settled: vec![None; stores], ..Self::default() }
    }
}

/// Which resources are scarce.
#[derive(Clone, Copy, Default, Debug)]
pub struct Scarce {
    /// Spare capacity is then given back much sooner.
    pub memory: bool,
    /// The accounts then follow nearly each turn.
    pub disk: bool,
    /// Both have far more room than a shard can fill between two rare counts.
    pub nothing: bool,
}

impl Stores {
    /// Returns true if [`Stores::keep_accounts`] should be called.
    #[inline]
    pub fn are_accounts_due(&self) -> bool {
        self.now.ns >= self.accounting.next_ns
    }

    /// Returns when a shard has to wake for [`Stores::keep_accounts`]. A count alone can wait for
    /// the next request.
    pub fn accounts_deadline(&self) -> Option<u64> {
        let Accounting { next_ns, is_behind, tidied_ns, .. } = self.accounting;
        let tidy_ns = tidied_ns.map(|ns| next_ns.max(ns + TIDY_NS));
        if is_behind { Some(next_ns) } else { tidy_ns }
    }

    /// Counts and tidies for a short time. Returns true if the shard has been idle for so long
    /// that it should free its own buffers too.
    #[cold]
    pub fn keep_accounts(&mut self, scarce: Scarce) -> bool {
        let (now_ns, places) = (self.now.ns, self.stores.len());
        let period_ns = if scarce.memory { TIGHT_TIDY_NS } else { TIDY_NS };
        let (mut work, mut ends_round) = (0, false);
        for _ in 0..places {
            let place = Some(self.accounting.place + 1).filter(|it| *it < places).unwrap_or(0);
            self.accounting.place = place;
            let here = self.keep_account(place, period_ns);
            work += here;
            self.accounting.has_left_work |= here > 0 && self.is_behind(place);
            ends_round |=
                place + 1 == places && !std::mem::take(&mut self.accounting.has_left_work);
            if work >= COUNTED_PER_CALL_MAX && !scarce.disk {
                break;
            }
        }
        // Any turn may have used the stores, apart from those that end the last period.
        if now_ns >= self.accounting.idle_until_ns || work > 0 {
            self.accounting.tidied_ns.get_or_insert(now_ns);
        }
        let tidies = self.accounting.tidied_ns.is_some_and(|ns| now_ns >= ns + period_ns);
        let is_idle = tidies && self.begin_tidying();
        let is_behind = (0..places).any(|place| self.is_behind(place));
        // Busy stores change again before a round ends, so they are always behind.
        let least_ns = if scarce.nothing && (ends_round || !is_behind) {
            AMPLE_COUNT_NS
        } else if is_behind || scarce.disk {
            1
        } else {
            COUNT_NS
        };
        let pause_ns = least_ns.max(COUNT_PAUSE_NS * work as u64);
        self.accounting.is_behind = is_behind;
        self.accounting.next_ns = now_ns + pause_ns;
        is_idle
    }

    /// Returns the memory with which all queues detect repeated puts.
    pub fn dedup_bytes(&self) -> u64 {
        let all = self.accounting.settled.iter().enumerate();
        all.map(|(place, known)| known.unwrap_or_else(|| self.dedup_bytes_at(place))).sum()
    }

    fn dedup_bytes_at(&self, place: usize) -> u64 {
        self.stores[place].catalog.counted.dedup_bytes
    }

    /// Returns true if a store has to be counted or tidied.
    fn is_behind(&self, place: usize) -> bool {
        let (store, settled) = (&self.stores[place], self.accounting.settled[place]);
        let has_work = || !store.is_counted() || store.books.tidied.is_some();
        debug_assert!(settled.is_none_or(|it| it == self.dedup_bytes_at(place) && !has_work()));
        settled.is_none() && has_work()
    }

    fn keep_account(&mut self, place: usize, period_ns: u64) -> usize {
        if !self.is_behind(place) {
            if let (None, State::Resting { .. }) =
                (self.accounting.settled[place], self.states[place])
            {
                self.accounting.settled[place] = Some(self.dedup_bytes_at(place));
            }
            return 0;
        }
        let store = self.touch(place);
        if !store.catalog.tracker.is_empty() {
            store.books.tidyings = TIDYINGS;
        }
        let mut work = store.count_some();
        let counted = store.books.objects.memory + store.catalog.counted.bytes.memory;
        store.books.peak_bytes = store.books.peak_bytes.max(counted);
        if store.books.tidied.is_some() {
            let peak = store.memory_bytes() - counted + std::mem::take(&mut store.books.peak_bytes);
            work += store.tidy_some(period_ns) + store.count_some();
            store.segments.note_freed_bytes(peak.saturating_sub(store.memory_bytes()));
        }
        work
    }

    /// Returns true if no store needs that any more.
    fn begin_tidying(&mut self) -> bool {
        (self.accounting.tidied_ns, self.accounting.idle_until_ns) = (None, self.now.ns + COUNT_NS);
        self.accounting.settled.fill(None);
        for books in self.stores.iter_mut().map(|it| &mut it.books).filter(|it| it.tidyings > 0) {
            books.tidyings -= 1;
            books.tidied.get_or_insert(0);
            self.accounting.tidied_ns = Some(self.now.ns);
        }
        self.accounting.tidied_ns.is_none()
    }
}
