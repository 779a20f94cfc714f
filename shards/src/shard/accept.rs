//! Accepts connections. Each one is assigned to a shard, or refused with a reason.
//!
//! Shard 0 accepts connections at the plane's shared address and distributes them over all shards
//! in turn. A greeting can then ask for another shard. That is the only moment at which a
//! connection moves, since it has no requests, subscriptions or replies yet.
//!
//! Each accept operation accepts one connection. So a turn gets few new connections, however many
//! clients connect. The remaining connections wait in the kernel's backlog, as they do while a
//! listener has reached its rate limit.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};

use ringway_protocol::{Code, Rejection};

use super::{Life, Shard};
use crate::gateway::TOO_FAST;
use crate::limits::{ACCEPT_BACKOFF_NS, CONNECTIONS_SPARED, TOLD_OF_MEMORY_MAX, TURNED_AWAY_MAX};
use crate::path::connection::{Connection, ConnectionTimer, Moved, Receiving, Sending, Watch};
use crate::path::handoff::Handoff;
use crate::path::perform::DRAINING;
use crate::queue::TokenBucket;
use crate::shedding::Shed;
use crate::world::{Purpose, Token, World};

const TOO_MANY: Rejection =
    Rejection::new(Code::TooManyConnections, "the server has as many connections as it may have");
const NO_MEMORY: Rejection =
    Rejection::new(Code::Overloaded, "the server is short of memory and takes no new connections");
const SECOND_NS: u64 = 1_000_000_000;

/// The listeners of a shard.
#[derive(Debug)]
pub struct Listeners {
    listeners: Vec<Listener>,
    /// The shard that gets the next connection of the shared address.
    next_shard: usize,
    arrivals: Arrivals,
    told_of_memory: TokenBucket,
}

#[derive(Debug)]
struct Listener {
    listener: u32,
    armed: bool,
    /// When to accept again, in nanoseconds. Set after an accept that failed for lack of
    /// descriptors or memory, and when the listener has reached its rate limit.
    retry_at: Option<u64>,
    pace: TokenBucket,
}

impl Listeners {
    /// Creates the state of these listeners. Each of them accepts up to `connects_max` connections
    /// per second, and each client address may open up to `address_connects_max` per second. 0
    /// means no limit.
    pub fn new(listeners: &[u32], connects_max: u32, address_connects_max: u32) -> Self {
        let idle = |listener: &u32| {
            let pace = TokenBucket::new(connects_max, 0);
            Listener { listener: *listener, armed: false, retry_at: None, pace }
        };
        let listeners = listeners.iter().map(idle).collect();
        let arrivals = Arrivals::new(address_connects_max);
        let told_of_memory = TokenBucket::new(TOLD_OF_MEMORY_MAX, 0);
        Self { listeners, next_shard: 0, arrivals, told_of_memory }
    }

    /// Returns when the next paused listener accepts again, in nanoseconds of the monotonic clock.
    pub fn retry_at(&self) -> Option<u64> {
        self.listeners.iter().filter_map(|listener| listener.retry_at).min()
    }

    /// Returns true if an accept operation is in progress.
    pub fn any_armed(&self) -> bool {
        self.listeners.iter().any(|listener| listener.armed)
    }
}

impl<W: World> Shard<W> {
    /// Handles accept operations that have completed, and starts new ones.
    pub(crate) fn accept(&mut self) {
        for index in 0..self.completions.len() {
            let completion = self.completions[index];
            if completion.token.purpose() != Some(Purpose::Accept) {
                continue;
            }
            let now_ns = self.performer.now.ns;
            let number = completion.token.slot();
            let known = self.listeners.listeners.iter_mut().find(|known| known.listener == number);
            let listener = known.expect("only known listeners are accepted on");
            listener.armed = false;
            if completion.result >= 0 {
                listener.pace.take(1);
                let socket = self.world.accepted(completion.result);
                self.accept_socket(number, socket);
            } else if completion.result != -libc::ECANCELED {
                self.performer.stats().accept_errors.add(1);
                // EINVAL means that the host of a cluster has stopped to listen.
                let lasting =
                    [libc::EMFILE, libc::ENFILE, libc::ENOBUFS, libc::ENOMEM, libc::EINVAL];
                if lasting.contains(&-completion.result) {
                    // Another accept would fail at once. Meanwhile, connections wait in the
                    // backlog.
                    listener.retry_at = Some(now_ns + ACCEPT_BACKOFF_NS);
                }
            }
        }
        self.arm_accepts();
    }

