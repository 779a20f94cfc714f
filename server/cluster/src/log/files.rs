//! The log files of a host: what is written next, and which files are needed.
//!
//! At most one write is under way. Entries that arrive meanwhile are part of the next one. The
//! next file is always being prepared. The archive lets both files grow.

use crate::jobs::{Job, Write};
use crate::limits::{REPEAT_TICKS, STALLED_TICKS, UNWRITTEN_BYTES_MAX, buffered_bytes};
use bytes::Bytes;
use raft::eraftpb::HardState;
use ringway_shards::storage::StorageError;
use ringway_shards::storage::archive::Archive;
use ringway_shards::storage::files::{Fill, Need, Prepared};
use ringway_shards::storage::format::{ENTRY_HEADER_BYTES, EntryHeader};
use ringway_shards::storage::replicated::VOTE;
use std::collections::VecDeque;
use std::sync::Arc;

/// Bytes of the entry that ends a write.
const VOTE_BYTES: usize = ENTRY_HEADER_BYTES + 16;

/// A file with entries.
#[derive(Debug)]
pub struct Used {
    pub file: Arc<Prepared>,
    /// The highest index in it.
    pub last: u64,
}

/// The file after the current one.
#[derive(Debug, Default)]
enum Next {
    #[default]
    Missing,
    Preparing,
    Ready(Prepared),
    /// The next attempt follows after so many ticks.
    Failed(u64),
}

/// An entry of a write, with the number of its file and its offset.
type Placed = (EntryHeader, u32, u32);

#[derive(Debug, Default)]
pub struct Files {
    /// Oldest first. The last one is the current one.
    used: VecDeque<Used>,
    /// Where the next write begins; `None` if it is the first of this run, and gets a new file.
    at: Option<u64>,
    next: Next,
    /// The highest number of a file.
    number: u64,
    /// The number of synced writes since the directory was created.
    pub writes: u64,
    /// What `writes` was when the current file began.
    writes_before: u64,
    /// How the next file is filled.
    fill: Fill,
    /// Whether the last attempt to create a file has failed.
    pub has_failed: bool,
    /// Whether no file can grow. A write that has begun would wait although the next file has room.
    pub are_fixed: bool,
    /// The entries of the next write, if one is needed, and their bytes.
    queued: Option<Vec<(EntryHeader, Bytes)>>,
    queued_bytes: usize,
    under_way: Option<Vec<Placed>>,
    /// Ticks in which a write was needed and none has completed.
    waited_ticks: u64,
}

impl Files {
    pub fn new(used: VecDeque<Used>, number: u64, writes: u64) -> Self {
        Self { used, number, writes, ..Self::default() }
    }

    /// Continues in the last file if the disk has no room for a new one.
    pub fn resume(&mut self, archive: &Archive) -> Result<(), StorageError> {
        if let Some(last) = self.used.back_mut()
            && let Some(file) = archive.resume(&last.file.data)?
        {
            (self.at, self.writes_before) = (Some(file.data.start()), self.writes);
            last.file = Arc::new(file);
        }
        Ok(())
    }

    /// Adds an entry of a [kind](ringway_shards::storage::replicated) to the next write.
    pub fn queue(&mut self, kind: u16, index: u64, term: u32, content: Bytes) {
        let (partition, length, more) = (kind, content.len() as u32, u16::from(kind != VOTE));
        let header = EntryHeader { length, index, term, partition, more, ..EntryHeader::default() };
        self.queued_bytes += header.bytes();
        self.queued.get_or_insert_default().push((header, content));
    }

    /// Asks for another write, even without entries.
    pub fn queue_vote(&mut self) {
        self.queued.get_or_insert_default();
    }

    /// Returns what [`Files::writes`] will be when everything that is queued is synced.
    pub fn writes_needed(&self) -> u64 {
        self.writes + u64::from(self.under_way.is_some()) + u64::from(self.queued.is_some())
    }

    pub fn is_synced(&self) -> bool {
        self.writes == self.writes_needed()
    }

    /// Returns how many more bytes should be queued at most.
    pub fn room(&self, budget: u64) -> usize {
        buffered_bytes(UNWRITTEN_BYTES_MAX, budget).saturating_sub(self.queued_bytes)
    }

    /// Returns the bytes of the entries that are queued or being written.
    pub fn unwritten_bytes(&self) -> u64 {
        let under_way = self.under_way.iter().flatten().map(|(header, ..)| header.bytes());
        (self.queued_bytes + under_way.sum::<usize>()) as u64
    }

    pub fn is_stalled(&self) -> bool {
        self.waited_ticks >= STALLED_TICKS
    }

