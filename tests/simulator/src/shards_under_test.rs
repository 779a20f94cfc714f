//! The real shards, in the simulated world: the only module that knows how a shard is made and
//! driven.

mod cut;
mod data;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Arc, OnceLock};

use ringway_checker::Event;
use ringway_checker::clients::{ClientSide, relay};
use ringway_generator::{PRODUCER_TOKEN, WORKER_TOKEN};
use ringway_protocol::reply::{GROUP_COLUMNS, ListEntry};
use ringway_protocol::{GroupId, Level, QueueId, QueueOptions};
use ringway_shards::gateway::GatewayPorts;
use ringway_shards::limits;
use ringway_shards::path::dispatch::Reception;
use ringway_shards::path::handoff::Handoffs;
use ringway_shards::queue::Quotas;
use ringway_shards::queue::ids::{FIRST_NUMBER, NS_PER_NUMBER};
use ringway_shards::queue::partitions::Partitions;
use ringway_shards::queue::stores::Bundle;
use ringway_shards::shard::{Begin, Destination, Known, Life, Shard, ShardConfig, Turn};
use ringway_shards::shedding::Budget;
use ringway_shards::stats::ShardStats;
use ringway_shards::users::{Permissions, Registry, Scope, User, hash};

use crate::canary::Canary;
use crate::cluster::{Cluster, Layout, Lead, check_kept};
use crate::network::Network;
use crate::world::SimWorld;
pub use data::Data;

/// Queues looked at in one go.
const QUEUES_LISTED: u32 = 64;

/// The room of so many log files may stay in use, beside the two of each shard.
const FILES_KEPT: u64 = 8;

/// Returns the bytes that a call frees.
pub type Weigh = fn(&mut dyn FnMut()) -> u64;
/// Set by a program whose allocator counts.
pub static WEIGH: OnceLock<Weigh> = OnceLock::new();

/// After each so many steps, one more step lies between two checks that are thinned.
const STEPS_PER_THINNING: u64 = 300;

/// Every shard of a plane, connected by the real rings.
pub struct ShardsUnderTest {
    shards: Vec<Shard<SimWorld>>,
    network: Rc<RefCell<Network>>,
    partitions: Partitions,
    storage: Storage,
    /// In a split cluster, the stores of each group that has been served.
    kept: BTreeMap<u8, Kept>,
    /// The last figures of the stores that were dropped.
    gone: Vec<Event>,
    /// Whether invariants are checked after each step that has done something.
    pub is_checked: bool,
    /// If checks become rarer with time, the number of such steps since then. A check visits all
    /// segments and extents, and would take nearly all the time of a long drain.
    pub thinned_steps: Option<u64>,
}

/// The stores of a Raft group. Only the number of their restore is here while they serve.
#[derive(Default)]
struct Kept {
    restore: u64,
    by_shard: BTreeMap<usize, Bundle>,
    gone: Vec<Event>,
}

/// Where the shards store their changes.
pub enum Storage {
    /// Nowhere.
    Memory,
    /// In a data directory.
    Data(Box<Data>),
    /// On the hosts of a cluster.
    Cluster(Box<dyn Cluster>),
}

impl ShardsUnderTest {
    /// Shards in a network that has one listener for each of them and a shared one after those.
    pub fn new(network: &Rc<RefCell<Network>>, partitions: Partitions, storage: Storage) -> Self {
        let (shards, network) = (Vec::new(), network.clone());
        let (kept, gone) = Default::default();
        let mut under_test = Self {
            shards,
            network,
            partitions,
            storage,
            kept,
            gone,
            is_checked: false,
            thinned_steps: None,
        };
        under_test.start();
        under_test
    }

    /// Ends all shards at once, and starts them again with what they have stored. Without power,
    /// the host has failed too. Returns the figures of the stores that begin to count again.
    pub fn restart(&mut self, has_power: bool) -> Vec<Event> {
        if self.partitions.is_split() {
            self.keep_stores();
        } else {
            self.gone = self.count_gone().into_iter().map(|(_, event)| event).collect();
            self.end_shards();
        }
        let canary = self.network.borrow().canary();
        if let (Some(canary), Storage::Data(data)) = (canary, &self.storage) {
            canary.tamper_with_files(data.path(), has_power);
        }
        self.start();
        std::mem::take(&mut self.gone)
    }

