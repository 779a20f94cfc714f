//! Gateways let clients that do not speak the native protocol use the same queues.
//!
//! The shard accepts, receives, sends, limits and closes a gateway's connection with the same code
//! as any other connection. The only difference is that the received bytes go to a [`Session`]. A
//! future of the gateway reads and answers them, and the shard's [executor](crate::executor) runs
//! this future. To use a queue, the future writes frames of the native protocol into memory. The
//! shard dispatches them as if the connection had sent them, and passes the replies to the future.
//! So a gateway reaches a queue without knowing its shard, and the data plane does not know HTTP.

mod held;
mod owner;
mod requests;
mod session;

use std::cell::{Cell, RefCell};
use std::fmt::Debug;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;

use ringway_protocol::{BlobId, Code, LeaseId, QueueId, Rejection};

use crate::executor::{Handle, Task};
use crate::limits::{GATEWAY_ALONE_AFTER_NS, GATEWAY_ALONE_NS, GATEWAY_NS};
use crate::queue::Headroom;
use crate::queue::partitions::Partitions;
use crate::stats::ShardStats;
use crate::users::Gate;
use crate::world::Now;

pub use self::held::{Listing, Unsent};
pub use self::owner::SessionOwner;
pub(crate) use self::requests::Frames;
pub use self::requests::{OwnedReply, PendingReply, Refusal};
pub(crate) use self::session::Visitor;
pub use self::session::{Progress, Session};

/// Turns away a connection because of its client. Other refusals with this code mean overload.
pub const TOO_FAST: Rejection = Rejection::new(
    Code::TooManyConnections,
    "this address makes more connections a second than it may: wait before the next one",
);

/// Returns true if the first bytes of a connection begin TLS and offer HTTP/1.1, as those of
/// Prometheus and of health checks do. Clients of the native protocol and of gRPC do not offer it.
pub fn offers_https(first: &[u8]) -> bool {
    const OFFER: &[u8] = b"\x08http/1.1";
    first.starts_with(&[0x16, 3]) && first.windows(OFFER.len()).any(|bytes| bytes == OFFER)
}

/// The ports on which a plane has its gateway.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum GatewayPorts {
    /// Every port, in addition to the native protocol.
    #[default]
    All,
    /// Only this port. The other ports speak only the native protocol.
    Own(SocketAddr),
    /// No port. Clients that try to use the gateway get an answer that says so.
    None,
}

impl GatewayPorts {
    /// Returns true if these include the port at which a connection has arrived.
    pub(crate) fn has(self, own_address: impl FnOnce() -> Option<SocketAddr>) -> bool {
        let Self::Own(gateway) = self else { return self == Self::All };
        own_address().is_some_and(|own| {
            let is_its_host = gateway.ip().is_unspecified() || own.ip() == gateway.ip();
            is_its_host && own.port() == gateway.port()
        })
    }
}

/// A gateway for another protocol, which the program passes to a plane.
pub trait Gateway: Debug + Send + Sync {
    /// Opens the gateway on a shard. This is called once on each shard's thread, and the result
    /// stays there.
    fn open(&self, executor: &Handle) -> Box<dyn Acceptor>;

    /// Returns the whole answer to a request for a path while the server restores its queues, or
    /// `None` if the request should wait. `sentence` says how far the server is.
    fn answer_while_restoring(&self, _path: &str, _sentence: &str) -> Option<Vec<u8>> {
        None
    }

    /// Returns true if SQS may remove the built-in limits on the size of a stored queue. That is
    /// wrong if an operator has chosen these values as the defaults of the server.
    fn lifts_limits(&self) -> bool {
        true
    }

    /// Returns the source of what needs attention beside the shards, such as a host that is down.
    fn findings(&self) -> Option<Findings> {
        None
    }
}

/// Returns entries for the list of what needs attention, and how many more hosts of a cluster may
/// fail. A shard calls it, so it must not wait.
pub type Findings = Box<dyn Fn() -> (Vec<ringway_requests::attention::Entry>, Option<i32>)>;

