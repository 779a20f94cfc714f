//! The configuration of a plane, and the part of it that each shard gets.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use ringway_protocol::QueueOptions;
use ringway_protocol::limits::SHARDS_MAX;

use crate::encryption::Certificates;
use crate::gateway::{Gateway, GatewayPorts};
use crate::limits;
use crate::machine::capabilities::Capabilities;
use crate::machine::linux::LinuxConfig;
use crate::machine::{affinity, clock, probe};
use crate::path::dispatch::{Proxy, Reception};
use crate::queue::ids::{FIRST_NUMBER, NS_PER_NUMBER};
use crate::queue::partitions::Partitions;
use crate::queue::{Quota, Quotas};
use crate::reports::Reports;
use crate::shard::ShardConfig;
use crate::shedding::Budget;
use crate::tracing::Span;
use crate::users::{Audit, User};

/// The configuration of a plane. [`Default`] has one shard for each allowed CPU, on 127.0.0.1 and
/// free ports.
#[derive(Clone, Debug)]
pub struct PlaneConfig {
    /// The plane's one address; port 0 takes a free one.
    pub listen: SocketAddr,
    /// The name under which clients reach this host of a cluster, if it is not its address.
    pub advertise: Option<String>,
    /// How many shards; at least 1, at most 256.
    pub shards: usize,
    /// The number of partitions, 1 to 256; `None` for one per shard. The name of a queue determines
    /// its partition, and each shard runs some of them.
    pub partitions: Option<usize>,
    /// The directory in which queues are stored; `None` to keep them in memory only. A new one gets
    /// 256 partitions, or as many as `partitions` says. An existing one keeps its number.
    pub data: Option<PathBuf>,
    /// The CPUs to pin them to, in turn; empty for all allowed ones, one per physical core first.
    pub cpus: Vec<usize>,
    /// The certificates for TLS. If there are any, all connections must use TLS.
    pub certificates: Option<Certificates>,
    /// The token with which clients may do everything; empty for none.
    pub token: Vec<u8>,
    /// The users, each with its own token or certificate. With `None` and no token, every client
    /// may do everything.
    pub users: Option<Vec<User>>,
    /// Where logins, refusals and changes of queues are reported.
    pub audit: Option<Audit>,
    /// Where the spans of traced messages are reported.
    pub spans: Option<Reports<Span>>,
    /// Whether opening a queue that does not exist makes it.
    pub auto_declare: bool,
    /// The seed for hashes of deduplication ids. It should be random if untrusted clients choose
    /// the ids.
    pub seed: u64,
    /// The first number for the ids of queues, leases, subscriptions and blobs. Clients may know
    /// ids of an earlier plane, so the default is the time: see [`first_id_number`].
    pub first_id_number: u64,
    /// Options of queues that are declared without any.
    pub defaults: QueueOptions,
    /// Nanoseconds that an idle shard spins before it parks. Never spins when CPUs are shared.
    pub spin_ns: u64,
    /// Most connections of the plane.
    pub connections_max: usize,
    /// Connections that each port takes a second, the others waiting; 0 for any number.
    pub connects_max: u32,
    /// Connections that one address may make a second on each port; 0 for any number.
    pub address_connects_max: u32,
    /// Messages that one connection may put a second; 0 for any number. One batch may be of more:
    /// the next one waits for it.
    pub connection_puts_max: u32,
    /// Bytes of the longest message: what is over 64 KiB of it travels in chunks.
    pub message_bytes_max: u64,
    /// Bytes of memory that the plane may use before it refuses more and more, at most 90 % of what
    /// this process can have; `None` for 70 % of that. The memory of the whole process counts, also
    /// that of a program which embeds the plane.
    pub memory_bytes: Option<u64>,
    /// Common limits for all queues whose names begin with a prefix; at most 32.
    pub quotas: Vec<Quota>,
    /// Milliseconds of silence after which a peer is probed; closed after twice as long.
    pub heartbeat_ms: u64,
    /// Milliseconds within which a greeting must arrive.
    pub greeting_ms: u64,
    /// Milliseconds within which a frame that was begun must end.
    pub frame_ms: u64,
    /// The capabilities that the process keeps after its start; `None` for all that it has.
    pub capabilities: Option<Capabilities>,
    /// Serves connections that begin with text; `None` ends them as malformed.
    pub gateway: Option<Arc<dyn Gateway>>,
    /// Where it does; port 0 takes a free one.
    pub gateway_ports: GatewayPorts,
    /// Passes connections of clients on to the plane, if it is part of a cluster.
    pub proxy: Option<Arc<dyn Proxy>>,
    /// Sizes of rings and buffers, and how to receive.
    pub linux: LinuxConfig,
}

