//! Passes the connections of clients on to the leader through a [tunnel](tunnels), so that every
//! host serves every protocol.
//!
//! During an election nothing is accepted. Clients then wait in the backlog of the kernel, and the
//! shards accept them directly if this host wins. If that takes long, the proxy accepts them, so
//! that the stand-in can answer the [probes](is_probe) among them.

mod clients;
mod copying;
mod tunnels;

pub use clients::{Clients, host_number};
pub use tunnels::Tunnels;

use super::handshake::{Credentials, Stream};
use super::threads::Threads;
use super::{Handle, runtime, spawn, without_blocking};
use crate::coordinator::Route;
use crate::limits::{MAJORITY_TICKS, PROBES_WAIT, SPARE_CONNECTIONS, STAND_IN_LASTS, TICK};
use clients::{Client, Listed};
use copying::copy_both;
use ringway_gateway::cluster::Survey;
use ringway_gateway::front::Departure;
use ringway_protocol::Rejection;
use ringway_shards::gateway::{GatewayPorts, offers_https};
use ringway_shards::machine::listeners::Listener;
use ringway_shards::plane::{Plane, PlaneConfig, Ports};
use std::collections::HashMap;
use std::future::pending;
use std::io::{self, Error};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tunnels::{Stage, Tunnelled};

/// Tells the proxy whether it accepts connections, or the shards do.
#[derive(Debug)]
pub struct Accepting {
    pub accepts: bool,
    pub done: oneshot::Sender<()>,
}

/// The addresses of a plane by the number of the port: 0 is the plane's own, and 1 that of the
/// gateway. Port 0 also stands for ports that the plane does not have.
type Targets = HashMap<u16, SocketAddr>;

pub struct Proxy {
    listeners: Vec<(u16, Listener)>,
    own: Targets,
    stand_in: Targets,
    route: watch::Receiver<Route>,
    ailment: watch::Receiver<Option<Rejection>>,
    survey: watch::Receiver<Arc<Survey>>,
    credentials: Credentials,
    clients: Clients,
    connections: Arc<Semaphore>,
    spare: Arc<Semaphore>,
    /// Whether the shards of this host accept on the listeners.
    shards_accept: watch::Sender<bool>,
    departure: Departure,
    /// The clients of this host that have a tunnel, as the leader knows them, with their numbers.
    tunnelled: watch::Sender<HashMap<SocketAddr, usize>>,
    /// Each connection of a client has a receiver, so that the stop can wait for them.
    stage: watch::Sender<Stage>,
    threads: Threads,
}

/// The way of a client to the shards.
enum Way {
    Here(Listed),
    Tunnel(#[expect(dead_code, reason = "it is only dropped")] Tunnelled),
}

impl Proxy {
    /// Starts the first thread, which accepts connections until `requests` tell it otherwise.
    /// `waiting` has those that each listener has accepted before.
    pub fn start(
        (handle, credentials): (&Handle, &Credentials),
        (ports, stand_in): (Ports, &Plane),
        (config, departure): (&PlaneConfig, Departure),
        requests: mpsc::UnboundedReceiver<Accepting>,
        waiting: Vec<Vec<std::net::TcpStream>>,
    ) -> io::Result<Tunnels> {
        let runtime = runtime()?;
        let listeners: Vec<_> = (0..).zip(ports.listeners).collect();
        let mut of_stand_in = Targets::from([(0, stand_in.address())]);
        if let GatewayPorts::Own(address) = stand_in.gateway_ports() {
            of_stand_in.insert(1, address);
        }
        let proxy = Arc::new(Self {
            own: listeners.iter().map(|(port, listener)| (*port, listener.address())).collect(),
            listeners,
            stand_in: of_stand_in,
            route: handle.route.clone(),
            ailment: handle.ailment.clone(),
            survey: handle.survey.clone(),
            credentials: credentials.clone(),
            clients: handle.clients.clone(),
            connections: Arc::new(Semaphore::new(config.connections_max)),
            spare: Arc::new(Semaphore::new(SPARE_CONNECTIONS)),
            shards_accept: watch::Sender::new(false),
            departure,
            tunnelled: watch::Sender::default(),
            stage: watch::Sender::new(Stage::Serving),
            threads: Threads::new("proxy", Some(runtime.handle().clone()), config.shards),
        });
        for ((port, _), sockets) in proxy.listeners.iter().zip(waiting) {
            runtime.spawn(proxy.clone().take_over(*port, sockets));
        }
        runtime.spawn(proxy.clone().stop_listening(proxy.stage.subscribe()));
        let tunnels = Tunnels(proxy.clone());
        spawn("proxy", move || runtime.block_on(proxy.run(requests))).map(|_| tunnels)
    }