/// The gateway on one shard.
pub trait Acceptor {
    /// Returns the task that serves a connection. It must end soon after [`Session::ending`].
    fn accept(&self, session: Session) -> Task;

    /// Returns the answer to a connection that begins with these bytes on a port without this
    /// gateway.
    fn refuse(&self, first: [u8; 4]) -> Vec<u8>;

    /// Called when a session on another shard has settled `messages` messages of a lease, and has
    /// reported it with [`Session::tell_settled`].
    fn note_settled(&self, lease: LeaseId, messages: u32);

    /// Returns true if this is the address of a proxy, which many clients share.
    fn is_proxy(&self, _address: IpAddr) -> bool {
        false
    }

    /// Returns for how many milliseconds a new connection may stay unused, if that is longer than
    /// the time for a greeting.
    fn unused_ms(&self) -> u64 {
        0
    }
}

/// The gateway of one shard, and what its sessions have requested from the shard.
pub(crate) struct Sessions {
    acceptor: Option<Box<dyn Acceptor>>,
    shared: Rc<Shared>,
    /// When a connection of the native protocol was last served, in nanoseconds.
    native_ns: u64,
}

/// The state that a shard shares with its sessions.
#[derive(Default)]
pub(crate) struct Shared {
    executor: Handle,
    /// The number of this shard.
    shard: usize,
    partitions: Partitions,
    headroom: Arc<Headroom>,
    /// The bytes that the exports and listings of this shard hold.
    listings_bytes: Cell<usize>,
    /// Lets clients in.
    gate: Rc<Gate>,
    /// The counters of all shards.
    stats: Arc<[ShardStats]>,
    /// The shard's share of the connections of its host.
    connections_max: usize,
    /// True if no connection of the native protocol needs the shard.
    is_alone: Cell<bool>,
    is_draining: Cell<bool>,
    /// True if every put is refused for lack of memory.
    sheds_puts: Cell<bool>,
    /// The bytes that unfinished requests may have, once the shard has said so.
    unfinished_bytes_max: Cell<Option<usize>>,
    /// True if puts to stored queues are refused for lack of room on the disk.
    is_disk_full: Cell<bool>,
    lacks_files: Cell<bool>,
    damages: Cell<u64>,
    /// Connections whose sessions have requests for the shard, by the number of the peer.
    calling: RefCell<Vec<u64>>,
    /// Blobs to delete, because no message will refer to them.
    given_up_blobs: RefCell<Vec<BlobId>>,
    /// Leases whose messages did not reach their client.
    undelivered: RefCell<Vec<(QueueId, LeaseId)>>,
    /// Settled messages to report to gateways of other shards: shard, lease, number of messages.
    settled: RefCell<Vec<(usize, LeaseId, u32)>>,
}

impl Debug for Shared {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Shared").field("shard", &self.shard).finish_non_exhaustive()
    }
}

impl Shared {
    /// Returns true if more than half of the allowed connections are open.
    fn is_crowded(&self) -> bool {
        let open: u64 = self.stats.iter().map(|it| it.connections.get()).sum();
        2 * open as usize > self.connections_max.saturating_mul(self.stats.len())
    }

    /// Returns the messages of a lease to their queue, because they did not reach the client.
    fn give_back(&self, lease: Option<(QueueId, LeaseId)>) {
        if lease.is_some() {
            self.undelivered.borrow_mut().extend(lease);
            self.executor.run_again();
        }
    }
}

impl Sessions {
    /// Creates the state of a shard without a gateway. `stats` contains the counters of all shards.
    pub fn new(
        shard: usize,
        connections_max: usize,
        partitions: Partitions,
        headroom: Arc<Headroom>,
        (gate, stats): (Rc<Gate>, Arc<[ShardStats]>),
        executor: &Handle,
    ) -> Self {
        let executor = executor.clone();
        let shared = Shared {
            shard,
            connections_max,
            partitions,
            headroom,
            gate,
            stats,
            executor,
            ..Shared::default()
        };
        Self { acceptor: None, shared: Rc::new(shared), native_ns: 0 }
    }

    /// Returns what lets clients in.
    pub fn gate(&self) -> &Gate {
        &self.shared.gate
    }

