//! The state of a workflow as changes: it is written as changes, and restored from them.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ringway_protocol::Rejection;

use super::{Change, Marks, Version, Workflow};
use crate::definition::Definition;
use crate::instance::{Instance, Part, Shed, UNFIT};
use crate::packed::Row;
use crate::size::{SHED_BYTES, Size, tree_bytes};

/// Lets a workflow keep its marks and counts while it applies changes.
#[derive(Debug, Default)]
pub(super) struct Index {
    /// The instances that have changed since [`Workflow::keep_index`]. They are not counted.
    unmarked: BTreeSet<Rc<str>>,
    /// The number of instances of each version that has any.
    versions: BTreeMap<u32, u64>,
    /// The sum of the sizes in the marks.
    size: Size,
}

impl Index {
    pub fn heap_bytes(&self) -> usize {
        tree_bytes::<Rc<str>, ()>(self.unmarked.len())
            + tree_bytes::<u32, u64>(self.versions.len().max(1))
    }

    fn count(&mut self, version: u32, change: i64) {
        let count = self.versions.entry(version).or_default();
        *count = count.wrapping_add_signed(change);
        if *count == 0 {
            self.versions.remove(&version);
        }
    }
}

impl Workflow {
    /// Applies a change of another workflow. [`Workflow::lead`] must be called before anything
    /// else is.
    pub fn apply(&mut self, change: Change<'_>) -> Result<(), Rejection> {
        self.follows = true;
        match change {
            Change::Defined { version, text: "" } => {
                self.versions.remove(&version);
                self.count_versions();
            }
            Change::Defined { version, text } => {
                let version_of = Version { text: text.into(), definition: None, instances: 0 };
                self.versions.insert(version, version_of);
                self.count_versions();
            }
            Change::Part { id, part, bytes } => {
                let unfit = Rejection::malformed("a workflow has no such part");
                let part = Part::from_number(part).ok_or(unfit)?;
                self.unmark(id);
                if !self.instances.contains_key(id) {
                    // A repair may have lost the end of an earlier instance.
                    self.drop_row(id);
                    self.size = self.size + Instance::unknown().size(id.len());
                    self.instances.insert(id.into(), Instance::unknown());
                    self.index.iter_mut().for_each(|it| _ = it.unmarked.insert(id.into()));
                }
                let instance = self.instances.get_mut(id).expect("it was just inserted");
                let around = if instance.shed.is_empty() { part } else { Part::Head };
                let before = instance.size_around(around, id.len());
                let outcome = instance.set(part, bytes);
                self.size = self.size + instance.size_around(around, id.len()) - before;
                outcome?;
            }
            Change::Shed { id, part, hash, length } => {
                self.unmark(id);
                let has =
                    |it: &&mut Instance| Part::from_number(part).is_some_and(|part| it.has(part));
                let instance = self.instances.get_mut(id).filter(has).ok_or(UNFIT)?;
                let capacity = instance.shed.capacity();
                instance.shed.push(Shed { part, hash, length });
                let heap = (instance.shed.capacity() - capacity) * size_of::<Shed>();
                let (checkpoint, stored) = (SHED_BYTES + id.len(), length as usize);
                self.size = self.size + Size { heap, checkpoint, stored };
            }
            Change::Removed { id } => {
                self.drop_instance(id);
                self.drop_row(id);
            }
            Change::Records { position, length } => {
                self.next_position = self.next_position.max(position.saturating_add(length.into()));
            }
            Change::Packed { mut rows } => {
                while !rows.is_empty() {
                    let row = Row::read(&mut rows).ok_or(UNFIT)?;
                    self.drop_instance(row.id);
                    if let Some(index) = &mut self.index {
                        index.count(row.version, 1);
                        self.counts[row.status() as usize] += 1;
                        self.drop_row(row.id);
                    }
                    self.packed.insert(&row);
                    self.next_position = self.next_position.max(row.record().end);
                }
            }
            Change::Forgotten { below } => {
                let rows = self.packed.oldest_first().take_while(|row| row.position < below);
                for id in Vec::from_iter(rows.map(|row| row.id.to_owned())) {
                    self.drop_row(&id);
                }
            }
        }
        Ok(())
    }

