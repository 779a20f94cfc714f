//! Passes the connections of clients on to the leader, so that every host serves every protocol.
//!
//! The bytes go through a tunnel to the leader's port for hosts, since its ports for clients may
//! only be open to its own host. A tunnel begins with the number of the [port](Targets) (u16), and
//! the client's address after its length (u8). The leader answers with one byte. If the follower
//! is not ready, that address has the port 0, and the leader answers `/readyz` accordingly.
//!
//! The end of a client passes through a tunnel as an orderly end. Any other end resets the tunnel,
//! so the leader knows that the client has not failed.
//!
//! A tunnel to the port [`NAMED`] continues with the real port and the follower's own address. The
//! leader answers that with 2, and ends it if the follower falls silent: its clients have left by
//! then, and their takes must not get messages. Earlier versions send 1, and get a plain tunnel.
//!
//! A follower that stops first names its clients to the leader, in a tunnel to the port
//! [`PARTING`]. The leader answers that with 2; earlier versions send 1. Each address follows as
//! above, then a length of 0, and the leader sends another byte. An orderly end of their tunnels
//! then means that the leader ends them as if it stopped itself: after the replies that it owes.
//!
//! During an election nothing is accepted. Clients then wait in the backlog of the kernel, and the
//! shards accept them directly if this host wins. If that takes long, the proxy accepts them, so
//! that the stand-in can answer the [probes](is_probe) among them.

use super::handshake::{Credentials, Purpose, Stream, in_time, send};
use super::{Handle, runtime, spawn, without_blocking};
use crate::limits::{
    MAJORITY_TICKS, PARTING_WAIT, PROBES_WAIT, SPARE_CONNECTIONS, STAND_IN_LASTS, TICK,
};
use crate::node::Route;
use ringway_gateway::cluster::Survey;
use ringway_gateway::front::Departure;
use ringway_protocol::{Code, Rejection};
use ringway_shards::gateway::{GatewayPorts, offers_https};
use ringway_shards::machine::listeners::Listener;
use ringway_shards::plane::{Plane, PlaneConfig, Ports};
use std::collections::{HashMap, HashSet};
use std::future::pending;
use std::io::{self, Error};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Bytes of the buffer for each direction of a connection.
const BUFFER_BYTES: usize = 32 << 10;
/// How long a client can read after the server has ended its connection.
const LINGER: Duration = Duration::from_secs(1);
/// The number of the port of the first shard.
const FIRST_SHARD: u16 = 2;
/// The number with which a follower announces that it stops.
const PARTING: u16 = u16::MAX;
/// The number with which it begins a tunnel that names the follower.
const NAMED: u16 = u16::MAX - 1;

const NOT_READY: Rejection = Rejection::new(
    Code::Overloaded,
    "this host stops, cannot write its log, or is far behind the leader: see `ringway cluster ls`",
);

/// Tells the proxy whether it accepts connections, or the shards do.
#[derive(Debug)]
pub struct Accepting {
    pub accepts: bool,
    pub done: oneshot::Sender<()>,
}

/// What the planes need to know about the clients of the proxy.
#[derive(Clone, Debug, Default)]
pub struct Clients {
    /// Ends the tunnels of each follower, by its address.
    followers: Arc<Mutex<HashMap<String, Arc<Notify>>>>,
    /// The client for each local address from which the proxy has connected to a plane.
    addresses: Arc<Mutex<HashMap<SocketAddr, Client>>>,
    /// Clients that the stand-in serves because the proxy has too many.
    surplus: Arc<AtomicUsize>,
}

#[derive(Clone, Copy, Debug)]
struct Client {
    address: SocketAddr,
    /// Whether it has come through a tunnel.
    is_remote: bool,
    /// Whether its tunnel was reset, or its follower stops.
    is_cut_off: bool,
}

/// Keeps an entry of [`Clients`].
struct Listed(Clients, SocketAddr);

/// The addresses of a plane by the number of the port: 0 is the plane's own, 1 that of the gateway,
/// and those of the shards follow. Port 0 also stands for ports that the plane does not have.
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
    stage: watch::Sender<Stage>,
}

/// How far a host has come with its stop.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Serving,
    /// It passes no more clients on.
    Closed,
    /// The leader knows, so the tunnels end.
    Parting,
}

/// Keeps an entry of [`Proxy::tunnelled`].
struct Tunnelled(watch::Sender<HashMap<SocketAddr, usize>>, SocketAddr);

