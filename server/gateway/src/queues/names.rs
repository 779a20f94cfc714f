//! Remembers which queues names stand for.
//!
//! A request to a deleted queue is refused, but one to a renamed queue is not. So an entry is valid
//! only until the shard of the name renames a queue.
//!
//! All users of a shard share the entries. So the names of reply queues are never remembered: each
//! stands for another queue for each user.

use ringway_protocol::QueueId;
use ringway_protocol::name::REPLIES_PREFIX;
use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

/// Names that a shard remembers; beyond that it begins anew.
const NAMES_MAX: usize = 4096;

/// Returns text that no other call returns, for a name or an id.
pub fn random_id() -> String {
    let [first, second] = [1, 2].map(|number| RandomState::new().hash_one(number));
    format!("{first:016x}{second:016x}")
}

/// The queues that were asked for by name on this shard, and how often one had been renamed when
/// the asking began.
#[derive(Debug, Default)]
pub struct Known {
    queues: RefCell<HashMap<String, (QueueId, u64)>>,
}

impl Known {
    /// What a name stands for if there have been so many renames by now.
    pub fn queue(&self, name: &str, renames: u64) -> Option<QueueId> {
        let (queue, before) = *self.queues.borrow().get(name)?;
        (renames == before).then_some(queue)
    }

    pub fn note(&self, name: &str, queue: QueueId, renames: u64) {
        if name.starts_with(REPLIES_PREFIX) {
            return;
        }
        let mut queues = self.queues.borrow_mut();
        if queues.len() >= NAMES_MAX {
            queues.clear();
        }
        queues.insert(name.to_owned(), (queue, renames));
    }

    pub fn forget(&self, name: &str) {
        self.queues.borrow_mut().remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_believed_until_a_queue_is_renamed() {
        let known = Known::default();
        known.note("jobs", QueueId(7), 5);
        assert_eq!(known.queue("jobs", 5), Some(QueueId(7)));
        assert_eq!(known.queue("jobs", 6), None);
        known.note("jobs", QueueId(8), 6);
        known.forget("jobs");
        assert_eq!(known.queue("jobs", 6), None);
    }

    #[test]
    fn names_do_not_gather_for_ever() {
        let known = Known::default();
        (0..2 * NAMES_MAX).for_each(|name| known.note(&name.to_string(), QueueId(1), 0));
        assert!(known.queues.borrow().len() <= NAMES_MAX);
    }
}
