//! Requests about the cluster. The gateway checks the user and passes them to the host.

use crate::queues::{Queues, Refused};
use crate::resources::{DriverInUse, Resources};
use ringway_proto::{
    ClusterStatus, JoinClusterRequest, LeaveClusterRequest, MoveLeaderRequest,
    RecoverClusterRequest, SplitClusterRequest,
};
use ringway_protocol::{Code, Rejection};
use ringway_shards::path::dispatch::Proxy;
use std::sync::Arc;
use std::sync::mpsc::{Sender, TryRecvError, channel};

/// Nanoseconds between two looks for the answer. Other threads cannot wake a future of a shard.
const LOOK_NS: u64 = 1_000_000;
/// Bytes of the longest host name with a port.
const ADDRESS_BYTES_MAX: usize = 259;

/// The host of a cluster, as its gateway needs it.
pub trait Cluster: Proxy {
    /// Takes a request without waiting. `reply` gets the answer or is dropped.
    fn ask(&self, request: Request, reply: Sender<Answer>);

    /// Returns why the host is not ready, although it serves.
    fn ailment(&self) -> Option<Rejection> {
        None
    }

    /// Returns what the host knew a moment ago, without waiting.
    fn survey(&self) -> Arc<Survey> {
        Arc::default()
    }
}

/// The cluster as one host sees it, for metrics.
#[derive(Debug, Default)]
pub struct Survey {
    /// Its id, term and members.
    pub status: ClusterStatus,
    /// The last resources of each of these members.
    pub resources: Vec<Resources>,
    /// The drivers of each of them; none for a host of an earlier version.
    pub drivers: Vec<Vec<DriverInUse>>,
    /// Their counters.
    pub counters: Vec<Vec<crate::resources::Counter>>,
}

/// A call of `ClusterService`.
#[derive(Clone, PartialEq, Debug)]
pub enum Request {
    /// Only returns the status.
    Status,
    /// Creates a cluster.
    Init,
    /// Lets this host join one.
    Join(JoinClusterRequest),
    /// Removes a member.
    Leave(LeaveClusterRequest),
    /// Lets one member lead the log and all partitions.
    Lead(MoveLeaderRequest),
    /// Lets all members lead some of the partitions.
    Balance,
    /// Divides the partitions among several Raft groups.
    Split(SplitClusterRequest),
    /// Creates a cluster from the data of this host.
    Recover(RecoverClusterRequest),
}

/// Why a request was refused.
pub type Refusal = (Code, String);
/// The status after a request.
pub type Answer = Result<ClusterStatus, Refusal>;

impl Request {
    /// Returns the name of a change, as in the paths of HTTP and in the audit log.
    pub fn change(&self) -> Option<&'static str> {
        match self {
            Self::Status => None,
            Self::Init => Some("init"),
            Self::Join(_) => Some("join"),
            Self::Leave(_) => Some("leave"),
            Self::Lead(_) => Some("lead"),
            Self::Balance => Some("balance"),
            Self::Split(_) => Some("split"),
            Self::Recover(_) => Some("recover"),
        }
    }
}

impl Queues {
    /// Carries out a request, if the user may make it.
    pub(crate) async fn ask_cluster(&self, request: Request) -> Result<ClusterStatus, Refused> {
        self.session.check_cluster(request.change())?;
        let single = "this server is no host of a cluster: start it with --cluster-listen";
        let cluster = self.shard.cluster.as_ref().ok_or(Refused::new(Code::Unsupported, single))?;
        if let Request::Join(JoinClusterRequest { member, .. })
        | Request::Leave(LeaveClusterRequest { member })
        | Request::Lead(MoveLeaderRequest { member }) = &request
        {
            let port = member.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
            if port.is_none() || member.len() > ADDRESS_BYTES_MAX {
                return Err(Refused::option(
                    "member is the HOST:PORT of a host's --cluster-listen",
                ));
            }
        }
        let (reply, answer) = channel();
        cluster.ask(request, reply);
        loop {
            match answer.try_recv() {
                Ok(answer) => return answer.map_err(|(code, why)| Refused::new(code, why)),
                Err(TryRecvError::Empty) => self.session.executor().sleep(LOOK_NS).await,
                Err(_) => return Err(Refused::new(Code::Draining, "the host is busy or ending")),
            }
        }
    }

    /// Returns an error if the plane only stands in for the leader of a cluster.
    pub(crate) fn check_leader(&self) -> Result<(), Refused> {
        let refusal = self.shard.cluster.as_ref().and_then(|cluster| cluster.refusal());
        refusal.map_or(Ok(()), |why| Err(why.into()))
    }

    /// Returns true for a name under which browsers are served. Followers pass their clients on.
    pub(crate) fn is_own_name(&self, name: &str) -> bool {
        let has_name = |address: &String| {
            address.rsplit_once(':').is_some_and(|it| it.0.eq_ignore_ascii_case(name))
        };
        let has_member = |survey: Arc<Survey>| {
            survey.status.members.iter().any(|it| has_name(&it.address) || has_name(&it.clients))
        };
        self.shard.config.names.iter().any(|known| known.eq_ignore_ascii_case(name))
            || self.shard.cluster.as_ref().is_some_and(|cluster| has_member(cluster.survey()))
    }
}
