//! The queues of a simulated host. As in a real shard, replies wait for the journal.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};

use ringway_cluster::jobs::Done;
use ringway_cluster::node::Order;
use ringway_protocol::request::{Browse, MessageState};
use ringway_protocol::{GroupId, Level, QueueOptions};
use ringway_shards::path::partitions::Partitions;
use ringway_shards::path::queue::ids::NS_PER_NUMBER;
use ringway_shards::path::queue::{Store, StoreConfig};
use ringway_shards::path::stores::Stores;
use ringway_shards::replication::Proposer;
use ringway_shards::world::Now;

use crate::clients::{QUEUE, Reply, message_of};
use crate::world::{Bug, Shared};

pub const PARTITIONS: usize = 3;
/// The time at the start of a run.
const START_MS: u64 = 1_800_000_000_000;

pub struct Shards {
    partitions: Partitions,
    stores: Vec<Stores>,
    /// The last entry that was applied.
    index: u64,
    /// What the clock of this host adds to the time of the run.
    ahead_ms: u64,
    /// While they lead: for each shard its proposer, and replies with their positions.
    leading: Vec<(Proposer, VecDeque<(u64, Reply)>)>,
    term: u64,
}

impl Shards {
    pub fn new(shards: usize, skew_ms: u64) -> Self {
        let (partitions, ahead_ms) = (Partitions::new(PARTITIONS, shards), START_MS + skew_ms);
        Self { partitions, stores: Vec::new(), index: 0, ahead_ms, leading: Vec::new(), term: 0 }
    }

    pub fn served_term(&self) -> Option<u64> {
        self.leading.first().filter(|(proposer, _)| !proposer.is_deposed()).map(|_| self.term)
    }

    pub fn are_empty(&self) -> bool {
        self.stores.iter().all(|stores| stores.messages() == 0)
    }

    pub fn obey(&mut self, order: Order, term: u64, shared: &mut Shared) -> Option<Done> {
        match order {
            Order::Restore(number, checkpoint) => {
                let defaults = QueueOptions { level: Level::Replicated, ..QueueOptions::default() };
                let config = StoreConfig::for_checkpoints(defaults, checkpoint.roster.seed);
                let new = |shard| Stores::new(self.partitions, shard, config);
                self.stores = (0..self.partitions.shards()).map(new).collect();
                self.leading.clear();
                let now = self.now(shared);
                self.all().for_each(|store| store.begin_ids_at(now.ns / NS_PER_NUMBER, now));
                let sections = checkpoint.sections().map(|it| it.expect("it is intact"));
                self.apply(checkpoint.index, sections.collect(), shared);
                Some(Done::Applied(number))
            }
            Order::Apply(number, entries) => {
                for entry in entries {
                    self.apply(self.index + 1, entry.sections().expect("it is intact"), shared);
                }
                Some(Done::Applied(number))
            }
            Order::Lead(proposers) => {
                shared.clients.check_kept(term, &self.state().iter().map(|it| it.0).collect());
                let last_ms = self.all().map(|store| store.time_ns() / 1_000_000).max();
                self.ahead_ms += (last_ms.unwrap_or(0) + 1).saturating_sub(self.now(shared).ms());
                let now = self.now(shared);
                for store in self.all() {
                    store.tell_time(now);
                    store.lead();
                    store.continue_ids_at(now.ns / NS_PER_NUMBER);
                    store.record_changes();
                }
                self.leading = proposers.into_iter().map(|it| (it, VecDeque::new())).collect();
                self.term = term;
                None
            }
        }
    }

    /// One turn of each shard of a leader.
    pub fn serve(&mut self, shared: &mut Shared) {
        let now = self.now(shared);
        let is_old = shared.leaders.last_key_value().is_some_and(|(term, _)| *term > self.term);
        let delivers_at_once = is_old && shared.bug == Some(Bug::OldLeaderDelivers);
        for (shard, (proposer, replies)) in self.leading.iter_mut().enumerate() {
            let stores = &mut self.stores[shard];
            proposer.note_committed(stores, |_| {});
            stores.tell_time(now);
            stores.expire(now);
            for partition in self.partitions.of_shard(shard).filter(|_| !proposer.must_stop()) {
                let Shared { clients, chance, .. } = shared;
                match clients.request((partition, stores.at(partition)), (self.term, now), chance) {
                    Some(reply @ Reply::Delivered(_)) if delivers_at_once => clients.receive(reply),
                    reply => replies.extend(reply.map(|it| (stores.journal().appended(), it))),
                }
            }
            proposer.propose(shard, stores, || now.ns);
            while let Some((_, reply)) =
                replies.pop_front_if(|it| it.0 <= stores.journal().committed())
            {
                shared.clients.receive(reply);
            }
        }
    }

    fn apply(&mut self, index: u64, sections: Vec<(u16, bytes::Bytes)>, shared: &mut Shared) {
        for (partition, changes) in sections {
            self.store(partition.into()).apply(&changes).expect("the changes fit");
        }
        let mut hasher = DefaultHasher::new();
        self.state().hash(&mut hasher);
        let first = *shared.states.entry(index).or_insert(hasher.finish());
        // With this bug, the verdict should be the loss that follows.
        let is_expected = shared.bug == Some(Bug::ConfirmedBeforeSync);
        assert!(first == hasher.finish() || is_expected, "hosts differ after entry {index}");
        self.index = index;
    }

    /// Returns each message with its sequence, its state and its deliveries.
    fn state(&mut self) -> Vec<(u64, u64, u8, u32)> {
        let mut all = Vec::new();
        for partition in 0..PARTITIONS {
            let store = self.store(partition);
            let Ok(queue) = store.open(QUEUE) else { continue };
            for state in [MessageState::Ready, MessageState::Leased, MessageState::Delayed] {
                let (group, limit) = (GroupId::DEFAULT, 1_024);
                let browse = Browse { queue, group, state, cursor: 0, limit, bytes_max: 0 };
                let next = store.browse(&browse, Now::default(), |it, record| {
                    all.push((message_of(record), it.sequence, it.state as u8, it.deliveries));
                });
                assert_eq!(next, Ok(0), "the queues are short");
            }
        }
        all.sort_unstable();
        all
    }

    fn store(&mut self, partition: usize) -> &mut Store {
        self.stores[self.partitions.shard(partition)].at(partition)
    }

    fn all(&mut self) -> impl Iterator<Item = &mut Store> {
        self.stores.iter_mut().flat_map(Stores::iter_mut)
    }

    fn now(&self, shared: &Shared) -> Now {
        let wall_ms = shared.now_ms + self.ahead_ms;
        Now { ns: wall_ms * 1_000_000, wall_ms }
    }
}
