//! Reports the changes of instances for which clients wait.

use std::collections::BTreeMap;

use super::Workflow;
use crate::definition::Definition;
use crate::instance::{Instance, Status};
use crate::show;
use crate::size::tree_bytes;
use crate::words::State;

/// The instances for which clients have waited since they last began to run.
#[derive(Debug, Default)]
pub(super) struct Awaited {
    /// The name of the workflow.
    name: String,
    /// Their ids, each with true if its next change is wanted as well as its end.
    ids: BTreeMap<Box<str>, bool>,
    id_bytes: usize,
    news: Vec<State>,
}

impl Awaited {
    pub fn heap_bytes(&self) -> usize {
        self.name.capacity() + tree_bytes::<Box<str>, bool>(self.ids.len()) + self.id_bytes
    }

    /// Must be called before the instance sheds its payloads.
    pub fn note_change(&mut self, id: &str, definition: &Definition, instance: &Instance) {
        let Some(wants_change) = self.ids.get_mut(id) else { return };
        let has_ended = instance.status != Status::Running;
        if std::mem::take(wants_change) || has_ended {
            self.news.push(show::whole(&self.name, id, (definition, instance)));
        }
        if has_ended {
            self.ids.remove(id);
            self.id_bytes -= id.len();
        }
    }
}

impl Workflow {
    /// Lets [`Workflow::take_news`] report the end of an instance, and its next change if that is
    /// wanted. Returns false if the instance does not run. `name` is the name of the workflow.
    pub fn await_instance(&mut self, name: &str, id: &str, wants_change: bool) -> bool {
        let runs = self.instances.get(id).is_some_and(|it| it.status == Status::Running);
        if runs {
            name.clone_into(&mut self.awaited.name);
            self.awaited.id_bytes += if self.awaited.ids.contains_key(id) { 0 } else { id.len() };
            *self.awaited.ids.entry(id.into()).or_default() |= wants_change;
        }
        runs
    }

    /// Returns the states that awaited instances have reached since the last call.
    pub fn take_news(&mut self) -> Vec<State> {
        std::mem::take(&mut self.awaited.news)
    }
}
