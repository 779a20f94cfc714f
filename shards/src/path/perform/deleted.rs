//! Remembers the queues that users have deleted, so that the step of a workflow does not create one
//! again without its options. This is not stored, but a workflow stores to which queues it has sent
//! steps, and so it also knows after a restart that a missing one was deleted.

use std::collections::BTreeMap;

use ringway_protocol::{Code, Rejection};

use crate::limits::DELETED_NAMES_MAX;
use crate::queue::Post;

const DELETED: Rejection =
    Rejection::new(Code::NoSuchQueue, "its queue was deleted: declare that again");

/// The names of the latest queues that were deleted on this shard, and not declared again.
#[derive(Debug, Default)]
pub(super) struct Deleted {
    names: BTreeMap<String, Entry>,
    count: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Entry {
    /// Whether a step has been refused. Other names are forgotten first.
    is_awaited: bool,
    number: u64,
}

impl Deleted {
    pub fn note(&mut self, name: String) {
        self.count += 1;
        self.names.insert(name, Entry { is_awaited: false, number: self.count });
        if self.names.len() > DELETED_NAMES_MAX {
            let mut entries = Vec::from_iter(self.names.values().copied());
            let median = *entries.select_nth_unstable(DELETED_NAMES_MAX / 2).1;
            self.names.retain(|_, entry| *entry >= median);
        }
    }

    pub fn forget(&mut self, name: &str) {
        self.names.remove(name);
    }

    /// Refuses to create the missing queue of a step if that was deleted.
    pub fn check_step(&mut self, name: &str, post: Post) -> Result<(), Rejection> {
        if post == Post::LaterStep && !self.names.contains_key(name) {
            self.note(name.into());
        }
        let Some(entry) = self.names.get_mut(name) else { return Ok(()) };
        entry.is_awaited = true;
        Err(DELETED)
    }

    /// Returns true if a step waits for a queue with this name.
    pub fn is_awaited(&self, name: &str) -> bool {
        self.names.get(name).is_some_and(|entry| entry.is_awaited)
    }
}
