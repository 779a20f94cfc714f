//! The plane: starts, connects, drains and stops all shards of a process.

mod config;
pub mod data;
mod drive;
mod group_stores;
mod memory;
mod pool;
mod standby;
mod waiting;

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::iter::{once, repeat_with};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use ringway_protocol::limits::SHARDS_MAX;
use ringway_protocol::{QueueName, QueueOptions, Rejection};
use rtrb::{Producer, RingBuffer};

use self::data::Data;
use self::drive::{Remains, ShardStart, ShardStartError, Source};
use crate::gateway::{Gateway, GatewayPorts};
use crate::lane::{Command, Lane, LaneError};
use crate::machine::affinity;
use crate::machine::doorbell::Doorbell;
use crate::machine::driver::{self, Driver};
use crate::machine::executor::{self, ExecutorError, ExecutorHandle, Glommio};
use crate::machine::linux::{self, LinuxSocket};
use crate::machine::listeners::Listener;
use crate::machine::probe::Fit;
use crate::machine::sizing::THREADS_REMEDY;
use crate::path::dispatch::Reception;
use crate::path::handoff::Handoffs;
use crate::queue::Quotas;
use crate::queue::partitions::Partitions;
use crate::shard::Restored;
use crate::shedding::Budget;
use crate::stats::ShardStats;
use crate::storage::StorageError;
use crate::storage::files::FileThreads;
use crate::storage::recovery::Progress;
use crate::users::{Registry, User};

pub use self::config::{PlaneConfig, first_id_number};
#[doc(hidden)]
pub use self::group_stores::GroupStores;
pub use self::memory::follow_memory_limit;
pub use self::pool::{Job, Pool, Stopper};
pub use self::standby::{Sections, Standby};
pub use self::waiting::Waiting;

/// How often a drain checks whether the queues are empty.
const DRAIN_LOOK: Duration = Duration::from_millis(5);
/// Commands waiting for a shard: more than the lanes that a program opens at once.
const COMMAND_SLOTS: usize = 64;
/// Time between two reports of progress while queues are restored.
const PROGRESS_PAUSE: Duration = Duration::from_secs(2);

/// The result of a drain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DrainReport {
    /// The number of messages left, by queue. They are lost, since they were only in memory.
    pub left_over: Vec<(String, u64)>,
}

impl DrainReport {
    /// Whether every message was taken and settled.
    pub fn is_clean(&self) -> bool {
        self.left_over.is_empty()
    }
}

/// Running shards. Dropping it stops them.
#[derive(Debug)]
pub struct Plane {
    shards: Vec<ShardHandle>,
    stats: Arc<[ShardStats]>,
    address: SocketAddr,
    gateway_ports: GatewayPorts,
    partitions: Partitions,
    /// The CPUs to which the shards are pinned, in turn.
    cpus: Vec<usize>,
    /// The users. Only threads outside the data plane use this lock.
    users: Arc<Mutex<Registry>>,
    /// The threads of the data directory. They end after the shards.
    data: Option<FileThreads>,
}

#[derive(Debug)]
struct ShardHandle {
    /// Only threads outside the data plane use this lock. The shard has the other end of the ring
    /// to itself.
    commands: Mutex<Producer<Command>>,
    doorbell: Arc<Doorbell>,
    thread: Option<ExecutorHandle<Remains>>,
}

impl Plane {
    /// Returns true if files of the data directory were deleted that a start would need.
    pub fn lacks_files(&self) -> bool {
        self.data.as_ref().is_some_and(FileThreads::lacks_files)
    }

    /// Returns true if damaged payloads or missing files were found since the start.
    pub fn has_found_damage(&self) -> bool {
        self.data.as_ref().is_some_and(FileThreads::is_damaged)
    }

    /// Returns the address that all shards of the plane share.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the ports on which the gateway serves.
    pub fn gateway_ports(&self) -> GatewayPorts {
        self.gateway_ports
    }

    /// The CPUs of the shards, in the order of the shards.
    pub fn cpus(&self) -> &[usize] {
        &self.cpus[..self.cpus.len().min(self.stats.len())]
    }

