//! Turns the entries of a cluster's log into those that a single host would have written.

use super::remains::Entry;
use crate::storage::StorageError;
use crate::storage::format::{ENTRY_HEADER_BYTES, EntryHeader, PARTITIONS_MAX};
use crate::storage::replicated::{CHANGES, DISCARD, MEMBERS, sections};

/// The entries of the Raft log after an index, without those that were replaced.
#[derive(Debug)]
pub(super) struct RaftLog {
    included: u64,
    entries: Vec<Entry>,
}

impl RaftLog {
    pub fn after(included: u64) -> Self {
        Self { included, entries: Vec::new() }
    }

    /// Adds the next entry of the files. A damaged one replaces none, since its index may be wrong.
    pub fn add(&mut self, entry: Entry) {
        let EntryHeader { partition: kind, index, .. } = entry.header;
        if entry.is_valid && matches!(kind, CHANGES | MEMBERS | DISCARD) {
            while self.entries.pop_if(|last| last.header.index >= index).is_some() {}
        }
        if matches!(kind, CHANGES | MEMBERS) && index > self.included {
            self.entries.push(entry);
        }
    }

    /// Returns an entry for each section, by partition, and whether entries are missing. The
    /// indices of each partition have a gap there.
    pub fn by_partition(self) -> Result<(Vec<Vec<Entry>>, bool), StorageError> {
        let (mut all, mut last) =
            (vec![Vec::new(); PARTITIONS_MAX], [self.included; PARTITIONS_MAX]);
        let (mut before, mut has_gap) = (self.included, false);
        for entry in self.entries {
            let found = match entry.header.partition {
                CHANGES => sections(&entry.read()?),
                _ => Some(Vec::new()),
            };
            if std::mem::replace(&mut before, entry.header.index) + 1 != before || found.is_none() {
                last.iter_mut().for_each(|last| *last += 1);
                has_gap = true;
            }
            for (partition, range) in found.unwrap_or_default() {
                let Some(index) = last.get_mut(usize::from(partition)) else { continue };
                *index += 1;
                let (index, length) = (*index, range.len() as u32);
                let header = EntryHeader { partition, index, length, ..entry.header };
                let offset = entry.start() + range.start as u64 - ENTRY_HEADER_BYTES as u64;
                all[usize::from(partition)].push(Entry { offset, header, ..entry.clone() });
            }
        }
        Ok((all, has_gap))
    }
}
