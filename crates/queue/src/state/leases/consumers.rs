//! The consumers that hold leases: their hashes, and how many leases each of them has.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::containers::heap::heap;
use crate::origin::Origin;
use crate::state::waits::AskerName;

/// The number of bits in a consumer's hash.
const HASH_BITS: u32 = 16;

/// The hash of a consumer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Consumer(pub u16);

/// A consumer that has not settled its messages before their lease ended.
#[derive(Clone, Debug)]
pub struct Late {
    /// The consumer.
    pub consumer: Consumer,
    /// The name of the queue.
    pub queue: String,
    /// The number of messages that return to the queue.
    pub messages: u32,
}

impl Consumer {
    /// Used for leases that belong to no known consumer.
    pub const NONE: Consumer = Consumer(0);

    /// Returns the hash of the consumer that has made a request.
    #[inline]
    pub fn of(origin: Origin) -> Self {
        Self::of_peer(origin.shard, origin.peer)
    }

    /// Returns the hash of a connection, by its shard and its id there.
    #[inline]
    pub fn of_peer(shard: u8, peer: u64) -> Self {
        let name = peer ^ u64::from(shard) << 48;
        Self((name.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - HASH_BITS)) as u16)
    }
}

/// Which other messages of its queue a consumer may get while it holds a suspect. It gets those of
/// other queues, because the job may wait for one, such as the answer to a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Meanwhile {
    /// No other messages. The consumer held none when it got the suspect.
    Nothing,
    /// All messages that are not suspects. The consumer held other messages when it got the
    /// suspect.
    Others,
}

/// The number of leases for each hash of a consumer and a partition. The stores of a shard share
/// one such table.
#[derive(Clone, Debug)]
pub(crate) struct LeasesByConsumer(Rc<RefCell<Vec<u32>>>);

impl LeasesByConsumer {
    /// Creates a short table, for stores in which all leases have [`Consumer::NONE`].
    pub fn without_consumers() -> Self {
        Self(Rc::new(RefCell::new(vec![0; 1 << u8::BITS])))
    }
}

impl Default for LeasesByConsumer {
    fn default() -> Self {
        Self(Rc::new(RefCell::new(vec![0; 1 << HASH_BITS])))
    }
}

/// The consumers that hold messages of a partition.
///
/// A **suspect** is a message that returned twice because its consumer disappeared or was too slow,
/// so the message itself may crash consumers. From then on it is delivered alone, so that a crash
/// does not affect other messages (see `waits`). A consumer is a connection, and only the messages
/// that it holds in this partition count.
///
/// Leases are counted by a hash of their consumer, which costs a take almost nothing. If two
/// consumers have the same hash, each appears busy while the other one holds messages. The only
/// effect is that a suspect may wait longer than necessary.
#[derive(Debug)]
pub(crate) struct Consumers {
    pub leases: LeasesByConsumer,
    partition: u16,
    /// True if a consumer's last lease has ended since the waiting suspects were last offered.
    pub is_any_free: bool,
    /// The consumers that hold a suspect with the slots of their queues, and the lease slots of
    /// those suspects.
    holders: BTreeMap<AskerName, (u32, Meanwhile)>,
    suspects: BTreeMap<u32, AskerName>,
    /// The leases among them that are only turns between suspects, and until when they count.
    pub turns: BTreeMap<u32, u64>,
    /// Those that pools hold, and from when such a pool gets other messages beside them.
    pub openings: BTreeMap<u32, u64>,
}

impl Consumers {
    pub fn new(partition: u8) -> Self {
        let (leases, is_any_free, holders, suspects, turns, openings) = Default::default();
        let partition = partition.into();
        Self { leases, partition, is_any_free, holders, suspects, turns, openings }
    }

    /// The counts of one consumer are adjacent, so that many partitions share a cache line.
    #[inline]
    fn index(&self, consumer: Consumer) -> usize {
        usize::from(consumer.0 ^ self.partition)
    }

    #[inline(always)]
    pub(super) fn add_leases(&mut self, consumer: Consumer, count: u32) {
        self.leases.0.borrow_mut()[self.index(consumer)] += count;
    }

    #[inline(always)]
    pub(super) fn end_leases(&mut self, consumer: Consumer, count: u32) {
        let leases = &mut self.leases.0.borrow_mut()[self.index(consumer)];
        *leases -= count;
        self.is_any_free |= *leases == 0;
    }

    /// Returns true if a consumer holds no message.
    pub fn is_free(&self, origin: Origin) -> bool {
        !self.has_leases(Consumer::of(origin))
    }

    pub fn has_leases(&self, consumer: Consumer) -> bool {
        self.leases.0.borrow()[self.index(consumer)] > 0
    }

    /// Returns true if no consumer holds a suspect.
    #[inline]
    pub fn hold_no_suspect(&self) -> bool {
        self.holders.is_empty()
    }

    pub fn holds_suspect(&self, asker: AskerName) -> bool {
        self.holders.contains_key(&asker)
    }

    /// Returns true if a consumer gets no messages of the queue in a slot, because of its suspect.
    #[inline]
    pub fn is_withheld(&self, asker: AskerName, queue: u32) -> bool {
        !self.holders.is_empty() && self.holders.get(&asker) == Some(&(queue, Meanwhile::Nothing))
    }

    /// Records that a consumer holds a suspect of the queue in a slot under this lease.
    pub fn hold_suspect(&mut self, lease: u32, asker: AskerName, queue: u32, meanwhile: Meanwhile) {
        self.holders.insert(asker, (queue, meanwhile));
        self.suspects.insert(lease, asker);
    }

    /// Records that the lease of a suspect has ended. Returns the consumer that held it.
    pub fn end_suspect(&mut self, lease: u32) -> Option<AskerName> {
        let asker = self.suspects.remove(&lease)?;
        self.holders.remove(&asker);
        self.turns.remove(&lease);
        self.openings.remove(&lease);
        Some(asker)
    }

    /// Forgets which consumers hold suspects.
    pub(super) fn forget_suspects(&mut self) {
        (self.holders, self.suspects, self.turns, self.openings) = Default::default();
    }

    /// Lets the holder of a suspect get messages that are no suspects. Returns that consumer.
    pub fn open(&mut self, lease: u32) -> Option<AskerName> {
        self.openings.remove(&lease);
        let asker = *self.suspects.get(&lease)?;
        self.holders.get_mut(&asker)?.1 = Meanwhile::Others;
        Some(asker)
    }
}

heap!(Consumers: holders, suspects, turns, openings);
