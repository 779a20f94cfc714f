//! All limits of the data plane, each with its unit and reason. It includes those of the queues.
//! Assertions relate them at compile time.

use ringway_protocol::limits::{FRAME_BYTES_MAX, GREETING_BYTES_MAX, SHARDS_MAX};

pub use ringway_queue::limits::*;

/// Entries of a shard's submission queue. A turn that needs more has to submit early.
pub const SUBMISSION_ENTRIES: u32 = 1024;
/// Entries of a shard's completion queue. One submission can cause several completions.
pub const COMPLETION_ENTRIES: u32 = 8 * SUBMISSION_ENTRIES;
/// Nanoseconds after which a turn starts no more work that can wait for the next one. The clock is
/// not read while the kernel sends and receives, so the next limits bound that part.
pub const TURN_NS: u64 = 200_000;
/// Nanoseconds of a turn for the futures of a gateway. This is as long as the rest of a busy turn.
pub const GATEWAY_NS: u64 = 100_000;
/// Nanoseconds of a turn for the futures of a gateway while no connection of the native protocol is
/// busy. Fewer and longer sends cost less.
pub const GATEWAY_ALONE_NS: u64 = 2_000_000;
/// Nanoseconds without received bytes on connections of the native protocol after which none of
/// them counts as busy.
pub const GATEWAY_ALONE_AFTER_NS: u64 = 10_000_000;
/// Completions that a turn handles. This is more than one turn causes, so that no completion keeps
/// its buffer for long. At most as many receives with data are pending as there are buffers.
pub const COMPLETIONS_PER_TURN_MAX: usize = 1024;
/// Completions after which a turn stops fetching more from the kernel. The last fetch may exceed
/// this. A receive costs the kernel 2 to 4 us.
pub const BROUGHT_PER_TURN_MAX: usize = 64;
/// Received bytes after which a turn handles no further completion. It takes about 100 ns to store
/// 100 bytes as a delayed message.
pub const RECEIVED_BYTES_PER_TURN_MAX: usize = 256 << 10;
/// Sends that a turn starts. The kernel performs each at once; over loopback this includes waking
/// the peer and takes 5 to 20 us.
pub const SENDS_PER_TURN_MAX: usize = 16;
/// Sockets that a turn closes, which takes up to 40 us each.
pub const CLOSED_PER_TURN_MAX: usize = 8;

/// Bytes of a small receive buffer: enough for a hundred requests with one message each. See
/// `docs/decisions/0004-receive-buffers.md`.
pub const SMALL_BUFFER_BYTES: usize = 16 << 10;
/// Small receive buffers of a shard, which serve many connections with little traffic. A power of
/// two.
pub const SMALL_BUFFERS: u16 = 128;
/// Bytes of a large receive buffer: enough for two batches of 256 messages of 100 bytes.
pub const LARGE_BUFFER_BYTES: usize = 64 << 10;
/// Receives that a turn starts again after they ended because no buffer was free. Each of them
/// needs a buffer.
pub const REARMED_PER_TURN_MAX: usize = SMALL_BUFFERS as usize / 4;
/// Large receive buffers of a shard; a power of two. There are few, because each pass over them
/// evicts the cache, and because the kernel fills all free ones for the fastest sender while other
/// connections wait.
pub const LARGE_BUFFERS: u16 = 4;

