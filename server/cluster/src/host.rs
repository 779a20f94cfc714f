//! A host of a cluster: the threads and sockets around its node and its plane.
//!
//! | thread | file | purpose |
//! |---|---|---|
//! | `cluster` | `drive`, `network` | runs the coordinator, and the connections of group 0 |
//! | `group-N` | `nodes` | does the same for another Raft group of a split cluster |
//! | `log-sends-N` | `network` | write long messages to these connections |
//! | `log-writes`, `log-files`, `checkpoints` | `drive` | do the jobs of one node |
//! | `planes` | `planes` | starts the shards, gives them entries, and replaces them |
//! | `proxy`, `proxy-N` | `proxy` | pass clients on while this host does not lead |
//! | `handoffs` | `handoffs` | connects the shards with those of other hosts |
//! | `lookup` | `names` | resolves the name of another host |
//!
//! `handshake` begins each connection between hosts. While there is no leader, a small plane
//! without queues stands in for it: it tells clients why, in each protocol, and lets operators
//! reach the node.

mod drive;
mod handoffs;
mod handshake;
mod names;
mod network;
mod nodes;
mod planes;
mod proxy;
mod threads;

pub use handshake::Credentials;
pub use network::loopback_warning;

use crate::coordinator::{Coordinator, Route};
use crate::limits::{
    DESCRIPTORS_PER_CLIENT, DESCRIPTORS_PER_THREAD, PIECE_BYTES, QUEUED_ENVELOPES_MAX, SENDERS_MAX,
};
use crate::node::NodeConfig;
use crate::refusals::ELECTING;
use drive::Event;
use handoffs::Handoffs;
use planes::Planes;
use proxy::{Clients, Proxy, Tunnels};
use ringway_gateway::Gateway;
use ringway_gateway::cluster::{Answer, Cluster, Request, Survey};
use ringway_protocol::code::GOING_DOWN;
use ringway_protocol::greeting::ClusterId;
use ringway_protocol::{Code, Rejection};
use ringway_shards::gateway::GatewayPorts;
use ringway_shards::machine::listeners::Listener;
use ringway_shards::machine::panics;
use ringway_shards::machine::{clock, probe};
use ringway_shards::path::dispatch;
use ringway_shards::plane::data::{PARTITIONS, open_archive};
use ringway_shards::plane::{Plane, PlaneConfig, Ports, StartError};
use ringway_shards::storage::files::FileSizes;
use ringway_shards::storage::folder::{Folder, random};
use ringway_shards::storage::format::NEWEST_VERSION;
use ringway_shards::users::User;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use tokio::sync::{mpsc, watch};

const CROWDED: Rejection =
    Rejection::new(Code::TooManyConnections, "this host passes on as many connections as it may");

/// What a host needs beside the configuration of its plane.
#[derive(Clone, Debug)]
pub struct HostConfig {
    /// Where it listens for other hosts; port 0 takes a free one.
    pub listen: SocketAddr,
    /// The name or IP address under which they reach it, without the port.
    pub name: String,
    /// See [`NodeConfig::hosts`].
    pub hosts: Vec<String>,
    /// See [`NodeConfig::zone`].
    pub zone: String,
    /// How hosts recognize each other.
    pub credentials: Credentials,
    /// The sizes of its files.
    pub sizes: FileSizes,
    /// Serves HTTP and gRPC, and with them the requests of operators.
    pub gateway: Gateway,
}

/// A running host. Its threads end with the process.
#[derive(Debug)]
pub struct Host {
    /// Where clients connect.
    pub address: SocketAddr,
    /// Where other hosts do.
    pub cluster_address: String,
    handle: Handle,
    planes: Arc<Planes>,
    stand_in: Plane,
    tunnels: Tunnels,
    node: JoinHandle<()>,
}

/// Lets a plane and its gateway reach the rest of the host.
#[derive(Clone, Debug)]
struct Handle {
    events: mpsc::Sender<Event>,
    route: watch::Receiver<Route>,
    /// See [`Coordinator::ailment`].
    ailment: watch::Receiver<Option<Rejection>>,
    survey: watch::Receiver<Arc<Survey>>,
    cluster: watch::Receiver<ClusterId>,
    clients: Clients,
    /// The [`proxy::host_number`] of this host.
    number: u64,
    /// The address of each shard's host in the layout that this host has begun last.
    shard_hosts: watch::Receiver<Vec<String>>,
    stands_in: bool,
    /// Whether the host has begun to stop. Clients wait for its return if they are told so.
    is_stopping: Arc<AtomicBool>,
}