impl Default for PlaneConfig {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            advertise: None,
            shards: affinity::allowed_cpus().map_or(1, |cpus| cpus.len().min(SHARDS_MAX)),
            partitions: None,
            data: None,
            cpus: Vec::new(),
            certificates: None,
            token: Vec::new(),
            users: None,
            audit: None,
            spans: None,
            auto_declare: false,
            seed: 0,
            first_id_number: first_id_number(),
            defaults: QueueOptions::default(),
            spin_ns: limits::SPIN_NS_DEFAULT,
            connections_max: limits::CONNECTIONS_MAX,
            connects_max: limits::CONNECTS_MAX,
            address_connects_max: 0,
            connection_puts_max: 0,
            message_bytes_max: limits::MESSAGE_BYTES_MAX,
            memory_bytes: None,
            quotas: Vec::new(),
            heartbeat_ms: limits::HEARTBEAT_MS,
            greeting_ms: limits::GREETING_MS,
            frame_ms: limits::FRAME_MS,
            capabilities: None,
            gateway: None,
            gateway_ports: GatewayPorts::All,
            proxy: None,
            linux: LinuxConfig::default(),
        }
    }
}

impl PlaneConfig {
    /// The memory budget of the plane. It is computed at the start, and again when all threads
    /// exist, because each of them reserves address space.
    pub fn memory_budget(&self) -> u64 {
        super::memory::budget_bytes(self.memory_bytes)
    }

    /// Which shard runs which partition.
    pub(super) fn partitions(&self) -> Partitions {
        Partitions::new(self.partitions.unwrap_or(self.shards), self.shards)
    }
}

/// The first number for the ids of a plane that starts now. It comes from the wall clock, so that
/// it is larger than all numbers of earlier planes.
pub fn first_id_number() -> u64 {
    (clock::wall_ns() / NS_PER_NUMBER).max(FIRST_NUMBER)
}

/// The number of connections that file descriptors allow. Some descriptors are reserved for
/// connections that are told why they are refused.
fn connections_max(config: &PlaneConfig) -> usize {
    config.connections_max.min(probe::connections_that_fit(config.shards)).max(1)
}

pub(super) fn shard_config(
    config: &PlaneConfig,
    shard: usize,
    listeners: usize,
    gateway_ports: GatewayPorts,
    reception: Reception,
    quotas: Quotas,
    budget: Arc<Budget>,
) -> ShardConfig {
    ShardConfig {
        shard,
        partitions: config.partitions(),
        listeners: (0..listeners as u32).collect(),
        shared_listener: (shard == 0).then_some(0),
        certificates: config.certificates.clone(),
        gateway_ports,
        connections_max: connections_max(config).div_ceil(config.shards),
        connects_max: config.connects_max,
        address_connects_max: config.address_connects_max,
        reception,
        message_bytes_max: config.message_bytes_max,
        budget,
        spans: config.spans.clone(),
        quotas: Some(quotas),
        defaults: config.defaults,
        auto_declare: config.auto_declare,
        seed: config.seed,
        first_id_number: config.first_id_number,
        greeting_ms: config.greeting_ms,
        frame_ms: config.frame_ms,
    }
}
