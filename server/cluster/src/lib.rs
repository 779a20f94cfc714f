//! Replicates the queues of a plane to three or five hosts, with Raft.
//!
//! The shards that lead a partition carry out its requests and propose their changes. Replies leave
//! when a majority has synced them. The other hosts apply the committed changes, so that each of
//! them can take over at once. The leader of the log also leads all partitions, unless the cluster
//! is balanced. A split cluster has further Raft groups, each with some of the partitions. The
//! decisions 0015, 0016 and 0025 in `docs/decisions/` have the reasons.
//!
//! | part | purpose |
//! |---|---|
//! | [`coordinator`] | decides members, placement, layouts and health, with the node of group 0 |
//! | [`group`] | lets the node of a further group follow the coordinator |
//! | [`node`] | one host's part in one Raft group; it has no thread, socket or clock |
//! | [`mod@log`], [`entries`], [`checkpoint`] | what a node stores |
//! | [`jobs`] | what a node has other threads write to the disk |
//! | [`roster`], [`wire`] | the members, and what they send each other |
//! | [`placement`], [`planning`] | which hosts store each group of a split cluster, and why |
//! | [`offers`], [`summary`] | how one plane begins from the groups of a split cluster |
//! | `bindings` | which names may be published while one of these groups is absent |
//! | `trial` | whether a host has all that a split needs |
//! | [`backup`] | how the directories of these groups are copied together |
//! | `refusals` | what clients are told by a host that does not serve |
//! | [`host`] | the threads and sockets around a node and its plane |

pub mod backup;
mod bindings;
pub mod checkpoint;
pub mod coordinator;
pub mod entries;
pub mod group;
pub mod host;
pub mod jobs;
pub mod limits;
pub mod log;
pub mod node;
pub mod offers;
pub mod placement;
pub mod planning;
mod refusals;
pub mod roster;
pub mod summary;
mod trial;
pub mod wire;