    fn keep_stores(&mut self) {
        self.shards.iter_mut().for_each(Shard::retire);
        for (group, event) in self.count_gone() {
            self.kept.entry(group).or_default().gone.push(event);
        }
        for (number, shard) in self.shards.drain(..).enumerate() {
            for (group, bundle) in shard.into_bundles() {
                self.kept.entry(group).or_default().by_shard.insert(number, bundle);
            }
        }
    }

    /// Drops the shards, and compares their accounts with the memory that this frees.
    pub fn end_shards(&mut self) {
        let weigh = WEIGH.get().filter(|_| self.is_checked);
        self.shards
            .drain(..)
            .zip(weigh.iter().cycle())
            .for_each(|(it, weigh)| it.check_memory(**weigh));
    }

    /// How many messages of each group have gone without being taken, by Raft group.
    fn count_gone(&mut self) -> Vec<(u8, Event)> {
        let (mut wholes, mut all) = (BTreeMap::new(), Vec::new());
        for shard in &mut self.shards {
            for store in shard.stores().iter() {
                for (queue, known) in store.all_known_to_plane() {
                    let parts = known.spread.iter().flat_map(|(_, parts)| parts);
                    wholes.extend(parts.map(|part| (*part, queue.0)));
                }
                let mut queues = Vec::new();
                let mut from = Some(0);
                while let Some(slot) = from {
                    from =
                        store.list(slot, QUEUES_LISTED, "", &mut |entry| queues.push(entry.queue));
                }
                for queue in queues {
                    let visit = |group: GroupId, _, _: &str, figures: &[u64]| {
                        let figure = |name: &str| {
                            let column = GROUP_COLUMNS.iter().position(|column| *column == name);
                            figures[column.expect("a column of a group's figures")]
                        };
                        let dropped = ["dropped", "purged", "removed"].map(figure).iter().sum();
                        all.push((queue.0, group.0, dropped, figure("expired")));
                    };
                    store.groups(queue, visit).expect("it was listed a moment ago");
                }
            }
        }
        let whole = |queue: u64| wholes.get(&queue).copied().unwrap_or(queue);
        let event = |(queue, group, dropped, expired)| Event::Gone {
            queue: whole(queue),
            group,
            dropped,
            expired,
            at_end: false,
        };
        let group = |queue| self.partitions.group(QueueId(queue).partition());
        all.into_iter().map(|it| (group(it.0), event(it))).collect()
    }

    /// The figures of each group of each queue, without the position of its cursor.
    pub fn groups(&mut self) -> Vec<Vec<u64>> {
        let mut all = Vec::new();
        for store in self.shards.iter_mut().flat_map(|shard| shard.stores().iter()) {
            for queue in store.queue_ids() {
                let visit = |_, _, _: &str, figures: &[u64]| all.push(figures[1..].to_vec());
                store.groups(queue, visit).expect("it was listed a moment ago");
            }
        }
        all
    }

    /// Panics unless the stores equal what their data directory would restore.
    pub fn check_replays(&self) {
        let Storage::Data(data) = &self.storage else { return };
        if !self.network.borrow().disk.has_failed() {
            let compared = self.shards.iter().filter(|it| it.check_replays(data.archive())).count();
            self.network.borrow_mut().count_many("shards compared with replays", compared as u64);
        }
    }

    /// Returns the state of all queues.
    pub fn facts(&mut self) -> BTreeSet<(usize, String)> {
        let stores = self.shards.iter_mut().flat_map(|shard| shard.stores().iter()).enumerate();
        stores.flat_map(|(at, store)| store.facts().into_iter().map(move |it| (at, it))).collect()
    }