/// Bytes up to which a log file grows, unless the disk is small. A backlog would have more files if
/// they were smaller.
pub const LOG_FILE_BYTES: u64 = 64 << 20;
/// Bytes of a new log file, and the unit in which it grows: the largest page of a processor.
pub const LOG_START_BYTES: u64 = 64 << 10;
/// Free bytes below which even the smallest disk is full: the puts of one turn must still fit.
pub const FREE_BYTES_MIN: u64 = 4 << 20;
/// Bytes of the volume for each shard, unless their number is given: room for a few large batches.
pub const SHARD_DISK_BYTES: u64 = 4 << 20;
/// Bytes of the volume that a shard needs: twice what its log files can keep on a full disk.
pub const SHARD_DISK_BYTES_MIN: u64 = 8 * LOG_START_BYTES;
/// Bytes of files for which quiet logs are worth a checkpoint.
pub const QUIET_CHECKPOINT_BYTES: u64 = 8 << 20;
/// Bytes of full log files after which a checkpoint is written. More would make a start longer, and
/// less would write the same state more often.
pub const CHECKPOINT_BYTES: u64 = 256 << 20;
/// After a large checkpoint, the full log files may have this multiple of its bytes instead.
pub const LOG_BYTES_PER_CHECKPOINT_BYTE: u64 = 8;
/// Milliseconds after a checkpoint before another one is written only to free files.
pub const IDLE_CHECKPOINT_MS: u64 = 5_000;
/// Bytes that such checkpoints write in a second at most.
pub const CHECKPOINT_RATE_BYTES: u64 = 2 << 20;
/// The same for checkpoints that are expected to free less than they write.
pub const UNPAID_RATE_BYTES: u64 = 4 << 10;
/// Bytes of a checkpoint from which on a thread for each shard writes the next one.
pub const LARGE_CHECKPOINT_BYTES: u64 = 1 << 20;
/// The abstracts from which a checkpoint is made may use this fraction of the memory budget.
pub const ABSTRACTS_DIVISOR: u64 = 16;
/// Bytes that they use at most. Beyond that, reading the log files adds little to applying them.
pub const ABSTRACT_BYTES_MAX: usize = 64 << 20;
/// The slices of a checkpoint's threads may always have this fraction of the memory budget.
pub const SLICES_DIVISOR: u64 = 32;
/// The least and the most bytes of that for one thread. Its buffers alone take the former.
pub const SLICE_BYTES: [u64; 2] = [512 << 10, 32 << 20];
/// Bytes that a command on a data directory allocates in private memory. The rest is in a file.
pub const COMMAND_HEAP_BYTES: usize = 16 << 20;
/// Bytes of the slices in which a backup counts its messages. They leave room for its buffers.
pub const COUNTING_SLICE_BYTES: u64 = COMMAND_HEAP_BYTES as u64 / 4;
/// Bytes of the memory budget for each shard from which on it reads and writes with huge pages.
pub const HUGE_PAGES_FROM_BYTES: u64 = 128 << 20;
/// Bytes of the payloads in one extent. Each extent needs about 130 bytes of memory.
pub const EXTENT_BYTES: usize = 256 << 10;
/// Bytes of a file over which records share a checksum. They are read together, and damage takes
/// all of them. Each such block needs about 8 bytes of memory.
pub const RECORD_BLOCK_BYTES: usize = 4 << 10;
/// The same for long messages, which are read in order.
pub const BLOB_BLOCK_BYTES: usize = 64 << 10;
/// Bytes up to which a checkpoint always gets a copy, for a repair.
pub const COPIED_CHECKPOINT_BYTES: u64 = 4 << 20;
/// A larger one gets a copy if it has at most this fraction of the bytes of the directory.
pub const COPIED_CHECKPOINT_DIVISOR: u64 = 16;
/// Bytes of the parity of a file without a copy. It restores 64 KiB of consecutive bytes.
pub const PARITY_BYTES: usize = 68 << 10;
/// Bytes of old payloads that are verified each half second.
pub const VERIFIED_PER_STEP_BYTES: u64 = 4 << 20;
/// While memory is short, errors and progress of unfinished jobs may use this fraction of it.
pub const JOBS_DIVISOR: u64 = 8;
/// History is forgotten while more of the memory budget is used, in percent.
pub const HISTORY_YIELDS_PERCENT: u64 = 75;
const _: () = assert!(HISTORY_YIELDS_PERCENT < SHED_GROWTH_PERCENT - SHED_AGAIN_PERCENT);
/// History may have this fraction of the memory and of the disk at most. The rest is for bursts,
/// which come faster than forgotten history frees its room.
pub const HISTORY_DIVISOR: u64 = 2;
/// It always keeps this fraction, so that clients can fetch the latest results.
pub const HISTORY_KEPT_DIVISOR: u64 = 64;
/// The least and the most bytes for which that holds on the disk.
pub const HISTORY_KEPT_DISK_BYTES: [u64; 2] = [256 << 10, 16 << 20];
/// The payloads of stored queues may use this fraction of the memory budget.
pub const CACHE_DIVISOR: u64 = 4;
/// Bytes of such payloads that a shard keeps at most. Memory that is used again needs no page
/// faults, and the operating system caches the files as well.
pub const CACHE_BYTES_MAX: u64 = 256 << 20;
/// Usage in percent of the memory budget from which on the cache shrinks. It has its least size
/// where the first puts are refused.
pub const CACHE_SHRINKS_PERCENT: u64 = 60;
/// Bytes of such payloads that a shard keeps even if memory is short.
pub const CACHE_BYTES_MIN: u64 = 4 << 20;
/// Segments and blobs that a turn considers for eviction, which takes up to 100 us for each.
pub const EVICTED_PER_TURN_MAX: usize = 4;
/// Loads of a shard at the same time. Scattered messages have one each.
pub const LOADS_MAX: usize = 64;
/// Those of them that have many bytes or many reads.
pub const LARGE_LOADS_MAX: usize = 8;
/// Reads in flight for each load. Only scattered payloads need more than one.
pub const READS_PER_LOAD_MAX: usize = 16;
/// Bytes of a checkpoint or of a new log file that are synced at once. A sync of a log can wait for
/// as many: 5 ms on a disk that writes 400 MB/s.
pub const SYNC_STEP_BYTES: usize = 2 << 20;
/// Connections that wait at each port while queues are restored. Further ones stay in the kernel's
/// backlog.
pub const WAITING_CONNECTIONS_MAX: usize = 1024;
/// Bytes of changes that wait to be written, after which a shard refuses puts to queues that are
/// not only in memory. A disk that writes 100 MB/s needs less than a second for them.
pub const LOG_BEHIND_BYTES_MAX: usize = 64 << 20;
/// Nanoseconds after which written changes are synced, even if no reply waits for that.
pub const LOG_SYNC_NS: u64 = 1_000_000_000;
/// Proposals of a shard that wait for the cluster, after which changes wait for more: one is being
/// synced, and one is on its way.
pub const SMALL_PROPOSALS_IN_FLIGHT_MAX: usize = 2;
/// Bytes of changes that are proposed in any case. Longer entries would delay heartbeats.
pub const PROPOSAL_BYTES: usize = 256 << 10;
/// Proposals of a shard that wait for the cluster: more than there are when puts are refused.
pub const PROPOSAL_SLOTS: usize = 2 * LOG_BEHIND_BYTES_MAX / PROPOSAL_BYTES;