    async fn run(
        self: Arc<Self>,
        mut requests: mpsc::UnboundedReceiver<Accepting>,
    ) -> io::Result<()> {
        let mut tasks = JoinSet::new();
        let mut next = Some(Accepting { accepts: true, done: oneshot::channel().0 });
        while let Some(Accepting { accepts, done }) = next {
            tasks.shutdown().await;
            for (port, listener) in &self.listeners {
                if accepts {
                    tasks.spawn(self.clone().accept(*port, without_blocking(listener)?));
                } else {
                    // io_uring only waits for sockets that block.
                    listener.try_clone()?.set_nonblocking(false)?;
                }
            }
            self.shards_accept.send_replace(!accepts);
            let _ = done.send(());
            next = requests.recv().await;
        }
        Ok(())
    }

    async fn accept(self: Arc<Self>, port: u16, listener: TcpListener) {
        let is_elsewhere = |route: &Route| matches!(route, Route::Leader(_) | Route::Refuse(_));
        loop {
            let is_late = timeout(PROBES_WAIT, self.until(is_elsewhere)).await.is_err();
            let mut changed = pin!(self.until(|route| is_elsewhere(route) == is_late));
            loop {
                let accepted = tokio::select! {
                    biased;
                    _ = &mut changed => break,
                    accepted = listener.accept() => accepted,
                };
                match accepted {
                    Ok((socket, peer)) => self.clone().begin(socket, (port, peer), is_late).await,
                    // Descriptors or memory are short.
                    Err(_) => sleep(TICK).await,
                }
            }
        }
    }

    /// Makes the kernel refuse connections as soon as the host stops. At the end of the process it
    /// would reset them, and a client of HTTP could not tell whether its request had an effect.
    ///
    /// This runs on the thread of [`Proxy::run`], which could make the listeners block again.
    async fn stop_listening(self: Arc<Self>, mut stage: watch::Receiver<Stage>) {
        reached(&mut stage, Stage::Closed).await;
        let backlogs = self.listeners.iter().map(|(port, listener)| (*port, listener.shut_down()));
        for (port, sockets) in Vec::from_iter(backlogs) {
            self.clone().take_over(port, sockets).await;
        }
    }

    /// Serves connections that have waited in a backlog, unless they have ended meanwhile.
    async fn take_over(self: Arc<Self>, port: u16, sockets: Vec<std::net::TcpStream>) {
        for socket in sockets {
            if let Ok(peer) = socket.set_nonblocking(true).and_then(|()| socket.peer_addr())
                && let Ok(socket) = TcpStream::from_std(socket)
            {
                self.clone().begin(socket, (port, peer), true).await;
            }
        }
    }

