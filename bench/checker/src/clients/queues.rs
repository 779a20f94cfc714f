//! The plans of a run's queues. Every client knows the names and declares the queues with the same
//! options.

mod draw;
mod features;

use std::rc::Rc;

use ringway_protocol::options::{FullPolicy, PriorityOrder};
use ringway_protocol::{QueueName, QueueOptions, SpreadOrder};

use crate::chance::Chance;
use crate::{Due, Facts, Traits};

pub use draw::draw;
pub use features::{Feature, with_features};

/// What all queues of a run have in common: the prefix of their names, and the speed of time.
#[derive(Clone, Debug)]
pub struct Scene {
    /// Prefix of the names of queues and topics.
    pub prefix: String,
    /// Unit of all short times (leases, waits, delays) in milliseconds. It is 1 in a simulation,
    /// where time does not depend on the host, and more where programs have to wait for a CPU.
    pub unit_ms: u64,
    /// True if the run now and then changes the wall clock by an hour.
    pub hours_pass: bool,
}

/// An hour in milliseconds: the run changes the wall clock by this much. Some messages are due in
/// half an hour, which only such a change reaches.
pub const HOUR_MS: u64 = 3_600_000;
/// A deduplication window, or a time to keep messages, that is longer than every run, in
/// milliseconds.
const LONG_MS: u32 = 3_600_000;
/// Limits on messages and bytes that no queue of a simulated run reaches.
const PLENTY: u64 = 1_000_000;
const PLENTY_BYTES: u64 = 1 << 30;
/// Most shards over which a queue is spread.
const GROWN: u16 = 4;

/// The plan of a queue that clients use.
#[derive(Clone, Debug)]
pub struct QueuePlan {
    /// Its name.
    pub name: QueueName,
    /// Another name on the same shard, if clients rename the queue.
    pub alias: Option<QueueName>,
    /// The options with which clients declare it.
    pub options: QueueOptions,
    /// What clients do to the queue itself.
    pub changes: Changes,
    /// True if nothing is ever put into it, so that takes wait until their time is over.
    pub empty: bool,
    /// Its groups besides the default group.
    pub groups: Vec<GroupPlan>,
    /// Number of different keys of its messages; 0 for messages without keys.
    pub keys: u64,
    /// Number of different tenants of its messages; 0 for messages without tenants.
    pub tenants: usize,
    /// The request of job control that a client makes when it has found the queue.
    pub control: Option<&'static str>,
    /// True if its messages have priorities.
    pub urgent: bool,
    /// True if some of its messages have a delay or a time of delivery.
    pub delayed: bool,
    /// True if some of its messages have a time to live.
    pub mortal: bool,
    /// True if its messages have deduplication ids.
    pub identified: bool,
    /// True if producers number their messages for this queue.
    pub numbered: bool,
    /// The topic that clients bind it to.
    pub topic: Option<u64>,
    /// True if clients move its dead letters back.
    pub redriven: bool,
    /// Most unsettled messages that a subscription to it may have.
    pub credit_max: usize,
    /// What it has in common with the other queues of the run.
    pub scene: Rc<Scene>,
}

/// What clients do to a queue besides putting and taking.
#[derive(Clone, Copy, Debug, Default)]
pub struct Changes {
    /// They purge and delete it, and delete its groups.
    pub volatile: bool,
    /// They delete its groups and create them again.
    pub replayed: bool,
    /// They pause it and its groups.
    pub paused: bool,
    /// They remove messages by their sequences.
    pub pruned: bool,
    /// They change its options now and then.
    pub altered: bool,
    /// They spread it over more shards.
    pub grows: bool,
}

/// A group that clients create.
#[derive(Clone, Debug)]
pub struct GroupPlan {
    /// Its name.
    pub name: String,
    /// Where it starts.
    pub start: StartPlan,
    /// True if only one consumer at a time receives its messages.
    pub single_active: bool,
}

