//! The Raft log of a host: a checkpoint, and the entries after it.
//!
//! Raft's core sees an entry as soon as it is appended, and [`files`] has it written. Only the
//! newest entries stay in memory. For the others, the log knows the place in the files.

mod files;
mod open;

use crate::checkpoint::Checkpoint;
use crate::entries::{Payload, damaged};
use crate::limits::{CACHED_BYTES_MAX, CACHED_DIVISOR, PIECE_BYTES};
use crate::roster::Roster;
use crate::wire;
use bytes::Bytes;
use files::Files;
use prost::Message;
use raft::eraftpb::{Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, StorageError};
use ringway_shards::storage::archive::Archive;
use ringway_shards::storage::format::ENTRY_HEADER_BYTES;
use ringway_shards::storage::replicated::{CHANGES, DISCARD, MEMBERS, sections};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Entries from which the bytes of all are estimated.
const SAMPLED_ENTRIES: usize = 1_000;

/// What the log knows of each entry.
#[derive(Clone, Copy, Debug)]
struct Slot {
    term: u32,
    /// Bytes of its sections.
    length: u32,
    /// The number of its log file; 0 until it is written.
    file: u32,
    offset: u32,
}

/// The Raft log.
///
/// Invariant: each entry is cached or written.
#[derive(Debug, Default)]
pub(crate) struct Log {
    /// `None` until the host is a member.
    pub checkpoint: Option<Arc<Checkpoint>>,
    slots: VecDeque<Slot>,
    /// The sections of the last entries.
    cached: VecDeque<Bytes>,
    cached_bytes: usize,
    /// The encoded rosters among the entries, by index.
    rosters: BTreeMap<u64, Bytes>,
    /// The term, the vote and the commit index. Each write stores them.
    pub state: HardState,
    pub files: Files,
    /// The last entry whose payloads the archive knows, and the number of its file.
    noted: (u64, u32),
}