impl Host {
    /// Binds all addresses, reads the data directory, and takes part in its cluster, if it has one.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start(config: HostConfig, mut plane: PlaneConfig) -> Result<Self, StartError> {
        let path = plane.data.take().ok_or(StartError::Config("a cluster needs --data"))?;
        // The log must not run out of descriptors. A standby and the stand-in have shards too.
        let fit = probe::connections_that_fit(2 * plane.shards + 1);
        let senders = plane.shards.saturating_sub(1).min(SENDERS_MAX);
        let fit =
            fit.saturating_sub((plane.shards.saturating_sub(1) + senders) * DESCRIPTORS_PER_THREAD);
        let fit = fit / DESCRIPTORS_PER_CLIENT;
        plane.connections_max = plane.connections_max.min(fit).max(1);
        let ports = Ports::bind(&plane)?;
        let listener = Listener::bind(config.listen, Duration::from_millis(plane.heartbeat_ms))
            .map_err(|source| StartError::Bind { address: config.listen, source })?;
        plane.capabilities.iter().for_each(|it| it.with_locked_memory().keep());
        // Reading the log takes long, and health checks have to be answered meanwhile.
        let health = Arc::new(config.gateway.clone()) as _;
        let mut waiting = ports.wait(&plane, Some(&health), &Arc::default())?;
        let now_ms = clock::wall_ns() / 1_000_000;
        // This number counts only if the host creates a cluster. Otherwise the roster has it.
        let partitions = plane.partitions.unwrap_or(PARTITIONS);
        let folder = Folder::open(&path, partitions, now_ms, random())?;
        let archive = open_archive(folder, config.sizes, &plane)?;
        let address = ports.listeners[0].address();
        let cluster_address = format!("{}:{}", config.name, listener.address().port());
        let own_name = address.ip().is_unspecified().then_some(&config.name);
        let advertised =
            plane.advertise.as_ref().or(own_name).map(|name| format!("{name}:{}", address.port()));
        let coordinator = Coordinator::open(NodeConfig {
            group: 0,
            archive: archive.clone(),
            address: cluster_address.clone(),
            clients: advertised.unwrap_or_else(|| address.to_string()),
            hosts: config.hosts,
            zone: config.zone,
            shards: plane.shards,
            format: NEWEST_VERSION.into(),
            piece_bytes: PIECE_BYTES,
            run: random()[0],
        })?;
        config.gateway.monitor().note_revoked(coordinator.node().roster().revoked.iter().copied());
        let (events, inbox) = mpsc::channel(QUEUED_ENVELOPES_MAX);
        let (routes, route) = watch::channel(coordinator.route());
        let (ailments, ailment) = watch::channel(None);
        let (clusters, cluster) = watch::channel(coordinator.node().cluster());
        let (surveys, survey) = watch::channel(Arc::default());
        let (layouts, shard_hosts) = watch::channel(Vec::new());
        let handle = Handle {
            number: proxy::host_number(&cluster_address),
            shard_hosts,
            ailment,
            events,
            route,
            survey,
            cluster,
            clients: Clients::default(),
            stands_in: false,
            is_stopping: Arc::default(),
        };
        let (accepting, requests) = mpsc::unbounded_channel();
        // Only this thread keeps the privilege that new shards need, so it starts first.
        let of_leader = handle.clone().attach(plane.clone(), &config.gateway);
        let planes =
            Planes::new(of_leader, ports.duplicate()?, archive.clone(), accepting, layouts);
        let (handoffs, run_handoffs) = Handoffs::new(&config.credentials, &handle.events)?;
        let nodes = nodes::Nodes::default();
        let (local, orders) = (nodes.add(0), planes.start(handoffs.clone(), nodes.clone())?);
        let of_stand_in = Handle { stands_in: true, ..handle.clone() };
        let stand_in = Plane::start(of_stand_in.attach(without_queues(&plane), &config.gateway))?;
        let tunnels = Proxy::start(
            (&handle, &config.credentials),
            (ports, &stand_in),
            (&plane, config.gateway.departure()),
            requests,
            waiting.end(),
        )?;
        spawn("handoffs", run_handoffs)?;
        let (workers, _) = drive::start_workers(&archive, &handle.events)?;
        let (credentials, monitor) = (config.credentials, config.gateway.monitor());
        let network = network::Network::new(credentials.clone(), 0, handle.events.clone(), senders);
        let (clients, others) =
            (handle.clients.clone(), (tunnels.clone(), handoffs, nodes.clone()));
        let front =
            drive::Front { routes, ailments, surveys, clusters, monitor, clients, credentials };
        let driver = drive::Driver { inbox, local, nodes, workers, orders, network };
        let node = driver.start(coordinator, front, (listener, others))?;
        Ok(Self { address, cluster_address, handle, planes, stand_in, tunnels, node })
    }

    /// Replaces the users: see [`Plane::replace_users`].
    ///
    /// # Errors
    /// As there.
    pub fn replace_users(&self, users: &[User]) -> Result<(), Rejection> {
        self.stand_in.replace_users(users)?;
        self.planes.replace_users(users)
    }

    /// Returns true if the node answers within this time, and so do the shards of a leader.
    pub fn answers(&self, time: Duration) -> bool {
        let (reply, answer) = std::sync::mpsc::channel();
        self.handle.ask(Request::Status, reply);
        answer.recv_timeout(time).is_ok() && self.planes.answer(time)
    }

    /// Lets the clients get their last replies, and another host lead if this one does. Then stops
    /// the node.
    pub fn stop(self) {
        self.handle.is_stopping.store(true, SeqCst);
        self.tunnels.part();
        // The node ends only after this, or with the process.
        let _ = self.handle.events.blocking_send(Event::Stop);
        let _ = self.node.join();
        self.tunnels.finish();
    }
}

