//! Clients whose history is judged. They speak the real protocol, write and read pieces of any
//! length, and some of them misbehave. They run over any [`ClientSide`]: a simulated network or
//! real sockets.
//!
//! [`peer`] is one connection with its requests; [`worker`] puts, takes and settles messages;
//! [`workflows`], [`jobs`], [`fifo`], [`pools`], [`relay`] and [`uploads`] are each a [`script`];
//! [`vandal`] violates the protocol; [`glutton`] requests much and does not read; [`sweeper`]
//! empties every queue at the end. The checker records all their requests and replies.

pub mod fifo;
pub mod glutton;
pub mod jobs;
pub mod operator;
pub mod peer;
pub mod pools;
pub mod queues;
pub mod relay;
pub mod script;
mod side;
pub mod sweeper;
pub mod uploads;
pub mod vandal;
pub mod worker;
pub mod workflows;

use std::collections::{BTreeMap, BTreeSet};

use ringway_protocol::reply::Delivery;
use ringway_protocol::request::Take;
use ringway_protocol::{GroupId, QueueId};

use crate::{Checker, Event, Facts, parcel};

pub use side::{ClientSide, Read};

/// What a client can use in one step.
pub struct Outside<'a> {
    /// The network with the client's connection.
    pub network: &'a mut dyn ClientSide,
    /// Records and judges what clients request and receive.
    pub checker: &'a mut Checker,
    /// Number of connections so far. Each connection gets its own number in the history.
    pub connections: &'a mut u64,
    /// Number of messages so far. Each message gets its own number.
    pub messages: &'a mut u64,
    /// The queues that clients have found so far.
    pub found: &'a mut Found,
}

/// The queues that clients have found, by the index of their plan. A plan gets another queue when
/// its queue was deleted and is declared again.
#[derive(Debug, Default)]
pub struct Found {
    queues: BTreeMap<usize, BTreeSet<u64>>,
    dead: BTreeMap<usize, BTreeSet<u64>>,
    /// The client that keeps each queue: it pauses and binds the queue. Other clients rarely do so,
    /// so that a state lasts for a while.
    keepers: BTreeMap<u64, u64>,
    /// Groups that were created on queues that keep settled messages, with the number of messages
    /// that had been made before.
    replays: BTreeMap<(u64, GroupId), u64>,
    /// The connection that last received messages from each group with a single active consumer; 0
    /// for none yet.
    active: BTreeMap<(u64, GroupId), u64>,
}

impl Outside<'_> {
    /// Records that the queue of a plan was found.
    pub fn queue_found(&mut self, index: usize, queue: u64, facts: Facts) {
        if self.found.queues.entry(index).or_default().insert(queue) {
            self.checker.record(Event::Queue { queue, facts });
            for dead in self.found.dead.entry(index).or_default().iter() {
                self.checker.record(Event::DeadLetters { queue, dead: *dead });
            }
        }
    }

    /// Counts the messages of a delivery that had been made before their group was created.
    pub fn replayed(&mut self, of: (u64, GroupId), delivery: &Delivery<'_>) {
        let Some(messages) = self.found.replays.get(&of) else { return };
        let records = delivery.records.iter().flat_map(|records| records.iter());
        let numbers = records.filter_map(|record| parcel::read(record.payload));
        let before = numbers.filter(|number| number < messages).count() as u64;
        self.network.count_many("messages replayed", before);
    }

    /// Records which connection received messages of a group. If the group has a single active
    /// consumer, a change of the connection counts as a failover.
    pub fn consumed(&mut self, of: (u64, GroupId), connection: u64) {
        let Some(active) = self.found.active.get_mut(&of) else { return };
        let before = std::mem::replace(active, connection);
        if before != 0 && before != connection {
            self.network.count("single active groups that failed over");
        }
    }

    /// Records the dead-letter queue of a plan, which serves all queues that the plan has had.
    pub fn dead_found(&mut self, index: usize, dead: u64) {
        if self.found.dead.entry(index).or_default().insert(dead) {
            for queue in self.found.queues.entry(index).or_default().iter() {
                self.checker.record(Event::DeadLetters { queue: *queue, dead });
            }
        }
    }
}

/// Returns a take from the default group that does not wait, under the queue's own lease.
fn take(queue: QueueId, messages_max: u32) -> Take {
    let (group, acknowledged) = (GroupId::DEFAULT, false);
    Take { queue, messages_max, bytes_max: 0, wait_ms: 0, lease_ms: 0, group, acknowledged }
}
