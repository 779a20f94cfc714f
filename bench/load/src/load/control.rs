//! What the coordinator and the threads of a run share: the clock, two flags, published counters.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

/// What the threads do in a stage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Task {
    /// Put so many messages on each connection, into each of its queues.
    Fill(u64),
    /// Take so many messages on each connection, from each of its queues.
    Empty(u64),
    /// Do the run's operation until [`Control::running`] is false.
    Run,
}

/// The clock of a run, and how its threads learn what the coordinator wants.
///
/// The two flags are hints that threads look at once a round; all data passes through starting and
/// joining the threads, so relaxed loads and stores suffice for them.
pub struct Control {
    epoch: Instant,
    running: AtomicBool,
    recording: AtomicBool,
}

impl Default for Control {
    fn default() -> Self {
        let (running, recording) = (AtomicBool::new(false), AtomicBool::new(false));
        Self { epoch: Instant::now(), running, recording }
    }
}

impl Control {
    /// Nanoseconds since the run was set up.
    #[inline]
    pub fn now(&self) -> u64 {
        // 584 years fit; the cast cuts nothing off.
        self.epoch.elapsed().as_nanos() as u64
    }

    /// Whether connections may begin another operation.
    #[inline]
    pub fn running(&self) -> bool {
        self.running.load(Ordering::Relaxed)
    }

    /// Lets the threads begin operations, or only finish what is in flight.
    pub fn run(&self, on: bool) {
        self.running.store(on, Ordering::Relaxed);
    }

    /// Whether latencies are kept.
    #[inline]
    pub fn recording(&self) -> bool {
        self.recording.load(Ordering::Relaxed)
    }

    /// Starts or ends the keeping of latencies.
    pub fn record(&self, on: bool) {
        self.recording.store(on, Ordering::Relaxed);
    }
}

/// One thread's counters, written by it alone and read by the coordinator.
#[derive(Default)]
#[repr(align(128))]
pub struct Published {
    /// Connections that are not lost.
    pub alive: AtomicUsize,
    /// Operations done, in messages.
    pub messages: AtomicU64,
    /// Replies that were no refusal.
    pub requests: AtomicU64,
    /// Messages of refused requests.
    pub refused: AtomicU64,
    /// Messages of failed requests.
    pub failed: AtomicU64,
    /// Operations done, by the shard that owns the queue.
    pub by_shard: Vec<AtomicU64>,
}

impl Published {
    /// Counters at zero for so many connections to a plane of so many shards.
    pub fn new(connections: usize, shards: usize) -> Self {
        let by_shard = (0..shards).map(|_| AtomicU64::new(0)).collect();
        Self { alive: AtomicUsize::new(connections), by_shard, ..Self::default() }
    }
}

/// Adds to a counter that no other thread writes.
#[inline]
pub fn advance(counter: &AtomicU64, number: u64) {
    counter.store(counter.load(Ordering::Relaxed) + number, Ordering::Relaxed);
}
