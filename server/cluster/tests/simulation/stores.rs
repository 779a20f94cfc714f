//! The queues of a simulated host, without the rest of its shards. As in a real shard, replies wait
//! for the journal. Each host has its own clock, and an old leader can serve beside a new one.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use ringway_cluster::node::Order;
use ringway_cluster::wire::{Layout, LayoutId};
use ringway_protocol::request::{Browse, MessageState};
use ringway_protocol::{GroupId, Level, QueueOptions};
use ringway_shards::plane::Sections;
use ringway_shards::queue::ids::NS_PER_NUMBER;
use ringway_shards::queue::partitions::Partitions;
use ringway_shards::queue::stores::{Bundle, Stores};
use ringway_shards::queue::{Store, StoreConfig};
use ringway_shards::replication::Proposer;
use ringway_shards::storage::archive::Archive;
use ringway_shards::storage::format::NEWEST_VERSION;
use ringway_shards::storage::loader::Loader;
use ringway_shards::world::Now;
use ringway_simulator::cluster::check_kept;

use crate::clients::{QUEUE, Reply, message_of};
use crate::host::Shards;
use crate::payloads::{Reads, filled_state};
use crate::world::{Bug, Shared};

pub const PARTITIONS: usize = 3;
/// The hosts compare their queues after so many entries. That reads all payloads.
const COMPARED_EVERY: u64 = 64;
/// The time at the start of a run.
const START_MS: u64 = 1_800_000_000_000;

/// A message with its sequence, its state and its deliveries.
type Message = (u64, u64, u8, u32);

pub struct Queues {
    archive: Arc<Archive>,
    partitions: Partitions,
    seed: u64,
    /// The stores that follow a group or are kept for it, by group and shard.
    stores: BTreeMap<u8, Vec<Bundle>>,
    /// Those that are about to lead, and the logs of the kept ones among them.
    gathered: BTreeMap<u8, (Vec<Bundle>, Option<Sections>)>,
    /// For each group, the last entry that the standby has applied, and its partitions.
    groups: BTreeMap<u8, (u64, Vec<usize>)>,
    /// What the clock of this host adds to the time of the run.
    ahead_ms: u64,
    leading: Vec<Leading>,
    layout: LayoutId,
    /// What orders the leaders of each partition.
    terms: [LayoutId; PARTITIONS],
    /// The addresses and ids of the hosts of that layout.
    hosts: Vec<(String, u64)>,
}

struct Leading {
    number: usize,
    stores: Stores,
    proposer: Proposer,
    loader: Loader,
    reads: Reads,
    /// With their positions.
    replies: VecDeque<(u64, Reply)>,
}

impl Queues {
    pub fn new(archive: Arc<Archive>, shards: usize, skew_ms: u64) -> Self {
        let (partitions, ahead_ms) = (Partitions::new(PARTITIONS, shards), START_MS + skew_ms);
        let (stores, gathered, groups, leading, layout, terms, hosts) = Default::default();
        Self {
            archive,
            partitions,
            seed: 0,
            stores,
            gathered,
            groups,
            ahead_ms,
            leading,
            layout,
            terms,
            hosts,
        }
    }
}

impl Shards for Queues {
    fn served_layout(&self) -> Option<LayoutId> {
        self.leading.first().filter(|it| !it.proposer.is_deposed()).map(|_| self.layout)
    }

    fn hosts(&self) -> &[(String, u64)] {
        &self.hosts
    }

    fn empty_partitions(&self) -> usize {
        let empty = self.leading.iter().filter(|it| it.stores.messages() == 0);
        let whole = empty.filter(|it| it.stores.partitions().check_whole().is_ok());
        whole.map(|it| it.stores.partitions().of_shard(it.number).count()).sum()
    }

    fn obey(&mut self, order: Order, from: (u8, &Arc<Archive>), shared: &mut Shared) -> bool {
        let group = from.0;
        match order {
            Order::Restore(_, checkpoint) => {
                self.stores.remove(&group);
                if group == 0 && !self.leading.is_empty() && shared.chance.once_in(30) {
                    return false;
                }
                let roster = &checkpoint.roster;
                let is_own =
                    |it: &usize| roster.split.as_ref().is_none_or(|s| s.groups[*it] == group);
                let partitions = Vec::from_iter((0..PARTITIONS).filter(is_own));
                let bundle = |shard| {
                    let own = self.partitions.of_shard(shard).filter(is_own);
                    // With indexes, they could not write the states that the hosts compare.
                    Bundle::following(own, config(roster.seed), Store::keep_outlines)
                };
                self.stores.insert(group, (0..self.partitions.shards()).map(bundle).collect());
                self.seed = roster.seed;
                self.groups.insert(group, (checkpoint.index, partitions));
                let sections = checkpoint.sections().map(|it| it.expect("it is intact"));
                self.apply(from, sections.collect(), shared);
            }
            Order::Apply(_, entries) => {
                for entry in entries {
                    self.groups.get_mut(&group).expect("it is restored").0 += 1;
                    self.apply(from, entry.sections().expect("it is intact"), shared);
                }
            }
            Order::Lead(layout, here, proposers) => self.lead(&layout, here, proposers, shared),
            _ => unreachable!("the process obeys it"),
        }
        true
    }

