//! The real shards, in the simulated world: the only module that knows how a shard is made and
//! driven.

mod cut;
mod data;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use ringway_checker::Event;
use ringway_checker::clients::ClientSide;
use ringway_protocol::reply::GROUP_COLUMNS;
use ringway_protocol::{GroupId, Level, QueueId, QueueOptions};
use ringway_shards::gateway::GatewayPorts;
use ringway_shards::limits;
use ringway_shards::path::dispatch::Reception;
use ringway_shards::path::handoff::Handoffs;
use ringway_shards::queue::ids::{FIRST_NUMBER, NS_PER_NUMBER};
use ringway_shards::queue::partitions::Partitions;
use ringway_shards::shard::{Life, Shard, ShardConfig, Turn};
use ringway_shards::shedding::Budget;
use ringway_shards::stats::ShardStats;

use crate::network::{MEMORY_BYTES, Network};
use crate::world::SimWorld;
use data::Data;

/// Queues looked at in one go.
const QUEUES_LISTED: u32 = 64;

/// The room of so many log files may stay in use, beside the two of each shard.
const FILES_KEPT: u64 = 8;

/// Every shard of a plane, connected by the real rings.
pub struct ShardsUnderTest {
    shards: Vec<Shard<SimWorld>>,
    network: Rc<RefCell<Network>>,
    partitions: Partitions,
    data: Option<Data>,
}

impl ShardsUnderTest {
    /// Shards in a network that has one listener for each of them and a shared one after those. If
    /// `stores` has a seed, they store what they do.
    pub fn new(
        network: &Rc<RefCell<Network>>,
        partitions: Partitions,
        stores: Option<u64>,
    ) -> Self {
        let data = stores.map(Data::new);
        let (shards, network) = (Vec::new(), network.clone());
        let mut under_test = Self { shards, network, partitions, data };
        under_test.start();
        under_test
    }

    /// Ends all shards at once, and starts them again with what they have stored. Without power,
    /// the host has failed too.
    pub fn restart(&mut self, has_power: bool) {
        self.shards.clear();
        let canary = self.network.borrow().canary();
        if let (Some(canary), Some(data)) = (canary, &self.data) {
            canary.tamper_with_files(data.path(), has_power);
        }
        self.start();
    }

    /// How many messages of each group have gone without being taken.
    pub fn gone(&mut self) -> Vec<Event> {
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
        all.into_iter().map(event).collect()
    }

    /// The queues of all shards.
    pub fn queues(&mut self) -> Vec<QueueId> {
        let stores = self.shards.iter_mut().flat_map(|shard| shard.stores().iter());
        stores.flat_map(|store| store.queue_ids()).collect()
    }

    /// Whether puts are accepted, and the directory has little more than these queues need.
    pub fn has_room(&self, queues: &[QueueId]) -> bool {
        let files = 2 * self.shards.len() as u64 + FILES_KEPT;
        let bytes_max = files * self.network.borrow().faults().storage.log_bytes;
        let wasted = self.data.as_ref().and_then(|data| data.wasted_bytes(queues));
        wasted.is_some_and(|bytes| bytes <= bytes_max)
    }

    /// Whether they store what they do.
    pub fn store(&self) -> bool {
        self.data.is_some()
    }

    fn start(&mut self) {
        let count = self.partitions.shards();
        let stats: Arc<[ShardStats]> = (0..count).map(|_| ShardStats::default()).collect();
        let budget = Arc::new(Budget::new(MEMORY_BYTES));
        for (number, handoffs) in Handoffs::connect(count).into_iter().enumerate() {
            let mut listeners = vec![number];
            if number == 0 {
                listeners.push(count);
            }
            let mut config = config(number, (self.partitions, &budget), listeners.len());
            if self.data.is_some() {
                config.defaults.level = Level::Durable;
                let now_ns = self.network.borrow().now_ns();
                config.first_id_number = FIRST_NUMBER + now_ns / NS_PER_NUMBER;
            }
            let world = SimWorld::new(self.network.clone(), number, listeners);
            self.shards.push(Shard::new(config, world, handoffs, stats.clone()));
        }
        if let Some(data) = &mut self.data {
            let faults = self.network.borrow().faults().storage;
            self.shards.iter_mut().for_each(|shard| shard.limit_cache(faults.cache_bytes));
            let restored = data.restore(&mut self.shards, (self.partitions, faults));
            restored.expect("what was stored is intact");
        }
    }

    /// Prepares log files that shards have asked for, and writes checkpoints if it is time. Returns
    /// true if the power has failed in the middle of that.
    pub fn tend_files(&mut self) -> bool {
        self.data.as_mut().is_some_and(|data| data.tend(&self.network))
    }

    /// Lets a shard do one turn; says whether it did anything.
    pub fn turn(&mut self, shard: usize) -> bool {
        self.shards[shard].turn() == Turn::Worked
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
        self.shards.iter().all(|shard| shard.life() == Life::Stopped)
    }
}

fn config(
    shard: usize,
    (partitions, budget): (Partitions, &Arc<Budget>),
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
        reception: Reception {
            addresses: (0..partitions.shards()).map(|shard| format!("shard:{shard}")).collect(),
            heartbeat_ms: limits::HEARTBEAT_MS as u32,
            ..Reception::default()
        },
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
