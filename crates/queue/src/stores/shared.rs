//! What the stores of a shard share, so that limits and spare memory are those of the shard,
//! however many partitions it runs.
//!
//! A new store counts for itself. After [`Store::join`] it counts together with the other stores of
//! its shard. Limits apply only to requests, not to changes that a store applies, so a host of a
//! cluster can hold the queues of a host with more shards.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use crate::containers::tally::Total;
use crate::limits::SPARE_BUFFER_BYTES_MAX;
use crate::log::headroom::Headroom;
use crate::log::journal::Journal;
use crate::state::departures::Departures;
use crate::state::leases::LeasesByConsumer;
use crate::state::placements::SharedScratch;
use crate::state::reserve::Reserve;
use crate::state::waits::HeldByAsker;
use crate::store::Store;

/// The state that all stores of a shard refer to.
#[derive(Default)]
pub(crate) struct Shared {
    pub journal: Rc<Journal>,
    /// The partition under which the stores publish their usage of quotas.
    pub first_partition: Option<usize>,
    pub headroom: Option<Arc<Headroom>>,
    pub queues: Total,
    pub scratch: SharedScratch,
    leases: Total,
    further_leased: Total,
    reserve: Rc<Reserve>,
    departures: Rc<RefCell<Departures>>,
    leases_by_consumer: LeasesByConsumer,
    takes: Total,
    subscriptions: Total,
    /// The number and the bytes of held puts, and of prepared ones.
    held: [Total; 2],
    prepared: [Total; 2],
    held_by_asker: HeldByAsker,
    abandoned_bytes: Total,
    segment_pool_bytes: Total,
    blob_pool_bytes: Total,
}

impl Shared {
    /// Creates the state for stores that serve no requests.
    pub fn without_shard() -> Self {
        Self { leases_by_consumer: LeasesByConsumer::without_consumers(), ..Self::default() }
    }
}

impl Store {
    /// Makes the store one of the stores of a shard. It must have no waiting requests.
    ///
    /// This has to replace every `Rc` that stores share, apart from the cache: a
    /// [`Bundle`](super::Bundle) moves to another thread.
    pub(crate) fn join(&mut self, shard: &Shared) {
        self.share_journal(shard.journal.clone());
        self.uses.first_partition = shard.first_partition;
        if let Some((ledger, first)) = self.uses.ledger.as_mut().zip(shard.first_partition) {
            ledger.shard = first;
        }
        self.segments.spender.join(shard.headroom.as_ref());
        self.scratch = shard.scratch.clone();
        self.catalog.count.join(&shard.queues);
        self.leases.join(&shard.leases, &shard.leases_by_consumer);
        self.leases.further.join(&shard.further_leased);
        self.leases.reserve = shard.reserve.clone();
        self.callers.departures = shard.departures.clone();
        self.waits.join(&shard.takes, &shard.held_by_asker);
        self.subscriptions.count.join(&shard.subscriptions);
        self.held_puts.join(&shard.held);
        self.prepared.join(&shard.prepared);
        self.segments.surplus.join(&shard.segment_pool_bytes);
        self.segments.blobs.join(&shard.blob_pool_bytes, &shard.abandoned_bytes);
    }

    /// Exchanges the buffers that are empty between two turns.
    fn swap_buffers(&mut self, [changes, record, dead_letter]: &mut Buffers) {
        self.segments.changes.swap_buffer(changes);
        std::mem::swap(&mut self.record, record);
        std::mem::swap(&mut self.dead_letter, dead_letter);
    }
}

/// The buffers for recorded changes, for a record and for dead letters.
type Buffers = [Vec<u8>; 3];

/// The buffers of resting stores. The next store that gets work uses the newest of them, which are
/// probably still in the cache.
#[derive(Default)]
pub(crate) struct SpareBuffers {
    buffers: Vec<Buffers>,
    bytes: usize,
}

impl SpareBuffers {
    /// Takes the buffers of a store that has no recorded changes.
    pub fn take_from(&mut self, store: &mut Store) {
        let mut buffers = Buffers::default();
        store.swap_buffers(&mut buffers);
        let bytes = capacity(&buffers);
        if bytes > 0 && self.bytes + bytes <= SPARE_BUFFER_BYTES_MAX {
            self.bytes += bytes;
            self.buffers.push(buffers);
        }
    }

    /// Gives buffers to a store whose own ones were taken, if there are any.
    pub fn give_to(&mut self, store: &mut Store) {
        if let Some(mut buffers) = self.buffers.pop() {
            self.bytes -= capacity(&buffers);
            store.swap_buffers(&mut buffers);
        }
    }
}

fn capacity(buffers: &Buffers) -> usize {
    buffers.iter().map(Vec::capacity).sum()
}