/// Bytes that glommio may register for file I/O on each executor. Shards do no file I/O through it.
pub const EXECUTOR_IO_MEMORY_BYTES: usize = 64 << 10;

/// Connections of the whole plane.
pub const CONNECTIONS_MAX: usize = 10_000;
/// New connections that a port accepts in a second. At 30 us each they use up to 15 % of a shard's
/// time.
pub const CONNECTS_MAX: u32 = 5_000;
/// Different wrong tokens that an address may try in a minute, on each shard.
pub const WRONG_TOKENS_MAX: u32 = 20;
/// Bytes from which on a token cannot be guessed, so that wrong ones of others never lock it out.
pub const LONG_TOKEN_BYTES: usize = 32;
/// Users and addresses whose logins one connection of a gateway remembers.
pub const LOGINS_MAX: usize = 256;
/// Attempt ids of SQS that wait on a shard for the answer to their take, and for how long.
pub const ATTEMPTS_MAX: usize = 65_536;
/// See [`ATTEMPTS_MAX`].
pub const ATTEMPT_NS: u64 = 30_000_000_000;
/// Addresses whose wrong tokens a shard counts.
pub const WRONG_TOKENS_ADDRESSES_MAX: usize = 4096;
/// A request that waits for a payload from the disk counts as so many of them. Its reply can be a
/// whole frame, and is made even if the peer reads nothing.
pub const PARKED_WEIGHT: u32 = 64;
/// Bytes of other shards' requests that a shard keeps behind parked ones. At this limit further
/// batches stay in their rings, which also delays the other connections of those shards.
pub const WAITLISTS_BYTES_MAX: usize = 4 << 20;
/// Bytes of unsent replies at which the shard stops reading from a connection.
pub const OUTBOUND_BYTES_MAX: usize = 8 << 20;
/// Bytes of unsent replies at which reading continues. Half of the limit keeps a slow reader from
/// switching back and forth.
pub const OUTBOUND_BYTES_RESUME: usize = OUTBOUND_BYTES_MAX / 2;
/// The limit for unsent replies of a connection while those of all have used up their share.
pub const OUTBOUND_BYTES_MIN: usize = 16 << 10;
/// Bytes that count for a page of a listing, or a reply that waits for the disk, until it is there.
pub(crate) const LONG_REPLY_BYTES: usize = FRAME_BYTES_MAX / 2;
/// The share of unread replies, as a fraction of the memory budget.
pub const UNREAD_DIVISOR: u64 = 16;
/// The least bytes of that share on each shard.
pub const UNREAD_BYTES_MIN: usize = 2 << 20;
/// Nanoseconds without progress after which a reader is closed, if memory is short and that share
/// is used up. Other clients may wait for as long.
pub const UNREAD_NS: u64 = 500_000_000;
/// Bytes that the exports and listings of a shard may hold however short memory is, since operators
/// need them most then.
pub const LISTINGS_BYTES_MIN: usize = 4 << 20;
/// Bytes of replies that the waiting takes of one connection may need together.
pub const WAIT_BYTES_MAX: usize = 8 << 20;
/// Runs of at least this many bytes are sent from their segment instead of being copied.
pub const PIN_BYTES_MIN: usize = 4 << 10;
/// Slices of one vectored send. The kernel accepts 1,024.
pub const SLICES_PER_SEND_MAX: usize = 512;

