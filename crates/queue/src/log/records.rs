//! The records of history: finished instances, and the results and errors of finished jobs.
//!
//! The records of one queue and [kind](INSTANCES) follow each other like the bytes of a file, and
//! are payloads of the log. The cache has those that were written or read last.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use ringway_protocol::QueueId;

use super::cache::{Key, Load, StoredRun};
use super::changes::Change;
use super::segments::Segments;

/// The kinds of records: instances of a workflow, and notes about jobs.
pub(crate) const INSTANCES: u8 = 0;
pub(crate) const NOTES: u8 = 1;

/// The bytes of the records that a cache keeps, and those for which each counts in addition.
const RECENT_BYTES_MAX: usize = 256 << 10;
const OVERHEAD_BYTES: usize = 256;
/// The memory of smaller tables is soon used again. Each page of larger ones counts as freed.
const SHRUNK_BYTES_MIN: usize = 256 << 10;
const PAGE_BYTES: usize = 4 << 10;

/// Names the records at these positions.
pub(crate) fn run_of(queue: QueueId, kind: u8, Range { start, end }: Range<u64>) -> StoredRun {
    StoredRun { key: Key::History(queue.0, kind), first: start, count: (end - start) as u32 }
}

/// The cached records of a shard, the oldest first. A damaged one is empty.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    records: VecDeque<(StoredRun, Rc<[u8]>)>,
    bytes: usize,
    /// Whether the requests that have waited for a load are being repeated. No record leaves then.
    pub is_held: bool,
}

impl Recent {
    pub fn get(&self, run: StoredRun) -> Option<Rc<[u8]>> {
        self.records.iter().rev().find(|it| it.0 == run).map(|it| it.1.clone())
    }

    /// Adds the records that were read, or else marks those that have `lost` positions.
    pub fn end_load(&mut self, load: &Load, lost: &[(u32, u32)]) {
        let mut start = 0;
        for run in &load.records {
            let end = start + run.count;
            if lost.is_empty() {
                self.add(*run, &load.memory.as_slice()[start as usize..end as usize]);
            } else if lost.iter().any(|(from, count)| *from < end && start < from + count) {
                self.add(*run, &[]);
            }
            start = end;
        }
        self.is_held = lost.is_empty();
    }

    /// Evicts the oldest records, as far as there are too many.
    pub fn trim(&mut self) {
        while !self.is_held
            && let Some((_, record)) = self.records.pop_front_if(|_| self.bytes > RECENT_BYTES_MAX)
        {
            self.bytes -= OVERHEAD_BYTES + record.len();
        }
    }

    fn add(&mut self, run: StoredRun, record: &[u8]) {
        self.bytes += OVERHEAD_BYTES + record.len();
        self.records.push_back((run, record.into()));
    }
}

impl Segments {
    /// Returns true if the history of the queue in a slot goes to the disk.
    pub(crate) fn stores_history(&mut self, queue: u32) -> bool {
        self.cache.is_some() && !self.changes.journal.is_full() && self.changes.is_stored(queue)
    }

    /// Appends a record to the log. Returns true if this turn has room for a further one.
    pub(crate) fn store_record(
        &mut self,
        id: QueueId,
        kind: u8,
        position: u64,
        bytes: &[u8],
    ) -> bool {
        self.changes.record(|| Change::History { queue: id.slot() as u32, kind, position, bytes });
        // A result is mostly fetched at once.
        if let Some(cache) = self.cache.as_ref().filter(|it| it.bytes_max() > 0) {
            let mut recent = cache.records.borrow_mut();
            recent.add(run_of(id, kind, position..position + bytes.len() as u64), bytes);
            recent.trim();
        }
        self.changes.journal.use_history_room(bytes.len());
        self.changes.journal.has_history_room()
    }

    /// Lets the allocator return free memory to the system after a table has lost half of its
    /// bytes. `peak` are its most bytes since then.
    pub(crate) fn note_size(&mut self, peak: &mut usize, bytes: usize) {
        if bytes < *peak / 2 && *peak >= SHRUNK_BYTES_MIN {
            let pages = (std::mem::take(peak) - bytes) / PAGE_BYTES;
            self.freed = self.freed.saturating_add(pages as u32);
        }
        *peak = bytes.max(*peak);
    }

    /// Returns a record if it is in the cache. It is empty if it is damaged.
    pub(crate) fn cached_record(&self, run: StoredRun) -> Option<Rc<[u8]>> {
        self.cache.as_ref()?.records.borrow().get(run)
    }
}