    /// Marks and counts the instances that applied changes have left, so that [`Workflow::lead`]
    /// need not. The first call visits all of them, and later ones those that have changed.
    pub fn keep_index(&mut self) {
        let mut index = self.index.take().unwrap_or_else(|| {
            let unmarked = self.instances.keys().cloned().collect();
            let mut index = Index { unmarked, ..Index::default() };
            for row in self.packed.oldest_first() {
                index.count(row.version, 1);
                self.counts[row.status() as usize] += 1;
            }
            index
        });
        for id in std::mem::take(&mut index.unmarked) {
            let Some((id, instance)) = self.instances.get_key_value(&id) else { continue };
            let (id, marks) = (id.clone(), Marks::of(id, instance));
            index.count(instance.version, 1);
            index.size = index.size + marks.size;
            self.mark_applied(&id, Marks::default(), marks);
        }
        self.index = Some(index);
    }

    /// Takes an instance that is about to change out of the index, if there is one.
    pub(super) fn unmark(&mut self, id: &str) {
        if let Some(index) = &mut self.index
            && let Some((id, instance)) = self.instances.get_key_value(id)
            && index.unmarked.insert(id.clone())
        {
            let (id, marks) = (id.clone(), Marks::of(id, instance));
            index.count(instance.version, -1);
            index.size = index.size - marks.size;
            self.mark_applied(&id, marks, Marks::default());
        }
    }

    /// Like [`Workflow::mark`], without the size, which [`Workflow::apply`] keeps.
    fn mark_applied(&mut self, id: &Rc<str>, before: Marks, after: Marks) {
        let size = std::mem::replace(&mut self.size, before.size);
        self.mark(id, before, after);
        self.size = size;
    }

    fn drop_row(&mut self, id: &str) {
        if let Some(((version, status), index)) = self.packed.remove(id).zip(self.index.as_mut()) {
            index.count(version, -1);
            self.counts[status as usize] -= 1;
        }
    }

    fn drop_instance(&mut self, id: &str) {
        self.unmark(id);
        if let Some(instance) = self.instances.remove(id) {
            self.size = self.size - instance.size(id.len());
        }
    }

    /// Returns the instances without a definition, which only lost changes can leave.
    pub fn undefined(&self) -> impl Iterator<Item = &str> {
        let undefined =
            self.instances.iter().filter(|it| !self.versions.contains_key(&it.1.version));
        let rows = self.packed.oldest_first().filter(|it| !self.versions.contains_key(&it.version));
        undefined.map(|(id, _)| &**id).chain(rows.map(|row| row.id))
    }

    /// Makes a workflow usable that has only applied changes.
    pub fn lead(&mut self) -> Result<(), String> {
        for version in self.versions.values_mut() {
            version.definition = Some(Rc::new(Definition::restore(&version.text)?));
            version.instances = 0;
        }
        self.count_versions();
        self.keep_index();
        let index = self.index.take().expect("it was just built");
        (self.follows, self.size) = (false, index.size);
        for (version, count) in index.versions {
            let version = self.versions.get_mut(&version);
            version.ok_or("an instance has no definition")?.instances = count;
        }
        Ok(())
    }

    /// Passes the whole state on as changes.
    pub fn write<E>(&self, mut visit: impl FnMut(Change<'_>) -> Result<(), E>) -> Result<(), E> {
        for (version, Version { text, .. }) in &self.versions {
            visit(Change::Defined { version: *version, text })?;
        }
        let mut bytes = Vec::new();
        for (id, instance) in &self.instances {
            for part in instance.parts() {
                bytes.clear();
                instance.encode(part, &mut bytes);
                visit(Change::Part { id, part: part.number(), bytes: &bytes })?;
            }
            for Shed { part, hash, length } in instance.shed.iter().copied() {
                visit(Change::Shed { id, part, hash, length })?;
            }
        }
        let end = (self.next_position > 0).then_some(self.next_position..self.next_position);
        for run in self.packed.runs().chain(end) {
            visit(Change::Records { position: run.start, length: (run.end - run.start) as u32 })?;
        }
        self.packed.encoded().try_for_each(|rows| visit(Change::Packed { rows: &rows }))
    }
}