    /// The number of packed instances, and for each workflow the numbers of instances by state.
    pub fn instances(&mut self) -> (usize, Vec<String>) {
        let stores = self.shards.iter_mut().flat_map(|shard| shard.stores().iter());
        let all = Vec::from_iter(stores.flat_map(|store| store.workflows()).map(|it| it.1));
        let packed = all.iter().map(|it| it.records().count()).sum();
        (
            packed,
            all.iter().map(|it| format!("{:?}", it.list("", &Default::default()).counts)).collect(),
        )
    }

    /// Leaves no free room on the disk of the data directory, or gives the room back.
    pub fn fill_disk(&self, is_full: bool) {
        if let Storage::Data(data) = &self.storage {
            let usual = self.network.borrow().faults().storage.disk_bytes;
            data.archive().limit_bytes(if is_full { limits::FREE_BYTES_MIN } else { usual });
        }
    }

    /// The queues of all shards.
    pub fn queues(&mut self) -> Vec<QueueId> {
        let stores = self.shards.iter_mut().flat_map(|shard| shard.stores().iter());
        stores.flat_map(|store| store.queue_ids()).collect()
    }

    /// Whether puts are accepted, and the directory has little more than these queues need.
    pub fn has_room(&self, queues: &[QueueId], slack_bytes: u64) -> bool {
        let files = 2 * self.shards.len() as u64 + FILES_KEPT;
        let bytes_max = slack_bytes + files * self.network.borrow().faults().storage.log_bytes;
        let Storage::Data(data) = &self.storage else { return false };
        data.wasted_bytes(queues).is_some_and(|bytes| bytes <= bytes_max)
    }

    /// The number of messages in all queues.
    pub fn messages(&mut self) -> u64 {
        self.shards.iter_mut().map(|shard| shard.messages()).sum()
    }

    /// Whether they store what they do.
    pub fn store(&self) -> bool {
        !matches!(self.storage, Storage::Memory)
    }

    /// Returns the data directory, if they have one.
    pub(crate) fn directory(&mut self) -> Option<&mut Data> {
        if let Storage::Data(data) = &mut self.storage { Some(data) } else { None }
    }

    /// Returns the cluster, if they run on one.
    pub fn cluster(&mut self) -> Option<&mut dyn Cluster> {
        if let Storage::Cluster(cluster) = &mut self.storage { Some(&mut **cluster) } else { None }
    }

    /// Whether changes of a shard are on their way to a disk.
    pub fn waits_for_disk(&self) -> bool {
        self.shards.iter().any(Shard::waits_for_disk)
    }

    fn start(&mut self) {
        let layout = self.cluster().map(|cluster| cluster.next_layout());
        let count = self.partitions.shards();
        if let Some(layout) = layout.as_ref().filter(|layout| !layout.groups.is_empty()) {
            self.partitions =
                Partitions::split(&layout.groups, layout.absences.clone(), &[count], |_| 0);
        }
        let stats: Arc<[ShardStats]> = (0..count).map(|_| ShardStats::default()).collect();
        let users = users(self.network.borrow().token(), count);
        let budget = Arc::new(Budget::new(self.network.borrow().budget_bytes));
        for (number, handoffs) in Handoffs::connect(count).into_iter().enumerate() {
            let mut listeners = vec![number];
            if number == 0 {
                listeners.push(count);
            }
            let mut config = config(number, self.partitions, &budget, listeners.len());
            if let Some(users) = &users {
                config.reception.users = users.table();
            }
            if self.store() {
                (config.defaults.level, config.seed) = match &layout {
                    Some(layout) => (Level::Replicated, layout.seed),
                    None => (Level::Durable, config.seed),
                };
                let now_ns = self.network.borrow().now_ns();
                config.first_id_number = FIRST_NUMBER + now_ns / NS_PER_NUMBER;
            }
            let world = SimWorld::new(self.network.clone(), number, listeners);
            self.shards.push(Shard::new(config, world, handoffs, stats.clone()));
        }
        let faults = self.network.borrow().faults().storage;
        if self.store() {
            self.shards.iter_mut().for_each(|shard| shard.limit_cache(faults.cache_bytes));
        }
        if let Storage::Data(data) = &mut self.storage {
            let restored = data.restore(&mut self.shards, self.partitions, faults);
            restored.expect("what was stored is intact");
        }
        layout.into_iter().for_each(|layout| self.lead(layout));
    }

