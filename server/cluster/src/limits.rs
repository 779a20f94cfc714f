//! The times and sizes of a cluster, each with its reason.

use ringway_shards::storage::upkeep::STEP;
use std::time::Duration;

/// The unit of time of a node, and the pause between two heartbeats of the leader.
pub const TICK: Duration = Duration::from_millis(100);
/// A follower asks for votes after so many ticks without the leader, or up to twice as many.
pub const ELECTION_TICKS: u64 = 5;
/// Ticks between two reports of a host to all others, and between two attempts at anything.
pub const REPEAT_TICKS: u64 = 10;
/// Ticks of silence after which a follower's tunnels end. Its clients turn to other hosts by then.
pub const TUNNEL_TICKS: u64 = REPEAT_TICKS + REPEAT_TICKS / 2;
/// Ticks of silence after which a host counts as unreachable: two reports may be lost.
pub const SILENT_TICKS: u64 = 3 * REPEAT_TICKS;
/// Ticks between two questions of a host that forms its cluster.
pub const ASKING_TICKS: u64 = 2;
/// Ticks after its start in which a host founds no cluster on request: members that miss it report
/// twice in this time.
pub const LISTENING_TICKS: u64 = 2 * REPEAT_TICKS;
/// Ticks that requests wait for a majority before they are refused: several elections.
pub const MAJORITY_TICKS: u64 = 50;
/// Ticks that a write may take before the disk counts as stalled. Busy disks need up to a second.
pub const STALLED_TICKS: u64 = 20;
/// Ticks that the shards get for their last replies before another host leads.
pub const PARTING_TICKS: u64 = 2;
/// The same if they still owe replies then, and no host has failed.
pub const LAST_REPLY_TICKS: u64 = 10;
/// Ticks of silence between the leader and a host that leads partitions, after which both give up.
/// The host gets twice as many to begin.
pub const LAYOUT_TICKS: u64 = 2 * ELECTION_TICKS;
/// Ticks after which a host repeats proposals that the leader has not confirmed, or gives its own
/// status instead of the leader's.
pub const ANSWER_TICKS: u64 = 3;
/// Ticks for which a host leads no partitions after it has failed. Each new layout ends all
/// connections, so a host that comes and goes must not cause many.
pub const RETURN_TICKS: u64 = 300;
/// Each further loss of its partitions multiplies that rest by this factor, up to 32 minutes.
pub const REST_FACTOR: u64 = 4;
/// See [`REST_FACTOR`].
pub const REST_TICKS_MAX: u64 = RETURN_TICKS * REST_FACTOR.pow(3);
/// Ticks after its rest for which these losses are remembered: ten minutes.
pub const PROBATION_TICKS: u64 = 6_000;
/// Stalls or restarts in a row after which a host is sick. Fewer also happen to a busy one.
pub const SICK_INCIDENTS: u32 = 3;
/// Ticks for which a host that answers may prepare its shards for a layout: a minute.
pub const GATHERING_TICKS: u64 = 600;
/// Ticks for which the other hosts keep their logs for a member that is away: an hour.
pub const AWAY_TICKS: u64 = 36_000;
/// How often a host asks the others for a damaged block, a second apart.
pub const MENDING_ROUNDS: u32 = 3;
/// How often the pause doubles after a host could not store the leader's checkpoint: up to 16 s.
pub const TRANSFER_DOUBLINGS: u32 = 4;
/// Ticks within which a damaged place must be found again to count as needed: ten minutes.
pub const NEEDED_AGAIN_TICKS: u64 = 6_000;

/// Members of a cluster. The leader sends each change to all of them.
pub const MEMBERS_MAX: usize = 9;
/// Replicas with which a group survives the loss of a host.
pub const REPLICAS_MIN: usize = 3;
/// Bytes of the name of a zone, as of a label in Kubernetes.
pub const ZONE_BYTES_MAX: usize = 63;
/// Revocations in one report, which is sent each second. The others follow when these are stored.
pub const REVOCATIONS_REPORTED_MAX: usize = 256;
/// Raft groups of a split cluster, beside group 0.
pub const GROUPS_MAX: u8 = 64;
/// Threads of such a group on each of its hosts: the node, its workers and its standby.
pub const THREADS_PER_GROUP: usize = 5;
/// Its file descriptors there: of its thread, two connections to each other replica, and files.
pub const DESCRIPTORS_PER_GROUP: usize = DESCRIPTORS_PER_THREAD + 2 * 4 + 8;

