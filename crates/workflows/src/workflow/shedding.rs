//! Finished instances that are not packed drop their long inputs and results, which the log of the
//! server has. A request that needs them gets them back for a moment.

use super::{Marks, Workflow};
use crate::instance::{Instance, Part, Shed};
use crate::show::shown_steps;
use crate::task::Progress;

/// Bytes of the shortest part that is shed. Shorter ones need less memory than a reference.
pub const SHED_BYTES_MIN: usize = 512;

/// Returns the hash under which an encoded part of an instance is stored.
pub fn part_hash(id: &str, bytes: &[u8]) -> u64 {
    use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};
    xxh3_64_with_seed(bytes, xxh3_64(id.as_bytes()))
}

impl Instance {
    /// Returns the long inputs and results that are in memory.
    fn long_parts(&self, id: &str) -> Vec<Shed> {
        let results = self.tasks().filter(|(_, task)| task.progress == Progress::Done);
        let results =
            results.map(|((step, at), task)| (Part::Task(step as u16, at as u16), &task.text));
        let long = [(Part::Input, &self.input)].into_iter().chain(results);
        let long = long.filter(|(_, payload)| payload.len() >= SHED_BYTES_MIN);
        let mut bytes = Vec::new();
        long.map(|(part, _)| {
            bytes.clear();
            self.encode(part, &mut bytes);
            Shed { part: part.number(), hash: part_hash(id, &bytes), length: bytes.len() as u32 }
        })
        .collect()
    }

    /// Drops the long inputs and results if the instance has ended and has told its end.
    pub(super) fn shed(&mut self, id: &str) {
        if self.status.is_open() || self.has_unfinished_messages() {
            return;
        }
        for shed in self.long_parts(id) {
            match Part::from_number(shed.part) {
                Some(Part::Task(step, at)) => self.task((step.into(), at.into())).text = [].into(),
                _ => self.input = [].into(),
            }
            self.shed.push(shed);
        }
    }
}

impl Workflow {
    /// Drops the long inputs and results of an instance, unless it still needs them.
    pub fn shed(&mut self, id: &str) {
        if self.instances.get(id).is_some_and(|it| !it.status.is_open()) {
            self.resize(id, |instance| instance.shed(id));
        }
    }

    /// Returns true if an instance has shed parts that can be read and shown.
    pub fn needs_payloads(&self, id: &str) -> bool {
        self.instances.get(id).is_some_and(|it| !it.is_damaged) && !self.wanted_parts(id).is_empty()
    }

    /// Returns the parts that an instance has shed, as far as they fit its description.
    pub fn wanted_parts(&self, id: &str) -> Vec<Shed> {
        let Some(instance) = self.instances.get(id).filter(|it| !it.shed.is_empty()) else {
            return Vec::new();
        };
        let definition = self.versions.get(&instance.version).and_then(|it| it.definition.as_ref());
        let shown = definition.map(|it| shown_steps((it, instance)).0).unwrap_or_default();
        let is_wanted = |shed: &Shed| match Part::from_number(shed.part) {
            Some(Part::Task(at, _)) => shown.get(usize::from(at)) != Some(&false),
            _ => true,
        };
        instance.shed.iter().copied().filter(is_wanted).collect()
    }

    /// Gives an instance the encodings of its wanted parts, one after the other. `None` means that
    /// they are damaged. Does nothing if these are the parts of an earlier instance with this id.
    pub fn load(&mut self, id: &str, bytes: Option<&[u8]>) {
        let wanted = self.wanted_parts(id);
        self.resize(id, |instance| {
            let Some(mut bytes) = bytes else { return instance.is_damaged = true };
            for shed in wanted {
                let encoded = bytes.split_off(..shed.length as usize);
                let Some(encoded) = encoded.filter(|it| part_hash(id, it) == shed.hash) else {
                    return;
                };
                let part = Part::from_number(shed.part).expect("it was checked when it was shed");
                instance.set(part, encoded).expect("the instance had this part");
            }
        });
    }

    /// Changes which parts of an instance are in memory.
    fn resize(&mut self, id: &str, change: impl FnOnce(&mut Instance)) {
        self.unmark(id);
        let Some(instance) = self.instances.get_mut(id) else { return };
        let before = Marks::of(id, instance);
        change(instance);
        let after = Marks::of(id, instance);
        match self.instances.get_key_value(id).filter(|_| !self.follows) {
            Some((id, _)) => self.mark(&id.clone(), before, after),
            None => self.size = self.size + after.size - before.size,
        }
    }

    /// Calls `visit` for the long inputs and results of all instances, shed or not.
    pub fn visit_long_parts(&self, mut visit: impl FnMut(Shed)) {
        for (id, instance) in &self.instances {
            instance.shed.iter().copied().chain(instance.long_parts(id)).for_each(&mut visit);
        }
    }
}
