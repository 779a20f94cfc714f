//! One shard and its loop: everything that one core owns.
//!
//! [`Shard::turn`] is synchronous. It reads the clock once and runs every stage on all pending
//! work, in the order of a message's path. Its caller decides when to spin and when to sleep:
//! `plane` on Linux, a scheduler in the simulator.

pub(crate) mod accept;
mod checking;
mod clock_watch;
mod closing;
mod driving;
mod growth;
mod handoffs;
mod history;
mod liveness;
mod loading;
mod memory;
mod operators;
mod parts;
mod retiring;
mod sessions;
mod storing;
mod transport;
mod unread;
mod withdrawing;

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use ringway_protocol::QueueOptions;

use self::accept::Listeners;
use self::driving::Turns;
use self::growth::Growth;
use crate::encryption::Certificates;
use crate::executor::Executor;
use crate::gateway::{GatewayPorts, Sessions};
use crate::lane::Lanes;
use crate::limits::{COMPLETIONS_PER_TURN_MAX, TIMERS_PER_CALL_MAX, TURN_NS};
use crate::path::connection::{ConnectionTimer, Connections, Stall};
use crate::path::dispatch::Reception;
use crate::path::handoff::Handoffs;
use crate::path::operations::Operations;
use crate::path::perform::Performer;
use crate::queue::partitions::Partitions;
use crate::queue::stores::Stores;
use crate::queue::{Quotas, Store, StoreConfig};
use crate::replication::Proposer;
use crate::reports::Reports;
use crate::shedding::{Budget, Shed};
use crate::stats::ShardStats;
use crate::storage::loader::Loader;
use crate::storage::log::Log;
use crate::tracing::{Span, Traces};
use crate::users::Gate;
use crate::world::{Completion, Now, Outgoing, Wheel, World};

pub use self::closing::Life;
pub(crate) use self::storing::Tidying;
pub use self::storing::{Begin, Destination, Known, Restored};

/// The configuration of a shard.
#[derive(Clone, Debug)]
pub struct ShardConfig {
    /// The number of the shard, from 0.
    pub shard: usize,
    /// Which shard runs which queues.
    pub partitions: Partitions,
    /// The listeners of the world on which this shard accepts connections.
    pub listeners: Vec<u32>,
    /// The first listener whose connections this shard distributes over all shards, if it has that
    /// task. Listeners with higher numbers are shared as well.
    pub shared_listener: Option<u32>,
    /// The certificates with which TLS connections begin. If there are any, all connections must
    /// use TLS.
    pub certificates: Option<Certificates>,
    /// The ports on which connections may speak another protocol.
    pub gateway_ports: GatewayPorts,
    /// This shard's share of the connections of its host. It may use the shares of other shards.
    pub connections_max: usize,
    /// Connections that each listener accepts per second; 0 for no limit. Further connections wait.
    pub connects_max: u32,
    /// Connections that one address may open per second; 0 for no limit.
    pub address_connects_max: u32,
    /// The data for checking and answering greetings.
    pub reception: Reception,
    /// Bytes of the longest message.
    pub message_bytes_max: u64,
    /// The memory budget of the plane, which its shards share.
    pub budget: Arc<Budget>,
    /// Where the spans of traced messages are reported.
    pub spans: Option<Reports<Span>>,
    /// Limits for sets of queues, across all shards of the plane.
    pub quotas: Option<Quotas>,
    /// Options of queues that are declared without any.
    pub defaults: QueueOptions,
    /// The seed for the hashes of deduplication ids.
    pub seed: u64,
    /// The first number for ids: see [`Store::begin_ids_at`].
    pub first_id_number: u64,
    /// Whether opening a queue that does not exist creates it.
    pub auto_declare: bool,
    /// Milliseconds within which a greeting must arrive.
    pub greeting_ms: u64,
    /// Milliseconds within which a frame that was begun must end.
    pub frame_ms: u64,
}

/// Whether a turn found anything to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Turn {
    /// The turn did some work, and more may follow at once.
    Worked,
    /// The turn found no work.
    Idle,
}