    /// Starts the task of a connection, as soon as there is room for it.
    async fn begin(self: Arc<Self>, socket: TcpStream, from: (u16, SocketAddr), is_late: bool) {
        // The peer is a tunnel of this proxy if the shards have not begun to accept.
        let client = self.clients.behind(from.1).unwrap_or(from.1);
        let (seat, is_surplus) = tokio::select! {
            biased;
            seat = self.connections.clone().acquire_owned() => (seat, false),
            seat = self.spare.clone().acquire_owned() => (seat, true),
        };
        // The thread that serves the socket has to watch it too.
        let (proxy, socket, stage) = (self.clone(), socket.into_std(), self.stage.subscribe());
        self.threads.spawn(async move {
            let from = (from.0, client);
            let passed = match socket.and_then(TcpStream::from_std) {
                Ok(socket) if is_surplus => {
                    proxy.clients.as_surplus(proxy.stand_in_for(socket, from)).await
                }
                Ok(socket) => proxy.pass_on(socket, from, is_late, stage).await,
                Err(error) => Err(error),
            };
            passed.unwrap_or_else(|why| log::info!("connection of {client}: {why}"));
            drop(seat);
        });
    }

    /// Lets the stand-in answer for a short time, so that a client which keeps its connection gets
    /// to the leader afterwards.
    async fn stand_in_for(&self, socket: TcpStream, from: (u16, SocketAddr)) -> io::Result<()> {
        let (server, _listed) = self.connect_here(&self.stand_in, from).await?;
        timeout(STAND_IN_LASTS, copy_both(Box::new(socket), server, |_| true, pending())).await?
    }

    /// Serves a client until it or the server ends the connection, or another host leads. `is_late`
    /// says that it may have waited already.
    async fn pass_on(
        &self,
        socket: TcpStream,
        from: (u16, SocketAddr),
        is_late: bool,
        mut stage: watch::Receiver<Stage>,
    ) -> io::Result<()> {
        let is_ailing = self.ailment.borrow().is_some() || self.departure.has_begun();
        // The stand-in names the reason, and does not depend on the version of the leader.
        if is_ailing && timeout(PROBES_WAIT, asks_readiness(&socket)).await == Ok(true) {
            return self.stand_in_for(socket, from).await;
        }
        let patience = Instant::now() + 2 * MAJORITY_TICKS as u32 * TICK;
        let probes_wait = Instant::now() + if is_late { Duration::ZERO } else { PROBES_WAIT };
        loop {
            let attempt = async {
                let route = self.until(|route| *route != Route::Wait).await;
                let connected = tokio::select! {
                    _ = self.until(|now| ![&route, &Route::Wait].contains(&now)) => None,
                    connected = self.connect_when_served(&route, from) => Some(connected),
                };
                (route, connected)
            };
            let gives_up = async {
                sleep_until(probes_wait).await;
                if !is_probe(&socket).await {
                    pending().await
                }
            };
            let (route, connected) = tokio::select! {
                biased;
                () = reached(&mut stage, Stage::Closed) => {
                    return self.stand_in_for(socket, from).await;
                }
                attempt = attempt => attempt,
                () = gives_up => return self.stand_in_for(socket, from).await,
            };
            let Some(connected) = connected else { continue };
            match connected {
                Ok((server, way)) => {
                    let listed = way.listed();
                    // While the leader changes, a tunnel can lead here, and its reset has to pass.
                    let peer = socket.peer_addr()?;
                    let at_end = |_| {
                        let is_cut_off = self.clients.is_cut_off(peer);
                        listed.filter(|_| is_cut_off).into_iter().for_each(Listed::cut_off);
                        !is_cut_off || listed.is_some()
                    };
                    let parts = async {
                        match listed {
                            Some(_) => pending().await,
                            None => reached(&mut stage, Stage::Parting).await,
                        }
                    };
                    return tokio::select! {
                        outcome = copy_both(Box::new(socket), server, at_end, parts) => outcome,
                        () = self.until_dead(&route) => Ok(()),
                    };
                }
                Err(error) if Instant::now() > patience => return Err(error),
                Err(_) => sleep(TICK).await,
            }
        }
    }

    /// Like [`Proxy::connect`], but waits for the shards, or the proxy would accept from itself.
    async fn connect_when_served(
        &self,
        route: &Route,
        from: (u16, SocketAddr),
    ) -> io::Result<(Stream, Way)> {
        if *route == Route::Here {
            self.shards_accept.subscribe().wait_for(|it| *it).await.map_err(Error::other)?;
        }
        self.connect(route, from).await
    }

