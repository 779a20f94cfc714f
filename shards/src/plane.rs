//! The plane: starts, connects, drains and stops all shards of a process.

mod config;
pub mod data;
mod drive;
mod ports;
mod standby;
mod start;
mod start_error;
mod waiting;

pub use config::{PlaneConfig, first_id_number};
pub use ports::Ports;
pub use standby::{Sections, Standby};
pub use start_error::StartError;

use crate::gateway::GatewayPorts;
use crate::lane::{Command, Lane, LaneError};
use crate::machine::doorbell::Doorbell;
use crate::machine::executor::{ExecutorError, ExecutorHandle};
use crate::path::partitions::Partitions;
use crate::stats::ShardStats;
use crate::storage::files::FileThreads;
use crate::users::{Registry, User};
use ringway_protocol::{QueueName, QueueOptions, Rejection};
use rtrb::Producer;
use std::net::SocketAddr;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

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
    shard_addresses: Vec<SocketAddr>,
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
    thread: Option<ExecutorHandle<Vec<(String, u64)>>>,
}

/// How often a drain checks whether the queues are empty.
const DRAIN_LOOK: Duration = Duration::from_millis(5);

impl Plane {
    /// The plane's one address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The addresses of the shards' own ports, by shard; empty if they have none.
    pub fn shard_addresses(&self) -> &[SocketAddr] {
        &self.shard_addresses
    }

    /// The ports where it has its gateway.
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
        shards > self.cpus.len() || quota.is_some_and(|cpus| cpus < shards as f64)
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

    /// The number of messages by queue: what would be lost if the process ended now. This walks all
    /// queues of each shard.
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

    fn join(&mut self) -> Result<DrainReport, ExecutorError> {
        self.shards.iter().for_each(|shard| {
            shard.command(Command::Stop);
        });
        let mut report = DrainReport::default();
        for thread in self.shards.iter_mut().filter_map(|shard| shard.thread.take()) {
            report.left_over.extend(thread.join()?);
        }
        report.left_over.sort();
        Ok(report)
    }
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
