//! What a queue knows of failure handlers: which tasks have one, and where their jobs wait.

use std::collections::BTreeMap;

use ringway_protocol::record::{ON_FAILURE, check_label};
use ringway_protocol::{Code, Record, Rejection};
use ringway_requests::words::to_json;

use super::queue::Queue;
use crate::containers::heap::heap;
use crate::limits::HANDLERS_BYTES_MAX;
use crate::log::failure_kind::task_of;

const TOO_MANY: Rejection = Rejection::new(
    Code::TooLarge,
    "the names of a queue's tasks with failure handlers, and of these, have at most 32 KiB",
);

/// The failure handlers of one queue.
#[derive(Debug, Default)]
pub(crate) struct Handlers {
    /// The handler of each task that has one, as pools have announced it. This is stored.
    pub of_tasks: BTreeMap<String, String>,
    /// For a group and a priority, the sequence before which only the jobs of handlers have
    /// outlived the queue's time to live. The search for expired messages begins there.
    pub spared_until: BTreeMap<(usize, usize), u64>,
}

impl Queue {
    /// Returns the state of the handlers, and creates it if necessary.
    pub fn handlers(&mut self) -> &mut Handlers {
        self.rare().handlers.get_or_insert_default()
    }

    pub fn known_handlers(&self) -> Option<&Handlers> {
        self.known_rare()?.handlers.as_deref()
    }

    /// Returns true if expired messages are likely to need their records.
    pub fn reads_expired(&self) -> bool {
        self.keeps_expired() || self.known_handlers().is_some()
    }

    /// Returns the handlers that pools have announced, if there are any.
    pub fn task_handlers(&self) -> Option<&BTreeMap<String, String>> {
        self.known_handlers().map(|it| &it.of_tasks).filter(|it| !it.is_empty())
    }

    /// Replaces the announced handlers. Returns false if they were the same.
    pub fn set_task_handlers(&mut self, new: BTreeMap<String, String>) -> bool {
        let differs = self.task_handlers().map_or(!new.is_empty(), |old| *old != new);
        if differs {
            self.handlers().of_tasks = new;
            self.rare().settings_bytes.set(None);
        }
        differs
    }

    /// Returns the handlers after an announcement. Those of other tasks stay while they have room.
    pub fn task_handlers_with(
        &self,
        tasks: &BTreeMap<String, String>,
    ) -> Result<BTreeMap<String, String>, Rejection> {
        let mut all = self.task_handlers().cloned().unwrap_or_default();
        all.retain(|task, _| !tasks.contains_key(task));
        for (task, handler) in tasks.iter().filter(|(_, handler)| !handler.is_empty()) {
            check_label(handler.as_bytes())?;
            all.insert(task.clone(), handler.clone());
        }
        if to_json(&all).len() > HANDLERS_BYTES_MAX {
            all.retain(|task, _| tasks.contains_key(task));
        }
        if to_json(&all).len() > HANDLERS_BYTES_MAX { Err(TOO_MANY) } else { Ok(all) }
    }

    /// Returns true if the record of a message has to be read when it fails for good.
    pub fn may_have_handlers(&self) -> bool {
        self.has_headers || self.task_handlers().is_some()
    }

    /// Returns the handler that a job names, or else that of its task. A task that is a handler
    /// itself has none, since failures could follow each other for ever.
    pub fn handler_of<'a>(&'a self, job: &Record<'a>) -> Option<&'a [u8]> {
        job.header(ON_FAILURE).or_else(|| {
            let (handlers, task) = (self.task_handlers()?, task_of(job)?);
            let handler = handlers.get(&task)?;
            handlers.values().all(|it| *it != task).then_some(handler.as_bytes())
        })
    }

    /// Lets the next search for expired messages begin with the oldest one.
    pub fn forget_spared(&mut self) {
        if self.known_handlers().is_some() {
            self.handlers().spared_until = BTreeMap::new();
        }
    }
}

heap!(Handlers: of_tasks, spared_until);