impl Log {
    /// Returns the index of the last entry that the checkpoint includes.
    pub fn base(&self) -> u64 {
        self.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.index)
    }

    /// Returns the index of the last entry.
    pub fn last(&self) -> u64 {
        self.base() + self.slots.len() as u64
    }

    /// Panics unless the invariants hold. Visits all entries.
    pub fn check_invariants(&self) {
        assert!(self.slots.iter().is_sorted_by_key(|slot| slot.term), "terms never decrease");
        let uncached = self.slots.len().checked_sub(self.cached.len()).expect("entries are cached");
        let is_written = |slot: &Slot| slot.file != 0 || slot.length == 0;
        assert!(self.slots.range(..uncached).all(is_written), "an entry is cached or written");
        let lengths = || self.cached.iter().map(Bytes::len);
        let expected = self.slots.range(uncached..).map(|slot| slot.length as usize);
        assert!(lengths().eq(expected), "the cache has the last entries");
        assert_eq!(self.cached_bytes, lengths().sum::<usize>(), "the cache counts its bytes");
        let entries = self.base() + 1..=self.last();
        assert!(self.rosters.keys().all(|it| entries.contains(it)), "a roster is an entry");
        assert!(self.state.commit <= self.last(), "a committed entry stays");
        assert!(self.noted.0 <= self.last(), "an entry stays when the archive has its payloads");
    }

    /// Returns the number of rosters among the entries.
    pub fn rosters(&self) -> usize {
        self.rosters.len()
    }

    /// Returns the roster after the entry with this index.
    pub fn roster_at(&self, index: u64) -> Roster {
        match self.rosters.range(..=index).next_back() {
            Some((_, roster)) => Roster::decode(&**roster).expect("it was checked on arrival"),
            None => self.checkpoint.as_ref().map(|it| it.roster.clone()).unwrap_or_default(),
        }
    }

    /// Returns the number of the first file that a start needs after a checkpoint with the entries
    /// up to an index. Files before the current checkpoint may be those of another log.
    pub fn first_file_after(&self, index: u64) -> u64 {
        let before = self.checkpoint.as_ref().map_or(0, |it| it.state.contents.logs_from);
        self.files.first_needed(index).max(before)
    }

    /// Returns where the sections of an entry after the checkpoint are.
    pub fn payload(&self, index: u64) -> Payload {
        let Slot { length, file, offset, .. } = self.slots[(index - self.base() - 1) as usize];
        match self.cached.len().checked_sub((self.last() - index + 1) as usize) {
            Some(place) => Payload::Memory(self.cached[place].clone()),
            None if length == 0 => Payload::Memory(Bytes::new()),
            None => Payload::File { file: self.files.numbered(file), offset, length },
        }
    }

    /// Returns about how many bytes the entries after the checkpoint have.
    pub fn bytes(&self) -> u64 {
        self.bytes_after(0)
    }

    /// Like [`Log::bytes`], for those after an index.
    pub fn bytes_after(&self, index: u64) -> u64 {
        let skipped = index.clamp(self.base(), self.last()) - self.base();
        let slots = self.slots.range(skipped as usize..);
        let step = slots.len().div_ceil(SAMPLED_ENTRIES).max(1);
        slots.step_by(step).map(|slot| u64::from(slot.length) * step as u64).sum()
    }

    /// Returns true if the entries in memory are enough for one order to the shards.
    pub fn has_cached_piece(&self) -> bool {
        self.cached_bytes >= PIECE_BYTES
    }

    /// Appends an entry. It replaces the one with its index and all after it.
    pub fn append(&mut self, entry: &Entry) {
        self.truncate(entry.index);
        assert_eq!(entry.index, self.last() + 1, "the log has no gap");
        let term = u32::try_from(entry.term).expect("fewer than four billion elections");
        self.slots.push_back(Slot { term, length: entry.data.len() as u32, file: 0, offset: 0 });
        self.cached.push_back(entry.data.clone());
        self.cached_bytes += entry.data.len();
        if entry.context.is_empty() {
            self.files.queue(CHANGES, entry.index, term, entry.data.clone());
        } else {
            self.rosters.insert(entry.index, entry.context.clone());
            self.files.queue(MEMBERS, entry.index, term, entry.context.clone());
        }
    }

    /// Discards the entries from this index on.
    pub fn discard(&mut self, index: u64) {
        assert!(index > self.state.commit, "committed entries stay");
        self.truncate(index);
        self.files.queue(DISCARD, index, 0, Bytes::new());
    }

    /// Notes that the write under way is synced.
    pub fn written(&mut self) {
        let first = self.base() + 1;
        for (header, file, offset) in self.files.written() {
            let slot =
                header.index.checked_sub(first).and_then(|it| self.slots.get_mut(it as usize));
            // The entry may have been replaced meanwhile.
            if let Some(slot) = slot.filter(|slot| slot.term == header.term) {
                (slot.file, slot.offset) = (file, offset);
            }
        }
    }

    /// Returns the index of the last entry whose payloads the archive knows.
    pub fn noted(&self) -> u64 {
        self.noted.0.max(self.base())
    }

    /// Makes the archive forget the payloads of all entries, because some may still be replaced.
    pub fn forget_payloads(&mut self, archive: &Archive) {
        archive.forget_entries();
        self.noted = (0, 0);
    }

    /// Tells the archive where the payloads of the written entries up to `last` are. These entries
    /// must not be replaced afterwards.
    pub fn note_payloads(
        &mut self,
        archive: &Archive,
        last: u64,
    ) -> Result<(), ringway_shards::storage::StorageError> {
        for index in self.noted() + 1..=last.min(self.last()) {
            let Slot { file, offset, .. } = self.slots[(index - self.base() - 1) as usize];
            if file == 0 {
                break;
            }
            if std::mem::replace(&mut self.noted, (index, file)).1 != file {
                // A checkpoint can then drop the places of whole files.
                archive.freeze();
            }
            let (entry, file) = (self.payload(index).read()?, self.files.numbered(file));
            for (partition, range) in sections(&entry).unwrap_or_default() {
                let start = u64::from(offset) + (ENTRY_HEADER_BYTES + range.start) as u64;
                let added = archive.add((partition, index), &entry[range], (&file.data, start));
                added.map_err(|why| damaged(&file.data.stored, offset.into(), why.to_string()))?;
            }
        }
        Ok(())
    }

    /// Frees the memory of written entries up to this index, and of later ones if there are many
    /// for this memory budget.
    pub fn evict(&mut self, unneeded: u64, budget: u64) {
        let bytes_max = CACHED_BYTES_MAX.min((budget / CACHED_DIVISOR) as usize);
        while let Some(oldest) = self.slots.get(self.slots.len() - self.cached.len())
            && oldest.file != 0
            && (self.last() - (self.cached.len() as u64) < unneeded
                || self.cached_bytes > bytes_max)
        {
            self.cached_bytes -= self.cached.pop_front().map_or(0, |it| it.len());
        }
    }

    /// Lets the log begin after a newer checkpoint.
    pub fn compact(&mut self, checkpoint: Checkpoint) {
        self.slots.drain(..(checkpoint.index.min(self.last()) - self.base()) as usize);
        let included = self.cached.len().saturating_sub(self.slots.len());
        self.cached_bytes -= self.cached.drain(..included).map(|it| it.len()).sum::<usize>();
        self.rosters = self.rosters.split_off(&(checkpoint.index + 1));
        self.state.commit = self.state.commit.max(checkpoint.index);
        if self.state.term < checkpoint.term.into() {
            (self.state.term, self.state.vote) = (checkpoint.term.into(), 0);
        }
        self.checkpoint = Some(Arc::new(checkpoint));
    }

    fn truncate(&mut self, index: u64) {
        while self.last() >= index && self.slots.pop_back().is_some() {
            self.cached_bytes -= self.cached.pop_back().map_or(0, |it| it.len());
            self.rosters.remove(&(self.last() + 1));
        }
    }
}

impl raft::Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.state.clone(), self.roster_at(self.state.commit).for_core()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        bytes_max: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.base() {
            return Err(StorageError::Compacted.into());
        }
        // In all other cases, the core only looks for changes of the roster.
        let is_for_follower = context.can_async();
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let bytes_max = bytes_max.into().unwrap_or(u64::MAX);
        for index in low..high {
            let payload =
                if is_for_follower { self.payload(index) } else { Payload::Memory(Bytes::new()) };
            bytes += (ENTRY_HEADER_BYTES + payload.bytes()) as u64;
            if bytes > bytes_max && index > low {
                break;
            }
            let sections = payload.read().unwrap_or_else(|error| panic!("{error}"));
            let roster = self.rosters.get(&index).cloned().unwrap_or_default();
            entries.push(wire::entry(index, self.term(index)?, sections, roster));
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let term = match index.checked_sub(self.base()).ok_or(StorageError::Compacted)? {
            0 => self.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.term),
            after => self.slots.get(after as usize - 1).ok_or(StorageError::Unavailable)?.term,
        };
        Ok(term.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.base() + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// Only names the checkpoint. The node sends its content.
    fn snapshot(&self, _: u64, _: u64) -> raft::Result<Snapshot> {
        let mut snapshot = Snapshot::default();
        snapshot.mut_metadata().index = self.base();
        snapshot.mut_metadata().term = self.term(self.base())?;
        Ok(snapshot)
    }
}