/// The state of one core: its connections, queues and timers. One task calls [`Shard::turn`] in a
/// loop.
pub struct Shard<W: World> {
    pub(crate) world: W,
    pub(crate) config: ShardConfig,
    pub(crate) life: Life,
    pub(crate) completions: Vec<Completion>,
    pub(crate) listeners: Listeners,
    pub(crate) connections: Connections<W::Socket>,
    pub(crate) timers: Wheel<ConnectionTimer>,
    pub(crate) performer: Performer,
    pub(crate) handoffs: Handoffs<W::Socket>,
    pub(crate) operations: Operations,
    pub(crate) lanes: Lanes,
    pub(crate) executor: Executor,
    pub(crate) sessions: Sessions,
    /// Stores the changes of the queues, if the plane stores data.
    pub(crate) log: Option<Log>,
    /// Loads payloads from the data directory, and the most bytes of them that stay in memory.
    pub(crate) loader: Option<Box<Loader>>,
    cache_bytes_max: u64,
    /// Proposes the changes for replication instead, if the plane leads a cluster.
    pub(crate) proposer: Option<Box<Proposer>>,
    /// Set in the one shard of a host that records the steps of its wall clock.
    clock_watch: Option<clock_watch::ClockWatch>,
    /// The slots of connections that have bytes to send, in the order in which they are served.
    pub(crate) replying: VecDeque<u32>,
    /// Whether some connections in `replying` were not served in the last turn.
    pub(crate) replies_left: bool,
    /// Slots whose receive has ended and is to be armed again at the end of the turn.
    pub(crate) rearming: Vec<u32>,
    /// Sockets without operations in progress. They are closed in order, a limited number per turn.
    pub(crate) closing: VecDeque<W::Socket>,
    /// Slots whose next frame waits for a ring to another shard.
    pub(crate) stalled: VecDeque<u32>,
    /// Spare memory for the inboxes and outboxes of connections, which have none while they are
    /// empty.
    pub(crate) spare_inboxes: Vec<Vec<u8>>,
    /// When the inboxes may be counted again, while the memory budget is exceeded.
    count_inboxes_ns: u64,
    history: history::Fitting,
    /// When the stores are next told the room for retries.
    admit_takes_ns: u64,
    /// When the memory for the next checkpoint is estimated again, and the last estimate.
    reserve: (u64, u64),
    /// Reused buffers for the decrypted and the encrypted bytes of one TLS connection at a time.
    pub(crate) decrypted: Vec<u8>,
    pub(crate) encrypted: Vec<u8>,
    pub(crate) spare_outboxes: Vec<Outgoing>,
    /// The time at which a stopping shard no longer waits for cross-shard operations.
    pub(crate) stops_by_ns: Option<u64>,
    pub(crate) turns: Turns,
    growth: Growth,
    counted: memory::Counted,
    unread: unread::Unread,
    work: usize,
}

impl ShardConfig {
    fn of_stores(&self) -> StoreConfig {
        store_config(self.defaults, self.seed)
    }
}

/// Returns the configuration of the stores of a shard.
pub(crate) fn store_config(defaults: QueueOptions, seed: u64) -> StoreConfig {
    StoreConfig {
        partition: 0,
        defaults,
        queues_max: crate::limits::QUEUES_MAX,
        leases_max: crate::limits::LEASES_MAX,
        waits_max: crate::limits::WAITS_MAX,
        seed,
    }
}