    /// Whether shards share CPUs. They do not spin then.
    pub fn shares_cpus(&self) -> bool {
        let quota = crate::machine::cgroup::cpu_quota();
        let shards = self.stats.len();
        // The cpuset may have shrunk since the CPUs were chosen.
        let usable = affinity::usable_cpus(&self.cpus).map_or(usize::MAX, |cpus| cpus.len());
        shards > self.cpus.len().min(usable) || quota.is_some_and(|cpus| cpus < shards as f64)
    }

    /// The figures of each shard.
    pub fn stats(&self) -> &[ShardStats] {
        &self.stats
    }

    /// Replaces the users. Connections of users that are gone, or have another token or other
    /// permissions, end.
    ///
    /// # Errors
    /// There are too many users with a limit for stored bytes, or this process has known too many
    /// tokens. The users stay as they are.
    pub fn replace_users(&self, users: &[User]) -> Result<(), Rejection> {
        let mut registry = self.users.lock().unwrap_or_else(PoisonError::into_inner);
        let table = registry.replace(users)?;
        self.shards.iter().for_each(|shard| {
            shard.command(Command::Users(Arc::clone(&table)));
        });
        Ok(())
    }

    /// A lane to a queue, which is declared if necessary. The lane belongs to the calling thread.
    ///
    /// # Errors
    /// The refusal of the declaration, or [`LaneError::Stopped`].
    pub fn lane(&self, name: &str, options: Option<QueueOptions>) -> Result<Lane, LaneError> {
        QueueName::new(name).map_err(LaneError::Refused)?;
        let shard = &self.shards[self.partitions.shard(self.partitions.named(name))];
        let (mut lane, end) =
            Lane::new(shard.doorbell.clone()).map_err(|_| LaneError::Descriptors)?;
        if !shard.command(Command::Lane(end)) {
            return Err(LaneError::Stopped);
        }
        lane.declare(name, options)?;
        Ok(lane)
    }

    /// Refuses puts, and serves takes and acknowledgements until the queues are empty or the time
    /// is over. Then stops. `stop_early` is called regularly, and ends the drain when it returns
    /// true.
    ///
    /// # Errors
    /// When a shard's thread was lost.
    pub fn drain(
        self,
        time: Duration,
        stop_early: impl Fn() -> bool,
    ) -> Result<DrainReport, ExecutorError> {
        self.drain_watched(time, |_| stop_early())
    }

    /// Like [`Plane::drain`], but passes the plane to `stop_early`, which can ask for the messages
    /// that are left. The first call happens after every shard was told to refuse puts.
    ///
    /// # Errors
    /// When a shard's thread was lost.
    pub fn drain_watched(
        mut self,
        time: Duration,
        mut stop_early: impl FnMut(&Self) -> bool,
    ) -> Result<DrainReport, ExecutorError> {
        let deadline = Instant::now() + time;
        self.shards.iter().for_each(|shard| {
            shard.command(Command::Drain);
        });
        // A shard that still accepts puts may not stay empty.
        let empty = |stats: &ShardStats| stats.draining.get() > 0 && stats.messages.get() == 0;
        let mut empty_looks = 0;
        while Instant::now() < deadline && !stop_early(&self) && empty_looks < 2 {
            std::thread::sleep(DRAIN_LOOK);
            empty_looks = if self.stats.iter().all(empty) { empty_looks + 1 } else { 0 };
        }
        self.join()
    }

    /// Returns true if every shard answers within this time.
    pub fn answers(&self, time: Duration) -> bool {
        let (to, from) = sync_channel(self.shards.len());
        let has_asked = self.shards.iter().all(|shard| shard.command(Command::Answer(to.clone())));
        let until = Instant::now() + time;
        let answers = || from.recv_timeout(until.saturating_duration_since(Instant::now()));
        has_asked && self.shards.iter().all(|_| answers().is_ok())
    }

    /// Returns the number of messages in each queue, which would be lost if the process ended now.
    /// This walks all queues of each shard.
    pub fn left_over(&self) -> Vec<(String, u64)> {
        let (to, from) = sync_channel(self.shards.len());
        self.shards.iter().for_each(|shard| {
            shard.command(Command::LeftOver(to.clone()));
        });
        drop(to);
        let mut left_over: Vec<_> = from.iter().flatten().collect();
        left_over.sort();
        left_over
    }

