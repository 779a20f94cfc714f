//! Connects a shard with the thread that replicates its changes, while this host leads a cluster.
//!
//! The shard proposes the changes of its turns over a ring, and learns up to which position a
//! majority of the hosts has synced them. It knows nothing else about the cluster.
//!
//! In a split cluster it also has a ring to each Raft group that its host leads, and the changes of
//! a turn go to several of them. A position is committed when all changes up to it are.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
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
use crate::storage::archive::Archive;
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
    /// The size of the state up to which checkpoints fit on the disks of a majority.
    state_bytes_max: AtomicU64,
    /// Whether the shard has connections that may still get a reply.
    is_answering: AtomicBool,
    /// Whether its clients have also had time to read the last ones.
    has_parted: AtomicBool,
    format: AtomicU64,
    must_stop: AtomicBool,
    is_deposed: AtomicBool,
    doorbell: OnceLock<Arc<Doorbell>>,
    /// The changes with which the shard has ended. The ring may have had no slot for them.
    last: Mutex<Option<Proposal>>,
}

/// The end of a shard.
#[derive(Debug)]
pub struct Proposer {
    /// The first one leads to group 0.
    routes: Vec<Route>,
    /// The files of the other groups.
    archives: Vec<(u8, Arc<Archive>)>,
    /// The position of the last change that it has taken from the stores.
    position: u64,
    /// The bytes of the changes that are not committed.
    waiting_bytes: usize,
}

/// The way to one Raft group.
#[derive(Debug)]
struct Route {
    group: u8,
    ring: Producer<Proposal>,
    shared: Arc<Shared>,
    /// Declared after the ring, so that the woken thread finds it abandoned.
    cluster: WokenAtEnd,
    /// Changes that are not proposed yet, and the position before them.
    gathered: Vec<u8>,
    gathered_after: Option<u64>,
    /// The proposals that are not committed.
    in_flight: VecDeque<InFlight>,
}

#[derive(Debug)]
struct WokenAtEnd(Waker);

impl Drop for WokenAtEnd {
    fn drop(&mut self) {
        self.0.wake_by_ref();
    }
}

#[derive(Debug)]
struct InFlight {
    /// The position before its first change, and that of its last one.
    after: u64,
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
    shared.state_bytes_max.store(u64::MAX, Relaxed);
    let proposals = Proposals { ring: from_shard, shared: shared.clone() };
    let (cluster, (gathered, gathered_after, in_flight)) =
        (WokenAtEnd(cluster), Default::default());
    let routes =
        vec![Route { group: 0, ring, shared, cluster, gathered, gathered_after, in_flight }];
    (Proposer { routes, archives: Vec::new(), position: 0, waiting_bytes: 0 }, proposals)
}

impl Proposer {
    /// Lets the changes of a Raft group go where those of `other` would. `archive` has the files of
    /// that group. If `other` has further groups, these are added too.
    pub fn add_group(&mut self, group: u8, other: Self, archive: Arc<Archive>) {
        let Self { mut routes, archives, .. } = other;
        routes[0].group = group;
        self.routes.append(&mut routes);
        self.archives.extend(archives.into_iter().chain([(group, archive)]));
    }

    /// Returns the groups that were added, with their files.
    pub fn archives(&self) -> &[(u8, Arc<Archive>)] {
        &self.archives
    }

    /// Lets the cluster wake the shard.
    pub(crate) fn wake_with(&self, doorbell: Arc<Doorbell>) {
        for Route { shared, .. } in &self.routes {
            shared.doorbell.get_or_init(|| doorbell.clone());
            shared.is_answering.store(true, Relaxed);
        }
    }

    /// Tells the cluster that the shard has stopped, and has sent its last reply.
    pub(crate) fn note_last_reply(&self) {
        self.routes.iter().for_each(|route| route.shared.is_answering.store(false, Relaxed));
    }

    /// Tells group 0 that the clients have had time to read all replies that need no other shard.
    pub fn note_parted(&self) {
        if !self.routes[0].shared.has_parted.swap(true, Relaxed) {
            self.routes[0].cluster.0.wake_by_ref();
        }
    }

