//! Connects a shard with the thread that replicates its changes, while this host leads a cluster.
//!
//! The shard proposes the changes of its turns over a ring, and learns up to which position a
//! majority of the hosts has synced them. It knows nothing else about the cluster.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use rtrb::{Consumer, Producer, RingBuffer};

use crate::limits::{
    LOG_BEHIND_BYTES_MAX, PROPOSAL_BYTES, PROPOSAL_SLOTS, SMALL_PROPOSALS_IN_FLIGHT_MAX,
};
use crate::machine::atomics::Ordering::{Acquire, Relaxed, Release, SeqCst};
use crate::machine::atomics::{AtomicBool, AtomicU64, OnceLock, fence};
use crate::machine::doorbell::Doorbell;
use crate::queue::stores::Stores;
use crate::storage::replicated::add_section;

/// The changes of one or more whole turns of a shard.
#[derive(Debug)]
pub struct Proposal {
    /// The position of the last change in the journal of the shard.
    pub position: u64,
    /// A [section](crate::storage::replicated) for each turn and partition.
    pub sections: Bytes,
}

/// What the cluster tells a shard. No flag guards other memory, so relaxed accesses suffice; the
/// doorbell orders them with the sleep of the shard.
#[derive(Debug, Default)]
struct Shared {
    /// The shard also concludes from this position that the slots of the committed proposals are
    /// free, so it must not become visible before their removal from the ring.
    committed: AtomicU64,
    is_full: AtomicBool,
    /// Whether the shard has connections that may still get a reply.
    is_answering: AtomicBool,
    format: AtomicU64,
    must_stop: AtomicBool,
    is_deposed: AtomicBool,
    doorbell: OnceLock<Arc<Doorbell>>,
}

/// The end of a shard.
#[derive(Debug)]
pub struct Proposer {
    ring: Producer<Proposal>,
    shared: Arc<Shared>,
    cluster: Waker,
    /// Changes that are not proposed yet, and the position of the last one.
    gathered: Vec<u8>,
    position: u64,
    /// The proposals that are not committed, and the sum of their bytes.
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
}

#[derive(Debug)]
struct InFlight {
    position: u64,
    bytes: usize,
    proposed_ns: u64,
}

/// The end of the cluster. Dropping it deposes the shard, which then ends without another reply.
#[derive(Debug)]
pub struct Proposals {
    ring: Consumer<Proposal>,
    shared: Arc<Shared>,
}

/// Creates both ends. `cluster` is woken for each proposal.
pub fn connect(cluster: Waker) -> (Proposer, Proposals) {
    let ((ring, from_shard), shared) = (RingBuffer::new(PROPOSAL_SLOTS), Arc::<Shared>::default());
    let proposals = Proposals { ring: from_shard, shared: shared.clone() };
    let (gathered, position, in_flight, in_flight_bytes) = Default::default();
    (Proposer { ring, shared, cluster, gathered, position, in_flight, in_flight_bytes }, proposals)
}

impl Proposer {
    /// Lets the cluster wake the shard.
    pub(crate) fn wake_with(&self, doorbell: Arc<Doorbell>) {
        self.shared.doorbell.get_or_init(|| doorbell);
        self.shared.is_answering.store(true, Relaxed);
    }

    /// Tells the cluster that the shard has stopped, and has sent its last reply.
    pub(crate) fn note_last_reply(&self) {
        self.shared.is_answering.store(false, Relaxed);
    }

    /// Tells the journal what the cluster has committed, and whether it has old readers. Calls
    /// `on_commit` with the time at which each of the committed proposals was made.
    pub fn note_committed(&mut self, stores: &Stores, mut on_commit: impl FnMut(u64)) {
        // Pairs with the store in `Proposals::commit`.
        let committed = self.shared.committed.load(Acquire);
        while let Some(proposal) = self.in_flight.pop_front_if(|it| it.position <= committed) {
            self.in_flight_bytes -= proposal.bytes;
            on_commit(proposal.proposed_ns);
        }
        stores.journal().commit(committed);
        stores.journal().set_format(self.shared.format.load(Relaxed) as u32);
    }