impl<W: World> Shard<W> {
    /// Creates a shard without connections or queues. `handoffs` are its ends of the rings between
    /// the shards.
    pub fn new(
        config: ShardConfig,
        world: W,
        handoffs: Handoffs<W::Socket>,
        stats: Arc<[ShardStats]>,
    ) -> Self {
        let mut stores = Stores::new(config.partitions, config.shard, config.of_stores());
        stores.iter_mut().for_each(|store| store.set_message_bytes_max(config.message_bytes_max));
        config.quotas.iter().for_each(|quotas| stores.set_quotas(quotas));
        stores.set_headroom(config.budget.headroom());
        let executor = Executor::new();
        let Reception { token, users, audit, .. } = &config.reception;
        let gate = Rc::new(Gate::new(token, users.clone(), audit.clone()));
        let shared = (gate.clone(), stats.clone());
        let sessions = Sessions::new(
            config.shard,
            config.connections_max,
            config.partitions,
            config.budget.headroom().clone(),
            shared,
            executor.handle(),
        );
        let mut performer = Performer::new(config.shard, stores, stats, config.auto_declare);
        (performer.gate, performer.connections_max) = (gate, config.connections_max);
        performer.traces = Traces::of(&config).map(Box::new);
        let mut shard = Self {
            world,
            life: Life::Serving,
            completions: Vec::with_capacity(COMPLETIONS_PER_TURN_MAX),
            listeners: Listeners::new(
                &config.listeners,
                config.connects_max,
                config.address_connects_max,
            ),
            connections: Connections::default(),
            timers: Wheel::new(),
            performer,
            handoffs,
            operations: Operations::default(),
            lanes: Lanes::default(),
            executor,
            sessions,
            log: None,
            loader: None,
            cache_bytes_max: u64::MAX,
            proposer: None,
            clock_watch: None,
            replying: VecDeque::new(),
            replies_left: false,
            rearming: Vec::new(),
            closing: VecDeque::new(),
            stalled: VecDeque::new(),
            spare_inboxes: Vec::new(),
            count_inboxes_ns: 0,
            history: history::Fitting::default(),
            admit_takes_ns: 0,
            reserve: (0, 0),
            decrypted: Vec::new(),
            encrypted: Vec::new(),
            spare_outboxes: Vec::new(),
            stops_by_ns: None,
            turns: Turns::new(),
            growth: Growth::default(),
            counted: memory::Counted::default(),
            unread: unread::Unread::default(),
            work: 0,
            config,
        };
        let (number, now) = (shard.config.first_id_number, read_clocks(&mut shard.world));
        shard.performer.stores.iter_mut().for_each(|store| store.begin_ids_at(number, now));
        (shard.performer.now, shard.performer.started_ms) = (now, now.ms());
        shard.performer.budget_bytes = shard.config.budget.bytes();
        shard.performer.budget = Some(shard.config.budget.clone());
        shard
    }

    /// Runs all stages once, in the order of a message's path.
    pub fn turn(&mut self) -> Turn {
        self.work = 0;
        self.serve_lanes(); //    serve threads of this process first, since they are waiting
        self.performer.now = read_clocks(&mut self.world);
        self.performer.stores.tell_time(self.performer.now);
        self.performer.gate.begin_turn(self.performer.now.ns, || self.performer.renames());
        self.keep_accounts(); //  count the memory and the state of the queues that have changed
        self.watch_memory(); //   decide which requests to refuse for lack of memory
        self.note_history(); //   read the counters of the queues, if a minute has ended
        self.serve_operators(); // judge the load, and list or close connections
        self.reap(); //           collect completions
        self.note_stored(); //    send the replies whose changes have reached the disk
        self.note_states(); //    for tests: the states in which fast paths run
        self.load(); //           use payloads from the disk, and repeat requests that need them
        self.accept(); //         accept connections, for this shard or another one
        self.receive(); //        decode frames, and perform them or hand them off
        self.take_arrivals(); //  handle requests and replies from other shards
        self.part_with_all(); //  if the shard stops, end connections after serving their input
        self.expire(); //         end leases, waits and deadlines that have run out
        self.answer(); //         answer waiting requests that can be served now
        self.run_workflows(); //  turn steps that can begin into messages
        self.run_operations(); // continue cross-shard operations, and deliver their replies
        self.resume(); //         retry stalled connections that can continue
        self.tend_cache(); //     drop payloads from memory that the disk has
        self.watch_clock(); //    record a step of the wall clock, for the next start
        self.commit(); //         start to store the changes, for which replies wait
        self.push_to_lanes(); //  send messages to threads of this process
        self.run_futures(); //    serve HTTP and gRPC requests
        self.reply(); //          start at most one send per connection
        self.hand_over(); //      send batches to other shards, and ring their doorbells
        self.rearm(); //          restart receives that have ended
        self.close_sockets(); //  close the sockets of connections that have ended
        self.world.submit(); //   pass all operations to the kernel in one call
        self.feed_lanes(); //     keep up with threads whose jobs are very short
        self.prepare_pages(); //  allocate a few pages for queues that grow
        self.log.iter_mut().for_each(Log::note_payloads);
        self.performer.stores.active_mut().for_each(Store::publish_usage);
        self.performer.stats().turns.add(1);
        self.performer.stats().messages.set(self.messages());
        if self.has_ended() {
            self.life = Life::Stopped;
        }
        if self.work == 0 {
            if self.performer.shed > Shed::Nothing {
                self.release_buffers();
            }
            return Turn::Idle;
        }
        let took_ns = self.world.now_ns() - self.performer.now.ns;
        let stats = &self.performer.stats[self.config.shard];
        let Self { turns, world, .. } = self;
        turns.note((self.performer.now.ns, took_ns), stats, || world.cpu_ns());
        Turn::Worked
    }