/// Unread bytes of a session at which the shard stops receiving for it.
pub const SESSION_READ_BYTES_MAX: usize = 4 * LARGE_BUFFER_BYTES;
/// Bytes that a session reads at a time while connections of the native protocol are busy. The
/// bytes may contain many small requests, and the session serves all of them at once.
pub const SESSION_READ_BESIDE_BYTES: usize = 4 << 10;
/// Bytes that a session has written and the shard does not send yet, at which the session has to
/// wait.
pub const SESSION_WRITTEN_BYTES_MAX: usize = 256 << 10;

/// Batches in flight from one shard to another.
pub const HANDOFF_SLOTS: usize = 16;
/// Batches of a shard on another host that wait for a shard. They arrive in bursts.
pub const REMOTE_SLOTS: usize = 4 * HANDOFF_SLOTS;
/// Bytes of one handoff from another host: more than the replies that a shard gathers for another.
pub const REMOTE_BYTES_MAX: usize = 1 << 30;
/// Bytes at which a handoff batch is closed and the next one starts.
pub const HANDOFF_BATCH_BYTES: usize = 256 << 10;
/// Bytes of the largest handoff buffer that is reused: a full batch that ends with the longest
/// frame, times two because memory grows by doubling.
pub const HANDOFF_BUFFER_BYTES_MAX: usize = 3 << 20;
/// Handoff batches that a turn takes from one other shard.
pub const HANDOFFS_PER_TURN_MAX: usize = HANDOFF_SLOTS;
/// Unsent signals for a shard at which it gets no more withdrawals, which clients can send without
/// limit. A client may withdraw each of its waits singly.
pub const UNSENT_SIGNALS_MAX: usize = 4_096;

/// Batches in flight between a lane and its shard, for each direction.
pub const LANE_SLOTS: usize = 64;
/// Short jobs that a thread gets one after the other in one turn. Each takes about a microsecond.
pub const LANE_ROUNDS_PER_TURN_MAX: usize = 64;

/// Waiting takes that a turn answers.
pub const ANSWERS_PER_TURN_MAX: usize = 1024;

/// Leases of one shard.
pub const LEASES_MAX: usize = 4 << 20;
/// Requests of one connection that sleep until an event. They do not count as in flight, so they
/// never keep the connection from doing the jobs for which they wait.
pub const SLEEPING_MAX: u16 = 2_048;
/// Waiting takes and sleeping requests of one shard.
pub const WAITS_MAX: usize = 1 << 20;
/// Traced messages that a shard remembers. The oldest are forgotten first.
pub const TRACED_MAX: usize = 1 << 16;
/// Queues of one shard.
pub const QUEUES_MAX: usize = 1 << 20;

