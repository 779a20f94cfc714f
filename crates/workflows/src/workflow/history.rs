//! Finished instances: packs them into records of the log, counts them, and forgets the oldest.
//!
//! An instance stays as it is if there is no log, or no room in it. So does a very large one, which
//! only sheds its long parts.

use std::ops::Range;
use std::rc::Rc;

use super::{Change, Marks, Recorder, Send, Version, Workflow};
use crate::instance::Instance;
use crate::packed::{RUN_BYTES, Row};
use crate::size::{Size, tree_bytes};
use crate::words::Ask;

/// An instance with more bytes in a checkpoint is not packed, because its record is one change.
pub(super) const PACKED_BYTES_MAX: usize = 1 << 20;
/// Maximum number of instances that one call packs.
const PACKED_PER_CALL_MAX: usize = 256;
/// Bytes of the change of a version, without its text.
const VERSION_BYTES: usize = 13;

type Timed = (u64, Rc<str>);

impl Workflow {
    /// Returns the memory of the workflow.
    pub fn heap_bytes(&self) -> usize {
        let sets = [&self.due, &self.stuck, &self.watched, &self.withdrawing];
        let sets = sets.into_iter().chain(self.refused.values());
        let times = [&self.wakes, &self.alarms].into_iter().chain(&self.ended);
        // An emptied tree keeps its root.
        (self.size + self.versions_size + self.packed.size()).heap
            + tree_bytes::<Rc<str>, Instance>(self.instances.len().max(1))
            + sets.map(|it| tree_bytes::<Rc<str>, ()>(it.len().max(1))).sum::<usize>()
            + times.map(|it| tree_bytes::<Timed, ()>(it.len().max(1))).sum::<usize>()
            + self.rebuffs.capacity() * size_of::<Send>()
            + self.awaited.heap_bytes()
            + self.rationing.heap_bytes()
            + self.index.as_ref().map_or(0, |index| index.heap_bytes())
    }

    /// Returns the bytes of the changes that [`Workflow::write`] passes on.
    pub fn checkpoint_bytes(&self) -> u64 {
        let end = if self.next_position > 0 { RUN_BYTES } else { 0 };
        ((self.size + self.versions_size + self.packed.size()).checkpoint + end) as u64
    }

    /// Returns the part of [`Workflow::checkpoint_bytes`] that the definitions have.
    pub fn definitions_checkpoint_bytes(&self) -> u64 {
        self.versions_size.checkpoint as u64
    }

    /// Returns the size of the instances that [`Workflow::forget_while`] can forget.
    pub fn history(&self) -> Size {
        let ended = self.ended[0].len() + self.ended[1].len();
        let tables = tree_bytes::<Rc<str>, Instance>(ended) + 2 * tree_bytes::<Timed, ()>(ended);
        self.ended_size + self.packed.size() + Size::new(tables, 0)
    }

    /// Returns the part of [`Workflow::heap_bytes`] that finished instances have.
    pub fn history_heap_bytes(&self) -> usize {
        self.history().heap
    }

    /// Returns the part of [`Workflow::checkpoint_bytes`] that finished instances have.
    pub fn history_checkpoint_bytes(&self) -> u64 {
        self.history().checkpoint as u64
    }

    /// Returns true if [`Workflow::pack`] has work.
    pub fn has_unpacked(&self) -> bool {
        self.packs && !self.ended[1].is_empty()
    }

    /// Packs some finished instances. `store` gets the position and the bytes of each record, and
    /// returns false if the log has no room for a further one. Returns the rows, which the caller
    /// has to record as [`Change::Packed`].
    pub fn pack(&mut self, store: &mut dyn FnMut(u64, &[u8]) -> bool) -> Vec<u8> {
        let mut rows = Vec::new();
        for _ in 0..PACKED_PER_CALL_MAX {
            let Some((_, id)) = self.ended[1].first().cloned() else { break };
            let instance = self.instances.remove(&id).expect("a marked instance exists");
            let (record, status) = (instance.pack(), Some(instance.status));
            let row = Row::of(&id, &instance, self.next_position, record.len() as u32);
            self.mark(&id, Marks::of(&id, &instance), Marks { status, ..Marks::default() });
            self.next_position = row.record().end;
            self.packed.insert(&row);
            row.write(&mut rows);
            if !store(row.position, &record) {
                break;
            }
        }
        rows
    }

    /// Returns the positions of an instance's record, if it is packed.
    pub fn record_of(&self, id: &str) -> Option<Range<u64>> {
        self.packed.get(id).map(|row| row.record())
    }

    /// Returns the positions of all records, in order.
    pub fn record_runs(&self) -> impl Iterator<Item = Range<u64>> {
        self.packed.runs()
    }

    /// Returns the ids of the packed instances with the positions of their records.
    pub fn records(&self) -> impl Iterator<Item = (&str, Range<u64>)> {
        self.packed.oldest_first().map(|row| (row.id, row.record()))
    }

    /// Forgets up to `most` of the oldest finished instances, while `is_over` holds for the size of
    /// the remaining ones. Returns their number.
    pub fn forget_while(
        &mut self,
        most: usize,
        is_over: &dyn Fn(Size) -> bool,
        record: Recorder<'_>,
    ) -> usize {
        let (mut count, mut below) = (0, None);
        while count < most && is_over(self.history()) {
            let ended = self.ended.iter().filter_map(|it| it.first()).min().cloned();
            let is_older = |row: &Row<'_>| ended.as_ref().is_none_or(|it| row.forget_ms <= it.0);
            let oldest = self.packed.oldest_first().next().filter(is_older);
            if let Some((id, end)) = oldest.map(|row| (row.id.to_owned(), row.record().end)) {
                self.remove_packed(&id, record);
                below = Some(end);
            } else if let Some((_, id)) = ended {
                self.remove(&id, record);
            } else {
                break;
            }
            count += 1;
        }
        if let Some(below) = below {
            record(Change::Forgotten { below });
        }
        count
    }

    /// Forgets about `most` packed instances whose time is over.
    pub(super) fn forget_due(&mut self, most: usize, now_ms: u64, record: Recorder<'_>) {
        let mut count = 0;
        while count < most
            && let Some(ids) = self.packed.take_due(now_ms)
        {
            count += ids.len().max(1);
            for id in &ids {
                record(Change::Removed { id });
                self.remove_packed(id, record);
            }
        }
    }

    fn remove_packed(&mut self, id: &str, record: Recorder<'_>) {
        if let Some((version, status)) = self.packed.remove(id) {
            self.counts[status as usize] -= 1;
            self.leave_version(version, record);
        }
    }

    /// Counts the versions again, after they have changed.
    pub(super) fn count_versions(&mut self) {
        let table = Size::new(tree_bytes::<u32, Version>(self.versions.len()), 0);
        self.versions_size = self.versions.values().fold(table, |sum, it| {
            let definition = it.definition.as_ref().map_or(0, |it| it.heap_bytes());
            sum + Size::new(it.text.len() + definition, VERSION_BYTES + it.text.len())
        });
    }

    /// Returns the id of the instance whose steps and payloads a request needs.
    pub fn read_by(ask: &Ask) -> Option<&str> {
        match ask {
            Ask::Show(id) => Some(id),
            Ask::Wait(wait) => Some(&wait.id),
            Ask::Signal(step) | Ask::Complete(step) => Some(&step.id),
            _ => None,
        }
    }
}