/// The way of a client to the shards.
enum Way {
    Here(Listed),
    Tunnel(#[expect(dead_code, reason = "it is only dropped")] Tunnelled),
}

/// Serves tunnels of other hosts on the thread of the proxy.
#[derive(Clone)]
pub struct Tunnels(Arc<Proxy>, tokio::runtime::Handle);

impl Proxy {
    pub fn new(
        handle: &Handle,
        credentials: &Credentials,
        (ports, stand_in): (Ports, &Plane),
        (config, departure): (&PlaneConfig, Departure),
    ) -> Arc<Self> {
        let listeners: Vec<_> =
            (0..).zip(ports.shared).chain((FIRST_SHARD..).zip(ports.own)).collect();
        let mut of_stand_in = Targets::from([(0, stand_in.address())]);
        if let GatewayPorts::Own(address) = stand_in.gateway_ports() {
            of_stand_in.insert(1, address);
        }
        Arc::new(Self {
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
        })
    }

    /// Starts the thread, which accepts connections until it is told otherwise. `waiting` has those
    /// that each listener has accepted before.
    pub fn start(
        self: Arc<Self>,
        requests: mpsc::UnboundedReceiver<Accepting>,
        waiting: Vec<Vec<std::net::TcpStream>>,
    ) -> io::Result<Tunnels> {
        let runtime = runtime()?;
        for ((port, _), sockets) in self.listeners.iter().zip(waiting) {
            runtime.spawn(self.clone().take_over(*port, sockets));
        }
        let tunnels = Tunnels(self.clone(), runtime.handle().clone());
        spawn("proxy", move || runtime.block_on(self.run(requests))).map(|_| tunnels)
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

    /// Serves connections that have waited for the start, unless they have ended meanwhile.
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
        tokio::spawn(async move {
            self.clients.surplus.fetch_add(is_surplus.into(), Relaxed);
            let passed = match is_surplus {
                true => self.stand_in_for(socket, (from.0, client)).await,
                false => self.pass_on(socket, (from.0, client), is_late).await,
            };
            self.clients.surplus.fetch_sub(is_surplus.into(), Relaxed);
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
    ) -> io::Result<()> {
        if *self.stage.borrow() > Stage::Serving {
            return Ok(());
        }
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
                        let mut stage = self.stage.subscribe();
                        _ = stage.wait_for(|it| *it == Stage::Parting && listed.is_none()).await;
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
                let is_ready = self.ailment.borrow().is_none() && !self.departure.has_begun();
                let client = SocketAddr::new(client.ip(), if is_ready { client.port() } else { 0 });
                let host = with_length(&self.survey.borrow().status.host);
                let named = [&port.to_le_bytes()[..], &host].concat();
                let tunnel = match self.open_tunnel(leader, NAMED, client, &named).await? {
                    (tunnel, 2) => tunnel,
                    _ => self.open_tunnel(leader, port, client, &[]).await?.0,
                };
                self.tunnelled.send_modify(|all| *all.entry(client).or_default() += 1);
                return Ok((tunnel, Way::Tunnel(Tunnelled(self.tunnelled.clone(), client))));
            }
            Route::Refuse(_) => &self.stand_in,
            Route::Here | Route::Wait => &self.own,
        };
        self.connect_here(targets, (port, client)).await
    }

    /// Returns a tunnel, and the leader's first byte.
    async fn open_tunnel(
        &self,
        to: &str,
        port: u16,
        client: SocketAddr,
        more: &[u8],
    ) -> io::Result<(Stream, u8)> {
        let mut tunnel = self.credentials.connect(to, Purpose::Tunnel, None).await?;
        send(&mut tunnel, &[&port.to_le_bytes()[..], &with_length(client), more].concat()).await?;
        let answer = in_time(tunnel.read_u8()).await?;
        Ok((tunnel, answer))
    }

    /// Lets the leader end the connections of this host's clients, and waits for their replies.
    async fn part(&self) -> io::Result<()> {
        let leader = match self.route.borrow().clone() {
            Route::Leader(leader) => leader,
            _ if self.tunnelled.borrow().is_empty() => return Ok(()),
            _ => self.survey.borrow().status.leader.clone(),
        };
        self.stage.send_replace(Stage::Closed);
        let clients = Vec::from_iter(self.tunnelled.borrow().keys().copied());
        if !self.name_parting(&leader, &clients).await? {
            return Ok(());
        }
        self.stage.send_replace(Stage::Parting);
        self.tunnelled.subscribe().wait_for(HashMap::is_empty).await.map(drop).map_err(Error::other)
    }