/// Cross-shard operations of one shard that are under way: requests that several shards carry out.
pub const OPERATIONS_MAX: usize = 1 << 16;
/// Cross-shard operations of one shard that only wait for messages: takes and subscriptions. This
/// is half of all operations, so that waiting clients leave room for other requests.
pub const IDLE_OPERATIONS_MAX: usize = OPERATIONS_MAX / 2;
/// Operations of one connection that still have work to do on a queue. Later requests of the
/// connection to the same queue wait for them, and each later request is compared with all of them.
pub const HOLDS_MAX: usize = 64;
/// Bytes of the largest buffer that an ended operation leaves to later ones.
pub const OPERATION_BUFFER_BYTES_MAX: usize = 64 << 10;
/// Ended operations whose buffers a shard keeps.
pub const OPERATION_BUFFERS_MAX: usize = 256;

/// Bindings of the whole plane. Each shard stores all of them, with about 300 bytes each, or 2,500
/// for the longest and deepest patterns (`tests/queue/binding_memory.rs` measures both).
pub const BINDINGS_MAX: usize = 1 << 16;
/// Queues that one published name may reach.
pub const PUBLISH_QUEUES_MAX: usize = 1 << 10;
/// Bytes that one publish may store in all queues together: what one turn can copy.
pub const PUBLISH_BYTES_MAX: usize = 64 << 20;
/// Bytes that the publishes of a shard store in all queues before further ones wait for the next
/// turn, or for replies of other shards. A turn therefore stores at most twice this for each shard
/// that publishes, plus one publish.
pub const SCATTER_BYTES_MAX: usize = 4 << 20;
/// Bytes that each queue adds to the count for [`SCATTER_BYTES_MAX`], for the cost of finding the
/// queue.
pub const SCATTER_QUEUE_BYTES: usize = 1 << 10;
/// Published names whose matching queues a shard caches.
pub const PUBLISHED_NAMES_MAX: usize = 1 << 12;
/// Queues in the cache of published names, for all names together.
pub const PUBLISHED_QUEUES_MAX: usize = 1 << 16;

/// Bytes that a connection must put at once to wait for new pages. Less delays no other client.
pub const PACED_BYTES_MIN: usize = 4 << 10;
/// Preparing pages makes the turns of a busy shard longer by this part of their time.
pub const PAGES_TIME_DIVISOR: u64 = 16;
/// Nanoseconds after a request for which its client counts as active beside a growing queue.
pub const NEIGHBOUR_NS: u64 = 100_000_000;

/// Nanoseconds between two requests to the allocator to return memory, while requests are refused
/// for lack of memory.
pub const RELEASE_NS: u64 = 250_000_000;