    /// Stops at once. Connections get a reason and are closed, and all messages are lost.
    ///
    /// # Errors
    /// When a shard's thread was lost.
    pub fn stop(mut self) -> Result<DrainReport, ExecutorError> {
        self.join()
    }

    /// Stops the plane of a cluster's host, and returns the stores of each Raft group.
    ///
    /// # Errors
    /// When a shard's thread was lost.
    #[doc(hidden)]
    pub fn retire(mut self) -> Result<BTreeMap<u8, GroupStores>, ExecutorError> {
        let (mut shards, mut groups) = (self.join_shards()?, BTreeMap::new());
        while let Some(group) = shards.iter().find_map(|it| it.stores.keys().next().copied()) {
            let parcels = shards.iter_mut().map(|it| it.stores.remove(&group).unwrap_or_default());
            groups.insert(group, GroupStores::of(parcels.collect()));
        }
        Ok(groups)
    }

    fn join(&mut self) -> Result<DrainReport, ExecutorError> {
        let shards = self.join_shards()?.into_iter();
        let mut left_over = Vec::from_iter(shards.flat_map(|shard| shard.left_over));
        left_over.sort();
        Ok(DrainReport { left_over })
    }

    fn join_shards(&mut self) -> Result<Vec<Remains>, ExecutorError> {
        self.shards.iter().for_each(|shard| {
            shard.command(Command::Stop);
        });
        let threads = self.shards.iter_mut().filter_map(|shard| shard.thread.take());
        threads.map(ExecutorHandle::join).collect()
    }
}

/// Returns the users of a new plane, and all its quotas.
fn users_of(config: &PlaneConfig) -> Result<(Registry, Quotas), Rejection> {
    let quotas = Quotas::new(&config.quotas, config.partitions().count())?;
    let users = Registry::new(config.users.as_deref(), quotas.clone())?;
    let quotas = users.table().quotas.clone().unwrap_or(quotas);
    Ok((users, quotas))
}

impl Drop for Plane {
    fn drop(&mut self) {
        // A panic of a shard ends the process, so there is no error to report here.
        let _ = self.join();
    }
}

impl ShardHandle {
    /// Sends a command to the shard, and waits if the ring is full. Returns false if the shard has
    /// stopped.
    fn command(&self, mut command: Command) -> bool {
        let mut commands = self.commands.lock().unwrap_or_else(PoisonError::into_inner);
        while !commands.is_abandoned() {
            match commands.push(command) {
                Ok(()) => {
                    self.doorbell.ring_if_parked();
                    return true;
                }
                Err(rtrb::PushError::Full(refused)) => command = refused,
            }
            std::thread::yield_now();
        }
        false
    }
}

/// Starts the shards of a plane, and waits until they have their queues.
impl Plane {
    /// Binds the addresses and starts the shards, each pinned to its CPU. Returns when all of them
    /// serve.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start(mut config: PlaneConfig) -> Result<Self, StartError> {
        let ports = Ports::bind(&config)?;
        let capabilities = config.capabilities;
        capabilities.iter().for_each(|it| it.with_locked_memory().keep());
        let (path, progress) = (config.data.clone(), Arc::default());
        let gateway = config.gateway.as_ref();
        let mut waiting =
            path.as_ref().map(|_| ports.wait(&config, gateway, &progress)).transpose()?;
        let data = path.map(|path| Data::open(&path, &mut config)).transpose()?;
        let data = data.map(|data| data.reporting_to(progress));
        let mut starting = Starting::new(&config, &ports)?;
        // Declared after the plane, so that shards which still wait end before it joins them.
        let mut data = data;
        let source = || data.as_mut().map_or(Source::Nothing, |data| Source::Data(data.of_shard()));
        starting.start_shards(&config, ports, source)?;
        let restored = starting.await_shards(data.as_ref().map(Data::progress))?;
        capabilities.iter().for_each(|it| it.keep());
        if let Some(data) = data {
            // The iterator is lazy, so health checks are answered while log files are created.
            let waiting = waiting.iter_mut().flat_map(Waiting::end).flatten();
            let waiting = waiting.map(|stream| LinuxSocket::from(OwnedFd::from(stream)));
            data.wake_with(starting.plane.shards.iter().map(|it| it.doorbell.clone()).collect());
            starting.plane.data = Some(data.begin(restored, waiting)?);
        }
        // All threads exist now, so the address space that they reserve is known.
        starting.budget.set_bytes(config.memory_budget());
        memory::warn_of_less_memory(&config, starting.budget.bytes());
        Ok(starting.plane)
    }
}

