//! The state of a workflow as changes: it is written as changes, and restored from them.

use std::rc::Rc;

use ringway_protocol::Rejection;

use super::{Change, Marks, Version, Workflow};
use crate::definition::Definition;
use crate::instance::{Instance, Part, Shed, UNFIT};

impl Workflow {
    /// Applies a change of another workflow. [`Workflow::lead`] must be called before anything
    /// else is.
    pub fn apply(&mut self, change: Change<'_>) -> Result<(), Rejection> {
        match change {
            Change::Defined { version, text: "" } => _ = self.versions.remove(&version),
            Change::Defined { version, text } => {
                let version_of = Version { text: text.into(), definition: None, instances: 0 };
                self.versions.insert(version, version_of);
            }
            Change::Part { id, part, bytes } => {
                let unfit = Rejection::malformed("a workflow has no such part");
                let part = Part::from_number(part).ok_or(unfit)?;
                if !self.instances.contains_key(id) {
                    self.instances.insert(id.into(), Instance::unknown());
                }
                let instance = self.instances.get_mut(id).expect("it was just inserted");
                instance.set(part, bytes)?;
            }
            Change::Shed { id, part, hash, length } => {
                let has =
                    |it: &&mut Instance| Part::from_number(part).is_some_and(|part| it.has(part));
                let instance = self.instances.get_mut(id).filter(has).ok_or(UNFIT)?;
                instance.shed.push(Shed { part, hash, length });
            }
            Change::Removed { id } => _ = self.instances.remove(id),
        }
        Ok(())
    }

    /// Returns the instances without a definition, which only lost changes can leave.
    pub fn undefined(&self) -> impl Iterator<Item = &str> {
        let undefined =
            self.instances.iter().filter(|it| !self.versions.contains_key(&it.1.version));
        undefined.map(|(id, _)| &**id)
    }

    /// Returns the number of instances.
    pub fn instance_count(&self) -> usize {
        self.instances.len()
    }

    /// Makes a workflow usable that has only applied changes.
    pub fn lead(&mut self) -> Result<(), String> {
        for version in self.versions.values_mut() {
            version.definition = Some(Rc::new(Definition::restore(&version.text)?));
            version.instances = 0;
        }
        let ids: Vec<Rc<str>> = self.instances.keys().cloned().collect();
        for id in ids {
            let instance = &self.instances[&id];
            let version = self.versions.get_mut(&instance.version);
            version.ok_or("an instance has no definition")?.instances += 1;
            let marks = Marks::of(instance);
            self.mark(&id, Marks::default(), marks);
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
        Ok(())
    }
}