/// The default memory budget of a plane, in percent of the limit on the process's memory. The
/// kernel's socket buffers count against that limit as well.
pub const MEMORY_PERCENT: u64 = 70;
/// The largest memory budget that can be configured, in percent of the limit on the process's
/// memory.
pub const MEMORY_PERCENT_MAX: u64 = 90;
/// The usable part of a limit on data or address space, in percent. Free memory between pieces in
/// use returns to the system, but its addresses do not.
pub const ADDRESSES_PERCENT: u64 = 70;
/// Bytes of the smallest budget. An idle plane of one shard uses a quarter of it.
pub const MEMORY_BYTES_MIN: u64 = 64 << 20;
/// Usage in percent of the memory budget at which new queues, and puts to the largest queues, are
/// refused.
pub const SHED_GROWTH_PERCENT: u64 = 80;
/// Percent of the memory budget that retries may fill. Puts to small queues still work there.
pub const RETRIES_PERCENT: u64 = 85;
/// Usage in percent from which unused capacity of tables is given back without waiting for seconds.
pub(crate) const SCARCE_PERCENT: u64 = 50;
/// Free bytes for each shard, in memory and for the next checkpoint, from which room is ample.
pub(crate) const AMPLE_BYTES: u64 = 256 << 20;
/// Usage in percent from which the queues that deduplicate are refused, if they have most of it.
pub(crate) const SHED_DEDUP_PERCENT: u64 = 70;
/// They are also refused if their memory exceeds these bytes, and this fraction of the room on the
/// disk. That has each id in the checkpoint, in its copy, and in the reserve for the next one.
pub(crate) const DEDUP_BYTES_MIN: u64 = 1 << 20;
pub(crate) const DEDUP_DISK_DIVISOR: u64 = 5;
/// The smaller queues may then add this fraction to the deduplication of all queues.
pub(crate) const DEDUP_MARGIN_DIVISOR: u64 = 8;
/// A queue with less than this fraction of the budget, or of that room, is never refused for that.
pub(crate) const LARGE_DEDUP_DIVISOR: u64 = 1_024;
/// Bytes by which the process must have grown, so that an idle shard lets the allocator release.
pub(crate) const RELEASED_BYTES_MIN: u64 = 1 << 20;
/// Nanoseconds after which a quiet shard frees its spare buffers, as an idle one does.
pub(crate) const QUIET_NS: u64 = 20_000_000_000;
/// Bytes of traffic in that time up to which a shard is quiet.
pub(crate) const QUIET_BYTES_MAX: u64 = 256 << 10;
/// Usage in percent of the memory budget at which new connections are refused.
pub const SHED_CONNECTIONS_PERCENT: u64 = 95;
/// How far usage has to fall below each of these limits, in percent, before the requests are
/// accepted again.
pub const SHED_AGAIN_PERCENT: u64 = 3;
/// Nanoseconds for which each of these refusals lasts at least. Clients are told to try again after
/// a second.
pub const SHED_NS_MIN: u64 = 1_000_000_000;
/// Connections that a shard accepts however little memory there is, since consumers have to take
/// messages to free memory.
pub const CONNECTIONS_SPARED: usize = 16;
/// Percent of the memory budget for requests that are not whole yet, while memory is short.
pub const UNFINISHED_PERCENT: u64 = 20;
/// Bytes that these requests may have on each shard in any case: a few whole frames.
pub const UNFINISHED_BYTES_MIN: usize = 4 << 20;
/// Bytes of a request that is received beyond these limits, so that consumers can free memory.
pub const SMALL_REQUEST_BYTES: usize = 4 << 10;
/// Connections in a second that a shard tells that memory is short. Each needs memory until it
/// ends, so further ones are closed without a reason.
pub const TOLD_OF_MEMORY_MAX: u32 = 100;
/// Connections over the limit of a shard that are told why they are refused. Further ones are
/// closed without a reason.
pub const TURNED_AWAY_MAX: usize = 8;
/// Nanoseconds for which a connection over the limit may wait before its first bytes show its
/// protocol. Clients send them at once. A silent connection gets a goodbye frame.
pub const FIRST_BYTES_NS: u64 = 250_000_000;
/// A queue counts as one of the largest if it uses at least this fraction of the budget on a shard.
pub const LARGE_QUEUE_DIVISOR: u64 = 32;
/// Nanoseconds between two readings of the memory usage, which take 2 us each. At 2.5 GB/s, 13 MB
/// arrive in between.
pub const MEMORY_LOOK_NS: u64 = 5_000_000;
/// Nanoseconds between two estimates of the memory that a checkpoint needs.
pub const RESERVE_LOOK_NS: u64 = 20_000_000;
/// That time is added again for so many queues, since each is visited.
pub const RESERVE_LOOK_QUEUES: u64 = 2_048;

/// Nanoseconds that an idle shard spins before it parks.
pub const SPIN_NS_DEFAULT: u64 = 50_000;
/// Nanoseconds after which a busy shard lets glommio run its timers, files and other tasks. Such a
/// pass takes about 5 us.
pub const PASS_NS: u64 = 500_000;
/// Nanoseconds before an accept is repeated that failed for lack of descriptors or memory.
pub const ACCEPT_BACKOFF_NS: u64 = 50_000_000;

/// Milliseconds within which a greeting must arrive.
pub const GREETING_MS: u64 = 2_000;
/// Milliseconds within which a frame must be complete after its first byte.
pub const FRAME_MS: u64 = 10_000;
/// Milliseconds of silence after which a peer is probed. Its connection ends after twice this time.
pub const HEARTBEAT_MS: u64 = 15_000;
/// A pool is frozen after so many looks without a request, which together take two heartbeats.
pub(crate) const POOL_SILENT_LOOKS: u8 = 4;
/// Milliseconds between two such looks at least. Pools send a request each second.
pub(crate) const POOL_LOOK_MS_MIN: u64 = 1_500;
/// Milliseconds that a drain may take.
pub const DRAIN_MS: u64 = 30_000;

