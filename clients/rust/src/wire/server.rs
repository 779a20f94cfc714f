//! What the reply to a greeting says about its server, and how that leads to further connections.

use ringway_protocol::greeting::{ClusterId, ServerId, Welcome};

/// A server as one connection has found it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Server {
    /// The address at which it has answered.
    pub(crate) address: String,
    pub(crate) welcome: Welcome,
}

/// How to reach a shard directly.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Way {
    /// In the order in which they are tried. There are none if the shard cannot be reached.
    pub addresses: Vec<String>,
    /// Whether the first of them is the one that has answered before.
    pub is_known: bool,
    pub shard: u16,
    /// Whether the client can do without the connection, so that the server may keep its room.
    pub is_optional: bool,
    queues: Queues,
}

/// Equal for two connections that lead to the same queues.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Queues {
    Cluster(ClusterId),
    /// A single server, from its start to its end.
    Start(u64),
}

impl Server {
    /// The server's limits, its shards and its partitions.
    pub fn welcome(&self) -> &Welcome {
        &self.welcome
    }

    /// Its data directory, host, start and version.
    pub fn id(&self) -> &ServerId {
        &self.welcome.server
    }

    /// Returns true if both connections lead to the same queues.
    pub fn is_same(&self, other: &Self) -> bool {
        self.queues() == other.queues()
    }

    /// Identifies its queues. The number stays the same through a restart or a failover that keeps
    /// them.
    pub(crate) fn dataset(&self) -> u64 {
        if self.id().data_ms == 0 { self.id().start } else { self.id().data_ms }
    }

    /// Returns true if both connections arrive at one host, and end at one start of one host.
    pub(crate) fn has_same_path(&self, other: &Self) -> bool {
        let path = |id: &ServerId| (id.via, id.host, id.start);
        path(self.id()) == path(other.id())
    }

    /// Returns true if a follower passes the connection on.
    pub(crate) fn is_passed_on(&self) -> bool {
        self.id().via != self.id().host
    }

    /// Returns the address of each shard's host. They change with the leaders.
    pub(crate) fn places(&self) -> &[String] {
        &self.id().shard_hosts
    }

    pub(crate) fn way_to(&self, shard: usize) -> Way {
        let (here, queues) = (usize::from(self.welcome.shard), self.queues());
        let (own, host) = (self.address.as_str(), self.places()[shard].as_str());
        let is_known = !self.is_passed_on() && host == self.places()[here];
        let addresses = match is_known {
            true => [own, host],
            false if shard == here => [host, ""],
            false => [host, own],
        };
        let mut addresses = Vec::from(addresses.map(str::to_owned));
        addresses.retain(|address| !address.is_empty());
        addresses.dedup();
        Way { addresses, is_known, shard: shard as u16, is_optional: true, queues }
    }

    fn queues(&self) -> Queues {
        match self.welcome.cluster.id {
            0 => Queues::Start(self.id().start),
            _ => Queues::Cluster(self.welcome.cluster),
        }
    }
}

impl Way {
    /// Fails with a reason unless a connection has arrived where the way should lead.
    pub fn check(&self, found: &Server) -> Result<(), &'static str> {
        if found.queues() != self.queues {
            Err("another server answers at the address of the shard")
        } else if self.shard != found.welcome.shard {
            Err("the shard is on another host")
        } else {
            Ok(())
        }
    }
}
