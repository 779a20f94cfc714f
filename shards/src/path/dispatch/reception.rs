//! Handles the first frame of a connection: checks the greeting, and answers with everything that a
//! client needs to know.

use std::net::SocketAddr;
use std::sync::Arc;

use ringway_protocol::greeting::{
    ClusterId, Greet, ONE_PORT_VERSION, ServerId, Welcome, wanted_shard,
};
use ringway_protocol::limits::{FRAME_BYTES_MAX, PAYLOAD_BYTES_MAX, TAKE_MESSAGES_MAX};
use ringway_protocol::{Code, Frame, Header, Kind, Rejection};

use super::{Dispatcher, stall};
use crate::limits::{REQUESTS_IN_FLIGHT_MAX, WAIT_BYTES_MAX};
use crate::origin::{Identity, Interface};
use crate::path::connection::{Connection, Phase, Stall};
use crate::path::decode::Flow;
use crate::users::{Audit, Credentials, NO_ROOM_FOR_OPTIONAL, Table};

/// The bit in the `stream` of a greeting with which a client says that it can do without the
/// connection.
const OPTIONAL: u32 = 1 << 31;

/// Refuses a connection whose first frame is not a greeting.
pub const NOT_A_GREETING: Rejection = Rejection::new(
    Code::NotGreeted,
    "expected a greeting: a frame of kind 1 whose body starts with RWAY (see docs/protocol.md)",
);

/// The settings for checking and answering greetings, and the limit on a connection's puts.
#[derive(Clone, Debug, Default)]
pub struct Reception {
    /// The token with which a client may do everything; empty if there is none.
    pub token: Vec<u8>,
    /// The table of users at the start of the server.
    pub users: Arc<Table>,
    /// Where logins, refusals and changes are reported.
    pub audit: Option<Audit>,
    /// See [`ServerId::start`].
    pub start: u64,
    /// Milliseconds of silence after which a peer is probed.
    pub heartbeat_ms: u32,
    /// Messages that a connection may put per second; 0 for no limit.
    pub connection_puts_max: u32,
    /// Passes connections of clients on to the plane, if it is part of a cluster.
    pub proxy: Option<Arc<dyn Proxy>>,
}

/// A part of this process that connects to the plane on behalf of clients.
pub trait Proxy: std::fmt::Debug + Send + Sync {
    /// Returns the address of the client if the connection from `peer` was opened by the proxy.
    fn client(&self, peer: SocketAddr) -> Option<SocketAddr>;

    /// Returns the reason for refusing all greetings, if the plane only stands in for a leader.
    fn refusal(&self) -> Option<Rejection>;

    /// Returns true if the connection from `peer` ends because the way to its client has failed,
    /// and not the client.
    fn is_cut_off(&self, _peer: SocketAddr) -> bool {
        false
    }

    /// Returns true if the connection from `peer` has come through another host.
    fn is_remote(&self, _peer: SocketAddr) -> bool {
        false
    }

    /// Returns why the host is not ready through which the connection from `peer` has come.
    fn unready(&self, _peer: SocketAddr) -> Option<Rejection> {
        None
    }

    /// Returns the cluster whose queues the plane has.
    fn cluster(&self) -> ClusterId {
        ClusterId::default()
    }

    /// Returns the addresses at which clients reach the hosts of that cluster.
    fn hosts(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the number of this host: see [`ServerId::host`].
    fn host(&self) -> u64 {
        0
    }

    /// Returns the number of the other host through which the connection from `peer` has come.
    fn via(&self, _peer: SocketAddr) -> Option<u64> {
        None
    }

    /// See [`ServerId::shard_hosts`].
    fn shard_hosts(&self) -> Vec<String> {
        Vec::new()
    }
}

impl Reception {
    /// Returns the address of the client whose connection comes from `peer`.
    pub fn client(&self, peer: Option<SocketAddr>) -> Option<SocketAddr> {
        self.proxy.as_ref().zip(peer).and_then(|(proxy, peer)| proxy.client(peer)).or(peer)
    }
}

impl<S> Dispatcher<'_, S> {
    #[cold]
    pub(super) fn greet(&mut self, connection: &mut Connection<S>, frame: Frame<'_>) -> Flow {
        if let Some(shard) = self.other_shard_wanted(frame) {
            return stall(connection, Stall::Moving(shard));
        }
        match self.welcome(connection, frame) {
            Ok(welcome) => {
                let Header { stream, request, .. } = frame.header;
                let header = Header::reply(Kind::Greet, Code::Ok, stream, request);
                let out = &mut connection.outbox.bytes;
                ringway_protocol::frame::write(out, header, |out| welcome.encode(out));
                connection.phase = Phase::Ready;
                Flow::Welcomed
            }
            Err(why) => {
                if why != NO_ROOM_FOR_OPTIONAL {
                    self.performer.stats().refused.add(why.code, 1);
                }
                connection.end_service(Some(why));
                Flow::Close
            }
        }
    }

