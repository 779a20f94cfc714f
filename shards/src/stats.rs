//! Counters of one shard. The shard writes them, and any thread can read them without a lock.

use ringway_protocol::reply::SHARD_COLUMNS;
use ringway_protocol::{Code, Kind};

use crate::origin::Interface;

pub use ringway_queue::Figure;

/// The numbers of requests that were carried out, for each interface.
#[derive(Debug, Default)]
pub struct RequestFigures([Figure; Interface::ALL.len()]);

impl RequestFigures {
    /// Adds `number` requests. Only the owning shard may call this.
    #[inline]
    pub fn add(&self, interface: Interface, number: u64) {
        self.0[interface as usize].add(number);
    }

    /// Returns the number of requests of one interface.
    pub fn of(&self, interface: Interface) -> u64 {
        self.0[interface as usize].get()
    }

    /// Returns the number of requests of all interfaces.
    pub fn get(&self) -> u64 {
        self.0.iter().map(Figure::get).sum()
    }
}

/// The numbers of requests that were refused, for each code.
#[derive(Debug)]
pub struct Refusals([Figure; Refusals::CODES]);

impl Refusals {
    /// More than the highest number of a code.
    const CODES: usize = 64;
    /// The place of [`ShardStats::forgotten_history`], which no code has. Hosts of all versions
    /// exchange their figures by position, so there can be no further ones.
    const FORGOTTEN: usize = Self::CODES - 1;

    /// Adds `number` requests. Only the owning shard may call this.
    #[inline]
    pub fn add(&self, code: Code, number: u64) {
        self.0[code as usize].add(number);
    }

    /// Returns the number of requests that were refused with a code.
    pub fn of(&self, code: Code) -> u64 {
        self.0[code as usize].get()
    }

    /// Returns the number of all refused requests.
    pub fn get(&self) -> u64 {
        self.0[..Self::FORGOTTEN].iter().map(Figure::get).sum()
    }
}

impl Default for Refusals {
    fn default() -> Self {
        Self([(); Self::CODES].map(|()| Figure::default()))
    }
}

/// How often something took how long.
#[derive(Debug, Default)]
pub struct Durations {
    buckets: [Figure; Durations::BOUNDS_NS.len() + 1],
    sum_ns: Figure,
}

impl Durations {
    /// The longest duration of each bucket in nanoseconds. The last bucket has no limit.
    pub const BOUNDS_NS: [u64; 16] = [
        25_000,
        50_000,
        100_000,
        250_000,
        500_000,
        1_000_000,
        2_500_000,
        5_000_000,
        10_000_000,
        25_000_000,
        50_000_000,
        100_000_000,
        250_000_000,
        500_000_000,
        1_000_000_000,
        5_000_000_000,
    ];

    /// Adds a duration. Only the owning shard may call this.
    #[inline]
    pub fn add(&self, took_ns: u64) {
        self.buckets[Self::BOUNDS_NS.partition_point(|bound| *bound < took_ns)].add(1);
        self.sum_ns.add(took_ns);
    }

    /// Returns the number of durations in each bucket.
    pub fn buckets(&self) -> impl Iterator<Item = u64> {
        self.buckets.iter().map(Figure::get)
    }

    /// Returns the sum of all durations in nanoseconds.
    pub fn sum_ns(&self) -> u64 {
        self.sum_ns.get()
    }
}

/// How long requests of each kind took.
#[derive(Debug)]
pub struct RequestDurations([Durations; RequestDurations::KINDS]);

impl RequestDurations {
    /// More than the highest number of a kind.
    const KINDS: usize = 64;

    /// Returns the durations of requests of this kind.
    #[inline]
    pub fn of(&self, kind: Kind) -> &Durations {
        &self.0[kind as usize]
    }
}

impl Default for RequestDurations {
    fn default() -> Self {
        Self([(); Self::KINDS].map(|()| Durations::default()))
    }
}