    async fn connect(
        &self,
        route: &Route,
        (port, client): (u16, SocketAddr),
    ) -> io::Result<(Stream, Way)> {
        let targets = match route {
            Route::Leader(leader) => {
                let (tunnel, kept) = self.open_for(leader, port, client).await?;
                return Ok((tunnel, Way::Tunnel(kept)));
            }
            Route::Refuse(_) => &self.stand_in,
            Route::Here | Route::Wait => &self.own,
        };
        self.connect_here(targets, (port, client)).await
    }

    async fn connect_here(
        &self,
        targets: &Targets,
        (port, client): (u16, SocketAddr),
    ) -> io::Result<(Stream, Way)> {
        self.connect_as(targets, port, Client { address: client, via: None, is_cut_off: false })
            .await
            .map(|(stream, listed)| (stream, Way::Here(listed)))
    }

    async fn connect_as(
        &self,
        targets: &Targets,
        port: u16,
        client: Client,
    ) -> io::Result<(Stream, Listed)> {
        let mut target = *targets.get(&port).unwrap_or(&targets[&0]);
        let (socket, loopback) = match target {
            SocketAddr::V4(_) => (TcpSocket::new_v4()?, Ipv4Addr::LOCALHOST.into()),
            SocketAddr::V6(_) => (TcpSocket::new_v6()?, Ipv6Addr::LOCALHOST.into()),
        };
        if target.ip().is_unspecified() {
            target.set_ip(loopback);
        }
        socket.set_nodelay(true)?;
        // The plane may ask for the client as soon as it has accepted.
        socket.bind((target.ip(), 0).into())?;
        let listed = self.clients.list(socket.local_addr()?, client);
        Ok((Box::new(socket.connect(target).await?), listed))
    }

    /// Waits until a connection that took this route leads nowhere. One that works is not cut,
    /// since a request may be under way: shards end their own ones, and a former leader passes it
    /// on.
    async fn until_dead(&self, taken: &Route) {
        let is_other = |now: &Route| ![taken, &Route::Wait].contains(&now);
        match taken {
            Route::Here => pending().await,
            Route::Leader(host) => {
                let still_leads = || self.survey.borrow().status.leader == *host;
                self.until(|now| is_other(now) && !still_leads()).await;
                self.until_silent(host).await;
            }
            Route::Refuse(_) | Route::Wait => {
                self.until(is_other).await;
                // The answer to the request that has changed the route may be on its way.
                sleep(TICK).await;
            }
        }
    }

    /// Waits for a route. After the end of the node, the process ends first.
    async fn until(&self, fits: impl FnMut(&Route) -> bool) -> Route {
        let found = self.route.clone().wait_for(fits).await.map(|route| route.clone());
        match found {
            Ok(route) => route,
            Err(_) => pending().await,
        }
    }
}

impl Way {
    fn listed(&self) -> Option<&Listed> {
        match self {
            Self::Here(listed) => Some(listed),
            Self::Tunnel(_) => None,
        }
    }
}

async fn reached(stage: &mut watch::Receiver<Stage>, wanted: Stage) {
    stage.wait_for(|it| *it >= wanted).await.expect("the proxy lasts as long as the process");
}

/// Returns true if a client asks for metrics or health. With TLS, that may be any client of HTTP.
async fn is_probe(socket: &TcpStream) -> bool {
    let mut first = vec![0; 4 << 10];
    let Ok(length) = socket.peek(&mut first).await else { return false };
    let asks = |start: &str| first.starts_with(start.as_bytes());
    ["GET /metrics", "GET /readyz", "GET /healthz"].into_iter().any(asks)
        || offers_https(&first[..length])
}

/// Returns true if a client asks whether this host is ready. TLS would hide that.
async fn asks_readiness(socket: &TcpStream) -> bool {
    let mut first = *b"GET /readyz";
    socket.peek(&mut first).await.is_ok_and(|length| first[..length] == *b"GET /readyz")
}