    /// Returns the highest index in the file before the current one, and the bytes of all files up
    /// to that one. Each counts for `bytes_min` at least.
    pub fn full(&self, bytes_min: u64) -> (u64, u64) {
        let full = self.used.iter().rev().skip(1);
        let newest = full.clone().next().map_or(0, |used| used.last);
        (newest, full.map(|used| used.file.data.length().max(bytes_min)).sum())
    }

    pub fn numbered(&self, number: u32) -> Arc<Prepared> {
        let place =
            self.used.binary_search_by_key(&number.into(), |it| it.file.data.stored.header.number);
        self.used[place.expect("a file stays while it has entries of the log")].file.clone()
    }

    pub fn tick(&mut self) {
        self.waited_ticks += u64::from(!self.is_synced());
        if let Next::Failed(ticks) = self.next {
            self.next = ticks.checked_sub(1).map_or(Next::Missing, Next::Failed);
        }
    }

    /// Returns the number of the first file that a start needs after a checkpoint with the entries
    /// up to an index. The last file with a complete write has the vote.
    pub fn first_needed(&self, index: u64) -> u64 {
        let kept = 1 + usize::from(self.under_way.is_some());
        let included = self.used.iter().take_while(|used| used.last <= index).count();
        let first = self.used.get(included.min(self.used.len().saturating_sub(kept)));
        first.map_or(0, |used| used.file.data.stored.header.number)
    }

    /// Adds the jobs that are due. The checkpoint includes the entries up to `base`, and the files
    /// with numbers below `logs_from`.
    pub fn advance(&mut self, state: &HardState, base: u64, logs_from: u64, jobs: &mut Vec<Job>) {
        let included =
            self.used.partition_point(|it| it.file.data.stored.header.number < logs_from);
        if included > 0 {
            self.used.drain(..included);
            jobs.push(Job::Sweep);
        }
        if self.under_way.is_none() {
            if self.leaves_early() {
                self.queue_vote();
            }
            jobs.extend(self.begin_write(state).map(Job::Write));
        }
        // The directory of a single host stays as it is until the host becomes a member.
        if matches!(self.next, Next::Missing) && (base > 0 || !self.is_synced()) {
            (self.next, self.number) = (Next::Preparing, self.number + 1);
            let need = if self.at.is_none() { Need::First { others: 0 } } else { Need::Later };
            jobs.push(Job::Prepare { number: self.number, need, fill: self.fill });
        }
    }

    /// Notes the outcome of creating a file.
    pub fn prepared(&mut self, outcome: Result<Prepared, StorageError>) {
        self.has_failed = outcome.is_err();
        self.next = outcome.map_or(Next::Failed(REPEAT_TICKS), Next::Ready);
    }

    /// Notes that the write under way is synced. Returns its entries.
    pub fn written(&mut self) -> Vec<Placed> {
        (self.writes, self.waited_ticks) = (self.writes + 1, 0);
        self.under_way.take().expect("a write was under way")
    }

    /// Returns true if the next write goes to the next file, so that the current one can be freed.
    fn leaves_early(&self) -> bool {
        matches!(self.next, Next::Ready(_))
            && self.used.back().is_some_and(|current| current.file.data.is_retired())
    }

    fn begin_write(&mut self, state: &HardState) -> Option<Write> {
        self.queued.as_ref()?;
        let at = self.room_for((self.queued_bytes + VOTE_BYTES) as u64)?;
        let current = self.used.back_mut()?;
        let (file, mut end, mut placed) = (current.file.clone(), at, Vec::new());
        for (header, _) in self.queued.iter().flatten() {
            placed.push((*header, file.data.stored.header.number as u32, end as u32));
            end += header.bytes() as u64;
            current.last = current.last.max(header.index);
        }
        let vote = [state.vote, state.commit].map(u64::to_le_bytes).concat();
        self.queue(VOTE, self.writes + 1, state.term as u32, vote.into());
        self.at = Some(end + VOTE_BYTES as u64);
        (self.under_way, self.queued_bytes) = (Some(placed), 0);
        Some(Write { file, at, entries: self.queued.take()? })
    }

    /// Returns the offset for so many bytes in the current file, which may be a new one. Bytes that
    /// fit no file make a new one longer.
    fn room_for(&mut self, bytes: u64) -> Option<u64> {
        if let (Some(at), Some(current)) = (self.at, self.used.back())
            && at + bytes <= current.file.data.whole_bytes()
            && (!self.are_fixed || at + bytes <= current.file.data.length())
            && !self.leaves_early()
        {
            return Some(at);
        }
        let Next::Ready(file) = &self.next else { return None };
        let syncs = self.writes - std::mem::replace(&mut self.writes_before, self.writes);
        self.fill = self.at.map_or(Fill::Zeros, |bytes| Fill::for_writes(bytes, syncs));
        self.used.push_back(Used { file: Arc::new(file.clone()), last: 0 });
        self.next = Next::Missing;
        Some(Prepared::START)
    }
}
