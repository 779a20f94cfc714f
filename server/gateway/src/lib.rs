//! HTTP and gRPC for the queues: on the shards themselves, not a server beside them.
//!
//! [`Gateway`] is what the program gives a plane. `connection` serves each connection with hyper,
//! which `transport` runs on the shard. `http` and `grpc` give requests their meaning, and `queues`
//! asks the shard for what they want, in frames of the native protocol. `response` is the body of
//! every response, `delivery` writes messages into it, and `following` goes on with that for as
//! long as a client stays. `sqs` serves the requests of Amazon SQS. `front` knows the proxies.
//!
//! Nothing here knows where a queue lives or when a lease ends, and only `resources` has a thread.

mod browsers;
mod budget;
pub mod cluster;
mod connection;
mod delivery;
pub mod findings;
mod following;
pub mod front;
mod grpc;
mod http;
mod leases;
mod misdirected;
mod queues;
pub mod resources;
mod response;
mod sqs;
mod transport;

pub use self::http::metrics::counters::SpanCounts;
pub use self::sqs::{AccessKey, AccessKeys};
pub use ringway_proto as proto;

use cluster::Cluster;
use front::{Departure, Front};
use resources::Monitor;
use ringway_shards::executor::Handle;
use ringway_shards::gateway::Acceptor;
use std::sync::Arc;

/// What the gateway is told once.
#[derive(Clone, Debug, Default)]
pub struct GatewayConfig {
    /// A token that requests must carry if the plane itself has neither a token nor users.
    pub token: Vec<u8>,
    /// Bytes of the longest message.
    pub message_bytes_max: u64,
    /// Milliseconds within which the headers of a request, and then its body, must arrive.
    pub request_ms: u64,
    /// Milliseconds of silence after which a peer is asked whether it is there, and within which it
    /// has to answer.
    pub heartbeat_ms: u64,
    /// Whether opening a queue that is not there declares it.
    pub auto_declare: bool,
    /// Names under which browsers are served, beside `localhost` and IP addresses.
    pub names: Vec<String>,
}

/// The gateway for HTTP and gRPC.
#[derive(Clone, Debug)]
pub struct Gateway {
    config: GatewayConfig,
    cluster: Option<Arc<dyn Cluster>>,
    monitor: Monitor,
    keys: AccessKeys,
    front: Front,
    departure: Departure,
    has_chosen_limits: bool,
}

impl Gateway {
    /// A gateway for a plane.
    pub fn new(config: GatewayConfig) -> Self {
        Self {
            config,
            cluster: None,
            monitor: Monitor::default(),
            keys: AccessKeys::default(),
            front: Front::default(),
            departure: Departure::default(),
            has_chosen_limits: false,
        }
    }

    /// Lets `/metrics` show the counters of an export of spans.
    pub fn with_spans(self, spans: Option<Arc<SpanCounts>>) -> Self {
        self.monitor.watched().spans = spans;
        self
    }

    /// Returns the source of the metrics of the disk and the certificate. They are left out until
    /// it has [begun](Monitor::begin).
    pub fn monitor(&self) -> Monitor {
        self.monitor.clone()
    }

    /// Lets clients of SQS log in with these keys.
    pub fn with_access_keys(self, keys: AccessKeys) -> Self {
        Self { keys, ..self }
    }

    /// Tells the gateway how clients reach it.
    pub fn with_front(self, front: Front) -> Self {
        Self { front, ..self }
    }

    /// Says whether the default limits of queues were chosen, so that they hold for SQS too.
    pub fn with_chosen_limits(self, has_chosen_limits: bool) -> Self {
        Self { has_chosen_limits, ..self }
    }

    /// Returns the switch with which the host stops being ready.
    pub fn departure(&self) -> Departure {
        self.departure.clone()
    }

    /// Lets the gateway serve requests about a cluster.
    pub fn with_cluster(self, cluster: Arc<dyn Cluster>) -> Self {
        self.monitor.watched().cluster = Some(Arc::downgrade(&cluster));
        Self { cluster: Some(cluster), ..self }
    }
}

impl ringway_shards::gateway::Gateway for Gateway {
    fn open(&self, executor: &Handle) -> Box<dyn Acceptor> {
        Box::new(connection::Server::new(self.clone(), executor))
    }

    fn findings(&self) -> Option<ringway_shards::gateway::Findings> {
        let monitor = self.monitor.clone();
        Some(Box::new(move || (monitor.findings(), monitor.spare_hosts())))
    }

    fn lifts_limits(&self) -> bool {
        !self.has_chosen_limits
    }

    fn answer_while_restoring(&self, path: &str, sentence: &str) -> Option<Vec<u8>> {
        http::health_while_restoring(path, sentence)
    }
}