/// Where a group starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StartPlan {
    /// At the oldest message that is held or kept.
    Earliest,
    /// At the first message that is put after the group's creation.
    Latest,
    /// At this sequence.
    Sequence(u64),
    /// At a time shortly before or after the group's creation.
    Lately,
}

impl QueuePlan {
    /// Returns the properties of the queue that the checker may rely on.
    pub fn facts(&self) -> Facts {
        let (options, changes) = (&self.options, &self.changes);
        let gone = changes.volatile || changes.pruned || changes.altered || self.mortal;
        let grown = if changes.grows { GROWN } else { 0 };
        Facts {
            dedup_ms: options.dedup_ms.into(),
            ttl_ms: options.ttl_ms,
            dead_letter_expired: options.dead_letter_expired,
            deliveries_max: options.deliveries_max,
            strict: options.priority == PriorityOrder::Strict,
            backoff_least_ms: match (options.backoff_ms, options.backoff_max_ms) {
                (base_ms, 0) => base_ms.into(),
                (base_ms, _) => (base_ms - base_ms / 4).into(),
            },
            spread: options.spread.max(grown),
            per_key: options.spread_order == SpreadOrder::PerKey,
            keeps: options.keep_ms >= LONG_MS.into()
                && !gone
                && options.ttl_ms == 0
                && options.full_policy == FullPolicy::Reject
                && options.messages_max >= PLENTY
                && options.bytes_max >= PLENTY_BYTES,
        }
    }

    /// Returns options for a change of the queue: another spread if the queue grows, otherwise the
    /// declared options, sometimes with other limits.
    pub fn altered(&self, chance: &mut Chance) -> QueueOptions {
        let mut options = self.options;
        if self.changes.grows {
            options.spread = chance.between(2, GROWN.into()) as u16;
            return options;
        }
        if chance.once_in(2) {
            let policies = [FullPolicy::Reject, FullPolicy::Hold, FullPolicy::DropOldest];
            options.full_policy = chance.pick(&policies);
            options.messages_max = chance.between(1, 60);
            options.lease_ms = self.scene.ms(chance.between(1, 40)) as u32;
        }
        options
    }

    /// Returns true if clients may have to open the queue by name, because its options or its name
    /// can differ from the declaration.
    pub fn is_found_by_name(&self) -> bool {
        self.changes.altered || self.changes.grows || self.alias.is_some()
    }

    /// Returns random attributes for a new message of this queue.
    pub fn traits(&self, message: u64, wall_ms: u64, chance: &mut Chance) -> Traits {
        let mut traits = Traits::default();
        if self.keys > 0 && !chance.once_in(4) {
            traits.key = Some(chance.between(1, self.keys));
        }
        if self.tenants > 0 {
            traits.tenant = Some(chance.below(self.tenants) as u16);
        }
        if self.urgent {
            traits.priority = chance.between(0, 7) as u8;
        }
        if self.delayed && chance.once_in(2) {
            traits.due = match chance.below(4) {
                0 => Due::At(wall_ms + self.scene.ms(chance.between(0, 20))),
                1 if self.scene.hours_pass => Due::At(wall_ms + HOUR_MS / 2),
                _ => Due::After(self.scene.ms(chance.between(1, 40))),
            };
        }
        if self.mortal && chance.once_in(2) {
            traits.ttl_ms = self.scene.ms(chance.between(1, 40));
        }
        if self.identified {
            traits.deduplication = Some(message);
        }
        traits
    }
}

impl Scene {
    /// Returns the scene of a simulated run.
    pub fn simulated() -> Self {
        Self { prefix: String::new(), unit_ms: 1, hours_pass: true }
    }

    /// Converts units of time to milliseconds.
    pub fn ms(&self, units: u64) -> u64 {
        units * self.unit_ms
    }

    /// Returns the name under which messages of a topic are published, and the pattern that binds
    /// queues to it.
    pub fn topic(&self, topic: u64) -> (String, String) {
        let prefix = &self.prefix;
        (format!("{prefix}topic/{topic}.news"), format!("{prefix}topic/{topic}.*"))
    }
}