/// A plane whose shards do not serve yet.
struct Starting {
    // Declared first, so that no shard waits to report while the plane joins it.
    outcomes: Vec<Receiver<Result<Restored, ShardStartError>>>,
    pub plane: Plane,
    reception: Reception,
    quotas: Quotas,
    budget: Arc<Budget>,
}

impl Starting {
    /// Creates a plane without shards.
    pub fn new(config: &PlaneConfig, ports: &Ports) -> Result<Self, StartError> {
        let cpus = match &config.cpus[..] {
            [] => affinity::order_for_shards(&affinity::allowed_cpus()?),
            cpus => cpus.to_vec(),
        };
        let gateway_ports = match ports.listeners.get(1) {
            Some(gateway) => GatewayPorts::Own(gateway.address()),
            None => config.gateway_ports,
        };
        let (users, quotas) = users_of(config).map_err(|why| StartError::Config(why.sentence))?;
        let reception = Reception {
            token: config.token.clone(),
            users: users.table(),
            audit: config.audit.clone(),
            start: RandomState::new().hash_one(config.first_id_number).max(1),
            heartbeat_ms: config.heartbeat_ms as u32,
            connection_puts_max: config.connection_puts_max,
            proxy: config.proxy.clone(),
        };
        let plane = Plane {
            shards: Vec::new(),
            stats: (0..config.shards).map(|_| ShardStats::default()).collect(),
            address: ports.listeners[0].address(),
            gateway_ports,
            partitions: config.partitions(),
            cpus,
            users: Arc::new(users.into()),
            data: None,
        };
        let budget = memory::new_budget(config);
        Ok(Self { outcomes: Vec::new(), plane, reception, quotas, budget })
    }

    /// Starts a thread for each shard, which gets its queues from the next `source`.
    pub fn start_shards(
        &mut self,
        config: &PlaneConfig,
        ports: Ports,
        mut source: impl FnMut() -> Source,
    ) -> Result<(), StartError> {
        let doorbells: Vec<_> =
            (0..config.shards).map(|_| Doorbell::new().map(Arc::new)).collect::<Result<_, _>>()?;
        let listeners = once(ports.listeners).chain(repeat_with(Vec::new));
        let fit = Fit::here(config.shards, &config.linux);
        let mut tries_glommio = driver::choice().driver == Driver::IoUring && fit.has_glommio;
        let spin_ns = if self.plane.shares_cpus() { 0 } else { config.spin_ns };
        for (shard, (handoffs, listeners)) in
            Handoffs::connect(config.shards).into_iter().zip(listeners).enumerate()
        {
            let start = ShardStart {
                config: config::shard_config(
                    config,
                    shard,
                    listeners.len(),
                    self.plane.gateway_ports,
                    self.reception.clone(),
                    self.quotas.clone(),
                    self.budget.clone(),
                ),
                linux: fit.world.clone(),
                handoffs,
                listeners,
                doorbells: doorbells.clone(),
                stats: self.plane.stats.clone(),
                spin_ns,
                gateway: config.gateway.clone(),
                capabilities: config.capabilities,
                source: source(),
            };
            tries_glommio = self.start_shard(shard, start, tries_glommio)?;
        }
        Ok(())
    }

    /// Returns true if the shard runs on glommio.
    fn start_shard(
        &mut self,
        shard: usize,
        start: ShardStart<LinuxSocket>,
        tries_glommio: bool,
    ) -> Result<bool, StartError> {
        let plane = &mut self.plane;
        let cpu = plane.cpus[shard % plane.cpus.len()];
        plane.stats[shard].cpu.set(cpu as u64);
        let (commands, from_process) = RingBuffer::new(COMMAND_SLOTS);
        let doorbell = start.doorbells[shard].clone();
        let (ready, outcome) = sync_channel(1);
        let name = format!("shard-{shard}");
        let glommio = if tries_glommio { Glommio::Preferred } else { Glommio::Unused };
        let drive = move || drive::drive(start, from_process, ready);
        let thread = executor::spawn_with(&name, Some(cpu), glommio, drive)?;
        let has_glommio = thread.has_glommio;
        let commands = Mutex::new(commands);
        plane.shards.push(ShardHandle { commands, doorbell, thread: Some(thread) });
        self.outcomes.push(outcome);
        Ok(has_glommio)
    }