    fn arm_accepts(&mut self) {
        if self.life >= Life::Stopping {
            return;
        }
        let now_ns = self.performer.now.ns;
        for listener in &mut self.listeners.listeners {
            if listener.armed || listener.retry_at.is_some_and(|retry_at| retry_at > now_ns) {
                continue;
            }
            let ready_at = listener.pace.ready_at(now_ns);
            listener.retry_at = (ready_at > now_ns).then_some(ready_at);
            if listener.retry_at.is_none() {
                listener.armed = true;
                let token = Token::new(Purpose::Accept, listener.listener, 0);
                self.world.accept(listener.listener, token);
            }
        }
    }

    /// Stops accepting. A connection that is accepted before the cancellation takes effect is
    /// refused with a reason.
    pub(super) fn stop_accepting(&mut self) {
        for listener in &mut self.listeners.listeners {
            listener.retry_at = None;
            if listener.armed {
                let token = Token::new(Purpose::Accept, listener.listener, 0);
                self.world.cancel(token, Token::new(Purpose::Cancel, u32::MAX, 0));
            }
        }
    }

    /// Assigns a new connection to a shard, unless its address opens too many.
    fn accept_socket(&mut self, listener: u32, socket: W::Socket) {
        let arrivals = &mut self.listeners.arrivals;
        if arrivals.is_limited()
            && let Some(address) = self.config.reception.client(self.world.peer_address(&socket))
            && !self.sessions.is_proxy(address.ip())
            && !arrivals.admit(address.ip(), self.performer.now.ns)
        {
            return self.refuse_socket(socket, TOO_FAST);
        }
        self.assign(listener, socket);
    }

    fn assign(&mut self, listener: u32, socket: W::Socket) {
        let is_shared = self.config.shared_listener.is_some_and(|first| listener >= first);
        if is_shared && self.life < Life::Stopping {
            let local = self.handoffs.local();
            let shard = local.start + self.listeners.next_shard;
            self.listeners.next_shard = (self.listeners.next_shard + 1) % local.len();
            if shard != self.config.shard {
                self.handoffs.signal(shard, Handoff::Connection(socket));
                return;
            }
        }
        self.take_on(socket);
    }

    /// Starts to serve a connection on this shard, or refuses it with a reason.
    pub(crate) fn take_on(&mut self, socket: W::Socket) {
        match self.reason_to_refuse() {
            Some(why) => self.refuse_socket(socket, why),
            None => _ = self.begin(socket),
        }
    }

    /// Passes a connection to the shard for which its greeting asks. If the kernel still refers to
    /// it, the next turn tries again.
    pub(super) fn move_to(&mut self, slot: u32, shard: usize) {
        let Some(connection) = self.connections.at(slot) else { return };
        let is_quiet = matches!(connection.receiving, Receiving::Idle | Receiving::PeerEnded)
            && connection.sending == Sending::Idle;
        if !is_quiet {
            return self.stalled.push_back(slot);
        }
        let Connection { mut socket, inbox, encryption, address, via, .. } =
            self.connections.remove(slot).expect("it was there just now");
        self.world.let_go(&mut socket);
        let moved = Moved { socket, received: inbox.bytes, encryption, address, via };
        self.handoffs.signal(shard, Handoff::Moved(Box::new(moved)));
        self.performer.stats().connections.set(self.connections.len() as u64);
        self.worked(1);
    }

    /// Serves the greeting of a connection that another shard has admitted.
    pub(super) fn take_over(&mut self, moved: Moved<W::Socket>) {
        let Moved { socket, received, encryption, address, via } = moved;
        let mut connection = Connection { encryption, address, via, ..Connection::new(socket) };
        connection.inbox.bytes = received;
        let slot = self.connections.insert(connection);
        self.performer.stats().connections.set(self.connections.len() as u64);
        match self.life {
            Life::Serving | Life::Draining => self.serve_kept(slot),
            Life::Stopping | Life::Stopped => self.turn_away(slot, DRAINING),
        }
    }

