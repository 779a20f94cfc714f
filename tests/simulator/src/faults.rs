//! How cruel a run's world is: each fault has a rate of its own, drawn from the seed, often zero
//! (swarm testing).

use ringway_shards::limits::{FREE_BYTES_MIN, LARGE_BUFFER_BYTES, SMALL_BUFFER_BYTES};

use ringway_checker::chance::{Chance, Rate};

/// The rates of every fault, and the sizes of everything finite.
#[derive(Clone, Debug)]
pub struct Faults {
    /// A send ends before all its bytes are in the pipe.
    pub short_send: Rate,
    /// A send fails with EAGAIN or EINTR before any byte of it.
    pub soft_send_error: Rate,
    /// A receive takes fewer bytes than there are.
    pub partial_receive: Rate,
    /// A receive's completion is its last one though nothing is wrong, with its data.
    pub multishot_ends: Rate,
    /// A receive ends without data: EAGAIN, EINTR, or ENOBUFS though buffers are there.
    pub soft_receive_error: Rate,
    /// A cancel meets an operation that completes at the same moment (ENOENT, EALREADY).
    pub cancel_race: Rate,
    /// An accept ends with EMFILE, ENFILE, ENOMEM or ECONNABORTED.
    pub accept_error: Rate,
    /// The network breaks a connection.
    pub reset: Rate,
    /// A doorbell takes its time.
    pub late_doorbell: Rate,
    /// A parked shard wakes for nothing.
    pub spurious_wake: Rate,
    /// One reap sees only some of what has completed.
    pub short_reap: Rate,
    /// A turn has used its time up as soon as it has begun.
    pub slow_turn: Rate,
    /// A look at the memory in use finds that it is nearly all.
    pub short_memory: Rate,
    /// A shard gets no turn for a while.
    pub starved_shard: Rate,
    /// The clock jumps ahead by some milliseconds: the machine stood still.
    pub stall: Rate,
    /// The plane crashes, if it stores what it does.
    pub crash: Rate,
    /// A write to the disk or a sync fails, which ends the process.
    pub disk_error: Rate,
    /// Another program fills the disk, or frees it again.
    pub full_disk: Rate,
    /// Whether clients log in as a user.
    pub has_users: bool,
    /// Whether it stores what it does.
    pub stores: bool,
    /// What else goes wrong if it does.
    pub storage: StorageFaults,
    /// The wall clock is set, by an hour or by little, ahead or back.
    pub clock_step: Rate,
    /// Every receive completes once: the path for kernels without multishot.
    pub single_shot: bool,
    /// Longest way of bytes through the network, in nanoseconds.
    pub delay_ns_max: u64,
    /// Longest way of a late doorbell, in nanoseconds.
    pub doorbell_ns_max: u64,
    /// Bytes that a pipe holds in each direction.
    pub pipe_bytes: usize,
    /// Receive buffers of each group, small then large: how many, and their bytes.
    pub buffers: [(u16, usize); 2],
}

/// The faults of reads and checkpoints, and the sizes of files and caches.
#[derive(Clone, Copy, Debug)]
pub struct StorageFaults {
    /// A read fails.
    pub read_error: Rate,
    /// A read takes some milliseconds.
    pub late_read: Rate,
    /// A read returns only some of its bytes.
    pub short_read: Rate,
    /// A read returns a wrong bit, although the file is intact.
    pub wrong_read: Rate,
    /// The power fails during a checkpoint.
    pub cut: Rate,
    /// Bytes of payloads that a shard keeps in memory: few, so that it has to load them.
    pub cache_bytes: u64,
    /// Bytes of a log file: few, so that a run has many of them, and many checkpoints.
    pub log_bytes: u64,
    /// Bytes that the directory may have.
    pub disk_bytes: u64,
    /// The sync of a log file does not get on, so that checkpoints meet bytes that are not safe.
    pub late_sync: Rate,
    /// See [`Faults::has_written_queues`].
    pub syncs_later: bool,
}

impl StorageFaults {
    const NONE: Self = Self {
        read_error: Rate::NEVER,
        late_read: Rate::NEVER,
        short_read: Rate::NEVER,
        wrong_read: Rate::NEVER,
        cut: Rate::NEVER,
        cache_bytes: u64::MAX,
        log_bytes: 64 << 10,
        disk_bytes: u64::MAX,
        late_sync: Rate::NEVER,
        syncs_later: false,
    };

    /// Draws them.
    pub fn draw(chance: &mut Chance) -> Self {
        Self {
            read_error: draw_rate(chance, 30_000),
            late_read: draw_rate(chance, 300_000),
            short_read: draw_rate(chance, 500_000),
            wrong_read: draw_rate(chance, 500_000),
            cut: draw_rate(chance, 600_000),
            cache_bytes: chance.pick(&[0, 0, 20 << 10, 100 << 10, 1 << 20]),
            log_bytes: chance.pick(&[4 << 10, 16 << 10, 128 << 10]),
            disk_bytes: u64::MAX,
            late_sync: draw_rate(chance, 900_000),
            syncs_later: chance.once_in(2),
        }
    }

