//! Decides which options a client may give back to a queue. A server without a data directory has
//! lost the queue in a restart, and another program has declared it first.
//!
//! The server cannot tell which of two programs has the newer options. So a doubt about an option
//! that removes messages is decided in favour of the messages.

use ringway_protocol::{FullPolicy, QueueId, QueueOptions, Rejection};
use ringway_requests::definition::{Definition, Patch, QueueOption};
use ringway_requests::words::Declare;
use ringway_workflows::Refused;

use crate::clock::Now;
use crate::state::queue::Queue;
use crate::store::Store;

/// The options by which a queue can remove messages. Each has a bit in [`Queue::named`].
const REMOVING: [&str; 4] = ["messages_max", "bytes_max", "full_policy", "ttl_ms"];

fn bit_of(option: &str) -> u8 {
    REMOVING.iter().position(|it| *it == option).map_or(0, |index| 1 << index)
}

/// Returns true if the new value of an option keeps each message that the old one would keep.
fn keeps_as_much(option: &str, old: &QueueOptions, new: &QueueOptions) -> bool {
    match option {
        "messages_max" => new.messages_max >= old.messages_max,
        "bytes_max" => new.bytes_max >= old.bytes_max,
        "full_policy" => new.full_policy != FullPolicy::DropOldest,
        "ttl_ms" => new.ttl_ms == 0 || (1..=new.ttl_ms).contains(&old.ttl_ms),
        _ => true,
    }
}

impl Store {
    /// Returns the definition that a queue has after a client has restored its options.
    ///
    /// A server that stores its queues has lost none, so its queue of that name is another one. It
    /// gets only the updated options.
    pub fn resolve_restoring(&self, wanted: &Declare, now: Now) -> Result<Definition, Refused> {
        let id = self.open(&wanted.name)?;
        let (queue, old) = (self.catalog.get(id)?, self.definition_of(id)?);
        let defaults = self.default_definition(&queue.name);
        let may_be_lost = defaults.options.level.is_memory() || self.awaits_options(id);
        let is_open = |it: &QueueOption| {
            let is_updated = wanted.updated.iter().any(|name| name == it.name);
            it.name != "level" && (is_updated || may_be_lost && it.of(&old) == it.of(&defaults))
        };
        let open = wanted.options.only(is_open);
        let new = self.resolve(&queue.name, &old, &open)?.options;
        // The messages in the other parts of a spread queue are unknown here.
        let named = if old.options.spread > 1 { u8::MAX } else { queue.named };
        let safe = open.only(|it| {
            keeps_as_much(it.name, &old.options, &new)
                || named & bit_of(it.name) == 0 && !self.removes_now(queue, it.name, &new, now)
        });
        self.resolve(&queue.name, &old, &safe)
    }

    /// Returns true if the new value of an option would remove messages that the queue holds.
    fn removes_now(&self, queue: &Queue, option: &str, new: &QueueOptions, now: Now) -> bool {
        let drops = [queue.options.full_policy, new.full_policy].contains(&FullPolicy::DropOldest);
        let mut oldest_ms = queue.logs.iter().filter_map(|log| log.oldest_put_ms(&self.segments));
        match option {
            "messages_max" => drops && queue.logs.live() > new.messages_max,
            "bytes_max" => drops && queue.used_bytes() > new.bytes_max,
            "ttl_ms" => oldest_ms.any(|put_ms| now.ms().saturating_sub(put_ms) >= new.ttl_ms),
            _ => false,
        }
    }

    /// Notes that a request has named options of a queue. `None` stands for all options.
    pub fn note_named(&mut self, id: QueueId, options: Option<&Patch>) -> Result<(), Rejection> {
        let bits = |it: &Patch| it.iter().fold(0, |bits, (name, _)| bits | bit_of(name));
        self.catalog.get_mut(id)?.named |= options.map_or(u8::MAX, bits);
        Ok(())
    }
}