    /// Refuses a new connection with a reason. If the host already has [`TURNED_AWAY_MAX`]
    /// connections for each shard more than its limit, closes the connection without a reason,
    /// since each needs a descriptor until it ends.
    fn refuse_socket(&mut self, socket: W::Socket, why: Rejection) {
        self.performer.stats().refused.add(why.code, 1);
        let has_memory = self.performer.shed < Shed::Connections
            || self.listeners.told_of_memory.try_take(1, self.performer.now.ns);
        if has_memory && self.mean_connections() < self.config.connections_max + TURNED_AWAY_MAX {
            let slot = self.begin(socket);
            self.turn_away(slot, why);
        } else {
            self.performer.stats().connections_accepted.add(1);
            self.world.close(socket);
        }
    }

    fn begin(&mut self, socket: W::Socket) -> u32 {
        self.performer.stats().connections_accepted.add(1);
        let slot = self.connections.insert(Connection::new(socket));
        self.performer.stats().connections.set(self.connections.len() as u64);
        let limit = std::time::Duration::from_millis(self.config.greeting_ms);
        self.watch(slot, Watch::Greeting, limit.as_nanos() as u64);
        self.rearming.push(slot);
        slot
    }

    /// Returns why this shard accepts no more connections, or `None` if it does.
    fn reason_to_refuse(&self) -> Option<Rejection> {
        if self.life >= Life::Stopping {
            return Some(DRAINING);
        }
        if self.mean_connections() >= self.config.connections_max {
            return Some(TOO_MANY);
        }
        let is_spared = self.connections.len() < CONNECTIONS_SPARED;
        (self.performer.shed == Shed::Connections && !is_spared)
            .then(|| self.performer.count_shed(NO_MEMORY))
    }

    /// Returns the connections of this host for each of its shards, rounded down. The limit applies
    /// to this mean, because all clients of a queue may connect to one of many shards. Shards that
    /// accept at the same moment can exceed it by one connection each.
    fn mean_connections(&self) -> usize {
        let shards = &self.performer.stats[self.handoffs.local()];
        shards.iter().map(|it| it.connections.get() as usize).sum::<usize>() / shards.len()
    }

    /// Starts a timer for the connection in a slot. It fires after `after_ns` nanoseconds.
    pub(crate) fn watch(&mut self, slot: u32, watch: Watch, after_ns: u64) {
        let timer = ConnectionTimer { peer: self.connections.peer(slot), watch };
        self.timers.arm(self.performer.now.ns + after_ns, timer);
    }
}

/// Counts the connections of each address in the current second. An IPv6 network of 64 bits counts
/// as one address, since each of its hosts can have any number of addresses.
#[derive(Debug)]
pub struct Arrivals {
    /// Connections that an address may open per second; 0 for no limit.
    connects_max: u32,
    since_ns: u64,
    counts: HashMap<IpAddr, u32>,
}

impl Arrivals {
    /// Allows each address `connects_max` connections per second; 0 for no limit.
    pub fn new(connects_max: u32) -> Self {
        Self { connects_max, since_ns: 0, counts: HashMap::new() }
    }

    /// Returns true if there is a limit. Only then does the caller have to look up addresses.
    #[inline]
    pub fn is_limited(&self) -> bool {
        self.connects_max > 0
    }

    /// Counts a connection from this address. Returns false if the address has exceeded its limit.
    pub fn admit(&mut self, address: IpAddr, now_ns: u64) -> bool {
        if now_ns.saturating_sub(self.since_ns) >= SECOND_NS {
            self.since_ns = now_ns;
            self.counts.clear();
        }
        let count = self.counts.entry(network(address)).or_default();
        *count = count.saturating_add(1);
        *count <= self.connects_max
    }
}

fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_has_its_own_count_and_begins_anew_each_second() {
        let mut arrivals = Arrivals::new(2);
        let mut admit =
            |address: &str, now_ns| arrivals.admit(address.parse().expect("an address"), now_ns);
        let answers = ["10.0.0.1", "10.0.0.1", "10.0.0.1", "10.0.0.2", "::ffff:10.0.0.1"]
            .map(|address| admit(address, SECOND_NS));
        assert_eq!(answers, [true, true, false, true, false]);
        assert_eq!(
            ["fd00::1", "fd00::2", "fd00::3"].map(|v6| admit(v6, SECOND_NS)),
            [true, true, false]
        );
        assert!(admit("fd00:0:0:1::3", 2 * SECOND_NS - 1), "another network");
        assert!(admit("10.0.0.1", 2 * SECOND_NS), "another second");
    }
}