    pub fn open(&mut self, gateway: &dyn Gateway) {
        self.acceptor = Some(gateway.open(&self.shared.executor));
    }

    /// Begins to serve a connection. Returns `None` if there is no gateway. With `turned_away`, the
    /// client only gets this refusal.
    pub fn accept(
        &self,
        peer: u64,
        turned_away: Option<Rejection>,
        visitor: Visitor,
    ) -> Option<SessionOwner> {
        let session = Session::new(peer, self.shared.clone(), (turned_away, visitor));
        let owner = SessionOwner::new(&session);
        self.shared.executor.spawn(self.acceptor.as_ref()?.accept(session));
        Some(owner)
    }

    /// Returns the answer of [`Acceptor::refuse`], or `None` if there is no gateway.
    pub fn refuse(&self, first: [u8; 4]) -> Option<Vec<u8>> {
        Some(self.acceptor.as_ref()?.refuse(first))
    }

    /// See [`Acceptor::is_proxy`].
    pub fn is_proxy(&self, address: IpAddr) -> bool {
        self.acceptor.as_ref().is_some_and(|it| it.is_proxy(address))
    }

    /// Returns true if a connection that has been unused for so long may stay.
    pub fn keeps_unused(&self, ms: u64) -> bool {
        self.acceptor.as_ref().is_some_and(|it| ms < it.unused_ms()) && !self.shared.is_crowded()
    }

    /// Returns true if a gateway was opened.
    pub fn has_gateway(&self) -> bool {
        self.acceptor.is_some()
    }

    /// Notes that a connection of the native protocol was served, which needs a share of the
    /// shard's time.
    #[inline]
    pub fn note_native(&mut self, now: Now) {
        self.native_ns = now.ns;
    }

    /// Returns true if no connection of the native protocol is busy.
    pub fn are_alone(&self, now: Now) -> bool {
        now.ns.saturating_sub(self.native_ns) > GATEWAY_ALONE_AFTER_NS
    }

    /// Updates the state of the shard for its sessions. Returns how many nanoseconds of this turn
    /// the futures may use; `None` means no limit.
    pub fn begin_turn(&self, now: Now, is_draining: bool, sheds_puts: bool) -> Option<u64> {
        let is_alone = self.are_alone(now);
        self.shared.is_alone.set(is_alone);
        self.shared.is_draining.set(is_draining);
        self.shared.sheds_puts.set(sheds_puts);
        self.acceptor.as_ref().map(|_| if is_alone { GATEWAY_ALONE_NS } else { GATEWAY_NS })
    }

    /// Tells the sessions how many bytes their unfinished requests may have together.
    pub fn limit_unfinished(&self, bytes: usize) {
        self.shared.unfinished_bytes_max.set(Some(bytes));
    }

    /// Tells the sessions whether the disk is full.
    pub fn note_disk(&self, is_full: bool, lacks_files: bool) {
        self.shared.lacks_files.set(lacks_files);
        self.shared.is_disk_full.set(is_full);
    }

    /// Tells the sessions how often damaged payloads were found.
    pub fn note_damages(&self, damages: u64) {
        self.shared.damages.set(damages);
    }

    pub fn given_up_blobs(&self) -> Vec<BlobId> {
        self.shared.given_up_blobs.take()
    }

    pub fn undelivered(&self) -> Vec<(QueueId, LeaseId)> {
        self.shared.undelivered.take()
    }

    /// Takes the settled messages to report to gateways of other shards: shard, lease, number of
    /// messages.
    pub fn settled(&self) -> Vec<(usize, LeaseId, u32)> {
        self.shared.settled.take()
    }

    /// Reports settled messages to the gateway. See [`Acceptor::note_settled`].
    pub fn note_settled(&self, lease: LeaseId, messages: u32) {
        self.acceptor.iter().for_each(|acceptor| acceptor.note_settled(lease, messages));
    }

    /// Takes the next connection whose session has requests for the shard.
    pub fn next_call(&self) -> Option<u64> {
        self.shared.calling.borrow_mut().pop()
    }
}