    /// Tells the journal what the cluster has committed, and whether it has old readers. Calls
    /// `on_commit` with the time at which each of the committed proposals was made.
    pub fn note_committed(&mut self, stores: &Stores, mut on_commit: impl FnMut(u64)) {
        for Route { shared, in_flight, .. } in &mut self.routes {
            // Pairs with the store in `Proposals::commit`.
            let committed = shared.committed.load(Acquire);
            while let Some(proposal) = in_flight.pop_front_if(|it| it.position <= committed) {
                self.waiting_bytes -= proposal.bytes;
                on_commit(proposal.proposed_ns);
            }
        }
        stores.journal().commit(self.committed());
        stores.journal().set_format(self.routes[0].shared.format.load(Relaxed) as u32);
    }

    /// Returns the position before the first change that some group has not committed.
    fn committed(&self) -> u64 {
        let open = |it: &Route| it.in_flight.front().map(|it| it.after).or(it.gathered_after);
        self.routes.iter().filter_map(open).fold(self.position, u64::min)
    }

    /// Takes the changes that the stores of a shard have recorded, and proposes them. While earlier
    /// proposals are in flight, few changes wait for more.
    pub fn propose(&mut self, shard: usize, stores: &mut Stores, clock: impl FnOnce() -> u64) {
        if self.position != stores.journal().appended() {
            self.gather(shard, stores);
        }
        // Replies wait for all groups anyway. With a limit for each, each write would be short.
        let in_flight = self.routes.iter().map(|route| route.in_flight.len()).sum::<usize>();
        let bytes_min = if in_flight < SMALL_PROPOSALS_IN_FLIGHT_MAX { 0 } else { PROPOSAL_BYTES };
        // A busy group must not keep the changes of another one waiting.
        let oldest = Some(self.committed());
        let is_due = |route: &&mut Route| {
            let holds_replies = route.gathered_after == oldest;
            route.is_due(if holds_replies { 0 } else { bytes_min })
        };
        let mut due = self.routes.iter_mut().filter(is_due).peekable();
        if due.peek().is_some() {
            let now_ns = clock();
            due.for_each(|route| route.propose(self.position, now_ns));
        }
    }

    /// Proposes all changes that are left, so that the logs can reach the state of the stores.
    pub fn finish(mut self, shard: usize, stores: &mut Stores) {
        self.gather(shard, stores);
        for route in self.routes.into_iter().filter(|route| route.gathered_after.is_some()) {
            let last = Proposal { position: self.position, sections: route.gathered.into() };
            *route.shared.last.lock().unwrap_or_else(PoisonError::into_inner) = Some(last);
        }
    }

    /// Adds changes of bindings for group 0. They have positions in the journal, which the next
    /// [`Proposer::propose`] takes.
    pub(crate) fn add_bindings(&mut self, sections: Vec<u8>) {
        self.waiting_bytes += sections.len();
        self.routes[0].gathered.extend(sections);
        self.routes[0].gathered_after.get_or_insert(self.position);
    }

    fn gather(&mut self, shard: usize, stores: &mut Stores) {
        let after = std::mem::replace(&mut self.position, stores.journal().appended());
        let partitions = stores.partitions();
        for (partition, store) in stores.active_partitions_mut().filter(|it| it.1.has_changes()) {
            debug_assert_eq!(partitions.shard(partition), shard);
            let group = partitions.group(partition);
            let Some(route) = self.routes.iter_mut().find(|route| route.group == group) else {
                // The store of an absent group has no queues, so it only notes times and numbers.
                assert!(partitions.absence(partition).is_some() && store.queue_ids().is_empty());
                _ = store.append_changes(&mut Vec::new());
                continue;
            };
            let before = route.gathered.len();
            add_section(&mut route.gathered, partition as u16, |out| _ = store.append_changes(out));
            route.gathered_after.get_or_insert(after);
            self.waiting_bytes += route.gathered.len() - before;
        }
        // A position without a change waits only for the earlier ones.
        stores.journal().commit(self.committed());
    }

