//! Tells the planes which client is behind a connection of the proxy, and how it has ended.

use ringway_protocol::{Code, Rejection};
use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

const NOT_READY: Rejection = Rejection::new(
    Code::Overloaded,
    "this host stops, cannot write its log, or is far behind the leader: see `ringway cluster ls`",
);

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
pub struct Client {
    pub address: SocketAddr,
    /// The [number](host_number) of the follower through whose tunnel it has come.
    pub via: Option<u64>,
    /// Whether its tunnel was reset, or its follower stops.
    pub is_cut_off: bool,
}

/// Keeps an entry of [`Clients`].
pub struct Listed(Clients, SocketAddr);

/// Returns the number by which greetings name the host with this address for other hosts.
pub fn host_number(address: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(address.to_ascii_lowercase().as_bytes()).max(1)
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
        self.via(local).is_some()
    }

    pub fn via(&self, local: SocketAddr) -> Option<u64> {
        self.all().get(&local)?.via
    }

    /// Ends the tunnels that a follower has now.
    pub fn end_tunnels_of(&self, host: &str) {
        self.silence_of(host).notify_waiters();
    }

    pub(super) fn silence_of(&self, host: &str) -> Arc<Notify> {
        let mut followers = self.followers.lock().unwrap_or_else(PoisonError::into_inner);
        followers.entry(host.to_ascii_lowercase()).or_default().clone()
    }

    /// Notes that the follower of these clients stops.
    pub(super) fn cut_off(&self, parting: &HashSet<SocketAddr>) {
        for client in self.all().values_mut().filter(|it| it.via.is_some()) {
            client.is_cut_off |= parting.contains(&client.address);
        }
    }

    /// Counts a client as one too many while it is `served`.
    pub(super) async fn as_surplus<T>(&self, served: impl Future<Output = T>) -> T {
        self.surplus.fetch_add(1, Relaxed);
        let outcome = served.await;
        self.surplus.fetch_sub(1, Relaxed);
        outcome
    }

    pub fn is_crowded(&self) -> bool {
        self.surplus.load(Relaxed) > 0
    }

    pub(super) fn list(&self, local: SocketAddr, client: Client) -> Listed {
        self.all().insert(local, client);
        Listed(self.clone(), local)
    }

    fn all(&self) -> MutexGuard<'_, HashMap<SocketAddr, Client>> {
        self.addresses.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Listed {
    pub fn cut_off(&self) {
        self.0.all().entry(self.1).and_modify(|client| client.is_cut_off = true);
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        self.0.all().remove(&self.1);
    }
}