    /// Waits for the next report of each shard. If that takes long, writes the progress to the log.
    pub fn await_shards(
        &self,
        progress: Option<&Arc<Progress>>,
    ) -> Result<Vec<Restored>, StartError> {
        let await_one = |(shard, outcome): (usize, &Receiver<_>)| loop {
            match outcome.recv_timeout(PROGRESS_PAUSE) {
                Ok(Ok(restored)) => break Ok(restored),
                Ok(Err(ShardStartError::World(source))) => {
                    break Err(StartError::World { shard, source });
                }
                Ok(Err(ShardStartError::Data(error))) => break Err(error.into()),
                Err(RecvTimeoutError::Timeout) => {
                    progress.iter().for_each(|progress| log::warn!("{}", progress.sentence()));
                }
                Err(_) => break Err(ExecutorError::Lost { name: format!("shard-{shard}") }.into()),
            }
        };
        self.outcomes.iter().enumerate().map(await_one).collect()
    }
}

/// The listeners of a plane.
#[derive(Debug)]
pub struct Ports {
    /// The plane's own, then that of the gateway if it has one. Shard 0 distributes their
    /// connections over all shards.
    pub listeners: Vec<Listener>,
}

impl Ports {
    /// Checks a configuration, and binds its addresses.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn bind(config: &PlaneConfig) -> Result<Self, StartError> {
        if config.shards == 0 || config.shards > SHARDS_MAX {
            return Err(StartError::Config("the number of shards must be 1 to 256"));
        }
        config.defaults.check().map_err(|why| StartError::Config(why.sentence))?;
        let heartbeat = Duration::from_millis(config.heartbeat_ms);
        let bind = |address: SocketAddr| {
            Listener::bind(address, heartbeat)
                .map_err(|source| StartError::Bind { address, source })
        };
        let mut listeners = vec![bind(config.listen)?];
        if let GatewayPorts::Own(address) = config.gateway_ports {
            listeners.push(bind(address)?);
        }
        Ok(Self { listeners })
    }

    /// Lets connections wait while the data directory is read, and `gateway` answer health checks.
    ///
    /// # Errors
    /// If the system has no descriptor or thread left.
    pub fn wait(
        &self,
        config: &PlaneConfig,
        gateway: Option<&Arc<dyn Gateway>>,
        progress: &Arc<Progress>,
    ) -> io::Result<Waiting> {
        let gateway = gateway.filter(|_| config.gateway_ports != GatewayPorts::None);
        let health = (gateway, config.certificates.as_ref());
        Waiting::begin(self.listeners.iter(), health, progress)
    }

    /// Returns other handles of the same sockets.
    ///
    /// # Errors
    /// If the process has no descriptor left.
    pub fn duplicate(&self) -> io::Result<Self> {
        Ok(Self { listeners: Result::from_iter(self.listeners.iter().map(Listener::duplicate))? })
    }
}

/// Why a plane did not start. No thread and no socket is left then.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A number is out of its range.
    #[error("{0}")]
    Config(&'static str),
    /// An address cannot be listened on.
    #[error(
        "cannot listen on {address}: {source}; is another server using it? change the flag that \
         sets it: --listen, --http-listen or --cluster-listen"
    )]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The process has no file descriptor or thread left, or cannot read its set of CPUs.
    #[error("cannot set up the shards: {0}; {remedy}", remedy = remedy(.0))]
    Resources(#[from] io::Error),
    /// The data directory cannot be used.
    #[error(transparent)]
    Data(#[from] StorageError),
    /// A shard's thread did not start.
    #[error(transparent)]
    Executor(#[from] ExecutorError),
    /// A shard's driver could not be set up.
    #[error("shard {shard} cannot start: {source}; `ringway doctor` says more")]
    World {
        /// The shard.
        shard: usize,
        /// The operation that failed.
        source: linux::StartError,
    },
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::WouldBlock => THREADS_REMEDY,
        _ => "check the limit on open files (ulimit -n)",
    }
}
