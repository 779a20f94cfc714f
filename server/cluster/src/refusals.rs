//! Why a host serves no queues, or is not ready, in the words that clients get.

use ringway_protocol::{Code, Rejection};

/// Released clients know this code, and try again or elsewhere.
const fn unavailable(sentence: &'static str) -> Rejection {
    Rejection::new(Code::Draining, sentence)
}

pub const NO_MEMBER: Rejection = unavailable(
    "this host is no member of a cluster yet: run `ringway cluster init` or `ringway cluster join`",
);
pub const NO_MAJORITY: Rejection = unavailable(
    "this host reaches no majority of its cluster: `ringway cluster ls` shows the missing hosts, \
     and its log why; if they are lost, see `ringway cluster recover`",
);
pub const ELECTING: Rejection =
    unavailable("the cluster is electing or starting its leader: try again");
pub const NO_GROUP_LEADER: Rejection = unavailable(
    "some partitions have no leader, because their Raft group has no majority: see `ringway \
     cluster ls`",
);
pub const OTHER_SECRET: Rejection = unavailable(crate::wire::OTHER_SECRET);
pub const LACKS_FILES: Rejection = unavailable(
    "files of this host's data directory were deleted: start it with an empty one, and let it join",
);
pub const REMOVED: Rejection =
    unavailable("this host has left its cluster: it needs an empty data directory to join again");
pub const OUTDATED: Rejection = unavailable(
    "the data directory of this host has lost changes that it had confirmed: start the host with \
     an empty one, and run `ringway cluster join`; `recover` restores a lost cluster from it",
);
pub const RESTORED: Rejection = unavailable(
    "this host has started from a backup and waits for all members, since one may have newer data: \
     start them; if they are lost, see `ringway cluster recover`",
);
pub const MOVED: Rejection = unavailable(
    "the data directory belongs to a member with another --cluster-listen: use its address, or \
     join with an empty directory and remove the old address with `ringway cluster leave`; \
     `recover` restores a lost cluster from it",
);
pub const CLAIMED: Rejection = unavailable(
    "two clusters have a member at the address of this host, so it serves neither: \
     docs/cluster.md says how to keep its messages, and how to let it join again",
);
pub const ERASED: Rejection = unavailable(
    "this host is no member of a cluster yet, but one has a member at its address: run `ringway \
     cluster join`",
);
pub const CANNOT_WRITE: Rejection = unavailable(
    "the disk of this host is full or stalled, so it does not keep up with its cluster",
);
pub const BEHIND: Rejection =
    unavailable("this host is copying the queues from the leader of its cluster");

// Why a host with --cluster-hosts is no member yet.
pub const FORMING: Rejection = unavailable("the hosts are forming their cluster: try again");
pub const JOINING: Rejection =
    unavailable("this host is joining its cluster, whose leader has to reach it: try again");
pub const UNANSWERED: Rejection = unavailable(
    "a new cluster needs an answer of all --cluster-hosts, since a silent one may have the queues: \
     start the missing hosts",
);
pub const LEADERLESS: Rejection = unavailable(
    "the cluster of the other hosts has no majority, so this host cannot join: start its missing \
     hosts, or run `ringway cluster recover` on a host that has the queues",
);
pub const DIVIDED: Rejection = unavailable(
    "the other hosts belong to different clusters: stop those of the wrong one, or run `ringway \
     cluster join`",
);
pub const OTHER_LIST: Rejection =
    unavailable("the hosts have different --cluster-hosts: give all of them the same list");
pub const OLDER: Rejection = unavailable(
    "some hosts run an older version, which could not read the new cluster: upgrade them",
);
pub const COPIED: Rejection = unavailable(
    "several hosts have copies of one data directory: start all but one of them with an empty one",
);
pub const SEVERAL_WITH_QUEUES: Rejection = unavailable(
    "several hosts have stored queues without a cluster, which can keep those of only one: start \
     the others with an empty data directory",
);
pub const OWN_QUEUES: Rejection = unavailable(
    "this host has stored queues without a cluster, and would lose them if it joined the other \
     hosts: start it with an empty data directory",
);