    /// Returns the shard for which a greeting asks, if that is another one of this host.
    fn other_shard_wanted(&self, frame: Frame<'_>) -> Option<usize> {
        (frame.header.kind == Kind::Greet as u8).then_some(())?;
        let version = Greet::decode(frame.body).and_then(|greet| greet.agree()).ok()?;
        let shard = wanted_shard(version, frame.header.stream)?;
        (shard != self.performer.shard && self.handoffs.local().contains(&shard)).then_some(shard)
    }

    /// Returns true if this host has half of its connections, apart from the one that greets.
    fn is_half_full(&self) -> bool {
        let shards = &self.performer.stats[self.handoffs.local()];
        let open: usize = shards.iter().map(|it| it.connections.get() as usize).sum();
        2 * open.saturating_sub(1) >= self.performer.connections_max.saturating_mul(shards.len())
    }

    fn identify(&self, connection: &Connection<S>) -> ServerId {
        let mut server = ServerId::default();
        server.data_ms = self.performer.data_created_ms.unwrap_or(0);
        (server.start, server.program) = (self.reception.start, env!("CARGO_PKG_VERSION").into());
        if let Some(proxy) = &self.reception.proxy {
            (server.host, server.shard_hosts) = (proxy.host(), proxy.shard_hosts());
            server.via = connection.via.map_or(server.host, u64::from);
        }
        server
    }

    fn welcome(
        &self,
        connection: &mut Connection<S>,
        frame: Frame<'_>,
    ) -> Result<Welcome, Rejection> {
        if frame.header.kind != Kind::Greet as u8 {
            return Err(NOT_A_GREETING);
        }
        if frame.header.code != 0 {
            return Err(Rejection::malformed("the code of a request is not zero"));
        }
        let greet = Greet::decode(frame.body)?;
        let version = greet.agree()?;
        if let Some(why) = self.reception.proxy.as_ref().and_then(|proxy| proxy.refusal()) {
            return Err(why);
        }
        let is_optional = version >= ONE_PORT_VERSION && frame.header.stream & OPTIONAL != 0;
        if is_optional && self.is_half_full() {
            return Err(NO_ROOM_FOR_OPTIONAL);
        }
        let (gate, address) = (&self.performer.gate, connection.address);
        let names = if gate.is_open() { Vec::new() } else { connection.names() };
        let (user, seat) =
            gate.admit(Credentials { token: greet.token, names: &names, address }, is_optional)?;
        connection.identity = Identity { user, interface: Interface::Native };
        (connection.seat, connection.greeted) = (seat, (version, frame.header.stream));
        let (partitions, proxy) =
            (self.performer.stores.partitions(), self.reception.proxy.as_ref());
        Ok(Welcome {
            version,
            shard: self.performer.shard as u16,
            frame_bytes_max: FRAME_BYTES_MAX as u32,
            payload_bytes_max: PAYLOAD_BYTES_MAX as u32,
            take_messages_max: TAKE_MESSAGES_MAX,
            requests_in_flight_max: REQUESTS_IN_FLIGHT_MAX,
            wait_bytes_max: WAIT_BYTES_MAX as u32,
            heartbeat_ms: self.reception.heartbeat_ms,
            shards: partitions.shards(),
            partitions: (0..partitions.count()).map(|it| partitions.shard(it) as u8).collect(),
            cluster: proxy.map(|it| it.cluster()).unwrap_or_default(),
            hosts: proxy.map(|it| it.hosts()).unwrap_or_default(),
            server: self.identify(connection),
        })
    }
}
