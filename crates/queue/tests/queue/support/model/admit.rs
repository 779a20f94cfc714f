//! Declaring queues, and the room that a queue has.

use super::queue::{Queue, SCHEDULED, priority_of};
use super::{Model, Result};
use crate::support::options::{Options, Policy};
use crate::support::outcome::Outcome;
use crate::support::words::{Words, expand};

/// The room of a queue for more messages.
#[derive(Debug)]
pub enum Room {
    /// There is room once these messages are dropped.
    After(Vec<u64>),
    Full,
    Never,
}

impl Model {
    pub(super) fn declare(&mut self, words: &Words<'_>) -> Result<Outcome> {
        let name = expand(words.word(0));
        let options = words.queue_options(&Options::defaults());
        self.declare_queue(&name, options).map(|(_, made)| {
            let said = if made { "created" } else { "exists" };
            Outcome::text(said)
        })
    }

    /// Creates a queue, or finds an existing one. The second value is true if it was created.
    pub(super) fn declare_queue(
        &mut self,
        name: &str,
        options: Option<Options>,
    ) -> Result<(usize, bool)> {
        check_name(name)?;
        if let Some(options) = options {
            check_options(name, &options)?;
        }
        if let Some(number) = self.find(name) {
            let other = options.is_some_and(|options| options != self.queue(number).options);
            return if other { Err("Conflict") } else { Ok((number, false)) };
        }
        let mut defaults = self.limits.defaults;
        if check_options(name, &defaults).is_err() {
            defaults.deliveries_max = 0;
        }
        Ok((self.add_queue(name, options.unwrap_or(defaults))?, true))
    }

    pub(super) fn alter(&mut self, words: &Words<'_>) -> Result<Outcome> {
        let number = self.queue_number(words.word(0))?;
        let old = self.queue(number).options;
        let options = words.queue_options(&old).unwrap_or(old);
        check_options(words.word(0), &options)?;
        let now_ns = self.clock.ns;
        let remembered = self.remembered(number);
        let queue = self.queue_mut(number);
        // A longer window does not bring back ids that were outside the shorter one.
        queue.ids.retain(|(id, sequence, _)| remembered.contains(&(id.clone(), *sequence)));
        queue.ids.retain(|_| old.dedup_ms == 0 || options.dedup_ms > 0);
        queue.forget_inactive(now_ns);
        queue.options = options;
        queue.forget_excess(None, now_ns);
        if options.ttl_ms != old.ttl_ms {
            queue.update_expiry();
        }
        if options.idle_ms != old.idle_ms {
            queue.used_ns = now_ns;
        }
        for sequence in queue.messages.keys().copied().collect::<Vec<_>>() {
            queue.forget_if_done(sequence);
        }
        self.expire();
        Ok(Outcome::ok())
    }

    pub(super) fn drop_messages(&mut self, number: usize, sequences: &[u64]) {
        for sequence in sequences {
            let queue = self.queue_mut(number);
            for name in queue.remove(*sequence) {
                let group = queue.group_mut(&name);
                group.counts.add("dropped", 1);
                group.unreported_drops += 1;
            }
        }
    }
}

impl Queue {
    /// Checks the message limit for `count` more messages.
    pub fn room(&self, count: u64) -> Room {
        let live = self.live();
        if count > self.options.messages_max {
            return Room::Never;
        }
        // Replayed messages do not count against the message limit.
        let live: Vec<u64> = live.into_iter().filter(|s| !self.messages[s].revived).collect();
        let over = (live.len() as u64 + count).saturating_sub(self.options.messages_max) as usize;
        if over == 0 {
            return Room::After(Vec::new());
        }
        if self.options.policy != Policy::DropOldest {
            return Room::Full;
        }
        let free =
            |sequence: &u64| priority_of(*sequence) != SCHEDULED && !self.is_leased(*sequence);
        let mut dropped: Vec<u64> = live.into_iter().filter(free).collect();
        if dropped.len() < over {
            return Room::Full;
        }
        dropped.truncate(over);
        Room::After(dropped)
    }
}

pub fn check_name(name: &str) -> Result<()> {
    let valid = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte);
    let fine = (1..=255).contains(&name.len()) && name.bytes().all(valid);
    if fine { Ok(()) } else { Err("InvalidName") }
}

/// Refuses options that are out of range or not allowed for a queue of this name.
pub fn check_options(name: &str, options: &Options) -> Result<()> {
    let hours = 3_600_000;
    if options.messages_max == 0
        || options.bytes_max < 1 << 20
        || !(1..=12 * hours).contains(&options.lease_ms)
        || options.wait_max_ms > hours
    {
        return Err("InvalidOption");
    }
    let dies = options.deliveries_max > 0;
    if dies && name.ends_with(".dead") && name.len() > 5 {
        return Err("InvalidOption");
    }
    if dies && name.len() > 250 { Err("InvalidName") } else { Ok(()) }
}