/// The figures of one shard. Counters only grow; comments mark gauges, which can also fall.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct ShardStats {
    /// The CPU that the shard is pinned to.
    pub cpu: Figure,
    /// Gauge: open connections.
    pub connections: Figure,
    /// Accepted connections.
    pub connections_accepted: Figure,
    /// Gauge: queues.
    pub queues: Figure,
    /// Gauge: stored messages, ready and leased.
    pub messages: Figure,
    /// Requests that this shard carried out, including those of lanes.
    pub requests: RequestFigures,
    /// Gauge: 1 while the shard refuses puts because the plane is draining.
    pub draining: Figure,
    /// Messages put.
    pub puts: Figure,
    /// Messages delivered.
    pub takes: Figure,
    /// Messages acknowledged.
    pub acks: Figure,
    /// Requests refused.
    pub refused: Refusals,
    /// Bytes received.
    pub bytes_in: Figure,
    /// Bytes sent.
    pub bytes_out: Figure,
    /// Batches handed to other shards.
    pub handoffs_out: Figure,
    /// Times that a connection stopped because the ring to another shard was full.
    pub handoffs_full: Figure,
    /// Turns of the loop.
    pub turns: Figure,
    /// Times that the shard went to sleep.
    pub parks: Figure,
    /// Nanoseconds of CPU time used by the shard's thread.
    pub cpu_ns: Figure,
    /// Nanoseconds of the longest turn.
    pub longest_turn_ns: Figure,
    /// The 99.99th percentile of the duration of turns in nanoseconds, updated once a second.
    pub turn_p9999_ns: Figure,
    /// The 99.99th percentile of the duration of turns without the time in which the thread did not
    /// get its CPU.
    pub turn_own_p9999_ns: Figure,
    /// Nanoseconds in which the thread had work and did not get its CPU.
    pub kept_off_ns: Figure,
    /// Accepts that failed.
    pub accept_errors: Figure,
    /// Receives that ended because their group had no buffer left.
    pub receive_buffers_empty: Figure,
    /// Gauge: bytes of memory of the whole process, as this shard last saw them.
    pub memory_bytes: Figure,
    /// Requests and connections that were refused for lack of memory.
    pub shed: Figure,
    /// Changes of the names and settings of queues, after which cached ones may be outdated.
    pub renames: Figure,
    /// Nanoseconds of turns that did something. The rest of the CPU time is spinning.
    pub busy_ns: Figure,
    /// How long requests took from their first turn until their reply was sent. At most one request
    /// of a connection is measured at a time, and none that waits for messages.
    pub durations: RequestDurations,
    /// The median of these durations in the last seconds.
    pub request_p50_ns: Figure,
    /// Their 99th percentile in the last seconds.
    pub request_p99_ns: Figure,
    /// Syncs of stored changes, and how long they took with their write.
    pub syncs: Durations,
    /// Bytes of stored changes that were written.
    pub stored_bytes: Figure,
}

impl ShardStats {
    /// Returns the number of finished jobs and instances that were forgotten for lack of room.
    pub fn forgotten_history(&self) -> &Figure {
        &self.refused.0[Refusals::FORGOTTEN]
    }

    /// Returns every figure, always in the same order.
    #[rustfmt::skip]
    pub(crate) fn all(&self) -> impl Iterator<Item = &Figure> {
        // Without `..`, so that a new figure cannot be forgotten.
        let Self {
            cpu, connections, connections_accepted, queues, messages, requests, draining, puts,
            takes, acks, refused, bytes_in, bytes_out, handoffs_out, handoffs_full, turns, parks,
            cpu_ns, longest_turn_ns, turn_p9999_ns, turn_own_p9999_ns, kept_off_ns, accept_errors,
            receive_buffers_empty, memory_bytes, shed, renames, busy_ns, durations, request_p50_ns,
            request_p99_ns, syncs, stored_bytes,
        } = self;
        let single = [
            cpu, connections, connections_accepted, queues, messages, draining, puts, takes, acks,
            bytes_in, bytes_out, handoffs_out, handoffs_full, turns, parks, cpu_ns, longest_turn_ns,
            turn_p9999_ns, turn_own_p9999_ns, kept_off_ns, accept_errors, receive_buffers_empty,
            memory_bytes, shed, renames, busy_ns, request_p50_ns, request_p99_ns, stored_bytes,
        ];
        let durations = durations.0.iter().chain([syncs]);
        let buckets = durations.flat_map(|it| it.buckets.iter().chain([&it.sum_ns]));
        single.into_iter().chain(&requests.0).chain(&refused.0).chain(buckets)
    }

    /// Returns the figures in the order of [`SHARD_COLUMNS`], up to `stored_bytes`. `uptime_ms` is
    /// the time since the server started, and `data_age_ms` the time since its data directory was
    /// created.
    pub fn row(&self, shard: usize, uptime_ms: u64, data_age_ms: u64) -> Vec<u64> {
        let row = [
            shard as u64,
            self.cpu.get(),
            self.connections.get(),
            self.connections_accepted.get(),
            self.queues.get(),
            self.requests.get(),
            self.puts.get(),
            self.takes.get(),
            self.acks.get(),
            self.refused.get(),
            self.bytes_in.get(),
            self.bytes_out.get(),
            self.handoffs_out.get(),
            self.handoffs_full.get(),
            self.turns.get(),
            self.parks.get(),
            self.cpu_ns.get(),
            self.longest_turn_ns.get(),
            self.accept_errors.get(),
            self.receive_buffers_empty.get(),
            self.turn_p9999_ns.get(),
            self.turn_own_p9999_ns.get(),
            self.kept_off_ns.get(),
            self.memory_bytes.get(),
            self.shed.get(),
            uptime_ms,
            self.requests.of(Interface::Native),
            self.requests.of(Interface::Http),
            self.requests.of(Interface::Lane),
            self.requests.of(Interface::Server),
            data_age_ms,
            self.busy_ns.get(),
            self.request_p50_ns.get(),
            self.request_p99_ns.get(),
            self.syncs.buckets().sum(),
            self.stored_bytes.get(),
        ];
        const _: () = assert!(SHARD_COLUMNS.len() == 37, "one figure a column, and `disk_full`");
        row.to_vec()
    }
}