    fn gather(&mut self, group: u8, log: Option<Sections>) {
        self.gathered.insert(group, (self.stores.remove(&group).expect("they were offered"), log));
    }

    fn depose(&mut self, kept: &[u8]) {
        let unused = std::mem::take(&mut self.gathered).into_iter();
        self.stores.extend(unused.filter(|it| kept.contains(&it.0)).map(|it| (it.0, it.1.0)));
        for Leading { number, mut stores, proposer, .. } in self.leading.drain(..) {
            stores.iter_mut().for_each(|store| store.leave_plane(store.time()));
            proposer.finish(number, &mut stores);
            let mut bundles = stores.into_bundles();
            for group in kept {
                let bundle = bundles.remove(group).unwrap_or_default();
                self.stores.entry(*group).or_default().push(bundle);
            }
        }
    }

    fn serve(&mut self, shared: &mut Shared) {
        let now = self.now(shared);
        let is_old = shared.layout() > self.layout;
        let delivers_at_once = is_old && shared.bug == Some(Bug::OldLeaderDelivers);
        for Leading { number: shard, stores, proposer, loader, reads, replies } in &mut self.leading
        {
            proposer.note_committed(stores, |_| {});
            shared.old_readers.insert(!stores.journal().allows(NEWEST_VERSION));
            stores.tell_time(now);
            stores.expire(now);
            if reads.complete(loader) {
                shared.count("loads");
            }
            if let Some(loaded) = loader.advance(stores, reads, now) {
                assert!(loaded.is_read, "{:?} cannot be read", loaded.want);
            }
            let has_requests = !proposer.must_stop() && !shared.is_idle;
            let all = stores.partitions();
            for partition in
                all.of_shard(*shard).filter(|it| has_requests && all.absence(*it).is_none())
            {
                let Shared { clients, chance, .. } = shared;
                let moment = (self.terms[partition], now);
                match clients.request((partition, stores.at(partition)), moment, chance) {
                    Some(reply @ Reply::Delivered(_)) if delivers_at_once => clients.receive(reply),
                    reply => replies.extend(reply.map(|it| (stores.journal().appended(), it))),
                }
            }
            proposer.propose(*shard, stores, || now.ns);
            loader.evict(stores, usize::from(shared.chance.once_in(30)));
            while let Some((_, reply)) =
                replies.pop_front_if(|it| it.0 <= stores.journal().committed())
            {
                shared.clients.receive(reply);
            }
            if proposer.must_stop() && replies.is_empty() {
                proposer.note_parted();
            }
        }
    }
}