    /// Records that a stage did some work in this turn.
    #[inline]
    fn worked(&mut self, count: usize) {
        self.work += count;
    }

    #[inline]
    fn note_history(&mut self) {
        let Performer { history, stores, now, .. } = &mut self.performer;
        self.work += usize::from(history.advance(stores, *now));
    }

    fn reap(&mut self) {
        self.completions.clear();
        if self.world.pending() {
            self.world.reap(&mut self.completions);
            self.worked(self.completions.len());
        }
    }

    /// Handles everything that is due. The stores are called at least once, so that a busy shard
    /// also delivers delayed messages.
    fn expire(&mut self) {
        let now = self.performer.now;
        loop {
            let is_due = self.performer.stores.expire(now);
            self.worked(usize::from(is_due));
            if !is_due || !self.has_time() {
                break;
            }
        }
        self.forget_deleted();
        self.ask_for_dead_letters();
        self.name_late_consumers();
        let mut budget = TIMERS_PER_CALL_MAX;
        while let Some(timer) = self.timers.expire(now.ns, &mut budget) {
            self.worked(1);
            self.timer_fired(timer);
        }
    }

    /// Returns true if this turn has time for work that could also wait for the next one.
    pub(crate) fn has_time(&mut self) -> bool {
        self.world.now_ns().saturating_sub(self.performer.now.ns) < TURN_NS
    }

    fn hand_over(&mut self) {
        let Self { handoffs, performer, world, .. } = self;
        handoffs.flush(performer.stores.journal(), performer.stats(), |shard| {
            world.ring_doorbell(shard)
        });
    }

    /// Retries connections that stalled because a ring to another shard was full, because publishes
    /// had reached their limit for one turn, because the name of a queue was not known, because
    /// their queue needed new pages, or because replies had no room. Also passes on those whose
    /// greetings ask for another shard.
    fn resume(&mut self) {
        self.operations.end_turn();
        for _ in 0..self.stalled.len() {
            let Some(slot) = self.stalled.pop_front() else { break };
            let stall = self.connections.at(slot).and_then(|connection| connection.stall);
            match stall {
                Some(Stall::Handoff(shard)) if !self.handoffs.has_room(shard) => {
                    self.stalled.push_back(slot);
                }
                Some(Stall::Scattered) if !self.operations.may_scatter() => {
                    self.stalled.push_back(slot);
                }
                Some(Stall::Name(queue)) if self.performer.gate.awaits_name(queue) => {
                    self.stalled.push_back(slot);
                }
                Some(Stall::Replies { .. }) if self.performer.lacks_reply_room => {
                    self.stalled.push_back(slot);
                }
                Some(Stall::Moving(shard)) => self.move_to(slot, shard),
                Some(Stall::Pages) if self.waits_for_pages() => self.stalled.push_back(slot),
                Some(
                    Stall::Handoff(_)
                    | Stall::Scattered
                    | Stall::Name(_)
                    | Stall::Pages
                    | Stall::Replies { .. },
                ) => {
                    self.worked(1);
                    self.serve_kept(slot);
                }
                _ => {}
            }
        }
    }
}

impl Traces {
    /// Creates the traces of a shard, if the program collects spans.
    pub fn of(config: &ShardConfig) -> Option<Self> {
        let seed = config.first_id_number ^ (config.shard as u64) << 56;
        config.spans.as_ref().map(|spans| Self::new(spans.clone(), seed))
    }
}

fn read_clocks(world: &mut impl World) -> Now {
    Now { ns: world.now_ns(), wall_ms: world.wall_ms() }
}