    /// Takes the changes that the stores of a shard have recorded, and proposes them. While earlier
    /// proposals are in flight, few changes wait for more.
    pub fn propose(&mut self, shard: usize, stores: &mut Stores, clock: impl FnOnce() -> u64) {
        if self.position != stores.journal().appended() {
            self.position = stores.journal().appended();
            let partitions = stores.partitions();
            for (partition, store) in stores.active_partitions_mut() {
                debug_assert_eq!(partitions.shard(partition), shard);
                if store.has_changes() {
                    let changes = |out: &mut Vec<u8>| _ = store.append_changes(out);
                    add_section(&mut self.gathered, partition as u16, changes);
                }
            }
        }
        let (position, bytes) = (self.position, self.gathered.len());
        let proposed =
            self.in_flight.back().map_or(stores.journal().committed(), |last| last.position);
        let most =
            if bytes < PROPOSAL_BYTES { SMALL_PROPOSALS_IN_FLIGHT_MAX } else { PROPOSAL_SLOTS };
        if position > proposed && self.in_flight.len() < most {
            let next = Vec::with_capacity(bytes.min(2 * PROPOSAL_BYTES));
            let sections = std::mem::replace(&mut self.gathered, next).into();
            self.in_flight.push_back(InFlight { position, bytes, proposed_ns: clock() });
            let pushed = self.ring.push(Proposal { position, sections });
            pushed.expect("the ring has a slot for each proposal in flight");
            self.in_flight_bytes += bytes;
            self.cluster.wake_by_ref();
        }
    }

    /// Returns true if there are new changes or commits, or if the shard is deposed.
    #[inline]
    pub fn has_work(&self, stores: &Stores) -> bool {
        let journal = stores.journal();
        journal.appended() != self.position
            || journal.committed() != self.shared.committed.load(Relaxed)
            || self.is_deposed()
    }

    /// Returns true if all proposals are committed.
    pub fn is_quiet(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Returns true if so much waits for a majority that no more puts should be accepted.
    pub fn is_behind(&self) -> bool {
        self.waiting_bytes() > LOG_BEHIND_BYTES_MAX
    }

    /// Returns the bytes of the changes that are not committed.
    pub fn waiting_bytes(&self) -> usize {
        self.gathered.len() + self.in_flight_bytes
    }

    /// Returns true if too many disks of the cluster are full.
    pub fn is_full(&self) -> bool {
        self.shared.is_full.load(Relaxed)
    }

    /// Returns true if another host is about to lead. Changes are committed for a moment longer.
    pub fn must_stop(&self) -> bool {
        self.shared.must_stop.load(Relaxed)
    }

    /// Returns true if nothing is committed any more.
    pub fn is_deposed(&self) -> bool {
        self.shared.is_deposed.load(Relaxed)
    }
}

impl Proposals {
    /// Takes the next proposal.
    pub fn take(&mut self) -> Option<Proposal> {
        self.ring.pop().ok()
    }

    /// Lets the replies leave that depend on changes up to this position.
    pub fn commit(&self, position: u64) {
        // Pairs with the load in `Proposer::note_committed`.
        self.shared.committed.store(position, Release);
        self.wake();
    }

    /// Lets the shard refuse puts, or accept them again.
    pub fn set_full(&self, is_full: bool) {
        if self.shared.is_full.swap(is_full, Relaxed) != is_full {
            self.wake();
        }
    }

    /// Sets the storage format that all members read, for the next turn of the shard.
    pub fn set_format(&self, format: u32) {
        let format = u64::from(format);
        if self.shared.format.load(Relaxed) != format {
            self.shared.format.store(format, Relaxed);
        }
    }

    /// Lets the shard answer the requests that it has carried out, and end its connections.
    pub fn stop(&self) {
        self.shared.must_stop.store(true, Relaxed);
        self.wake();
    }

    /// Returns true until the shard has stopped, and has sent its last reply.
    pub fn is_answering(&self) -> bool {
        self.shared.is_answering.load(Relaxed) && !self.has_ended()
    }

    /// Returns true if the shard has ended.
    pub fn has_ended(&self) -> bool {
        self.ring.is_abandoned()
    }

    fn wake(&self) {
        // Pairs with the fence before the shard's sleep. If the doorbell is not visible yet, the
        // shard sees the change instead.
        fence(SeqCst);
        self.shared.doorbell.get().into_iter().for_each(|doorbell| _ = doorbell.ring_if_parked());
    }
}

impl Drop for Proposals {
    fn drop(&mut self) {
        self.shared.is_deposed.store(true, Relaxed);
        self.wake();
    }
}
