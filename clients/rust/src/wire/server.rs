//! What the reply to a greeting says about its server, and how that leads to further connections.

use ringway_protocol::greeting::{ClusterId, Membership, ServerId, Welcome};

/// A server as one connection has found it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Server {
    /// The address at which it has answered.
    pub(crate) address: String,
    pub(crate) welcome: Welcome,
    /// `None` if the server is too old to name it.
    pub(crate) cluster: Option<ClusterId>,
    /// The hosts of that cluster.
    pub(crate) hosts: Vec<String>,
    /// `None` if the server is too old to identify itself.
    pub(crate) id: Option<ServerId>,
}

/// How to reach a shard directly.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Way {
    /// In the order in which they are tried. There are none if the shard cannot be reached.
    pub addresses: Vec<String>,
    /// Whether the first of them is the one that has answered before.
    pub is_known: bool,
    /// The shard to ask for; `None` if the address is its own port.
    pub shard: Option<u16>,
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
    /// A single server that is too old to say more.
    Unknown,
}

impl Server {
    pub(crate) fn new(
        address: &str,
        (welcome, Membership { cluster, hosts }, id): (Welcome, Membership, Option<ServerId>),
    ) -> Self {
        Self { address: address.to_owned(), welcome, cluster, hosts, id }
    }

    /// The server's limits, its shards and its partitions.
    pub fn welcome(&self) -> &Welcome {
        &self.welcome
    }

    /// Its data directory, host, start and version; `None` before version 6 of the protocol.
    pub fn id(&self) -> Option<&ServerId> {
        self.id.as_ref()
    }

    /// Returns true if both connections lead to the same queues.
    pub fn is_same(&self, other: &Self) -> bool {
        self.queues() == other.queues()
    }

    /// Identifies its queues. The number stays the same through a restart or a failover that keeps
    /// them. `None` before version 6 of the protocol.
    pub(crate) fn dataset(&self) -> Option<u64> {
        self.id.as_ref().map(|id| if id.data_ms == 0 { id.start } else { id.data_ms })
    }

    /// Returns true if both connections arrive at one host, and end at one start of one host.
    pub(crate) fn has_same_path(&self, other: &Self) -> bool {
        let path = |it: &Self| it.id.as_ref().map(|id| (id.via, id.host, id.start));
        path(self) == path(other)
    }

    /// Returns true if a follower passes the connection on. An old cluster does not say that.
    pub(crate) fn may_be_passed_on(&self) -> bool {
        self.id.as_ref().map_or(matches!(self.queues(), Queues::Cluster(_)), |id| id.via != id.host)
    }

    /// Returns the address of each shard and of its host. They change with the leaders.
    pub(crate) fn places(&self) -> impl Iterator<Item = (&str, &str)> {
        let shards = self.welcome.shards.iter().enumerate();
        shards.map(|(shard, own)| (own.as_str(), self.host_of(shard)))
    }

    pub(crate) fn way_to(&self, shard: usize) -> Way {
        let (here, queues) = (usize::from(self.welcome.shard), self.queues());
        let (own, host) = (self.address.as_str(), self.host_of(shard));
        let is_known = self.id.is_some() && !self.may_be_passed_on() && host == self.host_of(here);
        let addresses = match &self.id {
            None => [self.welcome.shards[shard].as_str(), ""],
            Some(_) if is_known => [own, host],
            Some(_) if shard == here => [host, ""],
            Some(_) => [host, own],
        };
        let mut addresses = Vec::from(addresses.map(str::to_owned));
        addresses.retain(|address| !address.is_empty());
        addresses.dedup();
        let shard = self.id.as_ref().map(|_| shard as u16);
        Way { addresses, is_known, shard, is_optional: shard.is_some(), queues }
    }

    fn host_of(&self, shard: usize) -> &str {
        self.id.as_ref().map_or("", |id| &id.shard_hosts[shard])
    }

    fn queues(&self) -> Queues {
        match (self.cluster.filter(|cluster| cluster.id != 0), &self.id) {
            (Some(cluster), _) => Queues::Cluster(cluster),
            (None, Some(id)) => Queues::Start(id.start),
            (None, None) => Queues::Unknown,
        }
    }
}

impl Way {
    /// Fails with a reason unless a connection has arrived where the way should lead.
    pub fn check(&self, found: &Server) -> Result<(), &'static str> {
        if found.queues() != self.queues {
            Err("another server answers at the address of the shard")
        } else if found.id.is_some() && self.shard.is_some_and(|it| it != found.welcome.shard) {
            Err("the shard is on another host")
        } else {
            Ok(())
        }
    }
}