impl Queues {
    fn lead(
        &mut self,
        layout: &Layout,
        here: usize,
        proposers: Vec<Proposer>,
        shared: &mut Shared,
    ) {
        assert!(self.leading.is_empty(), "the last shards were not deposed");
        let (partitions, archives) =
            (layout.partitions(PARTITIONS), proposers[0].archives().to_vec());
        if !partitions.is_split() {
            self.gather(0, None);
        }
        let (mut before, mut last_ms) = (Vec::new(), 0);
        for (group, (bundles, log)) in std::mem::take(&mut self.gathered) {
            let offer = layout.groups_of(here).find(|it| it.0 == group).map(|it| it.1);
            let archive =
                archives.iter().find(|it| it.0 == group).map_or(&self.archive, |it| &it.1);
            for (partition, store) in bundles.iter().flat_map(Bundle::iter) {
                // The offers of a group follow all layouts of group 0.
                self.terms[partition] = offer.map_or(layout.id(), |it| (it.0 + (1 << 32), it.1));
                last_ms = last_ms.max(store.time_ns() / 1_000_000);
                let replay = log.as_ref().map(|log| check_kept(store, partition, log, self.seed));
                replay.iter().for_each(|_| shared.count("kept stores"));
                if let Some(state) =
                    messages_of(replay.as_ref().unwrap_or(store), partition, archive)
                {
                    let kept = state.iter().map(|it| it.0).collect();
                    shared.clients.check_kept(partition, self.terms[partition], &kept);
                }
            }
            before.push(bundles.into_iter());
        }
        shared.note_lead(layout, here);
        self.ahead_ms += (last_ms + 1).saturating_sub(self.now(shared).ms());
        let now = self.now(shared);
        for (index, proposer) in proposers.into_iter().enumerate() {
            let number = layout.first_shard(here) + index;
            let mut stores = new_stores(partitions, number, 0);
            let mut all = new_stores(self.partitions, index, 0);
            before.iter_mut().filter_map(Iterator::next).for_each(|bundle| all.unpack(bundle));
            stores.adopt(number, all, index);
            let mut loader = Loader::new(self.archive.clone(), &mut stores);
            loader.add_groups(&archives, partitions);
            loader.cache().set_bytes_max(shared.chance.pick(&[0, u64::MAX]));
            for store in stores.iter_mut() {
                store.tell_time(now);
                if store.used_partition().is_none() {
                    store.begin_ids_at(now.ns / NS_PER_NUMBER, now);
                }
                if store.has_served() {
                    store.lead_again()
                } else {
                    store.lead()
                }
                store.continue_ids_at(now.ns / NS_PER_NUMBER);
                store.record_changes();
            }
            let (reads, replies) = Default::default();
            self.leading.push(Leading { number, stores, proposer, loader, reads, replies });
        }
        self.layout = layout.id();
        self.hosts = layout.hosts.iter().map(|host| (host.address.clone(), host.id)).collect();
    }

    fn apply(&mut self, from: (u8, &Arc<Archive>), sections: Sections, shared: &mut Shared) {
        let (group, (index, partitions)) = (from.0, self.groups[&from.0].clone());
        let bundles = self.stores.get_mut(&group).expect("it is restored");
        for (partition, changes) in sections {
            assert!(partitions.contains(&partition.into()), "{partition} is not in group {group}");
            let bundle = &mut bundles[self.partitions.shard(partition.into())];
            bundle.apply(partition.into(), &changes).expect("the changes fit");
        }
        shared.applied = shared.applied.max(index);
        let stores = BTreeMap::from_iter(bundles.iter().flat_map(Bundle::iter));
        let all =
            stores.into_iter().map(|(partition, store)| messages_of(store, partition, from.1));
        let state = index.is_multiple_of(COMPARED_EVERY).then(|| all.collect::<Option<Vec<_>>>());
        let Some(state) = state.flatten() else { return };
        shared.count("compared states");
        let mut hasher = DefaultHasher::new();
        state.hash(&mut hasher);
        let first = *shared.states.entry((group, index)).or_insert(hasher.finish());
        // With this bug, the verdict should be the loss that follows.
        let is_expected = shared.bug == Some(Bug::ConfirmedBeforeSync);
        assert!(first == hasher.finish() || is_expected, "hosts differ after entry {index}");
    }

    fn now(&self, shared: &Shared) -> Now {
        let wall_ms = shared.now_ms + self.ahead_ms;
        Now { ns: wall_ms * 1_000_000, wall_ms }
    }
}

/// Returns the messages of a store of the standby, as the files of its host have them. Returns
/// `None` if the standby is ahead of the disk, or behind the checkpoint.
fn messages_of(store: &Store, partition: usize, archive: &Archive) -> Option<Vec<Message>> {
    if store.queue_ids().is_empty() {
        return Some(Vec::new());
    }
    let changes = filled_state(store, partition, archive)?;
    let mut store = Store::new(StoreConfig { partition: partition as u8, ..config(0) });
    store.apply(&changes).expect("the changes fit");
    let (queue, mut all) = (store.open(QUEUE).expect("it is the only queue"), Vec::new());
    for state in [MessageState::Ready, MessageState::Leased, MessageState::Delayed] {
        let (group, limit) = (GroupId::DEFAULT, 1_024);
        let browse = Browse { queue, group, state, cursor: 0, limit, bytes_max: 0 };
        let next = store.browse(&browse, Now::default(), |it, record| {
            all.push((message_of(record), it.sequence, it.state as u8, it.deliveries));
        });
        assert_eq!(next, Ok(0), "the queues are short");
    }
    all.sort_unstable();
    Some(all)
}

fn new_stores(partitions: Partitions, shard: usize, seed: u64) -> Stores {
    Stores::new(partitions, shard, config(seed))
}

fn config(seed: u64) -> StoreConfig {
    let defaults = QueueOptions { level: Level::Replicated, ..QueueOptions::default() };
    StoreConfig::for_checkpoints(defaults, seed)
}