/// Reports of worker pools that are kept.
pub const POOL_REPORTS_MAX: u64 = 10_000;
/// Milliseconds for which the report of a pool is kept. A pool reports each second.
pub const POOL_REPORT_MS: u64 = 3_000;

const _: () = assert!(
    COMPLETION_ENTRIES >= 4 * SUBMISSION_ENTRIES,
    "the completion queue is 4 to 8 times the submission queue"
);
const _: () = assert!(
    SMALL_BUFFERS.is_power_of_two() && LARGE_BUFFERS.is_power_of_two(),
    "a buffer ring's size is a power of two"
);
const _: () = assert!(GREETING_BYTES_MAX <= FRAME_BYTES_MAX, "a greeting is a frame");
const _: () = assert!(SLICES_PER_SEND_MAX <= 1024, "the kernel takes 1,024 slices a send");
const _: () = assert!(SHARDS_MAX <= 256, "a queue's id has eight bits for its shard");
const _: () = assert!(
    SEGMENT_BYTES[0] < SEGMENT_BYTES[1] && SEGMENT_BYTES[1] < SEGMENT_BYTES[2],
    "segments grow"
);
const _: () = assert!(
    SEGMENT_BYTES[1]
        >= ringway_protocol::limits::PAYLOAD_BYTES_MAX
            + ringway_protocol::limits::ATTRIBUTES_BYTES_MAX
            + 1024,
    "the largest record, with what a dead letter adds, fits the middle segment"
);
const _: () = assert!(
    OUTBOUND_BYTES_RESUME < OUTBOUND_BYTES_MAX && OUTBOUND_BYTES_MAX >= 2 * FRAME_BYTES_MAX,
    "a connection can owe one whole reply while another is being sent"
);
const _: () = assert!(
    HANDOFF_BUFFER_BYTES_MAX >= 2 * (HANDOFF_BATCH_BYTES + FRAME_BYTES_MAX),
    "a buffer grown for the longest batch of requests is kept"
);
const _: () = assert!(
    PUBLISH_BYTES_MAX >= FRAME_BYTES_MAX && PUBLISHED_QUEUES_MAX >= PUBLISH_QUEUES_MAX,
    "the longest publish reaches a queue, and what the widest one reaches is remembered"
);
const _: () = assert!(
    HELD_BYTES_PER_ASKER_MAX >= FRAME_BYTES_MAX as u64
        && HELD_BYTES_MAX >= 2 * HELD_BYTES_PER_ASKER_MAX,
    "any batch can be held, and no connection fills what all have"
);
const _: () = assert!(
    BLOB_POOL_BYTES_MAX as u64 >= 2 * MESSAGE_BYTES_MAX && BLOBS_MAX <= 1 << 24,
    "the pool has room for two blobs, and a blob's id has room for its slot"
);
const _: () = assert!(
    POOL_KEPT_BYTES < BLOB_POOL_BYTES_MAX && FREED_PER_CALL_MAX >= SEGMENT_BYTES[2],
    "pools shrink, and a call frees the largest segment"
);
const _: () = assert!(
    SHED_GROWTH_PERCENT < SHED_PUTS_PERCENT
        && SHED_PUTS_PERCENT < SHED_CONNECTIONS_PERCENT
        && SHED_CONNECTIONS_PERCENT < 100,
    "more and more is refused before the budget is used up"
);
const _: () = assert!(SUBSCRIPTIONS_MAX <= 1 << 24, "a subscription's id has 24 bits for its slot");
const _: () = assert!(HOLDS_MAX < REQUESTS_IN_FLIGHT_MAX as usize, "a hold is a request in flight");
const _: () = assert!(HANDOFF_SLOTS >= 2, "one batch in flight, one being filled");

/// Names of deleted queues that a shard remembers, so that workflows do not create them again. It
/// then forgets the older half.
pub const DELETED_NAMES_MAX: usize = 1_024;