    /// Tells a host that the tunnels of these clients end. Returns false if it is too old for that.
    async fn name_parting(&self, to: &str, clients: &[SocketAddr]) -> io::Result<bool> {
        let unspecified = (Ipv4Addr::UNSPECIFIED, 0).into();
        let (mut tunnel, 2) = self.open_tunnel(to, PARTING, unspecified, &[]).await? else {
            return Ok(false);
        };
        let list = Vec::from_iter(clients.iter().flat_map(with_length).chain([0]));
        send(&mut tunnel, &list).await?;
        tunnel.read_u8().await.map(|_| true)
    }

    async fn connect_here(
        &self,
        targets: &Targets,
        (port, client): (u16, SocketAddr),
    ) -> io::Result<(Stream, Way)> {
        self.connect_as(
            targets,
            port,
            Client { address: client, is_remote: false, is_cut_off: false },
        )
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
                loop {
                    // Most of them end meanwhile.
                    sleep(TICK).await;
                    let asked = timeout(LINGER - TICK, self.name_parting(host, &[]));
                    if !matches!(tokio::join!(asked, sleep(LINGER - TICK)).0, Ok(Ok(true))) {
                        return;
                    }
                }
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

impl Tunnels {
    /// Connects a tunnel with the shards of this host, if they serve.
    pub fn serve(self, socket: std::net::TcpStream, handshake: OwnedSemaphorePermit) {
        let Self(proxy, runtime) = self;
        runtime.spawn(async move {
            let mut tunnel = proxy.credentials.accept(TcpStream::from_std(socket)?).await?;
            drop(handshake);
            let _seat = proxy.connections.try_acquire().map_err(Error::other)?;
            let (mut port, mut silence) = (tunnel.read_u16_le().await?, Arc::default());
            let address = read_address(&mut tunnel).await?.ok_or(io::ErrorKind::InvalidData)?;
            if port == PARTING {
                return proxy.clients.hear_of_parting(tunnel).await;
            }
            let answer = if port == NAMED { 2 } else { 1 };
            if port == NAMED {
                port = tunnel.read_u16_le().await?;
                silence = proxy.clients.silence_of(&read_text(&mut tunnel).await?);
            }
            let silent = silence.notified();
            timeout(TICK, proxy.until(|route| *route == Route::Here)).await?;
            let client = Client { address, is_remote: true, is_cut_off: false };
            let (server, listed) = proxy.connect_as(&proxy.own, port, client).await?;
            send(&mut tunnel, &[answer]).await?;
            let at_end = |is_reset| {
                if is_reset {
                    listed.cut_off();
                }
                true
            };
            let ends = async {
                silent.await;
                listed.cut_off();
            };
            copy_both(tunnel, server, at_end, ends).await
        });
    }

    /// Ends the connections of a follower's clients without losing a reply.
    pub fn part(&self) {
        let (proxy, (done, is_done)) = (self.0.clone(), std::sync::mpsc::channel());
        self.1.spawn(async move { done.send(proxy.part().await) });
        if let Ok(Err(why)) = is_done.recv_timeout(PARTING_WAIT) {
            log::warn!("the leader was not told that this host stops: {why}");
        }
    }
}

impl std::fmt::Debug for Tunnels {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Tunnels").finish_non_exhaustive()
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

impl Drop for Tunnelled {
    fn drop(&mut self) {
        self.0.send_modify(|all| {
            if all.get_mut(&self.1).is_some_and(|count| std::mem::replace(count, *count - 1) == 1) {
                all.remove(&self.1);
            }
        });
    }
}

fn with_length(address: impl ToString) -> Vec<u8> {
    let text = address.to_string();
    [&[text.len() as u8], text.as_bytes()].concat()
}

/// Reads an address after its length. Returns `None` for the length 0.
async fn read_address(tunnel: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<SocketAddr>> {
    let text = read_text(tunnel).await?;
    (!text.is_empty()).then(|| text.parse().map_err(Error::other)).transpose()
}

async fn read_text(tunnel: &mut (impl AsyncRead + Unpin)) -> io::Result<String> {
    let mut text = vec![0; tunnel.read_u8().await?.into()];
    tunnel.read_exact(&mut text).await?;
    String::from_utf8(text).map_err(Error::other)
}

impl Clients {
    pub fn behind(&self, local: SocketAddr) -> Option<SocketAddr> {
        self.all().get(&local).map(|client| client.address)
    }

    pub fn is_cut_off(&self, local: SocketAddr) -> bool {
        self.all().get(&local).is_some_and(|client| client.is_cut_off)
    }

    /// Returns a reason if the client has connected to a follower that is not ready.
    pub fn unready(&self, local: SocketAddr) -> Option<Rejection> {
        self.behind(local).filter(|client| client.port() == 0).map(|_| NOT_READY)
    }

    pub fn is_remote(&self, local: SocketAddr) -> bool {
        self.all().get(&local).is_some_and(|client| client.is_remote)
    }

    /// Ends the tunnels that a follower has now.
    pub fn end_tunnels_of(&self, host: &str) {
        self.silence_of(host).notify_waiters();
    }

    fn silence_of(&self, host: &str) -> Arc<Notify> {
        let mut followers = self.followers.lock().unwrap_or_else(PoisonError::into_inner);
        followers.entry(host.to_ascii_lowercase()).or_default().clone()
    }

    /// Reads the clients of a follower that stops.
    async fn hear_of_parting(&self, mut tunnel: Stream) -> io::Result<()> {
        send(&mut tunnel, &[2]).await?;
        let (mut reader, mut parting) = (BufReader::new(&mut tunnel), HashSet::new());
        while let Some(address) = in_time(read_address(&mut reader)).await? {
            parting.insert(address);
        }
        for client in self.all().values_mut().filter(|it| it.is_remote) {
            client.is_cut_off |= parting.contains(&client.address);
        }
        send(&mut tunnel, &[1]).await
    }

    pub fn is_crowded(&self) -> bool {
        self.surplus.load(Relaxed) > 0
    }

    fn list(&self, local: SocketAddr, client: Client) -> Listed {
        self.all().insert(local, client);
        Listed(self.clone(), local)
    }

    fn all(&self) -> MutexGuard<'_, HashMap<SocketAddr, Client>> {
        self.addresses.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Listed {
    fn cut_off(&self) {
        self.0.all().entry(self.1).and_modify(|client| client.is_cut_off = true);
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        self.0.all().remove(&self.1);
    }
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

/// Copies until the server ends the connection. So its limits for silent clients apply here too.
/// `at_end` is told whether the client's side has ended with a reset, before the server notices. It
/// returns false if the server has to get a reset in place of an orderly end. `parts` ends the
/// client's direction early.
async fn copy_both(
    client: Stream,
    server: Stream,
    at_end: impl Fn(bool) -> bool,
    parts: impl Future<Output = ()>,
) -> io::Result<()> {
    let (client, server) = (tokio::io::split(client), tokio::io::split(server));
    let mut requests = pin!(copy(client.0, server.1, at_end, parts));
    let mut replies = pin!(copy(server.0, client.1, |_| true, pending()));
    tokio::select! {
        sent = &mut requests => match sent {
            Ok(true) => replies.await,
            Ok(false) => Ok(true),
            // The server may have said why it has closed the connection.
            Err(_) => timeout(LINGER, replies).await?,
        },
        // Closing a socket with unread requests would destroy the last replies.
        _ = &mut replies => timeout(LINGER, requests).await?,
    }
    .map(drop)
}

/// Copies one direction. Returns whether it has passed the end on.
async fn copy(
    from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    at_end: impl Fn(bool) -> bool,
    parts: impl Future<Output = ()>,
) -> io::Result<bool> {
    let (mut from, mut parts) = (BufReader::with_capacity(BUFFER_BYTES, from), pin!(parts));
    loop {
        let read = tokio::select! {
            biased;
            () = &mut parts => {
                to.shutdown().await?;
                return tokio::io::copy(&mut from, &mut tokio::io::sink()).await.map(|_| true);
            }
            read = from.fill_buf() => read,
        };
        match read {
            Ok(bytes) if !bytes.is_empty() => {
                let length = bytes.len();
                to.write_all(bytes).await?;
                to.flush().await?;
                from.consume(length);
            }
            ref end if !at_end(end.is_err()) => return Ok(false),
            end => return end.map(drop).and(to.shutdown().await).map(|()| true),
        }
    }
}