/// Rosters in the log after which a checkpoint frees their memory. In a split cluster each new
/// pattern of a binding adds one, with up to 2 KiB for each group.
pub const CHECKPOINT_ROSTERS: usize = 512;
/// Ticks for which a layout waits while groups move to other hosts, so that clients pause once.
pub const MOVING_TICKS: u64 = 2 * ELECTION_TICKS;
/// Bytes of its backlog that a group sends to a new replica in a second, unless operators choose
/// another rate: less than half of a gigabit link.
pub const MOVE_BYTES_PER_SECOND: u64 = 50 << 20;
/// The lowest such rate: a piece in the time after which it would be repeated.
pub const MOVE_BYTES_PER_SECOND_MIN: u64 = PIECE_BYTES as u64;
/// Ticks after a cut in which the backups of further hosts can still get it: a minute.
pub const LATE_BACKUP_TICKS: u64 = 600 + SILENT_TICKS;
/// Ticks between two steps of the background work of a directory.
pub const UPKEEP_TICKS: u64 = (STEP.as_millis() / TICK.as_millis()) as u64;
/// Ticks without work after which a further group dozes: its last reports have arrived by then.
pub const TICKS_BEFORE_DOZING: u64 = 2 * REPEAT_TICKS;
/// Ticks between its heartbeats then. Its clock runs slower by this factor.
pub const DOZING_TICKS: u64 = 30;
/// Ticks after which its background work does so too. A quiet directory frees files after 20 s.
pub const SETTLING_TICKS: u64 = 10 * DOZING_TICKS;
/// Ticks of silence of a host after which such groups wake up, so that they can elect in time.
pub const DOUBT_TICKS: u64 = 3;
/// Ticks between two looks at the placement of all groups while none moves, and at the figures.
pub const SURVEY_TICKS: u64 = 5;
/// Hosts outside of its cluster that a node remembers: more than two full clusters.
pub const CALLERS_MAX: usize = 64;
/// Bytes of entries in one message to a follower, unless a single entry has more.
pub const APPEND_BYTES: u64 = 256 << 10;
/// Such messages that a follower has not answered: 16 MiB.
pub const APPENDS_IN_FLIGHT_MAX: usize = 64;
/// Proposals of a host that wait for their commit at another one. They usually have 16 MiB at most.
pub const PROPOSALS_IN_FLIGHT_MAX: usize = 64;
/// Bytes that wait for the disk, after which a node accepts no more entries.
pub const UNWRITTEN_BYTES_MAX: usize = 32 << 20;
/// These bytes, and those that a follower has not answered, also get no more than this fraction of
/// the memory budget, but at least a piece.
pub const BUFFERED_DIVISOR: u64 = 16;
/// Steps by which log files grow or shrink in one job: enough to fill a whole file with zeros.
pub const TENDED_STEPS_MAX: usize = 32;
/// Bytes of written entries that stay in memory for slow followers. Older ones are read again.
pub const CACHED_BYTES_MAX: usize = 32 << 20;
/// They may also use no more than this fraction of the memory budget.
pub const CACHED_DIVISOR: u64 = 16;
/// Bytes of a checkpoint that are sent at once, and of entries that the shards get at once.
pub const PIECE_BYTES: usize = 1 << 20;
/// Bytes from which another thread sends messages to a host. Shorter ones would wait longer for
/// that thread to wake than for their write.
pub const LONG_SEND_BYTES: usize = 64 << 10;
/// Such threads of a host: one for each of four followers. It has fewer than it has shards, because
/// the node keeps up with one shard alone, and then needs less CPU time.
pub const SENDERS_MAX: usize = 4;
/// Runs of payloads for which a follower asks at once: a piece of scattered short messages.
pub const WANTED_RUNS: usize = 4_096;
/// Entries after which a checkpoint is due, however large the last one was. Each needs memory, and
/// the node sends no heartbeats while it lists them for the checkpoint.
pub const CHECKPOINT_ENTRIES: u64 = 1 << 20;
/// Ticks for which a restore waits after a change of the layout, so that the next one serves first.
pub const RESTORE_PAUSE_TICKS: u64 = 3;
/// Checkpoints after which a follower replaces its shards. They fire no timers, so they keep memory
/// that a leader frees. Replacing them costs about as much as writing the checkpoint.
pub const CHECKPOINTS_PER_RESTORE: u64 = 8;
/// Bytes of a message between hosts: more than a shard can gather for one entry.
pub const ENVELOPE_BYTES_MAX: usize = 1 << 30;
/// Messages that wait for the connection to a host. Further ones are dropped, and Raft repeats
/// them.
pub const QUEUED_ENVELOPES_MAX: usize = 4 * APPENDS_IN_FLIGHT_MAX;

/// File descriptors that the leader needs for a client of another host: the tunnel, and both ends
/// of the connection to the shards.
pub const DESCRIPTORS_PER_CLIENT: usize = 3;
/// Those of each thread that copies bytes for clients or to other hosts.
pub const DESCRIPTORS_PER_THREAD: usize = 4;
/// How long metrics and health checks wait for a leader: longer than a usual election, and well
/// below the 10 s after which Prometheus gives up.
pub const PROBES_WAIT: Duration = Duration::from_secs(2);
/// How long a host that stops waits for the last replies to its clients, and for their ends.
pub const PARTING_WAIT: Duration = Duration::from_secs(3);
/// How long a connection lasts that the stand-in serves in place of a leader.
pub const STAND_IN_LASTS: Duration = Duration::from_secs(5);
/// Connections over the limit that the stand-in answers at the same time. Further ones wait.
pub const SPARE_CONNECTIONS: usize = 8;
/// Time for connecting to a host and proving the secret.
pub const HANDSHAKE: Duration = Duration::from_secs(2);
/// The pause after a name could not be resolved, which spares the name servers.
pub const LOOKUP_PAUSE: Duration = Duration::from_millis(500);
/// How long connections wait for the lookup of a name that has resolved before, and how long they
/// share its result. It is a small part of the pause of a failover.
pub const LOOKUP_WAIT: Duration = Duration::from_millis(50);
/// Names whose addresses a host remembers: far more than a cluster has members.
pub const NAMES_MAX: usize = 256;
/// Connections that have not proved the secret yet.
pub const HANDSHAKES_MAX: usize = 256;
/// Time after which a connection between nodes ends if the other host confirms no bytes. Without
/// it, TCP would pause for minutes after a long partition.
pub const UNCONFIRMED: Duration = Duration::from_secs(3);
/// Bytes of the secret at least, so that a recorded proof does not help to guess it.
pub const SECRET_BYTES_MIN: usize = 16;

/// Returns the limit of a buffer for entries under a memory budget.
pub fn buffered_bytes(usual: usize, budget: u64) -> usize {
    (budget / BUFFERED_DIVISOR).clamp(PIECE_BYTES as u64, usual as u64) as usize
}

/// The storage format of the oldest release whose hosts can be in a cluster with this one.
pub const OLDEST_PEER_FORMAT: u32 = 13;