    /// Lets each shard take its kept stores or apply the log of its host, and then serve.
    fn lead(&mut self, Layout { leads, restores, seed, .. }: Layout) {
        let (partitions, mut kept) = (self.partitions, BTreeMap::new());
        for (group, restore) in restores {
            match self.kept.insert(group, Kept { restore, ..Kept::default() }) {
                Some(last) if last.restore == restore => _ = kept.insert(group, last.by_shard),
                last => self.gone.extend(last.into_iter().flat_map(|last| last.gone)),
            }
        }
        let follow = |(number, (shard, lead)): (usize, (&mut Shard<SimWorld>, &Lead))| {
            let follows =
                |it| partitions.shard(it) == number && !kept.contains_key(&partitions.group(it));
            shard.follow(lead.sections.iter().filter(|it| follows(it.0.into())).cloned(), 0);
            let bundles = Vec::from_iter(kept.values_mut().filter_map(|it| it.remove(&number)));
            for (partition, store) in bundles.iter().flat_map(Bundle::iter) {
                check_kept(store, partition, &lead.sections, seed);
                self.network.borrow_mut().count("kept stores");
            }
            shard.unpack(bundles);
            shard.restored(0)
        };
        let mut restored: Vec<_> =
            self.shards.iter_mut().zip(&leads).enumerate().map(follow).collect();
        let known = Known::of_all(&mut restored);
        let first_id_number = FIRST_NUMBER + self.network.borrow().now_ns() / NS_PER_NUMBER;
        for (shard, Lead { proposer, archive, .. }) in self.shards.iter_mut().zip(leads) {
            let destination = Destination::Cluster { proposer, first_id_number, archive };
            shard.begin_to_serve(Begin { destination, known: known.clone() });
        }
    }

    /// Prepares log files that shards have asked for, and writes checkpoints if it is time. Returns
    /// true if the power has failed in the middle of that.
    pub fn tend_files(&mut self) -> bool {
        let Storage::Data(data) = &mut self.storage else { return false };
        let before = Arc::downgrade(&data.archive().checkpoint());
        let has_failed = data.tend(&self.network);
        let checkpoint = data.archive().checkpoint();
        if self.is_checked && !has_failed && before.as_ptr() != Arc::as_ptr(&checkpoint) {
            let compared =
                self.shards.iter_mut().map(|it| u64::from(it.check_checkpoint(&checkpoint))).sum();
            self.network.borrow_mut().count_many("accounts compared with checkpoints", compared);
        }
        has_failed
    }

    /// Lets a shard do one turn; says whether it did anything.
    pub fn turn(&mut self, shard: usize) -> bool {
        let shard = &mut self.shards[shard];
        let is_hasty = self.network.borrow().canary() == Some(Canary::TransferEarly);
        let before = is_hasty.then(|| messages_of_relay(shard));
        let turn = shard.turn();
        if before.is_some_and(|before| before < messages_of_relay(shard)) {
            let journal = shard.stores().journal();
            journal.commit(journal.appended());
        }
        let is_due = |steps: &mut u64| {
            *steps += 1;
            steps.is_multiple_of(1 + *steps / STEPS_PER_THINNING)
        };
        if turn == Turn::Worked && self.is_checked && self.thinned_steps.as_mut().is_none_or(is_due)
        {
            shard.check_invariants();
            if let Storage::Data(data) = &self.storage {
                shard.check_cold_payloads();
                data.archive().check_invariants(self.partitions.count());
            }
        }
        turn == Turn::Worked
    }

    /// Whether a turn would find something.
    pub fn has_work(&self, shard: usize) -> bool {
        self.shards[shard].has_work()
    }

    /// When a shard's next timer runs out.
    pub fn next_deadline(&self, shard: usize) -> Option<u64> {
        self.shards[shard].next_deadline()
    }

