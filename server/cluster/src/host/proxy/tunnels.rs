//! Both ends of the tunnels from a follower to the leader.
//!
//! The bytes go through a tunnel to the leader's port for hosts, since its ports for clients may
//! only be open to its own host. A tunnel begins with the number of the [port](super::Targets)
//! (u16), and the client's address after its length (u8). The leader answers with one byte. If the
//! follower is not ready, that address has the port 0, and the leader answers `/readyz`
//! accordingly.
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

use super::Proxy;
use super::clients::{Client, Clients, host_number};
use super::copying::{LINGER, copy_both};
use crate::coordinator::Route;
use crate::host::handshake::{Purpose, Stream, in_time, send};
use crate::limits::{PARTING_WAIT, TICK};
use std::collections::{HashMap, HashSet};
use std::io::{self, Error};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{sleep, timeout};

/// The number with which a follower announces that it stops.
const PARTING: u16 = u16::MAX;
/// The number with which it begins a tunnel that names the follower.
const NAMED: u16 = u16::MAX - 1;

/// Serves tunnels of other hosts on the threads of the proxy.
#[derive(Clone)]
pub struct Tunnels(pub(super) Arc<Proxy>);

/// How far a host has come with its stop.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Serving,
    /// It refuses new connections, and the stand-in answers those that have waited.
    Closed,
    /// The leader knows, so the tunnels end.
    Parting,
}

/// Keeps an entry of [`Proxy::tunnelled`].
pub struct Tunnelled(watch::Sender<HashMap<SocketAddr, usize>>, SocketAddr);

impl Tunnels {
    /// Connects a tunnel with the shards of this host, if they serve.
    pub fn serve(self, socket: std::net::TcpStream, handshake: OwnedSemaphorePermit) {
        let proxy = self.0.clone();
        self.0.threads.spawn(async move {
            let mut tunnel = proxy.credentials.accept(TcpStream::from_std(socket)?).await?;
            drop(handshake);
            let _seat = proxy.connections.try_acquire().map_err(Error::other)?;
            let (mut port, mut silence) = (tunnel.read_u16_le().await?, Arc::default());
            let address = read_address(&mut tunnel).await?.ok_or(io::ErrorKind::InvalidData)?;
            if port == PARTING {
                return hear_of_parting(tunnel, &proxy.clients).await;
            }
            let (answer, mut follower) = (if port == NAMED { 2 } else { 1 }, String::new());
            if port == NAMED {
                port = tunnel.read_u16_le().await?;
                follower = read_text(&mut tunnel).await?;
                silence = proxy.clients.silence_of(&follower);
            }
            let silent = silence.notified();
            timeout(TICK, proxy.until(|route| *route == Route::Here)).await?;
            let client = Client { address, via: Some(host_number(&follower)), is_cut_off: false };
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

    /// Refuses new clients, and ends the connections of a follower's clients without losing a
    /// reply.
    pub fn part(&self) {
        let proxy = self.0.clone();
        proxy.stage.send_replace(Stage::Closed);
        if let Some(Err(why)) = self.wait_for(async move { proxy.part().await }, PARTING_WAIT) {
            log::warn!("the leader was not told that this host stops: {why}");
        }
    }

    /// Waits until the remaining connections have had their last replies.
    pub fn finish(&self) {
        let proxy = self.0.clone();
        self.wait_for(async move { proxy.stage.closed().await }, PARTING_WAIT);
    }

    fn wait_for<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
        patience: Duration,
    ) -> Option<T> {
        let (done, is_done) = std::sync::mpsc::channel();
        self.0.threads.spawn(async move { done.send(task.await).is_ok() });
        is_done.recv_timeout(patience).ok()
    }
}

impl std::fmt::Debug for Tunnels {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Tunnels").finish_non_exhaustive()
    }
}

/// The end of a follower.
impl Proxy {
    /// Opens a tunnel to the leader for a client of a port.
    pub(super) async fn open_for(
        &self,
        leader: &str,
        port: u16,
        client: SocketAddr,
    ) -> io::Result<(Stream, Tunnelled)> {
        let is_ready = self.ailment.borrow().is_none() && !self.departure.has_begun();
        let client = SocketAddr::new(client.ip(), if is_ready { client.port() } else { 0 });
        let host = with_length(&self.survey.borrow().status.host);
        let named = [&port.to_le_bytes()[..], &host].concat();
        let tunnel = match self.open_tunnel(leader, NAMED, client, &named).await? {
            (tunnel, 2) => tunnel,
            _ => self.open_tunnel(leader, port, client, &[]).await?.0,
        };
        self.tunnelled.send_modify(|all| *all.entry(client).or_default() += 1);
        Ok((tunnel, Tunnelled(self.tunnelled.clone(), client)))
    }

    /// Waits until a former leader does not answer, or is too old to pass its tunnels on.
    pub(super) async fn until_silent(&self, host: &str) {
        loop {
            // Most tunnels end meanwhile.
            sleep(TICK).await;
            let asked = timeout(LINGER - TICK, self.name_parting(host, &[]));
            if !matches!(tokio::join!(asked, sleep(LINGER - TICK)).0, Ok(Ok(true))) {
                return;
            }
        }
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

/// Reads the clients of a follower that stops.
async fn hear_of_parting(mut tunnel: Stream, clients: &Clients) -> io::Result<()> {
    send(&mut tunnel, &[2]).await?;
    let (mut reader, mut parting) = (BufReader::new(&mut tunnel), HashSet::new());
    while let Some(address) = in_time(read_address(&mut reader)).await? {
        parting.insert(address);
    }
    clients.cut_off(&parting);
    send(&mut tunnel, &[1]).await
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
