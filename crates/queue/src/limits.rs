//! The limits of the queues, each with its unit and reason.

pub use ringway_memory::limits::*;
use ringway_protocol::limits::BROWSE_MESSAGES_MAX;
use ringway_protocol::limits::FRAME_BYTES_MAX;

/// Bytes of records that are loaded before a consumer needs them. The disk reads them while
/// consumers work, so they have to be more than the consumers take at once.
pub const READ_AHEAD_BYTES_MAX: usize = 16 << 20;
/// Scattered messages that are loaded before a consumer needs them. Finding each takes up to 1 us.
pub const PLANNED_RUNS_MAX: usize = 2_048;
/// Unanswered requests of one connection. At this limit the shard stops reading from it.
pub const REQUESTS_IN_FLIGHT_MAX: u32 = 1024;
/// Bytes that a take returns at most if it sets no limit.
pub const TAKE_BYTES_DEFAULT: usize = 256 << 10;
/// Bytes of single puts or takes that are served as one batch, so that they stay in the L1 cache.
pub const SERIES_BYTES_MAX: u32 = 16 << 10;
/// Bytes of a record in such a batch. The limit is low because each record is copied once more.
pub const SERIES_RECORD_BYTES_MAX: u32 = 1 << 10;
/// Takes in such a batch.
pub(crate) const SERIES_TAKES_MAX: usize = 128;
/// Timers of one kind that fire in one call. A turn repeats the call while it has time.
pub const TIMERS_PER_CALL_MAX: usize = 256;
/// Messages that become due or expire in one call. Each costs up to 8 us if its queue, segment and
/// record are not in the cache.
pub const DUE_PER_CALL_MAX: usize = 64;
/// Messages that return to their queue in one call because their lease or delay ends. Messages that
/// return together are not split, so one call can exceed this by one delivery.
pub const COMING_BACK_PER_CALL_MAX: u32 = 4096;
/// Leases that end in one call because their subscription ends. Each 64 messages of a lease count
/// as one more lease.
pub const ENDINGS_PER_CALL_MAX: u32 = 256;
/// Dead letters that one call creates when leases end, delays end and messages expire. This takes
/// about 250 us.
pub const DEAD_LETTERS_PER_CALL_MAX: u32 = 256;
/// Messages that end in one call because their queue's time to live is over: up to 300 ns each if
/// they have keys.
pub const EXPIRED_PER_CALL_MAX: u32 = 1024;
/// Messages that purges end in one call: up to 300 ns each if they have keys.
pub const PURGED_PER_CALL_MAX: u32 = 1024;
/// Leases, waiting requests, segments and blobs of deleted queues that end in one call: up to
/// 500 ns each.
pub const DELETED_PER_CALL_MAX: u32 = 256;
/// Milliseconds for which a message that may crash its consumer waits for a consumer without other
/// messages. This gives a supervisor time to restart a crashed worker.
pub const SUSPECT_WAIT_MS: u32 = 5_000;
/// Errors of pending letters in one partition that survive a restart.
pub const STORED_ERRORS_MAX: usize = 1_024;
/// Bytes of the different errors of pending letters in one partition.
pub const PENDING_ERRORS_BYTES_MAX: usize = 8 << 20;
/// The limit for these bytes while memory is short.
pub const PENDING_ERRORS_BYTES_MIN: usize = 64 << 10;
/// Messages that the shards of a process may lease or delay beyond the room for retries.
pub const RETRY_RESERVE_MAX: usize = 16_384;
/// Messages that each group may lease or delay even if other groups have used that reserve.
pub const RETRY_RESERVE_MIN: usize = 64;
/// Usage in percent of the memory budget that a new group may reach. It is above the first step of
/// load shedding, at which caches and buffers shrink.
pub const GROUPS_PERCENT: u64 = 85;
/// Usage in percent of the memory budget at which all puts are refused.
pub const SHED_PUTS_PERCENT: u64 = 90;
/// Usage in percent of the memory budget from which dead letters wait.
pub const LETTERS_PERCENT: u64 = 92;
/// Usage in percent from which the jobs of failure handlers wait. It is higher, since workers free
/// the memory of these jobs again.
pub const HANDLERS_PERCENT: u64 = 94;
/// Beyond that, such jobs still go to a queue with fewer ready messages than these.
pub const STARVING_MESSAGES: u64 = 256;
/// Likewise, dead letters still go to a queue with fewer bytes than these.
pub const STARVING_BYTES: u64 = 256 << 10;
/// Usage in percent of the memory budget at which the indexes of keys and tenants stop growing.
pub const INDEXES_PERCENT: u64 = 95;
/// Messages of each priority that a group may index even then, so that its consumers continue.
pub const INDEXED_MIN: u32 = 256;
/// Waiting takes, and subscriptions, that a shard may have even then.
pub const WAITS_SPARED: usize = 4_096;
/// Bytes of indexes from which on a put claims them. So does each put with keys or tenants in a
/// queue with [`CLAIMING_GROUPS_MIN`] groups. Other puts write no memory that shards share.
pub(crate) const LARGE_CLAIM_BYTES: u64 = 256 << 10;
pub(crate) const CLAIMING_GROUPS_MIN: usize = 8;
/// Bytes by which the indexes of a store grow before it tells the other shards.
pub(crate) const UNREPORTED_BYTES_MAX: u64 = 32 << 10;
/// Moves into one queue whose last round it recognizes after a crash.
pub const ARRIVALS_MAX: usize = 8;
/// Nanoseconds for which the end of an awaited job is kept for waits that have missed it.
pub const JOB_END_KEPT_NS: u64 = 60_000_000_000;
/// Bytes of such ends in one partition.
pub const JOB_ENDS_BYTES_MAX: usize = 256 << 10;
/// Waits of one job that can tell it from a later job with its id.
pub const WAIT_TOKENS_MAX: usize = 64;
/// Ends in each queue that are kept after a start or a failover, when the waits are not known yet.
pub const FIRST_ENDS_MAX: u32 = 512;
/// Subscriptions of one shard.
pub const SUBSCRIPTIONS_MAX: usize = 1 << 20;
/// Subscriptions of one connection on one shard. The same limit applies to the connection's
/// requests to spread queues that wait for messages.
pub const SUBSCRIPTIONS_PER_ASKER_MAX: u32 = 4096;
/// Puts that wait for room on one shard. Each costs about 200 bytes besides its records.
pub const HELD_PUTS_MAX: usize = 1 << 17;
/// Bytes of the records of all puts that wait for room on one shard.
pub const HELD_BYTES_MAX: u64 = 64 << 20;
/// Bytes of the records of all puts of one connection that wait for room on one shard.
pub const HELD_BYTES_PER_ASKER_MAX: u64 = 4 << 20;
/// Bytes of the largest buffer of a waiting put that is reused.
pub const SPARE_HELD_BYTES_MAX: usize = 4 << 10;
/// Bytes of records that a browse returns at most if it sets no limit.
pub const BROWSE_BYTES_DEFAULT: usize = 256 << 10;
/// Bytes of records that a browse returns at most. With the data before each record they fit into a
/// frame.
pub const BROWSE_BYTES_MAX: usize = FRAME_BYTES_MAX - 64 * (BROWSE_MESSAGES_MAX as usize + 1);
/// Messages with keys that a page of a browse examines. It also examines at most as many messages
/// before the page, to learn their keys.
pub const BROWSE_LOOKED_AT_MAX: u32 = 65_536;
/// Running moves of one queue. Each round records all of them.
pub const MOVES_MAX: usize = 128;
/// Ended moves that a queue remembers for clients that ask again, and as many for SQS.
pub const MOVES_KEPT_MAX: usize = 16;
/// Earlier names that a queue remembers to find its dead letters. It remembers as many earlier
/// queues for dead letters, and as many queues whose dead letters it has got.
pub const TRAIL_NAMES_MAX: usize = 32;
/// Messages that one round of a move examines.
pub const MOVES_LOOKED_AT_MAX: u32 = 16_384;
/// Milliseconds within which the next move request continues where the last one stopped.
pub const MOVES_GO_ON_MS: u64 = 10_000;
/// Quotas of a plane. Each queue has a bit for each of them.
pub const QUOTAS_MAX: usize = 32;
/// Producers that a queue remembers. The least recently active one is forgotten first.
pub const PRODUCERS_MAX: usize = 1 << 16;
/// Batches of one producer that a queue remembers: as many as a connection may have in flight.
pub const PRODUCER_BATCHES_MAX: usize = REQUESTS_IN_FLIGHT_MAX as usize;
/// Bytes of empty segments that a shard keeps for reuse.
pub const SEGMENT_POOL_BYTES_MAX: usize = 64 << 20;
/// Bytes that a shard keeps of each pool until it is idle.
pub const POOL_KEPT_BYTES: usize = 4 << 20;
/// Bytes of the buffers of resting stores that a shard keeps for stores that get work. One store
/// keeps about a quarter of this.
pub const SPARE_BUFFER_BYTES_MAX: usize = 4 << 20;
/// Nanoseconds between two counts of what has changed.
pub const COUNT_NS: u64 = 10_000_000;
/// The same while room is ample. A count reads the messages that it finds; most go sooner.
pub const AMPLE_COUNT_NS: u64 = 100_000_000;
/// Objects of one table that a call counts. Most of them are not in the cache.
pub const COUNTED_PER_CALL_MAX: usize = 128;
/// Nanoseconds for which counting pauses after each object, so that it takes little of a shard.
pub const COUNT_PAUSE_NS: u64 = 20_000;
/// Nanoseconds after which unused capacity of tables is given back, and while memory is scarce.
pub const TIDY_NS: u64 = 10_000_000_000;
/// See [`TIDY_NS`].
pub const TIGHT_TIDY_NS: u64 = 100_000_000;
/// Nanoseconds between two checks for unused memory in pools.
pub const POOL_LOOK_NS: u64 = 1_000_000_000;
/// Bytes of pooled memory that one call returns to the system, which takes 30 to 50 us.
pub const FREED_PER_CALL_MAX: usize = 1 << 20;
/// Freed queues and segments after which the allocator is told to return memory to the system. It
/// would otherwise keep about 4 KiB for each.
pub const FREED_PIECES_MAX: u32 = 2_048;
/// Bytes of the longest message by default. Messages over the limit for payloads are stored as
/// blobs.
pub const MESSAGE_BYTES_MAX: u64 = 16 << 20;
/// Milliseconds after its last chunk for which a blob is kept without a message that refers to it.
pub const BLOB_MS: u64 = 60_000;
/// Bytes of refused or interrupted uploads that a shard keeps in case their clients continue: one
/// upload of the longest kind.
pub const ABANDONED_BYTES_MAX: u64 = MESSAGE_BYTES_MAX;
/// Blobs of one shard. Their ids have 24 bits for the slot.
pub const BLOBS_MAX: usize = 1 << 24;
/// Bytes of memory of deleted blobs that each shard reuses: enough for two of the longest blobs.
pub const BLOB_POOL_BYTES_MAX: usize = 32 << 20;
/// Sessions whose subscription a partition remembers at least. It forgets the oldest ones when it
/// has twice as many.
pub const SESSIONS_MAX: usize = 65_536;
/// Finished jobs that a queue tracks. Beyond that, it forgets the oldest ones early.
pub const OUTCOMES_MAX: usize = 16 << 20;
/// Bytes of the results, errors and progress of a queue's jobs in memory, beyond which it does the
/// same.
pub const JOB_NOTES_BYTES_MAX: usize = 256 << 20;
/// Milliseconds for which a dead job is known after its letter has moved to another queue, where
/// its own queue cannot see the letter end.
pub const MOVED_LETTER_KEPT_MS: u64 = 30 * 86_400_000;
/// Errors that are kept for a job: the last ones.
pub const JOB_ERRORS_MAX: usize = 10;
/// Schedules of one queue.
pub const SCHEDULES_PER_QUEUE_MAX: usize = 1_000_000;
/// Nanoseconds that a message waits for a busy subscription which does not keep its sessions.
pub const SESSION_WAIT_NS: u64 = 1_000_000_000;
/// The longest single wait for one that keeps them. Each wait records two changes, and lasts
/// through a restart.
pub(crate) const SESSION_STAY_NS: u64 = 5 * SESSION_WAIT_NS;
/// Nanoseconds without a consumer of its reply queue after which a caller has left, and the same
/// after a start or a failover.
pub(crate) const CALLER_AWAY_NS: u64 = 2_000_000_000;
pub(crate) const CALLER_AWAY_AT_START_NS: u64 = 30_000_000_000;
/// Callers that have left and withdrawn calls that a shard remembers at least. It forgets the
/// oldest ones when it has twice as many.
pub const DEPARTURES_MAX: usize = 8_192;
/// Nanoseconds that a job which one pool has refused waits for another one, before a pool is chosen
/// again. Each choice records two changes.
pub(crate) const REFUSED_WAIT_NS: u64 = 10_000_000_000;
/// Nanoseconds from the first refusal of a job until it can fail. The pool that can run it may be
/// starting, or connecting again after a restart of the server.
pub(crate) const REFUSED_GRACE_NS: u64 = 5_000_000_000;
/// Nanoseconds after a pool has left a queue in which no refused job of that queue fails. The pool
/// may have been the only one with the task, and an application needs time to start again.
pub(crate) const SUCCESSOR_WAIT_NS: u64 = 60_000_000_000;
/// Nanoseconds that one attempt of a job waits for successors at most, while pools come and go.
pub(crate) const SUCCESSORS_WAIT_NS: u64 = 5 * SUCCESSOR_WAIT_NS;
/// Refusals of pools that a partition remembers at least, and for how long after their last use.
pub(crate) const REFUSALS_MAX: usize = 32_768;
pub(crate) const REFUSALS_KEPT_NS: u64 = 2 * REFUSED_WAIT_NS;
/// Bytes of the failure handlers that pools have announced for a queue, in JSON. Each change of
/// them records all.
pub(crate) const HANDLERS_BYTES_MAX: usize = 32 << 10;
/// The time to live of a failure handler's job, almost 100 years. Only this value replaces a
/// shorter one of the queue. Unlike a header, it is known while the record is on the disk.
pub(crate) const HANDLER_TTL_MS: u64 = ringway_protocol::limits::DURATION_MS_MAX - 7_311;
/// Steps that were lost with their consumers that a partition remembers, and for how many
/// nanoseconds. Beyond that, the next attempt of such a step is delivered like any other message.
pub(crate) const LOST_STEPS_MAX: usize = 32_768;
pub(crate) const LOST_STEPS_KEPT_NS: u64 = 3_600_000_000_000;