    /// Queues that hold messages, with how many are ready and leased.
    pub fn holding(&mut self) -> Vec<String> {
        let mut holding = Vec::new();
        for (number, shard) in self.shards.iter_mut().enumerate() {
            for store in shard.stores().iter() {
                let mut from = Some(0);
                while let Some(slot) = from {
                    from = store.list(slot, QUEUES_LISTED, "", &mut |entry| {
                        let (ready, leased, name) = (entry.ready, entry.leased, entry.name);
                        if ready + leased > 0 {
                            let standing = format!("{ready} ready, {leased} leased");
                            holding.push(format!("{name} on shard {number}: {standing}"));
                        }
                    });
                }
            }
            let messages = shard.messages();
            if holding.is_empty() && messages > 0 {
                holding.push(format!("no queue on shard {number}, which counts {messages}"));
            }
        }
        holding
    }

    /// What shards have counted of things that a test wants to have happened.
    pub fn figures(&self) -> Vec<(&'static str, u64)> {
        let of_all = |figure: fn(&ShardStats) -> u64| {
            self.shards.iter().map(|shard| figure(shard.stats())).sum()
        };
        vec![
            ("batches between shards", of_all(|stats| stats.handoffs_out.get())),
            ("rings between shards that were full", of_all(|stats| stats.handoffs_full.get())),
            ("requests refused", of_all(|stats| stats.refused.get())),
        ]
    }

    /// Tells every shard to go down.
    pub fn stop(&mut self) {
        self.shards.iter_mut().for_each(Shard::stop);
    }

    /// Whether every shard has gone down.
    pub fn have_stopped(&self) -> bool {
        (0..self.shards.len()).all(|shard| self.has_stopped(shard))
    }

    /// Returns true if the thread of a real shard would have ended.
    pub fn has_stopped(&self, shard: usize) -> bool {
        self.shards.get(shard).is_some_and(|it| it.life() == Life::Stopped)
    }
}

/// Returns the number of messages in those queues of a shard that only transfers fill.
fn messages_of_relay(shard: &mut Shard<SimWorld>) -> u64 {
    let mut messages = 0;
    for store in shard.stores().iter() {
        let mut from = Some(0);
        while let Some(slot) = from {
            let mut count = |entry: ListEntry<'_>| messages += entry.ready + entry.leased;
            from = store.list(slot, QUEUES_LISTED, relay::PREFIX, &mut count);
        }
    }
    messages
}

/// Returns a user with this token and all permissions, one who may only put, and one who may only
/// take. Returns `None` for an empty token.
fn users(token: &[u8], shards: usize) -> Option<Registry> {
    let all = || vec![Scope::new("*").expect("it stands for all queues")];
    let users = [
        ("shop", token, Permissions { put: all(), take: all(), administer: all(), operate: true }),
        ("producer", PRODUCER_TOKEN, Permissions { put: all(), ..Permissions::default() }),
        ("worker", WORKER_TOKEN, Permissions { take: all(), ..Permissions::default() }),
    ];
    let users = users.map(|(name, token, permissions)| User {
        name: name.into(),
        token: Some(hash(token)),
        permissions,
        ..User::default()
    });
    let registry = || Registry::new(Some(&users), Quotas::new(&[], shards)?);
    (!token.is_empty()).then(|| registry().expect("three users are within all limits"))
}

fn config(
    shard: usize,
    partitions: Partitions,
    budget: &Arc<Budget>,
    listeners: usize,
) -> ShardConfig {
    ShardConfig {
        shard,
        partitions,
        listeners: (0..listeners as u32).collect(),
        shared_listener: (shard == 0).then_some(1),
        certificates: None,
        gateway_ports: GatewayPorts::All,
        connections_max: limits::CONNECTIONS_MAX,
        connects_max: 0,
        address_connects_max: 0,
        reception: Reception { heartbeat_ms: limits::HEARTBEAT_MS as u32, ..Reception::default() },
        message_bytes_max: limits::MESSAGE_BYTES_MAX,
        budget: Arc::clone(budget),
        spans: None,
        quotas: None,
        defaults: QueueOptions::default(),
        auto_declare: false,
        seed: 1,
        first_id_number: FIRST_NUMBER,
        greeting_ms: limits::GREETING_MS,
        frame_ms: limits::FRAME_MS,
    }
}