    /// Returns true if there are new changes or commits, or if the shard is deposed.
    #[inline]
    pub fn has_work(&self, stores: &Stores) -> bool {
        let has_news = |Route { shared, in_flight, .. }: &Route| {
            in_flight.front().is_some_and(|it| it.position <= shared.committed.load(Relaxed))
                || shared.is_deposed.load(Relaxed)
        };
        stores.journal().appended() != self.position || self.routes.iter().any(has_news)
    }

    /// Returns true if all proposals are committed.
    pub fn is_quiet(&self) -> bool {
        self.routes.iter().all(|route| route.in_flight.is_empty())
    }

    /// Returns true if so much waits for a majority that no more puts should be accepted.
    pub fn is_behind(&self) -> bool {
        self.waiting_bytes() > LOG_BEHIND_BYTES_MAX
    }

    /// Returns the bytes of the changes that are not committed.
    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Returns true if too many disks of the cluster are full.
    pub fn is_full(&self) -> bool {
        self.routes.iter().any(|route| route.shared.is_full.load(Relaxed))
    }

    /// Returns by how many bytes the state may grow on the disks of a majority, if they set a
    /// limit. They are always behind, so the state is that of this host.
    pub(crate) fn checkpoint_room_bytes(&self, host: &Archive) -> Option<u64> {
        let all = self.routes.iter().map(|route| route.shared.state_bytes_max.load(Relaxed));
        Some(all.filter(|bytes| *bytes < u64::MAX).min()?.saturating_sub(host.state_bytes()))
    }

    /// Returns true if another host is about to lead. Changes are committed for a moment longer.
    pub fn must_stop(&self) -> bool {
        self.routes.iter().any(|route| route.shared.must_stop.load(Relaxed))
    }

    /// Returns true if some changes are not committed any more.
    pub fn is_deposed(&self) -> bool {
        self.routes.iter().any(|route| route.shared.is_deposed.load(Relaxed))
    }
}

impl Route {
    fn is_due(&self, bytes_min: usize) -> bool {
        let has_slot = self.in_flight.len() < PROPOSAL_SLOTS;
        self.gathered_after.is_some() && self.gathered.len() >= bytes_min && has_slot
    }

    fn propose(&mut self, position: u64, proposed_ns: u64) {
        let (after, bytes) = (self.gathered_after.take().expect("it is due"), self.gathered.len());
        let next = Vec::with_capacity(bytes.min(2 * PROPOSAL_BYTES));
        let sections = std::mem::replace(&mut self.gathered, next).into();
        self.in_flight.push_back(InFlight { after, position, bytes, proposed_ns });
        let pushed = self.ring.push(Proposal { position, sections });
        pushed.expect("the ring has a slot for each proposal in flight");
        self.cluster.0.wake_by_ref();
    }
}

impl Proposals {
    /// Takes the next proposal.
    pub fn take(&mut self) -> Option<Proposal> {
        self.ring.pop().ok()
    }

    /// Takes the next proposal of a shard that [has ended](Proposals::has_ended). Returns `None`
    /// only after its very last change.
    pub fn take_remaining(&mut self) -> Option<Proposal> {
        // Pairs with the release of the ring's other end, which `has_ended` has seen.
        fence(Acquire);
        self.take()
            .or_else(|| self.shared.last.lock().unwrap_or_else(PoisonError::into_inner).take())
    }

    /// Lets the replies leave that depend on changes up to this position.
    pub fn commit(&self, position: u64) {
        // Pairs with the load in `Proposer::note_committed`.
        self.shared.committed.store(position, Release);
        self.wake();
    }

    /// Says up to which size of the state checkpoints fit on the disks of a majority.
    pub fn set_state_bytes_max(&self, bytes: u64) {
        if self.shared.state_bytes_max.load(Relaxed) != bytes {
            self.shared.state_bytes_max.store(bytes, Relaxed);
            if self.shared.is_full.load(Relaxed) {
                self.wake();
            }
        }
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

    /// Returns true if the shard can be deposed without the loss of a reply that it has.
    pub fn has_parted(&self) -> bool {
        self.shared.has_parted.load(Relaxed) || self.has_ended()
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