    /// The same sizes with nothing going wrong any more.
    pub fn calm(self) -> Self {
        let Self { cache_bytes, log_bytes, disk_bytes, .. } = self;
        Self { cache_bytes, log_bytes, disk_bytes, ..Self::NONE }
    }
}

/// Half of the worlds are free of a fault, a quarter have it now and then, a quarter have it often.
fn draw_rate(chance: &mut Chance, largest: u32) -> Rate {
    match chance.below(4) {
        0 | 1 => Rate::NEVER,
        2 => Rate(chance.magnitude(largest as usize) as u32),
        _ => Rate(chance.between(u64::from(largest / 4), u64::from(largest)) as u32),
    }
}

impl Faults {
    /// Draws a world.
    pub fn draw(chance: &mut Chance, storage: StorageFaults) -> Self {
        let mut rate = |largest| draw_rate(chance, largest);
        let (short_send, soft_send_error) = (rate(500_000), rate(100_000));
        let (partial_receive, multishot_ends) = (rate(900_000), rate(500_000));
        let (soft_receive_error, cancel_race) = (rate(100_000), rate(800_000));
        let accept_error = rate(200_000);
        let (reset, late_doorbell) = (rate(300), rate(800_000));
        let (spurious_wake, short_reap) = (rate(100_000), rate(500_000));
        let (starved_shard, stall, clock_step) = (rate(2_000), rate(300), rate(1_000));
        let (slow_turn, short_memory) = (rate(900_000), rate(200_000));
        let crash = rate(500);
        Self {
            short_send,
            soft_send_error,
            partial_receive,
            multishot_ends,
            soft_receive_error,
            cancel_race,
            accept_error,
            reset,
            late_doorbell,
            spurious_wake,
            short_reap,
            slow_turn,
            short_memory,
            starved_shard,
            stall,
            clock_step,
            crash,
            disk_error: Rate(10 * crash.0),
            full_disk: Rate::NEVER,
            has_users: false,
            stores: chance.once_in(2),
            storage,
            single_shot: chance.once_in(8),
            delay_ns_max: chance.magnitude(200_000) as u64,
            doorbell_ns_max: chance.magnitude(500_000) as u64,
            pipe_bytes: chance.pick(&[64, 700, 4 << 10, 64 << 10, 256 << 10]),
            buffers: [
                (chance.pick(&[2, 4, 16, 128]), chance.pick(&[64, 256, SMALL_BUFFER_BYTES])),
                (chance.pick(&[2, 4, 16]), chance.pick(&[1 << 10, 16 << 10, LARGE_BUFFER_BYTES])),
            ],
        }
    }

    /// Draws the disk and the memory for a backlog, and widens the pipes.
    pub fn prepare_backlog(&mut self, chance: &mut Chance) {
        let none = Self::none();
        (self.stores, self.pipe_bytes, self.buffers) = (true, none.pipe_bytes, none.buffers);
        self.storage.log_bytes = chance.pick(&[64 << 10, 128 << 10]);
        self.storage.cache_bytes = chance.pick(&[128 << 10, 256 << 10, 1 << 20]);
        self.storage.disk_bytes = FREE_BYTES_MIN + chance.pick(&[3 << 20, 4 << 20, 64 << 20]);
    }

    /// Returns true if most queues have the level `written`. The checker allows no loss, so the
    /// power may then fail only during checkpoints, which have synced the logs.
    pub fn has_written_queues(&self) -> bool {
        let never_crashes = [self.crash, self.disk_error] == [Rate::NEVER; 2];
        self.stores && self.storage.syncs_later && never_crashes
    }

    /// A world in which nothing goes wrong, with plenty of everything.
    pub fn none() -> Self {
        let never = Rate::NEVER;
        Self {
            short_send: never,
            soft_send_error: never,
            partial_receive: never,
            multishot_ends: never,
            soft_receive_error: never,
            cancel_race: never,
            accept_error: never,
            reset: never,
            late_doorbell: never,
            spurious_wake: never,
            short_reap: never,
            slow_turn: never,
            short_memory: never,
            starved_shard: never,
            stall: never,
            clock_step: never,
            crash: never,
            disk_error: never,
            full_disk: never,
            has_users: false,
            stores: false,
            storage: StorageFaults::NONE,
            single_shot: false,
            delay_ns_max: 1_000,
            doorbell_ns_max: 1_000,
            pipe_bytes: 64 << 10,
            buffers: [(64, SMALL_BUFFER_BYTES), (8, LARGE_BUFFER_BYTES)],
        }
    }

    /// The same sizes with nothing going wrong any more: how a run ends.
    pub fn calm(&self) -> Self {
        Self {
            has_users: self.has_users,
            stores: self.stores,
            storage: self.storage.calm(),
            single_shot: self.single_shot,
            delay_ns_max: self.delay_ns_max,
            doorbell_ns_max: self.doorbell_ns_max,
            pipe_bytes: self.pipe_bytes,
            buffers: self.buffers,
            ..Self::none()
        }
    }
}