impl Handle {
    fn attach(self, plane: PlaneConfig, gateway: &Gateway) -> PlaneConfig {
        let handle = Arc::new(self);
        let gateway = Arc::new(gateway.clone().with_cluster(handle.clone()));
        PlaneConfig { gateway: Some(gateway), proxy: Some(handle), ..plane }
    }
}

impl Cluster for Handle {
    fn ask(&self, request: Request, reply: std::sync::mpsc::Sender<Answer>) {
        // If the node is too busy, the gateway sees that `reply` was dropped.
        let _ = self.events.try_send(Event::Ask(request, reply));
    }

    fn ailment(&self) -> Option<Rejection> {
        *self.ailment.borrow()
    }

    fn survey(&self) -> Arc<Survey> {
        self.survey.borrow().clone()
    }
}

impl dispatch::Proxy for Handle {
    fn client(&self, peer: SocketAddr) -> Option<SocketAddr> {
        self.clients.behind(peer)
    }

    fn is_cut_off(&self, peer: SocketAddr) -> bool {
        self.clients.is_cut_off(peer)
    }

    fn is_remote(&self, peer: SocketAddr) -> bool {
        self.clients.is_remote(peer)
    }

    fn unready(&self, peer: SocketAddr) -> Option<Rejection> {
        self.clients.unready(peer)
    }

    fn cluster(&self) -> ClusterId {
        *self.cluster.borrow()
    }

    fn hosts(&self) -> Vec<String> {
        let survey = Cluster::survey(self);
        let known = survey.status.members.iter().filter(|it| !it.clients.is_empty());
        known.map(|member| member.clients.clone()).collect()
    }

    fn host(&self) -> u64 {
        self.number
    }

    fn via(&self, peer: SocketAddr) -> Option<u64> {
        self.clients.via(peer)
    }

    fn shard_hosts(&self) -> Vec<String> {
        self.shard_hosts.borrow().clone()
    }

    fn refusal(&self) -> Option<Rejection> {
        self.stands_in.then(|| match *self.route.borrow() {
            _ if self.is_stopping.load(SeqCst) => GOING_DOWN,
            Route::Refuse(why) => why,
            Route::Leader(_) if self.clients.is_crowded() => CROWDED,
            _ => self.ailment.borrow().unwrap_or(ELECTING),
        })
    }
}

/// Returns the configuration of the plane that stands in for a leader.
fn without_queues(plane: &PlaneConfig) -> PlaneConfig {
    let listen = SocketAddr::from(([127, 0, 0, 1], 0));
    let gateway_ports = match plane.gateway_ports {
        GatewayPorts::Own(_) => GatewayPorts::Own(listen),
        other => other,
    };
    PlaneConfig { listen, gateway_ports, shards: 1, partitions: None, spin_ns: 0, ..plane.clone() }
}

/// Starts a thread. If it fails, the process ends, so that the other hosts continue without it.
fn spawn<E: std::fmt::Display>(
    name: &str,
    run: impl FnOnce() -> Result<(), E> + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().name(name.to_owned()).spawn(|| {
        if let Err(error) = panics::vital(run) {
            eprintln!("ringway: {error}; this host ends, so that the others continue without it");
            std::process::exit(1);
        }
    })
}

fn runtime() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Lets the current runtime accept on a listener. All handles of the socket stop blocking.
fn without_blocking(listener: &Listener) -> io::Result<tokio::net::TcpListener> {
    let socket = listener.try_clone()?;
    socket.set_nonblocking(true)?;
    tokio::net::TcpListener::from_std(socket.into())
}
